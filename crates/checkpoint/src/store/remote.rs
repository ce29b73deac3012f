//! A store that uses the `object_store` client: S3 and compatible servers, Google and Azure.
//!
//! The results of the client are not trusted. A put with create-if-absent is resolved by reading the object,
//! because a lost answer, a conflict and a retry inside the client all look like "already exists" or a
//! general failure. Reads are verified by `verified.rs`. Each call has one deadline on the clock of this
//! process; the retries of the client may end earlier.

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::{Either, select};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use tokio::sync::Semaphore;
use weir_core::{Clock, Random};
use weir_s3::address::Cloud;
use weir_s3::{BACKOFF, SignedRequests};

use super::outcome::{Comparison, StoredBytes, classify};
use super::read_buffers::{ReadBuffer, ReadBuffers};
use super::verified::{self, RangeReader};
use super::{CheckpointStore, ListedObject, READS_MAX, StoreOptions, check, unix_ms};
use crate::error::Cause;
use crate::manifest::{MANIFEST_BYTES_MAX, ObjectRef, SectionRef};
use crate::{CheckpointError, Result, layout};

/// How often the same bytes are put, when the object does not exist afterwards.
const PUTS_MAX: u32 = 8;
/// Largest listing. A job has some ten thousand objects; more means a wrong prefix.
const LISTED_MAX: usize = 1_000_000;
/// Longest call of the check at start, for which a user waits.
const CHECK_DEADLINE_MAX: Duration = Duration::from_secs(20);

/// Objects in an object store.
#[derive(Clone)]
pub struct ObjectStoreCheckpoints {
    store: Arc<dyn ObjectStore>,
    /// Only in S3.
    requests: Option<SignedRequests>,
    url: String,
    prefix: String,
    call_deadline: Duration,
    range_bytes: u64,
    permits: Arc<Semaphore>,
    buffers: Arc<ReadBuffers>,
    clock: Arc<dyn Clock>,
    random: Arc<Mutex<Box<dyn Random>>>,
}

impl std::fmt::Debug for ObjectStoreCheckpoints {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectStoreCheckpoints").field("url", &self.url).finish_non_exhaustive()
    }
}

impl ObjectStoreCheckpoints {
    /// The store below a prefix of the bucket at `root`, such as `s3://bucket`.
    ///
    /// **Errors**: `StoreUrl` when options or credentials cannot be used.
    pub fn new(
        root: &str,
        prefix: &str,
        options: &StoreOptions,
        clock: Arc<dyn Clock>,
        random: Box<dyn Random>,
    ) -> Result<ObjectStoreCheckpoints> {
        let url = if prefix.is_empty() { root.to_owned() } else { format!("{root}/{prefix}") };
        let limits = weir_s3::RequestLimits {
            call_deadline: options.call_deadline,
            request_timeout: options.request_timeout,
            connect_timeout: options.connect_timeout,
            requests_in_flight_max: options.requests_in_flight_max,
        };
        let access = (&options.s3, &options.environment);
        let client = weir_s3::connect(&url, access, &limits)?;
        let bucket = weir_s3::address::split(root)?.0;
        Ok(ObjectStoreCheckpoints {
            requests: client.s3.map(|s3| SignedRequests::new(s3, bucket, access, &limits)).transpose()?,
            store: client.store,
            url,
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
            call_deadline: options.call_deadline,
            range_bytes: options.range_bytes,
            permits: Arc::new(Semaphore::new(options.requests_in_flight_max.max(1))),
            buffers: Arc::default(),
            clock,
            random: Arc::new(Mutex::new(random)),
        })
    }

    fn random(&self) -> std::sync::MutexGuard<'_, Box<dyn Random>> {
        self.random.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn key(&self, path: &str) -> Result<Path> {
        layout::check_path(path)?;
        Path::parse(format!("{}{path}", self.prefix))
            .map_err(|error| classify("name", &self.place(path), error.into()))
    }

    /// Runs `work` until the deadline of a call. `last` is the last failure, for the error message.
    async fn bounded<T>(
        &self,
        operation: &'static str,
        path: &str,
        last: &Mutex<Option<String>>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let outcome = match select(pin!(work), self.clock.sleep(self.call_deadline)).await {
            Either::Left((outcome, _)) => return outcome,
            Either::Right(_) => last.lock().unwrap_or_else(PoisonError::into_inner).take(),
        };
        let after = format!("no success within {:?}", self.call_deadline);
        let source: Cause = match outcome {
            Some(cause) => format!("{after}; the last failure: {cause}").into(),
            None => after.into(),
        };
        Err(CheckpointError::Unreachable { place: self.place(path), operation, source })
    }

    /// Repeats a request while the store cannot be reached, until the deadline. Each try takes a permit for
    /// one request.
    async fn repeated<T, F: Future<Output = Result<T>>>(
        &self,
        operation: &'static str,
        path: &str,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let last = Mutex::new(None);
        self.bounded(operation, path, &last, self.until_reached(&last, request)).await
    }

    async fn until_reached<T, F: Future<Output = Result<T>>>(
        &self,
        last: &Mutex<Option<String>>,
        request: impl Fn() -> F,
    ) -> Result<T> {
        for failures in 1u32.. {
            let permit = self.permits.acquire().await.expect("the semaphore is never closed");
            let outcome = request().await;
            drop(permit);
            match outcome {
                Err(error @ CheckpointError::Unreachable { .. }) => remember_failure(last, &error),
                outcome => return outcome,
            }
            self.back_off(failures).await;
        }
        unreachable!("u32::MAX rounds of backoff take longer than any deadline")
    }

    /// Waits before the next try, after this many failures.
    async fn back_off(&self, failures: u32) {
        let pause = BACKOFF.pause(failures, self.random().unit());
        self.clock.sleep(pause).await;
    }

    /// Puts an object until it is known whether it has our bytes.
    async fn put_until_resolved(
        &self,
        path: &str,
        bytes: &Bytes,
        last: &Mutex<Option<String>>,
    ) -> Result<()> {
        let key = self.key(path)?;
        let place = self.place(path);
        for put in 1..=PUTS_MAX {
            let permit = self.permits.acquire().await.expect("the semaphore is never closed");
            let options = PutOptions::from(PutMode::Create);
            let answer = self.store.put_opts(&key, PutPayload::from(bytes.clone()), options).await;
            drop(permit);
            let failure = match answer {
                Ok(_) => return Ok(()),
                Err(error) => classify("put", &place, error),
            };
            remember_failure(last, &failure);
            match self.resolve_put(&key, &place, bytes, last).await {
                Ok(true) => return Ok(()),
                // The object does not exist: the put was refused or lost, or was in conflict with another one
                // that was refused too.
                Ok(false) if is_final(&failure) => return Err(failure),
                Ok(false) if put == PUTS_MAX => {
                    let source =
                        format!("put {PUTS_MAX} times, and it never existed afterwards: {failure}").into();
                    return Err(CheckpointError::Unreachable { place, operation: "put", source });
                }
                Ok(false) => self.back_off(put).await,
                // Without permission to read, the first refusal is the better error.
                Err(CheckpointError::Permission { .. }) if is_final(&failure) => return Err(failure),
                Err(error) => return Err(error),
            }
        }
        unreachable!("the last round returns")
    }

    /// Whether the object has our bytes (`true`) or does not exist (`false`).
    ///
    /// **Errors**: `AlreadyExists` when two reads return the same other bytes, `Torn` when the object has
    /// only a part of ours.
    async fn resolve_put(
        &self,
        key: &Path,
        place: &str,
        ours: &Bytes,
        last: &Mutex<Option<String>>,
    ) -> Result<bool> {
        let mut before = None;
        for read in 1u32.. {
            let look = || async { self.compare(key, place, ours).await };
            let stored = match self.until_reached(last, look).await {
                Ok(stored) => stored,
                Err(CheckpointError::NotFound { .. }) => return Ok(false),
                Err(error) if error.is_damage() && read < READS_MAX => continue,
                Err(error) => return Err(error),
            };
            match stored {
                StoredBytes::Ours => return Ok(true),
                // Bits may flip on the network, but not in the same way twice.
                StoredBytes::Others { .. } if before == Some(stored) => {
                    return Err(CheckpointError::AlreadyExists { place: place.to_owned() });
                }
                StoredBytes::PartOfOurs { bytes } if read >= READS_MAX => {
                    return Err(verified::torn(place.to_owned(), ours.len() as u64, bytes));
                }
                _ if read >= 2 * READS_MAX => {
                    let reason = "it reads differently every time".to_owned();
                    return Err(CheckpointError::Malformed { place: place.to_owned(), reason });
                }
                _ => before = Some(stored),
            }
        }
        unreachable!("the rounds are bounded")
    }

    async fn compare(&self, key: &Path, place: &str, ours: &Bytes) -> Result<StoredBytes> {
        let error = |error| classify("get", place, error);
        let mut chunks = self.store.get_opts(key, GetOptions::default()).await.map_err(error)?.into_stream();
        let mut comparison = Comparison::new(ours.clone());
        while let Some(chunk) = chunks.try_next().await.map_err(error)? {
            if !comparison.take(&chunk) {
                break;
            }
        }
        Ok(comparison.finish())
    }

    /// Reads at most `most` bytes. Returns the length of the whole object, as the store reports it, and the
    /// bytes.
    async fn read(
        &self,
        key: &Path,
        place: &str,
        range: Option<GetRange>,
        most: u64,
        mut buffer: ReadBuffer,
    ) -> Result<(u64, Bytes)> {
        let error = |error| classify("get", place, error);
        let options = GetOptions { range, ..GetOptions::default() };
        let answer = self.store.get_opts(key, options).await.map_err(error)?;
        let length = answer.meta.size;
        // A buffer that grows is copied several times, into pages that the system must clear.
        let announced = answer.range.end.saturating_sub(answer.range.start);
        let bytes = buffer.with_room(announced.min(most).min(verified::TRUSTED_BYTES_MAX) as usize);
        let mut chunks = answer.into_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(error)? {
            bytes.extend_from_slice(&chunk);
            // A server that ignores the range of a resumed request sends too many bytes.
            if bytes.len() as u64 > most {
                return Err(verified::torn(place.to_owned(), most, bytes.len() as u64));
            }
        }
        Ok((length, Bytes::from_owner(buffer)))
    }

    async fn length(&self, key: &Path, place: &str) -> Result<u64> {
        Ok(self.store.head(key).await.map_err(|error| classify("head", place, error))?.size)
    }

    /// As [`RangeReader::read_range`], with a buffer for each try.
    async fn read_range_into(
        &self,
        object: &ObjectRef,
        start: u64,
        length: u64,
        buffer: &(dyn Fn() -> ReadBuffer + Sync),
    ) -> Result<Bytes> {
        let (key, place) = (self.key(&object.path)?, self.place(&object.path));
        let (key, place) = (&key, place.as_str());
        self.repeated("get", &object.path, || async move {
            let range = GetRange::Bounded(start..start + length);
            let (there, bytes) = match length {
                0 => (self.length(key, place).await?, Bytes::new()),
                _ => match self.read(key, place, Some(range), length, buffer()).await {
                    // 416: the object ends before the range starts.
                    Err(error @ CheckpointError::Refused { .. }) => match self.length(key, place).await {
                        Ok(there) if there != object.length => (there, Bytes::new()),
                        _ => return Err(error),
                    },
                    outcome => outcome?,
                },
            };
            if there != object.length {
                return Err(verified::torn(place.to_owned(), object.length, there));
            }
            match bytes.len() as u64 == length {
                true => Ok(bytes),
                false => Err(verified::torn(place.to_owned(), length, bytes.len() as u64)),
            }
        })
        .await
    }
}

#[async_trait]
impl RangeReader for ObjectStoreCheckpoints {
    fn place(&self, path: &str) -> String {
        format!("{}/{path}", self.url)
    }

    async fn read_range(&self, object: &ObjectRef, start: u64, length: u64) -> Result<Bytes> {
        self.read_range_into(object, start, length, &ReadBuffer::default).await
    }

    async fn read_briefly(&self, object: &ObjectRef, start: u64, length: u64) -> Result<Bytes> {
        self.read_range_into(object, start, length, &|| self.buffers.for_range(length)).await
    }
}

#[async_trait]
impl CheckpointStore for ObjectStoreCheckpoints {
    async fn create(&self, path: &str, bytes: Bytes) -> Result<()> {
        let last = Mutex::new(None);
        self.bounded("put", path, &last, self.put_until_resolved(path, &bytes, &last)).await
    }

    async fn get(&self, object: &ObjectRef) -> Result<Bytes> {
        verified::read_object(self, object, self.range_bytes).await
    }

    async fn get_section(&self, section: &SectionRef) -> Result<Bytes> {
        verified::read_section(self, section).await
    }

    async fn get_sections(&self, sections: &[SectionRef]) -> Result<Vec<Bytes>> {
        verified::read_sections(self, sections).await
    }

    async fn get_small(&self, path: &str) -> Result<Bytes> {
        let (key, place) = (self.key(path)?, self.place(path));
        let (key, place) = (&key, place.as_str());
        let most = verified::small_bytes_max(MANIFEST_BYTES_MAX);
        let read = || async move { Ok(self.read(key, place, None, most, ReadBuffer::default()).await?.1) };
        self.repeated("get", path, read).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>> {
        let below = verified::directory(prefix)?;
        let place = self.place(&below);
        let (below, place) = (below.as_str(), place.as_str());
        let directory = format!("{}{below}", self.prefix);
        let directory =
            &Path::parse(directory.trim_end_matches('/')).map_err(|e| classify("list", place, e.into()))?;
        let mut listed = self.repeated("list", prefix, || self.list_once(directory, place)).await?;
        listed.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(listed)
    }

    async fn delete(&self, path: &str) -> Result<()> {
        let (key, place) = (self.key(path)?, self.place(path));
        let (key, place) = (&key, place.as_str());
        let delete = || async move {
            let deleted = match &self.requests {
                Some(requests) => requests.delete(key.as_ref()).await,
                None => self.store.delete(key).await,
            };
            deleted.map_err(|error| classify("delete", place, error))
        };
        match self.repeated("delete", path, delete).await {
            Err(CheckpointError::NotFound { .. }) => {}
            outcome => outcome?,
        }
        // An account of Azure with a hierarchical namespace would keep a directory for each checkpoint. It
        // refuses to delete one that is not empty, and other accounts have none.
        if Cloud::of(&self.url) == Some(Cloud::Azure)
            && let Some((directory, layout::MANIFEST)) = path.rsplit_once('/')
        {
            _ = self.store.delete(&self.key(directory)?).await;
        }
        Ok(())
    }

    async fn check(&self) -> Result<()> {
        let path = layout::probe(self.random().as_mut());
        let patient = self.call_deadline.min(CHECK_DEADLINE_MAX);
        let checked = ObjectStoreCheckpoints { call_deadline: patient, ..self.clone() };
        check::try_out(&checked, &path).await
    }

    fn url(&self) -> &str {
        &self.url
    }
}

impl ObjectStoreCheckpoints {
    async fn list_once(&self, directory: &Path, place: &str) -> Result<Vec<ListedObject>> {
        let error = |error| classify("list", place, error);
        let mut objects = self.store.list(Some(directory));
        let mut listed = Vec::new();
        while let Some(object) = objects.try_next().await.map_err(error)? {
            let path = object.location.as_ref();
            // Objects that this store cannot have written are not listed.
            let Some(path) = path.strip_prefix(&self.prefix).filter(|path| layout::check_path(path).is_ok())
            else {
                continue;
            };
            if listed.len() == LISTED_MAX {
                let source = format!("more than {LISTED_MAX} objects").into();
                return Err(CheckpointError::Refused { place: place.to_owned(), operation: "list", source });
            }
            let modified_unix_ms = unix_ms(object.last_modified.into());
            listed.push(ListedObject { path: path.to_owned(), length: object.size, modified_unix_ms });
        }
        Ok(listed)
    }
}

/// Keeps the cause for the error at the deadline, which names the object itself.
fn remember_failure(last: &Mutex<Option<String>>, error: &CheckpointError) {
    let cause = weir_core::error::report(std::error::Error::source(error).unwrap_or(error));
    *last.lock().unwrap_or_else(PoisonError::into_inner) = Some(cause);
}

/// Whether another put cannot help.
fn is_final(failure: &CheckpointError) -> bool {
    !matches!(failure, CheckpointError::Unreachable { .. } | CheckpointError::AlreadyExists { .. })
}
