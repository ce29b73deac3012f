//! Rebuilds, rewinds and rereads as a state machine (pure). Each is a **build**: it makes new state beside
//! the run that serves, in jobs of its own. [`Book::build_step`] and [`Book::step`] know each other only by
//! the book.
//!
//! ```text
//! reading -> closing -> built -> reconciling -> over
//!    |          |         |          \-- fails: the job waits for a person, with the new state
//!    \----------\---------\-- fails or is cancelled: over, and the job goes on as it was
//! ```
//! The serving revision stays the target until the new state is written down.

use tonic::Status;
use weir_core::JobId;
use weir_proto::v1::{self, RevisionStatus};

use super::format::{Book, Build, BuildJob, BuildKind, BuildOrder, Checkpoints, Desired, Halt, Stage, State};
use super::machine::{Ending, RunEnd, Seen};

/// A round that reads for no longer than this is followed by the cut.
const SHORT_ROUND_MS: i64 = 2_000;
/// So is one up to this long, if it has gained little on the round before it.
const TOLERABLE_ROUND_MS: i64 = 60_000;
/// The job has no output during the last round, so the build fails if that takes longer.
const LAST_ROUND_MS_MAX: i64 = 10 * TOLERABLE_ROUND_MS;
/// How often one source is read again by itself, without a checkpoint of the job in between.
const REREADS_MAX: usize = 3;
const BEHIND: &str = "the rebuild does not catch up with the job";

/// What the leader does next for a build.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum BuildStep {
    /// It only writes this down.
    Record(BuildEvent),
    /// It looks again soon.
    Watch,
    /// It starts a round.
    StartRound,
    /// It finds out how far the round is. It has been running since that time.
    MeasureRound(JobId, i64),
    /// It ends the build's job at its last checkpoint.
    End(JobId),
    /// It writes the manifest that the next run starts from.
    Graft,
    /// It starts the job that corrects the keyed sinks.
    StartReconciling,
    /// It removes what the sources have created on servers.
    Release,
}

/// Something that the leader has done or seen for a build.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum BuildEvent {
    /// A job is about to be submitted. If it is a round and no run serves, it reads up to this state.
    JobStarts(String),
    Submitted(JobId),
    NotSubmitted,
    Progress(Vec<v1::SourceProgress>),
    /// The round has read all that it may, in so many milliseconds.
    RoundDone(i64),
    /// There are no more rounds to run.
    NothingToRead,
    Ended(RunEnd),
    Failed(String),
    Grafted(Graft),
    /// With the cause, if something is left on a server.
    Released(Option<String>),
}

/// The checkpoint that joins the state of a build with what it leaves as it was.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Graft {
    pub(crate) checkpoint: Checkpoints,
    /// The state that it replaces.
    pub(crate) replaces: String,
    /// The operators whose keyed sinks are to be corrected; empty if there are none.
    pub(crate) operators: Vec<String>,
    pub(crate) keep_rows: Vec<String>,
    /// What it adds to [`Book::spared_places`].
    pub(crate) spared_places: Vec<String>,
    /// The corrected sinks whose committed output it drops, although that may be on its way.
    pub(crate) unpublished_sinks: Vec<String>,
    /// Whether the build may have left out records that the job had read.
    pub(crate) lacks_history: bool,
    pub(crate) now_unix_ms: i64,
}

impl BuildKind {
    pub(crate) fn word(self) -> &'static str {
        match self {
            BuildKind::Rebuild => "rebuild",
            BuildKind::Rewind => "rewind",
            BuildKind::Reread => "reread",
        }
    }
}

impl Build {
    pub(crate) fn job_id(&self) -> Option<JobId> {
        self.job.as_ref()?.job_id.parse().ok()
    }

    /// Whether the job could still go on as if it had never been ordered.
    fn is_open(&self) -> bool {
        matches!(self.stage(), Stage::Reading | Stage::Closing | Stage::Built)
    }

    /// The build as another site has it, which only releases its sources.
    pub(super) fn left_behind(&self) -> Build {
        let (order, stage) = (self.order.clone(), Stage::Over.into());
        Build { order, stage, revision: self.revision, key: self.key, ..Build::default() }
    }

    fn shown(&self) -> v1::RebuildProgress {
        v1::RebuildProgress {
            kind: self.order.kind().word().to_owned(),
            revision: self.revision,
            job_id: self.job.as_ref().map(|job| job.job_id.clone()).unwrap_or_default(),
            began_at_unix_ms: self.began_at_unix_ms,
            sources: self.progress.clone(),
            can_cancel: self.is_open(),
        }
    }
}

impl Book {
    /// The build that has not replaced the state yet. There is at most one.
    pub(crate) fn open_build(&self) -> Option<&Build> {
        self.builds.iter().find(|build| build.is_open())
    }

    /// The build whose state the job has, while its keyed sinks lack the rows of that state.
    pub(crate) fn reconciliation(&self) -> Option<&Build> {
        self.builds.iter().find(|build| build.stage() == Stage::Reconciling)
    }

    /// The revision that is to run in the end.
    pub(crate) fn wanted(&self) -> u32 {
        self.open_build().map_or(self.target, |build| build.revision)
    }

    /// Whether a build needs the run to end, and no other to start.
    pub(crate) fn is_held_by_build(&self) -> bool {
        let holds = |build: &Build| match build.stage() {
            Stage::Reading => false,
            Stage::Closing | Stage::Built => true,
            Stage::Reconciling => build.job.is_some() || !self.starts_from_other_state(),
            // Its job may still write to the sinks.
            Stage::Over => build.job.is_some() && !build.operators.is_empty(),
        };
        self.builds.iter().any(holds)
    }

    /// Such a target needs no correction of the sinks. The revision before it does, if the target fails.
    fn starts_from_other_state(&self) -> bool {
        let target = self.revision(self.target).filter(|target| !target.has_checkpointed);
        target.is_some_and(|target| target.is_fresh || !target.restore_path.is_empty())
    }

    /// Whether the keyed sinks may be written.
    pub(super) fn may_reconcile(&self) -> bool {
        let is_own = !self.has_moved() && !self.tenure.is_in_doubt;
        is_own
            && self.desired() == Desired::Running
            && self.halt() == Halt::No
            && !self.starts_from_other_state()
    }

    pub(super) fn shown_build(&self) -> Option<v1::RebuildProgress> {
        self.open_build().or(self.reconciliation()).map(Build::shown)
    }

    /// The build that an order would add, for its check.
    pub(crate) fn trial_build(&self, order: BuildOrder) -> Build {
        // The key of runs was drawn, so this differs between jobs too.
        let key = self.run_key.rotate_left(32).wrapping_add(self.build_count);
        Build { order, key, accepts_gap: self.halt() == Halt::Failed, ..Build::default() }
    }

    /// Adds a build in place of the open one. `resumes` says whether the job runs after it.
    pub(super) fn begin_build(&mut self, order: BuildOrder, revision: u32, resumes: bool, now_unix_ms: i64) {
        self.abandon_build();
        self.builds.push(Build {
            revision,
            began_at_unix_ms: now_unix_ms,
            resumes,
            ..self.trial_build(order)
        });
        self.build_count += 1;
    }

    /// Gives the open build up, and with it the revision that it was for.
    pub(super) fn abandon_build(&mut self) {
        let Some(build) = self.builds.iter_mut().find(|build| build.is_open()) else { return };
        build.set_stage(Stage::Over);
        let revision = build.revision;
        if self.status(revision) == RevisionStatus::Pending {
            self.edit(revision, |skipped| skipped.shown.set_status(RevisionStatus::Skipped));
        }
        if self.alarm == BEHIND {
            self.alarm.clear();
        }
    }

    /// The state is given up, so its sinks need no correction.
    pub(super) fn abandon_reconciliation(&mut self) {
        let pending = self.builds.iter_mut().filter(|build| build.stage() == Stage::Reconciling);
        pending.for_each(|build| build.set_stage(Stage::Over));
    }

    /// The order of a user.
    pub(crate) fn cancel_build(&mut self) -> Result<(), Status> {
        if self.open_build().is_none() && self.reconciliation().is_some() {
            return Err(Status::failed_precondition(format!(
                "the sinks of '{0}' are being corrected already: `weir rollback {0} --rewind` goes back",
                self.name
            )));
        }
        self.abandon_build();
        Ok(())
    }

    /// The order of a user. It changes nothing if that source is being read again already.
    pub(crate) fn reread(&mut self, order: BuildOrder, now_unix_ms: i64) -> Result<(), Status> {
        if self.open_build().is_none_or(|build| build.order != order) {
            self.check_reread()?;
            let resumes = self.desired() == Desired::Running;
            self.remember_kept_rows(&order.keep_rows);
            self.begin_build(order, self.target, resumes, now_unix_ms);
            self.alarm.clear();
        }
        Ok(())
    }

    /// A list replaces the one before it. One with an empty name clears that.
    pub(super) fn remember_kept_rows(&mut self, named: &[String]) {
        if !named.is_empty() {
            self.keep_rows = named.iter().filter(|uid| !uid.is_empty()).cloned().collect();
            self.spared_places.clear();
        }
    }

    fn check_reread(&self) -> Result<(), Status> {
        self.check_not_deleted()?;
        self.check_not_moved()?;
        if self.shown_build().is_some() || self.target != self.state.writer {
            return Err(Status::failed_precondition(format!(
                "'{0}' is being changed, or has no checkpoint yet: `weir info {0}` shows how far it is",
                self.name
            )));
        }
        Ok(())
    }

    /// The run has failed in a way that a snapshot of this source cures. Returns whether one is taken.
    pub(super) fn cure(&mut self, source: String, cause: &str, now_unix_ms: i64) -> bool {
        let tries = self.state.reread.iter().filter(|reread| **reread == source).count();
        let is_allowed = self.revision(self.target).is_some_and(|revision| revision.rereads_by_itself);
        if !is_allowed || tries >= REREADS_MAX || self.state.path.is_empty() || self.check_reread().is_err() {
            return false;
        }
        self.set_halt(Halt::Failed);
        let cures = cause.to_owned();
        let order = BuildOrder { kind: BuildKind::Reread.into(), source, cures, ..BuildOrder::default() };
        self.begin_build(order, self.target, self.desired() == Desired::Running, now_unix_ms);
        true
    }

    /// The build that has something to do. All builds together have one job at a time.
    pub(crate) fn busy_build(&self) -> Option<&Build> {
        let working = self.builds.iter().find(|build| build.job.is_some());
        let reconciliation = self.reconciliation().filter(|_| self.may_reconcile() && self.run.is_none());
        let over = self.builds.iter().find(|build| build.stage() == Stage::Over);
        working.or(over).or(reconciliation).or(self.open_build())
    }

    /// Decides what is next for a build. `seen` is its job.
    pub(crate) fn build_step(&self, build: &Build, seen: &Seen, now_unix_ms: i64) -> BuildStep {
        let failed = |cause: &str| BuildStep::Record(BuildEvent::Failed(cause.to_owned()));
        if build.is_open() && self.has_moved() {
            return failed("another site has taken the job over");
        } else if build.is_open() && build.order.kind() == BuildKind::Reread && self.target != build.revision
        {
            return failed("the revision that it was for is rolled back");
        }
        let Some(job) = &build.job else {
            return match build.stage() {
                Stage::Closing | Stage::Built if self.run.is_some() => BuildStep::Watch,
                Stage::Reading | Stage::Closing => BuildStep::StartRound,
                Stage::Built => BuildStep::Graft,
                Stage::Reconciling => BuildStep::StartReconciling,
                Stage::Over => BuildStep::Release,
            };
        };
        let is_unwanted = match build.stage() {
            Stage::Over => true,
            Stage::Reconciling => !self.may_reconcile(),
            _ => job.read_ms.is_some(),
        };
        match seen {
            // A job that nobody knows of has changed nothing that a repetition would not set right.
            Seen::Absent => BuildStep::Record(BuildEvent::NotSubmitted),
            Seen::Live(id, _) | Seen::Ended(id, _) if job.job_id.is_empty() => {
                BuildStep::Record(BuildEvent::Submitted(*id))
            }
            Seen::Ended(_, end) => BuildStep::Record(BuildEvent::Ended(end.clone())),
            Seen::Live(id, _) if is_unwanted => BuildStep::End(*id),
            Seen::Live(..)
                if build.stage() == Stage::Closing
                    && self.state.cut_at_unix_ms.is_some_and(|cut| now_unix_ms > cut + LAST_ROUND_MS_MAX) =>
            {
                failed("it has not reached the cut within ten minutes")
            }
            Seen::Live(id, health) => match (health.trouble(now_unix_ms, 0), health.running_since) {
                // Its restart strategy may outlast an outage, which is better than hours of reading again.
                (Some(cause), _) if build.stage() != Stage::Reading || health.checkpointed_at.is_none() => {
                    failed(cause)
                }

                (_, Some(since)) if build.is_open() => BuildStep::MeasureRound(*id, since),
                _ => BuildStep::Watch,
            },
        }
    }

    /// Takes an event of the build with this key. A user may have changed the book since its step.
    pub(crate) fn on_build(&mut self, key: u64, event: BuildEvent) {
        let Some(index) = self.builds.iter().position(|build| build.key == key) else { return };
        let has_run = self.run.is_some();
        let build = &mut self.builds[index];
        match event {
            BuildEvent::JobStarts(_) if build.stage() == Stage::Over => {}
            BuildEvent::JobStarts(bound) => {
                build.job_count += 1;
                build.job = Some(BuildJob { bound, ..BuildJob::default() });
            }
            BuildEvent::Submitted(id) => build.job.iter_mut().for_each(|job| job.job_id = id.to_string()),
            BuildEvent::NotSubmitted => build.job = None,
            BuildEvent::Progress(progress) => build.progress = progress,
            BuildEvent::RoundDone(read_ms) => {
                build.job.iter_mut().for_each(|job| job.read_ms = Some(read_ms))
            }
            BuildEvent::NothingToRead if build.is_open() => {
                build.set_stage(if has_run { Stage::Closing } else { Stage::Built });
            }
            BuildEvent::NothingToRead => {}
            BuildEvent::Ended(end) => self.build_job_ended(index, end),
            BuildEvent::Failed(cause) => self.build_failed(key, cause),
            BuildEvent::Grafted(graft) => self.grafted(index, graft),
            BuildEvent::Released(trouble) => {
                let left = self.builds.remove(index).left;
                self.obsolete.extend(Some(left).filter(|left| !left.paths.is_empty()));
                if let Some(cause) = trouble {
                    self.raise("a rebuild may have left something on a source's server".to_owned(), cause);
                }
            }
        }
    }

    fn build_job_ended(&mut self, index: usize, end: RunEnd) {
        let may_reconcile = self.may_reconcile();
        let build = &mut self.builds[index];
        let (key, stage) = (build.key, build.stage());
        let Some(job) = build.job.take() else { return };
        if stage == Stage::Reconciling {
            // The next try starts from the last round again.
            self.obsolete.extend(Some(end.checkpoints).filter(|own| !own.paths.is_empty()));
            return match end.ending {
                Ending::Finished => self.builds[index].set_stage(Stage::Over),
                _ if !may_reconcile => {}
                Ending::Failed(cause) | Ending::Unpublished(cause) => self.build_failed(key, cause),
                _ => self.build_failed(key, "its job was ended by hand".to_owned()),
            };
        }
        let has_checkpoint = !end.checkpoints.paths.is_empty();
        if has_checkpoint {
            build.left.paths.extend(end.checkpoints.paths);
            build.left.store_keys = end.checkpoints.store_keys;
        }
        match (job.read_ms.filter(|_| has_checkpoint), end.ending) {
            _ if stage == Stage::Over => {}
            (Some(read_ms), _) => self.round_ended(index, &job.bound, read_ms),
            (None, Ending::Failed(cause)) => self.build_failed(key, cause),
            (None, _) => self.build_failed(key, "its job was ended by hand".to_owned()),
        }
    }

    fn round_ended(&mut self, index: usize, bound: &str, read_ms: i64) {
        let is_at_cut = self.run.is_none() && !bound.is_empty() && bound == self.state.path;
        let build = &mut self.builds[index];
        let has_gained = build.last_read_ms.replace(read_ms).is_none_or(|last| read_ms < last - last / 5);
        if is_at_cut {
            build.set_stage(Stage::Built);
        } else if read_ms <= SHORT_ROUND_MS || !has_gained && read_ms <= TOLERABLE_ROUND_MS {
            build.set_stage(Stage::Closing);
        } else if !has_gained && self.alarm.is_empty() {
            let cure = "apply it with a greater parallelism, or wait for a quieter time".to_owned();
            return self.raise(BEHIND.to_owned(), cure);
        }
        if self.alarm == BEHIND && self.is_held_by_build() {
            self.alarm.clear();
        }
    }

    pub(super) fn build_failed(&mut self, key: u64, cause: String) {
        let Some(build) = self.builds.iter().find(|build| build.key == key).cloned() else { return };
        let (kind, revision) = (build.order.kind().word(), build.revision);
        match build.stage() {
            Stage::Over => {}
            Stage::Reconciling => {
                self.set_halt(Halt::Failed);
                let alarm = format!(
                    "the keyed sinks could not be corrected after the {kind} of revision {revision}, and \
                     `weir resume` tries that again"
                );
                self.raise(alarm, cause);
            }
            _ if !build.order.cures.is_empty() => {
                self.abandon_build();
                self.failed(
                    revision,
                    format!("{}; it is not read again by itself: {cause}", build.order.cures),
                );
                if self.target != revision {
                    self.set_halt(Halt::No);
                }
            }
            _ => {
                if self.status(revision) == RevisionStatus::Pending {
                    self.mark_failed(revision, &cause);
                }
                self.abandon_build();
                self.raise(
                    format!("the {kind} of revision {revision} has failed, and changed nothing"),
                    cause,
                );
            }
        }
    }

    fn grafted(&mut self, index: usize, graft: Graft) {
        let build = self.builds[index].clone();
        if build.stage() != Stage::Built || self.run.is_some() || self.state.path != graft.replaces {
            // The manifest goes with the run in whose directory it lies.
            return;
        }
        let unfenced =
            self.reconciliation().into_iter().flat_map(|pending| pending.unpublished_sinks.clone());
        let unpublished_sinks = unfenced.chain(graft.unpublished_sinks).collect();
        self.abandon_reconciliation();
        let own = &mut self.builds[index];
        own.unpublished_sinks = unpublished_sinks;
        own.set_stage(if graft.operators.is_empty() { Stage::Over } else { Stage::Reconciling });
        own.operators = graft.operators;
        own.order.keep_rows = graft.keep_rows;
        self.spared_places.retain(|place| !graft.spared_places.contains(place));
        self.spared_places.extend(graft.spared_places);
        let before = std::mem::take(&mut self.state);
        let is_new = self.status(build.revision) == RevisionStatus::Pending;
        self.edit(build.revision, |revision| {
            revision.has_checkpointed = true;
            if is_new {
                revision.previous = before.writer;
                revision.shown.set_status(RevisionStatus::Started);
            }
        });
        // After it, the keyed sinks have no rows but those of the state.
        let is_whole = build.order.kind() == BuildKind::Rebuild && build.order.since_unix_ms.is_none();
        let mut reread = before.reread.clone();
        reread.extend((!build.order.cures.is_empty()).then_some(build.order.source));
        self.state = State {
            writer: build.revision,
            path: graft.checkpoint.paths.last().cloned().unwrap_or_default(),
            is_published: before.is_published,
            owned: Some(graft.checkpoint),
            cut_at_unix_ms: before.cut_at_unix_ms,
            is_grafted: true,
            reread,
        };
        self.keep_cut(before, graft.now_unix_ms);
        (self.lacks_history, self.has_dropped_state) = match self.cut_at(&build.order.cut) {
            Some(cut) => (cut.lacks_history, cut.has_dropped_state),
            None => (self.lacks_history || graft.lacks_history, self.has_dropped_state && !is_whole),
        };
        self.rebuilt_by_order_at_unix_ms = build.began_at_unix_ms;
        self.target = build.revision;
        self.set_halt(Halt::No);
        self.alarm.clear();
        if build.resumes {
            self.set_desired(Desired::Running);
        }
    }
}
