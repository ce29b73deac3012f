//! Reads a source from its beginning to its end, by the connector that jobs read with. `weir dlq` and
//! `weir rules` use it, so they need no running cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use arrow_array::RecordBatch;
use weir_connector_api::{Gauges, MemoryBudget, ReaderContext, SourceEvent, SourceReader, SystemClock};
use weir_core::{OperatorUid, Problem, Settings, SubtaskIndex, Value};

/// Rows that are read at once.
const BATCH_ROWS: usize = 1024;

/// The rows of a source that has an end.
pub struct SourceRows {
    /// `None` when there is nothing to read yet.
    reader: Option<Box<dyn SourceReader>>,
    what: String,
    unreadable: u64,
}

impl SourceRows {
    /// Opens a source. A place without files has no rows yet. `what` says in messages what is read.
    ///
    /// **Errors**: settings that no job could have; a place that cannot be reached.
    pub async fn open(kind: &str, settings: &BTreeMap<String, Value>, what: String) -> anyhow::Result<Self> {
        let registry = weir_connectors::registry();
        let source = registry
            .source(kind)
            .with_context(|| format!("this weir was built without '{kind}', which reads {what}"))?;
        let checked = Settings::new("", settings);
        let is_described = source.configure(&checked).is_some();
        let problems: Vec<String> = checked.finish().iter().map(Problem::to_string).collect();
        if !is_described || !problems.is_empty() {
            bail!("{what} cannot be read: {}", problems.join("; "));
        }
        let uid = OperatorUid::from("command");
        let splits = match source.configure_checked(settings)?.enumerate(1).await {
            Ok(splits) => splits,
            Err(error) if error.code == "file-not-found" => {
                return Ok(SourceRows { reader: None, what, unreadable: 0 });
            }
            Err(error) => return Err(anyhow!(error).context(format!("read {what}"))),
        };
        let context = ReaderContext {
            uid,
            settings: settings.clone(),
            subtask: SubtaskIndex(0),
            parallelism: 1,
            split_count: u32::try_from(splits.len()).unwrap_or(u32::MAX),
            splits,
            projection: None,
            batch_rows: BATCH_ROWS,
            notes_provenance: false,
            flush_interval: Duration::from_millis(5),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(SystemClock::default()),
            gauges: Gauges::default(),
            log_seat: None,
        };
        let reader = source
            .configure_checked(settings)?
            .reader(context)
            .await
            .with_context(|| format!("read {what}"))?;
        Ok(SourceRows { reader: Some(reader), what, unreadable: 0 })
    }

    /// The next rows; `None` at the end.
    ///
    /// **Errors**: those of the source.
    pub async fn next(&mut self) -> anyhow::Result<Option<RecordBatch>> {
        let Some(reader) = &mut self.reader else { return Ok(None) };
        loop {
            let event = reader.next().await.with_context(|| format!("read {}", self.what))?;
            match event {
                SourceEvent::Batch(batch) => return Ok(Some(batch.records)),
                SourceEvent::Bad(bad) => self.unreadable += bad.len() as u64,
                SourceEvent::SplitFinished(_) => {}
                SourceEvent::EndOfInput => return Ok(None),
            }
        }
    }

    /// Records that gave no row.
    pub fn unreadable(&self) -> u64 {
        self.unreadable
    }
}
