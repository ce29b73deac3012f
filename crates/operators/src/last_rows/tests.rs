//! Tests of `last_rows.rs`: scripts, a model, and cuts.

use std::collections::BTreeMap;

use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, OutputTag};
use weir_graph::descriptor::RowsByKey;
use weir_testkit::{Runner, context, read_rows, schema};

use crate::cut_runs::{KeyedCase, RandomRow, runs, word};

const INPUT: &str = "k STRING, v BIGINT, __weir_change TINYINT NOT NULL";
const OUTPUT: &str = "k STRING, v BIGINT";

fn by_k() -> RowsByKey {
    RowsByKey { key: vec!["k".to_owned()] }
}

fn runner(batch_rows: usize) -> Runner {
    let (mut context, clock) = context(vec![schema(INPUT)], schema(OUTPUT));
    context.batch_rows = batch_rows;
    Runner::new(super::create(&by_k(), &context).expect("the columns exist"), &context, clock)
}

#[test]
fn rows_come_at_the_end_in_the_order_of_their_keys() {
    let script = "rows z 1 0 | b 1 0 | gone 1 0\nrows z 2 2 | b 1 1 | b 3 2 | gone 1 3\nrows a 4 0 | never 1 \
                  3\nwm max\nend";
    expect![[r#"
        > rows z 1 0 | b 1 0 | gone 1 0
        > rows z 2 2 | b 1 1 | b 3 2 | gone 1 3
        > rows a 4 0 | never 1 3
        > wm max
        > end
          main (k v)
          main a 4
          main b 3
          (more)
          main z 2
          wm max
    "#]]
    .assert_eq(&runner(2).run(script));
}

proptest! {
    /// The newest row of each key, sorted by key, wherever the rows were kept.
    #[test]
    fn result_is_the_newest_row_of_each_key(
        batches in prop::collection::vec(
            (prop::collection::vec((0u8..20, 0i64..4, 0i8..4), 1..9), any::<bool>()),
            1..12,
        ),
        batch_rows in 1usize..9,
    ) {
        let (mut runner, mut newest) = (runner(batch_rows), BTreeMap::new());
        for (batch, spills) in batches {
            let text = batch.iter().map(|(key, value, kind)| {
                match kind {
                    1 | 3 => newest.remove(key),
                    _ => newest.insert(*key, *value),
                };
                format!("k{key:02} {value} {kind}")
            });
            let text = text.collect::<Vec<_>>().join("\n");
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text), 0));
            if spills {
                runner.operator().spill().expect("the store is there");
            }
        }
        prop_assert!(runner.recorder.rows(OutputTag::Main).is_empty());
        let expected: Vec<String> = newest.iter().map(|(key, value)| format!("k{key:02} {value}")).collect();
        prop_assert_eq!(ended(&mut runner), expected);
    }

    #[test]
    fn random_runs_go_on_wherever_they_are_cut(run in runs(1, print)) {
        let make = |context: &_| super::create(&by_k(), context);
        KeyedCase { inputs: vec![schema(INPUT)], output: schema(OUTPUT), keys: vec![vec![0]], make: &make }
            .check_at(&run);
    }
}

fn print(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} {}", word("k", key), word("", value), [0, 2, 2, 3][(time % 4) as usize])
}

/// The rows of a run that has ended.
fn ended(runner: &mut Runner) -> Vec<String> {
    runner.end();
    let rows = runner.recorder.rows(OutputTag::Main);
    runner.recorder.take();
    rows
}
