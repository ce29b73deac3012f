//! What surrounds the records of `kafka_sink`, against a real broker: headers, times and partitions; what is
//! checked at submission; what can be seen of transactions, and ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{
    ArrayRef, Int8Array, Int32Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use weir_connector_api::{MemoryBudget, Result, SinkContext, SinkCut, SinkState, SystemClock, checked};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Clock, RetryHint, Value};
use weir_testkit::sink_contract::{SinkHarness, SinkStep, context};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, KafkaBroker, TestSink, TestSource};

use crate::marker::{Marker, MarkerPlace};
use crate::records::{self, OutputRecord};
use crate::sender::Sender;
use crate::sink_settings::SinkSettings;
use crate::tests::{read_all, settings, source, tokio_run};
use crate::{KafkaSink, KafkaSource, ids, partition_count, transactions};

/// Rows with a time, a partition and a trace each.
fn rows() -> RecordBatch {
    let times = [Some(1_700_000_000_123_456), None, Some(0)];
    let columns: [(&str, ArrayRef); 4] = [
        ("id", Arc::new(Int64Array::from(vec![1, 2, 3]))),
        ("at", Arc::new(TimestampMicrosecondArray::from(times.to_vec()).with_timezone("UTC"))),
        ("place", Arc::new(Int32Array::from(vec![Some(1), None, Some(7)]))),
        ("trace", Arc::new(StringArray::from(vec![Some("a"), None, Some("c")]))),
    ];
    RecordBatch::try_from_iter(columns).expect("as many of each")
}

#[test]
fn columns_become_headers_time_and_partition() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("out", 3).await;
        let more = [
            ("delivery", "at_least_once".into()),
            ("key", "id".into()),
            ("timestamp", "at".into()),
            ("partition", "place".into()),
            ("headers", Value::from([("trace-id", "trace".into())])),
        ];
        let map = settings(&broker, "out", &more);
        let context = SinkContext { input: rows().schema(), ..context(&map, 1) };
        let mut writer = KafkaSink.writer(context).await.expect("opens");
        let bad = writer.write(Batch::new(rows(), 5_000_000)).await.expect("writes");
        assert_eq!(bad.len(), 1, "{bad:?}");
        assert!(bad[0].message.contains("'out' has 3 partitions"), "{bad:?}");
        writer.prepare(SinkCut::End).await.expect("all records are there");
        let metadata = Value::from([
            ("at", "timestamp".into()),
            ("of", "partition".into()),
            ("trace", "headers.trace-id".into()),
            ("h", "headers".into()),
            ("value", "key".into()),
        ]);
        let map = source(&broker, "out", &[("end", "latest".into()), ("metadata", metadata)]);
        let mut found: Vec<String> = read_all(&map).await.rows.into_values().flatten().collect();
        found.sort_unstable();
        expect_test::expect![[r#"
            1,,2023-11-14T22:13:20.123Z,[{key: trace-id, value: a}],1,a,1
            2,,1970-01-01T00:00:05Z,[],2,,2"#]]
        .assert_eq(&found.join("\n"));
        let value = &broker.committed("out", 3)[&1][0].1;
        assert_eq!(value, "{\"id\":1,\"at\":\"2023-11-14T22:13:20.123456Z\"}", "only what belongs to it");
        times_around_1970_do_not_become_now(&broker).await;
        rows_go_to_partitions_that_are_added(&broker).await;
    });
}

async fn times_around_1970_do_not_become_now(broker: &KafkaBroker) {
    broker.create_topic("old", 1).await;
    let times = TimestampMicrosecondArray::from(vec![-1, 0, 2_000]).with_timezone("UTC");
    let rows = RecordBatch::try_from_iter([("at", Arc::new(times) as ArrayRef)]).expect("one column");
    let map = settings(broker, "old", &[("delivery", "at_least_once".into()), ("timestamp", "at".into())]);
    let mut writer =
        KafkaSink.writer(SinkContext { input: rows.schema(), ..context(&map, 1) }).await.expect("opens");
    let bad = writer.write(Batch::new(rows, 0)).await.expect("writes");
    assert!(bad.len() == 1 && bad[0].message.contains("before 1970"), "{bad:?}");
    writer.prepare(SinkCut::End).await.expect("all records are there");
    let more = [("end", "latest".into()), ("metadata", Value::from([("when", "timestamp".into())]))];
    let found = read_all(&source(broker, "old", &more)).await.rows.into_values().flatten();
    assert_eq!(found.collect::<Vec<_>>(), [",,1970-01-01T00:00:00.001Z", ",,1970-01-01T00:00:00.002Z"]);
}

async fn rows_go_to_partitions_that_are_added(broker: &KafkaBroker) {
    for delivery in ["at_least_once", "exactly_once"] {
        broker.create_topic(delivery, 1).await;
        let more = [("delivery", delivery.into()), ("key", "id".into()), ("partition", "place".into())];
        let (map, clock) = (settings(broker, delivery, &more), FakeClock::default());
        let batch = |place: Option<i32>| {
            let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..20));
            let places: ArrayRef = Arc::new(Int32Array::from(vec![place; 20]));
            let columns = [("id", ids, false), ("place", places, true)];
            Batch::new(RecordBatch::try_from_iter_with_nullable(columns).expect("as many of each"), 0)
        };
        let (input, shared) = (batch(None).records.schema(), Arc::new(clock.clone()));
        let mut writer =
            KafkaSink.writer(SinkContext { input, clock: shared, ..context(&map, 1) }).await.expect("opens");
        // The last partition that has got a record, and how many rows are bad.
        let mut write = async |place, count| {
            let bad = writer.write(batch(place)).await.expect("writes");
            let prepared = writer.prepare(SinkCut::End).await.expect("the topic takes them");
            let mut last = broker.committed(delivery, count).into_keys().max();
            for piece in prepared.items.iter().flat_map(|item| &item.pieces) {
                let note = |record: OutputRecord<'_>| {
                    last = last.max(Some(record.partition));
                    Ok(true)
                };
                records::read(&piece.read().await.expect("it is memory"), 0, note).expect("reads");
            }
            (last, bad.len())
        };
        assert_eq!(write(None, 1).await, (Some(0), 0));
        broker.add_partitions(delivery, 2).await;
        assert_eq!(
            write(Some(1), 2).await,
            (Some(1), 0),
            "a row that names it does not wait for the interval"
        );
        broker.add_partitions(delivery, 3).await;
        assert!(write(None, 3).await.0 < Some(2));
        clock.advance(Duration::from_secs(300));
        for tries in 0.. {
            if write(None, 3).await == (Some(2), 0) {
                break;
            }
            assert!(tries < 200, "no key goes to the new partition");
            SystemClock::default().sleep(Duration::from_millis(50)).await;
        }
    }
}

/// One row without a key once stopped the publication of its whole checkpoint, again and again.
#[test]
fn records_that_a_topic_would_refuse_are_bad_records() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic_with("out", 1, &[("cleanup.policy", "compact")]).await;
        let map = settings(&broker, "out", &[("delivery", "at_least_once".into()), ("key", "trace".into())]);
        let context = SinkContext { input: rows().schema(), ..context(&map, 1) };
        let mut writer = KafkaSink.writer(context).await.expect("opens");
        let bad = writer.write(Batch::new(rows(), 0)).await.expect("writes");
        assert_eq!(bad.len(), 1, "{bad:?}");
        assert!(bad[0].message.contains("the key (trace) is null"), "{bad:?}");
        writer.prepare(SinkCut::End).await.expect("the topic takes the others");
        other_limits_of_a_topic_make_bad_records(&broker).await;
        deletion_of_a_row_that_has_grown_too_long_passes(&broker).await;
        events_without_a_key_stay_in_order(&broker).await;
        subtask_keeps_its_fixed_partition(&broker).await;
        topic_takes_less_than_it_did(&broker).await;
    });
}

/// Each record fitted, their batch did not, and the job failed for good.
async fn topic_takes_less_than_it_did(broker: &KafkaBroker) {
    broker.create_topic("less", 1).await;
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1_000));
    let rows = RecordBatch::try_from_iter([("id", ids)]).expect("one column");
    let map = settings(broker, "less", &[("delivery", "at_least_once".into())]);
    let open = || KafkaSink.writer(SinkContext { input: rows.schema(), ..context(&map, 1) });
    let mut outcomes = Vec::new();
    let before = open().await.expect("opens");
    broker.configure_topic("less", "max.message.bytes", "2000").await;
    for mut writer in [before, open().await.expect("opens")] {
        writer.write(Batch::new(rows.clone(), 0)).await.expect("writes");
        outcomes.push(writer.prepare(SinkCut::End).await.err().map(|error| error.retry));
    }
    assert_eq!(outcomes, [Some(RetryHint::RestartFromCheckpoint), None]);
    assert!(broker.end_of("less", 0) >= 1_000);
}

async fn subtask_keeps_its_fixed_partition(broker: &KafkaBroker) {
    broker.create_topic("fixed", 2).await;
    let more = [("delivery", "at_least_once".into()), ("fixed_partitions", true.into())];
    let first = context(&settings(broker, "fixed", &more), 1);
    let fourth =
        SinkContext { input: rows().schema(), subtask: weir_core::SubtaskIndex(3), parallelism: 4, ..first };
    let mut writer = KafkaSink.writer(fourth).await.expect("opens");
    for _ in 0..2 {
        writer.write(Batch::new(rows(), 0)).await.expect("writes");
    }
    writer.prepare(SinkCut::End).await.expect("delivers");
    assert_eq!([broker.end_of("fixed", 0), broker.end_of("fixed", 1)], [0, 6]);
}

/// Batches without keys go to the partitions in turn; a deletion would then overtake its row.
async fn events_without_a_key_stay_in_order(broker: &KafkaBroker) {
    broker.create_topic("events", 2).await;
    let change = |kind: ChangeKind| {
        let columns: [(&str, ArrayRef); 2] = [
            ("n", Arc::new(Int64Array::from(vec![1]))),
            (CHANGE_COLUMN, Arc::new(Int8Array::from(vec![kind as i8]))),
        ];
        RecordBatch::try_from_iter(columns).expect("as many of each")
    };
    let more = [("delivery", "at_least_once".into()), ("format", "debezium-json".into())];
    let input = change(ChangeKind::Insert).schema();
    let context = SinkContext { input, ..context(&settings(broker, "events", &more), 1) };
    let mut writer = KafkaSink.writer(context).await.expect("opens");
    for kind in [ChangeKind::Insert, ChangeKind::UpdateBefore, ChangeKind::UpdateAfter, ChangeKind::Delete] {
        writer.write(Batch::new(change(kind), 0)).await.expect("writes");
    }
    writer.prepare(SinkCut::End).await.expect("delivers");
    let records = broker.committed("events", 2);
    let values: Vec<&str> = records[&0].iter().map(|(_, value)| value.as_str()).collect();
    let comes = r#"{"before":null,"after":{"n":1},"op":"c"}"#;
    let goes = r#"{"before":{"n":1},"after":null,"op":"d"}"#;
    assert_eq!(values, [comes, goes, comes, goes]);
}

/// It was a bad record too, and the short version stayed in the topic for ever.
async fn deletion_of_a_row_that_has_grown_too_long_passes(broker: &KafkaBroker) {
    broker.create_topic("grown", 1).await;
    let long = "x".repeat(200);
    let kinds = [ChangeKind::Insert, ChangeKind::UpdateAfter, ChangeKind::Delete].map(|kind| kind as i8);
    let columns: [(&str, ArrayRef); 3] = [
        ("id", Arc::new(Int64Array::from(vec![1; 3]))),
        ("text", Arc::new(StringArray::from(vec!["x", &long, &long]))),
        (CHANGE_COLUMN, Arc::new(Int8Array::from(kinds.to_vec()))),
    ];
    let rows = RecordBatch::try_from_iter(columns).expect("as many of each");
    let more = [
        ("delivery", "at_least_once".into()),
        ("key", "id".into()),
        ("upsert", Value::Bool(true)),
        ("max_record_bytes", Value::Integer(100)),
    ];
    let context = SinkContext { input: rows.schema(), ..context(&settings(broker, "grown", &more), 1) };
    let mut writer = KafkaSink.writer(context).await.expect("opens");
    assert_eq!(writer.write(Batch::new(rows, 0)).await.expect("writes").len(), 1);
    writer.prepare(SinkCut::End).await.expect("delivers");
    assert_eq!(broker.committed("grown", 1)[&0].last(), Some(&("1".to_owned(), "-".to_owned())));
}

/// Each of these once failed the job, since only the brokers knew the limit.
async fn other_limits_of_a_topic_make_bad_records(broker: &KafkaBroker) {
    let limits = [("message.timestamp.before.max.ms", "86400000", 2), ("max.message.bytes", "100", 3)];
    for (limit, value, refused) in limits {
        broker.create_topic_with(limit, 1, &[(limit, value)]).await;
        let map =
            settings(broker, limit, &[("delivery", "at_least_once".into()), ("timestamp", "at".into())]);
        let clock = Arc::new(SystemClock::default());
        let batch = Batch::new(rows(), clock.wall_unix_us());
        let context = SinkContext { input: rows().schema(), clock, ..context(&map, 1) };
        let mut writer = KafkaSink.writer(context).await.expect("opens");
        let bad = writer.write(batch).await.expect("writes");
        writer.prepare(SinkCut::End).await.expect("the topic takes the others");
        assert!(bad.len() == refused && bad.iter().all(|bad| bad.message.contains(limit)), "{bad:?}");
    }
}

/// The refusal once waited for the next row or checkpoint, and the job seemed well meanwhile.
#[test]
fn refusal_of_the_brokers_is_heard_without_another_row() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        // A topic that takes no record without a key, which only the check at submission would find.
        broker.create_topic_with("out", 1, &[("cleanup.policy", "compact")]).await;
        let map = settings(&broker, "out", &[("delivery", "at_least_once".into())]);
        let memory = MemoryBudget::new(1 << 30);
        let context = SinkContext { input: rows().schema(), memory: Arc::clone(&memory), ..context(&map, 1) };
        let mut writer = KafkaSink.writer(context).await.expect("opens");
        assert_eq!(memory.used(), 16 << 20, "its producer counts");
        // As the task does when no rows come.
        let mut outcome = writer.write(Batch::new(rows(), 0)).await.map(drop);
        while outcome.is_ok() && writer.background().is_some_and(|sent| sent.is_under_way()) {
            SystemClock::default().sleep(Duration::from_millis(10)).await;
            outcome = writer.flush().await;
        }
        assert_eq!(outcome.expect_err("the topic takes no record").code, "kafka-refused");
    });
}

#[test]
fn sink_that_had_more_subtasks_than_it_has_slots_is_told_its_cures() {
    let restored =
        [SinkState { subtask: weir_core::SubtaskIndex(15), values: Vec::new(), tables: Vec::new() }];
    let check = |(name, value): (&str, Value)| {
        let all = [("brokers", "b:1".into()), ("topic", "out".into()), (name, value)];
        let map = all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        KafkaSink.configured(&map).check_restore(&rows().schema(), &restored)
    };
    let message = check(("slots", Value::Integer(15))).expect_err("one is missing").message;
    assert!(message.contains("set 'slots: 16', or 'delivery: at_least_once'"), "{message}");
    check(("slots", Value::Integer(16))).expect("each has one");
    check(("delivery", "at_least_once".into())).expect("none needs one");
}

#[test]
fn slots_make_no_job_without_checkpoints_withhold_its_output() {
    let mut map = BTreeMap::from([("slots".to_owned(), Value::Integer(12))]);
    weir_connector_api::SinkFactory::add_defaults_without_checkpoints(&KafkaSink, &mut map);
    assert_eq!(map.get("delivery").and_then(Value::as_text), Some("at_least_once"));
}

async fn preflight(broker: &KafkaBroker, topic: &str, more: &[(&str, Value)]) -> Result<Vec<String>> {
    KafkaSink.configured(&settings(broker, topic, more)).preflight(&arrow_schema::Schema::empty()).await
}

#[test]
fn h8_what_does_not_suit_is_refused_and_what_is_risky_is_said() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("results", 1).await;
        let risks = preflight(&broker, "results", &[]).await.expect("it suits");
        expect_test::expect![[r#"
            a partition of 'results' has 1 replica: what was written is gone with its broker; three are usual
            Kafka keeps transactions or offsets with 1 replica: if its broker is lost, nobody can say what was published (transaction.state.log.replication.factor, offsets.topic.replication.factor)"#]]
        .assert_eq(&risks.join("\n"));
        broker.create_topic("mm2-offset-syncs.b.internal", 1).await;
        let upsert = [("upsert", Value::Bool(true)), ("key", "k".into())];
        let risks = preflight(&broker, "results", &upsert).await.expect("it suits").join("\n");
        assert!(risks.contains("groups.exclude") && risks.contains("'results' is not compacted"), "{risks}");
        let raised = [("max_record_bytes", Value::Integer(7_000_000))];
        let risks = preflight(&broker, "results", &raised).await.expect("it suits").join("\n");
        assert!(risks.contains("longer ones are bad records: set max_record_bytes to 1047564"), "{risks}");
        broker.create_topic_with("small", 1, &[("max.message.bytes", "20000")]).await;
        broker.create_topic_with("latest", 1, &[("cleanup.policy", "compact")]).await;
        let long = Value::from([("transaction.timeout.ms", "2000000".into())]);
        for (topic, more, code, says) in [
            ("result", vec![], "kafka-topic", "did you mean 'results'"),
            ("small", vec![], "kafka-refused", "set max_record_bytes to 18976"),
            ("latest", vec![], "kafka-refused", "takes no record without a key"),
            ("results", vec![("properties", long)], "kafka-refused", "transaction.max.timeout.ms"),
        ] {
            let error = preflight(&broker, topic, &more).await.expect_err("it does not suit");
            assert_eq!(error.code, code, "{error}");
            assert!(error.message.contains(says), "{error}");
        }
        // Large batches of small records once were refused by such a topic.
        let more = [("key", "k".into()), ("max_record_bytes", Value::Integer(18_976))];
        preflight(&broker, "small", &more).await.expect("it suits");
        let mut harness = SinkHarness::open(&KafkaSink, settings(&broker, "small", &more), 1).await;
        harness.run(&[SinkStep::Write { subtask: 0, rows: 5_000 }], |_| {}).await;
        harness.end(false).await;
        assert_eq!(broker.committed_at_least(5_000, "small", 1)[&0].len(), 5_000);
    });
}

#[test]
#[ignore = "make test-long"]
fn h14_topics_that_can_lose_what_was_acknowledged_are_named_at_submission() {
    let [broker, _second] = KafkaBroker::start_pair();
    tokio_run(async {
        let (in_sync, unclean) = ("min.insync.replicas", "unclean.leader.election.enable");
        broker.create_topic_with("safe", 1, &[(in_sync, "2")]).await;
        broker.create_topic_with("risky", 1, &[(unclean, "true")]).await;
        let risks = preflight(&broker, "risky", &[]).await.expect("it suits");
        expect_test::expect![[r#"
            'risky' has min.insync.replicas=1: a record that one broker has alone counts as written; 2 is safe
            'risky' allows unclean elections (unclean.leader.election.enable): records that were written can disappear
            '__transaction_state' has min.insync.replicas=1: a record that one broker has alone counts as written; 2 is safe
            '__consumer_offsets' has min.insync.replicas=1: a record that one broker has alone counts as written; 2 is safe"#]]
        .assert_eq(&risks.join("\n"));
        let risks = preflight(&broker, "safe", &[("delivery", "at_least_once".into())]).await;
        assert_eq!(risks.expect("it suits"), [""; 0], "it has neither transactions nor markers");
    });
}

#[test]
#[ignore = "make test-long"]
fn h8_missing_rights_are_named_at_submission() {
    let broker = KafkaBroker::start_with_rights();
    tokio_run(async {
        for topic in ["unread", "unwritten", "open"] {
            broker.create_topic(topic, 1).await;
        }
        broker.allow_only("TOPIC", "unread", &["DESCRIBE", "WRITE"]);
        broker.allow_only("TOPIC", "unwritten", &["DESCRIBE", "READ"]);
        let plain = ("delivery", "at_least_once".into());
        preflight(&broker, "open", &[]).await.expect("it may do everything");
        let risks = preflight(&broker, "unread", std::slice::from_ref(&plain)).await;
        let risks = risks.expect("it need not read").concat();
        assert!(risks.contains("DESCRIBE_CONFIGS"), "settings that nobody could check are said: {risks}");
        for (topic, more, missing) in [
            ("unread", vec![], "the right READ on the topic 'unread' is missing"),
            ("unwritten", vec![plain], "the right WRITE on the topic 'unwritten' is missing"),
        ] {
            let error = preflight(&broker, topic, &more).await.expect_err("a right is missing");
            assert_eq!((error.code, error.message.split(';').next()), ("kafka-refused", Some(missing)));
            assert_eq!(error.message.contains("'delivery: at_least_once'"), topic == "unread", "{error}");
        }
        let error = KafkaSource.configured(&source(&broker, "unread", &[])).enumerate(1).await;
        let error = error.expect_err("a right is missing");
        assert_eq!(error.message, "the right READ on the topic 'unread' is missing");
        refused_sink_publishes_each_row_once_under_another_prefix(&broker).await;
    });
}

/// Follows the advice for a restored sink that has no rights under its prefix, and for one that needs a
/// prefix.
async fn refused_sink_publishes_each_row_once_under_another_prefix(broker: &KafkaBroker) {
    let before = settings(broker, "open", &[("slots", Value::Integer(1))]);
    let mut old = SinkHarness::open(&KafkaSink, before.clone(), 1).await;
    old.write(0, vec![1, 2, 3]).await;
    let savepoint = old.savepoint().await;
    let restored = |prefix: Option<&str>| {
        let mut map = before.clone();
        map.extend(prefix.map(|prefix| (ids::PREFIX.to_owned(), Value::from(prefix))));
        ids::carry_over(&before, &mut map);
        map
    };
    let number = |(_, value): &(String, String)| {
        let row: serde_json::Value = serde_json::from_str(value).expect("JSON");
        row["n"].as_i64().expect("a number")
    };
    let input = arrow_schema::Schema::empty();
    for (beginning, refused, advised, job, row) in [
        ("team-weir-", restored(Some("team")), restored(None), 0xdd, 4),
        ("weir-", restored(None), restored(Some("other")), 0xde, 5),
    ] {
        broker.allow_only("GROUP", &format!("{beginning}preflight"), &["DESCRIBE"]);
        let error = KafkaSink.configured(&refused).preflight(&input).await.expect_err("it has no rights");
        let advice = format!("groups that begin with '{beginning}', or another 'transactional_id_prefix'");
        assert!(error.message.contains(&advice), "{error}");
        assert_eq!(error.code, "kafka-refused", "{error}");

        KafkaSink.configured(&advised).preflight(&input).await.expect("it has rights");
        let mut new = SinkHarness::begin_with(&KafkaSink, advised, (&savepoint, job)).await;
        new.write(0, vec![row]).await;
        new.end(false).await;
        let mut published: Vec<i64> = broker.settled("open", 1)[&0].iter().map(number).collect();
        published.sort_unstable();
        assert_eq!(published, Vec::from_iter(1..=row));
    }
}

#[test]
fn transactions_are_listed_and_ended() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("out", 1).await;
        let map: SettingsMap = settings(&broker, "out", &[]);
        let id = "weir-000000000000000000000000000000ab-out-0";
        let (brokers, none) = (broker.address().to_string(), BTreeMap::new());
        tokio::task::spawn_blocking(move || {
            assert_eq!(transactions::list(&brokers, &none).expect("it answers"), []);
            let settings = checked(&map, SinkSettings::read).expect("they are right");
            let sender = Sender::new(&settings, Some(id)).expect("a producer");
            let place = MarkerPlace::new(&settings, id);
            sender.take_over().expect("it answers");
            for checkpoint in [7, 8] {
                sender.begin().expect("begins");
                let marker = Marker { checkpoint: weir_core::CheckpointId(checkpoint), ..Marker::default() };
                place.write(&sender, &marker).expect("it answers");
                if checkpoint == 7 {
                    sender.commit().expect("it answers");
                }
            }
            let listed = || {
                let slots = transactions::list(&brokers, &none).expect("it answers");
                let slots =
                    slots.into_iter().map(|slot| (slot.checkpoint, slot.has_open_transaction, slot.topic));
                slots.collect::<Vec<_>>()
            };
            assert_eq!(listed(), [(7, true, "out".to_owned())]);
            transactions::abort(&brokers, &none, id).expect("it answers");
            assert_eq!(listed(), [(7, false, "out".to_owned())]);
            sender.commit().expect_err("the producer is shut out");
        })
        .await
        .expect("nothing panicked");
    });
}

#[test]
#[ignore = "make test-long"]
fn job_with_another_prefix_finds_what_its_savepoint_has_published() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("t", 1).await;
        let before = settings(&broker, "t", &[("slots", Value::Integer(1))]);
        let mut old = SinkHarness::open(&KafkaSink, before.clone(), 1).await;
        old.write(0, vec![1, 2, 3]).await;
        let savepoint = old.savepoint().await;
        let mut prefixed = before.clone();
        prefixed.insert(ids::PREFIX.to_owned(), "team".into());
        ids::carry_over(&before, &mut prefixed);
        // The first job publishes the output of the savepoint, and the second must not repeat it.
        for (job, row) in [(0xdd, 4), (0xde, 5)] {
            let mut new = SinkHarness::begin_with(&KafkaSink, prefixed.clone(), (&savepoint, job)).await;
            new.write(0, vec![row]).await;
            new.end(false).await;
        }
        assert_eq!(broker.settled("t", 1)[&0].len(), 5);
        let slots = transactions::list(&broker.address().to_string(), &BTreeMap::new()).expect("it answers");
        let with_prefix = slots.iter().filter(|slot| slot.id.starts_with("team-weir-"));
        assert_eq!((slots.len(), with_prefix.count()), (3, 2), "{slots:?}");
    });
}

#[test]
#[ignore = "make test-long"]
fn missing_topic_is_created_by_the_job_and_not_by_its_check() {
    let broker = KafkaBroker::start_creating_topics();
    tokio_run(async {
        for delivery in ["exactly_once", "at_least_once"] {
            let map =
                settings(&broker, delivery, &[("delivery", delivery.into()), ("slots", Value::Integer(2))]);
            let risks = KafkaSink
                .configured(&map)
                .preflight(&arrow_schema::Schema::empty())
                .await
                .expect("the broker creates topics");
            assert!(risks.concat().contains("the brokers will create it"), "{risks:?}");
            let read = checked(&map, SinkSettings::read).expect("they are right");
            assert!(partition_count::at_start(&read, false).await.is_err(), "it is still missing");
            let mut harness = SinkHarness::open(&KafkaSink, map, 1).await;
            harness.write(0, vec![1, 2, 3]).await;
            harness.end(false).await;
            assert_eq!(broker.committed_at_least(3, delivery, 1)[&0].len(), 3);
        }
        let risks = preflight(&broker, "missing", &[]).await.expect("the broker creates topics");
        assert!(risks.concat().contains("transactions or offsets with 1 replica"), "{risks:?}");
    });
}
