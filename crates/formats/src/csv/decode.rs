//! Decodes CSV records into columns, block by block. Readers use it.
//!
//! If there is a header, columns are matched by name, so a file may have more columns and another order.
//! Without one they are matched by position. A record that does not match the schema is a bad record; others
//! are not affected. The rules:
//! - An unquoted field with the null text (empty by default) is null. A quoted empty field is an empty
//!   string. Words like `n/a` and `\N` are null among numbers, booleans and times.
//! - Numbers may have white space around them. Booleans are `true` and `false` in any case. TIMESTAMP accepts
//!   RFC 3339 texts and whole numbers (epoch milliseconds). ARRAY and ROW cannot be read from CSV.
//! - Every record must have as many fields as the header, or as the schema if there is no header. A file may
//!   end only its header, or only its rows, with a delimiter.
//! - Under [SQL's rules](Conversion::has_sql_rules), an empty field in a `STRING` is a text unless null
//!   is named, a null text that is named counts in quotes too, and items of ARRAY and ROW are separated, by
//!   default by `;`.
//! - In files, dates and numbers may have [other notations](crate::notation).
//! - A quote that is never closed makes only its own line a bad record.
//! - Blank lines are skipped. But in a file with one column an empty line is a null, as PostgreSQL and
//!   `encode.rs` write it: otherwise nulls would get lost on their way through a file. (If the column is NOT
//!   NULL, or null has a text of its own, it is a blank line.)

use std::ops::Range;

use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::{DataType, Schema, SchemaRef};
use weir_connector_api::{OperatorError, Result};
use weir_core::Settings;

use super::CsvSyntax;
use super::dialect::{DELIMITERS, sample};
use super::record::content;
use crate::column::ColumnBuilder;
use crate::convert::{Conversion, check_millis, read_float, read_time};
use crate::messages::{LENGTH_BYTES, next_frame};
use crate::names::places_of;
use crate::notation::{ColumnNotation, MarkEvidence, Notation, is_usual_null};
use crate::zones::ColumnZones;
use crate::{BAD_TEXTS_MAX, BATCH_BYTES_MAX, BadText, Decode, DecodePosition, text, too_long};

/// Code of records that do not match the schema.
const CODE: &str = "bad-record-csv";
/// Code of records that are too long.
const CODE_TOO_LONG: &str = "bad-record-too-long";

/// How to read the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsvOptions {
    /// Which characters mean something.
    pub syntax: CsvSyntax,
    /// The unquoted text that means null; the empty one when absent.
    pub null: Option<String>,
    /// What becomes of values that do not have the type of their column.
    pub conversion: Conversion,
    /// The zones of times without an offset.
    pub zones: ColumnZones,
    /// Whether quoted fields may contain line ends.
    pub quoted_newlines: bool,
    /// Longest record.
    pub line_bytes_max: usize,
}

impl CsvOptions {
    /// Records a problem for each column that cannot be read from a field.
    pub fn check(&self, settings: &Settings<'_>, schema: &Schema) {
        for field in schema.fields() {
            let is_deep = match field.data_type() {
                DataType::List(item) => item.data_type().is_nested(),
                DataType::Struct(fields) => fields.iter().any(|field| field.data_type().is_nested()),
                _ => continue,
            };
            let what = match self.conversion {
                Conversion::None | Conversion::Guessing => "ARRAY and ROW",
                _ if is_deep => "MAP, and ARRAY and ROW within others,",
                _ => continue,
            };
            let reason = format!("column '{}': {what} cannot be read from CSV", field.name());
            settings.problem(&format!("schema.{}", field.name()), reason);
        }
    }

    /// Where the first record of `bytes` ends, if it is whole.
    pub fn record_end(&self, bytes: &[u8]) -> Option<usize> {
        if self.quoted_newlines {
            self.syntax.record_end(bytes)
        } else {
            memchr::memchr(b'\n', bytes).map(|at| at + 1)
        }
    }

    fn null(&self) -> &[u8] {
        self.null.as_deref().unwrap_or_default().as_bytes()
    }

    /// Such a null is found before escapes are read: `\N` is null, and `\\N` a text.
    fn has_escape_in_null(&self) -> bool {
        self.syntax.escape.is_some_and(|escape| self.null().contains(&escape))
    }

    fn is_null(&self, column: &ColumnBuilder, raw: &[u8], is_quoted: bool) -> bool {
        raw == self.null()
            && match self.conversion {
                Conversion::None | Conversion::Guessing => !is_quoted,
                _ => self.null.is_some() || !matches!(column, ColumnBuilder::Text(_)),
            }
    }

    /// Adds a field that is not null to a column whose values may have another notation than the usual one.
    #[inline]
    fn push_in(
        &self,
        notation: Option<&ColumnNotation>,
        column: &mut ColumnBuilder,
        raw: &[u8],
        conversion: Conversion,
    ) -> Pushed {
        if let Some(notation) = notation.filter(|notation| notation.is_binding()) {
            return match notation.respell(raw) {
                Ok(usual) => self.push(column, usual.as_ref().map_or(raw, String::as_bytes), conversion),
                Err(_) if conversion == Conversion::CastOrNull => {
                    column.push_null();
                    Ok(())
                }
                Err(reason) => Err(reason),
            };
        }
        if conversion.has_sql_rules() {
            let advice = |reason| notation.and_then(|notation| notation.advice(raw)).unwrap_or(reason);
            return self.push(column, raw, conversion).map_err(advice);
        }
        // The notation comes before a conversion, to which `1.000` is always one.
        push_text(column, raw).or_else(|reason| {
            match notation.map(|notation| notation.respell(raw)).transpose()?.flatten() {
                Some(usual) if usual.as_bytes() != raw.trim_ascii() => push_text(column, usual.as_bytes()),
                _ => conversion.push(column, raw).then_some(()).ok_or(reason),
            }
        })
    }

    /// Adds a field that is not null to a column.
    fn push(&self, column: &mut ColumnBuilder, raw: &[u8], conversion: Conversion) -> Pushed {
        let item = |column: &mut ColumnBuilder, raw: &[u8]| match self.is_null(column, raw, false) {
            true => {
                column.push_null();
                Ok(())
            }
            false => self
                .push(column, raw, self.conversion)
                .or_else(|reason| is_missing(column, raw).then(|| column.push_null()).ok_or(reason)),
        };
        let items = || raw.split(|byte| *byte == self.syntax.item_delimiter.unwrap_or(b';'));
        match column {
            ColumnBuilder::List(lists) => {
                items().try_for_each(|raw| item(&mut lists.items, raw))?;
                lists.close();
            }
            ColumnBuilder::Row(rows) if items().count() == rows.columns.len() => {
                rows.columns.iter_mut().zip(items()).try_for_each(|(column, raw)| item(column, raw))?;
                rows.close();
            }
            _ => match push_text(column, raw) {
                Err(reason) if !conversion.push(column, raw) => return Err(reason),
                _ => {}
            },
        }
        Ok(())
    }
}

/// Nothing, or why a field does not fit its column.
type Pushed = std::result::Result<(), &'static str>;

/// Decodes CSV records into rows of one schema.
pub struct Decoder {
    schema: SchemaRef,
    columns: Vec<ColumnBuilder>,
    options: CsvOptions,
    /// Whether each record has its length before it, and is a row or a bad record whatever it has.
    is_of_messages: bool,
    /// Whether a header must have no named column beside those of the schema.
    refuses_other_columns: bool,
    /// Index of the field for each column.
    field_numbers: Vec<usize>,
    field_count: usize,
    /// Whether records may have an empty field after those.
    has_spare_field: bool,
    /// Ranges of the fields of the current record, and whether they are quoted. Kept to reuse its memory.
    fields: Vec<(Range<usize>, bool)>,
    unquoted: Vec<u8>,
    /// One per column; none if only the usual spellings are read.
    notations: Vec<ColumnNotation>,
    empty_rows: u64,
    rows: usize,
    bytes: usize,
}

impl Decoder {
    /// A decoder of rows of `schema`. Matches columns by position until [`Decoder::set_header`] is called.
    ///
    /// **Errors**: a column type that CSV cannot be read into.
    pub fn new(schema: SchemaRef, options: CsvOptions) -> Result<Self> {
        let columns = schema.fields().iter().map(|field| {
            let column = ColumnBuilder::new(field.data_type())
                .filter(|_| !field.data_type().is_nested() || options.conversion.has_sql_rules())
                .filter(|column| !matches!(column, ColumnBuilder::Bytes(_)));
            column.ok_or_else(|| {
                OperatorError::internal(format!("column '{}' cannot be read from CSV", field.name()))
            })
        });
        let mut columns = columns.collect::<Result<Vec<_>>>()?;
        options.zones.apply(&schema, &mut columns);
        Ok(Decoder {
            field_numbers: (0..columns.len()).collect(),
            field_count: columns.len(),
            has_spare_field: false,
            columns,
            schema,
            options,
            is_of_messages: false,
            refuses_other_columns: false,
            fields: Vec::new(),
            unquoted: Vec::new(),
            notations: Vec::new(),
            empty_rows: 0,
            rows: 0,
            bytes: 0,
        })
    }

    /// The same for messages, each with its length before it. None is skipped, as a comment or a blank line
    /// of a file is: its neighbours would get its offset and its key.
    pub fn of_messages(self) -> Self {
        Decoder { is_of_messages: true, ..self }
    }

    /// Lets it refuse a header with a column that the schema lacks.
    pub fn refusing_other_columns(self, refuses_other_columns: bool) -> Self {
        Decoder { refuses_other_columns, ..self }
    }

    /// Lets it read dates and numbers in other spellings than the usual one.
    pub fn with_notation(self, notation: &Notation) -> Self {
        Decoder { notations: notation.columns(&self.schema), ..self }
    }

    /// Says which characters mean something in this file.
    pub fn set_syntax(&mut self, syntax: CsvSyntax) {
        self.options.syntax = syntax;
    }

    /// Which characters mean something.
    pub fn syntax(&self) -> CsvSyntax {
        self.options.syntax
    }

    /// Finds whether the rows of a file end with a delimiter and its first record does not, or the reverse.
    /// All of the sample must agree: a single row with one more field has a delimiter in one of its values.
    fn learn_last_field(&mut self, front: &[u8]) {
        let mut records = sample(front, &self.options);
        // The last one may be cut.
        if !front.ends_with(b"\n") && records.len() > 2 {
            records.pop();
        }
        let Some((first, rows)) = records.split_first().filter(|(_, rows)| !rows.is_empty()) else { return };
        let has_spare = |record: &[&[u8]], count: usize| matches!(record.get(count..), Some([[]]));
        let fewer = self.field_count.saturating_sub(1);
        if has_spare(first, fewer)
            && !self.field_numbers.contains(&fewer)
            && rows.iter().all(|row| row.len() == fewer)
        {
            (self.field_count, self.has_spare_field) = (fewer, true);
        } else {
            self.has_spare_field = rows.iter().all(|row| has_spare(row, self.field_count));
        }
    }

    /// Takes the decimal mark and the ends of rows from the first records of a file, once its header is read.
    pub fn learn_notations(&mut self, front: &[u8]) {
        self.learn_last_field(front);
        if self.options.conversion.has_sql_rules() {
            return;
        }
        let mut columns: Vec<_> = self.notations.iter().map(|_| MarkEvidence::default()).collect();
        for fields in sample(front, &self.options) {
            for ((own, notation), number) in columns.iter_mut().zip(&self.notations).zip(&self.field_numbers)
            {
                own.add(notation, fields.get(*number).copied().unwrap_or_default());
            }
        }
        let mut evidence = MarkEvidence::default();
        columns.iter().for_each(|own| evidence.add_column(own));
        // Spreadsheets write semicolons in countries where numbers have a decimal comma.
        let prefers_comma = self.options.syntax.delimiter == b';';
        self.notations.iter_mut().for_each(|notation| notation.learn(&evidence, prefers_comma));
    }

    /// How many records of bare delimiters it has not skipped.
    pub fn empty_rows(&self) -> u64 {
        self.empty_rows
    }

    /// Reads the header at the beginning of `block` and returns the offset of the first record. From now on
    /// columns are matched by name.
    ///
    /// **Errors**: a message, when a column is missing or occurs twice, or the header is not CSV. It suggests
    /// another delimiter if the file seems to have one.
    pub fn set_header(&mut self, block: &[u8]) -> std::result::Result<usize, String> {
        let end = self.options.record_end(block).unwrap_or(block.len());
        let header = content(&block[..end]);
        self.split_fields(header).map_err(|reason| format!("the header is no CSV: {reason}"))?;
        let names = self.options.syntax.names(header);
        for (index, field) in self.schema.fields().iter().enumerate() {
            let name = field.name();
            self.field_numbers[index] = match places_of(name, &names, &self.schema)[..] {
                [number] => number,
                [] => {
                    let (names, hint) = (names.join(", "), self.other_delimiter(header));
                    return Err(format!("the header has no column '{name}'; it has {names}{hint}"));
                }
                [one, other, ..] if names[one] == *name || names[one] == names[other] => {
                    return Err(format!("the header has the column '{name}' twice"));
                }
                [one, other, ..] => {
                    let (one, other) = (&names[one], &names[other]);
                    return Err(format!("the column '{name}' may be '{one}' or '{other}' of the header"));
                }
            };
        }
        let is_other = |number: &usize| !names[*number].is_empty() && !self.field_numbers.contains(number);
        if let Some(other) = (0..names.len()).find(|number| self.refuses_other_columns && is_other(number)) {
            return Err(format!(
                "the header has the column '{}', which the sampled files lack: name the columns in place of \
                 `*`, or read this file by itself",
                names[other]
            ));
        }
        self.field_count = names.len();
        Ok(end)
    }

    /// Suggests another delimiter if the header would have a declared column under it.
    fn other_delimiter(&self, header: &[u8]) -> String {
        let holds_any = |delimiter: &&u8| {
            let names = CsvSyntax { delimiter: **delimiter, ..self.options.syntax }.names(header);
            let has = |name: &str| !places_of(name, &names, &self.schema).is_empty();
            names.len() > 1 && self.schema.fields().iter().any(|field| has(field.name()))
        };
        match DELIMITERS.iter().filter(|other| **other != self.options.syntax.delimiter).find(holds_any) {
            Some(b'\t') => "; fields seem to be separated by tabs: set 'delimiter: \"\\t\"'".to_owned(),
            Some(delimiter) => {
                let delimiter = char::from(*delimiter);
                format!("; fields seem to be separated by '{delimiter}': set 'delimiter: \"{delimiter}\"'")
            }
            None => String::new(),
        }
    }

    /// Whether a line contains no record.
    fn is_blank(&self, record: &[u8]) -> bool {
        if self.options.syntax.is_comment(record) {
            return true;
        }
        if self.field_count == 1 {
            let is_null = self.options.null().is_empty()
                && self.schema.fields().iter().all(|field| field.is_nullable());
            return record.is_empty() && !is_null;
        }
        // Most records begin with something else.
        record.first().is_none_or(u8::is_ascii_whitespace)
            && record.iter().all(|byte| byte.is_ascii_whitespace() && *byte != self.options.syntax.delimiter)
    }

    fn split_fields(&mut self, record: &[u8]) -> std::result::Result<(), &'static str> {
        self.options.syntax.split(record, &mut self.fields)
    }

    fn append(&mut self, record: &[u8]) -> std::result::Result<(), String> {
        std::str::from_utf8(record).map_err(|_| "not UTF-8".to_owned())?;
        self.split_fields(record)?;
        if self.has_spare_field && self.fields.len() == self.field_count + 1 {
            self.fields.pop_if(|(range, _)| range.start == range.end);
        }
        let may_be_short = self.options.conversion == Conversion::CastOrNull;
        if self.fields.len() > self.field_count || self.fields.len() < self.field_count && !may_be_short {
            return Err(format!("{} fields where {} are expected", self.fields.len(), self.field_count));
        }
        for (index, column) in self.columns.iter_mut().enumerate() {
            let found = self.fields.get(self.field_numbers[index]);
            let (range, is_quoted) = found.cloned().unwrap_or_default();
            let written = &record[range];
            let raw = self.options.syntax.text(written, is_quoted, &mut self.unquoted);
            let field = self.schema.field(index);
            let conversion = self.options.conversion;
            let conversion = if field.is_nullable() { conversion } else { conversion.never_null() };
            let compared = if self.options.has_escape_in_null() { written } else { raw };
            // An escape character would leave the `N` alone, which is a boolean.
            let is_escaped_null = written == b"\\N" && is_missing(column, written);
            if found.is_none() || is_escaped_null || self.options.is_null(column, compared, is_quoted) {
                if !field.is_nullable() {
                    return Err(format!("column '{}': null in a column that is NOT NULL", field.name()));
                }
                column.push_null();
            } else if let Err(reason) =
                self.options.push_in(self.notations.get(index), column, raw, conversion)
            {
                if field.is_nullable() && is_missing(column, raw) {
                    column.push_null();
                    continue;
                }
                let type_name = weir_core::data_type::name(field.data_type());
                let found = String::from_utf8_lossy(&raw[..raw.len().min(100)]);
                return Err(format!("column '{}' ({type_name}): {reason}, found '{found}'", field.name()));
            }
        }
        Ok(())
    }

    fn message(&mut self, message: &[u8], position: DecodePosition) -> Option<BadText> {
        let record = content(message);
        if self.columns.is_empty() && record.is_empty() {
            // All columns are in the key.
            self.rows += 1;
            return None;
        }
        let reason = if self.options.syntax.is_comment(record) {
            "a comment, and no record"
        } else if self.field_count > 1 && self.is_blank(record) {
            "the record is empty"
        } else if memchr::memchr(b'\n', record).is_some() && self.options.syntax.record_end(record).is_some()
        {
            "several lines where one record is expected"
        } else {
            return self.record(record, position);
        };
        Some(BadText { code: CODE, message: reason.to_owned(), position, len: message.len() })
    }

    fn record(&mut self, record: &[u8], position: DecodePosition) -> Option<BadText> {
        let len = record.len();
        if len > self.options.line_bytes_max {
            let message = too_long(len as u64, self.options.line_bytes_max);
            return Some(BadText { code: CODE_TOO_LONG, message, position, len });
        }
        match self.append(record) {
            Ok(()) => {
                self.rows += 1;
                self.bytes += len;
                None
            }
            Err(message) => {
                self.columns.iter_mut().for_each(|column| column.truncate(self.rows));
                Some(BadText { code: CODE, message, position, len })
            }
        }
    }
}

impl Decode for Decoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while position.at < block.len()
            && self.rows < rows_max
            && !self.is_large()
            && bad.len() < BAD_TEXTS_MAX
        {
            let rest = &block[position.at..];
            if self.is_of_messages {
                let message = next_frame(rest).ok_or_else(|| OperatorError::internal("a message is cut"))?;
                bad.extend(self.message(message, *position));
                position.at += LENGTH_BYTES + message.len();
                position.lines += 1;
                continue;
            }
            // A record without an end is the last one, or its quotes are never closed. Then only its first
            // line is taken.
            let end = self.options.record_end(rest).unwrap_or_else(|| {
                let whole = content(rest);
                match self.split_fields(whole) {
                    Ok(()) => rest.len(),
                    Err(_) => memchr::memchr(b'\n', rest).map_or(rest.len(), |at| at + 1),
                }
            });
            let record = content(&rest[..end]);
            let is_empty_row = self.options.syntax.is_empty_row(record);
            let is_skipped = is_empty_row && self.options.syntax.skips_empty_rows;
            if !is_skipped && !self.is_blank(record) {
                self.empty_rows += u64::from(is_empty_row);
                bad.extend(self.record(record, *position));
            }
            position.at += end;
            position.lines += 1;
            if self.options.quoted_newlines {
                position.lines += memchr::memchr_iter(b'\n', record).count() as u64;
            }
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn is_large(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX
    }

    fn take(&mut self) -> Result<RecordBatch> {
        let arrays =
            self.columns.iter_mut().map(ColumnBuilder::finish).collect::<std::result::Result<Vec<_>, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        self.rows = 0;
        self.bytes = 0;
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?)
    }
}

/// Whether a field is a word for null that cannot be a value of its column.
#[cold]
fn is_missing(column: &ColumnBuilder, raw: &[u8]) -> bool {
    !matches!(column, ColumnBuilder::Text(_) | ColumnBuilder::List(_) | ColumnBuilder::Row(_))
        && is_usual_null(raw)
}

fn parse<T: std::str::FromStr>(raw: &[u8], expected: &'static str) -> std::result::Result<T, &'static str> {
    let text = std::str::from_utf8(raw.trim_ascii()).map_err(|_| expected)?;
    text.parse().map_err(|_| expected)
}

/// Whether a text is a value of this type, in the usual spelling.
pub(super) fn fits(of: &DataType, text: &str) -> bool {
    ColumnBuilder::new(of).is_some_and(|mut column| push_text(&mut column, text.as_bytes()).is_ok())
}

/// Parses the text of a field and adds it to a column.
fn push_text(column: &mut ColumnBuilder, raw: &[u8]) -> Pushed {
    const INTEGER: &str = "expected a whole number that fits the type";
    match column {
        ColumnBuilder::Boolean(booleans) => booleans.push(match raw.trim_ascii() {
            word if word.eq_ignore_ascii_case(b"true") => true,
            word if word.eq_ignore_ascii_case(b"false") => false,
            _ => return Err("expected true or false"),
        }),
        ColumnBuilder::Int8(numbers) => numbers.push(parse(raw, INTEGER)?),
        ColumnBuilder::Int16(numbers) => numbers.push(parse(raw, INTEGER)?),
        ColumnBuilder::Int32(numbers) => numbers.push(parse(raw, INTEGER)?),
        ColumnBuilder::Int64(numbers) => numbers.push(parse(raw, INTEGER)?),
        ColumnBuilder::Float32(numbers) => numbers.push(read_float(raw.trim_ascii())?),
        ColumnBuilder::Float64(numbers) => numbers.push(read_float(raw.trim_ascii())?),
        ColumnBuilder::Decimal(numbers, precision, scale) => {
            numbers.push(crate::convert::read_rounded(raw.trim_ascii(), *precision, *scale)?);
        }
        ColumnBuilder::Text(texts) => texts.push(raw),
        ColumnBuilder::Date(numbers) => {
            numbers.push(text::read_date(raw.trim_ascii()).ok_or("expected a date like 2018-08-01")?);
        }
        ColumnBuilder::Time(numbers) => {
            numbers.push(read_time(raw.trim_ascii()).ok_or("expected a time like 06:30:00")?);
        }
        ColumnBuilder::Timestamp(numbers) => {
            let word = raw.trim_ascii();
            let millis = parse::<i64>(word, "").ok();
            let time = match millis {
                Some(millis) => text::timestamp_from_millis(check_millis(millis)?),
                None => numbers.read(word),
            };
            numbers.push(
                time.ok_or("expected a timestamp of the years 1 to 9999: RFC 3339 or epoch milliseconds")?,
            );
        }
        ColumnBuilder::List(_) | ColumnBuilder::Row(_) => {
            return Err("expected as many items as the ROW has fields");
        }
        ColumnBuilder::Bytes(_) => return Err("BYTES cannot be read from CSV"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::cast::AsArray;
    use arrow_array::{Array, RecordBatch};
    use arrow_schema::{Field, Schema};
    use expect_test::{Expect, expect};
    use proptest::prelude::*;

    use super::*;
    use crate::Encode;
    use crate::csv::{CsvHeader, CsvMarks, Encoder};

    fn schema(columns: &[(&str, &str)]) -> SchemaRef {
        let fields = columns.iter().map(|(name, type_name)| {
            Field::new(*name, weir_core::data_type::parse(type_name).expect("a type"), true)
        });
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    fn options() -> CsvOptions {
        CsvOptions {
            syntax: CsvSyntax::default(),
            null: None,
            conversion: Conversion::None,
            zones: ColumnZones::default(),
            quoted_newlines: true,
            line_bytes_max: 1000,
        }
    }

    fn decode(schema: SchemaRef, text: &[u8], options: CsvOptions) -> (RecordBatch, Vec<String>) {
        let mut decoder = Decoder::new(schema, options).expect("types fit");
        let at = decoder.set_header(text).expect("a header");
        let (mut position, mut bad) = (DecodePosition { at, lines: 1 }, Vec::new());
        while position.at < text.len() {
            decoder.decode(text, &mut position, usize::MAX, &mut bad).expect("decodes");
        }
        let bad = bad.iter().map(|bad| format!("line {}: {}", bad.position.lines + 1, bad.message)).collect();
        (decoder.take().expect("a batch"), bad)
    }

    fn check(columns: &[(&str, &str)], text: &str, expected: Expect) {
        let (rows, bad) = decode(schema(columns), text.as_bytes(), options());
        let mut out = Vec::new();
        let mut encoder = Encoder::new(rows.schema_ref(), Default::default());
        encoder.header(&mut out);
        encoder.rows(&rows, &mut out).expect("encodes");
        let shown = String::from_utf8(out).expect("text");
        expected.assert_eq(&(shown + &bad.iter().map(|line| format!("bad {line}\n")).collect::<String>()));
    }

    #[test]
    fn columns_are_matched_by_name_and_bad_records_affect_no_others() {
        check(
            &[("b", "BIGINT"), ("a", "STRING"), ("t", "TIMESTAMP"), ("d", "DECIMAL(6,2)"), ("f", "DOUBLE")],
            "a,extra,b,f,d,t\r\nx,,1,1e2,1.5,2018-08-01T05:00:00Z\n\
             \"q\"\"uo\nte\",, 2 ,38000,7,1000\r\n\n,,,,,\n\"\",,3,,,\nfew,fields\nx,,one,,,\nx,,1,,1.235,\n\
             \"a\"b,,,,,\n\"open,,4,,,\nlast,,5,0.1,,",
            expect![[r#"
                b,a,t,d,f
                1,x,2018-08-01T05:00:00Z,1.50,100.0
                2,"q""uo
                te",1970-01-01T00:00:01Z,7.00,38000.0
                ,,,,
                3,"",,,
                1,x,,1.24,
                5,last,,,0.1
                bad line 8: 2 fields where 6 are expected
                bad line 9: column 'b' (BIGINT): expected a whole number that fits the type, found 'one'
                bad line 11: text follows the closing quote of a field
                bad line 12: a quoted field is not closed
            "#]],
        );
    }

    #[test]
    fn usual_words_are_null_except_among_texts() {
        let columns = schema(&[("n", "INT"), ("b", "BOOLEAN"), ("d", "DATE"), ("s", "STRING")]);
        let text = b"n,b,d,s\n\\N,\\N,\\N,\\N\nNULL,n/a,-,NULL\n";
        for (conversion, escape) in [(Conversion::None, None), (Conversion::Cast, Some(b'\\'))] {
            let syntax = CsvSyntax { escape, ..CsvSyntax::default() };
            let (rows, bad) = decode(columns.clone(), text, CsvOptions { syntax, conversion, ..options() });
            let nulls: Vec<usize> = rows.columns().iter().map(|column| column.null_count()).collect();
            assert_eq!((nulls, bad), (vec![2, 2, 2, 0], Vec::new()));
        }
    }

    #[test]
    fn wrong_headers_are_errors() {
        let mut decoder = Decoder::new(schema(&[("x", "INT")]), options()).expect("types fit");
        assert_eq!(
            decoder.set_header(b"a,b\n1,2\n"),
            Err("the header has no column 'x'; it has a, b".to_owned())
        );
        assert_eq!(decoder.set_header(b"x,x\n"), Err("the header has the column 'x' twice".to_owned()));
    }

    #[test]
    fn quotes_escapes_and_comments_are_those_of_the_settings() {
        let read = |syntax: CsvSyntax, text: &str| {
            let options = CsvOptions { syntax, conversion: Conversion::Cast, ..options() };
            let columns = schema(&[("s", "STRING"), ("n", "ARRAY<INT>")]);
            let (rows, bad) = decode(columns, format!("s,n\n{text}").as_bytes(), options);
            let mut out = Vec::new();
            Encoder::new(rows.schema_ref(), CsvHeader::None).rows(&rows, &mut out).expect("encodes");
            (String::from_utf8(out).expect("text"), bad.len())
        };
        let (quote, escape, item_delimiter) = (Some(b'\''), Some(b'\\'), Some(b'|'));
        let own = CsvSyntax {
            delimiter: b',',
            quote,
            escape,
            item_delimiter,
            has_comments: true,
            ..CsvSyntax::default()
        };
        let text = "# a,'open\n'it''s\\'',1|2\na\\,b\\tc\\\\,3\n";
        assert_eq!(read(own, text), ("it's',\"[1, 2]\"\n\"a,b\tc\\\",[3]\n".to_owned(), 0));
        let unquoted = CsvSyntax { quote: None, ..CsvSyntax::default() };
        assert_eq!(read(unquoted, "\"a,1\n#,2\n"), ("\"\"\"a\",[1]\n#,[2]\n".to_owned(), 0));
    }

    #[test]
    fn escapes_without_quotes_keep_comments_line_ends_and_nulls_apart_from_texts() {
        let syntax =
            CsvSyntax { quote: None, escape: Some(b'\\'), has_comments: true, ..CsvSyntax::default() };
        let (schema, null) = (schema(&[("s", "STRING")]), "\\N".to_owned());
        let texts = [Some("#1"), Some(" #2"), Some("a\r"), Some("a\nb"), None, Some("\\N"), Some("N")];
        let texts = arrow_array::StringArray::from(texts.to_vec());
        let batch = RecordBatch::try_new(schema.clone(), vec![Arc::new(texts)]).expect("fits");
        let mut out = b"s\n".to_vec();
        let mut encoder =
            Encoder::new(&schema, CsvHeader::None).with(CsvMarks { syntax, null: null.clone() });
        encoder.rows(&batch, &mut out).expect("encodes");
        // Without `quoted_newlines` a file is cut at any line end.
        for (conversion, quoted_newlines) in [(Conversion::Cast, true), (Conversion::None, false)] {
            let null = Some(null.clone());
            let options = CsvOptions { syntax, null, conversion, quoted_newlines, ..options() };
            let (decoded, bad) = decode(schema.clone(), &out, options);
            assert_eq!((decoded.column(0), bad.len()), (batch.column(0), 0));
        }
    }

    fn syntax() -> impl Strategy<Value = CsvSyntax> {
        (any::<bool>(), any::<bool>()).prop_map(|(has_escape, has_comments)| CsvSyntax {
            escape: has_escape.then_some(b'a'),
            has_comments,
            ..CsvSyntax::default()
        })
    }

    proptest! {
        #[test]
        fn texts_survive_the_round_trip(
            rows in proptest::collection::vec(
                (proptest::option::of("\\PC{0,4}|[,\"\r\na n#]{0,6}"), any::<Option<f64>>()),
                1..20,
            ),
            syntax in syntax(),
        ) {
            let schema = schema(&[("s", "STRING"), ("f", "DOUBLE")]);
            let texts: arrow_array::StringArray = rows.iter().map(|row| row.0.clone()).collect();
            let floats: arrow_array::Float64Array = rows.iter().map(|row| row.1).collect();
            let batch =
                RecordBatch::try_new(schema.clone(), vec![Arc::new(texts), Arc::new(floats)]).expect("fits");
            let mut out = Vec::new();
            let mut encoder =
                Encoder::new(&schema, CsvHeader::Names).with(CsvMarks { syntax, null: String::new() });
            encoder.header(&mut out);
            encoder.rows(&batch, &mut out).expect("encodes");
            let (decoded, bad) = decode(schema, &out, CsvOptions { syntax, ..options() });
            prop_assert_eq!(bad, Vec::<String>::new());
            prop_assert_eq!(decoded.column(0).as_string::<i32>(), batch.column(0).as_string::<i32>());
            let bits = |rows: &RecordBatch| -> Vec<Option<u64>> {
                let floats = rows.column(1).as_primitive::<arrow_array::types::Float64Type>();
                floats.iter().map(|f| f.map(|f| if f.is_nan() { 0 } else { f.to_bits() })).collect()
            };
            prop_assert_eq!(bits(&decoded), bits(&batch));
        }

        #[test]
        fn any_bytes_are_decoded_or_refused(
            text in "[a,\"\r\n1.#]{0,60}",
            at in 0usize..60,
            byte: u8,
            syntax in syntax(),
        ) {
            let mut text = text.into_bytes();
            if let Some(changed) = text.get_mut(at) {
                *changed = byte;
            }
            let (schema, options) =
                (schema(&[("a", "STRING"), ("b", "DOUBLE")]), CsvOptions { syntax, ..options() });
            let mut decoder = Decoder::new(schema, options).expect("types fit");
            let (mut position, mut bad) = (DecodePosition::default(), Vec::new());
            decoder.decode(&text, &mut position, usize::MAX, &mut bad).expect("decodes");
            prop_assert_eq!(position.at, text.len());
            let batch = decoder.take().expect("a batch");
            prop_assert!(
                batch.column(0).len() + bad.len() <= 1 + text.iter().filter(|byte| **byte == b'\n').count()
            );
            if let Some(end) = syntax.last_record_end(&text) {
                prop_assert_eq!(text[end - 1], b'\n');
            }
        }
    }
}
