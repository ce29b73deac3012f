//! How the stages of a PyFlink program are wired.

use weir_graph::{OutputTag, Partitioning};

use super::*;

fn stage(uid: &str, inputs: &[&str], key: &[&str]) -> SubmittedOperator {
    let texts = |texts: &[&str]| Value::List(texts.iter().map(|text| Value::from(*text)).collect());
    let schema = texts(&["_key BYTES", "_time TIMESTAMP(3)"]);
    let side = Value::from([("name", "late".into()), ("schema", schema.clone())]);
    let settings = [
        ("function", Value::from([("kind", "python".into()), ("factory", "mine.create".into())])),
        ("key", texts(key)),
        ("schema", schema),
        ("side_outputs", Value::List(vec![side])),
    ];
    operator(uid, "python_process", inputs, &settings)
}

#[test]
fn each_keyed_stage_has_its_own_exchange_and_a_second_input_is_broadcast() {
    let (source, timed) = (source(), watermark());
    let first = stage("first", &[&timed.uid], &[]);
    let second = stage("second", &["first"], &["_key"]);
    let third = stage("third", &["second", "first.late"], &["_key"]);
    let sink = operator("out", "out", &["third"], &[]);
    let planned =
        plan(&job(2, vec![source, timed, first, second, third, sink]), &FakeCatalog).expect("it is right");
    let edges = Vec::from_iter(planned.edges.iter().map(|edge| (edge.input, edge.partitioning.clone())));
    let hash = Partitioning::Hash { columns: vec![0] };
    assert_eq!(edges.iter().filter(|edge| **edge == (0, hash.clone())).count(), 2, "{edges:?}");
    assert_eq!(edges.last(), Some(&(1, Partitioning::Broadcast)));
    assert!(planned.edges.iter().all(|edge| weir_core::batch::event_time_index(&edge.schema).is_some()));
    let routes = planned.vertices.iter().flat_map(|vertex| &vertex.operators).flat_map(|of| &of.routes);
    assert_eq!(routes.filter(|route| route.output == OutputTag::Side(0)).count(), 1);
}

#[test]
fn rows_with_turns_are_spread_over_a_stage_without_a_key() {
    let mut dealing = stage("dealing", &[&watermark().uid], &[]);
    let schema = Value::List(vec!["value BYTES".into(), "_turn BIGINT".into()]);
    dealing.settings.insert("schema".to_owned(), schema);
    let (slow, sink) = (stage("slow", &["dealing"], &[]), operator("out", "out", &["slow"], &[]));
    let planned =
        plan(&job(2, vec![source(), watermark(), dealing, slow, sink]), &FakeCatalog).expect("it is right");
    let by_turn = Partitioning::Hash { columns: vec![1] };
    assert_eq!(planned.edges.iter().filter(|edge| edge.partitioning == by_turn).count(), 1);
}

#[test]
fn broadcast_has_one_sender_and_holds_the_watermark_only_with_event_time() {
    for (broadcast, is_timeless) in [(source().uid, true), (watermark().uid, false)] {
        let reader = stage("reader", &[&watermark().uid, &broadcast], &[]);
        let sink = operator("out", "out", &["reader"], &[]);
        let job = job(2, vec![source(), watermark(), reader, sink]);
        let planned = plan(&job, &FakeCatalog).expect("it is right");
        let edge = planned.edges.iter().find(|edge| edge.input == 1).expect("a second input");
        assert_eq!(planned.vertices[edge.source.index()].parallelism, 1);
        assert_eq!(planned.is_timeless(edge), is_timeless, "from '{broadcast}'");
    }
}

#[test]
fn other_key_function_is_refused_unless_it_is_declared_the_same() {
    let with_outline = |outline: &str| {
        let mut keyed = stage("keyed", &["first"], &["_key"]);
        let function =
            [("kind", "python".into()), ("factory", "mine.create".into()), ("outline", outline.into())];
        keyed.settings.insert("function".to_owned(), Value::from(function));
        let (first, sink) =
            (stage("first", &[&watermark().uid], &[]), operator("out", "out", &["keyed"], &[]));
        plan(&job(1, vec![source(), watermark(), first, keyed, sink]), &FakeCatalog).expect("it is right")
    };
    let fits = |old: &str, new: &str| {
        weir_graph::state_change::state_changes(&with_outline(old), &with_outline(new), &FakeCatalog)
            .is_empty()
    };
    let (first, second, declared) = ("f; key versions: v1", "f; key versions: v2", "f; key versions: v2 v1");
    assert!(!fits(first, second));
    assert!(fits(first, declared) && fits(declared, first) && fits(declared, second) && fits("f", second));
}
