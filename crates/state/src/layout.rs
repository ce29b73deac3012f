//! The layouts of the tables that operators write to checkpoints and restore. A layout is declared once and
//! used both ways.
//!
//! Reading matches columns by name, and allows every change that keeps the meaning: numbers may have become
//! wider, and columns of rows and aggregates may have been dropped or added (they are null). Anything else is
//! refused with the column and both types. Columns of the user have a prefix (`key.`, `row.`, `agg.`), so
//! that they never collide with the engine's own.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, RecordBatch, StructArray, UInt32Array, new_null_array};
use arrow_cast::cast;
use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef};
use weir_core::KeyGroup;
use weir_core::key_hash::hash_columns;
use weir_core::widening::{fits, is_widening};

use crate::state_table::KEY_GROUP_COLUMN;
use crate::{Offer, Result, StateError, StateScope, StateTable, origin};

/// Rows of one batch of a snapshot. This bounds what one Arrow array of text has to hold.
pub const BATCH_ROWS: usize = 128 * 1024;

/// The version of all tables. When a column gets another meaning, its table gets another name or version.
const VERSION: u32 = 1;

/// What begins the names of the columns that a changed job may drop or add: those of rows, of aggregates, of
/// the calls of `over`, and the counts of `DISTINCT` calls.
const CHANGEABLE: [&str; 4] = ["row.", "agg.", "call.", "marks."];

/// One column of a table.
#[derive(Clone, Debug)]
pub struct Column {
    name: String,
    data_type: DataType,
    /// Whether older tables may lack it. Its rows are null then.
    is_optional: bool,
    /// Whether it has lists of rows, whose columns are matched by name too.
    has_rows: bool,
}

impl Column {
    /// A column that every table has.
    pub fn new(name: impl Into<String>, data_type: DataType) -> Self {
        Column { name: name.into(), data_type, is_optional: false, has_rows: false }
    }

    /// A column that may have been added since the checkpoint.
    pub fn optional(name: impl Into<String>, data_type: DataType) -> Self {
        Column { is_optional: true, ..Column::new(name, data_type) }
    }

    /// The same column, whose values may be lists of rows. They are read by [`matched_rows`].
    pub fn of_rows(self) -> Self {
        Column { has_rows: true, ..self }
    }

    /// The columns of keys.
    pub fn keys<'a>(keys: impl IntoIterator<Item = (&'a str, &'a DataType)>) -> impl Iterator<Item = Column> {
        keys.into_iter().map(|(name, data_type)| Column::new(format!("key.{name}"), data_type.clone()))
    }

    /// The columns of whole rows.
    pub fn rows(schema: &Schema) -> Vec<Column> {
        let column = |field: &Arc<Field>| Column {
            name: format!("row.{}", field.name()),
            data_type: field.data_type().clone(),
            is_optional: field.is_nullable(),
            has_rows: false,
        };
        schema.fields().iter().map(column).collect()
    }
}

/// Name, scope and columns of a table.
#[derive(Clone, Debug)]
pub struct Layout {
    name: Cow<'static, str>,
    scope: StateScope,
    columns: Vec<Column>,
    /// Columns that a table may have in other jobs and that are ignored here.
    ignored: Vec<&'static str>,
    /// With the column of key groups first, in keyed tables.
    schema: SchemaRef,
}

impl Layout {
    /// A table whose rows go to the subtask that owns their key group.
    pub fn keyed(name: &'static str, columns: Vec<Column>) -> Self {
        Self::new(name.into(), StateScope::Keyed, columns)
    }

    /// As [`Layout::keyed`], for an operator whose settings say how many tables it has.
    pub fn keyed_as(name: String, columns: Vec<Column>) -> Self {
        Self::new(name.into(), StateScope::Keyed, columns)
    }

    /// A table whose rows go to every subtask.
    pub fn shared(name: &'static str, columns: Vec<Column>) -> Self {
        Self::new(name.into(), StateScope::Shared, columns)
    }

    fn new(name: Cow<'static, str>, scope: StateScope, columns: Vec<Column>) -> Self {
        let key_group =
            (scope == StateScope::Keyed).then(|| Field::new(KEY_GROUP_COLUMN, DataType::UInt32, false));
        let fields = columns.iter().map(|column| Field::new(&column.name, column.data_type.clone(), true));
        let schema = Arc::new(Schema::new(key_group.into_iter().chain(fields).collect::<Vec<_>>()));
        Layout { name, scope, columns, ignored: Vec::new(), schema }
    }

    /// Ignores a column that the table has in other jobs.
    pub fn ignoring(mut self, column: &'static str) -> Self {
        self.ignored.push(column);
        self
    }

    /// One batch of a keyed table.
    ///
    /// **Shapes**: a key group per row; the columns of the layout in order.
    pub fn keyed_batch(&self, key_groups: Vec<u32>, columns: Vec<ArrayRef>) -> Result<RecordBatch> {
        let key_groups: ArrayRef = Arc::new(UInt32Array::from(key_groups));
        let columns = std::iter::once(key_groups).chain(columns).collect();
        Ok(RecordBatch::try_new(self.schema.clone(), columns)?)
    }

    /// A shared table of one batch.
    pub fn shared_table(&self, columns: Vec<ArrayRef>) -> Result<StateTable> {
        Ok(self.table(vec![RecordBatch::try_new(self.schema.clone(), columns)?]))
    }

    /// The table of these batches.
    pub fn table(&self, batches: Vec<RecordBatch>) -> StateTable {
        StateTable::new(self.name(), VERSION, self.scope, batches)
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The schema of its batches, with the column of key groups first in keyed tables.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn incompatible(&self, message: impl std::fmt::Display) -> StateError {
        let name = self.name();
        StateError::incompatible(format!("table '{name}' of the checkpoint cannot be restored: {message}"))
    }

    /// Reads a batch into this layout, without the key groups.
    pub fn read(&self, batch: &RecordBatch) -> Result<StateRows> {
        let found = batch.schema_ref();
        let is_ignored = |name: &str| self.ignored.contains(&name);
        // A column that comes while another goes may stand for it, and would lose its values.
        let is_padded =
            |column: &Column| is_changeable(&column.name) && found.index_of(&column.name).is_err();
        let is_dropped = |name: &str| is_changeable(name) && !self.columns.iter().any(is_padded);
        let is_known =
            |name: &str| name == KEY_GROUP_COLUMN || self.columns.iter().any(|column| column.name == name);
        let is_expected = |name: &str| is_known(name) || is_ignored(name) || is_dropped(name);
        if let Some(extra) = found.fields().iter().find(|field| !is_expected(field.name())) {
            let (name, data_type) = (extra.name(), extra.data_type());
            return Err(self.incompatible(format_args!(
                "it holds the column '{name}' ({data_type}), which the operator no longer has"
            )));
        }
        let read = |column: &Column| match found.index_of(&column.name) {
            Ok(index) => self.convert(column, batch.column(index)),
            Err(_) if column.is_optional => Ok(new_null_array(&column.data_type, batch.num_rows())),
            Err(_) => Err(self.incompatible(format_args!(
                "it lacks the column '{}' ({}), which may not be null",
                column.name, column.data_type
            ))),
        };
        let columns = self.columns.iter().map(read).collect::<Result<_>>()?;
        let had_ignored = found.fields().iter().any(|field| is_ignored(field.name()));
        // Changed keys may have other hashes, and other changed columns another meaning.
        let is_from_memory = origin::is_memory(found) && found.fields() == self.schema.fields();
        Ok(StateRows { columns, row_count: batch.num_rows(), had_ignored, is_from_memory, offered: None })
    }

    fn convert(&self, column: &Column, found: &ArrayRef) -> Result<ArrayRef> {
        let (from, to) = (found.data_type(), &column.data_type);
        if from == to {
            return Ok(found.clone());
        }
        if is_widening(from, to) {
            return Ok(cast(found, to)?);
        }
        if let (true, DataType::List(item), Some(lists)) = (column.has_rows, to, found.as_list_opt::<i32>())
            && let (DataType::Struct(fields), Some(rows)) = (item.data_type(), lists.values().as_struct_opt())
        {
            let columns = matched_rows(rows, fields).map_err(|error| self.incompatible(error))?;
            let rows = StructArray::try_new_with_length(fields.clone(), columns, None, rows.len())?;
            let (offsets, nulls) = (lists.offsets().clone(), lists.nulls().cloned());
            return Ok(Arc::new(ListArray::try_new(item.clone(), offsets, Arc::new(rows), nulls)?));
        }
        Err(self.incompatible(format_args!(
            "column '{}' is {from} in the checkpoint and {to} in the job",
            column.name
        )))
    }
}

fn is_changeable(column: &str) -> bool {
    CHANGEABLE.iter().any(|prefix| column.starts_with(prefix))
}

/// Stored rows in these columns, each found by its name. One that they lack is null.
///
/// **Errors**: a column whose type is neither the same nor wider.
pub fn matched_rows(stored: &StructArray, fields: &Fields) -> Result<Vec<ArrayRef>> {
    let matched = |field: &Arc<Field>| match (stored.column_by_name(field.name()), field.data_type()) {
        (None, to) => Ok(new_null_array(to, stored.len())),
        (Some(found), to) if fits(found.data_type(), to) => Ok(cast(found, to)?),
        (Some(found), to) => Err(StateError::incompatible(format!(
            "column '{}' is {} in the checkpoint and {to} in the job",
            field.name(),
            found.data_type()
        ))),
    };
    fields.iter().map(matched).collect()
}

/// Rows of a table, in the columns of its layout.
pub struct StateRows {
    /// As in the layout, without the key groups.
    pub columns: Vec<ArrayRef>,
    /// How many rows there are; a table may have no columns.
    pub row_count: usize,
    /// Whether they had a column that was ignored.
    pub had_ignored: bool,
    /// They are known to have been in memory at the barrier, and the table has not changed.
    pub(crate) is_from_memory: bool,
    /// See [`StateTable::offered`]. There are no rows then, unless it is their layer.
    pub(crate) offered: Option<Offer>,
}

/// A keyed table of whole rows of an input, with some columns of the operator first.
pub struct RowTable {
    /// Its columns.
    pub layout: Layout,
    schema: SchemaRef,
    own_columns: usize,
    /// The columns whose hash decides the key group of a row.
    key_columns: Vec<usize>,
    key_group_count: u32,
}

impl RowTable {
    /// A table of rows of this schema.
    pub fn new(
        name: &'static str,
        own: Vec<Column>,
        schema: &SchemaRef,
        key_columns: Vec<usize>,
        key_group_count: u32,
    ) -> Self {
        let own_columns = own.len();
        let columns = own.into_iter().chain(Column::rows(schema)).collect();
        let layout = Layout::keyed(name, columns);
        RowTable { layout, schema: schema.clone(), own_columns, key_columns, key_group_count }
    }

    /// Ignores a column that the table has in other jobs.
    pub fn ignoring(mut self, column: &'static str) -> Self {
        self.layout = self.layout.ignoring(column);
        self
    }

    /// One batch: the operator's own columns, and the columns of the rows.
    pub fn batch(&self, own: Vec<ArrayRef>, rows: &[ArrayRef]) -> Result<RecordBatch> {
        let keys: Vec<ArrayRef> = self.key_columns.iter().map(|column| rows[*column].clone()).collect();
        let row_count = rows.first().map_or(0, |column| column.len());
        let key_groups = key_groups(&keys, row_count, self.key_group_count)?;
        self.layout.keyed_batch(key_groups, own.into_iter().chain(rows.iter().cloned()).collect())
    }

    /// The rows in a restored batch.
    pub fn records(&self, rows: &StateRows) -> Result<RecordBatch> {
        let columns = rows.columns[self.own_columns..].to_vec();
        RecordBatch::try_new(self.schema.clone(), columns).map_err(|error| {
            let name = self.layout.name();
            let message = format!(
                "table '{name}' of the checkpoint cannot be restored: a column that the job calls NOT NULL \
                 holds nulls"
            );
            StateError::Incompatible { message, cause: Some(error) }
        })
    }
}

/// The tables of a restore.
pub struct RestoredTables {
    tables: BTreeMap<String, Vec<StateTable>>,
}

impl RestoredTables {
    /// Sorts tables by name. A table may come in several parts.
    pub fn new(tables: Vec<StateTable>) -> Self {
        let mut by_name: BTreeMap<String, Vec<StateTable>> = BTreeMap::new();
        tables.into_iter().for_each(|table| by_name.entry(table.name.clone()).or_default().push(table));
        RestoredTables { tables: by_name }
    }

    /// Whether there is a table with this layout.
    pub fn has(&self, layout: &Layout) -> bool {
        self.tables.contains_key(layout.name())
    }

    /// The columns with which a table was written, if some of its rows are here.
    pub fn stored_schema(&self, layout: &Layout) -> Option<&SchemaRef> {
        let batches = self.tables.get(layout.name())?.iter().flat_map(|table| &table.batches);
        batches.map(RecordBatch::schema_ref).next()
    }

    /// Skips the tables of something that the job has dropped.
    pub fn drop_tables(&mut self, is_dropped: impl Fn(&str) -> bool) {
        self.tables.retain(|name, _| !is_dropped(name));
    }

    /// The rows of one table; empty if no subtask had any.
    ///
    /// **Errors**: `state-incompatible`.
    pub fn take(&mut self, layout: &Layout) -> Result<Vec<StateRows>> {
        let mut rows = Vec::new();
        for table in self.tables.remove(layout.name()).unwrap_or_default() {
            if table.version != VERSION {
                let version = table.version;
                let message = format!("it has version {version}, and this Weir knows version {VERSION} only");
                return Err(layout.incompatible(message));
            }
            if table.scope != layout.scope {
                return Err(layout.incompatible("its rows go to subtasks by another rule"));
            }
            let layer = table.offered.as_ref().filter(|offer| matches!(offer, Offer::Layer(_)));
            for batch in table.batches.iter().filter(|batch| batch.num_rows() > 0) {
                rows.push(StateRows { offered: layer.cloned(), ..layout.read(batch)? });
            }
            if table.offered.is_some() && layer.is_none() {
                let none = layout.read(&RecordBatch::new_empty(layout.schema.clone()))?;
                rows.push(StateRows { offered: table.offered, ..none });
            }
        }
        Ok(rows)
    }

    /// Skips a table that belongs to another part of the same operator.
    pub fn ignore(&mut self, layout: &Layout) {
        self.tables.remove(layout.name());
    }

    /// Ends the restore. Every table must have been taken: state that no operator reads would be lost
    /// silently.
    pub fn finish(self) -> Result<()> {
        match self.tables.into_keys().next() {
            Some(name) => {
                let message =
                    format!("the checkpoint holds the table '{name}', which this operator does not have");
                Err(StateError::incompatible(message))
            }
            None => Ok(()),
        }
    }
}

/// The key groups of rows with these key columns. Without any, all rows are in group 0.
pub fn key_groups(keys: &[ArrayRef], row_count: usize, key_group_count: u32) -> Result<Vec<u32>> {
    let mut hashes = Vec::new();
    hash_columns(keys, &mut hashes)?;
    hashes.resize(row_count, 0);
    Ok(hashes.into_iter().map(|hash| group_of(hash, key_group_count)).collect())
}

/// The key group of a hash, as tables have it.
#[inline]
pub fn group_of(hash: u64, key_group_count: u32) -> u32 {
    u32::from(KeyGroup::of(hash, key_group_count).0)
}

#[cfg(test)]
mod tests;
