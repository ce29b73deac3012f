//! Finds the state of a named job that the coordinators have forgotten, as after the loss of their volumes.
//! A start without that state would publish the job's rows again.

use std::collections::{BTreeMap, BTreeSet};

use chrono::DateTime;
use weir_checkpoint::layout::{self, ObjectName};
use weir_checkpoint::{CheckpointError, CheckpointStore, read_manifest};
use weir_core::error::report;
use weir_core::{JobId, Problem};

use super::succession::{Rejection, Succession};
use crate::job::master::CoordinatorContext;
use crate::job::submit::whole_job;

const OTHER_START: &str = "to start without state, pass --fresh or choose an empty checkpoint directory";

/// What unknown jobs have left in a store.
#[derive(Default)]
struct Remains {
    /// The time and directory of the newest checkpoint of the name.
    newest: Option<(i64, String)>,
    /// Why the name in some manifest is unknown.
    unreadable: Option<CheckpointError>,
}

/// Refuses the first revision of a job if its store has newer state of that name than it starts from.
/// Returns warnings.
pub(crate) async fn check_forgotten(
    first: &Succession,
    context: &CoordinatorContext,
) -> Result<Vec<Problem>, Rejection> {
    let (store, name) = (first.job.store.as_ref(), &first.job.graph.name);
    let url = store.url().trim_end_matches('/');
    let doubt = |error: CheckpointError| {
        format!("'{url}' may have earlier state of this job: {} [{}]", report(&error), error.code())
    };
    let found = search(store, name, |job| context.table.details(job).is_some()).await;
    let found = found.map_err(|error| Rejection::of(format!("{}; {OTHER_START}", doubt(error))))?;
    let start = first.found.as_ref().map(|(_, point)| point.manifest.created_unix_ms);
    let Some((created, directory)) = found.newest.filter(|(created, _)| Some(*created) > start) else {
        return Ok(found.unreadable.map(|error| whole_job("", doubt(error))).unwrap_or_default());
    };
    let time = DateTime::from_timestamp(created / 1000, 0).unwrap_or_default();
    Err(Rejection::of(format!(
        "a job '{name}' that this cluster does not know took a checkpoint at {time}. If that job has \
         stopped and written nothing since, go on with -s {url}/{directory}, so that no rows repeat; \
         {OTHER_START}"
    )))
}

async fn search(
    store: &dyn CheckpointStore,
    name: &str,
    is_known: impl Fn(JobId) -> bool,
) -> Result<Remains, CheckpointError> {
    let mut runs = BTreeMap::<_, BTreeSet<_>>::new();
    for object in store.list("").await? {
        if let Some(ObjectName::Manifest { job, incarnation, checkpoint }) = layout::parse(&object.path) {
            runs.entry((job, incarnation)).or_default().insert(checkpoint);
        }
    }
    runs.retain(|(job, _), _| !is_known(*job));
    let mut found = Remains::default();
    for ((job, incarnation), checkpoints) in runs {
        for checkpoint in checkpoints.into_iter().rev() {
            match read_manifest(store, &layout::checkpoint_manifest(job, incarnation, checkpoint)).await {
                Ok(manifest) => {
                    let directory = layout::checkpoint_directory(job, incarnation, checkpoint);
                    let own = (manifest.job_name == name).then_some((manifest.created_unix_ms, directory));
                    found.newest = found.newest.max(own);
                    break;
                }
                Err(error @ (CheckpointError::Unreachable { .. } | CheckpointError::Permission { .. })) => {
                    return Err(error);
                }
                // The damaged or replaced manifest of some other job must not keep all new ones out.
                Err(error) => found.unreadable = Some(error),
            }
        }
    }
    Ok(found)
}
