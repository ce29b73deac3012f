//! The calendar over microseconds since 1970, as Flink counts its months (*pure*). It knows no time zones.

use chrono::{DateTime, Datelike, Months, NaiveDateTime};
pub(super) use weir_core::time::{DAY, HOUR, MINUTE, SECOND};

pub(super) fn civil(time: i64) -> Option<NaiveDateTime> {
    Some(DateTime::from_timestamp_micros(time)?.naive_utc())
}

/// Adds months. A day that the new month lacks becomes its last.
pub(super) fn add_months(time: i64, months: i64) -> Option<i64> {
    let (time, count) = (civil(time)?, Months::new(months.unsigned_abs().try_into().ok()?));
    let moved = if months < 0 { time.checked_sub_months(count) } else { time.checked_add_months(count) };
    Some(moved?.and_utc().timestamp_micros())
}

/// Months since the beginning of the year 0.
pub(super) fn month_index(time: i64) -> Option<i64> {
    civil(time).map(|time| i64::from(time.year()) * 12 + i64::from(time.month0()))
}

/// The months from one time to another as Flink counts them: those between the dates, and one less if they
/// lead to the very day of `to` but to a later time of it. Backwards in time that is one month too many.
pub(super) fn months_between(from: i64, to: i64) -> Option<i64> {
    let [from_day, to_day] = [from, to].map(|time| time.div_euclid(DAY));
    let (first, last) = (from_day.min(to_day).checked_mul(DAY)?, from_day.max(to_day) * DAY);
    let months = month_index(last)? - month_index(first)?;
    let months = (months - i64::from(add_months(first, months)? > last)) * (to_day - from_day).signum();
    let reached = add_months(from, months)?;
    Some(months - i64::from(reached.div_euclid(DAY) == to_day && reached > to))
}
