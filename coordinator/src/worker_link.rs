//! Sends orders to a worker: deploy, start, cancel, stop, checkpoint, publish. Every order names its attempt
//! and carries the term of this leader.
//!
//! A link belongs to a session, not to a stream. Orders are numbered and kept until the worker has taken
//! them, so a broken stream loses nothing (`weir_proto::session`). Sending never waits. The number of kept
//! orders is bounded, and a worker that does not take its orders is lost.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, Shared, WeakShared};
use futures::{FutureExt, Stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use weir_connector_spec::written_secret;
use weir_core::{Clock, WorkerId};
use weir_proto::net::Network;
use weir_proto::session::Outgoing;
use weir_proto::v1::coordinator_message::Message;
use weir_proto::v1::{
    AddSplits, Cancel, CancelTask, CheckpointAborted, CheckpointCompleted, CoordinatorMessage, Deploy,
    FencingToken, HeartbeatAnswered, Notify, PinOutput, Publish, Start, Stop, TaskId, TriggerCheckpoint,
};

/// How many orders a worker may leave untaken. It gets about three per job, and for each checkpoint two and
/// one per sink. With every heartbeat it confirms what it has taken, so a worker that still reads stays far
/// below this, also when a job in each of its 1,024 slots is adopted at once.
pub(crate) const ORDERS_MAX: usize = 16 * 1024;

/// Timeout of one connection to a worker's data address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two connections.
const CONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// Orders to one worker; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct WorkerLink {
    inner: Arc<Inner>,
}

/// The identity of a session.
#[derive(Clone, Debug)]
pub(crate) struct SessionInfo {
    /// The worker.
    pub(crate) worker: WorkerId,
    /// Its data address, host:port.
    pub(crate) data_address: String,
    /// Number of the session, unique over all coordinators.
    pub(crate) session: u64,
    /// Term of this coordinator.
    pub(crate) leader_term: u64,
}

#[derive(Debug)]
struct Inner {
    info: SessionInfo,
    outgoing: Mutex<OutgoingOrders>,
    /// Counts changes of `outgoing`.
    changes: watch::Sender<u64>,
    lost: CancellationToken,
    why_lost: OnceLock<String>,
    silent_for: OnceLock<Duration>,
}

#[derive(Debug, Default)]
struct OutgoingOrders {
    orders: Outgoing<Message>,
    answer: Option<HeartbeatAnswered>,
    /// Cancelled when another stream replaces the present one.
    replaced: CancellationToken,
}

impl WorkerLink {
    /// The link of a new session.
    pub(crate) fn new(info: SessionInfo) -> Self {
        let (outgoing, changes, lost) = (Mutex::default(), watch::channel(0).0, CancellationToken::new());
        let (why_lost, silent_for) = (OnceLock::new(), OnceLock::new());
        WorkerLink { inner: Arc::new(Inner { info, outgoing, changes, lost, why_lost, silent_for }) }
    }

    /// The worker.
    pub(crate) fn worker(&self) -> &WorkerId {
        &self.inner.info.worker
    }

    /// The data address of the worker.
    pub(crate) fn data_address(&self) -> &str {
        &self.inner.info.data_address
    }

    /// Number of the session.
    pub(crate) fn session(&self) -> u64 {
        self.inner.info.session
    }

    /// Cancelled when the worker is lost.
    pub(crate) fn lost(&self) -> &CancellationToken {
        &self.inner.lost
    }

    /// Declares the worker lost. The first reason is kept.
    pub(crate) fn give_up(&self, why: &str) {
        self.inner.why_lost.get_or_init(|| why.to_owned());
        self.inner.lost.cancel();
    }

    /// Why the worker was lost.
    pub(crate) fn why_lost(&self) -> &str {
        self.inner.why_lost.get().map_or("", String::as_str)
    }

    /// The worker is found to be lost, and its last sign of life is so long ago.
    pub(crate) fn set_silent_for(&self, silence: Duration) {
        self.inner.silent_for.get_or_init(|| silence);
    }

    /// How long the worker had been silent when it was found to be lost, if that is known.
    pub(crate) fn silent_for(&self) -> Option<Duration> {
        self.inner.silent_for.get().copied()
    }

    /// Whether both links belong to the same session.
    pub(crate) fn is(&self, other: &WorkerLink) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// Opens a new stream, which replaces an earlier one. It starts after the last order that the worker has
    /// taken. The token is cancelled when this stream is replaced in turn.
    pub(crate) fn open(
        &self,
        taken: u64,
    ) -> (impl Stream<Item = CoordinatorMessage> + Send + use<>, CancellationToken) {
        let replaced = CancellationToken::new();
        {
            let mut outgoing = self.inner.outgoing.lock();
            outgoing.orders.taken(taken);
            outgoing.answer = None;
            std::mem::replace(&mut outgoing.replaced, replaced.clone()).cancel();
        }
        let (inner, changes) = (Arc::clone(&self.inner), self.inner.changes.subscribe());
        let stream =
            futures::stream::unfold((inner, changes, taken), |(inner, mut changes, sent)| async move {
                loop {
                    changes.borrow_and_update();
                    if let Some((message, sent)) = inner.next_after(sent) {
                        return Some((message, (inner, changes, sent)));
                    }
                    // The sender is part of `inner`.
                    changes.changed().await.ok()?;
                }
            });
        (stream, replaced)
    }

    /// The worker has taken all orders up to this one.
    pub(crate) fn taken(&self, number: u64) {
        self.inner.outgoing.lock().orders.taken(number);
    }

    /// Answers a heartbeat. Only the newest answer is sent.
    pub(crate) fn answer(&self, answer: HeartbeatAnswered) {
        self.inner.outgoing.lock().answer = Some(answer);
        self.inner.changes.send_modify(|changes| *changes += 1);
    }

    /// Builds tasks.
    pub(crate) fn deploy(&self, order: Deploy) {
        self.send(Message::Deploy(order));
    }

    /// Starts all tasks of the attempt.
    pub(crate) fn start(&self, token: FencingToken) {
        self.send(Message::Start(Start { token: Some(token) }));
    }

    /// Stops all tasks of the attempt.
    pub(crate) fn cancel(&self, token: FencingToken) {
        self.send(Message::Cancel(Cancel { token: Some(token) }));
    }

    /// Stops one task.
    pub(crate) fn cancel_task(&self, token: FencingToken, task: TaskId) {
        self.send(Message::CancelTask(CancelTask { token: Some(token), task: Some(task) }));
    }

    /// Ends the sources of the attempt.
    pub(crate) fn stop(&self, token: FencingToken, drain: Drain) {
        self.send(Message::Stop(Stop { token: Some(token), drain: drain == Drain::Yes }));
    }

    /// Publishes or discards the output of one sink.
    pub(crate) fn publish(&self, order: Publish) {
        self.send(Message::Publish(order));
    }

    /// Pins or releases hidden output that a savepoint needs.
    pub(crate) fn pin_output(&self, order: PinOutput) {
        self.send(Message::PinOutput(order));
    }

    /// Has the sources send a barrier.
    pub(crate) fn trigger_checkpoint(&self, order: TriggerCheckpoint) {
        self.send(Message::TriggerCheckpoint(order));
    }

    /// A checkpoint is committed and its output published.
    pub(crate) fn checkpoint_completed(&self, order: CheckpointCompleted) {
        self.send(Message::CheckpointCompleted(order));
    }

    /// A checkpoint has failed.
    pub(crate) fn checkpoint_aborted(&self, order: CheckpointAborted) {
        self.send(Message::CheckpointAborted(order));
    }

    /// Gives a source task new splits.
    pub(crate) fn add_splits(&self, order: AddSplits) {
        self.send(Message::AddSplits(order));
    }

    /// Tells an operator of one task something.
    pub(crate) fn notify(&self, order: Notify) {
        self.send(Message::Notify(order));
    }

    fn send(&self, message: Message) {
        let kept = {
            let mut outgoing = self.inner.outgoing.lock();
            outgoing.orders.push(message);
            outgoing.orders.len()
        };
        self.inner.changes.send_modify(|changes| *changes += 1);
        if kept > ORDERS_MAX {
            self.give_up("it does not take its orders");
        }
    }
}

impl Inner {
    /// The next message on a stream, and the number of the last order sent after it.
    fn next_after(&self, sent: u64) -> Option<(CoordinatorMessage, u64)> {
        let mut outgoing = self.outgoing.lock();
        let leader_term = self.info.leader_term;
        if let Some(answer) = outgoing.answer.take() {
            let message = Some(Message::HeartbeatAnswered(answer));
            return Some((CoordinatorMessage { message, leader_term, ..Default::default() }, sent));
        }
        let (sequence, order) = outgoing.orders.next_after(sent)?;
        let secret_keys = match order {
            Message::Deploy(_) | Message::Publish(_) | Message::PinOutput(_) => written_secret::keys(),
            _ => Vec::new(),
        };
        let message = Some(order.clone());
        Some((CoordinatorMessage { message, sequence, leader_term, secret_keys }, sequence))
    }
}

type Probe = BoxFuture<'static, ()>;
/// By worker and data address: the next process at an address is another worker.
type RunningProbes = BTreeMap<(WorkerId, String), WeakShared<Probe>>;

/// Probes the data addresses of workers; cheap to clone.
#[derive(Clone)]
pub(crate) struct Probes {
    network: Arc<dyn Network>,
    clock: Arc<dyn Clock>,
    running: Arc<Mutex<RunningProbes>>,
}

impl Probes {
    /// Nothing is probed yet.
    pub(crate) fn new(network: Arc<dyn Network>, clock: Arc<dyn Clock>) -> Self {
        Probes { network, clock, running: Arc::default() }
    }

    /// Completes when the data address of a worker refuses connections: its machine is there, and its process
    /// is not. So a killed worker is lost at once, and not after the heartbeat timeout. Any other answer
    /// means nothing. Sends no data. **Cancel safety**: safe.
    pub(crate) fn until_gone(&self, data_address: &str) -> Probe {
        until_refused(data_address.to_owned(), Arc::clone(&self.network), Arc::clone(&self.clock)).boxed()
    }

    /// The same by one probe for all jobs, which ends when none waits for it. A new leader would otherwise
    /// open a connection for every job on the worker, twenty times a second.
    pub(crate) fn shared(&self, worker: &WorkerId, data_address: &str) -> Shared<Probe> {
        let (mut running, key) = (self.running.lock(), (worker.clone(), data_address.to_owned()));
        if let Some(probe) = running.get(&key).and_then(WeakShared::upgrade) {
            return probe;
        }
        running.retain(|_, probe| probe.upgrade().is_some());
        let probe = self.until_gone(data_address).shared();
        running.extend(probe.downgrade().map(|weak| (key, weak)));
        probe
    }
}

async fn until_refused(data_address: String, network: Arc<dyn Network>, clock: Arc<dyn Clock>) {
    loop {
        let connected = tokio::select! {
            connected = network.connect(data_address.clone()) => connected.err(),
            () = clock.sleep(CONNECT_TIMEOUT) => None,
        };
        if connected.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            return;
        }
        clock.sleep(CONNECT_INTERVAL).await;
    }
}

/// Whether open windows fire when a job is stopped (Flink: `--drain`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Drain {
    /// They fire: the sources send a last watermark of MAX.
    Yes,
    /// They do not fire.
    No,
}
