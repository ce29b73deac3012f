//! The type of messages that no registry has (pure). Such messages do not say what they are, so the settings
//! of the job have their schema and name the type.

use arrow_schema::Schema;
use prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};
use weir_connector_api::{OperatorError, Result};
use weir_core::Settings;

use super::carried::{self, DESCRIPTOR_SET, PROTO, PROTO_FILE};
use super::encode::ProtobufEncoder;
use super::resolve::MessagePlan;
use crate::registry::ColumnPath;

const MISSING: &str = "is missing: give the text of the .proto file, or its path as 'proto_file' (in SQL, \
                       'protobuf.proto-file'); Weir loads no Java classes. Records that begin with the id of \
                       their schema need 'schema_registry' instead (in SQL, the format 'protobuf-confluent')";
const NOT_EMBEDDED: &str = "the file has not been read: submit the job with `weir`, or give the text of the \
                            file as 'proto' (in SQL, write 'protobuf.proto-file')";

/// The type of messages.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageType {
    descriptor: MessageDescriptor,
    /// Whether absent fields have their defaults, and are not null.
    reads_defaults: bool,
}

impl MessageType {
    /// Reads the schema and `message`; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<MessageType> {
        let name = settings.text("message");
        let (pool, file) = read_schema(settings)?;
        let found = find(&pool, &file, name.as_deref());
        let descriptor = found.map_err(|reason| settings.problem("message", reason)).ok()?;
        Some(MessageType { descriptor, reads_defaults: false })
    }

    /// The same for a source, which also has `read_defaults`.
    pub fn read_for_source(settings: &Settings<'_>) -> Option<MessageType> {
        let reads_defaults = settings.boolean("read_defaults").unwrap_or(false);
        Some(MessageType { reads_defaults, ..MessageType::read(settings)? })
    }

    /// Why these columns cannot be read from such messages, if they cannot.
    pub fn unreadable(&self, columns: &Schema) -> Option<String> {
        self.plan(columns, &mut Vec::new()).err()
    }

    /// Why these columns cannot be written as such messages, if they cannot.
    pub fn unwritable(&self, columns: &Schema) -> Option<String> {
        ProtobufEncoder::of_type(&self.descriptor, columns).err()
    }

    /// An encoder of bare messages.
    ///
    /// **Errors**: internal: columns that were not refused.
    pub(crate) fn encoder(&self, columns: &Schema) -> Result<ProtobufEncoder> {
        ProtobufEncoder::of_type(&self.descriptor, columns).map_err(OperatorError::internal)
    }

    /// Unlike a registry's, this type never changes: a column without a field is a mistake. Parts of rows
    /// without one are added to `missing`.
    pub(super) fn plan(
        &self,
        columns: &Schema,
        missing: &mut Vec<ColumnPath>,
    ) -> Result<MessagePlan, String> {
        let columns: Vec<_> = columns.fields().iter().map(AsRef::as_ref).collect();
        let mut names = columns.iter().map(|column| column.name());
        if let Some(name) = names.find(|name| self.descriptor.get_field_by_name(name).is_none()) {
            return Err(self.lacks(name));
        }
        let mut plan = MessagePlan::new(&self.descriptor, (&columns, &[]), missing)?;
        if self.reads_defaults {
            plan.use_defaults(&self.descriptor);
        }
        Ok(plan)
    }

    pub(super) fn lacks(&self, field: &str) -> String {
        format!("the message {} has no field '{field}'", self.descriptor.name())
    }
}

/// All types of the schema, and its own file.
fn read_schema(settings: &Settings<'_>) -> Option<(DescriptorPool, FileDescriptor)> {
    let (field, read) = match [PROTO, DESCRIPTOR_SET, PROTO_FILE].map(|field| settings.text(field)) {
        [Some(text), None, None] => (PROTO, carried::of_text(text)),
        [None, Some(encoded), None] => (DESCRIPTOR_SET, carried::of_base64(&encoded)),
        [None, None, Some(_)] => (PROTO_FILE, Err(NOT_EMBEDDED.to_owned())),
        [None, None, None] => (PROTO, Err(MISSING.to_owned())),
        _ => (PROTO, Err(carried::SEVERAL.to_owned())),
    };
    read.map_err(|reason| settings.problem(field, reason)).ok()
}

/// The type with a name of Protobuf or of its class in Java. Without a name, the first one of the file.
fn find(
    pool: &DescriptorPool,
    file: &FileDescriptor,
    name: Option<&str>,
) -> Result<MessageDescriptor, String> {
    let Some(name) = name else {
        return file.messages().next().ok_or_else(|| "the schema has no message".to_owned());
    };
    let name = name.trim().trim_start_matches('.').replace('$', ".");
    let all: Vec<_> = pool.all_messages().filter(|message| !message.is_map_entry()).collect();
    let tests: [&dyn Fn(&MessageDescriptor) -> bool; 4] = [
        &|message| message.full_name() == name,
        &|message| local_name(message) == name && message.parent_file() == *file,
        &|message| local_name(message) == name || outer_class(message, &name) == Some(""),
        &|message| outer_class(message, &name).is_some(),
    ];
    for test in tests {
        match all.iter().filter(|message| test(message)).collect::<Vec<_>>().as_slice() {
            [] => {}
            [only] => return Ok((*only).clone()),
            several => {
                let names: Vec<_> = several.iter().map(|message| message.full_name()).collect();
                return Err(format!("it can mean several messages: write one of {}", names.join(", ")));
            }
        }
    }
    let own = all.iter().filter(|message| message.parent_file() == *file);
    let names: Vec<_> = own.map(local_name).collect();
    Err(format!("expected one of the messages of the schema: {}", names.join(", ")))
}

/// Its name without its package.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// If `class` can be the class of a message in Java: the class around it, which has any name, or is empty.
fn outer_class<'c>(message: &MessageDescriptor, class: &'c str) -> Option<&'c str> {
    let file = message.parent_file();
    let options = file.file_descriptor_proto().options.as_ref();
    let package = options.and_then(|options| options.java_package.as_deref()).unwrap_or(file.package_name());
    let within = if package.is_empty() { class } else { class.strip_prefix(package)?.strip_prefix('.')? };
    match within.strip_suffix(local_name(message))? {
        "" => Some(""),
        outer => outer.strip_suffix('.').filter(|outer| !outer.is_empty() && !outer.contains('.')),
    }
}
