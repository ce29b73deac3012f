//! Protocol Buffers. Records are read by the schema that wrote them, into the columns of the job; fields and
//! columns belong together by their names.
//!
//! ```text
//! resolve   a message type + columns of the job -> how to read a record, or why it cannot be read
//! fields    a message type -> its fields, by which its versions are compared
//! decode    bytes -> values of columns
//! encode    rows -> bytes, and the schema for them
//! known     imports that registries have built in
//! carried   a .proto file or descriptor set -> the setting in which a job carries it
//! named     settings -> the message type, where no registry has it
//! plain     records that are bare messages
//! delimited files of messages
//! ```
//! **Source**: <https://protobuf.dev/programming-guides/encoding/>, and for what comes before a message
//! <https://docs.confluent.io/platform/current/schema-registry/fundamentals/serdes-develop/>

mod carried;
mod decode;
pub mod delimited;
mod encode;
mod fields;
mod known;
mod named;
pub(crate) mod plain;
mod resolve;

use arrow_schema::SchemaRef;
use base64::prelude::{BASE64_STANDARD, Engine};
use decode::Input;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

use crate::column::ColumnBuilder;
use crate::registry::changes::WrittenFields;
use crate::registry::{ColumnPath, ID_BYTES, RegisteredSchema, SchemaKind, WriterFormat};
use crate::rows::ValueFault;
pub(crate) use carried::embed_file;
pub use encode::{ProtobufEncoder, refusal};
pub use named::MessageType;
use resolve::MessagePlan;

/// The name of a schema's own file; it can be no import.
const FILE: &str = "weir schema.proto";
/// Most numbers before a message that say which type it has: types nest no deeper.
const INDEXES_MAX: u64 = 32;

/// Reads Protobuf records whose schemas are in a registry.
#[derive(Clone, Debug)]
pub struct ProtobufRecords {
    columns: SchemaRef,
    counts_map_entries: Option<bool>,
}

impl ProtobufRecords {
    /// Reads rows with these columns.
    pub fn new(columns: SchemaRef) -> ProtobufRecords {
        ProtobufRecords { columns, counts_map_entries: None }
    }

    /// Says whether writers count the entries of maps when they name a nested type, if that is known.
    pub fn counting_map_entries(self, counts_map_entries: Option<bool>) -> ProtobufRecords {
        ProtobufRecords { counts_map_entries, ..self }
    }

    fn plan_of(&self, of_type: MessageDescriptor, place: Vec<usize>) -> Result<RecordPlan, String> {
        let mut missing = Vec::new();
        let columns: Vec<_> = self.columns.fields().iter().map(AsRef::as_ref).collect();
        let message = MessagePlan::new(&of_type, (&columns, &[]), &mut missing)?;
        if let Some(name) = message.lacks_required(&columns) {
            return Err(format!("it has no field '{name}', and the column is NOT NULL"));
        }
        Ok(RecordPlan { message, missing, of_type, place })
    }
}

impl WriterFormat for ProtobufRecords {
    type Plan = RecordPlan;
    const DAMAGED: &'static str = "bad-record-protobuf";

    fn header_len(record: &[u8]) -> Option<usize> {
        let mut input = Input::new(record.get(ID_BYTES..)?);
        indexes(&mut input)?;
        Some(record.len() - input.len())
    }

    fn plan(&self, schema: &RegisteredSchema, header: &[u8]) -> Result<RecordPlan, String> {
        if schema.kind != SchemaKind::Protobuf {
            return Err("it is no Protobuf schema: see 'format'".to_owned());
        }
        let place = indexes(&mut Input::new(&header[ID_BYTES..])).unwrap_or_default();
        self.plan_of(message((schema, &compiled(schema)?), &place, self.counts_map_entries)?, place)
    }

    fn missing(plan: &RecordPlan) -> &[ColumnPath] {
        &plan.missing
    }

    fn fields(&self, schema: &RegisteredSchema, plan: &RecordPlan) -> Option<WrittenFields> {
        let mut found = WrittenFields::default();
        fields::add_fields(&plan.type_in(schema)?, (self.columns.fields(), &[]), &mut found);
        Some(found)
    }

    fn can_read(&self, earlier: &RegisteredSchema, plan: &RecordPlan) -> bool {
        plan.type_in(earlier).is_some_and(|of_type| self.plan_of(of_type, plan.place.clone()).is_ok())
    }

    fn read(plan: &RecordPlan, payload: &[u8], columns: &mut [ColumnBuilder]) -> Result<(), ValueFault> {
        plan.message.read(payload, columns)
    }
}

/// How to read the records of one type.
pub struct RecordPlan {
    message: MessagePlan,
    missing: Vec<ColumnPath>,
    of_type: MessageDescriptor,
    /// Where the type is in its file.
    place: Vec<usize>,
}

impl RecordPlan {
    /// Its type in another version. Types may change their order, so the name counts. One that was renamed is
    /// known by its place.
    fn type_in(&self, schema: &RegisteredSchema) -> Option<MessageDescriptor> {
        let pool = compiled(schema).ok()?;
        let is_gone = |old: &MessageDescriptor| {
            self.of_type.parent_pool().get_message_by_name(old.full_name()).is_none()
        };
        let renamed = || message((schema, &pool), &self.place, None).ok().filter(is_gone);
        pool.get_message_by_name(self.of_type.full_name()).or_else(renamed)
    }
}

/// The path to the type of a message: its number in the file, then in the type around it. The first type of a
/// file, which most records have, is a single zero.
fn indexes(input: &mut Input<'_>) -> Option<Vec<usize>> {
    let mut number = || {
        let number = input.varint().ok()?;
        // Written with a sign, which is never there.
        (number & 1 == 0).then_some(number >> 1)
    };
    let count = number().filter(|count| *count <= INDEXES_MAX)?;
    if count == 0 {
        return Some(vec![0]);
    }
    (0..count).map(|_| usize::try_from(number()?).ok()).collect()
}

/// The type at a place of the schema's own file.
///
/// Each `map` has a nested type for its entries. Confluent's Java client counts those that the text spells
/// out, and the clients for other languages count all. So a place can mean two types, and the job has to say
/// which: the records of one are often valid records of the other.
fn message(
    (schema, pool): (&RegisteredSchema, &DescriptorPool),
    place: &[usize],
    counts_map_entries: Option<bool>,
) -> Result<MessageDescriptor, String> {
    let file = pool.get_file_by_name(FILE).ok_or("it has no types")?;
    let find = |counts_entry: &dyn Fn(&MessageDescriptor) -> bool| {
        let (first, nested) = place.split_first()?;
        let found = nested.iter().try_fold(file.messages().nth(*first)?, |outer, index| {
            outer.child_messages().filter(|inner| !inner.is_map_entry() || counts_entry(inner)).nth(*index)
        });
        found.filter(|found| !found.is_map_entry())
    };
    let is_spelled_out = |entry: &MessageDescriptor| {
        let words = schema.text.split(|mark: char| !mark.is_alphanumeric() && mark != '_');
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        words.windows(2).any(|pair| pair == ["message", entry.name()]) || descriptor(&schema.text).is_some()
    };
    let found = match (counts_map_entries, find(&|_| true), find(&is_spelled_out)) {
        (Some(counts), ..) => find(&|_| counts),
        (None, Some(counted), Some(other)) if counted != other => {
            return Err(format!(
                "a record is of type {} if its writer counts the entries of maps as types, as Python's does, \
                 and else of type {}: set 'counts_map_entries' of 'schema_registry'",
                counted.full_name(),
                other.full_name()
            ));
        }
        (None, counted, other) => counted.or(other),
    };
    found.ok_or_else(|| "a record has a type that its schema does not have".to_owned())
}

fn compiled(schema: &RegisteredSchema) -> Result<DescriptorPool, String> {
    let mut files = ChainFileResolver::new();
    let texts = schema.references.iter().map(|file| (file.name.clone(), file.text.clone()));
    files.add(Sources(texts.chain([(FILE.to_owned(), schema.text.clone())]).collect()));
    files.add(GoogleFileResolver::new());
    let mut compiler = protox::Compiler::with_file_resolver(files);
    compiler
        .include_imports(true)
        .open_file(FILE)
        .map_err(|error| format!("it cannot be compiled: {error}"))?;
    Ok(compiler.descriptor_pool())
}

/// A schema that is a compiled file in Base64. Python's client registers that, and not all registries make a
/// text of it.
fn descriptor(text: &str) -> Option<FileDescriptorProto> {
    FileDescriptorProto::decode(BASE64_STANDARD.decode(text).ok()?.as_slice()).ok()
}

/// Files by their names, before those that are built in.
struct Sources(Vec<(String, String)>);

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let given = self.0.iter().find(|(known, _)| known == name).map(|(_, text)| text.clone());
        let text = given.or_else(|| known::file(name)).ok_or_else(|| protox::Error::file_not_found(name))?;
        match descriptor(&text) {
            Some(file) => {
                Ok(File::from_file_descriptor_proto(FileDescriptorProto { name: Some(name.into()), ..file }))
            }
            None => File::from_source(name, &text),
        }
    }
}

#[cfg(test)]
mod encode_tests;
#[cfg(test)]
mod plain_tests;
#[cfg(test)]
mod tests;
