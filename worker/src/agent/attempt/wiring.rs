//! The channels of the tasks that are being deployed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weir_connector_api::Registry;
use weir_core::key_hash::is_key_type;
use weir_core::{Clock, WorkerId};
use weir_graph::plan::PlannedRole;
use weir_graph::{Edge, JobPlan, Partitioning};

use super::{Deployment, Worker, invalid};
use crate::channel::ChannelKey;
use crate::error::TaskError;
use crate::exchange::receiver::AttemptInbox;
use crate::exchange::{ChannelSender, ExchangeLink};
use crate::input::gate::ChannelInput;
use crate::input::{Gate, GateSender, OvertakeTimer};
use crate::output::{EdgeWriter, Partitioner, WriterOptions};
use crate::task_key::TaskKey;
use crate::watermark_steps::WatermarkSteps;

/// Connects the tasks of one attempt on this worker, to each other and to other workers.
pub(super) struct ChannelWiring<'a> {
    worker: &'a WorkerId,
    registry: &'a Registry,
    deployment: &'a Deployment,
    /// By edge.
    edge_names: Vec<Arc<str>>,
    /// Sending ends of channels within this worker, until their tasks are built.
    local: BTreeMap<ChannelKey, GateSender>,
    pub(super) overtake_timers: BTreeMap<TaskKey, Arc<OvertakeTimer>>,
    clock: Arc<dyn Clock>,
    pub(super) links: BTreeMap<WorkerId, ExchangeLink>,
    pub(super) inbox: AttemptInbox,
}

impl<'a> ChannelWiring<'a> {
    pub(super) fn new(worker: &'a Worker, deployment: &'a Deployment, cancel: CancellationToken) -> Self {
        let clock = worker.environment.clock.clone();
        let inbox = AttemptInbox::new(cancel);
        let edge_names = deployment.plan.edge_names().into_iter().map(Arc::from).collect();
        let (local, overtake_timers, links) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        ChannelWiring {
            worker: &worker.id,
            registry: &worker.environment.registry,
            deployment,
            edge_names,
            local,
            overtake_timers,
            clock,
            links,
            inbox,
        }
    }

    fn location(&self, task: TaskKey) -> Result<&'a (WorkerId, String), TaskError> {
        let missing = || invalid(format!("the order does not say where task {task:?} runs"));
        self.deployment.locations.get(&task).ok_or_else(missing)
    }

    pub(super) fn gate(&mut self, task: TaskKey) -> Result<Gate, TaskError> {
        let plan = &self.deployment.plan;
        let setup = self.deployment.checkpoints.as_ref();
        let timeout = setup.map(|setup| Duration::from_millis(u64::from(setup.aligned_timeout_ms)));
        let timeout = timeout.filter(|timeout| !timeout.is_zero());
        let overtake_timer = Arc::new(OvertakeTimer::new(Arc::clone(&self.clock), timeout));
        self.overtake_timers.insert(task, Arc::clone(&overtake_timer));
        let (mut gate, credit_bytes) = (Gate::new(overtake_timer), plan.options.credit_bytes);
        // With a watermark after every row, each keeps its place among the rows. A flush interval of zero
        // is no reason: merging makes no row wait, and such a job has the smallest batches of all.
        if !plan.options.watermark_interval.is_zero() {
            gate.merge_up_to(plan.options.batch_rows, WatermarkSteps::of_job(plan));
        }
        for edge in plan.inputs_of(task.vertex) {
            let name = &self.edge_names[edge.id.index()];
            if edge.partitioning == Partitioning::Broadcast {
                gate.set_broadcast(edge.input);
            }
            if plan.is_timeless(edge) {
                gate.set_timeless(edge.input);
            }
            let (senders, receivers) = parallelism(plan, edge);
            for source in (0..senders)
                .filter(|from| edge.receivers(*from, senders, receivers).contains(&task.subtask.0))
            {
                let source = TaskKey { vertex: edge.source, subtask: weir_core::SubtaskIndex(source) };
                let key = ChannelKey { edge: edge.id, source: source.subtask, target: task.subtask };
                let (schema, edge_name) = (edge.schema.clone(), Arc::clone(name));
                let input =
                    ChannelInput { input: edge.input, schema, edge: edge_name, sender: source.subtask };
                if self.location(source)?.0 == *self.worker {
                    self.local.insert(key, gate.open_local(input, credit_bytes));
                } else {
                    self.inbox.open(&mut gate, key, input, credit_bytes);
                }
            }
        }
        Ok(gate)
    }

    pub(super) fn writers(
        &mut self,
        task: TaskKey,
    ) -> Result<BTreeMap<weir_core::EdgeId, EdgeWriter>, TaskError> {
        let plan = &self.deployment.plan;
        let options = WriterOptions {
            batch_rows: plan.options.batch_rows,
            flush_interval: plan.options.flush_interval,
        };
        let mut writers = BTreeMap::new();
        for edge in plan.outputs_of(task.vertex) {
            let (senders, receivers) = parallelism(plan, edge);
            let mut channels = Vec::new();
            for target in edge.receivers(task.subtask.0, senders, receivers) {
                let target = TaskKey { vertex: edge.target, subtask: weir_core::SubtaskIndex(target) };
                let key = ChannelKey { edge: edge.id, source: task.subtask, target: target.subtask };
                channels.push(self.channel(key, target)?);
            }
            let partitioner = self.partitioner(edge, task, channels.len());
            let writer =
                EdgeWriter::new(partitioner, channels, options).sending_at(WatermarkSteps::of_job(plan));
            let writer = writer.carrying_provenance(plan.carries_provenance(edge));
            let is_exact = plan.vertices[task.vertex.index()].has_watermark_per_row();
            writers.insert(edge.id, if is_exact { writer.keeping_rows_late() } else { writer });
        }
        Ok(writers)
    }

    /// Rows keep their order on the way to a sink with another parallelism, where the plan deals them out.
    /// The plan does not say so, because stored checkpoints have rows in the channels of its edge.
    fn partitioner(&self, edge: &Edge, sender: TaskKey, channel_count: usize) -> Partitioner {
        let plan = &self.deployment.plan;
        let (groups, first) = (plan.options.key_group_count, sender.subtask.index());
        let mut partitioner = Partitioner::new(&edge.partitioning, channel_count, groups, first);
        let is_dealt_out = edge.partitioning == Partitioning::Rebalance;
        let head = plan.vertices[edge.target.index()].operators.first();
        let Some(sink) = head.filter(|head| is_dealt_out && head.role == PlannedRole::Sink) else {
            return partitioner;
        };
        let (senders, receivers) = parallelism(plan, edge);
        if senders <= receivers {
            let properties = self.registry.describe_sink(&sink.kind, &sink.settings, &edge.schema);
            let key = properties.map(|properties| properties.order_key).unwrap_or_default();
            if key.is_empty() {
                return partitioner;
            }
            // By the key, all subtasks get rows. Any of its columns keep the rows of a key together.
            let columns = key.iter().filter_map(|name| edge.schema.index_of(name).ok());
            let has_hash = |index: &usize| is_key_type(edge.schema.field(*index).data_type());
            let columns: Vec<usize> = columns.filter(has_hash).collect();
            if !columns.is_empty() {
                return Partitioner::new(&Partitioning::Hash { columns }, channel_count, groups, first);
            }
        }
        partitioner.keep_order();
        partitioner
    }

    fn channel(&mut self, key: ChannelKey, target: TaskKey) -> Result<ChannelSender, TaskError> {
        let (worker, address) = self.location(target)?;
        if worker == self.worker {
            let gate = self
                .local
                .remove(&key)
                .ok_or_else(|| invalid(format!("task {target:?} is not in the order")))?;
            return Ok(ChannelSender::local(key, gate));
        }
        let link = self.links.entry(worker.clone()).or_insert_with(|| ExchangeLink::new(address));
        Ok(link.channel(key, self.deployment.plan.options.credit_bytes))
    }
}

fn parallelism(plan: &JobPlan, edge: &Edge) -> (u32, u32) {
    let of = |vertex: weir_core::VertexId| plan.vertices[vertex.index()].parallelism;
    (of(edge.source), of(edge.target))
}
