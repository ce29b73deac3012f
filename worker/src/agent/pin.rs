//! Pins and releases the unpublished output that a savepoint refers to, on the coordinator's order. Without a
//! pin, the next attempt of the job would remove that output, and the savepoint could not be restored.

use weir_connector_api::{CommitContext, CommitControl, PinnedOutput, SinkState};
use weir_core::fail_point::{self, reached};
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, JobId, OperatorUid};
use weir_proto::convert::{self, ConvertError};
use weir_proto::v1;
use weir_proto::v1::worker_message::Message;

use super::Worker;
use super::publish::{PUBLISH_TIMED_OUT, PUBLISH_TIMEOUT, factory, read_committable, read_cut};
use super::reports::{FailureLocation, failure};
use crate::error::{DEPLOY_INVALID, TaskError};

/// Carries out one order and returns the answer.
pub(crate) async fn pin_output(worker: Worker, order: v1::PinOutput) -> Message {
    let (request_id, uid) = (order.request_id, OperatorUid(order.operator.clone()));
    let clock = worker.environment.clock.clone();
    let pinned = tokio::select! {
        pinned = carry_out_pin(&worker, order) => pinned,
        () = clock.sleep(PUBLISH_TIMEOUT) => Err(TaskError::external(
            PUBLISH_TIMED_OUT,
            format!("securing the output of a savepoint took longer than {PUBLISH_TIMEOUT:?}"),
        )),
    };
    let failure = pinned.err().map(|error| {
        let error = TaskError { operator: Some(uid), ..error };
        failure(
            &error,
            FailureLocation { worker: &worker.id, vertex: "", subtask_index: 0, clock: clock.as_ref() },
        )
    });
    Message::OutputPinned(v1::OutputPinned { request_id, failure })
}

async fn carry_out_pin(worker: &Worker, order: v1::PinOutput) -> Result<(), TaskError> {
    if planted(planted::SAVEPOINT_NOT_PINNED) {
        return Ok(());
    }
    let uid = OperatorUid(order.operator);
    let unreadable = |error: ConvertError| {
        TaskError::internal(DEPLOY_INVALID, format!("unreadable order to pin: {error}"))
    };
    let output = order.output.unwrap_or_default();
    let cut = read_cut(output.cut.clone().unwrap_or_default()).map_err(unreadable)?;
    let pin = pin(&uid, output)?;
    // The order belongs to no attempt: it touches only what is written already.
    let context = CommitContext {
        job: pin.job,
        sink: uid.clone(),
        settings: convert::struct_to_map(order.settings).map_err(unreadable)?,
        incarnation: cut.incarnation,
        token: cut.attempt,
        slot: None,
        published: CheckpointId(0),
        control: CommitControl::default(),
        memory: worker.environment.budget.clone(),
        clock: worker.environment.clock.clone(),
    };
    let failed = |error| TaskError::of_operator(&uid, &error);
    let sink = factory(worker, &order.kind)?.configure_checked(&context.settings).map_err(failed)?;
    let mut committer = sink.committer(context).await.map_err(failed)?;
    let done = if order.release { committer.release(pin).await } else { committer.pin(pin).await };
    reached(fail_point::PINNED).await;
    done.map_err(failed)
}

/// The unpublished output of a sink that a checkpoint refers to. Write-ahead output is part of the checkpoint
/// and needs no pin.
pub(super) fn pin(sink: &OperatorUid, output: v1::PinnedOutput) -> Result<PinnedOutput, TaskError> {
    let unreadable = |error: ConvertError| {
        TaskError::internal(
            DEPLOY_INVALID,
            format!("what a checkpoint holds of a sink cannot be read: {error}"),
        )
    };
    let job = output
        .job_id
        .parse::<JobId>()
        .map_err(|error| unreadable(ConvertError::new("job_id", error.to_string())))?;
    let state = |memory| -> Result<SinkState, ConvertError> {
        let (_, subtask, value) = convert::committable_from_proto(memory)?;
        Ok(SinkState { subtask, values: vec![value], tables: Vec::new() })
    };
    let committables = output.committables.into_iter().map(|committable| read_committable(committable, None));
    Ok(PinnedOutput {
        job,
        sink: sink.clone(),
        checkpoint: CheckpointId(output.checkpoint_id),
        committables: committables.collect::<Result<_, _>>()?,
        states: output.memories.into_iter().map(state).collect::<Result<_, _>>().map_err(unreadable)?,
    })
}
