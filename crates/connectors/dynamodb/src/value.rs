//! Prints values as DynamoDB's attributes, with the types and spellings of Flink's connector (pure).
//!
//! **Units**: sizes are the bytes that DynamoDB counts toward the limit of an item.

use std::fmt::Write;

use arrow_array::cast::AsArray;
use arrow_array::temporal_conversions::{time64us_to_time, timestamp_us_to_datetime};
use arrow_array::types::{Time64MicrosecondType, TimestampMicrosecondType};
use arrow_array::{Array, BinaryArray, BooleanArray, StringArray};
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_schema::DataType;
use arrow_schema::TimeUnit::Microsecond;
use base64::Engine;
use weir_connector_api::{OperatorError, Result};
use weir_core::data_type;

use crate::sink::SinkSettings;
use crate::table::REFUSED;

/// A null as an attribute.
pub const NULL: &str = r#"{"NULL":true}"#;
const DEPTH_MAX: usize = 32;
/// The size of an empty list or map. Each element adds a byte to its own.
const DOCUMENT_BYTES: usize = 3;
const STRICT: FormatOptions<'static> = FormatOptions::new().with_display_error(false);

/// What is wrong with a value; it follows the name of its column.
pub type Unfit = &'static str;

/// DynamoDB's type for values that can be keys.
pub fn scalar_type(of: &DataType) -> Option<&'static str> {
    match of {
        DataType::Binary => Some("B"),
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Some("S"),
        _ if of.is_temporal() => Some("S"),
        _ => of.is_numeric().then_some("N"),
    }
}

/// Prints the values of an array.
pub struct Column<'a> {
    array: &'a dyn Array,
    shape: Shape<'a>,
}

enum Shape<'a> {
    Null,
    Boolean(&'a BooleanArray),
    Number(ArrayFormatter<'a>),
    Bytes(&'a BinaryArray),
    Text(Text<'a>),
    List(&'a [i32], Box<Column<'a>>),
    Map(&'a [i32], &'a dyn Array, Text<'a>, Box<Column<'a>>),
    Row(Vec<(&'a str, Column<'a>)>),
}

enum Text<'a> {
    Plain(&'a StringArray),
    Time(&'a [i64]),
    Timestamp { micros: &'a [i64], is_local: bool },
    Shown(ArrayFormatter<'a>),
}

impl<'a> Column<'a> {
    /// **Errors**: DynamoDB has no such type.
    pub fn new(array: &'a dyn Array, name: &str, settings: &SinkSettings) -> Result<Self> {
        Column::nested(array, name, settings, 1)
    }

    fn nested(array: &'a dyn Array, path: &str, settings: &SinkSettings, depth: usize) -> Result<Self> {
        let inner = |array: &'a dyn Array, path: &str| Column::nested(array, path, settings, depth + 1);
        let unfit =
            || OperatorError::user(REFUSED, format!("no item can hold '{path}': make a STRING of it"));
        let shape = match array.data_type() {
            _ if depth > DEPTH_MAX => return Err(unfit()),
            DataType::Null => Shape::Null,
            DataType::Boolean => Shape::Boolean(array.as_boolean()),
            DataType::Binary => Shape::Bytes(array.as_binary()),
            DataType::Struct(fields) => {
                let parts = fields.iter().zip(array.as_struct().columns()).map(|(field, part)| {
                    Ok((field.name().as_str(), inner(part, &format!("{path}.{}", field.name()))?))
                });
                Shape::Row(parts.collect::<Result<_>>()?)
            }
            of @ DataType::List(_) => {
                let list = array.as_list::<i32>();
                let is_map =
                    data_type::map_value(of).is_some() || settings.maps.iter().any(|map| map == path);
                match list.values().as_struct_opt().filter(|_| is_map).map(|entries| entries.columns()) {
                    Some([keys, _]) if keys.data_type().is_nested() => return Err(unfit()),
                    Some([keys, values]) => {
                        let names = Text::new(keys, &format!("{path}.key"), settings)?;
                        let values = inner(values, &format!("{path}.value"))?;
                        Shape::Map(list.value_offsets(), keys, names, Box::new(values))
                    }
                    _ => Shape::List(list.value_offsets(), Box::new(inner(list.values(), path)?)),
                }
            }
            of => match scalar_type(of).ok_or_else(unfit)? {
                "N" => Shape::Number(ArrayFormatter::try_new(array, &STRICT)?),
                _ => Shape::Text(Text::new(array, path, settings)?),
            },
        };
        Ok(Column { array, shape })
    }

    pub fn is_null(&self, row: usize) -> bool {
        matches!(self.shape, Shape::Null) || self.array.is_null(row)
    }

    /// Appends a value, and returns its size.
    pub fn print(&self, row: usize, out: &mut String) -> Result<usize, Unfit> {
        let range = |offsets: &[i32]| offsets[row] as usize..offsets[row + 1] as usize;
        let mut size = DOCUMENT_BYTES;
        let end = match if self.array.is_null(row) { &Shape::Null } else { &self.shape } {
            Shape::Null => {
                size = 1;
                NULL
            }
            Shape::Boolean(values) => {
                size = 1;
                if values.value(row) { r#"{"BOOL":true}"# } else { r#"{"BOOL":false}"# }
            }
            Shape::Number(values) => {
                out.push_str(r#"{"N":""#);
                size = number(values, row, out)?;
                "\"}"
            }
            Shape::Bytes(values) => {
                out.push_str(r#"{"B":""#);
                base64::engine::general_purpose::STANDARD.encode_string(values.value(row), out);
                size = values.value(row).len();
                "\"}"
            }
            Shape::Text(values) => {
                out.push_str(r#"{"S":"#);
                size = values.print(row, out)?;
                "}"
            }
            Shape::List(offsets, items) => {
                out.push_str(r#"{"L":["#);
                for item in range(offsets) {
                    separate(out);
                    size += 1 + items.print(item, out)?;
                }
                "]}"
            }
            Shape::Map(offsets, keys, names, values) => {
                out.push_str(r#"{"M":{"#);
                for entry in range(offsets) {
                    separate(out);
                    let name_size = if keys.is_null(entry) { 0 } else { names.print(entry, out)? };
                    if !(1..1 << 16).contains(&name_size) {
                        return Err("has a map with a key that is null, empty, or longer than 64 KB");
                    }
                    out.push(':');
                    size += 1 + name_size + values.print(entry, out)?;
                }
                "}}"
            }
            Shape::Row(fields) => {
                out.push_str(r#"{"M":{"#);
                for (name, field) in fields {
                    size += 1 + name.len() + field.print_named(name, row, out)?;
                }
                "}}"
            }
        };
        out.push_str(end);
        Ok(size)
    }

    /// The same for a member of an open object.
    pub fn print_named(&self, name: &str, row: usize, out: &mut String) -> Result<usize, Unfit> {
        separate(out);
        quote(name, out);
        out.push(':');
        self.print(row, out)
    }
}

impl<'a> Text<'a> {
    fn new(array: &'a dyn Array, path: &str, settings: &SinkSettings) -> Result<Self> {
        Ok(match array.data_type() {
            DataType::Utf8 => Text::Plain(array.as_string()),
            DataType::Time64(Microsecond) => {
                Text::Time(array.as_primitive::<Time64MicrosecondType>().values())
            }
            DataType::Timestamp(Microsecond, _) => Text::Timestamp {
                micros: array.as_primitive::<TimestampMicrosecondType>().values(),
                is_local: settings.local_times.iter().any(|local| local == path),
            },
            _ => Text::Shown(ArrayFormatter::try_new(array, &STRICT)?),
        })
    }

    fn print(&self, row: usize, out: &mut String) -> Result<usize, Unfit> {
        // Java leaves out the seconds of a local time if they are zero. Keys depend on the spelling.
        let local = |text: String| text.strip_suffix(":00").map(str::to_owned).unwrap_or(text);
        let text = match self {
            Text::Plain(values) => return Ok(quote(values.value(row), out)),
            Text::Time(micros) => time64us_to_time(micros[row]).map(|time| local(format!("{time:?}"))),
            Text::Timestamp { micros, is_local } => timestamp_us_to_datetime(micros[row])
                .map(|time| if *is_local { local(format!("{time:?}")) } else { format!("{time:?}Z") }),
            Text::Shown(values) => values.value(row).try_to_string().ok(),
        };
        Ok(quote(&text.ok_or("has a time that is outside the calendar")?, out))
    }
}

fn separate(out: &mut String) {
    if out.ends_with('}') {
        out.push(',');
    }
}

fn quote(text: &str, out: &mut String) -> usize {
    match text.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        true => _ = write!(out, "{}", serde_json::Value::from(text)),
        false => out.extend(["\"", text, "\""]),
    }
    text.len()
}

/// DynamoDB keeps an exponent, a byte for each digit to the base 100, and one for a minus.
fn number(values: &ArrayFormatter<'_>, row: usize, out: &mut String) -> Result<usize, Unfit> {
    const UNFIT: Unfit = "has a number that is not finite, or whose size is not between 1e-130 and 1e126";
    let start = out.len();
    values.value(row).write(out).map_err(|_| UNFIT)?;
    let text = &out[start..];
    if !text.ends_with(|last: char| last.is_ascii_digit()) {
        return Err(UNFIT);
    }
    let (digits, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let is_significant = |digit: char| matches!(digit, '1'..='9');
    let Some((first, last)) = digits.find(is_significant).zip(digits.rfind(is_significant)) else {
        // As a key, -0.0 is 0.0.
        out.replace_range(start.., "0");
        return Ok(1);
    };
    let (point, exponent) =
        (digits.find('.').unwrap_or(digits.len()), exponent.parse::<i32>().map_err(|_| UNFIT)?);
    let [high, low] = [first, last].map(|at| exponent + point as i32 - at as i32 - i32::from(at < point));
    let size = 2 + (high.div_euclid(2) - low.div_euclid(2)) as usize + usize::from(text.starts_with('-'));
    if (-130..126).contains(&high) { Ok(size) } else { Err(UNFIT) }
}
