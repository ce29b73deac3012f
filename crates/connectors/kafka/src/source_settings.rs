//! The settings of `kafka_source`. The factory reads them to check them, `partitions` and `reader` to use
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{DataType, Field, Schema, SchemaRef, TimeUnit};
use chrono::DateTime;
use regex::Regex;
use weir_connector_api::reconcile::TARGET_KEY;
use weir_connector_api::{ReaderContext, Result};
use weir_connector_kit::pattern::matches;
use weir_core::{Settings, Value};
use weir_formats::changes::{METADATA_NEEDS_KEY, changelog};
use weir_formats::json::EnvelopeField;
use weir_formats::messages::{ReadFormat, RecordPart};
use weir_formats::schema::read_schema;
use weir_formats::{Decode, SchemaVersions};

use crate::client::Connection;
use crate::headers;
use crate::key_columns::KeyColumns;
use crate::keys::KEY_FORMAT;
use crate::options::SOURCE;
use crate::round::Round;

/// Longest record. Brokers take a megabyte unless told otherwise.
pub const RECORD_BYTES_MAX: usize = 256 << 20;
const DISCOVERY_MIN: Duration = Duration::from_millis(100);

/// What `metadata` can name, with the type of the column.
const METADATA: [(&str, MetadataField); 6] = [
    ("topic", MetadataField::Topic),
    ("partition", MetadataField::Partition),
    ("offset", MetadataField::Offset),
    ("timestamp", MetadataField::Timestamp),
    ("key", MetadataField::Key),
    ("headers", MetadataField::Headers),
];
/// What stands before the name of a single header.
const ONE_HEADER: &str = "headers.";

/// Something that a record has besides its row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetadataField {
    /// The topic.
    Topic,
    /// The partition.
    Partition,
    /// The offset.
    Offset,
    /// When it was produced, or appended.
    Timestamp,
    /// The key, as text.
    Key,
    /// All headers.
    Headers,
    /// The last header of this name, as text.
    Header(String),
    /// A part of a change event in JSON.
    Envelope(EnvelopeField),
}

impl MetadataField {
    /// Whether it needs the headers of a message.
    pub fn is_of_headers(&self) -> bool {
        matches!(self, MetadataField::Headers | MetadataField::Header(_))
    }

    /// Whether all change events of one row have the same value here.
    fn is_constant(&self) -> bool {
        *self == MetadataField::Topic || matches!(self, MetadataField::Envelope(field) if field.is_constant())
    }

    fn data_type(&self) -> DataType {
        match self {
            MetadataField::Topic | MetadataField::Key | MetadataField::Header(_) => DataType::Utf8,
            MetadataField::Headers => headers::data_type(),
            MetadataField::Partition => DataType::Int32,
            MetadataField::Offset => DataType::Int64,
            MetadataField::Envelope(field) => field.data_type(),
            MetadataField::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        }
    }
}

/// Where partitions begin or end.
#[derive(Clone, PartialEq, Debug)]
pub enum Bound {
    /// The first record that is still there.
    Earliest,
    /// After the last record, when the job is submitted.
    Latest,
    /// The first record of that time or later. **Units**: milliseconds since 1970.
    Time(i64),
    /// An offset for each partition. As a beginning, others are read from their first record.
    Offsets(BTreeMap<i32, i64>),
    /// What the consumer group has committed, when the job is submitted. Only a beginning.
    Group(OffsetReset),
}

/// Where a partition begins for which the consumer group has no offset, or one whose record is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OffsetReset {
    /// At its first record.
    Earliest,
    /// After its last record.
    Latest,
    /// Nowhere: the job is refused.
    Fail,
}

/// Everything a user sets on `kafka_source`.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    /// How brokers are reached.
    pub connection: Connection,
    /// Names of topics, or patterns with `*` and `?`.
    pub topics: Vec<String>,
    /// What the whole name of a topic must match besides its pattern.
    pub topic_regex: Option<Regex>,
    /// The format of the values.
    pub format: ReadFormat,
    /// What keys mean, if they give columns.
    pub keys: Option<KeyColumns>,
    /// The columns of the values.
    pub values: SchemaRef,
    /// The columns of all rows: those of keys and values, then metadata.
    pub schema: SchemaRef,
    /// What the columns after the values show.
    pub metadata: Vec<MetadataField>,
    /// Where partitions begin that are there at the start.
    pub start: Bound,
    /// Where partitions end; `None` to read for ever.
    pub end: Option<Bound>,
    /// Whether records of open and aborted transactions are read too.
    pub is_uncommitted_read: bool,
    /// Whether to go on when records are gone before they were read.
    pub skips_lost_records: bool,
    /// The consumer group that gets the offsets of checkpoints.
    pub group: Option<String>,
    /// Whether it does. Otherwise it only gives the start.
    pub commits_offsets: bool,
    /// How often to look for new partitions; `None` when the source ends.
    pub discovery_interval: Option<Duration>,
    /// Only in a rebuild, which has no consumer group and skips no records.
    pub round: Option<Round>,
    /// Whether it reads the topic of a sink for a rebuild.
    pub reads_target: bool,
}

impl SourceSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let connection = Connection::read(settings);
        let topics = settings.required_texts("topic");
        let topic_regex = read_topic_regex(settings);
        let columns = read_schema(settings);
        let mut keys = columns.as_ref().and_then(|columns| KeyColumns::read(settings, columns, &topics));
        let values = keys.as_ref().map(KeyColumns::value_columns).or(columns);
        let format = values.as_ref().and_then(|columns| {
            ReadFormat::read(settings, columns, (&topics, RecordPart::Value), RECORD_BYTES_MAX)
        });
        let start = read_start(settings);
        let end = read_bound(settings, "end");
        if end == Some(Bound::Earliest) {
            settings.problem("end", "'earliest' is the beginning: expected latest, a time, or offsets");
        }
        let isolation = SOURCE.on(settings).get::<&str>("isolation");
        let interval = SOURCE.on(settings).value::<Duration>("discovery_interval");
        if interval < DISCOVERY_MIN {
            settings.problem("discovery_interval", format!("expected at least {DISCOVERY_MIN:?}"));
        }
        if settings.has("discovery_interval") && end.is_some() {
            settings.problem("discovery_interval", "a source with an 'end' reads the partitions there are");
        }
        let lost_records = SOURCE.on(settings).get::<&str>("lost_records");
        let round = Round::read(settings);
        let group = settings.text("group").filter(|_| round.is_none());
        let commits_offsets = SOURCE.on(settings).value("commit_offsets");
        let (values, format) = (values?, format?);
        keys.iter_mut().for_each(|keys| keys.fit_to_values(settings, &format));
        let rows = match &keys {
            Some(keys) if keys.is_upsert => changelog(keys.columns(), &keys.names),
            Some(keys) => Arc::clone(keys.columns()),
            None => format.rows(&values),
        };
        let (schema, metadata) = read_metadata(settings, &format, &rows);
        let is_upsert = keys.as_ref().is_some_and(|keys| keys.is_upsert);
        let reads_target = is_upsert && settings.internal(TARGET_KEY).is_some();
        Some(SourceSettings {
            connection,
            topics,
            topic_regex,
            format,
            keys,
            values,
            schema,
            metadata,
            start,
            discovery_interval: (end.is_none() || round.is_some()).then_some(interval),
            end,
            skips_lost_records: lost_records == Some("skip") && round.is_none(),
            group,
            commits_offsets,
            is_uncommitted_read: isolation == Some("read_uncommitted"),
            round,
            reads_target,
        })
    }

    /// Whether a topic is one of those to read.
    pub fn takes(&self, topic: &str) -> bool {
        is_taken(&self.topics, self.topic_regex.as_ref(), topic)
    }

    /// The versions of the schemas of keys and values that a job is written for which is submitted now.
    ///
    /// **Errors**: those of the registry.
    pub async fn schema_versions(&self) -> Result<SchemaVersions> {
        let mut versions = self.format.schema_versions().await?;
        if let Some(keys) = &self.keys {
            versions.extend(keys.format.schema_versions().await?);
        }
        Ok(versions)
    }

    /// What is kept of messages besides their values. A tombstone is matched with its deletion by their key.
    pub fn fetched_metadata(&self) -> Vec<MetadataField> {
        let key = self.format.of_tombstones(&self.topics).map(|_| MetadataField::Key);
        self.metadata.iter().cloned().chain(key).collect()
    }

    /// A decoder of the values.
    pub fn decoder(&self, context: &ReaderContext) -> Result<Box<dyn Decode>> {
        self.format.decoder(&self.values, context, RECORD_BYTES_MAX)
    }
}

fn is_taken(topics: &[String], topic_regex: Option<&Regex>, topic: &str) -> bool {
    let is_chosen = topic_regex.is_none_or(|regex| regex.is_match(topic));
    topics.iter().any(|name| name == topic || (is_chosen && matches(name, topic)))
}

/// As [`SourceSettings::takes`], for settings of which only the names of topics are to be read.
pub fn read_topic_filter(settings: &Settings<'_>) -> impl Fn(&str) -> bool + use<> {
    let topics = settings.required_texts("topic");
    let topic_regex = read_topic_regex(settings);
    move |topic| is_taken(&topics, topic_regex.as_ref(), topic)
}

fn read_topic_regex(settings: &Settings<'_>) -> Option<Regex> {
    let text = settings.text("topic_regex")?;
    // By default, the subjects of topics that it leaves out would decide which changes of schemas are right.
    let of_keys = settings.get(KEY_FORMAT).and_then(|own| own.as_map()?.get("schema_registry"));
    let mut registries = settings.get("schema_registry").into_iter().chain(of_keys);
    if registries.any(|registry| registry.as_map().is_none_or(|map| !map.contains_key("subject"))) {
        settings
            .problem("topic_regex", "name the 'subject' of these topics in the registry, like 'tx-*-value'");
    }
    // Alone first: the parentheses around it could pair with wrong ones.
    let regex = Regex::new(&text).and_then(|_| Regex::new(&format!("^(?:{text})$")));
    regex.inspect_err(|error| settings.problem("topic_regex", error.to_string())).ok()
}

/// Reads `start`, which may also be `group`, and `offset_reset`.
fn read_start(settings: &Settings<'_>) -> Bound {
    let reset = SOURCE.on(settings).get::<&str>("offset_reset");
    if settings.get("start").and_then(Value::as_text) != Some("group") {
        if settings.has("offset_reset") {
            settings.problem("offset_reset", "only 'start: group' has this field");
        }
        return read_bound(settings, "start").unwrap_or(Bound::Earliest);
    }
    if !settings.has("group") {
        settings.problem("start", "name the consumer group in 'group'");
    }
    Bound::Group(match reset {
        Some("latest") => OffsetReset::Latest,
        Some("fail") => OffsetReset::Fail,
        _ => OffsetReset::Earliest,
    })
}

/// Reads `earliest`, `latest`, a time, or a map of offsets.
fn read_bound(settings: &Settings<'_>, field: &str) -> Option<Bound> {
    if let Some(offsets) = settings.get(field).and_then(Value::as_map) {
        let mut read = BTreeMap::new();
        for (partition, offset) in offsets {
            let offset = match offset {
                Value::Integer(offset) => Some(*offset),
                Value::Text(text) => text.parse().ok(),
                _ => None,
            };
            match (partition.parse(), offset.filter(|offset| *offset >= 0)) {
                (Ok(partition), Some(offset)) => _ = read.insert(partition, offset),
                _ => settings.problem(
                    &format!("{field}.{partition}"),
                    "expected the offset of a partition, like '0: 1250'",
                ),
            }
        }
        return Some(Bound::Offsets(read));
    }
    let text = settings.text(field)?;
    match text.as_str() {
        "earliest" => Some(Bound::Earliest),
        "latest" => Some(Bound::Latest),
        time => match DateTime::parse_from_rfc3339(time) {
            Ok(time) => Some(Bound::Time(time.timestamp_millis())),
            Err(_) => {
                let forms = "earliest, latest, a time like '2026-03-01T06:00:00Z', or a map of offsets";
                settings.problem(field, format!("'{text}' is none of {forms}"));
                None
            }
        },
    }
}

/// Reads `metadata`, a map from columns to what they show.
fn read_metadata(
    settings: &Settings<'_>,
    format: &ReadFormat,
    values: &SchemaRef,
) -> (SchemaRef, Vec<MetadataField>) {
    let (mut fields, mut shown) = (values.fields().iter().cloned().collect::<Vec<_>>(), Vec::new());
    let Some(metadata) = settings.nested("metadata") else { return (Arc::clone(values), shown) };
    let mut known = METADATA.to_vec();
    if let ReadFormat::JsonChanges { options, .. } = format {
        known.extend(
            options.envelope.metadata().iter().map(|field| (field.key, MetadataField::Envelope(*field))),
        );
    }
    let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
    let columns = settings.get("metadata").and_then(Value::as_map).into_iter().flat_map(|map| map.keys());
    for column in columns {
        let header = metadata.text(column).and_then(|text| Some(text.strip_prefix(ONE_HEADER)?.to_owned()));
        let field = match header.filter(|name| !name.is_empty()) {
            Some(name) => Some(MetadataField::Header(name)),
            None => metadata.choice(column, &names).and_then(|name| {
                known.iter().find(|(known, _)| *known == name).map(|(_, field)| field.clone())
            }),
        };
        let Some(field) = field else { continue };
        if values.field_with_name(column).is_ok() {
            metadata.problem(column, "the schema has a column of this name");
        }
        if format.change_key().is_some_and(<[String]>::is_empty) && !field.is_constant() {
            metadata.problem(column, METADATA_NEEDS_KEY);
        }
        fields.push(Arc::new(Field::new(column, field.data_type(), true)));
        shown.push(field);
    }
    settings.absorb(metadata.finish());
    (Arc::new(Schema::new_with_metadata(fields, values.metadata().clone())), shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(more: &[(&str, Value)]) -> (Option<SourceSettings>, String) {
        let mut map = BTreeMap::from([
            ("brokers".to_owned(), Value::from("a:9092")),
            ("topic".to_owned(), Value::from("t")),
            ("schema".to_owned(), Value::List(vec!["id BIGINT".into()])),
        ]);
        map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        let settings = Settings::new("in", &map);
        let read = SourceSettings::read(&settings);
        (read, settings.finish().iter().map(|problem| format!("{problem}\n")).collect())
    }

    #[test]
    fn bounds_are_words_times_or_offsets() {
        let bound = |value: Value| read(&[("start", value)]).0.expect("it is right").start;
        assert_eq!(bound("latest".into()), Bound::Latest);
        assert_eq!(bound("2026-03-01T06:00:00+01:00".into()), Bound::Time(1_772_341_200_000));
        let offsets = Value::from([("0", Value::Integer(7)), ("3", "12345678901234567".into())]);
        assert_eq!(bound(offsets), Bound::Offsets(BTreeMap::from([(0, 7), (3, 12_345_678_901_234_567)])));
        assert_eq!(read(&[]).0.expect("it is right").start, Bound::Earliest);
        assert_eq!(bound("group".into()), Bound::Group(OffsetReset::Earliest));
        assert!(read(&[("start", "group".into())]).1.contains("name the consumer group"));
    }

    #[test]
    fn regular_expression_narrows_patterns_and_cannot_name_subjects() {
        let topics =
            [("topic", Value::List(vec!["old".into(), "t*".into()])), ("topic_regex", ".[0-9]".into())];
        let settings = read(&topics).0.expect("it is right");
        assert_eq!(["old", "t1", "t12", "u1"].map(|topic| settings.takes(topic)), [true, true, false, false]);
        let refuses = |registry| {
            read(&[topics[1].clone(), ("schema_registry", registry)]).1.contains("name the 'subject'")
        };
        assert_eq!(["http://r".into(), Value::from([("subject", "t*".into())])].map(refuses), [true, false]);
    }

    #[test]
    fn keys_that_cannot_give_their_columns_are_refused() {
        let problems = |key: &str, more: (&str, Value)| {
            read(&[("key_in_value", Value::Bool(false)), ("key", key.into()), more]).1
        };
        let found = [
            problems("idd", ("key_format", "json".into())),
            problems("id", ("key_format", Value::from([("prefix", "k_".into())]))),
            problems("id", ("key_format", Value::from([("format", "debezium-json".into())]))),
        ];
        expect_test::expect![[r#"
            operator 'in', key: there is no column 'idd'; did you mean 'id'?
            operator 'in', key_format.prefix: expected 'k_' and a name, but the key has 'id'
            operator 'in', key_format.format: 'debezium-json' is not one of json, csv, avro
        "#]]
        .assert_eq(&found.concat());
    }

    #[test]
    fn all_problems_are_named() {
        let metadata = Value::from([("id", "offset".into()), ("p", "partitoin".into())]);
        let (_, problems) = read(&[
            ("start", "yesterday".into()),
            ("end", "earliest".into()),
            ("discovery_interval", "1 s".into()),
            ("metadata", metadata),
        ]);
        expect_test::expect![[r#"
            operator 'in', start: 'yesterday' is none of earliest, latest, a time like '2026-03-01T06:00:00Z', or a map of offsets
            operator 'in', end: 'earliest' is the beginning: expected latest, a time, or offsets
            operator 'in', discovery_interval: a source with an 'end' reads the partitions there are
            operator 'in', metadata.id: the schema has a column of this name
            operator 'in', metadata.p: 'partitoin' is not one of topic, partition, offset, timestamp, key, headers; did you mean 'partition'?
        "#]]
        .assert_eq(&problems);
    }
}
