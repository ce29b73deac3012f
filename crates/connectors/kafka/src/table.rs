//! A SQL table of `kafka` or `upsert-kafka` as settings of its source and sink.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, SecondsFormat};
use weir_connector_spec::RecordPart::{Key, Value as Values};
use weir_connector_spec::{
    Accepts, Column, Draft, Kind, MetadataColumn, Result, Scan, Setting, SqlProblem, SqlTable, SqlType,
    TableRules, check, setting, text, texts, with_unit,
};
use weir_core::Value;
use weir_core::settings::parse_duration;
use weir_formats::json::Envelope;
use weir_formats::table as formats;

use crate::keys::KEY_FORMAT;
use crate::options::{PROPERTIES, RECORD_BYTES_MAX, REQUEST_SIZE, USUAL_RECORD_BYTES};
use crate::{ids, jaas, java_properties};

const PARTITIONER: &str = "sink.partitioner";
/// The default of `slots`.
const USUAL_SLOTS: i64 = 8;
const PREFIX: Setting = setting("prefix", weir_connector_spec::Takes::Text, "").sql("key.fields-prefix");
/// The map in `key_format`.
const OF_KEYS: Kind = Kind::new(KEY_FORMAT, &[&[PREFIX]]);

/// The rules of tables in Kafka.
pub struct KafkaTables {
    /// Whether a record replaces the row with its primary key.
    pub is_upsert: bool,
}

impl TableRules for KafkaTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn check(&self, table: &SqlTable<'_>) -> Result<()> {
        java_properties::translate(table)?;
        jaas::properties(table).map(drop)
    }

    fn warnings(&self, table: &SqlTable<'_>) -> Vec<SqlProblem> {
        let instead = match table.option(PARTITIONER).map(str::to_ascii_lowercase).as_deref() {
            None | Some("default" | "round-robin") => return Vec::new(),
            Some("fixed") if self.has_fixed_partitions(table) => return Vec::new(),
            Some("fixed") => "The records of a key, and the events of a row, stay in their one partition",
            Some(_) => "Weir runs no classes; to choose partitions, write the METADATA column 'partition'",
        };
        vec![table.wrong(PARTITIONER, format!("it has no effect. {instead}"))]
    }

    fn metadata_type(&self, table: &SqlTable<'_>, of: MetadataColumn<'_>) -> Result<SqlType> {
        let (own, Column { name, sql_type, .. }) = ((table.metadata_of(of)?.sql_type)(), of.column);
        let is_map = matches!(sql_type.entry(), Some((SqlType::String, SqlType::String | SqlType::Bytes)));
        if of.key == "headers" && *sql_type != own && !is_map {
            let fix = "or take one by STRING METADATA FROM 'headers.NAME'";
            return Err(table.refused(format!("declare '{name}' as MAP<STRING, BYTES> or {own}, {fix}")));
        }
        let format = table.format_name(Values);
        let of_format = Envelope::of_format(format).map_or(&[][..], Envelope::metadata);
        if of.key.starts_with("value.") && of_format.iter().all(|field| field.key != of.key) {
            let problem =
                table.refused(format!("there is no metadata '{}' in the format '{format}'", of.key));
            return Err(problem.near(of.key, of_format.iter().map(|field| field.key)));
        }
        Ok(own)
    }

    /// A raw key has its bytes as they are.
    fn is_base64(&self, table: &SqlTable<'_>, column: &Column) -> bool {
        let is_key = || {
            table.items("key.fields").contains(&column.name.as_str())
                || self.is_upsert && table.primary_key.contains(&column.name)
        };
        let decides = || table.format_name(Key) == "raw" || !is_key_in_value(table);
        column.sql_type == SqlType::Bytes
            && formats::is_text(table, if is_key() && decides() { Key } else { Values })
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        let has_end = table.option("scan.bounded.mode").is_some_and(|mode| mode != "unbounded");
        Scan {
            is_bounded: has_end || table.has_source_setting("end"),
            has_changes: self.is_upsert || formats::has_changes(table),
            has_watermark_per_row: false,
        }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let (table, in_key) = (draft.table, draft.table.items("key.fields"));
        let is_needed = |name: &str| read.contains(name) || in_key.contains(&name);
        let mut columns = formats::columns_to_read(table, is_needed, &[]);
        set_properties(draft)?;
        formats::set_for_reading(draft, Values)?;
        set_topics(draft)?;
        self.set_read_keys(draft, &mut columns)?;
        formats::set_read_schema(draft, Values, &value_fields(table, &self.key_columns(table)?));
        formats::set_removed_columns(draft, &columns);
        formats::keep_units_of(draft, &columns);
        draft.set_schema(&columns);
        self.set_start_by_group(draft)?;
        set_bound(draft, "scan.startup", "start")?;
        set_bound(draft, "scan.bounded", "end")?;
        let discovery = "scan.topic-partition-discovery.interval";
        if let Some(interval) =
            table.option(discovery).map(with_unit).filter(|_| !self.scan(table).is_bounded)
        {
            let is_never = parse_duration(&interval).is_ok_and(|interval| interval.is_zero());
            draft.put(discovery, &["discovery_interval"], text(if is_never { "36500 d" } else { &interval }));
        }
        Ok(())
    }

    fn accepts(&self, table: &SqlTable<'_>) -> Accepts {
        match self.is_upsert || self.writes_events(table) {
            true => Accepts::Upserts,
            false => Accepts::NewRows(", unless as 'debezium-json'"),
        }
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        let table = draft.table;
        set_properties(draft)?;
        formats::set_values_for_writing(draft, self.writes_events(table))?;
        if table.items("topic").len() != 1 {
            return Err(table.wrong("topic", "a table that is written needs exactly one topic"));
        }
        draft.put("topic", &["topic"], text(table.option("topic").unwrap_or_default()));
        // A lower one would make records bad that the topic takes.
        let longest = table.option(REQUEST_SIZE).and_then(|bytes| bytes.trim().parse::<i64>().ok());
        if let Some(bytes) = longest.filter(|bytes| *bytes > USUAL_RECORD_BYTES as i64) {
            draft.put(REQUEST_SIZE, &["max_request_bytes"], Value::Integer(bytes.min(RECORD_BYTES_MAX)));
            // Batches of small records must not grow with it: the topic may take less.
            let (batch, usual) = ("properties.batch.size", USUAL_RECORD_BYTES);
            let is_large = |bytes: &str| bytes.trim().parse::<usize>().is_ok_and(|bytes| bytes > usual);
            if table.option(batch).is_some_and(is_large) {
                draft.put(batch, &["properties", "batch.size"], text(usual.to_string()));
            }
        }
        set_slots(draft);
        if let Some(guarantee) = table.option("sink.delivery-guarantee") {
            let is_exact = guarantee == "exactly-once";
            draft.set("delivery", text(if is_exact { "exactly_once" } else { "at_least_once" }));
        }
        let (key, mut not_in_value) = (self.key_columns(table)?, Vec::new());
        let has_keyed_events = self.writes_events(table) && !table.primary_key.is_empty();
        let may_change = |name: &&str| table.primary_key.iter().all(|column| column != name);
        if has_keyed_events && key.iter().any(may_change) {
            let reason =
                "the events of a row would go to several partitions: take columns of the PRIMARY KEY";
            return Err(table.wrong("key.fields", reason));
        }
        formats::set_written_schema(draft, Values, &value_fields(table, &key));
        if !key.is_empty() {
            match has_raw_key(table, &key)? {
                true => draft.set(KEY_FORMAT, text("text")),
                false => set_key_format(draft, of_written_keys(table, &key)?),
            }
            not_in_value.extend(key.iter().copied().filter(|_| !is_key_in_value(table)));
            draft.set("key", texts(key));
        } else if has_keyed_events {
            // As Debezium does it, so that the events of a row stay in one partition.
            draft.set(KEY_FORMAT, text("json"));
            draft.set("key", texts(table.primary_key));
        }
        if self.has_fixed_partitions(table) {
            draft.set("fixed_partitions", Value::Bool(true));
        }
        if self.is_upsert {
            draft.set("upsert", Value::Bool(true));
            draft.set(crate::migrate::TAKES_UPSERTS, Value::Bool(true));
        }
        for MetadataColumn { column, key, .. } in table.metadata.iter().filter(|of| !of.is_virtual) {
            match key.strip_prefix("headers.") {
                Some(header) => draft.put("connector", &["headers", header], text(&column.name)),
                None => draft.set(key, text(&column.name)),
            }
            not_in_value.push(&column.name);
        }
        if !not_in_value.is_empty() {
            draft.set("not_in_value", texts(not_in_value));
        }
        Ok(())
    }

    fn carry_over(&self, before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
        ids::carry_over(before, settings);
    }
}

impl KafkaTables {
    /// Whether each change is written as an event.
    fn writes_events(&self, table: &SqlTable<'_>) -> bool {
        !self.is_upsert && table.format_name(Values) == "debezium-json"
    }

    /// Keys keep the partitions of their hashes, where earlier records of theirs are.
    fn has_fixed_partitions(&self, table: &SqlTable<'_>) -> bool {
        let is_ordered = self.is_upsert || self.writes_events(table) || table.option("key.fields").is_some();
        table.option(PARTITIONER).is_some_and(|name| name.eq_ignore_ascii_case("fixed")) && !is_ordered
    }

    /// The columns of the keys of records.
    fn key_columns<'a>(&self, table: &SqlTable<'a>) -> Result<Vec<&'a str>> {
        if self.is_upsert {
            let key = table.required_key("upsert-kafka updates rows by a key")?;
            return Ok(key.iter().map(String::as_str).collect());
        }
        let key = table.items("key.fields");
        key.iter().try_for_each(|name| table.check_column("key.fields", name))?;
        if key.is_empty() != table.option("key.format").is_none() {
            return Err(table.refused("'key.format' and 'key.fields' belong together"));
        }
        Ok(key)
    }

    /// Says which columns come from keys. One that becomes metadata leaves `columns`.
    fn set_read_keys(&self, draft: &mut Draft<'_>, columns: &mut Vec<Column>) -> Result<()> {
        let (table, key) = (draft.table, self.key_columns(draft.table)?);
        if !self.is_upsert && (key.is_empty() || is_key_in_value(table)) {
            return Ok(());
        }
        let (is_raw, all) = (has_raw_key(table, &key)?, || table.columns.iter().copied());
        let is_text = |column: &Column| column.name == key[0] && column.sql_type == SqlType::String;
        if !self.is_upsert && is_raw && table.format_name(Values) != "json" && all().any(is_text) {
            columns.retain(|column| column.name != key[0]);
            let others = all().filter(|column| column.name != key[0]);
            columns.extend(others.take(usize::from(columns.is_empty())).cloned());
            draft.put("key.fields", &["metadata", key[0]], text("key"));
            return Ok(());
        }
        draft.set("upsert", Value::Bool(self.is_upsert));
        draft.set("key", texts(key.iter().copied()));
        draft.set("key_in_value", Value::Bool(is_key_in_value(table)));
        if is_raw {
            draft.set(KEY_FORMAT, text("text"));
        } else {
            let mut of_keys = Draft::new(table, OF_KEYS)?;
            formats::set_for_reading(&mut of_keys, Key)?;
            formats::set_read_schema(&mut of_keys, Key, &key_fields(table, &key));
            set_key_format(draft, of_keys);
        }
        Ok(())
    }

    /// `group-offsets`, which is the default of a table of `kafka` that has a group.
    fn set_start_by_group(&self, draft: &mut Draft<'_>) -> Result<()> {
        const MODE: &str = "scan.startup.mode";
        const RESET: &str = "properties.auto.offset.reset";
        let table = draft.table;
        if table.option(MODE).map_or(self.is_upsert, |mode| mode != "group-offsets") {
            return Ok(());
        }
        match (table.option("properties.group.id"), table.option(RESET)) {
            (Some(_), reset) => {
                draft.put(MODE, &["start"], text("group"));
                if let Some(reset) = reset {
                    draft.put(RESET, &["offset_reset"], text(if reset == "none" { "fail" } else { reset }));
                }
            }
            (None, _) if table.option(MODE).is_some() => {
                return Err(table.wrong(MODE, "name the group in 'properties.group.id'"));
            }
            (None, Some("latest")) => draft.set("start", text("latest")),
            (None, _) => {}
        }
        Ok(())
    }
}

/// The type of the metadata `headers`.
pub fn headers_type() -> SqlType {
    SqlType::entries(&SqlType::String, &SqlType::String)
}

/// Passes on the properties that are neither a setting of their own nor ignored.
fn set_properties(draft: &mut Draft<'_>) -> Result<()> {
    let table = draft.table;
    for (key, name, value) in table.under("properties.") {
        if check::declared(table, key).and_then(Setting::sql_name).as_deref() == Some(PROPERTIES) {
            draft.put(key, &["properties", name], text(value));
        }
    }
    for (name, value) in jaas::properties(table)? {
        draft.put(jaas::KEY, &["properties", name], text(value));
    }
    for property in java_properties::translate(table)? {
        draft.put(property.option, &["properties", property.name], text(property.value));
    }
    Ok(())
}

/// Whether keys are raw.
///
/// **Errors**: their format cannot have these columns.
fn has_raw_key(table: &SqlTable<'_>, key: &[&str]) -> Result<bool> {
    let mut columns = table.columns.iter().filter(|column| key.contains(&column.name.as_str()));
    let wrong = |reason: &str| Err(table.wrong("key.format", reason));
    if table.format_name(Key) == "raw" {
        return match columns.all(|column| matches!(column.sql_type, SqlType::String | SqlType::Bytes)) {
            _ if key.len() > 1 => wrong("a raw key has one column: take 'json'"),
            // Flink has the bytes of a number there, and not its digits.
            false => wrong("a raw key is STRING or BYTES: take 'json', or CAST the key to a text"),
            true => Ok(true),
        };
    }
    // Text has bytes as Base64, so key and value would need a column in two forms.
    let differ = formats::is_text(table, Key) != formats::is_text(table, Values);
    let is_twice = differ && is_key_in_value(table) && table.format_name(Values) != "raw";
    match columns.find(|column| is_twice && column.sql_type == SqlType::Bytes) {
        Some(Column { name, .. }) => wrong(&format!(
            "'{name}' is BYTES, which keys and values in these formats spell differently: set \
             'value.fields-include' = 'EXCEPT_KEY', or give both one format"
        )),
        None => Ok(false),
    }
}

/// The format of the keys of a sink, which have these columns.
fn of_written_keys<'a>(table: &'a SqlTable<'a>, key: &[&str]) -> Result<Draft<'a>> {
    let mut draft = Draft::new(table, OF_KEYS)?;
    let columns = || table.columns.iter().copied().filter(|column| key.contains(&column.name.as_str()));
    let not_null: Vec<&String> = columns().filter(|of| !of.is_nullable).map(|of| &of.name).collect();
    if !formats::is_text(table, Key) && !not_null.is_empty() {
        draft.set("not_null", texts(not_null));
    }
    let fields = key_fields(table, key);
    formats::set_for_writing(&mut draft, Key, fields.iter().copied())?;
    formats::set_written_schema(&mut draft, Key, &fields);
    Ok(draft)
}

/// The columns of a key in its order, with the names that they have there.
fn key_fields<'a>(table: &SqlTable<'a>, key: &[&str]) -> Vec<(&'a str, &'a Column)> {
    let prefix = table.option("key.fields-prefix").unwrap_or("");
    let columns = key.iter().filter_map(|name| table.columns.iter().copied().find(|of| of.name == *name));
    columns.map(|column| (column.name.strip_prefix(prefix).unwrap_or(&column.name), column)).collect()
}

/// The columns that values have, with their names.
fn value_fields<'a>(table: &SqlTable<'a>, key: &[&str]) -> Vec<(&'a str, &'a Column)> {
    let fields = table.columns.iter().map(|column| (column.name.as_str(), *column));
    fields.filter(|(name, _)| is_key_in_value(table) || !key.contains(name)).collect()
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

fn is_key_in_value(table: &SqlTable<'_>) -> bool {
    table.option("value.fields-include") != Some("EXCEPT_KEY")
}

/// A sink that is exactly once by default gets a slot for each subtask that its table asks for.
fn set_slots(draft: &mut Draft<'_>) {
    let subtasks = draft.table.option("sink.parallelism").and_then(|count| count.parse::<i64>().ok());
    let has_guarantee = draft.table.option("sink.delivery-guarantee").is_some();
    if let Some(count) = subtasks.filter(|count| *count > USUAL_SLOTS && !has_guarantee) {
        draft.put("sink.parallelism", &["slots"], Value::Integer(count));
    }
}

fn set_topics(draft: &mut Draft<'_>) -> Result<()> {
    let table = draft.table;
    match (table.option("topic"), table.option("topic-pattern")) {
        (Some(_), None) => draft.put("topic", &["topic"], texts(table.items("topic"))),
        (None, Some(pattern)) => {
            if let Some(names) = with_wildcards(pattern) {
                draft.put("topic-pattern", &["topic"], text(names));
            } else {
                draft.put("topic-pattern", &["topic"], text("*"));
                draft.put("topic-pattern", &["topic_regex"], text(pattern));
            }
        }
        _ => return Err(table.refused("expected either 'topic' or 'topic-pattern'")),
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
    let bound = match table.option(&mode) {
        Some("earliest-offset") => text("earliest"),
        Some("latest-offset") => text("latest"),
        Some("timestamp") => {
            let key = format!("{prefix}.timestamp-millis");
            let time = table.option(&key).and_then(|ms| DateTime::from_timestamp_millis(ms.parse().ok()?));
            let time = time.ok_or_else(|| table.wrong(&key, "expected milliseconds since 1970"))?;
            text(time.to_rfc3339_opts(SecondsFormat::Millis, true))
        }
        Some("specific-offsets") => {
            let key = format!("{prefix}.specific-offsets");
            let offset = |item: &str| {
                let (partition, offset) = item.trim().strip_prefix("partition:")?.split_once(",offset:")?;
                Some((partition.to_owned(), text(offset)))
            };
            let offsets = table.option(&key).and_then(|all| all.split(';').map(offset).collect());
            let expected = "expected 'partition:0,offset:42;partition:1,offset:300'";
            Value::Map(offsets.ok_or_else(|| table.wrong(&key, expected))?)
        }
        _ => return Ok(()),
    };
    draft.put(&mode, &[setting], bound);
    Ok(())
}
