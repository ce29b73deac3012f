//! Encodes Parquet: the files of tables in memory, and plain files of any size as a stream.

use std::io::Write;

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Schema, SchemaRef};
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use weir_connector_api::{OperatorError, Result};

/// Rows in a row group. A reader holds one group in memory.
pub const GROUP_ROWS: usize = 128 * 1024;
/// Rows in a row group of a stream.
const STREAM_GROUP_ROWS: usize = 256 * 1024;
/// Estimated bytes at which such a group ends earlier. A writer buffers a whole group, however wide its rows.
const STREAM_GROUP_BYTES: usize = 64 * 1024 * 1024;

/// The codec that Hadoop and Iceberg know by this name; `None` if Weir cannot write it.
pub fn parquet_codec(name: &str) -> Option<Compression> {
    Some(match name.to_ascii_lowercase().as_str() {
        "uncompressed" | "none" => Compression::UNCOMPRESSED,
        "snappy" => Compression::SNAPPY,
        "gzip" => Compression::GZIP(Default::default()),
        "brotli" => Compression::BROTLI(Default::default()),
        "lz4" => Compression::LZ4,
        "lz4_raw" => Compression::LZ4_RAW,
        "zstd" => usual_parquet_codec(),
        _ => return None,
    })
}

/// The codec of files for which none is chosen.
pub fn usual_parquet_codec() -> Compression {
    Compression::ZSTD(Default::default())
}

/// Whether nearly all values of this type differ, as measurements and times do. Looking each up in a
/// dictionary takes longer than all else that is done to it.
pub fn has_few_repeats(data_type: &DataType) -> bool {
    data_type.is_floating() || matches!(data_type, DataType::Timestamp(..))
}

/// Columns whose type `is_plain` get no dictionary.
fn properties(
    schema: &Schema,
    codec: Compression,
    is_plain: fn(&DataType) -> bool,
) -> WriterPropertiesBuilder {
    let mut properties = WriterProperties::builder().set_compression(codec);
    for field in schema.fields().iter().filter(|field| is_plain(field.data_type())) {
        properties = properties.set_column_dictionary_enabled(field.name().as_str().into(), false);
    }
    properties
}

/// Writes a file that belongs to no table, one row group at a time. It has its Arrow schema.
pub fn parquet_stream_writer<W: Write + Send>(
    output: W,
    schema: SchemaRef,
    codec: Compression,
) -> Result<ArrowWriter<W>, ParquetError> {
    let properties = properties(&schema, codec, has_few_repeats)
        .set_max_row_group_row_count(Some(STREAM_GROUP_ROWS))
        .set_max_row_group_bytes(Some(STREAM_GROUP_BYTES));
    ArrowWriter::try_new(output, schema, Some(properties.build()))
}

/// One file of a table. It has no Arrow schema, since the table says what its columns are.
pub struct ParquetEncoder(ArrowWriter<Vec<u8>>);

impl ParquetEncoder {
    /// Columns whose type `is_plain` get no dictionary.
    pub fn new(schema: SchemaRef, is_plain: fn(&DataType) -> bool) -> Result<ParquetEncoder> {
        let properties = properties(&schema, usual_parquet_codec(), is_plain)
            .set_max_row_group_row_count(Some(GROUP_ROWS));
        let options =
            ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
        ArrowWriter::try_new_with_options(Vec::new(), schema, options).map(Self).map_err(not_encoded)
    }

    /// Appends rows.
    pub fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.0.write(rows).map_err(not_encoded)
    }

    /// The file, and its footer.
    pub fn finish(mut self) -> Result<(Bytes, ParquetMetaData)> {
        let metadata = self.0.finish().map_err(not_encoded)?;
        Ok((std::mem::take(self.0.inner_mut()).into(), metadata))
    }
}

fn not_encoded(error: ParquetError) -> OperatorError {
    OperatorError::internal("rows cannot be encoded as Parquet").because(error)
}
