//! The HTTP server of a process: `/metrics` for Prometheus, `/healthz`, which says that it lives, and
//! `/readyz`, which says whether a coordinator counts on it. The binary installs the recorder once per
//! process; coordinator and worker may share it.

use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use metrics::Label;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use metrics_util::MetricKindMask;
use weir_core::{JobId, metric};
use weir_proto::net::Listener;
use weir_proto::v1::{OperatorMetrics, TaskMetrics};

use crate::task_key::TaskKey;

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Metrics without updates for this time are removed: their job or attempt has ended.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);

/// Makes this process record metrics. Later calls return the same recorder.
pub fn install_recorder() -> PrometheusHandle {
    HANDLE
        .get_or_init(|| {
            let recorder = forgetting_recorder(FORGOTTEN_AFTER);
            let handle = recorder.handle();
            if metrics::set_global_recorder(recorder).is_err() {
                tracing::warn!("another metrics recorder is installed already: /metrics will be empty");
            }
            handle
        })
        .clone()
}

/// A recorder removes old series only while it renders. Where nobody asks for `/metrics`, a job that restarts
/// again and again would fill the memory with those of its attempts. So a thread asks.
#[allow(clippy::disallowed_methods, reason = "the recorder lives on the real clock")]
fn forgetting_recorder(after: Duration) -> PrometheusRecorder {
    let recorder = PrometheusBuilder::new().idle_timeout(MetricKindMask::ALL, Some(after)).build_recorder();
    metrics::with_local_recorder(&recorder, describe);
    let handle = recorder.handle();
    let forget = move || {
        loop {
            std::thread::sleep(after);
            drop(handle.render());
        }
    };
    if let Err(error) = std::thread::Builder::new().name("weir-metrics".to_owned()).spawn(forget) {
        tracing::warn!(%error, "old metrics stay in memory until somebody asks for /metrics");
    }
    recorder
}

/// Gives each metric its help text.
fn describe() {
    for group in metric::GROUPS {
        for one in group.metrics {
            let (name, help) = (format!("{}{}", group.prefix, one.name), one.doc.trim());
            match one.kind {
                metric::Kind::Counter => metrics::describe_counter!(name, help),
                metric::Kind::Gauge => metrics::describe_gauge!(name, help),
            }
        }
    }
}

/// Serves `/metrics`, `/healthz` and `/readyz` until `shutdown`.
pub async fn serve(
    listener: Listener,
    is_ready: impl Fn() -> bool + Clone + Send + Sync + 'static,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let handle = install_recorder();
    let ready = move || {
        std::future::ready(match is_ready() {
            true => (StatusCode::OK, "ready\n"),
            false => (StatusCode::SERVICE_UNAVAILABLE, "not ready: no coordinator has taken this worker\n"),
        })
    };
    let router = Router::new()
        .route("/metrics", get(move || std::future::ready(handle.render())))
        .route("/healthz", get(|| std::future::ready("ok\n")))
        .route("/readyz", get(ready));
    axum::serve(listener, router).with_graceful_shutdown(shutdown).await
}

/// The labels of a task's metrics.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The job.
    pub job: JobId,
    /// Its name.
    pub job_name: &'a str,
    /// Name of the vertex.
    pub vertex: &'a str,
    /// The task.
    pub task: TaskKey,
    /// The attempt that it belongs to.
    pub attempt: weir_core::AttemptNumber,
    /// Whether it is restored, and has started to run.
    pub has_begun: bool,
}

/// Records the size of the state of all tasks. **Units**: bytes.
pub fn record_memory(used: usize, limit: usize, on_disk: u64) {
    metrics::gauge!(metric::STATE_MEMORY_USED).set(used as f64);
    metrics::gauge!(metric::STATE_MEMORY_MAX).set(limit as f64);
    metrics::gauge!(metric::STATE_ON_DISK).set(on_disk as f64);
}

/// Records what one job holds of the worker's memory. **Units**: bytes.
pub(crate) fn record_job_memory(job: JobId, name: &str, bytes: u64) {
    let labels = [("job", job.to_string()), ("job_name", name.to_owned())];
    metrics::gauge!(metric::JOB_MEMORY, &labels).set(bytes as f64);
}

/// Records the size of the local copies of one job. **Units**: bytes.
pub(crate) fn record_copies(job: JobId, bytes: u64) {
    metrics::gauge!(metric::LOCAL_COPIES, "job" => job.to_string()).set(bytes as f64);
}

/// Records the properties of RocksDB. As in Flink, each metric is named after its property.
pub(crate) fn record_rocksdb(property: impl Fn(&str) -> u64) {
    for one in metric::GROUPS.iter().flat_map(|group| group.metrics) {
        if let Some(name) = one.name.strip_prefix("weir_worker_rocksdb_") {
            metrics::gauge!(one.name).set(property(&format!("rocksdb.{}", name.replace('_', "-"))) as f64);
        }
    }
}

/// Where restored state was read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoredFrom {
    /// The table that the last run of the task has left.
    Memory,
    /// The worker's own disk.
    LocalCopy,
    /// The checkpoint store.
    Store,
}

/// Counts restored state. **Units**: bytes.
pub fn count_restored(from: RestoredFrom, bytes: usize) {
    let from = match from {
        RestoredFrom::Memory => "memory",
        RestoredFrom::LocalCopy => "copy",
        RestoredFrom::Store => "store",
    };
    metrics::counter!(metric::RESTORED_BYTES, "from" => from).increment(bytes as u64);
}

/// Records the counters of one task under Flink's names.
pub fn record(scope: Scope<'_>, counters: &TaskMetrics) {
    // A counter never falls, and whatever it rises is taken for work. So each attempt has series of its own,
    // which begin when it is restored: the count of its checkpoint is no burst of records.
    let of_attempt = |labels: &[_]| [labels, &[("attempt", scope.attempt.0.to_string())]].concat();
    let (job, name) = (scope.job.to_string(), scope.job_name.to_owned());
    let subtask = scope.task.subtask.to_string();
    let labels = [
        ("job", job.clone()),
        ("job_name", name.clone()),
        ("vertex", scope.vertex.to_owned()),
        ("subtask", subtask.clone()),
    ];
    metrics::gauge!(metric::ATTEMPT_NUMBER, &labels).set(scope.attempt.0);
    if scope.has_begun {
        let counted = of_attempt(&labels);
        metrics::counter!(metric::BUSY_TIME, &counted).absolute(counters.busy_ms);
        metrics::counter!(metric::IDLE_TIME, &counted).absolute(counters.idle_ms);
        metrics::counter!(metric::BACK_PRESSURED_TIME, &counted).absolute(counters.back_pressured_ms);
        metrics::counter!(metric::OPERATOR_WAIT_TIME, &counted).absolute(counters.operator_wait_ms);
        metrics::counter!(metric::MEMORY_WAIT_TIME, &counted).absolute(counters.memory_wait_ms);
        metrics::counter!(metric::CPU_TIME, &counted).absolute(counters.cpu_us() / 1000);
    }
    metrics::gauge!(metric::STATE_BYTES, &labels).set(counters.state_bytes as f64);
    for operator in &counters.operators {
        let labels = [
            ("job", job.clone()),
            ("job_name", name.clone()),
            ("vertex", scope.vertex.to_owned()),
            ("operator", operator.operator.clone()),
            ("subtask", subtask.clone()),
        ];
        if scope.has_begun {
            record_counts(operator, &of_attempt(&labels));
        }
        let watermarks = [
            (metric::INPUT_WATERMARK, operator.watermark_in_unix_us),
            (metric::OUTPUT_WATERMARK, operator.watermark_out_unix_us),
        ];
        for (name, watermark_us) in watermarks {
            // Milliseconds, as in Flink.
            metrics::gauge!(name, &labels).set(watermark_us as f64 / 1000.0);
        }
        for gauge in operator.gauges.iter().filter(|of| of.name != weir_connector_api::metrics::WARNING) {
            let own = gauge.labels.iter().map(|(name, value)| Label::new(name.clone(), value.clone()));
            let labels: Vec<Label> = labels.iter().map(Label::from).chain(own).collect();
            let name = format!("{}{}", metric::OPERATOR_PREFIX, gauge.name);
            metrics::gauge!(name, labels).set(gauge.value);
        }
    }
}

fn record_counts(operator: &OperatorMetrics, labels: &[(&'static str, String)]) {
    metrics::counter!(metric::RECORDS_IN, labels).absolute(operator.records_in);
    metrics::counter!(metric::RECORDS_OUT, labels).absolute(operator.records_out);
    metrics::counter!(metric::BYTES_IN, labels).absolute(operator.bytes_in);
    metrics::counter!(metric::BYTES_OUT, labels).absolute(operator.bytes_out);
    metrics::counter!(metric::LATE_RECORDS, labels).absolute(operator.late_records);
    metrics::counter!(metric::BAD_RECORDS, labels).absolute(operator.bad_records);
}

#[cfg(test)]
mod tests {
    use weir_core::{AttemptNumber, SubtaskIndex, VertexId};

    use super::*;

    #[test]
    fn metrics_have_help_texts() {
        let recorder = forgetting_recorder(FORGOTTEN_AFTER);
        metrics::with_local_recorder(&recorder, || metrics::counter!(metric::RECORDS_IN).increment(1));
        let text = recorder.handle().render();
        assert!(text.contains("# HELP weir_task_operator_numRecordsIn Rows received."), "{text}");
    }

    #[test]
    fn each_attempt_counts_from_where_it_begins_to_run() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let task = TaskKey { vertex: VertexId(0), subtask: SubtaskIndex(0) };
        for attempt in [1, 2].map(AttemptNumber) {
            let shown = |has_begun, busy_ms, records_in| {
                let scope = Scope { job: JobId(1), job_name: "", vertex: "", task, attempt, has_begun };
                let operators = vec![OperatorMetrics { records_in, ..OperatorMetrics::default() }];
                let counters = TaskMetrics { busy_ms, operators, ..TaskMetrics::default() };
                metrics::with_local_recorder(&recorder, || record(scope, &counters));
                let (text, label) = (recorder.handle().render(), format!("attempt=\"{}\"", attempt.0));
                ["busyTimeMs", "numRecordsIn"].map(|name| {
                    let line = text.lines().find(|line| line.contains(name) && line.contains(&label))?;
                    line.rsplit(' ').next()?.parse::<u64>().ok()
                })
            };
            assert_eq!(shown(false, 60_000, 0), [None, None], "while it is restored");
            assert_eq!(shown(true, 5, 1_000_000), [Some(5), Some(1_000_000)]);
        }
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the recorder lives on the real clock")]
    fn old_series_are_forgotten_though_nobody_asks_for_metrics() {
        let recorder = forgetting_recorder(Duration::from_millis(20));
        // Asking makes it forget too. So each try has a series of its own, and asks once.
        let is_forgotten_within = |ms: u64| {
            let name = format!("within_{ms}_ms");
            metrics::with_local_recorder(&recorder, || metrics::counter!(name.clone()).increment(1));
            std::thread::sleep(Duration::from_millis(ms));
            !recorder.handle().render().contains(&name)
        };
        assert!([200, 2000, 10_000].into_iter().any(is_forgotten_within));
    }
}
