//! A producer, and the first record that it could not deliver. `at_once` sends through it as rows come,
//! and `publish` in transactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{BaseProducer, DeliveryResult, Producer, ProducerContext};
use rdkafka::topic_partition_list::TopicPartitionList;
use weir_connector_api::{CommitContext, Committable, OperatorError, Result};

use crate::client::{EndsElsewhere, Logged, failed};
use crate::marker::OutputPosition;
use crate::memory::{PRODUCER_BYTES, QueueLimits, publisher_bytes};
use crate::native;
use crate::native::produce::{self, LentPieces};
use crate::records::OutputRecord;
use crate::sink_settings::SinkSettings;

/// Longest wait for deliveries before a look at what has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);
/// How often a topic must be missing before it counts as deleted, and the pause between.
const MISSING_MAX: u32 = 4;
const MISSING_PAUSE: Duration = Duration::from_millis(200);
/// How often a topic is asked for that the brokers are to create.
const CREATION_TRIES: u32 = 25;
/// Readers of committed records wait so long for a transaction whose producer has died.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// The lowest quota that a transaction allows for. **Units**: bytes per second.
const QUOTA_MIN: f64 = 20_000.0;
/// Bytes of a record beside key and value.
pub const OVERHEAD_BYTES: usize = 1024;
/// The longest request to a partition, unless a record is longer. **Units**: bytes.
const REQUEST_BYTES: usize = 1_000_000;
/// The most that a request adds to a record. **Units**: bytes.
const FRAMING_BYTES: usize = 36;
/// librdkafka sends no request to a partition that has so many records on their way.
const UNDER_WAY_MAX: usize = 5;

/// A producer; cheap to clone.
#[derive(Clone)]
pub struct Sender {
    producer: Arc<EndsElsewhere<Arc<BaseProducer<Delivered>>>>,
    topic: String,
    timeout: Duration,
    /// The longest request that `batch.size` allows.
    request_bytes: usize,
}

/// What [`Sender::send_all`] has done.
pub struct SentOutput {
    /// Where the records begin that there was no time for.
    pub rest: Option<OutputPosition>,
    /// The same producer with longer timeouts, to end the transaction. A broker with a quota accepts the last
    /// records, and then answers nothing until they are paid for.
    pub sender: Sender,
}

#[derive(Debug, Default)]
struct Delivered {
    logged: Logged,
    failure: Mutex<Option<KafkaError>>,
    lent: LentPieces,
    /// The last burst of [`Sender::deliver`], which knows the partitions in use.
    last_burst: Mutex<Option<Burst>>,
}

impl AsRef<LentPieces> for Delivered {
    fn as_ref(&self) -> &LentPieces {
        &self.lent
    }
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
    /// A producer; with a transactional id it sends nothing outside of transactions. It holds one burst at a
    /// time, for which its user reserves memory. Blocks its thread.
    ///
    /// **Errors**: a secret is missing, or librdkafka refuses a property.
    pub fn new(settings: &SinkSettings, transactional_id: Option<&str>) -> Result<Sender> {
        let queue = QueueLimits::of_producer(*PRODUCER_BYTES.end());
        let bytes_max = settings.record_bytes_max + OVERHEAD_BYTES;
        // A topic that takes only small records refuses large batches of them too.
        let (bytes, batch) =
            (bytes_max.max(REQUEST_BYTES).to_string(), bytes_max.min(REQUEST_BYTES).to_string());
        let [records, kilobytes] = QueueLimits { bytes: queue.bytes.max(bytes_max), ..queue }.as_properties();
        let transaction_timeout = TRANSACTION_TIMEOUT.as_millis().to_string();
        let defaults = [
            ("batch.size", batch.as_str()),
            ("batch.num.messages", records.as_str()),
            // Nobody waits for this: the end of a burst sends its records.
            ("queue.buffering.max.ms", "100"),
            ("queue.buffering.max.messages", records.as_str()),
            ("queue.buffering.max.kbytes", kilobytes.as_str()),
            ("transaction.timeout.ms", transaction_timeout.as_str()),
        ];
        let mut owned = vec![
            ("enable.idempotence", "true"),
            ("message.max.bytes", bytes.as_str()),
            // A delivered record frees its place at once, and not when somebody has heard of it.
            ("delivery.report.only.error", "true"),
        ];
        owned.extend(transactional_id.map(|id| ("transactional.id", id)));
        let producer = settings.connection.client(Delivered::default(), &defaults, &owned)?;
        let given = settings.connection.properties.get("batch.size").and_then(|bytes| bytes.parse().ok());
        Ok(Sender {
            producer: Arc::new(EndsElsewhere::new(producer)),
            topic: settings.topic.clone(),
            timeout: settings.timeout,
            request_bytes: settings.record_bytes_max.min(given.unwrap_or(0)).max(REQUEST_BYTES),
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

    /// How long it waits for an answer.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Begins a transaction.
    ///
    /// **Errors**: the producer was shut out.
    pub fn begin(&self) -> Result<()> {
        self.producer.begin_transaction().map_err(|error| self.failed("begin a transaction", error))
    }

    /// Why records of the open transaction were not delivered. librdkafka drops what waits behind a refused
    /// request, and reports that first. It tells the refusal to whoever wants to begin another transaction.
    pub fn cause_of(&self, error: OperatorError) -> OperatorError {
        match self.producer.begin_transaction() {
            Err(KafkaError::Transaction(cause)) if cause.txn_requires_abort() => {
                failed(&format!("write to '{}'", self.topic), KafkaError::Transaction(cause))
            }
            _ => error,
        }
    }

    /// Adds offsets of a group to the transaction. Blocks its thread.
    ///
    /// **Errors**: the brokers do not answer; the producer was shut out.
    pub fn send_offsets(&self, offsets: &TopicPartitionList, group: &str) -> Result<()> {
        let sent = produce::send_offsets(self.producer.client(), offsets, group, self.timeout);
        sent.map_err(|(code, reason)| {
            self.failed(&format!("write a marker: {reason}"), KafkaError::Global(code))
        })
    }

    /// Takes the transaction back. Blocks its thread.
    ///
    /// **Errors**: the brokers do not answer.
    pub fn abort(&self) -> Result<()> {
        let aborted = self.producer.abort_transaction(self.timeout * 3);
        aborted.map_err(|error| self.failed("abort a transaction", error))
    }

    /// Commits the transaction. Blocks its thread.
    ///
    /// **Errors**: it is not known then whether it is committed.
    pub fn commit(&self) -> Result<()> {
        let committed = self.producer.commit_transaction(self.timeout * 3);
        committed.map_err(|error| self.failed("commit a transaction", error))
    }

    /// Sends the pieces of some output from a position on, in order, and waits until they are delivered.
    /// After `time_max` it begins no other burst.
    ///
    /// Records go in bursts, each when the one before is delivered. librdkafka sends nothing to a partition
    /// that has five records on their way, and as long as more wait there, one of its threads spins: two such
    /// threads kept the broker beside them from answering, so that a job did a third of the work. So a burst
    /// ends before a record that would wait, unless that leaves a partition idle for a round trip.
    ///
    /// **Errors**: the output cannot be read, or a record could not be delivered.
    pub async fn send_all(
        &self,
        output: &[Committable],
        from: OutputPosition,
        time_max: Duration,
        context: &CommitContext,
    ) -> Result<SentOutput> {
        let ends_at = context.clock.monotonic() + time_max;
        let mut memory = context.memory.reserve(PRODUCER_BYTES);
        let mut burst = Burst::new(QueueLimits::of_producer(memory.bytes()), self.request_bytes);
        let pieces = Vec::from_iter(output.iter().flat_map(|committable| &committable.pieces));
        let mut next = from;
        let mut sent_bytes = 0;
        while let Some(piece) = pieces.get(next.piece) {
            let records = piece.read().await?;
            let length = records.len();
            let sender = self.clone();
            let clock = Arc::clone(&context.clock);
            let has_time = move || clock.monotonic() < ends_at;
            let offset = next.offset;
            (burst, next.offset) =
                blocking(move || sender.send_in_bursts(&records, offset, burst, has_time)).await?;
            sent_bytes += next.offset - offset;
            if next.offset == length {
                next = OutputPosition { piece: next.piece + 1, offset: 0 };
            }
            let wanted = publisher_bytes(burst.loads.len());
            if memory.bytes() < *wanted.start() {
                memory = context.memory.reserve(wanted);
                burst.limits = QueueLimits::of_producer(memory.bytes());
            }
            context.control.advance()?;
            if context.clock.monotonic() >= ends_at {
                break;
            }
        }
        self.flush().await?;
        let muted = Duration::from_secs_f64(sent_bytes as f64 / QUOTA_MIN).min(time_max * 2);
        let sender = Sender { timeout: self.timeout + muted, ..self.clone() };
        Ok(SentOutput { rest: Some(next).filter(|rest| rest.piece < pieces.len()), sender })
    }

    /// Sends lists of records in as few bursts as the limits allow, and waits until they are delivered.
    /// Blocks its thread.
    ///
    /// **Errors**: a record could not be delivered.
    pub fn deliver(&self, lists: Vec<Vec<u8>>, limits: QueueLimits) -> Result<()> {
        let last = &self.producer.context().last_burst;
        let mut burst = last.lock().take().unwrap_or_else(|| Burst::new(limits, self.request_bytes));
        burst.limits = limits;
        for list in lists {
            (burst, _) = self.send_in_bursts(&Bytes::from(list), 0, burst, || true)?;
        }
        burst.clear();
        *last.lock() = Some(burst);
        self.wait_for_all()
    }

    /// Ends every wait for deliveries with an error.
    pub fn give_up(&self) {
        self.producer.context().failure.lock().get_or_insert(KafkaError::Canceled);
    }

    /// Goes on with a burst, and returns the last one, which is not waited for, with the offset of the first
    /// record that there was no time for. Blocks its thread.
    fn send_in_bursts(
        &self,
        records: &Bytes,
        mut sent: usize,
        mut burst: Burst,
        has_time: impl Fn() -> bool,
    ) -> Result<(Burst, usize)> {
        loop {
            sent = self.send_some(records, sent, |record| burst.takes(record))?;
            if sent == records.len() {
                return self.check().map(|()| (burst, sent));
            }
            self.wait_for_all()?;
            burst.clear();
            if !has_time() {
                return Ok((burst, sent));
            }
        }
    }

    /// Sends records in the form of `records`, from this offset on, as long as `takes` and the queue of the
    /// producer take them. Returns the offset of the first that is left.
    ///
    /// **Errors**: the producer refuses a record.
    fn send_some(
        &self,
        records: &Bytes,
        from: usize,
        takes: impl FnMut(OutputRecord<'_>) -> bool,
    ) -> Result<usize> {
        let was_empty = self.held_count() == 0;
        let (end, refusal) = produce::queue(self.producer.client(), &self.topic, (records, from), takes)?;
        let (what, code) = match refusal {
            Some(code @ Code::QueueFull) if was_empty && end == from => {
                ("queue a record that is larger than queue.buffering.max.kbytes".to_owned(), code)
            }
            None | Some(Code::QueueFull) => return Ok(end),
            Some(code) => (format!("write to '{}'", self.topic), code),
        };
        Err(failed(&what, KafkaError::MessageProduction(code)))
    }

    /// Records and events that librdkafka holds.
    pub fn held_count(&self) -> i32 {
        self.producer.in_flight_count()
    }

    /// Waits until everything is delivered. Blocks its thread.
    fn wait_for_all(&self) -> Result<()> {
        while self.held_count() > 0 {
            native::wait_for_deliveries(self.producer.client(), FAILURE_PAUSE);
            self.check()?;
        }
        produce::release(self.producer.client());
        self.check()
    }

    /// Waits until everything is delivered.
    ///
    /// **Errors**: a record could not be delivered.
    pub async fn flush(&self) -> Result<()> {
        let sender = self.clone();
        blocking(move || sender.wait_for_all()).await
    }

    /// Asks for the partitions of the topic, which the producer knows from then on. Blocks its thread.
    ///
    /// **Errors**: the brokers do not answer.
    pub fn metadata(&self) -> Result<Metadata> {
        let found = self.producer.client().fetch_metadata(Some(&self.topic), self.timeout);
        found.map_err(|error| self.failed(&format!("look for the topic '{}'", self.topic), error))
    }

    /// Has brokers that create topics do so, and waits some seconds for the topic. Unlike a consumer, a
    /// producer asks for that with each request for metadata.
    ///
    /// **Errors**: the brokers do not answer.
    pub async fn ask_to_create_topic(&self) -> Result<()> {
        let sender = self.clone();
        blocking(move || {
            for _ in 0..CREATION_TRIES {
                if sender.metadata()?.topics().iter().any(|topic| !topic.partitions().is_empty()) {
                    break;
                }
                sender.producer.poll(MISSING_PAUSE);
            }
            Ok(())
        })
        .await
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

    /// Looks at what the producer has reported.
    ///
    /// **Errors**: a record could not be delivered.
    pub fn check(&self) -> Result<()> {
        self.serve_events();
        let failure = self.producer.context().failure.lock().clone();
        failure.map_or(Ok(()), |error| Err(failed(&format!("write to '{}'", self.topic), error)))
    }

    /// An error of a blocking call, with the reason that a connection gave.
    fn failed(&self, what: &str, error: KafkaError) -> OperatorError {
        self.serve_events();
        self.producer.context().logged.failed(what, error)
    }

    fn serve_events(&self) {
        self.producer.context().logged.serve(self.producer.client(), || self.producer.poll(Duration::ZERO));
    }
}

/// Records that are on their way together.
#[derive(Debug)]
struct Burst {
    limits: QueueLimits,
    record_count: usize,
    bytes: usize,
    request_bytes: usize,
    /// Each partition that this burst or one before it has written to.
    loads: BTreeMap<i32, PartitionLoad>,
    /// A record waits in librdkafka, so the burst takes a second round trip anyway.
    has_waiting: bool,
}

/// What a burst sends to one partition.
#[derive(Debug, Default)]
struct PartitionLoad {
    record_count: usize,
    last_request_bytes: usize,
}

impl Burst {
    fn new(limits: QueueLimits, request_bytes: usize) -> Burst {
        Burst { limits, record_count: 0, bytes: 0, request_bytes, loads: BTreeMap::new(), has_waiting: false }
    }

    /// Begins the next one.
    fn clear(&mut self) {
        (self.record_count, self.bytes, self.has_waiting) = (0, 0, false);
        self.loads.values_mut().for_each(|load| *load = PartitionLoad::default());
    }

    /// Adds a record, unless the burst is full. The first may have any size.
    fn takes(&mut self, record: OutputRecord<'_>) -> bool {
        let bytes = record.size_bytes();
        self.bytes += bytes;
        self.record_count += 1;
        let load = self.loads.entry(record.partition).or_default();
        let is_full = load.last_request_bytes + bytes + FRAMING_BYTES + OVERHEAD_BYTES > self.request_bytes;
        let would_wait = is_full && load.record_count >= UNDER_WAY_MAX;
        load.record_count += 1;
        load.last_request_bytes = bytes + FRAMING_BYTES + if is_full { 0 } else { load.last_request_bytes };
        if would_wait && !self.has_waiting && self.loads.values().all(|load| load.record_count > 0) {
            return false;
        }
        self.has_waiting |= would_wait;
        let fits = self.record_count <= self.limits.record_count && self.bytes <= self.limits.bytes;
        fits || self.record_count == 1
    }
}

/// Runs calls of librdkafka, which block, on a thread for that.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| OperatorError::internal("a call to Kafka panicked").because(error))?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records in each of the first five bursts, when partitions take turns after so many records.
    fn bursts(request_bytes: usize, record_bytes: usize, partition_count: i32, run: i32) -> [usize; 5] {
        let mut burst = Burst::new(QueueLimits::of_producer(16 << 20), request_bytes);
        let value = vec![0; record_bytes];
        let to =
            |partition| OutputRecord { partition, time_ms: 1, key: None, value: Some(&value), headers: &[] };
        let mut records = (0..10_000).map(|number| to(number / run % partition_count)).peekable();
        std::array::from_fn(|_| {
            burst.clear();
            std::iter::from_fn(|| records.next_if(|record| burst.takes(*record))).count()
        })
    }

    #[test]
    fn burst_ends_before_a_record_that_would_wait() {
        let taken = [1, 3, 100].map(|count| bursts(REQUEST_BYTES, 100_000, count, 1));
        assert_eq!(taken, [[9; 5], [27; 5], [41; 5]]);
        assert_eq!(bursts(3_000_000, 100_000, 1, 1), [29; 5]);
    }

    #[test]
    fn large_records_share_a_round_trip() {
        assert_eq!([300_000, 600_000].map(|bytes| bursts(REQUEST_BYTES, bytes, 1, 1)), [[6; 5], [5; 5]]);
    }

    /// A copy of a topic has such runs.
    #[test]
    fn long_runs_to_several_partitions_share_a_round_trip() {
        assert_eq!(bursts(REQUEST_BYTES, 100_000, 4, 10), [9, 10, 41, 41, 41]);
    }
}
