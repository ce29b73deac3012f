//! `current_watermark`: adds to rows how far event time had come when they arrived.

use arrow_array::new_null_array;
use weir_core::batch::event_time_type;
use weir_core::{Batch, EventTime};
use weir_operator_api::{Operator, Output, Progress, Result};
use weir_state::StateTable;
use weir_state::layout::RestoredTables;

use super::TimeColumns;

pub(super) struct CurrentWatermark {
    columns: TimeColumns,
    watermark: EventTime,
}

impl CurrentWatermark {
    pub(super) fn new(columns: TimeColumns) -> Self {
        CurrentWatermark { columns, watermark: EventTime::MIN }
    }
}

impl Operator for CurrentWatermark {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let (rows, count) = (&batch.records, batch.num_rows());
        let records = match self.watermark {
            EventTime::MIN => self.columns.put(rows, [new_null_array(&event_time_type(), count)])?,
            // The microsecond after the watermark is the newest time less the out-of-orderness.
            time => self.columns.add(rows, [vec![time.min(EventTime::SANE_MAX).0 + 1; count]])?,
        };
        out.emit(batch.with_columns(records));
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        out.watermark(watermark);
        Ok(Progress::Done)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.watermark = watermark;
        Ok(RestoredTables::new(tables).finish()?)
    }
}
