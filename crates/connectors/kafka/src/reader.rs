//! Decodes what `fetcher` brings, and keeps the position in each partition. Runs in the task.
//!
//! ```text
//! offsets    7   8   9x  10 | 11 ...     a run; 9 is bad and is emitted first
//! position   ^                           emitted: 9x         =>  offset 7, emitted 9
//!                             ^          emitted: 7, 8, 10   =>  offset 11
//! ```
//! What was emitted as bad is known by its offset. A job that goes on with another schema judges the
//! records anew, and would otherwise lose those that have become bad. The rows of one record are emitted
//! together, so a position is never within an array, but it names the bad items too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use arrow_array::{
    ArrayRef, Int8Array, Int32Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use arrow_select::filter::filter_record_batch;
use async_trait::async_trait;
use tokio::task::JoinHandle;
use weir_connector_api::equal_items::EqualItems;
use weir_connector_api::{
    BadRecord, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition, Stall,
};
use weir_core::{
    ArrivalTimes, Batch, ChangeKind, CheckpointId, Provenance, ProvenanceBuilder, SourceRecord, SplitIndex,
    Value,
};
use weir_formats::{BadText, Decode, DecodePosition};

use crate::arrays::{self, ArrayRows, EmittedItems, ItemPlace};
use crate::change_events::{self, Deletions, Tombstones};
use crate::fetched::{FetchedRun, PartitionStart, RecordFault, ValueKind};
use crate::fetcher::{FetchChanges, FetchOptions, Fetcher, LOST};
use crate::headers;
use crate::key_columns::{DecodedKeys, KeyDecoder, MessageRows};
use crate::lag::{LagWatch, ReadPartition};
use crate::landmarks::{self, Landmark, Landmarks};
use crate::memory::READER_BYTES;
use crate::migrate;
use crate::partitions::PartitionSplit;
use crate::source_settings::{MetadataField, SourceSettings};

/// Code of values that are no single record.
const BAD_VALUE: &str = "bad-record-kafka";

/// After an error the client ends on the thread of the fetch: that can take long.
type Fetching = JoinHandle<Result<(Fetcher, Vec<FetchedRun>)>>;

/// Reads the partitions of one subtask.
pub struct KafkaReader {
    settings: SourceSettings,
    context: ReaderContext,
    decoder: Box<dyn Decode>,
    /// Only where keys give columns.
    keys: Option<KeyDecoder>,
    /// Only where a tombstone follows each deletion.
    tombstones: Option<Tombstones>,
    /// On while the decoder waits for a schema; names the partitions that wait for their turn.
    stall: Stall,
    /// `None` while it fetches.
    fetcher: Option<Fetcher>,
    fetching: Option<Fetching>,
    changes: FetchChanges,
    /// What was fetched and not decoded yet.
    runs: VecDeque<FetchedRun>,
    open: Option<OpenRun>,
    ready: VecDeque<PendingEvent>,
    held: BTreeSet<SplitIndex>,
    partitions: BTreeMap<SplitIndex, PartitionProgress>,
    lag: LagWatch,
}

/// A run that is decoded in part.
struct OpenRun {
    run: FetchedRun,
    deletions: Deletions,
    /// The position before it.
    known: PartitionProgress,
    keys: Option<DecodedKeys>,
    at: DecodePosition,
    /// The first message that is not decoded.
    first: usize,
    has_rows: bool,
    deleted_key: Option<u64>,
}

/// The position in a partition after what was emitted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct PartitionProgress {
    name: Arc<str>,
    partition: i32,
    next: i64,
    epoch: i32,
    /// As [`FetchedRun::seen`]. Retention may pass `next` up to here, and nothing is lost.
    seen: i64,
    /// Offsets from `next` on whose records were emitted as bad.
    emitted_bad: BTreeSet<i64>,
    /// The same for single items of arrays.
    emitted_items: EmittedItems,
    /// If the last record was a deletion that a tombstone follows: the hash of its key.
    deleted_key: Option<u64>,
    landmarks: Landmarks,
    is_finished: bool,
    /// It is finished only for this round of a rebuild.
    has_more: bool,
    /// In the rounds of a rebuild: as [`crate::round::Round::deadline_ms`].
    deadline_ms: Option<i64>,
}

/// An event to emit, with the position after it.
enum PendingEvent {
    Bad {
        split: SplitIndex,
        /// Each with its item, unless it is a whole record.
        bad: Vec<(BadRecord, Option<ItemPlace>)>,
    },
    Rows {
        split: SplitIndex,
        rows: RecordBatch,
        provenance: Option<Provenance>,
        arrival_times: ArrivalTimes,
    },
    /// Everything of a run before this offset was emitted.
    Advanced {
        split: SplitIndex,
        next: i64,
        epoch: i32,
        deleted_key: Option<u64>,
    },
    /// A whole run was emitted: everything before this offset is read.
    Read {
        split: SplitIndex,
        seen: i64,
        time_ms: Option<i64>,
        landmark: Option<Landmark>,
    },
    Finished(SplitIndex),
}

impl PendingEvent {
    /// Whether it is the next position of a partition.
    fn advances(&self, split: SplitIndex) -> bool {
        matches!(self, Self::Advanced { split: of, .. } | Self::Read { split: of, .. } if *of == split)
    }
}

impl KafkaReader {
    /// Connects. Blocks its thread.
    ///
    /// **Errors**: those of [`Fetcher::new`]; internal ones.
    pub fn open(settings: SourceSettings, context: ReaderContext) -> Result<KafkaReader> {
        let options = FetchOptions {
            batch_rows: context.batch_rows.max(1) * 2,
            flush_interval: context.flush_interval,
            memory: context.memory.reserve(READER_BYTES),
            clock: Arc::clone(&context.clock),
        };
        let fetcher = Fetcher::new(&settings, options)?;
        let mut decoder = settings.decoder(&context)?;
        if settings.keys.as_ref().is_some_and(|keys| keys.is_upsert) {
            // Such a record is the one row of its key: compaction keeps no other.
            decoder.refuse_arrays();
        }
        let stall = decoder.stall();
        let lag = LagWatch::start(fetcher.consumer(), &context, stall.clone());
        let mut reader = KafkaReader {
            stall,
            decoder,
            keys: settings.keys.as_ref().map(|keys| KeyDecoder::new(keys, &context)).transpose()?,
            tombstones: Tombstones::new(&settings, &context)?,
            fetcher: Some(fetcher),
            lag,
            settings,
            fetching: None,
            changes: FetchChanges::default(),
            runs: VecDeque::new(),
            open: None,
            ready: VecDeque::new(),
            held: BTreeSet::new(),
            partitions: BTreeMap::new(),
            context,
        };
        let splits = std::mem::take(&mut reader.context.splits);
        splits.iter().try_for_each(|split| reader.add(split))?;
        // Until a broker says that a partition has no records.
        reader.stall.set_backlogged(reader.partitions.keys().copied());
        Ok(reader)
    }

    fn add(&mut self, split: &Split) -> Result<()> {
        let described = PartitionSplit::of_value(&split.description)?;
        let bound = self.settings.round.as_ref().map(|round| round.bound_of(&described));
        let PartitionSplit { topic, topic_id, partition, start, end, schema_versions } = described.clone();
        let has_more = bound.is_some() && bound != end;
        let end = bound.or(end);
        if !self.settings.takes(&topic) {
            tracing::info!("'{topic}' is read in the place of a topic of this source: its state has it");
        }
        self.keys.iter_mut().for_each(|keys| keys.decoder.set_schema_versions(schema_versions.clone()));
        self.decoder.set_schema_versions(schema_versions);
        let progress = PartitionProgress {
            name: topic.as_str().into(),
            partition,
            next: start,
            epoch: -1,
            seen: start,
            has_more,
            ..PartitionProgress::default()
        };
        let mut progress = match &split.position {
            Some(position) => progress.restored(position)?,
            None => progress,
        };
        let (round, now_ms) = (self.settings.round.as_ref(), self.context.clock.wall_unix_us() / 1000);
        progress.deadline_ms =
            round.and_then(|round| round.deadline_ms(&described, now_ms, progress.deadline_ms));
        let PartitionProgress { next, epoch, seen, .. } = progress;
        self.partitions.insert(split.index, progress);
        let watched = ReadPartition {
            topic: topic.clone(),
            partition,
            next: seen,
            end,
            time_ms: None,
            caught_up_ms: None,
        };
        self.lag.add(split.index, watched);
        if end.is_some_and(|end| next >= end) || bound.is_some_and(|bound| seen >= bound) {
            self.ready.push_back(PendingEvent::Finished(split.index));
        } else {
            let split = split.index;
            self.changes.added.push(PartitionStart {
                split,
                topic,
                topic_id,
                partition,
                next,
                epoch,
                seen,
                end,
            });
        }
        Ok(())
    }

    /// Waits for the next fetch, and starts another one.
    async fn fetch(&mut self) -> Result<()> {
        if let Some(fetcher) = self.fetcher.take() {
            self.fetching = Some(begin(fetcher, std::mem::take(&mut self.changes)));
        }
        let Some(fetching) = &mut self.fetching else { return Err(lost("a fetch has ended")) };
        let joined = fetching.await;
        self.fetching = None;
        let (fetcher, runs) = joined.map_err(|error| lost("a fetch panicked").because(error))??;
        self.runs.extend(runs);
        self.stall.set_backlogged(fetcher.backlogged().chain(self.runs.iter().map(|run| run.split)));
        // What is held back waits here, so that little is fetched of it.
        self.fetching = Some(begin(fetcher, std::mem::take(&mut self.changes)));
        Ok(())
    }

    /// The next run of a partition that is not held back. It is taken when the decoder has all that it needs:
    /// a call that is dropped before leaves it here.
    async fn next_run(&mut self) -> Result<Option<(FetchedRun, Deletions)>> {
        let Some(at) = self.runs.iter().position(|run| !self.held.contains(&run.split)) else {
            return Ok(None);
        };
        self.decoder.prepare(&self.runs[at].lines).await?;
        if let Some(keys) = &mut self.keys {
            // Its own stall is one that nobody watches.
            self.stall.set(true);
            keys.decoder.prepare(&self.runs[at].key_lines).await?;
            self.stall.set(false);
        }
        let mut deletions = Deletions::default();
        if let Some(tombstones) = &mut self.tombstones {
            let run = &self.runs[at];
            let deleted_key = self.partitions.get(&run.split).and_then(|known| known.deleted_key);
            let lone = change_events::lone_tombstones(self.decoder.as_mut(), run, deleted_key)?;
            deletions = tombstones.deletions(run, lone, &self.stall).await?;
        }
        Ok(self.runs.remove(at).map(|run| (run, deletions)))
    }

    fn open_run(&mut self, run: FetchedRun, deletions: Deletions) -> Result<OpenRun> {
        let Some(known) = self.partitions.get(&run.split).cloned() else {
            return Err(OperatorError::internal(format!("split {} was fetched and is not ours", run.split)));
        };
        if known
            .deadline_ms
            .is_some_and(|deadline_ms| self.context.clock.wall_unix_us() / 1000 >= deadline_ms)
        {
            return Err(slower_than_compaction(&known));
        }
        let keys = self.keys.as_mut().map(|keys| keys.decode(&run)).transpose()?;
        let (at, deleted_key) = (DecodePosition::default(), known.deleted_key);
        Ok(OpenRun { run, deletions, known, keys, at, first: 0, has_rows: false, deleted_key })
    }

    /// Decodes the next batch of a run.
    fn decode_part(&mut self, open: &mut OpenRun) -> Result<()> {
        let (run, split, first, at) = (&open.run, open.run.split, open.first, &mut open.at);
        let (mut bad, mut row_counts, rows_max) = (Vec::new(), None, self.context.batch_rows.max(1));
        if self.settings.format.has_changes() {
            let decoder = self.decoder.as_mut();
            row_counts = Some(change_events::decode(decoder, (run, first), at, rows_max, &mut bad)?);
        } else {
            self.decoder.decode(&run.lines, at, rows_max, &mut bad)?;
        }
        let arrays = ArrayRows::new(run, self.decoder.arrays());
        let is_last = at.at >= run.lines.len();
        let end = run.messages.partition_point(|message| message.at < at.at);
        let end = if is_last { run.messages.len() } else { end };
        let rows = if self.decoder.rows() > 0 { Some(self.decoder.take()?) } else { None };
        let next = run.messages.get(end).map_or(run.next, |message| message.offset);
        let part = RunPart { run, known: &open.known, messages: first..end, arrays };
        let (mut faults, lines) = part.judge(bad);
        let rows = match (&open.keys, row_counts) {
            (Some(keys), _) => keys.join((run, first..end), (rows, lines), &mut faults)?,
            (None, Some(counts)) => open.deletions.join(first..end, (rows, lines), &counts, &mut faults)?,
            (None, None) => (rows, lines),
        };
        if self.tombstones.is_some() {
            open.deleted_key = change_events::deleted_key(self.decoder.as_mut(), run, end - 1)?;
        }
        let bad = part.new_bad_records(faults);
        if !bad.is_empty() {
            self.ready.push_back(PendingEvent::Bad { split, bad });
        }
        let provenance = self.context.notes_provenance.then(|| part.provenance(&rows.1));
        let (rows, lines) = part.new_rows(rows)?;
        if let Some(rows) = rows {
            let rows = part.with_metadata(rows, (&self.settings, &lines))?;
            let arrival_times = part.arrival_times(&lines);
            self.ready.push_back(PendingEvent::Rows { split, rows, provenance, arrival_times });
            open.has_rows = true;
        }
        let deleted_key = open.deleted_key;
        self.ready.push_back(PendingEvent::Advanced { split, next, epoch: run.epoch, deleted_key });
        open.first = end;
        Ok(())
    }

    /// Decodes one batch of a run, and keeps the rest for later: the size of batches may change meanwhile.
    fn decode(&mut self, mut open: OpenRun) -> Result<()> {
        if open.first < open.run.messages.len() {
            self.decode_part(&mut open)?;
        }
        if let Some(unread) = open.run.messages.get(open.first) {
            // A run can last for minutes before a slow function.
            self.lag.read(open.run.split, unread.offset, None);
            self.open = Some(open);
            return Ok(());
        }
        let OpenRun { run, has_rows, deleted_key, .. } = open;
        let split = run.split;
        if !has_rows && !run.messages.is_empty() {
            // Of rows the task knows by itself.
            self.stall.heard(split);
        }
        self.ready.push_back(PendingEvent::Advanced { split, next: run.next, epoch: run.epoch, deleted_key });
        let landmark = Landmark::of_run(&run);
        self.ready.push_back(PendingEvent::Read { split, seen: run.seen, time_ms: run.time_ms, landmark });
        if run.is_finished {
            self.ready.push_back(PendingEvent::Finished(split));
        }
        self.changes.give_back(run.lines);
        Ok(())
    }

    /// Emits an event, and updates the position of its partition.
    fn give(&mut self, event: PendingEvent) -> Option<SourceEvent> {
        match event {
            PendingEvent::Bad { split, bad } => {
                let partition = self.partitions.get_mut(&split)?;
                for (bad, item) in &bad {
                    match item {
                        Some(item) => partition.emitted_items.0.extend(bad.position.zip(Some(item.start))),
                        None => partition.emitted_bad.extend(bad.position),
                    }
                }
                self.advance_with(split);
                Some(SourceEvent::Bad(bad.into_iter().map(|(bad, _)| bad).collect()))
            }
            PendingEvent::Rows { split, rows, provenance, arrival_times } => {
                self.advance_with(split);
                let batch = Batch::of_split(rows, split, self.context.clock.wall_unix_us());
                Some(SourceEvent::Batch(Batch { provenance, ..batch }.with_arrival_times(arrival_times)))
            }
            PendingEvent::Advanced { split, next, epoch, deleted_key } => {
                let partition = self.partitions.get_mut(&split)?;
                (partition.next, partition.epoch, partition.deleted_key) = (next, epoch, deleted_key);
                partition.seen = next;
                partition.emitted_bad.retain(|offset| *offset >= next);
                partition.emitted_items.0.retain(|(offset, _)| *offset >= next);
                None
            }
            PendingEvent::Read { split, seen, time_ms, landmark } => {
                self.lag.read(split, seen, time_ms);
                let partition = self.partitions.get_mut(&split)?;
                partition.seen = seen;
                partition.landmarks.push(landmark?);
                None
            }
            PendingEvent::Finished(split) => {
                self.lag.finished(split);
                self.partitions.get_mut(&split)?.is_finished = true;
                Some(SourceEvent::SplitFinished(split))
            }
        }
    }

    /// The last event of a part and the position after it belong together: no checkpoint comes in between.
    fn advance_with(&mut self, split: SplitIndex) {
        while let Some(advanced) = self.ready.pop_front_if(|event| event.advances(split)) {
            self.give(advanced);
        }
    }
}

fn begin(mut fetcher: Fetcher, changes: FetchChanges) -> Fetching {
    let span = tracing::Span::current();
    tokio::task::spawn_blocking(move || {
        let fetched = span.in_scope(|| fetcher.fetch(changes))?;
        Ok((fetcher, fetched))
    })
}

fn slower_than_compaction(PartitionProgress { name, partition, .. }: &PartitionProgress) -> OperatorError {
    let message = format!(
        "the rebuild has been reading partition {partition} of '{name}' for longer than the topic's \
         delete.retention.ms, so it could miss a tombstone and keep a deleted row: raise that setting above \
         the time that the whole rebuild takes, and order it again"
    );
    OperatorError::external(LOST, message).permanent()
}

fn lost(what: &str) -> OperatorError {
    OperatorError::internal(format!("{what}: the partitions cannot be read on"))
}

/// The offset that a consumer group gets for a position: it is behind the ends of transactions.
pub fn group_offset(position: &Value) -> Option<i64> {
    PartitionProgress::default().restored(position).ok().map(|progress| progress.seen)
}

/// The position of a reader that has just emitted this record.
pub fn position_after(landmark: Landmark) -> Value {
    let (next, landmarks) = (landmark.offset + 1, Landmarks(vec![landmark]));
    PartitionProgress { next, epoch: -1, seen: next, landmarks, ..PartitionProgress::default() }.to_value()
}

impl PartitionProgress {
    /// Encodes it for a checkpoint.
    fn to_value(&self) -> Value {
        let emitted = self.emitted_bad.iter().map(|offset| Value::Text(offset.to_string()));
        let fields = [
            ("next", Value::Text(self.next.to_string())),
            ("epoch", Value::Integer(self.epoch.into())),
            ("seen", Value::Text(self.seen.to_string())),
            ("emitted_bad", Value::List(emitted.collect())),
            (landmarks::FIELD, self.landmarks.to_value()),
        ];
        let deleted = self.deleted_key.map(|hash| ("deleted_key", Value::Text(hash.to_string())));
        let deadline = self.deadline_ms.map(|time_ms| ("deadline_ms", Value::Text(time_ms.to_string())));
        let items = self.emitted_items.to_value().map(|items| (arrays::FIELD, items));
        let fields = fields.into_iter().chain(deleted).chain(deadline).chain(items);
        Value::Map(fields.map(|(name, value)| (name.to_owned(), value)).collect())
    }

    fn restored(self, stored: &Value) -> Result<PartitionProgress> {
        let position = migrate::position(stored.clone());
        let read = || {
            let map = position.as_map()?;
            let number = |name: &str| map.get(name)?.as_text()?.parse::<i64>().ok();
            let Some(Value::Integer(epoch)) = map.get("epoch") else { return None };
            let Some(Value::List(emitted)) = map.get("emitted_bad") else { return None };
            let emitted_bad = emitted.iter().map(|offset| offset.as_text()?.parse().ok());
            Some(PartitionProgress {
                next: number("next")?,
                epoch: i32::try_from(*epoch).ok()?,
                seen: number("seen")?,
                emitted_bad: emitted_bad.collect::<Option<_>>()?,
                emitted_items: EmittedItems::of_position(map)?,
                deleted_key: map.get("deleted_key").and_then(|hash| hash.as_text()?.parse().ok()),
                landmarks: Landmarks::of_position(&position),
                deadline_ms: number("deadline_ms"),
                ..self
            })
        };
        read().ok_or_else(|| {
            OperatorError::internal(format!("not a position in a partition of Kafka: {stored}"))
        })
    }
}

/// Messages of a run that were decoded together.
struct RunPart<'r> {
    run: &'r FetchedRun,
    known: &'r PartitionProgress,
    messages: std::ops::Range<usize>,
    arrays: ArrayRows,
}

impl RunPart<'_> {
    /// The values and items that are bad, and for each row the number of its message.
    fn judge(&self, bad: Vec<BadText>) -> (Vec<RecordFault>, Vec<usize>) {
        let (mut faults, mut lines) = (Vec::new(), Vec::new());
        let mut texts = bad.into_iter().peekable();
        for number in self.messages.clone() {
            let message = self.run.messages[number];
            match (message.kind, self.arrays.row_count(number)) {
                (ValueKind::Tombstone, _) => {}
                (ValueKind::Bad, _) => faults.push(RecordFault::new(number, BAD_VALUE, "the value is empty")),
                (ValueKind::Line, None) => match texts.next_if(|text| text.position.at == message.at) {
                    Some(text) => faults.push(RecordFault::new(number, text.code, text.message)),
                    None => lines.push(number),
                },
                (ValueKind::Line, Some(row_count)) => {
                    lines.extend(std::iter::repeat_n(number, row_count));
                    while let Some(text) = texts.next_if(|text| text.position.at < self.run.place(number).end)
                    {
                        let start = text.position.at - message.at;
                        let item = Some(start..start + text.len);
                        faults
                            .push(RecordFault { item, ..RecordFault::new(number, text.code, text.message) });
                    }
                }
            }
        }
        (faults, lines)
    }

    /// Whether a message, or this item of it, was emitted as bad before the job was restored.
    fn was_bad(&self, number: usize, item: Option<&ItemPlace>) -> bool {
        let offset = self.run.messages[number].offset;
        self.known.emitted_bad.contains(&offset) || self.known.emitted_items.has(offset, item)
    }

    /// The bad records that were not emitted before, in their order.
    fn new_bad_records(&self, mut faults: Vec<RecordFault>) -> Vec<(BadRecord, Option<ItemPlace>)> {
        faults.retain(|fault| !self.was_bad(fault.message, fault.item.as_ref()));
        faults.sort_by_key(|fault| (fault.message, fault.item.is_some()));
        // The letter of an array with a bad key has all its items.
        faults.dedup_by(|later, first| later.message == first.message && first.item.is_none());
        let record = |RecordFault { message: number, code, reason, item }| {
            let message = self.run.messages[number];
            let original = || BadRecord::original_text(self.run.original(number, item.as_ref()));
            let bad = BadRecord {
                code,
                message: reason,
                source: Some(self.source()),
                position: Some(message.offset),
                original: (!message.is_tombstone()).then(original),
                refused: None,
            };
            (bad, item)
        };
        faults.into_iter().map(record).collect()
    }

    /// The partition, as dead letters name it.
    fn source(&self) -> String {
        format!("{}[{}]", self.known.name, self.known.partition)
    }

    /// The messages with these numbers, or their items, as the provenance of the [`RunPart::new_rows`].
    fn provenance(&self, lines: &[usize]) -> Provenance {
        let start =
            |number: usize| self.run.messages.get(number).map_or(self.run.lines.len(), |next| next.at);
        let bytes = start(self.messages.end) - start(self.messages.start);
        let (mut records, source) = (ProvenanceBuilder::with_capacity(lines.len(), bytes), self.source());
        let rows = lines.iter().zip(self.arrays.items(lines));
        let mut items = EqualItems::default();
        for (number, item) in rows.filter(|(number, item)| !self.was_bad(**number, *item)) {
            let message = self.run.messages[*number];
            let original = Some(self.run.original(*number, item));
            let record = SourceRecord { source: &source, position: message.offset, original };
            match message.is_tombstone() {
                // A replay would give it an empty value.
                true => records.push(None),
                false => items.push(&mut records, record, item.map_or(0, |item| item.start)),
            }
        }
        records.finish()
    }

    /// The timestamps of the messages with these numbers.
    fn arrival_times(&self, lines: &[usize]) -> ArrivalTimes {
        let time_us = |line: &usize| {
            self.run.times_ms[*line].map_or(ArrivalTimes::UNKNOWN, |time_ms| time_ms.saturating_mul(1000))
        };
        ArrivalTimes::Each(lines.iter().map(time_us).collect())
    }

    /// The rows without those of records that were emitted as bad before, and were readable this time.
    fn new_rows(&self, (rows, lines): MessageRows) -> Result<MessageRows> {
        let Some(rows) = rows else { return Ok((None, lines)) };
        if self.known.emitted_bad.is_empty() && self.known.emitted_items.0.is_empty() {
            return Ok((Some(rows), lines));
        }
        let items = lines.iter().zip(self.arrays.items(&lines));
        let are_new: Vec<bool> = items.map(|(number, item)| !self.was_bad(*number, item)).collect();
        let lines =
            lines.iter().zip(&are_new).filter(|(_, is_new)| **is_new).map(|(line, _)| *line).collect();
        let rows = filter_record_batch(&rows, &are_new.into())?;
        Ok(((rows.num_rows() > 0).then_some(rows), lines))
    }

    /// Adds the columns that the setting `metadata` names, and that of the changes of upserts.
    fn with_metadata(
        &self,
        rows: RecordBatch,
        (settings, lines): (&SourceSettings, &[usize]),
    ) -> Result<RecordBatch> {
        let is_upsert = settings.keys.as_ref().is_some_and(|keys| keys.is_upsert);
        if settings.metadata.is_empty() && !is_upsert {
            return Ok(rows);
        }
        let count = lines.len();
        let headers = || lines.iter().map(|line| &self.run.headers[*line]);
        let column = |field: &MetadataField| -> Result<ArrayRef> {
            Ok(match field {
                MetadataField::Headers => headers::all(headers())?,
                MetadataField::Header(name) => headers::one(headers(), name),
                MetadataField::Envelope(field) => {
                    field.column(lines.iter().map(|line| &self.run.lines[self.run.place(*line)]))?
                }
                MetadataField::Topic => {
                    Arc::new(StringArray::from_iter_values(std::iter::repeat_n(&*self.known.name, count)))
                }
                MetadataField::Partition => Arc::new(Int32Array::from(vec![self.known.partition; count])),
                MetadataField::Offset => {
                    let offsets = lines.iter().map(|line| self.run.messages[*line].offset);
                    Arc::new(Int64Array::from_iter_values(offsets))
                }
                MetadataField::Timestamp => {
                    let times = lines.iter().map(|line| Some(self.run.times_ms[*line]?.saturating_mul(1000)));
                    Arc::new(times.collect::<TimestampMicrosecondArray>().with_timezone("UTC"))
                }
                MetadataField::Key => {
                    let key = |line: &usize| self.run.keys[*line].as_deref().map(BadRecord::original_text);
                    Arc::new(lines.iter().map(key).collect::<StringArray>())
                }
            })
        };
        let metadata = settings.metadata.iter().map(column);
        let kind = |line: &usize| match self.run.messages[*line].is_tombstone() {
            true => ChangeKind::Delete as i8,
            false => ChangeKind::Insert as i8,
        };
        let changes =
            is_upsert.then(|| Arc::new(Int8Array::from_iter_values(lines.iter().map(kind))) as ArrayRef);
        let columns =
            rows.columns().iter().cloned().chain(changes).map(Ok).chain(metadata).collect::<Result<_>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&settings.schema), columns)?)
    }
}

#[async_trait]
impl SourceReader for KafkaReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            while let Some(event) = self.ready.pop_front() {
                if let Some(event) = self.give(event) {
                    return Ok(event);
                }
            }
            if let Some(open) = self.open.take() {
                self.decode(open)?;
                continue;
            }
            let is_read = || self.partitions.values().all(|known| known.is_finished);
            if self.settings.round.is_some() && is_read() {
                return std::future::pending().await;
            }
            if self.settings.end.is_some() && is_read() {
                return Ok(SourceEvent::EndOfInput);
            }
            match self.next_run().await? {
                Some((run, deletions)) => self.open = Some(self.open_run(run, deletions)?),
                None => self.fetch().await?,
            }
        }
    }

    fn limit_batch_rows(&mut self, rows: usize) {
        if self.settings.end.is_none() {
            self.context.batch_rows = rows;
        }
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |(split, known): (&SplitIndex, &PartitionProgress)| SplitPosition {
            split: *split,
            position: Some(known.to_value()),
            is_finished: known.is_finished && !known.has_more,
        };
        Ok(self.partitions.iter().map(position).collect())
    }

    fn add_splits(&mut self, splits: Vec<Split>) -> Result<()> {
        splits.iter().try_for_each(|split| self.add(split))
    }

    fn hold_back(&mut self, splits: &BTreeSet<SplitIndex>) {
        if self.held != *splits {
            self.held.clone_from(splits);
            // The run that waits for its schema may be one of these. Others could not become idle meanwhile.
            self.stall.set(false);
            self.changes.held = Some(splits.clone());
        }
    }

    fn can_hold_back(&self) -> bool {
        true
    }

    fn checkpoint_completed(&mut self, _: CheckpointId, positions: &[SplitPosition]) {
        let next = |at: &SplitPosition| Some((at.split, group_offset(at.position.as_ref()?)?));
        self.changes.committed = positions.iter().filter_map(next).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_read_with_and_without_the_seen_offset() {
        let at = |next| PartitionProgress {
            name: "t".into(),
            partition: 0,
            next,
            epoch: 3,
            seen: next,
            ..PartitionProgress::default()
        };
        let unseen =
            [("next", "7".into()), ("epoch", Value::Integer(3)), ("emitted_bad", Value::List(vec![]))];
        assert_eq!(at(0).restored(&Value::from(unseen)).expect("it is released"), at(7));
        let current = PartitionProgress { seen: 9, ..at(7) };
        assert_eq!(at(0).restored(&current.to_value()).expect("ours"), current);
    }
}
