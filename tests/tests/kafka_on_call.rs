//! What a person on call sees of Kafka and can do, with real processes: sources that wait for each other,
//! lag, risks, transactions. The steps of `docs/operating/kafka.md` are tried here.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::time::{Duration, Instant};

use rdkafka::producer::Producer;
use weir_testkit::KafkaBroker;
use weir_testkit::kafka_broker::{Record, WAIT, send};
use weir_tests::{Cluster, fail, succeed};

const ALIGNED: &str = r#"
name: together
parameters: {brokers: null}
config: {execution.checkpointing.interval: 500 ms}
operators:
  - {uid: fast, kind: kafka_source, brokers: "${brokers}", topic: fast, schema: [at TIMESTAMP, n INT]}
  - {uid: fast_time, kind: watermark, input: fast, column: at, idle_timeout: 1 h, max_future_skew: 1 h, max_drift: 1 min, alignment_group: trucks}
  - {uid: slow, kind: kafka_source, brokers: "${brokers}", topic: slow, schema: [at TIMESTAMP, n INT]}
  - {uid: slow_time, kind: watermark, input: slow, column: at, idle_timeout: 1 h, max_future_skew: 1 h, max_drift: 1 min, alignment_group: trucks}
  - {uid: both, kind: union, inputs: [fast_time, slow_time]}
  - {uid: out, kind: kafka_sink, input: both, brokers: "${brokers}", topic: out, delivery: at_least_once}
"#;

/// Waits until a command says something.
fn until(cluster: &Cluster, arguments: &[&str], wanted: &str) -> String {
    let begun = Instant::now();
    loop {
        let said = succeed(cluster.client(arguments));
        if said.contains(wanted) {
            return said;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "'{wanted}' does not come:\n{said}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn create(broker: &KafkaBroker, topics: &[&str]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        for topic in topics {
            broker.create_topic(topic, 1).await;
        }
    });
}

/// Writes a record of a minute.
fn produce(broker: &KafkaBroker, topic: &str, minute: u32) {
    let row = format!("{{\"at\":\"2026-01-01T00:{minute:02}:00Z\",\"n\":{minute}}}");
    broker.produce(topic, &[(0, "k", Some(&row))]);
}

#[test]
fn d2_source_of_a_group_waits_for_the_one_that_is_behind() {
    let broker = KafkaBroker::start();
    create(&broker, &["fast", "slow", "out"]);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("job.yaml").display().to_string();
    std::fs::write(&file, ALIGNED).expect("write the job");
    let cluster = Cluster::start(2, 1);
    let brokers = broker.address().to_string();
    let id = cluster.submit(&[&file], &[("brokers", brokers.as_str())]);
    cluster.wait_for(&id, "State      RUNNING");
    let count = || broker.committed("out", 1).get(&0).map_or(0, Vec::len);
    let until_count = |wanted| {
        let begun = Instant::now();
        while count() < wanted {
            assert!(begun.elapsed() < Duration::from_secs(60), "{} of {wanted}", count());
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    produce(&broker, "slow", 1);
    produce(&broker, "fast", 30);
    until_count(2);
    // It is known to be ahead after some heartbeats.
    std::thread::sleep(Duration::from_secs(2));
    produce(&broker, "fast", 31);
    let info = until(&cluster, &["info", &id], "fast[0]: 1");
    assert!(info.contains("Records behind"), "{info}");
    assert_eq!(count(), 2, "it waits");
    produce(&broker, "slow", 31);
    until_count(4);
    succeed(cluster.client(&["cancel", &id]));
}

const COPY: &str = r#"
name: copy
parameters: {brokers: null, checkpoints: null}
config:
  execution.checkpointing.interval: 300 ms
  execution.checkpointing.dir: "${checkpoints}"
operators:
  - {uid: in, kind: kafka_source, brokers: "${brokers}", topic: in, schema: [n INT]}
  - {uid: out, kind: kafka_sink, input: in, brokers: "${brokers}", topic: out, slots: 2}
"#;

#[test]
fn a4_transactions_are_seen_and_ended() {
    let broker = KafkaBroker::start();
    create(&broker, &["in", "out"]);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("job.yaml").display().to_string();
    std::fs::write(&file, COPY).expect("write the job");
    let cluster = Cluster::start(1, 1);
    let (brokers, checkpoints) =
        (broker.address().to_string(), directory.path().join("checkpoints").display().to_string());
    let definitions = [("brokers", brokers.as_str()), ("checkpoints", checkpoints.as_str())];
    let id = cluster.submit(&[&file], &definitions);
    cluster.wait_for(&id, "State      RUNNING");
    let info = succeed(cluster.client(&["info", &id]));
    assert!(info.contains("Risk       operator 'out': a partition of 'out' has 1 replica"), "{info}");
    broker.produce("in", &[(0, "k", Some("{\"n\":1}"))]);
    let listed = until(&cluster, &["txn", "list", &id], "copy (RUNNING)");
    assert_eq!(listed.matches("weir-").count(), 2, "a slot each:\n{listed}");
    let slot = listed.split_whitespace().find(|word| word.starts_with("weir-")).expect("a slot").to_owned();
    let refused = fail(cluster.client(&["txn", "abort", &slot]));
    assert!(refused.contains("belongs to the job 'copy', which is RUNNING"), "{refused}");
    // It is shut out for a moment, and publishes again.
    succeed(cluster.client(&["txn", "abort", "--force", &slot]));
    broker.produce("in", &[(0, "k", Some("{\"n\":2}"))]);
    let begun = Instant::now();
    while broker.committed("out", 1).get(&0).map_or(0, Vec::len) < 2 {
        assert!(begun.elapsed() < Duration::from_secs(60), "the job does not publish");
        std::thread::sleep(Duration::from_millis(100));
    }
    succeed(cluster.client(&["cancel", &id]));
    // A producer of the job has died with an open transaction: readers wait for it.
    let dead = broker.producer(&[("transactional.id", &slot), ("transaction.timeout.ms", "600000")]);
    dead.init_transactions(WAIT).expect("the broker is there");
    dead.begin_transaction().expect("begins");
    let record: [Record<'_>; 1] = [(0, "k", Some("{\"n\":3}"))];
    send(&dead, "out", &record);
    dead.flush(WAIT).expect("the broker is there");
    until(&cluster, &["txn", "list", "--brokers", &brokers], "copy (CANCELED)");
    succeed(cluster.client(&["txn", "abort", &slot, "--brokers", &brokers]));
    broker.produce("out", &[(0, "k", Some("{\"n\":4}"))]);
    let seen = broker.committed("out", 1).remove(&0).expect("records");
    assert_eq!(seen.last().map(|(_, value)| value.as_str()), Some("{\"n\":4}"), "readers go on");
    assert!(!seen.iter().any(|(_, value)| value.contains('3')), "{seen:?}");
    // Readers would wait for ever, and nothing would say why.
    assert!(!info.contains("takes no checkpoints"), "{info}");
    let never = [definitions.as_slice(), &[("execution.checkpointing.interval", "0 s")]].concat();
    let info = succeed(cluster.client(&["info", &cluster.submit(&[&file], &never)]));
    assert!(info.contains("operator 'out': the job takes no checkpoints"), "{info}");
}
