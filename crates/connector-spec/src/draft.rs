//! An operator of a table while its settings are gathered. It remembers which option each setting comes from,
//! so that a connector's problem with a setting is reported at the option.

use std::collections::BTreeMap;

use weir_core::{Settings, Value};

use crate::check::SET_BY_WEIR;
use crate::time_zone::{COLUMN_ZONES, LOCAL_COLUMNS, TIME_ZONE, ZONE_IS_IMPLIED, for_each_timestamp};
use crate::{Column, Groups, Kind, Result, SqlTable, SqlType, Takes};

/// The operators of a table that `weir.<role>.<setting>` can name.
const ROLES: [&str; 3] = ["source", "sink", "watermark"];

/// An operator of a table.
#[derive(Debug)]
pub struct Draft<'a> {
    /// The table.
    pub table: &'a SqlTable<'a>,
    /// The kind of the operator.
    pub kind: Kind,
    /// Its settings so far.
    pub settings: BTreeMap<String, Value>,
    /// The option behind a setting, by the path of the setting.
    pub origins: BTreeMap<String, String>,
}

/// Sets [`COLUMN_ZONES`] among the settings of a format, if they are those for reading text.
fn set_column_zones(settings: &mut BTreeMap<String, Value>, table: &SqlTable<'_>, zone: &str) {
    let prefix = settings.get("prefix").and_then(Value::as_text).unwrap_or_default();
    let mut zones = BTreeMap::new();
    for column in table.columns.iter() {
        let Some(name) = column.name.strip_prefix(prefix) else { continue };
        for_each_timestamp(name, &column.sql_type, &mut |path, of| {
            if matches!(of, SqlType::TimestampLtz(_)) {
                zones.insert(path.to_owned(), text(zone));
            }
        });
    }
    if settings.contains_key("convert") && !zones.is_empty() {
        settings.entry(COLUMN_ZONES.name.to_owned()).or_insert(Value::Map(zones));
    }
}

impl<'a> Draft<'a> {
    /// An operator with the settings that options of the table give directly.
    pub fn new(table: &'a SqlTable<'a>, kind: Kind) -> Result<Self> {
        let mut draft = Draft { table, kind, settings: BTreeMap::new(), origins: BTreeMap::new() };
        draft.copy(kind.settings, |key| Some((key.to_owned(), table.option(key)?)))?;
        Ok(draft)
    }

    /// Sets those of these settings that have an option. `find` gives its whole key and its value. A setting
    /// whose name has dots is one within maps, unless the kind has it under that name.
    pub fn copy(&mut self, groups: Groups, find: impl Fn(&str) -> Option<(String, &'a str)>) -> Result<()> {
        for setting in groups.iter().copied().flatten() {
            let Some((key, given)) = setting.sql_name().and_then(|name| find(&name)) else { continue };
            let value = match setting.takes {
                Takes::Duration => text(with_unit(given)),
                Takes::Texts => texts(self.table.items(&key)),
                Takes::Structure => structured(self.table, &key, given)?,
                _ => text(given),
            };
            let is_flat = self.kind.has(setting.name);
            let path: Vec<&str> = setting.name.split(|mark| mark == '.' && !is_flat).collect();
            self.put(&key, &path, value);
        }
        Ok(())
    }

    /// Sets a setting that no single option stands for.
    pub fn set(&mut self, setting: &str, value: Value) {
        self.settings.insert(setting.to_owned(), value);
    }

    /// Sets a setting, which may be one within maps, because of an option.
    pub fn put(&mut self, key: &str, path: &[&str], value: Value) {
        fn put(map: &mut BTreeMap<String, Value>, path: &[&str], value: Value) {
            let Some((name, rest)) = path.split_first() else { return };
            if rest.is_empty() {
                map.insert((*name).to_owned(), value);
            } else if let Value::Map(inner) = map.entry((*name).to_owned()).or_insert(Value::from([])) {
                put(inner, rest, value);
            }
        }
        put(&mut self.settings, path, value);
        self.origins.insert(path.join("."), key.to_owned());
    }

    /// Makes all that is gathered one map within an operator, under the name of its kind.
    pub fn put_into(self, outer: &mut Draft<'_>) {
        let within = |(path, key)| (format!("{}.{path}", self.kind.name), key);
        outer.origins.extend(self.origins.into_iter().map(within));
        outer.set(self.kind.name, Value::Map(self.settings));
    }

    /// Sets `schema`.
    pub fn set_schema<'c>(&mut self, columns: impl IntoIterator<Item = &'c Column>) {
        let (table, rules) = (self.table, self.table.rules());
        let has_upserts = rules.scan(table).has_changes && !table.primary_key.is_empty();
        let declared = |column: &Column| {
            // Of a row that was deleted, only the key may be known.
            let may_be_null = column.is_nullable || has_upserts && !table.primary_key.contains(&column.name);
            let of = column.sql_type.graph_name() + if may_be_null { "" } else { " NOT NULL" };
            Value::from([("name", text(&column.name)), ("type", text(of))])
        };
        let schema = Value::List(columns.into_iter().map(declared).collect());
        self.set("schema", schema);
    }

    /// Sets [`TIME_ZONE`], unless it is set, and [`LOCAL_COLUMNS`], as far as the kind declares them. In UTC
    /// neither is needed.
    pub fn set_time_zone(&mut self, zone: &str) {
        fn is_local(of: &SqlType) -> bool {
            matches!(of, SqlType::Timestamp(_)) || matches!(of, SqlType::Array(item) if is_local(item))
        }
        let (table, groups) = (self.table, self.kind.settings);
        let declares = |setting| groups.iter().any(|group| group.contains(&setting));
        let is_given = self.settings.contains_key(TIME_ZONE.name)
            || table.under("weir.").iter().any(|(key, ..)| key.ends_with(TIME_ZONE.name));
        if declares(TIME_ZONE) && zone != "UTC" {
            self.settings.entry(TIME_ZONE.name.to_owned()).or_insert_with(|| text(zone));
            if declares(ZONE_IS_IMPLIED) && !is_given {
                self.set(ZONE_IS_IMPLIED.name, Value::Bool(true));
            }
        }
        let has_zone = is_given || self.settings.contains_key(TIME_ZONE.name);
        let local = table.columns.iter().filter(|column| is_local(&column.sql_type));
        let names: Vec<&String> = local.map(|column| &column.name).collect();
        if declares(LOCAL_COLUMNS) && has_zone && !names.is_empty() {
            self.set(LOCAL_COLUMNS.name, texts(names));
        }
        if zone != "UTC" {
            set_column_zones(&mut self.settings, table, zone);
            if let Some(Value::Map(of_keys)) = self.settings.get_mut("key_format") {
                set_column_zones(of_keys, table, zone);
            }
        }
    }

    /// Sets what `weir.<setting>` and `weir.<role>.<setting>` say. They win over all other options.
    ///
    /// **Errors**: one of them would change an internal setting.
    pub fn copy_own(&mut self, role: &str) -> Result<()> {
        for (key, rest, value) in self.table.under("weir.") {
            let setting = match rest.split_once('.').filter(|(first, _)| ROLES.contains(first)) {
                Some((named, setting)) if named == role => setting,
                None if role != "watermark" => rest,
                _ => continue,
            };
            if !self.kind.settings.iter().copied().flatten().any(|of| of.name == setting && of.is_internal) {
                self.put(key, &[setting], structured(self.table, key, value)?);
            } else if value.eq_ignore_ascii_case("true") != self.is_true(setting) {
                return Err(self.table.wrong(key, SET_BY_WEIR));
            }
        }
        Ok(())
    }

    fn is_true(&self, setting: &str) -> bool {
        Settings::new("", &self.settings).boolean(setting) == Some(true)
    }
}

/// The value of an option as a setting: a list or a map if it begins like one in YAML, and else its text.
pub fn structured(table: &SqlTable<'_>, key: &str, value: &str) -> Result<Value> {
    if !value.trim_start().starts_with(['[', '{']) {
        return Ok(text(value));
    }
    (table.read_yaml)(value).map_err(|reason| table.wrong(key, reason))
}

/// A setting that is a text.
pub fn text(text: impl Into<String>) -> Value {
    Value::Text(text.into())
}

/// A setting that is a list of texts.
pub fn texts<T: Into<String>>(texts: impl IntoIterator<Item = T>) -> Value {
    Value::List(texts.into_iter().map(text).collect())
}

/// A duration of Flink, where a bare number is milliseconds, and `P1DT2H` is one too.
pub fn with_unit(duration: &str) -> String {
    if let Some(period) = duration.strip_prefix('P') {
        let (days, time) = period.split_once('T').unwrap_or((period, ""));
        // Before the `T`, an `M` would be months.
        if !days.contains('M') {
            return format!("{days}{time}").to_lowercase();
        }
    }
    let is_bare = !duration.is_empty() && duration.bytes().all(|byte| byte.is_ascii_digit());
    if is_bare { format!("{duration} ms") } else { duration.to_owned() }
}
