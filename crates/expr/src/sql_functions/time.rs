//! Flink's arithmetic on times. The table of `sql_functions` lists these functions. All but two see a time as
//! a wall clock shows it; `sql_to_wall` and `sql_from_wall` lead there from an instant and back.

use arrow_array::ArrayRef;
use arrow_schema::DataType;
use chrono::Datelike;
use datafusion_common::{DataFusionError, Result, exec_err};
use weir_core::time_text::midnight;
use weir_core::time_zone::ZoneClock;

use super::Takes::{Long, Moment, Text};
use super::calendar::{self, DAY, HOUR, MINUTE, SECOND};
use super::call::Call;
use super::{Gives, Kernel, Nulls};
use crate::zones;

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_shift", &[Moment, Long], Gives::First, Nulls::Strict, shift),
    Kernel("sql_add_months", &[Moment, Long], Gives::First, Nulls::Strict, |call| {
        pairs(call, calendar::add_months)
    }),
    Kernel("sql_micros_between", &[Moment, Moment], Gives::Long, Nulls::Strict, |call| {
        pairs(call, |from, to| to.checked_sub(from))
    }),
    Kernel("sql_months_between", &[Moment, Moment], Gives::Long, Nulls::Strict, |call| {
        pairs(call, calendar::months_between)
    }),
    Kernel("sql_cut", &[Moment, Long], Gives::First, Nulls::Strict, |call| {
        const UNITS: [i64; 7] = [1_000_000, 100_000, 10_000, 1_000, 100, 10, 1];
        pairs(call, |time, digits| time.checked_sub(time.rem_euclid(UNITS[digits.clamp(0, 6) as usize])))
    }),
    Kernel("sql_to_wall", &[Moment, Text], Gives::Timestamp, Nulls::Strict, |call| {
        let mut clock = clock(call)?;
        each(call, |instant| Some(clock.wall_time(instant)))
    }),
    Kernel("sql_from_wall", &[Moment, Text], Gives::Timestamp, Nulls::Strict, |call| {
        let mut clock = clock(call)?;
        each(call, |wall| Some(clock.instant(wall)))
    }),
    Kernel("sql_extract", &[Moment, Text], Gives::Long, Nulls::Strict, extract),
    Kernel("sql_floor", &[Moment, Text], Gives::First, Nulls::Strict, |call| round(call, 0)),
    Kernel("sql_ceil", &[Moment, Text], Gives::First, Nulls::Strict, |call| round(call, 1)),
];

fn clock(call: &Call) -> Result<ZoneClock> {
    zones::named(call.constant(1)?).map(ZoneClock::new).map_err(DataFusionError::Execution)
}

fn beyond() -> String {
    "the time is beyond the calendar".to_owned()
}

#[inline(always)]
fn each(call: &Call, mut function: impl FnMut(i64) -> Option<i64>) -> Result<ArrayRef> {
    let times = call.long(0);
    call.give_longs(|row| function(times.at(row)).map(Some).ok_or_else(beyond))
}

#[inline(always)]
fn pairs(call: &Call, function: impl Fn(i64, i64) -> Option<i64>) -> Result<ArrayRef> {
    let (left, right) = (call.long(0), call.long(1));
    call.give_longs(|row| function(left.at(row), right.at(row)).map(Some).ok_or_else(beyond))
}

/// Asks `function` once for each run of times on the same day.
fn each_day(call: &Call, function: &dyn Fn(i64) -> Option<i64>) -> Result<ArrayRef> {
    let mut known = (i64::MIN, None);
    each(call, |time| {
        let day = time.div_euclid(DAY);
        if day != known.0 {
            known = (day, day.checked_mul(DAY).and_then(function));
        }
        known.1
    })
}

/// Adds microseconds. A time of day goes round at midnight.
fn shift(call: &Call) -> Result<ArrayRef> {
    match call.gives {
        DataType::Time64(_) => pairs(call, |time, by| Some(time.checked_add(by)?.rem_euclid(DAY))),
        _ => pairs(call, i64::checked_add),
    }
}

fn extract(call: &Call) -> Result<ArrayRef> {
    let of_date: fn(chrono::NaiveDateTime) -> i32 = match call.constant(1)? {
        "EPOCH" => return each(call, |time| Some(time / SECOND)),
        "HOUR" => return each(call, |time| Some(time.rem_euclid(DAY) / HOUR)),
        "MINUTE" => return each(call, |time| Some(time.rem_euclid(HOUR) / MINUTE)),
        "SECOND" => return each(call, |time| Some(time.rem_euclid(MINUTE) / SECOND)),
        "MILLISECOND" => return each(call, |time| Some(time.rem_euclid(SECOND) / 1_000)),
        "MICROSECOND" => return each(call, |time| Some(time.rem_euclid(SECOND))),
        "NANOSECOND" => return each(call, |time| Some(time.rem_euclid(SECOND) * 1_000)),
        "MILLENNIUM" => |date| (date.year() + 999) / 1_000,
        "CENTURY" => |date| (date.year() + 99) / 100,
        "DECADE" => |date| date.year() / 10,
        "YEAR" => |date| date.year(),
        "ISOYEAR" => |date| date.iso_week().year(),
        "QUARTER" => |date| date.month0() as i32 / 3 + 1,
        "MONTH" => |date| date.month() as i32,
        "WEEK" => |date| date.iso_week().week() as i32,
        "DAY" => |date| date.day() as i32,
        "DOY" => |date| date.ordinal() as i32,
        "DOW" => |date| date.weekday().number_from_sunday() as i32,
        "ISODOW" => |date| date.weekday().number_from_monday() as i32,
        other => return exec_err!("a time has no {other}"),
    };
    each_day(call, &|day| calendar::civil(day).map(|date| i64::from(of_date(date))))
}

/// Rounds down if `up` is 0, and up if it is 1. As in Flink, units above a day see only the date.
fn round(call: &Call, up: i64) -> Result<ArrayRef> {
    let to = |value: i64, unit: i64| value.checked_add(up * (unit - 1)).map(|at| at - at.rem_euclid(unit));
    let fixed = |unit: i64| match call.gives {
        DataType::Time64(_) => each(call, |time| Some(to(time, unit)? % DAY)),
        _ => each(call, |time| to(time, unit)),
    };
    // The length of the unit, and where one of them begins, in months.
    let (months, first) = match call.constant(1)? {
        "MICROSECOND" | "NANOSECOND" => return fixed(1),
        "MILLISECOND" => return fixed(1_000),
        "SECOND" => return fixed(SECOND),
        "MINUTE" => return fixed(MINUTE),
        "HOUR" => return fixed(HOUR),
        "DAY" => return fixed(DAY),
        // Weeks begin on Sunday, and 1970 began on a Thursday.
        "WEEK" => return each_day(call, &|day| Some(to(day - 3 * DAY, 7 * DAY)? + 3 * DAY)),
        "MONTH" => (1, 0),
        "QUARTER" => (3, 0),
        "YEAR" => (12, 0),
        "DECADE" => (120, 0),
        "CENTURY" => (1_200, 12),
        "MILLENNIUM" => (12_000, 12),
        other => return exec_err!("a time cannot be rounded to {other}"),
    };
    each_day(call, &|day| {
        let is_begun = calendar::civil(day)?.day() > 1;
        let month = to(calendar::month_index(day)? + up * i64::from(is_begun) - first, months)? + first;
        midnight(month.div_euclid(12), month.rem_euclid(12) + 1, 1)
    })
}
