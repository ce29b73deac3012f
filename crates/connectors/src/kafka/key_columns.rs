//! Columns that a source reads from the keys of records, and topics that are tables of upserts (pure).
//! `fetched` asks here for the JSON object that a record stands for, and the decoder of the values reads
//! that. It must not know the broker.

use arrow_schema::Schema;
use weir_core::Settings;
use weir_operator_api::json_rows::write_quoted;

use crate::format::messages::{ReadFormat, read_key};

/// What the keys of records mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyColumns {
    /// The columns of the key.
    pub names: Vec<String>,
    /// Whether a record replaces the row of its key, and one without a value deletes it.
    pub is_upsert: bool,
    /// Whether a key is a JSON object. Otherwise it is the text of the one column.
    is_json: bool,
    /// Whether values have the columns of the key too.
    is_in_value: bool,
}

impl KeyColumns {
    /// Reads `upsert`, `key`, `key_format` and `key_in_value`; `None` if keys give no columns.
    pub fn read(settings: &Settings<'_>, format: &ReadFormat, columns: &Schema) -> Option<KeyColumns> {
        let is_upsert = settings.boolean("upsert").unwrap_or(false);
        let is_in_value = settings.boolean("key_in_value").unwrap_or(true);
        if !is_upsert && is_in_value {
            return None;
        }
        if !matches!(format, ReadFormat::Json { .. }) {
            settings.problem("format", "columns are read from keys only where the values are json");
        }
        let names = if is_upsert { read_key(settings, columns) } else { settings.required_texts("key") };
        let is_json = names.len() != 1 || settings.choice("key_format", &["text", "json"]) == Some("json");
        settings.allow("key_format");
        Some(KeyColumns { names, is_upsert, is_json, is_in_value })
    }

    /// The object that a record stands for, where that is not simply its value. A deletion is its key.
    pub fn object(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> Option<Vec<u8>> {
        let Some(value) = value else {
            return self.is_upsert.then(|| key.map(|key| self.of_key(key)).unwrap_or_default());
        };
        if self.is_in_value {
            return None;
        }
        // What is no object stays as it is, so that the decoder refuses it.
        let rest = value.trim_ascii_start().strip_prefix(b"{")?;
        let mut object = self.of_key(key?);
        if object.pop_if(|last| *last == b'}').is_some()
            && !object.trim_ascii_end().ends_with(b"{")
            && !rest.trim_ascii_start().starts_with(b"}")
        {
            object.push(b',');
        }
        object.extend_from_slice(rest);
        Some(object)
    }

    fn of_key(&self, key: &[u8]) -> Vec<u8> {
        let (false, [name], Ok(text)) = (self.is_json, self.names.as_slice(), std::str::from_utf8(key))
        else {
            return key.trim_ascii().to_vec();
        };
        let mut object = vec![b'{'];
        write_quoted(name, &mut object);
        object.push(b':');
        write_quoted(text, &mut object);
        object.push(b'}');
        object
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_its_key_and_its_value_and_a_tombstone_its_key() {
        let object = |(is_upsert, is_json, is_in_value), key: &str, value: Option<&str>| {
            let columns = KeyColumns { names: vec!["id".to_owned()], is_upsert, is_json, is_in_value };
            let object = columns.object(Some(key.as_bytes()), value.map(str::as_bytes));
            object.map_or("as it is".to_owned(), |object| String::from_utf8_lossy(&object).into_owned())
        };
        assert_eq!(object((true, true, true), r#"{"id":1}"#, Some(r#"{"id":1,"n":2}"#)), "as it is");
        assert_eq!(object((true, true, true), r#"{"id":1}"#, None), r#"{"id":1}"#);
        assert_eq!(object((true, false, true), "a\"b", None), r#"{"id":"a\"b"}"#);
        assert_eq!(object((false, true, false), r#"{"id":1}"#, None), "as it is");
        assert_eq!(object((false, true, false), r#"{"id":1}"#, Some(r#" {"n":2}"#)), r#"{"id":1,"n":2}"#);
        assert_eq!(object((true, false, false), "a", Some("{}")), r#"{"id":"a"}"#);
    }
}
