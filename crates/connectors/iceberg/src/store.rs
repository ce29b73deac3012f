//! How the paths of a table name files, and its errors about them.
//!
//! The catalog and the manifests name files by whole paths, and whoever can write the table can name any file
//! there. So each path is checked as if the job had named it. Paths look like URLs, but have no escapes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use weir_connector_kit::secret;
use weir_core::address::Reach;
use weir_file_store::{Buckets, FileError, JobFile, TABLE_LIMITS, if_found};
use weir_operator_api::{OperatorError, Result};
use weir_s3::S3Environment;
use weir_s3::address::{canonical, is_s3};

use crate::catalog::Table;
use crate::error::{IO, TableName, blocking};
use crate::settings::BucketAccess;

/// Manifests and their lists are read whole. Those of other engines have 8 MiB, unless a table asks for more.
const WHOLE_BYTES_MAX: u64 = 128 << 20;

/// The files of a table. A clone is cheap, and shares its connections.
#[derive(Clone)]
pub struct Store {
    pub name: Arc<TableName>,
    is_in_s3: bool,
    buckets: Buckets,
}

/// Has no other credentials: the session token of the process must not go with a job's key.
fn with_key((id, key): &(String, String), base: Option<&S3Environment>) -> Result<S3Environment, String> {
    let base = base.cloned().unwrap_or_else(S3Environment::of_process);
    let kept = ["AWS_REGION", "AWS_DEFAULT_REGION", Reach::Private.variable()];
    let kept = kept.into_iter().filter_map(|name| Some((name, base.get(name)?.to_owned())));
    let own = [("AWS_ACCESS_KEY_ID", secret::look_up(id)?), ("AWS_SECRET_ACCESS_KEY", secret::look_up(key)?)];
    if own.iter().any(|(_, value)| value.is_empty()) {
        return Err("its id or its secret is empty".to_owned());
    }
    Ok(S3Environment::of(kept.chain(own).map(|(name, value)| (name.to_owned(), value))))
}

impl Store {
    /// Checks that jobs may use the table's location. Without an `environment`, the credentials are those of
    /// the process. The table's own key wins over both.
    pub async fn open(
        table: &Table,
        s3: &BucketAccess,
        environment: Option<&S3Environment>,
    ) -> Result<Store> {
        let own = s3.key.as_ref().map(|key| with_key(key, environment)).transpose();
        let own = own.map_err(|why| table.name.refused(format!("has an unreadable key for S3: {why}")))?;
        let store = Store {
            name: Arc::new(table.name.clone()),
            is_in_s3: is_s3(&canonical(table.metadata.location().to_owned())),
            buckets: Buckets::new(&s3.options, own.as_ref().or(environment), TABLE_LIMITS),
        };
        store.file(&table.path("metadata", "")).await?;
        Ok(store)
    }

    /// The size of a file in bytes; `None` if there is none.
    pub async fn size(&self, path: &str) -> Result<Option<u64>> {
        self.checked("reach", path, if_found(self.file(path).await?.size().await))
    }

    /// Parts of a file; `None` if there is no such file.
    pub async fn read_ranges(&self, path: &str, ranges: &[Range<u64>]) -> Result<Option<Vec<Bytes>>> {
        self.checked("reach", path, if_found(self.file(path).await?.read_ranges(ranges.to_vec()).await))
    }

    /// A whole file; `None` if there is none.
    pub async fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.checked("reach", path, if_found(self.file(path).await?.read(WHOLE_BYTES_MAX).await))
    }

    /// Writes a file whose name is unique, durably.
    pub async fn write(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.checked("write", path, self.file(path).await?.write(bytes).await)
    }

    /// Deletes a file, if it is there.
    pub async fn delete(&self, path: &str) -> Result<()> {
        self.checked("reach", path, self.file(path).await?.delete().await)
    }

    fn checked<T>(&self, verb: &str, path: &str, outcome: Result<T, FileError>) -> Result<T> {
        outcome.map_err(|cause| {
            let failed = OperatorError::external(IO, format!("cannot {verb} '{path}' of {}", self.name));
            match cause {
                FileError::TooLarge(_) => {
                    failed.because("it is larger than 128 MiB: have another engine rewrite the manifests")
                }
                cause => failed.because(cause),
            }
        })
    }

    async fn file(&self, path: &str) -> Result<JobFile> {
        let (store, path) = (self.clone(), canonical(path.to_owned()));
        blocking(move || if is_s3(&path) { store.in_bucket(&path) } else { store.on_disk(&path) }).await
    }

    fn on_disk(&self, path: &str) -> Result<JobFile> {
        let file = path.strip_prefix("file://").or(path.strip_prefix("file:")).unwrap_or(path);
        if !file.starts_with('/') {
            let reason = format!("has the path '{path}': Weir reaches only absolute paths, file: and s3://");
            return Err(self.name.refused(reason));
        }
        let forbidden = |reason: String| {
            OperatorError::user(
                "file-not-allowed",
                format!("{} names the file '{path}': {reason}", self.name),
            )
        };
        if self.is_in_s3 {
            return Err(forbidden("a table in S3 cannot have files on the workers".to_owned()));
        }
        JobFile::on_disk(file).map_err(forbidden)
    }

    fn in_bucket(&self, path: &str) -> Result<JobFile> {
        let unusable = |cause| self.name.refused(format!("has the unusable path '{path}'")).because(cause);
        self.buckets.file(path).map_err(unusable)
    }
}
