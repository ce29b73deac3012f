//! Disposes of a savepoint, or of a checkpoint whose job has ended: removes it, and the hidden output that
//! only it needed.
//!
//! First the output is removed, then the objects, and the manifest last. After a crash in between, the same
//! order can be given again.

use std::collections::BTreeMap;

use prost::Message;
use weir_checkpoint::retention::{CompletedCheckpoint, ObjectOwner};
use weir_checkpoint::{CheckpointError, CheckpointKind, CheckpointStore, Manifest, layout, read_manifest};
use weir_core::error::report;
use weir_core::fail_point::{self, reached};
use weir_proto::v1;

use super::failure;
use super::master::CoordinatorContext;
use super::submit::plan;
use crate::checkpoint::retention::{ManifestRef, delete_dropped, delete_unneeded};
use crate::job_defaults;
use crate::meta::CompletedPointer;
use crate::pins::pinned_sinks;

/// Removes the savepoint, or the checkpoint, in the directory `path`; `keys` say how its store is reached.
///
/// **Errors**: a sentence: it cannot be read, a running job needs it, or a part of it could not be removed.
pub(crate) async fn dispose(
    path: &str,
    keys: &BTreeMap<String, String>,
    context: &CoordinatorContext,
) -> Result<(), String> {
    let keys = &job_defaults::completed(keys.clone())?;
    let wrong = |error: CheckpointError| {
        format!("'{path}' cannot be disposed of: {} [{}]", report(&error), error.code())
    };
    if let Some(name) = context.named.goes_on_from(path) {
        return Err(format!(
            "the named job '{name}' goes on from it: `weir delete --purge {name}` gives it up"
        ));
    }
    let located = layout::locate(path);
    let store = context.stores.open(&located.store, keys).map_err(wrong)?;
    let (manifest, is_whole) = read(store.as_ref(), &located.manifest).await.map_err(wrong)?;
    is_free(&manifest, (store.url(), &located.manifest), context).await?;
    let mut graph = v1::JobGraph::decode(manifest.graph.clone())
        .map_err(|error| format!("the graph in '{path}' cannot be read: {error}"))?;
    crate::sealing::replace_restored(&mut graph, &[]);
    let job = plan(graph, context).await.map_err(|problems| {
        format!(
            "the job of '{path}' cannot be planned, so nobody knows its output: {}",
            failure::listed(&problems)
        )
    })?;
    let sinks = pinned_sinks(&manifest, &job.wire_plan, &context.registry, |_, _| None);
    // Another site may go on from the copy of this checkpoint, with its hidden output.
    if !context.named.book(&manifest.job_name).is_some_and(|book| book.has_moved()) {
        context.pins.release(sinks).await?;
    }
    let removed = match manifest.kind {
        CheckpointKind::Savepoint if !is_whole => {
            return Err(format!(
                "the savepoint '{path}' has lost the list of its objects: delete its directory yourself"
            ));
        }
        CheckpointKind::Savepoint => remove_savepoint(store.as_ref(), &manifest, &located.manifest).await,
        // The driver of the named job deletes the objects.
        CheckpointKind::Checkpoint if context.named.is_of_ended_run(path) => {
            store.delete(&located.manifest).await.map_err(wrong)?;
            reached(fail_point::REMOVED).await;
            Ok(())
        }
        CheckpointKind::Checkpoint => {
            let owner = ObjectOwner { job: manifest.job, incarnation: manifest.incarnation };
            match others(store.as_ref(), &manifest).await.map_err(wrong)? {
                Some(others) if is_whole => {
                    let this = ManifestRef::Read(CompletedCheckpoint::from(&manifest));
                    delete_dropped(store, owner, others, vec![this]).await
                }
                Some(others) if context.table.live(manifest.job).is_none() => {
                    delete_unneeded(store, owner, others).await
                }
                // The objects go with the last checkpoint that has lost an index, or with the job's sweep.
                _ => store.delete(&located.manifest).await,
            }
        }
    };
    removed.map_err(wrong)?;
    tracing::info!(path, "disposed of a savepoint");
    Ok(())
}

/// Reads a manifest, and tells whether it is whole. One that has lost an index comes without its sections.
async fn read(store: &dyn CheckpointStore, path: &str) -> Result<(Manifest, bool), CheckpointError> {
    match read_manifest(store, path).await {
        Err(error) if error.is_damage() || matches!(error, CheckpointError::NotFound { .. }) => {
            let place = format!("{}/{path}", store.url());
            let bare = Manifest::decode_without_sections(&store.get_small(path).await?, &place)?;
            bare.map(|manifest| (manifest, false)).ok_or(error)
        }
        outcome => outcome.map(|manifest| (manifest, true)),
    }
}

/// Checks that no running job needs it for a restart.
async fn is_free(
    manifest: &Manifest,
    place: (&str, &str),
    context: &CoordinatorContext,
) -> Result<(), String> {
    let jobs = context.meta.load().await.map_err(|error| report(&error))?;
    for job in jobs {
        // The metadata of an ended job stays until its objects are deleted.
        context.table.until_archived(job.job).await;
        if context.table.ended_job(job.job).is_some_and(|ended| !ended.has_unpublished_output) {
            continue;
        }
        let origin = job.origin.as_ref().map(|origin| (origin.store.as_str(), origin.manifest.as_str()));
        if origin == Some(place) && job.retained.is_empty() {
            let cure = "try again after its first checkpoint, or when it has ended";
            return Err(format!(
                "job {} was started from it and has no checkpoint of its own yet: {cure}",
                job.job
            ));
        }
        let is_own = |pointer: &CompletedPointer| pointer.checkpoint == manifest.checkpoint;
        if job.job == manifest.job
            && manifest.kind == CheckpointKind::Checkpoint
            && job.retained.iter().any(is_own)
        {
            return Err(format!(
                "it is a checkpoint of job {}, which has not ended and removes it by itself",
                job.job
            ));
        }
    }
    Ok(())
}

/// Removes only what the manifest names: anybody can put a manifest beside a directory called `data`.
async fn remove_savepoint(
    store: &dyn CheckpointStore,
    manifest: &Manifest,
    path: &str,
) -> Result<(), CheckpointError> {
    for object in manifest.objects().into_keys() {
        store.delete(object).await?;
    }
    store.delete(path).await
}

/// The other checkpoints of this incarnation of the job, which may share objects with it. `None` if one has
/// lost an index, so that its objects are not known.
async fn others(
    store: &dyn CheckpointStore,
    manifest: &Manifest,
) -> Result<Option<Vec<ManifestRef>>, CheckpointError> {
    let mut others = Vec::new();
    for object in store.list(&layout::incarnation_prefix(manifest.job, manifest.incarnation)).await? {
        if let Some(layout::ObjectName::Manifest { checkpoint, .. }) = layout::parse(&object.path)
            && checkpoint != manifest.checkpoint
        {
            let (other, true) = read(store, &object.path).await? else { return Ok(None) };
            others.push(ManifestRef::Read(CompletedCheckpoint::from(&other)));
        }
    }
    Ok(Some(others))
}
