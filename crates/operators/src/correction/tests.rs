//! Tests of corrections: scripts, the planner's refusals, and cut runs. [`sorted`] has the property that
//! they exist for.

mod sorted;

use expect_test::expect;
use proptest::prelude::*;
use weir_core::EventTime;
use weir_graph::state_change::short_lifetimes;
use weir_graph::{JobPlan, PlannedOperator};
use weir_testkit::{Runner, cases, context};

use crate::cut_runs::runs;
use crate::rewind::Rewind;
use crate::updating_runs::support::{TestCatalog, planned};
use crate::updating_runs::{
    APPENDING, check_cut, operator, print_appending, refused_changes, runner, transcript,
};

const STEPS: &str =
    "kind: over, partition: [k], calls: [{call: 'lag(v) AS before'}], allowed_lateness: 100 s";
const POSITIONS: &str = "k STRING, v BIGINT, lat DOUBLE, lon DOUBLE, t TIMESTAMP*";

/// A job whose steps follow each other. They are named `step0`, `step1`, and so on.
fn chain(steps: &[impl AsRef<str>]) -> Result<JobPlan, String> {
    let mut text = format!("name: j\noperators:\n- {{uid: in, kind: rows, columns: '{POSITIONS}'}}\n");
    let mut input = "in".to_owned();
    for (index, step) in steps.iter().enumerate() {
        text += &format!("- {{uid: step{index}, input: {input}, {}}}\n", step.as_ref());
        input = format!("step{index}");
    }
    planned(&format!("{text}- {{uid: out, kind: out, input: {input}}}"))
}

fn step_of(plan: &JobPlan, uid: &str) -> PlannedOperator {
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.find(|operator| operator.uid.as_str() == uid).expect("it is in the job").clone()
}

/// The rows and watermarks that an operator emits for a script.
fn emitted(runner: &mut Runner, script: &str) -> String {
    let transcript = runner.run(script);
    let is_output = |line: &&str| !line.starts_with('>') && !line.contains('(');
    transcript.lines().filter(is_output).map(|line| format!("{}\n", line.trim())).collect()
}

#[test]
fn late_row_corrects_the_results_after_it_and_one_beyond_the_lateness_is_late() {
    let script = "rows a 1 110 | a 3 130 | a 4 140 | b 9 125
                  wm 150
                  rows a 2 120 | a 0 50";
    expect![[r#"
        > rows a 1 110 | a 3 130 | a 4 140 | b 9 125
        > wm 150
          main (k v t* before)
          main +I a 1 110 -
          main +I b 9 125 -
          main +I a 3 130 1
          main +I a 4 140 3
          wm 150
        > rows a 2 120 | a 0 50
          late (k v t*)
          late a 0 50
          main +I a 2 120 1
          main -U a 3 130 1
          main +U a 3 130 2
    "#]]
    .assert_eq(&transcript(APPENDING, STEPS, script));
}

#[test]
fn sessions_that_a_correction_joins_are_both_retracted() {
    let sessions =
        "kind: window, key: [k], window: {type: session, gap: 10 s}, aggregates: ['count(*) AS n']";
    let plan = chain(&[STEPS, sessions]).expect("it is valid");
    let script = "rows a 1 0 0 10 - 0 | a 3 0 0 30 1 0
                  wm 50
                  rows a 2 0 0 20 1 0";
    expect![[r#"
        main +I a 10 20 19.999999 1
        main +I a 30 40 39.999999 1
        wm 50
        main -D a 30 40 39.999999 1
        main -U a 10 20 19.999999 1
        main +U a 10 40 39.999999 3
    "#]]
    .assert_eq(&emitted(&mut runner(&step_of(&plan, "step1"), 100), script));
}

#[test]
fn bad_record_is_reported_once_however_often_its_key_runs() {
    let divides = "kind: over, partition: [k], calls: [{call: 'sum(10 / v) AS s', rows: 1}], \
                   allowed_lateness: 100 s";
    let mut running = runner(&operator(APPENDING, divides), 100);
    let found = running.run("rows a 0 20 | a 1 30\nwm 50\nrows a 2 10\nrows a 0 5\nrows a 5 1");
    assert_eq!(found.matches("bad-record").count(), 2, "{found}");
}

#[test]
fn past_of_idle_keys_is_forgotten_with_the_lateness() {
    let ranged = "kind: over, partition: [k], calls: [{call: 'count(*) AS n', range: 5 s}], \
                  allowed_lateness: 100 s";
    let mut running = runner(&operator(APPENDING, ranged), 100);
    let stored_rows = |running: &mut Runner| -> usize {
        let tables = running.snapshot();
        tables.iter().filter(|table| table.name.starts_with("history")).map(|table| table.num_rows()).sum()
    };
    for time in 0..20 {
        running.run(&format!("rows a 1 {time} | b 1 {time}\nwm {time}"));
    }
    running.run("wm 60");
    assert!(stored_rows(&mut running) > 2, "there are sealed blocks besides the two heads");
    running.run("wm 160");
    assert_eq!(stored_rows(&mut running), 0);
}

#[test]
fn spill_writes_open_blocks_before_heads_and_late_rows_find_them() {
    let mut running = runner(&operator(APPENDING, STEPS), 100);
    for time in 1..=10 {
        running.run(&format!("rows a {time} {0}\nwm {0}", 2 * time));
        running.operator().spill().expect("the store is there");
    }
    let tables = running.snapshot();
    let blocks = tables.iter().find(|table| table.name == "history-blocks").expect("it is a table");
    assert_eq!(blocks.num_rows(), 10, "each row has a block of its own");
    expect![[r#"
        main +I a 0 3 1
        main -U a 2 4 1
        main +U a 2 4 0
    "#]]
    .assert_eq(&emitted(&mut running, "rows a 0 3"));
}

#[test]
fn key_keeps_its_state_and_begins_a_new_past_when_time_goes_back() {
    let planned = operator(APPENDING, STEPS);
    let mut before = runner(&planned, 100);
    before.run("rows a 1 10 | a 2 20\nwm 500\nwm max\nend");
    let mut after = runner(&planned, 100);
    after.restore(before.snapshot(), EventTime::MIN).expect("it is the same operator");
    expect![[r#"
        main +I a 4 40 2
        wm 50
        main +I a 3 30 2
        main -U a 4 40 2
        main +U a 4 40 3
    "#]]
    .assert_eq(&emitted(&mut after, "rows a 4 40\nwm 50\nrows a 3 30"));
}

#[test]
fn first_results_leave_once_and_final_ones_after_the_lateness() {
    // The result at 30 changes, the one at 20 appears late, and the one at 10 goes and comes back.
    let script = "rows a 1 0 0 10 - 0 | a 3 0 0 30 1 0
                  wm 50
                  rows a 2 0 0 20 1 0 | a 3 0 0 30 1 1 | a 3 0 0 30 2 2 | a 1 0 0 10 - 3
                  rows a 1 0 0 10 7 0
                  wm 125
                  wm max";
    let results = ["first", "final"].map(|results| {
        let plan = chain(&[STEPS, &format!("kind: append_only, results: {results}")]).expect("it is valid");
        format!("{results}:\n{}", emitted(&mut runner(&step_of(&plan, "step1"), 100), script))
    });
    expect![[r#"
        first:
        main a 1 0.0 0.0 10 -
        main a 3 0.0 0.0 30 1
        wm 50
        main a 2 0.0 0.0 20 1
        wm 125
        wm max
        final:
        wm -50
        main a 1 0.0 0.0 10 7
        main a 2 0.0 0.0 20 1
        wm 25
        main a 3 0.0 0.0 30 2
        wm max
    "#]]
    .assert_eq(&results.concat());
}

#[test]
fn steps_that_cannot_be_corrected_are_refused_by_name() {
    let without_key = "kind: project, columns: [before, t]";
    let wrong: [&[&str]; 7] = [
        &["kind: over, emit: on_arrival, calls: [{call: 'lag(v) AS p'}], allowed_lateness: 1 h"],
        &["kind: first_by_key, key: [k], processing_time: true, allowed_lateness: 1 h"],
        &["kind: pattern, pattern: A, measures: [A.v], emit_early: true, allowed_lateness: 1 h"],
        &[STEPS, "kind: absence, key: [k], timeout: 1 min"],
        &[STEPS, without_key, "kind: append_only, results: first"],
        &[STEPS, "kind: project, columns: [k]", "kind: append_only, results: final"],
        &["kind: group_aggregate, key: [k], aggregates: ['count(*) AS n']", "kind: append_only"],
    ];
    expect![[r#"
        operator 'step0', allowed_lateness: needs 'emit: final': otherwise no row is late
        operator 'step0', allowed_lateness: cannot be given with 'processing_time', by which the first row to arrive counts
        operator 'step0', allowed_lateness: cannot be given with 'emit_early'; leave one of them out
        operator 'step1', inputs: 'step0' updates its rows, and this operator takes only streams that never do: let it read the stream before last_by_key, or, behind a step with allowed_lateness, an append_only with 'results: final'
        operator 'step2', inputs: cannot tell the results apart, because a project before it has dropped the key column 'k': keep the key columns, or name in 'key' the columns that all versions of a result share
        operator 'step2', inputs: needs the event time of the results: keep that column in every project before it; a pattern has one if a measure is match_rowtime()
        operator 'step1', results: is missing: 'first' emits each result when it appears, and 'final' when the allowed lateness has passed
        operator 'step1', inputs: 'step0' updates its rows, and this operator takes only streams that never do: besides these, it takes only the results of steps with allowed_lateness
    "#]].assert_eq(&wrong.map(|steps| chain(steps).expect_err("it is wrong")).concat());
    let final_results = "kind: append_only, results: final";
    chain(&[STEPS, final_results, "kind: absence, key: [k], timeout: 1 min"]).expect("the advice is right");
    chain(&[STEPS, without_key, final_results]).expect("final results need no key");
}

#[test]
fn changelog_is_bounded_by_the_lateness_only_before_a_step_that_takes_corrections() {
    let window = "kind: window, key: [k], window: {type: tumble, size: 1 s}, aggregates: ['count(*) AS v'], \
                  allowed_lateness: 1 s";
    for (reader, ttl) in [(STEPS, Some("2000000 us")), ("kind: group_aggregate, key: [v]", None)] {
        let plan = chain(&[window, reader]).expect("it is valid");
        let changelog = step_of(&plan, "step0~changelog");
        assert_eq!(changelog.settings.get("state_ttl").and_then(|ttl| ttl.as_text()), ttl);
        assert_eq!(short_lifetimes(&plan, &TestCatalog), []);
    }
}

#[test]
fn session_that_grows_comes_first_once() {
    let sessions = "kind: window, key: [k], window: {type: session, gap: 10 s}, allowed_lateness: 100 s";
    let plan = chain(&[sessions, "kind: append_only, results: first"]).expect("it is valid");
    let script = "rows a 10 20 19 0\nrows a 10 20 19 3\nrows a 10 25 24 0 | a 40 50 49 0";
    let found = emitted(&mut runner(&step_of(&plan, "step1"), 100), script);
    assert_eq!(found, "main a 10 20 19\nmain a 40 50 49\n");
}

#[test]
fn rewind_frees_the_key_with_a_future_time_and_keeps_the_others() {
    let counts = "kind: over, partition: [k], allowed_lateness: 100 s, \
                  calls: [{call: 'count(*) AS recent', range: 5 s}, \
                  {call: 'count(*) AS ever', rows: unbounded}]";
    let planned = operator(APPENDING, counts);
    let mut before = runner(&planned, 100);
    before.run("rows a 1 10 | b 1 10 | a 1 9000\nwm 9000");
    let mut tables = before.snapshot();
    let rewind = Rewind::new(&planned, EventTime(100_000_000));
    tables.iter_mut().for_each(|table| rewind.apply(table).expect("it has times"));
    let mut after = runner(&planned, 100);
    after.restore(tables, EventTime::MIN).expect("it is the same operator");
    let found = emitted(&mut after, "rows a 1 20 | b 1 30 | a 1 40\nwm 50");
    assert_eq!(found, "main +I a 1 20 1 3\nmain +I b 1 30 1 2\nmain +I a 1 40 1 4\nwm 50\n");
}

#[test]
fn position_without_a_fix_is_counted_once_however_often_its_key_runs() {
    let visits = "kind: geofence, key: [k], allowed_lateness: 100 s, \
                  fences: [{id: a, geometry: 'POLYGON ((10 48, 11 48, 11 49, 10 48))'}]";
    let planned = operator(POSITIONS, visits);
    let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
    let geofence = crate::create(&planned, context.clone()).expect("it was planned");
    Runner::new(geofence, &context, clock)
        .run("rows a 1 0 0 40\nwm 50\nrows a 1 48 10 10\nrows a 1 0 0 20\nrows a 1 48 10 30");
    let gauges = context.gauges.all();
    assert_eq!(gauges.into_iter().map(|(_, count)| count).collect::<Vec<_>>(), [2.0]);
}

#[test]
fn past_is_restored_only_with_the_same_lateness_and_columns() {
    let refused = |columns: &str, settings: &str| refused_changes((APPENDING, STEPS), (columns, settings));
    assert_eq!(refused(APPENDING, STEPS), [""; 0]);
    assert_eq!(refused(APPENDING, &STEPS.replace("100 s", "0 s")), ["allowed_lateness"]);
    let wider = format!("{APPENDING}, more INT");
    assert_eq!(refused(&wider, STEPS), [""]);
    let mut old = runner(&operator(APPENDING, STEPS), 100);
    let error = runner(&operator(&wider, STEPS), 100).restore(old.snapshot(), EventTime::MIN);
    assert!(error.expect_err("the types differ").to_string().contains("keeps a past with the types"));
}

proptest! {
    #![proptest_config(cases(60))]

    /// Among the cuts are spills, slow checkpoints, and restores from files and layers.
    #[test]
    fn cut_runs_emit_the_same_changes(run in runs(1, print_appending), kind in 0usize..3) {
        let settings = [
            "kind: over, partition: [k], calls: [{call: 'sum(v) AS s', range: 20 us}]",
            "kind: first_by_key, key: [k], state_ttl: 10 us",
            "kind: pattern, partition: [k], pattern: A B, within: 30 us, define: {B: B.v > A.v}, \
             measures: ['match_rowtime() AS at']",
        ];
        check_cut(APPENDING, &format!("{}, allowed_lateness: 40 us", settings[kind]), &run);
    }
}
