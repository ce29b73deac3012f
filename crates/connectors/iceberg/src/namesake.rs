//! Keeps scripts at their tables that were written for Weir 0.1, where `north.users` in SQL was the table
//! `users` in `default_database`. That namesake stands in for a table that its own namespace lacks.

use weir_operator_api::Result;

use crate::access::Access;
use crate::catalog::{Catalog, Table};
use crate::options::DEFAULT_DATABASE;
use crate::session::is_forbidden;

/// The property of a table that was created for the name that it has, and so stands in for no other.
pub const EXACT_KEY: &str = "weir.exact-namespace";

/// The table, if there is one that the job has the right to see.
async fn visible(access: &Access) -> Result<Option<Table>> {
    match Catalog::connect(access).await?.load().await {
        Err(error) if is_forbidden(&error) => Ok(None),
        loaded => loaded,
    }
}

/// For a table whose namespace no option names, the one of its name in the default namespace.
pub async fn load(access: &Access) -> Result<Option<Table>> {
    if !access.is_namespace_implied || access.is_directory {
        return Ok(None);
    }
    let mut other = access.clone();
    other.name.namespace = vec![DEFAULT_DATABASE.to_owned()];
    visible(&other).await
}

/// The namesake, if a new job uses it in the place of the table.
///
/// **Errors**: both exist. Either choice would give some script the rows of another table.
pub async fn inherited(access: &Access) -> Result<Option<Table>> {
    let is_old = |table: &Table| table.property(EXACT_KEY).is_none();
    let Some(namesake) = load(access).await?.filter(is_old) else { return Ok(None) };
    if namesake.name.namespace == access.name.namespace {
        return Ok(None);
    }
    match visible(access).await? {
        None => Ok(Some(namesake)),
        Some(_) => Err(access.name.refused(format!(
            "exists, and so does {}, which Weir 0.1 took for it: choose one with 'catalog-database' = '{}' \
             or '{DEFAULT_DATABASE}'",
            namesake.name,
            access.name.namespace.join(".")
        ))),
    }
}

/// What a person should know if there is a namesake.
pub async fn risk(access: &Access) -> Result<Option<String>> {
    let Some(Table { name, .. }) = load(access).await? else { return Ok(None) };
    Ok(Some(match name.namespace == access.name.namespace {
        true => format!(
            "{name} stands in for the tables of that name in all databases, so their rows mix: choose a \
             namespace with 'catalog-database'"
        ),
        false => {
            format!("{name} is another table: to use that, set 'catalog-database' = '{DEFAULT_DATABASE}'")
        }
    }))
}
