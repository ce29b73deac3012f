//! Restarts the regions that have lost a task, while the others run on. `recovery/regions.rs` says which, and
//! `docs/internals/protocols/regions.md` why output stays exact.
//!
//! ```text
//! failure -> stopping: the checkpoint is aborted, their tasks end, committed output is published, the pause
//!         -> placing: workers, splits and the number of the region attempt become durable
//!         -> starting: they restore the last checkpoint -> checkpoints begin again
//! ```
//! The attempt of the job stays the same. From every step it can end as a whole: nothing here changes what a
//! restart of all tasks goes on from.

use std::collections::BTreeSet;
use std::time::Duration;

use weir_core::WorkerId;
use weir_graph::config::FailoverStrategy;
use weir_proto::v1;

use super::Master;
use crate::checkpoint::failure::CheckpointFailure;
use crate::job::attempt::{Placement, addresses};
use crate::job::background::Continuation;
use crate::job::failure;
use crate::job::lifecycle::{Event, RegionEvent, Stage};
use crate::job::state::{JobState, TaskKey, TaskState};
use crate::meta::command::Command;
use crate::recovery::regions::{LastCut, Obstacle, Situation};
use crate::recovery::strategy::may_heal;
use crate::splits::kept;
use crate::timeline::{EventKind, event};
use crate::worker_link::WorkerLink;

/// Regions wait for a publication for at most so many of its timeouts. A sink that tries again and again says
/// that it is under way, and the job would be RUNNING without a checkpoint for as long.
const PUBLISH_TIMEOUTS_MAX: u32 = 10;

/// What the master knows for restarts of regions. It is forgotten whenever the job enters another stage.
#[derive(Debug, Default)]
pub(super) struct Failover {
    last_cut: LastCut,
    /// When a publication has last made progress, or its worker has said so.
    progress_at: Duration,
    /// Workers that the failures of this restart have spoken against already.
    blamed: BTreeSet<WorkerId>,
    step: Option<Step>,
}

#[derive(Debug)]
enum Step {
    Stopping { pause_ends_at: Duration, wake_at: Duration },
    Placing { region_attempt: u32, placement: Placement },
    Starting { tasks: Vec<TaskKey>, deadline: Duration },
}

impl Failover {
    /// Whether regions restart. No checkpoint begins meanwhile, and requests for one wait.
    pub(super) fn is_under_way(&self) -> bool {
        self.step.is_some()
    }

    pub(super) fn cut_taken(&mut self, cut: LastCut) {
        self.last_cut = cut;
    }

    pub(super) fn publication_progressed(&mut self, now: Duration) {
        self.progress_at = now;
    }

    /// Regions that are starting may take until then.
    pub(super) fn extend_start(&mut self, until: Duration) {
        if let Some(Step::Starting { deadline, .. }) = &mut self.step {
            *deadline = until;
        }
    }

    /// Whether this is the first failure of the restart that speaks against the worker.
    pub(super) fn blame(&mut self, worker: &WorkerId) -> bool {
        self.blamed.insert(worker.clone())
    }

    /// Until when regions wait for committed output to be published.
    fn published_by(&self, pause_ends_at: Duration, timeout: Duration) -> Duration {
        let last = pause_ends_at + timeout * PUBLISH_TIMEOUTS_MAX;
        (pause_ends_at.max(self.progress_at) + timeout).min(last)
    }
}

impl Master {
    /// The token of the one run of a task that counts.
    pub(super) fn task_token(&self, task: TaskKey) -> v1::FencingToken {
        let restarted = self.ledger.next().placed.as_ref().and_then(|placed| placed.restarted.get(&task));
        v1::FencingToken { region_attempt: restarted.copied().unwrap_or(0), ..self.attempt.wire_token() }
    }

    /// Whether a message is of that run. The worker does not tell: one that was given up may come back, get
    /// the task again, and still have reports of the old one.
    pub(super) fn is_of_current_task(
        &self,
        token: Option<&v1::FencingToken>,
        task: Option<v1::TaskId>,
    ) -> bool {
        task.is_some_and(|task| token == Some(&self.task_token(task.into())))
    }

    /// A worker is lost, with its tasks and slots.
    pub(super) fn worker_lost(&mut self, link: &WorkerLink, failure: v1::Failure) {
        let worker = link.worker().clone();
        self.attempt.disconnect(link);
        if let Some(Step::Placing { placement, .. }) = &self.failover.step
            && placement.values().any(|next| *next == worker)
        {
            self.widen(&Obstacle::FailedAgain);
        }
        let running = self.lifecycle.tasks().filter(|(_, state)| !state.is_final()).map(|(task, _)| task);
        let lost = running.filter(|task| self.attempt.placement().get(task) == Some(&worker)).collect();
        self.fail_over(lost, failure.clone(), Event::WorkerLost { worker, failure });
    }

    /// Passes on an event by which the tasks in `failed` end, if any. It restarts the whole job, unless their
    /// regions are stopped before.
    pub(super) fn fail_over(&mut self, failed: BTreeSet<TaskKey>, cause: v1::Failure, news: Event) {
        let stopped = self.lifecycle.stopped();
        if self.lifecycle.stage() != Stage::Running
            || self.job.plan.options.failover == FailoverStrategy::Full
            || failed.is_subset(stopped)
        {
            return self.happened(news);
        }
        match self.situation().tasks_to_restart(&(&failed | stopped)) {
            Ok(tasks) => self.stop_regions(tasks, cause),
            Err(obstacle) if !stopped.is_empty() => self.widen(&obstacle),
            Err(Obstacle::AllFailed) => {}
            Err(obstacle) => {
                self.happened(news);
                return self.tell_obstacle(&obstacle);
            }
        }
        self.happened(news);
    }

    /// Committed output cannot be published. While regions are stopped, that belongs to their restart.
    pub(super) fn publication_failed(&mut self, failure: v1::Failure) {
        if !self.lifecycle.stopped().is_empty() && may_heal(&failure) {
            return self.widen(&Obstacle::NotPublished);
        }
        self.happened(Event::PublishFailed(failure));
    }

    fn situation(&self) -> Situation<'_> {
        Situation {
            plan: &self.job.plan,
            finished: self.attempt.finals().keys().copied().collect(),
            joint_operators: self.job.joint_operators(),
            last_cut: self.failover.last_cut,
            is_starting: matches!(self.failover.step, Some(Step::Placing { .. } | Step::Starting { .. })),
        }
    }

    fn stop_regions(&mut self, tasks: BTreeSet<TaskKey>, cause: v1::Failure) {
        let (more, now) = (&tasks - self.lifecycle.stopped(), self.now());
        self.happened(Event::Regions(RegionEvent::Failed(tasks, cause)));
        if self.lifecycle.stage() != Stage::Running {
            // The restart strategy has given up.
            return;
        }
        let pause_ends_at = now + self.lifecycle.pause();
        self.failover.step.get_or_insert(Step::Stopping { pause_ends_at, wake_at: pause_ends_at });
        for task in more {
            if let Some(link) = self.attempt.link_of(task) {
                link.cancel_task(self.task_token(task), task.into());
            }
        }
        // Also if these tasks have answered it: it would commit what their successors write again. A commit
        // that is being written is awaited, and decides where they go on.
        if !self.checkpointing.is_committing() {
            self.checkpoint_failed(CheckpointFailure::Interrupted);
        }
    }

    /// All tasks restart after all. It is the same restart, with the same pause.
    fn widen(&mut self, obstacle: &Obstacle) {
        let now = self.now();
        let pause = match self.failover.step {
            Some(Step::Stopping { pause_ends_at, .. }) => pause_ends_at.saturating_sub(now),
            _ => Duration::ZERO,
        };
        self.happened(Event::Regions(RegionEvent::Widened(pause)));
        self.tell_obstacle(obstacle);
    }

    fn tell_obstacle(&mut self, obstacle: &Obstacle) {
        if self.lifecycle.state() == JobState::Restarting {
            tracing::info!(%obstacle, "all regions restart");
            self.tell(event(EventKind::FullRestart, format!("no task runs on: {obstacle}")));
        }
    }

    /// When [`Master::regions_tick`] has something to do, unless something happens before.
    pub(super) fn regions_wake(&self) -> Option<Duration> {
        match self.failover.step.as_ref()? {
            Step::Stopping { wake_at, .. } => Some(*wake_at),
            Step::Placing { .. } => None,
            Step::Starting { deadline, .. } => Some(*deadline),
        }
    }

    /// Takes the next step, if nothing is awaited any more.
    pub(super) fn regions_tick(&mut self) {
        let now = self.now();
        match &self.failover.step {
            None | Some(Step::Placing { .. }) => {}
            &Some(Step::Stopping { pause_ends_at, .. }) => match self.awaited_until(pause_ends_at, now) {
                Ok(Some(wake_at)) => self.failover.step = Some(Step::Stopping { pause_ends_at, wake_at }),
                Ok(None) => match self.find_slots() {
                    Ok(placement) => self.place_regions(placement),
                    Err(obstacle) => self.widen(&obstacle),
                },
                Err(obstacle) => self.widen(&obstacle),
            },
            Some(Step::Starting { tasks, deadline }) => {
                let states = tasks.iter().filter_map(|task| self.lifecycle.task_state(*task));
                let ready =
                    states.filter(|state| matches!(state, TaskState::Running | TaskState::Finished)).count();
                if ready == tasks.len() {
                    self.failover.step = None;
                    self.tell_restored(now);
                    self.tell_running(now);
                } else if *deadline <= now {
                    let waited = self.context.timeouts.deploy;
                    let cause = failure::deploy_timeout(ready, tasks.len(), waited, self.wall_unix_us());
                    self.happened(Event::Broken(cause));
                }
            }
        }
    }

    /// Until when the regions wait at most; `None` if they can be placed.
    fn awaited_until(&self, pause_ends_at: Duration, now: Duration) -> Result<Option<Duration>, Obstacle> {
        let states = || self.lifecycle.stopped().iter().filter_map(|task| self.lifecycle.task_state(*task));
        if states().any(|state| state == TaskState::Finished) {
            return Err(Obstacle::Finished);
        }
        if now < pause_ends_at {
            return Ok(Some(pause_ends_at));
        }
        // The next event tells of it, and there may be more to restart.
        let is_loss_due = self.attempt.links().any(|link| link.lost().is_cancelled());
        let (deadline, obstacle) = if is_loss_due || !states().all(TaskState::is_final) {
            (pause_ends_at + self.context.timeouts.cancel, Obstacle::NotStopped)
        } else if self.checkpointing.current().is_some() || !self.publishing.outbox().is_empty() {
            // A task repeats its output in every checkpoint until it is published. Its successor does not.
            (self.failover.published_by(pause_ends_at, self.context.timeouts.publish), Obstacle::NotPublished)
        } else {
            return Ok(None);
        };
        if now < deadline { Ok(Some(deadline)) } else { Err(obstacle) }
    }

    /// A task stays in its slot, where copies of its state are. Free slots replace those that are lost.
    fn find_slots(&mut self) -> Result<Placement, Obstacle> {
        let mut placement = self.attempt.placement().clone();
        placement.retain(|task, _| self.lifecycle.stopped().contains(task));
        let (mut placement, lost): (Placement, Placement) =
            placement.into_iter().partition(|(task, _)| self.attempt.link_of(*task).is_some());
        if !placement.values().all(|worker| self.context.cluster.is_open(worker)) {
            return Err(Obstacle::WorkerClosed);
        }
        // Not for a drain that waits for room: the job would give up its slots, and get none.
        if self.context.cluster.has_to_move(self.id) {
            return Err(Obstacle::WorkerEmptied);
        }
        let slots: BTreeSet<_> = lost.keys().map(|task| task.subtask).collect();
        let workers = lost.values().cloned().collect();
        let links = self.context.cluster.standby_slots(self.id, &workers, slots.len() as u32)?;
        for (slot, link) in slots.into_iter().zip(links) {
            let tasks = lost.keys().filter(|task| task.subtask == slot);
            placement.extend(tasks.map(|task| (*task, link.worker().clone())));
            self.background.watch(&link);
            self.attempt.connect(link);
        }
        Ok(placement)
    }

    fn place_regions(&mut self, placement: Placement) {
        let (attempt, stopped) = ((&self.job.plan, self.attempt.token()), self.lifecycle.stopped());
        self.restore.assign_regions(attempt, stopped, self.discovery.splits_mut());
        self.record.lock().set_restored(self.restore.checkpoint().0);
        let splits = match kept::encode(self.discovery.splits(), &self.job.plan) {
            Ok(splits) => splits,
            Err(error) => return self.broken(&error),
        };
        let addresses = addresses(self.attempt.links());
        let region_attempt = self.ledger.next().attempt.saturating_add(1);
        self.failover.step = Some(Step::Placing { region_attempt, placement: placement.clone() });
        let placed = Command::RegionsPlaced { region_attempt, placement, addresses, splits };
        self.persist(Some(Continuation::RegionsPlaced(region_attempt)), placed);
    }

    /// The placement of a region attempt is durable: deploys its tasks, unless the attempt has ended.
    pub(super) fn regions_placed(&mut self, number: u32) {
        let placement = match &self.failover.step {
            Some(Step::Placing { region_attempt, placement }) if *region_attempt == number => {
                placement.clone()
            }
            _ => return,
        };
        let deadline = self.now() + self.context.timeouts.deploy;
        self.failover.step = Some(Step::Starting { tasks: placement.keys().copied().collect(), deadline });
        self.failover.last_cut = LastCut::Restored;
        self.failover.blamed.clear();
        self.attempt.assign(&placement);
        for (task, worker) in &placement {
            let mut record = self.record.lock();
            record.begin_task(*task);
            record.place(*task, worker.clone());
        }
        tracing::info!(region_attempt = number, tasks = placement.len(), "regions restart; others run on");
        self.poison.attempt_begins(false);
        self.budget_goes_on();
        self.tell_scheduled(&placement);
        self.happened(Event::Regions(RegionEvent::Placed(placement.clone())));
        self.deploy(&placement, &v1::FencingToken { region_attempt: number, ..self.attempt.wire_token() });
        // They have no channels to other workers, so none has to wait for another.
        let workers: BTreeSet<&WorkerId> = placement.values().collect();
        for link in workers.into_iter().filter_map(|worker| self.attempt.link(worker)) {
            link.start(self.attempt.wire_token());
        }
        self.stop_again();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_a_publication_lets_regions_wait_longer_but_not_for_ever() {
        let until = |progress_at| {
            let failover = Failover { progress_at: Duration::from_secs(progress_at), ..Failover::default() };
            failover.published_by(Duration::from_secs(5), Duration::from_secs(60)).as_secs()
        };
        assert_eq!([until(0), until(100), until(600)], [65, 160, 605]);
    }
}
