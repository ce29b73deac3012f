//! Columns that say which file a row is from: the setting `metadata` of `file_source`. The reader asks for
//! their values when it opens a split. It must not know formats.

use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take_arrays;
use weir_connector_api::Result;
use weir_core::Settings;
use weir_core::batch::{CHANGE_COLUMN, EventTimeArray, event_time_type};

use crate::input::{FileFacts, InputStorage};

/// The name of the setting.
pub const METADATA: &str = "metadata";

/// What a column says of the file.
#[derive(Clone, Copy, Debug)]
enum FileFact {
    Path,
    Name,
    Size,
    ModificationTime,
}

/// The columns of metadata of a source.
#[derive(Clone, Debug)]
pub struct FileMetadata {
    /// All columns: those that were declared, these, and that of changes if there is one.
    pub whole: SchemaRef,
    /// The index of the first of these.
    first: usize,
    facts: Vec<FileFact>,
}

impl FileMetadata {
    /// Reads the setting; `None` without it. `rows` has the other columns.
    pub fn read(settings: &Settings<'_>, rows: &Schema) -> Option<FileMetadata> {
        let given = settings.get(METADATA)?;
        let Some(columns) = given.as_map() else {
            settings.problem(METADATA, "expected columns with what they hold, like {file: name}");
            return None;
        };
        let (mut facts, mut added) = (Vec::new(), Vec::new());
        for (column, key) in columns {
            let (fact, data_type) = match key.as_text() {
                Some("path") => (FileFact::Path, DataType::Utf8),
                Some("name") => (FileFact::Name, DataType::Utf8),
                Some("size") => (FileFact::Size, DataType::Int64),
                Some("modification_time") => (FileFact::ModificationTime, event_time_type()),
                _ => {
                    let reason =
                        format!("'{column}': expected path, name, size or modification_time, found {key}");
                    settings.problem(METADATA, reason);
                    continue;
                }
            };
            if rows.index_of(column).is_ok() {
                settings.problem(
                    METADATA,
                    format!("'{column}' is a column of 'schema' too; choose another name"),
                );
            }
            facts.push(fact);
            added.push(Arc::new(Field::new(column, data_type, false)));
        }
        let (mut fields, first) =
            (rows.fields().to_vec(), rows.index_of(CHANGE_COLUMN).unwrap_or(rows.fields().len()));
        fields.splice(first..first, added);
        let whole = Arc::new(Schema::new_with_metadata(fields, rows.metadata().clone()));
        Some(FileMetadata { whole, first, facts })
    }

    /// The value of each of the columns for a file, as it is now. Blocks its thread.
    ///
    /// **Errors**: `file-read`.
    pub fn values_of(&self, file: &str, storage: &InputStorage) -> Result<Vec<ArrayRef>> {
        let FileFacts { path, size_bytes, modified_unix_us } = storage.look_at(file)?;
        let text = |text: &str| Arc::new(StringArray::from(vec![text])) as ArrayRef;
        let value = |fact: &FileFact| -> ArrayRef {
            match fact {
                FileFact::Path => text(&path),
                FileFact::Name => text(&Path::new(file).file_name().unwrap_or_default().to_string_lossy()),
                FileFact::Size => Arc::new(Int64Array::from(vec![size_bytes as i64])),
                FileFact::ModificationTime => {
                    Arc::new(EventTimeArray::from(vec![modified_unix_us]).with_data_type(event_time_type()))
                }
            }
        };
        Ok(self.facts.iter().map(value).collect())
    }

    /// The rows of a file with all columns. `values` are those of [`FileMetadata::values_of`].
    pub fn join(&self, rows: &RecordBatch, values: &[ArrayRef]) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        let repeated = take_arrays(values, &UInt32Array::from(vec![0; rows.num_rows()]), None)?;
        columns.splice(self.first..self.first, repeated);
        Ok(RecordBatch::try_new(Arc::clone(&self.whole), columns)?)
    }
}
