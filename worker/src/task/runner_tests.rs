//! Tests of the runner with a sink that delivers in the background: its dead letters reach the checkpoint
//! that no longer has the rows, and the system behind it holds no barrier up.

use std::pin::pin;
use std::task::Poll;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use weir_connector_api::{BackgroundDelivery, BadRecord, Result};
use weir_core::batch::dead_letter_schema;
use weir_core::{Batch, Passage, SubtaskIndex};
use weir_graph::plan::PlannedRole;
use weir_graph::{Partitioning, Phase, PlannedOperator, Route, Target};
use weir_operator_api::capability::{Coordinated, Request, RowKeeper};
use weir_operator_api::{Operator, Output, OutputTag, Progress};
use weir_state::MemoryBudget;
use weir_testkit::FakeClock;

use super::*;
use crate::channel::ChannelKey;
use crate::exchange::ChannelSender;
use crate::input::Gate;
use crate::input::gate::ChannelInput;
use crate::output::{Partitioner, WriterOptions};
use crate::snapshot::rollback::tests::OneTask;
use crate::task::chain::NodeBody;
use crate::task::{AfterBarrier, TaskOrder, operator_task};

#[path = "unread_state_tests.rs"]
mod unread;

#[path = "acceptance_tests.rs"]
mod acceptance;

#[path = "halves_tests.rs"]
mod halves;

#[path = "spill_tests.rs"]
mod spill;

#[path = "native_tests.rs"]
mod native;

/// What the outside system does, and what a sink was told.
#[derive(Debug, Default)]
struct Outside {
    lulls: Vec<Lull>,
    holds_refused_row: bool,
    under_way: usize,
    undelivered_for: Duration,
    is_full: bool,
    refused: usize,
    has_lost: bool,
    has_delivered: bool,
    refuses: bool,
    said: Vec<String>,
}

/// A sink whose test decides when rows are delivered or refused. Without `delivers`, it takes rows at once.
#[derive(Clone, Default)]
struct TestSink {
    delivers: bool,
    outside: Arc<Mutex<Outside>>,
    changed: Arc<Notify>,
}

impl TestSink {
    fn change(&self, change: impl FnOnce(&mut Outside)) {
        change(&mut self.outside.lock());
        self.changed.notify_one();
    }

    fn say(&self, words: String) {
        self.outside.lock().said.push(words);
    }

    fn said(&self) -> Vec<String> {
        std::mem::take(&mut self.outside.lock().said)
    }

    async fn until(&self, holds: impl Fn(&Outside) -> bool) {
        while !holds(&self.outside.lock()) {
            self.changed.notified().await;
        }
    }
}

fn refused() -> BadRecord {
    let message = "no".to_owned();
    BadRecord {
        code: "bad-record-http",
        message,
        source: None,
        position: None,
        original: None,
        refused: None,
    }
}

#[async_trait]
impl SinkWriter for TestSink {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.say(format!("{} rows", batch.num_rows()));
        self.outside.lock().under_way += if self.delivers { batch.num_rows() } else { 0 };
        Ok(if self.outside.lock().refuses { vec![refused()] } else { Vec::new() })
    }

    async fn write_held_rows(&mut self, lull: Lull) -> Result<Vec<BadRecord>> {
        let mut outside = self.outside.lock();
        outside.lulls.push(lull);
        Ok(Vec::from_iter((outside.holds_refused_row && lull == Lull::NothingInFlight).then(refused)))
    }

    fn has_lost_rows(&mut self) -> bool {
        std::mem::take(&mut self.outside.lock().has_lost)
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        let mut outside = self.outside.lock();
        let saved = outside.under_way + outside.refused;
        outside.said.push(format!("saves {saved}"));
        Ok(PreparedOutput::default())
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        if self.delivers { Some(self) } else { None }
    }

    async fn abort(&mut self) {}
}

#[async_trait]
impl BackgroundDelivery for TestSink {
    async fn room(&mut self) -> Result<()> {
        self.until(|outside| !outside.is_full).await;
        Ok(())
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        let count = std::mem::take(&mut self.outside.lock().refused);
        (0..count).map(|_| refused()).collect()
    }

    fn has_delivered(&self) -> Option<bool> {
        Some(self.outside.lock().has_delivered)
    }

    fn is_under_way(&self) -> bool {
        self.outside.lock().under_way > 0
    }

    fn undelivered_for(&self) -> Duration {
        self.outside.lock().undelivered_for
    }

    async fn settled(&mut self) -> Result<()> {
        self.until(|outside| outside.under_way == 0 || outside.refused > 0).await;
        Ok(())
    }

    fn hand_over(&mut self) {
        self.say("hands over".to_owned());
        self.change(|outside| (outside.under_way, outside.is_full) = (0, false));
    }
}

struct NoSnapshots;

impl SnapshotHandler for NoSnapshots {
    fn snapshot_taken(&self, _snapshot: TaskSnapshot) {}

    fn declined(&self, _checkpoint: CheckpointId, _error: TaskError) {}
}

/// A task that is a sink, and behind its dead-letter output another one.
struct TestTask {
    runner: TaskRunner,
    clock: FakeClock,
    alerts: TestSink,
    letters: TestSink,
}

fn planned(uid: &str, routes: Vec<Route>) -> PlannedOperator {
    PlannedOperator {
        uid: uid.into(),
        kind: "test".to_owned(),
        role: PlannedRole::Sink,
        settings: Default::default(),
        phase: Phase::Whole,
        inputs: vec![dead_letter_schema()],
        output: dead_letter_schema(),
        projection: None,
        routes,
    }
}

fn task() -> TestTask {
    let clock = FakeClock::default();
    let shared: Arc<dyn Clock> = Arc::new(clock.clone());
    let to_letters = Route { output: OutputTag::DeadLetter, target: Target::Operator { index: 1, input: 0 } };
    let plan = [planned("alerts", vec![to_letters]), planned("letters", Vec::new())];
    let parts = vec![(NodeBody::Sink(0), Arc::default()), (NodeBody::Sink(1), Arc::default())];
    let (alerts, letters) = (TestSink { delivers: true, ..TestSink::default() }, TestSink::default());
    let sink = |node: usize, writer: &TestSink| TaskSink {
        uid: plan[node].uid.clone(),
        writer: Box::new(writer.clone()),
        node,
        due: Some(Duration::ZERO),
        prepared: None,
        uncommitted: VecDeque::new(),
        allowance: SinkAllowance::default(),
    };
    let runner = TaskRunner {
        chain: Chain::new(&plan, parts, Arc::clone(&shared), 0),
        sinks: vec![sink(0, &alerts), sink(1, &letters)],
        writers: BTreeMap::new(),
        counters: Arc::new(TaskCounters::new(Arc::clone(&shared), Vec::new())),
        flush_interval: Duration::from_millis(5),
        sinks_quiet_at: Duration::ZERO,
        state_due: Duration::ZERO,
        snapshots: Some(Arc::new(NoSnapshots)),
        freeze: Duration::ZERO,
        memory: MemoryBudget::unlimited().share(),
        frozen: Weak::new(),
        freezable_bytes: 0,
        unread: None,
        points: Default::default(),
        spill_after: Duration::ZERO,
        spilling: None,
        memory_guard: Default::default(),
        overtake_timer: Arc::new(OvertakeTimer::new(Arc::clone(&shared), Some(Duration::from_millis(100)))),
        is_cutting: false,
        completed_count: 0,
        next_checkpoint: CheckpointId(1),
        last_deliveries: LastDeliveries::new(Duration::from_secs(600)),
        clock: shared,
    };
    TestTask { runner, clock, alerts, letters }
}

fn rows(count: i64) -> Batch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..count));
    Batch::new(RecordBatch::try_from_iter([("n", column)]).expect("one column"), 0)
}

fn cut(checkpoint: u64) -> CheckpointCut {
    let barrier = Barrier { checkpoint: CheckpointId(checkpoint), passage: Passage::MayOvertake };
    CheckpointCut { barrier, began_at: Duration::ZERO, splits: Vec::new(), input_end: None, in_flight: None }
}

#[tokio::test]
async fn refused_row_is_in_a_checkpoint_as_state_or_as_dead_letter() {
    let mut task = task();
    task.runner.chain.process(0, rows(3)).expect("takes them");
    task.runner.send_output().await.expect("writes");
    task.alerts.change(|outside| (outside.under_way, outside.refused) = (1, 2));
    // The system is dead: the barrier passes all the same.
    task.runner.cut(cut(1)).await.expect("saves");
    assert_eq!(task.alerts.said(), ["3 rows", "saves 1"]);
    assert_eq!(task.letters.said(), ["2 rows", "saves 0"], "dead letters come before the barrier");
}

#[tokio::test]
async fn sink_holds_rows_only_while_a_second_half_may_be_in_flight() {
    let mut task = task();
    task.alerts.change(|outside| (outside.holds_refused_row, outside.is_full) = (true, true));
    task.runner.flush_due().await.expect("flushes");
    let barrier = Barrier { passage: Passage::Overtakes, ..cut(1).barrier };
    task.runner.cut(CheckpointCut { barrier, ..cut(1) }).await.expect("saves");
    assert_eq!(task.alerts.outside.lock().lulls, [Lull::OvertakingBarrier], "the task took no input");
    task.runner.cut(cut(2)).await.expect("saves");
    task.runner.chain.end().expect("ends");
    task.runner.send_output().await.expect("sends");
    assert_eq!(task.letters.said(), ["saves 0", "1 rows", "saves 0", "1 rows"]);
}

#[tokio::test]
async fn dead_letters_come_out_when_no_rows_follow_and_after_a_restore() {
    let mut task = task();
    // Restored rows that are under way, and no new ones.
    task.alerts.change(|outside| outside.under_way = 2);
    task.runner.flush_due().await.expect("flushes");
    task.alerts.change(|outside| (outside.under_way, outside.refused) = (1, 1));
    assert_eq!(task.letters.said(), [""; 0]);
    task.clock.advance(task.runner.deadline().expect("the sink is asked again") - task.clock.monotonic());
    task.runner.flush_due().await.expect("flushes");
    assert_eq!(task.letters.said(), ["1 rows"]);
    task.alerts.change(|outside| outside.under_way = 0);
    for _ in 0..2 {
        task.clock.advance(Duration::from_secs(1));
        task.runner.flush_due().await.expect("flushes");
    }
    assert_eq!(task.runner.deadline(), None, "nothing is under way");
}

#[tokio::test]
async fn busy_sink_puts_off_the_flush_of_another_but_not_for_ever() {
    let mut task = task();
    task.runner.write(0, rows(1)).await.expect("writes");
    task.alerts.change(|outside| (outside.under_way, outside.refused) = (0, 1));
    task.clock.advance(task.runner.flush_interval);
    task.runner.write(1, rows(7)).await.expect("writes");
    task.runner.flush_due().await.expect("flushes");
    assert_eq!(task.letters.said(), ["7 rows"], "the input has not paused");
    task.clock.advance(FLUSH_DELAY_MAX);
    task.runner.write(1, rows(7)).await.expect("writes");
    task.runner.flush_due().await.expect("flushes");
    assert_eq!(task.letters.said(), ["7 rows", "1 rows"]);
}

#[tokio::test]
async fn end_waits_for_the_delivery_and_follows_the_dead_letters() {
    let TestTask { mut runner, alerts, letters, .. } = task();
    let (_orders, mut ordered) = mpsc::channel(1);
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.chain.end().expect("ends");
    runner.send_output().await.expect("sends");
    {
        let mut ending = pin!(runner.settle(&[], &mut ordered));
        assert!(matches!(futures::poll!(&mut ending), Poll::Pending));
        alerts.change(|outside| (outside.under_way, outside.refused) = (2, 1));
        assert!(matches!(futures::poll!(&mut ending), Poll::Pending));
        assert_eq!(letters.said(), ["1 rows"], "a dead letter does not wait for the others");
        alerts.change(|outside| (outside.under_way, outside.refused) = (0, 1));
        ending.await.expect("ends");
    }
    assert_eq!(letters.said(), ["1 rows"]);
    runner.prepare().await.expect("prepares");
    assert_eq!(
        (alerts.said(), letters.said()),
        (vec!["3 rows".into(), "saves 0".into()], vec!["saves 0".into()])
    );
}

/// One branch of a job has ended and waits for its webhook. Others go on, and so do checkpoints.
#[tokio::test]
async fn task_whose_input_has_ended_takes_part_in_checkpoints() {
    let TestTask { mut runner, alerts, letters, .. } = task();
    let (orders, mut ordered) = mpsc::channel(4);
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.chain.end().expect("ends");
    runner.send_output().await.expect("sends");
    // The order for the first one came before the end of the input, and no barrier did.
    runner.last_deliveries.ordered = Some(cut(1).barrier);
    {
        let mut ending = pin!(runner.settle(&[], &mut ordered));
        assert!(matches!(futures::poll!(&mut ending), Poll::Pending));
        assert_eq!(
            (alerts.said(), letters.said()),
            (vec!["3 rows".into(), "saves 3".into()], vec!["saves 0".into()])
        );
        alerts.change(|outside| (outside.under_way, outside.refused) = (2, 1));
        for checkpoint in [1, 2] {
            let order = TaskOrder::Trigger { barrier: cut(checkpoint).barrier, after: AfterBarrier::GoOn };
            orders.try_send(order).expect("has room");
        }
        assert!(matches!(futures::poll!(&mut ending), Poll::Pending));
        assert_eq!(alerts.said(), ["saves 2"], "once for each checkpoint");
        assert_eq!(letters.said(), ["1 rows", "saves 0"]);
        alerts.change(|outside| outside.under_way = 0);
        ending.await.expect("ends");
    }
    assert_eq!(runner.next_checkpoint, CheckpointId(3));
}

/// The savepoint of a stop has the rows that could not be delivered, and the job that ends has them no more:
/// their dead letters would come twice.
#[tokio::test]
async fn savepoint_of_a_stop_takes_over_what_is_under_way() {
    let TestTask { mut runner, clock, alerts, letters } = task();
    let (_orders, mut ordered) = mpsc::channel(1);
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.send_output().await.expect("sends");
    {
        let last = Barrier { passage: Passage::Last, ..cut(1).barrier };
        let mut cutting = pin!(runner.cut(CheckpointCut { barrier: last, ..cut(1) }));
        assert!(matches!(futures::poll!(&mut cutting), Poll::Pending), "a little patience saves repetitions");
        alerts.change(|outside| (outside.under_way, outside.refused) = (2, 1));
        assert!(matches!(futures::poll!(&mut cutting), Poll::Pending));
        clock.advance(Duration::from_secs(10));
        cutting.await.expect("saves");
    }
    assert_eq!(alerts.said(), ["3 rows", "saves 2", "hands over"]);
    assert_eq!(letters.said(), ["1 rows", "saves 0"]);
    runner.chain.end().expect("ends");
    runner.send_output().await.expect("sends");
    runner.settle(&[], &mut ordered).await.expect("has nothing to wait for");
}

/// Emits each batch three times, one per call.
struct Thrice(Vec<Batch>);

impl Operator for Thrice {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.0 = vec![batch; 3];
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.0.pop().into_iter().for_each(|batch| out.emit(batch));
        Ok(if self.0.is_empty() { Progress::Done } else { Progress::More })
    }
}

#[tokio::test]
async fn full_sink_takes_what_an_input_led_to_but_not_all_that_an_operator_has() {
    let TestTask { mut runner, alerts, .. } = task();
    alerts.change(|outside| outside.is_full = true);
    assert!(runner.is_full());
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.send_output().await.expect("a barrier can follow");
    assert_eq!(alerts.said(), ["3 rows"]);

    let to_sink = Route { output: OutputTag::Main, target: Target::Operator { index: 1, input: 0 } };
    let plan = [planned("thrice", vec![to_sink]), planned("alerts", Vec::new())];
    let body = NodeBody::Operator(Some(Box::new(Thrice(Vec::new()))));
    let parts = vec![(body, Arc::default()), (NodeBody::Sink(0), Arc::default())];
    runner.chain = Chain::new(&plan, parts, Arc::clone(&runner.clock), 0);
    runner.chain.process(0, rows(2)).expect("takes them");
    {
        let mut writing = pin!(runner.send_output());
        assert!(matches!(futures::poll!(&mut writing), Poll::Pending));
        assert_eq!(alerts.said(), [""; 0], "it could be ten million rows");
        alerts.change(|outside| outside.is_full = false);
        writing.await.expect("writes");
    }
    assert_eq!(alerts.said(), ["2 rows"; 3]);
    assert!(!runner.is_full());
}

/// Keeps the rows of the sink after it, which may lose them.
struct Keeper;

impl Operator for Keeper {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        out.emit(batch);
        Ok(Progress::Done)
    }

    fn snapshot(&mut self) -> Result<Vec<StateTable>> {
        Ok(vec![StateTable::shared("rows", 1, vec![("n", rows(3).records.column(0).clone())])?])
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::RowKeeper(slot) = request {
            *slot = Some(self);
        }
    }
}

impl RowKeeper for Keeper {
    fn emit_again(&mut self, out: &mut dyn Output) -> Result<Progress> {
        out.emit(rows(3));
        Ok(Progress::Done)
    }
}

/// How many tables the operators had in each checkpoint.
#[derive(Default)]
struct TableCounts(Mutex<Vec<Vec<usize>>>);

impl SnapshotHandler for TableCounts {
    fn snapshot_taken(&self, snapshot: TaskSnapshot) {
        self.0.lock().push(snapshot.operators.iter().map(|operator| operator.tables.len()).collect());
    }

    fn declined(&self, _checkpoint: CheckpointId, _error: TaskError) {}
}

/// A task with two sinks: `alerts` delivers in the background, and `map` may lose its rows. The dead letters
/// of both leave by edges with so much credit, which lead to the gate.
fn two_sinks(credit_bytes: usize) -> (TestTask, Gate, Arc<TableCounts>) {
    let mut task = task();
    let feeds = |index| Route { output: OutputTag::Main, target: Target::Operator { index, input: 0 } };
    let to_edge = |edge| Route { output: OutputTag::DeadLetter, target: Target::Edge(EdgeId(edge)) };
    let plan = [
        planned("keeper", vec![feeds(1), feeds(2)]),
        planned("map", vec![to_edge(0)]),
        planned("alerts", vec![to_edge(1)]),
    ];
    let bodies = [NodeBody::Operator(Some(Box::new(Keeper))), NodeBody::Sink(1), NodeBody::Sink(0)];
    let parts = bodies.into_iter().map(|body| (body, Arc::default())).collect();
    let runner = &mut task.runner;
    runner.chain = Chain::new(&plan, parts, Arc::clone(&runner.clock), 0);
    (runner.sinks[0].node, runner.sinks[1].node) = (2, 1);
    let (mut gate, sender) = (Gate::default(), SubtaskIndex(0));
    for edge in [EdgeId(0), EdgeId(1)] {
        let input = ChannelInput { input: 0, schema: dead_letter_schema(), edge: "e".into(), sender };
        let key = ChannelKey { edge, source: sender, target: SubtaskIndex(0) };
        let channel = ChannelSender::local(key, gate.open_local(input, credit_bytes));
        let options = WriterOptions { batch_rows: 1, flush_interval: Duration::ZERO };
        let partitioner = Partitioner::new(&Partitioning::Forward, 1, 128, 0);
        runner.writers.insert(edge, EdgeWriter::new(partitioner, vec![channel], options));
    }
    let counts = Arc::new(TableCounts::default());
    runner.snapshots = Some(counts.clone());
    (task, gate, counts)
}

/// What came out of one of the edges.
fn received(gate: &mut Gate, edge: usize) -> Vec<String> {
    let next = || gate.try_next().expect("no channel breaks");
    std::iter::from_fn(next)
        .filter(|received| received.channel == edge)
        .map(|received| match received.element {
            StreamElement::Batch(batch) => format!("{} rows", batch.num_rows()),
            StreamElement::Barrier(barrier) => format!("{:?}", barrier.passage),
            other => format!("{other:?}"),
        })
        .collect()
}

async fn waits<F: Future>(future: &mut std::pin::Pin<&mut F>) {
    for _ in 0..20 {
        assert!(futures::poll!(future.as_mut()).is_pending(), "it has ended");
        tokio::task::yield_now().await;
    }
}

/// A future that stands still fails its test and does not hold it up.
async fn ends<F: Future<Output = std::result::Result<(), TaskError>>>(future: &mut std::pin::Pin<&mut F>) {
    for _ in 0..100 {
        if let Poll::Ready(ended) = futures::poll!(future.as_mut()) {
            return ended.expect("no error");
        }
        tokio::task::yield_now().await;
    }
    panic!("it stands still");
}

/// Redis lost its rows while the webhook still took requests. The checkpoint had none to write again, and the
/// dead letters of those that came again followed the end of their edge.
#[tokio::test]
async fn rows_may_be_lost_as_long_as_another_sink_delivers() {
    let (TestTask { mut runner, clock, alerts, letters: map }, mut gate, counts) = two_sinks(1 << 20);
    let (orders, mut ordered) = mpsc::channel(4);
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.chain.end().expect("ends");
    runner.send_output().await.expect("sends");
    {
        let mut ending = pin!(runner.settle(&[], &mut ordered));
        waits(&mut ending).await;
        let order = TaskOrder::Trigger { barrier: cut(1).barrier, after: AfterBarrier::GoOn };
        orders.try_send(order).expect("has room");
        waits(&mut ending).await;
        assert_eq!(*counts.0.lock(), [[1, 0, 0]], "the rows that the sink may lose");
        map.change(|outside| (outside.has_lost, outside.refuses) = (true, true));
        map.said();
        clock.advance(Duration::from_secs(1));
        waits(&mut ending).await;
        assert_eq!(map.said(), ["3 rows"]);
        alerts.change(|outside| outside.under_way = 0);
        ends(&mut ending).await;
    }
    assert_eq!(received(&mut gate, 0), ["MayOvertake", "1 rows", "EndOfInput"]);
}

/// The sink behind the dead letters stood still, and the task could not take part in a checkpoint any more.
#[tokio::test]
async fn barrier_overtakes_the_dead_letters_of_a_task_whose_input_has_ended() {
    let (TestTask { mut runner, clock, alerts, .. }, mut gate, counts) = two_sinks(1);
    let (orders, mut ordered) = mpsc::channel(4);
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.chain.end().expect("ends");
    runner.send_output().await.expect("sends");
    let timer = Arc::clone(&runner.overtake_timer);
    assert!(!timer.has_input_ended());
    {
        let mut ending = pin!(runner.settle(&[], &mut ordered));
        for _ in 0..2 {
            alerts.change(|outside| outside.refused = 1);
            waits(&mut ending).await;
        }
        let barrier = cut(1).barrier;
        let order = TaskOrder::Trigger { barrier, after: AfterBarrier::GoOn };
        orders.try_send(order).expect("has room");
        assert!(timer.has_input_ended(), "so it is told of barriers");
        timer.barrier_arrived(barrier);
        waits(&mut ending).await;
        assert_eq!(counts.0.lock().len(), 0, "the edge is full");
        clock.advance(Duration::from_millis(101));
        waits(&mut ending).await;
        assert_eq!(counts.0.lock().len(), 1);
    }
    assert_eq!(received(&mut gate, 1), ["1 rows", "1 rows", "Overtakes"]);
}

/// Its barrier stood behind rows that a full sink did not take, and never overtakes.
#[tokio::test]
async fn savepoint_of_a_stop_does_not_wait_for_room() {
    let TestTask { mut runner, clock, alerts, .. } = task();
    let mut gate = Gate::new(Arc::clone(&runner.overtake_timer));
    let (schema, sender) = (rows(0).records.schema(), SubtaskIndex(0));
    let sender = gate.open_local(ChannelInput { input: 0, schema, edge: "e".into(), sender }, 1 << 20);
    let (orders, mut ordered) = mpsc::channel(4);
    let barrier = Barrier { passage: Passage::Last, ..cut(1).barrier };
    for element in [StreamElement::Batch(rows(3)), StreamElement::Barrier(barrier), StreamElement::EndOfInput]
    {
        sender.push(element, 1);
    }
    alerts.change(|outside| outside.is_full = true);
    {
        let mut running = pin!(operator_task::run(&mut runner, &mut gate, &mut ordered));
        waits(&mut running).await;
        assert_eq!(alerts.said(), [""; 0], "it has no room");
        let order = TaskOrder::Trigger { barrier, after: AfterBarrier::Stop };
        orders.try_send(order).expect("has room");
        waits(&mut running).await;
        clock.advance(Duration::from_secs(10));
        ends(&mut running).await;
    }
    assert_eq!(alerts.said(), ["3 rows", "saves 3", "hands over"]);
}

#[tokio::test]
async fn sink_takes_its_allowance_and_has_no_limit_when_that_ends() {
    let TestTask { mut runner, clock, .. } = task();
    runner.allow("alerts", 5, Duration::from_secs(30));
    for is_full in [false, true] {
        runner.chain.process(0, rows(3)).expect("takes them");
        runner.send_output().await.expect("writes");
        assert_eq!(runner.is_full(), is_full);
    }
    clock.advance(Duration::from_secs(30));
    assert!(!runner.is_full());
}

#[tokio::test]
async fn barrier_that_cannot_overtake_outlasts_an_allowance() {
    let TestTask { mut runner, clock, alerts, .. } = task();
    let mut gate = Gate::new(Arc::clone(&runner.overtake_timer));
    let schema = rows(0).records.schema();
    let input = ChannelInput { input: 0, schema, edge: "e".into(), sender: SubtaskIndex(0) };
    let sender = gate.open_local(input, 1 << 20);
    let (orders, mut ordered) = mpsc::channel(4);
    let barrier = Barrier { passage: Passage::Waits, ..cut(1).barrier };
    for element in
        [StreamElement::Batch(rows(3)), StreamElement::Barrier(barrier), StreamElement::Batch(rows(4))]
    {
        sender.push(element, 1);
    }
    runner.allow("alerts", 0, Duration::from_secs(600));
    let mut running = pin!(operator_task::run(&mut runner, &mut gate, &mut ordered));
    orders.try_send(TaskOrder::Trigger { barrier, after: AfterBarrier::GoOn }).expect("has room");
    waits(&mut running).await;
    assert_eq!(alerts.said(), [""; 0]);
    clock.advance(Duration::from_secs(10));
    waits(&mut running).await;
    let said = alerts.said();
    assert_eq!(said[..2], ["3 rows", "saves 3"]);
    assert!(!said.contains(&"4 rows".to_owned()), "{said:?}");
}

/// Ten seconds for each sink of a chain were more than the whole savepoint may take.
#[tokio::test]
async fn savepoint_of_a_stop_waits_once_for_all_sinks_and_not_for_long() {
    let (TestTask { mut runner, clock, alerts, mut letters }, _gate, _) = two_sinks(1 << 20);
    letters.delivers = true;
    runner.sinks[1].writer = Box::new(letters.clone());
    runner.last_deliveries = LastDeliveries::new(Duration::from_secs(4));
    runner.chain.process(0, rows(3)).expect("takes them");
    runner.send_output().await.expect("sends");
    {
        let last = Barrier { passage: Passage::Last, ..cut(1).barrier };
        let mut cutting = pin!(runner.cut(CheckpointCut { barrier: last, ..cut(1) }));
        waits(&mut cutting).await;
        clock.advance(Duration::from_secs(2));
        ends(&mut cutting).await;
    }
    assert_eq!([alerts.said(), letters.said()], [["3 rows", "saves 3", "hands over"]; 2]);
}

/// Notes the inputs of its rows, and its barriers.
struct Inputs(Arc<Mutex<Vec<String>>>);

impl Operator for Inputs {
    fn process(&mut self, input: usize, _: Batch, _: &mut dyn Output) -> Result<Progress> {
        self.0.lock().push(format!("input {input}"));
        Ok(Progress::Done)
    }

    fn on_barrier(&mut self, _: &mut dyn Output) -> Result<Progress> {
        self.0.lock().push("barrier".to_owned());
        Ok(Progress::Done)
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::Coordinated(slot) = request {
            *slot = Some(self);
        }
    }
}

impl Coordinated for Inputs {
    fn on_lost_barrier(&mut self) -> Result<()> {
        self.0.lock().push("lost barrier".to_owned());
        Ok(())
    }
}

/// A subtask under backpressure switched its rules one barrier after the others, or many.
#[tokio::test]
async fn barrier_overtakes_no_broadcast() {
    let (TestTask { mut runner, .. }, seen) = (task(), Arc::new(Mutex::new(Vec::new())));
    let body = NodeBody::Operator(Some(Box::new(Inputs(Arc::clone(&seen)))));
    let (plan, parts) = ([planned("rules", Vec::new())], vec![(body, Arc::default())]);
    (runner.chain, runner.sinks) = (Chain::new(&plan, parts, Arc::clone(&runner.clock), 0), Vec::new());
    let mut gate = Gate::new(Arc::clone(&runner.overtake_timer));
    gate.set_broadcast(1);
    let [events, broadcast] = [0, 1].map(|input| {
        let (schema, sender) = (rows(0).records.schema(), SubtaskIndex(0));
        gate.open_local(ChannelInput { input, schema, edge: "e".into(), sender }, 1 << 20)
    });
    let (orders, mut ordered) = mpsc::channel(4);
    let barrier = |id| StreamElement::Barrier(Barrier { passage: Passage::Overtakes, ..cut(id).barrier });
    let (batch, taken) = (|| StreamElement::Batch(rows(1)), || std::mem::take(&mut *seen.lock()));
    [batch(), barrier(1)].into_iter().for_each(|element| events.push(element, 1));
    let mut running = pin!(operator_task::run(&mut runner, &mut gate, &mut ordered));
    waits(&mut running).await;
    [batch(), barrier(1), batch()].into_iter().for_each(|element| broadcast.push(element, 1));
    waits(&mut running).await;
    assert_eq!(taken(), ["input 1", "barrier", "input 0", "input 1"]);

    // A task that waits for input takes the first batch before it looks at the barrier.
    [batch(), batch(), barrier(2)].into_iter().for_each(|element| events.push(element, 1));
    waits(&mut running).await;
    assert_eq!(taken(), ["input 0"]);
    orders.try_send(TaskOrder::Aborted(CheckpointId(2))).expect("has room");
    waits(&mut running).await;
    assert_eq!(taken(), ["input 0"], "a barrier that never comes is not waited for");

    // Other subtasks may have passed a barrier that comes after its abort, or waits for others until then.
    [batch(), barrier(2), batch(), StreamElement::Barrier(cut(3).barrier), batch()]
        .into_iter()
        .for_each(|element| broadcast.push(element, 1));
    waits(&mut running).await;
    assert_eq!(taken(), ["input 1", "lost barrier", "input 1"]);
    orders.try_send(TaskOrder::Aborted(CheckpointId(3))).expect("has room");
    waits(&mut running).await;
    assert_eq!(taken(), ["lost barrier", "input 1"]);

    [batch(), batch(), barrier(4)].into_iter().for_each(|element| events.push(element, 1));
    broadcast.push(StreamElement::EndOfInput, 1);
    waits(&mut running).await;
    assert_eq!(taken(), ["input 0", "barrier", "input 0"]);
}

#[tokio::test]
async fn tables_that_wait_for_a_restart_go_when_memory_is_used_up() {
    for (limit, stays) in [(1 << 20, true), (1, false)] {
        let (mut runner, left) = (task().runner, OneTask::with(&[(1, 0)]).ended(true));
        runner.memory = MemoryBudget::with_copies(limit, left.stores.copied_bytes()).share();
        runner.points = left.own.clone();
        runner.send_output().await.expect("there is none");
        assert_eq!(left.holds_memory(), stays);
    }
}
