//! Column builders for decoders. They can remove the last row: when a field is bad, the decoder removes its
//! whole record with [`ColumnBuilder::truncate`], so a batch never holds half a record. It must not know any
//! text format.

use std::sync::Arc;

use arrow_array::types::{
    ArrowPrimitiveType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
    Int64Type, Time64MicrosecondType, TimestampMicrosecondType,
};
use arrow_array::{ArrayRef, BinaryArray, BooleanArray, ListArray, PrimitiveArray, StringArray, StructArray};
use arrow_buffer::{BooleanBufferBuilder, Buffer, NullBuffer, NullBufferBuilder, OffsetBuffer, ScalarBuffer};
use arrow_schema::{ArrowError, DataType, FieldRef, Fields, TimeUnit};
use weir_core::time_text::{read_local_timestamp, read_timestamp};
use weir_core::time_zone::{TimeZone, ZoneClock};

/// Values of a primitive type.
pub struct NumberBuilder<T: ArrowPrimitiveType> {
    values: Vec<T::Native>,
    nulls: NullBufferBuilder,
    data_type: DataType,
}

impl<T: ArrowPrimitiveType> NumberBuilder<T> {
    fn new(data_type: &DataType) -> Self {
        NumberBuilder { values: Vec::new(), nulls: NullBufferBuilder::new(0), data_type: data_type.clone() }
    }

    /// Adds a value.
    #[inline(always)]
    pub fn push(&mut self, value: T::Native) {
        self.values.push(value);
        self.nulls.append_non_null();
    }

    fn push_null(&mut self) {
        self.values.push(T::Native::default());
        self.nulls.append_null();
    }

    fn truncate(&mut self, rows: usize) {
        self.values.truncate(rows);
        self.nulls.truncate(rows);
    }

    fn finish(&mut self) -> Result<ArrayRef, ArrowError> {
        let fresh = Vec::with_capacity(self.values.len());
        let values = ScalarBuffer::from(std::mem::replace(&mut self.values, fresh));
        let array = PrimitiveArray::<T>::try_new(values, self.nulls.finish())?;
        Ok(Arc::new(array.with_data_type(self.data_type.clone())))
    }
}

/// Values of type `TIMESTAMP`.
pub struct TimestampBuilder {
    numbers: NumberBuilder<TimestampMicrosecondType>,
    /// That of texts without an offset, unless they are in UTC.
    clock: Option<Box<ZoneClock>>,
}

impl TimestampBuilder {
    /// Adds a value.
    #[inline(always)]
    pub fn push(&mut self, time: i64) {
        self.numbers.push(time);
    }

    /// The value that a text of ISO 8601 has in this column.
    #[inline]
    pub fn read(&mut self, text: &[u8]) -> Option<i64> {
        match &mut self.clock {
            Some(clock) => read_local_timestamp(text, clock),
            None => read_timestamp(text),
        }
    }
}

/// Appends the first `len` of some bytes. Up to `N`, it is a copy of a fixed length, which needs no call.
#[inline(always)]
pub(crate) fn append_beginning<const N: usize>(bytes: &[u8], len: usize, out: &mut Vec<u8>) {
    let end = out.len() + len;
    match bytes.first_chunk::<N>() {
        Some(front) if len <= N => {
            out.extend_from_slice(front);
            out.truncate(end);
        }
        _ => out.extend_from_slice(&bytes[..len]),
    }
}

/// Values of type `STRING` or `BYTES`.
pub struct TextBuilder {
    bytes: Vec<u8>,
    ends: Vec<i32>,
    nulls: NullBufferBuilder,
}

impl TextBuilder {
    fn new() -> Self {
        TextBuilder { bytes: Vec::new(), ends: vec![0], nulls: NullBufferBuilder::new(0) }
    }

    /// Adds a value. In a column of type `STRING` it is UTF-8.
    #[inline]
    pub fn push(&mut self, text: &[u8]) {
        self.bytes.extend_from_slice(text);
        self.close();
    }

    /// Adds the first `len` of some bytes as a value.
    #[inline(always)]
    pub fn push_beginning(&mut self, bytes: &[u8], len: usize) {
        append_beginning::<16>(bytes, len, &mut self.bytes);
        self.close();
    }

    /// The bytes of all values. Appended bytes become the next value with [`TextBuilder::close`].
    pub fn open(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Ends the value whose bytes were appended.
    #[inline(always)]
    pub fn close(&mut self) {
        self.ends.push(self.bytes.len() as i32);
        self.nulls.append_non_null();
    }

    fn push_null(&mut self) {
        self.ends.push(self.bytes.len() as i32);
        self.nulls.append_null();
    }

    fn truncate(&mut self, rows: usize) {
        self.ends.truncate(rows + 1);
        self.bytes.truncate(self.ends.last().map_or(0, |end| *end as usize));
        self.nulls.truncate(rows);
    }

    fn finish(&mut self) -> Result<ArrayRef, ArrowError> {
        let (offsets, bytes, nulls) = self.take();
        Ok(Arc::new(StringArray::try_new(offsets, bytes, nulls)?))
    }

    fn finish_bytes(&mut self) -> Result<ArrayRef, ArrowError> {
        let (offsets, bytes, nulls) = self.take();
        Ok(Arc::new(BinaryArray::try_new(offsets, bytes, nulls)?))
    }

    fn take(&mut self) -> (OffsetBuffer<i32>, Buffer, Option<NullBuffer>) {
        let mut fresh = Vec::with_capacity(self.ends.len());
        fresh.push(0);
        let ends = std::mem::replace(&mut self.ends, fresh);
        let room = self.bytes.len() + self.bytes.len() / 8;
        let bytes = std::mem::replace(&mut self.bytes, Vec::with_capacity(room));
        let offsets = OffsetBuffer::new(ScalarBuffer::from(ends));
        (offsets, Buffer::from_vec(bytes), self.nulls.finish())
    }
}

/// Values of type `BOOLEAN`.
pub struct BooleanBuilder {
    values: BooleanBufferBuilder,
    nulls: NullBufferBuilder,
}

impl BooleanBuilder {
    /// Adds a value.
    #[inline]
    pub fn push(&mut self, value: bool) {
        self.values.append(value);
        self.nulls.append_non_null();
    }
}

/// Values of type `ARRAY` or `MAP`.
pub struct ListBuilder {
    field: FieldRef,
    ends: Vec<i32>,
    nulls: NullBufferBuilder,
    /// The items of all lists. Appended items belong to the next list that is closed.
    pub items: Box<ColumnBuilder>,
    /// Whether it is a `MAP`: its items are rows of a key and a value.
    pub is_map: bool,
}

impl ListBuilder {
    /// Ends the list whose items were appended.
    pub fn close(&mut self) {
        self.ends.push(self.items.len() as i32);
        self.nulls.append_non_null();
    }
}

/// Values of type `ROW`.
pub struct RowBuilder {
    fields: Fields,
    /// One per field.
    pub columns: Vec<ColumnBuilder>,
    /// Whether decoders must refuse fields with other names.
    pub refuses_unknown: bool,
    /// Whether decoders must refuse a row that lacks one of the fields.
    pub refuses_missing: bool,
    nulls: NullBufferBuilder,
}

impl RowBuilder {
    /// Index of the field of that name.
    pub fn index_of(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name().as_bytes() == name)
    }

    /// Index of the only field that has that name in any case.
    pub(crate) fn index_in_any_case(&self, name: &[u8]) -> Option<usize> {
        crate::names::place_in_any_case(name, self.fields.iter().map(|field| field.name()))
    }

    /// Number of rows closed.
    pub fn closed(&self) -> usize {
        self.nulls.len()
    }

    /// Ends the row whose fields were appended; fields without a value are null.
    pub fn close(&mut self) {
        let rows = self.closed() + 1;
        for column in &mut self.columns {
            if column.len() < rows {
                column.push_null();
            }
        }
        self.nulls.append_non_null();
    }
}

/// Builds a column of a type that users can declare.
pub enum ColumnBuilder {
    /// `BOOLEAN`
    Boolean(BooleanBuilder),
    /// `TINYINT`
    Int8(NumberBuilder<Int8Type>),
    /// `SMALLINT`
    Int16(NumberBuilder<Int16Type>),
    /// `INT`
    Int32(NumberBuilder<Int32Type>),
    /// `BIGINT`
    Int64(NumberBuilder<Int64Type>),
    /// `FLOAT`
    Float32(NumberBuilder<Float32Type>),
    /// `DOUBLE`
    Float64(NumberBuilder<Float64Type>),
    /// `DECIMAL(p,s)` with its precision and scale
    Decimal(NumberBuilder<Decimal128Type>, u8, u8),
    /// `STRING`
    Text(TextBuilder),
    /// `BYTES`, which only binary formats have
    Bytes(TextBuilder),
    /// `DATE`
    Date(NumberBuilder<Date32Type>),
    /// `TIME`
    Time(NumberBuilder<Time64MicrosecondType>),
    /// `TIMESTAMP`
    Timestamp(TimestampBuilder),
    /// `ARRAY`
    List(ListBuilder),
    /// `ROW`
    Row(RowBuilder),
}

impl ColumnBuilder {
    /// An empty column; `None` for types that nobody can declare.
    pub fn new(data_type: &DataType) -> Option<ColumnBuilder> {
        Some(match data_type {
            DataType::Boolean => ColumnBuilder::Boolean(BooleanBuilder {
                values: BooleanBufferBuilder::new(0),
                nulls: NullBufferBuilder::new(0),
            }),
            DataType::Int8 => ColumnBuilder::Int8(NumberBuilder::new(data_type)),
            DataType::Int16 => ColumnBuilder::Int16(NumberBuilder::new(data_type)),
            DataType::Int32 => ColumnBuilder::Int32(NumberBuilder::new(data_type)),
            DataType::Int64 => ColumnBuilder::Int64(NumberBuilder::new(data_type)),
            DataType::Float32 => ColumnBuilder::Float32(NumberBuilder::new(data_type)),
            DataType::Float64 => ColumnBuilder::Float64(NumberBuilder::new(data_type)),
            DataType::Decimal128(precision, scale @ 0..) => {
                ColumnBuilder::Decimal(NumberBuilder::new(data_type), *precision, *scale as u8)
            }
            DataType::Utf8 => ColumnBuilder::Text(TextBuilder::new()),
            DataType::Binary => ColumnBuilder::Bytes(TextBuilder::new()),
            DataType::Date32 => ColumnBuilder::Date(NumberBuilder::new(data_type)),
            DataType::Time64(TimeUnit::Microsecond) => ColumnBuilder::Time(NumberBuilder::new(data_type)),
            DataType::Timestamp(TimeUnit::Microsecond, _) => ColumnBuilder::Timestamp(TimestampBuilder {
                numbers: NumberBuilder::new(data_type),
                clock: None,
            }),
            DataType::List(field) => ColumnBuilder::List(ListBuilder {
                field: Arc::clone(field),
                ends: vec![0],
                nulls: NullBufferBuilder::new(0),
                items: Box::new(ColumnBuilder::new(field.data_type())?),
                is_map: weir_core::data_type::map_value(data_type).is_some(),
            }),
            DataType::Struct(fields) => ColumnBuilder::Row(RowBuilder {
                fields: fields.clone(),
                columns: fields
                    .iter()
                    .map(|field| ColumnBuilder::new(field.data_type()))
                    .collect::<Option<_>>()?,
                refuses_unknown: false,
                refuses_missing: false,
                nulls: NullBufferBuilder::new(0),
            }),
            _ => return None,
        })
    }

    /// Whether decoders must refuse fields that its rows do not declare.
    pub fn set_refuses_unknown(&mut self, refuses_unknown: bool) {
        self.for_each_row(&|rows| rows.refuses_unknown = refuses_unknown);
    }

    /// Gives its timestamps at any depth the zones that `zone_of` has for their paths.
    pub(crate) fn set_zones(&mut self, path: &str, zone_of: &impl Fn(&str) -> Option<TimeZone>) {
        match self {
            ColumnBuilder::Timestamp(column) => {
                column.clock = zone_of(path).map(ZoneClock::new).map(Box::new)
            }
            ColumnBuilder::List(column) => column.items.set_zones(path, zone_of),
            ColumnBuilder::Row(rows) => {
                for (field, column) in rows.fields.iter().zip(&mut rows.columns) {
                    column.set_zones(&format!("{path}.{}", field.name()), zone_of);
                }
            }
            _ => {}
        }
    }

    /// Changes the builders of rows at any depth.
    pub(crate) fn for_each_row(&mut self, change: &impl Fn(&mut RowBuilder)) {
        match self {
            ColumnBuilder::List(column) => column.items.for_each_row(change),
            ColumnBuilder::Row(column) => {
                change(column);
                column.columns.iter_mut().for_each(|column| column.for_each_row(change));
            }
            _ => {}
        }
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        match self {
            ColumnBuilder::Boolean(column) => column.values.len(),
            ColumnBuilder::Int8(column) => column.values.len(),
            ColumnBuilder::Int16(column) => column.values.len(),
            ColumnBuilder::Int32(column) => column.values.len(),
            ColumnBuilder::Int64(column) => column.values.len(),
            ColumnBuilder::Float32(column) => column.values.len(),
            ColumnBuilder::Float64(column) => column.values.len(),
            ColumnBuilder::Decimal(column, _, _) => column.values.len(),
            ColumnBuilder::Text(column) | ColumnBuilder::Bytes(column) => column.ends.len() - 1,
            ColumnBuilder::Date(column) => column.values.len(),
            ColumnBuilder::Time(column) => column.values.len(),
            ColumnBuilder::Timestamp(column) => column.numbers.values.len(),
            ColumnBuilder::List(column) => column.ends.len() - 1,
            ColumnBuilder::Row(column) => column.closed(),
        }
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a null.
    pub fn push_null(&mut self) {
        match self {
            ColumnBuilder::Boolean(column) => {
                column.values.append(false);
                column.nulls.append_null();
            }
            ColumnBuilder::Int8(column) => column.push_null(),
            ColumnBuilder::Int16(column) => column.push_null(),
            ColumnBuilder::Int32(column) => column.push_null(),
            ColumnBuilder::Int64(column) => column.push_null(),
            ColumnBuilder::Float32(column) => column.push_null(),
            ColumnBuilder::Float64(column) => column.push_null(),
            ColumnBuilder::Decimal(column, _, _) => column.push_null(),
            ColumnBuilder::Text(column) | ColumnBuilder::Bytes(column) => column.push_null(),
            ColumnBuilder::Date(column) => column.push_null(),
            ColumnBuilder::Time(column) => column.push_null(),
            ColumnBuilder::Timestamp(column) => column.numbers.push_null(),
            ColumnBuilder::List(column) => {
                column.ends.push(column.items.len() as i32);
                column.nulls.append_null();
            }
            ColumnBuilder::Row(column) => {
                column.columns.iter_mut().for_each(ColumnBuilder::push_null);
                column.nulls.append_null();
            }
        }
    }

    /// Removes all values after the first `rows`, also half-written ones.
    pub fn truncate(&mut self, rows: usize) {
        match self {
            ColumnBuilder::Boolean(column) => {
                column.values.truncate(rows);
                column.nulls.truncate(rows);
            }
            ColumnBuilder::Int8(column) => column.truncate(rows),
            ColumnBuilder::Int16(column) => column.truncate(rows),
            ColumnBuilder::Int32(column) => column.truncate(rows),
            ColumnBuilder::Int64(column) => column.truncate(rows),
            ColumnBuilder::Float32(column) => column.truncate(rows),
            ColumnBuilder::Float64(column) => column.truncate(rows),
            ColumnBuilder::Decimal(column, _, _) => column.truncate(rows),
            ColumnBuilder::Text(column) | ColumnBuilder::Bytes(column) => column.truncate(rows),
            ColumnBuilder::Date(column) => column.truncate(rows),
            ColumnBuilder::Time(column) => column.truncate(rows),
            ColumnBuilder::Timestamp(column) => column.numbers.truncate(rows),
            ColumnBuilder::List(column) => {
                column.ends.truncate(rows + 1);
                column.items.truncate(column.ends.last().map_or(0, |end| *end as usize));
                column.nulls.truncate(rows);
            }
            ColumnBuilder::Row(column) => {
                column.columns.iter_mut().for_each(|column| column.truncate(rows));
                column.nulls.truncate(rows);
            }
        }
    }

    /// Takes all values as an array. The builder is empty afterwards, and allocates as much memory again.
    pub fn finish(&mut self) -> Result<ArrayRef, ArrowError> {
        Ok(match self {
            ColumnBuilder::Boolean(column) => {
                let values = column.values.finish();
                Arc::new(BooleanArray::new(values, column.nulls.finish()))
            }
            ColumnBuilder::Int8(column) => column.finish()?,
            ColumnBuilder::Int16(column) => column.finish()?,
            ColumnBuilder::Int32(column) => column.finish()?,
            ColumnBuilder::Int64(column) => column.finish()?,
            ColumnBuilder::Float32(column) => column.finish()?,
            ColumnBuilder::Float64(column) => column.finish()?,
            ColumnBuilder::Decimal(column, _, _) => column.finish()?,
            ColumnBuilder::Text(column) => column.finish()?,
            ColumnBuilder::Bytes(column) => column.finish_bytes()?,
            ColumnBuilder::Date(column) => column.finish()?,
            ColumnBuilder::Time(column) => column.finish()?,
            ColumnBuilder::Timestamp(column) => column.numbers.finish()?,
            ColumnBuilder::List(column) => {
                let ends = std::mem::replace(&mut column.ends, vec![0]);
                let offsets = OffsetBuffer::new(ScalarBuffer::from(ends));
                let items = column.items.finish()?;
                Arc::new(ListArray::try_new(
                    Arc::clone(&column.field),
                    offsets,
                    items,
                    column.nulls.finish(),
                )?)
            }
            ColumnBuilder::Row(column) => {
                let len = column.closed();
                let arrays =
                    column.columns.iter_mut().map(ColumnBuilder::finish).collect::<Result<Vec<_>, _>>()?;
                let nulls = column.nulls.finish();
                Arc::new(StructArray::try_new_with_length(column.fields.clone(), arrays, nulls, len)?)
            }
        })
    }
}
