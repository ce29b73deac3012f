//! The newest row of each key, for a sink whose outside system may lose what it was given. Built by `create`.
//! The planner puts it before such sinks, in the same task.
//!
//! Rows pass through at once. When the sink has lost rows, all that are kept are emitted again, before any
//! that come later. They are marked, because a sink must not repeat everything for them: a message that was
//! sent is not lost.
//!
//! Of a stream that only appends, the row with the greatest event time is the newest: that is also what such
//! a sink shows. A changing stream says by itself what replaces what, and leaves with full changes. The row
//! that says that another is gone follows it as a retraction of its own, also when the other is not known:
//! after a restart the outside system may have a later row than the checkpoint, and it would keep it for
//! ever.
//!
//! What the outside system forgets after a while is forgotten here too, in event time: otherwise the state
//! would grow for ever with keys that expire.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use weir_core::batch::{AGAIN_KEY, event_time_index, is_changing};
use weir_core::{Batch, Changes, Clock, EventTime, Inserts};
use weir_graph::descriptor;
use weir_operator_api::capability::{Request, ResultHolder, RowKeeper};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::{FrozenTable, StateTable};

use crate::changelog::{EqualRows, Removals, emit_changes};
use crate::forgotten::Forgotten;
use crate::kept_rows::{AllRows, Applied, DiskLookup, KeptRows};

/// Builds the operator of one subtask.
pub fn create(kept: &descriptor::NewestRows, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let mut metadata = context.output.metadata().clone();
    metadata.insert(AGAIN_KEY.to_owned(), String::new());
    // Without event time nobody knows when the outside system forgets a row.
    let ttl_us = kept.state_ttl.filter(|_| event_time_index(&context.inputs[0]).is_some());
    // A sender with a time to live repeats rows, so that the outside system keeps them for longer too.
    let is_repeating =
        matches!(Changes::of(&context.inputs[0]), Changes::Upsert { inserts: Inserts::MayReplace, .. });
    Ok(Box::new(NewestRows {
        equal_rows: if is_repeating { EqualRows::Repeated } else { EqualRows::Dropped },
        kept: KeptRows::forgetting("rows", &kept.key, ttl_us, context)?,
        forgotten_at_once: context.stores.sizes().forgotten_at_once,
        forgotten: Forgotten::new(TOUCHED, context),
        ttl_us: kept.state_ttl,
        passing: None,
        is_changing: is_changing(&context.inputs[0]),
        output: context.output.clone(),
        again: Arc::new(Schema::new_with_metadata(context.output.fields().clone(), metadata)),
        batch_rows: context.batch_rows.max(1),
        origin_us: context.clock.wall_unix_us(),
        emitting: None,
        clock: Arc::clone(&context.clock),
    }))
}

struct NewestRows {
    kept: KeptRows,
    equal_rows: EqualRows,
    forgotten: Forgotten,
    ttl_us: Option<i64>,
    /// Rows that are forgotten in one step.
    forgotten_at_once: usize,
    /// The watermark that follows when all rows are forgotten whose time is over.
    passing: Option<EventTime>,
    is_changing: bool,
    output: SchemaRef,
    /// The schema of rows that are emitted again.
    again: SchemaRef,
    batch_rows: usize,
    /// When the last rows entered the job.
    origin_us: i64,
    /// The rows that are still to be emitted again.
    emitting: Option<AllRows>,
    clock: Arc<dyn Clock>,
}

impl Operator for NewestRows {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.origin_us = batch.origin_us;
        if self.is_changing {
            let rules = (Applied::Last, Removals::All, self.equal_rows);
            emit_changes(&mut self.kept, &self.output, &batch, rules, out)?;
            return Ok(Progress::Done);
        }
        match batch.event_times() {
            Some(times) => self.kept.apply_newest(&batch, times, self.clock.wall_unix_us())?,
            None => self.kept.apply(&batch, (Applied::Last, DiskLookup::None), |_, _, _| {})?,
        }
        out.emit(batch);
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        // After the last watermark no row follows, so there is no use in forgetting any.
        if watermark == EventTime::MAX || !self.kept.pass(watermark.0) {
            out.watermark(watermark);
            return Ok(Progress::Done);
        }
        self.passing = Some(watermark);
        self.forgotten.pass(watermark, self.ttl_us);
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if let Some(watermark) = self.passing {
            if self.kept.forget(self.forgotten_at_once)? {
                return Ok(Progress::More);
            }
            self.passing = None;
            out.watermark(watermark);
            return Ok(Progress::Done);
        }
        if self.emitting.is_none() {
            return Ok(Progress::Done);
        }
        let Some(records) = self.kept.next_inserts(&mut self.emitting, &self.again, self.batch_rows)? else {
            return Ok(Progress::Done);
        };
        // All rows that were read may have expired.
        if records.num_rows() > 0 {
            out.emit(Batch::new(records, self.origin_us));
        }
        Ok(Progress::More)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok([self.kept.freeze()?].into_iter().chain(self.forgotten.freeze()?).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.kept.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.kept.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        if watermark < EventTime::MAX {
            self.kept.pass(watermark.0);
        }
        self.forgotten.pass(watermark, self.ttl_us);
        let mut restored = self.forgotten.sift(tables)?;
        for rows in restored.take(self.kept.state().layout())? {
            self.kept.restore(&rows)?;
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.kept.state().size_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        match request {
            Request::RowKeeper(slot) => *slot = Some(self),
            Request::ResultHolder(slot) => *slot = Some(self),
            _ => {}
        }
    }
}

impl ResultHolder for NewestRows {
    fn next_of_result(&mut self) -> Result<Option<RecordBatch>> {
        self.kept.next_inserts(&mut self.emitting, &self.output, self.batch_rows)
    }
}

impl RowKeeper for NewestRows {
    fn emit_again(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.emitting = Some(self.kept.read_all()?);
        self.resume(out)
    }
}

#[cfg(test)]
mod tests;
