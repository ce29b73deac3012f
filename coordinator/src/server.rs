//! Puts a coordinator together, serves it and ends it in order. Called by the wiring of the `weir` binary.

use std::fs::File;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use weir_connector_api::Registry;
use weir_core::Clock;
use weir_proto::door::Door;
use weir_proto::net::Listener;
use weir_proto::peer::only_nodes;
use weir_proto::v1::BeginStage;
use weir_proto::v1::access_service_server::AccessServiceServer;
use weir_proto::v1::coordinator_service_server::CoordinatorServiceServer;
use weir_proto::v1::inspect_service_server::InspectServiceServer;
use weir_proto::v1::job_service_server::JobServiceServer;
use weir_proto::v1::named_job_service_server::NamedJobServiceServer;
use weir_proto::v1::worker_link_service_server::WorkerLinkServiceServer;
use weir_raft::LogFiles;

use crate::checkpoint::stores::CheckpointStores;
use crate::config::{CoordinatorConfig, WhenReady};
use crate::data_dir::{self, Leadership, log_dir};
use crate::election::Member;
use crate::error::CoordinatorError;
use crate::export::Exports;
use crate::http;
use crate::inherited;
use crate::job::archive::Archive;
use crate::leading::{Doors, Equipment, lead};
use crate::members::begin::{check_owner, stage};
use crate::members::{Own, Replication, joined};
use crate::meta::files::MetaFiles;
use crate::ready::Readiness;
use crate::service::coordinators::Coordinators;
use crate::service::gate::{Elsewhere, LedService, Others};
use crate::service::guarded::Guarded;
use crate::service::inspect::Inspector;
use crate::service::named::NamedJobs;
use crate::service::tokens::TokenService;
use crate::service::worker_facing::WorkerFacing;

/// How long open connections may take to end after everything else has.
const LINGER: Duration = Duration::from_secs(1);
const HAS_LOG: &str =
    "the jobs of this data directory are in a replicated log: start `weir coordinator` on it";
const NO_SHARED_DIR: &str = "with several coordinators, --checkpoint-dir must name a directory or bucket \
                             that all of them and all workers reach";

/// A coordinator.
#[derive(Debug)]
pub struct Coordinator;

/// A coordinator that is bound to its addresses and does not serve yet.
pub struct BoundCoordinator {
    equipment: Equipment,
    seat: Seat,
    data_dir: PathBuf,
    checkpoint_dir: String,
    seed: u64,
    listener: Listener,
    http: Option<Listener>,
    routes: axum::Router,
}

/// The place of this coordinator in its cluster. Its directory is locked.
enum Seat {
    /// In the process of its only worker.
    Embedded(Leadership),
    /// A member of a replicated log, perhaps the only one.
    Member(Replication, LogFiles, File),
}

impl Seat {
    /// Locks the directory.
    fn take(config: &CoordinatorConfig) -> Result<Seat, CoordinatorError> {
        let (data_dir, path) = (&config.data_dir, log_dir(&config.data_dir));
        let Some(replication) = &config.replication else {
            // Without the log it would begin with no jobs, and end their tasks.
            if stage(&path) == BeginStage::Member {
                return Err(CoordinatorError::Peers { reason: HAS_LOG.to_owned() });
            }
            return Ok(Seat::Embedded(Leadership::acquire(data_dir)?));
        };
        replication.check().map_err(|reason| CoordinatorError::Peers { reason })?;
        let lock = data_dir::lock(data_dir)?;
        joined::check(data_dir, replication)?;
        check_owner(&path, replication)?;
        match LogFiles::open(&path) {
            Ok(files) => Ok(Seat::Member(replication.clone(), files, lock)),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                Err(CoordinatorError::DataDirInUse { path: data_dir.clone() })
            }
            Err(source) => Err(CoordinatorError::DataDir { path, source }),
        }
    }
}

impl Coordinator {
    /// Takes the data directory and the addresses. Must be called within a tokio runtime.
    ///
    /// **Errors**: an address that is taken, or that others could reach without TLS, a data directory that
    /// cannot be used or is in use, other coordinators that cannot be right.
    pub async fn bind(
        config: CoordinatorConfig,
        registry: Registry,
        clock: Arc<dyn Clock>,
    ) -> Result<BoundCoordinator, CoordinatorError> {
        let seat = Seat::take(&config)?;
        let failed = |address| move |source| CoordinatorError::listen(address, source);
        let listener = config.network.listen(config.listen).await.map_err(failed(config.listen))?;
        let http = match config.http {
            Some(address) => Some(config.http_network.listen(address).await.map_err(failed(address))?),
            None => None,
        };
        let seed = match config.seed {
            Some(seed) => seed,
            None => system_seed().map_err(CoordinatorError::Seed)?,
        };
        // A relative path depends on the working directory of the process, and workers may have another.
        let data_dir = std::path::absolute(&config.data_dir)
            .map_err(|source| CoordinatorError::DataDir { path: config.data_dir.clone(), source })?;
        let checkpoint_dir = checkpoint_dir(&config, &data_dir::own_checkpoints(&data_dir))?;
        if let Seat::Member(..) = seat {
            inherited::check(&data_dir, &checkpoint_dir).await?;
        }
        let stores = CheckpointStores::new(
            checkpoint_dir.clone(),
            Arc::clone(&clock),
            seed,
            config.open_store.clone(),
        );
        let equipment = Equipment { config, registry, clock, stores, exports: Exports::default() };
        Ok(BoundCoordinator {
            equipment,
            seat,
            data_dir,
            checkpoint_dir,
            seed,
            listener,
            http,
            routes: axum::Router::new(),
        })
    }
}

/// Where jobs that name no directory keep their checkpoints.
///
/// **Errors**: the next leader would look for them elsewhere.
fn checkpoint_dir(config: &CoordinatorConfig, own: &std::path::Path) -> Result<String, CoordinatorError> {
    let has_others = config.replication.as_ref().is_some_and(|replication| replication.peers.len() > 1);
    match &config.checkpoint_dir {
        Some(shared) => Ok(shared.clone()),
        None if has_others => Err(CoordinatorError::Peers { reason: NO_SHARED_DIR.to_owned() }),
        None => Ok(own.display().to_string()),
    }
}

impl BoundCoordinator {
    /// Where gRPC will be served.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.address
    }

    /// Where `/metrics` and `/healthz` will be served.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(|listener| listener.address)
    }

    /// A way to its gRPC services from this process.
    pub fn door(&mut self) -> Door {
        Door::of(&mut self.listener)
    }

    /// Sends spans and lineage to where the `OTEL_*` and `OPENLINEAGE_*` variables of this process say.
    pub fn start_exports(&mut self) {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        self.equipment.exports = Exports::start(environment.collect(), &self.equipment.clock);
    }

    /// Serves these routes too on its HTTP address.
    pub fn add_routes(&mut self, routes: axum::Router) {
        self.routes = routes;
    }

    /// Resumes the jobs of the earlier coordinator, then serves until `shutdown`. Then it accepts no more
    /// jobs, suspends or cancels the running ones, waits for that (bounded), and closes all connections.
    ///
    /// **Errors**: jobs that cannot be read, a server that ended by itself, a replicated log that this
    /// coordinator cannot keep. **Cancel safety**: dropping the future ends the servers at once, but not the
    /// masters of jobs: use `shutdown`.
    #[inline(never)]
    pub fn serve(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), CoordinatorError>> {
        // Boxed, so that this crate compiles it, and not each crate that awaits it.
        Box::pin(self.serve_until(shutdown))
    }

    async fn serve_until(self, shutdown: CancellationToken) -> Result<(), CoordinatorError> {
        let BoundCoordinator { equipment, seat, data_dir, checkpoint_dir, seed, listener, http, routes } =
            self;
        let local_addr = listener.address;
        let closing = CancellationToken::new();
        let _closes_when_dropped = closing.clone().drop_guard();
        let ((admin, led_admin), (workers, led_workers)) = (watch::channel(None), watch::channel(None));
        let ((tokens, led_tokens), (access, led_access)) = (watch::channel(None), watch::channel(None));
        let ((named, led_named), (log, of_member)) = (watch::channel(None), watch::channel(None));
        let (inspect, led_inspect) = watch::channel(None);
        let doors = Doors { admin, tokens, named, inspect, access, workers };
        let clock = Arc::clone(&equipment.clock);
        let own = |replication: &Replication| Own {
            replication: replication.clone(),
            listens_at: local_addr.to_string(),
            checkpoint_dir: checkpoint_dir.clone(),
            log: of_member.clone(),
        };
        let (for_clients, for_workers, others) = match &seat {
            Seat::Embedded(_) => (Elsewhere::Nobody, Elsewhere::Nobody, None),
            Seat::Member(replication, ..) => {
                let (network, own) = (Arc::clone(&equipment.config.network), own(replication));
                let others = Others { own, network, clock: clock.clone() };
                (Elsewhere::PassOn(others.clone()), Elsewhere::Refuse(others.clone()), Some(others))
            }
        };
        let member = others.as_ref().map(|others| others.own.clone());
        let readiness =
            Readiness { led: led_admin.clone(), others, clock: clock.clone(), asks: Arc::default() };
        let services = Services {
            tokens: LedService { led: led_tokens, elsewhere: for_clients.clone() },
            named: LedService { led: led_named, elsewhere: for_clients.clone() },
            inspect: LedService { led: led_inspect, elsewhere: for_clients.clone() },
            admin: LedService { led: led_admin, elsewhere: for_clients },
            workers: LedService { led: led_workers, elsewhere: for_workers },
            coordinators: Coordinators::new(member, local_addr.to_string(), data_dir.clone(), led_access),
        };
        let grpc = serve_grpc(listener, services, closing.clone());
        let http = serve_http(http, routes, &equipment.config, readiness.clone(), closing.clone());
        let ready = announce(readiness, equipment.config.when_ready.clone(), closing.clone());
        let servers = async { tokio::try_join!(grpc, http, ready).map(drop) };
        tokio::pin!(servers);
        let serving = async {
            match seat {
                Seat::Embedded(leadership) => {
                    let term = leadership.term();
                    tracing::info!(address = %local_addr, term, "coordinator serves");
                    let meta = Arc::new(MetaFiles::open(&data_dir, term)?);
                    let context = equipment.context(term, meta, Archive::open(&data_dir)?)?;
                    // Its only worker starts with it.
                    let is_new_cluster = true;
                    lead(&context, &equipment.config, &doors, is_new_cluster, &shutdown).await
                }
                Seat::Member(replication, files, _lock) => {
                    tracing::info!(address = %local_addr, id = replication.id, "coordinator serves");
                    let member = Member { data_dir, equipment, own: own(&replication), seed, doors, log };
                    member.run(files, &shutdown).await
                }
            }
        };
        tokio::select! {
            result = &mut servers => return result,
            served = serving => served?,
        }
        closing.cancel();
        tokio::select! {
            result = &mut servers => result,
            () = clock.sleep(LINGER) => Ok(()),
        }
    }
}

/// Everything that is served.
struct Services {
    admin: LedService<JobServiceServer<Guarded>>,
    tokens: LedService<AccessServiceServer<TokenService>>,
    named: LedService<NamedJobServiceServer<NamedJobs>>,
    inspect: LedService<InspectServiceServer<Inspector>>,
    workers: LedService<WorkerLinkServiceServer<WorkerFacing>>,
    coordinators: Coordinators,
}

async fn serve_grpc(
    listener: Listener,
    services: Services,
    closing: CancellationToken,
) -> Result<(), CoordinatorError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_serving::<JobServiceServer<Guarded>>().await;
    reporter.set_serving::<WorkerLinkServiceServer<WorkerFacing>>().await;
    reporter.set_serving::<CoordinatorServiceServer<Coordinators>>().await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(weir_proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    Server::builder()
        .add_service(health)
        .add_service(reflection().build_v1().map_err(CoordinatorError::Reflection)?)
        .add_service(reflection().build_v1alpha().map_err(CoordinatorError::Reflection)?)
        .add_service(services.coordinators.for_all())
        .add_service(InterceptedService::new(services.coordinators.for_peers(), only_nodes))
        .add_service(services.admin)
        .add_service(services.tokens)
        .add_service(services.named)
        .add_service(services.inspect)
        .add_service(InterceptedService::new(services.workers, only_nodes))
        .serve_with_incoming_shutdown(listener.incoming, closing.cancelled_owned())
        .await
        .map_err(CoordinatorError::Serve)
}

/// Tells once that this coordinator is ready.
async fn announce(
    readiness: Readiness,
    when_ready: Option<WhenReady>,
    closing: CancellationToken,
) -> Result<(), CoordinatorError> {
    if let Some(when_ready) = when_ready {
        tokio::select! {
            () = readiness.until_ready() => when_ready(),
            () = closing.cancelled() => {}
        }
    }
    Ok(())
}

fn serve_http(
    listener: Option<Listener>,
    routes: axum::Router,
    config: &CoordinatorConfig,
    readiness: Readiness,
    closing: CancellationToken,
) -> impl Future<Output = Result<(), CoordinatorError>> + use<> {
    let render = config.metrics_render.clone();
    async move {
        match listener {
            Some(listener) => http::serve(listener, routes, render, readiness, closing).await,
            None => {
                closing.cancelled().await;
                Ok(())
            }
        }
    }
}

fn system_seed() -> std::io::Result<u64> {
    let mut seed = [0; 8];
    getrandom::fill(&mut seed)?;
    Ok(u64::from_le_bytes(seed))
}
