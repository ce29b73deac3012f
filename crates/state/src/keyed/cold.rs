//! Moves keys that the stream has left behind to [`ColdRows`], and back. `keyed.rs` calls it when it spills,
//! and before keys get ids.
//!
//! A block is a part of the memory that lies on disk: a key is in memory or in one block, and that row is
//! newer than any in a run. For that, each block that may have a key is read back before the key gets an id.
//! Otherwise a group would begin anew, beside its old row.

use std::ops::{Range, RangeInclusive};

use arrow_array::{ArrayRef, RecordBatch};

use super::{KeyedAccess, KeyedColumns, KeyedMemory, KeyedState, Restore};
use crate::cold_rows::{ColdBlock, ColdRows, bounds, positions};
use crate::disk_rows::FoundRows;
use crate::layout::{StateRows, group_of};
use crate::{Result, StepSizes};

/// The keys that stay in memory are copied whenever cold ones leave. So it grows to so many times their size
/// in between.
const GROWTH: usize = 6;
/// Keys that tell whether it is worth looking at all, about.
const SAMPLE_KEYS: usize = 256;

/// Some keys in memory, divided.
#[derive(Default)]
struct ColdKeys {
    leaving: Vec<u32>,
    leaving_bytes: usize,
    /// The places in `leaving` of the keys of each block, and the bounds of their positions.
    blocks: Vec<(Range<usize>, RangeInclusive<i64>)>,
    staying: Vec<u32>,
}

impl<C: KeyedColumns> KeyedMemory<C> {
    /// The cold keys and all others, if it is worth writing only the cold ones.
    fn choose_cold(&self, cold: &ColdRows, sizes: &StepSizes) -> Result<Option<ColdKeys>> {
        let (columns, stride) = (&self.columns, (self.keys.id_bound() / SAMPLE_KEYS) | 1);
        let sample = (0..self.keys.id_bound() as u32).step_by(stride);
        let sample: Vec<u32> = sample.filter(|id| columns.holds(*id) && columns.can_spill(*id)).collect();
        // A block is never written again, so one row from the far future would keep all others on disk.
        let mut ends: Vec<i64> = sample.iter().map(|id| columns.expiry_of(&[*id])).collect();
        ends.sort_unstable();
        let Some(usual_end) = ends.get(ends.len() * 3 / 4) else { return Ok(None) };
        let end_max = usual_end.saturating_add(usual_end.saturating_sub(columns.now()));
        let ColdKeys { leaving, leaving_bytes, .. } = self.divide(&sample, end_max, cold, sizes)?;
        let block_count = leaving_bytes * stride / sizes.copied_bytes_at_once;
        let is_most = 2 * leaving_bytes > sample.iter().map(|id| self.bytes_of(*id)).sum();
        // Blocks are never merged, so small ones would use up the room.
        if !is_most || block_count == 0 || !cold.has_room(block_count, leaving.len() * stride) {
            return Ok(None);
        }
        let keys = self.divide(&self.held_ids().collect::<Vec<_>>(), end_max, cold, sizes)?;
        let positions: Vec<_> = keys.blocks.iter().map(|(_, positions)| positions.clone()).collect();
        Ok(cold.has_room_at(&positions, keys.leaving.len()).then_some(keys))
    }

    fn divide(&self, ids: &[u32], end_max: i64, cold: &ColdRows, sizes: &StepSizes) -> Result<ColdKeys> {
        let (cold_positions, columns) = (cold.cold_positions(), &self.columns);
        let mut keys = ColdKeys { leaving: Vec::with_capacity(ids.len()), ..ColdKeys::default() };
        let (mut start, mut bytes, mut least, mut greatest) = (0, 0, i64::MAX, i64::MIN);
        for ids in ids.chunks(SAMPLE_KEYS) {
            for (id, position) in ids.iter().zip(&positions(&self.keys.column_of(cold.column, ids)?)) {
                // A deletion belongs into a run, where it goes with the row that it stands against.
                let may_leave = self.has_own_row(*id) && !columns.is_deleted(*id) && columns.can_spill(*id);
                if !may_leave || !cold_positions.contains(position) || columns.expiry_of(&[*id]) > end_max {
                    keys.staying.push(*id);
                    continue;
                }
                if bytes >= sizes.copied_bytes_at_once {
                    keys.blocks.push((start..keys.leaving.len(), least..=greatest));
                    keys.leaving_bytes += bytes;
                    (start, bytes, least, greatest) = (keys.leaving.len(), 0, i64::MAX, i64::MIN);
                }
                keys.leaving.push(*id);
                bytes += self.bytes_of(*id);
                (least, greatest) = (least.min(*position), greatest.max(*position));
            }
        }
        keys.blocks.extend((bytes > 0).then_some((start..keys.leaving.len(), least..=greatest)));
        keys.leaving_bytes += bytes;
        Ok(keys)
    }
}

impl<C: KeyedColumns> KeyedState<C> {
    /// Lets keys that the stream has left behind go to disk unsorted, if a column of theirs has whole numbers
    /// or times. For operators that find keys only by loading them, and keep no ids between loads:
    /// neither [`KeyedState::disk`] nor [`KeyedAccess::known_rows`] knows such keys. Each load and
    /// each restore may then read and write the disk, and fail with it.
    ///
    /// **Errors**: columns that cannot be encoded.
    pub fn allow_cold_keys(&mut self) -> Result<()> {
        let column = self.open().keys.last_word_column();
        let cold = |column: usize| ColdRows::new(&self.context.stores, self.layout.schema(), column);
        self.cold = column.map(cold).transpose()?;
        Ok(())
    }

    /// Whether no row is on disk.
    pub fn is_all_in_memory(&self) -> bool {
        self.disk.is_empty() && !self.has_cold_keys()
    }

    /// Whether there are blocks of cold keys on disk.
    pub fn has_cold_keys(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.is_empty())
    }
}

impl<C: KeyedColumns> KeyedAccess<'_, C> {
    /// Writes the cold keys to disk, if they have most of the bytes that may go there. Whether it did.
    ///
    /// **Errors**: the store cannot write; nothing is lost then.
    pub(super) fn spill_cold(&mut self) -> Result<bool> {
        self.state.spill_cold_at = usize::MAX;
        let KeyedState { memory, cold: Some(cold), layout, context, restore: Restore::Over, .. } =
            &mut *self.state
        else {
            return Ok(false);
        };
        let sizes = context.stores.sizes();
        let Some(ColdKeys { leaving, blocks, staying, .. }) = memory.choose_cold(cold, &sizes)? else {
            return Ok(false);
        };
        let write = |(places, _): (Range<usize>, _)| {
            let ids = &leaving[places];
            let (key_groups, mut columns) = memory.keys.keys(ids, context.key_group_count)?;
            columns.extend(memory.columns.copy(ids)?()?);
            cold.write(&layout.keyed_batch(key_groups, columns)?, memory.columns.expiry_of(ids))
        };
        let blocks: Vec<ColdBlock> = blocks.into_iter().map(write).collect::<Result<_>>()?;
        let staying_bytes = self.size_bytes() / self.keys.id_bound() * staying.len();
        self.evict(leaving, &staying)?;
        if let Some(cold) = &mut self.state.cold {
            blocks.into_iter().for_each(|block| cold.add(block));
        }
        let least = self.size_bytes() + sizes.bytes_at_once;
        self.state.spill_cold_at = least.max(GROWTH * staying_bytes);
        Ok(true)
    }

    /// Once cold keys have had to leave and none came back, the next ones do not wait until memory is used up
    /// again. So the table stays in the caches, and does not get new pages from the system for each spill.
    pub(super) fn spill_cold_early(&mut self) {
        if self.state.memory_bytes < self.state.spill_cold_at {
            return;
        }
        let count = self.keys.len();
        match self.spill_cold() {
            // As many will come again.
            Ok(_) => self.keys.make_room(count),
            Err(error) => tracing::warn!("keys that get no more rows stay in memory: {error}"),
        }
    }

    /// Reads back some of the cold keys that [`KeyedAccess::load`] would read for a batch. Whether there are
    /// more. One batch may meet all of them, and a task has to give up its thread in between.
    ///
    /// **Errors**: the store cannot read, or has no room for runs; the state must not be used any more then.
    pub fn load_some_cold(&mut self, records: &RecordBatch) -> Result<bool> {
        let Some(cold) = &self.state.cold else { return Ok(false) };
        self.load_some_cold_within(records.column(self.keys.columns()[cold.column]))
    }

    /// As [`KeyedAccess::load_some_cold`], for the values of [`KeyedAccess::load_within`].
    pub fn load_some_cold_within(&mut self, values: &ArrayRef) -> Result<bool> {
        if !self.state.has_cold_keys() {
            return Ok(false);
        }
        self.end_restore()?;
        self.load_next_blocks(&positions(values))
    }

    /// Reads back all blocks that may have one of some keys, given by a function for each of their columns.
    /// Ids may be different afterwards.
    ///
    /// **Errors**: as [`KeyedAccess::load_some_cold`].
    pub(super) fn load_cold<'k>(&mut self, key: impl Fn(&Self, usize) -> &'k ArrayRef) -> Result<()> {
        let Some(values) = self.state.cold.as_ref().map(|cold| key(self, cold.column)) else { return Ok(()) };
        let positions = positions(values);
        self.state.cold.iter_mut().for_each(|cold| cold.note_rows(&positions));
        while self.load_next_blocks(&positions)? {}
        Ok(())
    }

    /// Whether more blocks have one of these positions.
    fn load_next_blocks(&mut self, positions: &[i64]) -> Result<bool> {
        let Some(cold) = self.state.cold.as_mut().filter(|cold| !cold.is_empty()) else { return Ok(false) };
        let (blocks, more) = cold.take_blocks_at(positions);
        let was_loading = std::mem::replace(&mut cold.is_loading, more > 0);
        if !was_loading && blocks.len() + more > self.state.context.stores.sizes().cold_overlap_max {
            tracing::warn!(
                "this task stands still while it reads cold keys back: {} blocks",
                blocks.len() + more
            );
            self.spill_all()?;
        }
        for block in &blocks {
            self.state.spill_cold_at = usize::MAX;
            self.load_block(block)?;
        }
        // One batch may meet far more rows than memory holds. In runs they are found one by one.
        if more > 0 {
            self.spill_all()?;
        }
        Ok(more > 0)
    }

    fn load_block(&mut self, block: &ColdBlock) -> Result<()> {
        let rows = block.read()?;
        let (keys, after_key) = rows.columns()[1..].split_at(self.keys.columns().len());
        self.keys.intern_keys(keys, rows.num_rows())?;
        self.admit()?;
        let KeyedMemory { keys, columns, .. } = &mut *self.state.memory;
        let mut found = FoundRows { ids: keys.ids().to_vec(), columns: after_key.to_vec() };
        found.retain(|after_key, row| !columns.is_expired(after_key, row))?;
        columns.restore(&found.ids, &found.columns)?;
        self.drop_unused_keys();
        Ok(())
    }

    /// Makes rows of a checkpoint that were cold a block again. If it returns `false`, they go to memory.
    pub(super) fn adopt_cold(&mut self, rows: &StateRows) -> Result<bool> {
        let (key_count, (columns, row_count)) = (self.keys.columns().len(), self.without_expired(rows)?);
        let KeyedState { memory, cold, layout, context, .. } = &mut *self.state;
        let has_room = |cold: &ColdRows| cold.has_room_at(&[bounds(&columns[cold.column])], row_count);
        let Some(cold) = cold.as_mut().filter(|cold| row_count > 0 && has_room(cold)) else {
            return Ok(false);
        };
        let Some(end) = memory.columns.adopt(&rows.columns[key_count..]) else { return Ok(false) };
        let hashes = memory.keys.hashes_of(&columns[..key_count], row_count)?;
        let key_groups = hashes.into_iter().map(|hash| group_of(hash, context.key_group_count)).collect();
        let adopted = cold.write(&layout.keyed_batch(key_groups, columns)?, end).map(|block| cold.add(block));
        Ok(adopted.inspect_err(|error| tracing::warn!("cold keys are restored into memory: {error}")).is_ok())
    }
}
