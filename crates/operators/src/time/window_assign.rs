//! `window_assign`: each row once for each window that it is in, with the bounds of that window.
//!
//! Watermarks pass as they are, because the last microsecond of a window is not before any of its rows. No
//! row is late here: the operator that closes the windows decides that.

use arrow_array::UInt32Array;
use weir_core::Batch;
use weir_graph::WindowSpec;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};

use super::{TimeColumns, event_times};
use crate::long_rows::{rows_at_once, widest_row};

pub(super) struct WindowAssign {
    size: i64,
    /// Distance between the ends of windows.
    step: i64,
    offset: i64,
    /// Whether all windows of a row begin together.
    is_cumulative: bool,
    columns: TimeColumns,
    batch_rows: usize,
    pending: Option<PendingBatch>,
}

struct PendingBatch {
    batch: Batch,
    row: usize,
    /// Windows of `row` that were emitted.
    window: i64,
    rows_at_once: usize,
}

/// The windows of one row: the first one, and how many there are.
struct RowWindows {
    start: i64,
    end: i64,
    count: i64,
}

impl WindowAssign {
    pub(super) fn new(window: WindowSpec, columns: TimeColumns, context: &OperatorContext) -> Result<Self> {
        let (size, step, offset, is_cumulative) = match window {
            WindowSpec::Tumble { size, offset } => (size, size, offset, false),
            WindowSpec::Hop { size, slide, offset } => (size, slide, offset, false),
            WindowSpec::Cumulate { size, step, offset } => (size, step, offset, true),
            other => return Err(OperatorError::internal(format!("{other:?} cannot be assigned to a row"))),
        };
        let batch_rows = context.batch_rows.max(1);
        Ok(WindowAssign { size, step, offset, is_cumulative, columns, batch_rows, pending: None })
    }

    #[inline]
    fn floor(&self, time: i64, period: i64) -> i64 {
        time - (time - self.offset).rem_euclid(period)
    }

    #[inline]
    fn windows(&self, time: i64) -> RowWindows {
        if self.is_cumulative {
            let start = self.floor(time, self.size);
            let passed = (time - start) / self.step;
            RowWindows { start, end: start + (passed + 1) * self.step, count: self.size / self.step - passed }
        } else {
            let start = self.floor(time - self.size, self.step) + self.step;
            RowWindows { start, end: start + self.size, count: (time - start) / self.step + 1 }
        }
    }

    /// Emits some rows of the pending batch.
    fn emit_piece(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let Some(mut pending) = self.pending.take() else { return Ok(Progress::Done) };
        let times = event_times(&pending.batch)?;
        let start_step = if self.is_cumulative { 0 } else { self.step };
        let (mut rows, mut starts, mut ends) = (Vec::new(), Vec::new(), Vec::new());
        while pending.row < times.len() && rows.len() < pending.rows_at_once {
            let windows = self.windows(times[pending.row]);
            let until = windows.count.min(pending.window + (pending.rows_at_once - rows.len()) as i64);
            for window in pending.window..until {
                rows.push(pending.row as u32);
                starts.push(windows.start + window * start_step);
                ends.push(windows.end + window * self.step);
            }
            pending.window = if until == windows.count { 0 } else { until };
            pending.row += usize::from(until == windows.count);
        }
        let repeated = pending.batch.take(&UInt32Array::from(rows))?;
        let last = ends.iter().map(|end| end - 1).collect();
        out.emit(repeated.with_columns(self.columns.add(&repeated.records, [starts, ends, last])?));
        if pending.row == times.len() {
            return Ok(Progress::Done);
        }
        self.pending = Some(pending);
        Ok(Progress::More)
    }
}

impl Operator for WindowAssign {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if self.size == self.step {
            // Each row has one window, so no column is copied.
            let times = event_times(&batch)?;
            let starts: Vec<i64> = times.iter().map(|time| self.floor(*time, self.size)).collect();
            let after = |distance: i64| starts.iter().map(|start| start + distance).collect();
            let (ends, last) = (after(self.size), after(self.size - 1));
            out.emit(batch.with_columns(self.columns.add(&batch.records, [starts, ends, last])?));
            return Ok(Progress::Done);
        }
        let rows_at_once = rows_at_once(self.batch_rows, widest_row(&batch.records));
        self.pending = Some(PendingBatch { batch, row: 0, window: 0, rows_at_once });
        self.emit_piece(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.emit_piece(out)
    }
}
