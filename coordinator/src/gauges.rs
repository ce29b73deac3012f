//! The metrics of the coordinator and its jobs, with Flink's names after the scope.
//! Counters of operators are the workers' business.

use std::collections::BTreeMap;

use metrics::{Gauge, gauge};
use weir_core::JobId;
use weir_proto::v1::WorkerState;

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
}

impl Gauges {
    /// Looks at cluster and jobs.
    pub(crate) fn update(&mut self, cluster: &Cluster, table: &JobTable) {
        let details = cluster.details();
        gauge!("weir_coordinator_numRegisteredTaskManagers").set(details.workers.len() as f64);
        let cordoned = details.workers.iter().filter(|worker| worker.state() != WorkerState::Active).count();
        gauge!("weir_coordinator_numCordonedWorkers").set(cordoned as f64);
        gauge!("weir_coordinator_taskSlotsTotal").set(f64::from(details.slots_total));
        gauge!("weir_coordinator_taskSlotsAvailable").set(f64::from(details.slots_available));
        gauge!("weir_coordinator_numRunningJobs").set(table.running_count() as f64);
        let mut live = BTreeMap::new();
        for (id, handle) in table.all_live() {
            let record = handle.record.lock();
            let (name, state) = (record.name().to_owned(), record.state());
            let labels = [("job_id", id.to_string()), ("job_name", name.clone())];
            gauge!("weir_job_numRestarts", &labels).set(f64::from(record.restart_count()));
            show_checkpoints(&record.history, &labels);
            if let Some(budget) = record.error_budget() {
                gauge!("weir_job_badRecordsPercent", &labels).set(budget.bad_percent);
                gauge!("weir_job_isErrorBudgetSpent", &labels)
                    .set(f64::from(u8::from(!budget.alarm.is_empty())));
            }
            drop(record);
            self.show(id, &name, state);
            live.insert(id, ShownJob { name, state });
        }
        let gone = self.shown.iter().filter(|(id, _)| !live.contains_key(*id));
        let gone: Vec<(JobId, String)> = gone.map(|(id, shown)| (*id, shown.name.clone())).collect();
        for (id, name) in gone {
            let ended = table.details(id).and_then(|details| details.summary);
            let state = ended.map(|summary| summary.state());
            let state = JobState::ALL.into_iter().find(|known| Some((*known).into()) == state);
            self.show(id, &name, state.unwrap_or(JobState::Finished));
        }
        self.shown = live;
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
        for (id, ShownJob { name, state }) in &self.shown {
            let labels = [("job_id", id.to_string()), ("job_name", name.clone())];
            gauge!("weir_job_lastCompletedCheckpointId", &labels).set(0.0);
            state_gauge(*id, name, *state).set(0.0);
        }
    }
}

fn state_gauge(id: JobId, name: &str, state: JobState) -> Gauge {
    let labels =
        [("job_id", id.to_string()), ("job_name", name.to_owned()), ("state", state.name().to_owned())];
    gauge!("weir_job_state", &labels)
}

/// Duration in milliseconds and size in bytes, as Flink has them.
fn show_checkpoints(history: &CheckpointHistory, labels: &[(&'static str, String); 2]) {
    let overview = history.overview();
    gauge!("weir_job_numberOfCompletedCheckpoints", labels).set(overview.completed_count as f64);
    gauge!("weir_job_numberOfFailedCheckpoints", labels).set(overview.failed_count as f64);
    if let Some(last) = history.last_completed() {
        gauge!("weir_job_lastCompletedCheckpointId", labels).set(last.checkpoint_id as f64);
        gauge!("weir_job_lastCheckpointDuration", labels).set(last.duration_us as f64 / 1000.0);
        gauge!("weir_job_lastCheckpointSize", labels).set(last.bytes as f64);
    }
}
