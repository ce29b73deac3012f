//! Scales the Deployment of the workers to the number that the leader wants.

mod step;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use weir_client::connection::refused;
use weir_core::Clock;
use weir_proto::v1;

use self::step::{Demand, Step, WorkerPod, next_step};
use crate::coordinators::Coordinators;

const INTERVAL: Duration = Duration::from_secs(5);
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const LOWEST_COST: &str = "-2147483647";

/// How the workers are scaled.
#[derive(Clone, Debug)]
pub struct WorkerScaling {
    /// The name of their Deployment.
    pub deployment: String,
    /// The fewest workers.
    pub count_min: u32,
    /// The most workers.
    pub count_max: u32,
    /// How long a worker must have been surplus before it is removed.
    pub scale_down_delay: Duration,
}

/// Never returns.
pub(crate) async fn scale(
    scaling: &WorkerScaling,
    client: &kube::Client,
    coordinators: &Coordinators,
    clock: &dyn Clock,
) {
    let mut scaler = Scaler {
        name: &scaling.deployment,
        deployments: Api::default_namespaced(client.clone()),
        pods: Api::default_namespaced(client.clone()),
        coordinators,
        demand: Demand::new(scaling),
    };
    let mut last_failure = None;
    loop {
        let failure = scaler.round(clock.monotonic()).await.err().map(|error| format!("{error:#}"));
        if failure.is_some() && failure != last_failure {
            tracing::warn!(cause = failure.as_deref(), "the workers cannot be scaled now");
        }
        last_failure = failure;
        clock.sleep(INTERVAL).await;
    }
}

struct Scaler<'a> {
    name: &'a str,
    deployments: Api<Deployment>,
    pods: Api<Pod>,
    coordinators: &'a Coordinators,
    demand: Demand,
}

impl Scaler<'_> {
    async fn round(&mut self, now: Duration) -> anyhow::Result<()> {
        let scale = self.deployments.get_scale(self.name).await.context("read the workers' Deployment")?;
        let replicas = scale.spec.and_then(|spec| spec.replicas).unwrap_or(0).unsigned_abs();
        let selector = scale.status.and_then(|status| status.selector).context("find the workers' labels")?;
        let pods = self.pods.list(&ListParams::default().labels(&selector)).await.context("list the pods")?;
        let cluster = self.coordinators.cluster().await;
        let wanted = cluster.as_ref().ok().map(|cluster| cluster.workers_wanted).filter(|count| *count > 0);
        let target = self.demand.observe(wanted, replicas, now);
        let workers = cluster.map_err(|status| refused(&status))?.workers;
        let pods: Vec<_> = pods.iter().filter_map(|pod| worker_pod(pod, &workers)).collect();
        let Some(step) = next_step(target, replicas, &pods) else { return Ok(()) };
        self.take(step.clone(), scale.metadata.resource_version).await?;
        tracing::info!(replicas, wanted, ?step, "scales the workers");
        Ok(())
    }

    async fn take(&self, step: Step, version: Option<String>) -> anyhow::Result<()> {
        let options = PatchParams::default();
        match step {
            Step::Drain { workers, reason } => {
                self.coordinators.drain(workers, reason).await.map_err(|status| refused(&status))?;
            }
            Step::Uncordon(workers) => {
                self.coordinators.uncordon(workers).await.map_err(|status| refused(&status))?;
            }
            Step::Mark(pods) => {
                for (pod, is_marked) in pods {
                    let cost = is_marked.then_some(LOWEST_COST);
                    let patch = Patch::Merge(json!({"metadata": {"annotations": {DELETION_COST: cost}}}));
                    self.pods.patch(&pod, &options, &patch).await.context("set a pod's deletion cost")?;
                }
            }
            Step::Scale(replicas) => {
                // The version makes it fail if a rollout has begun since the pods were listed.
                let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"replicas": replicas}});
                let patch = Patch::Merge(patch);
                self.deployments
                    .patch_scale(self.name, &options, &patch)
                    .await
                    .context("set the replicas")?;
            }
        }
        Ok(())
    }
}

/// `None` for a pod that no longer counts as a replica.
fn worker_pod(pod: &Pod, workers: &[v1::WorkerDetails]) -> Option<WorkerPod> {
    let status = pod.status.as_ref()?;
    if pod.metadata.deletion_timestamp.is_some()
        || matches!(status.phase.as_deref(), Some("Failed" | "Succeeded"))
    {
        return None;
    }
    let ip = status.pod_ip.as_ref().and_then(|ip| ip.parse().ok());
    let is_there = |worker: &&v1::WorkerDetails| {
        worker.data_address.parse::<SocketAddr>().is_ok_and(|address| Some(address.ip()) == ip)
    };
    Some(WorkerPod {
        name: pod.name_any(),
        template: pod.labels().get("pod-template-hash").cloned(),
        is_ready: status.conditions.iter().flatten().any(|one| one.type_ == "Ready" && one.status == "True"),
        is_marked: pod.annotations().get(DELETION_COST).is_some_and(|cost| cost == LOWEST_COST),
        worker: workers.iter().filter(is_there).min_by_key(|worker| worker.heartbeat_age_ms).cloned(),
    })
}
