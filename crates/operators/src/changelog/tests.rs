//! Tests of `changelog.rs`: a script, a model, and cuts.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, Changes, EventTime, Inserts, OutputTag, RowKeys};
use weir_graph::descriptor::Changelog;
use weir_testkit::{Runner, context, read_rows, schema};

use crate::cut_runs::{KeyedCase, RandomRow, runs, word};

const INPUT: &str = "k STRING, v BIGINT, t TIMESTAMP, __weir_change TINYINT NOT NULL";

fn by_k() -> Changelog {
    Changelog { key: vec!["k".to_owned()], ..Changelog::default() }
}

const TTL_US: Option<i64> = Some(16_000_000);

fn runner() -> Runner {
    forgetting(None)
}

fn forgetting(state_ttl: Option<i64>) -> Runner {
    let kept = Changelog { state_ttl, ..by_k() };
    let input = schema(INPUT);
    let (context, clock) = context(vec![input.clone()], input);
    Runner::new(super::create(&kept, &context).expect("the columns exist"), &context, clock)
}

#[test]
fn rows_are_retracted_as_they_were() {
    let script =
        "rows a 1 1 0 | b 2 1 0 | a 3 2 2\nrows a 4 3 2 | b 9 9 3 | c 9 9 3\nrows b 5 4 2 | a 4 3 2\nend";
    expect![[r#"
        > rows a 1 1 0 | b 2 1 0 | a 3 2 2
          main (k v t)
          main +I a 1 1
          main +I b 2 1
          main -U a 1 1
          main +U a 3 2
        > rows a 4 3 2 | b 9 9 3 | c 9 9 3
          main -U a 3 2
          main +U a 4 3
          main -D b 2 1
        > rows b 5 4 2 | a 4 3 2
          main +I b 5 4
        > end
    "#]]
    .assert_eq(&runner().run(script));
}

#[test]
fn equal_row_is_passed_on_if_the_sender_forgets_keys() {
    for (inserts, repeated) in
        [(Inserts::MayReplace, "  main -U a 1 1\n  main +U a 1 1\n"), (Inserts::New, "")]
    {
        let input = Changes::Upsert { keys: RowKeys::one(&by_k().key), inserts }.annotate(&schema(INPUT));
        let (context, clock) = context(vec![input], schema(INPUT));
        let operator = super::create(&by_k(), &context).expect("the columns exist");
        let found = Runner::new(operator, &context, clock).run("rows a 1 1 0\nrows a 1 1 2 | b 1 1 3");
        assert!(found.ends_with(&format!("> rows a 1 1 2 | b 1 1 3\n{repeated}")), "{found}");
    }
}

#[test]
fn deletion_of_a_key_that_never_was_leaves_nothing_behind() {
    let mut runner = runner();
    runner.run("rows a 1 1 0");
    runner.operator().spill().expect("the store is there");
    runner.run("rows never 9 9 3");
    let tables = runner.snapshot();
    assert_eq!(tables.iter().flat_map(|table| &table.batches).map(RecordBatch::num_rows).sum::<usize>(), 1);
}

/// Whether an update of the key retracts a row.
fn knows(runner: &mut Runner, key: &str) -> bool {
    runner.run(&format!("rows {key} 9 9 2")).contains("-U")
}

#[test]
fn ttl_runs_from_the_next_watermark_in_memory_on_disk_and_after_a_restore() {
    for start in ["", "wm 1\n"] {
        for (spills, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut runner = forgetting(TTL_US);
            runner.run(&format!("{start}rows a 1 1 0 | b 1 1 0\nwm 1000\nwm 1010"));
            if spills {
                runner.operator().spill().expect("the store is there");
            }
            if restarts {
                let tables = std::mem::replace(&mut runner, forgetting(TTL_US)).snapshot();
                runner.restore(tables, EventTime(1_010_000_000)).expect("its own state");
            }
            runner.run("wm 1015");
            assert!(knows(&mut runner, "a"));
            runner.run("wm 1016");
            assert!(knows(&mut runner, "a") && !knows(&mut runner, "b"));
        }
    }
}

#[test]
fn expired_rows_are_counted() {
    let (context, clock) = context(vec![schema(INPUT)], schema(INPUT));
    let operator = super::create(&Changelog { state_ttl: TTL_US, ..by_k() }, &context).expect("it fits");
    Runner::new(operator, &context, clock).run("rows a 1 1 0 | b 1 1 0\nwm 1000\nwm 1016");
    assert_eq!(Vec::from_iter(context.gauges.all().iter().map(|(_, count)| *count as usize)), [2]);
}

#[test]
fn rows_of_a_checkpoint_without_a_ttl_age_from_the_restore() {
    let (mut old, mut new) = (runner(), forgetting(TTL_US));
    old.run("rows a 1 1 0 | b 1 1 0\nwm 100");
    new.restore(old.snapshot(), EventTime(100_000_000)).expect("the time of a row is optional");
    new.run("wm 101\nwm 116");
    assert!(knows(&mut new, "a"));
    new.run("wm 117");
    assert!(!knows(&mut new, "b"));
}

#[test]
fn forgotten_row_on_disk_stays_away_when_the_ttl_is_dropped() {
    let (mut old, mut new) = (forgetting(TTL_US), runner());
    old.run("rows a 1 1 0");
    old.operator().spill().expect("the store is there");
    old.run("rows a 2 1 2\nwm 1\nrows b 1 1 0\nwm 17");
    new.restore(old.snapshot(), EventTime::MIN).expect("the time of a row is ignored");
    assert!(!knows(&mut new, "a") && knows(&mut new, "b"));
}

proptest! {
    /// At any time, the rows that were added and not retracted are the newest of each key, on disk or not.
    #[test]
    fn changes_add_up_to_the_newest_rows(
        batches in prop::collection::vec(
            (prop::collection::vec((0u8..5, 0i64..4, 0i8..4), 1..9), any::<bool>()),
            1..12,
        ),
    ) {
        let (mut runner, mut newest) = (runner(), BTreeMap::new());
        let mut rows: BTreeMap<String, i64> = BTreeMap::new();
        for (batch, spills) in batches {
            let text = batch.iter().map(|(key, value, kind)| {
                // Upserts have no -U.
                let kind = if *kind == 1 { 2 } else { *kind };
                match kind {
                    3 => newest.remove(key),
                    _ => newest.insert(*key, *value),
                };
                format!("k{key} {value} 1 {kind}")
            });
            let text = text.collect::<Vec<_>>().join("\n");
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text), 0));
            for row in runner.recorder.rows(OutputTag::Main) {
                let (kind, row) = row.split_once(' ').expect("a change and a row");
                let count = rows.entry(row.to_owned()).or_default();
                *count += if kind.starts_with('+') { 1 } else { -1 };
                prop_assert!((0..=1).contains(count), "{} {}", kind, row);
            }
            runner.recorder.take();
            rows.retain(|_, count| *count > 0);
            let expected: Vec<String> =
                newest.iter().map(|(key, value)| format!("k{key} {value} 1")).collect();
            prop_assert_eq!(rows.keys().cloned().collect::<Vec<_>>(), expected);
            if spills {
                runner.operator().spill().expect("the store is there");
            }
        }
    }

    #[test]
    fn random_runs_go_on_wherever_they_are_cut(run in runs(1, print)) {
        let input = schema(INPUT);
        let make = |context: &_| super::create(&by_k(), context);
        KeyedCase { inputs: vec![input.clone()], output: input, keys: vec![vec![0]], make: &make }
            .check_at(&run);
    }
}

fn print(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} 1 {}", word("k", key), word("", value), [0, 2, 2, 3][(time % 4) as usize])
}
