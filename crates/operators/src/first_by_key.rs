//! The first row of each key by event time, once. Built by `create`. With `state_ttl` keys are forgotten and
//! may have another first row: [`key_sessions`]. With `processing_time` the first row to arrive leaves at
//! once: [`by_arrival`].
//!
//! Each key has a candidate: the earliest of its rows so far. When the watermark reaches the time of the
//! candidate, no earlier row can come, and the candidate is emitted. From then on only the key is kept. Of
//! several rows with the same time the smallest in row order is first, so that the result does not depend on
//! the order of arrival; with `ties: first` it is the one that came first, as in Flink.
//!
//! Most keys have had their first row. They go to disk when memory does not hold them. Candidates stay in
//! memory: there are only as many as keys that came since the watermark. Before the first watermark,
//! [`backlog`] bounds them.

use std::sync::Arc;

use arrow_array::{BooleanArray, RecordBatch};
use arrow_schema::SchemaRef;
use arrow_select::filter::filter_record_batch;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::descriptor;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::layout::{Layout, RestoredTables, RowTable};
use weir_state::native::with_ids;
use weir_state::shared::CopiedRows;
use weir_state::{ByteSlices, FrozenTable, KeyIds, KeyedColumns, KeyedMemory, KeyedState, StateTable};

use crate::correction::replay::{KeyStates, Replayable, states_of};
use crate::long_rows::BATCH_BYTES;

mod backlog;
mod by_arrival;
mod candidates;
mod key_sessions;

use backlog::{Backlog, CANDIDATE_BYTES_MAX};
use candidates::{CandidateCodec, Firsts};

/// The tables of a checkpoint.
const EMITTED_KEYS: &str = "emitted-keys";
const FIRST_ROWS: &str = "first-rows";

/// Builds the operator of one subtask.
pub fn create(first: &descriptor::FirstByKey, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let keys = KeyIds::new(&first.key, &context.inputs[0])?;
    if first.processing_time {
        return Ok(Box::new(by_arrival::FirstByArrival::new(keys, first.state_ttl, context)?));
    }
    Ok(Box::new(Backlog::new(by_event_time(first, context)?, CANDIDATE_BYTES_MAX, keys.columns(), context)?))
}

/// Builds the operator for which the earliest row is first.
pub(crate) fn by_event_time(
    first: &descriptor::FirstByKey,
    context: &OperatorContext,
) -> Result<Box<dyn Replayable>> {
    let input = &context.inputs[0];
    let keys = KeyIds::new(&first.key, input)?;
    let ties = if first.ties_by_arrival { Ties::First } else { Ties::Smallest };
    if let Some(ttl_us) = first.state_ttl {
        return Ok(Box::new(key_sessions::FirstBySession::new(keys, (ttl_us, ties), context)?));
    }
    // The table of a job with a time to live also has the last time of each key.
    let emitted = Layout::keyed(EMITTED_KEYS, keys.state_columns(input).collect()).ignoring(TOUCHED);
    let key_columns = keys.columns().to_vec();
    let candidates = RowTable::new(FIRST_ROWS, Vec::new(), input, key_columns, context.key_group_count);
    Ok(Box::new(FirstByKey {
        state: KeyedState::new(context.keyed(), emitted, keys, Firsts::default())?,
        candidates: Arc::new(candidates.ignoring(TOUCHED)),
        codec: Arc::new(CandidateCodec::new(input, ties)?),
        watermark: EventTime::MIN,
        origin_us: context.clock.wall_unix_us(),
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
    }))
}

/// Which of several rows with the same time is first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ties {
    Smallest,
    First,
}

impl Ties {
    /// Whether a row takes the place of the one that is kept.
    fn replaces(self, row: &[u8], kept: Option<&[u8]>) -> bool {
        kept.is_none_or(|kept| self == Ties::Smallest && row < kept)
    }
}

struct FirstByKey {
    state: KeyedState<Firsts>,
    codec: Arc<CandidateCodec>,
    /// The second table of a checkpoint. The first table has the keys whose first row was emitted.
    candidates: Arc<RowTable>,
    watermark: EventTime,
    /// When the last rows entered the job. Results get this time too.
    origin_us: i64,
    output: SchemaRef,
    batch_rows: usize,
}

impl FirstByKey {
    /// Adds rows that may be first. Returns the late ones, and how many are candidates.
    fn add(&mut self, batch: &Batch) -> Result<(Vec<u32>, usize)> {
        let times = times_of(batch)?;
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let (candidates, late) = columns.sort_in(times, keys.ids(), self.watermark.0);
        if !candidates.is_empty() {
            columns.store(&batch.records, &candidates, &self.codec)?;
        }
        if !late.is_empty() {
            state.drop_unused_keys();
        }
        Ok((late, candidates.len()))
    }

    /// Emits up to `batch_rows` candidates whose time has come. After the last it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let mut state = self.state.open();
        let (mut ready, mut bytes): (Vec<u32>, usize) = (Vec::new(), 0);
        while ready.len() < self.batch_rows && bytes < BATCH_BYTES {
            let Some((time, id)) = state.columns.due.pop_due(self.watermark.0) else { break };
            // The id may have been given to another key since. Both may have had a candidate at this time:
            // then its timer comes twice in a row.
            if state.columns.time_of(id) == Some(time) && ready.last() != Some(&id) {
                ready.push(id);
                bytes += state.columns.bytes_of(id);
            }
        }
        if !ready.is_empty() {
            state.before_change(&ready)?;
            let columns = self.codec.decode(ready.iter().filter_map(|id| state.columns.row_of(*id)))?;
            ready.into_iter().for_each(|id| state.columns.set_emitted(id));
            out.emit(Batch::new(RecordBatch::try_new(self.output.clone(), columns)?, self.origin_us));
        }
        if state.columns.due.is_due(self.watermark.0) {
            return Ok(Progress::More);
        }
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }
}

fn times_of(batch: &Batch) -> Result<&[i64]> {
    Ok(batch.event_times().ok_or_else(|| OperatorError::internal("rows without event time"))?.values())
}

/// Emits late rows.
fn emit_late(batch: &Batch, late: &[u32], out: &mut dyn Output) -> Result<()> {
    if late.is_empty() {
        return Ok(());
    }
    let mut is_late = vec![false; batch.num_rows()];
    late.iter().for_each(|row| is_late[*row as usize] = true);
    let late = filter_record_batch(&batch.records, &BooleanArray::from(is_late))?;
    out.emit_to(OutputTag::Late, batch.with_records(late));
    Ok(())
}

impl Operator for FirstByKey {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.origin_us = batch.origin_us;
        let (late, _) = self.add(&batch)?;
        emit_late(&batch, &late, out)?;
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
        let mut state = self.state.open();
        let (table, codec) = (Arc::clone(&self.candidates), Arc::clone(&self.codec));
        let candidates = move |state: &KeyedMemory<Firsts>, ids: &[u32]| -> weir_state::Result<CopiedRows> {
            let (mut rows, table, codec) = (ByteSlices::default(), Arc::clone(&table), Arc::clone(&codec));
            let ids: Vec<u32> =
                ids.iter().copied().filter(|id| state.columns.row_of(*id).is_some()).collect();
            ids.iter().filter_map(|id| state.columns.row_of(*id)).for_each(|row| rows.push(row));
            Ok(Box::new(move || with_ids(table.batch(Vec::new(), &codec.decode(rows.iter())?)?, ids)))
        };
        Ok(vec![state.freeze()?, state.freeze_rows(&self.candidates.layout, candidates)?])
    }

    fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let mut restored = RestoredTables::new(tables);
        self.watermark = watermark;
        for rows in restored.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        for rows in restored.take(&self.candidates.layout)? {
            let (_, taken) = self.add(&Batch::new(self.candidates.records(&rows)?, 0))?;
            if taken != rows.row_count && !rows.had_ignored {
                return Err(OperatorError::internal(
                    "the checkpoint holds two first rows of one key, or one that is late",
                ));
            }
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.state.size_bytes()
    }
}

impl Replayable for FirstByKey {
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
