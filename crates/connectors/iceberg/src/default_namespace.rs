//! Finds `default_database.users` for a table that SQL calls `north.users`. Stored splits can belong to that
//! table, and a script whose own table is missing may mean it.

use weir_connector_api::Result;

use crate::access::Access;
use crate::catalog::{Catalog, Table};
use crate::options::DEFAULT_DATABASE;
use crate::session::is_forbidden;

/// The property of a table that Weir has created under the name that its script gave it.
pub const EXACT_KEY: &str = "weir.exact-namespace";

/// The table of the same name in the default namespace, if no option names a namespace and the job may see
/// that table.
pub async fn load(access: &Access) -> Result<Option<Table>> {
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

/// For a missing table: how to choose the one in the default namespace, if that exists.
pub async fn hint(access: &Access) -> Result<Option<String>> {
    Ok(load(access).await?.map(|Table { name, .. }| {
        format!("{name} is another table: to use that, set 'catalog-database' = '{DEFAULT_DATABASE}'")
    }))
}

/// Checks that a sink may create its missing table.
///
/// **Errors**: the script may have its earlier rows in the default namespace.
pub async fn check_creation(access: &Access) -> Result<()> {
    let Some(other) = load(access).await?.filter(|table| table.property(EXACT_KEY).is_none()) else {
        return Ok(());
    };
    Err(access.name.refused(format!(
        "does not exist, but {} does: choose one with 'catalog-database' = '{}' or '{DEFAULT_DATABASE}'",
        other.name,
        access.name.namespace.join(".")
    )))
}
