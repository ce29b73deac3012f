//! Turns the change events of databases into rows of a changelog (pure). The formats find the values of an
//! event; this file says which rows they make, and must not know how they are encoded.
//!
//! ```text
//! event                     table with a key: upserts    table without one: full changes
//! insertion, snapshot       +I after                     +I after
//! update                    +U after                     -U before, +U after
//! update that changes key   -D before, +I after
//! deletion                  -D before; its key counts    -D before
//! ```
//! Upserts suit what the tools promise. They send events again after their own restarts, and databases leave
//! `before` out of updates unless told otherwise; a stream of retractions goes wrong with both. Where the old
//! row is needed, the planner puts an operator behind the source that remembers it.
//!
//! **Source**: <https://debezium.io/documentation/reference/stable/connectors/postgresql.html>

use std::ops::RangeInclusive;
use std::sync::{Arc, Once};

use arrow_schema::{Field, Schema, SchemaRef};
use weir_core::batch::change_field;
use weir_core::{ChangeKind, Changes, Inserts, RowKeys};

use crate::column::ColumnBuilder;
use crate::rows::ValueFault;

/// What Debezium sends for a large value that the database has left out of its log (PostgreSQL's TOAST).
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The same as Base64, as the UUID of its name, and as an `hstore` in JSON.
const OTHER_PLACEHOLDERS: [&str; 3] = [
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];
/// The sizes that a placeholder can have in an event. The largest is an array of its bytes in JSON.
pub(crate) const PLACEHOLDER_BYTES: RangeInclusive<usize> = PLACEHOLDER.len()..=512;

/// Why an event with a placeholder is a bad record.
pub(crate) const UNAVAILABLE: &str = "the database left this large value out of the event: give the table \
    REPLICA IDENTITY FULL, or let Debezium read it with its ReselectColumnsPostProcessor";
/// The code of the error at an event that cannot be applied, and without which the results are wrong.
pub const UNUSABLE_EVENT: &str = "change-event-unusable";
const NO_OLD_ROW: &str = "an update or deletion lacks the values of the old row, so it cannot be retracted: \
    declare the table's key ('key', in SQL a PRIMARY KEY), and start the job without state. If there is no \
    key, give the table REPLICA IDENTITY FULL, and start from a new snapshot";
/// Not every event shows whether its nulls and zeros are values.
const DELETION_NEEDS_ROW: &str = "a row of a table without a key is deleted. Results are wrong unless the \
    event has the whole old row, and by default PostgreSQL sends only its key: declare the table's key \
    ('key', in SQL a PRIMARY KEY), or make sure that the table has REPLICA IDENTITY FULL";
/// Why a table without a key cannot have metadata that differs between the events of a row.
pub const METADATA_NEEDS_KEY: &str = "a row would be retracted with another value here than it came with: \
                                      declare the table's key, or leave this metadata out";
const TRUNCATED: &str = "the table was truncated, and the event does not say which rows are gone: empty \
    the job's targets, and start it without state at the first event after the truncation";

/// The fault of an event that stops the job.
pub(crate) fn unusable(reason: impl Into<String>) -> ValueFault {
    ValueFault { stop: Some(UNUSABLE_EVENT), ..ValueFault::new(reason) }
}

/// The fault of a truncation.
pub(crate) fn truncated() -> ValueFault {
    unusable(TRUNCATED)
}

/// The schema of the rows of a table with these columns and this key, which may be empty. With a key, only
/// that is never null: of a row that was deleted, nothing else may be known.
pub fn changelog(columns: &Schema, key: &[String]) -> SchemaRef {
    let column = |field: &Arc<Field>| {
        let is_nullable = if key.is_empty() { field.is_nullable() } else { !key.contains(field.name()) };
        Field::new(field.name(), field.data_type().clone(), is_nullable)
    };
    let fields: Vec<Field> = columns.fields().iter().map(column).chain([change_field()]).collect();
    let changes = match key {
        [] => Changes::Full { keys: RowKeys::default() },
        // A row that was snapshotted, or whose event is sent again, is there already.
        key => Changes::Upsert { keys: RowKeys::one(key), inserts: Inserts::MayReplace },
    };
    changes.annotate(&Schema::new(fields))
}

/// Whether a value stands for one that is unavailable. `content` has all of its texts one after the other,
/// and a byte for each of its numbers: arrays and maps have placeholders of their own types.
pub(crate) fn is_placeholder(content: &[u8]) -> bool {
    match content.strip_prefix(PLACEHOLDER.as_bytes()) {
        Some(rest) => rest.is_empty() || rest == PLACEHOLDER.as_bytes(),
        None => OTHER_PLACEHOLDERS.iter().any(|other| other.as_bytes() == content),
    }
}

/// What has happened to a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Insert,
    Update,
    Delete,
}

impl Operation {
    /// Reads Debezium's `op`.
    ///
    /// **Errors**: why the event is bad.
    pub(crate) fn of_debezium(op: &[u8]) -> Result<Operation, ValueFault> {
        match op {
            b"c" | b"r" => Ok(Operation::Insert),
            b"u" => Ok(Operation::Update),
            b"d" => Ok(Operation::Delete),
            b"t" => Err(truncated()),
            b"" => Err("it has no 'op': expected an event with its envelope".into()),
            op => Err(ValueFault::new(format!("op '{}' changes no row", String::from_utf8_lossy(op)))),
        }
    }
}

/// What an event has for one column of a row.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cell {
    pub(crate) content: Content,
    /// Where the value is in the event.
    pub(crate) start: usize,
    pub(crate) end: usize,
}

/// The kinds of values that differ here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Content {
    /// The row has no such field.
    #[default]
    Absent,
    Null,
    /// Debezium's placeholder.
    Unavailable,
    /// A text, array or map without anything in it. Debezium also fills columns that it does not know so.
    Empty,
    Other,
}

/// A change of one row: the operation, and the cells before and after it, as far as the event has them.
pub(crate) struct Change<'c> {
    pub(crate) operation: Operation,
    pub(crate) before: Option<&'c mut [Cell]>,
    pub(crate) after: Option<&'c mut [Cell]>,
}

/// The columns of a table of changes.
#[derive(Clone, Debug)]
pub(crate) struct ChangeTable {
    /// The columns of the key; none if it has none.
    key: Vec<usize>,
    /// Per column: whether it is `NOT NULL`.
    required: Vec<bool>,
    deletion_warning: Arc<Once>,
}

impl ChangeTable {
    /// The table of a schema that [`changelog`] made.
    pub(crate) fn of(changelog: &Schema) -> ChangeTable {
        let changes = Changes::of(changelog);
        let key = changes.keys().and_then(RowKeys::first).unwrap_or_default();
        let columns = &changelog.fields()[..changelog.fields().len() - 1];
        ChangeTable {
            key: key.iter().filter_map(|name| changelog.index_of(name).ok()).collect(),
            required: columns.iter().map(|field| !field.is_nullable()).collect(),
            deletion_warning: Arc::new(Once::new()),
        }
    }

    /// Whether a column is `NOT NULL`.
    pub(crate) fn is_required(&self, column: usize) -> bool {
        self.required[column]
    }

    /// Adds the rows of a change to `columns`, whose last one is the kind of change. `read` adds a value that
    /// is not null to the column with this index.
    ///
    /// **Errors**: why the event is bad; any number of values were added then.
    pub(crate) fn add(
        &self,
        (event, change): (&[u8], Change<'_>),
        columns: &mut [ColumnBuilder],
        mut read: impl FnMut(usize, Cell, &mut ColumnBuilder) -> Result<(), String>,
    ) -> Result<(), ValueFault> {
        let mut add = |kind, cells: &[Cell]| self.add_row((kind, cells), columns, &mut read);
        let Change { operation, before, after } = change;
        if self.key.is_empty() {
            self.check_old_row(operation, before.as_deref())?;
        }
        if operation == Operation::Delete {
            let before = before.ok_or("a deletion without 'before': give the table a REPLICA IDENTITY")?;
            return add(ChangeKind::Delete, before);
        }
        let after = after.ok_or("a change without 'after'")?;
        let Some(before) = before.filter(|_| operation == Operation::Update) else {
            return match operation {
                Operation::Insert => add(ChangeKind::Insert, after),
                _ => add(ChangeKind::UpdateAfter, after),
            };
        };
        for (new, old) in after.iter_mut().zip(&*before) {
            if new.content == Content::Unavailable && old.content == Content::Other {
                *new = *old;
            }
        }
        if self.key.is_empty() {
            add(ChangeKind::UpdateBefore, before)?;
        } else if self.changes_key(event, before, after) {
            add(ChangeKind::Delete, before)?;
            return add(ChangeKind::Insert, after);
        }
        add(ChangeKind::UpdateAfter, after)
    }

    /// Checks that a change of a table without a key has the row that it retracts.
    fn check_old_row(&self, operation: Operation, before: Option<&[Cell]>) -> Result<(), ValueFault> {
        let lacks_required = |row: &[Cell]| {
            let is_missing = |cell: &Cell| matches!(cell.content, Content::Absent | Content::Null);
            row.iter().zip(&self.required).any(|(cell, is_required)| *is_required && is_missing(cell))
        };
        let lacks_old_row = match (operation, before) {
            (Operation::Insert, _) | (Operation::Update, Some(_)) => false,
            (Operation::Delete, Some(row)) => lacks_required(row),
            (_, None) => true,
        };
        if lacks_old_row {
            return Err(unusable(NO_OLD_ROW));
        }
        if operation == Operation::Delete {
            self.deletion_warning.call_once(|| tracing::warn!("{DELETION_NEEDS_ROW}"));
        }
        Ok(())
    }

    /// Whether the old row has a whole key, and another one than the new row.
    fn changes_key(&self, event: &[u8], before: &[Cell], after: &[Cell]) -> bool {
        let bytes = |cell: Cell| &event[cell.start..cell.end];
        self.key.iter().all(|column| matches!(before[*column].content, Content::Empty | Content::Other))
            && self.key.iter().any(|column| bytes(before[*column]) != bytes(after[*column]))
    }

    fn add_row(
        &self,
        (kind, cells): (ChangeKind, &[Cell]),
        columns: &mut [ColumnBuilder],
        read: &mut impl FnMut(usize, Cell, &mut ColumnBuilder) -> Result<(), String>,
    ) -> Result<(), ValueFault> {
        let Some((ColumnBuilder::Int8(kinds), columns)) = columns.split_last_mut() else {
            return Err("the rows have no column for their changes".into());
        };
        let needs_only_key = kind == ChangeKind::Delete && !self.key.is_empty();
        for (index, (cell, column)) in cells.iter().zip(columns).enumerate() {
            let is_required = self.required[index];
            let added = match cell.content {
                Content::Empty | Content::Other => read(index, *cell, column),
                Content::Unavailable if is_required || !needs_only_key => Err(UNAVAILABLE.to_owned()),
                Content::Null if is_required => Err("null in a column that is NOT NULL".to_owned()),
                _ if is_required => Err("the field is missing and the column is NOT NULL".to_owned()),
                _ => {
                    column.push_null();
                    Ok(())
                }
            };
            added.map_err(|reason| ValueFault::of_column(index, reason))?;
        }
        kinds.push(kind as i8);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::columns;

    #[test]
    fn deletion_without_a_key_brings_a_warning() {
        let warns = |key: &[String], operation| {
            let schema = changelog(&columns(&["id INT", "q INT"]), key);
            let table = ChangeTable::of(&schema);
            let builders = schema.fields().iter().filter_map(|field| ColumnBuilder::new(field.data_type()));
            let mut before =
                [Content::Other, Content::Null].map(|content| Cell { content, start: 0, end: 0 });
            let mut after = before;
            let change = Change { operation, before: Some(&mut before), after: Some(&mut after) };
            assert!(
                table
                    .add((b"".as_slice(), change), &mut builders.collect::<Vec<_>>(), |_, _, _| Ok(()))
                    .is_ok()
            );
            table.deletion_warning.is_completed()
        };
        assert!(warns(&[], Operation::Delete));
        assert!(!warns(&[], Operation::Insert) && !warns(&["id".to_owned()], Operation::Delete));
    }
}
