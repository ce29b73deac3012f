//! Finds the header, the delimiter and the types of CSV files from their excerpts (pure). What it finds is
//! tried with the decoder of jobs, so that a job reads all values of the sample.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Field, Schema};
use weir_connector_spec::{Column, SqlType};

use super::decode::fits;
use super::dialect::{DELIMITERS, is_padded, named_delimiter, records};
use super::record::content;
use super::{CsvOptions, CsvSyntax, Decoder, Dialect, Guesses};
use crate::convert::Conversion;
use crate::infer::{COLUMNS_MAX, TYPES, TypeEvidence, column, is_exact_double, too_many_columns};
use crate::notation::{ColumnNotation, Notation};
use crate::text_columns::Cell;
use crate::{BadText, Decode, DecodePosition};

/// Records that show the delimiter and the header.
const LAYOUT_RECORDS: usize = 200;
/// The name of a column without one. A header has it for an empty name, since `_` is not compared.
const UNNAMED: &str = "_";

/// The columns of one file, or of several.
#[derive(Clone, Debug)]
pub struct CsvColumns {
    /// The delimiter, if there is no header by which a job finds it.
    pub delimiter: Option<u8>,
    fields: Vec<(String, TypeEvidence)>,
    /// That of the first file.
    pub(super) syntax: CsvSyntax,
    /// The names of all fields of its records, also of those that are no columns.
    pub(super) field_names: Vec<String>,
    /// The values of the first file, by the names of their columns.
    cells: BTreeMap<String, Vec<Cell>>,
}

impl CsvColumns {
    /// Those of a file that begins with these whole lines, without a byte order mark.
    ///
    /// **Errors**: why it cannot be read by its header.
    pub fn of(front: &[u8]) -> Result<CsvColumns, String> {
        let (syntax, width) = layout(front);
        if width > COLUMNS_MAX {
            return Err(too_many_columns());
        }
        let mut rows: Vec<(&[u8], Vec<String>)> = rows(front, syntax).collect();
        fit_header(&mut rows, width);
        rows.retain(|(_, row)| row.len() == width);
        // A spreadsheet fills a title up with empty fields.
        let filled = |row: &[String]| row.iter().filter(|field| !field.is_empty()).count();
        let most = rows.iter().take(LAYOUT_RECORDS).map(|(_, row)| filled(row)).max().unwrap_or(0);
        let is_header =
            |row: &[String]| 2 * filled(row) > most || row[0].is_empty() && 2 * filled(row) == most;
        let at = rows.iter().position(|(_, row)| is_header(row)).ok_or("it has no record of CSV")?;
        let ((line, first), body) = (&rows[at], &rows[at + 1..]);
        let of_body = evidence(body, width);
        let of_all = evidence(&rows[at..], width);
        let is_data = of_all.iter().zip(first).any(|(of, value)| is_typed(of) && !value.is_empty())
            && keeps_types(&of_body, &of_all)
            && !names_years(first, body);
        let syntax = CsvSyntax { is_padded: !is_data && is_padded(syntax, line), ..syntax };
        let mut found = if is_data {
            let names: Vec<String> = (1..=width).map(|number| format!("column{number}")).collect();
            let cells = cells(front, syntax, &names, &rows[at..]);
            let fields = names.iter().cloned().zip(of_all).collect();
            CsvColumns { delimiter: Some(syntax.delimiter), fields, syntax, field_names: names, cells }
        } else {
            CsvColumns {
                delimiter: None,
                fields: named(first, of_body)?,
                syntax,
                field_names: first.clone(),
                cells: cells(front, syntax, first, body),
            }
        };
        while found.widen_unread(front)? {}
        Ok(found)
    }

    /// Counts another file.
    ///
    /// **Errors**: it has other columns.
    pub fn merge(&mut self, other: &CsvColumns) -> Result<(), String> {
        let theirs: BTreeMap<&String, &TypeEvidence> =
            other.fields.iter().map(|(name, of)| (name, of)).collect();
        let is_same = self.fields.len() == theirs.len() && self.delimiter == other.delimiter;
        for (name, own) in &mut self.fields {
            let found = theirs.get(&*name).filter(|_| is_same);
            own.merge(**found.ok_or("it has other columns than the files before it")?);
        }
        Ok(())
    }

    /// The columns, in their order.
    pub fn columns(&self) -> Vec<Column> {
        self.fields.iter().map(|(name, of)| column(name.clone(), of.sql_type())).collect()
    }

    /// The number of the first line with a row, if there is one.
    pub(super) fn first_row_line(&self) -> Option<usize> {
        self.cells.values().find_map(|cells| cells.first()).map(|cell| cell.line)
    }

    /// Gives the cells of an excerpt their lines in its file. `numbers` has one for each line of the excerpt.
    pub(super) fn set_line_numbers(&mut self, numbers: &[usize]) {
        for cell in self.cells.values_mut().flatten() {
            cell.line = numbers.get(cell.line - 1).copied().unwrap_or(cell.line);
        }
    }

    pub(super) fn cells(&self, name: &str) -> &[Cell] {
        self.cells.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Reads the sample as a job with these columns does. Returns its rows and its bad records.
    pub(super) fn decode(
        &self,
        front: &[u8],
        columns: &[Column],
    ) -> Result<(RecordBatch, Vec<BadText>), String> {
        let fields = columns.iter().map(|of| Field::new(&of.name, of.sql_type.arrow(), true));
        let (schema, mut options) = (Arc::new(Schema::new(fields.collect::<Vec<_>>())), options(self.syntax));
        let mut text = front;
        if self.delimiter.is_none() {
            let dialect = Dialect::of(front, &schema, &options, Guesses { delimiter: true, padding: true });
            (options.syntax, text) = (dialect.syntax, &front[dialect.title_bytes..]);
            text = &text[super::blank_lines(text).0..];
        }
        let decoder = Decoder::new(schema, options).map_err(|error| error.to_string())?;
        let mut decoder = decoder.with_notation(&Notation::default());
        let mut position = DecodePosition::default();
        if self.delimiter.is_none() {
            position.at = decoder.set_header(text)?;
        }
        decoder.learn_notations(text);
        let mut bad = Vec::new();
        decoder.decode(text, &mut position, usize::MAX, &mut bad).map_err(|error| error.to_string())?;
        Ok((decoder.take().map_err(|error| error.to_string())?, bad))
    }

    /// Widens the columns that a job cannot read. Returns whether there were any: a number like `1,234` means
    /// something only beside the others of its file.
    fn widen_unread(&mut self, front: &[u8]) -> Result<bool, String> {
        let (_, bad) = self.decode(front, &self.columns())?;
        let mut has_widened = false;
        for (name, evidence) in &mut self.fields {
            let mark = format!("column '{name}' (");
            has_widened |= bad.iter().any(|text| text.message.starts_with(&mark)) && evidence.widen();
        }
        Ok(has_widened)
    }
}

fn is_typed(of: &TypeEvidence) -> bool {
    of.sql_type() != SqlType::String
}

/// Whether the columns of some rows still have their types with one more row.
fn keeps_types(of_body: &[TypeEvidence], of_all: &[TypeEvidence]) -> bool {
    of_body.iter().zip(of_all).all(|(body, all)| is_typed(all) || !is_typed(body))
}

/// Gives a header the width of its rows, if they differ only in a delimiter at their end. It would pass for a
/// title otherwise, and the first row for the header.
fn fit_header(rows: &mut [(&[u8], Vec<String>)], width: usize) {
    let (above, rest) = rows.split_at_mut(rows.iter().position(|(_, row)| row.len() == width).unwrap_or(0));
    let Some((_, header)) = above.last_mut() else { return };
    let ends_empty = |row: &[String]| row.last().is_some_and(String::is_empty);
    let is_longer = header.len() == width + 1 && ends_empty(header);
    let is_shorter =
        header.len() + 1 == width && rest.iter().all(|(_, row)| row.len() != width || ends_empty(row));
    if (is_longer || is_shorter) && keeps_types(&evidence(&rest[1..], width), &evidence(rest, width)) {
        header.resize(width, String::new());
    }
}

/// Whether the numbers of a row are years in even steps, above values that are mostly no years.
fn names_years(row: &[String], body: &[(&[u8], Vec<String>)]) -> bool {
    let year = |value: &str| value.parse::<i32>().ok().filter(|year| (1800..=2200).contains(year));
    let places: Vec<usize> = (0..row.len()).filter(|at| row[*at].parse::<f64>().is_ok()).collect();
    let years: Vec<i32> = places.iter().map(|at| year(&row[*at])).collect::<Option<_>>().unwrap_or_default();
    let steps: Vec<i32> = years.windows(2).map(|pair| pair[1] - pair[0]).collect();
    let is_series = match steps[..] {
        [] => false,
        [step] => step.abs() == 1,
        [step, ..] => (1..=10).contains(&step.abs()) && steps.iter().all(|other| *other == step),
    };
    let below = body.iter().flat_map(|(_, row)| places.iter().filter_map(|at| year(&row[*at])));
    is_series && 2 * below.count() < body.len() * places.len()
}

pub(super) fn options(syntax: CsvSyntax) -> CsvOptions {
    let (conversion, line_bytes_max) = (Conversion::None, usize::MAX);
    CsvOptions {
        syntax,
        null: None,
        conversion,
        zones: Default::default(),
        quoted_newlines: true,
        line_bytes_max,
    }
}

/// The records with their fields, without the line by which Excel names a delimiter.
fn rows(front: &[u8], syntax: CsvSyntax) -> impl Iterator<Item = (&[u8], Vec<String>)> {
    let lines: Vec<&[u8]> = records(front, &options(syntax)).map(|range| content(&front[range])).collect();
    let lines = lines.into_iter().filter(|line| named_delimiter(line).is_none());
    lines.map(move |line| (line, syntax.names(line)))
}

/// The syntax under which most records have the same number of fields, and that number.
fn layout(front: &[u8]) -> (CsvSyntax, usize) {
    let named = named_delimiter(content(front.split(|byte| *byte == b'\n').next().unwrap_or_default()));
    let under = |delimiter: u8| {
        let (syntax, mut counts) =
            (CsvSyntax { delimiter, is_padded: true, ..CsvSyntax::default() }, BTreeMap::new());
        rows(front, syntax)
            .take(LAYOUT_RECORDS)
            .for_each(|(_, row)| *counts.entry(row.len()).or_insert(0) += 1);
        // One field is what every line has under a wrong delimiter, and what a title has under the right one.
        let single: usize = counts.remove(&1).unwrap_or(0);
        let (count, width) = counts.into_iter().map(|(width, count): (usize, usize)| (count, width)).max()?;
        let has_first = rows(front, syntax).next().is_some_and(|(_, row)| row.len() == width);
        (width > 1 && (has_first || count > single)).then_some(((count, width), syntax))
    };
    let found = named.into_iter().chain(DELIMITERS).rev().filter_map(under).max_by_key(|(score, _)| *score);
    found.map_or((CsvSyntax::default(), 1), |((_, width), syntax)| (syntax, width))
}

/// The fields of rows that are parts of `front`, as a job finds them, by the names of their columns.
fn cells(
    front: &[u8],
    syntax: CsvSyntax,
    names: &[String],
    rows: &[(&[u8], Vec<String>)],
) -> BTreeMap<String, Vec<Cell>> {
    let mut columns: Vec<Vec<Cell>> = vec![Vec::new(); names.len()];
    let (mut counted, mut line) = (0, 1);
    let (mut fields, mut scratch) = (Vec::new(), Vec::new());
    for (record, _) in rows {
        let start = record.as_ptr().addr() - front.as_ptr().addr();
        line += memchr::memchr_iter(b'\n', &front[counted..start]).count();
        counted = start;
        if syntax.split(record, &mut fields).is_err() || fields.len() != names.len() {
            continue;
        }
        for (column, (range, is_quoted)) in columns.iter_mut().zip(&fields) {
            let raw = syntax.text(&record[range.clone()], *is_quoted, &mut scratch);
            column.push(Cell { line, text: String::from_utf8_lossy(raw.trim_ascii()).into_owned() });
        }
    }
    let names = names.iter().map(|name| if name.is_empty() { UNNAMED.to_owned() } else { name.clone() });
    names.zip(columns).collect()
}

/// Tells whether a value may be one of a type.
pub(super) fn type_test() -> impl Fn(&str, &SqlType) -> bool {
    let fields: Vec<Field> = TYPES.iter().map(|of| Field::new("", of.arrow(), true)).collect();
    let notations = Notation::default().columns(&Schema::new(fields));
    move |value: &str, of: &SqlType| {
        TYPES.iter().zip(&notations).any(|(own, notation)| own == of && may_be(value, of, notation))
    }
}

fn evidence(rows: &[(&[u8], Vec<String>)], width: usize) -> Vec<TypeEvidence> {
    let may_be = type_test();
    let mut found = vec![TypeEvidence::default(); width];
    for (_, row) in rows {
        for (evidence, value) in found.iter_mut().zip(row).filter(|(_, value)| !value.is_empty()) {
            evidence.add(value, |of| may_be(value, of));
        }
    }
    found
}

/// Whether a value may be one of this type, in any notation, and loses nothing by it.
fn may_be(value: &str, of: &SqlType, notation: &ColumnNotation) -> bool {
    let digits = value.strip_prefix('-').unwrap_or(value).as_bytes();
    let is_whole = digits.iter().all(u8::is_ascii_digit);
    // Most values of most files, which need no further look.
    if is_whole && digits.len() <= f64::DIGITS as usize && matches!(digits, [b'0'] | [b'1'..=b'9', ..]) {
        return matches!(of, SqlType::BigInt | SqlType::Double);
    }
    // Postal codes, telephone numbers, long ids, and hexadecimal ones like 12E345.
    let is_code = matches!(digits, [b'0', b'0'..=b'9', ..])
        || value.strip_prefix('+').is_some_and(|rest| rest.len() > 6 && !rest.contains(['.', ',']))
        || is_whole && value.parse::<i64>().is_err()
        || digits.first().is_some_and(u8::is_ascii_digit) && value.parse().is_ok_and(f64::is_infinite);
    let is_usual = |text: &str| fits(&of.arrow(), text);
    let respelled = || notation.respell(value.as_bytes());
    let is_respelled = || respelled().is_ok_and(|usual| usual.is_some_and(|usual| is_usual(&usual)));
    match of {
        SqlType::BigInt | SqlType::Double if is_code => false,
        SqlType::Double if value.parse().is_ok_and(|whole| !is_exact_double(whole)) => false,
        // With points alone it may be an address. With two readings, the decoder decides.
        SqlType::BigInt | SqlType::Double => {
            is_usual(value) || value.contains([',', '\'']) && (is_respelled() || respelled().is_err())
        }
        SqlType::Date if value.contains(':') => false,
        // `+4915112345678` is no number of milliseconds.
        _ if is_whole || value.parse::<i64>().is_ok() => false,
        _ => is_usual(value) || is_respelled(),
    }
}

/// The columns under the names of a header. Those with neither a name nor a value are left out.
fn named(header: &[String], evidence: Vec<TypeEvidence>) -> Result<Vec<(String, TypeEvidence)>, String> {
    let unnamed = header.iter().filter(|name| name.is_empty()).count();
    let (mut fields, mut seen) = (Vec::new(), BTreeSet::new());
    for (at, (name, of)) in header.iter().zip(evidence).enumerate() {
        match name.as_str() {
            "" if !of.has_values => {}
            "" if unnamed == 1 => fields.push((UNNAMED.to_owned(), of)),
            "" => return Err(format!("its header has no name for column {}", at + 1)),
            _ if !seen.insert(name) => return Err(format!("its header has the column '{name}' twice")),
            _ => fields.push((name.clone(), of)),
        }
    }
    Ok(fields)
}
