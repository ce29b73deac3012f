//! The database of a keyed table on RocksDB. It only ingests sorted files, so it needs neither memtables nor
//! a write-ahead log. The cache and the threads are those of the worker.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{CompactionDecision, DB, Options, ReadOptions, SstFileWriter};

use super::COLUMN;
use super::files::RocksFiles;
use super::reclaim::{Reclaimer, wait_for_compactions};
use crate::store::table::{KeyRange, Put, TableFiles, TableStore, Visit, split_expiry};
use crate::{Result, StateError, StateStoreError};

/// Keys of one multi-get. Each hit pins its block in the cache.
const KEYS_AT_ONCE: usize = 256;
/// Each ingestion deletes this key, so that it overlaps the earlier ones. Files of ascending keys would
/// otherwise form one sorted run, which is never compacted and keeps its expired rows.
const BEFORE_ALL_KEYS: [u8; 1] = [0];

/// What the tables of a worker share.
pub(super) struct Tables {
    root: PathBuf,
    options: Options,
    next_directory: Arc<AtomicU64>,
    writable: Arc<Mutex<Vec<Weak<RocksTable>>>>,
    /// Options that were parsed on top of these use their logger, but do not keep it alive.
    defaults: Options,
}

/// A directory that is removed when this is dropped.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) tables: Arc<Tables>,
}

/// One database.
pub(super) struct RocksTable {
    /// It is the first field, so that its thread has ended when the database is closed.
    reclaimer: Mutex<Reclaimer>,
    pub(super) db: Arc<DB>,
    horizon: Arc<AtomicI64>,
    /// One that is only read is scanned once, and must not push the blocks of others out of the cache.
    is_writable: bool,
    /// It is the last field, so that the database is closed first.
    directory: Arc<Directory>,
}

impl Tables {
    /// Removes what an earlier process left in `root`.
    pub(super) fn new(root: PathBuf, options: Options) -> std::io::Result<Arc<Self>> {
        if root.exists() {
            std::fs::remove_dir_all(&root)?;
        }
        let (next_directory, writable) = (Arc::default(), Arc::default());
        Ok(Arc::new(Tables { root, defaults: options.clone(), options, next_directory, writable }))
    }

    /// The same, with an option string on top of the defaults.
    pub(super) fn tuned(&self, text: &str) -> std::result::Result<Arc<Self>, rocksdb::Error> {
        let (root, mut defaults) = (self.root.clone(), self.defaults.clone());
        let options = defaults.get_options_from_string(text)?;
        let (next_directory, writable) = (Arc::clone(&self.next_directory), Arc::clone(&self.writable));
        Ok(Arc::new(Tables { root, options, next_directory, writable, defaults }))
    }

    /// A new directory, which does not exist yet.
    pub(super) fn directory(self: &Arc<Self>) -> Directory {
        let path = self.root.join(self.next_directory.fetch_add(1, Relaxed).to_string());
        Directory { path, tables: Arc::clone(self) }
    }

    /// A property of RocksDB for each database that tasks write.
    pub(super) fn properties(&self, name: &str) -> impl Iterator<Item = u64> {
        let tables: Vec<_> = self.writable.lock().iter().filter_map(Weak::upgrade).collect();
        tables.into_iter().filter_map(move |table| table.db.property_int_value(name).ok().flatten())
    }
}

impl Directory {
    pub(super) fn create(&self) -> Result<()> {
        std::fs::create_dir_all(&self.path).map_err(io_failed(&self.path, "write"))
    }

    pub(super) fn failed(&self, doing: &'static str) -> impl Fn(rocksdb::Error) -> StateError + '_ {
        move |error| rocks_failure(&self.path, doing, error.into_string())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // If it stays, it uses disk until the next start.
        if let Err(error) = std::fs::remove_dir_all(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!("state that is no longer needed stays in '{}': {error}", self.path.display());
        }
    }
}

fn failure(place: &Path, doing: &'static str, reason: String, is_damage: bool) -> StateError {
    let place = place.display().to_string();
    match is_damage {
        true => StateError::Damaged { place, reason },
        false => StateStoreError { place, doing, reason }.into(),
    }
}

pub(super) fn rocks_failure(place: &Path, doing: &'static str, reason: String) -> StateError {
    let is_damage = reason.starts_with("Corruption") || reason.contains("No such file");
    failure(place, doing, reason, is_damage)
}

pub(super) fn io_failed(place: &Path, doing: &'static str) -> impl Fn(std::io::Error) -> StateError {
    use std::io::ErrorKind::{NotFound, UnexpectedEof};
    move |error| failure(place, doing, error.to_string(), matches!(error.kind(), NotFound | UnexpectedEof))
}

impl RocksTable {
    /// Opens the database in a directory of its own.
    pub(super) fn open(directory: Directory, is_new: bool) -> Result<Arc<Self>> {
        let (mut options, horizon) = (directory.tables.options.clone(), Arc::new(AtomicI64::new(i64::MIN)));
        let shared = Arc::clone(&horizon);
        options.create_if_missing(is_new);
        options.set_compaction_filter("weir-expiry", move |_: u32, _: &[u8], value: &[u8]| {
            let is_expired = split_expiry(value).0 < shared.load(Relaxed);
            if is_expired { CompactionDecision::Remove } else { CompactionDecision::Keep }
        });
        let db = DB::open_cf_with_opts(&options, &directory.path, [(COLUMN, options.clone())]);
        let db = Arc::new(db.map_err(directory.failed("open"))?);
        let reclaimer = Mutex::new(Reclaimer::new(Arc::clone(&db)));
        Ok(RocksTable { reclaimer, db, horizon, is_writable: true, directory: Arc::new(directory) }.counted())
    }

    /// Adds it to the databases of [`Tables::property`].
    pub(super) fn counted(self) -> Arc<Self> {
        let table = Arc::new(self);
        let mut writable = table.directory.tables.writable.lock();
        writable.retain(|table| table.strong_count() > 0);
        writable.push(Arc::downgrade(&table));
        drop(writable);
        table
    }

    /// Opens the database in a directory without changing that.
    pub(super) fn read(directory: &Arc<Directory>) -> Result<Self> {
        let options = &directory.tables.options;
        let columns = [(COLUMN, options.clone())];
        let db = DB::open_cf_with_opts_for_read_only(options, &directory.path, columns, false);
        let db = Arc::new(db.map_err(directory.failed("open"))?);
        let reclaimer = Mutex::new(Reclaimer::new(Arc::clone(&db)));
        Ok(RocksTable {
            reclaimer,
            db,
            horizon: Arc::default(),
            is_writable: false,
            directory: Arc::clone(directory),
        })
    }
}

/// The files of one ingestion.
struct SortedFiles<'d> {
    directory: &'d Directory,
    paths: Vec<PathBuf>,
    open: Option<SstFileWriter<'d>>,
    last_key: Vec<u8>,
}

impl<'d> SortedFiles<'d> {
    fn writer(&mut self) -> std::result::Result<&mut SstFileWriter<'d>, rocksdb::Error> {
        if self.open.is_none() {
            let mut writer = SstFileWriter::create(&self.directory.tables.options);
            let path = self.directory.path.join(format!("{}.sst", self.paths.len()));
            writer.open(&path)?;
            if self.paths.is_empty() {
                writer.delete(BEFORE_ALL_KEYS)?;
            }
            self.paths.push(path);
            self.open = Some(writer);
        }
        Ok(self.open.as_mut().expect("it was just opened"))
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> std::result::Result<(), rocksdb::Error> {
        if key <= self.last_key.as_slice() {
            self.close()?;
        }
        key.clone_into(&mut self.last_key);
        self.writer()?.put(key, value)
    }

    fn close(&mut self) -> std::result::Result<(), rocksdb::Error> {
        self.open.take().map_or(Ok(()), |mut writer| writer.finish())
    }
}

impl TableStore for RocksTable {
    fn ingest(&self, deleted: &[KeyRange], fill: &mut dyn FnMut(&mut Put<'_>) -> Result<()>) -> Result<()> {
        let (directory, failed) = (self.directory.tables.directory(), self.directory.failed("write"));
        directory.create()?;
        let mut files =
            SortedFiles { directory: &directory, paths: Vec::new(), open: None, last_key: Vec::new() };
        // The deletion of a range spares the entries of its own file, and those of later ones.
        for range in deleted.iter().filter(|range| !range.is_empty()) {
            files.writer().and_then(|file| file.delete_range(&range.start, &range.end)).map_err(&failed)?;
        }
        fill(&mut |key, value| files.put(key, value).map_err(&failed))?;
        files.close().map_err(&failed)?;
        if files.paths.is_empty() {
            return Ok(());
        }
        wait_for_compactions(&self.db);
        super::ingestion::ingest(&self.db, &self.directory.path, &files.paths)
    }

    fn cut(&self, ranges: &[KeyRange]) -> Result<()> {
        // Dropping a file uncovers the older entries below it, so the deletions must come after that.
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            self.db.delete_file_in_range(&range.start, &range.end).map_err(self.directory.failed("write"))?;
        }
        self.ingest(ranges, &mut |_| Ok(()))
    }

    fn get(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<()> {
        let column = self.db.cf_handle(COLUMN).expect("the database was opened with it");
        let values =
            keys.chunks(KEYS_AT_ONCE).flat_map(|keys| self.db.batched_multi_get_cf(column, keys, true));
        for (at, value) in values.enumerate() {
            if let Some(value) = value.map_err(self.directory.failed("read"))? {
                found(at, &value);
            }
        }
        Ok(())
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<()> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(range.end.clone());
        options.fill_cache(self.is_writable);
        let mut entries = self.db.raw_iterator_opt(options);
        entries.seek(&range.start);
        while entries.item().is_some_and(|(key, value)| visit(key, value)) {
            entries.next();
        }
        entries.status().map_err(self.directory.failed("read"))
    }

    fn expire(&self, horizon: i64) {
        self.horizon.store(horizon, Relaxed);
    }

    fn reclaim(&self, rows: &KeyRange) -> bool {
        self.is_writable && self.reclaimer.lock().poll(rows, self.horizon.load(Relaxed))
    }

    fn link(&self) -> Result<Box<dyn TableFiles>> {
        let directory = self.directory.tables.directory();
        let linked = Checkpoint::new(&*self.db).and_then(|it| it.create_checkpoint(&directory.path));
        linked.map_err(self.directory.failed("write"))?;
        Ok(Box::new(RocksFiles::linked(directory)?))
    }
}
