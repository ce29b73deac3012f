//! An operator of a table while its settings are gathered. It remembers which option each setting comes from,
//! so that a connector's problem with a setting is reported at the option. It must not know a connector.

use std::collections::BTreeMap;

use weir_core::Value;
use weir_graph::limits::PARALLELISM_MAX;

use super::{items, option, wrong};
use crate::catalog::Table;
use crate::job::{JobBuilder, text, texts};
use crate::problem::Result;
use crate::settings::with_unit;
use crate::sql_type::Column;

/// The operators of a table that `weir.<role>.<setting>` can name.
const ROLES: [&str; 3] = ["source", "sink", "watermark"];

/// An operator of a table.
pub(super) struct Draft<'a> {
    pub(super) table: &'a Table,
    pub(super) kind: &'static str,
    pub(super) settings: BTreeMap<String, Value>,
    /// The option behind a setting, by the path of the setting.
    origins: BTreeMap<String, String>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(table: &'a Table, kind: &'static str) -> Self {
        Draft { table, kind, settings: BTreeMap::new(), origins: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, setting: &str, value: Value) {
        self.settings.insert(setting.to_owned(), value);
    }

    /// Sets a setting, which may be one within maps, because of an option.
    pub(super) fn put(&mut self, key: &str, path: &[&str], value: Value) {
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
    pub(super) fn put_into(self, outer: &mut Draft<'_>) {
        let within = |(path, key)| (format!("{}.{path}", self.kind), key);
        outer.origins.extend(self.origins.into_iter().map(within));
        outer.set(self.kind, Value::Map(self.settings));
    }

    /// Makes a setting of an option, if the table has it.
    pub(super) fn copy(&mut self, key: &str, setting: &str) {
        if let Some(value) = option(self.table, key) {
            self.put(key, &[setting], text(value));
        }
    }

    /// The same for a duration.
    pub(super) fn copy_duration(&mut self, key: &str, setting: &str) {
        if let Some(value) = option(self.table, key) {
            self.put(key, &[setting], text(with_unit(value)));
        }
    }

    /// The same for a list.
    pub(super) fn copy_list(&mut self, key: &str, setting: &str) {
        if option(self.table, key).is_some() {
            self.put(key, &[setting], texts(items(self.table, key)));
        }
    }

    /// Makes settings of options, separated by blanks, whose names differ only in `-` for `_`.
    pub(super) fn copy_all(&mut self, keys: &str) {
        keys.split_whitespace().for_each(|key| self.copy(key, &key.replace('-', "_")));
    }

    /// The options that begin with a prefix: key, the rest of it, and value.
    pub(super) fn under(&self, prefix: &str) -> Vec<(&'a str, &'a str, &'a str)> {
        let all = self.table.options.iter();
        all.filter_map(|(key, (value, _))| Some((key.as_str(), key.strip_prefix(prefix)?, value.as_str())))
            .collect()
    }

    /// Sets `schema`.
    pub(super) fn set_schema<'c>(&mut self, columns: impl IntoIterator<Item = &'c Column>) {
        let is_updating = super::source_changes(self.table);
        let declared = |column: &Column| {
            // Of a row that was deleted, only the key may be known.
            let may_be_null =
                column.is_nullable || is_updating && !self.table.primary_key.contains(&column.name);
            let of = column.sql_type.graph_name() + if may_be_null { "" } else { " NOT NULL" };
            Value::from([("name", text(&column.name)), ("type", text(of))])
        };
        let schema = Value::List(columns.into_iter().map(declared).collect());
        self.set("schema", schema);
    }

    /// Sets what `weir.<setting>` and `weir.<role>.<setting>` say. They win over all other options.
    pub(super) fn copy_own(&mut self, role: &str) -> Result<()> {
        for (key, rest, value) in self.under("weir.") {
            let setting = match rest.split_once('.').filter(|(first, _)| ROLES.contains(first)) {
                Some((named, setting)) if named == role => setting,
                None if role != "watermark" => rest,
                _ => continue,
            };
            self.put(key, &[setting], structured(self.table, key, value)?);
        }
        Ok(())
    }

    /// Adds the operator to a job, and returns its uid.
    pub(super) fn add(mut self, role: &str, inputs: &[&str], job: &mut JobBuilder) -> Result<String> {
        self.copy_own(role)?;
        let table = self.table;
        let settings = self.settings.iter().map(|(name, value)| (name.as_str(), value.clone()));
        let uid = job.add((&table.name, table.position), self.kind, inputs, settings);
        for (setting, key) in self.origins {
            let problem = wrong(table, &key, "").or_at(table.position);
            job.origins.insert((uid.clone(), setting), (problem.reason, problem.position));
        }
        job.origins
            .insert((uid.clone(), String::new()), (format!("table '{}': ", table.name), table.position));
        Ok(uid)
    }
}

/// The value of an option as a setting: a list or a map if it begins like one in YAML, and else its text.
pub(super) fn structured(table: &Table, key: &str, value: &str) -> Result<Value> {
    if !value.trim_start().starts_with(['[', '{']) {
        return Ok(text(value));
    }
    weir_graph::document::read_value(value, "").map_err(|problems| {
        wrong(table, key, problems.first().map_or("expected YAML or JSON", |problem| problem.reason.as_str()))
    })
}

/// Gives operators the parallelism that an option asks for.
pub(super) fn set_parallelism(table: &Table, key: &str, job: &mut JobBuilder, first: usize) -> Result<()> {
    let Some(value) = option(table, key) else { return Ok(()) };
    let count = value.parse().ok().filter(|count| (1..=PARALLELISM_MAX).contains(count));
    let count = count.ok_or_else(|| wrong(table, key, format!("expected 1 to {PARALLELISM_MAX}")))?;
    job.operators.iter_mut().skip(first).for_each(|operator| operator.parallelism = Some(count));
    Ok(())
}
