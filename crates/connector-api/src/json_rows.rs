//! Writes rows as JSON lines. Sinks with the format `json` use it, and bad records that were refused after
//! decoding. The JSON decoder reads all of it back exactly.
//!
//! Every column is written, nulls as `null`. Timestamps are RFC 3339 strings, decimals are numbers with all
//! digits of their scale, dates are strings, bytes are hexadecimal strings, maps are objects. `NaN` and
//! infinities, which JSON has no numbers for, are strings.

use arrow_array::{Array, RecordBatch};
use arrow_schema::{ArrowError, Schema};
use weir_core::data_type::map_value;

use crate::text::{TextColumn, TimeStyle, list_range};

/// Room for a number, or for the quotes of a text.
const USUAL_VALUE_BYTES: usize = 10;

/// Writes rows of one schema as JSON lines.
pub struct JsonRows {
    /// Per column: `{"name":` or `,"name":`.
    keys: Vec<Vec<u8>>,
}

impl JsonRows {
    /// A writer of rows of `schema`.
    pub fn new(schema: &Schema) -> Self {
        let keys = schema.fields().iter().enumerate().map(|(index, field)| {
            let mut key = vec![if index == 0 { b'{' } else { b',' }];
            write_quoted(field.name(), &mut key);
            key.push(b':');
            key
        });
        JsonRows { keys: keys.collect() }
    }

    /// Appends all rows, each with a newline at its end. The batch has exactly the columns of the schema.
    ///
    /// **Errors**: a column type that cannot be written as text.
    pub fn write(&self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<(), ArrowError> {
        let columns = rows.columns().iter().map(TextColumn::new).collect::<Result<Vec<_>, _>>()?;
        // Growing would copy the lines again.
        let beside_texts: usize = self.keys.iter().map(|key| key.len() + USUAL_VALUE_BYTES).sum();
        out.reserve(rows.num_rows() * beside_texts + columns.iter().map(text_bytes).sum::<usize>());
        for row in 0..rows.num_rows() {
            if columns.is_empty() {
                out.push(b'{');
            }
            for (key, column) in self.keys.iter().zip(&columns) {
                out.extend_from_slice(key);
                write_value(column, row, out);
            }
            out.extend_from_slice(b"}\n");
        }
        Ok(())
    }
}

/// The size of all values of a column of texts; 0 for other columns.
fn text_bytes(column: &TextColumn) -> usize {
    let TextColumn::Text(texts) = column else { return 0 };
    let offsets = texts.value_offsets();
    (offsets[texts.len()] - offsets[0]) as usize
}

/// Appends one value as JSON.
pub fn write_value(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    if column.is_null(row) {
        out.extend_from_slice(b"null");
        return;
    }
    let quoted = |out: &mut Vec<u8>| {
        out.push(b'"');
        column.write(row, TimeStyle::Rfc3339, out);
        out.push(b'"');
    };
    match column {
        TextColumn::Text(array) => write_quoted(array.value(row), out),
        TextColumn::Bytes(_) | TextColumn::Date(_) | TextColumn::Timestamp(_) => quoted(out),
        TextColumn::Float32(array) if !array.value(row).is_finite() => quoted(out),
        TextColumn::Float64(array) if !array.value(row).is_finite() => quoted(out),
        TextColumn::List(array, items) if map_value(array.data_type()).is_some() => {
            write_map(items, list_range(array, row), out);
        }
        TextColumn::List(array, items) => {
            out.push(b'[');
            for (index, item) in list_range(array, row).enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_value(items, item, out);
            }
            out.push(b']');
        }
        TextColumn::Row(_, columns) => {
            out.push(b'{');
            for (index, (name, column)) in columns.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_quoted(name, out);
                out.push(b':');
                write_value(column, row, out);
            }
            out.push(b'}');
        }
        _ => column.write(row, TimeStyle::Rfc3339, out),
    }
}

/// Appends the entries of a map as an object.
fn write_map(entries: &TextColumn, range: std::ops::Range<usize>, out: &mut Vec<u8>) {
    let TextColumn::Row(_, columns) = entries else { return };
    let [(_, keys), (_, values)] = columns.as_slice() else { return };
    out.push(b'{');
    for (index, entry) in range.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        match keys {
            TextColumn::Text(keys) if keys.is_valid(entry) => write_quoted(keys.value(entry), out),
            // An expression can make such an entry, and an object has no other way to name it.
            _ => write_quoted("", out),
        }
        out.push(b':');
        write_value(values, entry, out);
    }
    out.push(b'}');
}

/// Appends a JSON string. Only quotes, backslashes and control characters need escapes.
pub fn write_quoted(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let bytes = text.as_bytes();
    let is_escaped = |byte: u8| (byte < 0x20) | (byte == b'"') | (byte == b'\\');
    // Few texts have escapes. A loop without an early exit checks many bytes at once.
    let has_escapes = bytes.iter().fold(false, |any, byte| any | is_escaped(*byte));
    let searched = if has_escapes { bytes } else { &[] };
    let mut written = 0;
    for (at, byte) in searched.iter().enumerate().filter(|(_, byte)| is_escaped(**byte)) {
        out.extend_from_slice(&bytes[written..at]);
        written = at + 1;
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', *byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            other => out.extend_from_slice(format!("\\u{other:04x}").as_bytes()),
        }
    }
    out.extend_from_slice(&bytes[written..]);
    out.push(b'"');
}
