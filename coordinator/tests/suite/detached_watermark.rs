//! The snapshot of a source whose watermark runs behind an exchange, with a fake worker.

use crate::support::*;
use weir_checkpoint::{OperatorTaskState, SubtaskState};
use weir_core::{SubtaskIndex, Value};
use weir_proto::v1;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_message::Message as Report;

fn detached_job() -> v1::JobGraph {
    let settings = |fields: &[(&str, Value)]| {
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        Some(weir_proto::convert::map_to_struct(&fields.collect()))
    };
    let mut graph = job(2, 2);
    graph.operators[0].parallelism = Some(1);
    graph.operators[0].settings = settings(&[("splits", Value::Integer(2)), ("snapshot", Value::Bool(true))]);
    graph.operators[1].inputs = vec!["times".to_owned()];
    let times = [("column", "ts"), ("time", "from_epoch_millis(n)"), ("max_out_of_orderness", "0 s")];
    let watermark = v1::Operator {
        uid: "times".to_owned(),
        kind: "watermark".to_owned(),
        inputs: vec!["in".to_owned()],
        settings: settings(&times.map(|(name, text)| (name, text.into()))),
        ..v1::Operator::default()
    };
    graph.operators.insert(1, watermark);
    graph
}

/// Answers a checkpoint. Gives whether it had to be aligned, and the tasks that hear of the snapshot's end.
async fn checkpoint(worker: &mut FakeWorker, deploy: &v1::Deploy, is_over: bool) -> (bool, Vec<v1::TaskId>) {
    let (trigger, mut told) = (worker.trigger().await, Vec::new());
    for task in &deploy.tasks {
        let mut state = kept(deploy, task, trigger.checkpoint_id, &[]);
        if let Some(hold) = state.operators[0].state.splits.last_mut() {
            hold.is_finished = is_over;
            state.operators.truncate(1);
        } else {
            let empty = SubtaskState::new(SubtaskIndex(task.subtask_index));
            state.operators[0] = OperatorTaskState { uid: "times".into(), state: empty };
        }
        let mut answer = acknowledgement(deploy, task, trigger.checkpoint_id);
        answer.state = state.encode().expect("right").to_vec();
        worker.send(Report::CheckpointAcknowledged(answer)).await;
    }
    loop {
        match worker.next().await {
            Some(Order::Notify(notice)) => {
                assert_eq!((notice.operator.as_str(), &notice.token), ("in", &deploy.token));
                told.extend(notice.task);
            }
            Some(Order::Publish(publish)) => worker.answer(&publish, None).await,
            Some(Order::CheckpointCompleted(_)) => return (trigger.is_aligned, told),
            other => panic!("came {other:?}"),
        }
    }
}

#[tokio::test]
async fn checkpoints_are_aligned_until_one_is_past_the_snapshot_and_then_tasks_are_told() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(detached_job()).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, v1::JobState::Running, |_| {}).await;
    assert_eq!(deploy.early_sources, ["in"]);
    for (is_over, is_aligned) in [(false, true), (true, true), (true, false)] {
        let request = v1::TakeCheckpointRequest { job_id: id.clone(), ..Default::default() };
        let (taken, seen) =
            tokio::join!(served.client.take_checkpoint(request), checkpoint(&mut worker, &deploy, is_over));
        taken.expect("a checkpoint");
        let told = if is_over { deploy.tasks[1..].to_vec() } else { Vec::new() };
        assert_eq!(seen, (is_aligned, told));
    }
    served.kill();
}
