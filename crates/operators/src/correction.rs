//! Lets late rows correct the results of `over`, `pattern`, `geofence`, `first_by_key`, and of a `window`
//! whose input is corrected itself. Built by `create`.
//!
//! ```text
//! replay       runs the wrapped operator from the given states of some keys, and takes their new states
//! history      what is kept of a key: its state, and blocks with the rows and results of its recent past
//! histories    those of all keys, on the state layer; runs keys forward with the watermark
//! late_rows    rows behind the watermark wait for a round of corrections
//! rerun        runs one key again, from the block of its earliest late row
//! difference   the changes that turn the results that were emitted into the new ones
//! ```
//! The wrapped operator holds no state between two steps, and knows nothing of corrections. It sees the rows
//! of each key in the order of time, so results end equal to those of the sorted input.
//!
//! **Source**: docs/internals/design/corrections.md.

mod difference;
mod histories;
mod history;
mod late_rows;
pub(crate) mod replay;
mod rerun;

use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Int64Array, RecordBatch, StringArray};
use arrow_schema::DataType;
use weir_core::batch::event_time_index;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::correction::{allowed_lateness, without_changes};
use weir_graph::window_schema::WINDOW_START;
use weir_graph::{OperatorKind, PlannedOperator, WindowSpec};
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, Growth, StateError, StateScope, StateStores, StateTable};

use crate::rewind::Rewind;
use crate::time_order::TimeOrder;
use crate::window_rows::split_late;
use crate::{first_by_key, geofence, over, pattern, window};
pub(crate) use difference::surviving_rows;
use histories::Histories;
use late_rows::LateRows;
use replay::{Replayer, Span};

/// Builds the operator of one subtask.
pub(crate) fn create(
    planned: &PlannedOperator,
    kind: &OperatorKind,
    context: &OperatorContext,
) -> Result<Box<dyn Operator>> {
    let lateness_us = allowed_lateness(&planned.settings);
    let mut plain = OperatorContext {
        output: without_changes(&context.output),
        // Its state lives for one step, and must not spill.
        stores: StateStores::in_memory(),
        ..context.clone()
    };
    plain.inputs[0] = without_changes(&context.inputs[0]);
    let mut place = event_time_index(&plain.output);
    let operator = match kind {
        OperatorKind::Over(settings) => over::in_time_order(settings, &plain)?,
        OperatorKind::Pattern(settings) => pattern::replayable(settings, &plain)?,
        OperatorKind::Geofence(settings) => geofence::replayable(settings, &plain)?,
        OperatorKind::FirstByKey(settings) => {
            // An earlier row replaces the first one, whatever their times.
            place = None;
            first_by_key::by_event_time(settings, &plain)?
        }
        OperatorKind::Window(settings) => {
            if matches!(settings.window, WindowSpec::Session { .. }) {
                place = Some(plain.output.index_of(WINDOW_START)?);
            }
            window::replay::create(settings, &plain)?
        }
        _ => return Err(OperatorError::internal("this kind of operator cannot correct its results")),
    };
    let key = kind.partition_key().unwrap_or_default();
    let replayer = Replayer::new(operator, &key, place, &plain)?;
    let key_columns =
        key.iter().map(|name| context.inputs[0].index_of(name)).collect::<Result<Vec<_>, _>>()?;
    Ok(Box::new(Corrected {
        waiting: TimeOrder::new(&key_columns, context)?,
        histories: Histories::new(&key, lateness_us, context)?,
        late_rows: LateRows::new(&key, context)?,
        replayer,
        wrapped: PlannedOperator { inputs: plain.inputs, output: plain.output, ..planned.clone() },
        rewind: None,
        lateness_us,
        watermark: EventTime::MIN,
        reached: EventTime::MIN,
        piece_end: None,
        owes_watermark: false,
        owes_idle: false,
        growth: Growth::new(&context.stores),
        created_us: context.clock.wall_unix_us(),
    }))
}

struct Corrected {
    /// Rows and retractions ahead of the watermark.
    waiting: TimeOrder,
    histories: Histories,
    late_rows: LateRows,
    replayer: Replayer,
    /// The operator as it would be planned without corrections, and its rewind if the restore has one.
    wrapped: PlannedOperator,
    rewind: Option<Rewind>,
    lateness_us: i64,
    /// That of the input.
    watermark: EventTime,
    /// All keys have run up to this time.
    reached: EventTime,
    /// The rows up to this time have run, and the timers are next.
    piece_end: Option<EventTime>,
    owes_watermark: bool,
    /// The input became idle while a geofence waited for its fences.
    owes_idle: bool,
    growth: Growth,
    created_us: i64,
}

/// The table with the types of everything that is kept packed. Only a rewind fills its second column.
fn types_layout() -> Layout {
    let columns = vec![Column::new("types", DataType::Utf8), Column::new("rewound_after", DataType::Int64)];
    Layout::shared("packed-types", columns)
}

/// Prepares a table of a checkpoint for a rewind that forgets the times after `latest`. The states of keys
/// are packed, so the operator rewinds them itself when it restores them.
pub(crate) fn note_rewind(table: &mut StateTable, latest: EventTime) -> Result<()> {
    if table.name == histories::HEADS {
        // What is taken whole cannot be rewritten. Its rows follow.
        table.offered = None;
    } else if table.name == types_layout().name() {
        for rows in &mut table.batches {
            let rewound_after = Int64Array::from_value(latest.0, rows.num_rows());
            *rows =
                RecordBatch::try_new(rows.schema(), vec![rows.column(0).clone(), Arc::new(rewound_after)])?;
        }
    }
    Ok(())
}

impl Corrected {
    /// Rows up to this time are beyond the lateness when the watermark is at `watermark`.
    fn horizon(&self, watermark: EventTime) -> i64 {
        watermark.0.saturating_sub(self.lateness_us)
    }

    /// Does one piece of work. After the last it passes the watermark on, if there is a new one.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.growth.must_spill_between_steps(self.histories.size_bytes(), self.histories.has_spilled()) {
            self.growth.note_spill(self.histories.spill())?;
        }
        if self.late_rows.correct(&mut self.histories, &mut self.replayer, self.reached, out)? {
            return Ok(Progress::More);
        }
        if !self.replayer.operator.is_ready() {
            return Ok(Progress::Done);
        }
        if self.advance(out)? {
            return Ok(Progress::More);
        }
        if self.reached < EventTime::MAX && self.histories.expire_blocks(self.horizon(self.reached))? {
            return Ok(Progress::More);
        }
        self.growth.reset();
        if std::mem::take(&mut self.owes_watermark) {
            out.watermark(self.watermark);
        }
        if std::mem::take(&mut self.owes_idle) {
            out.idle(true);
        }
        Ok(Progress::Done)
    }

    /// Runs some rows or timers that the watermark has passed. Whether there was anything to do.
    fn advance(&mut self, out: &mut dyn Output) -> Result<bool> {
        if let Some(piece_end) = self.piece_end {
            let span = Span { from: self.reached.0, to: piece_end.0 };
            if !self.histories.run_due_keys(&mut self.replayer, span, out)? {
                self.reached = piece_end;
                self.piece_end = None;
            }
            return Ok(true);
        }
        if self.reached >= self.watermark {
            return Ok(false);
        }
        let mut piece_end = self.watermark;
        if let Some((batch, last)) = self.waiting.pop_whole_times(self.watermark)? {
            if self.waiting.is_due(self.watermark) {
                piece_end = last;
            }
            let span = Span { from: self.reached.0, to: piece_end.0 };
            self.histories.run_rows(&mut self.replayer, &batch, span, out)?;
        }
        self.piece_end = Some(piece_end);
        Ok(true)
    }

    fn correct_now(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.late_rows.begin_round(&self.replayer)?;
        self.step(out)
    }

    fn restore_types(&mut self, restored: &mut RestoredTables) -> Result<()> {
        let own = self.replayer.packed_types();
        for rows in restored.take(&types_layout())? {
            let mut types = rows.columns[0].as_string::<i32>().iter().flatten();
            if let Some(other) = types.find(|types| *types != own) {
                let message =
                    format!("the checkpoint keeps a past with the types {other}, and the job has {own}");
                return Err(StateError::incompatible(message).into());
            }
            if let Some(latest) = rows.columns[1].as_primitive::<Int64Type>().iter().flatten().next() {
                self.rewind = Some(Rewind::new(&self.wrapped, EventTime(latest)));
            }
        }
        Ok(())
    }
}

impl Operator for Corrected {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if input > 0 {
            self.replayer.pass_other_input(input, batch, out)?;
            return self.step(out);
        }
        let times = self.waiting.times(&batch.records).to_vec();
        let (batch, _, behind) = split_late(batch, times, |time| *time <= self.reached.0)?;
        self.waiting.push(batch, self.reached, out)?;
        let Some(behind) = behind else { return Ok(Progress::Done) };
        let horizon = self.horizon(self.reached);
        let times = self.waiting.times(&behind.records).to_vec();
        let (behind, times, too_late) = split_late(behind, times, |time| *time <= horizon)?;
        if let Some(too_late) = too_late {
            out.emit_to(OutputTag::Late, too_late);
        }
        self.late_rows.push(behind, &times);
        if self.late_rows.is_round_due() { self.correct_now(out) } else { Ok(Progress::Done) }
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX {
            self.replayer.operator.end_time_at(self.watermark);
        }
        self.watermark = self.watermark.max(watermark);
        self.owes_watermark = true;
        // A correction must leave before the watermark that would put it beyond the lateness downstream.
        let is_urgent = watermark == EventTime::MAX || self.late_rows.earliest() <= self.horizon(watermark);
        if is_urgent || self.late_rows.is_round_due() {
            self.late_rows.begin_round(&self.replayer)?;
        }
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        if !self.replayer.operator.is_ready() {
            self.owes_idle = is_idle;
            return Ok(());
        }
        // Nothing holds the watermark downstream back from now on.
        if is_idle {
            self.late_rows.begin_round(&self.replayer)?;
            while self.step(out)? == Progress::More {}
        }
        out.idle(is_idle);
        Ok(())
    }

    fn wake_at(&self) -> Option<Duration> {
        self.late_rows.next_round()
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.correct_now(out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.correct_now(out)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.replayer.pass_barrier(out)?;
        self.correct_now(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        if !self.late_rows.is_empty() {
            return Err(OperatorError::internal("a barrier came before all corrections were emitted"));
        }
        let types = StringArray::from(vec![self.replayer.packed_types()]);
        let mut tables = vec![
            types_layout().shared_table(vec![Arc::new(types), Arc::new(Int64Array::new_null(1))])?.into(),
            self.waiting.freeze(),
        ];
        tables.extend(self.histories.freeze()?);
        tables.extend(self.replayer.operator.shared_tables()?);
        Ok(tables)
    }

    fn spill(&mut self) -> Result<()> {
        self.waiting.spill()?;
        self.histories.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.histories.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let is_own =
            |table: &StateTable| table.scope == StateScope::Keyed || table.name == types_layout().name();
        let (own, shared): (Vec<_>, Vec<_>) = tables.into_iter().partition(is_own);
        if !shared.is_empty() {
            self.replayer.operator.restore(shared, EventTime::MIN)?;
        }
        self.watermark = watermark;
        if self.replayer.operator.is_ready() {
            self.reached = watermark;
        } else {
            self.owes_watermark = watermark > EventTime::MIN;
        }
        let mut restored = RestoredTables::new(own);
        self.restore_types(&mut restored)?;
        let horizon = if self.reached < EventTime::MAX { self.horizon(self.reached) } else { i64::MIN };
        let rewind = self.rewind.as_ref().map(|rewind| |state: &[u8]| self.replayer.rewound(state, rewind));
        self.histories.restore(&mut restored, horizon, rewind)?;
        self.waiting.restore(&mut restored, self.created_us)?;
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        let own = self.waiting.size_bytes() + self.histories.size_bytes() + self.late_rows.size_bytes();
        own + self.replayer.operator.state_bytes()
    }
}

#[cfg(test)]
mod tests;
