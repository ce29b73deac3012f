//! Rows that a decoder puts together. A record that turns out bad half way leaves nothing behind. Decoders of
//! binary formats and of change events use it; it must not know them.

use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use weir_connector_api::{OperatorError, Result};

use crate::BATCH_BYTES_MAX;
use crate::column::ColumnBuilder;
use crate::zones::ColumnZones;

/// Why a value of a record cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueFault {
    /// The column it is for, if any.
    pub column: Option<usize>,
    /// What is wrong.
    pub reason: String,
    /// The code of the error that stops the job, if results would be wrong without this record.
    pub stop: Option<&'static str>,
}

impl ValueFault {
    /// A fault that belongs to no column.
    pub fn new(reason: impl Into<String>) -> ValueFault {
        ValueFault { column: None, reason: reason.into(), stop: None }
    }

    /// A fault of the column with this index.
    pub fn of_column(column: usize, reason: String) -> ValueFault {
        ValueFault { column: Some(column), reason, stop: None }
    }
}

impl From<&str> for ValueFault {
    fn from(reason: &str) -> ValueFault {
        ValueFault::new(reason)
    }
}

/// Rows of one schema.
pub struct RowsBuilder {
    schema: SchemaRef,
    columns: Vec<ColumnBuilder>,
    rows: usize,
    bytes: usize,
}

impl RowsBuilder {
    /// No rows yet.
    ///
    /// **Errors**: internal: a type that nobody can declare.
    pub fn new(schema: SchemaRef) -> Result<RowsBuilder> {
        let columns = schema.fields().iter().map(|field| {
            ColumnBuilder::new(field.data_type())
                .ok_or_else(|| OperatorError::internal(format!("column '{}' cannot be read", field.name())))
        });
        Ok(RowsBuilder { columns: columns.collect::<Result<_>>()?, schema, rows: 0, bytes: 0 })
    }

    /// Says in which zones texts without an offset are.
    pub(crate) fn in_zones(mut self, zones: &ColumnZones) -> RowsBuilder {
        zones.apply(&self.schema, &mut self.columns);
        self
    }

    /// Adds the rows of a record, mostly one. `read` adds as many values to each column.
    ///
    /// **Errors**: what is wrong with the record; it leaves no trace.
    pub fn add(
        &mut self,
        record_bytes: usize,
        read: impl FnOnce(&mut [ColumnBuilder]) -> Result<(), ValueFault>,
    ) -> Result<(), String> {
        let Err(fault) = read(&mut self.columns) else {
            let rows = self.columns.last().map_or(self.rows + 1, ColumnBuilder::len);
            self.bytes += if rows > self.rows { record_bytes } else { 0 };
            self.rows = rows;
            return Ok(());
        };
        self.columns.iter_mut().for_each(|column| column.truncate(self.rows));
        Err(match fault.column {
            Some(index) => {
                let field = self.schema.field(index);
                let type_name = weir_core::data_type::name(field.data_type());
                format!("column '{}' ({type_name}): {}", field.name(), fault.reason)
            }
            None => fault.reason,
        })
    }

    /// As [`RowsBuilder::add`], for a record that may be a change event. Returns why it is bad, if it is.
    ///
    /// **Errors**: its fault stops the job.
    pub fn add_or_stop(
        &mut self,
        record_bytes: usize,
        read: impl FnOnce(&mut [ColumnBuilder]) -> Result<(), ValueFault>,
    ) -> Result<Option<String>> {
        let mut stop = None;
        let added = self.add(record_bytes, |columns| read(columns).inspect_err(|fault| stop = fault.stop));
        match (added, stop) {
            (Err(reason), Some(code)) => Err(OperatorError::user(code, reason)),
            (added, _) => Ok(added.err()),
        }
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Whether the rows should be taken, even if they are few.
    pub fn is_large(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX
    }

    /// Takes all rows.
    pub fn take(&mut self) -> Result<RecordBatch> {
        let arrays =
            self.columns.iter_mut().map(ColumnBuilder::finish).collect::<std::result::Result<Vec<_>, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        (self.rows, self.bytes) = (0, 0);
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?)
    }
}
