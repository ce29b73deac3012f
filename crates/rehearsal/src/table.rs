//! The rows of a sink in one run, with eight bytes for each value: a floating-point number as it is, anything
//! else as its hash. Sample rows are read from the files again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;

use anyhow::{Context, ensure};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int8Type};
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_ipc::reader::StreamReader;
use arrow_schema::{DataType, Schema};
use weir_connector_api::JsonRows;
use weir_connector_api::json_rows::write_value;
use weir_connector_api::text::TextColumn;
use weir_core::ChangeKind;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::capture::Part;

/// Most values of one sink in one run. Three runs then take about 1.2 GB.
const VALUES_MAX: u64 = 50_000_000;
/// What the bookkeeping of a row costs, in values.
const VALUES_PER_ROW: u64 = 6;
const SAMPLE_BYTES_MAX: usize = 2000;
/// How many digits survive in a floating-point number, as which YAML and JSON read a decimal.
pub const EXACT_DIGITS_MAX: usize = 15;
/// As a floating-point number it is a NaN that no value has here.
const NULL: u64 = u64::MAX;

pub struct Column {
    pub data_type: DataType,
    pub values: Vec<u64>,
}

pub struct Table {
    pub columns: BTreeMap<String, Column>,
    /// The rows that count, in order. `false` marks a retraction, which only a table without a key keeps.
    pub rows: Vec<(u32, bool)>,
    /// Each with the number of its first row.
    parts: Vec<(u32, Part)>,
}

pub fn check_size(rows: u64, schema: &Schema) -> anyhow::Result<()> {
    let rows_max = VALUES_MAX / (schema.fields().len() as u64 + VALUES_PER_ROW);
    ensure!(rows <= rows_max, "it has more than the {rows_max} rows that can be compared: lower --max-rows");
    Ok(())
}

fn batches(part: &Part) -> anyhow::Result<StreamReader<BufReader<File>>> {
    Ok(StreamReader::try_new_buffered(File::open(&part.path)?, None)?)
}

impl Table {
    /// Reads the parts. Changes are applied by the key, if there is one.
    pub fn read(parts: Vec<Part>, schema: &Schema, key: Option<&[String]>) -> anyhow::Result<Table> {
        let count = parts.iter().map(|part| part.rows).sum();
        check_size(count, schema)?;
        let columns = schema.fields().iter().filter(|field| field.name() != CHANGE_COLUMN).map(|field| {
            let values = Vec::with_capacity(count as usize);
            (field.name().clone(), Column { data_type: field.data_type().clone(), values })
        });
        let mut table = Table { columns: columns.collect(), rows: Vec::new(), parts: Vec::new() };
        for part in parts {
            let first = table.rows.len() as u32;
            batches(&part)?.try_for_each(|batch| table.add(&batch?))?;
            table.parts.push((first, part));
        }
        if let Some(key) = key.filter(|_| is_changing(schema)) {
            let key = table.select(key);
            let last = BTreeMap::from_iter(table.rows.iter().map(|row| (hash(&key, row.0), *row)));
            table.rows = last.into_values().filter(|(_, is_added)| *is_added).collect();
            table.rows.sort_unstable();
        }
        Ok(table)
    }

    fn add(&mut self, batch: &RecordBatch) -> anyhow::Result<()> {
        for (name, column) in &mut self.columns {
            let values = batch.column_by_name(name).with_context(|| format!("rows lack '{name}'"))?;
            digest(values, &mut column.values).with_context(|| format!("compare the column '{name}'"))?;
        }
        let changes = batch.column_by_name(CHANGE_COLUMN).map(|kinds| kinds.as_primitive::<Int8Type>());
        for row in 0..batch.num_rows() {
            let kind = changes.and_then(|kinds| ChangeKind::from_i8(kinds.value(row)));
            self.rows.push((self.rows.len() as u32, kind.is_none_or(ChangeKind::is_addition)));
        }
        Ok(())
    }

    /// Those of these columns that it has.
    pub fn select<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> Vec<&Column> {
        names.into_iter().filter_map(|name| self.columns.get(name)).collect()
    }

    /// The rows that are left after all retractions.
    pub fn count(&self) -> u64 {
        let added = self.rows.iter().filter(|(_, is_added)| *is_added).count();
        (2 * added).saturating_sub(self.rows.len()) as u64
    }

    fn part_of(&self, row: u32) -> &(u32, Part) {
        &self.parts[self.parts.partition_point(|(first, _)| *first <= row) - 1]
    }

    pub fn published_at(&self, row: u32) -> Option<i64> {
        self.part_of(row).1.at_unix_us
    }

    /// The values of these columns as JSON, by the number of their row.
    pub fn cells(&self, names: &[String]) -> anyhow::Result<Vec<Vec<String>>> {
        let mut rows = Vec::new();
        for (_, part) in &self.parts {
            for batch in batches(part)? {
                let batch = batch?;
                let columns = names.iter().filter_map(|name| batch.column_by_name(name)).map(TextColumn::new);
                let mut columns = columns.collect::<Result<Vec<_>, _>>()?;
                columns.iter_mut().for_each(|column| quote_inner_decimals(column, false));
                let cells = |row| Vec::from_iter(columns.iter().map(|column| cell(column, row)));
                rows.extend((0..batch.num_rows()).map(cells));
            }
        }
        Ok(rows)
    }

    /// A row as JSON.
    pub fn text(&self, row: u32) -> anyhow::Result<String> {
        let (first, part) = self.part_of(row);
        let (mut left, mut text) = ((row - first) as usize, Vec::new());
        for batch in batches(part)? {
            let mut batch = batch?;
            if left < batch.num_rows() {
                if let Ok(changes) = batch.schema_ref().index_of(CHANGE_COLUMN) {
                    batch.remove_column(changes);
                }
                JsonRows::new(batch.schema_ref()).write(&batch.slice(left, 1), &mut text)?;
                break;
            }
            left -= batch.num_rows();
        }
        let text = String::from_utf8_lossy(text.trim_ascii_end());
        let shown = &text[..text.floor_char_boundary(SAMPLE_BYTES_MAX)];
        Ok(format!("{shown}{}", if shown.len() < text.len() { " ..." } else { "" }))
    }
}

/// Makes texts of the decimals in arrays, maps and rows, if their type allows long ones.
fn quote_inner_decimals(column: &mut TextColumn, is_inner: bool) {
    match column {
        TextColumn::Decimal(numbers, _)
            if is_inner && usize::from(numbers.precision()) > EXACT_DIGITS_MAX =>
        {
            let text = |row| numbers.is_valid(row).then(|| numbers.value_as_string(row));
            *column = TextColumn::Text((0..numbers.len()).map(text).collect());
        }
        TextColumn::List(_, items) => quote_inner_decimals(items, true),
        TextColumn::Row(_, fields) => {
            fields.iter_mut().for_each(|(_, field)| quote_inner_decimals(field, true))
        }
        _ => {}
    }
}

/// A value as JSON that is read back exactly.
fn cell(column: &TextColumn, row: usize) -> String {
    let mut text = Vec::new();
    write_value(column, row, &mut text);
    let is_long = text.iter().filter(|byte| byte.is_ascii_digit()).count() > EXACT_DIGITS_MAX;
    let quote = if is_long && matches!(column, TextColumn::Decimal(..)) { "\"" } else { "" };
    format!("{quote}{}{quote}", String::from_utf8_lossy(&text))
}

pub fn hash(columns: &[&Column], row: u32) -> u64 {
    columns.iter().fold(0, |hash, of| xxh3_64_with_seed(&of.values[row as usize].to_le_bytes(), hash))
}

pub fn digest(array: &ArrayRef, values: &mut Vec<u64>) -> anyhow::Result<()> {
    // Adding zero makes one value of both zeros.
    let bits = |number: f64| if number.is_nan() { f64::NAN } else { number + 0.0 }.to_bits();
    if let Some(numbers) = array.as_primitive_opt::<Float64Type>() {
        values.extend(numbers.iter().map(|number| number.map_or(NULL, bits)));
    } else if let Some(numbers) = array.as_primitive_opt::<Float32Type>() {
        values.extend(numbers.iter().map(|number| number.map(f64::from).map_or(NULL, bits)));
    } else {
        let (column, mut text) = (TextColumn::new(array)?, Vec::new());
        values.extend((0..array.len()).map(|row| {
            text.clear();
            write_value(&column, row, &mut text);
            xxh3_64(&text)
        }));
    }
    Ok(())
}
