//! The formats with their settings and SQL options. Connectors list those that they have.

use weir_connector_spec::Takes::{Boolean, Choice, Ignored, Refused, Structure, Text, Texts};
use weir_connector_spec::time_zone::COLUMN_ZONES;
use weir_connector_spec::{Format, Setting, Takes, option, setting};

const FALSE: Takes = Choice(&["false"]);

/// The formats in which each record is a message.
pub const OF_MESSAGES: &[&Format] = &[
    &JSON,
    &CSV,
    &RAW,
    &AVRO,
    &AVRO_CONFLUENT,
    &PROTOBUF,
    &PROTOBUF_CONFLUENT,
    &DEBEZIUM_JSON,
    &CANAL_JSON,
    &MAXWELL_JSON,
    &DEBEZIUM_AVRO_CONFLUENT,
];

/// The columns of a source or lookup table.
pub const SCHEMA: &[Setting] =
    &[setting("schema", Structure, "A list of `name TYPE`. SQL takes the table's columns.").required()];

/// How text is read.
pub const CONVERT: &[Setting] = &[
    setting("convert", Choice(&["flink_or_null"]), "Sources: a value that does not fit is read as null."),
    COLUMN_ZONES,
];
const LENIENT: &[Setting] = &[option("ignore-parse-errors", Boolean, "Sets `convert: flink_or_null`.")];
const TIMESTAMPS: &[Setting] =
    &[setting("timestamps", Structure, "Sinks: a pattern for each timestamp column, by its path.")];
const OMIT_NULLS: &[Setting] =
    &[setting("omit_nulls", Boolean, "Sinks: leaves out null columns, and null fields of rows.").or("false")];

/// How JSON is read.
pub const JSON_READ: &[Setting] = &[
    setting(
        "unknown_fields",
        Choice(&["ignore", "refuse"]),
        "Sources: `refuse` makes a record with an undeclared field bad.",
    )
    .or("ignore"),
    setting(
        "missing_fields",
        Choice(&["allow", "refuse"]),
        "Sources: `refuse` makes a record that lacks a declared field bad.",
    )
    .or("allow"),
];
const STRICT: &[Setting] = &[option("fail-on-missing-field", Boolean, "Sets `missing_fields: refuse`.")];
/// The row of a deletion may have only its key.
const NEVER_STRICT: &[Setting] = &[option("fail-on-missing-field", FALSE, "A missing field is null.")];
const JSON_OPTIONS: &[Setting] = &[
    option("timestamp-format.standard", Choice(&["SQL", "ISO-8601"]), "How sinks write timestamps.")
        .or("SQL"),
    option("encode.ignore-null-fields", Boolean, "Sinks: sets `omit_nulls`."),
    option("encode.decimal-as-plain-number", Text, "Decimals never have an exponent, as with `true`."),
    option("decode.json-parser.enabled", Ignored, ""),
    option("map-null-key.*", Ignored, "A null key is written as the empty text."),
];

/// The syntax of CSV, for reading and writing.
pub const CSV_SYNTAX: &[Setting] = &[
    setting("delimiter", Text, "The field separator. File sources find it from a header.")
        .sql("field-delimiter")
        .or(","),
    setting("null", Text, "The text that stands for null; by default an empty field.").sql("null-literal"),
    setting("quote", Text, "`none` makes quotes ordinary characters.").sql("quote-character").or("\""),
    setting(
        "escape",
        Text,
        "Makes the next character ordinary; `n`, `r`, `t` and `0` mean what they do in C.",
    )
    .sql("escape-character"),
    setting("comments", Boolean, "Skips lines that begin with `#`, without a header. On Kafka they are bad.")
        .sql("allow-comments")
        .or("false"),
    setting("item_delimiter", Text, "Separates the items of an `ARRAY` or `ROW`. Only SQL reads them.")
        .sql("array-element-delimiter")
        .or(";"),
];
const CSV_OPTIONS: &[Setting] = &[
    option("disable-quote-character", Boolean, "Sets `quote: none`."),
    option(
        "write-bigdecimal-in-scientific-notation",
        Text,
        "Decimals never have an exponent, as with `false`.",
    ),
    option("allow-trailing-comma", Choice(&["true"]), "The rows of a file may end with a delimiter."),
    option("empty-string-as-null", FALSE, "An empty `null-literal` reads empty strings as null."),
    option("fail-on-missing-columns", Choice(&["true"]), "A row with too few fields is a bad record."),
    option("ignore-first-line", FALSE, "`'weir.header' = 'true'` reads files with a header."),
    option("ignore-trailing-unmappable", FALSE, "Declare a column for each field."),
    option("trim-spaces", FALSE, "`'weir.source.padding' = 'skip'` trims the fields of files."),
];

const CHANGES: &[Setting] = &[setting(
    "key",
    Texts,
    "Sources: the columns that identify a row; without them, events must have the whole old row. SQL takes \
     the `PRIMARY KEY`.",
)];
const TIME_UNIT: &[Setting] = &[setting(
    "time_unit",
    Structure,
    "Sources: `millis`, `micros` or `nanos`, or a map of these by column, for times without a schema.",
)
.in_sql()];
const INCLUDES: &[Setting] = &[
    setting("include_database", Text, "A regular expression for the databases whose events are read.")
        .sql("database.include"),
    setting("include_table", Text, "A regular expression for the tables whose events are read.")
        .sql("table.include"),
];

const REGISTRY: &[Setting] = &[
    setting("schema_registry", Structure, "The registry's address, or a map of the settings below."),
    setting("schema_registry.url", Texts, "The registry's address, or a list."),
    setting("schema_registry.user", Text, "The user of basic authentication."),
    setting("schema_registry.password", Text, "Its password, as a reference.").secret(),
    setting("schema_registry.token", Text, "A bearer token, as a reference.")
        .sql("bearer-auth.token")
        .secret(),
    setting("schema_registry.ca", Text, "A PEM file with authorities besides the system's.")
        .sql("ssl.ca.location"),
    setting("schema_registry.certificate", Text, "A PEM file with the client's certificate and key.")
        .sql("ssl.certificate.location"),
    setting(
        "schema_registry.subject",
        Text,
        "The subject that a sink registers in, or those that a source checks; by default `<topic>-value`.",
    )
    .sql("subject"),
];
const REGISTRY_READ: &[Setting] = &[
    setting(
        "schema_registry.removed_columns",
        Texts,
        "Sources: columns that are null once writers drop them.",
    ),
    setting(
        "schema_registry.accepted_versions",
        Structure,
        "Sources: the baseline of each subject, such as `{trucks-value: 4}`; by default the newest.",
    )
    .sql("accepted-versions"),
];
const REGISTRY_WRITTEN: &[Setting] = &[
    setting(
        "schema_registry.record",
        Text,
        "Sinks: the name of the record; by default the topic's, or Flink's in SQL's Avro.",
    )
    .sql("record"),
    setting("schema_registry.register", Boolean, "Sinks: `false` requires a registered schema.").or("true"),
];
const REGISTRY_OPTIONS: &[Setting] = &[
    option("url", Text, "Sets `schema_registry.url`, with addresses separated by `,`."),
    option("schema-registry.url", Text, "An older name of `url`."),
    option("schema-registry.subject", Text, "An older name of `subject`."),
    option("ssl.truststore.*", Refused, "give the format 'ssl.ca.location', with a file in PEM"),
    option("ssl.keystore.*", Refused, "give the format 'ssl.certificate.location', with a file in PEM"),
    option("properties*", Refused, "use the format's own options; `weir connectors` lists them"),
    option("removed-columns", Texts, "Sets `schema_registry.removed_columns`."),
    option("basic-auth.credentials-source", Choice(&["USER_INFO"]), "Where the login is."),
    option("basic-auth.user-info", Text, "`user:${env:NAME}`.").secret(),
    option("bearer-auth.credentials-source", Choice(&["STATIC_TOKEN"]), "Where the token is."),
];

const AVRO_SCHEMA: &[Setting] = &[setting(
    "avro_schema",
    Text,
    "The JSON of the schema that a sink writes, or that wrote plain messages. SQL derives it from the table.",
)];
const AVRO_LEGACY: &[Setting] = &[setting(
    "keep_legacy_schema",
    Boolean,
    "Sinks: a subject or unfinished file with the legacy schema keeps it. True unless you give the schema.",
)
.in_sql()];
const AVRO_OPTIONS: &[Setting] = &[
    option("schema", Text, "Sets `avro_schema`."),
    option("timestamp_mapping.legacy", Boolean, "`false` makes a `TIMESTAMP` a local timestamp.").or("true"),
    option("time-mapping.as-number", FALSE, "Declare a time of day as `TIME`."),
    option("encoding", Choice(&["binary"]), "Avro's JSON encoding is not supported."),
];
const PROTOBUF_READ: &[Setting] = &[setting(
    "schema_registry.counts_map_entries",
    Boolean,
    "Sources: whether writers count the entries of maps when they name a nested type.",
)
.sql("counts-map-entries")];

const PROTO_FILE: Setting = setting(
    "proto_file",
    Text,
    "A `.proto` file or descriptor set, which is read when the job is submitted.",
)
.in_sql();
const PROTOBUF_SCHEMA: &[Setting] = &[
    setting("proto", Text, "The text of the `.proto` file.").in_sql(),
    #[cfg(feature = "schemas")]
    PROTO_FILE.embedded_by(crate::protobuf::embed_file),
    #[cfg(not(feature = "schemas"))]
    PROTO_FILE,
    setting("descriptor_set", Text, "A descriptor set in Base64. The job carries its `proto_file` as this.")
        .in_sql(),
    setting("message", Text, "The message type, or its class in Java; by default the first.")
        .sql("message-class-name"),
];
const PROTOBUF_DEFAULTS: &[Setting] =
    &[setting("read_defaults", Boolean, "Sources: absent fields have their defaults, and are not null.")
        .sql("read-default-values")
        .or("false")];
const PROTOBUF_OPTIONS: &[Setting] = &[
    option("ignore-parse-errors", Ignored, "A message that cannot be read is a bad record."),
    option("write-null-string-literal", Refused, "replace the nulls within arrays and maps in the query"),
];

const fn with_registry(name: &'static str, word: &'static str) -> Format {
    Format {
        read: &[REGISTRY, REGISTRY_READ],
        written: &[REGISTRY, REGISTRY_WRITTEN],
        options: &[REGISTRY_OPTIONS],
        ..Format::new(name, word)
    }
}

/// One JSON object for each record, or an array of them.
pub const JSON: Format = Format {
    read: &[JSON_READ, CONVERT],
    written: &[TIMESTAMPS, OMIT_NULLS],
    options: &[LENIENT, STRICT, JSON_OPTIONS],
    is_text: true,
    ..Format::new("json", "json")
};
/// Separated values.
pub const CSV: Format = Format {
    read: &[CSV_SYNTAX, CONVERT],
    written: &[CSV_SYNTAX, TIMESTAMPS],
    options: &[LENIENT, CSV_OPTIONS],
    is_text: true,
    ..Format::new("csv", "csv")
};
/// How raw records are read.
pub const RAW_READ: &[Setting] = &[setting(
    "invalid_utf8",
    Choice(&["refuse", "replace"]),
    "Sources: `replace` gives a `STRING` the character U+FFFD for bytes that are not UTF-8.",
)
.or("refuse")];
/// The whole record as one column.
pub const RAW: Format = Format {
    read: &[RAW_READ],
    options: &[&[
        option("charset", Choice(&["UTF-8"]), "For another, declare `BYTES` and call `DECODE`."),
        option("endianness", Ignored, ""),
        option("line-delimiter", Refused, "a record is one row; cut it with UNNEST(SPLIT(...))"),
    ]],
    ..Format::new("raw", "raw")
};
/// Debezium's events in JSON.
pub const DEBEZIUM_JSON: Format = Format {
    name: "debezium-json",
    word: "debezium-json",
    read: &[CHANGES, TIME_UNIT, CONVERT],
    options: &[
        LENIENT,
        NEVER_STRICT,
        JSON_OPTIONS,
        &[option("schema-include", Boolean, "Sources read both forms.")],
    ],
    has_changes: true,
    ..JSON
};
/// Canal's events.
pub const CANAL_JSON: Format = Format {
    read: &[CHANGES, INCLUDES, TIME_UNIT, CONVERT],
    options: &[LENIENT, NEVER_STRICT, JSON_OPTIONS],
    is_text: true,
    has_changes: true,
    ..Format::new("canal-json", "canal-json")
};
/// Maxwell's events.
pub const MAXWELL_JSON: Format = Format { name: "maxwell-json", word: "maxwell-json", ..CANAL_JSON };
/// Avro's container files.
pub const AVRO_FILES: Format = Format {
    read: &[],
    options: &[
        AVRO_OPTIONS,
        &[option("codec", Choice(&["null", "deflate", "snappy", "zstandard"]), "Files: sets `compression`.")],
    ],
    ..AVRO
};
/// Messages of Avro without the id of a schema.
pub const AVRO: Format = Format {
    read: &[AVRO_SCHEMA],
    written: &[AVRO_SCHEMA, AVRO_LEGACY],
    options: &[AVRO_OPTIONS],
    ..Format::new("avro", "avro")
};
/// Debezium's events in Avro's container files.
pub const DEBEZIUM_AVRO_FILES: Format =
    Format { read: &[CHANGES], has_changes: true, ..Format::new("debezium-avro", "debezium-avro") };
/// Messages of Protobuf without the id of a schema. In files, each comes after its length.
pub const PROTOBUF: Format = Format {
    read: &[PROTOBUF_SCHEMA, PROTOBUF_DEFAULTS],
    written: &[PROTOBUF_SCHEMA],
    options: &[PROTOBUF_OPTIONS],
    ..Format::new("protobuf", "protobuf")
};
/// Parquet files.
pub const PARQUET: Format = Format {
    options: &[&[
        option("utc-timezone", Choice(&["true"]), "Timestamps are in UTC."),
        option("timestamp.time.unit", Choice(&["micros"]), "Timestamps are written in microseconds."),
        option("write.int64.timestamp", Choice(&["true"]), "Timestamps are not written as INT96."),
        option("batch-size", Ignored, ""),
        option("block.size", Ignored, "A row group has at most 64 MiB and 262,144 rows."),
        option("bloom.filter.*", Ignored, "Files have no Bloom filters."),
        option("compression", Text, "Sets `parquet_compression`."),
        option("compression.*", Ignored, "Each codec has its usual level."),
        option("dictionary.page.size", Ignored, "A dictionary has about 1 MiB at most."),
        option("enable.dictionary", Ignored, "All columns but floats and timestamps have dictionaries."),
        option("page.*", Ignored, "A page has about 1 MiB at most."),
        option("validation", Ignored, ""),
        option("writer.*", Ignored, "Files have pages of version 1, and no padding."),
    ]],
    ..Format::new("parquet", "parquet")
};
/// Avro whose schemas are in a registry.
pub const AVRO_CONFLUENT: Format = Format {
    written: &[REGISTRY, REGISTRY_WRITTEN, AVRO_SCHEMA, AVRO_LEGACY],
    options: &[REGISTRY_OPTIONS, AVRO_OPTIONS],
    ..with_registry("avro-confluent", "avro")
};
/// Protobuf whose schemas are in a registry.
pub const PROTOBUF_CONFLUENT: Format = Format {
    read: &[REGISTRY, REGISTRY_READ, PROTOBUF_READ],
    ..with_registry("protobuf-confluent", "protobuf")
};
/// Debezium's events in Avro whose schemas are in a registry.
pub const DEBEZIUM_AVRO_CONFLUENT: Format = Format {
    read: &[CHANGES, REGISTRY, REGISTRY_READ],
    written: &[],
    options: &[
        REGISTRY_OPTIONS,
        &[option("schema", Ignored, "Events are read by their schemas in the registry.")],
    ],
    has_changes: true,
    ..with_registry("debezium-avro-confluent", "debezium-avro")
};
