//! The age of the rows of one input of `join` that has no event time (pure). It does not know the rows.
//!
//! They count from the watermark of their own input: by the least of both, those of an input that is ahead
//! would expire before the other one has come to them. But they stand for any time up to its next watermark.
//! Where that is far, as when one batch of a replay has hours, they stay until that one is old enough too.

use std::collections::VecDeque;
use std::ops::Range;

use weir_core::EventTime;

/// A rise of the watermark by less than one of these parts of the time to live is no leap. A busy group is
/// sent again within half of it, and so outlasts such a rise. The result of a forgotten one should not stay.
const LEAPS_PER_TTL: i64 = 3;

pub(super) struct Arrivals {
    /// `None` if rows are kept for ever, or have event times.
    ttl_us: Option<i64>,
    /// The time of the rows that come now.
    pub(super) now: EventTime,
    leaps: VecDeque<Range<i64>>,
    /// The watermark by which the rows expire. It never goes back.
    pub(super) expiry: i64,
}

impl Arrivals {
    pub(super) fn new(ttl_us: Option<i64>) -> Self {
        Arrivals { ttl_us, now: EventTime::MIN, leaps: VecDeque::new(), expiry: i64::MIN }
    }

    /// The input has come so far.
    pub(super) fn advance(&mut self, own: EventTime) {
        let Some(ttl_us) = self.ttl_us.filter(|_| self.now < own && own < EventTime::MAX) else { return };
        if own.0.saturating_sub(self.now.0) > ttl_us / LEAPS_PER_TTL {
            self.leaps.push_back(self.now.0..own.0);
        }
        self.now = own;
    }

    /// Both inputs have come so far.
    pub(super) fn expire(&mut self, watermark: EventTime) {
        // Rows before the first watermark of their input have the time of the first one of the join.
        if let Some(first) = self.leaps.front_mut().filter(|leap| leap.start == i64::MIN) {
            first.start = watermark.0;
        }
        let end_of = |time: i64| time.saturating_add(self.ttl_us.unwrap_or_default());
        while self.leaps.front().is_some_and(|leap| end_of(leap.end) <= watermark.0) {
            self.leaps.pop_front();
        }
        let held = self.leaps.front().map_or(i64::MAX, |leap| end_of(leap.start) - 1);
        self.expiry = self.expiry.max(held.min(watermark.0));
        // An idle input, and one that has just been restored, is behind.
        self.now = self.now.max(watermark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_before_a_leap_stay_until_its_end_has_expired() {
        let mut arrivals = Arrivals::new(Some(100));
        [0, 1, 500].into_iter().for_each(|time| arrivals.advance(EventTime(time)));
        let expiries = [0, 500, 599, 600].map(|time| {
            arrivals.expire(EventTime(time));
            arrivals.expiry
        });
        assert_eq!(expiries, [0, 100, 100, 600]);
    }

    #[test]
    fn first_rows_of_an_input_that_is_ahead_count_from_its_first_watermark() {
        let mut arrivals = Arrivals::new(Some(100));
        arrivals.advance(EventTime(500));
        [0, 599].into_iter().for_each(|time| arrivals.expire(EventTime(time)));
        assert_eq!(arrivals.expiry, 99);
    }
}
