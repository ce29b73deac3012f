//! Finds the table, and checks that it can be followed. Each refusal names its fix.

use std::collections::BTreeMap;
use std::fmt;

use regex::Regex;
use weir_operator_api::Result;

use crate::column::{Column, Shape, encoding, is_set_type};
use crate::position::{Key, Position, Row};
use crate::session::{Session, changed, literal, not_ready, quote};

/// What the log needs, and the fix where `SET PERSIST` is not enough.
const VARIABLES: &[(&str, &str, Option<&str>)] = &[
    ("log_bin", "ON", Some("start it with --log-bin")),
    ("gtid_mode", "ON", Some("start it with --gtid-mode=ON --enforce-gtid-consistency=ON")),
    ("log_replica_updates", "ON", Some("start it with --log-replica-updates")),
    ("binlog_format", "ROW", None),
    ("binlog_order_commits", "ON", None),
    ("binlog_row_image", "FULL", None),
    ("binlog_row_metadata", "FULL", None),
    ("binlog_row_value_options", "", None),
];
const SERVER_DATABASES: &[&str] = &["information_schema", "mysql", "performance_schema", "sys"];
const TABLES: &str = "SELECT table_schema, table_name, engine FROM information_schema.tables \
    WHERE table_type = 'BASE TABLE'";

/// The table that is followed.
#[derive(Default)]
pub struct Table {
    pub database: String,
    pub name: String,
    /// Whether the server ignores the case of these two.
    pub ignores_case: bool,
    /// What the settings match, unless they name the table exactly.
    pub pattern: Option<Regex>,
    /// The column of each declared field.
    pub columns: Vec<Column>,
    pub key: Vec<Column>,
    /// See [`epoch`].
    pub epoch: String,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", quote(&self.database), quote(&self.name))
    }
}

impl Table {
    pub fn is(&self, database: &str, name: &str) -> bool {
        let same = |one: &str, other: &str| {
            one == other || self.ignores_case && one.to_lowercase() == other.to_lowercase()
        };
        same(name, &self.name) && same(database, &self.database)
    }

    pub fn pattern_matches(&self, database: &str, name: &str) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| pattern.is_match(&format!("{database}\n{name}")))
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
    pub fn check_position(&self, position: &Position) -> Result<()> {
        let fix = "submit the job without its state";
        if !self.is(&position.database, &position.table) {
            let was = format!("{}.{}", position.database, position.table);
            return Err(changed(self, format!("is not {was}, which the job has read; name that, or {fix}")));
        }
        if !position.segments.is_empty() && position.order != self.order() {
            return Err(changed(self, format!("got another primary key during its snapshot; {fix}")));
        }
        match self.key.iter().find(|of| position.is_in_snapshot && !of.is_ordered()) {
            Some(Column { name, type_name, .. }) => Err(not_ready(
                format!("a snapshot of {self} cannot be sorted by the {type_name} '{name}' of its key"),
                "change its type, or set 'scan.startup.mode' = 'latest-offset'",
            )),
            None => Ok(()),
        }
    }

    fn in_catalog(&self, view: &str, schema: &str) -> String {
        let (database, name) = (literal(&self.database), literal(&self.name));
        format!("FROM information_schema.{view} WHERE {schema} = {database} AND table_name = {name}")
    }
}

pub async fn inspect(session: &mut Session<'_>) -> Result<Table> {
    let rows = session.ask("SHOW GLOBAL VARIABLES").await?;
    let variables: BTreeMap<&str, &str> = rows.iter().map(|row| (&*row[0], &*row[1])).collect();
    let settings = session.settings;
    if settings.follows_log() {
        check_variables(&variables, &settings.server.to_string())?;
    }
    let mut table = find(session).await?;
    table.ignores_case = variables.get("lower_case_table_names") != Some(&"0");
    read_columns(session, &mut table).await?;
    if settings.follows_log() {
        check_filters(session, &table).await?;
        table.epoch = epoch(session, &table).await?;
        // From 9.6 on, the server applies foreign keys itself, and logs what they do.
        if !settings.ignores_cascades && variables.get("innodb_native_foreign_keys") != Some(&"OFF") {
            check_cascades(session, &table).await?;
        }
    }
    Ok(table)
}

/// Changes with the server, its start, and the table's creation. Then the log may lack rows: a crash can lose
/// its end, and the output of mysqldump turns it off.
pub async fn epoch(session: &mut Session<'_>, table: &Table) -> Result<String> {
    // The upper bits of a short UUID are the time of the server's start.
    let facts = "@@server_uuid, UUID_SHORT() >> 24, UNIX_TIMESTAMP(create_time)";
    let sql = format!("SELECT {facts} {}", table.in_catalog("tables", "table_schema"));
    Ok(session.ask(&sql).await?.concat().join(" "))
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

async fn find(session: &mut Session<'_>) -> Result<Table> {
    let (database, name) = (&session.settings.database, &session.settings.table);
    let exact =
        format!("{TABLES} AND table_schema = {} AND table_name = {}", literal(database), literal(name));
    let (mut found, mut table) = (session.ask(&exact).await?, Table::default());
    if found.is_empty() {
        table.pattern = Regex::new(&format!("(?im)^(?:{database})\n(?:{name})$")).ok();
        found = session.ask(TABLES).await?;
        found.retain(|row| table.pattern_matches(&row[0], &row[1]));
    }
    match &found[..] {
        [] => {
            let grant = session.grant(&format!("SELECT ON {}.{}", quote(database), quote(name)));
            Err(not_ready(
                format!("the user sees no table {database}.{name}"),
                format!("correct the name, or {grant}"),
            ))
        }
        [row] => {
            (table.database, table.name) = (row[0].clone(), row[1].clone());
            if row[2] == "InnoDB" {
                return Ok(table);
            }
            Err(not_ready(
                format!("{table} has no transactions"),
                format!("run: ALTER TABLE {table} ENGINE = InnoDB"),
            ))
        }
        [one, other, ..] => Err(not_ready(
            format!("{database}.{name} matches both {} and {}", one[..2].join("."), other[..2].join(".")),
            "declare a table for each, and join them with UNION ALL",
        )),
    }
}

async fn read_columns(session: &mut Session<'_>, table: &mut Table) -> Result<()> {
    let settings = session.settings;
    let needs = session.needs(&format!("SELECT ON {table}"));
    session.ask(&format!("SELECT * FROM {table} LIMIT 0")).await.map_err(needs)?;
    let sql = format!("SELECT {} {}", Column::FACTS, table.in_catalog("columns", "table_schema"));
    let all: Vec<Column> = session.ask(&sql).await?.into_iter().filter_map(Column::of_catalog).collect();
    let indexes = table.in_catalog("statistics", "table_schema");
    let sql = format!("SELECT column_name {indexes} AND index_name = 'PRIMARY' ORDER BY seq_in_index");
    let (key, shown) = (session.ask(&sql).await?.concat(), table.to_string());
    let named = |name: &String| match all.iter().find(|of| of.name == name.to_lowercase()) {
        None => Err(not_ready(format!("{shown} has no column '{name}'"), "add it, or do not declare it")),
        Some(of) if of.shape == Shape::Text && encoding(&of.character_set).is_none() => Err(not_ready(
            format!("the column '{name}' of {shown} has the character set {}", of.character_set),
            format!("run: ALTER TABLE {shown} CONVERT TO CHARACTER SET utf8mb4"),
        )),
        Some(of) => Ok(of.clone()),
    };
    table.key = key.iter().map(named).collect::<Result<_>>()?;
    if key.is_empty() {
        return Err(not_ready(
            format!("{table} has no primary key"),
            format!("run: ALTER TABLE {table} ADD PRIMARY KEY (...)"),
        ));
    }
    let is_declared = |of: &Column| settings.key.iter().any(|name| name.to_lowercase() == of.name);
    if !settings.key.is_empty() && !table.key.iter().all(is_declared) {
        return Err(not_ready(
            format!("{table} has another key"),
            format!("declare PRIMARY KEY ({})", key.join(", ")),
        ));
    }
    for field in &settings.fields {
        let column = named(field.name())?;
        let problem = format!("the column '{}' of {table} has the type {}", column.name, column.type_name);
        column.shape.check(field).map_err(|fix| not_ready(&problem, fix))?;
        if is_set_type(field.data_type()) && column.type_name != "set" {
            return Err(not_ready(problem, format!("declare '{}' as STRING", field.name())));
        }
        table.columns.push(column);
    }
    Ok(())
}

async fn check_filters(session: &mut Session<'_>, table: &Table) -> Result<()> {
    let status = session.log_status().await?;
    let is_of_server = |database: &str| SERVER_DATABASES.contains(&database) || database.is_empty();
    let is_in = |list: &str| list.split(',').any(|database| table.is(database, &table.name));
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

/// The catalog hides the rules of foreign keys from a user that may only read.
async fn check_cascades(session: &mut Session<'_>, table: &Table) -> Result<()> {
    let definition = session.ask_one(&format!("SHOW CREATE TABLE {table}")).await?;
    let rules = ["ON DELETE CASCADE", "ON UPDATE CASCADE", "ON DELETE SET NULL", "ON UPDATE SET NULL"];
    let mut keys = definition.lines().map(str::trim).filter(|line| line.starts_with("CONSTRAINT"));
    match keys.find(|line| rules.iter().any(|rule| line.contains(rule))) {
        Some(key) => Err(not_ready(
            format!("the server does not log what a foreign key does to {table}: {key}"),
            "use MySQL 9.6 without --innodb-native-foreign-keys, or set 'cascades' = 'ignore' to miss it",
        )),
        None => Ok(()),
    }
}
