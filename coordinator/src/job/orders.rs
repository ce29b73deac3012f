//! Orders of users that wait for a checkpoint, or for what follows it. Each is answered exactly once.

use std::time::Duration;

use tokio::sync::oneshot;
use weir_core::CheckpointId;

use super::state::JobState;
use super::submit::PreparedJob;
use crate::worker_link::Drain;

/// Sends the reply to a user. The error is a sentence.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, String>>;

/// A checkpoint or savepoint that is complete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TakenCheckpoint {
    /// Its id.
    pub(crate) checkpoint_id: u64,
    /// Its directory.
    pub(crate) path: String,
    /// From the trigger to the commit.
    pub(crate) duration: Duration,
}

/// The result of a rescale.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RescaleResult {
    /// The checkpoint that was restored.
    pub(crate) checkpoint_id: u64,
    /// How long no task processed data.
    pub(crate) pause: Duration,
}

/// A checkpoint that a user waits for, and what happens when it is complete.
#[derive(Debug)]
pub(crate) enum CheckpointRequest {
    /// An ordinary checkpoint.
    Checkpoint(Reply<TakenCheckpoint>),
    /// A savepoint below a directory.
    Savepoint(String, Reply<TakenCheckpoint>),
    /// A savepoint below a directory, then the end of the job; the reply is its path.
    Stop(String, Drain, Reply<String>),
    /// A checkpoint behind which the sources end. The job is then canceled, so the checkpoint stays for the
    /// next run of its named job.
    HandOver(Reply<()>),
    /// Slots on other workers. Nobody waits for the reply; that there is none any more says that it is
    /// decided.
    Move(Reply<()>),
    /// Another parallelism.
    Rescale(Box<PreparedJob>, Reply<RescaleResult>),
}

impl CheckpointRequest {
    /// Whether the sources end behind its barrier.
    pub(crate) fn is_stop(&self) -> bool {
        matches!(self, CheckpointRequest::Stop(..) | CheckpointRequest::HandOver(_))
    }

    /// The directory below which the savepoint is written.
    pub(crate) fn directory(&self) -> Option<&str> {
        match self {
            CheckpointRequest::Savepoint(directory, _) | CheckpointRequest::Stop(directory, _, _) => {
                Some(directory)
            }
            CheckpointRequest::Checkpoint(_)
            | CheckpointRequest::HandOver(_)
            | CheckpointRequest::Move(_)
            | CheckpointRequest::Rescale(..) => None,
        }
    }

    /// Tells the user why the request failed. The user may no longer wait.
    pub(crate) fn refuse(self, why: &str) {
        let why = why.to_owned();
        match self {
            CheckpointRequest::Checkpoint(reply) | CheckpointRequest::Savepoint(_, reply) => {
                drop(reply.send(Err(why)))
            }
            CheckpointRequest::Stop(_, _, reply) => drop(reply.send(Err(why))),
            CheckpointRequest::HandOver(reply) | CheckpointRequest::Move(reply) => drop(reply.send(Err(why))),
            CheckpointRequest::Rescale(_, reply) => drop(reply.send(Err(why))),
        }
    }
}

/// The orders whose checkpoint is complete, and whose users still wait.
#[derive(Default)]
pub(super) struct Orders {
    /// A stop and the path of its savepoint, until the job has ended.
    stop: Option<(String, Reply<String>)>,
    /// A rescale, its checkpoint and when the tasks were stopped, until all tasks run again.
    rescale: Option<(CheckpointId, Duration, Reply<RescaleResult>)>,
}

impl Orders {
    pub(super) fn stop_begins(&mut self, savepoint: String, reply: Reply<String>) {
        self.stop = Some((savepoint, reply));
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// The attempt has ended before its tasks could finish.
    pub(super) fn stop_failed(&mut self) {
        if let Some((path, reply)) = self.stop.take() {
            let _ = reply.send(Err(format!("the job was not stopped; dispose of its savepoint {path}")));
        }
    }

    pub(super) fn job_ended(&mut self, state: JobState) {
        let Some((path, reply)) = self.stop.take() else { return };
        let _ = reply.send(match state {
            JobState::Finished => Ok(path),
            _ => Err(format!(
                "the job is {} and was not stopped; dispose of its savepoint {path}",
                state.name()
            )),
        });
    }

    pub(super) fn rescale_begins(
        &mut self,
        checkpoint: CheckpointId,
        now: Duration,
        reply: Reply<RescaleResult>,
    ) {
        self.rescale = Some((checkpoint, now, reply));
    }

    /// All tasks run: a rescale, if there is one, is complete.
    pub(super) fn job_runs(&mut self, now: Duration) {
        if let Some((CheckpointId(checkpoint_id), since, reply)) = self.rescale.take() {
            let _ = reply.send(Ok(RescaleResult { checkpoint_id, pause: now.saturating_sub(since) }));
        }
    }
}
