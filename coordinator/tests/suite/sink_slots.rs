//! Sinks with slots as their workers see them: fenced before a new attempt runs, and given every cut.

use std::time::Duration;

use crate::support::*;
use weir_checkpoint::{TableScope, TableState};
use weir_connector_api::target::TARGET_TABLE;
use weir_core::Value;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, TaskState};
use weir_testkit::clock::FakeClock;

fn nothing(_: &FakeClock) {}

/// [`job`] whose sink has sink slots.
fn job_with_slots() -> v1::JobGraph {
    let mut graph = job(1, 1);
    let settings = [("slots".to_owned(), Value::Integer(3))].into_iter().collect();
    graph.operators[1].settings = Some(weir_proto::convert::map_to_struct(&settings));
    graph
}

/// Takes the order to shut out older attempts, which is the first of an attempt.
async fn fence(worker: &mut FakeWorker, attempt: u32) -> v1::Publish {
    let fence = worker.publish().await;
    assert!(fence.fence && fence.cut.is_none() && fence.committables.is_empty(), "{fence:?}");
    assert_eq!((fence.slot_count, fence.token.as_ref().map(|token| token.attempt)), (3, Some(attempt)));
    fence
}

/// A publisher of an old attempt was paused, and later continued together with the new one.
#[tokio::test]
async fn every_slot_is_fenced_before_tasks_of_an_attempt_run() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with_slots()).await;
    let first = fence(&mut worker, 1).await;
    // A fence that fails is tried again; until it holds, nothing is deployed.
    worker.answer(&first, Some(failure("sink-io", "external"))).await;
    let again = tokio::select! {
        again = fence(&mut worker, 1) => again,
        _ = served.until(&id, |_| false, |clock| clock.advance(Duration::from_millis(1))) => {
            panic!("not fenced")
        }
    };
    worker.answer(&again, None).await;
    let deploy = worker.run_alone().await;
    assert_eq!(deploy.checkpoints.as_ref().map(|setup| setup.first_checkpoint_id), Some(1));
    served.until_state(&id, JobState::Running, nothing).await;
    for checkpoint in 1..=2 {
        served.clock.advance(Duration::from_secs(10));
        assert_eq!(worker.trigger().await.checkpoint_id, checkpoint);
        let mut answer = acknowledgement(&deploy, &deploy.tasks[0], checkpoint);
        answer.state = kept(&deploy, &deploy.tasks[0], checkpoint, &[]).encode().expect("right").to_vec();
        worker.send(Report::CheckpointAcknowledged(answer)).await;
        let publish = worker.publish().await;
        assert!(publish.committables.is_empty(), "its marker moves all the same");
        assert_eq!((publish.slot_count, publish.published_checkpoint_id), (3, checkpoint - 1));
        let cut = publish.cut.clone().expect("a cut");
        assert_eq!((&cut.incarnation, cut.checkpoint_id), (&publish.incarnation, checkpoint));
        assert_eq!(cut.attempt, deploy.token);
        worker.answer(&publish, None).await;
        assert_eq!(worker.completed().await, checkpoint);
    }
    let failed = v1::TaskStateChanged {
        failure: Some(failure("task-panic", "internal")),
        ..change(&deploy, &deploy.tasks[0], TaskState::Failed)
    };
    worker.report(failed).await;
    worker.cancel().await;
    let next = tokio::select! {
        next = fence(&mut worker, 2) => next,
        _ = served.until(&id, |_| false, |clock| clock.advance(Duration::from_millis(1))) => {
            panic!("not fenced")
        }
    };
    assert_eq!((next.published_checkpoint_id, next.incarnation), (2, again.incarnation));
    served.kill();
}

#[tokio::test]
async fn published_cut_comes_again_if_the_sink_had_rows_and_saved_no_target() {
    for (rows, table, comes_again) in [(1, "other", true), (1, TARGET_TABLE, false), (0, "other", false)] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let mut worker = FakeWorker::attach(&served, "a", 1).await;
        let id = served.submit(job_with_slots()).await;
        let order = fence(&mut worker, 1).await;
        worker.answer(&order, None).await;
        let deploy = worker.run_alone().await;
        served.until_state(&id, JobState::Running, nothing).await;
        served.clock.advance(Duration::from_secs(10));
        let (checkpoint, task) = (worker.trigger().await.checkpoint_id, &deploy.tasks[0]);
        let mut state = kept(&deploy, task, checkpoint, &[]);
        let (sink, name) = (&mut state.operators[1].state, table.to_owned());
        sink.counters.insert("records-in".to_owned(), rows);
        sink.tables.push(TableState { name, version: 1, scope: TableScope::Shared, sections: Vec::new() });
        let mut answer = acknowledgement(&deploy, task, checkpoint);
        answer.state = state.encode().expect("right").to_vec();
        worker.send(Report::CheckpointAcknowledged(answer)).await;
        let first = worker.publish().await;
        worker.answer(&first, None).await;
        worker.completed().await;
        let mut failed = change(&deploy, task, TaskState::Failed);
        failed.failure = Some(failure("task-panic", "internal"));
        worker.report(failed).await;
        worker.cancel().await;
        let order = tokio::select! {
            order = fence(&mut worker, 2) => order,
            _ = served.until(&id, |_| false, |clock| clock.advance(Duration::from_millis(1))) => {
                panic!("not fenced")
            }
        };
        worker.answer(&order, None).await;
        if comes_again {
            let again = worker.publish().await;
            assert_eq!((&again.cut, again.published_checkpoint_id), (&first.cut, checkpoint));
            worker.answer(&again, None).await;
        }
        worker.run_alone().await;
        served.kill();
    }
}

#[tokio::test]
async fn slow_fence_does_not_hide_late_output_after_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with_slots()).await;
    let is_late = |checkpoint_id: u64| {
        move |job: &v1::JobDetails| {
            let mut events = job.timeline.iter().flat_map(|timeline| &timeline.events);
            events.any(|event| event.kind == "publication-delayed" && event.checkpoint_id == checkpoint_id)
        }
    };
    let a_little = |clock: &FakeClock| clock.advance(Duration::from_millis(10));
    let order = fence(&mut worker, 1).await;
    served.clock.advance(Duration::from_secs(10));
    served.until(&id, is_late(0), a_little).await;
    worker.answer(&order, None).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.clock.advance(Duration::from_secs(10));
    let checkpoint = worker.trigger().await.checkpoint_id;
    worker.acknowledge(&deploy, checkpoint).await;
    worker.publish().await;
    served.clock.advance(Duration::from_secs(10));
    served.until(&id, is_late(checkpoint), a_little).await;
    served.kill();
}

/// The default is in the stored graph, so the next coordinator need not come to the same one.
#[tokio::test]
async fn default_of_a_job_without_checkpoints_is_chosen_at_submission_and_kept() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut graph = job_with(1, 1, &[("execution.checkpointing.interval", "0 s")]);
    let settings = [("slots_without_checkpoints".to_owned(), Value::Integer(3))].into_iter().collect();
    graph.operators[1].settings = Some(weir_proto::convert::map_to_struct(&settings));
    let id = served.submit(graph).await;
    served.kill();
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let order = tokio::select! {
        order = worker.publish() => order,
        _ = served.until(&id, |_| false, |clock| clock.advance(Duration::from_millis(10))) => {
            panic!("not fenced")
        }
    };
    assert_eq!((order.fence, order.slot_count), (true, 3));
    served.kill();
}

/// A publication of many gigabytes was given up after ten minutes, although it got on, and began from the
/// start.
#[tokio::test]
async fn publication_that_gets_on_is_not_given_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with_slots()).await;
    let order = fence(&mut worker, 1).await;
    // Far less at a time than the limit: the message is on its way while the clock advances.
    for _ in 0..100 {
        served.clock.advance(Duration::from_secs(10));
        worker.send(Report::Published(v1::Published { is_underway: true, ..published(&order) })).await;
        served.details(&id).await;
    }
    worker.answer(&order, None).await;
    worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.kill();
}

/// A sink whose system has no fence relies on it: only that worker can end the publication.
#[tokio::test]
async fn fence_goes_to_the_worker_that_still_publishes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut old = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with_slots()).await;
    let first = fence(&mut old, 1).await;
    old.answer(&first, None).await;
    let deploy = old.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let mut new = FakeWorker::attach(&served, "b", 1).await;
    let cordon = v1::CordonWorkersRequest { workers: vec!["a".to_owned()], ..Default::default() };
    served.client.cordon_workers(cordon).await.expect("cordoned");
    interval(&served);
    let checkpoint = old.trigger().await.checkpoint_id;
    old.acknowledge(&deploy, checkpoint).await;
    old.publish().await;
    let failure = Some(failure("task-panic", "internal"));
    old.report(v1::TaskStateChanged { failure, ..change(&deploy, &deploy.tasks[0], TaskState::Failed) })
        .await;
    old.cancel().await;
    tokio::select! {
        _ = fence(&mut old, 2) => {}
        order = new.next() => panic!("the other worker got {order:?}"),
        _ = served.until(&id, |_| false, |clock| clock.advance(Duration::from_millis(1))) => {
            panic!("not fenced")
        }
    }
    served.kill();
}
