//! Columns that a source reads from the keys of records, and topics that are tables of upserts (pure).
//! `fetched` asks here for the JSON object that a record stands for, and the decoder of the values reads
//! that. It must not know the broker.

use arrow_schema::{DataType, Field, Schema};
use weir_core::Settings;
use weir_core::settings::nearest;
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
    /// Whether that column is a number or a boolean, whose text is JSON without quotes.
    is_bare: bool,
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
        for name in names.iter().filter(|name| !is_upsert && columns.field_with_name(name).is_err()) {
            let near = nearest(name, columns.fields().iter().map(|field| field.name().as_str()));
            settings.problem_near("key", format!("there is no column '{name}'"), near);
        }
        let first = names.first().and_then(|name| columns.field_with_name(name).ok()).map(Field::data_type);
        let is_bare = first.is_some_and(|of| of.is_numeric() || *of == DataType::Boolean);
        Some(KeyColumns { names, is_upsert, is_json, is_bare, is_in_value })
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
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
        match self.is_bare && key.iter().all(is_word) {
            true => object.extend_from_slice(key),
            false => write_quoted(text, &mut object),
        }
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
            let names = vec!["id".to_owned()];
            let columns = KeyColumns { names, is_upsert, is_json, is_bare: false, is_in_value };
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

    fn read(key: &str, switch: (&str, bool)) -> (Option<KeyColumns>, Vec<String>) {
        let map = [("key".to_owned(), key.into()), (switch.0.to_owned(), weir_core::Value::Bool(switch.1))];
        let map = map.into();
        let settings = Settings::new("in", &map);
        let format = ReadFormat::Json { refuses_unknown: false, conversion: Default::default() };
        let read = KeyColumns::read(&settings, &format, &crate::format::schema::columns(&["id BIGINT"]));
        (read, settings.finish().into_iter().map(|problem| problem.reason).collect())
    }

    /// As a text it did not fit its column, so that no row of such a topic was ever deleted.
    #[test]
    fn key_that_is_the_text_of_a_number_is_that_number() {
        let columns = read("id", ("upsert", true)).0.expect("keys give columns");
        assert_eq!(columns.object(Some(b"-7"), None).as_deref(), Some(&br#"{"id":-7}"#[..]));
        assert_eq!(columns.object(Some(b"7,\"n\":1"), None).as_deref(), Some(&br#"{"id":"7,\"n\":1"}"#[..]));
    }

    #[test]
    fn key_without_a_column_is_refused() {
        assert_eq!(read("idd", ("key_in_value", false)).1, ["there is no column 'idd'"]);
    }
}
