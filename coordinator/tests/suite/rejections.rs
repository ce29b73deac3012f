//! Jobs whose source or sink rejects everything, with a worker that only speaks the protocol.

use std::time::Duration;

use crate::support::*;
use weir_core::Value;
use weir_proto::v1::worker_message::Message as Report;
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

fn unbounded() -> v1::JobGraph {
    let mut graph = job(2, 2);
    let settings = ["splits", "found"].map(|name| (name.to_owned(), Value::Integer(2)));
    graph.operators[0].settings = Some(weir_proto::convert::map_to_struct(&settings.into()));
    graph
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

    /// Reports the counters of one task, lets `pause` pass after they are judged, and returns the failure.
    async fn report(&mut self, task: usize, mut metrics: v1::TaskMetrics, pause: u64) -> Option<v1::Failure> {
        let busy =
            |details: &v1::JobDetails| details.vertices[0].metrics.as_ref().map_or(0, |sum| sum.busy_ms);
        // The second report is seen only when the first has been judged.
        for _ in 0..2 {
            let before = busy(&self.served.details(&self.id).await);
            metrics.busy_ms = before + 1;
            let tasks = vec![v1::TaskReport {
                token: self.deploy.token.clone(),
                task: Some(self.deploy.tasks[task]),
                metrics: Some(metrics.clone()),
                ..v1::TaskReport::default()
            }];
            self.worker.send(Report::Heartbeat(v1::Heartbeat { tasks, ..v1::Heartbeat::default() })).await;
            self.served.until(&self.id, |details| busy(details) > before, |_| {}).await;
        }
        self.served.clock.advance(Duration::from_secs(pause));
        self.served.details(&self.id).await.failure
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

#[tokio::test]
async fn unbounded_job_fails_at_a_thousand_when_all_subtasks_have_had_time() {
    let mut job = Running::start(unbounded()).await;
    let restored = |count| {
        let mut metrics = counts(SOURCE, (0, count));
        metrics.operators[SOURCE].bad_records += 5000;
        metrics
    };
    for (task, metrics, pause) in [
        (0, restored(999), 3),
        (0, restored(999), 0),
        (1, counts(SOURCE, (0, 0)), 0),
        (1, counts(SOURCE, (0, 1)), 3),
        (1, counts(SOURCE, (0, 1)), 0),
    ] {
        assert_eq!(job.report(task, metrics, pause).await, None);
    }
    let failure = job.report(0, restored(999), 0).await.expect("it fails");
    assert_eq!((failure.code.as_str(), failure.domain.as_str()), ("all-records-rejected", "user"));
    job.served.kill();
}

#[tokio::test]
async fn good_record_that_comes_late_saves_a_job_and_a_bounded_one_reads_to_its_end() {
    for (graph, good) in [(unbounded(), 1), (job(2, 2), 0)] {
        let mut job = Running::start(graph).await;
        for (task, of, pause) in [(0, (0, 5000), 3), (0, (0, 5000), 0), (1, (good, 0), 0)] {
            assert_eq!(job.report(task, counts(SOURCE, of), pause).await, None);
        }
        job.served.kill();
    }
}
