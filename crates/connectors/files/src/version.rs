//! Tells a file on disk from another one of the same size, as an ETag does in a bucket. Blocks its thread.
//!
//! A version is the modification time and a hash of both ends of the file. The time spares reading files that
//! nobody has touched, and the hash spares a job whose files were only touched or copied.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use xxhash_rust::xxh3::xxh3_64;

use crate::private;

/// Bytes of each end that are hashed. The end of gzip has a checksum of all text, and that of Parquet has
/// statistics of all rows.
const END_BYTES: u64 = 64 << 10;

fn time_of(metadata: &Metadata) -> String {
    format!("{}.{:09}", metadata.mtime(), metadata.mtime_nsec())
}

fn hash_of(file: &File, size_bytes: u64) -> io::Result<String> {
    let end_bytes = size_bytes.min(END_BYTES);
    let mut ends = vec![0; 2 * end_bytes as usize];
    let (front, back) = ends.split_at_mut(end_bytes as usize);
    file.read_exact_at(front, 0)?;
    file.read_exact_at(back, size_bytes - end_bytes)?;
    Ok(format!("{:016x}", xxh3_64(&ends)))
}

/// The version of an open file. Its cursor stays where it is.
pub(crate) fn of_file(file: &File, metadata: &Metadata) -> io::Result<String> {
    Ok(format!("{} {}", time_of(metadata), hash_of(file, metadata.len())?))
}

/// Whether a file has other bytes than it had at this version. After an error, the next look decides.
pub(crate) fn is_rewritten(path: &str, version: &str) -> bool {
    let Some((time, hash)) = version.split_once(' ') else { return false };
    let differs = || -> io::Result<bool> {
        let metadata = std::fs::metadata(path)?;
        Ok(time_of(&metadata) != time && hash_of(&private::open(path.as_ref())?, metadata.len())? != hash)
    };
    differs().unwrap_or(false)
}
