//! What a store has below some directories, so that only what it lacks is copied into it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use weir_checkpoint::{CheckpointError, CheckpointStore, ObjectRef};

use super::{Bucket, Trouble};

/// Bytes of the objects that are being copied, of all jobs. A larger object is copied alone.
pub(super) const IN_FLIGHT_BYTES_MAX: u32 = 64 << 20;
/// An object counts as at least this, which bounds the threads and the requests.
const OBJECT_BYTES_MIN: u32 = 2 << 20;
/// Objects of one job that are copied or deleted at once.
const OBJECTS_MAX: usize = 16;

type Store = Arc<dyn CheckpointStore>;

/// After an error it may be wrong: list the store again.
pub(crate) struct Inventory {
    store: Store,
    memory: Arc<Semaphore>,
    lengths: BTreeMap<String, u64>,
}

impl Bucket {
    /// Lists directories of this bucket or of another store.
    pub(crate) async fn inventory(
        &self,
        store: &Store,
        directories: &[String],
    ) -> Result<Inventory, Trouble> {
        let mut lengths = BTreeMap::new();
        for directory in directories {
            lengths
                .extend(store.list(directory).await?.into_iter().map(|object| (object.path, object.length)));
        }
        Ok(Inventory { store: Arc::clone(store), memory: Arc::clone(&self.memory), lengths })
    }
}

impl Inventory {
    /// The paths below a directory, in order.
    pub(crate) fn below(&self, directory: &str) -> Vec<String> {
        let paths = self.lengths.range(directory.to_owned()..).map(|(path, _)| path);
        paths.take_while(|path| path.starts_with(directory)).cloned().collect()
    }

    /// Whether it has this object whole, below a directory.
    pub(crate) fn has(&self, directory: &str, object: &ObjectRef) -> bool {
        self.lengths.get(&format!("{directory}{}", object.path)) == Some(&object.length)
    }

    /// Writes an object, in the place of one that was listed.
    pub(crate) async fn put(&mut self, path: String, bytes: Bytes) -> Result<(), Trouble> {
        let is_listed = self.lengths.insert(path.clone(), bytes.len() as u64).is_some();
        on_thread(write(Arc::clone(&self.store), path, bytes, is_listed)).await
    }

    /// Copies the objects that the directory `into` lacks from a directory of `source`, and verifies them.
    pub(crate) async fn fetch(
        &mut self,
        (source, from): (&Store, &str),
        into: &str,
        objects: Vec<ObjectRef>,
    ) -> Result<(), Trouble> {
        let mut transfers = Vec::new();
        for object in objects {
            let path = format!("{into}{}", object.path);
            let listed = self.lengths.insert(path.clone(), object.length);
            if listed == Some(object.length) {
                continue;
            }
            let object = ObjectRef { path: format!("{from}{}", object.path), ..object };
            let (source, store, memory) =
                (Arc::clone(source), Arc::clone(&self.store), Arc::clone(&self.memory));
            transfers.push(with_room(memory, object.length, async move {
                write(store, path, source.get(&object).await?, listed.is_some()).await
            }));
        }
        stream::iter(transfers).buffer_unordered(OBJECTS_MAX).try_collect().await
    }

    /// Reads the objects of a directory for their checksums. Skips those that their holder has deleted since.
    pub(crate) async fn verify(&self, directory: &str, objects: Vec<ObjectRef>) -> Result<(), Trouble> {
        let mut reads = Vec::new();
        for object in objects {
            let object = ObjectRef { path: format!("{directory}{}", object.path), ..object };
            let store = Arc::clone(&self.store);
            reads.push(with_room(Arc::clone(&self.memory), object.length, async move {
                match store.get(&object).await {
                    Ok(_) | Err(CheckpointError::NotFound { .. }) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            }));
        }
        stream::iter(reads).buffer_unordered(OBJECTS_MAX).try_collect().await
    }

    /// Deletes the objects whose paths are surplus.
    pub(crate) async fn delete(&mut self, is_surplus: impl Fn(&str) -> bool) -> Result<(), Trouble> {
        let mut deletions = Vec::new();
        for path in Vec::from_iter(self.lengths.keys().filter(|path| is_surplus(path)).cloned()) {
            self.lengths.remove(&path);
            let store = Arc::clone(&self.store);
            deletions.push(async move { store.delete(&path).await.map_err(Trouble::from) });
        }
        stream::iter(deletions).buffer_unordered(OBJECTS_MAX).try_collect().await
    }
}

async fn write(store: Store, path: String, bytes: Bytes, replaces: bool) -> Result<(), Trouble> {
    if replaces {
        store.delete(&path).await?;
    }
    Ok(store.create(&path, bytes).await?)
}

/// Does work that holds an object of this length in memory.
async fn with_room(
    memory: Arc<Semaphore>,
    length: u64,
    work: impl Future<Output = Result<(), Trouble>> + Send + 'static,
) -> Result<(), Trouble> {
    let _room =
        memory.acquire_many(length.clamp(OBJECT_BYTES_MIN.into(), IN_FLIGHT_BYTES_MAX.into()) as u32).await;
    on_thread(work).await
}

/// Hashing and signing a large object would hold up the heartbeats on a thread of the runtime.
async fn on_thread(work: impl Future<Output = Result<(), Trouble>> + Send + 'static) -> Result<(), Trouble> {
    let (runtime, dropped) = (Handle::current(), CancellationToken::new());
    let _cancels = dropped.clone().drop_guard();
    let done = weir_blocking::spawn(move || runtime.block_on(dropped.run_until_cancelled(work))).await;
    done.ok().flatten().unwrap_or_else(|| Err(Trouble("the transfer of an object broke off".to_owned())))
}
