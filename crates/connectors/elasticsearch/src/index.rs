//! The index of a row, by a pattern such as `logs-{region}-{at|yyyy-MM-dd}`. *Pure*.

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Time64MicrosecondType, TimestampMicrosecondType};
use arrow_array::{Array, RecordBatch};
use arrow_schema::{DataType, Schema, TimeUnit};
use chrono::DateTime;
use weir_connector_api::Result;
use weir_connector_spec::time_zone::{LOCAL_COLUMNS, TimeZone};
use weir_core::Settings;
use weir_core::date_pattern::DatePattern;

use crate::id::JavaText;
use crate::settings::plain_column;

const DAY_US: i64 = 86_400_000_000;

/// The setting `index`.
pub struct IndexPattern(Vec<Part>);

enum Part {
    Text(String),
    /// The first characters of a column's value.
    Value(usize, usize),
    /// The time in a column, or else that of the clock.
    Time(Option<usize>, DatePattern, TimeZone),
}

impl IndexPattern {
    /// Reads it, and records problems.
    pub fn read(settings: &Settings<'_>, input: &Schema) -> IndexPattern {
        let (zone, local) =
            (TimeZone::read(settings), settings.texts(LOCAL_COLUMNS.name).unwrap_or_default());
        let Some(pattern) = settings.text("index") else { return IndexPattern(Vec::new()) };
        let (mut parts, mut rest, mut example) = (Vec::new(), pattern.as_str(), String::new());
        while let Some((before, after)) = rest.split_once('{') {
            let Some((inner, after)) = after.split_once('}') else {
                settings.problem("index", "a '{' has no '}'");
                break;
            };
            let (name, form) = inner.split_once('|').map_or((inner, None), |(name, form)| (name, Some(form)));
            let zone = if local.iter().any(|column| column == name) { TimeZone::UTC } else { zone };
            let part = Part::read(settings, input, name, form, zone);
            example += before;
            match &part {
                Some(Part::Time(_, form, _)) => _ = form.write(&DateTime::UNIX_EPOCH, &mut example),
                _ => example.push('x'),
            }
            parts.extend([Part::Text(before.to_owned())].into_iter().chain(part));
            rest = after;
        }
        parts.push(Part::Text(rest.to_owned()));
        if let Err(reason) = check_name(&(example + rest)) {
            settings.problem("index", reason);
        }
        IndexPattern(parts)
    }

    /// The columns that it depends on; `None` stands for the clock.
    pub fn inputs(&self) -> impl Iterator<Item = Option<usize>> {
        self.0.iter().filter_map(|part| match part {
            Part::Text(_) => None,
            Part::Value(column, _) => Some(Some(*column)),
            Part::Time(column, ..) => Some(*column),
        })
    }

    /// A function that writes the index of a row into an empty text, or says why the row has none.
    pub fn namer(
        &self,
        rows: &RecordBatch,
        now_us: i64,
    ) -> Result<impl Fn(usize, &mut String) -> Result<(), String>> {
        let texts = self.0.iter().map(|part| match part {
            Part::Value(column, _) => JavaText::new(rows.column(*column)).map(Some),
            _ => Ok(None),
        });
        let texts = texts.collect::<Result<Vec<_>>>()?;
        Ok(move |row, out: &mut String| {
            for (part, text) in self.0.iter().zip(&texts) {
                match part {
                    Part::Text(text) => out.push_str(text),
                    Part::Value(column, _) | Part::Time(Some(column), ..)
                        if rows.column(*column).is_null(row) =>
                    {
                        out.push_str("null")
                    }
                    Part::Value(column, length) => {
                        let (column, mut value) = (rows.column(*column), Vec::new());
                        match column.data_type() {
                            // Flink shows the numbers in which it keeps these.
                            DataType::Date32 => value = (time_us(column, row) / DAY_US).to_string().into(),
                            DataType::Time64(_) => value = (time_us(column, row) / 1000).to_string().into(),
                            _ => text.iter().for_each(|text| text.write(row, &mut value)),
                        }
                        out.extend(String::from_utf8_lossy(&value).chars().take(*length));
                    }
                    Part::Time(column, form, zone) => {
                        let time = column.map_or(now_us, |column| time_us(rows.column(column), row));
                        let time = DateTime::from_timestamp_micros(time.saturating_add(zone.offset(time)));
                        _ = form.write(&time.ok_or("the time of its index is out of range")?, out);
                    }
                }
            }
            match self.0.as_slice() {
                [_] => Ok(()),
                [Part::Text(first), ..] if first.is_empty() && out.starts_with('.') => {
                    Err(format!("'{out}' begins with a dot, as the server's own indexes do"))
                }
                _ => check_name(out),
            }
        })
    }
}

impl Part {
    /// What stands in braces; `None` after recording a problem.
    fn read(
        settings: &Settings<'_>,
        input: &Schema,
        name: &str,
        form: Option<&str>,
        zone: TimeZone,
    ) -> Option<Part> {
        let is_clock = matches!(name.replace(' ', "").to_lowercase().as_str(), "now()" | "current_timestamp");
        let column = if is_clock { None } else { Some(plain_column(settings, "index", input, name)?) };
        let refuse = |reason: String| settings.problem("index", reason);
        let (usual, zone) = match (column.map(|column| input.field(column).data_type()), form) {
            (Some(_), None) => return Some(Part::Value(column?, usize::MAX)),
            (Some(DataType::Date32), _) => ("yyyy_MM_dd", TimeZone::UTC),
            (Some(DataType::Time64(TimeUnit::Microsecond)), _) => ("HH_mm_ss", TimeZone::UTC),
            (Some(DataType::Timestamp(TimeUnit::Microsecond, _)), _) if zone == TimeZone::UTC => {
                ("yyyy_MM_dd_HH_mm_ss", zone)
            }
            (Some(DataType::Timestamp(TimeUnit::Microsecond, _)) | None, _) => ("", zone),
            (_, Some(length)) => {
                let wrong = |_| {
                    refuse(format!("a date pattern needs a DATE, TIME or TIMESTAMP, and '{name}' is none"))
                };
                return Some(Part::Value(column?, length.parse().map_err(wrong).ok()?));
            }
        };
        let form = match form.filter(|form| !form.is_empty()).unwrap_or(usual) {
            "" => Err(format!("give a date pattern, as in {{{name}|yyyy-MM-dd}}")),
            form => DatePattern::parse(form, "QYwe"),
        };
        Some(Part::Time(column, form.map_err(refuse).ok()?, zone))
    }
}

fn time_us(column: &dyn Array, row: usize) -> i64 {
    match column.data_type() {
        DataType::Date32 => i64::from(column.as_primitive::<Date32Type>().value(row)).saturating_mul(DAY_US),
        DataType::Time64(_) => column.as_primitive::<Time64MicrosecondType>().value(row),
        _ => column.as_primitive::<TimestampMicrosecondType>().value(row),
    }
}

/// Refuses what names no index, or what the server would take for an expression. An alias may have capitals.
pub fn check_name(name: &str) -> Result<(), String> {
    let reason = match name.chars().find(|mark| "\\/*?\"<>| ,#:".contains(*mark)) {
        Some(mark) => format!("it has '{mark}'"),
        None if name.starts_with(['_', '-', '+']) => "it begins with '_', '-' or '+'".to_owned(),
        None if name.len() > 255 => "it has over 255 bytes".to_owned(),
        None if matches!(name, "" | "." | "..") => "it is too short".to_owned(),
        None => return Ok(()),
    };
    Err(format!("'{name:.255}' cannot be the name of an index: {reason}"))
}
