//! Orders in Flink's shapes. Those that take long answer at once with the id of a trigger, which the client
//! polls. The gateway keeps the outcome for a while; the order itself does not depend on the gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use weir_proto::v1;

use super::{Answer, vertex_id};
use crate::error::{ApiError, Result};
use crate::random_id;
use crate::route::{Accepted, Call, Json, Nothing};

/// As in Flink.
const OUTCOME_KEPT: Duration = Duration::from_secs(300);
const TRIGGERS_MAX: usize = 1000;

/// The orders that have begun, by job and trigger, with their outcomes.
#[derive(Default)]
pub(crate) struct Triggers(Mutex<BTreeMap<(String, String), Outcome>>);

/// `None` while the order is under way.
type Outcome = Option<Result<Value>>;

/// A name may stand for a later job by the time of a poll.
fn job_as_named(call: &Call) -> String {
    call.segment("jobid").to_owned()
}

/// Begins an order, unless one with this trigger has begun.
fn begin(
    call: &Call,
    trigger: Option<String>,
    order: impl Future<Output = Result<Value>> + Send + 'static,
) -> Result<Accepted<Value>> {
    let trigger = trigger.map_or_else(random_id, Ok)?;
    if trigger.len() != 32 || !trigger.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(ApiError::bad_request("'triggerId' must have 32 hexadecimal digits"));
    }
    let (name, gateway) = ((job_as_named(call), trigger.clone()), Arc::clone(call.gateway()));
    let mut triggers = call.gateway().triggers.0.lock();
    if !triggers.contains_key(&name) {
        if triggers.len() >= TRIGGERS_MAX {
            return Err(ApiError::too_many(format!(
                "{TRIGGERS_MAX} orders were given in five minutes: wait"
            )));
        }
        triggers.insert(name.clone(), None);
        tokio::spawn(async move {
            let outcome = order.await;
            gateway.triggers.0.lock().insert(name.clone(), Some(outcome));
            gateway.config.clock.sleep(OUTCOME_KEPT).await;
            gateway.triggers.0.lock().remove(&name);
        });
    }
    Ok(Json(json!({"request-id": trigger})))
}

pub(super) async fn poll(call: Call, _: Nothing) -> Answer {
    let name = (job_as_named(&call), call.segment("trigger").to_owned());
    let known = call.gateway().triggers.0.lock().get(&name).cloned();
    let unknown = "there is no such trigger: it is older than five minutes, or was sent to another gateway";
    Ok(Json(match known.ok_or_else(|| ApiError::not_found(unknown))? {
        None => json!({"status": {"id": "IN_PROGRESS"}}),
        Some(Ok(operation)) => json!({"status": {"id": "COMPLETED"}, "operation": operation}),
        Some(Err(error)) => {
            let is_checkpoint = call.request.uri.path().contains("/checkpoints/");
            let cause = super::throwable::cause(&error.message());
            let operation = json!({if is_checkpoint { "failureCause" } else { "failure-cause" }: cause});
            json!({"status": {"id": "COMPLETED"}, "operation": operation})
        }
    }))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Termination {
    /// Only `cancel`.
    mode: Option<String>,
}

pub(super) async fn cancel(call: Call, termination: Termination) -> Result<Accepted<Nothing>> {
    if termination.mode.is_some_and(|mode| !mode.eq_ignore_ascii_case("cancel")) {
        return Err(ApiError::bad_request("'mode' must be cancel: POST /jobs/ID/stop stops a job"));
    }
    call.cluster.cancel(call.job_id()).await.map(|()| Json(Nothing {}))
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Checkpoint {
    trigger_id: Option<String>,
}

pub(super) async fn checkpoint(call: Call, checkpoint: Checkpoint) -> Result<Accepted<Value>> {
    let (cluster, job_id) = (call.cluster.clone(), call.job_id().to_owned());
    call.job().await?;
    begin(&call, checkpoint.trigger_id, async move {
        Ok(json!({"checkpointId": cluster.checkpoint(&job_id, None).await?.checkpoint_id}))
    })
}

/// The directory of a savepoint. It is checked before the order begins, as in Flink.
async fn directory(call: &Call, given: Option<String>) -> Result<String> {
    let key = weir_client::jobs::SAVEPOINT_DIR;
    let own = call.job().await?.config.remove(key);
    let directory = given.into_iter().chain(own).find(|directory| !directory.is_empty());
    directory.ok_or_else(|| ApiError::bad_request(format!("no directory: name one, or set {key} in the job")))
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Savepoint {
    target_directory: Option<String>,
    /// Whether the job is cancelled afterwards.
    cancel_job: Option<bool>,
    #[serde(rename = "triggerId")]
    trigger_id: Option<String>,
}

pub(super) async fn savepoint(call: Call, savepoint: Savepoint) -> Result<Accepted<Value>> {
    let (cluster, job_id) = (call.cluster.clone(), call.job_id().to_owned());
    let directory = directory(&call, savepoint.target_directory).await?;
    begin(&call, savepoint.trigger_id, async move {
        let path = cluster.checkpoint(&job_id, Some(directory)).await?.path;
        if savepoint.cancel_job == Some(true) {
            let told = |error: ApiError| {
                ApiError::conflict(format!("the savepoint is at {path}, but {}", error.message()))
            };
            cluster.cancel(&job_id).await.map_err(told)?;
        }
        Ok(json!({"location": path}))
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Stop {
    target_directory: Option<String>,
    drain: Option<bool>,
    trigger_id: Option<String>,
}

pub(super) async fn stop(call: Call, stop: Stop) -> Result<Accepted<Value>> {
    let (mut jobs, job_id, drain) =
        (call.cluster.jobs()?, call.job_id().to_owned(), stop.drain == Some(true));
    let savepoint_directory = directory(&call, stop.target_directory).await?;
    let request = v1::StopJobRequest { job_id, drain, savepoint: true, savepoint_directory };
    begin(&call, stop.trigger_id, async move {
        Ok(json!({"location": jobs.stop_job(request).await?.into_inner().savepoint_path}))
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Disposal {
    savepoint_path: String,
}

pub(super) async fn dispose(call: Call, disposal: Disposal) -> Answer {
    let mut jobs = call.cluster.jobs()?;
    let request = v1::DisposeSavepointRequest { path: disposal.savepoint_path, ..Default::default() };
    // Flink answers this one with 200.
    Ok(Json(
        begin(&call, None, async move { Ok(jobs.dispose_savepoint(request).await.map(|_| json!({}))?) })?.0,
    ))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Requirement {
    parallelism: Bounds,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Bounds {
    upper_bound: u32,
}

/// Weir rescales all operators that set no parallelism of their own, so all changes must name the same
/// number.
pub(super) async fn rescale(call: Call, wanted: BTreeMap<String, Requirement>) -> Result<Json<Nothing>> {
    let (job, mut changed) = (call.job().await?, BTreeSet::new());
    for (id, Requirement { parallelism }) in &wanted {
        let vertex = job.vertices.iter().find(|vertex| vertex_id(vertex.vertex_id) == *id);
        let vertex = vertex.ok_or_else(|| ApiError::bad_request(format!("the job has no vertex '{id}'")))?;
        changed.extend(Some(parallelism.upper_bound).filter(|count| *count != vertex.parallelism));
    }
    if changed.len() > 1 {
        return Err(ApiError::bad_request(
            "Weir rescales a job as a whole: give all vertices that change one upperBound",
        ));
    }
    if let Some(parallelism) = changed.pop_first() {
        call.cluster.rescale(call.job_id(), parallelism).await?;
    }
    Ok(Json(Nothing {}))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Rescaling {
    parallelism: u32,
}

pub(super) async fn rescaling(call: Call, Rescaling { parallelism }: Rescaling) -> Answer {
    let (cluster, job_id) = (call.cluster.clone(), call.job_id().to_owned());
    call.job().await?;
    let order = async move { cluster.rescale(&job_id, parallelism).await.map(|_| json!({})) };
    let mut answer = begin(&call, None, order)?.0;
    // flink-rest-client reads it under this name.
    answer["triggerid"] = answer["request-id"].clone();
    Ok(Json(answer))
}

/// Why a jar or a Java graph is refused.
pub(crate) const NO_JAVA: &str = "Weir runs no Java: submit SQL with `weir sql`, JDBC or Flink's \
    SQL client, or a job file with `weir run`";

pub(super) async fn refuse_jar(_: Call, _: Nothing) -> Answer {
    Err(ApiError::bad_request(NO_JAVA))
}
