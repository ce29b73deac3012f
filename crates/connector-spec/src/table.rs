//! A SQL table as its connector sees it: without computed columns, watermark or query.

use std::collections::BTreeMap;
use std::fmt::Display;

use weir_core::Value;

use crate::{
    Column, Connector, Connectors, Format, Metadata, PlainRules, Position, Result, SqlProblem, TableRules,
};

/// The options after `WITH`, each with its place.
pub type Options = BTreeMap<String, (String, Position)>;

/// The declaration of a table.
#[derive(Clone, Debug)]
pub struct SqlTable<'a> {
    /// Its name in messages and uids, with any catalog and database but the default ones.
    pub name: &'a str,
    /// Its name without them, from which the name of something outside may be derived.
    pub own_name: &'a str,
    /// Where it was declared.
    pub position: Position,
    /// The columns that its records have.
    pub columns: Vec<&'a Column>,
    /// Its `METADATA` columns.
    pub metadata: Vec<MetadataColumn<'a>>,
    /// The columns of its primary key; none if it has none.
    pub primary_key: &'a [String],
    /// The columns after `PARTITIONED BY`.
    pub partitioned_by: &'a [String],
    /// Its options.
    pub options: &'a Options,
    /// The connectors that `'connector'` can name.
    pub connectors: &'a Connectors,
    /// Reads a value as job files have it.
    pub read_yaml: fn(&str) -> Result<Value, String>,
}

/// A `METADATA` column.
#[derive(Clone, Copy, Debug)]
pub struct MetadataColumn<'a> {
    /// Its name and declared type.
    pub column: &'a Column,
    /// The connector's name for it.
    pub key: &'a str,
    /// Whether it is only read, never written.
    pub is_virtual: bool,
}

/// The two parts of a record that have a format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordPart {
    /// The key, which `key.format` describes.
    Key,
    /// The value, which `format` or `value.format` describes.
    Value,
}

impl<'a> SqlTable<'a> {
    /// The value of an option.
    pub fn option(&self, key: &str) -> Option<&'a str> {
        self.options.get(key).map(|(value, _)| value.as_str())
    }

    /// The items of an option that is a list. Flink separates them by semicolons.
    pub fn items(&self, key: &str) -> Vec<&'a str> {
        let items = self.option(key).unwrap_or_default().split([';', ',']);
        items.map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// The options that begin with a prefix: key, the rest of it, and value.
    pub fn under(&self, prefix: &str) -> Vec<(&'a str, &'a str, &'a str)> {
        let all = self.options.iter();
        all.filter_map(|(key, (value, _))| Some((key.as_str(), key.strip_prefix(prefix)?, value.as_str())))
            .collect()
    }

    /// The value of `weir.source.<setting>`, or else of `weir.<setting>`.
    pub fn source_setting(&self, setting: &str) -> Option<&'a str> {
        ["weir.source.", "weir."].iter().find_map(|prefix| self.option(&format!("{prefix}{setting}")))
    }

    /// Whether `weir.<setting>` or `weir.source.<setting>` is given.
    pub fn has_source_setting(&self, setting: &str) -> bool {
        self.source_setting(setting).is_some()
    }

    /// The value of `'connector'`.
    pub fn connector_name(&self) -> &'a str {
        self.option("connector").unwrap_or_default()
    }

    /// Its connector.
    ///
    /// **Errors**: there is none of that name.
    pub fn connector(&self) -> Result<&'static Connector> {
        let name = self.connector_name();
        self.connectors.in_sql().find(|connector| connector.name == name).ok_or_else(|| {
            if let Some(way) = crate::absent::nearest_way(name) {
                return self.wrong("connector", format!("'{name}' is not supported: {way}"));
            }
            let names: Vec<&str> = self.connectors.in_sql().map(|connector| connector.name).collect();
            self.wrong("connector", format!("expected one of {}", names.join(", "))).near(name, names)
        })
    }

    /// The rules of its connector.
    pub fn rules(&self) -> &'static dyn TableRules {
        self.connector().ok().and_then(|connector| connector.tables).unwrap_or(&PlainRules)
    }

    /// The option that names the format of a part.
    pub fn format_key(&self, part: RecordPart) -> &'static str {
        match part {
            RecordPart::Key => "key.format",
            RecordPart::Value if self.option("value.format").is_some() => "value.format",
            RecordPart::Value => "format",
        }
    }

    /// The format of a part, as it was written. That of values may be left out if the connector has only one.
    pub fn format_name(&self, part: RecordPart) -> &'a str {
        self.option(self.format_key(part)).unwrap_or_else(|| match self.connector().map(|of| of.formats) {
            Ok([only]) if part == RecordPart::Value => only.name,
            _ => "",
        })
    }

    /// The format of a part; `None` if the connector has no formats.
    ///
    /// **Errors**: it has none of that name.
    pub fn format(&self, part: RecordPart) -> Result<Option<&'static Format>> {
        let (all, name) = (self.connector()?.formats, self.format_name(part));
        let formats = || all.iter().copied().filter(|format| !format.name.is_empty());
        let found = formats().find(|format| format.name == name);
        if found.is_some() || all.is_empty() {
            return Ok(found);
        }
        let names: Vec<&str> = formats().map(|format| format.name).collect();
        Err(self
            .wrong(self.format_key(part), format!("expected one of {}", names.join(", ")))
            .near(name, names))
    }

    /// Whether a part has a format, and `is` holds for that.
    pub fn format_is(&self, part: RecordPart, is: impl Fn(&Format) -> bool) -> bool {
        self.format(part).ok().flatten().is_some_and(is)
    }

    /// The whole key and the value of an option of a part's format.
    pub fn format_option(&self, part: RecordPart, short: &str) -> Option<(String, &'a str)> {
        let prefixes: &[&str] = if part == RecordPart::Key { &["key."] } else { &["value.", ""] };
        let mut keys = prefixes.iter().map(|prefix| format!("{prefix}{}.{short}", self.format_name(part)));
        keys.find_map(|key| self.option(&key).map(|value| (key, value)))
    }

    /// What the connector declares for a `METADATA` column.
    ///
    /// **Errors**: it has nothing under that key.
    pub fn metadata_of(&self, of: MetadataColumn<'_>) -> Result<&'static Metadata> {
        let (connector, key) = (self.connector()?, of.key);
        connector.metadata.iter().find(|known| crate::check::matches(known.key, key)).ok_or_else(|| {
            let keys: Vec<&str> = connector.metadata.iter().map(|known| known.key).collect();
            let (name, column) = (connector.name, &of.column.name);
            let reason = match keys.is_empty() {
                true => format!("'{column}' is METADATA, which tables of '{name}' do not have"),
                false => format!("there is no metadata '{key}'; '{name}' has {}", keys.join(", ")),
            };
            self.refused(reason).near(key, keys)
        })
    }

    /// The columns that a source must give: those for which `is_needed` holds, and at least one that is not
    /// among `outside`, since a record without columns cannot be counted.
    pub fn columns_to_read(&self, is_needed: impl Fn(&str) -> bool, outside: &[String]) -> Vec<&'a Column> {
        let (all, is_in_record) = (self.columns.iter().copied(), |of: &&Column| !outside.contains(&of.name));
        let mut columns: Vec<&Column> = all.clone().filter(|column| is_needed(&column.name)).collect();
        let has_any = columns.iter().any(is_in_record);
        columns.extend(all.filter(is_in_record).take(usize::from(!has_any)));
        columns
    }

    /// Checks that an option names a column.
    pub fn check_column(&self, key: &str, name: &str) -> Result<()> {
        let names = || self.columns.iter().map(|column| column.name.as_str());
        match names().any(|known| known == name) {
            true => Ok(()),
            false => Err(self.wrong(key, format!("there is no column '{name}'")).near(name, names())),
        }
    }

    /// The primary key. `why` says what needs one.
    pub fn required_key(&self, why: &str) -> Result<&'a [String]> {
        match self.primary_key {
            [] => Err(self.refused(format!("{why}: declare a PRIMARY KEY (...) NOT ENFORCED"))),
            key => Ok(key),
        }
    }

    /// A problem at an option, or at the table if it does not have the option.
    pub fn wrong(&self, key: &str, reason: impl Display) -> SqlProblem {
        let position = self.options.get(key).map_or(self.position, |(_, position)| *position);
        SqlProblem::new(position, format!("table '{}', '{key}': {reason}", self.name))
    }

    /// A problem with the table as a whole.
    pub fn refused(&self, reason: impl Display) -> SqlProblem {
        SqlProblem::new(self.position, format!("table '{}': {reason}", self.name))
    }
}
