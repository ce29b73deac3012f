//! Which tables of a task can go back to which of its checkpoints in memory, and which sections each stands
//! for. `agent` records them and hands them to the task's next run on this worker. It does not
//! know what a table holds.
//!
//! They are a cache: holding a point costs memory, and dropping one costs a slower restore. So the points of
//! all written checkpoints go before any state goes to disk, and those of a task that nobody deploys again go
//! soon. Freeing a table takes a while, so the calls of the session leave that to other threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use weir_checkpoint::SectionRef;
use weir_core::{CheckpointId, JobId, OperatorUid};
use weir_state::RollbackPoint;

use super::restore::KeyedSection;
use crate::task_key::TaskKey;

/// How long the tables of a task that has ended wait for its next run. Nobody tells a worker whether one
/// comes.
const LEFT_FOR: Duration = Duration::from_secs(15);

/// The rows that a table had in memory at a barrier.
#[derive(Debug)]
pub struct WrittenMemory {
    /// Whose table it is.
    pub operator: OperatorUid,
    /// Its name.
    pub table: String,
    /// The sections that have these rows, and no others.
    pub sections: Vec<SectionRef>,
    /// The way back to them.
    pub point: RollbackPoint,
}

impl WrittenMemory {
    /// Tells whether a section is one of its own.
    pub fn matcher(&self) -> impl Fn(&KeyedSection) -> bool {
        let own: BTreeSet<_> =
            self.sections.iter().map(|own| (own.object.path.as_str(), own.offset)).collect();
        move |KeyedSection { operator, table, section, .. }| {
            (operator, table) == (&self.operator, &self.table)
                && own.contains(&(section.object.path.as_str(), section.offset))
        }
    }
}

/// A task, in all its runs with the same operators.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PointOwner {
    /// Its job.
    pub job: JobId,
    /// See [`super::kept_runs::plan_hash`].
    pub plan: u64,
    /// Subtasks of its vertex.
    pub parallelism: u32,
    /// Which task.
    pub task: TaskKey,
}

/// The points of one run of a task.
#[derive(Debug, Default)]
struct RunPoints {
    checkpoints: BTreeMap<CheckpointId, Vec<WrittenMemory>>,
    /// When the task has ended.
    ended_at: Option<Duration>,
}

impl RunPoints {
    fn is_over(&self, now: Duration) -> bool {
        self.ended_at.is_some_and(|ended_at| now >= ended_at + LEFT_FOR)
    }
}

/// The points of all tasks of a worker. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RollbackPoints {
    runs: Arc<Mutex<BTreeMap<PointOwner, Arc<Mutex<RunPoints>>>>>,
    /// Held while tables are freed: a task that is short of memory waits for them, and does not spill.
    freeing: Arc<Mutex<()>>,
}

impl RollbackPoints {
    /// A task is deployed. Returns where it keeps its points, and what its last run has left. Without an
    /// `owner` it keeps none, and can still ask others to give way.
    pub fn begin(&self, owner: Option<PointOwner>) -> (TaskPoints, LeftPoints) {
        let own = Arc::default();
        let points = TaskPoints { own: Arc::downgrade(&own), all: self.clone() };
        (points, LeftPoints(owner.and_then(|owner| self.runs.lock().insert(owner, own))))
    }

    /// Whether [`RollbackPoints::drop_expired`] has something to do.
    pub fn has_expired(&self, now: Duration) -> bool {
        // A run that is locked may be freeing tables; its turn comes with the next look.
        self.runs.lock().values().any(|run| run.try_lock().is_some_and(|run| run.is_over(now)))
    }

    /// Frees what has waited too long for its task.
    pub fn drop_expired(&self, now: Duration) {
        let _freeing = self.freeing.lock();
        let is_over = |run: &Mutex<RunPoints>| run.try_lock().is_some_and(|run| run.is_over(now));
        let expired: Vec<_> = self.runs.lock().extract_if(.., |_, run| is_over(run)).collect();
        for (owner, _) in expired.into_iter().filter(|(_, run)| !run.lock().checkpoints.is_empty()) {
            tracing::info!(job = %owner.job, "state in memory is freed: its task has not come back");
        }
    }
}

/// The points of the last run of a task.
#[derive(Debug, Default)]
pub struct LeftPoints(Option<Arc<Mutex<RunPoints>>>);

impl LeftPoints {
    /// The tables that can go back to this checkpoint. All others are freed.
    pub fn of(self, restored: CheckpointId) -> Vec<WrittenMemory> {
        let left = self.0.and_then(|run| run.lock().checkpoints.remove(&restored));
        left.into_iter().flatten().filter(|memory| memory.point.is_ready()).collect()
    }
}

/// Where one run of a task keeps its points. Cheap to clone; a later run of the task makes it void.
#[derive(Clone, Debug, Default)]
pub struct TaskPoints {
    own: Weak<Mutex<RunPoints>>,
    all: RollbackPoints,
}

impl TaskPoints {
    /// The task has written a checkpoint. They are taken one at a time, so all others but `base` have failed.
    pub fn written(&self, (checkpoint, base): (CheckpointId, CheckpointId), memories: Vec<WrittenMemory>) {
        self.change(|run| {
            // Its answer would come after the end of the task, and is refused.
            if run.ended_at.is_none() {
                run.checkpoints.retain(|other, _| *other == base || *other > checkpoint);
                run.checkpoints.extend((!memories.is_empty()).then_some((checkpoint, memories)));
            }
        });
    }

    /// No restart goes back behind this checkpoint any more.
    pub fn completed(&self, checkpoint: CheckpointId) {
        self.change(|run| run.checkpoints.retain(|other, _| *other >= checkpoint));
    }

    /// The task ends. Unless its tables are `sound` and may be needed again, they go with it.
    pub fn end(&self, now: Duration, are_sound: bool) {
        self.change(|run| {
            run.ended_at = Some(now);
            run.checkpoints.retain(|_, _| are_sound);
        });
    }

    /// Memory is used up: drops the points of all tasks of the worker.
    pub fn give_way(&self) {
        let _freeing = self.all.freeing.lock();
        let runs: Vec<_> = self.all.runs.lock().values().cloned().collect();
        let dropped: Vec<_> =
            runs.iter().flat_map(|run| std::mem::take(&mut run.lock().checkpoints)).collect();
        if !dropped.is_empty() {
            tracing::debug!("memory is used up, so a restart before the next checkpoint reads all state");
        }
    }

    fn change(&self, change: impl FnOnce(&mut RunPoints)) {
        if let Some(run) = self.own.upgrade() {
            change(&mut run.lock());
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
