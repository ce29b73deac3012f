//! The controller for Kubernetes. It declares each `WeirJob` of a namespace as a named job, copies the status
//! back, and scales the workers. The coordinators plan, upgrade and roll back; it stores nothing itself.

mod coordinators;
mod jobs;
mod resource;
mod status;
mod watch;
mod workers;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::future::LocalBoxFuture;
use kube::config::{KubeConfigOptions, Kubeconfig};
use weir_core::Clock;

use crate::coordinators::Coordinators;
pub use crate::workers::WorkerScaling;

/// How long the API server may be silent. It ends a watch after 290 s.
const READ_TIMEOUT: Duration = Duration::from_secs(295);

/// What a controller looks after.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    /// The addresses of the coordinators, separated by commas.
    pub coordinators: String,
    /// It runs the resources that have this in `spec.cluster`.
    pub cluster: String,
    /// Default: that of the pod, or of the kubeconfig's context.
    pub namespace: Option<String>,
    /// Default: as kubectl, or else the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// `None` leaves the workers alone.
    pub workers: Option<WorkerScaling>,
}

/// Runs the controller until the future is dropped, which is safe at any point.
///
/// **Errors**: at the start, Kubernetes cannot be reached, lacks the resource type, or denies access to it.
#[inline(never)]
pub fn run(config: ControllerConfig, clock: Arc<dyn Clock>) -> LocalBoxFuture<'static, anyhow::Result<()>> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    Box::pin(control(config, clock))
}

async fn control(config: ControllerConfig, clock: Arc<dyn Clock>) -> anyhow::Result<()> {
    let mut access = access(config.kubeconfig.as_deref()).await?;
    access.default_namespace = config.namespace.unwrap_or(access.default_namespace);
    access.read_timeout = Some(READ_TIMEOUT);
    let client = kube::Client::try_from(access).context("set up the client of Kubernetes")?;
    let coordinators = Arc::new(Coordinators::new(&config.coordinators).await?);
    let scaling = async {
        match &config.workers {
            Some(scaling) => workers::scale(scaling, &client, &coordinators, clock.as_ref()).await,
            None => std::future::pending().await,
        }
    };
    let jobs = watch::run(client.clone(), config.cluster, Arc::clone(&coordinators), Arc::clone(&clock));
    tokio::select! {
        ended = jobs => ended,
        () = scaling => Ok(()),
    }
}

async fn access(kubeconfig: Option<&Path>) -> anyhow::Result<kube::Config> {
    let Some(path) = kubeconfig else {
        return kube::Config::infer().await.context("find Kubernetes: outside of a pod, give --kubeconfig");
    };
    let context = || format!("read the kubeconfig '{}'", path.display());
    let file = Kubeconfig::read_from(path).with_context(context)?;
    kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await.with_context(context)
}
