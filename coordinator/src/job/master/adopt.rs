//! Adoption: a restarted coordinator continues with the tasks that the one before it has placed. The job does
//! not restart.
//!
//! ```text
//! durable placement -> all workers register again and report their tasks -> adopted: the job stays RUNNING
//!                 \-> a worker is lost, or does not register in time, or a task is missing
//!                      -> the other tasks are stopped, and the job restarts from its last checkpoint
//! ```
//! Tasks keep running for the lease of their workers, so a coordinator that returns within the lease finds
//! them. Messages between them and the earlier coordinator (triggers, answers, confirmations) are lost. So
//! the checkpoint that was in progress is aborted, and the output of the last one is published again.
//!
//! The successor of a master that has panicked looks for the tasks in the same way, only to stop them: the
//! reports in the mailbox of that master are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};
use weir_checkpoint::{CheckpointError, TaskState as KeptState};
use weir_core::error::report;
use weir_core::fail_point::{self, reached};
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, FencingToken, RetryHint, WorkerId};
use weir_proto::convert::{token_from_proto, token_to_proto};
use weir_proto::v1;

use super::Master;
use super::events::tasks;
use crate::job::background::BackgroundResult;
use crate::job::discovery::Splits;
use crate::job::lifecycle::{Event, StartReason};
use crate::job::state::{TaskKey, TaskState, reported_state};
use crate::job::submit::RestorePoint;
use crate::meta::{AcceptedOrder, PlacedAttempt};
use crate::recovery::adoption_check::{AdoptionCheck, AdoptionState};
use crate::schedule::assign;
use crate::splits::kept;
use crate::worker_link::WorkerLink;

/// Pause before another try to read the last checkpoint.
const READ_PAUSE: Duration = Duration::from_secs(1);

/// A worker that has registered, and what it reported about its tasks.
struct FoundWorker {
    link: WorkerLink,
    /// The last report of each task.
    reports: BTreeMap<TaskKey, v1::TaskStateChanged>,
}

/// The search for the tasks of an earlier coordinator.
pub(super) struct TaskSearch {
    placed: PlacedAttempt,
    adoption_check: AdoptionCheck,
    found: BTreeMap<WorkerId, FoundWorker>,
    is_state_read: bool,
    /// Why the search ends as soon as all workers have registered or are lost.
    hopeless: Option<String>,
    /// Ends the background watches together with the search.
    _watches: DropGuard,
}

impl Master {
    /// Starts to look for the tasks of an earlier master; `false` if there are none.
    pub(super) fn look_for_tasks(&mut self) -> bool {
        let has_panicked = self.start_reason == StartReason::MasterPanicked;
        let may_run =
            self.start_reason == StartReason::Recovered || has_panicked && !planted(planted::ORPHANS_RUN_ON);
        // After the end no task runs, also when a user has given it up.
        if !may_run || self.ledger.durable().abandoned_end.is_some() {
            return false;
        }
        let Some(placed) = self.ledger.durable().placed.clone() else { return false };
        // Listed again, a source that starts at its latest position would skip what has come since. After a
        // checkpoint, these splits may have positions from it. The adoption reports damaged ones.
        if self.ledger.durable().retained.is_empty()
            && let Ok(splits) = kept::decode(&placed.splits)
        {
            self.job.add_listed(splits.into_iter().map(|(uid, of)| (uid, of.open)).collect());
        }
        // Also tasks that cannot be adopted are looked for: they have to end before the next attempt begins.
        let hopeless = match has_panicked {
            true => Some("their master has panicked"),
            false => (!self.can_be_adopted(&placed)).then_some("the tasks were about to end"),
        };
        let unfinished = placed.placement.iter().filter(|(task, _)| !placed.finished.contains_key(task));
        let adoption_check = AdoptionCheck::new(unfinished);
        tracing::info!(attempt = %placed.token.attempt, "looks for running tasks");
        // The attempt keeps its token, because its objects, hidden output and reports are named by it.
        self.attempt.set_token(placed.token);
        self.search = Some(TaskSearch {
            _watches: self.watch_awaited(&placed, &adoption_check),
            placed,
            adoption_check,
            found: BTreeMap::new(),
            is_state_read: false,
            hopeless: hopeless.map(str::to_owned),
        });
        if has_panicked {
            self.tell_beginning();
            self.show_last_placement();
            self.find_registered_workers();
        }
        match self.read_last_state() {
            _ if hopeless.is_some() => self.search_progressed(),
            Some(reading) => {
                self.background.run(async move { BackgroundResult::AdoptedStateRead(reading.await) })
            }
            None => self.adopted_state_read(Ok(None)),
        }
        true
    }

    /// Watches for the end of the processes of the awaited workers, and for the end of their leases, until
    /// the guard is dropped.
    fn watch_awaited(&self, placed: &PlacedAttempt, adoption_check: &AdoptionCheck) -> DropGuard {
        let search_is_over = CancellationToken::new();
        for worker in adoption_check.awaited() {
            let Some(address) = placed.addresses.get(worker).cloned() else { continue };
            let (worker, probes) = (worker.clone(), self.context.probes.clone());
            let jobs_live = self.context.jobs_live.clone();
            self.watch_in_background(&search_is_over, async move {
                // Registrations of workers are handled only then.
                jobs_live.cancelled().await;
                probes.shared(&worker, &address).await;
                BackgroundResult::TasksMissing(Some(worker))
            });
        }
        let (jobs_live, clock) = (self.context.jobs_live.clone(), Arc::clone(&self.context.clock));
        let timeout = self.context.cluster.heartbeat_timeout();
        self.watch_in_background(&search_is_over, async move {
            // Registrations of workers are handled only then.
            jobs_live.cancelled().await;
            reached(fail_point::ADOPTING).await;
            clock.sleep(timeout).await;
            BackgroundResult::TasksMissing(None)
        });
        search_is_over.drop_guard()
    }

    /// Workers that have a session have told the earlier master what they run, and do not say it again. All
    /// their tasks count as running.
    fn find_registered_workers(&mut self) {
        let Some(TaskSearch { placed, adoption_check, .. }) = &self.search else { return };
        // So that this master hears of every later session, also of one without tasks.
        self.context.cluster.expect_slots(self.id, assign::slots_taken(&placed.placement));
        let running = |task: &TaskKey| v1::TaskStateChanged {
            token: Some(self.task_token(*task)),
            task: Some((*task).into()),
            state: v1::TaskState::Running.into(),
            ..v1::TaskStateChanged::default()
        };
        let links = adoption_check.awaited().filter_map(|worker| self.context.cluster.session_of(worker));
        let found = links.map(|link| (adoption_check.tasks_of(link.worker()).map(running).collect(), link));
        for (reports, link) in found.collect::<Vec<_>>() {
            self.worker_attached(link, reports);
        }
    }

    /// Whether another coordinator can adopt the attempt. It cannot if the sources were told to end after a
    /// savepoint that this coordinator does not know, or if the attempt only processes in-flight data.
    fn can_be_adopted(&self, placed: &PlacedAttempt) -> bool {
        let is_planned = assign::tasks(&self.job.plan).eq(placed.placement.keys().copied());
        !placed.is_ending && placed.graph.is_none() && is_planned
    }

    fn watch_in_background(
        &self,
        search_is_over: &CancellationToken,
        watch: impl Future<Output = BackgroundResult> + Send + 'static,
    ) {
        let over = search_is_over.clone().cancelled_owned();
        self.background.run(async move {
            tokio::select! {
                result = watch => result,
                () = over => BackgroundResult::SearchIsOver,
            }
        });
    }

    /// A worker has begun a session, and reports its tasks of this job.
    pub(super) fn worker_attached(&mut self, link: WorkerLink, reports: Vec<v1::TaskStateChanged>) {
        let attempt_of = |report: &v1::TaskStateChanged| Some(token_from_proto(report.token.clone()).ok()?.1);
        // A worker that was given up may have got a region before this message is handled. To cancel the
        // attempt there would end that too.
        let may_run_tasks = self.search.is_some() || self.attempt.links().any(|known| known.is(&link));
        // Nobody waits for a worker whose tasks have all finished. It may still be sending their last rows.
        let has_finished = |report: &v1::TaskStateChanged| {
            let known = report.task.and_then(|task| self.lifecycle.task_state(task.into()));
            known == Some(TaskState::Finished) && state_of(report) == known
        };
        let is_own = |report: &v1::TaskStateChanged| {
            attempt_of(report) == Some(self.attempt.token()) && (may_run_tasks || has_finished(report))
        };
        let (own, unknown): (Vec<_>, Vec<_>) = reports.into_iter().partition(is_own);
        for attempt in unknown.iter().filter_map(attempt_of).collect::<BTreeSet<FencingToken>>() {
            tracing::info!(worker = %link.worker(), ?attempt, "cancels tasks of an unknown attempt");
            link.cancel(token_to_proto(self.id, attempt));
        }
        let is_current =
            |report: &v1::TaskStateChanged| self.is_of_current_task(report.token.as_ref(), report.task);
        let (own, replaced): (Vec<_>, Vec<_>) = own.into_iter().partition(is_current);
        for (token, task) in replaced.into_iter().filter_map(|report| report.token.zip(report.task)) {
            link.cancel_task(token, task);
        }
        let Some(search) = &mut self.search else { return };
        let worker = link.worker().clone();
        let reports: BTreeMap<TaskKey, v1::TaskStateChanged> =
            own.into_iter().filter_map(|report| Some((TaskKey::from(report.task?), report))).collect();
        let is_built = |report: &v1::TaskStateChanged| state_of(report).is_some();
        let built = reports.iter().filter(|(_, report)| is_built(report)).map(|(task, _)| *task).collect();
        search.adoption_check.worker_registered(&worker, &built);
        let earlier = search.found.insert(worker, FoundWorker { link: link.clone(), reports });
        if let Some(earlier) = earlier.filter(|earlier| !earlier.link.is(&link)) {
            // That session is lost, and its tasks are not.
            self.background.unwatch(&earlier.link);
        }
        self.background.watch(&link);
        self.search_progressed();
    }

    /// Remembers a changed task during the search; `false` if there is no search.
    pub(super) fn changed_in_search(&mut self, worker: &WorkerId, change: &v1::TaskStateChanged) -> bool {
        let is_own = self.is_of_current_task(change.token.as_ref(), change.task);
        let Some(search) = &mut self.search else { return false };
        if let Some((found, task)) = search.found.get_mut(worker).zip(change.task).filter(|_| is_own) {
            found.reports.insert(task.into(), change.clone());
        }
        true
    }

    /// The time for workers to register is over.
    pub(super) fn search_timed_out(&mut self) {
        let awaited = self.search.iter().flat_map(|search| search.adoption_check.awaited());
        for worker in awaited.cloned().collect::<Vec<_>>() {
            self.worker_missing(&worker, "it did not come back");
        }
    }

    /// A worker seems to be lost. It is not if it has a session by now, of which this master will hear: its
    /// lease is renewed, and its tasks run.
    pub(super) fn worker_missing(&mut self, worker: &WorkerId, why: &str) {
        let Some(search) = &mut self.search else { return };
        match self.context.cluster.session_of(worker) {
            Some(link) if search.found.get(worker).is_some_and(|found| found.link.is(&link)) => {}
            Some(link) => {
                search.adoption_check.worker_returns(worker);
                self.background.watch(&link);
            }
            None => search.adoption_check.worker_lost(worker, why),
        }
        self.search_progressed();
    }

    /// The last checkpoint was read. If it is damaged, the job restarts, and fails with that reason.
    pub(super) fn adopted_state_read(&mut self, read: Result<Option<RestorePoint>, CheckpointError>) {
        let Some(search) = &mut self.search else { return };
        match read {
            Ok(point) => {
                search.is_state_read = true;
                self.restore.set_point(point);
                self.search_progressed();
            }
            Err(error) if error.retry() == RetryHint::GiveUp => {
                search.hopeless = Some(report(&error));
                self.search_progressed();
            }
            // Otherwise the tasks of a canceled job would run for as long as the store is unavailable.
            Err(error) if self.ledger.next().accepted == Some(AcceptedOrder::Cancel) => {
                // A worker that registers later could not be told, and its slots would be given away.
                search.hopeless = Some(format!("the job is canceled, and {}", report(&error)));
                self.search_progressed();
            }
            Err(error) => {
                // The tasks keep running while the store is unavailable: a restart would need it too.
                tracing::warn!(
                    cause = report(&error),
                    "the last checkpoint cannot be read yet; the tasks keep running"
                );
                let pause = self.context.clock.sleep(READ_PAUSE);
                if let Some(reading) = self.read_last_state() {
                    self.background.run(async move {
                        pause.await;
                        BackgroundResult::AdoptedStateRead(reading.await)
                    });
                }
            }
        }
    }

    fn search_progressed(&mut self) {
        let Some(search) = &self.search else { return };
        match search.adoption_check.state() {
            // That worker may have another session by now.
            _ if search.found.values().any(|found| self.background.is_loss_pending(&found.link)) => {}
            AdoptionState::Complete if search.is_state_read => self.adopt(),
            AdoptionState::Complete => {
                if let Some(reason) = search.hopeless.clone() {
                    self.give_up_search(&reason);
                }
            }
            AdoptionState::Awaited => {}
            AdoptionState::Broken(reason) => self.give_up_search(&reason),
        }
    }

    /// The tasks cannot be adopted. Those that were found end before another attempt begins.
    fn give_up_search(&mut self, reason: &str) {
        let Some(mut search) = self.search.take() else { return };
        // The end of their tasks would never be reported.
        search.found.retain(|_, found| !found.link.lost().is_cancelled());
        tracing::warn!(
            reason,
            "the running tasks cannot be adopted; the job restarts from its last checkpoint"
        );
        if self.start_reason == StartReason::Recovered {
            self.tell_not_adopted(reason);
        }
        self.attempt.assign(&search.placed.placement);
        let mut running = search.placed.placement;
        running.retain(|task, worker| {
            let report = search.found.get(worker).and_then(|found| found.reports.get(task));
            report.is_some_and(|report| !state_of(report).is_some_and(TaskState::is_final))
        });
        search.found.into_values().for_each(|found| self.attempt.connect(found.link));
        if running.is_empty() {
            self.context.cluster.release_slots(self.id);
            return self.happened(Event::Begun);
        }
        self.happened(Event::FoundRunning(running));
    }

    /// Every task was found: adopts them.
    fn adopt(&mut self) {
        let Some(search) = &self.search else { return };
        let (splits, finals) = match read_kept(&search.placed) {
            Ok(kept) => kept,
            Err(error) => return self.give_up_search(&report(&error)),
        };
        let Some(TaskSearch { placed, found, .. }) = self.search.take() else { return };
        self.discovery.restore(splits);
        for (task, state) in finals {
            self.attempt.finished(task, state, placed.finished[&task].is_whole);
        }
        self.attempt.assign(&placed.placement);
        self.show_placed(&placed);
        self.record.lock().set_restored(placed.restored.0);
        found.values().for_each(|found| self.attempt.connect(found.link.clone()));
        tracing::info!(attempt = %placed.token.attempt, "adopts the running tasks");
        self.tell_adopted(&format!("{} ran on, without a restart", tasks(placed.placement.len())));
        self.reset_checkpoints();
        let has_finished = |task: &TaskKey| placed.finished.contains_key(task);
        let (finished, running) = placed.placement.into_iter().partition(|(task, _)| has_finished(task));
        self.happened(Event::Adopted { running, finished });
        for (worker, found) in found {
            for (_, last) in found.reports.into_iter().filter(|(task, _)| !placed.finished.contains_key(task))
            {
                // It may have finished or failed since its last report to the earlier coordinator.
                self.task_changed(worker.clone(), last);
            }
        }
        self.drain_outbox();
    }

    /// Brings the tasks into a state that this coordinator knows: they run, no checkpoint is in progress, and
    /// the output of the last one is or will be published.
    fn reset_checkpoints(&mut self) {
        let (token, meta) = (self.attempt.wire_token(), self.ledger.durable());
        let (published, last_given) = (meta.published, meta.next_checkpoint.0 - 1);
        for link in self.attempt.links() {
            // The order to start may be lost.
            link.start(token.clone());
            link.checkpoint_aborted(v1::CheckpointAborted {
                token: Some(token.clone()),
                checkpoint_id: last_given,
            });
        }
        let Some(latest) = self.restore.manifest_of(self.id) else { return };
        let checkpoint = latest.checkpoint;
        if checkpoint > published && !planted(planted::ADOPTED_OUTPUT_SKIPPED) {
            self.publishing.push(checkpoint.0, Some(latest), &self.job);
        } else if checkpoint > CheckpointId(0) {
            self.attempt.checkpoint_completed(checkpoint.0, self.copied());
        }
    }
}

/// The splits of the sources, and the final state of finished tasks.
fn read_kept(placed: &PlacedAttempt) -> Result<(Splits, BTreeMap<TaskKey, KeptState>), CheckpointError> {
    let mut finals = BTreeMap::new();
    for (task, left) in &placed.finished {
        finals.insert(*task, KeptState::decode(&left.state, "final state of a task")?);
    }
    Ok((kept::decode(&placed.splits)?, finals))
}

/// The state of a task by its last report; `None` for one that is still being built.
fn state_of(report: &v1::TaskStateChanged) -> Option<TaskState> {
    v1::TaskState::try_from(report.state).ok().and_then(reported_state)
}
