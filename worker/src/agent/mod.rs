//! The worker's side of the control stream: keeps it open, turns the coordinator's orders into tasks and
//! reports their outcome. [`run`] is the whole worker; the binary calls it.

mod attempt;
mod coordinators;
mod copy_sizes;
mod fence;
mod functions;
mod lease;
mod leaving;
mod pin;
mod publish;
mod reports;
mod session;
mod shortages;
mod snapshots;
mod threads;

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::interceptor::InterceptedService;
use weir_connector_api::Registry;
use weir_core::{Clock, Random, WorkerId};
use weir_proto::net::{Listener, Network};
use weir_proto::peer::only_nodes;
use weir_state::store::MemoryStore;
use weir_state::{MemoryBudget, StateStores, StepSizes};

pub(crate) use self::attempt::Attempts;
use self::copy_sizes::keep_measuring;
use self::lease::Lease;
pub(crate) use self::reports::Reporter;
use self::threads::DataThreads;
use crate::config::WorkerConfig;
use crate::error::WorkerError;
use crate::exchange::transport::{
    CONNECTION_WINDOW_BYTES, HTTP_FRAME_BYTES_MAX, KEEP_ALIVE, STREAM_WINDOW_BYTES,
};
use crate::exchange::{Inbox, TonicTransport, Transport};
use crate::inspect::{self, Taps};
use crate::live::LiveSink;
use crate::push::{self, PushSource, ReplySink};
use crate::results::ResultSink;
use crate::seed::Seeds;
use crate::snapshot::CheckpointStores;
use crate::snapshot::buffers::ObjectBuffers;
use crate::snapshot::copies::LocalCopies;
use crate::snapshot::rollback::RollbackPoints;
use crate::task::build::Environment;
use crate::{http, memory};

/// Time between two checks whether a coordinator has taken this worker.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The directories of spilled state and of local copies, below that of the worker.
const STATE: &str = "state";
const COPIES: &str = "copies";

/// Simulated jobs have a few keys, and their tables are layered and rolled back as large ones are.
const SIMULATED_SIZES: StepSizes =
    StepSizes { shared_min: 4, rollback_bytes_min: 0, undo_percent: 5000, ..StepSizes::USUAL };

/// What the parts of a worker share; cheap to clone.
#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) id: WorkerId,
    pub(crate) environment: Environment,
    pub(crate) inbox: Inbox,
    pub(crate) transport: Arc<dyn Transport>,
    /// Network to the coordinator.
    pub(crate) network: Arc<dyn Network>,
    /// Threads that process records.
    pub(crate) threads: Arc<DataThreads>,
    /// Everything that is spawned on the control threads for jobs.
    pub(crate) spawned: TaskTracker,
    /// Checkpoint stores.
    pub(crate) stores: CheckpointStores,
    /// Where state spills to.
    pub(crate) state_directory: PathBuf,
    /// Its copies of uploaded state.
    pub(crate) copies: Option<Arc<LocalCopies>>,
    /// What it keeps of the checkpoints of its tasks.
    pub(crate) points: RollbackPoints,
    /// Publications under way.
    pub(crate) publications: publish::Publications,
    /// How long it may go on without a coordinator.
    pub(crate) lease: Arc<Lease>,
    /// Cancelled when the worker leaves the cluster: others take over what the coordinator waits for.
    pub(crate) leaving: CancellationToken,
}

/// Where the worker can be reached.
#[derive(Clone, Debug)]
pub(crate) struct Addresses {
    pub(crate) data: String,
    pub(crate) http: String,
}

impl Addresses {
    /// **Errors**: nobody knows under which address others reach it.
    fn of(config: &WorkerConfig, data: SocketAddr, web: Option<SocketAddr>) -> Result<Self, WorkerError> {
        let http = web.map(|web| web.to_string()).unwrap_or_default();
        let Some(advertise) = &config.advertise else {
            return match data.ip().is_unspecified() {
                true => Err(WorkerError::NotReachable { address: data }),
                false => Ok(Addresses { data: data.to_string(), http }),
            };
        };
        let (host, port) = match (advertise.parse::<Ipv6Addr>(), advertise.rsplit_once(':')) {
            (Ok(ip), _) => (format!("[{ip}]"), None),
            (_, Some((host, port))) if !port.ends_with(']') => (host.to_owned(), Some(port.to_owned())),
            _ => (advertise.clone(), None),
        };
        let port = port.unwrap_or_else(|| data.port().to_string());
        let web = web.filter(|web| web.ip().is_unspecified());
        let http = web.map_or(http, |web| format!("{host}:{}", web.port()));
        Ok(Addresses { data: format!("{host}:{port}"), http })
    }
}

/// Runs a worker until `shutdown`. The caller's runtime becomes its control threads; tasks get threads of
/// their own, except in a simulation. Returns when all tasks, ports and threads of the worker are closed.
///
/// **Errors**: a port that is in use, an invalid address, or a coordinator that refuses this worker.
#[inline(never)]
pub fn run(
    config: WorkerConfig,
    registry: Registry,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), WorkerError>> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    Box::pin(run_until(config, registry, clock, shutdown))
}

async fn run_until(
    config: WorkerConfig,
    registry: Registry,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) -> Result<(), WorkerError> {
    let failed = |address| move |source| WorkerError::listen(address, source);
    let data = config.network.listen(config.listen).await.map_err(failed(config.listen))?;
    let web = match config.http {
        Some(address) => Some(config.http_network.listen(address).await.map_err(failed(address))?),
        None => None,
    };
    let addresses = Addresses::of(&config, data.address, web.as_ref().map(|web| web.address))?;
    let served = ServedConnectors::default();
    let worker = assemble(&config, served.add_to(registry), clock);
    let (slots, zone_rules) = (config.slots, weir_core::time_zone::rules_version());
    tracing::info!(worker = %worker.id, data = %addresses.data, slots, zone_rules, "worker starts");
    let closed = CancellationToken::new();
    let servers = TaskTracker::new();
    let readers = (served, worker.environment.clone());
    servers.spawn(serve_data(data, worker.inbox.clone(), readers, closed.clone()));
    if let Some(web) = web {
        // Not in the server's task, which may begin after the worker is ready: earlier metrics would be lost.
        http::install_recorder();
        let measuring = keep_measuring(config.data_dir.join(COPIES), Arc::clone(&worker.environment.clock));
        servers.spawn(closed.clone().run_until_cancelled_owned(measuring));
        let (closed, lease) = (closed.clone(), Arc::clone(&worker.lease));
        servers.spawn(async move {
            let is_ready = move || lease.is_held();
            if let Err(error) = http::serve(web, is_ready, async move { closed.cancelled().await }).await {
                tracing::error!("the HTTP server failed: {error}");
            }
        });
    }
    if config.when_ready.is_some() || config.when_registered.is_some() {
        let (when_ready, when_registered) = (config.when_ready.clone(), config.when_registered.clone());
        let (closed, lease, clock) =
            (closed.clone(), Arc::clone(&worker.lease), Arc::clone(&worker.environment.clock));
        let details = weir_proto::v1::WorkerDetails {
            worker: worker.id.0.clone(),
            data_address: addresses.data.clone(),
            http_address: addresses.http.clone(),
            slots_total: config.slots,
            ..Default::default()
        };
        servers.spawn(async move {
            while !lease.is_held() {
                tokio::select! {
                    () = clock.sleep(READY_CHECK_INTERVAL) => {}
                    () = closed.cancelled() => return,
                }
            }
            when_ready.inspect(|tell| tell());
            when_registered.inspect(|tell| tell(&details));
        });
    }
    let result = session::keep(&worker, &config, &addresses, &shutdown).await;
    worker.spawned.close();
    worker.spawned.wait().await;
    closed.cancel();
    servers.close();
    servers.wait().await;
    if config.simulated.is_none() {
        let threads = Arc::clone(&worker.threads);
        let ended = tokio::task::spawn_blocking(move || threads.shut_down()).await;
        if let Err(error) = ended {
            tracing::error!("data threads did not end: {error}");
        }
    }
    tracing::info!(worker = %worker.id, "worker has ended");
    result
}

/// Creates the parts of a worker. Nothing runs yet.
fn assemble(config: &WorkerConfig, registry: Registry, clock: Arc<dyn Clock>) -> Worker {
    for path in [STATE, COPIES].map(|name| config.data_dir.join(name)) {
        if let Err(error) = weir_durable::close_directory(&path) {
            tracing::warn!("other users may read {}: run `chmod 700` as its owner ({error})", path.display());
        }
    }
    let memory = memory::divide(config.memory_bytes);
    let seeds = Seeds::new(config.simulated.as_ref().map(|simulated| simulated.seed), Arc::clone(&clock));
    let (stores, state) = match &config.simulated {
        Some(simulated) => (
            CheckpointStores::new(Arc::clone(&simulated.open_store), seeds.clone()),
            StateStores::of_sizes(|| Ok(Arc::new(MemoryStore::default())), SIMULATED_SIZES),
        ),
        None => {
            let state = StateStores::on_disk(config.data_dir.join(STATE), memory.store);
            (CheckpointStores::of_process(Arc::clone(&clock), seeds.clone()), state)
        }
    };
    let copies = LocalCopies::new(&config.data_dir.join(COPIES), Arc::clone(&clock), seeds.random());
    let copies =
        copies.inspect_err(|error| tracing::warn!("no local copies of checkpoints are kept: {error}"));
    let copies = copies.ok().map(Arc::new);
    let stores = stores.with_buffers(ObjectBuffers::of_allowance(memory.objects)).with_copies(copies.clone());
    let is_real = config.simulated.is_none();
    let memory_limit = config.memory_limit_bytes.filter(|_| is_real);
    Worker {
        // New with every start.
        id: WorkerId(format!("worker-{:016x}", seeds.random().next_u64())),
        environment: Environment {
            registry,
            functions: config.functions.clone(),
            create: config.create,
            clock: Arc::clone(&clock),
            control: Handle::current(),
            open_timeout: config.open_timeout,
            budget: MemoryBudget::with_copies(memory.tables, state.copied_bytes()),
            memory_ceiling: memory_limit.map(|limit| memory::ceiling(config.memory_bytes, limit)),
            stores: state,
            taps: Taps::default(),
        },
        points: RollbackPoints::beside(copies.clone()),
        copies,
        state_directory: config.data_dir.join(STATE),
        inbox: Inbox::default(),
        transport: Arc::new(TonicTransport(Arc::clone(&config.network))),
        network: Arc::clone(&config.network),
        threads: Arc::new(DataThreads::new(is_real.then_some(config.data_threads))),
        spawned: TaskTracker::new(),
        stores,
        publications: publish::Publications::default(),
        lease: Arc::new(Lease::new(clock)),
        leaving: CancellationToken::new(),
    }
}

/// The connectors that clients and gateways reach at the data address.
#[derive(Default)]
struct ServedConnectors {
    results: ResultSink,
    live: LiveSink,
    pushes: PushSource,
    replies: ReplySink,
}

impl ServedConnectors {
    fn add_to(&self, registry: Registry) -> Registry {
        let registry = registry.with_sink(self.results.clone()).with_sink(self.live.clone());
        registry.with_source(self.pushes.clone()).with_sink(self.replies.clone())
    }
}

async fn serve_data(
    listener: Listener,
    inbox: Inbox,
    (connectors, environment): (ServedConnectors, Environment),
    closed: CancellationToken,
) {
    let Environment { registry, taps, clock, .. } = environment;
    let ServedConnectors { results, live, pushes, replies } = connectors;
    let served = tonic::transport::Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP_FRAME_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .add_service(InterceptedService::new(inbox.service(), only_nodes))
        .add_service(InterceptedService::new(functions::Importer::service(registry), only_nodes))
        // Clients may call them: whoever may submit a job can read its sources anyway.
        .add_service(results.service())
        .add_service(inspect::service(taps, Arc::clone(&clock)))
        .add_service(push::service(pushes, replies, Arc::clone(&clock), closed.clone()))
        .add_service(live.service(clock))
        .serve_with_incoming_shutdown(listener.incoming, closed.cancelled())
        .await;
    if let Err(error) = served {
        tracing::error!("the server for data of other workers failed: {}", weir_core::error::report(&error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_told_where_they_reach_it() {
        let addresses = |advertise: Option<&str>, data: &str| {
            let mut config = WorkerConfig::new("", 1, "");
            config.advertise = advertise.map(str::to_owned);
            let web = "0.0.0.0:81".parse().expect("an address");
            let addresses = Addresses::of(&config, data.parse().expect("an address"), Some(web));
            addresses.map(|addresses| (addresses.data, addresses.http)).map_err(|error| error.to_string())
        };
        let are = |data: &str, http: &str| Ok((data.to_owned(), http.to_owned()));
        assert_eq!(addresses(None, "127.0.0.1:62"), are("127.0.0.1:62", "0.0.0.0:81"));
        assert_eq!(addresses(Some("worker-1"), "0.0.0.0:62"), are("worker-1:62", "worker-1:81"));
        assert_eq!(addresses(Some("worker-1:7"), "0.0.0.0:62"), are("worker-1:7", "worker-1:81"));
        for ip in ["fd00::1", "[fd00::1]"] {
            assert_eq!(addresses(Some(ip), "[::]:62"), are("[fd00::1]:62", "[fd00::1]:81"));
        }
        let error = addresses(None, "0.0.0.0:62").expect_err("nobody knows");
        assert!(error.contains("--advertise HOST"), "{error}");
    }
}
