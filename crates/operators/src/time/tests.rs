//! Tests of the operators of time: scripts, and properties around the days on which clocks are changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use expect_test::expect;
use proptest::prelude::*;
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_core::{Batch, EventTime, OutputTag, Value};
use weir_graph::time::{ProcessingTime, ShiftTime, SignedRows, TimeOperator, ZoneShift};
use weir_graph::time_zone::TimeZone;
use weir_graph::{OperatorKind, WindowSpec};
use weir_testkit::{FakeClock, Runner, context, schema};

const SECOND: i64 = 1_000_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

/// 2025-03-30 01:00 UTC, when 02:00 became 03:00 in Berlin.
const SPRING: i64 = 1_743_296_400 * SECOND;
/// 2025-10-26 01:00 UTC, when 03:00 became 02:00 in Berlin.
const AUTUMN: i64 = 1_761_440_400 * SECOND;

/// Zones and an instant at which they changed their clocks: by an hour, by half an hour, by a day, or not.
const CHANGES: [(&str, i64); 7] = [
    ("Europe/Berlin", SPRING),
    ("Europe/Berlin", AUTUMN),
    ("America/Los_Angeles", 1_636_275_600 * SECOND),
    ("America/Sao_Paulo", 1_550_368_800 * SECOND),
    ("Australia/Lord_Howe", 1_743_865_200 * SECOND),
    ("Pacific/Apia", 1_325_239_200 * SECOND),
    ("GMT-03:30", 0),
];

const INPUT: &str = "t TIMESTAMP* NOT NULL";

fn runner_with_clock(time: &TimeOperator, batch_rows: usize) -> (Runner, Arc<FakeClock>) {
    let input = schema(INPUT);
    let output = time.output_schema(&input).expect("the names are free");
    let (mut context, clock) = context(vec![input], output);
    context.batch_rows = batch_rows;
    let operator = super::create(time, &context).expect("it was planned");
    (Runner::new(operator, &context, clock.clone()), clock)
}

fn shift(zone: ZoneShift, by: i64) -> Runner {
    let shift = ShiftTime { column: "shifted".to_owned(), zone: Some(zone), by };
    runner_with_clock(&TimeOperator::Shift(shift), 100).0
}

fn zone(name: &str) -> TimeZone {
    TimeZone::parse(name).expect("a zone")
}

/// The values of each column that these times give.
fn emitted(runner: &mut Runner, times: &[i64]) -> Vec<Vec<i64>> {
    let times = EventTimeArray::from(times.to_vec()).with_data_type(event_time_type());
    let records = RecordBatch::try_new(schema(INPUT), vec![Arc::new(times)]).expect("one column");
    runner.recorder.take();
    runner.batch(0, Batch::new(records, 0));
    let batches = runner.recorder.batches(OutputTag::Main);
    let column = |index: usize| {
        let values =
            batches.iter().map(|batch| batch.column(index).as_primitive::<TimestampMicrosecondType>());
        values.flat_map(|values| values.values().to_vec()).collect()
    };
    (0..batches[0].num_columns()).map(column).collect()
}

fn watermark(runner: &mut Runner, watermark: i64) -> i64 {
    runner.watermark(EventTime(watermark));
    runner.recorder.last_watermark().expect("it is passed on").0
}

#[test]
fn wall_times_that_are_skipped_or_repeated_are_read_as_flink_reads_them() {
    let mut runner = shift(ZoneShift::From(zone("Europe/Berlin")), 0);
    // The last microseconds before 02:00, 03:00 and 04:00 of both days.
    let ends = [SPRING, AUTUMN].map(|day| [1, 2, 3].map(|hours| day + hours * HOUR - 1)).concat();
    let expected = [SPRING, SPRING + HOUR, SPRING + HOUR, AUTUMN - HOUR, AUTUMN, AUTUMN + 2 * HOUR];
    assert_eq!(emitted(&mut runner, &ends)[1], expected.map(|end| end - 1));
}

#[test]
fn winter_days_of_vancouver_begin_at_seven_in_utc() {
    // 2026-12-12 00:00 UTC.
    const MIDNIGHT: i64 = 1_797_033_600 * SECOND;
    let mut runner = shift(ZoneShift::To(zone("America/Vancouver")), 0);
    let day = [MIDNIGHT, MIDNIGHT + 24 * HOUR - 1];
    assert_eq!(emitted(&mut runner, &day.map(|time| time + 7 * HOUR))[1], day);
    assert_eq!(watermark(&mut runner, day[1] + 7 * HOUR), day[1]);
}

#[test]
fn watermark_waits_while_an_hour_passes_for_the_first_time() {
    let mut runner = shift(ZoneShift::To(zone("Europe/Berlin")), 0);
    let minutes = [-90, -60, -30, 0, 30, 60]
        .map(|minutes| (watermark(&mut runner, AUTUMN + minutes * MINUTE - 1) + 1 - AUTUMN) / MINUTE);
    // 01:30, then 02:00 three times, 02:30 and 03:00.
    assert_eq!(minutes, [30, 60, 60, 60, 90, 120]);
    assert_eq!(watermark(&mut runner, i64::MAX), i64::MAX);
}

#[test]
fn wrong_zones_are_refused_with_the_nearest_name() {
    let settings = [("column", "t"), ("to_zone", "Europe/Berlim")];
    let settings: BTreeMap<_, _> = settings.map(|(key, text)| (key.to_owned(), Value::from(text))).into();
    let problem = OperatorKind::read_planned("shift_time", "s", &settings).expect_err("no such zone");
    assert!(problem.ends_with("did you mean 'Europe/Berlin'?"), "{problem}");
}

#[test]
fn processing_time_goes_on_without_rows_and_never_back() {
    let time = TimeOperator::Processing(ProcessingTime {
        column: "now".to_owned(),
        is_event_time: true,
        state_ttl: None,
    });
    let (mut runner, clock) = runner_with_clock(&time, 100);
    clock.set_wall_unix_us(100 * SECOND + 7);
    let mut transcript = runner.run("rows 1\nwm 500\nidle\nclock 0.1");
    let tables = runner.snapshot();
    let (mut restored, clock) = runner_with_clock(&time, 100);
    clock.set_wall_unix_us(90 * SECOND);
    restored.restore(tables, EventTime::MIN).expect("its own state");
    transcript += &restored.run("rows 2\nwm max");
    expect![[r#"
        > rows 1
          wm 99.999999
          main (t now*)
          main 1 100
        > wm 500
        > idle
        > clock 0.1
          wm 100.049999
          wm 100.099999
        > rows 2
          wm 100.099999
          main (t now*)
          main 2 100.1
        > wm max
          wm max
    "#]]
    .assert_eq(&transcript);
}

#[test]
fn processing_time_as_a_value_leaves_event_time_alone() {
    let time = TimeOperator::Processing(ProcessingTime {
        column: "now".to_owned(),
        is_event_time: false,
        state_ttl: None,
    });
    let (mut runner, clock) = runner_with_clock(&time, 100);
    clock.set_wall_unix_us(100 * SECOND);
    expect![[r#"
        > rows 1
          main (t* now)
          main 1 100
        > wm 5
          wm 5
        > clock 1
        > idle
          idle
    "#]]
    .assert_eq(&runner.run("rows 1\nwm 5\nclock 1\nidle"));
}

#[test]
fn current_watermark_is_null_at_first_and_goes_on_after_a_restore() {
    let time = TimeOperator::Watermark("mark".to_owned());
    let mut transcript = runner_with_clock(&time, 100).0.run("rows 7\nwm 4.999999\nrows 3");
    let (mut restored, _) = runner_with_clock(&time, 100);
    restored.restore(Vec::new(), EventTime(6 * SECOND - 1)).expect("it has no tables");
    transcript += &restored.run("rows 2");
    expect![[r#"
        > rows 7
          main (t* mark)
          main 7 -
        > wm 4.999999
          wm 4.999999
        > rows 3
          main 3 5
        > rows 2
          main (t* mark)
          main 2 6
    "#]]
    .assert_eq(&transcript);
}

#[test]
fn random_bytes_differ_between_rows_and_between_subtasks_that_start_together() {
    let (time, input) = (TimeOperator::Random("bytes".to_owned(), Default::default()), schema(INPUT));
    let mut seen = std::collections::BTreeSet::new();
    for subtask in 0..3 {
        let output = time.output_schema(&input).expect("the name is free");
        let (mut context, clock) = context(vec![input.clone()], output);
        context.subtask = weir_core::SubtaskIndex(subtask);
        let mut runner = Runner::new(super::create(&time, &context).expect("planned"), &context, clock);
        let times = EventTimeArray::from(vec![0; 50]).with_data_type(event_time_type());
        let records = RecordBatch::try_new(input.clone(), vec![Arc::new(times)]).expect("one column");
        runner.batch(0, Batch::new(records, 0));
        for batch in runner.recorder.batches(OutputTag::Main) {
            seen.extend(batch.column(1).as_binary::<i32>().iter().flatten().map(<[u8]>::to_vec));
        }
    }
    assert_eq!(seen.len(), 150);
}

#[test]
fn rows_are_counted_across_batches() {
    let (time, input) = (TimeOperator::Counter("before".to_owned()), schema(INPUT));
    let (context, clock) =
        context(vec![input.clone()], time.output_schema(&input).expect("the name is free"));
    let mut runner = Runner::new(super::create(&time, &context).expect("planned"), &context, clock);
    for rows in [2, 3] {
        let times = EventTimeArray::from(vec![0; rows]).with_data_type(event_time_type());
        let records = RecordBatch::try_new(input.clone(), vec![Arc::new(times)]).expect("one column");
        runner.batch(0, Batch::new(records, 0));
    }
    let mut counts = Vec::new();
    for batch in runner.recorder.batches(OutputTag::Main) {
        counts.extend(batch.column(1).as_primitive::<arrow_array::types::Int64Type>().iter().flatten());
    }
    assert_eq!(counts, [0, 1, 2, 3, 4]);
}

fn window() -> impl Strategy<Value = WindowSpec> {
    (1i64..12, 1i64..12, 0i64..30, 0..3).prop_map(|(a, b, offset, kind)| match kind {
        0 => WindowSpec::Tumble { size: a, offset },
        1 => WindowSpec::Hop { size: a.max(b), slide: a.min(b), offset },
        _ => WindowSpec::Cumulate { size: a * b, step: a, offset },
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(128))]

    /// All changes are at whole quarters of an hour, so the least time behind a watermark is at one of them.
    #[test]
    fn watermark_is_the_greatest_that_makes_no_row_late(
        (name, change) in prop::sample::select(CHANGES.to_vec()),
        is_to_zone in any::<bool>(),
        by in -HOUR..HOUR,
        mut quarters in prop::collection::vec(prop_oneof![-8i64..12, -110i64..110], 1..6),
    ) {
        let zone = zone(name);
        let mut runner = shift(if is_to_zone { ZoneShift::To(zone) } else { ZoneShift::From(zone) }, by);
        let change = if is_to_zone { change } else { change + zone.offset(change - 1) };
        quarters.sort_unstable();
        for quarter in quarters {
            let later: Vec<i64> = (quarter..quarter + 200).map(|at| change + at * 15 * MINUTE).collect();
            // The recorder refuses a watermark that goes back.
            let mapped = watermark(&mut runner, later[0] - 1);
            let shifted = emitted(&mut runner, &later).remove(1);
            prop_assert_eq!(shifted.iter().min(), Some(&(mapped + 1)));
            if is_to_zone {
                let plain: Vec<i64> = later.iter().map(|time| time + zone.offset(*time) + by).collect();
                prop_assert_eq!(shifted, plain);
            }
        }
    }

    #[test]
    fn rows_get_the_windows_that_aggregation_gives_them(
        window in window(),
        times in prop::collection::vec(-200i64..200, 1..12),
        batch_rows in 1usize..20,
    ) {
        let mut runner = runner_with_clock(&TimeOperator::WindowAssign(window), batch_rows).0;
        let mut expected = vec![Vec::new(); 4];
        for time in &times {
            for (start, end) in window.windows_of_slice(window.slice_start(*time)) {
                expected.iter_mut().zip([*time, start, end, end - 1]).for_each(|(to, value)| to.push(value));
            }
        }
        prop_assert_eq!(emitted(&mut runner, &times), expected);
    }
}

#[test]
fn changes_become_signed_rows_and_those_without_a_time_bad_records() {
    let signed = SignedRows { column: "sign".to_owned(), event_time: "t".to_owned() };
    let (time, input) = (TimeOperator::Signed(signed), schema("t TIMESTAMP, __weir_change TINYINT NOT NULL"));
    let (context, clock) =
        context(vec![input.clone()], time.output_schema(&input).expect("the name is free"));
    let mut runner = Runner::new(super::create(&time, &context).expect("planned"), &context, clock);
    expect![[r#"
        > rows 1 0 | 1 1 | 2 2 | - 0 | 2 3
          bad bad-record-time: the event time is null, or not in the years 1 to 9999 <- {"t":null,"__weir_change":0}
          main (t* sign)
          main 1 1
          main 1 -1
          main 2 1
          main 2 -1
        > wm 3
          wm 3
    "#]].assert_eq(&runner.run("rows 1 0 | 1 1 | 2 2 | - 0 | 2 3\nwm 3"));
}
