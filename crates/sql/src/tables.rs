//! Turns the declaration of a table into sources and sinks of a job graph: Flink's options become the settings
//! of Weir's connectors. The planner and the session call it. It must not know the code of a connector.

use crate::catalog::Table;

/// Whether the table updates its rows when it is read.
pub fn source_changes(table: &Table) -> bool {
    let format = option(table, "format").or(option(table, "value.format")).unwrap_or_default();
    option(table, "connector") == Some("upsert-kafka") || format.starts_with("debezium-")
}

/// Whether reading the table comes to an end.
pub fn is_bounded(table: &Table) -> bool {
    match option(table, "connector").unwrap_or_default() {
        "filesystem" => option(table, "source.monitor-interval").is_none(),
        "kafka" | "upsert-kafka" => {
            option(table, "scan.bounded.mode").is_some_and(|mode| mode != "unbounded")
        }
        "datagen" => option(table, "number-of-rows").is_some(),
        _ => true,
    }
}

/// Whether rows of the table can be looked up by a key.
pub fn is_lookup(table: &Table) -> bool {
    matches!(option(table, "connector"), Some("redis" | "filesystem"))
}

fn option<'a>(table: &'a Table, key: &str) -> Option<&'a str> {
    table.options.get(key).map(|(value, _)| value.as_str())
}
