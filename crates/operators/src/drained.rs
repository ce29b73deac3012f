//! How far event time had come when the input ended. Operators with a time to live keep it in the savepoint
//! of a stop with drain.
//!
//! Rows on disk stay there when their keys are forgotten, and so get into checkpoints. A restore drops them
//! by the watermark. But the last watermark is no time, and a job that goes on after it begins without any.
//! `forgotten` keeps those keys away, except in savepoints of earlier releases. This time also dates
//! rows that come before the first watermark of the next job.

use std::sync::Arc;

use arrow_array::Int64Array;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_schema::DataType;
use weir_core::EventTime;
use weir_operator_api::Result;
use weir_state::FrozenTable;
use weir_state::layout::{Column, Layout, RestoredTables};

/// The last watermark that was a time.
pub(crate) struct Drained {
    reached: EventTime,
    has_ended: bool,
    /// That of the job before, if it was drained.
    restored: EventTime,
}

fn layout() -> Layout {
    Layout::shared("drained-at", vec![Column::new("watermark", DataType::Int64)])
}

impl Drained {
    pub(crate) fn new() -> Self {
        Drained { reached: EventTime::MIN, has_ended: false, restored: EventTime::MIN }
    }

    /// Notes a watermark at which keys are forgotten, or the last one.
    pub(crate) fn pass(&mut self, watermark: EventTime) {
        if watermark == EventTime::MAX {
            self.has_ended = true;
        } else {
            self.reached = self.reached.max(watermark);
        }
    }

    /// Its table in a checkpoint. Before the end the watermark of the checkpoint says all.
    pub(crate) fn freeze(&self) -> Result<Option<FrozenTable>> {
        if !self.has_ended || self.reached == EventTime::MIN {
            return Ok(None);
        }
        Ok(Some(layout().shared_table(vec![Arc::new(Int64Array::from(vec![self.reached.0]))])?.into()))
    }

    /// The watermark by which rows of the checkpoint have expired. Its table comes with the first call. All
    /// subtasks had all their rows, so the time that any of them had reached holds for all.
    pub(crate) fn restore(&mut self, tables: &mut RestoredTables, watermark: EventTime) -> Result<EventTime> {
        for rows in tables.take(&layout())? {
            let times = rows.columns[0].as_primitive::<Int64Type>().values();
            self.restored = times.iter().map(|time| EventTime(*time)).fold(self.restored, EventTime::max);
        }
        if watermark == EventTime::MAX {
            return Ok(self.restored);
        }
        self.pass(watermark);
        Ok(self.restored.max(watermark))
    }
}
