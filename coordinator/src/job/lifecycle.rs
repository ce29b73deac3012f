//! The lifecycle of one job as a state machine. Pure: the job's master passes events, with the time and a
//! random number, and carries out the actions that the state machine returns.
//!
//! ```text
//! accepted -> recovering -> waiting for slots -> republishing -> deploying -> starting -> running
//!                 ^   \                                                                      |  all finished
//!                 |    \-- the end was committed before ------------------> publishing <- committing
//!                 |                                                           |
//!      backing off <- stopping <- failure, and the strategy says restart      +-> over (FINISHED)
//!                        \------ the strategy gives up, or a cancel -> discarding -> over (FAILED, CANCELED)
//!                         \------ the coordinator shuts down -> over (SUSPENDED: the next one resumes it)
//!
//! accepted -> running (every task of an earlier coordinator was found)
//! accepted -> stopping (tasks of an earlier master run, and cannot be adopted) -> backing off -> recovering
//! ```
//! These rules always hold:
//! - A final state is final.
//! - The first reason to end a job for good counts.
//! - A new attempt begins only when every task of the old one has ended or has timed out.
//! - The final output is published only when every task has finished and that is durable.
//! - Then only a user can give the final output up. A cancel once removed the output of one sink while that
//!   of another was visible. A job that cannot publish is FAILED, and its output can still be published
//!   later.

mod regions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::WorkerId;
use weir_core::planted::{self, planted};
use weir_proto::v1::Failure;

pub use self::regions::RegionEvent;
use super::state::{JobState, TaskKey, TaskState};
use crate::recovery::strategy::{RestartDecision, Restarts, may_heal};

/// A stage of the lifecycle, named by what the job waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// For its master to start.
    Accepted,
    /// For the state to restore.
    Recovering,
    /// For slots.
    WaitingForSlots,
    /// For the output of the restored checkpoint to be published. The last attempt may not have done that.
    Republishing,
    /// For all tasks to be reachable.
    Deploying,
    /// For all tasks to run.
    Starting,
    /// For all tasks to finish.
    Running,
    /// For the end to be durable.
    Committing,
    /// For all sinks to be published.
    Publishing,
    /// For all tasks to end, after a failure or cancel.
    Stopping,
    /// For the time of the next attempt.
    BackingOff,
    /// For uncommitted output to be removed.
    Discarding,
    /// For nothing: the job has ended.
    Over,
}

/// An event in the lifecycle of a job.
#[derive(Clone, Debug)]
pub enum Event {
    /// The master has started.
    Begun,
    /// The master has started, and tasks of an earlier master still run. They cannot be adopted.
    FoundRunning(BTreeMap<TaskKey, WorkerId>),
    /// The master has started, has read the last checkpoint, and adopts the tasks of an earlier coordinator.
    Adopted {
        /// Tasks that run, and where.
        running: BTreeMap<TaskKey, WorkerId>,
        /// Tasks that have finished, and where.
        finished: BTreeMap<TaskKey, WorkerId>,
    },
    /// The state to restore was read. The attempt has these tasks.
    StateFound(Vec<TaskKey>),
    /// An earlier attempt committed the end of the job. Only the final output may still be unpublished.
    EndFound,
    /// The state to restore cannot be read, or does not fit.
    StateLost(Failure),
    /// The job has its slots, and every task its worker.
    Placed(BTreeMap<TaskKey, WorkerId>),
    /// The output of the restored checkpoint is published.
    Republished,
    /// A worker reports the state of a task.
    TaskChanged {
        /// Which task.
        task: TaskKey,
        /// Who reports.
        worker: WorkerId,
        /// Its new state.
        state: TaskState,
        /// Why, for [`TaskState::Failed`] and for a [`TaskState::Canceled`] that was not ordered.
        failure: Failure,
    },
    /// A worker is lost, with all its tasks.
    WorkerLost {
        /// The worker.
        worker: WorkerId,
        /// What to tell the user.
        failure: Failure,
    },
    /// The attempt has failed for another reason: too many failed checkpoints, an end that cannot be
    /// committed.
    Broken(Failure),
    /// The tasks that were to be deployed have not been sent, so no worker will report their end.
    NotDeployed(Failure),
    /// Some regions restart, while the job stays in [`Stage::Running`].
    Regions(RegionEvent),
    /// A user cancels the job.
    CancelRequested,
    /// A user has given up the final output, and that order is durable.
    EndAbandoned,
    /// The coordinator shuts down. The job does not end.
    SuspendRequested,
    /// Another coordinator leads now, and owns the job and its tasks.
    Deposed,
    /// The tasks are deployed again from the last checkpoint, without a pause: at another parallelism, or
    /// because their sources have ended for a savepoint that then failed.
    RedeployRequested,
    /// The end of the job is durable.
    EndCommitted,
    /// The final output of all sinks is published.
    Published,
    /// The output of a sink cannot be published.
    PublishFailed(Failure),
    /// The uncommitted output is removed.
    Discarded,
    /// The stage has timed out, or the pause before a restart is over.
    Expired(Failure),
}

/// The time of an event, and a random number for the decision.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct EventContext {
    /// Monotonic time.
    pub now: Duration,
    /// Uniform in `[0, 1)`, for the jitter of a restart.
    pub draw: f64,
}

/// What the master has to do after an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Read the state to restore; answered by `StateFound`, `EndFound` or `StateLost`.
    Recover,
    /// Ask for slots.
    RequestSlots,
    /// Publish the output of the restored checkpoint; answered by `Republished` or `PublishFailed`.
    Republish,
    /// Send every task to its worker; `NotDeployed` if that is not possible.
    Deploy,
    /// Start all tasks.
    Start,
    /// Cancel all tasks on all workers.
    CancelTasks,
    /// Release the slots, or withdraw the request for them.
    ReleaseSlots,
    /// Commit the end of the job; answered by `EndCommitted` or `Broken`.
    CommitEnd,
    /// Publish the final output; answered by `Published` or `PublishFailed`.
    Publish,
    /// Remove uncommitted output; answered by `Discarded`.
    Discard,
    /// The job has ended: archive it.
    End,
}

/// What an event leads to.
#[derive(Debug, Default)]
pub struct Reaction {
    /// Whether the event had an effect. A stale or impossible report has none.
    pub is_accepted: bool,
    /// Actions, in order.
    pub actions: Vec<Action>,
    /// Tasks whose state changed.
    pub changed: Vec<TaskKey>,
}

/// Why an attempt ends, and what follows.
#[derive(Clone, Debug)]
enum Ending {
    Canceled,
    Failed(Failure),
    Suspended,
    /// Another attempt, after this pause.
    Restart(Duration),
}

#[derive(Clone, Debug)]
struct Task {
    state: TaskState,
    worker: Option<WorkerId>,
}

/// Why the master of a job starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartReason {
    /// The job was just accepted.
    New,
    /// An earlier coordinator ran the job.
    Recovered,
    /// An earlier master of this coordinator ran the job, and panicked.
    MasterPanicked,
    /// The end of the job is committed: only the final output is still to be published.
    EndCommitted,
}

/// The state machine of one job.
#[derive(Debug)]
pub struct Lifecycle {
    stage: Stage,
    ending: Option<Ending>,
    restarts: Restarts,
    restart_count: u32,
    restart_cause: Option<Failure>,
    has_earlier_attempts: bool,
    /// The job is canceled as soon as its last checkpoint is read. A cancel that came earlier once removed
    /// output which that checkpoint had committed.
    is_cancel_awaited: bool,
    is_end_durable: bool,
    /// Whether the last checkpoint of earlier masters was read.
    knows_state: bool,
    tasks: BTreeMap<TaskKey, Task>,
    state_count: [usize; TaskState::COUNT],
    /// Tasks of regions that restart, until they are placed again. Their end is no further failure.
    stopped: BTreeSet<TaskKey>,
    /// The pause before they are.
    region_pause: Duration,
}

impl Lifecycle {
    /// The state machine of a job whose master starts for this reason.
    pub fn new(start_reason: StartReason, restarts: Restarts) -> Self {
        Lifecycle {
            stage: Stage::Accepted,
            ending: None,
            restarts,
            restart_count: 0,
            restart_cause: None,
            has_earlier_attempts: start_reason != StartReason::New,
            is_cancel_awaited: false,
            is_end_durable: start_reason == StartReason::EndCommitted,
            knows_state: start_reason == StartReason::New,
            tasks: BTreeMap::new(),
            state_count: [0; TaskState::COUNT],
            stopped: BTreeSet::new(),
            region_pause: Duration::ZERO,
        }
    }

    /// The state of the job, as users see it.
    pub fn state(&self) -> JobState {
        match (self.stage, &self.ending) {
            (Stage::Over, None) => JobState::Finished,
            (Stage::Over, Some(Ending::Failed(_))) => JobState::Failed,
            (Stage::Over, Some(Ending::Canceled)) => JobState::Canceled,
            (Stage::Over | Stage::Stopping | Stage::Discarding, Some(Ending::Suspended)) => {
                JobState::Suspended
            }
            (Stage::Over, Some(Ending::Restart(_))) => JobState::Failed,
            (Stage::Stopping | Stage::BackingOff, Some(Ending::Restart(_))) => JobState::Restarting,
            (Stage::Stopping | Stage::BackingOff | Stage::Discarding, Some(Ending::Failed(_))) => {
                JobState::Failing
            }
            (Stage::Stopping | Stage::BackingOff | Stage::Discarding, _) => JobState::Cancelling,
            (Stage::Running | Stage::Committing | Stage::Publishing, _) => JobState::Running,
            (Stage::Accepted, _) => JobState::Initializing,
            _ if self.has_earlier_attempts => JobState::Restarting,
            _ => JobState::Created,
        }
    }

    /// The present stage.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// The failure that ended the job.
    pub fn failure(&self) -> Option<&Failure> {
        match &self.ending {
            Some(Ending::Failed(failure)) => Some(failure),
            _ => None,
        }
    }

    /// Restarts after failures, since the master started.
    pub fn restart_count(&self) -> u32 {
        self.restart_count
    }

    /// Whether the job is FAILED with its end committed: its output can still be published.
    pub fn has_unpublished_end(&self) -> bool {
        self.stage == Stage::Over && self.is_end_durable && self.failure().is_some()
    }

    /// The last failure that led to a restart.
    pub fn restart_cause(&self) -> Option<&Failure> {
        self.restart_cause.as_ref()
    }

    /// Whether there was an attempt before the present one.
    pub fn has_earlier_attempts(&self) -> bool {
        self.has_earlier_attempts
    }

    /// The pause before the next attempt, or before regions restart.
    pub fn pause(&self) -> Duration {
        match &self.ending {
            Some(Ending::Restart(pause)) => *pause,
            None if !self.stopped.is_empty() => self.region_pause,
            _ => Duration::ZERO,
        }
    }

    /// State of a task; `None` when the job has no such task.
    pub fn task_state(&self, task: TaskKey) -> Option<TaskState> {
        self.tasks.get(&task).map(|task| task.state)
    }

    /// All tasks and their states.
    pub fn tasks(&self) -> impl Iterator<Item = (TaskKey, TaskState)> + '_ {
        self.tasks.iter().map(|(key, task)| (*key, task.state))
    }

    /// Whether a report of `worker` about a task is plausible: the task is on that worker, and can reach this
    /// state from its present one.
    pub fn admits(&self, task: TaskKey, worker: &WorkerId, state: TaskState) -> bool {
        let needs_start = matches!(state, TaskState::Running | TaskState::Finished);
        let is_premature = needs_start && self.stage < Stage::Starting;
        let fits = |task: &Task| task.worker.as_ref() == Some(worker) && task.state.may_become(state);
        !is_premature && self.tasks.get(&task).is_some_and(fits)
    }

    /// How many tasks are in `state`.
    pub fn count(&self, state: TaskState) -> usize {
        self.state_count[state as usize]
    }

    /// How many tasks there are.
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// The end of the job is being written. It may be on disk already, so from now on it counts as durable.
    pub fn end_is_recorded(&mut self) {
        self.is_end_durable = true;
    }

    /// Takes an event and decides.
    pub fn on(&mut self, event: Event, moment: EventContext) -> Reaction {
        let mut reaction = Reaction::default();
        if self.stage == Stage::Over {
            return reaction;
        }
        let r = &mut reaction;
        let is_accepted = match event {
            Event::Begun => self.step(Stage::Accepted, Stage::Recovering, &[Action::Recover], r),
            Event::FoundRunning(placement) => self.found_running(placement, r),
            Event::Adopted { running, finished } => self.adopted(running, finished, r),
            Event::EndFound => self.end_is_durable(Stage::Recovering, r),
            // The only thing left is to publish the final output.
            Event::StateFound(_) | Event::StateLost(_) if self.is_end_durable => false,
            Event::StateFound(tasks) => self.state_found(tasks, r),
            Event::StateLost(failure) => self.stage == Stage::Recovering && self.fail(failure, moment, r),
            Event::Placed(placement) => self.place(placement, r),
            Event::Republished => self.republished(r),
            Event::TaskChanged { task, worker, state, failure } => {
                self.task_changed((task, worker), state, (failure, moment), r)
            }
            Event::WorkerLost { worker, failure } => self.worker_lost(&worker, (failure, moment), r),
            // What was committed is not known yet, and may still have to be published. A job that killed its
            // workers was once ended here, and its last checkpoint was never published.
            Event::Broken(_) if self.stage == Stage::Recovering => false,
            Event::Broken(failure) => self.fail(failure, moment, r),
            Event::NotDeployed(failure) => self.not_deployed(failure, moment, r),
            Event::Regions(event) => self.on_regions(event, moment, r),
            Event::CancelRequested => self.end_by(Ending::Canceled, r),
            Event::EndAbandoned => self.end_abandoned(r),
            Event::SuspendRequested => self.suspend(r),
            Event::Deposed => self.deposed(r),
            Event::RedeployRequested => self.redeploy(r),
            Event::EndCommitted => self.end_is_durable(Stage::Committing, r),
            Event::Published => self.stage == Stage::Publishing && self.over(r),
            Event::PublishFailed(failure) => self.publish_failed(failure, moment, r),
            Event::Discarded => self.stage == Stage::Discarding && self.over(r),
            Event::Expired(failure) => self.expired(failure, moment, r),
        };
        reaction.is_accepted = is_accepted;
        self.advance(&mut reaction);
        reaction
    }

    fn step(&mut self, from: Stage, to: Stage, actions: &[Action], reaction: &mut Reaction) -> bool {
        if self.stage != from {
            return false;
        }
        self.stage = to;
        reaction.actions.extend(actions);
        true
    }

    fn end_is_durable(&mut self, from: Stage, reaction: &mut Reaction) -> bool {
        let is_durable = self.step(from, Stage::Publishing, &[Action::Publish], reaction);
        self.is_end_durable |= is_durable;
        self.knows_state |= is_durable;
        self.is_cancel_awaited &= !is_durable;
        is_durable
    }

    /// Tasks without a master hold slots, and write output. They are stopped before anything else happens.
    fn found_running(&mut self, placement: BTreeMap<TaskKey, WorkerId>, reaction: &mut Reaction) -> bool {
        if self.stage != Stage::Accepted {
            return false;
        }
        self.take_over(placement, TaskState::Running, reaction);
        self.end_attempt(Ending::Restart(Duration::ZERO), reaction);
        true
    }

    /// Adopts the tasks of an earlier coordinator. The job does not restart.
    fn adopted(
        &mut self,
        running: BTreeMap<TaskKey, WorkerId>,
        finished: BTreeMap<TaskKey, WorkerId>,
        reaction: &mut Reaction,
    ) -> bool {
        if self.stage != Stage::Accepted {
            return false;
        }
        self.knows_state = true;
        self.take_over(running, TaskState::Running, reaction);
        self.take_over(finished, TaskState::Finished, reaction);
        if self.is_cancel_awaited {
            self.cancel_awaited(reaction);
        }
        true
    }

    fn take_over(&mut self, tasks: BTreeMap<TaskKey, WorkerId>, state: TaskState, reaction: &mut Reaction) {
        self.stage = Stage::Running;
        self.state_count[state as usize] += tasks.len();
        reaction.changed.extend(tasks.keys());
        self.tasks
            .extend(tasks.into_iter().map(|(task, worker)| (task, Task { state, worker: Some(worker) })));
    }

    fn state_found(&mut self, tasks: Vec<TaskKey>, reaction: &mut Reaction) -> bool {
        let actions: &[Action] = if self.is_cancel_awaited { &[] } else { &[Action::RequestSlots] };
        if !self.step(Stage::Recovering, Stage::WaitingForSlots, actions, reaction) {
            return false;
        }
        self.knows_state = true;
        reaction.changed.extend(&tasks);
        let created = |task| (task, Task { state: TaskState::Created, worker: None });
        self.tasks = tasks.into_iter().map(created).collect();
        self.state_count = [0; TaskState::COUNT];
        self.state_count[TaskState::Created as usize] = self.tasks.len();
        if self.is_cancel_awaited {
            self.cancel_awaited(reaction);
        }
        true
    }

    fn cancel_awaited(&mut self, reaction: &mut Reaction) -> bool {
        self.is_cancel_awaited = false;
        self.end_attempt(Ending::Canceled, reaction);
        true
    }

    fn place(&mut self, placement: BTreeMap<TaskKey, WorkerId>, reaction: &mut Reaction) -> bool {
        if !self.step(Stage::WaitingForSlots, Stage::Republishing, &[Action::Republish], reaction) {
            return false;
        }
        for (task, worker) in placement {
            if let Some(known) = self.tasks.get_mut(&task) {
                known.worker = Some(worker);
                self.set(task, TaskState::Scheduled, reaction);
            }
        }
        true
    }

    fn republished(&mut self, reaction: &mut Reaction) -> bool {
        if !self.step(Stage::Republishing, Stage::Deploying, &[Action::Deploy], reaction) {
            return false;
        }
        let tasks: Vec<TaskKey> = self.tasks.keys().copied().collect();
        tasks.into_iter().for_each(|task| self.set(task, TaskState::Deploying, reaction));
        true
    }

    fn not_deployed(&mut self, failure: Failure, moment: EventContext, reaction: &mut Reaction) -> bool {
        let unsent = self.tasks.iter().filter(|(_, task)| task.state == TaskState::Deploying);
        let unsent: Vec<TaskKey> = unsent.map(|(key, _)| *key).collect();
        unsent.iter().for_each(|task| self.set(*task, TaskState::Canceled, reaction));
        !unsent.is_empty() && self.fail(failure, moment, reaction)
    }

    fn task_changed(
        &mut self,
        (key, worker): (TaskKey, WorkerId),
        state: TaskState,
        (failure, moment): (Failure, EventContext),
        reaction: &mut Reaction,
    ) -> bool {
        if !self.admits(key, &worker, state) {
            return false;
        }
        let Some(task) = self.tasks.get(&key) else { return false };
        let was_ordered = task.state == TaskState::Canceling;
        self.set(key, state, reaction);
        let has_failed = state == TaskState::Failed || (state == TaskState::Canceled && !was_ordered);
        if has_failed && !self.stopped.contains(&key) {
            self.fail(failure, moment, reaction);
        }
        true
    }

    fn worker_lost(
        &mut self,
        worker: &WorkerId,
        (failure, moment): (Failure, EventContext),
        reaction: &mut Reaction,
    ) -> bool {
        let is_lost = |task: &Task| task.worker.as_ref() == Some(worker) && !task.state.is_final();
        let lost: Vec<(TaskKey, TaskState)> = self
            .tasks
            .iter()
            .filter(|(_, task)| is_lost(task))
            .map(|(key, task)| (*key, task.state))
            .collect();
        for (task, state) in &lost {
            let next = if *state == TaskState::Canceling { TaskState::Canceled } else { TaskState::Failed };
            self.set(*task, next, reaction);
        }
        if lost.iter().any(|(task, _)| !self.stopped.contains(task)) {
            self.fail(failure, moment, reaction);
        }
        !lost.is_empty()
    }

    /// The attempt has failed: the restart strategy decides. A failure of an attempt that is already being
    /// stopped changes nothing.
    fn fail(&mut self, failure: Failure, moment: EventContext, reaction: &mut Reaction) -> bool {
        if self.ending.is_some()
            || self.is_end_durable
            || !(Stage::Recovering..=Stage::Committing).contains(&self.stage)
        {
            return false;
        }
        if self.is_cancel_awaited {
            return self.cancel_awaited(reaction);
        }
        let ending = self.judge(failure, moment);
        self.end_attempt(ending, reaction);
        true
    }

    fn judge(&mut self, failure: Failure, moment: EventContext) -> Ending {
        let verdict = match failure.code.as_str() {
            _ if !may_heal(&failure) => RestartDecision::GiveUp,
            // A task that exchanges data with the lost worker often notices first.
            "worker-lost" | "exchange-lost" => self.restarts.lost(moment.now, moment.draw),
            _ => self.restarts.failed(moment.now, moment.draw),
        };
        match verdict {
            RestartDecision::GiveUp => Ending::Failed(failure),
            RestartDecision::Restart(pause) => {
                self.restart_count = self.restart_count.saturating_add(1);
                self.restart_cause = Some(failure);
                Ending::Restart(pause)
            }
        }
    }

    /// Ends the job, or suspends it. This can replace a restart, but no other end. A committed end is not
    /// taken back.
    fn end_by(&mut self, ending: Ending, reaction: &mut Reaction) -> bool {
        let is_cancel = matches!(ending, Ending::Canceled);
        let is_state_read = match &self.ending {
            None => !matches!(self.stage, Stage::Accepted | Stage::Recovering),
            Some(_) => self.knows_state,
        };
        match (&self.ending, self.stage) {
            (None, Stage::Publishing) if is_cancel && planted(planted::CANCEL_TAKES_END_BACK) => {
                self.is_end_durable = false;
                self.end_attempt(ending, reaction);
                true
            }
            (_, Stage::Publishing | Stage::Over) => false,
            _ if is_cancel && self.is_end_durable => false,
            // A cancel may still come while the savepoint of a stop is written, which can take minutes.
            (_, Stage::Committing) if !is_cancel => false,
            // What the last checkpoint has committed must not be discarded, so it has to be read first.
            (None | Some(Ending::Restart(_)), _) if is_cancel && !is_state_read => {
                self.is_cancel_awaited = true;
                true
            }
            (None, _) => {
                self.end_attempt(ending, reaction);
                true
            }
            (Some(Ending::Restart(_)), Stage::Stopping) => {
                self.ending = Some(ending);
                true
            }
            (Some(Ending::Restart(_)), Stage::BackingOff) => {
                self.ending = Some(ending);
                self.stage = Stage::Stopping;
                true
            }
            // The job is already ending for good.
            _ => false,
        }
    }

    /// Running tasks keep running for the lease of their workers, so that the next coordinator can adopt
    /// them.
    fn suspend(&mut self, reaction: &mut Reaction) -> bool {
        match (&self.ending, self.stage) {
            (None, Stage::Deploying | Stage::Starting | Stage::Running) => self.deposed(reaction),
            _ => self.end_by(Ending::Suspended, reaction),
        }
    }

    /// Stops, publishes and discards nothing: the new leader decides. The slots are not released, because
    /// tasks run in them: a worker that waits to end would do so, and a job that waits would get them.
    fn deposed(&mut self, reaction: &mut Reaction) -> bool {
        self.ending = Some(Ending::Suspended);
        self.over(reaction)
    }

    /// The job is canceled as a successor would do it: it reads the last checkpoint first, because what that
    /// references must not be removed. The new attempt also cancels publications that hang.
    fn end_abandoned(&mut self, reaction: &mut Reaction) -> bool {
        if !self.is_end_durable {
            return false;
        }
        (self.is_end_durable, self.knows_state, self.is_cancel_awaited) = (false, false, true);
        (self.ending, self.has_earlier_attempts) = (None, true);
        self.stage = Stage::Recovering;
        reaction.actions.push(Action::Recover);
        true
    }

    fn redeploy(&mut self, reaction: &mut Reaction) -> bool {
        let is_time = matches!(self.stage, Stage::Running | Stage::Committing)
            && self.ending.is_none()
            && !self.is_end_durable;
        if is_time {
            self.end_attempt(Ending::Restart(Duration::ZERO), reaction);
        }
        is_time
    }

    fn end_attempt(&mut self, ending: Ending, reaction: &mut Reaction) {
        self.ending = Some(ending);
        self.stopped.clear();
        let was_deployed = (Stage::Deploying..=Stage::Committing).contains(&self.stage);
        self.stage = Stage::Stopping;
        let live: Vec<TaskKey> =
            self.tasks.iter().filter(|(_, task)| !task.state.is_final()).map(|(key, _)| *key).collect();
        for task in live {
            self.set(task, if was_deployed { TaskState::Canceling } else { TaskState::Canceled }, reaction);
        }
        if was_deployed {
            reaction.actions.push(Action::CancelTasks);
        }
    }

    fn publish_failed(&mut self, failure: Failure, moment: EventContext, reaction: &mut Reaction) -> bool {
        if self.stage != Stage::Publishing {
            return self.fail(failure, moment, reaction);
        }
        // All tasks have finished and the end is durable, so nothing is stopped or discarded. Either the
        // output is published again after a pause, or the job is FAILED and its end stays in the metadata.
        match self.judge(failure, moment) {
            Ending::Failed(failure) => {
                self.ending = Some(Ending::Failed(failure));
                self.over(reaction)
            }
            ending => {
                self.ending = Some(ending);
                self.stage = Stage::BackingOff;
                true
            }
        }
    }

    fn expired(&mut self, failure: Failure, moment: EventContext, reaction: &mut Reaction) -> bool {
        match self.stage {
            Stage::WaitingForSlots | Stage::Republishing | Stage::Deploying | Stage::Starting => {
                self.fail(failure, moment, reaction)
            }
            Stage::Publishing => self.publish_failed(failure, moment, reaction),
            Stage::Stopping => {
                let live: Vec<TaskKey> = self
                    .tasks
                    .iter()
                    .filter(|(_, task)| !task.state.is_final())
                    .map(|(key, _)| *key)
                    .collect();
                live.into_iter().for_each(|task| self.set(task, TaskState::Canceled, reaction));
                true
            }
            Stage::BackingOff => {
                self.ending = None;
                self.has_earlier_attempts = true;
                self.step(Stage::BackingOff, Stage::Recovering, &[Action::Recover], reaction)
            }
            Stage::Discarding => self.over(reaction),
            Stage::Accepted | Stage::Recovering | Stage::Running | Stage::Committing | Stage::Over => false,
        }
    }

    fn over(&mut self, reaction: &mut Reaction) -> bool {
        self.stage = Stage::Over;
        reaction.actions.push(Action::End);
        true
    }

    /// Enters the next stage if the job no longer waits for anything in this one.
    fn advance(&mut self, reaction: &mut Reaction) {
        let all = self.tasks.len();
        if self.stage == Stage::Deploying && self.count(TaskState::Initializing) == all {
            self.stage = Stage::Starting;
            reaction.actions.push(Action::Start);
        }
        let finished = self.count(TaskState::Finished);
        if self.stage == Stage::Starting && self.count(TaskState::Running) + finished == all {
            self.stage = Stage::Running;
        }
        if self.stage == Stage::Running && finished == all {
            self.stage = Stage::Committing;
            reaction.actions.extend([Action::ReleaseSlots, Action::CommitEnd]);
        }
        let ended = finished + self.count(TaskState::Canceled) + self.count(TaskState::Failed);
        if self.stage == Stage::Stopping && ended == all {
            reaction.actions.push(Action::ReleaseSlots);
            match &self.ending {
                Some(Ending::Restart(_)) => self.stage = Stage::BackingOff,
                Some(Ending::Suspended) => {
                    self.over(reaction);
                }
                _ => {
                    assert!(!self.is_end_durable, "a durable end is never discarded");
                    self.stage = Stage::Discarding;
                    reaction.actions.push(Action::Discard);
                }
            }
        }
    }

    fn set(&mut self, key: TaskKey, state: TaskState, reaction: &mut Reaction) {
        if let Some(task) = self.tasks.get_mut(&key) {
            self.state_count[task.state as usize] -= 1;
            self.state_count[state as usize] += 1;
            task.state = state;
            reaction.changed.push(key);
        }
    }
}

#[cfg(test)]
mod tests;
