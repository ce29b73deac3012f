//! The late output of operators with two inputs: each row is in the column of its side, and the other column
//! is null ([`weir_graph::join::late_schema`]). All joins use it.

use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, RecordBatch, StructArray, new_null_array};
use arrow_buffer::BooleanBuffer;
use arrow_schema::{DataType, SchemaRef};
use arrow_select::filter::filter_record_batch;
use weir_core::{Batch, OutputTag};
use weir_graph::join::{LEFT, RIGHT, late_schema};
use weir_operator_api::{OperatorContext, Output, Result};

pub(crate) struct LateOutput {
    schema: SchemaRef,
}

impl LateOutput {
    pub(crate) fn new(context: &OperatorContext) -> Self {
        LateOutput { schema: late_schema([&context.inputs[LEFT], &context.inputs[RIGHT]]) }
    }

    /// Emits late rows of one side.
    pub(crate) fn emit(&self, side: usize, late: &Batch, out: &mut dyn Output) -> Result<()> {
        let mut columns: Vec<ArrayRef> = Vec::new();
        for (at, field) in self.schema.fields().iter().enumerate() {
            columns.push(match field.data_type() {
                DataType::Struct(fields) if at == side => {
                    let own = fields.iter().filter_map(|field| late.records.column_by_name(field.name()));
                    Arc::new(StructArray::try_new(fields.clone(), own.cloned().collect(), None)?)
                }
                other => new_null_array(other, late.num_rows()),
            });
        }
        let records = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        out.emit_to(OutputTag::Late, late.with_records(records));
        Ok(())
    }

    /// Emits the rows of a batch that are late, and returns the others.
    pub(super) fn split(
        &self,
        side: usize,
        batch: &Batch,
        is_late: impl FnMut(usize) -> bool,
        out: &mut dyn Output,
    ) -> Result<Batch> {
        let is_late = BooleanBuffer::collect_bool(batch.num_rows(), is_late);
        if is_late.count_set_bits() == 0 {
            return Ok(batch.clone());
        }
        let rows = |mask| filter_record_batch(&batch.records, &BooleanArray::new(mask, None));
        let timely = rows(!&is_late)?;
        self.emit(side, &batch.with_records(rows(is_late)?), out)?;
        Ok(batch.with_records(timely))
    }
}
