//! Short rows of whole numbers, dates and times by id, which compare like an `ORDER BY` of their columns
//! (pure). `last_by_key` keeps its orders in them. As bytes in a [`crate::ByteColumn`] three such values take
//! 47 bytes; here they take 25, and a restore spends most of its time on fresh memory.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef};
use arrow_buffer::NullBuffer;
use arrow_schema::{DataType, SortOptions};

use crate::grown_bytes;
use crate::key_store::WordKeys;

/// The mark of an id that has a row. The bits below it belong to the columns.
const HELD: u8 = 1 << 7;

/// Rows by id.
///
/// **Shapes**: one to seven columns.
#[derive(Clone, Debug)]
pub struct WordRows {
    columns: Arc<[(DataType, SortOptions)]>,
    /// Row after row, with bits flipped so that greater words come later. A null is 0.
    words: Vec<i64>,
    /// Per row [`HELD`], and for each column whether it is the later of null and not null.
    marks: Vec<u8>,
}

/// The bits that are flipped in the words of a column.
fn flipped_bits((data_type, options): &(DataType, SortOptions)) -> i64 {
    let sign = if *data_type == DataType::UInt64 { i64::MIN } else { 0 };
    if options.descending { !sign } else { sign }
}

impl WordRows {
    /// No rows. `None` if rows of these columns do not fit.
    pub fn new(columns: &[(DataType, SortOptions)]) -> Option<Self> {
        let fit = (1..=HELD.ilog2() as usize).contains(&columns.len())
            && columns.iter().all(|(data_type, _)| WordKeys::holds(data_type));
        fit.then(|| WordRows { columns: columns.into(), words: Vec::new(), marks: Vec::new() })
    }

    /// The rows of a batch with the same columns, numbered from 0.
    pub fn encode(&self, arrays: &[ArrayRef]) -> Self {
        let mut rows = WordRows { columns: Arc::clone(&self.columns), words: Vec::new(), marks: Vec::new() };
        rows.append(arrays);
        rows
    }

    /// Adds the rows of a batch with the same columns, with the next ids.
    pub fn append(&mut self, arrays: &[ArrayRef]) {
        let (width, first) = (self.columns.len(), self.marks.len());
        self.resize(first + arrays[0].len());
        let (words, marks) = (&mut self.words[first * width..], &mut self.marks[first..]);
        marks.fill(HELD);
        for (at, (array, column)) in arrays.iter().zip(&*self.columns).enumerate() {
            let (values, flipped) = (WordKeys::read(array.as_ref()), flipped_bits(column));
            words.chunks_exact_mut(width).zip(&values).for_each(|(row, value)| row[at] = value ^ flipped);
            if column.1.nulls_first {
                marks.iter_mut().for_each(|mark| *mark |= 1 << at);
            }
            let Some(nulls) = array.nulls() else { continue };
            for row in (!nulls.inner()).set_indices() {
                words[row * width + at] = 0;
                marks[row] ^= 1 << at;
            }
        }
    }

    /// All rows as columns. Each id must have one.
    pub fn decode(&self) -> Vec<ArrayRef> {
        let all: Vec<u32> = (0..self.marks.len() as u32).collect();
        let array = |(at, column): (usize, &(DataType, SortOptions))| {
            let (rows, flipped) = (self.words.chunks_exact(self.columns.len()), flipped_bits(column));
            let is_valid = |mark: &u8| (mark >> at & 1 == 1) == column.1.nulls_first;
            let nulls = (!self.marks.iter().all(is_valid))
                .then(|| self.marks.iter().map(is_valid).collect::<NullBuffer>());
            WordKeys { values: rows.map(|row| row[at] ^ flipped).collect() }.write(&all, nulls, &column.0)
        };
        self.columns.iter().enumerate().map(array).collect()
    }

    /// Makes room for the ids below `bound`. New ids have no row.
    pub fn resize(&mut self, bound: usize) {
        self.words.resize(bound * self.columns.len(), 0);
        self.marks.resize(bound, 0);
    }

    /// Whether an id has a row.
    #[inline]
    pub fn holds(&self, id: u32) -> bool {
        self.marks[id as usize] != 0
    }

    /// Removes the row of an id.
    #[inline]
    pub fn remove(&mut self, id: u32) {
        self.marks[id as usize] = 0;
    }

    #[inline]
    fn words_of(&self, id: usize) -> &[i64] {
        &self.words[id * self.columns.len()..][..self.columns.len()]
    }

    /// Compares the row that an id has with one of `others`.
    #[inline]
    pub fn compare(&self, id: u32, others: &WordRows, row: usize) -> Ordering {
        let (own, other) = (self.words_of(id as usize), others.words_of(row));
        let (own_mark, other_mark) = (self.marks[id as usize], others.marks[row]);
        if own_mark == other_mark {
            return own.cmp(other);
        }
        // Up to the first column in which only one is null, words decide.
        let at = (own_mark ^ other_mark).trailing_zeros() as usize;
        own[..at].cmp(&other[..at]).then((own_mark >> at & 1).cmp(&(other_mark >> at & 1)))
    }

    /// Gives an id a row of `others`.
    #[inline]
    pub fn set(&mut self, id: u32, others: &WordRows, row: usize) {
        let width = self.columns.len();
        self.words[id as usize * width..][..width].copy_from_slice(others.words_of(row));
        self.marks[id as usize] = others.marks[row];
    }

    /// The rows of some ids, numbered anew in this order.
    pub fn select(&self, ids: &[u32]) -> Self {
        let mut words = Vec::with_capacity(ids.len() * self.columns.len());
        ids.iter().for_each(|id| words.extend_from_slice(self.words_of(*id as usize)));
        let marks = ids.iter().map(|id| self.marks[*id as usize]).collect();
        WordRows { columns: Arc::clone(&self.columns), words, marks }
    }

    /// Bytes of the values of one row.
    pub fn row_bytes(&self) -> usize {
        self.columns.len() * size_of::<i64>()
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        grown_bytes(&self.words) + grown_bytes(&self.marks)
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::{Int8Array, Int64Array, TimestampMicrosecondArray, UInt64Array};
    use arrow_row::{RowConverter, SortField};
    use proptest::prelude::*;

    use super::*;

    const EDGES: &[i64] = &[i64::MIN, -1, 0, i64::MAX];

    fn array(kind: u8, values: impl Iterator<Item = Option<i64>>) -> ArrayRef {
        match kind {
            0 => Arc::new(values.map(|value| value.map(|value| value as i8)).collect::<Int8Array>()),
            1 => Arc::new(values.map(|value| value.map(|value| value as u64)).collect::<UInt64Array>()),
            2 => Arc::new(values.collect::<TimestampMicrosecondArray>().with_timezone("UTC")),
            _ => Arc::new(values.collect::<Int64Array>()),
        }
    }

    proptest! {
        #[test]
        fn rows_compare_like_those_of_arrow_and_come_back(
            columns in prop::collection::vec((0u8..4, any::<bool>(), any::<bool>()), 1..8),
            rows in prop::collection::vec(
                prop::array::uniform7(prop::option::of(prop::sample::select(EDGES))),
                2..24,
            ),
        ) {
            // Sliced, so that values and nulls have an offset.
            let (count, values) = (rows.len() - 1, |at: usize| rows.iter().map(move |row| row[at]));
            let arrays: Vec<ArrayRef> =
                columns.iter().enumerate().map(|(at, of)| array(of.0, values(at)).slice(1, count)).collect();
            let types = arrays.iter().map(|array| array.data_type().clone());
            let order: Vec<_> = types.zip(columns.iter().map(|of| SortOptions::new(of.1, of.2))).collect();
            let fields = order.iter().map(|of| SortField::new_with_options(of.0.clone(), of.1)).collect();
            let expected = RowConverter::new(fields)?.convert_columns(&arrays)?;

            let mut kept = WordRows::new(&order).expect("they are words");
            let batch = kept.encode(&arrays);
            kept.resize(count + 1);
            let ids: Vec<u32> = (1..=count as u32).rev().collect();
            ids.iter().enumerate().for_each(|(row, id)| kept.set(*id, &batch, row));
            for (own, other) in (0..count).flat_map(|own| (0..count).map(move |other| (own, other))) {
                let found = kept.compare(ids[own], &batch, other);
                prop_assert_eq!(found, expected.row(own).cmp(&expected.row(other)));
            }
            prop_assert_eq!(kept.select(&ids).decode(), arrays);
            prop_assert!(!kept.holds(0) && kept.holds(1));
            kept.remove(1);
            prop_assert!(!kept.holds(1));

            let up: Vec<u32> = (kept.marks.len() as u32..).take(count).collect();
            kept.append(&batch.decode());
            prop_assert_eq!(kept.select(&up).decode(), batch.decode());
        }
    }

    #[test]
    fn text_and_eight_columns_do_not_fit() {
        let columns = |data_type: DataType, count| vec![(data_type, SortOptions::default()); count];
        assert!(WordRows::new(&columns(DataType::Utf8, 1)).is_none());
        assert!(WordRows::new(&columns(DataType::Int64, 8)).is_none());
    }
}
