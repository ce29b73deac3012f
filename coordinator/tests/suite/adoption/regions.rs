//! Regions that restart while the others run on, and what the next coordinator makes of them. Fake workers
//! expect each order in turn, so one that a worker must not get fails the test.

use std::time::Duration;

use weir_core::Value;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, TaskState};

use super::nothing;
use crate::support::*;

/// One restart, without a pause. Checkpoints come when the test asks for them.
const CONFIG: [(&str, &str); 4] = [
    ("restart-strategy.type", "fixed-delay"),
    ("restart-strategy.fixed-delay.attempts", "1"),
    ("restart-strategy.fixed-delay.delay", "0 s"),
    ("execution.checkpointing.interval", "10 h"),
];

async fn attach(served: &Served, id: &str) -> FakeWorker {
    attach_with(served, id, 1).await
}

async fn attach_with(served: &Served, id: &str, slots: u32) -> FakeWorker {
    let mut worker = FakeWorker::connect(served, register(id, slots)).await;
    assert!(matches!(worker.next().await, Some(Order::Registered(_))));
    worker
}

fn numbers(deploy: &v1::Deploy) -> (u32, u32) {
    deploy.token.as_ref().map(|token| (token.attempt, token.region_attempt)).expect("a token")
}

fn running(deploy: &v1::Deploy) -> v1::TaskStateChanged {
    change(deploy, &deploy.tasks[0], TaskState::Running)
}

/// A job of two regions, each on a worker. The first worker publishes.
struct Job {
    dir: tempfile::TempDir,
    served: Served,
    id: String,
    workers: Vec<FakeWorker>,
    deploys: Vec<v1::Deploy>,
}

impl Job {
    async fn running(graph: v1::JobGraph) -> Job {
        Job::running_in(graph, 1).await
    }

    /// The same with so many regions on each worker.
    async fn running_in(graph: v1::JobGraph, slots: u32) -> Job {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let mut workers =
            vec![attach_with(&served, "a", slots).await, attach_with(&served, "b", slots).await];
        let id = served.submit(graph).await;
        let deploys = futures::future::join_all(workers.iter_mut().map(FakeWorker::run_alone)).await;
        served.until_state(&id, JobState::Running, nothing).await;
        Job { dir, served, id, workers, deploys }
    }

    /// Checkpoint 1 is published.
    async fn settled(config: &[(&str, &str)]) -> Job {
        let mut job = Job::running(job_with(2, 4, &[&CONFIG, config].concat())).await;
        job.checkpoint().await;
        job
    }

    fn ask(&self, savepoint: bool) {
        let directory =
            if savepoint { self.dir.path().join("sp").display().to_string() } else { String::new() };
        let request = v1::TakeCheckpointRequest { job_id: self.id.clone(), savepoint, directory };
        let mut client = self.served.client.clone();
        tokio::spawn(async move { client.take_checkpoint(request).await });
    }

    async fn commit(&mut self) -> v1::Publish {
        for (worker, deploy) in self.workers.iter_mut().zip(&self.deploys) {
            let checkpoint = worker.trigger().await.checkpoint_id;
            worker.acknowledge(deploy, checkpoint).await;
        }
        self.workers[0].publish().await
    }

    async fn confirm(&mut self, publish: &v1::Publish) {
        self.workers[0].answer(publish, None).await;
        for worker in &mut self.workers {
            assert_eq!(worker.completed().await, publish.checkpoint_id);
        }
    }

    async fn checkpoint(&mut self) {
        self.ask(false);
        let publish = self.commit().await;
        self.confirm(&publish).await;
    }

    async fn fail(&self, region: usize) {
        let (failure, state) = (Some(failure("sink-io", "external")), TaskState::Failed.into());
        self.workers[region]
            .report(v1::TaskStateChanged { failure, state, ..running(&self.deploys[region]) })
            .await;
    }

    async fn fail_second_alone(&mut self) {
        self.fail(1).await;
        let order = self.workers[1].next().await;
        assert!(matches!(order, Some(Order::CancelTask(_))), "{order:?}");
    }

    /// The next order to a worker. The clock goes on in steps between which the coordinator has its turn.
    async fn next_as_time_passes(&mut self, worker: usize) -> Order {
        let passes = async {
            loop {
                self.served.list().await;
                self.served.clock.advance(Duration::from_millis(50));
            }
        };
        tokio::select! {
            order = self.workers[worker].next() => order.expect("an order"),
            () = passes => unreachable!("time does not end"),
        }
    }

    /// Returns the deployment that is replaced.
    async fn second_runs_again(&mut self) -> v1::Deploy {
        let again = self.workers[1].run_alone().await;
        std::mem::replace(&mut self.deploys[1], again)
    }

    /// Waits for the first event of a kind, which has to contain these words.
    async fn is_told(&mut self, kind: &str, words: &str) {
        let text = |details: &v1::JobDetails| {
            Some(details.timeline.as_ref()?.events.iter().find(|event| event.kind == kind)?.text.clone())
        };
        let told = text(&self.served.until(&self.id, |details| text(details).is_some(), nothing).await);
        assert!(told.as_ref().is_some_and(|told| told.contains(words)), "{told:?}");
    }

    /// The whole job restarts for this reason, and that counts once.
    async fn restarts_whole(mut self, why: &str) {
        self.is_told("full-restart", why).await;
        while !matches!(self.workers[0].next().await.expect("an order"), Order::Cancel(_)) {}
        assert_eq!(self.served.details(&self.id).await.restart_count, 1);
        self.served.kill();
    }

    /// Another coordinator leads, and the second worker reports this task to it.
    async fn succeed(self, second: v1::TaskStateChanged) -> Job {
        self.served.kill();
        let served = Served::start_mortal(self.dir.path()).await;
        let mut workers = Vec::new();
        for (worker, task) in self.workers.into_iter().zip([running(&self.deploys[0]), second]) {
            workers.push(worker.come_back(&served, vec![task]).await);
        }
        Job { served, workers, ..self }
    }
}

#[tokio::test]
async fn lost_region_goes_on_in_a_standby_slot_with_its_own_state() {
    let mut job = Job::settled(&[]).await;
    job.workers[1] = attach(&job.served, "standby").await;
    job.second_runs_again().await;
    let again = &job.deploys[1];
    assert_eq!((numbers(again), positions(again)), ((1, 2), vec![(1, Some(1)), (3, Some(1))]));
    let mut own = kept(again, &again.tasks[0], 1, &[]);
    own.operators[0].state.splits.clear();
    assert_eq!(weir_checkpoint::TaskState::decode(&again.restores[0].state, "").expect("readable"), own);
    job.checkpoint().await;
    job.is_told("restarting", "1 of 2 tasks will start again at once, from checkpoint 1").await;
    let cluster = job.served.client.get_cluster(v1::GetClusterRequest {}).await.expect("an answer");
    assert_eq!(cluster.into_inner().slots_available, 0);
    job.fail(0).await;
    job.is_told("gives-up", "after 1 restarts").await;
    job.served.kill();
}

#[tokio::test]
async fn checkpoint_that_the_failed_task_has_answered_is_aborted_and_its_later_reports_are_refused() {
    let mut job = Job::settled(&[]).await;
    job.ask(false);
    for worker in &mut job.workers {
        worker.trigger().await;
    }
    job.workers[1].acknowledge(&job.deploys[1], 2).await;
    job.fail_second_alone().await;
    job.workers[0].acknowledge(&job.deploys[0], 2).await;
    for worker in &mut job.workers {
        assert_eq!(worker.aborted().await, 2);
    }
    // It waits until the region runs.
    job.ask(false);
    let old = job.second_runs_again().await;
    job.workers[1].report(finished(&old, &old.tasks[0], 7)).await;
    assert_eq!(parts(&job.commit().await), ["0-3", "1-3"]);
    job.served.kill();
}

#[tokio::test]
async fn region_times_out_only_when_its_restore_stands_still() {
    let mut job = Job::settled(&[]).await;
    job.fail_second_alone().await;
    job.workers[1].restores_until_it_is_stuck(&mut job.served, &job.id).await;
    job.served.kill();
}

#[tokio::test]
async fn region_waits_until_its_committed_output_is_published() {
    let mut job = Job::settled(&[]).await;
    job.ask(false);
    let publish = job.commit().await;
    job.fail_second_alone().await;
    // Answered after a write of the metadata, which a placement would have been part of.
    let stop = v1::StopJobRequest { job_id: job.id.clone(), drain: true, ..v1::StopJobRequest::default() };
    job.served.client.stop_job(stop).await.expect("accepted");
    for worker in &mut job.workers {
        assert!(matches!(worker.next().await, Some(Order::Stop(_))));
    }
    job.confirm(&publish).await;
    job.second_runs_again().await;
    assert_eq!(positions(&job.deploys[1]), [(1, Some(2)), (3, Some(2))]);
    assert!(matches!(job.workers[1].next().await, Some(Order::Stop(_))), "the order holds for the new task");
    job.served.kill();
}

#[tokio::test]
async fn whole_job_restarts_where_a_region_cannot_and_the_timeline_says_why() {
    let job = Job::running(job_with(2, 4, &CONFIG)).await;
    job.fail(1).await;
    job.restarts_whole("no checkpoint").await;

    let mut job = Job::settled(&[]).await;
    job.ask(true);
    job.workers[1].trigger().await;
    job.fail(1).await;
    job.restarts_whole("savepoint").await;

    let mut job = Job::settled(&[]).await;
    job.workers.pop();
    job.restarts_whole("no free slots").await;

    let mut job = Job::settled(&[("restart-strategy.fixed-delay.delay", "1 s")]).await;
    job.fail_second_alone().await;
    job.fail(0).await;
    job.restarts_whole("every region").await;
}

#[tokio::test]
async fn failover_strategy_full_spares_no_region() {
    let mut job = Job::settled(&[("jobmanager.execution.failover-strategy", "full")]).await;
    job.fail(1).await;
    job.workers[1].cancel().await;
    job.workers[0].cancel().await;
    job.served.kill();
}

#[tokio::test]
async fn next_coordinator_adopts_a_restarted_region_and_splits_that_were_found_meanwhile() {
    let mut graph = job_with(2, 2, &CONFIG);
    let settings =
        [("splits", 2), ("found", 4)].map(|(name, count)| (name.to_owned(), Value::Integer(count)));
    graph.operators[0].settings = Some(weir_proto::convert::map_to_struct(&settings.into()));
    let mut job = Job::running(graph).await;
    job.checkpoint().await;
    job.served.clock.advance(Duration::from_secs(1));
    for (worker, deploy) in job.workers.iter_mut().zip(&mut job.deploys) {
        let Some(Order::AddSplits(order)) = worker.next().await else { panic!("no new splits") };
        deploy.splits.extend(order.assignment);
    }
    job.fail_second_alone().await;
    job.second_runs_again().await;
    assert_eq!(positions(&job.deploys[1]), [(1, Some(1)), (3, None)]);
    let second = running(&job.deploys[1]);
    let mut job = job.succeed(second).await;
    for worker in &mut job.workers {
        worker.start().await;
        worker.aborted().await;
        worker.completed().await;
    }
    // Split 3 is written down, and split 2 is not.
    job.commit().await;
    job.served.kill();
}

#[tokio::test]
async fn next_coordinator_takes_no_replaced_task_for_its_successor() {
    let mut job = Job::settled(&[]).await;
    job.fail_second_alone().await;
    let old = job.second_runs_again().await;
    let mut job = job.succeed(running(&old)).await;
    assert!(
        matches!(job.workers[1].next().await, Some(Order::CancelTask(order)) if order.token == old.token)
    );
    job.workers[0].cancel().await;
    job.workers[0].report_all(&job.deploys[0], TaskState::Canceled).await;
    assert_eq!(numbers(&job.workers[0].deploy().await), (3, 0), "parts of the region have the number 2");
    job.served.kill();
}

#[tokio::test]
async fn regions_restart_once_between_two_checkpoints() {
    let mut job = Job::settled(&[("restart-strategy.fixed-delay.attempts", "3")]).await;
    job.fail_second_alone().await;
    job.second_runs_again().await;
    job.checkpoint().await;
    job.fail_second_alone().await;
    job.second_runs_again().await;
    job.fail(1).await;
    job.workers[1].cancel().await;
    job.is_told("full-restart", "restarted already").await;
    job.served.kill();
}

#[tokio::test]
async fn whole_job_restarts_when_the_worker_of_another_region_is_drained() {
    let mut job = Job::settled(&[]).await;
    let _spare = attach(&job.served, "spare").await;
    let drain = v1::CordonWorkersRequest { workers: vec!["a".to_owned()], drain: true, ..Default::default() };
    job.served.client.cordon_workers(drain).await.expect("accepted");
    job.fail(1).await;
    job.restarts_whole("to be emptied").await;
}

#[tokio::test]
async fn region_waits_for_as_long_as_a_publication_makes_progress() {
    let mut job = Job::settled(&[]).await;
    job.ask(false);
    let publish = job.commit().await;
    job.fail_second_alone().await;
    job.served.clock.advance(Duration::from_secs(40));
    let underway = v1::Published { is_underway: true, ..published(&publish) };
    job.workers[0].send(Report::Published(underway.clone())).await;
    // Reports are handled in order, and this one can be seen.
    job.workers[0].report(finished(&job.deploys[0], &job.deploys[0].tasks[0], 7)).await;
    job.served.until(&job.id, |details| details.source_records == 7, nothing).await;
    job.served.clock.advance(Duration::from_secs(40));
    job.workers[0].send(Report::Published(underway)).await;
    job.confirm(&publish).await;
    assert_eq!(numbers(&job.workers[1].deploy().await), (1, 2));
    job.served.kill();
}

/// The job would give up its slots, and get none on the drained worker.
#[tokio::test]
async fn region_restarts_alone_beside_a_drain_that_waits_for_room() {
    let mut job = Job::settled(&[]).await;
    let workers = vec!["a".to_owned()];
    let spare = attach(&job.served, "spare").await;
    let drain = v1::CordonWorkersRequest { workers, drain: true, ..Default::default() };
    job.served.client.cordon_workers(drain).await.expect("accepted");
    drop(spare);
    job.served.until_workers(2).await;
    job.fail(1).await;
    let deploy = loop {
        match job.workers[1].next().await.expect("an order") {
            Order::Deploy(deploy) => break deploy,
            order => assert!(!matches!(order, Order::Cancel(_)), "the whole job restarts"),
        }
    };
    assert_eq!(numbers(&deploy), (1, 2));
    job.served.kill();
}

#[tokio::test]
async fn publication_that_fails_in_the_pause_of_a_region_belongs_to_its_restart() {
    let mut job = Job::settled(&[("restart-strategy.fixed-delay.delay", "50 min")]).await;
    job.ask(false);
    let mut publish = job.commit().await;
    job.fail_second_alone().await;
    loop {
        job.workers[0].answer(&publish, Some(failure("sink-io", "external"))).await;
        match job.next_as_time_passes(0).await {
            Order::Publish(again) => publish = again,
            _ => break,
        }
    }
    let details = job.served.details(&job.id).await;
    assert_eq!((job.served.state(&job.id).await, details.restart_count), (JobState::Restarting, 1));
    job.served.kill();
}

#[tokio::test]
async fn tasks_that_fail_together_speak_once_against_their_worker() {
    let pause = [("restart-strategy.fixed-delay.delay", "30 s")];
    let mut job = Job::running_in(job_with(6, 6, &[&CONFIG[..], &pause].concat()), 3).await;
    let _spare = attach_with(&job.served, "spare", 3).await;
    job.checkpoint().await;
    for task in &job.deploys[1].tasks {
        let failed = change(&job.deploys[1], task, TaskState::Failed);
        let failure = Some(failure("sink-io", "external"));
        job.workers[1].report(v1::TaskStateChanged { failure, ..failed }).await;
        assert!(matches!(job.workers[1].next().await, Some(Order::CancelTask(_))));
    }
    let order = job.next_as_time_passes(1).await;
    assert!(matches!(&order, Order::Deploy(deploy) if numbers(deploy) == (1, 2)), "{order:?}");
    job.served.kill();
}
