//! Fetches the messages of the partitions of one subtask. `reader` runs it on threads that may block, one
//! fetch ahead. The values of a partition are put together as the decoders read them.
//!
//! All partitions are fetched by `direct`, or all by librdkafka. Each change between the two is like a
//! restore: a new client goes on from the positions of what was handed out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_connector_api::{OperatorError, Reservation, Result};
use weir_core::{Clock, SplitIndex};
use weir_formats::messages::Framing;

use crate::client::{Connection, EndsElsewhere, Logged, REFUSED, TIMEOUT, failed, with_secrets};
use crate::density::Density;
use crate::direct::{Attempts, Direct, DirectOptions, DirectSettings, Unserved};
use crate::fetched::{Collected, FETCH_BYTES, FetchedRun, PartitionError, PartitionStart, Wanted, is_damage};
use crate::key_columns::KeyColumns;
use crate::memory::QueueLimits;
use crate::native::{self, MessageQueue};
use crate::reports::{CurrentConsumer, DEBUG_CONTEXT, ReportingConsumer};
use crate::source_settings::{MetadataField, SourceSettings};
use crate::topic_ids::{MissingIds, SKIP, TopicIds, is_replaced, loss, stop_for};
use crate::turns::Turns;

/// Records are gone that were not read.
pub const LOST: &str = "kafka-offsets-lost";
/// Records of a partition are damaged.
const DAMAGED: &str = "kafka-damaged";
/// So often a damaged record is fetched again.
const DAMAGED_MAX: u32 = 5;
/// Longest wait for the ids of topics.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the first message.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// Messages that are taken from librdkafka at a time: few enough to stay in the cache until they are freed.
const CHUNK_MESSAGES: usize = 256;
/// So long a partition that goes on waits for the request of silent ones on its broker.
const BROKER_WAIT_MS: i32 = 100;
/// The property that also limits a decompressed batch of zstd.
const RECEIVE_MAX: &str = "receive.message.max.bytes";
/// librdkafka triples its buffer while that stays within the limit, so this is room for 100 MiB.
const RECEIVE_BYTES: u64 = 300 << 20;

/// Changes that the reader wants before the next fetch.
#[derive(Debug, Default)]
pub struct FetchChanges {
    /// Partitions to read as well.
    pub added: Vec<PartitionStart>,
    /// Partitions that wait, if that has changed.
    pub held: Option<BTreeSet<SplitIndex>>,
    /// Offsets to commit for the consumer group, by split.
    pub committed: Vec<(SplitIndex, i64)>,
    /// Lines that were decoded, to be filled again.
    spare: Vec<Vec<u8>>,
}

impl FetchChanges {
    /// Gives the memory of decoded lines to the next fetch, which would otherwise grow its own step by step,
    /// in pages that the system has to clear. Most fetches of a busy source have one or two runs.
    pub fn give_back(&mut self, mut lines: Vec<u8>) {
        if self.spare.len() < 2 && lines.capacity() <= 4 * FETCH_BYTES {
            lines.clear();
            self.spare.push(lines);
        }
    }
}

/// Reads the assigned partitions.
pub struct Fetcher {
    client: ClientSettings,
    queue: MessageQueue<Logged>,
    /// The client of `queue`.
    consumer: Arc<CurrentConsumer>,
    /// While it is there, the client has no partitions, and only asks and commits.
    direct: Option<Direct>,
    /// `None` where only librdkafka serves the connection.
    direct_settings: Option<DirectSettings>,
    attempts: Attempts,
    partitions: Vec<PartitionStart>,
    /// By the number of its topic and its own: the place in `partitions`.
    places: BTreeMap<(usize, i32), usize>,
    held: BTreeSet<SplitIndex>,
    turns: Turns,
    /// Those that are held, or rest.
    paused: BTreeSet<SplitIndex>,
    finished: BTreeSet<SplitIndex>,
    metadata: Vec<MetadataField>,
    framing: Framing,
    key_columns: Option<KeyColumns>,
    skips_lost_records: bool,
    /// Whether the user was told that the group is refused.
    is_group_refused: bool,
    batch_rows: usize,
    flush_interval: Duration,
    density: Density,
    clock: Arc<dyn Clock>,
    missing: MissingIds,
    /// Partitions that are not read until a broker has told the ids of their topics.
    waiting: Vec<PartitionStart>,
    /// The offset of a damaged record, and how often it was met.
    damaged: BTreeMap<(String, i32), (i64, u32)>,
    /// Lines that the last fetch did not need: fetches of one and of two runs take turns.
    spare: Option<Vec<u8>>,
    _memory: Reservation,
}

/// How a source is read.
pub struct FetchOptions {
    /// Most messages of one fetch.
    pub batch_rows: usize,
    /// Longest wait for a fetch of a dense stream to fill.
    pub flush_interval: Duration,
    /// What the client and the fetched messages may hold.
    pub memory: Reservation,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// What a client of librdkafka is made of.
struct ClientSettings {
    connection: Connection,
    group: Option<String>,
    is_uncommitted_read: bool,
    limits: QueueLimits,
}

impl ClientSettings {
    fn open(&self) -> Result<MessageQueue<Logged>> {
        let isolation = if self.is_uncommitted_read { "read_uncommitted" } else { "read_committed" };
        let ([records, kilobytes], wait_ms) = (self.limits.as_properties(), BROKER_WAIT_MS.to_string());
        let given = |name: &str| self.connection.properties.get(name);
        let fetch_bytes = given("fetch.max.bytes").map(|bytes| with_secrets(bytes)).transpose()?;
        let fetch_bytes: u32 = fetch_bytes.and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
        // librdkafka demands this margin.
        let receive_bytes = RECEIVE_BYTES.max(u64::from(fetch_bytes) + 512).to_string();
        let defaults = [
            (RECEIVE_MAX, receive_bytes.as_str()),
            // A reader that is faster than the network would otherwise wait for a second.
            ("fetch.queue.backoff.ms", "2"),
            ("fetch.wait.max.ms", wait_ms.as_str()),
            ("check.crcs", "true"),
            ("queued.min.messages", records.as_str()),
            ("queued.max.messages.kbytes", kilobytes.as_str()),
        ];
        let owned = [
            // Never looked up, and committed only for people and tools.
            ("group.id", self.group.as_deref().unwrap_or("weir")),
            ("enable.auto.commit", "false"),
            ("enable.auto.offset.store", "false"),
            ("auto.offset.reset", "error"),
            ("enable.partition.eof", "true"),
            ("isolation.level", isolation),
            ("debug", DEBUG_CONTEXT),
        ];
        self.connection.check_names()?;
        let queue = MessageQueue::new(self.connection.consumer(&defaults, &owned)?, CHUNK_MESSAGES);
        let mut queue = queue.ok_or_else(|| OperatorError::internal("a consumer has no queue"))?;
        // The first debug lines are among the messages, and would be printed once their level counts.
        queue.fetch(CHUNK_MESSAGES, Duration::ZERO, |_| {});
        Ok(queue)
    }
}

impl Fetcher {
    /// Connects, and assigns no partition yet.
    ///
    /// **Errors**: a secret is missing, or librdkafka refuses a property.
    pub fn new(settings: &SourceSettings, options: FetchOptions) -> Result<Fetcher> {
        let limits = QueueLimits::of_reader(options.memory.bytes());
        let client = ClientSettings {
            connection: settings.connection.clone(),
            group: settings.group.clone().filter(|_| settings.commits_offsets),
            is_uncommitted_read: settings.is_uncommitted_read,
            limits,
        };
        let direct_settings =
            DirectOptions::of(&settings.connection, BROKER_WAIT_MS).map(|known| DirectSettings {
                is_uncommitted_read: settings.is_uncommitted_read,
                // Whole shares, or the partition that is named last would always get the small rest.
                answer_bytes: (limits.bytes.min(known.answer_bytes_max) / FETCH_BYTES).max(1) * FETCH_BYTES,
                options: known,
                batch_rows: options.batch_rows,
                flush_interval: options.flush_interval,
            });
        let queue = client.open()?;
        Ok(Fetcher {
            consumer: Arc::new(Mutex::new(ReportingConsumer::new(queue.consumer()))),
            queue,
            client,
            direct: None,
            direct_settings,
            attempts: Attempts::default(),
            partitions: Vec::new(),
            places: BTreeMap::new(),
            held: BTreeSet::new(),
            turns: Turns::default(),
            paused: BTreeSet::new(),
            finished: BTreeSet::new(),
            metadata: settings.fetched_metadata(),
            framing: settings.format.framing(),
            key_columns: settings.keys.clone(),
            skips_lost_records: settings.skips_lost_records,
            is_group_refused: false,
            batch_rows: options.batch_rows,
            flush_interval: options.flush_interval,
            density: Density::default(),
            clock: options.clock,
            missing: MissingIds::default(),
            waiting: Vec::new(),
            damaged: BTreeMap::new(),
            spare: None,
            _memory: options.memory,
        })
    }

    /// The client.
    pub fn consumer(&self) -> &Arc<CurrentConsumer> {
        &self.consumer
    }

    /// Whether it fetches without librdkafka now.
    #[cfg(test)]
    pub fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// Whether librdkafka has never had to stand in.
    #[cfg(test)]
    pub fn was_always_direct(&self) -> bool {
        self.is_direct() && self.attempts.is_due(Duration::ZERO)
    }

    /// Carries out what the reader wants, then fetches: nothing, or messages of some partitions.
    ///
    /// **Errors**: `kafka-offsets-lost`, `kafka-topic`, `kafka-damaged`, `kafka-refused`. A broker that is
    /// away is none.
    pub fn fetch(&mut self, mut changes: FetchChanges) -> Result<Vec<FetchedRun>> {
        changes.spare.extend(self.spare.take());
        let mut collected = Collected::new(std::mem::take(&mut changes.spare));
        self.apply(changes)?;
        self.check_connections()?;
        let ended = self.check_topics()?;
        if !ended.is_empty() {
            return Ok(ended);
        }
        let served = self.collect(&mut collected);
        if self.has_met_another_topic() {
            self.start_over()?;
            return Ok(Vec::new());
        }
        self.density.on_fetched(collected.count(), self.clock.monotonic());
        let Collected { mut runs, errors, spare, .. } = collected;
        self.spare = spare.into_iter().max_by_key(Vec::capacity).filter(|_| self.density.is_dense());
        for run in &mut runs {
            if let Some(partition) = self.partitions.iter_mut().find(|known| known.split == run.split) {
                partition.pass(run);
            }
        }
        let finished: BTreeSet<SplitIndex> =
            runs.iter().filter(|run| run.is_finished).map(|run| run.split).collect();
        self.pause(&finished);
        self.finished.extend(finished);
        errors.into_iter().try_for_each(|error| self.handle(error))?;
        match served {
            Err(reason) => self.leave_direct(&reason)?,
            Ok(()) if self.direct.is_some() => {}
            Ok(()) if self.attempts.is_due(self.clock.monotonic()) && self.enter_direct() => {
                self.renew_client()?
            }
            Ok(()) => self.take_turns(&runs)?,
        }
        Ok(runs)
    }

    /// Connects to the leaders of all partitions that have not ended. `None` if there is nothing to try.
    fn open_direct(&self) -> Option<Result<Direct, Unserved>> {
        let open = self.partitions.iter().filter(|known| !self.finished.contains(&known.split));
        let settings = self.direct_settings.as_ref().filter(|_| open.clone().next().is_some())?;
        Some(Direct::open(settings, open, Arc::clone(&self.clock)))
    }

    /// Tries to fetch directly. Returns whether it does.
    fn enter_direct(&mut self) -> bool {
        match self.open_direct() {
            Some(Ok(direct)) => self.direct = Some(direct),
            Some(Err(reason)) => self.note_unserved(&reason),
            None => {}
        }
        self.direct.is_some()
    }

    fn note_unserved(&mut self, reason: &Unserved) {
        tracing::info!("librdkafka fetches for a while, which takes more CPU: {reason}");
        self.attempts.on_failure(self.clock.monotonic());
    }

    /// Hands the partitions to librdkafka, which recovers or reports. The next fetch assigns them.
    fn leave_direct(&mut self, reason: &Unserved) -> Result<()> {
        self.note_unserved(reason);
        self.start_over()
    }

    /// Drops what was fetched. All partitions wait until the ids of their topics are confirmed.
    fn start_over(&mut self) -> Result<()> {
        self.direct = None;
        let open = self.partitions.extract_if(.., |known| !self.finished.contains(&known.split));
        self.waiting.extend(open);
        self.renew_client()
    }

    /// Forgets what the client has fetched. Only a new one checks positions reliably: see `assign`.
    fn renew_client(&mut self) -> Result<()> {
        let old = std::mem::replace(&mut self.queue, self.client.open()?);
        *self.consumer.lock() = ReportingConsumer::new(self.queue.consumer());
        drop(EndsElsewhere::new(old));
        (self.places, self.turns, self.paused) = (BTreeMap::new(), Turns::default(), self.held.clone());
        Ok(())
    }

    /// Partitions whose records wait for their turn or for the brokers, so that their silence says nothing.
    pub fn backlogged(&self) -> impl Iterator<Item = SplitIndex> {
        let direct =
            self.direct.iter().flat_map(Direct::backlogged).filter(|split| !self.held.contains(split));
        direct.chain(self.turns.backlogged()).chain(self.waiting.iter().map(|start| start.split))
    }

    fn take_turns(&mut self, runs: &[FetchedRun]) -> Result<()> {
        let (client, now) = (self.queue.consumer().client(), self.clock.monotonic());
        let wanted = self.partitions.iter();
        let wanted =
            wanted.filter(|known| !self.held.contains(&known.split) && !self.finished.contains(&known.split));
        let ends =
            wanted.map(|known| (known.split, native::known_end(client, &known.topic, known.partition)));
        self.turns.on_fetched(runs, now, ends);
        self.pause_and_resume()
    }

    /// Pauses the partitions that are held or rest, and lets the others go on.
    fn pause_and_resume(&mut self) -> Result<()> {
        let paused: BTreeSet<SplitIndex> = self.held.union(self.turns.resting()).copied().collect();
        // A finished partition would meet its end again.
        let released = self.paused.difference(&paused).filter(|split| !self.finished.contains(split));
        let released: BTreeSet<SplitIndex> = released.copied().collect();
        self.pause(&paused.difference(&self.paused).copied().collect());
        if !released.is_empty() && self.direct.is_none() {
            let resumed = self.queue.consumer().resume(&self.listed(&released));
            resumed.map_err(|error| failed("go on reading partitions", error))?;
        }
        self.paused = paused;
        Ok(())
    }

    /// Takes messages until the fetch is full, or no more come in time.
    fn collect(&mut self, collected: &mut Collected) -> Result<(), Unserved> {
        let Fetcher { queue, partitions, places, .. } = self;
        let wanted =
            Wanted { metadata: &self.metadata, framing: self.framing, keys: self.key_columns.as_ref() };
        let mut take = |collected: &mut Collected, count, wait| {
            queue.fetch(count, wait, |message| collected.take(message, (partitions, &mut *places), wanted))
        };
        if let Some(direct) = &mut self.direct {
            // Errors of the consumer group.
            take(collected, CHUNK_MESSAGES, Duration::ZERO);
            return direct.fetch(collected, wanted, (&self.held, self.density.is_dense(), FIRST_WAIT));
        }
        // librdkafka waits until all have come that are asked for, so the first message is awaited alone.
        let mut count = take(collected, 1, FIRST_WAIT);
        let patience = if self.density.is_dense() { self.flush_interval } else { Duration::ZERO };
        let until = self.clock.monotonic() + patience;
        while (1..self.batch_rows).contains(&count) && collected.bytes() < FETCH_BYTES {
            let asked = (self.batch_rows - count).min(CHUNK_MESSAGES);
            let came = take(collected, asked, until.saturating_sub(self.clock.monotonic()));
            count += came;
            if came < asked {
                break;
            }
        }
        Ok(())
    }

    fn apply(&mut self, changes: FetchChanges) -> Result<()> {
        // A commit on its way would delay the start of the partitions that wait: see `assign`.
        if !changes.committed.is_empty() && self.client.group.is_some() && self.waiting.is_empty() {
            self.commit(&changes.committed);
        }
        if let Some(held) = changes.held {
            self.held = held;
            self.pause_and_resume()?;
        }
        self.waiting.extend(changes.added);
        Ok(())
    }

    /// Begins to read the partitions that wait.
    fn start_waiting(&mut self) -> Result<()> {
        let added = std::mem::take(&mut self.waiting);
        let splits: BTreeSet<SplitIndex> = added.iter().map(|start| start.split).collect();
        let may_enter = self.partitions.is_empty() && self.attempts.is_due(self.clock.monotonic());
        self.partitions.extend(added);
        if self.direct.is_none() {
            return if may_enter && self.enter_direct() { Ok(()) } else { self.assign(&splits) };
        }
        // The new partitions may have other leaders.
        match self.open_direct().transpose() {
            Ok(direct) => self.direct = direct,
            Err(reason) => self.leave_direct(&reason)?,
        }
        Ok(())
    }

    /// Shows the progress in the consumer group.
    fn commit(&self, offsets: &[(SplitIndex, i64)]) {
        let mut list = TopicPartitionList::new();
        for (split, next) in offsets {
            if let Some(known) = self.partitions.iter().find(|known| known.split == *split) {
                // An offset that cannot be shown does no harm.
                let _ = list.add_partition_offset(&known.topic, known.partition, Offset::Offset(*next));
            }
        }
        if let Err(error) = self.queue.consumer().commit(&list, CommitMode::Async) {
            tracing::warn!("offsets are not committed for the consumer group: {error}");
        }
    }

    /// Stops fetching for some partitions. What was fetched of them and not taken is fetched again later.
    fn pause(&self, splits: &BTreeSet<SplitIndex>) {
        if !splits.is_empty()
            && self.direct.is_none()
            && let Err(error) = self.queue.consumer().pause(&self.listed(splits))
        {
            // Then they fill the memory of the client up to its limit.
            tracing::warn!("partitions cannot be paused: {error}");
        }
    }

    fn listed(&self, splits: &BTreeSet<SplitIndex>) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for known in self.partitions.iter().filter(|known| splits.contains(&known.split)) {
            list.add_partition(&known.topic, known.partition);
        }
        list
    }

    /// Begins to read some partitions, each from its next offset. The others go on.
    fn assign(&mut self, splits: &BTreeSet<SplitIndex>) -> Result<()> {
        let (mut list, mut epochs) = (TopicPartitionList::new(), Vec::new());
        for known in self.partitions.iter().filter(|known| splits.contains(&known.split)) {
            let offset = Offset::Offset(known.next);
            let added = list.add_partition_offset(&known.topic, known.partition, offset);
            added.map_err(|error| failed("read a partition", error))?;
            epochs.push(known.epoch);
        }
        native::set_leader_epochs(&list, &epochs);
        let assigned = self.queue.consumer().incremental_assign(&list);
        assigned.map_err(|error| failed("read the partitions", error))?;
        // Of an assigned position librdkafka checks the epoch only if it has not heard of the leader yet.
        if epochs.iter().any(|epoch| *epoch >= 0) {
            let unchecked = |error| failed("check the positions in the partitions", error);
            let sought = self.queue.consumer().seek_partitions(list, TIMEOUT).map_err(unchecked)?;
            // Positions with epochs are the first that a client is assigned, so no commit or stop delays
            // their start: one that is not being fetched has failed already, and its report is in the queue.
            let mut errors = sought.elements().into_iter().filter_map(|answer| answer.error().err());
            if let Some(error) = errors.find(|error| error.rdkafka_error_code() != Some(Code::State)) {
                return Err(unchecked(error));
            }
        }
        self.pause(&self.paused.intersection(splits).copied().collect());
        Ok(())
    }

    /// Errors of connections. librdkafka tries again by itself, but a wrong password or certificate stays
    /// wrong: a job once ran on without rows and without an error.
    fn check_connections(&mut self) -> Result<()> {
        let errors = std::mem::take(&mut self.consumer.lock().errors);
        for (code, text) in errors {
            let is_one_of = |codes: &[Code]| codes.iter().any(|known| *known as i32 == code);
            // Other errors of TLS come from brokers that end in the middle of a handshake.
            let is_untrusted = is_one_of(&[Code::SSL]) && text.contains("certificate verify failed");
            if is_untrusted || is_one_of(&[Code::Authentication, Code::SaslAuthenticationFailed]) {
                return Err(OperatorError::external(
                    REFUSED,
                    format!("the brokers refuse to be read: {text}"),
                ));
            }
            tracing::warn!("Kafka: {text}");
        }
        Ok(())
    }

    /// An event that came instead of a message.
    fn handle(&mut self, event: PartitionError) -> Result<()> {
        let PartitionError { code, topic, partition, text } = event;
        let place = format!("partition {partition} of '{topic}'");
        let is_one_of = |codes: &[Code]| codes.iter().any(|known| *known as i32 == code);
        if is_one_of(&[Code::AutoOffsetReset, Code::OffsetOutOfRange, Code::LogTruncation]) {
            return self.records_lost((&topic, partition), &text);
        }
        if is_one_of(&[Code::GroupAuthorizationFailed]) {
            // librdkafka looks for the coordinator also of the group that only stands in for none.
            if let Some(group) = &self.client.group
                && !std::mem::replace(&mut self.is_group_refused, true)
            {
                tracing::warn!("the right READ on the group '{group}' is missing, so it shows no offsets");
            }
            return Ok(());
        }
        if is_one_of(&[Code::TopicAuthorizationFailed]) {
            return Err(OperatorError::external(REFUSED, format!("{place} cannot be read: {text}")));
        }
        if is_one_of(&[Code::UnknownTopic, Code::UnknownPartition, Code::UnknownTopicOrPartition]) {
            // It may be unknown for a moment only, while brokers start. `check_topics` finds out.
            self.missing.suspect();
        }
        tracing::warn!("{place} cannot be read now: {text}");
        let is_it = |known: &&mut PartitionStart| (&known.topic, known.partition) == (&topic, partition);
        let Some(known) = self.partitions.iter_mut().find(is_it).filter(|_| is_damage(code)) else {
            return Ok(());
        };
        let (split, next) = (known.split, known.next);
        let (at, times) = self.damaged.entry((topic, partition)).or_insert((next, 0));
        (*at, *times) = if *at == next { (next, *times + 1) } else { (next, 1) };
        if *times >= DAMAGED_MAX {
            return Err(unreadable(&place, next, &text).permanent());
        }
        // The network may have done it.
        known.epoch = -1;
        self.read_again(split)
    }

    /// Drops what was fetched of a partition, and reads it from its next offset.
    fn read_again(&mut self, split: SplitIndex) -> Result<()> {
        let splits = BTreeSet::from([split]);
        let removed = self.queue.consumer().incremental_unassign(&self.listed(&splits));
        removed.map_err(|error| failed("read a partition from another offset", error))?;
        self.assign(&splits)
    }

    /// The next record of a partition is not there any more.
    fn records_lost(&mut self, (topic, partition): (&str, i32), text: &str) -> Result<()> {
        let bounds = self.queue.consumer().fetch_watermarks(topic, partition, TIMEOUT);
        let (low, high) = bounds.map_err(|error| failed("ask for the offsets of a partition", error))?;
        // A topic that was created again lacks the offset too, as long as it is shorter than the old one.
        let of_topic = || self.partitions.iter().filter(|known| known.topic == topic);
        let ids = self.topic_ids(of_topic());
        let ids = ids.map_err(|error| failed("ask for the id of a topic", KafkaError::AdminOp(error)))?;
        if of_topic().any(|known| is_replaced(known, &ids)) {
            return self.start_over();
        }
        let known =
            self.partitions.iter_mut().find(|known| (&*known.topic, known.partition) == (topic, partition));
        let Some(known) = known else { return Ok(()) };
        let (split, next) = (known.split, known.next);
        // Only ends of transactions and aborted records are gone, and an earlier client has passed them.
        if next < low && low <= known.seen {
            (known.next, known.epoch) = (low, -1);
            return self.read_again(split);
        }
        let (cut, unread) = (cut_at(text).unwrap_or(high).min(high), known.seen.max(next));
        let what = match () {
            () if next < low => format!("records {unread} to {} were deleted before they were read", low - 1),
            () if next > cut => format!("records {cut} to {} were read, and cut off since", next - 1),
            () => format!("the records before {next} are others than those that were read ({text})"),
        };
        let message = format!("partition {partition} of '{topic}': {what}");
        if !self.skips_lost_records {
            let message = format!("{message}; set {SKIP} to go on without them");
            return Err(OperatorError::external(LOST, message).permanent());
        }
        let goes_on = next.min(cut).max(low);
        tracing::error!("{message}; the job goes on at {goes_on}");
        known.jump_to(goes_on);
        self.read_again(split)
    }

    fn topic_ids<'p>(&self, of: impl Iterator<Item = &'p PartitionStart>) -> Result<TopicIds, Code> {
        let topics: BTreeSet<&str> =
            of.filter(|start| start.topic_id.is_some()).map(|start| start.topic.as_str()).collect();
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let topics: Vec<&str> = topics.into_iter().collect();
        native::topic_ids(self.queue.consumer().client(), &topics, CHECK_TIMEOUT)
    }

    /// Whether what was just collected may be of a topic that has replaced one of ours.
    fn has_met_another_topic(&self) -> bool {
        let mut consumer = self.consumer.lock();
        consumer.gather();
        let ids = std::mem::take(&mut consumer.ids);
        self.partitions.iter().any(|known| is_replaced(known, &ids) && !self.finished.contains(&known.split))
    }

    /// Compares the ids of the topics with those that they had when their partitions were found, and starts
    /// the partitions that wait. Returns the end of those whose topic is gone, if lost records are skipped.
    fn check_topics(&mut self) -> Result<Vec<FetchedRun>> {
        // Direct fetches name topics by their ids.
        if self.waiting.is_empty() && (self.direct.is_some() || !self.missing.is_due(self.clock.monotonic()))
        {
            return Ok(Vec::new());
        }
        let open = self.partitions.iter().filter(|known| !self.finished.contains(&known.split));
        let all: Vec<PartitionStart> = open.chain(&self.waiting).cloned().collect();
        let Ok(found) = self.topic_ids(all.iter()).inspect_err(|error| self.on_unanswered(*error)) else {
            return Ok(Vec::new());
        };
        let gone = self.missing.on_answer(&all, &found, self.clock.monotonic());
        let is_gone = |known: &PartitionStart| known.topic_id.as_ref().is_some_and(|id| gone.contains(id));
        let Some(lost) = all.iter().find(|known| is_gone(known) || is_replaced(known, &found)) else {
            if !self.waiting.is_empty() {
                self.start_waiting()?;
            }
            return Ok(Vec::new());
        };
        let loss = loss(lost, &all, &found);
        if !self.skips_lost_records {
            return Err(stop_for(&loss));
        }
        if all.len() > self.waiting.len() {
            self.start_over()?;
        }
        // The other id may be an older one, from a broker that lags.
        if !is_gone(lost) {
            return Ok(Vec::new());
        }
        tracing::error!("{loss}; the job goes on without it");
        let ended = self.waiting.extract_if(.., |known| known.topic_id == lost.topic_id);
        Ok(ended.map(|known| FetchedRun::ended(&known)).collect())
    }

    /// The brokers have not told the ids.
    fn on_unanswered(&mut self, error: Code) {
        self.missing.postpone(self.clock.monotonic());
        if let Some(first) = self.waiting.first() {
            tracing::warn!("the brokers cannot be asked for their topics yet: {error}");
            // librdkafka asks the broker that was named as controller, which can be a dead one. A client
            // without partitions would hear of another only after minutes.
            let _ = self.queue.consumer().fetch_metadata(Some(&first.topic), CHECK_TIMEOUT);
        }
    }
}

/// The error for a batch that fails each time. Brokers take only zstd (codec 4) that they can decompress.
fn unreadable(place: &str, offset: i64, text: &str) -> OperatorError {
    if !text.contains("Decompression (codec 0x4)") {
        return OperatorError::external(DAMAGED, format!("{place} is damaged at offset {offset}: {text}"));
    }
    let message = format!(
        "{place} has a batch at offset {offset} that seems too large to decompress ({text}): set the \
         property {RECEIVE_MAX} to three times its decompressed size; the default is {RECEIVE_BYTES}"
    );
    OperatorError::external(REFUSED, message)
}

/// Where a partition was cut off, if it was. librdkafka tells it only in the text of its error.
fn cut_at(text: &str) -> Option<i64> {
    let (_, rest) = text.split_once("broker end offset is ")?;
    rest.split(' ').next()?.parse().ok().filter(|offset| *offset >= 0)
}

#[cfg(test)]
mod tests {
    use weir_connector_api::checked;
    use weir_connector_api::{MemoryBudget, SystemClock};
    use weir_testkit::KafkaBroker;

    use super::*;
    use crate::memory::READER_BYTES;
    use crate::tests::{by_library, source, tokio_run};

    /// librdkafka reports a lost position once, and fetches the partition no more. A pause purges its queue,
    /// but only up to a mark that it has put at the head. Otherwise the loss would never be told.
    #[test]
    fn d7_report_of_lost_records_outlasts_a_pause() {
        let broker = KafkaBroker::start();
        tokio_run(async {
            broker.create_topic("in", 1).await;
            broker.produce("in", &[(0, "k", Some("{}")); 10]);
            broker.delete_records("in", 0, 5).await;
            let settings = checked(&source(&broker, "in", &[by_library()]), SourceSettings::read);
            let (clock, split) = (Arc::new(SystemClock::default()), SplitIndex(0));
            let memory = MemoryBudget::unlimited().reserve(READER_BYTES);
            let options = FetchOptions { batch_rows: 100, flush_interval: Duration::ZERO, memory, clock };
            let mut fetcher = Fetcher::new(&settings.expect("they are right"), options).expect("a client");
            let topic = "in".to_owned();
            let start = PartitionStart { split, topic, next: 2, ..PartitionStart::default() };
            fetcher.waiting.push(start);
            fetcher.start_waiting().expect("assigns");
            // A partition that has been stopped refuses a seek.
            while fetcher.queue.consumer().seek("in", 0, Offset::Offset(2), TIMEOUT).is_ok() {
                fetcher.clock.sleep(Duration::from_millis(200)).await;
            }
            for held in [[split].into(), BTreeSet::new()] {
                fetcher.apply(FetchChanges { held: Some(held), ..FetchChanges::default() }).expect("obeys");
            }
            let error = (0..50).find_map(|_| fetcher.fetch(FetchChanges::default()).err());
            assert_eq!(error.map(|error| error.code), Some(LOST));

            // A topic that was created again and is still short has no such offset either.
            fetcher.partitions[0].topic_id = Some("of the topic before".to_owned());
            fetcher.records_lost(("in", 0), "out of range").expect("it starts over");
            let error = (0..50).find_map(|_| fetcher.fetch(FetchChanges::default()).err()).expect("it stops");
            assert!(error.code == "kafka-topic" && error.message.contains("created again"), "{error}");
        });
    }
}
