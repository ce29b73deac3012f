//! Writes rows as the records of a schema (pure). Columns and fields belong together by their names. Only
//! times lose anything: they are cut to the unit of their field.
//!
//! Types are compared once per batch, which gives a function for each column.

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    Time64MicrosecondType, TimestampMicrosecondType,
};
use arrow_array::{Array, ArrowPrimitiveType, ListArray, RecordBatch, StructArray};
use arrow_schema::{DataType, Schema, TimeUnit};
use weir_connector_api::{OperatorError, Result};

use super::resolve::{name, named};
use super::schema::{AvroSchema, AvroType, Meaning, TypeId};
use crate::messages::{EncodeMessages, Messages};
use crate::registry::changes::below;
use crate::registry::is_name;
use crate::text::list_range;
use crate::values::{TOO_LARGE, rescaled};

/// Appends the value of a row, or says why the schema has no room for it.
type Writer<'a> = Box<dyn Fn(usize, &mut Vec<u8>) -> Result<(), String> + 'a>;
/// A writer, or why a type does not take a column.
type Fitted<'a> = Result<Writer<'a>, String>;

const MICROS: i64 = 1_000_000;

/// Encodes rows as records of one schema.
pub struct AvroEncoder {
    schema: AvroSchema,
    /// What comes before each record.
    header: Vec<u8>,
}

impl AvroEncoder {
    /// An encoder of records that begin with `header`.
    ///
    /// **Errors**: internal: a schema that was not refused.
    pub(super) fn of_schema(text: &str, header: Vec<u8>) -> Result<AvroEncoder> {
        Ok(AvroEncoder { schema: AvroSchema::parse(text, &[]).map_err(OperatorError::internal)?, header })
    }
}

impl EncodeMessages for AvroEncoder {
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages> {
        let rows = StructArray::from(rows.clone());
        let write = writer(&self.schema, self.schema.root(), &rows, &[]).map_err(OperatorError::internal)?;
        let mut messages = Messages::default();
        for row in 0..rows.len() {
            messages.bytes.extend_from_slice(&self.header);
            if let Err(reason) = write(row, &mut messages.bytes) {
                messages.refused.insert(row, reason);
            }
            messages.ends.push((messages.bytes.len(), messages.bytes.len()));
        }
        Ok(messages)
    }
}

/// Why these columns cannot be written as records of a schema, if they cannot.
pub(super) fn refusal(text: &str, columns: &Schema) -> Option<String> {
    let rows = StructArray::from(RecordBatch::new_empty(columns.clone().into()));
    AvroSchema::parse(text, &[]).and_then(|schema| writer(&schema, schema.root(), &rows, &[]).map(drop)).err()
}

/// Writes values that may be null. Of a union, the first type that fits takes the others.
fn writer<'a>(schema: &'a AvroSchema, id: TypeId, array: &'a dyn Array, path: &[String]) -> Fitted<'a> {
    let nulls = array.logical_nulls();
    let is_null = move |row| nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
    let required = || Err("it is null, and its Avro type is not a union with null".to_owned());
    let AvroType::Union(branches) = schema.get(id) else {
        let write = value(schema, id, array, path)?;
        return Ok(Box::new(move |row, out| if is_null(row) { required() } else { write(row, out) }));
    };
    let null = null_branch(schema, id);
    let others = branches.iter().enumerate().filter(|(index, _)| Some(*index) != null);
    let fitted = others.map(|(index, id)| value(schema, *id, array, path).map(|write| (index, write)));
    let first = fitted.reduce(|first, next| first.or_else(|reason| next.map_err(|_| reason)));
    let (branch, write) = first.ok_or("its Avro type has only null")??;
    Ok(Box::new(move |row, out| {
        if is_null(row) {
            return null.map_or_else(required, |null| {
                write_whole(null as i64, out);
                Ok(())
            });
        }
        write_whole(branch as i64, out);
        write(row, out)
    }))
}

/// Which branch of a union is null.
fn null_branch(schema: &AvroSchema, id: TypeId) -> Option<usize> {
    let AvroType::Union(branches) = schema.get(id) else { return None };
    branches.iter().position(|branch| *schema.get(*branch) == AvroType::Null)
}

/// Writes values that are not null.
fn value<'a>(schema: &'a AvroSchema, id: TypeId, array: &'a dyn Array, path: &[String]) -> Fitted<'a> {
    use DataType as Of;
    let (to, meaning) = (schema.get(id), schema.meaning(id));
    Ok(match (array.data_type(), to, meaning) {
        (Of::Boolean, AvroType::Boolean, _) => {
            let array = array.as_boolean();
            always(move |row, out| out.push(array.value(row).into()))
        }
        (Of::Int8, AvroType::Int | AvroType::Long, _) => wholes::<Int8Type>(array),
        (Of::Int16, AvroType::Int | AvroType::Long, _) => wholes::<Int16Type>(array),
        (Of::Int32, AvroType::Int | AvroType::Long, _) => wholes::<Int32Type>(array),
        (Of::Int64, AvroType::Long, _) => wholes::<Int64Type>(array),
        (Of::Date32, _, Meaning::Date) => wholes::<Date32Type>(array),
        (Of::Time64(TimeUnit::Microsecond), _, Meaning::Time(units)) => {
            times(array.as_primitive::<Time64MicrosecondType>().values(), units)
        }
        (Of::Timestamp(TimeUnit::Microsecond, _), _, Meaning::Timestamp(units)) => {
            times(array.as_primitive::<TimestampMicrosecondType>().values(), units)
        }
        (Of::Float32, AvroType::Float, _) => floats::<Float32Type, 4>(array, f32::to_le_bytes),
        (Of::Float32, AvroType::Double, _) => floats::<Float32Type, 8>(array, |n| f64::from(n).to_le_bytes()),
        (Of::Float64, AvroType::Double, _) => floats::<Float64Type, 8>(array, f64::to_le_bytes),
        (Of::Decimal128(_, from), _, Meaning::Decimal { precision, scale: scale @ 0.. }) => {
            let numbers = array.as_primitive::<Decimal128Type>().values();
            let digits = (precision.clamp(1, 38) as u8, scale as u8);
            Box::new(move |row, out| decimal(rescaled(numbers[row], (*from).into(), digits)?, to, out))
        }
        (Of::Utf8, AvroType::Text, _) => {
            let array = array.as_string::<i32>();
            always(move |row, out| write_bytes(array.value(row).as_bytes(), out))
        }
        (Of::Utf8, AvroType::Enum(symbols), _) => {
            let array = array.as_string::<i32>();
            Box::new(move |row, out| {
                let symbol = symbols.iter().position(|symbol| symbol == array.value(row));
                write_whole(symbol.ok_or("the text is no symbol of the enum")? as i64, out);
                Ok(())
            })
        }
        (Of::Binary, AvroType::Bytes | AvroType::Fixed(_), _) => {
            let array = array.as_binary::<i32>();
            Box::new(move |row, out| bytes(array.value(row), to, out))
        }
        (Of::List(_), AvroType::Array(item), _) => {
            let lists = array.as_list::<i32>();
            blocks(lists, writer(schema, *item, lists.values(), path)?)
        }
        (Of::List(item), AvroType::Map(values), _) if is_entry(item.data_type()) => {
            let lists = array.as_list::<i32>();
            blocks(lists, entries(schema, *values, lists.values().as_struct(), path)?)
        }
        (Of::Struct(_), AvroType::Record(_), _) => record(schema, id, array.as_struct(), path)?,
        (of, ..) => {
            let of = weir_core::data_type::name(of);
            return Err(format!("{of} cannot be written as Avro's {}: CAST it", name(to, meaning)));
        }
    })
}

fn always<'a>(write: impl Fn(usize, &mut Vec<u8>) + 'a) -> Writer<'a> {
    Box::new(move |row, out| {
        write(row, out);
        Ok(())
    })
}

fn wholes<T: ArrowPrimitiveType<Native: Into<i64>>>(array: &dyn Array) -> Writer<'_> {
    let numbers = array.as_primitive::<T>().values();
    always(move |row, out| write_whole(numbers[row].into(), out))
}

fn floats<T: ArrowPrimitiveType, const N: usize>(
    array: &dyn Array,
    bytes: fn(T::Native) -> [u8; N],
) -> Writer<'_> {
    let numbers = array.as_primitive::<T>().values();
    always(move |row, out| out.extend_from_slice(&bytes(numbers[row])))
}

fn times(micros: &[i64], units: i64) -> Writer<'_> {
    Box::new(move |row, out| {
        let time = match units {
            ..=MICROS => micros[row].div_euclid(MICROS / units),
            _ => micros[row].checked_mul(units / MICROS).ok_or(TOO_LARGE)?,
        };
        write_whole(time, out);
        Ok(())
    })
}

/// The highest byte first, without those that only repeat the sign, unless the length is fixed.
fn decimal(number: i128, to: &AvroType, out: &mut Vec<u8>) -> Result<(), String> {
    let sign_bits = if number < 0 { number.leading_ones() } else { number.leading_zeros() };
    let needed = &number.to_be_bytes()[(sign_bits as usize - 1) / 8..];
    match to {
        AvroType::Fixed(len) => {
            let more = len.checked_sub(needed.len()).ok_or(TOO_LARGE)?;
            out.extend(std::iter::repeat_n(if number < 0 { 0xff } else { 0 }, more));
            out.extend_from_slice(needed);
        }
        _ => write_bytes(needed, out),
    }
    Ok(())
}

fn bytes(value: &[u8], to: &AvroType, out: &mut Vec<u8>) -> Result<(), String> {
    match to {
        AvroType::Fixed(len) if *len == value.len() => out.extend_from_slice(value),
        AvroType::Fixed(len) => return Err(format!("it has {} bytes, and its Avro type {len}", value.len())),
        _ => write_bytes(value, out),
    }
    Ok(())
}

/// An array or a map: one block with all items, and an empty one.
fn blocks<'a>(lists: &'a ListArray, item: Writer<'a>) -> Writer<'a> {
    Box::new(move |row, out| {
        let mut items = list_range(lists, row);
        if !items.is_empty() {
            write_whole(items.len() as i64, out);
        }
        items.try_for_each(|index| item(index, out))?;
        out.push(0);
        Ok(())
    })
}

fn is_entry(item: &DataType) -> bool {
    matches!(item, DataType::Struct(parts) if parts.len() == 2 && *parts[0].data_type() == DataType::Utf8)
}

fn entries<'a>(schema: &'a AvroSchema, id: TypeId, entries: &'a StructArray, path: &[String]) -> Fitted<'a> {
    let (keys, value) = (entries.column(0).as_string::<i32>(), writer(schema, id, entries.column(1), path)?);
    Ok(Box::new(move |entry, out| {
        if entries.is_null(entry) || keys.is_null(entry) {
            return Err("a key of the MAP is null, and Avro has no such keys".to_owned());
        }
        write_bytes(keys.value(entry).as_bytes(), out);
        value(entry, out)
    }))
}

/// Each column needs a field. A field without a column is null, if it can be.
fn record<'a>(schema: &'a AvroSchema, id: TypeId, rows: &'a StructArray, path: &[String]) -> Fitted<'a> {
    let fields = schema.fields(id);
    for column in rows.column_names() {
        let wrong = |reason: &str| Err(named(&below(path, column), reason.to_owned()));
        if !is_name(column) {
            return wrong("names in Avro have only letters, digits and '_'; rename it in a project");
        }
        if fields.iter().all(|(field, _)| field != column) {
            return wrong("the Avro schema has no such field");
        }
    }
    let field = |(field, id): &(String, TypeId)| {
        let path = below(path, field);
        let write = match (rows.column_by_name(field), null_branch(schema, *id)) {
            (Some(column), _) => writer(schema, *id, column, &path),
            (None, Some(null)) => Ok(always(move |_, out| write_whole(null as i64, out))),
            (None, None) => Err("it is missing, and the Avro schema requires it".to_owned()),
        };
        Ok((write.map_err(|reason| named(&path, reason))?, path))
    };
    let fields = fields.iter().map(field).collect::<Result<Vec<_>, String>>()?;
    Ok(Box::new(move |row, out| {
        fields.iter().try_for_each(|(write, path)| write(row, out).map_err(|reason| named(path, reason)))
    }))
}

/// Appends an `int` or a `long`.
pub(super) fn write_whole(number: i64, out: &mut Vec<u8>) {
    let mut left = ((number << 1) ^ (number >> 63)) as u64;
    while left >= 0x80 {
        out.push(left as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

/// Appends bytes with their length before them.
pub(super) fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_whole(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}
