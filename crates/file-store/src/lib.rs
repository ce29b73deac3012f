//! The files of jobs, on disk or in S3: guarded when they are named, and durable when they are written. Also
//! the writer that turns the rows of a table into such files.
//!
//! It must not know how a table format spells its paths, nor the error codes of a connector.

mod buckets;
mod disk;
mod encoder;
mod file;
mod partitioned;
#[cfg(test)]
mod tests;

pub use buckets::{Buckets, TABLE_LIMITS, check_endpoint};
pub use disk::is_unfinished;
pub use encoder::{GROUP_ROWS, ParquetEncoder};
pub use file::{FileError, JobFile, if_found};
pub use partitioned::{PartitionedWriter, RowPlace, TableFiles};
