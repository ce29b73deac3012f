//! Writing a table: its sink, and before it what turns the changes of a query into those that the sink takes.
//! The session calls it. It must not know the query, only what [`SinkRows`] says of its result.

use std::collections::BTreeSet;

use weir_core::Value;
use weir_core::settings::parse_duration;
use weir_graph::SubmittedOperator;

use super::draft::{Draft, set_parallelism, structured};
use super::{connector, directory_columns, formats, kafka, option, physical, primary_key, refused, wrong};
use crate::catalog::{Origin, Table, TableColumn};
use crate::job::{JobBuilder, text, texts};
use crate::problem::{Position, Result, SqlProblem};
use crate::scalar::{Scalar, quoted};
use crate::settings::{SessionSettings, with_unit};
use crate::sql_type::{Column, SqlType};

/// The rows that go into a table. They have its [`written_columns`].
#[derive(Clone, Debug)]
pub struct SinkRows {
    /// The operator that they come from.
    pub uid: String,
    /// The place of the statement that writes them.
    pub position: Position,
    /// Whether rows are taken back.
    pub is_updating: bool,
    /// Sets of columns that identify a row.
    pub keys: Vec<Vec<String>>,
    /// The columns in which they may have nulls.
    pub nullable: BTreeSet<String>,
    /// Whether they come to an end.
    pub is_bounded: bool,
}

/// The columns that an `INSERT` fills.
pub fn written_columns(table: &Table) -> Vec<Column> {
    let is_written =
        |origin: &Origin| matches!(origin, Origin::Physical | Origin::Metadata { is_virtual: false, .. });
    table
        .columns
        .iter()
        .filter(|column| is_written(&column.origin))
        .map(|column| column.column.clone())
        .collect()
}

/// Adds the operators that write rows into a table.
pub fn sink(
    table: &Table,
    mut rows: SinkRows,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> Result<()> {
    let draft = match connector(table) {
        "filesystem" => files(table, &rows)?,
        "kafka" | "upsert-kafka" => kafka::sink(table)?,
        "redis" => redis(table)?,
        "http" => http(table)?,
        "blackhole" => Draft::new(table, "blackhole"),
        "hash" => Draft::new(table, "hash"),
        "print" => {
            let mut draft = Draft::new(table, "print");
            draft.copy("print-identifier", "label");
            draft
        }
        other => {
            let reason = format!("'{}' is a table of '{other}', which can only be read", table.name);
            return Err(SqlProblem::new(rows.position, reason));
        }
    };
    if draft.kind != "kafka_sink" && written_columns(table).len() > physical(table).count() {
        return Err(refused(table, "only tables of Kafka write METADATA: declare such columns VIRTUAL"));
    }
    if settings.is_batch() && rows.is_updating && rows.is_bounded {
        rows.uid = job.add((&table.name, rows.position), "final_rows", &[&rows.uid], []);
        rows.is_updating = false;
    }
    convert(table, &mut rows, settings.time_zone(), job)?;
    rows.uid = with_fitting_changes(table, &rows, job)?;
    let input = without_null_rows(table, &rows, settings, job);
    draft.add("sink", &[&input], job)?;
    set_parallelism(table, "sink.parallelism", job, job.operators.len() - 1)
}

/// Gives columns the types in which the connector takes them.
fn convert(table: &Table, rows: &mut SinkRows, zone: &str, job: &mut JobBuilder) -> Result<()> {
    let (mut items, mut is_needed) = (Vec::new(), false);
    for TableColumn { column, origin } in &table.columns {
        let value = Scalar::column(column);
        let value = match origin {
            Origin::Physical if formats::is_base64(table, column) => {
                Scalar::template("sql_to_base64({})", &[&value], SqlType::String, column.is_nullable)
            }
            Origin::Physical => value,
            Origin::Metadata { key, is_virtual: false } => {
                kafka::metadata_as(value, &kafka::metadata_type(table, column, key)?, zone).map_err(
                    |problem| refused(table, format!("column '{}': {}", column.name, problem.reason)),
                )?
            }
            _ => continue,
        };
        if value.as_column().is_none() {
            rows.keys.retain(|key| !key.contains(&column.name));
            is_needed = true;
        }
        items.push(format!("{} AS {}", value.text(), quoted(&column.name)));
    }
    if is_needed {
        rows.uid =
            job.add((&table.name, rows.position), "project", &[&rows.uid], [("columns", texts(items))]);
    }
    Ok(())
}

/// The uid of the rows without those that have a null in a column that is `NOT NULL`.
fn without_null_rows(
    table: &Table,
    rows: &SinkRows,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> String {
    let mut columns = written_columns(table);
    columns.retain(|column| !column.is_nullable && rows.nullable.contains(&column.name));
    if columns.is_empty() {
        return rows.uid.clone();
    }
    let branch = |column: &Column| {
        let reason =
            format!("the column `{}` of `{}` is NOT NULL, and the row has a null", column.name, table.name);
        let fails = format!("sql_fail('{}') = ''", reason.replace('\'', "''"));
        let then = if settings.drops_null_rows() { "FALSE" } else { &fails };
        format!("WHEN {} IS NULL THEN {then} ", quoted(&column.name))
    };
    let predicate = format!("CASE {}ELSE TRUE END", columns.iter().map(branch).collect::<String>());
    job.add((&table.name, rows.position), "filter", &[&rows.uid], [("predicate", text(predicate))])
}

/// The uid of the rows with the changes that the sink takes.
fn with_fitting_changes(table: &Table, rows: &SinkRows, job: &mut JobBuilder) -> Result<String> {
    let (owner, key) = ((table.name.as_str(), rows.position), &table.primary_key);
    let is_key =
        |known: &Vec<String>| known.len() == key.len() && known.iter().all(|name| key.contains(name));
    // Redis needs a key that the job graph knows.
    let is_proven =
        rows.keys.iter().any(is_key) && !(connector(table) == "redis" && is_joined(&rows.uid, job));
    Ok(match (connector(table), rows.is_updating) {
        ("filesystem", true) if rows.is_bounded => job.add(owner, "final_rows", &[&rows.uid], []),
        ("filesystem" | "kafka" | "http", true) if !formats::writes_changes(table) => {
            let why = match connector(table) {
                "filesystem" => "its input has no end, and files can only get the final rows".to_owned(),
                "kafka" => "a table of 'kafka' takes only new rows, unless as 'debezium-json'".to_owned(),
                other => format!("a table of '{other}' takes only new rows"),
            };
            let reason = format!(
                "the query updates its rows, but {why}: write '{}' with 'upsert-kafka' or 'redis' and a \
                 PRIMARY KEY, or group by a window, whose results are final",
                table.name
            );
            return Err(SqlProblem::new(rows.position, reason));
        }
        ("kafka" | "upsert-kafka" | "redis", true) if !key.is_empty() && !is_proven => {
            let on_conflict = text(option(table, "sink.on-conflict").unwrap_or("newest"));
            job.add(owner, "upsert_by_key", &[&rows.uid], [("key", texts(key)), ("on_conflict", on_conflict)])
        }
        // The row that comes last wins, as in Flink. By itself the sink would go by event time.
        ("redis", false) if option(table, "commands").is_none() => {
            let last = [("partition", texts(key)), ("limit", Value::Integer(1)), ("ties", text("last"))];
            let ttl = option(table, "ttl").map(|ttl| ("state_ttl", text(with_unit(ttl))));
            job.add(owner, "top_n", &[&rows.uid], last.into_iter().chain(ttl))
        }
        _ => rows.uid.clone(),
    })
}

/// Whether rows come from a join, through projections and filters.
fn is_joined<'a>(mut uid: &'a str, job: &'a JobBuilder) -> bool {
    while let Some(operator) = job.operators.iter().find(|operator| operator.uid == uid) {
        match (operator.kind.as_str(), operator.inputs.first()) {
            ("project" | "filter", Some(input)) => uid = input,
            (kind, _) => return kind == "join",
        }
    }
    false
}

/// The path of a table of files.
pub(super) fn path(table: &Table) -> &str {
    let path = option(table, "path").unwrap_or_default();
    path.strip_prefix("file://").or(path.strip_prefix("file:")).unwrap_or(path)
}

/// The file that an operator replaces, if it is a sink whose path names one.
pub fn single_file(operator: &SubmittedOperator) -> Option<&str> {
    let path = operator.settings.get("path")?.as_text()?;
    (operator.kind == "file_sink" && names_one_file(path)).then_some(path)
}

/// Whether a path is that of a file, and neither a directory nor a pattern.
pub fn names_one_file(path: &str) -> bool {
    const ENDINGS: [&str; 9] = ["avro", "csv", "gz", "json", "jsonl", "ndjson", "parquet", "txt", "zst"];
    !path.contains('*') && path.rsplit_once('.').is_some_and(|(_, ending)| ENDINGS.contains(&ending))
}

fn files<'a>(table: &'a Table, rows: &SinkRows) -> Result<Draft<'a>> {
    let mut draft = Draft::new(table, "file_sink");
    let path = path(table).replacen("s3a://", "s3://", 1);
    if path.contains("://") && !path.starts_with("s3://") {
        return Err(wrong(table, "path", "expected a path on the file systems of the workers, or s3://"));
    }
    // A single file is shown at the end of its job, so a job without one writes a directory.
    let rolls = table.options.keys().any(|key| key.starts_with("sink.rolling-policy."));
    let is_single = rows.is_bounded && directory_columns(table).is_empty() && !rolls;
    let end = if is_single || path.ends_with('/') { "" } else { "/" };
    draft.put("path", &["path"], text(path + end));
    if !directory_columns(table).is_empty() {
        draft.set("partition_by", texts(directory_columns(table)));
    }
    formats::set_for_writing(&mut draft)?;
    draft.copy_duration("sink.rolling-policy.rollover-interval", "roll_interval");
    let key = "sink.rolling-policy.file-size";
    if let Some(size) = option(table, key) {
        let bytes = bytes(size).ok_or_else(|| wrong(table, key, "expected a size like '128MB'"))?;
        draft.put(key, &["roll_bytes"], Value::Integer(bytes));
    }
    Ok(draft)
}

/// A size as Flink writes it.
fn bytes(size: &str) -> Option<i64> {
    let (number, unit) = size.split_at(size.find(|c: char| !c.is_ascii_digit()).unwrap_or(size.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"].iter().position(|name| *name == unit.trim_end_matches('b'))?;
    number.parse::<i64>().ok()?.checked_mul(1 << (10 * power))
}

/// The key of a row in Redis, as a template: `cards:{card_id}`.
pub(super) fn redis_key(table: &Table) -> Result<String> {
    let columns =
        primary_key(table, "rows are kept in Redis by a key")?.iter().map(|name| format!("{{{name}}}"));
    let prefix = option(table, "key-prefix").map_or(format!("{}:", table.name), str::to_owned);
    Ok(prefix.replace('{', "{{").replace('}', "}}") + &columns.collect::<Vec<_>>().join(":"))
}

fn redis(table: &Table) -> Result<Draft<'_>> {
    let mut draft = Draft::new(table, "redis_sink");
    draft.copy_all("url user password certificate timeout pipeline");
    if let Some(commands) = option(table, "commands") {
        if let Some(key) = ["key-prefix", "format", "ttl"].iter().find(|key| option(table, key).is_some()) {
            return Err(wrong(table, key, "'commands' say this themselves: leave one of the two out"));
        }
        let commands = commands.split([';', '\n']).map(str::trim).filter(|command| !command.is_empty());
        draft.put("commands", &["commands"], texts(commands));
        return Ok(draft);
    }
    let key = redis_key(table)?;
    let fields: String = physical(table).map(|column| format!(" \"{0}\" \"{{{0}}}\"", column.name)).collect();
    let mut commands = vec![match option(table, "format") {
        Some("json") => format!("SET \"{key}\" {{*}}"),
        _ => format!("HSET \"{key}\"{fields}"),
    }];
    if let Some(ttl) = option(table, "ttl") {
        let ttl = parse_duration(&with_unit(ttl)).map_err(|reason| wrong(table, "ttl", reason))?;
        commands.push(format!("EXPIRE \"{key}\" {}", ttl.as_millis().div_ceil(1000)));
    }
    draft.set("commands", texts(commands));
    Ok(draft)
}

fn http(table: &Table) -> Result<Draft<'_>> {
    let mut draft = Draft::new(table, "http_sink");
    draft
        .copy_all("url method idempotency-header in-flight rate timeout attempts give-up-after buffer-bytes");
    if !table.primary_key.is_empty() {
        draft.set("idempotency_key", texts(&table.primary_key));
    }
    for key in ["idempotency-key", "order-key", "retry-statuses"] {
        draft.copy_list(key, &key.replace('-', "_"));
    }
    for (key, name, value) in draft.under("headers.") {
        draft.put(key, &["headers", name], text(value));
    }
    if let Some(body) = option(table, "body") {
        draft.put("body", &["body"], structured(table, "body", body)?);
    }
    Ok(draft)
}
