//! Flink's functions of dates and times. `function` looks them up. A `TIMESTAMP_LTZ` is read in the time zone
//! of the session.

use super::cast::{self, instant, wall};
use super::function::Becomes::{Nullable, Rule};
use super::function::Takes::{Any, Integer, Literal, Number, Temporal, Text};
use super::function::{Call, Form, expand};
use super::write::{self, fill, long, refuse, string};
use super::{Scalar, arithmetic, interval, literal};
use crate::problem::{Position, Result, SqlProblem};
use crate::sql_type::SqlType;

const TIMESTAMP: SqlType = SqlType::Timestamp(3);
const DEFAULT_PATTERN: &str = "yyyy-MM-dd HH:mm:ss";
const CLOCK_UNITS: &str = "HOUR MINUTE SECOND MILLISECOND MICROSECOND NANOSECOND";
const CALENDAR_UNITS: &str = "MILLENNIUM CENTURY DECADE YEAR QUARTER MONTH WEEK DAY";
const OTHER_FIELDS: &str = "DOY DOW ISODOW ISOYEAR EPOCH";

pub(super) const FORMS: &[Form] = &[
    Form("EXTRACT", &[Literal, Any], Rule(|call| extract(&word(&call, 0), &call.arguments[1], call.zone))),
    Form(
        "YEAR QUARTER MONTH WEEK DAYOFYEAR DAYOFMONTH DAYOFWEEK HOUR MINUTE SECOND",
        &[Any],
        Rule(|call| extract(call.name, &call.arguments[0], call.zone)),
    ),
    Form("FLOOR CEIL CEILING", &[Temporal, Literal], Rule(round)),
    Form("TIMESTAMPADD", &[Literal, Integer, Temporal], Rule(add)),
    Form("TIMESTAMPDIFF", &[Literal, Temporal, Temporal], Rule(difference)),
    Form(
        "DATE_FORMAT",
        &[Temporal, Text],
        Rule(|call| format(&call.arguments[0], &call.arguments[1], call.zone, Letters::Formatter)),
    ),
    Form(
        "DATE_FORMAT",
        &[Text, Text],
        Rule(|call| {
            let time = parse_leniently(&call.arguments[0], &string(DEFAULT_PATTERN))?;
            format(&time, &call.arguments[1], call.zone, Letters::Simple)
        }),
    ),
    Form("FROM_UNIXTIME", &[Number], Rule(from_unix_time)),
    Form("FROM_UNIXTIME", &[Number, Text], Rule(from_unix_time)),
    Form("UNIX_TIMESTAMP", &[Text], Rule(unix_timestamp)),
    Form("UNIX_TIMESTAMP", &[Text, Text], Rule(unix_timestamp)),
    Form("TO_DATE", &[Text], Nullable("sql_try_cast({0}, 'DATE')", SqlType::Date)),
    Form(
        "TO_DATE",
        &[Text, Text],
        Rule(|call| {
            cast::cast(parse_leniently(&call.arguments[0], &call.arguments[1])?, &SqlType::Date, call.zone)
        }),
    ),
    Form(
        "TO_TIMESTAMP",
        &[Text],
        Rule(|call| cast::try_cast(call.arguments[0].clone(), &TIMESTAMP, call.zone)),
    ),
    Form(
        "TO_TIMESTAMP",
        &[Text, Text],
        Rule(|call| {
            cast::cast(parse(&call.arguments[0], &call.arguments[1], &string(""))?, &TIMESTAMP, call.zone)
        }),
    ),
    Form("TO_TIMESTAMP_LTZ", &[Number], Rule(|call| from_epoch(&call.arguments[0], &long(3)))),
    Form(
        "TO_TIMESTAMP_LTZ",
        &[Number, Integer],
        Rule(|call| from_epoch(&call.arguments[0], &call.arguments[1])),
    ),
    Form("TO_TIMESTAMP_LTZ", &[Text], Rule(parse_instant)),
    Form("TO_TIMESTAMP_LTZ", &[Text, Text], Rule(parse_instant)),
    Form("TO_TIMESTAMP_LTZ", &[Text, Text, Text], Rule(parse_instant)),
    Form("CONVERT_TZ", &[Text, Text, Text], Rule(convert_zone)),
];

/// Which of Java's two classes Flink gives a pattern to. A few letters differ.
#[derive(Clone, Copy, PartialEq)]
enum Letters {
    /// `DateTimeFormatter`.
    Formatter,
    /// `SimpleDateFormat`.
    Simple,
}

fn word(call: &Call<'_>, index: usize) -> String {
    call.arguments[index].as_string().unwrap_or_default().to_uppercase()
}

/// Finds a unit, which may be written in the plural, among those that a type has.
fn unit_of(name: &str, of: &SqlType, more: &'static str) -> Result<&'static str> {
    let calendar = if matches!(of, SqlType::Time(_)) { ["", ""] } else { [CALENDAR_UNITS, more] };
    let units = || calendar.into_iter().chain([CLOCK_UNITS]).flat_map(str::split_whitespace);
    let problem =
        || SqlProblem::new(Position::default(), format!("{of} has no unit {name}")).near(name, units());
    units().find(|unit| *unit == name.trim_end_matches('S')).ok_or_else(problem)
}

fn extract(field: &str, value: &Scalar, zone: &str) -> Result<Scalar> {
    let field = match field {
        "DAYOFMONTH" => "DAY",
        "DAYOFYEAR" => "DOY",
        "DAYOFWEEK" => "DOW",
        other => other,
    };
    let of = &value.sql_type;
    let template = match (of, field) {
        (SqlType::Null, _) => return Ok(cast::null(&SqlType::BigInt)),
        (SqlType::IntervalYearMonth, "MILLENNIUM") => "({} / 12000)",
        (SqlType::IntervalYearMonth, "CENTURY") => "({} / 1200)",
        (SqlType::IntervalYearMonth, "DECADE") => "({} / 120)",
        (SqlType::IntervalYearMonth, "YEAR") => "({} / 12)",
        (SqlType::IntervalYearMonth, "QUARTER") => "(({} % 12 - 1) / 3 + 1)",
        (SqlType::IntervalYearMonth, "MONTH") => "({} % 12)",
        (SqlType::IntervalDayTime, "DAY") => "({} / 86400000000)",
        (SqlType::IntervalDayTime, "HOUR") => "({} / 3600000000 % 24)",
        (SqlType::IntervalDayTime, "MINUTE") => "({} / 60000000 % 60)",
        (SqlType::IntervalDayTime, "SECOND") => "({} / 1000000 % 60)",
        (SqlType::IntervalDayTime, "MILLISECOND") => "({} / 1000 % 1000)",
        (SqlType::IntervalDayTime, "MICROSECOND") => "({} % 1000000)",
        (SqlType::IntervalDayTime, "NANOSECOND") => "({} % 1000000 * 1000)",
        (SqlType::IntervalDayTime, "EPOCH") => "({} / 1000000)",
        _ if of.is_interval() => return refuse(format!("{of} has no unit {field}")),
        _ if of.is_temporal() => {
            // As in Flink, even `EPOCH` counts the wall time. `UNIX_TIMESTAMP()` asks for that of UTC.
            let (field, zone) = if field == "UTC EPOCH" { ("EPOCH", "UTC") } else { (field, zone) };
            let (time, field) = (wall(value.clone(), zone), string(unit_of(field, of, OTHER_FIELDS)?));
            return Ok(write::call("sql_extract", &[&time, &field], SqlType::BigInt));
        }
        _ => return refuse(format!("{field} can be taken from a date or a time, not from {of}")),
    };
    Ok(fill(template, &[value], SqlType::BigInt))
}

fn round(call: Call<'_>) -> Result<Scalar> {
    let of = &call.arguments[0].sql_type;
    let name = unit_of(&word(&call, 1), of, "")?;
    let function = if call.name == "FLOOR" { "sql_floor" } else { "sql_ceil" };
    let time = wall(call.arguments[0].clone(), call.zone);
    let rounded = if *of == SqlType::Date { SqlType::Timestamp(0) } else { time.sql_type.clone() };
    let rounded = write::call(function, &[&time, &string(name)], rounded);
    if time.pieces == call.arguments[0].pieces {
        return cast::cast(rounded, of, call.zone);
    }
    if CALENDAR_UNITS.split_whitespace().any(|of| of == name) {
        return Ok(instant(rounded, call.zone));
    }
    // The end of summer time repeats an hour. Keeping the offset tells the two apart.
    Ok(fill("sql_shift({}, sql_micros_between({}, {}))", &[&rounded, &time, &call.arguments[0]], of.clone()))
}

/// A date becomes a timestamp if the unit is shorter than a day.
fn add(call: Call<'_>) -> Result<Scalar> {
    let (kind, length) = literal::unit(&word(&call, 0))?;
    let time = call.arguments[2].clone();
    let digits = match (&kind, length) {
        (SqlType::IntervalDayTime, 1) => Some(6),
        (SqlType::IntervalDayTime, 1_000) => Some(3),
        (SqlType::IntervalDayTime, ..86_400_000_000) => Some(0),
        _ => None,
    };
    let to = match (&time.sql_type, digits) {
        (SqlType::Date, Some(_)) => SqlType::Timestamp(6),
        (SqlType::Timestamp(had), Some(digits)) => SqlType::Timestamp(digits.max(*had)),
        (SqlType::TimestampLtz(had), Some(digits)) => SqlType::TimestampLtz(digits.max(*had)),
        (other, _) => other.clone(),
    };
    let by = arithmetic::scale(long(length).retyped(kind), '*', call.arguments[1].clone())?;
    arithmetic::shift(cast::cast(time, &to, call.zone)?, by)
}

fn difference(mut call: Call<'_>) -> Result<Scalar> {
    let (kind, length) = literal::unit(&word(&call, 0))?;
    let between = interval::between(call.arguments.split_off(1), kind.clone(), call.zone)?;
    let count = fill(&format!("({{}} / {length})"), &[&between], SqlType::BigInt);
    // An `INT` holds only 25 days of milliseconds, and 36 minutes of microseconds.
    if kind == SqlType::IntervalDayTime && length < 1_000_000 {
        return Ok(count);
    }
    cast::cast(count, &SqlType::Int, call.zone)
}

fn format(time: &Scalar, pattern: &Scalar, zone: &str, letters: Letters) -> Result<Scalar> {
    let is_plain = !has_letter(pattern, &['G', 'W', 'F', 'X', 'x', 'Z', 'z'])
        && (letters == Letters::Formatter || !has_letter(pattern, &['u']));
    let Some(written) = pattern.as_string().filter(|_| is_plain) else {
        return format_in_zone(time, pattern, zone, letters);
    };
    let pattern = &string(&weir_expr::without_brackets(&written));
    let function = if has_letter(pattern, &['Y', 'w', 'Q', 'e']) { "sql_date_format" } else { "date_format" };
    write::probe(&fill(&format!("{function}(from_epoch_millis(0), {{}})"), &[pattern], SqlType::String))?;
    let time = cast::cast(time.clone(), &SqlType::Timestamp(6), zone)?;
    Ok(write::call(function, &[&time, pattern], SqlType::String))
}

/// The same for any pattern. A time without a zone is written as one in UTC.
fn format_in_zone(time: &Scalar, pattern: &Scalar, zone: &str, letters: Letters) -> Result<Scalar> {
    let (time, zone) = match time.sql_type {
        SqlType::TimestampLtz(_) => (time.clone(), string(zone)),
        _ => (cast::cast(time.clone(), &SqlType::Timestamp(6), zone)?, string("UTC")),
    };
    let letters = string(if letters == Letters::Simple { "SIMPLE" } else { "" });
    let format =
        |time: &Scalar| write::call("sql_format_time", &[time, pattern, &zone, &letters], SqlType::String);
    write::probe_if_constant(&format(&write::constant("from_epoch_millis(0)", TIMESTAMP)))?;
    Ok(format(&time))
}

/// Whether a pattern has one of these letters outside of quotes.
fn has_letter(pattern: &Scalar, letters: &[char]) -> bool {
    pattern.as_string().unwrap_or_default().split('\'').step_by(2).any(|part| part.contains(letters))
}

/// Reads the beginning of a text by a pattern, as a time in UTC; null if it does not match.
fn parse_leniently(text: &Scalar, pattern: &Scalar) -> Result<Scalar> {
    let parse = |text: &Scalar| write::call("sql_parse_leniently", &[text, pattern], SqlType::Timestamp(6));
    write::probe_if_constant(&parse(&string("")))?;
    Ok(parse(text).or_null())
}

/// Reads a text by a pattern; null if it does not match. With an empty `zone` the result is the time as
/// written, else the instant that it is in that zone, or at the offset that the text has.
fn parse(text: &Scalar, pattern: &Scalar, zone: &Scalar) -> Result<Scalar> {
    let parse = |text: &Scalar| write::call("sql_parse_time", &[text, pattern, zone], SqlType::Timestamp(6));
    write::probe_if_constant(&parse(&string("")))?;
    Ok(parse(text).or_null())
}

/// As in Flink, a text for which no zone is named is in UTC, whatever the zone of the session is.
fn parse_instant(call: Call<'_>) -> Result<Scalar> {
    let (pattern, zone) = (pattern(&call), call.arguments.get(2).cloned().unwrap_or(string("UTC")));
    // A pattern that is computed cannot decide the type.
    let written = pattern.as_string().unwrap_or_default();
    let runs = written.split('\'').step_by(2).flat_map(|part| part.split(|letter| letter != 'S'));
    let digits = runs.map(str::len).max().unwrap_or(0).clamp(3, 9);
    let time = instant(parse(&call.arguments[0], &pattern, &zone)?, "UTC");
    cast::cast(time, &SqlType::TimestampLtz(digits as u8), call.zone)
}

/// A zone that is written out is checked here.
fn convert_zone(call: Call<'_>) -> Result<Scalar> {
    for zone in call.arguments[1..].iter().filter(|zone| zone.as_string().is_some()) {
        write::probe(&fill("sql_convert_zone('1970-01-01 00:00:00', {}, 'UTC')", &[zone], TIMESTAMP))?;
    }
    let template = "date_format(sql_convert_zone({*}), 'yyyy-MM-dd HH:mm:ss')";
    Ok(expand(template, &call.arguments, SqlType::String).or_null())
}

fn pattern(call: &Call<'_>) -> Scalar {
    call.arguments.get(1).cloned().unwrap_or(string(DEFAULT_PATTERN))
}

/// The instant of a number of seconds (0 digits), milliseconds (3) and so on since 1970.
fn from_epoch(count: &Scalar, digits: &Scalar) -> Result<Scalar> {
    let count = match count.sql_type {
        SqlType::Float | SqlType::Double => cast::cast(count.clone(), &SqlType::Decimal(38, 9), "UTC")?,
        // As in Flink, its fraction is cut off.
        SqlType::Decimal(..) => write::call(
            "sql_round",
            &[count, &long(0), &string("TRUNCATE"), &write::type_name(&SqlType::Decimal(38, 0))],
            SqlType::Decimal(38, 0),
        ),
        _ => count.bare(),
    };
    let time =
        |kept: u8| write::call("sql_from_epoch", &[&count, digits], SqlType::TimestampLtz(kept)).or_null();
    match digits.as_integer() {
        Some(digits @ 0..=9) => Ok(time(digits.max(3) as u8)),
        Some(_) => {
            refuse("the precision of TO_TIMESTAMP_LTZ is from 0 to 9: 0 for seconds, 3 for milliseconds")
        }
        None => cast::cast(time(6), &SqlType::TimestampLtz(3), "UTC"),
    }
}

fn from_unix_time(call: Call<'_>) -> Result<Scalar> {
    let seconds = cast::cast(call.arguments[0].clone(), &SqlType::BigInt, call.zone)?;
    format(&from_epoch(&seconds, &long(0))?, &pattern(&call), call.zone, Letters::Simple)
}

fn unix_timestamp(call: Call<'_>) -> Result<Scalar> {
    let (text, pattern) = (&call.arguments[0], pattern(&call));
    parse(text, &pattern, &string(call.zone))?;
    Ok(write::call("sql_unix_timestamp", &[text, &pattern, &string(call.zone)], SqlType::BigInt))
}
