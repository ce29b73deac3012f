//! How the paths of a table name files, and its errors about them.
//!
//! The catalog and the manifests name files by whole paths, and whoever can write the table can name any file
//! there. So each path is checked as if the job had named it. Paths look like URLs, but have no escapes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::secret;
use weir_core::address::Reach;
use weir_file_store::{Buckets, FileError, JobFile, Listing, TABLE_LIMITS, if_found};
use weir_s3::S3Environment;
use weir_s3::address::{canonical, is_bucket, is_s3};

use crate::access::{BucketAccess, Vending};
use crate::catalog::Table;
use crate::error::{IO, TableName, blocking};
use crate::file_directories::TriedDirectories;
use crate::vended::{Key, VendedKeys};

/// Manifests and their lists are read whole. Those of other engines have 8 MiB, unless a table asks for more.
const WHOLE_BYTES_MAX: u64 = 128 << 20;

/// The files of a table. A clone is cheap, and shares its connections.
#[derive(Clone)]
pub struct Store {
    pub name: Arc<TableName>,
    pub tried: TriedDirectories,
    is_in_bucket: bool,
    buckets: Buckets,
    vended: Option<Arc<VendedKeys>>,
    /// Whether those keys have taken over from the process; `None` if the job has asked for them.
    has_fallen_back: Option<Arc<AtomicBool>>,
}

/// Has this id, secret and session token, and no other credentials for S3; `None` if the key is empty.
pub fn with_key(key: [&str; 3], base: &S3Environment) -> Option<S3Environment> {
    let region = base.region();
    let kept = [Reach::Private.variable()].into_iter().chain(weir_s3::clouds::variables());
    let kept = kept.filter_map(|name| Some((name, base.get(name)?)));
    let kept = kept.chain(region.as_deref().map(|region| ("AWS_REGION", region)));
    let own = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].into_iter().zip(key);
    let all = kept.chain(own).map(|(name, value)| (name.to_owned(), value.to_owned()));
    (!key[..2].contains(&"")).then(|| S3Environment::of(all))
}

/// The absolute path on a disk that a table spells so.
pub fn local_path(path: &str) -> Option<&str> {
    let file = path.strip_prefix("file://").or(path.strip_prefix("file:")).unwrap_or(path);
    file.starts_with('/').then_some(file)
}

/// The last part of a path.
pub fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

impl Store {
    /// Checks that jobs may use the table's location. The credentials are the table's own key, else those
    /// that the job asks the catalog for, else the `environment`, else those of the process.
    pub async fn open(
        table: &Table,
        s3: &BucketAccess,
        environment: Option<&S3Environment>,
    ) -> Result<Store> {
        let mut store = Store::at(table.metadata.location(), &table.name, s3, environment)?;
        if let Some(grant) = table.grant.as_ref().filter(|_| s3.vending != Vending::Ignored) {
            let job = (s3.options.clone(), environment.cloned().unwrap_or_else(S3Environment::of_process));
            store.vended = VendedKeys::new(grant, &table.name, job).map(Arc::new);
            store.has_fallen_back = (store.vended.is_some() && s3.vending == Vending::Unasked)
                .then(|| Arc::clone(&grant.catalog.has_fallen_back));
        }
        store.check_path(&table.path("metadata", "")).await?;
        Ok(store)
    }

    /// Checks that jobs may use a path. It sends no request to a bucket.
    async fn check_path(&self, path: &str) -> Result<()> {
        self.checked("reach", path, self.call(path, |_| std::future::ready(Ok(()))).await?)
    }

    /// The files at a location, without the help of a catalog.
    pub fn at(
        location: &str,
        name: &TableName,
        s3: &BucketAccess,
        environment: Option<&S3Environment>,
    ) -> Result<Store> {
        let mut environment = environment.cloned().unwrap_or_else(S3Environment::of_process);
        if let Some((id, key)) = &s3.key {
            let unread = |why: String| name.refused(format!("has an unreadable key for S3: {why}"));
            let (id, key) = (secret::look_up(id).map_err(unread)?, secret::look_up(key).map_err(unread)?);
            let own = with_key([&id, &key, ""], &environment);
            environment = own.ok_or_else(|| unread("its id or its secret is empty".to_owned()))?;
        }
        let buckets = Buckets::new(&s3.options, Some(&environment), TABLE_LIMITS);
        Ok(Store {
            name: Arc::new(name.clone()),
            tried: TriedDirectories::default(),
            is_in_bucket: is_bucket(location),
            buckets,
            vended: None,
            has_fallen_back: None,
        })
    }

    /// The same files, with errors that name another table.
    pub fn named(&self, name: &TableName) -> Store {
        Store { name: Arc::new(name.clone()), ..self.clone() }
    }

    /// The size of a file in bytes; `None` if there is none.
    pub async fn size(&self, path: &str) -> Result<Option<u64>> {
        self.checked("reach", path, if_found(self.call(path, JobFile::size).await?))
    }

    /// Parts of a file; `None` if there is no such file.
    pub async fn read_ranges(&self, path: &str, ranges: &[Range<u64>]) -> Result<Option<Vec<Bytes>>> {
        self.checked("reach", path, if_found(self.call(path, |of| of.read_ranges(ranges.to_vec())).await?))
    }

    /// A whole file; `None` if there is none.
    pub async fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.checked("reach", path, if_found(self.call(path, |file| file.read(WHOLE_BYTES_MAX)).await?))
    }

    /// Writes a file whose name is unique, durably.
    pub async fn write(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.checked("write", path, self.call(path, |file| file.write(bytes.clone())).await?)
    }

    /// See [`JobFile::create`].
    pub async fn create(&self, path: &str, bytes: Bytes) -> Result<bool> {
        self.checked("write", path, self.call(path, |file| file.create(bytes.clone())).await?)
    }

    /// See [`JobFile::replace`].
    pub async fn replace(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.checked("write", path, self.call(path, |file| file.replace(bytes.clone())).await?)
    }

    /// See [`JobFile::sync`].
    pub async fn sync(&self, path: &str) -> Result<()> {
        self.checked("write", path, self.call(path, JobFile::sync).await?)
    }

    /// See [`JobFile::list`].
    pub async fn list(&self, directory: &str) -> Result<Listing> {
        self.checked("list", directory, self.call(directory, JobFile::list).await?)
    }

    /// See [`JobFile::files_before`].
    pub async fn files_before(&self, directory: &str, end: &str) -> Result<Vec<String>> {
        self.checked("list", directory, self.call(directory, |file| file.files_before(end)).await?)
    }

    /// Deletes a file, if it is there. A table bucket deletes unreferenced files by itself.
    pub async fn delete(&self, path: &str) -> Result<()> {
        if crate::aws::is_in_table_bucket(path) {
            return Ok(());
        }
        self.checked("reach", path, self.call(path, JobFile::delete).await?)
    }

    /// See [`JobFile::delete_if_empty`].
    pub async fn delete_if_empty(&self, directory: &str) -> Result<()> {
        self.checked("reach", directory, self.call(directory, JobFile::delete_if_empty).await?)
    }

    /// A key that the job has not asked for signs only after the credentials of the process have failed.
    async fn call<T, F>(&self, path: &str, call: impl Fn(JobFile) -> F) -> Result<Result<T, FileError>>
    where
        F: Future<Output = Result<T, FileError>>,
    {
        let Some(has_fallen_back) = self.has_fallen_back.as_ref().filter(|_| is_s3(path)) else {
            return self.call_renewing(path, &call).await;
        };
        let own = Store { vended: None, ..self.clone() };
        let prefers_own = !has_fallen_back.load(Relaxed);
        let (preferred, other) = if prefers_own { (&own, self) } else { (self, &own) };
        let has_failed = |outcome: &Result<_>| matches!(outcome, Err(_) | Ok(Err(FileError::Failed(_))));
        let first = preferred.call_renewing(path, &call).await;
        if has_failed(&first) {
            let second = other.call_renewing(path, &call).await;
            if !has_failed(&second) {
                has_fallen_back.store(prefers_own, Relaxed);
                return second;
            }
        }
        first
    }

    /// Stores refuse an expired key in many ways, so any failure is repeated if the catalog has a new one.
    async fn call_renewing<T, F>(
        &self,
        path: &str,
        call: impl Fn(JobFile) -> F,
    ) -> Result<Result<T, FileError>>
    where
        F: Future<Output = Result<T, FileError>>,
    {
        let (file, key) = self.file(path, None).await?;
        let outcome = call(file).await;
        if let Some(failed) = key.filter(|_| matches!(outcome, Err(FileError::Failed(_))))
            && let (file, Some(new)) = self.file(path, Some(&failed)).await?
            && new.secrets != failed.secrets
        {
            return Ok(call(file).await);
        }
        Ok(outcome)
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

    async fn file(&self, path: &str, failed: Option<&Key>) -> Result<(JobFile, Option<Key>)> {
        let (mut store, path, mut key) = (self.clone(), canonical(path.to_owned()), None);
        if let Some(vended) = self.vended.as_ref().filter(|_| is_s3(&path)) {
            key = vended.of(&path, failed).await?;
            store.buckets = key.as_ref().map_or(store.buckets, |key| key.buckets.clone());
        }
        let find = move || if is_bucket(&path) { store.in_bucket(&path) } else { store.on_disk(&path) };
        Ok((blocking(find).await?, key))
    }

    fn on_disk(&self, path: &str) -> Result<JobFile> {
        let Some(file) = local_path(path) else {
            let reached = "absolute paths, file:, s3://, gs:// and abfss://";
            let reason = format!("has the path '{path}': Weir reaches only {reached}");
            return Err(self.name.refused(reason));
        };
        let forbidden = |reason: String| {
            OperatorError::user(
                "file-not-allowed",
                format!("{} names the file '{path}': {reason}", self.name),
            )
        };
        if self.is_in_bucket {
            return Err(forbidden("a table in a bucket cannot have files on the workers".to_owned()));
        }
        JobFile::on_disk(file).map_err(forbidden)
    }

    fn in_bucket(&self, path: &str) -> Result<JobFile> {
        let unusable = |cause| self.name.refused(format!("has the unusable path '{path}'")).because(cause);
        self.buckets.file(path).map_err(unusable)
    }
}
