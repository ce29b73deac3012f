//! Finds the tables, and checks that they can be followed. Each refusal names its fix.

use std::collections::BTreeMap;
use std::fmt;

use weir_connector_api::Result;

use crate::column::{Column, Shape, encoding, is_set_type};
use crate::definition::{Defined, Definition, Facts};
use crate::position::{Key, Position, Row};
use crate::session::{Session, changed, literal, not_ready, quote};
use crate::settings::SourceSettings;

/// What the log needs, and the fix where `SET PERSIST` is not enough.
const VARIABLES: &[(&str, &str, Option<&str>)] = &[
    ("log_bin", "ON", Some("start it with --log-bin")),
    ("log_replica_updates", "ON", Some("start it with --log-replica-updates")),
    ("binlog_format", "ROW", None),
    ("binlog_order_commits", "ON", None),
    ("binlog_row_image", "FULL", None),
    ("binlog_row_value_options", "", None),
];
const OTHER_VARIABLES: [&str; 2] = ["binlog_row_metadata", "innodb_native_foreign_keys"];
const SERVER_DATABASES: &[&str] = &["information_schema", "mysql", "performance_schema", "sys"];
const TABLES: &str =
    "SELECT table_schema, table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE'";

#[derive(Clone, Default, PartialEq, Debug)]
pub struct TableName {
    pub database: String,
    pub table: String,
    /// Whether the server ignores the case of these two.
    pub ignores_case: bool,
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", quote(&self.database), quote(&self.table))
    }
}

impl TableName {
    pub fn is(&self, database: &str, table: &str) -> bool {
        let same = |one: &str, other: &str| {
            one == other || self.ignores_case && one.to_lowercase() == other.to_lowercase()
        };
        same(table, &self.table) && same(database, &self.database)
    }

    fn in_catalog(&self, view: &str) -> String {
        let (database, table) = (literal(&self.database), literal(&self.table));
        format!("FROM information_schema.{view} WHERE table_schema = {database} AND table_name = {table}")
    }
}

/// A table that is followed, as the catalog has it.
#[derive(Default)]
pub struct Table {
    pub name: TableName,
    /// The column of each declared field.
    pub columns: Vec<Column>,
    pub key: Vec<Column>,
    /// The names of those two in the part of the log that is read; `None` for a column that is added later.
    pub logged: Vec<Option<String>>,
    pub definition: Definition,
    /// Whether the statements in the log lead to other columns than these.
    pub is_astray: bool,
    /// Whether the job must look for what foreign keys do.
    pub has_unlogged_cascades: bool,
    /// See [`epoch`].
    pub epoch: String,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

impl Table {
    /// The declared columns that have another name in the catalog.
    pub fn renamed(&self, settings: &SourceSettings) -> BTreeMap<String, String> {
        let names = self.columns.iter().map(|column| column.name.clone());
        settings.field_names().into_iter().zip(names).filter(|(own, name)| own != name).collect()
    }

    /// Prepares it for the end of the log.
    pub fn log_as_in_catalog(&mut self) {
        self.logged = self.columns.iter().chain(&self.key).map(|column| Some(column.name.clone())).collect();
    }

    pub fn has_integer_key(&self) -> bool {
        self.key.iter().all(|column| column.type_name.ends_with("int") && column.shape == Shape::Number(0))
    }

    /// See [`Position::order`].
    pub fn order(&self) -> String {
        self.key.iter().map(|of| format!("{} {}", of.name, of.collation)).collect::<Vec<_>>().join(",")
    }

    pub fn key_names(&self) -> Vec<String> {
        self.key.iter().map(|of| of.name.clone()).collect()
    }

    pub fn key_of<'r>(&self, row: &'r Row) -> &'r Key {
        &row[self.columns.len()..]
    }

    pub fn constants(&self, key: &Key) -> Vec<String> {
        self.key
            .iter()
            .zip(key)
            .map(|(of, value)| of.constant(value.as_deref().unwrap_or_default()))
            .collect()
    }

    /// Checks that the table can be read on from a position.
    pub fn check_position(&self, position: &Position, settings: &SourceSettings) -> Result<()> {
        if !position.segments.is_empty() && position.order != self.order() {
            let cure = settings.cure();
            return Err(changed(self, format!("got another primary key during its snapshot; {cure}")));
        }
        match self.key.iter().find(|of| position.is_in_snapshot && !of.is_ordered()) {
            Some(Column { name, type_name, .. }) => Err(not_ready(
                format!("a snapshot of {self} cannot be sorted by the {type_name} '{name}' of its key"),
                "change its type, or set 'scan.startup.mode' = 'latest-offset'",
            )),
            None => Ok(()),
        }
    }
}

/// A declared column that the table lacks is looked for under its name in `renamed`.
pub async fn inspect(
    session: &mut Session<'_>,
    name: &TableName,
    renamed: &BTreeMap<String, String>,
) -> Result<Table> {
    inspect_again(session, name, renamed, &[]).await
}

/// As [`inspect`], for a table that keeps its `stored_key` while that is a valid one.
pub async fn inspect_again(
    session: &mut Session<'_>,
    name: &TableName,
    renamed: &BTreeMap<String, String>,
    stored_key: &[String],
) -> Result<Table> {
    let settings = session.settings;
    let names = Vec::from_iter(VARIABLES.iter().map(|(name, ..)| *name).chain(OTHER_VARIABLES)).join("', '");
    let rows = session.ask(&format!("SHOW GLOBAL VARIABLES WHERE variable_name IN ('{names}')")).await?;
    let variables: BTreeMap<&str, &str> = rows.iter().map(|row| (&*row[0], &*row[1])).collect();
    if settings.follows_log() {
        check_variables(&variables, &settings.server.to_string())?;
    }
    match session.ask_one(&format!("SELECT engine {}", name.in_catalog("tables"))).await?.as_str() {
        "InnoDB" => {}
        "" => return Err(changed(name, format!("was dropped or renamed; {}", settings.cure()))),
        _ => {
            let fix = format!("run: ALTER TABLE {name} ENGINE = InnoDB");
            return Err(not_ready(format!("{name} has no transactions"), fix));
        }
    }
    let mut table = Table { name: name.clone(), epoch: epoch(session, name).await?, ..Table::default() };
    read_columns(session, &mut table, renamed, stored_key).await?;
    table.log_as_in_catalog();
    if settings.follows_log() {
        check_filters(session, name).await?;
        if variables.get("binlog_row_metadata") != Some(&"FULL") {
            check_labels(&table)?;
        }
        // From 9.6 on, the server applies foreign keys itself, and logs what they do.
        let logs_cascades = variables.get("innodb_native_foreign_keys") == Some(&"OFF");
        table.has_unlogged_cascades = !settings.ignores_cascades && !logs_cascades;
    }
    Ok(table)
}

/// Changes with the server, its start, and the table's creation. Then the log may lack rows: a crash can lose
/// its end, and the output of mysqldump turns it off.
pub async fn epoch(session: &mut Session<'_>, name: &TableName) -> Result<String> {
    // The upper bits of a short UUID are the time of the server's start. MariaDB has no UUID.
    let facts = "/*!80000 @@server_uuid, */ UUID_SHORT() >> 24, UNIX_TIMESTAMP(create_time)";
    Ok(session.ask(&format!("SELECT {facts} {}", name.in_catalog("tables"))).await?.concat().join(" "))
}

/// The rows of a table by the server's statistics.
pub async fn estimate_rows(session: &mut Session<'_>, name: &TableName) -> Result<u64> {
    let rows = session.ask_one(&format!("SELECT table_rows {}", name.in_catalog("tables"))).await?;
    Ok(rows.parse().unwrap_or(0))
}

fn check_variables(variables: &BTreeMap<&str, &str>, server: &str) -> Result<()> {
    let (mut problems, mut fixes) = (Vec::new(), Vec::new());
    for (name, needed, fix) in VARIABLES {
        let Some(found) = variables.get(name) else {
            let fix = "let Debezium write its changes to Kafka, and read them as 'debezium-json'";
            return Err(not_ready(format!("{server} is not MySQL 8.0.26 or later"), fix));
        };
        if found != needed {
            problems.push(format!("{name} = {found}"));
            fixes.push(fix.map_or_else(|| format!("run: SET PERSIST {name} = '{needed}'"), str::to_owned));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(not_ready(format!("{server} has {}", problems.join(", ")), fixes.join("; ")))
}

/// The table that the settings name exactly, or else all that they match.
pub async fn list(session: &mut Session<'_>) -> Result<Vec<TableName>> {
    let settings = session.settings;
    let (database, table) = (literal(&settings.database), literal(&settings.table));
    let mut found =
        session.ask(&format!("{TABLES} AND table_schema = {database} AND table_name = {table}")).await?;
    if found.is_empty() {
        found = session.ask(TABLES).await?;
        found.retain(|row| settings.pattern.matches(&row[0], &row[1]));
        found.sort();
    }
    Ok(found.iter().map(|row| session.name(&row[0], &row[1])).collect())
}

/// As [`list`], and there is at least one.
pub async fn find(session: &mut Session<'_>) -> Result<Vec<TableName>> {
    let found = list(session).await?;
    if !found.is_empty() {
        return Ok(found);
    }
    let SourceSettings { database, table, .. } = session.settings;
    let grant = session.grant(&format!("SELECT ON {}.{}", quote(database), quote(table)));
    Err(not_ready(
        format!("the user sees no table {database}.{table}"),
        format!("correct the name, or {grant}"),
    ))
}

/// It has no columns if the user sees no such table.
pub async fn read_definition(session: &mut Session<'_>, name: &TableName) -> Result<Definition> {
    let facts = "column_name, column_type, character_set_name, is_nullable, extra";
    let sql = format!("SELECT {facts} {} ORDER BY ordinal_position", name.in_catalog("columns"));
    let rows = session.ask(&sql).await?;
    let defined = |row: Vec<String>| {
        let [name, type_text, character_set, is_nullable, extra] = <[String; 5]>::try_from(row).ok()?;
        let facts = Facts {
            type_text,
            character_set,
            is_nullable: is_nullable == "YES",
            is_generated: extra.contains("VIRTUAL") || extra.contains("STORED"),
            is_auto_increment: extra.contains("auto_increment"),
        };
        Some(Defined { name: name.to_lowercase(), facts: Some(facts) })
    };
    Ok(Vec::from_iter(rows.into_iter().filter_map(defined)).into())
}

/// The columns of the table's key, in lower case; none if it has none.
pub async fn read_key_names(
    session: &mut Session<'_>,
    name: &TableName,
    stored_key: &[String],
) -> Result<Vec<String>> {
    let indexes = name.in_catalog("statistics");
    let facts = "index_name, column_name, nullable";
    let parts =
        session.ask(&format!("SELECT {facts} {indexes} AND non_unique = 0 ORDER BY seq_in_index")).await?;
    Ok(choose_key(&parts, &session.settings.key, stored_key))
}

/// The primary key, or else a unique index on columns without nulls: a declared one first, then the stored
/// one, then the shortest. Each of the `parts` of unique indexes has the index, its column unless it is an
/// expression, and `YES` if it takes nulls.
fn choose_key(parts: &[Vec<String>], declared: &[String], stored: &[String]) -> Vec<String> {
    let mut indexes: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for part in parts {
        indexes.entry(part[0].as_str()).or_default().push(part[1].to_lowercase());
    }
    for part in parts.iter().filter(|part| part[1].is_empty() || part[2] == "YES") {
        indexes.remove(part[0].as_str());
    }
    let is_declared = |column: &String| declared.iter().any(|name| name.to_lowercase() == *column);
    let best = indexes.into_iter().min_by_key(|(name, columns)| {
        (*name != "PRIMARY", !columns.iter().all(is_declared), columns.as_slice() != stored, columns.len())
    });
    best.map(|(_, columns)| columns).unwrap_or_default()
}

async fn read_columns(
    session: &mut Session<'_>,
    table: &mut Table,
    renamed: &BTreeMap<String, String>,
    stored_key: &[String],
) -> Result<()> {
    let settings = session.settings;
    let needs = session.needs(&format!("SELECT ON {table}"));
    session.ask(&format!("SELECT * FROM {table} LIMIT 0")).await.map_err(needs)?;
    table.definition = read_definition(session, &table.name).await?;
    let sql = format!("SELECT {} {}", Column::FACTS, table.name.in_catalog("columns"));
    let all: Vec<Column> = session.ask(&sql).await?.into_iter().filter_map(Column::of_catalog).collect();
    let key = read_key_names(session, &table.name, stored_key).await?;
    let shown = table.to_string();
    let name_now = |declared: &String| {
        let own = declared.to_lowercase();
        let is_there = all.iter().any(|column| column.name == own);
        renamed.get(&own).filter(|_| !is_there).cloned().unwrap_or(own)
    };
    let named = |name: &String| match all.iter().find(|of| of.name == *name) {
        None => Err(not_ready(
            format!("{shown} has no column '{name}'"),
            "add it, declare it by its new name, or do not declare it",
        )),
        Some(of) if of.shape == Shape::Text && encoding(&of.character_set).is_none() => Err(not_ready(
            format!("the column '{name}' of {shown} has the character set {}", of.character_set),
            format!("run: ALTER TABLE {shown} CONVERT TO CHARACTER SET utf8mb4"),
        )),
        Some(of) => Ok(of.clone()),
    };
    table.key = key.iter().map(named).collect::<Result<_>>()?;
    if key.is_empty() {
        return Err(not_ready(
            format!("{table} has no primary key, and no unique index on NOT NULL columns"),
            format!("run: ALTER TABLE {table} ADD PRIMARY KEY (...)"),
        ));
    }
    let is_declared = |column: &Column| settings.key.iter().any(|name| name_now(name) == column.name);
    if !settings.key.is_empty() && !table.key.iter().all(is_declared) {
        return Err(not_ready(
            format!("{table} has another key"),
            format!("declare PRIMARY KEY ({})", key.join(", ")),
        ));
    }
    for field in &settings.fields {
        let column = named(&name_now(field.name()))?;
        let problem = format!("the column '{}' of {table} has the type {}", column.name, column.type_name);
        column.shape.check(field).map_err(|fix| not_ready(&problem, fix))?;
        if is_set_type(field.data_type()) && column.type_name != "set" {
            return Err(not_ready(problem, format!("declare '{}' as STRING", field.name())));
        }
        table.columns.push(column);
    }
    Ok(())
}

async fn check_filters(session: &mut Session<'_>, table: &TableName) -> Result<()> {
    let status = session.log_status().await?;
    let is_of_server = |database: &str| SERVER_DATABASES.contains(&database) || database.is_empty();
    let is_in = |list: &str| list.split(',').any(|database| table.is(database, &table.table));
    match &status[..] {
        [_, _, only, ignored, ..] if !is_in(only) && (!only.is_empty() || is_in(ignored)) => Err(not_ready(
            format!("the log leaves out the database of {table}"),
            "start the server without --binlog-do-db and --binlog-ignore-db",
        )),
        _ if session.settings.ignores_log_filters => Ok(()),
        // A statement is filtered by the database of its session, and not by that of its table.
        [_, _, only, ignored, ..] if !only.is_empty() || !ignored.split(',').all(is_of_server) => {
            Err(not_ready(
                format!("the log leaves out a TRUNCATE or ALTER of {table} by a session in another database"),
                "start the server without --binlog-do-db and --binlog-ignore-db, or set 'log-filters' = \
                 'ignore' to leave that to the next scan",
            ))
        }
        _ => Ok(()),
    }
}

/// The catalog prints a question mark for each character of four bytes, and without full metadata the log
/// has only the numbers of labels.
fn check_labels(table: &Table) -> Result<()> {
    let is_unclear = |column: &&Column| {
        let facts = table.definition.facts_of(&column.name);
        facts.is_some_and(|facts| facts.character_set == "utf8mb4" && facts.type_text.contains('?'))
    };
    match table.columns.iter().chain(&table.key).find(is_unclear) {
        Some(Column { name, .. }) => Err(not_ready(
            format!("a label of '{name}' in {table} has a '?', which the catalog also prints for an emoji"),
            "run: SET PERSIST binlog_row_metadata = 'FULL'",
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::choose_key;

    #[test]
    fn key_is_the_primary_one_or_a_unique_index_without_nulls() {
        let key = |parts: &[[&str; 3]], declared: &[&str]| {
            let parts = Vec::from_iter(parts.iter().map(|part| part.map(str::to_owned).to_vec()));
            choose_key(&parts, &Vec::from_iter(declared.iter().copied().map(str::to_owned)), &[]).join(",")
        };
        let parts = [
            ["with_nulls", "a", ""],
            ["with_nulls", "m", "YES"],
            ["expression", "", ""],
            ["pair", "B", ""],
            ["pair", "a", ""],
            ["single", "n", ""],
            ["PRIMARY", "id", ""],
        ];
        assert_eq!(key(&parts[..3], &[]), "");
        assert_eq!(key(&parts[..6], &[]), "n");
        assert_eq!(key(&parts[..6], &["A", "b"]), "b,a");
        assert_eq!(key(&parts, &["n"]), "id");
    }

    #[test]
    fn stored_key_is_kept_while_it_has_an_index() {
        let parts = [["new", "n", ""], ["pair", "a", ""], ["pair", "b", ""]];
        let parts = parts.map(|part| part.map(str::to_owned).to_vec());
        let stored = ["a", "b"].map(str::to_owned);
        assert_eq!(choose_key(&parts, &[], &stored), ["a", "b"]);
        assert_eq!(choose_key(&parts[..1], &[], &stored), ["n"]);
    }
}
