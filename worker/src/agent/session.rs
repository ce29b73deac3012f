//! The session with the coordinator: registration, heartbeats, orders, reports. Tasks belong to the worker
//! and not to the stream. When a stream breaks, the session opens another, which continues where the first
//! one broke (`weir_proto::session`); tasks end only with the lease (`lease.rs`). A restarted coordinator
//! gets an inventory of the tasks, so that it can adopt them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Endpoint;
use tonic::{Code, Status, Streaming};
use weir_core::residency::{self, Residency};
use weir_core::{Backoff, CheckpointId, Random, error};
use weir_proto::session::{Arrival, Incoming, LeaderTerm, Outgoing};
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_link_service_client::WorkerLinkServiceClient;
use weir_proto::v1::worker_message::Message;
use weir_proto::v1::{self, CoordinatorMessage, WorkerMessage};
use weir_proto::{convert, leader, net};

use super::coordinators::Coordinators;
use super::fence::AttemptFence;
use super::lease::LeaseTerms;
use super::leaving::{Coordinator, Leaving, home_of};
use super::pin::pin_output;
use super::publish::publish;
use super::reports::REPORTS_MAX;
use super::{Addresses, Attempts, Reporter, Worker};
use crate::config::WorkerConfig;
use crate::crash_report::CrashReports;
use crate::error::WorkerError;
use crate::exchange::AttemptKey;
use crate::task::StopMode;
use crate::task::orders::TaskOrder;

/// Messages that may wait to be sent.
const MESSAGES_MAX: usize = 256;
/// Largest order. A plan with its schemas is far below.
const ORDER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bounds of the time in which a coordinator has to answer a registration. Between them it is half of the
/// lease: the lease counts from when the registration was sent, so a late answer is useless.
const REGISTER_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
/// First wait before the next attempt to connect. It grows up to the configured one, or up to the next one
/// while the lease is valid.
const RECONNECT_WAIT_MIN: Duration = Duration::from_millis(50);
/// Longest such wait while the lease is valid: a coordinator that restarts within the lease has to find the
/// tasks.
const RECONNECT_WAIT_LEASED: Duration = Duration::from_millis(200);
/// How often a silent connection is probed, and how long an answer may take.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// Time that tasks get to end at a shutdown.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that the coordinator gets to close the stream after that.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A coordinator that is silent for half of the lease is given up; for a quarter, if there are others.
const SILENCE: u32 = 2;
const SILENCE_WITH_OTHERS: u32 = 4;
/// After this many orders or reports they are acknowledged at once, and not with the next heartbeat.
const CONFIRM_AFTER: u64 = 256;

/// How a stream ended.
enum StreamEnd {
    Shutdown,
    Refused(String),
    Broken { reason: String, was_registered: bool },
}

/// Keeps the session open until `shutdown`.
pub(crate) async fn keep(
    worker: &Worker,
    config: &WorkerConfig,
    addresses: &Addresses,
    shutdown: &CancellationToken,
) -> Result<(), WorkerError> {
    let wrong_address = || WorkerError::CoordinatorAddress { address: config.coordinator.clone() };
    let coordinators = leader::addresses(&config.coordinator);
    let endpoints: Result<Vec<_>, _> = coordinators.iter().map(|address| endpoint(address)).collect();
    if !endpoints.is_ok_and(|endpoints| !endpoints.is_empty()) {
        return Err(wrong_address());
    }
    let crash_reports = CrashReports::of(&config.data_dir);
    let register = v1::Register {
        worker: worker.id.0.clone(),
        version: weir_proto::VERSION.to_owned(),
        slots: config.slots,
        data_address: addresses.data.clone(),
        http_address: addresses.http.clone(),
        process_id: std::process::id(),
        crashes: crash_reports.read(),
        home: match config.simulated {
            Some(_) => String::new(),
            None => home_of(&config.data_dir, &mut worker.stores.random()),
        },
        started_at_unix_ms: worker.environment.clock.wall_unix_us() / 1000,
        restarts_regions: true,
        // A seed must mean the same on every machine.
        cores: if config.simulated.is_some() { 0 } else { config.data_threads as u32 },
        ..v1::Register::default()
    };
    let (leaving, end) = (Leaving::default(), CancellationToken::new());
    let session = Session::new(worker, register, crash_reports, &leaving);
    let known = Coordinators::new(coordinators);
    tokio::select! {
        result = session.keep(&known, config, &end) => result,
        never = worker.lease.watch() => match never {},
        never = leaving.end_in_order(worker, config.drain_timeout, shutdown, &end) => match never {},
        never = known.learn(&worker.network, &worker.environment.clock) => match never {},
    }
}

fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true))
}

/// A heartbeat without an answer.
struct SentHeartbeat {
    sequence: u64,
    sent_at: Duration,
}

/// The state of the session, which outlives its streams.
struct Session<'a> {
    worker: &'a Worker,
    register: v1::Register,
    crash_reports: CrashReports,
    reporter: Reporter,
    reports: mpsc::Receiver<Message>,
    attempts: Attempts,
    fence: AttemptFence,
    leader: LeaderTerm,
    /// The coordinator's number for this session; 0 before the first registration.
    number: u64,
    /// Reports that the coordinator has not acknowledged.
    unacknowledged: Outgoing<Message>,
    /// Number of the last report that was sent on the current stream.
    sent: u64,
    orders: Incoming,
    /// Numbers of the last order and the last report at the last heartbeat.
    confirmed: (u64, u64),
    beat_sequence: u64,
    unanswered: VecDeque<SentHeartbeat>,
    heartbeat: Duration,
    terms: LeaseTerms,
    /// A coordinator that is silent for this part of the lease is given up.
    patience: u32,
    leaving: &'a Leaving,
}

/// A stream that is open and registered.
struct Connection {
    up: mpsc::Sender<WorkerMessage>,
    orders: Streaming<CoordinatorMessage>,
}

impl<'a> Session<'a> {
    fn new(
        worker: &'a Worker,
        register: v1::Register,
        crash_reports: CrashReports,
        leaving: &'a Leaving,
    ) -> Self {
        let (reporter, reports) = Reporter::new();
        Session {
            worker,
            register,
            crash_reports,
            attempts: Attempts::new(worker.clone(), reporter.clone()),
            reporter,
            reports,
            fence: AttemptFence::default(),
            leader: LeaderTerm::default(),
            number: 0,
            unacknowledged: Outgoing::default(),
            sent: 0,
            orders: Incoming::default(),
            confirmed: (0, 0),
            beat_sequence: 0,
            unanswered: VecDeque::new(),
            heartbeat: Duration::ZERO,
            terms: LeaseTerms::default(),
            patience: SILENCE,
            leaving,
        }
    }

    async fn keep(
        mut self,
        coordinators: &Coordinators,
        config: &WorkerConfig,
        shutdown: &CancellationToken,
    ) -> Result<(), WorkerError> {
        let (clock, mut random) = (self.worker.environment.clock.clone(), self.worker.stores.random());
        let mut failures = 0;
        loop {
            let known = coordinators.known();
            // With others to try, a silent one is given up earlier: the lease must last until the next has
            // answered.
            self.patience = if known.len() > 1 { SILENCE_WITH_OTHERS } else { SILENCE };
            let ended = match self.attach(&known, shutdown).await {
                Ok(connection) => self.serve(connection, shutdown).await,
                Err(ended) => ended,
            };
            self.leaving.coordinator.send_replace(match self.attempts.are_none_live() {
                true => Coordinator::Useless,
                false => Coordinator::Away,
            });
            let wait = match ended {
                StreamEnd::Shutdown => return Ok(()),
                StreamEnd::Refused(reason) => {
                    self.leave(None).await;
                    return Err(WorkerError::Refused { reason });
                }
                StreamEnd::Broken { reason, was_registered } => {
                    let wait_max = match self.worker.lease.is_held() {
                        true => RECONNECT_WAIT_LEASED.min(config.reconnect_wait_max),
                        false => config.reconnect_wait_max,
                    };
                    failures = if was_registered { 1 } else { failures + 1 };
                    let wait = Backoff::doubling(RECONNECT_WAIT_MIN, wait_max).pause(failures, random.unit());
                    let coordinator = &config.coordinator;
                    tracing::info!(%coordinator, ?wait, "no coordinator: {reason}");
                    wait
                }
            };
            self.attempts.sweep();
            if !self.worker.lease.is_held() && self.attempts.are_none_live() {
                // Nothing is left that a coordinator counts on: the worker is like a new process, and takes
                // any coordinator. One with a new data directory begins with term 1 again.
                self.leader = LeaderTerm::default();
                self.fence = AttemptFence::default();
            }
            tokio::select! {
                () = shutdown.cancelled() => {
                    self.leave(None).await;
                    return Ok(());
                }
                () = clock.sleep(wait) => {}
            }
        }
    }

    /// Opens a stream to the leader and registers on it.
    async fn attach(
        &mut self,
        coordinators: &[String],
        shutdown: &CancellationToken,
    ) -> Result<Connection, StreamEnd> {
        let clock = self.worker.environment.clock.clone();
        let broken = |reason: String| StreamEnd::Broken { reason, was_registered: false };
        let register = v1::Register {
            session: self.number,
            orders_taken: self.orders.last(),
            tasks: self.attempts.inventory(),
            is_leaving: self.leaving.asked.is_cancelled(),
            ..self.register.clone()
        };
        let (sent_at, timeout) = (clock.monotonic(), self.terms.tasks / 2);
        let timeout = timeout.clamp(REGISTER_TIMEOUTS.0, REGISTER_TIMEOUTS.1);
        let opened = tokio::select! {
            biased;
            () = shutdown.cancelled() => {
                self.leave(None).await;
                return Err(StreamEnd::Shutdown);
            }
            opened = open(coordinators, self.worker, register) => opened,
            () = clock.sleep(timeout) => Err("it does not answer".to_owned()),
        };
        let (connection, answer) = opened.map_err(broken)?;
        match answer.and_then(|answer| answer.message) {
            Some(Order::Registered(registered)) => {
                // All its orders would be refused, while its answers would keep the lease valid.
                if !self.leader.admits(LeaderTerm(registered.term)) {
                    let (term, newest) = (registered.term, self.leader.0);
                    return Err(broken(format!(
                        "it leads in term {term}, and another one has led in {newest}"
                    )));
                }
                if registered.residency.is_empty() && residency::in_force().is_some() {
                    let reason = "the leader does not know the cluster's residency list: start it with the \
                                  list, or with --residency unrestricted [residency]";
                    tracing::error!("this worker takes no tasks, because {reason}");
                    return Err(broken(reason.to_owned()));
                }
                self.registered(&registered, sent_at);
                Ok(connection)
            }
            Some(Order::Refused(refused)) => Err(StreamEnd::Refused(refused.reason)),
            _ => Err(broken("it did not answer the registration".to_owned())),
        }
    }

    fn registered(&mut self, registered: &v1::Registered, sent_at: Duration) {
        if let Some(before) = residency::in_force().filter(|list| list.text() != registered.residency) {
            let (before, now) = (before.text(), &registered.residency);
            tracing::warn!(before, now, "this leader has another residency list");
        }
        residency::enforce(Residency::of_leader(&registered.residency));
        let is_resumed = registered.session == self.number;
        tracing::info!(worker = %self.worker.id, term = registered.term, is_resumed, "registered");
        if !is_resumed {
            // Another coordinator process, or one that has declared this worker lost. It has the last state
            // of every task and nothing else of the former session. It orders publications again, perhaps
            // from another worker: without this line both workers would publish the same sink.
            self.worker.lease.stop_publishing();
            self.number = registered.session;
            (self.unacknowledged, self.orders) = (Outgoing::default(), Incoming::default());
        }
        if !std::mem::take(&mut self.register.crashes).is_empty() {
            self.crash_reports.forget();
        }
        self.unacknowledged.taken(registered.reports_taken);
        self.sent = registered.reports_taken;
        self.confirmed = (self.orders.last(), self.sent);
        self.heartbeat = Duration::from_millis(u64::from(registered.heartbeat_interval_ms.max(10)));
        let tasks = Duration::from_millis(u64::from(registered.lease_ms));
        let publishing = Duration::from_millis(u64::from(registered.publish_lease_ms)).min(tasks);
        self.terms = LeaseTerms { publishing, tasks };
        self.unanswered.clear();
        self.attempts.registered();
        self.worker.lease.renew(sent_at, self.terms);
        self.leaving.coordinator.send_replace(Coordinator::Connected);
    }

    async fn serve(&mut self, mut connection: Connection, shutdown: &CancellationToken) -> StreamEnd {
        let clock = self.worker.environment.clock.clone();
        let mut beat = clock.sleep(self.heartbeat);
        let mut is_beat_due = true;
        let mut says_that_it_leaves = self.leaving.asked.is_cancelled();
        let reason = loop {
            let has_news = is_beat_due || self.unacknowledged.next_after(self.sent).is_some();
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break None,
                order = connection.orders.message() => match order {
                    Ok(Some(order)) => if let Err(reason) = self.take(order) {
                        break Some(reason);
                    },
                    Ok(None) => break Some("it closed the stream".to_owned()),
                    Err(status) => break Some(status.to_string()),
                },
                () = self.leaving.asked.cancelled(), if !says_that_it_leaves => {
                    (says_that_it_leaves, is_beat_due) = (true, true);
                }
                () = &mut beat => {
                    beat = clock.sleep(self.heartbeat);
                    is_beat_due = true;
                    self.attempts.sweep();
                    self.attempts.forget_finished();
                    let oldest = self.unanswered.front().map(|beat| beat.sent_at);
                    let waited = oldest.map(|sent_at| clock.monotonic().saturating_sub(sent_at));
                    if waited.is_some_and(|waited| waited > self.terms.tasks / self.patience) {
                        // Perhaps only this connection is dead, and a new one works while the lease lasts.
                        break Some("it does not answer".to_owned());
                    }
                }
                room = connection.up.reserve(), if has_news => match room {
                    Ok(room) => room.send(self.next_message(&mut is_beat_due)),
                    Err(_) => break Some("the stream broke".to_owned()),
                },
                Some(report) = self.reports.recv(), if self.unacknowledged.len() < REPORTS_MAX => {
                    self.unacknowledged.push(report);
                }
            }
            let unconfirmed = (self.orders.last() - self.confirmed.0).max(self.sent - self.confirmed.1);
            is_beat_due |= unconfirmed >= CONFIRM_AFTER;
        };
        if let Some(reason) = reason {
            return StreamEnd::Broken { reason, was_registered: true };
        }
        let Connection { up, mut orders } = connection;
        self.leave(Some(up)).await;
        // To drop the stream at once could discard the last messages.
        let closed = async { while let Ok(Some(_)) = orders.message().await {} };
        tokio::select! {
            () = closed => {}
            () = clock.sleep(CLOSE_TIMEOUT) => {}
        }
        StreamEnd::Shutdown
    }

    /// The heartbeat that is due, or the next report.
    fn next_message(&mut self, is_beat_due: &mut bool) -> WorkerMessage {
        if !*is_beat_due && let Some((sequence, report)) = self.unacknowledged.next_after(self.sent) {
            self.sent = sequence;
            return WorkerMessage { message: Some(report.clone()), sequence };
        }
        *is_beat_due = false;
        self.beat_sequence += 1;
        self.confirmed = (self.orders.last(), self.sent);
        let (sequence, orders_taken) = (self.beat_sequence, self.orders.last());
        self.unanswered
            .push_back(SentHeartbeat { sequence, sent_at: self.worker.environment.clock.monotonic() });
        let (tasks, is_leaving) = (self.attempts.counters(), self.leaving.asked.is_cancelled());
        let budget = &self.worker.environment.budget;
        let (memory_used_bytes, memory_max_bytes) = (budget.used() as u64, budget.limit() as u64);
        let beat = v1::Heartbeat {
            sequence,
            tasks,
            orders_taken,
            is_leaving,
            memory_used_bytes,
            memory_max_bytes,
            jobs_with_unused_copies: self.attempts.jobs_with_unused_copies(),
            shortages: self.attempts.settle_accounts(),
        };
        WorkerMessage { message: Some(Message::Heartbeat(beat)), sequence: 0 }
    }

    /// Ends all tasks and sends `Leave` to the coordinator, if there is one.
    async fn leave(&mut self, up: Option<mpsc::Sender<WorkerMessage>>) {
        self.worker.leaving.cancel();
        self.attempts.cancel_all();
        self.worker.spawned.close();
        let (tasks, spawned) = (self.attempts.ended(), self.worker.spawned.clone());
        let ended = async move {
            tasks.await;
            spawned.wait().await;
        };
        let clock = self.worker.environment.clock.clone();
        let forward = async {
            tokio::pin!(ended);
            let mut has_ended = false;
            loop {
                while let Some((sequence, report)) = self.unacknowledged.next_after(self.sent) {
                    let message = WorkerMessage { message: Some(report.clone()), sequence };
                    self.sent = sequence;
                    if let Some(up) = &up {
                        // Sending fails on a broken stream; the tasks end anyway.
                        let _ = up.send(message).await;
                    }
                }
                // No acknowledgement will come any more.
                self.unacknowledged.taken(self.sent);
                tokio::select! {
                    biased;
                    Some(report) = self.reports.recv() => {
                        self.unacknowledged.push(report);
                    }
                    () = &mut ended, if !has_ended => has_ended = true,
                    () = std::future::ready(()), if has_ended => break,
                }
            }
            if let Some(up) = &up {
                let sequence = self.unacknowledged.push(Message::Leave(v1::Leave {}));
                let _ =
                    up.send(WorkerMessage { message: Some(Message::Leave(v1::Leave {})), sequence }).await;
            }
        };
        tokio::select! {
            () = forward => {}
            () = clock.sleep(LEAVE_TIMEOUT) => tracing::warn!("some tasks did not end in time"),
        }
        // Streams to other workers may still carry the last rows of finished tasks. They get no more time
        // than the tasks.
        self.worker.lease.end();
    }

    /// Handles a message of the coordinator.
    ///
    /// **Errors**: the stream cannot be used any more.
    fn take(&mut self, order: CoordinatorMessage) -> Result<(), String> {
        order.secret_keys.iter().for_each(|key| weir_connector_spec::written_secret::add_key(key));
        let CoordinatorMessage { message: Some(message), sequence, leader_term, .. } = order else {
            // An order of a newer release. It has its number, or the next one would look like a gap for ever.
            if order.sequence > 0 && matches!(self.orders.arrived(order.sequence), Arrival::Next) {
                tracing::warn!(order.sequence, "left out an order that this release does not know");
            }
            return Ok(());
        };
        match message {
            Order::Registered(_) | Order::Refused(_) => return Ok(()),
            Order::HeartbeatAnswered(answer) => {
                self.answered(&answer);
                return Ok(());
            }
            _ => {}
        }
        match self.orders.arrived(sequence) {
            Arrival::Next => {}
            Arrival::Repeated => return Ok(()),
            Arrival::Gap => {
                return Err(format!("order {sequence} came instead of {}", self.orders.last() + 1));
            }
        }
        if !self.leader.admits(LeaderTerm(leader_term)) {
            tracing::warn!(leader_term, newest = self.leader.0, "refused an order of an earlier leader");
            return Ok(());
        }
        self.carry_out(message);
        Ok(())
    }

    /// Runs work next to the session and reports its answer. A worker that leaves drops the work, because the
    /// coordinator then gives it to another worker. A publication once went on during the shutdown: it ran at
    /// the same time as the one on the other worker, and kept this process alive for ten minutes when its
    /// system hung.
    fn answer(&self, work: impl Future<Output = Message> + Send + 'static) {
        let (reporter, leaving) = (self.reporter.clone(), self.worker.leaving.clone());
        self.worker.spawned.spawn(async move {
            if let Some(answer) = leaving.run_until_cancelled_owned(work).await {
                reporter.send(answer).await;
            }
        });
    }

    fn answered(&mut self, answer: &v1::HeartbeatAnswered) {
        self.unacknowledged.taken(answer.reports_taken);
        self.attempts.aligned(&answer.aligned);
        super::snapshots::remove_obsolete_copies(self.worker, &answer.ended_jobs);
        if answer.may_leave {
            self.leaving.allowed.cancel();
        }
        let mut sent_at = None;
        while let Some(beat) = self.unanswered.pop_front_if(|beat| beat.sequence <= answer.sequence) {
            sent_at = Some(beat.sent_at);
        }
        if let Some(sent_at) = sent_at {
            self.worker.lease.renew(sent_at, self.terms);
        }
    }

    fn carry_out(&mut self, order: Order) {
        if let Order::PinOutput(order) = order {
            return self.answer(pin_output(self.worker.clone(), order));
        }
        let token = match &order {
            Order::Registered(_) | Order::Refused(_) | Order::HeartbeatAnswered(_) | Order::PinOutput(_) => {
                return;
            }
            Order::Deploy(order) => &order.token,
            Order::Start(order) => &order.token,
            Order::Cancel(order) => &order.token,
            Order::CancelTask(order) => &order.token,
            Order::Notify(order) => &order.token,
            Order::Stop(order) => &order.token,
            Order::Publish(order) => &order.token,
            Order::TriggerCheckpoint(order) => &order.token,
            Order::CheckpointCompleted(order) => &order.token,
            Order::CheckpointAborted(order) => &order.token,
            Order::AddSplits(order) => &order.token,
        };
        let key = match convert::token_from_proto(token.clone()) {
            Ok((job, token)) => AttemptKey { job, token },
            Err(error) => {
                tracing::error!("ignored an order without a valid fencing token: {error}");
                return;
            }
        };
        if !self.fence.admits(key.job, key.token) {
            tracing::warn!(job = %key.job, token = ?key.token, "refused an order for an older attempt");
            return;
        }
        match order {
            Order::Deploy(order) => self.attempts.deploy(key, order),
            Order::Start(_) => self.attempts.start(key),
            Order::Cancel(_) => self.attempts.cancel(key),
            Order::CancelTask(order) => self.attempts.cancel_task(key, &order),
            Order::Notify(order) => self.attempts.notify(key, order),
            Order::Stop(order) => {
                self.attempts.stop(key, if order.drain { StopMode::Drain } else { StopMode::NoDrain })
            }
            Order::Publish(order) => {
                self.answer(publish(self.worker.clone(), self.reporter.clone(), order));
            }
            Order::TriggerCheckpoint(order) => self.attempts.trigger(key, order),
            Order::CheckpointCompleted(order) => {
                let checkpoint = CheckpointId(order.checkpoint_id);
                let copied = order.copied_checkpoint_id.map(CheckpointId);
                self.attempts.checkpoint_ended(key, checkpoint, &TaskOrder::Completed { checkpoint, copied });
            }
            Order::CheckpointAborted(order) => {
                let checkpoint = CheckpointId(order.checkpoint_id);
                self.attempts.checkpoint_ended(key, checkpoint, &TaskOrder::Aborted(checkpoint));
            }
            Order::AddSplits(order) => self.attempts.add_splits(key, order.assignment.unwrap_or_default()),
            Order::Registered(_) | Order::Refused(_) | Order::HeartbeatAnswered(_) | Order::PinOutput(_) => {}
        }
    }
}

/// Opens a stream to the leader of these coordinators, sends the registration and returns the first answer.
async fn open(
    coordinators: &[String],
    worker: &Worker,
    register: v1::Register,
) -> Result<(Connection, Option<CoordinatorMessage>), String> {
    if let [only] = coordinators {
        match open_at(only, worker, register.clone()).await {
            // Perhaps it is one of several, and knows who leads.
            Err(status) if status.code() == Code::Unavailable => {}
            opened => return opened.map_err(|status| net::reason(&status)),
        }
    }
    let clock = worker.environment.clock.as_ref();
    let leader = leader::find_leader(coordinators, &worker.network, clock).await?;
    open_at(&leader, worker, register).await.map_err(|status| net::reason(&status))
}

/// Opens a stream to this coordinator. **Errors**: `Unavailable` if it is reached, and does not lead.
async fn open_at(
    address: &str,
    worker: &Worker,
    register: v1::Register,
) -> Result<(Connection, Option<CoordinatorMessage>), Status> {
    let unreachable = |reason: String| Status::unknown(reason);
    let endpoint = endpoint(address).map_err(|error| unreachable(error::report(&error)))?;
    let channel = net::connect(&endpoint, &worker.network).await;
    let channel = channel.map_err(|error| unreachable(error::report(&error)))?;
    let mut client = WorkerLinkServiceClient::new(channel)
        .max_decoding_message_size(ORDER_BYTES_MAX)
        .max_encoding_message_size(ORDER_BYTES_MAX);
    let (up, messages) = mpsc::channel(MESSAGES_MAX);
    let first = up.send(WorkerMessage { message: Some(Message::Register(register)), sequence: 0 });
    first.await.map_err(|_| unreachable("the stream closed".to_owned()))?;
    let mut orders = client.attach(ReceiverStream::new(messages)).await?.into_inner();
    let answer = orders.message().await?;
    Ok((Connection { up, orders }, answer))
}
