//! The options of reading.
//!
//! **Source**: `FlinkReadOptions` of Apache Iceberg. Those that skip snapshots have Spark's names.

use weir_connector_kit::pruning::NEEDED_PARTITIONS;
use weir_connector_spec::Takes::{Boolean, Choice, Duration, Ignored, Integer, Refused, Text};
use weir_connector_spec::{Draft, Setting, SqlTable, Takes, option, setting};

use crate::source_settings::STRATEGIES;

const ID: Takes = Integer(i64::MIN, i64::MAX);
const TIME: Takes = Integer(0, i64::MAX);

pub const SETTINGS: &[Setting] = &[
    setting("snapshot_id", ID, "The snapshot to read; by default the current one.").in_sql(),
    setting(
        "as_of_timestamp_ms",
        TIME,
        "Reads the snapshot that was current then, in milliseconds since 1970.",
    )
    .sql("as-of-timestamp"),
    setting("branch", Text, "Reads or follows this branch.").in_sql(),
    setting("tag", Text, "Reads the snapshot with this tag.").in_sql(),
    setting("streaming", Boolean, "Follows the table, and reads what is appended.").or("false").in_sql(),
    setting("starting_strategy", Choice(STRATEGIES), "Where that begins; by default with the whole table.")
        .in_sql(),
    setting("start_snapshot_id", ID, "Reads the appends after this snapshot; with a strategy also its own.")
        .in_sql(),
    setting("start_tag", Text, "The same, by a tag.").in_sql(),
    setting("start_timestamp_ms", TIME, "Reads the appends from then on, in milliseconds since 1970.")
        .sql("start-snapshot-timestamp"),
    setting("end_snapshot_id", ID, "The last snapshot whose appends are read.").in_sql(),
    setting("end_tag", Text, "The same, by a tag.").in_sql(),
    setting("monitor_interval", Duration, "How often to look for new snapshots.").or("60 s").in_sql(),
    setting(
        "max_allowed_planning_failures",
        Integer(-1, i64::MAX),
        "How many looks in a row may fail before the task restarts; -1 for all.",
    )
    .or("3")
    .in_sql(),
    setting("skip_overwrites", Boolean, "Skips snapshots that change rows, with the rows that they add.")
        .or("false")
        .sql("streaming-skip-overwrite-snapshots"),
    setting("skip_deletes", Boolean, "Skips snapshots that only delete rows.")
        .or("false")
        .sql("streaming-skip-delete-snapshots"),
    setting("time_ordered", Boolean, "Declares that the files follow each other in event time.")
        .or("false")
        .in_sql(),
    NEEDED_PARTITIONS,
];

const BY_ROWS: &str = "Watermarks come from the rows, by the table's WATERMARK.";

pub const OPTIONS: &[Setting] = &[
    option("limit", Refused, "write `LIMIT` in the query"),
    option("case-sensitive", Ignored, "A column must have the case that it has in the table."),
    option("include-column-stats", Ignored, ""),
    option("max-planning-snapshot-count", Ignored, ""),
    option("split-*", Ignored, ""),
    option("watermark-column", Ignored, BY_ROWS),
    option("watermark-column-time-unit", Ignored, BY_ROWS),
];

pub fn is_streaming(table: &SqlTable<'_>) -> bool {
    let given =
        ["weir.streaming", "weir.source.streaming", "streaming"].iter().find_map(|key| table.option(key));
    given.is_some_and(|is| is.eq_ignore_ascii_case("true"))
}

/// Leaves out what has no effect on a batch read.
pub fn translate(draft: &mut Draft<'_>) {
    if !is_streaming(draft.table) {
        draft.settings.retain(|name, _| !matches!(name.as_str(), "streaming" | "monitor_interval"));
    }
}
