//! The last row of each key, sorted by key, when the input has ended. Built by `create`. The planner puts it
//! before sinks that cannot retract rows.
//!
//! Rows that memory does not hold are on disk, by key group. The state store then sorts them by key.

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use weir_core::{Batch, EventTime};
use weir_graph::descriptor;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::RestoredTables;
use weir_state::row_codec::RowCodec;
use weir_state::{FrozenTable, KeySort, KeyedColumns, StateSpace, StateStores, StateTable};

use crate::kept_rows::{AllRows, Applied, DiskLookup, KeptRows};
use crate::long_rows::BATCH_BYTES;

/// Rows that are read from disk before it is known how long they are.
const READ_ROWS: usize = if cfg!(test) { 2 } else { 64 };

/// The name of its table in checkpoints.
pub(crate) const TABLE: &str = "rows";

/// Builds the operator of one subtask.
pub fn create(kept: &descriptor::RowsByKey, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    Ok(Box::new(LastRows {
        kept: KeptRows::new(TABLE, &kept.key, context)?,
        has_last_watermark: false,
        emitting: EmitState::Idle,
        key: kept.key.clone(),
        stores: context.stores.clone(),
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
        origin_us: context.clock.wall_unix_us(),
    }))
}

struct LastRows {
    kept: KeptRows,
    /// The last watermark has come. It is passed on after the rows.
    has_last_watermark: bool,
    emitting: EmitState,
    key: Vec<String>,
    stores: StateStores,
    output: SchemaRef,
    batch_rows: usize,
    /// When the last rows entered the job.
    origin_us: i64,
}

/// How much of the result was emitted. No step sorts or writes much at once: the thread has other tasks.
enum EmitState {
    Idle,
    /// Keys in memory are being sorted.
    Sorting(KeySort),
    /// Rows are emitted from memory, sorted by key.
    Memory(KeySort),
    /// Rows on disk are copied to a space of the state store, which sorts them.
    Ordering(StateSpace, AllRows),
    /// Rows are emitted from the state store: from which key on.
    Disk(StateSpace, Vec<u8>),
}

impl LastRows {
    /// Does one step and returns the next.
    fn step(&mut self, out: &mut dyn Output) -> Result<EmitState> {
        match std::mem::replace(&mut self.emitting, EmitState::Idle) {
            EmitState::Idle => Ok(EmitState::Idle),
            EmitState::Sorting(mut sort) => {
                if sort.sort_some(&self.kept.open().keys, self.stores.sizes().sorted_at_once) {
                    return Ok(EmitState::Sorting(sort));
                }
                self.emit_sorted(sort, out)
            }
            EmitState::Memory(sort) => self.emit_sorted(sort, out),
            EmitState::Ordering(space, mut rows) => {
                let Some(columns) = self.kept.next_rows(&mut rows, self.stores.sizes().sorted_at_once)?
                else {
                    return Ok(EmitState::Disk(space, Vec::new()));
                };
                self.put(&RecordBatch::try_new(self.output.clone(), columns)?, &space)?;
                Ok(EmitState::Ordering(space, rows))
            }
            EmitState::Disk(space, mut from) => {
                let (mut rows, mut bytes): (Vec<Vec<u8>>, usize) = (Vec::new(), 0);
                while rows.len() < self.batch_rows && bytes < BATCH_BYTES {
                    let entries = space.range(&from, None, READ_ROWS.min(self.batch_rows - rows.len()))?;
                    let Some((last, _)) = entries.last() else { break };
                    from = [last.as_slice(), &[0]].concat();
                    bytes += entries.iter().map(|(_, row)| row.len()).sum::<usize>();
                    rows.extend(entries.into_iter().map(|(_, row)| row));
                }
                if rows.is_empty() {
                    return Ok(EmitState::Idle);
                }
                self.emit(self.kept.decode(rows.iter().map(Vec::as_slice))?, out)?;
                Ok(EmitState::Disk(space, from))
            }
        }
    }

    /// Emits the next rows from memory.
    fn emit_sorted(&mut self, mut sort: KeySort, out: &mut dyn Output) -> Result<EmitState> {
        let columns = {
            let state = self.kept.open();
            let size_of = |id| state.columns.bytes_of(id);
            state.columns.decode(&sort.next(&state.keys, (self.batch_rows, BATCH_BYTES), size_of))?
        };
        self.emit(columns, out)?;
        Ok(if sort.is_empty() { EmitState::Idle } else { EmitState::Memory(sort) })
    }

    /// Copies rows to the state store, under bytes that compare like their keys.
    fn put(&self, rows: &RecordBatch, space: &StateSpace) -> Result<()> {
        let key = self.key.iter().map(|name| self.output.index_of(name)).collect::<Result<Vec<_>, _>>()?;
        let encode = |rows: &RecordBatch| RowCodec::new(rows.schema_ref())?.encode_all(rows);
        let (keys, rows) = (encode(&rows.project(&key)?)?, encode(rows)?);
        let entries = keys.iter().zip(&rows).map(|(key, row)| (key.data().to_vec(), row.data().to_vec()));
        Ok(space.put(entries.collect())?)
    }

    fn emit(&self, columns: Vec<ArrayRef>, out: &mut dyn Output) -> Result<()> {
        let records = RecordBatch::try_new(self.output.clone(), columns)?;
        if records.num_rows() > 0 {
            out.emit(Batch::new(records, self.origin_us));
        }
        Ok(())
    }

    fn go_on(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.emitting = self.step(out)?;
        if !matches!(self.emitting, EmitState::Idle) {
            return Ok(Progress::More);
        }
        if self.has_last_watermark {
            out.watermark(EventTime::MAX);
        }
        Ok(Progress::Done)
    }
}

impl Operator for LastRows {
    fn process(&mut self, _input: usize, batch: Batch, _out: &mut dyn Output) -> Result<Progress> {
        self.origin_us = batch.origin_us;
        self.kept.apply(&batch, (Applied::Last, DiskLookup::None), |_, _, _| {})?;
        Ok(Progress::Done)
    }

    /// A savepoint may be taken between the last watermark and the end, and the job may continue from it. So
    /// the rows wait for the end.
    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if watermark == EventTime::MAX {
            self.has_last_watermark = true;
        } else {
            out.watermark(watermark);
        }
        Ok(Progress::Done)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.emitting = match self.kept.read_all()? {
            AllRows::Memory(ids, _) => EmitState::Sorting(KeySort::new(ids)),
            spilled @ AllRows::Disk(_) => EmitState::Ordering(self.stores.space()?, spilled),
        };
        self.go_on(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.go_on(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(vec![self.kept.freeze()?])
    }

    fn spill(&mut self) -> Result<()> {
        self.kept.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.kept.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.has_last_watermark |= watermark == EventTime::MAX;
        let mut restored = RestoredTables::new(tables);
        for rows in restored.take(self.kept.state().layout())? {
            self.kept.restore(&rows)?;
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.kept.state().size_bytes()
    }
}

#[cfg(test)]
mod tests;
