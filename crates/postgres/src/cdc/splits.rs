//! The two splits of a source, and the task that reads them.

use tokio::task::JoinHandle;
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest, changed};
use weir_connector_api::{OperatorError, Result, Split, SplitStart};
use weir_core::{SplitIndex, Value};

/// The split of all rows.
pub const ROWS: SplitIndex = SplitIndex(0);
/// A split without rows, which ends when the changes have passed the snapshot's last segment. Until then it
/// holds the watermark back: the rows of a snapshot come in the order of their keys.
pub const HOLD: SplitIndex = SplitIndex(1);

/// The splits of a new job. `start` describes that of the rows.
pub fn new_splits(start: Value) -> Vec<Split> {
    let hold = Split { index: HOLD, description: "the end of the snapshot".into(), position: None };
    vec![Split { index: ROWS, description: start, position: None }, hold]
}

/// When a split begins. With `is_time_ordered`, the watermark follows the snapshot.
pub fn split_start(split: &Split, is_time_ordered: bool) -> SplitStart {
    match split.index {
        HOLD if is_time_ordered => SplitStart::LaterInTime,
        HOLD => SplitStart::InTurn,
        _ => SplitStart::Now,
    }
}

/// Why the task that reads a `server` has stopped sending before the end of the input.
pub async fn task_failure(task: &mut JoinHandle<Result<()>>, server: &str) -> OperatorError {
    let ended = || OperatorError::internal(format!("the task that reads {server} has ended"));
    match task.await {
        Ok(Ok(())) => ended(),
        Ok(Err(error)) => error,
        Err(error) => ended().because(error),
    }
}

/// The input of a rehearsal: a snapshot, which changes nothing on the server.
pub async fn snapshot_for_rehearsal(request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
    let settings = changed(request.given, &[], [("start", "snapshot".into())]);
    let note = Some("It gives the present rows of the table, and no updates or deletions.");
    Ok(RehearsalInput { note, ..request.input(settings, Reading::Once).await? })
}
