//! Gives the writer of a keyed sink whole inserts, updates and deletes.
//!
//! The two halves of an update can arrive apart: in two batches, with the batches of other channels or an
//! overtaking barrier between them. Written alone, the first half would delete the row, with the columns of
//! other jobs and whatever the target deletes along with it. So a retraction waits here for its second half.
//! The rows behind it wait too, because a target may tie different keys to each other. What waits at an
//! overtaking barrier is part of the checkpoint.

mod held;
mod state;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weir_connector_api::sink::Lull;
use weir_connector_api::{
    BackgroundDelivery, BadRecord, BufferShare, OperatorError, PreparedOutput, Result, SinkContext, SinkCut,
    SinkWriter,
};
use weir_core::batch::is_changing;
use weir_core::{Batch, ChangeKind, Clock};

use self::held::{HeldChanges, ReleasedChanges};
use crate::split_updates::SplitUpdates;

/// The rows behind a retraction may take one of so many parts of the worker's memory, within these limits.
const BUDGET_PARTS: usize = 64;
const HELD_BYTES_MIN: usize = 8 << 20;
const HELD_BYTES_MAX: usize = 64 << 20;
/// How often a buffer with rows asks to be woken.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);
/// The most that the time between two calls adds to a wait. For longer, the task was held up by something
/// else, and could not have taken a second half.
const COUNTED_GAP_MAX: Duration = Duration::from_millis(250);

/// A writer that only encodes, sends and reports refusals.
///
/// If its sink has a key, each `-U` that it gets is directly followed by the `+U` of its key, in the same
/// batch. A `-D` is in the same batch as a row of its key that has followed it soon.
#[async_trait]
pub trait ChangeWriter: Send {
    /// Writes rows, and returns those that the target cannot hold, in their order. A refused `+U` must leave
    /// the old row in the target.
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>>;

    /// As [`SinkWriter::flush`].
    async fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    /// As [`SinkWriter::idle_flush_interval`].
    fn idle_flush_interval(&self) -> Option<Duration> {
        None
    }

    /// As [`SinkWriter::prepare`].
    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput>;

    /// As [`SinkWriter::background`].
    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        None
    }

    /// As [`SinkWriter::abort`].
    async fn abort(&mut self);
}

/// A row that a target cannot hold.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// Its number in the batch.
    pub row: usize,
    /// Its dead letter.
    pub record: BadRecord,
}

/// What readers see of the changes that a sink writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TargetKind {
    /// The last row of each key, at checkpoints. So it delays nothing to wait for the next barrier.
    Table,
    /// The same, before any checkpoint. Rows wait briefly, since that delays them.
    LiveTable,
    /// The same, where other jobs write to the rows too. To delete their columns is worse than a delay.
    SharedLiveTable,
    /// Every change. A row that leaves a filter and returns must not look like one update, so only halves
    /// that directly follow each other are paired.
    Log,
}

impl TargetKind {
    /// That of a table, by whether its sink writes ahead.
    pub fn table(writes_ahead: bool) -> TargetKind {
        if writes_ahead { TargetKind::Table } else { TargetKind::LiveTable }
    }

    /// How long a retraction waits. With zero it waits for the next batch, or for a pause of the input.
    fn patience(self) -> Duration {
        match self {
            TargetKind::Table | TargetKind::SharedLiveTable => Duration::from_secs(5),
            TargetKind::LiveTable => Duration::from_secs(1),
            TargetKind::Log => Duration::ZERO,
        }
    }
}

/// The change buffer of one subtask.
pub struct ChangeBuffer {
    /// Absent without a key, and if the input only appends.
    held: Option<HeldChanges>,
    /// The columns by which rows come to this subtask.
    partition_by: Vec<usize>,
    split: SplitUpdates,
    memory: BufferShare,
    clock: Arc<dyn Clock>,
    /// The time in which the buffer could take rows. Waits are measured in it.
    listened: Duration,
    listens_since: Duration,
}

impl ChangeBuffer {
    /// That of a sink whose input is partitioned by `key`, with the rows of a restored checkpoint.
    ///
    /// **Errors**: `state-incompatible` if those have other columns than the input.
    pub fn partitioned(context: &SinkContext, key: &[String], target: TargetKind) -> Result<ChangeBuffer> {
        let positions = key.iter().map(|name| context.input.index_of(name));
        let key = positions.collect::<Result<Vec<_>, _>>()?;
        let bytes_max = (context.memory.limit() / BUDGET_PARTS).clamp(HELD_BYTES_MIN, HELD_BYTES_MAX);
        let has_changes = is_changing(&context.input) && !key.is_empty();
        let mut held =
            has_changes.then(|| HeldChanges::new(&context.input, &key, target, bytes_max)).transpose()?;
        for batch in state::restore(context)? {
            held.as_mut().ok_or_else(state::incompatible)?.restore(batch)?;
        }
        Ok(ChangeBuffer {
            held,
            partition_by: key,
            split: SplitUpdates::new(context),
            memory: context.memory.buffer(),
            clock: Arc::clone(&context.clock),
            listened: Duration::ZERO,
            listens_since: context.clock.monotonic(),
        })
    }

    /// The same for a sink that has all rows sent to one subtask.
    pub fn in_one_subtask(self) -> ChangeBuffer {
        ChangeBuffer { partition_by: Vec::new(), ..self }
    }

    /// The same for a sink that only warns if it has deleted the old row of a refused update.
    pub fn ignoring_refused_updates(mut self) -> ChangeBuffer {
        self.split.ignore();
        self
    }

    /// Puts the buffer before a writer.
    pub fn before(self, writer: impl ChangeWriter + 'static) -> Box<dyn SinkWriter> {
        Box::new(BufferedWriter { buffer: self, writer: Box::new(writer) })
    }

    fn count_time(&mut self) {
        let gap = self.clock.monotonic().saturating_sub(self.listens_since);
        self.listened += gap.min(COUNTED_GAP_MAX);
    }

    /// Remembers the updates that were split, and judges the refusals by them.
    fn settle(&mut self, released: &ReleasedChanges, refusals: &[Refusal]) -> Result<()> {
        let is_needless = refusals.is_empty() && released.split_rows.is_empty() && self.split.is_empty();
        let Some(held) = self.held.as_ref().filter(|_| !is_needless) else { return Ok(()) };
        let keys = held.keys(&released.batch)?;
        let mut refusals = refusals.iter().peekable();
        let mut split_rows = released.split_rows.iter().peekable();
        let mut previous_kind = ChangeKind::Insert;
        for (row, kind) in held::kinds(&released.batch).enumerate() {
            let key = keys.row(row);
            let is_split = split_rows.next_if_eq(&&row).is_some();
            match (refusals.next_if(|refusal| refusal.row == row), kind) {
                (None, _) if is_split => self.split.passed_on(key.as_ref()),
                (None, _) => self.split.accepted(key.as_ref()),
                (Some(_), ChangeKind::Insert) => self.split.warn_of_refusal(),
                (Some(refusal), ChangeKind::UpdateAfter) if previous_kind != ChangeKind::UpdateBefore => {
                    self.split.refused(key.as_ref(), &refusal.record.message)?
                }
                (Some(_), _) => {}
            }
            previous_kind = kind;
        }
        Ok(())
    }
}

/// A writer behind its buffer, as the engine sees it.
struct BufferedWriter {
    buffer: ChangeBuffer,
    writer: Box<dyn ChangeWriter>,
}

impl BufferedWriter {
    /// Writes the rows that no longer wait.
    async fn write_released(&mut self) -> Result<Vec<BadRecord>> {
        let Some(held) = &mut self.buffer.held else { return Ok(Vec::new()) };
        let released = held.release()?;
        let held_bytes = held.size_bytes();
        let mut bad = Vec::new();
        for changes in released {
            let refusals = self.writer.write(changes.batch.clone()).await?;
            self.buffer.settle(&changes, &refusals)?;
            bad.extend(dead_letters(refusals));
        }
        self.buffer.memory.set(held_bytes);
        self.buffer.listens_since = self.buffer.clock.monotonic();
        Ok(bad)
    }
}

fn dead_letters(refusals: Vec<Refusal>) -> Vec<BadRecord> {
    refusals.into_iter().map(|refusal| refusal.record).collect()
}

#[async_trait]
impl SinkWriter for BufferedWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.buffer.count_time();
        if let Some(held) = &mut self.buffer.held {
            held.push(batch, self.buffer.listened)?;
            return self.write_released().await;
        }
        let is_changing = batch.changes().is_some();
        let refusals = self.writer.write(batch).await?;
        if is_changing && !refusals.is_empty() {
            self.buffer.split.warn_of_refusal();
        }
        Ok(dead_letters(refusals))
    }

    async fn write_held_rows(&mut self, lull: Lull) -> Result<Vec<BadRecord>> {
        self.buffer.count_time();
        match (&mut self.buffer.held, lull) {
            (Some(held), Lull::Pause) => held.expire(self.buffer.listened),
            (Some(held), Lull::OvertakingBarrier) => held.pass_barrier(self.buffer.listened),
            (Some(held), _) => held.expire_all(),
            (None, _) => {}
        }
        self.write_released().await
    }

    async fn flush(&mut self) -> Result<()> {
        let flushed = self.writer.flush().await;
        self.buffer.listens_since = self.buffer.clock.monotonic();
        flushed
    }

    fn idle_flush_interval(&self) -> Option<Duration> {
        let has_rows = self.buffer.held.as_ref().is_some_and(|held| !held.is_empty());
        self.writer.idle_flush_interval().into_iter().chain(has_rows.then_some(WAKE_INTERVAL)).min()
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        if cut == SinkCut::End {
            // The engine has asked already. A writer that wraps this one may not pass that on.
            if let Some(refused) = self.write_held_rows(Lull::NothingInFlight).await?.first() {
                let message = format!("a row was refused after the end of the input: {}", refused.message);
                return Err(OperatorError::internal(message));
            }
            return self.writer.prepare(cut).await;
        }
        let mut prepared = self.writer.prepare(cut).await?;
        prepared.tables.extend(self.buffer.split.cut()?);
        if let Some(held) = &self.buffer.held {
            prepared.tables.extend(state::save(held.batches(), &self.buffer.partition_by)?);
        }
        self.buffer.listens_since = self.buffer.clock.monotonic();
        Ok(prepared)
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        self.writer.background()
    }

    async fn abort(&mut self) {
        self.buffer.held = None;
        self.buffer.memory.set(0);
        self.writer.abort().await;
    }
}
