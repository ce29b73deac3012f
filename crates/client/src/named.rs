//! Applies and commands named jobs. Every request is sent again when its leader goes without an answer.

pub mod rebuild;

use std::time::Duration;

use anyhow::Context;
use tonic::{Code, Response, Status};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1;
use weir_proto::v1::named_job_service_client::NamedJobServiceClient;

use crate::connection::{ANSWER_BYTES_MAX, Authorized, leader_channel, refused, signed};
use crate::submission::{LEADER_TIMEOUT, RECONNECT_PAUSE, is_unanswered, new_key};

/// Time between two looks at a job that is awaited.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

type Client = NamedJobServiceClient<Authorized>;

/// The named jobs of a cluster.
#[derive(Clone, Debug)]
pub struct NamedJobs {
    address: String,
    client: Client,
}

async fn connect(address: &str) -> anyhow::Result<Client> {
    Ok(Client::new(leader_channel(address).await?).max_decoding_message_size(ANSWER_BYTES_MAX))
}

fn in_words(status: Status) -> anyhow::Error {
    match status.code() {
        code if is_unanswered(code) => refused(&status).context("no leader answers; an order may still hold"),
        _ => refused(&status),
    }
}

fn named(name: &str) -> v1::NamedJobRequest {
    v1::NamedJobRequest { name: name.to_owned() }
}

impl NamedJobs {
    /// Connects as [`crate::connection::connect`] does.
    pub async fn connect(address: &str) -> anyhow::Result<NamedJobs> {
        Ok(NamedJobs { address: address.to_owned(), client: connect(address).await? })
    }

    async fn send<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &mut self,
        request: R,
        call: impl Fn(Client, tonic::Request<R>) -> F,
    ) -> Result<T, Status> {
        let clock = SystemClock::default();
        let deadline = clock.monotonic() + LEADER_TIMEOUT;
        loop {
            match call(self.client.clone(), signed(request.clone())).await {
                Err(status) if is_unanswered(status.code()) && clock.monotonic() < deadline => {}
                answer => return answer.map(Response::into_inner),
            }
            clock.sleep(RECONNECT_PAUSE).await;
            // Without a leader, the next call fails too.
            if let Ok(client) = connect(&self.address).await {
                self.client = client;
            }
        }
    }

    /// Declares a job. A refusal is an answer, and no error.
    pub async fn apply(&mut self, mut request: v1::ApplyJobRequest) -> anyhow::Result<v1::ApplyJobResponse> {
        if request.key.is_empty() {
            request.key = new_key();
        }
        self.send(request, |mut to, it| async move { to.apply_job(it).await }).await.map_err(in_words)
    }

    /// Applies an earlier revision: to the newest state, unless the request rewinds or rebuilds.
    pub async fn rollback(
        &mut self,
        mut request: v1::RollbackJobRequest,
    ) -> anyhow::Result<v1::ApplyJobResponse> {
        if request.key.is_empty() {
            request.key = new_key();
        }
        self.send(request, |mut to, it| async move { to.rollback_job(it).await }).await.map_err(in_words)
    }

    /// Has one source table read again. A refusal is an answer, and no error.
    pub async fn reread(&mut self, request: v1::RereadTableRequest) -> anyhow::Result<v1::ApplyJobResponse> {
        let answer = self.send(request, |mut to, it| async move { to.reread_table(it).await }).await;
        answer.map_err(in_words)
    }

    /// Gives up a rebuild, rewind or reread, so that the job goes on as it was.
    pub async fn cancel_rebuild(&mut self, name: &str) -> anyhow::Result<v1::NamedJob> {
        let answer = self.send(named(name), |mut to, it| async move { to.cancel_rebuild(it).await }).await;
        answer.map_err(in_words)
    }

    /// Orders a job to stop, and to keep its state.
    pub async fn suspend(&mut self, name: &str) -> anyhow::Result<v1::NamedJob> {
        self.send(named(name), |mut to, it| async move { to.suspend_job(it).await }).await.map_err(in_words)
    }

    /// Orders a job to go on from its state.
    pub async fn resume(&mut self, name: &str) -> anyhow::Result<v1::NamedJob> {
        self.send(named(name), |mut to, it| async move { to.resume_job(it).await }).await.map_err(in_words)
    }

    /// Orders a job to stop, and retires its name.
    pub async fn delete(&mut self, request: v1::DeleteJobRequest) -> anyhow::Result<v1::NamedJob> {
        self.send(request, |mut to, it| async move { to.delete_job(it).await }).await.map_err(in_words)
    }

    /// A job with its revisions; `None` if there is none.
    pub async fn get(&mut self, name: &str) -> anyhow::Result<Option<v1::NamedJob>> {
        match self.send(named(name), |mut to, it| async move { to.get_named_job(it).await }).await {
            Err(status) if status.code() == Code::NotFound => Ok(None),
            answer => answer.map(Some).map_err(in_words),
        }
    }

    /// All jobs by name, deleted ones too.
    pub async fn list(&mut self) -> anyhow::Result<Vec<v1::NamedJob>> {
        let request = v1::ListNamedJobsRequest {};
        let answer = self.send(request, |mut to, it| async move { to.list_named_jobs(it).await }).await;
        answer.map(|answer| answer.jobs).map_err(in_words)
    }

    /// The text of a revision; with 0, of the one that is to run.
    pub async fn document(&mut self, name: &str, revision: u32) -> anyhow::Result<v1::JobDocument> {
        let request = v1::GetRevisionRequest { name: name.to_owned(), revision };
        self.send(request, |mut to, it| async move { to.get_revision(it).await }).await.map_err(in_words)
    }

    /// What the standby bucket has of each job.
    pub async fn standby(&mut self) -> anyhow::Result<v1::StandbyStatus> {
        let request = v1::GetStandbyRequest {};
        self.send(request, |mut to, it| async move { to.get_standby(it).await }).await.map_err(in_words)
    }

    /// Takes a job over from another site. A refusal is an answer, and no error.
    pub async fn promote(
        &mut self,
        request: v1::PromoteJobRequest,
    ) -> anyhow::Result<v1::PromoteJobResponse> {
        self.send(request, |mut to, it| async move { to.promote_job(it).await }).await.map_err(in_words)
    }

    /// Looks at a job until it `is_done`, or is gone.
    ///
    /// **Errors**: that takes longer than `timeout`.
    pub async fn wait(
        &mut self,
        name: &str,
        timeout: Duration,
        is_done: impl FnMut(&v1::NamedJob) -> bool,
    ) -> anyhow::Result<Option<v1::NamedJob>> {
        self.watch(name, timeout, is_done, |_| false).await
    }

    /// As [`NamedJobs::wait`], but the time counts anew whenever a rebuild, rewind or reread advances.
    pub async fn wait_while_advancing(
        &mut self,
        name: &str,
        patience: Duration,
        is_done: impl FnMut(&v1::NamedJob) -> bool,
    ) -> anyhow::Result<Option<v1::NamedJob>> {
        let mut last = None;
        let has_advanced = |job: &v1::NamedJob| {
            // Totals grow with the input, also while the rebuild is stuck.
            let position = job.rebuild.as_ref().map(|rebuild| {
                (rebuild.job_id.clone(), Vec::from_iter(rebuild.sources.iter().map(|source| source.read)))
            });
            std::mem::replace(&mut last, position) != last
        };
        self.watch(name, patience, is_done, has_advanced).await
    }

    async fn watch(
        &mut self,
        name: &str,
        timeout: Duration,
        mut is_done: impl FnMut(&v1::NamedJob) -> bool,
        mut has_advanced: impl FnMut(&v1::NamedJob) -> bool,
    ) -> anyhow::Result<Option<v1::NamedJob>> {
        let clock = SystemClock::default();
        let mut began = clock.monotonic();
        loop {
            let job = self.get(name).await?;
            if job.as_ref().is_none_or(&mut is_done) {
                return Ok(job);
            }
            if job.as_ref().is_some_and(&mut has_advanced) {
                began = clock.monotonic();
            }
            timeout.checked_sub(clock.monotonic() - began).with_context(|| {
                format!(
                    "the time to wait is over, and the change goes on: `weir info {name}` shows how far it is"
                )
            })?;
            clock.sleep(WAIT_INTERVAL).await;
        }
    }
}
