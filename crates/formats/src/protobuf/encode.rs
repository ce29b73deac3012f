//! Writes rows as Protobuf records, each with the id of its schema. Sinks use it. The schema follows from the
//! columns: those that may be null are `optional`.
//!
//! Readers know fields by their numbers. So a column keeps the number that it had in the subject's earlier
//! versions, a new one gets a new number, and number and name of a column that is gone stay reserved.
//! Numbers by position once would have had readers take `lon` for `lat`.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Range;

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema, SchemaRef, TimeUnit};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use weir_connector_api::{OperatorError, Result};
use weir_core::data_type::map_value;

use super::compiled;
use super::decode::{EIGHT_BYTES, FOUR_BYTES, VARINT, WITH_LENGTH};
use crate::messages::{EncodeMessages, Messages};
use crate::registry::{MAGIC, RegisteredSchema, Registry, SchemaKind, SinkSchema, is_name};
use crate::text::{TextColumn, TimeStyle, list_range};

/// Versions of a subject that are searched for the columns of a sink.
const VERSIONS_MAX: usize = 20;
/// Numbers that no field may have.
const NUMBERS_RESERVED: Range<u32> = 19_000..20_000;
/// The first number that is too large.
const NUMBERS_END: u32 = 1 << 29;
/// Protobuf has no nulls within lists.
const NULL_ITEM: &str = "an ARRAY has a null in it, and Protobuf has none there";
/// Readers would take it for zero or an empty text.
const NULL_ENTRY: &str = "a MAP has a null in it, and a map of Protobuf has none";

/// Encodes rows of one schema.
pub struct ProtobufEncoder {
    /// What comes before each message: the id of the schema, and that it is of its first type.
    header: Vec<u8>,
    message: OutputMessage,
}

impl ProtobufEncoder {
    /// Registers the schema of these columns, and makes an encoder with its id.
    ///
    /// **Errors**: those of the registry.
    pub async fn new(sink: &SinkSchema, columns: &SchemaRef) -> Result<ProtobufEncoder> {
        let registry = Registry::new(&sink.registry)?;
        let known = known(&registry, sink, columns).await?;
        let message = OutputMessage::new(columns.fields().iter().map(AsRef::as_ref), known.as_ref());
        let message = message.map_err(OperatorError::internal)?;
        let id = sink.id(&registry, SchemaKind::Protobuf, &message.file(&sink.record)).await?;
        let header = [&[MAGIC], id.to_be_bytes().as_slice(), &[0]].concat();
        Ok(ProtobufEncoder { header, message })
    }

    /// An encoder of bare messages of a given type.
    ///
    /// **Errors**: why the type does not fit the columns.
    pub fn of_type(of_type: &MessageDescriptor, columns: &Schema) -> Result<ProtobufEncoder, String> {
        let message = OutputMessage::new(columns.fields().iter().map(AsRef::as_ref), Some(of_type))?;
        if !has_same_fields(of_type, columns.fields()) {
            let fitting = OutputMessage::new(columns.fields().iter().map(AsRef::as_ref), None)?;
            let fitting = fitting.file(of_type.name());
            return Err(format!("the message must have these fields, with any numbers: {fitting}"));
        }
        Ok(ProtobufEncoder { header: Vec::new(), message })
    }
}

/// The type whose fields keep their numbers: that of the newest version with the same columns, so that two
/// sinks of one subject do not change it in turn for ever, or else that of the newest version.
async fn known(
    registry: &Registry,
    sink: &SinkSchema,
    columns: &Schema,
) -> Result<Option<MessageDescriptor>> {
    let mut newest = None;
    for version in registry.versions_of(&sink.subject).await?.iter().rev().take(VERSIONS_MAX) {
        let schema = registry.version(version).await?.filter(|schema| schema.kind == SchemaKind::Protobuf);
        let pool = schema.and_then(|schema| compiled(&schema).ok());
        let Some(message) = pool.and_then(|pool| pool.get_message_by_name(&sink.record)) else { continue };
        if has_same_fields(&message, columns.fields()) {
            return Ok(Some(message));
        }
        newest.get_or_insert(message);
    }
    Ok(newest)
}

/// Whether a type has fields for these columns and no others, also within rows.
fn has_same_fields(message: &MessageDescriptor, columns: &Fields) -> bool {
    let has = |column: &FieldRef| {
        let Some(field) = message.get_field_by_name(column.name()) else { return false };
        match (item_of(column.data_type()).0, field.kind()) {
            (DataType::Struct(fields), Kind::Message(inner)) => has_same_fields(&inner, fields),
            _ => is_of_type(&field, column.data_type()),
        }
    };
    message.fields().len() == columns.len() && columns.iter().all(has)
}

/// The type of a field, or of its items, and whether it has items.
fn item_of(data_type: &DataType) -> (&DataType, bool) {
    match data_type {
        DataType::List(item) => (item.data_type(), true),
        other => (other, false),
    }
}

/// Whether a field has the type that this column is written with. The fields of rows may differ.
fn is_of_type(field: &FieldDescriptor, column: &DataType) -> bool {
    let (item, is_repeated) = item_of(column);
    let is_same = match (item, field.kind()) {
        (DataType::Struct(_), Kind::Message(inner)) => inner.full_name() != TIMESTAMP,
        (item, Kind::Message(inner)) => plain_type(item) == Some(inner.full_name()),
        // Scalar types have the names that schemas give them.
        (item, kind) => plain_type(item).is_some_and(|name| name == format!("{kind:?}")),
    };
    is_same && is_repeated == (field.cardinality() == Cardinality::Repeated)
}

/// Whether a column keeps the number of a field. With another type it would be read wrongly; only whole
/// numbers may become wider.
fn keeps_number(field: &FieldDescriptor, column: &DataType) -> bool {
    let is_wider = matches!((field.kind(), column), (Kind::Int32, DataType::Int64)) && !field.is_list();
    is_wider || is_of_type(field, column)
}

/// Why these columns cannot be written, if they cannot.
pub fn refusal(columns: &Schema, record: &str) -> Option<String> {
    let message = match OutputMessage::new(columns.fields().iter().map(AsRef::as_ref), None) {
        Ok(message) => message,
        Err(reason) => return Some(reason),
    };
    let text = message.file(record);
    let schema = RegisteredSchema { kind: SchemaKind::Protobuf, text, references: Vec::new() };
    compiled(&schema).err().map(|reason| format!("the columns make no Protobuf schema: {reason}"))
}

/// A type of messages that is written.
struct OutputMessage {
    /// In the order of the columns.
    fields: Vec<OutputField>,
    /// Numbers and names of fields that are gone.
    retired: Vec<Range<u32>>,
    retired_names: BTreeSet<String>,
    /// Whether it is the entry of a `map`.
    is_map_entry: bool,
}

struct OutputField {
    number: u32,
    name: String,
    of_type: OutputType,
    is_repeated: bool,
    is_nullable: bool,
}

enum OutputType {
    Plain(&'static str),
    Message(OutputMessage),
}

impl OutputMessage {
    /// The type for some columns, or for the fields of a row. `known` is an earlier version of it.
    ///
    /// **Errors**: why a column cannot be written.
    fn new<'f>(
        columns: impl Iterator<Item = &'f Field> + Clone,
        known: Option<&MessageDescriptor>,
    ) -> Result<OutputMessage, String> {
        let is_of = |field: &FieldDescriptor, column: &Field| {
            column.name() == field.name() && keeps_number(field, column.data_type())
        };
        let is_gone = |field: &FieldDescriptor| !columns.clone().any(|column| is_of(field, column));
        let mut retired: Vec<Range<u32>> = known.iter().flat_map(|known| known.reserved_ranges()).collect();
        let gone = known.iter().flat_map(|known| known.fields()).filter(is_gone);
        let mut retired_names: BTreeSet<String> =
            known.iter().flat_map(|known| known.reserved_names()).map(str::to_owned).collect();
        for field in gone {
            retired.push(field.number()..field.number() + 1);
            retired_names.insert(field.name().to_owned());
        }
        retired_names.retain(|name| columns.clone().all(|column| column.name() != name));
        retired.sort_by_key(|range| range.start);
        let numbers = known.iter().flat_map(|known| known.fields()).map(|field| field.number() + 1);
        let reserved = retired.iter().map(|range| range.end).filter(|end| *end < NUMBERS_END);
        let mut next = numbers.chain(reserved).max().unwrap_or(1);
        let field = |column: &Field| {
            let before = known.and_then(|known| known.get_field_by_name(column.name()));
            let before = before.filter(|field| is_of(field, column));
            let number = before.as_ref().map(FieldDescriptor::number).unwrap_or_else(|| {
                let free = if NUMBERS_RESERVED.contains(&next) { NUMBERS_RESERVED.end } else { next };
                next = free + 1;
                free
            });
            let (item, is_repeated) = item_of(column.data_type());
            let mut of_type = OutputType::new(column.name(), item, before.as_ref())?;
            if let OutputType::Message(entry) = &mut of_type {
                // A field that was a list of entries stays one.
                let is_map = before.map_or(map_value(column.data_type()).is_some(), |field| field.is_map());
                let numbers = entry.fields.iter().filter(|part| !part.is_repeated).map(|part| part.number);
                entry.is_map_entry = is_map && numbers.eq([1, 2]);
            }
            Ok(OutputField {
                number,
                name: column.name().clone(),
                of_type,
                is_repeated,
                is_nullable: column.is_nullable(),
            })
        };
        let fields = columns.clone().map(field).collect::<Result<_, String>>()?;
        Ok(OutputMessage { fields, retired, retired_names, is_map_entry: false })
    }

    /// The schema, as the file that the registry gets.
    fn file(&self, record: &str) -> String {
        let (package, name) = record.rsplit_once('.').unwrap_or(("", record));
        let mut text = "syntax = \"proto3\";\n".to_owned();
        if !package.is_empty() {
            text += &format!("package {package};\n");
        }
        if self.has_times() {
            text += "\nimport \"google/protobuf/timestamp.proto\";\n";
        }
        text.push('\n');
        self.describe(name, "", &mut text);
        text
    }

    fn has_times(&self) -> bool {
        self.fields.iter().any(|field| match &field.of_type {
            OutputType::Plain(name) => *name == TIMESTAMP,
            OutputType::Message(inner) => inner.has_times(),
        })
    }

    fn describe(&self, name: &str, indent: &str, text: &mut String) {
        let inner = format!("{indent}  ");
        *text += &format!("{indent}message {name} {{\n");
        if !self.retired.is_empty() {
            let range = |range: &Range<u32>| match range.end - range.start {
                1 => range.start.to_string(),
                _ => format!("{} to {}", range.start, range.end - 1),
            };
            let ranges: Vec<String> = self.retired.iter().map(range).collect();
            *text += &format!("{inner}reserved {};\n", ranges.join(", "));
        }
        if !self.retired_names.is_empty() {
            let names: Vec<String> = self.retired_names.iter().map(|name| format!("\"{name}\"")).collect();
            *text += &format!("{inner}reserved {};\n", names.join(", "));
        }
        // Fields, types and the entries of maps have one name space.
        let mut names: BTreeSet<String> = self.fields.iter().map(|field| field.name.clone()).collect();
        let maps = self.fields.iter().filter(|field| field.entry().is_some());
        names.extend(maps.map(|field| type_name(&field.name) + "Entry"));
        for field in &self.fields {
            let mut declared = |of_type: &OutputType| match of_type {
                OutputType::Plain(name) => (*name).to_owned(),
                OutputType::Message(message) => {
                    let mut name = type_name(&field.name);
                    while !names.insert(name.clone()) {
                        name += "Type";
                    }
                    message.describe(&name, &inner, text);
                    name
                }
            };
            let of_type = match (field.entry(), field.is_repeated, field.is_nullable) {
                (Some([key, value]), ..) => {
                    format!("map<{}, {}>", declared(&key.of_type), declared(&value.of_type))
                }
                (_, true, _) => format!("repeated {}", declared(&field.of_type)),
                (_, false, true) => format!("optional {}", declared(&field.of_type)),
                (_, false, false) => declared(&field.of_type),
            };
            // Writing to a text cannot fail.
            let _ = writeln!(text, "{inner}{of_type} {} = {};", field.name, field.number);
        }
        *text += &format!("{indent}}}\n");
    }

    /// Appends the message of a row.
    ///
    /// **Errors**: why there is none.
    fn write(
        &self,
        columns: &mut dyn Iterator<Item = &TextColumn>,
        row: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), &'static str> {
        for (field, column) in self.fields.iter().zip(columns) {
            match column {
                _ if column.is_null(row) && self.is_map_entry => return Err(NULL_ENTRY),
                _ if column.is_null(row) => {}
                TextColumn::List(lists, items) => field.list(items, list_range(lists, row), out)?,
                _ => {
                    varint(u64::from(field.number) << 3 | wire(column), out);
                    field.value(column, row, out)?;
                }
            }
        }
        Ok(())
    }
}

const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// The name of the type of a field: `last_stop` gives `LastStop`.
fn type_name(field: &str) -> String {
    let word = |word: &str| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_ascii_uppercase() + rest
    };
    let name: String = field.split('_').map(word).collect();
    if is_name(&name) { name } else { format!("Type{name}") }
}

impl OutputType {
    fn new(column: &str, data_type: &DataType, before: Option<&FieldDescriptor>) -> Result<Self, String> {
        if !is_name(column) {
            let letters = "letters, digits and '_'";
            return Err(format!(
                "column '{column}': names in Protobuf have only {letters}; rename it in a project"
            ));
        }
        match data_type {
            DataType::Struct(fields) => {
                let before = before.map(FieldDescriptor::kind);
                let known = before.as_ref().and_then(Kind::as_message);
                OutputMessage::new(fields.iter().map(AsRef::as_ref), known).map(OutputType::Message)
            }
            DataType::List(_) => {
                Err(format!("column '{column}': Protobuf has no ARRAY in an ARRAY; put a ROW between them"))
            }
            other => plain_type(other).map(OutputType::Plain).ok_or_else(|| {
                format!("column '{column}' of type {other} cannot be written as Protobuf: CAST it")
            }),
        }
    }
}

/// The name of the type that values are written with, if it is no message of its own.
fn plain_type(data_type: &DataType) -> Option<&'static str> {
    Some(match data_type {
        DataType::Boolean => "bool",
        DataType::Int8 | DataType::Int16 | DataType::Int32 => "int32",
        DataType::Int64 => "int64",
        DataType::Float32 => "float",
        DataType::Float64 => "double",
        DataType::Binary => "bytes",
        // Protobuf has no types for these.
        DataType::Utf8 | DataType::Date32 | DataType::Decimal128(_, 0..) => "string",
        DataType::Time64(TimeUnit::Microsecond) => "string",
        DataType::Timestamp(TimeUnit::Microsecond, Some(_)) => TIMESTAMP,
        _ => return None,
    })
}

impl OutputField {
    /// The key and the value, if it is a `map`.
    fn entry(&self) -> Option<&[OutputField]> {
        match &self.of_type {
            OutputType::Message(entry) if entry.is_map_entry => Some(&entry.fields),
            _ => None,
        }
    }

    /// Appends a list. Numbers come together, as readers of `proto3` expect them.
    fn list(&self, items: &TextColumn, range: Range<usize>, out: &mut Vec<u8>) -> Result<(), &'static str> {
        if range.clone().any(|item| items.is_null(item)) {
            return Err(NULL_ITEM);
        }
        let key = |wire| u64::from(self.number) << 3 | wire;
        if wire(items) != WITH_LENGTH && !range.is_empty() {
            varint(key(WITH_LENGTH), out);
            return with_length(out, |out| range.clone().try_for_each(|item| self.value(items, item, out)));
        }
        for item in range {
            varint(key(WITH_LENGTH), out);
            self.value(items, item, out)?;
        }
        Ok(())
    }

    /// Appends a value that is not null.
    fn value(&self, column: &TextColumn, row: usize, out: &mut Vec<u8>) -> Result<(), &'static str> {
        // Negative numbers have ten bytes, whatever their type.
        let whole = |number: i64, out: &mut Vec<u8>| varint(number as u64, out);
        match column {
            TextColumn::Boolean(array) => out.push(array.value(row).into()),
            TextColumn::Int8(array) => whole(array.value(row).into(), out),
            TextColumn::Int16(array) => whole(array.value(row).into(), out),
            TextColumn::Int32(array) => whole(array.value(row).into(), out),
            TextColumn::Int64(array) => whole(array.value(row), out),
            TextColumn::Float32(array) => out.extend_from_slice(&array.value(row).to_le_bytes()),
            TextColumn::Float64(array) => out.extend_from_slice(&array.value(row).to_le_bytes()),
            TextColumn::Text(array) => with_varint_length(array.value(row).as_bytes(), out),
            TextColumn::Bytes(array) => with_varint_length(array.value(row), out),
            TextColumn::Timestamp(array) => {
                let time = array.value(row);
                return with_length(out, |out| {
                    out.push(1 << 3 | VARINT as u8);
                    whole(time.div_euclid(1_000_000), out);
                    out.push(2 << 3 | VARINT as u8);
                    whole(time.rem_euclid(1_000_000) * 1_000, out);
                    Ok(())
                });
            }
            TextColumn::Row(_, columns) => {
                let OutputType::Message(message) = &self.of_type else { return Ok(()) };
                let mut columns = columns.iter().map(|(_, column)| column);
                return with_length(out, |out| message.write(&mut columns, row, out));
            }
            TextColumn::Date(_) | TextColumn::Decimal(..) | TextColumn::List(..) => {
                return with_length(out, |out| {
                    column.write(row, TimeStyle::Rfc3339, out);
                    Ok(())
                });
            }
        }
        Ok(())
    }
}

impl EncodeMessages for ProtobufEncoder {
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages> {
        let columns = rows.columns().iter().map(TextColumn::new).collect::<Result<Vec<_>, _>>()?;
        let mut messages = Messages::default();
        for row in 0..rows.num_rows() {
            messages.bytes.extend_from_slice(&self.header);
            if let Err(reason) = self.message.write(&mut columns.iter(), row, &mut messages.bytes) {
                messages.refused.insert(row, reason.to_owned());
            }
            messages.ends.push((messages.bytes.len(), messages.bytes.len()));
        }
        Ok(messages)
    }
}

/// How values of a column are written.
fn wire(column: &TextColumn) -> u64 {
    match column {
        TextColumn::Boolean(_) => VARINT,
        TextColumn::Int8(_) | TextColumn::Int16(_) | TextColumn::Int32(_) | TextColumn::Int64(_) => VARINT,
        TextColumn::Float32(_) => FOUR_BYTES,
        TextColumn::Float64(_) => EIGHT_BYTES,
        _ => WITH_LENGTH,
    }
}

fn varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends bytes with their length before them.
pub(super) fn with_varint_length(value: &[u8], out: &mut Vec<u8>) {
    varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

/// Appends what `write` appends, with its length before it.
fn with_length(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), &'static str>,
) -> Result<(), &'static str> {
    let start = out.len();
    out.push(0);
    write(out)?;
    let mut length = out.len() - start - 1;
    // Most are short, and have their length in one byte.
    let mut at = start;
    while length >= 0x80 {
        out[at] = length as u8 | 0x80;
        length >>= 7;
        at += 1;
        out.insert(at, 0);
    }
    out[at] = length as u8;
    Ok(())
}
