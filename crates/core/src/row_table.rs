//! A named table of plain rows, as operators and sinks give it to a checkpoint and get it back.
//!
//! A table is a format on disk: its name, its version and its columns never change silently.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::{ArrowError, DataType, Field, Schema};

/// Name of the first column of every keyed table: the key group of the row, UInt32, not null.
pub const KEY_GROUP_COLUMN: &str = "key_group";

/// Which subtask gets which rows of a table when a job is restored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum StateScope {
    /// The subtask that owns the row's key group; the first column is [`KEY_GROUP_COLUMN`].
    Keyed,
    /// Every subtask gets the rows of all subtasks and takes its own (state of splits). An operator gets
    /// equal tables of several subtasks only once.
    Shared,
}

/// Rows of one state of one subtask. `O` is what a restore can offer in their place: sinks take no offers.
#[derive(Clone, Debug)]
pub struct RowTable<O> {
    /// Unique in the operator: lower case, digits and `-`.
    pub name: String,
    /// Version of the meaning of the columns. An operator reads all versions up to its own.
    pub version: u32,
    /// Which subtask gets which rows.
    pub scope: StateScope,
    /// The rows, in no order. All batches have the same columns. The metadata of their schemas may differ,
    /// and holds for the rows of that batch only.
    pub batches: Vec<RecordBatch>,
    /// In a restore: what stands for some rows. If the operator does not take them, they follow.
    pub offered: Option<O>,
}

impl<O> RowTable<O> {
    /// A table of these batches.
    pub fn new(name: impl Into<String>, version: u32, scope: StateScope, batches: Vec<RecordBatch>) -> Self {
        RowTable { name: name.into(), version, scope, batches, offered: None }
    }

    /// A keyed table with one batch: the key groups in front of these columns.
    ///
    /// **Shapes**: one key group per row of the columns.
    /// **Errors**: columns of different lengths.
    pub fn keyed(
        name: &str,
        version: u32,
        key_groups: Vec<u32>,
        columns: Vec<(&str, ArrayRef)>,
    ) -> Result<Self, ArrowError> {
        let mut fields = vec![Field::new(KEY_GROUP_COLUMN, DataType::UInt32, false)];
        let mut arrays: Vec<ArrayRef> = vec![Arc::new(UInt32Array::from(key_groups))];
        for (column, array) in columns {
            fields.push(Field::new(column, array.data_type().clone(), true));
            arrays.push(array);
        }
        let batch = RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)?;
        Ok(Self::new(name, version, StateScope::Keyed, vec![batch]))
    }

    /// A shared table with one batch.
    ///
    /// **Errors**: columns of different lengths.
    pub fn shared(name: &str, version: u32, columns: Vec<(&str, ArrayRef)>) -> Result<Self, ArrowError> {
        let fields =
            columns.iter().map(|(column, array)| Field::new(*column, array.data_type().clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let batch = RecordBatch::try_new(schema, columns.into_iter().map(|(_, array)| array).collect())?;
        Ok(Self::new(name, version, StateScope::Shared, vec![batch]))
    }

    /// The same rows, for a taker of other offers.
    pub fn without_offer<P>(self) -> RowTable<P> {
        RowTable::new(self.name, self.version, self.scope, self.batches)
    }

    /// How many rows there are.
    pub fn num_rows(&self) -> usize {
        self.batches.iter().map(RecordBatch::num_rows).sum()
    }
}
