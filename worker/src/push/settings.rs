//! The descriptions of the connectors `push` and `reply`, and their settings checked against columns (pure).

use std::collections::BTreeSet;
use std::time::Duration;

use arrow_schema::{DataType, Schema, SchemaRef};
use weir_connector_api::text::can_write;
use weir_connector_spec::Takes::{self, Text};
use weir_connector_spec::{Connector, Draft, Kind, Setting, SqlTable, TableRules, setting, text};
use weir_core::Settings;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;
use weir_formats::Decode;
use weir_formats::convert::Conversion;
use weir_formats::json::Decoder;
use weir_formats::messages::{refuses_missing_fields, refuses_unknown_fields};
use weir_formats::options::{CONVERT, JSON_READ, SCHEMA};
use weir_formats::zones::ColumnZones;
use weir_graph::push::{PUSH_SOURCE, REPLY_SINK};
use weir_proto::PUSH_BYTES_MAX;

/// Longer than a sink remembers replies, so that none is taken for that of a later row with the same id.
const ID_TTL_MIN: Duration = Duration::from_secs(60);

const PUSHING: &[Setting] = &[
    setting("table", Text, "Its name in the address of a request: by default the uid, in SQL the table's."),
    setting("id", Text, "The column by which a row that is pushed again counts once.").in_sql(),
    setting("id_ttl", Takes::Duration, "How long an id and its reply are kept, by the wall clock.")
        .in_sql()
        .or("1 h"),
];
const REPLYING: &[Setting] = &[
    setting("id", Text, "The column with the id of the pushed row that a row answers.").in_sql().required(),
    setting("table", Text, "The push table that it answers, if its rows come from several.").in_sql(),
];
const SOURCE: Kind = Kind::new(PUSH_SOURCE, &[PUSHING, SCHEMA, JSON_READ, CONVERT]);
const SINK: Kind = Kind::new(REPLY_SINK, &[REPLYING]);

/// The connector `push`.
pub const PUSH: Connector = Connector {
    source: Some(&SOURCE),
    tables: Some(&PushTables),
    ..Connector::new("push", "Rows that clients send to a named job over HTTP, as JSON.")
};

/// The connector `reply`.
pub const REPLY: Connector = Connector {
    sink: Some(&SINK),
    tables: Some(&weir_connector_spec::PlainRules),
    ..Connector::new("reply", "Answers the HTTP request that has pushed a row.")
};

struct PushTables;

impl TableRules for PushTables {
    fn check(&self, table: &SqlTable<'_>) -> weir_connector_spec::Result<()> {
        table.option("id").map_or(Ok(()), |id| table.check_column("id", id))
    }

    /// It gets all columns, so that which rows are refused does not depend on the query.
    fn source(&self, draft: &mut Draft<'_>, _read: &BTreeSet<&str>) -> weir_connector_spec::Result<()> {
        let table = draft.table;
        draft.set_schema(table.columns.iter().copied());
        draft.set("table", text(table.own_name));
        draft.set("convert", text("flink"));
        Ok(())
    }
}

/// The settings of a push source.
pub(super) struct PushSettings {
    pub(super) schema: SchemaRef,
    /// The index of the column.
    pub(super) id: Option<usize>,
    pub(super) decoder: Decoder,
}

impl PushSettings {
    /// `None` after recording problems.
    pub(super) fn read(settings: &Settings<'_>) -> Option<PushSettings> {
        let own = SOURCE.on(settings);
        if own.get::<String>("table").is_some_and(|table| table.is_empty()) {
            settings.problem("table", "is empty: give it a name, or leave it out");
        }
        let id = own.get::<String>("id");
        if own.get::<Duration>("id_ttl").is_some_and(|ttl| ttl < ID_TTL_MIN) {
            settings.problem("id_ttl", "must be at least 1 min, and longer than clients retry");
        } else if id.is_none() && settings.has("id_ttl") {
            settings.problem("id_ttl", "has no effect without 'id': name the column of the id");
        }
        let conversion = Conversion::read(settings);
        let zones = ColumnZones::read(settings);
        let refuses_unknown = refuses_unknown_fields(settings);
        let refuses_missing = refuses_missing_fields(settings);
        let schema = weir_formats::schema::read_schema(settings)?;
        for (column, reason) in weir_formats::unreadable_columns(&schema) {
            settings.problem(&format!("schema.{column}"), reason);
        }
        let id = match id {
            Some(name) => Some(id_column(settings, &schema, &name)?),
            None => None,
        };
        let decoder = Decoder::new(schema.clone(), PUSH_BYTES_MAX);
        let mut decoder = decoder.map_err(|error| settings.problem("schema", error.message)).ok()?;
        // A body is one array at most, which `body.rs` takes apart.
        decoder.refuse_arrays();
        let decoder = decoder
            .converting(conversion)
            .in_zones(&zones)
            .refusing_unknown(refuses_unknown)
            .refusing_missing(refuses_missing);
        Some(PushSettings { schema, id, decoder })
    }
}

/// Checks the settings of a reply sink; `None` after recording problems.
pub(super) fn check_reply(settings: &Settings<'_>, input: &Schema) -> Option<()> {
    let own = SINK.on(settings);
    // The planner checks it against the sources.
    own.get::<String>("table");
    let fields = input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN);
    for field in fields.filter(|field| !can_write(field.data_type())) {
        settings.problem("", format!("column '{}' cannot be written as JSON: cast it", field.name()));
    }
    id_column(settings, input, &own.get::<String>("id")?).map(drop)
}

fn id_column(settings: &Settings<'_>, schema: &Schema, name: &str) -> Option<usize> {
    let Some((index, field)) = schema.column_with_name(name) else {
        let near = nearest(name, schema.fields().iter().map(|field| field.name().as_str()));
        settings.problem_near("id", format!("there is no column '{name}'"), near);
        return None;
    };
    if !matches!(field.data_type(), DataType::Utf8 | DataType::Int32 | DataType::Int64) {
        let found = weir_core::data_type::name(field.data_type());
        settings.problem("id", format!("column '{name}' is {found}: expected STRING, INT or BIGINT"));
        return None;
    }
    Some(index)
}
