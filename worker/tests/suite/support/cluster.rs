//! Real workers over loopback, and a coordinator that the test controls.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::Stream;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxFuture;
use tonic::{Request, Response, Status, Streaming};
use weir_connector_api::{Registry, SystemClock};
use weir_core::{AttemptNumber, FencingToken, JobId, SubtaskIndex, VertexId};
use weir_graph::JobPlan;
use weir_proto::convert;
use weir_proto::net::{Connection, Listener, Network, Tcp};
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_link_service_server::{WorkerLinkService, WorkerLinkServiceServer};
use weir_proto::v1::worker_message::Message;
use weir_proto::v1::{self, CoordinatorMessage, TaskState, WorkerMessage};
use weir_worker::memory::default_bytes;
use weir_worker::{WorkerConfig, WorkerError};

use super::connectors::{Collect, Numbers};
use super::operators;

const PATIENCE: Duration = Duration::from_secs(60);
/// Long, because the machine may be busy.
const LEASE_MS: u32 = 60_000;

pub async fn patiently<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("waited in vain for {what}"))
}

struct Attached {
    register: v1::Register,
    orders: mpsc::Sender<Result<CoordinatorMessage, Status>>,
    messages: Streaming<WorkerMessage>,
}

struct Door(mpsc::Sender<Attached>);

/// TCP on which workers can be kept from connecting to each other.
#[derive(Clone, Debug, Default)]
pub struct TestNetwork {
    coordinator: String,
    /// Whether the next connection between two workers fails.
    pub refuses_next: Arc<AtomicBool>,
}

impl Network for TestNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<Listener, io::Error> {
        Tcp.listen(address)
    }

    fn connect(&self, address: String) -> BoxFuture<Connection, io::Error> {
        if address != self.coordinator && self.refuses_next.swap(false, Ordering::Relaxed) {
            return Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) });
        }
        Tcp.connect(address)
    }
}

#[tonic::async_trait]
impl WorkerLinkService for Door {
    type AttachStream = Pin<Box<dyn Stream<Item = Result<CoordinatorMessage, Status>> + Send>>;

    async fn attach(
        &self,
        request: Request<Streaming<WorkerMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let mut messages = request.into_inner();
        let first = messages.message().await?.and_then(|message| message.message);
        let Some(Message::Register(register)) = first else {
            return Err(Status::invalid_argument("not Register"));
        };
        let (orders, down) = mpsc::channel(100);
        self.0
            .send(Attached { register, orders, messages })
            .await
            .map_err(|_| Status::cancelled("test over"))?;
        Ok(Response::new(Box::pin(ReceiverStream::new(down))))
    }
}

pub struct WorkerHandle {
    pub register: v1::Register,
    /// Term of the coordinator it is connected to.
    term: u64,
    orders: mpsc::Sender<Result<CoordinatorMessage, Status>>,
    /// Number of the last order, and of the last report.
    ordered: AtomicU64,
    reported: Arc<AtomicU64>,
    /// Receives the messages of the worker on the current stream.
    listener: JoinHandle<()>,
    pub shutdown: CancellationToken,
    pub running: JoinHandle<Result<(), WorkerError>>,
}

/// A running cluster.
pub struct Cluster {
    pub workers: Vec<WorkerHandle>,
    pub messages: mpsc::Receiver<(usize, Message)>,
    pub sink: Collect,
    pub numbers: Numbers,
    pub network: TestNetwork,
    /// Term of the coordinator that the test plays.
    pub term: u64,
    /// The lease of the workers.
    lease_ms: u32,
    queue: mpsc::Sender<(usize, Message)>,
    attaching: mpsc::Receiver<Attached>,
    door: JoinHandle<()>,
}

/// Forwards the messages of a worker to the test, and answers its heartbeats.
fn listen(
    (index, mut messages): (usize, Streaming<WorkerMessage>),
    orders: mpsc::Sender<Result<CoordinatorMessage, Status>>,
    queue: mpsc::Sender<(usize, Message)>,
    reported: Arc<AtomicU64>,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        while let Ok(Some(WorkerMessage { message, sequence })) = messages.message().await {
            let message = message.expect("not empty");
            reported.fetch_max(sequence, Ordering::Relaxed);
            if let Message::Heartbeat(beat) = &message {
                let reports_taken = reported.load(Ordering::Relaxed);
                let answer =
                    v1::HeartbeatAnswered { sequence: beat.sequence, reports_taken, ..Default::default() };
                let answer = CoordinatorMessage {
                    message: Some(Order::HeartbeatAnswered(answer)),
                    ..CoordinatorMessage::default()
                };
                // The worker may be leaving.
                let _ = orders.send(Ok(answer)).await;
            }
            if queue.send((index, message)).await.is_err() {
                break;
            }
        }
    })
}

/// The last reports of tasks, by vertex and subtask.
pub type Ends = BTreeMap<(u32, u32), v1::TaskStateChanged>;

pub fn token(attempt: u32) -> v1::FencingToken {
    convert::token_to_proto(JobId(7), FencingToken { term: 1, attempt: AttemptNumber(attempt) })
}

fn start_worker(
    network: &TestNetwork,
    sink: &Collect,
    numbers: &Numbers,
    shutdown: &CancellationToken,
    memory_bytes: u64,
) -> JoinHandle<Result<(), WorkerError>> {
    let config = WorkerConfig {
        // The end checks that the port is closed, so no other test may take it.
        listen: weir_testkit::reserved_address(),
        memory_bytes,
        data_threads: 2,
        create: operators::create,
        network: Arc::new(network.clone()),
        ..WorkerConfig::new(&*network.coordinator, 2, "unused")
    };
    let registry = Registry::default().with_source(numbers.clone()).with_sink(sink.clone());
    tokio::spawn(weir_worker::run(config, registry, Arc::new(SystemClock::default()), shutdown.clone()))
}

/// Opens the port of a coordinator. Workers that connect are sent to the queue.
async fn open_door() -> (String, mpsc::Receiver<Attached>, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let (attached, attaching) = mpsc::channel(10);
    let server = tonic::transport::Server::builder()
        .add_service(WorkerLinkServiceServer::new(Door(attached)))
        .serve_with_incoming(TcpListenerStream::new(listener));
    let door = tokio::spawn(async move { server.await.expect("the door stays open") });
    (address, attaching, door)
}

/// Starts a worker and refuses it.
pub async fn refused_worker(reason: &str) -> Result<(), WorkerError> {
    let (address, mut attaching, door) = open_door().await;
    let (sink, numbers) = (Collect::default(), Numbers::default());
    let network = TestNetwork { coordinator: address, ..TestNetwork::default() };
    let running = start_worker(&network, &sink, &numbers, &CancellationToken::new(), default_bytes());
    let attached = patiently("a worker", attaching.recv()).await.expect("door is open");
    let refused = Order::Refused(v1::Refused { reason: reason.to_owned() });
    let refused = CoordinatorMessage { message: Some(refused), ..CoordinatorMessage::default() };
    attached.orders.send(Ok(refused)).await.expect("worker listens");
    let ended = patiently("the worker's end", running).await.expect("no panic");
    door.abort();
    ended
}

impl Cluster {
    pub async fn start(count: usize) -> Cluster {
        Cluster::with(count, LEASE_MS, default_bytes()).await
    }

    /// One worker with so little memory.
    pub async fn with_memory(memory_bytes: u64) -> Cluster {
        Cluster::with(1, LEASE_MS, memory_bytes).await
    }

    async fn with(count: usize, lease_ms: u32, memory_bytes: u64) -> Cluster {
        let (address, attaching, door) = open_door().await;
        let (queue, messages) = mpsc::channel(10_000);
        let (workers, sink, numbers, term) = (Vec::new(), Collect::default(), Numbers::default(), 1);
        let network = TestNetwork { coordinator: address, ..TestNetwork::default() };
        let mut cluster =
            Cluster { workers, messages, sink, numbers, network, term, lease_ms, queue, attaching, door };
        for index in 0..count {
            let shutdown = CancellationToken::new();
            let running =
                start_worker(&cluster.network, &cluster.sink, &cluster.numbers, &shutdown, memory_bytes);
            let attached = patiently("a worker", cluster.attaching.recv()).await.expect("door is open");
            let reported = Arc::new(AtomicU64::new(0));
            let queue = cluster.queue.clone();
            let listener =
                listen((index, attached.messages), attached.orders.clone(), queue, Arc::clone(&reported));
            let (register, orders, ordered) = (attached.register, attached.orders, AtomicU64::new(0));
            let term = cluster.term;
            let worker =
                WorkerHandle { register, term, orders, ordered, reported, listener, shutdown, running };
            cluster.workers.push(worker);
            cluster.register(index, 1 + index as u64).await;
        }
        cluster
    }

    async fn register(&self, index: usize, session: u64) {
        let worker = &self.workers[index];
        let registered = Order::Registered(v1::Registered {
            term: worker.term,
            heartbeat_interval_ms: 20,
            lease_ms: self.lease_ms,
            publish_lease_ms: self.lease_ms,
            session,
            reports_taken: worker.reported.load(Ordering::Relaxed),
            ..v1::Registered::default()
        });
        let registered = CoordinatorMessage { message: Some(registered), ..CoordinatorMessage::default() };
        worker.orders.send(Ok(registered)).await.expect("worker listens");
    }

    /// Gives a worker a lease of one second until it registers again: too short to set a job up.
    pub async fn shorten_lease(&mut self, index: usize) {
        self.lease_ms = 1000;
        self.reconnect_until_served(index, 1 + index as u64).await;
        self.lease_ms = LEASE_MS;
    }

    /// From now on a worker gets no answers, though its connection stays open.
    pub fn fall_silent(&mut self, index: usize) {
        self.workers[index].listener.abort();
    }

    /// Breaks the stream of a worker and waits until it connects again. Returns its registration. `session`
    /// is its own, or that of another coordinator process.
    pub async fn reconnect(&mut self, index: usize, session: u64) -> v1::Register {
        let worker = &mut self.workers[index];
        worker.listener.abort();
        worker.orders = mpsc::channel(1).0;
        let attached = loop {
            let attached = patiently("a new stream", self.attaching.recv()).await.expect("door is open");
            // The worker may have timed out on an earlier connection.
            if !attached.orders.is_closed() {
                break attached;
            }
        };
        if session != attached.register.session {
            worker.reported.store(0, Ordering::Relaxed);
            worker.ordered.store(0, Ordering::Relaxed);
        }
        (worker.orders, worker.term) = (attached.orders, self.term);
        let (orders, reported) = (worker.orders.clone(), Arc::clone(&worker.reported));
        worker.listener = listen((index, attached.messages), orders, self.queue.clone(), reported);
        self.register(index, session).await;
        attached.register
    }

    /// Breaks the stream of a worker, and connects it until it stays: it may refuse this coordinator at
    /// first.
    pub async fn reconnect_until_served(&mut self, index: usize, session: u64) {
        loop {
            self.reconnect(index, session).await;
            while self.messages.try_recv().is_ok() {}
            let orders = self.workers[index].orders.clone();
            tokio::select! {
                () = orders.closed() => {}
                _ = patiently("a message", self.messages.recv()) => return,
            }
        }
    }

    /// Deploys task (vertex, subtask) on worker `subtask % workers`.
    pub async fn deploy(&self, plan: &JobPlan, attempt: u32) {
        self.deploy_with(plan, attempt, |_| {}).await;
    }

    /// The same, with deploy orders that the test completes.
    pub async fn deploy_with(&self, plan: &JobPlan, attempt: u32, complete: impl Fn(&mut v1::Deploy)) {
        let all: Vec<(u32, u32)> = plan
            .vertices
            .iter()
            .flat_map(|vertex| (0..vertex.parallelism).map(|subtask| (vertex.id.0, subtask)))
            .collect();
        let id =
            |(vertex, subtask): (u32, u32)| convert::task_to_proto(VertexId(vertex), SubtaskIndex(subtask));
        let home = |(_, subtask): (u32, u32)| subtask as usize % self.workers.len();
        let location = |task: &(u32, u32)| v1::TaskLocation {
            task: Some(id(*task)),
            worker: self.workers[home(*task)].register.worker.clone(),
            data_address: self.workers[home(*task)].register.data_address.clone(),
        };
        let sources = plan.vertices[0].parallelism;
        for (index, worker) in self.workers.iter().enumerate() {
            let tasks: Vec<_> = all.iter().filter(|task| home(**task) == index).copied().collect();
            let splits = tasks.iter().filter(|(vertex, _)| *vertex == 0).map(|task| v1::SplitAssignment {
                task: Some(id(*task)),
                operator: "numbers".to_owned(),
                split_count: sources,
                splits: vec![v1::Split { index: task.1, description: None, position: None }],
            });
            let mut deploy = v1::Deploy {
                token: Some(token(attempt)),
                plan: Some(convert::plan_to_proto(plan)),
                locations: all.iter().map(location).collect(),
                splits: splits.collect(),
                tasks: tasks.into_iter().map(id).collect(),
                ..v1::Deploy::default()
            };
            complete(&mut deploy);
            worker.order(Order::Deploy(deploy)).await;
        }
    }

    pub async fn order_all(&self, order: Order) {
        for worker in &self.workers {
            worker.order(order.clone()).await;
        }
    }

    /// Deploys, waits until all tasks are ready, starts.
    pub async fn run(&mut self, plan: &JobPlan) {
        self.deploy(plan, 1).await;
        self.start_tasks(plan, 1).await;
    }

    /// Waits until all tasks are ready, starts.
    pub async fn start_tasks(&mut self, plan: &JobPlan, attempt: u32) {
        let count: u32 = plan.vertices.iter().map(|vertex| vertex.parallelism).sum();
        for _ in 0..count {
            self.next_state(&[TaskState::Initializing]).await;
        }
        self.order_all(Order::Start(v1::Start { token: Some(token(attempt)) })).await;
    }

    /// Waits for the next change to one of these states.
    pub async fn next_state(&mut self, wanted: &[TaskState]) -> v1::TaskStateChanged {
        loop {
            let message =
                patiently(&format!("{wanted:?}"), self.messages.recv()).await.expect("workers live");
            if let (_, Message::TaskStateChanged(changed)) = message
                && wanted.contains(&changed.state())
            {
                return changed;
            }
        }
    }

    /// Waits until this many tasks have ended.
    pub async fn ends(&mut self, count: usize) -> Ends {
        let mut ends = Ends::new();
        while ends.len() < count {
            let end = self.next_state(&[TaskState::Finished, TaskState::Canceled, TaskState::Failed]).await;
            let task = end.task.expect("names its task");
            assert!(ends.insert((task.vertex_id, task.subtask_index), end).is_none(), "ended twice");
        }
        ends
    }

    /// Waits until a heartbeat says that sinks have taken rows.
    pub async fn until_rows_flow(&mut self) {
        loop {
            let message = patiently("rows", self.messages.recv()).await.expect("workers live");
            let (_, Message::Heartbeat(beat)) = message else { continue };
            let operators =
                beat.tasks.iter().filter_map(|task| task.metrics.as_ref()).flat_map(|task| &task.operators);
            if operators.filter(|operator| operator.operator == "out").any(|operator| operator.records_in > 0)
            {
                return;
            }
        }
    }

    /// Shuts all workers down. Each must end in time and close everything.
    pub async fn end(self) {
        for worker in self.workers {
            worker.shutdown.cancel();
            patiently("the worker's end", worker.running).await.expect("no panic").expect("an orderly end");
            let data = worker.register.data_address;
            assert!(tokio::net::TcpStream::connect(&data).await.is_err(), "{data} is still open");
        }
        assert_eq!(self.sink.seen(|seen| seen.open), 0, "a sink writer outlived its worker");
        self.door.abort();
    }
}

impl WorkerHandle {
    pub async fn order(&self, order: Order) {
        let sequence = 1 + self.ordered.fetch_add(1, Ordering::Relaxed);
        let (message, leader_term) = (Some(order), self.term);
        let order = CoordinatorMessage { message, sequence, leader_term, ..Default::default() };
        self.orders.send(Ok(order)).await.expect("worker listens");
    }
}
