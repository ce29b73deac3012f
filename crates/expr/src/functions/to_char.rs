//! `to_char(ts, '%Y-%m-%d')`: a timestamp or date as text, by a pattern of `strftime`. It works in
//! microseconds, so for the years 1 to 9999. `date_format` takes the patterns of Java instead.

use std::fmt::Write;
use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType;
use chrono::format::{Item, StrftimeItems};
use datafusion_common::{Result, exec_datafusion_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use weir_core::time_zone::TimeZone;

use super::{as_any_time, expect_arguments, on_arrays};
use crate::zones;

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct ToChar {
    signature: Signature,
}

impl ToChar {
    pub(super) fn new() -> Self {
        ToChar { signature: Signature::user_defined(Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for ToChar {
    fn name(&self) -> &str {
        "to_char"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, found: &[DataType]) -> Result<Vec<DataType>> {
        expect_arguments(self.name(), "to_char(ts, '%Y-%m-%d')", found, 2)?;
        Ok(vec![as_any_time(self.name(), &found[0])?, DataType::Utf8])
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        on_arrays(arguments, |arrays| format(&arrays[0], zones::zone_of(arrays[0].data_type())?, &arrays[1]))
    }
}

fn format(times: &ArrayRef, zone: TimeZone, patterns: &ArrayRef) -> Result<ArrayRef> {
    let (times, patterns) = (times.as_primitive::<TimestampMicrosecondType>(), patterns.as_string::<i32>());
    let mut texts = StringBuilder::with_capacity(times.len(), 24 * times.len());
    let mut read: Option<(&str, Vec<Item<'_>>)> = None;
    for row in 0..times.len() {
        if times.is_null(row) || patterns.is_null(row) {
            texts.append_null();
            continue;
        }
        let (time, pattern) = (times.value(row), patterns.value(row));
        let items = match &mut read {
            Some((known, items)) if *known == pattern => items,
            other => {
                let items = StrftimeItems::new(pattern).parse();
                let items = items
                    .map_err(|_| exec_datafusion_err!("to_char does not know the pattern '{pattern}'"))?;
                &mut other.insert((pattern, items)).1
            }
        };
        let local = zones::in_zone(time, zone).ok_or_else(|| {
            exec_datafusion_err!("to_char: {time} microseconds since 1970 are beyond the calendar")
        })?;
        write!(texts, "{}", local.format_with_items(items.iter())).map_err(|_| {
            exec_datafusion_err!("to_char cannot write a timestamp by the pattern '{pattern}'")
        })?;
        texts.append_value("");
    }
    Ok(Arc::new(texts.finish()))
}
