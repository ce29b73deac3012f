//! Notices that another table has taken the name of the one that a job reads or writes. Descriptions keep
//! an identity as `{table: "<server> <name>", id}`.

use weir_connector_api::Result;
use weir_core::Value;
use weir_postgres::refused;

use crate::address::Address;
use crate::table::Table;

/// The field of a description that has the identity. Those of 0.1 lack it.
pub const IDENTITY: &str = "identity";

/// Compares a table with the one that a job has known.
pub struct History {
    pub is_ignored: bool,
    /// What going on would cost.
    pub loss: &'static str,
    /// What gives the right rows, as the beginning of a sentence.
    pub remedy: &'static str,
}

/// The stored identity of a table.
pub fn identity(address: &Address, table: &Table) -> Value {
    let place = place(address, table);
    Value::from([("table", Value::from(place.as_str())), ("id", Value::from(table.id.as_str()))])
}

/// Whoever gives a job another server or name means another table.
pub fn place(address: &Address, table: &Table) -> String {
    format!("{} {}", address.server, table.quoted)
}

/// The id that a description has for the table in this place.
pub fn described_id<'v>(description: &'v Value, address: &Address, table: &Table) -> Option<&'v str> {
    let known = description.as_map()?.get(IDENTITY)?.as_map()?;
    let is_here = known.get("table")?.as_text()? == place(address, table);
    known.get("id")?.as_text().filter(|_| is_here)
}

impl History {
    /// **Errors**: the id shows that the table was replaced.
    pub fn check(&self, table: &Table, known: Option<&str>) -> Result<()> {
        let is_other = table.keeps_id && !self.is_ignored && known.is_some_and(|id| id != table.id);
        if is_other { self.stop(table, "was replaced by another table of that name") } else { Ok(()) }
    }

    /// The error for a table to which something has happened.
    pub fn stop(&self, table: &Table, what: &str) -> Result<()> {
        Err(refused(format!(
            "{} {what}, so {}. {}, or go on from its last checkpoint with \
             'ignore-replacement' = 'true' (in YAML 'ignore_replacement')",
            table.quoted, self.loss, self.remedy
        )))
    }
}
