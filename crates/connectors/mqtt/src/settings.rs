//! The settings of `mqtt_source` (pure).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_core::{Settings, Value};
use weir_formats::changes::METADATA_NEEDS_KEY;
use weir_formats::messages::{ReadFormat, RecordPart};
use weir_formats::schema::read_schema;

use crate::broker::Broker;
use crate::filter;
use crate::options::SOURCE;
use crate::wire::MESSAGE_BYTES_MAX;

/// Leaves room for the suffix of a temporary session.
const CLIENT_ID_BYTES: RangeInclusive<usize> = 1..=1000;

#[derive(Debug)]
pub struct SourceSettings {
    pub broker: Broker,
    pub topics: Vec<String>,
    pub client_id: Option<String>,
    pub is_temporary: bool,
    /// **Units**: seconds; the greatest value means for ever.
    pub session_expiry_s: u32,
    pub survives_lost_session: bool,
    pub format: ReadFormat,
    /// The columns that messages have.
    pub values: SchemaRef,
    /// Those of rows. All beyond the decoder's have the topic.
    pub schema: SchemaRef,
}

impl SourceSettings {
    /// `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        SOURCE.settings.iter().copied().flatten().for_each(|setting| settings.allow(setting.name));
        let own = SOURCE.on(settings);
        let broker = Broker::read(settings);
        let topics = read_topics(settings);
        let client_id: Option<String> = own.get("client_id");
        if client_id.as_ref().is_some_and(|id| !CLIENT_ID_BYTES.contains(&id.len()) || id.contains('\0')) {
            settings.problem("client_id", "expected a text of 1 to 1000 bytes");
        }
        let is_temporary = own.get("session") == Some("temporary");
        if !is_temporary && client_id.is_none() && topics.iter().any(|topic| filter::is_shared(topic)) {
            let reason = "a shared subscription needs 'client_id': the session of an ended job stays in the \
                          group, and its share of the messages is lost unless the next job takes it over";
            settings.problem("topic", reason);
        }
        let session_expiry_s = own.value::<std::time::Duration>("session_expiry").as_secs();
        if session_expiry_s == 0 {
            settings.problem("session_expiry", "expected at least 1 s");
        }
        let values = read_schema(settings)?;
        // A topic of MQTT names no subject of a schema registry.
        let format = ReadFormat::read(settings, &values, (&[], RecordPart::Value), MESSAGE_BYTES_MAX)?;
        Some(SourceSettings {
            schema: with_metadata(settings, &format, &format.rows(&values)),
            survives_lost_session: own.get("lost_session") == Some("continue"),
            session_expiry_s: session_expiry_s.try_into().unwrap_or(u32::MAX),
            broker: broker?,
            topics,
            client_id,
            is_temporary,
            format,
            values,
        })
    }
}

fn read_topics(settings: &Settings<'_>) -> Vec<String> {
    let topics = settings.required_texts("topic");
    for (index, topic) in topics.iter().enumerate() {
        if !filter::is_valid(topic) {
            let reason = format!("'{topic}' is no topic filter: + is a whole level, and # the last one");
            settings.problem("topic", reason);
        } else if let Some(other) = topics[..index].iter().find(|other| filter::overlap(other, topic)) {
            let reason = format!("'{other}' and '{topic}' overlap, and a broker may send a message for each");
            settings.problem("topic", reason);
        }
    }
    topics
}

fn with_metadata(settings: &Settings<'_>, format: &ReadFormat, rows: &SchemaRef) -> SchemaRef {
    let Some(metadata) = settings.nested("metadata") else { return Arc::clone(rows) };
    let mut fields = rows.fields().to_vec();
    for column in settings.get("metadata").and_then(Value::as_map).into_iter().flat_map(BTreeMap::keys) {
        metadata.choice(column, &["topic"]);
        if rows.field_with_name(column).is_ok() {
            metadata.problem(column, "the schema has a column of this name");
        } else if format.change_key().is_some_and(<[String]>::is_empty) {
            metadata.problem(column, METADATA_NEEDS_KEY);
        }
        fields.push(Field::new(column, DataType::Utf8, true).into());
    }
    settings.absorb(metadata.finish());
    Schema::new_with_metadata(fields, rows.metadata().clone()).into()
}
