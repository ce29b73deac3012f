//! The columns of state in SQL: their types, their declaration, and the choice of some of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use arrow_cast::cast;
use arrow_schema::{DataType, FieldRef, SchemaRef};
use weir_connector_api::Result;
use weir_connector_spec::SqlType;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::data_type::map_value;
use weir_core::widening::is_widening;
use weir_operators::state_view::View;

use crate::snapshot::Snapshot;
use crate::{listed, mismatch};

/// The name under which a stored [`CHANGE_COLUMN`] is declared, since no table may have its name.
const DECLARED_CHANGE_COLUMN: &str = "$change";

/// The type that holds every value of a column.
pub(crate) fn sql_type(of: &DataType) -> SqlType {
    if let Some(value) = map_value(of) {
        return SqlType::map(&SqlType::String, &sql_type(value));
    }
    match of {
        DataType::Boolean => SqlType::Boolean,
        DataType::Int8 => SqlType::TinyInt,
        DataType::Int16 | DataType::UInt8 => SqlType::SmallInt,
        DataType::Int32 | DataType::UInt16 => SqlType::Int,
        DataType::Int64 | DataType::UInt32 => SqlType::BigInt,
        DataType::UInt64 => SqlType::Decimal(20, 0),
        DataType::Float32 => SqlType::Float,
        DataType::Float64 => SqlType::Double,
        DataType::Decimal128(precision, scale) => SqlType::Decimal(*precision, *scale as u8),
        DataType::Binary | DataType::FixedSizeBinary(_) => SqlType::Bytes,
        DataType::Date32 => SqlType::Date,
        DataType::Time64(_) => SqlType::Time(6),
        DataType::Timestamp(..) => SqlType::Timestamp(6),
        DataType::List(item) => SqlType::Array(Box::new(sql_type(item.data_type()))),
        DataType::Struct(fields) => {
            SqlType::Row(fields.iter().map(|of| (of.name().clone(), sql_type(of.data_type()))).collect())
        }
        _ => SqlType::String,
    }
}

/// The rows in another schema, by the names of their columns. A column that they lack is null.
pub(crate) fn conform(rows: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    select(rows, schema.fields().iter().map(|field| field.name()), schema)
}

/// The same, with the name that each column of `schema` has in the rows.
pub(crate) fn select<'a>(
    rows: &RecordBatch,
    names: impl IntoIterator<Item = &'a String>,
    schema: &SchemaRef,
) -> Result<RecordBatch> {
    let mut columns: Vec<ArrayRef> = Vec::new();
    for (field, name) in schema.fields().iter().zip(names) {
        let column = match rows.column_by_name(name) {
            Some(column) => cast(column, field.data_type())?,
            None => new_null_array(field.data_type(), rows.num_rows()),
        };
        if !field.is_nullable() && column.null_count() > 0 {
            return Err(mismatch(format!("'{name}' has nulls: declare it without NOT NULL and PRIMARY KEY")));
        }
        columns.push(column);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
}

/// Checks that a column of a table can be read as this type. Nothing is known of an empty table.
pub(crate) fn check(view: &View, name: &str, declared: &DataType) -> Result<()> {
    let (table, fields) = (&view.name, view.schema.fields());
    if fields.is_empty() {
        return Ok(());
    }
    let Some((_, field)) = fields.find(name) else {
        let known = listed(fields.iter().map(|field| field.name().as_str()));
        return Err(mismatch(format!("the state table '{table}' has no column '{name}'; it has {known}")));
    };
    let stored = sql_type(field.data_type());
    if stored.arrow() == *declared || is_widening(&stored.arrow(), declared) {
        return Ok(());
    }
    let declared = sql_type(declared);
    Err(mismatch(format!("the column '{name}' of the state table '{table}' is {stored}, not {declared}")))
}

fn quoted(text: &str, mark: &str) -> String {
    format!("{mark}{}{mark}", text.replace(mark, &mark.repeat(2)))
}

impl Snapshot {
    /// A `CREATE TABLE` for each table with stored rows, of one operator or of all.
    ///
    /// **Errors**: no such operator; those of the checkpoint store.
    pub async fn create_tables(&self, uid: Option<&str>) -> Result<Vec<String>> {
        let (mut statements, mut names) = (Vec::new(), BTreeSet::new());
        for operator in self.operators(uid)? {
            let (uid, views) = (operator.uid.as_str(), self.views(operator).await?);
            for view in views.iter().filter(|view| !view.schema.fields().is_empty()) {
                let name = format!("{uid}_{}", view.name);
                let mut name = name.replace(|letter: char| !letter.is_alphanumeric(), "_");
                while !names.insert(name.clone()) {
                    name.push('_');
                }
                // A script has parameters also within quotes.
                statements.push(self.create_table(&name, uid, view).replace("${", "$${"));
            }
        }
        Ok(statements)
    }

    fn create_table(&self, name: &str, uid: &str, view: &View) -> String {
        let column = |of: &FieldRef| {
            let name = if of.name() == CHANGE_COLUMN { DECLARED_CHANGE_COLUMN } else { of.name().as_str() };
            format!("  {} {}", quoted(name, "`"), sql_type(of.data_type()))
        };
        let columns: Vec<String> = view.schema.fields().iter().map(column).collect();
        let option = |key: &str, value: &str| format!("  {} = {}", quoted(key, "'"), quoted(value, "'"));
        let mut options = vec![
            option("connector", "savepoint"),
            option("state.path", &self.path),
            option("operator.uid", uid),
            option("state.table", &view.name),
        ];
        if view.schema.fields().find(CHANGE_COLUMN).is_some() {
            options.push(option(&format!("fields.{DECLARED_CHANGE_COLUMN}.state-name"), CHANGE_COLUMN));
        }
        options.extend(self.s3_keys.iter().map(|(key, value)| option(&format!("weir.{key}"), value)));
        format!("CREATE TABLE `{name}` (\n{}\n) WITH (\n{}\n);", columns.join(",\n"), options.join(",\n"))
    }
}
