//! Encodes rows as CSV, batch by batch. Sinks use it.
//!
//! Nulls are empty (in a file with one column: an empty line), and empty strings are `""`. Fields are quoted
//! only if necessary. Floats are the shortest text that parses to the same number, always with a fraction
//! (`38000.0`). Decimals have all digits of their scale (`438.535000`), timestamps are RFC 3339. Lines end
//! with a single newline. [`CsvMarks`] can say otherwise of nulls and of what separates fields.

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use weir_connector_api::Result;

use super::CsvSyntax;
use crate::Encode;
use crate::messages::{EncodeMessages, Messages};
use crate::text::{TextColumn, TimeStyle, list_range};

/// Whether the first line names the columns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CsvHeader {
    /// The first line names the columns.
    #[default]
    Names,
    /// The first line is the first row.
    None,
}

/// What separates values, and what stands for null.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsvMarks {
    /// Without a delimiter of items, an ARRAY is `[a, b]` and a ROW `(a, b)`.
    pub syntax: CsvSyntax,
    /// The text of null.
    pub null: String,
}

/// Encodes rows of one schema as CSV.
pub struct Encoder {
    header: CsvHeader,
    marks: CsvMarks,
    names: Vec<String>,
    scratch: Vec<u8>,
}

impl Encoder {
    /// An encoder of rows of `schema`.
    pub fn new(schema: &Schema, header: CsvHeader) -> Self {
        let names = schema.fields().iter().map(|field| field.name().clone()).collect();
        Encoder { header, marks: CsvMarks::default(), names, scratch: Vec::new() }
    }

    /// The same with other marks.
    pub fn with(self, marks: CsvMarks) -> Self {
        Encoder { marks, ..self }
    }

    /// Appends all rows, and tells `ended` where each one ends, before its newline.
    fn write(&mut self, rows: &RecordBatch, out: &mut Vec<u8>, mut ended: impl FnMut(usize)) -> Result<()> {
        let columns =
            rows.columns().iter().map(TextColumn::new).collect::<std::result::Result<Vec<_>, _>>()?;
        // Another delimiter, or an escape, may be part of a number or a date.
        let is_plain = self.marks.syntax.delimiter == b',' && self.marks.syntax.escape.is_none();
        for row in 0..rows.num_rows() {
            for (index, column) in columns.iter().enumerate() {
                if index > 0 {
                    out.push(self.marks.syntax.delimiter);
                }
                let is_nested = matches!(column, TextColumn::List(..) | TextColumn::Row(..));
                match column {
                    _ if column.is_null(row) => out.extend_from_slice(self.marks.null.as_bytes()),
                    TextColumn::Text(array) => self.marks.write_field(array.value(row).as_bytes(), out),
                    _ if is_plain && !is_nested => column.write(row, TimeStyle::Rfc3339, out),
                    _ => {
                        self.scratch.clear();
                        self.marks.write_items(column, row, &mut self.scratch);
                        self.marks.write_field(&self.scratch, out);
                    }
                }
            }
            ended(out.len());
            out.push(b'\n');
        }
        Ok(())
    }
}

impl Encode for Encoder {
    fn header(&mut self, out: &mut Vec<u8>) {
        if self.header == CsvHeader::None {
            return;
        }
        for (index, name) in self.names.iter().enumerate() {
            if index > 0 {
                out.push(self.marks.syntax.delimiter);
            }
            self.marks.write_field(name.as_bytes(), out);
        }
        out.push(b'\n');
    }

    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        self.write(rows, out, |_| {})
    }
}

impl EncodeMessages for Encoder {
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages> {
        let mut messages = Messages::default();
        self.write(rows, &mut messages.bytes, |end| messages.ends.push((end, end + 1)))?;
        Ok(messages)
    }
}

impl CsvMarks {
    fn write_items(&self, column: &TextColumn, row: usize, out: &mut Vec<u8>) {
        let mut item = |index: usize, column: &TextColumn, row: usize| {
            out.extend(self.syntax.item_delimiter.filter(|_| index > 0));
            match column.is_null(row) {
                true => out.extend_from_slice(self.null.as_bytes()),
                false => column.write(row, TimeStyle::Rfc3339, out),
            }
        };
        match column {
            TextColumn::List(array, items) if self.syntax.item_delimiter.is_some() => {
                list_range(array, row).enumerate().for_each(|(index, at)| item(index, items, at));
            }
            TextColumn::Row(_, fields) if self.syntax.item_delimiter.is_some() => {
                fields.iter().enumerate().for_each(|(index, (_, field))| item(index, field, row));
            }
            _ => item(0, column, row),
        }
    }

    /// Without quotes and without an escape a field is written as it is, whatever it holds.
    fn write_field(&self, field: &[u8], out: &mut Vec<u8>) {
        let CsvSyntax { delimiter, quote, escape, .. } = self.syntax;
        let is_own = |byte: u8| Some(byte) == quote || Some(byte) == escape;
        let is_mark = |byte: u8| byte == delimiter || matches!(byte, b'\n' | b'\r') || is_own(byte);
        let is_text = !field.is_empty() && field != self.null.as_bytes() && !self.syntax.is_comment(field);
        if is_text && !field.iter().copied().any(is_mark) {
            out.extend_from_slice(field);
            return;
        }
        out.extend(quote);
        let begins_comment = |byte: u8| byte == b'#' && self.syntax.has_comments;
        for byte in field.iter().copied() {
            match (quote, escape) {
                (Some(_), _) if is_own(byte) => out.extend([byte, byte]),
                // As letters, since files are cut at line ends, and a return before one is dropped.
                (None, Some(escape)) if byte == b'\n' => out.extend([escape, b'n']),
                (None, Some(escape)) if byte == b'\r' => out.extend([escape, b'r']),
                (None, Some(escape)) if is_mark(byte) || begins_comment(byte) => out.extend([escape, byte]),
                _ => out.push(byte),
            }
        }
        out.extend(quote);
    }
}
