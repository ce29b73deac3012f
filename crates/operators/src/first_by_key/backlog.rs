//! Bounds the memory of `first_by_key` before its first watermark, which over an input that ends is its last.
//!
//! Candidates cannot go to disk. Once they take too much memory, further rows wait in a [`TimeOrder`], which
//! can. At the first watermark the inner operator gets them in order, with a watermark after each batch.
//! Its first rows do not depend on when watermarks come, and later operators hear only the real one.

use weir_core::{Batch, EventTime};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::RestoredTables;
use weir_state::{FrozenTable, Growth, StateTable};

use crate::retimed_output::{RetimedOutput, Timing};
use crate::time_order::{TimeOrder, WAITING_ROWS};

/// Up to this size the inner operator takes rows as they come, so that duplicates of few keys are not kept.
pub(super) const CANDIDATE_BYTES_MAX: usize = 8 << 20;

pub(super) struct Backlog {
    inner: Box<dyn Operator>,
    inner_bytes_max: usize,
    waiting: TimeOrder,
    watermark: EventTime,
    /// The inner operator has more to do for a watermark that was made up here.
    is_catching_up: bool,
    /// It has got the real watermark.
    has_caught_up: bool,
    growth: Growth,
    has_spilled: bool,
    /// Restored rows count as having entered the job then.
    created_us: i64,
}

/// Keeps the watermarks that are made up here from later operators.
struct Unheard;

impl Timing for Unheard {
    fn watermark(&mut self, _watermark: EventTime, _out: &mut dyn Output) {}
}

impl Backlog {
    pub(super) fn new(
        inner: Box<dyn Operator>,
        inner_bytes_max: usize,
        key_columns: &[usize],
        context: &OperatorContext,
    ) -> Result<Self> {
        Ok(Backlog {
            inner,
            inner_bytes_max,
            waiting: TimeOrder::new(key_columns, context)?,
            watermark: EventTime::MIN,
            is_catching_up: false,
            has_caught_up: false,
            growth: Growth::new(&context.stores),
            has_spilled: false,
            created_us: context.clock.wall_unix_us(),
        })
    }

    fn has_waiting_rows(&self) -> bool {
        self.waiting.is_due(EventTime::MAX)
    }

    /// Hands the next waiting rows to the inner operator, and after the last the watermark.
    fn hand_over(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let next = if self.watermark > EventTime::MIN { self.waiting.pop(EventTime::MAX)? } else { None };
        let Some(batch) = next else {
            self.has_caught_up = true;
            return self.inner.on_watermark(self.watermark, out);
        };
        if self.growth.must_spill_between_steps(self.inner.state_bytes(), self.has_spilled) {
            self.growth.note_spill(self.inner.spill())?;
        }
        // More rows of the last time may follow.
        let passed =
            self.waiting.times(&batch.records).last().map_or(i64::MIN, |last| last.saturating_sub(1));
        let out = &mut RetimedOutput { out, timing: Unheard };
        // It takes rows in one step.
        _ = self.inner.process(0, batch, out)?;
        let progress = self.inner.on_watermark(EventTime(passed).min(self.watermark), out)?;
        self.is_catching_up = progress == Progress::More;
        Ok(Progress::More)
    }
}

impl Operator for Backlog {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        // No row may overtake one that waits: arrival can decide ties.
        if self.watermark == EventTime::MIN
            && (self.has_waiting_rows() || self.inner.state_bytes() > self.inner_bytes_max)
        {
            self.waiting.push(batch, EventTime::MIN, out)?;
            return Ok(Progress::Done);
        }
        self.inner.process(input, batch, out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        self.has_caught_up = false;
        self.growth.reset();
        self.hand_over(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.has_caught_up {
            return self.inner.resume(out);
        }
        if !self.is_catching_up {
            return self.hand_over(out);
        }
        let progress = self.inner.resume(&mut RetimedOutput { out, timing: Unheard })?;
        self.is_catching_up = progress == Progress::More;
        Ok(Progress::More)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut tables = self.inner.freeze()?;
        // A worker of 0.3 would refuse even an empty table.
        if self.has_waiting_rows() {
            tables.push(self.waiting.freeze());
        }
        Ok(tables)
    }

    fn spill(&mut self) -> Result<()> {
        self.has_spilled = true;
        self.waiting.spill()?;
        self.inner.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.inner.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.watermark = watermark;
        let (waiting, others): (Vec<_>, Vec<_>) = tables.into_iter().partition(|of| of.name == WAITING_ROWS);
        self.waiting.restore(&mut RestoredTables::new(waiting), self.created_us)?;
        self.inner.restore(others, watermark)
    }

    fn state_bytes(&self) -> usize {
        self.inner.state_bytes() + self.waiting.size_bytes()
    }
}
