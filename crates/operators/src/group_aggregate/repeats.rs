//! Finds the rows of a batch that repeat the group and the value of an earlier one (pure). `distinct` asks,
//! so that it looks each pair up in its large tables once.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use weir_core::key_hash::hash_columns;
use weir_state::Repeats;

/// Fewer rows are not worth clearing the slots.
const ROWS_MIN: usize = if cfg!(test) { 2 } else { 128 };

/// `None` if few rows repeat, or values of this type are not compared here. **Shapes**: no value is null.
pub(super) fn of_pairs(groups: &[u32], values: &ArrayRef) -> Option<Repeats> {
    if groups.len() < ROWS_MIN {
        return None;
    }
    let data = values.to_data();
    let repeats = match values.data_type().primitive_width() {
        Some(8) => {
            let words = data.buffer::<u64>(0);
            find(groups, |row| words[row], |a, b| words[a] == words[b])
        }
        Some(4) => {
            let words = data.buffer::<u32>(0);
            find(groups, |row| words[row].into(), |a, b| words[a] == words[b])
        }
        _ => {
            let (texts, mut hashes) = (values.as_string_opt::<i32>()?, Vec::new());
            hash_columns(std::slice::from_ref(values), &mut hashes).ok()?;
            let is_equal = |a: usize, b: usize| hashes[a] == hashes[b] && texts.value(a) == texts.value(b);
            find(groups, |row| hashes[row], is_equal)
        }
    };
    (repeats.firsts.len() * 4 <= groups.len() * 3).then_some(repeats)
}

#[inline]
fn find(groups: &[u32], word: impl Fn(usize) -> u64, is_equal: impl Fn(usize, usize) -> bool) -> Repeats {
    const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
    // The high bits of a product are the good ones. In tests they are few, so that pairs collide.
    const SHIFT: u32 = if cfg!(test) { 62 } else { 52 };
    let hash =
        |row: usize| (word(row) ^ u64::from(groups[row]).wrapping_mul(GOLDEN)).wrapping_mul(GOLDEN) >> SHIFT;
    Repeats::find(groups.len(), hash, |a, b| (groups[a] == groups[b]) & is_equal(a, b))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use arrow_array::Int64Array;
    use arrow_schema::DataType;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn first_rows_have_the_pairs_of_all_that_count(
            rows in prop::collection::vec((0..3u32, -1..2i64, any::<bool>()), 1..60),
            data_type in prop::sample::select(vec![DataType::Int64, DataType::Int32, DataType::Utf8]),
        ) {
            // A slice, whose first value is not the first of its buffer.
            let values = Int64Array::from_iter_values([9].into_iter().chain(rows.iter().map(|row| row.1)));
            let values = arrow_cast::cast(&(Arc::new(values) as ArrayRef), &data_type)?.slice(1, rows.len());
            let groups: Vec<u32> = rows.iter().map(|row| row.0).collect();
            let Some(repeats) = of_pairs(&groups, &values) else { return Ok(()) };
            let counted = repeats.any_of(&rows.iter().map(|row| row.2).collect());
            let found = counted.valid_indices().map(|place| rows[repeats.firsts.value(place) as usize]);
            let found: BTreeSet<_> = found.map(|row| (row.0, row.1)).collect();
            prop_assert_eq!(found, rows.iter().filter(|row| row.2).map(|row| (row.0, row.1)).collect());
        }
    }

    #[test]
    fn one_hot_pair_is_left_once() {
        let values = Arc::new(Int64Array::from(vec![7; 100])) as ArrayRef;
        assert_eq!(of_pairs(&[3; 100], &values).expect("they repeat").firsts.values(), &[0]);
    }
}
