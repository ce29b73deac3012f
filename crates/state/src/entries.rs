//! Ordered entries within keys, for a key that may be larger than memory. An operator keeps a small key as
//! one row of its [`KeyedState`]. Above [`crate::StepSizes::large_key_bytes`] it leaves only a head there,
//! and moves the rest here, where each entry is spilled, checkpointed and read by itself.
//!
//! An entry has a name, by whose bytes it is ordered, a value, and a time by which it expires. Memory holds
//! only what was written since the last spill. Reads lay that over the disk, and keep nothing.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, BinaryArray, RecordBatch, UInt32Array};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take_arrays;
use weir_core::key_hash::hash_columns;
use weir_core::key_hash::one_pattern_per_number;

use crate::disk_rows::RowFormat;
use crate::disk_rows::keys::{read_bytes, write_bytes};
use crate::keyed::KeyedAccess;
use crate::layout::{Column, Layout, StateRows, group_of};
use crate::{FrozenTable, KeyIds, KeyedContext, KeyedState, Result, StepSizes, steps};

mod columns;

use columns::{EntryColumns, TIME, VALUE};

/// The last column of the key of such a table, which has the name of an entry. `version`, `time` and `value`
/// follow. A null value is a deletion.
pub const ENTRY_COLUMN: &str = "entry";

/// What the index takes for an entry beside its key, about.
const INDEX_ENTRY_BYTES: usize = 56;
/// A scan asks the disk for at least so many entries, since those at the front may be deleted.
const SCANNED_MIN: usize = if cfg!(test) { 1 } else { 16 };

/// The key that some entries belong to. It stays valid across spills.
#[derive(Clone, Debug)]
pub struct Owner {
    /// One row.
    columns: Vec<ArrayRef>,
    /// What the stored keys of its entries begin with, up to the mark that a name is not null.
    prefix: Vec<u8>,
    hash: u64,
}

/// An entry that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Unique within its owner.
    pub name: Vec<u8>,
    /// Its bytes.
    pub value: Vec<u8>,
    /// See [`OrderedEntries::expire`].
    pub time: i64,
}

/// A write of one entry.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Adds or replaces it.
    Put {
        /// As [`Entry::name`].
        name: &'a [u8],
        /// As [`Entry::value`].
        value: &'a [u8],
        /// As [`Entry::time`]; [`crate::FOREVER`] if it does not expire.
        time: i64,
    },
    /// Removes the entry of this name, if there is one.
    Delete(&'a [u8]),
}

impl Change<'_> {
    fn name(&self) -> &[u8] {
        let (Change::Put { name, .. } | Change::Delete(name)) = self;
        name
    }
}

impl Owner {
    /// Its key, as columns of one row.
    pub fn columns(&self) -> &[ArrayRef] {
        &self.columns
    }

    fn key(&self, name: &[u8]) -> Vec<u8> {
        // Each zero takes two bytes.
        let mut key = Vec::with_capacity(self.prefix.len() + 2 * name.len() + 2);
        key.extend_from_slice(&self.prefix);
        write_bytes(name, &mut key);
        key
    }

    /// Greater than all its keys, and less than those of other owners.
    fn end(&self) -> Vec<u8> {
        [&self.prefix[..self.prefix.len() - 1], &[2]].concat()
    }

    fn entry(&self, key: &[u8], (value, time): (&[u8], i64)) -> Entry {
        let mut name = Vec::with_capacity(key.len() - self.prefix.len());
        read_bytes(&mut &key[self.prefix.len()..], |part| name.extend_from_slice(part));
        Entry { name, value: value.to_vec(), time }
    }
}

/// The ids of the entries and deletions in memory, by their stored keys.
#[derive(Default)]
struct Index {
    ids: BTreeMap<Box<[u8]>, u32>,
    bytes: usize,
    /// It is built again after ids have changed their meaning.
    is_built: bool,
}

impl Index {
    fn insert(&mut self, key: &[u8], id: u32) {
        if self.ids.insert(key.into(), id).is_none() {
            self.bytes += INDEX_ENTRY_BYTES + key.len();
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if self.ids.remove(key).is_some() {
            self.bytes -= INDEX_ENTRY_BYTES + key.len();
        }
    }
}

/// One table of entries. Every call but [`OrderedEntries::owner`] may fail with the store.
pub struct OrderedEntries {
    state: KeyedState<EntryColumns>,
    /// The columns of an owner, then the name.
    schema: SchemaRef,
    index: Index,
    format: Arc<RowFormat>,
    sizes: StepSizes,
    /// Nothing has been written or restored. Most jobs have no large key, and must not pay for this table.
    is_unused: bool,
}

/// The table during one call.
struct Open<'e> {
    state: KeyedAccess<'e, EntryColumns>,
    index: &'e mut Index,
    format: &'e RowFormat,
}

impl Open<'_> {
    /// Removes entries, each given once.
    fn remove(&mut self, ids: &[u32]) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let keys = self.format.keys_of(&self.state.keys, ids)?;
        self.state.before_change(ids)?;
        self.state.columns.version += 1;
        ids.iter().for_each(|id| self.state.columns.set(*id, None));
        self.state.remove(ids)?;
        let forgotten = ids.iter().zip(keys.iter()).filter(|(id, _)| !self.state.columns.is_held(**id));
        forgotten.for_each(|(_, key)| self.index.remove(key));
        Ok(())
    }

    fn shrink(mut self) {
        let bound = self.state.keys.id_bound();
        self.state.shrink();
        if self.state.keys.id_bound() != bound {
            *self.index = Index::default();
        }
    }
}

/// The value and the time in a row from disk.
fn stored(columns: &[ArrayRef], row: usize) -> (&[u8], i64) {
    (columns[VALUE].as_binary::<i32>().value(row), columns[TIME].as_primitive::<Int64Type>().value(row))
}

impl OrderedEntries {
    /// An empty table of this name, whose owners have the columns of `keys`. There may be none.
    pub fn new(context: KeyedContext, name: String, keys: &Schema) -> Result<Self> {
        let typed = || keys.fields().iter().map(|field| (field.name().as_str(), field.data_type()));
        let fields = typed().chain([(ENTRY_COLUMN, &DataType::Binary)]);
        let fields: Vec<Field> = fields.map(|(name, of)| Field::new(name, of.clone(), true)).collect();
        let own = [Column::new(ENTRY_COLUMN, DataType::Binary)].into_iter().chain(EntryColumns::columns());
        let layout = Layout::keyed_as(name, Column::keys(typed()).chain(own).collect());
        let (schema, sizes) = (Arc::new(Schema::new(fields)), context.stores.sizes());
        let ids = KeyIds::within(&schema, context.key_group_count)?;
        let mut state = KeyedState::new(context, layout, ids, EntryColumns::new())?;
        let format = Arc::clone(&state.open().disk().format);
        Ok(OrderedEntries { state, schema, index: Index::default(), format, sizes, is_unused: true })
    }

    /// The owner in a row of key columns.
    pub fn owner(&self, keys: &[ArrayRef], row: usize) -> Result<Owner> {
        let columns = take_arrays(keys, &UInt32Array::from(vec![row as u32]), None)?;
        let columns: Vec<ArrayRef> = columns.iter().map(one_pattern_per_number).collect();
        let mut hashes = Vec::new();
        hash_columns(&columns, &mut hashes)?;
        let hash = hashes.first().copied().unwrap_or(0);
        let groups = [group_of(hash, self.format.key_group_count)];
        let prefix = [self.format.keys.encode(&groups, &columns)?.get(0), &[1]].concat();
        Ok(Owner { columns, prefix, hash })
    }

    /// The first owner that may have entries, or the next one, by key group and key.
    pub fn next_owner(&mut self, after: Option<&Owner>) -> Result<Option<Owner>> {
        if self.is_unused {
            return Ok(None);
        }
        let (mut asked, bytes_max) = (1usize, self.sizes.copied_bytes_at_once);
        let Open { state, index, format } = self.open()?;
        let all = state.disk().all_rows();
        let start = after.map_or(all.start, Owner::end);
        let later = (Bound::Included(start.as_slice()), Bound::Unbounded);
        let mut first = index.ids.range::<[u8], _>(later).next().map(|(key, _)| key.to_vec());
        let mut range = start..first.clone().unwrap_or(all.end);
        while !range.is_empty() {
            let rows = state.disk().read_front(&mut range, (asked, bytes_max))?;
            if !rows.keys.is_empty() {
                first = Some(rows.keys.get(0).to_vec());
                break;
            }
            asked = asked.saturating_mul(2);
        }
        let columns = first.map(|key| format.keys.decode(std::iter::once(key.as_slice()))).transpose()?;
        drop(state);
        columns.map(|columns| self.owner(&columns[..columns.len() - 1], 0)).transpose()
    }

    fn open(&mut self) -> Result<Open<'_>> {
        let mut state = self.state.open();
        state.end_restore()?;
        if !self.index.is_built {
            let held: Vec<u32> = state.held_ids().collect();
            for ids in self.sizes.copy_steps(&held, |id| state.keys.bytes_of(*id)) {
                let keys = self.format.keys_of(&state.keys, ids)?;
                keys.iter().zip(ids).for_each(|(key, id)| self.index.insert(key, *id));
            }
            self.index.is_built = true;
        }
        Ok(Open { state, index: &mut self.index, format: &self.format })
    }

    /// Applies changes in order, without reading the disk. A call costs microseconds, so give it many.
    pub fn write(&mut self, owner: &Owner, changes: &[Change<'_>]) -> Result<()> {
        let step = (self.sizes.copied_at_once, self.sizes.copied_bytes_at_once);
        for changes in steps(changes, step, |change| owner.prefix.len() + change.name().len()) {
            self.is_unused = false;
            let mut keys = take_arrays(&owner.columns, &UInt32Array::from(vec![0; changes.len()]), None)?;
            keys.push(Arc::new(BinaryArray::from_iter_values(changes.iter().map(Change::name))));
            let keys = RecordBatch::try_new(Arc::clone(&self.schema), keys)?;
            let mut open = self.open()?;
            open.state.load_blind(&keys)?;
            open.state.columns.version += 1;
            let mut ids = open.state.keys.ids().to_vec();
            for (change, id) in changes.iter().zip(&ids) {
                open.index.insert(&owner.key(change.name()), *id);
                let entry = match change {
                    Change::Put { value, time, .. } => Some((*value, *time)),
                    Change::Delete(_) => None,
                };
                open.state.columns.set(*id, entry);
            }
            ids.retain(|id| open.state.columns.get(*id).is_none());
            ids.sort_unstable();
            ids.dedup();
            open.remove(&ids)?;
            open.shrink();
        }
        Ok(())
    }

    /// The entry of a name.
    pub fn get(&mut self, owner: &Owner, name: &[u8]) -> Result<Option<Entry>> {
        Ok(self.get_many(owner, &[name])?.pop().flatten())
    }

    /// The entry of each of some ascending names. The disk is asked once, for those that its filter passes.
    pub fn get_many(&mut self, owner: &Owner, names: &[&[u8]]) -> Result<Vec<Option<Entry>>> {
        let Open { state, index, format } = self.open()?;
        let (mut found, mut asked, mut hashes) = (vec![None; names.len()], Vec::new(), Vec::new());
        if !state.disk().is_empty() {
            hash_columns(&[Arc::new(BinaryArray::from_iter_values(names)) as ArrayRef], &mut hashes)?;
        }
        let may_be_on_disk = |hash: &u64| {
            state.keys.hash_within(owner.hash, *hash).is_none_or(|hash| state.disk().may_hold(hash))
        };
        for (at, name) in names.iter().enumerate() {
            let key = owner.key(name);
            if let Some(id) = index.ids.get(key.as_slice()) {
                found[at] = state.columns.get(*id).map(|entry| owner.entry(&key, entry));
            } else if hashes.get(at).is_some_and(may_be_on_disk) {
                asked.push((at, key));
            }
        }
        let (places, values) =
            state.disk().get(&Vec::from_iter(asked.iter().map(|(_, key)| key.as_slice())))?;
        let columns = if places.is_empty() { Vec::new() } else { format.values.decode(values.iter())? };
        for (row, (at, key)) in places.into_iter().map(|place| &asked[place]).enumerate() {
            found[*at] = Some(owner.entry(key, stored(&columns, row)));
        }
        Ok(found)
    }

    /// The first entries with names from `from` up to, and without, `to`: at most `count`, and about a
    /// megabyte. Only an empty answer means that there are no more. The name after another is that with a
    /// zero appended. Deleted entries take time to skip until they are compacted, so a caller that deletes
    /// from the front should remember where that is.
    pub fn scan(
        &mut self,
        owner: &Owner,
        from: &[u8],
        to: Option<&[u8]>,
        count: usize,
    ) -> Result<Vec<Entry>> {
        let bytes_max = self.sizes.copied_bytes_at_once;
        let Open { state, index, format } = self.open()?;
        let mut range = owner.key(from)..to.map_or_else(|| owner.end(), |to| owner.key(to));
        let (mut found, mut bytes, mut asked) = (Vec::new(), 0, count.max(SCANNED_MIN));
        while !range.is_empty() {
            let start = range.start.clone();
            let rows = state.disk().read_front(&mut range, (asked, bytes_max))?;
            asked = asked.saturating_mul(2);
            let columns =
                if rows.keys.is_empty() { Vec::new() } else { format.values.decode(rows.values.iter())? };
            let read = (Bound::Included(start.as_slice()), Bound::Excluded(range.start.as_slice()));
            let mut in_memory = index.ids.range::<[u8], _>(read).map(|(key, id)| (&**key, *id)).peekable();
            let mut on_disk = rows.keys.iter().zip(0..).peekable();
            loop {
                if found.len() >= count || bytes >= bytes_max {
                    return Ok(found);
                }
                let newer = in_memory.next_if(|(key, _)| on_disk.peek().is_none_or(|(next, _)| key <= next));
                let older = on_disk.next_if(|(key, _)| newer.is_none_or(|(next, _)| *key == next));
                let entry = match (newer, older) {
                    (Some((key, id)), _) => state.columns.get(id).map(|entry| owner.entry(key, entry)),
                    (None, Some((key, row))) => Some(owner.entry(key, stored(&columns, row))),
                    (None, None) => break,
                };
                bytes += entry.as_ref().map_or(0, |entry| entry.name.len() + entry.value.len());
                found.extend(entry);
            }
        }
        Ok(found)
    }

    /// Entries with this time or an earlier one are gone. With the time of an entry's last write, and the
    /// watermark less the TTL here, the TTL may change between checkpoints. The greatest time expires none.
    pub fn expire(&mut self, until: i64) -> Result<()> {
        self.state.open().columns.pass(until);
        if self.is_unused {
            return Ok(());
        }
        let count = self.sizes.forgotten_at_once;
        let mut open = self.open()?;
        while let Some(ids) = open.state.columns.pop_expired(count) {
            open.remove(&ids)?;
        }
        open.shrink();
        Ok(())
    }

    /// Writes the entries in memory to disk, if that frees enough. Nothing is lost if it fails.
    pub fn spill(&mut self) -> Result<()> {
        let mut state = self.state.open();
        if state.is_worth_spilling() {
            let mut ranks = vec![0u32; state.keys.id_bound()];
            self.index.ids.values().zip(0u32..).for_each(|(id, rank)| ranks[*id as usize] = rank);
            state.spill_sorted(|ids| ids.sort_unstable_by_key(|id| ranks[*id as usize]))?;
        }
        if state.keys.is_empty() {
            self.index = Index::default();
        }
        Ok(())
    }

    /// Its table in a checkpoint, unless it is empty: a release without large keys can then read the rest.
    pub fn freeze(&mut self) -> Result<Option<FrozenTable>> {
        let is_empty = !self.state.has_spilled() && self.state.open().keys.is_empty();
        (!is_empty).then(|| self.state.open().freeze()).transpose()
    }

    /// Whether there may be entries that memory does not hold.
    pub fn has_spilled(&self) -> bool {
        self.state.has_spilled()
    }

    /// That of its table.
    pub fn layout(&self) -> &Layout {
        self.state.layout()
    }

    /// As [`KeyedAccess::restore`]. `until` is the restored time of [`OrderedEntries::expire`]. The first
    /// read, write or expiry ends the restore.
    pub fn restore(&mut self, rows: &StateRows, until: i64) -> Result<()> {
        (self.index, self.is_unused) = (Index::default(), false);
        let mut state = self.state.open();
        state.columns.pass(until);
        state.restore(rows)
    }

    /// Bytes of memory held. An index that is still to be built takes about as much as the rest.
    pub fn size_bytes(&self) -> usize {
        let bytes = if self.is_unused { 0 } else { self.state.size_bytes() };
        bytes + if self.index.is_built { self.index.bytes } else { bytes }
    }
}

#[cfg(test)]
mod tests;
