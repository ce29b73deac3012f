//! The best rows of each partition, as they change: `top_n`. `upsert_by_key` is the best one by arrival. Both
//! are built by `create`.
//!
//! When a partition becomes dirty, the rows that it shows are copied. A flush compares them with those that
//! it shows then, and emits the difference. So a row that comes and is pushed out between two flushes is
//! never emitted, and neither is a row that is replaced by an equal one. Only the last row of a key with a
//! time to live is repeated: the operators behind this one forget rows of which they do not hear.

mod partitions;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_cast::display::array_value_to_string;
use arrow_schema::SchemaRef;
use arrow_select::take::take_arrays;
use weir_core::batch::is_changing;
use weir_core::{Batch, ChangeKind, Clock, EventTime};
use weir_graph::updating::{self, OnConflict, Ties};
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Result};
use weir_state::layout::RestoredTables;
use weir_state::{FrozenTable, KeyIds, KeyedMemory, steps};

use crate::long_rows::BATCH_BYTES;
use crate::mini_batch::{self, Folded, report_unmatched, signs};
use crate::sorted_rows::{RowFormat, TieOrder};
use crate::versioned::{TableKeys, VersionedState};

use partitions::{Keeping, Partitions};

/// A flush comes when this many partitions are dirty, or when the copies of their rows have this many bytes.
const DIRTY_MAX: usize = if cfg!(test) { 6 } else { 16 * 1024 };
const SHOWN_BYTES_MAX: usize = 32 << 20;
/// How long two rows may have the same key under `on_conflict: error`. A row and the retraction of the one
/// that it replaces may come by different channels, so for a while both are there.
const CONFLICT_PATIENCE: Duration = Duration::from_secs(60);

/// Builds `top_n` of one subtask.
pub fn create(top: &updating::TopN, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let keeping = if is_changing(&context.inputs[0]) { Keeping::All } else { Keeping::Best };
    build(top, keeping, context)
}

/// Builds `upsert_by_key` of one subtask.
pub fn create_upsert(upsert: &updating::UpsertByKey, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    match upsert.on_conflict {
        OnConflict::Error => build(&upsert.as_top_n(), Keeping::AllAndConflicts, context),
        OnConflict::First | OnConflict::Newest => create(&upsert.as_top_n(), context),
    }
}

fn build(top: &updating::TopN, keeping: Keeping, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let ties = match top.ties {
        Some(Ties::Last) => TieOrder::LastInFront,
        None if keeping != Keeping::Best && !top.order_by.is_empty() => TieOrder::ByRow,
        None | Some(Ties::First) => TieOrder::FirstInFront,
    };
    let format = RowFormat::ordered_by(input, &top.order_by, ties)?;
    let format = Arc::new(if keeping == Keeping::Best { format.without_retractions() } else { format });
    let (ids, ttl_us) = (KeyIds::new(&top.partition, input)?, top.folding.state_ttl);
    let keys = TableKeys { name: "partitions".to_owned(), ids, schema: input, ttl_us };
    let folded = RunningTopN {
        state: VersionedState::new(keys, Partitions::new(Arc::clone(&format), top, keeping), context)?,
        format,
        keeping,
        shown: ShownRows::default(),
        flushed: 0,
        ready: VecDeque::new(),
        is_upsert: top.is_upsert(),
        repeats: ttl_us.is_some() && top.limit == 1 && ties == TieOrder::LastInFront,
        has_rank: top.rank_column.is_some(),
        is_finished: false,
        retracts: top.folding.retracts,
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
        clock: Arc::clone(&context.clock),
    };
    Ok(mini_batch::create(folded, &top.folding, context))
}

struct RunningTopN {
    state: VersionedState<Partitions>,
    format: Arc<RowFormat>,
    keeping: Keeping,
    shown: ShownRows,
    /// Dirty partitions that the current flush is done with.
    flushed: usize,
    /// Changes that the current flush is still to emit.
    ready: VecDeque<RecordBatch>,
    /// Whether a row replaces the one in its place, or is taken back before.
    is_upsert: bool,
    /// Whether a row also replaces an equal one.
    repeats: bool,
    has_rank: bool,
    is_finished: bool,
    /// Whether the row in a place is taken back before it is replaced.
    retracts: bool,
    output: SchemaRef,
    batch_rows: usize,
    clock: Arc<dyn Clock>,
}

/// A row with its rank.
type Ranked<'a> = (i64, &'a [u8]);

/// What the dirty partitions showed at the last flush, in the order in which they became dirty.
#[derive(Default)]
struct ShownRows {
    bytes: Vec<u8>,
    rows: Vec<(i64, Range<usize>)>,
    /// The rows of each partition.
    partitions: Vec<Range<usize>>,
}

impl ShownRows {
    fn push<'a>(&mut self, rows: impl Iterator<Item = Ranked<'a>>) {
        let first = self.rows.len();
        for (rank, row) in rows {
            self.rows.push((rank, self.bytes.len()..self.bytes.len() + row.len()));
            self.bytes.extend_from_slice(row);
        }
        self.partitions.push(first..self.rows.len());
    }

    fn get(&self, place: usize) -> impl Iterator<Item = Ranked<'_>> {
        let rows = &self.rows[self.partitions[place].clone()];
        rows.iter().map(|(rank, bytes)| (*rank, &self.bytes[bytes.clone()]))
    }

    fn size_bytes(&self) -> usize {
        self.bytes.capacity() + self.rows.capacity() * size_of::<(i64, Range<usize>)>()
    }
}

/// The upserts that make one list of another, place by place.
fn upserts<'a>(
    old: &[Ranked<'a>],
    new: &[Ranked<'a>],
    (repeats, retracts): (bool, bool),
    changes: &mut Vec<(ChangeKind, Ranked<'a>)>,
) {
    for place in 0..old.len().max(new.len()) {
        match (old.get(place), new.get(place)) {
            (old, new) if old == new && !repeats => {}
            (Some(old), Some(new)) => {
                changes.extend(retracts.then_some((ChangeKind::UpdateBefore, *old)));
                changes.push((ChangeKind::UpdateAfter, *new));
            }
            (None, Some(new)) => changes.push((ChangeKind::Insert, *new)),
            (old, None) => changes.extend(old.map(|old| (ChangeKind::Delete, *old))),
        }
    }
}

/// The changes that make one multiset of another. Retractions come first: a sink may keep both under one key.
fn differences<'a>(
    old: &mut [Ranked<'a>],
    new: &mut [Ranked<'a>],
    changes: &mut Vec<(ChangeKind, Ranked<'a>)>,
) {
    if !old.is_empty() {
        old.sort_unstable();
        new.sort_unstable();
    }
    for (kind, rows, others) in [(ChangeKind::Delete, &*old, &*new), (ChangeKind::Insert, &*new, &*old)] {
        let mut others = others.iter().peekable();
        for row in rows {
            while others.next_if(|other| *other < row).is_some() {}
            if others.next_if(|other| *other == row).is_none() {
                changes.push((kind, *row));
            }
        }
    }
}

impl RunningTopN {
    /// Applies rows that are never taken back. Only those that are among the best at the end of the batch
    /// are encoded.
    fn offer(&mut self, batch: &Batch) -> Result<()> {
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        columns.touch(keys.ids(), columns.newest() + 1, batch.event_times());
        let rows = self.format.rows_of(batch.records.columns());
        let (orders, mut placed) = (self.format.orders(&rows)?, Vec::new());
        for (row, id) in (0u32..).zip(keys.ids()) {
            let order = orders.get(row as usize);
            if columns.contents.may_take(*id, order) {
                if columns.mark_dirty(*id) {
                    self.shown.push(columns.contents.shown(*id));
                }
                placed.push((row, columns.contents.place(*id, order)));
            }
        }
        let kept = &mut columns.contents.rows;
        placed.retain(|(_, placed)| kept.is_placed(*placed));
        let indexes = UInt32Array::from_iter_values(placed.iter().map(|(row, _)| *row));
        let encoded = self.format.codec.encode_columns(&take_arrays(&rows, &indexes, None)?)?;
        placed.iter().zip(&encoded).for_each(|((_, placed), row)| kept.fill(*placed, row.data()));
        Ok(())
    }

    /// Adds and takes back rows. Returns the retractions that found nothing.
    fn change(&mut self, batch: &Batch) -> Result<Vec<u32>> {
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        columns.touch(keys.ids(), columns.newest() + 1, batch.event_times());
        let rows = self.format.rows_of(batch.records.columns());
        let (orders, encoded) = (self.format.orders(&rows)?, self.format.codec.encode_columns(&rows)?);
        let (signs, mut unmatched) = (signs(batch), Vec::new());
        for (row, id) in keys.ids().iter().enumerate() {
            if columns.mark_dirty(*id) {
                self.shown.push(columns.contents.shown(*id));
            }
            let (order, bytes) = (orders.get(row), encoded.row(row).data());
            if signs.get(row) != Some(&-1) {
                columns.contents.rows.add(*id, order, bytes);
            } else if !columns.contents.rows.take(*id, order, bytes) {
                unmatched.push(row as u32);
            }
        }
        Ok(unmatched)
    }

    /// Makes the changes of the next dirty partitions ready. Returns whether there were any.
    fn gather(&mut self) -> Result<bool> {
        let mut state = self.state.open();
        let (first, dirty) = (self.flushed, state.columns.dirty());
        let ids = dirty[first..dirty.len().min(first + self.batch_rows)].to_vec();
        let (mut changes, mut old, mut new) = (Vec::new(), Vec::new(), Vec::new());
        let (partitions, mut compared) = (&state.columns.contents, 0);
        // Ranks that nobody sees make no difference.
        let seen = |rank: i64| if self.has_rank { rank } else { 0 };
        for id in &ids {
            old.clear();
            old.extend(self.shown.get(self.flushed).map(|(rank, row)| (seen(rank), row)));
            new.clear();
            new.extend(partitions.shown(*id).map(|(rank, row)| (seen(rank), row)));
            if self.is_upsert {
                upserts(&old, &new, (self.repeats, self.retracts), &mut changes);
            } else {
                differences(&mut old, &mut new, &mut changes);
            }
            self.flushed += 1;
            compared += old.len() + new.len();
            if compared >= self.batch_rows {
                break;
            }
        }
        for changes in steps(&changes, (self.batch_rows, BATCH_BYTES), |(_, (_, row))| row.len()) {
            let mut columns = self.format.codec.decode(changes.iter().map(|(_, (_, row))| *row))?;
            if self.has_rank {
                columns
                    .push(Arc::new(Int64Array::from_iter_values(changes.iter().map(|(_, (rank, _))| *rank))));
            }
            columns.push(Arc::new(Int8Array::from_iter_values(changes.iter().map(|(kind, _)| *kind as i8))));
            self.ready.push_back(RecordBatch::try_new(self.output.clone(), columns)?);
        }
        let ids = &ids[..self.flushed - first];
        state.before_change(ids)?;
        ids.iter().for_each(|id| state.columns.contents.settle(*id));
        let empty: Vec<u32> =
            ids.iter().copied().filter(|id| state.columns.contents.rows.len(*id) == 0).collect();
        state.remove(&empty)?;
        Ok(!ids.is_empty())
    }

    /// Fails if a key has had different rows for too long, or has them at the end of the input.
    fn check_conflicts(&mut self) -> Result<()> {
        let (now, mut state) = (self.clock.monotonic(), self.state.open());
        let patience = if self.is_finished { Duration::ZERO } else { CONFLICT_PATIENCE };
        let Some(id) = state.columns.contents.lasting_conflict(now, patience) else { return Ok(()) };
        let columns = state.keys.columns_of(&[id])?;
        let key = columns.iter().map(|column| Ok(array_value_to_string(column, 0)?));
        let key = key.collect::<Result<Vec<_>>>()?.join(", ");
        Err(OperatorError::user("key-conflict", format!("different rows have the same key ({key})")))
    }
}

impl Folded for RunningTopN {
    fn apply(&mut self, batch: Batch, out: &mut dyn Output) -> Result<()> {
        if self.keeping == Keeping::Best {
            return self.offer(&batch);
        }
        let unmatched = self.change(&batch)?;
        report_unmatched(&batch, unmatched, out)
    }

    /// A few long lists are no reason for a flush: they would be copied again with each batch.
    fn is_full(&mut self) -> bool {
        let dirty = self.shown.partitions.len();
        dirty >= DIRTY_MAX || (self.shown.bytes.len() >= SHOWN_BYTES_MAX && dirty > 16)
    }

    fn next_changes(&mut self) -> Result<Option<RecordBatch>> {
        if !self.ready.is_empty() || self.gather()? {
            return Ok(self.ready.pop_front().or_else(|| Some(RecordBatch::new_empty(self.output.clone()))));
        }
        (self.shown, self.flushed) = (ShownRows::default(), 0);
        self.state.open().columns.mark_all_clean();
        self.state.open().shrink();
        self.check_conflicts()?;
        Ok(None)
    }

    fn finish(&mut self) -> Result<()> {
        self.is_finished = true;
        Ok(())
    }

    fn forget_some(&mut self, watermark: i64) -> Result<(usize, bool)> {
        self.state.forget_some(watermark)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(vec![self.state.open().freeze()?])
    }

    fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    fn restore(&mut self, tables: &mut RestoredTables, watermark: EventTime) -> Result<()> {
        self.state.restore(tables, watermark)
    }

    fn state_bytes(&self) -> usize {
        self.state.keyed.size_bytes() + self.shown.size_bytes()
    }
}

#[cfg(test)]
mod tests;
