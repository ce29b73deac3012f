//! The settings of `file_sink`. The factory reads them to check them, and each writer to use them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{FieldRef, Schema, SchemaRef};
use parquet::basic::Compression as ParquetCompression;
use weir_connector_api::connector::OutputLocation;
pub use weir_connector_api::job_files::resolved;
use weir_connector_api::{OperatorError, Result, SinkState};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::key_hash::has_hash;
use weir_core::{Settings, data_type};
use weir_file_store::{parquet_codec, usual_parquet_codec};
#[cfg(feature = "schemas")]
use weir_formats::avro;
use weir_formats::csv::CsvHeader;
#[cfg(feature = "schemas")]
use weir_formats::protobuf::{MessageType, delimited::DelimitedEncoder};
use weir_formats::spelling::Spelling;
use weir_formats::text::can_write;
use weir_formats::{Encode, raw};
use weir_s3::S3Options;
use weir_s3::address::Cloud;

use crate::bucket::unusable;
use crate::bucket_layout;
use crate::bucket_settings::read_s3;
use crate::compression::Compression;
use crate::held_parts::{self, RollingPolicy};
use crate::options::{PARQUET_COMPRESSION, SINK};
use crate::overwrite::{OVERWRITE, Overwrite};
use crate::part::PartKind;
use crate::partitions::{PARTITION_BY, Partitions, read_null_name};
use crate::settings::format_of_name;
use crate::sink_state::FileSinkState;
use crate::success::{POLICIES, SuccessFiles};

/// The formats that are written.
#[cfg(feature = "schemas")]
const FORMATS: &[&str] = &["json", "csv", "raw", "parquet", "avro", "protobuf"];
/// The formats that are written.
#[cfg(not(feature = "schemas"))]
const FORMATS: &[&str] = &["json", "csv", "raw", "parquet"];

/// Everything a user sets on `file_sink`.
#[derive(Clone, Debug, PartialEq)]
pub struct SinkSettings {
    /// A file or a directory.
    pub path: String,
    /// Whether the path names one file.
    pub is_single_file: bool,
    /// `json`, `csv`, `raw`, `parquet`, `avro` or `protobuf`.
    pub format: &'static str,
    /// The type of the messages of `protobuf`.
    #[cfg(feature = "schemas")]
    pub message_type: Option<MessageType>,
    /// The schema of `avro`.
    #[cfg(feature = "schemas")]
    pub avro: Option<avro::OutputSchema>,
    /// Whether CSV begins with the names of the columns.
    pub header: CsvHeader,
    /// How values are spelled in text.
    pub spelling: Spelling,
    /// How text is compressed, or the blocks of Avro.
    pub compression: Compression,
    /// Whether the blocks of Avro have Snappy instead, which is no compression of whole files.
    pub is_snappy: bool,
    /// How the pages of Parquet are compressed.
    pub parquet_codec: ParquetCompression,
    /// Key columns, if the input is only the last row per key, at the end.
    pub upsert_key: Option<Vec<String>>,
    /// The columns after whose values directories are named.
    pub partition_by: Option<Vec<String>>,
    /// What stands for null in the names of directories, if it is not the default.
    pub null_partition: Option<String>,
    /// When partitions get success files, if they do.
    pub success_files: Option<SuccessFiles>,
    /// What is asked for when a partition is complete, with or without effect.
    pub commit_policies: Vec<String>,
    /// Whether the submission has decided against partition directories.
    pub stays_flat: bool,
    /// Size at which a part is finished.
    pub roll_bytes: Option<u64>,
    /// Age at which a part is finished.
    pub roll_interval: Option<Duration>,
    /// When parts end that outlast checkpoints, if they do.
    pub rolling_policy: Option<RollingPolicy>,
    /// The warning about when parts end.
    pub rolling_risk: Option<&'static str>,
    /// What the output replaces, if it does.
    pub(crate) overwrite: Option<Overwrite>,
    /// Whether the path names one file, which must be missing or empty when the job begins.
    pub keeps_older_file: bool,
    /// How a bucket is reached.
    pub s3: S3Options,
}

/// The format that is set, or else the one that the name of the file tells.
fn read_format(settings: &Settings<'_>, by_name: Option<&'static str>) -> Option<&'static str> {
    if by_name.is_none() && !settings.has("format") {
        let reason = "is missing and the path does not tell it: expected json, csv, raw, parquet or avro";
        settings.problem("format", reason);
    }
    settings.choice("format", FORMATS).or(by_name)
}

/// A single file is replaced. Only an upload that can be aborted keeps a stale publisher from doing so later.
fn check_single_file(settings: &Settings<'_>, path: Option<&String>) {
    if path.and_then(|path| Cloud::of(path)).is_some_and(|cloud| cloud != Cloud::S3) {
        let reason = "a single file cannot be published exactly once in gs:// or abfss://: name a directory, \
                      with a '/' at its end";
        settings.problem("path", reason);
    }
}

/// Checks that the format has the compression. `word` is the setting as it was written.
fn check_compression(
    settings: &Settings<'_>,
    format: Option<&str>,
    compression: Compression,
    word: Option<&str>,
) {
    if format == Some("parquet") && (compression != Compression::None) && word != Some("zstd") {
        let reason = "parquet files are compressed inside: set parquet_compression instead";
        settings.problem("compression", reason);
    }
    if word == Some("snappy") && format.is_some_and(|format| format != "avro") {
        settings.problem("compression", "only the format avro has snappy: use zstd");
    }
}

impl SinkSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SinkSettings> {
        let path = settings.required_text("path");
        let by_name = format_of_name(&path);
        let is_single_file = by_name.is_some() && !path.ends_with('/');
        let format = read_format(settings, by_name);
        let header = if SINK.on(settings).value("header") { CsvHeader::Names } else { CsvHeader::None };
        if settings.has("header") && format.is_some_and(|format| format != "csv") {
            settings.problem("header", "only the format csv has this field");
        }
        let word = SINK.on(settings).get::<&str>("compression");
        let by_path = if is_single_file { Compression::of_path(Path::new(&path)) } else { Compression::None };
        let compression = word.map_or(by_path, |word| Compression::of_setting(word, Path::new(&path)));
        check_compression(settings, format, compression, word);
        let codec = SINK.on(settings).get::<&str>(PARQUET_COMPRESSION);
        if codec.is_some() && format.is_some_and(|format| format != "parquet") {
            settings.problem(PARQUET_COMPRESSION, "only the format parquet has this field");
        }
        let upsert_key = settings.has("upsert_key").then(|| settings.required_texts("upsert_key"));
        let roll_bytes = SINK.on(settings).get::<u64>("roll_bytes");
        let roll_interval = SINK.on(settings).get::<Duration>("roll_interval");
        let partition_by = settings.texts(PARTITION_BY);
        for field in ["roll_bytes", "roll_interval", PARTITION_BY] {
            if settings.has(field) && is_single_file {
                settings.problem(
                    field,
                    format!("'{path}' names one file: give a directory to write several parts"),
                );
            }
        }
        let commit_policies: Vec<String> = SINK.on(settings).value(POLICIES);
        let success_files = SuccessFiles::read(settings, &commit_policies).filter(|_| partition_by.is_some());
        bucket_layout::check(settings);
        let s3 = read_s3(settings, std::slice::from_ref(&path));
        check_single_file(settings, is_single_file.then_some(&path));
        if path.is_empty() {
            return None;
        }
        let format = format?;
        let rolling_policy = RollingPolicy::read(settings, format, is_single_file);
        let overwrite = Overwrite::read(settings, partition_by.as_deref().unwrap_or_default());
        Some(SinkSettings {
            path,
            is_single_file,
            format,
            #[cfg(feature = "schemas")]
            message_type: if format == "protobuf" { Some(MessageType::read(settings)?) } else { None },
            #[cfg(feature = "schemas")]
            avro: (format == "avro").then(|| avro::OutputSchema::read(settings)),
            header,
            spelling: Spelling::read(settings, format),
            compression,
            is_snappy: word == Some("snappy"),
            parquet_codec: codec.or(word).and_then(parquet_codec).unwrap_or_else(usual_parquet_codec),
            upsert_key,
            keeps_older_file: is_single_file && overwrite.is_none() && settings.has(OVERWRITE),
            overwrite,
            partition_by,
            null_partition: read_null_name(settings),
            success_files,
            commit_policies,
            stays_flat: settings.has(bucket_layout::STAYS_FLAT),
            roll_bytes,
            roll_interval,
            rolling_policy,
            rolling_risk: held_parts::risk(settings, rolling_policy),
            s3,
        })
    }

    /// Whether the output goes to a bucket.
    pub fn is_in_bucket(&self) -> bool {
        weir_s3::address::is_bucket(&self.path)
    }

    /// Checks them against the input.
    pub fn check_input(&self, settings: &Settings<'_>, input: &Schema) {
        let whole = visible_schema(input);
        self.spelling.check(settings, &whole);
        let visible = Partitions::read(settings, &whole).map_or(Arc::clone(&whole), |parted| parted.of_files);
        let names = || whole.fields().iter().map(|field| field.name().as_str());
        for name in self.upsert_key.iter().flatten() {
            match whole.field_with_name(name) {
                Ok(field) if has_hash(field.data_type()) => {}
                Ok(field) => {
                    let reason =
                        format!("'{name}' is {} and cannot be a key", data_type::name(field.data_type()));
                    settings.problem("upsert_key", reason);
                }
                Err(_) => {
                    let near = weir_core::settings::nearest(name, names());
                    settings.problem_near("upsert_key", format!("the input has no column '{name}'"), near);
                }
            }
        }
        #[cfg(feature = "schemas")]
        if let Some(schema) = &self.avro {
            schema.refusal(&visible).into_iter().for_each(|reason| settings.problem("format", reason));
            return;
        }
        #[cfg(feature = "schemas")]
        if let Some(of_type) = &self.message_type {
            of_type.unwritable(&visible).into_iter().for_each(|reason| settings.problem("proto", reason));
            return;
        }
        if self.format == "raw" {
            raw::unwritable(&visible).into_iter().for_each(|reason| settings.problem("format", reason));
        } else if self.format != "parquet" {
            for field in visible.fields().iter().filter(|field| !can_write(field.data_type())) {
                let reason = format!(
                    "column '{}' of type {} cannot be written as text",
                    field.name(),
                    field.data_type()
                );
                settings.problem("format", reason);
            }
        }
    }

    /// The format of parts.
    pub fn kind(&self, schema: &SchemaRef) -> PartKind {
        if self.format == "parquet" {
            PartKind::Parquet(Arc::clone(schema), self.parquet_codec)
        } else if self.format == "avro" {
            // The encoder compresses its blocks.
            PartKind::Text(Compression::None)
        } else {
            PartKind::Text(self.compression)
        }
    }

    /// Describes the format of a single file's parts: only parts with equal descriptions can be joined.
    /// `None` for a directory.
    fn kind_of_parts(&self, schema: &Schema) -> Option<String> {
        let named = |field: &FieldRef| match self.format {
            "csv" => Some(field.name().clone()),
            "parquet" => Some(format!("{} {}", field.name(), field.data_type())),
            // The first part says how all of them are written.
            "avro" => Some(format!("{} {} {}", field.name(), field.data_type(), field.is_nullable())),
            // Each JSON line names its columns.
            _ => None,
        };
        let columns: Vec<String> = schema.fields().iter().filter_map(named).collect();
        let columns = if columns.is_empty() { String::new() } else { format!(" ({})", columns.join(", ")) };
        let packed = if self.format == "avro" { self.compression.extension() } else { "" };
        let kind = self.extension() + if self.is_snappy { ".snappy" } else { packed };
        #[cfg(feature = "schemas")]
        let columns = columns + &self.avro.as_ref().map(|of| of.file_variant(schema)).unwrap_or_default();
        self.is_single_file.then(|| format!("{}{columns}", kind.trim_start_matches('.')))
    }

    /// Describes where and how parts that outlast checkpoints are written. They have their own header.
    fn held_kind(&self) -> String {
        match &self.partition_by {
            _ if self.is_single_file => "one file".to_owned(),
            Some(columns) => format!("{} partitioned by ({})", self.format, columns.join(", ")),
            None => self.format.to_owned(),
        }
    }

    /// The settings with which the restored parts of a single file go on: those of Avro may have the legacy
    /// schema.
    #[cfg_attr(not(feature = "schemas"), allow(unused_variables, reason = "only Avro has two forms"))]
    pub fn continuing(self, schema: &Schema, restored: &[SinkState]) -> SinkSettings {
        #[cfg(feature = "schemas")]
        if let Some(avro) = &self.avro {
            let legacy = SinkSettings { avro: Some(avro.after_legacy()), ..self.clone() };
            let kind = legacy.kind_of_parts(schema);
            let mut states =
                restored.iter().flat_map(|state| &state.values).filter_map(FileSinkState::of_value);
            if states.any(|state| !state.parts.is_empty() && state.kind == kind) {
                return legacy;
            }
        }
        self
    }

    /// The state of a sink that has not written yet, for rows of this schema. `mark` names the job and sink.
    ///
    /// **Errors**: `sink-io` for a path that cannot be one.
    pub fn initial_state(&self, mark: &str, schema: &Schema) -> Result<FileSinkState> {
        let (directory, _) = self.split_path()?;
        let kind = self.kind_of_parts(schema);
        Ok(FileSinkState {
            mark: mark.to_owned(),
            directory: Some(directory),
            kind,
            held_kind: Some(self.held_kind()),
            ..FileSinkState::default()
        })
    }

    /// Encodes rows as text or Avro; `None` for Parquet.
    pub fn encoder(&self, schema: &SchemaRef) -> Result<Option<Box<dyn Encode>>> {
        #[cfg(feature = "schemas")]
        if let Some(of_type) = &self.message_type {
            return Ok(Some(Box::new(DelimitedEncoder::new(of_type, schema)?)));
        }
        #[cfg(feature = "schemas")]
        if let Some(of_records) = &self.avro {
            let codec = match self.compression {
                _ if self.is_snappy => avro::Codec::Snappy,
                Compression::Gzip => avro::Codec::Deflate,
                Compression::Zstd => avro::Codec::Zstd,
                _ => avro::Codec::None,
            };
            return Ok(Some(Box::new(avro::ContainerEncoder::new(of_records, schema, codec)?)));
        }
        Ok(match self.format {
            "json" => Some(Box::new(self.spelling.json(schema))),
            "csv" => Some(Box::new(self.spelling.csv(schema, self.header))),
            "raw" => Some(Box::new(raw::Encoder)),
            _ => None,
        })
    }

    /// The directory of the output, and the name of the single file in it.
    ///
    /// **Errors**: `sink-io` for a path that cannot be one.
    pub fn split_path(&self) -> Result<(PathBuf, Option<String>)> {
        let wrong = || OperatorError::user("sink-io", format!("cannot use the path '{}'", self.path));
        let path = match self.is_in_bucket() {
            true => {
                weir_s3::address::split(&self.path).map_err(|error| unusable(&error))?;
                PathBuf::from(weir_s3::address::canonical(self.path.clone()).trim_end_matches('/'))
            }
            false => std::path::absolute(&self.path).map_err(|error| wrong().because(error))?,
        };
        if path.to_str().is_none() {
            return Err(wrong());
        }
        if !self.is_single_file {
            return Ok((path, None));
        }
        let name = path.file_name().and_then(|name| name.to_str()).ok_or_else(wrong)?.to_owned();
        let directory = path.parent().ok_or_else(wrong)?.to_path_buf();
        Ok((directory, Some(name)))
    }

    /// The location of the output, spelled in one way: links are followed as far as the path exists. Several
    /// sinks may write to one directory, because part names contain job and sink. One that overwrites owns
    /// the directory, or the partition that it names.
    pub fn output_location(&self) -> Option<OutputLocation> {
        let (directory, file) = self.split_path().ok()?;
        let within = file.or_else(|| self.overwrite.as_ref()?.named_partition());
        let path = within.map_or(directory.clone(), |within| directory.join(within));
        let address = if self.is_in_bucket() {
            // Two stores may have buckets of the same name.
            let endpoint = Cloud::of(&self.path).and_then(|cloud| self.s3.endpoint_of(cloud));
            format!("{}{}", endpoint.unwrap_or_default(), path.display())
        } else {
            resolved(&path).display().to_string()
        };
        Some(OutputLocation { address, is_exclusive: self.is_single_file || self.overwrite.is_some() })
    }

    /// The extension of part files.
    pub fn extension(&self) -> String {
        let is_packed_inside = matches!(self.format, "parquet" | "avro");
        let compression = if is_packed_inside { "" } else { self.compression.extension() };
        let name = match self.format {
            "raw" => "txt",
            "protobuf" => "binpb",
            format => format,
        };
        format!(".{name}{compression}")
    }

    /// Whether the files are Parquet.
    pub fn is_parquet(&self) -> bool {
        self.format == "parquet"
    }
}

/// The schema without the hidden change column.
pub fn visible_schema(input: &Schema) -> SchemaRef {
    let fields = input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN).cloned();
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}
