//! Reads times by patterns in Java's letters. [`crate::date_pattern`] lists the letters, and writes by them.

use std::ops::RangeInclusive;

use super::iso::read_offset;
use super::{WrittenTime, fraction, midnight, midnight_within_month};
use crate::date_pattern::PatternPart::{self, Letters, Text};
use crate::date_pattern::{MONTHS, WEEKDAYS, pattern_parts};
use crate::time::{DAY, HOUR, MINUTE, SECOND};
use crate::time_zone::TimeZone;

/// Longest date pattern.
const PATTERN_BYTES_MAX: usize = 1_024;
/// Most forms that the parts in brackets may give a pattern.
const FORMS_MAX: usize = 64;
/// Most digits of a field that is read leniently. More could overflow the time.
const LENIENT_DIGITS_MAX: usize = 6;
/// The letter that stands for `.SSS` in an exact pattern, where the point may be missing with its digits.
const OPTIONAL_FRACTION: char = '.';

/// The short names of zones that Java's older calendar knows. Source: `ZoneId.SHORT_IDS`.
const SHORT_ZONES: &str = "ACT=Australia/Darwin AET=Australia/Sydney AGT=America/Argentina/Buenos_Aires \
    ART=Africa/Cairo AST=America/Anchorage BET=America/Sao_Paulo BST=Asia/Dhaka CAT=Africa/Harare \
    CNT=America/St_Johns CST=America/Chicago CTT=Asia/Shanghai EAT=Africa/Addis_Ababa ECT=Europe/Paris \
    IET=America/Indiana/Indianapolis IST=Asia/Kolkata JST=Asia/Tokyo MIT=Pacific/Apia NET=Asia/Yerevan \
    NST=Pacific/Auckland PLT=Asia/Karachi PNT=America/Phoenix PRT=America/Puerto_Rico \
    PST=America/Los_Angeles SST=Pacific/Guadalcanal VST=Asia/Ho_Chi_Minh";

/// The abbreviations that a text may have for its zone, with their minutes ahead of UTC.
const ABBREVIATIONS: &str = "Z=0 UT=0 UTC=0 GMT=0 WET=0 WEST=60 BST=60 CET=60 CEST=120 EET=120 EEST=180 \
    MSK=180 HKT=480 SGT=480 AWST=480 JST=540 KST=540 ACST=570 ACDT=630 AEST=600 AEDT=660 NZST=720 NZDT=780 \
    AST=-240 ADT=-180 EST=-300 EDT=-240 CST=-360 CDT=-300 MST=-420 MDT=-360 PST=-480 PDT=-420 AKST=-540 \
    AKDT=-480 HST=-600";

/// A pattern that reads times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimePattern {
    parts: Vec<PatternPart>,
    reading: Reading,
}

/// How closely a text must follow the calendar. Flink's functions use two parsers of Java.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    /// For sources, which must not turn a wrong value into another one. The date must exist, and fit its
    /// weekday. `yyyy` has four digits, and `yy` is from 1970 to 2069. Blanks and the length of names do not
    /// matter.
    Exact,
    /// `DateTimeFormatter`: each field must be in its range. A day that its month lacks is the last one.
    Strict,
    /// `SimpleDateFormat`: a field beyond its range rolls over, and `S` counts milliseconds.
    Lenient,
}

/// What a text has said about a time so far.
struct Fields<'a> {
    year: i64,
    is_before_year_1: bool,
    month: i64,
    day: i64,
    day_of_year: i64,
    /// From 0 for Monday.
    weekday: Option<i64>,
    /// Microseconds since midnight.
    time: i64,
    offset: Option<i64>,
    zone_name: Option<&'a str>,
}

impl TimePattern {
    /// The pattern of a source's column. `None` unless it has a whole date, and a whole time of day or none.
    pub fn exact(pattern: &str) -> Option<TimePattern> {
        let pattern = TimePattern::exact_part(pattern)?;
        let has = |letter| pattern.parts.iter().any(|part| matches!(part, Letters(own, _) if *own == letter));
        let has_clock = has('h') == has('a') && has('m') == (has('h') || has('H')) && (has('m') || !has('s'));
        // Sources read ISO 8601 too, which has its month where such a pattern has the day.
        let is_like_iso =
            matches!(&pattern.parts[..], [Letters('y', 4), Text(mark), Letters('d', _), ..] if mark == "-");
        (has('y') && has('M') && has('d') && has_clock && !is_like_iso).then_some(pattern)
    }

    /// The same for any part of a time. A `T` needs no quotes.
    pub(super) fn exact_part(pattern: &str) -> Option<TimePattern> {
        let mut parts = Vec::new();
        for part in pattern_parts(pattern).ok()? {
            let part = match (part, parts.last_mut()) {
                (Letters('S', count), Some(Text(before))) if before.ends_with('.') => {
                    before.pop();
                    Letters(OPTIONAL_FRACTION, count)
                }
                (Letters('T', count), _) => Text("T".repeat(count)),
                (part @ (Text(_) | Letters('y', 2 | 4) | Letters('M', ..=4) | Letters('S', 3)), _) => part,
                (part @ (Letters('d' | 'H' | 'h' | 'm' | 's', ..=2) | Letters('a', 1)), _) => part,
                (part @ Letters('E' | 'X' | 'Z', _), _) => part,
                _ => return None,
            };
            parts.push(part);
        }
        Some(TimePattern { parts, reading: Reading::Exact })
    }

    /// A pattern of `SimpleDateFormat`.
    ///
    /// **Errors**: a sentence.
    pub fn lenient(pattern: &str) -> Result<TimePattern, String> {
        TimePattern::of_java(pattern, Reading::Lenient)
    }

    /// A pattern of `DateTimeFormatter`, with and without each of its optional parts in brackets.
    ///
    /// **Errors**: a sentence.
    pub fn strict_forms(pattern: &str) -> Result<Vec<TimePattern>, String> {
        check_pattern_length(pattern)?;
        // The forms so far, and those from before each bracket that is open.
        let (mut forms, mut before, mut is_quoted) = (vec![String::new()], Vec::new(), false);
        for letter in pattern.chars() {
            is_quoted ^= letter == '\'';
            match letter {
                '[' if !is_quoted => before.push(forms.clone()),
                ']' if !is_quoted => forms.extend(before.pop().unwrap_or_default()),
                _ => forms.iter_mut().for_each(|form| form.push(letter)),
            }
            if forms.len() > FORMS_MAX {
                return Err(format!("the date pattern \"{pattern}\" has too many parts in brackets"));
            }
        }
        forms.iter().map(|form| TimePattern::of_java(form, Reading::Strict)).collect()
    }

    fn of_java(pattern: &str, reading: Reading) -> Result<TimePattern, String> {
        check_pattern_length(pattern)?;
        let parts = pattern_parts(pattern)?;
        for part in &parts {
            if let Letters(letter, _) = part
                && !"GyuMLdDEHhkKamsSXxZz".contains(*letter)
            {
                return Err(format!(
                    "'{letter}' in the date pattern \"{pattern}\" is not known; use y M d D E H h a m s S \
                     X z, and quote text: 'T'"
                ));
            }
        }
        Ok(TimePattern { parts, reading })
    }

    /// Reads a whole text. `own_zone` is that of the caller, which settles abbreviations like `CST`.
    pub fn read(&self, text: &str, own_zone: Option<TimeZone>) -> Option<WrittenTime> {
        self.read_beginning(text, own_zone).filter(|(_, rest)| rest.is_empty()).map(|(time, _)| time)
    }

    /// Reads the time that a text begins with, and also returns the rest of the text.
    pub fn read_beginning<'a>(
        &self,
        mut text: &'a str,
        own_zone: Option<TimeZone>,
    ) -> Option<(WrittenTime, &'a str)> {
        let mut fields = Fields {
            year: 1970,
            is_before_year_1: false,
            month: 1,
            day: 1,
            day_of_year: 1,
            weekday: None,
            time: 0,
            offset: None,
            zone_name: None,
        };
        for (index, part) in self.parts.iter().enumerate() {
            match part {
                Text(expected) => text = self.after_text(text, expected)?,
                Letters(letter, count) => {
                    let is_joined = matches!(self.parts.get(index + 1), Some(Letters(..)));
                    self.take_field(&mut text, *letter, *count, is_joined, &mut fields)?;
                }
            }
        }
        let wall_time = fields.midnight(self.reading)? + (fields.day_of_year - 1) * DAY + fields.time;
        if let Some(name) = fields.zone_name {
            fields.offset = Some(named_offset(name, wall_time, own_zone)?);
        }
        Some((WrittenTime { wall_time, offset: fields.offset }, text))
    }

    fn after_text<'a>(&self, text: &'a str, expected: &str) -> Option<&'a str> {
        if self.reading != Reading::Exact {
            return text.strip_prefix(expected);
        }
        expected.chars().try_fold(text, |text, expected| match expected.is_whitespace() {
            true => Some(text.trim_start()),
            false => text.strip_prefix(expected),
        })
    }

    /// Takes what a run of letters stands for. `is_joined`: whether another field follows at once.
    fn take_field<'a>(
        &self,
        text: &mut &'a str,
        letter: char,
        count: usize,
        is_joined: bool,
        fields: &mut Fields<'a>,
    ) -> Option<()> {
        let (is_exact, is_lenient) = (self.reading == Reading::Exact, self.reading == Reading::Lenient);
        if is_exact && letter != OPTIONAL_FRACTION {
            *text = text.trim_start();
        }
        let number = |text: &mut &str, most, range| match is_lenient {
            false => number(text, most, range),
            // Only its width tells a field from the next one.
            true if is_joined => digits(text, count.min(LENIENT_DIGITS_MAX)).parse().ok(),
            true => {
                *text = text.trim_start_matches(' ');
                digits(text, LENIENT_DIGITS_MAX).parse().ok()
            }
        };
        let one_of = |text: &mut &str, names: &[&str]| match is_exact {
            true => name(text, names, 4).or_else(|| name(text, names, 3)),
            false => name(text, names, count),
        };
        match (letter, count) {
            ('G', _) => fields.is_before_year_1 = name(text, &["AD", "BC"], 4)? == 1,
            // The number of the weekday, which says nothing new.
            ('u', 1) if is_lenient => number(text, 1, 1..=7).map(drop)?,
            ('y', 2) if is_exact => fields.year = 1970 + (number(text, 2, 0..=99)? + 30) % 100,
            ('y', _) if is_exact => fields.year = all_digits(text, 4)?.parse().ok()?,
            ('y' | 'u', 2) => fields.year = 2000 + number(text, 2, 0..=99)?,
            ('y' | 'u', _) => fields.year = number(text, 4, 0..=9999)?,
            ('M' | 'L', 3..) => fields.month = one_of(text, &MONTHS)? + 1,
            ('M' | 'L', _) => fields.month = number(text, 2, 1..=12)?,
            ('d', _) => fields.day = number(text, 2, 1..=31)?,
            ('D', _) => fields.day_of_year = number(text, 3, 1..=366)?,
            ('E', _) => fields.weekday = Some(one_of(text, &WEEKDAYS)?),
            ('a', _) => fields.time += name(text, &["AM", "PM"], 4)? * 12 * HOUR,
            ('H', _) => fields.time += number(text, 2, 0..=23)? * HOUR,
            ('k', _) => fields.time += number(text, 2, 1..=24)? % 24 * HOUR,
            ('h', _) => match number(text, 2, 1..=12)? {
                12 => {}
                hour => fields.time += hour * HOUR,
            },
            ('K', _) => fields.time += number(text, 2, 0..=11)? * HOUR,
            ('m', _) => fields.time += number(text, 2, 0..=59)? * MINUTE,
            ('s', _) => fields.time += number(text, 2, 0..=59)? * SECOND,
            ('S', _) if is_lenient => fields.time += number(text, 3, 0..=999)? * 1_000,
            ('S', _) if is_exact => fields.time += fraction(all_digits(text, count)?)?,
            ('S', _) => fields.time += fraction(digits(text, count))?,
            (OPTIONAL_FRACTION, _) => {
                if let Some(rest) = text.strip_prefix('.') {
                    *text = rest;
                    fields.time += fraction(digits(text, usize::MAX))?;
                }
            }
            _ if is_exact => fields.offset = Some(exact_offset(text)?),
            ('z' | 'Z', _) if text.starts_with(char::is_alphabetic) && (is_lenient || letter == 'z') => {
                fields.zone_name = Some(zone_word(text));
            }
            _ => fields.offset = Some(offset(text)?),
        }
        Some(())
    }
}

impl Fields<'_> {
    fn midnight(&self, reading: Reading) -> Option<i64> {
        let year = if self.is_before_year_1 { 1 - self.year } else { self.year };
        match reading {
            Reading::Exact => {
                let midnight = midnight(year, self.month, self.day)?;
                // 1970 began on a Thursday.
                let weekday = (midnight / DAY + 3).rem_euclid(7);
                self.weekday.is_none_or(|written| written == weekday).then_some(midnight)
            }
            Reading::Strict => midnight_within_month(year, self.month, self.day),
            Reading::Lenient => {
                let month = year * 12 + self.month - 1;
                Some(midnight(month.div_euclid(12), month.rem_euclid(12) + 1, 1)? + (self.day - 1) * DAY)
            }
        }
    }
}

/// Refuses a date pattern that is too long.
pub fn check_pattern_length(pattern: &str) -> Result<(), String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("a date pattern has at most {PATTERN_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// A zone, also by the short name that Java's older calendar has for it.
pub fn zone_or_short_name(name: &str) -> Option<TimeZone> {
    TimeZone::parse(name).or_else(|| TimeZone::parse(look_up(SHORT_ZONES, name)?))
}

/// How far the zone that a text names is ahead of UTC at a time of its clocks. Several zones share some
/// abbreviations, so the caller's own zone is asked first.
fn named_offset(name: &str, wall_time: i64, own_zone: Option<TimeZone>) -> Option<i64> {
    let instant_in = |zone: TimeZone| zone.rule_at(wall_time).later_instant(wall_time);
    if let Some(zone) = own_zone
        && let instant = instant_in(zone)
        && zone.abbreviation(instant).as_deref() == Some(name)
    {
        return Some(wall_time - instant);
    }
    match look_up(ABBREVIATIONS, name) {
        Some(minutes) => Some(minutes.parse::<i64>().ok()? * MINUTE),
        None => Some(wall_time - instant_in(zone_or_short_name(name)?)),
    }
}

fn look_up(pairs: &'static str, name: &str) -> Option<&'static str> {
    pairs.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Takes up to `most` digits.
fn digits<'a>(text: &mut &'a str, most: usize) -> &'a str {
    let (digits, rest) = text.split_at(text.bytes().take(most).take_while(u8::is_ascii_digit).count());
    *text = rest;
    digits
}

/// Takes exactly `count` digits.
fn all_digits<'a>(text: &mut &'a str, count: usize) -> Option<&'a str> {
    Some(digits(text, count)).filter(|digits| digits.len() == count)
}

fn number(text: &mut &str, most: usize, range: RangeInclusive<i64>) -> Option<i64> {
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

/// Takes `CEST`, `Europe/Berlin` or `GMT+02:00`.
fn zone_word<'a>(text: &mut &'a str) -> &'a str {
    let end_of = |from: usize, is_part: fn(char) -> bool| {
        text[from..].find(|c| !is_part(c)).map_or(text.len(), |length| from + length)
    };
    let mut end = end_of(0, |c| c.is_ascii_alphabetic() || matches!(c, '/' | '_'));
    if matches!(&text[..end], "GMT" | "UTC") && text[end..].starts_with(['+', '-']) {
        end = end_of(end + 1, |c| c.is_ascii_digit() || c == ':');
    }
    let (word, rest) = text.split_at(end);
    *text = rest;
    word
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

/// The same, where hours and minutes have two digits each.
fn exact_offset(text: &mut &str) -> Option<i64> {
    let digits = text.bytes().skip(1).take_while(|byte| byte.is_ascii_digit() || *byte == b':').count();
    let (offset, rest) = text.split_at_checked(1 + digits)?;
    *text = rest;
    read_offset(offset.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time_text::read_timestamp;

    fn time(text: &str) -> Option<i64> {
        Some(read_timestamp(text.as_bytes()).unwrap())
    }

    fn exact(pattern: &str, text: &str) -> Option<i64> {
        TimePattern::exact(pattern).unwrap().read(text, None).map(WrittenTime::instant)
    }

    #[test]
    fn day_that_its_month_lacks_is_refused_cut_or_rolled_over() {
        let read = |pattern: &TimePattern| pattern.read("31.04.2031", None).map(WrittenTime::instant);
        assert_eq!(exact("dd.MM.yyyy", "31.04.2031"), None);
        assert_eq!(read(&TimePattern::strict_forms("dd.MM.yyyy").unwrap()[0]), time("2031-04-30 00:00"));
        assert_eq!(read(&TimePattern::lenient("dd.MM.yyyy").unwrap()), time("2031-05-01 00:00"));
    }

    #[test]
    fn exact_pattern_takes_any_form_of_a_field_but_no_wrong_one() {
        assert_eq!(exact("d/M/yy", "1/2/69"), time("2069-02-01 00:00"));
        assert_eq!(exact("d/M/yy", "1/2/70"), time("1970-02-01 00:00"));
        assert_eq!(exact("yyyyMMddHHmmssSSS", "20310501083000250"), time("2031-05-01 08:30:00.25"));
        let pattern = "EEE d MMM yyyy h:mm:ss.SSS a XXX";
        for text in ["Thu 1 May 2031 8:30:00 AM Z", "thursday  01 MAY 2031 12:00:00.0\u{202f}pm +0330"] {
            assert_eq!(exact(pattern, text), time("2031-05-01 08:30"), "{text}");
        }
        for text in [
            "Fri 1 May 2031 8:30:00 AM Z",
            "Thu 1 May 31 8:30:00 AM Z",
            "Thu 1 May 2031 8:30:00. AM Z",
            "Thu 1 May 2031 8:30:00 AM +033",
            "Thu 1 May 2031 8:30:00 AM é",
        ] {
            assert_eq!(exact(pattern, text), None, "{text}");
        }
    }
}
