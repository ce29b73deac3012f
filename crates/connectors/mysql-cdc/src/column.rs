//! The types of columns, in the same terms for the catalog and the log, and how keys are compared. *Pure*.

use arrow_schema::{DataType, Field};
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use serde::{Deserialize, Serialize};
use weir_connector_jdbc::mysql_client::showing_bytes_beyond_ascii;
use weir_postgres::values::{fits, suggestion};

use crate::session::{literal, quote};

/// As much of a type as decides its printed values. The numbers are digits after the point.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum Shape {
    Number(u8),
    Float,
    Double,
    Text,
    Json,
    /// With the length to which values are filled up.
    Bytes(u8),
    Date,
    Time(u8),
    Datetime(u8),
    Timestamp(u8),
}

impl Shape {
    /// **Errors**: what to declare instead.
    pub fn check(self, field: &Field) -> Result<(), String> {
        let (name, declared) = (field.name(), field.data_type());
        let in_postgres = match self {
            Shape::Number(0) if *declared == DataType::Boolean => "bool",
            Shape::Number(0) => "int8",
            Shape::Number(_) => "numeric",
            Shape::Float => "float4",
            Shape::Double => "float8",
            Shape::Text if is_set_type(declared) => "_text",
            Shape::Text | Shape::Json => "text",
            Shape::Bytes(_) => "bytea",
            Shape::Date => "date",
            Shape::Time(_) => "time",
            Shape::Datetime(_) | Shape::Timestamp(_) => "timestamp",
        };
        fits(in_postgres, declared)
            .then_some(())
            .ok_or_else(|| format!("declare '{name}' as {}", suggestion(in_postgres)))
    }

    /// Whether a migration from `old` can leave the values as the job has them.
    pub fn keeps(self, old: Shape, declared: &DataType) -> bool {
        match (old, self) {
            (Shape::Number(old), Shape::Number(new)) if *declared != DataType::Utf8 => old <= new,
            (Shape::Time(old), Shape::Time(new))
            | (Shape::Datetime(old), Shape::Datetime(new))
            | (Shape::Timestamp(old), Shape::Timestamp(new)) => old <= new,
            (Shape::Bytes(_), Shape::Bytes(0)) => true,
            _ => old == self,
        }
    }

    /// Makes of a printed value what the decoder takes for the declared type.
    pub fn adapt(self, text: String, declared: &DataType, is_strict: bool) -> Option<String> {
        match (self, declared) {
            (_, DataType::Utf8) => Some(text),
            (_, DataType::List(_)) => Some(labels_as_array(&text)),
            // The decoder refuses it.
            (_, DataType::Boolean) if is_strict && text != "0" && text != "1" => Some(text),
            (_, DataType::Boolean) => Some(if text == "0" { "f" } else { "t" }.to_owned()),
            (Shape::Date | Shape::Datetime(_) | Shape::Timestamp(_), _) if text.contains("-00") => None,
            (Shape::Timestamp(_), _) => Some(text + "+00"),
            _ => Some(text),
        }
    }
}

/// Whether it is `ARRAY<STRING>`, as which a `SET` can be read.
pub fn is_set_type(declared: &DataType) -> bool {
    matches!(declared, DataType::List(item) if *item.data_type() == DataType::Utf8)
}

/// The labels of a `SET`, which cannot contain commas, as PostgreSQL prints an array.
fn labels_as_array(labels: &str) -> String {
    if labels.is_empty() {
        return "{}".to_owned();
    }
    let escaped = labels.replace('\\', r"\\").replace('"', r#"\""#);
    format!(r#"{{"{}"}}"#, escaped.replace(',', r#"",""#))
}

/// The character sets that Weir converts exactly as the server does.
pub fn encoding(character_set: &str) -> Option<&'static Encoding> {
    match character_set {
        "utf8mb4" | "utf8mb3" | "utf8" | "ascii" => Some(UTF_8),
        "latin1" => Some(WINDOWS_1252),
        _ => None,
    }
}

/// A column as the catalog has it.
#[derive(Clone, Debug)]
pub struct Column {
    /// In lower case: MySQL ignores the case of these names.
    pub name: String,
    pub type_name: String,
    pub shape: Shape,
    pub character_set: String,
    pub collation: String,
}

impl Column {
    /// What [`Column::of_catalog`] needs of `information_schema.columns`.
    pub const FACTS: &str = "column_name, data_type, character_set_name, collation_name, \
        COALESCE(numeric_scale, datetime_precision, character_octet_length)";

    pub fn of_catalog(facts: Vec<String>) -> Option<Column> {
        let [name, type_name, character_set, collation, size] = <[String; 5]>::try_from(facts).ok()?;
        let size = size.parse().unwrap_or(0);
        let shape = match type_name.as_str() {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" | "bit" => Shape::Number(0),
            "decimal" => Shape::Number(size),
            "float" => Shape::Float,
            "double" => Shape::Double,
            "json" => Shape::Json,
            "binary" => Shape::Bytes(size),
            "date" => Shape::Date,
            "time" => Shape::Time(size),
            "datetime" => Shape::Datetime(size),
            "timestamp" => Shape::Timestamp(size),
            _ if character_set.is_empty() => Shape::Bytes(0),
            _ => Shape::Text,
        };
        Some(Column { name: name.to_lowercase(), type_name, shape, character_set, collation })
    }

    /// The expression by which a snapshot reads it.
    pub fn selected(&self) -> String {
        let name = quote(&self.name);
        match self.shape {
            // The sum makes a number of bits, and drops the zeros of `ZEROFILL`.
            Shape::Number(_) => name + " + 0",
            _ if self.is_ascii() => showing_bytes_beyond_ascii(&name),
            _ => name,
        }
    }

    fn is_ascii(&self) -> bool {
        self.character_set == "ascii"
    }

    /// The character set in which a selected text is not valid, if any. The server lets a text pass as UTF-8
    /// that encodes a surrogate.
    pub fn violated_character_set(&self, text: &[u8]) -> Option<&'static str> {
        match self.is_ascii() {
            true => (!text.is_ascii()).then_some("ASCII"),
            false => std::str::from_utf8(text).is_err().then_some("UTF-8"),
        }
    }

    /// Whether it is sorted as its printed values are compared.
    pub fn is_ordered(&self) -> bool {
        !matches!(self.type_name.as_str(), "enum" | "set" | "float" | "double" | "bit")
    }

    /// A printed value as an expression that the server compares as it does the column.
    pub fn constant(&self, printed: &str) -> String {
        let text = literal(printed);
        match self.shape {
            Shape::Number(digits) => format!("CAST({text} AS DECIMAL(65, {digits}))"),
            Shape::Text => format!("CONVERT({text} USING {}) COLLATE {}", self.character_set, self.collation),
            Shape::Bytes(_) => format!("UNHEX(SUBSTR({text}, 3))"),
            Shape::Time(_) => format!("CAST({text} AS TIME(6))"),
            _ => format!("CAST({text} AS DATETIME(6))"),
        }
    }
}

/// The condition that one list of expressions sorts after another, in a form that can use an index.
pub fn is_after(left: &[String], right: &[String]) -> String {
    let pairs = left.iter().zip(right).rev();
    pairs.fold("FALSE".to_owned(), |rest, (left, right)| {
        format!("({left} > {right} OR {left} = {right} AND {rest})")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_beyond_ascii_is_not_read_as_a_question_mark() {
        let column = |character_set: &str| {
            let facts = ["n", "varchar", character_set, "", "9"].map(str::to_owned);
            Column::of_catalog(facts.into()).expect("it has all facts")
        };
        let (ascii, unicode) = (column("ascii"), column("utf8mb4"));
        assert_eq!(ascii.selected(), "CONVERT(CAST(`n` AS BINARY) USING latin1)");
        assert_eq!(unicode.selected(), "`n`");
        // The server sends the stored byte E9 as this letter.
        assert_eq!(ascii.violated_character_set("é".as_bytes()), Some("ASCII"));
        assert_eq!(ascii.violated_character_set(b"a?"), None);
        assert_eq!(unicode.violated_character_set("é".as_bytes()), None);
        assert_eq!(unicode.violated_character_set(b"\xED\xA0\x80"), Some("UTF-8"));
    }
}
