//! Reads the schema that Kafka Connect puts into each event: it has the units of times and the scales of
//! decimals (pure).
//!
//! **Source**: Debezium's "Data type mappings", and the logical types of Kafka Connect.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_schema::{DataType, Fields};
use serde_json::Value;

use crate::json::scan::{ScanResult, fault, skip_value};
use crate::names::are_equal_in_any_case;

/// Schemas that are remembered. A source meets one per table and version.
const KNOWN_MAX: usize = 64;

/// What the values of a field mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// Just what JSON says.
    Plain,
    /// Days since 1970.
    Date,
    /// Since midnight, with so many units per second.
    Time(i64),
    /// Since 1970, with so many units per second.
    Timestamp(i64),
    /// The digits as bytes in Base64; so many of them come after the point.
    Decimal(i64),
    Items(Box<Meaning>),
    /// One for each field of the column's `ROW`.
    Fields(Vec<Meaning>),
}

/// The schemas that a decoder has met, the newest first. An event's schema is mostly larger than the rest of
/// it, and is passed over by one comparison.
pub(super) struct KnownSchemas {
    columns: Fields,
    known: VecDeque<(Vec<u8>, Arc<[Meaning]>)>,
}

impl KnownSchemas {
    pub(super) fn new(columns: Fields) -> KnownSchemas {
        KnownSchemas { columns, known: VecDeque::new() }
    }

    /// What the schema at `at` says of each column, and the offset after it. `is_of_row`: it describes a row
    /// instead of an event.
    pub(super) fn read(
        &mut self,
        line: &[u8],
        at: usize,
        is_of_row: bool,
    ) -> ScanResult<(Arc<[Meaning]>, usize)> {
        if let Some((text, meanings)) = self.known.iter().find(|(text, _)| line[at..].starts_with(text)) {
            return Ok((Arc::clone(meanings), at + text.len()));
        }
        let end = skip_value(line, at)?;
        let Ok(schema @ Value::Object(_)) = serde_json::from_slice(&line[at..end]) else {
            return fault("expected the schema of the event", at);
        };
        let of_event = || field(&schema, "after").or_else(|| field(&schema, "before"));
        let row = if is_of_row { &schema } else { of_event().unwrap_or(&Value::Null) };
        let meanings: Arc<[Meaning]> = of_fields(row, &self.columns).into();
        self.known.truncate(KNOWN_MAX - 1);
        self.known.push_front((line[at..end].to_vec(), Arc::clone(&meanings)));
        Ok((meanings, end))
    }
}

fn field<'s>(of: &'s Value, name: &str) -> Option<&'s Value> {
    let fields = of["fields"].as_array()?;
    let is_in_any_case = |field: &&Value| {
        field["field"].as_str().is_some_and(|own| are_equal_in_any_case(own.as_bytes(), name.as_bytes()))
    };
    fields.iter().find(|field| field["field"] == name).or_else(|| fields.iter().find(is_in_any_case))
}

fn of_fields(schema: &Value, columns: &Fields) -> Vec<Meaning> {
    let of =
        |name: &str, to: &DataType| field(schema, name).map_or(Meaning::Plain, |field| meaning(field, to));
    columns.iter().map(|column| of(column.name(), column.data_type())).collect()
}

fn meaning(schema: &Value, column: &DataType) -> Meaning {
    let name = schema["name"].as_str().unwrap_or_default();
    let packages = ["io.debezium.time.", "org.apache.kafka.connect.data."];
    match (packages.iter().find_map(|package| name.strip_prefix(package)), column) {
        (Some("Date"), _) => Meaning::Date,
        (Some("Time"), _) => Meaning::Time(1_000),
        (Some("MicroTime" | "MicroDuration"), _) => Meaning::Time(1_000_000),
        (Some("NanoTime" | "NanoDuration"), _) => Meaning::Time(1_000_000_000),
        (Some("Timestamp"), _) => Meaning::Timestamp(1_000),
        (Some("MicroTimestamp"), _) => Meaning::Timestamp(1_000_000),
        (Some("NanoTimestamp"), _) => Meaning::Timestamp(1_000_000_000),
        (Some("Decimal"), _) => {
            let scale = &schema["parameters"]["scale"];
            let scale = scale.as_i64().or_else(|| scale.as_str()?.parse().ok());
            scale.map_or(Meaning::Plain, Meaning::Decimal)
        }
        (_, DataType::List(item)) => Meaning::Items(Box::new(meaning(&schema["items"], item.data_type()))),
        (_, DataType::Struct(fields)) => Meaning::Fields(of_fields(schema, fields)),
        _ => Meaning::Plain,
    }
}
