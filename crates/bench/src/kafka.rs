//! Topics for measurements: writes the records of `truck_records` into one, makes new ones for results, and
//! compares results with the records. Measures nothing itself.

#![allow(clippy::disallowed_methods, reason = "it talks to a real broker on the real clock")]

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use serde_json::Value;

use crate::truck_records::{BEGIN_MS, PARTITIONS, TRUCKS, TruckReport};

const TIMEOUT: Duration = Duration::from_secs(30);
const MINUTE_MS: i64 = 60_000;

/// The broker that holds the topics.
pub struct Topics {
    brokers: String,
}

impl Topics {
    /// Names the broker; connects later.
    pub fn new(brokers: &str) -> Topics {
        Topics { brokers: brokers.to_owned() }
    }

    /// Its address.
    pub fn brokers(&self) -> &str {
        &self.brokers
    }

    /// Settings of a client of this broker.
    pub fn client(&self, more: &[(&str, &str)]) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers);
        more.iter().for_each(|(name, value)| _ = config.set(*name, *value));
        config
    }

    /// Makes a topic anew.
    pub fn make(&self, topic: &str) -> anyhow::Result<()> {
        let admin: AdminClient<DefaultClientContext> = self.client(&[]).create()?;
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // It need not exist.
        runtime.block_on(admin.delete_topics(&[topic], &options))?;
        let new = NewTopic::new(topic, PARTITIONS, TopicReplication::Fixed(1)).set("retention.ms", "-1");
        let began = Instant::now();
        loop {
            let created = runtime.block_on(admin.create_topics([&new], &options))?;
            match created.first() {
                Some(Ok(_)) => return Ok(()),
                // Its deletion takes a moment.
                Some(Err((_, RDKafkaErrorCode::TopicAlreadyExists))) if began.elapsed() < TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(100));
                }
                Some(Err((_, code))) => bail!("cannot create the topic '{topic}': {code}"),
                None => bail!("the broker does not say whether it created the topic '{topic}'"),
            }
        }
    }

    /// A topic with the first `count` records; one that is there already is used again.
    pub fn trucks(&self, count: u64) -> anyhow::Result<String> {
        let topic = format!("weir-bench-trucks-{count}");
        let there = self.length(&topic).with_context(|| format!("look for Kafka on {}", self.brokers))?;
        if there == Some(count) {
            return Ok(topic);
        }
        eprintln!("==> writing {count} records into the topic {topic}");
        self.make(&topic)?;
        let producer: BaseProducer = self
            .client(&[
                ("acks", "1"),
                ("linger.ms", "100"),
                ("batch.size", "131072"),
                ("queue.buffering.max.messages", "1000000"),
                ("queue.buffering.max.kbytes", "262144"),
            ])
            .create()?;
        let mut text = String::with_capacity(300);
        for n in 0..count {
            let report = TruckReport::of(n);
            report.write_json(n, &mut text);
            let key = format!("TRK-{}", 1_000_000 + report.truck);
            let mut record = BaseRecord::to(&topic)
                .partition(report.truck as i32 % PARTITIONS)
                .key(&key)
                .payload(&text)
                .timestamp(report.event_time_ms);
            while let Err((error, unsent)) = producer.send(record) {
                let is_full = error.rdkafka_error_code() == Some(RDKafkaErrorCode::QueueFull);
                ensure!(is_full, "cannot write: {error}");
                producer.poll(Duration::from_millis(10));
                record = unsent;
            }
            if n % 10_000 == 0 {
                producer.poll(Duration::ZERO);
            }
        }
        producer.flush(TIMEOUT)?;
        let there = self.length(&topic)?;
        ensure!(there == Some(count), "{there:?} of {count} records are in the topic '{topic}'");
        Ok(topic)
    }

    /// How many records a topic has; `None` if there is no such topic.
    pub fn length(&self, topic: &str) -> anyhow::Result<Option<u64>> {
        let consumer: BaseConsumer = self.client(&[]).create()?;
        let metadata = consumer.fetch_metadata(Some(topic), TIMEOUT)?;
        if metadata.topics().iter().all(|found| found.partitions().is_empty()) {
            return Ok(None);
        }
        let mut length = 0;
        for partition in 0..PARTITIONS {
            let (low, high) = consumer.fetch_watermarks(topic, partition, TIMEOUT)?;
            length += (high - low) as u64;
        }
        Ok(Some(length))
    }

    /// Compares reports and mean speed per truck and minute with the first `count` records, as a reader of
    /// committed records sees them.
    ///
    /// **Errors**: the first rows that are wrong, missing or there twice.
    pub fn check(&self, topic: &str, count: u64) -> anyhow::Result<u64> {
        let minutes = (count / 10) as usize / MINUTE_MS as usize + 1;
        let mut expected = vec![(0_u32, 0_u32); minutes * TRUCKS as usize];
        for report in (0..count).map(TruckReport::of) {
            let minute = (report.event_time_ms - BEGIN_MS) / MINUTE_MS;
            let (reports, speed) = &mut expected[minute as usize * TRUCKS as usize + report.truck as usize];
            *reports += 1;
            *speed += report.speed_tenths;
        }
        let mut rows = 0;
        self.read(topic, |text, _| {
            let row: Value = serde_json::from_str(text).with_context(|| format!("not a row: {text}"))?;
            let place = place(&row).filter(|place| *place < expected.len());
            let place = place.with_context(|| format!("a row of no truck and minute: {text}"))?;
            let (reports, speed) = std::mem::take(&mut expected[place]);
            let mean = f64::from(speed) / 10.0 / f64::from(reports);
            let found = row["avg_speed"].as_f64().unwrap_or(f64::NAN);
            ensure!(
                row["reports"] == reports && (found - mean).abs() < 1e-6,
                "wrong, or there twice: {text}; expected {reports} reports and {mean} km/h"
            );
            rows += 1;
            Ok(())
        })?;
        let missing = expected.iter().filter(|(reports, _)| *reports > 0).count();
        ensure!(missing == 0, "{missing} rows are missing beside {rows} right ones");
        Ok(rows)
    }

    /// Gives all committed records of a topic, each with its time in milliseconds.
    ///
    /// **Errors**: the broker does not answer, or `take` refuses a record.
    pub fn read(
        &self,
        topic: &str,
        mut take: impl FnMut(&str, i64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let consumer: BaseConsumer = self
            .client(&[
                ("group.id", "weir-bench"),
                ("enable.partition.eof", "true"),
                ("enable.auto.commit", "false"),
                // The client would otherwise rest for a second whenever it is ahead of `take`.
                ("fetch.queue.backoff.ms", "5"),
            ])
            .create()?;
        let mut list = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            list.add_partition_offset(topic, partition, Offset::Beginning)?;
        }
        consumer.assign(&list)?;
        let mut open = PARTITIONS;
        while open > 0 {
            match consumer.poll(TIMEOUT).context("the broker is silent")? {
                Err(KafkaError::PartitionEOF(_)) => open -= 1,
                Err(error) => bail!("cannot read '{topic}': {error}"),
                Ok(message) => {
                    let text = std::str::from_utf8(message.payload().unwrap_or_default())?;
                    take(text, message.timestamp().to_millis().unwrap_or_default())?;
                }
            }
        }
        Ok(())
    }
}

/// The truck and minute of a row, as a number.
fn place(row: &Value) -> Option<usize> {
    let truck: usize = row["truck_id"].as_str()?.strip_prefix("TRK-")?.parse().ok()?;
    // 2026-01-DDTHH:MM:00Z
    let time = row["window_start"].as_str()?.strip_prefix("2026-01-")?;
    let number = |at: usize| time.get(at..at + 2)?.parse::<usize>().ok();
    let minute = (number(0)? - 1) * 1440 + number(3)? * 60 + number(6)?;
    Some(minute * TRUCKS as usize + truck.checked_sub(1_000_000)?)
}
