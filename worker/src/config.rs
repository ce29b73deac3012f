//! The settings of a worker process. The binary fills them in.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::OpenStore;
use weir_expr::Functions;
use weir_proto::net::{Network, Tcp};

use crate::task::build::CreateOperator;

/// Learns the id, addresses and slots of a worker that is registered.
type WhenRegistered = Arc<dyn Fn(&weir_proto::v1::WorkerDetails) + Send + Sync>;

/// Settings of one worker.
#[derive(Clone)]
pub struct WorkerConfig {
    /// The coordinator's address, `host:port`; of several coordinators all, separated by commas.
    pub coordinator: String,
    /// Slots: subtasks of each vertex of a job that it runs, at least 1.
    pub slots: u32,
    /// Directory for its files.
    pub data_dir: PathBuf,
    /// Where it receives data of other workers; port 0 chooses a free one.
    pub listen: SocketAddr,
    /// Host and port under which other workers reach `listen`, when that is not the address itself.
    pub advertise: Option<String>,
    /// Where it serves `/metrics`, `/healthz` and `/readyz`; `None` for nowhere.
    pub http: Option<SocketAddr>,
    /// Most threads that process the records of one job, at least 1.
    pub data_threads: usize,
    /// Its whole memory, see [`crate::memory`]. **Units**: bytes.
    pub memory_bytes: u64,
    /// The size at which the system would kill it, if that is known. **Units**: bytes.
    pub memory_limit_bytes: Option<u64>,
    /// Longest time that a source or sink may take to open.
    pub open_timeout: Duration,
    /// Longest wait between two attempts to reach the coordinator.
    pub reconnect_wait_max: Duration,
    /// How long it may take to move its tasks to other workers before it ends. Zero ends it at once, as in a
    /// cluster that ends as a whole.
    pub drain_timeout: Duration,
    /// The functions that expressions may call; the same as the coordinator's.
    pub functions: Functions,
    /// Creates operators; `weir_operators::create` outside of tests.
    pub create: CreateOperator,
    /// Network to the coordinator and to other workers.
    pub network: Arc<dyn Network>,
    /// How readers of `/metrics` and `/healthz` reach it.
    pub http_network: Arc<dyn Network>,
    /// Called once, when a coordinator has taken this worker: tells whoever has started the process.
    pub when_ready: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Called after it, with what the worker has registered: a free port is not known before.
    pub when_registered: Option<WhenRegistered>,
    /// Replacements for the rest of the machine, when it runs in a simulation.
    pub simulated: Option<Simulated>,
}

/// Settings of a simulated worker, which behaves the same in each run with the same seed. Its tasks run on
/// the caller's runtime, and spilled state stays in memory.
#[derive(Clone)]
pub struct Simulated {
    /// Seed of its random numbers. Each start of a worker needs another one, because names must be unique.
    pub seed: u64,
    /// Opens checkpoint stores.
    pub open_store: OpenStore,
}

impl WorkerConfig {
    /// A worker on loopback with everything at its default.
    pub fn new(coordinator: impl Into<String>, slots: u32, data_dir: impl Into<PathBuf>) -> Self {
        WorkerConfig {
            coordinator: coordinator.into(),
            slots: slots.max(1),
            data_dir: data_dir.into(),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            http: None,
            data_threads: std::thread::available_parallelism().map_or(2, usize::from),
            memory_bytes: crate::memory::default_bytes(),
            memory_limit_bytes: crate::memory::system_limit_bytes(),
            open_timeout: Duration::from_secs(30),
            reconnect_wait_max: Duration::from_secs(1),
            drain_timeout: Duration::ZERO,
            functions: Functions::default(),
            create: weir_operators::create,
            network: Arc::new(Tcp),
            http_network: Arc::new(Tcp),
            when_ready: None,
            when_registered: None,
            simulated: None,
        }
    }
}

impl fmt::Debug for WorkerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerConfig")
            .field("coordinator", &self.coordinator)
            .field("slots", &self.slots)
            .field("data_dir", &self.data_dir)
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}
