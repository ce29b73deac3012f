//! The connectors `filesystem` and `append_sink`, with all their settings, options and metadata.

use weir_connector_kit::pace;
use weir_connector_kit::pruning::NEEDED_PARTITIONS;
use weir_connector_spec::Takes::{
    Boolean, Choice, Duration, Ignored, Integer, Refused, Structure, Text, Texts,
};
use weir_connector_spec::{Connector, Kind, Metadata, Setting, SqlType, option, setting};
use weir_core::FeatureLevel;
use weir_formats::options as formats;

use crate::encoding::ENCODING;
use crate::table::FileTables;
use crate::{bucket_layout, held_parts, overwrite, partitions, success};

const FORMAT: Setting = setting("format", Text, "The format; by default that of the extension.");
const HEADER: Setting =
    setting("header", Boolean, "CSV: the first record names the columns. SQL sets `false`.").or("true");
const NULL_NAME: Setting = setting(
    partitions::NULL_NAME,
    Text,
    "Stands for null in directories. Hive's name is always read as null.",
)
.or(partitions::FLINK_NULL)
.sql("partition.default-name");

const READING: &[Setting] = &[
    setting(
        "path",
        Texts,
        "A file, a directory (read in name order), a pattern with `*` in any component, or a list. \
         Each may be in `s3://`, `gs://` or `abfss://`.",
    )
    .path()
    .required(),
    FORMAT,
    HEADER,
    setting("quoted_newlines", Boolean, "CSV: `false` lets a file be split and read in parallel.").or("true"),
    setting("empty_rows", Choice(&["keep", "skip"]), "CSV: rows like `,,,`; by default kept with a warning."),
    setting(
        "padding",
        Choice(&["keep", "skip"]),
        "CSV: blanks around fields; by default skipped if the header has them and `delimiter` is not set.",
    ),
    setting("decimal", Choice(&[".", ","]), "CSV: the decimal mark; by default that of the file's numbers."),
    setting("usual_nulls", Ignored, ""),
    setting(
        "timestamps",
        Structure,
        "CSV, JSON: a pattern for each `TIMESTAMP` or `DATE` column, by its name.",
    ),
    setting("compression", Choice(&["auto", "none", "gzip", "zstd"]), "`auto` goes by `.gz` and `.zst`.")
        .or("auto"),
    setting(ENCODING, Text, "That of text without a byte order mark, such as `windows-1252` or `utf-16le`.")
        .or("utf-8")
        .since(FeatureLevel::V0_4),
    setting("recursive", Boolean, "Also reads subdirectories. SQL sets `true`.").or("false"),
    setting("partition_by", Texts, "Columns that come from the names of directories. Implies `recursive`."),
    NULL_NAME,
    setting("max_line_bytes", Integer(16, 256 << 20), "Longer lines are bad records.").or("1048576"),
];

const SCANNING: &[Setting] = &[
    setting("metadata", Structure, "Columns about the file, such as `{file: name}`."),
    setting("time_ordered", Boolean, "Declares that the files follow each other in event time.").or("false"),
    setting(
        "split_bytes",
        Integer(1024, i64::MAX),
        "The size of the splits of a large file: by default 64 MiB, or less so that every subtask gets work.",
    ),
    NEEDED_PARTITIONS,
    setting("refuses_other_columns", Boolean, "CSV: a header may have only the declared columns.")
        .since(FeatureLevel::V0_4)
        .internal(),
    setting("skips_header", Boolean, "CSV: the header is only skipped, and columns go by position.")
        .since(FeatureLevel::V0_4)
        .internal(),
];

const WATCH: &[Setting] =
    &[setting("watch", Duration, "How often to look for new files. Makes the source unbounded.")
        .sql("source.monitor-interval")];

/// The setting with the codec of Parquet.
pub(crate) const PARQUET_COMPRESSION: &str = "parquet_compression";
const NOT_MERGED: &str = "Parts are not merged. For fewer, take checkpoints less often; JSON, CSV and raw \
                               can outlast them, with 'weir.sink.roll_at_checkpoints' = 'false'.";

const WRITING: &[Setting] = &[
    setting("path", Text, "A single file or a directory, on a file system or in a bucket.").path().required(),
    FORMAT,
    HEADER,
    setting(
        "compression",
        Choice(&["none", "gzip", "zstd", "snappy"]),
        "By default that of the extension, or `none`. Only Avro has `snappy`.",
    ),
    setting(
        PARQUET_COMPRESSION,
        Choice(&["zstd", "snappy", "gzip", "brotli", "lz4", "lz4_raw", "uncompressed", "none"]),
        "The codec of Parquet; by default `zstd`. SQL has `parquet.compression`.",
    ),
    setting("upsert_key", Texts, "Writes only the final row of each key. An input that updates needs it."),
    setting("partition_by", Texts, "Columns that name subdirectories."),
    setting(
        bucket_layout::IF_NEW,
        Structure,
        "Set by SQL: the settings of partitions, which hold unless the job has output without them.",
    ),
    setting(
        bucket_layout::STAYS_FLAT,
        Boolean,
        "Set at submission: the job has written such output, or the path is one file.",
    ),
    NULL_NAME,
    setting(
        "roll_bytes",
        Integer(1, i64::MAX),
        "Starts a new part after the batch that reaches this size: text before compression, Parquet in \
         memory.",
    ),
    setting(
        "roll_interval",
        Duration,
        "Ends a part whose first row is this old; by default after 30 minutes if it outlasts checkpoints.",
    )
    .sql("sink.rolling-policy.rollover-interval"),
];

const S3: &[Setting] = &[
    setting("s3.*", Text, "How a bucket is reached; by default as the job's keys say."),
    setting("gs.storage.root.url", Text, "Another server for `gs://`; by default as the job's key says."),
    setting("azure.endpoint", Text, "Another server for `abfss://`; by default as the job's key says."),
];

const APPENDING: &[Setting] = &[
    setting("path", Text, "A single file, which one subtask writes, or a directory.").path().required(),
    setting("format", Choice(&["json", "csv", "raw"]), "By default that of the extension."),
    HEADER,
    setting("files", Integer(1, 1024), "The number of files in a directory, and the maximum parallelism."),
];

const OPTIONS: &[Setting] = &[
    option("path", Text, "Sets `path`.").required(),
    option("format", Text, "Sets `format`.").required(),
    option(
        "sink.partition-directories",
        Boolean,
        "Whether `PARTITIONED BY` sets the sink's `partition_by`. By default it does, unless the job has \
         written to its bucket without partitions.",
    ),
    option("sink.rolling-policy.file-size", Text, "Sets `roll_bytes`, as in `128MB`."),
    option("sink.rolling-policy.check-interval", Ignored, "Parts are checked at each checkpoint."),
    option("sink.partition-commit.*", Ignored, "Weir runs no classes; it writes success files."),
    option(
        "sink.shuffle-by-partition.enable",
        Ignored,
        "Each subtask writes its own parts, unless success files have a delay.",
    ),
    option("source.path.regex-pattern", Refused, "write * in 'path', or filter by the metadata 'file.path'"),
    option("source.report-statistics", Ignored, ""),
    option("partition.*", Ignored, "Weir runs no classes; the time of a partition comes from its pattern."),
    option("auto-compaction", Ignored, NOT_MERGED),
    option("compaction.*", Ignored, NOT_MERGED),
];

const RELOAD: &[Setting] =
    &[setting("reload", Duration, "How often all files are read again.").sql("source.monitor-interval")];

/// `file_source`.
pub const SOURCE: Kind =
    Kind::new("file_source", &[formats::SCHEMA, READING, WATCH, SCANNING, S3, pace::SETTINGS]);
/// `file_sink`.
pub const SINK: Kind =
    Kind::new("file_sink", &[WRITING, held_parts::SETTINGS, success::SETTINGS, overwrite::SETTINGS, S3])
        .with_pending_output();
/// The lookup table `file`.
pub const LOOKUP: Kind = Kind::new("file", &[formats::SCHEMA, READING, SCANNING, S3, RELOAD]);
/// `append_sink`.
pub const APPEND_SINK: Kind = Kind::new("append_sink", &[APPENDING]);

/// Files on a file system or in a bucket.
pub const FILESYSTEM: Connector = Connector {
    source: Some(&SOURCE),
    sink: Some(&SINK),
    lookup: Some(&LOOKUP),
    options: &[OPTIONS],
    formats: &[
        &formats::JSON,
        &formats::CSV,
        &formats::RAW,
        &formats::AVRO_FILES,
        &formats::PROTOBUF,
        &formats::PARQUET,
        &formats::DEBEZIUM_JSON,
        &formats::CANAL_JSON,
        &formats::MAXWELL_JSON,
        &formats::DEBEZIUM_AVRO_FILES,
    ],
    metadata: &[
        Metadata::new("path", || SqlType::String, "The absolute path, or the address in a bucket.")
            .sql("file.path"),
        Metadata::new("name", || SqlType::String, "The name of the file.").sql("file.name"),
        Metadata::new("size", || SqlType::BigInt, "Its size when it was opened.").sql("file.size"),
        Metadata::new("modification_time", || SqlType::TimestampLtz(6), "Its time when it was opened.")
            .sql("file.modification-time"),
    ],
    tables: Some(&FileTables),
    ..Connector::new("filesystem", "Files on a file system or in a bucket.")
};

/// Files that grow.
pub const APPEND: Connector = Connector {
    sink: Some(&APPEND_SINK),
    tables: None,
    ..Connector::new("append", "Files that grow with each checkpoint. Only job files have this connector.")
};
