//! Flink's casts where they are not Arrow's: `sql_cast(x, 'INT')` and `sql_try_cast`. The table of
//! `sql_functions` lists them. Time zones and the digits of a second are the business of the caller.
//!
//! | from | to | rule |
//! |---|---|---|
//! | integers, decimals | integers | the low bits of the whole part, as in Java |
//! | `FLOAT`, `DOUBLE` | integers | the nearest `INT` or `BIGINT` towards zero; 0 for `NaN` |
//! | numbers | decimals | rounded half up; null if there are too many digits |
//! | text | anything | without the blanks around it, but for timestamps; an error if it cannot be read |
//! | arrays, maps, rows | the like | part by part; for `sql_try_cast` null if a part cannot be read |

use std::sync::Arc;

use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
};
use arrow_array::{Array, ArrayRef, new_null_array};
use arrow_schema::DataType;
use datafusion_common::Result;
use weir_core::boolean_text::read_boolean;
use weir_core::time_text::cast::{read_date, read_time, read_timestamp};

use super::Takes::{Any, Long, Text};
use super::calendar::DAY;
use super::call::{Call, Outcome};
use super::{Gives, Kernel, Nulls, parts, text_of};
use crate::bounded::spend;
use crate::cast::CastTo;
use crate::number_text;

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_cast", &[Any, Text], Gives::Named, Nulls::Also, |call| {
        cast(&call.column(0)?, &call.gives, Unreadable::Fails)
    }),
    Kernel("sql_try_cast", &[Any, Text], Gives::Named, Nulls::Also, |call| {
        let values = call.column(0)?;
        parts::whole_or_null(&values, cast(&values, &call.gives, Unreadable::IsNull)?)
    }),
    Kernel("sql_exact_decimal", &[Text, Text], Gives::Named, Nulls::Strict, exact_decimal),
    Kernel("sql_fit_bytes", &[Any, Long, Long], Gives::First, Nulls::Strict, fit_bytes),
    // The text of a decimal with at most so many places.
    Kernel("sql_keep_places", &[Text, Long], Gives::Text, Nulls::Strict, |call| {
        let (texts, places) = (call.text(0), call.long(1));
        call.give_texts(|row, out| {
            let (whole, fraction) = texts.at(row).split_once('.').unwrap_or((texts.at(row), ""));
            let kept = fraction.get(..places.at(row).max(0) as usize).unwrap_or(fraction);
            out.extend([whole, if kept.is_empty() { "" } else { "." }, kept]);
            Ok(Some(()))
        })
    }),
];

/// What becomes of a text that is no value of the type.
#[derive(Clone, Copy, PartialEq)]
enum Unreadable {
    Fails,
    IsNull,
}

fn cast(values: &ArrayRef, to: &DataType, unreadable: Unreadable) -> Result<ArrayRef> {
    use DataType::{Binary, Date32, Decimal128, Float64, Int64, List, Null, Struct, Time64, Timestamp, Utf8};
    let call = Call::over(values, to);
    match (values.data_type(), to) {
        (from, _) if from == to => Ok(values.clone()),
        (Null, _) => Ok(new_null_array(to, values.len())),
        (_, Utf8) => text_of::texts(values, 6),
        (Utf8, Binary) => Ok(arrow_cast::cast(values, to)?),
        (Utf8, _) => read(&call, unreadable),
        (List(_), List(_)) | (Struct(_), Struct(_)) => {
            parts::rebuild(values, to, &mut |part, to| cast(part, to, unreadable))
        }
        (Decimal128(_, scale), _) if to.is_integer() => {
            let (digits, unit) = (call.numbers::<Decimal128Type>(0), 10_i128.pow((*scale).max(0) as u32));
            integers(&call, &|row| Ok(Some((digits.at(row) / unit) as i64)))
        }
        (from, _) if from.is_floating() && to.is_integer() => {
            let wide = Call::over(&arrow_cast::cast(values, &Float64)?, to);
            let numbers = wide.double(0);
            match to {
                Int64 => integers(&call, &|row| Ok(Some(numbers.at(row) as i64))),
                _ => integers(&call, &|row| Ok(Some(i64::from(numbers.at(row) as i32)))),
            }
        }
        (from, _) if from.is_integer() && to.is_integer() => {
            let wide = Call::over(&arrow_cast::cast(values, &Int64)?, to);
            let numbers = wide.long(0);
            integers(&call, &|row| Ok(Some(numbers.at(row))))
        }
        (Decimal128(..), Decimal128(..)) => Ok(arrow_cast::cast(values, to)?),
        (DataType::Float32, Decimal128(..)) => cast(&arrow_cast::cast(values, &Float64)?, to, unreadable),
        (DataType::Boolean, Decimal128(..)) => cast(&arrow_cast::cast(values, &Int64)?, to, unreadable),
        (Timestamp(..), Date32) => {
            let times = call.long(0);
            call.give::<Date32Type>(|row| Ok(Some(times.at(row).div_euclid(DAY) as i32)))
        }
        (Timestamp(..) | Time64(_), Time64(_) | Timestamp(..)) => {
            let times = call.long(0);
            call.give_longs(|row| Ok(Some(times.at(row).rem_euclid(DAY))))
        }
        (Date32, Timestamp(..)) => {
            let days = call.numbers::<Date32Type>(0);
            call.give_longs(|row| Ok(i64::from(days.at(row)).checked_mul(DAY)))
        }
        _ => Ok(CastTo::new(to.clone(), true).cast(values)?),
    }
}

/// `sql_exact_decimal(text, 'DECIMAL(38,18)')` reads a text for a comparison, which rounding could falsify.
fn exact_decimal(call: &Call) -> Result<ArrayRef> {
    let DataType::Decimal128(precision, scale) = call.gives else {
        return datafusion_common::exec_err!("expected the name of a DECIMAL");
    };
    let texts = call.text(0);
    call.give::<Decimal128Type>(|row| {
        number_text::exact_decimal(texts.at(row), precision, scale).map(Some).ok_or_else(|| {
            let text: String = texts.at(row).chars().take(100).collect();
            format!(
                "cannot compare '{text}' with a number: it is no DECIMAL({precision}, {scale}); write \
                 TRY_CAST(... AS DOUBLE)"
            )
        })
    })
}

/// `sql_fit_bytes(bytes, least length, greatest length)` cuts them, or fills them with zeros.
fn fit_bytes(call: &Call) -> Result<ArrayRef> {
    let (values, least, most) = (call.column(0)?, call.long(1), call.long(2));
    let Some(values) = values.as_binary_opt::<i32>() else {
        return datafusion_common::exec_err!("expected BYTES");
    };
    let (mut fitted, mut own) = (BinaryBuilder::new(), Vec::new());
    for (row, bytes) in values.iter().enumerate() {
        let Some(bytes) = bytes.filter(|_| !call.is_null(row)) else {
            fitted.append_null();
            continue;
        };
        let length = (bytes.len() as i64).max(least.at(row)).min(most.at(row)).max(0) as usize;
        spend(length.saturating_sub(bytes.len()))?;
        bytes[..length.min(bytes.len())].clone_into(&mut own);
        own.resize(length, 0);
        fitted.append_value(&own);
    }
    Ok(Arc::new(fitted.finish()))
}

/// Collects the low bits of numbers as the integers that the call gives.
fn integers(call: &Call, value: &dyn Fn(usize) -> Outcome<i64>) -> Result<ArrayRef> {
    let longs = Call::over(&call.column(0)?, &DataType::Int64).give_longs(value)?;
    let wide = longs.as_primitive::<Int64Type>();
    Ok(match call.gives {
        DataType::Int8 => Arc::new(wide.unary::<_, Int8Type>(|number| number as i8)),
        DataType::Int16 => Arc::new(wide.unary::<_, Int16Type>(|number| number as i16)),
        DataType::Int32 => Arc::new(wide.unary::<_, Int32Type>(|number| number as i32)),
        _ => longs,
    })
}

fn read(call: &Call, unreadable: Unreadable) -> Result<ArrayRef> {
    let texts = call.text(0);
    let failure = |row: usize| {
        let text: String = texts.at(row).chars().take(100).collect();
        format!("cannot cast '{text}' to {}", weir_core::data_type::name(&call.gives))
    };
    macro_rules! by {
        ($read:expr) => {
            |row: usize| match $read(texts.at(row).trim_matches(|c: char| c <= ' ')) {
                None if unreadable == Unreadable::Fails => Err(failure(row)),
                value => Ok(value),
            }
        };
    }
    match call.gives {
        DataType::Boolean => call.give_booleans(by!(read_boolean)),
        DataType::Float32 => call.give::<Float32Type>(by!(float::<f32>)),
        DataType::Float64 => call.give::<Float64Type>(by!(float::<f64>)),
        DataType::Decimal128(precision, scale) => {
            call.give::<Decimal128Type>(by!(|text| number_text::decimal(text, precision, scale)))
        }
        DataType::Date32 => {
            call.give::<Date32Type>(by!(|text| read_date(text).map(|time| (time / DAY) as i32)))
        }
        DataType::Time64(_) => call.give_longs(by!(read_time)),
        DataType::Timestamp(..) => call.give_longs(|row| match read_timestamp(texts.at(row)) {
            None if unreadable == Unreadable::Fails => Err(failure(row)),
            time => Ok(time),
        }),
        ref other if other.is_integer() => {
            let unused_bits = 64 - 8 * other.primitive_width().unwrap_or(8);
            let fits = |number: &i64| (number << unused_bits) >> unused_bits == *number;
            integers(call, &by!(|text| integer(text).filter(fits)))
        }
        ref other => datafusion_common::exec_err!("a text cannot be cast to {other}"),
    }
}

/// A fraction is allowed and cut off.
fn integer(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    if matches!(whole, "" | "-" | "+") && !fraction.is_empty() { Some(0) } else { whole.parse().ok() }
}

/// Java knows `NaN` and `Infinity` only in this spelling, and allows a letter for the type at the end.
fn float<F: std::str::FromStr>(text: &str) -> Option<F> {
    if matches!(text.trim_start_matches(['+', '-']), "NaN" | "Infinity") {
        return text.parse().ok();
    }
    let text = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    text.parse().ok().filter(|_| text.ends_with(|c: char| c.is_ascii_digit() || c == '.'))
}
