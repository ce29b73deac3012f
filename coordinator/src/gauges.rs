//! The metrics of the coordinator and its jobs, with Flink's names after the scope.
//! Counters of operators are the workers' business.

use std::collections::BTreeMap;

use metrics::{Gauge, gauge};
use weir_core::{JobId, metric};
use weir_proto::v1::{JobDetails, WorkerState};

use crate::checkpoint::history::CheckpointHistory;
use crate::cluster::Cluster;
use crate::job::table::JobTable;
use crate::states::JobState;

/// Updates the gauges. Remembers the jobs that it has shown, so that it also shows the last state of each.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    shown: BTreeMap<JobId, ShownJob>,
}

#[derive(Debug)]
struct ShownJob {
    name: String,
    state: JobState,
    /// The kinds of its findings.
    findings: Vec<String>,
}

impl Gauges {
    /// Looks at cluster and jobs.
    pub(crate) fn update(&mut self, cluster: &Cluster, table: &JobTable) {
        let details = cluster.details();
        gauge!(metric::WORKERS).set(details.workers.len() as f64);
        let cordoned = details.workers.iter().filter(|worker| worker.state() != WorkerState::Active).count();
        gauge!(metric::CORDONED_WORKERS).set(cordoned as f64);
        gauge!(metric::SLOTS_TOTAL).set(f64::from(details.slots_total));
        gauge!(metric::SLOTS_AVAILABLE).set(f64::from(details.slots_available));
        gauge!(metric::WORKERS_WANTED).set(f64::from(details.workers_wanted));
        gauge!(metric::RUNNING_JOBS).set(table.running_count() as f64);
        let mut live = BTreeMap::new();
        for (id, handle) in table.all_live() {
            let record = handle.record.lock();
            let (name, state) = (record.name().to_owned(), record.state());
            let labels = [("job_id", id.to_string()), ("job_name", name.clone())];
            gauge!(metric::RESTARTS, &labels).set(f64::from(record.restart_count()));
            show_checkpoints(&record.history, &labels);
            if let Some(scaling) = &record.watch.scaling {
                gauge!(metric::PARALLELISM, &labels).set(f64::from(scaling.parallelism));
                gauge!(metric::ADVISED_PARALLELISM, &labels).set(f64::from(scaling.advised_parallelism));
            }
            if let Some(cost) = record.samples.cost() {
                gauge!(metric::COST, &labels).set(cost);
            }
            if let Some(budget) = record.error_budget() {
                gauge!(metric::BAD_RECORDS_PERCENT, &labels).set(budget.bad_percent);
                gauge!(metric::IS_ERROR_BUDGET_SPENT, &labels)
                    .set(f64::from(u8::from(!budget.alarm.is_empty())));
            }
            let findings: Vec<_> = record.watch.findings().iter().map(|found| found.kind.clone()).collect();
            drop(record);
            self.show(id, &name, state);
            self.show_findings(id, &name, &findings);
            live.insert(id, ShownJob { name, state, findings });
        }
        let gone = self.shown.iter().filter(|(id, _)| !live.contains_key(*id));
        let gone: Vec<(JobId, String)> = gone.map(|(id, shown)| (*id, shown.name.clone())).collect();
        for (id, name) in gone {
            let ended = table.details(id).unwrap_or_default();
            self.show_findings(id, &name, &findings_of(&ended));
            let state = ended.summary.map(|summary| summary.state());
            let state = JobState::ALL.into_iter().find(|known| Some((*known).into()) == state);
            self.show(id, &name, state.unwrap_or(JobState::Finished));
        }
        // A job can begin and end between two looks.
        for (id, ended) in table.take_just_ended() {
            let name = ended.summary.as_ref().map_or("", |summary| summary.name.as_str());
            self.show_findings(id, name, &findings_of(&ended));
        }
        self.shown = live;
    }

    fn show_findings(&self, id: JobId, name: &str, kinds: &[String]) {
        for kind in self.shown.get(&id).into_iter().flat_map(|shown| &shown.findings).chain(kinds) {
            let labels =
                [("job_id", id.to_string()), ("job_name", name.to_owned()), ("finding", kind.clone())];
            gauge!(metric::JOB_FINDING, &labels).set(f64::from(u8::from(kinds.contains(kind))));
        }
    }

    fn show(&self, id: JobId, name: &str, state: JobState) {
        let before = self.shown.get(&id).map(|shown| shown.state);
        if let Some(before) = before.filter(|before| *before != state) {
            state_gauge(id, name, before).set(0.0);
        }
        // Also when it is the same: the recorder forgets what is not set for two minutes.
        state_gauge(id, name, state).set(1.0);
    }
}

/// The leadership has ended, but the recorder keeps values. A coordinator that led again soon showed the last
/// checkpoint of its earlier term as the newest.
impl Drop for Gauges {
    fn drop(&mut self) {
        for (id, ShownJob { name, state, .. }) in &self.shown {
            self.show_findings(*id, name, &[]);
            let labels = [("job_id", id.to_string()), ("job_name", name.clone())];
            gauge!(metric::LAST_CHECKPOINT_ID, &labels).set(0.0);
            state_gauge(*id, name, *state).set(0.0);
        }
    }
}

fn findings_of(job: &JobDetails) -> Vec<String> {
    job.vitals.iter().flat_map(|vitals| &vitals.findings).map(|found| found.kind.clone()).collect()
}

fn state_gauge(id: JobId, name: &str, state: JobState) -> Gauge {
    let labels =
        [("job_id", id.to_string()), ("job_name", name.to_owned()), ("state", state.name().to_owned())];
    gauge!(metric::JOB_STATE, &labels)
}

/// Duration in milliseconds and size in bytes, as Flink has them.
fn show_checkpoints(history: &CheckpointHistory, labels: &[(&'static str, String); 2]) {
    gauge!(metric::COMPLETED_CHECKPOINTS, labels).set(history.completed_count() as f64);
    gauge!(metric::FAILED_CHECKPOINTS, labels).set(history.failed_count() as f64);
    if let Some(last) = history.last_completed() {
        gauge!(metric::LAST_CHECKPOINT_ID, labels).set(last.checkpoint_id as f64);
        gauge!(metric::LAST_CHECKPOINT_DURATION, labels).set(last.duration_us as f64 / 1000.0);
        gauge!(metric::LAST_CHECKPOINT_SIZE, labels).set(last.bytes as f64);
    }
}
