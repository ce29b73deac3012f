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
    check(
        &self_join("interval_join", "wm", &settings),
        expect_test::expect![[r#"
        src -> wm -> right x2
          src Whole (a, b, t) Main->[1].0
          wm Whole (a, b, t) Main->[2].0; Main->v1.0 Hash { columns: [0] }
          right Whole (ra, rb, rt) Main->v1.1 Hash { columns: [0] }
        j -> kept -> sink x2
          j Whole (a, b, t, ra, rb, rt) Main->[1].0
          kept Whole (a) Main->[2].0
          sink Whole (a) 
    "#]],
    );
}

#[test]
fn upserts_become_full_changes_and_a_join_without_keys_has_one_subtask() {
    let settings = [("left_key", Value::List(Vec::new())), ("right_key", Value::List(Vec::new()))];
    check(
        &self_join("join", "last", &settings),
        expect_test::expect![[r#"
        src -> wm x2
          src Whole (a, b, c, t) Main->[1].0
          wm Whole (a, b, c, t) Main->v1.0 Hash { columns: [0] }; Main->v3.0 Rescale
        last -> right x2
          last Whole (a, b, c, t, __weir_change) Main->[1].0
          right Whole (ra, rb, rt, __weir_change) Main->v2.0 Hash { columns: [0] }
        right~changelog x2
          right~changelog Whole (ra, rb, rt, __weir_change) Main->v3.1 Rescale
        j x1
          j Whole (a, b, c, t, ra, rb, rt, __weir_change) Main->v4.0 Rescale
        kept -> sink x2
          kept Whole (a, __weir_change) Main->[1].0
          sink Whole (a, __weir_change) 
    "#]],
    );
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
    expect_test::expect![[r#"
        operator 'j', inputs: 'right' updates its rows, and this operator takes only streams that never do: let it read the stream before last_by_key, or, behind a step with allowed_lateness, an append_only with 'results: final'
        operator 'j', lower: is required: left.time + lower <= right.time <= left.time + upper
        operator 'j', upper: is required: left.time + lower <= right.time <= left.time + upper
        operator 'j', event_time: must be left: results of semi and anti joins have no right columns
        operator 'j', right_key: the second input has its versions by (ra): name these columns, and compare others in the condition
        operator 'j', null_equal: 'b' is not a column of left_key
        operator 'j', right_key: 'rb' (STRING) cannot equal 'a' (BIGINT): cast one in a project before
        operator 'j', condition: must be Boolean, but 'a' is Int64
    "#]]
        .assert_eq(&problems.map(|problem| format!("{problem}\n")).collect::<String>());
}

#[test]
fn unique_key_has_columns_of_an_input_that_changes() {
    let planned = |before: &str, key: &str| {
        plan(&self_join("join", before, &[("right_unique_key", key.into())]), &FakeCatalog)
    };
    assert!(planned("last", "rb").is_ok());
    let refused = [planned("wm", "rb"), planned("last", "b")].map(|plan| plan.expect_err("it is wrong"));
    expect_test::expect![[r#"
        operator 'j', right_unique_key: this input only appends: leave it out, or put a last_by_key before the join
        operator 'j', right_unique_key: there is no column 'b'; the input has ra, rb, rt, __weir_change; did you mean 'rb'?
    "#]]
        .assert_eq(&refused.into_iter().flatten().map(|problem| format!("{problem}\n")).collect::<String>());
}

#[test]
fn late_results_are_accepted_unless_a_step_downstream_could_drop_them() {
    let accepts = |job: &SubmittedJob| {
        let planned = plan(job, &FakeCatalog).expect("it is valid");
        let mut operators = planned.vertices.iter().flat_map(|vertex| &vertex.operators);
        let join = operators.find(|step| step.uid.as_str() == "j").expect("it is planned");
        planned.accepts_late_results_of(join)
    };
    let mut job = self_join("temporal_join", "wm", &[]);
    assert!(accepts(&job));
    let mut rebuild = job.clone();
    let sink = rebuild.operators.last_mut().expect("it has a sink");
    sink.settings.insert(weir_graph::rebuild::MUTED.to_owned(), Value::Bool(true));
    sink.settings.insert(weir_graph::rebuild::SINK_KEY.to_owned(), Value::List(vec!["a".into()]));
    assert!(accepts(&rebuild));
    job.operators.push(window("win", "j", "b"));
    job.operators.push(operator("counts", "out", &["win"], &[]));
    assert!(!accepts(&job));
}
