//! Reading a table: its source, then its computed columns, then its watermark. The planner calls it. It must
//! not know the query, only which columns that needs.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::{Draft, Kind, NEEDED_ROWS, OwnTable, SqlTable, check};
use weir_core::Value;
use weir_graph::JobOptions;
use weir_graph::config::ErrorBudget;

use super::{add, declared, metadata, retyped, scan, set_parallelism, with_hints};
use crate::catalog::{Origin, Table, TableColumn, Watermark};
use crate::job::{JobBuilder, duration, text, texts};
use crate::problem::{Position, Result, SqlProblem};
use crate::scalar::{self, Scalar, quoted};
use crate::settings::SessionSettings;
use crate::sql_type::{Column, SqlType};

/// The column under which computed columns read the wall clock.
pub const CLOCK: &str = "$clock";
/// The column under which they read random bytes.
pub const RANDOM: &str = "$random";

/// The setting by which a source of files learns which partitions it may skip.
pub const NEEDED_PARTITIONS: &str = "needed_partitions";

/// The column with the value of a watermark's expression.
const PROGRESS: &str = "$progress";

/// Whoever writes `'ignore-parse-errors' = 'false'` expects the job to fail, as Flink's does.
fn warn_of_parse_errors(table: &Table, settings: &SessionSettings, job: &mut JobBuilder) {
    let budget = || JobOptions::read(&settings.job_config(), &mut Vec::new()).budget;
    let is_fatal = || budget().is_some_and(ErrorBudget::allows_no_bad_record);
    for (key, (value, position)) in &table.options {
        if key.ends_with(".ignore-parse-errors") && value.eq_ignore_ascii_case("false") && !is_fatal() {
            let reason = format!(
                "table '{}': '{key}' = 'false' does not fail the job if that is a stream, or has an error \
                 budget or a table for dead letters. To fail as Flink does, \
                 SET 'dead-letters.budget.share' = '0%'; SET 'dead-letters.budget.min-bad-records' = '1'; \
                 SET 'dead-letters.budget.then' = 'fail'",
                table.name
            );
            job.warn(SqlProblem::new(*position, reason));
        }
    }
}

/// Without a watermark, its options have nothing to act on.
fn warn_of_watermark_options(table: &Table, job: &mut JobBuilder) {
    let is_of_watermark =
        |key: &str| key.starts_with("scan.watermark.") || key.starts_with("weir.watermark.");
    for (key, (_, position)) in &table.options {
        if table.watermark.is_none() && is_of_watermark(key) {
            let reason = format!("table '{}': '{key}' has no effect, since it has no WATERMARK", table.name);
            job.warn(SqlProblem::new(*position, reason));
        }
    }
}

/// Adds the operators that read a table, and returns the uid of the last one. Its rows have at least the
/// `needed` columns, but for those of processing time, and the column of the watermark as their event time.
/// The timestamps in `whole` are not cut to their precision.
pub fn source(
    table: &Table,
    needed: &BTreeSet<String>,
    whole: &BTreeSet<String>,
    hints: &BTreeMap<String, String>,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> Result<String> {
    let table = &with_hints(table, hints)?;
    let (view, first) = (&declared(table), job.operators.len());
    warn_of_parse_errors(table, settings, job);
    warn_of_watermark_options(table, job);
    let progress = progress_column(table, settings);
    let mut needed = needed.clone();
    needed.extend(arrival_column(table, view)?);
    let mut given = given_columns(table, &needed);
    given.extend(&progress);
    let mut read = BTreeSet::new();
    for column in &given {
        match &column.origin {
            Origin::Computed(scalar) => read.extend(scalar.columns()),
            _ => _ = read.insert(column.column.name.as_str()),
        }
    }
    let mut draft = reader(view, &read)?;
    draft.set_time_zone(settings.time_zone());
    let mut uid = add(draft, "source", &[], job)?;
    if let Some(items) = in_precision(table, view, &read, whole)? {
        uid = job.add_precision(&uid, table.position, items);
    }
    let owner = (table.name.as_str(), table.position);
    if read.contains(CLOCK) {
        let clock = [("column", text(CLOCK)), ("event_time", Value::Bool(false))];
        uid = job.add(owner, clock_kind(table)?, &[&uid], clock);
    }
    if read.contains(RANDOM) {
        if super::source_changes(table) {
            let reason = "the rows of this table update, so it cannot have a column with RAND or UUID: call \
                          the function in a view or a query that reads the table";
            return Err(SqlProblem::new(table.position, reason));
        }
        uid = job.add(owner, "random", &[&uid], [("column", text(RANDOM))]);
    }
    let converted = converted_columns(table, view, settings.time_zone())?;
    let mut items = Vec::new();
    for TableColumn { column, origin } in &given {
        let value = match origin {
            Origin::Computed(scalar) => scalar.clone(),
            _ => Scalar::column(column),
        };
        let value = value.substitute(|name| converted.get(name).cloned());
        items.push(format!("{} AS {}", value.text(), quoted(&column.name)));
    }
    let is_as_read = given.iter().all(|column| !matches!(column.origin, Origin::Computed(_)));
    if !is_as_read || !converted.is_empty() {
        uid = job.add(owner, "project", &[&uid], [("columns", texts(items))]);
    }
    if let Some(watermark) = &table.watermark {
        uid = add(watermarks(view, watermark, settings)?, "watermark", &[&uid], job)?;
    }
    set_parallelism(view, "scan.parallelism", job, first)?;
    Ok(uid)
}

/// The columns that are read of a source, with their times cut to the declared precision. `None` if they have
/// no such times. Sources give microseconds, which would tell apart times that look the same.
fn in_precision(
    table: &Table,
    view: &SqlTable<'_>,
    read: &BTreeSet<&str>,
    whole: &BTreeSet<String>,
) -> Result<Option<Vec<String>>> {
    let own = view.rules().own_table(view)?;
    let mut items = Vec::new();
    let mut has_cut = false;
    for TableColumn { column, origin } in &table.columns {
        let (stored, may_be_finer) = match (origin, &own) {
            _ if !read.contains(column.name.as_str()) => continue,
            (Origin::Physical, Some(own)) => {
                let found = own_column(view, own, column)?;
                let is_finer = found.sql_type.is_timestamp()
                    && column.sql_type.is_timestamp()
                    && found.sql_type.second_digits() > column.sql_type.second_digits();
                (&found.name, is_finer)
            }
            (Origin::Physical, None) => (&column.name, true),
            // Its connector says which precision it has, and it is cast.
            (Origin::Metadata { .. }, _) => (&column.name, false),
            _ => continue,
        };
        let value = Scalar::column(&Column { name: stored.clone(), ..column.clone() });
        let is_cut = may_be_finer && !whole.contains(&column.name);
        let value = if is_cut { scalar::without_hidden_digits(value) } else { value };
        has_cut |= value.as_column().is_none();
        items.push(format!("{} AS {}", value.text(), quoted(stored)));
    }
    Ok(has_cut.then_some(items))
}

/// Whether the source of a table is told which rows are needed. Any row may move a watermark.
pub fn skips_rows(table: &Table) -> bool {
    let kind = declared(table).connector().ok().and_then(|connector| connector.source);
    table.watermark.is_none()
        && kind.is_some_and(|kind| kind.settings.iter().any(|of| of.contains(&NEEDED_ROWS)))
}

/// The column that the watermark reads as the arrival time of a row, whether or not the query needs it.
fn arrival_column(table: &Table, view: &SqlTable<'_>) -> Result<Option<String>> {
    const KEY: &str = "weir.watermark.arrival_time";
    let Some(name) = view.option(KEY).filter(|_| table.watermark.is_some()) else { return Ok(None) };
    let stored = table.columns.iter().filter(|column| !matches!(column.origin, Origin::ProcessingTime));
    let names = stored.map(|column| column.column.name.as_str());
    if !names.clone().any(|known| known == name) {
        let reason = format!("the table has no column '{name}' with the time at which a row arrived");
        return Err(view.wrong(KEY, reason).near(name, names));
    }
    Ok(Some(name.to_owned()))
}

/// The expression of the watermark as a computed column, unless that is a constant delay or has no effect.
fn progress_column(table: &Table, settings: &SessionSettings) -> Option<TableColumn> {
    let value = table.watermark.as_ref()?.progress.clone()?;
    let column = Column { name: PROGRESS.to_owned(), sql_type: value.sql_type.clone(), is_nullable: true };
    let is_batch = settings.is_batch() && super::is_bounded(table);
    (!is_batch).then_some(TableColumn { column, origin: Origin::Computed(value) })
}

/// The kind of operator that gives the rows of a table the wall clock.
fn clock_kind(table: &Table) -> Result<&'static str> {
    if !super::source_changes(table) {
        return Ok("processing_time");
    }
    // Without a key the rows must be kept by an operator of their own, and a watermark needs their splits.
    if table.primary_key.is_empty() && table.watermark.is_some() {
        let reason = "it has changes and a WATERMARK, and reads the wall clock: declare its PRIMARY KEY, or \
            read the clock in the query";
        return Err(declared(table).refused(reason.to_owned()));
    }
    Ok("change_time")
}

/// The columns that the rows of a table get: at least one, since a batch without any cannot count its rows.
fn given_columns<'a>(table: &'a Table, needed: &BTreeSet<String>) -> Vec<&'a TableColumn> {
    let has_changes = super::source_changes(table);
    let is_needed = |name: &String| {
        needed.contains(name)
            || table.watermark.as_ref().is_some_and(|watermark| watermark.column == *name)
            || has_changes && table.primary_key.contains(name)
    };
    let all = || table.columns.iter().filter(|column| !matches!(column.origin, Origin::ProcessingTime));
    let given: Vec<_> = all().filter(|column| is_needed(&column.column.name)).collect();
    if given.is_empty() { all().take(1).collect() } else { given }
}

/// The source, which gives at least the columns that are read.
fn reader<'a>(table: &'a SqlTable<'a>, read: &BTreeSet<&str>) -> Result<Draft<'a>> {
    let connector = table.connector().ok();
    let Some(kind) = connector.and_then(|connector| connector.source) else {
        let only = match connector.and_then(|connector| connector.lookup) {
            Some(_) => "written, or joined by its key FOR SYSTEM_TIME AS OF a processing time",
            None => "written",
        };
        // The caller knows where the table is read.
        let (name, connector) = (table.name, table.connector_name());
        let reason = format!("'{name}' is a table of '{connector}', which can only be {only}");
        return Err(SqlProblem::new(Position::default(), reason));
    };
    let mut draft = Draft::new(table, *kind)?;
    for of in table.metadata.iter().filter(|of| read.contains(of.column.name.as_str())) {
        let known = table.metadata_of(*of)?;
        let name = if known.name == known.key { of.key } else { known.name };
        draft.put("connector", &["metadata", &of.column.name], text(name));
    }
    table.rules().source(&mut draft, read)?;
    Ok(draft)
}

/// The columns whose types the connector decides, each as a value of its declared type.
fn converted_columns(table: &Table, view: &SqlTable<'_>, zone: &str) -> Result<BTreeMap<String, Scalar>> {
    let (rules, mut converted) = (view.rules(), BTreeMap::new());
    let own = rules.own_table(view)?;
    for of @ TableColumn { column, origin } in &table.columns {
        let (name, sql_type) = match (metadata(of), origin, &own) {
            (Some(of), ..) => (&column.name, rules.metadata_type(view, of)?),
            (_, Origin::Physical, Some(own)) => {
                let found = own_column(view, own, column)?;
                // A generator has no zone: its times are the same under both names.
                let is_time = |of: &SqlType| matches!(of, SqlType::Timestamp(_) | SqlType::TimestampLtz(_));
                let of = if is_time(&found.sql_type) && is_time(&column.sql_type) { column } else { found };
                (&found.name, of.sql_type.clone())
            }
            (_, Origin::Physical, None) if rules.is_base64(view, column) => {
                let read = [&Scalar::column(column)];
                let bytes =
                    Scalar::template("sql_base64_bytes({})", &read, SqlType::Bytes, column.is_nullable);
                converted.insert(column.name.clone(), bytes);
                continue;
            }
            _ => continue,
        };
        let read = Scalar::column(&Column { name: name.clone(), sql_type, is_nullable: true });
        converted.insert(column.name.clone(), retyped(view, column, read, &column.sql_type, zone)?);
    }
    Ok(converted)
}

/// The column of a connector that a declared one stands for.
fn own_column<'a>(view: &SqlTable<'_>, own: &'a OwnTable, column: &Column) -> Result<&'a Column> {
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    own.columns.iter().find(|own| plain(&own.name) == plain(&column.name)).ok_or_else(|| {
        let names = own.columns.iter().map(|own| own.name.as_str());
        view.refused(format!("its source has no column '{}'", column.name)).near(&column.name, names)
    })
}

fn watermarks<'a>(
    table: &'a SqlTable<'a>,
    watermark: &Watermark,
    settings: &SessionSettings,
) -> Result<Draft<'a>> {
    let (scan, kind) = (scan(table), Kind::new("watermark", &[check::WATERMARK]));
    let is_batch = settings.is_batch() && scan.is_bounded;
    let mut draft = Draft::new(table, if is_batch { Kind { settings: &[], ..kind } } else { kind })?;
    draft.set("column", text(&watermark.column));
    draft
        .set("max_out_of_orderness", if is_batch { text("unbounded") } else { duration(watermark.delay_us) });
    if is_batch {
        return Ok(draft);
    }
    if watermark.progress.is_some() {
        draft.set("progress", text(quoted(PROGRESS)));
    }
    if let Some(us) = settings.idle_timeout_us() {
        draft.settings.entry("idle_timeout".to_owned()).or_insert(duration(us));
    }
    let is_by_default =
        scan.has_watermark_per_row && settings.get("pipeline.auto-watermark-interval").is_none();
    let is_asked = table.option("scan.watermark.emit.strategy").map(|when| when == "on-event");
    if let Some(is_per_row) = is_asked.or(is_by_default.then_some(true)) {
        draft.set("per_row", Value::Bool(is_per_row));
    }
    Ok(draft)
}

/// Where the rows of a table are looked up.
#[derive(Clone, Debug)]
pub struct LookupTable {
    /// Its kind.
    pub kind: &'static str,
    /// Whether it is held in memory as a whole.
    pub is_whole: bool,
    /// The settings of a table of that kind.
    pub settings: BTreeMap<String, Value>,
    /// The options that begin with `lookup.`, under their whole names.
    pub options: BTreeMap<String, String>,
}

/// Says where the physical columns of a table are looked up.
pub fn lookup(table: &Table, hints: &BTreeMap<String, String>, zone: &str) -> Result<LookupTable> {
    let table = &with_hints(table, hints)?;
    let table = &declared(table);
    let Some(kind) = table.connector().ok().and_then(|connector| connector.lookup) else {
        return Err(table.refused(format!("rows of '{}' cannot be looked up", table.connector_name())));
    };
    let mut draft = Draft::new(table, *kind)?;
    table.rules().lookup(&mut draft)?;
    draft.set_time_zone(zone);
    draft.copy_own("source")?;
    let options =
        table.under("lookup.").into_iter().map(|(key, _, value)| (key.to_owned(), value.to_owned()));
    let (is_whole, settings) = (kind.has("reload"), draft.settings);
    Ok(LookupTable { kind: kind.name, is_whole, options: options.collect(), settings })
}
