//! The rules that every source and sink keeps, against a real broker.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_connector_api::promotion::Effect;
use weir_connector_api::{SinkContext, SinkCut, SinkState};
use weir_core::{Batch, Value};
use weir_testkit::rules::{
    FaultySetup, History, Migration, Outcome, RefusedUpdate, SinkCheck, SourceCheck, Values, updating,
};
use weir_testkit::sink_contract::context;
use weir_testkit::{KafkaBroker, TestSink, read_rows};

use crate::tests::settings;
use crate::{KafkaSink, KafkaSource};

weir_testkit::source_rules!(kafka_source {
    values: rounded_decimal,
    #[ignore = "make test-long"]
    migration: new_topic_and_field,
    #[ignore = "make test-long"]
    refused_update: unreadable_update,
    #[ignore = "make test-long"]
    faulty_setup: no_right_to_read,
    history: replaced_input,
});

weir_testkit::sink_rules!(kafka_sink {
    #[ignore = "make test-long"]
    values: written_rows,
    #[ignore = "make test-long"]
    migration: new_partition,
    refused_update: update_that_is_too_long,
    equal_keys: "Keys are compared as bytes.",
    #[ignore = "make test-long"]
    faulty_setup: no_right_to_write,
    #[ignore = "make test-long"]
    history: replaced_output,
});

async fn with_topic(broker: KafkaBroker) -> KafkaBroker {
    broker.create_topic("t", 1).await;
    broker
}

async fn replace_topic(broker: &KafkaBroker) {
    broker.delete_topic("t").await;
    broker.create_topic("t", 1).await;
}

/// A source whose topic has one record.
fn source(broker: &KafkaBroker, format: &str, value: &str) -> SourceCheck<'static> {
    broker.produce("t", &[(0, "k", Some(value))]);
    let schema = Value::List(vec!["n DECIMAL(3,2)".into()]);
    SourceCheck::new(&KafkaSource, settings(broker, "t*", &[("format", format.into()), ("schema", schema)]))
}

const INSERT: &str = r#"{"op":"c","after":{"n":1.235}}"#;

async fn rounded_decimal() -> Values {
    let broker = with_topic(KafkaBroker::start()).await;
    source(&broker, "debezium-json", INSERT).values(&["1.24,0"]).await
}

async fn new_topic_and_field() -> Migration {
    let broker = with_topic(KafkaBroker::start()).await;
    let migrate = async || {
        broker.create_topic("t2", 1).await;
        broker.produce("t2", &[(0, "k", Some(r#"{"new":1,"n":2}"#))]);
    };
    source(&broker, "json", "{}").migration(1, migrate, &["2.00"]).await
}

async fn unreadable_update() -> RefusedUpdate {
    let broker = with_topic(KafkaBroker::start()).await;
    let event = r#"{"op":"u","before":{"n":1.235},"after":{"n":1000}}"#;
    let update = async || broker.produce("t", &[(0, "k", Some(event))]);
    source(&broker, "debezium-json", INSERT).refused_update(1, update).await
}

async fn no_right_to_read() -> FaultySetup {
    let broker = with_topic(KafkaBroker::start_with_rights()).await;
    let check = source(&broker, "json", "{}");
    broker.allow_only("TOPIC", "t", &["DESCRIBE"]);
    check.faulty_setup("READ").await
}

async fn replaced_input() -> History {
    let broker = with_topic(KafkaBroker::start()).await;
    let replace = async || {
        replace_topic(&broker).await;
        broker.produce("t", &[(0, "k", Some("{}")); 3]);
    };
    source(&broker, "json", "{}").history(1, replace, Outcome::Stops("created again")).await
}

fn numbers() -> SchemaRef {
    Arc::new(Schema::new(["p", "n"].map(|name| Field::new(name, DataType::Int32, true)).to_vec()))
}

/// A sink whose target is all values in so many partitions.
fn sink<'a>(
    broker: &'a KafkaBroker,
    input: SchemaRef,
    more: &[(&str, Value)],
    partitions: i32,
) -> SinkCheck<'a, impl AsyncFn() -> Vec<String> + use<'a>> {
    let map = settings(broker, "t", &[more, &[("slots", Value::Integer(1))]].concat());
    SinkCheck::new(&KafkaSink, map, input, async move || {
        broker.settled("t", partitions).into_values().flatten().map(|(_, value)| value).collect()
    })
}

async fn written_rows() -> Values {
    let broker = with_topic(KafkaBroker::start()).await;
    sink(&broker, numbers(), &[], 1).values("0 -2147483648", &[r#"{"p":0,"n":-2147483648}"#]).await
}

async fn new_partition() -> Migration {
    let broker = with_topic(KafkaBroker::start()).await;
    let (grow, shown) = (async || broker.add_partitions("t", 2).await, [r#"{"n":1}"#, r#"{"n":2}"#]);
    sink(&broker, numbers(), &[("partition", "p".into())], 2).migration("0 1", grow, "1 2", &shown).await
}

async fn update_that_is_too_long() -> RefusedUpdate {
    let broker = with_topic(KafkaBroker::start()).await;
    let long = "x".repeat(200);
    let check = async |more: &[(&str, Value)], update: &str| {
        replace_topic(&broker).await;
        let more = [more, &[("key", "k".into()), ("max_record_bytes", Value::Integer(100))]].concat();
        sink(&broker, updating("k BIGINT, v STRING"), &more, 1).refused_update("+I 1 a", update).await
    };
    let (upsert, update) = (("upsert", Value::from(true)), format!("-U 1 a | +U 1 {long}"));
    check(std::slice::from_ref(&upsert), &format!("-U 1 a | +I 2 {long} | +U 1 {long}")).await;
    check(&[("format", "debezium-json".into())], &update).await;
    replace_topic(&broker).await;
    let limited = [upsert.clone(), ("key", "k".into()), ("max_record_bytes", Value::Integer(100))];
    let parted = sink(&broker, updating("k BIGINT, v STRING"), &limited, 1);
    parted.parted_update("+I 1 a", "-U 1 a", &format!("+U 1 {long}")).await;
    check(&[upsert], &update).await
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_update_writes_no_event_and_the_next_one_deletes_the_old_row() {
    let (broker, long) = (with_topic(KafkaBroker::start()).await, "x".repeat(200));
    let more = [
        ("format", "debezium-json".into()),
        ("delivery", "at_least_once".into()),
        ("key", "k".into()),
        ("max_record_bytes", Value::Integer(100)),
    ];
    let input = updating("k BIGINT, v STRING");
    let mut context = SinkContext { input, ..context(&settings(&broker, "t", &more), 1) };
    let attempts = [
        (["1 a 0 | 1 a 1".to_owned(), format!("1 {long} 2")], 1),
        ([format!("1 {long} 1"), "1 b 2 | 1 b 1".to_owned()], 0),
    ];
    for (batches, bad_count) in attempts {
        let (mut writer, mut bad) = (KafkaSink.writer(context.clone()).await.expect("opens"), Vec::new());
        for rows in batches {
            bad.extend(writer.write(Batch::new(read_rows(&context.input, &rows), 0)).await.expect("goes on"));
        }
        assert_eq!(bad.len(), bad_count);
        let tables = writer.prepare(SinkCut::End).await.expect("delivers").tables;
        context.restored = vec![SinkState { subtask: context.subtask, values: Vec::new(), tables }];
    }
    let events = Vec::from_iter(broker.committed("t", 1).into_values().flatten().map(|(_, value)| value));
    let expected = [
        r#"{"before":null,"after":{"k":1,"v":"a"},"op":"c"}"#,
        r#"{"before":{"k":1,"v":"a"},"after":null,"op":"d"}"#,
        r#"{"before":null,"after":{"k":1,"v":"b"},"op":"c"}"#,
        r#"{"before":{"k":1,"v":"b"},"after":null,"op":"d"}"#,
    ];
    assert_eq!(events, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn tombstone_is_not_folded_into_a_refused_row() {
    let (broker, long) = (with_topic(KafkaBroker::start()).await, "x".repeat(200));
    let more = [
        ("upsert", true.into()),
        ("delivery", "at_least_once".into()),
        ("key", "k".into()),
        ("max_record_bytes", Value::Integer(100)),
    ];
    let input = updating("k BIGINT, v STRING");
    let rows = read_rows(&input, &format!("1 a 3 | 1 b 0 | 1 b 3 | 1 {long} 0 | 1 {long} 1 | 1 {long} 2"));
    let context = SinkContext { input, ..context(&settings(&broker, "t", &more), 1) };
    let mut writer = KafkaSink.writer(context).await.expect("opens");
    assert_eq!(writer.write(Batch::new(rows, 0)).await.expect("goes on").len(), 2);
    writer.prepare(SinkCut::End).await.expect("delivers");
    let values = broker.committed("t", 1).into_values().flatten();
    assert_eq!(Vec::from_iter(values.map(|(_, value)| value.starts_with('{'))), [true, false]);
}

async fn no_right_to_write() -> FaultySetup {
    let broker = with_topic(KafkaBroker::start_with_rights()).await;
    let revoke = async || broker.allow_only("TOPIC", "t", &["DESCRIBE", "READ"]);
    sink(&broker, numbers(), &[], 1).faulty_setup("0 1", revoke, "0 2", "uthoriz").await
}

async fn replaced_output() -> History {
    let broker = with_topic(KafkaBroker::start()).await;
    let replace = async || replace_topic(&broker).await;
    sink(&broker, numbers(), &[], 1).history("0 1", replace, "0 2", Outcome::Stops("published")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_retires_the_primary() {
    let (broker, input) = (with_topic(KafkaBroker::start()).await, weir_testkit::schema("n INT"));
    let shown = [r#"{"n":1}"#, r#"{"n":2}"#, r#"{"n":4}"#];
    let check = || sink(&broker, Arc::clone(&input), &[], 1);
    let outlook = check().promotion(["1", "2", "3", "4"], Effect::Exact, &shown).await;
    assert_eq!(outlook.text, "the topic 't' already has the output of checkpoint 2");
    replace_topic(&broker).await;
    // MirrorMaker copies a marker with its text.
    let mirror = async || {
        let group = format!("weir-{:032x}-out-0", 0xdb00);
        let (offset, text) = broker.group_offset(&group, "t");
        replace_topic(&broker).await;
        broker.set_group_offset(&group, "t", (offset, &text));
    };
    check().promotion_on_replica("1", mirror).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_notices_a_replica_behind_an_idle_copy() {
    let (broker, group) = (with_topic(KafkaBroker::start()).await, format!("weir-{:032x}-out-0", 0xdb00));
    let set_back = async |(offset, text): (_, String)| broker.set_group_offset(&group, "t", (offset, &text));
    sink(&broker, weir_testkit::schema("n INT"), &[], 1)
        .promotion_of_idle_copy((["1", "2"], false), async || broker.group_offset(&group, "t"), set_back)
        .await;
}
