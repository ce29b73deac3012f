//! Reads records as a plan says (pure). Anybody may have written the bytes: lengths and counts are checked
//! before they are believed.

use super::resolve::{Reading, RecordPlan, RootPlan, Step};
use super::schema::{AvroSchema, AvroType, TypeId};
use crate::column::{ColumnBuilder, ListBuilder, RowBuilder};
use crate::rows::ValueFault;
use crate::values::{Read, TOO_LARGE, decimal, spelled, time_of_day, timestamp, utf8, whole};

/// Deepest nesting of values that nobody reads.
const DEPTH_MAX: usize = 100;

const ENDS: &str = "the record ends too early";

/// Bytes that are not read yet.
#[derive(Clone, Copy)]
pub(super) struct Input<'b>(&'b [u8]);

impl<'b> Input<'b> {
    pub(super) fn new(bytes: &'b [u8]) -> Input<'b> {
        Input(bytes)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn take(&mut self, len: usize) -> Read<&'b [u8]> {
        self.0.split_off(..len).ok_or_else(|| ENDS.to_owned())
    }

    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| ENDS.to_owned())
    }

    /// An `int` or `long`: seven bits per byte, the last of which are first, with the sign in the lowest bit.
    #[inline]
    pub(super) fn whole(&mut self) -> Read<i64> {
        let (mut number, mut shift) = (0u64, 0);
        loop {
            let byte = *self.0.split_off_first().ok_or(ENDS)?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((number >> 1) as i64 ^ -((number & 1) as i64));
            }
            shift += 7;
            if shift > 63 {
                return Err("a number has more than ten bytes".to_owned());
            }
        }
    }

    /// Bytes that have their length before them.
    pub(super) fn bytes(&mut self) -> Read<&'b [u8]> {
        let len = self.whole()?;
        self.take(usize::try_from(len).map_err(|_| "a length is negative")?)
    }

    fn boolean(&mut self) -> Read<bool> {
        match self.array::<1>()? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err("a boolean is neither 0 nor 1".to_owned()),
        }
    }

    /// Which of several.
    pub(super) fn choice(&mut self, count: usize) -> Read<usize> {
        let index = self.whole()?;
        let index = usize::try_from(index).ok().filter(|index| *index < count);
        index.ok_or_else(|| "a value has a type or symbol that its schema does not have".to_owned())
    }

    /// The number of items of the next block of an array or map; 0 at its end. An item has at least one byte,
    /// but for nulls; nobody writes more of them than there are bytes.
    pub(super) fn block(&mut self) -> Read<usize> {
        let mut count = self.whole()?;
        if count < 0 {
            // The block's length follows, for readers that skip it.
            self.whole()?;
            count = count.saturating_neg();
        }
        let count = usize::try_from(count).ok().filter(|count| *count <= self.0.len());
        count.ok_or_else(|| "an array has more items than bytes".to_owned())
    }

    /// Passes over a whole record.
    pub(super) fn skip_record(&mut self, schema: &AvroSchema) -> Read<()> {
        self.skip(schema, schema.root(), 0)
    }

    /// Passes over a value.
    pub(super) fn skip(&mut self, schema: &AvroSchema, id: TypeId, depth: usize) -> Read<()> {
        if depth > DEPTH_MAX {
            return Err("values nest too deep".to_owned());
        }
        match schema.get(id) {
            AvroType::Null => {}
            AvroType::Boolean => _ = self.take(1)?,
            AvroType::Int | AvroType::Long | AvroType::Enum(_) => _ = self.whole()?,
            AvroType::Float => _ = self.take(4)?,
            AvroType::Double => _ = self.take(8)?,
            AvroType::Bytes | AvroType::Text => _ = self.bytes()?,
            AvroType::Fixed(len) => _ = self.take(*len)?,
            AvroType::Array(item) | AvroType::Map(item) => {
                let is_map = matches!(schema.get(id), AvroType::Map(_));
                loop {
                    let count = self.block()?;
                    if count == 0 {
                        break;
                    }
                    for _ in 0..count {
                        if is_map {
                            self.bytes()?;
                        }
                        self.skip(schema, *item, depth + 1)?;
                    }
                }
            }
            AvroType::Union(branches) => {
                let branch = branches[self.choice(branches.len())?];
                self.skip(schema, branch, depth + 1)?;
            }
            // With two of them in each of forty levels, no end of the input would end the walk.
            AvroType::Record(_) if schema.is_empty(id) => {}
            AvroType::Record(fields) => {
                for (_, field) in fields {
                    self.skip(schema, *field, depth + 1)?;
                }
            }
        }
        Ok(())
    }
}

impl RootPlan {
    /// As [`RecordPlan::read`].
    pub(super) fn read(
        &self,
        input: &mut Input<'_>,
        columns: &mut [ColumnBuilder],
    ) -> Result<(), ValueFault> {
        let branch = if self.is_union { input.choice(self.branches.len()) } else { Ok(0) };
        self.branches[branch.map_err(ValueFault::new)?]
            .as_ref()
            .map_err(ValueFault::new)?
            .read(input, columns)
    }
}

impl RecordPlan {
    /// Reads a record. Adds one value to each column; after an error, any number of them.
    pub(super) fn read(
        &self,
        input: &mut Input<'_>,
        columns: &mut [ColumnBuilder],
    ) -> Result<(), ValueFault> {
        for step in &self.steps {
            match step {
                Step::Skip(id) => input.skip(&self.schema, *id, 0).map_err(ValueFault::new)?,
                Step::Read(index, reading) => {
                    let read = self.value(reading, input, &mut columns[*index]);
                    let read = read.and_then(|is_null| match is_null && self.required[*index] {
                        true => Err("null in a column that is NOT NULL".to_owned()),
                        false => Ok(()),
                    });
                    read.map_err(|reason| ValueFault::of_column(*index, reason))?;
                }
            }
        }
        self.absent.iter().for_each(|index| columns[*index].push_null());
        Ok(())
    }

    /// Reads the items of an array, block by block.
    fn items(&self, item: &Reading, input: &mut Input<'_>, items: &mut ColumnBuilder) -> Read<()> {
        loop {
            match input.block()? {
                0 => return Ok(()),
                count => (0..count).try_for_each(|_| self.value(item, input, items).map(drop))?,
            }
        }
    }

    /// Reads a value into a column. Returns whether it is null.
    pub(super) fn value(
        &self,
        reading: &Reading,
        input: &mut Input<'_>,
        column: &mut ColumnBuilder,
    ) -> Read<bool> {
        match (reading, column) {
            (Reading::Null, column) => {
                column.push_null();
                return Ok(true);
            }
            (Reading::Union(branches), column) => {
                let branch = input.choice(branches.len())?;
                return self.value(branches[branch].as_ref()?, input, column);
            }
            (Reading::Whole, column) => whole(input.whole()?, column)?,
            (Reading::Text, ColumnBuilder::Text(texts)) => texts.push(utf8(input.bytes()?)?),
            (Reading::Double, ColumnBuilder::Float64(numbers)) => {
                numbers.push(f64::from_le_bytes(input.array()?));
            }
            (Reading::Double, ColumnBuilder::Float32(numbers)) => {
                let number = f64::from_le_bytes(input.array()?);
                let nearest = number as f32;
                if nearest.is_infinite() && number.is_finite() {
                    return Err(TOO_LARGE.to_owned());
                }
                numbers.push(nearest);
            }
            (Reading::Float, ColumnBuilder::Float32(numbers)) => {
                numbers.push(f32::from_le_bytes(input.array()?));
            }
            (Reading::Float, ColumnBuilder::Float64(numbers)) => {
                numbers.push(f32::from_le_bytes(input.array()?).into());
            }
            (Reading::Boolean, ColumnBuilder::Boolean(booleans)) => booleans.push(input.boolean()?),
            (Reading::Timestamp(units), ColumnBuilder::Timestamp(times)) => {
                times.push(timestamp(input.whole()?, *units)?);
            }
            (Reading::Time(units), ColumnBuilder::Time(times)) => {
                times.push(time_of_day(input.whole()?, *units)?);
            }
            (Reading::Date, ColumnBuilder::Date(days)) => {
                days.push(i32::try_from(input.whole()?).map_err(|_| TOO_LARGE)?);
            }
            (Reading::Symbol(symbols), ColumnBuilder::Text(texts)) => {
                texts.push(symbols[input.choice(symbols.len())?].as_bytes());
            }
            (Reading::Bytes(len), ColumnBuilder::Text(texts)) => texts.push(utf8(plain(input, *len)?)?),
            (Reading::Bytes(len), ColumnBuilder::Bytes(bytes)) => bytes.push(plain(input, *len)?),
            (Reading::Text, ColumnBuilder::Bytes(bytes)) => bytes.push(input.bytes()?),
            (Reading::Text, column) => spelled(input.bytes()?, column)?,
            (Reading::ScaledDecimal, ColumnBuilder::Decimal(numbers, precision, to_scale)) => {
                let scale = i16::try_from(input.whole()?).map_err(|_| TOO_LARGE)?;
                numbers.push(decimal(input.bytes()?, scale.into(), (*precision, *to_scale))?);
            }
            (Reading::Decimal { scale, len }, ColumnBuilder::Decimal(numbers, precision, to_scale)) => {
                numbers.push(decimal(plain(input, *len)?, (*scale).into(), (*precision, *to_scale))?);
            }
            (Reading::Items(item), ColumnBuilder::List(lists)) => {
                self.items(item, input, &mut lists.items)?;
                lists.close();
            }
            (Reading::Entries(value), ColumnBuilder::List(lists)) => {
                self.entries(value, input, lists)?;
                lists.close();
            }
            (Reading::Row(steps), ColumnBuilder::Row(rows)) => self.row(steps, input, rows)?,
            _ => return Err("the column cannot take a value of this type".to_owned()),
        }
        Ok(false)
    }
}

impl RecordPlan {
    /// Reads a record within a record.
    fn row(&self, steps: &[Step], input: &mut Input<'_>, rows: &mut RowBuilder) -> Read<()> {
        for step in steps {
            match step {
                Step::Skip(id) => input.skip(&self.schema, *id, 0)?,
                Step::Read(at, reading) => _ = self.value(reading, input, &mut rows.columns[*at])?,
            }
        }
        rows.close();
        Ok(())
    }

    /// Reads the entries of a map.
    fn entries(&self, value: &Reading, input: &mut Input<'_>, lists: &mut ListBuilder) -> Read<()> {
        let ColumnBuilder::Row(rows) = lists.items.as_mut() else {
            return Err("the column takes no maps".to_owned());
        };
        loop {
            let count = input.block()?;
            if count == 0 {
                return Ok(());
            }
            for _ in 0..count {
                let [ColumnBuilder::Text(keys), values] = rows.columns.as_mut_slice() else {
                    return Err("the column takes no maps".to_owned());
                };
                keys.push(utf8(input.bytes()?)?);
                self.value(value, input, values)?;
                rows.close();
            }
        }
    }
}

fn plain<'b>(input: &mut Input<'b>, len: Option<usize>) -> Read<&'b [u8]> {
    match len {
        Some(len) => input.take(len),
        None => input.bytes(),
    }
}
