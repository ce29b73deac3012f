//! The checkpoint in progress, the requests that wait for one, and their ids. Pure: the master sends the
//! messages and writes the manifest.
//!
//! There is one checkpoint at a time, and the next is due only when it has ended. No id is used twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::{CheckpointStore, Manifest};
use weir_core::CheckpointId;
use weir_graph::JobOptions;

use super::orders::CheckpointRequest;
use super::state::TaskKey;
use crate::checkpoint::pending::{PendingCheckpoint, PendingStep};
use crate::checkpoint::trigger::{CheckpointTrigger, DueCheckpoint};

/// The phase of a checkpoint.
pub(super) enum CheckpointPhase {
    Gathering(PendingCheckpoint),
    /// Workers secure the hidden output that a savepoint needs.
    Pinning(Arc<Manifest>),
    Storing(Arc<Manifest>),
    Committing(Arc<Manifest>),
}

/// One checkpoint. While it is in progress, only [`Checkpointing`] can change it.
pub(super) struct Checkpoint {
    pub(super) id: CheckpointId,
    pub(super) phase: CheckpointPhase,
    pub(super) request: Option<CheckpointRequest>,
    /// The store of a savepoint.
    pub(super) savepoint: Option<Arc<dyn CheckpointStore>>,
    begun_at: Duration,
    answered_at: Duration,
    deadline: Duration,
}

impl Checkpoint {
    /// The time since the trigger, and since the last answer.
    pub(super) fn durations(&self, now: Duration) -> (Duration, Duration) {
        (now - self.begun_at, now - self.answered_at)
    }
}

pub(super) struct Checkpointing {
    trigger: CheckpointTrigger<CheckpointRequest>,
    current: Option<Checkpoint>,
    next_id: CheckpointId,
    failures_in_a_row: u32,
    /// The last count that each task has reported to [`Checkpointing::count_output`].
    output_rows: BTreeMap<TaskKey, u64>,
    /// Whether workers hold the encoding to a share of the CPU. Its duration then includes their rests.
    has_cpu_share: bool,
}

impl Checkpointing {
    pub(super) fn new(options: &JobOptions, next_id: CheckpointId) -> Self {
        let trigger = CheckpointTrigger::new(options.checkpoints.interval, options.checkpoints.min_pause);
        Checkpointing {
            trigger,
            current: None,
            next_id,
            failures_in_a_row: 0,
            output_rows: BTreeMap::new(),
            has_cpu_share: options.checkpoints.cpu_percent.is_some(),
        }
    }

    /// Takes the number of rows that a task has written for checkpoints to publish. If there are new ones,
    /// the next checkpoint comes early.
    pub(super) fn count_output(&mut self, task: TaskKey, rows: u64) {
        if rows > 0 && self.output_rows.insert(task, rows) != Some(rows) {
            self.trigger.output_waits();
        }
    }

    /// All tasks run: the first interval starts.
    pub(super) fn start(&mut self, now: Duration) {
        self.output_rows.clear();
        self.trigger.job_runs(now);
    }

    /// Triggers no more checkpoints, and refuses the requests that wait.
    pub(super) fn stop(&mut self, why: &str) {
        self.trigger.job_stopped().into_iter().for_each(|request| request.refuse(why));
    }

    pub(super) fn ask(&mut self, request: CheckpointRequest) {
        if let Err(request) = self.trigger.ask(request) {
            request.refuse("too many checkpoints are waiting already");
        }
    }

    /// Withdraws a rescale that waits for the answers to its own checkpoint, or to a periodic one before it.
    pub(super) fn withdraw_rescale(&mut self) -> Option<CheckpointRequest> {
        let is_rescale = |request: &mut CheckpointRequest| matches!(request, CheckpointRequest::Rescale(..));
        let is_gathering = self.is_gathering();
        match &mut self.current.as_mut().filter(|_| is_gathering)?.request {
            None => self.trigger.withdraw_if(is_rescale),
            request => request.take_if(is_rescale),
        }
    }

    pub(super) fn next_id(&self) -> CheckpointId {
        self.next_id
    }

    /// When the next checkpoint is due; `None` while one is in progress.
    pub(super) fn due_at(&self) -> Option<Duration> {
        self.trigger.wake_at().filter(|_| self.current.is_none())
    }

    /// When the checkpoint in progress times out. A commit does not: the metadata says yes or no.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.current.as_ref().filter(|_| !self.is_committing()).map(|current| current.deadline)
    }

    /// The checkpoint that is due, with its id. The caller either begins it or calls [`Checkpointing::skip`].
    pub(super) fn take_due(
        &mut self,
        now: Duration,
    ) -> Option<(CheckpointId, DueCheckpoint<CheckpointRequest>)> {
        let due = (self.next_id, self.trigger.begin(now)?);
        self.next_id.0 += 1;
        Some(due)
    }

    pub(super) fn skip(&mut self, now: Duration) {
        self.trigger.ended(now);
    }

    pub(super) fn begin(
        &mut self,
        pending: PendingCheckpoint,
        request: Option<CheckpointRequest>,
        savepoint: Option<Arc<dyn CheckpointStore>>,
        now: Duration,
    ) {
        let (id, deadline) = (pending.checkpoint(), pending.deadline());
        let phase = CheckpointPhase::Gathering(pending);
        self.current =
            Some(Checkpoint { id, phase, request, savepoint, begun_at: now, answered_at: now, deadline });
    }

    pub(super) fn current(&self) -> Option<&Checkpoint> {
        self.current.as_ref()
    }

    /// The checkpoint with this id, unless it has ended.
    pub(super) fn get(&self, id: CheckpointId) -> Option<&Checkpoint> {
        self.current().filter(|current| current.id == id)
    }

    /// Whether the checkpoint in progress is that of a stop or a hand-over.
    pub(super) fn is_stop(&self) -> bool {
        self.current().and_then(|current| current.request.as_ref()).is_some_and(CheckpointRequest::is_stop)
    }

    /// Whether somebody has asked for the checkpoint in progress.
    pub(super) fn is_requested(&self) -> bool {
        self.current().is_some_and(|current| current.request.is_some())
    }

    pub(super) fn is_gathering(&self) -> bool {
        matches!(self.current, Some(Checkpoint { phase: CheckpointPhase::Gathering(_), .. }))
    }

    /// Whether a checkpoint is being committed, and the outcome is not known yet.
    pub(super) fn is_committing(&self) -> bool {
        matches!(self.current, Some(Checkpoint { phase: CheckpointPhase::Committing(_), .. }))
    }

    /// Passes an answer or the time to a checkpoint that is gathering. Returns the step, and the answers.
    pub(super) fn gather(
        &mut self,
        now: Duration,
        news: impl FnOnce(&mut PendingCheckpoint) -> PendingStep,
    ) -> Option<(PendingStep, &mut PendingCheckpoint)> {
        let Checkpoint { phase: CheckpointPhase::Gathering(pending), answered_at, .. } =
            self.current.as_mut()?
        else {
            return None;
        };
        let step = news(pending);
        if step == PendingStep::Complete {
            *answered_at = now;
            let costs = pending.costs();
            let write_us = if self.has_cpu_share { 0 } else { costs.write_us };
            self.trigger.set_cost(Duration::from_micros(costs.freeze_us.saturating_add(write_us)));
        }
        Some((step, pending))
    }

    pub(super) fn advance(&mut self, phase: CheckpointPhase) {
        if let Some(current) = &mut self.current {
            current.phase = phase;
        }
    }

    /// Ends the checkpoint in progress, as complete or as failed.
    pub(super) fn end(&mut self, now: Duration) -> Option<Checkpoint> {
        self.current.take().inspect(|_| self.trigger.ended(now))
    }

    /// Ends this checkpoint as committed, if it is still in progress.
    pub(super) fn committed(&mut self, id: CheckpointId, now: Duration) -> Option<Checkpoint> {
        self.get(id)?;
        self.failures_in_a_row = 0;
        self.end(now)
    }

    /// Counts a failure, if it `counts`. Returns whether too many came in a row, and then starts over.
    pub(super) fn count_failure(&mut self, counts: bool, tolerable: Option<u32>) -> bool {
        let in_a_row = self.failures_in_a_row.saturating_add(counts.into());
        let is_too_many = tolerable.is_some_and(|tolerable| in_a_row > tolerable);
        self.failures_in_a_row = if is_too_many { 0 } else { in_a_row };
        is_too_many
    }
}
