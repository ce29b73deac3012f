//! Drives the checkpoints of a job: trigger, answers, manifest, **commit**, publish, retention.
//! `checkpointing.rs` keeps the state, and the decisions are in `checkpoint/`.
//!
//! ```text
//! gathering (tasks answer) -> storing (manifest, create-if-absent) -> committing (pointer) -> published
//!                       \-> a savepoint: pinning (the hidden output it needs) -> storing
//! ```
//! Until the pointer is durable, a restart ignores the checkpoint. From then on a restart restores it, and
//! its output will be published. A savepoint is complete after `storing`: it belongs to the user, and commits
//! no output of the job.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::manifest::MANIFEST_BYTES_MAX;
use weir_checkpoint::{
    CheckpointError, CheckpointKind, CheckpointStore, Manifest, ObjectRef, TaskState as KeptState, layout,
    write_manifest,
};
use weir_core::error::report;
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, ErrorDomain, WorkerId};
use weir_graph::plan::PlannedRole;
use weir_proto::v1::{self, JobEvent};

use super::Master;
use crate::checkpoint::complete::{ManifestHeading, committables, manifest};
use crate::checkpoint::failure::CheckpointFailure;
use crate::checkpoint::pending::{PendingCheckpoint, PendingStep, TaskAnswer};
use crate::checkpoint::trigger::{DueCheckpoint, inline_bytes_max, may_overtake};
use crate::job::background::{BackgroundResult, Continuation};
use crate::job::checkpointing::CheckpointPhase;
use crate::job::lifecycle::{Event, Stage};
use crate::job::orders::{CheckpointRequest, TakenCheckpoint};
use crate::job::state::TaskKey;
use crate::job::submit::{RestorePoint, detached_snapshots};
use crate::job::{last_output, published_output};
use crate::meta::command::Command;
use crate::meta::{AcceptedOrder, CompletedPointer, IDS_RESERVED};
use crate::pins::{PinnedSink, pinned_sinks};
use crate::recovery::regions::LastCut;
use crate::timeline::{EventKind, event, millis};
use crate::worker_link::Drain;

/// How many tasks are named when a checkpoint times out.
const OWING_NAMED_MAX: usize = 3;
/// Pause before the master retries a checkpoint that it needs, if the job has no periodic ones.
const NEEDED_PAUSE: Duration = Duration::from_secs(1);
const LOST_OBJECTS: &str = "the checkpoint store has lost some of its state, which is now uploaded again. \
                            Earlier checkpoints may be incomplete: exclude the directory from lifecycle \
                            rules and clean-ups [checkpoint-not-found]";
const FILLING_MANIFEST: &str = "its manifest has reached half of the 64 MiB beyond which checkpoints fail. \
                                Finish any upgrade of Weir, or give the job fewer subtasks or splits";

impl Master {
    /// When [`Master::checkpoint_tick`] has something to do.
    pub(super) fn checkpoint_wake(&self) -> Option<Duration> {
        let may_begin = self.has_id() && !self.failover.is_under_way();
        self.checkpointing.deadline().or(self.checkpointing.due_at().filter(|_| may_begin))
    }

    /// Begins a checkpoint that is due, and gives up one that has timed out.
    pub(super) fn checkpoint_tick(&mut self) {
        let now = self.now();
        if self.checkpointing.deadline().is_some_and(|deadline| deadline <= now) {
            self.time_is_over(now);
        }
        if self.checkpointing.due_at().is_none() || self.failover.is_under_way() {
            return;
        }
        if !self.has_id() {
            return self.reserve_ids();
        }
        if let Some((checkpoint, due)) = self.checkpointing.take_due(now) {
            let request = match due {
                DueCheckpoint::Periodic => self.job.target_checkpoint(),
                DueCheckpoint::Requested(request) => Some(request),
            };
            self.begin_checkpoint(checkpoint, request, now);
        }
    }

    fn has_id(&self) -> bool {
        self.checkpointing.next_id() < self.ledger.durable().next_checkpoint
    }

    /// Reserves ids before they are used, so that none is used twice, also after a crash.
    fn reserve_ids(&mut self) {
        let until = CheckpointId(self.checkpointing.next_id().0 + IDS_RESERVED);
        if self.ledger.next().next_checkpoint < until {
            self.ledger.record(None, Command::IdsReserved { until });
        }
        self.write_ledger();
    }

    fn begin_checkpoint(
        &mut self,
        checkpoint: CheckpointId,
        request: Option<CheckpointRequest>,
        now: Duration,
    ) {
        let savepoint = match self.savepoint_store(request.as_ref()) {
            Ok(savepoint) => savepoint,
            Err(error) => {
                self.checkpointing.skip(now);
                return request.into_iter().for_each(|request| request.refuse(&report(&error)));
            }
        };
        if savepoint.is_some() || request.as_ref().is_some_and(CheckpointRequest::is_stop) {
            self.failover.cut_taken(LastCut::Savepoint);
        }
        let deadline = now + self.job.plan.options.checkpoints.timeout;
        let tasks: Vec<TaskKey> = self.lifecycle.tasks().map(|(task, _)| task).collect();
        let pending = PendingCheckpoint::new(checkpoint, tasks, self.attempt.finals().clone(), deadline);
        let snapshots = detached_snapshots(self.restore.manifest(), &self.job.plan, &self.context.registry);
        let order = v1::TriggerCheckpoint {
            token: Some(self.attempt.wire_token()),
            checkpoint_id: checkpoint.0,
            savepoint_directory: savepoint.as_ref().map(|store| store.url().to_owned()).unwrap_or_default(),
            after_barrier: after_barrier(request.as_ref()).into(),
            base_checkpoint_id: self.ledger.durable().latest().map_or(0, |latest| latest.checkpoint.0),
            may_be_native: true,
            may_be_packed: true,
            may_hold_changes: true,
            inline_bytes_max: if savepoint.is_none() { inline_bytes_max(&self.job.plan) } else { 0 },
            // After an upgrade, a rescale or a move, the tasks that could replace a lost object are gone.
            checks_objects: request.is_some(),
            is_aligned: savepoint.is_some()
                || !may_overtake(&self.job.plan)
                || self.held_sources.awaits_checkpoint()
                // A barrier could overtake a parent row, and publish its child without it.
                || self.job.has_sinks_in_step()
                // The first checkpoint past a snapshot ends its guard, so none of its rows may be in flight.
                || snapshots.iter().any(|snapshot| !snapshot.is_over)
                // Only the failing revision could process its rows in flight, so no rollback would help.
                || self.record.lock().is_on_probation
                || matches!(request, Some(CheckpointRequest::Rescale(..))),
        };
        tracing::debug!(%checkpoint, savepoint = order.savepoint_directory, "checkpoint begins");
        self.record.lock().history.begin(checkpoint.0, savepoint.is_some(), self.wall_unix_us() / 1000);
        self.record.lock().history.await_tasks(checkpoint.0, &self.job.plan, self.attempt.finals());
        self.checkpointing.begin(pending, request, savepoint, now);
        if self.fails_for_lost_final() {
            return;
        }
        if order.after_barrier() == v1::AfterBarrier::GoOn {
            return self.send_trigger(&order);
        }
        // The next coordinator must not take the early end of these sources for the end of the job.
        self.persist(Some(Continuation::SourcesEnd(Box::new(order))), Command::SourcesEnd);
    }

    /// Tells the workers to send the barrier, unless the checkpoint has failed meanwhile.
    pub(super) fn send_trigger(&self, order: &v1::TriggerCheckpoint) {
        if self.checkpointing.get(CheckpointId(order.checkpoint_id)).is_some() {
            let is_running = |task| self.lifecycle.task_state(task).is_some_and(|state| !state.is_final());
            self.attempt.trigger(order, is_running);
        }
    }

    fn savepoint_store(
        &self,
        request: Option<&CheckpointRequest>,
    ) -> Result<Option<Arc<dyn CheckpointStore>>, CheckpointError> {
        let Some(directory) = request.and_then(CheckpointRequest::directory) else { return Ok(None) };
        let directory = self.context.stores.savepoint_directory(self.id, directory);
        self.context.stores.open(&directory, &self.job.plan.options.checkpoints.store).map(Some)
    }

    /// A task has written its part.
    pub(super) fn acknowledged(&mut self, worker: &WorkerId, answer: v1::CheckpointAcknowledged) {
        let Some(task) = self.answering(worker, answer.task, answer.checkpoint_id) else { return };
        self.pace.wrote(task, &answer.stats.unwrap_or_default());
        for passed in &answer.passed {
            let place = (task.vertex.0, passed.operator_index);
            self.poison.passed(CheckpointId(answer.checkpoint_id), place, &passed.rows);
        }
        match KeptState::decode(&answer.state, "answer to a checkpoint") {
            Ok(state) => {
                let stats = answer.stats.unwrap_or_default();
                if stats.lost_object_count > 0 {
                    let vertex = self.job.plan.vertices[task.vertex.index()].name.clone();
                    self.tell_warning(&vertex, LOST_OBJECTS, LOST_OBJECTS);
                }
                self.record.lock().history.task_answered(&self.job.plan, task, &state, Some(stats));
                self.gather(|pending| pending.acknowledged(task, state, &stats))
            }
            Err(error) => {
                let reason =
                    format!("{} answered what cannot be read: {}", self.job.name_of(task), report(&error));
                self.checkpoint_failed(CheckpointFailure::Invalid { reason });
            }
        }
    }

    /// A task could not write its part.
    pub(super) fn declined(&mut self, worker: &WorkerId, answer: v1::CheckpointDeclined) {
        let Some(task) = self.answering(worker, answer.task, answer.checkpoint_id) else { return };
        if let Some((PendingStep::Failed, _)) =
            self.checkpointing.gather(self.now(), |pending| pending.declined(task))
        {
            let failure = Box::new(answer.failure.unwrap_or_default());
            self.checkpoint_failed(CheckpointFailure::Declined { task: self.job.name_of(task), failure });
        }
    }

    /// A task has finished. Its final state is its answer to this checkpoint and all later ones.
    pub(super) fn task_finished(&mut self, task: TaskKey) {
        if self.fails_for_lost_final() {
            return;
        }
        let state = self.attempt.finals().get(&task).cloned().unwrap_or_default();
        self.record.lock().history.task_answered(&self.job.plan, task, &state, None);
        self.gather(|pending| pending.finished(task, state));
    }

    /// Fails the checkpoint if the final state of a task is missing: a restore would lose what it has counted
    /// and written.
    fn fails_for_lost_final(&mut self) -> bool {
        let Some(task) = self.attempt.lost_final() else { return false };
        let reason = format!("{} has finished and could not store what it leaves", self.job.name_of(task));
        let is_gathering = self.checkpointing.is_gathering();
        if is_gathering {
            self.checkpoint_failed(CheckpointFailure::Invalid { reason });
        }
        is_gathering
    }

    /// The task that answers, if the answer belongs to this checkpoint and comes from the task's worker.
    fn answering(&self, worker: &WorkerId, task: Option<v1::TaskId>, checkpoint_id: u64) -> Option<TaskKey> {
        let task = TaskKey::from(task?);
        let is_asked = self.checkpointing.get(CheckpointId(checkpoint_id)).is_some();
        (is_asked && self.attempt.placement().get(&task) == Some(worker)).then_some(task)
    }

    fn gather(&mut self, answer: impl FnOnce(&mut PendingCheckpoint) -> PendingStep) {
        if let Some((PendingStep::Complete, pending)) = self.checkpointing.gather(self.now(), answer) {
            self.record.lock().history.answered(pending.checkpoint().0, pending.costs());
            let answers = pending.take_answers();
            self.store_manifest(answers);
        }
    }

    /// Adds what other jobs and a standby site need to know of the output of each sink.
    fn with_notes(&self, mut manifest: Manifest) -> Manifest {
        for sink in self.job.plan.operators_in(PlannedRole::Sink) {
            last_output::note(&mut manifest, self.restore.manifest(), &sink.uid);
        }
        for sink in self.job.sinks_writing_ahead() {
            published_output::note(&mut manifest, &sink, self.ledger.next().published_by(&sink));
        }
        manifest
    }

    /// A checkpoint lists its sections in indexes. A savepoint must be readable on its own.
    fn packed(&self, mut manifest: Manifest) -> Manifest {
        if manifest.kind == CheckpointKind::Checkpoint {
            let Manifest { job, incarnation, attempt, .. } = manifest;
            let base = self.restore.manifest().filter(|base| base.kind == CheckpointKind::Checkpoint);
            manifest.pack(base, || self.context.stores.state_object(job, incarnation, attempt));
        }
        manifest
    }

    /// All tasks have answered: writes the manifest.
    fn store_manifest(&mut self, answers: BTreeMap<TaskKey, TaskAnswer>) {
        let Some(current) = self.checkpointing.current() else { return };
        let kind =
            if current.savepoint.is_some() { CheckpointKind::Savepoint } else { CheckpointKind::Checkpoint };
        let (checkpoint, heading) = (current.id, self.heading(current.id, kind));
        let manifest = match manifest(heading, &self.job.plan, answers, Some(self.discovery.splits())) {
            Ok(manifest) => Arc::new(self.packed(self.with_notes(manifest))),
            Err(failure) => return self.checkpoint_failed(failure),
        };
        if self.withhold_if_regressed(&manifest) {
            return;
        }
        self.discovery.taken(&self.job, &manifest, &self.background);
        if kind == CheckpointKind::Checkpoint {
            return self.write_manifest(manifest);
        }
        // First the output is secured. An automatic restart once removed output that a savepoint needed.
        let sinks = self.pinned_sinks(&manifest);
        let answer = self.context.pins.pin(sinks.clone());
        self.checkpointing.advance(CheckpointPhase::Pinning(manifest));
        self.background.run(async move {
            let result = answer.await.unwrap_or_else(|error| Err(error.to_string()));
            BackgroundResult::Pinned(checkpoint, sinks, result)
        });
    }

    fn write_manifest(&mut self, manifest: Arc<Manifest>) {
        let Some(current) = self.checkpointing.current() else { return };
        let checkpoint = current.id;
        let store = current.savepoint.clone().unwrap_or_else(|| Arc::clone(&self.job.store));
        self.checkpointing.advance(CheckpointPhase::Storing(Arc::clone(&manifest)));
        self.background.run(async move {
            BackgroundResult::ManifestStored(checkpoint, write_manifest(store.as_ref(), &manifest).await)
        });
    }

    fn pinned_sinks(&self, manifest: &Manifest) -> Vec<PinnedSink> {
        let writer = |vertex: usize, subtask: u32| {
            self.attempt.placement().get(&TaskKey::new(vertex as u32, subtask)).cloned()
        };
        pinned_sinks(manifest, &self.job.wire_plan, &self.context.registry, writer)
    }

    /// The hidden output that a savepoint needs is secured: writes the manifest.
    pub(super) fn pinned(
        &mut self,
        checkpoint: CheckpointId,
        sinks: Vec<PinnedSink>,
        result: Result<(), String>,
    ) {
        match (self.checkpointing.get(checkpoint).map(|current| &current.phase), result) {
            (Some(CheckpointPhase::Pinning(manifest)), Ok(())) => {
                let manifest = Arc::clone(manifest);
                return self.write_manifest(manifest);
            }
            (Some(_), Err(reason)) => self.checkpoint_failed(CheckpointFailure::Unsafe(reason)),
            _ => {}
        }
        self.context.pins.release_in_background(sinks);
    }

    fn heading(&self, checkpoint: CheckpointId, kind: CheckpointKind) -> ManifestHeading {
        let meta = self.ledger.durable();
        ManifestHeading {
            job: self.id,
            incarnation: meta.incarnation,
            token: self.attempt.token(),
            graph: self.job.graph_bytes(),
            checkpoint,
            kind,
            created_unix_ms: self.wall_unix_us() / 1000,
        }
    }

    /// The manifest is in the store. A checkpoint is committed now; a savepoint is complete.
    pub(super) fn manifest_stored(
        &mut self,
        checkpoint: CheckpointId,
        result: Result<ObjectRef, CheckpointError>,
    ) {
        // If the checkpoint has failed meanwhile, its manifest stays without a pointer.
        let Some(current) = self.checkpointing.get(checkpoint) else { return };
        let CheckpointPhase::Storing(manifest) = &current.phase else { return };
        let stored = match result {
            Ok(stored) => stored,
            Err(error) => return self.checkpoint_failed(CheckpointFailure::Store(error)),
        };
        let manifest = Arc::clone(manifest);
        if current.savepoint.is_some() {
            return self.savepoint_complete();
        }
        if stored.length > MANIFEST_BYTES_MAX as u64 / 2 {
            self.tell_warning(&manifest.job_name, FILLING_MANIFEST, FILLING_MANIFEST);
        }
        self.checkpointing.advance(CheckpointPhase::Committing(Arc::clone(&manifest)));
        if planted(planted::NOTIFIED_IS_COMMITTED) {
            self.publishing.push(checkpoint.0, Some(&manifest), &self.job);
            self.drain_outbox();
        }
        let committed = Command::CheckpointCommitted {
            pointer: CompletedPointer { checkpoint, manifest: manifest.path() },
            ids_until: CheckpointId(self.checkpointing.next_id().0 + IDS_RESERVED),
        };
        self.persist(Some(Continuation::Committed(checkpoint)), committed);
    }

    fn savepoint_complete(&mut self) {
        let now = self.now();
        let Some(ended) = self.checkpointing.end(now) else { return };
        let path = ended.savepoint.as_ref().map(|store| store.url().to_owned()).unwrap_or_default();
        let (checkpoint_id, (duration, commit)) = (ended.id.0, ended.durations(now));
        self.record.lock().history.completed(checkpoint_id, &path, (micros(duration), micros(commit)));
        self.trace_checkpoint(checkpoint_id);
        tracing::info!(checkpoint = %ended.id, path, "savepoint completed");
        let duration_ms = Some(millis(duration));
        let text = format!("savepoint {checkpoint_id} is complete, and belongs to you: {path}");
        let savepoint_path = path.clone();
        self.tell(JobEvent {
            checkpoint_id,
            duration_ms,
            savepoint_path,
            ..event(EventKind::Savepoint, text)
        });
        match ended.request {
            Some(CheckpointRequest::Savepoint(_, reply)) => {
                let _ = reply.send(Ok(TakenCheckpoint { checkpoint_id, path, duration }));
            }
            Some(CheckpointRequest::Stop(_, _, reply)) => {
                self.stop_triggering();
                self.orders.stop_begins(path, reply);
                if self.lifecycle.stage() == Stage::Committing {
                    self.commit_end();
                }
            }
            // No other request has a savepoint.
            _ => {}
        }
    }

    /// The pointer is durable. This is the commit point.
    pub(super) fn committed(&mut self, checkpoint: CheckpointId) {
        self.poison.committed(checkpoint);
        let now = self.now();
        let Some(ended) = self.checkpointing.committed(checkpoint, now) else { return };
        let (duration, commit) = ended.durations(now);
        let CheckpointPhase::Committing(manifest) = ended.phase else { return };
        self.tell_checkpoint(checkpoint.0, !committables(&manifest).is_empty());
        let path = self.checkpoint_path(&manifest);
        self.record.lock().history.completed(checkpoint.0, &path, (micros(duration), micros(commit)));
        self.trace_checkpoint(checkpoint.0);
        tracing::debug!(%checkpoint, path, "checkpoint completed");
        self.publishing.forget_uncommitted();
        self.failover.cut_taken(LastCut::Checkpoint);
        self.retention.committed(&manifest);
        self.count_committed_rows(&manifest);
        if !planted(planted::NOTIFIED_IS_COMMITTED) {
            self.publishing.push(checkpoint.0, Some(&manifest), &self.job);
        }
        let with_slots = self.job.sinks_with_slots().map(|(sink, _)| sink);
        self.way_back.keep(self.restore.point(), &manifest, with_slots, self.ledger.next());
        let unclaimed = self.unclaimed();
        let point =
            RestorePoint { inherits_objects: true, ..RestorePoint::new(manifest, String::new(), unclaimed) };
        self.restore.set_point(Some(point));
        self.tell_ends_of_snapshots();
        self.drain_outbox();
        self.retain();
        self.sweep_orphans(now);
        match ended.request {
            Some(CheckpointRequest::Checkpoint(reply)) => {
                let _ = reply.send(Ok(TakenCheckpoint { checkpoint_id: checkpoint.0, path, duration }));
            }
            Some(CheckpointRequest::HandOver(reply)) => {
                self.has_handed_over = true;
                self.cancel(reply);
            }
            Some(CheckpointRequest::Move(_)) => self.begin_move(),
            Some(CheckpointRequest::Rescale(job, reply)) if self.lifecycle.stage() == Stage::Running => {
                self.begin_rescale(checkpoint, job, reply);
            }
            Some(request) => request.refuse("the job's tasks were stopped meanwhile"),
            None => {}
        }
    }

    /// Lets tasks drop late rows again. Every checkpoint repeats it, since a notice can be lost.
    fn tell_ends_of_snapshots(&self) {
        let snapshots = detached_snapshots(self.restore.manifest(), &self.job.plan, &self.context.registry);
        for snapshot in snapshots.iter().filter(|snapshot| snapshot.is_over) {
            for (task, _) in self.lifecycle.tasks().filter(|(of, _)| snapshot.guarded.contains(&of.vertex)) {
                let Some(link) = self.attempt.link_of(task) else { continue };
                let (token, operator) = (Some(self.task_token(task)), snapshot.source.0.clone());
                link.notify(v1::Notify { token, task: Some(task.into()), operator, ..v1::Notify::default() });
            }
        }
    }

    pub(super) fn commit_failed(&mut self, checkpoint: CheckpointId, reason: &str) {
        // The old or the new state is on disk, both complete, and nothing was published because of the new
        // one.
        self.ledger.record(None, Command::CheckpointWithdrawn { checkpoint });
        if self.checkpointing.get(checkpoint).is_some() {
            self.checkpoint_failed(CheckpointFailure::Metadata(reason.to_owned()));
            self.drain_outbox();
        }
    }

    /// The directory that names a checkpoint to users.
    pub(super) fn checkpoint_path(&self, manifest: &Manifest) -> String {
        let directory = layout::checkpoint_directory(manifest.job, manifest.incarnation, manifest.checkpoint);
        format!("{}/{directory}", self.job.store.url().trim_end_matches('/'))
    }

    fn time_is_over(&mut self, now: Duration) {
        let phase = self.checkpointing.current().map(|current| &current.phase);
        let is_pinning = matches!(phase, Some(CheckpointPhase::Pinning(_)));
        let owing: Vec<TaskKey> = match self.checkpointing.gather(now, |pending| pending.at(now)) {
            Some((PendingStep::Failed, pending)) => pending.owing().iter().copied().collect(),
            Some(_) => return,
            None => Vec::new(),
        };
        let named = owing.iter().take(OWING_NAMED_MAX).map(|task| self.job.name_of(*task));
        let mut named: Vec<String> = named.collect();
        if owing.is_empty() {
            named.push(
                if is_pinning { "a worker that secures output" } else { "the checkpoint store" }.to_owned(),
            );
        }
        let owing_count = owing.len().max(named.len());
        let timeout = self.job.plan.options.checkpoints.timeout;
        self.checkpoint_failed(CheckpointFailure::TimedOut { timeout, owing: named, owing_count });
    }

    /// The checkpoint in progress has failed. The job continues.
    pub(super) fn checkpoint_failed(&mut self, failure: CheckpointFailure) {
        let (now, is_stop) = (self.now(), self.checkpointing.is_stop());
        let Some(ended) = self.checkpointing.end(now) else { return };
        let checkpoint = ended.id;
        let sentence = failure.sentence();
        if matches!(failure, CheckpointFailure::Interrupted) {
            // Its cause may be the regular end of the job. Any other has a warning of its own.
            tracing::info!(%checkpoint, code = failure.code(), reason = sentence, "checkpoint failed");
        } else {
            tracing::warn!(%checkpoint, code = failure.code(), reason = sentence, "checkpoint failed");
        }
        let savepoint = ended.savepoint.as_ref().map(|store| store.url());
        self.tell_checkpoint_failure(checkpoint.0, &failure, savepoint);
        self.record.lock().history.failed(checkpoint.0, &failure, micros(ended.durations(now).0));
        self.trace_checkpoint(checkpoint.0);
        let failed_count = self.record.lock().history.failed_count();
        self.ledger.record_later(Command::CheckpointsFailed { count: failed_count });
        if let (CheckpointPhase::Storing(manifest), Some(_)) = (&ended.phase, &ended.savepoint) {
            self.context.pins.release_in_background(self.pinned_sinks(manifest));
        }
        self.publishing.checkpoint_failed(&ended.phase);
        if self.lifecycle.stage() == Stage::Running {
            self.attempt.checkpoint_aborted(checkpoint.0);
        }
        // One for a move is tried again every few seconds: a short outage would use up all that is tolerable.
        let is_for_move = matches!(ended.request, Some(CheckpointRequest::Move(_)));
        if let Some(request) = ended.request {
            request.refuse(&format!("checkpoint {checkpoint} failed: {sentence}"));
        }
        let tolerable = self.job.plan.options.checkpoints.tolerable_failures;
        if self.checkpointing.count_failure(failure.counts() && !is_for_move, tolerable) {
            let message = format!("too many checkpoints failed one after another; the last: {sentence}");
            self.happened(Event::Broken(self.failure("checkpoint-failures", ErrorDomain::External, message)));
        } else if is_stop {
            // The sources have ended after its barrier. The job restarts from its last checkpoint, and runs
            // on as if no stop had been ordered.
            self.happened(Event::RedeployRequested);
        } else if (self.job.is_interim() || self.discovery.awaits_checkpoint())
            && self.job.plan.options.checkpoints.interval.is_none()
        {
            // The job has no periodic checkpoints, and needs this one.
            self.background.after(NEEDED_PAUSE, BackgroundResult::CheckpointNeeded);
        }
    }

    /// The tasks of the attempt no longer run: refuses everything that waits for them.
    pub(super) fn attempt_ends(&mut self, stage: Stage) {
        let (is_stop, is_committing) = (self.checkpointing.is_stop(), self.checkpointing.is_committing());
        self.checkpointing.stop("the job's tasks were stopped before it began");
        // If all tasks have finished, the savepoint of a stop has all its answers and is being written.
        if !(is_committing || is_stop && stage == Stage::Committing) {
            self.checkpoint_failed(CheckpointFailure::Interrupted);
        }
        if stage != Stage::Committing {
            self.orders.stop_failed();
        }
    }

    /// Triggers no more checkpoints, because the sources are ending.
    pub(super) fn stop_triggering(&mut self) {
        self.checkpointing.stop("the job is being stopped");
    }

    /// Aborts a checkpoint whose barrier the sources might end without. `false` if it is the savepoint of
    /// another stop: they end after its barrier, and the job restarts if it fails.
    pub(super) fn makes_way_for_stop(&mut self) -> bool {
        if self.checkpointing.is_stop() {
            return false;
        }
        if self.checkpointing.is_gathering() && !planted(planted::CHECKPOINT_OUTLIVES_STOP) {
            self.checkpoint_failed(CheckpointFailure::Interrupted);
        }
        true
    }

    /// All tasks have finished: commits their final output, so that it is published even if this process
    /// dies. If the savepoint of a stop is still being written, waits for it.
    pub(super) fn commit_end(&mut self) {
        if self.checkpointing.is_stop() {
            return;
        }
        let finals = self.attempt.finals().iter();
        let finals = finals.map(|(task, state)| (*task, TaskAnswer { state: state.clone(), is_final: true }));
        let heading = self.heading(self.checkpointing.next_id(), CheckpointKind::Checkpoint);
        let end = manifest(heading, &self.job.plan, finals.collect(), None).map(|end| self.with_notes(end));
        let encoded = end.map_err(|failure| failure.sentence()).and_then(|end| {
            let bytes = end.encode().map_err(|error| report(&error))?;
            Ok((committables(&end).is_empty(), bytes))
        });
        let is_stopped =
            self.orders.is_stopping() || matches!(self.ledger.next().accepted, Some(AcceptedOrder::Stop(_)));
        match encoded {
            // There is no output to commit. After a crash the job would run again, with the same result. One
            // that is stopped would run on, although its user has seen it FINISHED.
            Ok((true, _)) if !is_stopped => self.happened(Event::EndCommitted),
            Ok((_, manifest)) => {
                self.lifecycle.end_is_recorded();
                self.persist(Some(Continuation::Ended), Command::EndCommitted { manifest });
            }
            Err(reason) => self.happened(Event::Broken(self.failure(
                "checkpoint-invalid",
                ErrorDomain::Internal,
                reason,
            ))),
        }
    }

    /// The newest checkpoint that a standby site has; `None` if the job is not copied.
    pub(super) fn copied(&self) -> Option<u64> {
        let is_copied = self.context.named.is_copied(self.id, &self.job.plan.name);
        is_copied.then(|| self.record.lock().copying.copied.0)
    }

    /// The output of a checkpoint is published.
    pub(super) fn confirmed(&mut self, checkpoint: u64) {
        self.tell_published(checkpoint);
        // Before the tasks are deployed nobody needs to know.
        if self.lifecycle.stage() >= Stage::Deploying {
            self.attempt.checkpoint_completed(checkpoint, self.copied());
            let is_own = self.lifecycle.stage() == Stage::Running && !self.job.is_interim();
            self.record.lock().has_published |= is_own;
        }
        let manifest = self.restore.manifest().filter(|manifest| manifest.checkpoint.0 == checkpoint);
        let finals = manifest.map(|manifest| self.attempt.forget_published(manifest)).unwrap_or_default();
        self.persist(None, Command::Published { checkpoint: CheckpointId(checkpoint), finals });
    }
}

fn after_barrier(request: Option<&CheckpointRequest>) -> v1::AfterBarrier {
    match request {
        Some(CheckpointRequest::Stop(..)) if planted(planted::STOP_DRAINS) => v1::AfterBarrier::Drain,
        Some(CheckpointRequest::Stop(_, Drain::Yes, _)) => v1::AfterBarrier::Drain,
        Some(CheckpointRequest::Stop(_, Drain::No, _) | CheckpointRequest::HandOver(_)) => {
            v1::AfterBarrier::Stop
        }
        _ => v1::AfterBarrier::GoOn,
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
