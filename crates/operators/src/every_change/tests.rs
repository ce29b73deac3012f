//! Tests of `every_change.rs`: a batch gives what its changes would give one by one.

use proptest::prelude::*;
use weir_graph::PlannedOperator;

use crate::updating_runs::{APPENDING, UPDATING, operator, runner, support};

/// The changes that an operator emits for a script.
fn emitted(planned: &PlannedOperator, batch_rows: usize, script: &str) -> Vec<String> {
    let transcript = runner(planned, batch_rows).run(script);
    let lines = transcript.lines().filter_map(|line| line.strip_prefix("  main "));
    lines.filter(|line| !line.starts_with('(')).map(str::to_owned).collect()
}

/// The operator `op` of a job with the inputs `left` and `right`. The first has one row for each `k`.
fn over_keyed_rows(settings: &str) -> PlannedOperator {
    let job = format!(
        "name: j\noperators:\n- {{uid: left, kind: rows, columns: \"{UPDATING}\", updates_by: [k]}}\n\
         - {{uid: right, kind: rows, columns: \"r STRING\"}}\n- {{uid: rest, kind: out, input: right}}\n\
         - {{uid: op, every_change: true, {settings}}}\n- {{uid: out, kind: out, input: op}}"
    );
    let plan = support::planned(&job).unwrap_or_else(|problems| panic!("{problems}"));
    let mut operators = plan.vertices.into_iter().flat_map(|vertex| vertex.operators);
    operators.find(|operator| operator.uid.as_str() == "op").expect("it is in the job")
}

#[test]
fn update_is_one_change_and_so_is_a_deletion_of_a_keyed_row() {
    let script = "rows a 1 1 0 | a 1 1 1 | a 2 1 2 | a 2 1 3 | a 3 1 0";
    let upsert = "kind: upsert_by_key, key: [k], on_conflict: newest";
    let keyed = over_keyed_rows(&format!("{upsert}, input: left"));
    assert_eq!(emitted(&keyed, 100, script), ["+I a 1 1", "+U a 2 1", "-D a 2 1", "+I a 3 1"]);
    let joined = operator(UPDATING, &format!("{upsert}, every_change: true"));
    assert_eq!(emitted(&joined, 100, script), ["+I a 1 1", "+U a 2 1", "+U a 3 1"]);
}

#[test]
fn join_emits_a_row_that_its_batch_takes_back() {
    let join =
        over_keyed_rows("kind: join, join: left, inputs: [left, right], left_key: [k], right_key: [r]");
    let found = emitted(&join, 100, "rows a 1 1 0 | a 1 1 1 | a 2 1 2");
    assert_eq!(found, ["+I a 1 1 -", "-D a 1 1 -", "+I a 2 1 -"]);
}

proptest! {
    #[test]
    fn batch_gives_the_changes_of_its_single_rows(
        rows in prop::collection::vec((0u8..4, 0u8..9, 0u8..9), 1..30),
        batch_rows in 1usize..9,
        settings in prop::sample::select(vec![
            "kind: group_aggregate, key: [k], aggregates: [sum(v) AS total]",
            "kind: group_aggregate, aggregates: [max(v) AS most], changes: full",
            "kind: top_n, partition: [k], order_by: [v DESC], limit: 2",
            "kind: upsert_by_key, key: [k], on_conflict: newest",
            "kind: last_by_key, key: [k]",
        ]),
    ) {
        let rows = Vec::from_iter(rows.iter().map(|(key, value, time)| format!("k{key} {value} {time}")));
        let one_by_one: String = rows.iter().map(|row| format!("rows {row}\nclock 1\n")).collect();
        let expected = emitted(&operator(APPENDING, settings), 100, &one_by_one);
        let unmerged = operator(APPENDING, &format!("{settings}, every_change: true"));
        prop_assert_eq!(emitted(&unmerged, batch_rows, &format!("rows {}", rows.join(" | "))), expected);
    }
}
