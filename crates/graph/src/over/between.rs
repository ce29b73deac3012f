//! The frames of `over` that have two ends. With `emit: at_end` they may reach past the current row (pure).

use arrow_schema::{DataType, TimeUnit};
use weir_core::Settings;
use weir_core::settings::parse_duration;

use super::{Frame, ROWS_MAX};

/// The most digits of a distance, so that it fits 128 bits.
const DIGITS_MAX: usize = 38;

/// Where a frame begins and ends, as seen from the current row. Both ends belong to it. `None` is the first
/// or the last row of the partition, and what is negative lies before the current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Between {
    /// In rows.
    Rows([Option<i64>; 2]),
    /// In the value that the rows are ordered by. Zero stands for all rows that tie with the current one.
    Range([Option<Distance>; 2]),
}

/// The exact number `digits / 10^scale`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Distance {
    /// All digits, with the sign.
    pub digits: i128,
    /// How many of them follow the point.
    pub scale: u32,
    /// Whether it is a length of time. **Units**: microseconds then.
    pub is_duration: bool,
}

impl Distance {
    fn of_time(us: i64) -> Self {
        Distance { digits: us.into(), scale: 0, is_duration: true }
    }

    fn parse(text: &str) -> Option<Self> {
        let (sign, length) = text.strip_prefix('-').map_or((1, text), |length| (-1, length));
        let (whole, fraction) = length.split_once('.').unwrap_or((length, ""));
        let digits = format!("{whole}{fraction}");
        if digits.len() <= DIGITS_MAX && digits.bytes().all(|byte| byte.is_ascii_digit()) {
            let digits = i128::from(sign) * digits.parse::<i128>().ok()?;
            return Some(Distance { digits, scale: fraction.len() as u32, is_duration: false });
        }
        parse_duration(length).ok().map(|length| Distance::of_time(sign * length.as_micros() as i64))
    }

    /// Whether it can be added to values of this type.
    pub(crate) fn fits(&self, of: &DataType) -> bool {
        use DataType::{Date32, Time64, Timestamp};
        match of {
            Date32 | Time64(TimeUnit::Microsecond) | Timestamp(TimeUnit::Microsecond, _) => self.is_duration,
            other => other.is_numeric() && !self.is_duration,
        }
    }
}

impl Between {
    /// Reads `rows: [from, to]` or `range: [from, to]`.
    pub(super) fn read(settings: &Settings<'_>, field: &str) -> Option<Between> {
        let ends = settings.texts(field)?;
        let rows = |text: &str| text.parse().ok().filter(|rows| (-ROWS_MAX..=ROWS_MAX).contains(rows));
        let (found, each) = match field {
            "rows" => (both(&ends, rows).map(Between::Rows), format!("a whole number up to {ROWS_MAX}")),
            _ => (both(&ends, Distance::parse).map(Between::Range), "a number, a duration".to_owned()),
        };
        if found.is_none() {
            let reason = format!("expected [from, to], each {each} or unbounded; before the row is negative");
            settings.problem(field, reason);
        }
        found
    }

    /// The same rows as a stream knows them: how far they reach back, and how far before the current row
    /// they end. **Errors**: why a stream cannot have them.
    pub(super) fn looking_back(self) -> Result<(Frame, i64), &'static str> {
        if self.distances().any(|distance| !distance.is_duration) {
            return Err("is measured in event time: write durations, like [-24 h, -1 s]");
        }
        let (frame, ends): (fn(Option<i64>) -> Frame, _) = match self {
            Between::Rows(ends) => (Frame::Rows, ends),
            Between::Range(ends) => (Frame::Range, ends.map(|end| end.map(|end| end.digits as i64))),
        };
        match ends {
            [Some(from), Some(to)] if from > to => {
                Err("ends before it begins: write [from, to], where before the row is negative")
            }
            [from, Some(to @ ..=0)] => Ok((frame(from.map(|from| -from)), -to)),
            _ => Err("reaches past the current row, and so needs 'emit: at_end'; before the row is negative"),
        }
    }

    /// Its ends that lie at a distance from the current row's value.
    pub fn distances(&self) -> impl Iterator<Item = Distance> {
        let ends = if let Between::Range(ends) = self { *ends } else { [None; 2] };
        ends.into_iter().flatten().filter(|distance| distance.digits != 0)
    }
}

impl Frame {
    /// The same rows, by both ends.
    pub fn between(self) -> Between {
        match self {
            Frame::Rows(back) => Between::Rows([back.map(|rows| -rows), Some(0)]),
            Frame::Range(back) => {
                Between::Range([back.map(|us| Distance::of_time(-us)), Some(Distance::default())])
            }
            Frame::Between(between) => between,
        }
    }
}

fn both<T>(ends: &[String], parse: impl Fn(&str) -> Option<T>) -> Option<[Option<T>; 2]> {
    let end =
        |text: &str| if text.eq_ignore_ascii_case("unbounded") { Some(None) } else { parse(text).map(Some) };
    let [from, to] = ends else { return None };
    Some([end(from)?, end(to)?])
}
