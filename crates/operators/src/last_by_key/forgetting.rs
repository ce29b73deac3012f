//! Which keys `last_by_key` with `state_ttl` still knows. This is decided row by row, before rows are
//! compared (pure). The unique rule of `quality` forgets keys in the same way.
//!
//! A key has the time of its newest row. A row more than the time to live after that time begins anew, as if
//! the key had never been there. A row more than the time to live before it is ignored. A row that the
//! watermark has passed by the time to live is late. A key is forgotten when the watermark has passed its
//! newest row by the time to live. Every row that is not late is then newer than the forgotten one, so an old
//! row never replaces a newer one.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef};
use weir_core::Present;
use weir_core::batch::EventTimeArray;
use weir_state::keyed::CopiedColumns;
use weir_state::{Expiry, KeyedColumns};

/// How a row is treated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// It is compared with the newest row of its key.
    Compared,
    /// Its key is new.
    Begins,
    /// It is ignored.
    Ignored,
    /// It is ignored and goes to the late output.
    Late,
}

/// The newest time of each key.
#[derive(Debug)]
pub(crate) struct Forgetting {
    ttl_us: i64,
    /// The index of the event-time column.
    time_column: usize,
    /// Per key the time of its newest row; [`NEVER`] for unknown keys.
    touched: Vec<i64>,
    expiry: Expiry,
    pub(crate) watermark: i64,
    /// One for each row of the current batch.
    pub(crate) verdicts: Vec<Verdict>,
}

const NEVER: i64 = i64::MIN;

impl Forgetting {
    pub(crate) fn new(ttl_us: i64, time_column: usize) -> Self {
        let (touched, verdicts) = (Vec::new(), Vec::new());
        Forgetting { ttl_us, time_column, touched, expiry: Expiry::default(), watermark: i64::MIN, verdicts }
    }

    /// Judges the rows of a batch, given by its columns and keys. Returns the late rows.
    pub(crate) fn judge(&mut self, columns: &[ArrayRef], ids: &[u32], present: Present) -> Vec<u32> {
        let times = columns[self.time_column].as_primitive::<TimestampMicrosecondType>();
        self.verdicts.clear();
        let mut late = Vec::new();
        for (row, id) in ids.iter().enumerate() {
            // A row without a time counts as old as the watermark.
            let time = if times.is_null(row) { self.watermark } else { times.value(row) };
            if present.displaces(time, self.touched[*id as usize]) {
                self.touched[*id as usize] = time;
            }
            let verdict = self.verdict(*id, time);
            match verdict {
                Verdict::Late => late.push(row as u32),
                Verdict::Ignored => {}
                Verdict::Begins | Verdict::Compared => {
                    let touched = &mut self.touched[*id as usize];
                    *touched = time.max(*touched).max(NEVER + 1);
                    self.expiry.set(*id, touched.saturating_add(self.ttl_us));
                }
            }
            self.verdicts.push(verdict);
        }
        late
    }

    fn verdict(&self, id: u32, time: i64) -> Verdict {
        let touched = self.touched[id as usize];
        let end = time.saturating_add(self.ttl_us);
        if end <= self.watermark {
            Verdict::Late
        } else if touched == NEVER || time > touched.saturating_add(self.ttl_us) {
            Verdict::Begins
        } else if end < touched {
            Verdict::Ignored
        } else {
            Verdict::Compared
        }
    }

    /// Whether the newest row of a key is closer to this time than the time to live, before or after it. If
    /// not, the row of this time counts as one of the key. `quality` asks it, row by row.
    pub(crate) fn is_repeated(&mut self, id: u32, time: i64) -> bool {
        let touched = &mut self.touched[id as usize];
        if *touched != NEVER && time.abs_diff(*touched) < self.ttl_us.unsigned_abs() {
            return true;
        }
        *touched = time.max(*touched).max(NEVER + 1);
        self.expiry.set(id, touched.saturating_add(self.ttl_us));
        false
    }

    /// Whether a key is known.
    pub(crate) fn knows(&self, id: u32) -> bool {
        self.touched[id as usize] != NEVER
    }

    /// The newest time of a key; `i64::MIN` if it is not known.
    pub(crate) fn time_of(&self, id: u32) -> i64 {
        self.touched[id as usize]
    }

    /// The next keys to forget, at most `count`, and whether there are more.
    pub(crate) fn over(&mut self, count: usize) -> (Vec<u32>, bool) {
        let mut gone = Vec::new();
        for _ in 0..count {
            let Some(id) = self.expiry.pop_due(self.watermark) else { break };
            let touched = self.touched[id as usize];
            if touched != NEVER && self.is_expired(touched) {
                gone.push(id);
            } else if touched != NEVER {
                self.expiry.set(id, touched.saturating_add(self.ttl_us));
            }
        }
        (gone, self.expiry.is_due(self.watermark))
    }

    /// The newest times of these keys, as a column.
    pub(crate) fn state(&self, ids: &[u32]) -> EventTimeArray {
        EventTimeArray::from_iter_values(ids.iter().map(|id| self.touched[*id as usize])).with_timezone("UTC")
    }

    /// Adds the newest times of keys from a checkpoint or from disk. Some keys may have a time already.
    /// Returns how each row compares with what is known.
    pub(crate) fn restore(&mut self, ids: &[u32], times: &EventTimeArray) -> Vec<Verdict> {
        let restore = |(row, id): (usize, &u32)| {
            // Keys from a job without a time to live count as if their last row came now.
            let time = if times.is_valid(row) { times.value(row) } else { self.watermark }.max(NEVER + 1);
            let touched = &mut self.touched[*id as usize];
            let verdict = match time.cmp(touched) {
                // The rows on disk may have keys that were forgotten.
                _ if time.saturating_add(self.ttl_us) <= self.watermark => return Verdict::Ignored,
                Ordering::Less => return Verdict::Ignored,
                Ordering::Equal => Verdict::Compared,
                Ordering::Greater => Verdict::Begins,
            };
            *touched = time;
            self.expiry.set(*id, time.saturating_add(self.ttl_us));
            verdict
        };
        ids.iter().enumerate().map(restore).collect()
    }

    /// Whether a key with this newest time has expired.
    pub(crate) fn is_expired(&self, touched: i64) -> bool {
        touched.saturating_add(self.ttl_us) <= self.watermark
    }

    /// When all of these keys have expired.
    pub(crate) fn expiry_of(&self, ids: &[u32]) -> i64 {
        let last = ids.iter().map(|id| self.touched[*id as usize]).max();
        last.map_or(NEVER, |touched| touched.saturating_add(self.ttl_us))
    }

    pub(crate) fn resize(&mut self, bound: usize) {
        self.touched.resize(bound, NEVER);
    }

    pub(crate) fn remove(&mut self, id: u32) {
        self.touched[id as usize] = NEVER;
    }

    /// What is kept of some keys, numbered anew in this order.
    pub(crate) fn select(&self, ids: &[u32]) -> Self {
        let mut selected =
            Forgetting { watermark: self.watermark, ..Forgetting::new(self.ttl_us, self.time_column) };
        selected.touched = ids.iter().map(|id| self.touched[*id as usize]).collect();
        let ends =
            (0u32..).zip(&selected.touched).map(|(id, touched)| (id, touched.saturating_add(self.ttl_us)));
        ends.for_each(|(id, end)| selected.expiry.set(id, end));
        selected
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.touched.capacity() * size_of::<i64>() + self.expiry.size_bytes() + self.verdicts.capacity()
    }
}

/// Keys of which nothing is kept but this time. `quality` and `first_by_key` by arrival use it.
impl KeyedColumns for Forgetting {
    const ROLLS_BACK: bool = true;

    fn roll_back(&mut self, restored: &Self) {
        self.watermark = restored.watermark;
    }

    fn resize(&mut self, bound: usize) {
        self.resize(bound);
    }

    fn holds(&self, id: u32) -> bool {
        self.knows(id)
    }

    fn remove(&mut self, id: u32) {
        self.remove(id);
    }

    fn select(&self, ids: &[u32]) -> Self {
        self.select(ids)
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let touched: ArrayRef = Arc::new(self.state(ids));
        Ok(Box::new(move || Ok(vec![touched])))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        self.restore(ids, columns[0].as_primitive::<TimestampMicrosecondType>());
        Ok(())
    }

    fn newest_version(&self) -> Option<i64> {
        Some(0)
    }

    fn size_bytes(&self) -> usize {
        self.size_bytes()
    }

    fn now(&self) -> i64 {
        self.watermark
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        self.expiry_of(ids)
    }

    fn is_expired(&self, columns: &[ArrayRef], row: usize) -> bool {
        self.is_expired(columns[0].as_primitive::<TimestampMicrosecondType>().value(row))
    }
}

#[cfg(test)]
mod tests;
