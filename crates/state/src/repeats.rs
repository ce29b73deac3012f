//! Finds the rows of a batch that repeat an earlier one (pure). Key tables and sets of distinct values ask,
//! so that they look each up in their large tables once. It does not know what is in the rows.
//!
//! It is a cache and no set: a repeat that it misses is only looked up again. So it needs no probing, and no
//! branch that depends on the rows.

use std::hint::select_unpredictable;

use arrow_array::UInt32Array;
use arrow_buffer::{BooleanBuffer, NullBuffer};

/// 16 KiB stay in the nearest cache of a core.
const SLOTS: usize = if cfg!(test) { 4 } else { 4096 };

/// The rows of a batch that stand for all.
pub struct Repeats {
    /// These rows, ascending.
    pub firsts: UInt32Array,
    /// For each row, the place among them of the one that stands for it.
    pub(crate) places: Vec<u32>,
}

impl Repeats {
    /// Looks at so many rows. Only the low bits of their hashes count.
    #[inline]
    pub fn find(
        row_count: usize,
        hash: impl Fn(usize) -> u64,
        are_same: impl Fn(usize, usize) -> bool,
    ) -> Self {
        // A slot has the last row that came to it. At the beginning that is row 0.
        let mut slots = [0u32; SLOTS];
        let (mut firsts, mut places, mut count) = (vec![0; row_count], vec![0; row_count], 1);
        for row in 1..row_count {
            let earlier = std::mem::replace(&mut slots[hash(row) as usize % SLOTS], row as u32) as usize;
            let is_repeat = are_same(earlier, row);
            places[row] = select_unpredictable(is_repeat, places[earlier], count);
            firsts[count as usize] = row as u32;
            count += u32::from(!is_repeat);
        }
        firsts.truncate(count as usize);
        Repeats { firsts: firsts.into(), places }
    }

    /// Which of the first rows stand for one of these.
    pub fn any_of(&self, rows: &NullBuffer) -> NullBuffer {
        let mut found = vec![false; self.firsts.len()];
        rows.valid_indices().for_each(|row| found[self.places[row] as usize] = true);
        NullBuffer::new(BooleanBuffer::collect_bool(found.len(), |place| found[place]))
    }
}
