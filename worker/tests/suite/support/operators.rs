//! `tally` counts rows per key and buffers its output. `pass` emits the rows of all inputs. `listening_times`
//! emits a row -1 for each listening time of its source. `aligned_splits` emits its rows and pauses splits
//! that are far ahead of others. `times` makes watermarks of its rows, which are a thousand times higher in
//! subtask 0. `last_time` emits its rows, and the last watermark before the end. `totals` emits the count of
//! each key at the last watermark, and needs no restored rows before it.
//! All other kinds are those of the product.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, UInt32Type};
use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, EventTime, KeyGroup, SplitIndex};
use weir_graph::PlannedOperator;
use weir_operator_api::capability::{LazyRestore, Request, SplitTracker};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result, SplitEvent};
use weir_state::{FrozenPiece, FrozenTable, StateTable};

use super::connectors::schema;

/// An output row is key * this + the count of the key.
pub const FACTOR: i64 = 1_000_000;
const UNSENT_MAX: usize = 300;
const PIECE: usize = 50;

pub fn create(planned: &PlannedOperator, context: OperatorContext) -> Result<Box<dyn Operator>> {
    match planned.kind.as_str() {
        "tally" => Ok(Box::new(Tally { context, counts: BTreeMap::new(), unsent: Vec::new() })),
        "totals" => Ok(Box::new(Totals(Tally { context, counts: BTreeMap::new(), unsent: Vec::new() }))),
        "pass" => Ok(Box::new(Pass)),
        "listening_times" => Ok(Box::new(ListeningTimes)),
        "aligned_splits" => Ok(Box::new(AlignedSplits::default())),
        "times" => Ok(Box::new(Times { unit: if context.subtask.0 == 0 { 1000 } else { 1 } })),
        "last_time" => Ok(Box::new(LastTime(EventTime::MIN))),
        _ => weir_operators::create(planned, context),
    }
}

struct Pass;

impl Operator for Pass {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        out.emit(batch);
        Ok(Progress::Done)
    }
}

/// Rows that a split may be ahead of another one.
pub const AHEAD_MAX: usize = 100;

/// Pauses splits that have many more rows than another one.
#[derive(Default)]
struct AlignedSplits {
    rows: BTreeMap<SplitIndex, usize>,
    ahead: BTreeSet<SplitIndex>,
}

impl AlignedSplits {
    fn align(&mut self) {
        let least = self.rows.values().copied().min().unwrap_or(0);
        let ahead = self.rows.iter().filter(|(_, rows)| **rows > least + AHEAD_MAX);
        self.ahead = ahead.map(|(split, _)| *split).collect();
    }
}

impl Operator for AlignedSplits {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if let Some(rows) = batch.split.and_then(|split| self.rows.get_mut(&split)) {
            *rows += batch.records.num_rows();
        }
        self.align();
        out.emit(batch);
        Ok(Progress::Done)
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::SplitTracker(slot) = request {
            *slot = Some(self);
        }
    }
}

impl SplitTracker for AlignedSplits {
    fn on_split(&mut self, event: SplitEvent, out: &mut dyn Output) -> Result<Progress> {
        match event {
            SplitEvent::Added(split) | SplitEvent::Queued(split) => drop(self.rows.insert(split, 0)),
            SplitEvent::Finished(split) => drop(self.rows.remove(&split)),
            SplitEvent::Waited { .. }
            | SplitEvent::Backlogged(_)
            | SplitEvent::Empty(_)
            | SplitEvent::Unassigned { .. } => {}
        }
        self.align();
        out.split(event);
        Ok(Progress::Done)
    }

    fn splits_ahead(&self) -> Option<&BTreeSet<SplitIndex>> {
        Some(&self.ahead)
    }
}

struct Times {
    unit: i64,
}

impl Operator for Times {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let numbers = batch.records.column(0).as_primitive::<Int64Type>().values();
        let greatest = numbers.iter().max().map(|number| EventTime(number * self.unit));
        out.emit(batch);
        greatest.into_iter().for_each(|greatest| out.watermark(greatest));
        Ok(Progress::Done)
    }
}

struct LastTime(EventTime);

impl Operator for LastTime {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        out.emit(batch);
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX {
            let last: ArrayRef = Arc::new(Int64Array::from(vec![self.0.0]));
            out.emit(Batch::new(RecordBatch::try_new(schema(), vec![last])?, 1));
        }
        self.0 = watermark;
        Ok(Progress::Done)
    }
}

struct ListeningTimes;

impl Operator for ListeningTimes {
    fn process(&mut self, _: usize, _: Batch, _: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::SplitTracker(slot) = request {
            *slot = Some(self);
        }
    }
}

impl SplitTracker for ListeningTimes {
    fn on_split(&mut self, event: SplitEvent, out: &mut dyn Output) -> Result<Progress> {
        if let SplitEvent::Waited { .. } = event {
            let reported: ArrayRef = Arc::new(Int64Array::from(vec![-1]));
            out.emit(Batch::new(RecordBatch::try_new(schema(), vec![reported])?, 1));
        }
        Ok(Progress::Done)
    }
}

/// What each subtask of `totals` claims to hold.
pub const TOTALS_BYTES: usize = 10_000;

struct Totals(Tally);

impl Operator for Totals {
    fn process(&mut self, _: usize, batch: Batch, _: &mut dyn Output) -> Result<Progress> {
        let keys = batch.records.column(0).as_primitive::<Int64Type>().values();
        keys.iter().for_each(|key| *self.0.counts.entry(*key).or_default() += 1);
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX {
            let counts = std::mem::take(&mut self.0.counts);
            self.0.unsent = counts.into_iter().map(|(key, count)| key * FACTOR + count).collect();
            let _ = self.0.send(usize::MAX, out)?;
        }
        out.watermark(watermark);
        Ok(Progress::Done)
    }

    /// Each piece becomes a section, with a range of key groups.
    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let table = self.0.snapshot()?.remove(0);
        let all = &table.batches[0];
        let groups = all.column(0).as_primitive::<UInt32Type>();
        let mut rows: Vec<u32> = (0..all.num_rows() as u32).collect();
        rows.sort_by_key(|row| groups.value(*row as usize));
        let mut pieces = Vec::new();
        for (number, rows) in (0..).zip(rows.chunks(PIECE)) {
            let rows = take_record_batch(all, &UInt32Array::from(rows.to_vec()))?;
            pieces.push(FrozenPiece::Numbered(number, Arc::new(move || Ok(vec![rows.clone()]))));
        }
        Ok(vec![FrozenTable { pieces, ..table.into() }])
    }

    fn restore(&mut self, tables: Vec<StateTable>, _: EventTime) -> Result<()> {
        for batch in tables.iter().flat_map(|table| &table.batches) {
            let column = |index: usize| batch.column(index).as_primitive::<Int64Type>().values();
            for (key, count) in column(1).iter().zip(column(2)) {
                *self.0.counts.entry(*key).or_default() += count;
            }
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        TOTALS_BYTES
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::LazyRestore(slot) = request {
            *slot = Some(self);
        }
    }
}

impl LazyRestore for Totals {
    fn restore_deadline(&self) -> Option<EventTime> {
        Some(EventTime::MAX)
    }
}

struct Tally {
    context: OperatorContext,
    counts: BTreeMap<i64, i64>,
    unsent: Vec<i64>,
}

impl Tally {
    fn send(&mut self, count: usize, out: &mut dyn Output) -> Result<Progress> {
        let rest = self.unsent.split_off(count.min(self.unsent.len()));
        let numbers: ArrayRef = Arc::new(Int64Array::from(std::mem::replace(&mut self.unsent, rest)));
        out.emit(Batch::new(RecordBatch::try_new(schema(), vec![numbers])?, 1));
        Ok(if self.unsent.is_empty() { Progress::Done } else { Progress::More })
    }
}

impl Operator for Tally {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        for key in batch.records.column(0).as_primitive::<Int64Type>().values() {
            let count = self.counts.entry(*key).or_default();
            *count += 1;
            self.unsent.push(key * FACTOR + *count);
        }
        if self.unsent.len() >= UNSENT_MAX { self.send(usize::MAX, out) } else { Ok(Progress::Done) }
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.send(PIECE, out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.send(PIECE, out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.send(PIECE, out)
    }

    fn snapshot(&mut self) -> Result<Vec<StateTable>> {
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(self.counts.keys().copied()));
        let counts: ArrayRef = Arc::new(Int64Array::from_iter_values(self.counts.values().copied()));
        let mut hashes = Vec::new();
        hash_columns(&[Arc::clone(&keys)], &mut hashes)?;
        let groups = hashes
            .iter()
            .map(|hash| u32::from(KeyGroup::of(*hash, self.context.key_group_count).0))
            .collect();
        Ok(vec![StateTable::keyed("counts", 1, groups, vec![("key", keys), ("count", counts)])?])
    }

    fn restore(&mut self, tables: Vec<StateTable>, _: EventTime) -> Result<()> {
        for batch in tables.iter().flat_map(|table| &table.batches) {
            let column = |index: usize| batch.column(index).as_primitive::<Int64Type>().values();
            for (key, count) in column(1).iter().zip(column(2)) {
                assert!(self.counts.insert(*key, *count).is_none(), "key {key} came twice");
            }
        }
        Ok(())
    }
}
