//! What may change in a job that continues from its state. Each change is judged by the planner and then
//! done. The operator accepts what the planner accepts. A refusal names the operator, the setting or column,
//! and the cause.

use weir_graph::state_change::{Verdict, keeping_defaults, short_lifetimes, state_changes, verdicts};
use weir_graph::{JobPlan, PlannedOperator};
use weir_testkit::{Runner, context};

mod rewind;
mod support;

use support::{TestCatalog, planned};

/// A job whose operator `op` has these settings, over these columns and the event time `t`.
fn plan(columns: &str, settings: &str) -> JobPlan {
    let text = format!(
        "name: j\nconfig: {{parallelism.default: 1}}\noperators:\n\
         - {{uid: in, kind: rows, columns: \"{columns}, t TIMESTAMP\"}}\n\
         - {{uid: wm, kind: watermark, input: in, column: t}}\n\
         - {{uid: other, kind: watermark, input: in, column: t}}\n\
         - {{uid: op, {settings}}}\n\
         - {{uid: out, kind: out, input: op}}\n\
         - {{uid: rest, kind: out, input: other}}\n"
    );
    planned(&text).unwrap_or_else(|problems| panic!("{text}\n{problems}"))
}

fn operator(plan: &JobPlan) -> &PlannedOperator {
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.find(|operator| operator.uid.as_str() == "op").expect("it is planned")
}

fn runner(plan: &JobPlan) -> Runner {
    let planned = operator(plan);
    let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
    let operator = weir_operators::create(planned, context.clone()).expect("it was planned");
    Runner::new(operator, &context, clock)
}

/// The answer of the planner, one line per problem, and that of the operator when it has to restore in any
/// case.
fn change(old: (&str, &str, &str), new: (&str, &str)) -> (Vec<String>, weir_operator_api::Result<()>) {
    let (columns, settings, script) = old;
    let (before, after) = (plan(columns, settings), plan(new.0, new.1));
    let problems = state_changes(&before, &after, &TestCatalog).iter().map(ToString::to_string).collect();
    let mut runner_before = runner(&before);
    runner_before.run(script);
    let tables = runner_before.snapshot();
    assert!(
        tables.iter().any(|table| table.batches.iter().any(|batch| batch.num_rows() > 0)),
        "there is state"
    );
    let restored = runner(&after).restore(tables, weir_core::EventTime(5_000_000));
    (problems, restored)
}

fn taken(old: (&str, &str, &str), new: (&str, &str)) {
    let (problems, restored) = change(old, new);
    assert_eq!(problems, Vec::<String>::new(), "{old:?} -> {new:?}");
    restored.unwrap_or_else(|error| panic!("{old:?} -> {new:?}: {}", error.message));
}

fn refused(old: (&str, &str, &str), new: (&str, &str), expected: &[&str]) {
    let (problems, _) = change(old, new);
    assert_eq!(problems, expected, "{old:?} -> {new:?}");
}

const WINDOW: &str = "kind: window, input: wm, window: {type: tumble, size: 10 s}, ";
const ROWS: &str = "rows 1 2 11 | 2 3 12 | - - 13\nwm 5";

fn window(rest: &str) -> String {
    format!("{WINDOW}{rest}")
}

#[test]
fn window_takes_new_aggregates_and_wider_numbers() {
    let call =
        window("key: [k], aggregates: [max(v) AS m, sum(v) AS s, avg(v) AS a, count(distinct v) AS d]");
    for (narrow, wide) in [("INT", "BIGINT"), ("FLOAT", "DOUBLE"), ("DECIMAL(5,2)", "DECIMAL(9,2)")] {
        let old = format!("k {narrow}, v {narrow}");
        let new = format!("k {wide}, v {wide}");
        taken((&old, &call, ROWS), (&new, &call));
        let (problems, restored) = change((&new, &call, ROWS), (&old, &call));
        assert_eq!(problems.len(), 3, "{problems:?}");
        assert!(restored.is_err(), "{wide} to {narrow}");
    }
    let more = window("key: [k], aggregates: [min(v) AS least, MAX( v ) AS m]");
    let fewer = window("key: [k], aggregates: [max(v) AS m]");
    taken(("k INT, v INT", &fewer, ROWS), ("k INT, v INT", &more));
    taken(("k INT, v INT", &more, ROWS), ("k INT, v INT", &fewer));
}

#[test]
fn window_refuses_other_meanings() {
    let old = ("k INT, v INT", window("key: [k], aggregates: [max(v) AS m, sum(v) AS s]"));
    let old = (old.0, old.1.as_str(), ROWS);
    let to = |columns: &str, rest: &str, expected: &[&str]| refused(old, (columns, &window(rest)), expected);
    to(
        "k INT, v INT",
        "key: [v], aggregates: [max(v) AS m]",
        &["operator 'op', key: the state was kept with [k], the job has [v]; give the operator a new uid"],
    );
    to(
        "k INT, v INT",
        "key: [k], aggregates: [min(v) AS m, sum(v + 1) AS s]",
        &[
            "operator 'op', aggregates: the aggregate 'm' was 'max(v)' and is 'min(v)'",
            "operator 'op', aggregates: the aggregate 's' was 'sum(v)' and is 'sum(v + 1)'",
        ],
    );
    to(
        "k STRING, v DOUBLE",
        "key: [k], aggregates: [max(v) AS m, sum(v) AS s]",
        &[
            "operator 'op', key: the column 'k' is INT in state and STRING in the job, which is neither the \
             same nor wider",
            "operator 'op', aggregates: the aggregate 'm' is INT in state and DOUBLE in the job, which is \
             neither the same nor wider",
            "operator 'op', aggregates: the aggregate 's' is kept another way over INT than over DOUBLE",
        ],
    );
    let hop = "kind: window, input: wm, window: {type: hop, size: 10 s, slide: 5 s}, allowed_lateness: 1 s, \
               key: [k], aggregates: [max(v) AS m, sum(v) AS s]";
    let (problems, restored) = change(old, ("k INT, v INT", hop));
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(problems[0].contains("the job has {type: hop, slide: 5 s, size: 10 s};"), "{problems:?}");
    assert!(problems[0].starts_with("operator 'op', window: ") && problems[1].contains("allowed_lateness"));
    assert!(restored.is_err());
}

#[test]
fn rows_take_new_columns_that_may_be_null() {
    let kinds = [
        "kind: first_by_key, input: wm, key: [k]",
        "kind: absence, input: wm, key: [k], timeout: 10 s",
        "kind: last_by_key, input: wm, key: [k]",
        "kind: last_by_key, input: wm, key: [k], order_by: [v]",
    ];
    for settings in kinds {
        let old = ("k INT, v INT", settings, ROWS);
        taken(old, ("k BIGINT, v BIGINT, w STRING", settings));
        let (problems, restored) = change(old, ("k STRING, v STRING", settings));
        assert!(!problems.is_empty() && restored.is_err(), "{settings}: {problems:?}");
        let keyed = settings.replace("key: [k]", "key: [v]");
        let wanted =
            "operator 'op', key: the state was kept with [k], the job has [v]; give the operator a new uid";
        assert_eq!(change(old, ("k INT, v INT", &keyed)).0, [wanted]);
    }
    let first = kinds[0];
    refused(
        ("k INT, v INT", first, ROWS),
        ("k INT, w INT NOT NULL", first),
        &[
            "operator 'op', w: rows in state lack the column 'w', which may not be null in the job",
            "operator 'op', inputs: the column 'w' would start empty in the place of 'v': if they have \
             nothing to do with each other, add one and remove the other in separate changes",
        ],
    );
    refused(
        ("k INT, v INT", kinds[1], ROWS),
        ("k INT, v INT", "kind: absence, input: wm, key: [k], timeout: 20 s"),
        &["operator 'op', timeout: the state was kept with 10 s, the job has 20 s; give the operator a new \
             uid"],
    );
    refused(
        ("k INT, v INT", kinds[3], ROWS),
        ("k INT, v INT", "kind: last_by_key, input: wm, key: [k], order_by: [v DESC]"),
        &["operator 'op', order_by: the state was kept with [v], the job has [v DESC]; give the operator a \
             new uid"],
    );
}

#[test]
fn rows_and_calls_may_go_or_change_places() {
    let over = |calls: &str| format!("kind: over, input: wm, partition: [k], calls: [{calls}]");
    let [most, least] = ["max(v) AS m", "min(w) AS l"].map(|call| format!("{{call: {call}, rows: 2}}"));
    let join = "kind: join, join: semi, inputs: [wm, other], left_key: [k], right_key: [k]";
    let unchanged = [
        "kind: first_by_key, input: wm, key: [k]",
        "kind: absence, input: wm, key: [k], timeout: 10 s",
        join,
    ];
    let pairs = unchanged.map(|settings| (settings.to_owned(), settings.to_owned()));
    for (old, new) in pairs.into_iter().chain([(over(&format!("{least}, {most}")), over(&most))]) {
        let rows = "rows 1 2 3 1\nwm 5\nrows 2 3 4 12";
        taken(("k INT, v INT, w INT", &old, rows), ("v INT, k INT", &new));
    }
}

#[test]
fn joins_take_wider_rows_on_both_sides() {
    let join = "kind: window_join, inputs: [wm, shifted], left_key: [k], right_key: [k2], window: {type: \
                tumble, size: 10 s}";
    let both = |join: &str| {
        format!(
            "{join}}}\n- {{uid: shifted, kind: project, input: other, columns: [k AS k2, v AS v2, t AS t2]"
        )
    };
    let old = ("k INT, v INT", both(join));
    let rows = "rows 1 2 11 | 2 3 12\nrows@1 1 5 12\nwm 5";
    let old = (old.0, old.1.as_str(), rows);
    taken(old, ("k BIGINT, v BIGINT", &both(join)));
    let left = format!("{join}, join: left");
    refused(
        old,
        ("k INT, v STRING", &both(&left)),
        &[
            "operator 'op', join: the state was kept with inner, the job has left; give the operator a new \
             uid",
            "operator 'op', v: the column 'v' of rows in state is INT and STRING in the job, which is \
             neither the same nor wider",
            "operator 'op', v2: the column 'v2' of rows in state is INT and STRING in the job, which is \
             neither the same nor wider",
        ],
    );
}

#[test]
fn top_n_keeps_its_rule() {
    let top = |rule: &str, call: &str| {
        format!(
            "kind: window_top_n, input: counts, {rule}}}\n- {{uid: counts, kind: window, input: wm, key: \
             [k], window: {{type: tumble, size: 10 s}}, aggregates: [{call}]"
        )
    };
    let script = "rows 1 10 20 19.999999 7 | 2 10 20 19.999999 8\nwm 5";
    let rule = "partition: [k], order_by: [m DESC], limit: 2";
    let old = top(rule, "max(v) AS m");
    let old = ("k INT, v INT", old.as_str(), script);
    taken(
        old,
        ("k BIGINT, v BIGINT", &top(&format!("{rule}, rank_column: place"), "max(v) AS m, min(v) AS least")),
    );
    let other = "partition: [], order_by: [m ASC], limit: 3, ties: true";
    refused(
        old,
        ("k INT, v INT", &top(other, "max(v) AS m")),
        &[
            "operator 'op', partition: the state was kept with [k], the job has []; give the operator a new \
             uid",
            "operator 'op', limit: the state was kept with 2, the job has 3; give the operator a new uid",
            "operator 'op', rank: the state was kept with row_number, the job has rank; give the operator a \
             new uid",
            "operator 'op', order_by: the state was kept with [m DESC], the job has [m]; give the operator a \
             new uid",
        ],
    );
}

#[test]
fn quality_keeps_the_key_of_its_unique_rule() {
    let unique = |key: &str, within: &str| {
        let rule = format!("{{name: once, unique: {{key: {key}, within: {within}}}}}");
        format!("kind: quality, input: wm, rules: [{rule}]")
    };
    let old = unique("k", "10 s");
    let old = ("k INT, v INT", old.as_str(), ROWS);
    taken(old, ("k BIGINT, v STRING", &unique("k", "1 h")));
    taken(old, ("k INT, v INT", "kind: quality, input: wm, rules: [{name: known, not_null: v}]"));
    refused(
        old,
        ("k INT, v INT", &unique("v", "10 s")),
        &["operator 'op', rules.unique.key: the state was kept with [k], the job has [v]; give the \
             operator a new uid"],
    );
}

#[test]
fn joins_keep_what_their_numbers_of_partners_and_their_watermarks_rest_on() {
    let join = |rest: &str| format!("inputs: [wm, other], left_key: [k], right_key: [k], {rest}");
    let (regular, interval) =
        (join("kind: join, join: semi"), join("kind: interval_join, join: semi, lower: 0 s"));
    let old = ("k INT, v INT", regular.as_str(), ROWS);
    taken(old, ("k BIGINT, v BIGINT, w STRING", &format!("{regular}, left_state_ttl: 1 h")));
    let new_uid = "give the operator a new uid";
    let expected = format!("operator 'op', join: the state was kept with semi, the job has anti; {new_uid}");
    refused(old, (old.0, &join("kind: join, join: anti")), &[&expected]);
    let expected = format!("operator 'op', upper: the state was kept with 1 us, the job has 2 us; {new_uid}");
    refused(
        (old.0, &format!("{interval}, upper: 1 us"), ROWS),
        (old.0, &format!("{interval}, upper: 2 us")),
        &[&expected],
    );
}

#[test]
fn rules_may_get_a_partition_and_then_keep_it() {
    let rule = "rules: [{id: r, pattern: A B, within: 1 min}]";
    let by = |key: &str| format!("kind: rules, input: wm, partition: {key}, {rule}");
    let columns = "k INT, v INT";
    taken((columns, &by("k"), ROWS), ("k BIGINT, v INT, w STRING", &by("k")));
    let reason =
        "operator 'op', partition: the state was kept with [k], the job has [v]; give the operator a new uid";
    refused((columns, &by("k"), ROWS), (columns, &by("v")), &[reason]);
    let without = plan(columns, "kind: rules, input: wm, rules: [{id: r, when: v > 1}]");
    assert!(state_changes(&without, &plan(columns, &by("k")), &TestCatalog).is_empty());
    assert_eq!(state_changes(&plan(columns, &by("k")), &without, &TestCatalog).len(), 1);
}

#[test]
fn history_of_rules_may_change_but_not_the_types_of_its_columns() {
    let rules =
        |more: &str| format!("kind: rules, input: wm, partition: k, rules: [{{id: r, when: k > 1}}]{more}");
    let (columns, all) = ("k INT, v INT", rules(", history: 1 min"));
    let old = (columns, all.as_str(), ROWS);
    taken(old, ("k BIGINT, v BIGINT, w STRING", &rules(", history: 1 h")));
    taken(old, ("k INT, v STRING", &rules(", history: 1 s, history_columns: k")));
    taken(old, ("k INT, v STRING", &rules("")));
    let reason = "operator 'op', history_columns: the column 'v' is INT in state and STRING in the job, \
                  which is neither the same nor wider";
    refused(old, ("k INT, v STRING", &all), &[reason]);
}

const SUMS: &str = "name: j
operators:
- {uid: in, kind: rows, columns: 'k INT, v INT, w INT, t TIMESTAMP'}
- {uid: times, kind: watermark, input: in, column: t}
- {uid: prices, kind: project, input: times, columns: [k AS shop, v * 2 AS price, w AS tax, t]}
- {uid: sums, kind: group_aggregate, input: prices, key: [shop], aggregates: [sum(price) AS s, sum(tax) AS x]}
- {uid: large, kind: filter, input: sums, predicate: s > 1}
- {uid: out, kind: out, input: large, last_rows_by: [shop]}
";

/// The operators that a change of [`SUMS`] is refused for, with `!`, and those with a risk, with `?`.
fn objections(edits: &[(&str, &str)]) -> String {
    let changed = edits.iter().fold(SUMS.to_owned(), |text, (old, new)| text.replace(old, new));
    assert_ne!(changed, SUMS);
    let [old, new] = [SUMS, &changed].map(|text| planned(text).expect("the job is right"));
    let marked = |Verdict { uid, problems, risks, .. }| match (problems.is_empty(), risks.is_empty()) {
        (false, _) => Some(uid + "!"),
        (true, false) => Some(uid + "?"),
        (true, true) => None,
    };
    Vec::from_iter(verdicts(&old, &new, &TestCatalog).into_iter().filter_map(marked)).join(" ")
}

#[test]
fn names_on_the_way_to_state_do_not_matter() {
    assert_eq!(objections(&[("prices", "amounts"), ("large", "big")]), "");
    assert_eq!(objections(&[("'k INT", "'shop INT"), ("k AS shop", "shop")]), "");
}

#[test]
fn source_that_reads_its_rows_again_into_restored_state_is_a_risk() {
    assert_eq!(objections(&[("uid: in,", "uid: again,"), ("input: in,", "input: again,")]), "again?");
}

#[test]
fn job_file_may_compute_a_value_anew_but_not_a_key() {
    assert_eq!(objections(&[("v * 2", "v * 3")]), "sums?");
    assert_eq!(objections(&[("k AS shop", "w AS shop")]), "sums!");
    assert_eq!(objections(&[("v * 2 AS price, w AS tax", "w AS price, v * 2 AS tax")]), "sums!");
}

#[test]
fn new_uids_are_the_way_through_a_refusal() {
    let (filter, key) = (("s > 1", "s > 2"), ("k AS shop", "w AS shop"));
    assert_eq!(objections(&[filter]), "out~last_rows!");
    assert_eq!(objections(&[filter, ("uid: out", "uid: next")]), "next~last_rows?");
    assert_eq!(objections(&[key, ("sums", "totals")]), "out~last_rows?");
}

#[test]
fn group_that_expires_before_its_rows_are_taken_back_is_a_risk() {
    let is_risky = |join: &str| {
        let job = format!(
            "name: j
operators:
- {{uid: a, kind: rows, columns: 'k INT'}}
- {{uid: b, kind: rows, columns: 'j INT'}}
- {{uid: pairs, kind: join, inputs: [a, b], left_key: [k], right_key: [j], {join}}}
- {{uid: some, kind: filter, input: pairs, predicate: k > 1}}
- {{uid: n, kind: group_aggregate, input: some, key: [k], aggregates: [count(*) AS n], state_ttl: 1 h}}
- {{uid: out, kind: out, input: n}}"
        );
        !short_lifetimes(&planned(&job).expect("it is right"), &TestCatalog).is_empty()
    };
    let joins =
        ["join: left", "join: left, left_state_ttl: 2 h", "join: left, left_state_ttl: 1 h", "join: inner"];
    assert_eq!(joins.map(is_risky), [true, true, false, false]);
}

#[test]
fn only_a_sink_that_replaces_rows_by_key_takes_a_new_column_of_updating_rows() {
    let problems_and_risks = |sink: &str| {
        let [old, new] = ["", ", n + 1 AS more"].map(|more| {
            let job = format!(
                "name: j
operators:
- {{uid: counts, kind: rows, columns: 'k INT, n INT, __weir_change TINYINT NOT NULL', updates_by: [k]}}
- {{uid: shown, kind: project, input: counts, columns: [k, n{more}]}}
- {{uid: out, kind: out, input: shown, {sink}: true}}"
            );
            planned(&job).expect("it is right")
        });
        let out = verdicts(&old, &new, &TestCatalog).into_iter().find(|of| of.uid == "out");
        out.map(|of| (of.problems.len(), of.risks.len()))
    };
    assert_eq!(["by_key", "full_changes"].map(problems_and_risks), [Some((0, 1)), Some((1, 0))]);
}

/// A lookup on some columns of a source's updates, and its reader.
fn looked_up(columns: &str, ttl: &str, reader: &str) -> JobPlan {
    let job = format!(
        "name: j
config: {{parallelism.default: 3}}
operators:
- {{uid: a, kind: rows, columns: 'id INT, k INT, __weir_change TINYINT NOT NULL', updates_by: [id]}}
- {{uid: some, kind: project, input: a, columns: [{columns}]}}
- {{uid: l, kind: lookup, input: some, left_key: [k], right_key: [j], {ttl}
    table: {{kind: rows, columns: 'j INT, v INT'}}}}
- {{uid: reader, input: l, key: [k], kind: {reader}}}
- {{uid: out, kind: out, input: reader}}"
    );
    planned(&job).expect("it is right")
}

#[test]
fn kept_results_leave_rows_in_the_order_of_their_source_where_the_last_one_wins() {
    for (reader, subtasks) in [
        ("upsert_by_key, on_conflict: newest", Some(1)),
        ("upsert_by_key, on_conflict: error", None),
        ("group_aggregate, aggregates: [last(v) AS v]", Some(1)),
        ("group_aggregate, aggregates: [max(v) AS v]", None),
    ] {
        for columns in ["id, k", "k"] {
            let defaults = keeping_defaults(&looked_up(columns, "", reader), None, &TestCatalog);
            assert_eq!(defaults[0].parallelism, subtasks, "{reader} of {columns}");
        }
    }
}

#[test]
fn lookup_that_expires_before_its_rows_are_taken_back_is_a_risk() {
    let risks = |ttl| short_lifetimes(&looked_up("id, k", ttl, "upsert_by_key"), &TestCatalog).len();
    assert_eq!(["", "state_ttl: 1 h,"].map(risks), [0, 1]);
}

#[test]
fn kept_results_expire_after_the_step_before_them_unless_they_are_random() {
    let job = "name: j
operators:
- {uid: a, kind: rows, columns: 'k INT, sign BIGINT'}
- {uid: changes, kind: unsigned_rows, input: a, column: sign, state_ttl: 1 s}
- {uid: drawn, kind: random, input: changes, column: bytes}
- {uid: found, kind: lookup, input: drawn, left_key: [k], right_key: [j],
    table: {kind: rows, columns: 'j INT, v INT'}}
- {uid: out, kind: out, input: found, full_changes: true}";
    let defaults = keeping_defaults(&planned(job).expect("it is right"), None, &TestCatalog);
    let ttls = Vec::from_iter(defaults.iter().map(|step| step.settings.get("state_ttl")));
    assert_eq!(ttls, [None, Some(&"2000000 us".into())]);
}

#[test]
fn changelog_takes_its_state_into_a_ttl_and_has_none_before_a_final_result() {
    let job = |ttl: &str, sink: &str| {
        let text = format!(
            "name: j\nconfig: {{table.exec.state.changelog-ttl: {ttl}}}\noperators:\n\
             - {{uid: in, kind: rows, columns: 'k STRING, v BIGINT'}}\n\
             - {{uid: sums, kind: group_aggregate, input: in, key: [k], aggregates: ['sum(v) AS n']}}\n\
             - {{uid: out, kind: out, input: sums, {sink}}}"
        );
        support::planned(&text).expect("the job is right")
    };
    let [old, new] = ["0 s", "1 h"].map(|ttl| job(ttl, "full_changes: true"));
    let has_ttl = |plan: &weir_graph::JobPlan| {
        plan.vertices.iter().flat_map(|of| &of.operators).any(|of| of.settings.contains_key("state_ttl"))
    };
    assert_eq!([&old, &new, &job("1 h", "last_rows_by: [n]")].map(has_ttl), [false, true, false]);
    assert_eq!([&old, &new].map(|plan| short_lifetimes(plan, &TestCatalog).len()), [0, 1]);
    let verdicts = weir_graph::state_change::verdicts(&old, &new, &TestCatalog);
    assert!(verdicts.iter().any(|verdict| verdict.uid == "sums~changelog" && !verdict.is_new));
    assert!(verdicts.iter().all(|verdict| verdict.problems.is_empty()));
}

/// A group with a TTL, then a `changelog`, then an operator with these settings.
fn after_expiring_sums(derived_ttl: &str, reader: &str) -> weir_graph::JobPlan {
    let text = format!(
        "name: j\nconfig: {{table.exec.state.derived-ttl: {derived_ttl}}}\noperators:\n\
         - {{uid: in, kind: rows, columns: 'k STRING, v BIGINT', endless: true}}\n\
         - {{uid: timed, kind: watermark, input: in, column: t, time: from_epoch_millis(v), \
         max_out_of_orderness: 1 s}}\n\
         - {{uid: sums, kind: group_aggregate, input: timed, key: [k], aggregates: ['sum(v) AS n'], \
         state_ttl: 1 h}}\n\
         - {{uid: reader, input: sums, {reader}}}\n\
         - {{uid: out, kind: out, input: reader}}"
    );
    support::planned(&text).expect("the job is right")
}

/// Whether a `changelog` of the plan follows the TTL of its input.
fn has_derived_ttl(plan: &weir_graph::JobPlan) -> bool {
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.any(|operator| operator.kind == "changelog" && operator.settings.contains_key("feeder"))
}

#[test]
fn changelog_keeps_its_rows_for_a_reader_that_never_forgets() {
    for reader in [
        "kind: upsert_by_key, key: [n]",
        "kind: top_n, partition: [n], order_by: [k], limit: 2",
        "kind: group_aggregate, key: [n], aggregates: ['count(k) AS total']",
    ] {
        let plans =
            ["", ", state_ttl: 1 h"].map(|ttl| after_expiring_sums("enabled", &format!("{reader}{ttl}")));
        assert_eq!(plans.each_ref().map(has_derived_ttl), [false, true], "{reader}");
    }
}

#[test]
fn restore_that_drops_the_rows_of_a_changelog_is_refused() {
    let [old, new] = ["disabled", "enabled"]
        .map(|derived| after_expiring_sums(derived, "kind: upsert_by_key, key: [n], state_ttl: 1 h"));
    let problems = [&old, &new].map(|before| {
        verdicts(before, &new, &TestCatalog).iter().map(|verdict| verdict.problems.len()).sum::<usize>()
    });
    assert_eq!(problems, [1, 0]);
}

#[test]
fn key_of_a_sink_that_rows_may_share_has_no_bound_while_it_is_active() {
    let is_marked = |rule: &str| {
        let reader = format!("kind: upsert_by_key, key: [n], state_ttl: 1 h, on_conflict: {rule}");
        let plan = after_expiring_sums("enabled", &reader);
        weir_graph::state_change::unbounded_state(&plan, &TestCatalog).contains_key("reader")
    };
    assert_eq!(["error", "newest"].map(is_marked), [false, true]);
}
