//! A keyed table on its way through a checkpoint into the next task: as files and layers, or as plain rows.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::DataType;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use weir_checkpoint::{SectionRef, TaskState};
use weir_connector_api::{OperatorMetrics, Result};
use weir_core::{Batch, CheckpointId, EventTime, KeyGroupRange};
use weir_graph::PlannedOperator;
use weir_graph::plan::PlannedRole;
use weir_operator_api::{Operator, Output, Progress};
use weir_state::keyed::CopiedColumns;
use weir_state::layout::{Column, Layout, RestoredTables, key_groups};
use weir_state::store::{MemoryStore, StateStore};
use weir_state::{
    FrozenPiece, FrozenTable, KeyIds, KeyedColumns, KeyedContext, KeyedState, MemoryBudget, StateError,
    StateStores, StateTable, StepSizes,
};
use weir_testkit::FakeClock;

use super::{TestTask, planned, task};
use crate::error::{STATE_STORE, TaskError};
use crate::snapshot::restore::{self, KeyedRows, SectionReader, fetches_for};
use crate::snapshot::rollback::KeptState;
use crate::snapshot::rollback::tests::{snapshot_of, writer_in, writer_with_objects_of};
use crate::snapshot::unread::KeyedRestore;
use crate::snapshot::upload::WrittenSnapshot;
use crate::snapshot::{Checkpointing, TaskSnapshot, TriggerOrder};
use crate::task::build::TaskRestore;
use crate::task::chain::{Chain, NodeBody};
use crate::task::native::{NativeRestore, RestoreRecord};
use crate::task::runner::{SPILL_AGAIN, TaskRunner};

#[path = "layers_tests.rs"]
mod layers;

const GROUPS: u32 = 12;
const KEYS: Range<i64> = 0..400;

/// How often each key has come. The greater count is the newer.
struct Counts(Vec<i64>);

impl KeyedColumns for Counts {
    fn resize(&mut self, bound: usize) {
        self.0.resize(bound, 0);
    }

    fn holds(&self, id: u32) -> bool {
        self.0[id as usize] > 0
    }

    fn remove(&mut self, id: u32) {
        self.0[id as usize] = 0;
    }

    fn select(&self, ids: &[u32]) -> Self {
        Counts(ids.iter().map(|id| self.0[*id as usize]).collect())
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let counts: ArrayRef = Arc::new(Int64Array::from(self.select(ids).0));
        Ok(Box::new(move || Ok(vec![counts])))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        for (id, count) in ids.iter().zip(columns[0].as_primitive::<Int64Type>().values()) {
            self.0[*id as usize] = self.0[*id as usize].max(*count);
        }
        Ok(())
    }

    fn newest_version(&self) -> Option<i64> {
        Some(0)
    }

    fn size_bytes(&self) -> usize {
        0
    }
}

struct Counter(Arc<Mutex<KeyedState<Counts>>>);

impl Operator for Counter {
    fn process(&mut self, _: usize, _: Batch, _: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    fn restore(&mut self, tables: Vec<StateTable>, _: EventTime) -> Result<()> {
        let (mut table, mut tables) = (self.0.lock(), RestoredTables::new(tables));
        let all = tables.take(table.layout())?;
        all.iter().try_for_each(|rows| table.open().restore(rows))?;
        Ok(tables.finish()?)
    }
}

fn batch(keys: Vec<i64>) -> RecordBatch {
    RecordBatch::try_from_iter([("k", Arc::new(Int64Array::from(keys)) as ArrayRef)]).expect("one column")
}

/// A task with one table.
struct Subtask {
    runner: TaskRunner,
    clock: FakeClock,
    metrics: Arc<OperatorMetrics>,
    table: Arc<Mutex<KeyedState<Counts>>>,
    disk: Arc<MemoryStore>,
    context: KeyedContext,
    writer: Checkpointing,
    record: RestoreRecord,
}

impl Subtask {
    fn new(writer: &Checkpointing, index: u32, parallelism: u32) -> Subtask {
        let disk = Arc::<MemoryStore>::default();
        let store = Arc::clone(&disk) as Arc<dyn StateStore>;
        let stores = StateStores::of_sizes(move || Ok(Arc::clone(&store)), StepSizes::TINY);
        Subtask { disk, ..Subtask::on(stores, writer, KeyGroupRange::of_subtask(index, parallelism, GROUPS)) }
    }

    fn on(stores: StateStores, writer: &Checkpointing, key_groups: KeyGroupRange) -> Subtask {
        let (TestTask { mut runner, clock, .. }, disk) = (task(), Arc::default());
        let context = KeyedContext { key_groups, key_group_count: GROUPS, stores };
        let ids = KeyIds::new(&["k".to_owned()], batch(Vec::new()).schema_ref()).expect("it is a key");
        let columns = vec![Column::new("key.k", DataType::Int64), Column::new("count", DataType::Int64)];
        let table = KeyedState::new(context.clone(), Layout::keyed("t", columns), ids, Counts(Vec::new()));
        let (table, metrics) = (Arc::new(Mutex::new(table.expect("it is a key"))), Arc::default());
        let plan = [PlannedOperator { role: PlannedRole::Operator, ..planned("op", Vec::new()) }];
        let body = NodeBody::Operator(Some(Box::new(Counter(Arc::clone(&table)))));
        runner.chain = Chain::new(&plan, vec![(body, Arc::clone(&metrics))], Arc::clone(&runner.clock), 0);
        let record = RestoreRecord { checkpoint: CheckpointId(2), ..RestoreRecord::default() };
        Subtask { runner, clock, metrics, table, disk, context, writer: writer.clone(), record }
    }

    /// Counts its own of these keys. Returns them with their counts.
    fn count(&self, keys: Range<i64>) -> Vec<(i64, i64)> {
        let all = batch(keys.clone().collect());
        let groups = key_groups(all.columns(), all.num_rows(), GROUPS).expect("they are keys");
        let own = self.context.key_groups.start..self.context.key_groups.end;
        let keys: Vec<i64> = keys.zip(groups).filter(|it| own.contains(&it.1)).map(|it| it.0).collect();
        let mut table = self.table.lock();
        let mut access = table.open();
        access.load(&batch(keys.clone())).expect("the disk is there");
        let ids = access.keys.ids().to_vec();
        ids.iter().for_each(|id| access.columns.0[*id as usize] += 1);
        keys.into_iter().zip(access.columns.select(&ids).0).collect()
    }

    fn freeze(&self) -> FrozenTable {
        self.table.lock().open().freeze().expect("it is copied")
    }

    async fn write(
        &self,
        id: u64,
        table: FrozenTable,
        order: TriggerOrder,
    ) -> std::result::Result<WrittenSnapshot, TaskError> {
        let checkpoint = CheckpointId(id);
        self.writer.ordered(checkpoint, TriggerOrder { base: CheckpointId(id - 1), ..order });
        let snapshot = TaskSnapshot { checkpoint, ..snapshot_of(table) };
        self.writer.write(snapshot, &self.record.history).await.expect("it is not given up")
    }

    /// Checkpoints 1 and 2, with keys on disk and in two layers.
    async fn play(&self, order: TriggerOrder) -> [WrittenSnapshot; 2] {
        self.count(KEYS);
        self.table.lock().open().spill_all().expect("there is room");
        self.count(0..200);
        let first = self.write(1, self.freeze(), order.clone()).await.expect("it is stored");
        self.count(0..20);
        [first, self.write(2, self.freeze(), order).await.expect("it is stored")]
    }

    async fn restore(&mut self, state: TaskState, plan: u64, left: Vec<KeptState>) {
        let (store, range) = (self.writer.store("").expect("it is open"), self.context.key_groups);
        let can_name_objects = self.writer.can_name(&state, store.as_ref(), self.record.inherits_objects);
        let how = ([("op".into(), KeyedRows::Follow)].into(), BTreeMap::new());
        let (at_once, sections) =
            restore::begin(state, Arc::clone(&store), range, how).await.expect("begins");
        let native = NativeRestore {
            stores: self.context.stores.clone(),
            plans: Arc::new(BTreeMap::from([("op".into(), plan)])),
            can_name_objects,
            record: self.record.clone(),
        };
        let reader = SectionReader { store, range, control: Handle::current(), fetches: fetches_for(0, 1) };
        let (rows, budget) = (Some(KeyedRestore::new(sections, reader)), MemoryBudget::unlimited());
        TaskRestore { at_once, rows, native, left, budget }
            .restore(&mut self.runner)
            .await
            .expect("restores");
    }

    fn assert_counts(&self) {
        for (key, count) in self.count(KEYS) {
            assert_eq!(count, 2 + i64::from(key < 200) + i64::from(key < 20), "key {key}");
        }
    }
}

fn order() -> TriggerOrder {
    TriggerOrder::default()
}

fn store() -> (Checkpointing, tempfile::TempDir) {
    let directory = tempfile::tempdir().expect("a directory");
    (writer_in(directory.path()), directory)
}

/// Without the hash of its plan, an operator's rows are written plain.
fn plain_store() -> (Checkpointing, tempfile::TempDir) {
    let (writer, directory) = store();
    (writer.with_plans(Default::default()), directory)
}

fn sections<'s>(state: &'s TaskState, table: &str) -> &'s [SectionRef] {
    &state.operators[0].state.tables.iter().find(|it| it.name == table).expect("it is there").sections
}

fn is_native(state: &TaskState) -> bool {
    state.operators[0].state.tables.iter().any(|table| table.name == "t~files")
}

#[tokio::test]
async fn each_form_restores_at_any_parallelism_and_files_are_taken_only_under_their_plan() {
    for has_files in [true, false] {
        let (writer, _directory) = if has_files { store() } else { plain_store() };
        let mut state = TaskState::default();
        for index in 0..2 {
            let [_, last] = Subtask::new(&writer, index, 2).play(order()).await;
            state.operators.extend(last.state.operators);
        }
        assert_eq!(is_native(&state), has_files);
        for (parallelism, plan) in [(1, 1), (2, 1), (3, 1), (3, 2)] {
            for index in 0..parallelism {
                let mut next = Subtask::new(&writer, index, parallelism);
                next.restore(state.clone(), plan, Vec::new()).await;
                assert_eq!(next.table.lock().has_spilled(), has_files && plan == 1);
                next.assert_counts();
            }
        }
    }
}

#[tokio::test]
async fn next_job_refers_to_restored_files_only_if_it_inherits_them() {
    let (writer, directory) = store();
    let [_, cut] = Subtask::new(&writer, 0, 1).play(order()).await;
    for inherits_objects in [true, false] {
        let job = weir_core::JobId(2 + u128::from(inherits_objects));
        let writer = crate::snapshot::rollback::tests::writer_of_job(job, 32 << 20, directory.path());
        let mut next = Subtask::new(&writer, 0, 1);
        next.record.inherits_objects = inherits_objects;
        next.restore(cut.state.clone(), 1, Vec::new()).await;
        // The first checkpoint of a job has no base.
        let first = next.write(1, next.freeze(), order()).await.expect("it is stored").state;
        let is_shared = |section| sections(&cut.state, "t~files").contains(section);
        assert_eq!(sections(&first, "t~files").iter().any(is_shared), inherits_objects);
        let mut last = Subtask::new(&writer, 0, 1);
        last.restore(first, 1, Vec::new()).await;
        last.assert_counts();
    }
}

/// A new subtask that has restored the checkpoint `base`, and its first own one.
async fn rescaled(mut task: Subtask, base: u64, state: &TaskState) -> (Subtask, TaskState) {
    task.record.checkpoint = CheckpointId(base);
    task.restore(state.clone(), 1, Vec::new()).await;
    let written = task.write(base + 1, task.freeze(), order()).await;
    let sent = written.expect("it is stored").state.encode().expect("it keeps the rules");
    (task, TaskState::decode(&sent, "answer").expect("it is whole"))
}

/// Each subtask counts on between the rescales, so the files that it shares get outdated.
#[tokio::test]
async fn rescaled_subtasks_name_the_old_files_and_each_row_counts_once() {
    for is_on_disk in [false, cfg!(feature = "rocksdb")] {
        let (writer, directory) = store();
        let stores = match is_on_disk {
            true => StateStores::on_disk(directory.path().join("state"), 16 << 20),
            false => StateStores::tiny(),
        };
        let subtask = |index, parallelism| {
            Subtask::on(stores.clone(), &writer, KeyGroupRange::of_subtask(index, parallelism, GROUPS))
        };
        let first = subtask(0, 1);
        first.count(KEYS);
        first.table.lock().open().spill_all().expect("there is room");
        let mut state = first.write(4, first.freeze(), order()).await.expect("it is stored").state;
        for (count, parallelism) in (2i64..).zip([2, 4, 4, 3, 1, 2]) {
            let base = 2 * count as u64;
            let mut next = TaskState::default();
            for index in 0..parallelism {
                let (task, own) = rescaled(subtask(index, parallelism), base, &state).await;
                if count == 2 {
                    let old = sections(&state, "t~files").iter().max_by_key(|section| section.length);
                    let named = old.expect("it has files").regrouped(task.context.key_groups);
                    assert!(named.is_regrouped && sections(&own, "t~files").contains(&named));
                }
                let counts = task.count(KEYS);
                assert!(counts.iter().all(|(_, found)| *found == count), "{counts:?} at {parallelism}");
                task.table.lock().open().spill_all().expect("there is room");
                let written = task.write(base + 2, task.freeze(), order()).await.expect("it is stored");
                next.operators.extend(written.state.operators);
            }
            state = next;
        }
    }
}

#[tokio::test]
async fn shared_files_are_named_after_a_restart() {
    let (writer, _directory) = store();
    let [_, cut] = Subtask::new(&writer, 0, 1).play(order()).await;
    let shared = |state: &TaskState| {
        Vec::from_iter(sections(state, "t~files").iter().filter(|section| section.is_regrouped).cloned())
    };
    let (_, first) = rescaled(Subtask::new(&writer, 1, 4), 2, &cut.state).await;
    let (_, restarted) = rescaled(Subtask::new(&writer, 1, 4), 3, &first).await;
    assert!(!shared(&first).is_empty() && shared(&restarted) == shared(&first));
    let mut last = Subtask::new(&writer, 1, 4);
    last.restore(restarted, 1, Vec::new()).await;
    last.assert_counts();
}

/// As `ranges` merges them.
#[tokio::test]
async fn table_of_two_instances_restores_at_any_parallelism() {
    let (writer, _directory) = store();
    let instances = [0, 1].map(|index| Subtask::new(&writer, index, 2));
    let mut state = TaskState::default();
    for instance in &instances {
        instance.count(KEYS);
        instance.table.lock().open().spill_all().expect("there is room");
    }
    for (id, end) in [(1, 200), (2, 20)] {
        let [mut table, other] = instances.each_ref().map(|instance| {
            instance.count(0..end);
            instance.freeze()
        });
        table.pieces.extend(other.pieces);
        table.pieces.retain(|piece| !matches!(piece, FrozenPiece::Rollback(..)));
        state = instances[0].write(id, table, order()).await.expect("it is stored").state;
    }
    for (index, parallelism) in [(0, 1), (0, 2), (1, 2), (1, 3)] {
        let mut next = Subtask::new(&writer, index, parallelism);
        next.restore(state.clone(), 1, Vec::new()).await;
        next.assert_counts();
    }
}

#[cfg(feature = "rocksdb")]
#[tokio::test]
async fn kept_files_that_are_gone_are_downloaded() {
    let ((writer, directory), all) = (store(), KeyGroupRange::of_subtask(0, 1, GROUPS));
    let stores = StateStores::on_disk(directory.path().join("state"), 16 << 20);
    let [_, last] = Subtask::on(stores.clone(), &writer, all).play(order()).await;
    let (mut paths, mut removed) = (vec![directory.path().join("state")], 0);
    while let Some(path) = paths.pop() {
        // The store may be removing the database of the last task.
        paths.extend(std::fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        let is_table = path.extension().is_some_and(|it| it == "sst");
        removed += usize::from(is_table && std::fs::remove_file(&path).is_ok());
    }
    assert!(removed > 0);
    let mut next = Subtask::on(stores, &writer, all);
    next.restore(last.state, 1, last.kept.expect("it is no savepoint")).await;
    next.assert_counts();
}

#[tokio::test]
async fn savepoint_has_plain_rows() {
    let (writer, directory) = store();
    let savepoint_directory = format!("file://{}/savepoint", directory.path().display());
    let [_, last] = Subtask::new(&writer, 0, 1).play(TriggerOrder { savepoint_directory, ..order() }).await;
    assert!(!is_native(&last.state));
    assert_eq!(sections(&last.state, "t").iter().map(|it| it.rows).sum::<u64>(), 600);
}

#[tokio::test]
async fn only_changes_are_written_also_after_a_restore_with_or_without_kept_files() {
    for is_kept in [true, false] {
        let (writer, _directory) = store();
        let [first, last] = Subtask::new(&writer, 0, 1).play(order()).await;
        let (layers, file) = (sections(&last.state, "t"), &sections(&first.state, "t~files")[0]);
        assert_eq!((layers[0].rows, &layers[1..]), (20, sections(&first.state, "t")));
        assert!(layers[1].offset < file.offset, "memory is written first");
        let mut next = Subtask::new(&writer, 0, 1);
        next.restore(last.state, 1, last.kept.filter(|_| is_kept).unwrap_or_default()).await;
        assert_eq!(next.disk.size_bytes() == 0, is_kept, "kept files are not downloaded");
        let third = next.write(3, next.freeze(), order()).await.expect("it is stored");
        assert_eq!(&sections(&third.state, "t~files")[0], file);
        let mut next = Subtask::new(&writer, 0, 1);
        next.restore(third.state, 1, Vec::new()).await;
        next.assert_counts();
    }
}

#[tokio::test]
async fn lost_object_is_replaced_on_request_and_after_a_minute() {
    let requested = TriggerOrder { checks_objects: true, ..order() };
    let later = TriggerOrder { arrived_at: Duration::from_secs(61), ..order() };
    for checking in [requested, later] {
        let (writer, _directory) = store();
        let task = Subtask::new(&writer, 0, 1);
        let [first, _] = task.play(order()).await;
        let lost = &sections(&first.state, "t~files")[0].object.path;
        writer.store("").unwrap().delete(lost).await.unwrap();
        let mended = task.write(3, task.freeze(), checking).await.expect("it is stored");
        assert_eq!(mended.stats.lost_object_count, 1);
        let mut next = Subtask::new(&writer, 0, 1);
        next.restore(mended.state, 1, Vec::new()).await;
        next.assert_counts();
    }
}

#[tokio::test]
async fn small_state_lies_in_the_answer_and_no_later_checkpoint_refers_to_it() {
    let (writer, _directory) = store();
    let task = Subtask::new(&writer, 0, 1);
    let inline = TriggerOrder { inline_bytes_max: 1 << 20, checks_objects: true, ..order() };
    let [_, small] = task.play(inline).await;
    assert_eq!(small.stats.lost_object_count, 0);
    assert!(writer.store("").unwrap().list("").await.unwrap().is_empty());
    let mut next = Subtask::new(&writer, 0, 1);
    let sent = small.state.encode().expect("it keeps the rules");
    next.restore(TaskState::decode(&sent, "answer").expect("it is whole"), 1, Vec::new()).await;
    for task in [&task, &next] {
        let stored = task.write(3, task.freeze(), order()).await.expect("it is stored");
        let tables = &stored.state.operators[0].state.tables;
        assert!(tables.iter().flat_map(|table| &table.sections).all(|section| !section.object.is_inline()));
        assert_eq!(stored.stats.lost_object_count, 0);
        let mut last = Subtask::new(&writer, 0, 1);
        last.restore(stored.state, 1, Vec::new()).await;
        last.assert_counts();
    }
}

#[tokio::test]
async fn objects_of_a_failed_checkpoint_are_checked_before_the_next_refers_to_them() {
    let (writer, _directory) = store();
    let task = Subtask::new(&writer, 0, 1);
    let [_, failed] = task.play(order()).await;
    writer.store("").unwrap().delete(&sections(&failed.state, "t")[0].object.path).await.unwrap();
    let checkpoint = CheckpointId(3);
    writer.ordered(checkpoint, TriggerOrder { base: CheckpointId(1), ..order() });
    let snapshot = TaskSnapshot { checkpoint, ..snapshot_of(task.freeze()) };
    let written = writer.write(snapshot, &task.record.history).await.unwrap().unwrap();
    let mut next = Subtask::new(&writer, 0, 1);
    next.restore(written.state, 1, Vec::new()).await;
    next.assert_counts();
}

#[tokio::test]
async fn unchanged_rows_without_numbers_are_uploaded_once_an_hour() {
    let (writer, _directory) = plain_store();
    let task = Subtask::new(&writer, 0, 1);
    task.play(order()).await;
    for (id, minutes, is_uploaded) in [(3, 0, false), (4, 59, false), (5, 61, true)] {
        let order = TriggerOrder { arrived_at: Duration::from_mins(minutes), ..order() };
        let written = task.write(id, task.freeze(), order).await.expect("it is stored");
        assert_eq!(written.stats.new_bytes > 0, is_uploaded, "after {minutes} minutes");
        let mut next = Subtask::new(&writer, 0, 1);
        next.restore(written.state, 1, Vec::new()).await;
        next.assert_counts();
    }
}

#[tokio::test]
async fn checkpoint_that_times_out_is_uploaded_to_its_end_for_the_next() {
    let directory = tempfile::tempdir().expect("a directory");
    let writer = writer_with_objects_of(1024, directory.path());
    let task = Subtask::new(&writer, 0, 1);
    for keys in [KEYS, 0..200, 0..20] {
        task.count(keys);
    }
    let aborting = writer.clone();
    let mut table = task.freeze();
    table.pieces.push(FrozenPiece::Later(Arc::new(move || {
        drop(aborting.abort(CheckpointId(1)));
        Ok(Vec::new())
    })));
    writer.ordered(CheckpointId(1), order());
    writer.ordered(CheckpointId(2), order());
    let following = TaskSnapshot { checkpoint: CheckpointId(2), ..snapshot_of(task.freeze()) };
    let history = &task.record.history;
    let (aborted, written) =
        tokio::join!(biased; writer.write(snapshot_of(table), history), writer.write(following, history));
    assert!(aborted.is_none());
    let written = written.expect("it goes on").expect("it is stored");
    assert!(written.stats.new_bytes < written.stats.bytes / 2, "{:?}", written.stats);
    let mut next = Subtask::new(&writer, 0, 1);
    next.restore(written.state, 1, Vec::new()).await;
    next.assert_counts();
}

#[tokio::test]
async fn download_waits_for_a_full_disk_and_warns() {
    let (writer, _directory) = store();
    let [_, last] = Subtask::new(&writer, 0, 1).play(order()).await;
    let mut next = Subtask::new(&writer, 0, 1);
    let (disk, clock, gauges) = (Arc::clone(&next.disk), next.clock.clone(), next.metrics.gauges.clone());
    disk.set_full(true);
    {
        let mut restoring = pin!(next.restore(last.state, 1, Vec::new()));
        while gauges.warnings().is_empty() {
            assert!(futures::poll!(&mut restoring).is_pending());
            tokio::task::yield_now().await;
        }
        disk.set_full(false);
        clock.advance(SPILL_AGAIN);
        restoring.await;
    }
    assert_eq!(*next.runner.counters.account.refused_at.lock(), None, "it still counts as waiting");
    next.assert_counts();
}

#[tokio::test]
async fn failed_checkpoint_names_the_damaged_file() {
    let (writer, _directory) = store();
    let task = Subtask::new(&writer, 0, 1);
    let damage = StateError::Damaged { place: "7.sst".to_owned(), reason: "it is gone".to_owned() };
    let pieces = vec![FrozenPiece::once(std::iter::once(Err(damage.into())))];
    let error = task.write(1, FrozenTable { pieces, ..task.freeze() }, order()).await.expect_err("fails");
    assert!(error.code == STATE_STORE && error.to_string().contains("'7.sst' is damaged"), "{error:?}");
}
