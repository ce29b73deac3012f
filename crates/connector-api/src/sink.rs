//! The contract of sinks: write, prepare, publish after the commit point. Nothing is visible to readers
//! before `publish`, and publishing the same committable again changes nothing.
//!
//! Some systems accept output only once and only from a live producer (Kafka). Their sinks *write ahead*:
//! the writer hands its output to its [`WriteAheadLog`], where it becomes objects of the checkpoint, and the
//! committer publishes it from any worker. Such a sink has a fixed number of *sink slots*, one for each
//! subtask it may ever have. Each slot is fenced before a new attempt runs, and keeps a marker of the last
//! cut that was published through it (`commit.rs`).

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use arrow_schema::SchemaRef;
use async_trait::async_trait;
use bytes::Bytes;
use weir_core::{
    Batch, CheckpointId, Clock, EventTime, FencingToken, JobId, KeyGroupRange, OperatorUid, SubtaskIndex,
    Value,
};

use crate::bad_record::BadRecord;
use crate::commit::CommittedCut;
use crate::{Gauges, MemoryBudget, Result, StateTable};

/// The state in which a sink keeps requests that it has yet to deliver. No rollback drops it unasked.
pub const REQUESTS_TABLE: &str = "requests";

/// The state in which a sink keeps the rows that it held back at an overtaking barrier. Workers of 0.2 would
/// ignore it.
pub const HELD_CHANGES_TABLE: &str = "held-changes";

/// What a sink writer gets when it opens.
#[derive(Clone, Debug)]
pub struct SinkContext {
    /// The job.
    pub job: JobId,
    /// Name of the job.
    pub job_name: String,
    /// Name of the sink.
    pub uid: OperatorUid,
    /// The settings as submitted, already checked.
    pub settings: BTreeMap<String, Value>,
    /// Which subtask this is.
    pub subtask: SubtaskIndex,
    /// How many subtasks write.
    pub parallelism: u32,
    /// Key groups of the job.
    pub key_group_count: u32,
    /// Key groups whose rows come to this subtask, if the sink has its input partitioned by key.
    pub key_groups: KeyGroupRange,
    /// Schema of the input.
    pub input: SchemaRef,
    /// Term and attempt, greater than those of every earlier writer of this subtask. No two attempts may
    /// write to the same hidden file.
    pub token: FencingToken,
    /// The attempt of the job, if only the region of this subtask was restarted. Other subtasks write on
    /// under older tokens then, and `restored` is the state of this subtask alone.
    pub restarted_within: Option<FencingToken>,
    /// The state that the subtasks of this sink saved at the restored checkpoint. Each subtask gets all of
    /// it, or [its shares](crate::Sink::divide_state). Empty when the job starts without a checkpoint.
    pub restored: Vec<SinkState>,
    /// Takes output that is published from the checkpoint.
    pub log: Arc<dyn WriteAheadLog>,
    /// The memory budget of the worker. A writer that buffers more than some hundred kilobytes reports it
    /// with [`MemoryBudget::buffer`].
    pub memory: Arc<MemoryBudget>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Shows figures that only the writer knows.
    pub gauges: Gauges,
}

/// What one sink subtask saved at a checkpoint.
#[derive(Clone, Debug)]
pub struct SinkState {
    /// Which subtask.
    pub subtask: SubtaskIndex,
    /// Plain values, in the connector's own format.
    pub values: Vec<Value>,
    /// Rows.
    pub tables: Vec<StateTable>,
}

/// Why output is prepared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SinkCut {
    /// A checkpoint. It commits what was written since the last cut, and writing goes on.
    Checkpoint(CheckpointId),
    /// The end of the input. The end of the job commits everything that is not committed yet.
    End,
}

/// An occasion for a writer to write the rows that it holds back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Lull {
    /// No rows came for a flush interval, although the sink was open to them.
    Pause,
    /// The input has ended, or a barrier has come that overtook nothing, so no update is half under way. Also
    /// at any barrier whose checkpoint cannot keep held rows.
    NothingInFlight,
    /// A barrier has come that overtook rows. Since the barrier before it, every task has been at work.
    OvertakingBarrier,
}

/// Stores what a sink writes ahead, as objects of the checkpoint that commits it. They are kept until they
/// are published, and as long as a checkpoint or savepoint needs them.
#[async_trait]
pub trait WriteAheadLog: Send + Sync + Debug {
    /// Takes a piece of some megabytes at most and stores it in the background. Waits while too much output
    /// of the sink is not stored yet, so an unavailable store causes backpressure and not an error.
    ///
    /// **Errors**: the job has no store.
    async fn append(&self, bytes: Bytes) -> Result<Arc<dyn OutputPiece>>;
}

/// A piece of output that was written ahead.
#[async_trait]
pub trait OutputPiece: Any + Send + Sync + Debug {
    /// Reads the bytes, on any worker.
    ///
    /// **Errors**: the store is unavailable, or has lost the piece.
    async fn read(&self) -> Result<Bytes>;
}

/// What a sink writer has prepared at a cut.
#[derive(Clone, Debug, Default)]
pub struct PreparedOutput {
    /// Output since the last cut, to be published once this cut is committed.
    pub items: Vec<PreparedItem>,
    /// State to restore from this cut: plain values.
    pub values: Vec<Value>,
    /// State to restore from this cut: rows.
    pub tables: Vec<StateTable>,
}

/// Output that a writer has prepared. The engine makes a [`Committable`] of it.
#[derive(Clone, Debug)]
pub struct PreparedItem {
    /// What to publish, in the connector's own format.
    pub description: Value,
    /// Its pieces in the write-ahead log, in order.
    pub pieces: Vec<Arc<dyn OutputPiece>>,
}

impl From<Value> for PreparedItem {
    fn from(description: Value) -> Self {
        PreparedItem { description, pieces: Vec::new() }
    }
}

/// Output that is durable and not yet visible. It outlives its writer and is part of the job's commit.
#[derive(Clone, Debug)]
pub struct Committable {
    /// The sink that wrote it.
    pub sink: OperatorUid,
    /// The subtask that wrote it; also the number of its sink slot.
    pub subtask: SubtaskIndex,
    /// The first checkpoint that can contain it. Later checkpoints repeat it until its publication is
    /// confirmed.
    pub checkpoint: CheckpointId,
    /// Its position in what the subtask prepared for that checkpoint, from 0.
    pub sequence: u32,
    /// What to publish, in the connector's own format.
    pub description: Value,
    /// Its pieces in the write-ahead log, in order.
    pub pieces: Vec<Arc<dyn OutputPiece>>,
}

/// Named totals that a sink reports at its end. The job adds those of all subtasks, wrapping at 2^64.
pub type SinkReport = BTreeMap<String, u64>;

/// Writes the output of one subtask.
#[async_trait]
pub trait SinkWriter: Send {
    /// Writes rows. Waiting here is backpressure. Returns the records that the sink refuses: they go to the
    /// dead-letter output.
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>>;

    /// Writes the rows that it has held back for the second half of an update, as far as the lull allows.
    /// Returns the records that the sink refuses. It comes right before [`SinkWriter::flush`] or
    /// [`SinkWriter::prepare`]. Without it, `prepare` saves the held rows as state.
    async fn write_held_rows(&mut self, _lull: Lull) -> Result<Vec<BadRecord>> {
        Ok(Vec::new())
    }

    /// No rows came for a flush interval: shows what is buffered, where a person may be watching (print).
    async fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    /// How often [`SinkWriter::flush`] is also called while no rows come, for a sink that watches a peer.
    fn idle_flush_interval(&self) -> Option<std::time::Duration> {
        None
    }

    /// Whether the outside system has lost rows that it had taken, since this was asked last. The operator
    /// before a sink that takes [`weir_core::SinkInput::NewestRows`] then emits all its rows again, before
    /// any that come later. Asked when the task begins, and after each other call.
    fn has_lost_rows(&mut self) -> bool {
        false
    }

    /// Tells the watermark of the input, right before each [`SinkWriter::prepare`]. It is [`EventTime::MAX`]
    /// if the input is complete, and not when a job is only stopped with a savepoint.
    fn note_watermark(&mut self, _watermark: EventTime) {}

    /// Makes everything written so far durable, still invisible, and returns what to publish. Rows may follow
    /// a checkpoint, but not the end. Waiting here holds up the stream.
    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput>;

    /// Sinks that deliver rows after `write` has returned give the task this handle.
    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        None
    }

    /// Totals so far; asked after the last `prepare`.
    fn report(&self) -> SinkReport {
        SinkReport::new()
    }

    /// The attempt ends without a commit: removes what was written since the last cut. Output of earlier cuts
    /// may be part of a checkpoint and stays. Errors are logged, and the rest is removed all the same.
    async fn abort(&mut self);
}

/// What a sink adds to its contract when it delivers rows after `write` has returned, and so learns only
/// later that some cannot be delivered.
///
/// Rows that are under way are part of what `prepare` saves, which never waits for the outside system. A
/// refused record stays part of it until [`BackgroundDelivery::refused`] has handed it over. The task does
/// that right before `prepare`, and sends the dead letter before the barrier. So each checkpoint contains
/// either the row or its dead letter, and no row is lost between the two.
#[async_trait]
pub trait BackgroundDelivery: Send {
    /// Waits until there is room for more rows. The task waits before it takes more input, and barriers pass
    /// meanwhile. So [`SinkWriter::write`] does not wait for the outside system: it takes what the last input
    /// led to. **Cancel safety**: loses nothing.
    ///
    /// **Errors**: the delivery has broken down.
    async fn room(&mut self) -> Result<()>;

    /// Hands over the records that turned out to be undeliverable since the last call. They go to the
    /// dead-letter output.
    fn refused(&mut self) -> Vec<BadRecord>;

    /// Whether a row has arrived; `None` if [`SinkWriter::write`] returns all that are ever refused.
    fn has_delivered(&self) -> Option<bool> {
        None
    }

    /// Whether rows are under way, so that more of them may be refused.
    fn is_under_way(&self) -> bool;

    /// How long the oldest row has been under way; zero if none is. The diagnosis of the job looks at it.
    fn undelivered_for(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// No rows follow. Waits until none is under way, or some are refused. **Cancel safety**: loses nothing.
    ///
    /// **Errors**: the delivery has broken down.
    async fn settled(&mut self) -> Result<()>;

    /// The savepoint that was just prepared ends the job: rows that are under way are in it, and belong to
    /// whoever starts from it. Forgets them, so that their dead letters come once.
    fn hand_over(&mut self);
}

/// Makes prepared output visible. Runs on a worker after the commit point, in the order of commits.
///
/// Every method may be repeated, also after a later one: a worker that was lost may still be at work.
#[async_trait]
pub trait SinkCommitter: Send {
    /// A committer that returns its context lives for the attempt: after a successful `fence` or `publish`
    /// the worker may keep it for the next one of its slot, and puts that order's context here. Another
    /// worker may have published in between, and a kept connection may have been closed.
    fn kept_context(&mut self) -> Option<&mut crate::CommitContext> {
        None
    }

    /// Shuts older attempts out of this sink slot. From now on they can make nothing visible, and what they
    /// left in doubt is committed or aborted. Runs for every slot before the tasks of a new attempt do.
    ///
    /// Where the system lets the last one win (Kafka), an old publisher that wakes up shuts out the new one.
    /// It finds its output published and writes nothing; the new one gets an error, and its order is sent
    /// again.
    async fn fence(&mut self) -> Result<()> {
        Ok(())
    }

    /// Publishes the output of one cut, in the given order. Cuts come in order. Of those that have waited
    /// for a slow sink only the newest comes, with the output of all. A sink slot also gets cuts without
    /// output for it, so that its marker stays recent. Publishing includes fencing: the worker that was asked
    /// before may still be at work.
    ///
    /// The first cut of a job that starts from a savepoint is of the incarnation that wrote it, whose
    /// publishers may still be at work. Where slots and markers have names by incarnation, the slot of the
    /// old one is fenced too, and its marker counts until the new one has a marker of its own.
    ///
    /// **Errors**: external ones are retried. Permanent ones fail the job, and its output stays to be
    /// published.
    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()>;

    /// Protects hidden output that a checkpoint or savepoint needs, until it is released: from every job and
    /// process, also those that do not know the savepoint.
    async fn pin(&mut self, _output: PinnedOutput) -> Result<()> {
        Ok(())
    }

    /// Nobody needs the checkpoint or savepoint any more: removes the output that only it needed.
    async fn release(&mut self, _output: PinnedOutput) -> Result<()> {
        Ok(())
    }

    /// The job ended without committing this output: removes it. Output that was written ahead is removed
    /// with the job's checkpoints.
    async fn discard(&mut self, _committables: Vec<Committable>) -> Result<()> {
        Ok(())
    }

    /// The job ends, and no cut will be published again: removes the hidden output of all its attempts, also
    /// output that has no committable, and what the sink has noted in case a cut is repeated. Only called
    /// for sinks with [hidden output](crate::connector::CommitRules::has_hidden_output).
    async fn sweep(&mut self, _leftovers: SinkLeftovers) -> Result<()> {
        Ok(())
    }
}

/// What a checkpoint or savepoint contains of a sink. It may refer to output that is not visible yet.
#[derive(Clone, Debug)]
pub struct PinnedOutput {
    /// The job that took the checkpoint.
    pub job: JobId,
    /// The sink.
    pub sink: OperatorUid,
    /// Which checkpoint of the job.
    pub checkpoint: CheckpointId,
    /// Output that a job publishes first when it starts from this checkpoint.
    pub committables: Vec<Committable>,
    /// The plain values that the subtasks of the sink saved.
    pub states: Vec<SinkState>,
}

/// Unpublished output of a job that was cancelled or has failed.
#[derive(Clone, Debug)]
pub struct SinkLeftovers {
    /// The job.
    pub job: JobId,
    /// The sink.
    pub sink: OperatorUid,
    /// What the last checkpoint of the job contains of the sink.
    pub last: Option<PinnedOutput>,
    /// Whether that checkpoint is kept: then its output is pinned before anything is removed.
    pub keeps_last: bool,
}
