//! What an operator gives to a checkpoint, and gets back from one: named tables of plain rows.
//!
//! Operators fill and read the tables. The worker cuts them into key groups, encodes and uploads them. A
//! table is a format on disk: its name, its version and its columns never change silently.

use std::sync::Arc;

use arrow_array::RecordBatch;
use parking_lot::Mutex;
use weir_core::row_table::RowTable;
pub use weir_core::row_table::{KEY_GROUP_COLUMN, StateScope};

use crate::native::{LayerRows, NativeForm};
use crate::{Generation, RollbackPoint};

/// Rows of one state of one operator subtask.
pub type StateTable = RowTable<Offer>;

/// What a table may take in the place of rows of its checkpoint. Clones are the same offer.
#[derive(Clone, Debug)]
pub enum Offer {
    /// Files of its database, which are on this disk.
    Generation(Generation),
    /// The memory of the task that wrote the checkpoint.
    Table(RollbackPoint),
    /// Not in the place of rows, but with them: the layer that they are from, to build checkpoints on.
    Layer(LayerRows),
}

impl Offer {
    /// Whether a table has the rows now.
    pub fn is_taken(&self) -> bool {
        match self {
            Offer::Generation(generation) => generation.is_taken(),
            Offer::Table(point) => point.is_taken(),
            Offer::Layer(rows) => rows.is_taken(),
        }
    }
}

/// A table at a barrier. Its rows may be put together later, beside the stream.
#[derive(Clone, Debug)]
pub struct FrozenTable {
    /// As [`StateTable::name`].
    pub name: String,
    /// As [`StateTable::version`].
    pub version: u32,
    /// As [`StateTable::scope`].
    pub scope: StateScope,
    /// The rows, in pieces that are written one by one.
    pub pieces: Vec<FrozenPiece>,
}

/// Why frozen rows cannot be put together.
pub type FreezeError = Box<dyn std::error::Error + Send + Sync>;

/// Some rows of a table at a barrier.
#[derive(Clone)]
pub enum FrozenPiece {
    /// Rows that are there.
    Ready(RecordBatch),
    /// Rows of the operator's memory. They come batch by batch and only once: the operator gives up each
    /// batch with the next, so that a checkpoint never holds all of them.
    Once(Arc<Mutex<Option<FrozenBatches>>>),
    /// Rows that are put together, or read from disk, when they are written. Every call gives the same rows.
    Later(LaterRows),
    /// As [`FrozenPiece::Later`], with a number. Whenever an operator gives this number again for this table,
    /// it means the same rows, so rows that were written once need not be written again.
    Numbered(u64, LaterRows),
    /// As [`FrozenPiece::Numbered`], for more rows than may be held at once: they come batch by batch.
    NumberedBatches(u64, LaterBatches),
    /// Rows that have a [native form](FrozenTable::into_native). Only one of both can be read, and once. The
    /// number means nothing; it and the name stay because the library `weir` exports this type.
    OfRun(u64, LaterBatches, Arc<NativeForm>),
    /// As [`FrozenPiece::Once`], with a number as [`FrozenPiece::Numbered`] has it.
    NumberedOnce(u64, Arc<Mutex<Option<FrozenBatches>>>),
    /// No rows, but the way back to those of so many pieces, which follow it and end the table.
    Rollback(RollbackPoint, usize),
}

/// Puts frozen rows together.
pub type LaterRows = Arc<dyn Fn() -> Result<Vec<RecordBatch>, FreezeError> + Send + Sync>;
/// Batches that come one by one; an error is the last.
pub type FrozenBatches = Box<dyn Iterator<Item = Result<RecordBatch, FreezeError>> + Send>;
/// Puts frozen rows together, batch by batch.
pub type LaterBatches = Arc<dyn Fn() -> FrozenBatches + Send + Sync>;

impl std::fmt::Debug for FrozenPiece {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FrozenPiece::Ready(rows) => f.debug_tuple("Ready").field(&rows.num_rows()).finish(),
            FrozenPiece::Once(_) => f.write_str("Once"),
            FrozenPiece::Later(_) => f.write_str("Later"),
            FrozenPiece::OfRun(..) => f.write_str("Native"),
            FrozenPiece::Rollback(..) => f.write_str("Rollback"),
            FrozenPiece::Numbered(number, _)
            | FrozenPiece::NumberedBatches(number, _)
            | FrozenPiece::NumberedOnce(number, _) => f.debug_tuple("Numbered").field(number).finish(),
        }
    }
}

impl FrozenPiece {
    /// Rows that come once.
    pub fn once(rows: impl Iterator<Item = Result<RecordBatch, FreezeError>> + Send + 'static) -> Self {
        FrozenPiece::Once(Arc::new(Mutex::new(Some(Box::new(rows)))))
    }

    /// The rows. They are put together as the caller asks for them.
    ///
    /// **Errors**: state that cannot be read from disk, or not be put together; rows that come once and were
    /// read before.
    pub fn rows(&self) -> FrozenBatches {
        match self {
            FrozenPiece::Ready(rows) => Box::new(std::iter::once(Ok(rows.clone()))),
            FrozenPiece::Once(rows) | FrozenPiece::NumberedOnce(_, rows) => {
                rows.lock().take().unwrap_or_else(|| {
                    let error: FreezeError = "rows of a checkpoint were read twice".into();
                    Box::new(std::iter::once(Err(error)))
                })
            }
            FrozenPiece::Later(rows) | FrozenPiece::Numbered(_, rows) => match rows() {
                Ok(batches) => Box::new(batches.into_iter().map(Ok)),
                Err(error) => Box::new(std::iter::once(Err(error))),
            },
            FrozenPiece::NumberedBatches(_, batches) | FrozenPiece::OfRun(_, batches, _) => batches(),
            FrozenPiece::Rollback(..) => Box::new(std::iter::empty()),
        }
    }

    /// The rows, all at once.
    ///
    /// **Errors**: as [`FrozenPiece::rows`].
    pub fn batches(&self) -> Result<Vec<RecordBatch>, FreezeError> {
        self.rows().collect()
    }

    /// The number of the rows, if they have one.
    pub fn number(&self) -> Option<u64> {
        match self {
            FrozenPiece::Numbered(number, _)
            | FrozenPiece::NumberedBatches(number, _)
            | FrozenPiece::NumberedOnce(number, _) => Some(*number),
            FrozenPiece::Ready(_)
            | FrozenPiece::Once(_)
            | FrozenPiece::Later(_)
            | FrozenPiece::OfRun(..)
            | FrozenPiece::Rollback(..) => None,
        }
    }

    /// The native form of these rows, if they have one.
    pub fn run(&self) -> Option<&Arc<NativeForm>> {
        if let FrozenPiece::OfRun(.., run) = self { Some(run) } else { None }
    }

    /// The piece with other rows under the same number. `convert` makes them from its rows, batch by batch
    /// and beside the stream.
    pub fn map(
        self,
        convert: impl Fn(&RecordBatch) -> Result<RecordBatch, FreezeError> + Send + Sync + 'static,
    ) -> Self {
        let (number, convert) = (self.number(), Arc::new(convert));
        let rows = move || -> FrozenBatches {
            let convert = Arc::clone(&convert);
            Box::new(self.rows().map(move |rows| convert(&rows?)))
        };
        match number {
            Some(number) => FrozenPiece::NumberedBatches(number, Arc::new(rows)),
            None => FrozenPiece::once(std::iter::once_with(rows).flatten()),
        }
    }
}

impl<O> From<RowTable<O>> for FrozenTable {
    fn from(table: RowTable<O>) -> Self {
        let RowTable { name, version, scope, batches, .. } = table;
        FrozenTable { name, version, scope, pieces: batches.into_iter().map(FrozenPiece::Ready).collect() }
    }
}

impl FrozenTable {
    /// The way back to its last pieces, if there is one, and the place of the piece that says so.
    pub fn rollback(&self) -> Option<(usize, RollbackPoint)> {
        self.pieces.iter().enumerate().find_map(|(at, piece)| match piece {
            FrozenPiece::Rollback(point, count) if at + 1 + count == self.pieces.len() => {
                Some((at, point.clone()))
            }
            _ => None,
        })
    }

    /// The whole table, put together.
    ///
    /// **Errors**: as [`FrozenPiece::rows`].
    pub fn resolve(self) -> Result<StateTable, FreezeError> {
        let mut batches = Vec::new();
        for piece in &self.pieces {
            batches.extend(piece.batches()?);
        }
        Ok(StateTable::new(self.name, self.version, self.scope, batches))
    }
}
