//! The rows that were added and not taken back, as new rows when the input has ended. Built by `create`, for
//! sinks that take no changes and have no key.
//!
//! The key of a row is all its columns that can be keys, so nearly every key has one entry with a count.
//! With an order there is one key, which has all rows.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::take_arrays;
use weir_core::{Batch, EventTime};
use weir_graph::updating;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::keyed::RowScan;
use weir_state::layout::RestoredTables;
use weir_state::{FrozenTable, KeyIds, KeyedMemory, StateTable, steps};

use crate::long_rows::{BATCH_BYTES, rows_at_once, widest_value};
use crate::mini_batch::{report_unmatched, signs};
use crate::sorted_rows::{RowFormat, SortedRows, TieOrder, entries_of};
use crate::versioned::{Contents, TableKeys, VersionedState};

/// Builds the operator of one subtask.
pub fn create(last: &updating::FinalRows, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let format = Arc::new(RowFormat::ordered_by(input, &last.order_by, TieOrder::ByRow)?);
    let ids = KeyIds::new(&last.key(input), input)?;
    let keys = TableKeys { name: "rows".to_owned(), ids, schema: input, ttl_us: None };
    Ok(Box::new(FinalRows {
        state: VersionedState::new(keys, SortedRows::new(Arc::clone(&format)), context)?,
        format,
        has_last_watermark: false,
        unread: None,
        read: None,
        output: context.output.clone(),
        batch_rows: context.batch_rows.max(1),
        origin_us: context.clock.wall_unix_us(),
    }))
}

struct FinalRows {
    state: VersionedState<SortedRows>,
    format: Arc<RowFormat>,
    /// The last watermark has come. It is passed on after the rows.
    has_last_watermark: bool,
    unread: Option<UnreadKeys>,
    read: Option<ReadEntries>,
    output: SchemaRef,
    batch_rows: usize,
    /// When the last rows entered the job.
    origin_us: i64,
}

/// The keys that are still to be emitted.
enum UnreadKeys {
    /// Those in memory, and how many of them were read.
    Memory(Vec<u32>, usize),
    /// Those on disk, which are all.
    Disk(RowScan),
}

/// Entries that are being emitted, each as often as its count says.
struct ReadEntries {
    rows: Vec<ArrayRef>,
    counts: Int64Array,
    entry: usize,
    /// How often the current entry was emitted.
    emitted: i64,
    rows_at_once: usize,
}

impl ReadEntries {
    fn next_rows(&mut self) -> Result<Vec<ArrayRef>> {
        let mut indexes: Vec<u32> = Vec::new();
        while indexes.len() < self.rows_at_once && self.entry < self.counts.len() {
            indexes.push(self.entry as u32);
            self.emitted += 1;
            if self.emitted == self.counts.value(self.entry) {
                (self.entry, self.emitted) = (self.entry + 1, 0);
            }
        }
        Ok(take_arrays(&self.rows, &UInt32Array::from(indexes), None)?)
    }
}

impl FinalRows {
    /// The columns of the next keys in the table; `None` after the last.
    fn next_keys(&mut self) -> Result<Option<Vec<ArrayRef>>> {
        match &mut self.unread {
            None => Ok(None),
            Some(UnreadKeys::Memory(ids, read)) => {
                let state = self.state.open();
                let (kept, sizes) = (&state.columns.contents, (self.batch_rows, BATCH_BYTES));
                let Some(ids) = steps(&ids[*read..], sizes, |id| kept.bytes_of(*id)).next() else {
                    return Ok(None);
                };
                *read += ids.len();
                Ok(Some(kept.copy(ids)?()?))
            }
            Some(UnreadKeys::Disk(scan)) => {
                let state = self.state.open();
                let (rows, key_count) = (state.next_rows(scan, self.batch_rows)?, state.keys.columns().len());
                Ok(rows.map(|columns| state.columns.contents_of(&columns[key_count..]).to_vec()))
            }
        }
    }
}

impl Operator for FinalRows {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.origin_us = batch.origin_us;
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        columns.touch(keys.ids(), columns.newest() + 1, None);
        let rows = self.format.rows_of(batch.records.columns());
        let (orders, encoded) = (self.format.orders(&rows)?, self.format.codec.encode_columns(&rows)?);
        let (signs, mut unmatched, mut shorter) = (signs(&batch), Vec::new(), Vec::new());
        for (row, id) in keys.ids().iter().enumerate() {
            let (order, bytes) = (orders.get(row), encoded.row(row));
            if signs.get(row) != Some(&-1) {
                columns.contents.add(*id, order, bytes);
                continue;
            }
            shorter.push(*id);
            if !columns.contents.take(*id, order, bytes) {
                unmatched.push(row as u32);
            }
        }
        shorter.retain(|id| columns.contents.len(*id) == 0);
        shorter.sort_unstable();
        shorter.dedup();
        state.remove(&shorter)?;
        state.shrink();
        report_unmatched(&batch, unmatched, out)?;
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

    /// A stop without drain comes here without the last watermark. The rows so far are no result.
    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if !self.has_last_watermark {
            return Ok(Progress::Done);
        }
        self.unread = Some(if self.state.keyed.has_spilled() {
            UnreadKeys::Disk(self.state.open().scan()?)
        } else {
            UnreadKeys::Memory(self.state.open().held_ids().collect(), 0)
        });
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.read.as_ref().is_none_or(|read| read.entry == read.counts.len()) {
            let Some(columns) = self.next_keys()? else {
                out.watermark(EventTime::MAX);
                return Ok(Progress::Done);
            };
            let (rows, counts) = entries_of(&columns);
            let rows_at_once =
                rows_at_once(self.batch_rows, rows.iter().map(|column| widest_value(column)).sum());
            self.read = Some(ReadEntries { rows, counts, entry: 0, emitted: 0, rows_at_once });
        }
        if let Some(read) = &mut self.read {
            out.emit(Batch::new(
                RecordBatch::try_new(self.output.clone(), read.next_rows()?)?,
                self.origin_us,
            ));
        }
        Ok(Progress::More)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(vec![self.state.open().freeze()?])
    }

    fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.has_last_watermark |= watermark == EventTime::MAX;
        let mut tables = RestoredTables::new(tables);
        self.state.restore(&mut tables, watermark)?;
        Ok(tables.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.state.keyed.size_bytes()
    }
}

#[cfg(test)]
mod tests;
