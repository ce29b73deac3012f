//! The connectors `kafka` and `upsert-kafka`, with all their settings, options and metadata.

use weir_connector_kit::split_updates::IGNORE_REFUSED_UPDATES;
use weir_connector_spec::Takes::{
    Boolean, Choice, Duration, Ignored, Integer, Refused, Structure, Text, Texts,
};
use weir_connector_spec::{Connector, Kind, Metadata, Setting, SqlType, Takes, option, setting};
use weir_formats::options as formats;

use crate::table::{KafkaTables, headers_type};
use crate::{ids, jaas, java_properties};

/// How source and sink reach the brokers.
pub const CONNECTION: &[Setting] = &[
    setting("brokers", Texts, "`host:port`, or a list.").sql("properties.bootstrap.servers").required(),
    setting("properties", Structure, "Properties of the client, by their names in librdkafka."),
];

const KEYS: &[Setting] = &[
    setting("key", Texts, "The columns of the record key."),
    setting(
        "key_format",
        Structure,
        "`text`: one column as its text, several as a JSON object. `json`: always an object. Or a map with \
         a `format` and its settings.",
    )
    .or("text"),
    setting("upsert", Boolean, "A record replaces the row of its `key`, and a tombstone deletes it.")
        .or("false"),
];

const READING: &[Setting] = &[
    setting("topic", Texts, "A name or a list. `*` matches any text, and `?` one character.").required(),
    setting("topic_regex", Text, "Of these topics, only those whose whole name matches (no look-around)."),
    setting("format", Text, "The format of the values.").or("json"),
    setting("start", Structure, "`earliest`, `latest`, `group`, a time, or a map of offsets.").or("earliest"),
    setting("end", Structure, "`latest`, a time, or a map of offsets. Without it the source is unbounded."),
    setting(
        "group",
        Text,
        "A consumer group that receives the offsets of each checkpoint, and the last ones.",
    )
    .sql("properties.group.id"),
    setting("commit_offsets", Boolean, "`false` leaves the offsets of that group as they are.")
        .sql("properties.commit.offsets.on.checkpoint")
        .or("true"),
    setting(
        "offset_reset",
        Choice(&["earliest", "latest", "fail"]),
        "With `start: group`, where a partition starts whose committed offset is missing or outside it.",
    )
    .or("earliest"),
    setting(
        "isolation",
        Choice(&["read_committed", "read_uncommitted"]),
        "Whether open and aborted transactions are read too.",
    )
    .sql("properties.isolation.level")
    .or("read_committed"),
    setting(
        "discovery_interval",
        Duration,
        "How often to look for new partitions and topics, which are read from their start. Not with `end`.",
    )
    .or("5 min"),
    setting("lost_records", Choice(&["fail", "skip"]), "What follows if records are deleted unread.")
        .sql("scan.lost-records")
        .or("fail"),
    setting("metadata", Structure, "Columns of metadata, such as `{at: offset, truck: key}`."),
    setting("key_in_value", Boolean, "`false` reads the key columns from the record key.").or("true"),
];

const WRITING: &[Setting] = &[
    setting("topic", Text, "One topic. It must exist, unless the brokers create topics.").required(),
    setting("format", Text, "The format of the values.").or("json"),
    setting(
        "delivery",
        Choice(&["exactly_once", "at_least_once"]),
        "The guarantee. A job without checkpoints defaults to `at_least_once`.",
    )
    .or("exactly_once"),
    setting("timestamp", Text, "The column with the record's timestamp. Null means the time of arrival."),
    setting(
        "partition",
        Text,
        "The column with the partition. Null leaves it to the key. Not with `upsert`.",
    ),
    setting(
        "headers",
        Structure,
        "A column for each header, `{trace-id: trace}`, or one column with all. Nulls write no header.",
    ),
    setting("not_in_value", Texts, "Columns to leave out of the value, besides `partition` and `headers`."),
    setting("fixed_partitions", Boolean, "Each subtask sends its records without a key to one partition.")
        .or("false"),
    setting(crate::migrate::TAKES_UPSERTS, Boolean, "Set by SQL, for its plan. It changes no record.")
        .or("false")
        .internal(),
    IGNORE_REFUSED_UPDATES,
    // Each checkpoint costs each slot a transaction of some milliseconds.
    setting("slots", Integer(1, 256), "The maximum parallelism of an exactly-once sink.").or("8"),
    setting(
        ids::PREFIX,
        Text,
        "What the transactional ids and the groups of an exactly-once sink begin with.",
    )
    .sql("sink.transactional-id-prefix"),
    setting(crate::migrate::IGNORE_PREFIX, Boolean, "A job that 0.3 stored goes without that prefix.")
        .internal(),
    setting(ids::EARLIER_PREFIX, Text, "Set at a restore: the prefix of the job in the checkpoint."),
    setting(
        "max_record_bytes",
        Integer(100, RECORD_BYTES_MAX),
        "Longer records are bad. The topic's `max.message.bytes` must be slightly larger.",
    )
    .or("1000000"),
    setting(
        "max_request_bytes",
        Integer(100, RECORD_BYTES_MAX),
        "Replaces the default of `max_record_bytes`, if the topic tells its own limit (DESCRIBE_CONFIGS).",
    ),
    setting(
        "lost_marker",
        Choice(&["fail", "publish", "skip"]),
        "What happens to a savepoint's output whose marker has expired. `publish` may duplicate it, and \
         `skip` may lose it.",
    )
    .or("fail"),
];

const KEY_FORMATS: Takes = Choice(&["json", "csv", "avro", "avro-confluent", "raw"]);

const OPTIONS: &[Setting] = &[
    option("topic", Texts, "The topics, separated by `;`. A table that is written has one."),
    option("topic-pattern", Text, "A regular expression for the whole names of topics."),
    option("format", Text, "The format of the values. This or `value.format` is required."),
    option("value.format", Text, "The same."),
    option("value.fields-include", Choice(&["ALL", "EXCEPT_KEY"]), "Whether values have the key.").or("ALL"),
    option("key.format", KEY_FORMATS, "The format of the keys. Its options begin with `key.`."),
    option("key.fields", Texts, "Sets `key`."),
    option("key.fields-prefix", Text, "What the names of key columns have, and the fields of keys lack."),
    option(
        "properties.auto.offset.reset",
        Choice(&["earliest", "latest", "none"]),
        "Sets `offset_reset`; `none` is `fail`.",
    ),
    option(jaas::KEY, Text, "A login as Kafka's Java client takes it.").secret(),
    option(jaas::HANDLERS[0], Text, "Kafka's class for OIDC, or one of `aws-msk-iam-auth`."),
    option(jaas::HANDLERS[1], Text, "The same."),
    option(REQUEST_SIZE, Text, "Sets `max_request_bytes`, if it is above 1000000."),
    option(PROPERTIES, Text, "Sets `properties`."),
    option(
        "scan.startup.mode",
        Choice(&["group-offsets", "earliest-offset", "latest-offset", "timestamp", "specific-offsets"]),
        "Sets `start`. A table of `kafka` with a group defaults to `group-offsets`.",
    ),
    option("scan.startup.specific-offsets", Text, "`partition:0,offset:1250;partition:1,offset:980`."),
    option("scan.startup.timestamp-millis", Text, "Milliseconds since 1970."),
    option(
        "scan.bounded.mode",
        Choice(&["unbounded", "latest-offset", "timestamp", "specific-offsets"]),
        "Sets `end`.",
    ),
    option("scan.bounded.specific-offsets", Text, "As for the start."),
    option("scan.bounded.timestamp-millis", Text, "As for the start."),
    option("scan.topic-partition-discovery.interval", Duration, "Sets `discovery_interval`. 0 means never."),
    option("sink.delivery-guarantee", Choice(&["at-least-once", "exactly-once", "none"]), "Sets `delivery`."),
    option("sink.partitioner", Text, "`fixed` sets `fixed_partitions`. `default` and `round-robin` do not."),
    option("sink.transaction-naming-strategy", Ignored, ""),
    option("sink.buffer-flush.*", Ignored, "The sink writes each change that the query emits."),
];

/// The options that are passed to the client.
pub const PROPERTIES: &str = "properties.*";
/// The longest record, as Java's client names it.
pub(crate) const REQUEST_SIZE: &str = "properties.max.request.size";
/// The default of `max_record_bytes`, which suits that of brokers.
pub(crate) const USUAL_RECORD_BYTES: usize = 1_000_000;
/// A little less than librdkafka can send.
pub(crate) const RECORD_BYTES_MAX: i64 = 900_000_000;

const OF_UPSERTS: &[Setting] = &[
    option("key.fields", Refused, "the key is the PRIMARY KEY"),
    option("key.format", KEY_FORMATS, "The format of the keys.").required(),
];

const TEXT: fn() -> SqlType = || SqlType::String;
const TEXTS: fn() -> SqlType = || SqlType::Array(Box::new(SqlType::String));
const NUMBERS: fn() -> SqlType = || SqlType::Map(Box::new(SqlType::String), Box::new(SqlType::Int));
const TIME: fn() -> SqlType = || SqlType::TimestampLtz(3);

const METADATA: &[Metadata] = &[
    Metadata::new("topic", TEXT, "The record's topic."),
    Metadata::new("partition", || SqlType::Int, "Its partition.").writable(),
    Metadata::new("offset", || SqlType::BigInt, "Its offset."),
    Metadata::new("timestamp", TIME, "Its timestamp.").writable(),
    Metadata::new("key", TEXT, "Its key as text."),
    Metadata::new("headers", headers_type, "All headers. SQL also accepts a `MAP` to `BYTES` or `STRING`.")
        .writable(),
    Metadata::new("headers.*", TEXT, "The last header with this name.").writable(),
    Metadata::new("value.ingestion-timestamp", TIME, "Change events in JSON: when the change was processed."),
    Metadata::new("value.source.timestamp", TIME, "`debezium-json`: when the database made the change."),
    Metadata::new("value.source.database", TEXT, "`debezium-json`: the database."),
    Metadata::new("value.source.schema", TEXT, "`debezium-json`: the schema."),
    Metadata::new("value.source.table", TEXT, "`debezium-json`: the table."),
    Metadata::new("value.database", TEXT, "`canal-json`, `maxwell-json`: the database."),
    Metadata::new("value.table", TEXT, "`canal-json`, `maxwell-json`: the table."),
    Metadata::new("value.event-timestamp", TIME, "`canal-json`: when the database made the change."),
    Metadata::new("value.sql-type", NUMBERS, "`canal-json`: the JDBC type of each column."),
    Metadata::new("value.pk-names", TEXTS, "`canal-json`: the columns of the primary key."),
    Metadata::new("value.primary-key-columns", TEXTS, "`maxwell-json`: the columns of the primary key."),
];

/// `kafka_source`.
pub const SOURCE: Kind = Kind::new("kafka_source", &[CONNECTION, formats::SCHEMA, READING, KEYS]);
/// `kafka_sink`.
pub const SINK: Kind = Kind::new("kafka_sink", &[CONNECTION, WRITING, KEYS]).with_pending_output();

/// Topics of records.
pub const KAFKA: Connector = Connector {
    source: Some(&SOURCE),
    sink: Some(&SINK),
    options: &[java_properties::OPTIONS, OPTIONS],
    formats: formats::OF_MESSAGES,
    metadata: METADATA,
    tables: Some(&KafkaTables { is_upsert: false }),
    ..Connector::new("kafka", "Topics of Apache Kafka.")
};

/// Topics that represent tables.
pub const UPSERT_KAFKA: Connector = Connector {
    name: "upsert-kafka",
    help: "Topics of Apache Kafka in which a record replaces the row with its `PRIMARY KEY`.",
    options: &[OF_UPSERTS, java_properties::OPTIONS, OPTIONS],
    is_keyed: true,
    tables: Some(&KafkaTables { is_upsert: true }),
    ..KAFKA
};
