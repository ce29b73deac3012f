//! Full changes for upserts: before a row replaces another one, the old row is retracted as it was. Built by
//! `create`. The planner puts it before operators and sinks that need retractions. Every upsert is passed
//! on, also if its batch has another one of its key.
//!
//! With a TTL it forgets rows without emitting anything. The next upsert of such a key is an insertion, and
//! its deletion is dropped. **Source**: as Flink's `ChangelogNormalize`, but in event time.

mod marks;

use std::sync::Arc;

use arrow_array::{Int8Array, RecordBatch};
use arrow_schema::SchemaRef;
use weir_core::planted::planted;
use weir_core::{Batch, ChangeKind, Changes, EventTime, Inserts, metric};
use weir_graph::descriptor::{self, Feeder};
use weir_operator_api::capability::{Request, ResultHolder};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::{ByteSlices, FrozenTable, StateTable, steps};

use crate::forgotten::Forgotten;
use crate::kept_rows::{AllRows, Applied, DiskLookup, KeptRows};
use crate::long_rows::BATCH_BYTES;
use crate::planted::RETRACTION_LOST;
use marks::Marks;

/// Builds the operator of one subtask.
pub fn create(kept: &descriptor::Changelog, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    if kept.feeder == Some(Feeder::Retracts) {
        return Ok(Box::new(Relay));
    }
    let is_forgetful = kept.state_ttl.is_some()
        || matches!(Changes::of(&context.inputs[0]), Changes::Upsert { inserts: Inserts::MayReplace, .. });
    Ok(Box::new(Changelog {
        equal_rows: if is_forgetful { EqualRows::Repeated } else { EqualRows::Dropped },
        kept: KeptRows::forgetting("rows", &kept.key, kept.state_ttl, context)?,
        ttl_us: kept.state_ttl,
        is_dated: kept.feeder == Some(Feeder::Dates),
        marks: Marks::default(),
        forgotten: Forgotten::new(TOUCHED, context),
        forgotten_at_once: context.stores.sizes().forgotten_at_once,
        passing: None,
        restating: None,
        gauges: context.gauges.clone(),
        output: context.output.clone(),
    }))
}

/// Stands in for a changelog whose input retracts by itself, so that the plan keeps its uids and exchanges.
struct Relay;

impl Operator for Relay {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if batch.num_rows() > 0 {
            out.emit(batch);
        }
        Ok(Progress::Done)
    }
}

struct Changelog {
    kept: KeptRows,
    equal_rows: EqualRows,
    ttl_us: Option<i64>,
    /// Whether a row has to stay for as long as its sender has the key.
    is_dated: bool,
    marks: Marks,
    forgotten: Forgotten,
    /// Rows that are forgotten in one step.
    forgotten_at_once: usize,
    /// The watermark that follows when all expired rows are forgotten.
    passing: Option<EventTime>,
    restating: Option<AllRows>,
    gauges: Gauges,
    output: SchemaRef,
}

impl Changelog {
    /// Moves the clock. Returns whether rows may have expired.
    fn pass(&mut self, watermark: EventTime) -> bool {
        let Some(ttl_us) = self.ttl_us else { return false };
        let now = self.marks.pass(watermark, ttl_us);
        self.kept.date_arrivals(self.marks.newest());
        let Some(now) = now else { return false };
        self.forgotten.pass(now, self.ttl_us);
        self.kept.pass(now.0)
    }
}

impl Operator for Changelog {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let rules = (Applied::Every, Removals::OfKnownRows, self.equal_rows);
        emit_changes(&mut self.kept, &self.output, &batch, rules, out)?;
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if !self.pass(watermark) {
            out.watermark(watermark);
            return Ok(Progress::Done);
        }
        self.passing = Some(watermark);
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.kept.forget(self.forgotten_at_once)? {
            return Ok(Progress::More);
        }
        if let Some(watermark) = self.passing.take() {
            self.gauges.set(metric::KEYS_EXPIRED, &[], self.kept.expired_count as f64);
            out.watermark(watermark);
        }
        Ok(Progress::Done)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let marks = self.marks.freeze()?.filter(|_| self.ttl_us.is_some());
        Ok([self.kept.freeze()?].into_iter().chain(marks).chain(self.forgotten.freeze()?).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.kept.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.kept.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let tables = self.marks.restore(tables)?;
        self.pass(watermark);
        let mut restored = self.forgotten.sift(tables)?;
        if self.is_dated {
            // Nothing tells when the sender forgets a key that was stored without its time.
            self.kept.date_arrivals(i64::MAX);
        }
        for rows in restored.take(self.kept.state().layout())? {
            self.kept.restore(&rows)?;
        }
        self.kept.date_arrivals(self.marks.newest());
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.kept.state().size_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::ResultHolder(slot) = request {
            *slot = Some(self);
        }
    }
}

impl ResultHolder for Changelog {
    fn next_of_result(&mut self) -> Result<Option<RecordBatch>> {
        self.kept.next_inserts(&mut self.restating, &self.output, BATCH_GROUPS)
    }
}

/// What is emitted when a row is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removals {
    /// The row as it was.
    OfKnownRows,
    /// Also the row that says so, as a retraction that nothing follows. An outside system may have a row that
    /// is not known here: a later one, from before a restart, or one that was forgotten.
    All,
}

/// What is emitted when a row replaces an equal one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EqualRows {
    /// Nothing.
    Dropped,
    /// An update. Where the sender has a time to live the receivers have one too, and would forget the row,
    /// or never get it back.
    Repeated,
}

/// Applies a batch to the rows that are kept, and emits what has changed.
///
/// **Errors**: the store cannot read.
pub(crate) fn emit_changes(
    kept: &mut KeptRows,
    output: &SchemaRef,
    batch: &Batch,
    (applied, removals, equal_rows): (Applied, Removals, EqualRows),
    out: &mut dyn Output,
) -> Result<()> {
    let (mut kinds, mut rows) = (Vec::with_capacity(batch.num_rows()), ByteSlices::default());
    let loses_deletions = planted(RETRACTION_LOST);
    kept.apply(batch, (applied, DiskLookup::Rows), |before, now, came| {
        let cause = (now.is_none() && removals == Removals::All).then_some(came);
        let is_same = before == now && cause.is_none() && equal_rows == EqualRows::Dropped;
        if is_same || loses_deletions && now.is_none() {
            return;
        }
        let is_update = before.is_some() && now.is_some();
        let taken = if is_update { ChangeKind::UpdateBefore } else { ChangeKind::Delete };
        let added = if is_update { ChangeKind::UpdateAfter } else { ChangeKind::Insert };
        for (kind, row) in [(taken, before), (added, now), (ChangeKind::UpdateBefore, cause)] {
            kinds.extend(row.map(|_| kind as i8));
            row.into_iter().for_each(|row| rows.push(row));
        }
    })?;
    let changes: Vec<(i8, &[u8])> = kinds.into_iter().zip(rows.iter()).collect();
    // What belongs together leaves together.
    let goes_on = |one: i8, next: i8| {
        (one == ChangeKind::UpdateBefore as i8 && next == ChangeKind::UpdateAfter as i8)
            || (one == ChangeKind::Delete as i8 && next == ChangeKind::UpdateBefore as i8)
    };
    let groups: Vec<&[(i8, &[u8])]> = changes.chunk_by(|(one, _), (next, _)| goes_on(*one, *next)).collect();
    let bytes = |group: &&[(i8, &[u8])]| group.iter().map(|(_, row)| row.len()).sum();
    for groups in steps(&groups, (BATCH_GROUPS, BATCH_BYTES), bytes) {
        let changes = || groups.iter().copied().flatten();
        let mut columns = kept.decode(changes().map(|(_, row)| *row))?;
        columns.push(Arc::new(Int8Array::from_iter_values(changes().map(|(kind, _)| *kind))));
        out.emit(batch.with_records(RecordBatch::try_new(output.clone(), columns)?));
    }
    Ok(())
}

/// Changes of one output batch. Most have one or two rows.
const BATCH_GROUPS: usize = 4096;

#[cfg(test)]
mod tests;
