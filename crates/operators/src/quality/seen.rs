//! The keys that the unique rule has seen, each with the time of its newest row. Memory holds what fits, the
//! disk the rest, and a key is forgotten when the watermark has passed its newest row by the time of the
//! rule.
//!
//! Rows that break the rule are not remembered. So of the rows that keep it, no two of a key are closer than
//! the rule allows, whatever came between them.

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, RecordBatch};
use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder};
use weir_core::EventTime;
use weir_core::batch::{event_time_index, event_time_type};
use weir_operator_api::{OperatorContext, OperatorError, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, KeyIds, KeyedMemory, KeyedState};

use super::rules::FailedRows;
use crate::last_by_key::forgetting::Forgetting;

/// Keyed state of the unique rule.
pub(super) struct SeenKeys {
    state: KeyedState<Forgetting>,
    within_us: i64,
    time_column: usize,
    /// Keys that are forgotten in one step.
    forgotten_at_once: usize,
}

/// The table of a checkpoint, for keys with these columns.
pub(super) fn table(key: Vec<Column>) -> Layout {
    let touched = Column::new(TOUCHED, event_time_type());
    Layout::keyed("seen", key.into_iter().chain([touched]).collect())
}

impl SeenKeys {
    pub(super) fn new((key, within_us): (&[String], i64), context: &OperatorContext) -> Result<Self> {
        let input = &context.inputs[0];
        let time_column = event_time_index(input)
            .ok_or_else(|| OperatorError::internal("a unique rule was planned without event time"))?;
        let keys = KeyIds::new(key, input)?;
        let layout = table(keys.state_columns(input).collect());
        let newest = Forgetting::new(within_us, time_column);
        Ok(SeenKeys {
            state: KeyedState::new(context.keyed(), layout, keys, newest)?,
            within_us,
            time_column,
            forgotten_at_once: context.stores.sizes().forgotten_at_once,
        })
    }

    /// The rows whose key had a row this close. Rows in `skipped` are not looked at. Nothing is known
    /// against a row without a time or with a null in its key, nor against one for which the key may be
    /// forgotten.
    pub(super) fn check(
        &mut self,
        records: &RecordBatch,
        skipped: Option<&BooleanBuffer>,
    ) -> Result<Option<FailedRows>> {
        let times = records.column(self.time_column).as_primitive::<TimestampMicrosecondType>();
        let mut state = self.state.open();
        state.load(records)?;
        let KeyedMemory { keys, columns: newest, .. } = &mut *state;
        let has_null = |row: usize| keys.columns().iter().any(|column| records.column(*column).is_null(row));
        let (mut repeated, mut was_left_out): (Option<BooleanBufferBuilder>, bool) = (None, false);
        for (row, id) in keys.ids().iter().enumerate() {
            let time = times.value(row);
            let is_left_out = skipped.is_some_and(|skipped| skipped.value(row))
                || times.is_null(row)
                || time.saturating_add(self.within_us) <= newest.watermark
                || has_null(row);
            was_left_out |= is_left_out;
            if !is_left_out && newest.is_repeated(*id, time) {
                let repeated = repeated.get_or_insert_with(|| {
                    let mut none = BooleanBufferBuilder::new(records.num_rows());
                    none.append_n(records.num_rows(), false);
                    none
                });
                repeated.set_bit(row, true);
            }
        }
        if was_left_out {
            state.drop_unused_keys();
        }
        Ok(repeated.map(|mut repeated| FailedRows::new(repeated.finish())))
    }

    pub(super) fn on_watermark(&mut self, watermark: EventTime) {
        // After the last watermark no row follows, so there is no use in forgetting keys.
        if watermark < EventTime::MAX {
            self.state.open().columns.watermark = watermark.0;
        }
    }

    /// Forgets some of the keys whose time is over.
    pub(super) fn forget(&mut self) -> Result<Progress> {
        let mut state = self.state.open();
        let (gone, has_more) = state.columns.over(self.forgotten_at_once);
        state.remove(&gone)?;
        if has_more {
            return Ok(Progress::More);
        }
        state.shrink();
        Ok(Progress::Done)
    }

    pub(super) fn freeze(&mut self) -> Result<FrozenTable> {
        Ok(self.state.open().freeze()?)
    }

    pub(super) fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    pub(super) fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    pub(super) fn restore(&mut self, restored: &mut RestoredTables, watermark: EventTime) -> Result<()> {
        let tables = restored.take(self.state.layout())?;
        let mut state = self.state.open();
        if watermark < EventTime::MAX {
            state.columns.watermark = watermark.0;
        }
        tables.iter().try_for_each(|rows| Ok(state.restore(rows)?))
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.state.size_bytes()
    }
}
