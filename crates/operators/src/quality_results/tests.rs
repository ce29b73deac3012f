//! Tests of `quality_results.rs`: scripts, restores, and subtasks of `quality` in front of it.

use expect_test::{Expect, expect};
use proptest::prelude::*;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::quality::{counts_schema, results_schema};
use weir_operator_api::Operator;
use weir_testkit::{RestoreCheck, RowDistribution, Runner, context, events, read_rows, schema};

use crate::quality::tests::quality;

const RULES: &str = "window: {type: tumble, size: 10 s}, alert_when: {share: 10%, rows_min: 5}, rules: [\
                     {name: a, check: v > 1, severity: warning}, \
                     {name: b, check: v > 2, alert_when: {share: 50%}}, \
                     {name: n, row_count: {min: 2, max: 100, change_max: 50%, last: 3}}]";

fn runner(settings: &str, batch_rows: usize) -> Runner {
    let (mut context, clock) = context(vec![counts_schema()], results_schema());
    context.batch_rows = batch_rows;
    let operator = super::create(&quality(settings), &context).expect("it needs nothing");
    Runner::new(operator, &context, clock)
}

fn check(settings: &str, script: &str, expected: Expect) {
    expected.assert_eq(&runner(settings, 4).run(script));
}

#[test]
fn counts_of_subtasks_are_added_up_and_judged_when_a_window_closes() {
    check(
        RULES,
        "rows 0 - 20 | 0 a 2 | 10 - 3
         rows 0 - 20 | 0 a 3 | 0 b 20 | 0 gone 7 | 10 b 2
         wm 9.999998
         wm 9.999999
         # Too late.
         rows 0 - 1
         wm 19.999999",
        expect![[r#"
            > rows 0 - 20 | 0 a 2 | 10 - 3
            > rows 0 - 20 | 0 a 3 | 0 b 20 | 0 gone 7 | 10 b 2
            > wm 9.999998
              wm 9.999998
            > wm 9.999999
              main (rule severity window_start window_end window_time* rows failures share is_alert message)
              main a warning 0 10 9.999999 40 5 0.125 true "5 of 40 rows (12.5%) break a; at most 10% may"
              main b error 0 10 9.999999 40 20 0.5 false -
              main n error 0 10 9.999999 40 - - false -
              wm 9.999999
            > rows 0 - 1
            > wm 19.999999
              main a warning 10 20 19.999999 3 0 0.0 false -
              main b error 10 20 19.999999 3 2 0.6666666666666666 true "2 of 3 rows (66.7%) break b; at most 50% may"
              main n error 10 20 19.999999 3 - - false -
              wm 19.999999
        "#]],
    );
}

#[test]
fn number_of_rows_is_compared_with_the_windows_before() {
    check(
        "window: {type: tumble, size: 10 s}, rules: [{name: n, row_count: {change_max: 50%, last: 3}}]",
        "rows 0 - 10 | 10 - 1000 | 20 - 20 | 30 - 30 | 40 - 31 | 50 - 14\nwm max",
        expect![[r#"
            > rows 0 - 10 | 10 - 1000 | 20 - 20 | 30 - 30 | 40 - 31 | 50 - 14
            > wm max
              main (rule severity window_start window_end window_time* rows failures share is_alert message)
              main n error 0 10 9.999999 10 - - false -
              main n error 10 20 19.999999 1000 - - false -
              main n error 20 30 29.999999 20 - - false -
              main n error 30 40 39.999999 30 - - false -
              (more)
              main n error 40 50 49.999999 31 - - false -
              main n error 50 60 59.999999 14 - - true "14 rows, 53.3% fewer than the median of the last 3 windows (30); at most 50% is expected"
              wm max
        "#]],
    );
}

/// A stream that has stopped is what a row count is for. But one row from a far future must not be followed
/// by millions of windows.
#[test]
fn windows_without_rows_are_reported_for_a_while() {
    check(
        "window: {type: tumble, size: 10 s}, rules: [{name: n, row_count: {min: 1}}, {name: a, \
         check: v > 1}]",
        "wm 5\nrows 10 - 3\nwm 45\nrows 1000 - 1\nwm 1015\nwm max",
        expect![[r#"
            > wm 5
              wm 5
            > rows 10 - 3
            > wm 45
              main (rule severity window_start window_end window_time* rows failures share is_alert message)
              main n error 10 20 19.999999 3 - - false -
              main a error 10 20 19.999999 3 0 0.0 false -
              main n error 20 30 29.999999 0 - - true "0 rows; at least 1 are expected"
              main n error 30 40 39.999999 0 - - true "0 rows; at least 1 are expected"
              (more)
              wm 45
            > rows 1000 - 1
            > wm 1015
              main n error 40 50 49.999999 0 - - true "0 rows; at least 1 are expected"
              main n error 50 60 59.999999 0 - - true "0 rows; at least 1 are expected"
              main n error 60 70 69.999999 0 - - true "0 rows; at least 1 are expected"
              main n error 1000 1010 1009.999999 1 - - false -
              main a error 1000 1010 1009.999999 1 0 0.0 false -
              (more)
              wm 1015
            > wm max
              wm max
        "#]],
    );
}

#[test]
fn windows_may_overlap() {
    check(
        "window: {type: hop, size: 10 s, slide: 5 s}, alert_when: {share: 0.5}, rules: [{name: a, \
         check: v > 1}]",
        "rows 0 - 3 | 5 - 1 | 5 a 1 | 10 - 1\nwm 5\nrows 0 - 1\nwm max",
        expect![[r#"
            > rows 0 - 3 | 5 - 1 | 5 a 1 | 10 - 1
            > wm 5
              main (rule severity window_start window_end window_time* rows failures share is_alert message)
              main a error -5 5 4.999999 3 0 0.0 false -
              wm 5
            > rows 0 - 1
            > wm max
              main a error 0 10 9.999999 5 1 0.2 false -
              main a error 5 15 14.999999 2 1 0.5 false -
              main a error 10 20 19.999999 1 0 0.0 false -
              wm max
        "#]],
    );
}

#[test]
fn c1_counts_and_past_windows_survive_restores_everywhere() {
    let (context, _) = context(vec![counts_schema()], results_schema());
    let make = |context: &_| -> Box<dyn Operator> {
        super::create(&quality(RULES), context).expect("it needs nothing")
    };
    let distribution = RowDistribution::ByKey(vec![Vec::new()]);
    let script = "rows 0 - 20 | 0 a 2 | 10 - 3\nrows 20 - 9 | 30 - 10 | 30 b 8\nwm 12\nrows 10 - 7 \
                  | 20 a 1\nwm 25\nwm 70\nrows 110 - 4\nwm 130\nrows 130 - 2\nwm max\nend";
    let script = events(script, &[counts_schema()]);
    RestoreCheck { context, distribution, make: &make }.check_everywhere(&script, &[1], &[1]);
}

proptest! {
    #![proptest_config(weir_testkit::cases(64))]
    /// However rows are spread over subtasks, in whatever batches and with checkpoints between them, the
    /// results are those of a single subtask that gets all rows at once.
    #[test]
    fn c2_results_do_not_depend_on_subtasks_batches_and_checkpoints(
        rows in prop::collection::vec((0i64..5, 0i64..80, 0usize..3, any::<bool>()), 1..60),
    ) {
        let input = schema("v BIGINT, t TIMESTAMP*");
        let subtask = || {
            let (context, clock) = context(vec![input.clone()], input.clone());
            let operator = crate::quality::create(&quality(RULES), &context).expect("the rules compile");
            Runner::new(operator, &context, clock)
        };
        let batch = |rows: &[(i64, i64, usize, bool)]| {
            let rows: Vec<String> = rows.iter().map(|(value, time, ..)| format!("{value} {time}")).collect();
            Batch::new(read_rows(&input, &rows.join(" | ")), 0)
        };
        let pass_counts = |from: &mut Runner, to: &mut Runner| {
            let counts = from.recorder.batches(OutputTag::Counts);
            from.recorder.take();
            counts.into_iter().for_each(|counts| to.batch(0, Batch::new(counts, 0)));
        };
        let results = |runner: &mut Runner| {
            runner.watermark(EventTime::MAX);
            runner.recorder.rows(OutputTag::Main)
        };

        let (mut whole, mut one) = (subtask(), runner(RULES, 100));
        whole.batch(0, batch(&rows));
        whole.watermark(EventTime::MAX);
        pass_counts(&mut whole, &mut one);

        let (mut parts, mut all) = ([subtask(), subtask(), subtask()], runner(RULES, 1));
        for row in &rows {
            let part = &mut parts[row.2];
            part.batch(0, batch(std::slice::from_ref(row)));
            if row.3 {
                part.snapshot();
                pass_counts(part, &mut all);
            }
        }
        for part in &mut parts {
            part.watermark(EventTime::MAX);
            pass_counts(part, &mut all);
        }
        prop_assert_eq!(results(&mut all), results(&mut one));
    }
}
