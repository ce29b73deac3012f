//! The rows of a batch meet the stored rows of the other side, piece by piece. `join` and `interval_join` use
//! it. It does not know what follows from a match.
//!
//! All rows of a batch are of one side, so the rows of the other side stay where they are until the last
//! piece. A row with a million partners goes on in the next piece at the entry where it stopped.

use arrow_array::RecordBatch;
use weir_core::ChangeKind;
use weir_graph::join::{LEFT, RIGHT};
use weir_operator_api::{Output, Result};
use weir_state::ByteSlices;

use super::input::LoadedRows;
use super::pairs::{Pairing, Pairs, Source};
use super::rows::{Entry, JoinRows, Side};
use crate::long_rows::{BATCH_BYTES, widest_row};

/// A row of the batch that looks for partners.
#[derive(Clone, Copy)]
pub(super) struct ProbingRow {
    /// Its place in the batch.
    pub(super) row: u32,
    /// Its key, unless that equals nothing.
    pub(super) key: Option<u32>,
    /// Whether it is added or taken back.
    pub(super) kind: ChangeKind,
    /// Its entry, if it was stored and is to get the number of its partners.
    pub(super) entry: Option<u32>,
    /// Its time and its partners: those found so far if it is added, those it had if it is taken back.
    pub(super) own: Entry,
}

/// Which stored rows of its key are candidates for a row.
pub(super) trait Candidates {
    /// The first one to look at.
    fn first(&self, stored: &mut Side, key: u32, row: &ProbingRow) -> Option<u32>;
    /// Whether this one is a candidate; `None` if no later one is either.
    fn judge(&self, entry: &Entry, row: &ProbingRow) -> Option<bool>;
}

/// What was found for a row, by its number in [`Probe::rows`].
#[derive(Clone, Copy)]
pub(super) enum Found {
    /// A partner, by its entry.
    Partner(u32, u32),
    /// It has no more partners.
    End(u32),
}

pub(super) struct Probe {
    pub(super) side: usize,
    pub(super) rows: Vec<ProbingRow>,
    /// The keys that were loaded for the batch.
    pub(super) keys: Vec<u32>,
    /// The rows of the batch as bytes, if it was loaded.
    pub(super) packed: ByteSlices,
    /// The last row that has found a partner.
    pub(super) last_met: Option<u32>,
    records: RecordBatch,
    /// Bytes of the longest row of the batch.
    widest: usize,
    /// The current row, and its next entry if it has begun.
    next: usize,
    entry: Option<u32>,
}

impl Probe {
    pub(super) fn new(side: usize, loaded: LoadedRows, rows: Vec<ProbingRow>) -> Self {
        Probe { packed: loaded.packed, ..Probe::of_records(side, loaded.records, loaded.keys, rows) }
    }

    pub(super) fn of_records(
        side: usize,
        records: RecordBatch,
        keys: Vec<u32>,
        rows: Vec<ProbingRow>,
    ) -> Self {
        let (packed, widest) = (ByteSlices::default(), widest_row(&records));
        Probe { side, rows, keys, packed, last_met: None, widest, records, next: 0, entry: None }
    }

    pub(super) fn is_done(&self) -> bool {
        self.next == self.rows.len()
    }

    /// Where the rows of pairs are.
    pub(super) fn sources<'a>(&'a self, stored: &'a JoinRows) -> [Source<'a>; 2] {
        [LEFT, RIGHT].map(|side| {
            if side == self.side { Source::Batch(&self.records) } else { Source::Stored(&stored.sides[side]) }
        })
    }

    /// What the next piece of candidates gives, in the order of the rows.
    pub(super) fn next_piece(
        &mut self,
        stored: &mut JoinRows,
        candidates: &impl Candidates,
        pairing: &Pairing,
        out: &mut dyn Output,
    ) -> Result<Vec<Found>> {
        let mut found = Vec::with_capacity(self.rows.len() - self.next);
        let other = &mut stored.sides[1 - self.side];
        self.next_candidates(other, candidates, pairing.batch_rows, |next, _| found.push(next));
        if pairing.has_condition() {
            let mut pairs = Pairs::default();
            for found in &found {
                if let Found::Partner(at, entry) = *found {
                    let row = &self.rows[at as usize];
                    pairs.push(self.side, row.row, entry, row.kind);
                }
            }
            let matches = pairing.matches(&pairs, self.sources(stored), out)?;
            let mut matches = matches.iter();
            found.retain(|found| matches!(found, Found::End(_)) || matches.next() == Some(true));
        }
        Ok(found)
    }

    /// The pairs of the next piece that match. An inner join needs no more: it does not count partners.
    pub(super) fn next_pairs(
        &mut self,
        stored: &mut JoinRows,
        candidates: &impl Candidates,
        pairing: &Pairing,
        out: &mut dyn Output,
    ) -> Result<Pairs> {
        let (side, mut pairs) = (self.side, Pairs::with_capacity(self.rows.len() - self.next));
        self.next_candidates(&mut stored.sides[1 - side], candidates, pairing.batch_rows, |found, row| {
            if let Found::Partner(_, entry) = found {
                pairs.push(side, row.row, entry, row.kind);
            }
        });
        if pairing.has_condition() {
            pairs.retain(&pairing.matches(&pairs, self.sources(stored), out)?);
        }
        Ok(pairs)
    }

    #[inline]
    fn next_candidates(
        &mut self,
        stored: &mut Side,
        candidates: &impl Candidates,
        limit: usize,
        mut add: impl FnMut(Found, &ProbingRow),
    ) {
        let (mut pairs, mut bytes) = (0, 0);
        while let Some(row) = self.rows.get(self.next) {
            let mut next = self.entry.take().or_else(|| candidates.first(stored, row.key?, row));
            while let Some(entry) = next {
                let Some(is_candidate) = candidates.judge(stored.entries.get(entry), row) else { break };
                if is_candidate {
                    if pairs >= limit || bytes >= BATCH_BYTES {
                        self.entry = Some(entry);
                        return;
                    }
                    add(Found::Partner(self.next as u32, entry), row);
                    pairs += 1;
                    bytes += self.widest + stored.row(entry).len();
                }
                next = stored.entries.next(entry);
            }
            add(Found::End(self.next as u32), row);
            self.next += 1;
        }
    }
}
