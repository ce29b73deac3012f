//! The operators that add columns of time to rows: `window_assign`, `shift_time` and `processing_time`. Built
//! by `create`. None of them keeps rows.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use weir_core::Batch;
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_graph::time::TimeOperator;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Result};

mod processing;
mod shift;
mod window_assign;

/// Builds the operator of one subtask.
pub fn create(time: &TimeOperator, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let places = time.columns().into_iter().map(|name| context.output.index_of(name));
    let columns = TimeColumns { places: places.collect::<Result<_, _>>()?, output: context.output.clone() };
    Ok(match time {
        TimeOperator::WindowAssign(window) => {
            Box::new(window_assign::WindowAssign::new(*window, columns, context)?)
        }
        TimeOperator::Shift(shift) => Box::new(shift::Shift::new(shift, columns)),
        TimeOperator::Processing(processing) => {
            Box::new(processing::ProcessingClock::new(processing, columns, context))
        }
    })
}

/// Puts computed times into their places among the columns of rows.
struct TimeColumns {
    /// Index in the output of each computed column. Those beyond the columns of the input are in order.
    places: Vec<usize>,
    output: SchemaRef,
}

impl TimeColumns {
    fn add<const N: usize>(&self, rows: &RecordBatch, times: [Vec<i64>; N]) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        for (place, times) in self.places.iter().zip(times) {
            let times: ArrayRef = Arc::new(EventTimeArray::from(times).with_data_type(event_time_type()));
            match columns.get_mut(*place) {
                Some(replaced) => *replaced = times,
                None => columns.push(times),
            }
        }
        Ok(RecordBatch::try_new(self.output.clone(), columns)?)
    }
}

fn event_times(batch: &Batch) -> Result<&[i64]> {
    let times = batch.event_times().ok_or_else(|| OperatorError::internal("the rows have no event time"))?;
    Ok(times.values())
}

#[cfg(test)]
mod tests;
