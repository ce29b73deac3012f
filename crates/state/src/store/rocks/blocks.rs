//! The worker's database of blocks: how it frees the disk, and how it outlives a failed write.
//!
//! After a failed flush RocksDB keeps its memtables and serves reads, but refuses writes and deletions. If
//! the cause was `ENOSPC`, it resumes by itself once a write buffer fits on the disk. After any other error,
//! such as a quota, it never does. Reopening would lose the memtables, so the entries move to a new database.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rocksdb::{Cache, DB, ErrorKind, IteratorMode, Options, ReadOptions, WriteBatch, WriteOptions};

use super::table::{Directory, Tables};
use super::{COLUMN, options};
use crate::store::table::KeyRange;

/// Pause between two tries of a write that RocksDB stalls.
const STALL_PAUSE: Duration = Duration::from_millis(1);
/// After so many tries it fails.
const STALL_TRIES: usize = 60_000;
/// Pause between two sweeps. One that has work flushes the memtable.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// Live blobs are moved out of old files while more than one part in this many of all blobs is garbage.
const GARBAGE_PART_MAX: u64 = 8;

type Result<T> = std::result::Result<T, rocksdb::Error>;
type Fill<'a> = dyn Fn(&mut WriteBatch) + 'a;

/// One RocksDB, which goes with its files.
pub(super) struct Database {
    pub(super) db: DB,
    collects_garbage: AtomicBool,
    /// Those of `db` were parsed on top of these, which keep the cache and the callbacks alive.
    _options: Options,
    /// It is the last field, so that the database is closed first.
    _directory: Directory,
}

/// The blocks of a worker.
pub(super) struct Blocks {
    tables: Arc<Tables>,
    memory: usize,
    cache: Cache,
    state: RwLock<State>,
    /// The database of `state`, for readers, who must not wait for a stalled write.
    readable: Mutex<Weak<Database>>,
}

#[derive(Default)]
struct State {
    /// There is none without entries: that is how a full disk gets room without a write.
    database: Option<Arc<Database>>,
    /// Deleted ranges that have no tombstone yet, sorted by start. No write may overtake them.
    unwritten: Vec<KeyRange>,
    /// Deleted ranges that may still take room.
    unswept: Vec<KeyRange>,
}

impl Database {
    /// A write that waits inside RocksDB is not woken when the flush that it waits for fails. So it waits
    /// here.
    #[allow(clippy::disallowed_methods, reason = "RocksDB lives on the real clock")]
    fn write(&self, fill: &Fill<'_>) -> Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        let write = || {
            let mut batch = WriteBatch::default();
            fill(&mut batch);
            self.db.write_opt(batch, &options)
        };
        let mut written = write();
        for _ in 0..STALL_TRIES {
            if !written.as_ref().is_err_and(is_stall) {
                break;
            }
            std::thread::sleep(STALL_PAUSE);
            written = self.db.write_opt(WriteBatch::default(), &options).and_then(|()| write());
        }
        written
    }

    fn property(&self, name: &str) -> u64 {
        self.db.property_int_value(name).ok().flatten().unwrap_or(0)
    }

    /// With garbage collection, each compaction rewrites the oldest quarter of the blobs, even if all are
    /// live. So it is on only for a sweep, and while there is much garbage.
    fn adjust_garbage_collection(&self, is_sweeping: bool) {
        let garbage_bytes = self.property("rocksdb.live-blob-file-garbage-size");
        let blob_bytes = self.property("rocksdb.live-blob-file-size");
        let is_needed = is_sweeping || garbage_bytes > blob_bytes / GARBAGE_PART_MAX;
        if self.collects_garbage.swap(is_needed, Ordering::Relaxed) == is_needed {
            return;
        }
        // A full disk refuses the file of the options, but they hold nevertheless.
        if let Err(error) = self.db.set_options(&[("enable_blob_garbage_collection", &is_needed.to_string())])
        {
            tracing::debug!("RocksDB has not stored its options: {error}");
        }
    }

    /// Visits the entries outside of some sorted ranges, which are not read, since they may be damaged.
    /// Returns whether `visit` wanted them all.
    fn scan(
        &self,
        deleted: &[KeyRange],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<bool> {
        let mut from: Vec<u8> = Vec::new();
        for next in deleted.iter().map(Some).chain([None]) {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            options.set_iterate_lower_bound(from.clone());
            if let Some(next) = next {
                let has_gap = from < next.start;
                from = from.max(next.end.clone());
                if !has_gap {
                    continue;
                }
                options.set_iterate_upper_bound(next.start.clone());
            }
            for entry in self.db.iterator_opt(IteratorMode::Start, options) {
                let (key, value) = entry?;
                if !visit(&key, &value)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

fn is_stall(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete
}

fn is_lasting(error: &rocksdb::Error) -> bool {
    !is_stall(error) && !error.as_ref().contains("No space left on device")
}

impl State {
    fn write_tombstones(&mut self) -> Result<()> {
        if let Some(database) = self.database.as_ref().filter(|_| !self.unwritten.is_empty()) {
            database.write(&|batch| {
                self.unwritten.iter().for_each(|it| batch.delete_range(&it.start, &it.end))
            })?;
        }
        self.unswept.append(&mut self.unwritten);
        Ok(())
    }
}

impl Blocks {
    /// No blocks yet. **Units**: `memory` in bytes.
    pub(super) fn new(tables: Arc<Tables>, memory: usize, cache: Cache) -> Self {
        Blocks { tables, memory, cache, state: RwLock::default(), readable: Mutex::default() }
    }

    /// The database, for reading. There may be none while it is empty.
    pub(super) fn database(&self) -> Option<Arc<Database>> {
        self.readable.lock().upgrade()
    }

    pub(super) fn property(&self, name: &str) -> u64 {
        self.database().map_or(0, |database| database.property(name))
    }

    fn open(&self) -> Result<Database> {
        let (directory, mut options) =
            (self.tables.directory(), options::of_blocks(self.memory, &self.cache));
        // A few blocks that live long must not keep the files of many deleted ones.
        options.set_blob_gc_force_threshold(0.5);
        // To a write that does not wait inside RocksDB, a slowdown is a stop. This is where that begins
        // anyway.
        options.set_level_zero_slowdown_writes_trigger(36);
        let parsed = options.get_options_from_string("avoid_flush_during_shutdown=true")?;
        // If it fails, RocksDB fails too, and says why.
        _ = directory.create();
        let db = DB::open_cf_with_opts(&parsed, &directory.path, [(COLUMN, parsed.clone())])?;
        Ok(Database {
            db,
            collects_garbage: AtomicBool::new(false),
            _options: options,
            _directory: directory,
        })
    }

    fn replace(&self, state: &mut State, database: Option<Arc<Database>>) {
        *self.readable.lock() = database.as_ref().map_or_else(Weak::new, Arc::downgrade);
        *state = State { database, ..State::default() };
    }

    /// Writes a batch, all of it or nothing.
    pub(super) fn write(&self, fill: &Fill<'_>) -> Result<()> {
        let state = self.state.read();
        if let Some(database) = state.database.as_ref().filter(|_| state.unwritten.is_empty()) {
            let written = database.write(fill);
            if !written.as_ref().is_err_and(is_lasting) {
                return written;
            }
        }
        drop(state);
        let mut state = self.state.write();
        let Some(old) = state.database.clone() else {
            let new = Arc::new(self.open()?);
            self.replace(&mut state, Some(Arc::clone(&new)));
            return new.write(fill);
        };
        let cause = match state.write_tombstones().and_then(|()| old.write(fill)) {
            Err(cause) if is_lasting(&cause) => cause,
            written => return written,
        };
        let new = Arc::new(self.open()?);
        old.scan(&state.unwritten, |key, value| new.write(&|batch| batch.put(key, value)).map(|()| true))?;
        new.db.flush()?;
        tracing::warn!("spilled state has moved to a new RocksDB, because the old one failed: {cause}");
        self.replace(&mut state, Some(Arc::clone(&new)));
        new.write(fill)
    }

    /// Deletes a range, at the latest before the next write.
    pub(super) fn delete_range(&self, range: KeyRange) -> Result<()> {
        let mut state = self.state.write();
        let Some(database) = state.database.clone() else { return Ok(()) };
        let at = state.unwritten.partition_point(|other| other.start < range.start);
        state.unwritten.insert(at, range);
        if database.scan(&state.unwritten, |_, _| Ok(false)) == Ok(true) {
            self.replace(&mut state, None);
        }
        state.write_tombstones()
    }

    /// Compacts the deleted ranges. RocksDB would wait for more writes to them, and none come. Deleting their
    /// SST files would not do either: only a compaction counts blobs as garbage.
    fn sweep(&self) {
        let state = self.state.read();
        let has_ranges = !state.unwritten.is_empty() || !state.unswept.is_empty();
        drop(state);
        if let Some(database) = self.database() {
            database.adjust_garbage_collection(has_ranges);
        }
        if !has_ranges {
            return;
        }
        let mut state = self.state.write();
        let (Ok(()), Some(database)) = (state.write_tombstones(), state.database.clone()) else { return };
        let ranges = std::mem::take(&mut state.unswept);
        drop(state);
        let error_count = || database.db.property_int_value("rocksdb.background-errors");
        let errors_before = error_count();
        // A manual compaction does not say whether it has failed.
        let is_swept = database.db.flush().is_ok() && {
            ranges.iter().for_each(|range| database.db.compact_range(Some(&range.start), Some(&range.end)));
            error_count() == errors_before
        };
        let mut state = self.state.write();
        if !is_swept && state.database.is_some() {
            state.unswept.extend(ranges);
        }
    }
}

/// The thread that frees the room of deleted ranges, so that no task waits for a compaction.
pub(super) struct Sweeper {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Sweeper {
    pub(super) fn start(blocks: Arc<Blocks>) -> std::io::Result<Self> {
        let (stop, stopped) = sync_channel(1);
        let thread = std::thread::Builder::new().name("weir-sweeper".to_owned()).spawn(move || {
            while stopped.recv_timeout(SWEEP_PAUSE) == Err(RecvTimeoutError::Timeout) {
                blocks.sweep();
            }
        })?;
        Ok(Sweeper { stop, thread: Some(thread) })
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        _ = self.stop.send(());
        _ = self.thread.take().map(JoinHandle::join);
    }
}
