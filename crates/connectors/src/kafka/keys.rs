//! Columns as the key of a record, and single columns as the value of a header. `sink` and `envelope` use it.
//!
//! Kafka knows only bytes here. `kafka_source` shows what is no text as `\\x` and hexadecimal digits, and
//! such text becomes the same bytes again: a copied record has its old key, and so its old partition.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use weir_operator_api::Result;
use weir_operator_api::json_rows::write_value;
use weir_operator_api::text::{TextColumn, TimeStyle};

use crate::format::json;
use crate::format::messages::{EncodeMessages, Messages};
use crate::format::spelling::{Spelled, Spelling};

/// Makes keys of some columns.
pub enum KeyEncoder {
    /// Records have no key.
    None,
    /// The value of this column.
    One(usize),
    /// A JSON object of several.
    Several {
        /// The columns.
        columns: Vec<usize>,
        /// Their schema.
        schema: SchemaRef,
        /// Writes them.
        rows: Spelled<json::Encoder>,
    },
}

impl KeyEncoder {
    /// Makes keys of the columns with these names.
    ///
    /// **Errors**: internal: a column is missing.
    pub fn new(input: &Schema, names: &[String]) -> Result<KeyEncoder> {
        match names {
            [name] => Ok(KeyEncoder::One(input.index_of(name)?)),
            _ => KeyEncoder::json(input, names, None),
        }
    }

    /// Makes keys that are JSON objects, also of one column.
    ///
    /// **Errors**: internal: a column is missing.
    pub fn json(input: &Schema, names: &[String], spelling: Option<&Spelling>) -> Result<KeyEncoder> {
        if names.is_empty() {
            return Ok(KeyEncoder::None);
        }
        let columns = names.iter().map(|name| input.index_of(name)).collect::<Result<Vec<_>, _>>()?;
        let schema: SchemaRef = Arc::new(Schema::new(input.project(&columns)?.fields().clone()));
        let rows = spelling.cloned().unwrap_or_default().json(&schema);
        Ok(KeyEncoder::Several { rows, schema, columns })
    }

    /// The key of each row. Nothing at all if records have no key.
    pub fn keys(&mut self, records: &RecordBatch) -> Result<Keys> {
        Ok(match self {
            KeyEncoder::None => Keys::default(),
            KeyEncoder::One(column) => {
                let (column, mut keys) = (TextColumn::new(records.column(*column))?, Keys::default());
                (0..records.num_rows()).for_each(|row| keys.add(&column, row));
                keys
            }
            KeyEncoder::Several { columns, schema, rows } => {
                let columns = columns.iter().map(|column| Arc::clone(records.column(*column))).collect();
                let texts = rows.messages(&RecordBatch::try_new(Arc::clone(schema), columns)?)?;
                Keys { is_null: vec![false; texts.ends.len()], texts }
            }
        })
    }
}

/// The keys of the rows of a batch, in one buffer.
#[derive(Default)]
pub struct Keys {
    texts: Messages,
    is_null: Vec<bool>,
}

impl Keys {
    /// In order; `None` where the only column is null.
    pub fn iter(&self) -> impl Iterator<Item = Option<&[u8]>> {
        self.texts.iter().zip(&self.is_null).map(|(key, is_null)| (!is_null).then_some(key))
    }

    fn add(&mut self, column: &TextColumn, row: usize) {
        let (is_null, bytes) = (column.is_null(row), &mut self.texts.bytes);
        match column {
            _ if is_null => {}
            TextColumn::List(..) | TextColumn::Row(..) => write_value(column, row, bytes),
            _ => write_bytes(column, row, bytes),
        }
        self.texts.ends.push((bytes.len(), bytes.len()));
        self.is_null.push(is_null);
    }
}

/// Appends the bytes of a value that is not null.
pub fn write_bytes(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    match column {
        TextColumn::Bytes(values) => out.extend_from_slice(values.value(row)),
        TextColumn::Text(values) => match marked_bytes(values.value(row)) {
            Some(bytes) => out.extend_from_slice(&bytes),
            None => out.extend_from_slice(values.value(row).as_bytes()),
        },
        _ => column.write(row, TimeStyle::Rfc3339, out),
    }
}

/// The bytes that [`weir_operator_api::BadRecord::original_text`] has written in hexadecimal; `None` for
/// other text.
pub fn marked_bytes(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix("\\x")?.as_bytes();
    let (pairs @ [_, ..], []) = digits.as_chunks::<2>() else { return None };
    let byte = |pair: &[u8; 2]| {
        let [high, low] = pair.map(|digit| char::from(digit).to_digit(16));
        u8::try_from(high? * 16 + low?).ok()
    };
    pairs.iter().map(byte).collect()
}

#[cfg(test)]
mod tests {
    use arrow_array::{BinaryArray, Int64Array, StringArray};

    use super::*;

    #[test]
    fn keys_are_the_text_or_the_bytes_of_their_column() {
        let texts = [Some("a\"\n"), Some("\\xff00"), Some("\\x"), Some("\\xf"), Some("\\xgg"), None];
        let rows = RecordBatch::try_from_iter([
            ("text", Arc::new(StringArray::from(texts.to_vec())) as _),
            ("bytes", Arc::new(BinaryArray::from(vec![b"\xff".as_slice(); 6])) as _),
            ("number", Arc::new(Int64Array::from(vec![-7; 6])) as _),
        ])
        .expect("as many of each");
        let keys = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let mut keys = KeyEncoder::new(rows.schema_ref(), &names).expect("they are there");
            keys.keys(&rows).expect("keys").iter().map(|key| key.map(<[u8]>::to_vec)).collect::<Vec<_>>()
        };
        let expected =
            [Some(&b"a\"\n"[..]), Some(&[0xff, 0]), Some(b"\\x"), Some(b"\\xf"), Some(b"\\xgg"), None];
        assert_eq!(keys(&["text"]), expected.map(|key| key.map(<[u8]>::to_vec)));
        assert_eq!(keys(&["bytes"])[0].as_deref(), Some(&b"\xff"[..]));
        assert_eq!(keys(&["number"])[0].as_deref(), Some(&b"-7"[..]));
        assert_eq!(keys(&["number", "text"])[5].as_deref(), Some(&b"{\"number\":-7,\"text\":null}"[..]));
        assert_eq!(keys(&[]).len(), 0);
    }
}
