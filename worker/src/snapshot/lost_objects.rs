//! Finds the objects of a checkpoint that its store has lost, as to a lifecycle rule. Incremental checkpoints
//! refer to old objects without reading them, so otherwise only a restore would notice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_checkpoint::{CheckpointError, CheckpointStore, ObjectRef};
use weir_core::CheckpointId;

/// Least time between two checks that nobody has asked for. A listing costs as much as an upload.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The listings that the tasks of a job on this worker share for one checkpoint.
#[derive(Default)]
pub(super) struct StoreListings {
    checkpoint: CheckpointId,
    /// By directory, the length of each object.
    directories: BTreeMap<String, BTreeMap<String, u64>>,
}

impl StoreListings {
    /// The paths of the objects that are missing or torn. All were stored before `checkpoint` was ordered.
    /// Inline objects count as missing, since no later checkpoint may name them.
    pub(super) async fn lost(
        &mut self,
        store: &dyn CheckpointStore,
        checkpoint: CheckpointId,
        objects: Vec<ObjectRef>,
    ) -> Result<BTreeSet<String>, CheckpointError> {
        if checkpoint != self.checkpoint {
            *self = StoreListings { checkpoint, directories: BTreeMap::new() };
        }
        let mut lost = BTreeSet::new();
        for object in objects {
            let directory = object.path.rsplit_once('/').map_or("", |(directory, _)| directory);
            if !self.directories.contains_key(directory) {
                let listing = store.list(directory).await?;
                let lengths = listing.into_iter().map(|listed| (listed.path, listed.length));
                self.directories.insert(directory.to_owned(), lengths.collect());
            }
            if self.directories[directory].get(&object.path) != Some(&object.length) {
                lost.insert(object.path);
            }
        }
        Ok(lost)
    }
}
