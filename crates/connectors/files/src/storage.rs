//! Storage of output files: the local file system, or a bucket. Paths look alike (`/out/a.csv`,
//! `s3://bucket/out/a.csv`), so writer and committer need not know which it is. Everything here blocks its
//! thread.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use weir_connector_api::{CommitControl, OperatorError, Result};

use crate::bucket::{Bucket, BucketAccess, FinishedUpload, ObjectUpload};
use crate::part::{create_directory, sink_io, sync_directory};

/// Where output files are stored; cheap to clone.
#[derive(Clone, Debug)]
pub enum OutputStorage {
    /// The file system of this machine, with everything that is mounted there.
    Disk,
    /// A bucket.
    Bucket(Bucket),
}

/// A file being written.
pub enum OutputFile {
    /// On disk.
    File(File),
    /// To a bucket.
    Upload(Box<ObjectUpload>),
}

/// A file that is whole and durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedFile {
    /// Its size.
    pub bytes: u64,
    /// xxh3-64 of its bytes, where it may be read from a bucket again.
    pub hash: Option<u64>,
    /// The upload that becomes the object, in a bucket.
    pub upload: Option<FinishedUpload>,
}

impl OutputStorage {
    /// Makes sure that a directory can be written to.
    ///
    /// **Errors**: `sink-io`.
    pub fn prepare(&self, directory: &Path) -> Result<()> {
        match self {
            OutputStorage::Disk => create_directory(directory),
            OutputStorage::Bucket(bucket) => bucket.check(directory),
        }
    }

    /// Makes the names in a directory durable.
    ///
    /// **Errors**: `sink-io`.
    pub fn sync(&self, directory: &Path) -> Result<()> {
        match self {
            OutputStorage::Disk => sync_directory(directory),
            // What a bucket has acknowledged is durable.
            OutputStorage::Bucket(_) => Ok(()),
        }
    }

    /// Creates a file; one of that name is not replaced, and in a bucket none can be.
    ///
    /// **Errors**: `sink-io`.
    pub fn create(&self, path: &Path) -> Result<OutputFile> {
        self.create_sized(path, None)
    }

    /// As [`OutputStorage::create`]. A bucket has to know about how many `bytes` a very large file gets.
    ///
    /// **Errors**: `sink-io`.
    pub fn create_sized(&self, path: &Path, bytes: Option<u64>) -> Result<OutputFile> {
        match self {
            OutputStorage::Disk => {
                let file = OpenOptions::new().write(true).create_new(true).open(path);
                Ok(OutputFile::File(file.map_err(|error| sink_io("create", path, error))?))
            }
            OutputStorage::Bucket(bucket) => Ok(OutputFile::Upload(Box::new(bucket.begin(path, bytes)?))),
        }
    }

    /// Removes a hidden file or an open upload; one that is gone already is fine.
    ///
    /// **Errors**: `sink-io`.
    pub fn remove(&self, path: &Path) -> Result<()> {
        match self {
            OutputStorage::Disk => match fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(sink_io("remove", path, error)),
                _ => Ok(()),
            },
            OutputStorage::Bucket(bucket) => bucket.remove(path),
        }
    }

    /// Size of a file in bytes; `None` when it does not exist.
    ///
    /// **Errors**: `sink-io`.
    pub fn size(&self, path: &Path) -> Result<Option<u64>> {
        match self {
            OutputStorage::Disk => match fs::metadata(path) {
                Ok(metadata) => Ok(metadata.is_file().then_some(metadata.len())),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    Ok(None)
                }
                Err(error) => Err(sink_io("look at", path, error)),
            },
            OutputStorage::Bucket(bucket) => bucket.size(path),
        }
    }

    /// The hidden files and open uploads of a directory. A missing directory has none.
    ///
    /// **Errors**: `sink-io`.
    pub fn hidden_files(&self, directory: &Path) -> Result<Vec<HiddenFile>> {
        let mut found = Vec::new();
        match self {
            OutputStorage::Disk => {
                let entries = match fs::read_dir(directory) {
                    Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                        return Ok(found);
                    }
                    entries => entries.map_err(|error| sink_io("list", directory, error))?,
                };
                for entry in entries {
                    let name = entry.map_err(|error| sink_io("list", directory, error))?.file_name();
                    let name = name.to_str().filter(|name| name.starts_with('.'));
                    found.extend(name.map(|name| HiddenFile { name: name.to_owned(), upload: None }));
                }
            }
            OutputStorage::Bucket(bucket) => found = bucket.hidden_files(directory)?,
        }
        Ok(found)
    }

    /// The hidden files of a directory, without open uploads.
    ///
    /// **Errors**: `sink-io`.
    pub fn notes(&self, directory: &Path) -> Result<Vec<HiddenFile>> {
        match self {
            OutputStorage::Disk => self.hidden_files(directory),
            OutputStorage::Bucket(bucket) => {
                let hidden = bucket.hidden_in(directory)?.into_iter();
                Ok(hidden.map(|object| HiddenFile { name: object.name, upload: None }).collect())
            }
        }
    }

    /// Reads a small file, if it exists. Its content has a checksum of its own.
    ///
    /// **Errors**: `sink-io`.
    pub fn read_note(&self, path: &Path) -> Result<Option<Vec<u8>>> {
        match self {
            OutputStorage::Disk => match fs::read(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                read => read.map(Some).map_err(|error| sink_io("read", path, error)),
            },
            OutputStorage::Bucket(bucket) => bucket.read_note(path),
        }
    }

    /// Writes a small file durably and replaces an older one.
    ///
    /// **Errors**: `sink-io`.
    pub fn write_note(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        match self {
            OutputStorage::Disk => replace(path, bytes),
            OutputStorage::Bucket(bucket) => bucket.write_note(path, bytes),
        }
    }
}

/// Replaces or creates a small file durably. Processes on several machines may write the same file at once:
/// readers see one of the versions.
///
/// **Errors**: `sink-io`.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<()> {
    replace_if(path, bytes, || true)
}

/// As [`replace`], if the file `is_wanted`. That is asked when the unfinished file exists, so whoever removes
/// that file fences a writer with an outdated answer.
///
/// **Errors**: `sink-io`.
pub fn replace_if(path: &Path, bytes: &[u8], is_wanted: impl FnOnce() -> bool) -> Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(format!(".{}{}", unique(), weir_durable::UNFINISHED));
    let mut is_withdrawn = false;
    let written = weir_durable::replace_with(path, Path::new(&unfinished), |file| {
        is_withdrawn = !is_wanted();
        if is_withdrawn { Err(ErrorKind::Interrupted.into()) } else { file.write_all(bytes) }
    });
    if is_withdrawn { Ok(()) } else { written.map_err(|error| sink_io("write", path, error)) }
}

/// A text that nobody else uses in a file name. A process id does not serve: in containers every worker may
/// have the id 1, and two of them can then write into one unfinished file.
pub fn unique() -> String {
    static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().build_hasher().finish());
    static NAMES: AtomicU64 = AtomicU64::new(0);
    format!("{:016x}-{}", *PROCESS, NAMES.fetch_add(1, Relaxed))
}

/// A file that readers do not see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HiddenFile {
    /// Its name in its directory. That of an upload begins with its partition, if it has one.
    pub name: String,
    /// Id of the upload, if it is an open one.
    pub upload: Option<String>,
}

impl OutputFile {
    /// Bytes that are in memory, waiting for the rest of their piece.
    pub fn buffered_bytes(&self) -> usize {
        match self {
            OutputFile::File(_) => 0,
            OutputFile::Upload(upload) => upload.buffered_bytes(),
        }
    }

    /// Finishes the file and makes it durable; errors name it `path`. On disk its name is durable only once
    /// the directory is synced.
    ///
    /// **Errors**: `sink-io`.
    pub fn finish(self, path: &Path) -> Result<FinishedFile> {
        match self {
            OutputFile::File(file) => {
                file.sync_all().map_err(|error| sink_io("sync", path, error))?;
                let bytes = file.metadata().map_err(|error| sink_io("look at", path, error))?.len();
                Ok(FinishedFile { bytes, hash: None, upload: None })
            }
            OutputFile::Upload(upload) => {
                let (uploaded, hash) = upload.finish()?;
                Ok(FinishedFile { bytes: uploaded.bytes, hash: Some(hash), upload: Some(uploaded) })
            }
        }
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            OutputFile::File(file) => file.write(bytes),
            OutputFile::Upload(upload) => upload.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            OutputFile::File(file) => file.flush(),
            OutputFile::Upload(upload) => upload.flush(),
        }
    }
}

/// The storages of several paths, each opened once; cheap to clone.
#[derive(Clone, Debug)]
pub struct OutputStorages {
    /// Long work reports its progress here, and stops when it is cancelled.
    pub control: CommitControl,
    access: BucketAccess,
    buckets: BTreeMap<String, Bucket>,
}

impl OutputStorages {
    /// Opens nothing yet.
    pub fn new(access: BucketAccess, control: CommitControl) -> Self {
        OutputStorages { control, access, buckets: BTreeMap::new() }
    }

    /// The storage of a path.
    ///
    /// **Errors**: `sink-io` of the user.
    pub fn of(&mut self, path: &Path) -> Result<OutputStorage> {
        let text = path.to_str().ok_or_else(|| OperatorError::internal("a path is not UTF-8"))?;
        if !weir_s3::address::is_bucket(text) {
            return Ok(OutputStorage::Disk);
        }
        let known = self.buckets.iter().find(|(root, _)| {
            text.strip_prefix(root.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        if let Some((_, bucket)) = known {
            return Ok(OutputStorage::Bucket(bucket.clone()));
        }
        let bucket = Bucket::open(text, &self.access)?;
        self.buckets.insert(bucket.root().to_owned(), bucket.clone());
        Ok(OutputStorage::Bucket(bucket))
    }
}
