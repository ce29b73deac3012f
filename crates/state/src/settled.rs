//! Which ranges of ids have settled: nothing in them has changed for a while (pure). [`crate::SharedMemory`]
//! gives each of them a number in checkpoints, so that it is written once and not again and again.
//!
//! Ids count up as keys come, and in many streams old keys get no more rows: auctions end, days pass. Where
//! rows go to any key, no range settles and a checkpoint is one piece. The ranges grow with their ids, eight
//! to each doubling, so that there are few of them and their bounds never move.

use std::ops::Range;

use crate::StepSizes;

/// Ranges of one length before that doubles.
const RANGES_PER_DOUBLING: usize = 8;
/// Pieces on disk are in the same tables, and count up from 0.
const FIRST_NUMBER: u64 = 1 << 63;
/// The bits of a number that tell ranges apart: 32 doublings at most.
const RANGE_BITS: u32 = 9;

/// When each chunk of ids was last changed. Time counts changes.
pub(crate) struct ChangeTimes {
    /// The binary logarithm of the ids in a chunk.
    chunk_bits: u32,
    settled_after: u64,
    chunks: Vec<u64>,
    now: u64,
    /// When all ids last changed their meaning.
    replaced: u64,
    /// When the last checkpoint began.
    frozen: u64,
}

impl ChangeTimes {
    pub(crate) fn new(sizes: &StepSizes) -> Self {
        let (chunk_bits, settled_after) = (sizes.copied_at_once.ilog2(), sizes.settled_after);
        ChangeTimes { chunk_bits, settled_after, chunks: Vec::new(), now: 0, replaced: 0, frozen: 0 }
    }

    /// These entries change now.
    pub(crate) fn note(&mut self, ids: impl Iterator<Item = u32>) {
        self.now += 1;
        for chunk in ids.map(|id| id as usize >> self.chunk_bits) {
            if chunk >= self.chunks.len() {
                self.chunks.resize(chunk + 1, 0);
            }
            self.chunks[chunk] = self.now;
        }
    }

    /// All entries change now.
    pub(crate) fn note_all(&mut self) {
        self.now += 1;
        (self.chunks, self.replaced) = (Vec::new(), self.now);
    }

    /// Whether one of the entries that were noted last may be in a range.
    pub(crate) fn has_just_changed(&self, ids: &Range<u32>) -> bool {
        let chunks = ids.start as usize >> self.chunk_bits..(ids.end as usize).div_ceil(1 << self.chunk_bits);
        self.last_change(chunks) == self.now
    }

    /// A checkpoint begins: the settled ranges below `bound`. A number comes again only for the same entries.
    pub(crate) fn settled(&mut self, bound: usize) -> Vec<(u64, Range<u32>)> {
        let before =
            std::mem::replace(&mut self.frozen, self.now).max(self.now.saturating_sub(self.settled_after));
        let after = |start: usize| start + (1 << (start / RANGES_PER_DOUBLING).max(1).ilog2());
        let ranges = std::iter::successors(Some(0..1), |last: &Range<usize>| Some(last.end..after(last.end)));
        let numbered = (0u64..).zip(ranges.take_while(|chunks| chunks.end << self.chunk_bits <= bound));
        let if_settled = |(index, chunks): (u64, Range<usize>)| {
            let [start, end] = [chunks.start, chunks.end].map(|chunk| (chunk << self.chunk_bits) as u32);
            let time = self.last_change(chunks);
            (time <= before).then_some((FIRST_NUMBER | (time << RANGE_BITS) | index, start..end))
        };
        numbered.filter_map(if_settled).collect()
    }

    fn last_change(&self, chunks: Range<usize>) -> u64 {
        self.chunks.iter().take(chunks.end).skip(chunks.start).copied().fold(self.replaced, u64::max)
    }
}
