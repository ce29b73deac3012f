//! The part that both task loops share: the operator chain with its edges and sinks. It sends the output of
//! the chain, in order, before the chain gets new input.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use weir_checkpoint::SplitState;
use weir_connector_api::sink::Lull;
use weir_connector_api::{BadRecord, PreparedOutput, SinkCut, SinkReport, SinkWriter, dead_letter};
use weir_core::{
    Barrier, Batch, CheckpointId, Clock, EdgeId, EventTime, OperatorUid, Passage, StreamElement,
};
use weir_state::{FrozenShare, FrozenTable, MemoryShare, StateTable};

use super::allowance::SinkAllowance;
use super::chain::{Chain, PendingOutput};
use super::counters::{TaskActivity, TaskCounters};
use super::last_deliveries::LastDeliveries;
use super::memory_guard::MemoryGuard;
use super::unread_state::UnreadState;
use crate::error::{STATE_STORE, TaskError};
use crate::input::{InFlightElements, OvertakeTimer};
use crate::output::EdgeWriter;
use crate::snapshot::rollback::TaskPoints;
use crate::snapshot::sink_log::UnpublishedOutput;
use crate::snapshot::{OperatorSnapshot, TaskSnapshot, input_end};

/// How often the size of the state is measured.
const STATE_INTERVAL: Duration = Duration::from_millis(20);
/// How often a task without input asks whether others need its memory.
const IDLE_STATE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a task takes input between two parts of a spill.
const INPUT_TURN: Duration = Duration::from_millis(5);
/// After the state store has failed, state stays in memory for this time before the next try.
const SPILL_AGAIN: Duration = Duration::from_secs(10);
/// How long a restore waits for a full disk.
const DISK_WAIT_MAX: Duration = Duration::from_secs(300);
/// How the system words a lack of room. RocksDB passes on only the text of an error.
const DISK_FULL_TEXTS: [&str; 2] = ["No space left on device", "quota exceeded"];

/// How often a sink that delivers in the background is asked for refused records when no rows come.
const REFUSED_INTERVAL: Duration = Duration::from_millis(100);
/// How long rows for the other sinks of its task put off the flush of a sink, at most.
const FLUSH_DELAY_MAX: Duration = Duration::from_secs(1);

/// Checkpoints after which no row is suspect any more. The rows that killed the last attempt come before
/// them, unless this attempt is slow; the coordinator forgets its suspects after as many.
const CLEAN_CHECKPOINTS: u32 = 3;

/// One open sink of a task.
pub struct TaskSink {
    /// Its name.
    pub uid: OperatorUid,
    /// Its writer.
    pub writer: Box<dyn SinkWriter>,
    /// Its index in the chain.
    pub node: usize,
    /// When it is flushed next, at the earliest; `None` if it has no new rows.
    pub due: Option<Duration>,
    /// What it prepared for the current checkpoint.
    pub prepared: Option<PreparedOutput>,
    /// What it prepared since the last checkpoint that is known to be committed.
    pub uncommitted: VecDeque<UnpublishedOutput>,
    /// How many rows it may take while its publication is slow.
    pub allowance: SinkAllowance,
}

/// Takes the snapshots of a task, and its refusals. `agent` writes and reports them.
pub trait SnapshotHandler: Send + Sync {
    /// The task has passed the barrier.
    fn snapshot_taken(&self, snapshot: TaskSnapshot);

    /// The task cannot take part in the checkpoint.
    fn declined(&self, checkpoint: CheckpointId, error: TaskError);
}

/// What a finished task leaves to be committed. Its operators hold the output that its sinks prepared.
#[derive(Debug, Default)]
pub struct FinishedTask {
    /// Totals of each sink.
    pub totals: Vec<(OperatorUid, SinkReport)>,
    /// The final states of its operators, which later checkpoints include.
    pub operators: Vec<OperatorSnapshot>,
}

/// How far a spill in parts has to go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpillGoal {
    /// Until the budget asks for no more.
    Enough,
    /// Sources are slowed down already. A blocked task does not spill, so beside a large one this task would
    /// stop at the average again and again, and they would stay slow.
    All,
}

/// The chain of a task with everything it writes to.
pub struct TaskRunner {
    /// The operators.
    pub chain: Chain,
    /// Open sinks, by their numbers in the chain.
    pub sinks: Vec<TaskSink>,
    /// Edges by id.
    pub writers: BTreeMap<EdgeId, EdgeWriter>,
    /// Counters of the task.
    pub counters: Arc<TaskCounters>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Longest time that a row waits before it is sent on, and that a sink waits before it is flushed.
    pub flush_interval: Duration,
    /// When no sink has had rows for a flush interval.
    pub sinks_quiet_at: Duration,
    /// When the size of the state is measured next.
    pub state_due: Duration,
    /// Takes the snapshots; absent when the job has no checkpoints.
    pub snapshots: Option<Arc<dyn SnapshotHandler>>,
    /// How long the task stood still for the current checkpoint.
    pub freeze: Duration,
    /// The task's share of the worker's memory budget.
    pub memory: MemoryShare,
    /// The part of it that belongs to the newest snapshot, until that is written.
    pub frozen: Weak<FrozenShare>,
    /// The state whose leaving counts there, when it was last measured. **Units**: bytes.
    pub freezable_bytes: usize,
    /// Fails the task before its worker is killed.
    pub memory_guard: MemoryGuard,
    /// Restored state that is still in its checkpoint.
    pub unread: Option<UnreadState>,
    /// What the worker keeps of its checkpoints.
    pub points: TaskPoints,
    /// State is not spilled before this time.
    pub spill_after: Duration,
    /// The spill that goes on at `state_due`, also without input.
    pub spilling: Option<SpillGoal>,
    /// Says when a barrier has waited long enough, so that the task sends without credit.
    pub overtake_timer: Arc<OvertakeTimer>,
    /// A barrier is passing through the chain.
    pub is_cutting: bool,
    /// Checkpoints that were committed since the task started.
    pub completed_count: u32,
    /// The smallest id that the next checkpoint can have. Output that is prepared at the end belongs to it.
    pub next_checkpoint: CheckpointId,
    /// What the end of the input leaves to be done.
    pub last_deliveries: LastDeliveries,
}

/// The point in the stream of a task at which a checkpoint is taken.
#[derive(Debug)]
pub struct CheckpointCut {
    /// The barrier, as it is sent on.
    pub barrier: Barrier,
    /// When the first barrier of the checkpoint arrived, monotonic.
    pub began_at: Duration,
    /// Positions of the task's source.
    pub splits: Vec<SplitState>,
    /// The greatest time of the input, when a part of it has ended.
    pub input_end: Option<EventTime>,
    /// Elements in the gate that the barrier overtook.
    pub in_flight: Option<InFlightElements>,
}

impl TaskRunner {
    /// Runs the chain until it has no more work from its last call, and sends all output.
    pub async fn send_output(&mut self) -> Result<(), TaskError> {
        let mut looks_at = None;
        loop {
            while let Some(pending) = self.chain.pop() {
                self.deliver(pending).await?;
            }
            if poll_fn(|context| self.chain.poll_resumable(context)).now_or_never().is_none() {
                self.wait_for_operator().await?;
            }
            if !self.chain.advance()? {
                break;
            }
            // The operators behind one that emits for long may keep each row.
            let now = self.clock.monotonic();
            if now >= *looks_at.get_or_insert(now + STATE_INTERVAL) && self.chain.is_unfinished() {
                self.spill_some(now)?;
                looks_at = Some(self.state_due);
            }
            // Other tasks get the thread in between, also when ten million windows fire at once.
            tokio::task::yield_now().await;
        }
        for writer in self.writers.values_mut().filter(|writer| writer.has_first_half()) {
            let ended = writer.end_pieces(self.clock.monotonic(), Some(self.overtake_timer.as_ref()));
            self.counters.watch(TaskActivity::BackPressured, ended).await?;
        }
        self.look_at_state()
    }

    /// Waits for an operator that asks another system. Rows that it has emitted before are sent meanwhile.
    async fn wait_for_operator(&mut self) -> Result<(), TaskError> {
        let node = self.chain.deepest_unfinished().unwrap_or_default();
        loop {
            let flush = TaskRunner::wait_for_deadline(self.edges_due(), self.clock.as_ref());
            let resumable = poll_fn(|context| self.chain.poll_resumable(context));
            let wait = async {
                tokio::select! {
                    biased;
                    () = resumable => true,
                    () = flush => false,
                }
            };
            if self.counters.watch_operator(node, wait).await {
                return Ok(());
            }
            self.flush_edges().await?;
        }
    }

    async fn send_to_edge(&mut self, edge: EdgeId, element: StreamElement) -> Result<(), TaskError> {
        let Some(writer) = self.writers.get_mut(&edge) else {
            return Err(TaskError::internal("internal", format!("edge {edge} has no writer in this task")));
        };
        // An operator that has more to emit could fill the memory, so it waits for credit, and the barrier
        // waits for the operator. Operators hold back only little output for a barrier, which may be sent
        // without credit.
        let may_overtake = self.is_cutting || !self.chain.is_unfinished();
        let overtake_timer = may_overtake.then_some(self.overtake_timer.as_ref());
        let now = self.clock.monotonic();
        let may_go_on = self.chain.is_unfinished() || self.chain.has_output();
        let write = async {
            match element {
                StreamElement::Batch(piece) if may_go_on => {
                    writer.write_piece(piece, now, overtake_timer).await
                }
                element => writer.write(element, now, overtake_timer).await,
            }
        };
        self.counters.watch(TaskActivity::BackPressured, write).await
    }

    async fn deliver(&mut self, pending: PendingOutput) -> Result<(), TaskError> {
        match pending {
            PendingOutput::Edge(edge, element) => self.send_to_edge(edge, element).await,
            PendingOutput::Sink { sink, node, batch } => {
                if self.chain.is_unfinished() && !self.is_cutting {
                    // An operator that has more to emit could fill the memory, and no barrier can pass it.
                    let counters = Arc::clone(&self.counters);
                    counters.watch(TaskActivity::BackPressured, self.room_for_deliveries()).await?;
                }
                let letters = dead_letter::are_letters(batch.records.schema_ref()).then(|| batch.clone());
                let mut bad = self.write(sink, batch).await?;
                if let Some(letters) = letters.filter(|_| !bad.is_empty()) {
                    let short = dead_letter::shortened(&letters.records, &mut bad);
                    let short = short.map_err(|error| TaskError::internal("internal", error.to_string()))?;
                    if let Some(short) = short {
                        bad.extend(self.write(sink, letters.with_records(short)).await?);
                    }
                }
                self.chain.bad(node, bad)?;
                self.take_refused(sink)?;
                self.replace_lost_rows(sink)
            }
            PendingOutput::SinkBarrier { sink, node, checkpoint, passage, watermark } => {
                let began = self.clock.monotonic();
                let keeps_rows = passage == Passage::Overtakes;
                let lull = if keeps_rows { Lull::OvertakingBarrier } else { Lull::NothingInFlight };
                self.write_held_rows(sink, lull).await?;
                let is_last = passage.is_last();
                if is_last {
                    self.deliver_last(sink).await?;
                }
                // Their dead letters go before the barrier, and the state has them no more.
                self.take_refused(sink)?;
                let TaskSink { uid, writer, prepared, uncommitted, .. } = &mut self.sinks[sink];
                writer.note_watermark(watermark);
                let output =
                    self.counters.watch_operator(node, writer.prepare(SinkCut::Checkpoint(checkpoint))).await;
                let mut output = output.map_err(|error| TaskError::of_operator(uid, &error))?;
                let unpublished = UnpublishedOutput::of_cut(checkpoint, std::mem::take(&mut output.items));
                uncommitted.extend(unpublished.map_err(|error| TaskError::of_operator(uid, &error))?);
                *prepared = Some(output);
                if let Some(background) = writer.background().filter(|_| is_last) {
                    background.hand_over();
                }
                self.freeze += self.clock.monotonic().saturating_sub(began);
                self.chain.sink_froze(node, checkpoint)?;
                self.replace_lost_rows(sink)
            }
            PendingOutput::SinkEnd { node } => {
                let sink = self.sinks.iter().position(|sink| sink.node == node);
                if let Some(sink) = sink {
                    self.write_held_rows(sink, Lull::NothingInFlight).await?;
                }
                self.end_sink(node)
            }
        }
    }

    /// Waits until all sinks have room for more rows. The loops of the task wait here before they take input,
    /// and let barriers pass meanwhile: a checkpoint does not wait for the system behind a sink.
    /// **Cancel safety**: loses nothing.
    pub async fn room(&mut self) -> Result<(), TaskError> {
        // A barrier that cannot overtake must not time out behind rows that could be written ahead.
        let overdue_at = self.barrier_overdue_at().unwrap_or(Duration::MAX);
        for sink in &mut self.sinks {
            let opens_at = sink.allowance.closed_until().min(overdue_at);
            if !opens_at.is_zero() && opens_at > self.clock.monotonic() {
                let _wait = self.counters.wait_for(sink.node);
                TaskRunner::wait_for_deadline(Some(opens_at), self.clock.as_ref()).await;
            }
        }
        self.room_for_deliveries().await
    }

    /// Limits the input of a sink.
    pub fn allow(&mut self, sink: &str, rows: u64, valid_for: Duration) {
        if let Some(sink) = self.sinks.iter_mut().find(|known| known.uid.as_str() == sink) {
            sink.allowance = SinkAllowance::new(rows, self.clock.monotonic() + valid_for);
        }
    }

    /// Waits for the sinks that deliver in the background. They need no order to go on.
    async fn room_for_deliveries(&mut self) -> Result<(), TaskError> {
        for TaskSink { uid, writer, node, .. } in &mut self.sinks {
            if let Some(background) = writer.background() {
                let _wait = self.counters.wait_for(*node);
                background.room().await.map_err(|error| TaskError::of_operator(uid, &error))?;
            }
        }
        Ok(())
    }

    /// Whether [`TaskRunner::room`] would wait.
    pub fn is_full(&mut self) -> bool {
        self.room().now_or_never().is_none()
    }

    /// Sends the records to the dead-letter output that a sink could not deliver after it had taken them.
    pub(super) fn take_refused(&mut self, sink: usize) -> Result<(), TaskError> {
        if self.has_delivered(sink) == Some(true) {
            self.note_accepted(sink);
        }
        self.note_undelivered(sink);
        let TaskSink { writer, node, .. } = &mut self.sinks[sink];
        match writer.background().map(|background| background.refused()) {
            Some(refused) if !refused.is_empty() => self.chain.bad(*node, refused),
            _ => Ok(()),
        }
    }

    fn note_undelivered(&mut self, sink: usize) {
        let TaskSink { writer, node, .. } = &mut self.sinks[sink];
        let age = writer.background().map(|background| background.undelivered_for());
        self.counters.set_undelivered(*node, age.unwrap_or_default());
    }

    /// Before the first input: asks the sinks whether their systems still have what the checkpoint counts on.
    pub async fn begin(&mut self) -> Result<(), TaskError> {
        for sink in 0..self.sinks.len() {
            let TaskSink { writer, due, .. } = &mut self.sinks[sink];
            *due = due.or(writer.idle_flush_interval().map(|interval| self.clock.monotonic() + interval));
            self.restore_accepted(sink);
            self.note_undelivered(sink);
            self.replace_lost_rows(sink)?;
        }
        self.send_output().await
    }

    /// Has the rows emitted again that a sink has lost. They come with the output that is sent next.
    fn replace_lost_rows(&mut self, sink: usize) -> Result<(), TaskError> {
        let TaskSink { writer, node, .. } = &mut self.sinks[sink];
        if writer.has_lost_rows() { self.chain.emit_again(*node) } else { Ok(()) }
    }

    /// Passes rows to a sink. Returns those that it refuses.
    async fn write(&mut self, sink: usize, batch: Batch) -> Result<Vec<BadRecord>, TaskError> {
        let TaskSink { uid, writer, node, due, allowance, .. } = &mut self.sinks[sink];
        self.chain.sink_begins(*node, &batch);
        let rows = batch.num_rows();
        allowance.spend(rows);
        let written = self.counters.watch_operator(*node, writer.write(batch)).await;
        self.sinks_quiet_at = self.clock.monotonic() + self.flush_interval;
        *due = Some(self.sinks_quiet_at);
        let bad = written.map_err(|error| self.chain.blame(TaskError::of_operator(uid, &error)))?;
        self.chain.sink_wrote();
        if bad.len() < rows && self.has_delivered(sink) != Some(false) {
            self.note_accepted(sink);
        }
        Ok(bad)
    }

    async fn write_held_rows(&mut self, sink: usize, lull: Lull) -> Result<(), TaskError> {
        let TaskSink { uid, writer, node, .. } = &mut self.sinks[sink];
        let written = self.counters.watch_operator(*node, writer.write_held_rows(lull)).await;
        let bad = written.map_err(|error| TaskError::of_operator(uid, &error))?;
        if bad.is_empty() { Ok(()) } else { self.chain.bad(*node, bad) }
    }

    fn look_at_state(&mut self) -> Result<(), TaskError> {
        let now = self.clock.monotonic();
        if now >= self.state_due { self.spill_some(now) } else { Ok(()) }
    }

    /// Spills parts of the state, if it must, and then what cannot leave in parts. New rows take the pages
    /// that a part frees; after a spill of gigabytes the system has to clear others.
    fn spill_some(&mut self, now: Duration) -> Result<(), TaskError> {
        self.state_due = now + STATE_INTERVAL;
        self.measure_state();
        self.check_results(now)?;
        let was_all = self.spilling.take() == Some(SpillGoal::All);
        if !(self.is_short(MemoryShare::must_spill) || was_all) {
            // While the worker lacks memory, this task may only be waiting for a larger one to spill first.
            if !self.memory.is_exceeded() || !self.memory.may_have_to_spill() {
                self.end_wait_for_disk();
            }
            return Ok(());
        }
        if now < self.spill_after {
            return Ok(());
        }
        if !was_all {
            self.check_ceiling(now)?;
        }
        let goal = if was_all || self.memory.pause().is_some() { SpillGoal::All } else { SpillGoal::Enough };
        let mut held_bytes = self.memory.job_bytes();
        while self.chain.spill_oldest() {
            self.end_wait_for_disk();
            self.measure_state();
            if goal == SpillGoal::Enough && !self.memory.must_spill() {
                return Ok(());
            }
            // While a checkpoint holds what has left, more would not help.
            let is_held = self.frozen.strong_count() > 0 && self.memory.job_bytes() >= held_bytes;
            let waits = goal == SpillGoal::Enough && is_held;
            let later = self.clock.monotonic();
            if waits || later >= self.state_due {
                (self.spilling, self.state_due) = (Some(goal), self.state_due.max(later + INPUT_TURN));
                return Ok(());
            }
            held_bytes = self.memory.job_bytes();
        }
        self.spill(now)
    }

    /// Whether the task must spill, when all that is only kept for a faster restore is gone.
    fn is_short(&self, must_spill: fn(&MemoryShare) -> bool) -> bool {
        if self.memory.is_exceeded() {
            self.points.give_way();
        }
        must_spill(&self.memory)
    }

    /// Restores more rows of an operator's state, and spills them when memory is used up.
    pub fn restore_rows(&mut self, operator: &OperatorUid, table: StateTable) -> Result<(), TaskError> {
        self.chain.restore_rows(operator, table)?;
        self.spill_restored()
    }

    fn spill_restored(&mut self) -> Result<(), TaskError> {
        self.counters.count_restore_step();
        self.measure_state();
        let now = self.clock.monotonic();
        if self.is_short(MemoryShare::must_spill_restoring) && now >= self.spill_after {
            self.spill(now)?;
        }
        Ok(())
    }

    /// Before more rows are restored: waits while neither the disk nor the memory takes them. Slower sources
    /// do not slow a restore down.
    ///
    /// **Errors**: the disk stays full, which this very state may be the cause of. **Cancel safety**: loses
    /// nothing.
    pub(super) async fn wait_for_disk(&mut self) -> Result<(), TaskError> {
        let gives_up_at = self.clock.monotonic() + DISK_WAIT_MAX;
        while self.clock.monotonic() < self.spill_after
            && self.memory.must_spill_restoring()
            && self.memory.pause().is_some()
        {
            let pause = TaskRunner::wait_for_deadline(Some(self.spill_after), self.clock.as_ref());
            self.counters.watch(TaskActivity::BackPressured, pause).await;
            if self.clock.monotonic() >= gives_up_at {
                self.chain.spill()?;
            }
            self.spill_restored()?;
        }
        Ok(())
    }

    /// Writes restored files to the disk, and waits while that is full.
    ///
    /// **Errors**: the disk stays full; any other of `write`.
    pub(super) async fn write_patiently(
        &mut self,
        mut write: impl FnMut() -> Result<(), TaskError>,
    ) -> Result<(), TaskError> {
        let gives_up_at = self.clock.monotonic() + DISK_WAIT_MAX;
        while let Err(error) = write() {
            if error.code != STATE_STORE || error.is_final || self.clock.monotonic() >= gives_up_at {
                return Err(error);
            }
            self.counters.count_restore_step();
            if !self.points.free_disk() {
                self.warn("the restore waits for the disk", &error);
                self.counters.watch(TaskActivity::BackPressured, self.clock.sleep(SPILL_AGAIN)).await;
            }
        }
        self.end_wait_for_disk();
        Ok(())
    }

    /// Only the text of a disk's error is sure to quote no row.
    fn warn(&mut self, consequence: &str, error: &TaskError) {
        tracing::warn!("{consequence}: {error}");
        if error.code == STATE_STORE {
            self.chain.warn(consequence, error);
            let is_full = |text: &String| DISK_FULL_TEXTS.iter().any(|full| text.contains(full));
            if error.chain.iter().any(is_full) {
                let now = self.clock.monotonic();
                *self.counters.account.refused_at.lock() = Some(now);
                self.memory_guard.note_refusal(now);
            }
        }
    }

    /// Forgets that a full disk has refused a write. Otherwise several short waits would count as a long one,
    /// which fails the job that fills the disk.
    fn end_wait_for_disk(&self) {
        *self.counters.account.refused_at.lock() = None;
    }

    fn measure_state(&mut self) {
        let bytes = self.chain.state_bytes();
        let freezable_bytes = bytes.saturating_sub(self.chain.self_counted_bytes());
        if let Some(frozen) = self.frozen.upgrade() {
            frozen.task_released(self.freezable_bytes.saturating_sub(freezable_bytes));
        }
        self.freezable_bytes = freezable_bytes;
        self.memory.set(bytes);
        self.counters.state_bytes.store(bytes as u64, Relaxed);
        let largest = self.memory.may_have_to_spill().then(|| self.chain.largest_state()).flatten();
        *self.counters.account.largest_state.lock() = largest;
    }

    /// Spills state to disk. When that fails, the state stays in memory: sources slow down, and the task
    /// tries again later.
    ///
    /// **Errors**: no later try can help, as in a build without RocksDB.
    fn spill(&mut self, now: Duration) -> Result<(), TaskError> {
        let mut spilled = self.chain.spill();
        if spilled.as_ref().is_err_and(|error| error.code == STATE_STORE) && self.points.free_disk() {
            spilled = self.chain.spill();
        }
        self.measure_state();
        match spilled {
            Err(error) if error.is_final => return Err(error),
            Err(error) => {
                self.warn("state stays in memory, and sources slow down", &error);
                self.spill_after = now + SPILL_AGAIN;
            }
            Ok(()) if self.chain.is_unfinished() => {}
            Ok(()) => {
                self.end_wait_for_disk();
                self.memory.has_spilled();
                self.warn_of_unspillable_state();
            }
        }
        Ok(())
    }

    /// When [`TaskRunner::flush_due`] has to be called next.
    pub fn deadline(&self) -> Option<Duration> {
        [self.edges_due(), self.sinks_due(), self.chain.wake_at(), self.spill_due()]
            .into_iter()
            .flatten()
            .min()
    }

    fn spill_due(&self) -> Option<Duration> {
        let is_in_account = self.memory.may_have_to_spill() || self.memory_guard.has_result();
        let when_idle = is_in_account.then_some(self.state_due + IDLE_STATE_INTERVAL);
        self.spilling.map(|_| self.state_due).or(when_idle)
    }

    fn sinks_due(&self) -> Option<Duration> {
        self.sinks.iter().filter_map(|sink| self.flush_time(sink)).min()
    }

    /// The time that another sink takes is no pause of the input. A flush then would split updates.
    fn flush_time(&self, sink: &TaskSink) -> Option<Duration> {
        sink.due.map(|due| self.sinks_quiet_at.clamp(due, due + FLUSH_DELAY_MAX))
    }

    fn edges_due(&self) -> Option<Duration> {
        self.writers.values().filter_map(EdgeWriter::deadline).min()
    }

    async fn flush_edges(&mut self) -> Result<(), TaskError> {
        let now = self.clock.monotonic();
        for writer in self.writers.values_mut() {
            let flushed = writer.flush_due(now, Some(self.overtake_timer.as_ref()));
            self.counters.watch(TaskActivity::BackPressured, flushed).await?;
        }
        Ok(())
    }

    /// Sends rows that have waited long enough, wakes operators whose time has come, and continues a spill.
    pub async fn flush_due(&mut self) -> Result<(), TaskError> {
        let now = self.clock.monotonic();
        if self.deadline().is_none_or(|deadline| deadline > now) {
            return Ok(());
        }
        self.flush_edges().await?;
        if self.sinks_due().is_some_and(|due| due <= now) {
            self.flush_sinks(now).await?;
        }
        if self.chain.wake_at().is_some_and(|wake_at| wake_at <= now) {
            self.chain.wake(now)?;
            self.send_output().await?;
        }
        if self.spill_due().is_some_and(|due| due <= now) {
            self.look_at_state()?;
        }
        Ok(())
    }

    async fn flush_sinks(&mut self, now: Duration) -> Result<(), TaskError> {
        for sink in 0..self.sinks.len() {
            if self.flush_time(&self.sinks[sink]).is_none_or(|time| time > now) {
                continue;
            }
            // A second half may be among the rows that a full sink keeps the task from taking.
            if !self.is_full() {
                self.write_held_rows(sink, Lull::Pause).await?;
            }
            let TaskSink { uid, writer, node, due, .. } = &mut self.sinks[sink];
            *due = writer.idle_flush_interval().map(|interval| now + interval);
            let flushed = self.counters.watch_operator(*node, writer.flush()).await;
            flushed.map_err(|error| TaskError::of_operator(uid, &error))?;
            // Before the refused records are taken: a row may be refused at any moment.
            if writer.background().is_some_and(|background| background.is_under_way()) {
                *due = Some(self.clock.monotonic() + self.flush_interval.max(REFUSED_INTERVAL));
            }
            self.take_refused(sink)?;
            self.replace_lost_rows(sink)?;
        }
        self.send_output().await
    }

    /// Waits for a deadline; for ever when there is none.
    pub async fn wait_for_deadline(deadline: Option<Duration>, clock: &dyn Clock) {
        match deadline {
            Some(deadline) => clock.sleep(deadline.saturating_sub(clock.monotonic())).await,
            None => std::future::pending().await,
        }
    }

    /// The barrier of a checkpoint has arrived on all inputs, or overtakes: takes a snapshot of the
    /// operators, sends the barrier on, and hands the snapshot over.
    pub async fn cut(&mut self, here: CheckpointCut) -> Result<(), TaskError> {
        let CheckpointCut { barrier, began_at, splits, input_end, in_flight } = here;
        let checkpoint = barrier.checkpoint;
        let Some(snapshots) = self.snapshots.clone() else {
            return Err(TaskError::internal("internal", "a barrier came, but this job takes no checkpoints"));
        };
        let aligned_at = self.clock.monotonic();
        self.freeze = Duration::ZERO;
        self.is_cutting = true;
        self.chain.barrier(barrier)?;
        self.freeze += self.clock.monotonic().saturating_sub(aligned_at);
        self.send_output().await?;
        self.is_cutting = false;
        self.next_checkpoint = CheckpointId(checkpoint.0 + 1);
        self.chain.set_next_checkpoint(self.next_checkpoint);
        self.overtake_timer.passed(checkpoint);
        self.last_deliveries.passed();
        let mut operators = self.chain.frozen();
        if let Some(head) = operators.first_mut() {
            head.splits = splits;
            // A sink at the head does not need it, and replaces the tables.
            head.tables.extend(input_end.map(input_end::table).transpose()?);
        }
        for sink in &mut self.sinks {
            let prepared = sink.prepared.take();
            if let (Some(operator), Some(prepared)) = (operators.get_mut(sink.node), prepared) {
                operator.tables = prepared.tables.into_iter().map(FrozenTable::from).collect();
                operator.sink_states = prepared.values;
                operator.committables = sink.uncommitted.iter().cloned().collect();
            }
        }
        let alignment = aligned_at.saturating_sub(began_at);
        let (freeze, passed) = (self.freeze, self.chain.passed());
        // An aborted checkpoint may still read the memory, and outlast this one.
        let frozen_share = self.frozen.upgrade().unwrap_or_else(|| Arc::new(self.memory.frozen()));
        self.frozen = Arc::downgrade(&frozen_share);
        snapshots.snapshot_taken(TaskSnapshot {
            checkpoint,
            operators,
            unread: self.unread_sections(),
            began_at,
            alignment,
            freeze,
            in_flight,
            passed,
            frozen_share,
        });
        Ok(())
    }

    /// Sends a barrier on before the snapshot: the planted mistake `barrier-before-freeze`. The barrier that
    /// follows the snapshot is ignored as a duplicate.
    pub async fn forward(&mut self, barrier: Barrier) -> Result<(), TaskError> {
        let now = self.clock.monotonic();
        for writer in self.writers.values_mut() {
            writer.write(StreamElement::Barrier(barrier), now, None).await?;
        }
        Ok(())
    }

    /// The task cannot take part in a checkpoint.
    pub fn decline(&self, checkpoint: CheckpointId, error: TaskError) {
        if let Some(snapshots) = &self.snapshots {
            snapshots.declined(checkpoint, error);
        }
    }

    /// A checkpoint is committed, with all output that was prepared up to it.
    pub fn completed(&mut self, checkpoint: CheckpointId) {
        self.resume_restore();
        self.points.completed(checkpoint);
        self.completed_count += 1;
        if self.completed_count == CLEAN_CHECKPOINTS {
            self.chain.trust();
        }
        for sink in &mut self.sinks {
            while sink.uncommitted.front().is_some_and(|output| output.checkpoint <= checkpoint) {
                sink.uncommitted.pop_front();
            }
        }
    }

    /// Waits until other workers have everything that the task has sent. A short stream fits into the queue
    /// of its connection: tasks once finished before the connection was open, and when that failed, nobody
    /// noticed, and the receivers waited for ever.
    ///
    /// **Errors**: a connection broke before.
    pub async fn wait_for_delivery(&mut self) -> Result<(), TaskError> {
        for writer in self.writers.values() {
            self.counters.watch(TaskActivity::BackPressured, writer.wait_for_delivery()).await?;
        }
        Ok(())
    }

    /// All input is processed: prepares the output of all sinks for the commit.
    pub async fn prepare(&mut self) -> Result<FinishedTask, TaskError> {
        let mut prepared = FinishedTask { operators: self.chain.ended(), ..FinishedTask::default() };
        for TaskSink { uid, writer, node, uncommitted, .. } in &mut self.sinks {
            writer.note_watermark(self.chain.watermark_of(*node));
            let output = self.counters.watch_operator(*node, writer.prepare(SinkCut::End)).await;
            let output = output.map_err(|error| TaskError::of_operator(uid, &error))?;
            let last = UnpublishedOutput::of_cut(self.next_checkpoint, output.items);
            uncommitted.extend(last.map_err(|error| TaskError::of_operator(uid, &error))?);
            let operator = &mut prepared.operators[*node];
            operator.committables = uncommitted.drain(..).collect();
            for output in &mut operator.committables {
                output.until_stored().await?;
            }
            operator.sink_states = output.values;
            operator.tables = output.tables.into_iter().map(FrozenTable::from).collect();
            prepared.totals.push((uid.clone(), writer.report()));
        }
        Ok(prepared)
    }

    /// The attempt has ended without a commit: each sink removes what it wrote, also if another one panics.
    pub async fn abort(&mut self) {
        for TaskSink { uid, writer, .. } in &mut self.sinks {
            let aborted = std::panic::AssertUnwindSafe(writer.abort()).catch_unwind().await;
            if let Err(payload) = aborted {
                let error = TaskError::panic(payload.as_ref());
                tracing::error!(operator = %uid, "sink panicked while it removed its output: {error}");
            }
        }
    }
}

#[cfg(test)]
#[path = "runner_tests.rs"]
mod tests;
