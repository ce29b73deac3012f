//! Rows as bytes and back, for joins and lookups (pure). Packing a row is little more than a copy, each
//! column can be read without the others, and equal rows have equal bytes.
//!
//! ```text
//! row      a bit per column, set if it is not null | a slot per column | the bytes of long values
//! slot     the value, if its type has a fixed width; else where its bytes end, as u32
//! ROW      as a long value: a row of its fields
//! ARRAY    as a long value: for each element its length as u32, and a row of one column
//! ```
//! Numbers are little-endian, and everything of a null is zero. **Checkpoints have rows in this format.**

use std::sync::Arc;

use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, ListArray, NullArray, StringArray, StructArray, UInt32Array,
    make_array, new_empty_array,
};
use arrow_buffer::{BooleanBuffer, MutableBuffer, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, FieldRef, Fields};
use arrow_select::take::take_arrays;
use weir_state::ByteSlices;

type Result<T> = std::result::Result<T, ArrowError>;

/// Bytes of a length or an end.
const WORD: usize = size_of::<u32>();

/// Rows that are packed or read column by column. Their bytes stay in the fastest cache meanwhile.
const ROWS_AT_ONCE: usize = if cfg!(test) { 2 } else { 128 };

/// Rows of a batch, each with the start of its bytes.
trait Rows: Iterator<Item = (usize, usize)> {}

impl<I: Iterator<Item = (usize, usize)>> Rows for I {}

/// Converts rows with some columns.
pub(crate) struct Codec {
    fields: Fields,
    slots: Vec<Slot>,
    /// A row of nulls. It is as long as the bits and slots of any row.
    nulls: Vec<u8>,
}

/// Where and how a column is kept.
struct Slot {
    at: usize,
    shape: Shape,
    /// The slot of the last long value before it.
    previous: Option<usize>,
}

enum Shape {
    Null,
    Boolean,
    Fixed(usize),
    Text,
    Binary,
    Struct(Codec),
    List(FieldRef, Codec),
}

/// The values of a column that is being read.
#[derive(Default)]
struct FlatValues {
    fixed: MutableBuffer,
    /// Long values, where each ends after a first 0, and how many bytes they will have.
    long: Vec<u8>,
    ends: Vec<i32>,
    size: usize,
}

impl FlatValues {
    fn into_binary(self, nulls: Option<NullBuffer>) -> Result<BinaryArray> {
        BinaryArray::try_new(OffsetBuffer::new(self.ends.into()), self.long.into(), nulls)
    }
}

/// Calls a function that is generic over the width of values, so that each copy is one instruction.
macro_rules! with_width {
    ($width:expr, $function:ident($($argument:expr),*)) => {
        match $width {
            1 => $function::<1>($($argument),*),
            2 => $function::<2>($($argument),*),
            4 => $function::<4>($($argument),*),
            8 => $function::<8>($($argument),*),
            16 => $function::<16>($($argument),*),
            _ => $function::<32>($($argument),*),
        }
    };
}

impl Shape {
    fn of(data_type: &DataType) -> Result<Shape> {
        Ok(match (data_type, data_type.primitive_width()) {
            (DataType::Null, _) => Shape::Null,
            (DataType::Boolean, _) => Shape::Boolean,
            (DataType::Utf8, _) => Shape::Text,
            (DataType::Binary, _) => Shape::Binary,
            (DataType::Struct(fields), _) => Shape::Struct(Codec::new(fields.clone())?),
            (DataType::List(item), _) => Shape::List(item.clone(), Codec::new(vec![item.clone()].into())?),
            (_, Some(width @ (1 | 2 | 4 | 8 | 16 | 32))) => Shape::Fixed(width),
            _ => return Err(ArrowError::NotYetImplemented(format!("a join cannot keep {data_type}"))),
        })
    }
}

impl Codec {
    /// **Errors**: a type that no job has.
    pub(crate) fn new(fields: Fields) -> Result<Codec> {
        let (mut at, mut previous) = (fields.len().div_ceil(8), None);
        let mut slots = Vec::with_capacity(fields.len());
        for field in &fields {
            let slot = Slot { at, shape: Shape::of(field.data_type())?, previous };
            at += match slot.shape {
                Shape::Null => 0,
                Shape::Boolean => 1,
                Shape::Fixed(width) => width,
                _ => {
                    previous = Some(at);
                    WORD
                }
            };
            slots.push(slot);
        }
        Ok(Codec { fields, slots, nulls: vec![0; at] })
    }

    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    /// A row in which all columns are null.
    pub(crate) fn null_row(&self) -> &[u8] {
        &self.nulls
    }

    /// Packs `count` rows.
    pub(crate) fn pack(&self, columns: &[ArrayRef], count: usize) -> Result<ByteSlices> {
        self.pack_rows(columns, count, |at| at)
    }

    /// Packs some rows, in this order.
    pub(crate) fn pack_some(&self, columns: &[ArrayRef], rows: &UInt32Array) -> Result<ByteSlices> {
        // Nested values are packed a whole column at a time.
        if self.slots.iter().any(|slot| matches!(slot.shape, Shape::Struct(_) | Shape::List(..))) {
            return self.pack(&take_arrays(columns, rows, None)?, rows.len());
        }
        let rows: &[u32] = rows.values();
        self.pack_rows(columns, rows.len(), |at| rows[at] as usize)
    }

    fn pack_rows(
        &self,
        columns: &[ArrayRef],
        count: usize,
        row_of: impl Fn(usize) -> usize + Copy,
    ) -> Result<ByteSlices> {
        let long = self.slots.iter().zip(columns).map(|(slot, column)| long_values(&slot.shape, column));
        let long: Vec<Option<BinaryArray>> = long.collect::<Result<_>>()?;
        let mut starts = vec![self.nulls.len(); count + 1];
        for values in long.iter().flatten() {
            let (offsets, nulls) = (values.value_offsets(), values.nulls());
            let rows = starts[1..].iter_mut().zip((0..count).map(row_of));
            let valid = rows.filter(|(_, row)| nulls.is_none_or(|nulls| nulls.is_valid(*row)));
            valid.for_each(|(len, row)| *len += (offsets[row + 1] - offsets[row]) as usize);
        }
        starts[0] = 0;
        (1..=count).for_each(|row| starts[row] += starts[row - 1]);
        let nulls =
            columns.iter().map(|column| column.logical_nulls().filter(|nulls| nulls.null_count() > 0));
        let (nulls, data): (Vec<_>, Vec<_>) = (nulls.collect(), columns.iter().map(Array::to_data).collect());
        let mut never_null = vec![0u8; self.slots.len().div_ceil(8)];
        for (index, _) in nulls.iter().enumerate().filter(|(_, nulls)| nulls.is_none()) {
            never_null[index / 8] |= 1 << (index % 8);
        }
        let mut bytes = Vec::with_capacity(starts[count]);
        for first in (0..count).step_by(ROWS_AT_ONCE) {
            let end = count.min(first + ROWS_AT_ONCE);
            bytes.resize(starts[end], 0);
            let rows = || (first..end).map(row_of).zip(starts[first..end].iter().copied());
            for (at, bits) in never_null.iter().enumerate() {
                rows().for_each(|(_, start)| bytes[start + at] = *bits);
            }
            for (index, slot) in self.slots.iter().enumerate() {
                let nulls = nulls[index].as_ref();
                let valid = || rows().filter(|(row, _)| nulls.is_none_or(|nulls| nulls.is_valid(*row)));
                if nulls.is_some() {
                    valid().for_each(|(_, start)| bytes[start + index / 8] |= 1 << (index % 8));
                }
                match (&slot.shape, &long[index]) {
                    (_, Some(values)) => self.write_long(&mut bytes, slot, values, rows()),
                    (Shape::Boolean, _) => {
                        let values = columns[index].as_boolean();
                        valid().for_each(|(row, start)| bytes[start + slot.at] = values.value(row).into());
                    }
                    (Shape::Fixed(width), _) => {
                        let values = &data[index].buffers()[0][data[index].offset() * width..];
                        let slots = &mut bytes[slot.at..];
                        match nulls {
                            None => with_width!(width, write_fixed(slots, values, rows())),
                            Some(_) => with_width!(width, write_fixed(slots, values, valid())),
                        }
                    }
                    _ => {}
                }
            }
        }
        starts.remove(0);
        Ok(ByteSlices::of_ends(bytes, starts))
    }

    fn write_long(&self, bytes: &mut [u8], slot: &Slot, values: &BinaryArray, rows: impl Rows) {
        let (offsets, data, nulls) = (values.value_offsets(), values.value_data(), values.nulls());
        for (at, start) in rows {
            let is_null = nulls.is_some_and(|nulls| nulls.is_null(at));
            let value = if is_null { &[] } else { &data[offsets[at] as usize..offsets[at + 1] as usize] };
            let row = &mut bytes[start..];
            let from = slot.previous.map_or(0, |previous| word(row, previous));
            row[self.nulls.len() + from..][..value.len()].copy_from_slice(value);
            row[slot.at..][..WORD].copy_from_slice(&((from + value.len()) as u32).to_le_bytes());
        }
    }

    #[inline]
    fn long_value<'r>(&self, slot: &Slot, row: &'r [u8]) -> &'r [u8] {
        let from = slot.previous.map_or(0, |previous| word(row, previous));
        &row[self.nulls.len()..][from..word(row, slot.at)]
    }

    /// The bytes of one value of a row; `None` for null.
    #[inline]
    pub(super) fn value<'r>(&self, index: usize, row: &'r [u8]) -> Option<&'r [u8]> {
        let slot = &self.slots[index];
        (row[index / 8] >> (index % 8) & 1 == 1).then(|| match slot.shape {
            Shape::Null => &[],
            Shape::Boolean => &row[slot.at..][..1],
            Shape::Fixed(width) => &row[slot.at..][..width],
            _ => self.long_value(slot, row),
        })
    }

    /// All columns of some rows.
    pub(crate) fn columns(&self, rows: &[&[u8]]) -> Result<Vec<ArrayRef>> {
        let never_null = self.never_null(rows);
        let values = self.flat_values(&self.slots, rows)?.into_iter().enumerate();
        values.map(|(index, values)| self.array(index, rows, &never_null, values)).collect()
    }

    /// A bit per column, set if it is null in none of these rows.
    pub(crate) fn never_null(&self, rows: &[&[u8]]) -> Vec<u8> {
        let bits = |at: usize| rows.iter().fold(u8::MAX, |all, row| all & row[at]);
        (0..self.slots.len().div_ceil(8)).map(bits).collect()
    }

    /// One column of some rows, which have given `never_null`.
    pub(crate) fn column(&self, index: usize, rows: &[&[u8]], never_null: &[u8]) -> Result<ArrayRef> {
        let values = self.flat_values(&self.slots[index..=index], rows)?.pop().unwrap_or_default();
        self.array(index, rows, never_null, values)
    }

    /// The values in some slots, where they are numbers, texts or bytes. All slots of a few rows are read
    /// together: column by column, each row would come from memory again and again.
    fn flat_values(&self, slots: &[Slot], rows: &[&[u8]]) -> Result<Vec<FlatValues>> {
        let empty = |slot: &Slot| match slot.shape {
            Shape::Fixed(width) => {
                FlatValues { fixed: MutableBuffer::from_len_zeroed(rows.len() * width), ..Default::default() }
            }
            Shape::Text | Shape::Binary => FlatValues { ends: vec![0; rows.len() + 1], ..Default::default() },
            _ => FlatValues::default(),
        };
        let mut all: Vec<FlatValues> = slots.iter().map(empty).collect();
        for (first, rows) in (0..).step_by(ROWS_AT_ONCE).zip(rows.chunks(ROWS_AT_ONCE)) {
            for (slot, values) in slots.iter().zip(&mut all) {
                if let Shape::Fixed(width) = slot.shape {
                    with_width!(width, read_fixed(&mut values.fixed[first * width..], rows, slot.at));
                } else if !values.ends.is_empty() {
                    let mut size = values.size;
                    for (end, row) in values.ends[first + 1..].iter_mut().zip(rows) {
                        size += self.long_value(slot, row).len();
                        *end = size as i32;
                    }
                    i32::try_from(size).map_err(|_| ArrowError::OffsetOverflowError(size))?;
                    values.size = size;
                }
            }
        }
        all.iter_mut().for_each(|values| values.long.reserve_exact(values.size));
        for rows in rows.chunks(ROWS_AT_ONCE) {
            for (slot, values) in slots.iter().zip(&mut all).filter(|(_, values)| values.size > 0) {
                rows.iter().for_each(|row| values.long.extend_from_slice(self.long_value(slot, row)));
            }
        }
        Ok(all)
    }

    fn array(&self, index: usize, rows: &[&[u8]], never_null: &[u8], flat: FlatValues) -> Result<ArrayRef> {
        let (slot, count) = (&self.slots[index], rows.len());
        let is_set = |bits: &[u8]| bits[index / 8] >> (index % 8) & 1 == 1;
        let is_valid = || NullBuffer::new(BooleanBuffer::collect_bool(count, |row| is_set(rows[row])));
        let nulls = (!is_set(never_null)).then(is_valid);
        let long = rows.iter().map(|row| self.long_value(slot, row));
        Ok(match &slot.shape {
            Shape::Null => Arc::new(NullArray::new(count)),
            Shape::Boolean => {
                let values = BooleanBuffer::collect_bool(count, |row| rows[row][slot.at] == 1);
                Arc::new(BooleanArray::new(values, nulls))
            }
            Shape::Fixed(_) => {
                let empty = new_empty_array(self.fields[index].data_type()).to_data().into_builder();
                make_array(empty.len(count).buffers(vec![flat.fixed.into()]).nulls(nulls).build()?)
            }
            Shape::Text => Arc::new(StringArray::try_from_binary(flat.into_binary(nulls)?)?),
            Shape::Binary => Arc::new(flat.into_binary(nulls)?),
            Shape::Struct(codec) => {
                let inner: Vec<&[u8]> =
                    long.map(|row| if row.is_empty() { codec.null_row() } else { row }).collect();
                let (fields, columns) = (codec.fields.clone(), codec.columns(&inner)?);
                Arc::new(StructArray::try_new_with_length(fields, columns, nulls, count)?)
            }
            Shape::List(item, codec) => {
                let (offsets, elements) = elements(long);
                let values = codec.column(0, &elements, &codec.never_null(&elements))?;
                Arc::new(ListArray::try_new(item.clone(), offsets, values, nulls)?)
            }
        })
    }
}

#[inline]
fn word(bytes: &[u8], at: usize) -> usize {
    bytes[at..].first_chunk().map_or(0, |word| u32::from_le_bytes(*word) as usize)
}

/// `slots` begins at the slot of the first row.
fn write_fixed<const WIDTH: usize>(slots: &mut [u8], values: &[u8], rows: impl Rows) {
    let (values, _) = values.as_chunks::<WIDTH>();
    rows.for_each(|(row, start)| slots[start..][..WIDTH].copy_from_slice(&values[row]));
}

fn read_fixed<const WIDTH: usize>(values: &mut [u8], rows: &[&[u8]], at: usize) {
    for (value, row) in values.as_chunks_mut::<WIDTH>().0.iter_mut().zip(rows) {
        value.copy_from_slice(&row[at..][..WIDTH]);
    }
}

/// The bytes of each value of a column without a fixed width.
fn long_values(shape: &Shape, column: &ArrayRef) -> Result<Option<BinaryArray>> {
    Ok(Some(match shape {
        Shape::Null | Shape::Boolean | Shape::Fixed(_) => return Ok(None),
        Shape::Text => {
            let (offsets, values, nulls) = column.as_string::<i32>().clone().into_parts();
            BinaryArray::try_new(offsets, values, nulls)?
        }
        Shape::Binary => column.as_binary::<i32>().clone(),
        Shape::Struct(codec) => {
            let rows = codec.pack(column.as_struct().columns(), column.len())?;
            binary_array((0..column.len()).map(|row| rows.get(row)), column.nulls().cloned())?
        }
        Shape::List(_, codec) => {
            let (lists, offsets) = (column.as_list::<i32>(), column.as_list::<i32>().value_offsets());
            let (first, count) = (offsets[0] as usize, (offsets[lists.len()] - offsets[0]) as usize);
            let elements = codec.pack(&[lists.values().slice(first, count)], count)?;
            let (mut values, mut value) = (BinaryBuilder::new(), Vec::new());
            for (row, ends) in offsets.windows(2).enumerate() {
                value.clear();
                for element in (ends[0]..ends[1]).map(|at| elements.get(at as usize - first)) {
                    value.extend_from_slice(&(element.len() as u32).to_le_bytes());
                    value.extend_from_slice(element);
                }
                values.append_option(lists.is_valid(row).then_some(&value));
            }
            values.finish()
        }
    }))
}

fn binary_array<'v>(
    values: impl ExactSizeIterator<Item = &'v [u8]> + Clone,
    nulls: Option<NullBuffer>,
) -> Result<BinaryArray> {
    let size: usize = values.clone().map(<[u8]>::len).sum();
    i32::try_from(size).map_err(|_| ArrowError::OffsetOverflowError(size))?;
    let (mut bytes, mut offsets) = (Vec::with_capacity(size), Vec::with_capacity(values.len() + 1));
    offsets.push(0);
    for value in values {
        bytes.extend_from_slice(value);
        offsets.push(bytes.len() as i32);
    }
    BinaryArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), nulls)
}

/// The elements of some arrays, and where each array begins.
fn elements<'v>(lists: impl Iterator<Item = &'v [u8]>) -> (OffsetBuffer<i32>, Vec<&'v [u8]>) {
    let (mut offsets, mut elements) = (vec![0], Vec::new());
    for mut rest in lists {
        while !rest.is_empty() {
            let element;
            (element, rest) = rest[WORD..].split_at(word(rest, 0));
            elements.push(element);
        }
        offsets.push(elements.len() as i32);
    }
    (OffsetBuffer::new(offsets.into()), elements)
}

#[cfg(test)]
mod tests {
    use arrow_array::{Int64Array, new_null_array};
    use weir_testkit::{read_rows, schema};

    use super::*;

    #[test]
    fn rows_of_all_types_come_back() {
        let schema = schema(
            "a TINYINT, s STRING, b BOOLEAN, d DECIMAL(12,2), l ARRAY<ROW<x STRING, y ARRAY<INT>>>, \
             t TIMESTAMP, r ROW<p DOUBLE, q STRING>, e STRING, i SMALLINT",
        );
        let text = r#"9 skipped true 1 [{"x":"z"}] 1 - z 1
            1 é true 1.25 [{"x":"u","y":[1,null]},null,{"y":[]}] 5 {"p":0.5} "" 3
            - - - - - - - - -
            -3 "" false -7 [] 0 {"q":"w"} end -"#;
        let records = read_rows(&schema, text).slice(1, 3);
        let codec = Codec::new(schema.fields().clone()).expect("the types are those of jobs");
        let packed = codec.pack(records.columns(), 3).expect("the columns fit");
        let rows: Vec<&[u8]> = (0..3).map(|row| packed.get(row)).collect();
        assert_eq!(codec.columns(&rows).expect("the rows were packed"), records.columns());
        assert_eq!(rows[1], codec.null_row());
        let flat = records.project(&[0, 1, 2, 3, 5, 7]).expect("the columns are there");
        for records in [records, flat] {
            let codec = Codec::new(records.schema().fields().clone()).expect("the types are those of jobs");
            let all = codec.pack(records.columns(), 3).expect("the columns fit");
            let some = codec.pack_some(records.columns(), &vec![2, 1, 0, 2].into()).expect("they fit");
            assert_eq!([0, 1, 2, 3].map(|at| some.get(at)), [2, 1, 0, 2].map(|row| all.get(row)));
        }
    }

    /// Checkpoints have these bytes. A retraction finds its row by them, whatever lies under a null.
    #[test]
    fn bytes_follow_from_the_values_alone() {
        let codec = Codec::new(schema("a BIGINT, s STRING, n STRING").fields().clone()).expect("plain types");
        let hidden = Int64Array::new(vec![7].into(), Some(NullBuffer::new_null(1)));
        let columns: [ArrayRef; 3] =
            [Arc::new(hidden), Arc::new(StringArray::from(vec!["ab"])), new_null_array(&DataType::Utf8, 1)];
        let packed = codec.pack(&columns, 1).expect("the columns fit");
        assert_eq!(packed.get(0), b"\x02\0\0\0\0\0\0\0\0\x02\0\0\0\x02\0\0\0ab");
    }
}
