//! The first row of each key to arrive: `first_by_key` with `processing_time`. Built by `create` of the
//! parent.
//!
//! A first row leaves in the batch it came with, so an alert does not wait for the watermark. Which row is
//! first depends on the order of arrival; that a key has only one does not. Only the time of its newest row
//! is kept of a key. With a time to live a key is forgotten when the watermark has passed that row by this
//! time, and a row that comes as much after it is a first row again.

use arrow_array::BooleanArray;
use weir_core::batch::{event_time_index, event_time_type};
use weir_core::{Batch, EventTime, Present};
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, KeyIds, KeyedMemory, KeyedState, StateTable};

use super::emit_late;
use crate::last_by_key::forgetting::{Forgetting, Verdict};

/// The table of a checkpoint.
const ARRIVED_KEYS: &str = "arrived-keys";

pub(super) struct FirstByArrival {
    state: KeyedState<Forgetting>,
    /// The watermark that is passed on when keys are forgotten.
    watermark: EventTime,
    has_ttl: bool,
    /// Keys that are forgotten in one step.
    forgotten_at_once: usize,
}

impl FirstByArrival {
    pub(super) fn new(keys: KeyIds, ttl_us: Option<i64>, context: &OperatorContext) -> Result<Self> {
        let input = &context.inputs[0];
        let time_column = event_time_index(input)
            .ok_or_else(|| OperatorError::internal("first_by_key was planned without event time"))?;
        let touched = Column::new(TOUCHED, event_time_type());
        let layout = Layout::keyed(ARRIVED_KEYS, keys.state_columns(input).chain([touched]).collect());
        let newest = Forgetting::new(ttl_us.unwrap_or(i64::MAX), time_column);
        Ok(FirstByArrival {
            state: KeyedState::new(context.keyed(), layout, keys, newest)?,
            watermark: EventTime::MIN,
            has_ttl: ttl_us.is_some(),
            forgotten_at_once: context.stores.sizes().forgotten_at_once,
        })
    }

    /// Forgets some of the keys whose time is over. In the end it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        // After the last watermark no row follows, so there is no use in forgetting keys.
        if self.has_ttl && self.watermark < EventTime::MAX {
            let mut state = self.state.open();
            let (gone, has_more) = state.columns.over(self.forgotten_at_once);
            state.remove(&gone)?;
            if has_more {
                return Ok(Progress::More);
            }
            state.shrink();
        }
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }
}

impl Operator for FirstByArrival {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let late = columns.judge(batch.records.columns(), keys.ids(), Present::UNKNOWN);
        let is_first: BooleanArray =
            columns.verdicts.iter().map(|verdict| Some(*verdict == Verdict::Begins)).collect();
        if !late.is_empty() {
            state.drop_unused_keys();
        }
        drop(state);
        emit_late(&batch, &late, out)?;
        if is_first.has_true() {
            out.emit(batch.filter(&is_first)?);
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        if self.has_ttl && self.watermark < EventTime::MAX {
            self.state.open().columns.watermark = self.watermark.0;
        }
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(vec![self.state.open().freeze()?])
    }

    fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let mut restored = RestoredTables::new(tables);
        self.watermark = watermark;
        if self.has_ttl && watermark < EventTime::MAX {
            self.state.open().columns.watermark = watermark.0;
        }
        for rows in restored.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.state.size_bytes()
    }
}

#[cfg(test)]
mod tests;
