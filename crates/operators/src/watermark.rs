//! Names the event-time column and makes watermarks. Built by `create`. It runs in the chain of a source,
//! which tells it about splits. [`tracker`] makes the decisions.
//!
//! Rows without a usable time are bad records. So after this operator every row has a valid event time.
//!
//! Time has come as far as the greatest event time, or the greatest value of the expression `progress`.
//! Rows that are ahead of their arrival are kept, but do not count for that (`arrival`). While the source has
//! no rows, time may follow the wall clock (`quiet`).
//!
//! A watermark follows each batch. With `per_row` the same rows are late as if one followed each row: a batch
//! is cut before the rows that the rows before them would make late, and nowhere else.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_array::builder::BooleanBufferBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType, UInt32Type};
use arrow_array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, UInt32Array};
use arrow_buffer::ScalarBuffer;
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{DataType, SchemaRef};
use arrow_select::filter::filter;
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_core::planted::{self, planted};
use weir_core::{ArrivalTimes, Batch, Clock, EventTime, SplitIndex, metric};
use weir_expr::Expression;
use weir_graph::config::latest_plausible_watermark;
use weir_graph::descriptor::WatermarkStrategy;
use weir_graph::rebuild::Ceiling;
use weir_operator_api::capability::{Coordinated, Request, SplitTracker};
use weir_operator_api::{
    AlignedPosition, Gauges, Operator, OperatorContext, OperatorError, Output, Progress, Result, SplitEvent,
};
use weir_state::StateTable;
use weir_state::layout::{Column, Layout, RestoredTables, StateRows};

use crate::bad_rows::{bad_rows, isolate};
use crate::functions::functions;
use crate::rewind::forget_clocks;

mod arrival;
mod lead;
mod quiet;
pub mod tracker;

use arrival::{ArrivalGuard, arrival_times_in};
use quiet::QuietWatch;
use tracker::{Idleness, SplitState, WatermarkTracker};

/// The code for an event time that is missing or outside the years 1 to 9999.
pub const BAD_TIME: &str = "bad-record-time";
/// The code for an event time that is further ahead than `max_future_skew`.
pub const BAD_FUTURE: &str = "bad-record-future";

/// Builds the operator of one subtask.
pub fn create(strategy: &WatermarkStrategy, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let compile = |sql: &str, schema: &SchemaRef| {
        let expression = functions(context).expression(sql, schema).map(Time::Expression);
        expression.map_err(|error| {
            OperatorError::internal("a planned time expression does not compile").because(error)
        })
    };
    let time = match &strategy.time {
        Some(sql) => compile(sql, input)?,
        None => Time::Column(input.index_of(&strategy.column)?),
    };
    let place = context.output.index_of(&strategy.column)?;
    let is_new = input.index_of(&strategy.column).is_err();
    let width = input.fields().len() + usize::from(is_new);
    if context.output.fields().len() != width || (is_new && place + 1 != width) {
        return Err(OperatorError::internal(
            "the output of a watermark operator is not its input with an event time",
        ));
    }
    let advance_when_idle = strategy.advance_when_idle.filter(|_| strategy.ceiling.is_none());
    Ok(Box::new(Watermark {
        time,
        progress: strategy.progress.as_ref().map(|sql| compile(sql, &context.output)).transpose()?,
        place,
        is_new,
        output: context.output.clone(),
        max_future_skew_us: strategy.max_future_skew,
        arrival_column: strategy.arrival_time.as_ref().map(|name| input.index_of(name)).transpose()?,
        guard: ArrivalGuard::new(strategy, context)?,
        early_count: 0,
        quiet: advance_when_idle.map(|us| QuietWatch::new(us, context.clock.wall_unix_us())),
        per_row_disorder_us: strategy.per_row.then_some(strategy.max_out_of_orderness),
        clock: context.clock.clone(),
        tracker: WatermarkTracker::new(strategy.max_out_of_orderness, strategy.idle_timeout)
            .with_straggler_timeout(strategy.straggler_timeout)
            .with_max_drift(strategy.max_drift)
            .with_ceiling(strategy.ceiling)
            .with_parallelism(context.parallelism),
        group: strategy.max_drift.map(|_| match &strategy.alignment_group {
            Some(group) => format!("group {group}"),
            None => format!("operator {}", context.uid),
        }),
        gauges: context.gauges.clone(),
        slowest: None,
        stalled_us: 0,
        splits: Layout::shared("splits", split_columns()),
        ended: Layout::shared(
            "ended",
            vec![Column::new("watermark_unix_us", DataType::Int64), punctual_column()],
        ),
    }))
}

/// The origin of a time.
enum Time {
    Column(usize),
    Expression(Expression),
}

struct Watermark {
    time: Time,
    /// How far time has come with a row of the output, unless its event time says so.
    progress: Option<Time>,
    /// Index of the event-time column in the output.
    place: usize,
    /// Whether that column is appended to the columns of the input. Otherwise it replaces one.
    is_new: bool,
    output: SchemaRef,
    max_future_skew_us: Option<i64>,
    /// Index of the column `arrival_time` in the input.
    arrival_column: Option<usize>,
    guard: Option<ArrivalGuard>,
    early_count: usize,
    quiet: Option<QuietWatch>,
    /// The allowed disorder, if rows are late as if a watermark followed each of them.
    per_row_disorder_us: Option<i64>,
    clock: Arc<dyn Clock>,
    tracker: WatermarkTracker,
    /// The sources that wait for each other.
    group: Option<String>,
    gauges: Gauges,
    /// The split that holds the watermark, and how long the source has waited since that last changed.
    slowest: Option<(SplitIndex, EventTime)>,
    stalled_us: i64,
    /// The tables of a checkpoint: splits that are not finished, and the greatest watermark of those that
    /// are.
    splits: Layout,
    ended: Layout,
}

/// Rows of the output with their times.
struct TimedRows {
    batch: Batch,
    /// Their event times.
    times: ScalarBuffer<i64>,
    /// How far time has come with each, or `i64::MIN`, and the greatest of these.
    reached: ScalarBuffer<i64>,
    greatest: i64,
}

impl TimedRows {
    fn set_reached(&mut self, reached: ScalarBuffer<i64>) {
        (_, self.greatest) = bounds(&reached);
        self.reached = reached;
    }
}

impl Time {
    /// The time column of a batch, and the batch without the rows for which the expression fails. `None` if
    /// it fails for all.
    fn evaluate(&self, batch: Batch, out: &mut dyn Output) -> Result<Option<(Batch, ArrayRef)>> {
        let expression = match self {
            Time::Column(index) => {
                let time = batch.records.column(*index).clone();
                return Ok(Some((batch, time)));
            }
            Time::Expression(expression) => expression,
        };
        if let Ok(time) = expression.evaluate(&batch.records) {
            return Ok(Some((batch, time)));
        }
        let Some(good) = isolate(std::iter::once(expression), &batch, out)? else { return Ok(None) };
        let time = expression.evaluate(&good.records).map_err(|error| {
            OperatorError::internal("a time expression failed on rows it had accepted").because(error)
        })?;
        Ok(Some((good, time)))
    }
}

impl Watermark {
    /// The rows of the output; `None` if all rows are bad.
    fn timed(&self, batch: Batch, out: &mut dyn Output) -> Result<Option<TimedRows>> {
        let Some((batch, raw)) = self.time.evaluate(batch, out)? else { return Ok(None) };
        let Some((batch, times, greatest)) = self.check(batch, &raw, out)? else { return Ok(None) };
        let with_times = |batch: Batch| {
            let times = batch.records.column(self.place).as_primitive::<TimestampMicrosecondType>();
            let times = times.values().clone();
            TimedRows { batch, reached: times.clone(), times, greatest }
        };
        let timed = batch.with_columns(self.output(&batch.records, times)?);
        let Some(progress) = &self.progress else { return Ok(Some(with_times(timed))) };
        let Some((timed, raw)) = progress.evaluate(timed, out)? else { return Ok(None) };
        // Null says nothing about time. Neither does a value that no event time may have.
        let usable = EventTime::SANE_MIN.0..=self.latest();
        let reached = to_event_time(&raw)?;
        let reached = reached.as_primitive::<TimestampMicrosecondType>().iter();
        let reached: ScalarBuffer<i64> =
            reached.map(|time| time.filter(|time| usable.contains(time)).unwrap_or(i64::MIN)).collect();
        let mut rows = with_times(timed);
        rows.set_reached(reached);
        Ok(Some(rows))
    }

    /// The arrival times that `max_future_skew` counts from. Those that a source notes are not among them: a
    /// producer may set any timestamp, and a valid row must not become a bad record by that.
    fn named_arrival_times(&self, batch: &Batch) -> Result<Option<ArrivalTimes>> {
        let column = self.arrival_column.filter(|_| self.max_future_skew_us.is_some());
        let unknown = ArrivalTimes::All(ArrivalTimes::UNKNOWN);
        column.map(|column| arrival_times_in(batch.records.column(column), &unknown)).transpose()
    }

    fn latest(&self) -> i64 {
        let skewed = self.max_future_skew_us.map(|skew_us| self.clock.wall_unix_us().saturating_add(skew_us));
        skewed.unwrap_or(i64::MAX).min(EventTime::SANE_MAX.0)
    }

    /// Removes rows without a usable time and reports them. Returns the other rows, their times and the
    /// greatest of these.
    fn check(
        &self,
        batch: Batch,
        raw: &ArrayRef,
        out: &mut dyn Output,
    ) -> Result<Option<(Batch, ArrayRef, i64)>> {
        let times = to_event_time(raw)?;
        let values = times.as_primitive::<TimestampMicrosecondType>();
        let latest = self.latest();
        if values.is_empty() {
            return Ok(None);
        }
        let arrivals = self.named_arrival_times(&batch)?;
        if values.null_count() == 0 {
            let (least, greatest) = bounds(values.values());
            let skew_us = self.max_future_skew_us.unwrap_or(0);
            let is_any_ahead = arrivals.as_ref().is_some_and(|arrivals| {
                let mut times = values.values().iter().enumerate();
                times.any(|(row, time)| time.saturating_sub(skew_us) > arrivals.get(row))
            });
            if least >= EventTime::SANE_MIN.0 && greatest <= latest && !is_any_ahead {
                return Ok(Some((batch, times, greatest)));
            }
        }
        let (is_good, bad_time, bad_future) = self.sort_out(values, raw, arrivals.as_ref());
        for (code, bad) in [(BAD_TIME, bad_time), (BAD_FUTURE, bad_future)] {
            if !bad.is_empty() {
                out.bad(bad_rows(code, &batch, bad)?);
            }
        }
        if is_good.true_count() == 0 {
            return Ok(None);
        }
        let times = filter(&times, &is_good)?;
        let (_, greatest) = bounds(times.as_primitive::<TimestampMicrosecondType>().values());
        Ok(Some((batch.filter(&is_good)?, times, greatest)))
    }

    fn sort_out(
        &self,
        times: &EventTimeArray,
        raw: &ArrayRef,
        arrivals: Option<&ArrivalTimes>,
    ) -> (BooleanArray, BadRows, BadRows) {
        let now_us = self.clock.wall_unix_us();
        let mut is_good = BooleanBufferBuilder::new(times.len());
        let (mut bad_time, mut bad_future) = (Vec::new(), Vec::new());
        for row in 0..times.len() {
            let time = times.is_valid(row).then(|| times.value(row));
            let problem = match time {
                None if raw.is_null(row) => Some("the event time is null".to_owned()),
                None => Some("the event time does not fit into microseconds".to_owned()),
                Some(time) if !EventTime(time).is_sane() => {
                    Some(format!("the event time, {time} us since 1970, is outside the years 1 to 9999"))
                }
                Some(_) => None,
            };
            let arrival_us = arrivals.map(|times| times.get(row)).filter(|arrival_us| *arrival_us < now_us);
            let ahead_us = times.value(row).saturating_sub(arrival_us.unwrap_or(now_us));
            let is_future = problem.is_none() && self.max_future_skew_us.is_some_and(|skew| ahead_us > skew);
            is_good.append(problem.is_none() && !is_future);
            if is_future {
                // The distance from the clock would give each run another dead letter for the same row.
                let lead = match arrival_us {
                    Some(_) => format!("{} ms ahead of its arrival", ahead_us / 1000),
                    None => "too far ahead of the clock".to_owned(),
                };
                let allowed_ms = self.max_future_skew_us.unwrap_or(0) / 1000;
                let message = format!("the event time lies {lead}; {allowed_ms} ms are allowed");
                bad_future.push((row as u32, message));
            }
            bad_time.extend(problem.map(|problem| (row as u32, problem)));
        }
        (BooleanArray::new(is_good.finish(), None), bad_time, bad_future)
    }

    fn output(&self, records: &RecordBatch, times: ArrayRef) -> Result<RecordBatch> {
        let mut columns = records.columns().to_vec();
        if self.is_new {
            columns.push(times);
        } else {
            columns[self.place] = times;
        }
        Ok(RecordBatch::try_new(self.output.clone(), columns)?)
    }

    /// Repeats the last watermark from before the checkpoint.
    fn finish_restore(&mut self, out: &mut dyn Output) {
        if let Some(said) = self.tracker.finish_restore() {
            out.watermark(said);
        }
    }

    /// Activity comes before the rows, so that no operator downstream gets rows from an idle input.
    fn note_rows(&mut self, split: Option<SplitIndex>, time_max: Option<i64>, out: &mut dyn Output) {
        // A split that gives rows is not stalled, even if its time stands still.
        self.slowest.take_if(|(slowest, _)| Some(*slowest) == split);
        if self.tracker.on_rows(split, time_max) == Idleness::BecameActive {
            out.idle(false);
        }
    }

    /// Keeps early rows from moving the watermark, and reports them.
    fn note_early(&mut self, rows: &mut TimedRows, out: &mut dyn Output) -> Result<()> {
        let Some(guard) = &mut self.guard else { return Ok(()) };
        if let Some(is_early) = guard.judge(rows, &self.tracker)? {
            self.early_count += is_early.true_count();
            self.gauges.set(metric::EARLY_RECORDS, &[], self.early_count as f64);
            out.report_early(&rows.batch.filter(&is_early)?);
        }
        Ok(())
    }

    /// Shows the coordinator whether the subtask is quiet, and follows the wall clock while all are.
    fn follow_clock(&mut self, out: &mut dyn Output) {
        let Some(quiet) = &self.quiet else { return };
        self.gauges.set(metric::QUIET_SINCE, &[], quiet.since_us().map_or(0.0, |us| (us / 1000) as f64));
        if let Some(watermark) = quiet.reached_us().and_then(|us| self.tracker.on_time_of_all(us)) {
            out.watermark(watermark);
        }
    }

    /// Shows which split holds the watermark, for the diagnosis of the job. So does a source that waits for
    /// its next split.
    fn show_slowest(&mut self, waited_us: i64) {
        let slowest = self.tracker.slowest();
        let is_stalled = (slowest.is_some() || self.tracker.awaits_split()) && slowest == self.slowest;
        self.stalled_us = if is_stalled { self.stalled_us.saturating_add(waited_us) } else { 0 };
        self.slowest = slowest;
        self.gauges.set(metric::SLOWEST_SPLIT, &[], slowest.map_or(-1.0, |(split, _)| split.0.into()));
        self.gauges.set(metric::SLOWEST_SPLIT_STALLED, &[], (self.stalled_us / 1000) as f64);
    }

    /// The subtask has read all rows of a round of a rebuild.
    fn end_round(&mut self, out: &mut dyn Output) -> Idleness {
        let (watermark, idleness) = self.tracker.on_round_read();
        let end = (self.tracker.ceiling() == Some(Ceiling::At(EventTime::MAX))).then_some(EventTime::MAX);
        watermark.into_iter().chain(end).for_each(|watermark| out.watermark(watermark));
        idleness
    }

    /// Tells what a change of the splits has done to the watermark and to idleness.
    fn follow_splits(&mut self, idleness: Idleness, may_advance: bool, out: &mut dyn Output) {
        if idleness == Idleness::BecameActive {
            out.idle(false);
        }
        if may_advance {
            self.advance(out);
        }
        if idleness == Idleness::BecameIdle {
            out.idle(true);
        }
    }

    fn advance(&mut self, out: &mut dyn Output) {
        if let Some(watermark) = self.tracker.advance() {
            out.watermark(watermark);
        }
    }
}

fn split_columns() -> Vec<Column> {
    vec![
        // Null for rows without a split.
        Column::new("split", DataType::UInt32),
        Column::new("watermark_unix_us", DataType::Int64),
        Column::new("said_unix_us", DataType::Int64),
        Column::new("waited_us", DataType::Int64),
        Column::new("gave_rows", DataType::Boolean),
        Column::new("is_idle", DataType::Boolean),
        punctual_column(),
    ]
}

/// The last column of both tables. Weir 0.3 skips an unknown column only if it has such a prefix.
fn punctual_column() -> Column {
    Column::optional("marks.is_punctual", DataType::Boolean)
}

fn read_punctuality(rows: &StateRows) -> impl Iterator<Item = bool> {
    rows.columns[rows.columns.len() - 1].as_boolean().iter().map(|is_punctual| is_punctual == Some(true))
}

fn read_splits(rows: &StateRows) -> impl Iterator<Item = SplitState> {
    let splits = rows.columns[0].as_primitive::<UInt32Type>();
    let [watermarks, said, waited] =
        [1, 2, 3].map(|column: usize| rows.columns[column].as_primitive::<Int64Type>());
    let [gave_rows, is_idle] = [4, 5].map(|column: usize| rows.columns[column].as_boolean());
    (0..rows.row_count).map(move |row| SplitState {
        index: splits.is_valid(row).then(|| SplitIndex(splits.value(row))),
        watermark: EventTime(watermarks.value(row)),
        said: EventTime(said.value(row)),
        waited_us: waited.value(row),
        gave_rows: gave_rows.value(row),
        is_idle: is_idle.value(row),
    })
}

type BadRows = Vec<(u32, String)>;

/// Casts any timestamp to event time. Values that do not fit become null.
fn to_event_time(raw: &ArrayRef) -> Result<ArrayRef> {
    match raw.data_type() {
        exact if *exact == event_time_type() => Ok(raw.clone()),
        DataType::Timestamp(_, _) => {
            let options = CastOptions { safe: true, ..CastOptions::default() };
            Ok(cast_with_options(raw, &event_time_type(), &options)?)
        }
        other => Err(OperatorError::internal(format!(
            "event time was planned over {other}, which is no timestamp"
        ))),
    }
}

fn bounds(values: &[i64]) -> (i64, i64) {
    values
        .iter()
        .fold((i64::MAX, i64::MIN), |(least, greatest), value| (least.min(*value), greatest.max(*value)))
}

/// The rows before which a watermark must be sent, each with the greatest time that was `reached` before
/// it. These are the rows that are behind that watermark, unless it has not risen since the last cut.
fn cuts_before_late_rows(times: &[i64], reached: &[i64], disorder_us: i64) -> Vec<(usize, i64)> {
    let mut cuts = Vec::new();
    let (mut greatest, mut greatest_at_cut) = (i64::MIN, i64::MIN);
    for (row, (time, reached)) in times.iter().zip(reached).enumerate() {
        if time.saturating_add(disorder_us) < greatest && greatest > greatest_at_cut {
            cuts.push((row, greatest));
            greatest_at_cut = greatest;
        }
        greatest = greatest.max(*reached);
    }
    cuts
}

impl Operator for Watermark {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.finish_restore(out);
        let split = batch.split;
        if let Some(quiet) = &mut self.quiet {
            quiet.on_rows(self.clock.wall_unix_us());
        }
        let Some(mut rows) = self.timed(batch, out)? else {
            // Rows without a time count too: they wake their split, and its watermark counts again.
            self.note_rows(split, None, out);
            self.advance(out);
            return Ok(Progress::Done);
        };
        self.note_early(&mut rows, out)?;
        let TimedRows { batch, times, reached, greatest } = rows;
        let timed = batch.without_arrival_times();
        let cuts = self
            .per_row_disorder_us
            .map_or_else(Vec::new, |disorder_us| cuts_before_late_rows(&times, &reached, disorder_us));
        let mut start = 0;
        for (end, time_max) in cuts.into_iter().chain([(timed.num_rows(), greatest)]) {
            self.note_rows(split, Some(time_max), out);
            let count = end - start;
            out.emit(if count == timed.num_rows() { timed.clone() } else { timed.slice(start, count) });
            self.advance(out);
            start = end;
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.finish_restore(out);
        // Watermarks begin here. Of the input's own, only the last one is passed on.
        if watermark == EventTime::MAX {
            if let Some(last) = self.tracker.at_end() {
                out.watermark(last);
            }
            out.watermark(watermark);
        }
        Ok(Progress::Done)
    }

    /// Seven values per split.
    fn snapshot(&mut self) -> Result<Vec<StateTable>> {
        let (splits, ended) = self.tracker.snapshot();
        let numbers = |number: fn(&SplitState) -> i64| -> ArrayRef {
            Arc::new(Int64Array::from_iter_values(splits.iter().map(number)))
        };
        let flags = |flag: fn(&SplitState) -> bool| -> ArrayRef {
            Arc::new(splits.iter().map(|split| Some(flag(split))).collect::<BooleanArray>())
        };
        let indexes = splits.iter().map(|split| split.index.map(|index| index.0)).collect::<UInt32Array>();
        let guard = self.guard.as_ref();
        let is_punctual =
            |split: &SplitState| Some(guard.is_some_and(|guard| guard.is_punctual(split.index)));
        let columns = vec![
            Arc::new(indexes) as ArrayRef,
            numbers(|split| split.watermark.0),
            numbers(|split| split.said.0),
            numbers(|split| split.waited_us),
            flags(|split| split.gave_rows),
            flags(|split| split.is_idle),
            Arc::new(splits.iter().map(is_punctual).collect::<BooleanArray>()),
        ];
        let ended = self.ended.shared_table(vec![
            Arc::new(Int64Array::from(vec![ended.0])) as ArrayRef,
            Arc::new(BooleanArray::from(vec![guard.is_some_and(ArrivalGuard::is_finished_punctual)])),
        ])?;
        Ok(vec![self.splits.shared_table(columns)?, ended])
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, _watermark: EventTime) -> Result<()> {
        if planted(planted::WATERMARK_NOT_RESTORED) {
            return Ok(());
        }
        // A split may have run away while others held the watermark, or before a drain. No restore is refused
        // for that, since no step has kept its time.
        if let Some(skew_us) = self.max_future_skew_us {
            let latest = latest_plausible_watermark(self.clock.wall_unix_us(), skew_us);
            tables.iter_mut().try_for_each(|table| forget_clocks(table, latest))?;
        }
        let mut restored = RestoredTables::new(tables);
        let stored = restored.take(&self.splits)?;
        let splits: Vec<SplitState> = stored.iter().flat_map(read_splits).collect();
        let ended = restored.take(&self.ended)?;
        if let Some(guard) = &mut self.guard {
            let judged = splits.iter().zip(stored.iter().flat_map(read_punctuality));
            let punctual = judged.filter_map(|(split, is_punctual)| is_punctual.then_some(split.index));
            guard.restore(punctual.collect(), ended.iter().flat_map(read_punctuality).any(|is_so| is_so));
        }
        let ended =
            ended.iter().flat_map(|rows| rows.columns[0].as_primitive::<Int64Type>().values().iter()).max();
        self.tracker.restore(splits, EventTime(ended.copied().unwrap_or(i64::MIN)));
        Ok(restored.finish()?)
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        match request {
            Request::SplitTracker(slot) => *slot = Some(self),
            Request::Coordinated(slot) => *slot = Some(self),
            _ => {}
        }
    }
}

impl Coordinated for Watermark {
    fn on_lost_barrier(&mut self) -> Result<()> {
        Ok(())
    }

    /// The text is the time since which all subtasks are quiet, in milliseconds since 1970.
    fn on_notice(&mut self, text: &str) {
        if let (Some(quiet), Ok(since_ms)) = (&mut self.quiet, text.parse::<i64>()) {
            quiet.on_all_quiet(since_ms.saturating_mul(1000));
        }
    }
}

impl SplitTracker for Watermark {
    fn on_split(&mut self, event: SplitEvent, out: &mut dyn Output) -> Result<Progress> {
        // An added split never moves the watermark. A split of a checkpoint must not either, before the
        // others are here.
        let is_new = matches!(event, SplitEvent::Added(_) | SplitEvent::Queued(_));
        if !is_new {
            self.finish_restore(out);
        }
        match (event, &mut self.guard) {
            (SplitEvent::Finished(split), Some(guard)) => guard.on_finished(split),
            (SplitEvent::Waited { .. } | SplitEvent::Unassigned { .. }, _) => self.follow_clock(out),
            _ => {}
        }
        let idleness = match event {
            SplitEvent::Added(_) if planted(planted::SILENT_SPLIT_IGNORED) => return Ok(Progress::Done),
            SplitEvent::Added(split) => self.tracker.on_added(split),
            SplitEvent::Queued(split) => self.tracker.on_queued(split),
            SplitEvent::Backlogged(split) => self.tracker.on_backlogged(split),
            SplitEvent::Empty(split) => self.tracker.on_empty(split),
            SplitEvent::Unassigned { .. } if self.tracker.ceiling().is_some() => self.end_round(out),
            SplitEvent::Unassigned { waited_us } => self.tracker.on_unassigned(waited_us),
            SplitEvent::Finished(split) => self.tracker.on_finished(split),
            SplitEvent::Waited { waited_us } => self.tracker.on_waited(waited_us),
        };
        match event {
            SplitEvent::Waited { waited_us } | SplitEvent::Unassigned { waited_us } => {
                self.show_slowest(waited_us)
            }
            SplitEvent::Finished(_) => self.show_slowest(0),
            _ if is_new && self.stalled_us > 0 => self.show_slowest(0),
            _ => {}
        }
        // Nor does one that wakes up for its backlog: others may follow it.
        let may_advance = !is_new && !matches!(event, SplitEvent::Backlogged(_));
        self.follow_splits(idleness, may_advance, out);
        out.split(event);
        Ok(Progress::Done)
    }

    fn on_at_bound(&mut self, split: SplitIndex, out: &mut dyn Output) {
        self.finish_restore(out);
        if let Some(guard) = &mut self.guard {
            guard.on_at_bound(split);
        }
        let idleness = self.tracker.on_at_bound(split);
        self.show_slowest(0);
        self.follow_splits(idleness, true, out);
    }

    fn on_caught_up(&mut self, unix_us: i64) {
        if let Some(quiet) = &mut self.quiet {
            quiet.on_caught_up(unix_us.min(self.clock.wall_unix_us()));
        }
    }

    fn splits_ahead(&self) -> Option<&BTreeSet<SplitIndex>> {
        self.tracker.ahead()
    }

    fn alignment_group(&self) -> Option<&str> {
        self.group.as_deref()
    }

    fn align(&mut self, others: Option<EventTime>) -> AlignedPosition {
        self.tracker.align_with(others)
    }
}

#[cfg(test)]
mod clock_tests;
#[cfg(test)]
mod round_tests;
#[cfg(test)]
mod tests;
