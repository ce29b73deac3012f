//! `signed_rows`: makes a new row of each change, with 1 or -1 for whether it adds its row or takes it back.
//! Operators that take only new rows can then add changes up: a window counts by the sum of the signs.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{BooleanArray, Int64Array, RecordBatch};
use arrow_schema::SchemaRef;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, EventTime};
use weir_graph::time::SignedRows;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};

use crate::bad_rows::bad_rows;
use crate::mini_batch::signs;
use crate::watermark::BAD_TIME;

pub(super) struct Signs {
    /// The index of the event time in the input.
    time: usize,
    output: SchemaRef,
}

impl Signs {
    pub(super) fn new(signed: &SignedRows, context: &OperatorContext) -> Result<Self> {
        Ok(Signs { time: context.inputs[0].index_of(&signed.event_time)?, output: context.output.clone() })
    }

    /// The rows that have a sane time. The others are reported.
    fn timed(&self, batch: Batch, out: &mut dyn Output) -> Result<Batch> {
        let times = batch.records.column(self.time).as_primitive::<TimestampMicrosecondType>();
        let is_sane = |time: Option<i64>| time.is_some_and(|time| EventTime(time).is_sane());
        if times.iter().all(is_sane) {
            return Ok(batch);
        }
        let message = "the event time is null, or not in the years 1 to 9999";
        let bad = (0u32..).zip(times).filter(|(_, time)| !is_sane(*time));
        out.bad(bad_rows(BAD_TIME, &batch, bad.map(|(row, _)| (row, message.to_owned())).collect())?);
        let good: BooleanArray = times.iter().map(|time| Some(is_sane(time))).collect();
        Ok(batch.filter(&good)?)
    }
}

impl Operator for Signs {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let batch = self.timed(batch, out)?;
        if batch.num_rows() > 0 {
            let mut signs: Vec<i64> = signs(&batch).into_iter().map(i64::from).collect();
            signs.resize(batch.num_rows(), 1);
            let named = batch.records.schema_ref().fields().iter().zip(batch.records.columns());
            let visible = named.filter(|(field, _)| field.name() != CHANGE_COLUMN);
            let mut columns: Vec<_> = visible.map(|(_, column)| Arc::clone(column)).collect();
            columns.push(Arc::new(Int64Array::from(signs)));
            out.emit(batch.with_columns(RecordBatch::try_new(self.output.clone(), columns)?));
        }
        Ok(Progress::Done)
    }
}
