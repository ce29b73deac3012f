//! How the planner places joins, and what it refuses.

use super::*;

/// A stream joined with itself under other names, and a sink. `before` is what the right side reads.
fn self_join(kind: &str, before: &str, settings: &[(&str, Value)]) -> SubmittedJob {
    let columns = Value::List(["a AS ra", "b AS rb", "t AS rt"].map(Value::from).to_vec());
    let mut join =
        operator("j", kind, &["wm", "right"], &[("left_key", "a".into()), ("right_key", "ra".into())]);
    join.settings.extend(settings.iter().map(|(field, value)| ((*field).to_owned(), value.clone())));
    let mut operators =
        vec![source(), watermark(), operator("right", "project", &[before], &[("columns", columns)]), join];
    operators
        .extend((before == "last").then(|| operator("last", "last_by_key", &["wm"], &[("key", "a".into())])));
    operators.push(operator("kept", "project", &["j"], &[("columns", "a".into())]));
    operators.push(operator("sink", "out", &["kept"], &[("any", true.into())]));
    job(2, operators)
}

#[test]
fn both_inputs_are_spread_by_their_keys_and_unread_columns_are_left_out() {
    let settings = [("lower", "-1 s".into()), ("upper", "0 s".into()), ("condition", "b = rb".into())];
    check(&self_join("interval_join", "wm", &settings), expect_test::expect![[r#""#]]);
}

#[test]
fn upserts_become_full_changes_and_a_join_without_keys_has_one_subtask() {
    let settings = [("left_key", Value::List(Vec::new())), ("right_key", Value::List(Vec::new()))];
    check(&self_join("join", "last", &settings), expect_test::expect![[r#""#]]);
}

#[test]
fn what_a_join_cannot_do_is_refused() {
    let bounds = [("lower", "0 s".into()), ("upper", "0 s".into())];
    let jobs = [
        self_join("interval_join", "last", &bounds),
        self_join("interval_join", "wm", &[("join", "semi".into()), ("event_time", "right".into())]),
        self_join("temporal_join", "last", &[("left_key", "b".into()), ("right_key", "rb".into())]),
        self_join(
            "join",
            "wm",
            &[("right_key", "rb".into()), ("null_equal", "b".into()), ("condition", "a".into())],
        ),
    ];
    let problems = jobs.iter().flat_map(|job| plan(job, &FakeCatalog).expect_err("it is wrong"));
    expect_test::expect![[r#""#]]
        .assert_eq(&problems.map(|problem| format!("{problem}\n")).collect::<String>());
}
