//! The results of a quality operator: for each window and rule, how many rows have broken it, and whether
//! that is an alert. Built by `create`. The planner puts one subtask of it behind all subtasks of `quality`,
//! whose counts it adds up. So results do not depend on the parallelism, nor on where a job was restored.
//!
//! A window is reported when the watermark closes it. Rules about the number of rows also judge windows
//! without rows, from the first window with rows on: that nothing came is what they are for.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, Int64Array, StringArray};
use arrow_schema::DataType;
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_core::{Batch, EventTime, metric};
use weir_graph::WindowSpec;
use weir_graph::quality::{Check, Quality, Rule};
use weir_graph::window_schema::{WINDOW_END, WINDOW_START};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::StateTable;
use weir_state::layout::{Column, Layout, RestoredTables};

use crate::window_rows::Bounds;

mod judge;

use judge::{Judgement, ResultRows, judge};

/// After this many windows without rows, one after another, nothing more is reported until rows come again.
/// Otherwise one row from a far future would be followed by millions of empty windows.
const EMPTY_WINDOWS_MAX: i64 = if cfg!(test) { 5 } else { 1_000 };

/// Builds the operator, which has one subtask.
pub fn create(quality: &Quality, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let last_of = |rule: &Rule| match &rule.check {
        Check::RowCount(count) => Some(count.last),
        _ => None,
    };
    let (size, slide) = match quality.window {
        WindowSpec::Hop { size, slide, .. } => (size, slide),
        window => (window.slice(), window.slice()),
    };
    Ok(Box::new(QualityResults {
        rules: quality.rules.clone(),
        window: quality.window,
        size,
        slide,
        open: BTreeMap::new(),
        past: PastWindows { kept: quality.rules.iter().filter_map(last_of).max(), ..PastWindows::default() },
        watermark: EventTime::MIN,
        batch_rows: context.batch_rows,
        origin_us: 0,
        gauges: context.gauges.clone(),
        late: 0,
    }))
}

struct QualityResults {
    rules: Vec<Rule>,
    window: WindowSpec,
    /// **Units**: microseconds.
    size: i64,
    /// From the end of a window to that of the next. **Units**: microseconds.
    slide: i64,
    open: BTreeMap<Bounds, WindowCount>,
    past: PastWindows,
    watermark: EventTime,
    batch_rows: usize,
    origin_us: i64,
    gauges: Gauges,
    /// Rows that came when all their windows were closed. They were checked, but are in no result.
    late: i64,
}

/// What is known of one window.
#[derive(Clone, Debug, Default)]
struct WindowCount {
    rows: i64,
    /// Rows that have broken each rule.
    failures: Vec<i64>,
}

/// The windows that were reported last, for rules about the number of rows.
#[derive(Debug, Default)]
struct PastWindows {
    /// How many are kept; `None` when there is no such rule.
    kept: Option<usize>,
    /// Their ends and their rows, oldest first.
    windows: VecDeque<(i64, i64)>,
    /// The end of the last one with rows.
    filled_end: i64,
}

impl PastWindows {
    fn push(&mut self, end: i64, rows: i64) {
        let Some(kept) = self.kept else { return };
        if rows > 0 {
            self.filled_end = end;
        }
        self.windows.push_back((end, rows));
        while self.windows.len() > kept {
            self.windows.pop_front();
        }
    }
}

impl QualityResults {
    /// Adds a count to all windows of a slice that are still open.
    fn add(&mut self, slice_start: i64, rule: Option<&str>, count: i64) {
        let rule = match rule {
            Some(name) => match self.rules.iter().position(|rule| rule.name == name) {
                Some(rule) => Some(rule),
                // The job had this rule before it was changed.
                None => return,
            },
            None => None,
        };
        let mut is_late = true;
        for (start, end) in self.window.windows_of_slice(slice_start) {
            is_late &= !self.add_to(Bounds { end, start }, rule, count);
        }
        if is_late && rule.is_none() {
            self.late += count;
            self.gauges.set(metric::RECORDS_LATE, &[], self.late as f64);
        }
    }

    /// Adds a count to a window, unless it is closed. Returns whether it was open.
    fn add_to(&mut self, bounds: Bounds, rule: Option<usize>, count: i64) -> bool {
        if bounds.is_closed(self.watermark.0) {
            return false;
        }
        let empty = || WindowCount { rows: 0, failures: vec![0; self.rules.len()] };
        let window = self.open.entry(bounds).or_insert_with(empty);
        match rule {
            Some(rule) => window.failures[rule] += count,
            None => window.rows += count,
        }
        true
    }

    /// Takes the next window that the watermark has closed.
    fn next_closed(&mut self) -> Option<(Bounds, WindowCount)> {
        let first = self.open.keys().next().copied();
        let empty = self.past.windows.back().map(|(end, _)| end + self.slide).filter(|end| {
            let is_wanted = end - self.past.filled_end <= EMPTY_WINDOWS_MAX * self.slide;
            // At the end of the input nothing follows the last window with rows.
            let is_next = first.map_or(self.watermark < EventTime::MAX, |first| *end < first.end);
            is_wanted && is_next
        });
        let bounds = match empty {
            Some(end) => Bounds { end, start: end - self.size },
            None => first?,
        };
        if !bounds.is_closed(self.watermark.0) {
            return None;
        }
        let nothing = || WindowCount { rows: 0, failures: vec![0; self.rules.len()] };
        Some((bounds, self.open.remove(&bounds).unwrap_or_else(nothing)))
    }

    /// Reports some of the windows that are closed. After the last it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let mut results = ResultRows::default();
        let progress = loop {
            if results.len() >= self.batch_rows {
                break Progress::More;
            }
            let Some((bounds, window)) = self.next_closed() else { break Progress::Done };
            self.report(bounds, &window, &mut results);
            self.past.push(bounds.end, window.rows);
        };
        if results.len() > 0 {
            out.emit(Batch::new(results.finish()?, self.origin_us));
        }
        if progress == Progress::Done {
            out.watermark(self.watermark);
        }
        Ok(progress)
    }

    fn report(&self, bounds: Bounds, window: &WindowCount, results: &mut ResultRows) {
        for (rule, failures) in self.rules.iter().zip(&window.failures) {
            let past = self.past.windows.iter().map(|(_, rows)| *rows);
            let Some(judgement) = judge(rule, window.rows, *failures, past) else { continue };
            let Judgement { message, .. } = &judgement;
            let labels = [("rule", rule.name.as_str()), ("severity", rule.severity.name())];
            self.gauges.set(metric::IS_ALERT, &labels, f64::from(u8::from(message.is_some())));
            results.push(rule, bounds, window.rows, judgement);
        }
    }
}

/// The table of a checkpoint with the counts of open windows. Without a rule a count is that of all rows.
fn open_table() -> Layout {
    let time = |name| Column::new(name, event_time_type());
    let columns = vec![
        time(WINDOW_START),
        time(WINDOW_END),
        Column::new("rule", DataType::Utf8),
        Column::new("count", DataType::Int64),
    ];
    Layout::shared("open", columns)
}

/// The table of a checkpoint with the windows that were reported last.
fn past_table() -> Layout {
    let columns = vec![
        Column::new(WINDOW_END, event_time_type()),
        Column::new("rows", DataType::Int64),
        Column::new("filled_end", event_time_type()),
    ];
    Layout::shared("past", columns)
}

fn times(times: impl Iterator<Item = i64>) -> ArrayRef {
    Arc::new(EventTimeArray::from_iter_values(times).with_timezone("UTC"))
}

fn times_of(column: &ArrayRef) -> &[i64] {
    column.as_primitive::<TimestampMicrosecondType>().values()
}

impl Operator for QualityResults {
    fn process(&mut self, _input: usize, batch: Batch, _out: &mut dyn Output) -> Result<Progress> {
        self.origin_us = batch.origin_us;
        let columns = batch.records.columns();
        let (rules, counts) =
            (columns[1].as_string::<i32>(), columns[2].as_primitive::<Int64Type>().values());
        for ((slice_start, rule), count) in times_of(&columns[0]).iter().zip(rules).zip(counts) {
            self.add(*slice_start, rule, *count);
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = watermark;
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn snapshot(&mut self) -> Result<Vec<StateTable>> {
        let (mut bounds, mut rules, mut counts) = (Vec::new(), Vec::new(), Vec::new());
        for (window, count) in &self.open {
            let failures = self.rules.iter().map(|rule| Some(rule.name.as_str())).zip(&count.failures);
            for (rule, count) in [(None, &count.rows)].into_iter().chain(failures) {
                bounds.push(*window);
                rules.push(rule);
                counts.push(*count);
            }
        }
        let open = vec![
            times(bounds.iter().map(|window| window.start)),
            times(bounds.iter().map(|window| window.end)),
            Arc::new(StringArray::from(rules)),
            Arc::new(Int64Array::from(counts)),
        ];
        let past = &self.past.windows;
        let past = vec![
            times(past.iter().map(|(end, _)| *end)),
            Arc::new(past.iter().map(|(_, rows)| Some(*rows)).collect::<Int64Array>()) as ArrayRef,
            times(past.iter().map(|_| self.past.filled_end)),
        ];
        Ok(vec![open_table().shared_table(open)?, past_table().shared_table(past)?])
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.watermark = watermark;
        let mut restored = RestoredTables::new(tables);
        for rows in restored.take(&open_table())? {
            let [starts, ends] = [0, 1].map(|column| times_of(&rows.columns[column]));
            let (rules, counts) =
                (rows.columns[2].as_string::<i32>(), rows.columns[3].as_primitive::<Int64Type>().values());
            for row in 0..rows.row_count {
                let name = rules.is_valid(row).then(|| rules.value(row));
                let rule = self.rules.iter().position(|rule| Some(rule.name.as_str()) == name);
                // Counts of a rule that the job no longer has are of no use.
                if name.is_none() || rule.is_some() {
                    self.add_to(Bounds { end: ends[row], start: starts[row] }, rule, counts[row]);
                }
            }
        }
        for rows in restored.take(&past_table())? {
            let counts = rows.columns[1].as_primitive::<Int64Type>().values();
            for (end, count) in times_of(&rows.columns[0]).iter().zip(counts) {
                self.past.push(*end, *count);
            }
            self.past.filled_end = times_of(&rows.columns[2]).last().copied().unwrap_or_default();
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.open.len() * (size_of::<(Bounds, WindowCount)>() + self.rules.len() * size_of::<i64>())
    }
}

#[cfg(test)]
mod tests;
