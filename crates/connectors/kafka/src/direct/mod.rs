//! Fetches from the leaders of partitions without librdkafka, which makes an object of each record. `fetcher`
//! uses it while all goes well.
//!
//! It must not recover from anything, or judge a failure. At the first error of a connection, a partition or
//! a batch it gives up, and librdkafka goes on from the same positions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FetchRequest, MetadataRequest, MetadataResponse, TopicName};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use weir_core::{Clock, SplitIndex};

use crate::client::TIMEOUT;
use crate::fetched::{Collected, FETCH_BYTES, Message, PartitionStart, Wanted};

mod access;
mod batches;
mod broker;
mod choice;
mod coordinators;
mod sasl;
mod tls;

use access::Access;
use batches::{BatchReader, Batches, FetchPosition};
use broker::{AnswerBuffer, Broker};
pub use choice::{Attempts, DirectOptions};
pub use coordinators::{Coordinators, DisputedCoordinator, MarkerProducer};

/// Why librdkafka has to take over. It is only logged.
pub type Unserved = Box<dyn std::error::Error + Send + Sync>;

fn require(is_so: bool, otherwise: &'static str) -> Result<(), Unserved> {
    if is_so { Ok(()) } else { Err(otherwise.into()) }
}

fn require_no_error(code: i16) -> Result<(), Unserved> {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(format!("a broker says {error}").into()))
}

/// How a reader fetches.
#[derive(Clone, Debug)]
pub struct DirectSettings {
    /// From its properties.
    pub options: DirectOptions,
    /// Whether open and aborted transactions are read too.
    pub is_uncommitted_read: bool,
    /// Size of an answer, unless its first batch is larger.
    pub answer_bytes: usize,
    /// Records after which a fetch takes no further batch.
    pub batch_rows: usize,
    /// Longest wait for an answer to fill, in a dense stream.
    pub flush_interval: Duration,
}

/// The connections of a reader, and its positions.
pub struct Direct {
    settings: DirectSettings,
    access: Access,
    clock: Arc<dyn Clock>,
    partitions: Vec<Partition>,
    /// By the id of its topic and its number: the place in `partitions`.
    places: BTreeMap<(u128, i32), usize>,
    /// The one that has answered last is last.
    leaders: VecDeque<Leader>,
    /// What is left of the last answer, by the place of the partition.
    unread: VecDeque<(usize, Batches)>,
    buffer: AnswerBuffer,
    reader: BatchReader,
    /// Counts the times that a partition was read.
    turn: u64,
}

struct Partition {
    start: PartitionStart,
    /// Has the id of its topic, and no partitions.
    topic: FetchTopic,
    /// With it, a broker that no longer leads refuses to answer.
    leader_epoch: i32,
    /// It also passes records that only mark transactions.
    position: FetchPosition,
    /// Up to where it can be read, as far as its leader has told.
    readable_end: Option<i64>,
    /// When it was read last. An answer has room for few partitions, and those that are named first get it.
    turn: u64,
}

struct Leader {
    broker: Broker,
    places: Vec<usize>,
    /// When the request that is on its way counts as lost.
    deadline: Option<Duration>,
    had_records: bool,
    /// How long its quota delays the next request.
    throttled: Duration,
}

impl Partition {
    fn is_finished(&self) -> bool {
        self.start.end.is_some_and(|end| self.position.next >= end)
    }
}

impl Direct {
    /// Connects to the leaders of partitions.
    pub fn open<'p>(
        settings: &DirectSettings,
        starts: impl Iterator<Item = &'p PartitionStart> + Clone,
        clock: Arc<dyn Clock>,
    ) -> Result<Direct, Unserved> {
        let access = Access::new(&settings.options, Arc::clone(&clock))?;
        let topics = starts.clone().map(|start| &*start.topic).collect();
        let (metadata, asked) = metadata(&settings.options, &access, topics)?;
        let mut described = BTreeMap::new();
        for topic in &metadata.topics {
            require_no_error(topic.error_code)?;
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            described
                .extend(topic.partitions.iter().map(|of| ((name, of.partition_index), (topic.topic_id, of))));
        }
        let (mut partitions, mut places, mut led) =
            (Vec::new(), BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for start in starts {
            let (id, found) =
                described.get(&(&*start.topic, start.partition)).ok_or("a partition is unknown")?;
            let is_same =
                start.topic_id.as_ref().is_none_or(|known| *known == format!("{:032x}", id.as_u128()));
            require(is_same && !id.is_nil(), "a topic has another id, or none")?;
            require(found.leader_epoch >= start.epoch.max(0), "a leader is older than the position")?;
            let is_new = places.insert((id.as_u128(), start.partition), partitions.len()).is_none();
            require(is_new, "a partition is read twice")?;
            led.entry(found.leader_id).or_default().push(partitions.len());
            partitions.push(Partition {
                start: start.clone(),
                topic: FetchTopic::default().with_topic_id(*id),
                leader_epoch: found.leader_epoch,
                position: FetchPosition { next: start.next, epoch: start.epoch },
                readable_end: None,
                turn: 0,
            });
        }
        let mut asked = Some(asked);
        let connect = |(id, places)| -> Result<Leader, Unserved> {
            let found = metadata.brokers.iter().find(|broker| broker.node_id == id);
            let found = found.ok_or("a partition has no leader")?;
            let address = (found.host.to_string(), u16::try_from(found.port)?);
            let open = asked.take_if(|broker| broker.address == address);
            let broker = open.map_or_else(|| access.connect(&address), Ok)?;
            Ok(Leader { broker, places, deadline: None, had_records: false, throttled: Duration::ZERO })
        };
        Ok(Direct {
            leaders: led.into_iter().map(connect).collect::<Result<_, _>>()?,
            settings: settings.clone(),
            access,
            clock,
            partitions,
            places,
            unread: VecDeque::new(),
            buffer: AnswerBuffer::default(),
            reader: BatchReader::new(settings.options.checks_sums),
            turn: 0,
        })
    }

    /// Partitions that have records, or of which no broker has said that they have none.
    pub fn backlogged(&self) -> impl Iterator<Item = SplitIndex> {
        let has_records = |known: &&Partition| {
            !known.is_finished() && known.readable_end.is_none_or(|end| end > known.position.next)
        };
        self.partitions.iter().filter(has_records).map(|known| known.start.split)
    }

    /// Collects records of partitions that are not held, and waits so long for an answer if none is left.
    /// What it has collected before an error is right.
    pub fn fetch(
        &mut self,
        collected: &mut Collected,
        wanted: Wanted<'_>,
        (held, is_dense, wait): (&BTreeSet<SplitIndex>, bool, Duration),
    ) -> Result<(), Unserved> {
        // They are fetched again later, and take no memory until then.
        self.unread.retain(|(place, _)| !held.contains(&self.partitions[*place].start.split));
        if self.unread.is_empty() {
            self.ask(held, is_dense)?;
            self.receive(wait)?;
        }
        // Each partition becomes a batch of rows, so another one is begun only if there is room.
        while collected.bytes() < FETCH_BYTES / 2 && collected.count() < self.settings.batch_rows {
            let Some((place, mut batches)) = self.unread.pop_front() else { break };
            self.read(place, &mut batches, (collected, wanted))?;
            if batches.has_more() && !self.partitions[place].is_finished() {
                self.unread.push_front((place, batches));
                break;
            }
        }
        if self.unread.is_empty() { self.ask(held, is_dense) } else { Ok(()) }
    }

    /// Reads batches of a partition until the fetch is full.
    fn read(
        &mut self,
        place: usize,
        batches: &mut Batches,
        (collected, wanted): (&mut Collected, Wanted<'_>),
    ) -> Result<(), Unserved> {
        let known = &mut self.partitions[place];
        self.turn += 1;
        known.turn = self.turn;
        let (room, rows) = (FETCH_BYTES - collected.bytes(), self.settings.batch_rows - collected.count());
        let (run, end) = (collected.begin(&known.start, wanted), known.start.end.unwrap_or(i64::MAX));
        while batches.has_more() && !run.is_finished && run.bytes() < room && run.messages.len() < rows {
            let read = batches.read_next(&mut self.reader, &mut known.position, |record| {
                if record.offset() < end {
                    run.add(record, wanted);
                }
            });
            let name = &known.start;
            read.map_err(|error| format!("partition {} of '{}': {error}", name.partition, name.topic))?;
            (run.seen, run.is_finished) = (known.position.next.min(end), known.is_finished());
        }
        (known.start.next, known.start.epoch) = (run.next, run.epoch);
        Ok(())
    }

    /// Sends a request to each leader that has none. No partition may have unread batches.
    fn ask(&mut self, held: &BTreeSet<SplitIndex>, is_dense: bool) -> Result<(), Unserved> {
        let DirectSettings { options, flush_interval, .. } = &self.settings;
        for leader in self.leaders.iter_mut().filter(|leader| leader.deadline.is_none()) {
            leader.places.sort_by_key(|place| self.partitions[*place].turn);
            let mut topics: Vec<FetchTopic> = Vec::new();
            let partitions = leader.places.iter().map(|place| &self.partitions[*place]);
            for known in partitions.filter(|known| !known.is_finished() && !held.contains(&known.start.split))
            {
                let partition = FetchPartition::default()
                    .with_partition(known.start.partition)
                    .with_current_leader_epoch(known.leader_epoch)
                    .with_fetch_offset(known.position.next)
                    .with_last_fetched_epoch(known.position.epoch)
                    .with_partition_max_bytes(options.partition_bytes);
                match topics.last_mut().filter(|topic| topic.topic_id == known.topic.topic_id) {
                    Some(topic) => topic.partitions.push(partition),
                    None => topics.push(known.topic.clone().with_partitions(vec![partition])),
                }
            }
            if topics.is_empty() {
                continue;
            }
            // The broker gathers a dense stream, unless the user has said how.
            let (bytes_min, wait_ms) = match is_dense && leader.had_records && options.bytes_min == 1 {
                true => {
                    (FETCH_BYTES as i32 / 2, flush_interval.as_millis().min(options.wait_ms as u128) as i32)
                }
                false => (options.bytes_min, options.wait_ms),
            };
            let request = FetchRequest::default()
                .with_min_bytes(bytes_min)
                .with_max_wait_ms(wait_ms)
                .with_max_bytes(self.settings.answer_bytes as i32)
                .with_isolation_level(i8::from(!self.settings.is_uncommitted_read))
                .with_topics(topics);
            self.access.renew(&mut leader.broker)?;
            leader.broker.send(&request)?;
            let wait = Duration::from_millis(wait_ms.unsigned_abs().into()) + leader.throttled;
            leader.deadline = Some(self.clock.monotonic() + wait + TIMEOUT);
        }
        Ok(())
    }

    /// Reads the first answer that comes in time.
    fn receive(&mut self, wait: Duration) -> Result<(), Unserved> {
        let asked = self.leaders.iter().enumerate().filter(|(_, leader)| leader.deadline.is_some());
        let mut sockets: Vec<_> =
            asked.clone().map(|(_, leader)| PollFd::new(leader.broker.as_fd(), PollFlags::POLLIN)).collect();
        // Before the wait: a process that was frozen in it has not looked for answers since.
        let now = self.clock.monotonic();
        match poll(&mut sockets, PollTimeout::try_from(wait)?) {
            Err(Errno::EINTR) => return Ok(()),
            polled => _ = polled?,
        }
        let mut first = None;
        for ((at, leader), socket) in asked.zip(&sockets) {
            let has_answered = socket.any() != Some(false);
            require(has_answered || Some(now) < leader.deadline, "a broker does not answer")?;
            first = first.or(has_answered.then_some(at));
        }
        let Some(mut leader) = first.and_then(|at| self.leaders.remove(at)) else { return Ok(()) };
        let answer = leader.broker.receive::<FetchRequest>(&mut self.buffer)?;
        require_no_error(answer.error_code)?;
        for topic in answer.responses {
            for data in topic.partitions {
                let place = self.places.get(&(topic.topic_id.as_u128(), data.partition_index));
                let place = *place.ok_or("an answer has a partition that was not asked for")?;
                self.note(place, data).map_err(|error| {
                    let name = &self.partitions[place].start;
                    format!("partition {} of '{}': {error}", name.partition, name.topic)
                })?;
            }
        }
        (leader.deadline, leader.had_records) = (None, !self.unread.is_empty());
        leader.throttled = Duration::from_millis(answer.throttle_time_ms.max(0).unsigned_abs().into());
        self.leaders.push_back(leader);
        Ok(())
    }

    /// Takes what an answer has of one partition.
    fn note(&mut self, place: usize, data: PartitionData) -> Result<(), Unserved> {
        require_no_error(data.error_code)?;
        require(data.diverging_epoch.end_offset < 0, "it was cut off before the position")?;
        require(data.preferred_read_replica.0 < 0, "its leader refers to another replica")?;
        let (end, aborted) = match self.settings.is_uncommitted_read {
            true => (data.high_watermark, None),
            false => (data.last_stable_offset, data.aborted_transactions),
        };
        self.partitions[place].readable_end = Some(end);
        let Some(bytes) = data.records.filter(|bytes| !bytes.is_empty()) else { return Ok(()) };
        let aborted = aborted.into_iter().flatten().map(|of| (of.first_offset, of.producer_id.0));
        let batches = Batches::new(bytes, aborted.collect());
        if batches.has_more() {
            self.unread.push_back((place, batches));
        }
        // The first batch of an answer is whole, however large it is.
        require(!self.unread.is_empty(), "a batch is cut off")
    }
}

/// What the first broker that answers knows of some topics, and the connection to it.
fn metadata(
    options: &DirectOptions,
    access: &Access,
    topics: BTreeSet<&str>,
) -> Result<(MetadataResponse, Broker), Unserved> {
    let named =
        |name: &str| MetadataRequestTopic::default().with_name(Some(TopicName(name.to_owned().into())));
    let request = MetadataRequest::default()
        .with_topics(Some(topics.into_iter().map(named).collect()))
        .with_allow_auto_topic_creation(false);
    let mut answer = Err("there are no brokers".into());
    for name in &options.brokers {
        answer = access.connect(name).and_then(|mut broker| Ok((broker.ask(&request)?, broker)));
        if answer.is_ok() {
            break;
        }
    }
    answer
}

#[cfg(test)]
mod tests;
