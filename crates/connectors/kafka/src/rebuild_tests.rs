//! Tests of a source in the rounds of a rebuild, against a real broker.

use std::ops::Range;

use rdkafka::producer::{BaseRecord, Producer};
use weir_connector_api::replay::{History, Replay};
use weir_core::Value;
use weir_testkit::KafkaBroker;
use weir_testkit::kafka_broker::{WAIT, send};
use weir_testkit::replay_contract::SourceRun;

use crate::KafkaSource;
use crate::tests::{by_library, settings, tokio_run};

/// The record with an id was produced so many seconds after this time.
const EPOCH_MS: i64 = 1_700_000_000_000;

#[derive(Clone, Copy, PartialEq)]
enum Transaction {
    None,
    Committed,
    Aborted,
}

fn produce(broker: &KafkaBroker, (topic, partition): (&str, i32), ids: Range<i64>, kind: Transaction) {
    let is_plain = kind == Transaction::None;
    let producer = broker.producer(if is_plain { &[] } else { &[("transactional.id", "t")] });
    if !is_plain {
        producer.init_transactions(WAIT).and_then(|()| producer.begin_transaction()).expect("begins");
    }
    for id in ids {
        let value = format!("{{\"id\":{id}}}");
        let record = BaseRecord::to(topic).partition(partition).key(&value).payload(&value);
        producer.send(record.timestamp(EPOCH_MS + id * 1000)).map_err(|(error, _)| error).expect("has room");
    }
    producer.flush(WAIT).expect("the broker is there");
    match kind {
        Transaction::None => {}
        Transaction::Committed => producer.commit_transaction(WAIT).expect("commits"),
        Transaction::Aborted => producer.abort_transaction(WAIT).expect("aborts"),
    }
}

async fn create(broker: &KafkaBroker, topic: &str, partitions: i32) {
    broker.create_topic_with(topic, partitions, &[("retention.ms", "-1")]).await;
}

fn run(broker: &KafkaBroker, topic: &str, more: &[(&str, Value)]) -> SourceRun<'static> {
    let schema = [("schema", Value::List(vec!["id BIGINT".into()]))];
    SourceRun::new(&KafkaSource, settings(broker, topic, &[&schema, more].concat()))
}

fn ids(run: &SourceRun<'_>) -> Vec<i64> {
    let mut ids: Vec<i64> = run.rows.iter().map(|row| row.parse().expect("a number")).collect();
    ids.sort_unstable();
    ids
}

fn time_us(id: i64) -> i64 {
    (EPOCH_MS + id * 1000) * 1000
}

async fn rounds_and_the_next_run_read_each_record_once(
    broker: &KafkaBroker,
    name: &str,
    more: &[(&str, Value)],
) {
    let (first, second, pattern) = (format!("{name}-1"), format!("{name}-2"), format!("{name}-*"));
    create(broker, &first, 3).await;
    produce(broker, (&first, 0), 0..40, Transaction::Committed);
    produce(broker, (&first, 0), 900..910, Transaction::Aborted);
    produce(broker, (&first, 1), 40..100, Transaction::None);
    let (mut served, mut build) = (run(broker, &pattern, more), run(broker, &pattern, more));
    for count in [10, 100] {
        served.read_until(count).await;
        build.round(Some(&served), None).await.expect("reads");
        assert_eq!(ids(&build), ids(&served));
    }
    // The serving run knows neither the new partition nor the new topic.
    broker.add_partitions(&first, 4).await;
    create(broker, &second, 1).await;
    produce(broker, (&first, 3), 100..110, Transaction::None);
    produce(broker, (&first, 0), 110..120, Transaction::Committed);
    build.round(Some(&served), None).await.expect("reads");
    assert_eq!((ids(&build), build.splits.len()), (Vec::from_iter(0..100), 3));
    produce(broker, (&second, 0), 120..130, Transaction::None);
    served.read_until(130).await;
    produce(broker, (&first, 2), 130..140, Transaction::None);
    let progress = build.round(Some(&served), None).await.expect("reads");
    assert_eq!(ids(&build), Vec::from_iter(0..130));
    assert!(progress.read >= 130 && !KafkaSource.is_ahead(&build.splits, &served.splits), "{progress:?}");
    build.read_until(140).await;
    assert_eq!(ids(&build), Vec::from_iter(0..140));
    assert!(KafkaSource.is_ahead(&build.splits, &served.splits));
}

/// The serving run is suspended, so the records of the topics that it would find are old.
async fn only_topics_that_the_revision_adds_are_read_beyond_the_serving_run(broker: &KafkaBroker) {
    create(broker, "known-1", 1).await;
    produce(broker, ("known-1", 0), 0..5, Transaction::None);
    let topics = ("topic", Value::List(vec!["known-*".into(), "later-*".into()]));
    let mut served = run(broker, "known-*", &[topics.clone(), ("topic_regex", ".*[0-9]".into())]);
    served.read_until(5).await;
    for (topic, ids) in [("known-added", 5..10), ("known-2", 10..15), ("later-1", 15..20)] {
        create(broker, topic, 1).await;
        produce(broker, (topic, 0), ids, Transaction::None);
    }
    let mut build = run(broker, "known-*", &[topics]);
    build.round(Some(&served), None).await.expect("reads");
    assert_eq!(ids(&build), Vec::from_iter(0..10));
    build.read_until(20).await;
    assert_eq!(ids(&build), Vec::from_iter(0..20));
}

/// The group has the offset 5 when the job starts, and 20 when it is rebuilt.
async fn rebuild_begins_where_the_job_once_began(broker: &KafkaBroker) {
    create(broker, "begun", 1).await;
    create(broker, "added", 1).await;
    produce(broker, ("begun", 0), 0..10, Transaction::None);
    produce(broker, ("added", 0), 50..53, Transaction::None);
    broker.set_group_offset("job", "begun", (5, ""));
    let starts = [("earliest", 0), ("group", 5), ("2023-11-14T22:13:27Z", 7), ("latest", 10)];
    let given = |start: &str| [("start", Value::from(start)), ("group", "job".into())];
    let mut runs = starts.map(|(start, _)| run(broker, "begun", &given(start)));
    for served in &mut runs {
        served.read_until(0).await;
    }
    produce(broker, ("begun", 0), 10..20, Transaction::None);
    broker.set_group_offset("job", "begun", (20, ""));
    for ((start, first), served) in starts.into_iter().zip(&mut runs) {
        served.read_until(20 - first as usize).await;
        let both = [("topic", Value::List(vec!["begun".into(), "added".into()]))];
        let mut build = run(broker, "begun", &[&given(start)[..], &both].concat());
        build.round(Some(served), None).await.expect("reads");
        assert_eq!(ids(&build), Vec::from_iter((first..20).chain(50..53)), "{start}");
    }
    let mut new_source = run(broker, "begun", &given("group"));
    new_source.round(None, None).await.expect("reads");
    assert_eq!(ids(&new_source), Vec::from_iter(0..20));
    assert_eq!(broker.group_offset("job", "begun").0, 20);
}

async fn expired_records_are_told_and_never_skipped(broker: &KafkaBroker) {
    create(broker, "aging", 1).await;
    produce(broker, ("aging", 0), 0..30, Transaction::None);
    let skipping = [("lost_records", "skip".into())];
    let mut served = run(broker, "aging", &skipping);
    served.read_until(1).await;
    let early = served.splits.clone();
    served.read_until(30).await;
    assert_eq!(served.history().await, History::default());
    KafkaSource.check_rewind(&served.settings, &early).await.expect("all records are there");
    broker.delete_records("aging", 0, 12).await;
    let expired = Some("retention has deleted records 0 to 11 of partition 0 of 'aging'".to_owned());
    let history = History { expired, complete_since_unix_us: Some(time_us(12)), is_snapshot: false };
    assert_eq!(served.history().await, history);
    let refusal = KafkaSource.check_rewind(&served.settings, &early).await.expect_err("they are gone");
    let failure =
        run(broker, "aging", &skipping).round(Some(&served), None).await.expect_err("they are gone");
    assert_eq!([refusal.code, failure.code], ["kafka-offsets-lost"; 2]);
    for (since, first) in [(0, 12), (20, 20)] {
        let mut build = run(broker, "aging", &[]);
        build.round(Some(&served), Some(time_us(since))).await.expect("reads");
        assert_eq!(ids(&build), Vec::from_iter(first..30));
    }
}

/// The position is what a run has after a broker without replicas has lost the last ten records.
async fn end_that_was_cut_off_is_told_and_never_awaited(broker: &KafkaBroker) {
    create(broker, "short", 1).await;
    produce(broker, ("short", 0), 0..30, Transaction::None);
    let [mut served, mut strict, mut lenient] = [(); 3].map(|()| run(broker, "short", &[]));
    served.read_until(30).await;
    let position =
        [("next", "40".into()), ("epoch", Value::Integer(0)), ("emitted_bad", Value::List(Vec::new()))];
    served.splits[0].split.position = Some(Value::from(position));
    let expired = Some("records 30 to 39 of partition 0 of 'short' were cut off".to_owned());
    assert_eq!(served.history().await, History { expired, ..History::default() });
    let refusal =
        KafkaSource.check_rewind(&served.settings, &served.splits).await.expect_err("they are gone");
    let failure = strict.round(Some(&served), None).await.expect_err("they are gone");
    assert_eq!([refusal.code, failure.code], ["kafka-offsets-lost"; 2]);
    lenient.round(Some(&served), Some(0)).await.expect("reads");
    produce(broker, ("short", 0), 30..35, Transaction::None);
    lenient.read_until(35).await;
    assert_eq!(ids(&lenient), Vec::from_iter(0..35));
}

async fn open_transaction_neither_holds_a_round_nor_counts_as_a_loss(broker: &KafkaBroker) {
    create(broker, "open", 1).await;
    produce(broker, ("open", 0), 0..5, Transaction::Committed);
    let producer = broker.producer(&[("transactional.id", "open")]);
    producer.init_transactions(WAIT).and_then(|()| producer.begin_transaction()).expect("begins");
    send(&producer, "open", &[(0, "k", Some("{\"id\":5}"))]);
    producer.flush(WAIT).expect("the broker is there");
    produce(broker, ("open", 0), 6..10, Transaction::None);
    let mut served = run(broker, "open", &[]);
    served.read_until(5).await;
    let mut builds = [run(broker, "open", &[]), run(broker, "open", &[by_library()])];
    for build in &mut builds {
        build.round(Some(&served), None).await.expect("reads");
        assert_eq!(ids(build), Vec::from_iter(0..5));
    }
    let mut eager = run(broker, "open", &[("isolation", "read_uncommitted".into())]);
    eager.read_until(10).await;
    eager.settings = served.settings;
    assert_eq!(eager.history().await, History::default());
    producer.commit_transaction(WAIT).expect("commits");
    for build in &mut builds {
        build.read_until(10).await;
        assert_eq!(ids(build), Vec::from_iter(0..10));
    }
}

async fn compacted_topic_is_complete_only_as_upserts(broker: &KafkaBroker) {
    broker.create_topic_with("table", 1, &[("cleanup.policy", "compact")]).await;
    produce(broker, ("table", 0), 0..3, Transaction::None);
    let upserts = [("upsert", true.into()), ("key", "id".into()), ("key_format", "json".into())];
    for (more, is_complete) in [(&upserts[..], true), (&[], false)] {
        let mut served = run(broker, "table", more);
        served.read_until(3).await;
        let history = served.history().await;
        assert_eq!((history.expired.is_none(), history.is_snapshot), (is_complete, is_complete));
    }
}

/// The clock of the readers stands still, so only a retention of 0 is over.
async fn build_of_upserts_that_outlasts_tombstones_fails(broker: &KafkaBroker) {
    let config = [("cleanup.policy", "compact"), ("delete.retention.ms", "0")];
    broker.create_topic_with("hasty", 1, &config).await;
    broker.create_topic_with("patient", 1, &config[..1]).await;
    let upserts = [("upsert", true.into()), ("key", "id".into()), ("key_format", "json".into())];
    let fails = async |build: &mut SourceRun<'_>| {
        let failure = build.round(None, None).await.expect_err("a tombstone may be gone");
        assert!(failure.message.contains("delete.retention.ms"), "{failure:?}");
    };
    produce(broker, ("hasty", 0), 0..3, Transaction::None);
    fails(&mut run(broker, "hasty", &upserts)).await;

    let mut build = run(broker, "patient", &upserts);
    for ids in [0..3, 3..6] {
        produce(broker, ("patient", 0), ids, Transaction::None);
        build.round(None, None).await.expect("reads");
    }
    // The first round has begun more than a retention ago.
    let Some(Value::Map(position)) = &mut build.splits[0].split.position else { panic!("it has read") };
    assert!(position.insert("deadline_ms".to_owned(), "0".into()).is_some());
    build.round(None, None).await.expect("it has missed nothing");
    produce(broker, ("patient", 0), 6..9, Transaction::None);
    fails(&mut build).await;
    build.read_until(9).await;
    assert_eq!(build.rows.len(), 9, "an ordinary run has no deadline");
}

async fn bounded_source_is_finished_only_at_its_end(broker: &KafkaBroker) {
    create(broker, "range", 1).await;
    produce(broker, ("range", 0), 0..30, Transaction::None);
    let [mut served, mut build] = [(); 2].map(|()| run(broker, "range", &[("end", "latest".into())]));
    for (count, is_finished) in [(1, false), (usize::MAX, true)] {
        served.read_until(count).await;
        produce(broker, ("range", 0), 90..91, Transaction::None);
        build.round(Some(&served), None).await.expect("reads");
        assert_eq!((ids(&build), build.splits[0].is_finished), (ids(&served), is_finished));
    }
    assert_eq!(ids(&build), Vec::from_iter(0..30));
}

#[test]
#[ignore = "make test-long"]
fn rebuild_reads_the_history_of_the_serving_run() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        rounds_and_the_next_run_read_each_record_once(&broker, "direct", &[]).await;
        rounds_and_the_next_run_read_each_record_once(&broker, "library", &[by_library()]).await;
        only_topics_that_the_revision_adds_are_read_beyond_the_serving_run(&broker).await;
        rebuild_begins_where_the_job_once_began(&broker).await;
        expired_records_are_told_and_never_skipped(&broker).await;
        end_that_was_cut_off_is_told_and_never_awaited(&broker).await;
        open_transaction_neither_holds_a_round_nor_counts_as_a_loss(&broker).await;
        compacted_topic_is_complete_only_as_upserts(&broker).await;
        build_of_upserts_that_outlasts_tombstones_fails(&broker).await;
        bounded_source_is_finished_only_at_its_end(&broker).await;
    });
}
