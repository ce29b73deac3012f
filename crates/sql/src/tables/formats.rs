//! Flink's formats and their options as settings of Weir's sources and sinks. Files and Kafka both use it. It
//! must not know where the records are.

use std::collections::BTreeMap;

use weir_core::Value;

use super::draft::{Draft, structured};
use super::{connector, option, physical, primary_key, wrong};
use crate::catalog::Table;
use crate::job::{text, texts};
use crate::problem::Result;
use crate::sql_type::{Column, SqlType};

/// The formats of files and of Kafka: Flink's name and Weir's.
const OF_FILES: [(&str, &str); 7] = [
    ("json", "json"),
    ("csv", "csv"),
    ("raw", "raw"),
    ("avro", "avro"),
    ("parquet", "parquet"),
    ("debezium-json", "debezium-json"),
    ("debezium-avro", "debezium-avro"),
];
const OF_KAFKA: [(&str, &str); 7] = [
    ("json", "json"),
    ("csv", "csv"),
    ("raw", "raw"),
    ("avro-confluent", "avro"),
    ("protobuf-confluent", "protobuf"),
    ("debezium-json", "debezium-json"),
    ("debezium-avro-confluent", "debezium-avro"),
];

/// The options of CSV that are a setting as they are.
const CSV_SYNTAX: [(&str, &str); 4] = [
    ("quote-character", "quote"),
    ("escape-character", "escape"),
    ("array-element-delimiter", "item_delimiter"),
    ("allow-comments", "comments"),
];

fn key(table: &Table) -> &'static str {
    if option(table, "value.format").is_some() { "value.format" } else { "format" }
}

/// The format of a table, as it was written.
pub(super) fn name(table: &Table) -> &str {
    option(table, key(table)).unwrap_or_default()
}

/// The format of a table, if its connector has formats.
pub(super) fn checked_name(table: &Table) -> Result<Option<&'static str>> {
    Ok(both_names(table)?.map(|(of_flink, _)| of_flink))
}

fn both_names(table: &Table) -> Result<Option<(&'static str, &'static str)>> {
    let formats: &[_] = match connector(table) {
        "filesystem" => &OF_FILES,
        "kafka" | "upsert-kafka" => &OF_KAFKA,
        _ => return Ok(None),
    };
    let names: Vec<&str> = formats.iter().map(|(name, _)| *name).collect();
    match formats.iter().find(|(known, _)| *known == name(table)) {
        Some(both) => Ok(Some(*both)),
        None => {
            let problem = wrong(table, key(table), format!("expected one of {}", names.join(", ")));
            Err(problem.near(name(table), names))
        }
    }
}

/// An option of the format, and its whole key.
fn own<'a>(table: &'a Table, short: &str) -> Option<(String, &'a str)> {
    let keys = ["value.", ""].map(|prefix| format!("{prefix}{}.{short}", name(table)));
    keys.into_iter().find_map(|key| option(table, &key).map(|value| (key, value)))
}

/// Whether records must be read whole, because their fields have no names.
pub(super) fn needs_all_columns(table: &Table) -> bool {
    matches!(name(table), "csv" | "raw")
}

/// Whether records have the bytes of a column as a text of Base64. A raw key has them as they are.
pub(super) fn is_base64(table: &Table, column: &Column) -> bool {
    let name = column.name.as_str();
    let is_key =
        super::items(table, "key.fields").contains(&name) || table.primary_key.contains(&column.name);
    column.sql_type == SqlType::Bytes
        && matches!(self::name(table), "json" | "csv" | "debezium-json")
        && !(is_key && option(table, "key.format") == Some("raw"))
}

/// Sets what reading and writing have in common.
fn set_format(draft: &mut Draft<'_>) -> Result<()> {
    let table = draft.table;
    let Some((format, of_weir)) = both_names(table)? else { return Ok(()) };
    draft.put(key(table), &["format"], text(of_weir));
    if let Some(column) = physical(table).find(|column| column.sql_type != column.sql_type.with_text_keys()) {
        let reason =
            format!("in '{}' keys of maps and items of multisets must be STRING; write a CAST", column.name);
        return Err(wrong(table, key(table), reason));
    }
    if let Some((key, delimiter)) = own(table, "field-delimiter") {
        // Flink reads the escapes of Java in it.
        let code = delimiter.strip_prefix("\\u").and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let delimiter = code.and_then(char::from_u32).map_or(delimiter.to_owned(), String::from);
        draft.put(&key, &["delimiter"], text(delimiter));
    }
    if let Some((key, null)) = own(table, "null-literal") {
        draft.put(&key, &["null"], text(null));
    }
    for (short, setting) in CSV_SYNTAX {
        if let Some((key, value)) = own(table, short) {
            draft.put(&key, &[setting], text(value));
        }
    }
    if let Some((key, "true")) = own(table, "disable-quote-character") {
        if draft.settings.contains_key("quote") {
            return Err(wrong(table, &key, "the table also names a quote character: leave one of them out"));
        }
        draft.put(&key, &["quote"], text("none"));
    }
    if format == "csv" && connector(table) == "filesystem" {
        draft.set("header", Value::Bool(false));
    }
    if format.ends_with("-confluent") {
        set_registry(draft)?;
    }
    Ok(())
}

fn set_registry(draft: &mut Draft<'_>) -> Result<()> {
    let table = draft.table;
    let (key, urls) = own(table, "url")
        .or(own(table, "schema-registry.url"))
        .ok_or_else(|| wrong(table, &format!("{}.url", name(table)), "the option is missing"))?;
    draft.put(&key, &["schema_registry", "url"], texts(urls.split(',').map(str::trim)));
    for (short, setting) in [("subject", "subject"), ("bearer-auth.token", "token")] {
        if let Some((key, value)) = own(table, short) {
            draft.put(&key, &["schema_registry", setting], text(value));
        }
    }
    if let Some((key, both)) = own(table, "basic-auth.user-info") {
        let (user, password) =
            both.split_once(':').ok_or_else(|| wrong(table, &key, "expected 'user:${env:NAME}'"))?;
        draft.put(&key, &["schema_registry", "user"], text(user));
        draft.put(&key, &["schema_registry", "password"], text(password));
    }
    Ok(())
}

/// Sets the format of a source.
pub(super) fn set_for_reading(draft: &mut Draft<'_>) -> Result<()> {
    set_format(draft)?;
    let table = draft.table;
    if matches!(name(table), "json" | "csv" | "debezium-json") {
        let is_lenient = own(table, "ignore-parse-errors").is_some_and(|(_, is)| is == "true");
        draft.set("convert", text(if is_lenient { "flink_or_null" } else { "flink" }));
    }
    if name(table).starts_with("debezium-") {
        draft.set("key", texts(primary_key(table, "changes of a database are applied by their key")?));
    }
    Ok(())
}

/// Sets which changes of their schemas writers may make, for a source that reads these columns.
pub(super) fn set_accepted_changes(draft: &mut Draft<'_>, columns: &[&Column]) -> Result<()> {
    let table = draft.table;
    if let Some((key, _)) = own(table, "removed-columns") {
        // The source does not know columns that the job does not need. A misspelled name it has to refuse.
        let is_unread = |name: &str| {
            let is_it = |column: &Column| column.name == name;
            physical(table).any(is_it) && !columns.iter().copied().any(is_it)
        };
        let mut removed = super::items(table, &key);
        removed.retain(|name| !is_unread(name));
        if !removed.is_empty() {
            draft.put(&key, &["schema_registry", "removed_columns"], texts(removed));
        }
    }
    if let Some((key, versions)) = own(table, "accepted-versions") {
        draft.put(&key, &["schema_registry", "accepted_versions"], structured(table, &key, versions)?);
    }
    Ok(())
}

/// Whether each change is written as an event.
pub(super) fn writes_changes(table: &Table) -> bool {
    connector(table) == "kafka" && name(table) == "debezium-json"
}

/// Sets the format of a sink.
pub(super) fn set_for_writing(draft: &mut Draft<'_>) -> Result<()> {
    let table = draft.table;
    if name(table).starts_with("debezium-") && !writes_changes(table) {
        let reason = "here this format is only read; write changes to a table of 'kafka' with \
                      'debezium-json', or of 'upsert-kafka' with 'json'";
        return Err(wrong(table, key(table), reason));
    }
    if let Some((key, "true")) = own(table, "schema-include") {
        return Err(wrong(table, &key, "events are written without their schema: leave the option out"));
    }
    set_format(draft)?;
    if let Some((key, codec)) = own(table, "codec") {
        let compression =
            [("deflate", "gzip"), ("zstandard", "zstd")].into_iter().find(|(of, _)| *of == codec);
        draft.put(&key, &["compression"], text(compression.map_or("none", |(_, compression)| compression)));
    }
    if name(table) == "csv" {
        draft.settings.entry("item_delimiter".to_owned()).or_insert(text(";"));
    }
    let is_iso = own(table, "timestamp-format.standard").is_some_and(|(_, standard)| standard == "ISO-8601");
    let mut patterns = BTreeMap::new();
    for column in physical(table) {
        add_patterns(&column.name, &column.sql_type, if is_iso { 'T' } else { ' ' }, &mut patterns);
    }
    if matches!(name(table), "json" | "csv" | "debezium-json") && !patterns.is_empty() {
        draft.set("timestamps", Value::Map(patterns));
    }
    Ok(())
}

/// Says of each timestamp within a type how it is spelled: with the digits of its precision, and with a `Z`
/// if it is an instant.
fn add_patterns(path: &str, of: &SqlType, between: char, patterns: &mut BTreeMap<String, Value>) {
    match of {
        SqlType::Timestamp(precision) | SqlType::TimestampLtz(precision) => {
            let fraction = format!(".{}", "S".repeat(usize::from(*precision)));
            let zone = if matches!(of, SqlType::TimestampLtz(_)) { "Z" } else { "" };
            let pattern = format!("yyyy-MM-dd{between}HH:mm:ss{}{zone}", fraction.trim_end_matches('.'));
            patterns.insert(path.to_owned(), text(pattern));
        }
        SqlType::Array(item) => add_patterns(path, item, between, patterns),
        SqlType::Map(_, value) => add_patterns(&format!("{path}.value"), value, between, patterns),
        SqlType::Row(fields) => {
            fields
                .iter()
                .for_each(|(name, of)| add_patterns(&format!("{path}.{name}"), of, between, patterns));
        }
        _ => {}
    }
}
