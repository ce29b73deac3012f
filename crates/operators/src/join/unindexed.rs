//! Inner joins of inputs that only append keep a row without an index, as long as few rows look for it.
//! `create` puts this in front of `join` and `interval_join`. Why: `docs/internals/design/joins.md`.
//!
//! A row of such a join never changes, so it can stay in the batch in which it came ([`blocks`]). A new
//! batch meets the indexed rows of the other side, and then looks through its blocks ([`scan`]). A row is in
//! one of the two places and moves only between batches, so each pair is found once, when its later row
//! comes.
//!
//! Looking through a row costs far less than indexing it. A block that was looked through so often that an
//! index would have been cheaper is due. Each batch of the other side waits until a fixed part of the due
//! rows is indexed. So two busy sides cost a bounded part more than with the index alone.

mod blocks;
mod scan;

use arrow_array::{Int64Array, RecordBatch, UInt32Array};
use arrow_select::take::take_arrays;
use weir_core::batch::is_changing;
use weir_core::{Batch, ChangeKind, EventTime};
use weir_graph::join::{Join, LEFT, RIGHT};
use weir_operator_api::capability::Request;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::{FrozenTable, StateTable};

use super::input::Input;
use super::interval::PartnerRange;
use super::pairs::Pairing;
use super::probe::{Probe, ProbingRow};
use super::rows::{Aging, Entry};
use super::store::JoinStore;
use blocks::{Block, Blocks, Rows};
use scan::Scan;

/// Blocks go to disk only if they have one part in this many of the bytes of the indexed rows.
const SPILLED_PART_MIN: usize = 8;
/// A batch indexes at least one in so many due rows, so a due row is looked at so many more times in the
/// mean. Not all of them: barriers and the memory budget have their turn only between batches.
const DUE_PART: usize = if cfg!(test) { 2 } else { 16 };

/// A join that indexes all rows it gets.
pub(super) trait IndexedJoin: Operator {
    fn parts(&mut self) -> (&mut JoinStore, &mut Pairing);

    /// Emits the late rows of a batch. Returns the others, and the times with which they are kept.
    fn admit(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<(Batch, Int64Array)>;

    /// Emits the results of one piece of a batch. [`Operator::resume`] goes on with it.
    fn probe(&mut self, probe: Probe, out: &mut dyn Output) -> Result<Progress>;

    /// Which rows of a side have expired.
    fn aging(&self, side: usize) -> Aging;

    /// Where in time the partners of the rows of a side are; `None` if anywhere.
    fn range(&self, _side: usize) -> Option<PartnerRange> {
        None
    }

    /// So many more rows of a side have expired and are gone.
    fn count_expired(&mut self, _side: usize, _count: usize) {}
}

/// A batch before which blocks are indexed.
struct Waiting {
    side: usize,
    batch: Batch,
    /// So many rows of each side are still to be.
    to_index: [usize; 2],
}

pub(super) struct UnindexedJoin<J> {
    indexed: J,
    inputs: [Input; 2],
    blocks: [Blocks; 2],
    /// Otherwise there are only blocks from the checkpoint of a job whose inputs did.
    only_appends: bool,
    waiting: Option<Waiting>,
    is_indexed_busy: bool,
    scan: Option<Scan>,
}

impl<J: IndexedJoin> UnindexedJoin<J> {
    pub(super) fn new(indexed: J, join: &Join, context: &OperatorContext) -> Result<Self> {
        let inputs = Input::both(join, context)?;
        let blocks = |side: usize| Blocks::new(side, inputs[side].codec.fields(), &join.keys[side], context);
        Ok(UnindexedJoin {
            indexed,
            blocks: [blocks(LEFT)?, blocks(RIGHT)?],
            inputs,
            only_appends: !context.inputs.iter().any(|input| is_changing(input)),
            waiting: None,
            is_indexed_busy: false,
            scan: None,
        })
    }

    /// Moves the rows of some blocks to the index.
    fn index(&mut self, side: usize, blocks: &[Block]) -> Result<()> {
        let aging = self.indexed.aging(side);
        for block in blocks {
            let rows = self.blocks[side].live_rows(block, aging)?;
            self.indexed.count_expired(side, block.len() - rows.len());
            let packed = self.inputs[side].codec.pack(rows.records()?.columns(), rows.len())?;
            let (store, _) = self.indexed.parts();
            let keys = store.load(self.blocks[side].keys_of(&rows), rows.len())?;
            let mut state = store.open();
            for (at, (key, time)) in keys.iter().zip(rows.times()).enumerate() {
                state.columns.insert(side, *key, Entry { time: *time, count: 0 }, packed.get(at));
            }
            drop(state);
            store.release(keys)?;
        }
        Ok(())
    }

    /// Indexes as many due blocks as one call may. After the last the batch has its turn.
    fn index_before(&mut self, mut waiting: Waiting, out: &mut dyn Output) -> Result<Progress> {
        let Some(side) = waiting.to_index.iter().position(|count| *count > 0) else {
            return self.meet(waiting.side, waiting.batch, out);
        };
        let due = self.blocks[side].take_due();
        self.index(side, &due)?;
        waiting.to_index[side] = waiting.to_index[side].saturating_sub(due.iter().map(Block::len).sum());
        if waiting.to_index == [0, 0] {
            return self.meet(waiting.side, waiting.batch, out);
        }
        // The task cannot spill before the batch is done, so what was on disk goes there again.
        if due.iter().any(Block::is_on_disk) {
            match self.indexed.spill() {
                // The other blocks can wait. The task reports a full disk when it has to spill itself.
                Err(_) if self.only_appends => waiting.to_index = [0, 0],
                spilled => spilled?,
            }
        }
        self.waiting = Some(waiting);
        Ok(Progress::More)
    }

    /// Keeps the rows of a batch, and begins to emit their results.
    fn meet(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let other = 1 - side;
        let stays_unindexed = self.only_appends && self.blocks[side].admits(batch.num_rows());
        if !stays_unindexed && self.blocks[other].is_empty() {
            let progress = self.indexed.process(side, batch, out)?;
            return self.go_on(progress, out);
        }
        self.indexed.parts().1.origin_us = batch.origin_us;
        let (batch, times) = self.indexed.admit(side, batch, out)?;
        let (rows, hashes) = self.rows_of(side, &batch.records, times)?;
        let reach = (self.indexed.range(side), self.indexed.aging(other));
        self.scan = Scan::begin(side, (&rows, &hashes), &self.blocks, reach)?;
        let progress = if stays_unindexed {
            self.blocks[side].push(rows.clone())?;
            self.probe(side, &rows, &hashes, out)?
        } else {
            self.indexed.process(side, batch, out)?
        };
        self.go_on(progress, out)
    }

    /// Lets rows meet the indexed ones of the other side. Only keys that may have some are loaded.
    fn probe(&mut self, side: usize, rows: &Rows, hashes: &[u64], out: &mut dyn Output) -> Result<Progress> {
        let (store, _) = self.indexed.parts();
        let known = UInt32Array::from(store.rows_that_may_meet(1 - side, hashes));
        if known.is_empty() {
            return Ok(Progress::Done);
        }
        let keys = store.load(take_arrays(&self.blocks[side].keys_of(rows), &known, None)?, known.len())?;
        let times = rows.times();
        let probing = known.values().iter().zip(&keys).map(|(row, key)| {
            let own = Entry { time: times[*row as usize], count: 0 };
            ProbingRow {
                row: *row,
                key: Some(*key),
                kind: ChangeKind::Insert,
                entry: None,
                own,
                has_met: false,
                is_replaced: false,
            }
        });
        let probing = probing.collect();
        self.indexed.probe(Probe::of_records(side, rows.records()?, keys, probing), out)
    }

    /// The rows of a batch that can have partners, and the hashes of their keys.
    fn rows_of(&self, side: usize, records: &RecordBatch, times: Int64Array) -> Result<(Rows, Vec<u64>)> {
        self.blocks[side].rows_of(records.columns(), times, self.inputs[side].comparable(records))
    }

    /// Of the indexed rows, and of the others.
    fn bytes_in_memory(&self) -> (usize, usize) {
        (self.indexed.state_bytes(), self.blocks.iter().map(Blocks::spillable_bytes).sum())
    }

    /// Goes on with the scan when the indexed join is done.
    fn go_on(&mut self, indexed: Progress, out: &mut dyn Output) -> Result<Progress> {
        self.is_indexed_busy = indexed == Progress::More;
        let Some(scan) = self.scan.as_mut().filter(|_| !self.is_indexed_busy) else { return Ok(indexed) };
        let progress = scan.step(&mut self.blocks[1 - scan.side], self.indexed.parts().1, out)?;
        self.scan.take_if(|_| progress == Progress::Done);
        Ok(progress)
    }
}

impl<J: IndexedJoin> Operator for UnindexedJoin<J> {
    fn process(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let mut to_index = [0, 0];
        if self.only_appends {
            to_index[1 - side] = self.blocks[1 - side].count_due().div_ceil(DUE_PART);
        } else {
            // A retraction must find its row.
            to_index = self.blocks.each_mut().map(Blocks::make_all_due);
        }
        self.index_before(Waiting { side, batch, to_index }, out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        let progress = self.indexed.on_watermark(watermark, out)?;
        // The end of the input is no time: nothing expires by it.
        for side in [LEFT, RIGHT].into_iter().filter(|_| watermark < EventTime::MAX) {
            let count = self.blocks[side].expire(self.indexed.aging(side))?;
            self.indexed.count_expired(side, count);
        }
        self.go_on(progress, out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if let Some(waiting) = self.waiting.take() {
            return self.index_before(waiting, out);
        }
        let progress = if self.is_indexed_busy { self.indexed.resume(out)? } else { Progress::Done };
        self.go_on(progress, out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut tables = self.indexed.freeze()?;
        for blocks in &self.blocks {
            tables.extend(blocks.freeze()?);
        }
        Ok(tables)
    }

    /// Blocks go first: they are written as they are, and seldom read.
    fn spill(&mut self) -> Result<()> {
        let (indexed, unindexed) = self.bytes_in_memory();
        if unindexed >= indexed / SPILLED_PART_MIN {
            self.blocks.iter_mut().try_for_each(Blocks::spill)?;
        }
        if indexed >= unindexed { self.indexed.spill() } else { Ok(()) }
    }

    /// The side with more bytes is mostly the one that is looked through less often.
    fn spill_oldest(&mut self) -> Result<bool> {
        let (indexed, unindexed) = self.bytes_in_memory();
        if unindexed <= indexed / SPILLED_PART_MIN {
            return self.indexed.spill_oldest();
        }
        let [left, right] = &mut self.blocks;
        let larger = if left.spillable_bytes() >= right.spillable_bytes() { left } else { right };
        larger.spill_oldest().map(|()| true)
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        for blocks in &mut self.blocks {
            blocks.restore(&mut tables)?;
        }
        self.indexed.restore(tables, watermark)
    }

    fn state_bytes(&self) -> usize {
        self.indexed.state_bytes() + self.blocks.iter().map(Blocks::size_bytes).sum::<usize>()
    }

    fn self_counted_bytes(&self) -> usize {
        self.bytes_in_memory().1
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::InputWatermarks(_) = request {
            self.indexed.provide(request);
        }
    }
}

#[cfg(test)]
mod tests;
