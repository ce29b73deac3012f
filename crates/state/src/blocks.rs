//! Blocks of bytes on disk that are written once, and dropped one by one. `tagged_rows` and `cold_rows` keep
//! theirs here. It does not know what the bytes mean. Blocks share files, or a table would use up the files
//! that a process may open.

use std::ops::Range;
use std::sync::{Arc, Weak};

use parking_lot::RwLock;

use crate::store::StateFile;
use crate::{Result, StateStores};

/// Blocks share a file up to this size. **Units**: bytes.
const FILE_BYTES: u64 = if cfg!(test) { 200 } else { 64 << 20 };

/// A file that goes with the last of its blocks.
struct SharedFile {
    file: Box<dyn StateFile>,
    len: u64,
}

/// Writes the blocks of one table.
pub(crate) struct BlockWriter {
    stores: StateStores,
    open: Weak<RwLock<SharedFile>>,
}

/// A block on disk. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DiskBlock {
    file: Arc<RwLock<SharedFile>>,
    at: u64,
}

impl BlockWriter {
    /// Writes to this store. It is opened with the first block.
    pub(crate) fn new(stores: StateStores) -> Self {
        BlockWriter { stores, open: Weak::new() }
    }

    /// **Errors**: the store cannot write; earlier blocks stay as they are.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<DiskBlock> {
        // It is taken, so that nothing is appended to it after an error.
        let open = std::mem::take(&mut self.open).upgrade().filter(|file| file.read().len < FILE_BYTES);
        let file = match open {
            Some(file) => file,
            None => Arc::new(RwLock::new(SharedFile { file: self.stores.file()?, len: 0 })),
        };
        let mut shared = file.write();
        let at = shared.len;
        shared.file.append(bytes)?;
        shared.len += bytes.len() as u64;
        drop(shared);
        self.open = Arc::downgrade(&file);
        Ok(DiskBlock { file, at })
    }
}

impl DiskBlock {
    /// Adds some bytes of the block to `into`.
    ///
    /// **Errors**: the store cannot read.
    pub(crate) fn read_to(&self, range: Range<usize>, into: &mut Vec<u8>) -> Result<()> {
        let start = into.len();
        into.resize(start + range.len(), 0);
        Ok(self.file.read().file.read_at(self.at + range.start as u64, &mut into[start..])?)
    }
}
