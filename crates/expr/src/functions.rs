//! Weir's own scalar functions. `registry` lists them beside DataFusion's.
//!
//! A function takes whole arrays, never allocates per row, and depends on its arguments alone.

mod coalesce;
mod comparable;
mod date_bin;
mod date_format;
mod date_trunc;
mod geo;
mod geo_shape;
mod h3;
mod null_if;
mod time;
mod to_char;
mod to_timestamp;
mod wall_clock;

use std::sync::Arc;

use arrow_array::ArrayRef;
use arrow_schema::{DataType, TimeUnit};
use datafusion_common::{Result, ScalarValue, plan_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};

use crate::function::Function;

pub(crate) use coalesce::{Coalesce, FirstValid};
pub(crate) use comparable::Comparable;
pub(crate) use geo::distance_km;
pub(crate) use null_if::NullIf;

/// The name of the function for `TIMESTAMP(p)`. It is not a word, so users cannot call it.
pub(crate) const SECOND_DIGITS: &str = "TIMESTAMP(p)";

/// The functions that job files and SQL scripts share.
pub(crate) fn defined() -> Vec<Function> {
    [geo::function(), geo_shape::contains(), geo_shape::distance()]
        .into_iter()
        .chain(h3::functions())
        .collect()
}

/// The other functions of this module.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let mut all = vec![
        Arc::new(ScalarUDF::from(time::EpochOf::millis())),
        Arc::new(ScalarUDF::from(time::EpochOf::micros())),
        Arc::new(ScalarUDF::from(time::FromEpochMillis::new())),
        Arc::new(ScalarUDF::from(date_format::DateFormat::new("date_format", ""))),
        Arc::new(ScalarUDF::from(date_format::DateFormat::new("sql_date_format", "YwQe"))),
        Arc::new(ScalarUDF::from(date_trunc::DateTrunc::new())),
        Arc::new(ScalarUDF::from(date_trunc::SecondDigits::new())),
        Arc::new(ScalarUDF::from(coalesce::Coalesce::new())),
        Arc::new(ScalarUDF::from(date_bin::DateBin::new())),
        Arc::new(ScalarUDF::from(to_char::ToChar::new())),
    ];
    all.extend(to_timestamp::ToTimestamp::all().map(|function| Arc::new(ScalarUDF::from(function))));
    all
}

/// Runs a function over arrays. Constants go through the same code as columns, and give a constant.
pub(crate) fn on_arrays(
    arguments: ScalarFunctionArgs,
    function: impl FnOnce(&[ArrayRef]) -> Result<ArrayRef>,
) -> Result<ColumnarValue> {
    let is_constant = arguments.args.iter().all(|argument| matches!(argument, ColumnarValue::Scalar(_)));
    let rows = if is_constant { 1 } else { arguments.number_rows };
    let arrays =
        arguments.args.into_iter().map(|argument| argument.into_array(rows)).collect::<Result<Vec<_>>>()?;
    let result = function(&arrays)?;
    Ok(if is_constant {
        ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?)
    } else {
        ColumnarValue::Array(result)
    })
}

/// Refuses a call with a wrong number of arguments.
fn expect_arguments(name: &str, usage: &str, found: &[DataType], count: usize) -> Result<()> {
    if found.len() == count {
        return Ok(());
    }
    plan_err!("{name} takes {count} arguments, not {}: {usage}", found.len())
}

/// Casts any timestamp to microseconds in UTC. Other types are refused, with what to write instead.
fn as_event_time(name: &str, found: &DataType) -> Result<DataType> {
    match found {
        DataType::Timestamp(..) | DataType::Null => Ok(weir_core::batch::event_time_type()),
        other => {
            let found = weir_core::data_type::name(other);
            plan_err!(
                "{name} needs a TIMESTAMP, not {found}; write CAST(x AS TIMESTAMP) or from_epoch_millis(x)"
            )
        }
    }
}

/// Timestamps keep their time zone; dates and texts become timestamps in UTC.
fn as_any_time(name: &str, found: &DataType) -> Result<DataType> {
    match found {
        DataType::Timestamp(_, Some(zone)) => {
            Ok(DataType::Timestamp(TimeUnit::Microsecond, Some(zone.clone())))
        }
        DataType::Date32 => Ok(weir_core::batch::event_time_type()),
        text if text.is_string() => Ok(weir_core::batch::event_time_type()),
        other => as_event_time(name, other),
    }
}
