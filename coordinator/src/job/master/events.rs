//! Tells the timeline of a job what happens to it. `timeline.rs` keeps the events.
//!
//! An event costs no write of its own: it is written with the next change of the job, or after a second. So
//! when a coordinator dies, its last second may be missing in the timeline. What the master remembers between
//! two events (when the tasks stopped, which output is awaited) is lost with it too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::quantity::{bytes, duration_ms};
use weir_core::{OperatorUid, WorkerId};
use weir_proto::v1::{Failure, JobEvent, RestoredState};

use super::Master;
use crate::checkpoint::failure::{CheckpointFailure, task_name};
use crate::checkpoint::trigger::{OVERTAKING_CHANNELS_MAX, may_overtake};
use crate::job::attempt::Placement;
use crate::job::background::BackgroundResult;
use crate::job::counters::{self, RECORDS_IN};
use crate::job::failure::waiting_for;
use crate::job::lifecycle::{Stage, StartReason};
use crate::job::outbox::{END, FENCE};
use crate::job::state::{JobState, TaskKey};
use crate::meta::command::Command;
use crate::recovery::strategy::may_heal;
use crate::timeline::{EventKind, Timeline, event, millis};
use crate::worker_link::WorkerLink;

/// Events wait so long for another change to be written with.
const WRITE_PAUSE: Duration = Duration::from_secs(1);
/// Committed output that is not visible after this time is late.
const LATE_AFTER: Duration = Duration::from_secs(10);
/// How many workers an event names.
const WORKERS_NAMED_MAX: usize = 5;

/// What the master remembers between two events.
#[derive(Debug, Default)]
pub(super) struct Story {
    is_write_due: bool,
    /// When the tasks of an earlier attempt stopped, until all run again.
    stopped_at: Option<Duration>,
    /// The same, until the sinks deliver again.
    silent_since: Option<Duration>,
    /// The tasks that were placed last: all, or those of some regions.
    scheduled: Vec<TaskKey>,
    deployed_at: Duration,
    restored: RestoredState,
    /// Rows that had gone into the sinks which deliver at once, when the attempt began.
    rows_before: u64,
    /// The first checkpoint of the attempt that commits output.
    first_output: Option<u64>,
    /// When each checkpoint in the outbox was committed.
    committed_at: BTreeMap<u64, Duration>,
    /// The cut that is being published, and since when it has waited.
    publishing: Option<(u64, Duration)>,
    /// Why a sink could not publish it.
    publish_failure: String,
    is_output_late: bool,
    are_checkpoints_failing: bool,
    /// The warnings that were told: their operator and subject, and in which attempt last.
    warned: BTreeMap<(String, String), u32>,
    /// The last attempt has failed, and the tasks are not placed again yet.
    has_failed: bool,
}

impl Story {
    /// Goes on after the last event of an earlier master.
    pub(super) fn after(timeline: &Timeline) -> Self {
        Story {
            is_output_late: timeline.is_open(EventKind::PublicationDelayed, EventKind::PublicationResumed),
            are_checkpoints_failing: timeline
                .is_open(EventKind::CheckpointsFailing, EventKind::CheckpointsBack),
            ..Story::default()
        }
    }
}

/// What the lifecycle was before an event.
pub(super) struct Before {
    stage: Stage,
    restart_count: u32,
    has_failed: bool,
}

impl Master {
    /// Adds an event to the timeline.
    pub(super) fn tell(&mut self, event: JobEvent) {
        let (at_unix_ms, attempt) = (self.wall_unix_us() / 1000, self.attempt.token().attempt.0);
        self.persist_soon(Command::Happened(JobEvent { at_unix_ms, attempt, ..event }));
        self.record.lock().timeline = self.ledger.next().timeline.clone();
        self.trace_restart();
    }

    /// Tells a warning of an operator, once for each subject and attempt.
    pub(super) fn tell_warning(&mut self, operator: &str, subject: &str, text: &str) {
        let attempt = self.attempt.token().attempt.0;
        if self.story.warned.insert((operator.to_owned(), subject.to_owned()), attempt) != Some(attempt) {
            let text = format!("`{operator}` warns: {text}").replace(char::is_control, " ");
            tracing::warn!("{text}");
            self.tell(event(EventKind::Warning, text));
        }
    }

    /// Records a change that is written with the next one, or after [`WRITE_PAUSE`].
    pub(super) fn persist_soon(&mut self, command: Command) {
        self.ledger.record_later(command);
        if !std::mem::replace(&mut self.story.is_write_due, true) {
            self.background.after(WRITE_PAUSE, BackgroundResult::EventsDue);
        }
    }

    /// Events have waited long enough for another change.
    pub(super) fn write_events(&mut self) {
        self.story.is_write_due = false;
        self.ledger.hurry();
        self.write_ledger();
    }

    /// What [`Master::tell_change`] has to know.
    pub(super) fn before(&self) -> Before {
        Before {
            stage: self.lifecycle.stage(),
            restart_count: self.lifecycle.restart_count(),
            has_failed: self.lifecycle.failure().is_some(),
        }
    }

    /// Tells what the lifecycle has decided, and which stage it has reached.
    pub(super) fn tell_change(&mut self, before: &Before) {
        let (stage, now) = (self.lifecycle.stage(), self.now());
        // Without a task that is still to be stopped, the pause follows at once.
        if matches!(stage, Stage::Stopping | Stage::BackingOff) || !self.lifecycle.stopped().is_empty() {
            self.story_stops();
        }
        let restarts = self.lifecycle.restart_count() > before.restart_count;
        self.story.has_failed |= restarts || self.lifecycle.failure().is_some();
        if restarts {
            let cause = self.lifecycle.restart_cause().cloned().unwrap_or_default();
            self.tell_failure(&cause);
            let text = self.restart_text();
            let duration_ms = Some(millis(self.lifecycle.pause()));
            self.tell(JobEvent { failure: Some(cause), duration_ms, ..event(EventKind::Restarting, text) });
            self.count_restart();
        }
        if !before.has_failed
            && let Some(failure) = self.lifecycle.failure().cloned()
        {
            self.tell_failure(&failure);
            let text = match may_heal(&failure) {
                false => "the job is not started again: that would not remove the cause".to_owned(),
                true => {
                    let count = self.ledger.next().restart_count;
                    format!(
                        "the job is not started again: its restart strategy gives up after {count} restarts"
                    )
                }
            };
            self.tell(JobEvent { failure: Some(failure), ..event(EventKind::GivesUp, text) });
        }
        match (before.stage, stage) {
            (Stage::Deploying, Stage::Starting) => self.tell_restored(now),
            (Stage::Starting, Stage::Running) => self.tell_running(now),
            (before, Stage::Over) if before != Stage::Over => self.tell_end(),
            _ => {}
        }
    }

    fn story_stops(&mut self) {
        let now = self.now();
        self.story.stopped_at.get_or_insert(now);
        self.story.silent_since.get_or_insert(now);
    }

    /// The master begins, and there are no tasks that it could adopt.
    pub(super) fn tell_beginning(&mut self) {
        match self.start_reason {
            StartReason::New => {}
            StartReason::Recovered if self.ledger.durable().placed.is_none() => {
                self.tell_not_adopted("no task of the job ran");
            }
            StartReason::Recovered => {
                self.tell_not_adopted("the tasks were about to end, and are not adopted")
            }
            StartReason::EndCommitted => {
                self.tell_adopted("all tasks have finished, and the final output is published");
            }
            StartReason::MasterPanicked => {
                self.story_stops();
                let text = format!(
                    "the coordinator made a mistake at this job, which its log names; the job goes on {}",
                    self.restored_place()
                );
                self.tell(event(EventKind::CoordinatorFailure, text));
            }
        }
    }

    /// Tells what went wrong, unless the loss of the worker was told a moment ago.
    fn tell_failure(&mut self, failure: &Failure) {
        let last = self.ledger.next().timeline.events().last();
        let is_lost_worker =
            |last: &JobEvent| last.kind == EventKind::WorkerLost.word() && last.worker == failure.worker;
        if failure.code == "worker-lost" && last.is_some_and(is_lost_worker) {
            return;
        }
        let mut place = Vec::new();
        if !failure.operator.is_empty() {
            place.push(format!("operator '{}'", failure.operator));
        }
        if !failure.vertex.is_empty() {
            place.push(task_name(&failure.vertex, TaskKey::new(0, failure.subtask_index)));
        }
        let place = if place.is_empty() { String::new() } else { format!("{}: ", place.join(" in ")) };
        let text = format!("{place}{} ({})", failure.chain.join(": "), failure.code);
        let worker = failure.worker.clone();
        self.tell(JobEvent { worker, ..event(EventKind::Failure, text) });
    }

    fn restart_text(&self) -> String {
        let pause = match self.lifecycle.pause() {
            Duration::ZERO => "at once".to_owned(),
            pause => format!("after a pause of {}", duration_ms(millis(pause))),
        };
        let number = self.ledger.next().restart_count.saturating_add(1);
        if self.ledger.next().end.is_some() {
            return format!("the final output is published again {pause} (restart {number})");
        }
        let tasks = match self.lifecycle.stopped().len() {
            0 => self.share_of_tasks(self.lifecycle.task_count()),
            count => self.share_of_tasks(count),
        };
        format!("{tasks} will start again {pause}, {} (restart {number})", self.restored_place())
    }

    fn share_of_tasks(&self, share: usize) -> String {
        match self.lifecycle.task_count() {
            count if share < count => format!("{share} of {count} tasks"),
            1 => "the only task".to_owned(),
            count => format!("all {count} tasks"),
        }
    }

    /// Where the next attempt goes on.
    pub(super) fn restored_place(&self) -> String {
        let meta = self.ledger.durable();
        let Some(latest) = meta.latest() else {
            return match &meta.origin {
                Some(_) => "from the state that the job was started with".to_owned(),
                None => "from the beginning: there is no checkpoint".to_owned(),
            };
        };
        let manifest = self.restore.manifest().filter(|manifest| manifest.checkpoint == latest.checkpoint);
        let age = manifest.map(|manifest| self.since_unix_ms(manifest.created_unix_ms));
        let age = age.map_or_else(String::new, |age| format!(", which is {} old", duration_ms(age)));
        format!("from checkpoint {}{age}", latest.checkpoint)
    }

    fn since_unix_ms(&self, unix_ms: i64) -> u64 {
        u64::try_from(self.wall_unix_us() / 1000 - unix_ms).unwrap_or(0)
    }

    /// How many tasks the job loses with a worker. Those that have ended there count only if the job has
    /// failed: others are often faster to report that their connections to the worker have ended. A worker
    /// that ended in order, after its jobs had moved, was once told as lost.
    fn tasks_lost_with(&self, worker: &WorkerId) -> usize {
        let has_failed = self.story.has_failed;
        let placement = match has_failed && self.attempt.placement().is_empty() {
            true => self.attempt.placed_before(),
            false => self.attempt.placement(),
        };
        let has_ended = |task| self.lifecycle.task_state(task).is_some_and(|state| state.is_final());
        let is_lost =
            |(task, place): &(&TaskKey, &WorkerId)| *place == worker && (has_failed || !has_ended(**task));
        placement.iter().filter(is_lost).count()
    }

    /// A worker is lost.
    pub(super) fn tell_worker_lost(&mut self, link: &WorkerLink) {
        let worker = link.worker();
        let count = self.tasks_lost_with(worker);
        if count == 0 {
            return;
        }
        let silence_ms = link.silent_for().map(millis);
        let last_word = silence_ms.map_or_else(String::new, |silence| {
            format!("; its last sign of life was {} before", duration_ms(silence))
        });
        let (tasks, address) = (tasks(count), link.data_address());
        let text = format!("{worker} at {address} is lost, with {tasks}: {}{last_word}", link.why_lost());
        let worker = worker.0.clone();
        self.tell(JobEvent { worker, duration_ms: silence_ms, ..event(EventKind::WorkerLost, text) });
    }

    /// The job has asked for slots: tells if it has to wait for them.
    pub(super) fn tell_waiting(&mut self) {
        if self.context.cluster.awaits_slots(self.id) {
            let (needed, free) = (self.job.plan.slots_needed(), self.context.cluster.free_slots(self.id));
            self.tell(event(EventKind::Waiting, format!("the job {}", waiting_for(needed, free))));
        }
    }

    /// These tasks have their workers.
    pub(super) fn tell_scheduled(&mut self, placement: &Placement) {
        self.story.scheduled = placement.keys().copied().collect();
        self.story.has_failed = false;
        let workers: BTreeSet<&WorkerId> = placement.values().collect();
        let named: Vec<&str> =
            workers.iter().take(WORKERS_NAMED_MAX).map(|worker| worker.0.as_str()).collect();
        let more = match workers.len() - named.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let mut text = format!("{} went to {}{more}", tasks(placement.len()), named.join(", "));
        if !may_overtake(&self.job.plan) {
            text += &format!("; with over {OVERTAKING_CHANNELS_MAX} channels, all checkpoints are aligned");
        } else if self.job.has_sinks_in_step() {
            text += "; since several sinks must commit together, all checkpoints are aligned";
        }
        self.tell(event(EventKind::Scheduled, text));
    }

    /// The tasks are sent to their workers.
    pub(super) fn story_deploys(&mut self) {
        let sinks = self.prompt_sinks();
        let restored = self.restore.tasks().values().flat_map(|state| &state.operators);
        let restored = restored.filter(|operator| sinks.contains(&operator.uid));
        let rows = restored.filter_map(|operator| operator.state.counters.get(RECORDS_IN).copied());
        self.story.rows_before = counters::total(rows);
        if self.restore.manifest().is_none() {
            self.record.lock().watch.begin_empty(self.wall_unix_us() / 1000);
        }
        self.story.first_output = None;
        self.story.deployed_at = self.now();
        self.story.restored = RestoredState::default();
    }

    /// Counts state that a task has restored.
    pub(super) fn count_restored(&mut self, restored: Option<RestoredState>) {
        let (sum, one) = (&mut self.story.restored, restored.unwrap_or_default());
        sum.copied_bytes = sum.copied_bytes.saturating_add(one.copied_bytes);
        sum.stored_bytes = sum.stored_bytes.saturating_add(one.stored_bytes);
        sum.rolled_back_bytes = sum.rolled_back_bytes.saturating_add(one.rolled_back_bytes);
    }

    pub(super) fn tell_restored(&mut self, now: Duration) {
        let Some(checkpoint_id) = self.restore.manifest().map(|manifest| manifest.checkpoint.0) else {
            return;
        };
        let RestoredState { copied_bytes, stored_bytes, rolled_back_bytes } = self.story.restored;
        let all = [
            (rolled_back_bytes, "rolled back in memory"),
            (copied_bytes, "from copies on the workers' disks"),
            (stored_bytes, "from the checkpoint store"),
        ];
        let parts =
            all.iter().filter(|part| part.0 > 0).map(|(count, how)| format!("{} {how}", bytes(*count)));
        let sum = bytes(all.iter().fold(0, |sum, part| part.0.saturating_add(sum)));
        let state = match &Vec::from_iter(parts)[..] {
            [] => "positions and counters, no other state".to_owned(),
            [one] => one.clone(),
            [first @ .., last] => format!("{sum}, of it {} and {last}", first.join(", ")),
        };
        let took = millis(now.saturating_sub(self.story.deployed_at));
        let text =
            format!("the tasks have restored checkpoint {checkpoint_id} in {}: {state}", duration_ms(took));
        self.tell(JobEvent { checkpoint_id, duration_ms: Some(took), ..event(EventKind::Restored, text) });
    }

    pub(super) fn tell_running(&mut self, now: Duration) {
        let tasks = self.share_of_tasks(self.story.scheduled.len());
        let (text, after) = match self.story.stopped_at.take() {
            Some(stopped_at) => {
                let after = millis(now.saturating_sub(stopped_at));
                (format!("{tasks} ran again {} after the stop", duration_ms(after)), after)
            }
            None => {
                let after = self.since_unix_ms(self.ledger.durable().submitted_at_unix_ms);
                (format!("{tasks} ran {} after the job was submitted", duration_ms(after)), after)
            }
        };
        self.tell(JobEvent { duration_ms: Some(after), ..event(EventKind::Running, text) });
    }

    /// The sinks whose rows are visible at once, and not with a checkpoint.
    fn prompt_sinks(&self) -> BTreeSet<OperatorUid> {
        self.job.sinks_writing_at_once().collect()
    }

    /// Counters have come: tells when the first rows since a restart have gone into sinks that deliver at
    /// once.
    pub(super) fn tell_rows(&mut self) {
        if self.story.silent_since.is_none() || self.lifecycle.stage() != Stage::Running {
            return;
        }
        let sinks = self.prompt_sinks();
        if self.record.lock().rows_into(&sinks, &self.story.scheduled) > self.story.rows_before {
            let named: Vec<String> = sinks.iter().map(|sink| format!("'{sink}'")).collect();
            self.tell_output(&format!("rows go into {} again", named.join(", ")), 0);
        }
    }

    fn tell_output(&mut self, text: &str, checkpoint_id: u64) {
        // While regions restart, output is that of others, or from before.
        let Some(since) = self.story.silent_since.take_if(|_| !self.failover.is_under_way()) else { return };
        let silence = millis(self.now().saturating_sub(since));
        let text = format!("{text}, {} after the tasks had stopped", duration_ms(silence));
        let duration_ms = Some(silence);
        self.tell(JobEvent { checkpoint_id, duration_ms, ..event(EventKind::OutputResumed, text) });
    }

    /// A checkpoint is committed.
    pub(super) fn tell_checkpoint(&mut self, checkpoint_id: u64, has_output: bool) {
        let now = self.now();
        self.story.committed_at.insert(checkpoint_id, now);
        if has_output {
            self.story.first_output.get_or_insert(checkpoint_id);
        }
        if std::mem::take(&mut self.story.are_checkpoints_failing) {
            let since = self.since_newest(EventKind::CheckpointsFailing);
            let text =
                format!("checkpoint {checkpoint_id} is complete, after {} without one", duration_ms(since));
            let duration_ms = Some(since);
            self.tell(JobEvent { checkpoint_id, duration_ms, ..event(EventKind::CheckpointsBack, text) });
        }
    }

    /// The output of a checkpoint is visible.
    pub(super) fn tell_published(&mut self, checkpoint_id: u64) {
        self.story.publish_failure.clear();
        self.watch_output();
        let is_next_late = self.story.publishing.is_some_and(|(_, since)| since + LATE_AFTER <= self.now());
        if !is_next_late && std::mem::take(&mut self.story.is_output_late) {
            let since = self.since_newest(EventKind::PublicationDelayed);
            let text =
                format!("the output of checkpoint {checkpoint_id} is visible, {} later", duration_ms(since));
            let duration_ms = Some(since);
            self.tell(JobEvent { checkpoint_id, duration_ms, ..event(EventKind::PublicationResumed, text) });
        }
        // Output of the attempt before becomes visible before this one runs.
        let runs = matches!(self.lifecycle.stage(), Stage::Running | Stage::Committing | Stage::Publishing);
        let is_first = runs && self.story.first_output.is_some_and(|first| checkpoint_id >= first);
        if is_first {
            let text = format!("output is visible again, with checkpoint {checkpoint_id}");
            self.tell_output(&text, checkpoint_id);
        }
    }

    /// Milliseconds since the newest event of a kind.
    fn since_newest(&self, kind: EventKind) -> u64 {
        let newest = self.ledger.next().timeline.newest(kind);
        newest.map_or(0, |begun| self.since_unix_ms(begun.at_unix_ms))
    }

    /// A checkpoint or savepoint has failed. Of checkpoints only the first failure after a success is told.
    pub(super) fn tell_checkpoint_failure(
        &mut self,
        checkpoint_id: u64,
        failure: &CheckpointFailure,
        savepoint: Option<&str>,
    ) {
        let why = format!("{} ({})", failure.sentence(), failure.code());
        if let Some(directory) = savepoint {
            let text = format!("savepoint {checkpoint_id} at {directory} has failed: {why}");
            self.tell(JobEvent { checkpoint_id, ..event(EventKind::SavepointFailed, text) });
        } else if failure.counts() && !std::mem::replace(&mut self.story.are_checkpoints_failing, true) {
            let text = format!("checkpoint {checkpoint_id} has failed, and the job goes on without: {why}");
            self.tell(JobEvent { checkpoint_id, ..event(EventKind::CheckpointsFailing, text) });
        }
    }

    /// Remembers since when the first cut of the outbox has waited, also behind earlier ones.
    pub(super) fn watch_output(&mut self) {
        let (front, now) = (self.publishing.outbox().front(), self.now());
        if front.is_none() || self.story.publishing.map(|(cut, _)| cut) != front {
            let waiting = self.story.committed_at.split_off(&front.unwrap_or(u64::MAX));
            self.story.publishing = front.map(|cut| (cut, waiting.get(&cut).copied().unwrap_or(now)));
            self.story.committed_at = waiting;
        }
        self.show_output_delay();
    }

    /// A sink could not publish.
    pub(super) fn note_publish_failure(&mut self, sink: &OperatorUid, failure: Option<&Failure>) {
        if let Some(failure) = failure {
            self.story.publish_failure = format!("{sink}: {} ({})", failure.chain.join(": "), failure.code);
            self.show_output_delay();
        }
    }

    /// Keeps the diagnosis of late output up to date. The event only says how the delay began.
    pub(super) fn show_output_delay(&self) {
        if self.story.is_output_late {
            self.record.lock().watch.output_delay = self.why_output_waits();
        }
    }

    /// Empty if none waits.
    fn why_output_waits(&self) -> String {
        if !self.story.publish_failure.is_empty() {
            return self.story.publish_failure.clone();
        }
        let of_sink = |sink: String| match self.throttles.get(&OperatorUid(sink.clone())) {
            Some(throttle) if throttle.is_limited() => {
                format!("the target of the sink `{sink}` is slow, so the input of that sink is held back")
            }
            _ => format!("the sink `{sink}` is still publishing"),
        };
        Vec::from_iter(self.publishing.outbox().unanswered().into_iter().map(of_sink)).join(", and ")
    }

    /// When committed output will be late.
    pub(super) fn output_late_at(&self) -> Option<Duration> {
        let is_told = self.story.is_output_late && self.ledger.next().timeline.output_delay().is_some();
        let (cut, since) = self.story.publishing.filter(|_| !is_told)?;
        (self.publishing.outbox().front() == Some(cut)).then_some(since + LATE_AFTER)
    }

    /// Tells that committed output is late, if it is.
    pub(super) fn tell_late_output(&mut self) {
        if self.output_late_at().is_none_or(|at| at > self.now()) {
            return;
        }
        self.story.is_output_late = true;
        let (what, checkpoint_id) = match self.publishing.outbox().front() {
            Some(END) => ("the final output".to_owned(), 0),
            Some(FENCE) => ("the output of earlier attempts".to_owned(), 0),
            front => (format!("the output of checkpoint {}", front.unwrap_or(0)), front.unwrap_or(0)),
        };
        let why = self.why_output_waits();
        self.show_output_delay();
        let waited = duration_ms(millis(LATE_AFTER));
        let text = format!("{what} is committed, and not visible after {waited}: {why}");
        self.tell(JobEvent { checkpoint_id, ..event(EventKind::PublicationDelayed, text) });
    }

    /// This coordinator goes on with the job of another one, or of its own life before.
    pub(super) fn tell_adopted(&mut self, what: &str) {
        let text = format!("{}: {what}", self.leader());
        self.tell(event(EventKind::Adopted, text));
    }

    /// The same, and it cannot go on with the tasks.
    pub(super) fn tell_not_adopted(&mut self, why: &str) {
        self.story_stops();
        let text = format!("{}; {why}, and the job goes on {}", self.leader(), self.restored_place());
        self.tell(event(EventKind::NotAdopted, text));
    }

    fn leader(&self) -> String {
        format!("{} leads, in term {}", self.context.name, self.context.term)
    }

    fn tell_end(&mut self) {
        let ran = self.since_unix_ms(self.ledger.durable().submitted_at_unix_ms);
        let state = self.lifecycle.state();
        let (kind, text) = match state {
            JobState::Finished => {
                let text =
                    format!("all tasks have finished, and all output is visible, after {}", duration_ms(ran));
                (EventKind::Finished, text)
            }
            JobState::Canceled => {
                (EventKind::Canceled, format!("the job was canceled{}", self.last_kept(state)))
            }
            JobState::Failed if self.lifecycle.has_unpublished_end() => {
                let text = "the job has ended; its final output is committed and not visible: \
                            'weir publish' tries again";
                (EventKind::Failed, text.to_owned())
            }
            JobState::Failed => (EventKind::Failed, format!("the job has ended{}", self.last_kept(state))),
            // The next coordinator goes on with it.
            _ => return,
        };
        self.tell(JobEvent { duration_ms: Some(ran), ..event(kind, text) });
    }

    /// From where the job can be started again.
    fn last_kept(&self, state: JobState) -> String {
        let kept = self.restore.manifest_of(self.id).filter(|_| !self.are_deleted(state));
        let kept = kept.map(|manifest| self.checkpoint_path(manifest));
        kept.map_or_else(String::new, |path| format!("; it can be started again from {path}"))
    }
}

/// A number of tasks in words.
pub(super) fn tasks(count: usize) -> String {
    if count == 1 { "1 task".to_owned() } else { format!("{count} tasks") }
}
