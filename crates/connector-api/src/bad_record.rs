//! Bad records: rows that cannot be processed. They go to the dead-letter output and are never dropped
//! silently.

use weir_core::{SourceRecord, hex};

use crate::equal_items::source_and_reason;

/// A record that an operator or source could not process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRecord {
    /// Page in `docs/errors`, like `bad-record-json`.
    pub code: &'static str,
    /// What is wrong with it, for a person.
    pub message: String,
    /// The file or generator that it came from, where known.
    pub source: Option<String>,
    /// Its line (from 1) or offset, where known.
    pub position: Option<i64>,
    /// The record as it arrived, encoded by [`BadRecord::original_text`], so that it can be replayed. Only
    /// the beginning of a line that was too long to be read.
    pub original: Option<String>,
    /// The row as JSON, or what a sink has made of it, if `original` is the record that the row was made of.
    pub refused: Option<String>,
}

/// Most bytes that a bad record keeps of a line that was too long to be read.
pub const BEGINNING_BYTES_MAX: usize = 64 * 1024;

/// Prefix of a record that is not UTF-8. Its bytes follow in hexadecimal, as PostgreSQL writes them.
const HEX_MARK: &str = "\\x";
/// What follows the beginning of a record, before and after its length.
const REST_MARK: (&str, &str) = (" ... (", " bytes in all)");

impl BadRecord {
    /// A row that an operator or sink refuses, as `refused`. It stands for its record if that is not known.
    pub fn of_row(
        (code, message): (&'static str, String),
        refused: Option<&[u8]>,
        record: Option<SourceRecord<'_>>,
    ) -> BadRecord {
        let original = refused.map(BadRecord::original_text);
        BadRecord { code, message, source: None, position: None, original, refused: None }.made_of(record)
    }

    /// The same refused row, with the record that it was made of.
    pub fn made_of(self, record: Option<SourceRecord<'_>>) -> BadRecord {
        let Some(record) = record else { return self };
        let (source, message) = source_and_reason(record.source, self.message);
        BadRecord {
            message,
            source: Some(source.to_owned()),
            position: Some(record.position),
            original: record.original.map(BadRecord::original_text).or_else(|| self.original.clone()),
            refused: Some(self.original.unwrap_or_default()),
            ..self
        }
    }

    /// Encodes a record as text that [`BadRecord::original_bytes`] decodes to the same bytes: the text itself
    /// if it is UTF-8, else `\x` and the bytes in hexadecimal. Records in Latin-1 once got replacement
    /// characters and could not be replayed.
    pub fn original_text(bytes: &[u8]) -> String {
        match std::str::from_utf8(bytes) {
            Ok(text) if !is_marked(text) && !is_beginning(text) => text.to_owned(),
            _ => format!("{HEX_MARK}{}", hex::encode(bytes)),
        }
    }

    /// Shows the beginning of a line of `len` bytes that was too long to be read.
    pub fn beginning_text(beginning: &[u8], len: u64) -> String {
        let shown = &beginning[..beginning.len().min(BEGINNING_BYTES_MAX)];
        if len <= shown.len() as u64 {
            return BadRecord::original_text(shown);
        }
        let (before, after) = REST_MARK;
        format!("{}{before}{len}{after}", String::from_utf8_lossy(shown))
    }

    /// The bytes of a record from its [`BadRecord::original_text`]; `None` if only the beginning was kept.
    pub fn original_bytes(text: &str) -> Option<Vec<u8>> {
        if !is_marked(text) {
            return (!is_beginning(text)).then(|| text.as_bytes().to_vec());
        }
        hex::decode(&text[HEX_MARK.len()..])
    }
}

/// Whether a text looks as if [`BadRecord::original_text`] had written it in hexadecimal.
fn is_marked(text: &str) -> bool {
    text.strip_prefix(HEX_MARK).is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a text ends as [`BadRecord::beginning_text`] ends one that it has cut.
fn is_beginning(text: &str) -> bool {
    let number = text.strip_suffix(REST_MARK.1).and_then(|text| text.rsplit_once(REST_MARK.0));
    number.is_some_and(|(_, number)| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn text_stays_text_and_other_bytes_are_marked() {
        assert_eq!(BadRecord::original_text("{\"a\": \"Köln\"".as_bytes()), "{\"a\": \"Köln\"");
        assert_eq!(BadRecord::original_text(b"K\xf6ln"), "\\x4bf66c6e");
        let long = "x".repeat(BEGINNING_BYTES_MAX + 1);
        assert_eq!(BadRecord::original_text(long.as_bytes()), long, "a record that was read is kept whole");
        let beginning = BadRecord::beginning_text(long.as_bytes(), 70_000);
        assert!(beginning.ends_with("x ... (70000 bytes in all)"));
        assert_eq!(BadRecord::original_bytes(&beginning), None, "what is not whole is not replayed");
    }

    proptest! {
        #[test]
        fn original_bytes_come_back(bytes in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..20),
            "\\\\x[0-9a-f]{0,4}".prop_map(String::into_bytes),
            Just(b"x ... (7 bytes in all)".to_vec()),
        ]) {
            prop_assert_eq!(BadRecord::original_bytes(&BadRecord::original_text(&bytes)), Some(bytes));
        }
    }
}
