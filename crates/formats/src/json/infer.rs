//! Finds the columns of JSON files from all their records (pure). A value of mixed kinds becomes a `STRING`,
//! which a source fills with its JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;

use weir_connector_spec::{Column, SqlType};

use super::changes::envelope::{each_field, items, text};
use super::scan::{ScanResult, byte, skip_value};
use super::values::{before_value, value_len};
use crate::infer::{COLUMNS_MAX, RECORD_BYTES_MAX, TypeEvidence, column, is_exact_double, too_many_columns};
use crate::text::{read_date, read_non_finite, read_timestamp};
use crate::text_columns::{Cell, Placed, TextColumns, is_time_of, quoted};
use crate::variety::Variety;

/// Levels of arrays and objects that get a type.
const DEPTH_MAX: usize = 8;
/// An object with more names than this is keyed by data, and stays a text.
const FIELDS_MAX: usize = 200;

/// The fields of the records so far.
#[derive(Debug, Default)]
pub struct JsonColumns {
    fields: Fields,
    /// One for each of the fields.
    values: Vec<TopValues>,
    /// The paths that messages name. The last is that of the current file.
    paths: Vec<String>,
    /// The line ends of the current file so far.
    line_count: usize,
    has_records: bool,
}

/// The fields of objects, in the order in which they were first seen.
#[derive(Debug, Default)]
struct Fields {
    places: BTreeMap<Vec<u8>, usize>,
    shapes: Vec<(String, Shape)>,
}

#[derive(Debug, Default)]
enum Shape {
    #[default]
    OnlyNulls,
    Plain(TypeEvidence),
    Array(Box<Shape>),
    Object(Fields),
    Mixed,
}

/// What is kept of the values of a field at the top of the records. A cell comes with the index of its file.
#[derive(Debug, Default)]
struct TopValues {
    variety: Variety,
    cells: Vec<(usize, Cell)>,
    has_number: bool,
    /// The first value that is no number.
    other: Option<(usize, Cell)>,
}

impl JsonColumns {
    /// Begins the next file.
    pub fn begin_file(&mut self, path: &str) {
        self.paths.push(path.to_owned());
        self.line_count = 0;
        self.has_records = false;
    }

    /// Counts the records of the next text of a file. Damaged ones are left to the job, which reports them.
    /// Returns how many bytes it has used; the rest begins the next block.
    ///
    /// **Errors**: the file begins with a record that is too long, whose parts would pass for records.
    pub fn add_block(&mut self, block: &[u8], is_last: bool) -> Result<usize, String> {
        let mut at = self.pass(&block[..before_value(block)]);
        while let Some(len) = value_len(&block[at..]) {
            self.add_record(&block[at..at + len]);
            at += self.pass(&block[at..at + len + before_value(&block[at + len..])]);
        }
        if !is_last && block.len() - at <= RECORD_BYTES_MAX {
            return Ok(at);
        }
        // A damaged line may have taken all that follow it for its parts.
        for line in block[at..].split_inclusive(|byte| *byte == b'\n') {
            if !is_last && !line.ends_with(b"\n") && line.len() <= RECORD_BYTES_MAX {
                break;
            }
            self.add_record(line.trim_ascii_end());
            at += self.pass(line);
        }
        if !is_last && !self.has_records {
            return Err("it begins with no whole record of JSON".to_owned());
        }
        Ok(at)
    }

    /// The columns, in the order in which they were first seen, and what is known of those that are text.
    /// Within arrays and objects a source guesses no dates.
    ///
    /// **Errors**: there are too many.
    pub fn finish(self) -> Result<(Vec<Column>, TextColumns), String> {
        if self.fields.shapes.len() > COLUMNS_MAX {
            return Err(too_many_columns());
        }
        let columns = Vec::from_iter(self.fields.types().into_iter().map(|(name, of)| column(name, of)));
        let mut found = TextColumns::default();
        let all = columns.iter().zip(&self.values);
        for (Column { name, .. }, values) in all.filter(|(of, _)| of.sql_type == SqlType::String) {
            if let Some((file, cell)) = values.other.as_ref().filter(|_| values.has_number) {
                let cast = format!("TRY_CAST({} AS DOUBLE)", quoted(name));
                found.doubt_of_stray(name, "number", &(self.paths[*file].as_str(), cell), Some(cast));
            } else {
                let cells = values.cells.iter().map(|(file, cell)| (self.paths[*file].as_str(), cell));
                found.add_times(name, &cells.collect::<Vec<Placed<'_>>>());
            }
        }
        Ok((columns, found))
    }

    /// Counts the lines of a text, and returns its length.
    fn pass(&mut self, text: &[u8]) -> usize {
        self.line_count += memchr::memchr_iter(b'\n', text).count();
        text.len()
    }

    fn add_record(&mut self, record: &[u8]) {
        let mut record = Cow::Borrowed(record);
        // The scanner stops at a line end. A blank would heal a text that has one.
        if record.contains(&b'\n') {
            record.to_mut().iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b'\r');
        }
        let is_whole = skip_value(&record, 0).is_ok_and(|end| record[end..].trim_ascii().is_empty());
        if !is_whole || std::str::from_utf8(&record).is_err() {
            return;
        }
        let (file, line) = (self.paths.len().saturating_sub(1), self.line_count + 1);
        let added = each_field(&record, 0, |name, at| {
            let Some(place) = self.fields.place(name, COLUMNS_MAX) else { return skip_value(&record, at) };
            let end = self.fields.shapes[place].1.add(&record, at, 0)?;
            self.values.resize_with(self.fields.shapes.len(), TopValues::default);
            self.values[place].add(&record[at..end], file, line)?;
            Ok(end)
        });
        self.has_records |= added.is_ok();
    }
}

impl TopValues {
    fn add(&mut self, json: &[u8], file: usize, line: usize) -> ScanResult<()> {
        let content = match byte(json, 0) {
            b'n' => return Ok(()),
            b'"' => text(json, 0)?.0,
            _ => Cow::Borrowed(json),
        };
        let written = String::from_utf8_lossy(content.trim_ascii());
        let cell = || (file, Cell { line, text: written.to_string() });
        if matches!(byte(json, 0), b'-' | b'0'..=b'9') {
            self.has_number = true;
            return Ok(());
        }
        self.other.get_or_insert_with(cell);
        // Only `null` is a missing value, so an empty text is a stray one.
        let counted = if written.is_empty() { "null" } else { &*written };
        if self.variety.add(counted, |of| is_time_of(counted, of)) {
            self.cells.push(cell());
        }
        Ok(())
    }
}

impl Fields {
    /// The place of a field, which is added if it is new. `None` for a new one after more than `most`.
    fn place(&mut self, name: &[u8], most: usize) -> Option<usize> {
        let known = self.places.get(name).copied();
        if known.is_some() || self.shapes.len() > most {
            return known;
        }
        self.places.insert(name.to_vec(), self.shapes.len());
        self.shapes.push((String::from_utf8_lossy(name).into_owned(), Shape::OnlyNulls));
        Some(self.shapes.len() - 1)
    }

    fn types(self) -> Vec<(String, SqlType)> {
        self.shapes.into_iter().map(|(name, shape)| (name, shape.sql_type())).collect()
    }
}

impl Shape {
    /// Counts the value at `at`. Returns the offset after it.
    fn add(&mut self, json: &[u8], at: usize, depth: usize) -> ScanResult<usize> {
        let first = byte(json, at);
        if let Shape::OnlyNulls = self {
            *self = match first {
                b'n' => Shape::OnlyNulls,
                b'[' | b'{' if depth == DEPTH_MAX => Shape::Mixed,
                b'[' => Shape::Array(Box::default()),
                b'{' => Shape::Object(Fields::default()),
                _ => Shape::Plain(TypeEvidence::default()),
            };
        }
        let end = skip_value(json, at)?;
        match (&mut *self, first) {
            (_, b'n') => {}
            (Shape::Array(item), b'[') => {
                for at in items(json, at)? {
                    item.add(json, at, depth + 1)?;
                }
            }
            (Shape::Object(fields), b'{') => {
                each_field(json, at, |name, at| match fields.place(name, FIELDS_MAX) {
                    Some(place) => fields.shapes[place].1.add(json, at, depth + 1),
                    None => skip_value(json, at),
                })?;
            }
            (Shape::Plain(evidence), b'"') => {
                let word = text(json, at)?.0;
                evidence.add(&String::from_utf8_lossy(&word), |of| text_fits(&word, of));
            }
            (Shape::Plain(evidence), first) if !matches!(first, b'[' | b'{') => {
                let word = String::from_utf8_lossy(json[at..end].trim_ascii());
                evidence.add("", |of| bare_word_fits(&word, of));
            }
            _ => *self = Shape::Mixed,
        }
        Ok(end)
    }

    fn sql_type(self) -> SqlType {
        // The name of a type has no way to spell these.
        let is_spelled = |(name, _): &(String, Shape)| !name.is_empty() && !name.contains('`');
        match self {
            Shape::Plain(evidence) => evidence.sql_type(),
            Shape::Array(item) => SqlType::Array(Box::new(item.sql_type())),
            Shape::Object(of)
                if (1..=FIELDS_MAX).contains(&of.shapes.len()) && of.shapes.iter().all(is_spelled) =>
            {
                SqlType::Row(of.types())
            }
            _ => SqlType::String,
        }
    }
}

/// Whether a number, `true` or `false` is a value of this type.
fn bare_word_fits(word: &str, of: &SqlType) -> bool {
    let is_boolean = word.starts_with(['t', 'f']);
    match of {
        SqlType::Boolean => is_boolean,
        SqlType::BigInt => word.parse::<i64>().is_ok(),
        SqlType::Double if !is_boolean && word.contains(['.', 'e', 'E']) => {
            word.parse().is_ok_and(f64::is_finite)
        }
        // A long whole number is an id, and would lose digits.
        SqlType::Double => word.parse().is_ok_and(is_exact_double),
        _ => false,
    }
}

fn text_fits(word: &[u8], of: &SqlType) -> bool {
    match of {
        SqlType::Double => read_non_finite(word).is_some(),
        SqlType::Date => read_date(word).is_some(),
        SqlType::Timestamp(_) => read_timestamp(word).is_some(),
        _ => false,
    }
}
