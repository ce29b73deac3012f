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
    tasks: BTreeMap<WorkerId, BTreeSet<TaskKey>>,
    awaited: BTreeSet<WorkerId>,
    broken: Option<String>,
}

impl AdoptionCheck {
    /// Waits for the workers of these tasks.
    pub(crate) fn new<'a>(unfinished: impl Iterator<Item = (&'a TaskKey, &'a WorkerId)>) -> Self {
        let mut tasks: BTreeMap<WorkerId, BTreeSet<TaskKey>> = BTreeMap::new();
        for (task, worker) in unfinished {
            tasks.entry(worker.clone()).or_default().insert(*task);
        }
        AdoptionCheck { awaited: tasks.keys().cloned().collect(), tasks, broken: None }
    }

    /// The workers that have not registered yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &WorkerId> {
        self.awaited.iter()
    }

    /// The unfinished tasks of a worker.
    pub(crate) fn tasks_of(&self, worker: &WorkerId) -> impl Iterator<Item = &TaskKey> + use<'_> {
        self.tasks.get(worker).into_iter().flatten()
    }

    /// A worker has registered, maybe again. These tasks of the attempt were built there, and may have ended
    /// since.
    pub(crate) fn worker_registered(&mut self, worker: &WorkerId, built: &BTreeSet<TaskKey>) {
        self.awaited.remove(worker);
        let missing = self.tasks_of(worker).find(|task| !built.contains(task)).copied();
        if let Some(TaskKey { vertex, subtask }) = missing {
            self.set_broken(format!("worker {worker} does not run subtask {subtask} of vertex {vertex}"));
        }
    }

    /// A worker has begun a session, and its tasks are not known yet.
    pub(crate) fn worker_returns(&mut self, worker: &WorkerId) {
        if self.tasks.contains_key(worker) {
            self.awaited.insert(worker.clone());
        }
    }

    /// A worker is lost. That does not matter if all its tasks had finished.
    pub(crate) fn worker_lost(&mut self, worker: &WorkerId, why: &str) {
        self.awaited.remove(worker);
        if self.tasks.contains_key(worker) {
            self.set_broken(format!("worker {worker} is lost: {why}"));
        }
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

    /// The worker registers with all its tasks.
    fn comes(check: &mut AdoptionCheck, worker: &str) -> AdoptionState {
        let all = check.tasks_of(&worker.into()).copied().collect();
        check.worker_registered(&worker.into(), &all);
        check.state()
    }

    fn is_broken(state: AdoptionState) -> bool {
        matches!(state, AdoptionState::Broken(_))
    }

    #[test]
    fn tasks_go_on_when_every_worker_has_come_with_its_own() {
        let mut check = of_two_workers();
        assert_eq!(comes(&mut check, "stranger"), AdoptionState::Awaited);
        check.worker_lost(&"stranger".into(), "its process is gone");
        check.worker_returns(&"stranger".into());
        assert_eq!(comes(&mut check, "a"), AdoptionState::Awaited);
        assert_eq!(check.awaited().collect::<Vec<_>>(), [&WorkerId::from("b")]);
        assert_eq!(comes(&mut check, "b"), AdoptionState::Complete);
        assert_eq!(
            AdoptionCheck::new(BTreeMap::new().iter()).state(),
            AdoptionState::Complete,
            "all had finished"
        );
    }

    #[test]
    fn one_missing_task_breaks_the_attempt() {
        let mut check = of_two_workers();
        check.worker_registered(&"a".into(), &built(&[(0, 0)]));
        assert_eq!(check.state(), AdoptionState::Awaited, "what runs on the other has to end too");
        assert!(is_broken(comes(&mut check, "b")));
        let mut check = of_two_workers();
        check.worker_lost(&"b".into(), "its process is gone");
        assert_eq!(check.state(), AdoptionState::Awaited);
        assert!(is_broken(comes(&mut check, "a")));
        let mut check = of_two_workers();
        comes(&mut check, "a");
        comes(&mut check, "b");
        check.worker_lost(&"a".into(), "its process is gone");
        assert!(is_broken(check.state()), "it had registered before");
    }

    #[test]
    fn worker_that_registers_again_is_judged_by_what_it_runs_then() {
        let mut check = of_two_workers();
        comes(&mut check, "a");
        check.worker_returns(&"a".into());
        assert_eq!(comes(&mut check, "b"), AdoptionState::Awaited);
        assert_eq!(comes(&mut check, "a"), AdoptionState::Complete);
        check.worker_registered(&"a".into(), &built(&[(0, 0)]));
        assert!(is_broken(check.state()));
    }
}
