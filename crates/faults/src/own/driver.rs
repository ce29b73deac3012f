//! One job on the cluster of a run: starts it, looks at it, and gives it the orders of an operator.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use weir_client::connection::connect;
use weir_client::named::NamedJobs;
use weir_client::submission::{self, RefusedJob};
use weir_client::{documents, jobs};
use weir_core::Problem;
use weir_graph::SubmittedJob;
use weir_proto::convert::job_to_proto;
use weir_proto::v1::{self, ApplyOutcome, JobState, NamedJobPhase as Phase};

/// A frozen coordinator never answers.
const LOOK_MAX: Duration = Duration::from_secs(5);

pub(super) struct Driver {
    coordinators: String,
    job: SubmittedJob,
    /// `None` for a named job, which has another after each stop and upgrade.
    id: Option<String>,
}

/// How a job is doing.
pub(super) struct Look {
    pub(super) state: JobState,
    pub(super) has_checkpoint: bool,
    /// Changes as long as rows move.
    pub(super) progress: u64,
    /// What it has failed by, or waits for.
    pub(super) trouble: String,
    /// The totals of its sinks, once it has finished.
    pub(super) reports: Vec<v1::SinkReport>,
}

impl Driver {
    pub(super) async fn submit(coordinators: &str, job: SubmittedJob) -> anyhow::Result<Driver> {
        let (_, accepted) = submission::submit(coordinators, submission::request(&job, None)?).await?;
        Ok(Driver { coordinators: coordinators.to_owned(), job, id: Some(accepted.job_id) })
    }

    /// Starts it as a named job.
    pub(super) async fn declare(coordinators: &str, job: SubmittedJob) -> anyhow::Result<Driver> {
        let driver = Driver { coordinators: coordinators.to_owned(), job, id: None };
        driver.apply(&driver.job).await?;
        Ok(driver)
    }

    async fn apply(&self, job: &SubmittedJob) -> anyhow::Result<u32> {
        let request = v1::ApplyJobRequest {
            name: job.name.clone(),
            document: Some(documents::of_job_file(String::new(), Default::default())),
            job: Some(job_to_proto(job)),
            // The next faults would have a revision on probation rolled back.
            probation_ms: Some(0),
            ..Default::default()
        };
        let answer = NamedJobs::connect(&self.coordinators).await?.apply(request).await?;
        if answer.outcome() != ApplyOutcome::Applied {
            let problem = |v1::DocumentProblem { operator, field, reason, .. }| Problem {
                operator,
                field,
                reason,
                nearest: None,
            };
            bail!(RefusedJob { problems: answer.problems.into_iter().map(problem).collect() });
        }
        Ok(answer.revision)
    }

    async fn until(&self, is_so: impl Fn(&v1::NamedJob) -> bool) -> anyhow::Result<v1::NamedJob> {
        let mut named = NamedJobs::connect(&self.coordinators).await?;
        let is_over = |job: &v1::NamedJob| is_so(job) || job.phase() == Phase::Failed;
        named.wait(&self.job.name, Duration::MAX, is_over).await?.context("the job is gone")
    }

    async fn id(&self) -> anyhow::Result<String> {
        match &self.id {
            Some(id) => Ok(id.clone()),
            None => Ok(self.until(|_| true).await?.job_id),
        }
    }

    pub(super) async fn look(&self) -> anyhow::Result<Look> {
        tokio::time::timeout(LOOK_MAX, self.ask()).await.context("no coordinator answers")?
    }

    async fn ask(&self) -> anyhow::Result<Look> {
        let named = if self.id.is_none() { Some(self.until(|_| true).await?) } else { None };
        if let Some(failed) = named.as_ref().filter(|named| named.phase() == Phase::Failed) {
            let (trouble, reports) = (failed.alarm.clone(), Vec::new());
            return Ok(Look {
                state: JobState::Failed,
                has_checkpoint: false,
                progress: 0,
                trouble,
                reports,
            });
        }
        let id = self.id.as_ref().or(named.as_ref().map(|named| &named.job_id)).context("it has no run")?;
        let job = jobs::details(&mut connect(&self.coordinators).await?, id).await?;
        let state = match (job.summary.unwrap_or_default().state(), named.map(|named| named.phase())) {
            (_, Some(Phase::Finished)) => JobState::Finished,
            (state, None) | (state @ JobState::Running, Some(Phase::Running)) => state,
            // The end of one run is not that of a named job.
            _ => JobState::Restarting,
        };
        let operators = job.vertices.iter().flat_map(|vertex| &vertex.metrics).flat_map(|of| &of.operators);
        let tell = |of: v1::Failure| match of.operator.as_str() {
            "" => format!("{}: {}", of.code, of.chain.join(": ")),
            operator => format!("{} in '{operator}': {}", of.code, of.chain.join(": ")),
        };
        Ok(Look {
            state,
            has_checkpoint: job.checkpoints.is_some_and(|all| all.completed_count > 0),
            progress: operators.map(|of| of.records_in + of.records_out + of.bad_records).sum(),
            trouble: job.failure.or(job.last_restart_cause).map_or(job.waiting_for, tell),
            reports: job.reports,
        })
    }

    /// Stops it as `weir stop` does, with `savepoints` as the directory of its savepoint.
    pub(super) async fn stop(&self, savepoints: Option<&Path>) -> anyhow::Result<()> {
        let mut client = connect(&self.coordinators).await?;
        let directory = savepoints.map(Path::to_string_lossy);
        let request = jobs::stop_request(&mut client, &self.id().await?, directory.as_deref(), false).await?;
        jobs::stop(&mut client, request).await.map(drop)
    }

    pub(super) async fn resume(&self) -> anyhow::Result<()> {
        self.until(|job| job.phase() == Phase::Suspended).await?;
        NamedJobs::connect(&self.coordinators).await?.resume(&self.job.name).await.map(drop)
    }

    pub(super) async fn rescale(&self, parallelism: u32) -> anyhow::Result<()> {
        jobs::rescale(&mut connect(&self.coordinators).await?, &self.id().await?, parallelism).await.map(drop)
    }

    /// Applies a revision that differs in a setting without effect on rows. Returns its number.
    pub(super) async fn upgrade(&self) -> anyhow::Result<u32> {
        let (mut job, last) = (self.job.clone(), self.until(|_| true).await?.target_revision);
        job.config.insert("slot.request.timeout".to_owned(), (*format!("{} ms", 300_000 + last)).into());
        let number = self.apply(&job).await?;
        let now = self.until(|job| job.phase() == Phase::Running).await?;
        ensure!(now.revision == number, "revision {number} has failed: {}", now.alarm);
        Ok(number)
    }

    /// Removes what the store keeps of a named job.
    pub(super) async fn purge(&self) -> anyhow::Result<()> {
        if self.id.is_none() {
            let request = v1::DeleteJobRequest { name: self.job.name.clone(), purge: true, owner: None };
            NamedJobs::connect(&self.coordinators).await?.delete(request).await?;
        }
        Ok(())
    }
}
