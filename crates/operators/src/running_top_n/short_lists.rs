//! The few best rows of each partition of `top_n`, where no row is taken back and rows are numbered 1, 2, 3
//! (pure). `running_top_n` uses it. It does not know what was emitted.
//!
//! ```text
//! list    its entries, best first, as one value of a column of bytes
//! entry   first 16 bytes of the order | length of the rest of it | length of the row | that rest | the row
//! ```
//! A batch is taken partition by partition, and a list that changes is written anew, once. So only the rows
//! that are among the best at the end of the batch are encoded, and a flush reads memory in order. In a tree
//! each row is a cache miss. In checkpoints both look the same.

use std::sync::Arc;

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use weir_core::Present;
use weir_graph::updating::TopN;
use weir_state::keyed::{CopiedColumns, NO_ROW};
use weir_state::layout::Column;
use weir_state::{ByteColumn, ByteSlices, KeyedMemory, Result};

use super::tails::Tails;
use super::{Lists, OPEN, Ranked, ShownRows};
use crate::sorted_rows::{Order, Orders, RowFormat, TieOrder, entries_of};
use crate::versioned::{Contents, Versioned};

/// Bytes of an entry in front of the rest of its order.
const HEADER_BYTES: usize = 24;
const CACHE_LINE_BYTES: usize = 64;

pub(super) struct ShortLists {
    format: Arc<RowFormat>,
    lists: ByteColumn,
    /// The beginning of the order of the last row of a full list.
    thresholds: Vec<u128>,
    /// The ranks after `offset` and up to `end` are shown.
    offset: usize,
    end: usize,
    /// Only if each list begins with its latest row by event time.
    present: Option<Present>,
}

/// A row of a list that is being changed.
#[derive(Clone, Copy)]
enum Source<'a> {
    Kept(&'a [u8]),
    /// Its place in the batch.
    New(u32),
}

/// Lists as they are to be, one after the other.
struct NewLists<'a> {
    entries: Vec<(Order<'a>, Source<'a>)>,
    /// The partition and the length of each.
    lens: Vec<(u32, usize)>,
}

fn write_entry(list: &mut Vec<u8>, order: Order<'_>, row: &[u8]) {
    list.extend_from_slice(&order.prefix.to_le_bytes());
    list.extend_from_slice(&(order.rest.len() as u32).to_le_bytes());
    list.extend_from_slice(&(row.len() as u32).to_le_bytes());
    if !order.rest.is_empty() {
        list.extend_from_slice(order.rest);
    }
    list.extend_from_slice(row);
}

fn entries(mut list: &[u8]) -> impl Iterator<Item = (Order<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let (prefix, after) = list.split_first_chunk()?;
        let (rest_len, after) = after.split_first_chunk()?;
        let (row_len, after) = after.split_first_chunk()?;
        let (rest, after) = after.split_at(u32::from_le_bytes(*rest_len) as usize);
        let (row, after) = after.split_at(u32::from_le_bytes(*row_len) as usize);
        list = after;
        Some((Order { prefix: u128::from_le_bytes(*prefix), rest }, row))
    })
}

/// The rows of a batch that may be among the best, by partition, in the order in which they came.
struct Candidates {
    /// Each partition with its first row.
    firsts: Vec<(u32, u32)>,
    /// For each row the next one of its partition.
    next: Vec<u32>,
}

impl ShortLists {
    pub(super) fn new(format: Arc<RowFormat>, top: &TopN) -> Self {
        let (offset, end) = (top.offset as usize, top.end() as usize);
        ShortLists {
            format,
            lists: ByteColumn::default(),
            thresholds: Vec::new(),
            offset,
            end,
            present: None,
        }
    }

    fn entries(&self, id: u32) -> impl Iterator<Item = (Order<'_>, &[u8])> {
        let list = self.lists.get(id).unwrap_or_default();
        // Each entry says where the next begins. Its cache misses overlap only if the list is read before.
        std::hint::black_box(list.iter().step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all ^ byte));
        entries(list)
    }

    /// Sets a list that is not empty.
    fn set(&mut self, id: u32, list: &[u8]) {
        self.lists.set(id, list);
        self.thresholds[id as usize] = entries(list).nth(self.end - 1).map_or(OPEN, |(last, _)| last.prefix);
    }

    fn candidates(&self, ids: &[u32], orders: &Orders, last_rows: &mut [u32]) -> Candidates {
        let mut found = Candidates { firsts: Vec::new(), next: vec![NO_ROW; ids.len()] };
        for (row, id) in (0u32..).zip(ids) {
            let threshold = self.thresholds[*id as usize];
            if threshold == OPEN || self.present.is_some() || orders.get(row as usize).prefix <= threshold {
                match std::mem::replace(&mut last_rows[*id as usize], row) {
                    NO_ROW => found.firsts.push((*id, row)),
                    before => found.next[before as usize] = row,
                }
            }
        }
        found.firsts.iter().for_each(|(id, _)| last_rows[*id as usize] = NO_ROW);
        found
    }

    /// The lists that some rows change.
    fn merged<'a>(&'a self, candidates: &Candidates, orders: &'a Orders) -> NewLists<'a> {
        let wins_ties = self.format.ties() == TieOrder::LastInFront;
        let mut entries: Vec<(Order<'a>, Source<'a>)> = Vec::with_capacity(candidates.next.len());
        let mut lens = Vec::new();
        for (id, mut row) in candidates.firsts.iter().copied() {
            let (start, mut is_changed) = (entries.len(), false);
            entries.extend(self.entries(id).map(|(order, row)| (order, Source::Kept(row))));
            while row != NO_ROW {
                let new = (orders.get(row as usize), Source::New(row));
                row = candidates.next[row as usize];
                let is_before = |other: Order<'_>| match new.0.prefix == other.prefix {
                    true => new.0 < other || (wins_ties && new.0 == other),
                    false => new.0.prefix < other.prefix,
                };
                if let Some(present) = self.present
                    && let Some((first, _)) = entries.get(start)
                    && present.displaces(new.0.descending_time(), first.descending_time())
                {
                    // The last place is overwritten, so the row from the future leaves and no other.
                    entries[start..].rotate_left(1);
                } else if entries.len() - start < self.end {
                    entries.push(new);
                } else if !is_before(entries[entries.len() - 1].0) {
                    continue;
                }
                let list = &mut entries[start..];
                let mut at = list.len() - 1;
                while at > 0 && is_before(list[at - 1].0) {
                    list[at] = list[at - 1];
                    at -= 1;
                }
                (list[at], is_changed) = (new, true);
            }
            if is_changed { lens.push((id, entries.len() - start)) } else { entries.truncate(start) }
        }
        NewLists { entries, lens }
    }

    /// The partitions that the rows of a batch change, and their lists.
    fn changed(
        &self,
        candidates: &Candidates,
        rows: &[ArrayRef],
        orders: &Orders,
    ) -> Result<(Vec<u32>, ByteSlices)> {
        let NewLists { entries, lens } = self.merged(candidates, orders);
        let winners = entries.iter().filter_map(|(_, source)| match source {
            Source::Kept(_) => None,
            Source::New(row) => Some(*row),
        });
        let (encoded, mut next_winner) =
            (self.format.codec.encode_some(rows, &winners.collect::<Vec<_>>().into())?, 0);
        let rows = entries.iter().map(|(_, source)| match *source {
            Source::Kept(row) => row,
            Source::New(_) => {
                next_winner += 1;
                encoded.row(next_winner - 1)
            }
        });
        let rows: Vec<&[u8]> = rows.collect();
        let mut entries = entries.iter().map(|(order, _)| *order).zip(rows);
        let sizes = entries.clone().map(|(order, row)| HEADER_BYTES + order.rest.len() + row.len());
        let mut lists = ByteSlices::with_capacity(sizes.sum());
        for (_, len) in &lens {
            let own = entries.by_ref().take(*len);
            lists.push_with(|list| own.for_each(|(order, row)| write_entry(list, order, row)));
        }
        Ok((lens.into_iter().map(|(id, _)| id).collect(), lists))
    }
}

impl Lists for ShortLists {
    fn apply(
        memory: &mut KeyedMemory<Versioned<Self>>,
        rows: &[ArrayRef],
        _signs: &[i8],
        shown: &mut ShownRows,
        _tails: &mut Tails,
    ) -> Result<Vec<u32>> {
        let KeyedMemory { keys, columns, row_of_key, .. } = memory;
        row_of_key.resize(keys.id_bound(), NO_ROW);
        let orders = columns.contents.format.orders(rows)?;
        let candidates = columns.contents.candidates(keys.ids(), &orders, row_of_key);
        let (ids, lists) = columns.contents.changed(&candidates, rows, &orders)?;
        for (id, list) in ids.into_iter().zip(lists.iter()) {
            if columns.mark_dirty(id) {
                shown.push(columns.contents.shown(id));
            }
            columns.contents.set(id, list);
        }
        Ok(Vec::new())
    }

    fn note_present(&mut self, present: Present) {
        self.present = Some(present);
    }

    fn shown(&self, id: u32) -> impl Iterator<Item = Ranked<'_>> {
        (1..).zip(self.entries(id).map(|(_, row)| row)).skip(self.offset)
    }

    fn is_empty(&self, id: u32) -> bool {
        self.lists.get(id).is_none()
    }
}

impl Contents for ShortLists {
    fn columns(&self) -> Result<Vec<Column>> {
        Ok(self.format.table_columns())
    }

    fn resize(&mut self, bound: usize) {
        self.thresholds.resize(bound, OPEN);
    }

    fn clear(&mut self, id: u32) {
        self.lists.remove(id);
        self.thresholds[id as usize] = OPEN;
    }

    fn select(&self, ids: &[u32]) -> Self {
        let thresholds = ids.iter().map(|id| self.thresholds[*id as usize]).collect();
        ShortLists { format: Arc::clone(&self.format), lists: self.lists.select(ids), thresholds, ..*self }
    }

    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns> {
        let mut rows = ByteSlices::with_capacity(ids.iter().map(|id| self.bytes_of(*id)).sum());
        self.lists.prefetch(ids);
        let copy = |id: &u32| {
            let before = rows.len();
            self.entries(*id).for_each(|(_, row)| rows.push(row));
            rows.len() - before
        };
        let lens: Vec<usize> = ids.iter().map(copy).collect();
        let counts = vec![1; rows.len()];
        Ok(self.format.copied(lens, rows, counts))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()> {
        let (rows, _) = entries_of(columns);
        let (orders, encoded) = (self.format.orders(&rows)?, self.format.codec.encode_columns(&rows)?);
        let (mut start, mut list) = (0, Vec::new());
        for (id, len) in ids.iter().zip(columns[0].as_list::<i32>().offsets().lengths()) {
            list.clear();
            (start..start + len).for_each(|row| write_entry(&mut list, orders.get(row), encoded.row(row)));
            if len > 0 {
                self.set(*id, &list);
            }
            start += len;
        }
        Ok(())
    }

    fn size_bytes(&self) -> usize {
        self.lists.size_bytes() + self.thresholds.capacity() * size_of::<u128>()
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.lists.get(id).map_or(0, <[u8]>::len)
    }
}
