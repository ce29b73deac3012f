//! Writes one part under a hidden name beside its target. The committer publishes it. Everything here blocks
//! its thread; `writer.rs` calls it where that is allowed.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression as ParquetCompression;
use weir_connector_api::{OperatorError, Result};
use weir_file_store::parquet_stream_writer;
use weir_formats::parquet::with_maps;

use crate::compression::{CompressedWriter, Compression};
use crate::storage::{FinishedFile, OutputFile, OutputStorage};

/// The paths of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartPaths {
    /// Where it is written.
    pub in_progress: PathBuf,
    /// Where readers will find it.
    pub target: PathBuf,
}

/// The error of a file operation of the sink.
pub fn sink_io(
    verb: &str,
    path: &Path,
    error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> OperatorError {
    OperatorError::external("sink-io", format!("cannot {verb} '{}'", path.display())).because(error)
}

/// The format of a part.
#[derive(Clone, Debug)]
pub enum PartKind {
    /// Encoded text.
    Text(Compression),
    /// Parquet with the columns of this schema.
    Parquet(SchemaRef, ParquetCompression),
}

/// Makes a directory and its parents, durably.
///
/// **Errors**: `sink-io`.
pub fn create_directory(directory: &Path) -> Result<()> {
    weir_durable::create_directory(directory).map_err(|error| sink_io("create directory", directory, error))
}

/// Makes the names in a directory durable.
///
/// **Errors**: `sink-io`.
pub fn sync_directory(directory: &Path) -> Result<()> {
    weir_durable::sync_directory(directory).map_err(|error| sink_io("sync directory", directory, error))
}

/// Content to add to a part.
pub enum PartChunk {
    /// For text.
    Text(Vec<u8>),
    /// For Parquet.
    Rows(RecordBatch),
}

#[allow(clippy::large_enum_variant, reason = "there is one for each open file")]
enum PartBody {
    Text(CompressedWriter),
    Parquet(Box<ArrowWriter<OutputFile>>),
}

/// Writes one part.
pub struct PartWriter {
    paths: PartPaths,
    body: PartBody,
}

impl PartWriter {
    /// Creates the file in a directory that exists. No two parts have the same hidden name, so an existing
    /// file of that name is not replaced.
    ///
    /// **Errors**: `sink-io`.
    pub fn create(storage: &OutputStorage, paths: PartPaths, kind: PartKind) -> Result<PartWriter> {
        if matches!(storage, OutputStorage::Disk) && paths.target.is_dir() {
            let message = format!("cannot write the file '{}': it is a directory", paths.target.display());
            return Err(OperatorError::user("sink-io", message));
        }
        let failed = |error: io::Error| sink_io("create", &paths.in_progress, error);
        let file = storage.create(&paths.in_progress)?;
        let body = match kind {
            PartKind::Text(compression) => PartBody::Text(compression.writer(file).map_err(failed)?),
            PartKind::Parquet(schema, codec) => {
                let schema = with_maps(&RecordBatch::new_empty(schema))?.schema();
                let writer = parquet_stream_writer(file, schema, codec);
                PartBody::Parquet(Box::new(
                    writer.map_err(|error| sink_io("create", &paths.in_progress, error))?,
                ))
            }
        };
        Ok(PartWriter { paths, body })
    }

    /// Bytes that are in memory: a row group, or a piece of an upload.
    pub fn buffered_bytes(&self) -> usize {
        match &self.body {
            PartBody::Text(writer) => writer.file().buffered_bytes(),
            PartBody::Parquet(writer) => writer.memory_size() + writer.inner().buffered_bytes(),
        }
    }

    /// Adds to the file.
    ///
    /// **Errors**: `sink-io`.
    pub fn write(&mut self, chunk: PartChunk) -> Result<()> {
        let path = &self.paths.in_progress;
        match (&mut self.body, chunk) {
            (PartBody::Text(writer), PartChunk::Text(bytes)) => {
                writer.write_all(&bytes).map_err(|error| sink_io("write", path, error))
            }
            (PartBody::Parquet(writer), PartChunk::Rows(rows)) => {
                writer.write(&with_maps(&rows)?).map_err(|error| sink_io("write", path, error))
            }
            _ => Err(OperatorError::internal("a part got a chunk of another format")),
        }
    }

    /// Finishes the file and makes it durable, still hidden. Its name is durable only once the directory is
    /// synced.
    ///
    /// **Errors**: `sink-io`.
    pub fn finish(self) -> Result<(PartPaths, FinishedFile)> {
        let path = self.paths.in_progress.clone();
        let file = match self.body {
            PartBody::Text(writer) => writer.finish().map_err(|error| sink_io("write", &path, error))?,
            PartBody::Parquet(writer) => {
                writer.into_inner().map_err(|error| sink_io("write", &path, error))?
            }
        };
        let ended = file.finish(&path)?;
        Ok((self.paths, ended))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};

    use weir_core::ErrorDomain;

    use super::*;

    #[test]
    fn full_disk_is_an_external_error_with_path_and_cause() {
        let paths = PartPaths { in_progress: "/dev/full".into(), target: "/dev/never".into() };
        let file = OutputFile::File(OpenOptions::new().write(true).open("/dev/full").expect("Linux has it"));
        let body = PartBody::Text(Compression::None.writer(file).expect("nothing to write yet"));
        let error = PartWriter { paths, body }.write(PartChunk::Text(vec![b'x'; 10])).expect_err("no space");
        assert_eq!((error.code, error.domain), ("sink-io", ErrorDomain::External));
        assert_eq!(error.message, "cannot write '/dev/full'");
        assert!(error.source.is_some_and(|cause| cause.to_string().contains("No space left")));
    }

    #[test]
    fn existing_part_is_never_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = PartPaths {
            in_progress: directory.path().join(".a.inprogress"),
            target: directory.path().join("a"),
        };
        fs::write(&paths.in_progress, "precious").expect("writes");
        let created =
            PartWriter::create(&OutputStorage::Disk, paths.clone(), PartKind::Text(Compression::None));
        assert_eq!(created.err().map(|error| error.code), Some("sink-io"));
        assert_eq!(fs::read(&paths.in_progress).expect("reads"), b"precious");
    }
}
