//! One row per element of an array, with the element in the place of the array. Built by `create`.
//!
//! Rows are put together from two lists of indexes: one of rows, and one of elements of all arrays. Only
//! writing these lists is done row by row. A batch with long arrays is emitted in pieces.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::take;
use weir_core::Batch;
use weir_graph::descriptor;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};

use crate::long_rows::{rows_at_once, widest_value};

/// Builds the operator of one subtask.
pub fn create(flat_map: &descriptor::FlatMap, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let array = context.inputs[0].index_of(&flat_map.array)?;
    if !matches!(context.inputs[0].field(array).data_type(), arrow_schema::DataType::List(_)) {
        return Err(OperatorError::internal(format!(
            "flat_map was planned over '{}', no array",
            flat_map.array
        )));
    }
    Ok(Box::new(FlatMap {
        array,
        keep_empty: flat_map.keep_empty,
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
        pending: None,
    }))
}

struct FlatMap {
    array: usize,
    keep_empty: bool,
    output: SchemaRef,
    batch_rows: usize,
    /// The current batch.
    pending: Option<PendingBatch>,
}

struct PendingBatch {
    batch: Batch,
    row: usize,
    /// Elements of `row` that were emitted.
    element: usize,
    /// Rows of one output batch. Each element repeats the other columns of its row.
    rows_at_once: usize,
}

impl FlatMap {
    /// Emits some rows of the pending batch.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let Some(mut pending) = self.pending.take() else { return Ok(Progress::Done) };
        let (rows, elements) = self.next_indexes(&mut pending);
        if !rows.is_empty() {
            let rows = UInt32Array::from(rows);
            let elements = UInt32Array::from(elements);
            let records = &pending.batch.records;
            let lists = records.column(self.array).as_list::<i32>();
            let columns = (0..records.num_columns()).map(|index| {
                if index == self.array {
                    take(lists.values(), &elements, None)
                } else {
                    take(records.column(index), &rows, None)
                }
            });
            let columns: Vec<ArrayRef> = columns.collect::<Result<_, _>>()?;
            out.emit(
                pending.batch.with_records_of(RecordBatch::try_new(self.output.clone(), columns)?, &rows),
            );
        }
        if pending.row == pending.batch.num_rows() {
            return Ok(Progress::Done);
        }
        self.pending = Some(pending);
        Ok(Progress::More)
    }

    /// Moves on by the elements of one output batch. Returns the row and the element of each (null for a row
    /// that is kept empty).
    fn next_indexes(&self, pending: &mut PendingBatch) -> (Vec<u32>, Vec<Option<u32>>) {
        let lists = pending.batch.records.column(self.array).as_list::<i32>();
        let (mut rows, mut elements) = (Vec::new(), Vec::new());
        while pending.row < pending.batch.num_rows() && rows.len() < pending.rows_at_once {
            let row = pending.row;
            let offsets = lists.value_offsets();
            // A null list may still have elements.
            let (start, length) = match lists.is_null(row) {
                true => (0, 0),
                false => (offsets[row] as usize, (offsets[row + 1] - offsets[row]) as usize),
            };
            if length == 0 {
                if self.keep_empty {
                    rows.push(row as u32);
                    elements.push(None);
                }
                pending.row += 1;
                continue;
            }
            let taken = (length - pending.element).min(pending.rows_at_once - rows.len());
            rows.resize(rows.len() + taken, row as u32);
            let first = start + pending.element;
            elements.extend((first..first + taken).map(|element| Some(element as u32)));
            pending.element += taken;
            if pending.element == length {
                pending.row += 1;
                pending.element = 0;
            }
        }
        (rows, elements)
    }
}

impl Operator for FlatMap {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let lists = batch.records.column(self.array).as_list::<i32>();
        let repeated = batch.records.columns().iter().enumerate().filter(|(index, _)| *index != self.array);
        let repeated: usize = repeated.map(|(_, column)| widest_value(column.as_ref())).sum();
        let rows_at_once = rows_at_once(self.batch_rows, repeated + widest_value(lists.values().as_ref()));
        self.pending = Some(PendingBatch { batch, row: 0, element: 0, rows_at_once });
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }
}

#[cfg(test)]
mod tests;
