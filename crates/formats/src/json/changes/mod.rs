//! Change events in JSON, as Debezium, Canal and Maxwell write them. [`crate::changes`] says which rows they
//! make.
//!
//! ```text
//! decode     lines -> rows of a changelog
//! envelope   a line -> the operation, and where the rows and their values are
//! connect    the schema within an event of Debezium -> what its numbers and bytes mean
//! values     values -> columns, where databases spell them otherwise than plain JSON
//! metadata   what an event says besides its rows
//! ```

mod connect;
mod decode;
pub(super) mod envelope;
mod metadata;
mod values;

use std::collections::BTreeMap;

use arrow_schema::Schema;
use regex::bytes::Regex;
use weir_core::settings::nearest;
use weir_core::{ChangeKind, Settings, Value};

pub use decode::ChangeDecoder;
pub use metadata::EnvelopeField;

use crate::convert::Conversion;
use crate::zones::ColumnZones;

/// The setting with the unit of times that are bare numbers.
const TIME_UNIT: &str = "time_unit";
/// Its words, each with its units per second.
const TIME_UNITS: [(&str, i64); 3] = [("millis", 1_000), ("micros", 1_000_000), ("nanos", 1_000_000_000)];
/// The settings that choose among the events of a topic, in the order of [`ChangeOptions::includes`].
const INCLUDES: [&str; 2] = ["include_database", "include_table"];

/// How an event is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Envelope {
    /// `{"op":"u","before":{..},"after":{..}}`, maybe as the `payload` beside its `schema`.
    Debezium,
    /// The key of a record of Debezium, maybe with its schema. It stands for the deletion of its row.
    DebeziumKey,
    /// `{"type":"UPDATE","data":[{..},..],"old":[{..},..]}`, where every value is a text.
    Canal,
    /// `{"type":"update","data":{..},"old":{..}}`.
    Maxwell,
}

impl Envelope {
    /// The envelope of the format with this name, if it is one of these.
    pub fn of_format(name: &str) -> Option<Envelope> {
        match name {
            "debezium-json" => Some(Envelope::Debezium),
            "canal-json" => Some(Envelope::Canal),
            "maxwell-json" => Some(Envelope::Maxwell),
            _ => None,
        }
    }

    fn is_of_debezium(self) -> bool {
        matches!(self, Envelope::Debezium | Envelope::DebeziumKey)
    }
}

/// How change events are read.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangeOptions {
    /// How they are built.
    pub envelope: Envelope,
    /// What becomes of values that do not have the type of their column.
    pub conversion: Conversion,
    /// The zones of times without an offset.
    pub zones: ColumnZones,
    /// By column, for times whose event does not name a unit. **Units**: so many make a second.
    pub time_units: BTreeMap<String, i64>,
    /// Regular expressions for the database and the table of the events that are read.
    pub includes: [Option<String>; 2],
}

impl ChangeOptions {
    /// Reads the settings of a format with this envelope, after recording problems.
    pub fn read(settings: &Settings<'_>, envelope: Envelope, columns: &Schema) -> ChangeOptions {
        let include = |field| {
            let pattern = if envelope.is_of_debezium() { None } else { settings.text(field) }?;
            whole_name(&pattern).inspect_err(|error| settings.problem(field, error.to_string())).ok()?;
            Some(pattern)
        };
        ChangeOptions {
            envelope,
            conversion: Conversion::read(settings),
            zones: ColumnZones::read(settings),
            time_units: read_time_units(settings, columns),
            includes: INCLUDES.map(include),
        }
    }
}

/// Matches names that the pattern covers from their beginning to their end.
fn whole_name(pattern: &str) -> Result<Regex, regex::Error> {
    // Alone first: the parentheses around it could pair with wrong ones.
    Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")))
}

/// Reads one unit for all columns, or a map from columns to their units.
fn read_time_units(settings: &Settings<'_>, columns: &Schema) -> BTreeMap<String, i64> {
    let unit = |settings: &Settings<'_>, field: &str| {
        let word = settings.choice(field, &TIME_UNITS.map(|(word, _)| word))?;
        TIME_UNITS.iter().find(|(known, _)| *known == word).map(|(_, units)| *units)
    };
    let names = || columns.fields().iter().map(|field| field.name().as_str());
    let given = settings.get(TIME_UNIT).and_then(Value::as_map);
    let Some((given, own)) = given.and_then(|given| Some((given, settings.nested(TIME_UNIT)?))) else {
        let of_all = unit(settings, TIME_UNIT);
        return names().filter_map(|name| Some((name.to_owned(), of_all?))).collect();
    };
    for name in given.keys().filter(|name| columns.field_with_name(name).is_err()) {
        settings.problem_near(TIME_UNIT, format!("there is no column '{name}'"), nearest(name, names()));
    }
    let units = given.keys().filter_map(|name| Some((name.clone(), unit(&own, name)?))).collect();
    settings.absorb(own.finish());
    units
}

/// Appends Debezium's event of a change of `row`, a JSON object. As in Flink, an update is a deletion and a
/// creation: its two halves need not be in one batch.
pub fn write_event(kind: ChangeKind, row: &[u8], event: &mut Vec<u8>) {
    let (start, end) = match kind {
        ChangeKind::Insert | ChangeKind::UpdateAfter => (r#"{"before":null,"after":"#, r#","op":"c"}"#),
        ChangeKind::UpdateBefore | ChangeKind::Delete => (r#"{"before":"#, r#","after":null,"op":"d"}"#),
    };
    [start.as_bytes(), row, end.as_bytes()].iter().for_each(|part| event.extend_from_slice(part));
}

#[cfg(test)]
mod tests;
