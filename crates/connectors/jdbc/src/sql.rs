//! A SQL table of `jdbc` as settings of its source, sink and lookup table.

use std::collections::BTreeSet;

use weir_connector_spec::time_zone::ZONE_IS_IMPLIED;
use weir_connector_spec::{Accepts, Draft, PlainRules, Result, Scan, SqlTable, TableRules, text, texts};

use crate::address::Url;

/// The slots of a sink that names none, as its setting declares.
const SLOTS: u32 = 4;

/// The rules of tables in databases.
pub struct JdbcTables;

/// The connector must know the local columns then, also in a session in UTC.
fn set_zone_of_url(draft: &mut Draft<'_>) {
    if let Some(zone) = draft.table.option("url").and_then(|url| Url::parse(url).ok()?.zone) {
        draft.set_time_zone(&zone);
        draft.settings.remove(ZONE_IS_IMPLIED.name);
    }
}

impl TableRules for JdbcTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    /// A table with a password in its URL must not be declared: the URL is shown.
    fn check(&self, table: &SqlTable<'_>) -> Result<()> {
        match table.option("url").map(Url::parse) {
            Some(Err(reason)) => Err(table.wrong("url", reason)),
            _ => Ok(()),
        }
    }

    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        Scan { is_bounded: true, ..Scan::default() }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        set_zone_of_url(draft);
        PlainRules.source(draft, read)
    }

    fn lookup(&self, draft: &mut Draft<'_>) -> Result<()> {
        set_zone_of_url(draft);
        PlainRules.lookup(draft)
    }

    fn accepts(&self, table: &SqlTable<'_>) -> Accepts {
        match table.primary_key {
            [] => Accepts::NewRows(", unless it has a PRIMARY KEY"),
            _ => Accepts::Upserts,
        }
    }

    fn keeps_unwritten_columns(&self) -> bool {
        true
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        set_zone_of_url(draft);
        let table = draft.table;
        if !table.primary_key.is_empty() {
            draft.set("key", texts(table.primary_key));
        }
        if let Some(guarantee) = table.option("sink.delivery-guarantee") {
            let delivery = if guarantee == "exactly-once" { "exactly_once" } else { "at_least_once" };
            draft.put("sink.delivery-guarantee", &["delivery"], text(delivery));
        }
        let subtasks = table.option("sink.parallelism").and_then(|count| count.parse::<u32>().ok());
        if let Some(count) = subtasks.filter(|count| *count > SLOTS && table.option("sink.slots").is_none()) {
            draft.put("sink.parallelism", &["slots"], text(count.to_string()));
        }
        Ok(())
    }
}
