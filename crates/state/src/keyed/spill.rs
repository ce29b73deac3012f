//! Which keys go to disk, and when they leave memory.
//!
//! A large table goes in parts, between which its task takes input. New keys take the ids that a part has
//! freed, so the table does not grow meanwhile. Its memory is given back when few keys are left.

use super::{KeyedAccess, KeyedColumns, KeyedMemory, LONG_BYTES, REMOVED_AT_ONCE, Restore};
use crate::Result;

/// Writing keys to disk is worth it when they are at least one part in this many of all keys in memory.
const WORTH_PART: usize = 16;

impl<C: KeyedColumns> KeyedMemory<C> {
    fn can_leave(&self, id: u32) -> bool {
        self.columns.holds(id) && self.columns.has_row(id) && self.columns.can_spill(id)
    }

    /// The keys after the last part, if there are enough for another one. Large keys wait for
    /// [`KeyedAccess::spill`], before which their operator may split them.
    fn next_part(&self, (count, bytes_max): (usize, usize), large_bytes: usize) -> Option<Vec<u32>> {
        let (bound, mut part, mut bytes) = (self.keys.id_bound() as u32, Vec::new(), 0);
        let first = self.next_spilled.min(bound);
        for id in (first..bound).chain(0..first).filter(|id| self.can_leave(*id)) {
            if self.columns.bytes_of(id) <= large_bytes {
                part.push(id);
                bytes += self.bytes_of(id);
            }
            if part.len() >= count || bytes >= bytes_max {
                return Some(part);
            }
        }
        None
    }
}

impl<C: KeyedColumns> KeyedAccess<'_, C> {
    /// Writes the next part of a large table to disk, and returns whether there was one.
    /// [`KeyedAccess::spill`] writes the rest.
    ///
    /// **Errors**: as [`KeyedAccess::spill`].
    pub fn spill_oldest(&mut self) -> Result<bool> {
        let sizes = self.state.context.stores.sizes();
        let (count, mut bytes) = sizes.spilled_at_once;
        let is_small = self.keys.len() < count && self.size_bytes() / 2 < bytes;
        if is_small || self.keys.columns().is_empty() || self.state.restore != Restore::Over {
            return Ok(false);
        }
        // A checkpoint needs a copy of each part. If it falls behind, it had better keep the table itself.
        if self.state.memory.is_read() {
            if self.state.memory.waiting_bytes() > 2 * sizes.bytes_at_once {
                return Ok(false);
            }
            bytes = bytes.min(sizes.bytes_at_once);
        }
        let Some(part) = self.next_part((count, bytes), sizes.large_key_bytes) else { return Ok(false) };
        // The log would copy the part once more, and would not hold the next ones.
        self.give_up_undo();
        self.before_change(&part)?;
        self.expire_on_disk();
        let (memory, disk) = (&*self.state.memory, &mut self.state.disk);
        disk.put(memory, part.iter().copied().filter(|id| memory.has_own_row(*id)).collect())?;
        self.next_spilled = part.last().map_or(0, |id| id + 1);
        self.forget_all(&part);
        Ok(true)
    }

    /// Writes keys to disk if that frees enough memory.
    ///
    /// **Errors**: the store cannot write; nothing is lost then.
    pub fn spill(&mut self) -> Result<()> {
        // However few keys the parts have left, the room of the others is still held.
        if self.next_spilled > 0 || self.is_worth_spilling() { self.spill_all() } else { Ok(()) }
    }

    pub(crate) fn is_worth_spilling(&self) -> bool {
        let (bytes, held) = (self.size_bytes(), self.keys.len());
        let leaving = held.saturating_sub(self.columns.unspillable_max());
        let bytes_min = self.state.disk.size_bytes() / self.state.context.stores.sizes().worth_part;
        leaving > 0 && leaving >= held / WORTH_PART && bytes >= bytes_min
    }

    /// Writes all keys to disk that may go there.
    ///
    /// **Errors**: as [`KeyedAccess::spill`].
    pub fn spill_all(&mut self) -> Result<()> {
        self.spill_sorted(|_| {})
    }

    /// The same for a caller that can sort ids by their stored keys. A large key group then becomes one file,
    /// instead of several that overlap.
    pub(crate) fn spill_sorted(&mut self, sort: impl FnOnce(&mut [u32])) -> Result<()> {
        // Without key columns there is one key.
        if self.keys.columns().is_empty() {
            return Ok(());
        }
        self.expire_on_disk();
        let (memory, disk) = (&*self.state.memory, &mut self.state.disk);
        let can_leave = |id: &u32| memory.can_leave(*id);
        // Memory is used up, so there is one long list of ids at a time.
        let mut written: Vec<u32> =
            memory.held_ids().filter(|id| can_leave(id) && memory.has_own_row(*id)).collect();
        sort(&mut written);
        disk.put(memory, written)?;
        let (leaving, staying): (Vec<u32>, Vec<u32>) = memory.held_ids().partition(can_leave);
        self.next_spilled = 0;
        self.evict(leaving, &staying)
    }

    /// Forgets keys whose rows have been written. `staying` are all others.
    fn evict(&mut self, leaving: Vec<u32>, staying: &[u32]) -> Result<()> {
        // A new table for the keys that stay is a copy of them. Memory that is used up has no room for that
        // when most keys stay. Nor may a hot key with long lists be copied whenever some small ones leave.
        // Free ids count as leaving: the room of a burst would otherwise stay in the budget for ever.
        let bytes_of = |ids: &[u32]| ids.iter().map(|id| self.bytes_of(*id)).sum::<usize>();
        let staying_bytes = bytes_of(staying);
        if 2 * staying.len() > self.keys.id_bound()
            || (staying_bytes > LONG_BYTES && staying_bytes > bytes_of(&leaving))
        {
            self.before_change(&leaving)?;
            self.forget_all(&leaving);
        } else {
            self.keep_only(staying)
        }
        Ok(())
    }

    fn forget_all(&mut self, ids: &[u32]) {
        for ids in ids.chunks(REMOVED_AT_ONCE) {
            self.keys.prefetch(ids);
            ids.iter().for_each(|id| self.forget(*id));
        }
    }
}
