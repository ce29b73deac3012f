//! The newest row of each key of a stream. `changelog`, `last_rows`, `newest_rows` and `reconcile` use it.
//!
//! Rows are kept whole, as bytes. Each has the number of the batch it came with, so that the newest of
//! several rows in a checkpoint is known.

pub(crate) mod aging;

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, BooleanArray, Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::{DataType, SchemaRef};
use arrow_select::take::take_arrays;
use weir_core::batch::{EventTimeArray, event_time_type, is_changing};
use weir_core::{Batch, ChangeKind, EventTime, Present};
use weir_graph::join::is_hidden;
use weir_operator_api::{OperatorContext, Result};
use weir_state::expiry::TOUCHED;
use weir_state::keyed::{CopiedColumns, KeyedAccess, KeyedMemory, NO_ROW, RowScan};
use weir_state::layout::{Column, Layout, StateRows};
use weir_state::row_codec::RowCodec;
use weir_state::{ByteColumn, FrozenTable, KeyIds, KeyedColumns, KeyedState};

use crate::long_rows::BATCH_BYTES;

use aging::Aging;

/// Rows by key.
pub(crate) struct KeptRows {
    state: KeyedState<RowColumns>,
    /// Columns of the input that make a row: all except the hidden ones.
    visible: Vec<usize>,
    codec: Arc<RowCodec>,
    /// Rows that have expired in memory.
    pub(crate) expired_count: usize,
}

/// What is kept of each key.
pub(crate) struct RowColumns {
    /// The number of the batch with its newest change, or the event time of its newest row; 0 for unknown
    /// keys.
    versions: Vec<i64>,
    /// Its row. A key with a version and no row was deleted.
    rows: ByteColumn,
    codec: Arc<RowCodec>,
    /// The number of the newest batch. The first batch is number 1.
    newest: i64,
    /// When rows are forgotten. Without this, never.
    aging: Option<Aging>,
    /// The least time that a row gets when it comes now.
    arrival: Option<i64>,
}

/// All rows that are kept, while they are read.
pub(crate) enum AllRows {
    /// The keys in memory, and how many of them were read.
    Memory(Vec<u32>, usize),
    /// All rows have spilled.
    Disk(RowScan),
}

/// Whether a batch needs the rows of its keys that are on disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskLookup {
    /// It needs them.
    Rows,
    /// Its rows replace them unseen.
    None,
}

/// Which changes of a key in one batch are applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Applied {
    Every,
    Last,
}

impl KeptRows {
    /// No rows yet. `name` is that of the table in checkpoints.
    pub(crate) fn new(name: &'static str, key: &[String], context: &OperatorContext) -> Result<Self> {
        KeptRows::forgetting(name, key, None, context)
    }

    /// As [`KeptRows::new`], for rows that are forgotten some time after their event time or their
    /// [arrival](KeptRows::date_arrivals).
    pub(crate) fn forgetting(
        name: &'static str,
        key: &[String],
        ttl_us: Option<i64>,
        context: &OperatorContext,
    ) -> Result<Self> {
        let input = &context.inputs[0];
        let keys = KeyIds::new(key, input)?;
        let visible: Vec<usize> =
            (0..input.fields().len()).filter(|column| !is_hidden(input.field(*column).name())).collect();
        let rows = input.project(&visible)?;
        let own = [Column::new("version", DataType::Int64), Column::new("is-gone", DataType::Boolean)];
        let aging = ttl_us.map(Aging::new);
        let touched = aging.iter().map(|_| Column::optional(TOUCHED, event_time_type()));
        let own = own.into_iter().chain(touched);
        let layout =
            Layout::keyed(name, keys.state_columns(input).chain(own).chain(Column::rows(&rows)).collect());
        let layout = if aging.is_some() { layout } else { layout.ignoring(TOUCHED) };
        let codec = Arc::new(RowCodec::new(&rows)?);
        let columns = RowColumns { aging, ..RowColumns::new(Arc::clone(&codec), 0) };
        let state = KeyedState::new(context.keyed(), layout, keys, columns)?;
        Ok(KeptRows { state, visible, codec, expired_count: 0 })
    }

    /// Applies changes of a batch in their order. `changed` gets the row before and after each change, and
    /// the one that came. Without a look-up on disk, the row before may be missing.
    ///
    /// **Errors**: the store cannot read.
    pub(crate) fn apply(
        &mut self,
        batch: &Batch,
        (applied, lookup): (Applied, DiskLookup),
        mut changed: impl FnMut(Option<&[u8]>, Option<&[u8]>, &[u8]),
    ) -> Result<()> {
        let mut state = self.state.open();
        match lookup {
            DiskLookup::Rows => state.load(&batch.records)?,
            DiskLookup::None => state.load_blind(&batch.records)?,
        }
        let touched = match applied {
            Applied::Every => (0u32..).zip(state.keys.ids().iter().copied()).collect(),
            Applied::Last => state.last_rows(),
        };
        let rows: Vec<u32> = touched.iter().map(|(row, _)| *row).collect();
        let encoded = self.codec.encode(&batch.records.project(&self.visible)?, &rows)?;
        let (kinds, times) = (batch.changes(), batch.event_times());
        let mut deleted: Vec<u32> = Vec::new();
        let RowColumns { versions, rows, newest, aging, arrival, .. } = &mut state.columns;
        *newest += 1;
        for ((row, id), bytes) in touched.into_iter().zip(&encoded) {
            let kind = kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(row as usize)));
            let after = kind.is_none_or(ChangeKind::is_addition).then_some(bytes.data());
            changed(rows.get(id), after, bytes.data());
            versions[id as usize] = *newest;
            // One that comes too late is not kept: it would be there until the next watermark, or checkpoint.
            let is_over = aging.as_mut().is_some_and(|aging| {
                let time = times.map(|times| times.value(row as usize)).max(*arrival);
                aging.set(id, time);
                aging.is_over(time)
            });
            match after.filter(|_| !is_over) {
                Some(after) => rows.set(id, after),
                None => {
                    rows.remove(id);
                    deleted.push(id);
                }
            }
        }
        // A key may have been deleted twice, or have come again.
        deleted.sort_unstable();
        deleted.dedup();
        deleted.retain(|id| rows.get(*id).is_none());
        state.remove(&deleted)?;
        state.shrink();
        Ok(())
    }

    /// Applies new rows. Of each key the row with the greatest time is kept; of equal times, the last. A row
    /// from the future gives way.
    ///
    /// **Errors**: the store cannot read.
    pub(crate) fn apply_newest(&mut self, batch: &Batch, times: &EventTimeArray, now_us: i64) -> Result<()> {
        // It must choose as the sink does, which knows no watermark.
        let present = Present::new(EventTime::MIN, now_us);
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns: RowColumns { versions, rows, aging, .. }, row_of_key, .. } =
            &mut *state;
        row_of_key.resize(keys.id_bound(), NO_ROW);
        let mut touched: Vec<u32> = Vec::new();
        for ((row, id), time) in (0u32..).zip(keys.ids()).zip(times.values()) {
            // 0 stands for unknown keys. Before 1970 all times are the same.
            let version = (*time).max(1);
            let known = versions[*id as usize];
            if version < known && !present.displaces(version, known) {
                continue;
            }
            versions[*id as usize] = version;
            if std::mem::replace(&mut row_of_key[*id as usize], row) == NO_ROW {
                touched.push(*id);
            }
        }
        let newest: Vec<u32> =
            touched.iter().map(|id| std::mem::replace(&mut row_of_key[*id as usize], NO_ROW)).collect();
        let encoded = self.codec.encode(&batch.records.project(&self.visible)?, &newest)?;
        for ((id, row), at) in touched.into_iter().zip(&encoded).zip(&newest) {
            rows.set(id, row.data());
            if let Some(aging) = aging {
                aging.set(id, Some(times.value(*at as usize)));
            }
        }
        state.shrink();
        Ok(())
    }

    /// Begins to read all rows. Nothing may be applied until the last has been read.
    ///
    /// **Errors**: the store cannot write or read.
    pub(crate) fn read_all(&mut self) -> Result<AllRows> {
        if !self.state.has_spilled() {
            let state = self.state.open();
            return Ok(AllRows::Memory(state.held_ids().filter(|id| state.columns.has(*id)).collect(), 0));
        }
        Ok(AllRows::Disk(self.state.open().scan()?))
    }

    /// The next rows as columns, at most `count`; none after the last. There may be no row among them.
    ///
    /// **Errors**: the store cannot read.
    pub(crate) fn next_rows(&mut self, all: &mut AllRows, count: usize) -> Result<Option<Vec<ArrayRef>>> {
        match all {
            AllRows::Memory(ids, read) => {
                let (state, mut bytes) = (self.state.open(), 0);
                let fits = |id: &&u32| {
                    bytes += state.columns.bytes_of(**id);
                    bytes <= BATCH_BYTES
                };
                let more = ids[*read..].iter().take(count).take_while(fits).count();
                // A row that is longer than a batch leaves alone.
                let end = ids.len().min(*read + more.max(1));
                let next = &ids[*read..end];
                *read = end;
                if next.is_empty() { Ok(None) } else { Ok(Some(state.columns.decode(next)?)) }
            }
            AllRows::Disk(scan) => {
                let state = self.state.open();
                let first = state.keys.columns().len() + state.columns.first_of_row();
                Ok(state.next_rows(scan, count)?.map(|mut columns| columns.split_off(first)))
            }
        }
    }

    /// The next of all rows, as inserts of a stream with this schema; none after the last.
    ///
    /// **Errors**: the store cannot write or read.
    pub(crate) fn next_inserts(
        &mut self,
        all: &mut Option<AllRows>,
        schema: &SchemaRef,
        count: usize,
    ) -> Result<Option<RecordBatch>> {
        let mut rows = all.take().map_or_else(|| self.read_all(), Ok)?;
        let Some(columns) = self.next_rows(&mut rows, count)? else { return Ok(None) };
        *all = Some(rows);
        inserts(schema, columns).map(Some)
    }

    /// Rows that come from now on have at least this time, and so have restored rows that lack one.
    pub(crate) fn date_arrivals(&mut self, time: i64) {
        self.state.open().columns.arrival = Some(time);
    }

    /// Event time has come to here. Returns whether rows may have to be forgotten.
    pub(crate) fn pass(&mut self, watermark: i64) -> bool {
        let mut state = self.state.open();
        let Some(aging) = &mut state.columns.aging else { return false };
        aging.watermark = aging.watermark.max(watermark);
        true
    }

    /// Forgets some of the rows whose time is over, at most `count`. Returns whether there are more.
    ///
    /// **Errors**: the store cannot read.
    pub(crate) fn forget(&mut self, count: usize) -> Result<bool> {
        let mut state = self.state.open();
        let RowColumns { versions, aging, .. } = &mut state.columns;
        let Some(aging) = aging else { return Ok(false) };
        let (gone, has_more) = aging.over(count, |id| versions[id as usize] != 0, |_| false);
        self.expired_count += gone.iter().filter(|id| state.columns.has(**id)).count();
        state.remove(&gone)?;
        if !has_more {
            state.shrink();
        }
        Ok(has_more)
    }

    /// Adds rows of a checkpoint, in any order.
    ///
    /// **Errors**: the store cannot read.
    pub(crate) fn restore(&mut self, rows: &StateRows) -> Result<()> {
        Ok(self.state.open().restore(rows)?)
    }

    /// The rows as the table of a checkpoint.
    pub(crate) fn freeze(&mut self) -> Result<FrozenTable> {
        Ok(self.state.open().freeze()?)
    }

    /// Writes everything to disk if that frees enough memory.
    ///
    /// **Errors**: the store cannot write; nothing is lost then.
    pub(crate) fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    pub(crate) fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    /// Its state, for callers that read all of it.
    pub(crate) fn state(&self) -> &KeyedState<RowColumns> {
        &self.state
    }

    /// As [`KeptRows::state`], in memory.
    pub(crate) fn open(&mut self) -> KeyedAccess<'_, RowColumns> {
        self.state.open()
    }

    /// Decodes rows of [`KeptRows::apply`] into columns.
    pub(crate) fn decode<'a>(&self, rows: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        Ok(self.codec.decode(rows)?)
    }
}

/// The visible columns of new rows, as a batch of a stream with this schema.
pub(crate) fn inserts(schema: &SchemaRef, mut columns: Vec<ArrayRef>) -> Result<RecordBatch> {
    if is_changing(schema) {
        let count = columns.first().map_or(0, |column| column.len());
        columns.push(Arc::new(Int8Array::from(vec![ChangeKind::Insert as i8; count])));
    }
    Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
}

impl RowColumns {
    fn new(codec: Arc<RowCodec>, newest: i64) -> Self {
        RowColumns {
            versions: Vec::new(),
            rows: ByteColumn::default(),
            codec,
            newest,
            aging: None,
            arrival: None,
        }
    }

    /// Where the columns of the row begin, among those after the key.
    fn first_of_row(&self) -> usize {
        if self.aging.is_some() { 3 } else { 2 }
    }

    /// Whether the key has a row.
    pub(crate) fn has(&self, id: u32) -> bool {
        self.rows.get(id).is_some()
    }

    /// The row of a key, encoded.
    pub(crate) fn get(&self, id: u32) -> Option<&[u8]> {
        self.rows.get(id)
    }

    /// The rows of some keys, as columns.
    pub(crate) fn decode(&self, ids: &[u32]) -> weir_state::Result<Vec<ArrayRef>> {
        self.codec.decode(ids.iter().filter_map(|id| self.rows.get(*id)))
    }
}

impl KeyedColumns for RowColumns {
    const ROLLS_BACK: bool = true;

    fn roll_back(&mut self, restored: &Self) {
        self.newest = self.newest.max(restored.newest);
        self.arrival = restored.arrival;
        self.aging.iter_mut().for_each(|aging| aging.watermark = restored.now());
    }

    fn resize(&mut self, bound: usize) {
        self.versions.resize(bound, 0);
        self.aging.iter_mut().for_each(|aging| aging.resize(bound));
    }

    fn holds(&self, id: u32) -> bool {
        self.versions[id as usize] != 0
    }

    fn remove(&mut self, id: u32) {
        self.versions[id as usize] = 0;
        self.aging.iter_mut().for_each(|aging| aging.remove(id));
        self.rows.remove(id);
    }

    fn select(&self, ids: &[u32]) -> Self {
        let versions = ids.iter().map(|id| self.versions[*id as usize]).collect();
        let empty = RowColumns::new(Arc::clone(&self.codec), self.newest);
        let aging = self.aging.as_ref().map(|aging| aging.select(ids));
        RowColumns { versions, rows: self.rows.select(ids), aging, arrival: self.arrival, ..empty }
    }

    /// All columns of a deleted row are null.
    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let versions: Int64Array = ids.iter().map(|id| self.versions[*id as usize]).collect();
        let is_gone: BooleanArray = ids.iter().map(|id| Some(!self.has(*id))).collect();
        let times = self.aging.as_ref().map(|aging| Arc::new(aging.column(ids)) as ArrayRef);
        let (bytes, codec) = (self.rows.copy(ids), Arc::clone(&self.codec));
        Ok(Box::new(move || {
            let mut rows = codec.decode(bytes.iter())?;
            if bytes.len() < is_gone.len() {
                let mut next = 0..;
                let indexes =
                    is_gone.iter().map(|is_gone| if is_gone == Some(false) { next.next() } else { None });
                rows = take_arrays(&rows, &indexes.collect::<UInt32Array>(), None)?;
            }
            let own: [ArrayRef; 2] = [Arc::new(versions), Arc::new(is_gone)];
            Ok(own.into_iter().chain(times).chain(rows).collect())
        }))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        let (versions, is_gone) = (columns[0].as_primitive::<Int64Type>(), columns[1].as_boolean());
        let rows = self.codec.encode_columns(&columns[self.first_of_row()..])?;
        for (at, id) in ids.iter().enumerate() {
            let (version, known) = (versions.value(at), &mut self.versions[*id as usize]);
            self.newest = self.newest.max(version);
            if let Some(aging) = &mut self.aging {
                let time = Aging::read(&columns[2], at).or(self.arrival);
                if aging.is_over(time) {
                    continue;
                }
                aging.set(*id, time);
            }
            if version > *known {
                *known = version;
                if is_gone.value(at) {
                    self.rows.remove(*id)
                } else {
                    self.rows.set(*id, rows.row(at).data())
                }
            }
        }
        Ok(())
    }

    fn newest_version(&self) -> Option<i64> {
        Some(self.newest)
    }

    fn adopt_version(&mut self, newest: i64) {
        self.newest = self.newest.max(newest);
    }

    fn size_bytes(&self) -> usize {
        let aging = self.aging.as_ref().map_or(0, Aging::size_bytes);
        self.versions.capacity() * size_of::<i64>() + self.rows.size_bytes() + aging
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.rows.get(id).map_or(0, <[u8]>::len)
    }

    fn now(&self) -> i64 {
        self.aging.as_ref().map_or(i64::MIN, |aging| aging.watermark)
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        self.aging.as_ref().map_or(i64::MAX, |aging| aging.end_of(ids))
    }

    fn is_expired(&self, columns: &[ArrayRef], row: usize) -> bool {
        self.aging.as_ref().is_some_and(|aging| aging.is_over(Aging::read(&columns[2], row)))
    }

    /// The version is that of the deletion already.
    fn delete(&mut self, id: u32) -> bool {
        self.rows.remove(id);
        true
    }

    fn is_deleted(&self, id: u32) -> bool {
        self.holds(id) && !self.has(id)
    }
}
