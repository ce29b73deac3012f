//! The rows that keys had at the last barriers, so that a table which outlives its task goes back to one of
//! them in memory. `keyed/rollback.rs` writes and reads the log. It does not know checkpoints:
//! whoever may still need a barrier holds its [`RollbackPoint`].
//!
//! ```text
//! barrier 7        barrier 8        the task ends
//! | a b c          | b d            | the table is left in the log
//! back to 8: b and d get their rows of the second interval
//! back to 7: a, b and c get those of the first, and d that of the second
//! ```
//! An interval lives as long as its point or an earlier one does, and the table as long as any interval. So
//! dropping the points frees all of it at once, also on another thread.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arrow_array::ArrayRef;
use parking_lot::Mutex;

use crate::CopiedShare;

/// What some ids meant before their first change in an interval.
pub(crate) struct EarlierRows {
    /// Those that had a row.
    pub(crate) ids: Vec<u32>,
    /// Those that had none.
    pub(crate) unused_ids: Vec<u32>,
    pub(crate) keys: Vec<ArrayRef>,
    pub(crate) columns: Vec<ArrayRef>,
    pub(crate) _share: CopiedShare,
}

/// The changes from one barrier to the next.
pub(crate) struct UndoInterval {
    number: u64,
    has_point: bool,
    /// Ids from here on had no row at the barrier.
    pub(crate) id_bound: u32,
    pub(crate) rows: Vec<EarlierRows>,
    bytes: usize,
}

/// The log of one table. Clones are the same log.
#[derive(Clone, Default)]
pub(crate) struct UndoLog(Arc<Mutex<Intervals>>);

#[derive(Default)]
struct Intervals {
    /// Without a gap, up to now.
    all: VecDeque<UndoInterval>,
    next_number: u64,
    left_table: Option<Box<dyn Any + Send>>,
}

impl Intervals {
    /// Drops the intervals in front that no point needs.
    fn trim(&mut self) {
        while self.all.pop_front_if(|first| !first.has_point).is_some() {}
        if self.all.is_empty() {
            self.left_table = None;
        }
    }
}

impl UndoLog {
    /// A barrier: changes go to a new interval from now on.
    pub(crate) fn begin(&self, id_bound: u32) -> RollbackPoint {
        let mut intervals = self.0.lock();
        let number = intervals.next_number;
        intervals.next_number += 1;
        intervals.all.push_back(UndoInterval {
            number,
            has_point: true,
            id_bound,
            rows: Vec::new(),
            bytes: 0,
        });
        RollbackPoint(Arc::new(Point { log: self.clone(), number, is_taken: AtomicBool::new(false) }))
    }

    /// Whether anybody still needs a barrier.
    pub(crate) fn is_needed(&self) -> bool {
        !self.0.lock().all.is_empty()
    }

    /// Counts rows that are about to be added, and gives up the oldest barriers until the log has at most
    /// `bytes_max`. Whether a barrier is left.
    pub(crate) fn make_room(&self, bytes: usize, bytes_max: usize) -> bool {
        let mut intervals = self.0.lock();
        intervals.all.back_mut().into_iter().for_each(|last| last.bytes += bytes);
        while intervals.all.iter().map(|interval| interval.bytes).sum::<usize>() > bytes_max {
            intervals.all.pop_front();
            intervals.trim();
        }
        !intervals.all.is_empty()
    }

    /// Adds rows to the newest interval, if anybody still needs it.
    pub(crate) fn add(&self, rows: EarlierRows) {
        if let Some(last) = self.0.lock().all.back_mut() {
            last.rows.push(rows);
        }
    }

    /// A change was not noted, so no barrier so far can be reached any more.
    pub(crate) fn give_up(&self) {
        self.0.lock().all.clear();
    }

    /// The task has ended. `table` is only called if a point may still need it.
    pub(crate) fn leave(&self, table: impl FnOnce() -> Box<dyn Any + Send>) {
        let mut intervals = self.0.lock();
        intervals.left_table = (!intervals.all.is_empty()).then(table);
    }
}

/// A barrier to which a table can go back after its task has ended. It costs memory until its last clone is
/// dropped, which counts in [`crate::CopiedBytes`]: the earlier rows of keys that change, and then the table.
#[derive(Clone)]
pub struct RollbackPoint(Arc<Point>);

struct Point {
    log: UndoLog,
    number: u64,
    is_taken: AtomicBool,
}

impl Drop for Point {
    fn drop(&mut self) {
        let mut intervals = self.log.0.lock();
        intervals
            .all
            .iter_mut()
            .filter(|own| own.number == self.number)
            .for_each(|own| own.has_point = false);
        intervals.trim();
    }
}

impl std::fmt::Debug for RollbackPoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RollbackPoint").field(&self.0.number).finish()
    }
}

impl RollbackPoint {
    /// Whether a new table has gone back to it. If not, its rows are still to be restored.
    pub fn is_taken(&self) -> bool {
        self.0.is_taken.load(Relaxed)
    }

    /// Whether the table has been left, and the log still reaches back to this barrier.
    pub fn is_ready(&self) -> bool {
        let intervals = self.0.log.0.lock();
        intervals.left_table.is_some() && intervals.all.iter().any(|own| own.number == self.0.number)
    }

    /// The table that was left, and the intervals from this barrier on, if they fit. Nobody gets them again.
    pub(crate) fn take<T: 'static>(
        &self,
        fit: impl FnOnce(&T, &UndoInterval) -> bool,
    ) -> Option<(T, Vec<UndoInterval>)> {
        let intervals = &mut *self.0.log.0.lock();
        let first = intervals.all.iter().position(|own| own.number == self.0.number)?;
        let fits = |table: &T| fit(table, &intervals.all[first]);
        let table = intervals.left_table.take_if(|table| table.downcast_ref().is_some_and(fits))?;
        let since = std::mem::take(&mut intervals.all).into_iter().skip(first).collect();
        let table = *table.downcast().ok()?;
        self.0.is_taken.store(true, Relaxed);
        Some((table, since))
    }
}
