//! Vertices and their subtasks in Flink's shapes. Weir keeps only the present attempt, and its times only for
//! the job as a whole.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use weir_proto::v1::{self, JobState, SubtaskDetails};

use super::jobs::{
    COUNTERS, common_state, counts, key_groups, last_event, summary, task_state, times, traffic,
};
use super::{Answer, vertex_id};
use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing, Route, VIEW};

/// The states whose durations Flink gives.
const STAGES: [&str; 5] = ["CREATED", "SCHEDULED", "DEPLOYING", "INITIALIZING", "RUNNING"];

macro_rules! below_vertex {
    ($rest:literal) => {
        concat!("GET /jobs/{jobid}/vertices/{vertex}", $rest)
    };
}
pub(super) use below_vertex;

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    use Route as R;
    let none = "None: Weir has no accumulators.";
    vec![
        R::new(below_vertex!(""), VIEW, "A vertex with its subtasks.", details),
        R::new(below_vertex!("/backpressure"), VIEW, "How much its subtasks wait.", backpressure),
        R::new(below_vertex!("/subtasktimes"), VIEW, "When they began and ended.", subtask_times),
        R::new(below_vertex!("/taskmanagers"), VIEW, "Their sums by worker.", by_worker),
        R::new(below_vertex!("/subtasks/{index}"), VIEW, "One subtask.", subtask),
        R::new(below_vertex!("/subtasks/{index}/attempts/{attempt}"), VIEW, "Its present attempt.", subtask),
        R::new(below_vertex!("/accumulators"), VIEW, none, accumulators),
        R::new(below_vertex!("/subtasks/accumulators"), VIEW, none, subtask_accumulators),
        R::new(below_vertex!("/subtasks/{index}/attempts/{attempt}/accumulators"), VIEW, none, accumulators),
    ]
}

/// The vertex that the path of a request names.
pub(super) struct Vertex {
    pub(super) details: v1::VertexDetails,
    job: v1::JobDetails,
    workers: Vec<v1::WorkerDetails>,
    now: i64,
}

impl Vertex {
    pub(super) async fn of(call: &Call) -> Result<Vertex> {
        let (mut job, cluster) = tokio::try_join!(call.job(), call.cluster.workers())?;
        let found = job.vertices.drain(..).find(|of| vertex_id(of.vertex_id) == call.segment("vertex"));
        let details =
            found.ok_or_else(|| ApiError::not_found("there is no such vertex; /jobs/ID lists them"))?;
        Ok(Vertex { details, job, workers: cluster.workers, now: call.gateway().now_unix_ms() })
    }

    /// The subtask that the path names.
    pub(super) fn subtask(&self, call: &Call) -> Result<&SubtaskDetails> {
        let (asked, attempt) = (call.segment("attempt"), self.job.restart_count);
        if !asked.is_empty() && asked.parse() != Ok(attempt) {
            return Err(ApiError::not_found(format!("only the present attempt is kept, which is {attempt}")));
        }
        let found =
            self.details.subtasks.iter().find(|of| call.segment("index").parse() == Ok(of.subtask_index));
        let count = self.details.parallelism;
        found.ok_or_else(|| ApiError::not_found(format!("the vertex has {count} subtasks, counted from 0")))
    }

    fn id(&self) -> String {
        vertex_id(self.details.vertex_id)
    }

    /// An answer with a list under this name.
    fn with(&self, name: &str, items: impl Iterator<Item = Value>) -> Value {
        json!({"id": self.id(), "name": self.details.name, "now": self.now, name: Value::from_iter(items)})
    }

    fn endpoint(&self, worker: &str) -> &str {
        self.workers.iter().find(|of| of.worker == worker).map_or("(unassigned)", |of| &of.data_address)
    }

    /// The start of the attempt, its end and its duration; -1 for what has not happened.
    fn times(&self) -> [i64; 3] {
        let [_, end, _] = times(&summary(&self.job), self.now);
        let start = last_event(&self.job, "running").map(|event| event.at_unix_ms);
        start.map_or([-1, end, -1], |start| [start, end, (if end < 0 { self.now } else { end }) - start])
    }

    fn durations(&self) -> [(&'static str, u64); 5] {
        STAGES.map(|stage| (stage, if stage == "RUNNING" { self.times()[2].max(0) as u64 } else { 0 }))
    }

    fn described(&self, subtask: &SubtaskDetails) -> Value {
        let [start, end, duration] = self.times();
        json!({
            "subtask": subtask.subtask_index, "status": task_state(subtask),
            "attempt": self.job.restart_count, "endpoint": self.endpoint(&subtask.worker),
            "start-time": start, "start_time": start, "end-time": end, "duration": duration,
            "metrics": traffic([subtask]), "taskmanager-id": subtask.worker,
            "status-duration": Value::from_iter(self.durations()),
        })
    }

    fn aggregated(&self, subtasks: &[&SubtaskDetails]) -> Value {
        let counters = COUNTERS.map(|(name, counter)| {
            (name, spread(subtasks.iter().map(|of| of.metrics.as_ref().map_or(0, counter)).collect()))
        });
        let durations = self.durations().map(|(stage, ms)| (stage, spread(vec![ms; subtasks.len()])));
        json!({"metrics": Value::from_iter(counters), "status-duration": Value::from_iter(durations)})
    }
}

fn spread(mut values: Vec<u64>) -> Value {
    values.sort_unstable();
    let (sum, count) = (values.iter().sum::<u64>(), values.len().max(1));
    let at = |index: usize| values.get(index).copied().unwrap_or(0);
    json!({
        "min": at(0), "max": at(count - 1), "sum": sum, "avg": sum / count as u64,
        "median": at((count - 1) / 2).midpoint(at(count / 2)),
        "p25": at(count / 4), "p75": at(count * 3 / 4), "p95": at(count * 95 / 100),
    })
}

async fn details(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?;
    let subtasks = Vec::from_iter(&vertex.details.subtasks);
    let mut answer = vertex.with("subtasks", subtasks.iter().map(|of| vertex.described(of)));
    answer["parallelism"] = json!(vertex.details.parallelism);
    answer["maxParallelism"] = json!(key_groups(&vertex.job));
    answer["aggregated"] = vertex.aggregated(&subtasks);
    Ok(Json(answer))
}

async fn subtask(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?;
    Ok(Json(vertex.described(vertex.subtask(&call)?)))
}

/// With Flink's thresholds.
fn level(ratio: f64) -> &'static str {
    match ratio {
        ..=0.1 => "ok",
        ..=0.5 => "low",
        _ => "high",
    }
}

async fn backpressure(call: Call, _: Nothing) -> Answer {
    let Vertex { details, job, now, .. } = Vertex::of(&call).await?;
    let rates = || details.subtasks.iter().filter_map(|of| Some((of.subtask_index, of.rates.as_ref()?)));
    let worst = rates().map(|(_, of)| of.back_pressured).reduce(f64::max);
    let Some(worst) = worst.filter(|_| summary(&job).state() == JobState::Running) else {
        // Flink's word for a vertex without figures.
        return Ok(Json(json!({"status": "deprecated"})));
    };
    let subtasks = rates().map(|(index, of)| {
        json!({
            "subtask": index, "ratio": of.back_pressured, "busyRatio": of.busy,
            "idleRatio": (1.0 - of.busy - of.back_pressured).max(0.0),
            "backpressureLevel": level(of.back_pressured), "backpressure-level": level(of.back_pressured),
        })
    });
    Ok(Json(json!({
        "status": "ok", "backpressureLevel": level(worst), "backpressure-level": level(worst),
        "end-timestamp": now, "subtasks": Value::from_iter(subtasks),
    })))
}

async fn subtask_times(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?;
    let [start, end, duration] = vertex.times();
    let subtasks = vertex.details.subtasks.iter().map(|of| {
        let mut timestamps = counts(std::iter::empty());
        timestamps[task_state(of)] = json!(end.max(0));
        STAGES.into_iter().for_each(|stage| timestamps[stage] = json!(start.max(0)));
        json!({
            "subtask": of.subtask_index, "endpoint": vertex.endpoint(&of.worker), "duration": duration,
            "timestamps": timestamps,
        })
    });
    Ok(Json(vertex.with("subtasks", subtasks)))
}

async fn by_worker(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?;
    let [start, end, duration] = vertex.times();
    let mut groups: BTreeMap<&str, Vec<&SubtaskDetails>> = BTreeMap::new();
    vertex.details.subtasks.iter().for_each(|of| groups.entry(&of.worker).or_default().push(of));
    let workers = groups.iter().map(|(worker, subtasks)| {
        let states = subtasks.iter().copied().map(task_state);
        json!({
            "taskmanager-id": worker, "endpoint": vertex.endpoint(worker),
            "status": common_state(states.clone()), "status-counts": counts(states),
            "start-time": start, "end-time": end, "duration": duration,
            "metrics": traffic(subtasks.iter().copied()),
            "aggregated": vertex.aggregated(subtasks),
        })
    });
    Ok(Json(vertex.with("taskmanagers", workers)))
}

async fn accumulators(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?;
    let mut answer = json!({"id": vertex.id(), "user-accumulators": []});
    if !call.segment("index").is_empty() {
        answer["subtask"] = json!(vertex.subtask(&call)?.subtask_index);
        answer["attempt"] = json!(vertex.job.restart_count);
    }
    Ok(Json(answer))
}

/// Clients ask here for the indexes of the subtasks.
async fn subtask_accumulators(call: Call, _: Nothing) -> Answer {
    let vertex = Vertex::of(&call).await?;
    let subtasks = Value::from_iter(vertex.details.subtasks.iter().map(|of| {
        json!({
            "subtask": of.subtask_index, "attempt": vertex.job.restart_count,
            "endpoint": vertex.endpoint(&of.worker), "user-accumulators": [],
        })
    }));
    Ok(Json(json!({"id": vertex.id(), "parallelism": vertex.details.parallelism, "subtasks": subtasks})))
}
