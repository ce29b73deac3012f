//! Reads a Parquet file as a split, batch by batch, away from the data threads. Records are known by their
//! numbers in the file, from 0, where text has offsets. `reader.rs` emits what comes.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::basic::Compression;
use parquet::file::FOOTER_SIZE;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, RowGroupMetaData};
use tokio::task::JoinHandle;
use weir_connector_api::{BadRecord, OperatorError, Result};
use weir_core::{Provenance, ProvenanceBuilder, SourceRecord};
use weir_file_store::fit::json_line;
use weir_formats::BATCH_BYTES_MAX;
use weir_formats::parquet::{ColumnPlan, ConvertedRows, LegacyCalendar, with_all_times, with_counted_rows};

use crate::input::{Input, InputFile, Reading};
use crate::position::{ContentCheck, FilePosition, ResumePoint, file_changed};
use crate::reader::SplitOutput;

/// Code of rows whose values do not fit their columns.
const CODE: &str = "bad-record-parquet";

/// A Parquet file that is being read.
pub struct ParquetSplit {
    path: String,
    pending: Option<JoinHandle<ReadAhead>>,
    /// Where the next rows begin.
    resume_point: ResumePoint,
    /// What was emitted before the job was restored.
    restored: FilePosition,
    notes_provenance: bool,
}

type ReadAhead = (RowsReader, Result<Option<FileRows>>);

/// Rows of a file.
struct FileRows {
    of_file: RecordBatch,
    converted: ConvertedRows,
}

impl ParquetSplit {
    /// Starts reading, from where a position says.
    pub fn open(input: Input, columns: SchemaRef, rows_max: usize, position: FilePosition) -> ParquetSplit {
        let resume_point = position.resume_point.clone();
        let path = input.path().to_owned();
        let reader = RowsReader {
            path: path.clone(),
            input,
            columns,
            rows_max,
            resumed: resume_point.clone(),
            opened: None,
        };
        ParquetSplit {
            path,
            pending: Some(spawn(reader)),
            resume_point,
            restored: position,
            notes_provenance: false,
        }
    }

    /// The next rows, and those that are bad. The output is finished after the last ones.
    ///
    /// **Cancel safety**: a dropped call loses nothing.
    pub async fn advance(&mut self) -> Result<SplitOutput> {
        let mut begin = self.resume_point.clone();
        let Some(pending) = &mut self.pending else { return Ok(SplitOutput::finished(begin)) };
        let joined = pending.await;
        self.pending = None;
        let (reader, rows) =
            joined.map_err(|error| OperatorError::internal("a file reader panicked").because(error))?;
        let check = reader.opened.as_ref().map(|opened| (opened.size_bytes, opened.check));
        let Some(FileRows { of_file, converted }) = rows? else { return Ok(SplitOutput::finished(begin)) };
        self.pending = Some(spawn(reader));
        let first = begin.offset.unwrap_or_default();
        let next = first + of_file.num_rows() as u64;
        let (size_bytes, check) = check.unwrap_or_default();
        // Also a position within the first batch knows the file.
        (begin.size_bytes, begin.check) = (size_bytes, check);
        self.resume_point =
            ResumePoint { offset: Some(next), lines: next, size_bytes, check, ..ResumePoint::default() };
        let is_new = |row: &usize| !self.restored.has(first + *row as u64, first + *row as u64 + 1);
        let bad = converted.bad.iter().filter(|(row, _)| is_new(row));
        let (bad, bad_starts) =
            bad.map(|(row, reason)| self.bad_record(&of_file, (first, *row), reason)).unzip();
        let fits: Vec<bool> = converted.numbers.iter().map(is_new).collect();
        let mut ends: Vec<u64> = converted.numbers.iter().map(|row| first + *row as u64 + 1).collect();
        let mut rows = converted.rows;
        if fits.contains(&false) {
            let mut each = fits.iter();
            ends.retain(|_| each.next().is_none_or(|fits| *fits));
            rows = arrow_select::filter::filter_record_batch(&rows, &fits.into())?;
        }
        let provenance = self.notes_provenance.then(|| self.provenance(&ends));
        let (rows, end) = ((rows.num_rows() > 0).then_some((rows, ends)), self.resume_point.clone());
        Ok(SplitOutput { bad, bad_starts, rows, provenance, begin, end, is_finished: false })
    }

    /// The same, which notes the provenance of its rows or does not.
    pub fn noting_provenance(self, notes_provenance: bool) -> ParquetSplit {
        ParquetSplit { notes_provenance, ..self }
    }

    /// That of the records with these numbers.
    fn provenance(&self, numbers: &[u64]) -> Provenance {
        let mut records = ProvenanceBuilder::with_capacity(numbers.len(), 0);
        for number in numbers {
            records.push(Some(SourceRecord { source: &self.path, position: *number as i64, original: None }));
        }
        records.finish()
    }

    fn bad_record(&self, rows: &RecordBatch, (first, row): (u64, usize), reason: &str) -> (BadRecord, u64) {
        let start = first + row as u64;
        let bad = BadRecord {
            code: CODE,
            message: format!("record {}: {reason}", start + 1),
            source: Some(self.path.clone()),
            position: Some(start as i64 + 1),
            original: json_line(&rows.slice(row, 1)).as_deref().map(BadRecord::original_text),
            refused: None,
        };
        (bad, start)
    }
}

fn spawn(mut reader: RowsReader) -> JoinHandle<ReadAhead> {
    weir_blocking::spawn(move || {
        let rows = reader.next();
        let rows = reader.input.checked(rows);
        (reader, rows)
    })
}

/// Reads on the thread that it runs on.
struct RowsReader {
    path: String,
    input: Input,
    columns: SchemaRef,
    rows_max: usize,
    resumed: ResumePoint,
    opened: Option<OpenedFile>,
}

struct OpenedFile {
    rows: ParquetRecordBatchReader,
    plan: ColumnPlan,
    calendar: Option<LegacyCalendar>,
    size_bytes: u64,
    check: Option<ContentCheck>,
}

impl RowsReader {
    fn next(&mut self) -> Result<Option<FileRows>> {
        let opened = match &mut self.opened {
            Some(opened) => opened,
            None => {
                let opened = self.open()?;
                self.opened.insert(opened)
            }
        };
        let Some(rows) = opened.rows.next() else { return Ok(None) };
        let rows = rows.and_then(|rows| match &opened.calendar {
            Some(calendar) => calendar.rebased(&rows),
            None => Ok(rows),
        });
        let of_file = rows.map_err(|error| damaged(&self.path, error))?;
        let converted = opened.plan.convert(&of_file).map_err(|error| {
            OperatorError::user("file-damaged", format!("'{}' cannot be read into the columns", self.path))
                .because(error)
        })?;
        Ok(Some(FileRows { of_file, converted }))
    }

    fn open(&self) -> Result<OpenedFile> {
        let path = &self.path;
        let (file, size_bytes, footer) = opened(&self.input).map_err(|error| {
            let what = match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    OperatorError::user("file-read", format!("the worker may not read '{path}'"))
                }
                _ => OperatorError::external("file-read", format!("cannot read '{path}'")),
            };
            what.because(error)
        })?;
        let is_same = |check: ContentCheck| self.resumed.size_bytes == size_bytes && check.holds(&footer);
        if self.resumed.check.is_some_and(|check| !is_same(check)) {
            return Err(file_changed(path, "its end is another one"));
        }
        let metadata = metadata(&file).map_err(|error| damaged(path, error))?;
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata);
        check_compression(path, builder.metadata())?;
        let calendar = LegacyCalendar::of(builder.metadata().file_metadata());
        let plan = ColumnPlan::new(builder.schema(), &self.columns)
            .map_err(|reason| OperatorError::user("file-header", format!("'{path}': {reason}")))?;
        let read = (0..builder.schema().fields().len()).filter(|column| plan.reads(*column));
        let mask = ProjectionMask::roots(builder.parquet_schema(), read);
        let rows_max = rows_max(builder.metadata(), &mask, self.rows_max);
        let rows = builder
            .with_projection(mask)
            .with_batch_size(rows_max)
            .with_offset(self.resumed.offset.unwrap_or_default() as usize)
            .build();
        let rows = rows.map_err(|error| damaged(path, error))?;
        Ok(OpenedFile { rows, plan, calendar, size_bytes, check: ContentCheck::of(&footer) })
    }
}

/// The columns of a file. Blocks its thread.
pub(crate) fn schema(input: &Input) -> Result<SchemaRef> {
    let path = input.path();
    let unread = |error| OperatorError::user("file-read", format!("cannot read '{path}'")).because(error);
    let file = input.open(Reading::ByColumns).map_err(unread);
    let read = file.and_then(|file| metadata(&file).map_err(|error| damaged(path, error)));
    Ok(Arc::clone(input.checked(read)?.schema()))
}

/// A file with its size and its footer, which describes every part of it.
fn opened(input: &Input) -> io::Result<(InputFile, u64, Vec<u8>)> {
    let mut file = input.open(Reading::ByColumns)?;
    let size_bytes = file.size_bytes()?;
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(size_bytes.saturating_sub(FOOTER_SIZE as u64)))?;
    file.read_to_end(&mut end)?;
    let footer_bytes = match end.first_chunk() {
        Some(length) => u64::from(u32::from_le_bytes(*length)) + FOOTER_SIZE as u64,
        None => 0,
    };
    // A file of another format says anything here, and is refused when its metadata is read.
    if footer_bytes <= size_bytes && end.ends_with(b"PAR1") {
        end.clear();
        file.seek(SeekFrom::Start(size_bytes - footer_bytes))?;
        file.read_to_end(&mut end)?;
    }
    Ok((file, size_bytes, end))
}

/// What a file says about itself, with the types in which its columns are read.
fn metadata(file: &InputFile) -> parquet::errors::Result<ArrowReaderMetadata> {
    let mut read = ArrowReaderMetadata::load(file, ArrowReaderOptions::new())?;
    if let Some(footer) = with_counted_rows(read.metadata()) {
        read = ArrowReaderMetadata::try_new(Arc::new(footer), ArrowReaderOptions::new())?;
    }
    match with_all_times(read.schema(), read.parquet_schema()) {
        None => Ok(read),
        Some(schema) => {
            let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
            ArrowReaderMetadata::try_new(Arc::clone(read.metadata()), options)
        }
    }
}

/// How many rows a batch may have, so that large ones do not fill the memory.
fn rows_max(metadata: &ParquetMetaData, read: &ProjectionMask, most: usize) -> usize {
    // Values that repeat are stored once, but come out each time.
    let column_bytes = |column: &ColumnChunkMetaData| {
        column.unencoded_byte_array_data_bytes().unwrap_or_default().max(column.uncompressed_size())
    };
    let row_bytes = |group: &RowGroupMetaData| {
        let columns = group.columns().iter().enumerate().filter(|(column, _)| read.leaf_included(*column));
        let bytes: i64 = columns.map(|(_, column)| column_bytes(column)).sum();
        bytes / group.num_rows().max(1)
    };
    let largest = metadata.row_groups().iter().map(row_bytes).max().unwrap_or_default();
    (BATCH_BYTES_MAX / largest.max(1) as usize).clamp(1, most)
}

fn damaged(path: &str, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> OperatorError {
    let message = format!("'{path}' is no Parquet file, or a damaged one: copy it again");
    OperatorError::user("file-damaged", message).because(error)
}

/// Refuses the one codec that the reader lacks.
fn check_compression(path: &str, metadata: &ParquetMetaData) -> Result<()> {
    let mut columns = metadata.row_groups().iter().flat_map(|group| group.columns());
    if columns.any(|column| column.compression() == Compression::LZO) {
        let message = format!("'{path}' is packed with LZO: write it with snappy or zstd");
        return Err(OperatorError::user("file-damaged", message));
    }
    Ok(())
}
