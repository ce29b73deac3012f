//! Which type may become which, and the text that does it. Everything in `scalar` calls it, and the planner
//! for `INSERT`, `UNION` and `VALUES`.
//!
//! **Source**: the table of casts in Flink's "Data Types", and Calcite's least restrictive type.

use super::write::{self, call, constant, fill, long, refuse, string, type_name};
use super::{Scalar, compare, literal, parts, special};
use crate::problem::Result;
use crate::sql_type::SqlType;

/// Digits of the second that a column holds.
pub(super) const COLUMN_DIGITS: u8 = 6;

/// The null of a type.
pub fn null(sql_type: &SqlType) -> Scalar {
    let text = match sql_type {
        SqlType::Null => "NULL".to_owned(),
        of if of.is_nested() || matches!(of, SqlType::Time(_)) => {
            format!("sql_cast(NULL, {})", type_name(sql_type).text())
        }
        _ => format!("CAST(NULL AS {})", sql_type.graph_name()),
    };
    constant(text, sql_type.clone()).or_null()
}

/// `CAST(value AS to)`. A `TIMESTAMP_LTZ` is read in `zone`.
pub fn cast(value: Scalar, to: &SqlType, zone: &str) -> Result<Scalar> {
    convert(value, to, zone, "sql_cast")
}

/// `TRY_CAST(value AS to)`.
pub(super) fn try_cast(value: Scalar, to: &SqlType, zone: &str) -> Result<Scalar> {
    Ok(convert(value, to, zone, "sql_try_cast")?.or_null())
}

/// Gives a value the type of the column that it is inserted into, if Flink does so without a `CAST`.
pub fn assign(value: Scalar, to: &SqlType, zone: &str) -> Result<Scalar> {
    if !is_implicit(&value.sql_type, to) {
        let cure = if is_explicit(&value.sql_type, to) {
            format!("; write CAST(... AS {to})")
        } else {
            String::new()
        };
        return refuse(format!("a value of type {} does not fit the type {to}{cure}", value.sql_type));
    }
    cast(value, to, zone)
}

/// The type that values of two types have together, as in `CASE` and `UNION`.
pub fn common_type(left: &SqlType, right: &SqlType) -> Option<SqlType> {
    use SqlType::{Array, Date, Decimal, Double, Map, Multiset, Null, Row, Time, Timestamp, TimestampLtz};
    let digits = left.second_digits().max(right.second_digits()).unwrap_or(0);
    Some(match (left, right) {
        _ if left == right => left.clone(),
        (Null, other) | (other, Null) => other.clone(),
        (Decimal(..), other) | (other, Decimal(..)) if other.is_approximate() => Double,
        (Decimal(..), _) | (_, Decimal(..)) => {
            let ((p1, s1), (p2, s2)) = (left.exact_digits()?, right.exact_digits()?);
            let whole = (p1 - s1).max(p2 - s2);
            let scale = s1.max(s2).min(38 - whole);
            Decimal(whole + scale, scale)
        }
        _ if left.is_numeric() && right.is_numeric() => {
            if width(left) < width(right) {
                right.clone()
            } else {
                left.clone()
            }
        }
        (Time(_), Time(_)) => Time(digits),
        (Timestamp(_) | Date, Timestamp(_) | Date) => Timestamp(digits),
        (TimestampLtz(_) | Timestamp(_) | Date, TimestampLtz(_) | Timestamp(_) | Date) => {
            TimestampLtz(digits)
        }
        (Array(left), Array(right)) => Array(Box::new(common_type(left, right)?)),
        (Multiset(left), Multiset(right)) => Multiset(Box::new(common_type(left, right)?)),
        (Map(key, value), Map(other_key, other_value)) => {
            SqlType::map(&common_type(key, other_key)?, &common_type(value, other_value)?)
        }
        (Row(left), Row(right)) if left.len() == right.len() => {
            let field = |(a, b): (&(String, SqlType), &(String, SqlType))| {
                Some((a.0.clone(), common_type(&a.1, &b.1)?))
            };
            Row(left.iter().zip(right).map(field).collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

/// Casts values to their common type. `what` names them in a refusal.
pub(super) fn unite(values: Vec<Scalar>, what: &str, zone: &str) -> Result<(Vec<Scalar>, SqlType)> {
    let mut common = SqlType::Null;
    for value in &values {
        let Some(wider) = common_type(&common, &value.sql_type) else {
            return refuse(format!(
                "{what} must have one type, not {common} and {}; write a CAST",
                value.sql_type
            ));
        };
        common = wider;
    }
    let values = values.into_iter().map(|value| cast(value, &common, zone)).collect::<Result<_>>()?;
    Ok((values, common))
}

/// The order in which numbers become each other without a cast.
fn width(sql_type: &SqlType) -> u8 {
    match sql_type {
        SqlType::Double => 41,
        SqlType::Float => 40,
        SqlType::Decimal(..) => 39,
        other => other.exact_digits().map_or(0, |(precision, _)| precision),
    }
}

/// Whether `rule` holds between all parts of two arrays, maps or rows.
fn parts_follow(from: &SqlType, to: &SqlType, rule: &dyn Fn(&SqlType, &SqlType) -> bool) -> bool {
    let is_same_kind = from.is_nested() && std::mem::discriminant(from) == std::mem::discriminant(to);
    let (from, to) = (from.parts(), to.parts());
    is_same_kind && from.len() == to.len() && from.into_iter().zip(to).all(|(from, to)| rule(from, to))
}

/// Whether Flink converts a value without a `CAST`.
pub(super) fn is_implicit(from: &SqlType, to: &SqlType) -> bool {
    use SqlType::{Date, Decimal, Null, Time, Timestamp};
    match (from, to) {
        (Null, _) | (Time(_) | Timestamp(_), Time(_)) | (Timestamp(_), Date) => true,
        (SqlType::Row(fields), SqlType::Structured(_, others))
        | (SqlType::Structured(_, fields), SqlType::Row(others)) => {
            is_implicit(&SqlType::Row(fields.clone()), &SqlType::Row(others.clone()))
        }
        (_, Decimal(..)) => from.is_numeric(),
        _ if from.is_numeric() && to.is_numeric() => width(from) <= width(to),
        _ => from == to || (from.is_timestamp() && to.is_timestamp()) || parts_follow(from, to, &is_implicit),
    }
}

fn is_explicit(from: &SqlType, to: &SqlType) -> bool {
    use SqlType::{Boolean, Date, Null, String, Time};
    match (from, to) {
        (Null, _) | (_, String) => true,
        (String, _) => !to.is_nested() && !to.is_interval(),
        (Boolean, _) if to.is_numeric() => true,
        (_, Boolean) if from.is_numeric() => true,
        (Date, Time(_)) | (Time(_), Date) => false,
        _ if from.is_interval() && to.is_integer() => true,
        _ => {
            let are_alike =
                (from.is_numeric() && to.is_numeric()) || (from.is_temporal() && to.is_temporal());
            from == to || are_alike || parts_follow(from, to, &is_explicit)
        }
    }
}

pub(super) fn is_utc(zone: &str) -> bool {
    matches!(zone, "UTC" | "GMT" | "Etc/UTC" | "Z" | "+00:00" | "GMT+00:00")
}

/// What a clock of the zone shows at a `TIMESTAMP_LTZ`. Other values stay as they are.
pub(super) fn wall(value: Scalar, zone: &str) -> Scalar {
    match value.sql_type {
        SqlType::TimestampLtz(digits) if is_utc(zone) => value.retyped(SqlType::Timestamp(digits)),
        SqlType::TimestampLtz(digits) => {
            call("sql_to_wall", &[&value, &string(zone)], SqlType::Timestamp(digits))
        }
        _ => value,
    }
}

/// What a clock of the zone shows at a `TIMESTAMP` that holds an instant, like the bound of a session.
pub(crate) fn wall_time(value: Scalar, zone: &str) -> Scalar {
    wall(value.retyped(SqlType::TimestampLtz(COLUMN_DIGITS)), zone)
}

/// The `TIMESTAMP_LTZ` at which a clock of the zone shows a `TIMESTAMP`.
pub(super) fn instant(value: Scalar, zone: &str) -> Scalar {
    let sql_type = SqlType::TimestampLtz(value.sql_type.second_digits().unwrap_or(COLUMN_DIGITS));
    if is_utc(zone) {
        value.retyped(sql_type)
    } else {
        call("sql_from_wall", &[&value, &string(zone)], sql_type)
    }
}

fn convert(value: Scalar, to: &SqlType, zone: &str, function: &str) -> Result<Scalar> {
    let from = value.sql_type.clone();
    if from == *to {
        return Ok(value);
    }
    if let Some(special) = special::convert(&value, to, &|value, to| convert(value, to, zone, function)) {
        return special;
    }
    if !is_explicit(&from, to) {
        return refuse(format!("{from} cannot be cast to {to}{}", cure(&from, to)));
    }
    if value == null(&from) {
        return Ok(null(to));
    }
    if let Some(literal) =
        value.as_number().filter(|_| from.is_numeric()).and_then(|n| literal::exact_as(n, to))
    {
        return Ok(literal);
    }
    if from.is_nested() && to.is_nested() {
        return parts::cast(value, to, zone, function);
    }
    let by_kernel = |value: &Scalar| call(function, &[value, &type_name(to)], to.clone());
    Ok(match to {
        _ if from == SqlType::Null => null(to),
        SqlType::String if from.is_nested() => text(parts::with_one_precision(value, zone, None)),
        SqlType::String => text(wall(value, zone)),
        _ if to.is_temporal() => time(value, to, zone, function),
        SqlType::Boolean if from.is_numeric() && !from.is_integer() => {
            return compare::comparison(value, "<>", long(0), zone);
        }
        _ if from == SqlType::IntervalDayTime => {
            return cast(fill("({} / 1000)", &[&value], SqlType::BigInt), to, zone);
        }
        _ if from.arrow() == to.arrow() => value.retyped(to.clone()),
        _ if loses_nothing(&from, to) => native(&value, to),
        SqlType::Decimal(..) if from != SqlType::String => by_kernel(&value).or_null(),
        _ => by_kernel(&value),
    })
}

fn cure(from: &SqlType, to: &SqlType) -> &'static str {
    if from.is_numeric() && to.is_timestamp() {
        "; write TO_TIMESTAMP_LTZ(x, 0) for seconds, or TO_TIMESTAMP_LTZ(x, 3) for milliseconds"
    } else if from.is_timestamp() && to.is_numeric() {
        "; write UNIX_TIMESTAMP(CAST(x AS STRING)), or TIMESTAMPDIFF"
    } else {
        ""
    }
}

/// Whether Arrow's cast gives Flink's value and never fails.
fn loses_nothing(from: &SqlType, to: &SqlType) -> bool {
    match (from.exact_digits(), to.exact_digits()) {
        (Some((p1, s1)), Some((p2, s2))) => {
            s1 <= s2 && p1 - s1 <= p2 - s2 && (from.is_integer() || !to.is_integer())
        }
        _ => from.is_numeric() && *to == SqlType::Double,
    }
}

/// A cast by Arrow's rules.
pub(super) fn native(value: &Scalar, to: &SqlType) -> Scalar {
    fill(&format!("CAST({{}} AS {})", to.graph_name()), &[value], to.clone())
}

fn text(value: Scalar) -> Scalar {
    /// The digits of the second of the first time within a type.
    fn digits(of: &SqlType) -> Option<u8> {
        match of {
            SqlType::Date => None,
            _ => of.second_digits().or_else(|| of.parts().into_iter().find_map(digits)),
        }
    }
    match &value.sql_type {
        SqlType::IntervalDayTime => call("sql_day_time_text", &[&value], SqlType::String),
        SqlType::IntervalYearMonth => call("sql_year_month_text", &[&value], SqlType::String),
        of if of.exact_digits().is_some() || *of == SqlType::Date => native(&value.bare(), &SqlType::String),
        of => {
            let digits = long(digits(of).unwrap_or(0).into());
            call("sql_text", &[&with_text_keys(&value), &digits], SqlType::String)
        }
    }
}

/// Only a map whose keys are texts is known as a map to what writes it.
pub(super) fn with_text_keys(value: &Scalar) -> Scalar {
    let to = value.sql_type.with_text_keys();
    if to == value.sql_type { value.clone() } else { call("sql_cast", &[value, &type_name(&to)], to.clone()) }
}

/// A value from outside, whose timestamps may have more digits than their types, without those. Sinks write
/// the whole fraction of a `TIME`, so that hides nothing.
pub(crate) fn without_hidden_digits(value: Scalar) -> Scalar {
    let kept_digits =
        |of: &SqlType| of.second_digits().filter(|digits| *digits < COLUMN_DIGITS && of.is_timestamp());
    if value.sql_type.is_nested() {
        return parts::change(value, |part| Some((format!("sql_cut|{}", kept_digits(part)?), part.clone())));
    }
    match kept_digits(&value.sql_type) {
        Some(digits) => call("sql_cut", &[&value, &long(digits.into())], value.sql_type.clone()),
        None => value,
    }
}

fn time(value: Scalar, to: &SqlType, zone: &str, function: &str) -> Scalar {
    let stays_instant = matches!((&value.sql_type, to), (SqlType::TimestampLtz(_), SqlType::TimestampLtz(_)));
    let had = value.sql_type.second_digits().unwrap_or(COLUMN_DIGITS).min(COLUMN_DIGITS);
    let digits = to.second_digits().unwrap_or(COLUMN_DIGITS);
    let mut value = if stays_instant { value } else { wall(value, zone) };
    if value.sql_type.arrow() != to.arrow() {
        value = call(function, &[&value, &type_name(to)], to.clone());
    }
    if digits < had && *to != SqlType::Date {
        value = call("sql_cut", &[&value, &write::long(digits.into())], to.clone());
    }
    let value = value.retyped(to.clone());
    if matches!(to, SqlType::TimestampLtz(_)) && !stays_instant { instant(value, zone) } else { value }
}
