//! SQL's `STOP JOB`. It ends when its job has, since the next statement may write to the same place.

use std::time::Duration;

use anyhow::bail;
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1::{self, JobState, TaskState};

use crate::connection::Client;
use crate::jobs::{self, SAVEPOINT_DIR, is_terminal, state_name};

/// How long a job that was just submitted, or restarts, may take to run.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a job may take to process and publish what it has read.
const END_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn state(job: &v1::JobDetails) -> JobState {
    job.summary.as_ref().map(v1::JobSummary::state).unwrap_or_default()
}

fn runs(job: &v1::JobDetails) -> bool {
    let mut tasks = job.vertices.iter().flat_map(|vertex| &vertex.subtasks);
    state(job) == JobState::Running
        && tasks.all(|task| matches!(task.state(), TaskState::Running | TaskState::Finished))
}

/// The job when it is ready or has ended, or else after the timeout.
async fn poll(
    client: &mut Client,
    job_id: &str,
    timeout: Duration,
    is_ready: fn(&v1::JobDetails) -> bool,
) -> anyhow::Result<v1::JobDetails> {
    let clock = SystemClock::default();
    let deadline = clock.monotonic() + timeout;
    loop {
        let job = jobs::details(client, job_id).await?;
        if is_ready(&job) || is_terminal(state(&job)) || clock.monotonic() >= deadline {
            return Ok(job);
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Stops the job with this id or name, and returns the path of its savepoint. With a `directory` it must take
/// one; the empty directory is the job's own. Otherwise it stops as by `weir stop`, and is cancelled if it
/// neither comes to run nor has a checkpoint to lose.
pub async fn stop_job(
    client: &mut Client,
    job: &str,
    directory: Option<String>,
    drain: bool,
) -> anyhow::Result<Option<String>> {
    let job_id = jobs::details(client, job).await?.summary.unwrap_or_default().job_id;
    let job = poll(client, &job_id, START_TIMEOUT, runs).await?;
    let has_directory = job.config.get(SAVEPOINT_DIR).is_some_and(|own| !own.is_empty());
    if directory.as_deref() == Some("") && !has_directory {
        bail!("say where the savepoint goes: SET '{SAVEPOINT_DIR}' = '...'");
    }
    let has_state = job.checkpoints.as_ref().is_some_and(|of| of.completed_count > 0);
    if runs(&job) || has_state || directory.is_some() || drain {
        let (savepoint, savepoint_directory) =
            (directory.is_some() || has_directory, directory.unwrap_or_default());
        let request = v1::StopJobRequest { job_id: job_id.clone(), drain, savepoint, savepoint_directory };
        let path = jobs::stop(client, request).await?;
        // A stop with a savepoint is answered at the job's end.
        if !path.is_empty() {
            return Ok(Some(path));
        }
    } else {
        jobs::cancel(client, &job_id, false).await?;
    }
    match state(&poll(client, &job_id, END_TIMEOUT, |_| false).await?) {
        JobState::Finished | JobState::Canceled => Ok(None),
        state => bail!("job {job_id} has taken the order, and is {}: see `weir info`", state_name(state)),
    }
}
