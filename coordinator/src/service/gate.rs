//! gRPC services that only the leader answers. Requests wait until there is one: an early client was told
//! that its job does not exist. A coordinator that does not lead passes requests of clients on, and tells
//! workers to look for another one.
//!
//! The leader asks a majority whether it still leads before it answers a client. Otherwise one that was cut
//! off would show an old state for a while.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::server::NamedService;
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use weir_core::Clock;
use weir_proto::net::{self, Network};
use weir_proto::peer::Peer;
use weir_raft::{Handle, MemberId, member_address};

use crate::members::Own;

/// How long a request waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before it is looked for again.
const PAUSE: Duration = Duration::from_millis(50);
/// Marks a request that was passed on. It is not passed on again.
const PASSED_ON: &str = "weir-passed-on";
const ENDED: &str = "the coordinator has ended";

/// The service that this coordinator has while it leads, and the term.
pub(crate) type Led<S> = watch::Receiver<Option<(u64, S)>>;

/// The other coordinators, one of which may lead.
#[derive(Clone)]
pub(crate) struct Others {
    /// This coordinator among them.
    pub(crate) own: Own,
    /// Connects to them.
    pub(crate) network: Arc<dyn Network>,
    /// The clock.
    pub(crate) clock: Arc<dyn Clock>,
}

/// What happens to requests while this coordinator does not lead.
#[derive(Clone)]
pub(crate) enum Elsewhere {
    /// They wait until it does: it is in the process of its only worker.
    Nobody,
    /// The leader answers them.
    PassOn(Others),
    /// The caller has to find the leader.
    Refuse(Others),
}

/// A service that only the leader answers.
#[derive(Clone)]
pub(crate) struct LedService<S> {
    /// See there.
    pub(crate) led: Led<S>,
    /// See there.
    pub(crate) elsewhere: Elsewhere,
}

impl<S: NamedService> NamedService for LedService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for LedService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: Clone + Send + Sync + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let service = self.clone();
        async move { Ok(service.answer(request).await) }.boxed()
    }
}

impl<S> LedService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: Clone + Send + Sync + 'static,
{
    async fn answer(mut self, request: Request<Body>) -> Response<Body> {
        if let Elsewhere::PassOn(others) | Elsewhere::Refuse(others) = &self.elsewhere {
            // As long as it has no others, nobody else will lead.
            tokio::select! {
                biased;
                led = self.led.wait_for(Option::is_some) => if led.is_err() {
                    return refuse(ENDED);
                },
                () = others.own.if_alone_until(|status| status.members.len() > 1) => {}
            }
        }
        match self.elsewhere.clone() {
            Elsewhere::Nobody => {
                let led = self.led.wait_for(Option::is_some).await.ok().and_then(|led| led.clone());
                match led {
                    Some((_, service)) => call(service, request).await,
                    None => refuse(ENDED),
                }
            }
            Elsewhere::Refuse(_) => {
                let led = self.led.borrow().clone();
                match led {
                    Some((_, service)) => call(service, request).await,
                    None => refuse("this coordinator does not lead"),
                }
            }
            Elsewhere::PassOn(others) => self.answer_or_pass_on(request, others).await,
        }
    }

    async fn answer_or_pass_on(mut self, mut request: Request<Body>, others: Others) -> Response<Body> {
        let mut timeout = others.clock.sleep(LEADER_TIMEOUT);
        loop {
            let log = others.own.log.borrow().clone();
            let led = self.led.borrow_and_update().clone();
            let leads = async {
                match (&log, &led) {
                    (Some(log), Some((term, _))) => log.confirm(*term).await.is_ok(),
                    _ => false,
                }
            };
            let leads = tokio::select! {
                leads = leads => leads,
                () = &mut timeout => return no_leader(),
            };
            if let Some((_, service)) = led.filter(|_| leads) {
                return call(service, request).await;
            }
            if let Some(log) = &log
                && let Some((id, leader)) = other_leader(log)
                && !request.headers().contains_key(PASSED_ON)
                && let Some(mut channel) = connect(&leader, &others).await
                && log.status().borrow().leader == Some(id)
            {
                request.headers_mut().insert(PASSED_ON, HeaderValue::from_static("1"));
                // The leader sees the certificate of this coordinator.
                if request.extensions().get::<Peer>().is_none_or(Peer::is_stranger) {
                    request.headers_mut().insert(weir_proto::NEEDS_TOKEN, HeaderValue::from_static("1"));
                }
                let passed_on = async {
                    std::future::poll_fn(|context| channel.poll_ready(context)).await?;
                    channel.call(request).await
                };
                let why = tokio::select! {
                    answer = passed_on => match answer {
                        Ok(response) => return response,
                        Err(error) => error.to_string(),
                    },
                    // One that is frozen keeps its connections, and never answers.
                    () = until_replaced(id, log.status(), &others.clock) => "it leads no more".to_owned(),
                };
                let why = format!("the leader at {leader} has gone while it was asked: {why}");
                return Status::new(Code::Unknown, why).into_http();
            }
            tokio::select! {
                () = others.clock.sleep(PAUSE) => {}
                () = &mut timeout => return no_leader(),
            }
        }
    }
}

async fn call<S>(mut service: S, request: Request<Body>) -> Response<Body>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    let Ok(()) = std::future::poll_fn(|context| service.poll_ready(context)).await;
    let Ok(response) = service.call(request).await;
    response
}

/// The leader and its address, if it is another coordinator.
pub(crate) fn other_leader(log: &Handle) -> Option<(MemberId, String)> {
    let leader = log.status().borrow().leader.filter(|leader| *leader != log.id())?;
    Some((leader, log.read(|table| member_address(table, leader))?))
}

/// Waits until another coordinator leads than this one, or none for long. During an election that changes
/// nothing there is none for a moment.
async fn until_replaced(
    leader: MemberId,
    mut status: watch::Receiver<weir_raft::Status>,
    clock: &Arc<dyn Clock>,
) {
    loop {
        // Errors: the node has ended, and this coordinator with it.
        let _ = status.wait_for(|status| status.leader != Some(leader)).await;
        let next = tokio::select! {
            next = status.wait_for(|status| status.leader.is_some()) => {
                next.ok().and_then(|status| status.leader)
            }
            () = clock.sleep(LEADER_TIMEOUT) => None,
        };
        if next != Some(leader) {
            return;
        }
    }
}

async fn connect(address: &str, others: &Others) -> Option<tonic::transport::Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    tokio::select! {
        channel = net::connect(&endpoint, &others.network) => channel.ok(),
        () = others.clock.sleep(Duration::from_secs(1)) => None,
    }
}

fn no_leader() -> Response<Body> {
    refuse("no coordinator leads: a majority of them must run, and reach each other; see 'weir coordinators'")
}

fn refuse(why: &str) -> Response<Body> {
    Status::unavailable(why).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn leader_is_replaced_only_by_another_one() {
        let clock: Arc<dyn Clock> = Arc::new(weir_connector_api::SystemClock::default());
        let of = |leader| weir_raft::Status { leader, ..weir_raft::Status::default() };
        let (known, status) = watch::channel(of(Some(1)));
        let mut replaced = Box::pin(until_replaced(1, status, &clock));
        for leader in [None, Some(1), None] {
            known.send_replace(of(leader));
            assert!((&mut replaced).now_or_never().is_none(), "an election may change nothing");
        }
        known.send_replace(of(Some(2)));
        replaced.await;
    }
}
