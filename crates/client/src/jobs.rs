//! Finds jobs, and gives them commands. Each function needs the complete id, which [`find`] gives.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{anyhow, bail};
use weir_graph::SubmittedJob;
use weir_proto::convert::job_from_proto;
use weir_proto::v1;

use crate::connection::{Client, refused, signed};

/// Digits of a complete job id.
const JOB_ID_DIGITS: usize = 32;
/// The configuration key for the directory of a job's savepoints.
pub const SAVEPOINT_DIR: &str = "execution.checkpointing.savepoint-dir";
/// Time between two reports on a job that is awaited.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// The name of a state as in Flink: `RUNNING`.
pub fn state_name(state: v1::JobState) -> &'static str {
    let name = state.as_str_name();
    name.strip_prefix("JOB_STATE_").unwrap_or(name)
}

/// Whether a job in this state has ended, at least until its coordinator is restarted.
pub fn is_terminal(state: v1::JobState) -> bool {
    use v1::JobState::{Canceled, Failed, Finished, Suspended};
    matches!(state, Failed | Canceled | Finished | Suspended)
}

pub(crate) fn answer<T>(result: Result<tonic::Response<T>, tonic::Status>) -> anyhow::Result<T> {
    result.map(tonic::Response::into_inner).map_err(|status| refused(&status))
}

/// All jobs, newest first.
pub async fn list(client: &mut Client) -> anyhow::Result<Vec<v1::JobSummary>> {
    Ok(answer(client.list_jobs(v1::ListJobsRequest {}).await)?.jobs)
}

/// The complete id of the job that has this name, or whose id begins with it. A name means the job that has
/// not ended, or else the newest.
///
/// **Errors**: no such job, or more than one.
pub async fn find(client: &mut Client, name_or_id: &str) -> anyhow::Result<String> {
    let prefix = name_or_id.to_ascii_lowercase();
    if prefix.len() == JOB_ID_DIGITS && prefix.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(prefix);
    }
    let jobs = if prefix.is_empty() { Vec::new() } else { list(client).await? };
    let named = weir_proto::job_named(&jobs, name_or_id).map_err(anyhow::Error::msg)?;
    // A name like `db` begins some id of a full archive.
    let begins = |job: &v1::JobSummary| {
        job.job_id.starts_with(&prefix) && !(named.is_some() && is_terminal(job.state()))
    };
    let found = Vec::from_iter(jobs.iter().filter(|job| begins(job) || Some(*job) == named));
    match &found[..] {
        [job] => Ok(job.job_id.clone()),
        [] => bail!(
            "there is no job whose id begins with '{name_or_id}', or of that name; `weir list` shows them"
        ),
        several => {
            let ids: Vec<_> = several.iter().map(|job| job.job_id.as_str()).collect();
            bail!("several jobs begin with '{prefix}' or have that name: {}", ids.join(", "))
        }
    }
}

/// The state, counters and checkpoints of a job.
pub async fn details(client: &mut Client, job_id: &str) -> anyhow::Result<v1::JobDetails> {
    answer(client.get_job(v1::GetJobRequest { job_id: job_id.to_owned() }).await)
}

/// A job as it was submitted.
pub async fn graph(client: &mut Client, job_id: &str) -> anyhow::Result<SubmittedJob> {
    let graph = answer(client.get_job_graph(v1::GetJobRequest { job_id: job_id.to_owned() }).await)?;
    job_from_proto(graph).map_err(|error| anyhow!("{error}"))
}

/// Waits until a job has ended, however it does.
pub async fn wait(client: &mut Client, job_id: &str) -> anyhow::Result<v1::JobDetails> {
    let interval_ms = WAIT_INTERVAL.as_millis() as u32;
    let mut updates =
        answer(client.watch_job(v1::WatchJobRequest { job_id: job_id.into(), interval_ms }).await)?;
    while let Some(job) = updates.message().await.map_err(|status| refused(&status))? {
        if job.summary.as_ref().is_some_and(|summary| is_terminal(summary.state())) {
            return Ok(job);
        }
    }
    bail!("the coordinator sends no more updates of job {job_id}")
}

/// Cancels a job. With `abandon_output`, output that cannot be published is given up.
pub async fn cancel(
    client: &mut Client,
    job_id: &str,
    abandon_output: bool,
) -> anyhow::Result<v1::CancelJobResponse> {
    answer(client.cancel_job(signed(v1::CancelJobRequest { job_id: job_id.into(), abandon_output })).await)
}

/// Tries again to publish the output of a job that has failed.
pub async fn publish(client: &mut Client, job_id: &str) -> anyhow::Result<()> {
    answer(client.publish_job(signed(v1::PublishJobRequest { job_id: job_id.into() })).await).map(drop)
}

/// The request that stops a job. It asks for a savepoint if the caller or the job has a directory for one.
/// Otherwise the coordinator chooses how the state is kept.
pub async fn stop_request(
    client: &mut Client,
    job_id: &str,
    directory: Option<&str>,
    drain: bool,
) -> anyhow::Result<v1::StopJobRequest> {
    let has_own = details(client, job_id).await?.config.get(SAVEPOINT_DIR).is_some_and(|own| !own.is_empty());
    let savepoint_directory = absolute_or_empty(directory)?;
    let savepoint = has_own || !savepoint_directory.is_empty();
    Ok(v1::StopJobRequest { job_id: job_id.to_owned(), drain, savepoint, savepoint_directory })
}

/// Stops a job. Returns the path of its savepoint, which is empty if it takes none.
pub async fn stop(client: &mut Client, request: v1::StopJobRequest) -> anyhow::Result<String> {
    Ok(answer(client.stop_job(signed(request)).await)?.savepoint_path)
}

/// Takes a savepoint, by default in the job's directory for them. Returns its path.
pub async fn savepoint(client: &mut Client, job_id: &str, directory: Option<&str>) -> anyhow::Result<String> {
    let (job_id, directory) = (job_id.to_owned(), absolute_or_empty(directory)?);
    let request = v1::TakeCheckpointRequest { job_id, savepoint: true, directory };
    Ok(answer(client.take_checkpoint(signed(request)).await)?.path)
}

/// Deletes a savepoint. `config` has the keys that its store needs.
pub async fn dispose(
    client: &mut Client,
    path: &str,
    config: BTreeMap<String, String>,
) -> anyhow::Result<()> {
    let request =
        v1::DisposeSavepointRequest { path: absolute_directory(path)?, config: config.into_iter().collect() };
    answer(client.dispose_savepoint(request).await).map(drop)
}

/// Takes a checkpoint now.
pub async fn checkpoint(client: &mut Client, job_id: &str) -> anyhow::Result<v1::TakeCheckpointResponse> {
    let request = v1::TakeCheckpointRequest { job_id: job_id.to_owned(), ..Default::default() };
    answer(client.take_checkpoint(signed(request)).await)
}

/// Changes the parallelism of a job.
pub async fn rescale(
    client: &mut Client,
    job_id: &str,
    parallelism: u32,
) -> anyhow::Result<v1::RescaleJobResponse> {
    answer(client.rescale_job(signed(v1::RescaleJobRequest { job_id: job_id.into(), parallelism })).await)
}

pub(crate) fn absolute_or_empty(directory: Option<&str>) -> anyhow::Result<String> {
    Ok(directory.map(absolute_directory).transpose()?.unwrap_or_default())
}

/// Makes the path of a directory absolute, because the coordinator may have another working directory.
///
/// **Errors**: a relative path if there is no working directory.
pub fn absolute_directory(directory: &str) -> anyhow::Result<String> {
    if directory.contains("://") || directory.starts_with("file:") {
        return Ok(directory.to_owned());
    }
    Ok(std::path::absolute(directory)?.display().to_string())
}
