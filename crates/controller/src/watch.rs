//! Watches the resources of a namespace, holds their finalizer, and writes their status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::{finalizer, watcher};
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::sync::Mutex;
use weir_core::Clock;
use weir_core::error::report;

use crate::coordinators::Coordinators;
use crate::jobs;
use crate::resource::{WeirJob, owner, resource_type};
use crate::status::{ACCEPTED, JobStatus, READY};

const FINALIZER: &str = "weir.stream/job";
/// How often the coordinators are asked about a job.
const POLL: Duration = Duration::from_secs(3);
/// How often a refused spec is sent again: the topic that it lacked may exist by now.
const REFUSED_POLL: Duration = Duration::from_secs(20);
/// A written status causes the next round, so a message that always differs would spin without this.
const DEBOUNCE: Duration = Duration::from_secs(1);
const CONCURRENCY: u16 = 32;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the job has not stopped yet")]
    NotStopped,
    #[error("cannot write the status")]
    Status(#[from] Box<kube::Error>),
}

struct Reconciler {
    resources: Api<WeirJob>,
    cluster: String,
    coordinators: Arc<Coordinators>,
    clock: Arc<dyn Clock>,
    /// When generations of resources were refused, within the last [`REFUSED_POLL`].
    refusals: Mutex<BTreeMap<(String, i64), Duration>>,
}

pub(crate) async fn run(
    client: kube::Client,
    cluster: String,
    coordinators: Arc<Coordinators>,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<()> {
    let namespace = client.default_namespace().to_owned();
    let resources = Api::<WeirJob>::namespaced_with(client, &namespace, &resource_type());
    resources.list(&ListParams::default().limit(1)).await.with_context(|| {
        format!("list the WeirJobs of the namespace '{namespace}', which needs the chart's CRD and Role")
    })?;
    tracing::info!(namespace, cluster, "watches WeirJobs");
    let watched = Controller::new_with(resources.clone(), watcher::Config::default(), resource_type())
        .with_config(controller::Config::default().debounce(DEBOUNCE).concurrency(CONCURRENCY));
    let reconciler =
        Arc::new(Reconciler { resources, cluster, coordinators, clock, refusals: Mutex::default() });
    let mut rounds = std::pin::pin!(watched.run(reconcile, |_, _, _| Action::requeue(POLL), reconciler));
    while let Some(round) = rounds.next().await {
        match round {
            Ok(_) | Err(controller::Error::ObjectNotFound(_)) => {}
            Err(error) => tracing::warn!(cause = report(&error), "a request to Kubernetes has failed"),
        }
    }
    anyhow::bail!("the watch of WeirJobs has ended")
}

async fn reconcile(resource: Arc<WeirJob>, own: Arc<Reconciler>) -> Result<Action, finalizer::Error<Error>> {
    if resource.spec.cluster != own.cluster {
        return Ok(Action::await_change());
    }
    match finalizer::finalizer(&own.resources, FINALIZER, resource, |event| own.handle(event)).await {
        Err(finalizer::Error::CleanupFailed(Error::NotStopped)) => Ok(Action::requeue(POLL)),
        other => other,
    }
}

impl Reconciler {
    async fn handle(&self, event: finalizer::Event<WeirJob>) -> Result<Action, Error> {
        let now = Timestamp::from_second(self.clock.wall_unix_us() / 1_000_000).unwrap_or_default();
        match event {
            finalizer::Event::Apply(resource) => self.declare(&resource, now).await,
            finalizer::Event::Cleanup(resource) => {
                let Some(status) = jobs::retire(&resource, self.coordinators.as_ref(), now).await else {
                    tracing::info!(job = resource.name_any(), "a WeirJob is deleted");
                    return Ok(Action::await_change());
                };
                self.write(&resource, &status).await?;
                Err(Error::NotStopped)
            }
        }
    }

    async fn declare(&self, resource: &WeirJob, now: Timestamp) -> Result<Action, Error> {
        let owner = owner(resource);
        let key = (owner.uid, owner.generation);
        let mut refusals = self.refusals.lock().await;
        refusals.retain(|_, at| self.clock.monotonic() < *at + REFUSED_POLL);
        let is_due = !refusals.contains_key(&key);
        drop(refusals);
        if is_due {
            let status = jobs::declare(resource, self.coordinators.as_ref(), now).await;
            self.write(resource, &status).await?;
            if status.holds(ACCEPTED) == Some(false) {
                self.refusals.lock().await.insert(key, self.clock.monotonic());
            }
        }
        Ok(Action::requeue(POLL))
    }

    async fn write(&self, resource: &WeirJob, status: &JobStatus) -> Result<(), Error> {
        if resource.status.as_ref() == Some(status) {
            return Ok(());
        }
        let job = resource.name_any();
        // With the version, a slow controller cannot replace a newer status.
        let patch = json!({"metadata": {"resourceVersion": resource.resource_version()}, "status": status});
        match self.resources.patch_status(&job, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => {
                let reason = status.condition(READY).map(|ready| ready.reason.as_str());
                tracing::info!(job, status.phase, status.revision, reason, "a WeirJob has a new status");
                Ok(())
            }
            // The watch brings the change.
            Err(kube::Error::Api(refusal)) if refusal.is_conflict() || refusal.is_not_found() => Ok(()),
            Err(error) => Err(Box::new(error).into()),
        }
    }
}
