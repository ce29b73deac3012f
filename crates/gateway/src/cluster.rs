//! The connections of a gateway, and the requests of one caller on them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::codegen::BoxFuture;
use tonic::transport::Channel;
use weir_client::connection::{ANSWER_BYTES_MAX, Authorized, Client, Identity, lazy_channel};
use weir_connector_api::SystemClock;
use weir_proto::net::{Connection, Listener, Network};
use weir_proto::v1::access_service_client::AccessServiceClient;
use weir_proto::v1::coordinator_service_client::CoordinatorServiceClient;
use weir_proto::v1::named_job_service_client::NamedJobServiceClient;
use weir_proto::{leader, v1};

use crate::Gateway;
use crate::error::{ApiError, Result};

/// Stands for the address of a coordinator: the network finds one.
const COORDINATOR: &str = "coordinator";
/// Channels that are kept. Workers come back with other addresses.
const CHANNELS_MAX: usize = 256;

/// A network on which every address leads to the leader among some coordinators.
#[derive(Clone, Debug)]
pub struct AnyCoordinator {
    /// Their addresses.
    pub addresses: Vec<String>,
    /// The network that they are on.
    pub network: Arc<dyn Network>,
}

impl Network for AnyCoordinator {
    fn listen(&self, address: SocketAddr) -> BoxFuture<Listener, io::Error> {
        self.network.listen(address)
    }

    fn connect(&self, _address: String) -> BoxFuture<Connection, io::Error> {
        let AnyCoordinator { addresses, network } = self.clone();
        Box::pin(async move {
            let address = match &addresses[..] {
                [only] => only.clone(),
                all => leader::find_leader(all, &network, &SystemClock::default())
                    .await
                    .map_err(io::Error::other)?,
            };
            network.connect(address).await
        })
    }
}

/// The channels of a gateway, by address.
#[derive(Default)]
pub(crate) struct Channels(Mutex<BTreeMap<String, Channel>>);

impl Channels {
    fn to(&self, address: &str, network: &Arc<dyn Network>) -> Result<Channel> {
        let mut channels = self.0.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        let channel = lazy_channel(address, network).map_err(ApiError::internal)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

impl Gateway {
    /// The channel to the worker with this data address.
    pub(crate) fn worker(&self, address: &str) -> Result<Channel> {
        self.channels.to(address, &self.config.workers)
    }
}

/// The cluster, as one caller may use it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) identity: Identity,
}

impl Cluster {
    pub(crate) fn channel(&self) -> Result<Authorized> {
        Ok(self.identity.on(self.gateway.channels.to(COORDINATOR, &self.gateway.config.coordinators)?))
    }

    pub(crate) fn jobs(&self) -> Result<Client> {
        Ok(Client::new(self.channel()?).max_decoding_message_size(ANSWER_BYTES_MAX))
    }

    pub(crate) fn named(&self) -> Result<NamedJobServiceClient<Authorized>> {
        Ok(NamedJobServiceClient::new(self.channel()?).max_decoding_message_size(ANSWER_BYTES_MAX))
    }

    pub(crate) fn access(&self) -> Result<AccessServiceClient<Authorized>> {
        Ok(AccessServiceClient::new(self.channel()?))
    }

    /// Asks the leader whether the caller has a role.
    pub(crate) async fn authorize(&self, request: v1::AuthorizeRequest) -> Result<v1::Caller> {
        self.of_leader(self.access()?.authorize(request).await)
    }

    /// Asks the leader whether the caller may push into a table, and where its rows go.
    pub(crate) async fn locate_push(&self, request: v1::LocatePushRequest) -> Result<v1::PushRoute> {
        let answer = self.access()?.locate_push(request).await;
        match answer {
            // The job does not run. That is no reason to look for another leader.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                Err(ApiError::unavailable(status.message()))
            }
            answer => self.of_leader(answer),
        }
    }

    fn of_leader<T>(&self, answer: Result<tonic::Response<T>, tonic::Status>) -> Result<T> {
        if answer.as_ref().is_err_and(|status| status.code() == tonic::Code::Unavailable) {
            // This coordinator may be cut off from the others, so the next request looks for the leader.
            self.gateway.channels.0.lock().remove(COORDINATOR);
        }
        Ok(answer?.into_inner())
    }

    pub(crate) async fn job(&self, job_id: &str) -> Result<v1::JobDetails> {
        Ok(self.jobs()?.get_job(v1::GetJobRequest { job_id: job_id.to_owned() }).await?.into_inner())
    }

    pub(crate) async fn summaries(&self) -> Result<Vec<v1::JobSummary>> {
        Ok(self.listing().await?.jobs)
    }

    pub(crate) async fn listing(&self) -> Result<v1::ListJobsResponse> {
        Ok(self.jobs()?.list_jobs(v1::ListJobsRequest {}).await?.into_inner())
    }

    pub(crate) async fn vitals(&self) -> Result<v1::ListVitalsResponse> {
        Ok(self.jobs()?.list_vitals(v1::ListJobsRequest {}).await?.into_inner())
    }

    pub(crate) async fn samples(&self, job_id: &str, after_unix_ms: i64) -> Result<v1::GetSamplesResponse> {
        let request = v1::GetSamplesRequest { job_id: job_id.to_owned(), after_unix_ms };
        Ok(self.jobs()?.get_samples(request).await?.into_inner())
    }

    pub(crate) async fn workers(&self) -> Result<v1::ClusterDetails> {
        Ok(self.jobs()?.get_cluster(v1::GetClusterRequest {}).await?.into_inner())
    }

    pub(crate) async fn coordinators(&self) -> Result<v1::CoordinatorsDetails> {
        let mut client = CoordinatorServiceClient::new(self.channel()?);
        Ok(client.get_coordinators(v1::GetCoordinatorsRequest {}).await?.into_inner())
    }

    pub(crate) async fn cancel(&self, job_id: &str) -> Result<()> {
        let request = v1::CancelJobRequest { job_id: job_id.to_owned(), abandon_output: false };
        Ok(self.jobs()?.cancel_job(request).await.map(drop)?)
    }

    /// Takes a savepoint in a directory, where the empty one is the job's own; or without one a checkpoint.
    pub(crate) async fn checkpoint(
        &self,
        job_id: &str,
        directory: Option<String>,
    ) -> Result<v1::TakeCheckpointResponse> {
        let (job_id, savepoint) = (job_id.to_owned(), directory.is_some());
        let request =
            v1::TakeCheckpointRequest { job_id, savepoint, directory: directory.unwrap_or_default() };
        Ok(self.jobs()?.take_checkpoint(request).await?.into_inner())
    }

    pub(crate) async fn rescale(&self, job_id: &str, parallelism: u32) -> Result<v1::RescaleJobResponse> {
        Ok(self
            .jobs()?
            .rescale_job(v1::RescaleJobRequest { job_id: job_id.to_owned(), parallelism })
            .await?
            .into_inner())
    }

    /// Has the leader keep the text of a job that was just submitted. The job runs without it too.
    pub(crate) async fn attach(&self, job_id: &str, document: v1::JobDocument) {
        let connect = || std::future::ready(self.channel().map_err(|error| anyhow::anyhow!(error.message())));
        weir_client::documents::attach_by(connect, job_id, document).await;
    }

    /// Submits a job. The same key and submission start no second one.
    pub(crate) async fn submit(
        &self,
        key: String,
        submission: v1::SubmitJobRequest,
    ) -> Result<v1::SubmitJobResponse> {
        let request = v1::SubmitJobOnceRequest { key, submission: Some(submission) };
        Ok(self.jobs()?.submit_job_once(request).await?.into_inner())
    }
}
