//! Keeps the rows for which a predicate is true. Built by `create`. It does not know what the rows mean,
//! except for one thing: in an upsert stream, a row that does not pass must retract the row that it replaces.
//!
//! Without that, a row that once passed would stay in the sink for ever, and whether it had passed would
//! depend on which versions came in one batch.

use arrow_array::{BooleanArray, RecordBatch};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, Changes, Inserts};
use weir_expr::Predicate;
use weir_graph::descriptor;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};

use crate::bad_rows::{BAD_EXPRESSION, bad_additions, bad_rows};
use crate::functions::functions;
use crate::retraction::retract_dropped;

/// Builds the operator of one subtask.
pub fn create(filter: &descriptor::Filter, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let predicate = functions(context)
        .predicate(&filter.predicate, input)
        .map_err(|error| OperatorError::internal("a planned predicate does not compile").because(error))?;
    let replaced = match Changes::of(input) {
        // If all versions of a row pass or none does, nothing has to be retracted.
        Changes::Upsert { keys, inserts } => {
            let (fixed, read) = (keys.fixed_columns(), &predicate.typed().columns);
            (!read.iter().all(|column| fixed.contains(column.as_str()))).then_some(inserts)
        }
        _ => None,
    };
    Ok(Box::new(Filter { predicate, replaced }))
}

struct Filter {
    predicate: Predicate,
    /// Rows replace others, which may have passed.
    replaced: Option<Inserts>,
}

impl Operator for Filter {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let mask = match self.predicate.evaluate(&batch.records) {
            Ok(mask) => mask,
            Err(_) => {
                let (mask, bad) = self.predicate.evaluate_rows(&batch.records);
                out.bad(bad_rows(BAD_EXPRESSION, &batch, bad_additions(&batch, bad))?);
                mask
            }
        };
        match (self.replaced, batch.changes()) {
            (Some(inserts), Some(kinds)) if mask.true_count() < batch.num_rows() => {
                let (mask, kinds) = retract_dropped(&mask, kinds, inserts);
                let mut columns = batch.records.columns().to_vec();
                columns[batch.records.schema_ref().index_of(CHANGE_COLUMN)?] = kinds;
                let records = RecordBatch::try_new(batch.records.schema(), columns)?;
                pass(batch.with_columns(records), &mask, out)?;
            }
            _ => pass(batch, &mask, out)?,
        }
        Ok(Progress::Done)
    }
}

fn pass(batch: Batch, mask: &BooleanArray, out: &mut dyn Output) -> Result<()> {
    match mask.true_count() {
        0 => {}
        all if all == batch.num_rows() => out.emit(batch),
        _ => out.emit(batch.filter(mask)?),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
