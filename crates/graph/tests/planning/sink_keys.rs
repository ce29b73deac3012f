//! A deletion must not remove another row that has the same key in the sink.

use super::*;

const SESSION: &[(&str, &str)] = &[("type", "session"), ("gap", "5 s")];
const TUMBLE: &[(&str, &str)] = &[("type", "tumble"), ("size", "5 s")];

/// Whether the sink's rows go through an `upsert_by_key`, which keeps all rows of a key.
fn keeps_all_rows(spec: &[(&str, &str)], between: Option<SubmittedOperator>, key: &[&str]) -> bool {
    let mut late = window("win", "wm", "a");
    let spec = spec.iter().map(|(field, value)| ((*field).to_owned(), Value::from(*value)));
    late.settings.insert("window".into(), Value::Map(spec.collect()));
    late.settings.insert("allowed_lateness".into(), "60 s".into());
    let sink = keep("out", between.as_ref().map_or("win", |operator| &operator.uid), key);
    let operators = [source(), watermark(), late].into_iter().chain(between).chain([sink]);
    let changes = describe_changes(&job(2, operators.collect()));
    assert!(changes.contains("out~last_rows <- upsert"), "{changes}");
    changes.contains("out~upsert_by_key <- full")
}

#[test]
fn all_rows_of_a_shared_key_are_kept_if_upserts_can_delete() {
    let filter = || Some(operator("few", "filter", &["win"], &[("predicate", "n = 1".into())]));
    let with = |item| Some(project("win", &["a", "window_start", item]));
    assert!(keeps_all_rows(SESSION, None, &["a"]));
    assert!(keeps_all_rows(SESSION, with("n"), &["a"]));
    assert!(keeps_all_rows(TUMBLE, filter(), &["a"]));
    assert!(keeps_all_rows(TUMBLE, with("may_fail(n) AS m"), &["a"]));

    assert!(!keeps_all_rows(TUMBLE, None, &["a"]));
    assert!(!keeps_all_rows(TUMBLE, with("n AS m"), &["a"]));
    assert!(!keeps_all_rows(SESSION, filter(), &["a", "window_start"]));
}

#[test]
fn sink_may_refuse_an_input_that_deletes_its_keys() {
    let last = || operator("last", "last_by_key", &["wm"], &[("key", "a".into())]);
    let count = |input, key: &str| {
        let settings = [("key", key.into()), ("aggregates", "count(*) AS n".into())];
        operator("count", "group_aggregate", &[input], &settings)
    };
    let top =
        |n| operator("top", "top_n", &["wm"], &[("partition", "a".into()), ("limit", Value::Integer(n))]);
    let filter = |input, sql: &str| operator("few", "filter", &[input], &[("predicate", sql.into())]);
    let late = |spec: &[(&str, &str)]| {
        let (mut late, spec) = (window("win", "wm", "a"), spec.iter().map(|of| (of.0.into(), of.1.into())));
        late.settings.insert("window".into(), Value::Map(spec.collect()));
        late.settings.insert("allowed_lateness".into(), "60 s".into());
        late
    };
    for (steps, key, deletes) in [
        (vec![filter("wm", "b = 1")], "a", false),
        (vec![last()], "a", false),
        (vec![last()], "b", true),
        (vec![last(), filter("last", "a = 1")], "a", false),
        (vec![last(), filter("last", "b = 1")], "a", true),
        (vec![last(), project("last", &["f(a) AS x", "f(b) AS y"])], "x", false),
        (vec![last(), project("last", &["f(a) AS x", "f(b) AS y"])], "y", true),
        (vec![count("wm", "b")], "b", false),
        (vec![last(), count("last", "a")], "a", false),
        (vec![last(), count("last", "b")], "b", true),
        (vec![top(1)], "a", false),
        (vec![top(3)], "a", true),
        (vec![late(TUMBLE)], "window_start", false),
        (vec![late(SESSION)], "window_start", true),
    ] {
        let settings = [("any", true.into()), ("key", key.into()), ("cure", "choose".into())];
        let sink = operator("out", "out", &[&steps[steps.len() - 1].uid], &settings);
        let mut job = job(2, [source(), watermark()].into_iter().chain(steps).chain([sink]).collect());
        job.config.insert("execution.checkpointing.interval".into(), "0 s".into());
        plan(&job, &FakeCatalog).expect("it has no checkpoints");
        job.config.insert("execution.checkpointing.interval".into(), "1 s".into());
        let refusal = plan(&job, &FakeCatalog).err().map(|all| all[0].reason.ends_with(", and choose"));
        assert_eq!(refusal, deletes.then_some(true), "{job:?}");
    }
}

#[test]
fn computed_key_takes_deletions_only_if_it_identifies_a_window() {
    let keeps_all = |spec, bound: &str, value, key: &[&str]| {
        keeps_all_rows(spec, Some(project("win", &["a", &format!("{bound} AS x"), value])), key)
    };
    for bound in ["epoch_millis(window_start)", "EPOCH_MICROS(window_end)", "window_end"] {
        assert!(!keeps_all(SESSION, bound, "n", &["a", "x"]), "{bound}");
        assert!(keeps_all(SESSION, bound, "n", &["x"]), "{bound}");
    }
    for bound in ["epoch_millis(window_start) = 0", "hour(window_start)", "a"] {
        assert!(keeps_all(SESSION, bound, "n", &["a", "x"]), "{bound}");
        assert!(keeps_all(TUMBLE, bound, "may_fail(n) AS m", &["a", "x"]), "{bound}");
        assert!(!keeps_all(TUMBLE, bound, "n", &["a", "x"]), "{bound}");
    }
    let start = "epoch_millis(window_start)";
    assert!(!keeps_all(TUMBLE, start, "may_fail(n) AS m", &["a", "x"]));
    assert!(keeps_all(&[("type", "session"), ("gap", "500 us")], start, "n", &["a", "x"]));
    let cumulate = &[("type", "cumulate"), ("size", "10 s"), ("step", "5 s")];
    assert!(keeps_all(cumulate, start, "may_fail(n) AS m", &["a", "x"]));
}
