//! Operators whose watermark has run away, restored with and without a rewind of their tables.

use weir_core::EventTime;
use weir_graph::PlannedOperator;
use weir_graph::descriptor::NEWEST_ROWS;
use weir_graph::plan::PlannedRole;
use weir_operators::rewind::Rewind;
use weir_testkit::{Runner, context};

use crate::support::planned;

/// Between the true times of the scripts and the wrong ones.
const LATEST: EventTime = EventTime(1_000_000_000);

/// The key `a` has a row from the future, and then `b` has one while the watermark is there.
const RUNAWAY: &str =
    "rows a 1 10 | b 1 10\nwm 10\nrows a 1 9000000\nwm 9000000\nrows b 1 11\nrows a 1 9000001\nwm 9000001";
const AFTERWARDS: &str = "rows a 2 20 | b 2 20\nwm 20\nrows a 1 40\nwm 40\nrows a 2 41 | b 2 41\nwm 50";

/// The operator `step` of a job with these settings, behind the streams `timed` and `versions`.
fn step(settings: &str) -> PlannedOperator {
    let versions = match settings.contains("versions") {
        true => {
            "- {uid: rates, kind: rows, endless: true, columns: 'rk STRING, rate BIGINT, rt TIMESTAMP'}
- {uid: versions, kind: watermark, input: rates, column: rt, max_out_of_orderness: 0 s}"
        }
        false => "",
    };
    let job = format!(
        "name: job
operators:
- {{uid: read, kind: rows, endless: true, columns: 'k STRING, v BIGINT, t TIMESTAMP'}}
- {{uid: timed, kind: watermark, input: read, column: t, max_out_of_orderness: 0 s}}
- {{uid: rest, kind: rest, input: timed}}
{versions}
- {{uid: step, {settings}}}
- {{uid: out, kind: out, input: step}}"
    );
    let plan = planned(&job).expect("the job is right");
    let mut operators = plan.operators_in(PlannedRole::Operator);
    operators.find(|operator| operator.uid.as_str() == "step").expect("it was planned").clone()
}

fn runner(step: &PlannedOperator) -> Runner {
    let (context, clock) = context(step.inputs.clone(), step.output.clone());
    let operator = weir_operators::create(step, context.clone()).expect("it was planned");
    Runner::new(operator, &context, clock)
}

/// The operator after a restore without a watermark.
fn restored(step: &PlannedOperator, script: &str, is_rewound: bool) -> Runner {
    let mut before = runner(step);
    before.run(script);
    let mut tables = before.snapshot();
    if is_rewound {
        let rewind = Rewind::new(step, LATEST);
        tables.iter_mut().for_each(|table| rewind.apply(table).expect("the columns hold times"));
    }
    let mut after = runner(step);
    after.restore(tables, EventTime::MIN).expect("the tables fit");
    after
}

#[test]
fn repaired_operators_give_the_rows_of_new_ones() {
    let fences = "[{id: all, geometry: 'POLYGON ((0.5 0.5, 1.5 0.5, 1.5 1.5, 0.5 1.5, 0.5 0.5))'}]";
    let geofence = format!("kind: geofence, key: [k], lat: v, lon: v, fences: {fences}");
    let only_future = "rows a 1 9000000\nwm 9000000";
    for (settings, runaway) in [
        ("kind: over, partition: [k], calls: [{call: 'sum(v) AS s', range: 5 s}]", RUNAWAY),
        ("kind: over, partition: [k], emit: on_arrival, calls: [{call: 'sum(v) AS s', range: 5 s}]", RUNAWAY),
        ("kind: last_by_key, key: [k], state_ttl: 5 s", RUNAWAY),
        ("kind: first_by_key, key: [k], state_ttl: 5 s", RUNAWAY),
        ("kind: first_by_key, key: [k], state_ttl: 5 s, processing_time: true", RUNAWAY),
        (
            "kind: pattern, partition: [k], pattern: A B, within: 5 s, define: {A: A.v = 1, B: B.v = 2}, \
             measures: [A.t AS began]",
            RUNAWAY,
        ),
        (
            "kind: rules, partition: [k], rules: [{id: r, pattern: A B, within: 5 s, \
             define: {A: v = 1, B: v = 2}, action: block}]",
            RUNAWAY,
        ),
        (
            "kind: rules, partition: [k], history: 5 s, rules: [{id: r, when: s > 0, \
             aggregates: [{call: sum(v) AS s, window: 5 s}]}]",
            RUNAWAY,
        ),
        (&geofence, only_future),
    ] {
        let step = step(&format!("input: timed, {settings}"));
        let expected = runner(&step).run(AFTERWARDS);
        assert_eq!(restored(&step, runaway, true).run(AFTERWARDS), expected, "{settings}");
        assert_ne!(restored(&step, runaway, false).run(AFTERWARDS), expected, "{settings}");
    }
}

/// The lines of a transcript with rows of the main output.
fn main_rows(transcript: &str) -> Vec<&str> {
    let rows = transcript.lines().filter_map(|line| line.trim().strip_prefix("main "));
    rows.filter(|row| !row.starts_with('(')).collect()
}

#[test]
fn unbounded_totals_stay_and_win_against_their_older_version() {
    let calls = "[{call: 'sum(v) AS total', range: unbounded}, {call: 'sum(v) AS recent', range: 5 s}, \
                 {call: 'dense_rank() AS times'}]";
    let step = step(&format!("kind: over, input: timed, partition: [k], calls: {calls}"));
    let mut after = restored(&step, RUNAWAY, true);
    // As when the key has been on disk since its first row.
    let mut earlier = runner(&step);
    earlier.run("rows a 1 10\nwm 10");
    let mut older = earlier.snapshot();
    // Their metadata would say that they come from memory, where a key has one version.
    older.iter_mut().flat_map(|table| &mut table.batches).for_each(|rows| rows.schema_metadata_mut().clear());
    after.restore(older, EventTime::MIN).expect("the tables fit");
    let transcript = after.run("rows a 2 20 | a 4 21 | a 8 40\nwm 50");
    assert_eq!(main_rows(&transcript), ["a 2 20 5 2 4", "a 4 21 9 6 5", "a 8 40 17 8 6"]);
}

#[test]
fn rows_from_the_future_join_an_unbounded_frame_that_ends_before_the_row_and_leave_a_bounded_one() {
    let calls = "[{call: 'sum(v) AS total', range: [unbounded, -2 s]}, \
                 {call: 'sum(v) AS recent', range: [-30 s, -2 s]}]";
    let step = step(&format!("kind: over, input: timed, partition: [k], calls: {calls}"));
    let mut after = restored(&step, "rows a 1 10 | a 100 9000000\nwm 9000000", true);
    let transcript = after.run("rows a 2 20 | a 4 21 | a 8 22\nwm 50");
    assert_eq!(main_rows(&transcript), ["a 2 20 101 -", "a 4 21 101 -", "a 8 22 103 2"]);
}

#[test]
fn distinct_values_of_an_unbounded_range_are_found_again_after_a_rewind() {
    let calls = "[{call: 'count(DISTINCT v) AS n', range: unbounded}]";
    let step = step(&format!("kind: over, input: timed, partition: [k], calls: {calls}"));
    let mut after = restored(&step, "rows a 1 9000000\nwm 9000000", true);
    let transcript = after.run("rows a 2 20 | a 2 21 | a 1 22 | a 3 23\nwm 50");
    assert_eq!(main_rows(&transcript), ["a 2 20 2", "a 2 21 2", "a 1 22 2", "a 3 23 3"]);
}

#[test]
fn pinned_key_is_updated_by_its_next_row_and_other_keys_keep_their_time() {
    for order in ["", ", order_by: [t, v]"] {
        let step = step(&format!("kind: last_by_key, input: timed, key: [k]{order}"));
        let next = |is_rewound| restored(&step, RUNAWAY, is_rewound).run("rows a 2 20 | b 2 5");
        assert_eq!(main_rows(&next(true)), ["+U a 2 20"]);
        assert_eq!(main_rows(&next(false)), [""; 0]);
    }
}

#[test]
fn future_row_that_is_kept_for_a_sink_is_forgotten() {
    let deduplication = step("kind: last_by_key, input: timed, key: [k]");
    let output = deduplication.inputs[0].clone();
    let step = PlannedOperator { kind: NEWEST_ROWS.to_owned(), output, ..deduplication };
    let kept_keys = |is_rewound| {
        let tables = restored(&step, RUNAWAY, is_rewound).snapshot();
        let kept = tables.iter().filter(|table| table.name == "rows");
        kept.flat_map(|table| &table.batches).map(|rows| rows.num_rows()).sum::<usize>()
    };
    assert_eq!([kept_keys(false), kept_keys(true)], [2, 1]);
}

#[test]
fn temporal_join_keeps_its_versions_and_takes_rows_again() {
    let step = step("kind: temporal_join, inputs: [timed, versions], left_key: [k], right_key: [rk]");
    let next = |is_rewound| restored(&step, "rows@1 a 7 1\nwm 9000000", is_rewound).run("rows a 2 20\nwm 50");
    assert_eq!(main_rows(&next(true)), ["a 2 20 a 7 1"]);
    assert_eq!(main_rows(&next(false)), [""; 0]);
}

#[test]
fn split_that_ran_away_unseen_is_forgotten_by_a_guard() {
    let watermarks = |guard: &str| {
        let watermark = "kind: watermark, input: read, column: t, max_out_of_orderness: 0 s, \
                         max_clock_lead: unbounded";
        let mut before = runner(&step(watermark));
        before.run("split add 0\nsplit add 1\nrows#0 a 1 10\nrows#1 b 1 4000000000");
        let mut after = runner(&step(&format!("{watermark}{guard}")));
        after.restore(before.snapshot(), EventTime::MIN).expect("the tables fit");
        let transcript = after.run("split add 0\nsplit add 1\nrows#1 b 1 20\nrows#0 a 1 30");
        transcript.lines().last().map(|line| line.trim().to_owned())
    };
    assert_eq!(watermarks(", max_future_skew: 1 min").as_deref(), Some("wm 19.999999"));
    assert_eq!(watermarks("").as_deref(), Some("wm 29.999999"));
}
