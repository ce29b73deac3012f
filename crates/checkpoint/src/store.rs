//! The trait of checkpoint stores, and what the implementations share: options, addresses, verified reads,
//! and the check at start.
//!
//! Coordinator and workers use it. It must not know the owners of objects or the meaning of state. All
//! implementations pass `tests/contract.rs`; `tests/faults.rs` breaks the network of the S3 store.

mod address;
mod check;
mod local;
mod memory;
mod options;
mod outcome;
mod read_buffers;
mod remote;
mod verified;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;
use weir_core::fail_point::{self, reached};
use weir_core::{Clock, Random};

use crate::manifest::{Manifest, ObjectRef, SectionRef};
use crate::section_index::SectionIndex;
use crate::state_object::object_ref;
use crate::{CheckpointError, Result};

pub use local::LocalCheckpoints;
pub use memory::MemoryCheckpoints;
pub use options::{S3Environment, S3Options, StoreOptions};
pub use remote::ObjectStoreCheckpoints;

/// How often damaged bytes are read before the damage is reported. Another read helps when they were damaged
/// on the network, and not when they are damaged in the store.
pub(crate) const READS_MAX: u32 = 3;

/// A store of objects: small manifests and large state objects, each written once under a unique name.
///
/// **Cancel safety**: a call that is dropped may or may not have taken effect; a put that is dropped may take
/// effect later.
#[async_trait]
pub trait CheckpointStore: Send + Sync + Debug {
    /// Writes an object if its name is free. After `Ok` it is durable, with exactly these bytes.
    ///
    /// The bytes must be unique to the writer (through its attempt, or a uuid in the name). An unclear answer
    /// is resolved by reading the object: the same bytes mean that this call, or an earlier one of the same
    /// writer, has succeeded.
    ///
    /// **Errors**: `AlreadyExists` when the object has other bytes; `Unreachable` when it is unknown whether
    /// it was written; `Torn` when it has only a part of these bytes; `Refused`, `Permission`, `DiskFull`.
    async fn create(&self, path: &str, bytes: Bytes) -> Result<()>;

    /// [`CheckpointStore::create`] for a writer that has no reference to the object yet. Making one reads all
    /// bytes.
    async fn put_new(&self, path: &str, bytes: Bytes) -> Result<ObjectRef> {
        let reference = object_ref(path, &bytes);
        self.create(path, bytes).await.map(|()| reference)
    }

    /// Reads a whole object that is not [inline](ObjectRef::inline), and verifies it.
    ///
    /// **Errors**: `NotFound`; `Torn` or `Checksum` when it is damaged; `Unreachable`, `Refused`,
    /// `Permission`.
    async fn get(&self, object: &ObjectRef) -> Result<Bytes>;

    /// Reads the payload of one section and verifies it.
    ///
    /// **Errors**: as [`CheckpointStore::get`]; `Malformed` when the bytes are whole, but another section.
    async fn get_section(&self, section: &SectionRef) -> Result<Bytes>;

    /// Reads the payloads of several sections and verifies them. Stores read those that
    /// [follow each other](SectionRef::is_followed_by) with one request. Each payload is copied to memory of
    /// its own.
    ///
    /// **Shapes**: one payload per section, in order. **Errors**: as [`CheckpointStore::get_section`].
    async fn get_sections(&self, sections: &[SectionRef]) -> Result<Vec<Bytes>>;

    /// Reads a whole object of unknown length and checksum: a manifest, which has its own checksum. At most
    /// [`crate::manifest::MANIFEST_BYTES_MAX`] and a line.
    ///
    /// **Errors**: as [`CheckpointStore::get`]; the bytes are **not** verified: use [`read_manifest`].
    async fn get_small(&self, path: &str) -> Result<Bytes>;

    /// Lists the objects below a directory (`""` for all), ordered by path. A local store also lists
    /// unfinished files of killed processes.
    ///
    /// **Errors**: `Unreachable`, `Refused`, `Permission`. A directory that does not exist has no objects.
    async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>>;

    /// Deletes an object; a missing one is no error. Only the leading coordinator may delete checkpoints.
    ///
    /// **Errors**: `Unreachable`, `Refused`, `Permission`.
    async fn delete(&self, path: &str) -> Result<()>;

    /// Tests all operations that a job needs with a probe object: put, second put of other bytes, get, list,
    /// delete.
    ///
    /// **Errors**: `Check`, with the step that failed and what to try.
    async fn check(&self) -> Result<()>;

    /// The address, as [`open`] takes it.
    fn url(&self) -> &str;
}

/// An object of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedObject {
    /// Its path, relative to the store.
    pub path: String,
    /// Its length in bytes.
    pub length: u64,
    /// When it was written, by the clock of the store: milliseconds since 1970-01-01 UTC.
    pub modified_unix_ms: i64,
}

/// Opens the store at an address with the S3 keys of a job: [`open`], or a replacement in a simulation.
pub type OpenStore =
    Arc<dyn Fn(&str, &BTreeMap<String, String>) -> Result<Arc<dyn CheckpointStore>> + Send + Sync>;

/// Opens the store at an address: `file:///directory`, a plain directory, or a prefix in a bucket. This does
/// not read or write anything. Using the store needs a tokio runtime.
///
/// **Errors**: `StoreUrl`, with what to write instead.
pub fn open(
    url: &str,
    options: &StoreOptions,
    clock: Arc<dyn Clock>,
    random: Box<dyn Random>,
) -> Result<Arc<dyn CheckpointStore>> {
    match address::parse(url)? {
        address::Address::Local(root) => Ok(Arc::new(LocalCheckpoints::new(root, options, clock, random)?)),
        address::Address::Bucket { root, prefix } => {
            Ok(Arc::new(ObjectStoreCheckpoints::new(&root, &prefix, options, clock, random)?))
        }
    }
}

/// The directory of a store on a file system; `None` for any other address.
pub fn local_directory(url: &str) -> Option<std::path::PathBuf> {
    match address::parse(url) {
        Ok(address::Address::Local(directory)) => Some(directory),
        _ => None,
    }
}

/// Reads and verifies the manifest at `path`. A damaged one is read again a few times.
///
/// **Errors**: as [`CheckpointStore::get`] and [`Manifest::decode`]. Report an unreadable manifest, never
/// skip it.
pub async fn read_manifest(store: &dyn CheckpointStore, path: &str) -> Result<Manifest> {
    let place = format!("{}/{path}", store.url());
    let mut read = 1;
    loop {
        let outcome = match store.get_small(path).await {
            Ok(bytes) => decode_manifest(store, &bytes, &place).await,
            Err(error) => Err(error),
        };
        match outcome {
            Err(error) if error.is_damage() && read < READS_MAX => {
                tracing::warn!(place, read, error = %error, "a manifest is damaged and is read again");
                read += 1;
            }
            outcome => return outcome,
        }
    }
}

/// Decodes a manifest of this store, and reads its indexes; `place` is its address, for messages.
///
/// **Errors**: as [`read_manifest`].
pub async fn decode_manifest(store: &dyn CheckpointStore, bytes: &[u8], place: &str) -> Result<Manifest> {
    let objects = Manifest::index_objects(bytes, place)?;
    let reads = Vec::from_iter(objects.into_iter().map(|object| SectionIndex::read(store, object)));
    Manifest::decode_with(bytes, try_join_all(reads).await?, place)
}

/// Checks that the store lists every object of a manifest with its length. A copy or a replica of a bucket
/// may have the manifest first. A store that may not be listed passes, since a restore only reads.
///
/// **Errors**: `NotFound` or `Torn` for the first that is not there whole; as [`CheckpointStore::list`].
pub async fn check_objects(store: &dyn CheckpointStore, manifest: &Manifest) -> Result<()> {
    let objects = manifest.objects();
    let directories: BTreeSet<&str> =
        objects.keys().filter_map(|path| Some(path.rsplit_once('/')?.0)).collect();
    let mut lengths = BTreeMap::new();
    for directory in directories {
        match store.list(directory).await {
            Err(CheckpointError::Permission { .. }) => return Ok(()),
            listed => lengths.extend(listed?.into_iter().map(|object| (object.path, object.length))),
        }
    }
    objects.into_iter().try_for_each(|(path, object)| {
        let place = format!("{}/{path}", store.url());
        match lengths.get(path) {
            Some(length) if *length == object.length => Ok(()),
            Some(length) => Err(verified::torn(place, object.length, *length)),
            None => Err(CheckpointError::NotFound { place }),
        }
    })
}

/// Writes a manifest to its path, after those of its indexes that the store lacks; see
/// [`CheckpointStore::put_new`].
pub async fn write_manifest(store: &dyn CheckpointStore, manifest: &Manifest) -> Result<ObjectRef> {
    let bytes = manifest.encode()?;
    let writes = Vec::from_iter(manifest.indexes().iter().map(|index| index.ensure_stored(store)));
    try_join_all(writes).await?;
    let stored = store.put_new(&manifest.path(), bytes).await;
    reached(fail_point::MANIFEST_STORED).await;
    stored
}

/// Milliseconds since 1970-01-01 UTC of the time of a file or object; 0 for earlier times.
pub(crate) fn unix_ms(time: std::time::SystemTime) -> i64 {
    let since = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

pub(crate) fn store_url_error(url: &str, reason: impl Into<String>) -> CheckpointError {
    CheckpointError::StoreUrl { url: url.to_owned(), reason: reason.into() }
}

impl From<weir_s3::S3Error> for CheckpointError {
    fn from(error: weir_s3::S3Error) -> Self {
        CheckpointError::StoreUrl { url: error.subject, reason: error.reason }
    }
}
