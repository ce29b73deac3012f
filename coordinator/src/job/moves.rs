//! Moves a job away from workers that are to be emptied: a checkpoint, then its tasks restart elsewhere
//! from it. Part of the master; `drains.rs` says when.
//!
//! Tasks process until the checkpoint is committed, and their next slots are reserved before they are
//! stopped. Where the next slots are is decided at that moment, so workers that are to be emptied meanwhile
//! get none, and the job moves once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use weir_core::{ErrorDomain, WorkerId};
use weir_proto::v1::Failure;

use super::lifecycle::{Event, Stage};
use super::master::Master;
use super::orders::CheckpointRequest;
use super::state::{TaskKey, TaskState};
use crate::recovery::incidents::Incident;
use crate::schedule::assign::preferred_slots;
use crate::timeline::{EventKind, event};

/// A job with less state is read in a moment, and is spread over all workers at a restart. **Units**: bytes.
const STAYING_BYTES_MIN: u64 = 8 << 20;

/// Pause before another checkpoint for a move, if one has failed.
const PAUSE: Duration = Duration::from_secs(5);
/// Failures that another worker has caused.
const OF_OTHERS: [&str; 3] = ["worker-lost", "exchange-lost", "task-canceled"];

/// How far the move of a job is.
#[derive(Debug, Default)]
pub(super) struct Move {
    /// The checkpoint before the move was requested. Closed when that is decided.
    asked: Option<oneshot::Receiver<Result<(), String>>>,
    not_before: Duration,
    /// The next slots are reserved, and the tasks are being stopped.
    is_begun: bool,
    /// How many slots the job has been given for its next attempt already.
    granted: u32,
    /// Workers that may be the cause of the failures since the last request for slots.
    suspects: BTreeSet<WorkerId>,
}

impl Master {
    /// The job has slots on a worker that is to be emptied.
    pub(super) fn move_away(&mut self) {
        let now = self.context.clock.monotonic();
        let is_asked =
            self.moving.asked.as_mut().is_some_and(|asked| asked.try_recv() == Err(TryRecvError::Empty));
        // A job that runs with an old plan is about to be deployed again anyway.
        let is_time = self.lifecycle.stage() == Stage::Running && self.target_job.is_none();
        if is_asked || !is_time || now < self.moving.not_before {
            return;
        }
        tracing::info!("takes a checkpoint to move away from a worker that is to be emptied");
        let (reply, asked) = oneshot::channel();
        (self.moving.asked, self.moving.not_before) = (Some(asked), now + PAUSE);
        self.ask(CheckpointRequest::Move(reply));
    }

    /// The checkpoint for the move is committed: the tasks restart elsewhere.
    pub(super) fn begin_move(&mut self) {
        // The worker may be back in service, or another job may have taken the slots.
        if self.lifecycle.stage() != Stage::Running || !self.context.cluster.begin_move(self.id) {
            return;
        }
        let text = "the job moves away from a worker that is to be emptied; its last checkpoint is committed";
        self.tell(event(EventKind::WorkerDrain, text.to_owned()));
        // If another worker of the job is emptied soon, that does not wait.
        (self.moving.is_begun, self.moving.not_before) = (true, Duration::ZERO);
        self.happened(Event::RedeployRequested);
    }

    /// No task runs any more. A job that moves gets its next slots at once.
    pub(super) fn release_slots(&mut self) {
        let is_moving = std::mem::take(&mut self.moving.is_begun);
        if is_moving && self.lifecycle.stage() == Stage::BackingOff {
            let needed = self.job.plan.slots_needed();
            self.granted = Some(self.context.cluster.finish_move(self.id, needed));
            self.moving.granted = needed;
        } else {
            self.context.cluster.release_slots(self.id);
        }
    }

    /// The next attempt needs slots. After a move it has them.
    pub(super) fn request_slots(&mut self) {
        let needed = self.job.plan.slots_needed();
        if self.granted.is_some() && std::mem::take(&mut self.moving.granted) == needed {
            return;
        }
        if self.granted.take().is_some() {
            self.context.cluster.release_slots(self.id);
        }
        let preferred = self.slots_with_state(needed);
        self.granted = Some(self.context.cluster.request_slots(self.id, needed, preferred));
    }

    /// The slots of the last attempt, if their workers may have enough of its state to be worth an uneven
    /// spread.
    fn slots_with_state(&mut self, needed: u32) -> BTreeMap<WorkerId, u32> {
        let suspects = std::mem::take(&mut self.moving.suspects);
        let is_large =
            self.point.as_ref().is_some_and(|point| point.manifest.state_bytes() >= STAYING_BYTES_MIN);
        match is_large && self.job.plan.options.checkpoints.keeps_local_copies {
            true => preferred_slots(&self.placed_before, needed, &suspects),
            false => BTreeMap::new(),
        }
    }

    /// Counters have come: tells the cluster of workers on which tasks are much slower than elsewhere.
    pub(super) fn suspect_slow_workers(&mut self) {
        let home = |worker: &WorkerId| self.context.cluster.home(worker);
        for worker in self.pace.slow_workers(&self.placement, home, self.context.clock.monotonic()) {
            self.context.cluster.blame(&worker, Incident::Slow);
        }
    }

    /// A task has failed. If others of the same operators run elsewhere, that may be the fault of its worker.
    pub(super) fn suspect_worker(&mut self, task: TaskKey, worker: &WorkerId, cause: &Failure) {
        let is_own = cause.domain == ErrorDomain::User.to_string()
            || cause.may_be_one_record
            || OF_OTHERS.contains(&cause.code.as_str());
        self.moving.suspects.extend((!is_own).then(|| worker.clone()));
        let runs_elsewhere = |(other, place): (&TaskKey, &WorkerId)| {
            let is_running = self.lifecycle.task_state(*other) == Some(TaskState::Running);
            other.vertex == task.vertex && place != worker && is_running
        };
        // Where regions restart, the others run on while one outage fails task after task.
        if !is_own && self.placement.iter().any(runs_elsewhere) && self.failover.blamed.insert(worker.clone())
        {
            self.context.cluster.blame(worker, Incident::TaskFailed(self.id));
        }
    }
}
