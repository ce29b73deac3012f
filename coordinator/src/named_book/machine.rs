//! The upgrade of a named job as a state machine (pure). [`Book::step`] says what to do, from nothing but the
//! book and a look at its run, so any leader can go on at any point. [`Book::on`] records what came of it.
//!
//! ```text
//! check -> cut -> start -> probation -> stable
//!   |       |       |          \-- fails: the revision before goes on from the newest checkpoint
//!   |       |       \-- fails: the revision before goes on from the cut
//!   \-------\-- fails: the revision before runs on
//! ```
//! A rollback is the same way to an older revision. A run starts from the checkpoint that the run before
//! it has left, so nothing that is published is repeated. `builds.rs` has the ways to other state.

use weir_core::JobId;
use weir_proto::v1::{self, NamedJobPhase as Phase, RevisionStatus as Status};

use super::format::{Book, Checkpoints, Desired, Halt, Revision, Run, State};
use crate::timeline::shorten;

/// A revision on probation fails with so many restarts that no lost worker explains.
const FAILURES_MAX: usize = 3;
/// It also fails if checkpoints or publications do for this long, or for its probation if that is longer.
const STALL_MS_MIN: i64 = 60_000;
/// A run gets its first checkpoint at the latest after this time. Until then any change can be taken back.
const FIRST_CHECKPOINT_MS: i64 = 3_000;
/// Savepoints that a job remembers to have started from.
const SAVEPOINTS_MAX: usize = 20;
const CAUSE_BYTES_MAX: usize = 2000;
const DELAYED: &str = "the next run has to wait";

/// What the leader knows of the job of a run.
#[derive(Clone, Debug)]
pub(crate) enum Seen {
    /// Nothing.
    Absent,
    /// It has a master.
    Live(JobId, RunHealth),
    /// It is archived.
    Ended(JobId, RunEnd),
}

/// How a run is doing. Times are milliseconds since 1970-01-01 UTC.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunHealth {
    /// Since when all its tasks run, if they do.
    pub(crate) running_since: Option<i64>,
    /// When its last checkpoint began, once one is published. Its end tells of any other.
    pub(crate) checkpointed_at: Option<i64>,
    /// The causes of its restarts, other than lost workers.
    pub(crate) failures: Vec<String>,
    /// Since when its checkpoints fail or its output waits, and why.
    pub(crate) stall: Option<(i64, String)>,
}

impl RunHealth {
    /// Why a job that is on trial for this long has failed that trial.
    pub(crate) fn trouble(&self, now_unix_ms: i64, trial_ms: i64) -> Option<&str> {
        let stall =
            self.stall.as_ref().filter(|(since, _)| now_unix_ms - since >= trial_ms.max(STALL_MS_MIN));
        self.failures.get(FAILURES_MAX - 1).or(stall.map(|(_, why)| why)).map(String::as_str)
    }
}

/// What a run has left.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct RunEnd {
    pub(crate) ending: Ending,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) is_published: bool,
    /// When its last checkpoint began, if that is known.
    pub(crate) checkpointed_at: Option<i64>,
    /// Its `parallelism.default`; empty if that is not known.
    pub(crate) parallelism: String,
    /// The source that it has failed in, and when, if a snapshot would cure that.
    pub(crate) stale_source: Option<(String, i64)>,
}

impl RunEnd {
    pub(crate) fn is_unpublished(&self) -> bool {
        matches!(self.ending, Ending::Unpublished(_))
    }
}

/// How a run has ended.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Ending {
    Canceled,
    /// With this cause.
    Failed(String),
    /// Its input has ended, and its last output cannot be published. It may be started again for that.
    Unpublished(String),
    Finished,
    /// A user has stopped it with this savepoint.
    Stopped(String),
}

/// What a run starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    /// No state, as its user has said or because there never was any.
    Nothing,
    /// A checkpoint or savepoint.
    At { path: String, is_published: bool },
    /// There was state, and it is gone.
    Missing,
}

/// What the leader does next.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Step {
    /// Nothing, until the book changes or the run ends.
    Rest,
    /// It looks again soon.
    Watch,
    /// It only writes this down.
    Record(Event),
    /// It checks the target against the state of the run.
    Check,
    /// It ends the run at a new checkpoint if it can, and else at its last.
    Cut(JobId),
    /// It ends a failing run at its last checkpoint.
    Cancel(JobId),
    /// It ends the run at once, since another site has the job.
    GiveWay(JobId),
    /// It starts a run of the target.
    Start,
    /// It asks the run for a checkpoint.
    Checkpoint(JobId),
}

/// Something that the leader has done or seen.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Event {
    /// The run is to end: this revision is checked, or nothing is to run.
    Cuts(u32),
    /// The checkpoint of the cut for this revision has failed, and the run goes on.
    CutFailed(u32, String),
    /// The target cannot start yet.
    Delayed(String),
    /// This revision cannot start.
    Refused(u32, String),
    /// A run of this revision is about to be submitted. The text says why it has no way back.
    Starts(u32, String),
    Submitted(JobId),
    NotSubmitted,
    /// The run has its first checkpoint: now, and since when it runs.
    Checkpointed(i64, Option<i64>),
    ProbationPassed,
    ProbationFailed(String),
    /// The sources of this run have stopped at its last checkpoint.
    Stopped(JobId),
    Ended(RunEnd),
    /// Nobody knows what has become of the run.
    Lost,
    /// The state is to be removed.
    Purges,
    /// It is this time, at which a kept cut expires.
    CutsExpire(i64),
    /// These checkpoints are removed, or given up.
    Removed(Checkpoints),
}

impl Book {
    pub(crate) fn revision(&self, number: u32) -> Option<&Revision> {
        self.revisions.iter().find(|revision| revision.shown.number == number)
    }

    pub(super) fn edit(&mut self, number: u32, edit: impl FnOnce(&mut Revision)) {
        if let Some(revision) = self.revisions.iter_mut().find(|revision| revision.shown.number == number) {
            edit(revision);
        }
    }

    pub(super) fn status(&self, number: u32) -> Status {
        self.revision(number).map_or(Status::Unspecified, |revision| revision.shown.status())
    }

    pub(crate) fn run_id(&self) -> Option<JobId> {
        self.run.as_ref()?.job_id.parse().ok()
    }

    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.desired(), Desired::Deleted | Desired::Purged)
    }

    /// Whether nothing is left of it.
    pub(super) fn is_purged(&self) -> bool {
        let is_empty =
            self.run.is_none() && self.builds.is_empty() && self.stored_checkpoints().next().is_none();
        self.desired() == Desired::Purged && is_empty && !self.may_have_copy()
    }

    /// Whether the revision of its run may still be rolled back.
    pub(crate) fn may_roll_back(&self) -> bool {
        let revision = self.run.as_ref().and_then(|run| self.revision(run.revision));
        revision.is_some_and(|revision| revision.shown.status() == Status::Started && revision.previous > 0)
    }

    /// What a revision would start from. `checkpoint` is the last one of the run.
    pub(crate) fn source(&self, revision: &Revision, checkpoint: Option<String>) -> Source {
        let State { writer, path, is_published, .. } = &self.state;
        match checkpoint {
            _ if revision.is_fresh && !revision.has_checkpointed => Source::Nothing,
            _ if !revision.restore_path.is_empty() && !revision.has_checkpointed => {
                Source::At { path: revision.restore_path.clone(), is_published: false }
            }
            // The cut will publish it.
            Some(path) => Source::At { path, is_published: true },
            None if !path.is_empty() => Source::At { path: path.clone(), is_published: *is_published },
            None if *writer == 0 => Source::Nothing,
            None => Source::Missing,
        }
    }

    /// The parallelism that a revision takes over in place of its own: a rescale holds until the declared
    /// one changes. `present` is that of the run.
    pub(crate) fn inherited_parallelism(
        &self,
        revision: &Revision,
        present: Option<String>,
    ) -> Option<String> {
        let last = self.revision(self.last_started);
        let last = last.filter(|last| last.declared_parallelism == revision.declared_parallelism);
        let inherited = last.map(|last| present.unwrap_or_else(|| last.last_parallelism.clone()));
        inherited.into_iter().chain([revision.last_parallelism.clone()]).find(|text| !text.is_empty())
    }

    pub(crate) fn phase(&self) -> Phase {
        match (self.run_phase(), self.open_build()) {
            (Phase::Starting, _) if self.reconciliation().is_some() && self.is_held_by_build() => {
                Phase::Reconciling
            }
            (phase @ (Phase::Cutting | Phase::Deleted), _) | (phase, None) => phase,
            (Phase::Suspended, Some(build)) if !build.resumes => Phase::Suspended,
            (_, Some(_)) => Phase::Building,
        }
    }

    /// The phase as far as it concerns the runs.
    fn run_phase(&self) -> Phase {
        let run = self.run.as_ref().filter(|_| self.halt() == Halt::No);
        match (run, self.desired(), self.halt()) {
            (None, Desired::Deleted | Desired::Purged, _) => Phase::Deleted,
            (None, ..) if self.has_moved() => Phase::Suspended,
            (None, _, Halt::Finished) => Phase::Finished,
            (None, Desired::Suspended, _) => Phase::Suspended,
            (None, _, Halt::Failed) => Phase::Failed,
            (None, ..) => Phase::Starting,
            (Some(run), desired, _) if run.is_cutting || desired != Desired::Running => Phase::Cutting,
            (Some(_), ..) if self.is_held_by_build() => Phase::Cutting,
            (Some(run), ..) if run.revision != self.target => Phase::Checking,
            (Some(run), ..) if run.checkpointed_at_unix_ms.is_none() => Phase::Starting,
            (Some(run), ..) if self.status(run.revision) == Status::Started => Phase::Probation,
            (Some(_), ..) => Phase::Running,
        }
    }

    /// The job as users see it. Only some may see the causes of failures, which can quote rows.
    pub(crate) fn shown(&self, role: v1::TokenRole) -> v1::NamedJob {
        let told = |cause: &str| match cause.is_empty() || role >= v1::TokenRole::Operator {
            true => cause.to_owned(),
            false => "only operators see its details".to_owned(),
        };
        let revision = |revision: &Revision| v1::Revision {
            failure: told(&revision.shown.failure),
            rewindable_until_unix_ms: self.cut_of(revision.shown.number).map_or(0, |cut| cut.until_unix_ms),
            ..revision.shown.clone()
        };
        v1::NamedJob {
            name: self.name.clone(),
            phase: self.phase().into(),
            revision: self.last_started,
            target_revision: self.wanted(),
            job_id: self.revision(self.last_started).map(|of| of.shown.job_id.clone()).unwrap_or_default(),
            alarm: match self.alarm.as_str() {
                _ if self.has_moved() => self.moved(),
                _ if self.tenure.is_in_doubt => super::sites::IN_DOUBT.to_owned(),
                "" => String::new(),
                alarm => format!("{alarm}: {}", told(&self.alarm_cause)),
            },
            state_path: if self.run.is_none() { self.state.path.clone() } else { String::new() },
            revisions: self.revisions.iter().rev().map(revision).collect(),
            owner: self.owner.clone(),
            rebuild: self.shown_build(),
            rebuilt_by_order_at_unix_ms: self.rebuilt_by_order_at_unix_ms,
        }
    }

    /// Decides what is next.
    pub(crate) fn step(&self, seen: &Seen, now_unix_ms: i64) -> Step {
        let Some(run) = &self.run else {
            return match self.desired() {
                Desired::Running if self.is_held_by_build() => Step::Rest,
                Desired::Running if self.halt() == Halt::No && !self.has_moved() => Step::Start,
                Desired::Purged if self.state.owned.is_some() => Step::Record(Event::Purges),
                _ => Step::Rest,
            };
        };
        Step::Record(match seen {
            Seen::Absent if run.job_id.is_empty() => Event::NotSubmitted,
            Seen::Absent => Event::Lost,
            Seen::Live(id, _) | Seen::Ended(id, _) if run.job_id.is_empty() => Event::Submitted(*id),
            Seen::Live(id, _) if self.has_moved() => return Step::GiveWay(*id),
            Seen::Live(..) | Seen::Ended(_, RunEnd { ending: Ending::Unpublished(_), .. })
                if self.halt() != Halt::No =>
            {
                return Step::Watch;
            }
            Seen::Ended(_, end) => Event::Ended(end.clone()),
            Seen::Live(id, health) => return self.step_of_live(run, (*id, health), now_unix_ms),
        })
    }

    fn step_of_live(&self, run: &Run, (id, health): (JobId, &RunHealth), now: i64) -> Step {
        if run.checkpointed_at_unix_ms.is_none() && health.checkpointed_at.is_some() {
            return Step::Record(Event::Checkpointed(now, health.running_since));
        }
        let is_rolled_back = self.status(run.revision) == Status::Failed && self.target < run.revision;
        match self.run_phase() {
            Phase::Cutting if !run.is_cutting => return Step::Record(Event::Cuts(self.target)),
            Phase::Cutting if is_rolled_back => return Step::Cancel(id),
            Phase::Cutting => return Step::Cut(id),
            Phase::Checking if self.target == self.state.writer => {
                return Step::Record(Event::Cuts(self.target));
            }
            Phase::Checking => return Step::Check,
            Phase::Running if self.status(run.revision) != Status::Failed => return Step::Rest,
            _ => {}
        }
        let probation_ms = self.revision(run.revision).map_or(0, |of| of.probation_ms as i64);
        let patience_ms = probation_ms.max(STALL_MS_MIN);
        let failure = health.trouble(now, probation_ms);
        if let Some(cause) = failure.filter(|_| self.status(run.revision) == Status::Started) {
            return Step::Record(Event::ProbationFailed(cause.to_owned()));
        }
        let Some(since) = health.running_since else { return Step::Watch };
        // One that has failed without a way back may heal, as after an outage.
        let heals_at = (self.status(run.revision) == Status::Failed).then_some(since + patience_ms);
        match run.checkpointed_at_unix_ms.map(|at| heals_at.unwrap_or(at + probation_ms)) {
            Some(_) if probation_ms == 0 && heals_at.is_none() => Step::Record(Event::ProbationPassed),
            Some(end) if health.checkpointed_at >= Some(end) => match health.stall {
                None => Step::Record(Event::ProbationPassed),
                Some(_) => Step::Watch,
            },
            end if now >= end.unwrap_or(since + FIRST_CHECKPOINT_MS) => Step::Checkpoint(id),
            _ => Step::Watch,
        }
    }

    /// Takes an event. A user may have changed the book since the step that has led to it.
    pub(crate) fn on(&mut self, event: Event) {
        let running = self.run.as_ref().map_or(0, |run| run.revision);
        let is_wanted = self.desired() == Desired::Running && !self.has_moved() && !self.is_held_by_build();
        if self.alarm == DELAYED && matches!(event, Event::Cuts(_) | Event::Starts(..)) {
            self.alarm.clear();
        }
        match event {
            Event::Delayed(cause) if self.alarm.is_empty() => self.raise(DELAYED.to_owned(), cause),
            Event::Cuts(checked) => {
                self.set_cutting(!is_wanted || checked == self.target && checked != running)
            }
            Event::CutFailed(next, cause) => {
                self.set_cutting(false);
                let cause = format!("the running revision could not be stopped: {cause}");
                match self.open_build().filter(|_| self.is_held_by_build()) {
                    Some(build) => self.build_failed(build.key, cause),
                    None => self.refused(next, cause),
                }
            }
            Event::Refused(revision, cause) => self.refused(revision, cause),
            Event::Starts(revision, one_way)
                if revision == self.target && is_wanted && self.run.is_none() =>
            {
                let previous = self.state.writer;
                self.run = Some(Run { revision, ..Run::default() });
                if self.status(revision) == Status::Pending {
                    self.edit(revision, |of| {
                        (of.previous, of.shown.one_way) = (previous, one_way);
                        of.shown.set_status(Status::Started);
                    });
                }
            }
            Event::Submitted(id) => {
                self.run.iter_mut().for_each(|run| run.job_id = id.to_string());
                self.edit(running, |of| (of.shown.job_id, of.shown.pause_ms) = (id.to_string(), 0));
                (self.last_started, self.run_key) = (running, self.run_key.wrapping_add(1));
            }
            Event::NotSubmitted => self.run = None,
            Event::Checkpointed(now, running_since) => {
                self.run.iter_mut().for_each(|run| run.checkpointed_at_unix_ms = Some(now));
                if let Some((cut, since)) = self.state.cut_at_unix_ms.zip(running_since) {
                    self.edit(running, |of| of.shown.pause_ms = (since - cut).max(0) as u64);
                }
                self.replace_state(State { writer: running, ..State::default() });
            }
            Event::ProbationPassed => self.passed(running),
            Event::ProbationFailed(cause) => self.failed(running, cause),
            Event::Stopped(id) => self.stopped_run = id.to_string(),
            Event::Ended(end) => self.ended(running, end),
            Event::Lost => {
                // Its origin may lie behind output that it has published.
                (self.run, self.state) = (None, State { writer: running, ..State::default() });
                self.set_halt(Halt::Failed);
                let cure = "apply the job with -s and the last checkpoint of that run".to_owned();
                self.raise(format!("the end of revision {running} is not known"), cure);
            }
            Event::Purges if self.desired() == Desired::Purged => self.replace_state(State::default()),
            Event::Delayed(_) | Event::Starts(..) | Event::Purges => {}
            Event::CutsExpire(now) => self.expire_cuts(now),
            Event::Removed(checkpoints) => self.obsolete.retain(|other| *other != checkpoints),
        }
    }

    fn set_cutting(&mut self, is_cutting: bool) {
        self.run.iter_mut().for_each(|run| run.is_cutting = is_cutting);
    }

    pub(super) fn raise(&mut self, alarm: String, mut cause: String) {
        shorten(&mut cause, CAUSE_BYTES_MAX);
        (self.alarm, self.alarm_cause) = (alarm, cause);
    }

    /// There is newer state, so no run will need the present one.
    pub(super) fn replace_state(&mut self, state: State) {
        let writer = state.writer;
        let before = std::mem::replace(&mut self.state, state);
        self.abandon_reconciliation();
        let applied_at = self.revision(writer).map(|revision| revision.shown.applied_at_unix_ms);
        let checkpointed_at = self.run.as_ref().and_then(|run| run.checkpointed_at_unix_ms);
        self.keep_cut(
            before.clone(),
            applied_at.max(checkpointed_at).max(before.cut_at_unix_ms).unwrap_or(0),
        );
        self.lacks_history &= !self.revision(writer).is_some_and(|new| new.is_fresh && !new.has_checkpointed);
        self.has_dropped_state |= self.drops_state(writer, &before);
        let named = self.revision(writer).map(|of| of.restore_path.clone());
        for path in named.into_iter().chain((before.writer == 0).then_some(before.path)) {
            if !path.is_empty() && !self.restored_from.contains(&path) {
                self.restored_from.insert(0, path);
                self.restored_from.truncate(SAVEPOINTS_MAX);
            }
        }
        self.edit(writer, |of| of.has_checkpointed = true);
        // The checkpoint has come while a rollback to the cut was under way.
        let is_one_way = self.revision(writer).is_some_and(|of| !of.shown.one_way.is_empty());
        if self.target < writer && is_one_way {
            self.target = writer;
            self.alarm = format!("revision {writer} has failed, and cannot be rolled back");
        }
    }

    /// Whether the first state of this revision lacks something that earlier revisions have computed.
    fn drops_state(&self, number: u32, before: &State) -> bool {
        let has_past = self.revisions.iter().any(|revision| revision.has_checkpointed);
        let started_empty = before.writer == 0 && before.path.is_empty();
        let new = self.revision(number).filter(|revision| !revision.has_checkpointed);
        has_past && new.is_some_and(|new| new.is_fresh || !new.discard.is_empty() || started_empty)
    }

    fn passed(&mut self, number: u32) {
        if self.status(number) == Status::Failed && number + 1 == self.next_number() {
            self.alarm.clear();
        }
        self.edit(number, |of| {
            of.shown.failure.clear();
            of.shown.set_status(Status::Stable);
        });
    }

    /// The revision that should go on with the state of `writer`: the last one before it that has not
    /// failed, if there is a way back to it, and else itself.
    fn fallback(&self, writer: u32) -> u32 {
        let back = |of: &&Revision| self.revision(of.previous).filter(|_| of.shown.one_way.is_empty());
        let mut chain = std::iter::successors(self.revision(writer), back);
        chain.find(|of| of.shown.status() != Status::Failed).map_or(writer, |of| of.shown.number)
    }

    pub(super) fn mark_failed(&mut self, number: u32, cause: &str) {
        if matches!(self.status(number), Status::Pending | Status::Started) {
            self.edit(number, |of| {
                of.shown.failure = cause.to_owned();
                shorten(&mut of.shown.failure, CAUSE_BYTES_MAX);
                of.shown.set_status(Status::Failed);
            });
        }
    }

    /// The target cannot start: whichever revision has the state goes on.
    fn refused(&mut self, number: u32, cause: String) {
        let holder = self.run.as_ref().map_or(self.state.writer, |run| run.revision);
        if number != self.target || number == holder && self.run.is_some() {
            return;
        }
        let alarm = if holder == 0 || holder == number {
            self.set_halt(Halt::Failed);
            format!("revision {number} cannot start")
        } else {
            self.target = if number > holder { self.fallback(holder) } else { holder };
            format!("revision {number} cannot start, so revision {} goes on", self.target)
        };
        if number > holder {
            self.mark_failed(number, &cause);
        }
        self.raise(alarm, cause);
    }

    /// The run of a revision fails. If that is on probation and has a way back, it is rolled back.
    pub(super) fn failed(&mut self, number: u32, cause: String) {
        let revision = self.revision(number).filter(|of| of.shown.status() == Status::Started);
        let had_previous = revision.is_some_and(|revision| revision.previous > 0);
        let is_on_probation = revision.is_some();
        self.mark_failed(number, &cause);
        let fallback = is_on_probation.then(|| self.fallback(self.state.writer));
        let alarm =
            match fallback.filter(|fallback| *fallback > 0 && self.status(*fallback) != Status::Failed) {
                _ if number != self.target => return,
                Some(fallback) => {
                    self.target = fallback;
                    format!("revision {number} has failed, and is rolled back to revision {fallback}")
                }
                None if had_previous => format!("revision {number} has failed, and cannot be rolled back"),
                None => format!("revision {number} has failed"),
            };
        self.raise(alarm, cause);
    }

    fn ended(&mut self, writer: u32, end: RunEnd) {
        let RunEnd { ending, checkpoints, is_published, checkpointed_at, parallelism, stale_source } = end;
        if let Ending::Unpublished(cause) = ending {
            self.set_halt(Halt::Failed);
            return self
                .raise(format!("the last output of revision {writer} waits for `weir publish`"), cause);
        }
        let was_cut = self.run.take().is_some_and(|run| run.is_cutting);
        if std::mem::take(&mut self.halt) != i32::from(Halt::No) {
            self.alarm.clear();
        }
        if !parallelism.is_empty() {
            self.edit(writer, |of| of.last_parallelism = parallelism);
        }
        let is_wanted = self.desired() == Desired::Running;
        let state = State { writer, ..State::default() };
        match (&ending, checkpoints.paths.last().cloned()) {
            (Ending::Finished, _) => self.replace_state(state),
            (Ending::Stopped(path), _) => {
                self.replace_state(State { path: path.clone(), is_published: true, ..state });
            }
            (_, Some(path)) => {
                let cut_at_unix_ms = checkpointed_at.filter(|_| was_cut && is_wanted);
                let owned = Some(checkpoints);
                self.replace_state(State { path, is_published, owned, cut_at_unix_ms, ..state });
            }
            (_, None) => {}
        }
        match ending {
            Ending::Finished => self.finished(writer),
            Ending::Failed(cause) => {
                if stale_source.is_some_and(|(source, now)| self.cure(source, &cause, now)) {
                    return;
                }
                self.failed(writer, cause);
                if self.target == writer {
                    self.set_halt(Halt::Failed);
                }
            }
            _ if is_wanted && !was_cut => {
                self.set_desired(Desired::Suspended);
                self.resume_after_build(false);
            }
            _ => {}
        }
    }

    fn finished(&mut self, number: u32) {
        self.give_up_cuts();
        if self.status(number) == Status::Started {
            self.edit(number, |of| of.shown.set_status(Status::Stable));
        }
        if self.revision(self.target).is_some_and(|next| self.source(next, None) == Source::Missing) {
            self.mark_failed(self.target, "the job has finished before this revision could take over");
            self.target = number;
            self.set_halt(Halt::Finished);
        }
    }
}
