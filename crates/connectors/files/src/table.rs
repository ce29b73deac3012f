//! A SQL table of `filesystem` as settings of its source, sink and lookup table.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::path::names_one_file;
use weir_connector_spec::{
    Accepts, Column, Draft, RecordPart, Result, Scan, SqlProblem, SqlTable, SqlType, TableRules, text, texts,
};
use weir_core::Value;
use weir_file_store::parquet_codec;
use weir_formats::table as formats;

use crate::bucket_layout;
use crate::options::PARQUET_COMPRESSION;
use crate::overwrite::{self, OVERWRITE};
use crate::partitions::PARTITION_BY;
use crate::settings::format_of_name;

const DIRECTORIES: &str = "sink.partition-directories";

/// The rules of tables of files.
pub struct FileTables;

impl TableRules for FileTables {
    fn warnings(&self, table: &SqlTable<'_>) -> Vec<SqlProblem> {
        let unknown = codec_option(table).filter(|(_, codec)| parquet_codec(codec).is_none());
        let reason = "Weir cannot write this codec, and writes ZSTD instead";
        unknown.map(|(key, _)| table.wrong(&key, reason)).into_iter().collect()
    }

    fn is_partitioned(&self, table: &SqlTable<'_>) -> bool {
        !directory_columns(table).is_empty() || is_partitioned_if_new(table)
    }

    fn is_base64(&self, table: &SqlTable<'_>, column: &Column) -> bool {
        column.sql_type == SqlType::Bytes && formats::is_text(table, RecordPart::Value)
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        let is_bounded =
            table.option("source.monitor-interval").is_none() && !table.has_source_setting("watch");
        let is_paced = |prefix: &str| {
            let rate = table.option(&format!("{prefix}rate"));
            rate.is_some_and(|rate| rate.parse::<f64>().is_ok_and(|rate| rate > 0.0))
                || !table.under(&format!("{prefix}pace")).is_empty()
        };
        Scan {
            is_bounded,
            has_changes: formats::has_changes(table),
            // Which rows are late should not depend on the size of batches. That costs nothing if none is.
            has_watermark_per_row: !is_bounded || is_paced("weir.") || is_paced("weir.source."),
        }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let (table, outside) = (draft.table, draft.table.partitioned_by);
        // Patterns may name columns that the query does not use.
        let needs_all = table.has_source_setting("timestamps");
        let columns = formats::columns_to_read(table, |name| needs_all || read.contains(name), outside);
        set_reading(draft, &columns)?;
        formats::keep_units_of(draft, &columns);
        Ok(())
    }

    fn as_one_split(&self, settings: &BTreeMap<String, Value>) -> Option<(&'static str, Value)> {
        self.replaced_file(settings).map(|_| ("split_bytes", Value::Integer(i64::MAX)))
    }

    fn accepts(&self, _table: &SqlTable<'_>) -> Accepts {
        Accepts::FinalRows
    }

    fn sink(&self, draft: &mut Draft<'_>, is_bounded: bool) -> Result<()> {
        let table = draft.table;
        let path = checked_path(table)?;
        if overwrites(table) && directory_columns(table) != table.partitioned_by {
            let reason = "without directories, INSERT OVERWRITE cannot replace single partitions: write to a \
                          new path without this option, or leave out PARTITIONED BY to replace all rows";
            return Err(table.wrong(DIRECTORIES, reason));
        }
        // A single file is shown at the end of its job, so a job without one writes a directory.
        let rolls = !table.under("sink.rolling-policy.").is_empty();
        let is_single = is_bounded && directory_columns(table).is_empty() && !rolls;
        let end = if is_single || path.ends_with('/') { "" } else { "/" };
        let path = path + end;
        if format_of_name(&path).is_some() && !path.ends_with('/') && !overwrites(table) {
            draft.set(OVERWRITE, Value::Bool(false));
        }
        draft.put("path", &["path"], text(path));
        if !directory_columns(table).is_empty() {
            draft.set("partition_by", texts(directory_columns(table)));
        }
        formats::set_values_for_writing(draft, false)?;
        set_written_schema(draft, directory_columns(table));
        if is_partitioned_if_new(table) {
            let mut partitioned =
                Draft { table, kind: draft.kind, settings: BTreeMap::new(), origins: BTreeMap::new() };
            partitioned.set(PARTITION_BY, texts(table.partitioned_by));
            set_written_schema(&mut partitioned, table.partitioned_by);
            draft.set(bucket_layout::IF_NEW, Value::Map(partitioned.settings));
        }
        set_header(draft);
        let key = "sink.rolling-policy.file-size";
        if let Some(size) = table.option(key) {
            let bytes = bytes(size).ok_or_else(|| table.wrong(key, "expected a size like '128MB'"))?;
            draft.put(key, &["roll_bytes"], Value::Integer(bytes));
        }
        if let Some((key, codec)) = codec_option(table).filter(|(_, codec)| parquet_codec(codec).is_some()) {
            draft.put(&key, &[PARQUET_COMPRESSION], text(codec.to_ascii_lowercase()));
        }
        Ok(())
    }

    fn carry_over(&self, before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
        bucket_layout::carry_over(before, settings);
        overwrite::carry_over(before, settings);
    }

    fn replaced_file<'s>(&self, settings: &'s BTreeMap<String, Value>) -> Option<&'s str> {
        settings.get("path")?.as_text().filter(|path| names_one_file(path))
    }

    fn lookup(&self, draft: &mut Draft<'_>) -> Result<()> {
        let columns: Vec<Column> = draft.table.columns.iter().copied().cloned().collect();
        set_reading(draft, &columns)
    }
}

/// The key and the value of `parquet.compression`.
fn codec_option<'a>(table: &SqlTable<'a>) -> Option<(String, &'a str)> {
    table.format_option(RecordPart::Value, "compression")
}

fn set_reading(draft: &mut Draft<'_>, columns: &[Column]) -> Result<()> {
    let table = draft.table;
    draft.put("path", &["path"], text(checked_path(table)?));
    draft.set("recursive", Value::Bool(true));
    let is_read = |name: &&String| columns.iter().any(|column| column.name == **name);
    let partitions: Vec<&String> = table.partitioned_by.iter().filter(is_read).collect();
    if !partitions.is_empty() {
        draft.set("partition_by", texts(partitions));
    }
    formats::set_for_reading(draft, RecordPart::Value)?;
    set_header(draft);
    draft.set_schema(columns);
    Ok(())
}

/// Sets the schema of files that lack the columns of their directories.
fn set_written_schema(draft: &mut Draft<'_>, of_directories: &[String]) {
    let in_files = draft.table.columns.iter().filter(|column| !of_directories.contains(&column.name));
    let fields: Vec<_> = in_files.map(|column| (column.name.as_str(), *column)).collect();
    formats::set_written_schema(draft, RecordPart::Value, &fields);
}

/// Flink's CSV has no header.
fn set_header(draft: &mut Draft<'_>) {
    if draft.table.format_name(RecordPart::Value) == "csv" {
        draft.set("header", Value::Bool(false));
    }
}

fn path<'a>(table: &SqlTable<'a>) -> &'a str {
    without_scheme(table.option("path").unwrap_or_default())
}

pub(crate) fn without_scheme(path: &str) -> &str {
    path.strip_prefix("file://").or(path.strip_prefix("file:")).unwrap_or(path)
}

fn checked_path(table: &SqlTable<'_>) -> Result<String> {
    let path = weir_s3::address::canonical(path(table).to_owned());
    if path.contains("://") && !weir_s3::address::is_bucket(&path) {
        return Err(table
            .wrong("path", "expected a path on the file systems of the workers, s3://, gs:// or abfss://"));
    }
    Ok(path)
}

/// Whether the statement is an `INSERT OVERWRITE`.
fn overwrites(table: &SqlTable<'_>) -> bool {
    table.option("weir.sink.overwrite") == Some("true")
}

/// The columns after whose values a sink names directories, whatever its path already has.
fn directory_columns<'a>(table: &SqlTable<'a>) -> &'a [String] {
    let asked = table.option(DIRECTORIES).map(|word| word.eq_ignore_ascii_case("true"));
    if asked.unwrap_or(!path(table).contains("://") || overwrites(table)) {
        table.partitioned_by
    } else {
        &[]
    }
}

/// Whether the layout is left to the submission: see [`bucket_layout`]. A table that directories might not
/// suit stays flat.
fn is_partitioned_if_new(table: &SqlTable<'_>) -> bool {
    let names_directory = |column: &&&Column| table.partitioned_by.contains(&column.name);
    let can_name_directory = |column: &&Column| {
        !matches!(
            column.sql_type,
            SqlType::Bytes
                | SqlType::Array(_)
                | SqlType::Map(..)
                | SqlType::Multiset(_)
                | SqlType::Row(_)
                | SqlType::Structured(..)
        )
    };
    let has_own_layout = table.format_option(RecordPart::Value, "schema").is_some()
        || table
            .under("weir.")
            .iter()
            .any(|(key, ..)| key.ends_with(PARTITION_BY) || key.ends_with("avro_schema"));
    path(table).contains("://")
        && table.option(DIRECTORIES).is_none()
        && !overwrites(table)
        && (1..table.columns.len()).contains(&table.partitioned_by.len())
        && table.columns.iter().filter(names_directory).all(can_name_directory)
        && !has_own_layout
}

/// A size as Flink writes it.
fn bytes(size: &str) -> Option<i64> {
    let (number, unit) = size.split_at(size.find(|c: char| !c.is_ascii_digit()).unwrap_or(size.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"].iter().position(|name| *name == unit.trim_end_matches('b'))?;
    number.parse::<i64>().ok()?.checked_mul(1 << (10 * power))
}
