//! Writes records to topics again, in transactions: `weir dlq replay` calls it. It finds the keys and headers
//! of records that are still in their topic, since dead letters only have the values.
//!
//! Records and the marks which say that they were replayed are written in one transaction. So a replay that
//! is killed can be repeated. Replays with the same id shut each other out: whoever comes second reads the
//! marks of the first, and the first cannot go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_connector_api::Result;
use weir_core::{Settings, Value};

use crate::client::{Connection, Logged, TIMEOUT, explained, failed};
use crate::limits::TIME_MIN_MS;

/// Longest wait for an event of the producer while its queue is full.
const PAUSE: Duration = Duration::from_millis(10);
/// How often to ask for a record, each time for [`POLL`]: half a minute in all.
const POLLS_MAX: usize = 60;
const POLL: Duration = Duration::from_millis(500);
/// A record this close behind the last one is reached by reading on.
const NEAR: i64 = 1000;

/// A record to write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Its topic.
    pub topic: String,
    /// Its partition; chosen by the key when absent.
    pub partition: Option<i32>,
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value.
    pub value: Vec<u8>,
    /// The headers.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// **Units**: milliseconds since 1970; now when absent.
    pub time_ms: Option<i64>,
}

/// Where a record is in Kafka.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPlace {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
}

/// Shows the log of the library. The commit of a transaction reports records that were not delivered.
#[derive(Clone, Debug, Default)]
struct Shown(Logged);

impl ClientContext for Shown {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.0.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.0.error(error, reason);
    }
}

impl ProducerContext for Shown {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

fn connection(settings: &BTreeMap<String, Value>) -> Connection {
    Connection::read(&Settings::new("", settings))
}

/// A replay that has shut out all others with its id.
pub struct Replay {
    producer: Arc<BaseProducer<Shown>>,
}

impl Replay {
    /// Begins a replay, with the `brokers` and `properties` of a connector. Blocks its thread.
    ///
    /// **Errors**: the brokers cannot be reached, or refuse the client.
    pub fn begin(settings: &BTreeMap<String, Value>, id: &str) -> Result<Replay> {
        let owned =
            [("enable.idempotence", "true"), ("transactional.id", id), ("message.max.bytes", "900000000")];
        let defaults = [("transaction.timeout.ms", "60000")];
        let replay = Replay { producer: connection(settings).client(Shown::default(), &defaults, &owned)? };
        let begun = replay.producer.init_transactions(TIMEOUT * 3);
        begun.map_err(|error| replay.failed("begin a replay", error))?;
        Ok(replay)
    }

    /// Writes all records, or none. Blocks its thread.
    ///
    /// **Errors**: a record was refused, the brokers do not answer, or another replay has begun. Whether the
    /// records were written is unknown only if the commit timed out.
    pub fn write(&self, records: &[Record]) -> Result<()> {
        let begun = self.producer.begin_transaction();
        begun.map_err(|error| self.failed("begin a transaction", error))?;
        let written = records.iter().try_for_each(|record| self.send(record));
        let committed = written.and_then(|()| {
            let committed = self.producer.commit_transaction(TIMEOUT * 3);
            committed.map_err(|error| self.failed("commit a transaction", error))
        });
        if committed.is_err() {
            // Otherwise readers of committed records wait until it times out. Fails if it is over already.
            if let Err(error) = self.producer.abort_transaction(TIMEOUT) {
                tracing::debug!("nothing to abort: {error}");
            }
        }
        committed
    }

    fn send(&self, record: &Record) -> Result<()> {
        let headers = record.headers.iter().fold(OwnedHeaders::new(), |headers, (key, value)| {
            headers.insert(Header { key, value: value.as_ref() })
        });
        let mut message: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(&record.topic);
        message.payload = Some(&record.value);
        message.key = record.key.as_deref();
        message.partition = record.partition;
        message.timestamp = record.time_ms.map(|time| time.max(TIME_MIN_MS));
        message.headers = Some(headers);
        loop {
            match self.producer.send(message) {
                Ok(()) => return Ok(()),
                Err((error, back)) if error.rdkafka_error_code() == Some(Code::QueueFull) => {
                    message = back;
                    self.producer.poll(PAUSE);
                }
                Err((error, _)) => return Err(failed(&format!("write to '{}'", record.topic), error)),
            }
        }
    }

    /// An error of a blocking call, with the reason that a connection gave.
    fn failed(&self, what: &str, error: KafkaError) -> weir_connector_api::OperatorError {
        self.producer.context().0.serve(self.producer.client(), || self.producer.poll(Duration::ZERO));
        self.producer.context().0.failed(what, error)
    }
}

/// The records at these places, in their order; `None` where there is none any more. Blocks its thread.
///
/// **Errors**: the brokers do not answer, or refuse the client.
pub fn records_at(
    settings: &BTreeMap<String, Value>,
    places: &[RecordPlace],
) -> Result<BTreeMap<RecordPlace, Record>> {
    let owned = [
        ("group.id", "weir"),
        ("enable.auto.commit", "false"),
        ("enable.partition.eof", "true"),
        // A record that is gone is not there: the next one has another offset.
        ("auto.offset.reset", "earliest"),
    ];
    let consumer = connection(settings).consumer(&[("check.crcs", "true")], &owned)?;
    let mut found = BTreeMap::new();
    let mut sorted: Vec<&RecordPlace> = places.iter().collect();
    sorted.sort_unstable();
    sorted.dedup();
    // The offset of the last message in this partition, if it was read from there.
    let mut last: Option<(&str, i32, i64)> = None;
    for place in sorted {
        let is_near = last.is_some_and(|(topic, partition, offset)| {
            (topic, partition) == (place.topic.as_str(), place.partition)
                && (offset..offset + NEAR).contains(&place.offset)
        });
        if !is_near {
            let mut list = TopicPartitionList::new();
            let added =
                list.add_partition_offset(&place.topic, place.partition, Offset::Offset(place.offset));
            let assigned = added.and_then(|()| consumer.assign(&list));
            assigned.map_err(|error| failed("read the original records", error))?;
        }
        let at = read_at(&consumer, place, &mut found)?;
        last = at.map(|at| (place.topic.as_str(), place.partition, at));
    }
    Ok(found)
}

/// Reads on until a place is reached. Returns the offset of the last message, or `None` if the partition has
/// to be read from another place.
fn read_at(
    consumer: &BaseConsumer<Logged>,
    place: &RecordPlace,
    found: &mut BTreeMap<RecordPlace, Record>,
) -> Result<Option<i64>> {
    let mut waited = 0;
    let mut last = KafkaError::Global(Code::OperationTimedOut);
    while waited < POLLS_MAX {
        match consumer.poll(POLL) {
            None => waited += 1,
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
            // The library connects again by itself.
            Some(Err(error)) if is_connection_lost(&error) => (waited, last) = (waited + 1, error),
            Some(Err(error)) => return Err(explained(consumer, "read the original records", error)),
            Some(Ok(message)) if message.offset() < place.offset => waited = 0,
            Some(Ok(message)) => {
                if message.offset() > place.offset {
                    // The next place may be this one, which does not come again.
                    return Ok(None);
                }
                let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
                let record = Record {
                    topic: place.topic.clone(),
                    partition: Some(place.partition),
                    key: message.key().map(<[u8]>::to_vec),
                    value: message.payload().unwrap_or_default().to_vec(),
                    headers: headers
                        .map(|header| (header.key.to_owned(), header.value.map(<[u8]>::to_vec)))
                        .collect(),
                    time_ms: message.timestamp().to_millis(),
                };
                found.insert(place.clone(), record);
                return Ok(Some(message.offset()));
            }
        }
    }
    Err(explained(consumer, "read the original records", last))
}

fn is_connection_lost(error: &KafkaError) -> bool {
    let codes = [Code::AllBrokersDown, Code::BrokerTransportFailure, Code::OperationTimedOut, Code::Resolve];
    error.rdkafka_error_code().is_some_and(|code| codes.contains(&code))
}

#[cfg(test)]
mod tests {
    use weir_testkit::KafkaBroker;

    use super::*;

    fn record(key: &str, value: &str) -> Record {
        Record {
            topic: "in".to_owned(),
            partition: Some(1),
            key: Some(key.as_bytes().to_vec()),
            value: value.as_bytes().to_vec(),
            headers: vec![("trace".to_owned(), Some(b"7".to_vec())), ("empty".to_owned(), None)],
            time_ms: Some(1_700_000_000_000),
        }
    }

    #[test]
    fn records_are_found_with_keys_and_headers_and_one_replay_shuts_out_another() {
        let broker = KafkaBroker::start();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(broker.create_topic("in", 2));
        let settings = BTreeMap::from([("brokers".to_owned(), Value::Text(broker.address().to_string()))]);
        let first = Replay::begin(&settings, "weir-dlq-test").expect("the broker is there");
        let records = [record("a", "1"), record("b", "2"), record("c", "3")];
        // A commit is answered before its marker is in the partition, and readers see nothing until then.
        let until_visible = |count| {
            let visible = || broker.committed("in", 2).get(&1).map_or(0, Vec::len);
            assert!((0..100).any(|_| visible() >= count), "{count} records never become visible");
        };
        first.write(&records).expect("written");
        until_visible(3);
        let place = |offset| RecordPlace { topic: "in".to_owned(), partition: 1, offset };
        let found =
            records_at(&settings, &[place(2), place(0), place(99), place(0)]).expect("the broker is there");
        let expected = BTreeMap::from([(place(0), records[0].clone()), (place(2), records[2].clone())]);
        assert_eq!(found, expected, "offset 99 has no record");
        let second = Replay::begin(&settings, "weir-dlq-test").expect("the broker is there");
        first.write(&[record("a", "twice")]).expect_err("it is shut out");
        second.write(&[record("d", "4")]).expect("written");
        until_visible(4);
        let values: Vec<String> = broker
            .committed("in", 2)
            .remove(&1)
            .expect("records")
            .into_iter()
            .map(|record| record.1)
            .collect();
        assert_eq!(values, ["1", "2", "3", "4"]);
    }
}
