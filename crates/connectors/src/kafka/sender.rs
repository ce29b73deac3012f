//! A producer, and the first record that it could not deliver. `sink` sends through it at once, and `publish`
//! in transactions.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerGroupMetadata;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::topic_partition_list::TopicPartitionList;
use weir_operator_api::{CommitContext, Committable, OperatorError, Result};

use crate::kafka::client::{EndsElsewhere, Logged, failed};
use crate::kafka::native;
use crate::kafka::records::{self, OutputRecord};
use crate::kafka::sink_settings::SinkSettings;

/// Pause before another try while the queue of the producer is full.
const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// Longest wait for deliveries before a look at what has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);
/// Kilobytes that wait in a producer for their delivery. A worker has many of them.
const QUEUE_KILOBYTES_MAX: usize = 32 * 1024;
/// Records of a transaction are sent in bursts, so that all of one are on their way at the same time. A
/// partition has at most five requests of up to 10,000 records and a megabyte on their way, and as long as
/// more records wait for the end of one of them, a thread of librdkafka spins: two such threads kept the
/// broker beside them from answering, so that a job did a third of the work.
const BURST_RECORDS_MAX: usize = 25_000;
const BURST_KILOBYTES_MAX: usize = 4 * 1024;
/// How often a topic must be missing before it counts as deleted, and the pause between.
const MISSING_MAX: u32 = 4;
const MISSING_PAUSE: Duration = Duration::from_millis(200);
/// Bytes of a record beside key and value.
pub const OVERHEAD_BYTES: usize = 1024;

/// A producer; cheap to clone.
#[derive(Clone)]
pub struct Sender {
    producer: Arc<EndsElsewhere<BaseProducer<Delivered>>>,
    topic: String,
    timeout: Duration,
    has_transactions: bool,
}

#[derive(Clone, Debug, Default)]
struct Delivered {
    logged: Logged,
    failure: Arc<Mutex<Option<KafkaError>>>,
}

impl ClientContext for Delivered {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.logged.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.logged.error(error, reason);
    }
}

impl ProducerContext for Delivered {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, _)) = result {
            self.failure.lock().get_or_insert_with(|| error.clone());
        }
    }
}

impl Sender {
    /// A producer; with a transactional id it sends nothing outside of transactions.
    ///
    /// **Errors**: a secret is missing, or librdkafka refuses a property.
    pub fn new(settings: &SinkSettings, transactional_id: Option<&str>) -> Result<Sender> {
        let bytes_max = settings.record_bytes_max + OVERHEAD_BYTES;
        // A topic that takes only small records refuses large batches of them too.
        let (bytes, batch) = (bytes_max.max(1_000_000).to_string(), bytes_max.min(1_000_000).to_string());
        // Where nobody waits for single records, requests are full ones.
        let (linger, queue) = match transactional_id {
            Some(_) => ("10", (bytes_max * 3 / 1024).max(BURST_KILOBYTES_MAX)),
            None => ("2", QUEUE_KILOBYTES_MAX),
        };
        let queue = queue.to_string();
        let defaults = [
            ("batch.size", batch.as_str()),
            ("queue.buffering.max.ms", linger),
            ("queue.buffering.max.kbytes", queue.as_str()),
            // Readers of committed records wait for a transaction whose producer has died.
            ("transaction.timeout.ms", "60000"),
        ];
        let mut owned = vec![
            ("enable.idempotence", "true"),
            ("message.max.bytes", bytes.as_str()),
            // A delivered record frees its place at once, and not when somebody has heard of it.
            ("delivery.report.only.error", "true"),
        ];
        owned.extend(transactional_id.map(|id| ("transactional.id", id)));
        let config = settings.connection.config(&defaults, &owned)?;
        let producer = config.create_with_context(Delivered::default());
        let producer = producer.map_err(|error| failed("make a Kafka producer", error))?;
        Ok(Sender {
            producer: Arc::new(EndsElsewhere::new(producer)),
            topic: settings.topic.clone(),
            timeout: settings.timeout,
            has_transactions: transactional_id.is_some(),
        })
    }

    /// Shuts out all other producers with its transactional id, and ends what they have left in doubt. Blocks
    /// its thread.
    ///
    /// **Errors**: the brokers do not answer.
    pub fn take_over(&self) -> Result<()> {
        let begun = self.producer.init_transactions(self.timeout * 3);
        begun.map_err(|error| self.failed("take over the producer of a sink slot", error))
    }

    /// Begins a transaction.
    ///
    /// **Errors**: the producer was shut out.
    pub fn begin(&self) -> Result<()> {
        self.producer.begin_transaction().map_err(|error| self.failed("begin a transaction", error))
    }

    /// Adds offsets of a group to the transaction. Blocks its thread.
    ///
    /// **Errors**: the brokers do not answer; the producer was shut out.
    pub fn send_offsets(&self, offsets: &TopicPartitionList, group: &ConsumerGroupMetadata) -> Result<()> {
        let sent = self.producer.send_offsets_to_transaction(offsets, group, self.timeout);
        sent.map_err(|error| self.failed("write a marker", error))
    }

    /// Commits the transaction. Blocks its thread.
    ///
    /// **Errors**: it is not known then whether it is committed.
    pub fn commit(&self) -> Result<()> {
        let committed = self.producer.commit_transaction(self.timeout * 3);
        committed.map_err(|error| self.failed("commit a transaction", error))
    }

    /// Sends the pieces of some output, in order.
    ///
    /// **Errors**: the output cannot be read, or a record could not be delivered.
    pub async fn send_all(&self, output: &[Committable], context: &CommitContext) -> Result<()> {
        for piece in output.iter().flat_map(|committable| &committable.pieces) {
            let records = piece.read().await?;
            self.send(&records).await?;
            context.control.advance()?;
        }
        Ok(())
    }

    /// Sends written-ahead records. Waits while the queue of the producer is full.
    ///
    /// **Errors**: a record could not be delivered.
    pub async fn send(&self, records: &[u8]) -> Result<()> {
        let mut sent = self.send_some(records, 0)?;
        if sent < records.len() {
            let (sender, records) = (self.clone(), records.to_vec());
            return blocking(move || {
                while sent < records.len() {
                    sender.make_room()?;
                    let (before, was_empty) = (sent, sender.producer.in_flight_count() == 0);
                    sent = sender.send_some(&records, sent)?;
                    if sent == before && was_empty {
                        let what = "queue a record that is larger than queue.buffering.max.kbytes";
                        return Err(failed(what, KafkaError::MessageProduction(Code::QueueFull)));
                    }
                }
                Ok(())
            })
            .await;
        }
        self.check()
    }

    /// Sends from this offset on; returns that of the first record for which there was no room.
    fn send_some(&self, records: &[u8], from: usize) -> Result<usize> {
        let mut room = match self.has_transactions {
            true => BURST_RECORDS_MAX.saturating_sub(self.producer.in_flight_count().max(0) as usize),
            false => usize::MAX,
        };
        records::read(records, from, |record| {
            let has_room = room > 0 && self.try_send(record)?;
            room -= usize::from(has_room);
            Ok(has_room)
        })
    }

    /// Waits until there may be room for more records. Blocks its thread.
    fn make_room(&self) -> Result<()> {
        if self.has_transactions {
            return self.wait_for_all();
        }
        pause(ROOM_PAUSE);
        self.check()
    }

    /// Waits until everything is delivered. Blocks its thread.
    fn wait_for_all(&self) -> Result<()> {
        while self.producer.in_flight_count() > 0 {
            native::wait_for_deliveries(self.producer.client(), FAILURE_PAUSE);
            self.check()?;
        }
        self.check()
    }

    /// Whether there was room for the record.
    fn try_send(&self, record: OutputRecord<'_>) -> Result<bool> {
        let mut message: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(&self.topic).partition(record.partition);
        message.key = record.key;
        message.payload = record.value;
        if record.time_ms >= 0 {
            message = message.timestamp(record.time_ms);
        }
        if !record.headers.is_empty() {
            let headers = records::read_headers(record.headers)?.into_iter();
            message = message
                .headers(headers.fold(OwnedHeaders::new(), |headers, (key, value)| {
                    headers.insert(Header { key, value })
                }));
        }
        match self.producer.send(message) {
            Ok(()) => Ok(true),
            Err((error, _)) if error.rdkafka_error_code() == Some(Code::QueueFull) => Ok(false),
            Err((error, _)) => Err(failed(&format!("write to '{}'", self.topic), error)),
        }
    }

    /// Waits until everything is delivered.
    ///
    /// **Errors**: a record could not be delivered.
    pub async fn flush(&self) -> Result<()> {
        let sender = self.clone();
        blocking(move || sender.wait_for_all()).await
    }

    /// The id of the topic, where the brokers have one.
    ///
    /// **Errors**: the brokers do not answer.
    pub async fn topic_id(&self) -> Result<Option<String>> {
        let sender = self.clone();
        blocking(move || {
            for _ in 0..MISSING_MAX {
                match native::topic_ids(sender.producer.client(), &[&sender.topic], sender.timeout) {
                    Ok(ids) if ids.contains_key(&sender.topic) => return Ok(ids.get(&sender.topic).cloned()),
                    // Brokers that start do not know all topics at once.
                    Ok(_) => sender.producer.poll(MISSING_PAUSE),
                    Err(Code::UnsupportedFeature | Code::UnsupportedVersion) => return Ok(None),
                    Err(error) => {
                        return Err(failed("ask for the id of a topic", KafkaError::AdminOp(error)));
                    }
                }
            }
            Ok(None)
        })
        .await
    }

    fn check(&self) -> Result<()> {
        self.producer.poll(Duration::ZERO);
        let failure = self.producer.context().failure.lock().clone();
        failure.map_or(Ok(()), |error| Err(failed(&format!("write to '{}'", self.topic), error)))
    }

    /// An error of a blocking call, with the reason that a connection gave.
    fn failed(&self, what: &str, error: KafkaError) -> OperatorError {
        for _ in 0..100 {
            self.producer.poll(Duration::ZERO);
        }
        self.producer.context().logged.failed(what, error)
    }
}

/// Blocks a thread that may block. `poll` of the crate would spin through the last millisecond.
#[allow(clippy::disallowed_methods, reason = "librdkafka lives on the real clock")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// Runs calls of librdkafka, which block, on a thread for that.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| OperatorError::internal("a call to Kafka panicked").because(error))?
}
