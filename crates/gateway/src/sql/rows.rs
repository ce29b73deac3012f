//! Columns and rows as Flink's SQL Gateway writes them (pure). Workers send each value as text, and a nested
//! one as JSON lists of texts. Flink's JSON has no maps with other keys than texts, so those are arrays of
//! rows.

use base64::Engine;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weir_client::results::shown;
use weir_core::hex;
use weir_graph::time_zone::TimeZone;
use weir_proto::v1;
use weir_sql::{Column, SqlType};

/// A key of a map that is NULL, as in Flink.
const NULL_KEY: &str = "null";

/// The JDBC driver wants `JSON`, and the SQL client `PLAIN_TEXT`.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum RowFormat {
    #[default]
    #[serde(alias = "json")]
    Json,
    #[serde(alias = "plain_text")]
    PlainText,
    /// As `PLAIN_TEXT`, but a null is null. Flink has no such format.
    TextOrNull,
}

pub(super) fn column(column: &Column) -> Value {
    let mut logical_type = logical_type(&column.sql_type);
    logical_type["nullable"] = json!(column.is_nullable || column.sql_type == SqlType::Null);
    json!({"name": column.name, "logicalType": logical_type, "comment": null})
}

fn logical_type(of: &SqlType) -> Value {
    let (name, mut more) = match of {
        SqlType::Boolean => ("BOOLEAN", json!({})),
        SqlType::TinyInt => ("TINYINT", json!({})),
        SqlType::SmallInt => ("SMALLINT", json!({})),
        SqlType::Int => ("INTEGER", json!({})),
        SqlType::BigInt | SqlType::IntervalDayTime | SqlType::IntervalYearMonth => ("BIGINT", json!({})),
        SqlType::Float => ("FLOAT", json!({})),
        SqlType::Double => ("DOUBLE", json!({})),
        SqlType::Decimal(precision, scale) => ("DECIMAL", json!({"precision": precision, "scale": scale})),
        // Flink's JDBC driver cannot read a result with the type NULL.
        SqlType::String | SqlType::Variant | SqlType::Null => ("VARCHAR", json!({"length": i32::MAX})),
        SqlType::Bytes | SqlType::Bitmap => ("VARBINARY", json!({"length": i32::MAX})),
        SqlType::Date => ("DATE", json!({})),
        SqlType::Time(digits) => ("TIME_WITHOUT_TIME_ZONE", json!({"precision": digits})),
        SqlType::Timestamp(digits) => ("TIMESTAMP_WITHOUT_TIME_ZONE", json!({"precision": digits})),
        SqlType::TimestampLtz(digits) => ("TIMESTAMP_WITH_LOCAL_TIME_ZONE", json!({"precision": digits})),
        SqlType::Array(item) => ("ARRAY", json!({"elementType": logical_type(item)})),
        SqlType::Row(fields) | SqlType::Structured(_, fields) => {
            let fields = fields.iter().map(|(name, of)| json!({"name": name, "fieldType": logical_type(of)}));
            ("ROW", json!({"fields": Value::from_iter(fields)}))
        }
        SqlType::Map(..) | SqlType::Multiset(_) => match of.entry().expect("it has entries") {
            (key @ SqlType::String, value) => {
                ("MAP", json!({"keyType": logical_type(key), "valueType": logical_type(value)}))
            }
            (key, value) => return logical_type(&SqlType::entries(key, value)),
        },
    };
    (more["type"], more["nullable"]) = (json!(name), json!(true));
    more
}

pub(super) fn row(row: &v1::ResultRow, columns: &[Column], format: RowFormat, zone: TimeZone) -> Value {
    let field = |(value, Column { sql_type, .. }): (&v1::ResultValue, &Column)| {
        let sent = match value {
            v1::ResultValue { is_null: true, .. } => Value::Null,
            _ if sql_type.parts().is_empty() => json!(value.text),
            _ => serde_json::from_str(&value.text).unwrap_or_else(|_| json!(value.text)),
        };
        match format {
            RowFormat::Json => typed(&sent, sql_type),
            RowFormat::PlainText if value.is_null => json!("<NULL>"),
            RowFormat::TextOrNull if value.is_null => Value::Null,
            RowFormat::PlainText | RowFormat::TextOrNull => json!(plain(&sent, sql_type, zone)),
        }
    };
    let kind = row.change().as_str_name().trim_start_matches("ROW_CHANGE_");
    json!({"kind": kind, "fields": Value::from_iter(row.values.iter().zip(columns).map(field))})
}

fn typed(sent: &Value, of: &SqlType) -> Value {
    use SqlType::*;
    match (sent, of, of.entry()) {
        (Value::Array(entries), _, Some((String, value))) => entries
            .iter()
            .map(|entry| (entry[0].as_str().unwrap_or(NULL_KEY), typed(&entry[1], value)))
            .collect(),
        (Value::Array(_), _, Some((key, value))) => typed(sent, &SqlType::entries(key, value)),
        (Value::Array(items), Array(item), _) => items.iter().map(|one| typed(one, item)).collect(),
        (Value::Array(values), Row(fields) | Structured(_, fields), _) => {
            values.iter().zip(fields).map(|(one, (name, of))| (name.as_str(), typed(one, of))).collect()
        }
        (Value::String(text), Boolean, _) => json!(text.eq_ignore_ascii_case("true")),
        // A decimal stays text, which keeps all its digits. So do NaN and the infinities.
        (Value::String(_), Decimal(..) | String | Variant | Time(_), _) => sent.clone(),
        (Value::String(text), Timestamp(_), _) => json!(with_whole_year(text.trim_end_matches('Z'))),
        (Value::String(text), Date | TimestampLtz(_), _) => json!(with_whole_year(text)),
        (Value::String(text), Bytes | Bitmap, _) => {
            json!(base64::engine::general_purpose::STANDARD.encode(hex::decode(text).unwrap_or_default()))
        }
        // serde_json may read the last digit of a fraction wrongly.
        (Value::String(text), Float | Double, _) => text
            .parse()
            .ok()
            .and_then(serde_json::Number::from_f64)
            .map_or_else(|| sent.clone(), Value::Number),
        (Value::String(text), ..) => serde_json::from_str(text).unwrap_or_else(|_| sent.clone()),
        _ => sent.clone(),
    }
}

/// Java reads a negative year only with four digits or more.
fn with_whole_year(text: &str) -> String {
    let negative = text.strip_prefix('-').and_then(|rest| rest.split_once('-'));
    negative.map_or_else(|| text.to_owned(), |(year, rest)| format!("-{year:0>4}-{rest}"))
}

fn plain(sent: &Value, of: &SqlType, zone: TimeZone) -> String {
    let joined = |parts: Vec<String>| parts.join(", ");
    match (sent, of, of.entry()) {
        (Value::Array(entries), _, Some((key, value))) => {
            let entry =
                |entry: &Value| format!("{}={}", plain(&entry[0], key, zone), plain(&entry[1], value, zone));
            format!("{{{}}}", joined(entries.iter().map(entry).collect()))
        }
        (Value::Array(items), SqlType::Array(item), _) => {
            format!("[{}]", joined(items.iter().map(|one| plain(one, item, zone)).collect()))
        }
        (Value::Array(values), ..) => {
            format!(
                "({})",
                joined(values.iter().zip(of.parts()).map(|(one, of)| plain(one, of, zone)).collect())
            )
        }
        (Value::String(text), ..) => shown(text, of, zone).unwrap_or_else(|| text.clone()),
        _ => "NULL".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nulls_and_negative_years_are_written_as_the_jdbc_driver_reads_them() {
        assert_eq!(logical_type(&SqlType::Null)["type"], "VARCHAR");
        let map = SqlType::map(&SqlType::String, &SqlType::Int);
        assert_eq!(typed(&json!([[null, "1"], ["", "2"]]), &map), json!({"null": 1, "": 2}));
        assert_eq!(typed(&json!("-2-01-23T01:23:45Z"), &SqlType::Timestamp(0)), "-0002-01-23T01:23:45");
    }

    #[test]
    fn values_have_their_types_or_flinks_text() {
        let (text, stamp) = (SqlType::String, SqlType::Timestamp(3));
        let pair = SqlType::Row(vec![("at".to_owned(), stamp), ("raw".to_owned(), SqlType::Bytes)]);
        let cases = [
            (SqlType::BigInt, "9007199254740993", json!(9_007_199_254_740_993_i64), "9007199254740993"),
            (text.clone(), "[1]", json!("[1]"), "[1]"),
            (SqlType::Double, "NaN", json!("NaN"), "NaN"),
            (
                SqlType::Decimal(30, 2),
                "12345678901234567890.10",
                json!("12345678901234567890.10"),
                "12345678901234567890.10",
            ),
            (
                SqlType::map(&text, &SqlType::Boolean),
                r#"[["a","true"],["b",null]]"#,
                json!({"a": true, "b": null}),
                "{a=TRUE, b=NULL}",
            ),
            (
                SqlType::map(&SqlType::Int, &text),
                r#"[["1","a"]]"#,
                json!([{"key": 1, "value": "a"}]),
                "{1=a}",
            ),
            (
                SqlType::Array(Box::new(pair)),
                r#"[["2024-01-02T03:04:05.6Z","ff00"]]"#,
                json!([{"at": "2024-01-02T03:04:05.6", "raw": "/wA="}]),
                "[(2024-01-02 03:04:05.600, x'ff00')]",
            ),
        ];
        for (sql_type, sent, as_json, as_text) in cases {
            let values = vec![v1::ResultValue { text: sent.to_owned(), is_null: false }];
            let sent = v1::ResultRow { change: v1::RowChange::UpdateAfter.into(), values };
            let columns = [Column { name: "c".to_owned(), sql_type, is_nullable: true }];
            let written = |format| row(&sent, &columns, format, TimeZone::parse("UTC").expect("a zone"));
            assert_eq!(written(RowFormat::Json), json!({"kind": "UPDATE_AFTER", "fields": [as_json]}));
            assert_eq!(written(RowFormat::PlainText)["fields"], json!([as_text]));
        }
    }
}
