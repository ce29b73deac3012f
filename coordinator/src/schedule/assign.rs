//! Places the tasks of a plan into free slots. Pure and deterministic.
//!
//! Slots are shared: slot i of a job holds subtask i of every vertex. Slots are taken one by one from the
//! worker that has most left (ties: the smaller id), which spreads a job evenly and fills unequal workers
//! evenly. **Source**: as Flink's default slot sharing group with `cluster.evenly-spread-out-slots`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use weir_core::WorkerId;
use weir_graph::JobPlan;

use crate::states::TaskKey;

/// Chooses a worker for each of `needed` slots; `None` when there are not enough. Workers in `last` are about
/// to leave: they are taken when the others are full.
pub fn choose_slots(
    needed: u32,
    free: &BTreeMap<WorkerId, u32>,
    last: &BTreeSet<WorkerId>,
) -> Option<Vec<WorkerId>> {
    let available: u64 = free.values().map(|slots| u64::from(*slots)).sum();
    if available < u64::from(needed) {
        return None;
    }
    let left = free.iter().filter(|(_, slots)| **slots > 0);
    let mut left: BinaryHeap<_> =
        left.map(|(worker, slots)| (!last.contains(worker), *slots, Reverse(worker))).collect();
    let mut chosen = Vec::with_capacity(needed as usize);
    for _ in 0..needed {
        let (stays, slots, Reverse(worker)) = left.pop()?;
        left.extend((slots > 1).then_some((stays, slots - 1, Reverse(worker))));
        chosen.push(worker.clone());
    }
    Some(chosen)
}

/// Every task of the plan.
pub fn tasks(plan: &JobPlan) -> impl Iterator<Item = TaskKey> + '_ {
    plan.vertices
        .iter()
        .flat_map(|vertex| (0..vertex.parallelism).map(|index| TaskKey::new(vertex.id.0, index)))
}

/// Places every task: subtask i of every vertex goes to slot i. `slots` has at least
/// [`JobPlan::slots_needed`] entries. A subtask gets a slot on its earlier worker if there is one, because
/// that worker may still have its state.
pub fn place(
    plan: &JobPlan,
    slots: &[WorkerId],
    before: &BTreeMap<TaskKey, WorkerId>,
) -> BTreeMap<TaskKey, WorkerId> {
    let home: BTreeMap<usize, &WorkerId> =
        before.iter().map(|(task, worker)| (task.subtask.index(), worker)).collect();
    let mut places: BTreeMap<&WorkerId, VecDeque<usize>> = BTreeMap::new();
    slots.iter().enumerate().for_each(|(at, worker)| places.entry(worker).or_default().push_back(at));
    let mut left: Vec<Option<&WorkerId>> = slots.iter().map(Some).collect();
    let mut given: Vec<Option<&WorkerId>> = vec![None; slots.len()];
    for (subtask, slot) in given.iter_mut().enumerate() {
        let at = home.get(&subtask).and_then(|worker| places.get_mut(worker)?.pop_front());
        *slot = at.and_then(|at| left[at].take());
    }
    let mut left = left.into_iter().flatten();
    given.iter_mut().filter(|slot| slot.is_none()).for_each(|slot| *slot = left.next());
    tasks(plan).filter_map(|task| Some((task, (*given.get(task.subtask.index())?)?.clone()))).collect()
}

/// How many slots a placement uses on each worker: subtask i of every vertex shares slot i.
pub fn slots_taken(placement: &BTreeMap<TaskKey, WorkerId>) -> BTreeMap<WorkerId, u32> {
    let slots: BTreeSet<_> = placement.iter().map(|(task, worker)| (worker, task.subtask)).collect();
    let mut taken = BTreeMap::new();
    slots.into_iter().for_each(|(worker, _)| *taken.entry(worker.clone()).or_default() += 1);
    taken
}

/// The slots that a job with much state would like again. None at another parallelism: little of that state
/// is of use then. And none on `suspects`: a worker is only found sick when the job also runs on others.
pub fn preferred_slots(
    before: &BTreeMap<TaskKey, WorkerId>,
    needed: u32,
    suspects: &BTreeSet<WorkerId>,
) -> BTreeMap<WorkerId, u32> {
    let mut slots = slots_taken(before);
    let is_same_size = slots.values().sum::<u32>() == needed;
    slots.retain(|worker, _| is_same_size && !suspects.contains(worker));
    slots
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weir_core::VertexId;
    use weir_graph::{JobOptions, Vertex};

    use super::*;

    fn plan(parallelisms: &[u32]) -> JobPlan {
        let vertex = |(id, parallelism): (usize, &u32)| Vertex {
            id: VertexId(id as u32),
            name: id.to_string(),
            parallelism: *parallelism,
            operators: Vec::new(),
        };
        JobPlan {
            name: "job".to_owned(),
            options: JobOptions::read(&BTreeMap::new(), &mut Vec::new()),
            vertices: parallelisms.iter().enumerate().map(vertex).collect(),
            edges: Vec::new(),
        }
    }

    fn free(slots: &[u32]) -> BTreeMap<WorkerId, u32> {
        slots.iter().enumerate().map(|(index, slots)| (WorkerId(format!("w{index}")), *slots)).collect()
    }

    #[test]
    fn slots_are_spread_over_equal_workers() {
        let chosen = choose_slots(4, &free(&[2, 2, 2]), &BTreeSet::new()).expect("six slots");
        assert_eq!(chosen, ["w0".into(), "w1".into(), "w2".into(), "w0".into()]);
    }

    #[test]
    fn slots_are_not_preferred_on_a_suspect_or_at_another_parallelism() {
        let before = place(&plan(&[3, 2]), &["w0".into(), "w0".into(), "w1".into()], &BTreeMap::new());
        assert_eq!(preferred_slots(&before, 3, &BTreeSet::new()), free(&[2, 1]));
        assert_eq!(preferred_slots(&before, 3, &["w1".into()].into()), free(&[2]));
        assert_eq!(preferred_slots(&before, 2, &BTreeSet::new()), free(&[]));
    }

    #[test]
    fn too_few_slots_are_no_placement() {
        assert_eq!(choose_slots(3, &free(&[1, 1]), &BTreeSet::new()), None);
    }

    #[test]
    fn workers_that_are_about_to_leave_are_taken_last() {
        let last = BTreeSet::from(["w0".into(), "w2".into()]);
        let chosen = choose_slots(3, &free(&[4, 2, 3]), &last).expect("enough slots");
        assert_eq!(chosen, ["w1".into(), "w1".into(), "w0".into()]);
    }

    proptest! {
        #[test]
        fn each_task_is_placed_once_and_no_slot_is_over_used(
            parallelisms in prop::collection::vec(1..8u32, 1..5),
            slots in prop::collection::vec(0..6u32, 0..5),
            homes in prop::collection::vec(0..5usize, 0..8),
        ) {
            let plan = plan(&parallelisms);
            let needed = plan.slots_needed();
            let free = free(&slots);
            let Some(chosen) = choose_slots(needed, &free, &BTreeSet::new()) else {
                prop_assert!(slots.iter().sum::<u32>() < needed);
                return Ok(());
            };
            prop_assert_eq!(chosen.len(), needed as usize);
            for (worker, slots) in &free {
                prop_assert!(chosen.iter().filter(|chosen| *chosen == worker).count() <= *slots as usize);
            }
            let before: BTreeMap<TaskKey, WorkerId> = homes
                .iter()
                .enumerate()
                .map(|(subtask, home)| (TaskKey::new(0, subtask as u32), WorkerId(format!("w{home}"))))
                .collect();
            let placement = place(&plan, &chosen, &before);
            let granted = chosen.iter().fold(BTreeMap::new(), |mut granted, worker| {
                *granted.entry(worker.clone()).or_default() += 1;
                granted
            });
            prop_assert_eq!(slots_taken(&placement), granted);
            for worker in free.keys() {
                let given = chosen.iter().filter(|chosen| *chosen == worker).count();
                let at_home = |subtask: &usize| before.get(&TaskKey::new(0, *subtask as u32)) == Some(worker);
                let lived = (0..needed as usize).filter(at_home).count();
                let widest =
                    parallelisms.iter().position(|parallelism| *parallelism == needed).expect("one is")
                        as u32;
                let live =
                    |subtask: &usize| placement.get(&TaskKey::new(widest, *subtask as u32)) == Some(worker);
                let came_home =
                    (0..needed as usize).filter(|subtask| at_home(subtask) && live(subtask)).count();
                prop_assert_eq!(came_home, lived.min(given), "as many as there is room for");
            }
            prop_assert_eq!(placement.len(), parallelisms.iter().sum::<u32>() as usize);
            prop_assert_eq!(
                tasks(&plan).collect::<BTreeSet<_>>(),
                placement.keys().copied().collect::<BTreeSet<_>>()
            );
            for (vertex, parallelism) in parallelisms.iter().enumerate() {
                for (worker, slots) in &free {
                    let here = (0..*parallelism).filter(|subtask| {
                        placement.get(&TaskKey::new(vertex as u32, *subtask)) == Some(worker)
                    });
                    prop_assert!(
                        here.count() <= *slots as usize,
                        "one slot holds one subtask of each vertex"
                    );
                }
            }
        }

        #[test]
        fn spread_is_even(needed in 0..30u32, workers in 1..6usize) {
            let chosen = choose_slots(needed, &free(&vec![30; workers]), &BTreeSet::new());
            let chosen = chosen.expect("enough slots");
            let counts: Vec<usize> = (0..workers)
                .map(|index| chosen.iter().filter(|worker| worker.0 == format!("w{index}")).count())
                .collect();
            let (least, most) =
                (counts.iter().min().expect("a worker"), counts.iter().max().expect("a worker"));
            prop_assert!(most - least <= 1);
        }
    }
}
