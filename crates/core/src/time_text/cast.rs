//! Dates and times as Flink's casts read them: fields may be short or missing, and there is no `T` or zone.

use super::{fraction, midnight, midnight_within_month};
use crate::time::{DAY, HOUR, MINUTE, SECOND};

/// Most digits after the point.
const FRACTION_DIGITS_MAX: usize = 9;

/// Reads `2025-03-30` as its midnight. Month and day may be missing, and what follows a blank is ignored.
pub fn read_date(text: &str) -> Option<i64> {
    let mut parts = text.split(' ').next()?.splitn(3, '-');
    let year = number(parts.next()?, 4)?;
    let mut next = || parts.next().map_or(Some(1), |part| number(part, 2));
    midnight(year, next()?, next()?)
}

/// Reads `12:34:56.789`. All but the hour may be missing.
pub fn read_time(text: &str) -> Option<i64> {
    let (whole, micros) = match text.split_once('.') {
        Some((whole, digits)) if whole.matches(':').count() == 2 && digits.len() <= FRACTION_DIGITS_MAX => {
            (whole, fraction(digits)?)
        }
        _ => (text, 0),
    };
    let mut parts = whole.splitn(3, ':');
    let mut next = |limit| parts.next().map_or(Some(0), |part| number(part, 2).filter(|part| *part < limit));
    Some(next(24)? * HOUR + next(60)? * MINUTE + next(60)? * SECOND + micros)
}

/// Reads a timestamp. A day that its month lacks is the last one, and `24:00:00` ends a day.
pub fn read_timestamp(text: &str) -> Option<i64> {
    let ([year, month, day], time) = timestamp_parts(text)?;
    let time = match time.strip_prefix("24:") {
        Some(rest) => read_time(&format!("0:{rest}")).filter(|time| *time == 0).map(|_| DAY)?,
        None => read_time(time)?,
    };
    Some(midnight_within_month(year, month, day)? + time)
}

/// The same, where days that a month lacks and hours that a day lacks are those of the next.
pub fn read_rolling_timestamp(text: &str) -> Option<i64> {
    let ([year, month, day], time) = timestamp_parts(text)?;
    let (hour, rest) = time.split_once(':')?;
    let time = number(hour, 2)? * HOUR + read_time(&format!("0:{rest}"))?;
    Some(midnight(year, month, 1)? + (day - 1) * DAY + time)
}

/// Year, month and a day from 1 to 31, and the whole time of day after a blank, if there is one.
fn timestamp_parts(text: &str) -> Option<([i64; 3], &str)> {
    let (date, time) = text.split_once(' ').unwrap_or((text, "0:0:0"));
    let mut parts = date.splitn(3, '-');
    let mut next = |digits| number(parts.next()?, digits);
    let [year, month, day] = [next(4)?, next(2)?, next(2)?];
    ((1..=31).contains(&day) && time.matches(':').count() == 2).then_some(([year, month, day], time))
}

/// A number of one to `most` digits.
fn number(text: &str, most: usize) -> Option<i64> {
    let is_number = text.len() <= most && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_number)
}
