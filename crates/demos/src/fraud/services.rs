//! The job between Kafka and Redis, as in `examples/fraud/kafka.yaml`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_demos::kafka::{PARTITIONS, Topics};

use crate::surroundings::{
    CARD_VERSIONS, DEAD_LETTERS, DECISIONS, LATE, RULES, SHADOW, Surroundings, TRANSACTIONS, Take, Writer,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A broker, and a database of Redis.
pub struct Services {
    topics: Topics,
    redis: String,
}

struct TopicWriter {
    producer: BaseProducer,
    topic: String,
}

fn topic(log: &str) -> String {
    format!("fraud-{log}")
}

impl Services {
    pub fn new(brokers: &str, redis: &str) -> Services {
        Services { topics: Topics::new(brokers), redis: redis.to_owned() }
    }

    fn redis(&self) -> anyhow::Result<redis::Connection> {
        let connection = redis::Client::open(self.redis.as_str()).and_then(|client| client.get_connection());
        connection.with_context(|| format!("connect to {}", self.redis))
    }
}

impl Surroundings for Services {
    fn prepare(&self, risks: &mut dyn Iterator<Item = (String, &str)>) -> anyhow::Result<()> {
        for name in [TRANSACTIONS, CARD_VERSIONS, RULES, DECISIONS, SHADOW, LATE, DEAD_LETTERS].map(topic) {
            let made = self.topics.make(&name);
            made.with_context(|| format!("make the topic '{name}' on {}", self.topics.brokers()))?;
        }
        let mut commands = redis::pipe();
        commands.cmd("FLUSHDB");
        risks.for_each(|(id, risk)| _ = commands.hset(format!("merchant:{id}"), "risk", risk));
        Ok(commands.exec(&mut self.redis()?)?)
    }

    fn writer(&self, log: &str) -> anyhow::Result<Box<dyn Writer>> {
        // Idempotence keeps the order when a request is made again.
        let producer = self.topics.client(&[("linger.ms", "8"), ("enable.idempotence", "true")]).create()?;
        Ok(Box::new(TopicWriter { producer, topic: topic(log) }))
    }

    fn read(&self, log: &str, take: Take<'_>) -> anyhow::Result<()> {
        self.topics.read(&topic(log), |record, _| take(record))
    }

    fn follow(&self, take: Take<'_>, has_ended: &dyn Fn() -> bool) -> anyhow::Result<()> {
        let settings = [
            ("group.id", "weir-fraud"),
            ("enable.auto.commit", "false"),
            ("isolation.level", "read_committed"),
            ("fetch.queue.backoff.ms", "1"),
        ];
        let consumer: BaseConsumer = self.topics.client(&settings).create()?;
        let mut list = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            list.add_partition_offset(&topic(DECISIONS), partition, Offset::Beginning)?;
        }
        consumer.assign(&list)?;
        while !has_ended() {
            if let Some(message) = consumer.poll(Duration::from_millis(100)) {
                take(std::str::from_utf8(message?.payload().unwrap_or_default())?)?;
            }
        }
        Ok(())
    }

    fn blocked_cards(&self) -> anyhow::Result<BTreeSet<String>> {
        let keys: Vec<String> = redis::cmd("KEYS").arg("blocked:*").query(&mut self.redis()?)?;
        Ok(keys.iter().map(|key| key.trim_start_matches("blocked:").to_owned()).collect())
    }
}

impl Writer for TopicWriter {
    fn send(&mut self, lane: u32, record: &str) -> anyhow::Result<()> {
        let partition = (lane % PARTITIONS as u32) as i32;
        let mut record = BaseRecord::<(), str>::to(&self.topic).partition(partition).payload(record);
        while let Err((error, unsent)) = self.producer.send(record) {
            let is_full = error.rdkafka_error_code() == Some(RDKafkaErrorCode::QueueFull);
            ensure!(is_full, "cannot write to '{}': {error}", self.topic);
            self.producer.poll(Duration::from_millis(10));
            record = unsent;
        }
        Ok(())
    }

    fn publish(&mut self) -> anyhow::Result<()> {
        // Each call takes the broker's answer for one batch, and so makes room in the queue.
        (0..PARTITIONS).for_each(|_| self.producer.poll(Duration::ZERO));
        Ok(())
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        Ok(self.producer.flush(TIMEOUT)?)
    }
}
