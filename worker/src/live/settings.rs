//! The description of the connector `live`, and its settings checked against the input (pure).

use arrow_schema::{DataType, Schema};
use weir_connector_api::text::can_write;
use weir_connector_spec::Takes::{Choice, Integer, Text, Texts};
use weir_connector_spec::{Accepts, Connector, Draft, Kind, Setting, SqlTable, TableRules, setting, texts};
use weir_core::batch::{CHANGE_COLUMN, event_time_index, is_changing};
use weir_core::key_hash::is_key_type;
use weir_core::settings::nearest;
use weir_core::{Changes, Settings};

const MAP_ROWS: usize = 250_000;
const TABLE_ROWS: usize = 10_000;

const SETTINGS: &[Setting] = &[
    setting("key", Texts, "The columns of which one row is kept. SQL takes the `PRIMARY KEY`."),
    setting(
        "keep",
        Choice(&["newest", "last"]),
        "Which new row of a key is shown: by default the newest by event time, or the last to arrive.",
    )
    .in_sql(),
    setting("latitude", Text, "The column of the latitude in degrees. With it the sink is a map.").in_sql(),
    setting("longitude", Text, "The column of the longitude in degrees.").in_sql(),
    setting("status", Text, "A text column, by which a map colours and filters its points.").in_sql(),
    setting(
        "max_rows",
        Integer(1, 1_000_000),
        "Most rows of a subtask: 250,000 for a map, otherwise 10,000.",
    )
    .in_sql(),
];
const SINK: Kind = Kind::new(weir_proto::LIVE_SINK, &[SETTINGS]);

/// The connector `live`.
pub const CONNECTOR: Connector = Connector {
    sink: Some(&SINK),
    tables: Some(&LiveTables),
    ..Connector::new("live", "Shows the newest row of each key in the web UI, as a table or on a map.")
};

struct LiveTables;

impl TableRules for LiveTables {
    fn accepts(&self, _table: &SqlTable<'_>) -> Accepts {
        Accepts::Upserts
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> weir_connector_spec::Result<()> {
        if !draft.table.primary_key.is_empty() {
            draft.set("key", texts(draft.table.primary_key));
        }
        Ok(())
    }
}

/// The settings, with columns as their indexes in the input.
#[derive(Clone, Debug, Default)]
pub(super) struct LiveSettings {
    pub(super) key_names: Vec<String>,
    pub(super) key: Vec<usize>,
    /// Latitude and longitude.
    pub(super) position: Option<[usize; 2]>,
    pub(super) status: Option<usize>,
    /// The event time, if an older row does not replace a newer one. Changes count in their order instead: a
    /// correction may be older than the row that it replaces.
    pub(super) time: Option<usize>,
    pub(super) rows_max: usize,
    /// Whether the input may update several rows with one key, or move a row to another key. Retractions must
    /// then be whole rows.
    pub(super) has_other_key: bool,
}

impl LiveSettings {
    /// `None` after recording problems.
    pub(super) fn read(settings: &Settings<'_>, input: &Schema) -> Option<LiveSettings> {
        let (own, mut is_right) = (SINK.on(settings), true);
        let mut column = |field: &str, name: &str, fits: fn(&DataType) -> bool, expected: &str| {
            let found = input.column_with_name(name).filter(|_| name != CHANGE_COLUMN);
            match found {
                Some((index, found)) if fits(found.data_type()) => return Some(index),
                Some((_, found)) => {
                    let given = weir_core::data_type::name(found.data_type());
                    settings.problem(field, format!("column '{name}' is {given}: expected {expected}"));
                }
                None => {
                    let near = nearest(name, input.fields().iter().map(|field| field.name().as_str()));
                    settings.problem_near(field, format!("there is no column '{name}'"), near);
                }
            }
            is_right = false;
            None
        };
        for field in input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN) {
            column("", field.name(), can_write, "a type that can be shown; cast it");
        }
        let key_names: Vec<String> = own.value("key");
        let key =
            key_names.iter().filter_map(|name| column("key", name, is_key_type, "no nested type")).collect();
        let mut named = |field, fits, expected| column(field, &own.get::<String>(field)?, fits, expected);
        let [latitude, longitude] =
            ["latitude", "longitude"].map(|field| named(field, DataType::is_numeric, "a number"));
        let status = named("status", |of| *of == DataType::Utf8, "STRING");
        let is_map = ["latitude", "longitude", "status"].iter().any(|field| settings.has(field));
        for field in
            ["key", "latitude", "longitude"].into_iter().filter(|field| is_map && !settings.has(field))
        {
            settings.problem(
                field,
                "is missing: a map needs a key (in SQL a PRIMARY KEY), latitude and longitude",
            );
            is_right = false;
        }
        let rows_max = own
            .get::<i64>("max_rows")
            .map_or(if is_map { MAP_ROWS } else { TABLE_ROWS }, |rows| rows as usize);
        let position = latitude.zip(longitude).map(Into::into);
        let has_other_key = Changes::of(input).keys().is_some_and(|keys| {
            let fixed = keys.fixed_columns();
            !keys.is_unique_by(&key_names) || key_names.iter().any(|name| !fixed.contains(name.as_str()))
        });
        let keeps_newest = own.get::<&str>("keep").is_none_or(|keep| keep == "newest");
        let time =
            event_time_index(input).filter(|_| keeps_newest && !key_names.is_empty() && !is_changing(input));
        is_right.then_some(LiveSettings { key_names, key, position, status, time, rows_max, has_other_key })
    }
}
