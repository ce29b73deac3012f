//! The files of a table's RocksDB at one moment: hard links for a checkpoint, or what a restore downloads.
//!
//! A checkpoint copies them without parsing them, so damage on this disk would reach the only durable copy.
//! Each file is therefore compared with the checksum that RocksDB recorded when the file was new.

use std::collections::BTreeMap;
use std::ffi::{CStr, c_char};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, Digest, crc32_iscsi};
use librocksdb_sys as ffi;
use parking_lot::Mutex;
use rocksdb::{AsRawPtr, DB};

use super::table::{Directory, RocksTable, io_failed};
use crate::store::table::{CHUNK_BYTES, TableFiles, TableStore};
use crate::{Result, StateError};

const SST: &str = ".sst";

/// The files in one directory.
pub(super) struct RocksFiles {
    directory: Arc<Directory>,
    lengths: BTreeMap<String, u64>,
    checksums: Mutex<Checksums>,
}

#[derive(Default)]
struct Checksums {
    /// Of whole SST files, from the manifest of RocksDB.
    recorded: Option<BTreeMap<String, u32>>,
    /// Of the chunks of each file that has been verified.
    chunks: BTreeMap<String, Vec<u32>>,
}

/// Whether a database needs a file of this name. Options, in particular, never come from a checkpoint.
fn is_needed(name: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    name == "CURRENT" || name.strip_prefix("MANIFEST-").or(name.strip_suffix(SST)).is_some_and(is_number)
}

/// # Safety
/// It is null, or an error that RocksDB has handed over.
#[allow(unsafe_code, reason = "the C interface of RocksDB allocates its errors")]
pub(super) unsafe fn take_error(error: *mut c_char) -> std::result::Result<(), String> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: as the caller says.
    unsafe {
        let reason = CStr::from_ptr(error).to_string_lossy().into_owned();
        ffi::rocksdb_free(error.cast());
        Err(reason)
    }
}

/// The CRC32C of each file for which the manifest has one.
#[allow(unsafe_code, reason = "only the C interface of RocksDB has the checksums of files")]
fn recorded_checksums(db: &DB) -> std::result::Result<BTreeMap<String, u32>, String> {
    // SAFETY: `db` outlives the calls, and each object is freed once, after its last use. The strings belong
    // to `files`. The function with this name makes checksums of four bytes, which may contain zeros.
    unsafe {
        let (options, mut error) =
            (ffi::rocksdb_livefiles_storage_info_options_create(), std::ptr::null_mut());
        ffi::rocksdb_livefiles_storage_info_options_set_include_checksum_info(options, 1);
        let files = ffi::rocksdb_get_livefiles_storage_info(db.as_raw_ptr(), options, &raw mut error);
        ffi::rocksdb_livefiles_storage_info_options_destroy(options);
        take_error(error)?;
        let mut checksums = BTreeMap::new();
        for at in 0..ffi::rocksdb_livefiles_storage_info_count(files) {
            let function = ffi::rocksdb_livefiles_storage_info_file_checksum_func_name(files, at);
            if CStr::from_ptr(function) == c"FileChecksumCrc32c" {
                let name = CStr::from_ptr(ffi::rocksdb_livefiles_storage_info_relative_filename(files, at));
                let bytes = ffi::rocksdb_livefiles_storage_info_file_checksum(files, at).cast::<[u8; 4]>();
                checksums.insert(name.to_string_lossy().into_owned(), u32::from_be_bytes(bytes.read()));
            }
        }
        ffi::rocksdb_livefiles_storage_info_destroy(files);
        Ok(checksums)
    }
}

impl RocksFiles {
    /// No files yet.
    pub(super) fn new(directory: Directory) -> Self {
        RocksFiles { directory: Arc::new(directory), lengths: BTreeMap::new(), checksums: Mutex::default() }
    }

    /// Those that RocksDB has linked into a directory.
    pub(super) fn linked(directory: Directory) -> Result<Self> {
        let length = |entry: std::io::Result<std::fs::DirEntry>| {
            entry.and_then(|it| Ok((it.file_name().to_string_lossy().into_owned(), it.metadata()?.len())))
        };
        let listed = std::fs::read_dir(&directory.path).and_then(|entries| entries.map(length).collect());
        let mut lengths: BTreeMap<String, u64> = listed.map_err(io_failed(&directory.path, "read"))?;
        lengths.retain(|name, _| is_needed(name));
        Ok(RocksFiles { lengths, ..RocksFiles::new(directory) })
    }

    fn damaged(&self, name: &str, reason: &str) -> StateError {
        let place = self.directory.path.join(name).display().to_string();
        StateError::Damaged { place, reason: reason.to_owned() }
    }

    fn unverified_chunk(&self, name: &str, index: usize) -> Result<Vec<u8>> {
        let (path, start) = (self.directory.path.join(name), (index * CHUNK_BYTES) as u64);
        let length = self.lengths.get(name).ok_or(StateError::Lost)?.saturating_sub(start);
        let mut bytes = vec![0; CHUNK_BYTES.min(length as usize)];
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, start));
        read.map_err(io_failed(&path, "read"))?;
        Ok(bytes)
    }

    /// Opening the database verifies its manifest, except that RocksDB tolerates a torn end.
    fn recorded(&self) -> Result<BTreeMap<String, u32>> {
        let table = RocksTable::read(&self.directory)?;
        let recorded = recorded_checksums(&table.db).map_err(|reason| self.damaged("", &reason))?;
        if !recorded.keys().eq(self.lengths.keys().filter(|name| name.ends_with(SST))) {
            return Err(self.damaged("", "its MANIFEST lists other files than it has"));
        }
        Ok(recorded)
    }

    /// The checksum of a chunk. The first call for a file verifies all of that.
    fn checksum(&self, name: &str, index: usize) -> Result<Option<u32>> {
        let mut checksums = self.checksums.lock();
        if !checksums.chunks.contains_key(name) {
            let count = (*self.lengths.get(name).ok_or(StateError::Lost)? as usize).div_ceil(CHUNK_BYTES);
            let (mut whole, mut chunks) = (Digest::new(CrcAlgorithm::Crc32Iscsi), Vec::new());
            for index in 0..count.max(1) {
                let bytes = self.unverified_chunk(name, index)?;
                whole.update(&bytes);
                chunks.push(crc32_iscsi(&bytes));
            }
            // The other files have no checksum but that RocksDB still opens them after they were read.
            let recorded = checksums.recorded.take().filter(|_| name.ends_with(SST));
            let recorded = checksums.recorded.insert(recorded.map_or_else(|| self.recorded(), Ok)?);
            if recorded.get(name).is_some_and(|recorded| u64::from(*recorded) != whole.finalize()) {
                return Ok(None);
            }
            checksums.chunks.insert(name.to_owned(), chunks);
        }
        Ok(checksums.chunks[name].get(index).copied())
    }
}

impl TableFiles for RocksFiles {
    fn list(&self) -> Vec<(String, u64)> {
        self.lengths.clone().into_iter().collect()
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<()> {
        if !is_needed(name) {
            let message = format!("the checkpoint has the file {name:?}, which is none of RocksDB");
            return Err(StateError::incompatible(message));
        }
        self.directory.create()?;
        let (path, length) =
            (self.directory.path.join(name), self.lengths.entry(name.to_owned()).or_default());
        let file = File::options().write(true).create(true).truncate(false).open(&path);
        file.and_then(|file| file.write_all_at(bytes, *length)).map_err(io_failed(&path, "write"))?;
        *length += bytes.len() as u64;
        Ok(())
    }

    fn chunk(&self, name: &str, index: usize) -> Result<Vec<u8>> {
        let (checksum, bytes) = (self.checksum(name, index)?, self.unverified_chunk(name, index)?);
        match checksum == Some(crc32_iscsi(&bytes)) {
            true => Ok(bytes),
            false => Err(self.damaged(name, "its checksum is not the one that it was written with")),
        }
    }

    fn open(&self) -> Result<Arc<dyn TableStore>> {
        if !self.lengths.is_empty() {
            self.recorded()?;
        }
        let directory = self.directory.tables.directory();
        directory.create()?;
        for name in self.lengths.keys() {
            let (from, to) = (self.directory.path.join(name), directory.path.join(name));
            // Some file systems have no hard links.
            if !name.ends_with(SST) || std::fs::hard_link(&from, &to).is_err() {
                std::fs::copy(&from, &to).map_err(io_failed(&from, "write"))?;
            }
        }
        Ok(RocksTable::open(directory, self.lengths.is_empty())?)
    }

    fn read(&self) -> Result<Arc<dyn TableStore>> {
        self.recorded()?;
        Ok(Arc::new(RocksTable::read(&self.directory)?))
    }

    fn stand_in(&self) -> Result<Arc<dyn TableStore>> {
        self.recorded()?;
        Ok(RocksTable::read(&self.directory)?.counted())
    }
}
