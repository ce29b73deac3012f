//! Lets a restored sink notice that the table with its earlier rows was dropped or replaced. *Pure*.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch, StringArray};

use crate::{OperatorError, Result, SinkState, StateScope, StateTable};

/// The name of the state. It has no output, so a job may leave it behind together with its sink.
pub const TARGET_TABLE: &str = "written-target";

/// The state of a sink that has written rows to the table with this name and id.
pub fn save(name: &str, id: &str) -> Result<StateTable> {
    let column = |text: &str| Arc::new(StringArray::from(vec![text])) as ArrayRef;
    let row = RecordBatch::try_from_iter([("name", column(name)), ("id", column(id))])?;
    Ok(StateTable::new(TARGET_TABLE, 1, StateScope::Shared, vec![row]))
}

/// The id of the table with this name, if the sink had written to it. A sink may get another name.
pub fn saved_id<'a>(restored: &'a [SinkState], name: &str) -> Option<&'a str> {
    let tables = restored.iter().flat_map(|state| &state.tables).filter(|table| table.name == TARGET_TABLE);
    tables.flat_map(|table| &table.batches).find_map(|row| {
        let text = |column: &str| row.column_by_name(column)?.as_string_opt::<i32>()?.iter().next()?;
        text("id").filter(|_| text("name") == Some(name))
    })
}

/// The error of a sink whose table no longer has the saved id. `table` begins the sentence.
pub fn replaced(table: &str) -> OperatorError {
    let message = format!(
        "{table} was dropped or replaced, and rows that the sink had published would be missed: start the \
         job without its checkpoint, or set 'ignore-rollbacks' = 'true'"
    );
    OperatorError::external("sink-marker-lost", message).permanent()
}

/// The warning of a sink that had rows before its checkpoint, and finds no marker of them in its table.
pub fn unmarked(table: &str) -> String {
    format!(
        "{table} has no record of the rows that the sink took before its checkpoint. If the table was \
         replaced or the sink wrote elsewhere, they are missing: start the job without its checkpoint"
    )
}
