//! Decides which tasks restart after a failure. Pure: the master of a job describes the situation, and gets
//! the tasks, or the reason why all have to restart. It knows neither workers nor connectors.
//!
//! A *region* is a set of tasks that channels connect. No row leaves it, so it can go back to the last
//! checkpoint while the others run on, and the next checkpoint of all is a consistent cut again. A task that
//! went back without a neighbour would send rows twice, or miss them.
//!
//! **Source**: as Flink's `RestartPipelinedRegionFailoverStrategy`, but only for regions within one slot.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::OperatorUid;
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;

use crate::states::TaskKey;

/// The last cut of the running attempt, as far as this coordinator has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LastCut {
    /// None.
    #[default]
    Unknown,
    /// A checkpoint was committed.
    Checkpoint,
    /// Regions have gone back to that checkpoint.
    Restored,
    /// A savepoint was begun.
    Savepoint,
}

/// Why all tasks restart. Users read it in the timeline of the job.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    /// There is nothing to spare.
    #[error("every region has lost a task")]
    AllFailed,
    /// The channels of an attempt between two workers share one stream.
    #[error("a region that failed exchanges rows between slots")]
    Exchange,
    /// Its subtasks share a fence, or state.
    #[error("the subtasks of sink '{0}' can only restart together")]
    Sink(OperatorUid),
    /// One connection reads the log for all of them.
    #[error("source '{0}' shares its log with other sources")]
    SharedLog(OperatorUid),
    /// In older checkpoints splits and state belong to other subtasks, and what an earlier leader began after
    /// its last one is not known.
    #[error("there is no checkpoint since the tasks were started or adopted")]
    NoCheckpoint,
    /// A job that starts from the savepoint takes its output for published if a later checkpoint of the same
    /// attempt is. A region that went back behind the savepoint may not have written it again by then.
    #[error("a savepoint was begun after the last checkpoint")]
    Savepoint,
    /// Its final state is durable, and part of all later checkpoints.
    #[error("a region that failed has a task that has finished")]
    Finished,
    /// One outage would use up a restart for each region, and a region that keeps failing would leave the job
    /// RUNNING without output.
    #[error("regions have restarted already since the last checkpoint")]
    FailedAgain,
    /// The job has to leave it anyway, and a region that fails there allows no checkpoint for a move.
    #[error("a region that failed is on a worker that gets no tasks")]
    WorkerClosed,
    /// The move would restart all tasks anyway, and would have to wait for the region.
    #[error("a worker of the job is to be emptied")]
    WorkerEmptied,
    /// A job that waits gives its slots up.
    #[error("there are no free slots for the tasks that were lost")]
    NoSlots,
    /// They may still write.
    #[error("tasks of a region that failed did not end in time")]
    NotStopped,
    /// Later checkpoints would not name it any more.
    #[error("the output of the last checkpoint was not published in time")]
    NotPublished,
}

/// What a decision depends on.
#[derive(Clone, Debug)]
pub struct Situation<'a> {
    /// The plan of the attempt.
    pub plan: &'a JobPlan,
    /// Tasks that have finished.
    pub finished: BTreeSet<TaskKey>,
    /// Sinks whose subtasks can only restart together, and sources that share a log with others.
    pub joint_operators: BTreeSet<OperatorUid>,
    /// See there.
    pub last_cut: LastCut,
    /// Whether regions are placed again, and do not run yet.
    pub is_starting: bool,
}

impl Situation<'_> {
    /// The tasks that restart when these have failed.
    ///
    /// **Errors**: why all do.
    pub fn tasks_to_restart(&self, failed: &BTreeSet<TaskKey>) -> Result<BTreeSet<TaskKey>, Obstacle> {
        let (hit, spared): (Vec<_>, Vec<_>) =
            regions(self.plan).into_iter().partition(|region| !region.is_disjoint(failed));
        if spared.is_empty() {
            return Err(Obstacle::AllFailed);
        }
        let slots =
            |region: &BTreeSet<TaskKey>| region.iter().map(|task| task.subtask).collect::<BTreeSet<_>>();
        if hit.iter().any(|region| slots(region).len() > 1) {
            return Err(Obstacle::Exchange);
        }
        let tasks: BTreeSet<TaskKey> = hit.into_iter().flatten().collect();
        let mut operators = tasks.iter().flat_map(|task| &self.plan.vertices[task.vertex.index()].operators);
        if let Some(joint) = operators.find(|operator| self.joint_operators.contains(&operator.uid)) {
            let obstacle =
                if joint.role == PlannedRole::Source { Obstacle::SharedLog } else { Obstacle::Sink };
            return Err(obstacle(joint.uid.clone()));
        }
        match self.last_cut {
            LastCut::Unknown => Err(Obstacle::NoCheckpoint),
            LastCut::Restored => Err(Obstacle::FailedAgain),
            LastCut::Savepoint => Err(Obstacle::Savepoint),
            _ if !tasks.is_disjoint(&self.finished) => Err(Obstacle::Finished),
            _ if self.is_starting => Err(Obstacle::FailedAgain),
            LastCut::Checkpoint => Ok(tasks),
        }
    }
}

fn regions(plan: &JobPlan) -> Vec<BTreeSet<TaskKey>> {
    let mut regions: BTreeMap<usize, BTreeSet<TaskKey>> = BTreeMap::new();
    for ((vertex, subtask), region) in plan.regions() {
        regions.entry(region).or_default().insert(TaskKey { vertex, subtask });
    }
    regions.into_values().collect()
}

#[cfg(test)]
mod tests;
