//! Keeps the state of a dbt model between two runs of dbt. Its adapter for Flink restores only the savepoint
//! that it has just taken. After a model was refused, suspended or has failed, it would start without state,
//! and write its rows again.

use weir_client::jobs::{is_terminal, state_name};
use weir_proto::v1::{JobEvent, JobState, JobSummary, ListJobsResponse};
use weir_sql::PreparedJob;
use weir_sql::settings::JOB_NAME;

use crate::cluster::Cluster;
use crate::error::{ApiError, Result};

/// What the adapter writes into the statement of such a model.
const HINT: &str = "/** upgrade_mode('savepoint') */";
const RETENTION: &str = "execution.checkpointing.externalized-checkpoint-retention";
const OTHER_START: &str =
    "to start from another savepoint or none, run it once with upgrade_mode 'stateless'";

/// What an insert starts from; empty for nothing. A streaming model that is to keep its state starts from
/// the newest, and keeps its checkpoints when it is cancelled.
pub(super) async fn prepare_restore(
    cluster: &Cluster,
    statement: &str,
    job: &mut PreparedJob,
) -> Result<String> {
    let given = job.settings.restore_path().unwrap_or_default().to_owned();
    if job.is_bounded || job.settings.get(JOB_NAME).is_none() || !statement.to_lowercase().contains(HINT) {
        return Ok(given);
    }
    job.job.config.entry(RETENTION.to_owned()).or_insert("RETAIN_ON_CANCELLATION".into());
    let listed = cluster.listing().await?;
    if given.is_empty() && may_be_forgotten(&listed, &job.job.name) {
        return Err(ApiError::conflict(format!(
            "the cluster may have forgotten the last job of the model '{}': {OTHER_START}",
            job.job.name
        )));
    }
    match last_state(cluster, listed.jobs, &job.job.name).await? {
        // A path in a model's file stays there for all later runs.
        Some(last) if !given.is_empty() && given != last => Err(ApiError::conflict(format!(
            "the model has newer state in {last}: remove execution.savepoint.path, or, {OTHER_START}"
        ))),
        last => Ok(last.unwrap_or(given)),
    }
}

/// Whether a model that seems new could have had a job, which a full archive has dropped.
pub(super) fn may_be_forgotten(listed: &ListJobsResponse, name: &str) -> bool {
    listed.is_archive_full && listed.jobs.iter().all(|job| job.name != name)
}

/// The newest state that a job of this name has left; `None` if none has had any.
///
/// **Errors**: such a job still runs, or its state is gone.
async fn last_state(cluster: &Cluster, jobs: Vec<JobSummary>, name: &str) -> Result<Option<String>> {
    let refused = |why: String| Err(ApiError::conflict(format!("the model '{name}' {why}")));
    let is_gone = || refused(format!("has left no state: {OTHER_START}"));
    // The submission of a job that ended before its first checkpoint. It names the job that it went on from.
    let mut origin: Option<JobEvent> = None;
    for summary in jobs.into_iter().filter(|job| job.name == name) {
        let (job_id, state) = (&summary.job_id, summary.state());
        if !is_terminal(state) || state == JobState::Suspended {
            return refused(format!("is {} as job {job_id}: run dbt again", state_name(state)));
        }
        let job = cluster.job(job_id).await?;
        let has_finished = state == JobState::Finished;
        if !has_finished && job.checkpoints.is_none_or(|of| of.completed_count == 0) {
            match job.timeline.into_iter().flat_map(|of| of.events).find(|event| event.kind == "submitted") {
                Some(event) if event.checkpoint_id == 0 && origin.is_none() => return Ok(None),
                Some(event) => _ = origin.get_or_insert(event),
                None => return is_gone(),
            }
            continue;
        }
        let mut retained = job.retained.unwrap_or_default();
        // A job that has finished may have published rows after its last checkpoint.
        let path =
            if has_finished { retained.savepoint } else { retained.checkpoints.pop().unwrap_or_default() };
        let is_newest = !path.is_empty() && origin.is_none_or(|event| event.goes_on_from(job_id));
        return if is_newest { Ok(Some(path)) } else { is_gone() };
    }
    if origin.is_some() { is_gone() } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_model_is_new_only_while_the_archive_has_room() {
        let ended =
            JobSummary { name: "known".into(), state: JobState::Finished.into(), ..Default::default() };
        let listed = |is_archive_full| ListJobsResponse { jobs: vec![ended.clone()], is_archive_full };
        assert!(may_be_forgotten(&listed(true), "other"));
        assert!(!may_be_forgotten(&listed(true), "known") && !may_be_forgotten(&listed(false), "other"));
    }
}
