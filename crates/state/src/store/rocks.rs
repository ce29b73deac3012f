//! The state store on RocksDB. It has no write-ahead log: everything in it is in a checkpoint too, or comes
//! again by replay. Large values (runs of windows) are in blob files, so that compaction does not write them
//! again and again.

use std::error::Error;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use rocksdb::{Cache, DB, IteratorMode, Options, ReadOptions};

use super::table::TableFiles;
use super::{Entries, Result, StateStore, StateStoreError};

mod blocks;
mod files;
mod ingestion;
mod options;
mod reclaim;
mod table;

use blocks::{Blocks, Sweeper};
use files::RocksFiles;
use table::Tables;

/// The directory of the databases, below its own directory.
const TABLES: &str = "tables";
/// What a worker of 0.1 leaves there.
const LEFT_BY_RELEASE_BEFORE: [&str; 2] = ["files", "kept"];
/// The only column family, for calls that need a name.
const COLUMN: &str = "default";

/// The databases of a worker, in a directory of their own.
pub struct RocksStore {
    _sweeper: Sweeper,
    blocks: Arc<Blocks>,
    tables: Arc<Tables>,
    cache: Cache,
    place: String,
    _lock: File,
}

impl RocksStore {
    /// Creates a new store and removes what an earlier process left in `directory`.
    ///
    /// **Units**: `memory` in bytes, for blocks and unwritten entries together.
    /// **Errors**: the directory cannot be written, or another process uses it.
    pub fn open(directory: &Path, memory: usize) -> Result<Self> {
        Self::create(directory, memory).map_err(|error| StateStoreError {
            place: directory.display().to_string(),
            doing: "open",
            reason: error.to_string(),
        })
    }

    fn create(directory: &Path, memory: usize) -> std::result::Result<Self, Box<dyn Error>> {
        weir_durable::create_private_directory(directory)?;
        let lock = File::create(directory.join("in-use"))?;
        lock.try_lock().map_err(|error| format!("another process seems to use it: {error}"))?;
        // A worker of 0.1 has a database here, and holds only the lock of that.
        DB::destroy(&Options::default(), directory)?;
        LEFT_BY_RELEASE_BEFORE.iter().for_each(|name| _ = std::fs::remove_dir_all(directory.join(name)));
        let cache = options::cache(memory);
        let tables = Tables::new(directory.join(TABLES), options::of_tables(&cache)?)?;
        let blocks = Arc::new(Blocks::new(Arc::clone(&tables), memory, cache.clone()));
        let place = directory.display().to_string();
        let sweeper = Sweeper::start(Arc::clone(&blocks))?;
        Ok(RocksStore { _sweeper: sweeper, blocks, tables, cache, place, _lock: lock })
    }

    fn failed(&self, doing: &'static str) -> impl Fn(rocksdb::Error) -> StateStoreError + '_ {
        move |error| StateStoreError { place: self.place.clone(), doing, reason: error.into_string() }
    }
}

impl StateStore for RocksStore {
    fn put(&self, entries: &Entries) -> Result<()> {
        let written =
            self.blocks.write(&|batch| entries.iter().for_each(|(key, value)| batch.put(key, value)));
        written.map_err(self.failed("write"))
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let Some(database) = self.blocks.database() else { return Ok(vec![None; keys.len()]) };
        let column = database.db.cf_handle(COLUMN).expect("the store was opened with it");
        let found = database.db.batched_multi_get_cf(column, keys, keys.is_sorted());
        found
            .into_iter()
            .map(|found| Ok(found.map_err(self.failed("read"))?.map(|value| value.to_vec())))
            .collect()
    }

    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Entries> {
        let Some(database) = self.blocks.database().filter(|_| from < to) else { return Ok(Entries::new()) };
        let mut read = ReadOptions::default();
        read.set_iterate_range(from.to_vec()..to.to_vec());
        let entries = database.db.iterator_opt(IteratorMode::Start, read).take(count);
        let failed = self.failed("read");
        entries
            .map(|entry| entry.map(|(key, value)| (key.into_vec(), value.into_vec())).map_err(&failed))
            .collect()
    }

    fn delete(&self, keys: &[Vec<u8>]) -> Result<()> {
        self.blocks
            .write(&|batch| keys.iter().for_each(|key| batch.delete(key)))
            .map_err(self.failed("delete"))
    }

    fn delete_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        if from >= to {
            return Ok(());
        }
        self.blocks.delete_range(from.to_vec()..to.to_vec()).map_err(self.failed("delete"))
    }

    fn table_files(&self) -> Box<dyn TableFiles> {
        Box::new(RocksFiles::new(self.tables.directory()))
    }

    fn tuned_table_files(&self, options: &str) -> Result<Box<dyn TableFiles>> {
        if options.is_empty() {
            return Ok(self.table_files());
        }
        let tables = self.tables.tuned(options).map_err(self.failed("take the job's options"))?;
        Ok(Box::new(RocksFiles::new(tables.directory())))
    }

    fn size_bytes(&self) -> u64 {
        self.property("rocksdb.total-sst-files-size")
            + self.blocks.property("rocksdb.total-blob-file-size")
            + self.blocks.property("rocksdb.cur-size-all-mem-tables")
    }

    fn property(&self, name: &str) -> u64 {
        match name {
            // Each database would report the whole cache.
            "rocksdb.block-cache-capacity" => {
                self.tables.properties(name).fold(self.blocks.property(name), u64::max)
            }
            "rocksdb.block-cache-usage" => self.cache.get_usage() as u64,
            "rocksdb.block-cache-pinned-usage" => self.cache.get_pinned_usage() as u64,
            _ => self.tables.properties(name).sum::<u64>() + self.blocks.property(name),
        }
    }
}
