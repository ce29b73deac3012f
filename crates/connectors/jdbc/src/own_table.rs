//! The sink's own tables, which it keeps beside the table that it writes.

use weir_connector_api::Result;
use weir_postgres::{TableName, UNREACHABLE, refused};

use crate::dialect::list;
use crate::link::{Link, in_time};
use crate::table::{Table, Target};

/// A table that the sink creates for itself.
pub struct OwnTable {
    pub name: &'static str,
    /// The columns that are written, of which the first `key_width` are the key.
    pub columns: &'static [&'static str],
    pub key_width: usize,
    /// The types of these columns.
    pub types: &'static [&'static str],
    pub rights: &'static [&'static str],
}

/// The rows that the database has refused.
pub const REJECTS: OwnTable = OwnTable {
    name: "weir_rejects",
    columns: &["target", "action", "names", "line", "reason"],
    key_width: 0,
    types: &["", "", "", "", ""],
    rights: &["INSERT"],
};

impl OwnTable {
    /// Finds or creates it in the schema of a table.
    pub async fn beside(&self, link: &mut Link, table: &Table) -> Result<Target> {
        let (name, dialect) = (TableName { name: self.name.to_owned(), ..table.name.clone() }, link.dialect);
        let mut found = in_time(link.session.describe(&name)).await?;
        if found.is_none() {
            let any_text = dialect.type_for(&arrow_schema::DataType::Utf8, false);
            let columns = list(self.columns.iter().zip(self.types), ", ", |(name, of)| {
                format!("{} {}", dialect.quote(name), if of.is_empty() { any_text.as_str() } else { of })
            });
            let quoted = dialect.quote_table(&name);
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {quoted} ({columns}, \
                 created TIMESTAMP DEFAULT CURRENT_TIMESTAMP){}",
                dialect.table_options()
            );
            // Of two that create it at once, PostgreSQL refuses one.
            let created = link.run(&create).await;
            found = in_time(link.session.describe(&name)).await?;
            if let (None, Err(error)) = (&found, created) {
                let rights = self.rights.join(", ");
                let cure = format!("{error}. The sink needs a table: run {create}, and grant {rights} on it");
                return Err(if error.code == UNREACHABLE { error } else { refused(cure) });
            }
        }
        let found =
            found.ok_or_else(|| refused(format!("the user has no right on the table {}", self.name)))?;
        if let Some(reason) = found.unwritable.as_ref().or(found.volatile.as_ref()) {
            return Err(refused(format!("the sink cannot rely on {}: {reason}", found.quoted)));
        }
        found.target(self.columns, &self.columns[..self.key_width])
    }
}
