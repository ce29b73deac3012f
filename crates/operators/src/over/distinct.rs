//! `count(DISTINCT x)` and `sum(DISTINCT x)` over a frame (pure).
//!
//! Only the newest entry of each value counts; the last byte of an entry says whether it is that one. So an
//! entry that leaves knows by itself whether its value leaves too. An entry that enters searches the queue
//! for its value. Most frames are short and need nothing else. Long ones get a hash index, which is no state:
//! it is built again when it is missing.

use std::collections::BTreeMap;

use arrow_array::ArrayRef;
use hashbrown::HashTable;
use weir_core::key_hash::mix;
use weir_operator_api::Result;

use super::call::{Fold, Row};
use super::queue::{Entry, Queue};
use super::totals::{Total, Totals};

/// A queue gets an index when its entries take more than this, and loses it at half of it. **Units**: bytes.
const SEARCHED_MAX: usize = if cfg!(test) { 60 } else { 1024 };

/// The last byte of the newest entry of a value, and of the others.
const NEWEST: u8 = 1;
const REPEATED: u8 = 0;

/// For the keys with long queues: where the newest entry of each value begins.
#[derive(Default)]
pub(super) struct Indexes {
    by_key: BTreeMap<u32, HashTable<u32>>,
    bytes: usize,
}

impl Indexes {
    pub(super) fn remove(&mut self, id: u32) {
        self.bytes -= self.by_key.remove(&id).map_or(0, |index| index.allocation_size());
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes + self.by_key.len() * 2 * size_of::<HashTable<u32>>()
    }

    #[inline]
    fn of(&mut self, queue: &Queue, id: u32) -> Option<&mut HashTable<u32>> {
        if queue.entry_bytes() > SEARCHED_MAX / 2 { self.by_key.get_mut(&id) } else { None }
    }

    /// Adds entries to the index of a key.
    fn extend(&mut self, queue: &Queue, id: u32, entries: impl Iterator<Item = Entry>) {
        let index = self.by_key.entry(id).or_default();
        let hash_at = |start: &u32| hash(value_of(queue, &queue.entry(*start as usize)));
        self.bytes -= index.allocation_size();
        for start in entries.map(|entry| entry.start as u32) {
            index.insert_unique(hash_at(&start), start, hash_at);
        }
        self.bytes += index.allocation_size();
    }
}

#[inline]
fn value_of<'q>(queue: &'q Queue, entry: &Entry) -> &'q [u8] {
    queue.bytes(entry.value.start..entry.value.end - 1)
}

#[inline]
fn is_newest(queue: &Queue, entry: &Entry) -> bool {
    queue.bytes(entry.value.clone()).last() == Some(&NEWEST)
}

fn hash(value: &[u8]) -> u64 {
    let word = |bytes: &[u8]| bytes.iter().fold(0, |word: u64, byte| word << 8 | u64::from(*byte));
    value.chunks(8).fold(value.len() as u64, |hash, bytes| mix(hash ^ word(bytes)))
}

/// The totals of the distinct values, for one batch.
pub(super) struct Distinct<'a> {
    totals: Totals<'a>,
    indexes: &'a mut Indexes,
}

impl<'a> Distinct<'a> {
    pub(super) fn new(totals: Totals<'a>, indexes: &'a mut Indexes) -> Self {
        Distinct { totals, indexes }
    }

    /// Finds the newest entry of the value of a row.
    #[inline]
    fn find(&mut self, queue: &Queue, row: Row<'_>) -> Option<Entry> {
        if queue.entry_bytes() > SEARCHED_MAX && self.indexes.of(queue, row.id).is_none() {
            self.indexes.extend(queue, row.id, queue.entries().filter(|entry| is_newest(queue, entry)));
        }
        let is_same = |entry: &Entry| is_newest(queue, entry) && value_of(queue, entry) == row.value;
        let Some(index) = self.indexes.of(queue, row.id) else { return queue.entries().find(is_same) };
        let found = index.find(hash(row.value), |start| is_same(&queue.entry(*start as usize)));
        found.map(|start| queue.entry(*start as usize))
    }

    /// Takes an entry from the index of its key, if there is one.
    fn unlist(index: Option<&mut HashTable<u32>>, queue: &Queue, entry: &Entry) {
        let is_it = |start: &u32| *start as usize == entry.start;
        if let Some(Ok(found)) = index.map(|index| index.find_entry(hash(value_of(queue, entry)), is_it)) {
            found.remove();
        }
    }
}

impl Fold for Distinct<'_> {
    fn forget(&mut self, id: u32) {
        self.indexes.remove(id);
    }

    #[inline]
    fn evict(&mut self, queue: &mut Queue, id: u32, before: i64) {
        let (mut index, mut has_shrunk) = (self.indexes.of(queue, id), false);
        while let Some(entry) = queue.pop_before(before) {
            if is_newest(queue, &entry) {
                Distinct::unlist(index.as_deref_mut(), queue, &entry);
                self.totals.exclude(queue, entry.value.start..entry.value.end - 1);
                has_shrunk = true;
            }
        }
        if index.is_some() && queue.entry_bytes() <= SEARCHED_MAX / 2 {
            self.indexes.remove(id);
        }
        // Floats are never subtracted. This is the one step whose time grows with the frame.
        if has_shrunk && self.totals.total == Total::Float {
            Totals::add_anew(queue, |value| value.last() == Some(&NEWEST));
        }
    }

    #[inline]
    fn kept_length(&self, length: usize) -> Option<usize> {
        Some(length + 1)
    }

    fn shift(&mut self, id: u32, distance: usize) {
        let starts = self.indexes.by_key.get_mut(&id).into_iter().flatten();
        starts.for_each(|start| *start -= distance as u32);
    }

    #[inline]
    fn add(&mut self, queue: &mut Queue, row: Row<'_>) {
        let found = self.find(queue, row);
        let mut index = self.indexes.of(queue, row.id);
        match found {
            Some(_) if !self.totals.is_bounded => return,
            Some(entry) => {
                Distinct::unlist(index.as_deref_mut(), queue, &entry);
                queue.bytes_mut(entry.value.end - 1..entry.value.end).fill(REPEATED);
            }
            None => self.totals.include(queue, row.value),
        }
        let (has_index, start) = (index.is_some(), queue.tail());
        queue.push(row.position, row.value, &[NEWEST]);
        if has_index {
            self.indexes.extend(queue, row.id, std::iter::once(queue.entry(start)));
        }
    }

    #[inline]
    fn result(&mut self, queue: &Queue, position: i64) {
        self.totals.result(queue, position);
    }

    fn finish(self) -> Result<ArrayRef> {
        self.totals.finish()
    }
}
