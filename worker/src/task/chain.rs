//! The operator chain of a task: a tree of operators that call each other directly. Output that leaves the
//! tree (rows for an edge or a sink) is queued in order. The task sends it before it gives the chain new
//! input. The chain is synchronous and must not know channels.
//!
//! An operator that returns `More` is *unfinished*: input from its parent waits in its inbox. The task calls
//! [`Chain::advance`] until no operator is unfinished. The deepest one goes first, so that an operator never
//! emits more while its children still process its last output.
//!
//! A barrier passes through the tree like rows: each operator emits what it has buffered, is frozen, and only
//! then passes the barrier on. [`Chain::frozen`] collects the snapshots until the barrier has passed the last
//! operator.
//!
//! After the last barrier of a stop without drain, an operator's state belongs to the savepoint. What it
//! emitted from that state would come again from the job that goes on. So the clock no longer wakes it, and
//! it does not hear of the end.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use weir_checkpoint::RangeWatermark;
use weir_connector_api::dead_letter::Sender;
use weir_connector_api::{BadRecord, OperatorError, OperatorMetrics, SplitEvent};
use weir_core::planted::{self, planted};
use weir_core::{
    Barrier, Batch, CheckpointId, Clock, EdgeId, EventTime, JobId, OperatorUid, Passage, SplitIndex,
    StreamElement, SubtaskIndex,
};
use weir_graph::limits::OPERATORS_MAX;
use weir_graph::{PlannedOperator, Target};
use weir_operator_api::capability::SplitTracker;
use weir_operator_api::{AlignedPosition, Operator, Output, OutputTag, Progress};

use self::blame::{InputRows, RunningOperators};
use self::output::ChainOutput;
use super::bad_log::BadLog;
use super::suspects::SuspectGuard;
use crate::error::TaskError;
use crate::inspect::Tap;
use crate::snapshot::OperatorSnapshot;
use crate::snapshot::migrate::TableConversions;
use crate::snapshot::take::counters;
use crate::task_key::Fingerprint;

mod blame;
mod output;
pub(super) mod restore;
mod sizes;

/// Most stack that a chain needs per operator, also in a debug build: each operator calls the next.
const OPERATOR_STACK_BYTES: usize = 16 * 1024;
/// Stack of a data thread: enough for the longest chain, and for an operator with the deepest expression. A
/// chain of 950 operators once overflowed the default of 2 MiB, and the worker died with all its tasks.
/// Unused stack costs no memory.
pub const STACK_BYTES: usize = OPERATORS_MAX * OPERATOR_STACK_BYTES + (4 << 20);

/// How an operator of the chain is run.
pub enum NodeBody {
    /// The source at the head of the chain; the task reads it.
    Source,
    /// Called directly. It is taken out while it runs, so that it can call its children.
    Operator(Option<Box<dyn Operator>>),
    /// A sink, which the task writes; its number in the task.
    Sink(usize),
}

/// Output that leaves the chain.
#[derive(Debug)]
pub enum PendingOutput {
    /// An element for an exchange.
    Edge(EdgeId, StreamElement),
    /// Rows for a sink.
    Sink {
        /// The task's sink.
        sink: usize,
        /// The operator of the chain.
        node: usize,
        /// The rows.
        batch: Batch,
    },
    /// A sink has received all rows before a barrier. The task has it prepare them and then calls
    /// [`Chain::sink_froze`].
    SinkBarrier {
        /// The task's sink.
        sink: usize,
        /// The operator of the chain.
        node: usize,
        /// The checkpoint of the barrier.
        checkpoint: CheckpointId,
        /// Whether it has overtaken rows, or ends the job.
        passage: Passage,
        /// The sink's watermark at the barrier.
        watermark: EventTime,
    },
    /// A sink has received its last rows. The task calls [`Chain::sink_ended`] after the bad records of those
    /// rows.
    SinkEnd {
        /// The operator of the chain.
        node: usize,
    },
}

/// A call of an operator.
#[derive(Debug)]
enum Call {
    Batch {
        input: usize,
        batch: Batch,
        bytes: usize,
    },
    /// Part of a batch with suspect rows: one suspect row, or rows without any.
    BatchPart {
        input: usize,
        batch: Batch,
        suspect: Option<Fingerprint>,
    },
    Watermark(EventTime),
    Idle(bool),
    Split(SplitEvent),
    AtBound(SplitIndex),
    Wake,
    EmitAgain,
    Barrier(CheckpointId),
    End,
}

struct ChainNode {
    uid: OperatorUid,
    metrics: Arc<OperatorMetrics>,
    body: NodeBody,
    routes: Vec<(OutputTag, Target)>,
    /// Operators chained to any output, each once: each gets control elements once.
    children: Vec<usize>,
    /// Edges connected to any output, each once.
    edges: Vec<EdgeId>,
    watermark_in: EventTime,
    watermark_out: EventTime,
    /// The key groups that were restored with a greater watermark than `watermark_in`.
    ahead: Vec<RangeWatermark>,
    is_idle: bool,
    /// The last barrier of a stop without drain has passed it.
    is_suspended: bool,
    has_ended: bool,
    /// It has passed the end on, so nothing may follow from it, and most operators have no state any more.
    is_over: bool,
    /// The call that returned `More`.
    unfinished: Option<Unfinished>,
    /// Rows that it has got and not applied yet.
    deferred: Option<InputRows>,
    inbox: VecDeque<Call>,
    bad_log: BadLog,
    /// Makes dead letters of them.
    letters: Sender,
    /// Whether its input rows are single records, which can be set aside.
    takes_records: bool,
    /// Guard against rows that may have killed its task.
    guard: Option<Box<SuspectGuard>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unfinished {
    Call,
    Barrier(CheckpointId),
    End,
}

/// The operators of one task.
pub struct Chain {
    nodes: Vec<ChainNode>,
    pending: VecDeque<PendingOutput>,
    bad_treatment: output::BadTreatment,
    error: Option<TaskError>,
    clock: Arc<dyn Clock>,
    subtask: u32,
    frozen: Vec<Option<OperatorSnapshot>>,
    /// How the current barrier passes.
    passage: Passage,
    running: RunningOperators,
    /// The time of all operators so far.
    spent: Duration,
    /// The operator that decides which splits are paused.
    aligner: Option<usize>,
    /// Whether an operator makes watermarks, and so reads the arrival times of rows.
    makes_watermarks: bool,
    tap: Option<Arc<Tap>>,
    conversions: TableConversions,
    largest_batch_bytes: usize,
}

impl Chain {
    /// Builds a chain from the planned operators, with their bodies and counters.
    pub fn new(
        planned: &[PlannedOperator],
        parts: Vec<(NodeBody, Arc<OperatorMetrics>)>,
        clock: Arc<dyn Clock>,
        subtask: u32,
    ) -> Self {
        let nodes = planned
            .iter()
            .zip(parts)
            .map(|(planned, (body, metrics))| ChainNode::new(planned, body, metrics));
        let mut nodes: Vec<ChainNode> = nodes.collect();
        let frozen = vec![None; nodes.len()];
        let (pending, running) = (VecDeque::new(), RunningOperators::default());
        let aligner = nodes
            .iter_mut()
            .position(|node| node.split_tracker().is_some_and(|of| of.splits_ahead().is_some()));
        let makes_watermarks = nodes.iter_mut().any(|node| node.split_tracker().is_some());
        Chain {
            nodes,
            pending,
            bad_treatment: output::BadTreatment::default(),
            error: None,
            clock,
            subtask,
            frozen,
            passage: Passage::Waits,
            running,
            spent: Duration::ZERO,
            aligner,
            makes_watermarks,
            tap: None,
            conversions: TableConversions::default(),
            largest_batch_bytes: 0,
        }
    }

    /// The next output to send.
    pub fn pop(&mut self) -> Option<PendingOutput> {
        self.pending.pop_front()
    }

    /// Names the job, for its dead letters.
    pub fn set_job(&mut self, name: &str, id: JobId) {
        for node in &mut self.nodes {
            (node.letters.job, node.letters.job_id) = (name.to_owned(), id.to_string());
        }
    }

    /// Passes rows of one input to the head operator.
    pub fn process(&mut self, input: usize, batch: Batch) -> Result<(), TaskError> {
        let bytes = batch.size_bytes();
        self.call(0, Call::Batch { input, batch, bytes });
        self.check()
    }

    /// Raises the watermark of the head operator.
    pub fn watermark(&mut self, watermark: EventTime) -> Result<(), TaskError> {
        self.call(0, Call::Watermark(watermark));
        self.check()
    }

    /// Tells the head operator the watermark of each of its two inputs.
    pub fn input_watermarks(&mut self, watermarks: &[EventTime]) {
        if let Some(operator) = self.nodes[0].operator().and_then(|of| of.as_input_watermarks()) {
            operator.on_input_watermarks(watermarks);
        }
    }

    /// Tells the head operator that a barrier of its broadcast will not pass.
    pub fn lost_barrier(&mut self) -> Result<(), TaskError> {
        let Some(operator) = self.nodes[0].operator().and_then(|of| of.as_coordinated()) else {
            return Ok(());
        };
        operator.on_lost_barrier().map_err(|error| TaskError::of_operator(&self.nodes[0].uid, &error))
    }

    /// Passes a notice of the coordinator to an operator.
    pub fn notice(&mut self, uid: &str, text: &str) {
        self.bad_treatment.unordered_sources.retain(|source| source.as_str() != uid);
        let node = self.nodes.iter_mut().find(|node| node.uid.as_str() == uid);
        if let Some(operator) = node.and_then(|node| node.operator()?.as_coordinated()) {
            operator.on_notice(text);
        }
    }

    /// Tells the head operator that its inputs are idle, or active again.
    pub fn idle(&mut self, is_idle: bool) -> Result<(), TaskError> {
        self.call(0, Call::Idle(is_idle));
        self.check()
    }

    /// No more input follows.
    pub fn end(&mut self) -> Result<(), TaskError> {
        self.call(0, Call::End);
        self.check()
    }

    /// A barrier has arrived on all inputs of the head operator, or overtakes the elements before it.
    pub fn barrier(&mut self, Barrier { checkpoint, passage }: Barrier) -> Result<(), TaskError> {
        self.passage = passage;
        self.frozen.iter_mut().for_each(|frozen| *frozen = None);
        self.call(0, Call::Barrier(checkpoint));
        self.check()
    }

    /// A sink has prepared the rows before the barrier, and its bad records were passed to [`Chain::bad`].
    pub fn sink_froze(&mut self, node: usize, checkpoint: CheckpointId) -> Result<(), TaskError> {
        self.freeze(node, checkpoint);
        self.check()
    }

    /// The snapshots of the operators at the last barrier, in chain order. Call it when the barrier has
    /// passed all of them.
    pub fn frozen(&mut self) -> Vec<OperatorSnapshot> {
        self.frozen.iter_mut().filter_map(Option::take).collect()
    }

    /// The final snapshots of the operators; they have no state rows.
    pub fn ended(&self) -> Vec<OperatorSnapshot> {
        self.nodes.iter().map(|node| node.snapshot(self.subtask, true)).collect()
    }

    /// Input watermark of an operator.
    pub fn watermark_of(&self, node: usize) -> EventTime {
        self.nodes[node].watermark_in
    }

    /// Input watermark of the head operator.
    pub fn head_watermark(&self) -> EventTime {
        self.nodes[0].watermark_in
    }

    /// The first watermark that an operator behind the source at the head has made.
    pub fn source_watermark(&self) -> EventTime {
        let mut watermarks = self.nodes.iter().map(|node| node.watermark_out);
        watermarks.find(|watermark| *watermark > EventTime::MIN).unwrap_or(EventTime::MIN)
    }

    /// Rows that the source at the head has read.
    pub fn emit_source(&mut self, batch: Batch) -> Result<(), TaskError> {
        let batch = if self.makes_watermarks { batch } else { batch.without_arrival_times() };
        self.output(0).emit(batch);
        self.check()
    }

    /// The source at the head has given all records that the outside system had at this time.
    pub fn caught_up(&mut self, unix_us: i64) {
        let trackers = self.nodes.iter_mut().filter_map(ChainNode::split_tracker);
        trackers.for_each(|tracker| tracker.on_caught_up(unix_us));
    }

    /// The splits of the source at the head that have to pause; `None` when the chain never pauses any.
    pub fn splits_ahead(&mut self) -> Option<&BTreeSet<SplitIndex>> {
        self.nodes[self.aligner?].split_tracker()?.splits_ahead()
    }

    /// The group of sources that the one at the head is aligned with.
    pub fn alignment_group(&mut self) -> Option<&str> {
        self.nodes[self.aligner?].split_tracker()?.alignment_group()
    }

    /// Tells how far the others of the group have come. Returns how far the source at the head has.
    pub fn align(&mut self, others: Option<EventTime>) -> AlignedPosition {
        let aligner = self.aligner.and_then(|aligner| self.nodes[aligner].split_tracker());
        aligner.map(|aligner| aligner.align(others)).unwrap_or_default()
    }

    /// An event of a split of the source at the head.
    pub fn split(&mut self, event: SplitEvent) -> Result<(), TaskError> {
        self.output(0).split(event);
        self.check()
    }

    /// A split of the source at the head has no more rows in this round of a rebuild.
    pub fn at_bound(&mut self, split: SplitIndex) -> Result<(), TaskError> {
        self.to_children(0, || Call::AtBound(split));
        self.check()
    }

    /// Bad records of a source or sink.
    pub fn bad(&mut self, node: usize, bad: Vec<BadRecord>) -> Result<(), TaskError> {
        self.output(node).bad(bad);
        self.check()
    }

    /// No bad records of this sink follow.
    pub fn sink_ended(&mut self, node: usize) {
        self.pass_end(node);
    }

    /// When the clock is to wake an operator.
    pub fn wake_at(&self) -> Option<Duration> {
        self.nodes.iter().filter_map(ChainNode::wake_at).min()
    }

    /// Wakes the operators whose time has come. Nothing may be unfinished.
    pub fn wake(&mut self, now: Duration) -> Result<(), TaskError> {
        for node in 0..self.nodes.len() {
            if self.nodes[node].wake_at().is_some_and(|wake_at| wake_at <= now) {
                self.call(node, Call::Wake);
            }
        }
        self.check()
    }

    /// The sink at `node` has lost its rows: the operator before it emits them again.
    ///
    /// **Errors**: internal, if that operator is in another task.
    pub fn emit_again(&mut self, node: usize) -> Result<(), TaskError> {
        let Some(keeper) = self.feeder(node) else {
            let message = format!("no operator keeps the rows of '{}' in its task", self.nodes[node].uid);
            return Err(TaskError::internal("internal", message));
        };
        self.call(keeper, Call::EmitAgain);
        self.check()
    }

    fn feeder(&self, node: usize) -> Option<usize> {
        let feeds =
            |route: &(OutputTag, Target)| matches!(route.1, Target::Operator { index, .. } if index == node);
        self.nodes.iter().position(|before| before.routes.iter().any(feeds))
    }

    /// Whether the operator before the sink at `node` keeps its rows, because the sink may lose them.
    pub fn keeps_rows_of(&mut self, node: usize) -> bool {
        self.feeder(node).and_then(|feeder| self.nodes[feeder].operator()?.as_row_keeper()).is_some()
    }

    /// Whether [`Chain::advance`] can go on: the operator whose turn it is may wait for another system.
    pub fn poll_resumable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let deepest = self.nodes.iter_mut().rfind(|node| node.unfinished.is_some());
        let waiting = deepest.and_then(|node| node.operator()?.as_async_resume());
        waiting.map_or(Poll::Ready(()), |waiting| waiting.poll_resumable(context))
    }

    /// The operator that [`Chain::advance`] resumes.
    pub fn deepest_unfinished(&self) -> Option<usize> {
        self.nodes.iter().rposition(|node| node.unfinished.is_some())
    }

    /// Resumes the deepest unfinished operator for one step; `false` when there is none. Its output has to be
    /// sent before the next call.
    pub fn advance(&mut self) -> Result<bool, TaskError> {
        let Some(node) = self.deepest_unfinished() else { return Ok(false) };
        let kind = self.nodes[node].unfinished.take().unwrap_or(Unfinished::Call);
        let rows = self.nodes[node].deferred.take();
        let suspect = rows.as_ref().and_then(|rows| rows.suspect);
        self.run_on(node, kind, rows, |operator, out| operator.resume(out));
        self.note_survival(node, suspect);
        while self.error.is_none() && self.nodes[node].unfinished.is_none() {
            let Some(call) = self.nodes[node].inbox.pop_front() else { break };
            self.perform(node, call);
        }
        self.check()?;
        Ok(true)
    }

    /// Whether an operator has more to emit before it can take input.
    pub fn is_unfinished(&self) -> bool {
        self.nodes.iter().any(|node| node.unfinished.is_some())
    }

    /// Spills the state of the operators to disk, where they support it. An unfinished one cannot. Those
    /// beside it spill only if they have a good part of the state, or they would write many tiny files.
    ///
    /// **Errors**: the first one; the state is still complete.
    pub fn spill(&mut self) -> Result<(), TaskError> {
        const WORTH_PART: usize = 8;
        let bytes_min = if self.is_unfinished() { self.state_bytes() / WORTH_PART } else { 0 };
        let mut result = Ok(());
        for node in self.nodes.iter_mut().filter(|node| node.unfinished.is_none()) {
            if let NodeBody::Operator(Some(operator)) = &mut node.body
                && operator.state_bytes() >= bytes_min
                && let Err(error) = operator.spill()
            {
                result = result.and(Err(TaskError::of_operator(&node.uid, &error)));
            }
        }
        result
    }

    /// Makes a warning of the job of an operator's error that the task survives.
    pub fn warn(&self, consequence: &str, error: &TaskError) {
        for node in self.nodes.iter().filter(|node| error.operator.as_ref() == Some(&node.uid)) {
            node.metrics.gauges.warn(error.code, &format!("{consequence}: {error}"));
        }
    }

    /// Has the first operator that can do so spill a small part of its state. Whether one did. An error is
    /// left to [`Chain::spill`], which meets it again.
    pub fn spill_oldest(&mut self) -> bool {
        self.nodes.iter_mut().filter(|node| node.unfinished.is_none()).any(|node| match &mut node.body {
            NodeBody::Operator(Some(operator)) => operator.spill_oldest().unwrap_or(false),
            _ => false,
        })
    }

    fn check(&mut self) -> Result<(), TaskError> {
        self.error.take().map_or(Ok(()), Err)
    }

    fn output(&mut self, node: usize) -> ChainOutput<'_> {
        ChainOutput { chain: self, node }
    }

    fn call(&mut self, node: usize, call: Call) {
        if self.error.is_some() {
            return;
        }
        // The inbox holds calls while the operator is unfinished, or has older calls to process.
        if self.nodes[node].unfinished.is_some() || !self.nodes[node].inbox.is_empty() {
            self.nodes[node].inbox.push_back(call);
        } else {
            self.perform(node, call);
        }
    }

    fn perform(&mut self, index: usize, call: Call) {
        let node = &mut self.nodes[index];
        match call {
            Call::Batch { input, batch, bytes } if node.guard.is_some() => {
                self.perform_carefully(index, input, batch, bytes);
            }
            Call::Batch { input, batch, bytes } => {
                self.perform_rows(index, InputRows { input, batch, suspect: None }, bytes);
            }
            Call::BatchPart { input, batch, suspect } => self.perform_part(index, input, batch, suspect),
            Call::Watermark(watermark) if watermark > node.watermark_in => {
                node.watermark_in = watermark;
                node.metrics.watermark_in.store(watermark.0, Relaxed);
                match node.body {
                    NodeBody::Operator(_) => {
                        self.run(index, Unfinished::Call, |operator, out| {
                            operator.on_watermark(watermark, out)
                        });
                    }
                    NodeBody::Source | NodeBody::Sink(_) => self.output(index).watermark(watermark),
                }
            }
            // A watermark that does not rise is ignored.
            Call::Watermark(_) => {}
            Call::Idle(is_idle) => match node.body {
                NodeBody::Operator(_) => self.run(index, Unfinished::Call, |operator, out| {
                    operator.on_idle(is_idle, out).map(|()| Progress::Done)
                }),
                NodeBody::Source | NodeBody::Sink(_) => self.output(index).idle(is_idle),
            },
            Call::Split(event) => {
                if matches!(node.body, NodeBody::Operator(_)) {
                    self.run(index, Unfinished::Call, |operator, out| operator.pass_split(event, out));
                }
            }
            Call::AtBound(split) => {
                self.run(index, Unfinished::Call, |operator, out| {
                    if let Some(tracker) = operator.as_split_tracker() {
                        tracker.on_at_bound(split, out);
                    }
                    Ok(Progress::Done)
                });
                self.to_children(index, || Call::AtBound(split));
            }
            Call::Wake => self.run(index, Unfinished::Call, |operator, out| operator.on_wake(out)),
            Call::EmitAgain => self.run(index, Unfinished::Call, |operator, out| {
                operator.as_row_keeper().map_or(Ok(Progress::Done), |keeper| keeper.emit_again(out))
            }),
            Call::Barrier(checkpoint) => self.perform_barrier(index, checkpoint),
            Call::End if node.has_ended => {}
            Call::End => {
                node.has_ended = true;
                match node.body {
                    NodeBody::Operator(_)
                        if node.is_suspended && !planted(planted::ENDS_AFTER_LAST_BARRIER) =>
                    {
                        self.pass_end(index)
                    }
                    NodeBody::Operator(_) => {
                        self.run(index, Unfinished::End, |operator, out| operator.on_end(out))
                    }
                    NodeBody::Source => self.pass_end(index),
                    NodeBody::Sink(_) => self.pending.push_back(PendingOutput::SinkEnd { node: index }),
                }
            }
        }
    }

    fn perform_barrier(&mut self, index: usize, checkpoint: CheckpointId) {
        let node = &self.nodes[index];
        match node.body {
            NodeBody::Operator(_) if node.is_over => self.freeze(index, checkpoint),
            NodeBody::Operator(_) => {
                self.run(index, Unfinished::Barrier(checkpoint), |operator, out| operator.on_barrier(out));
            }
            NodeBody::Source => self.freeze(index, checkpoint),
            NodeBody::Sink(sink) => {
                let passage = self.passage;
                let watermark = node.watermark_in;
                let barrier =
                    PendingOutput::SinkBarrier { sink, node: index, checkpoint, passage, watermark };
                self.pending.push_back(barrier);
            }
        }
    }

    fn perform_rows(&mut self, index: usize, rows: InputRows, bytes: usize) {
        let node = &mut self.nodes[index];
        OperatorMetrics::add(&node.metrics.records_in, rows.batch.num_rows());
        OperatorMetrics::add(&node.metrics.bytes_in, bytes);
        match node.body {
            NodeBody::Sink(sink) => {
                self.pass_tap(index, OutputTag::Main, &rows.batch);
                self.pending.push_back(PendingOutput::Sink { sink, node: index, batch: rows.batch })
            }
            NodeBody::Source => self.output(index).emit(rows.batch),
            NodeBody::Operator(_) => {
                let (input, batch) = (rows.input, rows.batch.clone());
                self.run_on(index, Unfinished::Call, Some(rows), |operator, out| {
                    blame::planted_crashes(&batch, out);
                    operator.process(input, batch, out)
                });
            }
        }
    }

    fn run(
        &mut self,
        index: usize,
        kind: Unfinished,
        call: impl FnOnce(&mut dyn Operator, &mut dyn Output) -> Result<Progress, OperatorError>,
    ) {
        self.run_on(index, kind, None, call);
    }

    fn run_on(
        &mut self,
        index: usize,
        kind: Unfinished,
        rows: Option<InputRows>,
        call: impl FnOnce(&mut dyn Operator, &mut dyn Output) -> Result<Progress, OperatorError>,
    ) {
        let NodeBody::Operator(slot) = &mut self.nodes[index].body else { return };
        let Some(mut operator) = slot.take() else {
            let uid = &self.nodes[index].uid;
            self.error = Some(TaskError::internal(
                "internal",
                format!("operator '{uid}' was called within its own call"),
            ));
            return;
        };
        self.running.begin(index, rows);
        let (began, spent_before) = (self.clock.monotonic(), self.spent);
        let progress = call(operator.as_mut(), &mut self.output(index));
        // The operators behind it run within its call.
        let own = self.clock.monotonic().saturating_sub(began + (self.spent - spent_before));
        self.spent += own;
        self.nodes[index].metrics.spent_us.fetch_add(own.as_micros() as u64, Relaxed);
        let defers_rows = operator.as_deferring().is_some_and(|of| of.defers_rows());
        if let NodeBody::Operator(slot) = &mut self.nodes[index].body {
            *slot = Some(operator);
        }
        if let Err(error) = &progress
            && self.error.is_none()
        {
            self.error = Some(self.blame(TaskError::of_operator(&self.nodes[index].uid, error)));
        }
        self.nodes[index].deferred = self.running.end().filter(|_| defers_rows);
        match progress {
            Ok(Progress::More) => self.nodes[index].unfinished = Some(kind),
            Ok(Progress::Done) => match kind {
                Unfinished::Call => {}
                Unfinished::Barrier(checkpoint) => self.freeze(index, checkpoint),
                Unfinished::End => self.pass_end(index),
            },
            Err(_) => {}
        }
    }

    /// Freezes an operator, then passes the barrier on. One that is over has no state, unless it keeps the
    /// rows of a sink. The sinks behind it may still have some.
    fn freeze(&mut self, index: usize, checkpoint: CheckpointId) {
        let subtask = self.subtask;
        let node = &mut self.nodes[index];
        let (mut snapshot, is_over) = (node.snapshot(subtask, node.is_over), node.is_over);
        node.is_suspended |= self.passage == Passage::Suspends;
        if let NodeBody::Operator(Some(operator)) = &mut node.body
            && (!is_over || operator.as_row_keeper().is_some())
        {
            match operator.freeze() {
                Ok(tables) => snapshot.tables = tables,
                Err(error) => {
                    let error = TaskError::of_operator(&node.uid, &error);
                    self.error.get_or_insert(error);
                    return;
                }
            }
        }
        self.frozen[index] = Some(snapshot);
        if !is_over {
            self.to_edges(index, &StreamElement::Barrier(Barrier { checkpoint, passage: self.passage }));
        }
        self.to_children(index, || Call::Barrier(checkpoint));
    }

    fn pass_end(&mut self, index: usize) {
        self.nodes[index].is_over = true;
        self.to_edges(index, &StreamElement::EndOfInput);
        self.to_children(index, || Call::End);
    }

    #[allow(clippy::wrong_self_convention, reason = "it sends to them, it does not convert")]
    fn to_edges(&mut self, index: usize, element: &StreamElement) {
        for edge in &self.nodes[index].edges {
            self.pending.push_back(PendingOutput::Edge(*edge, element.clone()));
        }
    }

    #[allow(clippy::wrong_self_convention, reason = "it sends to them, it does not convert")]
    fn to_children(&mut self, index: usize, call: impl Fn() -> Call) {
        for child in 0..self.nodes[index].children.len() {
            let child = self.nodes[index].children[child];
            self.call(child, call());
        }
    }
}

impl ChainNode {
    fn new(planned: &PlannedOperator, body: NodeBody, metrics: Arc<OperatorMetrics>) -> Self {
        let (mut children, mut edges) = (Vec::new(), Vec::new());
        for route in &planned.routes {
            match route.target {
                Target::Operator { index, .. } if !children.contains(&index) => children.push(index),
                Target::Edge(edge) if !edges.contains(&edge) => edges.push(edge),
                _ => {}
            }
        }
        ChainNode {
            uid: planned.uid.clone(),
            metrics,
            body,
            routes: planned.routes.iter().map(|route| (route.output, route.target)).collect(),
            children,
            edges,
            watermark_in: EventTime::MIN,
            watermark_out: EventTime::MIN,
            ahead: Vec::new(),
            is_idle: false,
            is_suspended: false,
            has_ended: false,
            is_over: false,
            unfinished: None,
            deferred: None,
            inbox: VecDeque::new(),
            bad_log: BadLog::default(),
            letters: Sender::new("", planned.uid.as_str(), planned.inputs.iter().map(AsRef::as_ref)),
            takes_records: blame::takes_records(planned),
            guard: None,
        }
    }
}

impl ChainNode {
    /// The operator, unless the node is a source or a sink, or is within a call.
    fn operator(&mut self) -> Option<&mut dyn Operator> {
        match &mut self.body {
            NodeBody::Operator(Some(operator)) => Some(operator.as_mut()),
            _ => None,
        }
    }

    fn split_tracker(&mut self) -> Option<&mut dyn SplitTracker> {
        self.operator()?.as_split_tracker()
    }

    /// When the clock is to wake the operator. After the last watermark nothing but the end follows.
    fn wake_at(&self) -> Option<Duration> {
        let is_suspended = self.is_suspended && !planted(planted::WAKES_AFTER_LAST_BARRIER);
        let has_ended = self.has_ended || self.watermark_in == EventTime::MAX || is_suspended;
        match &self.body {
            NodeBody::Operator(Some(operator)) if !has_ended => operator.wake_at(),
            _ => None,
        }
    }

    /// A snapshot of the operator without state rows.
    fn snapshot(&self, subtask: u32, has_ended: bool) -> OperatorSnapshot {
        let ahead = self.ahead.iter().filter(|ahead| ahead.watermark > self.watermark_in);
        OperatorSnapshot {
            uid: self.uid.clone(),
            subtask: SubtaskIndex(subtask),
            has_ended,
            watermark_in: self.watermark_in,
            watermark_out: self.watermark_out,
            ahead: ahead.copied().collect(),
            counters: counters(&self.metrics),
            tables: Vec::new(),
            splits: Vec::new(),
            sink_states: Vec::new(),
            committables: Vec::new(),
        }
    }
}

#[cfg(test)]
#[path = "chain_tests.rs"]
mod tests;
