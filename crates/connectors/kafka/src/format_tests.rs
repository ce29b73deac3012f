//! Tests of records in formats with schemas: a broker, a registry, and both ends of Kafka.

use rdkafka::producer::{BaseRecord, Producer};
use serde_json::json;
use weir_connector_api::{SourceEvent, Split};
use weir_core::{SplitIndex, Value};
use weir_testkit::kafka_broker::WAIT;
use weir_testkit::sink_contract::{SinkHarness, SinkStep};
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, context, read};
use weir_testkit::{KafkaBroker, SchemaRegistry, TestSource};

use super::tests::{read_all, settings, splits, tokio_run};
use crate::{KafkaSink, KafkaSource};

pub fn source(broker: &KafkaBroker, columns: &[&str], more: &[(&str, Value)]) -> SettingsMap {
    let schema = Value::List(columns.iter().map(|column| (*column).into()).collect());
    settings(broker, "in", &[&[("schema", schema), ("end", "latest".into())], more].concat())
}

/// Writes values to one partition.
fn produce(broker: &KafkaBroker, values: &[Vec<u8>]) {
    // A slow broker would get some of them twice otherwise.
    let producer = broker.producer(&[("enable.idempotence", "true")]);
    for value in values {
        let record: BaseRecord<'_, str, [u8]> = BaseRecord::to("in").partition(0).key("k").payload(value);
        producer.send(record).map_err(|(error, _)| error).expect("there is room");
    }
    producer.flush(WAIT).expect("the broker is there");
}

pub fn avro(fields: &[(&str, serde_json::Value)]) -> serde_json::Value {
    let field = |(name, of_type): &(&str, serde_json::Value)| match of_type.is_array() {
        true => json!({"name": name, "type": of_type, "default": null}),
        false => json!({"name": name, "type": of_type}),
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    json!({"schema": json!({"type": "record", "name": "Truck", "fields": fields}).to_string()})
}

pub fn record(id: u32, payload: &[u8]) -> Vec<u8> {
    [&[0], id.to_be_bytes().as_slice(), payload].concat()
}

/// A writer that adds, widens and reorders goes on; one that renames is refused, whatever is restored.
#[test]
fn d10_schemas_change_while_a_source_reads() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let registry = SchemaRegistry::start().await;
        let speed = || ("speed", json!(["null", "int"]));
        let first = registry.register("in-value", &avro(&[("id", json!("string")), ("seq", json!("int"))]));
        let wider = [speed(), ("seq", json!("long")), ("id", json!("string"))];
        let second = registry.register("in-value", &avro(&wider));
        let renamed = [("id", json!("string")), ("seq", json!("long")), ("kmh", json!(["null", "int"]))];
        let third = registry.register("in-value", &avro(&renamed));
        let mut values = vec![
            record(first, b"\x02a\x02"),
            record(second, b"\x02\x50\x04\x02a"),
            record(third, b"\x02a\x06\x02\x50"),
            record(first, b"\x02a\x08"),
            record(99, b"\x02a\x08"),
            b"{\"id\":1}".to_vec(),
            record(second, b"\x02\x50"),
        ];
        values.extend((5..100).map(|seq| record(first, &[2, b'a', seq])));
        produce(&broker, &values);
        let columns = ["id STRING NOT NULL", "seq BIGINT", "speed INT"];
        let more =
            |registry: Value| [("format", "avro".into()), ("schema_registry", registry)].map(|field| field);
        let map = source(&broker, &columns, &more(Value::Text(registry.url())));
        let attempts = [(1, 3, 2), (1, 50, 1), (1, 7, 4)];
        let attempts =
            attempts.map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
        let output = check(&KafkaSource, &map, splits(&map).await, None, &attempts).await;
        let rows = output.rows.into_values().next().expect("rows");
        assert_eq!(rows[..4], ["a,1,", "a,2,40", "a,4,", "a,-3,"]);
        let bad: Vec<String> =
            output.bad.iter().map(|bad| format!("{}: {}\n", bad.code, bad.message)).collect();
        expect_test::expect![[r#"
            bad-record-avro: schema 2: column 'seq' (BIGINT): the record ends too early
            bad-record-schema: it does not begin with a zero and the id of a schema, as a registry's clients write it
            bad-record-schema: schema 3: column 'speed' is missing, and version 2 of 'in-value' had it: it was removed or renamed in version 3
            bad-record-schema: schema 99: the registry does not have it
        "#]].assert_eq(&bad.concat());
        let originals: Vec<_> = output.bad.iter().filter_map(|bad| bad.original.as_deref()).collect();
        assert!(originals.contains(&"{\"id\":1}"), "{originals:?}");

        // The user knows that the column is gone.
        let removed =
            Value::from([("url", Value::Text(registry.url())), ("removed_columns", "speed".into())]);
        let map = source(&broker, &columns, &more(removed));
        let mut reader = KafkaSource.reader(context(&map, splits(&map).await, 1, 100)).await.expect("opens");
        let mut output = SourceOutput::default();
        read(reader.as_mut(), usize::MAX, &mut output).await.expect("reads");
        assert_eq!(output.rows.into_values().next().expect("rows")[2], "a,3,");
        assert_eq!(output.bad.len(), 3);

        splits_keep_the_versions_of_their_submission(&broker, &registry, &map).await;
    });
}

/// Also the split of a partition that is found after the change, and that its reader gets later.
async fn splits_keep_the_versions_of_their_submission(
    broker: &KafkaBroker,
    registry: &SchemaRegistry,
    map: &SettingsMap,
) {
    let mut map = map.clone();
    map.remove("end");
    map.insert("topic".to_owned(), "in*".into());
    let mut known: Vec<Value> = splits(&map).await.into_iter().map(|split| split.description).collect();
    // An older coordinator, which has led for a while, has found a partition and given it no versions.
    broker.create_topic("in-1", 1).await;
    let older =
        Value::from([("topic", "in-1".into()), ("partition", Value::Integer(0)), ("start", "0".into())]);
    known.insert(0, older.clone());
    let narrower = registry.register("in-value", &avro(&[("seq", json!("int")), ("id", json!("string"))]));
    broker.create_topic("in-2", 1).await;
    broker.produce("in-2", &[(0, "k", std::str::from_utf8(&record(narrower, b"\x02\x02a")).ok())]);
    let mut found = KafkaSource.configured(&map).discover(known).await.expect("the broker answers");
    let split = Split { index: SplitIndex(1), description: found.remove(0), position: None };
    let mut reader = KafkaSource.reader(context(&map, Vec::new(), 2, 100)).await.expect("opens");
    let older = Split { index: SplitIndex(2), description: older, position: None };
    reader.add_splits(vec![split, older]).expect("they are partitions");
    let event = reader.next().await.expect("reads");
    let said = "the field 'seq' was narrowed from int64 to int32 between versions 3 and 4 of 'in-value'";
    assert!(matches!(&event, SourceEvent::Bad(bad) if bad[0].message.contains(said)), "{event:?}");
}

/// Two subjects have the same schema, and only the other one has lost a column: its history once had the
/// records of this topic refused.
#[test]
fn the_history_of_another_subject_does_not_count() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let registry = SchemaRegistry::start().await;
        let speed = ("speed", json!(["null", "int"]));
        registry.register("archive-value", &avro(&[("id", json!("string")), speed]));
        let shared = avro(&[("id", json!("string"))]);
        registry.register("archive-value", &shared);
        let id = registry.register("in-value", &shared);
        produce(&broker, &[record(id, b"\x02a")]);
        let read = async |registry: Value| {
            let more = [("format", "avro".into()), ("schema_registry", registry)];
            let output = read_all(&source(&broker, &["id STRING", "speed INT"], &more)).await;
            (output.rows.into_values().flatten().collect::<Vec<_>>(), output.bad.len())
        };
        assert_eq!(read(Value::Text(registry.url())).await, (vec!["a,".to_owned()], 0));
        let archive =
            Value::from([("url", Value::Text(registry.url())), ("subject", "archive-value".into())]);
        assert_eq!(read(archive).await, (vec![], 1), "the user says whose history counts");
    });
}

/// The source waits, also over barriers, and loses nothing.
#[test]
fn a_registry_that_is_away_is_waited_for() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let registry = SchemaRegistry::start().await;
        let id = registry.register("in-value", &avro(&[("id", json!("string"))]));
        registry.require("Basic d2VpcjpzZWNyZXQ=");
        produce(&broker, &[record(id, b"\x02a")]);
        let password = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(password.path(), "secret\n").expect("writes");
        let access = |user: &str| {
            let password = format!("${{file:{}}}", password.path().display());
            Value::from([
                ("url", Value::List(vec!["http://127.0.0.1:9".into(), Value::Text(registry.url())])),
                ("user", user.into()),
                ("password", Value::Text(password)),
            ])
        };
        let map = source(
            &broker,
            &["id STRING"],
            &[("format", "avro".into()), ("schema_registry", access("weir"))],
        );
        let splits = splits(&map).await;
        let opened = context(&map, splits.clone(), 1, 100);
        registry.set_down(true);
        let asked = registry.requests();
        let gauges = opened.gauges.clone();
        let mut reader = KafkaSource.reader(opened).await.expect("opens");
        let waiting = |gauges: &weir_connector_api::Gauges| {
            let all = gauges.all().into_iter();
            all.into_iter().find(|(name, _)| name.metric == "schemaRegistryWaitMs").map(|(_, value)| value)
        };
        while registry.requests() < asked + 5 {
            // A barrier drops a call that waits.
            let next = std::pin::pin!(reader.next());
            let pause = std::pin::pin!(tokio::task::yield_now());
            let event = futures::future::select(pause, next).await;
            assert!(matches!(event, futures::future::Either::Left(_)), "there is no schema yet");
        }
        assert!(waiting(&gauges).is_some_and(|waited| waited > 0.0));
        registry.set_down(false);
        let event = reader.next().await.expect("reads");
        assert!(matches!(&event, SourceEvent::Batch(batch) if batch.num_rows() == 1), "{event:?}");
        assert_eq!(waiting(&gauges), Some(0.0));

        let map = source(
            &broker,
            &["id STRING"],
            &[("format", "avro".into()), ("schema_registry", access("wier"))],
        );
        let error = KafkaSource.configured(&map).enumerate(1).await.expect_err("no job is accepted");
        assert_eq!(error.code, "schema-registry-refused", "{error}");
        let mut reader = KafkaSource.reader(context(&map, splits, 1, 100)).await.expect("opens");
        let error = reader.next().await.expect_err("the registry does not know this user");
        assert_eq!(error.code, "schema-registry-refused", "{error}");
    });
}

#[test]
fn records_of_a_sink_are_read_by_a_source() {
    let broker = KafkaBroker::start();
    for format in ["avro", "protobuf"] {
        tokio_run(write_and_read(&broker, format));
    }
}

async fn write_and_read(broker: &KafkaBroker, format: &str) {
    broker.create_topic(format, 2).await;
    let registry = SchemaRegistry::start().await;
    let url = Value::Text(registry.url());
    let more = [("format", format.into()), ("schema_registry", url), ("key", "k".into())];
    let mut harness = SinkHarness::open(&KafkaSink, settings(broker, format, &more), 1).await;
    harness.run(&[SinkStep::Write { subtask: 0, rows: 50 }], |_| ()).await;
    harness.end(false).await;
    let schema = Value::List(vec!["n INT NOT NULL".into(), "k BIGINT".into()]);
    let more = [&more[..2], &[("schema", schema), ("end", "latest".into())]].concat();
    let output = read_all(&settings(broker, format, &more)).await;
    let mut rows: Vec<String> = output.rows.into_values().flatten().collect();
    let mut expected: Vec<String> = harness.covered.iter().map(|n| format!("{n},{}", n % 5)).collect();
    rows.sort_unstable();
    expected.sort_unstable();
    assert_eq!((rows, output.bad.len()), (expected, 0), "{format}");
}

#[test]
fn changes_of_a_table_become_upserts() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        broker.produce(
            "in",
            &[
                (0, "1", Some(r#"{"op":"r","after":{"id":1,"name":"a"}}"#)),
                (0, "1", Some(r#"{"op":"u","before":null,"after":{"id":1,"name":"b"}}"#)),
                (0, "1", Some(r#"{"op":"d","before":{"id":1},"after":null}"#)),
                (0, "1", None),
                (0, "2", Some(r#"{"op":"c","after":{"id":2,"name":"c"}}"#)),
            ],
        );
        let metadata = Value::from([("at", "offset".into())]);
        let more = [("format", "debezium-json".into()), ("key", "id".into()), ("metadata", metadata)];
        let map = source(&broker, &["id INT", "name STRING"], &more);
        let attempt = ReadAttempt { parallelism: 1, batch_rows: 2, events: 1 };
        let output = check(&KafkaSource, &map, splits(&map).await, None, &[attempt]).await;
        let rows = output.rows.into_values().next().expect("rows");
        assert_eq!(rows, ["1,a,0,0", "1,b,2,1", "1,,3,2", "2,c,0,4"], "columns, kind of change, offset");
    });
}

/// Reads records with these keys and values, with a restore after every event. Returns rows and bad records.
pub async fn read_keyed(broker: &KafkaBroker, records: &[[Option<&[u8]>; 2]], map: &SettingsMap) -> String {
    let producer = broker.producer(&[("enable.idempotence", "true")]);
    let topic = map["topic"].as_text().expect("one topic");
    broker.create_topic(topic, 1).await;
    for [key, payload] in records.iter().copied() {
        let record: BaseRecord<'_, [u8], [u8]> = BaseRecord { key, payload, ..BaseRecord::to(topic) };
        producer.send(record).map_err(|(error, _)| error).expect("there is room");
    }
    producer.flush(WAIT).expect("the broker is there");
    let attempts = [2, 1, 3].map(|batch_rows| ReadAttempt { parallelism: 1, batch_rows, events: 1 });
    let mut output = check(&KafkaSource, map, splits(map).await, None, &attempts).await;
    output.bad.sort_by_key(|bad| bad.position);
    let bad = output.bad.iter().map(|bad| format!("{:?} {}: {}", bad.position, bad.code, bad.message));
    output.rows.into_values().flatten().chain(bad).map(|line| line + "\n").collect()
}

/// A bad key or value must not give the rows after it the keys of their neighbours.
#[test]
fn keys_in_avro_name_the_rows_that_values_replace_and_tombstones_delete() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let registry = SchemaRegistry::start().await;
        let of_keys = registry.register("in-key", &avro(&[("id", json!("int"))]));
        let of_values = registry.register("in-value", &avro(&[("name", json!("string"))]));
        let keys = [2, 4, 6, 8].map(|id| record(of_keys, &[id]));
        let values = b"abc".map(|name| record(of_values, &[2, name]));
        let [one, two, three, four] = keys.each_ref().map(|key| Some(key.as_slice()));
        let [a, b, c] = values.each_ref().map(|value| Some(value.as_slice()));
        let wrong = Some(b"?".as_slice());
        let records = [
            [one, a],
            [wrong, b],
            [two, wrong],
            [three, c],
            [one, None],
            [None, a],
            [wrong, None],
            [four, b],
        ];
        let avro = [("format", "avro".into()), ("schema_registry", Value::Text(registry.url()))];
        let more = [
            ("key_format", Value::from([avro[0].clone(), avro[1].clone(), ("prefix", "k_".into())])),
            ("key", "k_id".into()),
            ("key_in_value", Value::Bool(false)),
            ("upsert", Value::Bool(true)),
            ("metadata", Value::from([("at", "offset".into())])),
        ];
        let map = source(&broker, &["name STRING", "k_id INT"], &[&avro[..], &more].concat());
        expect_test::expect![[r#"
            a,1,0,0
            c,3,0,3
            ,1,3,4
            b,4,0,7
            Some(1) bad-record-schema: in the key: it does not begin with a zero and the id of a schema, as a registry's clients write it
            Some(2) bad-record-schema: it does not begin with a zero and the id of a schema, as a registry's clients write it
            Some(5) bad-record-kafka: the record has no key
            Some(6) bad-record-schema: in the key: it does not begin with a zero and the id of a schema, as a registry's clients write it
        "#]].assert_eq(&read_keyed(&broker, &records, &map).await);
    });
}

#[test]
fn keys_as_text_are_read_for_deletions_or_for_all_rows() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let read = async |topic: &str, columns: &[&str], more: &[(&str, Value)], records: &[[&str; 2]]| {
            let bytes = |text| (text != "-").then_some(str::as_bytes(text));
            let records: Vec<_> = records.iter().map(|record| record.map(bytes)).collect();
            let more = [&[("topic", topic.into()), ("key", "id".into())], more].concat();
            read_keyed(&broker, &records, &source(&broker, columns, &more)).await
        };
        // As a text a number did not fit its column, so that no row of such a topic was ever deleted.
        let upserts = [("upsert", Value::Bool(true)), ("format", "csv".into())];
        let records =
            [["no matter", "-7,a"], ["-7", "-"], ["7,1", "-"], ["-", "8,b"], ["-", "-"], ["8", "-"]];
        let table = read("table", &["id INT", "name STRING"], &upserts, &records).await;
        expect_test::expect![[r#"
            -7,a,0
            -7,,3
            8,b,0
            8,,3
            Some(2) bad-record-csv: in the key: 2 fields where 1 are expected
            Some(4) bad-record-kafka: the record has no key
        "#]]
        .assert_eq(&table);

        let apart = [("key_in_value", Value::Bool(false))];
        let records = [["a\"b", r#"{"n":1}"#], ["gone", "-"], ["-", r#"{"n":2,"id":"x"}"#], ["c", "{}"]];
        let rows = read("rows", &["n INT", "id STRING"], &apart, &records).await;
        expect_test::expect![[r#"
            1,a"b
            2,
            ,c
        "#]]
        .assert_eq(&rows);
        let only_keys = read("keys", &["id STRING NOT NULL"], &apart, &records).await;
        expect_test::expect![[r#"
            a"b
            c
            Some(2) bad-record-kafka: the record has no key
        "#]]
        .assert_eq(&only_keys);
    });
}

/// A comment gave neither a row nor a bad record, so the rows after it had the offsets of their neighbours.
#[test]
fn each_key_and_value_in_csv_is_one_record_or_a_bad_one() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let more = [
            ("format", "csv".into()),
            ("comments", Value::Bool(true)),
            ("key", "id".into()),
            ("key_format", Value::from([("format", "csv".into()), ("comments", Value::Bool(true))])),
            ("key_in_value", Value::Bool(false)),
            ("metadata", Value::from([("at", "offset".into())])),
        ];
        let records =
            [["#a", "0"], ["b", "#1"], ["\"c\nc\"", "2\r\n"], [" ", ""], ["e", "4\n5"], ["f\r", "\"6\"\r"]];
        let records = records.map(|record| record.map(|text| Some(text.as_bytes())));
        let map = source(&broker, &["id STRING", "n INT"], &more);
        expect_test::expect![[r#"
            c
            c,2,2
             ,,3
            f,6,5
            Some(0) bad-record-csv: in the key: a comment, and no record
            Some(1) bad-record-csv: a comment, and no record
            Some(4) bad-record-csv: several lines where one record is expected
        "#]]
        .assert_eq(&read_keyed(&broker, &records, &map).await);
        let more = [&more[..], &[("topic", "keys".into())]].concat();
        let only_keys = read_keyed(&broker, &records[3..5], &source(&broker, &["id STRING"], &more)).await;
        assert_eq!(only_keys, " ,0\nSome(1) bad-record-csv: several lines where one record is expected\n");
    });
}

#[test]
fn settings_of_keys_that_name_nothing_are_refused() {
    let timestamps = Value::from([("k_at", "yyyy-MM-dd HH:mm:ss".into())]);
    let problems = [("timestamps", timestamps), ("not_null", "at".into())].map(|wrong| {
        let of_keys = Value::from([("prefix", "k_".into()), wrong]);
        let given = [("brokers", "b:1".into()), ("topic", "t".into()), ("key", "k_at".into())];
        let given = given.into_iter().chain([("key_format", of_keys)]);
        let map: SettingsMap = given.map(|(name, value)| (name.to_owned(), value)).collect();
        let settings = weir_core::Settings::new("out", &map);
        let at = arrow_schema::Field::new("k_at", weir_core::batch::event_time_type(), true);
        weir_testkit::TestSink::describe(&KafkaSink, &settings, &arrow_schema::Schema::new(vec![at]));
        settings.finish().iter().map(|problem| format!("{problem}\n")).collect::<String>()
    });
    expect_test::expect![[r#"
        operator 'out', key_format.timestamps: keys have no TIMESTAMP 'k_at'
        operator 'out', key_format.not_null: 'at' is no column of the key
    "#]]
    .assert_eq(&problems.concat());
}
