//! The checkpoints of a job as users see them: the last ones with their costs, and counts of all. Pure data.

use std::collections::{BTreeMap, VecDeque};

use weir_checkpoint::TaskState;
use weir_graph::JobPlan;
use weir_proto::v1::{
    CheckpointBreakdown, CheckpointDetails, CheckpointOverview, CheckpointStats, CheckpointStatus,
};

use super::breakdown::Breakdown;
use super::failure::CheckpointFailure;
use crate::states::TaskKey;

/// Checkpoints that are remembered.
const SHOWN_MAX: usize = 100;
/// Those that are remembered by subtask, however large the job is.
const BREAKDOWNS_MIN: usize = 3;
/// More of them are remembered up to this many parts of about 200 bytes.
const PARTS_MAX: usize = 1000;

/// The checkpoints of one job.
#[derive(Debug, Default)]
pub(crate) struct CheckpointHistory {
    completed_count: u64,
    failed_count: u64,
    swept_count: u64,
    /// Newest first.
    latest: VecDeque<CheckpointDetails>,
    breakdowns: BTreeMap<u64, Breakdown>,
}

impl CheckpointHistory {
    /// A history that starts with these counts.
    pub(crate) fn of_counts(completed_count: u64, failed_count: u64) -> Self {
        CheckpointHistory { completed_count, failed_count, ..CheckpointHistory::default() }
    }

    /// Adds a retained checkpoint of an earlier coordinator. Its costs are not known.
    pub(crate) fn kept(&mut self, checkpoint_id: u64, path: String) {
        let status = CheckpointStatus::Completed.into();
        self.latest.push_front(CheckpointDetails {
            checkpoint_id,
            status,
            path,
            ..CheckpointDetails::default()
        });
    }

    /// A checkpoint has begun.
    pub(crate) fn begin(&mut self, checkpoint_id: u64, is_savepoint: bool, now_unix_ms: i64) {
        self.latest.truncate(SHOWN_MAX - 1);
        self.latest.push_front(CheckpointDetails {
            checkpoint_id,
            status: CheckpointStatus::InProgress.into(),
            is_savepoint,
            triggered_at_unix_ms: now_unix_ms,
            ..CheckpointDetails::default()
        });
    }

    /// The checkpoint that has begun waits for the tasks of a plan, except those that have finished.
    pub(crate) fn await_tasks(
        &mut self,
        checkpoint_id: u64,
        plan: &JobPlan,
        finals: &BTreeMap<TaskKey, TaskState>,
    ) {
        let part_count = self.breakdowns.values().next_back().map_or(0, Breakdown::part_count);
        while self.breakdowns.len() >= (PARTS_MAX / part_count.max(1)).clamp(BREAKDOWNS_MIN, SHOWN_MAX) {
            self.breakdowns.pop_first();
        }
        self.breakdowns.insert(checkpoint_id, Breakdown::begin(plan, finals));
    }

    /// A task has acknowledged the checkpoint in progress, or without `stats` has finished.
    pub(crate) fn task_answered(
        &mut self,
        plan: &JobPlan,
        task: TaskKey,
        state: &TaskState,
        stats: Option<CheckpointStats>,
    ) {
        let pending = self.latest.front().filter(|of| of.status() == CheckpointStatus::InProgress);
        if let Some(breakdown) = pending.and_then(|of| self.breakdowns.get_mut(&of.checkpoint_id)) {
            breakdown.answer(plan, task, state, stats);
        }
    }

    /// A checkpoint by operator and subtask, if that is still remembered.
    pub(crate) fn breakdown(&self, checkpoint_id: u64) -> Option<CheckpointBreakdown> {
        let details = self.latest.iter().find(|details| details.checkpoint_id == checkpoint_id)?;
        Some(self.breakdowns.get(&checkpoint_id)?.to_wire(details.clone()))
    }

    /// All tasks have answered.
    pub(crate) fn answered(&mut self, checkpoint_id: u64, costs: &CheckpointStats) {
        let repeated_bytes = self.breakdowns.get_mut(&checkpoint_id).map_or(0, Breakdown::close);
        self.with(checkpoint_id, |details| {
            details.start_delay_us = costs.start_delay_us;
            details.alignment_us = costs.alignment_us;
            details.freeze_us = costs.freeze_us;
            details.write_us = costs.write_us;
            details.upload_us = costs.upload_us;
            details.bytes = costs.bytes.saturating_sub(repeated_bytes);
            details.new_bytes = costs.new_bytes;
            details.in_flight_bytes = costs.in_flight_bytes;
            details.is_unaligned = costs.is_unaligned;
        });
    }

    /// It is committed; times in microseconds.
    pub(crate) fn completed(&mut self, checkpoint_id: u64, path: &str, (duration_us, commit_us): (u64, u64)) {
        self.completed_count += 1;
        self.with(checkpoint_id, |details| {
            details.status = CheckpointStatus::Completed.into();
            details.path = path.to_owned();
            details.duration_us = duration_us;
            details.commit_us = commit_us;
        });
    }

    /// It has failed.
    pub(crate) fn failed(&mut self, checkpoint_id: u64, failure: &CheckpointFailure, duration_us: u64) {
        self.failed_count += 1;
        self.breakdowns.get_mut(&checkpoint_id).map(Breakdown::close);
        self.with(checkpoint_id, |details| {
            details.status = CheckpointStatus::Failed.into();
            details.failure_code = failure.code().to_owned();
            details.failure = failure.sentence();
            details.duration_us = duration_us;
        });
    }

    /// Adds a number of objects that no checkpoint needed and that were deleted.
    pub(crate) fn swept(&mut self, count: usize) {
        self.swept_count += count as u64;
    }

    /// Number of completed checkpoints.
    pub(crate) fn completed_count(&self) -> u64 {
        self.completed_count
    }

    /// Number of failed checkpoints.
    pub(crate) fn failed_count(&self) -> u64 {
        self.failed_count
    }

    /// The last checkpoint that this coordinator completed.
    pub(crate) fn last_completed(&self) -> Option<&CheckpointDetails> {
        let is_known = |details: &&CheckpointDetails| details.triggered_at_unix_ms > 0;
        self.latest.iter().filter(is_known).find(|details| details.status() == CheckpointStatus::Completed)
    }

    /// The history as it is sent to clients.
    pub(crate) fn overview(&self) -> CheckpointOverview {
        CheckpointOverview {
            completed_count: self.completed_count,
            failed_count: self.failed_count,
            swept_count: self.swept_count,
            latest: self.latest.iter().cloned().collect(),
        }
    }

    fn with(&mut self, checkpoint_id: u64, change: impl FnOnce(&mut CheckpointDetails)) {
        self.latest.iter_mut().find(|details| details.checkpoint_id == checkpoint_id).map(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_ones_are_shown_newest_first_and_all_are_counted() {
        let mut history = CheckpointHistory::default();
        for id in 1..=105 {
            history.begin(id, false, 1);
            match id % 3 {
                0 => history.failed(id, &CheckpointFailure::Interrupted, 5),
                _ => history.completed(id, "file:///chk", (9, 2)),
            }
        }
        let overview = history.overview();
        assert_eq!((overview.completed_count, overview.failed_count), (70, 35));
        let ids: Vec<u64> = overview.latest.iter().map(|details| details.checkpoint_id).collect();
        assert_eq!(ids, (6..=105).rev().collect::<Vec<_>>());
        assert_eq!(overview.latest[0].failure_code, "checkpoint-interrupted");
        assert_eq!(history.last_completed().map(|details| details.checkpoint_id), Some(104));
        history.kept(106, "file:///chk".to_owned());
        assert_eq!(history.overview().latest[0].checkpoint_id, 106);
        assert_eq!(
            history.last_completed().map(|details| details.checkpoint_id),
            Some(104),
            "its costs are known"
        );
    }
}
