//! Turns the records of one fetch into events (pure). Rows and bad records keep their order, so that one
//! cursor says what was emitted.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use weir_connector_api::equal_items::with_place;
use weir_connector_api::{BadRecord, Result};
use weir_core::{ArrivalTimes, Provenance, ProvenanceBuilder, SourceRecord};
use weir_formats::messages::frame;
use weir_formats::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition};

use crate::aggregate::{Message, hash, unpack};
use crate::fetcher::Record;
use crate::frontier::{Claim, Cursor};
use crate::source_settings::{MetadataField, SourceSettings};

pub const BAD_RECORD: &str = "bad-record-kinesis";

struct Item {
    message: Message,
    record: usize,
    /// Within its record.
    number: u32,
    /// In the block; empty for blank JSON.
    place: Range<usize>,
    /// How many of its bytes were emitted before the job was restored.
    emitted_bytes: usize,
}

impl Item {
    /// Where a part of the block is in its value.
    fn part(&self, of_block: &Range<usize>) -> Range<usize> {
        of_block.start - self.place.start..of_block.end - self.place.start
    }
}

/// What a row was made of.
#[derive(Clone)]
pub struct RowOrigin {
    item: usize,
    /// In its value: all of it, or an object of its array.
    text: Range<usize>,
}

/// What one event has.
pub enum Decoded {
    Rows(RecordBatch, Vec<RowOrigin>),
    Bad(Vec<BadRecord>),
}

/// The messages of a fetch that are the reader's own, and new.
pub struct Page {
    /// Their values, as the decoder takes them.
    pub block: Vec<u8>,
    stream: String,
    shard: String,
    records: Vec<Record>,
    items: Vec<Item>,
    /// The first item that no event has covered.
    next: usize,
    /// The events of the item before it that are still to come, each with the position after it.
    pending: VecDeque<(Decoded, Cursor)>,
}

impl Page {
    pub fn new(records: Vec<Record>, claim: &Claim, settings: &SourceSettings) -> Page {
        let mut block = Vec::with_capacity(records.iter().map(|record| record.data.len() + 4).sum());
        let mut items = Vec::with_capacity(records.len());
        for (index, record) in records.iter().enumerate() {
            let mut add = |(number, message): (u32, Message)| {
                // Records without keys are spread, or a reader of their shard would hold the watermark.
                let place =
                    || if message.key.is_empty() { hash(record.sequence.as_str()) } else { message.hash() };
                if let Some(bytes) =
                    claim.cursor_of(place).and_then(|at| at.emitted_of(&record.sequence, number))
                {
                    let start = block.len();
                    frame(&message.value, settings.format.framing(), &mut block);
                    let place = start..block.len();
                    items.push(Item { message, record: index, number, place, emitted_bytes: bytes as usize });
                }
            };
            let counts =
                |(_, of): &(u32, Message)| !settings.skips_misplaced || claim.shard.keys.contains(&of.hash());
            match unpack(&record.data) {
                Some(messages) => (0..).zip(messages).filter(counts).for_each(add),
                None => add((
                    0,
                    Message {
                        key: record.key.as_str().into(),
                        explicit_hash: None,
                        value: record.data.clone(),
                    },
                )),
            }
        }
        Page {
            block,
            stream: settings.address.name.clone(),
            shard: claim.shard.id(),
            records,
            items,
            next: 0,
            pending: VecDeque::new(),
        }
    }

    pub fn is_done(&self) -> bool {
        self.next == self.items.len() && self.pending.is_empty()
    }

    /// Decodes the next run of good or of bad items, of which there must be one. Returns the position
    /// after it.
    pub fn decode(&mut self, decoder: &mut dyn Decode, rows_max: usize) -> Result<(Decoded, Cursor)> {
        if let Some(event) = self.pending.pop_front() {
            return Ok(event);
        }
        let (mut of_rows, mut bad, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        while of_rows.len() < rows_max
            && bad.len() < BAD_TEXTS_MAX
            && let Some(item) = self.items.get(self.next)
        {
            let mut at = DecodePosition { at: item.place.start, lines: 0 };
            decoder.decode(&self.block[..item.place.end], &mut at, usize::MAX, &mut faults)?;
            let array = decoder.arrays().first();
            let origin = |text| RowOrigin { item: self.next, text };
            if let Some(array) = array.filter(|_| !faults.is_empty() || item.emitted_bytes > 0) {
                if !of_rows.is_empty() || !bad.is_empty() {
                    break;
                }
                let origins = Vec::from_iter(array.rows.iter().map(|row| origin(item.part(row))));
                self.pending = self.runs_of_array(item, (&decoder.take()?, &origins), faults);
                self.next += 1;
                return self.decode(decoder, rows_max);
            }
            let fault = match item.place.is_empty() {
                true => Some((BAD_RECORD, "the record is empty".to_owned())),
                false => faults.pop().map(|fault| (fault.code, fault.message)),
            };
            let whole = 0..item.message.value.len();
            // The item that ends a run is decoded again for the next one.
            match (fault, array) {
                (Some(fault), _) if of_rows.is_empty() => bad.push(self.bad_record(item, whole, fault)),
                (None, None) if bad.is_empty() => of_rows.resize(decoder.rows(), origin(whole)),
                (None, Some(array)) if bad.is_empty() => {
                    of_rows.extend(array.rows.iter().map(|row| origin(item.part(row))));
                }
                _ => break,
            }
            self.next += 1;
            if decoder.is_large() {
                break;
            }
        }
        let (rows, last) = (decoder.take()?.slice(0, of_rows.len()), &self.items[self.next - 1]);
        let decoded = if of_rows.is_empty() { Decoded::Bad(bad) } else { Decoded::Rows(rows, of_rows) };
        Ok((decoded, self.records[last.record].after(last.number)))
    }

    /// The runs of rows and of bad records in an array that were not emitted before. There is at least one.
    fn runs_of_array(
        &self,
        item: &Item,
        (rows, origins): (&RecordBatch, &[RowOrigin]),
        faults: Vec<BadText>,
    ) -> VecDeque<(Decoded, Cursor)> {
        let record = &self.records[item.record];
        let rows_before = |start: usize| origins.partition_point(|origin| origin.text.start < start);
        let run_of_rows = |run: Range<usize>| {
            let after = record.within(item.number, origins[run.clone()].last()?.text.end as u32);
            Some((Decoded::Rows(rows.slice(run.start, run.len()), origins[run].to_vec()), after))
        };
        let mut runs = VecDeque::new();
        let mut first = rows_before(item.emitted_bytes);
        for fault in faults {
            let text = item.part(&(fault.position.at..fault.position.at + fault.len));
            if text.start >= item.emitted_bytes {
                let end = rows_before(text.start);
                runs.extend(run_of_rows(first..end));
                first = end;
                let after = record.within(item.number, text.end as u32);
                let bad = self.bad_record(item, text, (fault.code, fault.message));
                runs.push_back((Decoded::Bad(vec![bad]), after));
            }
        }
        runs.extend(run_of_rows(first..origins.len()));
        let last = runs.pop_back().map_or(Decoded::Bad(Vec::new()), |(decoded, _)| decoded);
        runs.push_back((last, record.after(item.number)));
        runs
    }

    /// Dead letters are told apart by this and a position, which a sequence number is too long for.
    fn source(&self, item: &Item) -> String {
        [&self.stream, &self.shard, self.records[item.record].sequence.as_str()].join("/")
    }

    fn bad_record(&self, item: &Item, text: Range<usize>, fault: (&'static str, String)) -> BadRecord {
        let (source, position) = (Some(self.source(item)), Some(item.number.into()));
        BadRecord { source, position, ..BadRecord::of_row(fault, Some(&item.message.value[text]), None) }
    }

    pub fn provenance(&self, of_rows: &[RowOrigin]) -> Provenance {
        let bytes = of_rows.iter().map(|origin| origin.text.len()).sum();
        let mut records = ProvenanceBuilder::with_capacity(of_rows.len(), bytes);
        for origin in of_rows {
            let item = &self.items[origin.item];
            // An array may span batches, so any of its items may equal an earlier one.
            let source = &match origin.text.start {
                0 => self.source(item),
                start => with_place(&self.source(item), start),
            };
            let original = Some(&item.message.value[origin.text.clone()]);
            records.push(Some(SourceRecord { source, position: item.number.into(), original }));
        }
        records.finish()
    }

    pub fn arrival_times(&self, of_rows: &[RowOrigin]) -> ArrivalTimes {
        let records = of_rows.iter().map(|origin| &self.records[self.items[origin.item].record]);
        ArrivalTimes::Each(records.map(|record| record.arrival_ms().saturating_mul(1000)).collect())
    }

    pub fn with_metadata(
        &self,
        rows: RecordBatch,
        of_rows: &[RowOrigin],
        settings: &SourceSettings,
    ) -> Result<RecordBatch> {
        fn texts<'t>(values: impl Iterator<Item = &'t str>) -> ArrayRef {
            Arc::new(StringArray::from_iter_values(values))
        }
        let items = || of_rows.iter().map(|origin| &self.items[origin.item]);
        let records = || items().map(|item| &self.records[item.record]);
        let mut columns = rows.columns().to_vec();
        columns.extend(settings.metadata.iter().map(|field| match field {
            MetadataField::Shard => texts(items().map(|_| self.shard.as_str())),
            MetadataField::Sequence => texts(records().map(|record| record.sequence.as_str())),
            MetadataField::Key => texts(items().map(|item| &*item.message.key)),
            MetadataField::Subsequence => {
                Arc::new(Int64Array::from_iter_values(items().map(|item| item.number.into())))
            }
            MetadataField::Timestamp => {
                let times = records().map(|record| record.arrival_ms().saturating_mul(1000));
                Arc::new(TimestampMicrosecondArray::from_iter_values(times).with_timezone("UTC"))
            }
        }));
        Ok(RecordBatch::try_new(Arc::clone(&settings.schema), columns)?)
    }
}
