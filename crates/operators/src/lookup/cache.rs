//! The answers of a lookup table by key (pure): those for the current batch, and those that are kept for
//! later ones. It is no state: it is in no checkpoint, and is emptied when memory is used up.
//!
//! When it is full, the key that has been there longest goes, unless it was used again since it last had its
//! turn. **Source**: the "second chance" of page replacement.

use std::collections::VecDeque;
use std::time::Duration;

use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_buffer::NullBuffer;
use weir_graph::lookup::LookupCache;
use weir_operator_api::Result;
use weir_state::{ByteColumn, ByteSlices, KeyIds};

/// Bytes of the length in front of each row.
const LENGTH_BYTES: usize = size_of::<u32>();

#[derive(Clone, Copy, Default)]
struct Slot {
    /// When it was asked for, by the monotonic clock; absent for free ids.
    asked_at: Option<Duration>,
    /// The batch that has looked at it last.
    batch: u64,
    row_count: u32,
    /// It is in the queue, and counts as so many rows.
    weight: u32,
    is_used: bool,
}

pub(super) struct Cache {
    limits: LookupCache,
    keys: KeyIds,
    slots: Vec<Slot>,
    /// The rows of each key, each with its length in front.
    rows: ByteColumn,
    /// The keys that are kept, in the order of their turns, and their weights together.
    queue: VecDeque<u32>,
    weight: usize,
    /// The keys that the current batch has added or asked for again.
    renewed: Vec<u32>,
    batch: u64,
}

impl Cache {
    pub(super) fn new(keys: KeyIds, limits: LookupCache) -> Self {
        let (slots, rows, queue, renewed) = Default::default();
        Cache { limits, keys, slots, rows, queue, weight: 0, renewed, batch: 0 }
    }

    /// The key of each row, and the distinct keys for which the table has to be asked. All stay until
    /// [`Cache::trim`]. A key with a null has no rows.
    pub(super) fn look_up(&mut self, records: &RecordBatch, now: Duration) -> Result<(Vec<u32>, Vec<u32>)> {
        let nulls = self.keys.columns().iter().map(|column| records.column(*column).logical_nulls());
        let comparable = nulls.fold(None, |all, nulls| NullBuffer::union(all.as_ref(), nulls.as_ref()));
        let (ids, mut missing) = (self.keys.intern(records)?.to_vec(), Vec::new());
        self.slots.resize(self.keys.id_bound(), Slot::default());
        self.batch += 1;
        for (row, id) in ids.iter().enumerate() {
            let slot = &mut self.slots[*id as usize];
            if std::mem::replace(&mut slot.batch, self.batch) == self.batch {
                continue;
            }
            let is_young =
                |asked_at: Duration| self.limits.ttl.is_none_or(|ttl| now.saturating_sub(asked_at) < ttl);
            if slot.asked_at.is_some_and(is_young) && (slot.row_count > 0 || self.limits.keeps_misses) {
                slot.is_used = true;
                continue;
            }
            slot.asked_at = Some(now);
            self.renewed.push(*id);
            missing.extend(comparable.as_ref().is_none_or(|rows| rows.is_valid(row)).then_some(*id));
        }
        self.rows.prefetch(&ids);
        Ok((ids, missing))
    }

    /// Some keys as columns.
    pub(super) fn columns_of(&self, ids: &[u32]) -> Result<Vec<ArrayRef>> {
        Ok(self.keys.columns_of(ids)?)
    }

    /// Takes an answer: so many of the rows for each key.
    pub(super) fn put(&mut self, ids: &[u32], counts: &[u32], packed: &ByteSlices) {
        let (mut rows, mut bytes) = (0.., Vec::new());
        for (id, count) in ids.iter().zip(counts) {
            bytes.clear();
            for row in rows.by_ref().take(*count as usize).map(|row| packed.get(row)) {
                bytes.extend_from_slice(&(row.len() as u32).to_le_bytes());
                bytes.extend_from_slice(row);
            }
            self.rows.set(*id, &bytes);
            self.slots[*id as usize].row_count = *count;
        }
    }

    /// The row of a key at an offset, of which the first is 0, and the offset of the next.
    #[inline]
    pub(super) fn row_at(&self, id: u32, offset: usize) -> (Option<&[u8]>, Option<usize>) {
        let rows = self.rows.get(id).unwrap_or_default();
        let Some((len, rest)) = rows[offset..].split_first_chunk::<LENGTH_BYTES>() else {
            return (None, None);
        };
        let (row, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);
        (Some(row), (!rest.is_empty()).then(|| rows.len() - rest.len()))
    }

    /// The batch is over: forgets what is not to be kept.
    pub(super) fn trim(&mut self) {
        for id in std::mem::take(&mut self.renewed) {
            let slot = &mut self.slots[id as usize];
            if slot.weight == 0 {
                if slot.row_count == 0 && !self.limits.keeps_misses {
                    self.forget(id);
                    continue;
                }
                self.queue.push_back(id);
            }
            let before = std::mem::replace(&mut slot.weight, slot.row_count.max(1));
            self.weight = self.weight + slot.weight as usize - before as usize;
        }
        while self.weight > self.limits.rows {
            let Some(id) = self.queue.pop_front() else { break };
            if std::mem::take(&mut self.slots[id as usize].is_used) {
                self.queue.push_back(id);
            } else {
                self.forget(id);
            }
        }
    }

    fn forget(&mut self, id: u32) {
        self.weight -= std::mem::take(&mut self.slots[id as usize]).weight as usize;
        self.rows.remove(id);
        self.keys.remove(id);
    }

    pub(super) fn clear(&mut self) {
        *self = Cache::new(self.keys.new_like(), self.limits);
    }

    pub(super) fn size_bytes(&self) -> usize {
        let slots = self.slots.capacity() * size_of::<Slot>() + self.queue.capacity() * size_of::<u32>();
        self.keys.size_bytes() + self.rows.size_bytes() + slots
    }
}
