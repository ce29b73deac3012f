//! Values as text, as Flink's `CAST(x AS STRING)` writes them. The table of `sql_functions` lists these
//! functions, and `cast` calls them for the parts of arrays and rows.

use std::fmt::Write;

use arrow::util::display::{ArrayFormatter, FormatOptions};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType;
use datafusion_common::Result;

use super::Takes::{Any, Long};
use super::calendar::{self, DAY, HOUR, MINUTE, SECOND};
use super::call::Call;
use super::{Gives, Kernel, Nulls};

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_text", &[Any, Long], Gives::Text, Nulls::Strict, |call| {
        texts(&call.column(0)?, call.long(1).at(0).clamp(0, 9) as usize)
    }),
    Kernel("sql_day_time_text", &[Long], Gives::Text, Nulls::Strict, |call| {
        interval(call, |micros, out| {
            put(out, format_args!("{} ", micros / DAY));
            time_of_day(micros % DAY, 3, out);
        })
    }),
    Kernel("sql_year_month_text", &[Long], Gives::Text, Nulls::Strict, |call| {
        interval(call, |months, out| put(out, format_args!("{}-{:02}", months / 12, months % 12)))
    }),
];

/// Appends to a text, which cannot fail.
pub(super) fn put(out: &mut String, value: impl std::fmt::Display) {
    let _ = write!(out, "{value}");
}

/// The texts of values. Times have `digits` digits of the second.
pub(super) fn texts(values: &ArrayRef, digits: usize) -> Result<ArrayRef> {
    let call = Call::over(values, &DataType::Utf8);
    let each = |write: &dyn Fn(usize, &mut String)| {
        call.give_texts(|row, out| {
            write(row, out);
            Ok(Some(()))
        })
    };
    match values.data_type() {
        DataType::Utf8 => Ok(values.clone()),
        DataType::Boolean => {
            each(&|row, out| out.push_str(if values.as_boolean().value(row) { "TRUE" } else { "FALSE" }))
        }
        DataType::Float32 => each(&|row, out| float(values.as_primitive::<Float32Type>().value(row), out)),
        DataType::Float64 => each(&|row, out| float(values.as_primitive::<Float64Type>().value(row), out)),
        DataType::Binary => {
            each(&|row, out| out.push_str(&String::from_utf8_lossy(values.as_binary::<i32>().value(row))))
        }
        DataType::Time64(_) => each(&|row, out| {
            time_of_day(call.long(0).at(row), digits, out);
            // Unlike a timestamp it has no zeros at the end of its fraction, but for a first digit.
            let zeros = out.bytes().rev().take(digits.saturating_sub(1)).take_while(|byte| *byte == b'0');
            out.truncate(out.len() - zeros.count());
        }),
        DataType::Timestamp(..) => call.give_texts(|row, out| {
            let time = call.long(0).at(row);
            put(out, calendar::civil(time).ok_or("the time is beyond the calendar")?.date());
            out.push(' ');
            time_of_day(time.rem_euclid(DAY), digits, out);
            Ok(Some(()))
        }),
        DataType::Struct(_) => {
            let parts = parts(values, digits)?;
            each(&|row, out| {
                enclose(['(', ')'], 0..parts.len(), out, |part, out| out.push_str(shown(&parts[part], row)));
            })
        }
        DataType::List(_) => {
            let lists = super::collection::compact(values.as_list())?;
            let is_map = weir_core::data_type::map_value(values.data_type()).is_some();
            let items =
                if is_map { parts(lists.values(), digits)? } else { vec![texts(lists.values(), digits)?] };
            each(&|row, out| {
                let marks = if is_map { ['{', '}'] } else { ['[', ']'] };
                enclose(marks, super::collection::items(&lists, row), out, |item, out| match &items[..] {
                    [key, value] => put(out, format_args!("{}={}", shown(key, item), shown(value, item))),
                    _ => out.push_str(shown(&items[0], item)),
                });
            })
        }
        _ => {
            let formatter = ArrayFormatter::try_new(values.as_ref(), &FormatOptions::default())?;
            each(&|row, out| put(out, formatter.value(row)))
        }
    }
}

fn parts(rows: &ArrayRef, digits: usize) -> Result<Vec<ArrayRef>> {
    rows.as_struct().columns().iter().map(|part| texts(part, digits)).collect()
}

fn shown(texts: &ArrayRef, index: usize) -> &str {
    if texts.is_null(index) { "NULL" } else { texts.as_string::<i32>().value(index) }
}

fn enclose(
    [open, close]: [char; 2],
    indices: std::ops::Range<usize>,
    out: &mut String,
    write: impl Fn(usize, &mut String),
) {
    out.push(open);
    for index in indices.clone() {
        if index > indices.start {
            out.push_str(", ");
        }
        write(index, out);
    }
    out.push(close);
}

fn time_of_day(micros: i64, digits: usize, out: &mut String) {
    let (hour, minute, second) = (micros / HOUR, micros % HOUR / MINUTE, micros % MINUTE / SECOND);
    put(out, format_args!("{hour:02}:{minute:02}:{second:02}"));
    if digits > 0 {
        put(out, format_args!(".{:0digits$}", micros % SECOND * 1_000 / 10_i64.pow(9 - digits as u32)));
    }
}

fn interval(call: &Call, write: fn(i64, &mut String)) -> Result<ArrayRef> {
    let lengths = call.long(0);
    call.give_texts(|row, out| {
        out.push(if lengths.at(row) < 0 { '-' } else { '+' });
        write(lengths.at(row).saturating_abs(), out);
        Ok(Some(()))
    })
}

/// As Java writes it: plainly from 0.001 to below 10,000,000, else like `1.0E7`.
pub(super) fn float<F>(number: F, out: &mut String)
where
    F: Copy + Into<f64> + std::fmt::Debug + std::fmt::UpperExp,
{
    let wide: f64 = number.into();
    if wide.is_infinite() {
        out.push_str(if wide > 0.0 { "Infinity" } else { "-Infinity" });
    } else if wide.is_nan() || wide == 0.0 || (1e-3..1e7).contains(&wide.abs()) {
        put(out, format_args!("{number:?}"));
    } else {
        let start = out.len();
        put(out, format_args!("{number:E}"));
        if let Some(at) = out[start..].find('E').filter(|_| !out[start..].contains('.')) {
            out.insert_str(start + at, ".0");
        }
    }
}
