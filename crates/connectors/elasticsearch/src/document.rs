//! What the sink decides from the old document itself. *Pure*.
//!
//! The server's merge keeps a key that has left a map, and rounds decimals to doubles.

use std::collections::BTreeMap;

use arrow_array::cast::AsArray;
use arrow_array::types::Decimal128Type;
use arrow_array::{Array, RecordBatch};
use arrow_schema::DataType;
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};
use weir_core::data_type::map_value;

use crate::piece::{NOTE, quoted};

/// So many digits survive in a double.
const DOUBLE_DIGITS: u8 = 15;

/// The values of an array, or the names and values of an object, as spelled: numbers keep all digits.
pub fn members(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = json;
    std::iter::from_fn(move || {
        let next = rest.trim_ascii_start().get(1..)?.trim_ascii_start();
        let mut values = Deserializer::from_slice(next).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        rest = &next[values.byte_offset()..];
        Some(&next[..values.byte_offset()])
    })
}

/// The fields of an object.
pub fn fields(json: &[u8]) -> BTreeMap<String, &[u8]> {
    let mut members = members(json);
    std::iter::from_fn(|| serde_json::from_slice(members.next()?).ok().zip(members.next())).collect()
}

fn may_suffer(of: &DataType) -> bool {
    match of {
        _ if map_value(of).is_some() => true,
        DataType::Struct(fields) => fields.iter().any(|field| may_suffer(field.data_type())),
        DataType::List(item) => may_suffer(item.data_type()),
        DataType::Decimal128(digits, _) => *digits > DOUBLE_DIGITS,
        _ => false,
    }
}

/// A function that gives the note for the document of a row; see [`crate::piece::Change::whole`].
pub fn whole_columns(rows: &RecordBatch) -> impl Fn(usize) -> Option<Vec<u8>> {
    let all = rows.schema_ref().fields().iter().zip(rows.columns());
    let columns = Vec::from_iter(all.filter(|(field, _)| may_suffer(field.data_type())));
    let names = Value::from_iter(columns.iter().map(|(field, _)| field.name().as_str())).to_string();
    move |row| {
        // Sums have a wide type, and mostly few digits.
        let suffers = columns.iter().any(|(_, column)| {
            let decimals = column.as_primitive_opt::<Decimal128Type>();
            column.is_valid(row)
                && decimals.is_none_or(|of| of.value(row).unsigned_abs() >= 10_u128.pow(DOUBLE_DIGITS.into()))
        });
        suffers.then(|| [&[NOTE], names.as_bytes()].concat())
    }
}

/// Whether JSON has a number that the server's merge would round. That keeps whole numbers.
pub fn has_wide_number(json: &[u8]) -> bool {
    let digits = |number: &str| {
        let mantissa = number.chars().take_while(|of| !matches!(of, 'e' | 'E'));
        String::from_iter(mantissa.filter(char::is_ascii_digit)).trim_matches('0').to_owned()
    };
    let (mut is_text, mut is_escaped) = (false, false);
    let numbers = json.split(|byte| {
        is_text ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_text || !matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')
    });
    numbers.filter(|of| of.len() > DOUBLE_DIGITS.into()).map(String::from_utf8_lossy).any(|number| {
        number.contains(['.', 'e', 'E'])
            && number.parse::<f64>().is_ok_and(|double| digits(&format!("{double:e}")) != digits(&number))
    })
}

/// Whether a document replaces each field that the documents of an index can have, by its `mappings`.
pub fn covers(document: &[u8], mappings: &Value) -> bool {
    let (own, dynamic) = (fields(document), &mappings["dynamic"]);
    let is_replaced = |(name, mapped): (&String, &Value)| {
        let is_plain = |kind| !matches!(kind, "object" | "nested" | "flattened" | "flat_object");
        mapped["type"].as_str().is_some_and(is_plain) && own.get(name).is_some_and(|of| !of.starts_with(b"{"))
    };
    (dynamic.is_null() || dynamic == "true" || dynamic == "strict")
        && mappings["runtime"].is_null()
        && mappings["properties"].as_object().is_some_and(|all| all.iter().all(is_replaced))
}

/// Merges objects as the server does, but replaces the fields in the list `whole`.
pub fn merge(old: &[u8], new: &[u8], whole: &[u8]) -> Vec<u8> {
    if !old.starts_with(b"{") || !new.starts_with(b"{") {
        return new.to_vec();
    }
    let (mut old, mut all) = (fields(old), Vec::new());
    for (name, value) in fields(new) {
        let (before, name) = (old.remove(&name), quoted(&name));
        let before = before.filter(|_| members(whole).all(|of| of != name)).unwrap_or_default();
        all.push([name, merge(before, value, &[])].join(&b':'));
    }
    all.extend(old.into_iter().map(|(name, value)| [&quoted(&name), value].join(&b':')));
    let mut merged = [&b"{"[..], &all.join(&b','), b"}"].concat();
    // Line breaks of another writer would end the line of a request.
    merged.retain(|byte| *byte != b'\n');
    merged
}

/// Whether a document is of another key with the same id. Then one of its values is longer, and one shorter.
pub fn is_of_other_key(old: &[u8], key: &[u8]) -> bool {
    let Ok(lengths) = serde_json::from_slice::<BTreeMap<String, usize>>(key) else { return false };
    let fields = fields(old);
    let orders = Vec::from_iter(lengths.iter().filter_map(|(name, length)| {
        let json = fields.get(name)?;
        Some(serde_json::from_slice::<String>(json).map_or(json.len(), |text| text.len()).cmp(length))
    }));
    orders.iter().any(|order| order.is_lt()) && orders.iter().any(|order| order.is_gt())
}
