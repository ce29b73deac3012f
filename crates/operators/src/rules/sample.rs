//! Passes a few events on to the check of rules, some times a second. Built by `create`. It runs in the chain
//! of the operator before `rules`, so that the other events never travel to the check.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::UInt32Array;
use arrow_select::take::take_record_batch;
use weir_core::{Batch, Clock, EventTime};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};

/// A subtask passes at most this many rows on, and then pauses.
const ROWS_AT_ONCE: usize = 64;
const PAUSE: Duration = Duration::from_millis(250);

/// Builds the operator of one subtask.
pub fn create(context: &OperatorContext) -> Result<Box<dyn Operator>> {
    Ok(Box::new(Sample { clock: Arc::clone(&context.clock), next_at: Duration::ZERO }))
}

struct Sample {
    clock: Arc<dyn Clock>,
    next_at: Duration,
}

impl Operator for Sample {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let now = self.clock.monotonic();
        if now >= self.next_at {
            self.next_at = now + PAUSE;
            let rows = (0..batch.num_rows() as u32).step_by(batch.num_rows().div_ceil(ROWS_AT_ONCE).max(1));
            let rows = UInt32Array::from_iter_values(rows);
            out.emit(batch.with_records(take_record_batch(&batch.records, &rows)?));
        }
        Ok(Progress::Done)
    }

    /// The check has no use for time, and only hears of the end.
    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX {
            out.watermark(watermark);
        }
        Ok(Progress::Done)
    }
}
