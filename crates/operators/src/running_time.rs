//! Lets the TTL of an operator count running time, because no watermark reaches it. `create` wraps it in
//! this.
//!
//! The operator takes the running time for its watermark, and gets rows without event time, which it dates by
//! that watermark. So it needs to know nothing of this, and its state has the usual form. No later operator
//! hears of that time.
//!
//! The clock is state, and stands still from a checkpoint to the restart: an outage expires nothing. It
//! begins where the restored watermark stood, since rows may be dated by that, or else at the wall clock.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, UInt32Type};
use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::DataType;
use weir_core::batch::with_event_time;
use weir_core::{Batch, Clock, EventTime, KeyGroupRange};
use weir_operator_api::capability::{Deferring, Request};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, StateTable};

use crate::retimed_output::{RetimedOutput, Timing};

/// How often the clock moves while no rows come. It also moves before each batch, so this only frees memory.
const TICK: Duration = Duration::from_secs(1);

pub(crate) fn wrap(inner: Box<dyn Operator>, context: &OperatorContext) -> Box<dyn Operator> {
    Box::new(RunningTime {
        inner,
        now: EventTime::MIN,
        ticked_at: None,
        tick: None,
        key_groups: context.key_groups,
        clock: Arc::clone(&context.clock),
    })
}

fn layout() -> Layout {
    let key_groups = ["first_key_group", "end_key_group"].map(|name| Column::new(name, DataType::UInt32));
    let columns = key_groups.into_iter().chain([Column::new("time_us", DataType::Int64)]);
    Layout::shared("running-time", columns.collect())
}

struct RunningTime {
    inner: Box<dyn Operator>,
    /// The last time that the operator was told; the least one if there is none yet.
    now: EventTime,
    /// The monotonic clock at that moment. The time that a restore takes does not count.
    ticked_at: Option<Duration>,
    /// The tick that the operator has not finished.
    tick: Option<Tick>,
    key_groups: KeyGroupRange,
    clock: Arc<dyn Clock>,
}

/// Why the clock has moved.
enum Tick {
    Wake,
    /// These rows of an input follow.
    Rows(usize, Batch),
    /// The input has a watermark after all, which is passed on in place of the running time.
    Watermark(EventTime),
}

impl RunningTime {
    fn begin_tick(&mut self, tick: Tick, out: &mut dyn Output) -> Result<Progress> {
        let moment = self.clock.monotonic();
        if self.now == EventTime::MIN {
            self.now = EventTime(self.clock.wall_unix_us());
        }
        let elapsed = moment.saturating_sub(self.ticked_at.unwrap_or(moment));
        let elapsed_us = elapsed.as_micros() as u64;
        self.now = EventTime(self.now.0.saturating_add_unsigned(elapsed_us));
        // The rest of a microsecond counts next time.
        self.ticked_at = Some(moment - (elapsed - Duration::from_micros(elapsed_us)));
        let progress = self.inner.on_watermark(self.now, &mut RetimedOutput { out, timing: &tick })?;
        self.follow_tick(tick, progress, out)
    }

    fn follow_tick(&mut self, tick: Tick, progress: Progress, out: &mut dyn Output) -> Result<Progress> {
        match (progress, tick) {
            (Progress::More, tick) => {
                self.tick = Some(tick);
                Ok(Progress::More)
            }
            (Progress::Done, Tick::Rows(input, batch)) => self.inner.process(input, batch, out),
            (Progress::Done, Tick::Wake | Tick::Watermark(_)) => Ok(Progress::Done),
        }
    }

    /// The latest time of the subtasks that had its key groups: rows may be dated up to that.
    fn stored_time(&self, tables: Vec<StateTable>) -> Result<Option<EventTime>> {
        let mut latest = None;
        for rows in RestoredTables::new(tables).take(&layout())? {
            let [starts, ends] = [0, 1].map(|column| rows.columns[column].as_primitive::<UInt32Type>());
            for (row, time) in rows.columns[2].as_primitive::<Int64Type>().values().iter().enumerate() {
                let is_own =
                    starts.value(row) < self.key_groups.end && self.key_groups.start < ends.value(row);
                latest = latest.max(Some((is_own, EventTime(*time))));
            }
        }
        Ok(latest.map(|(_, time)| time))
    }
}

/// One input of a join may have event times, which say nothing about running time.
fn without_event_time(batch: Batch) -> Result<Batch> {
    if batch.event_times().is_none() {
        return Ok(batch);
    }
    let schema = with_event_time(batch.records.schema_ref(), None);
    Ok(batch.with_columns(RecordBatch::try_new(schema, batch.records.columns().to_vec())?))
}

impl Operator for RunningTime {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.begin_tick(Tick::Rows(input, without_event_time(batch)?), out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX {
            return self.inner.on_watermark(watermark, out);
        }
        self.begin_tick(Tick::Watermark(watermark), out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let Some(tick) = self.tick.take() else { return self.inner.resume(out) };
        let progress = self.inner.resume(&mut RetimedOutput { out, timing: &tick })?;
        self.follow_tick(tick, progress, out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        self.inner.on_idle(is_idle, out)
    }

    fn wake_at(&self) -> Option<Duration> {
        let own = self.ticked_at.map_or(Duration::ZERO, |ticked_at| ticked_at + TICK);
        Some(self.inner.wake_at().map_or(own, |inner| inner.min(own)))
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.inner.wake_at().is_some_and(|due| due <= self.clock.monotonic()) {
            return self.inner.on_wake(out);
        }
        self.begin_tick(Tick::Wake, out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.inner.on_end(out)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.inner.on_barrier(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut tables = self.inner.freeze()?;
        if self.now > EventTime::MIN {
            let group = |group: u32| Arc::new(UInt32Array::from(vec![group])) as ArrayRef;
            let KeyGroupRange { start, end } = self.key_groups;
            let columns = vec![group(start), group(end), Arc::new(Int64Array::from(vec![self.now.0]))];
            tables.push(layout().shared_table(columns)?.into());
        }
        Ok(tables)
    }

    fn spill(&mut self) -> Result<()> {
        self.inner.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.inner.spill_oldest()
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let layout = layout();
        let own = tables.extract_if(.., |table| table.name == layout.name()).collect();
        // Its table comes with the first call.
        if self.now == EventTime::MIN {
            let reached = if watermark == EventTime::MAX { EventTime::MIN } else { watermark };
            self.now = self.stored_time(own)?.unwrap_or(reached);
        }
        self.inner.restore(tables, self.now)
    }

    fn state_bytes(&self) -> usize {
        self.inner.state_bytes()
    }

    fn self_counted_bytes(&self) -> usize {
        self.inner.self_counted_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        match request {
            // They would date the rows of a join by event time.
            Request::InputWatermarks(_) => {}
            Request::Deferring(slot) => *slot = Some(self),
            request => self.inner.provide(request),
        }
    }
}

impl Deferring for RunningTime {
    fn defers_rows(&mut self) -> bool {
        matches!(self.tick, Some(Tick::Rows(..)))
            || self.inner.as_deferring().is_some_and(|inner| inner.defers_rows())
    }

    fn on_restore_after_end(&mut self) {
        if let Some(inner) = self.inner.as_deferring() {
            inner.on_restore_after_end();
        }
    }
}

/// No later operator hears of the running time.
impl Timing for &Tick {
    fn watermark(&mut self, _running_time: EventTime, out: &mut dyn Output) {
        if let Tick::Watermark(watermark) = **self {
            out.watermark(watermark);
        }
    }
}

#[cfg(test)]
mod tests;
