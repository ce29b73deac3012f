//! Opens the files of a source, on disk or in a bucket, so that the formats need not know which it is.
//! Whatever reads blocks its thread.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use parquet::errors::ParquetError;
use parquet::file::reader::{ChunkReader, Length};
use weir_connector_api::{OperatorError, Result};
use weir_s3::address::is_bucket;
use weir_s3::{S3Environment, S3Options};

use crate::bucket::{BucketAccess, LIMITS};
use crate::enumerate::FilePiece;
use crate::objects::{FirstFailure, ObjectReader, Objects};
use crate::{private, version};

/// Bytes of a request for columns. Tests use few, so that small objects take many requests.
const RANGE_BYTES: u64 = if cfg!(test) { 4096 } else { 1024 * 1024 };

/// Where the files of a source are; cheap to clone.
#[derive(Clone, Debug)]
pub struct InputStorage {
    access: Arc<BucketAccess>,
    /// By the address of their bucket.
    buckets: Arc<Mutex<BTreeMap<String, Objects>>>,
}

/// What a file system or a store says about a file.
#[derive(Debug)]
pub struct FileFacts {
    /// The absolute path, or the address.
    pub path: String,
    /// Its size.
    pub size_bytes: u64,
    /// When it was last written.
    pub modified_unix_us: i64,
}

impl InputStorage {
    /// Reaches buckets with the credentials of the process. Opens nothing yet.
    pub fn new(options: S3Options) -> Self {
        InputStorage::with(BucketAccess { options, environment: S3Environment::of_process(), limits: LIMITS })
    }

    /// Reaches buckets in this way.
    pub fn with(access: BucketAccess) -> Self {
        InputStorage { access: Arc::new(access), buckets: Arc::default() }
    }

    /// The file of a split.
    pub fn input(&self, piece: &FilePiece) -> Input {
        Input {
            piece: piece.clone(),
            storage: self.clone(),
            failure: FirstFailure::default(),
            modified_unix_us: Arc::default(),
            version: None,
        }
    }

    /// Looks at a file.
    ///
    /// **Errors**: `file-read`.
    pub fn look_at(&self, file: &str) -> Result<FileFacts> {
        if is_bucket(file) {
            let object = self.objects(file)?.require(file)?;
            let (size_bytes, modified_unix_us) = (object.size_bytes, object.modified_unix_us);
            return Ok(FileFacts { path: object.url, size_bytes, modified_unix_us });
        }
        let on_disk = || -> io::Result<FileFacts> {
            let metadata = std::fs::metadata(file)?;
            let modified_unix_us = modified_unix_us(&metadata)?;
            let path = std::path::absolute(file)?.to_string_lossy().into_owned();
            Ok(FileFacts { path, size_bytes: metadata.len(), modified_unix_us })
        };
        on_disk()
            .map_err(|error| OperatorError::user("file-read", format!("cannot look at '{file}': {error}")))
    }

    /// The bucket of an address, for a listing. Whoever submits the job waits for that.
    pub(crate) fn objects_to_list(&self, url: &str) -> Result<Objects> {
        Objects::open(url, &BucketAccess::clone(&self.access).impatient())
    }

    /// The bucket of an address. All splits share its connections and credentials.
    fn objects(&self, url: &str) -> Result<Objects> {
        let name = Vec::from_iter(url.split('/').take(3)).join("/");
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = buckets.get(&name) {
            return Ok(known.clone());
        }
        let opened = Objects::open(url, &self.access)?;
        buckets.insert(name, opened.clone());
        Ok(opened)
    }
}

fn modified_unix_us(metadata: &Metadata) -> io::Result<i64> {
    Ok(match metadata.modified()?.duration_since(UNIX_EPOCH) {
        Ok(since) => since.as_micros() as i64,
        Err(before) => -(before.duration().as_micros() as i64),
    })
}

/// The file of a split, not opened yet.
#[derive(Clone, Debug)]
pub struct Input {
    piece: FilePiece,
    storage: InputStorage,
    failure: FirstFailure,
    /// Shared with its clones, of which one opens the file on another thread.
    modified_unix_us: Arc<OnceLock<i64>>,
    /// Shared in the same way; `None` if nobody will ask for it.
    version: Option<Arc<OnceLock<String>>>,
}

/// How a file is going to be read. It decides what is fetched of an object, and what is kept.
#[derive(Clone, Copy, Debug)]
pub enum Reading {
    /// From some place on.
    InOrder,
    /// At one place for each column, in turns.
    ByColumns,
}

impl Input {
    /// Its path or address.
    pub fn path(&self) -> &str {
        &self.piece.path
    }

    /// The part of the file that the split has.
    pub fn piece(&self) -> &FilePiece {
        &self.piece
    }

    /// When the file was last written, once it is open.
    pub fn modified_unix_us(&self) -> Option<i64> {
        self.modified_unix_us.get().copied()
    }

    /// The same, which notes its version when it is opened if that `is_wanted`.
    pub fn noting_version(self, is_wanted: bool) -> Self {
        Input { version: is_wanted.then(Arc::default), ..self }
    }

    /// The noted version: the ETag of an object, or the time and a hash of a file on disk.
    pub fn version(&self) -> Option<String> {
        self.version.as_ref()?.get().cloned()
    }

    fn note_version(&self, version: impl FnOnce() -> Option<String>) {
        if let Some(noted) = self.version.as_ref().filter(|noted| noted.get().is_none())
            && let Some(version) = version()
        {
            noted.get_or_init(|| version);
        }
    }

    /// Opens it. What comes of reading it must go through [`Input::checked`].
    ///
    /// **Errors**: those of opening a file.
    pub fn open(&self, reading: Reading) -> io::Result<InputFile> {
        let FilePiece { path, version: listed_version, .. } = &self.piece;
        if !is_bucket(path) {
            let file = private::open(path.as_ref())?;
            let metadata = file.metadata()?;
            // The rows of a pipe are newer than the pipe.
            if let Some(unix_us) = modified_unix_us(&metadata).ok().filter(|_| metadata.is_file()) {
                self.modified_unix_us.get_or_init(|| unix_us);
                // The reader reports a file that shrinks or cannot be read.
                self.note_version(|| version::of_file(&file, &metadata).ok());
            }
            return Ok(InputFile::Disk(file));
        }
        let ranges = match reading {
            Reading::InOrder => (4 * RANGE_BYTES, 1),
            Reading::ByColumns => (RANGE_BYTES, 32),
        };
        let opened = self.storage.objects(path).and_then(|objects| {
            ObjectReader::open(objects, (path, listed_version.as_deref()), ranges, self.failure.clone())
        });
        let object = opened.map_err(|error| self.failure.keep(error))?;
        self.modified_unix_us.get_or_init(|| object.modified_unix_us());
        self.note_version(|| object.version());
        Ok(InputFile::Object(object))
    }

    /// The result of reading, unless a request has failed. Decoders report that as damaged data, for which no
    /// job restarts.
    ///
    /// **Errors**: `file-read`, `file-changed`, or that of `read`.
    pub fn checked<T>(&self, read: Result<T>) -> Result<T> {
        self.failure.take().map_or(read, Err)
    }
}

/// A file that is open for reading.
#[derive(Debug)]
pub enum InputFile {
    /// On disk.
    Disk(File),
    /// In a bucket.
    Object(ObjectReader),
}

impl InputFile {
    /// Its size.
    ///
    /// **Errors**: those of looking at a file.
    pub fn size_bytes(&self) -> io::Result<u64> {
        match self {
            InputFile::Disk(file) => Ok(file.metadata()?.len()),
            InputFile::Object(object) => Ok(object.size_bytes()),
        }
    }

    /// The file itself as a stream: one on disk then fills a buffer without clearing it first.
    pub fn into_stream(self) -> Box<dyn Read + Send> {
        match self {
            InputFile::Disk(file) => Box::new(file),
            InputFile::Object(object) => Box::new(object),
        }
    }
}

impl Read for InputFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            InputFile::Disk(file) => file.read(buffer),
            InputFile::Object(object) => object.read(buffer),
        }
    }
}

impl Seek for InputFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match self {
            InputFile::Disk(file) => file.seek(to),
            InputFile::Object(object) => object.seek(to),
        }
    }
}

impl Length for InputFile {
    fn len(&self) -> u64 {
        self.size_bytes().unwrap_or_default()
    }
}

impl ChunkReader for InputFile {
    type T = Box<dyn Read>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        Ok(match self {
            InputFile::Disk(file) => Box::new(file.get_read(start)?),
            InputFile::Object(object) => Box::new(object.at(start)),
        })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        match self {
            InputFile::Disk(file) => file.get_bytes(start, length),
            InputFile::Object(object) if start.saturating_add(length as u64) > object.size_bytes() => {
                Err(ParquetError::EOF(format!("it has no {length} bytes at offset {start}")))
            }
            InputFile::Object(object) => {
                let mut bytes = vec![0; length];
                object.at(start).read_exact(&mut bytes)?;
                Ok(bytes.into())
            }
        }
    }
}
