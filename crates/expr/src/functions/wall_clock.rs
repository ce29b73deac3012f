//! Timestamps as a wall clock in some time zone shows them, and back. Functions of the calendar use it. Times
//! are microseconds since 1970-01-01 UTC; wall times are the same without the offset of the zone.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType;
use chrono::{DateTime, Datelike};
use datafusion_common::Result;
pub(super) use weir_core::time::DAY;
use weir_core::time_text::midnight;
use weir_core::time_zone::TimeZone;

use crate::zones;

/// The clock of a column's time zone.
pub(super) struct WallClock {
    zone: TimeZone,
}

impl WallClock {
    /// The clock of a type of timestamps.
    pub(super) fn of(data_type: &DataType) -> Result<WallClock> {
        Ok(WallClock { zone: zones::zone_of(data_type)? })
    }

    /// Rounds a time down to a wall time that `floor` returns.
    pub(super) fn floor(&self, time: i64, floor: impl Fn(i64) -> Option<i64>) -> Option<i64> {
        if self.zone == TimeZone::UTC {
            return floor(time);
        }
        let offset = self.zone.offset(time);
        let floored = floor(time.checked_add(offset)?)?;
        // The end of summer time repeats an hour. The clock stays in the half of it that it is in.
        let same_offset = floored.checked_sub(offset)?;
        if self.zone.offset(same_offset) == offset {
            return Some(same_offset);
        }
        Some(self.zone.rule_at(floored).instant(floored))
    }

    /// Applies a function to each time; `None` is an error.
    pub(super) fn map(&self, times: &ArrayRef, function: impl Fn(i64) -> Option<i64>) -> Result<ArrayRef> {
        let times = times.as_primitive::<TimestampMicrosecondType>();
        let mapped = times.try_unary::<_, TimestampMicrosecondType, _>(|time| {
            function(time).ok_or_else(|| zones::beyond_calendar(time))
        })?;
        Ok(Arc::new(mapped.with_data_type(times.data_type().clone())))
    }
}

/// Months since the beginning of the year 0.
pub(super) fn month(wall: i64) -> Option<i32> {
    let date = DateTime::from_timestamp_micros(wall)?.date_naive();
    Some(date.year() * 12 + date.month0() as i32)
}

/// The first moment of a month.
pub(super) fn month_begin(month: i32) -> Option<i64> {
    midnight(month.div_euclid(12).into(), i64::from(month.rem_euclid(12)) + 1, 1)
}
