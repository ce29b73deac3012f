//! `weir controller`: runs the `WeirJob` resources of Kubernetes. Doc comments of options are the help texts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, value_parser};
use weir_connector_api::SystemClock;
use weir_controller::{ControllerConfig, WorkerScaling};
use weir_core::settings::parse_duration;

use crate::arguments::Target;
use crate::signals;

pub(crate) const NAME: &str = "controller";

/// Run the WeirJob resources of a Kubernetes namespace as named jobs, and scale the workers.
#[derive(Parser, Debug)]
#[command(name = NAME)]
struct ControllerOptions {
    #[command(flatten)]
    target: Target,
    /// Run the resources that have this name in spec.cluster.
    #[arg(long, value_name = "NAME", default_value = "weir")]
    cluster: String,
    /// Default: the namespace of the pod, or of the kubeconfig's context.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Default: the file that kubectl would use, or else the pod's service account.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Scale this Deployment of workers to what the jobs need.
    #[arg(long, value_name = "DEPLOYMENT", requires = "max_workers")]
    scale_workers: Option<String>,
    /// The fewest workers.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "scale_workers")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    min_workers: u16,
    /// The most workers.
    #[arg(long, value_name = "N", requires = "scale_workers")]
    max_workers: Option<u16>,
    /// How long a worker must have been surplus before it is removed.
    #[arg(long, value_name = "DURATION", default_value = "5 min", requires = "scale_workers")]
    #[arg(value_parser = parse_duration)]
    scale_down_delay: Duration,
}

/// The command.
pub(crate) fn command() -> clap::Command {
    ControllerOptions::command()
}

pub(crate) async fn run(own: &ArgMatches) -> anyhow::Result<()> {
    let options = ControllerOptions::from_arg_matches(own)?;
    let count_min = u32::from(options.min_workers);
    let count_max = options.max_workers.map_or(count_min, u32::from);
    anyhow::ensure!(count_min <= count_max, "--max-workers {count_max} is below --min-workers {count_min}");
    let scale_down_delay = options.scale_down_delay;
    let scaling = |deployment| WorkerScaling { deployment, count_min, count_max, scale_down_delay };
    let config = ControllerConfig {
        coordinators: options.target.coordinator,
        cluster: options.cluster,
        namespace: options.namespace,
        kubeconfig: options.kubeconfig,
        workers: options.scale_workers.map(scaling),
    };
    let shutdown = signals::shutdown()?;
    let controller = weir_controller::run(config, Arc::new(SystemClock::default()));
    shutdown.run_until_cancelled(controller).await.unwrap_or(Ok(()))
}
