//! The state of a join: the rows of both sides by key, in memory, on disk and in checkpoints. The three
//! joins use it. It does not know which rows meet, nor what a timer means.
//!
//! Any key may go to disk, and its timer with it. Large keys in use go last. A large side moves to its shelf
//! ([`super::shelves`]) only when its key goes to disk or is huge, so hot keys that fit stay fast.
//!
//! Tables of a checkpoint: `rows` has the keys ([`super::rows`]). `left-columns` and `right-columns` have one
//! row of nulls: their schemas say with which columns the rows were packed. `time` has a time of the
//! operator. `shelves` makes programs refuse the checkpoint that would take a shelf for a row.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{
    Array, ArrayRef, BinaryArray, Int64Array, RecordBatch, RecordBatchOptions, new_null_array,
};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_graph::join::{Join, LEFT, RIGHT, SIDES};
use weir_operator_api::{OperatorContext, Result};
use weir_state::keyed::KeyedAccess;
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, Growth, KeyIds, KeyedColumns, KeyedState, StateTable, StepSizes};

use super::codec::Codec;
use super::cutoffs::Cutoffs;
use super::input::Input;
use super::rows::{Aging, Entry, JoinRows, NEVER, Side, end_of, read_entries, write_entry};
use super::shelf::{MIXED_NAMING, SHELF, Shelf};
use super::shelves::Shelves;

const COLUMN_TABLES: [&str; 2] = ["left-columns", "right-columns"];

pub(super) struct JoinStore {
    state: KeyedState<JoinRows>,
    shelves: Shelves,
    shelves_mark: Layout,
    /// A newer row of any key may still come, so nothing is shelved.
    is_restoring: bool,
    key_schema: SchemaRef,
    formats: [RowFormat; 2],
    time_table: Layout,
    pub(super) cutoffs: Cutoffs,
    /// By the keys that timers have loaded.
    growth: Growth,
    /// Its keys and bytes when the current spill began. Hot keys may take a share of these.
    before_parts: Option<(usize, usize)>,
    sizes: StepSizes,
}

/// How the rows of one side are packed.
struct RowFormat {
    codec: Arc<Codec>,
    table: Layout,
    /// How they were packed in the checkpoint that is being restored, if that was different.
    restored: Option<Codec>,
}

impl JoinStore {
    pub(super) fn new(
        join: &Join,
        inputs: &[Input; 2],
        sides: [Side; 2],
        context: &OperatorContext,
    ) -> Result<Self> {
        let field = |name: &String| {
            Ok(Field::new(name, context.inputs[LEFT].field_with_name(name)?.data_type().clone(), true))
        };
        let key_schema = Schema::new(join.keys[LEFT].iter().map(field).collect::<Result<Vec<_>>>()?);
        let keys = KeyIds::new(&join.keys[LEFT], &key_schema)?;
        let columns = keys.state_columns(&key_schema).chain([Column::new("version", DataType::Int64)]);
        let columns = columns.chain(SIDES.map(|side| Column::new(side, DataType::Binary))).collect();
        let formats = [LEFT, RIGHT].map(|side| {
            let codec = Arc::clone(&inputs[side].codec);
            let table =
                Layout::shared(COLUMN_TABLES[side], Column::rows(&Schema::new(codec.fields().clone())));
            RowFormat { codec, table, restored: None }
        });
        Ok(JoinStore {
            state: KeyedState::new(
                context.keyed(),
                Layout::keyed("rows", columns),
                keys,
                JoinRows::new(sides),
            )?,
            shelves: Shelves::new(&key_schema, context)?,
            shelves_mark: Layout::shared("shelves", vec![Column::new("version", DataType::Int64)]),
            is_restoring: false,
            key_schema: Arc::new(key_schema),
            formats,
            time_table: Layout::shared("time", vec![Column::new("time", DataType::Int64)]),
            cutoffs: Cutoffs::new(context.key_groups),
            growth: Growth::new(&context.stores),
            before_parts: None,
            sizes: context.stores.sizes(),
        })
    }

    /// The rows in memory. Only those of keys from [`JoinStore::load`] or [`JoinStore::due_keys`] may change.
    pub(super) fn open(&mut self) -> KeyedAccess<'_, JoinRows> {
        self.state.open()
    }

    /// The same with the shelves of these keys.
    pub(super) fn open_with_shelves(&mut self) -> (KeyedAccess<'_, JoinRows>, &mut Shelves) {
        (self.state.open(), &mut self.shelves)
    }

    fn end_restore(&mut self) -> Result<()> {
        if self.is_restoring { self.drop_expired() } else { Ok(()) }
    }

    /// Numbers the keys of `count` rows, and has their rows in memory until [`JoinStore::release`].
    pub(super) fn load(&mut self, keys: Vec<ArrayRef>, count: usize) -> Result<Vec<u32>> {
        self.end_restore()?;
        self.shelves.growth.reset();
        let keys = batch(&self.key_schema, keys, count)?;
        let mut state = self.state.open();
        state.load(&keys)?;
        let ids = state.keys.ids().to_vec();
        state.columns.touch(&ids);
        Ok(ids)
    }

    /// The rows whose keys, given by their hashes, may have rows of a side here.
    pub(super) fn rows_that_may_meet(&mut self, side: usize, hashes: &[u64]) -> Vec<u32> {
        let is_all_in_memory = !self.state.has_spilled() && !self.shelves.is_used;
        let mut state = self.state.open();
        if is_all_in_memory && state.columns.sides[side].entries.len() == 0 {
            return Vec::new();
        }
        state.known_rows(hashes)
    }

    /// Ends a batch: shelves what has grown too long, and goes on as [`JoinStore::release_due`].
    pub(super) fn release(&mut self, mut keys: Vec<u32>) -> Result<()> {
        let (mut state, large) = (self.state.open(), self.sizes.large_key_bytes);
        let limit = |has_shelf: bool| if has_shelf { large } else { self.sizes.whole_key_bytes() };
        let (stored, plain) = (&state.columns, 1..=limit(state.columns.sides.iter().any(Side::has_shelves)));
        keys.retain(|key| !plain.contains(&stored.bytes_of(*key)));
        keys.sort_unstable();
        keys.dedup();
        for (side, key) in keys.iter().flat_map(|key| [(LEFT, *key), (RIGHT, *key)]) {
            let bytes = limit(state.columns.sides[side].shelf(key).is_some());
            self.shelves.shelve_above(&mut state, (side, key), bytes)?;
        }
        drop(state);
        self.release_due(keys)
    }

    /// Forgets those of some distinct keys that have no rows. All keys may have other numbers afterwards.
    pub(super) fn release_due(&mut self, mut keys: Vec<u32>) -> Result<()> {
        let mut state = self.state.open();
        keys.retain(|key| state.columns.is_empty(*key));
        keys.sort_unstable();
        state.remove(&keys)?;
        state.shrink();
        Ok(())
    }

    /// Some keys whose timers are due at `now`, until [`JoinStore::release_due`]; `None` when none is.
    /// The caller sets their next timers. A key comes again while it has due rows on a shelf.
    pub(super) fn due_keys(&mut self, now: i64, count: usize) -> Result<Option<Vec<u32>>> {
        self.end_restore()?;
        let count = count.min(self.sizes.forgotten_at_once);
        // Memory comes first, so that what was read from disk is gone before more is read.
        if !self.state.open().columns.is_due(now) && !self.load_due(now, count)? {
            return Ok(None);
        }
        let mut state = self.state.open();
        let keys = state.columns.take_due(now, count);
        state.before_change(&keys)?;
        state.columns.touch(&keys);
        if self.shelves.is_used {
            self.shelves.fire(&mut state, &keys, now, count)?;
        }
        Ok(Some(keys))
    }

    /// Whether a timer is due at `now`.
    pub(super) fn is_due(&mut self, now: i64) -> bool {
        let is_due = self.is_due_on_disk(now) || self.state.open().columns.is_due(now);
        if !is_due {
            self.growth.reset();
        }
        is_due
    }

    fn is_due_on_disk(&self, now: i64) -> bool {
        self.state.next_due(0).is_some_and(|time| time <= now)
    }

    /// Loads at most `count` spilled keys whose timers are due. Returns whether there were any.
    fn load_due(&mut self, now: i64, count: usize) -> Result<bool> {
        if !self.is_due_on_disk(now) {
            return Ok(false);
        }
        if self.growth.must_spill_between_steps(self.state.size_bytes(), self.state.has_spilled()) {
            let spilled = self.spill();
            self.growth.note_spill(spilled)?;
        }
        Ok(self.state.open().load_due(0, now, count)?.is_some())
    }

    /// Says which rows have expired without a result. The end of the input expires none.
    pub(super) fn set_agings(&mut self, agings: [Aging; 2]) {
        if agings.iter().all(|aging| aging.watermark < NEVER) {
            self.state.open().columns.agings = agings;
        }
    }

    /// The same after the restore: the disk may drop them.
    pub(super) fn expire(&mut self, agings: [Aging; 2]) -> Result<()> {
        self.set_agings(agings);
        self.drop_expired()
    }

    fn drop_expired(&mut self) -> Result<()> {
        self.is_restoring = false;
        let mut state = self.state.open();
        state.shrink();
        for (table, aging) in self.shelves.tables.iter_mut().zip(state.columns.agings) {
            table.expire(aging.gone_until())?;
        }
        Ok(())
    }

    /// Writes keys to disk if that frees enough memory.
    pub(super) fn spill(&mut self) -> Result<()> {
        self.shelves.spill()?;
        let mut state = self.state.open();
        let held =
            self.before_parts.take().unwrap_or_else(|| (state.keys.len(), state.columns.bytes_of_all()));
        let (hot, bytes) = (state.columns.hot_keys(held), self.sizes.large_key_bytes);
        let is_large = |key: &u32| state.columns.bytes_of(*key) > bytes && hot.binary_search(key).is_err();
        let large: Vec<u32> = state.held_ids().filter(is_large).collect();
        for key in large {
            if self.is_restoring || self.shelves.is_disk_full {
                break;
            }
            state.before_change(&[key])?;
            state.columns.touch(&[key]);
            for side in [LEFT, RIGHT] {
                self.shelves.shelve_above(&mut state, (side, key), bytes)?;
            }
        }
        self.shelves.spill()?;
        state.columns.staying = hot;
        let written = state.spill();
        state.columns.staying = Vec::new();
        Ok(written?)
    }

    pub(super) fn spill_oldest(&mut self) -> Result<bool> {
        let mut state = self.state.open();
        self.before_parts.take_if(|before| before.0 < state.keys.len());
        self.before_parts.get_or_insert_with(|| (state.keys.len(), state.columns.bytes_of_all()));
        let has_spilled = state.spill_oldest()?;
        // No call of `spill` need follow.
        self.before_parts.take_if(|before| !has_spilled && before.0 <= state.keys.len());
        Ok(has_spilled)
    }

    /// The tables of a checkpoint, with a time that the operator gets back from [`JoinStore::take_times`].
    pub(super) fn freeze(&mut self, time: i64) -> Result<Vec<FrozenTable>> {
        self.freeze_with(vec![time])
    }

    /// The same with several times.
    pub(super) fn freeze_with(&mut self, times: Vec<i64>) -> Result<Vec<FrozenTable>> {
        let mut time = self.time_table.shared_table(vec![Arc::new(Int64Array::from(times))])?;
        self.cutoffs.write(&mut time, self.state.open().columns.agings);
        let mut tables = vec![self.state.open().freeze()?, time.into()];
        for format in self.formats.iter().filter(|format| !format.codec.fields().is_empty()) {
            let nulls = format.codec.fields().iter().map(|field| new_null_array(field.data_type(), 1));
            tables.push(format.table.shared_table(nulls.collect())?.into());
        }
        if self.shelves.is_used {
            tables.push(self.shelves_mark.shared_table(vec![Arc::new(Int64Array::from(vec![1]))])?.into());
            for table in &mut self.shelves.tables {
                tables.extend(table.freeze()?);
            }
        }
        Ok(tables)
    }

    /// Takes the times of the subtasks that wrote a checkpoint out of its first tables.
    pub(super) fn take_times(&mut self, tables: &mut Vec<StateTable>) -> Result<Vec<i64>> {
        let own: Vec<_> = tables.extract_if(.., |table| table.name == self.time_table.name()).collect();
        own.iter().try_for_each(|table| self.cutoffs.read(table))?;
        let mut times = Vec::new();
        for rows in RestoredTables::new(own).take(&self.time_table)? {
            times.extend_from_slice(rows.columns[0].as_primitive::<Int64Type>().values());
        }
        Ok(times)
    }

    /// Adds the other tables. A generation fits only after [`JoinStore::set_agings`].
    pub(super) fn restore(&mut self, mut tables: Vec<StateTable>) -> Result<()> {
        self.is_restoring = true;
        self.formats.iter_mut().try_for_each(|format| format.learn(&tables))?;
        // What is taken whole would not be packed anew.
        if self.formats.iter().any(|format| format.restored.is_some()) {
            tables.iter_mut().for_each(|table| table.offered = None);
        }
        let agings = self.state.open().columns.agings;
        self.cutoffs.sift(&mut tables, agings)?;
        let mut restored = RestoredTables::new(tables);
        self.shelves.is_used |= !restored.take(&self.shelves_mark)?.is_empty();
        for format in &self.formats {
            restored.take(&format.table)?;
        }
        for mut rows in restored.take(self.state.layout())? {
            let first = rows.columns.len() - self.formats.len();
            for (format, column) in self.formats.iter().zip(&mut rows.columns[first..]) {
                format.repack(column)?;
            }
            self.state.open().restore(&rows)?;
        }
        for (side, table) in self.shelves.tables.iter_mut().enumerate() {
            for mut rows in restored.take(table.layout())? {
                rows.columns.last_mut().map_or(Ok(()), |values| self.formats[side].repack(values))?;
                table.restore(&rows, agings[side].gone_until())?;
            }
        }
        Ok(restored.finish()?)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.state.size_bytes() + self.shelves.size_bytes()
    }
}

impl RowFormat {
    /// Notes with which columns the rows of a checkpoint were packed.
    fn learn(&mut self, tables: &[StateTable]) -> Result<()> {
        let own = tables.iter().filter(|table| table.name == self.table.name());
        if let Some(found) = own.flat_map(|table| &table.batches).map(RecordBatch::schema_ref).next()
            && found.fields() != self.table.schema().fields()
        {
            self.restored = Some(Codec::new(found.fields().clone())?);
        }
        Ok(())
    }

    /// Packs the rows of a checkpoint with the columns that the job has now.
    fn repack(&self, column: &mut ArrayRef) -> Result<()> {
        let Some(old) = &self.restored else { return Ok(()) };
        let keys = || column.as_binary::<i32>().iter().map(|rows| read_entries(rows.unwrap_or_default()));
        // The deletions of a temporal join have no bytes.
        let has_columns = |(entry, row): &(Entry, &[u8])| entry.count != SHELF && !row.is_empty();
        let rows: Vec<&[u8]> = keys().flatten().filter(has_columns).map(|(_, row)| row).collect();
        let records = batch(&Arc::new(Schema::new(old.fields().clone())), old.columns(&rows)?, rows.len())?;
        let packed = self.codec.pack(&self.table.read(&records)?.columns, rows.len())?;
        let (mut bytes, mut offsets, mut repacked) = (Vec::new(), vec![0], packed.iter());
        for of_key in keys() {
            for (entry, row) in of_key {
                match Shelf::read(entry, row) {
                    Some(shelf) => Shelf { naming: MIXED_NAMING, ..shelf }.write(&mut bytes),
                    None if row.is_empty() => write_entry(&mut bytes, entry, row),
                    None => write_entry(&mut bytes, entry, repacked.next().unwrap_or_default()),
                }
            }
            offsets.push(end_of(&bytes)?);
        }
        let nulls = column.as_binary::<i32>().nulls().cloned();
        *column = Arc::new(BinaryArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), nulls)?);
        Ok(())
    }
}

/// A batch that may have no columns.
pub(crate) fn batch(schema: &SchemaRef, columns: Vec<ArrayRef>, count: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(count));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
}
