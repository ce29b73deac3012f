//! Jobs whose source or sink rejects everything, with a worker that only speaks the protocol.

use std::time::Duration;

use crate::support::*;
use weir_proto::v1::{self, JobState, TaskState};

const SOURCE: usize = 0;
const SINK: usize = 1;

/// A running job of two tasks.
struct Running {
    served: Served,
    worker: FakeWorker,
    deploy: v1::Deploy,
    id: String,
    _dir: tempfile::TempDir,
}

/// Counters of a task in which one operator has passed `good` records on and rejected `bad` ones.
fn counts(operator: usize, (good, bad): (u64, u64)) -> v1::TaskMetrics {
    let mut metrics = counted(0);
    let rows = if operator == SOURCE { good } else { good + bad };
    (metrics.operators[SOURCE].records_out, metrics.operators[SOURCE].bad_records) = (rows, 0);
    metrics.operators[SINK].records_in = rows;
    let reason =
        v1::BadReason { code: "bad-record-json".into(), count: bad, first_message: "no JSON".into() };
    let operator = &mut metrics.operators[operator];
    (operator.bad_records, operator.has_rejected_all) = (bad, good == 0 && bad > 0);
    operator.bad_reasons.extend((bad > 0).then_some(reason));
    metrics
}

impl Running {
    async fn start(graph: v1::JobGraph) -> Running {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let mut worker = FakeWorker::attach(&served, "a", 2).await;
        let id = served.submit(graph).await;
        let deploy = worker.run_alone().await;
        served.until_state(&id, JobState::Running, |_| {}).await;
        Running { served, worker, deploy, id, _dir: dir }
    }

    /// The tasks finish with these counters. Returns the job when it has finished or is failing.
    async fn finish(mut self, metrics: [v1::TaskMetrics; 2]) -> v1::JobDetails {
        for (task, metrics) in self.deploy.tasks.iter().zip(metrics) {
            let finished = change(&self.deploy, task, TaskState::Finished);
            self.worker.report(v1::TaskStateChanged { metrics: Some(metrics), ..finished }).await;
        }
        let has_ended = |details: &v1::JobDetails| {
            details.summary.as_ref().is_some_and(|summary| summary.state() != JobState::Running)
        };
        let moment = |clock: &weir_testkit::clock::FakeClock| clock.advance(Duration::from_millis(100));
        let details = self.served.until(&self.id, has_ended, moment).await;
        self.served.kill();
        details
    }
}

#[tokio::test]
async fn bounded_job_fails_only_if_no_subtask_had_a_good_record() {
    for (operator, subtasks, at_fault) in [
        (SOURCE, [(0, 2), (0, 1)], Some("in")),
        (SOURCE, [(0, 0), (0, 3)], Some("in")),
        (SINK, [(0, 3), (0, 0)], Some("out")),
        (SOURCE, [(0, 3), (1, 0)], None),
        (SINK, [(1, 1), (0, 2)], None),
    ] {
        let job = Running::start(job(2, 2)).await.finish(subtasks.map(|of| counts(operator, of))).await;
        assert_eq!(job.failure.as_ref().map(|failure| failure.operator.as_str()), at_fault, "{subtasks:?}");
        assert_eq!((job.dropped_records, job.restart_count), (3, 0));
        assert!(job.dropped_reason.starts_with("3 bad-record-json in '"), "{}", job.dropped_reason);
        if let Some(failure) = job.failure {
            let first = "rejected all its 3 records, the first because no JSON [bad-record-json]";
            assert!(
                failure.code == "all-records-rejected" && failure.chain[0].contains(first),
                "{failure:?}"
            );
        }
    }
}

#[tokio::test]
async fn job_that_is_stopped_has_not_rejected_all_its_input() {
    let mut job = Running::start(job(2, 2)).await;
    let request = v1::StopJobRequest { job_id: job.id.clone(), drain: true, ..Default::default() };
    job.served.client.stop_job(request).await.expect("it stops");
    let ended = job.finish([counts(SOURCE, (0, 3)), counts(SOURCE, (0, 3))]).await;
    assert_eq!(ended.summary.expect("a summary").state(), JobState::Finished);
}
