//! Adoption: a coordinator that is restarted within the lease continues with the running tasks. Uses fake
//! workers; the whole-system tests show the same with real processes.

mod regions;
mod take_over;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::*;
use weir_core::planted;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::{self, JobState, TaskState};
use weir_testkit::clock::FakeClock;

fn nothing(_: &FakeClock) {}

fn running(deploy: &v1::Deploy) -> Vec<v1::TaskStateChanged> {
    deploy.tasks.iter().map(|task| change(deploy, task, TaskState::Running)).collect()
}

/// A job on two workers, one task on each.
struct Pair {
    dir: tempfile::TempDir,
    served: Served,
    id: String,
    workers: Vec<(FakeWorker, v1::Deploy)>,
}

impl Pair {
    async fn running() -> Pair {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let mut workers =
            vec![FakeWorker::attach(&served, "a", 1).await, FakeWorker::attach(&served, "b", 1).await];
        let id = served.submit(job(2, 2)).await;
        let mut deploys = Vec::new();
        for worker in &mut workers {
            let deploy = worker.deploy().await;
            worker.report_all(&deploy, TaskState::Initializing).await;
            deploys.push(deploy);
        }
        for (worker, deploy) in workers.iter_mut().zip(&deploys) {
            worker.start().await;
            worker.report_all(deploy, TaskState::Running).await;
        }
        served.until_state(&id, JobState::Running, nothing).await;
        Pair { dir, served, id, workers: workers.into_iter().zip(deploys).collect() }
    }

    /// Brings a checkpoint to its commit; what is ordered next is the publication.
    async fn commit(&mut self) -> u64 {
        self.served.clock.advance(Duration::from_secs(10));
        let mut checkpoint = 0;
        for (worker, deploy) in &mut self.workers {
            checkpoint = worker.trigger().await.checkpoint_id;
            worker.acknowledge(deploy, checkpoint).await;
        }
        checkpoint
    }

    /// The coordinator dies, and another takes its place; each worker tells it that its tasks are in this
    /// state.
    async fn succeed(self, states: [TaskState; 2]) -> Pair {
        let Pair { dir, served, id, workers } = self;
        served.kill();
        let served = Served::start_mortal(dir.path()).await;
        let mut back = Vec::new();
        for ((worker, deploy), state) in workers.into_iter().zip(states) {
            let tasks = deploy.tasks.iter().map(|task| match state {
                TaskState::Finished => finished(&deploy, task, 3),
                state => change(&deploy, task, state),
            });
            back.push((worker.come_back(&served, tasks.collect()).await, deploy));
        }
        Pair { dir, served, id, workers: back }
    }

    /// Orders a stop with a savepoint, until the workers have its barrier. Nobody will answer the order.
    async fn begin_stop(&mut self) {
        let directory = self.dir.path().join("savepoints").display().to_string();
        let stop = v1::StopJobRequest {
            job_id: self.id.clone(),
            savepoint: true,
            savepoint_directory: format!("file://{directory}"),
            ..v1::StopJobRequest::default()
        };
        let mut client = self.served.client.clone();
        tokio::spawn(async move { client.stop_job(stop).await });
        for (worker, _) in &mut self.workers {
            assert_eq!(worker.trigger().await.after_barrier(), v1::AfterBarrier::Stop);
        }
    }

    /// The coordinator dies, and another takes its place, on the thread of the test. The workers do not know
    /// it yet.
    async fn without_workers(self) -> Pair {
        self.served.kill();
        let served = Served::start_with(self.dir.path(), |config| config.lease = Duration::from_secs(3600));
        Pair { served: served.await, ..self }
    }

    /// A worker registers, with its task running.
    async fn comes_back(&mut self, index: usize) {
        let (worker, deploy) = self.workers.remove(index);
        let worker = worker.come_back(&self.served, running(&deploy)).await;
        self.workers.insert(index, (worker, deploy));
    }

    /// The master has handled what was sent to it so far, and still looks for tasks.
    async fn still_looks(&mut self) {
        let request = v1::TakeCheckpointRequest { job_id: self.id.clone(), ..Default::default() };
        let refusal = self.served.client.take_checkpoint(request).await.expect_err("no task is known");
        assert!(refusal.message().contains("the job is INITIALIZING"), "{refusal:?}");
    }

    /// Both tasks are cancelled, and the next attempt begins only when both have ended.
    async fn restarts_after_both(&mut self) {
        for (worker, _) in &mut self.workers {
            worker.cancel().await;
        }
        let [(first, first_deploy), (second, second_deploy)] = &mut self.workers[..] else { panic!("two") };
        first.report_all(first_deploy, TaskState::Canceled).await;
        let states = |details: &v1::JobDetails| {
            details.vertices[0].subtasks.iter().map(v1::SubtaskDetails::state).collect::<BTreeSet<_>>()
        };
        let details =
            self.served.until(&self.id, |job| states(job) != [TaskState::Canceling].into(), nothing).await;
        assert_eq!(states(&details), [TaskState::Canceling, TaskState::Canceled].into());
        second.report_all(second_deploy, TaskState::Canceled).await;
        assert_eq!(first.deploy().await.token.map(|token| token.attempt), Some(2));
    }

    /// Expects the orders that adopted tasks get: start, and no checkpoint is in progress.
    async fn adopted(&mut self) {
        for (worker, _) in &mut self.workers {
            worker.start().await;
            assert!(worker.aborted().await > 0);
        }
        self.served.until_state(&self.id, JobState::Running, nothing).await;
        assert_eq!(self.served.details(&self.id).await.restart_count, 0);
    }
}

/// Every restart of a coordinator restarted every job.
#[tokio::test]
async fn tasks_go_on_and_so_do_checkpoints() {
    let mut pair = Pair::running().await;
    let first = pair.commit().await;
    let publish = pair.workers[0].0.publish().await;
    pair.workers[0].0.answer(&publish, None).await;
    for (worker, _) in &mut pair.workers {
        assert_eq!(worker.completed().await, first);
    }
    let mut pair = pair.succeed([TaskState::Running, TaskState::Running]).await;
    pair.adopted().await;
    for (worker, _) in &mut pair.workers {
        let mut word = worker.next().await;
        if let Some(Order::Publish(again)) = &word {
            // The coordinator before may have died before it wrote down that this is visible.
            worker.answer(again, None).await;
            word = worker.next().await;
        }
        let Some(Order::CheckpointCompleted(completed)) = word else {
            panic!("expected the word, came {word:?}")
        };
        assert_eq!(completed.checkpoint_id, first, "the word may have been lost");
    }
    let details = pair.served.details(&pair.id).await;
    let latest = details.checkpoints.expect("they are shown").latest;
    let is_shown = |one: &v1::CheckpointDetails| one.checkpoint_id == first && one.path.ends_with("/chk-1");
    assert!(latest.iter().any(is_shown), "whoever cancels the job now can go on from it: {latest:?}");
    let next = pair.commit().await;
    assert!(next > first, "{next}: no id is given twice");
    let publish = pair.workers[0].0.publish().await;
    let token = publish.token.as_ref().map(|token| (token.term, token.attempt));
    assert_eq!((parts(&publish).len(), token), (2, Some((2, 1))), "the attempt keeps its name");
    pair.served.ended().await;
}

/// Carries a12 of the failure list, for a job that does not restart.
#[tokio::test]
async fn a12_committed_output_is_published_by_the_successor() {
    let mut pair = Pair::running().await;
    let checkpoint = pair.commit().await;
    pair.workers[0].0.publish().await;
    let mut pair = pair.succeed([TaskState::Running, TaskState::Running]).await;
    pair.adopted().await;
    let publish = pair.workers[0].0.publish().await;
    assert_eq!((publish.checkpoint_id, publish.discard, parts(&publish).len()), (checkpoint, false, 2));
    pair.workers[0].0.answer(&publish, None).await;
    for (worker, _) in &mut pair.workers {
        assert_eq!(worker.completed().await, checkpoint);
    }
    pair.served.ended().await;
}

#[tokio::test]
async fn job_that_finished_while_nobody_led_is_published() {
    let pair = Pair::running().await;
    let mut pair = pair.succeed([TaskState::Finished, TaskState::Finished]).await;
    for (worker, _) in &mut pair.workers {
        worker.start().await;
        worker.aborted().await;
    }
    let publish = pair.workers[0].0.publish().await;
    assert_eq!((publish.discard, publish.committables.len()), (false, 2));
    pair.workers[0].0.answer(&publish, None).await;
    pair.served.until_state(&pair.id, JobState::Finished, nothing).await;
    pair.served.ended().await;
}

/// A task of a worker that died with the coordinator leaves its neighbours waiting for ever.
#[tokio::test]
async fn lost_worker_restarts_the_job_when_the_others_have_ended() {
    let Pair { dir, served, id, mut workers } = Pair::running().await;
    served.kill();
    drop(workers.pop());
    let mut served = Served::start_mortal(dir.path()).await;
    let (worker, deploy) = workers.pop().expect("the other");
    let tasks = vec![change(&deploy, &deploy.tasks[0], TaskState::Running)];
    let mut worker = worker.come_back(&served, tasks).await;
    worker.cancel().await;
    worker.report_all(&deploy, TaskState::Canceled).await;
    let mut other = FakeWorker::attach(&served, "c", 1).await;
    let (again, _) = (worker.deploy().await, other.deploy().await);
    let token = again.token.expect("a token");
    assert_eq!((token.term, token.attempt), (3, 2));
    served.until_state(&id, JobState::Restarting, nothing).await;
    served.ended().await;
}

/// The sources had ended after the barrier of a savepoint that nobody knew any more: the job finished
/// without its rest.
#[tokio::test]
async fn tasks_that_were_being_stopped_with_a_savepoint_do_not_go_on() {
    let mut pair = Pair::running().await;
    pair.begin_stop().await;
    let mut pair = pair.succeed([TaskState::Finished, TaskState::Running]).await;
    for (worker, deploy) in &mut pair.workers {
        match worker.next().await {
            Some(Order::Cancel(_)) => worker.report_all(deploy, TaskState::Canceled).await,
            order => panic!("expected Cancel, came {order:?}"),
        }
    }
    let again = pair.workers[0].0.deploy().await;
    assert_eq!(again.token.map(|token| token.attempt), Some(2));
    pair.served.ended().await;
}

/// Nobody looked for such tasks: the next attempt began at once, beside them.
#[tokio::test]
async fn tasks_that_cannot_be_adopted_end_before_the_next_attempt() {
    let mut pair = Pair::running().await;
    pair.begin_stop().await;
    let mut pair = pair.without_workers().await;
    pair.comes_back(0).await;
    pair.still_looks().await;
    pair.comes_back(1).await;
    pair.restarts_after_both().await;
    pair.served.ended().await;
}

/// The next master took workers that had not registered yet for lost, and began an attempt beside their
/// tasks.
#[tokio::test]
async fn master_that_panics_during_the_adoption_leaves_no_task_running() {
    let mut pair = Pair::running().await.without_workers().await;
    pair.comes_back(0).await;
    pair.still_looks().await;
    planted::plant_here(Some(planted::MASTER_PANICS));
    let request =
        v1::TakeCheckpointRequest { job_id: pair.id.clone(), savepoint: true, ..Default::default() };
    let lost = pair.served.client.take_checkpoint(request).await.expect_err("the master panics");
    planted::plant_here(None);
    let has_next_master = |details: &v1::JobDetails| {
        details.timeline.iter().flat_map(|all| &all.events).any(|event| event.kind == "coordinator-failure")
    };
    pair.served.until(&pair.id, has_next_master, nothing).await;
    pair.still_looks().await;
    pair.comes_back(1).await;
    pair.restarts_after_both().await;
    assert_eq!(lost.code(), tonic::Code::Unknown, "it is no refusal: {lost:?}");
    pair.served.ended().await;
}

/// The job waited for the end of its tasks until the time for a cancel was over.
#[tokio::test]
async fn worker_that_comes_back_and_dies_is_not_waited_for() {
    let mut pair = Pair::running().await.without_workers().await;
    pair.comes_back(0).await;
    pair.still_looks().await;
    drop(pair.workers.remove(0));
    pair.served.until_workers(0).await;
    pair.still_looks().await;
    pair.comes_back(0).await;
    let (worker, deploy) = &mut pair.workers[0];
    worker.cancel().await;
    let details = pair.served.details(&pair.id).await;
    let states = details.vertices[0].subtasks.iter().map(v1::SubtaskDetails::state);
    assert_eq!(states.filter(|state| *state == TaskState::Canceling).count(), 1);
    worker.report_all(deploy, TaskState::Canceled).await;
    let _other = FakeWorker::attach(&pair.served, "c", 1).await;
    worker.deploy().await;
    pair.served.ended().await;
}

/// The answer to a registration was lost. The end of that session was taken for the end of its tasks.
#[tokio::test]
async fn worker_that_registers_twice_keeps_its_tasks() {
    let mut pair = Pair::running().await.without_workers().await;
    pair.comes_back(0).await;
    pair.still_looks().await;
    let (worker, deploy) = pair.workers.remove(0);
    pair.workers.insert(0, (worker.register_again(&pair.served, running(&deploy)).await, deploy));
    pair.comes_back(1).await;
    pair.adopted().await;
    pair.served.ended().await;
}
