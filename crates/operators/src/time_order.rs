//! Rows that wait for the watermark, and leave in the order of event time. Operators that must see the rows
//! of each key in this order use it. It does not know what they do with them.
//!
//! ```text
//! push    a batch stays as it came: it becomes a run, with its row numbers sorted by time
//! pop     merges the runs up to a time; a heap knows which run is next
//! spill   merges all runs into parts on disk; each part becomes a run again when its first row is next
//! ```
//! There is one buffer for all keys, so a watermark costs nothing for keys without waiting rows. Rows of
//! equal time leave in the order in which they came, as in Flink. For that each row has a number, which
//! checkpoints keep. Numbers of different subtasks may be equal after a restore; those of one key are not.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{Int64Array, RecordBatch, UInt32Array};
use arrow_schema::{DataType, SchemaRef};
use arrow_select::interleave::interleave_record_batch;
use arrow_select::take::take_record_batch;
use weir_core::batch::event_time_index;
use weir_core::planted::planted;
use weir_core::{Batch, EventTime, OutputTag};
use weir_operator_api::{OperatorContext, OperatorError, Output, Result};
use weir_state::layout::{Column, RestoredTables, RowTable};
use weir_state::state_table::{FreezeError, FrozenBatches};
use weir_state::{FrozenPiece, FrozenTable, StateError, StateSpace, StateStores, rows_codec};

use crate::long_rows::{BATCH_BYTES, widest_row};
use crate::planted::LATE_ROW_COUNTED;
use crate::window_rows::split_late;

/// The table of a checkpoint.
pub(crate) const WAITING_ROWS: &str = "waiting-rows";
/// A run gets a smaller batch when less than one part in this many of its rows still wait. Otherwise one row
/// from the far future would keep all others in memory.
const SPARSE_PART: usize = 8;

/// Where a row stands in the order: its event time, and its number by arrival.
type Place = (i64, i64);

/// The waiting rows of one subtask.
pub(crate) struct TimeOrder {
    /// Runs by slot, and the slots without one.
    runs: Vec<Option<Run>>,
    free: Vec<usize>,
    /// The next row of each run, with its slot.
    heap: BinaryHeap<Reverse<(Place, usize)>>,
    /// Parts on disk by their first row and their number.
    parts: BTreeMap<(Place, u64), Arc<Part>>,
    run_bytes: usize,
    next_arrival: i64,
    /// Numbers parts, and bundles of runs.
    next_part: u64,
    time_column: usize,
    batch_rows: usize,
    table: Arc<RowTable>,
    stores: StateStores,
    space: Option<StateSpace>,
}

/// A batch whose rows leave one after the other.
#[derive(Clone)]
struct Run {
    records: RecordBatch,
    /// The places of the rows with their row numbers, sorted.
    order: Arc<[(Place, u32)]>,
    /// How many of them have left.
    next: usize,
    origin_us: i64,
    /// Bytes of the longest row, and of everything.
    widest: usize,
    bytes: usize,
    /// Its position among the batches of the piece that is being merged.
    position: Option<usize>,
    bundle: Option<Bundle>,
}

/// Runs that are one numbered piece of checkpoints, until one of their rows leaves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bundle {
    number: u64,
    row_count: usize,
}

/// Sorted rows on disk, in the columns of the checkpoint's table. They are deleted with this.
struct Part {
    space: StateSpace,
    number: u64,
    origin_us: i64,
}

/// Rows of several batches that become one.
#[derive(Default)]
struct Piece {
    batches: Vec<RecordBatch>,
    /// Batch and row of each.
    rows: Vec<(usize, usize)>,
    arrivals: Vec<i64>,
    bytes: usize,
    origin_us: Option<i64>,
}

impl TimeOrder {
    /// An empty buffer for rows of the first input. `key_columns` decide the key group of a row.
    ///
    /// **Errors**: the input has no event time.
    pub(crate) fn new(key_columns: &[usize], context: &OperatorContext) -> Result<Self> {
        let input = &context.inputs[0];
        let time_column = event_time_index(input)
            .ok_or_else(|| OperatorError::internal("rows without event time cannot be put in its order"))?;
        Ok(TimeOrder::by_column(input, time_column, key_columns, context))
    }

    /// The same for rows of this schema, by any column of the type of event time that has no nulls.
    pub(crate) fn by_column(
        input: &SchemaRef,
        time_column: usize,
        key_columns: &[usize],
        context: &OperatorContext,
    ) -> Self {
        let own = vec![Column::new("arrival", DataType::Int64)];
        let table = RowTable::new(WAITING_ROWS, own, input, key_columns.to_vec(), context.key_group_count);
        TimeOrder {
            runs: Vec::new(),
            free: Vec::new(),
            heap: BinaryHeap::new(),
            parts: BTreeMap::new(),
            run_bytes: 0,
            next_arrival: 0,
            next_part: 0,
            time_column,
            batch_rows: context.batch_rows.max(1),
            table: Arc::new(table),
            stores: context.stores.clone(),
            space: None,
        }
    }

    /// Adds rows. Those that the watermark has passed go to the late output.
    pub(crate) fn push(&mut self, batch: Batch, watermark: EventTime, out: &mut dyn Output) -> Result<()> {
        let times = self.times(&batch.records).to_vec();
        let watermark = if planted(LATE_ROW_COUNTED) { EventTime::MIN } else { watermark };
        let (batch, times, late) = split_late(batch, times, |time| *time <= watermark.0)?;
        if let Some(late) = late {
            out.emit_to(OutputTag::Late, late);
        }
        let first = self.next_arrival;
        self.next_arrival += times.len() as i64;
        self.add(batch, times.into_iter().zip(first..));
        Ok(())
    }

    /// The event time of each row of a batch of the input.
    pub(crate) fn times<'r>(&self, records: &'r RecordBatch) -> &'r [i64] {
        records.column(self.time_column).as_primitive::<TimestampMicrosecondType>().values()
    }

    /// Whether a row waits whose time is `up_to` or earlier.
    pub(crate) fn is_due(&self, up_to: EventTime) -> bool {
        let firsts = [self.heap.peek().map(|Reverse((place, _))| *place), self.first_on_disk()];
        firsts.into_iter().flatten().any(|(time, _)| time <= up_to.0)
    }

    /// Removes the next rows whose time is `up_to` or earlier; `None` if there are none.
    ///
    /// **Shapes**: sorted, and no more rows and bytes than a batch may have. So rows of one time may come in
    /// several batches: a call with the time of the last row gives the rest of them.
    /// **Errors**: the store cannot read.
    pub(crate) fn pop(&mut self, up_to: EventTime) -> Result<Option<Batch>> {
        self.merge(up_to.0)?.batch()
    }

    /// As [`TimeOrder::pop`], with all further rows that have the time of the last. Also returns that time.
    pub(crate) fn pop_whole_times(&mut self, up_to: EventTime) -> Result<Option<(Batch, EventTime)>> {
        let Some(batch) = self.pop(up_to)? else { return Ok(None) };
        let last = EventTime(self.times(&batch.records).last().copied().unwrap_or(i64::MIN));
        let mut others = Vec::new();
        while let Some(more) = self.pop(last)? {
            others.push(more);
        }
        Ok(Some((if others.is_empty() { batch } else { batch.followed_by(&others)? }, last)))
    }

    /// The table of a checkpoint. It shares the rows with the buffer.
    pub(crate) fn freeze(&mut self) -> FrozenTable {
        self.bundle_runs();
        let mut bundles: BTreeMap<Option<Bundle>, Vec<Run>> = BTreeMap::new();
        self.runs.iter().flatten().for_each(|run| bundles.entry(run.bundle).or_default().push(run.clone()));
        let mut pieces = Vec::new();
        for (bundle, runs) in bundles {
            let (table, batch_rows) = (Arc::clone(&self.table), self.batch_rows);
            let rows = move || frozen_runs(runs.clone(), Arc::clone(&table), batch_rows);
            pieces.push(match bundle {
                Some(bundle) => FrozenPiece::NumberedBatches(bundle.number, Arc::new(rows)),
                None => FrozenPiece::once(rows()),
            });
        }
        for part in self.parts.values().cloned() {
            pieces.push(FrozenPiece::Numbered(part.number, Arc::new(move || Ok(vec![part.read()?]))));
        }
        FrozenTable { pieces, ..self.table.layout.table(Vec::new()).into() }
    }

    /// Takes its rows from the tables of a checkpoint. They count as having entered the job at `origin_us`.
    ///
    /// **Errors**: `state-incompatible`.
    pub(crate) fn restore(&mut self, tables: &mut RestoredTables, origin_us: i64) -> Result<()> {
        for rows in tables.take(&self.table.layout)? {
            let arrivals = rows.columns[0].as_primitive::<Int64Type>().values();
            let last = arrivals.iter().max().copied().unwrap_or(0);
            self.next_arrival = self.next_arrival.max(last + 1);
            self.add_numbered(Batch::new(self.table.records(&rows)?, origin_us), arrivals);
        }
        Ok(())
    }

    /// Writes the rows in memory to disk, unless they are too few to be worth it.
    ///
    /// **Errors**: the store cannot write; nothing is lost then.
    pub(crate) fn spill(&mut self) -> Result<()> {
        if self.run_bytes < self.stores.sizes().bytes_at_once / SPARSE_PART {
            return Ok(());
        }
        // The merge must not read what is on disk already.
        let mut parts = std::mem::take(&mut self.parts);
        let written = self.write_parts(&mut parts);
        self.parts = parts;
        written
    }

    /// Bytes of memory held.
    pub(crate) fn size_bytes(&self) -> usize {
        let slot_bytes = size_of::<Option<Run>>() + size_of::<(Place, usize)>() + size_of::<usize>();
        let part_bytes = size_of::<Part>() + size_of::<(Place, u64, usize)>();
        self.run_bytes + self.runs.capacity() * slot_bytes + self.parts.len() * part_bytes
    }

    /// Dissolves the bundles that have lost rows, and makes new ones of runs that are due at similar times.
    /// The latest runs stay loose until they fill one.
    fn bundle_runs(&mut self) {
        let mut counts: BTreeMap<Option<Bundle>, usize> = BTreeMap::new();
        for run in self.runs.iter().flatten() {
            *counts.entry(run.bundle).or_default() += run.waiting_count();
        }
        let mut loose: Vec<&mut Run> = Vec::new();
        for run in self.runs.iter_mut().flatten() {
            if run.bundle.is_none_or(|bundle| bundle.row_count != counts[&Some(bundle)]) {
                run.bundle = None;
                loose.push(run);
            }
        }
        loose.sort_by_key(|run| run.order[run.next].0);
        let bytes_min = self.stores.sizes().copied_bytes_at_once;
        let (mut members, mut bytes, mut row_count) = (Vec::new(), 0, 0);
        for run in loose {
            (bytes, row_count) = (bytes + run.bytes, row_count + run.waiting_count());
            members.push(run);
            if bytes >= bytes_min {
                let bundle = Bundle { number: self.next_part, row_count };
                members.drain(..).for_each(|run| run.bundle = Some(bundle));
                (self.next_part, bytes, row_count) = (bundle.number + 1, 0, 0);
            }
        }
    }

    fn add_numbered(&mut self, batch: Batch, arrivals: &[i64]) {
        let records = batch.records.clone();
        self.add(batch, self.times(&records).iter().copied().zip(arrivals.iter().copied()));
    }

    fn add(&mut self, batch: Batch, places: impl Iterator<Item = Place>) {
        let mut order: Vec<(Place, u32)> = places.zip(0..).collect();
        order.sort_unstable();
        let Some(&(first, _)) = order.first() else { return };
        let slot = self.free.pop().unwrap_or_else(|| {
            self.runs.push(None);
            self.runs.len() - 1
        });
        let run = Run::new(batch, order.into());
        self.run_bytes += run.bytes;
        self.runs[slot] = Some(run);
        self.heap.push(Reverse((first, slot)));
    }

    fn first_on_disk(&self) -> Option<Place> {
        self.parts.first_key_value().map(|((place, _), _)| *place)
    }

    /// Removes the next rows up to a time, as many as a batch may have.
    fn merge(&mut self, up_to: i64) -> Result<Piece> {
        let (mut piece, mut slots) = (Piece::default(), Vec::new());
        let mut on_disk = self.first_on_disk().filter(|(time, _)| *time <= up_to);
        while !piece.is_full(self.batch_rows) {
            if on_disk.is_some_and(|first| self.heap.peek().is_none_or(|Reverse((next, _))| first < *next)) {
                self.read_first_part()?;
                on_disk = self.first_on_disk().filter(|(time, _)| *time <= up_to);
                continue;
            }
            let is_only = self.heap.len() == 1 && on_disk.is_none();
            let Some(mut top) = self.heap.peek_mut().filter(|top| top.0.0.0 <= up_to) else { break };
            let slot = top.0.1;
            let run = self.runs[slot].as_mut().ok_or(StateError::Lost)?;
            if run.position.is_none() {
                slots.push(slot);
            }
            let due = || run.order[run.next..].partition_point(|((time, _), _)| *time <= up_to);
            let count = if is_only { due().min(piece.room(self.batch_rows, run.widest)) } else { 1 };
            piece.add(run, count);
            match run.order.get(run.next) {
                Some((next, _)) => top.0.0 = *next,
                None => _ = PeekMut::pop(top),
            }
        }
        slots.into_iter().try_for_each(|slot| self.give_back(slot))?;
        Ok(piece)
    }

    /// Frees the memory of rows that have left a run.
    fn give_back(&mut self, slot: usize) -> Result<()> {
        let Some(run) = &mut self.runs[slot] else { return Ok(()) };
        run.position = None;
        let waiting = &run.order[run.next..];
        if waiting.is_empty() {
            self.run_bytes -= run.bytes;
            self.runs[slot] = None;
            self.free.push(slot);
        } else if waiting.len() < run.order.len() / SPARSE_PART {
            let rows = UInt32Array::from_iter_values(waiting.iter().map(|(_, row)| *row));
            let batch = Batch::new(take_record_batch(&run.records, &rows)?, run.origin_us);
            let smaller = Run::new(batch, waiting.iter().map(|(place, _)| *place).zip(0..).collect());
            self.run_bytes = self.run_bytes - run.bytes + smaller.bytes;
            *run = smaller;
        }
        Ok(())
    }

    fn read_first_part(&mut self) -> Result<()> {
        let Some((_, part)) = self.parts.pop_first() else { return Ok(()) };
        self.add_table_rows(&part.read()?, part.origin_us)
    }

    fn add_table_rows(&mut self, rows: &RecordBatch, origin_us: i64) -> Result<()> {
        let rows = self.table.layout.read(rows)?;
        let batch = Batch::new(self.table.records(&rows)?, origin_us);
        self.add_numbered(batch, rows.columns[0].as_primitive::<Int64Type>().values());
        Ok(())
    }

    fn write_parts(&mut self, parts: &mut BTreeMap<(Place, u64), Arc<Part>>) -> Result<()> {
        let space = match &self.space {
            Some(space) => space.clone(),
            None => self.space.insert(self.stores.space()?).clone(),
        };
        while let Some(&Reverse((first, _))) = self.heap.peek() {
            let piece = self.merge(i64::MAX)?;
            let (number, origin_us) = (self.next_part, piece.origin_us.unwrap_or(0));
            let Some(rows) = piece.table_rows(&self.table)? else { break };
            self.next_part += 1;
            if let Err(error) = space.put(vec![(number.to_be_bytes().to_vec(), rows_codec::encode(&rows)?)]) {
                self.add_table_rows(&rows, origin_us)?;
                return Err(error.into());
            }
            parts.insert((first, number), Arc::new(Part { space: space.clone(), number, origin_us }));
        }
        (self.runs, self.free, self.heap) = Default::default();
        Ok(())
    }
}

/// The waiting rows of some runs, in full batches: at a low rate there are thousands with a few rows each.
fn frozen_runs(runs: Vec<Run>, table: Arc<RowTable>, batch_rows: usize) -> FrozenBatches {
    let mut runs = runs.into_iter().peekable();
    Box::new(std::iter::from_fn(move || {
        let mut piece = Piece::default();
        while let Some(mut run) = runs.next_if(|_| !piece.is_full(batch_rows)) {
            piece.add(&mut run, usize::MAX);
        }
        piece.table_rows(&table).map_err(FreezeError::from).transpose()
    }))
}

impl Run {
    fn new(batch: Batch, order: Arc<[(Place, u32)]>) -> Self {
        let (bytes, widest) = (batch.size_bytes() + size_of_val(&*order), widest_row(&batch.records));
        let Batch { records, origin_us, .. } = batch;
        Run { records, order, next: 0, origin_us, widest, bytes, position: None, bundle: None }
    }

    fn waiting_count(&self) -> usize {
        self.order.len() - self.next
    }
}

impl Piece {
    fn is_full(&self, batch_rows: usize) -> bool {
        self.rows.len() >= batch_rows || self.bytes >= BATCH_BYTES
    }

    /// How many more rows of this size make it full. It is not full yet.
    fn room(&self, batch_rows: usize, row_bytes: usize) -> usize {
        (batch_rows - self.rows.len()).min((BATCH_BYTES - self.bytes).div_ceil(row_bytes.max(1)))
    }

    /// Moves the next rows of a run here, at most `count`.
    #[inline]
    fn add(&mut self, run: &mut Run, count: usize) {
        let position = *run.position.get_or_insert_with(|| {
            self.batches.push(run.records.clone());
            self.origin_us = Some(self.origin_us.unwrap_or(i64::MAX).min(run.origin_us));
            self.batches.len() - 1
        });
        let moved = run.order[run.next..].iter().take(count);
        self.bytes += run.widest * moved.len();
        run.next += moved.len();
        self.rows.extend(moved.clone().map(|(_, row)| (position, *row as usize)));
        self.arrivals.extend(moved.map(|((_, arrival), _)| *arrival));
    }

    fn batch(&self) -> Result<Option<Batch>> {
        let Some(origin_us) = self.origin_us else { return Ok(None) };
        let first = self.rows[0].1;
        // Rows that came in order need no copy.
        let records = if self.rows.iter().zip(first..).all(|(at, row)| *at == (0, row)) {
            self.batches[0].slice(first, self.rows.len())
        } else {
            interleave_record_batch(&self.batches.iter().collect::<Vec<_>>(), &self.rows)?
        };
        Ok(Some(Batch::new(records, origin_us)))
    }

    /// The rows in the columns of the checkpoint's table.
    fn table_rows(self, table: &RowTable) -> Result<Option<RecordBatch>> {
        let Some(batch) = self.batch()? else { return Ok(None) };
        Ok(Some(table.batch(vec![Arc::new(Int64Array::from(self.arrivals))], batch.records.columns())?))
    }
}

impl Part {
    fn read(&self) -> weir_state::Result<RecordBatch> {
        let value = self.space.get(&[self.number.to_be_bytes()])?.pop().flatten();
        Ok(rows_codec::decode(&value.ok_or(StateError::Lost)?)?)
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if let Err(error) = self.space.delete(&[self.number.to_be_bytes()]) {
            tracing::warn!("rows that no longer wait stay on disk until the task ends: {error}");
        }
    }
}
