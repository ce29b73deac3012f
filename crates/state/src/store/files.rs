//! Files of a state store: bytes that are written once and read at any position, for callers that keep an
//! index of their own. `MemoryStore` has them in memory, `RocksStore` on disk (`disk.rs`). Files do not know
//! what is in them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Result, StateStoreError};

/// A file of a store; it is deleted when it is dropped.
pub trait StateFile: Send + Sync {
    /// Appends bytes. After an error nothing more may be appended.
    fn append(&mut self, bytes: &[u8]) -> Result<()>;

    /// Fills `into` with the bytes from `at` on. **Errors**: also when there are fewer.
    fn read_at(&self, at: u64, into: &mut [u8]) -> Result<()>;

    /// Gives the file a second name, under which it stays when it is dropped. Only files on disk can.
    fn link(&self, _path: &Path) -> std::io::Result<()> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    /// Its reader did not get back what was written.
    fn report_damage(&self) {}
}

impl std::fmt::Debug for dyn StateFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StateFile")
    }
}

/// Bytes in all files of a store.
pub(super) type Total = Arc<AtomicU64>;

/// A file in memory.
#[derive(Default)]
pub(super) struct MemoryFile {
    bytes: Vec<u8>,
    total: Total,
}

impl MemoryFile {
    pub(super) fn new(total: &Total) -> Self {
        MemoryFile { bytes: Vec::new(), total: Arc::clone(total) }
    }
}

impl StateFile for MemoryFile {
    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.bytes.extend_from_slice(bytes);
        self.total.fetch_add(bytes.len() as u64, Relaxed);
        Ok(())
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> Result<()> {
        let found = self.bytes.get(at as usize..).and_then(|bytes| bytes.get(..into.len()));
        let reason = || "a file in memory ends before".to_owned();
        let found = found.ok_or_else(|| StateStoreError {
            place: "memory".to_owned(),
            doing: "read",
            reason: reason(),
        })?;
        into.copy_from_slice(found);
        Ok(())
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.len() as u64, Relaxed);
    }
}
