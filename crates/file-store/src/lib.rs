//! The files of jobs, on disk or in S3: guarded when they are named, and durable when they are written.
//!
//! It must not know how a table format spells its paths, nor the error codes of a connector.

mod buckets;
mod disk;
mod file;
#[cfg(test)]
mod tests;

pub use buckets::{Buckets, TABLE_LIMITS, check_endpoint};
pub use disk::is_unfinished;
pub use file::{FileError, JobFile, if_found};
