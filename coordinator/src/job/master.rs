//! The master of one job (Flink: JobMaster): an event loop with one bounded mailbox. It takes messages of
//! workers and users, results of its own background work, and timeouts. The pure parts (`lifecycle.rs`,
//! `outbox.rs`, `checkpoint/`) decide, and the master carries out their decisions.
//!
//! It never waits for anything but the next event. A master that waited for a slow store held up the reports
//! of all other jobs on the same worker.
//!
//! Its state is divided among owners, the types of its fields. Each keeps its own invariants and knows
//! nothing of the master. The modules in `master/` are the steps that involve several owners.

mod adopt;
mod backpressure;
mod bad_records;
mod checkpoints;
mod deploy;
mod end;
mod events;
mod orders;
mod output;
mod regions;
mod reports;
mod retained;
mod scaling;
mod traces;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use weir_connector_api::Registry;
use weir_core::planted::{self, planted};
use weir_core::{
    AttemptNumber, CheckpointId, Clock, ErrorDomain, FencingToken, JobId, OperatorUid, WorkerId,
};
use weir_proto::net::Network;
use weir_proto::v1;

use self::adopt::TaskSearch;
use self::events::Story;
use self::regions::Failover;
use self::scaling::Scaling;
use super::attempt::Attempt;
use super::background::{Background, BackgroundResult, Continuation};
use super::budget::BudgetWatch;
use super::checkpointing::Checkpointing;
use super::discovery::Discovery;
use super::failure;
use super::held_sources::HeldSources;
use super::lifecycle::{Action, Event, EventContext, Lifecycle, Stage, StartReason};
use super::orders::{CheckpointRequest, Orders, Reply, RescaleResult, TakenCheckpoint};
use super::plans::Plans;
use super::publishing::Publishing;
use super::quiet_sources::QuietSubtasks;
use super::record::JobRecord;
use super::regression::{RegressionWatch, ReportWatch};
use super::rejections::RejectionWatch;
use super::restore::Restore;
use super::retention::Retention;
use super::rules::{SwitchedOff, only_rule_sources_run};
use super::slots::Slots;
use super::state::{JobState, TaskKey, TaskState};
use super::submit::{PreparedJob, RestorePoint};
use super::table::JobTable;
use super::throttle::SinkThrottle;
use super::way_back::WayBack;
use crate::checkpoint::stores::CheckpointStores;
use crate::cluster::Cluster;
use crate::export::Exports;
use crate::meta::command::Command;
use crate::meta::ledger::Ledger;
use crate::meta::{AcceptedOrder, JobMeta, MetaLog, NotDurable};
use crate::named_book::Registrar;
use crate::pins::Pins;
use crate::recovery::pace::Pace;
use crate::recovery::poison::PoisonRecords;
use crate::recovery::strategy::Restarts;
use crate::splits::enumerate::SplitListing;
use crate::worker_link::{Drain, Probes, WorkerLink};

/// Messages that a master's mailbox can hold.
pub(crate) const MAILBOX_MAX: usize = 1024;

/// A mailbox message: what workers and users tell the master of a job.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "the mailbox is bounded, and mostly empty")]
pub(crate) enum JobMessage {
    /// A worker reports that the state of a task has changed.
    TaskChanged(WorkerId, v1::TaskStateChanged),
    /// A worker was started again, and reports the task that crashed the process before it.
    WorkerKilled(v1::TaskCrash),
    /// Counters of tasks. A lost message does no harm: the next one has newer counters.
    MetricsReported(v1::FencingToken, Vec<(TaskKey, v1::TaskMetrics)>),
    /// A worker has published or discarded the output of a sink, or could not.
    SinkAnswered(WorkerId, v1::Published),
    /// A worker has begun a session. It runs these tasks of the job; each is given by its last report.
    WorkerAttached(WorkerLink, Vec<v1::TaskStateChanged>),
    /// A task has written its part of a checkpoint.
    CheckpointAcknowledged(WorkerId, v1::CheckpointAcknowledged),
    /// A task could not write its part of a checkpoint.
    CheckpointDeclined(WorkerId, v1::CheckpointDeclined),
    /// A user cancels the job. Answered when the order is durable.
    Cancel(Reply<()>),
    /// A user gives up the final output of the job, which cannot be published. Answered with that output when
    /// the order is durable.
    AbandonOutput(Reply<Vec<v1::AbandonedOutput>>),
    /// The coordinator shuts down.
    Suspend,
    /// Another coordinator leads.
    Depose,
    /// Something for the timeline of the job, from outside of its master. See [`JobTable::tell`].
    Happened(Box<v1::JobEvent>),
    /// A user stops the job without a savepoint. Answered when the order is durable.
    Stop(Drain, Reply<()>),
    /// A user stops the job with a savepoint, below this directory or the one in the job's configuration.
    StopWithSavepoint(Option<String>, Drain, Reply<String>),
    /// The run of a named job ends at a checkpoint, and keeps it. Answered when that is durable.
    HandOver(Reply<()>),
    /// A user triggers a checkpoint.
    TakeCheckpoint(Reply<TakenCheckpoint>),
    /// A user triggers a savepoint, below this directory or the one in the job's configuration.
    TakeSavepoint(Option<String>, Reply<TakenCheckpoint>),
    /// The job has to leave a worker that is to be emptied. Said again until it has.
    MoveAway,
    /// A user changes the parallelism.
    Rescale(u32, Reply<RescaleResult>),
}

/// Timeouts for the steps of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepTimeouts {
    /// For all tasks to come up.
    pub(crate) deploy: Duration,
    /// For tasks to stop.
    pub(crate) cancel: Duration,
    /// For output to be published or discarded.
    pub(crate) publish: Duration,
}

/// What all parts of the coordinator share; cheap to clone.
#[derive(Clone)]
pub(crate) struct CoordinatorContext {
    /// The workers.
    pub(crate) cluster: Cluster,
    /// Secures hidden output that savepoints need.
    pub(crate) pins: Pins,
    /// The jobs.
    pub(crate) table: JobTable,
    /// The named jobs.
    pub(crate) named: Registrar,
    /// The durable metadata of all jobs.
    pub(crate) meta: Arc<dyn MetaLog>,
    /// Opens checkpoint stores.
    pub(crate) stores: CheckpointStores,
    /// The connectors.
    pub(crate) registry: Registry,
    /// The functions that jobs may call.
    pub(crate) functions: weir_expr::Functions,
    /// Finds out whether the processes of workers are gone.
    pub(crate) probes: Probes,
    /// Takes spans and lineage.
    pub(crate) exports: Exports,
    /// Reaches the other coordinators.
    pub(crate) network: Arc<dyn Network>,
    /// The clock.
    pub(crate) clock: Arc<dyn Clock>,
    /// Timeouts for the steps of a job.
    pub(crate) timeouts: StepTimeouts,
    /// Longest time a source may take to list its splits.
    pub(crate) enumerate_timeout: Duration,
    /// How people name this coordinator.
    pub(crate) name: Arc<str>,
    /// Term of this coordinator.
    pub(crate) term: u64,
    /// Cancelled when every job of the earlier coordinator has a master again, or has failed.
    pub(crate) jobs_live: CancellationToken,
    /// Cancelled when this coordinator no longer leads in this term.
    pub(crate) deposed: CancellationToken,
}

impl CoordinatorContext {
    /// What is needed to list the splits of sources.
    pub(crate) fn listing(&self) -> SplitListing {
        let (registry, clock) = (self.registry.clone(), Arc::clone(&self.clock));
        SplitListing { registry, clock, timeout: self.enumerate_timeout }
    }
}

impl fmt::Debug for CoordinatorContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoordinatorContext").field("term", &self.term).finish_non_exhaustive()
    }
}

/// Pause after a write of the metadata that failed.
const LEDGER_PAUSE: Duration = Duration::from_secs(1);
/// Delay before each write of the metadata with the planted bug `notified-is-committed`.
const PLANTED_PAUSE: Duration = Duration::from_millis(300);

/// The master of one job.
pub(crate) struct Master {
    id: JobId,
    start_reason: StartReason,
    context: CoordinatorContext,
    record: Arc<Mutex<JobRecord>>,
    background: Background,
    lifecycle: Lifecycle,
    /// When the stage of the lifecycle times out.
    deadline: Option<Duration>,
    ledger: Ledger<Continuation>,
    is_ledger_paused: bool,
    /// The next attempt waits for the ledger to be written.
    is_recovering: bool,
    job: Plans,
    restore: Restore,
    slots: Slots,
    attempt: Attempt,
    discovery: Discovery,
    /// The search for tasks of an earlier coordinator, while it lasts.
    search: Option<TaskSearch>,
    failover: Failover,
    checkpointing: Checkpointing,
    retention: Retention,
    publishing: Publishing,
    /// Of the sinks that have had output in this attempt.
    throttles: BTreeMap<OperatorUid, SinkThrottle>,
    orders: Orders,
    /// Its sources have ended at its last checkpoint.
    has_handed_over: bool,
    /// Records that made their task fail.
    poison: PoisonRecords,
    /// Watches how many records are bad, if the job has an error budget.
    budget: Option<BudgetWatch>,
    rejections: RejectionWatch,
    regression: RegressionWatch,
    report_watch: ReportWatch,
    way_back: WayBack,
    pace: Pace,
    scaling: Scaling,
    switched_off: SwitchedOff,
    held_sources: HeldSources,
    /// By the uid of a watermark with `advance_when_idle`.
    quiet_subtasks: BTreeMap<String, QuietSubtasks>,
    story: Story,
    publish_orders: traces::PublishOrders,
    /// Counters of tasks that have come since those of the whole job were judged.
    unjudged_count: usize,
}

/// What the master of a job starts with.
pub(crate) struct JobStart {
    /// The durable metadata of the job.
    pub(crate) meta: JobMeta,
    /// The job.
    pub(crate) job: PreparedJob,
    /// The checkpoint to restore, if it was read already.
    pub(crate) point: Option<RestorePoint>,
    /// Why the master starts.
    pub(crate) start_reason: StartReason,
}

impl Master {
    /// The master of a job that was just accepted, or that an earlier master ran.
    pub(crate) fn new(
        beginning: JobStart,
        record: Arc<Mutex<JobRecord>>,
        context: CoordinatorContext,
    ) -> Self {
        let JobStart { meta, job, point, start_reason } = beginning;
        let options = &job.plan.options;
        let next_checkpoint = match start_reason {
            StartReason::New => {
                CheckpointId(point.as_ref().map_or(1, |point| point.manifest.checkpoint.0 + 1))
            }
            StartReason::Recovered | StartReason::MasterPanicked | StartReason::EndCommitted => {
                meta.next_checkpoint
            }
        };
        let (id, token) =
            (meta.job, FencingToken { term: context.term, attempt: AttemptNumber(meta.attempt) });
        Master {
            id,
            start_reason,
            record,
            background: Background::new(Arc::clone(&context.clock)),
            lifecycle: Lifecycle::new(start_reason, Restarts::new(options.restart.clone())),
            deadline: None,
            story: Story::after(&meta.timeline),
            way_back: WayBack::new(&meta),
            publish_orders: traces::PublishOrders::new(),
            ledger: Ledger::new(Arc::clone(&context.meta), meta),
            is_ledger_paused: false,
            is_recovering: false,
            restore: Restore::new(point),
            slots: Slots::new(id, context.cluster.clone()),
            attempt: Attempt::new(id, token),
            discovery: Discovery::new(context.listing()),
            search: None,
            failover: Failover::default(),
            checkpointing: Checkpointing::new(options, next_checkpoint),
            retention: Retention::default(),
            publishing: Publishing::default(),
            throttles: BTreeMap::new(),
            orders: Orders::default(),
            has_handed_over: false,
            poison: PoisonRecords::default(),
            budget: options.budget.map(BudgetWatch::new),
            rejections: RejectionWatch::default(),
            report_watch: ReportWatch::default(),
            regression: RegressionWatch::default(),
            pace: Pace::default(),
            scaling: Scaling::new(id, context.cluster.clone()),
            unjudged_count: 0,
            switched_off: SwitchedOff::default(),
            held_sources: HeldSources::default(),
            quiet_subtasks: BTreeMap::new(),
            job: Plans::new(job, context.registry.clone()),
            context,
        }
    }

    /// Runs the job to its end.
    pub(crate) async fn run(mut self, mut mailbox: mpsc::Receiver<JobMessage>) {
        // First, so that tasks that are found are cancelled and not adopted.
        if self.ledger.durable().accepted == Some(AcceptedOrder::Cancel) {
            self.happened(Event::CancelRequested);
        }
        if !self.look_for_tasks() {
            self.tell_beginning();
            self.show_last_placement();
            self.context.cluster.release_slots(self.id);
            self.happened(Event::Begun);
        }
        while self.lifecycle.stage() != Stage::Over {
            self.scaling_tick();
            let wakes = [self.deadline, self.checkpoint_wake(), self.output_late_at(), self.regions_wake()];
            let wake_at = wakes.into_iter().flatten().chain(self.throttle_wake()).min();
            let remaining = wake_at.map(|at| at.saturating_sub(self.now()));
            let clock = Arc::clone(&self.context.clock);
            tokio::select! {
                Some(message) = mailbox.recv() => self.handle_message(message),
                Some(result) = self.background.next() => self.handle_result(result),
                () = self.slots.until_granted(), if self.lifecycle.stage() == Stage::WaitingForSlots => {
                    self.slots_granted()
                }
                () = clock.sleep(remaining.unwrap_or_default()), if remaining.is_some() => self.wake(),
            }
            self.regions_tick();
            self.throttle_tick();
            self.checkpoint_tick();
        }
        self.end().await;
    }

    fn handle_message(&mut self, message: JobMessage) {
        match message {
            JobMessage::TaskChanged(worker, change) => self.task_changed(worker, change),
            JobMessage::WorkerKilled(crash) => self.worker_killed(&crash),
            JobMessage::MetricsReported(token, mut counts) => {
                counts.retain(|(task, _)| token == self.task_token(*task));
                self.count(counts);
            }
            JobMessage::SinkAnswered(worker, answer) => {
                if self.is_current(answer.token.as_ref()) {
                    self.published(&worker, answer);
                }
            }
            JobMessage::WorkerAttached(link, reports) => self.worker_attached(link, reports),
            JobMessage::CheckpointAcknowledged(worker, answer) => {
                if self.is_of_current_task(answer.token.as_ref(), answer.task) {
                    self.acknowledged(&worker, answer);
                }
            }
            JobMessage::CheckpointDeclined(worker, answer) => {
                if self.is_of_current_task(answer.token.as_ref(), answer.task) {
                    self.declined(&worker, answer);
                }
            }
            JobMessage::Cancel(answer) => self.cancel(answer),
            JobMessage::AbandonOutput(answer) => self.abandon_output(answer),
            JobMessage::Suspend => self.happened(Event::SuspendRequested),
            JobMessage::Depose => self.happened(Event::Deposed),
            JobMessage::Happened(event) => self.tell(*event),
            JobMessage::Stop(drain, answer) => self.stop(drain, answer),
            JobMessage::StopWithSavepoint(directory, drain, answer) => {
                self.ask_stop(directory, drain, answer)
            }
            JobMessage::HandOver(answer) => self.ask(CheckpointRequest::HandOver(answer)),
            JobMessage::TakeCheckpoint(answer) => self.ask(CheckpointRequest::Checkpoint(answer)),
            JobMessage::TakeSavepoint(directory, answer) => {
                assert!(!planted(planted::MASTER_PANICS), "a planted panic");
                self.ask_savepoint(directory, answer);
            }
            JobMessage::MoveAway => self.move_away(),
            JobMessage::Rescale(parallelism, answer) => self.replan(parallelism, answer),
        }
    }

    fn handle_result(&mut self, result: BackgroundResult) {
        match result {
            BackgroundResult::WorkerLost(link) if !self.background.unwatch(&link) => {}
            BackgroundResult::WorkerLost(link) => {
                self.tell_worker_lost(&link);
                self.worker_missing(link.worker(), link.why_lost());
                let failure = failure::worker_lost(link.worker(), link.why_lost(), self.wall_unix_us());
                self.worker_lost(&link, failure);
                self.publishing.worker_lost(link.worker()).iter().for_each(|sink| self.publish(sink));
            }
            BackgroundResult::PublishAgain(sink) => self.publish(&sink),
            BackgroundResult::MetaWritten(result) => self.meta_written(result),
            BackgroundResult::MetaAgain => {
                self.is_ledger_paused = false;
                self.write_ledger();
            }
            BackgroundResult::EventsDue => self.write_events(),
            BackgroundResult::Pinned(checkpoint, sinks, result) => self.pinned(checkpoint, sinks, result),
            BackgroundResult::ManifestStored(checkpoint, result) => self.manifest_stored(checkpoint, result),
            BackgroundResult::StateRead(result) => self.state_read(result),
            BackgroundResult::AdoptedStateRead(result) => self.adopted_state_read(result.map(Some)),
            BackgroundResult::TasksMissing(Some(worker)) => {
                self.worker_missing(&worker, "its process is gone")
            }
            BackgroundResult::TasksMissing(None) => self.search_timed_out(),
            BackgroundResult::SearchIsOver => {}
            BackgroundResult::CheckpointNeeded if self.lifecycle.stage() == Stage::Running => {
                self.ask_target_checkpoint();
                self.ask_which_splits();
            }
            BackgroundResult::CheckpointNeeded => {}
            BackgroundResult::Listed(result) => self.listed(result),
            BackgroundResult::SplitsFound(token, source, found) => {
                self.splits_found(token, &source, found);
                self.note_topics();
            }
            BackgroundResult::MissedSplitsFound(token, at, all) => self.missed_splits_found(token, at, all),
            BackgroundResult::Deleted(checkpoints, result) => self.deleted(&checkpoints, result),
            BackgroundResult::Swept(result) => self.swept(result),
            BackgroundResult::Replanned(result, answer) => self.replanned(*result, answer),
            BackgroundResult::BudgetSpent(failure) => self.fail_for_budget(*failure),
            BackgroundResult::InterimPlanned(result) => self.interim_planned(*result),
        }
    }

    /// Handles the deadline of the stage. `checkpoint_tick` handles that of a checkpoint.
    fn wake(&mut self) {
        self.tell_late_output();
        if self.deadline.is_some_and(|at| at <= self.now()) {
            self.expire();
        }
    }

    /// The stage makes progress: its timeout starts again.
    fn extend_deadline(&mut self) {
        self.deadline = self.stage_timeout(self.lifecycle.stage()).map(|timeout| self.now() + timeout);
    }

    /// Whether a message belongs to this attempt.
    fn is_current(&self, token: Option<&v1::FencingToken>) -> bool {
        let is_current = token == Some(&self.attempt.wire_token());
        if !is_current {
            tracing::debug!(?token, "ignored a stale message");
        }
        is_current
    }

    fn expire(&mut self) {
        self.deadline = None;
        if self.lifecycle.stage() == Stage::Publishing && self.publishing.outbox().is_empty() {
            return self.sweep_timed_out();
        }
        let has_committed_output = match self.lifecycle.stage() {
            Stage::Publishing => true,
            Stage::Discarding => !self.publishing.outbox().is_empty(),
            _ => false,
        };
        if has_committed_output && self.context.cluster.some_worker(None).is_none() {
            // The output is committed, and no worker can publish it. The next one that registers will.
            self.deadline = Some(self.now() + self.context.timeouts.publish);
            return;
        }
        let stage = self.lifecycle.stage();
        let waits_for_commits =
            stage == Stage::Discarding && !self.publishing.is_discarding() && !self.ledger.is_written();
        if !self.slots.granted().is_empty() || waits_for_commits {
            // The job waits for a source to list its splits, or for the coordinator's own disk. A canceled
            // job once left its hidden output when that was slow.
            return self.extend_deadline();
        }
        let now = self.wall_unix_us();
        let cause = match self.lifecycle.stage() {
            Stage::WaitingForSlots => {
                let (needed, free) = (self.job.plan.slots_needed(), self.context.cluster.free_slots(self.id));
                let has_run = self.lifecycle.has_earlier_attempts();
                failure::no_slots((needed, free), self.job.plan.options.slot_timeout, has_run, now)
            }
            Stage::Publishing | Stage::Republishing => failure::publish_timeout(
                &self.publishing.outbox().unanswered(),
                self.context.timeouts.publish,
                now,
            ),
            Stage::Discarding => {
                let sinks = self.publishing.undiscarded();
                tracing::warn!(
                    ?sinks,
                    "uncommitted output was not removed in time: hidden files stay beside the output"
                );
                failure::publish_timeout(&sinks, self.context.timeouts.publish, now)
            }
            stage => {
                tracing::debug!(?stage, "timeout");
                let ready =
                    if stage == Stage::Deploying { TaskState::Initializing } else { TaskState::Running };
                let (ready, all) = (self.lifecycle.count(ready), self.lifecycle.task_count());
                failure::deploy_timeout(ready, all, self.context.timeouts.deploy, now)
            }
        };
        self.happened(Event::Expired(cause));
    }

    /// Passes an event to the state machine, updates the record, then carries out the decision.
    fn happened(&mut self, event: Event) {
        self.accepts(event);
    }

    /// As [`Master::happened`]. Returns whether the event had an effect.
    fn accepts(&mut self, event: Event) -> bool {
        if matches!(event, Event::PublishFailed(_) | Event::Expired(_)) && self.is_abandoning_output() {
            return false;
        }
        let (stage_before, state_before) = (self.lifecycle.stage(), self.lifecycle.state());
        let before = self.before();
        let moment = EventContext { now: self.now(), draw: self.context.stores.draw_unit() };
        let reaction = self.lifecycle.on(event, moment);
        let (stage, state) = (self.lifecycle.stage(), self.lifecycle.state());
        // Before users can see the new state, which the events explain.
        self.tell_change(&before);
        if stage == Stage::Running && stage_before != Stage::Running {
            // Before users can see that it runs: the first checkpoint interval starts here.
            self.checkpointing.start(moment.now);
            self.note_topics();
        }
        {
            let mut record = self.record.lock();
            for task in reaction.changed {
                if let Some(state) = self.lifecycle.task_state(task) {
                    record.set_task(task, state);
                }
            }
            record.set_slots_awaited((stage == Stage::WaitingForSlots).then(|| self.job.plan.slots_needed()));
            record.set_unpublished_output(self.lifecycle.has_unpublished_end());
            record.set_state(state, self.wall_unix_us());
        }
        if state != state_before {
            let failure = self.lifecycle.failure().map(|failure| failure.chain.join(": "));
            tracing::info!(from = state_before.name(), to = state.name(), failure, "job state changed");
        }
        if stage != stage_before {
            self.deadline = self.stage_timeout(stage).map(|timeout| self.now() + timeout);
            self.stage_changed(stage_before, stage);
        }
        for action in reaction.actions {
            self.act(action);
        }
        if !self.job.is_interim() && only_rule_sources_run(&self.job.plan, &self.lifecycle) {
            // Sources that have ended ignore a repeated order.
            self.attempt.stop_sources(Drain::Yes);
        }
        reaction.is_accepted
    }

    fn stage_changed(&mut self, before: Stage, stage: Stage) {
        self.failover = Failover::default();
        self.record.lock().source_awaited.clear();
        self.discovery.reset_missed_wait();
        if matches!(stage, Stage::Running | Stage::Committing) {
            self.rejections = RejectionWatch::new(&self.job.plan, &self.context.registry);
        }
        if stage == Stage::Running {
            self.report_watch = ReportWatch::new(self.restore.manifest(), self.now());
            self.orders.job_runs(self.now());
            self.ask_target_checkpoint();
            self.stop_again();
            // Only a job with adopted tasks runs at once when its master starts.
            self.discovery.begin(
                &self.job,
                self.attempt.token(),
                before == Stage::Accepted,
                &self.background,
            );
            self.ask_which_splits();
        }
        // When all tasks have finished, the savepoint of a stop may still be written. A restart does not wait
        // for it.
        if before == Stage::Running || (before == Stage::Committing && stage != Stage::Publishing) {
            self.attempt_ends(stage);
        }
    }

    fn stage_timeout(&self, stage: Stage) -> Option<Duration> {
        let timeouts = self.context.timeouts;
        match stage {
            Stage::WaitingForSlots => Some(self.job.plan.options.slot_timeout),
            Stage::Deploying | Stage::Starting => Some(timeouts.deploy),
            Stage::Stopping => Some(timeouts.cancel),
            Stage::BackingOff => Some(self.lifecycle.pause()),
            Stage::Republishing | Stage::Publishing | Stage::Discarding => Some(timeouts.publish),
            Stage::Accepted | Stage::Recovering | Stage::Running | Stage::Committing | Stage::Over => None,
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Recover => self.recover(),
            Action::RequestSlots => self.request_slots(),
            Action::Republish => self.republish(),
            Action::Deploy => self.deploy(&self.attempt.placement().clone(), &self.attempt.wire_token()),
            Action::Start => self.attempt.start(),
            Action::CancelTasks => self.attempt.cancel(),
            Action::ReleaseSlots => {
                // The final state of finished tasks is needed until the end is durable. And the tasks of a
                // suspended job keep running for the next coordinator.
                if self.lifecycle.stage() != Stage::Committing
                    && self.lifecycle.state() != JobState::Suspended
                {
                    self.forget_placed();
                }
                self.slots.release(&self.job.plan, self.lifecycle.stage());
            }
            Action::CommitEnd => {
                if !self.fail_if_all_rejected() {
                    self.commit_end();
                }
            }
            Action::Publish => self.publish_end(),
            Action::Discard => self.publish_rest(),
            // The event loop ends at this stage.
            Action::End => {}
        }
    }

    /// Records a change of the metadata, and starts to write it. `continuation` runs when it is durable.
    fn persist(&mut self, continuation: Option<Continuation>, command: Command) {
        self.ledger.record(continuation, command);
        self.write_ledger();
    }

    /// Starts the next write of the metadata, if one is due.
    fn write_ledger(&mut self) {
        if self.is_ledger_paused {
            return;
        }
        if let Some(write) = self.ledger.write() {
            let pause =
                planted(planted::NOTIFIED_IS_COMMITTED).then(|| self.context.clock.sleep(PLANTED_PAUSE));
            self.background.run(async move {
                if let Some(pause) = pause {
                    pause.await;
                }
                BackgroundResult::MetaWritten(write.await)
            });
        }
    }

    /// A write of the metadata has returned: continues with everything that waited for it.
    fn meta_written(&mut self, result: Result<(), NotDurable>) {
        let continuations = self.ledger.wrote(result.is_ok());
        self.record.lock().retained = self.ledger.durable().retained_state(self.job.store.url());
        self.record.lock().copying.offer(self.ledger.durable(), self.job.store.url());
        if let Err(NotDurable::NotLeading(term)) = result {
            tracing::error!(term, "another coordinator leads: the job is its own now");
            return self.happened(Event::Deposed);
        }
        if let Err(reason) = &result {
            tracing::error!(%reason, "the metadata cannot be written");
            self.is_ledger_paused = true;
            self.background.after(LEDGER_PAUSE, BackgroundResult::MetaAgain);
        }
        for continuation in continuations {
            match (continuation, &result) {
                (Continuation::Committed(checkpoint), Ok(())) => self.committed(checkpoint),
                (Continuation::Committed(checkpoint), Err(reason)) => {
                    self.commit_failed(checkpoint, &reason.to_string())
                }
                // Everything else is written again until it is known to be durable. The end of the job may be
                // durable already, so it cannot be taken back.
                (continuation, Err(_)) => self.ledger.repeat(continuation),
                (Continuation::Placed, Ok(())) => self.placed(),
                (Continuation::RegionsPlaced(number), Ok(())) => self.regions_placed(number),
                (Continuation::Accepted(reply), Ok(())) => {
                    self.stop_again();
                    let _ = reply.send(Ok(()));
                }
                (Continuation::EndAbandoned(reply), Ok(())) => self.output_abandoned(reply),
                (Continuation::SourcesEnd(order), Ok(())) => self.send_trigger(&order),
                (Continuation::Ended, Ok(())) => self.happened(Event::EndCommitted),
                (Continuation::Dropped, Ok(())) => self.delete_dropped(),
            }
        }
        self.write_ledger();
        if self.is_recovering {
            self.recover();
        }
        self.end_may_go_on();
    }

    /// A failure that the coordinator has found, now.
    fn failure(&self, code: &str, domain: ErrorDomain, message: String) -> v1::Failure {
        failure::of_coordinator(code, domain, message, self.wall_unix_us())
    }

    fn now(&self) -> Duration {
        self.context.clock.monotonic()
    }

    fn wall_unix_us(&self) -> i64 {
        self.context.clock.wall_unix_us()
    }
}
