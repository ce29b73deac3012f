//! The files of jobs, on disk or in buckets: guarded when they are named, and durable when they are written.
//! Also the writer that turns the rows of a table into such files, and what upserts and compaction decide.
//!
//! It must not know how a table format spells its paths, nor the error codes of a connector.

mod buckets;
pub mod changes;
mod disk;
mod encoder;
mod file;
pub mod key_index;
pub mod merges;
mod partitioned;
#[cfg(test)]
mod tests;

pub use buckets::{Buckets, TABLE_LIMITS, check_endpoint};
pub use disk::is_unfinished;
pub use encoder::{GROUP_ROWS, ParquetEncoder, parquet_codec, usual_parquet_codec};
pub use file::{FileError, JobFile, Listing, if_found};
pub use partitioned::{PartitionedWriter, RowPlace, TableFiles};
