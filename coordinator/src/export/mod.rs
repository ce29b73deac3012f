//! Exports spans by OTLP, and runs by OpenLineage, in the background. It must not know how jobs are run.
//!
//! Only names, numbers and error codes leave. Messages, settings and expressions can quote secrets and rows.

mod endpoint;
pub(crate) mod openlineage;
mod queue;
mod settings;
pub(crate) mod span;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use weir_core::{Clock, JobId, metric};
use weir_graph::JobPlan;

use self::queue::Queue;
use self::settings::{LineageSettings, TraceSettings, Variables};
use self::span::Span;
use crate::config::AtShutdown;

const TRACES: &str = "traces";
const LINEAGE: &str = "lineage";
/// Receivers of gRPC take 4 MiB by default.
const SPAN_BATCH_BYTES: usize = 512 * 1024;
/// How long the exit waits for receivers when nobody will send the rest.
const LAST_FLUSH: Duration = Duration::from_secs(2);
/// The same while jobs wait for the next leader.
const HANDOVER_FLUSH: Duration = Duration::from_millis(200);

/// The exports of a coordinator; cheap to clone. The default sends nothing and starts no task.
#[derive(Clone, Default)]
pub(crate) struct Exports {
    traces: Option<Arc<Export<TraceSettings>>>,
    /// Where runs are reported.
    pub(crate) lineage: Option<Arc<Lineage>>,
    /// The signals whose variables are wrong.
    misconfigured: Vec<&'static str>,
    /// The jobs whose runs are being reported in this term, and the tasks that do it.
    reported: Arc<Mutex<BTreeSet<JobId>>>,
    reporters: TaskTracker,
}

/// One signal that is exported.
pub(crate) struct Export<S> {
    pub(crate) settings: S,
    pub(crate) queue: Queue,
}

/// The export to OpenLineage.
pub(crate) type Lineage = Export<LineageSettings>;

impl Exports {
    /// Starts the exports that the environment asks for. A wrong variable turns only its export off, since it
    /// may be meant for another program in the same environment.
    pub(crate) fn start(environment: BTreeMap<String, String>, clock: &Arc<dyn Clock>) -> Exports {
        let (variables, mut exports) = (Variables(environment), Exports::default());
        exports.traces = exports.checked(TRACES, variables.traces()).map(|(endpoint, settings)| {
            Arc::new(Export { settings, queue: Queue::start(TRACES, endpoint, SPAN_BATCH_BYTES, clock) })
        });
        exports.lineage = exports.checked(LINEAGE, variables.lineage()).map(|(endpoint, settings)| {
            Arc::new(Export { settings, queue: Queue::start(LINEAGE, endpoint, 0, clock) })
        });
        exports
    }

    fn checked<T>(&mut self, signal: &'static str, read: Result<Option<T>, String>) -> Option<T> {
        read.unwrap_or_else(|reason| {
            tracing::error!("the export of {signal} is off: {reason}");
            self.misconfigured.push(signal);
            None
        })
    }

    /// Whether the environment asks for no lineage, not even wrongly.
    pub(crate) fn is_lineage_unwanted(&self) -> bool {
        self.lineage.is_none() && !self.misconfigured.contains(&LINEAGE)
    }

    /// The same queues, for another term.
    pub(crate) fn for_term(&self) -> Exports {
        Exports { reported: Arc::default(), reporters: TaskTracker::new(), ..self.clone() }
    }

    /// Queues spans. They are built only if traces are exported.
    pub(crate) fn trace(&self, spans: impl FnOnce() -> Vec<Span>) {
        let Some(Export { settings, queue }) = self.traces.as_deref() else { return };
        let spans =
            Vec::from_iter(spans().into_iter().filter(|span| span.is_sampled(settings.sampled_share)));
        if !spans.is_empty() {
            queue.push(spans.len() as u64, span::request(spans, &settings.resource));
        }
    }

    /// Starts the task that reports the run of a job, unless it has one.
    pub(crate) fn report(&self, job: JobId, reporter: impl Future<Output = ()> + Send + 'static) {
        if self.reported.lock().insert(job) {
            let reported = Arc::clone(&self.reported);
            self.reporters.spawn(async move {
                reporter.await;
                reported.lock().remove(&job);
            });
        }
    }

    /// Keeps the metrics alive: the recorder forgets those without updates.
    pub(crate) fn update_metrics(&self) {
        self.traces.iter().for_each(|traces| traces.queue.update_metrics());
        self.lineage.iter().for_each(|lineage| lineage.queue.update_metrics());
        for signal in &self.misconfigured {
            metrics::gauge!(metric::EXPORT_FAILING, "signal" => *signal).set(1.0);
        }
    }

    /// Waits briefly until all is sent, after the last job has ended or was suspended.
    pub(crate) async fn flush(&self, at_shutdown: AtShutdown, clock: &dyn Clock) {
        let limit = if at_shutdown == AtShutdown::Cancel { LAST_FLUSH } else { HANDOVER_FLUSH };
        self.reporters.close();
        let traces = async {
            if let Some(traces) = &self.traces {
                traces.queue.flush(traces.queue.until_empty(), clock.sleep(limit)).await;
            }
        };
        let lineage = async {
            if let Some(lineage) = &self.lineage {
                lineage.queue.flush(self.reporters.wait(), clock.sleep(limit)).await;
            }
        };
        futures::future::join(traces, lineage).await;
    }
}

/// Whether a job is a `SELECT`. It has no lasting output, and may share its name with a job that has.
pub(crate) fn is_query(plan: &JobPlan) -> bool {
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.any(|operator| operator.kind == weir_proto::RESULT_SINK)
}

/// 128 bits that every coordinator derives alike.
fn derived_id(subject: &str) -> u128 {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, subject.as_bytes());
    digest.as_ref().iter().take(16).fold(0, |id, byte| id << 8 | u128::from(*byte))
}
