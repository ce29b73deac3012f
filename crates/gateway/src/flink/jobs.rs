//! Jobs in Flink's shapes.

use serde_json::{Map, Value, json};
use weir_client::jobs::{is_terminal, state_name};
use weir_proto::v1::{self, JobState};

use super::{Answer, vertex_id};
use crate::route::{Call, Json, Nothing};

const JOB_STATES: &str = "INITIALIZING CREATED RUNNING FAILING FAILED CANCELLING CANCELED FINISHED \
                          RESTARTING SUSPENDED RECONCILING";
const TASK_STATES: &str = "CREATED SCHEDULED DEPLOYING INITIALIZING RUNNING FINISHED CANCELING CANCELED \
                           FAILED RECONCILING";

pub(super) fn summary(job: &v1::JobDetails) -> v1::JobSummary {
    job.summary.clone().unwrap_or_default()
}

/// Its start, its end or -1, and its duration.
pub(super) fn times(job: &v1::JobSummary, now: i64) -> [i64; 3] {
    let (start, end) = (job.submitted_at_unix_ms, Some(job.ended_at_unix_ms).filter(|end| *end > 0));
    [start, end.unwrap_or(-1), end.unwrap_or(now) - start]
}

pub(super) async fn ids(call: Call, _: Nothing) -> Answer {
    let job = |of: &v1::JobSummary| json!({"id": of.job_id, "status": state_name(of.state())});
    Ok(Json(json!({"jobs": Value::from_iter(call.cluster.summaries().await?.iter().map(job))})))
}

pub(super) async fn overview(call: Call, _: Nothing) -> Answer {
    let job = |of: &v1::JobSummary| {
        let [start, end, duration] = times(of, call.gateway().now_unix_ms());
        let mut tasks: Value = TASK_STATES.split(' ').map(|state| (state.to_lowercase(), 0)).collect();
        // A summary counts only the running tasks.
        let others = match of.state() {
            JobState::Finished | JobState::Running => "finished",
            JobState::Canceled | JobState::Cancelling => "canceled",
            JobState::Failed | JobState::Failing => "failed",
            _ => "created",
        };
        tasks[others] = json!(of.task_count.saturating_sub(of.running_task_count));
        (tasks["running"], tasks["total"]) = (json!(of.running_task_count), json!(of.task_count));
        json!({
            "jid": of.job_id, "name": of.name, "jobType": "STREAMING", "schedulerType": "Default",
            "start-time": start, "end-time": end, "duration": duration, "state": state_name(of.state()),
            "last-modification": start.max(end), "tasks": tasks, "pending-operators": 0,
        })
    };
    Ok(Json(json!({"jobs": Value::from_iter(call.cluster.summaries().await?.iter().map(job))})))
}

pub(super) fn counts<'a>(states: impl Iterator<Item = &'a str> + Clone) -> Value {
    TASK_STATES
        .split(' ')
        .map(|wanted| (wanted, states.clone().filter(|state| *state == wanted).count()))
        .collect()
}

pub(super) fn task_state(subtask: &v1::SubtaskDetails) -> &'static str {
    subtask.state().as_str_name().trim_start_matches("TASK_STATE_")
}

fn task_states(vertex: &v1::VertexDetails) -> impl Iterator<Item = &'static str> + Clone {
    vertex.subtasks.iter().map(task_state)
}

fn vertex_state(vertex: &v1::VertexDetails) -> &'static str {
    common_state(task_states(vertex))
}

pub(super) fn common_state(mut states: impl Iterator<Item = &'static str> + Clone) -> &'static str {
    let has = |wanted: &&str| states.clone().any(|state| state == *wanted);
    let first = ["FAILED", "CANCELING", "CANCELED", "INITIALIZING", "RUNNING"].into_iter().find(has);
    first.unwrap_or(if states.all(|state| state == "FINISHED") { "FINISHED" } else { "CREATED" })
}

pub(super) fn key_groups(job: &v1::JobDetails) -> i32 {
    job.config.get("pipeline.max-parallelism").and_then(|count| count.parse().ok()).unwrap_or(-1)
}

type Counter = fn(&v1::TaskMetrics) -> u64;

/// The counters of a task, by Flink's names.
pub(super) const COUNTERS: [(&str, Counter); 7] = [
    ("read-bytes", |task| task.operators.first().map_or(0, |of| of.bytes_in)),
    ("read-records", |task| task.operators.first().map_or(0, |of| of.records_in)),
    ("write-bytes", |task| task.operators.last().map_or(0, |of| of.bytes_out)),
    ("write-records", |task| task.operators.last().map_or(0, |of| of.records_out)),
    ("accumulated-backpressured-time", |task| task.back_pressured_ms),
    ("accumulated-idle-time", |task| task.idle_ms),
    ("accumulated-busy-time", |task| task.busy_ms),
];

/// Their sums over some tasks.
pub(super) fn traffic<'a>(tasks: impl IntoIterator<Item = &'a v1::SubtaskDetails> + Clone) -> Value {
    // An autoscaler must not take the zeros of a task that has not reported for its load.
    let is_complete =
        tasks.clone().into_iter().all(|task| task.rates.is_some() || task.state() == v1::TaskState::Finished);
    let mut sums = json!({});
    for (name, counter) in COUNTERS {
        sums[name] = json!(tasks.clone().into_iter().flat_map(|of| &of.metrics).map(counter).sum::<u64>());
        if !name.ends_with("-time") {
            sums[format!("{name}-complete")] = json!(is_complete);
        }
    }
    sums["accumulated-busy-time"] = json!(sums["accumulated-busy-time"].as_f64());
    sums
}

/// The time of the newest event of a kind.
pub(super) fn last_event<'a>(job: &'a v1::JobDetails, kind: &str) -> Option<&'a v1::JobEvent> {
    job.timeline.as_ref()?.events.iter().rfind(|event| event.kind == kind)
}

pub(super) async fn details(call: Call, _: Nothing) -> Answer {
    let (job, now) = (call.job().await?, call.gateway().now_unix_ms());
    let of = summary(&job);
    let [start, end, duration] = times(&of, now);
    let mut timestamps: Value = JOB_STATES.split_whitespace().map(|state| (state, 0)).collect();
    (timestamps["INITIALIZING"], timestamps["CREATED"]) = (json!(start), json!(start));
    for (state, kind) in [("RUNNING", "running"), ("RESTARTING", "restarting")] {
        timestamps[state] = json!(last_event(&job, kind).map_or(0, |event| event.at_unix_ms));
    }
    if end > 0 {
        timestamps[state_name(of.state())] = json!(end);
    }
    let key_groups = key_groups(&job);
    let vertex = |vertex: &v1::VertexDetails| {
        json!({
            "id": vertex_id(vertex.vertex_id), "slotSharingGroupId": vertex_id(0), "name": vertex.name,
            "maxParallelism": key_groups, "parallelism": vertex.parallelism, "status": vertex_state(vertex),
            "start-time": start, "end-time": end, "duration": duration, "tasks": counts(task_states(vertex)),
            "metrics": traffic(&vertex.subtasks),
        })
    };
    Ok(Json(json!({
        "jid": of.job_id, "application-id": of.job_id, "name": of.name, "isStoppable": false,
        "state": state_name(of.state()), "job-type": "STREAMING", "schedulerType": "Default",
        "start-time": start, "end-time": end, "duration": duration, "maxParallelism": key_groups, "now": now,
        "timestamps": timestamps, "vertices": Value::from_iter(job.vertices.iter().map(vertex)),
        "status-counts": counts(job.vertices.iter().map(vertex_state)), "plan": plan_of(&job),
        "pending-operators": 0,
    })))
}

fn plan_of(job: &v1::JobDetails) -> Value {
    let node = |vertex: &v1::VertexDetails| {
        let edges = job.edges.iter().filter(|edge| edge.target_vertex_id == vertex.vertex_id).enumerate();
        let input = |(number, edge): (usize, &v1::EdgeDetails)| {
            let id = vertex_id(edge.source_vertex_id);
            json!({
                "num": number, "id": id, "ship_strategy": edge.partitioning, "exchange": "pipelined_bounded",
            })
        };
        let mut node = json!({
            "id": vertex_id(vertex.vertex_id), "parallelism": vertex.parallelism, "operator": "",
            "operator_strategy": "", "description": vertex.name, "optimizer_properties": {},
        });
        if let inputs @ [_, ..] = &edges.map(input).collect::<Vec<_>>()[..] {
            node["inputs"] = json!(inputs);
        }
        node
    };
    let (of, nodes) = (summary(job), Value::from_iter(job.vertices.iter().map(node)));
    json!({"jid": of.job_id, "name": of.name, "type": "STREAMING", "nodes": nodes})
}

pub(super) async fn plan(call: Call, _: Nothing) -> Answer {
    Ok(Json(json!({"plan": plan_of(&call.job().await?)})))
}

pub(super) async fn accumulators(call: Call, _: Nothing) -> Answer {
    call.job().await?;
    Ok(Json(json!({
        "job-accumulators": [], "user-task-accumulators": [], "serialized-user-task-accumulators": {},
    })))
}

pub(super) async fn status(call: Call, _: Nothing) -> Answer {
    Ok(Json(json!({"status": state_name(summary(&call.job().await?).state())})))
}

pub(super) async fn result(call: Call, _: Nothing) -> Answer {
    let job = call.job().await?;
    let of = summary(&job);
    if !is_terminal(of.state()) || of.state() == JobState::Suspended {
        return Ok(Json(json!({"status": {"id": "IN_PROGRESS"}})));
    }
    let status = if of.state() == JobState::Finished { "SUCCEEDED" } else { state_name(of.state()) };
    let mut result = json!({
        "id": of.job_id, "application-status": status, "accumulator-results": {},
        "net-runtime": times(&of, 0)[2],
    });
    if let Some(failure) = &job.failure {
        result["failure-cause"] = json!({"class": failure.code, "stack-trace": failure.chain.join(": ")});
    }
    Ok(Json(json!({"status": {"id": "COMPLETED"}, "job-execution-result": result})))
}

pub(super) async fn exceptions(call: Call, _: Nothing) -> Answer {
    let timeline = call.job().await?.timeline.unwrap_or_default();
    let entry = |of: &v1::Failure| {
        json!({
            "exceptionName": of.code, "stacktrace": of.chain.join("\nCaused by: "),
            "timestamp": of.failed_at_unix_ms,
            "failureLabels": {"domain": of.domain}, "taskName": of.vertex, "taskManagerId": of.worker,
            "concurrentExceptions": [],
        })
    };
    let entries = Value::from_iter(timeline.events.iter().rev().flat_map(|event| &event.failure).map(entry));
    Ok(Json(json!({"exceptionHistory": {"entries": entries, "truncated": timeline.forgotten_count > 0}})))
}

pub(super) async fn config(call: Call, _: Nothing) -> Answer {
    let job = call.job().await?;
    let (of, parallelism) =
        (summary(&job), job.config.get("parallelism.default").and_then(|of| of.parse().ok()));
    Ok(Json(json!({
        "jid": of.job_id,
        "name": of.name,
        "execution-config": {
            "restart-strategy": job.config.get("restart-strategy.type"),
            "job-parallelism": parallelism.unwrap_or(-1),
            "object-reuse-mode": false,
            "user-config": job.config,
        },
    })))
}

pub(super) async fn requirements(call: Call, _: Nothing) -> Answer {
    let vertex = |of: &v1::VertexDetails| {
        (vertex_id(of.vertex_id), json!({"parallelism": {"lowerBound": 1, "upperBound": of.parallelism}}))
    };
    Ok(Json(Map::from_iter(call.job().await?.vertices.iter().map(vertex)).into()))
}
