//! A cluster in one process: a coordinator and a worker, with gRPC between them on the loopback interface.

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use weir_client::connection::{self as client, Client};
use weir_connector_api::SystemClock;
use weir_coordinator::{AtShutdown, CoordinatorConfig, MetricsRender};
use weir_core::Clock;
use weir_worker::WorkerConfig;

use crate::Engine;

/// How long tasks run without the coordinator of their own process.
const LEASE: Duration = Duration::from_secs(3600);
/// Longest time to wait for the worker.
const WORKER_TIMEOUT: Duration = Duration::from_secs(30);

/// Options of an embedded cluster.
#[derive(Clone)]
pub struct ClusterOptions {
    /// Address for clients; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Address for `/metrics` and `/healthz`, if any.
    pub http: Option<SocketAddr>,
    /// Whether that address also has the web UI and the REST API.
    pub serves_ui: bool,
    /// Slots of its worker.
    pub slots: u32,
    /// Memory of its worker; its default when absent. **Units**: bytes.
    pub memory_bytes: Option<u64>,
    /// Directory of its files.
    pub data_dir: PathBuf,
    /// Renders the metrics of the process.
    pub metrics_render: Option<MetricsRender>,
    /// What happens to its jobs when it is stopped.
    pub at_shutdown: AtShutdown,
    /// Whether it runs functions in Python, as after [`Engine::allowing_python`].
    pub allows_python: bool,
}

impl ClusterOptions {
    /// A free port on the loopback interface, no HTTP, and a slot per core. It runs Python, and its jobs are
    /// cancelled when it is stopped.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        ClusterOptions {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            http: None,
            serves_ui: false,
            slots: core_count(),
            memory_bytes: None,
            data_dir: data_dir.into(),
            metrics_render: None,
            at_shutdown: AtShutdown::Cancel,
            allows_python: true,
        }
    }

    /// Directory of the worker's files.
    pub fn worker_dir(&self) -> PathBuf {
        self.data_dir.join("worker")
    }
}

/// Cores of this machine.
pub fn core_count() -> u32 {
    std::thread::available_parallelism().map_or(2, |count| count.get() as u32)
}

/// A coordinator and a worker that run in this process until [`Cluster::stop`].
pub struct Cluster {
    /// Address for clients.
    pub address: SocketAddr,
    /// Address for `/metrics` and `/healthz`.
    pub http_address: Option<SocketAddr>,
    shutdown_coordinator: CancellationToken,
    shutdown_worker: CancellationToken,
    coordinator: PlaneTask,
    worker: PlaneTask,
}

/// The task of the coordinator or the worker.
struct PlaneTask {
    name: &'static str,
    /// `None` after its result was returned.
    handle: Option<JoinHandle<anyhow::Result<()>>>,
}

impl PlaneTask {
    fn start<E>(name: &'static str, plane: impl Future<Output = Result<(), E>> + Send + 'static) -> Self
    where
        anyhow::Error: From<E>,
    {
        PlaneTask {
            name,
            handle: Some(tokio::spawn(async move { plane.await.map_err(anyhow::Error::from) })),
        }
    }

    /// Waits for its result. Waits for ever if the result was returned before.
    async fn end(&mut self) -> anyhow::Result<()> {
        let Some(handle) = &mut self.handle else { return std::future::pending().await };
        let ended = handle.await;
        self.handle = None;
        ended.with_context(|| format!("the {} panicked", self.name))?
    }

    /// Waits for its end after a shutdown.
    async fn stopped(&mut self) -> anyhow::Result<()> {
        if self.handle.is_some() { self.end().await } else { Ok(()) }
    }

    /// Waits until it ends without a shutdown, and returns the reason.
    async fn broken(&mut self) -> anyhow::Error {
        match self.end().await {
            Ok(()) => anyhow!("the {} ended by itself", self.name),
            Err(error) => error,
        }
    }
}

impl Cluster {
    /// Starts a cluster with the built-in connectors and functions: see [`Engine::start`].
    pub async fn start(options: ClusterOptions) -> anyhow::Result<Cluster> {
        Engine::default().start(options).await
    }

    /// Starts a cluster; its worker is registered when this returns.
    ///
    /// **Errors**: addresses or a directory that cannot be used.
    pub(crate) async fn of(engine: &Engine, options: ClusterOptions) -> anyhow::Result<Cluster> {
        let engine = match (options.allows_python, options.serves_ui) {
            (false, _) => engine,
            // A server takes the jobs of others, which must not get its environment.
            (true, true) => &engine.clone().allowing_python(),
            (true, false) => &engine.clone().allowing_local_python(),
        };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let worker_dir = options.worker_dir();
        let mut config = CoordinatorConfig::new(options.listen, options.data_dir.join("coordinator"));
        // A member of a replicated log ends when a write fails. Here the tasks would end with it, and their
        // state may fill the same disk.
        config.replication = None;
        config.http = options.http;
        config.metrics_render = options.metrics_render;
        config.at_shutdown = options.at_shutdown;
        // Both run in one process: they die together, and pause together when it is stopped.
        (config.lease, config.publish_lease) = (LEASE, LEASE);
        // So heartbeats only bring counters.
        config.heartbeat_interval = Duration::from_millis(500);
        let mut bound = engine.coordinator(config, Arc::clone(&clock)).await?;
        if options.serves_ui {
            let gateway = engine.gateway(Arc::new(bound.door()), Arc::new(weir_proto::net::Tcp));
            bound.add_routes(weir_gateway::router(gateway));
        }
        let (address, http_address) = (bound.local_addr(), bound.http_addr());
        let (shutdown_coordinator, shutdown_worker) = (CancellationToken::new(), CancellationToken::new());
        let coordinator = PlaneTask::start("coordinator", bound.serve(shutdown_coordinator.clone()));
        let mut config = WorkerConfig::new(address.to_string(), options.slots, worker_dir);
        config.memory_bytes = options.memory_bytes.unwrap_or(config.memory_bytes);
        let registered = CancellationToken::new();
        let tell = registered.clone();
        config.when_ready = Some(Arc::new(move || tell.cancel()));
        let running = engine.worker(config, Arc::clone(&clock), shutdown_worker.clone());
        let worker = PlaneTask::start("worker", running);
        let mut cluster =
            Cluster { address, http_address, shutdown_coordinator, shutdown_worker, coordinator, worker };
        tokio::select! {
            () = registered.cancelled() => {}
            () = clock.sleep(WORKER_TIMEOUT) => return Err(not_registered()),
            error = cluster.broken() => return Err(error),
        }
        Ok(cluster)
    }

    /// Connects to it.
    pub async fn client(&self) -> anyhow::Result<Client> {
        client::connect(&self.address.to_string()).await
    }

    /// Waits until the coordinator or the worker ends without a shutdown, and returns the reason.
    ///
    /// **Cancel safety**: safe. After it has returned, [`Cluster::stop`] must still be called.
    pub async fn broken(&mut self) -> anyhow::Error {
        tokio::select! {
            error = self.coordinator.broken() => error,
            error = self.worker.broken() => error,
        }
    }

    /// Stops first the coordinator with its jobs, then the worker.
    ///
    /// **Errors**: one of them failed.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.shutdown_coordinator.cancel();
        let coordinator = self.coordinator.stopped().await;
        self.shutdown_worker.cancel();
        let worker = self.worker.stopped().await;
        coordinator.and(worker)
    }
}

fn not_registered() -> anyhow::Error {
    anyhow!("the worker did not register with the coordinator within {} s", WORKER_TIMEOUT.as_secs())
}
