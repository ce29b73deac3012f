//! Reads messages as a plan says (pure). Anybody may have written the bytes: lengths are checked before they
//! are believed.

use weir_connector_api::text;

use super::resolve::{Encoding, FieldPlan, MessagePlan, Reading};
use crate::column::ColumnBuilder;
use crate::rows::ValueFault;
use crate::values::{Read, TOO_LARGE, decimal, rescaled, spelled, timestamp, utf8, whole};

const ENDS: &str = "the record ends too early";

/// How a field is written: the lowest bits of its key.
pub(super) const VARINT: u64 = 0;
pub(super) const EIGHT_BYTES: u64 = 1;
pub(super) const WITH_LENGTH: u64 = 2;
pub(super) const FOUR_BYTES: u64 = 5;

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

    #[inline]
    pub(super) fn varint(&mut self) -> Read<u64> {
        let (mut number, mut shift) = (0u64, 0);
        loop {
            let byte = *self.0.split_off_first().ok_or(ENDS)?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
            shift += 7;
            if shift > 63 {
                return Err("a number has more than ten bytes".to_owned());
            }
        }
    }

    fn bytes(&mut self) -> Read<&'b [u8]> {
        let len = self.varint()?;
        self.take(usize::try_from(len).map_err(|_| ENDS)?)
    }

    fn skip(&mut self, wire: u64) -> Read<()> {
        match wire {
            VARINT => _ = self.varint()?,
            EIGHT_BYTES => _ = self.take(8)?,
            WITH_LENGTH => _ = self.bytes()?,
            FOUR_BYTES => _ = self.take(4)?,
            _ => return Err("a field is written in a way that is not known".to_owned()),
        }
        Ok(())
    }

    fn whole(&mut self, encoding: Encoding) -> Read<i128> {
        Ok(match encoding {
            Encoding::Signed => (self.varint()? as i64).into(),
            Encoding::Unsigned => self.varint()?.into(),
            Encoding::ZigZag => {
                let number = self.varint()?;
                ((number >> 1) as i64 ^ -((number & 1) as i64)).into()
            }
            Encoding::Signed32 => (self.varint()? as i32).into(),
            Encoding::Unsigned32 => (self.varint()? as u32).into(),
            Encoding::ZigZag32 => {
                let number = self.varint()? as u32;
                i128::from(number >> 1) ^ -i128::from(number & 1)
            }
            Encoding::Fixed32 { is_signed: true } => i32::from_le_bytes(self.array()?).into(),
            Encoding::Fixed32 { is_signed: false } => u32::from_le_bytes(self.array()?).into(),
            Encoding::Fixed64 { is_signed: true } => i64::from_le_bytes(self.array()?).into(),
            Encoding::Fixed64 { is_signed: false } => u64::from_le_bytes(self.array()?).into(),
        })
    }
}

/// Adds a whole number. Unsigned ones may be too large for a `BIGINT`.
fn wide(number: i128, column: &mut ColumnBuilder) -> Read<()> {
    match (i64::try_from(number), column) {
        (Ok(number), column) => whole(number, column)?,
        (_, ColumnBuilder::Decimal(numbers, precision, scale)) => {
            numbers.push(rescaled(number, 0, (*precision, *scale))?);
        }
        (_, ColumnBuilder::Float64(numbers)) => numbers.push(number as f64),
        (_, ColumnBuilder::Float32(numbers)) => numbers.push(number as f32),
        _ => return Err(format!("{TOO_LARGE}: DECIMAL(20, 0) holds it")),
    }
    Ok(())
}

impl MessagePlan {
    /// Reads a record. Adds one value to each column; after an error, any number of them.
    pub(super) fn read(&self, payload: &[u8], columns: &mut [ColumnBuilder]) -> Result<(), ValueFault> {
        // Nothing of this row is there yet.
        let rows = columns.first().map_or(0, ColumnBuilder::len);
        self.message(payload, columns, rows)
    }

    fn message(&self, bytes: &[u8], columns: &mut [ColumnBuilder], rows: usize) -> Result<(), ValueFault> {
        let mut input = Input::new(bytes);
        while input.len() > 0 {
            let key = input.varint().map_err(ValueFault::new)?;
            for (_, column) in self.rivals.iter().filter(|(number, _)| u64::from(*number) == key >> 3) {
                columns[*column].truncate(rows);
            }
            let number = |field: &FieldPlan| u64::from(field.number).cmp(&(key >> 3));
            match self.fields.binary_search_by(number) {
                Err(_) => input.skip(key & 7).map_err(ValueFault::new)?,
                Ok(at) => {
                    let field = &self.fields[at];
                    let read = field.read(key & 7, &mut input, (&mut columns[field.column], rows));
                    read.map_err(|reason| ValueFault::of_column(field.column, reason))?;
                }
            }
        }
        for field in &self.fields {
            let column = &mut columns[field.column];
            let ended = field.end((column, rows));
            ended.map_err(|reason| ValueFault::of_column(field.column, reason))?;
        }
        self.absent.iter().for_each(|index| columns[*index].push_null());
        Ok(())
    }
}

impl FieldPlan {
    /// Reads a field where it occurs.
    fn read(
        &self,
        wire: u64,
        input: &mut Input<'_>,
        (column, rows): (&mut ColumnBuilder, usize),
    ) -> Read<()> {
        let expected = self.reading.wire();
        if !self.is_repeated {
            if column.len() > rows {
                // The last one counts. Messages would have to be put together.
                if matches!(self.reading, Reading::Message(_)) {
                    return Err("a message comes twice for a field that has one".to_owned());
                }
                column.truncate(rows);
            }
            return if wire == expected { self.reading.read(input, column) } else { Err(wrong_wire()) };
        }
        let ColumnBuilder::List(lists) = column else { return Err("the column takes no lists".to_owned()) };
        if wire == expected {
            return self.reading.read(input, &mut lists.items);
        }
        if wire != WITH_LENGTH {
            return Err(wrong_wire());
        }
        // Numbers may come together, without their keys.
        let mut packed = Input::new(input.bytes()?);
        while packed.len() > 0 {
            self.reading.read(&mut packed, &mut lists.items)?;
        }
        Ok(())
    }

    /// Returns whether it has a default that the column can hold. An empty text is no date, for one.
    fn push_default(&self, (column, rows): (&mut ColumnBuilder, usize)) -> bool {
        let Some(default) = &self.default else { return false };
        let mut input = Input::new(default);
        let read = input.varint().and_then(|key| self.read(key & 7, &mut input, (&mut *column, rows)));
        if read.is_err() {
            column.truncate(rows);
        }
        read.is_ok()
    }

    /// Completes the value at the end of the message.
    fn end(&self, (column, rows): (&mut ColumnBuilder, usize)) -> Read<()> {
        match column {
            ColumnBuilder::List(lists) if self.is_repeated => lists.close(),
            column if column.len() > rows => {}
            column if self.can_be_absent => {
                if self.push_default((&mut *column, rows)) {
                    return Ok(());
                }
                if self.is_required {
                    return Err("the field is missing and the column is NOT NULL".to_owned());
                }
                column.push_null();
            }
            // Its default is written as nothing; read from nothing, each type gives it.
            column => return self.reading.read(&mut Input::new(&[0; 8]), column),
        }
        Ok(())
    }
}

fn wrong_wire() -> String {
    "the field is written as another type than its schema says".to_owned()
}

impl Reading {
    /// How such values are written.
    fn wire(&self) -> u64 {
        match self {
            Reading::Whole(encoding) | Reading::Millis(encoding) => match encoding {
                Encoding::Fixed32 { .. } => FOUR_BYTES,
                Encoding::Fixed64 { .. } => EIGHT_BYTES,
                _ => VARINT,
            },
            Reading::Boolean | Reading::Symbol(_) => VARINT,
            Reading::Float => FOUR_BYTES,
            Reading::Double => EIGHT_BYTES,
            _ => WITH_LENGTH,
        }
    }

    fn read(&self, input: &mut Input<'_>, column: &mut ColumnBuilder) -> Read<()> {
        match (self, column) {
            (Reading::Whole(encoding), column) => wide(input.whole(*encoding)?, column)?,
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
            (Reading::Boolean, ColumnBuilder::Boolean(booleans)) => booleans.push(input.varint()? != 0),
            (Reading::Bytes, ColumnBuilder::Bytes(bytes)) => bytes.push(input.bytes()?),
            (Reading::Symbol(symbols), ColumnBuilder::Text(texts)) => {
                let number = input.whole(Encoding::Signed32)?;
                let symbol = symbols.iter().find(|(known, _)| i128::from(*known) == number);
                let symbol = symbol.ok_or_else(|| format!("the writer's enum has no number {number}"))?;
                texts.push(symbol.1.as_bytes());
            }
            (Reading::Millis(encoding), ColumnBuilder::Timestamp(times)) => {
                times.push(timestamp(input.whole(*encoding)?.try_into().map_err(|_| TOO_LARGE)?, 1_000)?);
            }
            (Reading::Text, column) => spelled(input.bytes()?, column)?,
            (Reading::Date, ColumnBuilder::Date(dates)) => dates.push(date_of(input.bytes()?)?),
            (Reading::TimeOfDay, ColumnBuilder::Time(times)) => times.push(time_of_day_of(input.bytes()?)?),
            (Reading::Decimal, ColumnBuilder::Decimal(numbers, precision, scale)) => {
                numbers.push(decimal_of(input.bytes()?, (*precision, *scale))?);
            }
            (Reading::Timestamp, ColumnBuilder::Timestamp(times)) => times.push(time_of(input.bytes()?)?),
            (Reading::Message(plan), ColumnBuilder::Row(rows)) => {
                let closed = rows.closed();
                let read = plan.message(input.bytes()?, &mut rows.columns, closed);
                read.map_err(|fault| fault.reason)?;
                rows.close();
            }
            (Reading::Wrapped(inner), column) => {
                let mut message = Input::new(input.bytes()?);
                let rows = column.len();
                while message.len() > 0 {
                    let key = message.varint()?;
                    if key >> 3 != 1 || column.len() > rows || key & 7 != inner.wire() {
                        return Err("a wrapped value has more than its value".to_owned());
                    }
                    inner.read(&mut message, column)?;
                }
                if column.len() == rows {
                    inner.read(&mut Input::new(&[0; 8]), column)?;
                }
            }
            _ => return Err("the column cannot take a value of this type".to_owned()),
        }
        Ok(())
    }
}

/// The whole numbers that a message has as its fields 1 to `N`.
fn numbers<const N: usize>(message: &[u8]) -> Read<[i64; N]> {
    let (mut input, mut numbers) = (Input::new(message), [0; N]);
    while input.len() > 0 {
        let key = input.varint()?;
        match (key >> 3).checked_sub(1).and_then(|index| numbers.get_mut(index as usize)) {
            Some(number) if key & 7 == VARINT => *number = input.varint()? as i64,
            _ => input.skip(key & 7)?,
        }
    }
    Ok(numbers)
}

/// The time of a `google.protobuf.Timestamp`.
fn time_of(message: &[u8]) -> Read<i64> {
    let [seconds, nanos] = numbers(message)?;
    let micros =
        seconds.checked_mul(1_000_000).and_then(|time| time.checked_add(i64::from(nanos as i32) / 1_000));
    timestamp(micros.ok_or(TOO_LARGE)?, 1_000_000)
}

/// The day of a `google.type.Date`. A zero leaves a part out, as the year of an anniversary.
fn date_of(message: &[u8]) -> Read<i32> {
    let [year, month, day] = numbers(message)?.map(|number| number as i32);
    let date = format!("{year:04}-{month:02}-{day:02}");
    let days = text::read_date(date.as_bytes()).filter(|_| year > 0);
    days.ok_or_else(|| format!("{date} is no whole date: read it as ROW<year INT, month INT, day INT>"))
}

/// The time of a `google.type.TimeOfDay`.
fn time_of_day_of(message: &[u8]) -> Read<i64> {
    match numbers(message)?.map(|number| i64::from(number as i32)) {
        [hours @ 0..24, minutes @ 0..60, seconds @ 0..60, nanos @ 0..1_000_000_000] => {
            Ok(((hours * 60 + minutes) * 60 + seconds) * 1_000_000 + nanos / 1_000)
        }
        _ => Err("the time is not within a day".to_owned()),
    }
}

/// The number of a `confluent.type.Decimal`.
fn decimal_of(message: &[u8], digits: (u8, u8)) -> Read<i128> {
    let (mut input, mut number, mut scale) = (Input::new(message), [].as_slice(), 0);
    while input.len() > 0 {
        match input.varint()? {
            0x0a => number = input.bytes()?,
            0x18 => scale = i16::try_from(input.varint()? as i32).map_err(|_| TOO_LARGE)?,
            other => input.skip(other & 7)?,
        }
    }
    decimal(number, scale.into(), digits)
}
