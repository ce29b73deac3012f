//! Decides whether a file of a partitioned table may have a row that a query needs (pure). It must not know
//! a table format: a connector says what a file's partition tells of each column.
//!
//! The query still applies its filter, so whatever is not understood here counts as a possible match. A
//! reader skips a file when its turn comes, and its position counts that file like any other. Positions thus
//! mean the same under any conditions, and a restored job may have others.

use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Int8Type, Int16Type, Int32Type, Int64Type, TimestampMicrosecondType,
};
use arrow_cast::parse::Parser;
use arrow_schema::{DataType, Schema, TimeUnit};
use weir_connector_spec::{Setting, Takes, setting};
use weir_core::time_text::read_timestamp_in;
use weir_core::time_zone::{TimeZone, ZoneClock};
use weir_core::{Settings, Value};

/// A source that declares this setting learns the conditions of a query, in order to skip whole files.
pub const NEEDED_PARTITIONS: Setting = setting(
    "needed_partitions",
    Takes::Structure,
    "Set by SQL: a partition is skipped if none of its rows can meet all these conditions. Each is \
     `[AND, conditions...]`, `[OR, conditions...]` or `[test, column, texts...]`.",
);

/// A value that is not null, in the order in which SQL compares it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// **Units**: days or microseconds since 1970, the last digit of the declared scale, or 1 for true.
    Number(i128),
    /// A string.
    Text(String),
}

/// The values that a column can have in one file.
#[derive(Clone, Debug)]
pub enum Extent {
    /// Only null.
    Null,
    /// Those from the first to the second, including both.
    Range(Point, Point),
    /// The strings that begin with this one.
    Prefix(String),
}

impl Extent {
    /// Only this value.
    pub fn single(value: Point) -> Extent {
        Extent::Range(value.clone(), value)
    }

    /// Only the first value of an array of the declared type; `None` for a type that is not compared.
    pub fn of_first(values: &dyn Array) -> Option<Extent> {
        let number: i128 = match values.data_type() {
            _ if values.is_null(0) => return Some(Extent::Null),
            DataType::Utf8 => {
                return Some(Extent::single(Point::Text(values.as_string::<i32>().value(0).to_owned())));
            }
            DataType::Boolean => values.as_boolean().value(0).into(),
            DataType::Int8 => values.as_primitive::<Int8Type>().value(0).into(),
            DataType::Int16 => values.as_primitive::<Int16Type>().value(0).into(),
            DataType::Int32 => values.as_primitive::<Int32Type>().value(0).into(),
            DataType::Int64 => values.as_primitive::<Int64Type>().value(0).into(),
            DataType::Decimal128(..) => values.as_primitive::<Decimal128Type>().value(0),
            DataType::Date32 => values.as_primitive::<Date32Type>().value(0).into(),
            DataType::Timestamp(TimeUnit::Microsecond, _) => {
                values.as_primitive::<TimestampMicrosecondType>().value(0).into()
            }
            _ => return None,
        };
        Some(Extent::single(Point::Number(number)))
    }
}

/// What a condition asks of one column.
#[derive(Clone, Debug)]
pub enum Test {
    /// `IS NULL`.
    Null,
    /// `IS NOT NULL`.
    NotNull,
    /// `=` or `IN`.
    OneOf(Vec<Point>),
    /// `<>`.
    Other(Point),
    /// `<`.
    Less(Point),
    /// `<=`.
    AtMost(Point),
    /// `>`.
    Greater(Point),
    /// `>=`.
    AtLeast(Point),
}

impl Test {
    /// Whether one of these values may pass it.
    pub fn may_hold(&self, extent: &Extent) -> bool {
        match extent {
            Extent::Null => matches!(self, Test::Null),
            Extent::Range(low, high) => match self {
                Test::Null => false,
                Test::NotNull => true,
                Test::OneOf(values) => values.iter().any(|value| low <= value && value <= high),
                Test::Other(value) => low != value || high != value,
                Test::Less(value) => low < value,
                Test::AtMost(value) => low <= value,
                Test::Greater(value) => high > value,
                Test::AtLeast(value) => high >= value,
            },
            Extent::Prefix(prefix) => {
                let low = Point::Text(prefix.clone());
                let is_within =
                    |value: &Point| matches!(value, Point::Text(text) if text.starts_with(prefix));
                match self {
                    Test::Null => false,
                    Test::NotNull | Test::Other(_) => true,
                    Test::OneOf(values) => values.iter().any(is_within),
                    Test::Less(value) => low < *value,
                    Test::AtMost(value) => low <= *value,
                    Test::Greater(value) | Test::AtLeast(value) => low > *value || is_within(value),
                }
            }
        }
    }

    fn read(sign: &str, values: Vec<Point>) -> Option<Test> {
        Some(match (sign, values.as_slice()) {
            ("IS NULL", []) => Test::Null,
            ("IS NOT NULL", []) => Test::NotNull,
            ("=", [_, ..]) => Test::OneOf(values),
            ("<>", [value]) => Test::Other(value.clone()),
            ("<", [value]) => Test::Less(value.clone()),
            ("<=", [value]) => Test::AtMost(value.clone()),
            (">", [value]) => Test::Greater(value.clone()),
            (">=", [value]) => Test::AtLeast(value.clone()),
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, Default)]
enum Condition {
    #[default]
    Unknown,
    All(Vec<Condition>),
    Any(Vec<Condition>),
    /// With the index of its column.
    Column(usize, Test),
}

impl Condition {
    fn read(item: &Value, schema: &Schema) -> Option<Condition> {
        let Value::List(items) = item else { return None };
        let (first, rest) = items.split_first()?;
        let (name, literals) = rest.split_first()?;
        let sign = match first.as_text()? {
            "AND" => return Some(Condition::All(Condition::read_each(rest, schema))),
            "OR" => return Some(Condition::Any(Condition::read_each(rest, schema))),
            sign => sign,
        };
        let (index, field) = schema.column_with_name(name.as_text()?)?;
        let values = literals.iter().map(|literal| point(literal.as_text()?, field.data_type()));
        Some(Condition::Column(index, Test::read(sign, values.collect::<Option<_>>()?)?))
    }

    fn read_each(items: &[Value], schema: &Schema) -> Vec<Condition> {
        items.iter().map(|item| Condition::read(item, schema).unwrap_or_default()).collect()
    }

    fn may_hold(&self, may_pass: &dyn Fn(usize, &Test) -> bool) -> bool {
        match self {
            Condition::Unknown => true,
            Condition::All(parts) => parts.iter().all(|part| part.may_hold(may_pass)),
            Condition::Any(parts) => parts.iter().any(|part| part.may_hold(may_pass)),
            Condition::Column(index, test) => may_pass(*index, test),
        }
    }
}

/// The conditions of [`NEEDED_PARTITIONS`]. By default all partitions are needed.
#[derive(Clone, Debug, Default)]
pub struct NeededPartitions(Condition);

impl NeededPartitions {
    /// Reads the setting of a source that declares these columns.
    pub fn read(settings: &Settings<'_>, schema: Option<&Schema>) -> NeededPartitions {
        match (settings.get(NEEDED_PARTITIONS.name), schema) {
            (Some(Value::List(items)), Some(schema)) => {
                NeededPartitions(Condition::All(Condition::read_each(items, schema)))
            }
            _ => NeededPartitions::default(),
        }
    }

    /// Whether a file surely has no needed row. `may_pass` says whether one of its rows may pass a test of
    /// the declared column with this index.
    pub fn rules_out(&self, may_pass: impl Fn(usize, &Test) -> bool) -> bool {
        !self.0.may_hold(&may_pass)
    }
}

/// A literal as a value of a column; `None` unless it is exactly one.
fn point(text: &str, of: &DataType) -> Option<Point> {
    const DATE_LENGTH: usize = "2026-03-14".len();
    let number = match of {
        DataType::Utf8 => return Some(Point::Text(text.to_owned())),
        DataType::Boolean => text.parse::<bool>().ok()?.into(),
        DataType::Decimal128(_, scale) => unscaled(text, usize::try_from(*scale).ok()?)?,
        DataType::Date32 if text.len() == DATE_LENGTH => Date32Type::parse(text)?.into(),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            read_timestamp_in(text, &mut ZoneClock::new(TimeZone::UTC))?.into()
        }
        _ if of.is_signed_integer() => unscaled(text, 0)?,
        _ => return None,
    };
    Some(Point::Number(number))
}

/// A decimal number in units of its digit at `scale`; `None` if that would round it.
fn unscaled(text: &str, scale: usize) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > scale {
        return None;
    }
    format!("{whole}{fraction:0<scale$}").parse().ok()
}

#[cfg(test)]
mod tests;
