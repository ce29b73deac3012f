//! The rows of a batch meet the stored rows of the other side, piece by piece. `join` and `interval_join` use
//! it. It does not know what follows from a match.
//!
//! All rows of a batch are of one side, so the rows of the other side stay where they are until the last
//! piece. A row with a million partners goes on in the next piece at the entry where it stopped.
//!
//! Where keys have shelves, the batch is cut into *runs* of only additions or only retractions, within which
//! the order of results does not matter. A run meets the shelves first, and then the lists.
//!
//! The two halves of an update meet each partner together, and no piece ends between their results. Otherwise
//! every result of a row with many partners would be gone for a while, and a topic would get tombstones.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use weir_core::ChangeKind;
use weir_graph::join::{LEFT, RIGHT};
use weir_operator_api::{Output, Result};
use weir_state::ByteSlices;

use super::input::LoadedRows;
use super::interval::PartnerRange;
use super::pairs::{Pairing, Pairs, Source};
use super::rows::{Entry, JoinRows, Side};
use super::shelves::{Heads, Shelves};
use crate::long_rows::{BATCH_BYTES, widest_row};

mod shelved;

use shelved::ShelfProbe;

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
    /// Whether it has found a partner.
    pub(super) has_met: bool,
    /// Whether it is taken back, and meets its partners together with the next row, which has its key.
    pub(super) is_replaced: bool,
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
    records: RecordBatch,
    /// Bytes of the longest row of the batch.
    widest: usize,
    /// How far the rows have come in the lists, and where their run ends.
    cursor: Cursor,
    run_end: usize,
    /// The shelves that the run has still to meet. The last is being read.
    shelved: Vec<ShelfProbe>,
}

/// The current row, and its next entry if it has begun.
#[derive(Default)]
struct Cursor {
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
        Probe {
            side,
            rows,
            keys,
            packed,
            widest,
            records,
            cursor: Cursor::default(),
            run_end: 0,
            shelved: Vec::new(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.cursor.next == self.rows.len()
    }

    /// Comes before each piece, and reads the shelved rows for it. `range` says where in time partners are.
    pub(super) fn prepare(
        &mut self,
        heads: &mut Heads,
        shelves: &mut Shelves,
        pairing: &Pairing,
        range: Option<PartnerRange>,
    ) -> Result<()> {
        let (other, join_type) = (1 - self.side, pairing.join_type);
        // No result follows from the counts of other rows.
        let is_counted = join_type.shows_alone(other, 0) != join_type.shows_alone(other, 1);
        if self.cursor.next == self.run_end {
            self.begin_run(heads, shelves, is_counted && range.is_none() && !pairing.has_condition())?;
        }
        while let Some(shelf) = self.shelved.last_mut().filter(|shelf| shelf.is_piece_done()) {
            if is_counted {
                shelf.write_counts(shelves)?;
            }
            if !shelf.read_piece(shelves, range)? {
                self.shelved.pop();
            }
        }
        Ok(())
    }

    /// With `counts_for_all`, each row changes the counts of all live rows of its key.
    fn begin_run(&mut self, heads: &mut Heads, shelves: &Shelves, counts_for_all: bool) -> Result<()> {
        let (other, first) = (&heads.columns.sides[1 - self.side], self.cursor.next);
        self.run_end = self.rows.len();
        if !other.has_shelves() {
            return Ok(());
        }
        let (mut by_key, mut is_mixed) = (BTreeMap::<u32, Vec<u32>>::new(), false);
        for (at, row) in self.rows.iter().enumerate().skip(first) {
            let key = row.key.filter(|key| other.shelf(*key).is_some());
            // An update that meets a shelf is a run of its own.
            if row.is_replaced && (key.is_some() || !by_key.is_empty()) {
                self.run_end = if at == first { at + 2 } else { at };
                by_key.extend(key.filter(|_| at == first).map(|key| (key, vec![at as u32, at as u32 + 1])));
                break;
            }
            is_mixed |= row.kind != self.rows[first].kind;
            // Without a shelf all results are in order anyway.
            if is_mixed && (key.is_some() || !by_key.is_empty()) {
                self.run_end = at;
                break;
            }
            if let Some(key) = key {
                by_key.entry(key).or_default().push(at as u32);
            }
        }
        for (key, numbers) in by_key {
            let sign = |at: &u32| if self.rows[*at as usize].kind == ChangeKind::Insert { 1 } else { -1 };
            let gain: i64 = if counts_for_all { numbers.iter().map(sign).sum::<i64>() } else { 0 };
            let reading = shelves.shifting(heads, (1 - self.side, key), gain)?;
            self.shelved.push(ShelfProbe::new(reading, &self.rows, numbers));
        }
        Ok(())
    }

    /// The row of a [`Found::Partner`], and the count of that partner.
    #[inline]
    pub(super) fn pair<'a>(
        &'a mut self,
        stored: &'a mut JoinRows,
        at: u32,
        entry: u32,
    ) -> (&'a mut ProbingRow, &'a mut u32) {
        let other =
            self.shelved.last_mut().map_or(&mut stored.sides[1 - self.side], |shelf| &mut shelf.piece);
        (&mut self.rows[at as usize], &mut other.entries.get_mut(entry).count)
    }

    /// Where the rows of pairs are.
    pub(super) fn sources<'a>(&'a self, stored: &'a JoinRows) -> [Source<'a>; 2] {
        let other = self.shelved.last().map_or(&stored.sides[1 - self.side], |shelf| &shelf.piece);
        [LEFT, RIGHT]
            .map(|side| if side == self.side { Source::Batch(&self.records) } else { Source::Stored(other) })
    }

    /// What the next piece of candidates gives, in the order of the rows.
    pub(super) fn next_piece(
        &mut self,
        stored: &mut JoinRows,
        candidates: &impl Candidates,
        pairing: &Pairing,
        out: &mut dyn Output,
    ) -> Result<Vec<Found>> {
        let mut found = Vec::with_capacity(self.run_end - self.cursor.next);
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
        let (side, mut pairs) = (self.side, Pairs::with_capacity(self.run_end - self.cursor.next));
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
        let limits = (limit, self.widest);
        let Some(ShelfProbe { rows, numbers, cursor, piece, .. }) = self.shelved.last_mut() else {
            return self.cursor.advance(&self.rows[..self.run_end], stored, candidates, limits, add);
        };
        cursor.advance(rows, piece, candidates, limits, |found, row| {
            if let Found::Partner(at, entry) = found {
                add(Found::Partner(numbers[at as usize], entry), row);
            }
        });
    }
}

impl Cursor {
    #[inline]
    fn advance(
        &mut self,
        rows: &[ProbingRow],
        stored: &mut Side,
        candidates: &impl Candidates,
        (limit, widest): (usize, usize),
        mut add: impl FnMut(Found, &ProbingRow),
    ) {
        let (mut pairs, mut bytes) = (0, 0);
        let mut follows_retraction = false;
        while let Some(row) = rows.get(self.next) {
            let (at, new_row) = (self.next as u32, row.is_replaced.then(|| &rows[self.next + 1]));
            // Its first result may complete an update that has changed the key.
            let mut is_second_half = follows_retraction && row.kind == ChangeKind::Insert;
            let mut next = self.entry.take().or_else(|| candidates.first(stored, row.key?, row));
            while let Some(entry) = next {
                let Some(is_candidate) = candidates.judge(stored.entries.get(entry), row) else { break };
                if is_candidate {
                    if (pairs >= limit || bytes >= BATCH_BYTES) && !is_second_half {
                        self.entry = Some(entry);
                        return;
                    }
                    is_second_half = false;
                    let pair_bytes = widest + stored.row(entry).len();
                    add(Found::Partner(at, entry), row);
                    pairs += 1;
                    bytes += pair_bytes;
                    if let Some(new_row) = new_row {
                        add(Found::Partner(at + 1, entry), new_row);
                        pairs += 1;
                        bytes += pair_bytes;
                    }
                }
                next = stored.entries.next(entry);
            }
            add(Found::End(at), row);
            self.next += 1;
            if let Some(new_row) = new_row {
                add(Found::End(at + 1), new_row);
                self.next += 1;
            }
            follows_retraction = row.kind == ChangeKind::Delete && new_row.is_none();
        }
    }
}
