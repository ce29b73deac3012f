//! Deletes objects that no retained checkpoint needs. `weir_checkpoint::retention` decides which, from
//! manifests alone. Only the coordinator deletes, and only after the metadata says so durably. Workers never
//! delete: after a failure a worker cannot know which checkpoints share its objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use weir_checkpoint::layout::ObjectName;
use weir_checkpoint::retention::{CompletedCheckpoint, ObjectOwner, OrphanSweep, deletable, orphans};
use weir_checkpoint::{CheckpointError, CheckpointStore, layout, read_manifest};
use weir_core::CheckpointId;
use weir_core::fail_point::{self, reached};

use crate::meta::CompletedPointer;

/// Deletions that one job has under way. Each subtask writes objects for every checkpoint, so one deletion at
/// a time falls behind a wide job for good.
const DELETIONS_MAX: usize = 32;

/// A checkpoint in the metadata, with or without the list of its objects.
#[derive(Clone, Debug)]
pub(crate) enum ManifestRef {
    /// Its manifest is known.
    Read(CompletedCheckpoint),
    /// Its manifest is still to be read.
    Unread(CompletedPointer),
}

/// Deletes the objects that only `dropped` checkpoints needed. `retained` are all others in the metadata.
///
/// **Errors**: a manifest that cannot be read (then nothing is deleted), or a deletion that failed. It is
/// tried again later, because the metadata still contains the dropped checkpoints.
pub(crate) async fn delete_dropped(
    store: Arc<dyn CheckpointStore>,
    owner: ObjectOwner,
    retained: Vec<ManifestRef>,
    dropped: Vec<ManifestRef>,
) -> Result<(), CheckpointError> {
    let mut kept = Vec::new();
    for checkpoint in retained {
        kept.push(read(store.as_ref(), checkpoint).await?);
    }
    let mut gone = Vec::new();
    for checkpoint in dropped {
        match read(store.as_ref(), checkpoint).await {
            Ok(checkpoint) => gone.push(checkpoint),
            // A crash came after its manifest was deleted, and before its objects were. The next sweep
            // deletes them.
            Err(CheckpointError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    delete_from(&store, deletable(owner, &kept, &gone)).await
}

async fn delete_from(store: &Arc<dyn CheckpointStore>, paths: Vec<String>) -> Result<(), CheckpointError> {
    let store = Arc::clone(store);
    let delete = move |path: String| {
        let store = Arc::clone(&store);
        async move {
            store.delete(&path).await?;
            reached(fail_point::REMOVED).await;
            Ok(())
        }
    };
    delete_all(paths, delete).await
}

/// Deletes all manifests before any other object, so that none refers to an object that is gone.
async fn delete_all<F: Future<Output = Result<(), CheckpointError>>>(
    paths: Vec<String>,
    delete: impl Fn(String) -> F,
) -> Result<(), CheckpointError> {
    let is_object = |path: &String| matches!(layout::parse(path), Some(ObjectName::StateObject { .. }));
    let (objects, manifests): (Vec<_>, Vec<_>) = paths.into_iter().partition(is_object);
    for paths in [manifests, objects] {
        futures::stream::iter(paths).map(Ok).try_for_each_concurrent(DELETIONS_MAX, &delete).await?;
    }
    Ok(())
}

/// Deletes everything that an incarnation of a job has written, except the `retained` checkpoints and their
/// objects. The job has ended.
///
/// **Errors**: as [`sweep`]; what is left then stays.
pub(crate) async fn delete_unneeded(
    store: Arc<dyn CheckpointStore>,
    owner: ObjectOwner,
    retained: Vec<ManifestRef>,
) -> Result<(), CheckpointError> {
    // Nothing of it is too young, whatever the store's clock says.
    let (age_min, checkpoint_timeout) = Default::default();
    let all = OrphanSweep { now_unix_ms: i64::MAX, age_min, checkpoint_timeout, running: None };
    sweep(store, owner, retained, all).await.map(drop)
}

/// Deletes objects of attempts before the running one that no checkpoint needs. Returns how many.
///
/// **Errors**: a manifest that cannot be read (nothing is deleted then), a list or a deletion that failed.
pub(crate) async fn sweep(
    store: Arc<dyn CheckpointStore>,
    owner: ObjectOwner,
    retained: Vec<ManifestRef>,
    sweep: OrphanSweep,
) -> Result<usize, CheckpointError> {
    let mut kept = Vec::new();
    for checkpoint in retained {
        kept.push(read(store.as_ref(), checkpoint).await?);
    }
    let listed = store.list(&layout::incarnation_prefix(owner.job, owner.incarnation)).await?;
    let left_over = orphans(owner, &listed, &kept, &sweep);
    let count = left_over.len();
    delete_from(&store, left_over).await?;
    Ok(count)
}

/// Deletes the objects of checkpoints below a prefix, except the `needed` ones. Returns how many those are.
/// Only jobs that have ended may have written there.
///
/// **Errors**: a list or a deletion that failed.
pub(crate) async fn delete_except(
    store: Arc<dyn CheckpointStore>,
    prefix: &str,
    needed: &BTreeSet<String>,
) -> Result<usize, CheckpointError> {
    let listed = store.list(prefix).await?.into_iter().map(|object| object.path);
    let of_checkpoints = listed.filter(|path| layout::parse(path).is_some());
    let (kept, unneeded): (Vec<_>, Vec<_>) = of_checkpoints.partition(|path| needed.contains(path));
    delete_from(&store, unneeded).await?;
    Ok(kept.len())
}

async fn read(
    store: &dyn CheckpointStore,
    checkpoint: ManifestRef,
) -> Result<CompletedCheckpoint, CheckpointError> {
    match checkpoint {
        ManifestRef::Read(checkpoint) => Ok(checkpoint),
        ManifestRef::Unread(pointer) => {
            Ok(CompletedCheckpoint::from(&read_manifest(store, &pointer.manifest).await?))
        }
    }
}

/// The ids of pointers.
pub(crate) fn ids(pointers: &[CompletedPointer]) -> Vec<CheckpointId> {
    pointers.iter().map(|pointer| pointer.checkpoint).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use weir_checkpoint::Incarnation;
    use weir_core::random::SplitMix64;
    use weir_core::{FencingToken, JobId};

    use super::*;

    #[tokio::test]
    async fn objects_are_deleted_side_by_side_after_their_manifest() {
        let (job, incarnation, mut random) = (JobId(1), Incarnation(2), SplitMix64::new(0));
        let object = |_| layout::state_object(job, incarnation, FencingToken::default(), &mut random);
        let mut paths: Vec<String> = (0..100).map(object).collect();
        paths.push(layout::checkpoint_manifest(job, incarnation, CheckpointId(3)));
        let (begun, ended, most) = (&Cell::new(0), &Cell::new(0), &Cell::new(0));
        let delete = |path: String| async move {
            assert_eq!(path.ends_with(layout::MANIFEST), ended.get() == 0, "{path}");
            begun.set(begun.get() + 1);
            most.set(most.get().max(begun.get() - ended.get()));
            tokio::task::yield_now().await;
            ended.set(ended.get() + 1);
            Ok(())
        };
        delete_all(paths, delete).await.expect("nothing fails");
        assert_eq!((ended.get(), most.get()), (101, DELETIONS_MAX));
    }
}
