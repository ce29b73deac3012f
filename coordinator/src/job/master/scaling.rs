//! Changes the parallelism of a job: asks the autoscaler and follows it, and keeps a rescale from waiting for
//! a checkpoint that the overload holds up. Heartbeats drive both.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use weir_core::{CheckpointId, JobId};
use weir_graph::Vertex;
use weir_graph::plan::PlannedRole;
use weir_proto::v1::{self, JobEvent};

use super::Master;
use super::events::tasks;
use crate::cluster::Cluster;
use crate::cluster::demand::{Demand, DemandEntry};
use crate::job::lifecycle::{Event, Stage};
use crate::job::orders::{CheckpointRequest, Reply, RescaleResult};
use crate::job::scaling::{Advice, Autoscaler, Shape, Situation, TaskCounts};
use crate::job::state::TaskState;
use crate::job::submit::PreparedJob;
use crate::job::vitals::waits_for_checkpoints;
use crate::schedule::assign;
use crate::timeline::{EventKind, event};

/// The least default of `execution.rescale.checkpoint-timeout`.
const RESCALE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after an automatic rescale has failed. Its aligned checkpoint holds the periodic ones up.
const RETRY_PAUSE: Duration = Duration::from_secs(300);

type Answer = oneshot::Receiver<Result<RescaleResult, String>>;

pub(super) struct Scaling {
    autoscaler: Autoscaler,
    /// The attempt whose tasks it observes.
    attempt: Option<u32>,
    due_at: Duration,
    /// The advice that is being followed.
    following: Option<(Advice, Answer)>,
    /// When that has last failed.
    failed_at: Option<Duration>,
    /// As last measured. It outlasts a restart, so that the workers stay meanwhile.
    demand: Demand,
    entry: DemandEntry,
    /// When a rescale no longer waits for its own checkpoint.
    deadline: Option<Duration>,
}

impl Scaling {
    pub(super) fn new(job: JobId, cluster: Cluster) -> Self {
        let (autoscaler, attempt, due_at, following, failed_at, demand, deadline) = Default::default();
        let entry = DemandEntry::new(cluster, job);
        Scaling { autoscaler, attempt, due_at, following, failed_at, demand, entry, deadline }
    }
}

impl Master {
    pub(super) fn scaling_tick(&mut self) {
        let now = self.now();
        self.take_scaling_answer();
        if self.lifecycle.stage() == Stage::Running && !self.failover.is_under_way() && !self.job.is_interim()
        {
            let attempt = self.ledger.next().attempt;
            if self.scaling.attempt.replace(attempt) != Some(attempt) {
                self.scaling.autoscaler.begin(now);
                self.scaling.due_at = now;
            }
            if now >= self.scaling.due_at && self.scaling.following.is_none() {
                self.autoscale(now);
            }
            if self.scaling.deadline.is_some_and(|deadline| deadline <= now) {
                self.rescale_from_last_checkpoint();
            }
        } else if self.scaling.attempt.take().is_some() {
            self.record.lock().watch.scaling = None;
        }
        let slots = self.scaling.demand.slots.max(self.job.plan.slots_needed());
        self.scaling.entry.set(Demand { slots, ..self.scaling.demand });
    }

    fn take_scaling_answer(&mut self) {
        let Some((advice, answer)) = &mut self.scaling.following else { return };
        match answer.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Closed) => {}
            Ok(Ok(rescaled)) => self.scaling.autoscaler.followed(advice, rescaled.pause),
            Ok(Err(why)) => {
                self.tell(event(
                    EventKind::OrderRefused,
                    format!("the autoscaler's rescale has failed: {why}"),
                ));
                self.scaling.failed_at = Some(self.now());
            }
        }
        self.scaling.following = None;
    }

    /// A query does not scale, whatever its session has set: its reader would see a restart.
    fn is_autoscaled(&self) -> bool {
        self.job.plan.options.autoscaler.is_enabled
            && self.job.operators(PlannedRole::Sink).all(|sink| sink.kind != weir_proto::RESULT_SINK)
    }

    fn advice(&mut self, now: Duration) -> Advice {
        let (slots, cores) = (self.context.cluster.room_for(self.id), self.scaling.entry.cores_available());
        let (options, shape) =
            (&self.job.plan.options.autoscaler, Shape::of(&self.job, self.discovery.splits()));
        let cores_held = self.scaling.entry.cores_of(&self.attempt.placement().values().collect());
        let record = self.record.lock();
        let counts = |vertex: &Vertex| {
            let running = record.tasks_of(vertex.id).filter(|(_, state, _)| *state == TaskState::Running);
            running.map(|(task, _, metrics)| (task.subtask.0, TaskCounts::of(metrics))).collect()
        };
        let counts = self.job.plan.vertices.iter().map(counts).collect();
        let job = Situation {
            now,
            options,
            shape: &shape,
            slots,
            cores,
            cores_held,
            is_on_probation: record.is_on_probation,
        };
        drop(record);
        self.scaling.due_at = now + job.interval();
        self.scaling.autoscaler.advise(counts, &job)
    }

    fn autoscale(&mut self, now: Duration) {
        let (mut advice, is_enabled) = (self.advice(now), self.is_autoscaled());
        let (from, to) = (self.job.plan.options.parallelism, advice.parallelism);
        if let Some(cores_used) = advice.cores_used {
            let (slots, cores_wanted) =
                if is_enabled { (advice.slots_wanted, advice.cores_wanted) } else { (0, cores_used) };
            self.scaling.demand = Demand { slots, cores_used, cores_wanted, ..Demand::default() };
        }
        let has_failed = self.scaling.failed_at.is_some_and(|at| now - at < RETRY_PAUSE);
        if has_failed {
            advice.reason += "; the last rescale has failed, and its events say why";
        }
        let risks = self.job.rescale_risks().into_iter().filter(|_| is_enabled || to != from);
        self.record.lock().watch.scaling = Some(v1::Scaling {
            parallelism: from,
            advised_parallelism: to,
            reason: advice.reason.clone(),
            is_enabled,
            hot_key: advice.hot_key.clone(),
            warnings: risks.map(|(sink, risk)| format!("the sink `{sink}`: {risk}")).collect(),
        });
        let is_ordered = self.checkpointing.current().is_some_and(|current| current.request.is_some())
            || self.orders.is_stopping()
            || self.ledger.next().accepted.is_some();
        if is_enabled && to != from && !has_failed && !is_ordered {
            let text =
                format!("the autoscaler changes the parallelism from {from} to {to}: {}", advice.reason);
            self.tell(event(EventKind::Ordered, text));
            let (reply, answer) = oneshot::channel();
            self.scaling.following = Some((advice, answer));
            self.replan(to, reply);
        }
    }

    /// A rescale has asked for its checkpoint. To go back to the last one repeats rows in sinks that deliver
    /// at once, so such a job must have asked for it. Without an interval, the last one may be days old.
    pub(super) fn set_rescale_deadline(&mut self, parallelism: u32) {
        let options = &self.job.plan.options;
        let is_exact = self
            .job
            .operators(PlannedRole::Sink)
            .all(|sink| waits_for_checkpoints(sink, &self.context.registry));
        let timeout = options.checkpoints.interval.and_then(|interval| {
            // Waiting for less than an interval could lose more work than it saves time.
            let default = (options.autoscaler.is_enabled && is_exact && parallelism > options.parallelism)
                .then_some(RESCALE_TIMEOUT.max(interval));
            options.rescale_timeout.or(default).filter(|timeout| !timeout.is_zero())
        });
        self.scaling.deadline = timeout.map(|timeout| self.now() + timeout);
    }

    /// In-flight data can only be processed at the old parallelism (`plans.rs`), so a restart from an
    /// unaligned checkpoint would only lose the progress of the aligned one.
    fn rescale_from_last_checkpoint(&mut self) {
        if self.restore.manifest_of(self.id).is_some_and(|last| !last.is_unaligned())
            && let Some(CheckpointRequest::Rescale(job, reply)) = self.checkpointing.withdraw_rescale()
        {
            let text = "the checkpoint for the rescale takes too long: the job goes back to its last one";
            self.tell(event(EventKind::Rescaling, text));
            self.begin_rescale(self.restore.checkpoint(), job, reply);
        }
    }

    /// Restarts the tasks with another plan, from the last committed checkpoint.
    pub(super) fn begin_rescale(
        &mut self,
        checkpoint: CheckpointId,
        job: Box<PreparedJob>,
        reply: Reply<RescaleResult>,
    ) {
        let (before, after) = (self.lifecycle.task_count(), assign::tasks(&job.plan).count());
        let text = format!(
            "the job goes on with {} instead of {before}, from checkpoint {checkpoint}",
            tasks(after)
        );
        self.tell(JobEvent { checkpoint_id: checkpoint.0, ..event(EventKind::Rescaling, text) });
        for (sink, risk) in self.job.rescale_risks().into_iter().filter(|_| before != after) {
            self.tell_warning(sink.as_str(), "rescale", risk);
        }
        self.scaling.deadline = None;
        self.job.rescale(job);
        self.orders.rescale_begins(checkpoint, self.now(), reply);
        self.happened(Event::RedeployRequested);
    }
}
