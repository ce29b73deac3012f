//! Direct fetches against real brokers, beside those of librdkafka.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use weir_connector_api::{MemoryBudget, SystemClock, checked};
use weir_core::Value;
use weir_testkit::KafkaBroker;
use weir_testkit::kafka_broker::{WAIT, send};
use weir_testkit::source_contract::SettingsMap;

use super::*;
use crate::fetched::FetchedRun;
use crate::fetcher::{FetchChanges, FetchOptions, Fetcher};
use crate::partitions::PartitionSplit;
use crate::source_settings::SourceSettings;
use crate::tests::{by_library, source, splits, tokio_run};

mod secured;

/// Its time moves only by the hours that are skipped, so no broker is too slow for direct fetches. With the
/// flag, real time passes too.
#[derive(Debug, Default)]
struct Skipping(SystemClock, AtomicU64, AtomicBool);

impl Clock for Skipping {
    fn wall_unix_us(&self) -> i64 {
        self.0.wall_unix_us()
    }

    fn monotonic(&self) -> Duration {
        let real = if self.2.load(Ordering::Relaxed) { self.0.monotonic() } else { Duration::ZERO };
        real + Duration::from_hours(self.1.load(Ordering::Relaxed))
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.0.sleep(duration)
    }
}

/// A fetcher of all partitions, and what it has brought.
struct Reading {
    fetcher: Fetcher,
    changes: FetchChanges,
    clock: Arc<Skipping>,
    runs: Vec<FetchedRun>,
}

impl Reading {
    async fn open(map: &SettingsMap) -> Reading {
        let (clock, mut changes) = (Arc::new(Skipping::default()), FetchChanges::default());
        for split in splits(map).await {
            let PartitionSplit { topic, topic_id, partition, start: next, end, .. } =
                PartitionSplit::of_value(&split.description).expect("ours");
            changes.added.push(PartitionStart {
                split: split.index,
                topic,
                topic_id,
                partition,
                next,
                epoch: -1,
                seen: next,
                end,
            });
        }
        // An answer could hold the share of one partition, and a little of the next.
        let memory = MemoryBudget::new(0).reserve(9 << 20..=9 << 20);
        let options =
            FetchOptions { batch_rows: 200, flush_interval: Duration::ZERO, memory, clock: clock.clone() };
        let settings = checked(map, SourceSettings::read).expect("they are right");
        Reading {
            fetcher: Fetcher::new(&settings, options).expect("a client"),
            changes,
            clock,
            runs: Vec::new(),
        }
    }

    fn until(&mut self, is_so: impl Fn(&Reading) -> bool) {
        let began = self.clock.0.monotonic();
        while !is_so(self) {
            assert!(self.clock.0.monotonic() - began < 4 * WAIT, "it never was; {} records", self.count());
            self.runs.extend(self.fetcher.fetch(std::mem::take(&mut self.changes)).expect("it fetches"));
        }
    }

    fn count(&self) -> usize {
        self.runs.iter().map(|run| run.messages.len()).sum()
    }

    fn offsets(&self, split: u32) -> Vec<i64> {
        let runs = self.runs.iter().filter(|run| run.split.0 == split);
        runs.flat_map(|run| run.messages.iter().map(|message| message.offset)).collect()
    }

    /// All that is known of each record.
    fn described(&self) -> BTreeMap<(SplitIndex, i64), String> {
        let describe = |run: &FetchedRun, at: usize| {
            let (message, more) = (run.messages[at], (&run.keys[at], &run.headers[at], run.times_ms[at]));
            ((run.split, message.offset), format!("{:?}", (message.kind, run.value(at), run.epoch, more)))
        };
        self.runs.iter().flat_map(|run| (0..run.messages.len()).map(move |at| describe(run, at))).collect()
    }
}

/// A committed transaction and an aborted one, each of 50 records of all kinds.
fn write_transactions(broker: &KafkaBroker, codec: &str, topics: &[String]) {
    let producer = broker.producer(&[("transactional.id", codec), ("compression.type", codec)]);
    producer.init_transactions(WAIT).expect("the broker is there");
    for is_committed in [false, true] {
        producer.begin_transaction().expect("begins");
        for (topic, id) in topics.iter().flat_map(|topic| (0..50).map(move |id| (topic, id))) {
            let value = format!("{{\"id\":{id},\n\"name\":\"{}\"}}", "x".repeat(id * 40));
            let headers = [("a", Some(&value)), ("a", None), ("b\0c", Some(topic))].into_iter().take(id % 4);
            let headers =
                headers.fold(OwnedHeaders::new(), |all, (key, value)| all.insert(Header { key, value }));
            let mut record = BaseRecord::<str, str>::to(topic).headers(headers);
            (record.key, record.payload) =
                ([None, Some(""), Some("k")][id % 3], (id % 7 > 0).then_some(value.as_str()));
            producer.send(record.timestamp(1_700_000_000_000 - id as i64)).expect("there is room");
        }
        producer.flush(WAIT).expect("the broker is there");
        let ended =
            if is_committed { producer.commit_transaction(WAIT) } else { producer.abort_transaction(WAIT) };
        ended.expect("the broker is there");
    }
}

/// A broker that compresses does so as Java's producer, whose Snappy is not librdkafka's.
#[test]
fn both_paths_give_the_same_records_of_every_compression() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        let codecs = ["gzip", "snappy", "lz4", "zstd"];
        let mut uncompressed = vec!["in-appended".to_owned()];
        broker.create_topic_with("in-appended", 1, &[("message.timestamp.type", "LogAppendTime")]).await;
        for codec in codecs {
            let [by_broker, by_producer] = ["broker", "producer"].map(|by| format!("in-{codec}-{by}"));
            broker.create_topic_with(&by_broker, 1, &[("compression.type", codec)]).await;
            broker.create_topic(&by_producer, 1).await;
            write_transactions(&broker, codec, &[by_producer]);
            uncompressed.push(by_broker);
        }
        write_transactions(&broker, "none", &uncompressed);
        let metadata = Value::from([("k", "key".into()), ("t", "timestamp".into()), ("h", "headers".into())]);
        for (isolation, count) in [("read_committed", 9 * 50), ("read_uncommitted", 9 * 100)] {
            let settings = [("metadata", metadata.clone()), ("isolation", isolation.into()), by_library()];
            let mut direct = Reading::open(&source(&broker, "in-*", &settings[..2])).await;
            let mut library = Reading::open(&source(&broker, "in-*", &settings)).await;
            for reading in [&mut direct, &mut library] {
                reading.until(|reading| reading.count() >= count);
            }
            assert_eq!((direct.fetcher.is_direct(), library.fetcher.is_direct()), (true, false));
            assert_eq!(direct.count(), count);
            assert!(direct.described() == library.described(), "{isolation}");
            direct.until(|reading| reading.fetcher.backlogged().next().is_none());
        }
    });
}

#[test]
#[ignore = "make test-long"]
fn librdkafka_stands_in_while_a_broker_restarts_and_each_record_comes_once() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 2).await;
        let write =
            || (0..2).for_each(|partition| broker.produce("in", &[(partition, "k", Some("{}")); 300]));
        write();
        let mut reading = Reading::open(&source(&broker, "in", &[])).await;
        reading.until(|reading| reading.count() > 0);
        assert!(reading.fetcher.is_direct());
        broker.kill();
        reading.until(|reading| !reading.fetcher.is_direct());
        broker.start_again();
        write();
        reading.until(|reading| reading.count() > 600);
        reading.until(|reading| {
            reading.fetcher.is_direct() || reading.clock.1.fetch_add(1, Ordering::Relaxed) == u64::MAX
        });
        write();
        reading.until(|reading| reading.count() >= 1800);
        assert!(reading.fetcher.is_direct());
        assert_eq!([0, 1].map(|split| reading.offsets(split)), [(); 2].map(|()| Vec::from_iter(0..900)));
    });
}

#[test]
fn partitions_of_two_leaders_take_turns_and_a_held_one_waits() {
    const COUNT: usize = 400;
    let brokers = KafkaBroker::start_pair();
    tokio_run(async {
        let row = format!("{{\"name\":\"{}\"}}", "x".repeat(10_000));
        let producer = brokers[0].producer(&[("batch.size", "50000")]);
        for (topic, leader) in [("in-a", 1), ("in-b", 1), ("in-c", 2), ("in-held", 1)] {
            brokers[0].create_topic_on(topic, &[leader], &[]).await;
            send(&producer, topic, &[(0, "k", Some(row.as_str())); COUNT]);
        }
        producer.flush(WAIT).expect("the brokers are there");
        // Once the second broker leads this one, it knows the others too.
        brokers[0].create_topic_on("last", &[2], &[]).await;
        let mut reading = Reading::open(&source(&brokers[0], "in-*", &[("end", "latest".into())])).await;
        reading.changes.held = Some([SplitIndex(3)].into());
        reading.until(|reading| reading.offsets(0).len() == COUNT || reading.offsets(1).len() == COUNT);
        assert!((0..2).all(|split| reading.offsets(split).len() >= COUNT / 4), "neither waits for the other");
        reading.until(|reading| reading.count() >= 3 * COUNT);
        assert!(reading.fetcher.is_direct() && reading.offsets(3).is_empty());
        reading.changes.held = Some(BTreeSet::new());
        reading.until(|reading| reading.runs.iter().filter(|run| run.is_finished).count() == 4);
        assert!((0..4).all(|split| reading.offsets(split).into_iter().eq(0..COUNT as i64)));
    });
}

/// The position stays behind the last record, and retention passes the marker that follows it.
#[test]
fn deleted_end_of_a_transaction_is_no_lost_record() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("in", 1).await;
        broker.create_topic("added", 1).await;
        write_transactions(&broker, "none", &["in".to_owned()]);
        let mut reading = Reading::open(&source(&broker, "in", &[])).await;
        reading.until(|reading| reading.runs.iter().any(|run| run.seen == 102));
        broker.delete_records("in", 0, 102).await;
        // With another partition all are fetched anew, as after an error.
        let added = Reading::open(&source(&broker, "added", &[])).await.changes.added.remove(0);
        reading.changes.added.push(PartitionStart { split: SplitIndex(1), ..added });
        broker.produce("in", &[(0, "k", Some("{}"))]);
        reading.until(|reading| reading.count() > 50);
        assert!(reading.offsets(0).into_iter().eq((51..101).chain([102])));
    });
}

/// Each new client is told one of the two as its controller, at random.
#[test]
#[ignore = "make test-long"]
fn partitions_of_a_living_broker_go_on_when_another_dies() {
    let [stays, dies] = KafkaBroker::start_pair();
    tokio_run(async {
        for (topic, leader) in [("in-a", 1), ("in-b", 2)] {
            stays.create_topic_on(topic, &[leader], &[]).await;
            stays.produce(topic, &[(0, "k", Some("{}"))]);
        }
        stays.create_topic_on("last", &[1], &[]).await;
        let mut readings = Vec::new();
        for _ in 0..8 {
            readings.push(Reading::open(&source(&stays, "in-*", &[])).await);
        }
        readings.iter_mut().for_each(|reading| reading.until(|reading| reading.count() == 2));
        dies.kill();
        readings.iter_mut().for_each(|reading| reading.until(|reading| !reading.fetcher.is_direct()));
        stays.produce("in-a", &[(0, "k", Some("{}"))]);
        readings.iter_mut().for_each(|reading| reading.until(|reading| reading.count() == 3));
    });
}
