//! What passes through Kafka unread, against a real broker: raw values, and keys and headers that are no
//! text.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int8Array, RecordBatch, StringArray};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use weir_connector_api::{BadRecord, SinkContext, SinkCut, SourceEvent};
use weir_core::batch::{CHANGE_COLUMN, ChangeKind};
use weir_core::{Batch, Value};
use weir_testkit::kafka_broker::WAIT;
use weir_testkit::sink_contract::context;
use weir_testkit::source_contract::{SourceOutput, context as source_context, read};
use weir_testkit::{KafkaBroker, TestSink, TestSource};

use crate::replay::{RecordPlace, records_at};
use crate::tests::{read_all, settings, source, splits, tokio_run};
use crate::{KafkaSink, KafkaSource};

/// Writes a batch through a sink that sends at once.
async fn write(
    broker: &KafkaBroker,
    topic: &str,
    rows: &RecordBatch,
    more: &[(&str, Value)],
) -> Vec<BadRecord> {
    let map = settings(broker, topic, &[&[("delivery", "at_least_once".into())], more].concat());
    let context = SinkContext { input: rows.schema(), ..context(&map, 1) };
    let mut writer = KafkaSink.writer(context).await.expect("opens");
    let bad = writer.write(Batch::new(rows.clone(), 0)).await.expect("writes");
    writer.prepare(SinkCut::End).await.expect("all records are there");
    bad
}

fn rows(columns: Vec<(&str, ArrayRef)>) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)))
        .expect("as many of each")
}

#[test]
fn raw_values_are_the_one_column_that_is_left_as_it_is() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("lines", 1).await;
        let lines = [Some("{\"id\":1}"), Some("{broken\n"), Some(""), None, Some("\\x41")];
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("truck", Arc::new(StringArray::from(vec!["a", "b", "c", "d", "e"]))),
            ("line", Arc::new(StringArray::from(lines.to_vec()))),
        ];
        let more = [("format", "raw".into()), ("key", "truck".into())];
        let bad = write(&broker, "lines", &rows(columns), &more).await;
        let bad: Vec<_> = bad.iter().map(|bad| (bad.code, bad.original.as_deref())).collect();
        assert_eq!(
            bad,
            [("bad-record-kafka", Some("{\"truck\":\"d\",\"line\":null}"))],
            "a null would delete its key"
        );
        let written = &broker.committed("lines", 1)[&0];
        let expected = [("a", "{\"id\":1}"), ("b", "{broken\n"), ("c", ""), ("e", "\\x41")];
        assert_eq!(*written, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));

        let schema = Value::List(vec!["line BYTES".into()]);
        let metadata = Value::from([("truck", "key".into())]);
        let more =
            [("format", "raw".into()), ("schema", schema), ("metadata", metadata), ("end", "latest".into())];
        let output = read_all(&settings(&broker, "lines", &more)).await;
        let hex = ["7b226964223a317d,a", "7b62726f6b656e0a,b", ",c", "5c783431,e"];
        assert_eq!(
            (output.rows.into_values().flatten().collect::<Vec<_>>(), output.bad),
            (hex.map(str::to_owned).to_vec(), vec![])
        );
    });
}

#[test]
fn rows_that_are_gone_become_tombstones_and_long_ones_dead_letters() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("latest", 1).await;
        let changes = [ChangeKind::Insert, ChangeKind::UpdateAfter, ChangeKind::Insert, ChangeKind::Delete];
        let long = "x".repeat(100);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("k", Arc::new(StringArray::from(vec!["a", "a", "b", "a"]))),
            ("v", Arc::new(StringArray::from(vec!["1", "2", long.as_str(), "2"]))),
            (CHANGE_COLUMN, Arc::new(Int8Array::from(changes.map(|change| change as i8).to_vec()))),
        ];
        let more =
            [("upsert", Value::Bool(true)), ("key", "k".into()), ("max_record_bytes", Value::Integer(100))];
        let bad = write(&broker, "latest", &rows(columns), &more).await;
        assert_eq!(bad.iter().map(|bad| bad.code).collect::<Vec<_>>(), ["bad-record-too-long"]);
        let expected = [r#"{"k":"a","v":"1"}"#, r#"{"k":"a","v":"2"}"#, "-"];
        assert_eq!(
            broker.committed("latest", 1)[&0],
            expected.map(|value| ("a".to_owned(), value.to_owned()))
        );
    });
}

#[test]
fn a_table_of_upserts_comes_back_from_its_topic() {
    use ChangeKind::{Delete, Insert, UpdateAfter, UpdateBefore};
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("table", 1).await;
        let changes = [Insert, Insert, UpdateBefore, UpdateAfter, Delete].map(|change| change as i8);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("k", Arc::new(StringArray::from(vec!["a", "b", "a", "a", "b"]))),
            ("v", Arc::new(StringArray::from(vec!["1", "2", "1", "3", "2"]))),
            (CHANGE_COLUMN, Arc::new(Int8Array::from(changes.to_vec()))),
        ];
        let key = [("upsert", Value::Bool(true)), ("key", "k".into()), ("key_format", "json".into())];
        let more = [("not_in_value", "k".into())];
        assert_eq!(write(&broker, "table", &rows(columns), &[&key[..], &more].concat()).await, []);
        assert_eq!(broker.committed("table", 1)[&0][0], (r#"{"k":"a"}"#.into(), r#"{"v":"1"}"#.into()));

        let schema = Value::List(vec!["k STRING".into(), "v STRING".into()]);
        let more = [
            ("schema", schema),
            ("key_in_value", Value::Bool(false)),
            ("metadata", Value::from([("at", "offset".into())])),
            ("end", "latest".into()),
        ];
        let output = read_all(&settings(&broker, "table", &[&key[..], &more].concat())).await;
        let (insert, delete) = (Insert as i8, Delete as i8);
        let expected = [
            format!("a,1,{insert},0"),
            format!("b,2,{insert},1"),
            format!("a,3,{insert},2"),
            format!("b,,{delete},3"),
        ];
        assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), expected);
    });
}

/// A copy of a topic had the text `\\xff` where a key or a single header had a byte.
#[test]
fn keys_and_headers_keep_their_bytes_from_topic_to_topic() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        broker.create_topic("out", 1).await;
        let keys: [&[u8]; 5] = [b"\xff\x00", b"text", b"\\x41", b"", b"\\x"];
        let producer = broker.producer(&[("enable.idempotence", "true")]);
        for key in keys {
            let headers = OwnedHeaders::new()
                .insert(Header { key: "trace", value: Some(key) })
                .insert(Header { key: "more", value: Some(b"\xfe".as_slice()) });
            let record: BaseRecord<'_, [u8], [u8]> =
                BaseRecord::to("in").key(key).payload(key).headers(headers);
            producer.send(record).map_err(|(error, _)| error).expect("there is room");
        }
        producer.flush(WAIT).expect("the broker is there");

        let metadata = Value::from([
            ("k", "key".into()),
            ("trace", "headers.trace".into()),
            ("more", "headers.more".into()),
        ]);
        let schema = Value::List(vec!["value BYTES".into()]);
        let more =
            [("format", "raw".into()), ("schema", schema), ("metadata", metadata), ("end", "latest".into())];
        let map = settings(&broker, "in", &more);
        let mut reader =
            KafkaSource.reader(source_context(&map, splits(&map).await, 1, 100)).await.expect("opens");
        let headers = Value::from([("trace", "trace".into()), ("more", "more".into())]);
        let more = [("format", "raw".into()), ("key", "k".into()), ("headers", headers)];
        while let SourceEvent::Batch(batch) = reader.next().await.expect("reads") {
            assert_eq!(write(&broker, "out", &batch.records, &more).await, []);
        }
        let map = settings(&broker, "", &[]);
        let records = |topic: &str| {
            let place = |offset| RecordPlace { topic: topic.to_owned(), partition: 0, offset };
            let places: Vec<_> = (0..keys.len() as i64).map(place).collect();
            let found = records_at(&map, &places).expect("the broker answers").into_values();
            found.map(|record| (record.key, record.value, record.headers)).collect::<Vec<_>>()
        };
        let (read, written) = (records("in"), records("out"));
        assert_eq!(read.len(), keys.len());
        assert_eq!(written.iter().map(|(_, _, headers)| headers.len()).sum::<usize>(), 2 * keys.len());
        for (read, mut written) in read.into_iter().zip(written) {
            written.2.sort_by_key(|(name, _)| std::cmp::Reverse(name.clone()));
            assert_eq!(read, written);
        }
    });
}

/// The replay of a dead letter finds its key by the value, which must be as it came.
#[test]
fn bad_csv_records_keep_their_line_ends() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let values = ["x,a\r\n", "x,b\n", "1,c\n", "1,d\n2,e\n", "x,f"];
        let records = values.map(|value| (0, "k", Some(value)));
        broker.produce("in", &records);
        let output =
            read_all(&source(&broker, "in", &[("format", "csv".into()), ("end", "latest".into())])).await;
        let originals: Vec<_> = output.bad.iter().filter_map(|bad| bad.original.as_deref()).collect();
        assert_eq!(originals, [values[0], values[1], values[3], values[4]]);
        assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), ["1,c"]);
    });
}

#[test]
fn rebuild_reads_a_row_for_each_key_whatever_its_value() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let read = async |topic| {
            let map = settings(&broker, topic, &[("upsert", Value::Bool(true)), ("key", "k".into())]);
            let input = weir_testkit::schema("k STRING, v INT");
            weir_testkit::source_contract::read_target(&crate::KafkaSink, &crate::KafkaSource, &map, &input)
                .await
        };
        broker.create_topic("table", 1).await;
        let producer = broker.producer(&[("enable.idempotence", "true")]);
        let values = [Some(r#"{"k":"a","v":1}"#), Some(r#"{"v":"x"}"#), None, Some(r#"{"k":"z","v":2}"#)];
        for (key, payload) in ["a", "b", "c", "d"].into_iter().zip(values) {
            let record = rdkafka::producer::BaseRecord {
                payload,
                ..rdkafka::producer::BaseRecord::to("table").key(key)
            };
            producer.send(record).map_err(|(error, _)| error).expect("there is room");
        }
        rdkafka::producer::Producer::flush(&producer, std::time::Duration::from_secs(60))
            .expect("it is there");
        assert_eq!(read("table").await, ["a,1,0", "b,,0", "c,,3", "d,2,0"]);
        assert_eq!(read("absent").await, [""; 0]);
    });
}

#[test]
fn rebuild_reads_the_records_behind_an_open_transaction() {
    let broker = KafkaBroker::start();
    tokio_run(broker.create_topic("table", 1));
    broker.produce("table", &[(0, "a", Some(r#"{"k":"a","v":1}"#))]);
    let open = broker.producer(&[("transactional.id", "open")]);
    open.init_transactions(WAIT).and_then(|()| open.begin_transaction()).expect("begins");
    let record = BaseRecord::to("table").key("b").payload(r#"{"k":"b","v":9}"#);
    open.send(record).map_err(|(error, _)| error).expect("there is room");
    open.flush(WAIT).expect("the broker is there");
    broker.produce("table", &[(0, "a", Some(r#"{"k":"a","v":2}"#))]);

    let map = settings(&broker, "table", &[("upsert", Value::Bool(true)), ("key", "k".into())]);
    let target = KafkaSink.keyed_target(&map, &weir_testkit::schema("k STRING, v INT"));
    let reading = target.expect("it is keyed").reading.expect("it can be read").settings;
    tokio_run(async {
        let splits = KafkaSource.configured(&reading).enumerate(1).await.expect("lists");
        let mut reader = KafkaSource.reader(source_context(&reading, splits, 1, 100)).await.expect("opens");
        let mut output = SourceOutput::default();
        read(reader.as_mut(), 1, &mut output).await.expect("reads");
        open.abort_transaction(WAIT).expect("aborts");
        read(reader.as_mut(), usize::MAX, &mut output).await.expect("reads");
        assert_eq!(Vec::from_iter(output.rows.into_values().flatten()), ["a,1,0", "a,2,0"]);
    });
}
