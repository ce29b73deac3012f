//! Aggregates over a frame of earlier rows of the same key, added to each row. Built by `create`.
//!
//! ```text
//! TimeOrder   rows wait until the watermark has passed them, in one buffer for all keys
//! keys        gives the rows of a batch their keys and their numbers within the key; forgets keys
//! on_arrival  takes the place of TimeOrder, and dates back rows from the future with what `undo` keeps
//! call        one call over the whole batch: its arguments as bytes, then one loop over the rows
//!   gap         holds rows back from a frame that ends before the current row
//!   queue       what is kept of one key for one call
//!   blocks      where the queues of all keys are in memory
//!   totals, distinct, picks   what a row that enters or leaves a frame does to it
//! ```
//! A row costs each call a constant time on average, however long the frame is.
//!
//! The result of a range needs all rows of its time. When these are more than a batch holds, they first all
//! enter the ranges, and then leave batch by batch.
//!
//! With `emit: at_end` the same calls serve another operator, [`at_end`].

use std::collections::VecDeque;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{DataType, SchemaRef};
use weir_core::key_hash::mix;
use weir_core::{Batch, EventTime};
use weir_graph::over::Over;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::layout::{Column, Layout};
use weir_state::{FrozenTable, Growth, KeyIds, KeyedMemory, KeyedState, StateTable};

use crate::bad_rows::isolate;
use crate::correction::replay::{KeyStates, Replayable, states_of};
use crate::forgotten::Forgotten;
use crate::functions::functions;
use crate::leaps::Tolerance;
use crate::sorted_rows::{RowFormat, TieOrder};
use crate::time_order::TimeOrder;

mod at_end;
mod blocks;
mod call;
mod collected;
mod distinct;
mod keys;
mod on_arrival;
mod picks;
mod queue;
mod ties;
mod totals;
mod undo;

pub(crate) use call::stored::StoredFrames;
use call::{Arguments, Call, Pass};
use keys::{Frames, KeyedRows};

/// The column with what takes back the leaps of a key. Its prefix lets a changed job drop it.
const UNDO_COLUMN: &str = "row.undo";

/// Builds the operator of one subtask.
pub fn create(over: &Over, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    if over.order_by.is_some() {
        return at_end::create(over, compile(over, context)?, context);
    }
    Ok(in_time_order(over, context)?)
}

fn compile(over: &Over, context: &OperatorContext) -> Result<Vec<Call>> {
    over.calls.iter().map(|call| Call::compile(call, over, &context.inputs[0], functions(context))).collect()
}

/// The column of the state that has the frames of the call with this name.
pub(crate) fn frame_column(call: &str) -> String {
    format!("call.{call}")
}

/// The column with the rows that are too recent for those frames. Its prefix lets a changed job drop it.
pub(crate) fn gap_column(call: &str) -> String {
    format!("row.gap.{call}")
}

/// Builds the operator for frames that end at the current row, or before it.
pub(crate) fn in_time_order(over: &Over, context: &OperatorContext) -> Result<Box<dyn Replayable>> {
    let input = &context.inputs[0];
    let calls = compile(over, context)?;
    let keys = KeyIds::new(&over.partition, input)?;
    // The queues of all frames come first, and then those of the gaps.
    let gaps = || calls.iter().filter(|call| call.has_gap());
    let names = calls.iter().map(|call| frame_column(&call.name));
    let mut names: Vec<String> = names.chain(gaps().map(|call| gap_column(&call.name))).collect();
    // Also without `date_back_after`: the column orders the versions of keys that an earlier job dated back.
    let has_undos = over.is_on_arrival && over.needs_event_time();
    let digest = names.join("\0").bytes().fold(0, |digest, byte| mix(digest ^ u64::from(byte)));
    names.extend(has_undos.then(|| UNDO_COLUMN.to_owned()));
    let queues = names.into_iter().map(|name| Column::optional(name, DataType::Binary));
    let columns = keys.state_columns(input).chain(Frames::own_columns()).chain(queues).collect();
    let waiting = if over.is_on_arrival { None } else { Some(TimeOrder::new(keys.columns(), context)?) };
    let ties = (!over.ties.is_empty()).then(|| RowFormat::ordered_by(input, &over.ties, TieOrder::ByRow));
    let word_counts = calls.iter().map(Call::word_count).chain(gaps().map(|_| 0));
    let tolerance = Tolerance(over.date_back_after);
    let frames = Frames::new(word_counts, over.horizon_us(), has_undos.then_some(digest as i64), tolerance);
    Ok(Box::new(OverOperator {
        state: KeyedState::new(context.keyed(), Layout::keyed("frames", columns), keys, frames)?,
        forgotten: Forgotten::new(TOUCHED, context),
        calls,
        waiting,
        ties: ties.transpose()?,
        batch_rows: context.batch_rows,
        peers: VecDeque::new(),
        growth: Growth::new(&context.stores),
        watermark: EventTime::MIN,
        has_times: over.needs_event_time(),
        forgotten_at_once: context.stores.sizes().forgotten_at_once,
        created_us: context.clock.wall_unix_us(),
        output: context.output.clone(),
    }))
}

struct OverOperator {
    state: KeyedState<Frames>,
    forgotten: Forgotten,
    calls: Vec<Call>,
    /// Absent when rows leave on arrival.
    waiting: Option<TimeOrder>,
    /// The order of rows of equal time, unless it is that of arrival.
    ties: Option<RowFormat>,
    batch_rows: usize,
    /// Rows of one time that have entered the ranges and have not left yet.
    peers: VecDeque<Admitted>,
    growth: Growth,
    watermark: EventTime,
    has_times: bool,
    forgotten_at_once: usize,
    created_us: i64,
    output: SchemaRef,
}

/// Rows whose keys are in memory and have counted them.
struct Admitted {
    batch: Batch,
    rows: KeyedRows,
    /// One per call.
    arguments: Vec<Arguments>,
}

impl OverOperator {
    /// The good rows and their arguments. `None` if all rows are bad.
    fn evaluate(&self, batch: Batch, out: &mut dyn Output) -> Result<Option<(Batch, Vec<Arguments>)>> {
        let evaluate = |batch: &Batch| -> Result<Vec<Arguments>> {
            self.calls.iter().map(|call| call.arguments(&batch.records)).collect()
        };
        match evaluate(&batch) {
            Ok(arguments) => Ok(Some((batch, arguments))),
            Err(_) => match isolate(self.calls.iter().flat_map(Call::expressions), &batch, out)? {
                Some(good) => evaluate(&good).map(|arguments| Some((good, arguments))),
                None => Ok(None),
            },
        }
    }

    /// Evaluates the arguments and finds the keys. `None` if all rows are bad.
    fn admit(&mut self, batch: Batch, out: &mut dyn Output) -> Result<Option<Admitted>> {
        let Some((batch, arguments)) = self.evaluate(batch, out)? else { return Ok(None) };
        let times = match batch.event_times().filter(|_| self.has_times) {
            Some(times) => times.values().to_vec(),
            None => vec![0; batch.num_rows()],
        };
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let rows = columns.count(keys.ids(), times);
        Ok(Some(Admitted { batch, rows, arguments }))
    }

    /// Leads the rows through all calls. Returns the columns of the calls.
    fn run(&mut self, admitted: &Admitted, pass: Pass) -> Result<Vec<ArrayRef>> {
        self.state.open().columns.run(&self.calls, &admitted.rows, &admitted.arguments, pass)
    }

    fn emit(&mut self, admitted: &Admitted, pass: Pass, out: &mut dyn Output) -> Result<()> {
        let results = self.run(admitted, pass)?;
        self.emit_results(&admitted.batch, results, out)
    }

    fn emit_results(&self, batch: &Batch, results: Vec<ArrayRef>, out: &mut dyn Output) -> Result<()> {
        let columns = batch.records.columns().iter().cloned().chain(results).collect();
        out.emit(batch.with_records(RecordBatch::try_new(self.output.clone(), columns)?));
        Ok(())
    }

    /// Emits rows whose event times come in any order.
    fn emit_on_arrival(&mut self, batch: Batch, out: &mut dyn Output) -> Result<()> {
        let Some((batch, arguments)) = self.evaluate(batch, out)? else { return Ok(()) };
        let times = batch.event_times().ok_or_else(|| OperatorError::internal("rows without event time"))?;
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let results = on_arrival::run(&self.calls, columns, keys.ids(), times.values(), &arguments)?;
        drop(state);
        self.emit_results(&batch, results, out)
    }

    /// Emits rows after which none of their time follows.
    fn emit_whole(&mut self, batch: Batch, out: &mut dyn Output) -> Result<()> {
        match self.admit(batch, out)? {
            Some(admitted) => self.emit(&admitted, Pass::Whole, out),
            None => Ok(()),
        }
    }

    /// Emits the next rows that the watermark has passed.
    fn release(&mut self, out: &mut dyn Output) -> Result<()> {
        let Some(waiting) = &mut self.waiting else { return Ok(()) };
        let Some(batch) = waiting.pop(self.watermark)? else { return Ok(()) };
        // No peers wait here, so the ids of keys may change.
        if self.growth.must_spill_between_steps(self.state.size_bytes(), self.state.has_spilled()) {
            self.growth.note_spill(self.state.open().spill())?;
        }
        let times = waiting.times(&batch.records);
        let last = EventTime(*times.last().ok_or_else(|| OperatorError::internal("an empty batch waited"))?);
        if let Some(format) = &self.ties {
            let mut batches = vec![batch];
            while let Some(more) = waiting.pop(last)? {
                batches.push(more);
            }
            let sorted = ties::sorted(&batches, format, self.batch_rows)?;
            return sorted.into_iter().try_for_each(|batch| self.emit_whole(batch, out));
        }
        if !waiting.is_due(last) || !self.calls.iter().any(Call::has_peers) {
            return self.emit_whole(batch, out);
        }
        let earlier = times.partition_point(|time| *time < last.0);
        let mut peers = vec![batch.with_records(batch.records.slice(earlier, times.len() - earlier))];
        while let Some(more) = waiting.pop(last)? {
            peers.push(more);
        }
        if earlier > 0 {
            self.emit_whole(batch.with_records(batch.records.slice(0, earlier)), out)?;
        }
        for batch in peers {
            let Some(admitted) = self.admit(batch, out)? else { continue };
            self.run(&admitted, Pass::PeersEnter)?;
            self.peers.push_back(admitted);
        }
        Ok(())
    }

    /// Does the next piece of what the watermark asks for: rows leave, keys are forgotten, and it goes on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        match self.peers.pop_front() {
            Some(peers) => self.emit(&peers, Pass::PeersLeave, out)?,
            None => self.release(out)?,
        }
        if !self.peers.is_empty() || self.waiting.as_ref().is_some_and(|rows| rows.is_due(self.watermark)) {
            return Ok(Progress::More);
        }
        // After the last watermark no row follows, so there is no use in forgetting keys.
        if self.has_times && self.watermark < EventTime::MAX {
            let mut state = self.state.open();
            self.forgotten.pass(self.watermark, state.columns.horizon_us);
            let (gone, has_more) = state.columns.expire(self.watermark.0, self.forgotten_at_once);
            state.remove(&gone)?;
            let (closed, has_more_closed) = state.columns.undos.due(self.watermark.0, self.forgotten_at_once);
            state.before_change(&closed)?;
            closed.iter().for_each(|id| state.columns.undos.tidy(*id, self.watermark.0));
            if has_more || has_more_closed {
                return Ok(Progress::More);
            }
            state.shrink();
        }
        self.growth.reset();
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }
}

impl Operator for OverOperator {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        match &mut self.waiting {
            Some(waiting) => waiting.push(batch, self.watermark, out)?,
            None if self.has_times => self.emit_on_arrival(batch, out)?,
            None => self.emit_whole(batch, out)?,
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let frames = self.state.open().freeze()?;
        let waiting = self.waiting.iter_mut().map(TimeOrder::freeze);
        Ok(std::iter::once(frames).chain(waiting).chain(self.forgotten.freeze()?).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.state.open().spill()?;
        self.waiting.as_mut().map_or(Ok(()), TimeOrder::spill)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.watermark = watermark;
        if self.has_times && watermark < EventTime::MAX {
            let mut state = self.state.open();
            state.columns.now = watermark.0;
            self.forgotten.pass(watermark, state.columns.horizon_us);
        }
        let mut restored = self.forgotten.sift(tables)?;
        for rows in restored.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        if let Some(waiting) = &mut self.waiting {
            waiting.restore(&mut restored, self.created_us)?;
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        let peers: usize = self.peers.iter().map(|peers| peers.batch.size_bytes()).sum();
        self.state.size_bytes() + self.waiting.as_ref().map_or(0, TimeOrder::size_bytes) + peers
    }
}

impl Replayable for OverOperator {
    fn key_layout(&self) -> &Layout {
        self.state.layout()
    }

    fn start_from(&mut self, rows: StateTable, watermark: EventTime) -> Result<()> {
        self.state.open().clear();
        self.restore(vec![rows], watermark)
    }

    fn key_states(&mut self) -> Result<Vec<KeyStates>> {
        states_of(&mut self.state)
    }
}

#[cfg(test)]
mod tests;
