//! The autoscaler and the deadline of a rescale, with a worker that only speaks the protocol.

use std::time::Duration;

use weir_core::metric;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, TaskState};

use crate::support::*;

const ENABLED: (&str, &str) = ("job.autoscaler.enabled", "true");

/// A job of one task, on a worker with two slots.
struct Overloaded {
    served: Served,
    worker: FakeWorker,
    id: String,
    deploy: v1::Deploy,
    seconds: u64,
    _dir: tempfile::TempDir,
}

impl Overloaded {
    async fn start(graph: v1::JobGraph, cores: u32) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let mut worker = FakeWorker::connect(&served, v1::Register { cores, ..register("a", 2) }).await;
        worker.next().await.expect("it is registered");
        let id = served.submit(graph).await;
        let deploy = worker.run_alone().await;
        served.until_state(&id, JobState::Running, |_| ()).await;
        Overloaded { served, worker, id, deploy, seconds: 0, _dir: dir }
    }

    /// The task takes a core, and reads a third of what arrives.
    async fn run(&mut self, seconds: u64) -> v1::Scaling {
        for _ in 0..seconds / 5 {
            self.served.clock.advance(Duration::from_secs(5));
            self.seconds += 5;
            let (busy_ms, rows) = (self.seconds * 1000, self.seconds * 100);
            let mut metrics = v1::TaskMetrics { busy_ms, cpu_us: Some(busy_ms * 1000), ..counted(rows) };
            let lag = v1::Gauge {
                name: metric::RECORDS_LAG.into(),
                value: 2.0 * rows as f64,
                ..Default::default()
            };
            metrics.operators[0].gauges.push(lag);
            let (token, task) = (self.deploy.token.clone(), Some(self.deploy.tasks[0]));
            let tasks = vec![v1::TaskReport { token, task, metrics: Some(metrics), alignment: None }];
            let beat = v1::Heartbeat { sequence: self.seconds, tasks, ..Default::default() };
            self.worker.send(Report::Heartbeat(beat)).await;
            self.served.until(&self.id, |job| job.source_records == rows, |_| ()).await;
        }
        self.served.details(&self.id).await.vitals.and_then(|of| of.scaling).unwrap_or_default()
    }

    async fn workers_wanted(&mut self) -> u32 {
        let cluster = self.served.client.get_cluster(v1::GetClusterRequest::default()).await;
        cluster.expect("it answers").into_inner().workers_wanted
    }
}

#[tokio::test]
async fn advice_alone_changes_nothing_and_waiting_jobs_want_workers() {
    let mut job = Overloaded::start(job(1, 6), 8).await;
    let advice = job.run(100).await;
    assert_eq!((advice.advised_parallelism, advice.is_enabled), (2, false), "{}", advice.reason);
    let events = job.served.details(&job.id).await.timeline.unwrap_or_default().events;
    assert!(events.iter().all(|event| event.kind != "ordered"), "{events:?}");
    let rescale = v1::RescaleJobRequest { job_id: job.id.clone(), parallelism: 4 };
    job.served.client.rescale_job(rescale).await.expect_err("there are two slots");
    assert_eq!(job.workers_wanted().await, 3);
    job.run(90).await;
    assert_eq!(job.workers_wanted().await, 2);
    let waiting = job.served.submit(job_with(4, 4, &[])).await;
    job.served.until(&waiting, |job| !job.waiting_for.is_empty(), |_| ()).await;
    assert_eq!(job.workers_wanted().await, 4, "three for five slots, and a spare");
    job.served.kill();
}

#[tokio::test]
async fn enabled_autoscaler_takes_the_free_slots_and_wants_more() {
    let mut job =
        Overloaded::start(job_with(1, 6, &[ENABLED, ("execution.checkpointing.interval", "70 s")]), 8).await;
    job.run(70).await;
    job.worker.checkpoint(&job.deploy).await;
    assert!(job.run(30).await.reason.contains("2 of 6 slots"));
    assert_eq!(job.workers_wanted().await, 4);
    let checkpoint = job.worker.trigger().await.checkpoint_id;
    job.run(100).await;
    assert_eq!(
        job.served.state(&job.id).await,
        JobState::Running,
        "going back would repeat rows in its sink"
    );
    job.worker.acknowledge(&job.deploy, checkpoint).await;
    let publish = job.worker.publish().await;
    job.worker.cancel().await;
    job.worker.answer(&publish, None).await;
    job.worker.completed().await;
    job.worker.report_all(&job.deploy, TaskState::Canceled).await;
    assert_eq!(job.worker.run_alone().await.tasks.len(), 2);
    job.served.kill();
}

#[tokio::test]
async fn plan_and_cores_limit_the_parallelism() {
    let mut pinned = job_with(1, 6, &[ENABLED]);
    pinned.operators[0].parallelism = Some(1);
    for (graph, reason, workers) in [
        (pinned, "by its own parallelism", 3),
        (job_with(1, 1, &[ENABLED]), "by the partitions of its source; the cores of its workers are full", 3),
        (job_with(1, 6, &[ENABLED, ("pipeline.max-parallelism", "1")]), "pipeline.max-parallelism", 3),
        (job_with(1, 6, &[ENABLED]), "too few cores", 7),
    ] {
        let mut job = Overloaded::start(graph, 1).await;
        let advice = job.run(100).await;
        assert!(advice.advised_parallelism == 1 && advice.reason.contains(reason), "{advice:?}");
        assert_eq!(job.workers_wanted().await, workers, "{reason}");
        job.served.kill();
    }
}

#[tokio::test]
async fn rescale_starts_from_the_last_checkpoint_if_another_is_stuck() {
    // The autoscaler decides after 90 s: behind a periodic checkpoint, or with one of its own.
    for (interval, first_s) in [("40 s", 40), ("70 s", 70)] {
        let config = [
            ENABLED,
            ("execution.checkpointing.interval", interval),
            ("execution.checkpointing.timeout", "10 h"),
            ("execution.rescale.checkpoint-timeout", "10 s"),
        ];
        let mut job = Overloaded::start(job_with(1, 2, &config), 8).await;
        job.run(first_s).await;
        assert_eq!(job.worker.checkpoint(&job.deploy).await, 1);
        job.run(95 - first_s).await;
        assert_eq!(job.worker.trigger().await.checkpoint_id, 2);
        // Planning takes real time, and the deadline begins after it.
        while job.served.state(&job.id).await == JobState::Running {
            assert!(job.seconds < 10_000, "it still waits");
            job.run(5).await;
        }
        job.worker.cancel().await;
        job.worker.report_all(&job.deploy, TaskState::Canceled).await;
        let again = job.worker.run_alone().await;
        assert_eq!((again.tasks.len(), positions(&again)), (2, vec![(0, Some(1)), (1, Some(1))]));
        assert_eq!(job.served.details(&job.id).await.restart_count, 0);
        job.served.kill();
    }
}
