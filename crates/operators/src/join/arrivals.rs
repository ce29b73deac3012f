//! The age of the rows of one input of `join` that has no event time (pure). It does not know the rows.
//!
//! They count from the watermark of their own input: by the least of both, those of an input that is ahead
//! would expire before the other one has come to them. But they stand for any time up to its next watermark.
//! Where that is far, as when one batch of a replay has hours, they stay until that one is old enough too.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array};
use arrow_schema::DataType;
use weir_core::EventTime;
use weir_operator_api::Result;
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, StateTable};

/// A rise of the watermark by less than one of these parts of the time to live is no leap. A busy group is
/// sent again within half of it, and so outlasts such a rise. The result of a forgotten one should not stay.
const LEAPS_PER_TTL: i64 = 3;
/// While the other input is silent, leaps add up. Beyond so many, neighbours become one: rows stay longer.
const LEAPS_MAX: usize = 256;
/// The table of a checkpoint. Most have none.
const LEAPS_TABLE: &str = "leaps";

pub(super) struct Arrivals {
    /// `None` if rows are kept for ever, or have event times.
    ttl_us: Option<i64>,
    /// The time of the rows that come now.
    pub(super) now: EventTime,
    /// In order, and none overlaps another.
    leaps: Vec<Range<i64>>,
    /// The watermark by which the rows expire. It never goes back.
    pub(super) expiry: i64,
}

impl Arrivals {
    pub(super) fn new(ttl_us: Option<i64>) -> Self {
        Arrivals { ttl_us, now: EventTime::MIN, leaps: Vec::new(), expiry: i64::MIN }
    }

    /// The input has come so far.
    pub(super) fn advance(&mut self, own: EventTime) {
        let Some(ttl_us) = self.ttl_us.filter(|_| self.now < own && own < EventTime::MAX) else { return };
        if own.0.saturating_sub(self.now.0) > ttl_us / LEAPS_PER_TTL {
            self.add_leap(self.now.0..own.0);
        }
        self.now = own;
    }

    fn add_leap(&mut self, leap: Range<i64>) {
        self.leaps.insert(self.leaps.partition_point(|other| other.start <= leap.start), leap);
        self.leaps.dedup_by(|next, last| {
            let overlaps = next.start < last.end;
            if overlaps {
                last.end = last.end.max(next.end);
            }
            overlaps
        });
        if self.leaps.len() > LEAPS_MAX {
            self.leaps = self.leaps.chunks(2).map(|pair| pair[0].start..pair[pair.len() - 1].end).collect();
        }
    }

    /// Both inputs have come so far.
    pub(super) fn expire(&mut self, watermark: EventTime) {
        // Rows before the first watermark of their input have the time of the first one of the join.
        if let Some(first) = self.leaps.first_mut().filter(|leap| leap.start == i64::MIN) {
            first.start = watermark.0;
        }
        let end_of = |time: i64| time.saturating_add(self.ttl_us.unwrap_or_default());
        self.leaps.retain(|leap| end_of(leap.end) > watermark.0);
        let held = self.leaps.first().map_or(i64::MAX, |leap| end_of(leap.start) - 1);
        self.expiry = self.expiry.max(held.min(watermark.0));
        // An idle input, and one that has just been restored, is behind.
        self.now = self.now.max(watermark);
    }
}

fn layout() -> Layout {
    Layout::shared(
        LEAPS_TABLE,
        ["side", "start", "end"].map(|name| Column::new(name, DataType::Int64)).into(),
    )
}

/// The leaps of both sides for a checkpoint.
pub(super) fn freeze(sides: &[Arrivals; 2]) -> Result<Option<FrozenTable>> {
    let rows =
        (0..).zip(sides).flat_map(|(side, of)| of.leaps.iter().map(move |leap| [side, leap.start, leap.end]));
    let rows: Vec<[i64; 3]> = rows.collect();
    if rows.is_empty() {
        return Ok(None);
    }
    let column =
        |at: usize| Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row[at]))) as ArrayRef;
    Ok(Some(layout().shared_table([0, 1, 2].map(column).into())?.into()))
}

/// Takes the leaps of all old subtasks out of the tables of a checkpoint.
pub(super) fn restore(sides: &mut [Arrivals; 2], tables: &mut Vec<StateTable>) -> Result<()> {
    let own = tables.extract_if(.., |table| table.name == LEAPS_TABLE).collect();
    for rows in RestoredTables::new(own).take(&layout())? {
        for row in 0..rows.row_count {
            let [side, start, end] =
                [0, 1, 2].map(|at| rows.columns[at].as_primitive::<Int64Type>().value(row));
            if let Some(side) = sides.get_mut(side as usize).filter(|side| side.ttl_us.is_some()) {
                side.add_leap(start..end);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaps_beside_a_silent_input_are_bounded_and_still_hold_their_rows() {
        let mut arrivals = Arrivals::new(Some(100));
        (0..1000).for_each(|leap| arrivals.advance(EventTime(leap * 500)));
        assert!(arrivals.leaps.len() <= LEAPS_MAX);
        for leap in 0..1000 {
            arrivals.expire(EventTime(leap * 500));
            assert!(leap == 0 || arrivals.expiry < (leap - 1) * 500 + 100);
        }
    }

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
