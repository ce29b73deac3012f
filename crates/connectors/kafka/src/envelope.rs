//! What a record has beside key and value: time, partition and headers. `sink` takes them from columns that
//! the user names.

use std::collections::BTreeSet;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, Int64Array, ListArray, RecordBatch};
use arrow_schema::{DataType, Schema};
use weir_connector_api::Result;
use weir_connector_api::text::{TextColumn, can_write};
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_core::settings::nearest;
use weir_core::{Settings, Value};

use crate::keys::write_bytes;
use crate::{headers, records};

/// The columns that a user names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnvelopeSettings {
    /// The time of a record.
    pub timestamp: Option<String>,
    /// Its partition.
    pub partition: Option<String>,
    /// Its headers.
    pub headers: Option<HeaderSettings>,
}

/// Where headers come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderSettings {
    /// A column with all of them, as `kafka_source` gives it.
    All(String),
    /// A column for each name.
    Each(Vec<(String, String)>),
}

impl EnvelopeSettings {
    /// Reads `timestamp`, `partition` and `headers`, after recording problems.
    pub fn read(settings: &Settings<'_>) -> EnvelopeSettings {
        let headers = match settings.get("headers") {
            Some(Value::Map(named)) => settings.nested("headers").map(|columns| {
                let each = named.keys().map(|name| (name.clone(), columns.text(name).unwrap_or_default()));
                let each = each.collect();
                settings.absorb(columns.finish());
                HeaderSettings::Each(each)
            }),
            _ => settings.text("headers").map(HeaderSettings::All),
        };
        EnvelopeSettings {
            timestamp: settings.text("timestamp"),
            partition: settings.text("partition"),
            headers,
        }
    }

    /// Records a problem for each column that the input does not have, or that has another type.
    pub fn check(&self, settings: &Settings<'_>, input: &Schema) {
        let column = |field: &str, name: &str, fits: fn(&DataType) -> bool, expected: &str| match input
            .field_with_name(name)
        {
            Err(_) => {
                let near = nearest(name, input.fields().iter().map(|field| field.name().as_str()));
                settings.problem_near(field, format!("there is no column '{name}'"), near);
            }
            Ok(found) if !fits(found.data_type()) => {
                let found = weir_core::data_type::name(found.data_type());
                settings.problem(field, format!("column '{name}' is {found}: expected {expected}"));
            }
            Ok(_) => {}
        };
        if let Some(name) = &self.timestamp {
            column("timestamp", name, |of| matches!(of, DataType::Timestamp(..)), "TIMESTAMP");
        }
        if let Some(name) = &self.partition {
            column("partition", name, DataType::is_integer, "a whole number");
        }
        match &self.headers {
            Some(HeaderSettings::All(name)) => {
                let expected = "ARRAY<ROW<key STRING, value STRING>>, or a map like 'trace: trace_id'";
                column("headers", name, headers::is_headers, expected);
            }
            Some(HeaderSettings::Each(each)) => {
                let check = |(header, name): &(String, String)| {
                    column(&format!("headers.{header}"), name, can_write, "a type with a text");
                };
                each.iter().for_each(check);
            }
            None => {}
        }
    }

    /// Columns that are not part of the value: they only say where it goes and what comes with it.
    pub fn beside_value(&self) -> BTreeSet<&str> {
        let headers: Vec<&str> = match &self.headers {
            Some(HeaderSettings::All(name)) => vec![name],
            Some(HeaderSettings::Each(each)) => each.iter().map(|(_, name)| name.as_str()).collect(),
            None => Vec::new(),
        };
        headers.into_iter().chain(self.partition.as_deref()).collect()
    }

    /// The greatest partition that a row asks for.
    pub fn last_partition(&self, rows: &RecordBatch) -> Option<i64> {
        let named =
            arrow_cast::cast(rows.column_by_name(self.partition.as_ref()?)?, &DataType::Int64).ok()?;
        named.as_primitive::<Int64Type>().iter().flatten().max()
    }

    /// The envelopes of a batch.
    ///
    /// **Errors**: internal ones; the columns were checked.
    pub fn of(&self, rows: &RecordBatch) -> Result<Envelopes> {
        let column = |name: &String| {
            Ok::<_, weir_connector_api::OperatorError>(rows.column(rows.schema().index_of(name)?))
        };
        let cast = |name: &String, to: &DataType| {
            Ok::<_, weir_connector_api::OperatorError>(arrow_cast::cast(column(name)?, to)?)
        };
        let times = self.timestamp.as_ref().map(|name| cast(name, &event_time_type())).transpose()?;
        let partitions = self.partition.as_ref().map(|name| cast(name, &DataType::Int64)).transpose()?;
        let headers = match &self.headers {
            None => HeaderColumns::None,
            Some(HeaderSettings::All(name)) => HeaderColumns::All(column(name)?.as_list::<i32>().clone()),
            Some(HeaderSettings::Each(each)) => {
                let each =
                    each.iter().map(|(header, name)| Ok((header.clone(), TextColumn::new(column(name)?)?)));
                HeaderColumns::Each(each.collect::<Result<_>>()?)
            }
        };
        Ok(Envelopes {
            times: times.map(|times| times.as_primitive().clone()),
            partitions: partitions.map(|partitions| partitions.as_primitive::<Int64Type>().clone()),
            headers,
            scratch: Vec::new(),
        })
    }
}

/// The envelopes of the rows of a batch.
pub struct Envelopes {
    times: Option<EventTimeArray>,
    partitions: Option<Int64Array>,
    headers: HeaderColumns,
    scratch: Vec<u8>,
}

enum HeaderColumns {
    None,
    All(ListArray),
    Each(Vec<(String, TextColumn)>),
}

impl Envelopes {
    /// The time that a row gives its record. **Units**: milliseconds since 1970.
    pub fn time_ms(&self, row: usize) -> Option<i64> {
        let times = self.times.as_ref()?;
        times.is_valid(row).then(|| times.value(row).div_euclid(1000))
    }

    /// The partition that a row asks for.
    pub fn partition(&self, row: usize) -> Option<i64> {
        let partitions = self.partitions.as_ref()?;
        partitions.is_valid(row).then(|| partitions.value(row))
    }

    /// The headers of a row, as they are written ahead. A null gives no header.
    pub fn headers(&mut self, row: usize) -> Vec<u8> {
        let mut written = Vec::new();
        match &self.headers {
            HeaderColumns::None => {}
            HeaderColumns::All(column) => {
                headers::of_row(column, row, |name, value| records::write_header(name, value, &mut written));
            }
            HeaderColumns::Each(each) => {
                for (name, column) in each.iter().filter(|(_, column)| !column.is_null(row)) {
                    self.scratch.clear();
                    write_bytes(column, row, &mut self.scratch);
                    records::write_header(name, Some(&self.scratch), &mut written);
                }
            }
        }
        written
    }
}
