//! Writes the deleted rows of one data file.
//!
//! **Source**: "Position Delete Files" in Iceberg's specification.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow_schema::Schema;
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, NestedField, PrimitiveType,
};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, Encoding};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use roaring::RoaringTreemap;
use uuid::Uuid;
use weir_connector_api::Result;

use crate::columns::stored;
use crate::error::{blocking, unencodable};
use crate::live_files::LiveFile;
use crate::scan::{DELETED_PATH_ID, DELETED_ROW_ID};
use crate::snapshot::{ENGINE, NewSnapshot};

const BATCH_ROWS: usize = 2048;

/// Stores the file, and returns its entry. Some readers find its data file only by the bounds, which are
/// therefore whole.
pub async fn write(snapshot: &NewSnapshot, data: &LiveFile, rows: &RoaringTreemap) -> Result<DataFile> {
    snapshot.control.advance()?;
    let (data_path, own) = (data.path().to_owned(), rows.clone());
    let bytes = blocking(move || encode(&data_path, &own).map_err(unencodable)).await?;
    let directory = snapshot.data_directory().await;
    let path = format!("{directory}{ENGINE}-{}-deletes.parquet", Uuid::new_v4());
    let bounds = |row: Option<u64>| {
        [
            (DELETED_PATH_ID, Datum::string(data.path())),
            (DELETED_ROW_ID, Datum::long(row.unwrap_or(0) as i64)),
        ]
    };
    let entry = DataFileBuilder::default()
        .content(DataContentType::PositionDeletes)
        .file_format(DataFileFormat::Parquet)
        .file_path(path.clone())
        .file_size_in_bytes(bytes.len() as u64)
        .record_count(rows.len())
        .partition_spec_id(data.layout.1.spec_id())
        .partition(data.partition.clone())
        .referenced_data_file(Some(data.path().to_owned()))
        .lower_bounds(bounds(rows.min()).into())
        .upper_bounds(bounds(rows.max()).into())
        .build()
        .map_err(unencodable)?;
    snapshot.store.write(&path, bytes.into()).await.map(|()| entry)
}

fn encode(data_path: &str, rows: &RoaringTreemap) -> Result<Vec<u8>, ParquetError> {
    let schema = Arc::new(Schema::new(vec![
        stored(&NestedField::required(DELETED_PATH_ID, "file_path", PrimitiveType::String.into())),
        stored(&NestedField::required(DELETED_ROW_ID, "pos", PrimitiveType::Long.into())),
    ]));
    // Statistics would compare the path once for each row.
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(Default::default()))
        .set_statistics_enabled(EnabledStatistics::None)
        .set_column_dictionary_enabled("pos".into(), false)
        .set_column_encoding("pos".into(), Encoding::DELTA_BINARY_PACKED);
    let options =
        ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
    let mut writer = ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(&schema), options)?;
    let paths = std::iter::repeat_n(data_path, BATCH_ROWS.min(rows.len() as usize));
    let (paths, mut rows) = (StringArray::from_iter_values(paths), rows.iter().peekable());
    while rows.peek().is_some() {
        let numbers = Int64Array::from_iter_values(rows.by_ref().take(BATCH_ROWS).map(|row| row as i64));
        let columns: Vec<ArrayRef> = vec![Arc::new(paths.slice(0, numbers.len())), Arc::new(numbers)];
        writer.write(&RecordBatch::try_new(Arc::clone(&schema), columns)?)?;
    }
    writer.into_inner()
}
