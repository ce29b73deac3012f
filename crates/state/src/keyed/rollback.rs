//! Lets a large table outlive its task, and go back to a barrier in the next one. `keyed.rs`
//! tells it of barriers and changes, and a restore offers a [`RollbackPoint`] in the place of the rows that
//! were in memory. It does not know whether the task has ended in good order: then nobody keeps the point.
//!
//! Without it, the loss of one worker made all others read their whole state again. Going back costs as much
//! as has changed since the barrier. It relies on the rule that checkpoints rely on: a key is named before it
//! changes.

use std::sync::Arc;

use arrow_array::UInt32Array;
use arrow_select::take::take_arrays;
use weir_core::KeyGroupRange;
use weir_core::planted::{self, planted};

use super::{KeyedAccess, KeyedColumns, KeyedMemory, KeyedState, REMOVED_AT_ONCE, Restore};
use crate::id_set::IdSet;
use crate::layout::Layout;
use crate::undo_log::{EarlierRows, UndoInterval, UndoLog};
use crate::{CopiedShare, Result, RollbackPoint, SharedMemory, StateStores};

/// Barriers without a log after one has overflowed. Where most keys change, every one would, for nothing.
const BARRIERS_AFTER_OVERFLOW: u8 = 7;

/// Notes the changes of a table since its last barrier.
pub(super) struct UndoWriter {
    log: UndoLog,
    /// The ids below `id_bound` that have changed.
    changed: IdSet,
    id_bound: u32,
    bytes_max: usize,
    /// There may have been deletions at one of the barriers.
    had_deletions: bool,
    _share: CopiedShare,
}

/// A table without a task.
struct LeftTable<C> {
    memory: SharedMemory<KeyedMemory<C>>,
    layout: Arc<Layout>,
    key_groups: (KeyGroupRange, u32),
    id_bound: usize,
    had_deletions: bool,
    _share: CopiedShare,
}

impl UndoWriter {
    /// Copies the rows of the ids that change for the first time. Whether the log has room for them.
    fn note<C: KeyedColumns>(
        &mut self,
        memory: &KeyedMemory<C>,
        ids: &[u32],
        stores: &StateStores,
    ) -> Result<bool> {
        let is_first = |id: &u32| *id < self.id_bound && self.changed.insert(*id);
        let (ids, mut unused_ids): (Vec<u32>, Vec<u32>) =
            ids.iter().copied().filter(is_first).partition(|id| memory.has_own_row(*id));
        if ids.iter().map(|id| memory.columns.bytes_of(*id)).sum::<usize>() > self.bytes_max {
            return Ok(false);
        }
        let sizes = stores.sizes();
        let only_unused = (ids.is_empty() && !unused_ids.is_empty()).then_some(&[][..]);
        for ids in sizes.copy_steps(&ids, |id| memory.bytes_of(*id)).chain(only_unused) {
            let (keys, columns) = (memory.keys.columns_of(ids)?, memory.columns.copy(ids)?()?);
            // Some columns only know the mean size of their keys.
            let bytes: usize = keys.iter().chain(&columns).map(|column| column.get_array_memory_size()).sum();
            let (ids, unused_ids) = (ids.to_vec(), std::mem::take(&mut unused_ids));
            let bytes =
                bytes + size_of::<EarlierRows>() + (ids.len() + unused_ids.capacity()) * size_of::<u32>();
            if !self.log.make_room(bytes, self.bytes_max) {
                return Ok(false);
            }
            self.log.add(EarlierRows {
                ids,
                unused_ids,
                keys,
                columns,
                _share: stores.copied_bytes().add(bytes),
            });
        }
        Ok(true)
    }
}

impl<C: KeyedColumns> KeyedMemory<C> {
    /// Gives all keys the rows that they had before the first of these intervals.
    fn undo(&mut self, intervals: Vec<UndoInterval>) -> Result<()> {
        let Some(id_bound) = intervals.first().map(|first| first.id_bound) else { return Ok(()) };
        let (mut seen, mut emptied) = (IdSet::with_room(id_bound as usize), Vec::new());
        emptied.extend(id_bound..self.keys.id_bound() as u32);
        // Of the rows of one id, the oldest is that of the barrier.
        let mut earlier = Vec::new();
        for rows in intervals.into_iter().flat_map(|interval| interval.rows) {
            let mut is_oldest = |id: u32| id < id_bound && seen.insert(id);
            let places: Vec<u32> =
                (0..rows.ids.len() as u32).filter(|at| is_oldest(rows.ids[*at as usize])).collect();
            emptied.extend(places.iter().map(|at| rows.ids[*at as usize]));
            emptied.extend(rows.unused_ids.iter().filter(|id| is_oldest(**id)));
            earlier.extend((!places.is_empty()).then(|| (rows, UInt32Array::from(places))));
        }
        // Keys keep their ids for now: most get a row again.
        emptied.retain(|id| self.columns.holds(*id));
        for id in &emptied {
            self.columns.remove(*id);
            self.on_disk.remove(*id);
        }
        for (EarlierRows { ids, mut keys, mut columns, .. }, places) in earlier {
            if places.len() < ids.len() {
                (keys, columns) = (take_arrays(&keys, &places, None)?, take_arrays(&columns, &places, None)?);
            }
            self.keys.intern_keys(&keys, places.len())?;
            self.columns.resize(self.keys.id_bound());
            self.columns.restore(self.keys.ids(), &columns)?;
            emptied.extend(self.keys.ids().iter().filter(|id| !self.columns.holds(**id)));
        }
        emptied.retain(|id| !self.columns.holds(*id));
        emptied.sort_unstable();
        emptied.dedup();
        for ids in emptied.chunks(REMOVED_AT_ONCE) {
            self.keys.prefetch(ids);
            ids.iter().for_each(|id| self.keys.remove(*id));
        }
        Ok(())
    }
}

impl<C: KeyedColumns> KeyedAccess<'_, C> {
    /// A barrier. `None` for a table that is read as fast as it is rolled back, or cannot be.
    pub(super) fn begin_undo(&mut self) -> Option<RollbackPoint> {
        let (bytes, id_bound, sizes) =
            (self.size_bytes(), self.keys.id_bound(), self.state.context.stores.sizes());
        // Without key columns, ids begin anew when the only key goes.
        let has_keys = id_bound > 0 && !self.keys.columns().is_empty();
        let is_paused = self.state.undo_pause > 0;
        self.state.undo_pause -= u8::from(is_paused);
        if !C::ROLLS_BACK || !has_keys || is_paused || bytes < sizes.rollback_bytes_min {
            self.give_up_undo();
            return None;
        }
        let (log, had_deletions) =
            self.state.undo.take().map(|undo| (undo.log, undo.had_deletions)).unwrap_or_default();
        let point = log.begin(id_bound as u32);
        self.state.undo = Some(UndoWriter {
            log,
            changed: IdSet::with_room(id_bound),
            id_bound: id_bound as u32,
            bytes_max: bytes / 100 * sizes.undo_percent,
            had_deletions: had_deletions || self.state.has_deletions,
            _share: self.state.context.stores.copied_bytes().add(id_bound / 8),
        });
        Some(point)
    }

    /// What is kept of these keys is about to change.
    pub(super) fn note_for_undo(&mut self, ids: &[u32]) {
        self.state.undo.take_if(|undo| !undo.log.is_needed());
        let KeyedState { undo: Some(undo), memory, context, layout, undo_pause, .. } = &mut *self.state
        else {
            return;
        };
        let reason = match undo.note(memory, ids, &context.stores) {
            Ok(true) => return,
            Ok(false) => "too much of it has changed since the checkpoint".to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::debug!(table = layout.name(), "a restart would read this table: {reason}");
        *undo_pause = BARRIERS_AFTER_OVERFLOW;
        self.give_up_undo();
    }

    /// The table changes in a way that the log does not hold.
    pub(super) fn give_up_undo(&mut self) {
        self.state.undo.take().into_iter().for_each(|undo| undo.log.give_up());
    }

    /// Takes the table that an earlier task has left, as it was at a barrier. If it cannot, nothing changes,
    /// and the rows come later.
    ///
    /// **Errors**: earlier rows that cannot be read; the state must not be used any more then.
    pub(super) fn roll_back(&mut self, point: &RollbackPoint) -> Result<()> {
        let KeyedState { memory, layout, context, restore, has_deletions, .. } = &mut *self.state;
        // Removing a new key takes longer than reading an old one.
        let new_max = |old: usize| old.saturating_mul(2 * context.stores.sizes().undo_percent) / 100;
        let fits = |left: &LeftTable<C>, first: &UndoInterval| {
            left.id_bound - first.id_bound as usize <= new_max(first.id_bound as usize)
                && (left.layout.name(), left.layout.schema()) == (layout.name(), layout.schema())
                && left.key_groups == (context.key_groups, context.key_group_count)
        };
        let is_untouched = *restore == Restore::ByOrigin && memory.keys.id_bound() == 0;
        let Some((left, intervals)) = is_untouched.then(|| point.take(fits)).flatten() else { return Ok(()) };
        let mut old = left.memory.into_memory();
        old.keys.forget_other_table();
        old.columns.roll_back(&memory.columns);
        if !planted(planted::ROLLBACK_UNDOES_NOTHING) {
            old.undo(intervals)?;
        }
        memory.replace(old);
        *has_deletions |= left.had_deletions;
        Ok(())
    }
}

impl<C: KeyedColumns> Drop for KeyedState<C> {
    fn drop(&mut self) {
        let Some(UndoWriter { log, had_deletions, .. }) = self.undo.take() else { return };
        if self.is_open {
            return log.give_up();
        }
        log.leave(|| {
            Box::new(LeftTable {
                id_bound: self.memory.look(|memory| memory.keys.id_bound()),
                memory: self.memory.leave(),
                layout: Arc::clone(&self.layout),
                key_groups: (self.context.key_groups, self.context.key_group_count),
                had_deletions,
                _share: self.context.stores.copied_bytes().add(self.memory_bytes),
            })
        });
    }
}
