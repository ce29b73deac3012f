//! Columns as the key of a record, and single columns as the value of a header. `sink` and `envelope` use it,
//! and `key_columns` shares its setting.
//!
//! Kafka knows only bytes here. `kafka_source` shows what is no text as `\\x` and hexadecimal digits, and
//! such text becomes the same bytes again: a copied record has its old key, and so its old partition.

use std::sync::Arc;

use arrow_array::{Array, RecordBatch, make_array};
use arrow_schema::{FieldRef, Schema, SchemaRef};
use weir_connector_api::Result;
use weir_connector_api::json_rows::write_value;
use weir_connector_api::text::{TextColumn, TimeStyle};
use weir_core::{Settings, Value, hex};
use weir_formats::messages::{EncodeMessages, Messages, WriteFormat};

/// The setting that says how keys are written: a word, or a map with the settings of a format.
pub const KEY_FORMAT: &str = "key_format";

/// Reads `key_format` if it is a map. `read` gets the map and the names that keys have for these columns, and
/// gives the format. Returns that, and the names.
pub fn read_own_format<F>(
    settings: &Settings<'_>,
    columns: &[String],
    read: impl FnOnce(&Settings<'_>, &[String]) -> Option<F>,
) -> Option<(Option<F>, Vec<String>)> {
    settings.get(KEY_FORMAT).and_then(Value::as_map)?;
    let own = settings.nested(KEY_FORMAT)?;
    let prefix = own.text("prefix").unwrap_or_default();
    let name = |column: &String| {
        let name = column.strip_prefix(&prefix).filter(|name| !name.is_empty());
        if name.is_none() {
            own.problem("prefix", format!("expected '{prefix}' and a name, but the key has '{column}'"));
        }
        name.unwrap_or(column).to_owned()
    };
    let names: Vec<String> = columns.iter().map(name).collect();
    let is_known = !own.has("format") || own.choice("format", &["json", "csv", "avro"]).is_some();
    let format = is_known.then(|| read(&own, &names)).flatten();
    settings.absorb(own.finish());
    Some((format, names))
}

/// How a sink writes keys that are more than the text of one column.
#[derive(Clone, Debug)]
pub struct KeyFormat {
    /// The format.
    pub format: WriteFormat,
    /// The names that keys have for their columns.
    pub field_names: Vec<String>,
    /// The columns that keys cannot be without. A schema of Avro says so, and is a part of each key. So it
    /// must not follow from the input: two jobs would write one key in two ways.
    pub not_null: Vec<String>,
}

impl KeyFormat {
    /// These columns of the input, as keys have them.
    pub fn fields(&self, input: &Schema, key: &[String]) -> Schema {
        let field = |(column, name): (&String, &String)| {
            let field = input.field_with_name(column).ok()?.clone();
            Some(field.with_name(name).with_nullable(!self.not_null.contains(column)))
        };
        Schema::new(key.iter().zip(&self.field_names).filter_map(field).collect::<Vec<_>>())
    }
}

/// Makes keys of some columns.
pub enum KeyEncoder {
    /// Records have no key.
    None,
    /// The value of this column.
    One(usize),
    /// Columns in a format.
    Formatted {
        /// The columns.
        columns: Vec<usize>,
        /// Their schema.
        schema: SchemaRef,
        /// Writes them.
        rows: Box<dyn EncodeMessages>,
    },
}

impl KeyEncoder {
    /// Makes keys of the columns with these names. Without a format there is at most one.
    ///
    /// **Errors**: those of a registry; internal: a column is missing.
    pub async fn new(input: &Schema, names: &[String], format: Option<&KeyFormat>) -> Result<KeyEncoder> {
        let columns = names.iter().map(|name| input.index_of(name)).collect::<Result<Vec<_>, _>>()?;
        Ok(match (columns.first(), format) {
            (None, _) => KeyEncoder::None,
            (Some(column), None) => KeyEncoder::One(*column),
            (Some(_), Some(format)) => {
                let schema = Arc::new(format.fields(input, names));
                KeyEncoder::Formatted { rows: format.format.encoder(&schema).await?, schema, columns }
            }
        })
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
            KeyEncoder::Formatted { columns, schema, rows } => {
                let mut is_null = vec![false; records.num_rows()];
                let column = |(column, field): (&usize, &FieldRef)| {
                    let column = records.column(*column);
                    if field.is_nullable() || column.null_count() == 0 {
                        return Ok(Arc::clone(column));
                    }
                    (0..column.len()).for_each(|row| is_null[row] |= column.is_null(row));
                    column.to_data().into_builder().nulls(None).build().map(make_array)
                };
                let columns = columns.iter().zip(schema.fields()).map(column).collect::<Result<_, _>>()?;
                Keys { texts: rows.messages(&RecordBatch::try_new(Arc::clone(schema), columns)?)?, is_null }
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
    /// In order; `None` where the only column is null, or one that must not be.
    pub fn iter(&self) -> impl Iterator<Item = Option<&[u8]>> {
        self.texts.iter().zip(&self.is_null).map(|(key, is_null)| (!is_null).then_some(key))
    }

    /// Why the format has no form for the key of a row.
    pub fn refusal(&self, row: usize) -> Option<&String> {
        self.texts.refused.get(&row).filter(|_| !self.is_null[row])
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

/// The bytes that [`weir_connector_api::BadRecord::original_text`] has written in hexadecimal; `None` for
/// other text.
pub fn marked_bytes(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x")?).filter(|bytes| !bytes.is_empty())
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
            let (format, not_null) = (WriteFormat::Json(Default::default()), names.iter().skip(2).cloned());
            let json = KeyFormat { format, field_names: names.clone(), not_null: not_null.collect() };
            let keys = KeyEncoder::new(rows.schema_ref(), &names, (names.len() > 1).then_some(&json));
            let mut keys = crate::tests::tokio_run(keys).expect("they are there");
            keys.keys(&rows).expect("keys").iter().map(|key| key.map(<[u8]>::to_vec)).collect::<Vec<_>>()
        };
        let expected =
            [Some(&b"a\"\n"[..]), Some(&[0xff, 0]), Some(b"\\x"), Some(b"\\xf"), Some(b"\\xgg"), None];
        assert_eq!(keys(&["text"]), expected.map(|key| key.map(<[u8]>::to_vec)));
        assert_eq!(keys(&["bytes"])[0].as_deref(), Some(&b"\xff"[..]));
        assert_eq!(keys(&["number"])[0].as_deref(), Some(&b"-7"[..]));
        assert_eq!(keys(&["number", "text"])[5].as_deref(), Some(&b"{\"number\":-7,\"text\":null}"[..]));
        let with_text = keys(&["number", "bytes", "text"]);
        assert!(with_text[4].is_some() && with_text[5].is_none(), "the third column must not be null");
        assert_eq!(keys(&[]).len(), 0);
    }
}
