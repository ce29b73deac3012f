//! The formats of a SQL table as settings of its source and sink. It must not know where the records are.

use std::collections::BTreeMap;

use weir_connector_spec::time_zone::for_each_timestamp;
use weir_connector_spec::{
    Column, Draft, Format, Groups, RecordPart, Result, SqlTable, SqlType, text, texts,
};
use weir_core::Value;

use crate::names::are_equal_in_any_case;

/// Sets the schema with which a source reads messages of plain Avro. `fields` are those of the part, by
/// their names there.
#[cfg_attr(not(feature = "schemas"), allow(unused_variables, reason = "only Avro has such a schema"))]
pub fn set_read_schema(draft: &mut Draft<'_>, part: RecordPart, fields: &[(&str, &Column)]) {
    #[cfg(feature = "schemas")]
    crate::avro::table::set_read(draft, part, fields);
}

/// Sets the schema of Avro that a sink writes, as [`set_read_schema`] does.
#[cfg_attr(not(feature = "schemas"), allow(unused_variables, reason = "only Avro has such a schema"))]
pub fn set_written_schema(draft: &mut Draft<'_>, part: RecordPart, fields: &[(&str, &Column)]) {
    #[cfg(feature = "schemas")]
    crate::avro::table::set_written(draft, part, fields);
}

/// Whether a part is text.
pub fn is_text(table: &SqlTable<'_>, part: RecordPart) -> bool {
    table.format_is(part, |format| format.is_text)
}

/// Whether values are changes of a table.
pub fn has_changes(table: &SqlTable<'_>) -> bool {
    table.format_is(RecordPart::Value, |format| format.has_changes)
}

/// The key of the option by which a part refuses records that lack a field, if it does.
fn strict_option(table: &SqlTable<'_>, part: RecordPart) -> Option<String> {
    table.format_option(part, "fail-on-missing-field").filter(|(_, is)| *is == "true").map(|(key, _)| key)
}

/// The columns that a source must give, in the types that records have: see [`SqlTable::columns_to_read`].
pub fn columns_to_read(
    table: &SqlTable<'_>,
    is_needed: impl Fn(&str) -> bool,
    outside: &[String],
) -> Vec<Column> {
    // These records are read whole, because their fields have no names, must all be there, or must all be
    // known to the source.
    let needs_all = matches!(table.format_name(RecordPart::Value), "csv" | "raw")
        || strict_option(table, RecordPart::Value).is_some()
        || ["missing_fields", "unknown_fields"].iter().any(|of| table.source_setting(of) == Some("refuse"));
    let as_written = |column: &Column| match table.rules().is_base64(table, column) {
        true => Column { sql_type: SqlType::String, ..column.clone() },
        false => column.clone(),
    };
    // JSON would give the field `M` to the column `m`, if the source did not know of the column `M`.
    let is_json = table.format_name(RecordPart::Value).ends_with("json");
    let has_needed_twin = |name: &str| {
        let mut names = table.columns.iter().map(|column| column.name.as_str());
        is_json
            && names.any(|twin| are_equal_in_any_case(twin.as_bytes(), name.as_bytes()) && is_needed(twin))
    };
    let is_read = |name: &str| needs_all || is_needed(name) || has_needed_twin(name);
    table.columns_to_read(is_read, outside).into_iter().map(as_written).collect()
}

/// Sets what reading and writing have in common, and the `settings` that have options.
fn set_format(draft: &mut Draft<'_>, part: RecordPart, settings: fn(&Format) -> Groups) -> Result<()> {
    let table = draft.table;
    let Some(format) = table.format(part)? else { return Ok(()) };
    draft.put(table.format_key(part), &["format"], text(format.word));
    draft.copy(settings(format), |short| table.format_option(part, short))?;
    if let Some((key, delimiter)) = table.format_option(part, "field-delimiter") {
        // Flink reads the escapes of Java in it.
        let code = delimiter.strip_prefix("\\u").and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let delimiter = code.and_then(char::from_u32).map_or(delimiter.to_owned(), String::from);
        draft.put(&key, &["delimiter"], text(delimiter));
    }
    if let Some((key, "true")) = table.format_option(part, "disable-quote-character") {
        if draft.settings.contains_key("quote") {
            return Err(table.wrong(&key, "the table also names a quote character: leave one of them out"));
        }
        draft.put(&key, &["quote"], text("none"));
    }
    if format.name.ends_with("-confluent") {
        set_registry(draft, part)?;
    }
    embed_files(draft, format)
}

/// The planner checks the columns of a table against its files, so they are read here already.
fn embed_files(draft: &mut Draft<'_>, format: &Format) -> Result<()> {
    format.embed_files(&mut draft.settings).map_err(|(setting, reason)| {
        draft.table.wrong(draft.origins.get(setting).map_or(setting, String::as_str), reason)
    })
}

/// Refuses maps whose keys a format cannot have.
fn check_map_keys(table: &SqlTable<'_>, part: RecordPart) -> Result<()> {
    let found = table.columns.iter().find(|of| of.sql_type != of.sql_type.with_text_keys());
    let (Some(_), Some(column)) = (table.format(part)?, found) else { return Ok(()) };
    let reason =
        format!("in '{}' keys of maps and items of multisets must be STRING; write a CAST", column.name);
    Err(table.wrong(table.format_key(part), reason))
}

fn set_registry(draft: &mut Draft<'_>, part: RecordPart) -> Result<()> {
    let table = draft.table;
    let own = |short| table.format_option(part, short);
    let (key, urls) = own("url").or(own("schema-registry.url")).ok_or_else(|| {
        let prefix = if part == RecordPart::Key { "key." } else { "" };
        table.wrong(&format!("{prefix}{}.url", table.format_name(part)), "the option is missing")
    })?;
    draft.put(&key, &["schema_registry", "url"], texts(urls.split(',').map(str::trim)));
    if let (None, Some((key, subject))) = (own("subject"), own("schema-registry.subject")) {
        draft.put(&key, &["schema_registry", "subject"], text(subject));
    }
    if let Some((key, both)) = own("basic-auth.user-info") {
        let (user, password) =
            both.split_once(':').ok_or_else(|| table.wrong(&key, "expected 'user:${env:NAME}'"))?;
        draft.put(&key, &["schema_registry", "user"], text(user));
        draft.put(&key, &["schema_registry", "password"], text(password));
    }
    Ok(())
}

/// Sets the format in which a source reads a part.
pub fn set_for_reading(draft: &mut Draft<'_>, part: RecordPart) -> Result<()> {
    let table = draft.table;
    if table.format_name(part) != "parquet" {
        check_map_keys(table, part)?;
    }
    set_format(draft, part, |format| format.read)?;
    if is_text(table, part) {
        let is_lenient = table.format_option(part, "ignore-parse-errors").is_some_and(|(_, is)| is == "true");
        draft.set("convert", text(if is_lenient { "flink_or_null" } else { "flink" }));
        if let Some(key) = strict_option(table, part) {
            if is_lenient {
                return Err(table.wrong(&key, "the table also ignores parse errors: leave one of them out"));
            }
            draft.put(&key, &["missing_fields"], text("refuse"));
        }
    }
    if part == RecordPart::Value && has_changes(table) && !table.primary_key.is_empty() {
        draft.set("key", texts(table.primary_key));
    }
    Ok(())
}

/// Whether the table has this column, and a source that reads `columns` does not. Settings must not name such
/// a one; a misspelled name the source has to refuse.
fn is_unread(table: &SqlTable<'_>, columns: &[Column], name: &str) -> bool {
    let is_it = |column: &Column| column.name == name;
    table.columns.iter().copied().any(is_it) && !columns.iter().any(is_it)
}

/// Limits `time_unit` to a source that reads these columns.
pub fn keep_units_of(draft: &mut Draft<'_>, columns: &[Column]) {
    if let Some(Value::Map(units)) = draft.settings.get_mut("time_unit") {
        units.retain(|name, _| !is_unread(draft.table, columns, name));
    }
}

/// Sets the columns that writers may remove from their schemas, for a source that reads these columns.
pub fn set_removed_columns(draft: &mut Draft<'_>, columns: &[Column]) {
    let table = draft.table;
    let Some((key, _)) = table.format_option(RecordPart::Value, "removed-columns") else { return };
    let mut removed = table.items(&key);
    removed.retain(|name| !is_unread(table, columns, name));
    if !removed.is_empty() {
        draft.put(&key, &["schema_registry", "removed_columns"], texts(removed));
    }
}

/// Sets the format in which a sink writes its values. Only a sink that `takes_events` writes changes.
pub fn set_values_for_writing(draft: &mut Draft<'_>, takes_events: bool) -> Result<()> {
    let (table, part) = (draft.table, RecordPart::Value);
    if has_changes(table) && !takes_events {
        let reason = "here this format is only read; write changes to a table of 'kafka' with \
                      'debezium-json', or of 'upsert-kafka' with 'json'";
        return Err(table.wrong(table.format_key(part), reason));
    }
    if let Some((key, "true")) = table.format_option(part, "schema-include") {
        return Err(table.wrong(&key, "events are written without their schema: leave the option out"));
    }
    if let Some((key, codec)) = table.format_option(part, "codec") {
        let words = [("deflate", "gzip"), ("snappy", "snappy"), ("zstandard", "zstd")];
        let compression = words.into_iter().find(|(of, _)| *of == codec);
        draft.put(&key, &["compression"], text(compression.map_or("none", |(_, compression)| compression)));
    }
    set_for_writing(draft, part, table.columns.iter().map(|column| (column.name.as_str(), *column)))
}

/// Sets the format in which a sink writes a part that has these fields.
pub fn set_for_writing<'c>(
    draft: &mut Draft<'_>,
    part: RecordPart,
    fields: impl Iterator<Item = (&'c str, &'c Column)>,
) -> Result<()> {
    let table = draft.table;
    check_map_keys(table, part)?;
    set_format(draft, part, |format| format.written)?;
    if table.format_name(part) == "csv" {
        draft.settings.entry("item_delimiter".to_owned()).or_insert(text(";"));
    }
    if let Some((key, "true")) = table.format_option(part, "encode.ignore-null-fields") {
        draft.put(&key, &["omit_nulls"], Value::Bool(true));
    }
    let standard = table.format_option(part, "timestamp-format.standard");
    let between = if standard.is_some_and(|(_, standard)| standard == "ISO-8601") { 'T' } else { ' ' };
    let mut patterns = BTreeMap::new();
    fields.for_each(|(name, column)| add_patterns(name, &column.sql_type, between, &mut patterns));
    if is_text(table, part) && !patterns.is_empty() {
        draft.set("timestamps", Value::Map(patterns));
    }
    Ok(())
}

/// Says of each timestamp within a type how it is spelled: with the digits of its precision, and with a `Z`
/// if it is an instant.
fn add_patterns(path: &str, of: &SqlType, between: char, patterns: &mut BTreeMap<String, Value>) {
    for_each_timestamp(path, of, &mut |path, of| {
        let (SqlType::Timestamp(precision) | SqlType::TimestampLtz(precision)) = of else { return };
        let fraction = format!(".{}", "S".repeat(usize::from(*precision)));
        let zone = if matches!(of, SqlType::TimestampLtz(_)) { "Z" } else { "" };
        let pattern = format!("yyyy-MM-dd{between}HH:mm:ss{}{zone}", fraction.trim_end_matches('.'));
        patterns.insert(path.to_owned(), text(pattern));
    });
}
