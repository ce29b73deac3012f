//! The job attempts on this worker: deploys their tasks and channels, starts, stops and cancels them. The
//! session calls it with the coordinator's orders.
//!
//! Regions that restart are deployed beside the tasks of their attempt that run on. Orders about the attempt
//! reach them all.

mod accounts;
mod wiring;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{OperatorMetrics, Split};
use weir_core::{Barrier, CheckpointId, JobId, Passage, SplitIndex, VertexId, WorkerId};
use weir_graph::{JobPlan, Vertex};
use weir_proto::v1::worker_message::Message;
use weir_proto::v1::{self, TaskState};
use weir_proto::{convert, convert::ConvertError};

use self::wiring::ChannelWiring;
use super::Worker;
use super::reports::{DeploymentKey, FailureLocation, ReportedTask, Reporter};
use super::shortages::Shortages;
use super::snapshots::{TaskSnapshots, free_abandoned, read_restores};
use crate::crash_report::with_crash_label;
use crate::error::{DEPLOY_INVALID, SOURCE_BUSY, TaskError, WORKER_THREADS};
use crate::exchange::{AttemptKey, ExchangeLink};
use crate::http;
use crate::input::OvertakeTimer;
use crate::snapshot::plan_hash::{operator_hashes, plan_hash};
use crate::snapshot::rollback::PointOwner;
use crate::snapshot::throttle::CpuShare;
use crate::snapshot::{Checkpointing, TriggerOrder};
use crate::task::counters::OperatorCounters;
use crate::task::log_cuts::{self, OVERTAKE_AFTER_MIN};
use crate::task::orders::{AfterBarrier, ORDERS_MAX, TaskOrder};
use crate::task::runner::SnapshotHandler;
use crate::task::supervise::{Milestone, Outcome, Signals, StopMode, supervise};
use crate::task::{Environment, SourcePart, SourceWatermarks, SuspectGuard, TaskCounters, TaskParts};
use crate::task_key::TaskKey;

/// How long the last reports of a finished attempt are kept while a coordinator is connected: by then it has
/// made them durable. Without a coordinator they are kept for the next one.
const FINISHED_KEPT: Duration = Duration::from_secs(10);

/// The tasks of one order to deploy.
struct Attempt {
    plan: Arc<JobPlan>,
    threads: Arc<Handle>,
    signals: Signals,
    /// Each cancels one task, with its uploads. A task that fails cancels its own.
    cancels: BTreeMap<TaskKey, CancellationToken>,
    start: watch::Sender<bool>,
    stop: watch::Sender<Option<StopMode>>,
    /// Streams to other workers; the start order opens them.
    links: Vec<ExchangeLink>,
    counters: BTreeMap<TaskKey, Arc<TaskCounters>>,
    orders: BTreeMap<TaskKey, mpsc::Sender<TaskOrder>>,
    overtake_timers: BTreeMap<TaskKey, Arc<OvertakeTimer>>,
    checkpointing: Option<Checkpointing>,
    tasks: TaskTracker,
    last_reports: LastReports,
}

impl Attempt {
    /// Another run of this task takes its place.
    fn replace(&mut self, task: &TaskKey) {
        self.cancels.remove(task).iter().for_each(CancellationToken::cancel);
        self.counters.remove(task);
        self.orders.remove(task);
        self.last_reports.lock().remove(task);
    }

    fn checkpointing_of(&self, task: TaskKey) -> Option<Checkpointing> {
        Some(self.checkpointing.as_ref()?.of_task(self.cancels[&task].clone()))
    }

    /// All tasks have ended. Returns the reports that the next coordinator may need: those of finished tasks,
    /// also beside one that has failed, because its region may restart alone.
    fn close(&self) -> Option<LastReports> {
        let mut reports = self.last_reports.lock();
        reports.retain(|task, last| self.cancels.contains_key(task) && last.state() == TaskState::Finished);
        if reports.len() < self.cancels.len() {
            if self.signals.cancel.is_cancelled() {
                return None;
            }
            self.signals.cancel.cancel();
        }
        Some(Arc::clone(&self.last_reports))
    }
}

/// The last report of each task, for a coordinator that starts later.
type LastReports = Arc<Mutex<BTreeMap<TaskKey, v1::TaskStateChanged>>>;

/// The finished tasks of an attempt whose tasks have all ended.
struct FinishedAttempt {
    until: Duration,
    last_reports: LastReports,
}

/// The attempts on this worker. They outlive the connection to a coordinator.
pub(crate) struct Attempts {
    worker: Worker,
    reporter: Reporter,
    live: BTreeMap<DeploymentKey, Attempt>,
    ended: BTreeMap<DeploymentKey, FinishedAttempt>,
    /// Reaches the retired readers of attempts that are no longer live.
    retired: BTreeMap<(DeploymentKey, TaskKey), mpsc::Sender<TaskOrder>>,
    shortages: Shortages,
}

/// A deploy order in domain types.
struct Deployment {
    key: DeploymentKey,
    plan: Arc<JobPlan>,
    locations: BTreeMap<TaskKey, (WorkerId, String)>,
    tasks: BTreeSet<TaskKey>,
    sources: BTreeMap<TaskKey, SourcePart>,
    checkpoints: Option<v1::CheckpointSetup>,
    restores: BTreeMap<TaskKey, v1::TaskRestore>,
    suspect_guards: BTreeMap<VertexId, Vec<(usize, SuspectGuard)>>,
    early_sources: Vec<String>,
    may_hold_sources: bool,
}

impl Attempts {
    /// No attempts yet.
    pub(crate) fn new(worker: Worker, reporter: Reporter) -> Self {
        let (live, ended, retired, shortages) = Default::default();
        Attempts { worker, reporter, live, ended, retired, shortages }
    }

    /// Deploys the tasks of an order. An invalid order is reported as the failure of its tasks.
    pub(crate) fn deploy(&mut self, key: AttemptKey, order: v1::Deploy) {
        let key = DeploymentKey::new(key, order.token.as_ref());
        let runs_on = |other: &DeploymentKey| {
            other.job != key.job || (other.token == key.token && key.region_attempt.is_some())
        };
        self.live.keys().filter(|live| !runs_on(live)).for_each(|older| self.cancel_attempt(*older));
        self.ended.retain(|ended, _| runs_on(ended));
        let tasks: Vec<_> = order.tasks.iter().filter_map(|task| task_key(Some(*task)).ok()).collect();
        for (_, earlier) in self.live.iter_mut().filter(|(live, _)| live.attempt() == key.attempt()) {
            tasks.iter().for_each(|task| earlier.replace(task));
        }
        let deployed = Deployment::read(key, order).and_then(|deployment| {
            let threads = self.threads_for(&deployment)?;
            self.live.insert(key, self.build(deployment, threads)?);
            Ok(())
        });
        if let Err(error) = deployed {
            tracing::error!(job = %key.job, "cannot deploy: {error}");
            for task in tasks {
                let location = FailureLocation {
                    worker: &self.worker.id,
                    vertex: "",
                    subtask_index: task.subtask.0,
                    clock: self.worker.environment.clock.as_ref(),
                };
                let outcome = Outcome::Failed(error.clone());
                let report = ReportedTask { attempt: key, task }.outcome(
                    outcome,
                    location,
                    v1::TaskMetrics::default(),
                );
                let reporter = self.reporter.clone();
                self.worker
                    .spawned
                    .spawn(async move { reporter.send(Message::TaskStateChanged(report)).await });
            }
        }
    }

    fn threads_for(&self, deployment: &Deployment) -> Result<Arc<Handle>, TaskError> {
        let beside: usize = self.of(deployment.key.attempt()).map(|(_, other)| other.cancels.len()).sum();
        let threads = self.worker.threads.lease(deployment.key.job, deployment.tasks.len() + beside);
        threads.map_err(|error| TaskError::external(WORKER_THREADS, format!("cannot start threads: {error}")))
    }

    fn build(&self, mut deployment: Deployment, threads: Arc<Handle>) -> Result<Attempt, TaskError> {
        // The lease ends the tasks at the latest.
        let cancel = self.worker.lease.tasks();
        let checkpointing = self.checkpointing(&deployment, cancel.clone())?;
        let mut restores = read_restores(std::mem::take(&mut deployment.restores), checkpointing.as_ref())?;
        let mut wiring = ChannelWiring::new(&self.worker, &deployment, cancel.clone());
        let gates = deployment.for_each_task(|task| wiring.gate(task))?;
        let mut writers = deployment.for_each_task(|task| wiring.writers(task))?;
        let ChannelWiring { inbox, links, mut overtake_timers, .. } = wiring;
        let mut log_seats = self.seat_log_readers(&deployment, &mut overtake_timers);
        if let Some(key) = deployment.key.inbox() {
            self.worker.inbox.insert(key, inbox);
        }
        let ((start, started), (stop, stopped)) = (watch::channel(false), watch::channel(None));
        let mut attempt = Attempt {
            plan: Arc::clone(&deployment.plan),
            threads,
            cancels: deployment.tasks.iter().map(|task| (*task, cancel.child_token())).collect(),
            signals: Signals { cancel, start: started, stop: stopped },
            start,
            stop,
            links: links.into_values().collect(),
            counters: deployment.for_each_task(|key| Ok(counters_of(&deployment.plan, key, &self.worker)))?,
            orders: BTreeMap::new(),
            overtake_timers,
            checkpointing,
            tasks: TaskTracker::new(),
            last_reports: LastReports::default(),
        };
        let (job, plan) = (deployment.key.job, deployment.plan_of_copies());
        let mut region_sources = SourceWatermarks::by_region(&deployment.plan);
        for (task, gate) in gates {
            let reported = ReportedTask { attempt: deployment.key, task };
            let Vertex { name: vertex, parallelism, .. } = &deployment.plan.vertices[task.vertex.index()];
            let (answers, (restore, restored)) = (TaskTracker::new(), restores.remove(&task).unzip());
            let history = restored.clone().unwrap_or_default().history;
            let owner = plan.map(|plan| PointOwner { job, plan, parallelism: *parallelism, task });
            let rollback = self.worker.points.begin(owner);
            let snapshots = attempt.checkpointing_of(task).map(|checkpointing| {
                let (points, answers) = (rollback.0.clone(), answers.clone());
                let own = TaskSnapshots::new((&self.worker, &self.reporter), reported, vertex, checkpointing);
                Arc::new(TaskSnapshots { history, points, answers, ..own }) as Arc<dyn SnapshotHandler>
            });
            let parts = TaskParts {
                environment: deployment.environment(&self.worker),
                job,
                token: deployment.key.own_token(),
                restarted_within: deployment.key.region_attempt.map(|_| deployment.key.token),
                plan: Arc::clone(&deployment.plan),
                key: task,
                source: deployment.sources.get(&task).cloned().unwrap_or_default(),
                early_sources: deployment.early_sources.clone(),
                may_hold_source: deployment.may_hold_sources,
                region_sources: region_sources(task),
                log_seat: log_seats.remove(&task),
                gate,
                writers: writers.remove(&task).unwrap_or_default(),
                counters: Arc::clone(&attempt.counters[&task]),
                snapshots,
                checkpointing: attempt.checkpointing_of(task),
                overtake_timer: Arc::clone(&attempt.overtake_timers[&task]),
                restore,
                restored,
                rollback,
                suspect_guards: deployment.suspect_guards.get(&task.vertex).cloned().unwrap_or_default(),
            };
            let (orders, ordered) = mpsc::channel(ORDERS_MAX);
            attempt.orders.insert(task, orders);
            self.spawn(&attempt, reported, parts, (ordered, answers));
        }
        attempt.tasks.close();
        Ok(attempt)
    }

    /// Seats the sources that read logs, and gives their barriers time to wait for the end of a transaction.
    fn seat_log_readers(
        &self,
        deployment: &Deployment,
        overtake_timers: &mut BTreeMap<TaskKey, Arc<OvertakeTimer>>,
    ) -> BTreeMap<TaskKey, LogSeat> {
        let registry = &self.worker.environment.registry;
        let seats = log_cuts::seats(&deployment.plan, deployment.tasks.iter().copied(), registry);
        for (_, timer) in overtake_timers.iter_mut().filter(|(task, _)| seats.contains_key(task)) {
            *timer = Arc::new(timer.waiting_at_least(OVERTAKE_AFTER_MIN));
        }
        seats
    }

    /// What the tasks need for checkpoints, if the job takes any.
    fn checkpointing(
        &self,
        deployment: &Deployment,
        cancel: CancellationToken,
    ) -> Result<Option<Checkpointing>, TaskError> {
        let Some(setup) = &deployment.checkpoints else { return Ok(None) };
        let (owner, clock) =
            ((deployment.key.job, deployment.key.token), self.worker.environment.clock.clone());
        let mut checkpointing = Checkpointing::new(owner, setup, self.worker.stores.clone(), clock, cancel)?
            .with_cpu_share(CpuShare::of(&deployment.plan.options.checkpoints))
            .with_letters(&deployment.plan.options.letters, self.worker.environment.control.clone())
            .with_plans(operator_hashes(&deployment.plan));
        if let Some(other) =
            self.of(deployment.key.attempt()).find_map(|(_, other)| other.checkpointing.as_ref())
        {
            checkpointing.share_with(other);
        }
        Ok(Some(checkpointing))
    }

    /// All that was deployed of an attempt.
    fn of(&self, key: AttemptKey) -> impl Iterator<Item = (&DeploymentKey, &Attempt)> {
        self.live.range(DeploymentKey::new(key, None)..).take_while(move |(live, _)| live.attempt() == key)
    }

    /// `answers` tracks the answers to checkpoints that are still on their way.
    fn spawn(
        &self,
        attempt: &Attempt,
        reported: ReportedTask,
        parts: TaskParts,
        (orders, answers): (mpsc::Receiver<TaskOrder>, TaskTracker),
    ) {
        let (worker, reporter) = (self.worker.clone(), self.reporter.clone());
        let signals = Signals { cancel: attempt.cancels[&reported.task].clone(), ..attempt.signals.clone() };
        let cancel = signals.cancel.clone();
        let (counters, plan) = (Arc::clone(&parts.counters), Arc::clone(&parts.plan));
        let (last_reports, restored) = (Arc::clone(&attempt.last_reports), parts.restored.clone());
        last_reports.lock().insert(reported.task, reported.changed(TaskState::Deploying));
        let report = move |change: v1::TaskStateChanged| {
            // Recorded first: the inventory of a new registration has it, also if the report is lost.
            last_reports.lock().insert(reported.task, change.clone());
            let reporter = reporter.clone();
            async move { reporter.send(Message::TaskStateChanged(change)).await }
        };
        let task = async move {
            let vertex = plan.vertices[reported.task.vertex.index()].name.as_str();
            let (job, subtask) = (reported.attempt.job, reported.task.subtask);
            let reached = |milestone| {
                let change = match milestone {
                    Milestone::Initialized => v1::TaskStateChanged {
                        restored: restored.as_ref().map(|restored| restored.bytes.report()),
                        ..reported.changed(TaskState::Initializing)
                    },
                    Milestone::Running => reported.changed(TaskState::Running),
                };
                report(change).boxed()
            };
            let outcome = supervise(parts, signals, orders, reached).await;
            let outcome = match (outcome, counters.account.eviction.get()) {
                (Outcome::Canceled, Some(error)) => Outcome::Failed(error.clone()),
                (outcome, _) => outcome,
            };
            *counters.account.largest_state.lock() = None;
            match &outcome {
                Outcome::Finished(_) => tracing::info!(%job, vertex, %subtask, "task finished"),
                Outcome::Canceled => tracing::info!(%job, vertex, %subtask, "task canceled"),
                Outcome::Failed(error) => {
                    tracing::error!(%job, vertex, %subtask, code = error.code, "task failed: {error}");
                }
            }
            if !matches!(outcome, Outcome::Finished(_)) {
                cancel.cancel();
            }
            let clock = worker.environment.clock.as_ref();
            let location = FailureLocation { worker: &worker.id, vertex, subtask_index: subtask.0, clock };
            if matches!(outcome, Outcome::Finished(_)) {
                answers.close();
                answers.wait().await;
            }
            report(reported.outcome(outcome, location, counters.snapshot())).await;
        };
        let vertex = &attempt.plan.vertices[reported.task.vertex.index()].name;
        let task = with_crash_label(
            (reported.attempt.job, reported.attempt.own_token()),
            (reported.task, vertex),
            task.instrument(crate::inspect::span(reported.attempt.job)),
        );
        attempt.threads.spawn(attempt.tasks.track_future(task));
    }

    /// Starts the tasks of an attempt and opens its streams to other workers.
    pub(crate) fn start(&mut self, key: AttemptKey) {
        for (_, attempt) in self.live.iter_mut().filter(|(live, _)| live.attempt() == key) {
            for link in attempt.links.drain(..) {
                let (transport, cancel) =
                    (Arc::clone(&self.worker.transport), attempt.signals.cancel.clone());
                let token = convert::token_to_proto(key.job, key.token);
                self.worker.spawned.spawn(async move { link.run(transport.as_ref(), token, cancel).await });
            }
            attempt.start.send_replace(true);
        }
    }

    /// Injects a barrier into the sources of an attempt. Other tasks are told too: one whose input has ended
    /// gets no barrier through it.
    pub(crate) fn trigger(&self, key: AttemptKey, order: v1::TriggerCheckpoint) {
        self.of(key).for_each(|(key, attempt)| self.trigger_tasks(*key, attempt, order.clone()));
    }

    fn trigger_tasks(&self, key: DeploymentKey, attempt: &Attempt, order: v1::TriggerCheckpoint) {
        let Some(checkpointing) = &attempt.checkpointing else { return };
        let checkpoint = CheckpointId(order.checkpoint_id);
        let after = match order.after_barrier() {
            v1::AfterBarrier::Stop => AfterBarrier::Stop,
            v1::AfterBarrier::Drain => AfterBarrier::Drain,
            v1::AfterBarrier::GoOn | v1::AfterBarrier::Unspecified => AfterBarrier::GoOn,
        };
        let arrived_at = self.worker.environment.clock.monotonic();
        let is_waiting = order.is_aligned || !order.savepoint_directory.is_empty();
        let passage = match after {
            AfterBarrier::Stop => Passage::Suspends,
            AfterBarrier::Drain => Passage::Last,
            AfterBarrier::GoOn if is_waiting => Passage::Waits,
            AfterBarrier::GoOn => Passage::MayOvertake,
        };
        let barrier = Barrier { checkpoint, passage };
        let trigger = TriggerOrder {
            arrived_at,
            savepoint_directory: order.savepoint_directory,
            base: CheckpointId(order.base_checkpoint_id),
            inline_bytes_max: order.inline_bytes_max as usize,
            checks_objects: order.checks_objects,
        };
        checkpointing.ordered(checkpoint, trigger);
        for (task, orders) in &attempt.orders {
            let is_source = attempt.plan.inputs_of(task.vertex).next().is_none();
            let is_sent = orders.try_send(TaskOrder::Trigger { barrier, after }).is_ok();
            let is_told = is_sent || orders.is_closed();
            if is_told {
                // A task that is blocked by backpressure does not read its orders.
                let overtake_timer = attempt.overtake_timers.get(task);
                let timer = overtake_timer.filter(|timer| is_source || timer.has_input_ended());
                timer.into_iter().for_each(|timer| timer.barrier_arrived(barrier));
            }
            if is_told || !is_source {
                continue;
            }
            let reported = ReportedTask { attempt: key, task: *task };
            let (own, vertex) =
                ((&self.worker, &self.reporter), &attempt.plan.vertices[task.vertex.index()].name);
            let snapshots = TaskSnapshots::new(own, reported, vertex, checkpointing.clone());
            snapshots.declined(
                checkpoint,
                TaskError::external(SOURCE_BUSY, "the source has not handled its earlier orders yet"),
            );
        }
    }

    /// A checkpoint was committed or aborted.
    pub(crate) fn checkpoint_ended(&self, key: AttemptKey, checkpoint: CheckpointId, order: &TaskOrder) {
        for checkpointing in self.of(key).flat_map(|(_, attempt)| &attempt.checkpointing) {
            let removal = match matches!(order, TaskOrder::Completed { .. }) {
                true => checkpointing.completed(checkpoint).boxed(),
                false => checkpointing.abort(checkpoint).boxed(),
            };
            self.worker.spawned.spawn_on(removal, &self.worker.environment.control);
        }
        let retired = self.retired.iter().filter(|((of, _), _)| of.attempt() == key).map(|(_, to)| to);
        for orders in self.of(key).flat_map(|(_, attempt)| attempt.orders.values()).chain(retired) {
            // It may be dropped, see `ORDERS_MAX`.
            let _ = orders.try_send(order.clone());
        }
    }

    /// Assigns splits to a source that were found while the job runs. The coordinator repeats an order that
    /// found no room.
    pub(crate) fn add_splits(&self, key: AttemptKey, assignment: v1::SplitAssignment) {
        if self.of(key).next().is_none() {
            return;
        }
        let task = task_key(assignment.task).ok();
        let orders = self.of(key).find_map(|(_, attempt)| attempt.orders.get(&task?));
        match (orders, read_splits(assignment.splits)) {
            (Some(orders), Ok(splits)) => {
                let _ = orders.try_send(TaskOrder::AddSplits(splits));
            }
            (_, Err(error)) => tracing::error!(job = %key.job, "new splits cannot be read: {error}"),
            (None, _) => tracing::error!(job = %key.job, "new splits came for a task that is not here"),
        }
    }

    /// Stops the sources of an attempt.
    pub(crate) fn stop(&self, key: AttemptKey, mode: StopMode) {
        for (_, attempt) in self.of(key) {
            attempt.stop.send_replace(Some(mode));
        }
    }

    /// Cancels the tasks of a job's attempts up to and including this one.
    pub(crate) fn cancel(&mut self, key: AttemptKey) {
        let old = self.live.keys().filter(|live| live.job == key.job && live.token <= key.token);
        old.copied().collect::<Vec<_>>().into_iter().for_each(|old| self.cancel_attempt(old));
        self.ended.retain(|ended, _| ended.job != key.job || ended.token > key.token);
    }

    /// Cancels one task. One that is not here any more has reported its end.
    pub(crate) fn cancel_task(&self, key: AttemptKey, order: &v1::CancelTask) {
        let attempt = self.live.get(&DeploymentKey::new(key, order.token.as_ref()));
        if let Some(cancel) = attempt.and_then(|attempt| attempt.cancels.get(&task_key(order.task).ok()?)) {
            cancel.cancel();
        }
    }

    /// Passes a notice to a task. The coordinator repeats one that found no room.
    pub(crate) fn notify(&self, key: AttemptKey, order: v1::Notify) {
        let key = DeploymentKey::new(key, order.token.as_ref());
        let Ok(task) = task_key(order.task) else { return };
        let live = self.live.get(&key).and_then(|attempt| attempt.orders.get(&task));
        if let Some(orders) = live.or_else(|| self.retired.get(&(key, task))) {
            let _ = orders.try_send(match order.allowance {
                Some(v1::SinkAllowance { rows, valid_for_ms }) => {
                    let valid_for = std::time::Duration::from_millis(valid_for_ms);
                    TaskOrder::Allowance { sink: order.operator, rows, valid_for }
                }
                None if order.is_end_published => TaskOrder::EndPublished,
                None => TaskOrder::Notice { operator: order.operator, text: order.text },
            });
        }
    }

    fn cancel_attempt(&self, key: DeploymentKey) {
        if let Some(attempt) = self.live.get(&key) {
            attempt.signals.cancel.cancel();
            key.inbox().into_iter().for_each(|key| self.worker.inbox.remove(key));
        }
    }

    /// Cancels all tasks.
    pub(crate) fn cancel_all(&self) {
        self.live.keys().for_each(|key| self.cancel_attempt(*key));
    }

    /// Whether the tasks of all attempts have ended, as far as [`Attempts::sweep`] has seen.
    pub(crate) fn are_none_live(&self) -> bool {
        self.live.is_empty()
    }

    /// Completes when all tasks have ended.
    pub(crate) fn ended(&self) -> impl Future<Output = ()> + use<> {
        let trackers: Vec<_> = self.live.values().map(|attempt| attempt.tasks.clone()).collect();
        async move {
            for tracker in trackers {
                tracker.wait().await;
            }
        }
    }

    /// Removes attempts whose tasks have all ended. The streams of finished tasks close by themselves after
    /// their last frame.
    pub(crate) fn sweep(&mut self) {
        let (inbox, now) = (self.worker.inbox.clone(), self.worker.environment.clock.monotonic());
        let ended = &mut self.ended;
        self.live.retain(|key, attempt| {
            let has_ended = attempt.tasks.is_empty();
            if has_ended {
                key.inbox().into_iter().for_each(|key| inbox.remove(key));
                let orders = std::mem::take(&mut attempt.orders);
                self.retired.extend(orders.into_iter().map(|(task, orders)| ((*key, task), orders)));
                if let Some(last_reports) = attempt.close() {
                    ended.insert(*key, FinishedAttempt { until: now + FINISHED_KEPT, last_reports });
                }
            }
            !has_ended
        });
        self.retired.retain(|_, orders| !orders.is_closed());
        free_abandoned(&self.worker);
    }

    /// The ids of the jobs whose local copies no task here has used for a while.
    pub(crate) fn jobs_with_unused_copies(&self) -> Vec<String> {
        let is_used = |job: JobId| {
            let mut writers = self.live.values().flat_map(|attempt| &attempt.checkpointing);
            self.live.keys().any(|key| key.job == job) || writers.any(|writer| writer.uses_copies_of(job))
        };
        self.worker
            .copies
            .iter()
            .flat_map(|copies| copies.unused(is_used))
            .map(|job| job.to_string())
            .collect()
    }

    /// Drops the reports of finished attempts that the connected coordinator has had time to make durable.
    pub(crate) fn forget_finished(&mut self) {
        let now = self.worker.environment.clock.monotonic();
        self.ended.retain(|_, left| now < left.until);
    }

    /// A coordinator has the inventory: its time to make it durable begins.
    pub(crate) fn registered(&mut self) {
        let until = self.worker.environment.clock.monotonic() + FINISHED_KEPT;
        self.ended.values_mut().for_each(|left| left.until = until);
    }

    /// The last report of every task, for a coordinator that was just started. Attempts that are being
    /// cancelled are left out.
    pub(crate) fn inventory(&self) -> Vec<v1::TaskStateChanged> {
        let live = self.live.values().filter(|attempt| !attempt.signals.cancel.is_cancelled());
        let last_reports = live
            .map(|attempt| &attempt.last_reports)
            .chain(self.ended.values().map(|left| &left.last_reports));
        last_reports
            .flat_map(|last_reports| last_reports.lock().values().cloned().collect::<Vec<_>>())
            .collect()
    }

    /// The counters of all tasks but those that were cancelled or have failed: sources would wait for their
    /// watermarks. Also updates `/metrics`.
    pub(crate) fn counters(&self) -> Vec<v1::TaskReport> {
        let environment = &self.worker.environment;
        let budget = &environment.budget;
        http::record_memory(budget.used(), budget.limit(), environment.stores.size_bytes());
        http::record_rocksdb(|name| environment.stores.property(name));
        let mut reports = Vec::new();
        for (key, attempt) in &self.live {
            for (task, counters) in &attempt.counters {
                if attempt.cancels[task].is_cancelled() {
                    continue;
                }
                let reported = ReportedTask { attempt: *key, task: *task };
                let (has_begun, metrics) = (counters.has_begun(), counters.snapshot());
                let vertex = &attempt.plan.vertices[task.vertex.index()].name;
                let (job_name, attempt) = (&attempt.plan.name, key.own_token().attempt);
                let scope = http::Scope { job: key.job, job_name, vertex, task: *task, attempt, has_begun };
                http::record(scope, &metrics);
                reports.push(v1::TaskReport {
                    token: Some(reported.token()),
                    task: Some(reported.task()),
                    metrics: Some(metrics),
                    alignment: counters.alignment.report(),
                });
            }
        }
        reports
    }

    /// Tells source tasks how far the others of their group have come.
    pub(crate) fn aligned(&self, tasks: &[v1::AlignedTask]) {
        for aligned in tasks {
            let token = convert::token_from_proto(aligned.token.clone());
            let (Ok((job, token)), Ok(task)) = (token, task_key(aligned.task)) else { continue };
            let attempt =
                self.live.get(&DeploymentKey::new(AttemptKey { job, token }, aligned.token.as_ref()));
            if let Some(counters) = attempt.and_then(|attempt| attempt.counters.get(&task)) {
                counters.alignment.set_others(aligned.others_unix_us);
            }
        }
    }
}

fn counters_of(plan: &JobPlan, task: TaskKey, worker: &Worker) -> Arc<TaskCounters> {
    let operators = plan.vertices[task.vertex.index()].operators.iter().map(|planned| OperatorCounters {
        uid: planned.uid.clone(),
        kind: planned.kind.clone(),
        metrics: Arc::new(OperatorMetrics::default()),
    });
    Arc::new(TaskCounters::new(worker.environment.clock.clone(), operators.collect()))
}

fn task_key(task: Option<v1::TaskId>) -> Result<TaskKey, ConvertError> {
    convert::task_from_proto(task).map(|(vertex, subtask)| TaskKey { vertex, subtask })
}

fn read_splits(splits: Vec<v1::Split>) -> Result<Vec<Split>, ConvertError> {
    let read = |split: v1::Split| {
        let description = convert::value_from_proto(split.description.unwrap_or_default())?;
        let position = split.position.map(convert::value_from_proto).transpose()?;
        Ok(Split { index: SplitIndex(split.index), description, position })
    };
    splits.into_iter().map(read).collect()
}

impl Deployment {
    /// The hash of its plan, if its state may stay on the worker for a restore.
    fn plan_of_copies(&self) -> Option<u64> {
        self.checkpoints.as_ref().filter(|setup| setup.keeps_local_copies).map(|_| plan_hash(&self.plan))
    }

    fn environment(&self, worker: &Worker) -> Environment {
        let mut environment = worker.environment.clone();
        environment.budget = environment.budget.of_job(self.key.job);
        environment.stores = environment.stores.tuned(&self.plan.options.rocksdb.option_string());
        environment.stores = environment.stores.with_budget(Arc::clone(&environment.budget));
        let points = worker.points.clone();
        environment.stores = environment.stores.with_caches(move || points.free_disk());
        environment
    }

    fn for_each_task<T>(
        &self,
        mut make: impl FnMut(TaskKey) -> Result<T, TaskError>,
    ) -> Result<BTreeMap<TaskKey, T>, TaskError> {
        self.tasks.iter().map(|task| Ok((*task, make(*task)?))).collect()
    }

    fn read(key: DeploymentKey, order: v1::Deploy) -> Result<Self, TaskError> {
        let unreadable = |error: ConvertError| invalid(format!("unreadable order to deploy: {error}"));
        let plan = order.plan.ok_or_else(|| invalid("a deploy order without a plan"))?;
        let plan = Arc::new(convert::plan_from_proto(plan).map_err(unreadable)?);
        let known = |task: Option<v1::TaskId>| {
            let task = task_key(task).map_err(unreadable)?;
            let vertex = plan.vertices.get(task.vertex.index());
            let is_known = vertex.is_some_and(|vertex| task.subtask.0 < vertex.parallelism);
            if is_known { Ok(task) } else { Err(invalid(format!("the plan has no task {task:?}"))) }
        };
        let mut deployment = Deployment {
            key,
            plan: Arc::clone(&plan),
            locations: BTreeMap::new(),
            tasks: BTreeSet::new(),
            sources: BTreeMap::new(),
            checkpoints: order.checkpoints,
            restores: BTreeMap::new(),
            suspect_guards: BTreeMap::new(),
            early_sources: order.early_sources,
            may_hold_sources: order.releases_held_sources,
        };
        for operator in order.careful {
            let rows = operator.rows.iter().map(|row| (row.row, row.set_aside));
            let guard = (operator.operator_index as usize, SuspectGuard::new(rows, operator.cause));
            deployment.suspect_guards.entry(VertexId(operator.vertex_id)).or_default().push(guard);
        }
        for restore in order.restores {
            deployment.restores.insert(known(restore.task)?, restore);
        }
        for location in order.locations {
            let worker = (WorkerId(location.worker), location.data_address);
            deployment.locations.insert(known(location.task)?, worker);
        }
        for task in order.tasks {
            deployment.tasks.insert(known(Some(task))?);
        }
        for assignment in order.splits {
            let splits = read_splits(assignment.splits).map_err(unreadable)?;
            let part = SourcePart { splits, split_count: assignment.split_count };
            deployment.sources.insert(known(assignment.task)?, part);
        }
        Ok(deployment)
    }
}

fn invalid(message: impl Into<String>) -> TaskError {
    TaskError::internal(DEPLOY_INVALID, message)
}
