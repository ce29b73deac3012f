//! What the orders of users do to a book (pure). Each can be repeated without another effect.

use tonic::Status;
use weir_proto::v1::{self, ApplyOutcome, RevisionStatus};

use super::format::{Book, BuildOrder, Desired, Halt, Revision, State};
use super::{is_same_place, no_job};

/// Revisions that a job keeps.
const REVISIONS_MAX: usize = 10;
/// The generation of a resource that has deleted its job.
const DELETED: i64 = i64::MAX;

/// An order to run a plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Application {
    /// What it would add, without a number.
    pub(crate) revision: Revision,
    pub(crate) retries: bool,
    /// It resets a watermark, so it adds a revision even if the job has its plan.
    pub(crate) rewinds: bool,
    pub(crate) suspends: Option<bool>,
    pub(crate) owner: Option<v1::JobOwner>,
    /// The revision that was edited; 0 for any.
    pub(crate) base: u32,
    /// The build from which the revision gets its state.
    pub(crate) build: Option<BuildOrder>,
    /// Its user accepts state that is not what the plan would have computed.
    pub(crate) from_now_on: bool,
    /// The keyed sinks from which no build is to delete rows; empty to leave that as it is.
    pub(crate) keep_rows: Vec<String>,
}

/// How an application relates to a book.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Novelty {
    /// It adds a revision.
    New,
    /// This revision has its plan.
    Known(ApplyOutcome, u32),
    /// The same, and it has had its effect already.
    Repeated(ApplyOutcome, u32),
}

impl Book {
    /// The number that the next revision gets.
    pub(crate) fn next_number(&self) -> u32 {
        self.revisions.last().map_or(0, |newest| newest.shown.number) + 1
    }

    /// The revision that ran before the target, and has not failed.
    pub(crate) fn revision_before(&self) -> Option<u32> {
        let digest = &self.revision(self.target)?.shown.digest;
        let is_good = |of: &&Revision| of.has_checkpointed && of.shown.status() != RevisionStatus::Failed;
        let mut earlier = self.revisions.iter().filter(is_good).map(|of| &of.shown);
        earlier.rfind(|of| of.number < self.target && of.digest != *digest).map(|of| of.number)
    }

    /// Whether a later request of this resource has come first.
    ///
    /// **Errors**: the job belongs to another one.
    pub(crate) fn is_stale(&self, sender: Option<&v1::JobOwner>) -> Result<bool, Status> {
        match self.owner.as_ref().zip(sender) {
            Some((owner, sender)) if owner.uid == sender.uid => Ok(sender.generation < owner.generation),
            Some((owner, _)) if !self.is_deleted() => Err(Status::failed_precondition(format!(
                "'{0}' belongs to the resource with the uid {1}: choose another name, or free this one with \
                 `weir delete {0}`, which keeps its state",
                self.name, owner.uid
            ))),
            _ => Ok(false),
        }
    }

    /// Compares an application with what the job has. Drops a savepoint that it has started from before.
    ///
    /// **Errors**: another owner, or an edit of an outdated revision.
    pub(crate) fn novelty(&self, application: &mut Application) -> Result<Novelty, Status> {
        if self.is_stale(application.owner.as_ref())? {
            return Ok(Novelty::Repeated(ApplyOutcome::Stale, 0));
        }
        if self.desired() == Desired::Purged {
            return Err(Status::aborted(format!(
                "'{}' is still being purged: apply it after that",
                self.name
            )));
        }
        self.check_not_moved()?;
        let new = &mut application.revision;
        let has_failed = |number: u32| {
            self.status(number) == RevisionStatus::Failed
                || number == self.target && self.halt() == Halt::Failed
        };
        let outcome = |number| match has_failed(number) {
            true => ApplyOutcome::FailedBefore,
            false => ApplyOutcome::Unchanged,
        };
        let mut same = self.revisions.iter().rev().filter(|of| of.shown.digest == new.shown.digest);
        if let Some(sent) = same.clone().find(|of| !new.key.is_empty() && of.key == new.key) {
            let number = sent.shown.number;
            let outcome = if has_failed(number) { outcome(number) } else { ApplyOutcome::Applied };
            return Ok(Novelty::Repeated(outcome, number));
        }
        let same = [self.wanted(), self.target]
            .into_iter()
            .find_map(|number| same.clone().find(|revision| revision.shown.number == number))
            .or(same.next());
        // So what a person on call has done holds until the resource changes.
        if application.owner.is_some() && application.owner == self.owner && !application.retries {
            let number = same.map_or(self.wanted(), |of| of.shown.number);
            return Ok(Novelty::Repeated(outcome(number), number));
        }
        if self.restored_from.iter().any(|path| is_same_place(path, &new.restore_path)) {
            new.restore_path.clear();
        }
        let is_under_way = self.open_build().is_some_and(|build| {
            Some(&build.order) == application.build.as_ref()
                && same.is_some_and(|same| same.shown.number == build.revision)
        });
        // The order of a resource stays in it, and so holds only for a change.
        let builds = application.build.is_some() && application.owner.is_none() && !is_under_way;
        let starts_anyway = self.is_deleted() || application.rewinds || builds;
        let starts_alike = |of: &&Revision| {
            !new.is_fresh && (new.restore_path.is_empty() || new.restore_path == of.restore_path)
        };
        match same.filter(starts_alike).filter(|_| !starts_anyway).map(|of| of.shown.number) {
            Some(number) if has_failed(number) && application.retries && !is_under_way => {}
            Some(number) if is_under_way => return Ok(Novelty::Known(ApplyOutcome::Unchanged, number)),
            Some(number) if has_failed(number) || number == self.target || number == self.wanted() => {
                return Ok(Novelty::Known(outcome(number), number));
            }
            _ => {}
        }
        if application.base > 0 && application.base < self.wanted() {
            return Err(Status::aborted(format!(
                "revision {} was applied since revision {}: look at its changes first",
                self.wanted(),
                application.base
            )));
        }
        Ok(Novelty::New)
    }

    /// Takes an application whose novelty this is.
    pub(crate) fn apply(&mut self, application: Application, novelty: Novelty) {
        let suspends = match novelty {
            Novelty::Repeated(..) => return,
            Novelty::Known(outcome, number) => {
                if outcome == ApplyOutcome::Unchanged {
                    // Its user has taken the failed change back, or the one that is being built.
                    self.alarm.clear();
                    if number != self.wanted() {
                        self.abandon_build();
                    }
                }
                application.suspends
            }
            Novelty::New => {
                let suspends = application.suspends.unwrap_or(false);
                // A job that is stopped stays so until its new state is there.
                let waits = application.build.is_some() && self.desired() != Desired::Running;
                self.add(application.revision, application.build, !suspends);
                Some(suspends || waits)
            }
        };
        self.remember_kept_rows(&application.keep_rows);
        self.owner = application.owner.or(self.owner.take().filter(|_| !self.is_deleted()));
        if let Some(suspends) = suspends {
            self.set_desired(if suspends { Desired::Suspended } else { Desired::Running });
        }
        if let Some(suspends) = application.suspends {
            self.resume_after_build(!suspends);
        }
    }

    pub(super) fn resume_after_build(&mut self, resumes: bool) {
        self.builds.iter_mut().for_each(|build| build.resumes = resumes);
    }

    fn add(&mut self, mut revision: Revision, build: Option<BuildOrder>, resumes: bool) {
        self.abandon_build();
        let waiting = self.revisions.iter_mut().filter(|of| of.shown.status() == RevisionStatus::Pending);
        waiting.for_each(|of| of.shown.set_status(RevisionStatus::Skipped));
        let starts_elsewhere = revision.is_fresh || !revision.restore_path.is_empty();
        // Where the job has no state, this start also holds for a revision that corrects this one.
        let has_state = !self.state.path.is_empty() || self.run.is_some();
        if starts_elsewhere && (!has_state || self.state.writer == 0) {
            self.state = State { path: revision.restore_path.clone(), ..State::default() };
        }

        let number = self.next_number();
        let running = self.run.as_ref().map_or(0, |run| run.revision);
        revision.shown.number = number;
        revision.shown.set_status(RevisionStatus::Pending);
        match build {
            Some(order) => {
                if self.status(self.target) == RevisionStatus::Skipped {
                    self.target = if running > 0 { running } else { self.state.writer };
                }
                revision.shown.state_from = order.kind().word().to_owned();
                self.begin_build(order, number, resumes, revision.shown.applied_at_unix_ms);
            }
            None => {
                self.target = number;
                self.set_halt(Halt::No);
            }
        }
        self.revisions.push(revision);
        if self.halt() == Halt::No {
            self.alarm.clear();
        }
        let previous = self.revision(self.state.writer).map_or(0, |of| of.previous);
        let mut needed = vec![self.state.writer, previous, running, self.last_started, self.target];
        needed.extend(self.builds.iter().map(|build| build.revision));
        needed.extend(self.cuts.iter().map(|cut| cut.writer));
        let oldest = self.revisions.iter().position(|of| !needed.contains(&of.shown.number));
        if let Some(oldest) = oldest.filter(|_| self.revisions.len() > REVISIONS_MAX) {
            self.revisions.remove(oldest);
        }
    }

    pub(super) fn check_not_deleted(&self) -> Result<(), Status> {
        match self.is_deleted() {
            true => Err(Status::failed_precondition(format!("'{}' is deleted: apply it again", self.name))),
            false => Ok(()),
        }
    }

    pub(crate) fn suspend(&mut self) -> Result<(), Status> {
        self.check_not_deleted()?;
        self.set_desired(Desired::Suspended);
        self.resume_after_build(false);
        Ok(())
    }

    /// Also acknowledges the alarm.
    pub(crate) fn resume(&mut self) -> Result<(), Status> {
        self.check_not_deleted()?;
        self.check_not_moved()?;
        if self.halt() == Halt::Finished {
            return Err(Status::failed_precondition(format!(
                "'{}' has finished and has no state: apply it with --fresh, or with -s and a savepoint",
                self.name
            )));
        }
        self.set_desired(Desired::Running);
        self.resume_after_build(true);
        self.set_halt(Halt::No);
        self.alarm.clear();
        Ok(())
    }

    pub(crate) fn delete(&mut self, order: &v1::DeleteJobRequest) -> Result<(), Status> {
        if let Some(sender) = &order.owner {
            let owner = self.owner.as_mut().filter(|owner| owner.uid == sender.uid);
            owner.ok_or_else(|| no_job(&self.name))?.generation = DELETED;
        }
        if order.purge && self.run.is_some() && self.halt() != Halt::No {
            return Err(Status::failed_precondition(format!(
                "'{}' has output that waits for `weir publish` or `weir cancel --abandon-output`",
                self.name
            )));
        }
        let purges = order.purge || self.desired() == Desired::Purged;
        self.abandon_build();
        if purges {
            self.abandon_reconciliation();
            self.give_up_cuts();
        }
        self.set_desired(if purges { Desired::Purged } else { Desired::Deleted });
        self.alarm.clear();
        Ok(())
    }
}
