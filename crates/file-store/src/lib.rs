//! The files of jobs, on disk or in buckets: guarded when they are named, and durable when they are written.
//! Also what the formats of tables share: the writer that turns rows into such files, the reader that drives
//! their cursors, and what upserts and compaction decide.
//!
//! It must not know how a table format spells its paths, nor the error codes of a connector.

mod buckets;
pub mod changes;
mod disk;
mod encoder;
mod file;
pub mod fit;
pub mod key_index;
pub mod merges;
mod partitioned;
pub mod table_reader;
#[cfg(test)]
mod tests;

pub use buckets::{Buckets, TABLE_LIMITS, check_endpoint, has_unusable_part, read_bucket_options};
pub use disk::is_unfinished;
pub use encoder::{
    GROUP_ROWS, ParquetEncoder, has_few_repeats, parquet_codec, parquet_stream_writer, usual_parquet_codec,
};
pub use file::{FileError, JobFile, Listing, if_found};
pub use partitioned::{PartitionedWriter, RowPlace, TableFiles};
