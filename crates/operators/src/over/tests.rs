//! Tests of `over.rs` and of the buffer before it: scripts, and a model that computes each frame anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::{ArrayRef, Decimal128Array, Float64Array, Int64Array, StringArray};
use arrow_schema::{Field, Schema, SchemaRef};
use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, EventTime, OutputTag, Value};
use weir_graph::OperatorKind;
use weir_graph::over::Over;
use weir_operator_api::OperatorContext;
use weir_testkit::{Runner, context, read_rows, schema};

use super::picks::ValueCodec;
use crate::cut_runs::{KeyedCase, RandomRow, rows_of_keys, runs, word, written_rows};
use crate::leaps::tests::{rows_with_wrong_clocks, watermark_before, watermark_lags};
use crate::updating_runs::{APPENDING, refused_changes, support};

/// What a call gives for the values of a frame.
type FrameModel = fn(&[i64]) -> Option<i64>;

const INPUT: &str = "k STRING, v BIGINT, t TIMESTAMP*";

/// Settings with calls that are written `call; rows 3`, `call; range 5 us` or `call; rows -3 to -1`, and the
/// schema of the result.
fn planned(calls: &[String], others: &[(&str, &str)], input: &SchemaRef) -> (Over, SchemaRef) {
    let frame = |text: &str| match text.split_once(" to ") {
        Some((from, to)) => Value::List(vec![from.into(), to.into()]),
        None => text.into(),
    };
    let call = |text: &String| match text.split_once("; ").and_then(|(a, b)| Some((a, b.split_once(' ')?))) {
        Some((call, (unit, length))) => Value::from([("call", call.into()), (unit, frame(length))]),
        None => Value::from([("call", text.as_str().into())]),
    };
    let mut settings: BTreeMap<String, Value> = [("partition", "k")]
        .iter()
        .chain(others)
        .map(|(name, text)| (name.to_string(), (*text).into()))
        .collect();
    settings.insert("calls".to_owned(), Value::List(calls.iter().map(call).collect()));
    let Ok(OperatorKind::Over(over)) = OperatorKind::read_planned("over", "op", &settings) else {
        panic!("{settings:?} are refused")
    };
    let mut fields = input.fields().to_vec();
    for call in &over.calls {
        let call = weir_expr::aggregate_call(&call.aggregate, input).expect("it compiles");
        fields.push(Arc::new(Field::new(call.name, call.data_type, true)));
    }
    (over, Arc::new(Schema::new_with_metadata(fields, input.metadata().clone())))
}

fn runner(input: &str, calls: &[impl ToString], others: &[(&str, &str)], batch_rows: usize) -> Runner {
    let calls: Vec<String> = calls.iter().map(ToString::to_string).collect();
    let (over, output) = planned(&calls, others, &schema(input));
    let (mut context, clock) = context(vec![schema(input)], output);
    context.batch_rows = batch_rows;
    Runner::new(super::create(&over, &context).expect("it was planned"), &context, clock)
}

#[test]
fn range_has_both_ends_and_peers_and_late_rows_leave_aside() {
    let calls = ["sum(v) AS s; range 5 s", "lag(v, 1, -v) AS p", "rank() AS r", "avg(v) AS a; rows 1"];
    let script = "rows a 1 10 | a 2 5 | b 4 10\nrows a 8 10 | a 16 11\nwm 10\nrows a 32 10\nwm max";
    expect![[r#"
        > rows a 1 10 | a 2 5 | b 4 10
        > rows a 8 10 | a 16 11
        > wm 10
          main (k v t* s p r a)
          main a 2 5 2 -2 1 2.0
          (more)
          main a 1 10 11 2 2 1.5
          (more)
          main b 4 10 4 -4 1 4.0
          main a 8 10 11 1 2 4.5
          wm 10
        > rows a 32 10
          late (k v t*)
          late a 32 10
        > wm max
          main a 16 11 25 8 4 12.0
          wm max
    "#]]
    .assert_eq(&runner(INPUT, &calls, &[], 2).run(script));
}

#[test]
fn on_arrival_an_old_row_counts_as_of_the_newest_time() {
    let calls = ["count(*) AS n; range 5 s", "sum(100 / v) AS s; range 5 s"];
    let script = "rows a 1 10 | a 2 3 | a 0 11\nrows a 4 15\nwm 30\nrows a 5 16 | a 10 35";
    expect![[r#"
        > rows a 1 10 | a 2 3 | a 0 11
          bad bad-record-expression: division by zero <- {"k":"a","v":0,"t":"1970-01-01T00:00:11Z"}
          main (k v t* n s)
          main a 1 10 1 100
          main a 2 3 2 150
        > rows a 4 15
          main a 4 15 3 175
        > wm 30
          wm 30
        > rows a 5 16 | a 10 35
          main a 5 16 1 20
          main a 10 35 2 30
    "#]]
    .assert_eq(&runner(INPUT, &calls, &[("emit", "on_arrival")], 9).run(script));
}

const DATING_BACK: [(&str, &str); 2] = [("emit", "on_arrival"), ("date_back_after", "1 min")];

#[test]
fn row_that_is_overtaken_dates_nothing_back_within_the_tolerance() {
    let last_sum = |others: &[(&str, &str)]| {
        let mut runner = runner(INPUT, &["sum(v) AS s; range 5 min"], others, 9);
        runner.run("wm 1\nrows a 1 1800 | a 10 120 | a 100 1860");
        let last_row = runner.run("rows a 1000 1861");
        last_row.split_whitespace().last().map(str::to_owned)
    };
    assert_eq!(last_sum(&[("emit", "on_arrival")]).as_deref(), Some("1111"));
    assert_eq!(last_sum(&[("emit", "on_arrival"), ("date_back_after", "1 h")]).as_deref(), Some("1111"));
    assert_eq!(last_sum(&DATING_BACK).as_deref(), Some("1100"));
}

/// Release 0.2 wrote no such column.
#[test]
fn state_without_the_undo_column_opens() {
    let calls = ["sum(v) AS s; range 5 min"];
    let mut old = runner(INPUT, &calls, &[("emit", "on_arrival")], 9);
    old.run("wm 1\nrows a 1 2");
    let mut tables = old.snapshot();
    for rows in &mut tables[0].batches {
        rows.remove_column(rows.schema().index_of(super::UNDO_COLUMN).expect("it is written"));
    }
    let mut new = runner(INPUT, &calls, &DATING_BACK, 9);
    new.restore(tables, EventTime(1_000_000)).expect("the state fits");
    assert!(new.run("rows a 10 9000 | a 100 3").ends_with(" 3 111\n"));
}

#[test]
fn job_that_stops_dating_back_keeps_its_frames_and_believes_open_leaps() {
    let calls = ["sum(v) AS s; range 5 min"];
    let mut old = runner(INPUT, &calls, &DATING_BACK, 9);
    old.run("wm 1\nrows a 1 9000 | a 10 2 | b 1 9000");
    let mut changed = runner(INPUT, &calls, &[("emit", "on_arrival")], 9);
    changed.restore(old.snapshot(), EventTime(1_000_000)).expect("the state fits");
    assert!(changed.run("rows a 100 400").ends_with(" 400 100\n"));
    assert!(changed.run("rows b 10 2 | b 100 9001").ends_with(" 9001 111\n"));
}

#[test]
fn row_from_the_future_neither_empties_nor_stops_the_frames_of_later_rows() {
    let mut runner = runner(INPUT, &["sum(v) AS s; range 5 s"], &DATING_BACK, 9);
    let script = "wm 1\nrows a 1 2 | a 10 9000 | a 100 3 | b 1 500 | b 10 0\nwm 7\nrows a 1000 8 | a 10000 9";
    expect![[r#"
        > wm 1
          wm 1
        > rows a 1 2 | a 10 9000 | a 100 3 | b 1 500 | b 10 0
          main (k v t* s)
          main a 1 2 1
          main a 10 9000 10
          main a 100 3 111
          main b 1 500 1
          main b 10 0 11
        > wm 7
          wm 7
        > rows a 1000 8 | a 10000 9
          main a 1000 8 1110
          main a 10000 9 11000
    "#]]
    .assert_eq(&runner.run(script));
}

#[test]
fn journal_goes_when_the_watermark_comes_near_its_leap_or_the_calls_change() {
    let sum = "sum(v) AS s; range 1 h";
    let start = |calls: &[&str]| runner(INPUT, calls, &DATING_BACK, 9);
    let journal_count = |runner: &mut Runner| -> usize {
        let count = |rows: &arrow_array::RecordBatch| rows.num_rows() - rows[super::UNDO_COLUMN].null_count();
        runner.snapshot()[0].batches.iter().map(count).sum()
    };
    let mut old = start(&[sum]);
    old.run("wm 1\nrows a 1 2 | a 10 200 | b 1 2\nwm 139");
    assert_eq!(journal_count(&mut old), 1);

    let mut changed = start(&["max(v) AS m; range 1 h", sum]);
    changed.restore(old.snapshot(), EventTime(139_000_000)).expect("the state fits");
    assert_eq!(journal_count(&mut changed), 0);
    assert!(changed.run("rows a 5 139.5").contains(" 5 16\n"));

    old.run("wm 140");
    assert_eq!(journal_count(&mut old), 0);
}

#[test]
fn frame_that_ends_before_the_row_has_both_ends_and_may_be_empty() {
    let calls = [
        "sum(v) AS s; range -5 s to -2 s",
        "count(*) AS n; range unbounded to -1 us",
        "avg(v) AS a; rows -2 to -1",
        "collect(v) AS c; rows -3 to -2",
    ];
    let script = "rows a 1 10 | a 2 10 | a 4 12 | a 8 15 | a 16 16 | a 32 30\nwm max";
    expect![[r#"
        > rows a 1 10 | a 2 10 | a 4 12 | a 8 15 | a 16 16 | a 32 30
        > wm max
          main (k v t* s n a c)
          main a 1 10 - 0 - -
          main a 2 10 - 0 1.0 -
          main a 4 12 3 2 1.5 [1]
          main a 8 15 7 3 3.0 [1, 2]
          main a 16 16 4 4 6.0 [2, 4]
          main a 32 30 - 5 12.0 [4, 8]
          wm max
    "#]]
    .assert_eq(&runner(INPUT, &calls, &[], 9).run(script));
}

#[test]
fn frames_that_a_stream_cannot_have_are_refused() {
    for (call, reason) in [
        ("call: 'sum(v) AS s', rows: [-1, 1]", "reaches past the current row"),
        ("call: 'sum(v) AS s', range: [-1 s, unbounded]", "reaches past the current row"),
        ("call: 'sum(v) AS s', rows: [-1, -2]", "ends before it begins"),
        ("call: 'sum(v) AS s', range: [-10, -1]", "write durations"),
        ("call: 'lead(v, 0) AS s'", "lead reads later rows"),
    ] {
        let job = format!(
            "name: job\noperators:
- {{uid: read, kind: rows, columns: 'v BIGINT'}}
- {{uid: step, kind: over, input: read, emit: on_arrival, calls: [{{{call}}}]}}
- {{uid: out, kind: out, input: step}}"
        );
        let problems = format!("{:?}", support::planned(&job).err());
        assert!(problems.contains(reason), "{call}: {problems}");
    }
}

#[test]
fn state_fits_only_a_frame_with_the_same_ends() {
    let settings = |frame| format!("kind: over, partition: [k], calls: [{{call: 'sum(v) AS s', {frame}}}]");
    for (was, is, fits) in [
        ("rows: 3", "rows: [-3, 0]", true),
        ("range: unbounded", "range: [unbounded, 0]", true),
        ("range: [-1 min, -1 s]", "range: [-60 s, -1000 ms]", true),
        ("rows: 3", "rows: [-3, -1]", false),
        ("rows: [-3, -1]", "rows: [-3, -2]", false),
        ("range: [-1 min, -1 s]", "range: 1 min", false),
        ("range: [unbounded, -1 s]", "range: [unbounded, -2 s]", false),
    ] {
        let refused = refused_changes((APPENDING, &settings(was)), (APPENDING, &settings(is)));
        assert_eq!(refused, if fits { vec![] } else { vec!["calls"] }, "from {was} to {is}");
    }
}

#[test]
fn filter_guards_its_argument() {
    let calls = ["sum(100 / v) FILTER (WHERE v <> 0) AS s; rows 5"];
    let transcript = runner(INPUT, &calls, &[], 9).run("rows a 1 1 | a 0 2 | a 2 3\nwm max");
    assert!(
        transcript.contains("main a 0 2 100\n  main a 2 3 150") && !transcript.contains("bad"),
        "{transcript}"
    );
}

#[test]
fn sums_of_floats_keep_nothing_of_rows_that_have_left() {
    let calls = ["sum(f) AS s; rows 1", "sum(DISTINCT f) AS u; rows 1", "sum(d) AS e; rows 1"];
    let script = "rows a 1e30 -0.01 1 | a 1e15 -1.28 2 | a 0.5 1.28 3 | a 0.25 - 4 | a 0.25 - 5\nwm max";
    let input = "k STRING, f DOUBLE, d DECIMAL(12, 2), t TIMESTAMP*";
    expect![[r#"
        > rows a 1e30 -0.01 1 | a 1e15 -1.28 2 | a 0.5 1.28 3 | a 0.25 - 4 | a 0.25 - 5
        > wm max
          main (k f d t* s u e)
          main a 1e30 -0.01 1 1e30 1e30 -0.01
          main a 1000000000000000.0 -1.28 2 1.000000000000001e30 1.000000000000001e30 -1.29
          main a 0.5 1.28 3 1000000000000000.5 1000000000000000.5 0.00
          main a 0.25 - 4 0.75 0.75 1.28
          main a 0.25 - 5 0.5 0.25 -
          wm max
    "#]]
    .assert_eq(&runner(input, &calls, &[], 9).run(script));
}

#[test]
fn positions_are_exact_whatever_their_steps() {
    let calls = ["count(*) AS n; range 36500 d", "max(v) AS m; range 1 s"];
    let times = [-5, 995, 1_000_995, 1_000_996, 3_153_600_000_000_995i64, 3_153_600_000_000_996];
    let rows: Vec<String> = (0..).zip(times).map(|(at, time)| format!("a {} {time}us", 9 - at)).collect();
    let mut runner = runner(INPUT, &calls, &[("emit", "on_arrival")], 9);
    runner.batch(0, Batch::new(read_rows(&schema(INPUT), &rows.join("\n")), 0));
    let results = |row: &String| row.splitn(4, ' ').last().map(str::to_owned);
    let found: Vec<String> = runner.recorder.rows(OutputTag::Main).iter().filter_map(results).collect();
    assert_eq!(found, ["1 9", "2 9", "3 8", "4 7", "4 5", "4 5"]);
}

#[test]
fn sum_that_does_not_fit_fails_the_job() {
    let mut runner = runner(INPUT, &["sum(v) AS s; rows 1"], &[("emit", "on_arrival")], 9);
    let batch = Batch::new(read_rows(&schema(INPUT), &format!("a {} 1 | a 1 2", i64::MAX)), 0);
    let failed = runner.operator().process(0, batch, &mut weir_testkit::Recorder::default());
    assert_eq!(failed.map_err(|error| error.code), Err("sum-overflow"));
}

#[test]
fn keys_whose_ranges_have_run_out_are_forgotten() {
    let mut runner = runner(INPUT, &["max(v) AS m; range 10 s"], &[], 100);
    let rows: Vec<String> = (0..200).map(|key| format!("k{key} 1 1")).collect();
    runner.run(&format!("rows {}\nwm 10", rows.join(" | ")));
    let full = runner.operator().state_bytes();
    assert_eq!(runner.snapshot()[0].num_rows(), 200);
    runner.run("wm 11");
    assert_eq!(runner.snapshot()[0].num_rows(), 0);
    assert!(runner.operator().state_bytes() < full / 10);
}

#[test]
fn keys_that_one_watermark_releases_spill_when_memory_is_used_up() {
    let [(free, expected), (short, found)] = [usize::MAX, 0].map(|limit| {
        let (over, output) = planned(&["sum(v) AS s; range 10 s".to_owned()], &[], &schema(INPUT));
        let (mut context, clock) = context(vec![schema(INPUT)], output);
        context.stores = context.stores.with_budget(weir_state::MemoryBudget::new(limit));
        context.batch_rows = 4;
        let mut runner =
            Runner::new(super::create(&over, &context).expect("it was planned"), &context, clock);
        let rows = Vec::from_iter((0..400).map(|at| format!("{:k>1000} {at} {at}us", at % 200)));
        let transcript = runner.run(&format!("rows {}\nwm 1", rows.join(" | ")));
        (runner.operator().state_bytes(), transcript)
    });
    assert_eq!(found, expected);
    assert!(short < free / 2, "{short} of {free} bytes");
}

#[test]
fn watermark_whose_keys_fit_neither_memory_nor_disk_fails() {
    let (over, output) = planned(&["sum(v) AS s; range 10 s".to_owned()], &[], &schema(INPUT));
    let (mut context, clock) = context(vec![schema(INPUT)], output);
    let full =
        || weir_state::StateStoreError { place: "d".to_owned(), doing: "write", reason: "full".to_owned() };
    let stores = weir_state::StateStores::of_sizes(move || Err(full()), context.stores.sizes());
    context.stores = stores.with_budget(weir_state::MemoryBudget::new(0));
    context.batch_rows = 4;
    let mut runner = Runner::new(super::create(&over, &context).expect("it was planned"), &context, clock);
    let rows = Vec::from_iter((0..200).map(|at| format!("{at:k>1000} {at} {at}us")));
    runner.run(&format!("rows {}", rows.join(" | ")));
    let (operator, mut out) = (runner.operator(), weir_testkit::Recorder::default());
    let mut progress = operator.on_watermark(EventTime(1_000_000), &mut out);
    while matches!(progress, Ok(weir_operator_api::Progress::More)) {
        progress = operator.resume(&mut out);
    }
    assert_eq!(progress.err().map(|error| error.code), Some("state-store"));
}

/// A million cards have to fit 1.5 GiB.
#[test]
fn card_with_three_rows_a_day_for_a_week_takes_less_than_1536_bytes() {
    let calls = [
        "count(*) AS n5; range 5 min",
        "count(*) AS n; range 7 d",
        "sum(amount) AS spent; range 7 d",
        "max(amount) AS most; range 7 d",
        "count(DISTINCT merchant) AS merchants; range 7 d",
    ];
    let input = "k STRING, amount DECIMAL(12, 2), merchant STRING, t TIMESTAMP*";
    let mut runner = runner(input, &calls, &[("emit", "on_arrival")], 8192);
    for round in 0..30 {
        runner.watermark(EventTime((round * 8 * 3600 - 30) * 1_000_000));
        let row = |card: i64| {
            let (cents, merchant) = ((card * 7 + round * 7919) % 50_000, card + round % 9);
            format!("card-{card:07} {}.{:02} m{merchant:06} {}", cents / 100, cents % 100, round * 8 * 3600)
        };
        let rows: Vec<String> = (0..128).map(row).collect();
        runner.batch(0, Batch::new(read_rows(&schema(input), &rows.join("\n")), 0));
    }
    let bytes = runner.operator().state_bytes() / 128;
    println!("{bytes} bytes per card");
    assert!(bytes < 1536, "{bytes}");
}

#[test]
fn rows_of_one_time_keep_their_order_over_spills_and_restores() {
    let [mut old, mut new] = [(); 2].map(|()| runner(INPUT, &["row_number() AS n"], &[], 2));
    old.run("rows a 4 1 | a 3 1 | a 9 1");
    old.operator().spill().expect("the store is there");
    old.run("rows a 2 1");
    new.restore(old.snapshot(), EventTime::MIN).expect("the state fits");
    new.batch(0, Batch::new(read_rows(&schema(INPUT), "a 1 1"), 0));
    new.watermark(EventTime::MAX);
    assert_eq!(new.recorder.rows(OutputTag::Main), ["a 4 1 1", "a 3 1 2", "a 9 1 3", "a 2 1 4", "a 1 1 5"]);
}

#[test]
fn calls_with_gaps_come_and_go_beside_one_that_stays() {
    let stays = "sum(v) AS s; rows -2 to -1";
    let other = "count(*) AS n; rows unbounded to -1";
    for (before, after, expected) in [
        (&[other, stays][..], &[stays][..], ["a 4 3 3", "a 8 4 6"]),
        (&[stays], &[other, stays], ["a 4 3 0 3", "a 8 4 1 6"]),
    ] {
        let [mut old, mut new] = [before, after].map(|calls| runner(INPUT, calls, &[], 9));
        old.run("rows a 1 1 | a 2 2\nwm 2");
        new.restore(old.snapshot(), EventTime(2_000_000)).expect("the state fits");
        new.batch(0, Batch::new(read_rows(&schema(INPUT), "a 4 3\na 8 4"), 0));
        new.watermark(EventTime::MAX);
        assert_eq!(new.recorder.rows(OutputTag::Main), expected);
    }
}

#[test]
fn call_that_was_added_begins_empty() {
    let mut old = runner(INPUT, &["sum(v) AS s; rows 5"], &[], 9);
    old.run("rows a 1 1 | a 2 2\nwm 1");
    let mut new = runner(INPUT, &["lag(v) AS p", "sum(v) AS s; rows 5"], &[], 9);
    new.restore(old.snapshot(), EventTime(1_000_000)).expect("the state fits");
    new.watermark(EventTime::MAX);
    assert_eq!(new.recorder.rows(OutputTag::Main), ["a 2 2 - 3"]);
}

/// If this fails with a new version of Arrow, checkpoints of `over` need a conversion.
#[test]
fn values_have_the_bytes_that_checkpoints_hold() {
    let columns: [ArrayRef; 4] = [
        Arc::new(Int64Array::from(vec![Some(-2), None])),
        Arc::new(Float64Array::from(vec![1.5])),
        Arc::new(Decimal128Array::from(vec![7])),
        Arc::new(StringArray::from(vec!["more than eight", ""])),
    ];
    let encode = |column: ArrayRef| {
        let values = ValueCodec::new(column.data_type()).and_then(|codec| codec.encode(column));
        let hex = |value: &[u8]| value.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
        values.expect("it has bytes").iter().flatten().map(hex).collect::<String>()
    };
    expect![[r#"
        017ffffffffffffffe
        000000000000000000
        01bff8000000000000
        0180000000000000000000000000000007
        026d6f726520746861ff6e2065696768740007
        01
    "#]]
    .assert_eq(&columns.map(encode).concat());
}

/// Each call, and how it follows from the values of its frame.
const MODELS: [(&str, FrameModel); 11] = [
    ("count(v)", |values| Some(values.len() as i64)),
    ("sum(v)", |values| values.iter().copied().reduce(|a, b| a + b)),
    ("sum(CAST(v AS DOUBLE))", |values| values.iter().copied().reduce(|a, b| a + b)),
    ("sum(v) FILTER (WHERE v > 0)", |values| values.iter().copied().filter(|v| *v > 0).reduce(|a, b| a + b)),
    ("count(DISTINCT v)", |values| Some(BTreeSet::from_iter(values).len() as i64)),
    ("sum(DISTINCT v)", |values| {
        BTreeSet::from_iter(values.iter().copied()).into_iter().reduce(|a, b| a + b)
    }),
    ("count(DISTINCT 'a rather long text ' || CAST(v AS STRING))", |values| {
        Some(BTreeSet::from_iter(values).len() as i64)
    }),
    ("min(v)", |values| values.iter().copied().min()),
    ("max(v)", |values| values.iter().copied().max()),
    ("first(v)", |values| values.first().copied()),
    ("last(v)", |values| values.last().copied()),
];

/// Whether a frame is a range, and how far before the current row it begins and ends.
type RandomFrame = (bool, Option<i64>, i64);

fn values() -> impl Strategy<Value = Option<i64>> {
    prop::option::weighted(0.9, (-4i64..5).prop_map(|value| value * 50))
}

fn frames() -> impl Strategy<Value = RandomFrame> {
    let parts = (any::<bool>(), prop::option::weighted(0.8, 0i64..16), prop_oneof![Just(0), 1i64..8]);
    parts.prop_map(|(is_range, length, gap)| (is_range, length.map(|length| length + gap), gap))
}

fn calls_over((is_range, length, gap): RandomFrame) -> Vec<String> {
    let (kind, unit) = if is_range { ("range", " us") } else { ("rows", "") };
    let frame = match (length, gap) {
        (Some(length), 0) => format!("{kind} {length}{unit}"),
        (Some(length), _) => format!("{kind} -{length}{unit} to -{gap}{unit}"),
        (None, 0) => format!("{kind} unbounded"),
        (None, _) => format!("{kind} unbounded to -{gap}{unit}"),
    };
    MODELS.iter().enumerate().map(|(at, (call, _))| format!("{call} AS c{at}; {frame}")).collect()
}

const NUMBERING: [&str; 4] = ["lag(v, 2) AS p", "row_number() AS n", "rank() AS r", "dense_rank() AS d"];

/// The results for the rows of one key, which are in order.
fn model(rows: &[RandomRow], (is_range, length, gap): RandomFrame) -> impl Iterator<Item = String> {
    rows.iter().enumerate().map(move |(at, (key, value, time))| {
        let is_in = |(other, row): &(usize, &RandomRow)| {
            let distance = if is_range { time - row.2 } else { at as i64 - *other as i64 };
            (gap..=length.unwrap_or(i64::MAX)).contains(&distance)
        };
        let values: Vec<i64> = rows.iter().enumerate().filter(is_in).filter_map(|(_, row)| row.1).collect();
        let earlier: Vec<i64> = rows.iter().map(|row| row.2).filter(|other| other < time).collect();
        let lag = at.checked_sub(2).and_then(|at| rows[at].1);
        let numbers = [at, earlier.len(), BTreeSet::from_iter(&earlier).len()].map(|n| Some(n as i64 + 1));
        let results = MODELS.iter().map(|(_, result)| result(&values)).chain([lag]).chain(numbers);
        let results: Vec<String> = results.map(|result| word("", result)).collect();
        format!(
            "{} {} {} {}",
            word("k", *key),
            word("", *value),
            weir_testkit::seconds(*time),
            results.join(" ")
        )
    })
}

fn print_row(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} {time}us", word("k", key), word("", value))
}

proptest! {
    #![proptest_config(weir_testkit::cases(120))]
    /// Rows in any order and batches, with true watermarks, spills and a time to live.
    #[test]
    fn results_are_those_of_frames_computed_anew(
        rows in prop::collection::vec(
            (prop::option::of(0u8..2), values(), 0i64..40),
            1..90,
        ),
        frame in frames(),
        ttl in prop::option::of(1i64..6),
        (batch_rows, cut) in (1usize..12, 1usize..12),
    ) {
        let calls = [calls_over(frame), NUMBERING.map(str::to_owned).to_vec()].concat();
        let ttl_text = ttl.map(|ttl| format!("{ttl} us"));
        let others: Vec<(&str, &str)> = ttl_text.iter().map(|ttl| ("state_ttl", ttl.as_str())).collect();
        let mut runner = runner(INPUT, &calls, &others, batch_rows);
        let mut rows = rows;
        rows.sort_by_key(|row| row.2 / 10);
        for (at, batch) in rows.chunks(cut).enumerate() {
            let texts: Vec<String> = batch.iter().map(|row| print_row(0, *row)).collect();
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &texts.join("\n")), 0));
            let next = rows.iter().skip((at + 1) * cut).map(|row| row.2).min();
            runner.watermark(next.map_or(EventTime::MAX, |time| EventTime(time - 1)));
            if at % 3 == 1 {
                runner.operator().spill().expect("the store is there");
            }
        }
        let horizon = ttl.map_or(i64::MAX, |ttl| ttl.max(frame.1.filter(|_| frame.0).unwrap_or(0)));
        rows.sort_by_key(|row| (row.0, row.2));
        let lives = rows.chunk_by(|a, b| a.0 == b.0 && b.2 - a.2 <= horizon);
        let expected: Vec<String> = lives.flat_map(|rows| model(rows, frame)).collect();
        let mut found = runner.recorder.rows(OutputTag::Main);
        found.sort_by_key(|row| row.split(' ').next().map(str::to_owned));
        let whole = |row: &String| row.replace(".0 ", " ");
        prop_assert_eq!(found.iter().map(whole).collect::<Vec<_>>(), expected);
    }

    /// Rows of one key in any order, with spills and restores between their batches.
    #[test]
    fn results_on_arrival_are_those_of_the_rows_so_far(
        rows in prop::collection::vec((values(), -3i64..4), 1..60),
        frame in frames(),
        cut in 1usize..12,
    ) {
        let start = || runner(INPUT, &calls_over(frame), &[("emit", "on_arrival")], 9);
        let rows: Vec<RandomRow> =
            (3..).zip(rows).map(|(time, (value, jitter))| (Some(0), value, time + jitter)).collect();
        let (mut runner, mut found) = (start(), Vec::new());
        for (at, batch) in rows.chunks(cut).enumerate() {
            let texts: Vec<String> = batch.iter().map(|row| print_row(0, *row)).collect();
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &texts.join("\n")), 0));
            if at % 3 == 1 {
                runner.operator().spill().expect("the store is there");
            }
            if at % 2 == 1 {
                found.extend(runner.recorder.rows(OutputTag::Main));
                let tables = runner.snapshot();
                runner = start();
                runner.restore(tables, EventTime::MIN).expect("the state fits");
            }
        }
        found.extend(runner.recorder.rows(OutputTag::Main));
        let mut arrived: Vec<RandomRow> = Vec::new();
        let mut expected = Vec::new();
        for (key, value, time) in rows {
            arrived.push((key, value, arrived.last().map_or(time, |newest| time.max(newest.2))));
            expected.extend(model(&arrived, frame).last());
        }
        let results = |row: &String| {
            let results = row.split(' ').skip(3).take(MODELS.len());
            Vec::from_iter(results.map(|result| result.trim_end_matches(".0").to_owned()))
        };
        let [found, expected] = [found, expected].map(|rows| Vec::from_iter(rows.iter().map(results)));
        prop_assert_eq!(found, expected);
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(120))]
    /// Two keys have the same rows, so that batches are cut between the rows of other keys too.
    #[test]
    fn wrong_clocks_leave_on_time_rows_their_true_frames(
        rows in rows_with_wrong_clocks(),
        (is_range, length, gap) in frames(),
        ttl in prop::option::of(30i64..400),
        (batch_rows, lag) in (1usize..9, watermark_lags()),
        has_numbering in any::<bool>(),
    ) {
        let scale = if is_range { 30 } else { 1 };
        let frame = (is_range, length.map(|length| length * scale), gap * scale);
        let mut calls = Vec::from_iter(calls_over(frame).iter().map(|call| call.replace(" us", " s")));
        calls.extend(NUMBERING.iter().filter(|_| has_numbering).map(ToString::to_string));
        let ttl_text = ttl.map(|ttl| format!("{ttl} s"));
        let mut others = DATING_BACK.to_vec();
        others.extend(ttl_text.iter().map(|ttl| ("state_ttl", ttl.as_str())));
        let start = || runner(INPUT, &calls, &others, 9);
        let mut runner = start();
        let mut found = Vec::new();
        for (at, batch) in rows.chunks(batch_rows).enumerate() {
            let watermark = watermark_before(&rows[at * batch_rows..], lag);
            runner.watermark(watermark);
            if at % 3 == 1 {
                runner.operator().spill().expect("the store is there");
            }
            if at % 4 == 2 {
                found.extend(runner.recorder.rows(OutputTag::Main));
                let tables = runner.snapshot();
                runner = start();
                runner.restore(tables, watermark).expect("the state fits");
            }
            let texts = batch.iter().flat_map(|row| {
                [0, 1].map(|key| print_row(0, (Some(key), row.value, row.event_time * 1_000_000)))
            });
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &Vec::from_iter(texts).join("\n")), 0));
        }
        found.extend(runner.recorder.rows(OutputTag::Main));
        let range = frame.1.filter(|_| is_range);
        let horizon = match range {
            Some(range) if !has_numbering => range,
            _ => ttl.map_or(i64::MAX, |ttl| ttl.max(range.unwrap_or(0))),
        };
        let results = |row: &str| {
            let results = row.split(' ').skip(3).take(calls.len());
            Vec::from_iter(results.map(|result| result.trim_end_matches(".0").to_owned()))
        };
        let truth = Vec::from_iter(rows.iter().map(|row| (Some(0), row.value, row.true_time)));
        for at in (0..rows.len()).filter(|at| rows[*at].is_on_time) {
            let life = truth[..=at].chunk_by(|a, b| b.2 - a.2 <= horizon).next_back().expect("it has one");
            let expected = results(&model(life, frame).last().expect("it has the row"));
            prop_assert_eq!(&results(&found[2 * at]), &expected, "row {}", at);
            prop_assert_eq!(&results(&found[2 * at + 1]), &expected, "row {}", at);
        }
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(24))]
    #[test]
    fn restore_at_another_parallelism_changes_nothing(
        run in runs(1, |input, (key, value, time)| print_row(input, (key, value, time / 4 * 4))),
        frame in frames(),
        emit in prop::sample::select(vec!["final", "final", "on_arrival"]),
    ) {
        let calls: Vec<String> = calls_over(frame).into_iter().step_by(2).collect();
        let (over, output) = planned(&calls, &[("emit", emit), ("state_ttl", "20 us")], &schema(INPUT));
        let make = |context: &OperatorContext| super::create(&over, context);
        KeyedCase { inputs: vec![schema(INPUT)], output, keys: vec![vec![0]], make: &make }.check_at(&run);
    }
}

#[test]
fn forgotten_key_does_not_come_back_after_a_drain_or_with_a_longer_life() {
    let with_ttl = |ttl| runner(INPUT, &["sum(v) AS s; rows unbounded"], &[("state_ttl", ttl)], 100);
    let mut before = with_ttl("5 s");
    // Young keys keep the files of the old one alive.
    let young: String = (0..20).map(|key| format!(" | k{key} 1 5")).collect();
    before.run(&format!("rows a 1 1{young}\nwm 5"));
    before.operator().spill().expect("the store is there");
    before.run("wm 7\nwm max");
    for (ttl, watermark) in [("5 s", EventTime::MIN), ("1 h", EventTime(5_000_000))] {
        let mut after = with_ttl(ttl);
        after.restore(before.snapshot(), watermark).expect("the state fits");
        let found = after.run("rows a 4 6 | k0 4 6\nwm max");
        assert!(found.contains("main a 4 6 4\n  main k0 4 6 5\n"), "{ttl}: {found}");
    }
}

#[test]
fn rows_of_one_time_leave_in_the_given_order_however_they_are_cut() {
    for batch_rows in [1, 2, 100] {
        let mut runner = runner(INPUT, &["row_number() AS n"], &[("ties", "v DESC NULLS LAST")], batch_rows);
        let transcript =
            runner.run("rows a 1 7 | a 9 8 | a - 7\nrows a 3 7 | a 0 6 | a 2 7\nwm 7\nrows a 10 8\nwm max");
        let expected = ["a 0 6 1", "a 3 7 2", "a 2 7 3", "a 1 7 4", "a - 7 5", "a 10 8 6", "a 9 8 7"];
        let rows = transcript.lines().filter_map(|line| line.strip_prefix("  main "));
        assert_eq!(Vec::from_iter(rows.filter(|row| !row.starts_with('('))), expected);
    }
}

#[test]
fn checkpoint_writes_waiting_rows_again_only_when_their_neighbours_leave() {
    let mut runner = runner(INPUT, &["max(v) AS m; range 10 s"], &[], 100);
    let scripts = [rows_of_keys(100..200, "a 1 #"), rows_of_keys(1..11, "a 1 #"), "wm 3".to_owned()];
    // The last has the frame of the key too.
    assert_eq!(written_rows(&mut runner, &scripts), [100, 10, 7 + 1]);
}
