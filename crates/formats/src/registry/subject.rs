//! Where the schema of a sink is registered, and under which name. The formats make the schema, and ask here
//! for its id.

use weir_connector_api::Result;
use weir_core::Settings;

use super::{Registry, RegistrySettings, SchemaKind};
use crate::messages::RecordPart;

/// The schema of a sink's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkSchema {
    /// Where it is registered.
    pub registry: RegistrySettings,
    /// The subject there.
    pub subject: String,
    /// The full name of the record.
    pub record: String,
    /// Whether the sink registers it; otherwise it must be there.
    pub is_registered: bool,
}

impl SinkSchema {
    /// Reads `schema_registry` of a sink that writes to this topic; `None` after recording problems.
    pub fn read(settings: &Settings<'_>, topic: &str, part: RecordPart) -> Option<SinkSchema> {
        let (mut subject, mut record, mut is_registered) = (None, None, None);
        let registry = RegistrySettings::read_with(settings, |given| {
            subject = given.text("subject");
            record = given.text("record");
            is_registered = given.boolean("register");
            if record.as_deref().is_some_and(|name| !name.split('.').all(is_name)) {
                given.problem("record", "expected a name like 'com.acme.Position'");
            }
        })?;
        Some(SinkSchema {
            registry,
            subject: subject.unwrap_or_else(|| part.subject(topic)),
            record: record.unwrap_or_else(|| name_of(topic)),
            is_registered: is_registered.unwrap_or(true),
        })
    }

    /// The id of a schema in the subject. Registers it, unless others have to.
    ///
    /// **Errors**: those of the registry.
    pub async fn id(&self, registry: &Registry, kind: SchemaKind, schema: &str) -> Result<u32> {
        match self.is_registered {
            true => registry.register(&self.subject, kind, schema).await,
            false => registry.find(&self.subject, kind, schema).await,
        }
    }
}

/// The name of a topic as the name of a record.
fn name_of(topic: &str) -> String {
    let mark = |mark: char| if mark.is_ascii_alphanumeric() { mark } else { '_' };
    let name: String = topic.chars().map(mark).collect();
    if is_name(&name) { name } else { format!("_{name}") }
}

/// Whether Avro and Protobuf take this text as a name.
pub fn is_name(text: &str) -> bool {
    let is_mark = |mark: char| mark.is_ascii_alphanumeric() || mark == '_';
    text.starts_with(|first: char| is_mark(first) && !first.is_ascii_digit()) && text.chars().all(is_mark)
}
