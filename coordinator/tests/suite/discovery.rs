//! Splits that are discovered while a job runs, with fake workers.

use std::time::Duration;

use crate::support::*;
use weir_core::Value;
use weir_proto::v1;
use weir_proto::v1::coordinator_message::Message as Order;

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

/// A job whose source has one split at first, and this many as soon as somebody looks.
fn job_that_finds(found: i64) -> v1::JobGraph {
    let mut graph = job(1, 1);
    let settings =
        [("splits", 1), ("found", found)].map(|(name, count)| (name.to_owned(), Value::Integer(count)));
    graph.operators[0].settings = Some(weir_proto::convert::map_to_struct(&settings.into_iter().collect()));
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
    let id = served.submit(job_that_finds(3)).await;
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
        assert_eq!(indexes(&order.assignment.expect("whose").splits), [1, 2]);
    }
    served.ended().await;
}
