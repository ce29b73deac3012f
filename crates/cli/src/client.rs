//! The commands that send a single request to a coordinator, and print its answer.

pub use weir_client::connection::{Client, channel, connect, refused, signed};
use weir_client::jobs as api;
pub use weir_client::jobs::{absolute_directory, find as find_job, list as jobs};
use weir_client::named::NamedJobs;
use weir_proto::v1;

use crate::arguments::{CancelOptions, JobOptions, RescaleOptions, SavepointOptions, StopOptions, Target};
use crate::named::listing;
use crate::output::line;
use crate::report;

/// `weir list`.
pub async fn list(options: &Target) -> anyhow::Result<()> {
    let mut client = connect(&options.coordinator).await?;
    line(&report::list(&jobs(&mut client).await?));
    let named = NamedJobs::connect(&options.coordinator).await?.list().await?;
    if !named.is_empty() {
        line(&format!("\n{}", listing::jobs(&named)));
    }
    Ok(())
}

/// `weir info`.
pub async fn info(options: &JobOptions) -> anyhow::Result<()> {
    let mut client = connect(&options.target.coordinator).await?;
    let job_id = find_job(&mut client, &options.job).await;
    let named = NamedJobs::connect(&options.target.coordinator).await?.list().await?;
    let is_meant =
        |job: &&v1::NamedJob| job_id.as_ref().map_or(job.name == options.job, |id| job.job_id == *id);
    let status = named.iter().find(is_meant).map(listing::status);
    status.iter().for_each(|status| line(status));
    // A named job may have had no run yet, or none that the archive still has.
    if job_id.is_ok() || status.is_none() {
        line(&report::info(&api::details(&mut client, &job_id?).await?));
    }
    Ok(())
}

/// `weir cancel`.
pub async fn cancel(options: &CancelOptions) -> anyhow::Result<()> {
    let (mut client, job_id) = open(&options.job).await?;
    let answer = api::cancel(&mut client, &job_id, options.abandon_output).await?;
    line(&format!("Cancelling job {job_id}."));
    for sink in answer.abandoned {
        let count = sink.committable_count;
        line(&format!(
            "Given up: what is not visible yet of the last {count} parts of sink '{}'.",
            sink.operator
        ));
    }
    Ok(())
}

/// `weir publish`.
pub async fn publish(options: &JobOptions) -> anyhow::Result<()> {
    let (mut client, job_id) = open(options).await?;
    api::publish(&mut client, &job_id).await?;
    line(&format!(
        "Publishing the output of job {job_id}; 'weir info {job_id}' shows whether it is FINISHED."
    ));
    Ok(())
}

/// `weir stop`. Without a directory for a savepoint, the coordinator chooses how the state is kept.
pub async fn stop(options: &StopOptions) -> anyhow::Result<()> {
    let (mut client, job_id) = open(&options.job).await?;
    let request =
        api::stop_request(&mut client, &job_id, options.savepoint_path.as_deref(), options.drain).await?;
    if !request.savepoint {
        let named = NamedJobs::connect(&options.job.target.coordinator).await?.list().await?;
        let path = api::stop(&mut client, request).await?;
        if let Some(job) = named.iter().find(|job| job.job_id == job_id) {
            line(&match options.drain {
                true => format!("Draining '{}', which finishes and keeps no state.", job.name),
                false => format!("Suspending '{0}' with its state: `weir resume {0}` starts it.", job.name),
            });
            return Ok(());
        }
        line(&match path.is_empty() {
            true => format!("Stopping job {job_id}, which finishes and keeps no state."),
            false => format!("Job {job_id} has stopped. To go on from its state, start it with -s {path}"),
        });
        return Ok(());
    }
    line(&format!("Suspending job \"{job_id}\" with a savepoint."));
    line(&format!("Savepoint completed. Path: {}", api::stop(&mut client, request).await?));
    Ok(())
}

/// `weir savepoint`.
pub async fn savepoint(options: &SavepointOptions) -> anyhow::Result<()> {
    let mut client = connect(&options.target.coordinator).await?;
    if let Some(path) = &options.dispose {
        let path = absolute_directory(path)?;
        line(&format!("Disposing savepoint '{path}'."));
        api::dispose(&mut client, &path, options.definitions.iter().cloned().collect()).await?;
        line("Savepoint disposed.");
        return Ok(());
    }
    let job_id = find_job(&mut client, options.job.as_deref().unwrap_or_default()).await?;
    line(&format!("Triggering savepoint for job {job_id}."));
    line("Waiting for response...");
    let path = api::savepoint(&mut client, &job_id, options.directory.as_deref()).await?;
    line(&format!("Savepoint completed. Path: {path}"));
    line("You can resume your program from this savepoint with the run command.");
    Ok(())
}

/// `weir checkpoint`.
pub async fn checkpoint(options: &JobOptions) -> anyhow::Result<()> {
    let (mut client, job_id) = open(options).await?;
    line(&format!("Triggering checkpoint for job {job_id}."));
    line("Waiting for response...");
    let taken = api::checkpoint(&mut client, &job_id).await?;
    line(&format!("Checkpoint {} for job {job_id} completed. Path: {}", taken.checkpoint_id, taken.path));
    line("You can resume your program from this checkpoint with the run command.");
    Ok(())
}

/// `weir rescale`.
pub async fn rescale(options: &RescaleOptions) -> anyhow::Result<()> {
    let (mut client, job_id) = open(&options.job).await?;
    let parallelism = options.parallelism;
    line(&format!("Rescaling job {job_id} to parallelism {parallelism}."));
    let rescaled = api::rescale(&mut client, &job_id, parallelism).await?;
    line(&format!(
        "Rescaled from checkpoint {}; nothing was processed for {}.",
        rescaled.checkpoint_id,
        crate::output::duration_ms(rescaled.pause_ms)
    ));
    Ok(())
}

/// Connects, and finds the job.
///
/// **Errors**: as [`connect`] and [`find_job`].
pub async fn open(options: &JobOptions) -> anyhow::Result<(Client, String)> {
    let mut client = connect(&options.target.coordinator).await?;
    let job_id = find_job(&mut client, &options.job).await?;
    Ok((client, job_id))
}
