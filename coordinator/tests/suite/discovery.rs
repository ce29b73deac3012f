//! Splits that are discovered while a job runs, with fake workers.

use std::path::Path;
use std::time::Duration;

use crate::support::*;
use weir_core::{Clock, Value};
use weir_proto::v1;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_testkit::clock::FakeClock;

/// The next order, while time passes.
async fn next(served: &Served, worker: &mut FakeWorker) -> Order {
    loop {
        tokio::select! {
            biased;
            order = worker.next() => return order.expect("the coordinator lives"),
            () = tokio::task::yield_now() => served.clock.advance(Duration::from_millis(10)),
        }
    }
}

/// A job whose source has one split at first, and two more at each look, until it has this many.
fn job_that_finds(found: i64) -> v1::JobGraph {
    job_that_finds_with(found, &[])
}

fn job_that_finds_with(found: i64, more: &[(&str, Value)]) -> v1::JobGraph {
    let mut graph = job(1, 1);
    let settings = [("splits", Value::Integer(1)), ("found", Value::Integer(found))];
    let settings = settings.iter().chain(more).map(|(name, value)| ((*name).to_owned(), value.clone()));
    graph.operators[0].settings = Some(weir_proto::convert::map_to_struct(&settings.collect()));
    graph
}

fn indexes(splits: &[v1::Split]) -> Vec<u32> {
    splits.iter().map(|split| split.index).collect()
}

/// Carries d6 of the failure list: an order that is lost, and a checkpoint between finding and reading.
#[tokio::test]
async fn d6_found_splits_are_told_again_until_a_checkpoint_holds_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served =
        Served::start_with(dir.path(), |config| config.lease = Duration::from_secs(36_000)).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    served.submit(job_that_finds(3)).await;
    let mut deploy = worker.run_alone().await;
    assert_eq!(indexes(&deploy.splits[0].splits), [0]);
    let mut told = 0;
    let checkpoint = loop {
        match next(&served, &mut worker).await {
            Order::AddSplits(order) => {
                let assignment = order.assignment.expect("whose");
                assert_eq!(
                    (indexes(&assignment.splits), assignment.task),
                    (vec![1, 2], Some(deploy.tasks[0]))
                );
                if told == 0 {
                    deploy.splits[0].splits.extend(assignment.splits);
                }
                told += 1;
            }
            Order::TriggerCheckpoint(trigger) => break trigger.checkpoint_id,
            other => panic!("came {other:?}"),
        }
    };
    assert!(told > 1, "an order may be lost");
    worker.acknowledge(&deploy, checkpoint).await;
    // The clock is stopped, so that the next checkpoint is not due before this one is complete.
    loop {
        match worker.next().await.expect("the coordinator lives") {
            // The last time, before the answer came.
            Order::AddSplits(_) => {}
            Order::Publish(publish) => worker.answer(&publish, None).await,
            Order::CheckpointCompleted(_) => break,
            other => panic!("came {other:?}"),
        }
    }
    let after = next(&served, &mut worker).await;
    assert!(matches!(after, Order::TriggerCheckpoint(_)), "nothing is left to be told, but came {after:?}");
    served.ended().await;
}

/// The coordinator owed the tasks that it had found a look for new splits, the next attempt of the job began
/// one of its own, and both found the same file: it was read twice.
#[tokio::test]
async fn d6_attempt_after_an_adoption_looks_for_new_splits_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_that_finds(5)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, v1::JobState::Running, |_| {}).await;
    served.kill();
    let mut served = Served::start_mortal(dir.path()).await;
    let ran_on = vec![change(&deploy, &deploy.tasks[0], v1::TaskState::Running)];
    let mut worker = worker.come_back(&served, ran_on).await;
    // The splits of these tasks are asked for by a checkpoint, which they do not live to answer.
    while !matches!(worker.next().await.expect("the coordinator lives"), Order::TriggerCheckpoint(_)) {}
    let failed = v1::TaskStateChanged {
        failure: Some(failure("exchange-lost", "external")),
        ..change(&deploy, &deploy.tasks[0], v1::TaskState::Failed)
    };
    worker.report(failed).await;
    while !matches!(worker.next().await.expect("the coordinator lives"), Order::Cancel(_)) {}
    let deploy = worker.run_alone().await;
    served.until_state(&id, v1::JobState::Running, |_| {}).await;
    let mut client = served.client.clone();
    let request = v1::TakeCheckpointRequest { job_id: id, ..v1::TakeCheckpointRequest::default() };
    let taking = tokio::spawn(async move { client.take_checkpoint(request).await });
    worker.checkpoint(&deploy).await;
    taking.await.expect("no panic").expect("a checkpoint");
    for _ in 0..5 {
        let Order::AddSplits(order) = next(&served, &mut worker).await else { continue };
        assert_eq!(indexes(&order.assignment.expect("whose").splits), [3, 4]);
    }
    served.ended().await;
}

/// Runs the job and fails its task, after a checkpoint if `checkpoints` is 1.
async fn fail_once(served: &mut Served, graph: v1::JobGraph, checkpoints: u32) -> (FakeWorker, String) {
    let mut worker = FakeWorker::attach(served, "a", 1).await;
    let id = served.submit(graph).await;
    let deploy = worker.run_alone().await;
    assert_eq!(indexes(&deploy.splits[0].splits), [0]);
    served.until_state(&id, v1::JobState::Running, |_| {}).await;
    for _ in 0..checkpoints {
        let mut client = served.client.clone();
        let request = v1::TakeCheckpointRequest { job_id: id.clone(), ..Default::default() };
        let (taken, _) = tokio::join!(client.take_checkpoint(request), worker.checkpoint(&deploy));
        taken.expect("a checkpoint");
    }
    let failed = v1::TaskStateChanged {
        failure: Some(failure("exchange-lost", "external")),
        ..change(&deploy, &deploy.tasks[0], v1::TaskState::Failed)
    };
    worker.report(failed).await;
    worker.cancel().await;
    (worker, id)
}

/// The splits of the next deployment, with their positions.
async fn deployed(served: &Served, worker: &mut FakeWorker) -> Vec<(u32, Option<i64>)> {
    loop {
        match next(served, worker).await {
            Order::Deploy(deploy) => return positions(&deploy),
            Order::Publish(publish) => worker.answer(&publish, None).await,
            other => panic!("came {other:?}"),
        }
    }
}

/// They came after the next interval, when the other splits had moved the watermark past their rows.
#[tokio::test]
async fn tasks_of_a_later_attempt_start_with_the_splits_that_came_meanwhile() {
    for (checkpoints, position) in [(0, None), (1, Some(1))] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let (mut worker, _) = fail_once(&mut served, job_that_finds(3), checkpoints).await;
        assert_eq!(deployed(&served, &mut worker).await, [(0, position), (1, None), (2, None)]);
        served.kill();
    }
}

/// A source that starts at its latest position would start later if it were listed again.
#[tokio::test]
async fn next_coordinator_keeps_the_splits_of_a_job_without_a_checkpoint() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let (mut worker, _) = fail_once(&mut served, job_that_finds(5), 0).await;
    assert_eq!(deployed(&served, &mut worker).await.len(), 3);
    served.kill();
    let served = Served::start_mortal(dir.path()).await;
    let mut worker = worker.come_back(&served, Vec::new()).await;
    let deploy = loop {
        if let Order::Deploy(deploy) = next(&served, &mut worker).await {
            break deploy;
        }
    };
    // A new listing would have one split, and the look before the start two more.
    assert_eq!(indexes(&deploy.splits[0].splits), [0, 1, 2, 3, 4]);
    served.kill();
}

/// Restarts a job whose source is down while the file `down` exists, until it says that it waits.
async fn wait_for_source(served: &mut Served, down: &Path) -> (FakeWorker, String) {
    std::fs::write(down, "").expect("a file");
    let graph = job_that_finds_with(3, &[("down_if", down.to_str().expect("UTF-8").into())]);
    let (worker, id) = fail_once(served, graph, 1).await;
    let waits = |details: &v1::JobDetails| !details.waiting_for.is_empty();
    let details = served.until(&id, waits, |clock| clock.advance(Duration::from_millis(100))).await;
    assert_eq!(details.waiting_for, "needs the splits of source 'in': no answer [source-down]");
    (worker, id)
}

fn warnings(details: &v1::JobDetails) -> Vec<&str> {
    let events = details.timeline.iter().flat_map(|timeline| &timeline.events);
    events.filter(|event| event.kind == "splits-unknown").map(|event| event.text.as_str()).collect()
}

#[tokio::test]
async fn later_attempt_waits_for_a_source_that_is_down_and_says_so() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut served, down) = (Served::start_mortal(dir.path()).await, dir.path().join("down"));
    let (mut worker, id) = wait_for_source(&mut served, &down).await;
    let end = served.clock.monotonic() + Duration::from_secs(17);
    let clock = served.clock.clone();
    let has_waited = |_: &v1::JobDetails| clock.monotonic() >= end;
    served.until(&id, has_waited, |clock| clock.advance(Duration::from_millis(100))).await;
    std::fs::remove_file(&down).expect("it is there");
    assert_eq!(deployed(&served, &mut worker).await, [(0, Some(1)), (1, None), (2, None)]);
    let details = served.details(&id).await;
    assert_eq!((details.waiting_for.as_str(), details.restart_count, warnings(&details)), ("", 1, vec![]));
    served.kill();
}

#[tokio::test]
async fn later_attempt_never_starts_without_the_splits_of_a_source() {
    for (setting, said) in [("hangs", "needs the splits"), ("gone", "cannot list its new splits")] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let graph = job_that_finds_with(3, &[(setting, Value::Bool(true))]);
        let (_worker, id) = fail_once(&mut served, graph, 1).await;
        let says = |details: &v1::JobDetails| format!("{details:?}").contains(said);
        let step = |clock: &FakeClock| clock.advance(Duration::from_millis(100));
        let details = served.until(&id, says, step).await;
        assert_eq!(warnings(&details), [""; 0], "{setting}");
        served.kill();
    }
}

#[tokio::test]
async fn worker_that_is_lost_while_splits_are_awaited_costs_no_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut served, down) = (Served::start_mortal(dir.path()).await, dir.path().join("down"));
    let (worker, id) = wait_for_source(&mut served, &down).await;
    drop(worker);
    served.until_workers(0).await;
    let mut other = FakeWorker::attach(&served, "b", 1).await;
    std::fs::remove_file(&down).expect("it is there");
    assert_eq!(deployed(&served, &mut other).await[0], (0, Some(1)));
    assert_eq!(served.details(&id).await.restart_count, 1);
    served.kill();
}

/// The check called the job fine, and its tasks failed.
#[tokio::test]
async fn source_that_cannot_read_its_unfinished_splits_is_refused_at_submission() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let job_id = served.submit(job_that_finds(1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&job_id, v1::JobState::Running, |_| {}).await;
    let directory = dir.path().join("savepoints").display().to_string();
    let request = v1::TakeCheckpointRequest { job_id, savepoint: true, directory };
    let (taken, ()) = tokio::join!(served.client.take_checkpoint(request), async {
        let trigger = worker.trigger().await;
        worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    });
    let restore_path = taken.expect("a savepoint").into_inner().path;
    let job = Some(job_that_finds_with(1, &[("gone", Value::Bool(true))]));
    let request = v1::SubmitJobRequest { job, restore_path, ..Default::default() };
    let checked = served.client.check_job(request.clone()).await.expect("an answer").into_inner();
    let verdict = checked.verdicts.iter().find(|verdict| verdict.operator == "in").expect("it has state");
    assert_eq!(verdict.fate(), v1::StateFate::Refused);
    let refused = served.client.submit_job(request).await.expect("an answer").into_inner();
    assert_eq!(refused.problems[0].reason, "a split is out of reach [restore-path]");
    served.kill();
}
