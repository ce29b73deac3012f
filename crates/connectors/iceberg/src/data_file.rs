//! Encodes rows as a Parquet file of a table, and describes it for checkpoints and manifests (pure).
//!
//! The bounds of a column are those of all its row groups. Parquet shortens long ones outwards, so they still
//! hold. The writer of the crate `iceberg` leaves such row groups out, and readers then skip their rows.

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, RecordBatch};
use arrow_schema::SchemaRef;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, Literal, PartitionSpec, PrimitiveType,
    Schema,
};
use parquet::file::metadata::ParquetMetaData;
use parquet::file::statistics::Statistics;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use weir_connector_api::Result;
use weir_file_store::ParquetEncoder;

use crate::partition::Partition;

/// A file that a writer has stored. Checkpoints contain it. Values are Base64 of Iceberg's binary form.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WrittenFile {
    /// Its name is made of this, so a checkpoint can name only files that Weir has written.
    pub id: u128,
    pub size_bytes: u64,
    pub row_count: u64,
    pub partition: Vec<Option<String>>,
    /// Those that are not nested.
    columns: Vec<ColumnFigures>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ColumnFigures {
    id: i32,
    null_count: u64,
    nan_count: Option<u64>,
    /// Of the values that are neither null nor NaN.
    bounds: Option<[String; 2]>,
}

impl WrittenFile {
    /// Its path in a directory, which ends with a slash.
    pub fn path(&self, directory: &str) -> String {
        format!("{directory}weir-{}.parquet", Uuid::from_u128(self.id))
    }

    /// Whether a column is known to be null in all rows.
    pub fn is_null(&self, id: i32) -> bool {
        self.columns.iter().any(|column| column.id == id && column.null_count == self.row_count)
    }

    /// Its entry in a manifest; `None` if it was not written for this schema and spec.
    pub fn entry(&self, directory: &str, schema: &Schema, spec: &PartitionSpec) -> Option<DataFile> {
        let datum = |text: &str, of: &iceberg::spec::Type| {
            Datum::try_from_bytes(&BASE64_STANDARD.decode(text).ok()?, of.as_primitive_type()?.clone()).ok()
        };
        let types =
            spec.partition_type(schema).ok().filter(|of| of.fields().len() == self.partition.len())?;
        let partition = self.partition.iter().zip(types.fields()).map(|(value, field)| match value {
            Some(value) => datum(value, &field.field_type).map(|datum| Some(Literal::from(datum))),
            None => Some(None),
        });
        let bounds = |side: usize| {
            let known = self.columns.iter().filter_map(move |of| Some((of.id, &of.bounds.as_ref()?[side])));
            known.map(|(id, bound)| Some((id, datum(bound, &schema.field_by_id(id)?.field_type)?)))
        };
        DataFileBuilder::default()
            .content(DataContentType::Data)
            .file_format(DataFileFormat::Parquet)
            .file_path(self.path(directory))
            .file_size_in_bytes(self.size_bytes)
            .record_count(self.row_count)
            .partition_spec_id(spec.spec_id())
            .partition(partition.collect::<Option<_>>()?)
            .value_counts(self.columns.iter().map(|of| (of.id, self.row_count)).collect())
            .null_value_counts(self.columns.iter().map(|of| (of.id, of.null_count)).collect())
            .nan_value_counts(self.columns.iter().filter_map(|of| Some((of.id, of.nan_count?))).collect())
            .lower_bounds(bounds(0).collect::<Option<_>>()?)
            .upper_bounds(bounds(1).collect::<Option<_>>()?)
            .build()
            .ok()
    }
}

/// Encodes batches that have all columns of a table's schema, and belong to one partition.
pub fn encode(
    (schema, stored): (&Schema, &SchemaRef),
    partition: &Partition,
    batches: impl Iterator<Item = Result<RecordBatch>>,
) -> Result<(WrittenFile, Bytes)> {
    let mut encoder = FileEncoder::new(stored)?;
    for rows in batches {
        encoder.write(&rows?)?;
    }
    encoder.finish(schema, partition)
}

/// [`encode`], batch by batch.
pub struct FileEncoder {
    writer: ParquetEncoder,
    /// The nulls of each column, and its NaNs if it has floating-point numbers.
    counts: Vec<(u64, Option<u64>)>,
}

impl FileEncoder {
    pub fn new(stored: &SchemaRef) -> Result<FileEncoder> {
        let writer = ParquetEncoder::new(stored.clone(), |_| false)?;
        Ok(FileEncoder { writer, counts: vec![(0, None); stored.fields().len()] })
    }

    pub fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        for ((nulls, nans), values) in self.counts.iter_mut().zip(rows.columns()) {
            *nulls += values.null_count() as u64;
            if let Some(values) = values.as_primitive_opt::<Float32Type>() {
                *nans.get_or_insert_default() += count_nans(values.iter().flatten().map(f64::from));
            } else if let Some(values) = values.as_primitive_opt::<Float64Type>() {
                *nans.get_or_insert_default() += count_nans(values.iter().flatten());
            }
        }
        self.writer.write(rows)
    }

    pub fn finish(self, schema: &Schema, partition: &Partition) -> Result<(WrittenFile, Bytes)> {
        let (bytes, metadata) = self.writer.finish()?;
        let columns = schema.as_struct().fields().iter().zip(self.counts).filter_map(
            |(column, (null_count, nan_count))| {
                let of = column.field_type.as_primitive_type()?;
                let bounds = bounds(&metadata, column.id, of);
                Some(ColumnFigures { id: column.id, null_count, nan_count, bounds })
            },
        );
        let file = WrittenFile {
            id: Uuid::new_v4().as_u128(),
            size_bytes: bytes.len() as u64,
            row_count: metadata.file_metadata().num_rows() as u64,
            partition: partition.iter().map(|value| Some(BASE64_STANDARD.encode(value.as_ref()?))).collect(),
            columns: columns.collect(),
        };
        Ok((file, bytes))
    }
}

fn count_nans(values: impl Iterator<Item = f64>) -> u64 {
    values.filter(|value| value.is_nan()).count() as u64
}

/// `None` unless each row group with values has bounds.
fn bounds(metadata: &ParquetMetaData, id: i32, of: &PrimitiveType) -> Option<[String; 2]> {
    let leaves = metadata.file_metadata().schema_descr().columns();
    let leaf = leaves.iter().position(|leaf| leaf.self_type().get_basic_info().id() == id)?;
    let mut all = Vec::new();
    for group in metadata.row_groups() {
        let statistics = group.column(leaf).statistics()?;
        if statistics.null_count_opt() == Some(group.num_rows() as u64) {
            continue;
        }
        for bound in [statistics.min_bytes_opt()?, statistics.max_bytes_opt()?] {
            let mut bytes = bound.to_vec();
            // Parquet stores small decimals as integers, whose bytes have the other order.
            if matches!(of, PrimitiveType::Decimal { .. })
                && matches!(statistics, Statistics::Int32(_) | Statistics::Int64(_))
            {
                bytes.reverse();
            }
            all.push(Datum::try_from_bytes(&bytes, of.clone()).ok().filter(|bound| !bound.is_nan())?);
        }
    }
    all.sort_by(|one, two| one.partial_cmp(two).unwrap_or(std::cmp::Ordering::Equal));
    let encoded = |bound: &Datum| Some(BASE64_STANDARD.encode(bound.to_bytes().ok()?));
    Some([encoded(all.first()?)?, encoded(all.last()?)?])
}
