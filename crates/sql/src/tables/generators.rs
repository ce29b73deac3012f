//! Tables whose rows are made up: `datagen`, and `nexmark` and `fleet`, which have columns of their own. The
//! sources of tables call it, and the session for a table that declares no columns. It must not know the
//! query.

use super::draft::Draft;
use super::{connector, option, physical, wrong};
use crate::catalog::Table;
use crate::job::text;
use crate::problem::Result;
use crate::settings::with_unit;
use crate::sql_type::{Column, SqlType};

/// The columns of a source, and its watermark, as a user would declare them.
pub struct OwnTable {
    /// The columns.
    pub columns: Vec<Column>,
    /// The column of the event time.
    pub event_time: &'static str,
    /// How long the watermark waits. **Units**: seconds.
    pub delay_s: u32,
}

/// What the connector of a table says about its columns, if it has any of its own.
pub fn own_table(table: &Table) -> Result<Option<OwnTable>> {
    let names = match (connector(table), nexmark_table(table)) {
        ("nexmark", "person") => "id name email_address credit_card city state dateTime extra",
        ("nexmark", "auction") => {
            "id itemName description initialBid reserve dateTime expires seller category extra"
        }
        ("nexmark", "bid") => "auction bidder price channel url dateTime extra",
        ("nexmark", _) => return Err(wrong(table, "table", "expected 'person', 'auction' or 'bid'")),
        ("fleet", _) => {
            "truck_id shipment_id region lat lon speed_kmh status planned_arrival dest_lat dest_lon \
             remaining_km remaining_m cruise_kmh event_time received_at"
        }
        _ => return Ok(None),
    };
    let column = |name: &str| {
        let sql_type = match name {
            "id" | "initialBid" | "reserve" | "seller" | "category" | "auction" | "bidder" | "price" => {
                SqlType::BigInt
            }
            "remaining_m" | "cruise_kmh" => SqlType::BigInt,
            "lat" | "lon" | "speed_kmh" | "dest_lat" | "dest_lon" | "remaining_km" => SqlType::Double,
            "dateTime" | "expires" => SqlType::Timestamp(3),
            "planned_arrival" | "event_time" | "received_at" => SqlType::TimestampLtz(3),
            _ => SqlType::String,
        };
        Column { name: name.to_owned(), sql_type, is_nullable: false }
    };
    let (event_time, delay_s) =
        if connector(table) == "fleet" { ("event_time", 30) } else { ("dateTime", 4) };
    Ok(Some(OwnTable { columns: names.split_whitespace().map(column).collect(), event_time, delay_s }))
}

fn nexmark_table(table: &Table) -> &str {
    option(table, "table").unwrap_or(&table.name)
}

pub(super) fn nexmark(table: &Table) -> Draft<'_> {
    let mut draft = Draft::new(table, "nexmark");
    draft.set("table", text(nexmark_table(table)));
    draft.copy_all("events rate pace live-since-ms");
    draft
}

pub(super) fn fleet(table: &Table) -> Draft<'_> {
    let mut draft = Draft::new(table, "fleet");
    draft.copy_all(
        "seed trucks duration reports start report-interval disorder-max duplicates stored-and-forwarded \
         malformed silent delayed speedup pace truth-path",
    );
    match option(table, "regions").and_then(|count| count.parse::<i64>().ok()) {
        Some(count) => draft.put("regions", &["regions"], count.into()),
        None => draft.copy_list("regions", "regions"),
    }
    draft
}

/// A source of these columns, and of all sequences: the shortest one ends the table.
pub(super) fn datagen<'a>(table: &'a Table, columns: &[&Column]) -> Result<Draft<'a>> {
    let mut draft = Draft::new(table, "datagen");
    draft.copy("rows-per-second", "rate");
    draft.copy("number-of-rows", "rows");
    draft.copy_all("seed start");
    let is_sequence = |name: &str| option(table, &format!("fields.{name}.kind")) == Some("sequence");
    let made: Vec<&Column> =
        physical(table).filter(|column| columns.contains(column) || is_sequence(&column.name)).collect();
    for (key, rest, value) in draft.under("fields.") {
        let (name, setting) = rest.rsplit_once('.').unwrap_or((rest, ""));
        let names = || physical(table).map(|column| column.name.as_str());
        if names().all(|known| known != name) {
            return Err(wrong(table, key, format!("there is no column '{name}'")).near(name, names()));
        }
        let value = if setting == "max-past" { with_unit(value) } else { value.to_owned() };
        if made.iter().any(|column| column.name == name) {
            draft.put(key, &["fields", name, &setting.replace('-', "_")], text(value));
        }
    }
    draft.set_schema(made);
    Ok(draft)
}
