//! The zones in which the timestamps of a source read a text without an offset (pure).

use std::collections::BTreeMap;

use arrow_schema::Schema;
use weir_connector_spec::time_zone::{COLUMN_ZONES, TimeZone};
use weir_core::{Settings, Value};

use crate::column::ColumnBuilder;

/// The names of zones, by the paths of timestamps. Others are in UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColumnZones(BTreeMap<String, String>);

impl ColumnZones {
    /// Reads the setting `time_zones`, after recording problems. It may name columns that are not read.
    pub fn read(settings: &Settings<'_>) -> ColumnZones {
        let mut zones = BTreeMap::new();
        if settings.nested(COLUMN_ZONES.name).is_none() {
            return ColumnZones(zones);
        }
        for (path, zone) in settings.get(COLUMN_ZONES.name).and_then(Value::as_map).into_iter().flatten() {
            match zone.as_text().filter(|name| TimeZone::parse(name).is_some()) {
                Some(name) => _ = zones.insert(path.clone(), name.to_owned()),
                None => settings.problem(
                    &format!("{}.{path}", COLUMN_ZONES.name),
                    "expected a zone such as Europe/Berlin or +08:00",
                ),
            }
        }
        ColumnZones(zones)
    }

    /// Gives the builders of the columns of a schema their zones.
    pub(crate) fn apply(&self, schema: &Schema, columns: &mut [ColumnBuilder]) {
        for (field, column) in schema.fields().iter().zip(columns) {
            column.set_zones(field.name(), &|path| TimeZone::parse(self.0.get(path)?));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::Conversion;
    use crate::notation::Notation;
    use crate::schema::columns;
    use crate::{Decode, DecodePosition, Encode, csv, json};

    fn in_berlin(paths: &[&str]) -> ColumnZones {
        ColumnZones(paths.iter().map(|path| ((*path).to_owned(), "Europe/Berlin".to_owned())).collect())
    }

    fn read(mut decoder: impl Decode, text: &str) -> String {
        let (mut bad, mut out) = (Vec::new(), Vec::new());
        decoder.decode(text.as_bytes(), &mut DecodePosition::default(), 1000, &mut bad).expect("decodes");
        let rows = decoder.take().expect("a batch");
        json::Encoder::new(rows.schema_ref()).rows(&rows, &mut out).expect("encodes");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn text_of_json_without_an_offset_is_in_the_zone_of_its_path() {
        let schema = columns(&["t TIMESTAMP", "wall TIMESTAMP", "r ROW<a ARRAY<TIMESTAMP>>"]);
        let line = |end: &str| {
            let time = format!("\"2026-07-01 23:30:00.000{end}\"");
            format!("{{\"t\":{time},\"wall\":{time},\"r\":{{\"a\":[{time}]}}}}\n")
        };
        let row = |hour: u8| {
            let time = format!("\"2026-07-01T{hour}:30:00Z\"");
            format!("{{\"t\":{time},\"wall\":\"2026-07-01T23:30:00Z\",\"r\":{{\"a\":[{time}]}}}}\n")
        };
        let decoder =
            json::Decoder::new(schema, 1000).expect("types fit").in_zones(&in_berlin(&["t", "r.a"]));
        assert_eq!(read(decoder, &(line("") + &line("Z")).repeat(50)), (row(21) + &row(23)).repeat(50));
    }

    #[test]
    fn text_of_csv_without_an_offset_is_in_the_zone_in_any_notation() {
        let options = csv::CsvOptions {
            syntax: csv::CsvSyntax::default(),
            null: None,
            conversion: Conversion::None,
            zones: in_berlin(&["t"]),
            quoted_newlines: true,
            line_bytes_max: 1000,
        };
        let decoder = csv::Decoder::new(columns(&["t TIMESTAMP"]), options).expect("types fit");
        let text = "2026-07-01 23:30:00\n2026-07-01T21:30Z\n01.07.2026 23:30\n01.07.2026 22:30+01:00\n";
        let found = read(decoder.with_notation(&Notation::default()), text);
        assert_eq!(found, "{\"t\":\"2026-07-01T21:30:00Z\"}\n".repeat(4));
    }
}
