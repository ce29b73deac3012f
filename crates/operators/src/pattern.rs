//! Finds sequences of rows: SQL's `MATCH_RECOGNIZE`. Built by `create`. It is an ordinary [`Operator`] that
//! needs nothing but its settings and a context, so other operators may hold one and give it an output of
//! their own.
//!
//! ```text
//! feed       rows wait for the watermark, and leave in order, a batch at a time
//! program    conditions over single rows become a bit mask per row
//! state      rows that matter join the partition of their key; timers for deadlines
//! matcher    decides and settles starts: in groups, or in rounds
//! results    measures of many matches at once
//! early      provisional matches, from rows that are ahead of the watermark
//! ```
//! **Source**: ISO/IEC 19075-5 for what a match is; docs/internals/design/patterns.md for how it is
//! found.

mod early;
pub(crate) mod feed;
mod formula;
mod groups;
mod key_filter;
mod matcher;
mod partition;
mod program;
mod registers;
mod results;
mod rounds;
mod state;
mod values;

use std::sync::Arc;

use arrow_array::{RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::{take, take_record_batch};
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, EventTime, OutputTag, metric};
use weir_graph::pattern::{Pattern, RowsPerMatch, Variables};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::Layout;
use weir_state::{FrozenTable, Growth, KeyIds, KeyedColumns, KeyedMemory, KeyedState, StateTable};

use crate::correction::replay::{KeyStates, Replayable, states_of};
use crate::forgotten::Forgotten;
use crate::functions::functions;
use crate::long_rows::rows_at_once;
use crate::time_order::TimeOrder;
use crate::window_rows::split_late;
use early::Early;
use feed::Feed;
use key_filter::KeyFilter;
use matcher::{Context, Found, Matcher, over_budget};
use partition::{OPEN, Partition, Position, Row, prefetch_from};
use program::Program;
use results::Results;
use state::Partitions;

/// Builds the operator of one subtask.
pub fn create(pattern: &Pattern, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    operator_of(&compile(pattern, context)?, context)
}

/// The same operator, for corrections.
pub(crate) fn replayable(pattern: &Pattern, context: &OperatorContext) -> Result<Box<dyn Replayable>> {
    build(&compile(pattern, context)?, context)
}

fn compile(pattern: &Pattern, context: &OperatorContext) -> Result<Arc<Program>> {
    Ok(Arc::new(Program::new(pattern, &context.inputs[0], functions(context))?))
}

fn operator_of(program: &Arc<Program>, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    Ok(build(program, context)?)
}

fn build(program: &Arc<Program>, context: &OperatorContext) -> Result<Box<dyn Replayable>> {
    let (pattern, input) = (&program.pattern, &context.inputs[0]);
    let key_columns = KeyIds::new(&pattern.partition, input)?.columns().to_vec();
    let key_schema = Arc::new(input.project(&key_columns)?);
    let keys = KeyIds::new(&pattern.partition, &key_schema)?;
    let layout = Partitions::layout(keys.state_columns(&key_schema), program);
    Ok(Box::new(PatternOperator {
        feed: Feed::new(TimeOrder::new(&key_columns, context)?, &pattern.order_by, input)?,
        forgotten: Forgotten::new(state::EXPIRES_COLUMN, context),
        state: KeyedState::new(context.keyed(), layout, keys, Partitions::new(program.clone()))?,
        early: pattern.emits_early.then(|| Early::new(program.clone(), &context.output)).transpose()?,
        program: program.clone(),
        key_columns,
        key_filter: KeyFilter::default(),
        matcher: Matcher::default(),
        found: Found::default(),
        touched: Vec::new(),
        busy: Vec::new(),
        watermark: EventTime::MIN,
        clock: i64::MIN,
        origin_us: context.clock.wall_unix_us(),
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
        keys_at_once: context.stores.sizes().forgotten_at_once,
        growth: Growth::new(&context.stores),
        gauges: context.gauges.clone(),
    }))
}

struct PatternOperator {
    program: Arc<Program>,
    /// With provisional matches it stays empty: rows wait in their partitions then.
    feed: Feed,
    state: KeyedState<Partitions>,
    forgotten: Forgotten,
    early: Option<Early>,
    key_columns: Vec<usize>,
    key_filter: KeyFilter,
    matcher: Matcher,
    found: Found,
    /// The keys of the current piece of work, and those of them that are still to be searched.
    touched: Vec<u32>,
    busy: Vec<u32>,
    watermark: EventTime,
    /// All rows up to this time have left the feed.
    clock: i64,
    /// When the last rows entered the job. Results get this time too.
    origin_us: i64,
    output: SchemaRef,
    batch_rows: usize,
    /// Keys whose timers are served in one step.
    keys_at_once: usize,
    growth: Growth,
    gauges: Gauges,
}

impl PatternOperator {
    /// Does one piece of the work of a watermark. After the last it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.touched.is_empty() && !self.find_work()? {
            let mut state = self.state.open();
            state.columns.watermark = self.watermark.0;
            // The last watermark has ended all matches, also those that were not visited for it.
            self.forgotten.up_to(self.watermark.0);
            state.shrink();
            self.growth.reset();
            out.watermark(self.watermark);
            return Ok(Progress::Done);
        }
        self.search(out)?;
        if self.busy.is_empty() {
            self.finish_work(out)?;
        }
        if !self.found.bad.is_empty() {
            out.bad(std::mem::take(&mut self.found.bad));
        }
        Ok(Progress::More)
    }

    /// Touches the keys whose time has come, or else those of the next rows. Whether there were any of these.
    fn find_work(&mut self) -> Result<bool> {
        if self.growth.must_spill_between_steps(self.state.size_bytes(), self.state.has_spilled()) {
            self.growth.note_spill(self.state.open().spill())?;
        }
        if !self.feed.buffer.is_due(self.watermark) {
            self.clock = self.watermark.0;
        }
        if !self.wake()? {
            let Some(batch) = self.feed.pop(self.watermark)? else { return Ok(false) };
            self.admit(&batch)?;
            // More rows may have the time of the last.
            let last = self.feed.buffer.times(&batch.records).last().map_or(self.clock, |time| time - 1);
            self.clock = if self.feed.buffer.is_due(self.watermark) { last } else { self.watermark.0 };
        }
        self.busy.clone_from(&self.touched);
        Ok(true)
    }

    /// Touches some keys whose timers are due, in memory or on disk. Whether there were any timers.
    fn wake(&mut self) -> Result<bool> {
        let mut state = self.state.open();
        // Loading sets their timers in memory.
        if state.load_due(0, self.clock, self.keys_at_once)?.is_some() {
            self.key_filter.invalidate();
        } else if !state.columns.timers.is_due(self.clock) {
            return Ok(false);
        }
        let mut ids: Vec<u32> =
            (0..self.keys_at_once).map_while(|_| state.columns.timers.pop_due(self.clock)).collect();
        ids.retain(|id| state.columns.holds(*id));
        state.before_change(&ids)?;
        let Partitions { partitions, values, .. } = &mut state.columns;
        let mut added = Vec::new();
        for (index, id) in ids.iter().enumerate() {
            prefetch_from(partitions, &ids, index);
            let partition = &mut partitions[*id as usize];
            partition.pass_if_quiet(self.clock, &self.program);
            while let Some(row) = partition.waiting.front().copied().filter(|row| row.time <= self.clock) {
                partition.waiting.pop_front();
                added.push((*id, partition.push(row, &self.program)));
            }
        }
        let context = Context { program: &self.program, values, clock: self.clock, is_provisional: false };
        self.matcher.judge(partitions, &added, &context, &mut self.found.bad)?;
        self.touched = ids;
        Ok(true)
    }

    fn keeps_all_rows(&self) -> bool {
        self.program.keeps_all_rows() || self.early.is_some()
    }

    /// The rows that may matter, with the variables that they fit: those that may begin a match, and those
    /// whose key may have state.
    fn sift(&mut self, records: &RecordBatch) -> Result<(RecordBatch, Vec<Variables>)> {
        let fits = self.program.fits(records, &mut self.found.bad)?;
        let drops_rows = !self.keeps_all_rows() && !self.program.may_start(self.program.unjudged_variables());
        if !drops_rows || self.key_columns.is_empty() || self.state.has_spilled() {
            self.key_filter.invalidate();
            return Ok((records.clone(), fits));
        }
        if self.key_filter.is_stale() {
            let state = self.state.open();
            self.key_filter.build(state.held_ids().map(|id| state.keys.hash_of(id)), state.keys.id_bound());
        }
        let (mut hashes, mut rows) = (Vec::new(), Vec::new());
        hash_columns(records.project(&self.key_columns)?.columns(), &mut hashes)?;
        for (row, (hash, fits)) in (0u32..).zip(hashes.into_iter().zip(&fits)) {
            if self.program.may_start(*fits) {
                self.key_filter.insert(hash);
            }
            if self.key_filter.may_hold(hash) {
                rows.push(row);
            }
        }
        let fits = rows.iter().map(|row| fits[*row as usize]).collect();
        Ok((take_record_batch(records, &UInt32Array::from(rows))?, fits))
    }

    /// Adds the rows that matter to their partitions, and touches their keys.
    fn admit(&mut self, batch: &Batch) -> Result<()> {
        self.origin_us = batch.origin_us;
        let (records, fits) = self.sift(&batch.records)?;
        let (times, keeps_all) = (self.feed.buffer.times(&records), self.keeps_all_rows());
        let (program, bad) = (&*self.program, &mut self.found.bad);
        let mut state = self.state.open();
        state.load(&records.project(&self.key_columns)?)?;
        let KeyedMemory { keys, columns: Partitions { partitions, entries, values, .. }, .. } = &mut *state;
        let (mut rows, mut slots, mut added): (Vec<u32>, Vec<u32>, Vec<(u32, Position)>) = Default::default();
        for (index, &id) in keys.ids().iter().enumerate() {
            prefetch_from(partitions, keys.ids(), index);
            let entry = &mut entries[id as usize];
            if !entry.is_held && !keeps_all && !program.may_start(fits[index]) {
                continue;
            }
            entry.is_held = true;
            if !std::mem::replace(&mut entry.is_touched, true) {
                self.touched.push(id);
            }
            let row = Row::new(times[index], fits[index], values.take_slot());
            match self.early {
                Some(_) => partitions[id as usize].hold(row),
                None => added.push((id, partitions[id as usize].push(row, program))),
            }
            rows.push(index as u32);
            slots.push(row.slot);
        }
        let rows = UInt32Array::from(rows);
        let kept = program.kept_columns.iter().map(|(column, _)| take(records.column(*column), &rows, None));
        values.write(&slots, &program.values_of(kept.collect::<Result<_, _>>()?, rows.len())?)?;
        let context = Context { program, values, clock: self.clock, is_provisional: false };
        self.matcher.judge(partitions, &added, &context, bad)?;
        if rows.len() < records.num_rows() {
            state.drop_unused_keys();
        }
        Ok(())
    }

    /// Searches the busy keys until about a batch of results is there, and emits it.
    fn search(&mut self, out: &mut dyn Output) -> Result<()> {
        let mut state = self.state.open();
        let Partitions { partitions, values, watermark, .. } = &mut state.columns;
        let rows_max = rows_at_once(self.batch_rows, values.widest * self.output.fields().len());
        let context = Context { program: &self.program, values, clock: self.clock, is_provisional: false };
        let expired_count = self.found.expired_count;
        self.found.reset(rows_max, &self.program);
        self.matcher.search(partitions, &mut self.busy, &context, &mut self.found)?;
        if self.found.expired_count > expired_count {
            self.gauges.set(metric::PARTIAL_MATCHES_EXPIRED, &[], self.found.expired_count as f64);
        }
        if self.found.findings.is_empty() {
            return Ok(());
        }
        let mut bad = std::mem::take(&mut self.found.bad);
        let results =
            Results::new(partitions, &self.found, (&context, watermark.saturating_add(1)), &mut bad)?;
        self.found.bad = bad;
        let records = match &self.early {
            Some(early) => early.confirm(&mut state, &self.found, results)?,
            None if self.program.pattern.rows == RowsPerMatch::One => {
                let ids: Vec<u32> =
                    results.findings.iter().map(|index| self.found.findings[*index].id).collect();
                RecordBatch::try_new(
                    self.output.clone(),
                    [state.keys.columns_of(&ids)?, results.columns].concat(),
                )?
            }
            None => RecordBatch::try_new(self.output.clone(), results.columns)?,
        };
        // One match may have more rows than a batch.
        for first in (0..records.num_rows()).step_by(rows_max) {
            out.emit(Batch::new(
                records.slice(first, rows_max.min(records.num_rows() - first)),
                self.origin_us,
            ));
        }
        Ok(())
    }

    /// Frees what the touched keys no longer need, holds them to the budget, and sets their timers.
    fn finish_work(&mut self, out: &mut dyn Output) -> Result<()> {
        let has_disk = self.state.has_spilled();
        let mut state = self.state.open();
        if let Some(early) = &self.early {
            let rows_max =
                rows_at_once(self.batch_rows, state.columns.values.widest * self.output.fields().len());
            let mut emit = |records| out.emit(Batch::new(records, self.origin_us));
            early.announce((&mut state, &self.touched), &mut self.matcher, rows_max, &mut emit)?;
        }
        let (columns, mut gone) = (&mut state.columns, Vec::new());
        for (index, &id) in self.touched.iter().enumerate() {
            prefetch_from(&columns.partitions, &self.touched, index);
            let (partition, entry) =
                (&mut columns.partitions[id as usize], &mut columns.entries[id as usize]);
            entry.is_touched = false;
            partition.trim(self.clock, &mut columns.values, &self.program);
            check_budget(partition, &self.program)?;
            if partition.is_empty() {
                if !has_disk || entry.stored_until <= columns.watermark {
                    gone.push(id);
                    continue;
                }
                columns.timers.set(id, entry.stored_until.max(self.watermark.0.saturating_add(1)));
            }
            columns.note_change(id);
        }
        self.touched.clear();
        Ok(state.remove(&gone)?)
    }
}

fn check_budget(partition: &mut Partition, program: &Program) -> Result<()> {
    let Pattern { open_matches_max, kept_rows_max, .. } = program.pattern;
    if partition.rows.len() + partition.waiting.len() > kept_rows_max {
        return Err(over_budget("rows in open matches", "max_kept_rows", kept_rows_max));
    }
    if partition.open_bound > open_matches_max {
        let rows = (partition.front..partition.end()).map(|position| partition.row(position));
        let count = rows.filter(|row| row.start.decided_at == OPEN && program.may_start(row.fits)).count();
        if count > open_matches_max {
            return Err(over_budget("open matches", "max_open_matches", open_matches_max));
        }
        partition.open_bound = count;
    }
    Ok(())
}

impl Operator for PatternOperator {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if self.early.is_none() {
            self.feed.buffer.push(batch, self.watermark, out)?;
            return Ok(Progress::Done);
        }
        let times = self.feed.buffer.times(&batch.records).to_vec();
        let (batch, _, late) = split_late(batch, times, |time| *time <= self.watermark.0)?;
        late.into_iter().for_each(|late| out.emit_to(OutputTag::Late, late));
        self.admit(&batch)?;
        self.finish_work(out)?;
        if !self.found.bad.is_empty() {
            out.bad(std::mem::take(&mut self.found.bad));
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        if watermark == EventTime::MAX {
            self.state.open().columns.drop_silent_timers();
        }
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let tables = [self.state.open().freeze()?, self.feed.buffer.freeze()];
        Ok(tables.into_iter().chain(self.forgotten.freeze()?).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.feed.buffer.spill()?;
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        if EventTime::MIN < watermark && watermark < EventTime::MAX {
            self.forgotten.up_to(watermark.0);
        }
        let mut restored = self.forgotten.sift(tables)?;
        self.key_filter.invalidate();
        (self.watermark, self.clock) = (watermark, watermark.0);
        self.state.open().columns.watermark = watermark.0;
        for rows in restored.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        self.feed.buffer.restore(&mut restored, self.origin_us)?;
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.state.size_bytes() + self.feed.buffer.size_bytes() + self.key_filter.size_bytes()
    }
}

impl Replayable for PatternOperator {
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
