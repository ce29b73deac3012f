//! A proxy between Kafka's clients and a broker, and between the broker and itself, that breaks transactions
//! as networks and frozen processes do. It loses requests and answers, holds a request until another
//! publisher is done, delivers an old request once more while the next transaction is open, and is slow
//! with the markers that end a transaction in its partitions.
//!
//! Tests of `kafka_sink` start a broker behind it (`KafkaBroker::start_behind`). What happens follows from a
//! seed, the `client.id` of the client, and how many requests of a kind it has sent. Clients that have not
//! set `client.id` are left alone, and [`REPEATED`] leaves nothing to chance. Only the heads of requests are
//! read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use weir_connector_api::SystemClock;
use weir_core::random::SplitMix64;
use weir_core::{Clock, Random};

/// Longest request or answer.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// The `client.id` of clients that have not set it.
const UNNAMED: &str = "rdkafka";
/// With this at the end of its `client.id`, each request of a client to end a transaction arrives once more
/// in its next transaction, and nothing else happens to it.
pub const REPEATED: &str = "-repeated";
/// Longest time that a request is held.
const HELD_MAX: Duration = Duration::from_secs(3);

/// The kinds of requests that transactions consist of, by their numbers in the protocol.
const PRODUCE: i16 = 0;
const INIT_PRODUCER_ID: i16 = 22;
const ADD_PARTITIONS: i16 = 24;
const ADD_OFFSETS: i16 = 25;
const END_TXN: i16 = 26;
const WRITE_TXN_MARKERS: i16 = 27;
const TXN_OFFSET_COMMIT: i16 = 28;

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fate {
    Pass,
    /// It never arrives.
    LoseRequest,
    /// It arrives, and nobody hears of it.
    LoseAnswer,
    /// As `LoseAnswer`. The markers that end the transaction wait until the client's successor has begun.
    LoseAnswerAndWait,
    /// It arrives, and once more while a later transaction of the client is open.
    Repeat,
    /// It arrives when a successor of the client has ended its transaction.
    Hold,
}

/// A request that arrives once more.
#[derive(Debug)]
struct Late {
    frame: Vec<u8>,
    /// Transactions that the client had ended.
    ended: u64,
}

/// All clients with one `client.id`, one after the other.
#[derive(Debug, Default)]
struct Line {
    seen: BTreeMap<i16, u64>,
    late: BTreeMap<i16, Late>,
    /// Producers that have begun.
    begun: watch::Sender<u64>,
    /// Requests to end a transaction that have arrived.
    ended: watch::Sender<u64>,
    has_records: bool,
}

#[derive(Debug, Default)]
struct Schedule {
    seed: u64,
    upstreams: Option<[SocketAddr; 2]>,
    lines: BTreeMap<String, Line>,
    /// Markers wait until this producer has begun.
    waits: Option<(watch::Receiver<u64>, u64)>,
    counts: BTreeMap<String, u64>,
    /// That clients have opened.
    connection_count: usize,
}

/// A running proxy; it stops when it is dropped.
#[derive(Debug)]
pub struct KafkaProxy {
    addresses: [SocketAddr; 2],
    schedule: Arc<Mutex<Schedule>>,
    /// Its own, because tests block their threads.
    runtime: Option<Runtime>,
}

impl KafkaProxy {
    /// Opens a port for clients and one for brokers.
    pub fn start(seed: u64) -> KafkaProxy {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let schedule = Arc::new(Mutex::new(Schedule { seed, ..Schedule::default() }));
        let addresses = [0, 1].map(|side| {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"));
            let listener = listener.expect("loopback has a free port");
            let address = listener.local_addr().expect("a bound socket has an address");
            let schedule = Arc::clone(&schedule);
            runtime.spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    let schedule = Arc::clone(&schedule);
                    tokio::spawn(async move {
                        // Broken connections are the purpose of this proxy.
                        let _ = serve(client, side, &schedule).await;
                    });
                }
            });
            address
        });
        KafkaProxy { addresses, schedule, runtime: Some(runtime) }
    }

    /// Where clients, and where brokers connect.
    pub fn addresses(&self) -> [SocketAddr; 2] {
        self.addresses
    }

    /// How many connections clients have opened.
    pub fn connection_count(&self) -> usize {
        lock(&self.schedule).connection_count
    }

    /// Where the broker listens for clients, and for brokers.
    pub(crate) fn lead_to(&self, upstreams: [SocketAddr; 2]) {
        lock(&self.schedule).upstreams = Some(upstreams);
    }
}

impl fmt::Display for KafkaProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &lock(&self.schedule).counts;
        let counts: Vec<String> = counts.iter().map(|(what, count)| format!("{count} x {what}")).collect();
        f.write_str(&counts.join(", "))
    }
}

impl Drop for KafkaProxy {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

fn lock(schedule: &Mutex<Schedule>) -> MutexGuard<'_, Schedule> {
    schedule.lock().expect("no holder of the lock panics")
}

/// The head of a request.
struct Head {
    kind: i16,
    correlation: i32,
    client: String,
}

impl Head {
    /// **Source**: Kafka's protocol: length, key, version, correlation id, client id as a short string.
    fn read(frame: &[u8]) -> Option<Head> {
        let kind = i16::from_be_bytes(frame.get(4..6)?.try_into().ok()?);
        let correlation = i32::from_be_bytes(frame.get(8..12)?.try_into().ok()?);
        let length = i16::from_be_bytes(frame.get(12..14)?.try_into().ok()?);
        let client = frame.get(14..14 + usize::try_from(length).unwrap_or(0))?;
        Some(Head { kind, correlation, client: String::from_utf8_lossy(client).into_owned() })
    }
}

impl Schedule {
    /// What happens to this request, and the old ones that arrive before it.
    fn decide(&mut self, head: &Head, frame: &[u8]) -> (Fate, Vec<Vec<u8>>) {
        let line = self.lines.entry(head.client.clone()).or_default();
        let number = line.seen.entry(head.kind).or_default();
        *number += 1;
        let name = head.client.bytes().fold(0u64, |sum, byte| sum.wrapping_mul(31) ^ u64::from(byte));
        let draw = SplitMix64::new(self.seed ^ name << 24 ^ *number << 8 ^ head.kind as u64).below(100);
        let ended = *line.ended.borrow();
        let mut late = None;
        match head.kind {
            PRODUCE => line.has_records = true,
            INIT_PRODUCER_ID => line.begun.send_modify(|begun| *begun += 1),
            // Records of this transaction are there, and their marker is not.
            ADD_OFFSETS if line.has_records => late = line.late.remove(&END_TXN),
            END_TXN => {
                line.has_records = false;
                // The marker is there.
                if line.late.get(&TXN_OFFSET_COMMIT).is_some_and(|late| late.ended < ended) {
                    late = line.late.remove(&TXN_OFFSET_COMMIT);
                }
            }
            _ => {}
        }
        let is_repeated = head.client.ends_with(REPEATED);
        let fate = match (head.kind, draw) {
            (END_TXN, _) if is_repeated => Fate::Repeat,
            _ if is_repeated => Fate::Pass,
            // Without that, the end of the transaction would hide what the late request did.
            (END_TXN, 0..50) | (ADD_OFFSETS, 0..10) if late.is_some() => Fate::LoseRequest,
            (END_TXN, 0..3) | (TXN_OFFSET_COMMIT, 0..1) => Fate::LoseRequest,
            (END_TXN, 3..7) | (TXN_OFFSET_COMMIT, 1..2) => Fate::LoseAnswer,
            (END_TXN, 7..11) => Fate::LoseAnswerAndWait,
            (END_TXN, 11..26 | 29..80) | (TXN_OFFSET_COMMIT, 2..14) => Fate::Repeat,
            (END_TXN, 26..29) | (TXN_OFFSET_COMMIT, 14..19) => Fate::Hold,
            (PRODUCE | INIT_PRODUCER_ID | ADD_PARTITIONS | ADD_OFFSETS, 0..1) => Fate::LoseRequest,
            (PRODUCE | INIT_PRODUCER_ID | ADD_PARTITIONS | ADD_OFFSETS, 1..2) => Fate::LoseAnswer,
            _ => Fate::Pass,
        };
        match fate {
            Fate::Repeat => _ = line.late.insert(head.kind, Late { frame: frame.to_vec(), ended }),
            Fate::LoseAnswerAndWait => self.waits = Some((line.begun.subscribe(), *line.begun.borrow())),
            _ => {}
        }
        if fate != Fate::Pass {
            self.count(format!("{fate:?} {}", name_of(head.kind)));
        }
        (fate, late.into_iter().map(|late| late.frame).collect())
    }

    fn count(&mut self, what: String) {
        *self.counts.entry(what).or_default() += 1;
    }
}

fn name_of(kind: i16) -> &'static str {
    match kind {
        PRODUCE => "Produce",
        INIT_PRODUCER_ID => "InitProducerId",
        ADD_PARTITIONS => "AddPartitionsToTxn",
        ADD_OFFSETS => "AddOffsetsToTxn",
        END_TXN => "EndTxn",
        TXN_OFFSET_COMMIT => "TxnOffsetCommit",
        _ => "request",
    }
}

async fn serve(client: TcpStream, side: usize, schedule: &Mutex<Schedule>) -> std::io::Result<()> {
    lock(schedule).connection_count += usize::from(side == 0);
    let upstream = lock(schedule).upstreams.ok_or(std::io::ErrorKind::NotConnected)?[side];
    let server = TcpStream::connect(upstream).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let lost = Mutex::new(BTreeSet::new());
    let requests = async {
        while let Ok(Some(frame)) = read_frame(&mut from_client).await {
            if is_passed_on(&frame, (side, upstream), schedule, &lost).await? {
                to_server.write_all(&frame).await?;
            }
        }
        to_server.shutdown().await
    };
    let answers = async {
        let mut is_open = true;
        // Also when the client has gone: a connection that is closed with unread answers takes requests back.
        while let Ok(Some(frame)) = read_frame(&mut from_server).await {
            let correlation = frame.get(4..8).and_then(|bytes| bytes.try_into().ok()).map(i32::from_be_bytes);
            let is_lost = correlation.is_some_and(|id| lost.lock().expect("no holder panics").remove(&id));
            is_open = is_open && (is_lost || to_client.write_all(&frame).await.is_ok());
        }
        to_client.shutdown().await
    };
    let (requests, answers) = tokio::join!(requests, answers);
    requests.and(answers)
}

/// Carries out what the schedule says about a request. Returns whether it goes on to the broker.
async fn is_passed_on(
    frame: &[u8],
    (side, upstream): (usize, SocketAddr),
    schedule: &Mutex<Schedule>,
    lost: &Mutex<BTreeSet<i32>>,
) -> std::io::Result<bool> {
    let Some(head) = Head::read(frame) else { return Ok(true) };
    if side == 1 {
        let waits = if head.kind == WRITE_TXN_MARKERS { lock(schedule).waits.take() } else { None };
        if let Some((begun, until)) = waits {
            wait(begun, until).await;
        }
        return Ok(true);
    }
    if head.client == UNNAMED || head.client.is_empty() {
        return Ok(true);
    }
    let (mut fate, late) = lock(schedule).decide(&head, frame);
    for request in late {
        let answer = ask(upstream, &request).await?;
        let verdict = match Head::read(&request).map(|head| head.kind) {
            // Length, correlation id and throttle time come before the code.
            Some(END_TXN) if answer.get(12..14) == Some(&[0, 0]) => {
                // It has committed records without their marker, which must not follow now.
                fate = Fate::LoseRequest;
                "late EndTxn taken"
            }
            Some(END_TXN) => "late EndTxn refused",
            _ => "late TxnOffsetCommit",
        };
        lock(schedule).count(verdict.to_owned());
    }
    let (ended, before) = {
        let schedule = lock(schedule);
        let line = &schedule.lines[&head.client];
        (line.ended.subscribe(), *line.ended.borrow())
    };
    match fate {
        Fate::LoseRequest => return Ok(false),
        Fate::LoseAnswer | Fate::LoseAnswerAndWait => {
            lost.lock().expect("no holder panics").insert(head.correlation);
        }
        Fate::Hold => wait(ended, before).await,
        Fate::Pass | Fate::Repeat => {}
    }
    if head.kind == END_TXN {
        lock(schedule).lines[&head.client].ended.send_modify(|ended| *ended += 1);
    }
    Ok(true)
}

/// Waits until the count is greater, but not for ever: maybe nobody comes.
async fn wait(mut count: watch::Receiver<u64>, than: u64) {
    tokio::select! {
        _ = count.wait_for(|count| *count > than) => {}
        () = SystemClock::default().sleep(HELD_MAX) => {}
    }
}

/// Sends a request on a connection of its own, as if another one had kept it.
async fn ask(upstream: SocketAddr, request: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut server = TcpStream::connect(upstream).await?;
    server.write_all(request).await?;
    Ok(read_frame(&mut server).await?.unwrap_or_default())
}

/// A request or an answer with its length; `None` at the end.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Option<Vec<u8>>> {
    let mut frame = vec![0; 4];
    match stream.read_exact(&mut frame).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let length = u32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize;
    assert!(length <= FRAME_BYTES_MAX, "a test sends {length} bytes at once");
    frame.resize(4 + length, 0);
    stream.read_exact(&mut frame[4..]).await?;
    Ok(Some(frame))
}
