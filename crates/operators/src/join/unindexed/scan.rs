//! The rows of a batch meet the unindexed rows of the other side, piece by piece. [`super`] uses it.
//!
//! The batch is indexed instead of them, for the moment. Rows whose tags it has are gathered from the blocks,
//! about a batch of them at a time, and sorted by key and time. So a hot key costs its pairs and no more.

use std::ops::Range;

use arrow_array::{Array, RecordBatch};
use weir_core::ChangeKind;
use weir_core::key_hash::hash_columns;
use weir_graph::join::{LEFT, RIGHT};
use weir_operator_api::{Output, Progress, Result};
use weir_state::{KeyTable, StateError};

use super::blocks::{Blocks, Bounds, Rows};
use crate::join::interval::PartnerRange;
use crate::join::pairs::{Pairing, Pairs, Source};
use crate::join::rows::Aging;
use crate::long_rows::{BATCH_BYTES, rows_at_once, widest_row};

/// Bits for each key of the batch, and at least: one tag in so many passes by chance.
const BITS_PER_KEY: usize = 32;
const BITS_MIN: usize = 4096;
/// One call looks at about so many tags, whatever it finds.
const TAGS_AT_ONCE: usize = if cfg!(test) { 12 } else { 1 << 20 };

pub(super) struct Scan {
    /// That of the batch.
    pub(super) side: usize,
    rows: Rows,
    /// The keys of the batch, and that of each row.
    keys: KeyTable,
    ids: Vec<u32>,
    /// A bit for each of its tags.
    bits: Vec<u64>,
    range: Option<PartnerRange>,
    aging: Aging,
    /// Where partners may be.
    bounds: Bounds,
    next_block: Option<usize>,
    gathered: Option<Gathered>,
}

/// Rows of the blocks that have keys of the batch.
struct Gathered {
    records: RecordBatch,
    /// Key, time and place of those that have not expired, sorted. The time is 0 where it does not matter.
    sorted: Vec<(u32, i64, u32)>,
    /// Where each key begins there, and the last one ends.
    starts: Vec<u32>,
    /// Pairs of one piece.
    limit: usize,
    /// The rows of the batch before this one have begun, and these partners of the last are still to come.
    next_row: usize,
    partners: Range<usize>,
}

#[inline]
fn bit_of(tag: u32, words: usize) -> (usize, u64) {
    ((tag as usize / 64) & (words - 1), 1 << (tag % 64))
}

impl Scan {
    /// `None` if no block of the other side can have a partner.
    pub(super) fn begin(
        side: usize,
        (rows, hashes): (&Rows, &[u64]),
        blocks: &[Blocks; 2],
        (range, aging): (Option<PartnerRange>, Aging),
    ) -> Result<Option<Scan>> {
        if rows.len() == 0 || blocks[1 - side].is_empty() {
            return Ok(None);
        }
        let mut bounds = blocks[side].bounds_of(rows);
        bounds.times = range.map_or(i64::MIN..=i64::MAX, |range| {
            bounds.times.start().saturating_add(range.from)..=bounds.times.end().saturating_add(range.to)
        });
        let next_block @ Some(_) = blocks[1 - side].next_within(0, &bounds) else { return Ok(None) };
        let columns = blocks[side].keys_of(rows);
        let types: Vec<_> = columns.iter().map(|column| column.data_type().clone()).collect();
        let (mut keys, mut ids) = (KeyTable::new(&types).map_err(StateError::from)?, Vec::new());
        keys.intern(&columns, hashes, &mut ids)?;
        let words = (keys.len() * BITS_PER_KEY).max(BITS_MIN).next_power_of_two() / 64;
        let mut bits = vec![0; words];
        let tags = (0..keys.len() as u32).map(|id| keys.hash_of(id) as u32);
        tags.map(|tag| bit_of(tag, words)).for_each(|(word, bit)| bits[word] |= bit);
        let rows = rows.clone();
        Ok(Some(Scan { side, rows, keys, ids, bits, range, aging, bounds, next_block, gathered: None }))
    }

    /// Looks through blocks until about a batch of rows is found, or one call has looked long enough.
    fn gather(&mut self, blocks: &mut Blocks, batch_rows: usize) -> Result<Option<Gathered>> {
        let (mut parts, mut count, mut bytes, mut tags) = (Vec::new(), 0, 0, 0);
        let (bits, keys) = (self.bits.as_slice(), &self.keys);
        let is_wanted = |tag: u32| {
            let (word, bit) = bit_of(tag, bits.len());
            bits[word] & bit != 0 && keys.may_hold(tag)
        };
        while let Some(at) =
            self.next_block.filter(|_| count < batch_rows && bytes < BATCH_BYTES && tags < TAGS_AT_ONCE)
        {
            tags += blocks.len_of(at);
            if let Some(found) = blocks.find(at, is_wanted)? {
                (count, bytes) = (count + found.len(), bytes + found.size_bytes());
                parts.push(found);
            }
            self.next_block = blocks.next_within(at + 1, &self.bounds);
        }
        if parts.is_empty() {
            return Ok(None);
        }
        let found = blocks.concat(&parts)?;
        let (columns, mut hashes, mut ids) = (blocks.keys_of(&found), Vec::new(), Vec::new());
        hash_columns(&columns, &mut hashes).map_err(StateError::from)?;
        // Tags may agree by chance. Such a key gets an id that no row of the batch has.
        self.keys.intern(&columns, &hashes, &mut ids)?;
        let rows = (0u32..).zip(ids).zip(found.times()).filter(|(_, time)| !self.aging.is_expired(**time));
        let mut sorted: Vec<_> =
            rows.map(|((row, id), time)| (id, if self.range.is_some() { *time } else { 0 }, row)).collect();
        sorted.sort_unstable();
        let mut starts = vec![0; self.keys.id_bound() + 1];
        sorted.iter().for_each(|(id, ..)| starts[*id as usize + 1] += 1);
        (1..starts.len()).for_each(|id| starts[id] += starts[id - 1]);
        let records = found.records()?;
        let limit = rows_at_once(batch_rows, widest_row(&records) + widest_row(&self.rows.records()?));
        Ok(Some(Gathered { records, sorted, starts, limit, next_row: 0, partners: 0..0 }))
    }

    /// The next candidate pairs, in the order of the rows of the batch.
    fn next_pairs(&self, gathered: &mut Gathered) -> Pairs {
        let Gathered { sorted, starts, limit, next_row, partners, .. } = gathered;
        let (mut pairs, times) = (Pairs::with_capacity(self.ids.len().min(*limit)), self.rows.times());
        loop {
            let end = partners.end.min(partners.start + *limit - pairs.len());
            for (.., partner) in &sorted[partners.start..end] {
                pairs.push(self.side, *next_row as u32 - 1, *partner, ChangeKind::Insert);
            }
            partners.start = end;
            let Some(id) = self.ids.get(*next_row).filter(|_| end == partners.end) else { return pairs };
            *partners = starts[*id as usize] as usize..starts[*id as usize + 1] as usize;
            if let Some(range) = self.range {
                let [from, to] = [range.from, range.to].map(|by| times[*next_row].saturating_add(by));
                partners.start += sorted[partners.clone()].partition_point(|row| row.1 < from);
                partners.end = partners.start + sorted[partners.clone()].partition_point(|row| row.1 <= to);
            }
            *next_row += 1;
        }
    }

    /// Emits one piece of the results.
    pub(super) fn step(
        &mut self,
        blocks: &mut Blocks,
        pairing: &Pairing,
        out: &mut dyn Output,
    ) -> Result<Progress> {
        if self.gathered.is_none() {
            self.gathered = self.gather(blocks, pairing.batch_rows)?;
        }
        let Some(mut gathered) = self.gathered.take() else { return Ok(self.progress()) };
        let (mut pairs, own) = (self.next_pairs(&mut gathered), self.rows.records()?);
        let sources =
            [LEFT, RIGHT].map(|side| Source::Batch(if side == self.side { &own } else { &gathered.records }));
        if pairing.has_condition() {
            pairs.retain(&pairing.matches(&pairs, sources, out)?);
        }
        pairing.emit(pairs, sources, None, out)?;
        if gathered.next_row < self.ids.len() || !gathered.partners.is_empty() {
            self.gathered = Some(gathered);
        }
        Ok(self.progress())
    }

    fn progress(&self) -> Progress {
        if self.gathered.is_some() || self.next_block.is_some() { Progress::More } else { Progress::Done }
    }
}
