//! Keeps the database of a keyed table compact. RocksDB compacts only after writes, and never holds up an
//! ingestion. So a quiet table would keep its expired rows, and a busy one could collect files without end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rocksdb::{AsRawPtr, BottommostLevelCompaction, CompactOptions, DB, Range, ReadOptions};

use crate::store::table::{KeyRange, split_expiry};

/// A smaller table is left to ordinary compactions. **Units**: bytes.
const TABLE_BYTES_MIN: u64 = 1 << 20;
/// A table is rewritten if more than one part in this many has expired.
const GARBAGE_PART: usize = 3;
/// It is also rewritten if other key groups take so many times the room of its own. Until then their rows
/// cost only local disk and the time of a restore, while a rewritten table must be uploaded.
const FOREIGN_TIMES_MAX: u64 = 5;
/// A sample has from so many expiries to twice as many, if the table has enough rows.
const SAMPLE_ROWS: usize = 1024;
/// Each key of a row begins with its key group, and lies before the timers.
const GROUP_BYTES: usize = 2;
const ROWS_END: [u8; 1] = [u8::MAX];
/// With more files in level 0, an ingestion waits. Compactions begin at a quarter of that.
const LEVEL_ZERO_FILES_MAX: u64 = 24;
/// It waits for five seconds at most, because no barrier passes its task meanwhile.
const STALL_PAUSE: Duration = Duration::from_millis(10);
const STALL_PAUSES_MAX: u32 = 500;

/// Held while a table is compacted whole. After a rescale, all would take the threads that other jobs need.
static COMPACTING: Mutex<()> = Mutex::new(());

/// Compacts one table whole when much of it is garbage.
pub(super) struct Reclaimer {
    db: Arc<DB>,
    /// The horizon from which the table is examined again.
    due: i64,
    thread: Option<JoinHandle<Examination>>,
    is_closing: Arc<AtomicBool>,
}

struct Examination {
    has_compacted: bool,
    due: i64,
}

impl Reclaimer {
    pub(super) fn new(db: Arc<DB>) -> Self {
        Reclaimer { db, due: i64::MIN, thread: None, is_closing: Arc::default() }
    }

    /// Examines the table in the background if that is due. Returns whether a compaction has ended.
    pub(super) fn poll(&mut self, rows: &KeyRange, horizon: i64) -> bool {
        let ended = self.thread.take_if(|thread| thread.is_finished()).and_then(|thread| thread.join().ok());
        self.due = ended.as_ref().map_or(self.due, |examination| examination.due);
        if self.thread.is_none() && horizon >= self.due && table_bytes(&self.db) >= TABLE_BYTES_MIN {
            let db = Arc::clone(&self.db);
            let rows = rows.clone();
            let is_closing = Arc::clone(&self.is_closing);
            let builder = std::thread::Builder::new().name("weir-reclaimer".to_owned());
            // If no thread can be had, the next call tries again.
            self.thread = builder.spawn(move || examine(&db, &rows, horizon, &is_closing)).ok();
        }
        ended.is_some_and(|examination| examination.has_compacted)
    }
}

impl Drop for Reclaimer {
    #[allow(unsafe_code, reason = "only the C interface of RocksDB can stop a manual compaction")]
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        self.is_closing.store(true, Relaxed);
        // SAFETY: the database is open, since this holds a reference to it.
        unsafe { librocksdb_sys::rocksdb_disable_manual_compaction(self.db.as_raw_ptr()) };
        _ = thread.join();
    }
}

fn property(db: &DB, name: &str) -> u64 {
    db.property_int_value(name).ok().flatten().unwrap_or(0)
}

fn table_bytes(db: &DB) -> u64 {
    property(db, "rocksdb.live-sst-files-size")
}

fn examine(db: &DB, rows: &KeyRange, horizon: i64, is_closing: &AtomicBool) -> Examination {
    let mut expiries = sample_expiries(db, rows, is_closing);
    expiries.sort_unstable();
    let expired_count = expiries.partition_point(|expiry| *expiry < horizon);
    // A rescale leaves the rows of other key groups in the files.
    let foreign_ranges = [Range::new(&[], &rows.start), Range::new(&rows.end, &ROWS_END)];
    let foreign_bytes: u64 = db.get_approximate_sizes(&foreign_ranges).into_iter().sum();
    let own_bytes = table_bytes(db).saturating_sub(foreign_bytes);
    let has_compacted =
        expired_count > expiries.len() / GARBAGE_PART || foreign_bytes > FOREIGN_TIMES_MAX * own_bytes;
    if has_compacted {
        compact(db, is_closing);
        expiries.drain(..expired_count);
    }
    // Rows that come later also expire later, so less than half of the table is garbage until then.
    let median = expiries.get(expiries.len() / 2).copied().unwrap_or(horizon);
    Examination { has_compacted, due: median.saturating_add(1) }
}

/// RocksDB keeps a failure for the next spill, which opens the table anew.
fn compact(db: &DB, is_closing: &AtomicBool) {
    while !is_closing.load(Relaxed) {
        if let Some(_turn) = COMPACTING.try_lock_for(STALL_PAUSE) {
            let mut options = CompactOptions::default();
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            return db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        }
    }
}

/// Samples whole key groups. Within one, the first keys are often the oldest. A scan that fails only ends the
/// sample: the reads of the task report damage.
fn sample_expiries(db: &DB, rows: &KeyRange, is_closing: &AtomicBool) -> Vec<i64> {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(rows.end.clone());
    options.fill_cache(false);
    let mut entries = db.raw_iterator_opt(options);
    entries.seek(&rows.start);
    let mut expiries = Vec::new();
    let mut stride = 1;
    let mut last_group = None;
    for index in 0usize.. {
        let Some((key, value)) = entries.item().filter(|_| !is_closing.load(Relaxed)) else { break };
        let group = key.first_chunk::<GROUP_BYTES>().copied();
        if group != last_group && index >= SAMPLE_ROWS {
            break;
        }
        last_group = group;
        if index.is_multiple_of(stride) {
            expiries.push(split_expiry(value).0);
        }
        if expiries.len() == 2 * SAMPLE_ROWS {
            expiries = expiries.into_iter().step_by(2).collect();
            stride *= 2;
        }
        entries.next();
    }
    expiries
}

/// Waits while compactions are far behind.
#[allow(
    clippy::disallowed_methods,
    reason = "RocksDB lives on the real clock, and the thread is the job's own"
)]
pub(super) fn wait_for_compactions(db: &DB) {
    for _ in 0..STALL_PAUSES_MAX {
        let work = ["rocksdb.num-running-compactions", "rocksdb.compaction-pending"];
        let is_behind = property(db, "rocksdb.num-files-at-level0") > LEVEL_ZERO_FILES_MAX
            && work.iter().any(|name| property(db, name) > 0);
        if !is_behind {
            return;
        }
        std::thread::sleep(STALL_PAUSE);
    }
}
