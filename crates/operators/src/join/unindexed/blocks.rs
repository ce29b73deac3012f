//! The unindexed rows of one side of a join: in memory, on disk and in checkpoints. [`super`] owns them. They
//! do not know which rows meet.
//!
//! A block is a batch as it came, or some small ones together. It never changes, so it is written once to
//! disk and once to a checkpoint: as rows of `left-unindexed` or `right-unindexed`, with their times. But its
//! rows are written again when they get into a new block: small ones are merged, and one of which half has
//! expired is made anew. Each row has a tag, the low half of the hash of its key. Each block has the bounds
//! of its times and of its keys: keys that count up, as most ids do, are looked for in few blocks.
//!
//! Shared tables, whose names begin alike, say what holds for these rows: `-key` by which columns they got
//! their key groups, `-forgotten` up to which time they have expired, and `-timeless` that those without a
//! time have.

use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, UInt32Type};
use arrow_array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, UInt32Array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_cast::cast;
use arrow_schema::{DataType, Fields, Schema};
use arrow_select::concat::concat_batches;
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take_record_batch;
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, EventTime};
use weir_operator_api::{OperatorContext, Result};
use weir_state::layout::{Column, Layout, RestoredTables, key_groups};
use weir_state::tagged_rows::{TaggedRowWriter, TaggedRows};
use weir_state::{CopiedBytes, CopiedShare, FrozenPiece, FrozenTable, StateError, StateTable};

use crate::forgotten::Forgotten;
use crate::join::codec::Codec;
use crate::join::rows::Aging;

const TABLES: [&str; 2] = ["left-unindexed", "right-unindexed"];
const KEY_TABLES: [&str; 2] = ["left-unindexed-key", "right-unindexed-key"];
const FORGOTTEN_TABLES: [&str; 2] = ["left-unindexed-forgotten", "right-unindexed-forgotten"];
const TIMELESS_TABLES: [&str; 2] = ["left-unindexed-timeless", "right-unindexed-timeless"];
/// The time of a row that has none and came before all watermarks.
const NO_TIME: i64 = i64::MIN;
/// The columns in front of those of the input: tag and time.
const OWN_COLUMNS: usize = 2;

/// Further rows are indexed. This bounds what one batch has to look through.
const ROWS_MAX: usize = if cfg!(test) { 24 } else { 16 << 20 };
const BLOCKS_MAX: usize = 4096;
/// A block with fewer rows and fewer bytes is small. So many small ones in a row become one.
const FULL_ROWS: usize = if cfg!(test) { 4 } else { 4096 };
const FULL_BYTES: usize = 256 << 10;
const SMALL_BLOCKS_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// What things cost, in looks at one tag: a row in the index, a row that is read, and a visit to a block.
const INDEX_COST: usize = if cfg!(test) { 8 } else { 64 };
const READ_COST: usize = 4;
const VISIT_COST: usize = if cfg!(test) { 0 } else { 64 };
/// For each row that had to be indexed after all, so many new ones are indexed at once.
const INDEXED_AT_ONCE: usize = if cfg!(test) { 1 } else { 8 };

/// Rows as the table of checkpoints has them, with their tags in the place of the key groups.
#[derive(Clone)]
pub(super) struct Rows(RecordBatch);

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.0.num_rows()
    }

    pub(super) fn tags(&self) -> &[u32] {
        self.0.column(0).as_primitive::<UInt32Type>().values()
    }

    pub(super) fn times(&self) -> &[i64] {
        self.0.column(1).as_primitive::<Int64Type>().values()
    }

    /// The columns of the input.
    pub(super) fn records(&self) -> Result<RecordBatch> {
        Ok(self.0.project(&(OWN_COLUMNS..self.0.num_columns()).collect::<Vec<_>>())?)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.0.get_array_memory_size()
    }

    /// The same rows, in memory of their own if they hold on to much more than they need.
    fn compact(self) -> Result<Rows> {
        let needed = Batch::new(self.0.clone(), 0).size_bytes();
        // Of a slice of lists Arrow counts the items of all lists as needed.
        let is_known = !self.0.columns().iter().any(|column| has_list(column.data_type()));
        if is_known && self.size_bytes() <= needed + needed / 8 + 1024 * self.0.num_columns() {
            return Ok(self);
        }
        // Of a single batch Arrow would make no copy.
        Ok(Rows(concat_batches(self.0.schema_ref(), [&self.0, &self.0.slice(0, 0)])?))
    }
}

fn has_list(data_type: &DataType) -> bool {
    match data_type {
        DataType::Struct(fields) => fields.iter().any(|field| has_list(field.data_type())),
        other => other.is_nested(),
    }
}

/// Between which values some rows are.
#[derive(Clone)]
pub(super) struct Bounds {
    pub(super) times: RangeInclusive<i64>,
    /// Of the first column of the key that has whole numbers or times, if there is one.
    keys: RangeInclusive<i64>,
}

impl Bounds {
    fn overlaps(&self, other: &Bounds) -> bool {
        let overlap =
            |a: &RangeInclusive<i64>, b: &RangeInclusive<i64>| a.start() <= b.end() && b.start() <= a.end();
        overlap(&self.times, &other.times) && overlap(&self.keys, &other.keys)
    }
}

fn bounds_of(values: &[i64]) -> RangeInclusive<i64> {
    let widened = |(least, most): (i64, i64), value: &i64| (least.min(*value), most.max(*value));
    let (least, most) = values.iter().fold((i64::MAX, i64::MIN), widened);
    least..=most
}

#[derive(Clone)]
enum Place {
    Memory(Rows),
    Disk(TaggedRows),
}

pub(super) struct Block {
    place: Place,
    /// Names its rows in checkpoints.
    number: u64,
    len: usize,
    /// What it takes, or took, in memory.
    bytes: usize,
    bounds: Bounds,
    median_time: i64,
    /// What looking through it has cost so far.
    cost: usize,
    /// Shared with each checkpoint that holds its rows in memory.
    left_behind: Arc<OnceLock<CopiedShare>>,
}

impl Block {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_on_disk(&self) -> bool {
        matches!(self.place, Place::Disk(_))
    }

    fn bytes_in_memory(&self) -> usize {
        if matches!(self.place, Place::Memory(_)) { self.bytes } else { 0 }
    }

    /// Its rows leave the operator's memory. They count for as long as a checkpoint still holds them.
    fn leave_memory(&mut self, copied: &CopiedBytes) {
        std::mem::take(&mut self.left_behind).get_or_init(|| copied.add(self.bytes_in_memory()));
    }

    fn is_small(&self) -> bool {
        matches!(self.place, Place::Memory(_)) && self.len < FULL_ROWS && self.bytes < FULL_BYTES
    }

    fn is_due(&self) -> bool {
        self.cost > INDEX_COST * self.len
    }

    fn make_due(&mut self) {
        self.cost = INDEX_COST * self.len + 1;
    }
}

/// The columns of rows.
struct Format {
    layout: Layout,
    /// Packs all columns but the tag, for the disk.
    codec: Codec,
    key: Vec<usize>,
    key_group_count: u32,
}

impl Format {
    fn keys_of(&self, rows: &Rows) -> Vec<ArrayRef> {
        self.key.iter().map(|column| Arc::clone(rows.0.column(*column))).collect()
    }

    /// The rows with some tags, if there are any, and how many rows were read for them.
    fn find(&self, place: &Place, is_wanted: impl Fn(u32) -> bool) -> Result<Option<(Rows, usize)>> {
        let numbers = |tags: &[u32]| -> Option<Vec<u32>> {
            let wanted = (0u32..).zip(tags).filter(|(_, tag)| is_wanted(**tag));
            Some(wanted.map(|(number, _)| number).collect::<Vec<_>>()).filter(|numbers| !numbers.is_empty())
        };
        Ok(Some(match place {
            Place::Memory(rows) => match numbers(rows.tags()) {
                None => return Ok(None),
                Some(all) if all.len() == rows.len() => (rows.clone(), all.len()),
                Some(some) => {
                    let some = UInt32Array::from(some);
                    (Rows(take_record_batch(&rows.0, &some)?), some.len())
                }
            },
            Place::Disk(rows) => {
                let tags = rows.tags()?;
                let Some(numbers) = numbers(&tags) else { return Ok(None) };
                let read = rows.read(&numbers)?;
                let tags = numbers.iter().map(|number| tags[*number as usize]).collect();
                (Rows(self.layout.keyed_batch(tags, self.codec.columns(&read.rows())?)?), read.passed)
            }
        }))
    }

    fn all(&self, place: &Place) -> Result<Rows> {
        Ok(self.find(place, |_| true)?.ok_or(StateError::Lost)?.0)
    }

    /// The rows of a block in the table of checkpoints.
    fn table_rows(&self, place: &Place) -> Result<RecordBatch> {
        let rows = self.all(place)?;
        let groups = key_groups(&self.keys_of(&rows), rows.len(), self.key_group_count)?;
        Ok(self.layout.keyed_batch(groups, rows.0.columns()[1..].to_vec())?)
    }
}

/// The blocks of one side, oldest first.
pub(super) struct Blocks {
    format: Arc<Format>,
    blocks: Vec<Block>,
    writer: TaggedRowWriter,
    copied: CopiedBytes,
    key_table: Layout,
    /// The names of the columns of the key, as that table has them.
    key_names: String,
    /// Which rows have expired, though their blocks are still there: of those with a time, and of the others.
    forgotten: [Forgotten; 2],
    next_number: u64,
    /// Of all blocks together.
    row_count: usize,
    bytes_in_memory: usize,
    /// Some block may be due to be indexed.
    has_due: bool,
    /// So many of the next rows are indexed at once.
    to_index: usize,
    /// One call takes blocks of about so many bytes, to index or spill them, or to free their expired rows.
    bytes_at_once: usize,
}

impl Blocks {
    pub(super) fn new(
        side: usize,
        fields: &Fields,
        key: &[String],
        context: &OperatorContext,
    ) -> Result<Self> {
        let input = Schema::new(fields.clone());
        let columns = std::iter::once(Column::new("time", DataType::Int64)).chain(Column::rows(&input));
        let layout = Layout::keyed(TABLES[side], columns.collect());
        let format = Format {
            codec: Codec::new(layout.schema().fields()[1..].into())?,
            key: key.iter().map(|name| Ok(OWN_COLUMNS + input.index_of(name)?)).collect::<Result<_>>()?,
            key_group_count: context.key_group_count,
            layout,
        };
        Ok(Blocks {
            format: Arc::new(format),
            blocks: Vec::new(),
            writer: TaggedRowWriter::new(context.stores.clone()),
            copied: context.stores.copied_bytes(),
            key_table: Layout::shared(KEY_TABLES[side], vec![Column::new("columns", DataType::Utf8)]),
            key_names: key.join(", "),
            forgotten: [
                Forgotten::new("time", context).named(FORGOTTEN_TABLES[side], NO_TIME + 1..=i64::MAX),
                Forgotten::new("time", context).named(TIMELESS_TABLES[side], NO_TIME..=NO_TIME),
            ],
            next_number: 0,
            row_count: 0,
            bytes_in_memory: 0,
            has_due: false,
            to_index: 0,
            bytes_at_once: context.stores.sizes().bytes_at_once,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Those of some rows that are valid in `kept`, and the hashes of their keys.
    pub(super) fn rows_of(
        &self,
        columns: &[ArrayRef],
        times: Int64Array,
        kept: Option<NullBuffer>,
    ) -> Result<(Rows, Vec<u64>)> {
        let keys = self.format.key.iter().map(|column| Arc::clone(&columns[column - OWN_COLUMNS]));
        let mut hashes = Vec::new();
        hash_columns(&keys.collect::<Vec<_>>(), &mut hashes).map_err(StateError::from)?;
        let tags = hashes.iter().map(|hash| *hash as u32).collect();
        let columns = std::iter::once(Arc::new(times) as ArrayRef).chain(columns.iter().cloned());
        let rows = self.format.layout.keyed_batch(tags, columns.collect())?;
        let Some(kept) = kept.filter(|kept| kept.null_count() > 0) else { return Ok((Rows(rows), hashes)) };
        let hashes = kept.valid_indices().map(|row| hashes[row]).collect();
        Ok((Rows(filter_record_batch(&rows, &BooleanArray::new(kept.into_inner(), None))?), hashes))
    }

    pub(super) fn keys_of(&self, rows: &Rows) -> Vec<ArrayRef> {
        self.format.keys_of(rows)
    }

    pub(super) fn bounds_of(&self, rows: &Rows) -> Bounds {
        let is_whole = |key: &ArrayRef| key.data_type().is_integer() || key.data_type().is_temporal();
        let whole = self.keys_of(rows).into_iter().find(is_whole);
        // A null may be a key too, and what lies under it says nothing.
        let whole = whole.and_then(|key| cast(&key, &DataType::Int64).ok()).filter(|key| !key.is_nullable());
        let keys = whole.map(|key| bounds_of(key.as_primitive::<Int64Type>().values()));
        Bounds { times: bounds_of(rows.times()), keys: keys.unwrap_or(i64::MIN..=i64::MAX) }
    }

    pub(super) fn concat(&self, parts: &[Rows]) -> Result<Rows> {
        Ok(Rows(concat_batches(self.format.layout.schema(), parts.iter().map(|rows| &rows.0))?))
    }

    /// Whether so many new rows are to stay without an index.
    pub(super) fn admits(&mut self, count: usize) -> bool {
        let to_index = self.to_index;
        self.to_index = to_index.saturating_sub(count);
        to_index == 0 && self.row_count + count <= ROWS_MAX && self.blocks.len() < BLOCKS_MAX
    }

    pub(super) fn push(&mut self, rows: Rows) -> Result<()> {
        self.push_used(rows.compact()?, 0)
    }

    /// Adds rows for which looking through has had some cost.
    fn push_used(&mut self, rows: Rows, cost: usize) -> Result<()> {
        self.add(rows, cost);
        let first = self.blocks.iter().rposition(|block| !block.is_small()).map_or(0, |full| full + 1);
        let small = &self.blocks[first..];
        let sum = |of: fn(&Block) -> usize| small.iter().map(of).sum::<usize>();
        let is_full = sum(|block| block.len) >= FULL_ROWS || sum(|block| block.bytes) >= FULL_BYTES;
        if is_full || small.len() >= SMALL_BLOCKS_MAX {
            let parts = small.iter().map(|block| self.format.all(&block.place));
            let (rows, cost) = (self.concat(&parts.collect::<Result<Vec<_>>>()?)?, sum(|block| block.cost));
            let first_number = small[0].number;
            self.take(|block| block.number >= first_number);
            self.add(rows, cost);
        }
        Ok(())
    }

    fn add(&mut self, rows: Rows, cost: usize) {
        let (len, bytes, bounds) = (rows.len(), rows.size_bytes(), self.bounds_of(&rows));
        let median_time = match bounds.times.clone().into_inner() {
            _ if len == 0 => return,
            (least, most) if least == most => least,
            _ => *rows.times().to_vec().select_nth_unstable(len / 2).1,
        };
        let (place, number) = (Place::Memory(rows), self.next_number);
        let left_behind = Arc::default();
        self.blocks.push(Block { place, number, len, bytes, bounds, median_time, cost, left_behind });
        self.next_number += 1;
        self.row_count += len;
        self.bytes_in_memory += bytes;
    }

    fn take(&mut self, mut is_taken: impl FnMut(&Block) -> bool) -> Vec<Block> {
        let mut taken: Vec<Block> = self.blocks.extract_if(.., |block| is_taken(block)).collect();
        taken.iter_mut().for_each(|block| block.leave_memory(&self.copied));
        self.row_count -= taken.iter().map(Block::len).sum::<usize>();
        self.bytes_in_memory -= taken.iter().map(Block::bytes_in_memory).sum::<usize>();
        taken
    }

    /// As many blocks of some kind as one call may read.
    fn take_some(&mut self, is_wanted: impl Fn(&Block) -> bool) -> Vec<Block> {
        let mut room = self.bytes_at_once;
        self.take(|block| {
            let is_taken = room > 0 && is_wanted(block);
            room = if is_taken { room.saturating_sub(block.bytes) } else { room };
            is_taken
        })
    }

    /// The first block from this one on that may have rows within some bounds.
    pub(super) fn next_within(&self, from: usize, bounds: &Bounds) -> Option<usize> {
        (from..self.blocks.len()).find(|at| self.blocks[*at].bounds.overlaps(bounds))
    }

    pub(super) fn len_of(&self, at: usize) -> usize {
        self.blocks[at].len
    }

    /// The rows of a block that have some tags, if there are any.
    pub(super) fn find(&mut self, at: usize, is_wanted: impl Fn(u32) -> bool) -> Result<Option<Rows>> {
        let block = &mut self.blocks[at];
        let found = self.format.find(&block.place, is_wanted)?;
        block.cost += VISIT_COST + block.len + READ_COST * found.as_ref().map_or(0, |(_, read)| *read);
        self.has_due |= block.is_due();
        Ok(found.map(|(rows, _)| rows))
    }

    /// How many rows are in blocks for which an index would have been cheaper.
    pub(super) fn count_due(&mut self) -> usize {
        let blocks = if self.has_due { self.blocks.as_slice() } else { &[] };
        let count = blocks.iter().filter(|block| block.is_due()).map(Block::len).sum();
        self.has_due = count > 0;
        count
    }

    /// Removes some of these blocks.
    pub(super) fn take_due(&mut self) -> Vec<Block> {
        let due = self.take_some(Block::is_due);
        let count: usize = due.iter().map(Block::len).sum();
        // Blocks that went to disk in vain have cost several times their index, so the next try comes late.
        let more = if due.iter().any(Block::is_on_disk) { ROWS_MAX } else { INDEXED_AT_ONCE * count };
        self.to_index = ROWS_MAX.min(self.to_index + more);
        due
    }

    /// Returns how many rows there are.
    pub(super) fn make_all_due(&mut self) -> usize {
        self.has_due = true;
        self.blocks.iter_mut().for_each(Block::make_due);
        self.row_count
    }

    /// The rows of a block that have not expired.
    pub(super) fn live_rows(&self, block: &Block, aging: Aging) -> Result<Rows> {
        let rows = self.format.all(&block.place)?;
        let times = rows.times();
        let is_live = BooleanBuffer::collect_bool(rows.len(), |row| !aging.is_expired(times[row]));
        Ok(Rows(filter_record_batch(&rows.0, &BooleanArray::new(is_live, None))?))
    }

    /// Frees rows that have expired, and returns how many. A block of which half has expired is made anew, so
    /// that one row from the far future does not hold thousands.
    pub(super) fn expire(&mut self, aging: Aging) -> Result<usize> {
        let (before, [timed, timeless]) = (self.row_count, &mut self.forgotten);
        timed.pass(EventTime(aging.watermark), aging.ttl);
        timeless.pass(EventTime(aging.watermark), aging.ttl.filter(|_| aging.is_expired(NO_TIME)));
        if aging.ttl.is_none() {
            return Ok(0);
        }
        // The least time may be that of a row without one, which is as old as the first watermark.
        let is_over =
            |times: &RangeInclusive<i64>| aging.is_expired(*times.end()) && aging.is_expired(*times.start());
        self.take(|block| is_over(&block.bounds.times));
        for block in self.take_some(|block| aging.is_expired(block.median_time)) {
            let rows = self.live_rows(&block, aging)?.compact()?;
            let cost = block.cost / block.len * rows.len();
            self.push_used(rows, cost)?;
        }
        Ok(before - self.row_count)
    }

    /// Writes all blocks to disk. After an error each is still in one of the two places.
    pub(super) fn spill(&mut self) -> Result<()> {
        self.spill_down_to(0)
    }

    /// The same for as many of the oldest as one call may write.
    pub(super) fn spill_oldest(&mut self) -> Result<()> {
        self.spill_down_to(self.bytes_in_memory.saturating_sub(self.bytes_at_once))
    }

    fn spill_down_to(&mut self, bytes: usize) -> Result<()> {
        for block in &mut self.blocks {
            if self.bytes_in_memory <= bytes {
                break;
            }
            let Place::Memory(rows) = &block.place else { continue };
            let packed = self.format.codec.pack(&rows.0.columns()[1..], block.len)?;
            let on_disk = self.writer.write(rows.tags(), |row| packed.get(row))?;
            block.leave_memory(&self.copied);
            block.place = Place::Disk(on_disk);
            self.bytes_in_memory -= block.bytes;
        }
        Ok(())
    }

    pub(super) fn freeze(&self) -> Result<Vec<FrozenTable>> {
        if self.is_empty() {
            return Ok(Vec::new());
        }
        let key = Arc::new(StringArray::from(vec![self.key_names.as_str()]));
        let mut tables = vec![self.key_table.shared_table(vec![key])?.into()];
        for forgotten in &self.forgotten {
            tables.extend(forgotten.freeze()?);
        }
        let piece = |block: &Block| {
            let (format, place) = (Arc::clone(&self.format), block.place.clone());
            let left_behind = Arc::clone(&block.left_behind);
            let rows = move || {
                let _counted_meanwhile = &left_behind;
                Ok(vec![format.table_rows(&place)?])
            };
            FrozenPiece::Numbered(block.number, Arc::new(rows))
        };
        let pieces = self.blocks.iter().map(piece).collect();
        tables.push(FrozenTable { pieces, ..self.format.layout.table(Vec::new()).into() });
        Ok(tables)
    }

    /// Takes its tables out of those of a checkpoint. No row is indexed now: a newer row of its key may still
    /// come there. So what is beyond the limits, after a restore with fewer subtasks, only becomes due.
    pub(super) fn restore(&mut self, tables: &mut Vec<StateTable>) -> Result<()> {
        let name = self.format.layout.name();
        let mut own = tables.extract_if(.., |table| table.name.starts_with(name)).collect();
        for forgotten in &mut self.forgotten {
            own = forgotten.sift_tables(own)?;
        }
        let mut own = RestoredTables::new(own);
        self.check_key(&mut own)?;
        for rows in own.take(&self.format.layout)? {
            let times = rows.columns[0].as_primitive::<Int64Type>().clone();
            self.push(self.rows_of(&rows.columns[1..], times, None)?.0)?;
            let is_beyond = self.row_count > ROWS_MAX || self.blocks.len() > BLOCKS_MAX;
            self.blocks.last_mut().into_iter().filter(|_| is_beyond).for_each(Block::make_due);
            self.has_due |= is_beyond;
        }
        Ok(own.finish()?)
    }

    /// With another key the rows would be in other subtasks than their partners.
    fn check_key(&self, tables: &mut RestoredTables) -> Result<()> {
        let (name, now) = (self.format.layout.name(), &self.key_names);
        for rows in tables.take(&self.key_table)? {
            if let Some(old) = rows.columns[0].as_string::<i32>().iter().flatten().find(|old| old != now) {
                let message = format!(
                    "table '{name}' of the checkpoint cannot be restored: its key is ({old}) in the \
                     checkpoint and ({now}) in the job"
                );
                return Err(StateError::incompatible(message).into());
            }
        }
        Ok(())
    }

    pub(super) fn spillable_bytes(&self) -> usize {
        self.bytes_in_memory
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes_in_memory + self.blocks.capacity() * size_of::<Block>()
    }
}
