//! What one fetch brings: messages by partition, with their values put together as the format wants them
//! (pure). `fetcher` collects them, and `reader` decodes them.

use std::collections::BTreeMap;

use rdkafka::error::RDKafkaErrorCode as Code;
use weir_core::SplitIndex;
use weir_formats::messages::{Framed, Framing, LENGTH_BYTES, frame};

use crate::arrays::ItemPlace;
use crate::headers::MessageHeaders;
use crate::key_columns::KeyColumns;
use crate::native::RawMessage;
use crate::source_settings::MetadataField;

/// A fetch ends with so many bytes of values: no more than the smallest reservation has for it.
pub const FETCH_BYTES: usize = 1 << 20;

/// A message, where its client has it.
pub trait Message<'m>: Copy {
    /// Its offset.
    fn offset(self) -> i64;
    /// The value; `None` for a tombstone.
    fn payload(self) -> Option<&'m [u8]>;
    /// The key, if it has one.
    fn key(self) -> Option<&'m [u8]>;
    /// Its headers, in order.
    fn headers(self) -> MessageHeaders;
    /// When it was produced. **Units**: milliseconds since 1970.
    fn timestamp_ms(self) -> Option<i64>;
    /// The epoch of the partition's leader when it was written; -1 where the broker does not say.
    fn leader_epoch(self) -> i32;
}

/// What is kept of each message.
#[derive(Clone, Copy)]
pub struct Wanted<'s> {
    /// What is wanted besides its value.
    pub metadata: &'s [MetadataField],
    /// How values are put together.
    pub framing: Framing,
    /// Only where keys give columns.
    pub keys: Option<&'s KeyColumns>,
}

/// Where a partition is read from.
#[derive(Clone, Debug, Default)]
pub struct PartitionStart {
    /// The split.
    pub split: SplitIndex,
    /// The topic.
    pub topic: String,
    /// The id that the topic had when the partition was found.
    pub topic_id: Option<String>,
    /// The partition.
    pub partition: i32,
    /// The next offset to read.
    pub next: i64,
    /// The leader epoch of the record before; -1 if it is not known.
    pub epoch: i32,
    /// As [`FetchedRun::seen`].
    pub seen: i64,
    /// The first offset not to read.
    pub end: Option<i64>,
}

impl PartitionStart {
    /// Moves behind a run, and tells it how far earlier clients have seen.
    pub fn pass(&mut self, run: &mut FetchedRun) {
        let seen = if run.messages.is_empty() { run.seen.max(self.seen) } else { run.seen };
        run.seen = self.end.filter(|_| run.is_finished).unwrap_or(seen);
        (self.next, self.epoch, self.seen) = (run.next, run.epoch, run.seen);
    }

    /// Goes on at an offset that was not reached by reading.
    pub fn jump_to(&mut self, offset: i64) {
        (self.next, self.epoch, self.seen) = (offset, -1, offset);
    }
}

/// Messages of one partition.
#[derive(Debug, Default)]
pub struct FetchedRun {
    /// The partition's split.
    pub split: SplitIndex,
    /// How the values are put together.
    pub framing: Framing,
    /// The values, each with a line end after it, or its length before it.
    pub lines: Vec<u8>,
    /// The messages, in order.
    pub messages: Vec<FetchedMessage>,
    /// The keys that give columns, put together as their format wants them.
    pub key_lines: Vec<u8>,
    /// For each of those: the number of its message, and where it begins, unless it is blank.
    pub key_starts: Vec<(usize, Option<usize>)>,
    /// Keys, if they are wanted as metadata; for each message.
    pub keys: Vec<Option<Vec<u8>>>,
    /// Headers, if they are wanted; for each message.
    pub headers: Vec<MessageHeaders>,
    /// Times of production; for each message. **Units**: milliseconds since 1970.
    pub times_ms: Vec<Option<i64>>,
    /// Values that are not in `lines` as they came, by the number of the message.
    pub originals: BTreeMap<usize, Vec<u8>>,
    /// The offset after the last message.
    pub next: i64,
    /// The leader epoch of the last message; -1 if it is not known.
    pub epoch: i32,
    /// Everything before this offset was fetched. Greater than `next` where records follow that only mark
    /// transactions. Nothing is fetched from here: the epoch of those records is not known.
    pub seen: i64,
    /// When the last message was produced. **Units**: milliseconds since 1970.
    pub time_ms: Option<i64>,
    /// The broker had no more records for now.
    pub is_at_end: bool,
    /// The partition has no more records to read.
    pub is_finished: bool,
}

/// A message of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchedMessage {
    /// Where its value begins in the lines.
    pub at: usize,
    /// Its offset.
    pub offset: i64,
    /// What its value is.
    pub kind: ValueKind,
}

impl FetchedMessage {
    /// Whether it has no value.
    pub fn is_tombstone(self) -> bool {
        self.kind == ValueKind::Tombstone
    }
}

/// Why a message of a run, or an item of its array, gives no row.
#[derive(Clone, Debug)]
pub struct RecordFault {
    /// Its number in the run.
    pub message: usize,
    /// Page in `docs/errors`.
    pub code: &'static str,
    /// What is wrong, for a person.
    pub reason: String,
    /// The item, unless the whole message is bad.
    pub item: Option<ItemPlace>,
}

impl RecordFault {
    /// The fault of a whole message.
    pub fn new(message: usize, code: &'static str, reason: impl Into<String>) -> RecordFault {
        RecordFault { message, code, reason: reason.into(), item: None }
    }
}

/// Which values give a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueKind {
    /// It is a record, or nobody knows yet.
    Line,
    /// It is JSON, and has nothing but white space.
    Bad,
    /// There is no value: the record only says that its key is gone.
    Tombstone,
}

/// An event that came instead of a message.
#[derive(Debug)]
pub struct PartitionError {
    /// Its code. Newer brokers have codes that librdkafka does not know.
    pub code: i32,
    /// The topic; empty where the event is of no partition.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// What librdkafka says.
    pub text: String,
}

/// The messages of one fetch, by partition.
#[derive(Debug, Default)]
pub struct Collected {
    /// The messages.
    pub runs: Vec<FetchedRun>,
    /// Events that came instead of some.
    pub errors: Vec<PartitionError>,
    /// Partitions with a damaged batch. librdkafka reads on behind it, or in the middle of it: nothing that
    /// follows counts.
    damaged: Vec<SplitIndex>,
    /// Topic and partition of the last message, and the place of its run: messages of a partition come
    /// together.
    last: Option<((usize, i32), usize)>,
    /// Empty lines for new runs.
    pub spare: Vec<Vec<u8>>,
}

impl Collected {
    /// Nothing yet. Its first runs get these empty lines.
    pub fn new(spare: Vec<Vec<u8>>) -> Collected {
        Collected { spare, ..Collected::default() }
    }

    /// The size of all values, and of the keys that give columns.
    pub fn bytes(&self) -> usize {
        self.runs.iter().map(FetchedRun::bytes).sum()
    }

    /// The number of messages.
    pub fn count(&self) -> usize {
        self.runs.iter().map(|run| run.messages.len()).sum()
    }

    /// Adds an empty run of a partition that has none.
    pub fn begin(&mut self, partition: &PartitionStart, wanted: Wanted<'_>) -> &mut FetchedRun {
        let at = self.runs.len();
        self.runs.push(FetchedRun {
            framing: wanted.framing,
            lines: self.spare.pop().unwrap_or_default(),
            is_finished: false,
            ..FetchedRun::ended(partition)
        });
        &mut self.runs[at]
    }

    /// Adds a message to the run of its partition. `places` remembers where partitions are in the list.
    pub fn take(
        &mut self,
        message: RawMessage<'_>,
        (partitions, places): (&[PartitionStart], &mut BTreeMap<(usize, i32), usize>),
        wanted: Wanted<'_>,
    ) {
        let error = message.error();
        let from = (message.topic_number(), message.partition());
        let run = match self.last.filter(|(last, _)| *last == from) {
            Some((_, run)) => run,
            None => {
                let place = places.get(&from).copied().or_else(|| {
                    let topic = message.topic();
                    let is_it = |known: &PartitionStart| known.partition == from.1 && known.topic == topic;
                    let place = partitions.iter().position(is_it)?;
                    places.insert(from, place);
                    Some(place)
                });
                let Some(place) = place else {
                    self.errors.extend(error.map(|code| PartitionError::of(code, message)));
                    return;
                };
                let partition = &partitions[place];
                let known = self.runs.iter().position(|run| run.split == partition.split);
                let run = known.unwrap_or_else(|| {
                    self.begin(partition, wanted);
                    self.runs.len() - 1
                });
                self.last = Some((from, run));
                run
            }
        };
        let run = &mut self.runs[run];
        let end = places.get(&from).and_then(|place| partitions[*place].end);
        match error {
            _ if self.damaged.contains(&run.split) => {}
            Some(code) if is_damage(code) => {
                self.damaged.push(run.split);
                // Records behind the end of a range do not matter.
                self.errors.extend((!run.is_finished).then(|| PartitionError::of(code, message)));
            }
            // The range may end in records that only mark transactions: no message has their offsets.
            Some(code) if code == Code::PartitionEOF as i32 => {
                (run.seen, run.is_at_end) = (run.seen.max(message.offset()), true);
                run.is_finished |= end.is_some_and(|end| message.offset() >= end)
            }
            Some(code) => self.errors.push(PartitionError::of(code, message)),
            None if run.is_finished || end.is_some_and(|end| message.offset() >= end) => {
                run.is_finished = true
            }
            None => {
                run.add(message, wanted);
                run.is_at_end = false;
                run.is_finished = end.is_some_and(|end| run.next >= end);
            }
        }
    }
}

/// Whether an error says that a batch cannot be read. One with an unknown version is "not implemented".
pub fn is_damage(code: i32) -> bool {
    let codes = [Code::BadCompression, Code::BadMessage, Code::InvalidMessage, Code::NotImplemented];
    codes.iter().any(|known| *known as i32 == code)
}

impl PartitionError {
    fn of(code: i32, message: RawMessage<'_>) -> PartitionError {
        PartitionError {
            code,
            topic: message.topic(),
            partition: message.partition(),
            text: message.error_text(),
        }
    }
}

impl FetchedRun {
    /// The end of a partition, without messages.
    pub fn ended(start: &PartitionStart) -> FetchedRun {
        FetchedRun {
            split: start.split,
            next: start.next,
            epoch: start.epoch,
            seen: start.next,
            is_finished: true,
            ..FetchedRun::default()
        }
    }

    /// The size of its values, and of the keys that give columns.
    pub fn bytes(&self) -> usize {
        self.lines.len() + self.key_lines.len()
    }

    /// Adds the next message of its partition.
    #[inline]
    pub fn add<'m>(&mut self, message: impl Message<'m>, Wanted { metadata, keys, .. }: Wanted<'_>) {
        let (at, value) = (self.lines.len(), message.payload());
        if let Some(keys) = keys.filter(|keys| keys.reads_key(value))
            && let Some(key) = message.key()
        {
            let start = self.key_lines.len();
            let is_record = frame(key, keys.format.framing(), &mut self.key_lines) != Framed::Refused;
            self.key_starts.push((self.messages.len(), is_record.then_some(start)));
        }
        let kind = value.map_or(ValueKind::Tombstone, |value| self.add_value(value));
        self.messages.push(FetchedMessage { at, offset: message.offset(), kind });
        (self.next, self.epoch) = (message.offset() + 1, message.leader_epoch());
        (self.seen, self.time_ms) = (self.next, message.timestamp_ms());
        if metadata.contains(&MetadataField::Key) {
            self.keys.push(message.key().map(<[u8]>::to_vec));
        }
        if metadata.iter().any(MetadataField::is_of_headers) {
            self.headers.push(message.headers());
        }
        self.times_ms.push(self.time_ms);
    }

    fn add_value(&mut self, value: &[u8]) -> ValueKind {
        let framed = frame(value, self.framing, &mut self.lines);
        if framed != Framed::AsItCame {
            self.originals.insert(self.messages.len(), value.to_vec());
        }
        if framed == Framed::Refused { ValueKind::Bad } else { ValueKind::Line }
    }

    /// Where the value of a message is in the lines, with its line end or its length.
    pub fn place(&self, number: usize) -> std::ops::Range<usize> {
        self.messages[number].at..self.messages.get(number + 1).map_or(self.lines.len(), |next| next.at)
    }

    /// An item of the value of a message as it came, or else the whole value.
    pub fn original(&self, number: usize, item: Option<&ItemPlace>) -> &[u8] {
        let value = self.value(number);
        item.map_or(value, |item| &value[item.clone()])
    }

    /// The value of a message as it came.
    pub fn value(&self, number: usize) -> &[u8] {
        if let Some(original) = self.originals.get(&number) {
            return original;
        }
        let value = &self.lines[self.place(number)];
        match self.framing {
            Framing::Lengths => value.get(LENGTH_BYTES..).unwrap_or_default(),
            Framing::Lines => value.strip_suffix(b"\n").unwrap_or_default(),
        }
    }
}
