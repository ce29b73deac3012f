//! Flink's functions of dates and times. `function` looks them up. A `TIMESTAMP_LTZ` is read in the time zone
//! of the session.

use super::cast::{self, instant, wall};
use super::function::Becomes::{Nullable, Rule};
use super::function::Takes::{Any, Integer, Literal, Number, Temporal, Text};
use super::function::{Call, Form, expand};
use super::write::{self, fill, long, refuse, string};
use super::{Scalar, arithmetic, literal};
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
        &[Temporal, Literal],
        Rule(|call| format(&call.arguments[0], &call.arguments[1], call.zone)),
    ),
    Form(
        "DATE_FORMAT",
        &[Text, Literal],
        Rule(|call| {
            let time = parse_leniently(&call.arguments[0], &string(DEFAULT_PATTERN))?;
            format_as_date(&time, &call.arguments[1], call.zone)
        }),
    ),
    Form("FROM_UNIXTIME", &[Number], Rule(from_unix_time)),
    Form("FROM_UNIXTIME", &[Number, Literal], Rule(from_unix_time)),
    Form("UNIX_TIMESTAMP", &[Text], Rule(unix_timestamp)),
    Form("UNIX_TIMESTAMP", &[Text, Literal], Rule(unix_timestamp)),
    Form("TO_DATE", &[Text], Nullable("sql_try_cast({0}, 'DATE')", SqlType::Date)),
    Form(
        "TO_DATE",
        &[Text, Literal],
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
        &[Text, Literal],
        Rule(|call| cast::cast(parse(&call.arguments[0], &call.arguments[1], "")?, &TIMESTAMP, call.zone)),
    ),
    Form("TO_TIMESTAMP_LTZ", &[Number], Rule(|call| from_epoch(&call.arguments[0], 3))),
    Form(
        "TO_TIMESTAMP_LTZ",
        &[Number, Integer],
        Rule(|call| match call.arguments[1].as_integer() {
            Some(digits @ 0..=9) => from_epoch(&call.arguments[0], digits),
            _ => refuse(
                "the precision of TO_TIMESTAMP_LTZ must be written out: 0 for seconds, 3 for milliseconds",
            ),
        }),
    ),
    Form("TO_TIMESTAMP_LTZ", &[Text], Rule(parse_instant)),
    Form("TO_TIMESTAMP_LTZ", &[Text, Literal], Rule(parse_instant)),
    Form("TO_TIMESTAMP_LTZ", &[Text, Literal, Literal], Rule(parse_instant)),
    Form("CONVERT_TZ", &[Text, Text, Text], Rule(convert_zone)),
];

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
        (SqlType::IntervalYearMonth, "YEAR") => "({} / 12)",
        (SqlType::IntervalYearMonth, "MONTH") => "({} % 12)",
        (SqlType::IntervalDayTime, "DAY") => "({} / 86400000000)",
        (SqlType::IntervalDayTime, "HOUR") => "({} / 3600000000 % 24)",
        (SqlType::IntervalDayTime, "MINUTE") => "({} / 60000000 % 60)",
        (SqlType::IntervalDayTime, "SECOND") => "({} / 1000000 % 60)",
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
    let unit = string(unit_of(&word(&call, 1), of, "")?);
    let function = if call.name == "FLOOR" { "sql_floor" } else { "sql_ceil" };
    let time = wall(call.arguments[0].clone(), call.zone);
    let rounded = if *of == SqlType::Date { SqlType::Timestamp(0) } else { time.sql_type.clone() };
    let rounded = write::call(function, &[&time, &unit], rounded);
    if time.pieces == call.arguments[0].pieces {
        return cast::cast(rounded, of, call.zone);
    }
    // As in Flink, an instant keeps its offset, also if the clocks were changed on the way.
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
    let (times, of) = cast::unite(call.arguments.split_off(1), "the times of TIMESTAMPDIFF", call.zone)?;
    let function = match kind {
        SqlType::IntervalDayTime => "sql_micros_between",
        _ if matches!(of, SqlType::Time(_)) => return refuse("there are no months between times of day"),
        _ => "sql_months_between",
    };
    // As in Flink, shorter units count whole seconds.
    let scale = match (kind, length) {
        (SqlType::IntervalDayTime, ..1_000_000) => format!("1000000 * {}", 1_000_000 / length),
        _ => length.to_string(),
    };
    let count = expand(&format!("({function}({{*}}) / {scale})"), &times, SqlType::BigInt);
    cast::cast(count, &SqlType::Int, call.zone)
}

fn format(time: &Scalar, pattern: &Scalar, zone: &str) -> Result<Scalar> {
    // Brackets mark what may be missing when a text is read. All of it is written.
    let written = pattern.as_string().unwrap_or_default();
    let part =
        |(index, part): (usize, &str)| part.replace(if index % 2 == 0 { &['[', ']'][..] } else { &[] }, "");
    let pattern = &string(&written.split('\'').enumerate().map(part).collect::<Vec<_>>().join("'"));
    let function = if has_letter(pattern, &['Y', 'w', 'Q', 'e']) { "sql_date_format" } else { "date_format" };
    write::probe(&fill(&format!("{function}(from_epoch_millis(0), {{}})"), &[pattern], SqlType::String))?;
    let time = cast::cast(time.clone(), &SqlType::Timestamp(6), zone)?;
    Ok(write::call(function, &[&time, pattern], SqlType::String))
}

/// The same for the functions that Flink gives to Java's older `SimpleDateFormat`.
fn format_as_date(time: &Scalar, pattern: &Scalar, zone: &str) -> Result<Scalar> {
    if has_letter(pattern, &['u']) {
        return refuse("in this pattern 'u' is the number of the weekday: write EXTRACT(ISODOW FROM time)");
    }
    format(time, pattern, zone)
}

/// Whether a pattern has one of these letters outside of quotes.
fn has_letter(pattern: &Scalar, letters: &[char]) -> bool {
    pattern.as_string().unwrap_or_default().split('\'').step_by(2).any(|part| part.contains(letters))
}

/// Reads the beginning of a text by a pattern, as a time in UTC; null if it does not match.
fn parse_leniently(text: &Scalar, pattern: &Scalar) -> Result<Scalar> {
    let parse = |text: &Scalar| write::call("sql_parse_leniently", &[text, pattern], SqlType::Timestamp(6));
    write::probe(&parse(&string("")))?;
    Ok(parse(text).or_null())
}

/// Reads a text by a pattern; null if it does not match. With an empty `zone` the result is the time as
/// written, else the instant that it is in that zone, or at the offset that the text has.
fn parse(text: &Scalar, pattern: &Scalar, zone: &str) -> Result<Scalar> {
    let parse =
        |text: &Scalar| write::call("sql_parse_time", &[text, pattern, &string(zone)], SqlType::Timestamp(6));
    write::probe(&parse(&string("")))?;
    Ok(parse(text).or_null())
}

/// As in Flink, a text for which no zone is named is in UTC, whatever the zone of the session is.
fn parse_instant(call: Call<'_>) -> Result<Scalar> {
    let zone = call.arguments.get(2).and_then(Scalar::as_string).unwrap_or("UTC".to_owned());
    let time = instant(parse(&call.arguments[0], &pattern(&call), &zone)?, "UTC");
    cast::cast(time, &SqlType::TimestampLtz(3), call.zone)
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
fn from_epoch(count: &Scalar, digits: i64) -> Result<Scalar> {
    let sql_type = SqlType::TimestampLtz(digits.max(3) as u8);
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
    Ok(write::call("sql_from_epoch", &[&count, &long(digits)], sql_type).or_null())
}

fn from_unix_time(call: Call<'_>) -> Result<Scalar> {
    let seconds = cast::cast(call.arguments[0].clone(), &SqlType::BigInt, call.zone)?;
    format_as_date(&from_epoch(&seconds, 0)?, &pattern(&call), call.zone)
}

fn unix_timestamp(call: Call<'_>) -> Result<Scalar> {
    let (text, pattern) = (&call.arguments[0], pattern(&call));
    parse(text, &pattern, call.zone)?;
    Ok(write::call("sql_unix_timestamp", &[text, &pattern, &string(call.zone)], SqlType::BigInt))
}
