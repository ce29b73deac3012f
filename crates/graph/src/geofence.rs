//! The settings of `geofence`, its fences, and the schema of its events (pure). It does not read shapes.
//!
//! ```text
//! positions --------------------+
//! fences --> ~check -- all -----+-> geofence --> events
//! ```
//! Fences are versions in a [`Book`], and travel as [rules](crate::rules) do.

use std::collections::BTreeMap;
use std::fmt;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_core::batch::{event_time_type, with_event_time};
use weir_core::{Settings, Value};

use crate::rules::rule::{VERSION_MAX, json, sentence, time_text, valid_from};
use crate::rules::{Book, Mode, Version, switches_at_barrier};

/// The kind that users write.
pub const GEOFENCE: &str = "geofence";
/// The kind that accepts or refuses fences; only the planner adds it to a job.
pub const FENCES_CHECK: &str = "fences_check";
/// The setting by which the planner says that the second input ends. A value in a job has no effect.
pub const WAIT_FOR_FENCES: &str = "wait_for_fences";
/// The event time of the output.
pub const EVENT_TIME: &str = "event_time";

const ID_BYTES_MAX: usize = 200;
const MARGIN_M_MAX: f64 = 10_000.0;
/// The nearest point of an edge is chosen on a flat map, which is wrong over long distances.
const RADIUS_M_MAX: f64 = 1_000_000.0;
/// Room for the longest polygon, and for its escapes within JSON.
const RECORD_BYTES_MAX: usize = 9 << 20;

/// Settings of `geofence` and of its check.
#[derive(Clone, Debug, PartialEq)]
pub struct Geofence {
    /// The columns that say whose position a row is.
    pub key: Vec<String>,
    /// The column of latitudes.
    pub lat: String,
    /// The column of longitudes.
    pub lon: String,
    /// The fences that are there from the first row on.
    pub initial: Vec<Fence>,
    /// How far outside a fence a key must be to leave it. **Units**: metres.
    pub margin_m: f64,
    /// After how long a stay is reported; never when absent. **Units**: microseconds.
    pub dwell_us: Option<i64>,
    /// How long a key must be outside a fence to leave it; 0 for at once. **Units**: microseconds.
    pub leave_after_us: i64,
    /// Whether new fences wait for the next barrier.
    pub switches_at_barrier: bool,
    /// Whether rows wait for the end of the second input.
    pub waits_for_fences: bool,
}

/// A version of a fence. It never changes: every change of a fence is a new version.
#[derive(Clone, Debug, PartialEq)]
pub struct Fence {
    /// The name of the fence.
    pub id: String,
    /// A greater version replaces a smaller one.
    pub version: i64,
    /// The first event time for which it counts. **Units**: microseconds.
    pub valid_from_us: Option<i64>,
    /// Its shape as WKT or GeoJSON. A version without one deletes the fence.
    pub geometry: Option<String>,
    /// How far it reaches beyond its shape. **Units**: metres.
    pub radius_m: f64,
}

impl Geofence {
    pub(crate) fn read(settings: &Settings<'_>) -> Geofence {
        let dwell_us = settings.duration("dwell").map(|time| time.as_micros() as i64);
        if dwell_us == Some(0) {
            settings.problem("dwell", "must be longer than zero; leave it out for no dwell events");
        }
        let (mut initial, mut book) = (Vec::new(), Book::default());
        for nested in settings.nested_list("fences") {
            let fence = Fence::read(&nested);
            if let Err(reason) = book.add(fence.clone()) {
                nested.problem("", reason);
            }
            initial.push(fence);
            settings.absorb(nested.finish());
        }
        Geofence {
            key: crate::descriptor::columns(settings, "key", true),
            lat: settings.text("lat").unwrap_or_else(|| "lat".to_owned()),
            lon: settings.text("lon").unwrap_or_else(|| "lon".to_owned()),
            initial,
            margin_m: settings.number("margin_m", 0.0..=MARGIN_M_MAX).unwrap_or(0.0),
            dwell_us,
            leave_after_us: settings.duration("leave_after").map_or(0, |time| time.as_micros() as i64),
            switches_at_barrier: switches_at_barrier(settings),
            waits_for_fences: settings.boolean(WAIT_FOR_FENCES).unwrap_or(false),
        }
    }

    /// The initial fences as a book.
    pub fn book(&self) -> Book<Fence> {
        Book::of(&self.initial)
    }
}

impl Fence {
    /// Reads a fence, or a feature of GeoJSON. Problems are recorded in `settings`, which the caller
    /// finishes.
    fn read(settings: &Settings<'_>) -> Fence {
        let is_feature = settings.choice("type", &["Feature"]).is_some();
        let properties = is_feature.then(|| settings.nested("properties")).flatten();
        if is_feature {
            settings.allow("bbox");
        }
        // The properties of a feature are its owner's, so they are not finished: unknown ones are no problem.
        let own = |field: &str| properties.as_ref().filter(|of| of.has(field)).and_then(|of| of.get(field));
        let fields = ["id", "version", "valid_from", "deleted", "radius_m"].into_iter().filter_map(|field| {
            Some((field.to_owned(), settings.get(field).or_else(|| own(field))?.clone()))
        });
        let mut fields: BTreeMap<String, Value> = fields.collect();
        // Editors of maps store a circle as a polygon, and keep its radius among the properties.
        if is_feature && fields.contains_key("radius_m") && settings.get("geometry").is_some_and(is_polygon) {
            fields.remove("radius_m");
        }
        let header = Settings::new("", &fields);
        let fence = Fence {
            id: header.required_text("id"),
            version: header.integer("version", 1..=VERSION_MAX).unwrap_or(1),
            valid_from_us: valid_from(&header),
            geometry: geometry(settings, header.boolean("deleted").unwrap_or(false)),
            // In whole millimetres it is the same number after the way through JSON.
            radius_m: (header.number("radius_m", 0.0..=RADIUS_M_MAX).unwrap_or(0.0) * 1e3).round() / 1e3,
        };
        if header.has("id") && !(1..=ID_BYTES_MAX).contains(&fence.id.len()) {
            header.problem("id", format!("needs 1 to {ID_BYTES_MAX} bytes"));
        }
        header.finish().into_iter().for_each(|problem| settings.problem(&problem.field, problem.reason));
        fence
    }

    /// It as an item of the setting `fences`.
    pub fn to_setting(&self) -> Value {
        value_of(self.fields())
    }

    fn fields(&self) -> serde_json::Value {
        let mut fields = serde_json::json!({"id": self.id, "version": self.version});
        if let Some(time) = self.valid_from_us.and_then(time_text) {
            fields["valid_from"] = time.into();
        }
        match &self.geometry {
            Some(geometry) => fields["geometry"] = geometry.as_str().into(),
            None => fields["deleted"] = true.into(),
        }
        if self.radius_m > 0.0 {
            fields["radius_m"] = self.radius_m.into();
        }
        fields
    }
}

fn is_polygon(geometry: &Value) -> bool {
    let name = geometry.as_map().map_or(Some(geometry), |object| object.get("type"));
    name.and_then(Value::as_text).is_some_and(|name| name.to_ascii_lowercase().contains("polygon"))
}

fn geometry(settings: &Settings<'_>, is_deleted: bool) -> Option<String> {
    match settings.get("geometry").filter(|_| !is_deleted) {
        Some(Value::Text(text)) => return Some(text.clone()),
        Some(object @ Value::Map(_)) => return Some(json(object).to_string()),
        _ if is_deleted => {}
        _ => settings.problem("geometry", "expected a shape as WKT or GeoJSON, or `deleted: true`"),
    }
    None
}

fn value_of(json: serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match json {
        Json::Null => Value::Null,
        Json::Bool(truth) => Value::Bool(truth),
        Json::Number(number) => number
            .as_i64()
            .map(Value::Integer)
            .or(number.as_f64().map(Value::from_f64))
            .unwrap_or(Value::Null),
        Json::String(text) => Value::Text(text),
        Json::Array(items) => Value::List(items.into_iter().map(value_of).collect()),
        Json::Object(fields) => {
            Value::Map(fields.into_iter().map(|(name, of)| (name, value_of(of))).collect())
        }
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} of the fence '{}'", self.version, self.id)
    }
}

impl Version for Fence {
    const NOUN: &str = "fence";
    const PLURAL: &str = "fences";
    const REFUSED: &str = "bad-record-fence-refused";
    const IDS_MAX: usize = 100_000;

    fn id(&self) -> &str {
        &self.id
    }

    fn number(&self) -> i64 {
        self.version
    }

    fn mode(&self) -> Mode {
        if self.geometry.is_some() { Mode::Active } else { Mode::Off }
    }

    fn valid_from_us(&self) -> Option<i64> {
        self.valid_from_us
    }

    fn text_bytes(&self) -> usize {
        self.geometry.as_ref().map_or(0, String::len)
    }

    fn parse(text: &str) -> Result<Fence, String> {
        const ONE_PER_RECORD: &str =
            "a record is one fence; `jq -c '.features[]'` splits a FeatureCollection";
        if text.len() > RECORD_BYTES_MAX {
            return Err(format!("a fence of {} bytes; at most {RECORD_BYTES_MAX}", text.len()));
        }
        let value = serde_json::from_str(text).map_err(|error| format!("{error}; {ONE_PER_RECORD}"))?;
        let value = value_of(value);
        let expected = || format!("expected an object with id and geometry, found {}", value.kind());
        let fields = value.as_map().ok_or_else(expected)?;
        if fields.contains_key("features") {
            return Err(ONE_PER_RECORD.to_owned());
        }
        let settings = Settings::new("", fields);
        // RFC 7946 lets a feature have further members, and servers of maps add some.
        if fields.get("type").and_then(Value::as_text) == Some("Feature") {
            fields.keys().for_each(|field| settings.allow(field));
        }
        let fence = Fence::read(&settings);
        let problems = settings.finish();
        if problems.is_empty() { Ok(fence) } else { Err(sentence(&problems)) }
    }

    fn to_json(&self) -> String {
        self.fields().to_string()
    }
}

/// Schema of the events: the key columns, then those of the operator.
///
/// **Errors**: a key column has the name of one of those.
pub fn event_schema(mut keys: Vec<Field>) -> Result<SchemaRef, String> {
    let own = [
        Field::new("fence", DataType::Utf8, false),
        Field::new("fence_version", DataType::Int64, true),
        Field::new("event", DataType::Utf8, false),
        Field::new(EVENT_TIME, event_time_type(), false),
        Field::new("entered_at", event_time_type(), false),
        Field::new("lat", DataType::Float64, false),
        Field::new("lon", DataType::Float64, false),
    ];
    if let Some(key) = keys.iter().find(|key| own.iter().any(|field| field.name() == key.name())) {
        return Err(format!("the events have a column '{}' too; rename it before this operator", key.name()));
    }
    keys.extend(own);
    Ok(with_event_time(&Schema::new(keys), Some(EVENT_TIME)))
}
