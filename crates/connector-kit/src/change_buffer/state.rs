//! The rows that wait at a checkpoint, as state. *Pure*.
//!
//! **Format**: the table `held-changes` has the columns of the input, and then the hash by which each row
//! came to its subtask.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt64Type;
use arrow_array::{ArrayRef, BooleanArray, RecordBatch, UInt64Array};
use weir_connector_api::sink::HELD_CHANGES_TABLE;
use weir_connector_api::{OperatorError, Result, SinkContext, StateScope, StateTable};
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, KeyGroup};

const HASH_COLUMN: &str = "__weir_key_hash";

pub(super) fn save<'a>(
    batches: impl Iterator<Item = &'a Batch>,
    partition_by: &[usize],
) -> Result<Option<StateTable>> {
    let mut saved = Vec::new();
    for Batch { records, .. } in batches {
        let mut hashes = Vec::new();
        hash_columns(records.project(partition_by)?.columns(), &mut hashes)?;
        // Without columns, every row has the hash 0.
        hashes.resize(records.num_rows(), 0);
        let hashes: ArrayRef = Arc::new(UInt64Array::from(hashes));
        let names = records.schema_ref().fields().iter().map(|field| field.name().as_str());
        let columns = names.zip(records.columns().iter().cloned()).chain([(HASH_COLUMN, hashes)]);
        // All batches of a table must have one schema, whether they have nulls or not.
        let columns = columns.map(|(name, column)| (name, column, true));
        saved.push(RecordBatch::try_from_iter_with_nullable(columns)?);
    }
    Ok((!saved.is_empty()).then(|| StateTable::new(HELD_CHANGES_TABLE, 1, StateScope::Shared, saved)))
}

/// The saved rows of the keys of a subtask, in their order.
pub(super) fn restore(context: &SinkContext) -> Result<Vec<Batch>> {
    let tables = context.restored.iter().flat_map(|state| &state.tables);
    let mut restored = Vec::new();
    for saved in tables.filter(|table| table.name == HELD_CHANGES_TABLE).flat_map(|table| &table.batches) {
        let hashes =
            saved.column_by_name(HASH_COLUMN).and_then(|column| column.as_primitive_opt::<UInt64Type>());
        let is_own = |hash: &u64| context.key_groups.contains(KeyGroup::of(*hash, context.key_group_count));
        let own =
            BooleanArray::from(Vec::from_iter(hashes.ok_or_else(incompatible)?.values().iter().map(is_own)));
        let columns = context.input.fields().iter().map(|field| saved.column_by_name(field.name()).cloned());
        let columns = columns.collect::<Option<Vec<_>>>().ok_or_else(incompatible)?;
        let records =
            RecordBatch::try_new(Arc::clone(&context.input), columns).map_err(|_| incompatible())?;
        if own.true_count() > 0 {
            restored.push(Batch::new(records, context.clock.wall_unix_us()).filter(&own)?);
        }
    }
    Ok(restored)
}

pub(super) fn incompatible() -> OperatorError {
    let message = "the checkpoint has changes that the sink has yet to write, and they lack the columns or \
                   the key that it has now: run the unchanged job from this checkpoint, stop it with a \
                   savepoint, and start the changed job from that";
    OperatorError::user("state-incompatible", message)
}
