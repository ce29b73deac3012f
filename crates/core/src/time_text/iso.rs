//! Dates and times of ISO 8601. This is the hot path of every job that reads times from text.

use crate::EventTime;
use crate::time::{DAY, HOUR, MINUTE, SECOND};
use crate::time_zone::{TimeZone, ZoneClock};

/// Days from 1970-01-01 to a date of the Gregorian calendar in the years 0 to 9999.
///
/// **Source**: Howard Hinnant, "chrono-Compatible Low-Level Date Algorithms", `days_from_civil`.
#[inline]
fn days_from_date(year: u32, month: u32, day: u32) -> i32 {
    // Years begin with March, and count from one era of 400 earlier, so that none is negative.
    let (year, month) = if month <= 2 { (year + 399, month + 9) } else { (year + 400, month - 3) };
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    (year * 365 + year / 4 - year / 100 + year / 400 + day_of_year) as i32 - 146_097 - 719_468
}

/// Reads eight bytes at once that look like `shape`, in which a 0 stands for any digit. Gives for each place
/// the number of the two digits that begin there.
#[inline(always)]
fn pairs(text: &[u8], at: usize, shape: &[u8; 8]) -> Option<[u8; 8]> {
    let digits = u64::from_le_bytes(*text.get(at..)?.first_chunk()?) ^ u64::from_le_bytes(*shape);
    // These set the high bit of a digit above 9, and of any other byte above 0.
    let rests = u64::from_le_bytes(shape.map(|byte| if byte == b'0' { 0x76 } else { 0x7F }));
    let has_shape = (digits.wrapping_add(rests) | digits) & 0x8080_8080_8080_8080 == 0;
    has_shape.then(|| (digits * 10 + (digits >> 8)).to_le_bytes())
}

fn month_days(year: u32, month: u32) -> u32 {
    match month {
        2 if year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400)) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Reads `yyyy-mm-dd` as days since 1970-01-01.
#[inline(always)]
pub fn read_date(text: &[u8]) -> Option<i32> {
    let text: &[u8; 10] = text.try_into().ok()?;
    let (front, back) = (pairs(text, 0, b"0000-00-")?, pairs(text, 2, b"00-00-00")?);
    let [century, year, month, day] = [front[0], front[2], back[3], back[6]].map(u32::from);
    let year = century * 100 + year;
    let is_valid = (1..=12).contains(&month) && day >= 1 && (day <= 28 || day <= month_days(year, month));
    is_valid.then(|| days_from_date(year, month, day))
}

/// Reads a timestamp of the years 1 to 9999 as microseconds since 1970 UTC.
///
/// A space may replace the `T`, and a missing offset means UTC, as in Flink and SQL. The seconds may be left
/// out. Digits after the microseconds are cut off. A leap second (`:60`) is not accepted.
#[inline]
pub fn read_timestamp(text: &[u8]) -> Option<i64> {
    let (wall_time, offset) = read_wall_time(text)?;
    let time = if offset.is_empty() { wall_time } else { wall_time - read_offset(offset)? };
    EventTime(time).is_sane().then_some(time)
}

/// As [`read_timestamp`], but a time without an offset is in the zone of `clock`.
pub fn read_local_timestamp(text: &[u8], clock: &mut ZoneClock) -> Option<i64> {
    let (wall_time, offset) = read_wall_time(text)?;
    let time = if offset.is_empty() { clock.instant(wall_time) } else { wall_time - read_offset(offset)? };
    EventTime(time).is_sane().then_some(time)
}

/// As [`read_local_timestamp`], but a date alone is its midnight, and the name of a zone may follow the time.
pub fn read_timestamp_in(text: &str, clock: &mut ZoneClock) -> Option<i64> {
    let midnight = || Some((i64::from(read_date(text.as_bytes())?) * DAY, &b""[..]));
    let (wall_time, zone) = read_wall_time(text.as_bytes()).or_else(midnight)?;
    let zone = zone.trim_ascii_start();
    let time = match read_offset(zone) {
        Some(offset) => wall_time - offset,
        None if zone.is_empty() => clock.instant(wall_time),
        None => TimeZone::parse(str::from_utf8(zone).ok()?)?.rule_at(wall_time).instant(wall_time),
    };
    EventTime(time).is_sane().then_some(time)
}

/// Reads `hh:mm`, `hh:mm:ss` or `hh:mm:ss.fraction` as microseconds since midnight.
pub fn read_time(time: &[u8]) -> Option<i64> {
    let mut whole = *b"1970-01-01 00:00:00.000000000";
    let is_plain = time.iter().all(|byte| byte.is_ascii_digit() || matches!(byte, b':' | b'.'));
    if !is_plain || !matches!(time.len(), 5 | 8 | 10..) {
        return None;
    }
    whole.get_mut(11..11 + time.len())?.copy_from_slice(time);
    read_timestamp(&whole)
}

/// [`read_timestamp`] for the most common form, `2018-08-01T06:30:00.000Z`. `None` for other fractions and
/// zones.
#[inline]
pub fn read_millis_utc(text: &[u8; 24]) -> Option<i64> {
    let millis = i64::from(pairs(text, 16, b":00.000Z")?[4]) * 10 + i64::from(text[22] - b'0');
    let time = read_seconds(text.first_chunk()?)? * 1_000_000 + millis * 1000;
    EventTime(time).is_sane().then_some(time)
}

/// Reads a date and a time of day without a fraction as seconds since 1970.
#[inline(always)]
fn read_seconds(text: &[u8; 19]) -> Option<i64> {
    let (days, time) = (i64::from(read_date(&text[..10])?), pairs(text, 11, b"00:00:00")?);
    let [hour, minute, second] = [time[0], time[3], time[6]].map(i64::from);
    let is_valid = matches!(text[10], b'T' | b't' | b' ') && hour <= 23 && minute <= 59 && second <= 59;
    is_valid.then_some(days * 86_400 + (hour * 60 + minute) * 60 + second)
}

/// The date and time of day that a text begins with, and what follows them.
#[inline(always)]
fn read_wall_time(text: &[u8]) -> Option<(i64, &[u8])> {
    const MICROS_OF_DIGIT: [i64; 6] = [100_000, 10_000, 1_000, 100, 10, 1];
    let Some(seconds) = text.first_chunk().and_then(read_seconds) else { return read_minutes(text) };
    let mut at = 19;
    let mut micros = 0;
    if text.get(at) == Some(&b'.') {
        at += 1;
        while let Some(digit @ b'0'..=b'9') = text.get(at) {
            micros += i64::from(digit - b'0') * MICROS_OF_DIGIT.get(at - 20).unwrap_or(&0);
            at += 1;
        }
        if at == 20 {
            return None;
        }
    }
    Some((seconds * SECOND + micros, text.get(at..)?))
}

/// The same for a time without seconds.
#[cold]
fn read_minutes(text: &[u8]) -> Option<(i64, &[u8])> {
    let (minutes, rest) = text.split_first_chunk::<16>()?;
    let mut whole = *b"0000-00-00 00:00:00";
    whole[..minutes.len()].copy_from_slice(minutes);
    Some((read_seconds(&whole)? * SECOND, rest))
}

/// Reads `Z`, `+02`, `+0200` or `+02:00`.
#[inline]
pub(super) fn read_offset(text: &[u8]) -> Option<i64> {
    let (sign, hours, minutes) = match *text {
        [b'Z' | b'z'] => return Some(0),
        [sign, a, b, b':', c, d] | [sign, a, b, c, d] => (sign, [a, b], [c, d]),
        [sign, a, b] => (sign, [a, b], *b"00"),
        _ => return None,
    };
    let number = |digits: [u8; 2], end: u8| match digits.map(|digit| digit.wrapping_sub(b'0')) {
        [tens @ 0..=9, ones @ 0..=9] if tens * 10 + ones < end => Some(i64::from(tens * 10 + ones)),
        _ => None,
    };
    let offset = number(hours, 24)? * HOUR + number(minutes, 60)? * MINUTE;
    match sign {
        b'+' => Some(offset),
        b'-' => Some(-offset),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2018-08-01 05:00 UTC.
    const TIME: i64 = 1_533_099_600_000_000;

    #[test]
    fn timestamps_in_the_forms_people_write() {
        for (text, micros) in [
            ("2018-08-01T05:00:00.123Z", 123_000),
            ("2018-08-01 05:00:00.123", 123_000),
            ("2018-08-01T07:00:00.123+02:00", 123_000),
            ("2018-07-31t23:30:00.123-05:30", 123_000),
            ("2018-08-01T05:00:00.123000999Z", 123_000),
            ("2018-07-31T23:30:00-0530", 0),
            ("2018-08-01 07:00:00+02", 0),
            ("2018-08-01T05:00", 0),
            ("2018-08-01T07:00+02:00", 0),
        ] {
            assert_eq!(read_timestamp(text.as_bytes()), Some(TIME + micros), "{text}");
        }
        for bad in [
            "",
            "2018-08-01",
            "2018-02-29T00:00:00Z",
            "2018-08-01T24:00:00Z",
            "2018-08-01T05:00:60Z",
            "2018-08-01T05:00:0",
            "2018-08-01T05:00.5",
            "2018-08-01T05:00:00.Z",
            "2018-08-01T05:00:00+020",
            "2018-08-01T05:00:00+02:0",
            "2018-08-01T05:00:00+2400",
            "2018-08-01T05:00:00Zx",
            "0000-01-01T00:00:00Z",
        ] {
            assert_eq!(read_timestamp(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn zone_of_a_text_comes_before_that_of_its_reader() {
        let mut clock = ZoneClock::new(TimeZone::parse("America/Chicago").unwrap());
        for text in [
            "2018-08-01",
            "2018-08-01 00:00:00",
            "2018-08-01T05:00:00Z",
            "2018-08-01 07:00:00 +0200",
            "2018-08-01 14:00:00 Asia/Tokyo",
        ] {
            assert_eq!(read_timestamp_in(text, &mut clock), Some(TIME), "{text}");
        }
        assert_eq!(read_timestamp_in("2018-08-01 05:00:00 Mars/Gale", &mut clock), None);
    }

    #[test]
    fn timestamp_with_any_byte_of_another_kind_is_refused() {
        for (at, byte) in (0..19).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut text = *b"2018-08-01T05:00:00Z";
            let fits = match std::mem::replace(&mut text[at], byte) {
                b'0'..=b'9' => byte.is_ascii_digit(),
                b'T' => b"Tt ".contains(&byte),
                mark => byte == mark,
            };
            assert!(fits || read_timestamp(&text).is_none(), "{byte} at {at}");
        }
    }

    #[test]
    fn most_common_form_is_read_as_all_others() {
        for (at, byte) in (0..24).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut text = *b"2000-02-29T05:43:21.987Z";
            text[at] = byte;
            let expected = read_timestamp(&text).filter(|_| text[23] == b'Z');
            assert_eq!(read_millis_utc(&text), expected, "{byte} at {at}");
        }
    }
}
