//! `count`, `sum`, `avg` and the ranks over a frame (pure).
//!
//! Whole numbers and decimals are added when they enter and subtracted when they leave, exactly. Floats are
//! never subtracted, since a large one that has left would leave its rounding error behind for ever. Their
//! queue has two parts. In the older part each entry holds the sum from itself to the end of that part. The
//! newer part holds plain values, and their compensated sum is in the words. When the older part is used up,
//! the newer one becomes it.
//!
//! **Source**: the Two-Stacks Lite algorithm in Tangwongsan, Hirzel and Schneider, In-order sliding-window
//! aggregation in worst-case constant time, 2021; Neumaier's compensated sum.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type};
use arrow_array::{ArrayRef, BinaryArray, Decimal128Array, Float64Array, Int64Array};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_cast::cast;
use arrow_schema::DataType;
use weir_operator_api::{OperatorError, Result};

use super::call::{Call, Fold, Row};
use super::queue::{Queue, first};

/// The word of every total with the number of its values.
const COUNT: usize = 0;
/// The words of an exact total: 128 bits, and how often they have overflowed.
const LOW: usize = 1;
const HIGH: usize = 2;
const OVERFLOWS: usize = 3;
/// The words of a total of floats: the newer part's sum and what rounding has lost of it, and the number of
/// entries in the older part.
const SUM: usize = 1;
const LOST: usize = 2;
const OLDER: usize = 3;

/// What is added up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Total {
    Count,
    /// Whole numbers, or decimals of this scale. A value has as few bytes as hold it with its sign.
    Exact(i8),
    Float,
}

impl Total {
    /// The sum of numbers of this type.
    pub(super) fn of(argument: &DataType) -> Total {
        match argument {
            DataType::Decimal128(_, scale) => Total::Exact(*scale),
            whole if whole.is_integer() => Total::Exact(0),
            _ => Total::Float,
        }
    }

    pub(super) fn word_count(self) -> usize {
        if self == Total::Count { 1 } else { 4 }
    }

    /// The values of entries, if they have any.
    pub(super) fn encode(self, column: &ArrayRef) -> Result<Option<BinaryArray>> {
        Ok(Some(match self {
            Total::Count => return Ok(None),
            Total::Exact(scale) => {
                let numbers = cast(column, &DataType::Decimal128(38, scale))?;
                let (mut bytes, mut ends) = (Vec::with_capacity(numbers.len() * 4), vec![0]);
                ends.extend(numbers.as_primitive::<Decimal128Type>().values().iter().map(|number| {
                    let bits = 129 - (number ^ (number >> 127)).leading_zeros() as usize;
                    let end = bytes.len() + bits.div_ceil(8);
                    // A copy of a fixed length needs no call.
                    bytes.extend_from_slice(&number.to_le_bytes());
                    bytes.truncate(end);
                    end as i32
                }));
                BinaryArray::try_new(OffsetBuffer::new(ends.into()), bytes.into(), None)?
            }
            Total::Float => {
                let numbers = cast(column, &DataType::Float64)?;
                let numbers = numbers.as_primitive::<Float64Type>().values();
                let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
                let offsets = OffsetBuffer::from_lengths(numbers.iter().map(size_of_val));
                BinaryArray::try_new(offsets, bytes.into(), None)?
            }
        }))
    }
}

#[inline]
fn exact(value: &[u8]) -> i128 {
    let sign = if value.last().is_some_and(|byte| *byte >= 0x80) { -1 } else { 0 };
    value.iter().rev().fold(sign, |number: i128, byte| number << 8 | i128::from(*byte))
}

#[inline]
fn exact_total(queue: &Queue) -> i128 {
    i128::from(queue.word(HIGH)) << 64 | i128::from(queue.word(LOW) as u64)
}

#[inline]
fn float_word(queue: &Queue, index: usize) -> f64 {
    f64::from_bits(queue.word(index) as u64)
}

/// A sum of floats, and what rounding has lost of it.
#[derive(Clone, Copy, Default)]
struct Compensated(f64, f64);

impl Compensated {
    #[inline]
    fn of(queue: &Queue) -> Self {
        Compensated(float_word(queue, SUM), float_word(queue, LOST))
    }

    #[inline]
    fn store(self, queue: &mut Queue) {
        queue.set_word(SUM, self.0.to_bits() as i64);
        queue.set_word(LOST, self.1.to_bits() as i64);
    }

    #[inline]
    fn plus(self, value: &[u8]) -> Self {
        let (old, value) = (self.0, f64::from_le_bytes(first(value)));
        let sum = old + value;
        let lost = if old.abs() >= value.abs() { (old - sum) + value } else { (value - sum) + old };
        Compensated(sum, self.1 + lost)
    }

    /// Infinities and NaN make the lost part meaningless.
    #[inline]
    fn total(self) -> f64 {
        if self.0.is_finite() { self.0 + self.1 } else { self.0 }
    }
}

/// The totals of one batch.
pub(super) struct Totals<'c> {
    pub(super) total: Total,
    /// Whether rows leave the frame, so that they need entries.
    pub(super) is_bounded: bool,
    call: &'c Call,
    counts: Vec<i64>,
    exact: Vec<i128>,
    floats: Vec<f64>,
    has_overflowed: bool,
    /// Scratch: the values of the entries that become the older part.
    turned: Vec<Range<usize>>,
}

impl<'c> Totals<'c> {
    /// With room for the results of so many rows.
    pub(super) fn new(total: Total, call: &'c Call, length: Option<i64>, row_count: usize) -> Self {
        let (mut exact, mut floats) = (Vec::new(), Vec::new());
        match total {
            Total::Count => {}
            Total::Exact(_) if !call.is_average => exact.reserve_exact(row_count),
            Total::Exact(_) | Total::Float => floats.reserve_exact(row_count),
        }
        let (counts, turned) = (Vec::with_capacity(row_count), Vec::new());
        Totals {
            total,
            is_bounded: length.is_some(),
            call,
            counts,
            exact,
            floats,
            has_overflowed: false,
            turned,
        }
    }

    /// Adds a value to the words.
    #[inline]
    pub(super) fn include(&self, queue: &mut Queue, value: &[u8]) {
        queue.set_word(COUNT, queue.word(COUNT) + 1);
        match self.total {
            Total::Count => {}
            Total::Exact(_) => add_exact(queue, exact(value)),
            Total::Float => Compensated::of(queue).plus(value).store(queue),
        }
    }

    /// Takes a value of the queue from the words. The sum of floats stays as it is.
    #[inline]
    pub(super) fn exclude(&self, queue: &mut Queue, value: Range<usize>) {
        queue.set_word(COUNT, queue.word(COUNT) - 1);
        if let Total::Exact(_) = self.total {
            // No decimal is the least number of 128 bits.
            add_exact(queue, exact(queue.bytes(value)).wrapping_neg());
        }
    }

    /// Makes the sum of floats that of the entries whose values are chosen.
    pub(super) fn add_anew(queue: &mut Queue, is_chosen: impl Fn(&[u8]) -> bool) {
        let values = queue.entries().map(|entry| queue.bytes(entry.value)).filter(|value| is_chosen(value));
        let sum = values.fold(Compensated::default(), Compensated::plus);
        sum.store(queue);
    }

    /// Makes all entries of floats the older part.
    fn turn(&mut self, queue: &mut Queue) {
        Compensated::default().store(queue);
        self.turned.extend(queue.entries().map(|entry| entry.value));
        let mut sum = Compensated::default();
        for value in self.turned.drain(..).rev() {
            let value = queue.bytes_mut(value);
            sum = sum.plus(value);
            value.copy_from_slice(&sum.total().to_le_bytes());
        }
        queue.set_word(OLDER, queue.word(COUNT));
    }

    fn exact_column(self, nulls: Option<NullBuffer>) -> Result<ArrayRef> {
        let is_whole = self.call.output == DataType::Int64;
        let end = 10i128.pow(38);
        let range = if is_whole { i128::from(i64::MIN)..=i128::from(i64::MAX) } else { 1 - end..=end - 1 };
        if self.has_overflowed || !self.exact.iter().all(|sum| range.contains(sum)) {
            let (name, output) = (&self.call.name, weir_core::data_type::name(&self.call.output));
            let message = format!("the sum '{name}' of one frame does not fit {output}");
            return Err(OperatorError::user("sum-overflow", message));
        }
        Ok(if is_whole {
            Arc::new(Int64Array::new(self.exact.iter().map(|sum| *sum as i64).collect(), nulls))
        } else {
            Arc::new(Decimal128Array::new(self.exact.into(), nulls).with_data_type(self.call.output.clone()))
        })
    }
}

#[inline]
fn add_exact(queue: &mut Queue, value: i128) {
    let (total, is_over) = exact_total(queue).overflowing_add(value);
    queue.set_word(LOW, total as i64);
    queue.set_word(HIGH, (total >> 64) as i64);
    if is_over {
        queue.set_word(OVERFLOWS, queue.word(OVERFLOWS) + value.signum() as i64);
    }
}

impl Fold for Totals<'_> {
    #[inline]
    fn evict(&mut self, queue: &mut Queue, _id: u32, before: i64) {
        while let Some(entry) = queue.pop_before(before) {
            self.exclude(queue, entry.value);
            if self.total != Total::Float {
                continue;
            }
            match queue.word(OLDER) {
                0 => self.turn(queue),
                older => queue.set_word(OLDER, older - 1),
            }
        }
    }

    #[inline]
    fn kept_length(&self, length: usize) -> Option<usize> {
        self.is_bounded.then_some(length)
    }

    #[inline]
    fn add(&mut self, queue: &mut Queue, row: Row<'_>) {
        if self.is_bounded {
            queue.push(row.position, row.value, &[]);
        }
        self.include(queue, row.value);
    }

    #[inline]
    fn result(&mut self, queue: &Queue, _position: i64) {
        self.counts.push(queue.word(COUNT));
        match self.total {
            Total::Count => {}
            Total::Exact(_) if self.call.is_average => {
                self.floats.push(exact_total(queue) as f64 + queue.word(OVERFLOWS) as f64 * 2f64.powi(128));
            }
            Total::Exact(_) => {
                self.has_overflowed |= queue.word(OVERFLOWS) != 0;
                self.exact.push(exact_total(queue));
            }
            Total::Float => {
                let older = queue.oldest().filter(|_| queue.word(OLDER) > 0);
                let newer = Compensated::of(queue);
                self.floats.push(older.map_or(newer, |entry| newer.plus(queue.bytes(entry.value))).total());
            }
        }
    }

    fn finish(mut self) -> Result<ArrayRef> {
        let nulls = self.counts.contains(&0).then(|| self.counts.iter().map(|count| *count > 0).collect());
        let unit = match self.total {
            Total::Count => return Ok(Arc::new(Int64Array::from(self.counts))),
            Total::Exact(_) if !self.call.is_average => return self.exact_column(nulls),
            Total::Exact(scale) => 10f64.powi(scale.into()),
            Total::Float => 1.0,
        };
        if self.call.is_average {
            self.floats.iter_mut().zip(&self.counts).for_each(|(sum, count)| *sum /= unit * *count as f64);
        }
        Ok(Arc::new(Float64Array::new(self.floats.into(), nulls)))
    }
}

/// The ranks of one batch. Their queues have only words.
pub(super) struct Ranks {
    /// The word with the result.
    word: usize,
    ranks: Vec<i64>,
}

impl Ranks {
    pub(super) const WORD_COUNT: usize = 4;
    const NEWEST: usize = 1;
    const RANK: usize = 2;
    const DENSE_RANK: usize = 3;

    pub(super) fn with_gaps() -> Self {
        Ranks { word: Ranks::RANK, ranks: Vec::new() }
    }

    pub(super) fn dense() -> Self {
        Ranks { word: Ranks::DENSE_RANK, ranks: Vec::new() }
    }
}

impl Fold for Ranks {
    fn evict(&mut self, _queue: &mut Queue, _id: u32, _before: i64) {}

    fn kept_length(&self, _length: usize) -> Option<usize> {
        None
    }

    fn add(&mut self, queue: &mut Queue, row: Row<'_>) {
        let count = queue.word(COUNT) + 1;
        queue.set_word(COUNT, count);
        if count == 1 || queue.word(Ranks::NEWEST) != row.position {
            queue.set_word(Ranks::NEWEST, row.position);
            queue.set_word(Ranks::RANK, count);
            queue.set_word(Ranks::DENSE_RANK, queue.word(Ranks::DENSE_RANK) + 1);
        }
    }

    fn result(&mut self, queue: &Queue, _position: i64) {
        self.ranks.push(queue.word(self.word));
    }

    fn finish(self) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(self.ranks)))
    }
}
