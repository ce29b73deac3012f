//! Why state cannot be kept, read or restored.

use arrow_schema::ArrowError;
use weir_core::OperatorError;
use weir_core::key_hash::NotAKey;

use crate::StateStoreError;

/// Errors of keyed state.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The state of a checkpoint does not fit the operator that is to continue from it.
    #[error("{message}")]
    Incompatible {
        /// Which table, and what does not fit.
        message: String,
        /// The underlying error, if there is one.
        #[source]
        cause: Option<ArrowError>,
    },
    /// The store cannot write or read.
    #[error(transparent)]
    Store(#[from] StateStoreError),
    /// A file of the store is missing, or not as it was written.
    #[error("state in '{place}' is damaged: {reason}; check that disk, and that nothing else writes there")]
    Damaged {
        /// The file, or its directory.
        place: String,
        /// How it showed.
        reason: String,
    },
    /// The store does not have what was put there.
    #[error("state that was put on disk is no longer there")]
    Lost,
    /// A column cannot be a key.
    #[error(transparent)]
    NotAKey(#[from] NotAKey),
    /// Arrow kernels are called on checked schemas: they fail only when an invariant is broken.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    /// An error of an operator's columns.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
    /// A key was removed that has a row on disk, and its table has no deletions: the row would come back.
    #[error("a key was removed whose row is still on disk, and its table cannot say so")]
    Undeletable,
    /// Rows of a checkpoint that were in memory must have different keys, and do not.
    #[error(
        "the checkpoint has two rows of one key that both claim to be the newest; \
         start the job from an earlier checkpoint or savepoint, with --allow-duplicates if it has \
         published rows since, and report this as a bug"
    )]
    KeyTwice,
    /// A checkpoint would lack rows: the task ended in the middle of a change.
    #[error("the task broke off while its state was being written")]
    BrokenOff,
}

impl StateError {
    /// Wraps an error of columns that this crate does not know.
    pub fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        StateError::Other(error.into())
    }

    /// The state of a checkpoint does not fit.
    pub fn incompatible(message: impl Into<String>) -> Self {
        StateError::Incompatible { message: message.into(), cause: None }
    }
}

/// Result of keyed state.
pub type Result<T> = std::result::Result<T, StateError>;

/// Says whose fault the error is, and what follows from it.
impl From<StateError> for OperatorError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Incompatible { message, cause } => {
                let error = OperatorError::user("state-incompatible", message);
                OperatorError { source: cause.map(Into::into), ..error }
            }
            StateError::Store(error) => error.into(),
            StateError::Arrow(error) => error.into(),
            StateError::NotAKey(error) => error.into(),
            StateError::Other(error) => match error.downcast::<OperatorError>() {
                Ok(error) => *error,
                Err(error) => OperatorError::internal("state cannot be read").because(error),
            },
            StateError::Damaged { .. } | StateError::Lost => {
                OperatorError::external("state-store", error.to_string())
            }
            StateError::Undeletable | StateError::KeyTwice | StateError::BrokenOff => {
                OperatorError::internal(error.to_string())
            }
        }
    }
}

/// The disk for state may have room again after a restart, or on another worker.
impl From<StateStoreError> for OperatorError {
    fn from(error: StateStoreError) -> Self {
        if error.is_unsupported() {
            let message = "state must go to disk, and this worker was built without RocksDB; raise its \
                           --memory, or build it with the feature 'rocksdb'";
            return OperatorError::user("state-store", message);
        }
        OperatorError::external("state-store", "state does not fit memory and cannot be kept on disk")
            .because(error)
    }
}
