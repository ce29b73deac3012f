//! The calls whose result is the value of one row of the frame: `min`, `max`, `first`, `last` and `lag`
//! (pure).
//!
//! The queue keeps only rows that may still become the result, so the result is always its oldest entry. A
//! new row removes those before it that it beats. For that each entry ends with its own length.
//!
//! Values are in Arrow's row format, whose bytes compare as the values do. Checkpoints hold these bytes; a
//! test notices when a new version of Arrow writes others.
//!
//! **Source**: the monotonic queue of Lemire, Streaming maximum-minimum filter using no more than three
//! comparisons per element, 2006.

use arrow_array::{ArrayRef, BinaryArray, BooleanArray, new_null_array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::DataType;
use arrow_select::zip::zip;
use weir_operator_api::{OperatorError, Result};
use weir_state::ByteSlices;

use super::call::{Fold, Row};
use super::queue::{Entry, Queue, first};

const LENGTH_BYTES: usize = size_of::<u32>();

/// Which row of the frame gives the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pick {
    Least,
    Greatest,
    First,
    Last,
    /// The row at the far end of a full frame, even if its value is null.
    Lag,
}

/// Converts the values of one type to bytes and back.
pub(super) struct ValueCodec {
    converter: RowConverter,
    null: Vec<u8>,
}

impl ValueCodec {
    pub(super) fn new(data_type: &DataType) -> Result<Self> {
        let converter = RowConverter::new(vec![SortField::new(data_type.clone())])?;
        let null = converter.convert_columns(&[new_null_array(data_type, 1)])?.row(0).data().to_vec();
        Ok(ValueCodec { converter, null })
    }

    pub(super) fn encode(&self, column: ArrayRef) -> Result<BinaryArray> {
        Ok(self.converter.convert_columns(&[column])?.try_into_binary()?)
    }

    pub(super) fn decode(&self, values: &ByteSlices) -> Result<ArrayRef> {
        let parser = self.converter.parser();
        let mut columns = self.converter.convert_rows(values.iter().map(|value| parser.parse(value)))?;
        columns.pop().ok_or_else(|| OperatorError::internal("values were decoded to no column"))
    }
}

/// The picked values of one batch.
pub(super) struct Picks<'c> {
    pick: Pick,
    codec: &'c ValueCodec,
    /// How far the frame reaches back.
    length: Option<i64>,
    values: ByteSlices,
    /// Per row whether a value was picked, and the results of the other rows.
    is_found: Vec<bool>,
    defaults: Option<ArrayRef>,
}

impl<'c> Picks<'c> {
    pub(super) fn new(
        pick: Pick,
        codec: &'c ValueCodec,
        length: Option<i64>,
        defaults: Option<ArrayRef>,
    ) -> Self {
        Picks { pick, codec, length, values: ByteSlices::default(), is_found: Vec::new(), defaults }
    }
}

#[inline]
fn value_of<'q>(queue: &'q Queue, entry: &Entry) -> &'q [u8] {
    queue.bytes(entry.value.start..entry.value.end - LENGTH_BYTES)
}

#[inline]
fn newest(queue: &Queue) -> Option<Entry> {
    let end = Some(queue.tail()).filter(|end| *end > queue.head())?;
    let length = u32::from_le_bytes(first(queue.bytes(end - LENGTH_BYTES..end)));
    Some(queue.entry(end - length as usize))
}

impl Fold for Picks<'_> {
    #[inline]
    fn evict(&mut self, queue: &mut Queue, _id: u32, before: i64) {
        while queue.pop_before(before).is_some() {}
    }

    #[inline]
    fn kept_length(&self, length: usize) -> Option<usize> {
        Some(length + LENGTH_BYTES)
    }

    #[inline]
    fn add(&mut self, queue: &mut Queue, row: Row<'_>) {
        let is_beaten = |kept: &[u8]| match self.pick {
            Pick::Least => row.value <= kept,
            Pick::Greatest => row.value >= kept,
            Pick::Last => true,
            Pick::First | Pick::Lag => false,
        };
        while let Some(beaten) = newest(queue).filter(|entry| is_beaten(value_of(queue, entry))) {
            queue.pop_newest(beaten.start);
        }
        // Where no row leaves, only the oldest entry is ever the result.
        if self.length.is_none() && queue.entry_bytes() > 0 {
            return;
        }
        let start = queue.tail();
        queue.push(row.position, row.value, &[0; LENGTH_BYTES]);
        let end = queue.tail();
        queue.bytes_mut(end - LENGTH_BYTES..end).copy_from_slice(&((end - start) as u32).to_le_bytes());
    }

    #[inline]
    fn result(&mut self, queue: &Queue, position: i64) {
        let is_full = || queue.oldest_position().map(|oldest| position - oldest) == self.length;
        let found = queue.oldest().filter(|_| self.pick != Pick::Lag || is_full());
        self.is_found.push(found.is_some());
        self.values.push(found.map_or(&self.codec.null[..], |entry| value_of(queue, &entry)));
    }

    fn finish(self) -> Result<ArrayRef> {
        let values = self.codec.decode(&self.values)?;
        match self.defaults {
            Some(defaults) => Ok(zip(&BooleanArray::from(self.is_found), &values, &defaults)?),
            None => Ok(values),
        }
    }
}
