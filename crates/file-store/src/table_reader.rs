//! The reader of a table's source. It drives the cursors of its splits one after the other; a table format
//! supplies only the cursor.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_select::filter::filter_record_batch;
use async_trait::async_trait;
use futures::future::BoxFuture;
use roaring::RoaringTreemap;
use weir_connector_api::{
    BadRecord, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition, SplitStart, Stall,
};
use weir_core::{Batch, Clock, SplitIndex, Value};

/// What a step of a cursor has found.
pub enum Found {
    /// The next rows.
    Rows(RecordBatch),
    /// A row that does not fit. It is an event of its own, so that a barrier finds a position before and
    /// after it.
    Bad(BadRecord),
    /// Nothing, but there is more to look at.
    Progress,
    /// The next version of the table does not exist yet.
    Nothing,
    /// The place at which a round of a rebuild stops.
    AtBound,
    /// The end of the split.
    End,
}

/// A step under way. It gives its cursor back also if it fails; only a panic is an outer error.
pub type CursorStep<C> = BoxFuture<'static, Result<(C, Result<Found>)>>;

/// The reading of one split.
pub trait SplitCursor: Send + Sized + 'static {
    /// The next row to read.
    type Position: Send;

    /// The position after what the last step has found.
    fn position(&self) -> Self::Position;

    /// A position as checkpoints contain it.
    fn save_position(position: &Self::Position) -> Value;

    /// Names the files that it is in the middle of. They overlap in time, so the first would make the rows of
    /// the others late: the watermark waits until the name changes.
    fn open_file_group(&self) -> Option<u64>;

    /// Goes on a little. The work may begin before the future is polled.
    fn start_step(self) -> CursorStep<Self>;
}

/// What the settings of a source say to its reader.
pub struct TableReading {
    /// The wait after a cursor has found no new version.
    pub poll_interval: Duration,
    /// Whether the files follow each other in event time, so that the watermark waits for none.
    pub is_time_ordered: bool,
    /// Whether it reads a round of a rebuild, whose input never ends.
    pub is_in_round: bool,
}

/// Reads its splits one after the other.
pub struct TableReader<C: SplitCursor> {
    reading: TableReading,
    /// Each with its position after the last event.
    splits: Vec<(SplitIndex, C::Position)>,
    finished_count: usize,
    /// Those of the finished splits that go on after this round of a rebuild.
    at_bound: BTreeSet<SplitIndex>,
    /// The cursors of the unfinished splits, except the one that `step` has.
    waiting: VecDeque<C>,
    /// It outlives a call of `next` that is dropped, and so does `pause`.
    step: Option<CursorStep<C>>,
    pause: Option<BoxFuture<'static, ()>>,
    clock: Arc<dyn Clock>,
    stall: Stall,
}

impl<C: SplitCursor> TableReader<C> {
    /// `cursors` has one cursor for each split of the context, in the same order.
    pub fn new(cursors: VecDeque<C>, reading: TableReading, context: &ReaderContext) -> TableReader<C> {
        let splits = context.splits.iter().zip(&cursors);
        let reader = TableReader {
            reading,
            splits: splits.map(|(split, cursor)| (split.index, cursor.position())).collect(),
            finished_count: 0,
            at_bound: BTreeSet::new(),
            waiting: cursors,
            step: None,
            pause: None,
            clock: Arc::clone(&context.clock),
            stall: Stall::default(),
        };
        reader.hold_watermark(reader.waiting.front().and_then(C::open_file_group));
        reader
    }

    /// Holds the watermark for a group of files, unless the files are ordered by time.
    pub fn hold_watermark(&self, group: Option<u64>) {
        self.stall.hold_watermark(group.filter(|_| !self.reading.is_time_ordered));
    }

    fn start_step(&mut self) {
        if self.step.is_none() {
            self.step = self.waiting.pop_front().map(C::start_step);
        }
    }
}

#[async_trait]
impl<C: SplitCursor> SourceReader for TableReader<C> {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            if let Some(pause) = &mut self.pause {
                pause.await;
                self.pause = None;
            }
            self.start_step();
            let Some(step) = &mut self.step else {
                return if self.reading.is_in_round { pending().await } else { Ok(SourceEvent::EndOfInput) };
            };
            let (cursor, found) = step.await?;
            self.step = None;
            let found = match found {
                Ok(found) => found,
                Err(error) => {
                    self.waiting.push_front(cursor);
                    return Err(error);
                }
            };
            let (split, position) = &mut self.splits[self.finished_count];
            *position = cursor.position();
            let split = *split;
            self.hold_watermark(cursor.open_file_group());
            if !matches!(found, Found::End | Found::AtBound) {
                self.waiting.push_front(cursor);
            }
            match found {
                Found::Rows(rows) => {
                    // A cursor may decode the next rows while the task works on these.
                    self.start_step();
                    return Ok(SourceEvent::Batch(Batch::of_split(rows, split, self.clock.wall_unix_us())));
                }
                Found::Bad(record) => return Ok(SourceEvent::Bad(vec![record])),
                Found::Progress => {}
                Found::Nothing => self.pause = Some(self.clock.sleep(self.reading.poll_interval)),
                Found::End | Found::AtBound => {
                    self.at_bound.extend(matches!(found, Found::AtBound).then_some(split));
                    self.finished_count += 1;
                    return Ok(SourceEvent::SplitFinished(split));
                }
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let positions = self.splits.iter().enumerate().map(|(index, (split, position))| SplitPosition {
            split: *split,
            position: Some(C::save_position(position)),
            is_finished: index < self.finished_count && !self.at_bound.contains(split),
        });
        Ok(positions.collect())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, _split: &Split) -> SplitStart {
        if self.splits.len() > 1 { SplitStart::InTurn } else { SplitStart::Now }
    }
}

/// The rows that are not deleted, of a batch that begins with the row `first` of its file.
pub fn without_deleted(rows: RecordBatch, first: u64, deleted: &RoaringTreemap) -> Result<RecordBatch> {
    if deleted.is_empty() {
        return Ok(rows);
    }
    let is_live = Vec::from_iter((first..).take(rows.num_rows()).map(|row| !deleted.contains(row)));
    Ok(filter_record_batch(&rows, &is_live.into())?)
}
