//! Finds the columns of JSON files from their beginnings (pure). A value of mixed kinds becomes a `STRING`,
//! which `convert: text` fills with its JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use weir_connector_spec::{Column, SqlType};

use super::values::{before_value, value_len};
use crate::infer::{COLUMNS_MAX, TypeEvidence, column, is_exact_double, too_many_columns};
use crate::text;
use crate::text_columns::{Cell, TextColumns};

/// Levels of arrays and objects that get a type.
const DEPTH_MAX: usize = 8;
/// An object with more names than this is keyed by data, and stays a text.
const FIELDS_MAX: usize = 200;

/// The fields of the records so far.
#[derive(Debug, Default)]
pub struct JsonColumns {
    /// Each with its place in the order in which they were first seen.
    fields: BTreeMap<String, (usize, Shape)>,
}

#[derive(Debug, Default)]
enum Shape {
    #[default]
    OnlyNulls,
    Plain(TypeEvidence),
    Array(Box<Shape>),
    Object(JsonColumns),
    Mixed,
}

/// The values at the top of the records that one file begins with.
#[derive(Debug)]
pub struct JsonSample {
    /// The path that messages name.
    path: String,
    cells: BTreeMap<String, Vec<Cell>>,
}

impl JsonSample {
    fn add(&mut self, record: Map<String, Value>, line: usize) {
        for (name, value) in record {
            let text = match value {
                Value::Null => continue,
                Value::String(text) => text.trim_ascii().to_owned(),
                other => other.to_string(),
            };
            self.cells.entry(name).or_default().push(Cell { line, text });
        }
    }
}

impl TextColumns {
    /// `columns` are those of all the samples together. Within arrays and objects a source guesses no dates.
    pub fn of_json(columns: &[Column], samples: &[JsonSample]) -> TextColumns {
        let mut found = TextColumns::default();
        for Column { name, .. } in columns.iter().filter(|of| of.sql_type == SqlType::String) {
            let mut values = Vec::new();
            for sample in samples {
                let cells = sample.cells.get(name).into_iter().flatten();
                values.extend(cells.map(|cell| (sample.path.as_str(), cell)));
            }
            found.add_times(name, &values);
        }
        found
    }
}

impl JsonColumns {
    /// Counts the records that a file begins with. Damaged ones are left to the job, which reports them.
    pub fn add_file(&mut self, path: &str, front: &[u8]) -> JsonSample {
        let mut sample = JsonSample { path: path.to_owned(), cells: BTreeMap::new() };
        let (mut line, mut counted) = (1, 0);
        let mut add = |at: usize, len: usize| {
            line += memchr::memchr_iter(b'\n', &front[counted..at]).count();
            counted = at;
            if let Some(record) = record(&front[at..at + len]) {
                self.add(&record, 0);
                sample.add(record, line);
            }
        };
        let mut at = before_value(front);
        while let Some(len) = value_len(&front[at..]) {
            add(at, len);
            at += len + before_value(&front[at + len..]);
        }
        // A damaged line may have taken all that follow it for its parts.
        for line in front[at..].split(|byte| *byte == b'\n') {
            if line.starts_with(b"{") {
                add(at, line.len());
            }
            at += line.len() + 1;
        }
        sample
    }

    /// The columns, in the order in which they were first seen.
    ///
    /// **Errors**: there are too many.
    pub fn finish(self) -> Result<Vec<Column>, String> {
        if self.fields.len() > COLUMNS_MAX {
            return Err(too_many_columns());
        }
        Ok(self.types().into_iter().map(|(name, of)| column(name, of)).collect())
    }

    fn add(&mut self, object: &Map<String, Value>, depth: usize) {
        for (name, value) in object {
            let place = self.fields.len();
            self.fields.entry(name.clone()).or_insert((place, Shape::OnlyNulls)).1.add(value, depth);
        }
    }

    fn types(self) -> Vec<(String, SqlType)> {
        let mut fields = Vec::from_iter(self.fields);
        fields.sort_by_key(|(_, (place, _))| *place);
        fields.into_iter().map(|(name, (_, shape))| (name, shape.sql_type())).collect()
    }
}

impl Shape {
    fn add(&mut self, value: &Value, depth: usize) {
        if let Shape::OnlyNulls = self {
            *self = match value {
                Value::Null => return,
                Value::Array(_) | Value::Object(_) if depth == DEPTH_MAX => Shape::Mixed,
                Value::Array(_) => Shape::Array(Box::default()),
                Value::Object(_) => Shape::Object(JsonColumns::default()),
                _ => Shape::Plain(TypeEvidence::default()),
            };
        }
        match (&mut *self, value) {
            (_, Value::Null) => {}
            (Shape::Array(item), Value::Array(items)) => items.iter().for_each(|of| item.add(of, depth + 1)),
            (Shape::Object(fields), Value::Object(object)) => fields.add(object, depth + 1),
            (Shape::Plain(evidence), _) => {
                evidence.add(value.as_str().unwrap_or_default(), |of| fits(value, of))
            }
            _ => *self = Shape::Mixed,
        }
    }

    fn sql_type(self) -> SqlType {
        // The name of a type has no way to spell these.
        let is_spelled = |name: &String| !name.is_empty() && !name.contains('`');
        match self {
            Shape::Plain(evidence) => evidence.sql_type(),
            Shape::Array(item) => SqlType::Array(Box::new(item.sql_type())),
            Shape::Object(of)
                if (1..=FIELDS_MAX).contains(&of.fields.len()) && of.fields.keys().all(is_spelled) =>
            {
                SqlType::Row(of.types())
            }
            _ => SqlType::String,
        }
    }
}

/// A record, in which whole numbers beyond 64 bits stay whole. The parser makes them fractions.
fn record(bytes: &[u8]) -> Option<Map<String, Value>> {
    let mut record: Map<String, Value> = serde_json::from_slice(bytes).ok()?;
    let bits = |value: &Value| value.as_f64().filter(|_| value.is_f64()).map(f64::to_bits);
    let words = bytes.split(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte));
    let long = words.filter(|word| word.len() > 19 && word[1..].iter().all(u8::is_ascii_digit));
    let long: BTreeSet<u64> = long.filter_map(|word| bits(&serde_json::from_slice(word).ok()?)).collect();
    let mut open: Vec<&mut Value> = record.values_mut().collect();
    while let Some(value) = open.pop() {
        match value {
            Value::Array(items) => open.extend(items),
            Value::Object(fields) => open.extend(fields.values_mut()),
            _ if bits(value).is_some_and(|bits| long.contains(&bits)) => *value = Value::from(u64::MAX),
            _ => {}
        }
    }
    Some(record)
}

fn fits(value: &Value, of: &SqlType) -> bool {
    match (value, of) {
        (Value::Bool(_), SqlType::Boolean) => true,
        (Value::Number(number), SqlType::BigInt) => number.is_i64(),
        // A long whole number is an id, and would lose digits.
        (Value::Number(number), SqlType::Double) => {
            number.is_f64() || number.as_i64().is_some_and(is_exact_double)
        }
        (Value::String(word), SqlType::Double) => text::read_non_finite(word.as_bytes()).is_some(),
        (Value::String(word), SqlType::Date) => text::read_date(word.as_bytes()).is_some(),
        (Value::String(word), SqlType::Timestamp(_)) => text::read_timestamp(word.as_bytes()).is_some(),
        _ => false,
    }
}
