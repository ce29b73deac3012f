//! The best rows of each partition, as they change: `top_n`. `upsert_by_key` is the best one by arrival. Both
//! are built by `create`.
//!
//! When a partition becomes dirty, the rows that it shows are copied. A flush compares them with those that
//! it shows then, and emits the difference. So a row that comes and is pushed out between two flushes is
//! never emitted, and neither is a row that is replaced by an equal one. Only the last row of a key with a
//! time to live is repeated: the operators behind this one forget rows of which they do not hear.
//!
//! So a flush takes as long as its partitions show rows, however few of them have changed. The longer a
//! partition is, the rarer are its flushes: they take a bounded share of the time, and no more as it grows.

mod partitions;
mod short_lists;
mod tails;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch};
use arrow_cast::display::array_value_to_string;
use arrow_schema::SchemaRef;
use weir_core::batch::{event_time_index, is_changing};
use weir_core::{Batch, ChangeKind, Clock, EventTime, Present};
use weir_graph::updating::{self, OnConflict, Rank, Ties};
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Result};
use weir_state::keyed::KeyedAccess;
use weir_state::layout::RestoredTables;
use weir_state::{FrozenTable, Growth, KeyIds, KeyedMemory, steps};

use crate::kept_rows::inserts;
use crate::long_rows::BATCH_BYTES;
use crate::mini_batch::{self, Folded, report_unmatched, signs};
use crate::sorted_rows::{RowFormat, TieOrder};
use crate::versioned::{Contents, TableKeys, Versioned, VersionedState};

use partitions::{Keeping, Partitions};
use short_lists::ShortLists;
use tails::Tails;
pub(crate) use tails::{ENTRIES_TABLE, decode_entries};

/// Up to so many ranks, writing a list anew costs less than changing a tree.
const SHORT_RANKS_MAX: i64 = if cfg!(test) { 2 } else { 16 };
/// The threshold of a partition that is not known to be full.
const OPEN: u128 = u128::MAX;
/// A flush comes when this many partitions are dirty, or when the copies of their rows have this many bytes.
const DIRTY_MAX: usize = if cfg!(test) { 6 } else { 16 * 1024 };
const SHOWN_BYTES_MAX: usize = if cfg!(test) { 4096 } else { 32 << 20 };
/// A step of a flush ends at so many bytes of rows: they are still in the cache when they are decoded.
const CACHED_BYTES: usize = 384 << 10;
/// So many partitions may be hot. Their copies are no reason for a flush: they would be made again at once.
const HOT_MAX: usize = 16;
/// From so many shown rows on, a flush waits [`WAIT_PER_ROW`] for each: some times what it costs.
const LONG_ROWS: usize = if cfg!(test) { 256 } else { 4096 };
const WAIT_PER_ROW: Duration = Duration::from_micros(2);
/// How long two rows may have the same key under `on_conflict: error`. A row and the retraction of the one
/// that it replaces may come by different channels, so for a while both are there.
const CONFLICT_PATIENCE: Duration = Duration::from_secs(60);

/// Builds `top_n` of one subtask.
pub fn create(top: &updating::TopN, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    build(top, keeping_of(context), ExpiredKeys::Reported, context)
}

/// Builds `upsert_by_key` of one subtask.
pub fn create_upsert(upsert: &updating::UpsertByKey, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let keeping = match upsert.on_conflict {
        OnConflict::Error => Keeping::AllAndConflicts,
        OnConflict::First | OnConflict::Newest => keeping_of(context),
    };
    // A reader of full changes would keep the expired row beside the new one.
    let replaces = upsert.folding.state_ttl.is_some() && !upsert.folding.retracts;
    build(
        &upsert.as_top_n(),
        keeping,
        if replaces { ExpiredKeys::Replaced } else { ExpiredKeys::Reported },
        context,
    )
}

/// What becomes of a retraction whose partition is not there. The input dates its keys by rows, which can be
/// any time ahead of the watermark, so it may keep a key that has expired here.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpiredKeys {
    /// A bad record.
    Reported,
    /// Nothing, if its batch gives the key a new row: that replaces the old one in the sink.
    Replaced,
}

fn keeping_of(context: &OperatorContext) -> Keeping {
    if is_changing(&context.inputs[0]) { Keeping::All } else { Keeping::Best }
}

fn build(
    top: &updating::TopN,
    keeping: Keeping,
    expired_keys: ExpiredKeys,
    context: &OperatorContext,
) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let ties = match top.ties {
        Some(Ties::Last) => TieOrder::LastInFront,
        None if keeping != Keeping::Best && !top.order_by.is_empty() => TieOrder::ByRow,
        None | Some(Ties::First) => TieOrder::FirstInFront,
    };
    let format = RowFormat::ordered_by(input, &top.order_by, ties)?;
    let format = Arc::new(if keeping == Keeping::Best { format.without_retractions() } else { format });
    if keeping == Keeping::Best && top.rank == Rank::RowNumber && (1..=SHORT_RANKS_MAX).contains(&top.end()) {
        return build_over(ShortLists::new(Arc::clone(&format), top), format, top, expired_keys, context);
    }
    build_over(Partitions::new(Arc::clone(&format), top, keeping), format, top, expired_keys, context)
}

fn build_over(
    lists: impl Lists,
    format: Arc<RowFormat>,
    top: &updating::TopN,
    expired_keys: ExpiredKeys,
    context: &OperatorContext,
) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let (ids, ttl_us) = (KeyIds::new(&top.partition, input)?, top.folding.state_ttl);
    let tails = Tails::new(Arc::clone(&format), &ids, ttl_us, context)?;
    let keys = TableKeys { name: "partitions".to_owned(), ids, schema: input, ttl_us };
    let folded = RunningTopN {
        state: VersionedState::new(keys, lists, context)?,
        tails,
        growth: Growth::new(&context.stores),
        repeats: repeats(top),
        is_newest_first: is_newest_first(&format, input),
        is_deduplication: is_deduplication(top),
        watermark: EventTime::MIN,
        format,
        shown: ShownRows::default(),
        flushed: 0,
        ready: VecDeque::new(),
        is_upsert: top.is_upsert(),
        has_rank: top.rank_column.is_some(),
        is_finished: false,
        is_appending: !is_changing(input),
        retracts: top.folding.retracts,
        expired_keys,
        has_replacements: false,
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
        clock: Arc::clone(&context.clock),
    };
    Ok(mini_batch::create(folded, &top.folding, context))
}

/// Whether a row also replaces an equal one.
fn repeats(top: &updating::TopN) -> bool {
    top.folding.state_ttl.is_some() && top.limit == 1 && top.ties == Some(Ties::Last)
}

/// Whether the order begins with the descending event time, so that a row from the future would stay first.
fn is_newest_first(format: &RowFormat, input: &SchemaRef) -> bool {
    event_time_index(input).is_some_and(|time| format.leading_descending_column() == Some(time))
}

/// Whether it keeps one row of each key, like `last_by_key`.
fn is_deduplication(top: &updating::TopN) -> bool {
    top.end() == 1 && (!top.partition.is_empty() || top.ties == Some(Ties::Last))
}

/// The rows of all partitions, in order.
trait Lists: Contents {
    /// Applies the rows of the batch that was loaded last. Before it changes what a clean partition shows, it
    /// makes it dirty and adds that to `shown`. Returns the retractions that found nothing.
    fn apply(
        memory: &mut KeyedMemory<Versioned<Self>>,
        rows: &[ArrayRef],
        signs: &[i8],
        shown: &mut ShownRows,
        tails: &mut Tails,
    ) -> weir_state::Result<Vec<u32>>;

    /// In the next batch, a first row from the future gives way, unless rows can be taken back.
    fn note_present(&mut self, _present: Present) {}

    /// Memory is short: moves the rows that large partitions do not show to their tails.
    fn demote(_state: &mut KeyedAccess<'_, Versioned<Self>>, _tails: &mut Tails) -> weir_state::Result<()> {
        Ok(())
    }

    /// A flush begins: fetches from their tails the rows that dirty partitions have to show.
    fn refill(_state: &mut KeyedAccess<'_, Versioned<Self>>, _tails: &mut Tails) -> weir_state::Result<()> {
        Ok(())
    }

    /// Gives the tails that were restored with other columns those of the job.
    fn convert_tails(
        _state: &mut KeyedAccess<'_, Versioned<Self>>,
        _tails: &mut Tails,
    ) -> weir_state::Result<()> {
        Ok(())
    }

    /// The number of the tail of a partition, if it has one.
    fn tail_number(&self, _id: u32) -> Option<i64> {
        None
    }

    /// The rows of a partition that are in the result.
    fn shown(&self, id: u32) -> impl Iterator<Item = Ranked<'_>>;

    fn is_empty(&self, id: u32) -> bool;

    /// A partition has changed and is clean again.
    fn settle(&mut self, _id: u32) {}

    /// A partition whose rows must not differ, and have done so for this long.
    fn lasting_conflict(&mut self, _now: Duration, _patience: Duration) -> Option<u32> {
        None
    }
}

struct RunningTopN<L: Lists> {
    state: VersionedState<L>,
    tails: Tails,
    /// By the current sweep of tails.
    growth: Growth,
    format: Arc<RowFormat>,
    shown: ShownRows,
    /// Dirty partitions that the current flush is done with.
    flushed: usize,
    /// Changes that the current flush is still to emit.
    ready: VecDeque<RecordBatch>,
    /// Whether a row replaces the one in its place, or is taken back before.
    is_upsert: bool,
    repeats: bool,
    is_newest_first: bool,
    is_deduplication: bool,
    watermark: EventTime,
    has_rank: bool,
    is_finished: bool,
    /// Whether no row of the input is taken back, so that no conflict ends.
    is_appending: bool,
    /// Whether the row in a place is taken back before it is replaced.
    retracts: bool,
    expired_keys: ExpiredKeys,
    /// Rows that replace expired ones must be emitted before they are retracted, or the old ones would stay.
    has_replacements: bool,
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
    /// The most rows, and the most bytes, of one partition.
    rows_max: usize,
    bytes_max: usize,
}

impl ShownRows {
    fn push<'a>(&mut self, rows: impl Iterator<Item = Ranked<'a>>) {
        let (first, start) = (self.rows.len(), self.bytes.len());
        for (rank, row) in rows {
            self.rows.push((rank, self.bytes.len()..self.bytes.len() + row.len()));
            self.bytes.extend_from_slice(row);
        }
        self.partitions.push(first..self.rows.len());
        self.rows_max = self.rows_max.max(self.rows.len() - first);
        self.bytes_max = self.bytes_max.max(self.bytes.len() - start);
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
    // Mostly the beginning or the end has stayed as it was.
    let front = old.iter().zip(&*new).take_while(|(old, new)| old == new).count();
    let (old, new) = (&mut old[front..], &mut new[front..]);
    let back = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let (old_end, new_end) = (old.len() - back, new.len() - back);
    let (old, new) = (&mut old[..old_end], &mut new[..new_end]);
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

impl<L: Lists> RunningTopN<L> {
    /// Must come before a tail is read or written, and before a checkpoint. It cannot be part of the restore,
    /// which has the deletions of entries by their old names alone.
    fn end_restore(&mut self) -> Result<()> {
        if self.tails.has_other_columns() {
            L::convert_tails(&mut self.state.open(), &mut self.tails)?;
            self.tails.end_conversion();
        }
        Ok(())
    }

    /// Makes the changes of the next dirty partitions ready. Returns whether there were any.
    fn gather(&mut self) -> Result<bool> {
        let mut state = self.state.open();
        if self.flushed == 0 {
            L::refill(&mut state, &mut self.tails)?;
        }
        let (first, dirty) = (self.flushed, state.columns.dirty());
        let ids = dirty[first..dirty.len().min(first + self.batch_rows)].to_vec();
        let (mut changes, mut old, mut new) = (Vec::new(), Vec::new(), Vec::new());
        let (partitions, mut compared, mut bytes) = (&state.columns.contents, 0, 0);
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
            bytes += new.iter().map(|(_, row)| row.len()).sum::<usize>();
            if compared >= self.batch_rows || bytes >= CACHED_BYTES {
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
        let empty: Vec<u32> = ids.iter().copied().filter(|id| state.columns.contents.is_empty(*id)).collect();
        state.remove(&empty)?;
        Ok(!ids.is_empty())
    }

    /// One step of the sweep of tails; whether more follow. The task does not spill between them, though
    /// heads and deletions pile up. While the disk is full, the sweep waits for a later watermark.
    fn sweep_some(&mut self, watermark: i64) -> Result<bool> {
        let bytes = self.state_bytes();
        if self.growth.must_spill_between_steps(bytes, self.tails.entries.has_spilled())
            && self.spill().is_err()
        {
            return Ok(false);
        }
        let has_more = self.tails.sweep_some(watermark, |key: &[ArrayRef]| {
            let mut state = self.state.open();
            state.load_keys(key, 1)?;
            let number = state.columns.contents.tail_number(state.keys.ids()[0]);
            state.drop_unused_keys();
            Ok(number)
        })?;
        if !has_more {
            self.growth.reset();
        }
        Ok(has_more)
    }

    /// Fails if a key has had different rows for too long, or has them at the end of the input.
    fn check_conflicts(&mut self) -> Result<()> {
        let (now, mut state) = (self.clock.monotonic(), self.state.open());
        let patience = if self.is_finished || self.is_appending { Duration::ZERO } else { CONFLICT_PATIENCE };
        let Some(id) = state.columns.contents.lasting_conflict(now, patience) else { return Ok(()) };
        let columns = state.keys.columns_of(&[id])?;
        let key = columns.iter().map(|column| Ok(array_value_to_string(column, 0)?));
        let key = key.collect::<Result<Vec<_>>>()?.join(", ");
        Err(OperatorError::user("key-conflict", format!("different rows have the same key ({key})")))
    }
}

impl<L: Lists> Folded for RunningTopN<L> {
    fn apply(&mut self, batch: Batch, out: &mut dyn Output) -> Result<()> {
        self.end_restore()?;
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let was_absent = (self.expired_keys == ExpiredKeys::Replaced)
            .then(|| Vec::from_iter(keys.ids().iter().map(|id| columns.version(*id) <= 0)));
        columns.touch(keys.ids(), columns.newest() + 1, batch.event_times());
        // An input that ends has no watermark, and its sorted rows may lie ahead on purpose.
        if self.is_newest_first && (self.is_deduplication || self.watermark > EventTime::MIN) {
            columns.contents.note_present(Present::new(self.watermark, self.clock.wall_unix_us()));
        }
        let rows = self.format.rows_of(batch.records.columns());
        let mut unmatched = L::apply(&mut state, &rows, &signs(&batch), &mut self.shown, &mut self.tails)?;
        if let Some(was_absent) = was_absent {
            let (count, lists, ids) = (unmatched.len(), &state.columns.contents, state.keys.ids());
            unmatched.retain(|row| !was_absent[*row as usize] || lists.is_empty(ids[*row as usize]));
            self.has_replacements |= unmatched.len() < count;
        }
        drop(state);
        report_unmatched(&batch, unmatched, out)
    }

    fn note_watermark(&mut self, watermark: EventTime) {
        // A job that goes on after a drain begins without a watermark.
        self.watermark = if watermark < EventTime::MAX { watermark } else { EventTime::MIN };
    }

    fn is_full(&mut self) -> bool {
        let ShownRows { bytes, partitions, rows_max, bytes_max, .. } = &self.shown;
        self.has_replacements
            || partitions.len() >= DIRTY_MAX.max(*rows_max)
            || bytes.len() > SHOWN_BYTES_MAX.max(HOT_MAX * bytes_max)
    }

    fn least_interval(&self) -> Duration {
        let ShownRows { rows, rows_max, .. } = &self.shown;
        let hot_rows = if *rows_max < LONG_ROWS { 0 } else { rows.len().min(HOT_MAX * rows_max) };
        WAIT_PER_ROW * u32::try_from(hot_rows).unwrap_or(u32::MAX)
    }

    fn next_changes(&mut self) -> Result<Option<RecordBatch>> {
        if !self.ready.is_empty() || self.gather()? {
            if self.is_appending {
                // The row that conflicts must not reach a sink.
                self.check_conflicts()?;
            }
            return Ok(self.ready.pop_front().or_else(|| Some(RecordBatch::new_empty(self.output.clone()))));
        }
        (self.shown, self.flushed, self.has_replacements) = (ShownRows::default(), 0, false);
        self.state.open().columns.mark_all_clean();
        self.state.open().shrink();
        self.check_conflicts()?;
        Ok(None)
    }

    fn next_of_result(&mut self) -> Result<Option<RecordBatch>> {
        if self.ready.is_empty() {
            let Some(ids) = self.state.next_keys(self.batch_rows)? else { return Ok(None) };
            let state = self.state.open();
            let shown: Vec<Ranked<'_>> =
                ids.iter().flat_map(|id| state.columns.contents.shown(*id)).collect();
            for rows in steps(&shown, (self.batch_rows, BATCH_BYTES), |(_, row)| row.len()) {
                let mut columns = self.format.codec.decode(rows.iter().map(|(_, row)| *row))?;
                if self.has_rank {
                    columns.push(Arc::new(Int64Array::from_iter_values(rows.iter().map(|(rank, _)| *rank))));
                }
                self.ready.push_back(inserts(&self.output, columns)?);
            }
        }
        Ok(Some(self.ready.pop_front().unwrap_or_else(|| RecordBatch::new_empty(self.output.clone()))))
    }

    fn finish(&mut self) -> Result<()> {
        self.is_finished = true;
        Ok(())
    }

    fn forget_some(&mut self, watermark: i64) -> Result<(usize, bool)> {
        self.end_restore()?;
        let (count, has_more) = self.state.forget_some(watermark)?;
        Ok((count, has_more || self.sweep_some(watermark)?))
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        self.end_restore()?;
        let heads = self.state.open().freeze()?;
        Ok(std::iter::once(heads).chain(self.tails.entries.freeze()?).collect())
    }

    fn spill(&mut self) -> Result<()> {
        L::demote(&mut self.state.open(), &mut self.tails)?;
        self.tails.entries.spill()?;
        self.state.open().spill()?;
        self.growth.reset();
        Ok(())
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: &mut RestoredTables, watermark: EventTime) -> Result<()> {
        if let Some(heads) = tables.stored_schema(self.state.keyed.layout()) {
            self.tails.note_stored_columns(heads)?;
        }
        for rows in tables.take(self.tails.entries.layout())? {
            self.tails.entries.restore(&rows, i64::MIN)?;
        }
        self.state.restore(tables, watermark)
    }

    fn state_bytes(&self) -> usize {
        self.state.keyed.size_bytes() + self.tails.entries.size_bytes() + self.shown.size_bytes()
    }
}

#[cfg(test)]
mod tests;
