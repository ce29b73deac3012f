//! What a person on call relies on in `kafka_source`, against a real broker: bounds, lost data, lag, headers.

use std::time::Duration;

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use weir_connector_api::{
    Gauges, OperatorError, ReaderContext, SourceEvent, SourceReader, Split, SystemClock,
};
use weir_core::{Clock, Value};
use weir_testkit::kafka_broker::{Record, WAIT, send};
use weir_testkit::source_contract::{SettingsMap, SourceOutput, context, lines, read};
use weir_testkit::{KafkaBroker, TestSource};

use crate::KafkaSource;
use crate::tests::{by_library, read_all, source, splits, tokio_run};

/// Waits for something that another thread does.
async fn until(mut is_so: impl FnMut() -> bool) {
    let clock = SystemClock::default();
    for _ in 0..60_000 {
        if is_so() {
            return;
        }
        clock.sleep(Duration::from_millis(1)).await;
    }
    panic!("it never was");
}

pub(super) async fn open(map: &SettingsMap, splits: Vec<Split>) -> Box<dyn SourceReader> {
    let count = splits.len();
    KafkaSource.reader(context(map, splits, count, 100)).await.expect("opens")
}

/// Reads until an error.
async fn error_of(reader: &mut dyn SourceReader) -> OperatorError {
    loop {
        if let Err(error) = reader.next().await {
            return error;
        }
    }
}

fn offsets(offset: i64) -> Value {
    Value::from([("0", Value::Integer(offset))])
}

pub(super) fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|id| format!("{{\"id\":{id}}}")).collect()
}

pub(super) fn records(rows: &[String]) -> Vec<Record<'_>> {
    rows.iter().map(|row| (0, "k", Some(row.as_str()))).collect()
}

/// A savepoint lies between the dead letter of record 1 and the rows beside it, and the job goes on with
/// another schema: record 1 would be a row now, and record 2 is bad. Both once were lost or doubled.
#[test]
fn records_are_judged_anew_by_another_schema_and_none_is_lost() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let values =
            ["{\"id\":0}", "{\"id\":\"1\",\"name\":7}", "{\"id\":\"x\"}", "{\"id\":3}"].map(str::to_owned);
        broker.produce("in", &records(&values));
        let map = source(&broker, "in", &[("end", "latest".into())]);
        let mut splits = splits(&map).await;
        splits[0].position = Some(Value::from([
            ("next", "0".into()),
            ("epoch", Value::Integer(0)),
            ("emitted_bad", Value::List(vec!["0".into(), "1".into()])),
        ]));
        let mut reader = open(&map, splits).await;
        let mut output = SourceOutput::default();
        read(reader.as_mut(), usize::MAX, &mut output).await.expect("reads");
        let bad: Vec<_> = output.bad.iter().map(|bad| bad.position).collect();
        assert_eq!(bad, [Some(2)], "the dead letter of 1 is out");
        assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), ["3,"], "and so was that of 0");
    });
}

/// Each transaction of two records ends with a record that no reader sees. Flink once waited for ever for the
/// record before the end.
#[test]
fn d9_ranges_end_also_where_transactions_end() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let rows = numbered(2);
        let producer = broker.producer(&[("transactional.id", "t")]);
        producer.init_transactions(WAIT).expect("the broker is there");
        for is_committed in [true, false, true, false] {
            producer.begin_transaction().expect("begins");
            send(&producer, "in", &records(&rows));
            producer.flush(WAIT).expect("the broker is there");
            let ended = match is_committed {
                true => producer.commit_transaction(WAIT),
                false => producer.abort_transaction(WAIT),
            };
            ended.expect("the broker is there");
        }
        // offsets  0 1 commit  3 4 abort  6 7 commit  9 10 abort
        for (end, count) in [
            (Value::from("latest"), 4),
            ("2100-01-01T00:00:00Z".into(), 4),
            (offsets(1), 1),
            (offsets(2), 2),
            (offsets(3), 2),
            (offsets(5), 2),
            (offsets(6), 2),
            (offsets(7), 3),
            (offsets(9), 4),
            (offsets(10), 4),
            (offsets(12), 4),
        ] {
            let settings = [("end", end.clone()), by_library()];
            for settings in [&settings[..1], &settings] {
                let output = read_all(&source(&broker, "in", settings)).await;
                assert_eq!(output.rows.values().map(Vec::len).sum::<usize>(), count, "{settings:?}");
                assert_eq!(output.finished.len(), 1);
            }
        }
        // A query once missed the output of the job before it, whose commit the partition did not show yet.
        producer.begin_transaction().expect("begins");
        send(&producer, "in", &records(&rows));
        producer.flush(WAIT).expect("the broker is there");
        let map = source(&broker, "in", &[("end", "latest".into())]);
        let (output, ()) = tokio::join!(read_all(&map), async {
            SystemClock::default().sleep(Duration::from_secs(1)).await;
            producer.commit_transaction(WAIT).expect("the broker is there");
        });
        assert_eq!(output.rows.values().map(Vec::len).sum::<usize>(), 6);
    });
}

#[test]
fn d7_d8_h17_what_is_lost_stops_the_job_with_its_place() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let rows = numbered(10);
        for topic in ["cut", "gone", "again"] {
            broker.create_topic(topic, 1).await;
            broker.produce(topic, &records(&rows));
        }
        // A restored job was at record 3, and records up to 5 have expired since.
        let at = |map: &SettingsMap, mut splits: Vec<Split>| {
            splits[0].position = Some(Value::from([
                ("next", "3".into()),
                ("epoch", Value::Integer(0)),
                ("emitted_bad", Value::List(Vec::new())),
            ]));
            let map = map.clone();
            async move { open(&map, splits).await }
        };
        let map = source(&broker, "cut", &[]);
        let known = splits(&map).await;
        broker.delete_records("cut", 0, 6).await;
        let error = error_of(at(&map, known.clone()).await.as_mut()).await;
        assert_eq!(error.code, "kafka-offsets-lost", "{error}");
        assert!(error.message.contains("partition 0 of 'cut': records 3 to 5 were deleted"), "{error}");
        let map = source(&broker, "cut", &[("lost_records", "skip".into())]);
        let mut reader = at(&map, known).await;
        let SourceEvent::Batch(batch) = reader.next().await.expect("it goes on") else { panic!("rows") };
        assert_eq!(lines(&batch.records)[0], "6,");
        drop(reader);

        // A topic that is deleted under a running job. librdkafka says nothing for 45 seconds.
        let map = source(&broker, "gone", &[]);
        let mut reader = open(&map, splits(&map).await).await;
        assert!(matches!(reader.next().await, Ok(SourceEvent::Batch(_))));
        broker.delete_topic("gone").await;
        let error = error_of(reader.as_mut()).await;
        assert_eq!(error.code, "kafka-topic", "{error}");
        assert!(error.message.contains("'gone' was deleted while the job read it"), "{error}");
        assert!(error.message.contains("partition 0 from 10 on"), "{error}");

        // One that is created again, with more records: librdkafka goes on in the new data.
        let map = source(&broker, "again", &[]);
        let (known, mut running) = (splits(&map).await, open(&map, splits(&map).await).await);
        assert!(matches!(running.next().await, Ok(SourceEvent::Batch(_))));
        broker.delete_topic("again").await;
        let created = async {
            broker.create_topic("again", 1).await;
            broker.produce("again", &records(&numbered(50)));
        };
        created.await;
        for mut reader in [running, at(&map, known).await] {
            let error = error_of(reader.as_mut()).await;
            assert_eq!(error.code, "kafka-topic", "{error}");
            assert!(error.message.contains("'again' was deleted"), "{error}");
        }
    });
}

/// The partition is longer again than what was read of it, so only the leader epoch tells. A restored reader
/// once went on in the new records without a word.
#[test]
#[ignore = "make test-long"]
fn d7_end_that_was_cut_off_and_written_anew_is_noticed() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let rows = numbered(30);
        broker.produce("in", &records(&rows[..4]));
        broker.produce("in", &records(&rows[4..10]));
        let map = source(&broker, "in", &[]);
        let mut restored = splits(&map).await;
        let (mut running, mut count) = (open(&map, restored.clone()).await, 0);
        while count < 10 {
            if let SourceEvent::Batch(batch) = running.next().await.expect("reads") {
                count += batch.num_rows();
            }
        }
        restored[0].position = running.positions().expect("it has them").remove(0).position;
        broker.lose_records("in", 4).await;
        broker.produce("in", &records(&rows[10..]));
        for mut reader in [running, open(&map, restored.clone()).await] {
            let error = reader.next().await.expect_err("no row of the new records");
            assert_eq!(error.code, "kafka-offsets-lost", "{error}");
            assert!(error.message.contains("records 4 to 9 were read, and cut off since"), "{error}");
        }
        let mut reader = open(&source(&broker, "in", &[("lost_records", "skip".into())]), restored).await;
        let SourceEvent::Batch(batch) = reader.next().await.expect("it goes on") else { panic!("rows") };
        assert_eq!(lines(&batch.records)[0], "10,", "with the first of the new records");
    });
}

#[test]
fn partitions_found_while_running_are_read_from_their_beginning() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let rows = numbered(3);
        broker.create_topic("a", 1).await;
        broker.create_topic("b", 1).await;
        let list = Value::List(vec!["a".into(), "b*".into()]);
        let map = source(&broker, "a", &[("topic", list), ("start", "latest".into())]);
        let known = splits(&map).await;
        assert_eq!(known.len(), 2, "by name and by pattern");
        let mut reader = open(&map, known.clone()).await;
        broker.create_topic("b-2", 1).await;
        broker.produce("b-2", &records(&rows));
        let descriptions = known.iter().map(|split| split.description.clone()).collect();
        let found = KafkaSource.configured(&map).discover(descriptions).await.expect("it answers");
        let split = |description| Split { index: weir_core::SplitIndex(2), description, position: None };
        reader.add_splits(found.into_iter().map(split).collect()).expect("they are new");
        let SourceEvent::Batch(batch) = reader.next().await.expect("reads") else { panic!("rows") };
        assert_eq!(lines(&batch.records), ["0,", "1,", "2,"]);

        for topics in [["missing", "b-2"], ["missing", "b-*"]] {
            let map = source(&broker, "a", &[("topic", Value::List(topics.map(Value::from).into()))]);
            let found = KafkaSource.configured(&map).discover(Vec::new()).await.expect("it answers");
            assert_eq!(found.len(), 1, "a missing topic hides no other: {topics:?}");
        }
    });
}

#[test]
fn lag_is_shown_while_nobody_reads() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let rows = numbered(10);
        let producer = broker.producer(&[("transactional.id", "t")]);
        producer.init_transactions(WAIT).expect("the broker is there");
        let produce = || {
            producer.begin_transaction().expect("begins");
            send(&producer, "in", &records(&rows));
            producer.flush(WAIT).expect("the broker is there");
            producer.commit_transaction(WAIT).expect("the broker is there");
        };
        produce();
        let map = source(&broker, "in", &[]);
        let gauges = Gauges::default();
        let context = ReaderContext { gauges: gauges.clone(), ..context(&map, splits(&map).await, 1, 100) };
        let mut reader = KafkaSource.reader(context).await.expect("opens");
        let lag = |metric: &str| {
            let all = gauges.all();
            all.into_iter().find(|(name, _)| name.metric == metric).map(|(name, value)| (name.labels, value))
        };
        // The end of the transaction is a record too.
        until(|| lag("recordsLag").is_some_and(|(_, value)| value == 11.0)).await;
        let labels = vec![("topic", "in".to_owned()), ("partition", "0".to_owned())];
        assert_eq!(lag("recordsLag").expect("it is there").0, labels);
        assert!(matches!(reader.next().await, Ok(SourceEvent::Batch(_))));
        // The next call emits nothing, and notes that the end of the transaction was passed.
        for _ in 0..6_000 {
            tokio::select! {
                biased;
                event = reader.next() => panic!("nothing is left: {event:?}"),
                () = SystemClock::default().sleep(Duration::from_millis(10)) => {}
            }
            if lag("recordsLag").is_some_and(|(_, value)| value == 0.0) {
                break;
            }
        }
        until(|| lag("recordsLag").is_some_and(|(_, value)| value == 0.0)).await;
        // A slow sink: nobody asks the reader for more.
        produce();
        until(|| lag("recordsLag").is_some_and(|(_, value)| value == 11.0)).await;
    });
}

#[test]
fn reader_is_not_caught_up_behind_an_open_transaction() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let producer = broker.producer(&[("transactional.id", "t")]);
        producer.init_transactions(WAIT).expect("the broker is there");
        producer.begin_transaction().expect("begins");
        send(&producer, "in", &records(&numbered(3)));
        producer.flush(WAIT).expect("the broker is there");
        let map = source(&broker, "in", &[]);
        let gauges = Gauges::default();
        let context = ReaderContext { gauges: gauges.clone(), ..context(&map, splits(&map).await, 1, 100) };
        let mut reader = KafkaSource.reader(context).await.expect("opens");
        let stall = reader.stall();
        stall.want_caught_up();
        // The lag is shown after the confirmation. Its first request may be older than the wish for one.
        let clock = SystemClock::default();
        until(|| gauges.all().iter().any(|(name, _)| name.metric == "recordsLag")).await;
        clock.sleep(Duration::from_secs(6)).await;
        assert_eq!(stall.caught_up(), None);
        producer.commit_transaction(WAIT).expect("the broker is there");
        assert!(matches!(reader.next().await, Ok(SourceEvent::Batch(_))));
        for _ in 0..6_000 {
            tokio::select! {
                biased;
                event = reader.next() => panic!("nothing is left: {event:?}"),
                () = clock.sleep(Duration::from_millis(10)) => {}
            }
            if stall.caught_up().is_some() {
                return;
            }
        }
        panic!("the reader has read everything, and does not say so");
    });
}

#[test]
fn headers_are_columns() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let producer = broker.producer(&[]);
        let header = |key, value| Header { key, value };
        let headers = OwnedHeaders::new()
            .insert(header("trace", Some("a")))
            .insert(header("empty", None::<&str>))
            .insert(header("trace", Some("b")));
        let record = BaseRecord::<str, str>::to("in").payload("{\"id\":1}").headers(headers);
        producer.send(record).map_err(|(error, _)| error).expect("there is room");
        producer.flush(WAIT).expect("the broker is there");
        broker.produce("in", &[(0, "k", Some("{\"id\":2}"))]);
        let metadata = Value::from([("all", "headers".into()), ("trace", "headers.trace".into())]);
        let map = source(&broker, "in", &[("end", "latest".into()), ("metadata", metadata)]);
        let output = read_all(&map).await;
        expect_test::expect![[r#"
            1,,[{key: trace, value: a}, {key: empty, value: }, {key: trace, value: b}],b
            2,,[],"#]]
        .assert_eq(&output.rows.into_values().flatten().collect::<Vec<_>>().join("\n"));
    });
}

#[test]
fn size_of_batches_changes_within_a_fetch_and_the_position_follows() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        broker.produce("in", &records(&numbered(50)));
        let map = source(&broker, "in", &[]);
        let mut reader = open(&map, splits(&map).await).await;
        for (rows, offset) in [(1, 1), (7, 8), (2, 10)] {
            reader.limit_batch_rows(rows);
            let Ok(SourceEvent::Batch(batch)) = reader.next().await else { panic!("rows are left") };
            let position = reader.positions().expect("it has some").remove(0).position.expect("it has read");
            assert_eq!((batch.num_rows(), crate::reader::group_offset(&position)), (rows, Some(offset)));
        }
    });
}
