//! Times that are read from texts by Java's patterns, and from numbers. The table of `sql_functions` lists
//! these functions.

use arrow_array::ArrayRef;
use datafusion_common::Result;
use weir_core::time_text::cast::{read_rolling_timestamp, read_timestamp};
use weir_core::time_text::{TimePattern, WrittenTime, zone_or_short_name};
use weir_core::time_zone::ZoneClock;

use super::Takes::{Exact, Long, Text};
use super::calendar::SECOND;
use super::call::Call;
use super::compiled::Compiled;
use super::{Gives, Kernel, Nulls, decimal};
use crate::zones;

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_parse_time", &[Text, Text, Text], Gives::Timestamp, Nulls::Also, parse_time),
    Kernel("sql_parse_leniently", &[Text, Text], Gives::Timestamp, Nulls::Also, |call| {
        let (texts, mut patterns) = (call.text(0), Compiled::of(call, 1, TimePattern::lenient));
        call.give_longs(|row| {
            Ok(patterns.at(row)?.read_beginning(texts.at(row), None).map(|(time, _)| time.instant()))
        })
    }),
    // As in Flink, a text that does not match is the least number.
    Kernel("sql_unix_timestamp", &[Text, Text, Text], Gives::Long, Nulls::Strict, |call| {
        let (texts, mut clocks) = (call.text(0), Compiled::of(call, 2, clock));
        let mut patterns = Compiled::of(call, 1, TimePattern::lenient);
        call.give_longs(|row| {
            let clock = clocks.at(row)?;
            let read = patterns.at(row)?.read_beginning(texts.at(row), Some(clock.zone()));
            Ok(Some(read.map_or(i64::MIN, |(time, _)| later_instant(time, clock) / SECOND)))
        })
    }),
    Kernel("sql_convert_zone", &[Text, Text, Text], Gives::Timestamp, Nulls::Also, |call| {
        let mut from = Compiled::of(call, 1, clock_or_short_name);
        let mut to = Compiled::of(call, 2, clock_or_short_name);
        let texts = call.text(0);
        let pattern = TimePattern::lenient("yyyy-MM-dd HH:mm:ss").expect("the pattern is valid");
        call.give_longs(|row| {
            let (from, to) = (from.at(row)?, to.at(row)?);
            let read = pattern.read_beginning(texts.at(row), None);
            Ok(read.map(|(time, _)| to.wall_time(later_instant(time, from))))
        })
    }),
    Kernel("sql_from_epoch", &[Exact, Long], Gives::Timestamp, Nulls::Also, from_epoch),
];

/// `sql_parse_time(text, pattern, zone)`: an instant, or a wall time if the zone is empty. As in Flink, a
/// text that does not match is tried as a plain date or timestamp.
fn parse_time(call: &Call) -> Result<ArrayRef> {
    let mut clocks = Compiled::of(call, 2, |name| (!name.is_empty()).then(|| clock(name)).transpose());
    let (texts, mut patterns) = (call.text(0), Compiled::of(call, 1, TimePattern::strict_forms));
    call.give_longs(|row| {
        let (text, clock) = (texts.at(row), clocks.at(row)?);
        let zone = clock.as_ref().map(ZoneClock::zone);
        // An hour 99 in an instant would take a watermark days ahead. Flink fails there.
        let read_plain = if zone.is_some() { read_timestamp } else { read_rolling_timestamp };
        let plain = || Some(WrittenTime { wall_time: read_plain(text.trim())?, offset: None });
        let time = patterns.at(row)?.iter().find_map(|pattern| pattern.read(text, zone)).or_else(plain);
        Ok(time.map(|time| match (clock, time.offset) {
            (None, _) => time.wall_time,
            (Some(_), Some(_)) => time.instant(),
            (Some(clock), None) => clock.instant(time.wall_time),
        }))
    })
}

fn clock(name: &str) -> Result<ZoneClock, String> {
    zones::named(name).map(ZoneClock::new)
}

fn clock_or_short_name(name: &str) -> Result<ZoneClock, String> {
    zone_or_short_name(name).map(ZoneClock::new).ok_or_else(|| zones::unknown(name))
}

/// The instant of a time, as Java's older calendar finds it.
fn later_instant(time: WrittenTime, clock: &mut ZoneClock) -> i64 {
    if time.offset.is_some() { time.instant() } else { clock.later_instant(time.wall_time) }
}

/// `sql_from_epoch(count, digits of the second that the count has)`. It keeps at least milliseconds, and is
/// null beyond the years 0 to 9999.
fn from_epoch(call: &Call) -> Result<ArrayRef> {
    const YEARS: std::ops::Range<i128> = -62_167_219_200_000_000..253_402_300_800_000_000;
    let (counts, step, scale) = decimal::digits(call, 0);
    let power = |zeros: i32| 10_i128.pow(zeros.clamp(0, 38) as u32);
    let scaling = |digits: i32| {
        let kept = digits.clamp(3, 6);
        (power(scale + digits - kept), power(kept - scale - digits) * power(6 - kept))
    };
    let (digits, scalings) = (call.long(1), Vec::from_iter((0..=9).map(scaling)));
    call.give_longs(|row| {
        let Some(&(divisor, factor)) = scalings.get(digits.at(row) as usize) else {
            return Err(format!("the precision of a time is from 0 to 9, not {}", digits.at(row)));
        };
        let count = if divisor == 1 { counts[row * step] } else { counts[row * step] / divisor };
        Ok(count.checked_mul(factor).filter(|micros| YEARS.contains(micros)).map(|micros| micros as i64))
    })
}
