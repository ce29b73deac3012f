//! The tables of window operators in checkpoints, for whole windows and both phases.
//!
//! `slices` and `sessions` are keyed and belong to the whole operator or its final phase. `local` belongs to
//! the local phase. `windows` says which windows the state belongs to. A job may get or lose its local phase
//! when its parallelism changes. So each part ignores the tables of the other, and the local phase reads how
//! far the windows had come.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{ArrayRef, BooleanArray, Int64Array, StringArray};
use arrow_buffer::ScalarBuffer;
use arrow_schema::DataType;
use weir_core::batch::event_time_type;
use weir_core::key_hash::hash_columns;
use weir_core::{EventTime, KeyGroupRange};
use weir_graph::window_schema::{SESSION_LAST, SESSION_START, SLICE_START};
use weir_graph::{WindowSpec, notation};
use weir_operator_api::{OperatorContext, OperatorError, Result};
use weir_state::layout::{Column, Layout, RestoredTables, StateRows, group_of};
use weir_state::{KeyTable, StateError, StateTable};

use super::groups::GroupShape;
use super::rows::{Rows, Values};

/// What an engine knows of its subtask.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowContext {
    key_group_count: u32,
    /// The key groups of the subtask.
    pub(crate) owned: KeyGroupRange,
    /// When the operator was made. Results of restored rows get this time.
    pub(crate) created_us: i64,
}

impl WindowContext {
    pub(crate) fn of(context: &OperatorContext) -> Self {
        WindowContext {
            key_group_count: context.key_group_count,
            owned: context.key_groups,
            created_us: context.clock.wall_unix_us(),
        }
    }

    /// The number of key groups of the job.
    pub(crate) fn key_group_count(&self) -> u32 {
        self.key_group_count
    }

    /// The key groups of some keys of a table.
    pub(crate) fn key_groups(&self, keys: &KeyTable, ids: &[u32]) -> Vec<u32> {
        keys.map_hashes(ids, |hash| group_of(hash, self.key_group_count))
    }

    /// The key groups of keys that are given as columns. Without columns there is one key.
    pub(crate) fn key_groups_of(&self, keys: &[ArrayRef], row_count: usize) -> Result<Vec<u32>> {
        let mut hashes = Vec::new();
        hash_columns(keys, &mut hashes)?;
        hashes.resize(row_count, 0);
        Ok(hashes.into_iter().map(|hash| group_of(hash, self.key_group_count)).collect())
    }
}

/// Groups by slice: keys, `slice_start`, partials.
pub(crate) fn slices(shape: &GroupShape) -> Layout {
    let start = Column::new(SLICE_START, event_time_type());
    Layout::keyed("slices", shape.key_columns().chain([start]).chain(shape.partial_columns()).collect())
}

/// Groups by session: keys, `session_start`, `session_last`, `is_fired`, partials.
pub(crate) fn sessions(shape: &GroupShape) -> Layout {
    let bounds = [SESSION_START, SESSION_LAST].map(|name| Column::new(name, event_time_type()));
    let is_fired = Column::new("is_fired", DataType::Boolean);
    let columns = shape.key_columns().chain(bounds).chain([is_fired]).chain(shape.partial_columns());
    Layout::keyed("sessions", columns.collect())
}

fn windows() -> Layout {
    let columns = vec![
        Column::new("windows", DataType::Utf8),
        Column::new("allowed_lateness_us", DataType::Int64),
        Column::new("watermark_unix_us", DataType::Int64),
    ];
    Layout::shared("windows", columns)
}

fn local() -> Layout {
    Layout::shared("local", vec![Column::new("was_idle", DataType::Boolean)])
}

impl GroupShape {
    fn key_columns(&self) -> impl Iterator<Item = Column> {
        Column::keys(self.key_names.iter().map(String::as_str).zip(&self.key_types))
    }

    /// The columns of all partials. Their names contain the function: a minimum must not become a maximum.
    fn partial_columns(&self) -> impl Iterator<Item = Column> {
        self.calls.iter().flat_map(|call| {
            let function = call.function.to_string().replace(' ', "-");
            let column = move |field: &arrow_schema::Field| {
                Column::optional(format!("agg.{function}.{}", field.name()), field.data_type().clone())
            };
            call.partial_fields().iter().map(column).collect::<Vec<_>>()
        })
    }
}

/// The windows of the state, and how far they have come.
pub(crate) fn windows_table(window: WindowSpec, allowed_lateness: i64, watermark: i64) -> Result<StateTable> {
    // Checkpoints hold this text, so it cannot change. Messages show it by `shown_window`.
    let name = match window {
        WindowSpec::Tumble { size, offset } => format!("tumble size {size} us, offset {offset} us"),
        WindowSpec::Hop { size, slide, offset } => {
            format!("hop size {size} us, slide {slide} us, offset {offset} us")
        }
        WindowSpec::Cumulate { size, step, offset } => {
            format!("cumulate size {size} us, step {step} us, offset {offset} us")
        }
        WindowSpec::Session { gap } => format!("session gap {gap} us"),
        WindowSpec::Same => "same".to_owned(),
    };
    let columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from(vec![name])),
        Arc::new(Int64Array::from(vec![allowed_lateness])),
        Arc::new(Int64Array::from(vec![watermark])),
    ];
    Ok(windows().shared_table(columns)?)
}

/// A window as [`windows_table`] stores it, with its microseconds in the units that users write.
fn shown_window(stored: &str, allowed_lateness: i64) -> String {
    let in_units = |part: &str| {
        let (name, micros) = part.strip_suffix(" us")?.rsplit_once(' ')?;
        Some(format!("{name} {}", notation::duration(micros.parse().ok()?)))
    };
    let parts = stored.split(", ").map(|part| in_units(part).unwrap_or_else(|| part.to_owned()));
    format!("{}, allowed lateness {}", Vec::from_iter(parts).join(", "), notation::duration(allowed_lateness))
}

/// Compares the windows of a checkpoint with those of the job.
///
/// **Errors**: `state-incompatible` if they differ: the rows of a slice cannot be separated again.
pub(crate) fn check_windows(restored: &mut RestoredTables, own: &StateTable) -> Result<()> {
    restored.ignore(&local());
    let own = &own.batches[0];
    for rows in restored.take(&windows())? {
        let (names, latenesses) =
            (rows.columns[0].as_string::<i32>(), rows.columns[1].as_primitive::<Int64Type>());
        let (name, lateness) =
            (own.column(0).as_string::<i32>().value(0), own.column(1).as_primitive::<Int64Type>());
        for row in 0..rows.row_count {
            if names.value(row) != name || latenesses.value(row) != lateness.value(0) {
                let message = format!(
                    "the windows of the checkpoint ({}) are not those of the job ({})",
                    shown_window(names.value(row), latenesses.value(row)),
                    shown_window(name, lateness.value(0))
                );
                return Err(StateError::incompatible(message).into());
            }
        }
    }
    Ok(())
}

/// Reads keys, times and partials. Returns the rows, with the first time column as their times, and the last
/// time column.
pub(crate) fn read_groups(
    rows: &StateRows,
    shape: &GroupShape,
    time_columns: usize,
) -> Result<(Rows, ScalarBuffer<i64>)> {
    let key_count = shape.key_types.len();
    let partial_count: usize = shape.calls.iter().map(|call| call.partial_fields().len()).sum();
    let times = |index: usize| {
        rows.columns[key_count + index].as_primitive::<TimestampMicrosecondType>().values().clone()
    };
    let partials = Values::Partials(rows.columns[rows.columns.len() - partial_count..].to_vec());
    Ok((Rows::new(rows.columns[..key_count].to_vec(), times(0), partials)?, times(time_columns - 1)))
}

/// What a local phase knows of how far the final phase may have come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinalPhaseProgress {
    /// Rows that this time closes are passed on as rows.
    pub(crate) watermark: i64,
    /// The watermark here says nothing about the final phase any more. All rows are passed on as rows.
    pub(crate) was_idle: bool,
}

impl FinalPhaseProgress {
    /// At the beginning of a job.
    pub(crate) fn none() -> Self {
        FinalPhaseProgress { watermark: i64::MIN, was_idle: false }
    }

    /// The state of a local phase.
    pub(crate) fn snapshot(&self) -> Result<Vec<StateTable>> {
        let was_idle: ArrayRef = Arc::new(BooleanArray::from(vec![self.was_idle]));
        Ok(vec![local().shared_table(vec![was_idle])?])
    }

    /// The state after a restore. The watermark of the windows decides, if the checkpoint has it. Otherwise
    /// the flags of the subtasks do. Without a local phase there are none, and nothing is known.
    pub(crate) fn restore(shape: &GroupShape, tables: Vec<StateTable>, watermark: EventTime) -> Result<Self> {
        let mut restored = RestoredTables::new(tables);
        let is_known = restored.has(&windows());
        let had_local = restored.has(&local());
        let mut progressed = FinalPhaseProgress { watermark: watermark.0, was_idle: !is_known && !had_local };
        for rows in restored.take(&windows())? {
            let reached = rows.columns[2].as_primitive::<Int64Type>().values().iter().max();
            progressed.watermark = progressed.watermark.max(reached.copied().unwrap_or(i64::MIN));
        }
        for rows in restored.take(&local())? {
            progressed.was_idle |= !is_known && rows.columns[0].as_boolean().true_count() > 0;
        }
        restored.ignore(&slices(shape));
        restored.ignore(&sessions(shape));
        restored.finish()?;
        Ok(progressed)
    }

    /// The watermark here has come this far.
    pub(crate) fn advance(&mut self, watermark: EventTime) {
        self.watermark = self.watermark.max(watermark.0);
    }
}

/// The error for a snapshot between the pieces of a result.
pub(crate) fn while_emitting() -> OperatorError {
    OperatorError::internal("a barrier came before everything was emitted")
}
