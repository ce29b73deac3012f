//! Turns the declaration of a table into sources and sinks of a job graph: Flink's options become the
//! settings of Weir's connectors. The planner and the session call it. It must not know the code of a
//! connector: values that only a connector can judge are checked when the job is planned.

mod draft;
mod formats;
mod generators;
mod jaas;
mod kafka;
mod known;
mod sink;
mod source;

use std::collections::BTreeMap;

pub use generators::{OwnTable, own_table};
pub use known::{check, in_usual_spelling, is_secret, is_secret_option};
pub use sink::{SinkRows, names_one_file, single_file, sink, written_columns};
pub use source::{CLOCK, LookupTable, RANDOM, lookup, source};

use crate::catalog::{Origin, Table};
use crate::problem::{Position, Result, SqlProblem};
use crate::sql_type::Column;

/// Whether the table updates its rows when it is read.
pub fn source_changes(table: &Table) -> bool {
    connector(table) == "upsert-kafka" || formats::name(table).starts_with("debezium-")
}

/// Whether reading the table comes to an end.
pub fn is_bounded(table: &Table) -> bool {
    let has = |setting: &str| {
        ["weir.", "weir.source."].iter().any(|prefix| option(table, &format!("{prefix}{setting}")).is_some())
    };
    match connector(table) {
        "filesystem" => option(table, "source.monitor-interval").is_none() && !has("watch"),
        "kafka" | "upsert-kafka" => {
            option(table, "scan.bounded.mode").is_some_and(|mode| mode != "unbounded") || has("end")
        }
        "datagen" => {
            let is_sequence = |key: &String| key.ends_with(".kind") && option(table, key) == Some("sequence");
            option(table, "number-of-rows").is_some() || table.options.keys().any(is_sequence) || has("rows")
        }
        _ => true,
    }
}

/// Whether rows of the table can be looked up by a key.
pub fn is_lookup(table: &Table) -> bool {
    matches!(connector(table), "redis" | "filesystem")
}

/// The columns by which alone rows of the table can be looked up; `None` if any will do.
pub fn lookup_key(table: &Table) -> Result<Option<&[String]>> {
    (connector(table) == "redis").then(|| primary_key(table, "rows are kept in Redis by a key")).transpose()
}

/// The table with the options of a hint in the place of its own.
///
/// **Errors**: the first option that the table cannot have.
pub fn with_options(
    table: &Table,
    options: impl IntoIterator<Item = (String, (String, Position))>,
) -> Result<Table> {
    let mut table = table.clone();
    table.options.extend(options);
    let table = in_usual_spelling(table);
    match check(&table).0.into_iter().next() {
        Some(problem) => Err(problem),
        None => Ok(table),
    }
}

/// As [`with_options`], for hints whose place the caller gives to a problem.
fn with_hints(table: &Table, hints: &BTreeMap<String, String>) -> Result<Table> {
    with_options(table, hints.iter().map(|(key, value)| (key.clone(), (value.clone(), Position::default()))))
}

fn connector(table: &Table) -> &str {
    option(table, "connector").unwrap_or_default()
}

fn option<'a>(table: &'a Table, key: &str) -> Option<&'a str> {
    table.options.get(key).map(|(value, _)| value.as_str())
}

/// The items of an option that is a list. Flink separates them by semicolons.
fn items<'a>(table: &'a Table, key: &str) -> Vec<&'a str> {
    let items = option(table, key).unwrap_or_default().split([';', ',']);
    items.map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// A problem at an option, or at the table if it does not have the option.
fn wrong(table: &Table, key: &str, reason: impl std::fmt::Display) -> SqlProblem {
    let position = table.options.get(key).map_or(table.position, |(_, position)| *position);
    SqlProblem::new(position, format!("table '{}', '{key}': {reason}", table.name))
}

/// A problem with a table as a whole.
fn refused(table: &Table, reason: impl std::fmt::Display) -> SqlProblem {
    SqlProblem::new(table.position, format!("table '{}': {reason}", table.name))
}

/// The columns that records have.
fn physical(table: &Table) -> impl Iterator<Item = &Column> {
    table
        .columns
        .iter()
        .filter(|column| matches!(column.origin, Origin::Physical))
        .map(|column| &column.column)
}

/// The columns after whose values directories are named. In a bucket there are none.
fn directory_columns(table: &Table) -> &[String] {
    let has_directories = connector(table) == "filesystem" && !sink::path(table).contains("://");
    if has_directories { &table.partitioned_by } else { &[] }
}

fn primary_key<'a>(table: &'a Table, why: &str) -> Result<&'a [String]> {
    match table.primary_key.as_slice() {
        [] => Err(refused(table, format!("{why}: declare a PRIMARY KEY (...) NOT ENFORCED"))),
        key => Ok(key),
    }
}
