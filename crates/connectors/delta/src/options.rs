//! The connector `delta`, with all its settings and options, and how a SQL table becomes settings.

use weir_connector_kit::pruning::NEEDED_PARTITIONS;
use weir_connector_kit::split_updates::IGNORE_REFUSED_UPDATES;
use weir_connector_spec::Takes::{
    Boolean, Choice, Duration, Ignored, Integer, Refused, Structure, Text, Texts,
};
use weir_connector_spec::time_zone::TIME_ZONE;
use weir_connector_spec::{
    Accepts, Connector, Draft, Kind, Result, Scan, Setting, SqlTable, TableRules, option, setting, texts,
};
use weir_formats::parquet::TableTypes;

const TABLE: &[Setting] = &[
    setting("table_path", Text, "The table's directory, on a file system or in a bucket.")
        .path()
        .required()
        .in_sql(),
    setting("s3.*", Text, "How a bucket is reached; by default as the job's keys say."),
    setting("gs.storage.root.url", Text, "Another server for `gs://`; by default as the job's key says."),
    setting("azure.endpoint", Text, "Another server for `abfss://`; by default as the job's key says."),
    TIME_ZONE,
];

const READING: &[Setting] = &[
    setting(
        "mode",
        Choice(&["batch", "streaming"]),
        "`batch` reads one version; `streaming` follows appends.",
    )
    .or("batch")
    .in_sql(),
    setting("version", Integer(0, i64::MAX), "`batch`: the version to read; by default the newest.")
        .sql("versionAsOf"),
    setting(
        "starting_version",
        Text,
        "`streaming`: reads only the rows that this version and later ones add. `latest` is the next one.",
    )
    .sql("startingVersion"),
    setting("poll_interval", Duration, "`streaming`: how often to look for a new version.")
        .or("1 s")
        .sql("updateCheckIntervalMillis"),
    setting(
        "skip_change_commits",
        Boolean,
        "`streaming`: skips versions that delete or change rows, like an overwrite, with the rows they add.",
    )
    .or("false")
    .sql("skipChangeCommits"),
    setting("time_ordered", Boolean, "Declares that the files follow each other in event time.")
        .or("false")
        .in_sql(),
    NEEDED_PARTITIONS,
];

const WRITING: &[Setting] = &[
    setting("partition_by", Texts, "The partition columns; by default those that the table has."),
    setting("upsert_key", Texts, "Keeps one row for each value of these columns. SQL sets the primary key."),
    setting(
        "overwrite",
        Boolean,
        "Replaces the partitions that the input has rows for, in one commit at its end: `INSERT OVERWRITE`.",
    )
    .or("false"),
    setting(
        "overwrite_partition",
        Structure,
        "`overwrite`: a map of partition columns to the values that all rows have. If it has all such \
         columns, an input without rows empties the partition. SQL sets the values after `PARTITION`.",
    ),
    setting(
        "unchanged_since_version",
        Integer(-1, i64::MAX),
        "`overwrite`: fails if a later version has changed rows of a replaced partition. By default the \
         newest at submission; -1 if there is no table.",
    )
    .in_sql(),
    setting(
        "ignore_rollbacks",
        Boolean,
        "Goes on without the published rows of a restored or replaced table.",
    )
    .or("false")
    .in_sql(),
    IGNORE_REFUSED_UPDATES,
    setting("maintenance", Boolean, "Merges small files, and deletes versions that have expired.")
        .or("true")
        .in_sql(),
    setting("target_file_bytes", Integer(1024, 1 << 30), "The size up to which small files are merged.")
        .or("67108864")
        .in_sql(),
    setting(
        "retention",
        Duration,
        "How long old versions stay readable, at least `1 h`. By default as the table says; 7 days for a \
         new one.",
    )
    .in_sql(),
];

const OPTIONS: &[Setting] = &[
    option("timestamp-ntz", Boolean, "Creates `TIMESTAMP` columns as `timestamp_ntz`, not as `timestamp`."),
    option("timestampAsOf", Refused, "name a version with `versionAsOf`"),
    option("startingTimestamp", Refused, "name a version with `startingVersion`"),
    option("ignoreDeletes", Refused, "set `skipChangeCommits`"),
    option("ignoreChanges", Refused, "it would repeat rows; read a table that is only appended to"),
    option("columnNames", Refused, "declare only the columns to read"),
    option("delta.*", Refused, "set `retention`, and other table properties with another client"),
    option("updateCheckDelayMillis", Ignored, ""),
    option("parquetBatchSize", Ignored, ""),
];

/// `delta_source`.
pub const SOURCE: Kind = Kind::new("delta_source", &[weir_formats::options::SCHEMA, TABLE, READING]);
/// `delta_sink`.
pub const SINK: Kind = Kind::new("delta_sink", &[TABLE, WRITING, TableTypes::SETTINGS]).with_pending_output();

/// Tables of Delta Lake.
pub static DELTA: Connector = Connector {
    source: Some(&SOURCE),
    sink: Some(&SINK),
    options: &[OPTIONS],
    is_keyed: true,
    tables: Some(&DeltaTables),
    ..Connector::new("delta", "Tables of Delta Lake, on a file system or in S3.")
};

struct DeltaTables;

impl TableRules for DeltaTables {
    fn is_partitioned(&self, _table: &SqlTable<'_>) -> bool {
        true
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        let mode = ["weir.source.mode", "weir.mode", "mode"].iter().find_map(|key| table.option(key));
        let follows = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("streaming"));
        Scan { is_bounded: !follows, has_changes: false, has_watermark_per_row: follows }
    }

    fn accepts(&self, table: &SqlTable<'_>) -> Accepts {
        match table.primary_key {
            [] => Accepts::NewRows(" unless it has a PRIMARY KEY"),
            _ => Accepts::Upserts,
        }
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        let table = draft.table;
        for (name, columns) in [("partition_by", table.partitioned_by), ("upsert_key", table.primary_key)] {
            if !columns.is_empty() {
                draft.set(name, texts(columns));
            }
        }
        TableTypes::set_maps(draft);
        if table.option("timestamp-ntz").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            TableTypes::set_zoneless(draft);
        }
        Ok(())
    }
}
