//! The lookup table `file`: files as `file_source` reads them, held in memory by each subtask.
//!
//! It has the settings of `file_source`, and `reload`: after so long the files are read again, before the
//! next rows are looked up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use arrow_select::concat::concat_batches;
use async_trait::async_trait;
use tokio::sync::Mutex;
use weir_connector_api::lookup::{
    FoundRows, IndexedRows, LookupContext, LookupFactory, LookupProperties, LookupTable,
};
use weir_connector_api::places::Places;
use weir_connector_api::{
    BadRecord, Gauges, MemoryBudget, OperatorError, ReaderContext, Result, SourceEvent, SourceFactory,
};
use weir_core::batch::is_changing;
use weir_core::{Settings, SubtaskIndex};

use crate::FileSource;
use crate::settings::SourceSettings;

/// Rows that are decoded before other tasks get the thread.
const BATCH_ROWS: usize = 8192;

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
        Ok(Arc::new(FileTable {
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
    /// The rows, and when they were read, by the monotonic clock.
    loaded: Mutex<Option<(IndexedRows, Duration)>>,
    bytes: AtomicUsize,
}

impl FileTable {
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
        let age = loaded.as_ref().map(|(_, read_at)| self.context.clock.monotonic().saturating_sub(*read_at));
        if age.is_some_and(|age| self.reload.is_none_or(|reload| age < reload)) {
            return Ok(Vec::new());
        }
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
        *loaded = Some((rows, self.context.clock.monotonic()));
        Ok(bad)
    }

    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        match &*self.loaded.lock().await {
            Some((rows, _)) => rows.find(keys),
            None => Err(OperatorError::internal("a lookup table was asked before it was read")),
        }
    }

    fn size_bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}
