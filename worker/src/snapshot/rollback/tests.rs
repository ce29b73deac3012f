//! Tests of `rollback.rs`: which points a task keeps, and who gets the table that it leaves. Whether any
//! point is held shows in the memory that is counted.

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::DataType;
use tokio_util::sync::CancellationToken;
use weir_core::{AttemptNumber, EventTime, FencingToken, KeyGroupRange, SubtaskIndex, VertexId};
use weir_proto::v1;
use weir_state::layout::{Column, Layout};
use weir_state::{FrozenTable, KeyIds, KeyedContext, KeyedState, MemoryBudget, StateStores};
use weir_testkit::FakeClock;

use super::*;
use crate::seed::Seeds;
use crate::snapshot::test_columns::Seen;
use crate::snapshot::{CheckpointStores, Checkpointing, OperatorSnapshot, TaskSnapshot, TriggerOrder};

const OWNER: PointOwner = PointOwner {
    job: JobId(1),
    plan: 1,
    parallelism: 2,
    task: TaskKey { vertex: VertexId(0), subtask: SubtaskIndex(0) },
};

fn kept(offer: Offer) -> KeptState {
    let (sections, pieces) = Default::default();
    KeptState { operator: "op".into(), table: "seen".into(), sections, pieces, offer }
}

/// A worker with one task, which has written these checkpoints, each on top of a base.
pub(crate) struct OneTask {
    all: RollbackPoints,
    pub(crate) own: TaskPoints,
    pub(crate) stores: StateStores,
    table: Option<KeyedState<Seen>>,
}

impl OneTask {
    pub(crate) fn with(checkpoints: &[(u64, u64)]) -> Self {
        let (all, stores) = (RollbackPoints::default(), StateStores::tiny());
        let own = all.begin(Some(OWNER)).0;
        let keys = RecordBatch::try_from_iter([("k", Arc::new(Int64Array::from(vec![7])) as ArrayRef)]);
        let (keys, key_groups) = (keys.expect("one column"), KeyGroupRange::of_subtask(0, 1, 1));
        let context = KeyedContext { key_groups, key_group_count: 1, stores: stores.clone() };
        let ids = KeyIds::new(&["k".to_owned()], keys.schema_ref()).expect("the type is a key");
        let layout = Layout::keyed("seen", vec![Column::new("key.k", DataType::Int64)]);
        let mut table = KeyedState::new(context, layout, ids, Seen).expect("the type is a key");
        table.open().load(&keys).expect("it needs no disk");
        for (checkpoint, base) in checkpoints {
            let (_, point) = table.open().freeze().expect("it is copied").rollback().expect("it has a key");
            let memory = kept(Offer::Table(point));
            own.written((CheckpointId(*checkpoint), CheckpointId(*base)), vec![memory]);
        }
        OneTask { all, own, stores, table: Some(table) }
    }

    /// One that has failed after checkpoint 1, with all its state on disk.
    pub(crate) fn with_files() -> Self {
        let mut task = OneTask::with(&[]);
        let mut table = task.table.take().expect("the task runs");
        table.open().spill_all().expect("there is room");
        let frozen = table.open().freeze().expect("it is copied");
        let files = frozen.generations().map(|it| kept(Offer::Generation(it.clone()))).collect();
        task.own.written((CheckpointId(1), CheckpointId(0)), files);
        task.ended(false)
    }

    pub(crate) fn ended(mut self, are_sound: bool) -> Self {
        self.own.end(Duration::ZERO, are_sound);
        self.table = None;
        self
    }

    fn serves(&self, owner: PointOwner, checkpoint: u64) -> bool {
        !self.all.begin(Some(owner)).1.of(CheckpointId(checkpoint)).is_empty()
    }

    pub(crate) fn holds_memory(&self) -> bool {
        self.stores.copied_bytes().get() > 0
    }
}

#[test]
fn next_run_gets_the_last_completed_checkpoint_or_the_one_after_it() {
    let served = |completed: u64| {
        let serves = |checkpoint: &u64| {
            let task = OneTask::with(&[(1, 0), (2, 1), (3, 2), (4, 2)]);
            task.own.completed(CheckpointId(completed));
            let task = task.ended(true);
            let serves = task.serves(OWNER, *checkpoint);
            assert!(!task.holds_memory(), "what the next run does not take is freed");
            serves
        };
        (1..=5).filter(serves).collect::<Vec<_>>()
    };
    assert_eq!([served(2), served(4)], [vec![2, 4], vec![4]]);
}

#[test]
fn table_is_not_for_another_job_plan_or_subtask() {
    let task = OneTask::with(&[(1, 0)]).ended(true);
    let other = TaskKey { subtask: SubtaskIndex(1), ..OWNER.task };
    assert!(!task.serves(PointOwner { job: JobId(2), ..OWNER }, 1));
    assert!(!task.serves(PointOwner { plan: 2, ..OWNER }, 1));
    assert!(!task.serves(PointOwner { task: other, ..OWNER }, 1));
    assert!(!task.serves(PointOwner { parallelism: 3, ..OWNER }, 1));
    assert!(task.serves(OWNER, 1));
}

#[test]
fn task_that_still_runs_or_whose_operator_has_failed_leaves_nothing() {
    assert!(!OneTask::with(&[(1, 0)]).serves(OWNER, 1));
    let failed = OneTask::with(&[(1, 0)]).ended(false);
    assert!(!failed.holds_memory() && !failed.serves(OWNER, 1));
}

#[test]
fn table_goes_when_its_task_does_not_come_back() {
    assert!(!OneTask::with(&[(1, 0)]).all.has_expired(100 * LEFT_FOR));
    let task = OneTask::with(&[(1, 0)]).ended(true);
    task.all.drop_expired(LEFT_FOR / 2);
    assert!(task.holds_memory() && task.all.has_expired(LEFT_FOR));
    task.all.drop_expired(LEFT_FOR);
    assert!(!task.holds_memory() && task.all.runs.lock().is_empty());
}

#[test]
fn table_gives_way_to_any_task_of_the_worker() {
    let task = OneTask::with(&[(1, 0)]).ended(true);
    task.all.begin(None).0.give_way();
    assert!(!task.holds_memory());
}

#[test]
fn files_outlive_memory_and_go_when_their_task_does_not_come_back() {
    let task = OneTask::with_files();
    task.own.give_way();
    task.all.drop_expired(LEFT_FOR);
    assert!(!task.all.has_expired(LEFT_FOR) && task.serves(OWNER, 1));
    let task = OneTask::with_files();
    assert!(task.all.has_expired(FILES_LEFT_FOR));
    task.all.drop_expired(FILES_LEFT_FOR);
    assert!(!task.serves(OWNER, 1));
    let task = OneTask::with_files();
    assert!(task.own.free_disk() && !task.serves(OWNER, 1));
}

/// Writes the checkpoints of the operator `op`, whose plan has the hash 1.
pub(crate) fn writer_in(directory: &std::path::Path) -> Checkpointing {
    writer_with_objects_of(32 << 20, directory)
}

pub(crate) fn writer_with_objects_of(object_bytes: usize, directory: &std::path::Path) -> Checkpointing {
    writer_of_job(JobId(1), object_bytes, directory)
}

pub(crate) fn writer_of_job(job: JobId, object_bytes: usize, directory: &std::path::Path) -> Checkpointing {
    let clock = Arc::new(FakeClock::default());
    let stores = CheckpointStores::of_process(clock.clone(), Seeds::new(Some(1), clock.clone()));
    let stores = stores.with_buffers(crate::snapshot::buffers::ObjectBuffers::new(object_bytes, 4));
    let store = format!("file://{}", directory.display());
    let setup = v1::CheckpointSetup { store, incarnation: "1".repeat(32), ..Default::default() };
    let owner = (job, FencingToken { term: 1, attempt: AttemptNumber(1) });
    let writer = Checkpointing::new(owner, &setup, stores, clock, CancellationToken::new()).expect("a store");
    writer.with_plans([("op".into(), 1)].into())
}

pub(crate) fn snapshot_of(table: FrozenTable) -> TaskSnapshot {
    let operator = OperatorSnapshot {
        uid: "op".into(),
        subtask: SubtaskIndex(0),
        has_ended: false,
        watermark_in: EventTime::MIN,
        watermark_out: EventTime::MIN,
        ahead: Vec::new(),
        counters: BTreeMap::new(),
        tables: vec![table],
        splits: Vec::new(),
        sink_states: Vec::new(),
        committables: Vec::new(),
    };
    TaskSnapshot {
        checkpoint: CheckpointId(1),
        operators: vec![operator],
        unread: Default::default(),
        began_at: Duration::ZERO,
        alignment: Duration::ZERO,
        freeze: Duration::ZERO,
        in_flight: None,
        passed: Vec::new(),
        frozen_share: Arc::new(MemoryBudget::unlimited().share().frozen()),
    }
}

/// A restore leaves these sections out. With rows from disk among them, it would lose those.
#[tokio::test]
async fn point_stands_for_the_rows_in_memory_and_not_for_those_on_disk() {
    let mut table = OneTask::with(&[]).table.expect("the task runs");
    table.open().spill_all().expect("there is room");
    let keys = RecordBatch::try_from_iter([("k", Arc::new(Int64Array::from(vec![1, 2, 3])) as ArrayRef)]);
    table.open().load(&keys.expect("one column")).expect("the store is there");
    let snapshot = snapshot_of(table.open().freeze().expect("it is copied"));
    let directory = tempfile::tempdir().expect("a directory");
    // Without the hash of its plan, an operator's rows are written plain.
    let writer = writer_in(directory.path()).with_plans(Default::default());
    writer.ordered(CheckpointId(1), TriggerOrder::default());
    let written = writer.write(snapshot, &Mutex::default()).await.expect("it goes on").expect("it is stored");
    let all = &written.state.operators[0].state.tables[0].sections;
    let own = &written.kept.expect("it is no savepoint")[0].sections;
    assert_eq!([all, own].map(|sections| sections.iter().map(|section| section.rows).sum::<u64>()), [4, 3]);
}
