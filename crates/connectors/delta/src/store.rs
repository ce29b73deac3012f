//! How the paths of a log name files, and the errors of the table about them. Every call blocks.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use delta_kernel_default_engine::DefaultEngineBuilder;
use delta_kernel_default_engine::executor::TaskExecutor;
use delta_kernel_default_engine::executor::tokio::TokioMultiThreadExecutor;
use futures::{TryStreamExt, future};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectMeta, ObjectStore};
use parking_lot::Mutex;
use url::Url;
use weir_connector_api::{OperatorError, Result, job_files};
use weir_connector_spec::time_zone::TimeZone;
use weir_file_store::{Buckets, FileError, JobFile, TABLE_LIMITS, if_found};
use weir_s3::address::Cloud;
use weir_s3::{S3Environment, S3Error};

use crate::engine::ConfinedEngine;
use crate::error::{IO, TABLE, VERSION_LOST};
use crate::settings::Location;

/// The directory of the log.
pub const LOG: &str = "_delta_log";
/// An empty object, by which a bucket shows that it refuses to replace one.
const PROBE: &str = "_weir_probe";
/// Files of the log that the kernel reads at once.
const LOG_FILES_AT_ONCE: std::num::NonZeroUsize = std::num::NonZeroUsize::new(16).expect("it is not 0");

/// Drives the requests of all tables, while their callers wait. The kernel's executor with a single thread
/// would wait for itself when it writes a checkpoint of the log.
static EXECUTOR: LazyLock<Arc<TokioMultiThreadExecutor>> = LazyLock::new(|| {
    Arc::new(
        TokioMultiThreadExecutor::new_owned_runtime(Some(2), None).expect("a process can start two threads"),
    )
});

/// Waits for requests to a store.
pub fn wait<T: Send + 'static>(requests: impl Future<Output = T> + Send + 'static) -> T {
    EXECUTOR.block_on(requests)
}

/// The files of a table.
pub struct Store {
    /// The table's path, as the job has it.
    pub name: String,
    /// Ends with a slash.
    pub root: Url,
    /// For listings, which must spell names as the kernel does.
    objects: Arc<dyn ObjectStore>,
    pub engine: ConfinedEngine,
    /// The zone of the partition values that have none.
    pub zone: TimeZone,
    /// The files that merging has found to be in Spark's legacy calendar, and does not open again.
    pub legacy_files: Mutex<BTreeSet<String>>,
    buckets: Buckets,
}

impl Store {
    /// Connects to nothing yet. Without an `environment`, the credentials are those of the process.
    pub fn open(location: &Location, environment: Option<&S3Environment>) -> Result<Arc<Store>> {
        let name = location.path.clone();
        let buckets = Buckets::new(&location.s3, environment, TABLE_LIMITS);
        let unusable = || OperatorError::user(TABLE, format!("cannot use the path '{name}'"));
        let (root, objects): (_, Arc<dyn ObjectStore>) = if weir_s3::address::is_bucket(&name) {
            bucket(&name, &buckets).map_err(|error| unusable().because(error))?
        } else {
            let path = std::path::absolute(&name).map_err(|error| unusable().because(error))?;
            let root = Url::from_directory_path(job_files::resolved(&path)).map_err(|()| unusable())?;
            (root, Arc::new(LocalFileSystem::new()))
        };
        // The kernel decodes the names in a listing once too often, and would read the log of another table.
        let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
        if root.path().split("%25").skip(1).any(is_escape) {
            let reason = "it has a '%' before two hexadecimal digits: choose a path without that";
            return Err(unusable().because(reason.to_owned()));
        }
        let engine = DefaultEngineBuilder::new(Arc::clone(&objects)).with_buffer_size(LOG_FILES_AT_ONCE);
        let engine = engine.with_task_executor(Arc::clone(&EXECUTOR)).build();
        let engine = ConfinedEngine::new(engine, (&name, &root));
        let store = Store {
            name,
            root,
            objects,
            engine,
            zone: location.zone,
            legacy_files: Mutex::default(),
            buckets,
        };
        store.locate(LOG)?;
        Ok(Arc::new(store))
    }

    /// The error of a call that may work another time. Answers of a store may repeat secrets.
    pub fn failed(&self, what: &str, cause: &(dyn Error + 'static)) -> OperatorError {
        let cause = self.buckets.report(cause);
        OperatorError::external(IO, format!("cannot {what} of the Delta table '{}'", self.name))
            .because(cause)
    }

    /// The error of a file that the log names, and that cannot be read. No other try brings it back if it is
    /// gone.
    pub fn unread(&self, path: &str, cause: &(dyn Error + 'static)) -> OperatorError {
        if !matches!(self.size(path), Ok(None)) {
            return self.failed(&format!("read '{path}'"), cause);
        }
        let message = format!(
            "'{path}' is gone from the Delta table '{}': restore it from a backup, or start a new job if \
             only an old version has it",
            self.name
        );
        OperatorError::external(VERSION_LOST, message).permanent()
    }

    /// The error of a table that does not suit the job. `reason` continues a sentence about the table.
    pub fn refused(&self, reason: impl std::fmt::Display) -> OperatorError {
        OperatorError::user(TABLE, format!("the Delta table '{}' {reason}", self.name))
    }

    /// Finds a file that the log names. Whoever can write the table can name any file there.
    ///
    /// **Errors**: `file-not-allowed` if it is in another store, or is no file for jobs.
    pub fn locate(&self, path: &str) -> Result<ObjectPath> {
        locate((&self.name, &self.root), path)
    }

    /// The file that the log names so.
    ///
    /// **Errors**: as [`Store::locate`].
    pub fn file(&self, path: &str) -> Result<JobFile> {
        self.located(self.locate(path)?)
    }

    fn located(&self, object: ObjectPath) -> Result<JobFile> {
        if self.is_local() {
            return Ok(JobFile::already_allowed(&format!("/{object}")));
        }
        self.buckets.object(&self.name, object).map_err(|error| self.failed("reach the bucket", &error))
    }

    fn is_local(&self) -> bool {
        self.root.scheme() == "file"
    }

    /// Whether the table's directory is known not to exist. The kernel takes that for an error.
    pub fn is_absent(&self) -> bool {
        self.is_local() && self.root.to_file_path().is_ok_and(|path| matches!(path.try_exists(), Ok(false)))
    }

    /// Reads a whole file; `None` if there is none.
    pub fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.checked("read", path, if_found(wait(self.file(path)?.read(u64::MAX))))
    }

    /// The size of a file in bytes; `None` if there is none.
    pub fn size(&self, path: &str) -> Result<Option<u64>> {
        self.checked("read", path, if_found(wait(self.file(path)?.size())))
    }

    /// See [`JobFile::write`].
    pub fn write(&self, path: &str, bytes: impl Into<Bytes>) -> Result<()> {
        self.checked("write", path, wait(self.file(path)?.write(bytes.into())))
    }

    /// See [`JobFile::create`]. After an error, the file may exist too.
    pub fn create(&self, path: &str, bytes: Vec<u8>) -> Result<bool> {
        self.checked("write", path, wait(self.file(path)?.create(bytes.into())))
    }

    /// See [`JobFile::sync`].
    pub fn sync(&self, path: &str) -> Result<()> {
        self.checked("write", path, wait(self.file(path)?.sync()))
    }

    fn checked<T>(&self, verb: &str, path: &str, outcome: Result<T, FileError>) -> Result<T> {
        outcome.map_err(|error| self.failed(&format!("{verb} '{path}'"), &error))
    }

    /// Checks that the store can be written, and lets only one of two writers create a file.
    pub fn check_conditional_writes(&self) -> Result<()> {
        if !self.is_local() && self.create(PROBE, Vec::new())? && self.create(PROBE, Vec::new())? {
            let reason = "is in a store that ignores If-None-Match, so commits would overwrite each other: \
                          use a store with conditional writes";
            return Err(self.refused(reason));
        }
        Ok(())
    }

    /// The files below a directory of the table for which `is_wanted` holds, in no order.
    pub fn list(
        &self,
        directory: &str,
        is_wanted: impl Fn(&ObjectMeta) -> bool + Send + 'static,
    ) -> Result<Vec<ObjectMeta>> {
        let (objects, prefix) = (Arc::clone(&self.objects), self.locate(directory)?);
        let listed = wait(async move {
            objects
                .list(Some(&prefix))
                .try_filter(move |file| future::ready(is_wanted(file)))
                .try_collect()
                .await
        });
        listed.map_err(|error| self.failed("list the files", &error))
    }

    /// Deletes a file, if it is there.
    pub fn delete(&self, object: ObjectPath) -> Result<()> {
        wait(self.located(object)?.delete()).map_err(|error| self.failed("delete a file", &error))
    }
}

/// See [`Store::locate`]. A table is given by its name and its root.
pub fn locate((name, root): (&str, &Url), path: &str) -> Result<ObjectPath> {
    let forbidden = |reason: String| {
        // The query of a URL may be a signature.
        let path = path.split('?').next().unwrap_or_default();
        let message = format!("the Delta table '{name}' names the file '{path}': {reason}");
        OperatorError::user("file-not-allowed", message)
    };
    let url = root.join(path).map_err(|error| forbidden(error.to_string()))?;
    let cloud = Cloud::of_scheme(url.scheme());
    let is_other_container = cloud == Some(Cloud::Azure) && url.username() != root.username();
    let scheme = cloud.map_or(url.scheme(), |cloud| cloud.scheme());
    if scheme != root.scheme() || url.host() != root.host() || is_other_container {
        return Err(forbidden("it is in another store than the table".to_owned()));
    }
    let object = ObjectPath::from_url_path(url.path()).map_err(|error| forbidden(error.to_string()))?;
    if root.scheme() == "file" {
        JobFile::on_disk(&format!("/{object}")).map_err(forbidden)?;
    }
    Ok(object)
}

fn bucket(path: &str, buckets: &Buckets) -> Result<(Url, Arc<dyn ObjectStore>), S3Error> {
    let bucket = weir_s3::address::root(path)?;
    let prefix = weir_s3::address::split(path)?.1;
    let mut root =
        Url::parse(&format!("{bucket}/")).map_err(|error| S3Error::new(path, error.to_string()))?;
    if let Ok(mut segments) = root.path_segments_mut() {
        segments.pop_if_empty().extend(prefix.split('/').filter(|part| !part.is_empty())).push("");
    }
    Ok((root, buckets.client(path)?))
}
