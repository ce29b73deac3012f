//! Keeps what earlier releases stored at its table. For `north.users` in SQL, Weir 0.1 used
//! `default_database.users`, and so did 0.2 and 0.3 if only that table existed. Only the catalog can tell
//! which table that was, so two of these functions ask it.

use std::collections::BTreeMap;

use weir_connector_api::Result;
use weir_core::Value;

use crate::access::Access;
use crate::catalog::{Catalog, Table};
use crate::definition::EXACT_KEY;
use crate::options::{DEFAULT_DATABASE, IMPLIED_DATABASE};
use crate::scan::Pin;
use crate::session::is_forbidden;

/// Leaves a restored source or sink in the default namespace if it was there `before`, unless an option names
/// another.
pub fn keep_default_namespace(before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
    let had_default = before.get("database").is_none_or(|name| name.as_text() == Some(DEFAULT_DATABASE));
    if had_default && settings.remove(IMPLIED_DATABASE) == Some(Value::Bool(true)) {
        settings.remove("database");
    }
}

/// The table in the default namespace, if stored splits with this `pin` belong to it. The settings of such a
/// source name the other table.
pub async fn table_of_splits(access: &Access, pin: &Pin) -> Result<Option<Table>> {
    Ok(in_default_namespace(access).await?.filter(|table| pin.check(table).is_ok()))
}

/// The table of the same name in the default namespace, if no option names a namespace and the job may see
/// that table.
async fn in_default_namespace(access: &Access) -> Result<Option<Table>> {
    if !access.is_namespace_implied || access.is_directory {
        return Ok(None);
    }
    let mut other = access.clone();
    other.name.namespace = vec![DEFAULT_DATABASE.to_owned()];
    match Catalog::connect(&other).await?.load().await {
        Err(error) if is_forbidden(&error) => Ok(None),
        loaded => loaded,
    }
}

/// Checks that a sink may create its missing table.
///
/// **Errors**: the script may have its earlier rows in the default namespace, where its readers would miss
/// the new ones.
pub async fn check_creation(access: &Access) -> Result<()> {
    let other = in_default_namespace(access).await?;
    let Some(other) = other.filter(|table| table.property(EXACT_KEY).is_none()) else { return Ok(()) };
    Err(access.name.refused(format!(
        "does not exist, but {} does: choose one with 'catalog-database' = '{}' or '{DEFAULT_DATABASE}'",
        other.name,
        access.name.namespace.join(".")
    )))
}
