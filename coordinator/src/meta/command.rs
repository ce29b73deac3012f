//! The commands that change the metadata of a job, and their effects. Pure.
//!
//! Masters, and later the members of a replicated log, apply the same commands in the same order. The
//! invariants are asserted here, also in release builds. A master that would break one panics, and another
//! one continues from the durable metadata, which is still right.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, JobId, OperatorUid, WorkerId};
use weir_proto::v1::JobEvent;

use super::{AcceptedOrder, CompletedPointer, FinalState, JobMeta, PlacedAttempt};
use crate::killers::{self, WorkerKill};
use crate::states::{JobState, TaskKey};

/// A durable change of a job.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Command {
    /// A user submitted it.
    Submitted(Box<JobMeta>),
    /// An attempt begins.
    AttemptBegun {
        /// Greater than all earlier ones.
        attempt: u32,
        /// The new graph of the job, if it has changed.
        graph: Option<Bytes>,
    },
    /// A failure led to a restart.
    Restarted,
    /// Something for the job's timeline.
    Happened(JobEvent),
    /// Every task has its worker. Tasks may run when this is durable.
    Placed(PlacedAttempt),
    /// Regions of the placed attempt restart. Their tasks may run when this is durable.
    RegionsPlaced {
        /// Greater than all earlier attempts and region attempts.
        region_attempt: u32,
        /// The worker of each of their tasks.
        placement: BTreeMap<TaskKey, WorkerId>,
        /// The data addresses of all workers of the attempt that are not lost.
        addresses: BTreeMap<WorkerId, String>,
        /// The splits of all sources, encoded.
        splits: Bytes,
    },
    /// A task has crashed its worker.
    WorkerKilled(WorkerKill),
    /// A task of the placed attempt has finished.
    TaskFinished {
        /// Which.
        task: TaskKey,
        /// Its final state and counters.
        left: FinalState,
    },
    /// No task of the placed attempt runs any more.
    AttemptEnded,
    /// Checkpoints with ids below this one may begin.
    IdsReserved {
        /// The first that may not.
        until: CheckpointId,
    },
    /// A checkpoint is complete. Writing this is its commit point.
    CheckpointCommitted {
        /// Which, and where.
        pointer: CompletedPointer,
        /// As in [`Command::IdsReserved`].
        ids_until: CheckpointId,
    },
    /// Revokes a commit that has had no effect. Either its write failed, so it may or may not be on disk, or
    /// the sinks have refused all its output.
    CheckpointWithdrawn {
        /// Which.
        checkpoint: CheckpointId,
    },
    /// Checkpoints have failed.
    CheckpointsFailed {
        /// Number since the job was submitted.
        count: u64,
    },
    /// Checkpoints are no longer retained, and may be deleted.
    CheckpointsDropped(BTreeSet<CheckpointId>),
    /// Dropped checkpoints are deleted.
    CheckpointsDeleted(BTreeSet<CheckpointId>),
    /// The sources of the placed attempt are told to end after a savepoint.
    SourcesEnd,
    /// One sink has published its output of all checkpoints up to this one.
    SinkPublished {
        /// Which sink.
        sink: OperatorUid,
        /// The last of them.
        checkpoint: CheckpointId,
    },
    /// The output of all checkpoints up to this one is published.
    Published {
        /// The last of them.
        checkpoint: CheckpointId,
        /// The final states of finished tasks that no longer contain this output.
        finals: BTreeMap<TaskKey, Bytes>,
    },
    /// All tasks have finished, and their final output is committed.
    EndCommitted {
        /// The manifest of the end, encoded.
        manifest: Bytes,
    },
    /// A user gives up the final output.
    EndAbandoned,
    /// An order of a user is accepted.
    OrderAccepted(AcceptedOrder),
    /// The job has ended.
    Ended(JobEnd),
}

/// How a job ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobEnd {
    /// All its output is published.
    Published,
    /// It was canceled or has failed.
    WithoutEnd,
}

/// The metadata of a job after a command; `None` for a job that does not exist.
///
/// **Panics** if the command breaks an invariant.
pub(crate) fn apply(state: Option<JobMeta>, command: Command) -> Option<JobMeta> {
    match (state, command) {
        (None, Command::Submitted(job)) => Some(*job),
        (Some(job), Command::Ended(conclusion)) => {
            let is_kept = job.end.is_none() || conclusion != JobEnd::WithoutEnd;
            assert!(is_kept, "a durable end is never discarded: job {}", job.job);
            None
        }
        (Some(mut job), command) => {
            job.change(command);
            Some(job)
        }
        (None, command) => {
            panic!("nothing but its submission happens to a job that is not there: {command:?}")
        }
    }
}

/// The metadata that stays after a job has ended in `state`. A suspended job is resumed by the next
/// coordinator. A FAILED job with a committed end can still be published, and this is the only record of its
/// output.
pub(crate) fn metadata_after_end(job: JobMeta, state: JobState) -> Option<JobMeta> {
    let conclusion = match state {
        JobState::Suspended => return Some(job),
        JobState::Failed if job.end.is_some() => {
            return (!planted(planted::GIVEN_UP_END_FORGOTTEN)).then_some(job);
        }
        JobState::Finished => JobEnd::Published,
        _ => JobEnd::WithoutEnd,
    };
    apply(Some(job), Command::Ended(conclusion))
}

impl JobMeta {
    /// Applies a command other than the first and the last of a job.
    pub(super) fn change(&mut self, command: Command) {
        let job = self.job;
        match command {
            Command::Submitted(_) | Command::Ended(_) => panic!("job {job} is submitted once: {command:?}"),
            Command::AttemptBegun { attempt, graph } => {
                grows(job, "attempt", u64::from(self.attempt), u64::from(attempt));
                // After the end no task runs. An attempt only publishes, and the placement tells who wrote.
                let has_ended = self.end.is_some() || self.abandoned_end.is_some();
                let is_free = self.placed.is_none() || has_ended;
                assert!(is_free, "an attempt begins when no task of the last one runs: job {job}");
                self.attempt = attempt;
                self.graph = graph.unwrap_or_else(|| std::mem::take(&mut self.graph));
            }
            Command::Restarted => self.restart_count = self.restart_count.saturating_add(1),
            Command::Happened(event) => self.timeline.push(event),
            Command::WorkerKilled(kill) => killers::add(&mut self.worker_kills, kill),
            Command::Placed(placed) => {
                assert!(self.placed.is_none(), "tasks are placed once in an attempt: job {job}");
                assert_eq!(
                    placed.token.attempt.0, self.attempt,
                    "the attempt of job {job} that was begun is placed"
                );
                self.placed = Some(placed);
            }
            Command::RegionsPlaced { region_attempt, placement, addresses, splits } => {
                grows(job, "attempt", u64::from(self.attempt), u64::from(region_attempt));
                let placed = self.placed.as_mut().expect("regions restart within a placed attempt");
                let is_open = placement.keys().all(|task| !placed.finished.contains_key(task));
                assert!(is_open, "a task that has finished does not restart alone: job {job}");
                placed.restarted.extend(placement.keys().map(|task| (*task, region_attempt)));
                placed.placement.extend(placement);
                (self.attempt, placed.addresses, placed.splits) = (region_attempt, addresses, splits);
            }
            Command::TaskFinished { task, left } => {
                let placed = self.placed.as_mut().filter(|placed| placed.placement.contains_key(&task));
                placed.expect("only a task that was placed finishes").finished.insert(task, left);
            }
            Command::SourcesEnd => self.placed.iter_mut().for_each(|placed| placed.is_ending = true),
            Command::AttemptEnded => self.placed = None,
            Command::IdsReserved { until } => self.next_checkpoint = self.next_checkpoint.max(until),
            Command::OrderAccepted(accepted) => {
                // A stop does not replace a cancel.
                self.accepted = Some(if self.accepted == Some(AcceptedOrder::Cancel) {
                    AcceptedOrder::Cancel
                } else {
                    accepted
                });
            }
            Command::EndCommitted { manifest } => {
                let is_first = self.end.as_ref().is_none_or(|end| *end == manifest);
                assert!(is_first, "a durable end is never discarded: job {job}");
                let is_canceled = self.accepted == Some(AcceptedOrder::Cancel);
                assert!(!is_canceled, "a job whose cancel was accepted commits no end: job {job}");
                self.end = Some(manifest);
            }
            Command::EndAbandoned => {
                self.abandoned_end = self.end.take().or_else(|| self.abandoned_end.take());
                self.accepted = Some(AcceptedOrder::Cancel);
                // The output of the last checkpoint is given up too. A restarted coordinator would publish
                // it.
                let latest = self.latest().map_or(CheckpointId(0), |latest| latest.checkpoint);
                self.published = self.published.max(latest);
            }
            command => self.change_checkpoints(command),
        }
    }

    fn change_checkpoints(&mut self, command: Command) {
        let job = self.job;
        match command {
            Command::CheckpointCommitted { pointer, ids_until } => {
                let latest = self.latest().map_or(CheckpointId(0), |latest| latest.checkpoint);
                grows(job, "checkpoint", latest.0.max(self.published.0), pointer.checkpoint.0);
                assert!(
                    pointer.checkpoint < self.next_checkpoint,
                    "ids are reserved before they are given: job {job}"
                );
                self.retained.push(pointer);
                self.next_checkpoint = self.next_checkpoint.max(ids_until);
                self.completed_count += 1;
            }
            Command::CheckpointWithdrawn { checkpoint } => {
                assert!(
                    checkpoint > self.published,
                    "what is published is never discarded: job {job}, {checkpoint}"
                );
                let before = self.retained.len();
                self.retained.retain(|pointer| pointer.checkpoint != checkpoint);
                self.completed_count -= (before - self.retained.len()) as u64;
            }
            Command::CheckpointsFailed { count } => self.failed_count = count,
            Command::CheckpointsDropped(ids) => {
                let is_kept = self.latest().is_none_or(|latest| !ids.contains(&latest.checkpoint));
                assert!(is_kept, "the newest checkpoint of job {job} is kept");
                let retained = std::mem::take(&mut self.retained).into_iter();
                let (dropped, retained): (Vec<_>, _) =
                    retained.partition(|pointer| ids.contains(&pointer.checkpoint));
                self.retained = retained;
                self.dropped.extend(dropped);
            }
            Command::CheckpointsDeleted(ids) => {
                self.dropped.retain(|pointer| !ids.contains(&pointer.checkpoint))
            }
            Command::SinkPublished { sink, checkpoint } => {
                if checkpoint > self.published_by(&sink) {
                    self.sinks_ahead.insert(sink, checkpoint);
                }
            }
            Command::Published { checkpoint, finals } => {
                self.published = self.published.max(checkpoint);
                self.sinks_ahead.retain(|_, own| *own > checkpoint);
                for (task, state) in finals {
                    let finished = self.placed.as_mut().and_then(|placed| placed.finished.get_mut(&task));
                    finished.into_iter().for_each(|left| left.state = state.clone());
                }
            }
            command => unreachable!("{command:?} is no matter of checkpoints"),
        }
    }
}

fn grows(job: JobId, what: &str, last: u64, next: u64) {
    assert!(next > last, "ids only grow: {what} {next} of job {job} comes after {last}");
}
