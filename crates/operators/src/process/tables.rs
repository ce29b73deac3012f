//! The tables of large maps and lists: one [`OrderedEntries`] for each declaration.
//!
//! A declaration has the type of a list of pairs. An entry's name is the first of a pair, the key in a map or
//! the position in a list, and its value the second. Both have the encoding of keys on disk. The bytes do not
//! tell their type, so a restore relies on the planner, which refuses any change within a pair.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::{DataType, Field, FieldRef, Schema};
use weir_graph::process::Process;
use weir_operator_api::OperatorContext;
use weir_state::entries::{Change, Entry, Owner};
use weir_state::{Growth, KeyIds, OrderedEntries, Result, SortCodec, StateError};

use super::value::Value;

/// How the declared names of such state begin.
pub(super) const LARGE_MAP: &str = "large_map.";
pub(super) const LARGE_LIST: &str = "large_list.";
/// About what memory holds for an entry beside its bytes.
const ENTRY_BYTES: usize = 200;
/// Most entries that are read at once.
pub(super) const PIECE_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// The name in checkpoints of the table of a declared state, if that is a large map or list.
pub fn entries_table(state: &str) -> Option<String> {
    let is_large = state.starts_with(LARGE_MAP) || state.starts_with(LARGE_LIST);
    is_large.then(|| format!("{}-entries", state.replace(['.', '_'], "-")))
}

/// Decodes the columns `entry` and `value` of such a table, without deletions, to `map_key` or `position`,
/// and `value`.
///
/// **Errors**: the function declares no such table, or other types.
pub fn decode_entries(
    process: &Process,
    table: &str,
    names: &dyn Array,
    values: &dyn Array,
) -> Result<RecordBatch> {
    let mut declared = process.declared.iter().flat_map(|declared| &declared.state);
    let state = declared
        .find(|state| entries_table(state.name()).as_deref() == Some(table))
        .ok_or_else(|| StateError::incompatible(format!("the function declares no table '{table}'")))?;
    let (of_names, of_values) = Codec::pair(state)?;
    let first = if state.name().starts_with(LARGE_MAP) { "map_key" } else { "position" };
    Ok(RecordBatch::try_from_iter_with_nullable([
        (first, of_names.column(names.as_binary::<i32>().iter().flatten())?, true),
        ("value", of_values.column(values.as_binary::<i32>().iter().flatten())?, true),
    ])?)
}

/// Converts the names or the values of one table.
pub(super) struct Codec {
    state: String,
    bytes: SortCodec,
}

impl Codec {
    fn pair(state: &Field) -> Result<(Codec, Codec)> {
        let new = |field: &FieldRef| -> Result<Codec> {
            Ok(Codec { state: state.name().clone(), bytes: SortCodec::new(std::slice::from_ref(field))? })
        };
        if let DataType::List(item) = state.data_type()
            && let DataType::Struct(fields) = item.data_type()
            && let [name, value] = &fields[..]
        {
            return Ok((new(name)?, new(value)?));
        }
        Err(StateError::incompatible(format!("the state '{}' is no list of pairs", state.name())))
    }

    pub(super) fn encode<T: Value>(&self, value: &T) -> Result<Vec<u8>> {
        Ok(self.bytes.encode(&[T::to_array(&[Some(value)])])?.get(0).to_vec())
    }

    fn column<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Result<ArrayRef> {
        Ok(self.bytes.decode(rows)?.remove(0))
    }

    pub(super) fn decode<'a, T: Value>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<T>> {
        let column = self.column(rows)?;
        let values: Option<Vec<T>> = (0..column.len()).map(|row| T::read(column.as_ref(), row)).collect();
        values.ok_or_else(|| has_nulls(&self.state))
    }
}

/// The stored state has a null that its Rust type cannot hold.
pub(super) fn has_nulls(state: &str) -> StateError {
    StateError::incompatible(format!("the state '{state}' has nulls: declare them with Option"))
}

/// One large map or list of all keys.
pub(super) struct Table {
    pub(super) entries: OrderedEntries,
    pub(super) names: Codec,
    pub(super) values: Codec,
    /// Counts writes and changes of the key, so that a cursor knows whether what it has read ahead holds.
    pub(super) changes: u64,
    /// The name of the entry, if the last change wrote just one.
    last_changed: Option<Vec<u8>>,
    pub(super) growth: Growth,
    /// Follows the size no faster than entries are written: a vector that doubles is no reason to spill.
    counted_bytes: usize,
}

impl Table {
    pub(super) fn write(&mut self, owner: &Owner, changes: &[Change<'_>]) -> Result<()> {
        self.entries.write(owner, changes)?;
        self.changes += 1;
        if let Some(Change::Put { name, .. } | Change::Delete(name)) = changes.last() {
            self.last_changed = (changes.len() == 1).then(|| name.to_vec());
        }
        let written = changes.iter().map(|change| match change {
            Change::Put { name, value, .. } => ENTRY_BYTES + 2 * name.len() + value.len(),
            Change::Delete(name) => ENTRY_BYTES + 2 * name.len(),
        });
        self.counted_bytes = self.entries.size_bytes().min(self.counted_bytes + written.sum::<usize>());
        if self.growth.must_spill_within_step(self.counted_bytes) {
            self.growth.note_spill(self.entries.spill())?;
        }
        Ok(())
    }

    /// Deletes the entries with names from `from` up to, and without, `to`.
    pub(super) fn clear(&mut self, owner: &Owner, mut from: Vec<u8>, to: Option<&[u8]>) -> Result<()> {
        loop {
            let piece = self.entries.scan(owner, &from, to, PIECE_MAX)?;
            let Some(last) = piece.last() else { return Ok(()) };
            from = name_after(last);
            self.write(owner, &Vec::from_iter(piece.iter().map(|entry| Change::Delete(&entry.name))))?;
        }
    }

    /// Whether the entries from a name on are surely as they were after so many changes.
    pub(super) fn is_same_from(&self, from: &[u8], changes: u64) -> bool {
        let was_before = self.last_changed.as_deref().is_some_and(|name| name < from);
        self.changes == changes || (self.changes == changes + 1 && was_before)
    }
}

pub(super) fn name_after(entry: &Entry) -> Vec<u8> {
    [entry.name.as_slice(), &[0]].concat()
}

/// All tables of a function, in the order of their declarations.
pub(super) struct Tables {
    pub(super) all: Vec<Table>,
    /// The key that was used last, by its id.
    owner: Option<(u32, Owner)>,
    failure: Option<StateError>,
}

impl Tables {
    pub(super) fn new(declared: &[Field], keys: &Schema, context: &OperatorContext) -> Result<Tables> {
        let mut all = Vec::new();
        for state in declared {
            let Some(name) = entries_table(state.name()) else { continue };
            let (names, values) = Codec::pair(state)?;
            all.push(Table {
                entries: OrderedEntries::new(context.keyed(), name, keys)?,
                names,
                values,
                changes: 0,
                last_changed: None,
                growth: Growth::new(&context.stores),
                counted_bytes: 0,
            });
        }
        Ok(Tables { all, owner: None, failure: None })
    }

    /// Works on the entries of a key in one table. An error is also kept for [`Tables::end_calls`].
    pub(super) fn with<T>(
        &mut self,
        index: usize,
        (keys, id): (&KeyIds, u32),
        work: impl FnOnce(&mut Table, &Owner) -> Result<T>,
    ) -> super::Result<T> {
        if let Some(error) = &self.failure {
            return Err(error.to_string().into());
        }
        let done = self.take_owner(keys, id).and_then(|owner| {
            let (_, owner) = self.owner.insert((id, owner));
            work(&mut self.all[index], owner)
        });
        done.map_err(|error| self.failure.insert(error).to_string().into())
    }

    /// All tables have the same key columns, so they share it.
    fn take_owner(&mut self, keys: &KeyIds, id: u32) -> Result<Owner> {
        if let Some((_, owner)) = self.owner.take().filter(|(known, _)| *known == id) {
            return Ok(owner);
        }
        for table in &mut self.all {
            table.changes += 1;
            table.last_changed = None;
        }
        self.all[0].entries.owner(&keys.columns_of(&[id])?, 0)
    }

    /// Ids may change their meaning from here on.
    ///
    /// **Errors**: the store has failed in a call. That fails the task, whatever the function made of it.
    pub(super) fn end_calls(&mut self) -> Result<()> {
        self.owner = None;
        self.failure.take().map_or(Ok(()), Err)
    }
}
