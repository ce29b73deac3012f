//! Joins the parts of a single file: all of them when the file is published, and small ones when there are
//! many. Blocks its thread.
//!
//! Text is copied byte by byte, because gzip members and Zstandard frames in a row are one stream. Parquet is
//! decoded and encoded again, so that many small parts become few large row groups. A part in a bucket is
//! small enough to be read at once, and is compared with its hash.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use arrow_array::RecordBatch;
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::Compression;
use parquet::file::reader::ChunkReader;
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::RESTORE_PATH;
use weir_file_store::{parquet_stream_writer, usual_parquet_codec};
use weir_formats::parquet::with_maps;

use crate::part::sink_io;
use crate::private;
use crate::sink_state::{FilePart, part_path};
use crate::storage::{FinishedFile, OutputFile, OutputStorage, OutputStorages};

/// Rows that are read from Parquet at once.
const BATCH_ROWS: usize = 8_192;
/// Bytes that are copied between two reports of progress. A part of hundreds of gigabytes once took longer
/// than the time limit of publishing, and was begun again and again.
const COPY_BYTES: u64 = 64 * 1024 * 1024;

/// Joins parts of a single file.
#[derive(Clone, Debug)]
pub struct PartJoiner {
    /// Storage of the joined file.
    pub storage: OutputStorage,
    /// Storages of the parts: another job may have written some of them elsewhere.
    pub storages: OutputStorages,
    /// Directory of parts whose names contain none.
    pub directory: PathBuf,
    /// The parts, in the order of the rows.
    pub parts: Vec<FilePart>,
    /// Whether they are Parquet.
    pub is_parquet: bool,
}

/// A part that is being read.
enum OpenedPart {
    File(File),
    Bytes(Bytes),
}

impl PartJoiner {
    /// The paths of the parts.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.parts.iter().map(|part| part_path(&self.directory, &part.name))
    }

    /// Joins the parts into the new file `whole` and makes it durable.
    ///
    /// **Errors**: `sink-io`; `sink-part-lost` when a part is gone. An unfinished `whole` is removed.
    pub fn join(&self, whole: &Path) -> Result<FinishedFile> {
        let joined = if self.is_parquet { self.join_parquet(whole) } else { self.join_text(whole) };
        let durable = joined.and_then(|out| out.finish(whole));
        if durable.is_err() {
            // The first error is the one to report. A sweep removes what is left.
            let _ = self.storage.remove(whole);
        }
        durable
    }

    fn create(&self, whole: &Path) -> Result<OutputFile> {
        self.storage.create_sized(whole, Some(self.parts.iter().map(|part| part.bytes).sum()))
    }

    fn open(&self, part: &FilePart, storages: &mut OutputStorages) -> Result<OpenedPart> {
        let path = part_path(&self.directory, &part.name);
        match storages.of(&path)? {
            // A savepoint may come with a link that has the name of a part.
            OutputStorage::Disk if path.is_symlink() => {
                let message = format!("'{}' is a link, and no part that a sink wrote", path.display());
                Err(OperatorError::user(RESTORE_PATH, message))
            }
            OutputStorage::Disk => match private::open(&path) {
                Ok(file) => Ok(OpenedPart::File(file)),
                Err(error) if error.kind() == ErrorKind::NotFound => Err(part_lost(&path, error)),
                Err(error) => Err(sink_io("read", &path, error)),
            },
            OutputStorage::Bucket(bucket) => {
                let no_hash =
                    || OperatorError::internal(format!("'{}' was written without a hash", path.display()));
                Ok(OpenedPart::Bytes(bucket.read(&path, part.bytes, part.hash.ok_or_else(no_hash)?)?))
            }
        }
    }

    fn join_text(&self, whole: &Path) -> Result<OutputFile> {
        let (mut out, mut storages) = (self.create(whole)?, self.storages.clone());
        for part in &self.parts {
            let mut source: Box<dyn Read> = match self.open(part, &mut storages)? {
                OpenedPart::File(file) => Box::new(file),
                OpenedPart::Bytes(bytes) => Box::new(Cursor::new(bytes)),
            };
            loop {
                self.storages.control.advance()?;
                let copied = io::copy(&mut source.as_mut().take(COPY_BYTES), &mut out);
                if copied.map_err(|error| sink_io("write", whole, error))? == 0 {
                    break;
                }
            }
        }
        out.flush().map_err(|error| sink_io("write", whole, error))?;
        Ok(out)
    }

    fn join_parquet(&self, whole: &Path) -> Result<OutputFile> {
        let mut writer: Option<ArrowWriter<OutputFile>> = None;
        let mut storages = self.storages.clone();
        for part in &self.parts {
            let path = part_path(&self.directory, &part.name);
            let add = |rows: RecordBatch, codec: Compression| {
                self.storages.control.advance()?;
                // An earlier release wrote maps as lists, and its parts may be among these.
                let rows = with_maps(&rows)?;
                let writer = match &mut writer {
                    Some(writer) => writer,
                    None => {
                        let new = parquet_stream_writer(self.create(whole)?, rows.schema(), codec);
                        writer.insert(new.map_err(|error| sink_io("create", whole, error))?)
                    }
                };
                writer.write(&rows).map_err(|error| sink_io("write", whole, error))
            };
            match self.open(part, &mut storages)? {
                OpenedPart::File(file) => each_batch(file, &path, add)?,
                OpenedPart::Bytes(bytes) => each_batch(bytes, &path, add)?,
            }
        }
        let writer = writer.ok_or_else(|| OperatorError::internal("there are no parts to join"))?;
        writer.into_inner().map_err(|error| sink_io("write", whole, error))
    }
}

/// Reads a Parquet file batch by batch, each with the codec of the file. The first batch is empty: a file
/// without rows has a schema too.
fn each_batch<R: ChunkReader + 'static>(
    reader: R,
    path: &Path,
    mut add: impl FnMut(RecordBatch, Compression) -> Result<()>,
) -> Result<()> {
    let unreadable = |error| sink_io("read", path, error);
    let reader = ParquetRecordBatchReaderBuilder::try_new(reader).map_err(unreadable)?;
    let first_chunk = reader.metadata().row_groups().iter().flat_map(|group| group.columns()).next();
    let codec = first_chunk.map_or_else(usual_parquet_codec, |chunk| chunk.compression());
    add(RecordBatch::new_empty(reader.schema().clone()), codec)?;
    for rows in reader.with_batch_size(BATCH_ROWS).build().map_err(unreadable)? {
        add(rows.map_err(|error| sink_io("read", path, error))?, codec)?;
    }
    Ok(())
}

/// Checks that the hidden parts of a single file exist.
///
/// **Errors**: `sink-part-lost`, `sink-io`.
pub fn require(storages: &mut OutputStorages, directory: &Path, parts: &[FilePart]) -> Result<()> {
    let mut sizes: BTreeMap<PathBuf, BTreeMap<String, u64>> = BTreeMap::new();
    for part in parts {
        let path = part_path(directory, &part.name);
        let OutputStorage::Bucket(bucket) = storages.of(&path)? else {
            path.metadata().map_err(|error| part_lost(&path, error))?;
            continue;
        };
        let (above, name) =
            (path.parent().unwrap_or(directory), path.file_name().and_then(|name| name.to_str()));
        if !sizes.contains_key(above) {
            let listed = bucket.hidden_in(above)?.into_iter().map(|object| (object.name, object.bytes));
            sizes.insert(above.to_path_buf(), listed.collect());
        }
        let found = sizes.get(above).and_then(|sizes| sizes.get(name.unwrap_or_default()));
        if found != Some(&part.bytes) {
            return Err(part_lost(&path, "it is not in the bucket, or not whole"));
        }
    }
    Ok(())
}

/// The error for a hidden part that someone removed.
pub fn part_lost(path: &Path, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> OperatorError {
    let message =
        format!("the finished part '{}' is gone: someone removed it before it was published", path.display());
    OperatorError::external("sink-part-lost", message).permanent().because(error)
}
