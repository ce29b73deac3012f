//! The write-ahead log of a sink: each piece of output is stored as an object of the job's checkpoints while
//! the stream goes on. Sink writers append, snapshots refer to the objects, and `agent/publish.rs` reads them
//! on any worker.
//!
//! An outage of the store must cost checkpoints and not the job, and must not fill the memory. So a piece is
//! kept in memory and stored again and again, and a sink with too many unstored bytes waits.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use weir_checkpoint::output::encode_sections;
use weir_checkpoint::{CheckpointError, CheckpointStore, OutputState, SectionRef};
use weir_connector_api::{OperatorError, OutputPiece, PreparedItem, Result, WriteAheadLog};
use weir_core::{CheckpointId, OperatorUid, RetryHint, SubtaskIndex, Value};
use weir_proto::{convert, v1};
use weir_state::{BufferShare, MemoryBudget};

use super::encode::of_store;
use super::recent_output::RecentOutput;
use super::upload::Checkpointing;
use crate::error::TaskError;

/// Most bytes of one sink subtask that are not stored yet.
const UNSTORED_BYTES_MAX: u32 = 64 << 20;
/// With little memory a subtask has one part in this many of the budget, but room for some pieces.
const UNSTORED_PART: usize = 16;
const UNSTORED_BYTES_MIN: u32 = 4 << 20;
/// How long output stays in memory after its commit. Nobody tells a worker that another has published it.
const PUBLICATION_WAIT: Duration = Duration::from_secs(5);

/// The log of one sink subtask.
pub struct SinkLog {
    checkpointing: Option<Checkpointing>,
    room: Arc<Semaphore>,
    /// All the room there is.
    room_bytes: u32,
    budget: Arc<MemoryBudget>,
    control: Handle,
}

impl SinkLog {
    /// A log that stores its pieces on the threads of `control`, and counts them in `budget` until then.
    /// Without a checkpoint store every append fails.
    pub fn new(checkpointing: Option<Checkpointing>, budget: Arc<MemoryBudget>, control: Handle) -> Self {
        let part = u32::try_from(budget.limit() / UNSTORED_PART).unwrap_or(u32::MAX);
        let room_bytes = part.clamp(UNSTORED_BYTES_MIN, UNSTORED_BYTES_MAX);
        let room = Arc::new(Semaphore::new(room_bytes as usize));
        SinkLog { checkpointing, room, room_bytes, budget, control }
    }
}

impl fmt::Debug for SinkLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SinkLog").field("room_bytes", &self.room.available_permits()).finish_non_exhaustive()
    }
}

#[async_trait]
impl WriteAheadLog for SinkLog {
    async fn append(&self, bytes: Bytes) -> Result<Arc<dyn OutputPiece>> {
        let no_store = || {
            OperatorError::internal("the sink needs a write-ahead log, and the job has no checkpoint store")
        };
        let checkpointing = self.checkpointing.clone().ok_or_else(no_store)?;
        let weight = u32::try_from(bytes.len()).unwrap_or(u32::MAX).min(self.room_bytes);
        let room = Arc::clone(&self.room).acquire_many_owned(weight).await;
        let room =
            room.map_err(|error| OperatorError::internal("the log of a sink is closed").because(error))?;
        let mut memory = self.budget.buffer();
        memory.set(bytes.len());
        let unstored = Mutex::new(Some(UnstoredBytes { bytes, _room: room, _memory: memory }));
        let (budget, control) = (Arc::clone(&self.budget), self.control.clone());
        let piece =
            Arc::new(LoggedPiece { checkpointing, unstored, stored: OnceCell::new(), budget, control });
        let storing = Arc::clone(&piece);
        self.control.spawn(async move {
            tokio::select! {
                () = storing.checkpointing.cancelled() => {}
                () = storing.keep_storing() => {}
            }
        });
        Ok(piece)
    }
}

/// A piece of output that is stored, or is going to be.
pub struct LoggedPiece {
    checkpointing: Checkpointing,
    /// The bytes, until they are stored.
    unstored: Mutex<Option<UnstoredBytes>>,
    stored: OnceCell<SectionRef>,
    budget: Arc<MemoryBudget>,
    control: Handle,
}

/// A task forgets a piece when it is committed, which is before its publication.
impl Drop for LoggedPiece {
    fn drop(&mut self) {
        let Some(section) = self.stored.take() else { return };
        let (recent, clock) = (self.checkpointing.recent_output(), self.checkpointing.clock());
        self.control.spawn(async move {
            clock.sleep(PUBLICATION_WAIT).await;
            recent.take(&section);
        });
    }
}

/// Bytes that are not stored yet, with what they take of the log's limit and of the worker's memory.
struct UnstoredBytes {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
    _memory: BufferShare,
}

impl LoggedPiece {
    /// Stores the piece, unless it is stored. Returns its section.
    async fn store(&self) -> Result<SectionRef, CheckpointError> {
        let storing = || async {
            let unstored = self.unstored.lock().as_ref().map(|unstored| unstored.bytes.clone());
            let bytes = unstored.expect("a piece keeps its bytes until its section is known");
            // The budget counts a piece once, also while a slow store has many on their way.
            let replace = |copy| {
                if let Some(unstored) = self.unstored.lock().as_mut() {
                    unstored.bytes = copy;
                }
            };
            let (section, payload) = self.checkpointing.store_output(bytes, "", replace).await?;
            self.checkpointing.recent_output().offer(&section, payload, &self.budget);
            Ok::<_, CheckpointError>(section)
        };
        let section = self.stored.get_or_try_init(storing).await?.clone();
        // Not before: a savepoint that reads the piece at this moment needs one of the two.
        *self.unstored.lock() = None;
        Ok(section)
    }

    /// Stores the piece and retries every failure: without that a sink would wait for room for ever.
    /// Checkpoints that need the piece try themselves, and report the error.
    async fn keep_storing(&self) {
        // It retries all errors, so it returns none.
        let _ = self.retry_store(|_| true).await;
    }

    /// As [`LoggedPiece::store`], but waits while the store cannot be reached.
    async fn until_stored(&self) -> Result<SectionRef, CheckpointError> {
        self.retry_store(|error| error.retry() == RetryHint::RetryWithBackoff).await
    }

    /// As [`LoggedPiece::store`], but tries again after failures that `is_retried` accepts.
    async fn retry_store(
        &self,
        is_retried: fn(&CheckpointError) -> bool,
    ) -> Result<SectionRef, CheckpointError> {
        let mut failures = 0;
        loop {
            match self.store().await {
                Err(error) if is_retried(&error) => {
                    failures += 1;
                    tracing::warn!(%error, failures, "write-ahead output is not stored yet");
                    self.checkpointing.back_off(failures).await;
                }
                stored => return stored,
            }
        }
    }
}

impl fmt::Debug for LoggedPiece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoggedPiece").field("stored", &self.stored).finish_non_exhaustive()
    }
}

#[async_trait]
impl OutputPiece for LoggedPiece {
    async fn read(&self) -> Result<Bytes> {
        let unstored = self.unstored.lock().as_ref().map(|unstored| unstored.bytes.clone());
        match (unstored, self.stored.get()) {
            (Some(bytes), _) => Ok(bytes),
            (None, Some(section)) => {
                let store = self.checkpointing.store("").map_err(|error| lost(&error.to_string()))?;
                let recent = self.checkpointing.recent_output();
                StoredPiece { store, section: section.clone(), recent }.read().await
            }
            (None, None) => Err(OperatorError::internal("a piece of output is neither in memory nor stored")),
        }
    }
}

/// A piece of output that a checkpoint refers to.
#[derive(Debug)]
pub struct StoredPiece {
    /// Its store.
    pub store: Arc<dyn CheckpointStore>,
    /// Its section.
    pub section: SectionRef,
    /// Where it is looked for first.
    pub recent: RecentOutput,
}

#[async_trait]
impl OutputPiece for StoredPiece {
    async fn read(&self) -> Result<Bytes> {
        if let Some(bytes) = self.recent.take(&self.section) {
            return Ok(bytes);
        }
        self.store.get_section(&self.section).await.map_err(|error| {
            let is_gone = matches!(error, CheckpointError::NotFound { .. });
            let failed = lost(&self.section.object.path).because(error);
            if is_gone { failed.permanent() } else { failed }
        })
    }
}

fn lost(what: &str) -> OperatorError {
    OperatorError::external(
        "sink-log",
        format!("committed output cannot be read from the checkpoint store: {what}"),
    )
}

/// Output that a sink has prepared, and that may not be published yet.
#[derive(Clone, Debug)]
pub struct UnpublishedOutput {
    /// The first checkpoint that can include it.
    pub checkpoint: CheckpointId,
    /// Its number in the output that was prepared for that checkpoint.
    pub sequence: u32,
    /// What to publish, in the connector's own words.
    pub description: Value,
    pieces: Vec<Arc<LoggedPiece>>,
    /// The sections of the pieces, once they are stored.
    sections: Vec<SectionRef>,
}

impl UnpublishedOutput {
    /// Numbers the output that a sink has prepared for a checkpoint.
    ///
    /// **Errors**: pieces of another log.
    pub fn of_cut(
        checkpoint: CheckpointId,
        items: Vec<PreparedItem>,
    ) -> Result<Vec<UnpublishedOutput>, OperatorError> {
        let own = |piece: Arc<dyn OutputPiece>| {
            let piece: Arc<dyn Any + Send + Sync> = piece;
            let stranger =
                |_| OperatorError::internal("a sink has prepared a piece that is not from its log");
            piece.downcast::<LoggedPiece>().map_err(stranger)
        };
        let unpublished = |(sequence, item): (u32, PreparedItem)| {
            let pieces = item.pieces.into_iter().map(own).collect::<Result<_, _>>()?;
            Ok(UnpublishedOutput {
                checkpoint,
                sequence,
                description: item.description,
                pieces,
                sections: Vec::new(),
            })
        };
        (0..).zip(items).map(unpublished).collect()
    }

    /// Waits until all pieces are in the job's store.
    ///
    /// **Errors**: a store that refuses a piece.
    pub async fn until_stored(&mut self) -> Result<(), TaskError> {
        self.sections.clear();
        for piece in &self.pieces {
            self.sections.push(piece.until_stored().await.map_err(|error| of_store(&error))?);
        }
        Ok(())
    }

    /// Stores all pieces for a checkpoint and records their sections. A savepoint gets its own copies: it is
    /// self-contained and outlives the job's objects.
    ///
    /// **Errors**: why a piece could not be stored.
    pub async fn refer(&mut self, savepoint_directory: &str) -> Result<(), TaskError> {
        self.sections.clear();
        for piece in &self.pieces {
            let section = match savepoint_directory {
                "" => piece.store().await,
                directory => {
                    let bytes = piece
                        .read()
                        .await
                        .map_err(|error| TaskError::external("sink-log", error.to_string()))?;
                    piece.checkpointing.store_output(bytes, directory, drop).await.map(|(section, _)| section)
                }
            };
            self.sections.push(section.map_err(|error| of_store(&error))?);
        }
        Ok(())
    }

    /// The output for the manifest.
    pub fn into_state(self) -> OutputState {
        let UnpublishedOutput { checkpoint, sequence, description, sections, .. } = self;
        OutputState { checkpoint, sequence, description, sections }
    }

    /// The output as protobuf, for the report of a finished task.
    pub fn to_proto(&self, sink: &OperatorUid, subtask: SubtaskIndex) -> v1::Committable {
        v1::Committable {
            checkpoint_id: self.checkpoint.0,
            sequence: self.sequence,
            sections: encode_sections(&self.sections).to_vec(),
            ..convert::committable_to_proto(sink, subtask, &self.description)
        }
    }
}

#[cfg(test)]
mod tests;
