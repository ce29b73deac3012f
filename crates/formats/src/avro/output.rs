//! Which schema a sink writes: the one that the job gives, or the one that its columns stand for.
//!
//! A subject or an unfinished file that has the legacy schema (`derive.rs`) keeps it. A registry would refuse
//! the other one, its readers would misread it, and keys would get other bytes and other partitions.

use arrow_schema::Schema;
use weir_connector_api::Result;
use weir_core::Settings;
use xxhash_rust::xxh3::xxh3_64;

use super::derive::{legacy_schema_of, schema_of};
use super::encode::{AvroEncoder, refusal};
use super::schema::AvroSchema;
use crate::registry::{MAGIC, REFUSED, Registry, SchemaKind, SinkSchema};

/// The setting with the JSON of a schema.
pub(super) const AVRO_SCHEMA: &str = "avro_schema";
/// The setting that says whether the legacy schema stays where it is in use.
pub(super) const KEEP_LEGACY: &str = "keep_legacy_schema";
/// The name of records that nothing else names.
pub(super) const RECORD: &str = "Row";
/// Versions of a subject that are searched for the schema of a sink.
const VERSIONS_MAX: usize = 20;

/// The schema of a sink's records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutputSchema {
    origin: Origin,
    /// Whether it is also written where the legacy schema is in use.
    replaces_legacy: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Origin {
    Given(String),
    #[default]
    Columns,
    Legacy,
}

impl OutputSchema {
    /// Reads `avro_schema` and `keep_legacy_schema`.
    pub fn read(settings: &Settings<'_>) -> OutputSchema {
        let given = read_schema(settings);
        let keeps_legacy = settings.boolean(KEEP_LEGACY).unwrap_or(given.is_none());
        OutputSchema { origin: given.map_or(Origin::Columns, Origin::Given), replaces_legacy: !keeps_legacy }
    }

    /// What is written where the legacy schema is in use.
    pub fn after_legacy(&self) -> OutputSchema {
        let origin = if self.replaces_legacy { self.origin.clone() } else { Origin::Legacy };
        OutputSchema { origin, ..*self }
    }

    /// Its JSON. `record` names one that is derived.
    pub(super) fn text(&self, columns: &Schema, record: &str) -> String {
        match &self.origin {
            Origin::Given(text) => text.clone(),
            Origin::Columns => schema_of(columns.fields(), record),
            Origin::Legacy => legacy_schema_of(columns.fields(), record),
        }
    }

    /// What tells files of this schema from others with the same columns. Nothing for the legacy schema, as
    /// checkpoints have it.
    pub fn file_variant(&self, columns: &Schema) -> String {
        let text = self.text(columns, RECORD);
        let is_legacy = text == legacy_schema_of(columns.fields(), RECORD);
        if is_legacy { String::new() } else { format!(" of schema {:016x}", xxh3_64(text.as_bytes())) }
    }

    /// Why these columns cannot be written, if they cannot.
    pub fn refusal(&self, columns: &Schema) -> Option<String> {
        refusal(&self.text(columns, RECORD), columns)
    }

    /// An encoder of bare records.
    ///
    /// **Errors**: internal: a schema that was not refused.
    pub fn encoder(&self, columns: &Schema) -> Result<AvroEncoder> {
        AvroEncoder::of_schema(&self.text(columns, RECORD), Vec::new())
    }

    /// Registers the schema, and makes an encoder of records with its id.
    ///
    /// **Errors**: those of the registry.
    pub async fn register(&self, sink: &SinkSchema, columns: &Schema) -> Result<AvroEncoder> {
        let registry = Registry::new(&sink.registry)?;
        let (mut text, legacy) =
            (self.text(columns, &sink.record), self.after_legacy().text(columns, &sink.record));
        if text != legacy && uses_legacy(&registry, &sink.subject, (&text, &legacy)).await? {
            tracing::warn!(
                subject = sink.subject,
                "the sink keeps the legacy Avro schema of its subject, which Flink misreads: times are in \
                 microseconds and maps are arrays. Write to a new topic to change that"
            );
            text = legacy;
        }
        let id = sink.id(&registry, SchemaKind::Avro, &text).await?;
        AvroEncoder::of_schema(&text, [&[MAGIC], id.to_be_bytes().as_slice()].concat())
    }
}

/// Reads `avro_schema`; `None` if it is not there, or after recording a problem.
pub(super) fn read_schema(settings: &Settings<'_>) -> Option<String> {
    let text = settings.text(AVRO_SCHEMA)?;
    let checked = match serde_json::from_str::<serde_json::Value>(&text) {
        Ok(_) => AvroSchema::parse(&text, &[]).map(|_| text),
        Err(error) => Err(format!("expected the JSON of an Avro schema: {error}")),
    };
    checked.map_err(|reason| settings.problem(AVRO_SCHEMA, reason)).ok()
}

/// Whether a subject is written with legacy schemas. The newest version that is one of the sink's two
/// decides. If the columns have changed there is none, and the form of the last version decides.
async fn uses_legacy(registry: &Registry, subject: &str, (own, legacy): (&str, &str)) -> Result<bool> {
    let [Ok(own), Ok(legacy)] = [own, legacy].map(|text| AvroSchema::parse(text, &[])) else {
        return Ok(false);
    };
    let mut last = None;
    let versions = registry.versions_of(subject).await;
    // Only a release that wrote legacy schemas could do without this right.
    if versions.as_ref().is_err_and(|error| error.code == REFUSED)
        && registry.forbids_reading(subject).await?
    {
        tracing::warn!(
            subject,
            "the sink may not read its subject, and assumes the legacy Avro schema: let it read, or set \
             'keep_legacy_schema: false'"
        );
        return Ok(true);
    }
    for version in versions?.iter().rev().take(VERSIONS_MAX) {
        let Some(found) = registry.version(version).await? else { continue };
        // Registries spell a schema in their own way.
        let Ok(found) = AvroSchema::parse(&found.text, &found.references) else { continue };
        if found == own || found == legacy {
            return Ok(found != own);
        }
        last.get_or_insert(found);
    }
    Ok(last.is_some_and(|last| {
        let is_other_form =
            last.name() != own.name() || last.has_arrays_of_entries() || last.has_micros_for_millis_of(&own);
        last.name() == legacy.name() && !last.has_maps_or_millis() && is_other_form
    }))
}
