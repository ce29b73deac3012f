//! What a person on call sees of Kafka and can do, with real processes: sources that wait for each other,
//! lag, risks, transactions. The steps of `docs/operating/runbooks/kafka.md` are tried here, with the
//! commands that the page has.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rdkafka::producer::Producer;
use weir_testkit::kafka_broker::{Record, WAIT, send};
use weir_testkit::{KafkaBroker, SchemaRegistry};
use weir_tests::{Cluster, RunBook, defining, eventually, fail, succeed, until_logged};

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
#[ignore = "make test-long"]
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
    // It is known to be ahead after some heartbeats. Checkpoints come as often, and only while all respond.
    (0..4).for_each(|_| cluster.wait_for_checkpoint(&id));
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
  - {uid: out, kind: kafka_sink, input: in, brokers: "${brokers}", topic: out, slots: 2, delivery: exactly_once}
"#;

#[test]
#[ignore = "make test-long"]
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
    let mut listed = String::new();
    // Slots are published one after the other.
    eventually("both slots are listed", || {
        listed = succeed(cluster.client(&["txn", "list", &id]));
        listed.matches("copy (RUNNING)").count() >= 2
    });
    assert_eq!(listed.matches("weir-").count(), 2, "a slot each:\n{listed}");
    let slot = listed.split_whitespace().find(|word| word.starts_with("weir-")).expect("a slot").to_owned();
    let refused = fail(cluster.client(&["txn", "abort", &slot]));
    assert!(refused.contains("belongs to the job 'copy', which is RUNNING"), "{refused}");
    // It is shut out for a moment, and publishes again.
    succeed(cluster.client(&["txn", "abort", "--force", &slot]));
    let values = [("ID", slot.as_str()), ("HOST:PORT", brokers.as_str())];
    // Only its commands: `outage_tests.rs` of the connector has a marker that is held.
    let book = RunBook::read("runbooks/kafka.md", "A marker cannot be read");
    until(&cluster, &book.arguments("weir txn list --brokers HOST:PORT", &values), &slot);
    succeed(cluster.client(&book.arguments("weir txn abort ID --force --brokers HOST:PORT", &values)));
    book.assert_all_typed("weir");
    broker.produce("in", &[(0, "k", Some("{\"n\":2}"))]);
    let begun = Instant::now();
    while broker.committed("out", 1).get(&0).map_or(0, Vec::len) < 2 {
        assert!(begun.elapsed() < Duration::from_secs(60), "the job does not publish");
        std::thread::sleep(Duration::from_millis(100));
    }
    succeed(cluster.client(&["cancel", &id]));
    // Until then it may publish, which would shut the next producer out.
    cluster.wait_for(&id, "State      CANCELED");
    // A producer of the job has died with an open transaction: readers wait for it.
    let dead = broker.producer(&[("transactional.id", &slot), ("transaction.timeout.ms", "600000")]);
    dead.init_transactions(WAIT).expect("the broker is there");
    dead.begin_transaction().expect("begins");
    let record: [Record<'_>; 1] = [(0, "k", Some("{\"n\":3}"))];
    send(&dead, "out", &record);
    dead.flush(WAIT).expect("the broker is there");
    let book = RunBook::read("runbooks/kafka.md", "A transaction is stuck");
    until(&cluster, &book.arguments("weir txn list --brokers HOST:PORT", &values), "copy (CANCELED)");
    succeed(cluster.client(&book.arguments("weir txn abort ID --brokers HOST:PORT", &values)));
    book.assert_all_typed("weir");
    broker.produce("out", &[(0, "k", Some("{\"n\":4}"))]);
    let seen = broker.settled("out", 1).remove(&0).expect("records");
    assert_eq!(seen.last().map(|(_, value)| value.as_str()), Some("{\"n\":4}"), "readers go on");
    assert!(!seen.iter().any(|(_, value)| value.contains('3')), "{seen:?}");
    // Readers would wait for ever, and nothing would say why.
    assert!(!info.contains("takes no checkpoints"), "{info}");
    let never = [definitions.as_slice(), &[("execution.checkpointing.interval", "0 s")]].concat();
    let info = succeed(cluster.client(&["info", &cluster.submit(&[&file], &never)]));
    assert!(info.contains("operator 'out': the job takes no checkpoints"), "{info}");
}

const PLAIN: &str = r#"
name: plain
parameters: {brokers: null, lost: fail}
config: {execution.checkpointing.interval: 300 ms}
operators:
  - uid: in
    kind: kafka_source
    brokers: "${brokers}"
    topic: in
    schema: [n INT]
    group: shown
    lost_records: "${lost}"
  - {uid: out, kind: kafka_sink, input: in, brokers: "${brokers}", topic: out}
"#;

/// A broker with the topics `in` and `out`, a worker with its log, and the file of a job.
struct Scene {
    broker: KafkaBroker,
    cluster: Cluster,
    log: std::path::PathBuf,
    directory: tempfile::TempDir,
}

impl Scene {
    fn new(job: &str) -> Scene {
        let broker = KafkaBroker::start();
        create(&broker, &["in", "out"]);
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join("job.yaml"), job).expect("write the job");
        let mut cluster = Cluster::start(0, 1);
        let log = cluster.add_logging_worker(1);
        Scene { broker, cluster, log, directory }
    }

    fn submit(&self, arguments: &[&str], more: &[(&str, &str)]) -> String {
        let file = self.directory.path().join("job.yaml").display().to_string();
        let brokers = self.broker.address().to_string();
        let definitions = [&[("brokers", brokers.as_str())], more].concat();
        self.cluster.submit(&[arguments, &[&file]].concat(), &definitions)
    }

    /// Waits until the job shows this, and looks at it as the run book says.
    fn info(&self, book: &RunBook, id: &str, wanted: &str) -> String {
        self.cluster.wait_for(id, wanted);
        succeed(self.cluster.client(&book.arguments("weir info JOB", &[("JOB", id)])))
    }

    /// Starts the job from the newest checkpoint in `info`, as the run book says; its id.
    fn go_on(&self, book: &RunBook, info: &str, more: &[(&str, &str)]) -> String {
        let file = self.directory.path().join("job.yaml").display().to_string();
        let values = [("CHECKPOINT", newest_checkpoint(info)), ("job.yaml", file.as_str())];
        let mut words = book.arguments("weir run -s CHECKPOINT job.yaml", &values);
        // They would watch the job in this terminal, and go on in another.
        words.push("--detached");
        let brokers = self.broker.address().to_string();
        let definitions = [&[("brokers", brokers.as_str())], more].concat();
        let said = succeed(defining(self.cluster.client(&words), &definitions));
        said.split_whitespace().last().expect("the job's id").to_owned()
    }

    fn produce(&self, n: u32) {
        self.broker.produce("in", &[(0, "k", Some(&format!("{{\"n\":{n}}}")))]);
    }

    /// Waits until a reader sees the last of these numbers, and checks that it sees them all, and no others.
    fn is_seen(&self, numbers: &[u32]) {
        let wanted: Vec<String> = numbers.iter().map(|n| format!("{{\"n\":{n}}}")).collect();
        let mut seen = Vec::new();
        eventually("the job publishes", || {
            seen = self.broker.committed("out", 1).into_values().flatten().map(|(_, value)| value).collect();
            seen.last() == wanted.last()
        });
        assert_eq!(seen, wanted);
    }

    fn kill_worker(&mut self) {
        let mut worker = self.cluster.workers.pop().expect("there is one");
        worker.signal(Signal::SIGKILL);
        worker.wait();
    }
}

/// The newest path under *Checkpoints*.
fn newest_checkpoint(info: &str) -> &str {
    let path = info.lines().find_map(|line| line.strip_prefix("Checkpoints")?.split_once("the newest at "));
    path.unwrap_or_else(|| panic!("no checkpoint is named:\n{info}")).1
}

#[test]
#[ignore = "make test-long"]
fn run_book_a_broker_is_down() {
    let book = RunBook::read("runbooks/kafka.md", "A broker is down");
    let mut scene = Scene::new(PLAIN);
    let id = scene.submit(&[], &[("restart-strategy.type", "none")]);
    scene.produce(1);
    scene.is_seen(&[1]);
    scene.broker.kill();
    scene.cluster.wait_for(&id, "publication-delayed");
    let behind_ms = || scene.cluster.workers[0].metric("recordsLagMs");
    let before_ms = behind_ms();
    eventually("the time behind grows", || behind_ms() > before_ms);
    scene.broker.start_again();
    assert!(scene.info(&book, &id, "publication-resumed").contains("State      RUNNING"));
    scene.produce(2);
    scene.is_seen(&[1, 2]);
    // This time the job fails meanwhile.
    scene.produce(3);
    scene.broker.kill();
    scene.cluster.wait_for_checkpoint(&id);
    scene.kill_worker();
    scene.cluster.add_worker(1);
    scene.broker.start_again();
    let info = scene.info(&book, &id, "State      FAILED");
    scene.go_on(&book, &info, &[]);
    scene.produce(4);
    scene.is_seen(&[1, 2, 3, 4]);
    book.assert_all_typed("weir");
}

#[test]
#[ignore = "make test-long"]
fn run_book_offsets_are_lost() {
    let book = RunBook::read("runbooks/kafka.md", "Offsets are lost");
    let mut scene = Scene::new(PLAIN);
    let id = scene.submit(&[], &[]);
    scene.produce(0);
    scene.is_seen(&[0]);
    eventually("the group shows the progress", || scene.broker.group_offset("shown", "in").0 == 1);
    scene.kill_worker();
    // It is only shown: a restored job does not believe it.
    scene.broker.set_group_offset("shown", "in", (4, ""));
    (1..4).for_each(|n| scene.produce(n));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(scene.broker.delete_records("in", 0, 3));
    scene.log = scene.cluster.add_logging_worker(1);
    let info = scene.info(&book, &id, "State      FAILED");
    let lost = "records 1 to 2 were deleted before they were read";
    assert!(info.contains("kafka-offsets-lost") && info.contains(lost), "{info}");
    scene.go_on(&book, &info, &[("lost", "skip")]);
    scene.is_seen(&[0, 3]);
    until_logged(&scene.log, &format!("{lost}; the job goes on at 3"), 1);
    book.assert_all_typed("weir");
    // This job also goes on in a topic that was created again, from its start.
    scene.kill_worker();
    runtime.block_on(scene.broker.delete_topic("in"));
    create(&scene.broker, &["in"]);
    scene.produce(7);
    scene.cluster.add_worker(1);
    scene.is_seen(&[0, 3, 7]);
}

#[test]
#[ignore = "make test-long"]
fn bounded_job_leaves_its_last_offsets_in_its_group() {
    let scene = Scene::new(&PLAIN.replace("group: shown", "group: shown\n    end: latest"));
    scene.broker.set_group_offset("shown", "in", (0, ""));
    scene.produce(1);
    let id = scene.submit(&[], &[("execution.checkpointing.interval", "1 h")]);
    scene.cluster.wait_for(&id, "State      FINISHED");
    eventually("the group is at the end", || scene.broker.group_offset("shown", "in").0 == 1);
}

/// The job takes no checkpoints, and so its sink does not wait for one.
#[test]
#[ignore = "make test-long"]
fn output_of_a_job_without_checkpoints_is_seen() {
    let scene = Scene::new(PLAIN);
    let id = scene.submit(&[], &[("execution.checkpointing.interval", "0 s")]);
    let info = scene.cluster.wait_for(&id, "State      RUNNING");
    assert!(!info.contains("takes no checkpoints"), "{info}");
    scene.produce(1);
    scene.is_seen(&[1]);
}

#[test]
#[ignore = "make test-long"]
fn run_book_the_schema_registry_does_not_answer() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let registry = runtime.block_on(SchemaRegistry::start());
    let avro = format!("format: avro\n    schema_registry: '{}'\n    schema:", registry.url());
    let mut scene = Scene::new(&PLAIN.replace("schema:", &avro));
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"n","type":"int"}]}"#;
    assert_eq!(registry.register("in-value", &serde_json::json!({"schema": schema})), 1);
    let id = scene.submit(&[], &[]);
    registry.set_down(true);
    scene.broker.produce("in", &[(0, "k", Some("\0\0\0\0\x01\x0e"))]);
    until_logged(&scene.log, &format!("the schema registry {} does not answer", registry.url()), 1);
    let waiting_ms = || scene.cluster.workers[0].metric("schemaRegistryWaitMs");
    eventually("the source waits", || waiting_ms() > 0.0);
    scene.cluster.wait_for_checkpoint(&id);
    registry.set_down(false);
    scene.is_seen(&[7]);
    eventually("it waits no more", || waiting_ms() == 0.0);
    assert!(!succeed(scene.cluster.client(&["info", &id])).contains("Restarts"));
    // A breaking change is one also to a task that starts after it.
    registry.take_any_change();
    let required = schema.replace("}]", r#"},{"name":"unit","type":"int"}]"#);
    assert_eq!(registry.register("in-value", &serde_json::json!({"schema": required})), 2);
    scene.kill_worker();
    scene.log = scene.cluster.add_logging_worker(1);
    let records = ["\0\0\0\0\x02\x10\x02", "\0\0\0\0\x01\x12"];
    scene.broker.produce("in", &records.map(|record| (0, "k", Some(record))));
    until_logged(&scene.log, "the required field 'unit' was added between versions 1 and 2", 1);
    eventually("the alert has its metric", || scene.cluster.workers[0].metric("refusedSchemas") == 1.0);
    scene.is_seen(&[7, 9]);
    RunBook::read("runbooks/jobs.md", "Schema registry unreachable").assert_all_typed("weir");
}
