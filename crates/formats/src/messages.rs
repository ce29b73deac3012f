//! Formats of messages: each value is one record. Sources and sinks of brokers use them; the settings choose
//! one. A format must not know the broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use weir_connector_api::places::{Destination, Endpoint};
use weir_connector_api::{BadRecord, JsonRows, ReaderContext, Result};
use weir_core::Settings;
use weir_core::key_hash::is_key_type;
use weir_core::settings::nearest;

use crate::changes::changelog;
use crate::convert::Conversion;
use crate::json::{ChangeOptions, Envelope};
#[cfg(feature = "schemas")]
use crate::registry::{RegistryDecoder, RegistrySettings, SinkSchema, baseline};
use crate::spelling::Spelling;
use crate::text::can_write;
use crate::zones::ColumnZones;
use crate::{Decode, SchemaVersions, csv, json, raw, unreadable_columns};
#[cfg(feature = "schemas")]
use crate::{avro, protobuf};

/// The formats of messages that are read.
#[cfg(feature = "schemas")]
const READ: &[&str] = &[
    "json",
    "csv",
    "raw",
    "debezium-json",
    "canal-json",
    "maxwell-json",
    "debezium-avro",
    "avro",
    "protobuf",
];
/// The formats of messages that are read.
#[cfg(not(feature = "schemas"))]
const READ: &[&str] = &["json", "csv", "raw", "debezium-json", "canal-json", "maxwell-json"];
/// The formats of messages that are written.
#[cfg(feature = "schemas")]
const WRITTEN: &[&str] = &["json", "csv", "raw", "debezium-json", "avro", "protobuf"];
/// The formats of messages that are written.
#[cfg(not(feature = "schemas"))]
const WRITTEN: &[&str] = &["json", "csv", "raw", "debezium-json"];

/// How the values of messages are put together, so that one call decodes many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Framing {
    /// Each is a line. Line ends within a value are white space.
    #[default]
    Lines,
    /// Each has its length before it, in four bytes, little-endian.
    Lengths,
}

/// Bytes of a length before a value.
pub const LENGTH_BYTES: usize = 4;

/// What has become of a key or a value among others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Framed {
    /// It is there unchanged.
    AsItCame,
    /// Its line ends are blanks.
    WithoutLineEnds,
    /// It is left out: it is blank.
    Refused,
}

/// Appends a key or a value. A line end in JSON can only be white space between tokens.
#[inline]
pub fn frame(record: &[u8], framing: Framing, lines: &mut Vec<u8>) -> Framed {
    if framing == Framing::Lengths {
        // No broker has messages above a gigabyte.
        lines.extend_from_slice(&(record.len() as u32).to_le_bytes());
        lines.extend_from_slice(record);
        return Framed::AsItCame;
    }
    if record.first().is_none_or(u8::is_ascii_whitespace) && record.trim_ascii().is_empty() {
        return Framed::Refused;
    }
    let (at, has_line_end) = (lines.len(), memchr::memchr(b'\n', record).is_some());
    lines.extend_from_slice(record);
    if has_line_end {
        lines[at..].iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
    }
    lines.push(b'\n');
    if has_line_end { Framed::WithoutLineEnds } else { Framed::AsItCame }
}

/// Takes the first value of a block with [`Framing::Lengths`].
pub fn next_frame(block: &[u8]) -> Option<&[u8]> {
    let length = u32::from_le_bytes(*block.first_chunk::<LENGTH_BYTES>()?);
    block.get(LENGTH_BYTES..)?.get(..length as usize)
}

/// The end of the last whole value of a block with [`Framing::Lengths`]; `None` if there is none.
pub fn last_frame_end(block: &[u8]) -> Option<usize> {
    let mut end = 0;
    while let Some(value) = next_frame(&block[end..]) {
        end += LENGTH_BYTES + value.len();
    }
    (end > 0).then_some(end)
}

/// The setting that names a schema registry.
pub const REGISTRY: &str = "schema_registry";

/// The servers that it names.
pub fn registries(settings: &Settings<'_>) -> Vec<Destination> {
    let urls = match settings.get(REGISTRY).and_then(|value| value.as_map()) {
        Some(map) => Settings::new("", map).texts("url"),
        None => settings.texts(REGISTRY),
    };
    urls.into_iter().flatten().map(|url| Destination::server(Endpoint::of_http(&url))).collect()
}

/// The two parts of a record that have a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordPart {
    /// Its key.
    Key,
    /// Its value.
    Value,
}

impl RecordPart {
    /// The subject under which clients register the schemas of this part of a topic's records.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", if self == RecordPart::Key { "key" } else { "value" })
    }
}

/// The format of messages that a source reads.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadFormat {
    /// A JSON object, or an array of them.
    Json {
        /// Whether fields that the schema does not declare make a record bad.
        refuses_unknown: bool,
        /// Whether a record is bad if it lacks a declared field.
        refuses_missing: bool,
        /// What becomes of values that do not have the type of their column.
        conversion: Conversion,
        /// The zones of times without an offset.
        zones: ColumnZones,
    },
    /// A change event of a database in JSON.
    JsonChanges {
        /// The columns of the table's key, if it has one.
        key: Vec<String>,
        /// How it is read.
        options: ChangeOptions,
    },
    /// A CSV line.
    Csv(csv::CsvOptions),
    /// Anything, which one column gets as it is.
    Raw {
        /// Whether text that is not UTF-8 gets replacement characters.
        replaces_invalid: bool,
    },
    /// Avro, with the id of its schema.
    #[cfg(feature = "schemas")]
    Avro(RegistrySettings),
    /// Avro, without anything before it.
    #[cfg(feature = "schemas")]
    PlainAvro(avro::PlainSchema),
    /// A change event of Debezium in Avro.
    #[cfg(feature = "schemas")]
    DebeziumAvro {
        /// The columns of the table's key, if it has one.
        key: Vec<String>,
        /// Where the schemas are.
        registry: RegistrySettings,
    },
    /// Protocol Buffers, with the id of their schema.
    #[cfg(feature = "schemas")]
    Protobuf(RegistrySettings),
    /// Protocol Buffers, without anything before them.
    #[cfg(feature = "schemas")]
    PlainProtobuf(protobuf::MessageType),
}

impl ReadFormat {
    /// Reads `format` and the settings that belong to it; `None` after recording problems. Schemas are
    /// registered under the names of the topics.
    #[cfg_attr(not(feature = "schemas"), allow(unused_variables, reason = "only a registry needs topics"))]
    pub fn read(
        settings: &Settings<'_>,
        columns: &Schema,
        (topics, part): (&[String], RecordPart),
        record_bytes_max: usize,
    ) -> Option<ReadFormat> {
        #[cfg(feature = "schemas")]
        let registry = || Some(RegistrySettings::read(settings, columns)?.of_topics(topics, part));
        let word = settings.choice("format", READ);
        let format = match word {
            Some("csv") => ReadFormat::Csv(csv::CsvOptions {
                syntax: csv::read_syntax(settings),
                null: settings.text("null"),
                conversion: Conversion::read(settings),
                zones: ColumnZones::read(settings),
                quoted_newlines: false,
                line_bytes_max: record_bytes_max,
            }),
            Some("raw") => ReadFormat::Raw { replaces_invalid: raw::replaces_invalid(settings) },
            #[cfg(feature = "schemas")]
            Some("avro") if avro::is_plain(settings) => {
                ReadFormat::PlainAvro(avro::PlainSchema::read(settings, columns)?)
            }
            #[cfg(feature = "schemas")]
            Some("avro") => ReadFormat::Avro(registry()?),
            #[cfg(feature = "schemas")]
            Some("debezium-avro") => {
                let key = read_optional_key(settings, columns);
                ReadFormat::DebeziumAvro { key, registry: registry()? }
            }
            #[cfg(feature = "schemas")]
            Some("protobuf") if settings.has(REGISTRY) => ReadFormat::Protobuf(registry()?),
            #[cfg(feature = "schemas")]
            Some("protobuf") => ReadFormat::PlainProtobuf(protobuf::plain::read_type(settings, columns)?),
            word => match word.and_then(Envelope::of_format) {
                Some(envelope) => ReadFormat::JsonChanges {
                    key: read_optional_key(settings, columns),
                    options: ChangeOptions::read(settings, envelope, columns),
                },
                None => ReadFormat::Json {
                    refuses_unknown: refuses_unknown_fields(settings),
                    refuses_missing: refuses_missing_fields(settings),
                    conversion: Conversion::read(settings),
                    zones: ColumnZones::read(settings),
                },
            },
        };
        format.check(settings, columns);
        Some(format)
    }

    /// Records a problem for each column that it cannot give.
    pub fn check(&self, settings: &Settings<'_>, columns: &Schema) {
        if let ReadFormat::Csv(options) = self {
            options.check(settings, columns);
        }
        if matches!(self, ReadFormat::Raw { .. }) {
            if let Some((field, reason)) = raw::unreadable(columns) {
                settings.problem(&field, reason);
            }
        } else if self.framing() == Framing::Lines || matches!(self, ReadFormat::Csv(_)) {
            for (column, reason) in unreadable_columns(columns) {
                settings.problem(&format!("schema.{column}"), reason);
            }
        }
    }

    /// Whether each value says if its row comes or goes.
    pub fn has_changes(&self) -> bool {
        self.change_key().is_some()
    }

    /// The format of the keys of tombstones in these topics, if its writer follows each deletion with one.
    #[cfg_attr(not(feature = "schemas"), allow(unused_variables, reason = "only a registry needs topics"))]
    pub fn of_tombstones(&self, topics: &[String]) -> Option<ReadFormat> {
        match self {
            ReadFormat::JsonChanges { key, options } if options.envelope == Envelope::Debezium => {
                let options = ChangeOptions { envelope: Envelope::DebeziumKey, ..options.clone() };
                Some(ReadFormat::JsonChanges { key: key.clone(), options })
            }
            #[cfg(feature = "schemas")]
            ReadFormat::DebeziumAvro { registry, .. } => {
                let of_keys = RegistrySettings {
                    removed_columns: Vec::new(),
                    accepted_versions: SchemaVersions::new(),
                    subjects: Vec::new(),
                    ..registry.clone()
                };
                Some(ReadFormat::Avro(of_keys.of_topics(topics, RecordPart::Key)))
            }
            _ => None,
        }
    }

    /// If it has changes: the key by which they are applied, which is empty for a table without one.
    pub fn change_key(&self) -> Option<&[String]> {
        match self {
            ReadFormat::JsonChanges { key, .. } => Some(key),
            #[cfg(feature = "schemas")]
            ReadFormat::DebeziumAvro { key, .. } => Some(key),
            _ => None,
        }
    }

    /// How values are put together for the decoder.
    pub fn framing(&self) -> Framing {
        match self {
            ReadFormat::Json { .. } | ReadFormat::JsonChanges { .. } => Framing::Lines,
            ReadFormat::Csv(_) | ReadFormat::Raw { .. } => Framing::Lengths,
            #[cfg(feature = "schemas")]
            ReadFormat::PlainAvro(_) | ReadFormat::PlainProtobuf(_) => Framing::Lengths,
            #[cfg(feature = "schemas")]
            ReadFormat::Avro(_) | ReadFormat::Protobuf(_) | ReadFormat::DebeziumAvro { .. } => {
                Framing::Lengths
            }
        }
    }

    /// The schema of the rows that the decoder gives. Those of a changelog say what has changed.
    pub fn rows(&self, columns: &SchemaRef) -> SchemaRef {
        self.change_key().map_or_else(|| Arc::clone(columns), |key| changelog(columns, key))
    }

    /// The versions of its writers' schemas that a job is written for which is submitted now.
    ///
    /// **Errors**: those of the registry.
    pub async fn schema_versions(&self) -> Result<SchemaVersions> {
        match self {
            #[cfg(feature = "schemas")]
            ReadFormat::Avro(registry)
            | ReadFormat::Protobuf(registry)
            | ReadFormat::DebeziumAvro { registry, .. } => baseline::at_submission(registry).await,
            _ => Ok(SchemaVersions::new()),
        }
    }

    /// A decoder of values with these columns.
    ///
    /// **Errors**: a secret of the registry is missing; internal ones.
    #[cfg_attr(
        not(feature = "schemas"),
        allow(unused_variables, reason = "only a registry needs the context")
    )]
    pub fn decoder(
        &self,
        columns: &SchemaRef,
        context: &ReaderContext,
        record_bytes_max: usize,
    ) -> Result<Box<dyn Decode>> {
        let columns = Arc::clone(columns);
        Ok(match self {
            ReadFormat::Json { refuses_unknown, refuses_missing, conversion, zones } => {
                let decoder =
                    json::Decoder::new(columns, record_bytes_max)?.converting(*conversion).in_zones(zones);
                Box::new(decoder.refusing_unknown(*refuses_unknown).refusing_missing(*refuses_missing))
            }
            ReadFormat::JsonChanges { options, .. } => {
                Box::new(json::ChangeDecoder::new(self.rows(&columns), options, record_bytes_max)?)
            }
            ReadFormat::Csv(options) => Box::new(csv::Decoder::new(columns, options.clone())?.of_messages()),
            ReadFormat::Raw { replaces_invalid } => {
                let decoder = raw::Decoder::new(columns, Framing::Lengths, record_bytes_max)?;
                Box::new(decoder.replacing_invalid(*replaces_invalid))
            }
            #[cfg(feature = "schemas")]
            ReadFormat::PlainAvro(schema) => schema.decoder(columns)?,
            #[cfg(feature = "schemas")]
            ReadFormat::PlainProtobuf(of_type) => protobuf::plain::decoder(of_type, columns)?,
            #[cfg(feature = "schemas")]
            ReadFormat::Avro(registry) => {
                let format = avro::AvroRecords::new(Arc::clone(&columns));
                Box::new(RegistryDecoder::new(format, columns, registry, context)?)
            }
            #[cfg(feature = "schemas")]
            ReadFormat::DebeziumAvro { registry, .. } => {
                let changelog = self.rows(&columns);
                let format = avro::DebeziumRecords::new(&changelog);
                Box::new(RegistryDecoder::new(format, changelog, registry, context)?)
            }
            #[cfg(feature = "schemas")]
            ReadFormat::Protobuf(registry) => {
                let format = protobuf::ProtobufRecords::new(Arc::clone(&columns));
                let format = format.counting_map_entries(registry.counts_map_entries);
                Box::new(RegistryDecoder::new(format, columns, registry, context)?)
            }
        })
    }

    /// Whether values that do not fit their columns become null, so that every record may be bad.
    pub fn ignores_parse_errors(&self) -> bool {
        match self {
            ReadFormat::Json { conversion, .. } => *conversion == Conversion::CastOrNull,
            ReadFormat::JsonChanges { options, .. } => options.conversion == Conversion::CastOrNull,
            ReadFormat::Csv(options) => options.conversion == Conversion::CastOrNull,
            _ => false,
        }
    }
}

/// Reads `unknown_fields`, which only JSON has: whether fields that the schema does not declare are refused.
pub fn refuses_unknown_fields(settings: &Settings<'_>) -> bool {
    weir_connector_spec::Declared::new(&[crate::options::JSON_READ], settings).get("unknown_fields")
        == Some("refuse")
}

/// Reads `missing_fields`, which only JSON has: whether a record must have all declared fields.
pub fn refuses_missing_fields(settings: &Settings<'_>) -> bool {
    weir_connector_spec::Declared::new(&[crate::options::JSON_READ], settings).get("missing_fields")
        == Some("refuse")
}

/// Reads the key of a table that need not have one, after recording problems.
pub fn read_optional_key(settings: &Settings<'_>, columns: &Schema) -> Vec<String> {
    if settings.has("key") { read_key(settings, columns) } else { Vec::new() }
}

/// Reads the key of a table, after recording problems.
pub fn read_key(settings: &Settings<'_>, columns: &Schema) -> Vec<String> {
    let key = settings.required_texts("key");
    for name in &key {
        match columns.field_with_name(name) {
            Ok(field) if is_key_type(field.data_type()) => {}
            Ok(field) => {
                let type_name = weir_core::data_type::name(field.data_type());
                settings.problem("key", format!("'{name}' is {type_name} and cannot be a key"));
            }
            Err(_) => {
                let near = nearest(name, columns.fields().iter().map(|field| field.name().as_str()));
                settings.problem_near("key", format!("there is no column '{name}'"), near);
            }
        }
    }
    let is_other = |name: &String| !key.contains(name);
    for field in columns.fields().iter().filter(|field| !field.is_nullable() && is_other(field.name())) {
        let reason = "only the key can be NOT NULL: of a row that was deleted, nothing else may be known";
        settings.problem(&format!("schema.{}", field.name()), reason);
    }
    key
}

/// Rows that a format has no form for, each with its place in its batch.
pub type RefusedRows = Vec<(usize, BadRecord)>;

/// Messages of one batch.
#[derive(Debug, Default)]
pub struct Messages {
    /// Their values, one after the other.
    pub bytes: Vec<u8>,
    /// For each: where its value ends, and where the next one begins.
    pub ends: Vec<(usize, usize)>,
    /// Why some of them cannot be sent, by their number. These have any value.
    pub refused: BTreeMap<usize, String>,
}

impl Messages {
    /// The values, in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        self.ends.iter().map(move |(end, next)| &self.bytes[std::mem::replace(&mut start, *next)..*end])
    }

    /// The values that can be written, and the other `rows` as bad records with this code.
    ///
    /// **Errors**: internal only.
    pub fn split(&self, rows: &RecordBatch, code: &'static str) -> Result<(Vec<&[u8]>, RefusedRows)> {
        let bad = |(row, reason): (&usize, &String)| {
            let mut line = Vec::new();
            JsonRows::new(rows.schema_ref()).write(&rows.slice(*row, 1), &mut line)?;
            Ok((*row, BadRecord::of_row((code, reason.clone()), Some(line.trim_ascii_end()), None)))
        };
        let written = self.iter().enumerate().filter(|(row, _)| !self.refused.contains_key(row));
        Ok((written.map(|(_, value)| value).collect(), self.refused.iter().map(bad).collect::<Result<_>>()?))
    }
}

/// Encodes each row as a message.
pub trait EncodeMessages: Send {
    /// Encodes all rows. The batch has exactly the columns of the encoder's schema.
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages>;
}

impl EncodeMessages for json::Encoder {
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages> {
        let (mut bytes, mut ends) = (Vec::new(), Vec::with_capacity(rows.num_rows()));
        self.lines(rows, &mut bytes, |end| ends.push((end, end + 1)))?;
        Ok(Messages { bytes, ends, refused: BTreeMap::new() })
    }
}

/// The format of messages that a sink writes.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteFormat {
    /// A JSON object.
    Json(Spelling),
    /// A JSON object, which the sink puts into the event of its change.
    DebeziumJson(Spelling),
    /// A line of CSV.
    Csv(Spelling),
    /// The one column that is left for the value.
    Raw,
    /// Avro, with the id of its schema if that is registered.
    #[cfg(feature = "schemas")]
    Avro(avro::OutputSchema, Option<SinkSchema>),
    /// Protocol Buffers, with the id of their schema.
    #[cfg(feature = "schemas")]
    Protobuf(SinkSchema),
    /// Protocol Buffers, without anything before them.
    #[cfg(feature = "schemas")]
    PlainProtobuf(protobuf::MessageType),
}

impl WriteFormat {
    /// Reads `format` and the settings that belong to it; `None` after recording problems. `topic` gives the
    /// schema its name.
    pub fn read(settings: &Settings<'_>, topic: &str, part: RecordPart) -> Option<WriteFormat> {
        match settings.choice("format", WRITTEN) {
            #[cfg(feature = "schemas")]
            Some("avro") => {
                let schema = avro::OutputSchema::read(settings);
                let is_plain = avro::is_plain(settings);
                let sink = if is_plain { None } else { Some(SinkSchema::read(settings, topic, part)?) };
                Some(WriteFormat::Avro(schema, sink))
            }
            #[cfg(feature = "schemas")]
            Some("protobuf") if settings.has(REGISTRY) => {
                SinkSchema::read(settings, topic, part).map(WriteFormat::Protobuf)
            }
            #[cfg(feature = "schemas")]
            Some("protobuf") => protobuf::MessageType::read(settings).map(WriteFormat::PlainProtobuf),
            Some("raw") => Some(WriteFormat::Raw),
            Some("debezium-json") => Some(WriteFormat::DebeziumJson(Spelling::read(settings, "json"))),
            Some("csv") => Some(WriteFormat::Csv(Spelling::read(settings, "csv"))),
            _ => {
                let _ = (topic, part);
                Some(WriteFormat::Json(Spelling::read(settings, "json")))
            }
        }
    }

    /// Whether each value says if its row comes or goes.
    pub fn has_changes(&self) -> bool {
        matches!(self, WriteFormat::DebeziumJson(_))
    }

    /// Appends the event of a change of `row`, a message of this format's encoder.
    pub fn write_event(&self, kind: weir_core::ChangeKind, row: &[u8], event: &mut Vec<u8>) {
        match self.spelling().is_some_and(|spelling| spelling.omits_nulls) {
            true => json::write_event_without_nulls(kind, row, event),
            false => json::write_event(kind, row, event),
        }
    }

    /// How it spells values, if they are text.
    pub fn spelling(&self) -> Option<&Spelling> {
        match self {
            WriteFormat::Json(spelling)
            | WriteFormat::DebeziumJson(spelling)
            | WriteFormat::Csv(spelling) => Some(spelling),
            _ => None,
        }
    }

    /// Why values cannot have these columns: nothing if they can.
    pub fn refusals(&self, columns: &Schema) -> Vec<String> {
        let fields = columns.fields().iter().map(|field| (field.name(), field.data_type()));
        match self {
            WriteFormat::Json(_) | WriteFormat::DebeziumJson(_) | WriteFormat::Csv(_) => fields
                .filter(|(_, data_type)| !can_write(data_type))
                .map(|(name, data_type)| {
                    format!("column '{name}' of type {data_type} cannot be written as text")
                })
                .collect(),
            WriteFormat::Raw => raw::unwritable(columns).into_iter().collect(),
            #[cfg(feature = "schemas")]
            WriteFormat::Avro(schema, _) => schema.refusal(columns).into_iter().collect(),
            #[cfg(feature = "schemas")]
            WriteFormat::Protobuf(schema) => protobuf::refusal(columns, &schema.record).into_iter().collect(),
            #[cfg(feature = "schemas")]
            WriteFormat::PlainProtobuf(of_type) => of_type.unwritable(columns).into_iter().collect(),
        }
    }

    /// An encoder of rows with these columns.
    ///
    /// **Errors**: those of the registry, which gets to know the schema.
    pub async fn encoder(&self, columns: &SchemaRef) -> Result<Box<dyn EncodeMessages>> {
        Ok(match self {
            WriteFormat::Json(spelling) | WriteFormat::DebeziumJson(spelling) => {
                Box::new(spelling.json(columns))
            }
            WriteFormat::Csv(spelling) => Box::new(spelling.csv(columns, csv::CsvHeader::None)),
            WriteFormat::Raw => Box::new(raw::Encoder),
            #[cfg(feature = "schemas")]
            WriteFormat::Avro(schema, Some(sink)) => Box::new(schema.register(sink, columns).await?),
            #[cfg(feature = "schemas")]
            WriteFormat::Avro(schema, None) => Box::new(schema.encoder(columns)?),
            #[cfg(feature = "schemas")]
            WriteFormat::Protobuf(schema) => Box::new(protobuf::ProtobufEncoder::new(schema, columns).await?),
            #[cfg(feature = "schemas")]
            WriteFormat::PlainProtobuf(of_type) => Box::new(of_type.encoder(columns)?),
        })
    }
}
