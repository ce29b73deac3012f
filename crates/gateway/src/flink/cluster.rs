//! The cluster and its workers, in Flink's shapes.

use serde_json::{Value, json};
use weir_client::jobs::is_terminal;
use weir_proto::v1::{self, JobState};

use super::{Answer, FLINK_VERSION};
use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing};

const JVM_METRICS: &str = "\
    heapUsed heapCommitted heapMax nonHeapUsed nonHeapCommitted nonHeapMax directCount directUsed \
    directMax mappedCount mappedUsed mappedMax nettyShuffleMemorySegmentsAvailable \
    nettyShuffleMemorySegmentsUsed nettyShuffleMemorySegmentsTotal nettyShuffleMemoryAvailable \
    nettyShuffleMemoryUsed nettyShuffleMemoryTotal";

fn revision() -> String {
    format!("weir-{}", weir_proto::VERSION)
}

pub(super) async fn config(_: Call, _: Nothing) -> Answer {
    Ok(Json(json!({
        "refresh-interval": 3000,
        "timezone-name": "Coordinated Universal Time",
        "timezone-offset": 0,
        "flink-version": FLINK_VERSION,
        "flink-revision": revision(),
        "features": {"web-submit": false, "web-cancel": true, "web-rescale": true, "web-history": false},
    })))
}

pub(super) async fn overview(call: Call, _: Nothing) -> Answer {
    let (jobs, cluster) = tokio::try_join!(call.cluster.summaries(), call.cluster.workers())?;
    let count = |state: JobState| jobs.iter().filter(|job| job.state() == state).count();
    Ok(Json(json!({
        "taskmanagers": cluster.workers.len(),
        "slots-total": cluster.slots_total,
        "slots-available": cluster.slots_available,
        "jobs-running": jobs.iter().filter(|job| !is_terminal(job.state())).count(),
        "jobs-finished": count(JobState::Finished),
        "jobs-cancelled": count(JobState::Canceled),
        "jobs-failed": count(JobState::Failed),
        "flink-version": FLINK_VERSION,
        "flink-commit": revision(),
    })))
}

fn resource(bytes: u64) -> Value {
    json!({
        "cpuCores": 0.0, "taskHeapMemory": 0, "taskOffHeapMemory": 0, "managedMemory": bytes >> 20,
        "networkMemory": 0, "extendedResources": {},
    })
}

fn described(of: &v1::WorkerDetails, now: i64) -> Value {
    let free_bytes = of.memory_max_bytes.saturating_sub(of.memory_used_bytes);
    json!({
        "id": of.worker,
        "path": of.data_address,
        "dataPort": of.data_address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(-1),
        "jmxPort": -1,
        // Despite its name, Flink's is a time.
        "timeSinceLastHeartbeat": now.saturating_sub_unsigned(of.heartbeat_age_ms),
        "slotsNumber": of.slots_total,
        "freeSlots": of.slots_available,
        "assignedTasks": 0,
        "totalResource": resource(of.memory_max_bytes),
        "freeResource": resource(free_bytes),
        "hardware": {
            "cpuCores": 0, "physicalMemory": 0, "freeMemory": 0, "managedMemory": of.memory_max_bytes,
        },
        "memoryConfiguration": {
            "frameworkHeap": 0, "taskHeap": 0, "frameworkOffHeap": 0, "taskOffHeap": 0,
            "networkMemory": 0,
            "managedMemory": of.memory_max_bytes, "jvmMetaspace": 0, "jvmOverhead": 0,
            "totalFlinkMemory": 0,
            "totalProcessMemory": 0,
        },
    })
}

pub(super) async fn workers(call: Call, _: Nothing) -> Answer {
    let (workers, now) = (call.cluster.workers().await?.workers, call.gateway().now_unix_ms());
    Ok(Json(json!({"taskmanagers": Value::from_iter(workers.iter().map(|of| described(of, now)))})))
}

/// The worker that the path names.
pub(super) async fn worker_of(call: &Call) -> Result<v1::WorkerDetails> {
    let found =
        call.cluster.workers().await?.workers.into_iter().find(|of| of.worker == call.segment("worker"));
    found.ok_or_else(|| ApiError::not_found("there is no such worker; /taskmanagers lists them"))
}

pub(super) async fn worker(call: Call, _: Nothing) -> Answer {
    let (worker, mut slots, mut task_count) = (worker_of(&call).await?, Vec::new(), 0);
    for job_id in &worker.job_ids {
        let here =
            |of: &v1::VertexDetails| of.subtasks.iter().filter(|of| of.worker == worker.worker).count();
        let counts = Vec::from_iter(call.cluster.job(job_id).await?.vertices.iter().map(here));
        task_count += counts.iter().sum::<usize>();
        // A slot has at most one subtask of each vertex.
        for slot in 0..counts.iter().copied().max().unwrap_or(0) {
            let tasks = counts.iter().filter(|count| **count > slot).count();
            slots.push(json!({"jobId": job_id, "resource": resource(0), "assignedTasks": tasks}));
        }
    }
    let mut answer = described(&worker, call.gateway().now_unix_ms());
    (answer["allocatedSlots"], answer["assignedTasks"]) = (json!(slots), json!(task_count));
    answer["metrics"] = JVM_METRICS.split_whitespace().map(|name| (name, 0)).collect();
    answer["metrics"]["garbageCollectors"] = json!([]);
    Ok(Json(answer))
}

/// As in a Flink that logs to its console.
pub(super) async fn logs(call: Call, _: Nothing) -> Answer {
    if !call.segment("worker").is_empty() {
        worker_of(&call).await?;
    }
    Ok(Json(json!({"logs": []})))
}

pub(super) async fn jars(_: Call, _: Nothing) -> Answer {
    Ok(Json(json!({"address": "", "files": []})))
}

pub(super) async fn datasets(_: Call, _: Nothing) -> Answer {
    Ok(Json(json!({"dataSets": []})))
}

pub(super) async fn defaults(_: Call, _: Nothing) -> Answer {
    let keys = weir_graph::config::KEYS.iter().filter(|key| !key.default.is_empty());
    Ok(Json(keys.map(|key| json!({"key": key.name, "value": key.default})).collect()))
}
