//! The error codes of the connector, and the encoding of what it keeps in checkpoints.

use std::error::Error;
use std::fmt::{self, Display};

use serde::Serialize;
use serde::de::DeserializeOwned;
use weir_connector_api::{OperatorError, Result};
use weir_core::Value;

/// A row that the table, or the declared schema, cannot hold.
pub const BAD_RECORD: &str = "bad-record-iceberg";
/// The catalog cannot be reached, or refuses a request.
pub const CATALOG: &str = "iceberg-catalog";
/// The store has failed.
pub const IO: &str = "iceberg-io";
/// What a source has yet to read is gone.
pub const SNAPSHOT_LOST: &str = "iceberg-snapshot-lost";
/// The table is missing, or does not suit the job.
pub const TABLE: &str = "iceberg-table";

/// The version of all that the connector keeps in checkpoints.
const FORMAT: i64 = 1;
/// That of upserts, which a worker that knows only the first would publish as appends.
const UPSERTS_FORMAT: i64 = 2;

/// The name of a table in its catalog. It is shown as the subject of a message.
#[derive(Clone, Debug)]
pub struct TableName {
    /// The levels of its namespace.
    pub namespace: Vec<String>,
    pub table: String,
}

impl Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the Iceberg table '{}.{}'", self.namespace.join("."), self.table)
    }
}

impl TableName {
    /// The error of a table that does not suit the job. `reason` continues a sentence about the table.
    pub fn refused(&self, reason: impl Display) -> OperatorError {
        OperatorError::user(TABLE, format!("{self} {reason}"))
    }

    /// The error of a file that is there, and would be as wrong at the next try.
    pub fn undecodable(&self, path: &str, cause: &(dyn Error + 'static)) -> OperatorError {
        let message = format!("cannot decode '{path}' of {self}");
        OperatorError::external(IO, message).because(weir_core::error::report(cause)).permanent()
    }

    /// The error of a file that may have expired since the table was loaded.
    pub fn gone(&self, path: &str) -> OperatorError {
        OperatorError::external(IO, format!("'{path}' of {self} is gone"))
    }

    /// The error of a source that cannot go on.
    pub fn lost(&self, reason: impl Display) -> OperatorError {
        let message = format!("{self} {reason}: the rows that the job has not read yet would be missed");
        OperatorError::external(SNAPSHOT_LOST, message).permanent()
    }
}

/// The error of a library that refuses what the connector has made.
pub fn unencodable(cause: impl Error + Send + Sync + 'static) -> OperatorError {
    OperatorError::internal("cannot encode a file of an Iceberg table").because(cause)
}

/// Runs work that needs the disk, or much of the processor.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let outcome = weir_blocking::spawn(work).await;
    outcome.map_err(|error| OperatorError::internal("work on an Iceberg table panicked").because(error))?
}

/// Encodes something for a checkpoint.
pub fn save(value: &impl Serialize) -> Value {
    save_as(FORMAT, value)
}

/// The same for output with a key.
pub fn save_upserts(value: &impl Serialize) -> Value {
    save_as(UPSERTS_FORMAT, value)
}

fn save_as(format: i64, value: &impl Serialize) -> Value {
    let json = serde_json::to_string(value).expect("no map has composite keys");
    Value::from([("format", Value::Integer(format)), ("json", Value::Text(json))])
}

/// Decodes what [`save`] has written.
///
/// **Errors**: `state-incompatible`.
pub fn restore<T: DeserializeOwned>(value: &Value) -> Result<T> {
    let known =
        value.as_map().filter(|of| matches!(of.get("format"), Some(Value::Integer(FORMAT | UPSERTS_FORMAT))));
    let json = known.and_then(|saved| saved.get("json")?.as_text()).ok_or_else(incompatible)?;
    serde_json::from_str(json).map_err(|error| incompatible().because(error))
}

/// The error of a checkpoint that this version of the connector cannot have written.
pub fn incompatible() -> OperatorError {
    let message = "the checkpoint is not of the Iceberg connector, or of a later version of it";
    OperatorError::user("state-incompatible", message)
}
