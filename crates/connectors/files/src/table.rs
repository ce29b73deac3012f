//! A SQL table of `filesystem` as settings of its source, sink and lookup table.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::path::names_one_file;
use weir_connector_spec::{
    Accepts, Column, Draft, RecordPart, Result, Scan, SqlTable, SqlType, TableRules, text, texts,
};
use weir_core::Value;
use weir_formats::table as formats;

/// The rules of tables of files.
pub struct FileTables;

impl TableRules for FileTables {
    fn is_partitioned(&self, table: &SqlTable<'_>) -> bool {
        // Released scripts write whole rows into the top of a bucket's path, and their readers expect that.
        let asked = table.option("sink.partition-directories");
        asked.map_or(!path(table).contains("://"), |word| word.eq_ignore_ascii_case("true"))
    }

    fn is_base64(&self, table: &SqlTable<'_>, column: &Column) -> bool {
        column.sql_type == SqlType::Bytes && formats::is_text(table, RecordPart::Value)
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        Scan {
            is_bounded: table.option("source.monitor-interval").is_none()
                && !table.has_source_setting("watch"),
            has_changes: formats::has_changes(table),
            // Which rows are late should not depend on the size of batches. That costs nothing if none is.
            has_watermark_per_row: true,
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
        // A single file is shown at the end of its job, so a job without one writes a directory.
        let rolls = !table.under("sink.rolling-policy.").is_empty();
        let is_single = is_bounded && directory_columns(table).is_empty() && !rolls;
        let end = if is_single || path.ends_with('/') { "" } else { "/" };
        draft.put("path", &["path"], text(path + end));
        if !directory_columns(table).is_empty() {
            draft.set("partition_by", texts(directory_columns(table)));
        }
        formats::set_values_for_writing(draft, false)?;
        let in_files = table.columns.iter().filter(|column| !directory_columns(table).contains(&column.name));
        let fields: Vec<_> = in_files.map(|column| (column.name.as_str(), *column)).collect();
        formats::set_written_schema(draft, RecordPart::Value, &fields);
        set_header(draft);
        let key = "sink.rolling-policy.file-size";
        if let Some(size) = table.option(key) {
            let bytes = bytes(size).ok_or_else(|| table.wrong(key, "expected a size like '128MB'"))?;
            draft.put(key, &["roll_bytes"], Value::Integer(bytes));
        }
        Ok(())
    }

    fn replaced_file<'s>(&self, settings: &'s BTreeMap<String, Value>) -> Option<&'s str> {
        settings.get("path")?.as_text().filter(|path| names_one_file(path))
    }

    fn lookup(&self, draft: &mut Draft<'_>) -> Result<()> {
        let columns: Vec<Column> = draft.table.columns.iter().copied().cloned().collect();
        set_reading(draft, &columns)
    }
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
    if path.contains("://") && !weir_s3::address::is_s3(&path) {
        return Err(table.wrong("path", "expected a path on the file systems of the workers, or s3://"));
    }
    Ok(path)
}

/// The columns after whose values a sink names directories.
fn directory_columns<'a>(table: &SqlTable<'a>) -> &'a [String] {
    if FileTables.is_partitioned(table) { table.partitioned_by } else { &[] }
}

/// A size as Flink writes it.
fn bytes(size: &str) -> Option<i64> {
    let (number, unit) = size.split_at(size.find(|c: char| !c.is_ascii_digit()).unwrap_or(size.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let power = ["", "k", "m", "g", "t"].iter().position(|name| *name == unit.trim_end_matches('b'))?;
    number.parse::<i64>().ok()?.checked_mul(1 << (10 * power))
}
