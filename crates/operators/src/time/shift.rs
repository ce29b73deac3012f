//! `shift_time`: a new event time that is computed from the old one, and watermarks that stay true for it.
//!
//! When clocks are changed, later times can become earlier ones. So a watermark is not converted like a row.
//! It becomes the last microsecond before the least time that any row behind it can get. While an hour passes
//! for the first of two times, the watermark waits at its beginning, and a window of that hour has the rows
//! of both. **Source**: Flink fires the windows of a time zone at the same moments (`TimeWindowUtil`).

use weir_core::time_zone::{TimeZone, ZoneClock};
use weir_core::{Batch, EventTime};
use weir_graph::time::{ShiftTime, ZoneShift};
use weir_operator_api::{Operator, Output, Progress, Result};

use super::{TimeColumns, event_times};

pub(super) struct Shift {
    zone: Option<ZoneShift>,
    by_us: i64,
    columns: TimeColumns,
}

impl Shift {
    pub(super) fn new(shift: &ShiftTime, columns: TimeColumns) -> Self {
        Shift { zone: shift.zone, by_us: shift.by, columns }
    }

    fn convert(
        &self,
        zone: TimeZone,
        times: &[i64],
        convert: impl Fn(&mut ZoneClock, i64) -> i64,
    ) -> Vec<i64> {
        let mut clock = ZoneClock::new(zone);
        times.iter().map(|time| convert(&mut clock, *time) + self.by_us).collect()
    }
}

impl Operator for Shift {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let times = event_times(&batch)?;
        let shifted = match self.zone {
            None => times.iter().map(|time| time + self.by_us).collect(),
            Some(ZoneShift::To(zone)) => self.convert(zone, times, ZoneClock::wall_time),
            Some(ZoneShift::From(zone)) => self.convert(zone, times, ZoneClock::instant),
        };
        out.emit(batch.with_columns(self.columns.add(&batch.records, [shifted])?));
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX || watermark == EventTime::MIN {
            out.watermark(watermark);
            return Ok(Progress::Done);
        }
        let next = watermark.0 + 1;
        let least = match self.zone {
            None => next,
            Some(ZoneShift::To(zone)) => zone.rule_at(next).least_wall_time_from(next),
            Some(ZoneShift::From(zone)) => zone.rule_at(next).least_instant_from(next),
        };
        out.watermark(EventTime(least + self.by_us - 1));
        Ok(Progress::Done)
    }
}
