//! Tests of a runner whose state is still in its checkpoint: with little memory, a full disk, and a store
//! that has lost objects of which the worker has copies.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use arrow_array::{ArrayRef, Int64Array};
use tokio::runtime::Handle;
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{CheckpointStore, MemoryCheckpoints, StateObjectWriter, layout};
use weir_core::random::SplitMix64;
use weir_core::{AttemptNumber, Batch, EventTime, FencingToken, JobId, KeyGroupRange};
use weir_graph::PlannedOperator;
use weir_graph::plan::PlannedRole;
use weir_operator_api::capability::{LazyRestore, Request};
use weir_operator_api::{Operator, OperatorError, Output, Progress, Result};
use weir_state::packed;
use weir_state::{MemoryBudget, StateTable};
use weir_testkit::FakeClock;

use super::{TestTask, planned, task};
use crate::snapshot::buffers::ObjectBuffers;
use crate::snapshot::copies::{CopiedStore, LocalCopies};
use crate::snapshot::objects::StateObjects;
use crate::snapshot::restore::{KeyedSection, SectionReader, fetches_for};
use crate::snapshot::unread::KeyedRestore;
use crate::task::chain::{Chain, NodeBody};
use crate::task::runner::{SPILL_AGAIN, TaskRunner};
use crate::task::unread_state::UnreadState;

const SECTIONS: usize = 20;
/// What the rows of a section claim to take in memory.
const ROWS_BYTES: usize = 1 << 20;
/// The budget holds the rows of so many sections.
const ROOM: usize = 8;

/// What the operator has got, and what its disk does.
#[derive(Default)]
struct Held {
    restored: AtomicUsize,
    spilled: AtomicUsize,
    spill_tries: AtomicUsize,
    is_disk_full: AtomicBool,
}

struct Window(Arc<Held>);

impl Operator for Window {
    fn process(&mut self, _: usize, _: Batch, _: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    fn restore(&mut self, tables: Vec<StateTable>, _: EventTime) -> Result<()> {
        self.0.restored.fetch_add(tables.len(), Relaxed);
        Ok(())
    }

    fn spill(&mut self) -> Result<()> {
        self.0.spill_tries.fetch_add(1, Relaxed);
        if self.0.is_disk_full.load(Relaxed) {
            return Err(OperatorError::internal("the disk is full"));
        }
        self.0.spilled.store(self.0.restored.load(Relaxed), Relaxed);
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        (self.0.restored.load(Relaxed) - self.0.spilled.load(Relaxed)) * ROWS_BYTES
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::LazyRestore(slot) = request {
            *slot = Some(self);
        }
    }
}

impl LazyRestore for Window {
    fn restore_deadline(&self) -> Option<EventTime> {
        Some(EventTime::MAX)
    }
}

/// A task, and its checkpoint with one section per object.
struct Restoring {
    runner: TaskRunner,
    clock: FakeClock,
    held: Arc<Held>,
    budget: Arc<MemoryBudget>,
    store: MemoryCheckpoints,
    objects: Vec<(String, bytes::Bytes)>,
    rows: KeyedRestore,
    _copies: tempfile::TempDir,
}

impl Restoring {
    async fn new(has_copies: bool) -> Restoring {
        let TestTask { mut runner, clock, .. } = task();
        let (held, budget) = (Arc::<Held>::default(), MemoryBudget::new(ROOM * ROWS_BYTES));
        let plan = [PlannedOperator { role: PlannedRole::Operator, ..planned("window", Vec::new()) }];
        let body = NodeBody::Operator(Some(Box::new(Window(Arc::clone(&held)))));
        runner.chain = Chain::new(&plan, vec![(body, Arc::default())], Arc::clone(&runner.clock), 0);
        (runner.sinks, runner.memory) = (Vec::new(), budget.share());
        let (store, directory) = (MemoryCheckpoints::new(), tempfile::tempdir().expect("a directory"));
        let copies = LocalCopies::new(directory.path(), Arc::clone(&runner.clock), SplitMix64::new(1));
        let copies = Arc::new(copies.expect("a directory"));
        let column: ArrayRef = Arc::new(Int64Array::from(vec![1]));
        let table = StateTable::keyed("t", 1, vec![0], vec![("n", column)]).expect("one length");
        let mut payload = Vec::new();
        packed::write(&table.batches[0], &mut payload).expect("plain rows");
        let (mut random, token) = (SplitMix64::new(2), FencingToken { term: 1, attempt: AttemptNumber(1) });
        let (mut objects, mut sections) = (Vec::new(), Vec::new());
        for _ in 0..SECTIONS {
            let path = layout::state_object(JobId(7), weir_core::Incarnation(1), token, &mut random);
            let (mut object, table) = (StateObjectWriter::new(), "t".to_owned());
            let header =
                SectionHeader { table: table.clone(), rows: 1, first_key_group: 0, last_key_group: 0 };
            object.append(header, &payload).expect("a section");
            let (bytes, mut written) = object.finish(&path);
            store.put_new(&path, bytes.clone()).await.expect("stored");
            copies.keep(&path, bytes.clone()).await;
            objects.push((path, bytes));
            sections.push(KeyedSection {
                operator: "window".into(),
                table,
                version: 1,
                section: written.remove(0),
                live: None,
            });
        }
        let copied = CopiedStore::new(Arc::new(store.clone()), has_copies.then_some(copies), Arc::default());
        let (range, fetches) = (KeyGroupRange { start: 0, end: 1 }, fetches_for(0, 1));
        let reader = SectionReader { store: Arc::new(copied), range, control: Handle::current(), fetches };
        let rows = KeyedRestore::new(sections, reader);
        Restoring { runner, clock, held, budget, store, objects, rows, _copies: directory }
    }

    /// Restores what is needed before the task runs. Returns the number of sections.
    async fn begin(&mut self) -> usize {
        self.runner.leave_unread(&mut self.rows, Arc::clone(&self.budget)).await.expect("restores");
        self.held.restored.load(Relaxed)
    }
}

/// Polls a future that must wait, often enough for everything else on this thread to get done.
async fn waits(future: &mut (impl Future + Unpin)) {
    for _ in 0..200 {
        assert!(futures::poll!(&mut *future).is_pending());
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn first_read_ends_at_half_of_what_reservations_leave() {
    assert_eq!(Restoring::new(false).await.begin().await, ROOM / 2);
    let mut task = Restoring::new(false).await;
    let half = ROOM / 2 * ROWS_BYTES;
    let _clients = task.budget.reserve(half..=half);
    assert_eq!(task.begin().await, ROOM / 4);
}

#[tokio::test]
async fn objects_that_only_copies_have_are_read_at_once_and_not_named_again() {
    let mut task = Restoring::new(true).await;
    task.store.damage(&task.objects[10].0, None);
    task.store.damage(&task.objects[11].0, Some(task.objects[11].1.slice(1..)));
    assert_eq!(task.begin().await, ROOM / 2 + 2);
    task.runner.restore_for(EventTime::MAX).await.expect("restores");
    assert_eq!(task.held.restored.load(Relaxed), SECTIONS);
}

#[tokio::test]
async fn savepoint_gets_unread_sections_from_copies_when_the_store_has_lost_them() {
    let mut task = Restoring::new(true).await;
    let read = task.begin().await;
    task.objects.iter().for_each(|(path, _)| task.store.damage(path, None));
    let (objects, mut full) = StateObjects::new(ObjectBuffers::new(1 << 20, 2), Handle::current());
    let positions = task.runner.unread_sections().copy_to(objects).await.expect("copies");
    let (_, sections) = full.recv().await.expect("an object").finish("data/a");
    assert_eq!((positions.len(), sections.len()), (SECTIONS - read, SECTIONS - read));
}

#[tokio::test]
async fn failure_of_a_fetch_ahead_does_not_wait_for_the_deadline() {
    let mut task = Restoring::new(false).await;
    let read = task.begin().await;
    let (path, bytes) = task.objects[read + 1].clone();
    task.store.damage(&path, None);
    task.runner.memory.set(0);
    let fetched = UnreadState::fetch(&mut task.runner.unread).await;
    task.runner.restore_fetched(fetched).await.expect("this one is there");
    task.store.damage(&path, Some(bytes));
    task.runner.restore_for(EventTime::MAX).await.expect("all are there");
    assert_eq!(task.held.restored.load(Relaxed), SECTIONS);
}

#[tokio::test]
async fn restore_waits_for_a_full_disk_and_the_time_does_not_count_as_busy() {
    let mut task = Restoring::new(false).await;
    task.begin().await;
    task.held.is_disk_full.store(true, Relaxed);
    let (counters, held) = (Arc::clone(&task.runner.counters), &task.held);
    let mut restoring = pin!(task.runner.restore_for(EventTime::MAX));
    let mut steps = 0;
    for tries in 1..3 {
        waits(&mut restoring).await;
        assert!(held.restored.load(Relaxed) <= ROOM + 2);
        assert_eq!(held.spill_tries.load(Relaxed), tries);
        let steps_before = std::mem::replace(&mut steps, counters.snapshot().restore_steps);
        assert!(steps > steps_before, "the deployment would time out");
        task.clock.advance(SPILL_AGAIN);
    }
    held.is_disk_full.store(false, Relaxed);
    restoring.await.expect("restores");
    assert_eq!(held.restored.load(Relaxed), SECTIONS);
    assert_eq!(Duration::from_millis(counters.snapshot().back_pressured_ms), 2 * SPILL_AGAIN);
}

/// The state that waits may be what fills the disk: then only the window that it waits for would make room.
#[tokio::test]
async fn restore_does_not_wait_for_a_full_disk_for_ever() {
    let mut task = Restoring::new(false).await;
    task.begin().await;
    task.held.is_disk_full.store(true, Relaxed);
    let mut restoring = pin!(task.runner.restore_for(EventTime::MAX));
    waits(&mut restoring).await;
    task.clock.advance(Duration::from_secs(3600));
    let error = restoring.await.expect_err("gives up");
    assert!(format!("{error:?}").contains("the disk is full"), "{error:?}");
}
