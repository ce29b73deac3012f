//! The newest row of each key, as upserts. Built by `create`.
//!
//! The state of a key is what its newest row is ordered by, not the row. A batch emits at most one row per
//! key: its newest row, if that is at least as new as all rows before. On a tie the row that came later wins.
//! With `state_ttl` keys are forgotten: [`forgetting`]. A row from the future gives way: [`Present`].

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{ArrayRef, Int8Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::{take_arrays, take_record_batch};
use weir_core::batch::{event_time_index, event_time_type};
use weir_core::{Batch, ChangeKind, Clock, EventTime, OutputTag, Present};
use weir_graph::descriptor;
use weir_operator_api::{Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::keyed::{CopiedColumns, NO_ROW};
use weir_state::layout::{Column, Layout};
use weir_state::{FrozenTable, KeyIds, KeyedColumns, KeyedMemory, KeyedState, StateTable};

pub(crate) mod forgetting;
mod order;

use crate::drained::Drained;
use crate::forgotten::Forgotten;
use forgetting::{Forgetting, Verdict};
use order::Order;

/// Rows of a batch, each with whether its key is new.
type ChosenRows = Vec<(u32, bool)>;

/// Builds the operator of one subtask.
pub fn create(last: &descriptor::LastByKey, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let input = &context.inputs[0];
    let (keys, order) = (KeyIds::new(&last.key, input)?, Order::new(&last.order_by, input)?);
    let no_time =
        || OperatorError::internal("last_by_key was planned with a time to live and without event time");
    let forgetting = match last.state_ttl {
        Some(ttl_us) => Some(Forgetting::new(ttl_us, event_time_index(input).ok_or_else(no_time)?)),
        None => None,
    };
    let touched = forgetting.iter().map(|_| Column::optional(TOUCHED, event_time_type()));
    let layout =
        Layout::keyed("newest", keys.state_columns(input).chain(touched).chain(order.table(input)).collect());
    // The table of a job with a time to live also has the last time of each key.
    let layout = if forgetting.is_some() { layout } else { layout.ignoring(TOUCHED) };
    Ok(Box::new(LastByKey {
        drained: Drained::new(),
        forgotten: Forgotten::new(TOUCHED, context),
        ttl_us: last.state_ttl,
        clock: order.is_by_event_time(input).then(|| context.clock.clone()),
        watermark: EventTime::MIN,
        state: KeyedState::new(context.keyed(), layout, keys, Newest { forgetting, order })?,
        forgotten_at_once: context.stores.sizes().forgotten_at_once,
        output: context.output.clone(),
    }))
}

struct LastByKey {
    state: KeyedState<Newest>,
    /// Keys that are forgotten in one step.
    forgotten_at_once: usize,
    output: SchemaRef,
    drained: Drained,
    forgotten: Forgotten,
    ttl_us: Option<i64>,
    /// Absent unless rows are ordered by their event time.
    clock: Option<Arc<dyn Clock>>,
    watermark: EventTime,
}

/// What is kept of the newest row of each key.
struct Newest {
    /// Which keys are still known. Without this, all of them are.
    forgetting: Option<Forgetting>,
    order: Order,
}

impl KeyedColumns for Newest {
    const ROLLS_BACK: bool = true;

    fn roll_back(&mut self, restored: &Self) {
        self.forgetting.iter_mut().for_each(|forgetting| forgetting.watermark = restored.now());
    }

    fn resize(&mut self, bound: usize) {
        self.order.resize(bound);
        self.forgetting.iter_mut().for_each(|forgetting| forgetting.resize(bound));
    }

    #[inline]
    fn holds(&self, id: u32) -> bool {
        self.order.holds(id)
    }

    fn remove(&mut self, id: u32) {
        self.order.remove(id);
        self.forgetting.iter_mut().for_each(|forgetting| forgetting.remove(id));
    }

    fn select(&self, ids: &[u32]) -> Self {
        Newest {
            forgetting: self.forgetting.as_ref().map(|forgetting| forgetting.select(ids)),
            order: self.order.select(ids),
        }
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let touched = self.forgetting.as_ref().map(|forgetting| Arc::new(forgetting.state(ids)) as ArrayRef);
        let order = self.order.copy(ids);
        Ok(Box::new(move || Ok(touched.into_iter().chain(order()?).collect())))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        let Some(forgetting) = &mut self.forgetting else {
            return self.order.offer(columns, ids, Present::UNKNOWN, |_| Verdict::Compared, |_, _, _| {});
        };
        let verdicts = forgetting.restore(ids, columns[0].as_primitive::<TimestampMicrosecondType>());
        self.order.offer(&columns[1..], ids, Present::UNKNOWN, |row| verdicts[row], |_, _, _| {})
    }

    fn append(&mut self, _ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<bool> {
        Ok(self.forgetting.is_none() && self.order.append(columns))
    }

    fn newest_version(&self) -> Option<i64> {
        Some(0)
    }

    fn size_bytes(&self) -> usize {
        self.order.size_bytes() + self.forgetting.as_ref().map_or(0, Forgetting::size_bytes)
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.order.bytes_of(id)
    }

    fn now(&self) -> i64 {
        self.forgetting.as_ref().map_or(i64::MIN, |forgetting| forgetting.watermark)
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        self.forgetting.as_ref().map_or(i64::MAX, |forgetting| forgetting.expiry_of(ids))
    }

    fn is_expired(&self, columns: &[ArrayRef], row: usize) -> bool {
        let touched = || columns[0].as_primitive::<TimestampMicrosecondType>().value(row);
        self.forgetting.as_ref().is_some_and(|forgetting| forgetting.is_expired(touched()))
    }
}

impl LastByKey {
    /// Finds the newest row of each key of a batch, if it is at least as new as all before. Returns these
    /// rows in the order in which they came, with whether their keys are new; and the late rows.
    fn choose(&mut self, records: &RecordBatch) -> Result<(ChosenRows, Vec<u32>)> {
        let now_us = self.clock.as_ref().map(|clock| clock.wall_unix_us());
        let present = now_us.map_or(Present::UNKNOWN, |now_us| Present::new(self.watermark, now_us));
        let mut state = self.state.open();
        state.load(records)?;
        let KeyedMemory { keys, columns: Newest { forgetting, order }, row_of_key, .. } = &mut *state;
        let ids = keys.ids();
        row_of_key.resize(keys.id_bound(), NO_ROW);
        // For each row whether it is the newest of its key so far, and whether that key is new.
        let mut taken = vec![(false, false); ids.len()];
        let take = |row: usize, id: u32, is_new: bool| {
            let before = std::mem::replace(&mut row_of_key[id as usize], row as u32);
            let is_new =
                if before == NO_ROW { is_new } else { std::mem::take(&mut taken[before as usize]).1 };
            taken[row] = (true, is_new);
        };
        let columns = order.columns_of(records);
        let late = match forgetting {
            Some(forgetting) => {
                let late = forgetting.judge(records.columns(), ids, present);
                order.offer(&columns, ids, present, |row| forgetting.verdicts[row], take)?;
                late
            }
            None => {
                order.offer(&columns, ids, present, |_| Verdict::Compared, take)?;
                Vec::new()
            }
        };
        let (mut newest, mut count) = (vec![(0, false); ids.len()], 0);
        for ((row, id), (is_newest, is_new)) in (0u32..).zip(ids).zip(taken) {
            row_of_key[*id as usize] = NO_ROW;
            // No branch: which rows are the newest cannot be foreseen.
            newest[count] = (row, is_new);
            count += usize::from(is_newest);
        }
        newest.truncate(count);
        if !late.is_empty() {
            state.drop_unused_keys();
        }
        Ok((newest, late))
    }

    /// Forgets some of the keys that have expired. After the last it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let mut state = self.state.open();
        let Some(forgetting) = &mut state.columns.forgetting else { return Ok(Progress::Done) };
        let (watermark, (gone, has_more)) = (forgetting.watermark, forgetting.over(self.forgotten_at_once));
        state.remove(&gone)?;
        if has_more {
            return Ok(Progress::More);
        }
        state.shrink();
        out.watermark(EventTime(watermark));
        Ok(Progress::Done)
    }
}

impl Operator for LastByKey {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let (newest, late) = self.choose(&batch.records)?;
        if !late.is_empty() {
            let late = take_record_batch(&batch.records, &UInt32Array::from(late))?;
            out.emit_to(OutputTag::Late, batch.with_records(late));
        }
        if newest.is_empty() {
            return Ok(Progress::Done);
        }
        let kind = |is_new: bool| if is_new { ChangeKind::Insert } else { ChangeKind::UpdateAfter };
        let kinds = Int8Array::from_iter_values(newest.iter().map(|(_, is_new)| kind(*is_new) as i8));
        let mut columns = if newest.len() == batch.num_rows() {
            batch.records.columns().to_vec()
        } else {
            let rows = UInt32Array::from_iter_values(newest.iter().map(|(row, _)| *row));
            take_arrays(batch.records.columns(), &rows, None)?
        };
        columns.push(Arc::new(kinds));
        out.emit(batch.with_records(RecordBatch::try_new(self.output.clone(), columns)?));
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        if self.ttl_us.is_some() {
            self.drained.pass(watermark);
        }
        self.forgotten.pass(watermark, self.ttl_us);
        // After the last watermark no row follows, so there is no use in forgetting keys.
        if watermark < EventTime::MAX
            && let Some(forgetting) = &mut self.state.open().columns.forgetting
        {
            forgetting.watermark = forgetting.watermark.max(watermark.0);
        } else {
            out.watermark(watermark);
            return Ok(Progress::Done);
        }
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let tables = [Some(self.state.open().freeze()?), self.drained.freeze()?, self.forgotten.freeze()?];
        Ok(tables.into_iter().flatten().collect())
    }

    fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.forgotten.pass(watermark, self.ttl_us);
        let mut restored = self.forgotten.sift(tables)?;
        let tables = restored.take(self.state.layout())?;
        let expired_by = self.drained.restore(&mut restored, watermark)?;
        let mut state = self.state.open();
        state.columns.forgetting.iter_mut().for_each(|forgetting| forgetting.watermark = expired_by.0);
        for rows in tables {
            state.restore(&rows)?;
        }
        // A job that goes on after a drain begins without a watermark.
        let now = if watermark < EventTime::MAX { watermark } else { EventTime::MIN };
        self.watermark = now;
        state.columns.forgetting.iter_mut().for_each(|forgetting| forgetting.watermark = now.0);
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.state.size_bytes()
    }
}

#[cfg(test)]
mod tests;
