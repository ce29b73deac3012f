//! Keeps a session at the broker: connects again and again, subscribes, hands messages over, and sends
//! acknowledgements and pings, also while nobody takes the messages.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    ConnAck, Connect, ConnectProperties, ConnectReturnCode, Filter, Packet, RetainForwardRule, SubAck,
    Subscribe, SubscribeReasonCode, Unsubscribe,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use weir_connector_api::{Gauges, OperatorError, Result};
use weir_connector_kit::retry;
use weir_core::Clock;

use crate::broker::{Broker, Stream};
use crate::ledger::WINDOW;
use crate::wire::{self, Incoming, Message, Packets};
use crate::{LOST, SETUP, TAKEN_OVER, UNAVAILABLE, filter};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// After so long without a connection, the task fails.
const PATIENCE: Duration = Duration::from_secs(60);
const PING_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A connection that ends sooner is short.
const SHORT_CONNECTION: Duration = Duration::from_secs(10);
/// So many short connections in a row look like a rival, at a broker that gives no reason.
const SUSPICIOUS_COUNT: u32 = 5;
pub const READ_BYTES: usize = 256 << 10;
const SESSION_TAKEN_OVER: u8 = 0x8E;
/// The packet ids of requests. Added topics are those that overlap no removed one.
const ALL_TOPICS: u16 = 1;
const ADDED_TOPICS: u16 = 2;
const REMOVED_TOPICS: u16 = 3;

/// What the reader hears, in order.
pub enum Delivery {
    /// The messages that follow are acknowledged through this outbox.
    Connected {
        has_session: bool,
        outbox: Arc<Outbox>,
    },
    /// The session has none of the removed topics any more.
    Unsubscribed,
    Messages(Vec<Message>),
    Answered(Ping),
    Disconnected,
}

#[derive(Clone, Copy)]
pub struct Ping {
    pub sent_unix_us: i64,
    /// The ledger's count of the acknowledgements that were sent before it.
    pub acknowledged_count: u64,
}

/// The acknowledgements that wait for one connection. They end with it.
#[derive(Default)]
pub struct Outbox {
    waiting: Mutex<(Vec<u8>, u64)>,
    is_filled: Notify,
}

impl Outbox {
    pub fn acknowledge(&self, ids: impl Iterator<Item = u16>, acknowledged_count: u64) {
        let (bytes, count) = &mut *self.waiting.lock();
        bytes.extend(ids.flat_map(wire::acknowledgement));
        *count = acknowledged_count;
        self.is_filled.notify_one();
    }
}

/// Who connects, and to what.
pub struct Subscriber {
    pub broker: Broker,
    pub client_id: String,
    /// **Units**: seconds; 0 for a temporary session.
    pub expiry_s: u32,
    pub topics: Vec<String>,
    /// Topics of an earlier version of the job.
    pub removed_topics: Vec<String>,
}

/// The receiving half of a connection.
struct Inbox {
    half: ReadHalf<Box<dyn Stream>>,
    packets: Packets,
}

struct Connection {
    inbox: Inbox,
    writer: WriteHalf<Box<dyn Stream>>,
    has_session: bool,
    /// These two as the broker has decided them.
    keep_alive: Duration,
    expiry_s: u32,
}

/// The id of a session that nobody else has. Every broker must accept 23 letters and digits.
pub fn draw_client_id(prefix: Option<&str>) -> Result<String> {
    let mut bytes = [0; 8];
    let drawn = rustls::crypto::aws_lc_rs::default_provider().secure_random.fill(&mut bytes);
    drawn.map_err(|_| OperatorError::internal("the system gives no random numbers"))?;
    Ok(format!("{}{:016x}", prefix.unwrap_or("weir"), u64::from_le_bytes(bytes)))
}

fn encode(packet: &Packet, bytes: &mut BytesMut) -> Result<()> {
    let written = packet.write(bytes, None);
    written.map(drop).map_err(|error| OperatorError::internal("a packet cannot be written").because(error))
}

impl Subscriber {
    async fn send(&self, writer: &mut WriteHalf<Box<dyn Stream>>, bytes: &[u8]) -> Result<()> {
        writer.write_all(bytes).await.map_err(|error| self.broker.unavailable(error))?;
        writer.flush().await.map_err(|error| self.broker.unavailable(error))
    }

    /// Waits for more bytes. Time counts only here, so that backpressure is no silence of the broker.
    async fn fill(&self, inbox: &mut Inbox, patience: Duration) -> Result<()> {
        let buffer = &mut inbox.packets.buffer;
        if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
            buffer.reserve(READ_BYTES);
        }
        match timeout(patience, (&mut inbox.half).take(READ_BYTES as u64).read_buf(buffer)).await {
            Ok(Ok(0)) => Err(self.broker.unavailable("it has closed the connection")),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.broker.unavailable(error)),
            Err(_) => Err(self.broker.unavailable(format!("it has sent nothing for {patience:?}"))),
        }
    }

    fn take(&self, inbox: &mut Inbox) -> Result<Option<Incoming>> {
        let taken = inbox.packets.take();
        taken.map_err(|error| self.broker.unavailable(format!("its answer is not MQTT 5: {error}")))
    }

    async fn receive(&self, inbox: &mut Inbox) -> Result<Incoming> {
        loop {
            match self.take(inbox)? {
                Some(incoming) => return Ok(incoming),
                None => self.fill(inbox, CONNECT_TIMEOUT).await?,
            }
        }
    }

    async fn connect(&self) -> Result<Connection> {
        let properties = ConnectProperties {
            session_expiry_interval: Some(self.expiry_s),
            receive_maximum: Some(WINDOW),
            ..ConnectProperties::new()
        };
        let connect = Connect {
            keep_alive: self.broker.keep_alive.as_secs() as u16,
            client_id: self.client_id.clone(),
            clean_start: self.expiry_s == 0,
            properties: Some(properties),
        };
        let mut bytes = BytesMut::new();
        encode(&Packet::Connect(connect, None, self.broker.login()?), &mut bytes)?;
        let dialed = timeout(CONNECT_TIMEOUT, self.broker.dial()).await;
        let stream = dialed.map_err(|_| self.broker.unavailable("it does not answer"))??;
        let (half, mut writer) = tokio::io::split(stream);
        let mut inbox = Inbox { half, packets: Packets::default() };
        self.send(&mut writer, &bytes).await?;
        let answer = self.accepted(self.receive(&mut inbox).await?)?;
        let properties = answer.properties.as_ref();
        let keep_alive_s =
            properties.and_then(|given| given.server_keep_alive).filter(|seconds| *seconds > 0);
        let keep_alive = keep_alive_s.map_or(self.broker.keep_alive, |s| Duration::from_secs(s.into()));
        let expiry_s = properties.and_then(|given| given.session_expiry_interval).unwrap_or(self.expiry_s);
        if expiry_s == 0 && self.expiry_s > 0 {
            return Err(self.refusal("keeps no sessions: allow them, or set 'session' to 'temporary'"));
        }
        Ok(Connection { inbox, writer, has_session: answer.session_present, keep_alive, expiry_s })
    }

    fn refusal(&self, what: &str) -> OperatorError {
        OperatorError::user(SETUP, format!("the broker at {} {what}", self.broker))
    }

    fn accepted(&self, answer: Incoming) -> Result<ConnAck> {
        use ConnectReturnCode as Code;
        let old_version = || self.refusal("does not speak MQTT 5, which the source needs");
        let answer = match answer {
            Incoming::OldVersion => return Err(old_version()),
            Incoming::Other(packet) => *packet,
            _ => return Err(self.broker.unavailable("it has not accepted the connection")),
        };
        let Packet::ConnAck(answer) = answer else {
            return Err(self.refusal("asks for a way of logging in that the source does not have"));
        };
        match answer.code {
            Code::Success => Ok(answer),
            Code::UnsupportedProtocolVersion => Err(old_version()),
            Code::BadUserNamePassword
            | Code::NotAuthorized
            | Code::Banned
            | Code::ClientIdentifierNotValid => {
                let message = format!(
                    "the broker at {} refuses the login of the client '{}' ({:?}): check 'user', 'password' \
                     and 'client_id'",
                    self.broker, self.client_id, answer.code
                );
                Err(retry::refused_login(SETUP, message))
            }
            code => Err(self.broker.unavailable(format!("it answers {code:?}"))),
        }
    }

    /// The topics that a SUBSCRIBE with this packet id names.
    fn topics_of(&self, packet_id: u16) -> impl Iterator<Item = &String> {
        let is_added = |topic: &&String| !filter::any_matches(&self.removed_topics, topic);
        self.topics.iter().filter(move |topic| packet_id == ALL_TOPICS || is_added(topic))
    }

    fn subscription(&self, packet_id: u16) -> Result<BytesMut> {
        let filter = |topic: &String| Filter {
            retain_forward_rule: RetainForwardRule::Never,
            ..Filter::new(topic, QoS::AtLeastOnce)
        };
        let (filters, mut bytes) = (Vec::from_iter(self.topics_of(packet_id).map(filter)), BytesMut::new());
        if !filters.is_empty() {
            encode(&Packet::Subscribe(Subscribe { pkid: packet_id, filters, properties: None }), &mut bytes)?;
        }
        // After the new topics, so that a message which matches an old and a new one is not missed.
        if packet_id == ALL_TOPICS && !self.removed_topics.is_empty() {
            let (pkid, filters) = (REMOVED_TOPICS, self.removed_topics.clone());
            encode(&Packet::Unsubscribe(Unsubscribe { pkid, filters, properties: None }), &mut bytes)?;
        }
        Ok(bytes)
    }

    fn check_granted(&self, answer: &SubAck) -> Result<()> {
        for (topic, code) in self.topics_of(answer.pkid).zip(&answer.return_codes) {
            let what = match code {
                SubscribeReasonCode::Success(QoS::AtMostOnce) if self.expiry_s > 0 => {
                    format!("grants only QoS 0 for '{topic}': allow QoS 1, or set 'session' to 'temporary'")
                }
                SubscribeReasonCode::Success(_) => continue,
                code => format!("refuses the subscription to '{topic}' ({code:?}): check the login's rights"),
            };
            // As with a login, rights may be in the middle of a change.
            return Err(retry::refused_login(SETUP, self.refusal(&what).message));
        }
        Ok(())
    }

    /// Subscribes and leaves. It acknowledges nothing, and a session that is refused does not stay.
    pub async fn subscribe(&self) -> Result<()> {
        let Connection { mut inbox, mut writer, .. } = self.connect().await?;
        if self.topics.is_empty() {
            return self.send(&mut writer, &wire::LEAVE).await;
        }
        self.send(&mut writer, &self.subscription(ALL_TOPICS)?).await?;
        let granted = loop {
            match self.receive(&mut inbox).await? {
                Incoming::Other(packet) => {
                    if let Packet::SubAck(answer) = *packet {
                        break self.check_granted(&answer);
                    }
                }
                Incoming::Disconnect(reason) => return Err(self.disconnected(reason)),
                Incoming::Message(_) | Incoming::OldVersion => {}
            }
        };
        self.send(&mut writer, if granted.is_ok() { &wire::LEAVE } else { &wire::END_SESSION }).await?;
        granted
    }

    fn disconnected(&self, reason: u8) -> OperatorError {
        if reason != SESSION_TAKEN_OVER {
            return self.broker.unavailable(format!("it has disconnected with the reason {reason:#04X}"));
        }
        let message = format!(
            "another client uses the id '{}' at {}, and takes messages of this job: give each job its own \
             'client_id', and resume a savepoint only once",
            self.client_id, self.broker
        );
        OperatorError::user(TAKEN_OVER, message)
    }
}

/// The task behind a reader.
pub struct Session {
    pub subscriber: Subscriber,
    /// Whether the broker should know the session.
    pub is_established: bool,
    pub survives_loss: bool,
    /// Whether a checkpoint of this reader is complete. Until then the job may be rolled back to its removed
    /// topics, so they stay.
    pub has_checkpoint: Arc<AtomicBool>,
    /// Whether the reader's task has ended. Connecting again would take the session from the next reader.
    pub is_retired: Arc<AtomicBool>,
    pub deliveries: mpsc::Sender<Delivery>,
    pub clock: Arc<dyn Clock>,
    pub gauges: Gauges,
}

impl Session {
    /// Runs until it is dropped, or connecting again does not help.
    pub async fn run(mut self) -> Result<Infallible> {
        tracing::info!("the id of the session is '{}'", self.subscriber.client_id);
        let (mut short_count, mut was_taken_over) = (0, false);
        loop {
            let mut connection = self.connect().await?;
            self.check_session(&mut connection).await?;
            let began = self.clock.monotonic();
            let Err(error) = self.serve(connection).await;
            if self.is_retired.load(Relaxed) {
                return Err(error);
            }
            let is_short = self.clock.monotonic() - began < SHORT_CONNECTION;
            // The first rival may be an earlier attempt of this job, which gives up when it loses twice.
            let is_taken_over = error.code == TAKEN_OVER;
            if error.code != UNAVAILABLE && (!is_taken_over || (was_taken_over && is_short)) {
                return Err(error);
            }
            was_taken_over = is_taken_over;
            short_count = if is_short { short_count + 1 } else { 0 };
            if short_count == SUSPICIOUS_COUNT {
                let rival = self.subscriber.disconnected(SESSION_TAKEN_OVER).message;
                self.gauges.warn(TAKEN_OVER, &format!("connections end soon, perhaps because {rival}"));
            }
            tracing::warn!("connecting again: {}", error.message);
            self.deliver(Delivery::Disconnected).await;
            self.clock.sleep(retry::pause(retry::BACKOFF, 1, self.clock.as_ref())).await;
        }
    }

    async fn deliver(&self, delivery: Delivery) {
        if self.deliveries.send(delivery).await.is_err() {
            // The reader is gone, and aborts this task.
            std::future::pending().await
        }
    }

    async fn connect(&self) -> Result<Connection> {
        let (began, mut failures) = (self.clock.monotonic(), 0);
        loop {
            match self.subscriber.connect().await {
                Err(error) if error.code == UNAVAILABLE && self.clock.monotonic() - began < PATIENCE => {}
                connected => return connected,
            }
            failures += 1;
            self.clock.sleep(retry::pause(retry::BACKOFF, failures, self.clock.as_ref())).await;
        }
    }

    async fn check_session(&mut self, connection: &mut Connection) -> Result<()> {
        let Subscriber { broker, client_id, expiry_s, .. } = &self.subscriber;
        if connection.expiry_s < *expiry_s {
            let granted_s = connection.expiry_s;
            let text =
                format!("the broker at {broker} keeps the session only for {granted_s} s of an outage");
            self.gauges.warn(SETUP, &text);
        }
        if !std::mem::replace(&mut self.is_established, true) || connection.has_session {
            return Ok(());
        }
        let loss = format!(
            "the broker at {broker} has not kept the session '{client_id}', so messages may be missing"
        );
        if self.survives_loss {
            tracing::warn!("{loss}");
            self.gauges.warn(LOST, &loss);
            return Ok(());
        }
        // The next attempt would take the session that this connection has made for the old one.
        if self.subscriber.send(&mut connection.writer, &wire::END_SESSION).await.is_ok() {
            // The broker closes the connection when it has ended the session.
            while self.subscriber.fill(&mut connection.inbox, CONNECT_TIMEOUT).await.is_ok() {}
        }
        let cure = "to go on without them, resume with 'lost_session: continue' (SQL: 'lost-session')";
        Err(OperatorError::user(LOST, format!("{loss}: {cure}")))
    }

    async fn serve(&self, connection: Connection) -> Result<Infallible> {
        let Connection { mut inbox, mut writer, has_session, keep_alive, .. } = connection;
        let (outbox, pings) = (Arc::new(Outbox::default()), Mutex::new(VecDeque::new()));
        let writing = async {
            let mut requested = None;
            loop {
                let keeps_removed = has_session && !self.has_checkpoint.load(Relaxed);
                let wanted = if keeps_removed { ADDED_TOPICS } else { ALL_TOPICS };
                if requested.replace(wanted) != Some(wanted) {
                    self.subscriber.send(&mut writer, &self.subscriber.subscription(wanted)?).await?;
                }
                // Either a checkpoint or the time calls for a ping.
                let _ = timeout(PING_INTERVAL_MAX.min(keep_alive / 3), outbox.is_filled.notified()).await;
                let (mut bytes, acknowledged_count) = {
                    let (bytes, count) = &mut *outbox.waiting.lock();
                    (std::mem::take(bytes), *count)
                };
                bytes.extend(wire::PING);
                pings.lock().push_back(Ping { sent_unix_us: self.clock.wall_unix_us(), acknowledged_count });
                self.subscriber.send(&mut writer, &bytes).await?;
            }
        };
        let reading = async {
            self.deliver(Delivery::Connected { has_session, outbox: Arc::clone(&outbox) }).await;
            loop {
                self.hand_over(&mut inbox, &pings).await?;
                self.subscriber.fill(&mut inbox, keep_alive).await?;
            }
        };
        tokio::select! {
            biased;
            ended = reading => ended,
            ended = writing => ended,
        }
    }

    /// Hands over the whole packets that have come.
    async fn hand_over(&self, inbox: &mut Inbox, pings: &Mutex<VecDeque<Ping>>) -> Result<()> {
        let mut messages = Vec::new();
        loop {
            let incoming = match self.subscriber.take(inbox)? {
                Some(Incoming::Message(message)) => {
                    messages.push(message);
                    continue;
                }
                other => other,
            };
            if !messages.is_empty() {
                self.deliver(Delivery::Messages(std::mem::take(&mut messages))).await;
            }
            let delivery = match incoming {
                Some(Incoming::Other(packet)) => match *packet {
                    Packet::SubAck(answer) => self.subscriber.check_granted(&answer).map(|()| None)?,
                    Packet::UnsubAck(_) => Some(Delivery::Unsubscribed),
                    Packet::PingResp(_) => pings.lock().pop_front().map(Delivery::Answered),
                    _ => None,
                },
                Some(Incoming::Disconnect(reason)) => return Err(self.subscriber.disconnected(reason)),
                _ => return Ok(()),
            };
            if let Some(delivery) = delivery {
                self.deliver(delivery).await;
            }
        }
    }
}
