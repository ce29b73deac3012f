//! `to_timestamp(x)` and its variants, and `to_unixtime(x)`: numbers and text as timestamps, and as seconds
//! since 1970. All return microseconds, like every `TIMESTAMP`. DataFusion's functions return four types, one
//! of which ends in 2262.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, Int64Array, StringArray};
use arrow_schema::DataType;
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use datafusion_common::{Result, exec_datafusion_err, plan_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use weir_core::batch::event_time_type;
use weir_core::time_text::read_timestamp_in;
use weir_core::time_zone::{TimeZone, ZoneClock};

use super::{as_event_time, on_arrays};

/// The unit of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Unit {
    Seconds,
    Millis,
    Micros,
    Nanos,
}

/// One of the functions.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct ToTimestamp {
    name: &'static str,
    unit: Unit,
    signature: Signature,
}

impl ToTimestamp {
    pub(super) fn all() -> impl Iterator<Item = ToTimestamp> {
        let all = [
            ("to_timestamp", Unit::Seconds),
            ("to_timestamp_seconds", Unit::Seconds),
            ("to_timestamp_millis", Unit::Millis),
            ("to_timestamp_micros", Unit::Micros),
            ("to_timestamp_nanos", Unit::Nanos),
            ("to_unixtime", Unit::Seconds),
        ];
        all.into_iter().map(|(name, unit)| ToTimestamp {
            name,
            unit,
            signature: Signature::user_defined(Volatility::Immutable),
        })
    }

    fn gives_number(&self) -> bool {
        self.name == "to_unixtime"
    }

    fn of_integer(&self, number: i64) -> Option<i64> {
        match self.unit {
            Unit::Seconds => number.checked_mul(1_000_000),
            Unit::Millis => number.checked_mul(1_000),
            Unit::Micros => Some(number),
            Unit::Nanos => Some(number.div_euclid(1_000)),
        }
    }

    fn of_float(&self, number: f64) -> Option<i64> {
        let micros = match self.unit {
            Unit::Seconds => number * 1e6,
            Unit::Millis => number * 1e3,
            Unit::Micros => number,
            Unit::Nanos => number / 1e3,
        };
        // The bounds are exact; NaN is in no range.
        (-9.2e18..9.2e18).contains(&micros).then_some(micros.round() as i64)
    }

    fn micros(&self, arrays: &[ArrayRef]) -> Result<Int64Array> {
        let fails = |value: String| exec_datafusion_err!("{} cannot make a timestamp of {value}", self.name);
        let (first, formats) = (&arrays[0], &arrays[1..]);
        match first.data_type() {
            DataType::Int64 => {
                let numbers = first.as_primitive::<Int64Type>().iter();
                let micros = numbers.map(|number| {
                    number.map(|n| self.of_integer(n).ok_or_else(|| fails(n.to_string()))).transpose()
                });
                micros.collect()
            }
            DataType::Float64 => {
                let numbers = first.as_primitive::<Float64Type>().iter();
                let micros = numbers.map(|number| {
                    number.map(|n| self.of_float(n).ok_or_else(|| fails(n.to_string()))).transpose()
                });
                micros.collect()
            }
            DataType::Utf8 => {
                let formats: Vec<&StringArray> = formats.iter().map(|format| format.as_string()).collect();
                let mut utc = ZoneClock::new(TimeZone::UTC);
                let texts = first.as_string::<i32>().iter().enumerate();
                let micros = texts.map(|(row, text)| {
                    text.map(|text| {
                        read(text.trim(), &formats, row, &mut utc).ok_or_else(|| fails(format!("'{text}'")))
                    })
                    .transpose()
                });
                micros.collect()
            }
            _ => Ok(first.as_primitive::<TimestampMicrosecondType>().reinterpret_cast::<Int64Type>()),
        }
    }
}

impl ScalarUDFImpl for ToTimestamp {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, found: &[DataType]) -> Result<Vec<DataType>> {
        let Some((first, formats)) = found.split_first() else {
            return plan_err!("{} needs a number, a text or a timestamp", self.name);
        };
        let first = match first {
            first if first.is_integer() => DataType::Int64,
            first if first.is_numeric() => DataType::Float64,
            first if first.is_string() => DataType::Utf8,
            DataType::Date32 => event_time_type(),
            other => as_event_time(self.name, other)?,
        };
        if !formats.is_empty() && (first != DataType::Utf8 || !formats.iter().all(DataType::is_string)) {
            return plan_err!("{} takes patterns, such as '%d.%m.%Y', only beside a text", self.name);
        }
        Ok(std::iter::once(first).chain(formats.iter().map(|_| DataType::Utf8)).collect())
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(if self.gives_number() { DataType::Int64 } else { event_time_type() })
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        on_arrays(arguments, |arrays| {
            let micros = self.micros(arrays)?;
            Ok(if self.gives_number() {
                Arc::new(micros.unary::<_, Int64Type>(|micros| micros.div_euclid(1_000_000))) as ArrayRef
            } else {
                Arc::new(micros.reinterpret_cast::<TimestampMicrosecondType>().with_timezone("UTC"))
            })
        })
    }
}

/// Parses a text by the first pattern that matches; without patterns as ISO 8601.
fn read(text: &str, formats: &[&StringArray], row: usize, utc: &mut ZoneClock) -> Option<i64> {
    if formats.is_empty() {
        return read_timestamp_in(text, utc);
    }
    let patterns = formats.iter().filter(|format| format.is_valid(row)).map(|format| format.value(row));
    patterns.filter_map(|pattern| read_by(text, pattern)).next()
}

fn read_by(text: &str, pattern: &str) -> Option<i64> {
    if let Ok(time) = DateTime::parse_from_str(text, pattern) {
        return Some(time.timestamp_micros());
    }
    let time = NaiveDateTime::parse_from_str(text, pattern)
        .or_else(|_| NaiveDate::parse_from_str(text, pattern).map(|date| date.and_time(NaiveTime::MIN)));
    time.ok().map(|time| time.and_utc().timestamp_micros())
}
