//! Requests to the cluster. Followers pass them on to the leader, so any coordinator that answers will do.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tonic::{Code, Response, Status};
use weir_client::connection::{self, ANSWER_BYTES_MAX, Authorized, Client, signed};
use weir_proto::v1::named_job_service_client::NamedJobServiceClient;
use weir_proto::{leader, v1};

use crate::jobs::NamedJobs;

/// The check of a revision waits for the systems that it reads and writes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(180);

/// The coordinators of one cluster.
pub(crate) struct Coordinators {
    channels: Vec<Authorized>,
    /// The index of the one that answered last.
    preferred: AtomicUsize,
}

impl Coordinators {
    /// Does not connect yet, since the controller may start before the cluster.
    pub(crate) async fn new(addresses: &str) -> anyhow::Result<Coordinators> {
        let network = connection::network().await?;
        let open = |address: &String| connection::lazy_channel(address, &network).map(connection::authorized);
        let channels = leader::addresses(addresses).iter().map(open).collect::<anyhow::Result<_>>()?;
        Ok(Coordinators { channels, preferred: AtomicUsize::new(0) })
    }

    /// Tries each coordinator once. The request must be safe to repeat.
    async fn ask<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        request: R,
        send: impl Fn(Authorized, tonic::Request<R>) -> F,
    ) -> Result<T, Status> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failure = Status::unavailable("no coordinator is named");
        for index in (first..self.channels.len()).chain(0..first) {
            let sent = send(self.channels[index].clone(), signed(request.clone()));
            failure = match tokio::time::timeout(ANSWER_TIMEOUT, sent).await {
                Err(_) => Status::deadline_exceeded("the coordinator does not answer"),
                Ok(Err(status)) if is_of_connection(&status) => status,
                Ok(answer) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return answer.map(Response::into_inner);
                }
            };
        }
        Err(failure)
    }

    pub(crate) async fn cluster(&self) -> Result<v1::ClusterDetails, Status> {
        let request = v1::GetClusterRequest {};
        self.ask(request, |to, request| async move { runs(to).get_cluster(request).await }).await
    }

    /// Is refused if a job would find no slots.
    pub(crate) async fn drain(&self, workers: Vec<String>, reason: String) -> Result<(), Status> {
        let request = v1::CordonWorkersRequest { workers, drain: true, force: false, reason };
        self.ask(request, |to, request| async move { runs(to).cordon_workers(request).await }).await?;
        Ok(())
    }

    pub(crate) async fn uncordon(&self, workers: Vec<String>) -> Result<(), Status> {
        let request = v1::UncordonWorkersRequest { workers };
        self.ask(request, |to, request| async move { runs(to).uncordon_workers(request).await }).await?;
        Ok(())
    }
}

impl NamedJobs for Coordinators {
    async fn get(&self, name: String) -> Result<v1::NamedJob, Status> {
        let request = v1::NamedJobRequest { name };
        self.ask(request, |to, request| async move { named(to).get_named_job(request).await }).await
    }

    async fn apply(&self, request: v1::ApplyJobRequest) -> Result<v1::ApplyJobResponse, Status> {
        self.ask(request, |to, request| async move { named(to).apply_job(request).await }).await
    }

    async fn suspend(&self, name: String) -> Result<v1::NamedJob, Status> {
        let request = v1::NamedJobRequest { name };
        self.ask(request, |to, request| async move { named(to).suspend_job(request).await }).await
    }

    async fn delete(&self, request: v1::DeleteJobRequest) -> Result<v1::NamedJob, Status> {
        self.ask(request, |to, request| async move { named(to).delete_job(request).await }).await
    }

    async fn run(&self, job_id: String) -> Result<v1::JobDetails, Status> {
        let request = v1::GetJobRequest { job_id };
        self.ask(request, |to, request| async move { runs(to).get_job(request).await }).await
    }
}

fn is_of_connection(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
}

fn runs(channel: Authorized) -> Client {
    Client::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

fn named(channel: Authorized) -> NamedJobServiceClient<Authorized> {
    NamedJobServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}
