//! Converts reports into Arrow columns, and malformed ones into bad records. The reader calls it once per
//! batch.

use std::fmt::Write;
use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_connector_api::BadRecord;
use weir_core::batch::event_time_type;

use super::places::REGIONS;
use super::truck::TruckStatus;

/// One report. **Units**: milliseconds since the start of the stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    pub(super) received_ms: i64,
    pub(super) event_ms: i64,
    pub(super) planned_arrival_ms: i64,
    pub(super) lat: f64,
    pub(super) lon: f64,
    pub(super) truck: u32,
    pub(super) leg: u32,
    pub(super) remaining_m: u32,
    pub(super) speed_tenths: u16,
    /// Where the text of a malformed report is cut off, in 256ths of its length; 0 for a valid one.
    pub(super) cut: u8,
    pub(super) region: u8,
    pub(super) to: u8,
    pub(super) cruise_kmh: u8,
    pub(super) status: TruckStatus,
}

/// One column of the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FleetColumn {
    TruckId,
    ShipmentId,
    Region,
    Lat,
    Lon,
    SpeedKmh,
    Status,
    PlannedArrival,
    DestLat,
    DestLon,
    RemainingKm,
    RemainingM,
    CruiseKmh,
    EventTime,
    ReceivedAt,
}

impl FleetColumn {
    pub(super) const ALL: [FleetColumn; 15] = [
        FleetColumn::TruckId,
        FleetColumn::ShipmentId,
        FleetColumn::Region,
        FleetColumn::Lat,
        FleetColumn::Lon,
        FleetColumn::SpeedKmh,
        FleetColumn::Status,
        FleetColumn::PlannedArrival,
        FleetColumn::DestLat,
        FleetColumn::DestLon,
        FleetColumn::RemainingKm,
        FleetColumn::RemainingM,
        FleetColumn::CruiseKmh,
        FleetColumn::EventTime,
        FleetColumn::ReceivedAt,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            FleetColumn::TruckId => "truck_id",
            FleetColumn::ShipmentId => "shipment_id",
            FleetColumn::Region => "region",
            FleetColumn::Lat => "lat",
            FleetColumn::Lon => "lon",
            FleetColumn::SpeedKmh => "speed_kmh",
            FleetColumn::Status => "status",
            FleetColumn::PlannedArrival => "planned_arrival",
            FleetColumn::DestLat => "dest_lat",
            FleetColumn::DestLon => "dest_lon",
            FleetColumn::RemainingKm => "remaining_km",
            FleetColumn::RemainingM => "remaining_m",
            FleetColumn::CruiseKmh => "cruise_kmh",
            FleetColumn::EventTime => "event_time",
            FleetColumn::ReceivedAt => "received_at",
        }
    }

    fn data_type(self) -> DataType {
        match self {
            FleetColumn::TruckId | FleetColumn::ShipmentId | FleetColumn::Region | FleetColumn::Status => {
                DataType::Utf8
            }
            FleetColumn::PlannedArrival | FleetColumn::EventTime | FleetColumn::ReceivedAt => {
                event_time_type()
            }
            FleetColumn::RemainingM | FleetColumn::CruiseKmh => DataType::Int64,
            _ => DataType::Float64,
        }
    }

    /// The requested columns in their order; all if there is no projection. An empty projection (`count(*)`)
    /// gives the event time, because a batch needs a column to have rows.
    ///
    /// **Errors**: an unknown name.
    pub(super) fn project(names: Option<&[String]>) -> Result<Vec<FleetColumn>, String> {
        match names {
            None => Ok(FleetColumn::ALL.to_vec()),
            Some([]) => Ok(vec![FleetColumn::EventTime]),
            Some(names) => names
                .iter()
                .map(|name| {
                    FleetColumn::ALL
                        .into_iter()
                        .find(|column| column.name() == name)
                        .ok_or_else(|| name.clone())
                })
                .collect(),
        }
    }
}

/// Schema of some columns.
pub(super) fn schema_of(columns: &[FleetColumn]) -> SchemaRef {
    let field = |column: &FleetColumn| Field::new(column.name(), column.data_type(), false);
    Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
}

/// The id of a truck.
pub(super) fn truck_id(truck: u32) -> String {
    format!("truck-{truck:06}")
}

/// The id of a shipment: truck and leg.
pub(super) fn shipment_id(truck: u32, leg: u32) -> String {
    format!("shipment-{truck:06}-{leg:04}")
}

/// Builds the requested columns from reports.
pub(super) struct ReportColumns {
    columns: Vec<FleetColumn>,
    schema: SchemaRef,
    start_unix_ms: i64,
    /// `000` to `999`: ids are built from these.
    thousand: Vec<String>,
}

impl ReportColumns {
    pub(super) fn new(columns: Vec<FleetColumn>, start_unix_ms: i64) -> Self {
        let thousand = (0..1_000).map(|number| format!("{number:03}")).collect();
        ReportColumns { schema: schema_of(&columns), columns, start_unix_ms, thousand }
    }

    /// The rows of valid reports.
    pub(super) fn rows(&self, reports: &[Report]) -> RecordBatch {
        let columns = self.columns.iter().map(|column| self.column(*column, reports)).collect();
        RecordBatch::try_new(self.schema.clone(), columns)
            .expect("columns are built to the schema, all of one length")
    }

    fn column(&self, column: FleetColumn, reports: &[Report]) -> ArrayRef {
        let numbers = |value: fn(&Report) -> f64| -> ArrayRef {
            Arc::new(Float64Array::from_iter_values(reports.iter().map(value)))
        };
        let integers = |value: fn(&Report) -> i64| -> ArrayRef {
            Arc::new(Int64Array::from_iter_values(reports.iter().map(value)))
        };
        let times = |value: fn(&Report) -> i64| -> ArrayRef {
            let micros = reports.iter().map(|report| (self.start_unix_ms + value(report)) * 1_000);
            Arc::new(TimestampMicrosecondArray::from_iter_values(micros).with_timezone("UTC"))
        };
        match column {
            FleetColumn::TruckId => self.ids(reports, |report, out| self.write_truck(report, "truck-", out)),
            FleetColumn::ShipmentId => self.ids(reports, |report, out| {
                self.write_truck(report, "shipment-", out);
                self.write_leg(report.leg, out);
            }),
            FleetColumn::Region => {
                self.ids(reports, |report, out| write(REGIONS[usize::from(report.region)].0, out))
            }
            FleetColumn::Status => self.ids(reports, |report, out| write(report.status.name(), out)),
            FleetColumn::Lat => numbers(|report| report.lat),
            FleetColumn::Lon => numbers(|report| report.lon),
            FleetColumn::SpeedKmh => numbers(|report| f64::from(report.speed_tenths) / 10.0),
            FleetColumn::DestLat => numbers(|report| report.destination().lat),
            FleetColumn::DestLon => numbers(|report| report.destination().lon),
            FleetColumn::RemainingKm => numbers(|report| f64::from(report.remaining_m) / 1_000.0),
            FleetColumn::RemainingM => integers(|report| i64::from(report.remaining_m)),
            FleetColumn::CruiseKmh => integers(|report| i64::from(report.cruise_kmh)),
            FleetColumn::PlannedArrival => times(|report| report.planned_arrival_ms),
            FleetColumn::EventTime => times(|report| report.event_ms),
            FleetColumn::ReceivedAt => times(|report| report.received_ms),
        }
    }

    fn ids(&self, reports: &[Report], write: impl Fn(&Report, &mut StringBuilder)) -> ArrayRef {
        let mut out = StringBuilder::with_capacity(reports.len(), reports.len() * 20);
        for report in reports {
            write(report, &mut out);
            out.append_value("");
        }
        Arc::new(out.finish())
    }

    fn write_truck(&self, report: &Report, prefix: &str, out: &mut StringBuilder) {
        write(prefix, out);
        write(&self.thousand[report.truck as usize / 1_000], out);
        write(&self.thousand[report.truck as usize % 1_000], out);
    }

    fn write_leg(&self, leg: u32, out: &mut StringBuilder) {
        if leg < 1_000 {
            write("-0", out);
            write(&self.thousand[leg as usize], out);
        } else {
            write(&format!("-{leg:04}"), out);
        }
    }

    /// The bad record of a malformed report: a line of JSON that is cut off.
    pub(super) fn bad_record(&self, report: &Report, seed: u64) -> BadRecord {
        let text = self.json(report);
        let kept = 1 + (text.len() - 2) * usize::from(report.cut) / 256;
        BadRecord {
            code: "bad-record-fleet",
            message: format!("the report is not JSON: it breaks off after {kept} bytes"),
            source: Some(format!("fleet with seed {seed}, {}", truck_id(report.truck))),
            position: None,
            original: Some(text[..kept].to_owned()),
            refused: None,
        }
    }

    fn json(&self, report: &Report) -> String {
        format!(
            concat!(
                r#"{{"truck_id":"{}","shipment_id":"{}","event_time_ms":{},"#,
                r#""lat":{},"lon":{},"speed_kmh":{:.1},"status":"{}"}}"#,
            ),
            truck_id(report.truck),
            shipment_id(report.truck, report.leg),
            self.start_unix_ms + report.event_ms,
            report.lat,
            report.lon,
            f64::from(report.speed_tenths) / 10.0,
            report.status.name(),
        )
    }
}

/// Adds text to the current value; `append_value` ends it.
#[inline]
fn write(text: &str, out: &mut StringBuilder) {
    out.write_str(text).expect("writing to memory cannot fail");
}

impl Report {
    /// Whether the report is malformed.
    pub(super) fn is_broken(&self) -> bool {
        self.cut > 0
    }

    fn destination(&self) -> super::places::City {
        REGIONS[usize::from(self.region)].1[usize::from(self.to)]
    }
}
