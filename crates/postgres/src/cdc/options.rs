//! The settings that the sources declare alike, and the rules of their SQL tables (pure).

use std::collections::BTreeSet;
use std::time::Duration;

use weir_connector_spec::{Draft, Scan, Setting, SqlTable, Takes, setting, texts};
use weir_core::{Settings, Value};

/// The setting that SQL adds to a source whose names are patterns.
pub const KEY_BY_TABLE: &str = "key_by_table";

/// A server gives a sign of life once a second.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// The setting `connect_timeout`.
pub const CONNECT_TIMEOUT: Setting =
    setting("connect_timeout", Takes::Duration, "The wait for a connection.")
        .sql("connect.timeout")
        .or("30 s");
/// The setting `silence_timeout`.
pub const SILENCE_TIMEOUT: Setting =
    setting("silence_timeout", Takes::Duration, "A server that is silent for so long restarts the job.")
        .in_sql()
        .or("2 min");
/// The setting `truncate`.
pub const TRUNCATE: Setting = setting(
    "truncate",
    Takes::Choice(&["fail", "ignore"]),
    "Whether `TRUNCATE` or a dropped partition stops the job, or leaves its rows.",
)
.in_sql()
.or("fail");
/// The setting `time_ordered`.
pub const TIME_ORDERED: Setting = setting(
    "time_ordered",
    Takes::Boolean,
    "Lets the watermark follow the snapshot, whose rows can then be late.",
)
.in_sql()
.or("false");
/// The setting `page_rows`.
pub const PAGE_ROWS: Setting =
    setting("page_rows", Takes::Integer(1, 10_000_000), "Rows per query of the snapshot.")
        .sql("scan.incremental.snapshot.chunk.size")
        .or("8096");

/// Records a problem if a healthy server could be silent for so long.
pub fn check_silence_timeout(settings: &Settings<'_>, timeout: Duration) {
    if timeout < SILENCE_MIN {
        settings.problem(SILENCE_TIMEOUT.name, "expected at least 2 s");
    }
}

/// A table has changes and never ends, unless it is only a snapshot.
pub fn scan(table: &SqlTable<'_>) -> Scan {
    let keys = ["weir.start", "weir.source.start", "scan.startup.mode"];
    let start = keys.into_iter().find_map(|key| table.option(key));
    let is_bounded = start.is_some_and(|start| start.eq_ignore_ascii_case("snapshot"));
    Scan { is_bounded, has_changes: !is_bounded, ..Scan::default() }
}

/// Gives a source the columns that are `read`, and its key. If its name `is_pattern`, the columns with the
/// names of its tables join the key.
pub fn set_columns(draft: &mut Draft<'_>, read: &BTreeSet<&str>, is_pattern: bool) {
    let table = draft.table;
    let is_needed = |name: &str| read.contains(name) || table.primary_key.iter().any(|key| key == name);
    draft.set_schema(table.columns_to_read(is_needed, &[]));
    if !table.primary_key.is_empty() {
        draft.set("key", texts(table.primary_key));
        if is_pattern && table.metadata.iter().any(|column| column.key.ends_with("_name")) {
            draft.set(KEY_BY_TABLE, Value::Bool(true));
        }
    }
}
