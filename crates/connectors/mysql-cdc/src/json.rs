//! Prints a JSON value of the log exactly as a query does: a retraction must equal its row. *Pure*.

use mysql_async::binlog::jsonb::{JsonContainer, JsonDom, JsonNumber, JsonScalar};

/// MySQL breaks Base64 into lines of this length.
const BASE64_LINE: usize = 76;

pub fn print(value: JsonDom) -> String {
    match value {
        JsonDom::Container(JsonContainer::Array(items)) => {
            format!("[{}]", items.into_iter().map(print).collect::<Vec<_>>().join(", "))
        }
        JsonDom::Container(JsonContainer::Object(members)) => {
            let mut members = Vec::from_iter(members);
            members.sort_by_key(|(name, _)| name.len());
            let member = |(name, value)| format!("{}: {}", serde_json::Value::String(name), print(value));
            format!("{{{}}}", members.into_iter().map(member).collect::<Vec<_>>().join(", "))
        }
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Decimal(number))) => number.to_string(),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Double(number))) => double(number),
        JsonDom::Scalar(JsonScalar::Opaque(opaque)) => {
            let text = opaque.to_string();
            let (kind, data) = text.rsplit_once(':').unwrap_or_default();
            let lines: Vec<_> = data.as_bytes().chunks(BASE64_LINE).map(String::from_utf8_lossy).collect();
            format!("\"{kind}:{}\"", lines.join("\\n"))
        }
        JsonDom::Scalar(other) => serde_json::Value::from(other).to_string(),
    }
}

fn double(number: f64) -> String {
    match (number.fract() == 0.0, number.abs()) {
        (true, ..1e15) => format!("{number:.1}"),
        (false, 1e-15..) => number.to_string(),
        _ => format!("{number:e}"),
    }
}
