//! Publishes while brokers die within milliseconds of a commit, are frozen for longer than a transaction may
//! last, or hand their partitions to another broker. The network is well: `schedule_tests` breaks that.
//!
//! `WEIR_KAFKA_OUTAGES` sets how many outages there are of each kind (`make crash` sets many), and
//! `WEIR_KAFKA_SEED` the seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_connector_api::SystemClock;
use weir_core::random::SplitMix64;
use weir_core::{Clock, Random};
use weir_testkit::KafkaBroker;
use weir_testkit::kafka_broker::WAIT;

use super::marker::{Marker, MarkerPlace};
use super::proof::{PARTITIONS, Publishing};
use super::sender::{Sender, blocking};
use super::tests::tokio_run;
use super::transactions;

/// Outages of each kind.
const OUTAGES: u64 = 2;
/// Output is read up to this time before it is committed.
const BEFORE_COMMIT_MS: u64 = 25;
/// After this a client gives up. Shorter than an outage.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Longest transaction, and how long a broker is frozen.
const TRANSACTION_MS: &str = "1000";
const FROZEN: Duration = Duration::from_millis(2500);

#[derive(Clone, Copy, Debug)]
enum Outage {
    Killed,
    Frozen,
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Publishes through `clients`, and breaks `broken` while output is on its way.
fn play(clients: &Arc<KafkaBroker>, broken: &Arc<KafkaBroker>, outage: Outage) {
    let seed = number("WEIR_KAFKA_SEED").unwrap_or(1);
    let outages = number("WEIR_KAFKA_OUTAGES").unwrap_or(OUTAGES);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let played: Result<(), String> = runtime.block_on(async {
        let mut publishing = Publishing::start(clients, "out", seed, TIMEOUT).await;
        let properties = &mut publishing.settings.connection.properties;
        properties.insert("transaction.timeout.ms".to_owned(), TRANSACTION_MS.to_owned());
        properties.insert("socket.timeout.ms".to_owned(), TRANSACTION_MS.to_owned());
        publishing.fence().await?;
        let mut random = SplitMix64::new(seed);
        for number in 0..outages {
            let (mut reads, broken) = (publishing.reads(), Arc::clone(broken));
            let wait = Duration::from_micros(random.below(BEFORE_COMMIT_MS * 1000));
            let breaking = tokio::spawn(async move {
                reads.changed().await.expect("the jobs go on");
                SystemClock::default().sleep(wait).await;
                match outage {
                    Outage::Killed => {
                        broken.kill();
                        tokio::task::spawn_blocking(move || broken.start_again()).await.expect("it starts");
                    }
                    Outage::Frozen => {
                        broken.freeze();
                        SystemClock::default().sleep(FROZEN).await;
                        broken.unfreeze();
                    }
                }
            });
            while !breaking.is_finished() {
                let played = publishing.play(1).await;
                played.map_err(|why| format!("outage {number}, {wait:?} after a read: {why}"))?;
            }
            breaking.await.expect("it ends");
        }
        publishing.end().await
    });
    runtime.shutdown_background();
    played.unwrap_or_else(|why| panic!("{outage:?}, seed {seed}: {why}"));
}

#[test]
#[ignore = "make test-long"]
fn a6_a12_broker_is_killed_beside_a_commit() {
    let broker = Arc::new(KafkaBroker::start());
    play(&broker, &broker, Outage::Killed);
}

#[test]
#[ignore = "make test-long"]
fn a1_broker_is_frozen_for_longer_than_a_transaction_may_last() {
    let broker = Arc::new(KafkaBroker::start());
    play(&broker, &broker, Outage::Frozen);
}

/// The partitions of the broker that dies go to the other one, and return when it is back.
#[test]
#[ignore = "make test-long"]
fn a6_partitions_change_their_leader_beside_a_commit() {
    let [stays, dies] = KafkaBroker::start_pair().map(Arc::new);
    play(&stays, &dies, Outage::Killed);
}

/// The run book "A marker cannot be read". Nobody can make a broker forget the end of a transaction, so an
/// open one of another producer holds the marker here. To clients both look the same.
#[test]
#[ignore = "make test-long"]
fn run_book_a_marker_cannot_be_read() {
    let broker = Arc::new(KafkaBroker::start());
    tokio_run(async {
        let mut job = Publishing::start(&broker, "out", 1, WAIT).await;
        job.publisher(None).await.expect("fences");
        let (group, mut settings) = (job.group(), job.settings.clone());
        settings.connection.properties.insert("transaction.timeout.ms".to_owned(), "900000".to_owned());
        let other = Sender::new(&settings, Some("other")).expect("a producer");
        other.take_over().and_then(|()| other.begin()).expect("the broker answers");
        let held = MarkerPlace::new(&settings, &group);
        held.write(&other, &Marker::default()).expect("the broker answers");

        job.prepare_rows(&[("k", "0")]).await;
        let cut = job.complete();
        job.settings.timeout = TIMEOUT;
        let mut error = job.publisher(Some(cut.clone())).await.expect_err("it does not guess");
        // On a slow machine an order can fail before it comes to the marker.
        for _ in 0..20 {
            if !error.message.starts_with("cannot read a marker: OperationTimedOut") {
                error = job.publisher(Some(cut.clone())).await.expect_err("it does not guess");
            }
        }
        assert!(
            error.message.contains(&group) && error.message.contains("A marker cannot be read"),
            "{error}"
        );
        assert_eq!((error.retry, broker.end_of("out", 0)), (weir_core::RetryHint::RestartFromCheckpoint, 0));

        // A transaction that is truly open outlasts a restart of the broker, and not its own end.
        broker.kill();
        broker.start_again();
        let (brokers, none) = (broker.address().to_string(), BTreeMap::new());
        let ended = blocking(move || {
            // A broker that starts does not know its groups at once.
            let listed = (0..100_000).find_map(|_| transactions::list(&brokers, &none).ok()?.pop());
            transactions::abort(&brokers, &none, "other").map(|()| listed)
        });
        assert!(ended.await.expect("the broker answers").is_some_and(|slot| slot.has_open_transaction));
        job.settings.timeout = WAIT;
        for _ in 0..2 {
            job.publisher(Some(cut.clone())).await.expect("publishes, and again");
        }
        assert_eq!(broker.committed("out", PARTITIONS).into_values().flatten().count(), 1);
    });
}
