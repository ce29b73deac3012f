//! Rows of keys that the stream has left behind, on disk as they were in memory: unsorted, in columns, and
//! without an index. `keyed/cold.rs` moves them here and back. It does not know what they mean.
//!
//! ```text
//! position   the value of a key in one of its columns, such as an id or a time; a null is none
//! cold       a key whose position is less than that of all recent rows
//! block      the rows of some cold keys, and the bounds of their positions; never changed
//! ```
//! A block is read back whole. So that this is not done again and again, its keys never become cold again.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_buffer::ScalarBuffer;
use arrow_schema::SchemaRef;

use crate::blocks::{BlockWriter, DiskBlock};
use crate::disk_rows::{FOREVER, ValueCodec, checksum};
use crate::key_store::WordKeys;
use crate::origin::Origin;
use crate::{FrozenPiece, Result, StateError, StateStores, StepSizes};

/// The pieces of runs are in the same tables and count up from 0, those of settled keys from twice this.
const FIRST_NUMBER: u64 = 1 << 62;
/// The position of a null. No cold key has it.
const NO_POSITION: i64 = i64::MAX;

/// The cold rows of one table.
pub(crate) struct ColdRows {
    /// The column of the key that has its position.
    pub(crate) column: usize,
    /// A batch waits for more blocks to be read back.
    pub(crate) is_loading: bool,
    format: Arc<BlockFormat>,
    writer: BlockWriter,
    sizes: StepSizes,
    blocks: Vec<ColdBlock>,
    next_number: u64,
    /// No block has a greater position, and none an earlier end.
    greatest: i64,
    earliest_end: i64,
    /// No key with a lesser position becomes cold any more.
    least: i64,
    /// The least positions in the last [`StepSizes::recent_rows`] that are complete, and in the rows since.
    recent: [i64; 2],
    rows_since: usize,
}

struct BlockFormat {
    schema: SchemaRef,
    codec: ValueCodec,
}

/// Rows on disk. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ColdBlock {
    /// That of its piece in checkpoints.
    number: u64,
    positions: RangeInclusive<i64>,
    /// When all rows have expired.
    end: i64,
    format: Arc<BlockFormat>,
    block: DiskBlock,
    row_count: usize,
    size_bytes: usize,
    checksum: u64,
}

/// The positions of the values in a column of [words](WordKeys::holds).
pub(crate) fn positions(column: &ArrayRef) -> ScalarBuffer<i64> {
    let words = WordKeys::read(column.as_ref());
    let Some(nulls) = column.nulls() else { return words };
    words.iter().zip(nulls).map(|(word, is_valid)| if is_valid { *word } else { NO_POSITION }).collect()
}

/// From the least of the [`positions`] in a column to the greatest.
pub(crate) fn bounds(column: &ArrayRef) -> RangeInclusive<i64> {
    let widen = |(least, greatest): (i64, i64), at: &i64| (least.min(*at), greatest.max(*at));
    let (least, greatest) = positions(column).iter().fold((i64::MAX, i64::MIN), widen);
    least..=greatest
}

impl ColdBlock {
    /// Its rows, with all columns of the table.
    ///
    /// **Errors**: the store cannot read, or gives other bytes than were written.
    pub(crate) fn read(&self) -> Result<RecordBatch> {
        let mut bytes = Vec::new();
        self.block.read_to(0..self.size_bytes, &mut bytes)?;
        if checksum(&bytes) != self.checksum {
            return Err(StateError::Damaged);
        }
        let columns = self.format.codec.decode_whole(&bytes, self.row_count)?;
        Ok(RecordBatch::try_new(Arc::clone(&self.format.schema), columns)?)
    }
}

impl ColdRows {
    /// None yet. `schema` is that of a keyed table; `column` does not count its key groups.
    ///
    /// **Errors**: columns that cannot be encoded.
    pub(crate) fn new(stores: &StateStores, schema: &SchemaRef, column: usize) -> Result<Self> {
        let format = BlockFormat { schema: Arc::clone(schema), codec: ValueCodec::new(schema.fields())? };
        Ok(ColdRows {
            column,
            is_loading: false,
            format: Arc::new(format),
            writer: BlockWriter::new(stores.clone()),
            sizes: stores.sizes(),
            blocks: Vec::new(),
            next_number: FIRST_NUMBER,
            greatest: i64::MIN,
            earliest_end: FOREVER,
            least: i64::MIN,
            recent: [i64::MIN, NO_POSITION],
            rows_since: 0,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether there may be so many more blocks and rows.
    pub(crate) fn has_room(&self, block_count: usize, row_count: usize) -> bool {
        let kept: usize = self.blocks.iter().map(|block| block.row_count).sum();
        self.blocks.len() + block_count <= self.sizes.cold_blocks_max
            && kept + row_count <= self.sizes.cold_rows_max
    }

    /// The same for blocks with these positions. Where many keys share a position, such as a day, one late
    /// row would have all of them read back.
    pub(crate) fn has_room_at(&self, new: &[RangeInclusive<i64>], row_count: usize) -> bool {
        let least = new.iter().map(|positions| *positions.start()).fold(NO_POSITION, i64::min);
        let near = self.blocks.iter().map(|block| &block.positions).filter(|old| *old.end() >= least);
        let bounds = near.chain(new).map(|positions| positions.clone().into_inner());
        let (mut starts, mut ends): (Vec<i64>, Vec<i64>) = bounds.unzip();
        starts.sort_unstable();
        ends.sort_unstable();
        self.has_room(new.len(), row_count)
            && starts.iter().skip(self.sizes.cold_overlap_max).zip(&ends).all(|(start, end)| start > end)
    }

    /// The positions of the keys that are cold now.
    pub(crate) fn cold_positions(&self) -> Range<i64> {
        self.least..self.recent[0].min(self.recent[1])
    }

    /// Rows have come whose keys have these positions.
    pub(crate) fn note_rows(&mut self, positions: &[i64]) {
        self.recent[1] = positions.iter().copied().fold(self.recent[1], i64::min);
        self.rows_since += positions.iter().filter(|position| **position != NO_POSITION).count();
        if self.rows_since >= self.sizes.recent_rows {
            (self.recent, self.rows_since) = ([self.recent[1], NO_POSITION], 0);
        }
    }

    /// Gives up blocks that may have a key with one of these positions, as many as a step reads. Returns
    /// them, and how many more there are.
    pub(crate) fn take_blocks_at(&mut self, positions: &[i64]) -> (Vec<ColdBlock>, usize) {
        let mut behind: Vec<i64> = positions.iter().copied().filter(|at| *at <= self.greatest).collect();
        if behind.is_empty() {
            return (Vec::new(), 0);
        }
        behind.sort_unstable();
        let (mut bytes, mut met_count) = (0, 0);
        let is_taken = |block: &mut ColdBlock| {
            let next = behind.partition_point(|position| position < block.positions.start());
            if behind.get(next).is_none_or(|position| position > block.positions.end()) {
                return false;
            }
            self.least = self.least.max(block.positions.end().saturating_add(1));
            let has_room = bytes < self.sizes.bytes_at_once;
            (bytes, met_count) = (bytes + block.size_bytes, met_count + 1);
            has_room
        };
        let taken: Vec<ColdBlock> = self.blocks.extract_if(.., is_taken).collect();
        let more = met_count - taken.len();
        (taken, more)
    }

    /// Writes rows of the table, which have all expired at `end`. They count after [`ColdRows::add`].
    ///
    /// **Errors**: the store cannot write.
    pub(crate) fn write(&mut self, rows: &RecordBatch, end: i64) -> Result<ColdBlock> {
        let encoded = self.format.codec.encode_whole(rows.columns(), rows.num_rows())?;
        let bytes = encoded.get(0);
        self.next_number += 1;
        Ok(ColdBlock {
            number: self.next_number,
            positions: bounds(rows.column(1 + self.column)),
            end,
            format: Arc::clone(&self.format),
            block: self.writer.write(bytes)?,
            row_count: rows.num_rows(),
            size_bytes: bytes.len(),
            checksum: checksum(bytes),
        })
    }

    /// The keys of this block are no longer in memory.
    pub(crate) fn add(&mut self, block: ColdBlock) {
        self.greatest = self.greatest.max(*block.positions.end());
        self.earliest_end = self.earliest_end.min(block.end);
        self.blocks.push(block);
    }

    /// Forgets blocks of which all rows have expired at `now`.
    pub(crate) fn drop_expired(&mut self, now: i64) {
        if (self.earliest_end..FOREVER).contains(&now) {
            self.blocks.retain(|block| block.end > now);
            self.earliest_end = self.blocks.iter().map(|block| block.end).fold(FOREVER, i64::min);
        }
    }

    /// All rows as pieces of a checkpoint. The pieces keep them on disk until they are written.
    pub(crate) fn frozen(&self) -> impl Iterator<Item = FrozenPiece> {
        self.blocks.iter().cloned().map(|block| {
            FrozenPiece::Numbered(block.number, Arc::new(move || Ok(vec![Origin::Cold.mark(block.read()?)?])))
        })
    }

    /// Bytes of memory held.
    pub(crate) fn size_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<ColdBlock>()
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::Int64Array;

    use super::*;

    #[test]
    fn other_bytes_than_were_written_are_an_error() {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![1, 2]));
        let rows = RecordBatch::try_from_iter([("a", column.clone()), ("b", column)]).expect("two rows");
        let mut cold = ColdRows::new(&StateStores::tiny(), rows.schema_ref(), 0).expect("numbers");
        let mut block = cold.write(&rows, FOREVER).expect("there is room");
        assert_eq!(block.read().expect("it is there"), rows);
        block.block = cold.writer.write(&vec![0; block.size_bytes]).expect("there is room");
        assert!(matches!(block.read(), Err(StateError::Damaged)));
    }
}
