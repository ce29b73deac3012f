//! A sink that is ahead of a slow one does not publish its lead again, whoever goes on with its output.
//! Sinks that publish in step have no lead.

use std::path::Path;

use crate::support::*;
use weir_checkpoint::{OperatorTaskState, OutputState, SubtaskState};
use weir_core::{CheckpointId, SubtaskIndex, Value};
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, TaskState};

const FAST: &str = "out";
const SLOW: &str = "slow";

/// [`job`] with a second sink. Both write ahead, and have no markers.
fn job_with_two_sinks() -> v1::JobGraph {
    let mut graph = job(1, 1);
    let settings = [("writes_ahead".to_owned(), Value::Bool(true))].into();
    graph.operators[1].settings = Some(weir_proto::convert::map_to_struct(&settings));
    graph.operators.push(v1::Operator { uid: SLOW.to_owned(), ..graph.operators[1].clone() });
    graph
}

/// Skips the orders that limit the input of a slow sink.
async fn next_trigger(worker: &mut FakeWorker) -> v1::TriggerCheckpoint {
    loop {
        if let Order::TriggerCheckpoint(trigger) = worker.next().await.expect("the stream goes on") {
            return trigger;
        }
    }
}

/// Answers the next checkpoint. Nothing is confirmed, so both sinks repeat the output of all earlier ones.
async fn commit(served: &Served, worker: &mut FakeWorker, deploy: &v1::Deploy) {
    interval(served);
    let checkpoint = next_trigger(worker).await.checkpoint_id;
    let output = |id: u64| OutputState { checkpoint: CheckpointId(id), ..Value::Text(id.to_string()).into() };
    let committables = (1..=checkpoint).map(output).collect();
    let sink = SubtaskState { committables, ..SubtaskState::new(SubtaskIndex(0)) };
    let task = &deploy.tasks[0];
    let mut state = kept(deploy, task, checkpoint, &[]);
    state.operators[1].state = sink.clone();
    state.operators.push(OperatorTaskState { uid: SLOW.into(), state: sink });
    let mut answer = acknowledgement(deploy, task, checkpoint);
    answer.state = state.encode().expect("the state is valid").to_vec();
    worker.send(Report::CheckpointAcknowledged(answer)).await;
}

/// Skips all other orders.
async fn order_to_publish(worker: &mut FakeWorker, sink: &str) -> v1::Publish {
    loop {
        match worker.next().await.expect("the stream goes on") {
            Order::Publish(order) if order.operator == sink => return order,
            _ => {}
        }
    }
}

/// Kills the coordinator of a job that has committed three checkpoints. The fast sink has published two of
/// them, and the slow one none.
async fn killed_with_a_lead(data_dir: &Path) -> (FakeWorker, v1::Deploy) {
    let mut served = Served::start_mortal(data_dir).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with_two_sinks()).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, |_| ()).await;
    commit(&served, &mut worker, &deploy).await;
    let mut order = order_to_publish(&mut worker, FAST).await;
    order_to_publish(&mut worker, SLOW).await;
    for _ in 0..2 {
        worker.answer(&order, None).await;
        commit(&served, &mut worker, &deploy).await;
        order = order_to_publish(&mut worker, FAST).await;
    }
    assert_eq!((order.checkpoint_id, order.published_checkpoint_id), (3, 2));
    served.kill();
    (worker, deploy)
}

#[tokio::test]
async fn next_leader_knows_what_each_sink_has_published() {
    let data_dir = tempfile::tempdir().expect("a directory");
    let (worker, deploy) = killed_with_a_lead(data_dir.path()).await;
    let served = Served::start_mortal(data_dir.path()).await;
    let running = change(&deploy, &deploy.tasks[0], TaskState::Running);
    let mut worker = worker.come_back(&served, vec![running]).await;
    for (sink, published) in [(FAST, 2), (SLOW, 0)] {
        let order = order_to_publish(&mut worker, sink).await;
        assert_eq!((order.checkpoint_id, order.published_checkpoint_id), (3, published), "{sink}");
    }
    served.kill();
}

#[tokio::test]
async fn job_that_starts_from_the_checkpoint_gets_only_what_was_not_published() {
    let data_dir = tempfile::tempdir().expect("a directory");
    killed_with_a_lead(data_dir.path()).await;
    let manifest = manifests(data_dir.path()).pop().expect("the last checkpoint");
    let other_data_dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(other_data_dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "b", 1).await;
    let request = v1::SubmitJobRequest {
        job: Some(job_with_two_sinks()),
        restore_path: manifest.parent().expect("its directory").display().to_string(),
        ..v1::SubmitJobRequest::default()
    };
    assert_eq!(served.client.submit_job(request).await.expect("an answer").into_inner().problems, []);
    assert_eq!(parts(&order_to_publish(&mut worker, FAST).await), ["3"]);
    assert_eq!(parts(&order_to_publish(&mut worker, SLOW).await), ["1", "2", "3"]);
    served.kill();
}

#[tokio::test]
async fn barriers_overtake_no_rows_of_sinks_that_publish_in_step() {
    for (sinks_in_step, is_aligned) in [(1, false), (2, true)] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut served = Served::start_mortal(dir.path()).await;
        let mut worker = FakeWorker::attach(&served, "a", 1).await;
        let mut graph = job_with_two_sinks();
        for sink in &mut graph.operators[1..=sinks_in_step] {
            "fake_sink_in_step".clone_into(&mut sink.kind);
        }
        let id = served.submit(graph).await;
        worker.run_alone().await;
        served.until_state(&id, JobState::Running, |_| {}).await;
        interval(&served);
        assert_eq!(next_trigger(&mut worker).await.is_aligned, is_aligned);
        served.kill();
    }
}
