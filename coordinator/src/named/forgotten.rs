//! Finds the state of a named job that the coordinators have forgotten, as after the loss of their volumes.
//! A start without that state would publish the job's rows again.

use std::collections::BTreeMap;

use weir_checkpoint::layout::{self, ObjectName};
use weir_checkpoint::{CheckpointError, CheckpointStore, read_manifest};
use weir_core::JobId;
use weir_core::error::report;

use super::succession::{Rejection, Succession};
use crate::job::master::CoordinatorContext;

/// Refuses the first revision of a job if its store has newer state of that name than it starts from.
pub(crate) async fn check_forgotten(
    first: &Succession,
    context: &CoordinatorContext,
) -> Result<(), Rejection> {
    let (store, name) = (first.job.store.as_ref(), &first.job.graph.name);
    let newest = newest(store, name, |job| context.table.details(job).is_some()).await.map_err(|error| {
        let why = format!("{} [{}]", report(&error), error.code());
        Rejection::of(format!("'{}' cannot be searched for earlier state of the job: {why}", store.url()))
    })?;
    let start = first.found.as_ref().map(|(_, point)| point.manifest.created_unix_ms);
    match newest.filter(|(created, _)| Some(*created) > start) {
        None => Ok(()),
        Some((_, directory)) => Err(Rejection::of(format!(
            "another or an earlier cluster has run '{name}', and this start would write its rows again: go on \
             with -s {}/{directory}, or give the job a checkpoint directory of its own",
            store.url().trim_end_matches('/')
        ))),
    }
}

/// The time and directory of the newest checkpoint that an unknown job of this name has left.
async fn newest(
    store: &dyn CheckpointStore,
    name: &str,
    is_known: impl Fn(JobId) -> bool,
) -> Result<Option<(i64, String)>, CheckpointError> {
    let mut last = BTreeMap::new();
    for object in store.list("").await? {
        if let Some(ObjectName::Manifest { job, incarnation, checkpoint }) = layout::parse(&object.path) {
            let greatest = last.entry((job, incarnation)).or_insert(checkpoint);
            *greatest = checkpoint.max(*greatest);
        }
    }
    last.retain(|(job, _), _| !is_known(*job));
    let mut newest = None;
    for ((job, incarnation), checkpoint) in last {
        match read_manifest(store, &layout::checkpoint_manifest(job, incarnation, checkpoint)).await {
            Ok(manifest) if manifest.job_name == name => {
                let directory = layout::checkpoint_directory(job, incarnation, checkpoint);
                newest = newest.max(Some((manifest.created_unix_ms, directory)));
            }
            Err(error @ CheckpointError::Unreachable { .. }) => return Err(error),
            // The damaged or replaced manifest of some other job must not keep all new ones out.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(newest)
}
