//! Decides whether the tasks of an earlier coordinator can be adopted. Pure: it gets the placement, then the
//! workers that register and their tasks.
//!
//! If one task is missing, the attempt cannot continue, because the others wait for it. The same holds for a
//! task that was still being built: nobody knows which orders it has received. A failed task is not missing;
//! the restart strategy handles its failure.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::WorkerId;
use weir_core::planted::{self, planted};

use crate::states::TaskKey;

/// Whether the tasks can be adopted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AdoptionState {
    /// Some workers have not registered yet.
    Awaited,
    /// Every task was found.
    Complete,
    /// The attempt cannot continue, for this reason.
    Broken(String),
}

/// The workers of a placement, each with its unfinished tasks.
#[derive(Clone, Debug)]
pub(crate) struct AdoptionCheck {
    awaited: BTreeMap<WorkerId, BTreeSet<TaskKey>>,
    /// Workers of the placement that have registered.
    registered: BTreeSet<WorkerId>,
    broken: Option<String>,
}

impl AdoptionCheck {
    /// Waits for the workers of these tasks.
    pub(crate) fn new<'a>(unfinished: impl Iterator<Item = (&'a TaskKey, &'a WorkerId)>) -> Self {
        let mut awaited: BTreeMap<WorkerId, BTreeSet<TaskKey>> = BTreeMap::new();
        for (task, worker) in unfinished {
            awaited.entry(worker.clone()).or_default().insert(*task);
        }
        AdoptionCheck { awaited, registered: BTreeSet::new(), broken: None }
    }

    /// The workers that have not registered yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &WorkerId> {
        self.awaited.keys()
    }

    /// A worker has registered. These tasks of the attempt were built there, and may have ended since.
    pub(crate) fn worker_registered(
        &mut self,
        worker: &WorkerId,
        built: &BTreeSet<TaskKey>,
    ) -> AdoptionState {
        if let Some(tasks) = self.awaited.remove(worker) {
            self.registered.insert(worker.clone());
            if let Some(TaskKey { vertex, subtask }) = tasks.difference(built).next() {
                self.set_broken(format!("worker {worker} does not run subtask {subtask} of vertex {vertex}"));
            }
        }
        self.state()
    }

    /// A worker is lost. That does not matter if all its tasks had finished.
    pub(crate) fn worker_lost(&mut self, worker: &WorkerId, why: &str) -> AdoptionState {
        if self.awaited.remove(worker).is_some() || self.registered.remove(worker) {
            self.set_broken(format!("worker {worker} is lost: {why}"));
        }
        self.state()
    }

    /// The time for workers to register is over.
    pub(crate) fn timed_out(&mut self) -> AdoptionState {
        if let Some((worker, _)) = std::mem::take(&mut self.awaited).pop_first() {
            self.set_broken(format!("worker {worker} did not come back"));
        }
        self.state()
    }

    /// The result so far. Also if a task is missing, all workers are awaited: their tasks have to end before
    /// another attempt begins.
    pub(crate) fn state(&self) -> AdoptionState {
        match &self.broken {
            _ if !self.awaited.is_empty() => AdoptionState::Awaited,
            Some(_) if planted(planted::MISSING_TASKS_ADOPTED) => AdoptionState::Complete,
            Some(reason) => AdoptionState::Broken(reason.clone()),
            None => AdoptionState::Complete,
        }
    }

    fn set_broken(&mut self, reason: String) {
        self.broken.get_or_insert(reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(places: &[(u32, u32, &str)]) -> BTreeMap<TaskKey, WorkerId> {
        places
            .iter()
            .map(|(vertex, subtask, worker)| (TaskKey::new(*vertex, *subtask), (*worker).into()))
            .collect()
    }

    fn built(tasks: &[(u32, u32)]) -> BTreeSet<TaskKey> {
        tasks.iter().map(|(vertex, subtask)| TaskKey::new(*vertex, *subtask)).collect()
    }

    fn of_two_workers() -> AdoptionCheck {
        AdoptionCheck::new(tasks(&[(0, 0, "a"), (0, 1, "b"), (1, 0, "a")]).iter())
    }

    #[test]
    fn tasks_go_on_when_every_worker_has_come_with_its_own() {
        let mut check = of_two_workers();
        assert_eq!(check.worker_registered(&"stranger".into(), &built(&[])), AdoptionState::Awaited);
        assert_eq!(check.worker_registered(&"a".into(), &built(&[(0, 0), (1, 0)])), AdoptionState::Awaited);
        assert_eq!(check.awaited().collect::<Vec<_>>(), [&WorkerId::from("b")]);
        assert_eq!(check.worker_registered(&"b".into(), &built(&[(0, 1)])), AdoptionState::Complete);
        assert_eq!(
            AdoptionCheck::new(BTreeMap::new().iter()).state(),
            AdoptionState::Complete,
            "all had finished"
        );
    }

    #[test]
    fn one_missing_task_breaks_the_attempt() {
        let is_broken = |state: AdoptionState| matches!(state, AdoptionState::Broken(_));
        let mut check = of_two_workers();
        assert_eq!(
            check.worker_registered(&"a".into(), &built(&[(0, 0)])),
            AdoptionState::Awaited,
            "what runs on the other has to end too"
        );
        assert!(is_broken(check.worker_registered(&"b".into(), &built(&[(0, 1)]))));
        let mut check = of_two_workers();
        assert_eq!(check.worker_lost(&"b".into(), "its process is gone"), AdoptionState::Awaited);
        assert!(is_broken(check.worker_registered(&"a".into(), &built(&[(0, 0), (1, 0)]))));
        assert!(is_broken(of_two_workers().timed_out()));
        let mut check = of_two_workers();
        check.worker_registered(&"a".into(), &built(&[(0, 0), (1, 0)]));
        check.worker_registered(&"b".into(), &built(&[(0, 1)]));
        assert!(is_broken(check.worker_lost(&"a".into(), "its process is gone")), "it had registered before");
    }
}
