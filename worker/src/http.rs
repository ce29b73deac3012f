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
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use metrics_util::MetricKindMask;
use weir_core::JobId;
use weir_proto::net::Listener;
use weir_proto::v1::TaskMetrics;

use crate::task_key::TaskKey;

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Metrics without updates for this time are removed: their job has ended.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);

/// Makes this process record metrics. Later calls return the same recorder.
pub fn install_recorder() -> PrometheusHandle {
    HANDLE
        .get_or_init(|| {
            let recorder = PrometheusBuilder::new()
                .idle_timeout(MetricKindMask::ALL, Some(FORGOTTEN_AFTER))
                .build_recorder();
            let handle = recorder.handle();
            if metrics::set_global_recorder(recorder).is_err() {
                tracing::warn!("another metrics recorder is installed already: /metrics will be empty");
            }
            handle
        })
        .clone()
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
}

/// Records the size of the state of all tasks. **Units**: bytes.
pub fn record_memory(used: usize, limit: usize, on_disk: u64) {
    metrics::gauge!("weir_worker_stateMemoryUsedBytes").set(used as f64);
    metrics::gauge!("weir_worker_stateMemoryMaxBytes").set(limit as f64);
    metrics::gauge!("weir_worker_stateOnDiskBytes").set(on_disk as f64);
}

/// Where restored state was read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoredFrom {
    /// The worker's own disk.
    LocalCopy,
    /// The checkpoint store.
    Store,
}

/// Counts restored state. **Units**: bytes.
pub fn count_restored(from: RestoredFrom, bytes: usize) {
    let from = match from {
        RestoredFrom::LocalCopy => "copy",
        RestoredFrom::Store => "store",
    };
    metrics::counter!("weir_worker_restoredBytes", "from" => from).increment(bytes as u64);
}

/// Records the counters of one task under Flink's names.
pub fn record(scope: Scope<'_>, counters: &TaskMetrics) {
    let (job, name) = (scope.job.to_string(), scope.job_name.to_owned());
    let subtask = scope.task.subtask.to_string();
    let labels = [
        ("job", job.clone()),
        ("job_name", name.clone()),
        ("vertex", scope.vertex.to_owned()),
        ("subtask", subtask.clone()),
    ];
    metrics::gauge!("weir_task_attemptNumber", &labels).set(scope.attempt.0);
    // A counter never falls, and most of a new attempt begin at 0. Under the labels of the attempt before,
    // they stood still for as long as that one had run.
    let attempt = ("attempt", scope.attempt.0.to_string());
    let counted: Vec<_> = labels.iter().cloned().chain([attempt.clone()]).collect();
    metrics::counter!("weir_task_busyTimeMs", &counted).absolute(counters.busy_ms);
    metrics::counter!("weir_task_idleTimeMs", &counted).absolute(counters.idle_ms);
    metrics::counter!("weir_task_backPressuredTimeMs", &counted).absolute(counters.back_pressured_ms);
    metrics::gauge!("weir_task_stateBytes", &labels).set(counters.state_bytes as f64);
    for operator in &counters.operators {
        let labels = [
            ("job", job.clone()),
            ("job_name", name.clone()),
            ("vertex", scope.vertex.to_owned()),
            ("operator", operator.operator.clone()),
            ("subtask", subtask.clone()),
        ];
        let counted: Vec<_> = labels.iter().cloned().chain([attempt.clone()]).collect();
        metrics::counter!("weir_task_operator_numRecordsIn", &counted).absolute(operator.records_in);
        metrics::counter!("weir_task_operator_numRecordsOut", &counted).absolute(operator.records_out);
        metrics::counter!("weir_task_operator_numBytesIn", &counted).absolute(operator.bytes_in);
        metrics::counter!("weir_task_operator_numBytesOut", &counted).absolute(operator.bytes_out);
        metrics::counter!("weir_task_operator_numLateRecords", &counted).absolute(operator.late_records);
        metrics::counter!("weir_task_operator_numBadRecords", &counted).absolute(operator.bad_records);
        let watermarks = [
            ("weir_task_operator_currentInputWatermark", operator.watermark_in_unix_us),
            ("weir_task_operator_currentOutputWatermark", operator.watermark_out_unix_us),
        ];
        for (name, watermark_us) in watermarks {
            // Milliseconds, as in Flink.
            metrics::gauge!(name, &labels).set(watermark_us as f64 / 1000.0);
        }
        for gauge in &operator.gauges {
            let own = gauge.labels.iter().map(|(name, value)| Label::new(name.clone(), value.clone()));
            let labels: Vec<Label> = labels.iter().map(Label::from).chain(own).collect();
            metrics::gauge!(format!("weir_task_operator_{}", gauge.name), labels).set(gauge.value);
        }
    }
}
