//! Finds rows from the future among the rows of one key that count on arrival (pure). `over` and `rules`
//! share this rule.
//!
//! A row *leaps* if it is more than the [`Tolerance`] after both the watermark and the row before it. That is
//! a pause or a wrong clock, and only a later row can tell which. If one that is not late is more than the
//! tolerance before the leap, the leap is taken back: its row and those after it get the later row's time.
//! A leap is *open* until the watermark rules that out, or [`OPEN_ROWS_MAX`] rows have counted since.

/// Bounds what is kept to take leaps back while the watermark is far behind, as in a replay.
const OPEN_ROWS_MAX: i64 = 1024;

#[derive(Clone, Copy)]
struct Leap {
    from: i64,
    to: i64,
    /// [`Leaps::row_count`] before its row.
    row: i64,
}

/// The open leaps of one key, the oldest first.
#[derive(Clone, Default)]
pub(crate) struct Leaps {
    open: Vec<Leap>,
    /// Counts rows while a leap is open.
    row_count: i64,
}

/// The setting `date_back_after`: rows of a key that are out of order by no more than this have right clocks.
/// With `None` they all have, and no row leaps. **Units**: microseconds.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tolerance(pub(crate) Option<i64>);

impl Tolerance {
    /// Whether `time` is more than this after `earlier`.
    #[inline]
    pub(crate) fn separates(self, time: i64, earlier: i64) -> bool {
        self.0.is_some_and(|tolerance_us| time > earlier.saturating_add(tolerance_us))
    }
}

impl Leaps {
    /// Notes a row that counts at `time`. `newest` is the time of the row before it, or `i64::MIN`.
    #[inline]
    pub(crate) fn note(&mut self, newest: i64, time: i64, watermark: i64, tolerance: Tolerance) {
        let from = newest.max(watermark);
        if tolerance.separates(time, from) {
            self.open.push(Leap { from, to: time, row: self.row_count });
        }
        if !self.open.is_empty() {
            self.row_count += 1;
            self.close(watermark, tolerance);
        }
    }

    /// Forgets the leaps that are no longer open.
    pub(crate) fn close(&mut self, watermark: i64, tolerance: Tolerance) {
        let is_open = |leap: &Leap| {
            tolerance.separates(leap.to, watermark) && self.row_count - leap.row <= OPEN_ROWS_MAX
        };
        match self.open.iter().position(is_open) {
            Some(first) => drop(self.open.drain(..first)),
            None => *self = Leaps::default(),
        }
    }

    /// Whether a row with this event time takes a leap back.
    #[inline]
    pub(crate) fn are_refuted_by(&self, time: i64, watermark: i64, tolerance: Tolerance) -> bool {
        time > watermark && self.open.last().is_some_and(|leap| tolerance.separates(leap.to, time))
    }

    /// Takes back the leaps that a row with this event time refutes. Returns the time to which all later
    /// rows must be dated back, or `None` if it refutes none.
    #[inline]
    pub(crate) fn take_back(&mut self, time: i64, watermark: i64, tolerance: Tolerance) -> Option<i64> {
        if !self.are_refuted_by(time, watermark, tolerance) {
            return None;
        }
        let first = self.open.partition_point(|leap| !tolerance.separates(leap.to, time));
        let leap = self.open[first];
        let present = time.max(leap.from);
        self.open.truncate(first);
        // This row may have a wrong clock too.
        if tolerance.separates(present, leap.from) {
            self.open.push(Leap { to: present, ..leap });
        }
        Some(present)
    }

    /// The earliest time to which rows may yet be dated back; `None` if no leap is open.
    #[inline]
    pub(crate) fn earliest(&self) -> Option<i64> {
        self.open.first().map(|leap| leap.from)
    }

    /// How many of the newest rows may yet be dated back.
    pub(crate) fn open_rows(&self) -> usize {
        self.open.first().map_or(0, |leap| (self.row_count - leap.row) as usize)
    }

    /// The watermark that closes all leaps; `None` if none is open.
    pub(crate) fn closing_watermark(&self, tolerance: Tolerance) -> Option<i64> {
        Some(self.open.last()?.to.saturating_sub(tolerance.0?))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.open.capacity() * size_of::<Leap>()
    }

    /// Their form in a checkpoint: three little-endian numbers for each.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let numbers = self.open.iter().flat_map(|leap| [leap.from, leap.to, leap.row - self.row_count]);
        numbers.flat_map(i64::to_le_bytes).collect()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let leap = |numbers: &[[u8; 8]; 3]| {
            let [from, to, row] = numbers.map(i64::from_le_bytes);
            Leap { from, to, row }
        };
        Leaps { open: bytes.as_chunks::<8>().0.as_chunks::<3>().0.iter().map(leap).collect(), row_count: 0 }
    }
}

#[cfg(test)]
pub(crate) mod tests;
