//! The gauges of a source's snapshot and of its lag.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use weir_connector_api::{Gauges, ReaderContext};
use weir_core::{Clock, metric};

/// Stands for the time of a commit while the source has read the whole log.
const CAUGHT_UP: i64 = i64::MAX;

/// How far a source is.
pub struct Progress {
    pub gauges: Gauges,
    clock: Arc<dyn Clock>,
    snapshot_row_count: AtomicU64,
    commit_unix_us: AtomicI64,
}

impl Progress {
    /// That of a source which has just opened.
    pub fn new(context: &ReaderContext) -> Progress {
        context.gauges.set(metric::IS_SNAPSHOTTING, &[], 0.0);
        Progress {
            gauges: context.gauges.clone(),
            clock: Arc::clone(&context.clock),
            snapshot_row_count: AtomicU64::new(0),
            commit_unix_us: AtomicI64::new(CAUGHT_UP),
        }
    }

    /// The rows of all snapshots so far.
    pub fn snapshot_row_count(&self) -> u64 {
        self.snapshot_row_count.load(Relaxed)
    }

    /// A snapshot of about so many rows is due.
    pub fn begin_snapshot(&self, estimate: u64) {
        self.gauges.set(metric::IS_SNAPSHOTTING, &[], 1.0);
        self.gauges.set(metric::SNAPSHOT_ROWS_ESTIMATED, &[], estimate as f64);
        self.add_snapshot_rows(0, false);
    }

    /// A page of the snapshot was read.
    pub fn add_snapshot_rows(&self, count: u64, is_last: bool) {
        let total = self.snapshot_row_count.fetch_add(count, Relaxed) + count;
        self.gauges.set(metric::SNAPSHOT_ROWS_READ, &[], total as f64);
        if is_last {
            self.gauges.set(metric::IS_SNAPSHOTTING, &[], 0.0);
        }
    }

    /// The source reads a transaction that was committed at this time, or with `None` waits for one.
    pub fn set_commit_time(&self, unix_us: Option<i64>) {
        self.commit_unix_us.store(unix_us.unwrap_or(CAUGHT_UP), Relaxed);
        self.show_lag();
    }

    /// Updates the lag, which grows while the source is held up.
    pub fn show_lag(&self) {
        let lag_us = self.clock.wall_unix_us().saturating_sub(self.commit_unix_us.load(Relaxed));
        self.gauges.set(metric::CHANGE_LAG_MS, &[], (lag_us.max(0) / 1000) as f64);
    }
}
