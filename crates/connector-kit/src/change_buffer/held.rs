//! Pairs the halves of updates, and says which rows can be written. *Pure*.
//!
//! A *position* is the number of a row among all that the buffer has taken.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{Int8Array, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::Schema;
use weir_connector_api::Result;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Changes};

use super::TargetKind;

/// What a retraction takes beside its key.
const RETRACTION_BYTES: usize = 96;
/// What a batch takes for each column, beside its values.
const COLUMN_BYTES: usize = 256;

/// Rows that can be written.
pub(super) struct ReleasedChanges {
    pub batch: Batch,
    /// The `-D` rows that came as a `-U`, in order.
    pub split_rows: Vec<usize>,
}

struct HeldBatch {
    batch: Batch,
    bytes: usize,
    arrived: Duration,
}

/// A `-U` or `-D`, unless the next row of its batch completes it.
struct Retraction {
    position: u64,
    kind: ChangeKind,
    fate: Fate,
}

enum Fate {
    /// For the next row of this key.
    Waits(Arc<[u8]>),
    /// It deletes, whatever follows.
    Lone,
    /// A row of its key is added at this position.
    Followed { position: u64, kind: ChangeKind },
}

impl Retraction {
    /// The position of the `+U` that makes an update of it.
    fn second_half(&self) -> Option<u64> {
        match (self.kind, &self.fate) {
            (ChangeKind::UpdateBefore, Fate::Followed { position, kind: ChangeKind::UpdateAfter }) => {
                Some(*position)
            }
            _ => None,
        }
    }

    /// The position of the next row of its key, if it is a deletion.
    fn replacement(&self) -> Option<u64> {
        match self.fate {
            Fate::Followed { position, .. } if self.second_half().is_none() => Some(position),
            _ => None,
        }
    }
}

/// The rows from the first retraction that waits.
pub(super) struct HeldChanges {
    key: Vec<usize>,
    converter: RowConverter,
    target: TargetKind,
    /// A retraction waits for no more than so many bytes of later batches.
    bytes_max: usize,
    /// Whether the input can update by `-D` and `+I`, as a join does.
    deletes_may_update: bool,
    batches: VecDeque<HeldBatch>,
    batch_bytes: usize,
    /// The position of the first row of `batches`.
    start: u64,
    /// The position after their last row.
    end: u64,
    /// Rows before this position have waited enough.
    overdue_end: u64,
    /// Where the rows ended at the last overtaking barrier.
    barrier_end: u64,
    /// Time ends the waits only of rows before this position.
    timed_end: u64,
    /// In the order of their positions.
    retractions: VecDeque<Retraction>,
    /// The positions of those that wait, by key.
    waiting: BTreeMap<Arc<[u8]>, u64>,
    /// Single `-U` rows from before `start`, by the position of their `+U`.
    carried: BTreeMap<u64, Batch>,
}

/// The kind of each row.
pub(super) fn kinds(batch: &Batch) -> impl Iterator<Item = ChangeKind> {
    let numbers = batch.changes().map_or(&[][..], |kinds| &kinds.values()[..]);
    let kinds = numbers.iter().map(|number| ChangeKind::from_i8(*number).unwrap_or(ChangeKind::Insert));
    kinds.chain(std::iter::repeat(ChangeKind::Insert)).take(batch.num_rows())
}

fn held_bytes(batch: &Batch) -> usize {
    batch.carried_bytes() + batch.records.num_columns() * COLUMN_BYTES
}

impl HeldChanges {
    pub fn new(input: &Schema, key: &[usize], target: TargetKind, bytes_max: usize) -> Result<HeldChanges> {
        let fields = key.iter().map(|column| SortField::new(input.field(*column).data_type().clone()));
        Ok(HeldChanges {
            key: key.to_vec(),
            converter: RowConverter::new(fields.collect())?,
            target,
            bytes_max,
            deletes_may_update: matches!(Changes::of(input), Changes::Full { .. }),
            batches: VecDeque::new(),
            batch_bytes: 0,
            start: 0,
            end: 0,
            overdue_end: 0,
            barrier_end: 0,
            timed_end: if target == TargetKind::Table { 0 } else { u64::MAX },
            retractions: VecDeque::new(),
            waiting: BTreeMap::new(),
            carried: BTreeMap::new(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The rows that are not released. Those of each key are in their order.
    pub fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.carried.values().chain(self.batches.iter().map(|held| &held.batch))
    }

    /// Roughly.
    pub fn size_bytes(&self) -> usize {
        let carried_bytes = self.carried.values().next().map_or(0, held_bytes) * self.carried.len();
        self.batch_bytes + carried_bytes + self.retractions.len() * RETRACTION_BYTES
    }

    /// The keys of rows, as bytes that are equal where the values are.
    pub fn keys(&self, batch: &Batch) -> Result<Rows> {
        let columns = Vec::from_iter(self.key.iter().map(|column| Arc::clone(batch.records.column(*column))));
        Ok(self.converter.convert_columns(&columns)?)
    }

    /// Takes a batch, and then gives up on the retractions of earlier ones that have waited enough.
    pub fn push(&mut self, batch: Batch, now: Duration) -> Result<()> {
        self.pair(&batch)?;
        self.expire(now);
        self.append(batch, now);
        Ok(())
    }

    /// Takes a batch of a checkpoint. Nothing is given up: a later one may have the second halves.
    pub fn restore(&mut self, batch: Batch) -> Result<()> {
        self.pair(&batch)?;
        self.append(batch, Duration::ZERO);
        Ok(())
    }

    fn append(&mut self, batch: Batch, arrived: Duration) {
        if batch.num_rows() > 0 {
            let bytes = held_bytes(&batch);
            self.end += batch.num_rows() as u64;
            self.batch_bytes += bytes;
            self.batches.push_back(HeldBatch { batch, bytes, arrived });
        }
    }

    fn may_wait(&self, kind: ChangeKind) -> bool {
        kind == ChangeKind::UpdateBefore || kind == ChangeKind::Delete && self.deletes_may_update
    }

    fn pair(&mut self, batch: &Batch) -> Result<()> {
        if self.waiting.is_empty() && !kinds(batch).any(|kind| self.may_wait(kind)) {
            return Ok(());
        }
        let keys = self.keys(batch)?;
        let kinds = Vec::from_iter(kinds(batch));
        let is_log = self.target == TargetKind::Log;
        for (row, kind) in kinds.iter().copied().enumerate() {
            let key = keys.row(row);
            let position = self.end + row as u64;
            if !self.waiting.is_empty()
                && let Some(earlier) = self.waiting.remove(key.as_ref())
            {
                let follows = kind.is_addition() && (!is_log || row == 0);
                let index = self.retractions.partition_point(|retraction| retraction.position < earlier);
                self.retractions[index].fate =
                    if follows { Fate::Followed { position, kind } } else { Fate::Lone };
            }
            if !self.may_wait(kind) {
                continue;
            }
            let next_kind = kinds.get(row + 1).copied();
            let completes = |next: ChangeKind| {
                next == ChangeKind::UpdateAfter || next == ChangeKind::Insert && kind == ChangeKind::Delete
            };
            if next_kind.is_some_and(completes) && keys.row(row + 1) == key {
                continue;
            }
            let mut fate = Fate::Lone;
            if !is_log || next_kind.is_none() {
                let key = Arc::<[u8]>::from(key.as_ref());
                self.waiting.insert(Arc::clone(&key), position);
                fate = Fate::Waits(key);
            }
            self.retractions.push_back(Retraction { position, kind, fate });
        }
        Ok(())
    }

    /// Gives up on the retractions that have waited too long, or behind which too much waits.
    pub fn expire(&mut self, now: Duration) {
        let mut bytes_behind = self.batch_bytes;
        let mut overdue_end = self.start;
        for held in &self.batches {
            bytes_behind -= held.bytes;
            let is_late = overdue_end < self.timed_end && now >= held.arrived + self.target.patience();
            if !is_late && bytes_behind <= self.bytes_max {
                break;
            }
            overdue_end += held.batch.num_rows() as u64;
        }
        self.overdue_end = overdue_end;
        self.give_up_before(overdue_end);
    }

    /// Lets time end the waits that began before the previous barrier. Its checkpoint has had to wait for a
    /// stalled process or a slow call. Other targets than a table do not depend on barriers.
    pub fn pass_barrier(&mut self, now: Duration) {
        self.timed_end = self.timed_end.max(self.barrier_end);
        self.barrier_end = self.end;
        if self.target == TargetKind::Table {
            self.expire(now);
        }
    }

    /// No second half is under way.
    pub fn expire_all(&mut self) {
        self.give_up_before(self.end);
    }

    fn give_up_before(&mut self, end: u64) {
        for retraction in self.retractions.iter_mut().take_while(|retraction| retraction.position < end) {
            if let Fate::Waits(key) = &retraction.fate {
                self.waiting.remove(key);
                retraction.fate = Fate::Lone;
            }
        }
    }

    /// The position up to which no retraction waits, and which parts no `-D` from the next row of its key.
    /// Such pairs can overlap without end, so those that are overdue are parted.
    fn whole_end(&self) -> u64 {
        let waits = |retraction: &Retraction| matches!(retraction.fate, Fate::Waits(_));
        let Some(first_waiting) = self.retractions.iter().position(waits) else { return self.end };
        let mut end = self.retractions[first_waiting].position;
        let earlier = self.retractions.range(..first_waiting).rev();
        for retraction in earlier.take_while(|retraction| retraction.position >= self.overdue_end) {
            if retraction.replacement().is_some_and(|position| position >= end) {
                end = retraction.position;
            }
        }
        end
    }

    /// Takes out the rows that wait for nothing.
    pub fn release(&mut self) -> Result<Vec<ReleasedChanges>> {
        let end = self.whole_end();
        let mut released = Vec::new();
        while self.start < end {
            released.push(self.take_whole_batch(end)?);
        }
        released.retain(|changes| changes.batch.num_rows() > 0);
        Ok(released)
    }

    /// Takes out the first batch, and those with rows that replace its deleted ones, but none from `end` on.
    fn take_whole_batch(&mut self, end: u64) -> Result<ReleasedChanges> {
        let start = self.start;
        let mut last_needed = start;
        let mut parts = Vec::new();
        let mut first_halves = Vec::new();
        while self.start <= last_needed {
            parts.push(self.take_rows(end));
            while let Some(retraction) = self.retractions.pop_front_if(|first| first.position < self.start) {
                let replacement = retraction.replacement().filter(|position| *position < end);
                last_needed = last_needed.max(replacement.unwrap_or_default());
                if retraction.kind == ChangeKind::UpdateBefore {
                    first_halves.push(((retraction.position - start) as usize, retraction.second_half()));
                }
            }
        }
        let mut row_count = (self.start - start) as usize;
        while let Some(carried) = self.carried.first_entry().filter(|entry| *entry.key() < self.start) {
            first_halves.push((row_count, Some(*carried.key())));
            parts.push(carried.remove());
            row_count += 1;
        }
        let first = parts.remove(0);
        let batch = if parts.is_empty() { first } else { first.followed_by(&parts)? };
        self.make_whole(batch, start, &first_halves)
    }

    /// Moves each `-U` before its `+U`, or carries it to a later batch, or makes a `-D` of it. `start` is the
    /// position of the batch. `first_halves` has the rows of the `-U`, and the positions of their `+U`.
    fn make_whole(
        &mut self,
        batch: Batch,
        start: u64,
        first_halves: &[(usize, Option<u64>)],
    ) -> Result<ReleasedChanges> {
        if first_halves.is_empty() {
            return Ok(ReleasedChanges { batch, split_rows: Vec::new() });
        }
        let old_kinds = Vec::from_iter(kinds(&batch));
        let mut new_kinds = old_kinds.clone();
        // Rows are sorted by odd numbers, which leaves a place before each of them.
        let mut places = Vec::from_iter((0..batch.num_rows() as u64).map(|row| Some(2 * row + 1)));
        for (row, second_half) in first_halves.iter().copied() {
            match second_half {
                Some(position) if position < self.start => places[row] = Some(2 * (position - start)),
                Some(position) => {
                    // A slice would keep the memory of its whole batch.
                    self.carried.insert(position, batch.take(&UInt32Array::from(vec![row as u32]))?);
                    places[row] = None;
                }
                None => new_kinds[row] = ChangeKind::Delete,
            }
        }
        let mut order = Vec::from_iter((0..batch.num_rows()).filter(|row| places[*row].is_some()));
        order.sort_by_key(|row| places[*row]);
        let is_split = |index: &usize| new_kinds[order[*index]] != old_kinds[order[*index]];
        let split_rows = (0..order.len()).filter(is_split).collect();
        let batch = match order.len() == batch.num_rows() && order.is_sorted() {
            true => batch,
            false => batch.take(&UInt32Array::from_iter_values(order.iter().map(|row| *row as u32)))?,
        };
        let mut columns = batch.records.columns().to_vec();
        let kinds = Int8Array::from_iter_values(order.iter().map(|row| new_kinds[*row] as i8));
        columns[batch.records.schema_ref().index_of(CHANGE_COLUMN)?] = Arc::new(kinds);
        let records = RecordBatch::try_new(batch.records.schema(), columns)?;
        Ok(ReleasedChanges { batch: batch.with_columns(records), split_rows })
    }

    /// Takes out the rows of the first batch that are before `end`.
    fn take_rows(&mut self, end: u64) -> Batch {
        let HeldBatch { mut batch, bytes, arrived } =
            self.batches.pop_front().expect("a row is before the end");
        self.batch_bytes -= bytes;
        let wanted = (end - self.start) as usize;
        if wanted < batch.num_rows() {
            let rest = batch.slice(wanted, batch.num_rows() - wanted);
            let bytes = held_bytes(&rest);
            self.batch_bytes += bytes;
            self.batches.push_front(HeldBatch { batch: rest, bytes, arrived });
            batch = batch.slice(0, wanted);
        }
        self.start += batch.num_rows() as u64;
        batch
    }
}
