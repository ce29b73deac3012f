//! Output files as objects of a bucket. Everything here blocks its thread, which must belong to a runtime
//! that drives the network. What follows is about S3; `staging.rs` has what stands for an upload elsewhere.
//!
//! A part of a directory is a multipart upload under its visible name. Readers do not see it until it is
//! completed. Another process can do that later: it needs only the id of the upload and the tags of its
//! pieces. Completing is atomic. When the answer is lost, looking for the object tells the outcome, because
//! nobody else writes an object of that name. Parts of a single file have to be read again. So they are
//! objects with hidden names, and what is read is compared with its hash.
//!
//! Pins and sweeps must find the open uploads of a directory, but MinIO lists only those of an exact key. On
//! such a store each upload gets a *marker*, the empty object `.<name>.upload`, which says what to ask for.
//! It is written after the upload has begun and before its first piece. So a marker without an upload is
//! stale, and an upload without a marker is empty. The marker of a partition's upload is in the directory of
//! the sink too, and contains the path from there.

mod staging;
mod upload;

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use object_store::aws::AmazonS3;
use object_store::list::PaginatedListOptions;
use object_store::multipart::PartId;
use object_store::path::Path as Key;
use object_store::{
    Error, GetOptions, GetRange, ObjectMeta, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_core::Clock;
use weir_core::error::{chain, report};
use weir_s3::{
    BACKOFF, BucketClient, BucketStore, OpenUploadLister, RequestLimits, S3Environment, S3Error, S3Options,
};
use xxhash_rust::xxh3::xxh3_64;

pub use self::staging::{STAGING, STAGING_BYTES_MAX};
pub use self::upload::ObjectUpload;
use crate::join::part_lost;
use crate::names::{depth_of, file_of_part, home_of, is_visible_part};
use crate::part::sink_io;
use crate::pins::{encode, read_names};
use crate::settings::format_of_name;
use crate::storage::{HiddenFile, OutputStorage};

/// Limits of requests. The client retries until the deadline. Then the sink fails, and its job restarts from
/// the last checkpoint.
pub const LIMITS: RequestLimits = RequestLimits {
    call_deadline: Duration::from_secs(120),
    request_timeout: Duration::from_secs(30),
    connect_timeout: Duration::from_secs(5),
    requests_in_flight_max: 8,
};
/// Least bytes of a piece of an upload. Stores require 5 MiB in all but the last piece, and some (Cloudflare
/// R2) that these have one size.
const PIECE_BYTES: usize = 8 * 1024 * 1024;
/// Pieces that an upload is planned with. Stores take 10,000; the rest is for a size that was only estimated.
const PIECES_PLANNED: u64 = 8000;
/// Most bytes of an upload whose size is not known when it begins.
pub const UNSIZED_BYTES_MAX: u64 = PIECE_BYTES as u64 * PIECES_PLANNED;
/// Ending of the marker of an open upload.
const MARKER: &str = ".upload";
/// Names in one page of a listing that is read only up to the last hidden name.
const HIDDEN_PAGE_NAMES: usize = 250;
/// Tries of requests that the client does not retry by itself, or must not retry without checking.
const TRIES: u32 = 5;
/// Most names in a listing. More means a wrong directory.
const NAMES_MAX: usize = 1_000_000;

/// Most bytes of a pin: the names of hidden parts.
const NOTE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Bytes that are allocated for an object before any of it has arrived.
const BUFFER_BYTES: u64 = 8 * 1024 * 1024;

/// How buckets are reached.
#[derive(Clone, Debug, PartialEq)]
pub struct BucketAccess {
    /// Address and options.
    pub options: S3Options,
    /// Credentials.
    pub environment: S3Environment,
    /// Limits of requests.
    pub limits: RequestLimits,
}

impl BucketAccess {
    /// The same for work that a user waits for: with all tries it gives up on a store that is away
    /// within a minute.
    pub fn impatient(mut self) -> Self {
        self.limits.call_deadline = self.limits.call_deadline.min(Duration::from_secs(4));
        self.limits.request_timeout = self.limits.request_timeout.min(Duration::from_secs(10));
        self
    }

    /// Checks what the name of the endpoint resolves to. The client checks only numbers.
    ///
    /// **Errors**: an address that jobs may not reach.
    pub fn check_host(&self, url: &str) -> Result<(), S3Error> {
        weir_file_store::check_endpoint(url, (&self.options, &self.environment))
    }
}

/// Why a request has failed, without the secrets that some answers repeat.
#[derive(Debug)]
pub(crate) struct RequestFailure {
    text: String,
    /// Whether the store would answer the same again.
    pub(crate) is_refusal: bool,
}

impl RequestFailure {
    /// The failed request that has caused an error.
    pub(crate) fn of(error: &OperatorError) -> Option<&RequestFailure> {
        error.source.as_ref()?.downcast_ref()
    }
}

impl fmt::Display for RequestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for RequestFailure {}

/// A bucket; cheap to clone.
#[derive(Clone, Debug)]
pub struct Bucket {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// Such as `s3://bucket`.
    root: String,
    client: BucketClient,
    /// Only in S3.
    uploads: Option<OpenUploadLister>,
    /// Known after the first upload has begun.
    needs_markers: OnceLock<bool>,
    environment: S3Environment,
    clock: SystemClock,
}

/// A hidden object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HiddenObject {
    /// Its name in its directory.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

/// An upload that has all its pieces and can be completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedUpload {
    /// Its id in the store.
    pub id: String,
    /// The tags of its pieces, in order.
    pub tags: Vec<String>,
    /// Size of the object.
    pub bytes: u64,
}

/// The error for an address or option that cannot be used.
pub fn unusable(error: &S3Error) -> OperatorError {
    OperatorError::user("sink-io", error.to_string())
}

impl Bucket {
    /// The bucket of an address like `s3://bucket/some/directory`.
    ///
    /// **Errors**: `sink-io` of the user when address, options or credentials cannot be used.
    pub fn open(url: &str, access: &BucketAccess) -> Result<Bucket> {
        Bucket::connect(url, access).map_err(|error| unusable(&error))
    }

    /// As [`Bucket::open`], for those with other codes of errors.
    pub(crate) fn connect(url: &str, access: &BucketAccess) -> Result<Bucket, S3Error> {
        let BucketAccess { options, environment, limits } = access;
        let (bucket, _) = weir_s3::address::split(url)?;
        let client = weir_s3::connect(url, (options, environment), limits)?;
        let lister = |s3| OpenUploadLister::new(s3, bucket, (options, environment), limits);
        let inner = Inner {
            root: weir_s3::address::root(url)?,
            uploads: client.s3.clone().map(lister).transpose()?,
            client,
            needs_markers: OnceLock::new(),
            environment: environment.clone(),
            clock: SystemClock::default(),
        };
        Ok(Bucket { inner: Arc::new(inner) })
    }

    /// Such as `s3://bucket`.
    pub fn root(&self) -> &str {
        &self.inner.root
    }

    /// The error of a request.
    fn failed(&self, verb: &str, path: &Path, error: &(dyn std::error::Error + 'static)) -> OperatorError {
        sink_io(verb, path, self.cause(error))
    }

    /// Why a request has failed.
    pub(crate) fn cause(&self, error: &(dyn std::error::Error + 'static)) -> RequestFailure {
        let text = self.inner.environment.without_secrets(&report(error));
        RequestFailure { text, is_refusal: is_refusal(error) }
    }

    /// The client.
    pub(crate) fn store(&self) -> &dyn BucketStore {
        self.inner.client.store.as_ref()
    }

    /// The same, if the bucket is in S3.
    pub(crate) fn s3(&self) -> Option<&AmazonS3> {
        self.inner.client.s3.as_deref()
    }

    fn key(&self, path: &Path) -> Result<Key> {
        let text = self.key_text(path)?;
        Key::parse(text).map_err(|error| {
            OperatorError::user("sink-io", format!("cannot use the path '{}'", path.display())).because(error)
        })
    }

    fn key_text<'a>(&self, path: &'a Path) -> Result<&'a str> {
        let below = path.to_str().and_then(|text| text.strip_prefix(self.inner.root.as_str()));
        let below = below.filter(|below| below.is_empty() || below.starts_with('/'));
        let wrong = || OperatorError::internal(format!("'{}' is not in {}", path.display(), self.inner.root));
        Ok(below.ok_or_else(wrong)?.trim_matches('/'))
    }

    /// Prefix of the keys in a directory: empty, or with a slash at its end.
    fn prefix(&self, directory: &Path) -> Result<String> {
        let text = self.key_text(directory)?;
        Ok(if text.is_empty() { String::new() } else { format!("{text}/") })
    }

    /// Retries a request, unless the error is permanent.
    pub(crate) fn repeated<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut round = 1;
        loop {
            match wait(request()) {
                Err(error) if round < TRIES && !is_permanent(&error) => self.pause(round),
                outcome => return outcome,
            }
            round += 1;
        }
    }

    fn pause(&self, round: u32) {
        wait(self.inner.clock.sleep(BACKOFF.longest(round)));
    }

    /// Checks that the bucket can be used, so that a job with a wrong address or key ends at once.
    ///
    /// **Errors**: `sink-io`.
    pub fn check(&self, directory: &Path) -> Result<()> {
        let prefix = self.prefix(directory)?;
        let ask = || self.store().list_paginated(Some(&prefix), one_page(None));
        self.repeated(ask).map(drop).map_err(|error| self.failed("use", directory, &error))
    }

    /// Whether readers see an object directly in a directory.
    ///
    /// **Errors**: `sink-io`.
    pub fn has_visible_object(&self, directory: &Path) -> Result<bool> {
        let prefix = self.prefix(directory)?;
        let is_visible = |object: &ObjectMeta| {
            let name = object.location.as_ref().strip_prefix(&prefix).unwrap_or_default();
            object.size > 0 && !name.starts_with(['.', '_'])
        };
        let mut token = None;
        loop {
            let ask = || self.store().list_paginated(Some(&prefix), one_page(token.clone()));
            let page = self.repeated(ask).map_err(|error| self.failed("list", directory, &error))?;
            let is_found = page.result.objects.iter().any(is_visible);
            if is_found || page.page_token.is_none() {
                return Ok(is_found);
            }
            token = page.page_token;
        }
    }

    /// Starts an upload of about `bytes`, or of at most [`UNSIZED_BYTES_MAX`].
    ///
    /// **Errors**: `sink-io`.
    pub fn begin(&self, path: &Path, bytes: Option<u64>) -> Result<ObjectUpload> {
        if self.s3().is_none() {
            return self.begin_staged(path, bytes);
        }
        let mut upload = ObjectUpload::new(self, path, self.key(path)?, bytes);
        let id = upload.begun()?;
        // The first error is the one to report.
        upload.is_marked = self.mark(path).inspect_err(|_| drop(self.abort(path, &id)))?;
        Ok(upload)
    }

    /// Completes an upload: readers see the whole object from then on. Repeating it changes nothing.
    ///
    /// **Errors**: `sink-part-lost` when neither the upload nor the object exists; `sink-io`.
    pub fn complete(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        if self.s3().is_none() {
            return self.complete_staged(path, upload);
        }
        let key = self.key(path)?;
        let mut round = 1;
        loop {
            let tags = upload.tags.iter().map(|tag| PartId { content_id: tag.clone() }).collect();
            let answer = wait(self.store().complete_multipart(&key, &upload.id, tags));
            let Err(error) = answer else { return Ok(()) };
            // Whatever the store answered: only this upload can have made an object of this name.
            match self.size(path) {
                Ok(Some(bytes)) if bytes == upload.bytes => return Ok(()),
                Ok(Some(bytes)) => {
                    let message =
                        format!("'{}' has {bytes} bytes, and {} were written", path.display(), upload.bytes);
                    return Err(OperatorError::external("sink-part-lost", message)
                        .permanent()
                        .because(error));
                }
                Ok(None) if is_gone(&error) => return Err(part_lost(path, error)),
                _ if round == TRIES => return Err(self.failed("publish", path, &error)),
                _ => self.pause(round),
            }
            round += 1;
        }
    }

    /// As [`Bucket::complete`], for a name that others write too. An unclear answer is an error.
    ///
    /// **Errors**: `sink-io`.
    pub fn complete_new(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        let key = self.key(path)?;
        let tags = || upload.tags.iter().map(|tag| PartId { content_id: tag.clone() }).collect();
        let completed = self.repeated(|| self.store().complete_multipart(&key, &upload.id, tags()));
        completed.map(drop).map_err(|error| self.failed("publish", path, &error))
    }

    /// Size of an object; `None` when it does not exist.
    ///
    /// **Errors**: `sink-io`.
    pub fn size(&self, path: &Path) -> Result<Option<u64>> {
        Ok(self.version(path)?.map(|(bytes, _)| bytes))
    }

    /// As [`Bucket::size`], with what tells the object from an earlier one of its name.
    pub(crate) fn version(&self, path: &Path) -> Result<Option<(u64, String)>> {
        let key = self.key(path)?;
        match self.head(&key) {
            Ok(ObjectMeta { size, e_tag, last_modified, .. }) => {
                Ok(Some((size, format!("{} {}", last_modified.timestamp(), e_tag.unwrap_or_default()))))
            }
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("look at", path, &error)),
        }
    }

    /// What the store says about an object. The answer to HEAD has no body, so only that to GET tells whether
    /// a refusal will pass.
    pub(crate) fn head(&self, key: &Key) -> Result<ObjectMeta, Error> {
        match self.repeated(|| self.store().head(key)) {
            missing @ Err(Error::NotFound { .. }) => missing,
            Err(error) if is_refusal(&error) => wait(self.store().get(key)).map(|answer| answer.meta),
            outcome => outcome,
        }
    }

    /// Reads an object and checks its size and hash.
    ///
    /// **Errors**: `sink-part-lost` when it is gone, or has other bytes at every try; `sink-io`.
    pub fn read(&self, path: &Path, bytes: u64, hash: u64) -> Result<Bytes> {
        let key = self.key(path)?;
        for round in 1..=TRIES {
            match self.repeated(|| self.get(&key, bytes)) {
                Ok(read) if read.len() as u64 == bytes && xxh3_64(&read) == hash => return Ok(read),
                Ok(_) => self.pause(round),
                Err(error @ Error::NotFound { .. }) => return Err(part_lost(path, error)),
                Err(error) => return Err(self.failed("read", path, &error)),
            }
        }
        let message = format!("'{}' does not hold the {bytes} bytes that were written", path.display());
        Err(OperatorError::external("sink-part-lost", message))
    }

    async fn get(&self, key: &Key, bytes: u64) -> Result<Bytes, Error> {
        let mut chunks = self.store().get_opts(key, GetOptions::default()).await?.into_stream();
        let mut read = BytesMut::with_capacity(bytes.min(BUFFER_BYTES) as usize);
        while let Some(chunk) = chunks.try_next().await? {
            read.extend_from_slice(&chunk);
            if read.len() as u64 > bytes {
                break;
            }
        }
        Ok(read.freeze())
    }

    /// Copies an object of any size, piece by piece.
    ///
    /// **Errors**: `sink-io`, also when the object is removed or replaced meanwhile.
    pub fn copy_to(&self, path: &Path, to: &mut impl io::Write) -> Result<()> {
        let key = self.key(path)?;
        let size = self.size(path)?.ok_or_else(|| sink_io("read", path, "it was removed: try again"))?;
        let mut first_tag = None;
        for start in (0..size).step_by(PIECE_BYTES) {
            let range = start..size.min(start + PIECE_BYTES as u64);
            let read = self.repeated(|| self.get_piece(&key, GetRange::Bounded(range.clone())));
            let (object, piece) = read.map_err(|error| self.failed("read", path, &error))?;
            if object.size != size || *first_tag.get_or_insert_with(|| object.e_tag.clone()) != object.e_tag {
                return Err(sink_io("read", path, "it was replaced meanwhile: try again"));
            }
            to.write_all(&piece).map_err(|error| sink_io("copy", path, error))?;
        }
        Ok(())
    }

    async fn get_piece(&self, key: &Key, range: GetRange) -> Result<(ObjectMeta, Bytes), Error> {
        let options = GetOptions { range: Some(range), ..GetOptions::default() };
        let answer = self.store().get_opts(key, options).await?;
        let object = answer.meta.clone();
        Ok((object, answer.bytes().await?))
    }

    /// Reads a small object, if it exists. It is not checked.
    ///
    /// **Errors**: `sink-io`.
    pub fn read_note(&self, path: &Path) -> Result<Option<Vec<u8>>> {
        let key = self.key(path)?;
        match self.repeated(|| self.get(&key, NOTE_BYTES_MAX)) {
            Ok(read) => Ok(Some(read.to_vec())),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", path, &error)),
        }
    }

    /// Writes a small object and replaces an older one.
    ///
    /// **Errors**: `sink-io`.
    pub fn write_note(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let (key, bytes) = (self.key(path)?, Bytes::copy_from_slice(bytes));
        let put = self.repeated(|| self.store().put(&key, PutPayload::from(bytes.clone())));
        put.map(drop).map_err(|error| self.failed("write", path, &error))
    }

    /// Writes a small object unless there is one of that name. Returns whether the object has these bytes.
    /// Nobody else may write the same bytes: only they tell who was first when an answer is lost.
    ///
    /// **Errors**: `sink-io`; the object may exist then.
    pub fn create_note(&self, path: &Path, bytes: &[u8]) -> Result<bool> {
        let (key, payload) = (self.key(path)?, PutPayload::from(Bytes::copy_from_slice(bytes)));
        let mut round = 1;
        loop {
            let put = self.store().put_opts(&key, payload.clone(), PutOptions::from(PutMode::Create));
            let Err(error) = wait(put) else { return Ok(true) };
            match self.read_note(path)? {
                Some(found) => return Ok(found == bytes),
                None if round == TRIES || is_permanent(&error) => {
                    return Err(self.failed("write", path, &error));
                }
                None => self.pause(round),
            }
            round += 1;
        }
    }

    /// Removes the hidden output of a name: open uploads, and the object if the name is hidden.
    ///
    /// **Errors**: `sink-io`.
    pub fn remove(&self, path: &Path) -> Result<()> {
        self.abort_all(path)?;
        if is_hidden(path) { self.delete(path) } else { Ok(()) }
    }

    /// Deletes an object, if it exists.
    pub(crate) fn delete(&self, path: &Path) -> Result<()> {
        self.delete_key(&self.key(path)?, path)
    }

    fn delete_key(&self, key: &Key, path: &Path) -> Result<()> {
        match self.repeated(|| self.store().delete(key)) {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("remove", path, &error)),
        }
    }

    /// Aborts the open uploads of one name.
    ///
    /// **Errors**: `sink-io`.
    pub fn abort_all(&self, path: &Path) -> Result<()> {
        self.uploads_of(path)?.iter().try_for_each(|id| self.abort(path, id))
    }

    /// Aborts an upload, if it still exists.
    ///
    /// **Errors**: `sink-io`.
    pub fn abort(&self, path: &Path, id: &String) -> Result<()> {
        if self.s3().is_none() {
            return self.abort_staged(path, id);
        }
        let key = self.key(path)?;
        match self.repeated(|| self.store().abort_multipart(&key, id)) {
            Err(error) if !is_gone(&error) => Err(self.failed("remove", path, &error)),
            _ if self.size(&marker_of(path))?.is_some() => self.marked_uploads_of(path).map(drop),
            _ => Ok(()),
        }
    }

    /// Writes the marker of an upload that was just begun, if the store needs one; returns whether it does.
    fn mark(&self, path: &Path) -> Result<bool> {
        let key = self.key_text(path)?;
        let needs_markers = match self.inner.needs_markers.get() {
            Some(known) => *known,
            None => {
                let beginning = key.strip_suffix(|_: char| true).unwrap_or_default();
                let is_listed = self.open_uploads(path, beginning)?.iter().any(|(found, _)| found == key);
                *self.inner.needs_markers.get_or_init(|| !is_listed)
            }
        };
        if needs_markers {
            let below = home_of(path).filter(|(_, name)| name.contains('/'));
            let content = below.map(|(_, name)| encode(&[name.to_owned()].into()));
            self.write_note(&marker_of(path), &content.unwrap_or_default())?;
        }
        Ok(needs_markers)
    }

    /// The marked upload of this name, with its partition. `None` if the marker is gone by now.
    fn marked_path(&self, marker: &Path, name: &str) -> Result<Option<String>> {
        if depth_of(name) == 0 {
            return Ok(Some(name.to_owned()));
        }
        Ok(read_names(&OutputStorage::Bucket(self.clone()), marker)?.and_then(|mut names| names.pop_first()))
    }

    /// The ids of the open uploads of one name.
    pub(crate) fn uploads_of(&self, path: &Path) -> Result<Vec<String>> {
        if self.s3().is_none() {
            return self.staged_of(path);
        }
        let key = self.key_text(path)?;
        let open = self.open_uploads(path, key)?.into_iter();
        Ok(open.filter(|(found, _)| found == key).map(|(_, id)| id).collect())
    }

    /// As [`Bucket::uploads_of`], for a name with a marker. Removes a marker that has outlived its uploads.
    fn marked_uploads_of(&self, path: &Path) -> Result<Vec<String>> {
        let ids = self.uploads_of(path)?;
        if ids.is_empty() {
            self.delete(&marker_of(path))?;
        }
        Ok(ids)
    }

    /// The open uploads of a directory and its partitions, then its hidden objects without the markers.
    ///
    /// **Errors**: `sink-io`.
    pub fn hidden_files(&self, directory: &Path) -> Result<Vec<HiddenFile>> {
        let prefix = self.prefix(directory)?;
        let open = self.open_uploads(directory, &prefix)?.into_iter();
        let mut uploads: BTreeSet<(String, String)> =
            open.filter_map(|(key, id)| Some((key.strip_prefix(&prefix)?.to_owned(), id))).collect();
        if self.s3().is_none() {
            uploads.extend(self.staged_in(directory, "")?);
        }
        uploads.retain(|(name, _)| home_of(&directory.join(name)).is_some_and(|(home, _)| home == directory));
        let mut objects = Vec::new();
        for HiddenObject { name, .. } in self.hidden_in(directory)? {
            match name.strip_prefix('.').and_then(|name| name.strip_suffix(MARKER)) {
                Some(marked) if is_output(marked) => {
                    let Some(marked) = self.marked_path(&directory.join(&name), marked)? else { continue };
                    let ids = self.marked_uploads_of(&directory.join(&marked))?;
                    uploads.extend(ids.into_iter().map(|id| (marked.clone(), id)));
                }
                _ => objects.push(HiddenFile { name, upload: None }),
            }
        }
        let uploads = uploads.into_iter().map(|(name, id)| HiddenFile { name, upload: Some(id) });
        Ok(uploads.chain(objects).collect())
    }

    pub(crate) fn open_uploads(&self, path: &Path, prefix: &str) -> Result<Vec<(String, String)>> {
        let Some(lister) = &self.inner.uploads else { return Ok(Vec::new()) };
        let mut round = 1;
        loop {
            match wait(lister.list(prefix)) {
                Ok(open) => return Ok(open.into_iter().map(|upload| (upload.key, upload.id)).collect()),
                Err(error) if round == TRIES => return Err(self.failed("list", path, &error)),
                Err(_) => self.pause(round),
            }
            round += 1;
        }
    }

    /// Hidden objects in a directory.
    ///
    /// **Errors**: `sink-io`.
    pub fn hidden_in(&self, directory: &Path) -> Result<Vec<HiddenObject>> {
        let hidden = self.objects_in(directory, ".")?.into_iter();
        Ok(hidden.map(|(name, bytes)| HiddenObject { name, bytes }).collect())
    }

    /// Names and sizes of the objects in a directory whose names begin like this. Open uploads are none.
    ///
    /// **Errors**: `sink-io`.
    pub fn objects_in(&self, directory: &Path, beginning: &str) -> Result<Vec<(String, u64)>> {
        let prefix = self.prefix(directory)?;
        // MinIO refuses a prefix whose last part is a dot. Names are listed in order and few come before the
        // hidden ones, so the listing of the directory is read until it has passed them.
        let (wanted, max_keys) = match beginning {
            "." => (prefix.clone(), Some(HIDDEN_PAGE_NAMES)),
            _ => (format!("{prefix}{beginning}"), None),
        };
        let is_beyond = |key: &Key| {
            let name = key.as_ref().strip_prefix(&prefix).unwrap_or_default();
            name > beginning && !name.starts_with(beginning)
        };
        let (mut found, mut token) = (Vec::new(), None);
        loop {
            let options = || PaginatedListOptions { max_keys, ..one_page(token.clone()) };
            let ask = || self.store().list_paginated(Some(&wanted), options());
            let page = self.repeated(ask).map_err(|error| self.failed("list", directory, &error))?;
            let keys = page.result.objects.iter().map(|object| &object.location);
            let has_passed = keys.chain(&page.result.common_prefixes).any(is_beyond);
            for object in page.result.objects {
                if let Some(name) = object
                    .location
                    .as_ref()
                    .strip_prefix(&prefix)
                    .filter(|name| name.starts_with(beginning) && !name.contains('/'))
                {
                    found.push((name.to_owned(), object.size));
                }
            }
            token = page.page_token;
            if found.len() > NAMES_MAX {
                // Without the rest of the names a pin could be missed, and what it protects be removed.
                let message = format!("it has more than {NAMES_MAX} files");
                return Err(sink_io("list", directory, message));
            }
            if token.is_none() || has_passed {
                return Ok(found);
            }
        }
    }
}

fn one_page(page_token: Option<String>) -> PaginatedListOptions {
    PaginatedListOptions { delimiter: Some("/".into()), page_token, ..PaginatedListOptions::default() }
}

/// Waits for the network. Only for threads that may block.
fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Handle::current().block_on(work)
}

/// Whether a path has a hidden name, which readers skip.
pub fn is_hidden(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with('.'))
}

/// Whether the store answers that an upload or object does not exist.
fn is_gone(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. }) || chain(error).iter().any(|text| text.contains("NoSuchUpload"))
}

/// Whether a retry cannot help.
fn is_permanent(error: &Error) -> bool {
    matches!(
        error,
        Error::NotFound { .. }
            | Error::PermissionDenied { .. }
            | Error::Unauthenticated { .. }
            | Error::InvalidPath { .. }
    )
}

/// Whether the store refuses a request and would do so again: it does not know the bucket or the credentials,
/// they lack a right, the bucket is elsewhere, or the store cannot prove who it is.
fn is_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    /// These say that the request was late or damaged on its way, that its token will be renewed, or that
    /// the store or the service of its credentials is busy.
    const PASSING: [&str; 9] = [
        "RequestTime",
        "BadDigest",
        "SHA256Mismatch",
        "IncompleteBody",
        "ExpiredToken",
        "TokenRefreshRequired",
        "SlowDown",
        "Throttling",
        "IDPCommunicationError",
    ];
    let text = chain(error).join(": ");
    let Some((_, answer)) = text.split_once("status code: ") else {
        // Amazon answers so in the wrong region. The type of this error is private.
        return text.contains("redirect without LOCATION") || weir_s3::is_untrusted(error);
    };
    let status = answer.get(..3).and_then(|digits| digits.parse::<u16>().ok());
    status.is_some_and(|status| matches!(status, 300..=499) && ![408, 409, 425, 429].contains(&status))
        && !PASSING.iter().any(|code| answer.contains(code))
}

fn marker_of(path: &Path) -> PathBuf {
    let name = format!(".{}{MARKER}", path.file_name().unwrap_or_default().to_string_lossy());
    home_of(path).map_or_else(|| path.with_file_name(&name), |(directory, _)| directory.join(&name))
}

/// Whether a sink may upload an object of this name. Other programs may have files that look like markers.
fn is_output(name: &str) -> bool {
    is_visible_part(name) || file_of_part(name).is_some() || format_of_name(name).is_some()
}
