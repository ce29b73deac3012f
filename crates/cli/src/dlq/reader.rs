//! Reads the letters of a place from beginning to end, as a source of a job would.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use weir_core::{OperatorUid, Problem, Settings, SubtaskIndex};
use weir_operator_api::{Gauges, MemoryBudget, ReaderContext, SourceEvent, SourceReader, SystemClock};

use super::letter::Letter;
use super::place::LetterPlace;

/// Letters that are read at once.
const BATCH_ROWS: usize = 1024;

/// Reads letters.
pub struct LetterReader {
    /// `None` when there is nothing to read yet.
    reader: Option<Box<dyn SourceReader>>,
    name: String,
    unreadable: u64,
}

impl LetterReader {
    /// Opens a place. A place without files has no letters yet.
    ///
    /// **Errors**: settings that no job could have; a place that cannot be reached.
    pub async fn open(place: &LetterPlace) -> anyhow::Result<LetterReader> {
        let name = place.name.clone();
        let registry = weir_connectors::registry();
        let source = registry
            .source(place.kind)
            .with_context(|| format!("this weir was built without '{}', which reads '{name}'", place.kind))?;
        let settings = Settings::new("", &place.settings);
        let is_described = source.describe(&settings).is_some();
        let problems: Vec<String> = settings.finish().iter().map(Problem::to_string).collect();
        if !is_described || !problems.is_empty() {
            bail!("the dead letters in '{name}' cannot be read: {}", problems.join("; "));
        }
        let uid = OperatorUid::from("dead_letters");
        let splits = match source.enumerate(&uid, &place.settings, 1).await {
            Ok(splits) => splits,
            Err(error) if error.code == "file-not-found" => {
                return Ok(LetterReader { reader: None, name, unreadable: 0 });
            }
            Err(error) => return Err(anyhow!(error).context(format!("read the dead letters in '{name}'"))),
        };
        let context = ReaderContext {
            uid,
            settings: place.settings.clone(),
            subtask: SubtaskIndex(0),
            parallelism: 1,
            split_count: u32::try_from(splits.len()).unwrap_or(u32::MAX),
            splits,
            projection: None,
            batch_rows: BATCH_ROWS,
            flush_interval: Duration::from_millis(5),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(SystemClock::default()),
            gauges: Gauges::default(),
        };
        let reader = source.reader(context).await.with_context(|| format!("read '{name}'"))?;
        Ok(LetterReader { reader: Some(reader), name, unreadable: 0 })
    }

    /// The next letters; `None` at the end.
    ///
    /// **Errors**: those of the source.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<Letter>>> {
        let Some(reader) = &mut self.reader else { return Ok(None) };
        loop {
            let event = reader.next().await.with_context(|| format!("read '{}'", self.name))?;
            match event {
                SourceEvent::Batch(batch) => return Ok(Some(Letter::all(&batch.records))),
                SourceEvent::Bad(bad) => self.unreadable += bad.len() as u64,
                SourceEvent::SplitFinished(_) => {}
                SourceEvent::EndOfInput => return Ok(None),
            }
        }
    }

    /// Records that are no dead letters.
    pub fn unreadable(&self) -> u64 {
        self.unreadable
    }
}
