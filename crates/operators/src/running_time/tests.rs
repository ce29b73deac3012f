//! Tests of `running_time.rs`, with each kind of operator that keeps rows by a TTL.

use weir_core::{EventTime, KeyGroupRange, Value};
use weir_graph::PlannedOperator;
use weir_graph::descriptor::RUNNING_TIME;
use weir_operator_api::OperatorContext;
use weir_testkit::{Runner, context};

use crate::updating_runs::{APPENDING, operator, runner, support};

const TIMELESS: &str = "k STRING, v BIGINT";
const CHANGES: &str = "k STRING, v BIGINT, __weir_change TINYINT NOT NULL";
const COUNTS: &str =
    "kind: group_aggregate, key: [k], aggregates: ['count(*) AS n'], state_ttl: 10 s, flush_interval: 0 s";

fn counting(mut planned: PlannedOperator) -> PlannedOperator {
    planned.settings.insert(RUNNING_TIME.to_owned(), Value::Bool(true));
    planned
}

/// The rows and bad records that a script gives.
fn emitted(runner: &mut Runner, script: &str) -> Vec<String> {
    let transcript = runner.run(script);
    let lines = transcript.lines().filter_map(|line| match line.strip_prefix("  main ") {
        Some(row) => (!row.starts_with('(')).then_some(row),
        None => line.starts_with("  bad ").then_some("bad"),
    });
    lines.map(str::to_owned).collect()
}

/// A task that restores the state of another after a day.
fn restarted(planned: &PlannedOperator, old: &mut Runner, watermark: EventTime) -> Runner {
    let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
    clock.advance(std::time::Duration::from_secs(86_400));
    let mut new = Runner::new(crate::create(planned, context.clone()).unwrap(), &context, clock);
    new.restore(old.snapshot(), watermark).unwrap();
    new
}

#[test]
fn idle_key_expires_and_no_watermark_leaves() {
    let planned = counting(operator(TIMELESS, COUNTS));
    let script = "rows a 1 | b 1\nclock 9\nrows a 1\nclock 1\nrows a 1 | b 1";
    assert_eq!(
        emitted(&mut runner(&planned, 100), script),
        ["+I a 1", "+I b 1", "+U a 2", "+U a 3", "+I b 1"]
    );
    assert!(!runner(&planned, 100).run(script).contains("wm"));
}

#[test]
fn state_is_freed_while_no_rows_come() {
    let mut counts = runner(&counting(operator(TIMELESS, COUNTS)), 100);
    let mut group_count = |script: &str| -> usize {
        counts.run(script);
        let groups = counts.snapshot().into_iter().filter(|table| table.name == "groups");
        groups.flat_map(|table| table.batches).map(|rows| rows.num_rows()).sum()
    };
    assert_eq!([group_count("rows a 1 | b 1\nclock 9"), group_count("clock 1")], [2, 0]);
}

#[test]
fn outage_does_not_count_and_the_time_before_it_does_also_for_spilled_keys() {
    let planned = counting(operator(TIMELESS, COUNTS));
    for spills in [false, true] {
        let mut first = runner(&planned, 100);
        first.run("rows a 1 | b 1\nclock 6");
        if spills {
            first.operator().spill().unwrap();
        }
        // The second attempt ends before its clock has moved.
        let mut second = restarted(&planned, &mut first, EventTime::MIN);
        let mut third = restarted(&planned, &mut second, EventTime::MIN);
        assert_eq!(emitted(&mut third, "clock 3\nrows a 1\nclock 1\nrows b 1"), ["+U a 2", "+I b 1"]);
    }
}

#[test]
fn subtask_goes_on_from_the_time_of_its_own_key_groups() {
    let planned = counting(operator(TIMELESS, COUNTS));
    let subtask = |start, end| {
        let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
        let context = OperatorContext { key_groups: KeyGroupRange { start, end }, ..context };
        Runner::new(crate::create(&planned, context.clone()).unwrap(), &context, clock)
    };
    let clock_of = |runner: &mut Runner| {
        runner.snapshot().into_iter().find(|table| table.name == "running-time").expect("it has ticked")
    };
    let clocks = [(subtask(0, 64), "clock 3"), (subtask(64, 128), "clock 5")].map(|(mut old, script)| {
        old.run(script);
        clock_of(&mut old)
    });
    for (start, end, expected) in [(0, 32, 0), (64, 128, 1), (0, 128, 1)] {
        let mut new = subtask(start, end);
        new.restore(clocks.to_vec(), EventTime::MIN).unwrap();
        assert_eq!(clock_of(&mut new).batches[0].column(2), clocks[expected].batches[0].column(2));
    }
}

#[test]
fn keys_whose_ttl_stood_still_get_a_whole_ttl() {
    let stalled = operator(TIMELESS, COUNTS);
    let mut old = runner(&stalled, 100);
    old.run("rows a 1 | b 1\nclock 100");
    let mut new = restarted(&counting(stalled), &mut old, EventTime::MIN);
    assert_eq!(emitted(&mut new, "clock 9\nrows a 1\nclock 1\nrows b 1"), ["+U a 2", "+I b 1"]);
}

#[test]
fn clock_goes_on_from_a_watermark_that_is_removed() {
    let mut old = runner(&operator(APPENDING, COUNTS), 100);
    old.run("rows a 1 100 | b 1 100\nwm 106");
    let mut new = restarted(&counting(operator(TIMELESS, COUNTS)), &mut old, EventTime(106_000_000));
    assert_eq!(emitted(&mut new, "clock 3\nrows a 1\nclock 1\nrows b 1"), ["+U a 2", "+I b 1"]);
}

#[test]
fn watermark_that_is_added_passes_and_expires_nothing() {
    let mut old = runner(&counting(operator(TIMELESS, COUNTS)), 100);
    old.run("rows a 1");
    let mut new = restarted(&counting(operator(APPENDING, COUNTS)), &mut old, EventTime::MIN);
    assert_eq!(new.run("wm 4000000000").matches("wm 4000000000").count(), 2);
    let script = "rows a 1 4000000000\nclock 10\nrows a 1 4000000000";
    assert_eq!(emitted(&mut new, script), ["+U a 2", "+I a 1"]);
}

#[test]
fn rows_of_a_join_expire_also_on_a_side_with_event_times() {
    let job = format!(
        "name: j\noperators:\n- {{uid: left, kind: rows, columns: \"{APPENDING}\"}}\n\
         - {{uid: right, kind: rows, columns: \"r STRING\"}}\n\
         - {{uid: op, kind: join, inputs: [left, right], left_key: [k], right_key: [r], \
         left_state_ttl: 10 s, right_state_ttl: 20 s}}\n- {{uid: out, kind: out, input: op}}"
    );
    let plan = support::planned(&job).unwrap_or_else(|problems| panic!("{problems}"));
    let mut operators = plan.vertices.into_iter().flat_map(|vertex| vertex.operators);
    let planned = counting(operators.find(|operator| operator.uid.as_str() == "op").unwrap());
    let mut old = runner(&planned, 100);
    old.run("rows a 1 5 | b 1 4000000000\nrows@1 c\nclock 6");
    old.operator().spill().unwrap();
    let mut new = restarted(&planned, &mut old, EventTime::MIN);
    assert!(new.operator().as_input_watermarks().is_none());
    let steps = ["clock 3\nrows@1 a", "clock 1\nrows@1 b", "clock 9\nrows c 1 5", "clock 1\nrows c 2 5"];
    assert_eq!(steps.map(|script| emitted(&mut new, script).len()), [1, 0, 1, 0]);
}

#[test]
fn steps_over_changes_find_a_row_until_it_has_expired() {
    for settings in [
        "kind: top_n, partition: [k], order_by: [v], limit: 1, flush_interval: 0 s",
        "kind: upsert_by_key, key: [k], on_conflict: newest, every_change: true",
        "kind: change_time, column: at, event_time: false",
    ] {
        let mut step = runner(&counting(operator(CHANGES, &format!("{settings}, state_ttl: 10 s"))), 100);
        step.run("rows a 1 0 | b 1 0");
        assert!(emitted(&mut step, "clock 9\nrows a 1 3")[0].starts_with("-D a"), "{settings}");
        assert_eq!(emitted(&mut step, "clock 1\nrows b 1 3"), ["bad"], "{settings}");
    }
}
