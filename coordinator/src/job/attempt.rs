//! The current attempt of a job: its token, where its tasks are, the sessions of their workers, and the final
//! state of finished tasks. Commands for all its workers go out from here, with its token.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use weir_checkpoint::{Manifest, TaskState as KeptState};
use weir_core::{FencingToken, JobId, WorkerId};
use weir_graph::JobPlan;
use weir_proto::convert::token_to_proto;
use weir_proto::v1;

use super::state::TaskKey;
use crate::checkpoint::complete::forget_committed;
use crate::schedule::assign;
use crate::worker_link::{Drain, WorkerLink};

/// The worker of each task.
pub(super) type Placement = BTreeMap<TaskKey, WorkerId>;

pub(super) struct Attempt {
    job: JobId,
    token: FencingToken,
    links: BTreeMap<WorkerId, WorkerLink>,
    placement: Placement,
    placed_before: Placement,
    finals: BTreeMap<TaskKey, KeptState>,
    lost_final: Option<TaskKey>,
}

impl Attempt {
    pub(super) fn new(job: JobId, token: FencingToken) -> Self {
        let (links, placement, placed_before, finals) = Default::default();
        Attempt { job, token, links, placement, placed_before, finals, lost_final: None }
    }

    pub(super) fn token(&self) -> FencingToken {
        self.token
    }

    pub(super) fn wire_token(&self) -> v1::FencingToken {
        token_to_proto(self.job, self.token)
    }

    pub(super) fn set_token(&mut self, token: FencingToken) {
        self.token = token;
    }

    /// Forgets all about the tasks but where they were.
    pub(super) fn forget_tasks(&mut self) {
        let placed_before = std::mem::take(&mut self.placement);
        *self = Attempt { placed_before, ..Attempt::new(self.job, self.token) };
    }

    pub(super) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// The placement of the attempt before.
    pub(super) fn placed_before(&self) -> &Placement {
        &self.placed_before
    }

    /// Places all tasks in these slots, preferring the workers that they had before.
    pub(super) fn place(&mut self, plan: &JobPlan, slots: &[WorkerLink]) {
        let slots: Vec<WorkerId> = slots.iter().map(|link| link.worker().clone()).collect();
        self.placement = assign::place(plan, &slots, &self.placed_before);
    }

    /// Takes over where an earlier master, or a restart of regions, has placed these tasks.
    pub(super) fn assign(&mut self, placement: &Placement) {
        self.placement.extend(placement.clone());
    }

    pub(super) fn connect(&mut self, link: WorkerLink) {
        self.links.insert(link.worker().clone(), link);
    }

    /// Forgets this session, but not a later one of the same worker.
    pub(super) fn disconnect(&mut self, link: &WorkerLink) {
        self.links.retain(|_, known| !known.is(link));
    }

    pub(super) fn links(&self) -> impl Iterator<Item = &WorkerLink> {
        self.links.values()
    }

    pub(super) fn link(&self, worker: &WorkerId) -> Option<&WorkerLink> {
        self.links.get(worker)
    }

    /// The session in which the task has its slot; `None` if that is lost.
    pub(super) fn link_of(&self, task: TaskKey) -> Option<&WorkerLink> {
        self.links.get(self.placement.get(&task)?)
    }

    pub(super) fn start(&self) {
        self.links().for_each(|link| link.start(self.wire_token()));
    }

    pub(super) fn cancel(&self) {
        self.links().for_each(|link| link.cancel(self.wire_token()));
    }

    pub(super) fn stop_sources(&self, drain: Drain) {
        self.links().for_each(|link| link.stop(self.wire_token(), drain));
    }

    /// Sends the trigger to the workers that have a task for which `is_running` holds.
    pub(super) fn trigger(&self, order: &v1::TriggerCheckpoint, is_running: impl Fn(TaskKey) -> bool) {
        let running = self.placement.iter().filter(|(task, _)| is_running(**task));
        let workers: BTreeSet<&WorkerId> = running.map(|(_, worker)| worker).collect();
        for link in workers.into_iter().filter_map(|worker| self.links.get(worker)) {
            link.trigger_checkpoint(order.clone());
        }
    }

    pub(super) fn checkpoint_aborted(&self, checkpoint_id: u64) {
        let order = v1::CheckpointAborted { token: Some(self.wire_token()), checkpoint_id };
        self.links().for_each(|link| link.checkpoint_aborted(order.clone()));
    }

    pub(super) fn checkpoint_completed(&self, checkpoint_id: u64, copied_checkpoint_id: Option<u64>) {
        let token = Some(self.wire_token());
        let order = v1::CheckpointCompleted { token, checkpoint_id, copied_checkpoint_id };
        self.links().for_each(|link| link.checkpoint_completed(order.clone()));
    }

    /// A task has finished. `is_whole` is false if it could not store its state.
    pub(super) fn finished(&mut self, task: TaskKey, state: KeptState, is_whole: bool) {
        self.finals.insert(task, state);
        if !is_whole {
            self.lost_final.get_or_insert(task);
        }
    }

    /// The final state of finished tasks. It is part of all later checkpoints.
    pub(super) fn finals(&self) -> &BTreeMap<TaskKey, KeptState> {
        &self.finals
    }

    /// A finished task that could not store its final state. No checkpoint of this attempt can complete.
    pub(super) fn lost_final(&self) -> Option<TaskKey> {
        self.lost_final
    }

    /// Removes the output of a published checkpoint from the final states. Returns those that changed.
    pub(super) fn forget_published(&mut self, manifest: &Manifest) -> BTreeMap<TaskKey, Bytes> {
        let changed = self.finals.iter_mut().filter_map(|(task, state)| {
            Some((*task, forget_committed(state, *task, manifest).then(|| state.encode())?.ok()?))
        });
        changed.collect()
    }
}

/// The data address of each of these workers.
pub(super) fn addresses<'a>(links: impl IntoIterator<Item = &'a WorkerLink>) -> BTreeMap<WorkerId, String> {
    links.into_iter().map(|link| (link.worker().clone(), link.data_address().to_owned())).collect()
}
