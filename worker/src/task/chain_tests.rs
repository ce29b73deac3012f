//! Tests of the chain: routing, order, unfinished operators, side outputs, ends.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use weir_core::batch::dead_letter_schema;
use weir_graph::plan::PlannedRole;
use weir_graph::{Phase, Route};
use weir_operator_api::Result;
use weir_operator_api::capability::{Deferring, Request, RowKeeper};
use weir_testkit::FakeClock;

use super::*;
use crate::task::suspects::fingerprints;
use crate::task_key::SuspectRows;

fn batch(numbers: impl IntoIterator<Item = i64>) -> Batch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(numbers));
    Batch::new(RecordBatch::try_from_iter([("n", column)]).expect("one column"), 0)
}

/// Emits each batch `pieces` times, once per call and the rest by `resume`. Row 13 is bad, row 99 is late,
/// row 66 is an error.
struct EmitInParts {
    pieces: usize,
    left: Vec<Batch>,
    watermark: Option<EventTime>,
}

impl Operator for EmitInParts {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        assert!(self.left.is_empty() && self.watermark.is_none(), "input came before the last was finished");
        let numbers = batch.records.column(0).as_any().downcast_ref::<Int64Array>().expect("numbers").clone();
        if numbers.values().contains(&66) {
            return Err(OperatorError::internal("sixty-six is not allowed"));
        }
        if numbers.values().contains(&99) {
            out.emit_to(OutputTag::Late, batch);
            return Ok(Progress::Done);
        }
        if numbers.values().contains(&13) {
            let original = Some("13".to_owned());
            let message = "unlucky".to_owned();
            out.bad(vec![BadRecord {
                code: "bad-13",
                message,
                source: None,
                position: Some(1),
                original,
                refused: None,
            }]);
            return Ok(Progress::Done);
        }
        self.left = (0..self.pieces).map(|_| batch.clone()).collect();
        self.resume(out)
    }

    fn on_watermark(&mut self, watermark: EventTime, _: &mut dyn Output) -> Result<Progress> {
        self.watermark = Some(watermark);
        Ok(Progress::More)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if let Some(piece) = self.left.pop() {
            out.emit(piece);
        } else if let Some(watermark) = self.watermark.take() {
            out.watermark(watermark);
        }
        Ok(if self.left.is_empty() && self.watermark.is_none() { Progress::Done } else { Progress::More })
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::RowKeeper(slot) = request {
            *slot = Some(self);
        }
    }
}

impl RowKeeper for EmitInParts {
    fn emit_again(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.left = vec![batch([1]), batch([1, 2])];
        self.resume(out)
    }
}

fn planned(uid: &str, routes: Vec<Route>) -> PlannedOperator {
    PlannedOperator {
        uid: uid.into(),
        kind: "pieces".to_owned(),
        role: PlannedRole::Operator,
        settings: Default::default(),
        phase: Phase::Whole,
        inputs: vec![dead_letter_schema()],
        output: dead_letter_schema(),
        projection: None,
        routes,
    }
}

fn route(output: OutputTag, target: Target) -> Route {
    Route { output, target }
}

fn to(index: usize) -> Target {
    Target::Operator { index, input: 0 }
}

/// a -> b -> edge 0; b.late -> edge 1; b.dead_letter -> edge 2; a -> sink too.
fn chain() -> (Chain, Vec<Arc<OperatorMetrics>>) {
    let plan = vec![
        planned("a", vec![route(OutputTag::Main, to(1)), route(OutputTag::Main, to(2))]),
        planned(
            "b",
            vec![
                route(OutputTag::Main, Target::Edge(EdgeId(0))),
                route(OutputTag::Late, Target::Edge(EdgeId(1))),
                route(OutputTag::DeadLetter, Target::Edge(EdgeId(2))),
            ],
        ),
        planned("sink", Vec::new()),
    ];
    let metrics: Vec<Arc<OperatorMetrics>> = (0..3).map(|_| Arc::default()).collect();
    let pieces =
        || NodeBody::Operator(Some(Box::new(EmitInParts { pieces: 2, left: Vec::new(), watermark: None })));
    let bodies = vec![pieces(), pieces(), NodeBody::Sink(0)];
    let parts = bodies.into_iter().zip(metrics.iter().cloned()).collect();
    (Chain::new(&plan, parts, Arc::new(FakeClock::default()), 0), metrics)
}

/// All output of the chain until it is done, as text.
fn drain(chain: &mut Chain) -> Vec<String> {
    let mut words = Vec::new();
    loop {
        while let Some(pending) = chain.pop() {
            words.push(match pending {
                PendingOutput::Edge(edge, StreamElement::Batch(batch)) => {
                    format!("edge {edge}: {} rows", batch.num_rows())
                }
                PendingOutput::Edge(edge, element) => format!("edge {edge}: {element:?}"),
                PendingOutput::Sink { batch, .. } => format!("sink: {} rows", batch.num_rows()),
                PendingOutput::SinkBarrier { node, checkpoint, .. } => {
                    chain.sink_froze(node, checkpoint).expect("no error");
                    format!("sink: barrier {checkpoint}")
                }
                PendingOutput::SinkEnd { node } => {
                    chain.sink_ended(node);
                    "sink: end".to_owned()
                }
            });
        }
        if !chain.advance().expect("no error") {
            return words;
        }
    }
}

#[test]
fn rows_are_routed_and_unfinished_operators_get_no_other_input() {
    let (mut chain, metrics) = chain();
    chain.process(0, batch([1, 2])).expect("no error");
    // a emits twice, b emits twice for each; the sink takes from a.
    let words = drain(&mut chain);
    assert_eq!(words.iter().filter(|word| *word == "edge 0: 2 rows").count(), 4, "{words:?}");
    assert_eq!(words.iter().filter(|word| *word == "sink: 2 rows").count(), 2, "{words:?}");
    let counted = |of: &OperatorMetrics| (of.records_in.load(Relaxed), of.records_out.load(Relaxed));
    assert_eq!((counted(&metrics[0]), counted(&metrics[1])), ((2, 4), (4, 8)));
    assert_eq!(metrics[2].records_in.load(Relaxed), 4);
}

#[test]
fn input_of_an_unfinished_operator_waits_in_order() {
    let (mut chain, _) = chain();
    chain.output(0).emit(batch([1]));
    chain.output(0).emit(batch([1, 2]));
    chain.output(0).watermark(EventTime(3));
    let words = drain(&mut chain);
    let to_edge: Vec<&String> = words.iter().filter(|word| word.starts_with("edge 0")).collect();
    let expected =
        ["1 rows", "1 rows", "2 rows", "2 rows", "Watermark(3us)"].map(|word| format!("edge 0: {word}"));
    assert_eq!(to_edge, expected.iter().collect::<Vec<_>>());
}

#[test]
fn watermark_and_end_reach_all_edges_also_of_side_outputs_and_never_go_back() {
    let (mut chain, metrics) = chain();
    chain.watermark(EventTime(5)).expect("no error");
    let words = drain(&mut chain);
    assert_eq!(words, ["edge 0: Watermark(5us)", "edge 1: Watermark(5us)", "edge 2: Watermark(5us)"]);
    assert_eq!(metrics[2].watermark_in.load(Relaxed), 5);
    chain.watermark(EventTime(4)).expect("no error");
    assert_eq!(drain(&mut chain), Vec::<String>::new());
    chain.idle(true).expect("no error");
    chain.idle(true).expect("no error");
    assert_eq!(drain(&mut chain), ["edge 0: Idle", "edge 1: Idle", "edge 2: Idle"]);
    chain.end().expect("no error");
    let words = drain(&mut chain);
    assert_eq!(words, ["edge 0: EndOfInput", "edge 1: EndOfInput", "edge 2: EndOfInput", "sink: end"]);
    // A checkpoint while another sink of the task still delivers.
    chain.barrier(Barrier { checkpoint: CheckpointId(7), passage: Passage::Waits }).expect("no error");
    assert_eq!(drain(&mut chain), ["sink: barrier 7"], "nothing follows the end of an edge");
    assert_eq!(chain.frozen().len(), 3);
}

#[test]
fn late_and_bad_rows_are_counted_and_leave_by_their_outputs() {
    let (mut chain, metrics) = chain();
    let b = Arc::clone(&metrics[1]);
    chain.output(0).emit(batch([99]));
    chain.output(0).emit(batch([13]));
    let words = drain(&mut chain);
    assert_eq!(
        words,
        ["edge 1: 1 rows", "sink: 1 rows", "edge 2: 1 rows", "sink: 1 rows"].map(str::to_owned)
    );
    assert_eq!((b.late_records.load(Relaxed), b.bad_records.load(Relaxed)), (1, 1));
    // They are also counted where the output is not connected.
    chain.process(0, batch([99])).expect("no error");
    assert_eq!(drain(&mut chain), Vec::<String>::new());
    assert_eq!(metrics[0].late_records.load(Relaxed), 1);
}

#[test]
fn error_of_a_chained_operator_names_it() {
    let (mut chain, _) = chain();
    chain.output(0).emit(batch([66]));
    let error = chain.check().expect_err("66 is an error");
    assert_eq!((error.code, error.operator), ("internal", Some("b".into())));
}

fn look(number: i64) -> u64 {
    fingerprints(0, &batch([number]).records).expect("it has a text")[0]
}

#[test]
fn d10_failure_names_the_input_rows_of_the_innermost_operator() {
    let (mut chain, _) = chain();
    chain.output(0).emit(batch([5, 66, 7]));
    let error = chain.check().expect_err("66 is an error");
    let mut rows = vec![look(5), look(66), look(7)];
    rows.sort_unstable();
    assert_eq!(error.suspects.as_deref(), Some(&SuspectRows { operator: 1, rows }));
    // The running operator is still known after a panic.
    let (mut chain, _) = self::chain();
    chain.process(0, batch([1])).expect("no error");
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        chain.run_on(
            1,
            Unfinished::Call,
            Some(InputRows { input: 0, batch: batch([8]), suspect: None }),
            |_, _| panic!("no"),
        )
    }));
    let error = chain.blame(TaskError::panic(panicked.expect_err("it panics").as_ref()));
    assert_eq!(error.suspects.as_deref(), Some(&SuspectRows { operator: 1, rows: vec![look(8)] }));
    // Failures without input rows have no suspects, and neither have external failures and those that only
    // the user can fix.
    let (mut chain, _) = self::chain();
    chain.run(1, Unfinished::Call, |_, _| Err(OperatorError::internal("a watermark")));
    assert_eq!(chain.check().expect_err("it failed").suspects, None);
    let others: [fn() -> OperatorError; 2] =
        [|| OperatorError::external("sink-io", "full"), || OperatorError::user("sum-overflow", "too great")];
    for error in others {
        let rows = InputRows { input: 0, batch: batch([8]), suspect: None };
        chain.run_on(1, Unfinished::Call, Some(rows), |_, _| Err(error()));
        assert_eq!(chain.check().expect_err("it failed").suspects, None);
    }
}

#[test]
fn d10_suspect_row_is_processed_alone_and_set_aside_on_order() {
    let (mut chain, _) = chain();
    chain.guard_suspects([(1, SuspectGuard::new([(look(66), 0)], String::new()))]);
    chain.output(0).emit(batch([5, 66, 7]));
    let error = loop {
        match chain.advance() {
            Ok(is_going_on) => assert!(is_going_on, "66 is an error"),
            Err(error) => break error,
        }
    };
    let to_edge = std::iter::from_fn(|| chain.pop())
        .filter(|pending| matches!(pending, PendingOutput::Edge(EdgeId(0), _)));
    assert_eq!(to_edge.count(), 2, "rows before it are processed");
    assert_eq!(error.suspects.as_deref(), Some(&SuspectRows { operator: 1, rows: vec![look(66)] }));

    let (mut chain, metrics) = self::chain();
    chain.guard_suspects([(1, SuspectGuard::new([(look(66), 1), (look(7), 0)], "a panic".to_owned()))]);
    chain.output(0).emit(batch([5, 66, 7, 8, 9]));
    chain.output(0).emit(batch([1, 2, 3]));
    let words = drain(&mut chain);
    let edges: Vec<&String> = words.iter().filter(|word| word.starts_with("edge")).collect();
    let expected = [
        "edge 0: 1 rows",
        "edge 0: 1 rows",
        "edge 2: 1 rows",
        "edge 0: 1 rows",
        "edge 0: 1 rows",
        "edge 0: 2 rows",
    ];
    assert_eq!(
        edges[..6],
        expected.iter().collect::<Vec<_>>(),
        "in order, one through the dead-letter output"
    );
    assert_eq!(edges[6..], ["edge 0: 2 rows", "edge 0: 3 rows", "edge 0: 3 rows"]);
    let b = &metrics[1];
    assert_eq!((b.records_in.load(Relaxed), b.bad_records.load(Relaxed)), (7, 1));
    assert_eq!(chain.passed(), [SuspectRows { operator: 1, rows: vec![look(66), look(7)] }]);
    chain.trust();
    chain.output(0).emit(batch([66]));
    assert!(chain.check().is_err(), "the guard is off");
}

/// The stack is sized by this bound; a thread that overflows it ends the process.
#[test]
fn longest_chain_fits_the_stack_of_a_data_thread() {
    let last = OPERATORS_MAX - 1;
    let through_all = move || {
        let next = |index| if index == last { Target::Edge(EdgeId(0)) } else { to(index + 1) };
        let plan: Vec<PlannedOperator> =
            (0..=last).map(|index| planned("a", vec![route(OutputTag::Main, next(index))])).collect();
        let body = || {
            NodeBody::Operator(Some(Box::new(EmitInParts { pieces: 1, left: Vec::new(), watermark: None })))
        };
        let parts = plan.iter().map(|_| (body(), Arc::default())).collect();
        let mut chain = Chain::new(&plan, parts, Arc::new(FakeClock::default()), 0);
        chain.process(0, batch([1])).expect("no error");
        chain.idle(true).expect("no error");
        chain.barrier(Barrier { checkpoint: CheckpointId(1), passage: Passage::Waits }).expect("no error");
        chain.end().expect("no error");
        drain(&mut chain)
    };
    let thread = std::thread::Builder::new().stack_size(OPERATORS_MAX * OPERATOR_STACK_BYTES);
    let words = thread.spawn(through_all).expect("a thread").join().expect("it gets through");
    assert!(words[0] == "edge 0: 1 rows" && words.len() == 4, "{words:?}");
}

/// Applies its rows in the second `resume`. Row 66 is an error then.
struct Defers(Option<Batch>, usize);

impl Operator for Defers {
    fn process(&mut self, _: usize, rows: Batch, _: &mut dyn Output) -> Result<Progress> {
        *self = Defers(Some(rows), 2);
        Ok(Progress::More)
    }

    fn resume(&mut self, _: &mut dyn Output) -> Result<Progress> {
        self.1 -= 1;
        match self.0.take_if(|_| self.1 == 0) {
            Some(rows) if rows.records == batch([66]).records => Err(OperatorError::internal("66")),
            Some(_) => Ok(Progress::Done),
            None => Ok(Progress::More),
        }
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::Deferring(slot) = request {
            *slot = Some(self);
        }
    }
}

impl Deferring for Defers {
    fn defers_rows(&mut self) -> bool {
        self.0.is_some()
    }
}

#[test]
fn deferred_rows_stay_suspect_until_they_are_applied() {
    let parts = vec![(NodeBody::Operator(Some(Box::new(Defers(None, 0)))), Arc::default())];
    let mut chain = Chain::new(&[planned("a", Vec::new())], parts, Arc::new(FakeClock::default()), 0);
    let [good, bad] = [1, 66].map(|number| fingerprints(0, &batch([number]).records).expect("a text"));
    chain.guard_suspects([(0, SuspectGuard::new([(good[0], 0), (bad[0], 0)], String::new()))]);
    chain.process(0, batch([1, 66])).expect("no error yet");
    let error = (0..4).find_map(|_| chain.advance().err()).expect("row 66 fails");
    assert_eq!(error.suspects.map(|suspects| suspects.rows), Some(bad));
    assert_eq!(chain.passed()[0].rows, good);
}

/// Wants to be woken at a time, and then every second; emits a row each time.
struct Sleeper(Duration);

impl Operator for Sleeper {
    fn process(&mut self, _: usize, _: Batch, _: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    fn wake_at(&self) -> Option<Duration> {
        Some(self.0)
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.0 += Duration::from_secs(1);
        out.emit(batch([1]));
        Ok(Progress::Done)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        out.emit(batch([1, 2]));
        Ok(Progress::Done)
    }
}

#[test]
fn nothing_follows_the_last_barrier_of_a_stop_unless_it_drains() {
    let emitted = |passage, watermark| {
        let plan = [planned("a", vec![route(OutputTag::Main, Target::Edge(EdgeId(0)))])];
        let body = NodeBody::Operator(Some(Box::new(Sleeper(Duration::ZERO))));
        let mut chain = Chain::new(&plan, vec![(body, Arc::default())], Arc::new(FakeClock::default()), 0);
        chain.watermark(watermark).expect("no error");
        chain.barrier(Barrier { checkpoint: CheckpointId(1), passage }).expect("no error");
        drain(&mut chain);
        chain.wake(Duration::ZERO).expect("no error");
        chain.end().expect("no error");
        drain(&mut chain).join(", ").replace("edge 0: ", "")
    };
    assert_eq!(emitted(Passage::Waits, EventTime(5)), "1 rows, 2 rows, EndOfInput");
    assert_eq!(emitted(Passage::Suspends, EventTime(5)), "EndOfInput");
    // Behind `rules`, barriers still come by the broadcast when the rows have ended.
    assert_eq!(emitted(Passage::Suspends, EventTime::MAX), "EndOfInput");
    assert_eq!(emitted(Passage::Last, EventTime::MAX), "2 rows, EndOfInput");
}

#[test]
fn clock_wakes_operators_when_their_time_has_come_and_not_after_the_last_watermark() {
    let plan = [
        planned("a", vec![route(OutputTag::Main, to(1))]),
        planned("b", vec![route(OutputTag::Main, Target::Edge(EdgeId(0)))]),
    ];
    let sleeper = |seconds| NodeBody::Operator(Some(Box::new(Sleeper(Duration::from_secs(seconds)))));
    let parts = vec![(sleeper(5), Arc::default()), (sleeper(7), Arc::default())];
    let mut chain = Chain::new(&plan, parts, Arc::new(FakeClock::default()), 0);
    assert_eq!(chain.wake_at(), Some(Duration::from_secs(5)));
    chain.wake(Duration::from_secs(4)).expect("no error");
    assert_eq!(chain.wake_at(), Some(Duration::from_secs(5)));
    chain.wake(Duration::from_secs(5)).expect("no error");
    assert_eq!((drain(&mut chain), chain.wake_at()), (Vec::new(), Some(Duration::from_secs(6))));
    chain.wake(Duration::from_secs(7)).expect("no error");
    assert_eq!(drain(&mut chain), ["edge 0: 1 rows"]);
    chain.watermark(EventTime::MAX).expect("no error");
    assert_eq!(chain.wake_at(), None);
}

/// What a sink has lost comes from the operator before it, and before the rows that come later.
#[test]
fn rows_that_a_sink_has_lost_come_again() {
    let (mut chain, _) = chain();
    chain.emit_again(2).expect("an operator feeds the sink");
    chain.process(0, batch([1, 2, 3])).expect("no error");
    let words = drain(&mut chain);
    let to_sink: Vec<&String> = words.iter().filter(|word| word.starts_with("sink")).collect();
    assert_eq!(to_sink, ["sink: 2 rows", "sink: 1 rows", "sink: 3 rows", "sink: 3 rows"]);
    let error = chain.emit_again(0).expect_err("nothing feeds the head");
    assert!(error.to_string().contains("keeps the rows"), "{error}");
}

#[test]
fn late_row_fails_the_task_until_all_snapshots_are_over() {
    let code_after = |over: &[&str]| {
        let (mut chain, _) = chain();
        chain.refuse_late(vec!["one".into(), "other".into()]);
        over.iter().for_each(|source| chain.notice(source, ""));
        chain.process(0, batch([99])).err().map(|error| error.code)
    };
    assert_eq!(code_after(&["one"]), Some("watermark-detached"));
    assert_eq!(code_after(&["one", "other"]), None);
}
