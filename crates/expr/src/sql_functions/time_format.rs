//! Writes instants by date patterns that differ from row to row, or that have letters which `date_format`
//! lacks. The table of `sql_functions` lists the function.
//!
//! | letter | `DateTimeFormatter` | `SimpleDateFormat`, if it differs |
//! |---|---|---|
//! | `G` | `AD`; with four letters `Anno Domini` | always short |
//! | `W` | week of the month; weeks begin on Sunday | |
//! | `F` | day within the seven that begin on the 1st, 8th and so on | how often the month has had this weekday |
//! | `u` | year | weekday, from 1 for Monday |
//! | `X` `x` | `+02`, `+0200`, `+02:00` by the number of letters; `X` writes `Z` for UTC | |
//! | `Z` | `+0200`; with four letters `GMT+02:00`, with five as `XXX` | always `+0200` |
//! | `z` | `CEST` | |
//!
//! **Source**: the Java 17 documentation of both classes.

use arrow_array::ArrayRef;
use chrono::{DateTime, Datelike, Utc};
use datafusion_common::{DataFusionError, Result};
use weir_core::date_pattern::{PatternPart, check_letters, pattern_parts, write_letters};
use weir_core::time_text::check_pattern_length;
use weir_core::time_zone::{TimeZone, ZoneClock};

use super::Takes::{Moment, Text};
use super::calendar::{HOUR, MINUTE};
use super::call::Call;
use super::compiled::Compiled;
use super::text_of::put;
use super::{Gives, Kernel, Nulls};
use crate::zones;

pub(super) const KERNELS: &[Kernel] = &[
    // The instant, the pattern, the zone, and SIMPLE for the letters of `SimpleDateFormat`.
    Kernel("sql_format_time", &[Moment, Text, Text, Text], Gives::Text, Nulls::Strict, format),
];

fn format(call: &Call) -> Result<ArrayRef> {
    let (instants, mut patterns) = (call.long(0), Compiled::of(call, 1, compile));
    let zone = zones::named(call.constant(2)?).map_err(DataFusionError::Execution)?;
    let mut clock = ZoneClock::new(zone);
    let is_simple = call.constant(3)? == "SIMPLE";
    call.give_texts(|row, out| {
        let instant = instants.at(row);
        let wall = DateTime::from_timestamp_micros(clock.wall_time(instant));
        let wall = wall.ok_or("the time is beyond the calendar")?;
        let time = Time { wall, instant, zone, is_simple };
        for part in patterns.at(row)?.iter() {
            match part {
                PatternPart::Text(text) => out.push_str(text),
                PatternPart::Letters(letter, count) => time.write(*letter, *count, out),
            }
        }
        Ok(Some(()))
    })
}

fn compile(pattern: &str) -> Result<Vec<PatternPart>, String> {
    check_pattern_length(pattern)?;
    let parts = pattern_parts(&without_brackets(pattern))?;
    for part in &parts {
        match part {
            PatternPart::Text(_)
            | PatternPart::Letters('W' | 'F', ..=2)
            | PatternPart::Letters('X' | 'x' | 'z', ..=3)
            | PatternPart::Letters('G', ..=4)
            | PatternPart::Letters('Z', ..=5) => {}
            PatternPart::Letters(letter @ ('W' | 'F' | 'X' | 'x' | 'z' | 'G' | 'Z'), _) => {
                return Err(format!("the date pattern \"{pattern}\" has too many letters '{letter}'"));
            }
            PatternPart::Letters(letter, count) => check_letters(*letter, *count, pattern, "YwQe")?,
        }
    }
    Ok(parts)
}

/// Gives a date pattern as it is used for writing. Brackets mark what may be missing when a text is read, and
/// all of that is written.
pub fn without_brackets(pattern: &str) -> String {
    let part =
        |(index, part): (usize, &str)| part.replace(if index % 2 == 0 { &['[', ']'][..] } else { &[] }, "");
    pattern.split('\'').enumerate().map(part).collect::<Vec<_>>().join("'")
}

struct Time {
    /// What a clock of the zone shows.
    wall: DateTime<Utc>,
    instant: i64,
    zone: TimeZone,
    is_simple: bool,
}

impl Time {
    fn write(&self, letter: char, count: usize, out: &mut String) {
        let (day, weekday) = (self.wall.day0(), self.wall.weekday());
        let number = match letter {
            'W' => (day + 6 - weekday.num_days_from_sunday()) / 7 + 1,
            'F' if self.is_simple => day / 7 + 1,
            'F' => day % 7 + 1,
            'u' if self.is_simple => weekday.number_from_monday(),
            'G' => {
                let names = if count == 4 && !self.is_simple {
                    ["Before Christ", "Anno Domini"]
                } else {
                    ["BC", "AD"]
                };
                return out.push_str(names[usize::from(self.wall.year() > 0)]);
            }
            'X' | 'x' | 'Z' | 'z' => return self.write_zone(letter, count, out),
            _ => return write_letters(letter, count, &self.wall, out).expect("a string takes all text"),
        };
        put(out, format_args!("{number:0count$}"));
    }

    fn write_zone(&self, letter: char, count: usize, out: &mut String) {
        let offset = self.wall.timestamp_micros() - self.instant;
        let (sign, hours, minutes) =
            (if offset < 0 { '-' } else { '+' }, offset.abs() / HOUR, offset.abs() % HOUR / MINUTE);
        if letter == 'z'
            && let Some(name) = self.zone.abbreviation(self.instant)
        {
            return out.push_str(&name);
        }
        match (letter, if letter == 'Z' && self.is_simple { 1 } else { count }) {
            ('X', _) | ('Z', 5) if offset == 0 => out.push('Z'),
            ('z', _) | ('Z', 4) if offset == 0 => out.push_str("GMT"),
            ('z', _) | ('Z', 4) => put(out, format_args!("GMT{sign}{hours:02}:{minutes:02}")),
            ('X' | 'x', 1) if minutes == 0 || self.is_simple => put(out, format_args!("{sign}{hours:02}")),
            ('X' | 'x', 3) | ('Z', 5) => put(out, format_args!("{sign}{hours:02}:{minutes:02}")),
            _ => put(out, format_args!("{sign}{hours:02}{minutes:02}")),
        }
    }
}
