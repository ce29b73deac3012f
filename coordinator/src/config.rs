//! Configuration of a coordinator: addresses, directory, timeouts, each with its default. It must not know
//! how the values were given (flags, files).

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::OpenStore;
use weir_core::FeatureLevel;
use weir_expr::Functions;
use weir_proto::net::{Network, Tcp};

use crate::members::Replication;

/// The default lease. A worker may stand still for almost 2.5 s, one heartbeat less, at any moment.
const LEASE: Duration = Duration::from_millis(2750);
/// The time between two heartbeats is lost to both sides: a pause that begins just before one has that much
/// less of the lease, and a death just after one waits for all of it.
const HEARTBEATS_PER_LEASE: u32 = 11;

/// Renders the metrics of this process in the text format of Prometheus. The wiring installs the one recorder
/// a process can have and gives its renderer to every plane that serves `/metrics`.
pub type MetricsRender = Arc<dyn Fn() -> String + Send + Sync>;

/// Called once, when this coordinator leads or follows a leader closely.
pub type WhenReady = Arc<dyn Fn() + Send + Sync>;

/// How a coordinator is to run.
#[derive(Clone)]
pub struct CoordinatorConfig {
    /// Where gRPC is served, to clients and workers; port 0 takes any free port.
    pub listen: SocketAddr,
    /// Where `/metrics`, `/healthz` and `/readyz` are served; nowhere when absent.
    pub http: Option<SocketAddr>,
    /// Directory of this coordinator's files; made when missing. One process at a time.
    pub data_dir: PathBuf,
    /// Its place among the coordinators. Default: a cluster of one. `None` for one that shares its process
    /// with a worker: it keeps its jobs in files, goes on when a write fails, and nobody can join it.
    pub replication: Option<Replication>,
    /// Checkpoints of jobs that name no directory: a path or an address that all coordinators and workers
    /// reach. Default: `checkpoints` in the data directory. With other coordinators there is no default.
    pub checkpoint_dir: Option<String>,
    /// Time between heartbeats of a worker. Default 0.25 s.
    pub heartbeat_interval: Duration,
    /// Time without a word from a coordinator after which a worker ends its tasks. Default 2.75 s.
    pub lease: Duration,
    /// The same for publishing, which stops first; not longer than `lease`. Default 1.83 s.
    pub publish_lease: Duration,
    /// How much longer than `lease` a worker may be silent before its tasks are deployed elsewhere, so that
    /// they end first also where clocks run at different speeds. Default 0.09 s.
    pub lease_margin: Duration,
    /// Longest time from sending tasks to their workers until all of them run. It starts again whenever
    /// one has restored more of its state. Default 60 s.
    pub deploy_timeout: Duration,
    /// Longest time to wait for tasks to stop. After it the job continues without their answers.
    /// Default 10 s.
    pub cancel_timeout: Duration,
    /// Longest time to publish, or to discard, the output of a job, all tries together. Default 60 s.
    pub publish_timeout: Duration,
    /// Longest time a source may take to list its splits. Default 60 s.
    pub enumerate_timeout: Duration,
    /// Longest time to wait for the jobs to end when the process is to end. Default 10 s.
    pub shutdown_timeout: Duration,
    /// Whether workers that are lost or fail again and again get no tasks for a while. Default: yes.
    pub cordons_sick_workers: bool,
    /// The feature level does not rise above this while this coordinator leads. Default: its own.
    pub max_feature_level: FeatureLevel,
    /// What happens to running jobs then. Default: the next coordinator on the same directory resumes them.
    pub at_shutdown: AtShutdown,
    /// Seed of job ids, for tests and simulation; from the operating system when absent.
    pub seed: Option<u64>,
    /// Opens checkpoint stores, in a simulation; by their addresses when absent.
    pub open_store: Option<OpenStore>,
    /// The functions that jobs may call. Workers need the same.
    pub functions: Functions,
    /// How clients and workers reach it.
    pub network: Arc<dyn Network>,
    /// How readers of `/metrics` and `/healthz` do.
    pub http_network: Arc<dyn Network>,
    /// Renders the metrics of the process; `/metrics` answers 404 when absent.
    pub metrics_render: Option<MetricsRender>,
    /// Tells whoever has started the process.
    pub when_ready: Option<WhenReady>,
    /// A token with the role admin that needs no entry in the replicated log. With it, callers without a
    /// certificate need a token from the start.
    pub admin_token: Option<String>,
}

/// What happens to running jobs when the coordinator shuts down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AtShutdown {
    /// Their tasks keep running for the lease, and a coordinator that starts on the same directory within
    /// that time adopts them. One that starts later restores their last checkpoints.
    Suspend,
    /// They are cancelled.
    Cancel,
}

impl CoordinatorConfig {
    /// Takes the defaults for everything but the address and the directory.
    pub fn new(listen: SocketAddr, data_dir: impl Into<PathBuf>) -> Self {
        CoordinatorConfig {
            listen,
            http: None,
            data_dir: data_dir.into(),
            replication: Some(Replication::alone()),
            checkpoint_dir: None,
            heartbeat_interval: LEASE / HEARTBEATS_PER_LEASE,
            lease: LEASE,
            publish_lease: LEASE * 2 / 3,
            lease_margin: LEASE / 30,
            deploy_timeout: Duration::from_secs(60),
            cancel_timeout: Duration::from_secs(10),
            publish_timeout: Duration::from_secs(60),
            enumerate_timeout: Duration::from_secs(60),
            shutdown_timeout: Duration::from_secs(10),
            cordons_sick_workers: true,
            max_feature_level: FeatureLevel::CURRENT,
            at_shutdown: AtShutdown::Suspend,
            seed: None,
            open_store: None,
            functions: Functions::default(),
            network: Arc::new(Tcp),
            http_network: Arc::new(Tcp),
            metrics_render: None,
            when_ready: None,
            admin_token: None,
        }
    }

    /// Sets the lease and all times that have to fit into it. Heartbeats that kept their interval would let
    /// a short lease run out on a healthy worker, and so would an election.
    pub fn set_lease(&mut self, lease: Duration) {
        self.lease = lease;
        self.publish_lease = lease * 2 / 3;
        self.lease_margin = lease / 30;
        self.heartbeat_interval = (lease / HEARTBEATS_PER_LEASE).min(Duration::from_millis(500));
        if let Some(replication) = &mut self.replication {
            replication.election_timeout = (lease * 2 / HEARTBEATS_PER_LEASE).min(Duration::from_secs(1));
        }
    }
}

impl fmt::Debug for CoordinatorConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoordinatorConfig")
            .field("listen", &self.listen)
            .field("http", &self.http)
            .field("data_dir", &self.data_dir)
            .field("heartbeat_interval", &self.heartbeat_interval)
            .field("lease", &self.lease)
            .finish_non_exhaustive()
    }
}

/// Prints a time limit as a user would write it.
pub(crate) fn seconds(duration: Duration) -> String {
    if duration.subsec_millis() == 0 {
        format!("{} s", duration.as_secs())
    } else {
        format!("{} ms", duration.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(lease_ms: Option<u64>) -> [u128; 4] {
        let mut config = CoordinatorConfig::new(([127, 0, 0, 1], 0).into(), "data");
        lease_ms.into_iter().for_each(|ms| config.set_lease(Duration::from_millis(ms)));
        let election = config.replication.unwrap().election_timeout;
        [config.heartbeat_interval, election, config.publish_lease, config.lease_margin]
            .map(|time| time.as_millis())
    }

    #[test]
    fn all_times_follow_the_lease() {
        assert_eq!(times(Some(2750)), times(None));
        assert_eq!(times(None), [250, 500, 1833, 91]);
        assert_eq!(times(Some(660)), [60, 120, 440, 22]);
        assert_eq!(times(Some(30_000)), [500, 1000, 20_000, 1000]);
    }
}
