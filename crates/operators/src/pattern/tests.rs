//! Tests of `pattern.rs`: scripts here, and random patterns against backtracking in `model`.

mod model;

use std::sync::Arc;

use arrow_schema::{Schema, SchemaRef};
use expect_test::{Expect, expect};
use weir_core::{Batch, EventTime, Settings, Value};
use weir_expr::Expression;
use weir_graph::pattern::Pattern;
use weir_graph::pattern::navigation::Formulas;
use weir_operator_api::{OperatorContext, OperatorError, Progress};
use weir_testkit::restore_check::restore_native;
use weir_testkit::{Recorder, Runner, context, read_rows, schema};

use super::operator_of;
use super::program::Program;
use crate::cut_runs::{KeyedCase, rows_of_keys};

const INPUT: &str = "k STRING, v BIGINT, t TIMESTAMP*";

/// A compiled pattern with its schemas.
struct Case {
    program: Arc<Program>,
    input: SchemaRef,
    output: SchemaRef,
}

/// Reads lines of `setting: value`. `define.A` and `subsets.U` are entries of maps; lists have semicolons.
fn pattern_of(text: &str) -> Pattern {
    let mut fields = std::collections::BTreeMap::from([("partition".to_owned(), Value::from("k"))]);
    for (name, value) in text.lines().filter_map(|line| line.trim().split_once(':')) {
        let items = || value.split(';').filter(|item| !item.is_empty()).map(|item| item.trim().into());
        let is_list = ["measures", "subsets", "partition"].iter().any(|list| name.starts_with(list));
        let value = if is_list { Value::List(items().collect()) } else { value.trim().into() };
        let Some((map, name)) = name.split_once('.') else {
            fields.insert(name.to_owned(), value);
            continue;
        };
        if let Value::Map(map) = fields.entry(map.to_owned()).or_insert(Value::Map(Default::default())) {
            map.insert(name.to_owned(), value);
        }
    }
    let settings = Settings::new("op", &fields);
    let pattern = Pattern::read(&settings);
    assert_eq!(settings.finish(), [], "{text}");
    pattern
}

fn formulas_of(pattern: &Pattern, input: &Schema) -> Result<Formulas, Vec<(String, String)>> {
    Formulas::new(pattern, input, &|sql, schema| {
        let expression = Expression::compile(sql, &Arc::new(schema.clone()));
        expression.map(|expression| expression.data_type().clone()).map_err(|error| error.to_string())
    })
}

impl Case {
    fn new(input: &str, settings: &str) -> Case {
        let (input, pattern) = (schema(input), pattern_of(settings));
        let formulas = formulas_of(&pattern, &input).expect("the expressions are right");
        let output = formulas.output_schema(&pattern, &input).expect("the names differ");
        Case {
            program: Arc::new(Program::new(&pattern, &input, &Default::default()).expect("it was checked")),
            input,
            output,
        }
    }

    fn runner(&self, batch_rows: usize) -> Runner {
        let (context, clock) = context(vec![self.input.clone()], self.output.clone());
        let context = OperatorContext { batch_rows, ..context };
        Runner::new(operator_of(&self.program, &context).expect("it was checked"), &context, clock)
    }

    fn with_cuts(&self, check: impl FnOnce(&KeyedCase<'_>)) {
        let keys = vec![(0..self.program.pattern.partition.len()).collect()];
        let make = |context: &OperatorContext| operator_of(&self.program, context);
        check(&KeyedCase {
            inputs: vec![self.input.clone()],
            output: self.output.clone(),
            keys,
            make: &make,
        });
    }

    /// The error that these rows end in.
    fn error(&self, rows: &str) -> Option<OperatorError> {
        let (mut runner, mut out) = (self.runner(100), Recorder::expecting(self.output.clone()));
        runner.batch(0, Batch::new(read_rows(&self.input, rows), 0));
        let mut progress = runner.operator().on_watermark(EventTime(1_000_000_000), &mut out);
        while matches!(progress, Ok(Progress::More)) {
            progress = runner.operator().resume(&mut out);
        }
        progress.err()
    }
}

fn run(runner: &mut Runner, script: &str) -> String {
    runner.run(script).replace("  (more)\n", "")
}

fn check(settings: &str, script: &str, expected: Expect) {
    expected.assert_eq(&run(&mut Case::new(INPUT, settings).runner(100), script));
}

const CARD_TESTING: &str = "pattern: S{2,} B
    within: 10 s
    define.S: S.v < 2
    define.B: B.v > 500
    measures: FIRST(S.t) AS since; count(S.*) AS smalls; B.v; match_rowtime() AS at";

#[test]
fn rows_are_matched_in_the_order_of_event_time_and_within_excludes_its_end() {
    check(
        CARD_TESTING,
        "rows a 600 4 | a 1 1 | b 1 1 | b 1 2 | b 700 11 | a 0 3\nwm 3\nrows a 1 2 | a 1 3.5\nwm 4\nwm max",
        expect![[r#"
            > rows a 600 4 | a 1 1 | b 1 1 | b 1 2 | b 700 11 | a 0 3
            > wm 3
              wm 3
            > rows a 1 2 | a 1 3.5
              late (k v t*)
              late a 1 2
            > wm 4
              main (k since smalls v at*)
              main a 1 3 600 4
              wm 4
            > wm max
              wm max
        "#]],
    );
}

#[test]
fn key_outlasts_any_pause_unless_it_has_a_ttl() {
    let settings = "pattern: A B+\ndefine.A: v = 1\ndefine.B: v = 2\nmeasures: match_rowtime() AS at";
    // The pause is 45 days, and the match is open until the input ends.
    let script = "rows a 1 1\nwm 3000000\nrows a 2 3888001\nwm max";
    let found = run(&mut Case::new(INPUT, settings).runner(100), script);
    assert!(found.contains("main a 3888001\n"), "{found}");
    Case::new(INPUT, settings).with_cuts(|cuts| cuts.check_everywhere(script));
    let found = run(&mut Case::new(INPUT, &format!("{settings}\nstate_ttl: 30 d")).runner(100), script);
    assert!(!found.contains("main"), "{found}");
}

#[test]
fn greedy_gives_back_by_the_standard_and_never_in_flink() {
    let matches = |pattern: &str, preference: &str| {
        let settings = format!(
            "pattern: {pattern}\npreference: {preference}\ndefine.A: v = 0\ndefine.B: v BETWEEN 1 AND 2
            define.C: v >= 2\nmeasures: count(*) AS n"
        );
        let script = "rows a 0 1 | a 1 2 | a 2 3 | a 0 4 | a 2 5 | a 3 6\nwm max";
        let transcript = run(&mut Case::new(INPUT, &settings).runner(100), script);
        transcript.lines().filter_map(|line| line.strip_prefix("  main a ")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!([matches("A B* C", "standard"), matches("A B* C", "flink")], ["3 3", "3"]);
    assert_eq!([matches("A B C?", "standard"), matches("A B C?", "flink")], ["3 3", "2 2"]);
}

#[test]
fn absence_is_a_timeout_also_of_a_key_on_disk() {
    let settings = "pattern: Order Paid\nwithin: 5 s\nemit_timeout: true\ndefine.Order: v = 1
        define.Paid: v = 2\nmeasures: Order.t AS ordered; Paid.t AS paid; match_rowtime() AS at";
    let script = "rows a 1 1 | b 1 2 | b 2 3 | c 1 3 | c 7 4\nwm 4\nwm 5.9\nwm 6\nwm max";
    check(
        settings,
        script,
        expect![[r#"
        > rows a 1 1 | b 1 2 | b 2 3 | c 1 3 | c 7 4
        > wm 4
          main (k ordered paid at* is_timeout)
          main b 2 3 3 false
          wm 4
        > wm 5.9
          wm 5.9
        > wm 6
          main a 1 - 6 true
          wm 6
        > wm max
          wm max
    "#]],
    );
    Case::new(INPUT, settings).with_cuts(|cuts| cuts.check_everywhere(script));
}

#[test]
fn collect_has_the_values_of_a_variable_so_far_or_in_the_end() {
    let settings = "pattern: A B+ C
        define.A: v = 0
        define.C: v > 5
        rows: all
        measures: collect(B.v) AS so_far; FINAL collect(CAST(v AS STRING)) AS whole";
    check(
        settings,
        "rows a 0 1 | a 2 2 | a - 3 | a 3 4 | a 9 5\nwm max",
        expect![[r#"
        > rows a 0 1 | a 2 2 | a - 3 | a 3 4 | a 9 5
        > wm max
          main (k v t so_far whole)
          main a 0 1 - [0, 2, 3, 9]
          main a 2 2 [2] [0, 2, 3, 9]
          main a - 3 [2] [0, 2, 3, 9]
          main a 3 4 [2, 3] [0, 2, 3, 9]
          main a 9 5 [2, 3] [0, 2, 3, 9]
          wm max
    "#]],
    );
}

#[test]
fn provisional_match_is_withdrawn_or_confirmed() {
    check(
        &format!("{CARD_TESTING}\nemit_early: true"),
        "rows a 1 1 | a 1 3 | a 600 5 | b 1 1 | b 1 3 | b 600 5\nrows a 50 4 | b 1 2\nwm 5\nwm max",
        expect![[r#"
            > rows a 1 1 | a 1 3 | a 600 5 | b 1 1 | b 1 3 | b 600 5
              main (k since smalls v at match_id is_final)
              main +I b 1 2 600 5 575a0b1c44d8843f-1000000-0 false
              main +I a 1 2 600 5 e6c632b61e964e1f-1000000-0 false
            > rows a 50 4 | b 1 2
              main +U b 1 3 600 5 575a0b1c44d8843f-1000000-0 false
              main -D a - - - - e6c632b61e964e1f-1000000-0 false
            > wm 5
              main +U b 1 3 600 5 575a0b1c44d8843f-1000000-0 true
              wm 5
            > wm max
              wm max
        "#]],
    );
}

#[test]
fn all_rows_have_running_and_final_measures_of_any_type() {
    let settings = "pattern: A {- B -} C+\nrows: all\norder_by: s DESC\npartition:\nsubsets.U: A; C
        define.B: s < A.s\ndefine.C: max(C.s) < 'x'
        measures: classifier() AS c; avg(U.x) AS mean; FINAL min(s) AS least; count(DISTINCT s) AS kinds; \
                  FINAL LAST(A.r.f) AS f; sum(d * 2) AS twice";
    let case = Case::new("s STRING, x FLOAT, d DECIMAL(5,2), r ROW<f INT>, t TIMESTAMP*", settings);
    let script =
        "rows b 1 1.5 - 1 | m 2.5 1.25 {\"f\": 7} 1 | b - - - 2\nwm 2\nrows a 0.5 2 - 3 | z 1 1 - 4\nwm max";
    expect![[r#"
        > rows b 1 1.5 - 1 | m 2.5 1.25 {"f": 7} 1 | b - - - 2
        > wm 2
          wm 2
        > rows a 0.5 2 - 3 | z 1 1 - 4
        > wm max
          main (s x d r t c mean least kinds f twice)
          main m 2.5 1.25 {f: 7} 1 A 2.5 a 1 7 2.50
          main b - - - 2 C 2.5 a 2 7 5.50
          main a 0.5 2.00 - 3 C 1.5 a 3 7 9.50
          wm max
    "#]]
    .assert_eq(&run(&mut case.runner(100), script));
    case.with_cuts(|cuts| cuts.check_everywhere(script));
}

#[test]
fn failing_condition_is_reported_and_counts_as_false() {
    check(
        "pattern: A B\ndefine.A: 10 / v > 0\ndefine.B: A.v / (v - 5) < 9\nmeasures: B.v; 1 / (B.v - 7) AS q",
        "rows a 0 1 | a 1 2 | a 5 3 | a 6 4 | a 1 5 | a 7 6\nwm max",
        expect![[r#"
            > rows a 0 1 | a 1 2 | a 5 3 | a 6 4 | a 1 5 | a 7 6
            > wm max
              main (k v q)
              main a 6 -1
              bad bad-record-expression: division by zero <- {"k":"a","v":0,"t":"1970-01-01T00:00:01Z"}
              bad bad-record-expression: division by zero <- {"A.v":1,"v":5}
              bad bad-record-expression: division by zero <- {"B.v":7}
              wm max
        "#]],
    );
}

#[test]
fn long_loop_reports_only_failures_that_it_meets() {
    let settings = "pattern: A B* C\ndefine.A: v = 9\ndefine.B: 10 / (v + A.v) > 0\ndefine.C: v > 9
        measures: count(*) AS n; sum(v * 461168601842738790) AS sum";
    let rows = |key: &str, values: &[i64]| {
        values.iter().zip(1..).map(|(value, time)| format!("{key} {value} {time} | ")).collect::<String>()
    };
    let (guessed, too_large) = (rows("a", &[9, 0, 0, 0, 0, 0, 0, 10, -9, -9]), rows("b", &[9, 1, 1, 10]));
    let transcript =
        run(&mut Case::new(INPUT, settings).runner(100), &format!("rows {guessed}{too_large}\nwm max"));
    assert!(transcript.contains("main a 8 ") && !transcript.contains("main b"), "{transcript}");
    assert!(transcript.contains("does not fit its type") && !transcript.contains("by zero"), "{transcript}");
}

#[test]
fn rows_of_a_finished_match_do_not_come_back_from_disk() {
    let case = Case::new(INPUT, CARD_TESTING);
    let (mut before, mut after) = (case.runner(100), case.runner(100));
    before.run("rows a 1 1 | a 1 2\nwm 2");
    before.operator().spill().expect("the store is there");
    assert!(before.run("rows a 600 3\nwm 3").contains("main a 1 2 600 3"));
    let mut tables = before.snapshot();
    tables.iter_mut().for_each(|table| table.batches.reverse());
    after.restore(tables, EventTime(3_000_000)).expect("the state fits");
    assert!(!after.run("rows a 700 4\nwm max").contains("main"));
}

/// The row on disk is older than the match, and what said so was forgotten when both had expired.
#[test]
fn finished_match_does_not_come_back_with_the_watermark_of_a_slower_subtask() {
    let case = Case::new(INPUT, CARD_TESTING);
    let (mut before, mut after) = (case.runner(100), case.runner(100));
    // Young keys keep the files of the old one alive.
    let young: String = (0..20).map(|key| format!(" | k{key} 1 8 | k{key} 1 8")).collect();
    before.run(&format!("rows a 1 1 | a 1 2{young}\nwm 8"));
    before.operator().spill().expect("the store is there");
    assert!(before.run("rows a 600 9\nwm 9\nwm 13\nwm 14").contains("main a 1 2 600 9"));
    after.restore(before.snapshot(), EventTime(9_000_000)).expect("the state fits");
    let found = after.run("rows a 700 10 | k0 700 15\nwm max");
    assert!(!found.contains("main a") && found.contains("main k0"), "{found}");
}

#[test]
fn keys_that_one_watermark_releases_spill_and_still_match_or_time_out_once() {
    let settings = "pattern: Order Paid\nwithin: 5 s\nemit_timeout: true\ndefine.Order: v = 1
        define.Paid: v = 2\nmeasures: Order.t AS ordered";
    let [free, short] = [false, true].map(|is_short| {
        let mut runner = Case::new(INPUT, settings).runner(10);
        runner.run("rows first 1 1\nwm 1");
        if is_short {
            runner.operator().spill().expect("the store is there");
        }
        runner.run(&format!("{}\n{}", rows_of_keys(0..500, "k# 1 2"), rows_of_keys(0..200, "k# 2 3")));
        assert_eq!(runner.run("wm 3").matches(" 2 false").count(), 200);
        let bytes = runner.operator().state_bytes();
        assert_eq!(runner.run("wm max").matches(" 2 true").count(), 300);
        bytes
    });
    assert!(short < free / 2, "{short} of {free} bytes");
}

#[test]
fn timeouts_on_disk_take_no_memory_and_fire_once_through_restores() {
    let settings = "pattern: Order Paid\nwithin: 5 s\nemit_timeout: true\ndefine.Order: v = 1
        define.Paid: v = 2\nmeasures: Order.t AS ordered";
    let case = Case::new(INPUT, settings);
    let [mut first, mut second, mut third] = [(); 3].map(|()| case.runner(100));
    first.run(&format!("{} | paid 1 3 | last 1 3\nwm 3", rows_of_keys(0..500, "k# 1 1")));
    let full = first.operator().state_bytes();
    first.operator().spill().expect("the store is there");
    assert!(first.operator().state_bytes() < full / 20);
    assert!(restore_native(&mut first, &mut second, EventTime(3_000_000)));
    let found = second.run("rows paid 2 4\nwm 6");
    assert_eq!([" 1 true", "paid 3 false"].map(|end| found.matches(end).count()), [500, 1]);
    assert!(second.operator().state_bytes() < full / 8, "one watermark has loaded all keys");
    assert!(restore_native(&mut second, &mut third, EventTime(6_000_000)));
    let found = third.run("wm max");
    assert!(found.contains("last 3 true") && found.matches("true").count() == 1, "{found}");
}

#[test]
fn partial_match_of_a_generation_is_finished_once() {
    let case = Case::new(INPUT, CARD_TESTING);
    let [mut first, mut second, mut third] = [(); 3].map(|()| case.runner(100));
    first.run("rows a 1 1\nwm 1\nrows a 1 2\nwm 2");
    first.operator().spill().expect("the store is there");
    assert!(restore_native(&mut first, &mut second, EventTime(2_000_000)));
    assert!(second.run("rows a 600 3\nwm 3").contains("main a 1 2 600 3"));
    third.restore(second.snapshot(), EventTime(3_000_000)).expect("the state fits");
    assert!(!third.run("rows a 700 4\nwm max").contains("main"));
}

#[test]
fn drain_ends_all_partial_matches_in_memory_and_on_disk() {
    let case = Case::new(INPUT, CARD_TESTING);
    let (mut before, mut after) = (case.runner(100), case.runner(100));
    before.run("rows a 1 1 | a 1 2\nwm 2");
    before.operator().spill().expect("the store is there");
    before.run("rows b 1 3 | b 1 4\nwm 4\nwm max");
    after.restore(before.snapshot(), EventTime::MIN).expect("the state fits");
    let found = after.run("rows a 700 5 | b 700 5\nwm max");
    assert!(!found.contains("main"), "{found}");
}

#[test]
fn changed_constants_and_measures_keep_partial_matches() {
    let mut before = Case::new(INPUT, CARD_TESTING).runner(100);
    before.run("rows a 1 1 | a 1 2\nwm 2");
    let changed =
        CARD_TESTING.replace("< 2", "< 1").replace("500", "400").replace("B.v;", "sum(v + 1) AS sum;");
    let mut after = Case::new(INPUT, &changed).runner(100);
    after.restore(before.snapshot(), EventTime(2_000_000)).expect("the state fits");
    assert!(after.run("rows a 450 3\nwm 3").contains("main a 1 2 455 3\n"));
}

#[test]
fn budgets_and_impossible_skips_fail_the_job() {
    let rows = (1..40).map(|time| format!("a {time} {time}")).collect::<Vec<_>>().join("|");
    let cases = [
        "pattern: A+ B\ndefine.B: v < 0\nmax_open_matches: 30",
        "pattern: A+ B\ndefine.B: v < 0\nmax_kept_rows: 30",
        "pattern: (A | C)+ B\ndefine.B: sum(A.v) < 0\nmax_open_matches: 100",
        "pattern: A B\nafter_match_skip: to first A",
        "pattern: A B?? C\nafter_match_skip: to B",
    ];
    let error = |settings| Case::new(INPUT, settings).error(&rows).expect("the job fails");
    let lines = cases.map(error).map(|error| format!("{}: {error}\n", error.code));
    expect![[r#"
        pattern-budget: a key has more than 30 open matches, the limit of max_open_matches
        pattern-budget: a key has more than 30 rows in open matches, the limit of max_kept_rows
        pattern-budget: a key has more than 100 open matches, the limit of max_open_matches
        pattern-skip: after a match the search is to skip to its first row, and so for ever
        pattern-skip: after a match the search is to skip to a variable that has no row in it
    "#]]
    .assert_eq(&lines.concat());
}

#[test]
fn mistakes_in_expressions_are_all_told() {
    let pattern = pattern_of(
        "pattern: A B C\ndefine.A: v + 1\ndefine.B: FINAL sum(v) > 0\ndefine.C: A.w > 0
        measures: sum(A.v + B.v) AS a; sum(PREV(v)) AS b; LAST(v, v) AS c; A.v + vv AS d; sum(k) AS e; v + 1",
    );
    let problems = formulas_of(&pattern, &schema(INPUT)).expect_err("all are wrong");
    let lines: String = problems.iter().map(|(field, reason)| format!("{field}: {reason}\n")).collect();
    expect![[r#"
        define.A: must be BOOLEAN, but 'v + 1' is BIGINT
        define.B: 'FINAL sum(v)' is only known of a whole match: it may stand in a measure only
        define.C: no column 'w'; did you mean 'k'?; there are: k, v, t
        measures: 'A.v + B.v' reads rows of several variables; use one
        measures: 'PREV(v)' cannot stand inside an aggregate or another navigation
        measures: 'LAST(v, v)' takes a value, and after it may have a number up to 1000
        measures: no column 'vv'; did you mean 'v'?; there are: k, v, t, A.v
        measures: sum needs a number, not Utf8
        measures: 'v + 1' needs a name: write AS and the name after it
    "#]]
    .assert_eq(&lines);
}

#[test]
fn keys_leave_memory_with_their_matches() {
    let mut runner = Case::new(INPUT, CARD_TESTING).runner(100);
    let mut sizes = Vec::new();
    for round in 0..20 {
        let rows: Vec<String> =
            (0..50).map(|key| format!("k{round}-{key} {} {}", key % 3, round * 20)).collect();
        runner.run(&format!("rows {}\nwm {}", rows.join("|"), round * 20));
        sizes.push(runner.operator().state_bytes());
    }
    assert!(sizes[19] <= sizes[4] * 5 / 4, "{sizes:?}");
}

/// Twenty thousand open starts would take minutes if each of them took each row.
#[test]
fn open_starts_take_rows_together() {
    let case = Case::new(
        INPUT,
        "pattern: (A A)+ B\nwithin: 10 ms\ndefine.A: v = 0\ndefine.B: v = 1\nmeasures: count(*) AS n",
    );
    let rows: Vec<String> = (0..=20_000).map(|time| format!("a {} {time}us", time / 20_000)).collect();
    let transcript = run(&mut case.runner(8192), &format!("rows {}\nwm max", rows.join("|")));
    assert!(transcript.ends_with("main a 9999\n  wm max\n"));
}

#[test]
fn bounded_loop_of_flink_keeps_rows_from_what_follows_also_when_it_is_full() {
    let firsts = |preference: &str| {
        let settings = format!(
            "pattern: A{{1,2}} B\npreference: {preference}\ndefine.A: v < 5\nmeasures: FIRST(v) AS v"
        );
        let script = "rows a 1 1 | a 2 2 | a 3 3 | a 9 4\nwm max";
        let transcript = run(&mut Case::new(INPUT, &settings).runner(100), script);
        transcript.lines().filter_map(|line| line.strip_prefix("  main a ")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!([firsts("standard"), firsts("flink")], ["1", "2"]);
}

#[test]
fn reluctant_loop_of_flink_has_the_rows_that_the_next_loop_could_take_too() {
    let counts = |last: &str, preference: &str| {
        let settings = format!(
            "pattern: A+? B+? C\npreference: {preference}\ndefine.C: {last}
            measures: count(A.v) AS a; count(B.v) AS b"
        );
        let script = "rows a 1 1 | a 2 2 | a 3 3 | a 9 4 | a 9 5\nwm max";
        let transcript = run(&mut Case::new(INPUT, &settings).runner(100), script);
        transcript.lines().filter_map(|line| line.strip_prefix("  main a ")).collect::<Vec<_>>().join(" ")
    };
    // One condition for each of the two searches.
    for last in ["v = 9", "v = FIRST(A.v) + 8"] {
        assert_eq!([counts(last, "standard"), counts(last, "flink")], ["1 2", "2 1"]);
    }
}

/// Open matches are searched again after a restore, and when their key comes back from disk.
#[test]
fn failing_condition_of_an_open_match_is_reported_once() {
    let settings = "pattern: A (B | D)* C\nwithin: 5 s\ndefine.A: v = 1\ndefine.B: 10 / (v - 1 - A.v) > 0
        define.D: v < 9\ndefine.C: v = 9\nmeasures: count(*) AS n";
    let script = "rows a 1 1 | a 2 2 | b 1 1 | b 2 2\nwm 2\nrows a 3 3\nwm 3\nrows a 9 4\nwm 4\nwm 9\nwm max";
    let case = Case::new(INPUT, settings);
    assert_eq!(run(&mut case.runner(100), script).matches("by zero").count(), 2);
    case.with_cuts(|cuts| cuts.check_everywhere(script));
}

#[test]
fn start_that_is_skipped_reports_nothing() {
    let settings = "pattern: A B C\ndefine.B: 10 / (v - A.v) > 0\nmeasures: count(*) AS n";
    let transcript = run(&mut Case::new(INPUT, settings).runner(100), "rows a 1 1 | a 2 2 | a 2 3\nwm max");
    assert!(transcript.contains("main a 3") && !transcript.contains("bad"), "{transcript}");
}

#[test]
fn argument_fails_only_for_rows_that_its_variable_may_take() {
    let settings =
        "pattern: A B\ndefine.A: v <> 0\ndefine.B: v = 0\nmeasures: sum(10 / (A.v * (A.v - 7))) AS s";
    let script = "rows a 2 1 | a 0 2 | b 0 2 | b 7 3\nwm max";
    let transcript = run(&mut Case::new(INPUT, settings).runner(100), script);
    assert!(transcript.contains("main a -1"), "{transcript}");
    assert!(transcript.matches("by zero").count() == 1 && transcript.contains("\"v\":7"), "{transcript}");
}

#[test]
fn unmatched_row_has_no_measure_that_could_fail() {
    let settings = "pattern: A\nrows: all_with_unmatched\ndefine.A: v = 1\nmeasures: 10 / count(*) AS q";
    let transcript = run(&mut Case::new(INPUT, settings).runner(100), "rows a 1 1 | a 2 2\nwm max");
    assert!(transcript.contains("main a 2 2 -") && !transcript.contains("bad"), "{transcript}");
}

/// The timer of such a key goes to and fro between `within` and the time to live.
#[test]
fn key_that_remembers_rows_leaves_no_timers_behind() {
    let settings = "pattern: A B\nwithin: 1 s\ndefine.A: v > PREV(v)\ndefine.B: v < 0\nmeasures: B.v";
    let (mut runner, mut sizes) = (Case::new(INPUT, settings).runner(100), Vec::new());
    for round in 0..600 {
        runner.run(&format!("rows a {round} {0}\nwm {0}\nwm {1}", round * 2, round * 2 + 1));
        sizes.push(runner.operator().state_bytes());
    }
    assert!(sizes[599] <= sizes[100] * 5 / 4, "{} and {}", sizes[100], sizes[599]);
}

/// A task hears of a cancel only between two steps.
#[test]
fn long_search_without_results_is_done_in_steps() {
    let settings =
        "pattern: A B* C D\ndefine.C: v < 0\ndefine.D: v > A.v\nmeasures: count(*) AS n\nwithin: 1 h";
    let rows: Vec<String> = (0..100).map(|time| format!("a 1 {time}")).collect();
    let transcript =
        Case::new(INPUT, settings).runner(1000).run(&format!("rows {}\nwm 9999", rows.join("|")));
    assert!(transcript.matches("(more)").count() > 10, "{transcript}");
}

/// With a watermark after each row, there are no further rows to guess about.
#[test]
fn guesses_change_neither_matches_nor_bad_records() {
    let value = |time: u64| weir_core::key_hash::mix(time) % 12;
    let rows: Vec<String> = (1..150).map(|time| format!("a {} {time}", value(time))).collect();
    let singly: String = (1..).zip(&rows).map(|(time, row)| format!("rows {row}\nwm {time}\n")).collect();
    for (term, [b, c, d]) in [
        ("A B* C D?", ["sum(B.v) < 70", "sum(B.v) > 62", "v > A.v"]),
        ("A B* (C | D)", ["v < 11", "A.v / (v - 5) > 99", "v = 11"]),
        ("A B* C D", ["v < A.v + 8", "v >= A.v + 8", "v > A.v + 4"]),
        ("A B* C D?", ["PREV(v) < A.v + 9", "PREV(v) >= A.v + 9", "v = 0"]),
        ("A (B | C)+ D", ["v < 10 AND count(C.v) < 2", "v >= 10", "v < 10 AND count(C.v) >= 2"]),
    ] {
        let settings = format!(
            "pattern: {term}\ndefine.A: v < 3\ndefine.B: {b}\ndefine.C: {c}\ndefine.D: {d}\nwithin: 30 s
            after_match_skip: to next row\nmeasures: A.t AS a; count(*) AS n"
        );
        let [singly, at_once] = [singly.clone(), format!("rows {}\n", rows.join("|"))].map(|script| {
            let emitted = Case::new(INPUT, &settings).runner(200).run(&(script + "wm max"));
            let is_result = |line: &&str| line.contains("main a") || line.contains("bad ");
            let mut results: Vec<String> = emitted.lines().filter(is_result).map(str::to_owned).collect();
            results.sort();
            results
        });
        assert!(singly.len() > 3, "{term}, {b}");
        assert_eq!(singly, at_once, "{term}, {b}");
    }
}

#[test]
fn only_row_of_a_key_times_out() {
    let settings = "pattern: A B\ndefine.B: v > A.v\nwithin: 5 s\nemit_timeout: true\nmeasures: A.v AS a";
    let emitted = Case::new(INPUT, settings).runner(9).run("rows a 7 1\nwm 2\nwm 9");
    assert!(emitted.contains("main a 7 true"), "{emitted}");
}

/// Among other keys, the starts of a key begin in turn.
#[test]
fn budget_is_the_same_whether_or_not_starts_begin_in_turn() {
    let alone = "a 1 1 | a 2 2 | a 4 3 | a 8 4 | a -1 5";
    let among_others = format!("b 1 1 | c 1 1 | d 1 1 | {alone}");
    // The first start doubles its threads four times. Its match skips the others.
    for (most, fails) in [(15, true), (16, false)] {
        let settings = "pattern: (A | C)+ B\ndefine.A: v > 0\ndefine.C: v > 0\ndefine.B: B.v * sum(A.v) < 0";
        let case = Case::new(
            INPUT,
            &format!("{settings}\nafter_match_skip: past last row\nmax_open_matches: {most}"),
        );
        assert_eq!([alone, &among_others].map(|rows| case.error(rows).is_some()), [fails; 2], "{most}");
    }
}
