//! Reads the splits of a real source in [`Turns`], each with a reader of its own.
//!
//! A turn ends within a batch, where the connector has no position. So the position of a split is that of
//! the connector before the batch, with the number of rows to skip from there.

use async_trait::async_trait;
use weir_connector_api::{
    ReaderContext, Result, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir_core::{Batch, SplitIndex, Value};

use crate::turns::Turns;

/// A source with more splits is recorded, since each reader has its own connections and buffers.
pub const SPLITS_MAX: usize = 16;

pub struct MergedReader {
    turns: Turns,
    cursors: Vec<SplitCursor>,
}

struct SplitCursor {
    split: SplitIndex,
    reader: Box<dyn SourceReader>,
    /// The connector's position before `batch`, or its present one.
    real_position: Option<Value>,
    batch: Option<Batch>,
    /// The rows after `real_position` that were given.
    skipped_rows: usize,
    given_rows: u64,
    is_finished: bool,
}

impl MergedReader {
    pub async fn open(factory: &dyn SourceFactory, turns: Turns, context: ReaderContext) -> Result<Self> {
        let mut cursors = Vec::new();
        for split in &context.splits {
            let field = |name| split.position.as_ref()?.as_map()?.get(name);
            let count = |name| if let Some(Value::Integer(count)) = field(name) { *count } else { 0 };
            let position = field("real").filter(|position| **position != Value::Null).cloned();
            let splits = vec![Split { position, ..split.clone() }];
            let source = factory.configure_checked(&context.settings)?;
            let mut cursor = SplitCursor {
                split: split.index,
                reader: source.reader(ReaderContext { splits, ..context.clone() }).await?,
                real_position: None,
                batch: None,
                skipped_rows: count("skipped") as usize,
                given_rows: count("given") as u64,
                is_finished: false,
            };
            cursor.note_position()?;
            cursors.push(cursor);
        }
        Ok(MergedReader { turns, cursors })
    }
}

impl SplitCursor {
    fn note_position(&mut self) -> Result<()> {
        self.real_position = self.reader.positions()?.pop().and_then(|own| own.position);
        Ok(())
    }

    async fn next(&mut self, turns: &Turns) -> Result<SourceEvent> {
        loop {
            if let Some(batch) = &self.batch {
                if let Some(beyond) = self.skipped_rows.checked_sub(batch.num_rows()) {
                    self.batch = None;
                    self.skipped_rows = beyond;
                    self.note_position()?;
                    continue;
                }
                let rest = batch.slice(self.skipped_rows, batch.num_rows() - self.skipped_rows);
                let due = rest.slice(0, turns.due_rows(self.split.0, self.given_rows, &rest.records));
                self.skipped_rows += due.num_rows();
                self.given_rows += due.num_rows() as u64;
                return Ok(SourceEvent::Batch(due));
            }
            match self.reader.next().await? {
                SourceEvent::Batch(batch) => self.batch = Some(batch),
                // The connector's position says which bad records were given.
                SourceEvent::Bad(bad) => return self.note_position().map(|()| SourceEvent::Bad(bad)),
                SourceEvent::SplitFinished(_) | SourceEvent::EndOfInput => {
                    self.is_finished = true;
                    return Ok(SourceEvent::SplitFinished(self.split));
                }
            }
        }
    }
}

#[async_trait]
impl SourceReader for MergedReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        let open = self.cursors.iter_mut().filter(|cursor| !cursor.is_finished);
        match open.min_by_key(|cursor| self.turns.rank(cursor.split.0, cursor.given_rows)) {
            Some(cursor) => cursor.next(&self.turns).await,
            None => Ok(SourceEvent::EndOfInput),
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |cursor: &SplitCursor| SplitPosition {
            split: cursor.split,
            position: Some(Value::from([
                ("real", cursor.real_position.clone().unwrap_or(Value::Null)),
                ("skipped", Value::Integer(cursor.skipped_rows as i64)),
                ("given", Value::Integer(cursor.given_rows as i64)),
            ])),
            is_finished: cursor.is_finished,
        };
        Ok(self.cursors.iter().map(position).collect())
    }
}
