//! Positions of `kafka_source` while their topics expire, go and come back, against a real broker.

use std::time::Duration;

use rdkafka::producer::Producer;
use weir_connector_api::{Result, SourceEvent, SourceReader, Split, SystemClock};
use weir_core::{CheckpointId, Clock, SplitIndex, Value};
use weir_testkit::kafka_broker::{WAIT, send};
use weir_testkit::source_contract::{SourceOutput, lines, read};
use weir_testkit::{KafkaBroker, TestSource};

use crate::KafkaSource;
use crate::reader::group_offset;
use crate::source_tests::{numbered, open, records};
use crate::tests::{by_library, read_all, source, splits, tokio_run};

/// The rows that a reader gives until something is so.
async fn rows_until(
    reader: &mut dyn SourceReader,
    is_so: impl Fn(&dyn SourceReader, &[String]) -> bool,
) -> Result<Vec<String>> {
    let (clock, mut rows) = (SystemClock::default(), Vec::new());
    let began = clock.monotonic();
    while !is_so(reader, &rows) {
        assert!(clock.monotonic() - began < 2 * WAIT, "it never was: {rows:?}");
        tokio::select! {
            event = reader.next() => if let SourceEvent::Batch(batch) = event? {
                rows.extend(lines(&batch.records));
            },
            () = clock.sleep(Duration::from_millis(50)) => {}
        }
    }
    Ok(rows)
}

async fn rows(reader: &mut dyn SourceReader, count: usize) -> Result<Vec<String>> {
    rows_until(reader, |_, rows| rows.len() >= count).await
}

fn position(reader: &dyn SourceReader) -> Option<Value> {
    reader.positions().expect("it has them").remove(0).position
}

#[test]
fn position_and_group_pass_the_end_of_a_transaction() {
    let broker = KafkaBroker::start();
    let producer = broker.producer(&[("transactional.id", "t")]);
    producer.init_transactions(WAIT).expect("the broker is there");
    tokio_run(async {
        for (topic, more) in [("direct", None), ("library", Some(by_library()))] {
            broker.create_topic(topic, 1).await;
            producer.begin_transaction().expect("begins");
            send(&producer, topic, &records(&numbered(2)));
            producer.flush(WAIT).expect("the broker is there");
            producer.commit_transaction(WAIT).expect("the broker is there");
            broker.set_group_offset(topic, topic, (0, ""));
            let map =
                source(&broker, topic, &Vec::from_iter(more.into_iter().chain([("group", topic.into())])));
            let mut known = splits(&map).await;
            let mut reader = open(&map, known.clone()).await;
            rows_until(reader.as_mut(), |reader, _| {
                position(reader).as_ref().and_then(group_offset) == Some(3)
            })
            .await
            .expect("reads");
            let positions = reader.positions().expect("it has them");
            reader.checkpoint_completed(CheckpointId(1), &positions);
            rows_until(reader.as_mut(), |_, _| broker.group_offset(topic, topic).0 == 3)
                .await
                .expect("reads");

            known[0].position = position(reader.as_ref());
            broker.delete_records(topic, 0, 3).await;
            broker.produce(topic, &[(0, "k", Some("{\"id\":7}"))]);
            assert_eq!(rows(open(&map, known).await.as_mut(), 1).await.expect("nothing is lost"), ["7,"]);
        }
    });
}

#[test]
fn group_beyond_the_end_is_reset_and_gets_the_last_offsets() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let values = numbered(4);
        broker.produce("in", &records(&values[..3]));
        broker.set_group_offset("g", "in", (500, ""));
        let more = [("group", "g".into()), ("start", "group".into()), ("end", "latest".into()), by_library()];
        let map = source(&broker, "in", &more);
        let mut known = splits(&map).await;
        broker.produce("in", &records(&values[3..]));
        let (mut reader, mut output) = (open(&map, known.clone()).await, SourceOutput::default());
        read(reader.as_mut(), usize::MAX, &mut output).await.expect("reads");
        assert_eq!(output.rows[&SplitIndex(0)], ["0,", "1,", "2,"]);
        known[0].position = position(reader.as_ref());
        KafkaSource.configured(&map).job_finished(known).await.expect("commits");
        assert_eq!(read_all(&map).await.rows[&SplitIndex(0)], ["3,"]);
    });
}

#[test]
fn topic_that_is_created_again_gives_no_row_or_is_read_from_its_start() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let (values, skip) = (numbered(5), ("lost_records", Value::from("skip")));
        broker.produce("in", &records(&values[..2]));
        let map = source(&broker, "in", &[]);
        let (known, mut readers) = (splits(&map).await, Vec::new());
        for more in [vec![by_library()], vec![], vec![skip.clone(), by_library()], vec![skip]] {
            let mut reader = open(&source(&broker, "in", &more), known.clone()).await;
            rows(reader.as_mut(), 2).await.expect("reads");
            readers.push(reader);
        }
        broker.delete_topic("in").await;
        broker.create_topic("in", 1).await;
        broker.produce("in", &records(&values[2..]));
        for reader in &mut readers[..2] {
            let error = rows(reader.as_mut(), 1).await.expect_err("it stops");
            assert!(error.code == "kafka-topic" && error.message.contains("from 2 on"), "{error}");
        }
        let old = known[0].description.clone();
        let new =
            KafkaSource.configured(&map).discover(vec![old.clone()]).await.expect("it answers").remove(0);
        assert_eq!(
            KafkaSource.configured(&map).discover(vec![old, new.clone()]).await.expect("it answers"),
            []
        );
        for reader in &mut readers[2..] {
            let split = Split { index: SplitIndex(1), description: new.clone(), position: None };
            reader.add_splits(vec![split]).expect("it is new");
            assert_eq!(rows(reader.as_mut(), 3).await.expect("it goes on"), ["2,", "3,", "4,"]);
        }
    });
}

#[test]
fn large_batch_of_zstd_is_read_or_the_error_names_its_limit() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let large = [("message.max.bytes", "90000000"), ("batch.size", "80000000"), ("linger.ms", "5000")];
        let producer = broker.producer(&[&large[..], &[("compression.type", "zstd")]].concat());
        let values: Vec<String> = (0..1000).map(|n| format!("{n:05}").repeat(8000)).collect();
        send(&producer, "in", &records(&values));
        producer.flush(WAIT).expect("the broker is there");
        let raw = [("format", "raw".into()), ("schema", Value::List(vec!["line STRING".into()]))];
        let mut map = source(&broker, "in", &raw);
        assert!(rows(open(&map, splits(&map).await).await.as_mut(), 1000).await.expect("reads") == values);
        let low = [("receive.message.max.bytes", "2000000".into()), ("fetch.max.bytes", "1000000".into())];
        map.insert("properties".to_owned(), Value::from(low));
        let error =
            rows(open(&map, splits(&map).await).await.as_mut(), 1000).await.map(drop).expect_err("stops");
        assert!(error.message.contains("receive.message.max.bytes"), "{error}");
    });
}
