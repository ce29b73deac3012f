//! Reads dates and times from text (pure). Sources, expressions and SQL all read them here.
//!
//! | module | what it reads | for |
//! |---|---|---|
//! | `iso` | ISO 8601, on a fast path | every source, and the expressions of job files |
//! | `spellings` | other spellings that have one meaning, such as `31 Jan 2026` | files as people save them |
//! | `pattern` | a text by a pattern in Java's letters | the setting `timestamps`, and functions of SQL |
//! | [`cast`] | what Flink's `CAST` reads, which is neither more nor less than ISO 8601 | SQL |
//!
//! **Units**: microseconds, and wall times as in [`crate::time_zone`].

pub mod cast;
mod iso;
mod pattern;
mod spellings;

use chrono::NaiveDate;

pub use self::iso::{
    read_date, read_local_timestamp, read_millis_utc, read_time, read_timestamp, read_timestamp_in,
};
pub use self::pattern::{TimePattern, check_pattern_length, zone_or_short_name};
pub use self::spellings::{guess_time, guess_timestamp};

/// A time as a text gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenTime {
    /// Its date and time of day.
    pub wall_time: i64,
    /// How far that is ahead of UTC, if the text says so.
    pub offset: Option<i64>,
}

impl WrittenTime {
    /// Its instant. Without an offset it is in UTC.
    pub fn instant(self) -> i64 {
        self.wall_time - self.offset.unwrap_or(0)
    }
}

/// The first moment of a day, if the calendar has that day.
pub fn midnight(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = NaiveDate::from_ymd_opt(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?)?;
    Some(date.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros())
}

/// The same, where a day that its month lacks is the last one.
fn midnight_within_month(year: i64, month: i64, day: i64) -> Option<i64> {
    (day.min(28)..=day).rev().find_map(|day| midnight(year, month, day))
}

/// The microseconds of the digits after a point. Digits after the sixth are cut off.
fn fraction(digits: &str) -> Option<i64> {
    let is_digits = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let six = digits.bytes().chain(std::iter::repeat(b'0')).take(6);
    is_digits.then(|| six.fold(0, |micros, digit| micros * 10 + i64::from(digit - b'0')))
}
