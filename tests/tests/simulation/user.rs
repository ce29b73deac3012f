//! The user of a simulated cluster: starts it, submits the job, acts as the scenario says, and checks the
//! outcome. Here are the scenarios with a fixed plot; the others are in `orders.rs`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tonic::{Code, Status};
use weir_proto::convert::job_to_proto;
use weir_proto::v1::{self, JobState};

use crate::client::{Client, PAUSE};
use crate::golden;
use crate::invariants::Invariant::{EndsAsOrdered, OneJobPerSubmission};
use crate::invariants::{Checked, Violation};
use crate::scenario::{COORDINATORS, Kind, Scenario};
use crate::store::{NO_ANSWER, SAVEPOINTS};
use crate::world::{Host, World, below, ms_below, world};

/// The user.
pub struct User {
    pub scenario: Scenario,
    /// Where the files of the job are.
    pub directory: PathBuf,
    pub client: Client,
    /// The ids of the jobs that were accepted, and their first parallelism.
    pub submitted: RefCell<BTreeMap<String, u32>>,
    /// Whether the job fails when its end cannot be published, and does not try again.
    gives_up: bool,
}

/// Waits until something holds.
pub async fn until(what: &str, holds: impl Fn(&World) -> bool) {
    world(|world| world.waits_until(what));
    while !world(|world| holds(world)) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn restart(host: Host) {
    world(|world| world.kill(host, Duration::from_millis(50)));
    until("it runs again", |world| world.dying.is_empty() && world.up.contains(host)).await;
}

fn refused(what: &str) -> impl FnOnce(Status) -> Violation {
    move |status| EndsAsOrdered.broken(format!("{what} is refused: {}", status.message()))
}

fn refuse_to_publish(sink: Option<&'static str>) {
    world(|world| world.file_sinks.refuses_to_publish = sink);
}

impl User {
    /// The user of a scenario.
    pub fn new(scenario: Scenario, directory: PathBuf) -> Self {
        let gives_up =
            scenario.kind == Kind::GivesUp || (scenario.kind == Kind::AbandonOutput && below(2) == 0);
        User { scenario, directory, client: Client::default(), submitted: RefCell::default(), gives_up }
    }

    /// Plays the scenario.
    pub async fn run(self) -> Checked {
        golden::write_input(&self.directory);
        let Scenario { coordinators, workers, .. } = self.scenario;
        world(|world| world.wanted.extend(coordinators));
        until("one leads", |world| !world.seen.leaders.is_empty()).await;
        world(|world| world.wanted.extend(workers));
        world(|world| world.begun_at = self.scenario.is_troubled_at_once.then_some(world.now));
        if self.scenario.kind == Kind::Upgrades {
            return self.upgrades().await;
        } else if self.scenario.kind == Kind::Rebuilds {
            return self.rebuilds().await;
        }
        if self.scenario.kind == Kind::SlowTarget {
            let slowness = crate::broker::Slowness::draw();
            world(|world| world.broker.slowness = Some(slowness));
        }
        let id = self.submit("").await?;
        if !self.scenario.is_troubled_at_once {
            self.wait_for(&id, JobState::Running).await?;
            world(|world| world.begun_at = Some(world.now));
        }
        match self.scenario.kind {
            Kind::Mixed
            | Kind::Crashes
            | Kind::PowerCuts
            | Kind::Blackouts
            | Kind::Adoptions
            | Kind::Partitions
            | Kind::Isolation
            | Kind::Rescales
            | Kind::Regions
            | Kind::Stops
            | Kind::LastBarriers
            | Kind::Idleness
            | Kind::AdoptionPanics
            | Kind::Submission
            | Kind::LastSteps
            | Kind::SlowTarget
            | Kind::MasterPanics => self.gives_orders(id).await,
            Kind::Savepoint => self.restores_savepoint(&id).await,
            Kind::CancelAtEnd => {
                world(|world| world.file_sinks.slow = Some(golden::WHOLE));
                until("the end is published", |world| {
                    world.file_sinks.asked_to_publish.contains(golden::WHOLE)
                })
                .await;
                self.cancels(&id).await
            }
            Kind::GivesUp => {
                refuse_to_publish(Some(golden::WHOLE));
                self.wait_for(&id, JobState::Failed).await?;
                refuse_to_publish(None);
                restart(COORDINATORS[0]).await;
                self.finishes(&id).await
            }
            Kind::AbandonOutput => self.abandons_output(&id).await,
            Kind::StopHangs => self.gives_up_a_stop(&id).await,
            Kind::Upgrades | Kind::Rebuilds => unreachable!("it submits no job"),
            Kind::Outage => {
                tokio::time::sleep(ms_below(1000)).await;
                world(|world| world.stores.refuses_manifests = true);
                tokio::time::sleep(Duration::from_millis(2000)).await;
                self.cancels(&id).await
            }
        }
    }

    /// Gives up the final output, of a job that has failed or still retries; then the coordinator may crash.
    /// None of that output may be visible or left. But what the last checkpoint needs must be kept, so that
    /// another job can start from it.
    async fn abandons_output(&self, id: &str) -> Checked {
        refuse_to_publish(Some(golden::WHOLE));
        self.wait_for(id, if self.gives_up { JobState::Failed } else { JobState::Restarting }).await?;
        let request = || v1::CancelJobRequest { job_id: id.to_owned(), abandon_output: true };
        let abandoned = self.client.request(async |mut jobs| jobs.cancel_job(request()).await).await;
        let abandoned = abandoned.map_err(refused("giving up the output"))?.abandoned;
        if !abandoned.iter().any(|output| output.operator == golden::WHOLE) {
            return Err(
                EndsAsOrdered.broken(format!("the answer does not name what is given up: {abandoned:?}"))
            );
        }
        refuse_to_publish(None);
        if below(2) == 0 {
            restart(COORDINATORS[0]).await;
        }
        self.wait_for(id, JobState::Canceled).await?;
        golden::is_without_end(&self.directory)?;
        self.goes_on_from(&self.last_checkpoint(id).await?).await
    }

    async fn last_checkpoint(&self, id: &str) -> Checked<String> {
        let checkpoints = self.details(id).await?.checkpoints.unwrap_or_default().latest;
        let last = checkpoints.into_iter().find(|checkpoint| !checkpoint.path.is_empty());
        Ok(last.ok_or_else(|| EndsAsOrdered.broken("no checkpoint is left"))?.path)
    }

    /// Stops the job while its workers are paused, so that they get a trigger and the stop together. The stop
    /// waits for the webhook. Then follows Weir's advice: cancels, and starts from the last checkpoint.
    async fn gives_up_a_stop(&self, id: &str) -> Checked {
        world(|world| world.hook.is_down = true);
        until("a checkpoint and an alarm exist", |world| {
            world.hook.is_awaited && !world.seen.published_at.is_empty()
        })
        .await;
        tokio::time::sleep(ms_below(1000)).await;
        let pauses = self.scenario.workers.iter().map(|worker| (*worker, Duration::from_millis(1000)));
        world(|world| world.pausing.extend(pauses));
        tokio::time::sleep(Duration::from_millis(800)).await;
        let stop = || v1::StopJobRequest { job_id: id.to_owned(), drain: true, ..Default::default() };
        self.client
            .request(async |mut jobs| jobs.stop_job(stop()).await)
            .await
            .map_err(refused("the stop"))?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let cancel = || v1::CancelJobRequest { job_id: id.to_owned(), ..Default::default() };
        let canceled = self.client.request(async |mut jobs| jobs.cancel_job(cancel()).await).await;
        canceled.map_err(refused("the cancel"))?;
        self.wait_for(id, JobState::Canceled).await?;
        world(|world| world.hook.is_down = false);
        let next = self.submit(&self.last_checkpoint(id).await?).await?;
        self.wait_for(&next, JobState::Finished).await?;
        self.scenario.job.is_whole(&self.directory)
    }

    /// Checks that a job from this savepoint or checkpoint writes the whole file, and that nothing hidden is
    /// left once that is disposed of.
    async fn goes_on_from(&self, path: &str) -> Checked {
        let next = self.submit(path).await?;
        self.wait_for(&next, JobState::Finished).await?;
        golden::is_file_whole(&self.directory)?;
        self.dispose(path).await?;
        golden::has_nothing_hidden(&self.directory)
    }

    /// Disposes of a savepoint or checkpoint.
    pub async fn dispose(&self, path: &str) -> Checked {
        let request = || v1::DisposeSavepointRequest { path: path.to_owned(), ..Default::default() };
        let disposed = self.client.request(async |mut jobs| jobs.dispose_savepoint(request()).await).await;
        disposed.map(drop).map_err(refused("disposing of a savepoint"))
    }

    /// Checks that the job finishes with its whole result.
    async fn finishes(&self, id: &str) -> Checked {
        self.wait_for(id, JobState::Finished).await?;
        self.scenario.job.is_whole(&self.directory)?;
        golden::has_nothing_hidden(&self.directory)
    }

    /// Cancels the job. If that is accepted, the job must be CANCELED without its final output; if it is
    /// refused, the job must finish.
    async fn cancels(&self, id: &str) -> Checked {
        let request = || v1::CancelJobRequest { job_id: id.to_owned(), ..Default::default() };
        match self.client.request(async |mut jobs| jobs.cancel_job(request()).await).await {
            Ok(_) => {
                self.wait_for(id, JobState::Canceled).await?;
                golden::is_without_end(&self.directory)
            }
            Err(status) if status.code() == Code::FailedPrecondition => self.finishes(id).await,
            Err(status) => Err(refused("the cancel")(status)),
        }
    }

    /// Checks that a savepoint survives a restart of its job, and that another job can start from it.
    async fn restores_savepoint(&self, id: &str) -> Checked {
        tokio::time::sleep(ms_below(3000)).await;
        let request = v1::TakeCheckpointRequest {
            job_id: id.to_owned(),
            savepoint: true,
            directory: SAVEPOINTS.to_owned(),
        };
        let taken = self.client.request(async |mut jobs| jobs.take_checkpoint(request.clone()).await).await;
        let path = taken.map_err(refused("the savepoint"))?.path;
        restart(self.scenario.workers[below(2) as usize]).await;
        self.wait_for(id, JobState::Finished).await?;
        self.scenario.job.is_whole(&self.directory)?;
        std::fs::remove_file(self.directory.join("whole.csv")).expect("it was just read");
        self.goes_on_from(&path).await
    }

    /// Submits the job, which starts from `savepoint` unless that is empty. Returns its id.
    pub async fn submit(&self, savepoint: &str) -> Checked<String> {
        let restarts = if self.gives_up { "none" } else { "fixed-delay" };
        let parallelism = self.scenario.parallelism(2);
        let mut job = job_to_proto(&self.scenario.job.document(&self.directory, parallelism, restarts));
        if !savepoint.is_empty() {
            // The job of the savepoint may have run to its end.
            job.config.insert(weir_graph::config::ALLOW_DUPLICATES.to_owned(), "true".to_owned());
        }
        let submission = v1::SubmitJobRequest {
            job: Some(job),
            restore_path: savepoint.to_owned(),
            ..v1::SubmitJobRequest::default()
        };
        let request =
            v1::SubmitJobOnceRequest { key: below(u64::MAX).to_string(), submission: Some(submission) };
        world(|world| world.waits_until("the job is accepted"));
        loop {
            let answer =
                self.client.request(async |mut jobs| jobs.submit_job_once(request.clone()).await).await;
            let answer = answer.map_err(refused("the job"))?;
            if self.client.has_repeated() {
                world(|world| world.count("order: a submission is sent again", ""));
            }
            match answer.problems.as_slice() {
                [] => {
                    self.submitted.borrow_mut().insert(answer.job_id.clone(), parallelism);
                    return Ok(answer.job_id);
                }
                [problem] if problem.reason.contains(NO_ANSWER) => tokio::time::sleep(PAUSE).await,
                problems => return Err(EndsAsOrdered.broken(format!("the job is refused: {problems:?}"))),
            }
        }
    }

    /// All that the cluster tells of a job.
    pub async fn details(&self, id: &str) -> Checked<v1::JobDetails> {
        let request = || v1::GetJobRequest { job_id: id.to_owned() };
        let details = self.client.request(async |mut jobs| jobs.get_job(request()).await).await;
        details.map_err(refused("a question about the job"))
    }

    /// The state of a job. Checks that there are no others than those that were submitted.
    pub async fn state(&self, id: &str) -> Checked<JobState> {
        let listed = self.client.request(async |mut jobs| jobs.list_jobs(v1::ListJobsRequest {}).await).await;
        let jobs = listed.map_err(refused("the list of jobs"))?.jobs;
        if let Some(other) = jobs.iter().find(|job| !self.submitted.borrow().contains_key(&job.job_id)) {
            return Err(OneJobPerSubmission.broken(format!("nobody was told of job {}", other.job_id)));
        }
        match jobs.iter().find(|job| job.job_id == id) {
            Some(job) => Ok(job.state()),
            None => Ok(self.details(id).await?.summary.unwrap_or_default().state()),
        }
    }

    /// Waits until the job is in this state.
    pub async fn wait_for(&self, id: &str, wanted: JobState) -> Checked {
        world(|world| world.waits_until(format!("the job is {wanted:?}")));
        loop {
            match self.state(id).await? {
                state if state == wanted => return Ok(()),
                state @ (JobState::Finished | JobState::Failed | JobState::Canceled) => {
                    let failure = self.details(id).await?.failure;
                    let why =
                        failure.map(|failure| format!("[{}] {}", failure.code, failure.chain.join(": ")));
                    return Err(
                        EndsAsOrdered.broken(format!("the job is {state:?} and not {wanted:?}: {why:?}"))
                    );
                }
                _ => {}
            }
            // A restart is over soon.
            tokio::time::sleep(if wanted == JobState::Restarting { PAUSE / 10 } else { PAUSE }).await;
        }
    }
}
