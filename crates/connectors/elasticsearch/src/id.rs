//! The ids of documents. Values are spelled as Java does, so that a job finds Flink's documents. *Pure*.

use std::fmt::{Debug, UpperExp};

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::DataType;
use weir_connector_api::Result;
use weir_connector_api::json_rows::write_quoted;
use weir_connector_api::text::{TextColumn, TimeStyle};

use crate::piece::NOTE;

/// A longer id fails its whole request.
const ID_BYTES_MAX: usize = 512;

/// A column whose values are part of a name.
pub struct JavaText {
    column: TextColumn,
    is_time: bool,
}

impl JavaText {
    pub fn new(array: &ArrayRef) -> Result<JavaText> {
        let is_time = matches!(array.data_type(), DataType::Time64(_) | DataType::Timestamp(..));
        Ok(JavaText { column: TextColumn::new(array)?, is_time })
    }

    /// Appends a value that is not null.
    pub fn write(&self, row: usize, out: &mut Vec<u8>) {
        match &self.column {
            TextColumn::Float32(of) if of.value(row).is_finite() => write_float(of.value(row), out),
            TextColumn::Float64(of) if of.value(row).is_finite() => write_float(of.value(row), out),
            column => column.write(row, TimeStyle::Rfc3339, out),
        }
        if self.is_time {
            out.pop_if(|last| *last == b'Z');
            out.truncate(out.strip_suffix(b":00").unwrap_or(out).len());
        }
    }
}

fn write_float(number: impl Debug + UpperExp + Into<f64> + Copy, out: &mut Vec<u8>) {
    let size: f64 = number.into().abs();
    let text = if size == 0.0 || (1e-3..1e7).contains(&size) {
        format!("{number:?}")
    } else {
        format!("{number:E}")
    };
    out.extend(if text.contains('.') { text } else { text.replace('E', ".0E") }.bytes());
}

/// The ids of a batch.
pub struct Ids<'a> {
    key: Vec<JavaText>,
    delimiter: &'a [u8],
    /// The parts between which the delimiter can shift, with their columns.
    loose: Vec<(usize, &'a str)>,
    /// The last id, and the lengths of its parts.
    id: Vec<u8>,
    lengths: Vec<usize>,
}

impl<'a> Ids<'a> {
    pub fn new(rows: &'a RecordBatch, key: &[usize], delimiter: &'a str) -> Result<Ids<'a>> {
        let fits_number = delimiter.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit());
        let is_loose = |of: &DataType| *of == DataType::Utf8 || fits_number && of.is_integer();
        let fields = key.iter().map(|at| rows.schema_ref().field(*at)).enumerate();
        let loose = fields.filter(|(_, field)| is_loose(field.data_type()));
        Ok(Ids {
            key: key.iter().map(|at| JavaText::new(rows.column(*at))).collect::<Result<_>>()?,
            delimiter: delimiter.as_bytes(),
            loose: loose.map(|(at, field)| (at, field.name().as_str())).collect(),
            id: Vec::new(),
            lengths: vec![0; key.len()],
        })
    }

    /// Appends the id of a row as a piece has it.
    ///
    /// **Errors**: why the row has none.
    pub fn write(&mut self, row: usize, out: &mut Vec<u8>) -> Result<(), String> {
        let Ids { key, delimiter, loose, id, lengths } = self;
        id.clear();
        for (at, part) in key.iter().enumerate() {
            if part.column.is_null(row) {
                return Err("its key has a null".to_owned());
            }
            if at > 0 {
                id.extend_from_slice(delimiter);
            }
            let start = id.len();
            part.write(row, id);
            lengths[at] = id.len() - start;
        }
        let length = id.len();
        if !(1..=ID_BYTES_MAX).contains(&length) {
            return Err(format!(
                "its key has {length} bytes, and the id of a document has 1 to {ID_BYTES_MAX}"
            ));
        }
        write_quoted(&String::from_utf8_lossy(id), out);
        let delimiters = (0..=length).filter(|at| id[*at..].starts_with(delimiter));
        if loose.len() > 1 && delimiters.count() >= key.len() {
            let note = serde_json::Value::from_iter(loose.iter().map(|(at, name)| (*name, lengths[*at])));
            out.push(NOTE);
            out.extend(note.to_string().bytes());
        }
        Ok(())
    }
}
