//! The histories of all keys of a subtask, as two keyed tables, and their way forward with the watermark. It
//! does not know late rows.

use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take_arrays;
use weir_core::{Batch, ChangeKind};
use weir_operator_api::{OperatorContext, Output, Result};
use weir_state::layout::RestoredTables;
use weir_state::{FOREVER, FrozenTable, KeyIds, KeyedMemory, KeyedState};

use super::difference::surviving_rows;
use super::history::{Block, EntryKind, Head, SMALL_BLOCK_BYTES, push_row};
use super::replay::{Outcome, PackedRows, Replayer, Span};
use crate::key_records::{self, Records};
use crate::mini_batch::signs;

/// The name of the table of heads.
pub(super) const HEADS: &str = "history-heads";
/// The last key column of the table of blocks.
const BLOCK_END: &str = "__block_end";

pub(super) struct Histories {
    heads: KeyedState<Records<Head>>,
    /// By key and end.
    blocks: KeyedState<Records<Block>>,
    block_keys: SchemaRef,
    lateness_us: i64,
    /// Keys whose timers are served in one step.
    keys_at_once: usize,
    /// When the last rows entered the job. Results get this time too.
    origin_us: i64,
    /// More rows of a checkpoint may come, so no record may change yet.
    is_restoring: bool,
    output: SchemaRef,
}

/// The block of a key that covers some time.
pub(super) enum FoundBlock {
    Sealed(Block),
    /// It ends at the time that all keys have reached.
    Open(Block),
    /// The past up to this time has expired. That happens only after time has gone back.
    Expired(i64),
}

impl Histories {
    pub(super) fn new(key: &[String], lateness_us: i64, context: &OperatorContext) -> Result<Self> {
        let input = &context.inputs[0];
        let keys = KeyIds::new(key, input)?;
        let mut fields = input.project(keys.columns())?.fields().to_vec();
        fields.push(Field::new(BLOCK_END, DataType::Int64, false).into());
        let block_keys = Arc::new(Schema::new(fields));
        let block_ids = KeyIds::within(&block_keys, context.key_group_count)?;
        Ok(Histories {
            heads: key_records::table(HEADS, keys, input, context)?,
            blocks: key_records::table("history-blocks", block_ids, &block_keys, context)?,
            block_keys,
            lateness_us,
            keys_at_once: context.stores.sizes().forgotten_at_once,
            origin_us: context.clock.wall_unix_us(),
            is_restoring: false,
            output: Arc::clone(&context.output),
        })
    }

    /// Runs rows, with all others of their times, through the span in which they lie.
    pub(super) fn run_rows(
        &mut self,
        replayer: &mut Replayer,
        batch: &Batch,
        span: Span,
        out: &mut dyn Output,
    ) -> Result<()> {
        self.origin_us = batch.origin_us;
        let mut rows = replayer.plain_rows(batch)?;
        let mut packed = replayer.pack_rows(&rows)?;
        let signs = signs(batch);
        if signs.contains(&-1) {
            let survives = surviving_rows(&packed.bytes.iter().collect::<Vec<_>>(), &signs);
            rows = filter_record_batch(&rows, &BooleanArray::from(survives))?;
            packed = replayer.pack_rows(&rows)?;
        }
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let mut heads = self.heads.open();
        heads.load_keys(&packed.keys, rows.num_rows())?;
        let ids: Vec<u32> = heads.last_rows().into_iter().map(|(_, id)| id).collect();
        ids.iter().for_each(|id| heads.columns.get_mut(*id).follow_time(span.from));
        let KeyedMemory { keys, columns, .. } = &mut *heads;
        log(columns, keys.ids(), EntryKind::Row, &packed, span);
        drop(heads);
        self.run_keys(replayer, &ids, Some(rows), span, out)
    }

    /// Serves some timers that are due in a span whose rows have run. Returns whether there were any.
    pub(super) fn run_due_keys(
        &mut self,
        replayer: &mut Replayer,
        span: Span,
        out: &mut dyn Output,
    ) -> Result<bool> {
        let mut heads = self.heads.open();
        // Loading sets their timers in memory.
        if !heads.columns.timers.is_due(span.to) && heads.load_due(0, span.to, self.keys_at_once)?.is_none() {
            heads.shrink();
            return Ok(false);
        }
        let ids = heads.columns.pop_due(span.to, self.keys_at_once);
        heads.before_change(&ids)?;
        let mut running = Vec::new();
        let mut gone = Vec::new();
        let is_reached = |time: i64| time <= span.to && time < FOREVER;
        for id in ids {
            let head = heads.columns.get_mut(id);
            if is_reached(head.state_due) {
                head.follow_time(span.from);
                running.push(id);
            } else if is_reached(head.kept_until) {
                head.forget_past();
                gone.extend(head.is_empty().then_some(id));
                heads.columns.note_change(id);
            } else {
                heads.columns.set_timer(id);
            }
        }
        heads.remove(&gone)?;
        drop(heads);
        if !running.is_empty() {
            self.run_keys(replayer, &running, None, span, out)?;
        }
        Ok(true)
    }

    /// Runs keys that are loaded, whose rows are in their open blocks already, and emits their results.
    fn run_keys(
        &mut self,
        replayer: &mut Replayer,
        ids: &[u32],
        rows: Option<RecordBatch>,
        span: Span,
        out: &mut dyn Output,
    ) -> Result<()> {
        self.is_restoring = false;
        let mut heads = self.heads.open();
        heads.before_change(ids)?;
        let states = ids.iter().map(|id| heads.columns.get(*id).state.as_slice());
        let Outcome { results, bad, states } = replayer.run(states, rows, span)?;
        let KeyedMemory { keys, columns, .. } = &mut *heads;
        for id in ids {
            let head = columns.get_mut(*id);
            // The block keeps the state from before.
            head.open_block();
            head.state.clear();
            head.state_due = FOREVER;
        }
        for results in results {
            let packed = replayer.pack_results(&results)?;
            log(
                columns,
                keys.intern_keys(&packed.keys, results.num_rows())?,
                EntryKind::Result,
                &packed,
                span,
            );
            let mut all = results.columns().to_vec();
            all.push(Arc::new(Int8Array::from(vec![ChangeKind::Insert as i8; results.num_rows()])));
            out.emit(Batch::new(RecordBatch::try_new(Arc::clone(&self.output), all)?, self.origin_us));
        }
        for states in &states {
            for (row, id) in keys.intern_keys(&states.keys, states.times.len())?.iter().enumerate() {
                let head = columns.get_mut(*id);
                push_row(&mut head.state, states.bytes.get(row));
                head.state_due = head.state_due.min(states.times[row]);
            }
        }
        let mut sealed_ids = Vec::new();
        let mut sealed = Vec::new();
        let mut gone = Vec::new();
        for id in ids {
            let head = columns.get_mut(*id);
            if let Some(block) = head.finish_run(span.to, self.lateness_us) {
                sealed_ids.push(*id);
                sealed.push(block);
            }
            gone.extend(head.is_empty().then_some(*id));
            columns.note_change(*id);
        }
        let sealed_keys = keys.columns_of(&sealed_ids)?;
        heads.remove(&gone)?;
        drop(heads);
        if !bad.is_empty() {
            out.bad(bad);
        }
        self.store_blocks(sealed_keys, sealed)
    }

    /// Writes blocks, each with a row of the key columns. One that has the end of an older one replaces it.
    fn store_blocks(&mut self, mut keys: Vec<ArrayRef>, blocks: Vec<Block>) -> Result<()> {
        if blocks.is_empty() {
            return Ok(());
        }
        keys.push(Arc::new(Int64Array::from_iter_values(blocks.iter().map(|block| block.end))));
        let mut state = self.blocks.open();
        state.load_blind(&RecordBatch::try_new(Arc::clone(&self.block_keys), keys)?)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        for (id, block) in keys.ids().iter().zip(blocks) {
            *columns.get_mut(*id) = block;
            columns.note_change(*id);
        }
        Ok(())
    }

    /// Lets `change` read and change the head of a key, which is given as columns of one row.
    fn with_head<T>(&mut self, key: &[ArrayRef], change: impl FnOnce(&mut Head) -> T) -> Result<T> {
        let mut heads = self.heads.open();
        heads.load_keys(key, 1)?;
        let id = heads.keys.ids()[0];
        let answer = change(heads.columns.get_mut(id));
        heads.columns.note_change(id);
        if heads.columns.get(id).is_empty() {
            heads.remove(&[id])?;
        }
        Ok(answer)
    }

    /// A copy of the first block of a key that ends at `time` or later. All keys have run up to `reached`.
    pub(super) fn block_at(&mut self, key: &[ArrayRef], time: i64, reached: i64) -> Result<FoundBlock> {
        let end_or_open = self.with_head(key, |head| {
            head.follow_time(reached);
            let sealed = head.ends.get(head.ends.partition_point(|end| *end < time)).copied();
            sealed.ok_or_else(|| head.open_block().clone())
        })?;
        let mut end = match end_or_open {
            Ok(end) => end,
            Err(mut open) => {
                open.end = reached;
                return Ok(FoundBlock::Open(open));
            }
        };
        let mut blocks = self.blocks.open();
        loop {
            let mut columns = key.to_vec();
            columns.push(Arc::new(Int64Array::from(vec![end])));
            blocks.load_keys(&columns, 1)?;
            let id = blocks.keys.ids()[0];
            if !blocks.columns.is_live(id) {
                blocks.drop_unused_keys();
                return Ok(FoundBlock::Expired(end));
            }
            let block = blocks.columns.get(id);
            if block.start < time {
                return Ok(FoundBlock::Sealed(block.clone()));
            }
            end = block.start;
        }
    }

    /// Puts blocks in the place of those that covered the same time. With the `present` state of the key and
    /// when that is due, the last one is its open block.
    pub(super) fn replace_blocks(
        &mut self,
        key: &[ArrayRef],
        mut blocks: Vec<Block>,
        present: Option<(Vec<u8>, i64)>,
    ) -> Result<()> {
        let lateness_us = self.lateness_us;
        self.with_head(key, |head| {
            let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return };
            let span = Span { from: first.start, to: last.end };
            let open = blocks.pop_if(|_| present.is_some());
            // The blocks that have become part of a larger one expire in their time.
            head.ends.retain(|end| *end <= span.from || *end > span.to);
            head.ends.extend(blocks.iter().map(|block| block.end));
            head.ends.make_contiguous().sort();
            if let Some((state, due)) = present {
                head.open = open;
                head.state = state;
                head.state_due = due;
                blocks.extend(head.finish_run(span.to, lateness_us));
            }
        })?;
        let keys = take_arrays(key, &UInt32Array::from(vec![0; blocks.len()]), None)?;
        self.store_blocks(keys, blocks)
    }

    /// Removes some blocks that end at the horizon or before it. Returns whether there may be more.
    pub(super) fn expire_blocks(&mut self, horizon: i64) -> Result<bool> {
        Ok(key_records::expire(&mut self.blocks, horizon, self.keys_at_once)?)
    }

    pub(super) fn freeze(&mut self) -> Result<[FrozenTable; 2]> {
        Ok([self.heads.open().freeze()?, self.blocks.open().freeze()?])
    }

    /// `rewind` rewrites the state of each key, if the job's watermark is rewound.
    pub(super) fn restore(
        &mut self,
        tables: &mut RestoredTables,
        horizon: i64,
        rewind: Option<impl Fn(&[u8]) -> Result<Vec<u8>>>,
    ) -> Result<()> {
        self.is_restoring = true;
        self.blocks.open().columns.now = horizon;
        for mut rows in tables.take(self.heads.layout())? {
            if let Some(rewind) = &rewind {
                key_records::rewrite(&mut rows, |head: &mut Head| {
                    head.state = rewind(&head.state)?;
                    head.follow_time(i64::MIN);
                    Ok(())
                })?;
            }
            self.heads.open().restore(&rows)?;
        }
        for rows in tables.take(self.blocks.layout())? {
            self.blocks.open().restore(&rows)?;
        }
        Ok(())
    }

    /// Writes to disk until that has freed a good part: sealed blocks, then open ones, then heads, which are
    /// read with every row of their key.
    pub(super) fn spill(&mut self) -> Result<()> {
        const FREED_PART: usize = 8;
        let wanted_bytes = self.size_bytes().saturating_sub(self.heads.size_bytes() / FREED_PART);
        self.blocks.open().spill()?;
        if self.size_bytes() >= wanted_bytes && !self.is_restoring {
            self.seal_open_blocks()?;
            self.blocks.open().spill()?;
        }
        if self.size_bytes() >= wanted_bytes {
            self.heads.open().spill()?;
        }
        Ok(())
    }

    fn seal_open_blocks(&mut self) -> Result<()> {
        let heads = self.heads.open();
        let can_seal = |id: &u32| heads.columns.get(*id).can_seal(SMALL_BLOCK_BYTES);
        let ids: Vec<u32> = heads.held_ids().filter(can_seal).collect();
        drop(heads);
        for ids in ids.chunks(self.keys_at_once) {
            let mut heads = self.heads.open();
            heads.before_change(ids)?;
            let mut sealed = Vec::new();
            for id in ids {
                sealed.extend(heads.columns.get_mut(*id).seal(SMALL_BLOCK_BYTES));
                heads.columns.note_change(*id);
            }
            let keys = heads.keys.columns_of(ids)?;
            drop(heads);
            self.store_blocks(keys, sealed)?;
        }
        Ok(())
    }

    pub(super) fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.blocks.open().spill_oldest()?)
    }

    pub(super) fn has_spilled(&self) -> bool {
        self.heads.has_spilled() || self.blocks.has_spilled()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.heads.size_bytes() + self.blocks.size_bytes()
    }
}

/// Adds rows or results to the open blocks of their keys. Nothing is corrected after the last watermark.
fn log(heads: &mut Records<Head>, ids: &[u32], kind: EntryKind, rows: &PackedRows, span: Span) {
    if span.to == FOREVER {
        return;
    }
    for ((id, time), row) in ids.iter().zip(&rows.times).zip(rows.bytes.iter()) {
        heads.get_mut(*id).open_block().push(kind, *time, row);
    }
}
