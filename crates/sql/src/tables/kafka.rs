//! The options of Flink's `kafka` and `upsert-kafka` as settings of `kafka_source` and `kafka_sink`. The
//! sources and sinks of tables call it. It must not know the query.

use chrono::{DateTime, SecondsFormat};
use weir_core::Value;
use weir_core::settings::parse_duration;

use super::draft::Draft;
use super::{connector, formats, items, jaas, known, option, physical, primary_key, refused, wrong};
use crate::catalog::{Origin, Table};
use crate::job::{text, texts};
use crate::problem::Result;
use crate::scalar::{self, Scalar};
use crate::settings::with_unit;
use crate::sql_type::{Column, SqlType};

/// Properties that have a setting of their own.
const NO_PROPERTIES: [&str; 4] = ["bootstrap.servers", "group.id", "auto.offset.reset", "isolation.level"];
const METADATA: [&str; 6] = ["topic", "partition", "offset", "timestamp", "key", "headers"];
/// What events in `debezium-json` have besides.
const ENVELOPE: [&str; 5] = [
    "value.ingestion-timestamp",
    "value.source.timestamp",
    "value.source.database",
    "value.source.schema",
    "value.source.table",
];

/// The type that `kafka_source` gives a column of metadata.
pub(super) fn metadata_type(table: &Table, column: &Column, key: &str) -> Result<SqlType> {
    Ok(match key {
        "topic" | "key" => SqlType::String,
        "partition" => SqlType::Int,
        "offset" => SqlType::BigInt,
        "timestamp" => SqlType::TimestampLtz(3),
        "headers" => {
            let header = ["key", "value"].map(|name| (name.to_owned(), SqlType::String));
            let headers = SqlType::Array(Box::new(SqlType::Row(header.into())));
            if column.sql_type != headers && !is_map_of_headers(column) {
                let cure = "or take one by STRING METADATA FROM 'headers.NAME'";
                let reason = format!("declare '{}' as MAP<STRING, BYTES> or {headers}, {cure}", column.name);
                return Err(refused(table, reason));
            }
            headers
        }
        _ if key.starts_with("headers.") => SqlType::String,
        _ if ENVELOPE.contains(&key) && formats::name(table) == "debezium-json" => {
            if key.ends_with("timestamp") { SqlType::TimestampLtz(3) } else { SqlType::String }
        }
        _ => {
            let (own, more) = (METADATA.join(", "), ENVELOPE.join(", "));
            let reason = format!("there is no metadata '{key}'; Kafka has {own}, and 'debezium-json' {more}");
            let others = METADATA.into_iter().chain(ENVELOPE).filter(|known| *known != key);
            return Err(refused(table, reason).near(key, others));
        }
    })
}

fn is_map_of_headers(column: &Column) -> bool {
    matches!(column.sql_type.entry(), Some((SqlType::String, SqlType::String | SqlType::Bytes)))
}

/// A column of metadata as another type: one is the declared, the other that of the connector.
pub(super) fn metadata_as(value: Scalar, to: &SqlType, zone: &str) -> Result<Scalar> {
    // The column of a map is an array of its entries.
    if matches!(
        (&value.sql_type, to),
        (SqlType::Array(_), SqlType::Map(..)) | (SqlType::Map(..), SqlType::Array(_))
    ) {
        let template = format!("sql_cast({{}}, '{}')", to.graph_name());
        return Ok(Scalar::template(&template, &[&value], to.clone(), true));
    }
    scalar::cast(value, to, zone)
}

fn connection<'a>(table: &'a Table, kind: &'static str) -> Result<Draft<'a>> {
    let mut draft = Draft::new(table, kind);
    draft.copy_list("properties.bootstrap.servers", "brokers");
    for (key, name, value) in draft.under("properties.") {
        if !NO_PROPERTIES.contains(&name) && key != jaas::KEY && !known::is_ignored(table, key) {
            draft.put(key, &["properties", name], text(value));
        }
    }
    for (name, value) in jaas::properties(table)? {
        draft.put(jaas::KEY, &["properties", name], text(value));
    }
    Ok(draft)
}

/// The columns of the keys of records.
fn key_columns(table: &Table) -> Result<Vec<&str>> {
    if connector(table) == "upsert-kafka" {
        return Ok(primary_key(table, "upsert-kafka updates rows by a key")?
            .iter()
            .map(String::as_str)
            .collect());
    }
    let key = items(table, "key.fields");
    let names = || physical(table).map(|column| column.name.as_str());
    if let Some(name) = key.iter().find(|name| names().all(|known| known != **name)) {
        return Err(wrong(table, "key.fields", format!("there is no column '{name}'")).near(name, names()));
    }
    if key.is_empty() != option(table, "key.format").is_none() {
        return Err(refused(table, "'key.format' and 'key.fields' belong together"));
    }
    Ok(key)
}

/// Whether keys are raw.
///
/// **Errors**: their format cannot have these columns.
fn has_raw_key(table: &Table, key: &[&str]) -> Result<bool> {
    let is_raw = |column: &Column| matches!(column.sql_type, SqlType::String | SqlType::Bytes);
    match option(table, "key.format") {
        Some("raw") if key.len() > 1 => {
            Err(wrong(table, "key.format", "a raw key has one column: take 'json'"))
        }
        // Flink has the bytes of a number there, and not its digits.
        Some("raw") if physical(table).any(|column| key == [&column.name] && !is_raw(column)) => Err(wrong(
            table,
            "key.format",
            "a raw key is STRING or BYTES: take 'json', or CAST the key to a text",
        )),
        Some("raw") => Ok(true),
        _ => formats::check_bytes_of_key(table, key).map(|()| false),
    }
}

/// Sets the format of keys. The word `json` stands for JSON that is converted as the values are.
fn set_key_format(draft: &mut Draft<'_>, of_keys: Draft<'_>) {
    let says_nothing = |(name, value): (&String, &Value)| match name.as_str() {
        "format" => *value == text("json"),
        "convert" => {
            ["format", "convert"].iter().all(|of| draft.settings.get(*of) == of_keys.settings.get(*of))
        }
        _ => false,
    };
    match of_keys.settings.iter().all(says_nothing) {
        true => draft.set("key_format", text("json")),
        false => of_keys.put_into(draft),
    }
}

pub(super) fn is_key_in_value(table: &Table) -> bool {
    option(table, "value.fields-include") != Some("EXCEPT_KEY")
}

/// A source of these physical columns, and these columns of metadata with their keys.
pub(super) fn source<'a>(
    table: &'a Table,
    columns: &[&Column],
    metadata: &[(&str, &str)],
) -> Result<Draft<'a>> {
    let mut draft = connection(table, "kafka_source")?;
    formats::set_for_reading(&mut draft)?;
    set_topics(&mut draft)?;
    draft.copy("properties.group.id", "group");
    draft.copy("properties.isolation.level", "isolation");
    for (column, key) in metadata {
        draft.put("connector", &["metadata", column], text(*key));
    }
    let (key, mut columns) = (key_columns(table)?, columns.to_vec());
    let is_upsert = connector(table) == "upsert-kafka";
    if is_upsert || !key.is_empty() && !is_key_in_value(table) {
        let is_raw = has_raw_key(table, &key)?;
        let is_text = |column: &Column| column.name == key[0] && column.sql_type == SqlType::String;
        if !is_upsert && is_raw && formats::name(table) != "json" && physical(table).any(is_text) {
            columns.retain(|column| column.name != key[0]);
            columns.extend(
                physical(table).filter(|column| column.name != key[0]).take(usize::from(columns.is_empty())),
            );
            draft.put("key.fields", &["metadata", key[0]], text("key"));
        } else {
            draft.set("upsert", Value::Bool(is_upsert));
            draft.set("key", texts(key));
            draft.set("key_in_value", Value::Bool(is_key_in_value(table)));
            match is_raw {
                true => draft.set("key_format", text("text")),
                false => set_key_format(&mut draft, formats::of_read_keys(table)?),
            }
        }
    }
    formats::set_accepted_changes(&mut draft, &columns)?;
    draft.set_schema(columns);
    set_start_by_group(&mut draft)?;
    set_bound(&mut draft, "scan.startup", "start")?;
    set_bound(&mut draft, "scan.bounded", "end")?;
    let discovery = "scan.topic-partition-discovery.interval";
    if let Some(interval) = option(table, discovery).map(with_unit).filter(|_| !super::is_bounded(table)) {
        let is_never = parse_duration(&interval).is_ok_and(|interval| interval.is_zero());
        draft.put(discovery, &["discovery_interval"], text(if is_never { "36500 d" } else { &interval }));
    }
    Ok(draft)
}

/// `group-offsets`, which is the default of a table of `kafka` that has a group.
fn set_start_by_group(draft: &mut Draft<'_>) -> Result<()> {
    const MODE: &str = "scan.startup.mode";
    const RESET: &str = "properties.auto.offset.reset";
    let table = draft.table;
    if option(table, MODE).map_or(connector(table) != "kafka", |mode| mode != "group-offsets") {
        return Ok(());
    }
    match (option(table, "properties.group.id"), option(table, RESET)) {
        (Some(_), reset) => {
            draft.put(MODE, &["start"], text("group"));
            if let Some(reset) = reset {
                draft.put(RESET, &["offset_reset"], text(if reset == "none" { "fail" } else { reset }));
            }
        }
        (None, _) if option(table, MODE).is_some() => {
            return Err(wrong(table, MODE, "name the group in 'properties.group.id'"));
        }
        (None, Some("latest")) => draft.set("start", text("latest")),
        (None, _) => {}
    }
    Ok(())
}

fn set_topics(draft: &mut Draft<'_>) -> Result<()> {
    let table = draft.table;
    match (option(table, "topic"), option(table, "topic-pattern")) {
        (Some(_), None) => draft.copy_list("topic", "topic"),
        (None, Some(pattern)) => {
            if let Some(names) = with_wildcards(pattern) {
                draft.put("topic-pattern", &["topic"], text(names));
            } else {
                draft.put("topic-pattern", &["topic"], text("*"));
                draft.put("topic-pattern", &["topic_regex"], text(pattern));
            }
        }
        _ => return Err(refused(table, "expected either 'topic' or 'topic-pattern'")),
    }
    Ok(())
}

/// A regular expression of only names, `.` and `.*` as a pattern of `topic`. Unlike the expression, that also
/// names the subjects of the topics in a registry.
fn with_wildcards(regex: &str) -> Option<String> {
    let (mut rest, mut pattern) = (regex.chars().peekable(), String::new());
    while let Some(mark) = rest.next() {
        pattern.push(match mark {
            '.' => rest.next_if_eq(&'*').unwrap_or('?'),
            '\\' => rest.next_if_eq(&'.')?,
            _ if mark.is_ascii_alphanumeric() || "_-".contains(mark) => mark,
            _ => return None,
        });
    }
    Some(pattern)
}

/// Sets where a source starts or ends.
fn set_bound(draft: &mut Draft<'_>, prefix: &str, setting: &str) -> Result<()> {
    let (table, mode) = (draft.table, format!("{prefix}.mode"));
    let bound = match option(table, &mode) {
        Some("earliest-offset") => text("earliest"),
        Some("latest-offset") => text("latest"),
        Some("timestamp") => {
            let key = format!("{prefix}.timestamp-millis");
            let time = option(table, &key).and_then(|ms| DateTime::from_timestamp_millis(ms.parse().ok()?));
            let time = time.ok_or_else(|| wrong(table, &key, "expected milliseconds since 1970"))?;
            text(time.to_rfc3339_opts(SecondsFormat::Millis, true))
        }
        Some("specific-offsets") => {
            let key = format!("{prefix}.specific-offsets");
            let offset = |item: &str| {
                let (partition, offset) = item.trim().strip_prefix("partition:")?.split_once(",offset:")?;
                Some((partition.to_owned(), text(offset)))
            };
            let offsets = option(table, &key).and_then(|all| all.split(';').map(offset).collect());
            let expected = "expected 'partition:0,offset:42;partition:1,offset:300'";
            Value::Map(offsets.ok_or_else(|| wrong(table, &key, expected))?)
        }
        _ => return Ok(()),
    };
    draft.put(&mode, &[setting], bound);
    Ok(())
}

/// A sink for all columns that are written.
pub(super) fn sink(table: &Table) -> Result<Draft<'_>> {
    let mut draft = connection(table, "kafka_sink")?;
    formats::set_for_writing(&mut draft)?;
    if items(table, "topic").len() != 1 {
        return Err(wrong(table, "topic", "a table that is written needs exactly one topic"));
    }
    draft.copy("topic", "topic");
    let is_exact = option(table, "sink.delivery-guarantee") == Some("exactly-once");
    draft.set("delivery", text(if is_exact { "exactly_once" } else { "at_least_once" }));
    let (key, mut not_in_value) = (key_columns(table)?, Vec::new());
    let may_change = |name: &&str| table.primary_key.iter().all(|column| column != name);
    if formats::writes_changes(table) && !table.primary_key.is_empty() && key.iter().any(may_change) {
        let reason = "the events of a row would go to several partitions: take columns of the PRIMARY KEY";
        return Err(wrong(table, "key.fields", reason));
    }
    if !key.is_empty() {
        match has_raw_key(table, &key)? {
            true => draft.set("key_format", text("text")),
            false => set_key_format(&mut draft, formats::of_written_keys(table, &key)?),
        }
        not_in_value.extend(key.iter().copied().filter(|_| !is_key_in_value(table)));
        draft.set("key", texts(key));
    } else if formats::writes_changes(table) && !table.primary_key.is_empty() {
        // As Debezium does it, so that the events of a row stay in one partition.
        draft.set("key_format", text("json"));
        draft.set("key", texts(&table.primary_key));
    }
    if connector(table) == "upsert-kafka" {
        draft.set("upsert", Value::Bool(true));
        draft.set("fold_updates", Value::Bool(true));
    }
    for column in &table.columns {
        let (Origin::Metadata { key, is_virtual: false }, name) = (&column.origin, &column.column.name)
        else {
            continue;
        };
        match (key.as_str(), key.strip_prefix("headers.")) {
            (_, Some(header)) => draft.put("connector", &["headers", header], text(name)),
            ("timestamp" | "partition" | "headers", _) => draft.set(key, text(name)),
            _ => return Err(refused(table, format!("'{key}' cannot be written: declare '{name}' VIRTUAL"))),
        }
        not_in_value.push(name);
    }
    if !not_in_value.is_empty() {
        draft.set("not_in_value", texts(not_in_value));
    }
    Ok(draft)
}
