//! Flink's routes for metrics. Without `get` they list names. With it they give the values of one job, worker
//! or task, or aggregates over several.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use weir_client::jobs::is_terminal;
use weir_proto::v1;

use super::Answer;
use super::cluster::worker_of;
use super::metrics::{cluster_metrics, job_metrics, task_metrics};
use super::vertices::{Vertex, below_vertex};
use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing, Route, VIEW};

const AGGREGATES: [&str; 5] = ["min", "max", "avg", "sum", "skew"];

type Metric = (String, f64);

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    use Route as R;
    vec![
        R::new("GET /jobmanager/metrics", VIEW, "The metrics of the cluster.", of_cluster),
        R::new("GET /taskmanagers/metrics", VIEW, "Aggregates over workers.", of_workers),
        R::new("GET /taskmanagers/{worker}/metrics", VIEW, "The metrics of a worker.", of_worker),
        R::new("GET /jobs/metrics", VIEW, "Aggregates over the jobs that have not ended.", of_jobs),
        R::new("GET /jobs/{jobid}/metrics", VIEW, "The metrics of a job.", of_job),
        R::new(below_vertex!("/metrics"), VIEW, "The metrics of all subtasks.", of_vertex),
        R::new(below_vertex!("/watermarks"), VIEW, "The input watermark of each subtask.", watermarks),
        R::new(below_vertex!("/subtasks/metrics"), VIEW, "Aggregates over subtasks.", of_subtasks),
        R::new(below_vertex!("/subtasks/{index}/metrics"), VIEW, "The metrics of a subtask.", of_subtask),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct Wanted {
    /// Names of metrics, separated by commas. Without it, all names are listed.
    get: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
struct Aggregation {
    /// Names of metrics, separated by commas. Without it, all names are listed.
    get: Option<String>,
    /// Some of min, max, avg, sum and skew; by default all.
    agg: Option<String>,
    /// Over jobs: their ids or names; by default all.
    jobs: Option<String>,
    /// Over workers: their ids; by default all.
    taskmanagers: Option<String>,
    /// Over subtasks: their indexes, or ranges like 0-3; by default all.
    subtasks: Option<String>,
}

fn items(list: &Option<String>) -> BTreeSet<&str> {
    list.iter().flat_map(|list| list.split(',')).map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Clients read "no watermark" as a `long`, and its shortest decimal form is beyond that.
fn entry((id, value): Metric) -> Value {
    let text = if value.fract() == 0.0 { (value as i64).to_string() } else { value.to_string() };
    json!({"id": id, "value": text})
}

impl Wanted {
    fn answer(&self, all: impl IntoIterator<Item = Metric>) -> Answer {
        let (all, names) = (all.into_iter(), items(&self.get));
        Ok(Json(match self.get {
            None => all.map(|(id, _)| json!({"id": id})).collect(),
            Some(_) => all.filter(|(id, _)| names.contains(id.as_str())).map(entry).collect(),
        }))
    }
}

impl Aggregation {
    fn answer(&self, all: impl IntoIterator<Item = Metric>) -> Answer {
        let modes = self.agg.as_deref().map(str::to_lowercase);
        let (names, modes) = (items(&self.get), items(&modes));
        if let Some(wrong) = modes.iter().find(|mode| !AGGREGATES.contains(mode)) {
            return Err(ApiError::bad_request(format!(
                "'agg' takes {}, not '{wrong}'",
                AGGREGATES.join(", ")
            )));
        }
        let mut by_name: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        all.into_iter().for_each(|(id, value)| by_name.entry(id).or_default().push(value));
        if self.get.is_none() {
            return Ok(Json(by_name.keys().map(|id| json!({"id": id})).collect()));
        }
        let aggregated = |(id, values): (&String, &Vec<f64>)| {
            let all = AGGREGATES.into_iter().zip(aggregates(values));
            let mut entry: Value = all.filter(|(mode, _)| modes.is_empty() || modes.contains(mode)).collect();
            entry["id"] = json!(id);
            entry
        };
        Ok(Json(by_name.iter().filter(|(id, _)| names.contains(id.as_str())).map(aggregated).collect()))
    }
}

/// In the order of [`AGGREGATES`]. Skew is the mean absolute deviation, in per cent of the mean.
fn aggregates(values: &[f64]) -> [f64; 5] {
    let (all, count) = (|| values.iter().copied(), values.len() as f64);
    let sum: f64 = all().sum();
    let deviation: f64 = all().map(|value| (value - sum / count).abs()).sum();
    let skew = if sum == 0.0 { 0.0 } else { (100.0 * deviation / sum.abs()).min(100.0) };
    [all().fold(f64::INFINITY, f64::min), all().fold(f64::NEG_INFINITY, f64::max), sum / count, sum, skew]
}

async fn of_cluster(call: Call, wanted: Wanted) -> Answer {
    let (jobs, cluster) = tokio::try_join!(call.cluster.summaries(), call.cluster.workers())?;
    wanted.answer(cluster_metrics(&jobs, &cluster).into_iter().map(|(id, value)| (id.to_owned(), value)))
}

fn worker_metrics(worker: &v1::WorkerDetails) -> [Metric; 2] {
    [("Used", worker.memory_used_bytes), ("Total", worker.memory_max_bytes)]
        .map(|(name, bytes)| (format!("Status.Flink.Memory.Managed.{name}"), bytes as f64))
}

async fn of_worker(call: Call, wanted: Wanted) -> Answer {
    wanted.answer(worker_metrics(&worker_of(&call).await?))
}

async fn of_workers(call: Call, wanted: Aggregation) -> Answer {
    let (workers, ids) = (call.cluster.workers().await?.workers, items(&wanted.taskmanagers));
    let chosen = workers.iter().filter(|of| ids.is_empty() || ids.contains(of.worker.as_str()));
    wanted.answer(chosen.flat_map(worker_metrics))
}

async fn metrics_of_job(call: &Call, job_id: &str) -> Result<Vec<Metric>> {
    let all = job_metrics(&call.cluster.job(job_id).await?, call.gateway().now_unix_ms());
    Ok(all.into_iter().map(|(id, value)| (id.to_owned(), value as f64)).collect())
}

async fn of_job(call: Call, wanted: Wanted) -> Answer {
    wanted.answer(metrics_of_job(&call, call.job_id()).await?)
}

async fn of_jobs(call: Call, wanted: Aggregation) -> Answer {
    let (chosen, mut all) = (items(&wanted.jobs), Vec::new());
    if wanted.get.is_none() {
        // Clients ask here for the names of any job's metrics, also of one that has ended.
        let names = job_metrics(&v1::JobDetails::default(), 0);
        return wanted.answer(names.into_iter().map(|(id, _)| (id.to_owned(), 0.0)));
    }
    for job in call.cluster.summaries().await? {
        let is_named = chosen.contains(job.job_id.as_str()) || chosen.contains(job.name.as_str());
        if !is_terminal(job.state()) && (chosen.is_empty() || is_named) {
            all.extend(metrics_of_job(&call, &job.job_id).await?);
        }
    }
    wanted.answer(all)
}

fn subtask_metrics(subtask: &v1::SubtaskDetails) -> Vec<Metric> {
    let mut all = Vec::new();
    for (operator, metrics) in task_metrics(subtask) {
        let scope = operator.map(|uid| format!("{uid}.")).unwrap_or_default();
        all.extend(metrics.into_iter().map(|(name, value)| (format!("{scope}{name}"), value)));
    }
    all
}

/// Each name begins with the index of its subtask.
fn vertex_metrics(vertex: &v1::VertexDetails) -> impl Iterator<Item = Metric> {
    vertex.subtasks.iter().flat_map(|of| {
        subtask_metrics(of).into_iter().map(|(name, value)| (format!("{}.{name}", of.subtask_index), value))
    })
}

async fn of_vertex(call: Call, wanted: Wanted) -> Answer {
    wanted.answer(vertex_metrics(&Vertex::of(&call).await?.details))
}

/// As in Flink, a source has none.
async fn watermarks(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?.details;
    let has_input = vertex.roles.first().is_none_or(|role| role != "source");
    let is_wanted = |id: &str| has_input && matches!(id.split_once('.'), Some((_, "currentInputWatermark")));
    Ok(Json(vertex_metrics(&vertex).filter(|(id, _)| is_wanted(id)).map(entry).collect()))
}

async fn of_subtask(call: Call, wanted: Wanted) -> Answer {
    wanted.answer(subtask_metrics(Vertex::of(&call).await?.subtask(&call)?))
}

fn range(text: &str) -> Option<RangeInclusive<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

async fn of_subtasks(call: Call, wanted: Aggregation) -> Answer {
    let mut subtasks = Vertex::of(&call).await?.details.subtasks;
    let ranges: Option<Vec<_>> = items(&wanted.subtasks).into_iter().map(range).collect();
    let ranges = ranges.ok_or_else(|| ApiError::bad_request("'subtasks' takes indexes, like 0,2-4"))?;
    subtasks.retain(|of| ranges.is_empty() || ranges.iter().any(|range| range.contains(&of.subtask_index)));
    wanted.answer(subtasks.iter().flat_map(subtask_metrics))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aggregates_and_values_are_those_of_flink() {
        // Flink 2.3 gave these for two subtasks.
        let expected = [3.583_333, 3.65, 3.616_667, 7.233_333, 0.921_659];
        let found = aggregates(&[3.65, 43.0 / 12.0]);
        assert!(found.iter().zip(expected).all(|(own, flinks)| (own - flinks).abs() < 1e-6), "{found:?}");
        assert_eq!(aggregates(&[0.0, 0.0]), [0.0; 5]);
        assert_eq!(entry((String::new(), i64::MIN as f64))["value"], "-9223372036854775808");
    }
}
