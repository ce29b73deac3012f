//! Moves sorted files into a database, unless they were damaged since they were written.
//!
//! RocksDB records the checksum of an ingested file by reading it back, so that would vouch for the damage,
//! and `files` would let it into a checkpoint. Only the checksums of the blocks were computed in memory.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crc_fast::{CrcAlgorithm, Digest};
use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, DB};

use super::files::take_error;
use super::table::{io_failed, rocks_failure};
use crate::{Result, StateError};

const READ_BYTES: usize = 128 << 10;

/// **Errors**: after `Damaged`, the database at `place` may have the files, and must not be linked.
pub(super) fn ingest(db: &DB, place: &Path, paths: &[PathBuf]) -> Result<()> {
    // RocksDB verifies the blocks some time before it records the checksum.
    unchanged_during(paths, || ingest_verified(db, paths).map_err(|why| rocks_failure(place, "write", why)))
}

/// Fails if a file differs after the work, which may move it.
fn unchanged_during(paths: &[PathBuf], work: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut before = Vec::new();
    for path in paths {
        let opened = File::open(path).and_then(|file| Ok((checksum(&file)?, file)));
        before.push(opened.map_err(io_failed(path, "read"))?);
    }
    work()?;
    for (path, (first, file)) in paths.iter().zip(before) {
        if checksum(&file).map_err(io_failed(path, "read"))? != first {
            let (place, reason) = (path.display().to_string(), "it has changed since it was written");
            return Err(StateError::Damaged { place, reason: reason.to_owned() });
        }
    }
    Ok(())
}

fn checksum(mut file: &File) -> io::Result<u64> {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    file.rewind()?;
    io::copy(&mut BufReader::with_capacity(READ_BYTES, file), &mut digest)?;
    Ok(digest.finalize())
}

#[allow(unsafe_code, reason = "only the C interface of RocksDB has the option that verifies blocks")]
fn ingest_verified(db: &DB, paths: &[PathBuf]) -> std::result::Result<(), String> {
    let name = |path: &PathBuf| CString::new(path.as_os_str().as_bytes()).map_err(|error| error.to_string());
    let names = paths.iter().map(name).collect::<std::result::Result<Vec<_>, _>>()?;
    let list = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
    // SAFETY: `db` and the names outlive the call, and the options are freed once, after it.
    unsafe {
        let (options, mut error) = (ffi::rocksdb_ingestexternalfileoptions_create(), std::ptr::null_mut());
        ffi::rocksdb_ingestexternalfileoptions_set_move_files(options, 1);
        ffi::rocksdb_ingestexternalfileoptions_set_verify_checksums_before_ingest(options, 1);
        ffi::rocksdb_ingest_external_file(
            db.as_raw_ptr(),
            list.as_ptr(),
            list.len(),
            options,
            &raw mut error,
        );
        ffi::rocksdb_ingestexternalfileoptions_destroy(options);
        take_error(error)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use rocksdb::{Options, SstFileWriter};

    use super::*;

    fn sorted_file(directory: &Path) -> [PathBuf; 1] {
        let (options, path) = (Options::default(), directory.join("0.sst"));
        let mut writer = SstFileWriter::create(&options);
        writer.open(&path).unwrap();
        (0..10_000_u64).for_each(|key| writer.put(key.to_be_bytes(), key.to_le_bytes()).unwrap());
        writer.finish().unwrap();
        [path]
    }

    /// In the middle: an ingestion reads the first and the last block anyway.
    fn damage(path: &Path) {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&[0xa5; 8], file.metadata().unwrap().len() / 2).unwrap();
    }

    #[test]
    fn file_that_is_damaged_before_its_ingestion_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (db, paths) =
            (DB::open_default(directory.path().join("db")).unwrap(), sorted_file(directory.path()));
        damage(&paths[0]);
        assert!(matches!(ingest(&db, db.path(), &paths), Err(StateError::Damaged { .. })));
        assert_eq!(db.get([0; 8]), Ok(None));
    }

    #[test]
    fn damage_during_an_ingestion_is_found_also_in_a_moved_file() {
        let directory = tempfile::tempdir().unwrap();
        let (paths, moved) = (sorted_file(directory.path()), directory.path().join("moved"));
        let ingested = unchanged_during(&paths, || {
            std::fs::rename(&paths[0], &moved).unwrap();
            damage(&moved);
            Ok(())
        });
        assert!(ingested.unwrap_err().to_string().contains("it has changed"));
    }
}
