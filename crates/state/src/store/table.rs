//! The contract of the database that one keyed table spills to, and of its files. `disk_rows` uses it.
//! RocksDB implements it, and so does a store in memory for the simulation.

use std::ops::Range;
use std::sync::Arc;

use crate::Result;

/// Files are read, verified and uploaded in chunks of this size. Part of the format of checkpoints.
pub const CHUNK_BYTES: usize = 2 << 20;

/// Keys from the start up to, and without, the end.
pub type KeyRange = Range<Vec<u8>>;

/// Takes a key and its value.
pub type Put<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

/// Takes a key and its value, and says whether it wants the next.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Splits a value into its expiry, which every value begins with as a little-endian `i64`, and the rest.
#[inline]
pub fn split_expiry(value: &[u8]) -> (i64, &[u8]) {
    value.split_first_chunk().map_or((i64::MAX, value), |(expiry, rest)| (i64::from_le_bytes(*expiry), rest))
}

/// Ordered bytes that are written only in bulk. Keys have at least two bytes. Its files go with it.
///
/// **Errors** of all calls: `Store` if a later try may succeed, and `Damaged` if none will.
pub trait TableStore: Send + Sync {
    /// Deletes some ranges, then adds the entries that `fill` puts: all of this or nothing. Keys should
    /// ascend, because each step back begins another file. Of equal keys the last wins.
    fn ingest(&self, deleted: &[KeyRange], fill: &mut dyn FnMut(&mut Put<'_>) -> Result<()>) -> Result<()>;

    /// Deletes ranges whose ends are no keys, and rewrites no file for that. After an error the store is of
    /// no use: it may show outdated entries there.
    fn cut(&self, ranges: &[KeyRange]) -> Result<()> {
        self.ingest(ranges, &mut |_| Ok(()))
    }

    /// Calls `found` with the place and the value of each of these ascending keys that has one.
    fn get(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<()>;

    /// Visits the entries of a range in order.
    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<()>;

    /// From now on compactions may delete the entries whose [expiry](split_expiry) is less than `horizon`.
    fn expire(&self, horizon: i64);

    /// Frees the space of expired and deleted entries in the background, if that is worth rewriting the
    /// others. `rows` has whole key groups, and those outside of it are deleted. Returns whether the files
    /// have shrunk since the last call.
    fn reclaim(&self, _rows: &KeyRange) -> bool {
        false
    }

    /// Its files as they are now. Later writes and compactions do not change them.
    fn link(&self) -> Result<Box<dyn TableFiles>>;
}

/// The files of a [`TableStore`] at one moment. They go when this and its readers are dropped.
pub trait TableFiles: Send + Sync {
    /// Their names and lengths. A name with an extension means the same bytes in the next link of a store.
    fn list(&self) -> Vec<(String, u64)>;

    /// Appends to a file, which the first call creates. It refuses names that the store does not give.
    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<()>;

    /// One chunk of a file, verified: damage must not get into a checkpoint.
    fn chunk(&self, name: &str, index: usize) -> Result<Vec<u8>>;

    /// A store that begins with what these files hold. Without files it is empty.
    fn open(&self) -> Result<Arc<dyn TableStore>>;

    /// As [`TableFiles::open`], only for reading. It needs no room on the disk.
    fn read(&self) -> Result<Arc<dyn TableStore>>;

    /// As [`TableFiles::read`], in the place of a task's own store: the metrics count it.
    fn stand_in(&self) -> Result<Arc<dyn TableStore>> {
        self.read()
    }
}
