//! Finds the rows of a batch that repeat the key of an earlier one (pure). The table asks for keys of several
//! columns, so that it encodes each of them once: that costs more than all else that it does for a row.
//!
//! Hashes only propose. The columns are compared afterwards, and any doubt gives no repeats at all.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use weir_core::key_hash::is_one_text;

use crate::Repeats;
use crate::key_store::{ByteRows, OffsetRows, are_equal};

/// Fewer rows are not worth clearing the slots.
const ROWS_MIN: usize = if cfg!(test) { 2 } else { 128 };
/// After a batch with few repeats, so many are not looked at.
const SKIPPED_BATCHES: u8 = if cfg!(test) { 1 } else { 15 };

/// `None` unless at least half of the rows repeat. `to_skip` is kept from one batch to the next.
pub(super) fn of_keys(columns: &[ArrayRef], hashes: &[u64], to_skip: &mut u8) -> Option<Repeats> {
    if hashes.len() < ROWS_MIN || std::mem::replace(to_skip, to_skip.saturating_sub(1)) > 0 {
        return None;
    }
    let repeats = Repeats::find(hashes.len(), |row| hashes[row], |a, b| hashes[a] == hashes[b]);
    if repeats.firsts.len() * 2 <= hashes.len() && columns.iter().all(|column| repeats.hold_in(column)) {
        return Some(repeats);
    }
    *to_skip = SKIPPED_BATCHES;
    None
}

impl Repeats {
    /// Whether each row surely has the value of the one that stands for it.
    fn hold_in(&self, column: &ArrayRef) -> bool {
        if column.nulls().is_some_and(|nulls| !self.all(|a, b| nulls.is_null(a) == nulls.is_null(b))) {
            return false;
        }
        match (column.as_string_opt::<i32>(), column.data_type().primitive_width()) {
            (Some(texts), _) => {
                let rows = OffsetRows { offsets: texts.value_offsets(), data: texts.value_data() };
                is_one_text(texts) || self.all(|a, b| are_equal(rows.bytes(a), rows.bytes(b)))
            }
            (_, Some(4)) => self.all_words::<4>(column),
            (_, Some(8)) => self.all_words::<8>(column),
            (_, Some(16)) => self.all_words::<16>(column),
            _ => false,
        }
    }

    fn all_words<const WIDTH: usize>(&self, column: &ArrayRef) -> bool {
        let data = column.to_data();
        let words = &data.buffers()[0].as_chunks::<WIDTH>().0[data.offset()..];
        self.all(|a, b| words[a] == words[b])
    }

    #[inline]
    fn all(&self, are_same: impl Fn(usize, usize) -> bool) -> bool {
        let firsts = self.firsts.values();
        self.places.iter().enumerate().all(|(row, place)| are_same(row, firsts[*place as usize] as usize))
    }
}
