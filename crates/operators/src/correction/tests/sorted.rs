//! With allowed lateness, results come at the watermark and end equal to those of the sorted input: for each
//! step and for chains of them, through spills, restores and rescales.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt32Type;
use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use proptest::prelude::*;
use weir_core::batch::is_changing;
use weir_core::{Batch, Changes, Clock, EventTime, KeyGroupRange, OutputTag, SubtaskIndex};
use weir_graph::plan::PlannedRole;
use weir_graph::{OperatorKind, PlannedOperator};
use weir_operator_api::OperatorContext;
use weir_state::layout::key_groups;
use weir_state::{StateScope, StateTable};
use weir_testkit::{Recorded, Runner, cases, context, print_rows, read_rows, schema};

use super::{POSITIONS, chain};
use crate::cut_runs::KEY_GROUP_COUNT;

const LATENESS_US: i64 = 60;
/// What a first step gets in the run with late rows. The steps after it inherit it.
const LATENESS: &str = ", allowed_lateness: 60 us";

const LAG: &str = "kind: over, partition: [k], calls: [{call: 'lag(v) AS before'}]";
const FRAMES: &str = "kind: over, partition: [k], state_ttl: 30 us, calls: [{call: 'sum(v) AS s', rows: 2}, \
    {call: 'count(DISTINCT v) AS d', range: 10 us}, {call: 'rank() AS r'}]";
const FRAMES_BEFORE: &str = "kind: over, partition: [k], state_ttl: 30 us, calls: [\
    {call: 'sum(v) AS s', rows: [-3, -1]}, {call: 'count(DISTINCT v) AS d', range: [-10 us, -3 us]}, \
    {call: 'max(v) AS m', range: [unbounded, -1 us]}]";
const FIRST: &str = "kind: first_by_key, key: [k, v], ties: first";
const FIRST_AGAIN: &str = "kind: first_by_key, key: [k], state_ttl: 8 us";
const RISE: &str = "kind: pattern, partition: [k], pattern: 'A B+ C', within: 40 us, emit_timeout: true, \
    define: {B: B.v > A.v, C: C.v <= A.v}, measures: ['match_rowtime() AS t', 'count(B.*) AS v']";
const NUMBERED: &str = "kind: pattern, partition: [k], pattern: 'A B*', rows: all, \
    define: {B: B.v > prev(B.v)}, measures: ['match_number() AS number']";
const VISITS: &str = "kind: geofence, key: [k], dwell: 6 us, \
    fences: [{id: a, geometry: 'POLYGON ((0.5 9, 2.5 9, 2.5 11, 0.5 11, 0.5 9))'}, \
    {id: b, geometry: 'POLYGON ((1.5 9, 3.5 9, 3.5 11, 1.5 11, 1.5 9))'}]";
const RISING: &str = "kind: filter, predicate: v > before";
const SESSIONS: &str = "kind: window, key: [k], window: {type: session, gap: 6 us}, \
    aggregates: ['sum(v) AS v', 'count(DISTINCT v) AS d']";
const TUMBLE: &str =
    "kind: window, key: [k], window: {type: tumble, size: 10 us}, aggregates: ['sum(v) AS v']";
const HOP: &str = "kind: window, window: {type: hop, size: 30 us, slide: 10 us}, aggregates: ['max(v) AS v']";
const CUMULATE: &str = "kind: window, key: [k], window: {type: cumulate, size: 40 us, step: 10 us}, \
    aggregates: ['count(*) AS n']";
const FINAL: &str = "kind: append_only, results: final";

/// The clock of corrections, which pause for longer the longer they have taken.
#[derive(Debug)]
struct TickingClock {
    tick_ms: u64,
    now_ms: AtomicU64,
}

impl Clock for TickingClock {
    fn wall_unix_us(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.now_ms.fetch_add(self.tick_ms, Relaxed))
    }

    fn sleep(&self, _duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }
}

/// The subtasks of one operator.
struct Step {
    planned: PlannedOperator,
    subtasks: Vec<Runner>,
    input_watermark: EventTime,
}

/// Steps that follow each other, and the table that their output adds up to.
struct Pipeline {
    steps: Vec<Step>,
    clock: Arc<TickingClock>,
    /// Each row, with its values in each key of the stream.
    table: Vec<(String, Vec<String>)>,
}

fn own_rows(rows: &RecordBatch, groups: &[u32], subtask: usize, parallelism: usize) -> RecordBatch {
    let owned = KeyGroupRange::of_subtask(subtask as u32, parallelism as u32, KEY_GROUP_COUNT);
    let is_own: Vec<bool> = groups.iter().map(|group| (owned.start..owned.end).contains(group)).collect();
    filter_record_batch(rows, &BooleanArray::from(is_own)).expect("the mask fits")
}

impl Step {
    fn key(&self) -> Vec<String> {
        let kind = OperatorKind::read_planned(&self.planned.kind, "step", &self.planned.settings);
        kind.expect("it was planned").partition_key().unwrap_or_default()
    }

    fn start(&mut self, parallelism: u32, clock: &Arc<TickingClock>) {
        let parallelism = if self.key().is_empty() { 1 } else { parallelism };
        let subtask = |index: u32| {
            let (context, fake_clock) = context(self.planned.inputs.clone(), self.planned.output.clone());
            let context = OperatorContext {
                subtask: SubtaskIndex(index),
                parallelism,
                key_group_count: KEY_GROUP_COUNT,
                key_groups: KeyGroupRange::of_subtask(index, parallelism, KEY_GROUP_COUNT),
                batch_rows: 4,
                clock: Arc::clone(clock) as Arc<dyn Clock>,
                ..context
            };
            let operator = crate::create(&self.planned, context.clone()).expect("it was planned");
            Runner::new(operator, &context, fake_clock)
        };
        self.subtasks = (0..parallelism).map(subtask).collect();
    }

    fn take_rows(&mut self, rows: &RecordBatch) {
        let column = |name: &String| Arc::clone(rows.column_by_name(name).expect("it is a column"));
        let keys: Vec<ArrayRef> = self.key().iter().map(column).collect();
        let groups = key_groups(&keys, rows.num_rows(), KEY_GROUP_COUNT).expect("they are keys");
        let parallelism = self.subtasks.len();
        for (index, subtask) in self.subtasks.iter_mut().enumerate() {
            let own = own_rows(rows, &groups, index, parallelism);
            if own.num_rows() > 0 {
                subtask.batch(0, Batch::new(own, 0));
            }
        }
    }

    fn restore(&mut self, tables: &[StateTable]) {
        let parallelism = self.subtasks.len();
        for (index, subtask) in self.subtasks.iter_mut().enumerate() {
            let mut own = tables.to_vec();
            let keyed = own.iter_mut().filter(|table| table.scope == StateScope::Keyed);
            for rows in keyed.flat_map(|table| &mut table.batches) {
                *rows =
                    own_rows(rows, rows.column(0).as_primitive::<UInt32Type>().values(), index, parallelism);
            }
            subtask.restore(own, self.input_watermark).expect("it is the same operator");
        }
    }
}

impl Pipeline {
    fn new(steps: &[String], tick_ms: u64) -> Pipeline {
        let plan = chain(steps).unwrap_or_else(|problems| panic!("{steps:?}\n{problems}"));
        let clock = Arc::new(TickingClock { tick_ms, now_ms: AtomicU64::new(0) });
        let step = |planned: &PlannedOperator| {
            let mut step =
                Step { planned: planned.clone(), subtasks: Vec::new(), input_watermark: EventTime::MIN };
            step.start(1, &clock);
            step
        };
        let steps = plan.operators_in(PlannedRole::Operator).map(step).collect();
        Pipeline { steps, clock, table: Vec::new() }
    }

    fn take_rows(&mut self, at: usize, rows: &RecordBatch) {
        let Some(step) = self.steps.get_mut(at) else { return self.apply(rows) };
        step.take_rows(rows);
        self.pass_output_on(at);
    }

    fn take_watermark(&mut self, at: usize, watermark: EventTime) {
        let Some(step) = self.steps.get_mut(at).filter(|step| step.input_watermark < watermark) else {
            return;
        };
        step.input_watermark = watermark;
        step.subtasks.iter_mut().for_each(|subtask| subtask.watermark(watermark));
        self.pass_output_on(at);
    }

    /// The next step gets the rows of all subtasks, and then the least of their watermarks.
    fn pass_output_on(&mut self, at: usize) {
        let subtasks = &mut self.steps[at].subtasks;
        let watermark = subtasks.iter().map(|subtask| subtask.recorder.last_watermark()).min().flatten();
        let output: Vec<Recorded> = subtasks.iter_mut().flat_map(|subtask| subtask.recorder.take()).collect();
        for element in output {
            match element {
                Recorded::Batch(OutputTag::Main, batch) => self.take_rows(at + 1, &batch.records),
                Recorded::Batch(..) | Recorded::Bad(_) => panic!("step {at} has lost rows: {element:?}"),
                _ => {}
            }
        }
        watermark.into_iter().for_each(|watermark| self.take_watermark(at + 1, watermark));
    }

    /// Takes a checkpoint, and goes on from it with so many subtasks.
    fn restart(&mut self, parallelism: u32) {
        for at in 0..self.steps.len() {
            let tables: Vec<StateTable> =
                self.steps[at].subtasks.iter_mut().flat_map(Runner::snapshot).collect();
            self.pass_output_on(at);
            self.steps[at].start(parallelism, &self.clock);
            self.steps[at].restore(&tables);
        }
    }

    /// Applies changes to the table. Only a row that is there may be retracted, and no two may share a key.
    fn apply(&mut self, rows: &RecordBatch) {
        let schema = rows.schema();
        let changes = Changes::of(&schema);
        let values_of = |key: &Vec<String>| {
            let columns: Vec<usize> =
                key.iter().map(|name| schema.index_of(name).expect("it is there")).collect();
            print_rows(&rows.project(&columns).expect("they are columns"))
        };
        let keys: Vec<Vec<String>> = changes.keys().iter().flat_map(|keys| &keys.0).map(values_of).collect();
        for (index, line) in print_rows(rows).iter().enumerate() {
            let (kind, row) = line.split_once(' ').filter(|_| is_changing(&schema)).unwrap_or(("+I", line));
            let own: Vec<String> = keys.iter().map(|values| values[index].clone()).collect();
            if kind.starts_with('-') {
                let found = self.table.iter().position(|(kept, _)| kept == row);
                self.table.remove(found.unwrap_or_else(|| panic!("{line} was never emitted")));
                continue;
            }
            let shares_key = |(_, other): &&(String, Vec<String>)| own.iter().zip(other).any(|(a, b)| a == b);
            assert_eq!(self.table.iter().find(shares_key), None, "it has the key of {line}");
            self.table.push((row.to_owned(), own));
        }
    }

    fn rows(&self) -> Vec<String> {
        let mut rows: Vec<String> = self.table.iter().map(|(row, _)| row.clone()).collect();
        rows.sort();
        rows
    }
}

/// A key, a value, and the distance of its time from the watermark.
type RandomRow = (u8, i64, i64);

#[derive(Clone, Debug)]
enum Event {
    Rows(Vec<RandomRow>),
    Watermark(i64),
    Spill,
    Restart(u32),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let distance = prop_oneof![2 => 2i64..20, 1 => 2 - LATENESS_US..2];
    let event = prop_oneof![
        6 => prop::collection::vec((0u8..3, 0i64..5, distance), 1..9).prop_map(Event::Rows),
        5 => (1i64..16).prop_map(Event::Watermark),
        1 => Just(Event::Spill),
        1 => (1u32..4).prop_map(Event::Restart),
    ];
    prop::collection::vec(event, 10..40)
}

fn read(rows: &[RandomRow]) -> RecordBatch {
    let line = |(key, value, time): &RandomRow| format!("k{key} {value} 10 {value} {time}us");
    read_rows(&schema(POSITIONS), &rows.iter().map(line).collect::<Vec<_>>().join("\n"))
}

fn check(steps: &[&str], events: &[Event], tick_ms: u64) {
    let plain: Vec<String> = steps.iter().map(|step| (*step).to_owned()).collect();
    let mut with_lateness = plain.clone();
    with_lateness[0] += LATENESS;
    let mut corrected = Pipeline::new(&with_lateness, tick_ms);
    let mut all_rows: Vec<RandomRow> = Vec::new();
    let mut watermark = 1000;
    for event in events {
        match event {
            Event::Rows(rows) => {
                // Even times make ties, and rows at the very ends of sessions, more frequent.
                let timed =
                    |(key, value, distance): &RandomRow| (*key, *value, (watermark + distance) / 2 * 2);
                let rows: Vec<RandomRow> = rows.iter().map(timed).collect();
                corrected.take_rows(0, &read(&rows));
                all_rows.extend(rows);
            }
            Event::Watermark(advance) => {
                watermark += advance;
                corrected.take_watermark(0, EventTime(watermark));
            }
            Event::Spill => {
                let subtasks = corrected.steps.iter_mut().flat_map(|step| &mut step.subtasks);
                subtasks.for_each(|subtask| subtask.operator().spill().expect("the store is there"));
            }
            Event::Restart(parallelism) => corrected.restart(*parallelism),
        }
    }
    let mut sorted = Pipeline::new(&plain, 0);
    all_rows.sort_by_key(|(.., time)| *time);
    if !all_rows.is_empty() {
        sorted.take_rows(0, &read(&all_rows));
    }
    for pipeline in [&mut corrected, &mut sorted] {
        pipeline.take_watermark(0, EventTime(watermark / 2 * 2 + 2));
        pipeline.restart(2);
    }
    if !steps.contains(&FINAL) {
        assert_eq!(corrected.rows(), sorted.rows(), "at the last watermark");
    }
    corrected.take_watermark(0, EventTime::MAX);
    sorted.take_watermark(0, EventTime::MAX);
    assert_eq!(corrected.rows(), sorted.rows(), "at the end");
}

#[test]
fn row_at_the_end_of_a_session_joins_it_in_the_last_microsecond_of_its_lateness() {
    // The session ends at 1024, and the watermark is at 1083.
    let events =
        [Event::Rows(vec![(0, 1, 18)]), Event::Watermark(83), Event::Rows(vec![(0, 2, 1 - LATENESS_US)])];
    check(&[SESSIONS, FINAL], &events, 0);
    check(&[SESSIONS, TUMBLE], &events, 0);
}

macro_rules! equal_to_sorted_input {
    ($($name:ident: $steps:expr,)+) => {
        proptest! {
            #![proptest_config(cases(120))]
            $(
                #[test]
                fn $name(events in events(), tick_ms in 0u64..2) {
                    check(&$steps, &events, tick_ms);
                }
            )+
        }
    };
}

equal_to_sorted_input! {
    frames: [FRAMES],
    frames_that_end_before_the_row: [FRAMES_BEFORE],
    first_rows: [FIRST],
    first_rows_with_ttl: [FIRST_AGAIN],
    matches_with_timeouts: [RISE],
    numbered_matches_without_event_time: [NUMBERED],
    visits: [VISITS],
    frames_of_frames: [LAG, FRAMES],
    sessions_of_filtered_frames: [LAG, RISING, SESSIONS],
    hopping_windows_of_frames: [LAG, HOP],
    cumulating_windows_of_visits: [VISITS, CUMULATE],
    frames_of_tumbling_windows: [TUMBLE, LAG],
    windows_of_sessions: [SESSIONS, TUMBLE],
    windows_of_matches_of_first_rows: [FIRST_AGAIN, RISE, TUMBLE],
    visits_of_first_rows: [FIRST, VISITS],
    first_rows_of_frames: [LAG, RISING, FIRST_AGAIN],
    shifted_and_assigned_frames: [
        LAG,
        "kind: shift_time, column: later, by: 4 us",
        "kind: window_assign, window: {type: hop, size: 20 us, slide: 10 us}",
        CUMULATE
    ],
    final_sessions_of_frames: [LAG, SESSIONS, FINAL],
    final_sessions: [SESSIONS, FINAL],
}
