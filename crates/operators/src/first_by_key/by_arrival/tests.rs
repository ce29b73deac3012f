//! Tests of `first_by_key` by arrival: scripts, cuts at every position, and memory.

use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::descriptor::FirstByKey;
use weir_testkit::{Runner, context, read_rows, schema};

use crate::cut_runs::{KeyedCase, RandomRow, feed_keys_to_forget, runs, word};
use crate::first_by_key::create;

const INPUT: &str = "k STRING, v BIGINT, t TIMESTAMP*";

fn first(state_ttl: Option<i64>) -> FirstByKey {
    FirstByKey { key: vec!["k".to_owned()], state_ttl, processing_time: true, ties_by_arrival: false }
}

fn runner(state_ttl: Option<i64>) -> Runner {
    let (context, clock) = context(vec![schema(INPUT)], schema(INPUT));
    Runner::new(create(&first(state_ttl), &context).expect("the key exists"), &context, clock)
}

#[test]
fn first_row_to_arrive_leaves_at_once_and_alone() {
    expect![[r#"
        > rows a 1 10 | b 2 5 | a 3 7
          main (k v t*)
          main a 1 10
          main b 2 5
        > wm 9
          wm 9
        > rows a 4 8 | c 5 3 | - 6 4 | - 7 4
          main c 5 3
          main - 6 4
        > wm max
          wm max
    "#]]
    .assert_eq(
        &runner(None).run("rows a 1 10 | b 2 5 | a 3 7\nwm 9\nrows a 4 8 | c 5 3 | - 6 4 | - 7 4\nwm max"),
    );
}

#[test]
fn forgotten_key_has_a_first_row_again() {
    expect![[r#"
        > rows a 1 10 | a 2 20 | a 3 31
          main (k v t*)
          main a 1 10
          main a 3 31
        > wm 41
          wm 41
        > rows a 4 31 | a 5 32 | a 6 60
          late (k v t*)
          late a 4 31
          main a 5 32
          main a 6 60
    "#]]
    .assert_eq(
        &runner(Some(10_000_000)).run("rows a 1 10 | a 2 20 | a 3 31\nwm 41\nrows a 4 31 | a 5 32 | a 6 60"),
    );
}

fn with_keyed(state_ttl: Option<i64>, check: impl FnOnce(&KeyedCase<'_>)) {
    check(&KeyedCase {
        inputs: vec![schema(INPUT)],
        output: schema(INPUT),
        keys: vec![vec![0]],
        make: &|context| create(&first(state_ttl), context),
    });
}

fn print(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} {time}us", word("k", key), word("", value))
}

proptest! {
    /// Carries c6: a first row leaves once, also when the run is cut before or after it.
    #[test]
    fn c6_random_runs_go_on_wherever_they_are_cut(run in runs(1, print), has_ttl in any::<bool>()) {
        with_keyed(has_ttl.then_some(20), |keyed| keyed.check_at(&run));
    }
}

#[test]
fn keys_on_disk_stay_known_and_are_forgotten_in_time() {
    let mut runner = runner(None);
    let row = |key: i64| format!("k{key} 1 {key}us");
    for range in [0..1000, 500..1500] {
        let text: Vec<String> = range.map(row).collect();
        runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text.join("\n")), 0));
        runner.operator().spill().expect("the store is there");
        runner.watermark(EventTime(500));
    }
    assert_eq!(runner.recorder.rows(OutputTag::Main).len(), 1500);

    let (context, clock) = context(vec![schema(INPUT)], schema(INPUT));
    let operator = create(&first(Some(1000)), &context).expect("the key exists");
    let mut runner = Runner::new(operator, &context, clock);
    feed_keys_to_forget(&mut runner, &context.stores, &schema(INPUT), (1, 100));
}
