//! The user's connection to the cluster. It asks any coordinator, and asks another one when there is no
//! answer, so an order may arrive several times. It never gives up: liveness is checked elsewhere.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};
use weir_proto::net::{self, Network};
use weir_proto::v1::job_service_client::JobServiceClient;

use crate::machine::SimulatedNetwork;
use crate::scenario::{COORDINATORS, USER, address};
use crate::world::{one_of, world};

/// Time between two sends.
pub const PAUSE: Duration = Duration::from_millis(250);
/// How long an answer may take.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Keeps the connection that has worked last.
#[derive(Default)]
pub struct Client {
    channel: RefCell<Option<Channel>>,
    is_repeated: Cell<bool>,
}

impl Client {
    /// Whether the last request was sent more than once. Then its answer does not tell what an earlier one
    /// has done, or will do.
    pub fn has_repeated(&self) -> bool {
        self.is_repeated.get()
    }

    /// Sends a request about jobs until some coordinator answers.
    pub async fn request<T>(
        &self,
        send: impl AsyncFn(JobServiceClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        self.request_on(async |channel| send(JobServiceClient::new(channel)).await).await
    }

    /// The same for any service.
    pub async fn request_on<T>(
        &self,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        self.is_repeated.set(false);
        loop {
            let answer = tokio::time::timeout(TIMEOUT, async { send(self.connect().await?).await }).await;
            match answer.unwrap_or_else(|_| Err(Status::unknown("no answer"))) {
                Err(status) if is_unknown(&status) => {
                    world(|world| world.count("order: a request is sent again", status.message()));
                    self.channel.take();
                    self.is_repeated.set(true);
                    tokio::time::sleep(PAUSE).await;
                }
                answer => return answer.map(Response::into_inner),
            }
        }
    }

    async fn connect(&self) -> Result<Channel, Status> {
        if let Some(channel) = self.channel.borrow().clone() {
            return Ok(channel);
        }
        let mut known = COORDINATORS.to_vec();
        world(|world| known.retain(|host| world.wanted.contains(host)));
        let url = format!("http://{}", address(one_of(&known).expect("there are coordinators")));
        let network: Arc<dyn Network> = Arc::new(SimulatedNetwork(USER));
        let channel = net::connect(&Endpoint::from_shared(url).expect("a valid address"), &network).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        self.channel.replace(Some(channel.clone()));
        Ok(channel)
    }
}

/// Whether the outcome of the request is not known.
fn is_unknown(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal)
}
