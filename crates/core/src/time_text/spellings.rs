//! Dates and times as people and spreadsheets write them. Only spellings with one meaning are guessed.
//! `14/03/2026` has one, but its neighbour `04/03/2026` has two, so neither is read without a pattern.

use std::sync::LazyLock;

use super::iso::read_offset;
use super::{TimePattern, WrittenTime};

static DATES: LazyLock<[TimePattern; 10]> = LazyLock::new(|| {
    patterns([
        "yyyy-M-d",
        "d.M.yyyy",
        "yyyy/M/d",
        "yyyy.M.d",
        "d MMM yyyy",
        "d-MMM-yyyy",
        "d/MMM/yyyy",
        "MMM d, yyyy",
        "MMM d yyyy",
        "EEE, d MMM yyyy",
    ])
});
static TIMES: LazyLock<[TimePattern; 4]> =
    LazyLock::new(|| patterns(["h:mm:ss.S a", "h:mm a", "H:mm:ss.S", "H:mm"]));

fn patterns<const N: usize>(texts: [&str; N]) -> [TimePattern; N] {
    texts.map(|text| TimePattern::exact_part(text).expect("the pattern is valid"))
}

/// Reads a date, which a time of day and an offset may follow.
pub fn guess_timestamp(text: &str) -> Option<WrittenTime> {
    // A text that was cut off would be another date.
    if text.as_bytes().get(4) == Some(&b'-') && text.len() < 10 {
        return None;
    }
    DATES.iter().find_map(|pattern| {
        let (date, rest) = pattern.read_beginning(text, None)?;
        let (time, zone) = match rest {
            "" => (0, ""),
            _ => time_of_day(rest.strip_prefix([' ', 'T', ',', ':'])?.trim_start())?,
        };
        let offset = match zone {
            "" => None,
            "UTC" | "GMT" => Some(0),
            _ => Some(read_offset(zone.as_bytes())?),
        };
        Some(WrittenTime { wall_time: date.wall_time + time, offset })
    })
}

/// Reads a time of day, such as `6:30 PM`.
pub fn guess_time(text: &str) -> Option<i64> {
    time_of_day(text).filter(|(_, rest)| rest.is_empty()).map(|(time, _)| time)
}

/// The time at the beginning of a text, and what follows it.
fn time_of_day(text: &str) -> Option<(i64, &str)> {
    let has_two_digits = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count() == 2;
    if !text.split(':').skip(1).all(has_two_digits) {
        return None;
    }
    let (time, rest) = TIMES.iter().find_map(|pattern| pattern.read_beginning(text, None))?;
    Some((time.wall_time, rest.trim_start()))
}
