//! Metrics by Flink's names, for its REST API and for Grafana boards that were made for Flink. They come from
//! what the leader knows, so one scrape has those of all workers.

use std::collections::BTreeMap;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use weir_client::jobs::is_terminal;
use weir_core::metric;
use weir_proto::v1::{self, CheckpointStatus, JobState};

use super::checkpoints::latest;
use super::jobs::{last_event, summary};
use super::vertex_id;
use crate::error::Result;
use crate::route::{Call, Nothing};

pub(super) fn job_metrics(job: &v1::JobDetails, now: i64) -> Vec<(&'static str, i64)> {
    let counts = job.checkpoints.clone().unwrap_or_default();
    let with = |status| latest(job).iter().filter(move |one| one.status() == status);
    let last = |value: fn(&v1::CheckpointDetails) -> u64| {
        with(CheckpointStatus::Completed).next().map_or(-1, |of| value(of) as i64)
    };
    let since = |state, kind| {
        last_event(job, kind)
            .filter(|_| summary(job).state() == state)
            .map_or(0, |event| now - event.at_unix_ms)
    };
    let (running, restarting) =
        (since(JobState::Running, "running"), since(JobState::Restarting, "restarting"));
    let (completed, failed) = (counts.completed_count as i64, counts.failed_count as i64);
    let in_progress = with(CheckpointStatus::InProgress).count() as i64;
    vec![
        ("uptime", running),
        ("runningTime", running),
        ("downtime", restarting),
        ("restartingTime", restarting),
        ("numRestarts", job.restart_count.into()),
        ("numberOfCompletedCheckpoints", completed),
        ("numberOfFailedCheckpoints", failed),
        ("numberOfInProgressCheckpoints", in_progress),
        ("totalNumberOfCheckpoints", completed + failed + in_progress),
        ("lastCompletedCheckpointId", last(|of| of.checkpoint_id)),
        ("lastCheckpointDuration", last(|of| of.duration_us / 1000)),
        ("lastCheckpointSize", last(|of| of.new_bytes)),
        ("lastCheckpointFullSize", last(|of| of.bytes)),
        ("lastCheckpointPersistedData", last(|of| of.in_flight_bytes)),
        (
            "lastCheckpointCompletedTimestamp",
            last(|of| of.triggered_at_unix_ms as u64 + of.duration_us / 1000),
        ),
    ]
}

/// The lines of each metric, which Prometheus wants together.
#[derive(Default)]
struct Page(BTreeMap<String, String>);

impl Page {
    fn add(&mut self, scope: &str, labels: &str, metrics: impl IntoIterator<Item = (&'static str, f64)>) {
        for (name, value) in metrics {
            let name = format!("flink_{scope}_{name}");
            let line = format!("{name}{{{labels}}} {value}\n");
            *self.0.entry(name).or_insert_with_key(|name| format!("# TYPE {name} gauge\n")) += &line;
        }
    }

    fn add_job(&mut self, job: &v1::JobDetails, workers: &[v1::WorkerDetails], now: i64) {
        let of = summary(job);
        let labels = label("job_id", &of.job_id) + &label("job_name", &of.name);
        self.add(
            "jobmanager_job",
            &labels,
            job_metrics(job, now).into_iter().map(|(name, value)| (name, value as f64)),
        );
        for (vertex, subtask) in
            job.vertices.iter().flat_map(|vertex| vertex.subtasks.iter().map(move |of| (vertex, of)))
        {
            let worker = workers.iter().find(|worker| worker.worker == subtask.worker);
            let host = worker.and_then(|of| of.data_address.rsplit_once(':')).map_or("", |(host, _)| host);
            let more = [
                label("task_id", &vertex_id(vertex.vertex_id)),
                label("task_name", &vertex.name),
                label("subtask_index", &subtask.subtask_index.to_string()),
                label("task_attempt_num", &job.restart_count.to_string()),
                label("tm_id", &subtask.worker),
                label("host", host),
            ];
            let labels = labels.clone() + &more.concat();
            for (operator, metrics) in task_metrics(subtask) {
                match operator.map(|uid| labels.clone() + &label("operator_name", uid)) {
                    None => self.add("taskmanager_job_task", &labels, metrics),
                    Some(labels) => self.add("taskmanager_job_task_operator", &labels, metrics),
                }
            }
        }
    }
}

type Metrics = Vec<(&'static str, f64)>;

/// The metrics of a task, and then those of each of its operators with their uid.
pub(super) fn task_metrics(subtask: &v1::SubtaskDetails) -> Vec<(Option<&str>, Metrics)> {
    let (Some(metrics), rates) = (&subtask.metrics, subtask.rates.clone().unwrap_or_default()) else {
        return Vec::new();
    };
    let rate = |rates: &[f64], at: usize| rates.get(at).copied().unwrap_or_default();
    let watermark = |us: i64| if us == i64::MIN { us as f64 } else { us.div_euclid(1000) as f64 };
    let input = |at: usize, of: &v1::OperatorMetrics| {
        [
            ("numRecordsIn", of.records_in as f64),
            ("numRecordsInPerSecond", rate(&rates.records_in_per_s, at)),
            ("numBytesIn", of.bytes_in as f64),
            ("currentInputWatermark", watermark(of.watermark_in_unix_us)),
        ]
    };
    let output = |at: usize, of: &v1::OperatorMetrics| {
        let per_second = ("numRecordsOutPerSecond", rate(&rates.records_out_per_s, at));
        [("numRecordsOut", of.records_out as f64), per_second, ("numBytesOut", of.bytes_out as f64)]
    };
    let times = [
        ("busyTimeMsPerSecond", 1e3 * rates.busy),
        ("backPressuredTimeMsPerSecond", 1e3 * rates.back_pressured),
        ("idleTimeMsPerSecond", 1e3 * (1.0 - rates.busy - rates.back_pressured).max(0.0)),
        ("isBackPressured", f64::from(u8::from(rates.back_pressured > 0.5))),
        ("accumulateBusyTimeMs", metrics.busy_ms as f64),
        ("accumulateIdleTimeMs", metrics.idle_ms as f64),
        ("accumulateBackPressuredTimeMs", metrics.back_pressured_ms as f64),
    ];
    let operators = || metrics.operators.iter().enumerate();
    let first = operators().next().into_iter().flat_map(|(at, of)| input(at, of));
    let last = operators().next_back().into_iter().flat_map(|(at, of)| output(at, of));
    let mut scopes = vec![(None, times.into_iter().chain(first).chain(last).collect())];
    for (at, of) in operators() {
        let lags =
            of.gauges.iter().filter(|gauge| gauge.name == metric::RECORDS_LAG).map(|gauge| gauge.value);
        let own = [
            ("currentOutputWatermark", watermark(of.watermark_out_unix_us)),
            ("numLateRecordsDropped", of.late_records as f64),
        ];
        let pending = lags.reduce(|sum, lag| sum + lag).map(|sum| ("pendingRecords", sum));
        let all = input(at, of).into_iter().chain(output(at, of)).chain(own).chain(pending);
        scopes.push((Some(of.operator.as_str()), all.collect()));
    }
    scopes
}

pub(super) fn cluster_metrics(jobs: &[v1::JobSummary], cluster: &v1::ClusterDetails) -> Metrics {
    vec![
        ("numRunningJobs", jobs.iter().filter(|job| !is_terminal(job.state())).count() as f64),
        ("numRegisteredTaskManagers", cluster.workers.len() as f64),
        ("taskSlotsTotal", cluster.slots_total.into()),
        ("taskSlotsAvailable", cluster.slots_available.into()),
    ]
}

/// As in Flink, a value keeps only letters, digits and colons. So it needs no escapes.
fn label(name: &str, value: &str) -> String {
    let value: String = value
        .chars()
        .map(|mark| if mark.is_ascii_alphanumeric() || mark == ':' { mark } else { '_' })
        .collect();
    format!("{name}=\"{value}\",")
}

pub(super) async fn prometheus(call: Call, _: Nothing) -> Result<Response> {
    let (mut jobs, cluster) = tokio::try_join!(call.cluster.summaries(), call.cluster.workers())?;
    jobs.retain(|job| !is_terminal(job.state()));
    let mut page = Page::default();
    page.add("jobmanager", "", cluster_metrics(&jobs, &cluster));
    for job in jobs {
        page.add_job(&call.cluster.job(&job.job_id).await?, &cluster.workers, call.gateway().now_unix_ms());
    }
    let text: String = page.0.into_values().collect();
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response())
}
