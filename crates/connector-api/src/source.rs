//! The contract of sources. The coordinator lists their splits, and subtasks read them.
//!
//! - **Watermarks** are computed per split. Each split holds the watermark back until it is finished or idle.
//!   It is idle when it had no rows for the `idle_timeout` while its reader waited for them ([`SplitStart`]).
//! - **Checkpoints** contain [`SourceReader::positions`]. A restored reader gets them as [`Split::position`]
//!   and must continue there, whatever position the outside system remembers. When the checkpoint is durable,
//!   [`SourceReader::checkpoint_completed`] gets the positions again, for systems that want to know them.
//! - **Splits found while the job runs** are added by [`SourceReader::add_splits`]. From the next checkpoint
//!   on they belong to the task like its first ones.
//! - **Lanes** have the watermarks of a split that branches while it is read, as a stream does into shards.
//!   The reader [opens and closes](Stall::open_lane) them, and names one in each batch, in place of the
//!   split. The split itself is [`SplitStart::LaterInTime`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use weir_core::{Batch, CheckpointId, Clock, OperatorUid, SplitIndex, SubtaskIndex, Value};

use crate::bad_record::BadRecord;
use crate::shared_log::LogSeat;
use crate::{Gauges, MemoryBudget, OperatorError, Result};

/// The least index of a lane. A lane keeps its watermark in any subtask that opens it after a restore.
pub const FIRST_LANE: SplitIndex = SplitIndex(1 << 30);

/// A part of a source that one subtask reads.
#[derive(Clone, Debug, PartialEq)]
pub struct Split {
    /// Its number within the source, from 0. The order of splits is the source's natural order.
    pub index: SplitIndex,
    /// What to read, in the connector's own format.
    pub description: Value,
    /// Where a restored job continues, in the connector's own format; `None` at the beginning of the split.
    pub position: Option<Value>,
}

/// The position of a reader in one split.
///
/// Where a split begins must not be decided again after a restore. A reader of Kafka that starts at the
/// latest offset would lose what came in between. So the enumeration writes the offset into
/// [`Split::description`], or the reader returns it as a position before its first event.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitPosition {
    /// Which split.
    pub split: SplitIndex,
    /// The [`Split::position`] with which a job continues after the last event that `next` returned; `None`
    /// to read the split from its beginning.
    pub position: Option<Value>,
    /// Everything of the split was returned, also its `SplitFinished`. A restored job does not get it again.
    pub is_finished: bool,
}

/// What a reader gets when it opens.
#[derive(Clone, Debug)]
pub struct ReaderContext {
    /// Name of the source.
    pub uid: OperatorUid,
    /// The settings as submitted, already checked.
    pub settings: BTreeMap<String, Value>,
    /// Which subtask this is.
    pub subtask: SubtaskIndex,
    /// How many subtasks read.
    pub parallelism: u32,
    /// The splits this subtask reads.
    pub splits: Vec<Split>,
    /// How many splits the whole source has. A reader gets its share of a rate by them.
    pub split_count: u32,
    /// Columns to return, in this order; all when absent. Only for sources with `can_project`.
    pub projection: Option<Vec<String>>,
    /// Whether batches are to have their [`Batch::provenance`]. Generators have no records, and give none.
    pub notes_provenance: bool,
    /// Preferred number of rows per batch.
    pub batch_rows: usize,
    /// Longest time that a row waits for its batch to fill, when the source is slow or paced.
    pub flush_interval: Duration,
    /// The memory budget of the worker. A reader whose client fetches ahead takes the room for that from
    /// [`MemoryBudget::reserve`].
    pub memory: Arc<MemoryBudget>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Shows figures that only the reader knows.
    pub gauges: Gauges,
    /// Its place among the readers of a [shared log](crate::shared_log), if its source names one.
    pub log_seat: Option<LogSeat>,
}

/// An event that a reader returns.
#[derive(Debug)]
pub enum SourceEvent {
    /// Rows of one split ([`Batch::split`] must be set), oldest first; never empty.
    Batch(Batch),
    /// Records that could not be decoded.
    Bad(Vec<BadRecord>),
    /// A split was read to its end. It no longer holds the watermark back.
    SplitFinished(SplitIndex),
    /// All splits are finished, and no more will be added.
    EndOfInput,
}

/// An event of a source's splits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SplitEvent {
    /// The subtask reads this split from now on. It holds the watermark back until it is finished or idle.
    Added(SplitIndex),
    /// The subtask will read this split after others. It holds the watermark back like an added one, but it
    /// cannot become idle before its first rows: rows are waiting in it, and they would be late.
    Queued(SplitIndex),
    /// The split was read to its end.
    Finished(SplitIndex),
    /// The split has records that wait for their turn, so the next `Waited` is no silence of it.
    Backlogged(SplitIndex),
    /// The outside system has [confirmed](Stall::confirm_empty) that the split has no records.
    Empty(SplitIndex),
    /// The source has waited `waited_us` microseconds for rows of all added splits, whichever of them had
    /// some. Time under backpressure does not count. Sent about every `pipeline.auto-watermark-interval`.
    Waited {
        /// **Units**: microseconds since the last such event.
        waited_us: i64,
    },
    /// The subtask has no splits and waits for new ones. Sent as often as `Waited`.
    Unassigned {
        /// **Units**: microseconds since the last such event.
        waited_us: i64,
    },
}

/// When a reader starts to read a split.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SplitStart {
    /// At once, in parallel with the others. It becomes idle if it has no rows.
    Now,
    /// After others. It holds the watermark back from now on, so that its rows are not late. It can become
    /// idle only after its first rows.
    InTurn,
    /// After others, and its rows are known to be later in event time. It does not hold the watermark back
    /// before its first rows.
    LaterInTime,
}

/// Says that a reader has records which it cannot give yet, because something outside is missing, like the
/// schema that wrote them. Its splits are not idle then: their rows would be late. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Stall {
    is_on: Arc<AtomicBool>,
    backlog: Arc<Mutex<Backlog>>,
}

#[derive(Debug, Default)]
struct Backlog {
    splits: Vec<SplitIndex>,
    /// Splits of which records were read since the last look.
    heard: BTreeSet<SplitIndex>,
    /// The group of rows for which the reader holds the watermark, and the one that the task knows of.
    held: Option<u64>,
    told: Option<u64>,
    lane_events: Vec<SplitEvent>,
    caught_up_unix_us: Option<i64>,
    is_caught_up_wanted: bool,
}

impl Stall {
    /// Begins or ends it, for all splits.
    pub fn set(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    /// Whether it lasts.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Names the single splits whose records wait for their turn. The others may become idle meanwhile.
    pub fn set_backlogged(&self, splits: impl IntoIterator<Item = SplitIndex>) {
        let mut backlog = self.backlog.lock();
        backlog.splits.clear();
        backlog.splits.extend(splits);
    }

    /// A split has had its turn. If its records are all bad, or are filtered out before they get a time, it
    /// has to become idle, however many more there are.
    pub fn heard(&self, split: SplitIndex) {
        self.backlog.lock().heard.insert(split);
    }

    /// The outside system has confirmed that the reader has returned all records that it had at this time.
    /// Only then does `advance_when_idle` take silence for the passing of time. A reader that will never
    /// have a record says `i64::MAX`.
    pub fn set_caught_up(&self, unix_us: i64) {
        self.backlog.lock().caught_up_unix_us = Some(unix_us);
    }

    /// Asks the reader for [`Stall::set_caught_up`], which may cost it further requests.
    pub fn want_caught_up(&self) {
        self.backlog.lock().is_caught_up_wanted = true;
    }

    /// Whether [`Stall::want_caught_up`] was called.
    pub fn is_caught_up_wanted(&self) -> bool {
        self.backlog.lock().is_caught_up_wanted
    }

    /// The time of the last [`Stall::set_caught_up`].
    pub fn caught_up(&self) -> Option<i64> {
        self.backlog.lock().caught_up_unix_us
    }

    /// Holds the watermark while the reader gives a group of rows that are in no order, like a version of a
    /// table. It moves when another group is named, or none. A group is named before its first batch is
    /// returned, and by a reader that is restored within it when it opens.
    pub fn hold_watermark(&self, group: Option<u64>) {
        self.backlog.lock().held = group;
    }

    /// The events that bring a chain up to date with [`Stall::hold_watermark`]. To a chain, a hold is a split
    /// whose turn never comes.
    pub fn hold_events(&self) -> Vec<SplitEvent> {
        const HOLD: SplitIndex = SplitIndex(u32::MAX);
        let backlog = &mut *self.backlog.lock();
        let told = std::mem::replace(&mut backlog.told, backlog.held);
        let events =
            [told.and(Some(SplitEvent::Finished(HOLD))), backlog.held.and(Some(SplitEvent::Queued(HOLD)))];
        events.into_iter().flatten().filter(|_| told != backlog.held).collect()
    }

    /// Lets a lane hold the watermark as a split does. The first ones are opened with the reader.
    pub fn open_lane(&self, lane: SplitIndex) {
        self.backlog.lock().lane_events.push(SplitEvent::Added(lane));
    }

    /// Closes a lane for good, after those that follow it were opened, and in a later call of `next` than
    /// the one that returned its last batch.
    pub fn close_lane(&self, lane: SplitIndex) {
        self.backlog.lock().lane_events.push(SplitEvent::Finished(lane));
    }

    /// The outside system has confirmed that a split has no records, some time after others had theirs. It
    /// is idle until its first rows. If no split has records yet, none may be named: the first rows of one
    /// would make those of the others late.
    pub fn confirm_empty(&self, split: SplitIndex) {
        let events = &mut self.backlog.lock().lane_events;
        if !events.contains(&SplitEvent::Empty(split)) {
            events.push(SplitEvent::Empty(split));
        }
    }

    /// The lanes that were opened and closed since the last call, and the splits found empty, in order.
    pub fn lane_events(&self) -> Vec<SplitEvent> {
        std::mem::take(&mut self.backlog.lock().lane_events)
    }

    /// The splits that were named last, and have had no turn since the last call.
    pub fn passed_over(&self) -> Vec<SplitIndex> {
        let mut backlog = self.backlog.lock();
        let heard = std::mem::take(&mut backlog.heard);
        backlog.splits.iter().filter(|split| !heard.contains(split)).copied().collect()
    }
}

/// Reads the splits of one subtask. The task announces every split to the chain before the first call.
/// Otherwise rows of a split would be late because another one was read first.
#[async_trait]
pub trait SourceReader: Send {
    /// Waits for the next event.
    ///
    /// **Cancel safety**: required: a dropped call must not lose a row. **Errors**: end the job.
    async fn next(&mut self) -> Result<SourceEvent>;

    /// The position in each split after the last event that `next` returned, whatever was read ahead. Called
    /// between two calls of `next`, at a barrier; must be quick.
    ///
    /// **Errors**: the source has no positions and cannot take part in checkpoints.
    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Err(OperatorError::user(
            "checkpoint-source",
            "this source keeps no positions, so it cannot take part in checkpoints",
        ))
    }

    /// Asks for batches of at most so many rows from now on, because a slow function takes them and barriers
    /// wait for each batch. A reader whose batches must be the same in every run ignores it.
    fn limit_batch_rows(&mut self, _rows: usize) {}

    /// What the reader sets while it cannot give records that it has. Called once, before the first `next`.
    fn stall(&self) -> Stall {
        Stall::default()
    }

    /// When the reader starts to read a split. Called once per split, before its first row.
    fn split_start(&self, _split: &Split) -> SplitStart {
        SplitStart::Now
    }

    /// Adds splits that were found while the job runs. A reader that may still get some returns no
    /// `EndOfInput`.
    ///
    /// **Errors**: end the job. The default is an error, because a source whose splits are all known at the
    /// start gets none.
    fn add_splits(&mut self, splits: Vec<Split>) -> Result<()> {
        let count = splits.len();
        Err(OperatorError::internal(format!("{count} splits came for a source that knows all of its splits")))
    }

    /// Stops reading these splits until a later call does not contain them. They are ahead of the others in
    /// event time, and state built from their rows would have to wait. Called between two calls of `next`.
    fn hold_back(&mut self, _splits: &BTreeSet<SplitIndex>) {}

    /// Whether it reads its splits side by side and obeys [`SourceReader::hold_back`]. Others are not asked
    /// for events while all that they read is ahead.
    fn can_hold_back(&self) -> bool {
        false
    }

    /// A checkpoint with these positions is durable. Called between two calls of `next`, oldest first. A
    /// checkpoint may be skipped when another one follows, and so may the last one of a job. Must be quick:
    /// it only starts what takes time, and `next` reports errors that matter.
    fn checkpoint_completed(&mut self, _checkpoint: CheckpointId, _positions: &[SplitPosition]) {}

    /// Whether the outside system drops the input before a completed checkpoint. In a job with a standby
    /// site, such a reader hears only of checkpoints that the standby has.
    fn discards_confirmed_input(&self) -> bool {
        false
    }

    /// The task has ended, in whichever way. A reader that discards confirmed input may leave something
    /// behind, which the worker keeps for at most a minute.
    fn retire(self: Box<Self>) -> Option<Box<dyn RetiredReader>> {
        None
    }
}

/// What is left of a reader after its task. The checkpoint at which a job stops is published only then.
/// The reader of a later attempt may already run, and must not be disturbed.
#[async_trait]
pub trait RetiredReader: Send {
    /// The output up to these positions is published. The call is not guaranteed.
    fn checkpoint_completed(&mut self, positions: &[SplitPosition]);

    /// Completes when it is of no more use. It is dropped and called again around each checkpoint.
    async fn closed(&mut self);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A busy partition whose rows were all filtered out held the watermark for ever.
    #[test]
    fn split_that_has_had_its_turn_is_not_passed_over() {
        let (stall, splits) = (Stall::default(), [SplitIndex(0), SplitIndex(1)]);
        stall.set_backlogged(splits);
        stall.heard(splits[0]);
        stall.set_backlogged(splits);
        assert_eq!(stall.passed_over(), splits[1..]);
        assert_eq!(stall.passed_over(), splits);
    }
}
