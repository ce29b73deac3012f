//! Writing a table: its sink, and before it what turns the changes of a query into those that the sink takes.
//! The session calls it. It must not know the query, only what [`SinkRows`] says of its result.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::{Accepts, Connector, Draft, SqlTable};
use weir_core::Value;

use super::{add, declared, metadata, retyped, set_parallelism};
use crate::catalog::{Origin, Table, TableColumn};
use crate::every_change;
use crate::job::{JobBuilder, duration, text, texts};
use crate::problem::{Position, Result, SqlProblem};
use crate::query::{Corrections, ResultVersion};
use crate::scalar::{Length, Scalar, quoted};
use crate::settings::SessionSettings;
use crate::sql_type::{Column, SqlType};

/// The option by which a table takes one version of each corrected result. It is no setting of the sink.
pub const SINK_RESULTS: &str = "weir.sink.results";

/// The option, and the meaning of the clause `ON CONFLICT`, that says which row of a key is written.
const ON_CONFLICT: &str = "sink.on-conflict";
/// The setting of a sink that writes each change as a record of a log.
const OF_LOGS: &str = "fold_updates";

/// The rows that go into a table. They have its [`written_columns`].
#[derive(Clone, Debug)]
pub struct SinkRows {
    /// The operator that they come from.
    pub uid: String,
    /// The place of the statement that writes them.
    pub position: Position,
    /// Whether rows are taken back.
    pub is_updating: bool,
    /// Present if only late rows do that.
    pub corrections: Option<Corrections>,
    /// Sets of columns that identify a row.
    pub keys: Vec<Vec<String>>,
    /// The columns in which they may have nulls.
    pub nullable: BTreeSet<String>,
    /// Whether they come to an end.
    pub is_bounded: bool,
}

/// Checks that the connector of a table takes `INSERT OVERWRITE`.
pub fn check_overwrite(table: &Table, position: Position) -> Result<()> {
    let view = declared(table);
    let overwrites = |connector: &Connector| connector.sink.is_some_and(|kind| kind.has("overwrite"));
    if view.connector().is_ok_and(overwrites) {
        return Ok(());
    }
    let able = view.connectors.in_sql().filter(|connector| overwrites(connector));
    let able: String = able.map(|connector| format!(", or use a table of '{}'", connector.name)).collect();
    let reason = format!(
        "'{}' is a table of '{}', which does not support INSERT OVERWRITE: remove the old rows and write \
         INSERT INTO{able}",
        view.name,
        view.connector_name()
    );
    Err(SqlProblem::new(position, reason))
}

/// The version of corrected results that a table asks for, if it does.
pub fn result_version(table: &Table) -> Result<Option<ResultVersion>> {
    let view = declared(table);
    let Some(given) = view.option(SINK_RESULTS) else { return Ok(None) };
    let versions = [ResultVersion::First, ResultVersion::Final];
    match versions.into_iter().find(|version| version.name().eq_ignore_ascii_case(given)) {
        Some(version) => Ok(Some(version)),
        None => {
            Err(view.wrong(SINK_RESULTS, format!("'{given}' is not supported; expected 'first' or 'final'")))
        }
    }
}

/// The primary key of a table in which a row replaces the one with the same key; empty for other tables.
pub fn key_of_newest_rows(table: &Table) -> Vec<String> {
    let view = declared(table);
    let is_writable = view.connector().is_ok_and(|connector| connector.sink.is_some());
    let replaces = is_writable
        && matches!(view.rules().accepts(&view), Accepts::Upserts | Accepts::UpsertsByTime { .. })
        && view.option(ON_CONFLICT).is_none_or(|choice| choice == "newest");
    if replaces { stored_key(table) } else { Vec::new() }
}

/// The columns by which a row replaces another.
fn stored_key(table: &Table) -> Vec<String> {
    let view = declared(table);
    view.rules().own_key(&view).unwrap_or_else(|| table.primary_key.clone())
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

/// Takes from a table the columns that an insert does not name, if its sink can leave those as they are.
pub fn drop_unnamed_columns(table: &mut Table, is_named: impl Fn(&str) -> bool) {
    if declared(table).rules().keeps_unwritten_columns() {
        table.columns.retain(|of| is_named(&of.column.name) || table.primary_key.contains(&of.column.name));
    }
}

/// Adds the operators that write rows into a table.
pub fn sink(table: &Table, rows: SinkRows, settings: &SessionSettings, job: &mut JobBuilder) -> Result<()> {
    sink_of_partition(table, rows, BTreeMap::new(), settings, job)
}

/// As [`sink`], with the values after the `PARTITION` of an `INSERT OVERWRITE`.
pub fn sink_of_partition(
    table: &Table,
    mut rows: SinkRows,
    partition: BTreeMap<String, Value>,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> Result<()> {
    let stored_key = stored_key(table);
    let view = &SqlTable { primary_key: &stored_key, ..declared(table) };
    let Some(kind) = view.connector().ok().and_then(|connector| connector.sink) else {
        let (name, connector) = (view.name, view.connector_name());
        let reason = format!("'{name}' is a table of '{connector}', which can only be read");
        return Err(SqlProblem::new(rows.position, reason));
    };
    for of in view.metadata.iter().filter(|of| !of.is_virtual) {
        if !view.metadata_of(*of).is_ok_and(|known| known.is_writable) {
            let (key, name) = (of.key, &of.column.name);
            return Err(view.refused(format!("'{key}' cannot be written: declare '{name}' VIRTUAL")));
        }
    }
    let mut draft = Draft::new(view, *kind)?;
    view.rules().sink(&mut draft, rows.is_bounded)?;
    draft.set_time_zone(settings.time_zone());
    if kind.name == "print" {
        set_print_style(&mut draft, settings);
    }
    if !partition.is_empty() {
        draft.set("overwrite_partition", Value::Map(partition));
    }
    warn_of_unenforced_key(view, &rows, job);
    if settings.is_batch() && rows.is_updating && rows.is_bounded {
        rows.uid = job.add((&table.name, rows.position), "final_rows", &[&rows.uid], []);
        rows.is_updating = false;
    }
    if settings.refuses_other_lengths() {
        rows.uid = without_other_lengths(table, &rows, job);
    }
    convert(table, view, &mut rows, settings, job)?;
    if !rows.is_updating && view.option(ON_CONFLICT).is_some_and(|choice| choice != "newest") {
        // A row that is not written must not take its key from a later one.
        rows.uid = without_null_rows(table, &rows, settings, job);
        rows.nullable.clear();
    }
    rows.uid = with_fitting_changes(view, &rows, job)?;
    if rows.is_updating && kind.has(OF_LOGS) {
        every_change::before_log(&rows.uid, job);
    }
    let input = without_null_rows(table, &rows, settings, job);
    add(draft, "sink", &[&input], job)?;
    let key = view.option("write-parallelism").map_or("sink.parallelism", |_| "write-parallelism");
    set_parallelism(view, key, job, job.operators.len() - 1)
}

fn set_print_style(draft: &mut Draft<'_>, settings: &SessionSettings) {
    if settings.get("print.style").is_some_and(|style| style.eq_ignore_ascii_case("flink")) {
        let has_instants = |column: &&&Column| column.sql_type.to_string().contains("TIMESTAMP_LTZ");
        let instants = texts(draft.table.columns.iter().filter(has_instants).map(|column| &column.name));
        draft.set("style", text("flink"));
        draft.set("instants", instants);
    }
}

/// Only a table that keeps one row for each key has conflicts. Files get all final rows of a query.
fn warn_of_unenforced_key(table: &SqlTable<'_>, rows: &SinkRows, job: &mut JobBuilder) {
    let key = table.primary_key;
    let accepts = table.rules().accepts(table);
    let cause = match accepts {
        _ if key.is_empty() => "it has no PRIMARY KEY".to_owned(),
        Accepts::Upserts | Accepts::UpsertsByTime { .. } => return,
        _ => format!("'{}' writes every row, whatever its key", table.connector_name()),
    };
    let is_unique = || rows.keys.iter().any(|known| known.iter().all(|name| key.contains(name)));
    let may_repeat_key =
        matches!(accepts, Accepts::FinalRows) && rows.is_updating && !key.is_empty() && !is_unique();
    let (clause, position) = match table.options.get(ON_CONFLICT) {
        Some((_, position)) => ("ON CONFLICT", *position),
        None if may_repeat_key => ("PRIMARY KEY", rows.position),
        None => return,
    };
    let reason = format!(
        "table '{}': {clause} has no effect, since {cause}; deduplicate in the query to keep one row of each \
         key",
        table.name
    );
    job.warn(SqlProblem::new(position, reason));
}

/// Gives columns the types in which the connector takes them, and on request their declared lengths.
fn convert(
    table: &Table,
    view: &SqlTable<'_>,
    rows: &mut SinkRows,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> Result<()> {
    let zone = settings.time_zone();
    let (mut items, mut is_needed) = (Vec::new(), false);
    for of @ TableColumn { column, origin } in &table.columns {
        let length = table.lengths.get(&column.name).filter(|_| settings.fits_lengths());
        let value = length.unwrap_or(&Length::Any).fit(Scalar::column(column));
        let value = match (origin, metadata(of)) {
            (Origin::Physical, _) if view.rules().is_base64(view, column) => {
                Scalar::template("sql_to_base64({})", &[&value], SqlType::String, column.is_nullable)
            }
            (Origin::Physical, _) => value,
            (_, Some(of)) if !of.is_virtual => {
                retyped(view, column, value, &view.rules().metadata_type(view, of)?, zone)?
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

/// The uid of the rows without those that have a value of another length than its column allows.
fn without_other_lengths(table: &Table, rows: &SinkRows, job: &mut JobBuilder) -> String {
    let branch = |column: &Column| {
        let length = table.lengths.get(&column.name)?;
        let reason = format!(
            "the column `{}` of `{}` is {}, and the row has a value whose length does not fit",
            column.name,
            table.name,
            length.type_name(&column.sql_type)
        );
        let fitted = length.fit(Scalar::column(column)).text();
        Some(format!("WHEN {fitted} <> {} THEN {} ", quoted(&column.name), failing_test(&reason)))
    };
    let branches: String = written_columns(table).iter().filter_map(branch).collect();
    if branches.is_empty() {
        return rows.uid.clone();
    }
    let predicate = text(format!("CASE {branches}ELSE TRUE END"));
    job.add((&table.name, rows.position), "filter", &[&rows.uid], [("predicate", predicate)])
}

/// A condition that makes its row a bad record.
fn failing_test(reason: &str) -> String {
    format!("sql_fail('{}') = ''", reason.replace('\'', "''"))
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
        let fails = failing_test(&reason);
        let then = if settings.drops_null_rows() { "FALSE" } else { &fails };
        format!("WHEN {} IS NULL THEN {then} ", quoted(&column.name))
    };
    let predicate = format!("CASE {}ELSE TRUE END", columns.iter().map(branch).collect::<String>());
    job.add((&table.name, rows.position), "filter", &[&rows.uid], [("predicate", text(predicate))])
}

/// The uid of the rows with the changes that the sink takes.
fn with_fitting_changes(table: &SqlTable<'_>, rows: &SinkRows, job: &mut JobBuilder) -> Result<String> {
    let (owner, key, accepts) =
        ((table.name, rows.position), table.primary_key, table.rules().accepts(table));
    let is_key =
        |known: &Vec<String>| known.len() == key.len() && known.iter().all(|name| key.contains(name));
    // A sink that orders rows itself needs a key that the job graph knows.
    let is_by_time = matches!(accepts, Accepts::UpsertsByTime { .. });
    let is_proven = rows.keys.iter().any(is_key) && !(is_by_time && is_joined(&rows.uid, job));
    let refusal = |why: String| {
        let keyed = table.connectors.in_sql().filter(|connector| connector.is_keyed);
        let keyed: Vec<String> = keyed.map(|connector| format!("'{}'", connector.name)).collect();
        let with_key = format!("write '{}' with {} and a PRIMARY KEY", table.name, keyed.join(" or "));
        let reason = match rows.corrections {
            Some(_) => format!(
                "late rows correct the results of the query, but {why}: give it the option '{SINK_RESULTS}' \
                 = 'first' for each result at once, or 'final' for each when the lateness has passed; or \
                 {with_key}"
            ),
            None => format!(
                "the query updates its rows, but {why}: {with_key}, or group by a window, whose results are \
                 final"
            ),
        };
        Err(SqlProblem::new(rows.position, reason))
    };
    let on_conflict = table.option(ON_CONFLICT).unwrap_or("newest");
    // Of new rows, the sink itself keeps the newest.
    let must_choose = !key.is_empty() && !is_proven && (rows.is_updating || on_conflict != "newest");
    Ok(match (accepts, rows.is_updating) {
        (Accepts::FinalRows, true) if rows.is_bounded => job.add(owner, "final_rows", &[&rows.uid], []),
        (Accepts::FinalRows, true) => {
            return refusal("its input has no end, and files can only get the final rows".to_owned());
        }
        (Accepts::NewRows(unless), true) => {
            return refusal(format!("a table of '{}' takes only new rows{unless}", table.connector_name()));
        }
        (Accepts::Upserts | Accepts::UpsertsByTime { .. }, _) if must_choose => {
            let mut settings = vec![("key", texts(key)), ("on_conflict", text(on_conflict))];
            // A key with the event time in it gets no change once the lateness has passed.
            if let Some(Corrections { event_time: Some(time), lifetime_us }) = &rows.corrections
                && key.contains(time)
            {
                settings.push(("state_ttl", duration(*lifetime_us)));
            }
            job.add(owner, "upsert_by_key", &[&rows.uid], settings)
        }
        // The row that comes last wins, as in Flink. By itself the sink would go by event time.
        (Accepts::UpsertsByTime { keeps_last: true, ttl }, false) => {
            let last = [("partition", texts(key)), ("limit", Value::Integer(1)), ("ties", text("last"))];
            job.add(
                owner,
                "top_n",
                &[&rows.uid],
                last.into_iter().chain(ttl.map(|ttl| ("state_ttl", text(ttl)))),
            )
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
