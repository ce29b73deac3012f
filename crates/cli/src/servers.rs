//! `weir coordinator`, `weir worker` and `weir local` without a job. They start a coordinator or worker with
//! connectors, clock and metrics, print its address, and run until a signal. The first line on standard
//! output ends with the address, for scripts.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use weir_connector_api::SystemClock;
use weir_coordinator::{AtShutdown, CoordinatorConfig, MetricsRender, Replication};
use weir_core::Clock;
use weir_worker::WorkerConfig;

use crate::arguments::{CoordinatorOptions, LocalOptions, WorkerOptions};
use crate::embedded::{self, ClusterOptions};
use crate::output::line;
use crate::service_manager;
use crate::signals;
use crate::worker_dir::TemporaryWorkerDir;
use crate::{client, network, tokens};

/// The sources and sinks that a job may name.
pub fn connectors() -> weir_connector_api::Registry {
    crate::engine().registry().clone()
}

/// `weir coordinator`.
pub async fn coordinator(options: CoordinatorOptions) -> anyhow::Result<()> {
    weir_coordinator::check_job_defaults().map_err(anyhow::Error::msg)?;
    weir_coordinator::check_standby().map_err(anyhow::Error::msg)?;
    weir::trim::use_small_pages();
    let shutdown = signals::shutdown()?;
    let mut config = CoordinatorConfig::new(options.listen, &options.data_dir);
    config.checkpoint_dir = options.checkpoint_dir.as_deref().map(client::absolute_directory).transpose()?;
    if let Some(id) = options.id {
        config.replication = Some(Replication::new(id, options.peers.into_iter().collect()));
    }
    config.http = Some(options.http);
    let networks = network::of_server(options.listening).await?;
    (config.network, config.http_network) = (Arc::clone(&networks.cluster), Arc::clone(&networks.http));
    if options.allow_token_clients {
        let tls = weir_client::connection::tls().await?.context("--allow-token-clients needs --tls-cert")?;
        config.network = Arc::new(tls.for_token_clients());
    }
    config.admin_token = options.admin_token_file.as_deref().map(tokens::of_admin).transpose()?;
    config.metrics_render = Some(metrics_render());
    config.when_ready = Some(Arc::new(|| service_manager::ready("leads, or follows the leader")));
    config.set_lease(options.lease);
    if let Some(publish_lease) = options.publish_lease {
        let (least, most) = (config.heartbeat_interval * 2, config.lease);
        anyhow::ensure!(
            (least..=most).contains(&publish_lease),
            "--publish-lease must last two heartbeats and end within --lease: choose {least:?} to {most:?}"
        );
        config.publish_lease = publish_lease;
    }
    config.cordons_sick_workers = !options.keep_sick_workers;
    config.max_feature_level = options.max_feature_level.unwrap_or(config.max_feature_level);
    let engine = engine(options.allow_python);
    let mut bound = engine.coordinator(config, Arc::new(SystemClock::default())).await?;
    let gateway = options.hosts.gateway(Arc::new(bound.door()), &networks);
    bound.add_routes(weir::gateway::router(gateway));
    crate::reserve::start(&options.data_dir).context("watch the disk of the data directory")?;
    let http = http_addresses(networks.scheme, bound.http_addr());
    line(&format!("Coordinator{http} at {}", bound.local_addr()));
    service_manager::waits("waits for the other coordinators, or reads its jobs");
    bound.serve(shutdown).await?;
    Ok(())
}

/// `weir worker`.
pub async fn worker(options: WorkerOptions) -> anyhow::Result<()> {
    let shutdown = signals::shutdown()?;
    let temporary = match &options.data_dir {
        Some(_) => None,
        None => Some(TemporaryWorkerDir::below(&std::env::temp_dir()).context("make a data directory")?),
    };
    let data_dir =
        options.data_dir.or_else(|| temporary.as_ref().map(|directory| directory.path().to_owned()));
    let data_dir = data_dir.context("no data directory")?;
    write_crashes(&data_dir);
    let slots = options.slots.unwrap_or_else(embedded::core_count);
    let mut config = WorkerConfig::new(&options.coordinator, slots, data_dir);
    config.listen = options.listen;
    config.advertise = options.advertise;
    config.http = Some(options.http);
    let networks = network::of_server(options.listening).await?;
    (config.network, config.http_network) = (networks.cluster, networks.http);
    weir::trim::start(options.memory).context("watch the memory of the process")?;
    config.memory_bytes = options.memory.unwrap_or(config.memory_bytes);
    config.memory_limit_bytes = options.memory_limit.or(config.memory_limit_bytes);
    config.drain_timeout = options.drain_timeout;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    service_manager::waits(&format!("waits for a coordinator at {}", options.coordinator));
    let (coordinator, scheme) = (options.coordinator, networks.scheme);
    config.when_registered = Some(Arc::new(move |worker| {
        service_manager::ready(&format!("belongs to the cluster at {coordinator}"));
        line(&format!(
            "Worker {} with {} slots registered at {coordinator} (metrics at {scheme}://{}/metrics), \
             data at {}",
            worker.worker, worker.slots_total, worker.http_address, worker.data_address
        ));
    }));
    Ok(engine(options.allow_python).worker(config, clock, shutdown).await?)
}

fn engine(allows_python: bool) -> weir::Engine {
    let engine = crate::engine().clone();
    #[cfg(target_os = "linux")]
    let engine = crate::chaos::of_server(engine);
    if allows_python { engine.allowing_python() } else { engine }
}

fn http_addresses(scheme: &str, http: Option<SocketAddr>) -> String {
    http.map(|http| format!(" (metrics at {scheme}://{http}/metrics) (web UI at {scheme}://{http}/)"))
        .unwrap_or_default()
}

/// Installs a handler that records which task crashed this process: in the worker's directory, for the next
/// process, and on standard error.
pub fn write_crashes(worker_dir: &Path) {
    if let Err(error) = weir_worker::write_crashes(worker_dir) {
        tracing::warn!(
            "a task that crashes this process cannot be recorded in {}: {error}",
            worker_dir.display()
        );
    }
}

/// `weir local` without a job.
pub async fn local(options: LocalOptions) -> anyhow::Result<()> {
    if [options.listen, options.http].iter().any(|address| !address.ip().is_loopback()) {
        bail!("`weir local` is for this machine only: start `weir coordinator` and `weir worker` for others");
    }
    let shutdown = signals::shutdown()?;
    network::allow_connections(network::HTTP_CONNECTIONS_MAX);
    weir_durable::create_private_directory(&options.data_dir)
        .with_context(|| format!("make the data directory {}", options.data_dir.display()))?;
    let mut cluster_options = ClusterOptions::new(options.data_dir);
    cluster_options.listen = options.listen;
    cluster_options.http = Some(options.http);
    cluster_options.serves_ui = true;
    cluster_options.allows_python = options.allow_python;
    cluster_options.slots = options.slots;
    weir::trim::start(options.memory).context("watch the memory of the process")?;
    cluster_options.memory_bytes = options.memory;
    cluster_options.at_shutdown = AtShutdown::Suspend;
    cluster_options.metrics_render = Some(metrics_render());
    write_crashes(&cluster_options.worker_dir());
    let mut cluster = crate::engine().start(cluster_options).await?;
    let http = http_addresses("http", cluster.http_address);
    line(&format!("Cluster with {} slots{http} at {}", options.slots, cluster.address));
    service_manager::ready("runs jobs");
    let broken = tokio::select! {
        () = shutdown.cancelled() => None,
        error = cluster.broken() => Some(error),
    };
    let stopped = cluster.stop().await;
    broken.map_or(stopped, Err)
}

/// Installs the metrics recorder of this process. Coordinator and worker of one process share it.
pub fn metrics_render() -> MetricsRender {
    let handle = weir_worker::install_recorder();
    Arc::new(move || handle.render())
}
