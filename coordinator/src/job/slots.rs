//! The slots of a job, from the request until its tasks are placed, and its moves away from workers that are
//! to be emptied (`drains.rs` says when). A move is a checkpoint, then a restart elsewhere from it.
//!
//! Tasks process until the checkpoint is committed, and their next slots are reserved before they are
//! stopped. Where the next slots are is decided at that moment, so workers that are to be emptied meanwhile
//! get none, and the job moves once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use weir_checkpoint::Manifest;
use weir_core::{JobId, WorkerId};
use weir_graph::JobPlan;

use super::attempt::Placement;
use super::lifecycle::Stage;
use super::orders::CheckpointRequest;
use super::submit::PreparedJob;
use crate::cluster::Cluster;
use crate::schedule::assign::preferred_slots;
use crate::worker_link::WorkerLink;

/// A job with less state is read in a moment, and is spread over all workers at a restart. **Units**: bytes.
const STAYING_BYTES_MIN: u64 = 8 << 20;
/// Pause before another checkpoint for a move, if one has failed.
const PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Slots {
    job: JobId,
    cluster: Cluster,
    request: Option<oneshot::Receiver<Vec<WorkerLink>>>,
    granted: Vec<WorkerLink>,
    moving: Move,
    /// Workers that may be the cause of the failures since the last request.
    suspects: BTreeSet<WorkerId>,
}

/// How far the move of a job is.
#[derive(Default)]
struct Move {
    /// The checkpoint before the move was requested. Closed when that is decided.
    asked: Option<oneshot::Receiver<Result<(), String>>>,
    not_before: Duration,
    /// The next slots are reserved, and the tasks are being stopped.
    is_begun: bool,
    /// How many slots the job has been given for its next attempt already.
    granted: u32,
}

impl Slots {
    pub(super) fn new(job: JobId, cluster: Cluster) -> Self {
        let (request, granted, moving, suspects) = Default::default();
        Slots { job, cluster, request, granted, moving, suspects }
    }

    /// The next attempt needs slots; after a move it has them. It prefers those that it had `before` if their
    /// workers may have enough local copies of its state to be worth an uneven spread.
    pub(super) fn request(&mut self, job: &PreparedJob, restored: Option<&Manifest>, before: &Placement) {
        let needed = job.plan.slots_needed();
        if self.request.is_some() && std::mem::take(&mut self.moving.granted) == needed {
            return;
        }
        if self.request.take().is_some() {
            self.cluster.release_slots(self.job);
        }
        let suspects = std::mem::take(&mut self.suspects);
        let is_large = restored.is_some_and(|manifest| manifest.state_bytes() >= STAYING_BYTES_MIN);
        let preferred = match is_large && job.plan.options.checkpoints.keeps_local_copies {
            true => preferred_slots(before, needed, &suspects),
            false => BTreeMap::new(),
        };
        self.request = Some(self.cluster.request_slots(self.job, needed, preferred));
    }

    /// The next request does not prefer this worker.
    pub(super) fn suspect(&mut self, worker: WorkerId) {
        self.suspects.insert(worker);
    }

    /// Waits for the requested slots; for ever if none are requested, or the request is withdrawn. Cancel
    /// safe.
    pub(super) async fn until_granted(&mut self) {
        if let Some(request) = &mut self.request {
            let answer = request.await;
            self.request = None;
            if let Ok(links) = answer {
                self.granted = links;
                return;
            }
        }
        std::future::pending().await
    }

    /// The workers of the slots that were granted, until the placement is durable.
    pub(super) fn granted(&self) -> &[WorkerLink] {
        &self.granted
    }

    pub(super) fn take_granted(&mut self) -> Vec<WorkerLink> {
        std::mem::take(&mut self.granted)
    }

    /// No task runs any more. A job that moves, and so restarts, gets its next slots at once.
    pub(super) fn release(&mut self, plan: &JobPlan, stage: Stage) {
        self.request = None;
        self.granted.clear();
        if std::mem::take(&mut self.moving.is_begun) && stage == Stage::BackingOff {
            self.moving.granted = plan.slots_needed();
            self.request = Some(self.cluster.finish_move(self.job, self.moving.granted));
        } else {
            self.cluster.release_slots(self.job);
        }
    }

    /// The checkpoint before a move; `None` if one is requested already, or was a moment ago.
    pub(super) fn move_checkpoint(&mut self, now: Duration) -> Option<CheckpointRequest> {
        let is_asked =
            self.moving.asked.as_mut().is_some_and(|asked| asked.try_recv() == Err(TryRecvError::Empty));
        if is_asked || now < self.moving.not_before {
            return None;
        }
        let (reply, asked) = oneshot::channel();
        (self.moving.asked, self.moving.not_before) = (Some(asked), now + PAUSE);
        Some(CheckpointRequest::Move(reply))
    }

    /// Reserves the next slots. `false` if the worker is back in service, or another job has taken them.
    pub(super) fn begin_move(&mut self) -> bool {
        let is_reserved = self.cluster.begin_move(self.job);
        if is_reserved {
            // If another worker of the job is emptied soon, that does not wait.
            (self.moving.is_begun, self.moving.not_before) = (true, Duration::ZERO);
        }
        is_reserved
    }
}
