//! Promises of the coordinator, and failures after them: the committed end of a job, accepted orders of
//! users, a coordinator that no longer leads. With fake workers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::*;
use tonic::Code;
use tonic::transport::Channel;
use weir_core::Value;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::job_service_client::JobServiceClient;
use weir_proto::v1::{self, JobState, TaskState};
use weir_testkit::clock::FakeClock;

fn nothing(_: &FakeClock) {}

fn job_file(dir: &Path, job: &str) -> PathBuf {
    dir.join("jobs").join(format!("{job}.job"))
}

fn cancel(id: &str) -> v1::CancelJobRequest {
    v1::CancelJobRequest { job_id: id.to_owned(), ..Default::default() }
}

/// Fails every try to publish the end until the job gives up or backs off.
async fn fail_to_publish(served: &mut Served, worker: &mut FakeWorker, id: &str, until: JobState) {
    for _ in 0..3 {
        let publish = tokio::select! {
            publish = worker.publish() => publish,
            () = served.until_state(id, until, |clock| clock.advance(Duration::from_micros(500))) => {
                panic!("{until:?} before all tries")
            }
        };
        assert!(!publish.discard);
        worker.answer(&publish, Some(failure("sink-io", "external"))).await;
    }
    served.until_state(id, until, nothing).await;
}

/// The next order to publish, while time passes. Not much faster than the real time: metadata is written to a
/// real disk, and when that took seconds, the worker was lost meanwhile.
async fn publish_later(served: &Served, worker: &mut FakeWorker) -> v1::Publish {
    loop {
        match tokio::time::timeout(Duration::from_millis(1), worker.publish()).await {
            Ok(publish) => return publish,
            Err(_) => served.clock.advance(Duration::from_millis(20)),
        }
    }
}

/// One sink of two was visible when the user canceled: the other's part was removed, and the result was half
/// there.
#[tokio::test]
async fn cancel_between_two_tries_to_publish_a_committed_end_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    fail_to_publish(&mut served, &mut worker, &id, JobState::Restarting).await;
    let refused = served.client.cancel_job(cancel(&id)).await.expect_err("the end is committed");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("is being published"), "{}", refused.message());
    let publish = publish_later(&served, &mut worker).await;
    assert_eq!((publish.discard, publish.committables.len()), (false, 1));
    worker.answer(&publish, None).await;
    served.until_state(&id, JobState::Finished, nothing).await;
    served.ended().await;
}

fn abandon(id: &str) -> v1::CancelJobRequest {
    v1::CancelJobRequest { abandon_output: true, ..cancel(id) }
}

/// Only who owns the output can say that it is not wanted any more.
#[tokio::test]
async fn committed_end_is_given_up_by_an_explicit_order_alone() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_on_files(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    fail_to_publish(&mut served, &mut worker, &id, JobState::Restarting).await;
    served.client.cancel_job(cancel(&id)).await.expect_err("the end is committed");
    let answer = served.client.cancel_job(abandon(&id)).await.expect("it is given up").into_inner();
    assert_eq!(answer.abandoned, [v1::AbandonedOutput { operator: "out".to_owned(), committable_count: 1 }]);
    let discard = worker.publish().await;
    assert_eq!((discard.discard, discard.committables.len()), (true, 1));
    worker.answer(&discard, None).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    while job_file(dir.path(), &id).exists() {
        served.clock.advance(Duration::from_secs(1));
        served.list().await;
    }
    served.ended().await;
}

/// The second order was written while the first one ended the job, which then stayed RESTARTING for ever.
#[tokio::test]
async fn two_users_can_give_up_the_end_at_the_same_time() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    fail_to_publish(&mut served, &mut worker, &id, JobState::Restarting).await;
    let mut others = [served.client.clone(), served.client.clone(), served.client.clone()];
    let orders = others.iter_mut().map(|client| client.cancel_job(abandon(&id)));
    let answers = futures::future::join_all(orders).await;
    assert!(answers.iter().any(Result::is_ok), "{answers:?}");
    let discard = publish_later(&served, &mut worker).await;
    assert_eq!((discard.discard, discard.committables.len()), (true, 1));
    worker.answer(&discard, None).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    served.ended().await;
}

/// Publishing was tried again only when the coordinator was started again.
#[tokio::test]
async fn output_of_a_job_that_gave_up_is_published_or_given_up_when_asked() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    for is_wanted in [true, false] {
        let id = served.submit(job_with(1, 1, &[NO_RESTART])).await;
        let deploy = worker.run_alone().await;
        worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
        fail_to_publish(&mut served, &mut worker, &id, JobState::Failed).await;
        assert!(served.details(&id).await.has_unpublished_output);
        if is_wanted {
            let publish = v1::PublishJobRequest { job_id: id.clone() };
            served.client.publish_job(publish).await.expect("it goes on");
        } else {
            served.client.cancel_job(abandon(&id)).await.expect("it is given up");
        }
        let order = worker.publish().await;
        assert_eq!((order.discard, order.committables.len()), (!is_wanted, 1));
        worker.answer(&order, None).await;
        let end = if is_wanted { JobState::Finished } else { JobState::Canceled };
        served.until_state(&id, end, nothing).await;
        assert!(!served.details(&id).await.has_unpublished_output);
        let again = served.client.publish_job(v1::PublishJobRequest { job_id: id }).await;
        assert_eq!(again.expect_err("nothing is left").code(), Code::FailedPrecondition);
    }
    served.ended().await;
}

/// [`job_with`] that does not restart and writes to a path.
fn job_at(path: &str) -> v1::JobGraph {
    let mut graph = job_with(1, 1, &[NO_RESTART]);
    let settings = [("path".to_owned(), Value::from(path))].into_iter().collect();
    graph.operators[1].settings = Some(weir_proto::convert::map_to_struct(&settings));
    graph
}

/// Another job could write there, and its file was replaced when the output was published. And when the
/// output was given up, the path was taken for ever.
#[tokio::test]
async fn path_is_taken_until_unpublished_output_is_given_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_at("/out")).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    fail_to_publish(&mut served, &mut worker, &id, JobState::Failed).await;
    let request = v1::SubmitJobRequest { job: Some(job_at("/out")), ..Default::default() };
    let refused = served.client.submit_job(request).await.expect("an answer").into_inner();
    let reason = refused.problems.first().map_or("", |problem| &problem.reason);
    assert!(reason.contains(&format!("weir publish {id}")), "{reason}");
    served.client.cancel_job(abandon(&id)).await.expect("it is given up");
    let discard = worker.publish().await;
    worker.answer(&discard, None).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    let next = served.submit(job_at("/out")).await;
    served.client.cancel_job(cancel(&next)).await.expect("accepted");
    served.ended().await;
}

/// Orders are numbered for each cut, and the answer to the first order to publish was taken for that to the
/// first order to discard: the job was CANCELED, and its hidden output stayed.
#[tokio::test]
async fn late_answer_to_a_publication_is_not_taken_for_that_to_a_discard() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(job(2, 2)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.clock.advance(Duration::from_secs(10));
    let checkpoint = worker.trigger().await.checkpoint_id;
    worker.acknowledge(&deploy, checkpoint).await;
    let first = worker.publish().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    served.until(&id, |details| details.source_records > 0, nothing).await;
    served.client.cancel_job(cancel(&id)).await.expect("accepted");
    worker.cancel().await;
    worker.report(change(&deploy, &deploy.tasks[1], TaskState::Canceled)).await;
    let again = worker.publish().await;
    assert_eq!((again.checkpoint_id, again.discard), (checkpoint, false));
    worker.answer(&again, None).await;
    assert_eq!(worker.completed().await, checkpoint);
    let discard = worker.publish().await;
    assert_eq!((discard.discard, discard.committables.len()), (true, 1));
    assert_eq!(discard.order_id, first.order_id, "only then does the test show something");
    worker.answer(&first, None).await;
    for _ in 0..100 {
        assert_eq!(served.state(&id).await, JobState::Cancelling);
    }
    worker.answer(&discard, None).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    served.ended().await;
}

/// The order was durable, and the job FAILED all the same: the archive spoke of an end that nobody had any
/// more, and its hidden output stayed.
#[tokio::test]
async fn output_that_was_given_up_is_discarded_by_the_next_coordinator() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with(1, 1, &[NO_RESTART])).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    fail_to_publish(&mut served, &mut worker, &id, JobState::Failed).await;
    let answer = served.client.cancel_job(abandon(&id)).await.expect("it is given up").into_inner();
    assert_eq!(answer.abandoned, [v1::AbandonedOutput { operator: "out".to_owned(), committable_count: 1 }]);
    assert!(worker.publish().await.discard);
    // Before the worker has answered.
    served.kill();
    drop(worker);
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "b", 1).await;
    let discard = publish_later(&served, &mut worker).await;
    assert_eq!((discard.discard, discard.committables.len()), (true, 1));
    worker.answer(&discard, None).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    assert!(!served.details(&id).await.has_unpublished_output);
    served.ended().await;
}

/// The only record of what was to be published went with the job that gave up.
#[tokio::test]
async fn end_of_a_job_that_gave_up_is_published_by_the_next_coordinator() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_on_files(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with(1, 1, &[NO_RESTART])).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    fail_to_publish(&mut served, &mut worker, &id, JobState::Failed).await;
    served.kill();
    drop(worker);
    let mut served = Served::start_on_files(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "b", 1).await;
    let publish = publish_later(&served, &mut worker).await;
    assert_eq!((publish.discard, publish.committables.len()), (false, 1));
    assert_eq!(served.list().await.len(), 1, "it lives again, and is not listed twice");
    assert_eq!(served.details(&id).await.source_records, 1, "what its tasks counted is still shown");
    worker.answer(&publish, None).await;
    served.until_state(&id, JobState::Finished, nothing).await;
    // Nothing is left to be done.
    while job_file(dir.path(), &id).exists() {
        served.clock.advance(Duration::from_secs(1));
        served.list().await;
    }
    served.ended().await;
}

#[tokio::test]
async fn accepted_cancel_outlives_the_coordinator() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.client.cancel_job(cancel(&id)).await.expect("accepted");
    worker.cancel().await;
    // Before the task has ended.
    served.kill();
    drop(worker);
    let mut served = Served::start_mortal(dir.path()).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    served.ended().await;
}

/// All hidden output of a job stayed when its cancel was carried out while no worker was there.
#[tokio::test]
async fn what_a_canceled_job_leaves_is_removed_by_the_next_worker_that_comes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(job(2, 2)).await;
    let deploy = worker.run_alone().await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    served.until(&id, |details| details.source_records > 0, nothing).await;
    served.client.cancel_job(cancel(&id)).await.expect("accepted");
    drop(worker);
    served.until_workers(0).await;
    for _ in 0..100 {
        assert_eq!(served.state(&id).await, JobState::Cancelling);
    }
    let mut worker = FakeWorker::attach(&served, "b", 2).await;
    let discard = publish_later(&served, &mut worker).await;
    assert_eq!((discard.discard, discard.committables.len()), (true, 1));
    worker.answer(&discard, None).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    served.ended().await;
}

/// It was told that it is accepted, and came back to life with the next coordinator.
#[tokio::test]
async fn accepted_cancel_of_a_failing_job_outlives_the_coordinator() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(job_with(2, 2, &[NO_RESTART])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let failed = v1::TaskStateChanged {
        failure: Some(failure("sink-io", "external")),
        ..change(&deploy, &deploy.tasks[0], TaskState::Failed)
    };
    worker.report(failed).await;
    worker.cancel().await;
    assert_eq!(served.state(&id).await, JobState::Failing);
    served.client.cancel_job(cancel(&id)).await.expect("accepted");
    // Before the other task has ended.
    served.kill();
    drop(worker);
    let mut served = Served::start_mortal(dir.path()).await;
    served.until_state(&id, JobState::Canceled, nothing).await;
    served.ended().await;
}

#[tokio::test]
async fn accepted_stop_outlives_a_failure_and_the_coordinator() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let stop = v1::StopJobRequest { job_id: id.clone(), drain: true, ..v1::StopJobRequest::default() };
    served.client.stop_job(stop).await.expect("accepted");
    let is_drain = |order: Option<Order>| matches!(order, Some(Order::Stop(stop)) if stop.drain);
    assert!(is_drain(worker.next().await));
    let failed = v1::TaskStateChanged {
        failure: Some(failure("exchange-lost", "external")),
        ..change(&deploy, &deploy.tasks[0], TaskState::Failed)
    };
    worker.report(failed).await;
    worker.cancel().await;
    worker.run_alone().await;
    assert!(is_drain(worker.next().await), "the next attempt is stopped too");
    served.kill();
    drop(worker);
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "b", 1).await;
    let deploy = worker.run_alone().await;
    assert!(is_drain(worker.next().await), "and that of the next coordinator");
    worker.report_all(&deploy, TaskState::Finished).await;
    served.until_state(&id, JobState::Finished, nothing).await;
    served.ended().await;
}

/// A source may see the stop before the trigger. Its operators then end, and have no state for the barrier.
#[tokio::test]
async fn stop_aborts_the_checkpoint_under_way() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    let checkpoint = worker.trigger().await.checkpoint_id;
    let stop = v1::StopJobRequest { job_id: id.clone(), drain: true, ..v1::StopJobRequest::default() };
    served.client.stop_job(stop).await.expect("accepted");
    assert_eq!(worker.aborted().await, checkpoint);
    assert!(matches!(worker.next().await, Some(Order::Stop(_))));
    worker.acknowledge(&deploy, checkpoint).await;
    worker.report_all(&deploy, TaskState::Finished).await;
    served.until_state(&id, JobState::Finished, nothing).await;
    assert_eq!(served.details(&id).await.checkpoints.unwrap_or_default().completed_count, 0);
    served.ended().await;
}

/// Carries e1 and e2 of the failure list: who no longer leads neither commits nor publishes, and stops
/// nothing.
#[tokio::test]
async fn e1_coordinator_that_is_deposed_leaves_its_jobs_as_they_are() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_on_files(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let kept = std::fs::read(job_file(dir.path(), &id)).expect("it is kept");
    std::fs::write(dir.path().join("term"), "99\n").expect("another coordinator begins its term");
    served.clock.advance(Duration::from_secs(10));
    let trigger = worker.trigger().await;
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    while !served.list().await.is_empty() {}
    assert_eq!(std::fs::read(job_file(dir.path(), &id)).expect("it is kept"), kept);
    served.begin_shutdown();
    assert!(worker.next().await.is_none(), "no order follows: the tasks are the other coordinator's");
    served.ended().await;
}

fn once(key: &str, job: v1::JobGraph) -> v1::SubmitJobOnceRequest {
    let submission = Some(v1::SubmitJobRequest { job: Some(job), ..Default::default() });
    v1::SubmitJobOnceRequest { key: key.to_owned(), submission }
}

async fn submit_once(mut client: JobServiceClient<Channel>, request: v1::SubmitJobOnceRequest) -> String {
    let answer = client.submit_job_once(request).await.expect("an answer").into_inner();
    assert_eq!(answer.problems, []);
    answer.job_id
}

/// The answer was lost, and the request that was sent again started a second job.
#[tokio::test]
async fn submission_with_a_key_starts_one_job_however_often_it_is_sent() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut ids = Vec::new();
    for _ in 0..2 {
        let mut served = Served::start_mortal(dir.path()).await;
        let config = [("pipeline.max-parallelism", "8"), ("execution.checkpointing.timeout", "5 s")];
        let submit = || submit_once(served.client.clone(), once("k", job_with(1, 1, &config)));
        ids.extend(<[String; 2]>::from(tokio::join!(submit(), submit())));
        assert_eq!(served.list().await.len(), 1);
        served.kill();
    }
    // A second start would have drawn another id.
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

/// A job got the id of one that its coordinator did not know, and with it the names of that one's files.
/// Another job with a known key was answered as accepted, and never ran.
#[tokio::test]
async fn key_never_gives_a_job_the_id_of_another() {
    let mut ids = BTreeSet::new();
    for earlier_lives in 0..2 {
        let dir = tempfile::tempdir().expect("a directory");
        // Here a coordinator draws by the number of its life.
        for _ in 0..earlier_lives {
            Served::start(dir.path()).await.ended().await;
        }
        let served = Served::start(dir.path()).await;
        for request in [once("k", job(1, 1)), once("k", job(2, 1)), once("other", job(1, 1))] {
            assert!(ids.insert(submit_once(served.client.clone(), request).await), "{ids:?}");
        }
        served.ended().await;
    }
}

/// The successor decided anew, and deleted a checkpoint that the master of the job had kept.
#[tokio::test]
async fn successor_keeps_checkpoints_that_the_master_has_not_given_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_on_files(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let retention = "execution.checkpointing.externalized-checkpoint-retention";
    let id = served.submit(job_with(1, 1, &[(retention, "DELETE_ON_CANCELLATION")])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    worker.checkpoint(&deploy).await;
    let files = [job_file(dir.path(), &id), manifests(dir.path()).remove(0)];
    served.client.cancel_job(cancel(&id)).await.expect("accepted");
    let contents = files.each_ref().map(|path| std::fs::read(path).expect("read"));
    worker.report_all(&deploy, TaskState::Canceled).await;
    served.until(&id, |_| !files[0].exists(), nothing).await;
    served.ended().await;
    for (path, bytes) in files.iter().zip(contents) {
        std::fs::create_dir_all(path.parent().expect("it has one")).expect("make");
        std::fs::write(path, bytes).expect("write");
    }
    let mut served = Served::start_on_files(dir.path()).await;
    served.until(&id, |_| !files[0].exists(), |clock| clock.advance(Duration::from_secs(1))).await;
    assert_eq!((served.state(&id).await, files[1].exists()), (JobState::Canceled, true));
    served.ended().await;
}

/// The coordinator died when the job was archived, and its checkpoints stayed for ever.
#[tokio::test]
async fn objects_of_an_ended_job_are_deleted_by_the_successor() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_on_files(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    worker.checkpoint(&deploy).await;
    let files = [job_file(dir.path(), &id), manifests(dir.path()).remove(0)];
    let contents = files.each_ref().map(|path| std::fs::read(path).expect("read"));
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    let publish = worker.publish().await;
    worker.answer(&publish, None).await;
    served.until(&id, |_| !files[0].exists(), nothing).await;
    served.ended().await;
    for (path, bytes) in files.iter().zip(contents) {
        std::fs::create_dir_all(path.parent().expect("it has one")).expect("make");
        std::fs::write(path, bytes).expect("write");
    }
    let mut served = Served::start_on_files(dir.path()).await;
    served.until(&id, |_| !files[0].exists(), |clock| clock.advance(Duration::from_secs(1))).await;
    assert_eq!((served.state(&id).await, files[1].exists()), (JobState::Finished, false));
    served.ended().await;
}
