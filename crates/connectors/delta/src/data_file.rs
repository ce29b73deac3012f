//! Writes and reads the Parquet files of a table, and their deletion vectors. Every call blocks.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit};
use bytes::Bytes;
use delta_kernel::actions::deletion_vector::DeletionVectorDescriptor;
use delta_kernel::{Engine, KernelResult};
use futures::future::{BoxFuture, FutureExt};
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader};
use parquet::arrow::async_reader::{AsyncFileReader, ParquetRecordBatchStream};
use parquet::arrow::{ParquetRecordBatchStreamBuilder, ProjectionMask};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use roaring::RoaringTreemap;
use uuid::Uuid;
use weir_connector_api::{OperatorError, Result};
use weir_file_store::{JobFile, ParquetEncoder, has_few_repeats};
use weir_formats::parquet::{LegacyCalendar, with_counted_rows};

use crate::action::{DataFile, DeletionVector, PartitionValues};
use crate::columns::{self, convert};
use crate::statistics::Statistics;
use crate::store::{Store, wait};
use crate::version::of_kernel;

/// Rows that are decoded at once.
pub const BATCH_ROWS: usize = 8192;
/// The end of a file that is fetched first, in the hope that it has all metadata.
const FOOTER_BYTES: usize = 64 << 10;
/// Most characters of a name or value in the name of a directory.
const NAME_CHARACTERS_MAX: usize = 64;

/// A data file that is put together in memory.
pub struct FileWriter {
    schema: SchemaRef,
    writer: ParquetEncoder,
    statistics: Statistics,
}

impl FileWriter {
    pub fn new(schema: SchemaRef) -> Result<FileWriter> {
        let writer = ParquetEncoder::new(Arc::clone(&schema), has_few_repeats)?;
        Ok(FileWriter { schema, writer, statistics: Statistics::default() })
    }

    pub fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.statistics.add(rows);
        self.writer.write(rows)
    }

    /// Stores what [`FileWriter::encoded`] gives.
    pub fn finish(self, store: &Store, place: (String, PartitionValues), now_ms: i64) -> Result<DataFile> {
        let (file, bytes) = self.encoded(place, now_ms)?;
        store.write(&file.path, bytes).map(|()| file)
    }

    /// The file, under a new name that begins with `prefix`.
    pub fn encoded(
        self,
        (prefix, partition_values): (String, PartitionValues),
        now_ms: i64,
    ) -> Result<(DataFile, Bytes)> {
        let (bytes, metadata) = self.writer.finish()?;
        let file = DataFile {
            path: format!("{prefix}-{}.parquet", Uuid::new_v4()),
            partition_values,
            size: bytes.len() as u64,
            modification_time: now_ms,
            stats: Some(self.statistics.finish(&self.schema, &metadata)),
            ..DataFile::default()
        };
        Ok((file, bytes))
    }
}

/// How the paths of a partition's files begin. Readers take the values from the log, so the directories only
/// help people, and have no character that needs escaping.
pub fn path_prefix(mark: &str, partition_by: &[String], values: &PartitionValues) -> String {
    let directory = |name: &String| {
        let value = values.get(name).and_then(Option::as_deref).unwrap_or("__HIVE_DEFAULT_PARTITION__");
        format!("{}={}/", plain(name), plain(value))
    };
    partition_by.iter().map(directory).collect::<String>() + mark
}

fn plain(text: &str) -> String {
    let safe = |mark: char| if mark.is_ascii_alphanumeric() || "-._".contains(mark) { mark } else { '-' };
    text.chars().take(NAME_CHARACTERS_MAX).map(safe).collect()
}

/// Whether Weir would give a file this path within a table. Copies that people keep there have similar ones.
pub fn is_own(path: &[&str], mark: &str, partition_by: &[String]) -> bool {
    let Some((name, directories)) = path.split_last() else { return false };
    let is_named = |start: &str, end: &str| {
        name.strip_prefix(start).and_then(|rest| rest.strip_suffix(end)?.parse::<Uuid>().ok()).is_some()
    };
    if directories == [mark] {
        return is_named("keys-", ".parquet") || is_named("deletion_vector_", ".bin");
    }
    let columns = directories.iter().map(|directory| Some(directory.split_once('=')?.0.to_owned()));
    is_named(&format!("{mark}-"), ".parquet") && columns.eq(partition_by.iter().map(|of| Some(plain(of))))
}

/// The value that all rows of a file have in a column of its table, as one row; `None` unless that is a
/// partition column.
pub fn partition_value(
    store: &Store,
    file: &DataFile,
    field: &Field,
) -> Result<Option<ArrayRef>, ArrowError> {
    let mut values = file.partition_values.iter();
    let found = values.find(|(column, _)| columns::is_same(column, columns::stored_name(field)));
    let text = found.map(|(_, text)| text.as_deref().filter(|text| !text.is_empty()));
    text.map(|text| columns::read_partition_value(text, field.data_type(), store.zone)).transpose()
}

/// Reads the rows of a data file, deleted ones too, with the values of its partition.
pub struct FileReader {
    store: Arc<Store>,
    file: DataFile,
    schema: SchemaRef,
    groups: Option<ParquetRecordBatchStream<StoredFile>>,
    group: Option<ParquetRecordBatchReader>,
    /// The number of the next row that is decoded.
    row: u64,
    first_row: u64,
    /// The size of the largest row group, which is held while it is read. **Units**: bytes.
    pub held_bytes: usize,
    pub calendar: Option<LegacyCalendar>,
}

impl FileReader {
    /// Reads these columns of the table from `first_row` on. Those that the file lacks are null.
    pub fn open(
        store: &Arc<Store>,
        file: &DataFile,
        wanted: &Schema,
        (first_row, batch_rows): (u64, usize),
    ) -> Result<FileReader> {
        let failed = |error: ParquetError| store.unread(&file.path, &error);
        let input = StoredFile { file: store.file(&file.path)?, size_bytes: file.size };
        let metadata = wait(read_metadata(input.clone())).map_err(failed)?;
        let builder = ParquetRecordBatchStreamBuilder::new_with_metadata(input, metadata);
        let calendar = LegacyCalendar::of(builder.metadata().file_metadata());
        let roots =
            wanted.fields().iter().filter_map(|of| columns::stored_position(builder.schema().fields(), of));
        let projection = ProjectionMask::roots(builder.parquet_schema(), roots);
        let (groups, mut skipped, mut row) = (builder.metadata().row_groups(), 0, 0);
        while let Some(group) = groups.get(skipped).filter(|group| row + group.num_rows() as u64 <= first_row)
        {
            (skipped, row) = (skipped + 1, row + group.num_rows() as u64);
        }
        let held_bytes = groups.iter().map(|group| group.compressed_size() as usize).max().unwrap_or(0);
        let groups = (skipped..groups.len()).collect();
        let builder = builder.with_projection(projection).with_row_groups(groups).with_batch_size(batch_rows);
        let nullable = wanted.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
        Ok(FileReader {
            store: Arc::clone(store),
            file: file.clone(),
            schema: Arc::new(Schema::new(Vec::from_iter(nullable))),
            groups: Some(builder.build().map_err(failed)?),
            group: None,
            row,
            first_row,
            held_bytes,
            calendar,
        })
    }

    /// The next rows, and the number of the first of them.
    pub fn next_rows(&mut self) -> Result<Option<(u64, RecordBatch)>> {
        loop {
            if let Some(rows) = self.group.as_mut().and_then(Iterator::next) {
                let rows = rows.map_err(|error| self.failed(&error))?;
                let first = self.row.max(self.first_row);
                self.row += rows.num_rows() as u64;
                if first < self.row {
                    let count = (self.row - first) as usize;
                    return Ok(Some((first, self.completed(&rows.slice(rows.num_rows() - count, count))?)));
                }
                continue;
            }
            let Some(mut groups) = self.groups.take() else { return Ok(None) };
            let (group, groups) = wait(async move { (groups.next_row_group().await, groups) });
            self.group = group.map_err(|error| self.failed(&error))?;
            self.groups = self.group.is_some().then_some(groups);
        }
    }

    fn failed(&self, error: &(dyn std::error::Error + 'static)) -> OperatorError {
        self.store.unread(&self.file.path, error)
    }

    fn completed(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let unreadable = |error: ArrowError| {
            self.store
                .refused(format!("has values in '{}' that cannot be read", self.file.path))
                .because(error)
        };
        let rebased = self.calendar.as_ref().map(|of| of.rebased(rows)).transpose().map_err(unreadable)?;
        let (rows, count) = (rebased.as_ref().unwrap_or(rows), rows.num_rows());
        let column = |field: &FieldRef| -> Result<ArrayRef, ArrowError> {
            let to = field.data_type();
            if let Some(value) = partition_value(&self.store, &self.file, field)? {
                return arrow_select::take::take(&value, &UInt32Array::from_value(0, count), None);
            }
            match columns::stored_position(rows.schema_ref().fields(), field) {
                Some(index) => convert(rows.column(index), to),
                None => Ok(new_null_array(to, count)),
            }
        };
        let columns =
            self.schema.fields().iter().map(column).collect::<Result<_, _>>().map_err(unreadable)?;
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)?)
    }
}

/// A file as the decoder of Parquet asks for it.
#[derive(Clone)]
struct StoredFile {
    file: JobFile,
    size_bytes: u64,
}

impl AsyncFileReader for StoredFile {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, ParquetError>> {
        async move { Ok(self.get_byte_ranges(vec![range]).await?.remove(0)) }.boxed()
    }

    fn get_byte_ranges(
        &mut self,
        ranges: Vec<Range<u64>>,
    ) -> BoxFuture<'_, Result<Vec<Bytes>, ParquetError>> {
        let parts = self.file.clone().read_ranges(ranges);
        async move { parts.await.map_err(|error| ParquetError::External(error.into())) }.boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _options: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, Result<Arc<ParquetMetaData>, ParquetError>> {
        let (reader, size_bytes) =
            (ParquetMetaDataReader::new().with_prefetch_hint(Some(FOOTER_BYTES)), self.size_bytes);
        async move { Ok(Arc::new(reader.load_and_finish(self, size_bytes).await?)) }.boxed()
    }
}

async fn read_metadata(mut input: StoredFile) -> Result<ArrowReaderMetadata, ParquetError> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let footer = input.get_metadata(None).await?;
    let found = ArrowReaderMetadata::try_new(with_counted_rows(&footer).map_or(footer, Arc::new), options)?;
    if !found.parquet_schema().columns().iter().any(|of| of.physical_type() == parquet::basic::Type::INT96) {
        return Ok(found);
    }
    let schema = Schema::new(columns::edited(found.schema().fields(), &in_microseconds));
    let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
    ArrowReaderMetadata::try_new(Arc::clone(found.metadata()), options)
}

/// Spark's timestamps would be read as nanoseconds, which end in the year 2262.
fn in_microseconds(field: &mut Field) {
    if *field.data_type() == DataType::Timestamp(TimeUnit::Nanosecond, None) {
        field.set_data_type(DataType::Timestamp(TimeUnit::Microsecond, None));
    }
}

fn descriptor(vector: &DeletionVector) -> KernelResult<DeletionVectorDescriptor> {
    Ok(serde_json::from_value(serde_json::json!(vector))?)
}

/// The URL of the file that has a deletion vector, unless the log has the vector itself.
pub fn vector_path(store: &Store, vector: &DeletionVector) -> Result<Option<String>> {
    let url = descriptor(vector).and_then(|vector| vector.absolute_path(&store.root));
    Ok(url.map_err(|error| of_kernel(store, error))?.map(String::from))
}

/// The numbers of a file's deleted rows.
pub fn deleted_rows(store: &Store, file: &DataFile) -> Result<RoaringTreemap> {
    let Some(vector) = &file.deletion_vector else { return Ok(RoaringTreemap::new()) };
    let path = vector_path(store, vector)?;
    if let Some(path) = &path {
        store.locate(path)?;
    }
    let rows = descriptor(vector).and_then(|vector| vector.read(store.engine.storage_handler(), &store.root));
    rows.map_err(|error| match &path {
        Some(path) => store.unread(path, &error),
        None => store.failed(&format!("read the deletion vector of '{}'", file.path), &error),
    })
}
