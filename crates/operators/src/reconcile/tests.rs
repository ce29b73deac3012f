//! Tests of `reconcile.rs`: a build is collected, restored, and compared with a target.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::{Schema, SchemaRef};
use expect_test::expect;
use proptest::prelude::*;
use weir_core::{EventTime, OutputTag};
use weir_graph::reconcile::{Reconcile, ReconcileStep};
use weir_operator_api::reconcile::RESPELLS_KEYS;
use weir_state::StateTable;
use weir_testkit::{Runner, context, schema};

const CHANGES: &str = "k STRING, v BIGINT, __weir_change TINYINT NOT NULL";

fn by_k(step: ReconcileStep) -> Reconcile {
    Reconcile { key: vec!["k".to_owned()], step }
}

fn collector(rows: &str, is_by_time: bool) -> Runner {
    let (context, clock) = context(vec![schema(rows)], schema(rows));
    let operator = super::create(&by_k(ReconcileStep::Collect { is_by_time }), &context);
    Runner::new(operator.expect("the key exists"), &context, clock)
}

fn collected(rows: &str, script: &str) -> Vec<StateTable> {
    let mut collector = collector(rows, false);
    collector.run(script);
    assert!(collector.recorder.rows(OutputTag::Main).is_empty());
    collector.snapshot()
}

fn corrector(rows: &str, target: Option<&str>, keeps_rows: bool, state: Vec<StateTable>) -> Runner {
    corrector_of(rows, target.into_iter().map(schema).collect(), keeps_rows, state)
}

fn corrector_of(rows: &str, inputs: Vec<SchemaRef>, keeps_rows: bool, state: Vec<StateTable>) -> Runner {
    let reconcile = by_k(ReconcileStep::correct(&schema(rows), keeps_rows));
    let (mut context, clock) = context(inputs, reconcile.output().expect("it corrects"));
    context.batch_rows = 3;
    let mut runner =
        Runner::new(super::create(&reconcile, &context).expect("the key exists"), &context, clock);
    runner.restore(state, EventTime::MIN).expect("the state fits");
    runner
}

fn corrections(mut corrector: Runner, target: &str) -> Vec<String> {
    corrector.run(target);
    corrector.recorder.take();
    corrector.end();
    corrector.recorder.rows(OutputTag::Main)
}

#[test]
fn deletions_come_first_and_right_rows_are_left_alone() {
    let build =
        collected(CHANGES, "rows same 1 0 | other 1 0 | new 1 0 | gone 1 0\nrows other 2 2 | gone 1 3");
    let mut corrector = corrector(CHANGES, Some("v BIGINT, k STRING"), false, build);
    expect![[r#"
        > rows 1 same | 1 other | 1 gone
        > wm max
        > end
          main (k v)
          main -D gone -
          (more)
          (more)
          main +U other 2
          main +U new 1
          (more)
          wm max
    "#]]
    .assert_eq(&corrector.run("rows 1 same | 1 other | 1 gone\nwm max\nend"));
}

#[test]
fn target_that_respells_keys_learns_of_unfound_rows_before_any_deletion() {
    let emitted = |rows| {
        let mut target = Schema::clone(&schema("k STRING, v BIGINT"));
        target.metadata.insert(RESPELLS_KEYS.to_owned(), String::new());
        let build = collected(CHANGES, "rows A 1 0 | b 1 0 | c 1 0 | d 1 0");
        corrections(corrector_of(CHANGES, vec![Arc::new(target)], false, build), rows)
    };
    assert_eq!(emitted("rows b 2 | c 1 | d 1 | a 1"), ["-U A 1", "-D a -", "+U A 1", "+U b 1"]);
    assert_eq!(emitted("rows b 1 | c 1 | d 1"), ["+U A 1"], "nothing is deleted");
}

#[test]
fn rows_in_doubt_are_written() {
    let written = |target, rows| {
        let build = collected(CHANGES, "rows a 1 0 | b - 0");
        corrections(corrector(CHANGES, Some(target), false, build), rows).len()
    };
    assert_eq!(written("k STRING, v BIGINT", "rows a 1 | b -"), 1, "nulls may stand for unfit values");
    assert_eq!(written("k STRING, v INT", "rows a 1 | b -"), 2, "another type");
    assert_eq!(written("k STRING", "rows a | b"), 2, "only keys");
}

#[test]
fn key_that_a_table_has_twice_is_written_even_if_its_last_row_is_right() {
    let written = |rows| {
        let build = collected(CHANGES, "rows a 1 0 | b 1 0");
        corrections(corrector(CHANGES, Some("k STRING, v BIGINT"), false, build), rows)
    };
    assert_eq!(written("rows a 1 | b 1"), [""; 0]);
    for rows in ["rows a 1 | b 1 | a 1", "rows a 2 | b 1\nrows a 1", "rows a 1\nrows a 1 | b 1\nrows a 1"] {
        assert_eq!(written(rows), ["+U a 1"], "{rows}");
    }
}

#[test]
fn deletions_have_values_where_the_sink_takes_no_nulls() {
    let rows = "k STRING, v BIGINT NOT NULL, w STRING NOT NULL, x DOUBLE";
    let deletions = corrections(corrector(rows, Some("k STRING"), false, Vec::new()), "rows a");
    assert_eq!(deletions, [r#"-D a 0 "" -"#]);
}

#[test]
fn without_a_target_appended_rows_are_appended_again() {
    let rows = "k STRING, t TIMESTAMP*";
    let mut collector = collector(rows, true);
    collector.run("rows a 5 | a 3 | b 1\nrows a 4 | b 2");
    let mut corrector = corrector(rows, None, true, collector.snapshot());
    corrector.end();
    assert_eq!(corrector.recorder.rows(OutputTag::Main), ["a 5", "b 2"]);
}

type Table = BTreeMap<u8, i64>;
/// Batches of keys, values and kinds of change. After some the operator spills.
type Batches = Vec<(Vec<(u8, i64, i8)>, bool)>;

fn batches() -> impl Strategy<Value = Batches> {
    let rows = prop::collection::vec((0u8..12, 0i64..2, 0i8..4), 1..9);
    prop::collection::vec((rows, any::<bool>()), 0..6)
}

fn feed(runner: &mut Runner, batches: &Batches, table: &mut Table) {
    for (rows, spills) in batches {
        for (key, value, kind) in rows {
            _ = if kind % 2 == 1 { table.remove(key) } else { table.insert(*key, *value) };
        }
        let rows = Vec::from_iter(rows.iter().map(|(key, value, kind)| format!("{key} {value} {kind}")));
        runner.run(&format!("rows {}", rows.join(" | ")));
        if *spills {
            runner.operator().spill().expect("the store is there");
        }
    }
}

proptest! {
    /// The reconciling job restarts once, from a checkpoint in the middle of its reading.
    #[test]
    fn corrections_are_exactly_the_difference(
        build in batches(), before in batches(), after in batches(), keeps_rows in any::<bool>(),
    ) {
        let (mut wanted, mut target) = (Table::new(), Table::new());
        let mut collector = collector(CHANGES, false);
        feed(&mut collector, &build, &mut wanted);
        let mut first = corrector(CHANGES, Some(CHANGES), keeps_rows, collector.snapshot());
        feed(&mut first, &before, &mut target);
        let mut second = corrector(CHANGES, Some(CHANGES), keeps_rows, first.snapshot());
        feed(&mut second, &after, &mut target);
        second.end();

        let unwanted = target.keys().filter(|key| !keeps_rows && !wanted.contains_key(key));
        let mut deletions = Vec::from_iter(unwanted.map(|key| format!("-D {key} -")));
        let lacking = wanted.iter().filter(|(key, value)| target.get(key) != Some(value));
        let mut rows = Vec::from_iter(lacking.map(|(key, value)| format!("+U {key} {value}")));
        let mut emitted = second.recorder.rows(OutputTag::Main);
        let mut emitted_rows = emitted.split_off(deletions.len().min(emitted.len()));
        [&mut deletions, &mut rows, &mut emitted, &mut emitted_rows].into_iter().for_each(|rows| rows.sort());
        prop_assert_eq!((emitted, emitted_rows), (deletions, rows));
    }
}
