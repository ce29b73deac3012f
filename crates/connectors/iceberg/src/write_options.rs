//! The settings and SQL options of the sink.
//!
//! **Source**: `FlinkWriteOptions` of Apache Iceberg.

use std::collections::BTreeMap;

use weir_connector_kit::split_updates::IGNORE_REFUSED_UPDATES;
use weir_connector_spec::Takes::{Boolean, Choice, Ignored, Integer, Structure, Text, Texts};
use weir_connector_spec::{Draft, Setting, SqlProblem, SqlTable, option, setting, text, texts};
use weir_core::Value;

use crate::access_options::catalog_type;
use crate::catalog::{METADATA_PATH_KEY, UNUSED_METADATA_PATH};
use crate::definition::{UPSERTS_KEY, is_on};

pub const SETTINGS: &[Setting] = &[
    setting(
        "partition_by",
        Texts,
        "Columns, or transforms like `days(t)` and `bucket(16, id)`; by default the table's partitioning.",
    ),
    setting(
        "primary_key",
        Texts,
        "The key of updates and upserts; by default the table's identifier fields.",
    ),
    setting(
        "upsert_enabled",
        Boolean,
        "Whether an input without updates replaces rows too; by default if it has a primary key.",
    )
    .in_sql(),
    IGNORE_REFUSED_UPDATES,
    setting(
        "ignore_rollbacks",
        Boolean,
        "Goes on without the published rows of a rolled back or replaced table.",
    )
    .or("false")
    .in_sql(),
    setting("maintenance", Boolean, "Merges the sink's manifests, and expires its old snapshots.")
        .or("true")
        .in_sql(),
    setting(
        "compaction_enabled",
        Boolean,
        "Merges data files; by default only for upserts with `maintenance`.",
    )
    .in_sql(),
    setting(
        "target_file_bytes",
        Integer(1, i64::MAX),
        "The size up to which files are merged; by default `write.target-file-size-bytes`, or 64 MiB.",
    )
    .sql("target-file-size-bytes"),
    setting("table_properties", Structure, "A map of properties for a table that the sink creates."),
];

const PROPERTY: &str = "A property for a table that the sink creates.";
const BY_SUBTASK: &str = "Upserts go to subtasks by their key, and other rows to any subtask.";
const ZSTD: &str = "Data files have ZSTD, and row groups of 131,072 rows.";
const COMPACTION: &str = "flink-maintenance.rewrite.enabled";

pub const OPTIONS: &[Setting] = &[
    option(UPSERTS_KEY, Boolean, "Turns upserts on or off. `true` is also a property of a new table."),
    option("overwrite-enabled", Choice(&["false"]), "To replace partitions, use the connector `delta`."),
    option("write-parallelism", Text, "The same as `sink.parallelism`, and wins."),
    option(COMPACTION, Boolean, "The same as `compaction-enabled`, and wins."),
    option("write.distribution-mode", Ignored, BY_SUBTASK),
    option("write.target-file-size-bytes", Ignored, "Write 'target-file-size-bytes'."),
    option("write.parquet.*", Ignored, ZSTD),
    option("write.*", Text, PROPERTY),
    option("read.*", Text, PROPERTY),
    option("commit.*", Text, PROPERTY),
    option("history.*", Text, PROPERTY),
    option("gc.*", Text, PROPERTY),
    option("engine.*", Text, PROPERTY),
    option("distribution-mode", Ignored, BY_SUBTASK),
    option("range-distribution-*", Ignored, BY_SUBTASK),
    option("compression-*", Ignored, ZSTD),
    option("parquet-format-version", Ignored, "Data files have pages of version 1."),
    option("table-refresh-interval", Ignored, ""),
    option("uid-suffix", Ignored, ""),
    option("flink-maintenance.*", Ignored, "The sink follows 'maintenance' and the table's properties."),
    option("flink.max-continuous-empty-commits", Ignored, ""),
];

/// Java's clients refuse to commit to a table of a `hadoop` catalog that has this property.
pub fn unused_metadata_path(table: &SqlTable<'_>) -> Option<SqlProblem> {
    let is_unused = table.option(METADATA_PATH_KEY).is_some() && catalog_type(table) == Ok("hadoop");
    is_unused.then(|| table.wrong(METADATA_PATH_KEY, UNUSED_METADATA_PATH))
}

/// Sets what no single option gives.
pub fn complete(draft: &mut Draft<'_>) {
    let table = draft.table;
    for (name, columns) in [("partition_by", table.partitioned_by), ("primary_key", table.primary_key)] {
        if !columns.is_empty() {
            draft.set(name, texts(columns));
        }
    }
    if let Some(value) = table.option(COMPACTION) {
        draft.put(COMPACTION, &["compaction_enabled"], text(value));
    }
    // As in Flink, its case does not count.
    if let Some(Value::Text(is)) = draft.settings.get_mut("upsert_enabled") {
        is.make_ascii_lowercase();
    }
    let upserts = table.option(UPSERTS_KEY).map(|value| is_on(Some(value)));
    if upserts == Some(false) && !draft.settings.contains_key("upsert_enabled") {
        draft.put(UPSERTS_KEY, &["upsert_enabled"], Value::Bool(false));
    }
    let is_property = |key: &str| {
        key == UPSERTS_KEY && upserts == Some(true)
            || weir_connector_spec::check::declared(table, key).is_some_and(|of| of.help == PROPERTY)
    };
    let given = table.options.iter().filter(|(key, _)| is_property(key));
    let mut properties = BTreeMap::from_iter(given.map(|(key, (value, _))| (key.clone(), text(value))));
    if unused_metadata_path(table).is_some() {
        properties.remove(METADATA_PATH_KEY);
    }
    if !properties.is_empty() {
        draft.set("table_properties", Value::Map(properties));
    }
}
