//! What change events say besides their rows, under the keys that Flink has for it (pure).

use arrow_array::ArrayRef;
use arrow_schema::DataType;
use weir_connector_api::{OperatorError, Result};
use weir_core::data_type;

use super::Envelope;
use super::envelope::fields;
use crate::column::ColumnBuilder;
use crate::convert::Conversion;
use crate::json::decode::inner_value;
use crate::json::scan::{integer, skip_space};
use crate::text::timestamp_from_millis;

/// A part of an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EnvelopeField {
    /// Its key among the metadata of a record.
    pub key: &'static str,
    /// Its type, as a column declares it.
    pub type_name: &'static str,
    /// The fields that lead to it.
    path: &'static [&'static str],
    /// Of a time: the milliseconds of its unit.
    unit_ms: i64,
}

const fn field(key: &'static str, type_name: &'static str, path: &'static [&'static str]) -> EnvelopeField {
    EnvelopeField { key, type_name, path, unit_ms: 1 }
}

const DEBEZIUM: &[EnvelopeField] = &[
    field("value.ingestion-timestamp", "TIMESTAMP", &["ts_ms"]),
    field("value.source.timestamp", "TIMESTAMP", &["source", "ts_ms"]),
    field("value.source.database", "STRING", &["source", "db"]),
    field("value.source.schema", "STRING", &["source", "schema"]),
    field("value.source.table", "STRING", &["source", "table"]),
];
const CANAL: &[EnvelopeField] = &[
    field("value.database", "STRING", &["database"]),
    field("value.table", "STRING", &["table"]),
    field("value.sql-type", "MAP<STRING, INT>", &["sqlType"]),
    field("value.pk-names", "ARRAY<STRING>", &["pkNames"]),
    field("value.ingestion-timestamp", "TIMESTAMP", &["ts"]),
    field("value.event-timestamp", "TIMESTAMP", &["es"]),
];
const MAXWELL: &[EnvelopeField] = &[
    field("value.database", "STRING", &["database"]),
    field("value.table", "STRING", &["table"]),
    field("value.primary-key-columns", "ARRAY<STRING>", &["primary_key_columns"]),
    EnvelopeField { unit_ms: 1_000, ..field("value.ingestion-timestamp", "TIMESTAMP", &["ts"]) },
];

impl Envelope {
    /// What its events have besides their rows.
    pub fn metadata(self) -> &'static [EnvelopeField] {
        match self {
            Envelope::Debezium => DEBEZIUM,
            Envelope::DebeziumKey => &[],
            Envelope::Canal => CANAL,
            Envelope::Maxwell => MAXWELL,
        }
    }
}

impl EnvelopeField {
    /// The type of its column.
    pub fn data_type(self) -> DataType {
        data_type::parse(self.type_name).expect("the tables above name types")
    }

    /// Whether all events of one row have the same value here.
    pub fn is_constant(self) -> bool {
        self.type_name == "STRING"
    }

    /// Its values in the events with which these lines begin. It is null where an event lacks it, or has a
    /// value of another type.
    ///
    /// **Errors**: internal only.
    pub fn column<'a>(self, lines: impl Iterator<Item = &'a [u8]>) -> Result<ArrayRef> {
        let mut column = ColumnBuilder::new(&self.data_type())
            .ok_or_else(|| OperatorError::internal(format!("'{}' cannot be read", self.key)))?;
        for (row, line) in lines.enumerate() {
            let read = self.find(line).and_then(|at| match &mut column {
                ColumnBuilder::Timestamp(times) => {
                    let millis = integer(line, at).ok()?.0.checked_mul(self.unit_ms)?;
                    timestamp_from_millis(millis).map(|time| times.push(time))
                }
                column => inner_value(column, line, at, Conversion::None).map(drop).ok(),
            });
            if read.is_none() {
                column.truncate(row);
                column.push_null();
            }
        }
        Ok(column.finish()?)
    }

    /// Where its value begins. An event with its schema has it in `payload`.
    fn find(self, line: &[u8]) -> Option<usize> {
        let within = |at: usize, name: &&str| fields(line, at, [name]).ok()?.0[0];
        let (first, rest) = self.path.split_first()?;
        let ([own, payload], _) = fields(line, skip_space(line, 0), [first, "payload"]).ok()?;
        rest.iter().try_fold(own.or_else(|| within(payload?, first))?, within)
    }
}
