//! How a sink spells values in JSON and CSV where its readers want another text than the usual one: the
//! settings `timestamps`, `omit_nulls`, `null` and those of the syntax of CSV. Sinks get their text encoders
//! here. It must not know where the bytes go.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef, ListArray, RecordBatch, StructArray, TimestampMicrosecondArray};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema, TimeUnit};
use weir_connector_api::Result;
use weir_core::{Settings, Value};

use crate::csv::{CsvHeader, CsvMarks};
use crate::messages::{EncodeMessages, Messages};
use crate::text::{TimeStyle, write_timestamp};
use crate::{Encode, csv, json};

/// How values are spelled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spelling {
    /// By the name of a column, or the path of a field within one: `trip.start`.
    timestamps: BTreeMap<String, TimestampPattern>,
    marks: CsvMarks,
    /// Whether JSON leaves out the fields that are null.
    pub(crate) omits_nulls: bool,
}

/// The text of a timestamp: `yyyy-MM-dd HH:mm:ss.SSSZ` and its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimestampPattern {
    between: u8,
    digits: usize,
    has_zone: bool,
}

impl TimestampPattern {
    fn parse(pattern: &str) -> Option<TimestampPattern> {
        let (between, rest) = pattern.strip_prefix("yyyy-MM-dd")?.split_once("HH:mm:ss")?;
        let fraction = rest.strip_suffix('Z').unwrap_or(rest);
        let [between @ (b' ' | b'T')] = *between.as_bytes() else { return None };
        let digits = fraction.len().saturating_sub(1);
        (fraction != "." && ".SSSSSSSSS".starts_with(fraction)).then_some(TimestampPattern {
            between,
            digits,
            has_zone: rest.ends_with('Z'),
        })
    }

    fn texts(self, times: &TimestampMicrosecondArray) -> ArrayRef {
        let mut texts = StringBuilder::with_capacity(times.len(), 24 * times.len());
        let (mut text, mut written) = (String::new(), Vec::new());
        // Neighbours often share their second, and so the beginning of their text.
        let (mut last_second, mut second_len) = (None, 0);
        for time in times {
            let Some(time) = time else {
                texts.append_null();
                continue;
            };
            let micros = time.rem_euclid(1_000_000);
            let second = time.saturating_sub(micros);
            if last_second.replace(second) != Some(second) {
                written.clear();
                write_timestamp(second, TimeStyle::Rfc3339, &mut written);
                let spelled = |byte: &u8| char::from(if *byte == b'T' { self.between } else { *byte });
                text.clear();
                text.extend(written.iter().filter(|byte| **byte != b'Z').map(spelled));
                text.extend((self.digits > 0).then_some('.'));
                second_len = text.len();
            }
            text.truncate(second_len);
            let mut rest = micros;
            for _ in 0..self.digits {
                text.push(char::from(b'0' + (rest / 100_000) as u8));
                rest = rest % 100_000 * 10;
            }
            text.extend(self.has_zone.then_some('Z'));
            texts.append_value(&text);
        }
        Arc::new(texts.finish())
    }
}

impl Spelling {
    /// Reads the settings that a format has, after recording problems.
    pub fn read(settings: &Settings<'_>, format: &str) -> Spelling {
        let mut spelling = Spelling::default();
        if format == "csv" {
            let null = settings.text("null").unwrap_or_default();
            spelling.marks = CsvMarks { syntax: csv::read_syntax(settings), null };
        }
        spelling.omits_nulls = format == "json" && settings.boolean("omit_nulls").unwrap_or(false);
        if !matches!(format, "csv" | "json") || settings.nested("timestamps").is_none() {
            return spelling;
        }
        for (path, pattern) in settings.get("timestamps").and_then(Value::as_map).into_iter().flatten() {
            match pattern.as_text().and_then(TimestampPattern::parse) {
                Some(pattern) => _ = spelling.timestamps.insert(path.clone(), pattern),
                None => settings.problem(
                    &format!("timestamps.{path}"),
                    "expected 'yyyy-MM-dd HH:mm:ss', with T for the blank, .S to .SSSSSSSSS and Z by choice",
                ),
            }
        }
        spelling
    }

    /// Records a problem for each name in `timestamps` that is no timestamp of the input.
    pub fn check(&self, settings: &Settings<'_>, input: &Schema) {
        for name in self.unused(input) {
            settings.problem("timestamps", format!("the input has no TIMESTAMP '{name}'"));
        }
    }

    /// The names in `timestamps` that are no timestamp among these columns.
    pub fn unused(&self, columns: &Schema) -> Vec<&String> {
        fn has(of: &DataType, path: &str, wanted: &str) -> bool {
            match of {
                DataType::Timestamp(..) => path == wanted,
                DataType::List(item) => has(item.data_type(), path, wanted),
                DataType::Struct(fields) => fields
                    .iter()
                    .any(|field| has(field.data_type(), &format!("{path}.{}", field.name()), wanted)),
                _ => false,
            }
        }
        let is_used = |name: &str| columns.fields().iter().any(|of| has(of.data_type(), of.name(), name));
        self.timestamps.keys().filter(|name| !is_used(name)).collect()
    }

    /// An encoder of JSON lines.
    pub fn json(&self, schema: &Schema) -> Spelled<json::Encoder> {
        let encoder = json::Encoder::new(schema);
        let encoder = if self.omits_nulls { encoder.omitting_nulls() } else { encoder };
        Spelled { spelling: self.clone(), encoder }
    }

    /// An encoder of CSV.
    pub fn csv(&self, schema: &Schema, header: CsvHeader) -> Spelled<csv::Encoder> {
        Spelled {
            spelling: self.clone(),
            encoder: csv::Encoder::new(schema, header).with(self.marks.clone()),
        }
    }

    /// The rows with texts in the place of the timestamps that have a pattern.
    fn rows(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        if self.timestamps.is_empty() || rows.num_columns() == 0 {
            return Ok(rows.clone());
        }
        let (fields, columns) = self.fields("", rows.schema_ref().fields(), rows.columns())?;
        Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
    }

    fn fields(&self, prefix: &str, fields: &Fields, columns: &[ArrayRef]) -> Result<(Fields, Vec<ArrayRef>)> {
        let spelled = fields.iter().zip(columns).map(|(field, column)| {
            let column = self.column(&format!("{prefix}{}", field.name()), column)?;
            Ok((retyped(field, &column), column))
        });
        let (fields, columns): (Vec<FieldRef>, Vec<ArrayRef>) = spelled.collect::<Result<_>>()?;
        Ok((fields.into(), columns))
    }

    fn column(&self, path: &str, column: &ArrayRef) -> Result<ArrayRef> {
        Ok(match (column.data_type(), self.timestamps.get(path)) {
            (DataType::Timestamp(TimeUnit::Microsecond, _), Some(pattern)) => {
                pattern.texts(column.as_primitive::<TimestampMicrosecondType>())
            }
            (DataType::List(item), _) => {
                let list = column.as_list::<i32>();
                let (items, nulls) = (self.column(path, list.values())?, list.nulls().cloned());
                Arc::new(ListArray::try_new(retyped(item, &items), list.offsets().clone(), items, nulls)?)
            }
            (DataType::Struct(fields), _) => {
                let (fields, columns) =
                    self.fields(&format!("{path}."), fields, column.as_struct().columns())?;
                Arc::new(StructArray::try_new(fields, columns, column.nulls().cloned())?)
            }
            _ => Arc::clone(column),
        })
    }
}

fn retyped(field: &Field, column: &ArrayRef) -> FieldRef {
    Arc::new(Field::new(field.name(), column.data_type().clone(), true))
}

/// An encoder that spells timestamps as the user wants them.
pub struct Spelled<E> {
    spelling: Spelling,
    encoder: E,
}

impl<E: Encode> Encode for Spelled<E> {
    fn header(&mut self, out: &mut Vec<u8>) {
        self.encoder.header(out);
    }

    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        self.encoder.rows(&self.spelling.rows(rows)?, out)
    }
}

impl<E: EncodeMessages> EncodeMessages for Spelled<E> {
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages> {
        self.encoder.messages(&self.spelling.rows(rows)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::columns;
    use crate::{Decode, DecodePosition};

    #[test]
    fn timestamps_of_one_second_keep_their_own_fractions() {
        let pattern = TimestampPattern::parse("yyyy-MM-dd HH:mm:ss.SSSSSSSZ").expect("it is one");
        let times = [Some(1_123_456), Some(1_000_009), None, Some(1_900_000), Some(2_000_000), Some(-1)];
        let texts = pattern.texts(&times.into_iter().collect());
        let expected = [
            Some("1970-01-01 00:00:01.1234560Z"),
            Some("1970-01-01 00:00:01.0000090Z"),
            None,
            Some("1970-01-01 00:00:01.9000000Z"),
            Some("1970-01-01 00:00:02.0000000Z"),
            Some("1969-12-31 23:59:59.9999990Z"),
        ];
        assert_eq!(texts.as_string::<i32>().iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn timestamps_nulls_and_items_are_spelled_as_the_settings_say() {
        let schema = columns(&["t TIMESTAMP", "r ROW<at TIMESTAMP, n INT>", "a ARRAY<STRING>", "s STRING"]);
        let text = r#"{"t":"1969-12-31T23:59:59.12Z","r":{"at":0,"n":1},"a":["x",null],"s":"a|b\nc"}
            {"s":"NULL"}"#;
        let mut decoder = json::Decoder::new(schema.clone(), 1000).expect("types fit");
        decoder.decode(text.as_bytes(), &mut DecodePosition::default(), 9, &mut Vec::new()).expect("decodes");
        let rows = decoder.take().expect("a batch");
        let times = [("t", "yyyy-MM-dd HH:mm:ss.SSS".into()), ("r.at", "yyyy-MM-ddTHH:mm:ssZ".into())];
        let marks = [("delimiter", "|"), ("item_delimiter", ";"), ("null", "NULL")];
        let mut fields: BTreeMap<_, _> = marks.map(|(name, text)| (name.to_owned(), text.into())).into();
        fields.insert("timestamps".to_owned(), Value::from(times));
        let settings = Settings::new("out", &fields);
        let (spelling, mut out) = (Spelling::read(&settings, "csv"), Vec::new());
        spelling.check(&settings, &schema);
        assert_eq!(settings.finish(), []);
        spelling.json(&schema).rows(&rows, &mut out).expect("encodes");
        spelling.csv(&schema, CsvHeader::None).rows(&rows, &mut out).expect("encodes");
        expect_test::expect![[r#"
            {"t":"1969-12-31 23:59:59.120","r":{"at":"1970-01-01T00:00:00Z","n":1},"a":["x",null],"s":"a|b\nc"}
            {"t":null,"r":null,"a":null,"s":"NULL"}
            1969-12-31 23:59:59.120|1970-01-01T00:00:00Z;1|x;NULL|"a|b
            c"
            NULL|NULL|NULL|"NULL"
        "#]]
        .assert_eq(&String::from_utf8_lossy(&out));
        let messages = spelling.csv(&schema, CsvHeader::None).messages(&rows).expect("encodes");
        assert_eq!(messages.iter().count(), 2, "a line end within a field ends no message");
    }
}
