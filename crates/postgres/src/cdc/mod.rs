//! What the sources of change data capture have in common, whichever server they follow. Each reads a
//! snapshot and then a log, in a task beside its reader. Positions and logs are their own.
//!
//! ```text
//! options   the settings that they declare alike, and their SQL tables
//! metadata  the columns after those of the table, and the schema of the rows
//! rows      printed rows -> batches
//! splits    their two splits, and the task that reads them
//! ```

mod metadata;
pub mod options;
mod rows;
mod splits;

pub use metadata::{MetadataColumns, MetadataField};
pub use rows::{ChangeRows, QUEUED_STEPS_MAX, RowOrigin};
pub use splits::{HOLD, ROWS, new_splits, snapshot_for_rehearsal, split_start, task_failure};
