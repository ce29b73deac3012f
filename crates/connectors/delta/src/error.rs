//! The error codes of the connector, and the steps at which any of its parts can fail.

use serde::Serialize;
use serde::de::DeserializeOwned;
use weir_connector_api::{OperatorError, Result};
use weir_core::Value;

/// A row that the table, or the declared schema, cannot hold.
pub const BAD_RECORD: &str = "bad-record-delta";
/// The store has failed.
pub const IO: &str = "delta-io";
/// An overwrite would lose rows that it has not seen, or reach beyond its partitions.
pub const OVERWRITE_CONFLICT: &str = "delta-overwrite-conflict";
/// A follower has met a version that is no append.
pub const ROWS_CHANGED: &str = "delta-rows-changed";
/// The table is missing, or does not suit the job.
pub const TABLE: &str = "delta-table";
/// What a source has yet to read is gone.
pub const VERSION_LOST: &str = "delta-version-lost";

/// The version of what the connector keeps in checkpoints.
const FORMAT: i64 = 1;
/// That of an overwrite, which a worker that knows only the first would publish as an append.
const OVERWRITE_FORMAT: i64 = 2;

/// Waits for work that was started with `weir_blocking::spawn`.
pub async fn finished<T>(work: impl Future<Output = Result<Result<T>, tokio::task::JoinError>>) -> Result<T> {
    work.await.map_err(|error| OperatorError::internal("work on a Delta table panicked").because(error))?
}

/// Writes JSON.
pub fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all maps have keys that are texts")
}

/// Encodes something for a checkpoint.
pub fn save(value: &impl Serialize) -> Value {
    save_as(FORMAT, value)
}

/// The same for a sink that overwrites.
pub fn save_overwrite(value: &impl Serialize) -> Value {
    save_as(OVERWRITE_FORMAT, value)
}

fn save_as(format: i64, value: &impl Serialize) -> Value {
    Value::from([("format", Value::Integer(format)), ("json", Value::Text(json(value)))])
}

/// Decodes what [`save`] or [`save_overwrite`] has written.
///
/// **Errors**: `state-incompatible`.
pub fn restore<T: DeserializeOwned>(value: &Value) -> Result<T> {
    let saved = value
        .as_map()
        .filter(|of| matches!(of.get("format"), Some(Value::Integer(FORMAT | OVERWRITE_FORMAT))));
    saved.and_then(|saved| serde_json::from_str(saved.get("json")?.as_text()?).ok()).ok_or_else(|| {
        let message = "the checkpoint is not of the Delta connector, or of a later version of it";
        OperatorError::user("state-incompatible", message)
    })
}
