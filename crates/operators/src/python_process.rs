//! `python_process`: runs a stage of a PyFlink program, and keeps its state. Built by `create`. It knows the
//! stage only by its contract (`docs/internals/design/pyflink.md`).
//!
//! One request is under way at a time. It carries the state of its keys, and its result is applied whole. So
//! at a barrier all state is here, and the stage is asked nothing. The large parts of a key are logs, which a
//! request only lends to the stage, and to which a result appends.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{BinaryArray, RecordBatch, TimestampMicrosecondArray, UInt32Array};
use arrow_schema::{DataType, SchemaRef};
use arrow_select::take::take_record_batch;
use weir_core::batch::{event_time_index, event_time_type};
use weir_core::{Batch, Clock, EventTime, OutputTag, metric};
use weir_graph::call::provider_of;
use weir_graph::python_process::{BROADCAST_INPUT, PythonProcess};
use weir_operator_api::capability::{AsyncResume, Request};
use weir_operator_api::stage::{Stage, StageContext, Step, StepResult, Work};
use weir_operator_api::{Gauges, Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{FrozenTable, Growth, StateTable};

use crate::long_rows::{BATCH_BYTES, rows_at_once, widest_row};

mod keys;

use keys::{EVENT_CLOCK, Keys, Loaded, PROCESSING_CLOCK, foreign_key};

/// The stage has failed, or broken its contract.
const FAILED_CODE: &str = "python-process";
/// Rows or due keys of a request while the stage's speed is not known.
const FIRST_REQUEST_ROWS: usize = 256;
/// A request has at most this many times the rows of the one before.
const REQUEST_GROWTH_MAX: usize = 8;
/// How long a request should take. Other stages wait for the same process meanwhile.
const REQUEST_TIME: Duration = Duration::from_millis(500);
/// So many requests in a row may leave timers of their keys due.
const REPEATS_MAX: usize = if cfg!(test) { 100 } else { 10_000 };
/// The wall clock may jump, so it is read again after this long.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Builds the operator of one subtask.
pub fn create(settings: &PythonProcess, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let kind = provider_of(&settings.function);
    let factory = context.callees.0.get(kind);
    let factory =
        factory.ok_or_else(|| OperatorError::internal(format!("this worker has no provider '{kind}'")))?;
    let outputs =
        Vec::from_iter(settings.outputs().map(|tag| (tag, settings.output_schema(&context.inputs[0], tag))));
    let stage = factory.open_stage(StageContext {
        uid: context.uid.clone(),
        settings: settings.function.clone(),
        subtask: context.subtask,
        parallelism: context.parallelism,
        schemas: outputs.iter().map(|(_, schema)| Arc::clone(schema)).collect(),
        clock: Arc::clone(&context.clock),
    })?;
    Ok(Box::new(StageOperator {
        stage: Some(stage),
        is_open: false,
        flight: None,
        keys: (!settings.key.is_empty()).then(|| Keys::new(&settings.key, context)).transpose()?,
        shared: None,
        has_sent_shared: false,
        rows: None,
        firing: None,
        repeats: 0,
        must_close: false,
        watermark: EventTime::MIN,
        holds_watermark: false,
        passed: EventTime::MIN,
        // The stage opens at once, so that a job without input shows what is wrong with it.
        wake_at: Some(Duration::ZERO),
        request_rows: [FIRST_REQUEST_ROWS; 2],
        outputs,
        batch_rows: context.batch_rows.max(1),
        growth: Growth::new(&context.stores),
        cpu_time: Duration::ZERO,
        gauges: context.gauges.clone(),
        clock: Arc::clone(&context.clock),
    }))
}

/// A call, which gives the stage back when it ends.
type Running = Pin<Box<dyn Future<Output = (Box<dyn Stage>, Result<StepResult>)> + Send>>;

enum Flight {
    Running(Running, Option<Sent>),
    Answered(Result<StepResult>, Option<Sent>),
}

/// What is remembered of a step until its result comes.
struct Sent {
    keys: Loaded,
    /// Its rows, unless it fires timers.
    batch: Option<Batch>,
    /// Of rows, or of due keys.
    count: usize,
    began: Duration,
}

enum Call {
    Open,
    Step(Step),
    Close,
}

struct StageOperator {
    /// Absent while it runs.
    stage: Option<Box<dyn Stage>>,
    is_open: bool,
    flight: Option<Flight>,
    keys: Option<Keys>,
    /// The broadcast state.
    shared: Option<Vec<u8>>,
    has_sent_shared: bool,
    /// The rows that the stage has not handled yet, with their input.
    rows: Option<(usize, Batch)>,
    /// The clock whose timers are being fired, and up to which millisecond.
    firing: Option<(usize, i64)>,
    /// How many requests in a row have left timers due.
    repeats: usize,
    must_close: bool,
    watermark: EventTime,
    /// The watermark has not been passed on yet.
    holds_watermark: bool,
    /// The last watermark that was.
    passed: EventTime,
    wake_at: Option<Duration>,
    /// The most rows of a request, and the most due keys.
    request_rows: [usize; 2],
    outputs: Vec<(OutputTag, SchemaRef)>,
    batch_rows: usize,
    /// By the keys that timers have loaded.
    growth: Growth,
    cpu_time: Duration,
    gauges: Gauges,
    clock: Arc<dyn Clock>,
}

fn shared_layout() -> Layout {
    Layout::shared("broadcast", vec![Column::new("state", DataType::Binary)])
}

/// Rounds down, and keeps the least and the greatest time what they are.
fn millis(time: EventTime) -> i64 {
    if time == EventTime::MIN || time == EventTime::MAX { time.0 } else { time.0.div_euclid(1000) }
}

impl StageOperator {
    fn now_ms(&self) -> i64 {
        self.clock.wall_unix_us().div_euclid(1000)
    }

    /// Begins the next call, or ends the work.
    fn go_on(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if !self.is_open {
            self.is_open = true;
            return self.call(Call::Open, None);
        }
        if let Some((input, batch)) = self.rows.clone() {
            return self.send_rows(input, batch);
        }
        if let (Some((clock, until_ms)), Some(keys)) = (self.firing, &mut self.keys)
            && let Some(due) = keys.load_due(clock, until_ms, self.request_rows[1])?
        {
            if due.is_empty() {
                return Ok(Progress::More);
            }
            return self.send(Work::Timers { is_event_time: clock == EVENT_CLOCK, until_ms }, due, None);
        }
        self.firing = None;
        if std::mem::take(&mut self.must_close) {
            return self.call(Call::Close, None);
        }
        if std::mem::take(&mut self.holds_watermark) {
            self.passed = self.watermark;
            out.watermark(self.watermark);
        }
        let earliest = self.keys.as_mut().and_then(|keys| keys.earliest(PROCESSING_CLOCK));
        self.wake_at = earliest.map(|due_ms| {
            let left_us = due_ms.saturating_mul(1000).saturating_sub(self.clock.wall_unix_us());
            self.clock.monotonic() + Duration::from_micros(left_us.max(0) as u64).min(SLEEP_MAX)
        });
        Ok(Progress::Done)
    }

    fn send_rows(&mut self, input: usize, batch: Batch) -> Result<Progress> {
        let count = batch.num_rows().min(self.request_rows[0]);
        let records = batch.records.slice(0, count);
        let keys = match self.keys.as_mut().filter(|_| input != BROADCAST_INPUT) {
            Some(keys) => keys.load(records.column(keys.column))?,
            None => Loaded::new(),
        };
        self.send(Work::Rows(input, records.clone()), keys, Some(batch.with_records(records)))
    }

    fn send(&mut self, work: Work, keys: Loaded, batch: Option<Batch>) -> Result<Progress> {
        let count = match &work {
            Work::Rows(_, records) => records.num_rows(),
            Work::Timers { .. } => keys.len(),
        };
        let is_first = !std::mem::replace(&mut self.has_sent_shared, true);
        let (states, logs) = self.keys.as_mut().map(|table| table.states(&keys)).unwrap_or_default();
        let step = Step {
            work,
            watermark_ms: millis(self.watermark),
            processing_time_ms: self.now_ms(),
            states,
            logs,
            shared: self.shared.as_ref().filter(|_| is_first).cloned(),
        };
        self.call(Call::Step(step), Some(Sent { keys, batch, count, began: self.clock.monotonic() }))
    }

    fn call(&mut self, call: Call, sent: Option<Sent>) -> Result<Progress> {
        let mut stage =
            self.stage.take().ok_or_else(|| OperatorError::internal("input has come during a request"))?;
        let running = async move {
            let result = match call {
                Call::Open => stage.open().await.map(|()| StepResult::default()),
                Call::Step(step) => stage.step(step).await,
                Call::Close => stage.close().await.map(|()| StepResult::default()),
            };
            (stage, result)
        };
        self.flight = Some(Flight::Running(Box::pin(running), sent));
        Ok(Progress::More)
    }

    fn apply(&mut self, result: StepResult, mut sent: Sent, out: &mut dyn Output) -> Result<()> {
        if let Some((input, batch)) = self.rows.take() {
            if result.rows_left > 0 && result.rows_left >= sent.count {
                return Err(OperatorError::user(FAILED_CODE, "the stage has handled none of its rows"));
            }
            sent.count -= result.rows_left;
            let left = batch.records.slice(sent.count, batch.num_rows() - sent.count);
            self.rows = (left.num_rows() > 0).then(|| (input, batch.with_records(left)));
        }
        self.adapt(&result, &sent);
        let is_still_due = match &mut self.keys {
            Some(keys) => keys.apply(&sent.keys, result.changed, result.log_changes, self.firing)?,
            None if result.changed.is_empty() => false,
            None => return Err(foreign_key()),
        };
        self.repeats = if is_still_due { self.repeats + 1 } else { 0 };
        if self.repeats > REPEATS_MAX {
            let message = "timers set further timers that are due at once, without end: do not renew a timer \
                           when the watermark is 2**63 - 1, which is the end of the input";
            return Err(OperatorError::user(FAILED_CODE, message));
        }
        self.shared = result.shared.or(self.shared.take());
        self.cpu_time += result.cpu_time;
        self.gauges.set(metric::CALL_CPU_TIME, &[], self.cpu_time.as_secs_f64() * 1e3);
        if let Some(batch) = sent.batch.as_ref().filter(|_| !result.late_rows.is_empty()) {
            if result.late_rows.iter().any(|row| *row as usize >= sent.count) {
                return Err(OperatorError::user(
                    FAILED_CODE,
                    "the stage has dropped a row that is not in its step",
                ));
            }
            let late = take_record_batch(&batch.records, &UInt32Array::from(result.late_rows))?;
            out.emit_to(OutputTag::Late, batch.with_records(late));
        }
        for (records, (tag, schema)) in result.outputs.into_iter().zip(&self.outputs) {
            let Some(records) = records else { continue };
            let records = dated(&records, schema, self.passed)?;
            let at_once = rows_at_once(self.batch_rows, widest_row(&records));
            for start in (0..records.num_rows()).step_by(at_once) {
                let piece = records.slice(start, at_once.min(records.num_rows() - start));
                // A watermark operator after it needs the split of the rows.
                let piece = match &sent.batch {
                    Some(batch) => batch.with_records(piece),
                    None => Batch::new(piece, self.clock.wall_unix_us()),
                };
                out.emit_to(*tag, piece);
            }
        }
        self.spill_woken_keys()
    }

    /// Gives the next request as many rows as fit its time and its bytes.
    fn adapt(&mut self, result: &StepResult, sent: &Sent) {
        let columns = result.outputs.iter().flatten().flat_map(RecordBatch::columns);
        let outputs = columns.flat_map(|column| column.to_data().get_slice_memory_size());
        let states = result.changed.iter().flat_map(|(_, key)| key).map(|key| key.state.len());
        let written = states.chain(result.log_changes.iter().map(|change| change.bytes.len()));
        let read = result.read_lengths.iter().copied();
        let bytes = outputs.sum::<usize>() + sum_without_greatest(written) + sum_without_greatest(read);
        let by_time = (self.clock.monotonic() - sent.began).div_duration_f64(REQUEST_TIME);
        let used = by_time.max(bytes as f64 / BATCH_BYTES as f64);
        let allowed = &mut self.request_rows[usize::from(sent.batch.is_none())];
        let most = (*allowed).max(sent.count * REQUEST_GROWTH_MAX).min(self.batch_rows);
        *allowed = ((sent.count as f64 / used) as usize).clamp(1, most);
    }

    /// One watermark may wake all keys on disk, and the task does not spill before it is passed on.
    fn spill_woken_keys(&mut self) -> Result<()> {
        let Some(keys) = self.keys.as_ref().filter(|_| self.firing.is_some()) else { return Ok(()) };
        let table = &keys.table.keyed;
        if self.growth.must_spill_between_steps(table.size_bytes(), table.has_spilled()) {
            let spilled = self.spill();
            self.growth.note_spill(spilled)?;
        }
        Ok(())
    }

    fn fire(&mut self, clock: usize, until_ms: i64, out: &mut dyn Output) -> Result<Progress> {
        self.firing = Some((clock, until_ms));
        self.growth.reset();
        self.go_on(out)
    }
}

/// The longest part of the state travels however few rows there are.
fn sum_without_greatest(lengths: impl Iterator<Item = usize> + Clone) -> usize {
    lengths.clone().sum::<usize>() - lengths.max().unwrap_or(0)
}

/// Rows in the schema of their output. Every row gets an event time that later operators can compute with.
fn dated(records: &RecordBatch, schema: &SchemaRef, watermark: EventTime) -> Result<RecordBatch> {
    let mut columns = records.columns().to_vec();
    if let Some(column) = event_time_index(schema).and_then(|index| columns.get_mut(index))
        && let Some(times) = column.as_primitive_opt::<TimestampMicrosecondType>()
    {
        let sane = |time: Option<i64>| {
            time.unwrap_or(watermark.0).clamp(EventTime::SANE_MIN.0, EventTime::SANE_MAX.0)
        };
        let times = TimestampMicrosecondArray::from_iter_values(times.iter().map(sane));
        *column = Arc::new(times.with_data_type(event_time_type()));
    }
    Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
}

impl Operator for StageOperator {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.rows = Some((input, batch));
        self.go_on(out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        self.holds_watermark = true;
        self.fire(EVENT_CLOCK, millis(self.watermark), out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        // After `More` the task polls again, with its own waker.
        if self.poll_resumable(&mut Context::from_waker(Waker::noop())).is_pending() {
            return Ok(Progress::More);
        }
        match self.flight.take() {
            Some(Flight::Answered(result, Some(sent))) => self.apply(result?, sent, out)?,
            Some(Flight::Answered(result, None)) => _ = result?,
            _ => self.spill_woken_keys()?,
        }
        self.go_on(out)
    }

    fn wake_at(&self) -> Option<Duration> {
        self.wake_at
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.fire(PROCESSING_CLOCK, self.now_ms(), out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.must_close = true;
        self.go_on(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut frozen = Vec::new();
        if let Some(keys) = &mut self.keys {
            frozen.push(keys.table.open().freeze()?);
        }
        if let Some(shared) = &self.shared {
            let column = Arc::new(BinaryArray::from_iter_values([shared]));
            frozen.push(shared_layout().shared_table(vec![column])?.into());
        }
        Ok(frozen)
    }

    fn spill(&mut self) -> Result<()> {
        if let Some(keys) = &mut self.keys {
            keys.table.open().spill()?;
        }
        Ok(())
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        let Some(keys) = &mut self.keys else { return Ok(false) };
        Ok(keys.table.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        // A job that goes on after a drain begins its time anew.
        if watermark < EventTime::MAX {
            (self.watermark, self.passed) = (watermark, watermark);
        }
        let mut restored = RestoredTables::new(tables);
        if let Some(keys) = &mut self.keys {
            keys.table.restore(&mut restored, watermark)?;
        }
        // At a barrier all subtasks have seen the same rows of the broadcast, so the state of any will do.
        if let Some(rows) = restored.take(&shared_layout())?.first() {
            self.shared = rows.columns[0].as_binary::<i32>().iter().flatten().next().map(<[u8]>::to_vec);
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        let keyed = self.keys.as_ref().map_or(0, |keys| keys.table.keyed.size_bytes());
        keyed + self.shared.as_ref().map_or(0, Vec::len)
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::AsyncResume(slot) = request {
            *slot = Some(self);
        }
    }
}

impl AsyncResume for StageOperator {
    fn poll_resumable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(Flight::Running(running, sent)) = &mut self.flight else { return Poll::Ready(()) };
        let (stage, result) = ready!(running.as_mut().poll(context));
        self.flight = Some(Flight::Answered(result, sent.take()));
        self.stage = Some(stage);
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests;
