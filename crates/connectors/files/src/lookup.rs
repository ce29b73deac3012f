//! The lookup table `file`: files as `file_source` reads them, held in memory by each subtask.
//!
//! It has the settings of `file_source`, and `reload`: after so long the files are read again, before the
//! next rows are looked up. Without it they are read again when they have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use arrow_select::concat::concat_batches;
use async_trait::async_trait;
use tokio::sync::Mutex;
use weir_connector_api::lookup::{
    FoundRows, IndexedRows, LookupContext, LookupFactory, LookupProperties, LookupTable, PINNED,
};
use weir_connector_api::places::Places;
use weir_connector_api::{
    BadRecord, Gauges, MemoryBudget, OperatorError, ReaderContext, Result, SourceEvent, SourceFactory,
};
use weir_core::batch::is_changing;
use weir_core::{Settings, SubtaskIndex};

use crate::FileSource;
use crate::enumerate::{FileToRead, files};
use crate::settings::SourceSettings;

/// Rows that are decoded before other tasks get the thread.
const BATCH_ROWS: usize = 8192;

/// How often files on disk are checked for changes, and how long a changed one must have been left alone.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a bucket is listed. Each request is billed.
const BUCKET_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The files of a table, each with the time of its last change if it is on disk. **Units**: microseconds.
type Listing = Vec<(FileToRead, Option<i64>)>;

/// Creates lookup tables of files.
#[derive(Clone, Copy, Debug, Default)]
pub struct FileLookup;

impl LookupFactory for FileLookup {
    fn kind(&self) -> &'static str {
        "file"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn describe(&self, settings: &Settings<'_>, _key: &[String]) -> Option<LookupProperties> {
        let is_constant = settings.duration("reload").is_none();
        for field in ["watch", "rate", "pace"].into_iter().filter(|field| settings.has(field)) {
            settings.problem(field, "a lookup table is read as a whole; 'reload' says how often");
        }
        let schema = SourceSettings::read(settings)?.output();
        if is_changing(&schema) {
            settings.problem("format", "a lookup table has rows, not changes: use a temporal_join for these");
        }
        Some(LookupProperties { schema, is_constant })
    }

    fn takes_store_keys(&self, settings: &Settings<'_>) -> bool {
        settings.texts("path").is_some_and(|paths| paths.iter().any(|path| weir_s3::address::is_bucket(path)))
    }

    fn open(&self, context: LookupContext) -> Result<Arc<dyn LookupTable>> {
        context.settings.get("path").into_iter().try_for_each(weir_connector_api::job_files::check_value)?;
        let is_in_bucket = self.takes_store_keys(&Settings::new("", &context.settings));
        let check_interval = if is_in_bucket { BUCKET_CHECK_INTERVAL } else { CHECK_INTERVAL };
        Ok(Arc::new(FileTable {
            check_interval: (!context.settings.contains_key(PINNED)).then_some(check_interval),
            schema: SourceSettings::of_checked(&context.uid, &context.settings)?.output(),
            reload: Settings::new("", &context.settings).duration("reload"),
            context,
            loaded: Mutex::new(None),
            bytes: AtomicUsize::new(0),
        }))
    }
}

struct FileTable {
    context: LookupContext,
    schema: SchemaRef,
    reload: Option<Duration>,
    /// `None` if changes are ignored.
    check_interval: Option<Duration>,
    loaded: Mutex<Option<LoadedFiles>>,
    bytes: AtomicUsize,
}

struct LoadedFiles {
    rows: IndexedRows,
    /// What was there just before they were read.
    listing: Listing,
    /// When they were read or last checked, by the monotonic clock.
    seen_at: Duration,
}

impl FileTable {
    async fn list(&self) -> Result<Listing> {
        let settings = SourceSettings::of_checked(&self.context.uid, &self.context.settings)?;
        let with_time = |file: FileToRead| {
            let modified = std::fs::metadata(&file.path).and_then(|metadata| metadata.modified()).ok();
            let since_1970 = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            (file, since_1970.map(|time| time.as_micros() as i64))
        };
        let listing = weir_blocking::spawn(move || {
            files(&settings).map(|all| all.into_iter().map(with_time).collect())
        });
        listing.await.map_err(|error| OperatorError::internal("listing files stopped").because(error))?
    }

    /// Whether the files are to be read again.
    async fn is_stale(&self, loaded: &mut LoadedFiles) -> bool {
        let now = self.context.clock.monotonic();
        let age = now.saturating_sub(loaded.seen_at);
        if let Some(reload) = self.reload {
            return age >= reload;
        }
        if self.check_interval.is_none_or(|interval| age < interval) {
            return false;
        }
        let listing = self.list().await;
        // A file that is being replaced may be missing or half written, so the old rows serve meanwhile.
        let now_us = self.context.clock.wall_unix_us();
        let is_settled = |(_, modified_us): &(FileToRead, Option<i64>)| {
            modified_us.is_none_or(|time| Duration::from_micros(time.abs_diff(now_us)) >= CHECK_INTERVAL)
        };
        match listing {
            Ok(listing) if listing != loaded.listing && listing.iter().all(is_settled) => return true,
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "a lookup keeps its rows, since it cannot list its files"),
        }
        loaded.seen_at = now;
        false
    }

    /// All rows, and the records that are none.
    async fn read(&self) -> Result<(Vec<RecordBatch>, Vec<BadRecord>)> {
        let LookupContext { uid, settings, clock, .. } = self.context.clone();
        let splits = FileSource.configure_checked(&settings)?.enumerate(1).await?;
        let source = FileSource.configure_checked(&settings)?;
        let context = ReaderContext {
            uid,
            settings,
            subtask: SubtaskIndex(0),
            parallelism: 1,
            split_count: splits.len() as u32,
            splits,
            projection: None,
            batch_rows: BATCH_ROWS,
            notes_provenance: false,
            flush_interval: Duration::from_secs(1),
            memory: MemoryBudget::unlimited(),
            clock,
            gauges: Gauges::default(),
            log_seat: None,
        };
        let (mut reader, mut rows, mut bad) = (source.reader(context).await?, Vec::new(), Vec::new());
        loop {
            match reader.next().await? {
                SourceEvent::Batch(batch) => rows.push(batch.records),
                // Every subtask reads the same records.
                SourceEvent::Bad(found) if self.context.subtask == SubtaskIndex(0) => bad.extend(found),
                SourceEvent::Bad(_) | SourceEvent::SplitFinished(_) => {}
                SourceEvent::EndOfInput => return Ok((rows, bad)),
            }
            tokio::task::yield_now().await;
        }
    }
}

#[async_trait]
impl LookupTable for FileTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    async fn prepare(&self) -> Result<Vec<BadRecord>> {
        let mut loaded = self.loaded.lock().await;
        if let Some(loaded) = loaded.as_mut()
            && !self.is_stale(loaded).await
        {
            return Ok(Vec::new());
        }
        let listing = self.list().await?;
        let (rows, bad) = self.read().await?;
        let (schema, key) = (self.schema(), self.context.key.clone());
        let indexing = weir_blocking::spawn(move || {
            let rows = concat_batches(&schema, &rows).map_err(|error| {
                OperatorError::user("lookup-unavailable", "the files are too large to be held in memory")
                    .because(error)
            })?;
            IndexedRows::new(rows, &key)
        });
        let stopped = |error| OperatorError::internal("indexing a lookup table stopped").because(error);
        let rows = indexing.await.map_err(stopped)??;
        self.bytes.store(rows.size_bytes(), Relaxed);
        *loaded = Some(LoadedFiles { rows, listing, seen_at: self.context.clock.monotonic() });
        Ok(bad)
    }

    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        match &*self.loaded.lock().await {
            Some(loaded) => loaded.rows.find(keys),
            None => Err(OperatorError::internal("a lookup table was asked before it was read")),
        }
    }

    fn size_bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}
