//! Kafka to Kafka with real processes that are killed at random moments: a reader of committed records sees
//! each record once, and those of a key in their order. The topic is read by a client that knows nothing of
//! Weir.
//!
//! `WEIR_KAFKA_KILLS` sets how many processes are killed (`make crash` kills many), and `WEIR_KAFKA_SEED` the
//! seed of the moments. `WEIR_OUTAGE_SECONDS` makes the outage of the checkpoint store longer, and
//! `WEIR_KAFKA_OUTAGES` says how often a broker is frozen and another hands its partitions over.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rdkafka::producer::{BaseProducer, Producer};
use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_testkit::fault_proxy::Fault;
use weir_testkit::kafka_broker::{Record, WAIT, send};
use weir_testkit::s3_server::BUCKET;
use weir_testkit::{FaultProxy, KafkaBroker, S3Server};
use weir_tests::client::output_of;
use weir_tests::{Cluster, defining, eventually, succeed};

const JOB: &str = r#"
name: copy
parameters: {brokers: null, checkpoints: null, transaction_ms: 60000}
config:
  execution.checkpointing.interval: 500 ms
  restart-strategy.exponential-delay.initial-backoff: 100 ms
  restart-strategy.exponential-delay.max-backoff: 500 ms
  execution.checkpointing.dir: "${checkpoints}"
operators:
  - {uid: in, kind: kafka_source, brokers: "${brokers}", topic: in, schema: [truck STRING, n INT]}
  - {uid: some, kind: filter, input: in, predicate: "n >= 0"}
  - uid: out
    kind: kafka_sink
    input: some
    brokers: "${brokers}"
    topic: out
    key: truck
    slots: 2
    properties: {transaction.timeout.ms: "${transaction_ms}"}
"#;
const PARTITIONS: i32 = 3;
const TRUCKS: usize = 40;
/// Records of each truck in a round.
const ROUND: usize = 10;
/// Rounds after which the next process may be killed, and how long one lasts at most.
const ROUNDS_BETWEEN: u64 = 6;
const PAUSE_MS: u64 = 400;
/// Processes that are killed in the short form: one of each kind.
const KILLS: u64 = 4;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Writes the next numbers of all trucks.
fn produce(producer: &BaseProducer, round: usize) {
    let numbers = round * ROUND..(round + 1) * ROUND;
    let of_truck = |truck: usize| numbers.clone().map(move |n| (truck, n));
    let rows: Vec<(usize, String, String)> = (0..TRUCKS)
        .flat_map(of_truck)
        .map(|(truck, n)| (truck, format!("t{truck}"), format!("{{\"truck\":\"t{truck}\",\"n\":{n}}}")))
        .collect();
    let records: Vec<Record<'_>> = rows
        .iter()
        .map(|(truck, key, row)| (*truck as i32 % PARTITIONS, key.as_str(), Some(row.as_str())))
        .collect();
    send(producer, "in", &records);
    producer.flush(WAIT).expect("the broker is there, or comes back");
}

/// Kills a process, and starts another in its place.
fn kill(cluster: &mut Cluster, broker: &KafkaBroker, number: u64) {
    let workers = match number % KILLS {
        0 => &mut cluster.workers[..1],
        1 => return cluster.restart_coordinator(),
        2 => return broker.start_again(),
        _ => &mut cluster.workers[..],
    };
    for worker in workers {
        worker.signal(Signal::SIGKILL);
        worker.wait();
    }
    cluster.revive_workers(2);
}

/// The numbers that a reader sees of each truck.
fn found(broker: &KafkaBroker) -> BTreeMap<String, Vec<usize>> {
    let mut by_truck: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (truck, value) in broker.committed("out", PARTITIONS).into_values().flatten() {
        let value: serde_json::Value = serde_json::from_str(&value).expect("JSON");
        assert_eq!(value["truck"], truck.as_str());
        by_truck.entry(truck).or_default().push(value["n"].as_u64().expect("a number") as usize);
    }
    by_truck
}

/// Creates both topics. Returns a runtime for the servers of a test.
fn create_topics(broker: &KafkaBroker) -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    runtime.block_on(async {
        broker.create_topic("in", PARTITIONS).await;
        broker.create_topic("out", PARTITIONS).await;
    });
    runtime
}

/// Submits the job. Its checkpoints are in `checkpoints`.
fn submit(cluster: &Cluster, broker: &KafkaBroker, checkpoints: &str, more: &[(&str, &str)]) -> String {
    submit_with(cluster, broker, checkpoints, more, &[])
}

fn submit_with(
    cluster: &Cluster,
    broker: &KafkaBroker,
    checkpoints: &str,
    more: &[(&str, &str)],
    arguments: &[&str],
) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("job.yaml").display().to_string();
    std::fs::write(&file, JOB).expect("write the job");
    let brokers = broker.address().to_string();
    let definitions = [&[("brokers", brokers.as_str()), ("checkpoints", checkpoints)], more].concat();
    let command = [&["run", "-d", &file, "-p", "2"], arguments].concat();
    let begun = Instant::now();
    let id = loop {
        match output_of(defining(cluster.client(&command), &definitions)) {
            Ok(said) => break said.trim().rsplit(' ').next().expect("the job's id").to_owned(),
            // The first transaction of a new broker on a busy machine can outlast a short timeout.
            Err(why) => assert!(why.contains("[kafka-unreachable]") && begun.elapsed() < WAIT, "{why}"),
        }
    };
    cluster.wait_for(&id, "State      RUNNING");
    id
}

/// Tells records that are lost from those behind a transaction that the broker holds open.
fn shortfall(broker: &KafkaBroker, count: usize) -> String {
    let missing = |seen: &Vec<usize>| (0..count).filter(|n| !seen.contains(n)).collect::<Vec<_>>();
    let gaps: BTreeSet<_> = found(broker).values().map(missing).collect();
    let ends = |partition| (broker.stable_end_of("out", partition), broker.end_of("out", partition));
    let ends: Vec<_> = (0..PARTITIONS).map(ends).collect();
    format!("of {count} numbers trucks lack {gaps:?}; stable ends and ends of the partitions: {ends:?}")
}

/// Waits until a reader sees so many numbers of each truck.
fn until_seen(cluster: &Cluster, id: &str, broker: &KafkaBroker, count: usize, what: &str) {
    let begun = Instant::now();
    while found(broker).values().map(Vec::len).sum::<usize>() < TRUCKS * count {
        let info = succeed(cluster.client(&["info", id]));
        assert!(begun.elapsed() < Duration::from_secs(90), "{what}: {}\n{info}", shortfall(broker, count));
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Waits until a reader sees these numbers of each truck, stops the job, and checks that it sees no others.
fn all_are_seen(cluster: &Cluster, id: &str, broker: &KafkaBroker, numbers: Vec<usize>, what: &str) {
    until_seen(cluster, id, broker, numbers.len(), what);
    let savepoints = tempfile::tempdir().expect("a directory");
    succeed(cluster.client(&["stop", "--savepointPath", &savepoints.path().display().to_string(), id]));
    for (truck, seen) in found(broker) {
        assert_eq!(seen, numbers, "{what}, {truck}");
    }
}

/// The numbers of some rounds.
fn of_rounds(rounds: Range<usize>) -> Vec<usize> {
    (rounds.start * ROUND..rounds.end * ROUND).collect()
}

#[test]
fn a1_a2_a7_a12_each_record_is_seen_once_whatever_dies() {
    let broker = KafkaBroker::start();
    create_topics(&broker);
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(2, 2);
    let checkpoints = directory.path().join("checkpoints").display().to_string();
    let id = submit(&cluster, &broker, &checkpoints, &[]);
    // Otherwise the input has records twice when the broker is killed.
    let producer = broker.producer(&[("enable.idempotence", "true")]);
    let (seed, kills) = (
        number("WEIR_KAFKA_SEED").unwrap_or(1),
        number("WEIR_KAFKA_KILLS").unwrap_or(weir_testkit::quick_or_long(2, KILLS)),
    );
    let (mut random, mut killed, mut rounds) = (SplitMix64::new(seed), 0, 0);
    while killed < kills {
        produce(&producer, rounds);
        rounds += 1;
        // Also while the job still recovers from the last one.
        std::thread::sleep(Duration::from_millis(random.below(PAUSE_MS)));
        if random.below(ROUNDS_BETWEEN) == 0 {
            kill(&mut cluster, &broker, killed);
            killed += 1;
        }
    }
    produce(&producer, rounds);
    all_are_seen(&cluster, &id, &broker, of_rounds(0..rounds + 1), &format!("seed {seed}"));
}

/// Output waits in checkpoints for its commit. Without a store there is neither, so readers see nothing new
/// until it is back, and then each record once. A worker dies meanwhile, so that the job also restores.
#[test]
#[ignore = "make test-long"]
fn a7_each_record_is_seen_once_after_the_checkpoint_store_was_gone() {
    let broker = KafkaBroker::start();
    let runtime = create_topics(&broker);
    let (_server, proxy) = runtime.block_on(async {
        let server = S3Server::start().await;
        let proxy = FaultProxy::start(server.address()).await;
        (server, proxy)
    });
    let mut cluster = Cluster::start(2, 2);
    let endpoint = format!("http://{}", proxy.address());
    let store = [("s3.endpoint", endpoint.as_str()), ("s3.path-style-access", "true")];
    let id = submit(&cluster, &broker, &format!("s3://{BUCKET}/state"), &store);
    let producer = broker.producer(&[("enable.idempotence", "true")]);
    produce(&producer, 0);
    while found(&broker).is_empty() {
        std::thread::sleep(Duration::from_millis(200));
    }
    let methods = ["GET", "PUT", "HEAD", "DELETE", "POST"];
    methods.iter().for_each(|method| proxy.always(method, Fault::Status { code: 503, applied: false }));
    let (begun, mut rounds) = (Instant::now(), 1);
    let outage = Duration::from_secs(number("WEIR_OUTAGE_SECONDS").unwrap_or(6));
    while begun.elapsed() < outage {
        produce(&producer, rounds);
        rounds += 1;
        std::thread::sleep(Duration::from_millis(500));
    }
    kill(&mut cluster, &broker, 0);
    methods.iter().for_each(|method| proxy.always(method, Fault::None));
    produce(&producer, rounds);
    all_are_seen(&cluster, &id, &broker, of_rounds(0..rounds + 1), "after the outage");
}

/// Records come all the time, so that the faults meet fetches and transactions.
#[test]
#[ignore = "make test-long"]
fn a1_a6_each_record_is_seen_once_when_brokers_freeze_and_partitions_change_their_leader() {
    const FROZEN: Duration = Duration::from_secs(4);
    let [stays, dies] = KafkaBroker::start_pair();
    create_topics(&stays);
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(2, 2);
    let checkpoints = directory.path().display().to_string();
    let id = submit(&cluster, &stays, &checkpoints, &[("transaction_ms", "3000")]);
    let producer = stays.producer(&[("enable.idempotence", "true")]);
    let (mut random, mut rounds) = (SplitMix64::new(number("WEIR_KAFKA_SEED").unwrap_or(1)), 0);
    let mut go_on = || {
        for _ in 0..1 + random.below(ROUNDS_BETWEEN) {
            produce(&producer, rounds);
            rounds += 1;
            std::thread::sleep(Duration::from_millis(random.below(PAUSE_MS)));
        }
        rounds
    };
    for _ in 0..number("WEIR_KAFKA_OUTAGES").unwrap_or(1) {
        go_on();
        stays.freeze();
        std::thread::sleep(FROZEN);
        stays.unfreeze();
        until_seen(&cluster, &id, &stays, go_on() * ROUND, "after the freeze");
        go_on();
        dies.kill();
        // It has led some partitions of both topics.
        until_seen(&cluster, &id, &stays, go_on() * ROUND, "without the second broker");
        dies.start_again();
    }
    all_are_seen(&cluster, &id, &stays, of_rounds(0..go_on()), "with both brokers");
}

/// The new job gives checkpoint ids that the old one has published. What came after the savepoint is
/// published again, as its user has asked for: once, and all of it.
#[test]
#[ignore = "make test-long"]
fn h1_job_from_an_older_savepoint_publishes_everything_after_it_once() {
    let broker = KafkaBroker::start();
    create_topics(&broker);
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let mut cluster = Cluster::start(2, 2);
    let old = submit(&cluster, &broker, &path("checkpoints"), &[]);
    let producer = broker.producer(&[("enable.idempotence", "true")]);
    produce(&producer, 0);
    until_seen(&cluster, &old, &broker, ROUND, "before the savepoint");
    let taken = succeed(cluster.client(&["savepoint", &old, &path("savepoints")]));
    let savepoint = taken.lines().find_map(|line| line.strip_prefix("Savepoint completed. Path: "));
    for round in 1..5 {
        cluster.wait_for_checkpoint(&old);
        produce(&producer, round);
    }
    all_are_seen(&cluster, &old, &broker, of_rounds(0..5), "the old job");
    let behind = ["-s", savepoint.expect("a path"), "--allow-duplicates"];
    let new = submit_with(&cluster, &broker, &path("checkpoints"), &[], &behind);
    cluster.wait_for_checkpoint(&new);
    kill(&mut cluster, &broker, 0);
    produce(&producer, 5);
    all_are_seen(&cluster, &new, &broker, [of_rounds(0..5), of_rounds(1..6)].concat(), "the new job");
}

const NUMBERS: &str = r#"
name: numbers
parameters: {brokers: null, topic: null}
config:
  execution.checkpointing.interval: 500 ms
  restart-strategy.exponential-delay.initial-backoff: 100 ms
  restart-strategy.exponential-delay.max-backoff: 500 ms
operators:
  - {uid: in, kind: kafka_source, brokers: "${brokers}", topic: in, schema: [n INT]}
  - {uid: out, kind: kafka_sink, input: in, brokers: "${brokers}", topic: "${topic}", slots: 1}
"#;

/// Three brokers. The first is the controller, and alone has the input, transactions and markers. The others
/// have the topics `risky` and `safe`, which differ only in `min.insync.replicas`.
fn brokers_with_unclean_elections() -> [KafkaBroker; 3] {
    let first = KafkaBroker::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(first.create_topic("in", 1));
    // Kafka creates its own topics when they are first needed, on the brokers that it has then.
    first.producer(&[("transactional.id", "early")]).init_transactions(WAIT).expect("the broker is there");
    first.group_offset("early", "in");
    let [second, third] = [2, 3].map(|node| first.start_neighbour(node));
    for (topic, least) in [("risky", "1"), ("safe", "2")] {
        let settings = [("unclean.leader.election.enable", "true"), ("min.insync.replicas", least)];
        runtime.block_on(first.create_topic_on(topic, &[2, 3], &settings));
    }
    [first, second, third]
}

/// The follower dies, then the leader, and the follower comes back first: it leads without what came after
/// its death. The marker says that this was published, so nobody sends it again.
#[test]
#[ignore = "make test-long"]
fn h14_unclean_election_loses_output_unless_two_replicas_must_have_it() {
    let [first, leader, follower] = brokers_with_unclean_elections();
    let until_in_sync = |nodes: &[i32]| {
        let what = format!("the brokers {nodes:?} are in sync");
        eventually(&what, || first.in_sync("risky") == nodes && first.in_sync("safe") == nodes);
    };
    let row = |n: u32| format!("{{\"n\":{n}}}");
    let write = |n: u32| first.produce("in", &[(0, "k", Some(row(n).as_str()))]);
    // Waits for the last of these numbers, and checks that a reader sees them all, and no others.
    let is_seen = |topic: &str, numbers: &[u32]| {
        let wanted: Vec<String> = numbers.iter().map(|n| row(*n)).collect();
        let mut seen: Vec<String> = Vec::new();
        eventually(&format!("'{topic}' has {numbers:?}"), || {
            seen = first.committed(topic, 1).into_values().flatten().map(|(_, value)| value).collect();
            wanted.last().is_some_and(|last| seen.contains(last))
        });
        assert_eq!(seen, wanted, "{topic}");
    };
    until_in_sync(&[2, 3]);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("job.yaml").display().to_string();
    std::fs::write(&file, NUMBERS).expect("write the job");
    let (cluster, brokers) = (Cluster::start(2, 1), first.address().to_string());
    let jobs = ["risky", "safe"].map(|topic| {
        let id = cluster.submit(&[&file], &[("brokers", brokers.as_str()), ("topic", topic)]);
        let info = cluster.wait_for(&id, "State      RUNNING");
        assert!(info.contains(&format!("'{topic}' allows unclean elections")), "{info}");
        assert_eq!(
            info.contains(&format!("'{topic}' has min.insync.replicas=1")),
            topic == "risky",
            "{info}"
        );
        id
    });
    write(1);
    is_seen("risky", &[1]);
    is_seen("safe", &[1]);

    follower.kill();
    until_in_sync(&[2]);
    write(2);
    is_seen("risky", &[1, 2]);
    cluster.wait_for(&jobs[1], "publication-delayed");
    is_seen("safe", &[1]);

    leader.kill();
    follower.start_again();
    until_in_sync(&[3]);
    write(3);
    is_seen("risky", &[1, 3]);

    // The old leader cuts off what only it has.
    leader.start_again();
    until_in_sync(&[2, 3]);
    write(4);
    is_seen("risky", &[1, 3, 4]);
    is_seen("safe", &[1, 2, 3, 4]);
    for id in &jobs {
        cluster.wait_for(id, "State      RUNNING");
    }
}
