//! Reading a table: its source, then its computed columns, then its watermark. The planner calls it. It must
//! not know the query, only which columns that needs.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::Value;

use super::draft::{Draft, set_parallelism};
use super::{
    connector, directory_columns, formats, generators, items, kafka, option, physical, refused, sink,
    with_hints, wrong,
};
use crate::catalog::{Origin, Table, TableColumn, Watermark};
use crate::job::{JobBuilder, duration, text, texts};
use crate::problem::{Position, Result, SqlProblem};
use crate::scalar::{Scalar, quoted};
use crate::settings::SessionSettings;
use crate::sql_type::{Column, SqlType};

/// The column under which computed columns read the wall clock.
pub const CLOCK: &str = "$clock";
/// The column under which they read random bytes.
pub const RANDOM: &str = "$random";

/// How far the watermark of a batch stays behind: so far that no row is late. **Units**: microseconds.
const BATCH_DELAY_US: i64 = 36_500 * 86_400_000_000;

/// Adds the operators that read a table, and returns the uid of the last one. Its rows have at least the
/// `needed` columns, but for those of processing time, and the column of the watermark as their event time.
pub fn source(
    table: &Table,
    needed: &BTreeSet<String>,
    hints: &BTreeMap<String, String>,
    settings: &SessionSettings,
    job: &mut JobBuilder,
) -> Result<String> {
    let table = &with_hints(table, hints)?;
    let first = job.operators.len();
    let given = given_columns(table, needed);
    let mut read = BTreeSet::new();
    for column in &given {
        match &column.origin {
            Origin::Computed(scalar) => read.extend(scalar.columns()),
            _ => _ = read.insert(column.column.name.as_str()),
        }
    }
    let mut uid = reader(table, &read)?.add("source", &[], job)?;
    let owner = (table.name.as_str(), table.position);
    if read.contains(CLOCK) {
        let clock = [("column", text(CLOCK)), ("event_time", Value::Bool(false))];
        uid = job.add(owner, "processing_time", &[&uid], clock);
    }
    if read.contains(RANDOM) {
        uid = job.add(owner, "random", &[&uid], [("column", text(RANDOM))]);
    }
    let converted = converted_columns(table, settings.time_zone())?;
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
        uid = watermarks(table, watermark, settings).add("watermark", &[&uid], job)?;
    }
    set_parallelism(table, "scan.parallelism", job, first)?;
    Ok(uid)
}

/// The columns that the rows of a table get: at least one, since a batch without any cannot count its rows.
fn given_columns<'a>(table: &'a Table, needed: &BTreeSet<String>) -> Vec<&'a TableColumn> {
    let is_needed = |name: &String| {
        needed.contains(name)
            || table.watermark.as_ref().is_some_and(|watermark| watermark.column == *name)
            || super::source_changes(table) && table.primary_key.contains(name)
    };
    let all = || table.columns.iter().filter(|column| !matches!(column.origin, Origin::ProcessingTime));
    let given: Vec<_> = all().filter(|column| is_needed(&column.column.name)).collect();
    if given.is_empty() { all().take(1).collect() } else { given }
}

/// The source, which gives at least the columns that are read.
fn reader<'a>(table: &'a Table, read: &BTreeSet<&str>) -> Result<Draft<'a>> {
    let key = items(table, "key.fields");
    let is_read =
        |name: &str| formats::needs_all_columns(table) || read.contains(name) || key.contains(&name);
    let is_in_record = |column: &&Column| !directory_columns(table).contains(&column.name);
    let mut columns: Vec<&Column> = physical(table).filter(|column| is_read(&column.name)).collect();
    let has_any = columns.iter().any(is_in_record);
    columns.extend(physical(table).filter(is_in_record).take(usize::from(!has_any)));
    let as_written = |column: &Column| match formats::is_base64(table, column) {
        true => Column { sql_type: SqlType::String, ..column.clone() },
        false => column.clone(),
    };
    let columns: Vec<Column> = columns.into_iter().map(as_written).collect();
    let columns: Vec<&Column> = columns.iter().collect();
    let metadata = table.columns.iter().filter_map(|column| match &column.origin {
        Origin::Metadata { key, .. } => Some((column.column.name.as_str(), key.as_str())),
        _ => None,
    });
    let metadata: Vec<_> = metadata.filter(|(name, _)| read.contains(name)).collect();
    match connector(table) {
        "kafka" | "upsert-kafka" => kafka::source(table, &columns, &metadata),
        "filesystem" => {
            let mut draft = files(table, &columns)?;
            for (column, key) in metadata {
                draft.put("connector", &["metadata", column], text(file_metadata(table, key)?.0));
            }
            Ok(draft)
        }
        "datagen" => generators::datagen(table, &columns),
        "nexmark" => Ok(generators::nexmark(table)),
        "fleet" => Ok(generators::fleet(table)),
        other => {
            let only = match other {
                "redis" => "written, or joined by its primary key FOR SYSTEM_TIME AS OF a processing time",
                _ => "written",
            };
            // The caller knows where the table is read.
            let reason = format!("'{}' is a table of '{other}', which can only be {only}", table.name);
            Err(SqlProblem::new(Position::default(), reason))
        }
    }
}

fn files<'a>(table: &'a Table, columns: &[&Column]) -> Result<Draft<'a>> {
    let mut draft = Draft::new(table, "file_source");
    let path = sink::path(table);
    if path.contains("://") {
        return Err(wrong(table, "path", "only files on the file systems of the workers can be read"));
    }
    draft.put("path", &["path"], text(path));
    draft.set("recursive", Value::Bool(true));
    let is_read = |name: &&String| columns.iter().any(|column| column.name == **name);
    let partitions: Vec<&String> = directory_columns(table).iter().filter(is_read).collect();
    if !partitions.is_empty() {
        draft.set("partition_by", texts(partitions));
    }
    draft.copy_duration("source.monitor-interval", "watch");
    formats::set_for_reading(&mut draft)?;
    draft.set_schema(columns.iter().copied());
    Ok(draft)
}

/// What `file_source` calls the metadata with this key, and the type that it gives it.
fn file_metadata(table: &Table, key: &str) -> Result<(&'static str, SqlType)> {
    const KEYS: [&str; 4] = ["file.path", "file.name", "file.size", "file.modification-time"];
    Ok(match key {
        "file.path" => ("path", SqlType::String),
        "file.name" => ("name", SqlType::String),
        "file.size" => ("size", SqlType::BigInt),
        "file.modification-time" => ("modification_time", SqlType::TimestampLtz(6)),
        _ => {
            let reason = format!("there is no metadata '{key}'; files have {}", KEYS.join(", "));
            return Err(refused(table, reason).near(key, KEYS));
        }
    })
}

/// The columns whose types the connector decides, each as a value of its declared type.
fn converted_columns(table: &Table, zone: &str) -> Result<BTreeMap<String, Scalar>> {
    let own = generators::own_table(table)?;
    let mut converted = BTreeMap::new();
    for TableColumn { column, origin } in &table.columns {
        let (name, sql_type) = match (origin, &own) {
            (Origin::Metadata { key, .. }, _) if connector(table).ends_with("kafka") => {
                (&column.name, kafka::metadata_type(table, column, key)?)
            }
            (Origin::Metadata { key, .. }, _) if connector(table) == "filesystem" => {
                (&column.name, file_metadata(table, key)?.1)
            }
            (Origin::Metadata { .. }, _) => {
                let reason =
                    format!("'{}' is METADATA, which only tables of Kafka and of files have", column.name);
                return Err(refused(table, reason));
            }
            (Origin::Physical, Some(own)) => {
                let plain = |name: &str| name.replace('_', "").to_lowercase();
                let found = own.columns.iter().find(|own| plain(&own.name) == plain(&column.name));
                let found = found.ok_or_else(|| {
                    let names = own.columns.iter().map(|own| own.name.as_str());
                    refused(table, format!("its source has no column '{}'", column.name))
                        .near(&column.name, names)
                })?;
                // A generator has no zone: its times are the same under both names.
                let is_time = |of: &SqlType| matches!(of, SqlType::Timestamp(_) | SqlType::TimestampLtz(_));
                let of = if is_time(&found.sql_type) && is_time(&column.sql_type) { column } else { found };
                (&found.name, of.sql_type.clone())
            }
            (Origin::Physical, None) if formats::is_base64(table, column) => {
                let read = [&Scalar::column(column)];
                let bytes =
                    Scalar::template("sql_base64_bytes({})", &read, SqlType::Bytes, column.is_nullable);
                converted.insert(column.name.clone(), bytes);
                continue;
            }
            _ => continue,
        };
        let read = Scalar::column(&Column { name: name.clone(), sql_type, is_nullable: true });
        let cast = kafka::metadata_as(read, &column.sql_type, zone)
            .map_err(|problem| refused(table, format!("column '{}': {}", column.name, problem.reason)))?;
        converted.insert(column.name.clone(), cast);
    }
    Ok(converted)
}

fn watermarks<'a>(table: &'a Table, watermark: &Watermark, settings: &SessionSettings) -> Draft<'a> {
    let mut draft = Draft::new(table, "watermark");
    draft.set("column", text(&watermark.column));
    if settings.is_batch() && super::is_bounded(table) {
        draft.set("max_out_of_orderness", duration(BATCH_DELAY_US));
        return draft;
    }
    draft.set("max_out_of_orderness", duration(watermark.delay_us));
    if let Some(us) = settings.idle_timeout_us() {
        draft.set("idle_timeout", duration(us));
    }
    draft.copy_duration("scan.watermark.idle-timeout", "idle_timeout");
    draft.copy("scan.watermark.alignment.group", "alignment_group");
    draft.copy_duration("scan.watermark.alignment.max-drift", "max_drift");
    // Which rows of a file are late should not depend on the size of batches. That costs nothing if none is.
    let is_by_default =
        connector(table) == "filesystem" && settings.get("pipeline.auto-watermark-interval").is_none();
    if option(table, "scan.watermark.emit.strategy").map_or(is_by_default, |when| when == "on-event") {
        draft.set("per_row", Value::Bool(true));
    }
    draft
}

/// Where the rows of a table are looked up.
#[derive(Clone, Debug)]
pub struct LookupTable {
    /// `file` or `redis`.
    pub kind: &'static str,
    /// The settings of a table of that kind.
    pub settings: BTreeMap<String, Value>,
    /// The options that begin with `lookup.`, under their whole names.
    pub options: BTreeMap<String, String>,
}

/// Says where the physical columns of a table are looked up.
pub fn lookup(table: &Table, hints: &BTreeMap<String, String>) -> Result<LookupTable> {
    let table = &with_hints(table, hints)?;
    let mut draft = match connector(table) {
        "filesystem" => {
            let mut draft = files(table, &physical(table).collect::<Vec<_>>())?;
            // Where a scan looks for new files, a lookup reads all of them again.
            if let Some(interval) = draft.settings.remove("watch") {
                draft.set("reload", interval);
            }
            draft.kind = "file";
            draft
        }
        "redis" => {
            let mut draft = Draft::new(table, "redis");
            draft.copy_all("url user password certificate timeout");
            draft.set("key", text(format!("\"{}\"", sink::redis_key(table)?)));
            draft.set("value", text(option(table, "format").unwrap_or("hash")));
            draft.set_schema(physical(table));
            draft
        }
        other => return Err(refused(table, format!("rows of '{other}' cannot be looked up"))),
    };
    draft.copy_own("source")?;
    let options =
        draft.under("lookup.").into_iter().map(|(key, _, value)| (key.to_owned(), value.to_owned()));
    Ok(LookupTable { kind: draft.kind, options: options.collect(), settings: draft.settings })
}
