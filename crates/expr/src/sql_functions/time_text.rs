//! Times that are read from texts by Java's patterns, and from numbers. The table of `sql_functions` lists
//! these functions.

use arrow_array::ArrayRef;
use datafusion_common::{DataFusionError, Result, exec_err};

use super::Takes::{Exact, Long, Text};
use super::calendar::{self, DAY, HOUR, MINUTE, SECOND, Zone};
use super::call::Call;
use super::{Gives, Kernel, Nulls, decimal};
use crate::functions::{MONTHS, PatternPart, WEEKDAYS, pattern_parts};

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_parse_time", &[Text, Text, Text], Gives::Timestamp, Nulls::Also, |call| {
        let (texts, pattern, zone) = (call.text(0), Pattern::new(call.constant(1)?)?, zone(call)?);
        call.give_longs(|row| {
            let read = pattern.read(texts.at(row)).filter(|(_, rest)| rest.is_empty());
            Ok(read.and_then(|(fields, _)| zone.as_ref().map_or(fields.wall(), |zone| fields.instant(zone))))
        })
    }),
    // As in Flink, what follows the pattern does not matter, and a text that does not match is the least
    // number.
    Kernel("sql_unix_timestamp", &[Text, Text, Text], Gives::Long, Nulls::Strict, |call| {
        let (texts, pattern, zone) = (call.text(0), Pattern::new(call.constant(1)?)?, zone(call)?);
        call.give_longs(|row| {
            let instant = pattern.read(texts.at(row)).and_then(|(fields, _)| fields.instant(zone.as_ref()?));
            Ok(Some(instant.map_or(i64::MIN, |instant| instant / SECOND)))
        })
    }),
    Kernel("sql_convert_zone", &[Text, Text, Text], Gives::Timestamp, Nulls::Also, |call| {
        let (texts, from, to) = (call.text(0), call.text(1), call.text(2));
        let pattern = Pattern::new("yyyy-MM-dd HH:mm:ss")?;
        call.give_longs(|row| {
            let (from, mut to) = (Zone::named(from.at(row))?, Zone::named(to.at(row))?);
            Ok(pattern.read(texts.at(row)).and_then(|(fields, _)| to.wall(fields.instant(&from)?)))
        })
    }),
    Kernel("sql_from_epoch", &[Exact, Long], Gives::Timestamp, Nulls::Also, from_epoch),
];

/// The zone that the third argument names, unless that is empty.
fn zone(call: &Call) -> Result<Option<Zone>> {
    let name = Some(call.constant(2)?).filter(|name| !name.is_empty());
    name.map(Zone::named).transpose().map_err(DataFusionError::Execution)
}

/// `sql_from_epoch(count, digits of the second that the count has)`. It keeps at least milliseconds, and is
/// null beyond the years 0 to 9999.
fn from_epoch(call: &Call) -> Result<ArrayRef> {
    const YEARS: std::ops::Range<i128> = -62_167_219_200_000_000..253_402_300_800_000_000;
    let (counts, step, scale) = decimal::digits(call, 0);
    let digits = call.long(1).at(0).clamp(0, 9) as i32;
    let kept = digits.clamp(3, 6);
    let power = |zeros: i32| 10_i128.pow(zeros.clamp(0, 38) as u32);
    let (divisor, factor) = (power(scale + digits - kept), power(kept - scale - digits) * power(6 - kept));
    call.give_longs(|row| {
        let count = if divisor == 1 { counts[row * step] } else { counts[row * step] / divisor };
        Ok(count.checked_mul(factor).filter(|micros| YEARS.contains(micros)).map(|micros| micros as i64))
    })
}

struct Pattern(Vec<PatternPart>);

/// What a text has said about a time.
struct Fields {
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    /// Microseconds since midnight.
    time: i64,
    /// Microseconds ahead of UTC.
    offset: Option<i64>,
}

impl Fields {
    fn wall(&self) -> Option<i64> {
        Some(calendar::midnight(self.year, self.month, self.day)? + (self.day_of_year - 1) * DAY + self.time)
    }

    fn instant(&self, zone: &Zone) -> Option<i64> {
        let wall = self.wall()?;
        self.offset.map_or_else(|| zone.instant(wall), |offset| Some(wall - offset))
    }
}

impl Pattern {
    fn new(pattern: &str) -> Result<Pattern> {
        let parts = pattern_parts(pattern).map_err(DataFusionError::Execution)?;
        for part in &parts {
            if let PatternPart::Letters(letter, _) = part
                && !"yuMLdDEHhkKamsSXxZ".contains(*letter)
            {
                return exec_err!(
                    "'{letter}' in the date pattern \"{pattern}\" is not known; use y M d D E H h a m s S \
                     X, and quote text: 'T'"
                );
            }
        }
        Ok(Pattern(parts))
    }

    /// The fields at the beginning of a text, and the rest of the text.
    fn read<'a>(&self, mut text: &'a str) -> Option<(Fields, &'a str)> {
        let mut fields = Fields { year: 1970, month: 1, day: 1, day_of_year: 1, time: 0, offset: None };
        for part in &self.0 {
            let (letter, count) = match part {
                PatternPart::Text(expected) => {
                    text = text.strip_prefix(expected.as_str())?;
                    continue;
                }
                PatternPart::Letters(letter, count) => (*letter, *count),
            };
            let text = &mut text;
            match (letter, count) {
                ('y' | 'u', 2) => fields.year = 2000 + number(text, 2, 0..=99)?,
                ('y' | 'u', _) => fields.year = number(text, 4, 0..=9999)?,
                ('M' | 'L', 3..) => fields.month = name(text, &MONTHS, count)? + 1,
                ('M' | 'L', _) => fields.month = number(text, 2, 1..=12)?,
                ('d', _) => fields.day = number(text, 2, 1..=31)?,
                ('D', _) => fields.day_of_year = number(text, 3, 1..=366)?,
                ('E', _) => name(text, &WEEKDAYS, count).map(drop)?,
                ('a', _) => fields.time += name(text, &["AM", "PM"], 4)? * 12 * HOUR,
                ('H', _) => fields.time += number(text, 2, 0..=23)? * HOUR,
                ('k', _) => fields.time += number(text, 2, 1..=24)? % 24 * HOUR,
                ('h', _) => fields.time += number(text, 2, 1..=12)? % 12 * HOUR,
                ('K', _) => fields.time += number(text, 2, 0..=11)? * HOUR,
                ('m', _) => fields.time += number(text, 2, 0..=59)? * MINUTE,
                ('s', _) => fields.time += number(text, 2, 0..=59)? * SECOND,
                ('S', _) => fields.time += calendar::fraction(digits(text, count))?,
                _ => fields.offset = Some(offset(text)?),
            }
        }
        Some((fields, text))
    }
}

/// Takes up to `most` digits.
fn digits<'a>(text: &mut &'a str, most: usize) -> &'a str {
    let (digits, rest) = text.split_at(text.bytes().take(most).take_while(u8::is_ascii_digit).count());
    *text = rest;
    digits
}

fn number(text: &mut &str, most: usize, range: std::ops::RangeInclusive<i64>) -> Option<i64> {
    digits(text, most).parse().ok().filter(|number| range.contains(number))
}

/// Takes one of the names, whole for four letters of the pattern and else short, and gives its index.
fn name(text: &mut &str, names: &[&str], count: usize) -> Option<i64> {
    names.iter().zip(0..).find_map(|(name, index)| {
        let name = if count < 4 { &name[..3] } else { name };
        let (found, rest) = text.split_at_checked(name.len())?;
        found.eq_ignore_ascii_case(name).then(|| {
            *text = rest;
            index
        })
    })
}

/// Takes `Z`, `+02`, `+0200` or `+02:00`.
fn offset(text: &mut &str) -> Option<i64> {
    let (mark, rest) = text.split_at_checked(1)?;
    *text = rest;
    let sign = match mark {
        "Z" => return Some(0),
        "+" => 1,
        "-" => -1,
        _ => return None,
    };
    let hours = number(text, 2, 0..=18)?;
    *text = text.strip_prefix(':').unwrap_or(text);
    Some(sign * (hours * HOUR + number(text, 2, 0..=59).unwrap_or(0) * MINUTE))
}
