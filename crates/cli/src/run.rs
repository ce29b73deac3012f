//! `weir run` and `weir local run`: submit a job, show its progress and print how it ended. Both use the same
//! client; `weir local run` starts a cluster first.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, bail};
use tonic::Code;
use weir_client::documents;
pub(crate) use weir_client::submission::MAY_BE_ACCEPTED;
use weir_client::submission::{self, Accepted, LEADER_TIMEOUT, RECONNECT_PAUSE};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_graph::SubmittedJob;
use weir_graph::limits::PARALLELISM_MAX;
use weir_proto::{leader, v1};

use crate::arguments::{LocalRunOptions, RestoreOptions, RunOptions};
use crate::client::{self, Client};
use crate::embedded::{Cluster, ClusterOptions};
use crate::job_file::{self, JobText};
use crate::output::{line, warning};
use crate::progress::ProgressLine;
use crate::report::{failure, is_terminal};
use crate::servers;
use crate::signals::Signals;
use crate::summary;

/// The configuration key for the directory of checkpoints.
const CHECKPOINT_DIR: &str = "execution.checkpointing.dir";
/// The configuration key that says whether they are kept after the job.
const CHECKPOINT_RETENTION: &str = "execution.checkpointing.externalized-checkpoint-retention";

/// What a signal does to the job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnSignal {
    /// The job goes on without this client.
    Leave,
    /// The job is cancelled.
    Cancel,
}

/// `weir run` with a job file.
///
/// **Errors**: the job was refused, or did not finish.
pub async fn remote(options: RunOptions) -> anyhow::Result<()> {
    let file = job_file::text_of(&options.job)?;
    remote_text(options, file).await
}

pub(crate) async fn remote_text(options: RunOptions, file: JobText) -> anyhow::Result<()> {
    let (job, text) = job_file::complete_text(&options.job, file).await?;
    let (client, job_id) = submit_to_leaders(&job, &options.restore, &options.target.coordinator).await?;
    let signals = (!options.detached).then(Signals::listen);
    line(&format!("Job has been submitted with JobID {job_id}"));
    documents::attach(&options.target.coordinator, &job_id, text).await;
    let Some(signals) = signals else { return Ok(()) };
    let job = (job_id.as_str(), options.target.coordinator.as_str());
    let ended = follow_leaders(client, job, &mut signals?, OnSignal::Leave).await?;
    print_outcome(&ended, options.summary.as_deref())
}

/// Submits a job, and shows its risks.
pub(crate) async fn submit_to_leaders(
    job: &SubmittedJob,
    restore: &RestoreOptions,
    address: &str,
) -> anyhow::Result<(Client, String)> {
    let (client, accepted) = submission::submit(address, request(job, restore)?).await?;
    Ok((client, shown(accepted)))
}

/// Shows the progress of a job until it ends. If its coordinator goes and there are others, one of them leads
/// soon.
pub(crate) async fn follow_leaders(
    mut client: Client,
    (job_id, address): (&str, &str),
    signals: &mut Signals,
    on_signal: OnSignal,
) -> anyhow::Result<v1::JobDetails> {
    let clock = SystemClock::default();
    let has_others = leader::addresses(address).len() > 1;
    loop {
        let ended = follow(&mut client, job_id, signals, on_signal).await;
        let goes_on = match &ended {
            Ok(job) => job.summary.clone().unwrap_or_default().state() == v1::JobState::Suspended,
            Err(error) => error.is::<LostCoordinator>(),
        };
        if !has_others || !goes_on {
            return ended;
        }
        let lost_at = clock.monotonic();
        client = loop {
            clock.sleep(RECONNECT_PAUSE).await;
            match client::connect(address).await {
                Ok(client) => break client,
                Err(error) if clock.monotonic() - lost_at > LEADER_TIMEOUT => return Err(error),
                Err(_) => {}
            }
        };
    }
}

/// The coordinator has gone while a job was followed.
#[derive(Debug, thiserror::Error)]
enum LostCoordinator {
    #[error("lost the coordinator while following job {job_id}")]
    Broken { job_id: String, source: tonic::Status },
    #[error("the coordinator sends no more updates of job {job_id}; its last known state is {state}")]
    Silent { job_id: String, state: &'static str },
}

/// `weir local run` with a job file.
///
/// **Errors**: the job was refused or did not finish, or the cluster does not start.
pub async fn local(options: LocalRunOptions) -> anyhow::Result<()> {
    let file = job_file::text_of(&options.job)?;
    local_text(options, file).await
}

pub(crate) async fn local_text(options: LocalRunOptions, file: JobText) -> anyhow::Result<()> {
    let (mut job, text) = job_file::complete_text(&options.job, file).await?;
    forget_checkpoints(&mut job);
    let mut signals = Signals::listen()?;
    let (mut cluster, _directory) = start_temporary_cluster(options.memory, options.http).await?;
    let (mut client, address) = (cluster.client().await?, cluster.address.to_string());
    let running = async {
        let job_id = submit_in(&mut client, &job, &options.restore, &mut signals).await?;
        if options.http.is_some() {
            documents::attach(&address, &job_id, text).await;
        }
        follow(&mut client, &job_id, &mut signals, OnSignal::Cancel).await
    };
    let ended = tokio::select! {
        ended = running => ended,
        error = cluster.broken() => Err(error),
    };
    drop((client, signals));
    let stopped = cluster.stop().await;
    print_outcome(&ended?, options.summary.as_deref())?;
    stopped
}

const NO_RETENTION: &str = "NO_EXTERNALIZED_CHECKPOINTS";

/// Prepares a job for a temporary cluster.
pub(crate) fn forget_checkpoints(job: &mut SubmittedJob) {
    if !job.config.contains_key(CHECKPOINT_DIR) {
        // Checkpoints are in a directory that is removed with this process. If they were kept, hidden output
        // would be too.
        job.config.insert(CHECKPOINT_RETENTION.to_owned(), NO_RETENTION.into());
    }
}

/// Starts a cluster in this process. Its files are removed when the directory is dropped.
pub(crate) async fn start_temporary_cluster(
    memory: Option<u64>,
    http: Option<SocketAddr>,
) -> anyhow::Result<(Cluster, tempfile::TempDir)> {
    let data = crate::scratch::directory("weir-local-").context("make a directory for the cluster")?;
    let mut cluster_options = ClusterOptions::new(data.path());
    // As many slots as any job may need, because this cluster has only one user.
    cluster_options.slots = PARALLELISM_MAX;
    cluster_options.http = http;
    cluster_options.metrics_render = http.map(|_| servers::metrics_render());
    weir::trim::start(memory).context("watch the memory of the process")?;
    cluster_options.memory_bytes = memory;
    servers::write_crashes(&cluster_options.worker_dir());
    Ok((crate::engine().start(cluster_options).await?, data))
}

/// Submits a job and follows it to its end. A signal cancels it.
pub(crate) async fn run_in(
    mut client: Client,
    job: &SubmittedJob,
    restore: &RestoreOptions,
    mut signals: Signals,
) -> anyhow::Result<v1::JobDetails> {
    let job_id = submit_in(&mut client, job, restore, &mut signals).await?;
    follow(&mut client, &job_id, &mut signals, OnSignal::Cancel).await
}

async fn submit_in(
    client: &mut Client,
    job: &SubmittedJob,
    restore: &RestoreOptions,
    signals: &mut Signals,
) -> anyhow::Result<String> {
    let submitting = client.submit_job(client::signed(request(job, restore)?));
    let answer = signals.unless("the submission", submitting).await?;
    let job_id =
        shown(submission::accepted(answer.map_err(|status| client::refused(&status))?.into_inner())?);
    tracing::info!(job = job_id, "job has been submitted");
    Ok(job_id)
}

pub(crate) fn request(job: &SubmittedJob, restore: &RestoreOptions) -> anyhow::Result<v1::SubmitJobRequest> {
    let request = submission::request(job, restore.from_savepoint.as_deref())?;
    Ok(v1::SubmitJobRequest { allow_non_restored_state: restore.allow_non_restored_state, ..request })
}

/// Shows the risks of a job, and returns its id.
fn shown(accepted: Accepted) -> String {
    accepted.risks.iter().for_each(|risk| warning(&format!("Risk: {risk}")));
    accepted.job_id
}

/// Shows the progress of a job until it ends.
async fn follow(
    client: &mut Client,
    job_id: &str,
    signals: &mut Signals,
    on_signal: OnSignal,
) -> anyhow::Result<v1::JobDetails> {
    let clock = SystemClock::default();
    let mut progress = ProgressLine::on_standard_error();
    let request = v1::WatchJobRequest {
        job_id: job_id.to_owned(),
        interval_ms: u32::try_from(progress.interval().as_millis()).unwrap_or(0),
    };
    let mut updates =
        client.watch_job(request).await.map_err(|status| client::refused(&status))?.into_inner();
    let mut last = None;
    let mut is_asked_to_end = false;
    loop {
        let update = tokio::select! {
            update = updates.message() => {
                update.map_err(|source| LostCoordinator::Broken { job_id: job_id.to_owned(), source })?
            }
            () = signals.next() => {
                if is_asked_to_end || on_signal == OnSignal::Leave {
                    bail!("job {job_id} is still running; `weir cancel {job_id}` cancels it");
                }
                is_asked_to_end = true;
                progress.say("Cancelling the job. A second signal ends this command at once.");
                let request = v1::CancelJobRequest { job_id: job_id.to_owned(), ..Default::default() };
                match client.cancel_job(client::signed(request)).await {
                    // Its input has ended and its output is being published, so it finishes soon.
                    Err(status) if status.code() == Code::FailedPrecondition => {
                        progress.say(status.message());
                    }
                    answer => drop(answer.map_err(|status| client::refused(&status))?),
                }
                continue;
            }
        };
        match update {
            Some(job) if is_terminal(job.summary.clone().unwrap_or_default().state()) => {
                progress.end(&job);
                return Ok(job);
            }
            Some(job) => {
                progress.show(&job, clock.monotonic());
                last = Some(job);
            }
            None => {
                let state = last
                    .and_then(|job| job.summary)
                    .map_or("unknown", |summary| crate::report::state_name(summary.state()));
                return Err(LostCoordinator::Silent { job_id: job_id.to_owned(), state }.into());
            }
        }
    }
}

/// Prints the last warning of a job's steps.
pub(crate) fn print_warning(job: &v1::JobDetails) {
    let findings = job.vitals.iter().flat_map(|vitals| &vitals.findings);
    findings.filter(|found| found.kind == "warning").for_each(|found| warning(&found.text));
}

/// Prints the results of a job that has ended.
///
/// **Errors**: the job did not finish.
pub(crate) fn print_outcome(job: &v1::JobDetails, summary_file: Option<&Path>) -> anyhow::Result<()> {
    print_warning(job);
    if let Some(path) = summary_file {
        let text = format!("{:#}\n", summary::json(job));
        std::fs::write(path, text).with_context(|| format!("write the summary '{}'", path.display()))?;
    }
    let job_summary = job.summary.clone().unwrap_or_default();
    if job_summary.state() == v1::JobState::Finished {
        summary::hash_lines(job).iter().for_each(|text| line(text));
        return Ok(());
    }
    if let Some(cause) = &job.failure {
        eprint!("{}", failure(cause));
    }
    if job_summary.state() == v1::JobState::Suspended {
        bail!("job '{}' is SUSPENDED: it goes on when its coordinator is started again", job_summary.name);
    }
    // What a temporary cluster retains is removed with it.
    let is_temporary = job.config.get(CHECKPOINT_RETENTION).is_some_and(|value| value == NO_RETENTION);
    if job_summary.state() == v1::JobState::Canceled
        && !is_temporary
        && let Some(way) = crate::report::way_to_go_on(job)
    {
        eprintln!("To go on from its state, {way}");
    }
    bail!("job '{}' is {}", job_summary.name, crate::report::state_name(job_summary.state()))
}
