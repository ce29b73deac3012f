//! What an operator keeps per key: in memory, on disk, and in checkpoints. `first_by_key`, `last_by_key` and
//! the kept rows of changing streams use it. The operator says in [`KeyedColumns`] what it keeps, and is
//! otherwise only its logic.
//!
//! ```text
//! open      begins a call of the operator: no checkpoint reads the memory during it
//!   load      gives the keys of a batch their ids; loads what is on disk of them with one look-up; copies
//!             what a checkpoint still needs of them
//!   columns   plain vectors by id, for the operator's loop over the rows of the batch
//! drop      ends the call
//! ```
//! No row waits for the disk, a lock or an allocation of its own: only batches do.
//!
//! A key may be removed while an older row of it is on disk. Then the library keeps a deletion in the place
//! of the row, until the next spill.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use weir_core::KeyGroupRange;

use crate::disk_rows::{DiskRows, FOREVER};
use crate::id_set::IdSet;
use crate::key_store::WordKeys;
use crate::layout::Layout;
use crate::native::with_ids;
use crate::shared::{CopiedRows, TableRows};
use crate::store::table::KeyRange;
use crate::{FrozenPiece, FrozenTable, KeyIds, Result, SharedMemory, StateError, StateStores, origin};

mod restore;
mod rollback;
mod spill;

use restore::Restore;
use rollback::UndoWriter;

/// Which keys a subtask owns, and where state goes that memory does not hold.
#[derive(Clone, Debug)]
pub struct KeyedContext {
    /// The key groups of the subtask.
    pub key_groups: KeyGroupRange,
    /// Key groups of the job.
    pub key_group_count: u32,
    /// The worker's state store.
    pub stores: StateStores,
}

/// Columns that were copied as they were in memory. The call makes arrays of them, beside the stream.
pub type CopiedColumns = Box<dyn FnOnce() -> Result<Vec<ArrayRef>> + Send>;

/// What is kept of keys, by their ids. The table of a checkpoint has a row per key: the columns of the key,
/// then these.
pub trait KeyedColumns: Send + Sized + 'static {
    /// Whether the columns may go to the next run of their task, with [`KeyedColumns::roll_back`]. All that
    /// is kept of a key must then be in its row or follow from it, and its operator must not have to see the
    /// rows that it restores.
    const ROLLS_BACK: bool = false;

    /// How many clocks the timers of [`KeyedColumns::due`] have.
    const CLOCKS: usize = 0;

    /// These columns of an earlier task take the place of `restored`, which have no key. Takes from them
    /// whatever is not kept by key, such as the watermark. Then the keys that have changed since the barrier
    /// are removed, and restored from their earlier rows.
    fn roll_back(&mut self, _restored: &Self) {}

    /// Makes room for the ids below `bound`. Nothing is kept of new ids.
    fn resize(&mut self, bound: usize);

    /// Whether something is kept of a key.
    fn holds(&self, id: u32) -> bool;

    /// Forgets what is kept of a key.
    fn remove(&mut self, id: u32);

    /// What is kept of some keys, numbered anew in this order.
    fn select(&self, ids: &[u32]) -> Self;

    /// Copies the rows of some keys, which all have one.
    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns>;

    /// Adds rows from disk or from a checkpoint, in any order. Where something is kept already, the newer of
    /// both wins.
    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()>;

    /// [`KeyedColumns::resize`] and [`KeyedColumns::restore`] at once, for rows of a checkpoint whose ids
    /// follow all that there are. `false`, without a change, where it is not sure that each of them is kept
    /// and none is a deletion.
    fn append(&mut self, _ids: &[u32], _columns: &[ArrayRef]) -> Result<bool> {
        Ok(false)
    }

    /// Not less than the version of any row so far; 0 in a table without versions. It is all that a restore
    /// hears of a generation that it takes. `None` if the operator has to see every row instead.
    fn newest_version(&self) -> Option<i64> {
        None
    }

    /// Rows of a table with this [`KeyedColumns::newest_version`] are on disk now.
    fn adopt_version(&mut self, _newest: i64) {}

    /// Bytes of memory held.
    fn size_bytes(&self) -> usize;

    /// Bytes of any length that are kept of a key. Columns of fixed width have none.
    fn bytes_of(&self, _id: u32) -> usize {
        0
    }

    /// Whether a key has a row in the table.
    fn has_row(&self, id: u32) -> bool {
        self.holds(id)
    }

    /// Whether the row of a key is all that is kept of it, so that the key may go to disk.
    fn can_spill(&self, _id: u32) -> bool {
        true
    }

    /// At most this many keys cannot go to disk. The library asks again and again while memory is used up, so
    /// the answer must cost nothing.
    fn unspillable_max(&self) -> usize {
        0
    }

    /// Whether the row of a key never changes any more. Such a row is not written again when it came from
    /// disk.
    fn is_final(&self, _id: u32) -> bool {
        false
    }

    /// How far time has come, for rows that expire.
    fn now(&self) -> i64 {
        i64::MIN
    }

    /// When the rows of all these keys have expired, also older ones on disk.
    fn expiry_of(&self, _ids: &[u32]) -> i64 {
        FOREVER
    }

    /// Whether a row of the table, given by its columns after the key, has expired. It then counts as absent.
    fn is_expired(&self, _columns: &[ArrayRef], _row: usize) -> bool {
        false
    }

    /// Keeps a deletion of a key in the place of what was kept: a row that says that there is none, and is
    /// newer than all before. `false` where the table has no such rows; its rows must then expire before
    /// their keys are removed.
    fn delete(&mut self, _id: u32) -> bool {
        false
    }

    /// Whether a deletion is kept of a key.
    fn is_deleted(&self, _id: u32) -> bool {
        false
    }

    /// Whether the deletion of a key has something that the key takes over if it comes back. It is then kept
    /// also without a row on disk, or results would depend on what went there.
    fn is_inherited(&self, _id: u32) -> bool {
        false
    }

    /// When a key that goes to disk has to be [loaded](KeyedAccess::load_due) again, by one of the clocks:
    /// the time of its first timer, or [`FOREVER`]. Its row must not expire before that has fired.
    fn due(&self, _id: u32, _clock: usize) -> i64 {
        FOREVER
    }
}

/// The greatest value in a column of numbers or times of 64 bits.
pub fn greatest(column: &ArrayRef) -> i64 {
    let words = WordKeys::read(column.as_ref());
    // In one lane, each comparison would wait for the one before.
    let (chunks, rest) = words.as_chunks::<8>();
    let lanes =
        chunks.iter().fold([i64::MIN; 8], |lanes, chunk| std::array::from_fn(|at| lanes[at].max(chunk[at])));
    lanes.iter().chain(rest).copied().fold(i64::MIN, i64::max)
}

/// Keys in memory, and what is kept of them.
pub struct KeyedMemory<C> {
    /// The ids of the keys.
    pub keys: KeyIds,
    /// What is kept, by id.
    pub columns: C,
    /// Keys whose final rows are on disk.
    on_disk: IdSet,
    /// The id at which the next part of a spill begins; 0 before the first.
    next_spilled: u32,
    /// Per key a row of the current batch, for operators that choose one; [`NO_ROW`] between batches.
    pub row_of_key: Vec<u32>,
}

/// No row of the current batch.
pub const NO_ROW: u32 = u32::MAX;

/// Keyed state of one subtask.
pub struct KeyedState<C: KeyedColumns> {
    memory: SharedMemory<KeyedMemory<C>>,
    disk: DiskRows,
    layout: Arc<Layout>,
    context: KeyedContext,
    /// Bytes of the memory at the end of the last call.
    memory_bytes: usize,
    restore: Restore,
    /// There may be deletions in memory.
    has_deletions: bool,
    /// Only while somebody may want the table as it was at a barrier.
    undo: Option<UndoWriter>,
    /// So many barriers begin no undo log.
    undo_pause: u8,
    /// A call has begun and not ended. After a panic it stays so.
    is_open: bool,
}

/// How far [`KeyedAccess::next_rows`] has come.
pub struct RowScan(KeyRange);

/// Keyed state during a call of its operator.
pub struct KeyedAccess<'s, C: KeyedColumns> {
    state: &'s mut KeyedState<C>,
}

impl<C: KeyedColumns> KeyedState<C> {
    /// Empty state. `layout` is that of the table: the columns of the key, then those of `columns`.
    ///
    /// **Errors**: key columns that cannot be encoded.
    pub fn new(context: KeyedContext, layout: Layout, keys: KeyIds, columns: C) -> Result<Self> {
        let disk = DiskRows::new(&context, &layout, keys.columns().len(), C::CLOCKS)?;
        let memory = KeyedMemory::new(keys, columns, IdSet::default());
        Ok(KeyedState {
            memory: SharedMemory::new(memory, &context.stores),
            disk,
            layout: Arc::new(layout),
            context,
            memory_bytes: 0,
            restore: Restore::ByOrigin,
            has_deletions: false,
            undo: None,
            undo_pause: 0,
            is_open: false,
        })
    }

    /// Begins a call of the operator.
    #[inline]
    pub fn open(&mut self) -> KeyedAccess<'_, C> {
        self.memory.acquire();
        self.is_open = true;
        KeyedAccess { state: self }
    }

    /// The table of a checkpoint.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Bytes held in memory, also for what is on disk.
    pub fn size_bytes(&self) -> usize {
        self.memory_bytes + self.disk.size_bytes() + self.memory.layer_bytes()
    }

    /// Whether there may be keys that memory does not hold.
    #[inline]
    pub fn has_spilled(&self) -> bool {
        !self.disk.is_empty()
    }

    /// No timer of a spilled key is due before this time. It costs nothing.
    #[inline]
    pub fn next_due(&self, clock: usize) -> Option<i64> {
        Some(self.disk.earliest(clock)).filter(|time| *time < FOREVER)
    }
}

impl<C: KeyedColumns> Deref for KeyedAccess<'_, C> {
    type Target = KeyedMemory<C>;

    #[inline]
    fn deref(&self) -> &KeyedMemory<C> {
        &self.state.memory
    }
}

impl<C: KeyedColumns> DerefMut for KeyedAccess<'_, C> {
    #[inline]
    fn deref_mut(&mut self) -> &mut KeyedMemory<C> {
        &mut self.state.memory
    }
}

impl<C: KeyedColumns> Drop for KeyedAccess<'_, C> {
    fn drop(&mut self) {
        self.state.memory_bytes = self.state.memory.size_bytes();
        // What a panic left half done must not get into a checkpoint.
        if !std::thread::panicking() {
            self.state.memory.release();
            self.state.is_open = false;
        }
    }
}

impl<C: KeyedColumns> KeyedMemory<C> {
    fn new(keys: KeyIds, columns: C, on_disk: IdSet) -> Self {
        KeyedMemory { keys, columns, on_disk, next_spilled: 0, row_of_key: Vec::new() }
    }

    fn size_bytes(&self) -> usize {
        let rows = self.row_of_key.capacity() * size_of::<u32>();
        self.keys.size_bytes() + self.columns.size_bytes() + self.on_disk.size_bytes() + rows
    }

    /// The last row of each key of the batch that was loaded last, with the key, in the order of the rows.
    pub fn last_rows(&mut self) -> Vec<(u32, u32)> {
        let KeyedMemory { keys, row_of_key, .. } = self;
        row_of_key.resize(keys.id_bound(), NO_ROW);
        let rows = || (0u32..).zip(keys.ids().iter().copied());
        rows().for_each(|(row, id)| row_of_key[id as usize] = row);
        let last: Vec<(u32, u32)> = rows().filter(|(row, id)| row_of_key[*id as usize] == *row).collect();
        last.iter().for_each(|(_, id)| row_of_key[*id as usize] = NO_ROW);
        last
    }

    /// The keys of which something is kept.
    pub fn held_ids(&self) -> impl Iterator<Item = u32> {
        (0..self.keys.id_bound() as u32).filter(|id| self.columns.holds(*id))
    }

    /// Whether the key has a row that is not on disk in the same form.
    fn has_own_row(&self, id: u32) -> bool {
        self.columns.has_row(id) && !self.on_disk.contains(id)
    }

    /// About how many bytes a key takes with what is kept of it.
    fn bytes_of(&self, id: u32) -> usize {
        const FIXED_BYTES: usize = 32;
        FIXED_BYTES + self.keys.bytes_of(id) + self.columns.bytes_of(id)
    }

    /// Forgets a key. Its id will be given to another one.
    fn forget(&mut self, id: u32) {
        self.columns.remove(id);
        self.on_disk.remove(id);
        self.keys.remove(id);
    }

    fn select(&self, ids: &[u32]) -> Self {
        let mut on_disk = IdSet::default();
        let selected = (0u32..).zip(ids).filter(|(_, id)| self.on_disk.contains(**id));
        selected.for_each(|(new, _)| _ = on_disk.insert(new));
        KeyedMemory::new(self.keys.select(ids), self.columns.select(ids), on_disk)
    }
}

impl<C: KeyedColumns> KeyedAccess<'_, C> {
    /// Gives the keys of a batch their ids, `keys.ids()`. From here on what is kept of them is in memory and
    /// may change.
    ///
    /// **Errors**: the store cannot read.
    pub fn load(&mut self, records: &RecordBatch) -> Result<()> {
        self.load_blind(records)?;
        self.load_from_disk()
    }

    /// As [`KeyedAccess::load`], for so many keys that are given as columns.
    ///
    /// **Errors**: the store cannot read.
    pub fn load_keys(&mut self, keys: &[ArrayRef], count: usize) -> Result<()> {
        self.end_restore()?;
        self.keys.intern_keys(keys, count)?;
        self.admit()?;
        self.load_from_disk()
    }

    /// As [`KeyedAccess::load`], for entries [within](KeyIds::within) keys. Each is given by the id that its
    /// key has in another table, always the same one, and by its value.
    ///
    /// **Errors**: the store cannot read.
    pub fn load_within(&mut self, keys: (&KeyIds, &[u32]), values: &ArrayRef) -> Result<()> {
        self.end_restore()?;
        self.keys.intern_within(keys, values)?;
        self.admit()?;
        self.load_from_disk()
    }

    /// As [`KeyedAccess::load`], for rows that replace what is kept whatever it is: rows on disk stay there.
    ///
    /// **Errors**: keys that cannot be encoded; a damaged store.
    pub fn load_blind(&mut self, records: &RecordBatch) -> Result<()> {
        self.end_restore()?;
        self.keys.intern(records)?;
        self.admit()
    }

    /// Loads at most `count` spilled keys whose timers of a clock are due at `now`, earliest first, and
    /// returns those of which something is kept, each once. `None` if no timer is due. The timers are gone
    /// then; [`KeyedColumns::restore`] has set those in memory. A key may come in vain, also several times.
    ///
    /// **Errors**: the store cannot read.
    pub fn load_due(&mut self, clock: usize, now: i64, count: usize) -> Result<Option<Vec<u32>>> {
        if self.state.next_due(clock).is_none_or(|time| time > now) {
            return Ok(None);
        }
        self.end_restore()?;
        let due = self.state.disk.pop_due(clock, now, count.max(1))?;
        let keys = self.state.disk.format.keys.decode(due.iter())?;
        self.load_keys(&keys, due.len())?;
        let mut ids = self.keys.ids().to_vec();
        ids.retain(|id| self.columns.holds(*id) && !self.columns.is_deleted(*id));
        ids.sort_unstable();
        ids.dedup();
        self.drop_unused_keys();
        Ok(Some(ids))
    }

    /// Spills all keys that can be, and begins to read the spilled ones. Nothing may change meanwhile.
    ///
    /// **Errors**: as [`KeyedAccess::spill`].
    pub fn scan(&mut self) -> Result<RowScan> {
        self.end_restore()?;
        self.spill_all()?;
        Ok(RowScan(self.state.disk.all_rows()))
    }

    /// At most `count` further rows, perhaps none, by key group and key; `None` after the last. They have the
    /// columns of the key, then the others. Of deletions only [inherited](KeyedColumns::is_inherited) ones
    /// come.
    ///
    /// **Errors**: the store cannot read.
    pub fn next_rows(&self, scan: &mut RowScan, count: usize) -> Result<Option<Vec<ArrayRef>>> {
        if scan.0.is_empty() {
            return Ok(None);
        }
        let (disk, step) = (&self.state.disk, (count, self.state.context.stores.sizes().bytes_at_once));
        let rows = disk.format.batch(&disk.read_front(&mut scan.0, step)?)?;
        let after_key = &rows.columns()[1 + self.keys.columns().len()..];
        let is_live: BooleanArray =
            (0..rows.num_rows()).map(|row| Some(!self.columns.is_expired(after_key, row))).collect();
        Ok(Some(filter_record_batch(&rows, &is_live)?.columns()[1..].to_vec()))
    }

    pub(crate) fn disk(&self) -> &DiskRows {
        &self.state.disk
    }

    /// The rows of which something may be kept, in memory or on disk, by the hashes of their keys. Of the
    /// others nothing is. No key gets an id by it.
    pub fn known_rows(&mut self, hashes: &[u64]) -> Vec<u32> {
        self.keys.index_appended();
        let (keys, disk) = (&self.keys, Some(&self.state.disk).filter(|disk| !disk.is_empty()));
        let is_known = |hash: u64| keys.may_hold(hash) || disk.is_some_and(|disk| disk.may_hold(hash));
        (0u32..).zip(hashes).filter(|(_, hash)| is_known(**hash)).map(|(row, _)| row).collect()
    }

    /// Makes room for the keys that were interned last, and copies what a checkpoint needs of them.
    fn admit(&mut self) -> Result<()> {
        if self.keys.has_key_twice() {
            return Err(StateError::KeyTwice);
        }
        let KeyedMemory { keys, columns, .. } = &mut *self.state.memory;
        columns.resize(keys.id_bound());
        if self.state.memory.is_watched() || self.state.undo.is_some() {
            let ids = self.keys.ids().to_vec();
            self.before_change(&ids)?;
        }
        Ok(())
    }

    /// Loads what is on disk of the keys that were interned last, where memory knows nothing of them.
    fn load_from_disk(&mut self) -> Result<()> {
        let KeyedState { memory, disk, .. } = &mut *self.state;
        if disk.is_empty() {
            return Ok(());
        }
        let KeyedMemory { keys, columns, on_disk, .. } = &mut **memory;
        let unknown = keys.ids().iter().copied().filter(|id| !columns.holds(*id)).collect();
        disk.find(keys, unknown, |mut found| {
            found.retain(|after_key, row| !columns.is_expired(after_key, row))?;
            columns.restore(&found.ids, &found.columns)?;
            found.ids.iter().filter(|id| columns.is_final(**id)).for_each(|id| _ = on_disk.insert(*id));
            Ok(())
        })
    }

    /// What is kept of these keys is about to change, outside of the batch that was loaded last.
    ///
    /// **Errors**: rows that cannot be copied for a checkpoint.
    #[inline]
    pub fn before_change(&mut self, ids: &[u32]) -> Result<()> {
        self.note_for_undo(ids);
        if self.state.memory.is_watched() {
            self.state.memory.before_change(ids.iter().copied())
        } else {
            Ok(())
        }
    }

    /// Removes some keys, each given once, with all rows there are of them. Their ids will be given to
    /// others. Where an older row may be on disk that has not expired, a deletion is kept, so that the row
    /// never comes back.
    ///
    /// **Errors**: as [`KeyedAccess::before_change`]; a row on disk that the table cannot delete.
    pub fn remove(&mut self, ids: &[u32]) -> Result<()> {
        self.before_change(ids)?;
        self.keys.prefetch(ids);
        let KeyedState { memory, disk, has_deletions, .. } = &mut *self.state;
        let has_disk = !disk.is_empty();
        for id in ids {
            let KeyedMemory { keys, columns, on_disk, .. } = &mut **memory;
            let is_of_use = (has_disk && disk.may_hold(keys.hash_of(*id))) || columns.is_inherited(*id);
            let may_go = !is_of_use || columns.expiry_of(&[*id]) <= columns.now();
            // The end of the input hides no row on disk.
            if !is_of_use || (may_go && columns.now() < FOREVER) {
                memory.forget(*id);
                continue;
            }
            on_disk.remove(*id);
            match columns.delete(*id) {
                true => *has_deletions = true,
                false if may_go => memory.forget(*id),
                false => return Err(StateError::Undeletable),
            }
        }
        Ok(())
    }

    /// Forgets the keys that were interned last and of which nothing is kept. So late rows leave nothing
    /// behind.
    pub fn drop_unused_keys(&mut self) {
        let KeyedMemory { keys, columns, .. } = &mut **self;
        let mut unused: Vec<u32> = keys.ids().iter().copied().filter(|id| !columns.holds(*id)).collect();
        unused.sort_unstable();
        unused.dedup();
        unused.into_iter().for_each(|id| keys.remove(id));
    }

    fn expire_on_disk(&mut self) {
        if self.state.restore == Restore::Over {
            let now = self.columns.now();
            self.state.disk.expire(now);
        }
    }

    /// Gives memory back when most keys were forgotten, and lets the disk drop rows that have expired. Ids
    /// are different afterwards. It must not be called during a restore.
    pub fn shrink(&mut self) {
        let now = self.columns.now();
        self.state.disk.expire(now);
        if self.keys.is_sparse(self.state.context.stores.sizes().sparse_min) {
            self.keep_only(&self.held_ids().collect::<Vec<_>>());
        }
    }

    /// Forgets all keys of a table that has never spilled.
    pub fn clear(&mut self) {
        debug_assert!(self.state.disk.is_empty(), "rows on disk would come back");
        self.keep_only(&[]);
    }

    /// Keeps these keys in memory and no others. A checkpoint that reads has the old memory.
    fn keep_only(&mut self, ids: &[u32]) {
        let selected = self.select(ids);
        // Memory with a key twice stays as it is, so that the next rows report it.
        if !self.keys.has_key_twice() && selected.keys.len() == ids.len() {
            self.give_up_undo();
            self.state.memory.replace(selected);
        }
    }

    /// The table of a checkpoint, as it is now. A key that came back from disk may be in it twice; the newer
    /// row wins.
    ///
    /// **Errors**: rows that cannot be copied; a damaged store.
    pub fn freeze(&mut self) -> Result<FrozenTable> {
        self.state.disk.reclaim();
        self.state.disk.check()?;
        if self.state.restore == Restore::ByOrigin {
            self.state.restore = Restore::ByKey;
        }
        let (layout, key_group_count) = (Arc::clone(&self.state.layout), self.state.context.key_group_count);
        let copy = move |memory: &KeyedMemory<C>, ids: &[u32]| -> Result<CopiedRows> {
            let ids: Vec<u32> = ids.iter().copied().filter(|id| memory.has_own_row(*id)).collect();
            let (key_groups, keys) = memory.keys.keys(&ids, key_group_count)?;
            let (columns, layout) = (memory.columns.copy(&ids)?, Arc::clone(&layout));
            Ok(Box::new(move || {
                let rows = layout.keyed_batch(key_groups, keys.into_iter().chain(columns()?).collect())?;
                with_ids(origin::of_memory(rows), ids)
            }))
        };
        let (bound, key_groups) = (self.keys.id_bound(), self.state.context.key_groups);
        let in_memory = self.state.memory.freeze_changes(bound, key_groups, table_rows(copy))?;
        let rollback = self.begin_undo().map(|point| FrozenPiece::Rollback(point, in_memory.len()));
        let on_disk = self.state.disk.generation(self.columns.now(), self.columns.newest_version());
        let pieces = on_disk.map(FrozenPiece::of_generation).into_iter().chain(rollback).chain(in_memory);
        Ok(FrozenTable { pieces: pieces.collect(), ..self.state.layout.table(Vec::new()).into() })
    }

    /// Another table of the same checkpoint. A key may have any number of rows in it. They never go to disk.
    /// The copies are those of [`SharedMemory::freeze_changes`].
    ///
    /// **Errors**: as [`KeyedAccess::freeze`].
    pub fn freeze_rows(
        &mut self,
        layout: &Layout,
        copy: impl Fn(&KeyedMemory<C>, &[u32]) -> Result<CopiedRows> + Send + Sync + 'static,
    ) -> Result<FrozenTable> {
        let (bound, key_groups) = (self.keys.id_bound(), self.state.context.key_groups);
        let pieces = self.state.memory.freeze_changes(bound, key_groups, table_rows(copy))?;
        Ok(FrozenTable { pieces, ..layout.table(Vec::new()).into() })
    }
}

fn table_rows<C: KeyedColumns>(
    copy: impl Fn(&KeyedMemory<C>, &[u32]) -> Result<CopiedRows> + Send + Sync + 'static,
) -> TableRows<KeyedMemory<C>> {
    let size_of =
        |memory: &KeyedMemory<C>, id: u32| if memory.columns.holds(id) { memory.bytes_of(id) } else { 0 };
    TableRows { size_of: Box::new(size_of), copy: Box::new(copy) }
}

/// Keys whose cache misses overlap when they are removed.
const REMOVED_AT_ONCE: usize = 256;
/// Keys with more bytes take longer to copy than a batch takes.
pub const LONG_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests;
