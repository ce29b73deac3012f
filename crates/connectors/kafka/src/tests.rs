//! The contract tests of both ends of Kafka, against a real broker.

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use rdkafka::producer::Producer;
use weir_connector_api::Split;
use weir_core::Value;
use weir_testkit::kafka_broker::{Record, WAIT, send};
use weir_testkit::sink_contract::{SinkHarness, script};
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SourceOutput, check, context, read};
use weir_testkit::{KafkaBroker, TestSource};

use crate::{KafkaSink, KafkaSource};

pub(super) fn settings(broker: &KafkaBroker, topic: &str, more: &[(&str, Value)]) -> SettingsMap {
    let mut map = SettingsMap::from([
        ("brokers".to_owned(), Value::Text(broker.address().to_string())),
        ("topic".to_owned(), Value::from(topic)),
    ]);
    map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    map
}

/// The numbers of the rows that a topic has, sorted. Waits for `count` of them.
fn rows_in(broker: &KafkaBroker, topic: &str, count: usize) -> Vec<i64> {
    let records = broker.committed_at_least(count, topic, 3).into_values().flatten();
    let mut rows: Vec<i64> = records
        .map(|(key, value)| {
            let value: serde_json::Value = serde_json::from_str(&value).expect("JSON");
            assert_eq!(value["k"].to_string(), key);
            value["n"].as_i64().expect("a number")
        })
        .collect();
    rows.sort_unstable();
    rows
}

fn sorted(rows: &[i64]) -> Vec<i64> {
    let mut rows = rows.to_vec();
    rows.sort_unstable();
    rows
}

#[test]
fn a2_a4_a5_a7_a8_a11_a12_topic_holds_each_row_once() {
    let broker = KafkaBroker::start();
    let number = std::cell::Cell::new(0);
    let mut runner = TestRunner::new(weir_testkit::cases(8));
    let steps = (script(14), 1usize..4, any::<bool>());
    let ran = runner.run(&steps, |(script, parallelism, again)| {
        let topic = format!("rows-{}", number.replace(number.get() + 1));
        let more = [("key", "k".into()), ("slots", Value::Integer(3))];
        let map = settings(&broker, &topic, &more);
        tokio_run(async {
            broker.create_topic(&topic, 3).await;
            let mut harness = SinkHarness::open(&KafkaSink, map, parallelism).await;
            harness
                .run(&script, |harness| {
                    let published = sorted(&harness.covered[..harness.published_rows]);
                    assert_eq!(
                        rows_in(&broker, &topic, published.len()),
                        published,
                        "only what is published"
                    );
                })
                .await;
            harness.end(again).await;
            assert_eq!(rows_in(&broker, &topic, harness.covered.len()), sorted(&harness.covered));
        });
        Ok(())
    });
    ran.expect("every script keeps the contract");
}

/// Runs a future that needs timers.
pub(super) fn tokio_run<T>(work: impl Future<Output = T>) -> T {
    // Secrets of tests are temporary files.
    weir_connector_kit::secret::trust_jobs();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(work)
}

pub(super) fn source(broker: &KafkaBroker, topic: &str, more: &[(&str, Value)]) -> SettingsMap {
    let schema = Value::List(vec!["id BIGINT".into(), "name STRING".into()]);
    settings(broker, topic, &[&[("schema", schema)], more].concat())
}

/// A setting with which only librdkafka fetches.
pub(super) fn by_library() -> (&'static str, Value) {
    ("properties", Value::from([("socket.keepalive.enable", "true".into())]))
}

pub(super) async fn splits(map: &SettingsMap) -> Vec<Split> {
    KafkaSource.configured(map).enumerate(1).await.expect("the topic is there")
}

/// Reads a bounded source to its end.
pub(super) async fn read_all(map: &SettingsMap) -> SourceOutput {
    let splits = splits(map).await;
    let count = splits.len();
    let mut reader = KafkaSource.reader(context(map, splits, count, 100)).await.expect("opens");
    let mut output = SourceOutput::default();
    read(reader.as_mut(), usize::MAX, &mut output).await.expect("reads");
    output
}

#[test]
fn d9_source_gives_each_committed_record_once_after_any_restore() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 3).await;
        let row = |id: usize| format!("{{\"id\": {id},\n \"name\": \"n{id}\"}}");
        let rows: Vec<String> = (0..600).map(row).collect();
        let records: Vec<Record<'_>> =
            (0..).zip(&rows).map(|(n, row)| (n % 2, "k", Some(row.as_str()))).collect();
        broker.produce("in", &records[..300]);
        broker.produce(
            "in",
            &[(0, "k", Some("{\"id\":\"x\"}")), (1, "k", None), (1, "k", Some(" ")), (0, "k", Some("7"))],
        );
        // An aborted transaction: its records are skipped, and its end has an offset without a message.
        let producer = broker.producer(&[("transactional.id", "t")]);
        producer.init_transactions(WAIT).expect("the broker is there");
        for end in ["commit", "abort"] {
            producer.begin_transaction().expect("begins");
            send(&producer, "in", &records[if end == "commit" { 300..600 } else { 0..50 }]);
            producer.flush(WAIT).expect("the broker is there");
            let ended = if end == "commit" {
                producer.commit_transaction(WAIT)
            } else {
                producer.abort_transaction(WAIT)
            };
            ended.expect("the broker is there");
        }
        let metadata =
            Value::from([("at", "offset".into()), ("of", "key".into()), ("when", "timestamp".into())]);
        let map = source(&broker, "in", &[("end", "latest".into()), ("metadata", metadata)]);
        let attempts = [(2, 7, 3), (1, 1, 40), (3, 100, 2)];
        let attempts =
            attempts.map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
        let output = check(&KafkaSource, &map, splits(&map).await, None, &attempts).await;
        assert_eq!(output.rows.values().map(Vec::len).collect::<Vec<_>>(), [300, 300], "the third has none");
        let mut other = map.clone();
        other.extend([by_library()].map(|(name, value)| (name.to_owned(), value)));
        assert_eq!(
            check(&KafkaSource, &other, splits(&other).await, None, &attempts).await.rows,
            output.rows
        );
        let first = &output.rows.values().next().expect("rows")[0];
        assert_eq!(first, "0,n0,0,k,2023-11-14T22:13:20Z");
        let bad: Vec<_> = output.bad.iter().map(|bad| (bad.code, bad.original.as_deref())).collect();
        assert_eq!(bad.len(), 3, "{bad:?}");
        assert!(bad.contains(&("bad-record-json", Some("{\"id\":\"x\"}"))), "{bad:?}");
        assert!(bad.contains(&("bad-record-kafka", Some(" "))), "{bad:?}");
    });
}

#[test]
fn d5_d7_d8_bounds_discovery_and_lost_records() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let rows: Vec<String> = (0..10).map(|id| format!("{{\"id\":{id}}}")).collect();
        let records: Vec<Record<'_>> = rows.iter().map(|row| (0, "k", Some(row.as_str()))).collect();
        broker.produce("in", &records);
        let offsets = |offset: i64| Value::from([("0", Value::Integer(offset))]);
        for (start, end, count) in [
            ("earliest".into(), "latest".into(), 10),
            (offsets(3), offsets(7), 4),
            ("latest".into(), "latest".into(), 0),
            ("2000-01-01T00:00:00Z".into(), "2030-01-01T00:00:00Z".into(), 10),
            ("2030-01-01T00:00:00Z".into(), "latest".into(), 0),
        ] {
            let map = source(&broker, "in", &[("start", start), ("end", end)]);
            let output = read_all(&map).await;
            assert_eq!(output.rows.values().map(Vec::len).sum::<usize>(), count, "{map:?}");
        }
        // Partitions found later are read from their first record, also by a job that began at the latest.
        let map = source(&broker, "i*", &[("start", "latest".into())]);
        let known = splits(&map).await.into_iter().map(|split| split.description).collect();
        broker.create_topic("in-2", 2).await;
        broker.produce("in-2", &[(1, "k", Some("{\"id\":1}"))]);
        let found = KafkaSource.configured(&map).discover(known).await.expect("the broker answers");
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|split| split.to_string().contains("in-2")), "{found:?}");
        // Records before the position are gone.
        let map = source(&broker, "in", &[("end", "latest".into())]);
        let mut lost = splits(&map).await;
        lost[0].position = Some(Value::from([
            ("next", "70".into()),
            ("epoch", Value::Integer(0)),
            ("emitted_bad", Value::List(Vec::new())),
        ]));
        lost[0].description = {
            let mut map = lost[0].description.as_map().expect("a map").clone();
            map.insert("end".to_owned(), "100".into());
            Value::Map(map)
        };
        let mut reader = KafkaSource.reader(context(&map, lost, 1, 100)).await.expect("opens");
        let error = loop {
            if let Err(error) = reader.next().await {
                break error;
            }
        };
        assert_eq!(error.code, "kafka-offsets-lost", "{error}");
        let missing = KafkaSource.configured(&source(&broker, "inn", &[])).enumerate(1).await;
        let missing = missing.expect_err("there is no such topic");
        assert_eq!(missing.code, "kafka-topic", "{missing}");
        broker.delete_topic("in-2").await;
    });
}
