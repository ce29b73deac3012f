//! Restored tables that build their checkpoints on the layers which they were restored from.

use std::collections::BTreeSet;

use weir_core::random::SplitMix64;
use weir_core::{JobId, Random};

use super::*;
use crate::snapshot::rollback::tests::writer_of_job;

impl Subtask {
    /// Removes those of these keys that it has. Nothing may have spilled.
    fn remove(&self, keys: Range<i64>) {
        let own = batch(self.count(keys).into_iter().map(|(key, _)| key).collect());
        let mut table = self.table.lock();
        let mut access = table.open();
        access.load(&own).expect("they are keys");
        let ids = access.keys.ids().to_vec();
        access.remove(&ids).expect("they can be copied");
    }

    /// Its keys with their counts, read from memory.
    fn counts(&self) -> Vec<(i64, i64)> {
        let table = self.freeze().resolve().expect("it is there");
        let column = |rows: &RecordBatch, at| rows.column(at).as_primitive::<Int64Type>().values().to_vec();
        table.batches.iter().flat_map(|rows| column(rows, 1).into_iter().zip(column(rows, 2))).collect()
    }
}

/// The rows of the sections that `before` did not have.
fn new_row_count(state: &TaskState, before: &TaskState) -> u64 {
    let old = BTreeSet::from_iter(before.object_paths());
    let new = sections(state, "t").iter().filter(|section| !old.contains(section.object.path.as_str()));
    new.map(|section| section.rows).sum()
}

/// A checkpoint 2 with 400 keys in two layers.
async fn in_memory(writer: &Checkpointing) -> TaskState {
    let task = Subtask::new(writer, 0, 1);
    task.count(KEYS);
    task.write(1, task.freeze(), order()).await.expect("it is stored");
    task.count(0..20);
    task.write(2, task.freeze(), order()).await.expect("it is stored").state
}

#[tokio::test]
async fn only_changes_are_written_after_a_restart_and_after_scaling_up() {
    let (writer, _directory) = store();
    let before = in_memory(&writer).await;
    for parallelism in [1, 4] {
        let mut written_count = 0;
        for index in 0..parallelism {
            let mut task = Subtask::new(&writer, index, parallelism);
            task.restore(before.clone(), 1, Vec::new()).await;
            task.count(10..30);
            task.count(400..405);
            task.remove(100..110);
            let written = task.write(3, task.freeze(), order()).await.expect("it is stored");
            written_count += new_row_count(&written.state, &before);
        }
        // The ten other rows of the small layer may leave an object that is mostly unused.
        assert!((25..=35).contains(&written_count), "{written_count} rows at parallelism {parallelism}");
    }
}

#[tokio::test]
async fn all_rows_are_written_under_another_plan_and_by_a_job_that_inherits_nothing() {
    let (writer, directory) = store();
    let before = in_memory(&writer).await;
    let cases = [(2, true, 1, 0..=20), (3, true, 2, 400..=400), (4, false, 1, 400..=400)];
    for (job, inherits_objects, plan, expected) in cases {
        let mut next = Subtask::new(&writer_of_job(JobId(job), 32 << 20, directory.path()), 0, 1);
        next.record.inherits_objects = inherits_objects;
        next.restore(before.clone(), plan, Vec::new()).await;
        let first = next.write(1, next.freeze(), order()).await.expect("it is stored");
        let written_count = new_row_count(&first.state, &before);
        assert!(expected.contains(&written_count), "job {job} has written {written_count} rows");
    }
}

/// Each round restores at some parallelism, and takes up to three checkpoints. Before each, keys come, change
/// and go, and the store may lose an object.
#[tokio::test]
async fn rows_count_once_and_stay_removed_through_any_rescales() {
    let mut shared_count = 0;
    for seed in 0..6 {
        let (writer, _directory) = store();
        let mut random = SplitMix64::new(seed);
        let mut draw = |bound: u64| random.below(bound);
        let mut model = BTreeMap::from_iter(KEYS.map(|key| (key, 1 + i64::from(key < 20))));
        let mut state = in_memory(&writer).await;
        let mut checkpoint = 2;
        let mut parallelism = 1;
        for round in 0..10 {
            parallelism = match draw(4) {
                0 => parallelism,
                1 | 2 if parallelism < 4 => 2 * parallelism,
                _ => 1 + draw(3) as u32,
            };
            let mut tasks = Vec::new();
            for index in 0..parallelism {
                let mut task = Subtask::new(&writer, index, parallelism);
                task.record.checkpoint = CheckpointId(checkpoint);
                task.restore(state.clone(), 1, Vec::new()).await;
                tasks.push(task);
            }
            let mut found = Vec::from_iter(tasks.iter().flat_map(Subtask::counts));
            found.sort_unstable();
            assert_eq!(found, Vec::from_iter(model.clone()), "seed {seed}, round {round}");
            for _ in 0..=draw(3) {
                let [counted, removed] = [(); 2].map(|()| draw(440) as i64).map(|first| first..first + 12);
                counted.clone().for_each(|key| *model.entry(key).or_default() += 1);
                model.retain(|key, _| !removed.contains(key));
                let order = TriggerOrder { checks_objects: true, ..order() };
                if draw(8) == 0 {
                    let lost = &sections(&state, "t").last().expect("it has rows").object.path;
                    writer.store("").unwrap().delete(lost).await.unwrap();
                }
                checkpoint += 1;
                state = TaskState::default();
                for task in &tasks {
                    task.count(counted.clone());
                    task.remove(removed.clone());
                    let written = task.write(checkpoint, task.freeze(), order.clone()).await;
                    let own = written.expect("it is stored").state;
                    shared_count += sections(&own, "t").iter().filter(|section| section.is_regrouped).count();
                    state.operators.extend(own.operators);
                }
            }
        }
    }
    assert!(shared_count > 0);
}
