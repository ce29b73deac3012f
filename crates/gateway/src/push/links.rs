//! One gRPC stream to each worker, which all pushes share. A message costs less than a call of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::transport::Channel;
use weir_proto::v1::push_answer::Outcome;
use weir_proto::v1::push_call::Request;
use weir_proto::v1::push_service_client::PushServiceClient;
use weir_proto::v1::{PushAnswer, PushCall};

use crate::Gateway;
use crate::error::Result;

/// Calls that wait for a slow worker, and no longer count against the gateway's limit if their clients leave.
const QUEUED_CALLS_MAX: usize = 16;

/// The links of one gateway, by the address of their worker.
#[derive(Default)]
pub(crate) struct WorkerLinks(Mutex<BTreeMap<String, Link>>);

#[derive(Clone)]
pub(super) struct Link {
    queue: mpsc::Sender<PushCall>,
    calls: Arc<Mutex<OpenCalls>>,
}

#[derive(Default)]
struct OpenCalls {
    last_number: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Outcome>>,
    /// The next call tells the worker of these.
    abandoned: Vec<u64>,
    /// Why the stream has ended.
    failure: Option<Status>,
}

impl WorkerLinks {
    /// The link to a worker; a new one if the last has broken.
    pub(super) fn to(&self, address: &str, gateway: &Gateway) -> Result<Link> {
        let is_open = |link: &Link| link.calls.lock().failure.is_none();
        let mut links = self.0.lock();
        if let Some(link) = links.get(address).filter(|link| is_open(link)) {
            return Ok(link.clone());
        }
        links.retain(|_, link| is_open(link));
        let link = Link::open(gateway.worker(address)?);
        links.insert(address.to_owned(), link.clone());
        Ok(link)
    }
}

impl Link {
    fn open(channel: Channel) -> Link {
        let (queue, queued) = mpsc::channel(QUEUED_CALLS_MAX);
        let link = Link { queue, calls: Arc::default() };
        let calls = Arc::clone(&link.calls);
        tokio::spawn(async move {
            let failure = match exchange(channel, queued, &calls).await {
                Ok(()) => Status::unavailable("the worker has stopped"),
                // Other codes could pass for a refusal, which says that no row was taken.
                Err(status) => Status::unavailable(weir_proto::net::reason(&status)),
            };
            let mut calls = calls.lock();
            calls.failure = Some(failure);
            calls.waiting.clear();
        });
        link
    }

    /// **Errors**: the worker's refusal, or why the link has broken.
    pub(super) async fn call(&self, request: Request) -> Result<Outcome, Status> {
        let place = self.queue.reserve().await.map_err(|_| self.failure())?;
        let (answer, answered) = oneshot::channel();
        let _awaited = {
            let mut calls = self.calls.lock();
            if let Some(failure) = &calls.failure {
                return Err(failure.clone());
            }
            let number = calls.last_number + 1;
            calls.last_number = number;
            calls.waiting.insert(number, answer);
            place.send(PushCall {
                number,
                request: Some(request),
                abandoned: std::mem::take(&mut calls.abandoned),
            });
            AwaitedCall { number, calls: &self.calls }
        };
        match answered.await.map_err(|_| self.failure())? {
            Outcome::Refusal(refusal) => Err(Status::new(refusal.code.into(), refusal.message)),
            outcome => Ok(outcome),
        }
    }

    fn failure(&self) -> Status {
        let known = self.calls.lock().failure.clone();
        known.unwrap_or_else(|| Status::unavailable("the connection to the worker has broken"))
    }
}

async fn exchange(
    channel: Channel,
    mut queued: mpsc::Receiver<PushCall>,
    calls: &Mutex<OpenCalls>,
) -> Result<(), Status> {
    // A limit would let one large reply end all calls.
    let mut client = PushServiceClient::new(channel).max_decoding_message_size(usize::MAX);
    let sent = futures::stream::poll_fn(move |context| queued.poll_recv(context));
    let mut answers = client.exchange(sent).await?.into_inner();
    while let Some(PushAnswer { number, outcome }) = answers.message().await? {
        let waiter = calls.lock().waiting.remove(&number);
        if let (Some(waiter), Some(outcome)) = (waiter, outcome) {
            waiter.send(outcome).ok();
        }
    }
    Ok(())
}

/// Notes a call as abandoned if its request is dropped before the answer.
struct AwaitedCall<'a> {
    number: u64,
    calls: &'a Mutex<OpenCalls>,
}

impl Drop for AwaitedCall<'_> {
    fn drop(&mut self) {
        let mut calls = self.calls.lock();
        if calls.waiting.remove(&self.number).is_some() {
            calls.abandoned.push(self.number);
        }
    }
}
