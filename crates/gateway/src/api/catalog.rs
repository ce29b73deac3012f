//! Browses the catalog `cluster` by `SHOW` and `DESCRIBE`, and so hides what those statements hide.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use weir_proto::v1;
use weir_sql::{ClusterCatalog, Session, Step};

use crate::GatewayConfig;
use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing};
use crate::sql;

#[derive(Serialize, JsonSchema)]
pub(super) struct CatalogListing {
    databases: Vec<CatalogDatabase>,
}

#[derive(Serialize, JsonSchema)]
struct CatalogDatabase {
    name: String,
    tables: Vec<String>,
    views: Vec<String>,
}

/// Not in the path, where a name like `..` would not arrive.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TableName {
    database: String,
    /// Of a table or view.
    name: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CatalogTable {
    /// The headings of `DESCRIBE`.
    columns: Vec<String>,
    /// Its rows: one for each column of the table.
    rows: Vec<Vec<String>>,
    /// The text of `SHOW CREATE`.
    statement: String,
}

fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

async fn session(call: &Call) -> Result<Session> {
    let catalog = call.cluster.jobs()?.get_catalog(v1::GetCatalogRequest {}).await?.into_inner();
    let (version, entries) = (catalog.version, catalog.entries.into_iter().collect());
    let mut session = call.gateway().config.session.clone();
    session.set_cluster_catalog(Ok(ClusterCatalog { version, entries }));
    Ok(session)
}

fn show(session: &mut Session, script: &str, config: &GatewayConfig) -> Result<Vec<Step>> {
    session.prepare(script, &BTreeMap::new(), config.catalog.as_ref()).map_err(|problems| {
        ApiError::not_found(problems.first().map_or("the catalog cannot be read", |first| &first.reason))
    })
}

fn names(step: &Step) -> Vec<String> {
    match step {
        Step::Rows { rows, .. } => rows.concat(),
        _ => Vec::new(),
    }
}

fn listing(mut session: Session, config: &GatewayConfig) -> Result<CatalogListing> {
    let all: Vec<_> =
        show(&mut session, "SHOW DATABASES FROM `cluster`", config)?.iter().flat_map(names).collect();
    let both = |name: &String| {
        format!("SHOW TABLES FROM `cluster`.{0}; SHOW VIEWS FROM `cluster`.{0}", quoted(name))
    };
    let steps = show(&mut session, &Vec::from_iter(all.iter().map(both)).join(";"), config)?;
    let mut lists = steps.iter().map(names);
    let database = |name| {
        let (mut tables, views) = (lists.next().unwrap_or_default(), lists.next().unwrap_or_default());
        tables.retain(|table| !views.contains(table));
        CatalogDatabase { name, tables, views }
    };
    Ok(CatalogListing { databases: all.into_iter().map(database).collect() })
}

pub(super) async fn list(call: Call, _: Nothing) -> Result<Json<CatalogListing>> {
    let session = session(&call).await?;
    sql::planning(call.gateway(), move |config| listing(session, config)).await?.map(Json)
}

pub(super) async fn table(call: Call, TableName { database, name }: TableName) -> Result<Json<CatalogTable>> {
    let path = format!("`cluster`.{}.{}", quoted(&database), quoted(&name));
    let (mut session, script) = (session(&call).await?, format!("DESCRIBE {path}; SHOW CREATE TABLE {path}"));
    let steps = sql::planning(call.gateway(), move |config| show(&mut session, &script, config)).await??;
    match <[Step; 2]>::try_from(steps) {
        Ok([Step::Rows { columns, rows }, Step::Text(statement)]) => {
            Ok(Json(CatalogTable { columns, rows, statement }))
        }
        _ => Err(ApiError::internal("the planner has not described the table")),
    }
}
