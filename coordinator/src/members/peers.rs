//! Sends messages of the replicated log to the other coordinators: one stream to each, with a bounded queue.
//! What does not fit is lost, as on a bad network; the log repeats it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::transport::Endpoint;
use weir_core::Clock;
use weir_core::error::report;
use weir_proto::net::{self, Network};
use weir_proto::v1::PeerMessage;
use weir_proto::v1::peer_service_client::PeerServiceClient;
use weir_raft::{Handle, SendMessage};

use super::Own;

/// Messages that may wait for a coordinator.
const QUEUE_MAX: usize = 256;
/// Largest piece of a message.
const PART_BYTES: usize = 1024 * 1024;
/// Pause before another connection.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// A coordinator that does not take a connection for this long is tried again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A try that takes so long was a connection.
const CONNECTED: Duration = Duration::from_secs(5);
/// Most reasons that are logged of one outage.
const TOLD_MAX: usize = 8;
/// How often a silent connection is probed, and how long an answer may take: one that is dead holds up the
/// election of a leader.
const KEEP_ALIVE: Duration = Duration::from_millis(500);

/// Streams to the other coordinators, by address.
pub(crate) struct Peers {
    own: Own,
    network: Arc<dyn Network>,
    clock: Arc<dyn Clock>,
    queues: Mutex<BTreeMap<String, mpsc::Sender<Bytes>>>,
}

impl Peers {
    /// Connected to nobody yet. Everything here must be called within a tokio runtime.
    pub(crate) fn new(own: Own, network: Arc<dyn Network>, clock: Arc<dyn Clock>) -> Arc<Peers> {
        Arc::new(Peers { own, network, clock, queues: Mutex::default() })
    }

    /// How the log sends its messages.
    pub(crate) fn sender(self: &Arc<Self>) -> SendMessage {
        let peers = Arc::clone(self);
        Arc::new(move |to, address, message| {
            if peers.queue(address).try_send(message.into()).is_err() {
                tracing::debug!(to, "a message to another coordinator is dropped");
            }
        })
    }

    /// Keeps streams open to all members, for as long as it is polled. Followers say nothing to each other
    /// until an election. One once took 26 s, because the name server hung over the name of the dead leader.
    pub(crate) async fn follow_members(self: &Arc<Self>, log: &Handle) -> Infallible {
        let mut status = log.status();
        loop {
            let known = status.borrow_and_update().members.clone();
            let mut others = log.read(weir_raft::members);
            others.remove(&log.id());
            self.keep_only(&others.into_values().collect());
            if status.wait_for(|status| status.members != known).await.is_err() {
                // The node has ended, and this coordinator with it.
                std::future::pending::<()>().await;
            }
        }
    }

    fn keep_only(self: &Arc<Self>, addresses: &BTreeSet<String>) {
        self.queues.lock().retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.queue(address);
        }
    }

    /// The queue to a coordinator; with the first call its stream is opened.
    fn queue(self: &Arc<Self>, address: &str) -> mpsc::Sender<Bytes> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(address.to_owned()).or_insert_with(|| {
            let (queue, messages) = mpsc::channel(QUEUE_MAX);
            tokio::spawn(Arc::clone(self).deliver(address.to_owned(), messages));
            queue
        });
        queue.clone()
    }

    /// Sends what comes, for as long as anybody may send.
    async fn deliver(self: Arc<Self>, address: String, messages: mpsc::Receiver<Bytes>) {
        let messages = Arc::new(tokio::sync::Mutex::new(messages));
        let mut told = BTreeSet::new();
        while !messages.lock().await.is_closed() {
            let began = self.clock.monotonic();
            if let Err(error) = self.stream(&address, &messages).await {
                if self.clock.monotonic() - began > CONNECTED {
                    told.clear();
                }
                // Once for each outage: it is tried twenty times a second.
                if told.len() < TOLD_MAX && told.insert(error.clone()) {
                    tracing::warn!(address, error, "no connection to another coordinator");
                }
            }
            self.clock.sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn stream(
        &self,
        address: &str,
        messages: &Arc<tokio::sync::Mutex<mpsc::Receiver<Bytes>>>,
    ) -> Result<(), String> {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
        let endpoint = endpoint
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true);
        let channel = tokio::select! {
            channel = net::connect(&endpoint, &self.network) => channel.map_err(|error| report(&error))?,
            () = self.clock.sleep(CONNECT_TIMEOUT) => return Err("it does not answer".to_owned()),
        };
        let (messages, own_address) = (Arc::clone(messages), self.own.address());
        let parts = futures::stream::unfold(Bytes::new(), move |mut rest| {
            let (messages, sender_address) = (Arc::clone(&messages), own_address.clone());
            async move {
                if rest.is_empty() {
                    rest = messages.lock().await.recv().await?;
                }
                let part = rest.split_to(rest.len().min(PART_BYTES));
                let version = weir_proto::VERSION.to_owned();
                let message = PeerMessage { sender_address, part, is_last: rest.is_empty(), version };
                Some((message, rest))
            }
        });
        let delivered = PeerServiceClient::new(channel).deliver(parts).await;
        delivered.map(drop).map_err(|status| net::reason(&status))
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_api::SystemClock;

    use super::*;

    #[tokio::test]
    async fn members_are_connected_before_there_is_a_message_and_until_they_leave() {
        let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = other.local_addr().expect("it is bound").to_string();
        let own = Own {
            replication: crate::Replication::alone(),
            listens_at: "own:1".to_owned(),
            checkpoint_dir: String::new(),
            log: tokio::sync::watch::channel(None).1,
        };
        let peers = Peers::new(own, Arc::new(net::Tcp), Arc::new(SystemClock::default()));
        peers.keep_only(&[address.clone()].into());
        assert_eq!(Vec::from_iter(peers.queues.lock().keys()), [&address]);
        other.accept().await.expect("it connects");
        peers.keep_only(&BTreeSet::new());
        assert!(peers.queues.lock().is_empty());
    }
}
