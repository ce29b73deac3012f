//! Values as the texts that Flink's connectors for Redis store (pure).
//!
//! **Source**: `RedisRowConverter` of `jeff-zou/flink-connector-redis`, and `toString` of Java's numbers.

use std::fmt::{Debug, LowerExp};

use arrow_schema::DataType;
use weir_connector_api::text::{TextColumn, TimeStyle, timestamp_from_millis, write_date, write_timestamp};

/// Stands between the columns of a whole row.
pub const SEPARATOR: char = '\u{1}';

/// Whether values of this type have such a text.
pub fn has_text(data_type: &DataType) -> bool {
    use DataType::{Boolean, Date32, Timestamp, Utf8};
    data_type.is_numeric() || matches!(data_type, Boolean | Date32 | Timestamp(..) | Utf8)
}

/// Appends the text of a value; `null` for a null.
pub fn write(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    let text = match column {
        _ if column.is_null(row) => None,
        TextColumn::Date(days) => Some(days.value(row).to_string()),
        TextColumn::Float32(numbers) => float(numbers.value(row)),
        TextColumn::Float64(numbers) => float(numbers.value(row)),
        TextColumn::Decimal(numbers, scale) => tiny_decimal(numbers.value(row), *scale),
        _ => None,
    };
    match text {
        Some(text) => out.extend_from_slice(text.as_bytes()),
        None => column.write(row, TimeStyle::EpochMillis, out),
    }
}

/// `None` if it is not finite.
fn float(number: impl Into<f64> + Copy + Debug + LowerExp) -> Option<String> {
    let size = number.into().abs();
    if size == 0.0 || (1e-3..1e7).contains(&size) {
        return Some(format!("{number:?}"));
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e')?;
    Some(format!("{digits}{}E{exponent}", if digits.contains('.') { "" } else { ".0" }))
}

/// `None` unless it is so small that Java gives it an exponent.
fn tiny_decimal(unscaled: i128, scale: i8) -> Option<String> {
    let digits = unscaled.unsigned_abs().to_string();
    let (first, rest) = digits.split_at(1);
    let exponent = rest.len() as i32 - i32::from(scale);
    let sign = if unscaled < 0 { "-" } else { "" };
    let point = if rest.is_empty() { "" } else { "." };
    (exponent < -6).then(|| format!("{sign}{first}{point}{rest}E{exponent}"))
}

/// The same value as Weir writes it; `None` for a null. What is no value of the type stays as it is.
pub fn in_own_notation(text: &str, data_type: &DataType) -> Option<String> {
    let mut own = Vec::new();
    match data_type {
        DataType::Utf8 => {}
        _ if matches!(text, "" | "null") => return None,
        DataType::Boolean => return Some(text.eq_ignore_ascii_case("true").to_string()),
        DataType::Date32 => {
            if let Ok(days) = text.parse() {
                write_date(days, &mut own);
            }
        }
        DataType::Timestamp(..) => {
            if let Some(time_us) = text.parse().ok().and_then(timestamp_from_millis) {
                write_timestamp(time_us, TimeStyle::Rfc3339, &mut own);
            }
        }
        _ => {}
    }
    Some(if own.is_empty() { text.to_owned() } else { String::from_utf8_lossy(&own).into_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_in_java() {
        let doubles =
            [0.0, -0.0, 0.001, 0.00099, 9_999_999.0, 1e7, -1.25e21].map(|number: f64| float(number));
        assert_eq!(
            doubles.map(Option::unwrap),
            ["0.0", "-0.0", "0.001", "9.9E-4", "9999999.0", "1.0E7", "-1.25E21"]
        );
        assert_eq!(float(0.1_f32).unwrap(), "0.1");
        assert_eq!(float(f64::NAN), None);
        assert_eq!(tiny_decimal(0, 8).unwrap(), "0E-8");
        assert_eq!(tiny_decimal(-12, 8).unwrap(), "-1.2E-7");
        assert_eq!(tiny_decimal(100, 8), None);
    }
}
