//! Prints the rows of the log as the snapshot prints them. Columns are found by name in each table map, so
//! the catalog of today says nothing about a row of yesterday. *Pure*.

use std::collections::BTreeMap;
use std::io::{Error, Result};

use chrono::DateTime;
use encoding_rs::Encoding;
use mysql_async::Value;
use mysql_async::binlog::events::{OptionalMetaExtractor, OptionalMetadataField, TableMapEvent};
use mysql_async::binlog::row::BinlogRow;
use mysql_async::binlog::value::BinlogValue;
use mysql_async::consts::ColumnType::{self, *};
use weir_connector_jdbc::mysql_client::print_value;

use crate::column::{Column, Shape, encoding};
use crate::inspect::Table;
use crate::json;
use crate::position::Row;

/// The character set of each collation.
pub type CharacterSets = BTreeMap<u16, String>;

/// The values of an enum or a set.
type Labels = Vec<Vec<u8>>;

/// A column as the log has it.
#[derive(Clone)]
struct Logged {
    index: usize,
    kind: ColumnType,
    shape: Shape,
    is_unsigned: bool,
    encoding: Option<&'static Encoding>,
    labels: Labels,
}

/// Where the values of a [`Row`] are in the log's rows.
pub struct Layout {
    pub map: TableMapEvent<'static>,
    /// The shape of each value.
    pub shapes: Vec<Shape>,
    columns: Vec<Logged>,
}

impl Layout {
    pub fn new(map: TableMapEvent<'static>, table: &Table, sets: &CharacterSets) -> Result<Layout> {
        let all = logged_columns(&map, sets)?;
        if all.is_empty() {
            return Err(Error::other("they were logged without binlog_row_metadata = FULL"));
        }
        let find = |Column { name, .. }: &Column| match all.get(name) {
            None => Err(Error::other(format!("they have no column '{name}'"))),
            Some(of) if of.shape == Shape::Text && of.encoding.is_none() => {
                Err(Error::other(format!("the column '{name}' is neither in UTF-8 nor in latin1")))
            }
            Some(of) => Ok(of.clone()),
        };
        let columns: Vec<_> = table.columns.iter().chain(&table.key).map(find).collect::<Result<_>>()?;
        Ok(Layout { map, shapes: columns.iter().map(|of| of.shape).collect(), columns })
    }

    pub fn print(&self, row: BinlogRow) -> Result<Row> {
        if row.len() as u64 != self.map.columns_count() {
            return Err(Error::other("a session has written them without binlog_row_image = FULL"));
        }
        let print = |column: &Logged| match row.as_ref(column.index) {
            Some(BinlogValue::Value(Value::NULL)) => Ok(None),
            Some(BinlogValue::Value(value)) => column.print(value).map(Some).ok_or_else(|| {
                Error::other(format!("the value of column {} is not valid for its type", column.index + 1))
            }),
            Some(BinlogValue::Jsonb(value)) => Ok(Some(json::print(value.clone().parse()?))),
            _ => Err(Error::other("a session has written them with binlog_row_value_options = PARTIAL_JSON")),
        };
        self.columns.iter().map(print).collect()
    }
}

/// Those of the enums, and those of the sets.
fn labels(map: &TableMapEvent<'_>) -> Result<[Vec<Labels>; 2]> {
    let (mut enums, mut sets) = (Vec::new(), Vec::new());
    for field in map.iter_optional_meta() {
        match field? {
            OptionalMetadataField::EnumStrValue(columns) => {
                for column in columns.iter_values() {
                    enums.push(column?.values().iter().map(|label| label.value_raw().to_vec()).collect());
                }
            }
            OptionalMetadataField::SetStrValue(columns) => {
                for column in columns.iter_values() {
                    sets.push(column?.values().iter().map(|label| label.value_raw().to_vec()).collect());
                }
            }
            _ => {}
        }
    }
    Ok([enums, sets])
}

/// Each list of the map has entries only for the columns that it concerns.
fn logged_columns(map: &TableMapEvent<'_>, names: &CharacterSets) -> Result<BTreeMap<String, Logged>> {
    let lists = OptionalMetaExtractor::new(map.iter_optional_meta())?;
    let (mut signs, mut of_texts, mut of_labels) =
        (lists.iter_signedness(), lists.iter_charset(), lists.iter_enum_and_set_charset());
    let [mut enums, mut sets] = labels(map)?.map(Vec::into_iter);
    let mut columns = BTreeMap::new();
    for (index, name) in lists.iter_column_name().enumerate() {
        let kind = map.get_column_type(index).map_err(Error::other)?.unwrap_or(MYSQL_TYPE_NULL);
        let (collation, labels) = match kind {
            MYSQL_TYPE_ENUM => (of_labels.next(), enums.next()),
            MYSQL_TYPE_SET => (of_labels.next(), sets.next()),
            _ if kind.is_character_type() || kind == MYSQL_TYPE_VECTOR => (of_texts.next(), None),
            _ => (None, None),
        };
        let character_set =
            collation.transpose()?.map_or("binary", |id| names.get(&id).map_or("", String::as_str));
        let size = map.get_column_metadata(index).and_then(<[u8]>::last).copied().unwrap_or(0);
        let shape = match kind {
            MYSQL_TYPE_NEWDECIMAL => Shape::Number(size),
            MYSQL_TYPE_FLOAT => Shape::Float,
            MYSQL_TYPE_DOUBLE => Shape::Double,
            MYSQL_TYPE_JSON => Shape::Json,
            MYSQL_TYPE_NEWDATE => Shape::Date,
            MYSQL_TYPE_TIME2 => Shape::Time(size),
            MYSQL_TYPE_DATETIME2 => Shape::Datetime(size),
            MYSQL_TYPE_TIMESTAMP2 => Shape::Timestamp(size),
            _ if kind.is_numeric_type() || kind == MYSQL_TYPE_BIT => Shape::Number(0),
            _ if character_set != "binary" || labels.is_some() => Shape::Text,
            MYSQL_TYPE_STRING => Shape::Bytes(size),
            _ => Shape::Bytes(0),
        };
        let is_unsigned = kind.is_numeric_type() && signs.next() == Some(true);
        let (encoding, labels) = (encoding(character_set), labels.unwrap_or_default());
        columns.insert(
            name?.name().to_lowercase(),
            Logged { index, kind, shape, is_unsigned, encoding, labels },
        );
    }
    Ok(columns)
}

impl Logged {
    fn print(&self, value: &Value) -> Option<String> {
        let text = |bytes: &[u8]| Some(self.encoding?.decode_without_bom_handling(bytes).0.into_owned());
        match (self.kind, self.shape, value) {
            // The client drops the sign of these, and adds 1900 to the year zero.
            (MYSQL_TYPE_INT24, _, Value::Int(number)) if !self.is_unsigned => {
                Some((number << 40 >> 40).to_string())
            }
            (MYSQL_TYPE_YEAR, _, Value::Bytes(year)) if year == b"1900" => Some("0".to_owned()),
            (MYSQL_TYPE_BIT, _, Value::Bytes(bits)) => {
                Some(bits.iter().fold(0u64, |number, byte| number << 8 | u64::from(*byte)).to_string())
            }
            (MYSQL_TYPE_ENUM, _, Value::Int(0)) => Some(String::new()),
            (MYSQL_TYPE_ENUM, _, Value::Int(number)) => text(self.labels.get(*number as usize - 1)?),
            (MYSQL_TYPE_SET, _, Value::Bytes(bits)) => {
                let is_set = |at: &usize| bits.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1);
                let chosen = (0..self.labels.len()).filter(is_set).map(|at| &self.labels[at][..]);
                text(&chosen.collect::<Vec<_>>().join(&b','))
            }
            (_, Shape::Timestamp(_), Value::Bytes(seconds)) => instant(str::from_utf8(seconds).ok()?),
            (_, Shape::Text, Value::Bytes(bytes)) => text(bytes),
            (_, Shape::Bytes(length), Value::Bytes(bytes)) => {
                let mut filled = bytes.clone();
                filled.resize(bytes.len().max(length.into()), 0);
                print_value(Value::Bytes(filled), self.kind, true)
            }
            (_, Shape::Date, _) => print_value(value.clone(), MYSQL_TYPE_DATE, false),
            _ => print_value(value.clone(), self.kind, false),
        }
    }
}

fn instant(seconds: &str) -> Option<String> {
    if seconds == "0" {
        return Some("0000-00-00 00:00:00".to_owned());
    }
    let (whole, fraction) = seconds.split_at(seconds.find('.').unwrap_or(seconds.len()));
    Some(format!("{}{fraction}", DateTime::from_timestamp(whole.parse().ok()?, 0)?.naive_utc()))
}
