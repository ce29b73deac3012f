//! Reports when keys enter fences, dwell in them and leave them. Built by `create`.
//!
//! ```text
//! check      accepts or refuses each fence, once for the whole job
//! fences     the versions that count, and which of them cover a position
//! positions  rows -> key, time and coordinates; dead letters for the others
//! stays      in which fences each key is, as state
//! events     a position or the time -> the next stays of a key, and the rows that tell of them
//! ```
//! Positions wait for the watermark, and are then judged by time and coordinates. So the order of arrival
//! does not matter. Fences change as `broadcast` describes.
//!
//! A second input that ends is read first: until its end the watermark is held back, so positions go on
//! waiting. Otherwise the result over two files would depend on which is read faster.

pub mod check;
mod events;
mod fences;
mod positions;
mod stays;

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{BooleanArray, RecordBatch};
use arrow_schema::DataType;
use weir_core::{Batch, EventTime, metric};
use weir_graph::geofence::{Fence, Geofence};
use weir_graph::rules::RULE_INPUT;
use weir_operator_api::capability::{Coordinated, Request};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, Growth, KeyIds, KeyedColumns, KeyedMemory, KeyedState, StateTable};

use crate::broadcast::Switch;
use crate::correction::replay::{KeyStates, Replayable, states_of};
use crate::pattern::feed::Feed;
use crate::time_order::TimeOrder;
use events::Events;
use fences::Fences;
use positions::Positions;
use stays::Stays;

/// Builds the operator of one subtask.
pub fn create(geofence: &Geofence, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    Ok(replayable(geofence, context)?)
}

/// The same operator, for corrections.
pub(crate) fn replayable(geofence: &Geofence, context: &OperatorContext) -> Result<Box<dyn Replayable>> {
    let positions = Positions::new(geofence, &context.inputs[0])?;
    let narrow = OperatorContext { inputs: vec![Arc::clone(&positions.schema)], ..context.clone() };
    let keys = KeyIds::new(&geofence.key, &positions.schema)?;
    let stays = Stays::new(geofence.leave_after_us > 0);
    let layout = stays.layout(keys.state_columns(&positions.schema));
    let ties = positions::COORDINATES.map(str::to_owned);
    Ok(Box::new(GeofenceOperator {
        feed: Feed::new(TimeOrder::new(keys.columns(), &narrow)?, &ties, &positions.schema)?,
        state: KeyedState::new(context.keyed(), layout, keys, stays)?,
        switch: Switch::new(geofence.book(), geofence.switches_at_barrier, context),
        fences: Fences::default(),
        are_fences_stale: true,
        waits_for_fences: geofence.waits_for_fences && context.inputs.len() > RULE_INPUT,
        owes_idle: false,
        events: Events::new(geofence, context),
        positions,
        rest: None,
        watermark: EventTime::MIN,
        clock: i64::MIN,
        clock_max: i64::MAX,
        origin_us: context.clock.wall_unix_us(),
        keys_at_once: context.stores.sizes().forgotten_at_once,
        growth: Growth::new(&context.stores),
        rows_without_fix: 0,
        gauges: context.gauges.clone(),
    }))
}

struct GeofenceOperator {
    positions: Positions,
    feed: Feed,
    /// Positions that have left the feed and are not judged yet.
    rest: Option<RecordBatch>,
    state: KeyedState<Stays>,
    switch: Switch<Fence>,
    fences: Fences,
    /// The book has changed since `fences` were made of it.
    are_fences_stale: bool,
    waits_for_fences: bool,
    /// The input became idle while positions waited for the fences. Their events would be late downstream if
    /// that were passed on before them.
    owes_idle: bool,
    events: Events,
    /// That of the input.
    watermark: EventTime,
    /// The newest watermark but the last, which says nothing of how long keys have stayed.
    clock: i64,
    /// See [`Replayable::end_time_at`].
    clock_max: i64,
    /// When the last positions entered the job. Events get this time too.
    origin_us: i64,
    /// Keys whose timers are served in one step.
    keys_at_once: usize,
    growth: Growth,
    rows_without_fix: u64,
    gauges: Gauges,
}

/// The table with a row for each subtask.
fn progress_layout() -> Layout {
    Layout::shared("progress", vec![Column::new("waits_for_fences", DataType::Boolean)])
}

impl GeofenceOperator {
    /// Does one piece of the work of a watermark. After the last it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.waits_for_fences {
            return Ok(Progress::Done);
        }
        if std::mem::take(&mut self.are_fences_stale) {
            self.fences.update(self.switch.kept.book())?;
        }
        if self.growth.must_spill_between_steps(self.state.size_bytes(), self.state.has_spilled()) {
            self.growth.note_spill(self.state.open().spill())?;
        }
        if self.judge_positions(out)? || self.serve_timers(out)? {
            return Ok(Progress::More);
        }
        self.state.open().shrink();
        self.growth.reset();
        if self.watermark > EventTime::MIN {
            out.watermark(self.watermark);
        }
        if std::mem::take(&mut self.owes_idle) {
            out.idle(true);
        }
        Ok(Progress::Done)
    }

    /// Judges the next positions, until about a batch of events is there. Whether there were any positions.
    fn judge_positions(&mut self, out: &mut dyn Output) -> Result<bool> {
        let records = match self.rest.take() {
            Some(rest) => rest,
            None => {
                let Some(batch) = self.feed.pop(self.watermark)? else { return Ok(false) };
                self.origin_us = batch.origin_us;
                batch.records
            }
        };
        let mut state = self.state.open();
        state.load(&records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let mut emptied = Vec::new();
        let counted = self.rows_without_fix;
        for (row, (id, report)) in keys.ids().iter().zip(positions::reports(&records)).enumerate() {
            if self.events.is_full() {
                self.rest = Some(records.slice(row, records.num_rows() - row));
                break;
            }
            let report = report?;
            if self.fences.lacks_fix(report.position, report.time, columns.of_key(*id)) {
                self.rows_without_fix += 1;
            } else if self.events.report((columns, *id), report, &self.fences) && columns.is_deleted(*id) {
                emptied.push(*id);
            }
        }
        if self.rows_without_fix > counted {
            self.gauges.set(metric::ROWS_WITHOUT_FIX, &[], self.rows_without_fix as f64);
        }
        self.events.emit(keys, self.origin_us, out)?;
        emptied.retain(|id| columns.is_deleted(*id));
        emptied.sort_unstable();
        emptied.dedup();
        state.drop_unused_keys();
        state.remove(&emptied)?;
        Ok(true)
    }

    /// Reports the dwelling and leaving of some keys without a new position. Whether any timer was due.
    fn serve_timers(&mut self, out: &mut dyn Output) -> Result<bool> {
        let mut state = self.state.open();
        // Loading sets their timers in memory.
        if !state.columns.timers.is_due(self.clock)
            && state.load_due(0, self.clock, self.keys_at_once)?.is_none()
        {
            return Ok(false);
        }
        let mut emptied = Vec::new();
        for _ in 0..self.keys_at_once {
            let Some(id) = state.columns.timers.pop_due(self.clock) else { break };
            if state.columns.holds(id) && !state.columns.is_outside(id) {
                state.before_change(&[id])?;
                self.events.pass_time((&mut state.columns, id), self.clock, &self.fences);
                emptied.extend(state.columns.is_deleted(id).then_some(id));
            }
            if self.events.is_full() {
                break;
            }
        }
        self.events.emit(&state.keys, self.origin_us, out)?;
        emptied.sort_unstable();
        state.remove(&emptied)?;
        Ok(true)
    }

    fn switch_at_barrier(&mut self) -> Result<()> {
        self.are_fences_stale |= self.switch.at_barrier()?;
        Ok(())
    }

    fn restore_progress(&mut self, tables: &mut RestoredTables) -> Result<()> {
        let rows = tables.take(&progress_layout())?;
        if !rows.is_empty() {
            self.waits_for_fences &= rows.iter().any(|rows| rows.columns[0].as_boolean().true_count() > 0);
        }
        Ok(())
    }

    fn advance(&mut self, watermark: EventTime) {
        self.watermark = self.watermark.max(watermark);
        if self.watermark < EventTime::MAX {
            self.clock = self.watermark.0.min(self.clock_max);
        }
    }
}

impl Operator for GeofenceOperator {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if input != RULE_INPUT {
            let positions = self.positions.take(batch, self.watermark, out)?;
            self.feed.buffer.push(positions, EventTime::MIN, out)?;
            return Ok(Progress::Done);
        }
        self.are_fences_stale |= self.switch.take_verdicts(&batch.records, out)?;
        if !(self.waits_for_fences && self.switch.has_ended) {
            return Ok(Progress::Done);
        }
        // No position has been judged yet, so the last fences need not wait for a barrier.
        self.are_fences_stale |= self.switch.admit()?;
        self.waits_for_fences = false;
        self.step(out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.advance(watermark);
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        if self.waits_for_fences {
            self.owes_idle = is_idle;
        } else {
            out.idle(is_idle);
        }
        Ok(())
    }

    fn on_barrier(&mut self, _out: &mut dyn Output) -> Result<Progress> {
        self.switch_at_barrier().map(|()| Progress::Done)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let shared = self.shared_tables()?;
        Ok(shared.into_iter().chain([self.state.open().freeze()?, self.feed.buffer.freeze()]).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.feed.buffer.spill()?;
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let mut restored = RestoredTables::new(tables);
        self.advance(watermark);
        self.restore_progress(&mut restored)?;
        self.are_fences_stale |= self.switch.restore(&mut restored)?;
        for rows in restored.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        self.feed.buffer.restore(&mut restored, self.origin_us)?;
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        let keyed = self.state.size_bytes() + self.feed.buffer.size_bytes();
        keyed + self.switch.size_bytes() + self.fences.size_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::Coordinated(slot) = request {
            *slot = Some(self);
        }
    }
}

impl Coordinated for GeofenceOperator {
    fn on_lost_barrier(&mut self) -> Result<()> {
        self.switch_at_barrier()
    }
}

impl Replayable for GeofenceOperator {
    fn key_layout(&self) -> &Layout {
        self.state.layout()
    }

    fn start_from(&mut self, rows: StateTable, watermark: EventTime) -> Result<()> {
        self.watermark = EventTime::MIN;
        self.advance(watermark);
        self.state.open().clear();
        for rows in RestoredTables::new(vec![rows]).take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        Ok(())
    }

    fn key_states(&mut self) -> Result<Vec<KeyStates>> {
        states_of(&mut self.state)
    }

    fn end_time_at(&mut self, watermark: EventTime) {
        self.clock_max = self.clock_max.min(watermark.0);
    }

    fn ignored_rows(&self) -> u64 {
        self.rows_without_fix
    }

    fn set_ignored_rows(&mut self, count: u64) {
        self.rows_without_fix = count;
        self.gauges.set(metric::ROWS_WITHOUT_FIX, &[], count as f64);
    }

    fn is_ready(&self) -> bool {
        !self.waits_for_fences
    }

    fn shared_tables(&mut self) -> Result<Vec<FrozenTable>> {
        let waits = BooleanArray::from(vec![self.waits_for_fences]);
        let progress = progress_layout().shared_table(vec![Arc::new(waits)])?;
        Ok(vec![self.switch.kept.table()?.into(), progress.into()])
    }
}

#[cfg(test)]
mod tests;
