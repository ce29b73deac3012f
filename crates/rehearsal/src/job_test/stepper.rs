//! Runs a plan on the calling thread, with a worker's operator chains and one subtask for each. Every call
//! returns when all that follows from it has reached the sinks, so nothing depends on timing.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context;
use arrow_array::RecordBatch;
use weir_connector_api::lookup::LookupFactories;
use weir_connector_api::text::{TimeStyle, write_timestamp};
use weir_connector_api::{OperatorMetrics, SourceEvent, SplitEvent};
use weir_core::{
    Barrier, CheckpointId, Clock, EventTime, KeyGroupRange, OperatorUid, Passage, SplitIndex, StreamElement,
    SubtaskIndex,
};
use weir_graph::plan::PlannedRole;
use weir_graph::{Edge, JobPlan, OperatorKind, PlannedOperator, Vertex};
use weir_operator_api::{OperatorContext, StateStores};
use weir_worker::TaskError;
use weir_worker::input::WatermarkValve;
use weir_worker::input::watermark::WatermarkChange;
use weir_worker::task::chain::{Chain, NodeBody, PendingOutput};

use super::Program;
use super::clock::TestClock;

/// The only split of each source.
pub const SPLIT: SplitIndex = SplitIndex(0);
/// An operator that is always due must not stop the clock.
const TICK_MIN: Duration = Duration::from_millis(1);

struct Task<'p> {
    chain: Chain,
    metrics: Vec<Arc<OperatorMetrics>>,
    /// The edges that end here. Each is one channel of the valve.
    channels: Vec<&'p Edge>,
    valve: WatermarkValve,
    inbox: VecDeque<(usize, StreamElement)>,
    has_ended: bool,
}

pub struct Stepper<'p> {
    plan: &'p JobPlan,
    /// One for each vertex, senders first.
    tasks: Vec<Task<'p>>,
    clock: Arc<TestClock>,
    checkpoint: CheckpointId,
    written: Vec<(&'p OperatorUid, RecordBatch)>,
}

impl<'p> Stepper<'p> {
    pub fn new(
        plan: &'p JobPlan,
        program: Program<'_>,
        lookups: &LookupFactories,
        clock: Arc<TestClock>,
    ) -> anyhow::Result<Stepper<'p>> {
        let key_group_count = plan.options.key_group_count;
        let context = |planned: &PlannedOperator, metrics: &OperatorMetrics| OperatorContext {
            uid: planned.uid.clone(),
            subtask: SubtaskIndex(0),
            parallelism: 1,
            key_group_count,
            key_groups: KeyGroupRange::of_subtask(0, 1, key_group_count),
            inputs: planned.inputs.clone(),
            output: planned.output.clone(),
            may_emit_late: plan.accepts_late_results_of(planned),
            batch_rows: plan.options.batch_rows,
            clock: clock.clone(),
            stores: StateStores::in_memory(),
            gauges: metrics.gauges.clone(),
            lookups: lookups.clone(),
            callees: program.registry.callees().clone(),
            processes: program.registry.processes().clone(),
            functions: Some(Arc::new(program.functions.clone())),
        };
        let mut tasks = Vec::new();
        for vertex in &plan.vertices {
            let metrics = Vec::from_iter(vertex.operators.iter().map(|_| Arc::<OperatorMetrics>::default()));
            let mut parts = Vec::new();
            for (planned, counters) in vertex.operators.iter().zip(&metrics) {
                let body = match planned.role {
                    PlannedRole::Source => NodeBody::Source,
                    // Its rows are told apart by its node.
                    PlannedRole::Sink => NodeBody::Sink(0),
                    PlannedRole::Operator => {
                        let keyed = plan.with_clock_settings(planned);
                        let operator = weir_operators::create(&keyed, context(planned, counters));
                        NodeBody::Operator(Some(operator.with_context(|| format!("open '{}'", planned.uid))?))
                    }
                };
                parts.push((body, Arc::clone(counters)));
            }
            let mut chain = Chain::new(&vertex.operators, parts, clock.clone(), 0);
            if plan.options.budget.is_some_and(|budget| budget.allows_no_bad_record()) {
                chain.refuse_bad_records();
            }
            let channels = Vec::from_iter(plan.inputs_of(vertex.id));
            let valve = WatermarkValve::new(channels.len());
            tasks.push(Task { chain, metrics, channels, valve, inbox: VecDeque::new(), has_ended: false });
        }
        Ok(Stepper { plan, tasks, clock, checkpoint: CheckpointId(0), written: Vec::new() })
    }

    /// Opens the split of each source.
    pub async fn begin(&mut self) -> Result<(), TaskError> {
        for task in &mut self.tasks {
            if task.channels.is_empty() {
                task.chain.split(SplitEvent::Added(SPLIT))?;
            }
            for (channel, edge) in task.channels.iter().enumerate() {
                if self.plan.is_timeless(edge) {
                    task.inbox.push_back((channel, StreamElement::Watermark(EventTime::MAX)));
                }
            }
        }
        self.settle(None).await
    }

    /// Passes an event of the source at the head of a vertex through the job.
    pub async fn read(&mut self, vertex: usize, event: SourceEvent) -> Result<(), TaskError> {
        let chain = &mut self.tasks[vertex].chain;
        match event {
            SourceEvent::Batch(batch) => chain.emit_source(batch)?,
            SourceEvent::Bad(bad) => chain.bad(0, bad)?,
            SourceEvent::SplitFinished(split) => chain.split(SplitEvent::Finished(split))?,
            SourceEvent::EndOfInput => {
                let end = WatermarkChange {
                    watermark: Some(EventTime::MAX),
                    has_ended: true,
                    ..WatermarkChange::default()
                };
                self.apply(vertex, end).await?;
            }
        }
        self.settle(None).await
    }

    /// Advances all `watermark` steps, or those behind some sources. Returns whether there are any.
    pub async fn advance_watermark(
        &mut self,
        sources: Option<&[OperatorUid]>,
        time: EventTime,
    ) -> Result<bool, TaskError> {
        let plan = self.plan;
        let is_behind = |step: &PlannedOperator, source: &OperatorUid| {
            plan.downstream_of(source).iter().any(|(reached, _)| reached.uid == step.uid)
        };
        let mut is_found = false;
        for (vertex, node, step) in nodes(plan).filter(|(.., step)| makes_watermarks(step)) {
            if sources.is_none_or(|sources| sources.iter().any(|source| is_behind(step, source))) {
                is_found = true;
                self.tasks[vertex].chain.emit_watermark(node, time)?;
                self.settle(None).await?;
            }
        }
        Ok(is_found)
    }

    /// Lets the clock run. It stops at each timer, since operators take a leap for a pause of their task.
    pub async fn wait(&mut self, duration: Duration) -> Result<(), TaskError> {
        let end = self.clock.monotonic() + duration;
        while self.clock.monotonic() < end {
            let due = self.tasks.iter().filter_map(|task| task.chain.wake_at()).min().unwrap_or(end);
            self.clock.set(due.max(self.clock.monotonic() + TICK_MIN).min(end));
            self.settle(None).await?;
        }
        Ok(())
    }

    /// Passes a barrier through the job: operators emit what they have buffered, and new rules take effect.
    pub async fn checkpoint(&mut self) -> Result<(), TaskError> {
        self.checkpoint.0 += 1;
        self.settle(Some(Barrier { checkpoint: self.checkpoint, passage: Passage::Waits })).await
    }

    /// The rows that have reached sinks since the last call.
    pub fn take_written(&mut self) -> Vec<(&'p OperatorUid, RecordBatch)> {
        std::mem::take(&mut self.written)
    }

    /// What may explain a missing row: the watermarks, and the late and bad rows of each step.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        for (vertex, node, step) in nodes(self.plan) {
            let metrics = &self.tasks[vertex].metrics[node];
            let uid = &step.uid;
            match EventTime(metrics.watermark_out.load(Relaxed)) {
                _ if !makes_watermarks(step) => {}
                EventTime::MIN => remarks.push(format!("'{uid}' has no watermark yet.")),
                time if time.is_sane() => {
                    let mut text = Vec::new();
                    write_timestamp(time.0, TimeStyle::Rfc3339, &mut text);
                    remarks.push(format!("The watermark of '{uid}' is {}.", String::from_utf8_lossy(&text)));
                }
                _ => {}
            }
            let late_count = metrics.late_records.load(Relaxed) as usize;
            if late_count > 0 {
                remarks.push(format!("'{uid}' found {} late.", super::rows(late_count)));
            }
            for bad in metrics.bad_reasons() {
                let count = super::rows(bad.count as usize);
                remarks.push(format!("'{uid}' refused {count} with {}: {}", bad.code, bad.first_message));
            }
        }
        remarks
    }

    /// Gives each task its turn, senders first. A barrier needs no alignment, since no row is in flight.
    async fn settle(&mut self, barrier: Option<Barrier>) -> Result<(), TaskError> {
        for vertex in 0..self.tasks.len() {
            self.send_output(vertex).await?;
            while let Some((channel, element)) = self.tasks[vertex].inbox.pop_front() {
                self.receive(vertex, channel, element).await?;
            }
            self.tasks[vertex].chain.wake(self.clock.monotonic())?;
            self.send_output(vertex).await?;
            if let Some(barrier) = barrier.filter(|_| !self.tasks[vertex].has_ended) {
                self.tasks[vertex].chain.barrier(barrier)?;
                self.send_output(vertex).await?;
                drop(self.tasks[vertex].chain.frozen());
            }
        }
        Ok(())
    }

    async fn receive(
        &mut self,
        vertex: usize,
        channel: usize,
        element: StreamElement,
    ) -> Result<(), TaskError> {
        let Task { chain, channels, valve, .. } = &mut self.tasks[vertex];
        let change = match element {
            StreamElement::Batch(batch) => {
                chain.process(channels[channel].input, batch)?;
                return self.send_output(vertex).await;
            }
            // No source of a test is idle, and each task gets its barrier in its turn.
            StreamElement::Idle | StreamElement::Active | StreamElement::Barrier(_) => return Ok(()),
            StreamElement::Watermark(watermark) => valve.on_watermark(channel, watermark),
            StreamElement::EndOfInput => valve.on_end(channel),
        };
        if channels.iter().map(|edge| edge.input).max() == Some(1) {
            chain.input_watermarks(&valve.input_watermarks(2, |channel| channels[channel].input));
        }
        self.apply(vertex, change).await
    }

    async fn apply(&mut self, vertex: usize, change: WatermarkChange) -> Result<(), TaskError> {
        for watermark in [change.end_time, change.watermark].into_iter().flatten() {
            self.tasks[vertex].chain.watermark(watermark)?;
            self.send_output(vertex).await?;
        }
        if change.has_ended {
            self.tasks[vertex].has_ended = true;
            self.tasks[vertex].chain.end()?;
            self.send_output(vertex).await?;
        }
        Ok(())
    }

    /// Runs a chain until all of its operators have finished their calls.
    async fn send_output(&mut self, vertex: usize) -> Result<(), TaskError> {
        loop {
            while let Some(pending) = self.tasks[vertex].chain.pop() {
                self.deliver(vertex, pending)?;
            }
            let chain = &mut self.tasks[vertex].chain;
            poll_fn(|context| chain.poll_resumable(context)).await;
            if !chain.advance()? {
                return Ok(());
            }
        }
    }

    fn deliver(&mut self, vertex: usize, pending: PendingOutput) -> Result<(), TaskError> {
        let plan = self.plan;
        match pending {
            PendingOutput::Edge(edge, element) => {
                let receiver = &mut self.tasks[plan.edges[edge.index()].target.index()];
                let channel = receiver.channels.iter().position(|input| input.id == edge);
                receiver.inbox.extend(channel.map(|channel| (channel, element)));
            }
            PendingOutput::Sink { node, batch, .. } => {
                self.written.push((&plan.vertices[vertex].operators[node].uid, batch.records));
            }
            PendingOutput::SinkBarrier { node, checkpoint, .. } => {
                self.tasks[vertex].chain.sink_froze(node, checkpoint)?;
            }
            PendingOutput::SinkEnd { node } => self.tasks[vertex].chain.sink_ended(node),
        }
        Ok(())
    }
}

/// All operators, each with its vertex and its place in that chain.
pub fn nodes(plan: &JobPlan) -> impl Iterator<Item = (usize, usize, &PlannedOperator)> {
    plan.vertices.iter().flat_map(|vertex: &Vertex| {
        vertex.operators.iter().enumerate().map(|(node, step)| (vertex.id.index(), node, step))
    })
}

fn makes_watermarks(step: &PlannedOperator) -> bool {
    matches!(step.read_kind(), Some(OperatorKind::Watermark(_)))
}
