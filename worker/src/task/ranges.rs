//! Runs a keyed operator whose key groups have different watermarks. That happens when a rescale brings key
//! groups of several subtasks together, after a source was idle. `build` calls it.
//!
//! Each range of key groups with one watermark gets an instance of the operator, as if it were a subtask. An
//! instance hears of a watermark only when that reaches its own. So no operator needs to know of this, and
//! what a key group has emitted stays emitted. The instances stay apart until the task ends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arrow_array::BooleanArray;
use weir_checkpoint::RangeWatermark;
use weir_connector_api::metrics::GaugeName;
use weir_connector_api::{Gauges, OperatorError, Result};
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, Clock, EventTime, KeyGroup, KeyGroupRange, SubtaskIndex};
use weir_graph::PlannedOperator;
use weir_operator_api::capability::{
    AsyncResume, Coordinated, Deferring, InputWatermarks, Request, RowKeeper,
};
use weir_operator_api::{Operator, OperatorContext, Output, Progress};
use weir_operators::retimed_output::{RetimedOutput, Timing};
use weir_state::{FrozenPiece, FrozenTable, StateScope, StateTable};

use crate::snapshot::encode::own_rows;

/// Creates an operator, with an instance for each range if some key groups are `ahead` of the subtask.
pub(super) fn create(
    create: impl Fn(&PlannedOperator, OperatorContext) -> Result<Box<dyn Operator>>,
    planned: &PlannedOperator,
    context: OperatorContext,
    ahead: &[RangeWatermark],
) -> Result<Box<dyn Operator>> {
    if ahead.is_empty() {
        return create(planned, context);
    }
    let keys = planned.timed_keys().ok_or_else(|| OperatorError::internal("its key groups have no times"))?;
    let mut instances = Vec::new();
    for (number, (key_groups, watermark)) in (0..).zip(ranges(context.key_groups, ahead)) {
        // Subtask 0 reports what all subtasks know, so only one instance may take itself for it.
        let subtask = SubtaskIndex(context.subtask.0 + number * context.parallelism);
        let gauges = Gauges::default();
        let own = OperatorContext { subtask, key_groups, gauges: gauges.clone(), ..context.clone() };
        let operator = create(planned, own)?;
        instances.push(Instance { operator, key_groups, watermark, gauges, numbers: BTreeMap::new() });
    }
    Ok(Box::new(Ranges {
        said: vec![Said { watermark: EventTime::MIN, is_idle: false }; instances.len()],
        instances,
        keys,
        key_group_count: context.key_group_count,
        calls: VecDeque::new(),
        piece_count: 0,
        clock: context.clock,
        gauges: context.gauges,
        shown: Vec::new(),
    }))
}

/// Cuts the key groups of a subtask into ranges. Those that are not ahead have the least watermark.
fn ranges(all: KeyGroupRange, ahead: &[RangeWatermark]) -> Vec<(KeyGroupRange, EventTime)> {
    let (mut ranges, mut start) = (Vec::new(), all.start);
    for ahead in ahead {
        ranges.push((KeyGroupRange { start, end: ahead.start }, EventTime::MIN));
        ranges.push((KeyGroupRange { start: ahead.start, end: ahead.end }, ahead.watermark));
        start = ahead.end;
    }
    ranges.push((KeyGroupRange { start, end: all.end }, EventTime::MIN));
    ranges.retain(|(range, _)| range.start < range.end);
    ranges
}

struct Instance {
    operator: Box<dyn Operator>,
    key_groups: KeyGroupRange,
    /// Lower watermarks are not for it.
    watermark: EventTime,
    gauges: Gauges,
    /// The numbers that the pieces of its last snapshot have in the merged tables.
    numbers: BTreeMap<u64, u64>,
}

/// What an instance has told its output last.
#[derive(Clone, Copy)]
struct Said {
    watermark: EventTime,
    is_idle: bool,
}

#[derive(Clone)]
enum Call {
    Rows(usize, Batch),
    Watermark(EventTime),
    Wake,
    EmitAgain,
    Barrier,
    End,
    Resume,
}

struct Ranges {
    instances: Vec<Instance>,
    said: Vec<Said>,
    /// As [`PlannedOperator::timed_keys`].
    keys: Vec<Option<Vec<usize>>>,
    key_group_count: u32,
    /// What is left of the present call, by instance.
    calls: VecDeque<(usize, Call)>,
    /// Numbered pieces in all snapshots so far.
    piece_count: u64,
    clock: Arc<dyn Clock>,
    gauges: Gauges,
    shown: Vec<GaugeName>,
}

impl Ranges {
    fn call(
        &mut self,
        call: &Call,
        is_for: impl Fn(&Instance) -> bool,
        out: &mut dyn Output,
    ) -> Result<Progress> {
        let called = self.instances.iter().enumerate().filter(|(_, instance)| is_for(instance));
        self.calls.extend(called.map(|(index, _)| (index, call.clone())));
        let progress = self.resume(out)?;
        self.show_gauges();
        Ok(progress)
    }

    /// Shows the greatest figure of the instances, so that an alarm of any of them is seen.
    fn show_gauges(&mut self) {
        let mut figures: BTreeMap<GaugeName, f64> = BTreeMap::new();
        for (name, value) in self.instances.iter().flat_map(|instance| instance.gauges.all()) {
            figures.entry(name).and_modify(|figure| *figure = figure.max(value)).or_insert(value);
        }
        // Without labels, all figures of the operator would be removed.
        for gone in self.shown.iter().filter(|name| !figures.contains_key(name) && !name.labels.is_empty()) {
            self.gauges.remove(&labels(gone));
        }
        figures.iter().for_each(|(name, value)| self.gauges.set(name.metric, &labels(name), *value));
        self.shown = figures.into_keys().collect();
    }

    fn operators(&mut self) -> impl Iterator<Item = &mut Box<dyn Operator>> {
        self.instances.iter_mut().map(|instance| &mut instance.operator)
    }
}

fn labels(name: &GaugeName) -> Vec<(&'static str, &str)> {
    name.labels.iter().map(|(label, value)| (*label, value.as_str())).collect()
}

impl Operator for Ranges {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let Some(key) = &self.keys[input] else { return self.call(&Call::Rows(input, batch), |_| true, out) };
        let columns: Vec<_> = key.iter().map(|column| Arc::clone(batch.records.column(*column))).collect();
        let mut hashes = Vec::new();
        hash_columns(&columns, &mut hashes)?;
        // Without key columns all rows have the hash 0.
        hashes.resize(batch.num_rows(), 0);
        let groups: Vec<_> = hashes.iter().map(|hash| KeyGroup::of(*hash, self.key_group_count)).collect();
        for (index, instance) in self.instances.iter().enumerate() {
            let own: Vec<bool> = groups.iter().map(|group| instance.key_groups.contains(*group)).collect();
            if own.contains(&true) {
                self.calls.push_back((index, Call::Rows(input, batch.filter(&BooleanArray::from(own))?)));
            }
        }
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        while let Some((index, call)) = self.calls.pop_front() {
            let operator = &mut self.instances[index].operator;
            let timing = InstanceTiming { index, said: &mut self.said };
            let out = &mut RetimedOutput { out: &mut *out, timing };
            let progress = match call {
                Call::Rows(input, batch) => operator.process(input, batch, out),
                Call::Watermark(watermark) => operator.on_watermark(watermark, out),
                Call::Wake => operator.on_wake(out),
                Call::EmitAgain => {
                    operator.as_row_keeper().map_or(Ok(Progress::Done), |keeper| keeper.emit_again(out))
                }
                Call::Barrier => operator.on_barrier(out),
                Call::End => operator.on_end(out),
                Call::Resume => operator.resume(out),
            };
            if progress? == Progress::More {
                self.calls.push_front((index, Call::Resume));
                return Ok(Progress::More);
            }
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.call(&Call::Watermark(watermark), |instance| instance.watermark <= watermark, out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        for (index, instance) in self.instances.iter_mut().enumerate() {
            let timing = InstanceTiming { index, said: &mut self.said };
            let out = &mut RetimedOutput { out: &mut *out, timing };
            instance.operator.on_idle(is_idle, out)?;
        }
        Ok(())
    }

    fn wake_at(&self) -> Option<Duration> {
        self.instances.iter().filter_map(|instance| instance.operator.wake_at()).min()
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let now = self.clock.monotonic();
        self.call(&Call::Wake, |instance| instance.operator.wake_at().is_some_and(|at| at <= now), out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.call(&Call::End, |_| true, out)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.call(&Call::Barrier, |_| true, out)
    }

    /// The tables of one name become one, as those of several subtasks do at a restore.
    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut merged: Vec<FrozenTable> = Vec::new();
        for instance in &mut self.instances {
            let before = std::mem::take(&mut instance.numbers);
            let mut new = |number: u64| {
                self.piece_count += 1;
                *instance.numbers.entry(number).or_insert(*before.get(&number).unwrap_or(&self.piece_count))
            };
            for mut table in instance.operator.freeze()? {
                let mut pieces: Vec<_> =
                    table.pieces.drain(..).filter_map(|piece| renumbered(piece, &mut new)).collect();
                match merged
                    .iter_mut()
                    .find(|known| (&known.name, known.version) == (&table.name, table.version))
                {
                    Some(known) => known.pieces.append(&mut pieces),
                    None => merged.push(FrozenTable { pieces, ..table }),
                }
            }
        }
        Ok(merged)
    }

    fn spill(&mut self) -> Result<()> {
        self.operators().try_for_each(|operator| operator.spill())
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.operators().try_fold(false, |has_spilled, operator| Ok(operator.spill_oldest()? || has_spilled))
    }

    /// No offer is taken: it may hold rows of several instances. Its rows follow.
    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        tables.iter_mut().for_each(|table| table.offered = None);
        for instance in &mut self.instances {
            let own = tables.iter().map(|table| rows_of(table, instance.key_groups));
            instance.operator.restore(own.collect::<Result<_>>()?, watermark.max(instance.watermark))?;
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.instances.iter().map(|instance| instance.operator.state_bytes()).sum()
    }

    fn self_counted_bytes(&self) -> usize {
        self.instances.iter().map(|instance| instance.operator.self_counted_bytes()).sum()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        match request {
            Request::InputWatermarks(slot) => *slot = Some(self),
            Request::AsyncResume(slot) => *slot = Some(self),
            Request::Deferring(slot) => *slot = Some(self),
            Request::Coordinated(slot) => *slot = Some(self),
            Request::RowKeeper(slot) => {
                if self.instances[0].operator.as_row_keeper().is_some() {
                    *slot = Some(self);
                }
            }
            // A keyed operator follows an exchange, and its instances are restored before any input.
            Request::SplitTracker(_) | Request::LazyRestore(_) => {}
            // Only the wrapper that restates a result asks, and it is inside each instance.
            Request::ResultHolder(_) => {}
        }
    }
}

impl InputWatermarks for Ranges {
    fn on_input_watermarks(&mut self, watermarks: &[EventTime]) {
        self.operators()
            .filter_map(|of| of.as_input_watermarks())
            .for_each(|of| of.on_input_watermarks(watermarks));
    }
}

impl AsyncResume for Ranges {
    fn poll_resumable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some((index, _)) = self.calls.front() else { return Poll::Ready(()) };
        let waiting = self.instances[*index].operator.as_async_resume();
        waiting.map_or(Poll::Ready(()), |waiting| waiting.poll_resumable(context))
    }
}

impl Deferring for Ranges {
    fn defers_rows(&mut self) -> bool {
        let defers = |(index, call): &(usize, Call)| match call {
            Call::Resume => self.instances[*index].operator.as_deferring().is_some_and(|of| of.defers_rows()),
            call => matches!(call, Call::Rows(..)),
        };
        self.calls.iter().any(defers)
    }
}

impl RowKeeper for Ranges {
    fn emit_again(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.call(&Call::EmitAgain, |_| true, out)
    }
}

impl Coordinated for Ranges {
    fn on_lost_barrier(&mut self) -> Result<()> {
        self.operators().filter_map(|of| of.as_coordinated()).try_for_each(|of| of.on_lost_barrier())
    }

    fn on_notice(&mut self, text: &str) {
        self.operators().filter_map(|of| of.as_coordinated()).for_each(|of| of.on_notice(text));
    }
}

/// The piece with a number that no other instance gives, and without what would be offered to a later task.
fn renumbered(piece: FrozenPiece, new: &mut impl FnMut(u64) -> u64) -> Option<FrozenPiece> {
    Some(match piece {
        FrozenPiece::Ready(_) | FrozenPiece::Once(_) | FrozenPiece::Later(_) => piece,
        // The numbers of native pieces contain their key groups.
        FrozenPiece::OfRun(..) => piece,
        FrozenPiece::Numbered(number, rows) => FrozenPiece::Numbered(new(number), rows),
        FrozenPiece::NumberedOnce(number, rows) => FrozenPiece::NumberedOnce(new(number), rows),
        FrozenPiece::NumberedBatches(number, rows) => FrozenPiece::NumberedBatches(new(number), rows),
        FrozenPiece::Rollback(..) => return None,
    })
}

/// What a subtask with these key groups would get of a table.
fn rows_of(table: &StateTable, range: KeyGroupRange) -> Result<StateTable> {
    if table.scope == StateScope::Shared {
        return Ok(table.clone());
    }
    let mut batches = Vec::new();
    for rows in &table.batches {
        let own = own_rows(&table.name, rows.clone(), range);
        batches.extend(own.map_err(|error| OperatorError::internal(error.to_string()))?);
    }
    Ok(StateTable::new(&table.name, table.version, table.scope, batches))
}

/// The time of one instance. The operator has the least watermark of all, and is idle when all are.
struct InstanceTiming<'a> {
    index: usize,
    said: &'a mut [Said],
}

impl Timing for InstanceTiming<'_> {
    fn watermark(&mut self, watermark: EventTime, out: &mut dyn Output) {
        let least = |said: &[Said]| said.iter().map(|said| said.watermark).min().unwrap_or(watermark);
        let before = least(self.said);
        self.said[self.index].watermark = watermark.max(self.said[self.index].watermark);
        if least(self.said) > before {
            out.watermark(least(self.said));
        }
    }

    fn idle(&mut self, is_idle: bool, out: &mut dyn Output) {
        self.said[self.index].is_idle = is_idle;
        out.idle(self.said.iter().all(|said| said.is_idle));
    }
}

#[cfg(test)]
#[path = "ranges_tests.rs"]
mod tests;
