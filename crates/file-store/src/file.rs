//! One file, and what can be done with it wherever it is.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use weir_connector_api::job_files;
use weir_connector_kit::guard::private;

use crate::buckets::Buckets;
use crate::disk;

/// Why a call has failed. Its text has no secrets.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The file, or its bucket, does not exist.
    #[error("{0}")]
    Missing(String),
    /// The file has this many bytes, which is more than its reader takes.
    #[error("it has {0} bytes, which is too many")]
    TooLarge(u64),
    /// Anything else. A write may have taken effect.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for FileError {
    fn from(error: io::Error) -> FileError {
        match error.kind() {
            io::ErrorKind::NotFound => FileError::Missing(error.to_string()),
            _ => FileError::Failed(error.to_string()),
        }
    }
}

type Result<T, E = FileError> = std::result::Result<T, E>;

/// Takes a missing file for `None`.
pub fn if_found<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(FileError::Missing(_)) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The names in a directory, in no order.
#[derive(Debug, Default)]
pub struct Listing {
    /// Those of files.
    pub files: Vec<String>,
    /// Those of directories.
    pub directories: Vec<String>,
}

/// A file that a job may use, and that need not exist. [`Buckets`] makes those in buckets.
///
/// Calls consume it, so that a caller that blocks can hand their futures to another runtime.
#[derive(Clone)]
pub struct JobFile(pub(crate) Place);

#[derive(Clone)]
pub(crate) enum Place {
    Disk(PathBuf),
    Bucket(Buckets, Arc<dyn ObjectStore>, Key),
}

impl JobFile {
    /// A file on this machine that a job or its data names. It looks at the disk, and blocks.
    ///
    /// **Errors**: why jobs may not use it.
    pub fn on_disk(path: &str) -> Result<JobFile, String> {
        job_files::check_path(path)?;
        private::check(Path::new(path)).map_err(|error| error.to_string())?;
        Ok(JobFile::already_allowed(path))
    }

    /// A file on this machine whose place was checked otherwise. Reads still refuse the secrets of processes.
    pub fn already_allowed(path: &str) -> JobFile {
        JobFile(Place::Disk(path.into()))
    }

    /// Its size in bytes.
    pub async fn size(self) -> Result<u64> {
        match self.0 {
            Place::Disk(path) => blocking(move || Ok(fs::metadata(path)?.len())).await,
            Place::Bucket(buckets, client, key) => Ok(buckets.checked(client.head(&key).await)?.size),
        }
    }

    /// All of it, unless that is more than `bytes_max`.
    pub async fn read(self, bytes_max: u64) -> Result<Bytes> {
        let allowed = move |size| if size > bytes_max { Err(FileError::TooLarge(size)) } else { Ok(size) };
        match self.0 {
            Place::Disk(path) => {
                blocking(move || {
                    let file = disk::Reader::open(&path)?;
                    Ok(file.read(0..allowed(file.size_bytes)?)?)
                })
                .await
            }
            Place::Bucket(buckets, client, key) => {
                let found = buckets.checked(client.get(&key).await)?;
                allowed(found.meta.size)?;
                buckets.checked(found.bytes().await)
            }
        }
    }

    /// Parts of it.
    pub async fn read_ranges(self, ranges: Vec<Range<u64>>) -> Result<Vec<Bytes>> {
        match self.0 {
            Place::Disk(path) => {
                blocking(move || {
                    let file = disk::Reader::open(&path)?;
                    ranges.into_iter().map(|range| Ok(file.read(range)?)).collect()
                })
                .await
            }
            Place::Bucket(buckets, client, key) => buckets.checked(client.get_ranges(&key, &ranges).await),
        }
    }

    /// Writes a file whose name is unique, durably. A crash may leave a part of it.
    pub async fn write(self, bytes: Bytes) -> Result<()> {
        self.put(bytes, disk::write).await
    }

    /// Creates or replaces it in one step, durably.
    pub async fn replace(self, bytes: Bytes) -> Result<()> {
        self.put(bytes, disk::replace).await
    }

    async fn put(self, bytes: Bytes, on_disk: fn(&Path, &[u8]) -> io::Result<()>) -> Result<()> {
        match self.0 {
            Place::Disk(path) => blocking(move || Ok(on_disk(&path, &bytes)?)).await,
            Place::Bucket(buckets, client, key) => {
                buckets.checked(client.put(&key, bytes.into()).await).map(drop)
            }
        }
    }

    /// Creates it in one step, durably, unless it exists. `false` may also mean that an earlier try of this
    /// very call has created it.
    pub async fn create(self, bytes: Bytes) -> Result<bool> {
        match self.0 {
            Place::Disk(path) => blocking(move || Ok(disk::create(&path, &bytes)?)).await,
            Place::Bucket(buckets, client, key) => {
                match client.put_opts(&key, bytes.into(), PutMode::Create.into()).await {
                    Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                    answer => buckets.checked(answer).map(|_| true),
                }
            }
        }
    }

    /// What is directly in it, as a directory. One that does not exist has nothing.
    pub async fn list(self) -> Result<Listing> {
        match self.0 {
            Place::Disk(path) => {
                Ok(if_found(blocking(move || Ok(disk::list(&path)?)).await)?.unwrap_or_default())
            }
            Place::Bucket(buckets, client, key) => {
                let found = buckets.checked(client.list_with_delimiter(Some(&key)).await)?;
                // Hadoop marks a directory by an object with its name.
                let name = |of: &Key| of.filename().filter(|_| *of != key).map(str::to_owned);
                Ok(Listing {
                    files: found.objects.iter().filter_map(|of| name(&of.location)).collect(),
                    directories: found.common_prefixes.iter().filter_map(name).collect(),
                })
            }
        }
    }

    /// The files of [`JobFile::list`] whose names sort before `end`. A bucket is listed only so far.
    pub async fn files_before(self, end: &str) -> Result<Vec<String>> {
        let Place::Bucket(buckets, client, key) = &self.0 else {
            return Ok(self.list().await?.files.into_iter().filter(|name| name.as_str() < end).collect());
        };
        let (mut objects, start, mut names) = (client.list(Some(key)), format!("{key}/"), Vec::new());
        while let Some(object) = buckets.checked(objects.try_next().await)? {
            match object.location.as_ref().strip_prefix(&start) {
                Some(name) if name >= end => break,
                name => names.extend(name.filter(|name| !name.contains('/')).map(str::to_owned)),
            }
        }
        Ok(names)
    }

    /// Deletes it if it is an empty directory. Buckets have none.
    pub async fn delete_if_empty(self) -> Result<()> {
        let Place::Disk(path) = self.0 else { return Ok(()) };
        let delete = move || match fs::remove_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            deleted => Ok(deleted?),
        };
        if_found(blocking(delete).await).map(drop)
    }

    /// Makes durable what somebody else has written, if it is there.
    pub async fn sync(self) -> Result<()> {
        let Place::Disk(path) = self.0 else { return Ok(()) };
        if_found(blocking(move || Ok(disk::sync(&path)?)).await).map(drop)
    }

    /// Deletes it, if it is there. A power cut may bring it back.
    pub async fn delete(self) -> Result<()> {
        let deleted = match self.0 {
            Place::Disk(path) => blocking(move || Ok(fs::remove_file(path)?)).await,
            Place::Bucket(buckets, client, key) => buckets.checked(client.delete(&key).await),
        };
        if_found(deleted).map(drop)
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    weir_blocking::spawn(work).await.map_err(|error| FileError::Failed(error.to_string()))?
}
