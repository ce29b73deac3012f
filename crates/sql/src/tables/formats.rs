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

/// What the names of columns have before those of the fields of keys.
const KEY_PREFIX: &str = "key.fields-prefix";

/// The options of CSV that are a setting as they are.
const CSV_SYNTAX: [(&str, &str); 4] = [
    ("quote-character", "quote"),
    ("escape-character", "escape"),
    ("array-element-delimiter", "item_delimiter"),
    ("allow-comments", "comments"),
];

/// The two parts of a record that have a format.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    /// The option that names its format.
    fn option(self, table: &Table) -> &'static str {
        match self {
            RecordPart::Key => "key.format",
            RecordPart::Value if option(table, "value.format").is_some() => "value.format",
            RecordPart::Value => "format",
        }
    }

    /// Its format, as it was written.
    fn format(self, table: &Table) -> &str {
        option(table, self.option(table)).unwrap_or_default()
    }

    /// An option of its format, and the whole key of that.
    fn own<'a>(self, table: &'a Table, short: &str) -> Option<(String, &'a str)> {
        let prefixes: &[&str] = if self == RecordPart::Key { &["key."] } else { &["value.", ""] };
        let mut keys = prefixes.iter().map(|prefix| format!("{prefix}{}.{short}", self.format(table)));
        keys.find_map(|key| option(table, &key).map(|value| (key, value)))
    }

    fn is_text(self, table: &Table) -> bool {
        matches!(self.format(table), "json" | "csv" | "debezium-json")
    }
}

/// The format of the values of a table, as it was written.
pub(super) fn name(table: &Table) -> &str {
    RecordPart::Value.format(table)
}

/// The format of a table, if its connector has formats.
pub(super) fn checked_name(table: &Table) -> Result<Option<&'static str>> {
    Ok(both_names(table, RecordPart::Value)?.map(|(of_flink, _)| of_flink))
}

fn both_names(table: &Table, part: RecordPart) -> Result<Option<(&'static str, &'static str)>> {
    let formats: &[_] = match connector(table) {
        "filesystem" => &OF_FILES,
        "kafka" | "upsert-kafka" => &OF_KAFKA,
        _ => return Ok(None),
    };
    let names: Vec<&str> = formats.iter().map(|(name, _)| *name).collect();
    match formats.iter().find(|(known, _)| *known == part.format(table)) {
        Some(both) => Ok(Some(*both)),
        None => {
            let problem = wrong(table, part.option(table), format!("expected one of {}", names.join(", ")));
            Err(problem.near(part.format(table), names))
        }
    }
}

/// Whether records must be read whole, because their fields have no names.
pub(super) fn needs_all_columns(table: &Table) -> bool {
    matches!(name(table), "csv" | "raw")
}

/// Whether records have the bytes of a column as a text of Base64. A raw key has them as they are.
pub(super) fn is_base64(table: &Table, column: &Column) -> bool {
    let name = column.name.as_str();
    let is_key = super::items(table, "key.fields").contains(&name)
        || connector(table) == "upsert-kafka" && table.primary_key.contains(&column.name);
    let decides = RecordPart::Key.format(table) == "raw" || !super::kafka::is_key_in_value(table);
    let part = if is_key && decides { RecordPart::Key } else { RecordPart::Value };
    column.sql_type == SqlType::Bytes && part.is_text(table)
}

/// Refuses a column of BYTES that key and value would need in two forms: text has Base64.
pub(super) fn check_bytes_of_key(table: &Table, key: &[&str]) -> Result<()> {
    let differ = RecordPart::Key.is_text(table) != RecordPart::Value.is_text(table);
    let is_twice = differ && super::kafka::is_key_in_value(table) && name(table) != "raw";
    let is_bytes =
        |column: &&Column| column.sql_type == SqlType::Bytes && key.contains(&column.name.as_str());
    let Some(column) = physical(table).find(is_bytes).filter(|_| is_twice) else { return Ok(()) };
    let reason = format!(
        "'{}' is BYTES, which keys and values in these formats spell differently: set \
         'value.fields-include' = 'EXCEPT_KEY', or give both one format",
        column.name
    );
    Err(wrong(table, "key.format", reason))
}

/// Sets what reading and writing have in common.
fn set_format(draft: &mut Draft<'_>, part: RecordPart) -> Result<()> {
    let table = draft.table;
    let Some((format, of_weir)) = both_names(table, part)? else { return Ok(()) };
    draft.put(part.option(table), &["format"], text(of_weir));
    if let Some(column) = physical(table).find(|column| column.sql_type != column.sql_type.with_text_keys()) {
        let reason =
            format!("in '{}' keys of maps and items of multisets must be STRING; write a CAST", column.name);
        return Err(wrong(table, part.option(table), reason));
    }
    if let Some((key, delimiter)) = part.own(table, "field-delimiter") {
        // Flink reads the escapes of Java in it.
        let code = delimiter.strip_prefix("\\u").and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let delimiter = code.and_then(char::from_u32).map_or(delimiter.to_owned(), String::from);
        draft.put(&key, &["delimiter"], text(delimiter));
    }
    if let Some((key, null)) = part.own(table, "null-literal") {
        draft.put(&key, &["null"], text(null));
    }
    for (short, setting) in CSV_SYNTAX {
        if let Some((key, value)) = part.own(table, short) {
            draft.put(&key, &[setting], text(value));
        }
    }
    if let Some((key, "true")) = part.own(table, "disable-quote-character") {
        if draft.settings.contains_key("quote") {
            return Err(wrong(table, &key, "the table also names a quote character: leave one of them out"));
        }
        draft.put(&key, &["quote"], text("none"));
    }
    if format == "csv" && connector(table) == "filesystem" {
        draft.set("header", Value::Bool(false));
    }
    if format.ends_with("-confluent") {
        set_registry(draft, part)?;
    }
    Ok(())
}

fn set_registry(draft: &mut Draft<'_>, part: RecordPart) -> Result<()> {
    let table = draft.table;
    let prefix = if part == RecordPart::Key { "key." } else { "" };
    let (key, urls) = part.own(table, "url").or(part.own(table, "schema-registry.url")).ok_or_else(|| {
        wrong(table, &format!("{prefix}{}.url", part.format(table)), "the option is missing")
    })?;
    draft.put(&key, &["schema_registry", "url"], texts(urls.split(',').map(str::trim)));
    for (short, setting) in [("subject", "subject"), ("bearer-auth.token", "token")] {
        if let Some((key, value)) = part.own(table, short) {
            draft.put(&key, &["schema_registry", setting], text(value));
        }
    }
    if let Some((key, both)) = part.own(table, "basic-auth.user-info") {
        let (user, password) =
            both.split_once(':').ok_or_else(|| wrong(table, &key, "expected 'user:${env:NAME}'"))?;
        draft.put(&key, &["schema_registry", "user"], text(user));
        draft.put(&key, &["schema_registry", "password"], text(password));
    }
    Ok(())
}

/// Sets the format of a source.
pub(super) fn set_for_reading(draft: &mut Draft<'_>) -> Result<()> {
    set_format(draft, RecordPart::Value)?;
    set_conversion(draft, RecordPart::Value);
    let table = draft.table;
    if name(table).starts_with("debezium-") {
        draft.set("key", texts(primary_key(table, "changes of a database are applied by their key")?));
    }
    Ok(())
}

fn set_conversion(draft: &mut Draft<'_>, part: RecordPart) {
    if part.is_text(draft.table) {
        let is_lenient = part.own(draft.table, "ignore-parse-errors").is_some_and(|(_, is)| is == "true");
        draft.set("convert", text(if is_lenient { "flink_or_null" } else { "flink" }));
    }
}

/// The format of the keys of a source.
pub(super) fn of_read_keys(table: &Table) -> Result<Draft<'_>> {
    let mut draft = of_keys(table)?;
    set_conversion(&mut draft, RecordPart::Key);
    set_accepted_versions(&mut draft, RecordPart::Key)?;
    Ok(draft)
}

/// The format of the keys of a sink, which have these columns.
pub(super) fn of_written_keys<'a>(table: &'a Table, key: &[&str]) -> Result<Draft<'a>> {
    let (mut draft, prefix) = (of_keys(table)?, option(table, KEY_PREFIX).unwrap_or_default());
    let columns = || physical(table).filter(|column| key.contains(&column.name.as_str()));
    let not_null: Vec<&String> = columns().filter(|of| !of.is_nullable).map(|of| &of.name).collect();
    if !RecordPart::Key.is_text(table) && !not_null.is_empty() {
        draft.set("not_null", texts(not_null));
    }
    let fields = columns().map(|column| (column.name.strip_prefix(prefix).unwrap_or(&column.name), column));
    set_spelling(&mut draft, RecordPart::Key, fields);
    Ok(draft)
}

fn of_keys(table: &Table) -> Result<Draft<'_>> {
    let mut draft = Draft::new(table, "key_format");
    set_format(&mut draft, RecordPart::Key)?;
    draft.copy(KEY_PREFIX, "prefix");
    Ok(draft)
}

/// Sets which changes of their schemas writers may make, for a source that reads these columns.
pub(super) fn set_accepted_changes(draft: &mut Draft<'_>, columns: &[&Column]) -> Result<()> {
    let table = draft.table;
    if let Some((key, _)) = RecordPart::Value.own(table, "removed-columns") {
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
    set_accepted_versions(draft, RecordPart::Value)
}

fn set_accepted_versions(draft: &mut Draft<'_>, part: RecordPart) -> Result<()> {
    let table = draft.table;
    if let Some((key, versions)) = part.own(table, "accepted-versions") {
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
        return Err(wrong(table, RecordPart::Value.option(table), reason));
    }
    if let Some((key, "true")) = RecordPart::Value.own(table, "schema-include") {
        return Err(wrong(table, &key, "events are written without their schema: leave the option out"));
    }
    set_format(draft, RecordPart::Value)?;
    if let Some((key, codec)) = RecordPart::Value.own(table, "codec") {
        let compression =
            [("deflate", "gzip"), ("zstandard", "zstd")].into_iter().find(|(of, _)| *of == codec);
        draft.put(&key, &["compression"], text(compression.map_or("none", |(_, compression)| compression)));
    }
    set_spelling(draft, RecordPart::Value, physical(table).map(|column| (column.name.as_str(), column)));
    Ok(())
}

/// Says how a format of text spells these fields.
fn set_spelling<'c>(
    draft: &mut Draft<'_>,
    part: RecordPart,
    fields: impl Iterator<Item = (&'c str, &'c Column)>,
) {
    let table = draft.table;
    if part.format(table) == "csv" {
        draft.settings.entry("item_delimiter".to_owned()).or_insert(text(";"));
    }
    let standard = part.own(table, "timestamp-format.standard");
    let between = if standard.is_some_and(|(_, standard)| standard == "ISO-8601") { 'T' } else { ' ' };
    let mut patterns = BTreeMap::new();
    fields.for_each(|(name, column)| add_patterns(name, &column.sql_type, between, &mut patterns));
    if part.is_text(table) && !patterns.is_empty() {
        draft.set("timestamps", Value::Map(patterns));
    }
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
