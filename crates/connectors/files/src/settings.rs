//! The settings of `file_source`. The factory reads them to check them, reader and enumerator to use them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{DataType, Field, Schema, SchemaRef, TimeUnit};
use encoding_rs::{Encoding, UTF_8};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::pace::Pace;
use weir_connector_kit::pruning::NeededPartitions;
use weir_core::{OperatorUid, Settings, Value, data_type};
#[cfg(feature = "schemas")]
use weir_formats::avro;
use weir_formats::changes::{METADATA_NEEDS_KEY, changelog};
use weir_formats::convert::Conversion;
use weir_formats::json::{ChangeOptions, Envelope};
use weir_formats::messages::{Framing, read_optional_key, refuses_missing_fields, refuses_unknown_fields};
#[cfg(feature = "schemas")]
use weir_formats::protobuf::{MessageType, delimited::DelimitedDecoder};
use weir_formats::schema::read_schema;
use weir_formats::zones::ColumnZones;
use weir_formats::{Decode, csv, json, raw, unreadable_columns};

use crate::bucket_settings::read_s3;
use crate::compression::Compression;
use crate::encoding::{ENCODING, read_encoding};
use crate::input::InputStorage;
use crate::layout::{LayoutSettings, Sniffer};
use crate::metadata::{FileMetadata, METADATA};
use crate::options::SOURCE;
use crate::partitions::{PARTITION_BY, Partitions, read_null_name};
use crate::round::Round;

/// The format of a file's records.
#[derive(Clone, Debug, PartialEq)]
pub enum Format {
    /// JSON lines.
    Json {
        /// Whether fields that the schema does not declare make a line bad.
        refuses_unknown: bool,
        /// Whether a record is bad if it lacks a declared field.
        refuses_missing: bool,
        /// What becomes of values that do not have the type of their column.
        conversion: Conversion,
        /// The zones of times without an offset.
        zones: ColumnZones,
    },
    /// Lines with the change events of a database.
    JsonChanges(ChangeOptions),
    /// Lines that one column gets as they are.
    Raw {
        /// Whether text that is not UTF-8 gets replacement characters.
        replaces_invalid: bool,
    },
    /// Parquet files, which `parquet.rs` reads.
    Parquet,
    /// Container files of Avro.
    #[cfg(feature = "schemas")]
    Avro,
    /// Container files of Avro with changes of rows, as Debezium describes them.
    #[cfg(feature = "schemas")]
    DebeziumAvro,
    /// Protobuf messages of one type, each after its length.
    #[cfg(feature = "schemas")]
    Protobuf(MessageType),
    /// CSV.
    Csv {
        /// Whether the first record of each file names the columns.
        has_header: bool,
        /// Whether a header may have only the declared columns. SQL sets it for `*` over a sampled path.
        refuses_other_columns: bool,
        /// Whether the header is only skipped, and columns go by position. PyFlink's `CsvSchema` sets it.
        skips_header: bool,
        /// How to read it.
        options: csv::CsvOptions,
    },
}

impl Format {
    /// Whether every line end ends a record. Then a file can be cut at any line.
    pub fn is_line_cuttable(&self) -> bool {
        match self {
            Format::Json { .. } | Format::JsonChanges(_) | Format::Raw { .. } => true,
            #[cfg(feature = "schemas")]
            Format::Avro | Format::DebeziumAvro | Format::Protobuf(_) => false,
            Format::Parquet => false,
            Format::Csv { options, .. } => !options.quoted_newlines,
        }
    }

    /// Whether each file starts with a header, or with its schema.
    pub fn has_header(&self) -> bool {
        match self {
            #[cfg(feature = "schemas")]
            Format::Avro | Format::DebeziumAvro => true,
            _ => matches!(self, Format::Csv { has_header: true, .. }),
        }
    }

    /// Whether records are no text.
    pub fn has_frames(&self) -> bool {
        #[cfg(feature = "schemas")]
        let has_frames = matches!(self, Format::Avro | Format::DebeziumAvro | Format::Protobuf(_));
        #[cfg(not(feature = "schemas"))]
        let has_frames = false;
        has_frames
    }

    /// Whether files with these columns are text. The raw lines of a `BYTES` column may be anything.
    fn is_text(&self, schema: &Schema) -> bool {
        match self {
            Format::Raw { .. } => {
                schema.fields().iter().any(|column| *column.data_type() != DataType::Binary)
            }
            Format::Parquet => false,
            _ => !self.has_frames(),
        }
    }

    /// Whether values that do not fit their columns become null, so that every record may be bad.
    pub fn ignores_parse_errors(&self) -> bool {
        match self {
            Format::Json { conversion, .. } => *conversion == Conversion::CastOrNull,
            Format::JsonChanges(options) => options.conversion == Conversion::CastOrNull,
            Format::Csv { options, .. } => options.conversion == Conversion::CastOrNull,
            _ => false,
        }
    }
}

/// Everything a user sets on `file_source`.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    /// Files, directories and patterns.
    pub paths: Vec<String>,
    /// Opens their files.
    pub storage: InputStorage,
    /// Format of the records.
    pub format: Format,
    /// How files of CSV and JSON are written.
    pub layout: LayoutSettings,
    /// The declared columns that files have.
    pub schema: SchemaRef,
    /// Which columns are in the names of directories, if any.
    pub partitions: Option<Partitions>,
    /// Which of these directories are read.
    pub(crate) needed: NeededPartitions,
    /// The columns that say which file a row is from, if any.
    pub metadata: Option<FileMetadata>,
    /// Whether directories are read with those within them.
    pub is_recursive: bool,
    /// `auto`, `none`, `gzip` or `zstd`.
    pub compression: &'static str,
    /// The encoding of files without a byte order mark; `None` if the files are no text.
    pub encoding: Option<&'static Encoding>,
    /// How fast to read.
    pub pace: Pace,
    /// **Units**: bytes of a split; by default [`SPLIT_BYTES_DEFAULT`], or less if there are more subtasks.
    pub split_bytes: Option<u64>,
    /// Whether splits are in order of event time.
    pub is_time_ordered: bool,
    /// Longest record.
    pub line_bytes_max: usize,
    /// How often to look for new files; `None` to read only those that exist at the start.
    pub watch: Option<Duration>,
    /// Only in a rebuild, which reads at full speed.
    pub(crate) round: Option<Round>,
}

/// The formats that are read.
#[cfg(feature = "schemas")]
const FORMATS: &[&str] = &[
    "json",
    "csv",
    "raw",
    "debezium-json",
    "canal-json",
    "maxwell-json",
    "parquet",
    "avro",
    "debezium-avro",
    "protobuf",
];
/// The formats that are read.
#[cfg(not(feature = "schemas"))]
const FORMATS: &[&str] = &["json", "csv", "raw", "debezium-json", "canal-json", "maxwell-json", "parquet"];

/// Bytes of a split when the user does not set them.
pub const SPLIT_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
/// Directories are not listed more often than this.
const WATCH_MIN: Duration = Duration::from_millis(100);

impl SourceSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let paths = settings.required_texts("path");
        check_paths(settings, &paths);
        let storage = InputStorage::new(read_s3(settings, &paths));
        let paths: Vec<String> = paths.into_iter().map(weir_s3::address::canonical).collect();
        read_null_name(settings);
        let schema = read_schema(settings);
        let line_bytes_max = SOURCE.on(settings).value::<usize>("max_line_bytes");
        let format = read_format(settings, &paths, schema.as_deref(), line_bytes_max);
        let compression = SOURCE.on(settings).value::<&str>("compression");
        let split_bytes = SOURCE.on(settings).get::<u64>("split_bytes");
        let is_time_ordered = SOURCE.on(settings).value::<bool>("time_ordered");
        let pace = Pace::read(settings);
        let round = Round::read(settings);
        let watch = settings.duration("watch");
        if watch.is_some_and(|watch| watch < WATCH_MIN) {
            settings.problem("watch", format!("expected at least {WATCH_MIN:?}"));
        }
        let is_recursive = read_is_recursive(settings);
        let needed = NeededPartitions::read(settings, schema.as_deref());
        // They are known settings also if the schema or the format is wrong.
        settings.has(METADATA);
        if schema.is_none() || format.is_none() {
            ["decimal", "empty_rows", ENCODING, "padding", "timestamps", "usual_nulls"]
                .into_iter()
                .for_each(|field| settings.allow(field));
        }
        let (schema, format) = (schema?, format?);
        let partitions = Partitions::read(settings, &schema);
        let has_changes = matches!(format, Format::JsonChanges(_));
        #[cfg(feature = "schemas")]
        let has_changes = has_changes || matches!(format, Format::DebeziumAvro);
        if partitions.is_some() && has_changes {
            settings.problem(PARTITION_BY, "changes of a database are not read from partitions");
        }
        let schema = partitions.as_ref().map_or(schema, |partitions| Arc::clone(&partitions.of_files));
        check_format(settings, &schema, &format);
        check_pace(settings, &schema, &pace);
        let key = has_changes.then(|| read_optional_key(settings, &schema));
        if key.as_ref().is_some_and(Vec::is_empty) && settings.has(METADATA) {
            settings.problem(METADATA, METADATA_NEEDS_KEY);
        }
        let schema = key.map_or_else(|| Arc::clone(&schema), |key| changelog(&schema, &key));
        let rows = partitions.as_ref().map_or(&schema, |partitions| &partitions.whole);
        Some(SourceSettings {
            metadata: FileMetadata::read(settings, rows),
            layout: LayoutSettings::read(settings, &format, &schema),
            encoding: read_encoding(settings, format.is_text(&schema)),
            paths,
            storage,
            format,
            schema,
            partitions,
            needed,
            is_recursive,
            compression,
            pace: if round.is_some() { Pace::default() } else { pace },
            split_bytes,
            is_time_ordered,
            line_bytes_max,
            watch,
            round,
        })
    }

    /// Reads settings that were checked when the job was submitted.
    ///
    /// **Errors**: internal, if they are wrong nevertheless.
    pub fn of_checked(uid: &OperatorUid, settings: &BTreeMap<String, Value>) -> Result<SourceSettings> {
        let reader = Settings::new(uid.as_str(), settings);
        let read = SourceSettings::read(&reader);
        settings.keys().for_each(|field| reader.allow(field));
        let problems = reader.finish();
        match (read, problems.first()) {
            (Some(read), None) => Ok(read),
            (_, Some(problem)) => {
                Err(OperatorError::internal(format!("settings were not checked: {problem}")))
            }
            (None, None) => Err(OperatorError::internal(format!("the settings of '{uid}' cannot be read"))),
        }
    }

    /// The columns of the rows that the source gives.
    pub fn output(&self) -> SchemaRef {
        let rows = self.partitions.as_ref().map_or(&self.schema, |partitions| &partitions.whole);
        Arc::clone(self.metadata.as_ref().map_or(rows, |metadata| &metadata.whole))
    }

    /// How a file is compressed.
    pub fn compression_of(&self, path: &Path) -> Compression {
        #[cfg(feature = "schemas")]
        if matches!(self.format, Format::Avro | Format::DebeziumAvro) {
            return Compression::Container;
        }
        Compression::of_setting(self.compression, path)
    }

    /// Whether a file may be cut into splits, as far as its name and the settings tell.
    pub fn is_cuttable(&self, path: &Path) -> bool {
        self.format.is_line_cuttable()
            && self.compression_of(path) == Compression::None
            && self.encoding.is_none_or(|encoding| encoding == UTF_8)
    }

    /// What finds the layout of a file, if files of the format differ in it.
    pub fn sniffer(&self) -> Option<Sniffer> {
        matches!(self.format, Format::Csv { .. } | Format::Json { .. }).then(|| Sniffer {
            format: self.format.clone(),
            schema: Arc::clone(&self.schema),
            guesses: self.layout.guesses,
        })
    }

    /// A decoder for one split.
    pub fn decoder(&self) -> Result<SplitDecoder> {
        let schema = Arc::clone(&self.schema);
        Ok(match &self.format {
            Format::Json { refuses_unknown, refuses_missing, conversion, zones } => {
                let decoder =
                    json::Decoder::new(schema, self.line_bytes_max)?.converting(*conversion).in_zones(zones);
                let decoder = decoder.with_notation(&self.layout.notation);
                SplitDecoder::Json(Box::new(
                    decoder.refusing_unknown(*refuses_unknown).refusing_missing(*refuses_missing),
                ))
            }
            Format::JsonChanges(options) => SplitDecoder::Changes(Box::new(json::ChangeDecoder::new(
                schema,
                options,
                self.line_bytes_max,
            )?)),
            Format::Raw { replaces_invalid } => {
                let decoder = raw::Decoder::new(schema, Framing::Lines, self.line_bytes_max)?;
                SplitDecoder::Raw(Box::new(decoder.replacing_invalid(*replaces_invalid)))
            }
            Format::Parquet => return Err(OperatorError::internal("Parquet is no text to decode")),
            #[cfg(feature = "schemas")]
            Format::Avro => SplitDecoder::Avro(Box::new(avro::ContainerDecoder::new(schema)?)),
            #[cfg(feature = "schemas")]
            Format::DebeziumAvro => SplitDecoder::Avro(Box::new(avro::ContainerDecoder::of_changes(schema)?)),
            #[cfg(feature = "schemas")]
            Format::Protobuf(of_type) => {
                SplitDecoder::Protobuf(Box::new(DelimitedDecoder::new(of_type, schema)?))
            }
            Format::Csv { options, refuses_other_columns, .. } => {
                let decoder = csv::Decoder::new(schema, options.clone())?;
                let decoder = decoder.refusing_other_columns(*refuses_other_columns);
                SplitDecoder::Csv(Box::new(decoder.with_notation(&self.layout.notation)))
            }
        })
    }
}

/// A decoder of any format.
pub enum SplitDecoder {
    /// JSON lines.
    Json(Box<json::Decoder>),
    /// Changes of rows.
    Changes(Box<json::ChangeDecoder>),
    /// Whole lines.
    Raw(Box<raw::Decoder>),
    /// Container files of Avro.
    #[cfg(feature = "schemas")]
    Avro(Box<avro::ContainerDecoder>),
    /// Protobuf messages.
    #[cfg(feature = "schemas")]
    Protobuf(Box<DelimitedDecoder>),
    /// CSV.
    Csv(Box<csv::Decoder>),
}

impl SplitDecoder {
    /// The decoder as a trait object.
    pub fn get(&mut self) -> &mut dyn Decode {
        match self {
            SplitDecoder::Json(decoder) => decoder.as_mut(),
            SplitDecoder::Changes(decoder) => decoder.as_mut(),
            SplitDecoder::Raw(decoder) => decoder.as_mut(),
            #[cfg(feature = "schemas")]
            SplitDecoder::Avro(decoder) => decoder.as_mut(),
            #[cfg(feature = "schemas")]
            SplitDecoder::Protobuf(decoder) => decoder.as_mut(),
            SplitDecoder::Csv(decoder) => decoder.as_mut(),
        }
    }
}

/// Whether a source also reads the directories below those that its paths name.
pub(crate) fn read_is_recursive(settings: &Settings<'_>) -> bool {
    SOURCE.on(settings).value::<bool>("recursive") | settings.has(PARTITION_BY)
}

fn check_paths(settings: &Settings<'_>, paths: &[String]) {
    for path in paths {
        let mut pattern = path.split('/').skip_while(|part| !part.contains('*'));
        let bucket = path.split('/').nth(2).filter(|_| weir_s3::address::is_bucket(path));
        if path.is_empty() {
            settings.problem("path", "must not be empty");
        } else if pattern.any(|part| matches!(part, "" | "." | "..")) {
            settings.problem(
                "path",
                format!("'{path}': after a '*', expected names that end with that of files"),
            );
        } else if bucket.is_some_and(|bucket| bucket.contains('*')) {
            settings.problem("path", format!("'{path}': the name of a bucket cannot have a '*'"));
        }
    }
}

fn read_format(
    settings: &Settings<'_>,
    paths: &[String],
    columns: Option<&Schema>,
    line_bytes_max: usize,
) -> Option<Format> {
    let by_name = paths.first().and_then(|path| format_of_name(path));
    let word =
        settings.choice("format", FORMATS).or_else(|| if settings.has("format") { None } else { by_name });
    let syntax = csv::read_syntax(settings);
    let has_header = settings.boolean("header");
    let null = settings.text("null");
    let quoted_newlines = settings.boolean("quoted_newlines");
    match word {
        Some("csv") => {
            let skips_empty_rows = SOURCE.on(settings).get("empty_rows") == Some("skip");
            let is_padded = settings.choice("padding", &["keep", "skip"]) == Some("skip");
            if is_padded && syntax.delimiter == b' ' {
                settings.problem("padding", "blanks cannot be skipped while they are the delimiter");
            }
            let options = csv::CsvOptions {
                syntax: csv::CsvSyntax { is_padded, skips_empty_rows, ..syntax },
                null,
                conversion: Conversion::read(settings),
                zones: ColumnZones::read(settings),
                quoted_newlines: quoted_newlines.unwrap_or(true),
                line_bytes_max,
            };
            if syntax.has_comments && has_header != Some(false) {
                settings.problem("comments", "needs 'header: false': a header cannot follow comments");
            }
            let [refuses_other_columns, skips_header] = ["refuses_other_columns", "skips_header"]
                .map(|name| settings.internal(name) == Some(&Value::Bool(true)));
            let has_header = has_header.unwrap_or(true);
            Some(Format::Csv { has_header, refuses_other_columns, skips_header, options })
        }
        Some(word) => {
            for field in csv::SYNTAX_FIELDS.into_iter().chain(["header", "null", "quoted_newlines"]) {
                if settings.has(field) {
                    settings.problem(field, "only the format csv has this field");
                }
            }
            if let Some(envelope) = Envelope::of_format(word) {
                return Some(Format::JsonChanges(ChangeOptions::read(settings, envelope, columns?)));
            }
            Some(match word {
                #[cfg(feature = "schemas")]
                "avro" => Format::Avro,
                #[cfg(feature = "schemas")]
                "debezium-avro" => Format::DebeziumAvro,
                #[cfg(feature = "schemas")]
                "protobuf" => Format::Protobuf(MessageType::read_for_source(settings)?),
                "raw" => Format::Raw { replaces_invalid: raw::replaces_invalid(settings) },
                "parquet" => Format::Parquet,
                _ => Format::Json {
                    refuses_unknown: refuses_unknown_fields(settings),
                    refuses_missing: refuses_missing_fields(settings),
                    conversion: Conversion::read(settings),
                    zones: ColumnZones::read(settings),
                },
            })
        }
        None => {
            if !settings.has("format") {
                let formats = FORMATS.join(", ");
                settings.problem(
                    "format",
                    format!("is missing and the path does not tell it: expected one of {formats}"),
                );
            }
            None
        }
    }
}

/// The format that a file's extension means. Compression and case do not matter.
pub fn format_of_name(path: &str) -> Option<&'static str> {
    let path = path.to_ascii_lowercase();
    let name =
        [".gz", ".gzip", ".zst", ".zstd"].iter().find_map(|end| path.strip_suffix(end)).unwrap_or(&path);
    match name.rsplit_once('.')?.1 {
        "json" | "jsonl" | "ndjson" => Some("json"),
        "csv" => Some("csv"),
        "txt" => Some("raw"),
        "parquet" => Some("parquet"),
        #[cfg(feature = "schemas")]
        "avro" => Some("avro"),
        #[cfg(feature = "schemas")]
        "binpb" => Some("protobuf"),
        _ => None,
    }
}

fn check_format(settings: &Settings<'_>, schema: &Schema, format: &Format) {
    match format {
        Format::Raw { .. } => {
            if let Some((field, reason)) = raw::unreadable(schema) {
                settings.problem(&field, reason);
            }
        }
        #[cfg(feature = "schemas")]
        Format::Protobuf(of_type) => {
            of_type.unreadable(schema).into_iter().for_each(|reason| settings.problem("proto", reason));
        }
        _ if format.has_frames() || *format == Format::Parquet => {
            if settings.has("compression") {
                settings.problem("compression", "files of this format say it themselves: leave it out");
            }
        }
        _ => check_types(settings, schema, format),
    }
}

fn check_types(settings: &Settings<'_>, schema: &Schema, format: &Format) {
    for (column, reason) in unreadable_columns(schema) {
        settings.problem(&format!("schema.{column}"), reason);
    }
    if let Format::Csv { options, .. } = format {
        options.check(settings, schema);
    }
}

fn check_pace(settings: &Settings<'_>, schema: &Schema, pace: &Pace) {
    let Some(pace) = &pace.event_time else { return };
    match schema.field_with_name(&pace.column).map(Field::data_type) {
        Ok(DataType::Int64 | DataType::Timestamp(TimeUnit::Microsecond, _)) => {}
        Ok(other) => {
            let name = data_type::name(other);
            settings.problem(
                "pace.event_time",
                format!("expected a TIMESTAMP or BIGINT (milliseconds) column, found {name}"),
            );
        }
        Err(_) if pace.column.is_empty() => {}
        Err(_) => {
            let names = schema.fields().iter().map(|field| field.name().as_str());
            let near = weir_core::settings::nearest(&pace.column, names);
            settings.problem_near("pace.event_time", format!("there is no column '{}'", pace.column), near);
        }
    }
}
