//! Tests of unindexed rows: the results are those of the join that indexes every row.

use std::sync::Arc;

use arrow_array::{Int32Array, Int64Array, ListArray, RecordBatch};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::DataType;
use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::descriptor::JoinType::Inner;
use weir_graph::join::{JoinTiming, LEFT};
use weir_operator_api::{Operator, Progress};
use weir_testkit::{Recorder, Runner, events, read_rows, seconds};

use crate::cut_runs::word;
use crate::join::interval::IntervalJoin;
use crate::join::regular::RegularJoin;
use crate::join::tests::{Case, FOREVER, cuts};

/// A join by numbers, so that blocks have bounds of their keys.
fn case(timing: JoinTiming) -> Case {
    let mut case = Case::new(Inner, timing);
    case.columns = case.columns.map(|columns| columns.replace("STRING", "INT"));
    case
}

/// The join without blocks, as earlier builds had it.
fn indexed(case: &Case) -> Runner {
    let (context, clock) = case.context();
    let operator: Box<dyn Operator> = match case.join.timing {
        JoinTiming::Interval { lower, upper, event_time } => {
            Box::new(IntervalJoin::new(&case.join, (lower, upper), event_time, &context).expect("planned"))
        }
        JoinTiming::Regular { state_ttls } => {
            Box::new(RegularJoin::new(&case.join, state_ttls, &context).expect("planned"))
        }
        JoinTiming::Temporal { .. } => panic!("a temporal join has no blocks"),
    };
    Runner::new(operator, &context, clock)
}

/// The rows that have left since the last call, sorted.
fn results(runner: &mut Runner) -> [Vec<String>; 2] {
    let mut rows = [OutputTag::Main, OutputTag::Late].map(|tag| runner.recorder.rows(tag));
    rows.iter_mut().for_each(|rows| rows.sort());
    runner.recorder.take();
    rows
}

fn unindexed_rows(runner: &mut Runner) -> usize {
    let tables = runner.snapshot();
    tables.iter().filter(|table| table.name.ends_with("unindexed")).map(|table| table.num_rows()).sum()
}

fn cases() -> impl Strategy<Value = Case> {
    let ttl = || prop::option::of(1i64..12);
    let timing = prop_oneof![
        [ttl(), ttl()].prop_map(|state_ttls| JoinTiming::Regular { state_ttls }),
        (-6i64..5, -1i64..9).prop_map(|(lower, length)| {
            JoinTiming::Interval { lower, upper: lower + length, event_time: LEFT }
        }),
    ];
    (timing, any::<[bool; 4]>(), 1usize..6).prop_map(|(timing, choices, batch_rows)| {
        let [has_condition, is_null_equal, has_two_keys, has_no_time] = choices;
        let mut case = Case { batch_rows, ..case(timing) };
        case.join.condition = has_condition.then(|| "a <= b".to_owned());
        case.join.null_equal.extend(is_null_equal.then(|| "k".to_owned()));
        if has_two_keys {
            case.join.keys = [["k", "a"], ["rk", "b"]].map(|key| key.map(str::to_owned).to_vec());
        }
        if has_no_time && !case.join.is_timed() {
            case.columns[LEFT] = case.columns[LEFT].replace('*', "");
        }
        case
    })
}

/// Batches whose keys and times drift upwards, and watermarks between some of them.
fn scripts() -> impl Strategy<Value = Vec<String>> {
    let row = (prop::option::weighted(0.9, 0i64..3), prop::option::weighted(0.9, 0i64..2), -1i64..9);
    let step = (0usize..2, prop::collection::vec(row, 1..6), 0i64..2, 0i64..4);
    prop::collection::vec(step, 1..14).prop_map(|steps| {
        let (mut script, mut least_key, mut watermark) = (Vec::new(), 0, 0);
        for (side, rows, drift, advance) in steps {
            let line = |(key, value, time): &(Option<i64>, Option<i64>, i64)| {
                let key = word("", key.map(|key| least_key + key));
                format!("{key} {} {}", word("", *value), seconds(watermark + time))
            };
            script.push(format!("rows@{side} {}", rows.iter().map(line).collect::<Vec<_>>().join(" | ")));
            (least_key, watermark) = (least_key + drift, watermark + advance);
            script.extend((advance > 0).then(|| format!("wm {watermark}us")));
        }
        script
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(100))]

    /// Also with spills, slow checkpoints and another parallelism, and from the state of that join.
    #[test]
    fn each_batch_gives_what_it_gives_with_the_index_alone(
        case in cases(), script in scripts(), cut in cuts(),
    ) {
        case.run(&script, cut);
        let (mut plain, mut own, mut watermark) = (indexed(&case), case.runner(), EventTime::MIN);
        for (at, event) in events(&script.join("\n"), &case.context().0.inputs).iter().enumerate() {
            if at == cut.0.index(2 * script.len()) {
                own = case.runner();
                own.restore(plain.snapshot(), watermark).expect("the tables are known");
            }
            if let weir_testkit::Event::Watermark(time) = event {
                watermark = *time;
            }
            plain.apply(event);
            own.apply(event);
            prop_assert_eq!(results(&mut own), results(&mut plain), "event {}", at);
        }
    }
}

#[test]
fn rows_are_indexed_when_they_are_looked_through_again_and_again() {
    let mut runner = case(FOREVER).runner();
    runner.run("rows 1 0 0 | 3 0 0 | 5 0 0 | 7 0 0");
    // Keys outside of the bounds cost nothing. The right rows stay unindexed all the time.
    (0..10).for_each(|_| _ = runner.run("rows@1 8 0 0"));
    assert_eq!(unindexed_rows(&mut runner), 4 + 10);
    (0..10).for_each(|_| _ = runner.run("rows@1 2 0 0"));
    assert_eq!(unindexed_rows(&mut runner), 20);
    assert!(runner.run("rows@1 3 0 0").contains("main 3 0 0 3 0 0\n"));
}

#[test]
fn only_so_many_rows_stay_unindexed() {
    let mut runner = case(FOREVER).runner();
    (0..30).for_each(|key| _ = runner.run(&format!("rows {key} 0 0")));
    assert_eq!(unindexed_rows(&mut runner), 24);
}

#[test]
fn row_from_the_future_does_not_hold_its_block() {
    let case = case(JoinTiming::Regular { state_ttls: [Some(1), None] });
    let (context, clock) = case.context();
    let operator = crate::join::create(&case.join, &context).expect("it was planned");
    let mut runner = Runner::new(operator, &context, clock);
    runner.run("rows 1 0 1 | 2 0 1 | 3 0 999 | 4 0 2");
    runner.operator().spill().expect("the store is there");
    runner.run("wm 5");
    assert_eq!(unindexed_rows(&mut runner), 1);
    assert_eq!(context.gauges.all().iter().map(|(_, expired)| *expired).collect::<Vec<_>>(), [3.0]);
}

#[test]
fn block_keeps_its_number_on_disk_and_frees_its_memory() {
    let mut runner = Case::new(Inner, FOREVER).runner();
    runner.run(&format!("rows {} 0 0", "x".repeat(100_000)));
    let state = |runner: &mut Runner| {
        let tables = runner.operator().freeze().expect("the store is there");
        let numbers: Vec<_> = tables[tables.len() - 1].pieces.iter().map(|piece| piece.number()).collect();
        (numbers, runner.operator().state_bytes() / 100_000)
    };
    assert_eq!(state(&mut runner), (vec![Some(0)], 1));
    runner.operator().spill().expect("the store is there");
    assert_eq!(state(&mut runner), (vec![Some(0)], 0));
}

#[test]
fn spilled_block_counts_only_while_a_checkpoint_holds_it() {
    let case = Case::new(Inner, FOREVER);
    let (context, clock) = case.context();
    let copied = context.stores.copied_bytes();
    let join = crate::join::create(&case.join, &context).expect("it was planned");
    let mut runner = Runner::new(join, &context, clock);
    let block = format!("rows {} 0 0", "x".repeat(300_000));
    runner.run(&block);
    let frozen = runner.operator().freeze().expect("the store is there");
    runner.run(&block);
    assert_eq!(runner.operator().self_counted_bytes() / 300_000, 2);
    runner.operator().spill().expect("the store is there");
    assert_eq!(copied.get() / 300_000, 1);
    drop(frozen);
    assert_eq!(copied.get(), 0);
}

#[test]
fn blocks_go_to_disk_one_step_at_a_time_and_are_still_found() {
    let case = Case::new(Inner, FOREVER);
    let (mut runner, key) = (case.runner(), "x".repeat(100_000));
    // The oldest block is the largest.
    for (value, long) in [(1, 2), (2, 1), (3, 0)] {
        let rows = (0..4).map(|at| format!("{} {value} 0", if at < long { key.as_str() } else { "short" }));
        runner.run(&format!("rows {}", rows.collect::<Vec<_>>().join(" | ")));
    }
    let mut held = vec![runner.operator().state_bytes() / 100_000];
    while runner.operator().spill_oldest().expect("the store is there") {
        held.push(runner.operator().state_bytes() / 100_000);
    }
    assert_eq!(held, [3, 1, 0, 0]);
    assert_eq!(runner.run("rows@1 short 0 0").matches("main short ").count(), 9);
}

#[test]
fn rows_come_back_with_other_columns_and_can_be_taken_back_then() {
    let mut case = case(FOREVER);
    case.columns[LEFT] = "k INT, a INT".to_owned();
    let mut old = case.runner();
    old.run("rows 1 256 | 1 1 | 2 2");
    case.columns[LEFT] = "new STRING, k INT, a BIGINT".to_owned();
    let mut new = case.changing(LEFT).runner();
    new.restore(old.snapshot(), EventTime::MIN).expect("the columns fit");
    new.operator().spill().expect("the store is there");
    expect![[r#"
        > rows - 1 1 3
        > rows@1 1 7 7
          main (new k a rk b rt)
          main +I - 1 256 1 7 7
    "#]]
    .assert_eq(&new.run("rows - 1 1 3\nrows@1 1 7 7"));
}

#[test]
fn nulls_meet_whatever_lies_under_them() {
    let mut case = case(FOREVER);
    case.join.null_equal = vec!["k".to_owned()];
    case.columns = case.columns.map(|columns| columns.replace("k INT", "k BIGINT"));
    let (mut runner, inputs) = (case.runner(), case.context().0.inputs);
    for (side, hidden) in [1, 2].into_iter().enumerate() {
        let mut columns = read_rows(&inputs[side], "- 0 0").columns().to_vec();
        columns[0] = Arc::new(Int64Array::new(vec![hidden].into(), Some(NullBuffer::new_null(1))));
        let records = RecordBatch::try_new(Arc::clone(&inputs[side]), columns).expect("the columns fit");
        runner.batch(side, Batch::new(records, 0));
    }
    assert_eq!(results(&mut runner)[0], ["- 0 0 - 0 0"]);
}

#[test]
fn blocks_refuse_another_key() {
    let mut case = case(FOREVER);
    case.columns = case.columns.map(|columns| columns.replace("k INT", "k BIGINT"));
    for (side, other) in ["a", "b"].into_iter().enumerate() {
        let (mut old, mut changed) = (case.runner(), case.clone());
        old.run(&format!("rows@{side} 1 2 0"));
        changed.join.keys[side] = vec![other.to_owned()];
        let error = changed.runner().restore(old.snapshot(), EventTime::MIN).expect_err("the key differs");
        assert!(error.to_string().contains(&format!("and ({other}) in the job")), "{error}");
    }
}

#[test]
fn expired_rows_of_a_block_do_not_come_back() {
    let met_after = |watermarks: &str| {
        let mut old = case(JoinTiming::Regular { state_ttls: [Some(10_000_000), None] }).runner();
        old.run(&format!("rows 1 1 - | 1 2 5 | 1 3 90 | 1 4 90 | 1 5 90\n{watermarks}"));
        assert_eq!(unindexed_rows(&mut old), 5);
        let mut new = case(FOREVER).runner();
        new.restore(old.snapshot(), EventTime::MIN).expect("the tables are known");
        let met = new.run("rows@1 1 0 0");
        (1..=5).filter(|value| met.contains(&format!("main 1 {value} "))).collect::<Vec<_>>()
    };
    // The row without a time is as old as the first watermark.
    assert_eq!(met_after("wm 14"), [1, 2, 3, 4, 5]);
    assert_eq!(met_after("wm 14\nwm 15"), [1, 3, 4, 5]);
    assert_eq!(met_after("wm 14\nwm 24"), [3, 4, 5]);
    assert_eq!(met_after("wm 1\nwm 11"), [2, 3, 4, 5]);
}

/// A join with so many left blocks of four rows.
fn with_blocks(count: usize) -> Runner {
    let mut runner = case(FOREVER).runner();
    (0..count).for_each(|_| _ = runner.run("rows 1 0 0 | 3 0 0 | 5 0 0 | 7 0 0"));
    runner
}

/// How many calls one right row takes.
fn calls_for_a_row(runner: &mut Runner, case: &Case, row: &str) -> usize {
    let (batch, mut out) = (Batch::new(read_rows(&case.context().0.inputs[1], row), 0), Recorder::default());
    let (mut progress, mut calls) = (runner.operator().process(1, batch, &mut out), 1);
    while progress.expect("the store is there") == Progress::More {
        (progress, calls) = (runner.operator().resume(&mut out), calls + 1);
    }
    calls
}

#[test]
fn look_that_finds_nothing_comes_in_steps() {
    assert_eq!(calls_for_a_row(&mut with_blocks(6), &case(FOREVER), "2 0 0"), 2);
}

#[test]
fn the_more_blocks_are_due_the_more_a_batch_indexes() {
    let mut runner = with_blocks(6);
    (0..9).for_each(|_| _ = runner.run("rows@1 2 0 0"));
    assert_eq!(unindexed_rows(&mut runner), 24 + 9);
    runner.operator().spill().expect("the store is there");
    runner.run("rows@1 2 0 0");
    assert_eq!(unindexed_rows(&mut runner), 12 + 10);
    assert_eq!(runner.run("rows@1 3 0 0").matches("main 3 0 0 3 0 0").count(), 6);
}

#[test]
fn side_stays_indexed_for_longer_when_its_blocks_went_to_disk_in_vain() {
    let newly_unindexed = [false, true].map(|spills| {
        let mut runner = with_blocks(1);
        (0..9).for_each(|_| _ = runner.run("rows@1 2 0 0"));
        if spills {
            runner.operator().spill().expect("the store is there");
        }
        runner.run("rows@1 2 0 0");
        let before = unindexed_rows(&mut runner);
        (0..6).for_each(|_| _ = runner.run("rows 7 0 0"));
        unindexed_rows(&mut runner) - before
    });
    assert_eq!(newly_unindexed, [2, 0]);
}

#[test]
fn rows_that_a_restore_has_too_many_are_indexed() {
    let mut runner = case(FOREVER).runner();
    for _ in 0..2 {
        runner.restore(with_blocks(6).snapshot(), EventTime::MIN).expect("the tables are known");
    }
    (0..4).for_each(|_| _ = runner.run("rows@1 9 0 0"));
    assert_eq!(unindexed_rows(&mut runner), 24 + 4);
    assert_eq!(runner.run("rows@1 3 0 0").matches("main 3 0 0 3 0 0").count(), 12);
}

#[test]
fn blocks_are_indexed_in_steps_when_an_input_has_begun_to_change() {
    let case = case(FOREVER).changing(LEFT);
    let mut runner = case.runner();
    runner.restore(with_blocks(6).snapshot(), EventTime::MIN).expect("the tables are known");
    assert_eq!(calls_for_a_row(&mut runner, &case, "2 0 0"), 6);
    assert_eq!(unindexed_rows(&mut runner), 0);
}

#[test]
fn slice_does_not_hold_the_lists_of_its_whole_batch() {
    let mut case = case(FOREVER);
    case.columns[LEFT] = "k INT, a ARRAY<BIGINT>".to_owned();
    let schema = Arc::clone(&case.context().0.inputs[LEFT]);
    let DataType::List(item) = schema.field(1).data_type().clone() else { panic!("it is a list") };
    let items = Arc::new(Int64Array::from(vec![0; 100_001]));
    let lists = ListArray::new(item, OffsetBuffer::from_lengths([1, 100_000]), items, None);
    let records = RecordBatch::try_new(schema, vec![Arc::new(Int32Array::from(vec![1, 2])), Arc::new(lists)]);
    let mut runner = case.runner();
    runner.batch(LEFT, Batch::new(records.expect("the columns fit").slice(0, 1), 0));
    assert!(runner.operator().state_bytes() < 100_000);
}
