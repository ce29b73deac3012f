//! Tests of `quality.rs`: scripts, restores, and a simple model where there is one.

use std::collections::BTreeMap;

use expect_test::{Expect, expect};
use proptest::prelude::*;
use weir_core::{Batch, OutputTag, Settings};
use weir_graph::document;
use weir_graph::quality::Quality;
use weir_operator_api::{Operator, OperatorContext, Result};
use weir_testkit::{Runner, context, read_rows, schema};

use super::QualityRules;
use crate::cut_runs::{KeyedCase, RandomRow, feed_keys_to_forget, runs, word};

const INPUT: &str = "k STRING, v BIGINT, t TIMESTAMP*";

/// Reads the settings of a quality operator as a job has them.
pub(crate) fn quality(settings: &str) -> Quality {
    let text = format!("name: test\noperators: [{{uid: q, kind: quality, {settings}}}]");
    let document = document::read(&text, &BTreeMap::new(), "test.yaml").expect("the document is right");
    let settings = Settings::new("q", &document.job.operators[0].settings);
    let quality = Quality::read(&settings);
    assert_eq!(settings.finish(), Vec::new());
    quality
}

fn runner(settings: &str, input: &str) -> Runner {
    let (quality, input) = (quality(settings), schema(input));
    let output = quality.output_schema(&input).expect("the names are free");
    let (context, clock) = context(vec![input], output);
    Runner::new(super::create(&quality, &context).expect("the rules compile"), &context, clock)
}

fn check(settings: &str, script: &str, expected: Expect) {
    expected.assert_eq(&runner(settings, INPUT).run(script));
}

#[test]
fn rows_pass_are_flagged_or_diverted_and_every_rule_counts_all_rows() {
    check(
        "rules: [{name: known, not_null: k, on_failure: divert}, \
         {name: low, check: v < 10, on_failure: flag, severity: warning}, \
         {name: even, check: v % 2 = 0, on_failure: flag}, {name: short, check: length(k) < 3}]",
        "rows a 2 1 | b 4 2\nrows a 11 3 | - 13 4 | c - 5 | long 6 700\nwm 6\nwm 2000",
        expect![[r#"
            > rows a 2 1 | b 4 2
              main (k v t* failed_rules)
              main a 2 1 -
              main b 4 2 -
            > rows a 11 3 | - 13 4 | c - 5 | long 6 700
              bad bad-record-rule: breaks known (error), low (warning), even (error) <- {"k":null,"v":13,"t":"1970-01-01T00:00:04Z"}
              main a 11 3 [low, even]
              main c - 5 -
              main long 6 700 -
            > wm 6
              wm 6
            > wm 2000
              counts (slice_start* rule count)
              counts 0 - 5
              counts 0 known 1
              counts 0 low 2
              counts 0 even 2
              counts 600 - 1
              counts 600 short 1
              wm 2000
        "#]],
    );
}

#[test]
fn row_on_which_a_rule_cannot_be_computed_breaks_it() {
    check(
        "rules: [{name: a, check: 10 / v > 1, on_failure: divert}, {name: b, check: v > 0}]",
        "rows x 5 1 | y 0 2 | z 9 3 | w 20 4\nend",
        expect![[r#"
            > rows x 5 1 | y 0 2 | z 9 3 | w 20 4
              bad bad-record-rule: breaks a (error): division by zero, b (error) <- {"k":"y","v":0,"t":"1970-01-01T00:00:02Z"}
              bad bad-record-rule: breaks a (error) <- {"k":"z","v":9,"t":"1970-01-01T00:00:03Z"}
              bad bad-record-rule: breaks a (error) <- {"k":"w","v":20,"t":"1970-01-01T00:00:04Z"}
              main (k v t*)
              main x 5 1
            > end
              counts (slice_start* rule count)
              counts 0 - 4
              counts 0 a 3
              counts 0 b 1
        "#]],
    );
}

#[test]
fn without_event_time_rows_are_checked_and_not_counted() {
    let mut runner = runner("rules: [{name: a, check: a > 1, on_failure: divert}]", "a BIGINT, t TIMESTAMP");
    expect![[r#"
        > rows 1 1 | 2 1
          bad bad-record-rule: breaks a (error) <- {"a":1,"t":"1970-01-01T00:00:01Z"}
          main (a t)
          main 2 1
        > wm 5
          wm 5
        > end
    "#]]
    .assert_eq(&runner.run("rows 1 1 | 2 1\nwm 5\nend"));
}

/// Counts that came after the watermark of their slice, or after a barrier, would be lost.
#[test]
fn counts_leave_before_whatever_may_need_them() {
    let mut runner = runner("window: {type: tumble, size: 10 s}, rules: [{name: a, check: v > 1}]", INPUT);
    let mut transcript = runner.run("rows a 1 1 | a 2 9 | a 0 10 | a 1 1\nwm 9.999998\nwm 9.999999");
    transcript.push_str("> barrier\n");
    runner.snapshot();
    transcript.push_str(&runner.recorder.transcript());
    // Behind the watermark; then with an idle input, and at the end.
    transcript.push_str(&runner.run("rows a 1 2\nrows a 5 11\nidle\nactive\nrows a 5 12\nend"));
    expect![[r#"
        > rows a 1 1 | a 2 9 | a 0 10 | a 1 1
          main (k v t*)
          main a 1 1
          main a 2 9
          main a 0 10
          main a 1 1
        > wm 9.999998
          wm 9.999998
        > wm 9.999999
          counts (slice_start* rule count)
          counts 0 - 3
          counts 0 a 2
          wm 9.999999
        > barrier
          counts 10 - 1
          counts 10 a 1
        > rows a 1 2
          counts 0 - 1
          counts 0 a 1
          main a 1 2
        > rows a 5 11
          main a 5 11
        > idle
          counts 10 - 1
          idle
        > active
          active
        > rows a 5 12
          main a 5 12
        > end
          counts 10 - 1
    "#]]
    .assert_eq(&transcript);
}

const UNIQUE: &str = "rules: [{name: bad, check: v < 9, on_failure: divert}, \
                      {name: once, unique: {key: k, within: 10 s}, on_failure: divert}]";

#[test]
fn key_must_not_come_again_within_a_time() {
    check(
        UNIQUE,
        "rows a 1 100 | b 2 100 | a 3 100 | a 4 109.9 | a 5 110
         # Before the newest row too.
         rows a 6 101 | a 7 100
         # A row that another rule diverts is not remembered, so that it can be corrected and sent again.
         rows c 9 100\nrows c 1 100
         # Null is no key.
         rows - 1 100 | - 1 100
         wm 111
         rows b 1 102 | b 3 101
         # Here b may have been forgotten, so nothing is known.
         rows b 4 100",
        expect![[r#"
            > rows a 1 100 | b 2 100 | a 3 100 | a 4 109.9 | a 5 110
              bad bad-record-rule: breaks once (error) <- {"k":"a","v":3,"t":"1970-01-01T00:01:40Z"}
              bad bad-record-rule: breaks once (error) <- {"k":"a","v":4,"t":"1970-01-01T00:01:49.900Z"}
              main (k v t*)
              main a 1 100
              main b 2 100
              main a 5 110
            > rows a 6 101 | a 7 100
              bad bad-record-rule: breaks once (error) <- {"k":"a","v":6,"t":"1970-01-01T00:01:41Z"}
              main a 7 100
            > rows c 9 100
              bad bad-record-rule: breaks bad (error) <- {"k":"c","v":9,"t":"1970-01-01T00:01:40Z"}
            > rows c 1 100
              main c 1 100
            > rows - 1 100 | - 1 100
              main - 1 100
              main - 1 100
            > wm 111
              wm 111
            > rows b 1 102 | b 3 101
              main b 1 102
              main b 3 101
            > rows b 4 100
              main b 4 100
        "#]],
    );
}

fn row(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} {}us", word("k", key), word("", value), time)
}

/// The operator without the counts of its subtasks, whose number depends on barriers.
fn without_counts(context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let rules = quality(&UNIQUE.replace("10 s", "10 us").replace("v < 9", "v < 3"));
    Ok(Box::new(QualityRules::new(&rules, None, context)?))
}

fn with_cuts(check: impl FnOnce(&KeyedCase<'_>)) {
    let input = schema(INPUT);
    check(&KeyedCase {
        inputs: vec![input.clone()],
        output: input,
        keys: vec![vec![0]],
        make: &without_counts,
    });
}

#[test]
fn c1_seen_keys_survive_restores_everywhere() {
    let script = "rows k1 1 1us | k2 2 2us | k1 1 3us\nrows k3 1 5us | k2 1 4us | k4 3 5us\nwm 6us\n\
                  rows k1 1 10us | k2 1 13us | k3 0 9us | k4 1 7us\nwm 20us\nrows k1 1 21us | k4 1 \
                   22us\nwm max\nend";
    with_cuts(|case| case.check_everywhere(script));
}

proptest! {
    #![proptest_config(weir_testkit::cases(64))]
    #[test]
    fn c1_seen_keys_survive_restores_of_random_runs(run in runs(1, row)) {
        with_cuts(|case| case.check_at(&run));
    }

    /// Of rows with one time per key all but the first break the rule, in any order and in any batches.
    #[test]
    fn repeated_rows_are_found_in_any_order(
        batches in prop::collection::vec(prop::collection::vec(0u8..20, 1..20), 1..6),
    ) {
        let mut runner = runner("rules: [{name: once, unique: {key: [k, v], within: 10 s}, \
         on_failure: flag}]", INPUT);
        let mut count: BTreeMap<u8, usize> = BTreeMap::new();
        for batch in &batches {
            let rows: Vec<String> = batch.iter().map(|key| format!("k {key} {key}")).collect();
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &rows.join(" | ")), 0));
            let found = runner.recorder.rows(OutputTag::Main);
            runner.recorder.take();
            for (key, row) in batch.iter().zip(found) {
                let seen = count.entry(*key).or_default();
                prop_assert_eq!(row.contains("once"), *seen > 0, "{}", row);
                *seen += 1;
            }
        }
    }
}

#[test]
fn seen_keys_leave_memory_and_disk() {
    let (rules, input) = (quality("rules: [{name: once, unique: {key: k, within: 1 ms}}]"), schema(INPUT));
    let (context, clock) = context(vec![input.clone()], input.clone());
    let stores = context.stores.clone();
    let operator = super::create(&rules, &context).expect("the rules compile");
    feed_keys_to_forget(&mut Runner::new(operator, &context, clock), &stores, &input, (0, 0));
}
