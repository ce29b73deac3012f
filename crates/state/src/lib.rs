//! Keyed state: what operators keep per key, in memory, on disk and in checkpoints. An operator is its logic;
//! everything else about its state is here.
//!
//! ```text
//! KeyedState      the keys of a stream and what is kept of each, one batch at a time
//!   KeyIds        a dense number per key: columns of state are vectors by it
//!   columns       vectors, ByteColumn and WordRows (rows), SortedLists (lists and maps), Timers, Expiry
//!   SharedMemory  a checkpoint reads the memory while the stream goes on
//!   DiskRows      the rows and timers that memory does not hold, in a database of their own
//!   RollbackPoint the memory outlives its task, and goes back to a barrier
//! OrderedEntries  the parts of keys that are too large to move whole
//! RowRun          what memory does not hold of windows, read by key group
//! TaggedRows      what memory does not hold of rows without an index, read by their numbers
//! Layout          the tables of checkpoints, and which changes of a job they allow
//! native          such a table as files and layers, so that a checkpoint costs what has changed
//! MemoryBudget    what all tasks of a worker may hold, and which of them writes state to disk
//! Growth          when an operator does so itself, within one input
//! ```
//! Operators use this crate. It must not know checkpoints, object stores or operators. Tables are cut by key
//! group: the group of every entry follows from its hash.

pub mod byte_column;
pub mod entries;
pub mod expiry;
pub mod key_ids;
pub mod key_sort;
pub mod key_table;
pub mod keyed;
pub mod layout;
pub mod native;
pub mod packed;
pub mod row_bytes;
pub mod row_codec;
pub mod row_run;
pub mod rows_codec;
pub mod shared;
pub mod slot_index;
pub mod sorted_lists;
pub mod state_table;
pub mod store;
pub mod tagged_rows;

mod byte_slices;
mod disk_rows;
mod error;
mod growth;
mod id_set;
mod key_store;
mod layers;
mod nested_keys;
mod origin;
mod repeats;
mod sizes;
mod undo_log;
mod word_rows;

pub use byte_column::ByteColumn;
pub use byte_slices::ByteSlices;
pub use disk_rows::keys::SortCodec;
pub use disk_rows::{FOREVER, Generation};
pub use entries::OrderedEntries;
pub use error::{Result, StateError};
pub use expiry::{Expiry, Timers};
pub use growth::Growth;
pub use key_ids::{KeyIds, consecutive};
pub use key_sort::KeySort;
pub use key_table::KeyTable;
pub use keyed::{KeyedColumns, KeyedContext, KeyedMemory, KeyedState};
pub use repeats::Repeats;
pub use row_bytes::{bytes_of, row_bytes};
pub use shared::{SharedMemory, TableRows};
pub use sizes::{StepSizes, grown_bytes, steps};
pub use slot_index::SlotIndex;
pub use sorted_lists::SortedLists;
pub use state_table::{FrozenPiece, FrozenTable, Offer, StateScope, StateTable};
pub use store::{DiskAccount, StateSpace, StateStoreError, StateStores};
pub use undo_log::RollbackPoint;
pub use weir_core::memory_budget::{
    BufferShare, CopiedBytes, CopiedShare, FrozenShare, MemoryBudget, MemoryShare, Reservation,
};
pub use word_rows::WordRows;
