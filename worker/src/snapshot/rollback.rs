//! What a worker keeps of the checkpoints of a task, and which sections that stands for: tables that can go
//! back in memory, and generations of files. `agent` records these *points* and hands them to the task's next
//! run in this process. It does not know what a table holds.
//!
//! They are a cache: dropping one costs a slower restore. So those in memory go before any state is spilled,
//! those on disk when the disk is full, and all when nobody deploys their task again. Freeing takes a while,
//! so the calls of the session leave that to other threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use weir_checkpoint::SectionRef;
use weir_core::{CheckpointId, JobId, OperatorUid};
use weir_state::Offer;

use super::copies::LocalCopies;
use super::restore::KeyedSection;
use super::reuse::WrittenPieces;
use crate::task_key::TaskKey;

/// How long the tables of a task that has ended wait for its next run. Nobody tells a worker whether one
/// comes.
const LEFT_FOR: Duration = Duration::from_secs(15);
/// How long its files wait.
const FILES_LEFT_FOR: Duration = Duration::from_secs(5 * 60);

/// The rows that a table had in memory, or on disk, at a barrier.
#[derive(Debug)]
pub struct KeptState {
    /// Whose table it is.
    pub operator: OperatorUid,
    /// The table of the checkpoint that has them.
    pub table: String,
    /// The sections that have these rows, and no others.
    pub sections: Vec<SectionRef>,
    /// The numbered pieces of that table.
    pub pieces: WrittenPieces,
    /// The way back to the rows.
    pub offer: Offer,
}

impl KeptState {
    /// Whether it is a generation.
    pub fn is_on_disk(&self) -> bool {
        matches!(self.offer, Offer::Generation(_))
    }

    fn is_usable(&self) -> bool {
        match &self.offer {
            Offer::Generation(generation) => !generation.is_damaged(),
            Offer::Table(point) => point.is_ready(),
            Offer::Layer(_) => false,
        }
    }

    /// Whether it stands for just these sections.
    pub fn stands_for(&self, sections: &[KeyedSection]) -> bool {
        sections.len() == self.sections.len() && sections.iter().all(self.matcher())
    }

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
    /// See [`super::plan_hash::plan_hash`].
    pub plan: u64,
    /// Subtasks of its vertex.
    pub parallelism: u32,
    /// Which task.
    pub task: TaskKey,
}

/// The points of one run of a task.
#[derive(Debug, Default)]
struct RunPoints {
    checkpoints: BTreeMap<CheckpointId, Vec<KeptState>>,
    /// When the task has ended.
    ended_at: Option<Duration>,
}

impl RunPoints {
    fn has_waited(&self, now: Duration, time: Duration) -> bool {
        self.ended_at.is_some_and(|ended_at| now >= ended_at + time)
    }

    /// Whether nothing of it is needed any more.
    fn is_over(&self, now: Duration) -> bool {
        let has_files = self.checkpoints.values().flatten().any(KeptState::is_on_disk);
        self.has_waited(now, if has_files { FILES_LEFT_FOR } else { LEFT_FOR })
    }

    fn has_expired(&self, now: Duration) -> bool {
        let has_memory = || !self.checkpoints.values().flatten().all(KeptState::is_on_disk);
        self.is_over(now) || (self.has_waited(now, LEFT_FOR) && has_memory())
    }

    fn take(&mut self, is_taken: fn(&KeptState) -> bool) -> Vec<KeptState> {
        let mut taken = Vec::new();
        for kept in self.checkpoints.values_mut() {
            taken.extend(kept.extract_if(.., |kept| is_taken(kept)));
        }
        taken
    }
}

/// The points of all tasks of a worker. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RollbackPoints {
    runs: Arc<Mutex<BTreeMap<PointOwner, Arc<Mutex<RunPoints>>>>>,
    /// Held while tables are freed: a task that is short of memory waits for them, and does not spill.
    freeing: Arc<Mutex<()>>,
    copies: Option<Arc<LocalCopies>>,
}

impl RollbackPoints {
    /// Those of a worker whose local copies also go when the disk is full.
    pub fn beside(copies: Option<Arc<LocalCopies>>) -> Self {
        RollbackPoints { copies, ..RollbackPoints::default() }
    }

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
        self.runs.lock().values().any(|run| run.try_lock().is_some_and(|run| run.has_expired(now)))
    }

    /// Frees what has waited too long for its task.
    pub fn drop_expired(&self, now: Duration) {
        let _freeing = self.freeing.lock();
        let runs = self.runs.lock().clone();
        for (owner, run) in runs.iter().filter(|(_, run)| run.lock().has_expired(now)) {
            let freed = run.lock().take(|kept| !kept.is_on_disk());
            if !freed.is_empty() {
                tracing::info!(job = %owner.job, "state in memory is freed: its task has not come back");
            }
        }
        // Their files go with `runs`, outside of the lock.
        self.runs.lock().retain(|_, run| run.try_lock().is_none_or(|run| !run.is_over(now)));
    }

    /// The disk is full: drops the local copies, and the generations of all tasks. Whether there were any.
    pub fn free_disk(&self) -> bool {
        let had_copies = self.copies.as_ref().is_some_and(|copies| copies.remove_all());
        self.drop_all(KeptState::is_on_disk) || had_copies
    }

    /// Drops some points of all tasks. Whether there were any.
    fn drop_all(&self, is_dropped: fn(&KeptState) -> bool) -> bool {
        let _freeing = self.freeing.lock();
        let runs: Vec<_> = self.runs.lock().values().cloned().collect();
        runs.iter().flat_map(|run| run.lock().take(is_dropped)).count() > 0
    }
}

/// The points of the last run of a task.
#[derive(Debug, Default)]
pub struct LeftPoints(Option<Arc<Mutex<RunPoints>>>);

impl LeftPoints {
    /// What is kept of this checkpoint. All else is freed.
    pub fn of(self, restored: CheckpointId) -> Vec<KeptState> {
        let left = self.0.and_then(|run| run.lock().checkpoints.remove(&restored));
        left.into_iter().flatten().filter(KeptState::is_usable).collect()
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
    pub fn written(&self, (checkpoint, base): (CheckpointId, CheckpointId), kept: Vec<KeptState>) {
        self.change(|run| {
            // Its answer would come after the end of the task, and is refused.
            if run.ended_at.is_none() {
                run.checkpoints.retain(|other, _| *other == base || *other > checkpoint);
                run.checkpoints.extend((!kept.is_empty()).then_some((checkpoint, kept)));
            }
        });
    }

    /// No restart goes back behind this checkpoint any more.
    pub fn completed(&self, checkpoint: CheckpointId) {
        self.change(|run| run.checkpoints.retain(|other, _| *other >= checkpoint));
    }

    /// The task ends. Unless its tables are `sound` and may be needed again, their memory goes with it.
    pub fn end(&self, now: Duration, are_sound: bool) {
        self.change(|run| {
            run.ended_at = Some(now);
            if !are_sound {
                run.take(|kept| !kept.is_on_disk());
            }
        });
    }

    /// The next run of the task gets nothing.
    pub fn clear(&self) {
        self.change(|run| run.checkpoints.clear());
    }

    /// Memory is used up: drops the points in memory of all tasks of the worker.
    pub fn give_way(&self) {
        if self.all.drop_all(|kept| !kept.is_on_disk()) {
            tracing::debug!("memory is used up, so a restart before the next checkpoint reads all state");
        }
    }

    /// See [`RollbackPoints::free_disk`].
    pub fn free_disk(&self) -> bool {
        self.all.free_disk()
    }

    fn change(&self, change: impl FnOnce(&mut RunPoints)) {
        if let Some(run) = self.own.upgrade() {
            change(&mut run.lock());
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
