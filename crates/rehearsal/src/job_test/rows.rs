//! The rows that a test gives or expects: from its file or from JSON lines, to the columns of the job.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, BinaryArray, Int8Array, ListArray, RecordBatch, RecordBatchOptions, StructArray,
    make_array,
};
use arrow_schema::{DataType, Field, FieldRef, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use serde_json::Value as Json;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::data_type::map_value;
use weir_core::hex;
use weir_core::{ChangeKind, Value};
use weir_formats::json::Decoder;
use weir_formats::{Decode, DecodePosition};

use super::choices;
use crate::table::EXACT_DIGITS_MAX;

/// The field of a given row that says what kind of change it is.
const CHANGE_FIELD: &str = "$change";

pub type Row = serde_json::Map<String, Json>;

#[derive(Clone, Debug, Default)]
pub struct Rows {
    /// The file that has them, unless the test does.
    pub file: Option<String>,
    /// Each with its line in that file, or its place in the list.
    pub rows: Vec<(usize, Row)>,
}

impl Rows {
    pub fn of_list(items: &[Value]) -> anyhow::Result<Rows> {
        let rows = items
            .iter()
            .zip(1..)
            .map(|(item, number)| Ok((number, row_of(item).with_context(|| format!("row {number}"))?)));
        Ok(Rows { file: None, rows: rows.collect::<anyhow::Result<_>>()? })
    }

    pub fn of_file(directory: &Path, name: &str) -> anyhow::Result<Rows> {
        let mut rows = Vec::new();
        let text = read_text(&directory.join(name))?.replace("\r\n", "\n");
        for (line, number) in text.split(['\n', '\r']).zip(1..).filter(|(line, _)| !line.trim().is_empty()) {
            let row = serde_json::from_str(line).map_err(|error| {
                let column = error.column();
                anyhow!("{name}:{number}:{column}: a file of rows needs one JSON object on each line")
            })?;
            rows.push((number, row));
        }
        Ok(Rows { file: Some(name.to_owned()), rows })
    }

    fn place(&self, number: usize) -> String {
        self.file.as_ref().map_or_else(|| format!("row {number}"), |file| format!("{file}:{number}"))
    }
}

/// The text of a file, without a byte order mark.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.with_context(|| format!("{} is not text in UTF-8: save it so", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

pub fn row_of(value: &Value) -> anyhow::Result<Row> {
    match json_of(value) {
        Json::Object(row) => Ok(row),
        _ => bail!("expected columns with their values, like {{id: 1}}, and found {}", value.kind()),
    }
}

/// Unlike `weir_graph::value_as_json`, it keeps infinities and NaN, as the texts that the decoder reads.
fn json_of(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(truth) => Json::from(*truth),
        Value::Integer(number) => Json::from(*number),
        Value::Float(number) if number.is_finite() => Json::from(*number),
        Value::Float(number) => Json::from(number.to_string().replace("inf", "Infinity")),
        Value::Text(text) => Json::from(text.as_str()),
        Value::List(items) => items.iter().map(json_of).collect(),
        Value::Map(fields) => fields.iter().map(|(name, field)| (name.clone(), json_of(field))).collect(),
    }
}

/// How rows become a batch.
pub struct Columns<'a> {
    /// The columns that a row may name.
    pub known: &'a Schema,
    /// Those of the batch.
    pub wanted: &'a SchemaRef,
    /// The columns of a script's table. Its connector may lack some of them, and have others.
    pub declared: Option<&'a [String]>,
}

/// A script may spell the column of a generator in its own way.
fn is_same_column(declared: &str, of_connector: &str) -> bool {
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    plain(declared) == plain(of_connector)
}

impl Columns<'_> {
    pub fn decode(&self, rows: &Rows, defaults: Option<&Row>) -> anyhow::Result<RecordBatch> {
        let mut kinds = Vec::new();
        let mut checked = Vec::new();
        for (number, row) in &rows.rows {
            let mut whole = defaults.cloned().unwrap_or_default();
            whole.extend(row.clone());
            kinds.push(self.take_change(&mut whole).with_context(|| rows.place(*number))? as i8);
            checked.push((*number, self.check(whole).with_context(|| rows.place(*number))?));
        }
        let is_read = |field: &&FieldRef| {
            let name = field.name();
            let is_given = checked.iter().any(|(_, row)| row.contains_key(name));
            name != CHANGE_COLUMN && (is_given || self.wanted.index_of(name).is_ok())
        };
        let fields = self.known.fields().iter().filter(is_read).map(|field| {
            Field::new(field.name(), with_text_for_bytes(field.data_type()), !self.is_required(field.name()))
        });
        let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
        let decoded = decode_json(&schema, &checked, rows)?;
        let column = |field: &FieldRef| match decoded.column_by_name(field.name()) {
            Some(values) => conformed(values, field).with_context(|| format!("column '{}'", field.name())),
            None => Ok(Arc::new(Int8Array::from(kinds.clone())) as ArrayRef),
        };
        let columns = self.wanted.fields().iter().map(column).collect::<anyhow::Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.rows.len()));
        Ok(RecordBatch::try_new_with_options(Arc::clone(self.wanted), columns, &options)?)
    }

    /// A column that the job cannot read may be left out, even if its connector always has a value.
    fn is_required(&self, name: &str) -> bool {
        self.wanted.field_with_name(name).is_ok_and(|field| !field.is_nullable())
            && self.declared.is_none_or(|all| all.iter().any(|declared| is_same_column(declared, name)))
    }

    fn take_change(&self, row: &mut Row) -> anyhow::Result<ChangeKind> {
        let Some(given) = row.remove(CHANGE_FIELD) else { return Ok(ChangeKind::Insert) };
        ensure!(is_changing(self.wanted), "only the rows that a source of changes gets have {CHANGE_FIELD}");
        let kind = (0..4).filter_map(ChangeKind::from_i8).find(|kind| given == kind.symbol());
        kind.with_context(|| format!("{CHANGE_FIELD} is +I, -U, +U or -D, and not {given}"))
    }

    /// The row with the names of the connector, and with values that its decoder reads.
    fn check(&self, row: Row) -> anyhow::Result<Row> {
        let known = || self.known.fields().iter().filter(|field| field.name() != CHANGE_COLUMN);
        let declared = self.declared.unwrap_or_default();
        let mut checked = Row::new();
        for (name, value) in row {
            let mut field = known().find(|field| *field.name() == name);
            if field.is_none() && declared.contains(&name) {
                let mut own = known().filter(|field| !declared.contains(field.name()));
                field = own.find(|field| is_same_column(&name, field.name()));
            } else if field.is_none() {
                let names = known().map(|field| field.name()).chain(declared).map(String::as_str);
                bail!("there is no column '{name}'; {}", choices(&name, names));
            }
            if let Some(field) = field {
                checked.insert(field.name().clone(), readable(value, field)?);
            }
        }
        Ok(checked)
    }
}

fn readable(value: Json, field: &Field) -> anyhow::Result<Json> {
    let name = field.name();
    match (field.data_type(), &value) {
        // Rules and fences are JSON in a text.
        (DataType::Utf8, Json::Object(_) | Json::Array(_)) => return Ok(Json::from(value.to_string())),
        (DataType::Utf8, Json::Number(_) | Json::Bool(_)) => {
            bail!("column '{name}' is a STRING: put its value in quotes")
        }
        _ => {}
    }
    check_decimals(&value, field.data_type()).with_context(|| format!("column '{name}'"))?;
    Ok(value)
}

/// Refuses a decimal that may have lost digits as a floating-point number, or that its column would round.
/// A job that loses the cents would else give the expected 12.34 with a 12.
fn check_decimals(value: &Json, data_type: &DataType) -> anyhow::Result<()> {
    match (value, data_type, map_value(data_type)) {
        (Json::Number(number), DataType::Decimal128(_, scale), _) if number.is_f64() => {
            let text = number.as_f64().unwrap_or_default().to_string();
            let digit_count = text.trim_start_matches(['-', '0', '.']).replace('.', "").len();
            ensure!(digit_count <= EXACT_DIGITS_MAX, "put a DECIMAL of this length in quotes");
            check_scale(&text, *scale)
        }
        (Json::String(text), DataType::Decimal128(_, scale), _) => check_scale(text, *scale),
        (Json::Object(entries), _, Some(value_type)) => {
            entries.values().try_for_each(|entry| check_decimals(entry, value_type))
        }
        (Json::Array(items), DataType::List(field), _) => {
            items.iter().try_for_each(|item| check_decimals(item, field.data_type()))
        }
        (Json::Object(row), DataType::Struct(fields), _) => fields.iter().try_for_each(|field| {
            row.get(field.name()).map_or(Ok(()), |inner| check_decimals(inner, field.data_type()))
        }),
        _ => Ok(()),
    }
}

fn check_scale(number: &str, scale: i8) -> anyhow::Result<()> {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let fraction = digits.split_once('.').map_or("", |(_, fraction)| fraction.trim_end_matches('0'));
    let places = fraction.len() as i64 - i64::from(exponent.parse::<i32>().unwrap_or_default());
    ensure!(places <= i64::from(scale), "its DECIMAL has {scale} digits after the point, and {number} more");
    Ok(())
}

fn decode_json(schema: &SchemaRef, checked: &[(usize, Row)], rows: &Rows) -> anyhow::Result<RecordBatch> {
    let mut decoder = Decoder::new(Arc::clone(schema), usize::MAX)?.refusing_unknown(true);
    let mut batches = Vec::new();
    for (number, row) in checked {
        let line = serde_json::to_string(row)? + "\n";
        let mut bad = Vec::new();
        decoder.decode(line.as_bytes(), &mut DecodePosition::default(), usize::MAX, &mut bad)?;
        if let Some(bad) = bad.first() {
            bail!("{}: {}", rows.place(*number), without_offset(&bad.message));
        }
        if decoder.is_large() {
            batches.push(decoder.take()?);
        }
    }
    batches.push(decoder.take()?);
    Ok(concat_batches(schema, &batches)?)
}

/// The decoder counts the bytes of a line that the user has not written.
fn without_offset(message: &str) -> String {
    let parts =
        message.split_once(", byte ").and_then(|(column, rest)| Some((column, rest.split_once(": ")?.1)));
    parts.map_or_else(|| message.to_owned(), |(column, reason)| format!("{column}: {reason}"))
}

/// Bytes are written as hexadecimal text.
fn with_text_for_bytes(data_type: &DataType) -> DataType {
    let inner =
        |field: &FieldRef| field.as_ref().clone().with_data_type(with_text_for_bytes(field.data_type()));
    match data_type {
        DataType::Binary => DataType::Utf8,
        DataType::List(item) => DataType::List(Arc::new(inner(item))),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        other => other.clone(),
    }
}

/// Decoded values as the job takes them. Where one was left out that is never read, any will do.
fn conformed(values: &ArrayRef, field: &Field) -> anyhow::Result<ArrayRef> {
    let values = with_bytes(values, field.data_type())?;
    if field.is_nullable() || values.null_count() == 0 {
        return Ok(values);
    }
    Ok(make_array(values.to_data().into_builder().nulls(None).build()?))
}

fn with_bytes(values: &ArrayRef, data_type: &DataType) -> anyhow::Result<ArrayRef> {
    Ok(match data_type {
        DataType::Binary => {
            let bytes = values.as_string::<i32>().iter().map(|text| text.map(from_hex).transpose());
            Arc::new(bytes.collect::<anyhow::Result<BinaryArray>>()?)
        }
        DataType::List(item) if data_type != values.data_type() => {
            let (_, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
            let items = with_bytes(&items, item.data_type())?;
            Arc::new(ListArray::try_new(Arc::clone(item), offsets, items, nulls)?)
        }
        DataType::Struct(fields) if data_type != values.data_type() => {
            let (_, columns, nulls) = values.as_struct().clone().into_parts();
            let columns =
                columns.iter().zip(fields).map(|(column, field)| with_bytes(column, field.data_type()));
            Arc::new(StructArray::try_new(fields.clone(), columns.collect::<anyhow::Result<_>>()?, nulls)?)
        }
        _ => Arc::clone(values),
    })
}

fn from_hex(text: &str) -> anyhow::Result<Vec<u8>> {
    hex::decode(text).with_context(|| format!("BYTES are hexadecimal, like \"0aff\", and not {text:?}"))
}
