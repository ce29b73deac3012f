//! The SQL tables of generators and test sinks. `nexmark` and `fleet` have columns of their own.

use std::collections::BTreeSet;

use weir_connector_spec::{
    Accepts, Column, Draft, OwnTable, Result, Scan, SqlTable, SqlType, TableRules, text, with_unit,
};

const BOUNDED: Scan = Scan { is_bounded: true, has_changes: false, has_watermark_per_row: false };

/// The rules of `datagen`.
pub struct DatagenTables;

impl TableRules for DatagenTables {
    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        let is_sequence =
            |(key, _, value): &(&str, &str, &str)| key.ends_with(".kind") && *value == "sequence";
        let has_rows = table.option("number-of-rows").is_some() || table.has_source_setting("rows");
        Scan { is_bounded: has_rows || table.under("").iter().any(is_sequence), ..BOUNDED }
    }

    /// Makes all sequences, read or not: the shortest one ends the table.
    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let (table, columns) = (draft.table, draft.table.columns_to_read(|name| read.contains(name), &[]));
        let options = table.under("fields.");
        let is_sequence = |column: &Column| {
            let mut sequences = options.iter().filter(|of| of.1.ends_with(".kind") && of.2 == "sequence");
            sequences.any(|(_, rest, _)| column_of(table, rest) == Some(column))
        };
        let mut made = table.columns.clone();
        made.retain(|column| columns.contains(column) || is_sequence(column));
        for (key, rest, value) in options {
            let (place, setting) = rest.rsplit_once('.').unwrap_or((rest, ""));
            let column = column_of(table, rest);
            let name = column.map_or(place, |column| column.name.as_str());
            table.check_column(key, name)?;
            let value = if setting == "max-past" { with_unit(value) } else { value.to_owned() };
            let (mut path, setting) = (vec!["fields", name], setting.replace('-', "_"));
            if let Some(column) = column {
                let parts = place[name.len()..].split('.').skip(1);
                descend(&column.sql_type, parts, &mut path).map_err(|reason| table.wrong(key, reason))?;
            }
            path.push(&setting);
            if made.iter().any(|column| column.name == name) {
                draft.put(key, &path, text(value));
            }
        }
        draft.set_schema(made);
        Ok(())
    }
}

/// The column of the option `fields.<rest>`. Its name may have dots too.
fn column_of<'a>(table: &'a SqlTable<'_>, rest: &str) -> Option<&'a Column> {
    let is_within = |of: &&Column| rest.strip_prefix(&of.name).is_some_and(|inner| inner.starts_with('.'));
    table.columns.iter().copied().filter(is_within).max_by_key(|column| column.name.len())
}

/// Extends the path of a setting of `datagen` to a part of a nested value. A map is an array of rows there.
fn descend<'a>(
    mut of: &SqlType,
    parts: impl Iterator<Item = &'a str>,
    path: &mut Vec<&'a str>,
) -> std::result::Result<(), String> {
    for part in parts {
        let (steps, inner) = match (of, part) {
            (SqlType::Array(item), "element") => (vec![part], Some(&**item)),
            (SqlType::Map(key, _), "key") | (SqlType::Multiset(key), "element") => {
                (vec!["element", "fields", "key"], Some(&**key))
            }
            (SqlType::Map(_, value), "value") => (vec!["element", "fields", part], Some(&**value)),
            (SqlType::Row(fields) | SqlType::Structured(_, fields), _) => {
                (vec!["fields", part], fields.iter().find(|(name, _)| name == part).map(|(_, of)| of))
            }
            _ => (Vec::new(), None),
        };
        of = inner.ok_or_else(|| format!("{of} has no part '{part}'"))?;
        path.extend(steps);
    }
    Ok(())
}

/// The rules of `faker`.
pub struct FakerTables;

impl TableRules for FakerTables {
    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        Scan {
            is_bounded: table.option("number-of-rows").is_some() || table.has_source_setting("rows"),
            ..BOUNDED
        }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let made = draft.table.columns_to_read(|name| read.contains(name), &[]);
        put_faker_fields(draft, &made)
    }

    fn lookup(&self, draft: &mut Draft<'_>) -> Result<()> {
        let made = draft.table.columns.clone();
        put_faker_fields(draft, &made)
    }
}

/// An option is `fields.<column>.<setting>`, with the fields of a row, or `key` or `value`, between the two.
fn put_faker_fields(draft: &mut Draft<'_>, made: &[&Column]) -> Result<()> {
    let table = draft.table;
    for (key, rest, value) in table.under("fields.") {
        let (place, setting) = rest.rsplit_once('.').unwrap_or((rest, ""));
        let name = column_of(table, rest).map_or(place, |column| column.name.as_str());
        // Scripts keep the expression of a column that they now compute. If its name is only misspelled, the
        // column that was meant lacks one.
        if setting != "expression" {
            table.check_column(key, name)?;
        }
        if made.iter().any(|column| column.name == name) {
            let (inner, setting) = (place[name.len()..].split('.').skip(1), setting.replace('-', "_"));
            let path: Vec<&str> = ["fields", name].into_iter().chain(inner).chain([&*setting]).collect();
            draft.put(key, &path, text(value));
        }
    }
    draft.set_schema(made.iter().copied());
    Ok(())
}

/// The rules of `nexmark`.
pub struct NexmarkTables;

/// Which of Nexmark's tables this is: by default that of its name, in whatever database.
fn nexmark_table<'a>(table: &'a SqlTable<'_>) -> &'a str {
    table.option("table").unwrap_or(table.own_name)
}

impl TableRules for NexmarkTables {
    fn own_table(&self, table: &SqlTable<'_>) -> Result<Option<OwnTable>> {
        let names = match nexmark_table(table) {
            "person" => "id name email_address credit_card city state dateTime extra",
            "auction" => "id itemName description initialBid reserve dateTime expires seller category extra",
            "bid" => "auction bidder price channel url dateTime extra",
            _ => return Err(table.wrong("table", "expected 'person', 'auction' or 'bid'")),
        };
        Ok(Some(OwnTable { columns: columns(names), event_time: "dateTime", delay_s: 4 }))
    }

    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        BOUNDED
    }

    fn source(&self, draft: &mut Draft<'_>, _read: &BTreeSet<&str>) -> Result<()> {
        draft.set("table", text(nexmark_table(draft.table)));
        Ok(())
    }
}

/// The rules of `fleet`.
pub struct FleetTables;

impl TableRules for FleetTables {
    fn own_table(&self, _table: &SqlTable<'_>) -> Result<Option<OwnTable>> {
        let names = "truck_id shipment_id region lat lon speed_kmh status planned_arrival dest_lat dest_lon \
                     remaining_km remaining_m cruise_kmh event_time received_at";
        Ok(Some(OwnTable { columns: columns(names), event_time: "event_time", delay_s: 30 }))
    }

    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        BOUNDED
    }

    fn source(&self, draft: &mut Draft<'_>, _read: &BTreeSet<&str>) -> Result<()> {
        if let Some(count) = draft.table.option("regions").and_then(|count| count.parse::<i64>().ok()) {
            draft.put("regions", &["regions"], count.into());
        }
        Ok(())
    }
}

fn columns(names: &str) -> Vec<Column> {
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
    names.split_whitespace().map(column).collect()
}

/// The rules of `print`, `blackhole` and `hash`.
pub struct TestSinkTables;

impl TableRules for TestSinkTables {
    fn accepts(&self, _table: &SqlTable<'_>) -> Accepts {
        Accepts::AnyChanges
    }
}
