//! The topics of a demo: makes them anew, and reads their committed records.

#![allow(clippy::disallowed_methods, reason = "it talks to a real broker on the real clock")]

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

/// Partitions of each topic.
pub const PARTITIONS: i32 = 4;
const TIMEOUT: Duration = Duration::from_secs(30);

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
                ("group.id", "weir-demos"),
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
