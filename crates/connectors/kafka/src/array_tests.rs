//! Values that have several reports, and Protobuf without a registry, against a real broker.

use weir_core::Value;
use weir_testkit::KafkaBroker;
use weir_testkit::kafka_broker::Record;
use weir_testkit::sink_contract::{SinkHarness, SinkStep};
use weir_testkit::source_contract::{ReadAttempt, SourceOutput, check};

use crate::tests::{read_all, settings, source, splits, tokio_run};
use crate::{KafkaSink, KafkaSource};

fn rows(output: &SourceOutput) -> Vec<&str> {
    output.rows.values().flatten().map(String::as_str).collect()
}

fn letters(output: &SourceOutput) -> Vec<String> {
    let letter = |bad: &weir_connector_api::BadRecord| {
        format!("{} {}", bad.position.expect("an offset"), bad.original.as_deref().expect("a value"))
    };
    let mut letters = Vec::from_iter(output.bad.iter().map(letter));
    letters.sort();
    letters
}

async fn items_come_once_wherever_a_job_is_restored(broker: &KafkaBroker) {
    broker.create_topic("reports", 1).await;
    let records: [Record<'_>; 7] = [
        (0, "a", Some(r#"{"id":0}"#)),
        (0, "b", None),
        (0, "c", Some("[{\"id\":1},\n {\"id\":\"x\"}, {\"id\":\n2}]")),
        (0, "d", Some("[]")),
        (0, "e", Some(r#"[{"id":"y"}]"#)),
        (0, "f", Some(r#"[{"id":9},"#)),
        (0, "g", Some(r#"[7,{"id":3},{"id":4}]"#)),
    ];
    broker.produce("reports", &records);
    let metadata = Value::from([("at", Value::from("offset")), ("device", "key".into())]);
    let map = source(broker, "reports", &[("end", "latest".into()), ("metadata", metadata)]);
    for sizes in [[1; 5], [101, 1, 3, 2, 101]] {
        let attempts = sizes.map(|batch_rows| ReadAttempt { parallelism: 1, batch_rows, events: 1 });
        let output = check(&KafkaSource, &map, splits(&map).await, None, &attempts).await;
        assert_eq!(rows(&output), ["0,,0,a", "1,,2,c", "2,,2,c", "3,,6,g", "4,,6,g"]);
        assert_eq!(letters(&output), [r#"2 {"id":"x"}"#, r#"4 {"id":"y"}"#, r#"5 [{"id":9},"#, "6 7"]);
        let third = output.records.values().flatten().nth(2).cloned().flatten();
        assert_eq!(third, Some((2, Some(b"{\"id\":\n2}".to_vec()))), "a replay doubles no neighbour");
    }
}

async fn each_item_has_the_key_of_its_record(broker: &KafkaBroker) {
    broker.create_topic("keyed", 1).await;
    let records: [Record<'_>; 4] = [
        (0, r#"{"name":"a"}"#, Some(r#"[{"id":1},{"id":2}]"#)),
        (0, r#"[{"name":"b"}]"#, Some(r#"[{"id":8},{"id":"x"},{"id":9}]"#)),
        (0, r#"{"name":"c"}"#, Some("[]")),
        (0, r#"{"name":"d"}"#, Some(r#"{"id":3}"#)),
    ];
    broker.produce("keyed", &records);
    let keyed = [
        ("end", "latest".into()),
        ("key", "name".into()),
        ("key_format", "json".into()),
        ("key_in_value", false.into()),
        ("upsert", true.into()),
    ];
    let output = read_all(&source(broker, "keyed", &keyed[..4])).await;
    assert_eq!(rows(&output), ["1,a", "2,a", "3,d"]);
    assert_eq!(letters(&output), [r#"1 [{"id":8},{"id":"x"},{"id":9}]"#]);
    let output = read_all(&source(broker, "keyed", &keyed)).await;
    assert_eq!((rows(&output).len(), output.bad.len()), (1, 3), "an upsert is one row");
}

#[test]
fn array_gives_a_row_for_each_item() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        items_come_once_wherever_a_job_is_restored(&broker).await;
        each_item_has_the_key_of_its_record(&broker).await;
    });
}

#[test]
#[cfg(feature = "schemas")]
fn protobuf_needs_no_registry() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("plain", 1).await;
        let proto = "syntax = 'proto3'; message Row { int64 n = 4; int64 k = 9; }";
        let format = [("format", "protobuf".into()), ("proto", proto.into())];
        let mut harness = SinkHarness::open(&KafkaSink, settings(&broker, "plain", &format), 1).await;
        harness.run(&[SinkStep::Write { subtask: 0, rows: 20 }], |_| ()).await;
        harness.end(false).await;
        let reading = [("schema", Value::List(vec!["n BIGINT".into()])), ("end", "latest".into())];
        let output = read_all(&settings(&broker, "plain", &[format, reading].concat())).await;
        assert_eq!(rows(&output), Vec::from_iter(harness.covered.iter().map(i64::to_string)));
        assert_eq!(rows(&output).len(), 20);
    });
}
