//! Reports each job to OpenLineage as a run, in a task of its own that no master waits for.
//!
//! The run's event is an entry of the metadata from before its `START` is sent until its end is accepted. So
//! the next leader knows which ends are owed, also of jobs that have ended while the server was down.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use weir_connector_api::places::DataSet;
use weir_core::JobId;
use weir_core::error::report;
use weir_graph::JobPlan;
use weir_proto::v1;

use super::master::CoordinatorContext;
use super::record::JobRecord;
use super::state::JobState;
use crate::catalog::ConnectorCatalog;
use crate::export::openlineage::{Run, RunEvent};
use crate::export::{Lineage, is_query};
use crate::meta::{JobMeta, NotDurable};
use crate::places::{DataSetUse, data_sets};
use crate::timeline::EventKind;

const PREFIX: &str = "lineage.";
/// Pause before another look at a job that does not run, or at a full queue.
const PAUSE: Duration = Duration::from_secs(1);

/// Reports a job that has got a master.
pub(super) fn begin(meta: &JobMeta, plan: &JobPlan, context: &CoordinatorContext) {
    // A failed job gets a master again to publish its output. Its run has had its end.
    let has_failed = meta.timeline.newest(EventKind::Failed).is_some();
    if let Some(lineage) = context.exports.lineage.as_ref().filter(|_| !has_failed && !is_query(plan)) {
        let JobMeta { job, incarnation, submitted_at_unix_ms, .. } = *meta;
        let run =
            Run { namespace: lineage.settings.namespace.clone(), job, incarnation, submitted_at_unix_ms };
        let uses = data_sets(plan, &context.registry);
        let planned = context.table.live(job).map(|live| Planned {
            run,
            plan: plan.clone(),
            uses,
            record: live.record,
        });
        start_reporter(job, planned, lineage, context);
    }
}

/// Reports the ends that earlier leaders owe, or forgets them if lineage was turned off. All jobs that go on
/// must have their masters.
pub(crate) async fn resume(context: &CoordinatorContext) {
    let keys = context.meta.entry_keys(PREFIX).await.unwrap_or_else(|error| {
        tracing::warn!(cause = report(&error), "the lineage of ended jobs cannot be read");
        Vec::new()
    });
    for key in keys {
        let Ok(job) = key.trim_start_matches(PREFIX).parse() else { continue };
        if let Some(lineage) = &context.exports.lineage {
            start_reporter(job, None, lineage, context);
        } else if context.exports.is_lineage_unwanted() && context.table.live(job).is_none() {
            let meta = Arc::clone(&context.meta);
            // If it fails, the next leader tries again.
            tokio::spawn(async move { meta.keep_entry(&key, None).await });
        }
    }
}

fn start_reporter(
    job: JobId,
    planned: Option<Planned>,
    lineage: &Arc<Lineage>,
    context: &CoordinatorContext,
) {
    let reporter = Reporter { job, lineage: Arc::clone(lineage), context: context.clone() };
    context.exports.report(job, async move {
        reporter.context.deposed.run_until_cancelled(reporter.run(planned.map(Arc::new))).await;
    });
}

/// What the events of a job with a master are made of.
struct Planned {
    run: Run,
    plan: JobPlan,
    uses: Vec<DataSetUse>,
    record: Arc<Mutex<JobRecord>>,
}

impl Planned {
    /// The topics that its patterns stand for, as far as they are known.
    fn matches(&self) -> Vec<DataSetUse> {
        let (record, mut matches) = (self.record.lock(), Vec::new());
        for pattern in self.uses.iter().filter(|of| !of.data_set.patterns.is_empty()) {
            for topic in record.topics.get(&pattern.operator).into_iter().flatten() {
                let data_set = DataSet::new(pattern.data_set.namespace.clone(), topic.clone());
                matches.push(DataSetUse { data_set, ..pattern.clone() });
            }
        }
        matches
    }
}

struct Reporter {
    job: JobId,
    lineage: Arc<Lineage>,
    context: CoordinatorContext,
}

impl Reporter {
    async fn run(&self, planned: Option<Arc<Planned>>) {
        // Side by side, since the archive may forget the job while its start waits.
        let ended = self.ended().shared();
        let (event, details) = futures::join!(self.until_end(planned, ended.clone()), ended);
        // The next leader goes on with the job. A master may be the first to learn that there is one.
        if details.is_none() && (self.context.table.is_closed() || self.context.meta.leads().await.is_err()) {
            return;
        }
        match event.zip(details) {
            Some((event, details)) => self.deliver(&last_event(event, &details)).await,
            None => {
                tracing::warn!(job = %self.job, "the end of a job cannot be reported to OpenLineage");
                self.lineage.queue.count_overflow(1);
            }
        }
        self.keep(None).await;
    }

    /// Sends all events but the last, and returns what that is made of.
    async fn until_end(&self, planned: Option<Arc<Planned>>, ended: impl Future + Clone) -> Option<RunEvent> {
        // Without its entry a running job only repeats its start.
        let kept = self.context.meta.load_entry(&self.key()).await.ok().flatten();
        let mut event = match kept.and_then(|bytes| RunEvent::decode(&bytes)) {
            Some(event) => event,
            None => self.describe(planned.as_ref()?, Vec::new()).await?,
        };
        if event.is_start() {
            self.keep(Some(&event)).await;
            self.deliver(&event).await;
            event = event.without_input_schemas().then("RUNNING", self.now_unix_ms());
            self.keep(Some(&event)).await;
        }
        let (mut matches, mut has_ended) = (Vec::new(), false);
        loop {
            // First, because the topics of a job that runs are known.
            let state = self.context.table.live(self.job).map(|job| job.record.lock().state());
            if let Some(planned) = planned.as_ref().filter(|planned| planned.matches() != matches) {
                matches = planned.matches();
                event = event.with_data_sets(self.describe(planned, matches.clone()).await?);
                self.keep(Some(&event)).await;
            }
            if has_ended {
                return Some(event);
            }
            tokio::select! {
                biased;
                _ = ended.clone() => has_ended = true,
                () = self.send_running_and_pause(state, &mut event) => {}
            }
        }
    }

    async fn describe(&self, planned: &Arc<Planned>, mut uses: Vec<DataSetUse>) -> Option<RunEvent> {
        let (planned, functions) = (Arc::clone(planned), self.context.functions.clone());
        let catalog = ConnectorCatalog::new(self.context.registry.clone()).with_functions(functions);
        uses.extend(planned.uses.iter().filter(|of| of.data_set.patterns.is_empty()).cloned());
        let event =
            weir_blocking::spawn(move || RunEvent::start(&planned.run, &planned.plan, &uses, &catalog));
        let event = event.await.ok()?;
        Some(if self.lineage.settings.has_input_schemas { event } else { event.without_input_schemas() })
    }

    async fn send_running_and_pause(&self, state: Option<JobState>, event: &mut RunEvent) {
        if state == Some(JobState::Running) {
            let running = event.clone().then("RUNNING", self.now_unix_ms());
            if self.lineage.queue.deliver(running.encode()).await {
                *event = running.without_input_schemas();
                return self.context.clock.sleep(self.lineage.settings.interval).await;
            }
        }
        self.context.clock.sleep(PAUSE).await;
    }

    /// `None` if the job is suspended, or the archive has forgotten it.
    async fn ended(&self) -> Option<Arc<v1::JobDetails>> {
        let table = &self.context.table;
        // A master that panics is replaced.
        while let Some(job) = table.live(self.job) {
            job.ended.cancelled().await;
        }
        table.ended_job(self.job)
    }

    /// Gives up only if an outage has filled the queue and the job has ended, which bounds the entries.
    async fn deliver(&self, event: &RunEvent) {
        let (queue, table) = (&self.lineage.queue, &self.context.table);
        while !queue.deliver(event.encode()).await {
            if queue.is_failing() && table.live(self.job).is_none() && !table.is_closed() {
                return queue.count_overflow(1);
            }
            self.context.clock.sleep(PAUSE).await;
        }
    }

    async fn keep(&self, event: Option<&RunEvent>) {
        let kept = self.context.meta.keep_entry(&self.key(), event.map(|event| event.encode().into())).await;
        match kept {
            Ok(()) => {}
            // Whatever this one sent now could arrive after the end that the next leader sends.
            Err(NotDurable::NotLeading(_)) => std::future::pending().await,
            Err(error) => tracing::warn!(job = %self.job, %error, "the lineage of a job cannot be stored"),
        }
    }

    fn key(&self) -> String {
        format!("{PREFIX}{}", self.job)
    }

    fn now_unix_ms(&self) -> i64 {
        self.context.clock.wall_unix_us() / 1000
    }
}

fn last_event(event: RunEvent, job: &v1::JobDetails) -> RunEvent {
    let summary = job.summary.clone().unwrap_or_default();
    match summary.state() {
        v1::JobState::Finished => event.then("COMPLETE", summary.ended_at_unix_ms),
        v1::JobState::Canceled => event.then("ABORT", summary.ended_at_unix_ms),
        _ => {
            let code = job.failure.as_ref().map_or("internal", |failure| &failure.code);
            event.then("FAIL", summary.ended_at_unix_ms).with_error(code)
        }
    }
}
