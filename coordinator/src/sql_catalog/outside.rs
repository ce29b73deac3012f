//! Answers what SQL asks of a catalog that another system keeps, under the guards that hold for jobs
//! (`docs/internals/design/catalogs.md`). The leader does so for its clients, and a `weir sql` without a
//! cluster for itself.

use std::time::Duration;

use weir_connector_api::catalog::TableCatalog;
use weir_connector_api::{OperatorError, Registry};
use weir_connector_spec::catalog::{
    CatalogAnswer, CatalogRequest, CatalogTable, DEFAULT_DATABASE, Properties, TYPE, Verb,
};
use weir_connector_spec::written_secret::{CARRIED, COPIED, SEALED, hidden};
use weir_connector_spec::{Groups, Takes, check};
use weir_core::error::report;
use weir_core::settings::nearest;
use weir_core::{Clock, residency};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Carries a request out with the types of catalogs that a registry has.
///
/// **Errors**: a sentence for the user, without secrets.
pub async fn ask_catalog(
    request: &CatalogRequest,
    registry: &Registry,
    clock: &dyn Clock,
) -> Result<CatalogAnswer, String> {
    let mut warnings = Vec::new();
    let catalog = open(request, registry, &mut warnings).map_err(|reason| hidden(&reason))?;
    let answer = tokio::select! {
        biased;
        answer = carry_out(request, catalog.as_ref()) => answer.map_err(|error| hidden(&said(&error)))?,
        () = clock.sleep(ANSWER_TIMEOUT) => {
            let doubt = if request.verb.is_change() { ", and may have made the change" } else { "" };
            return Err(format!("it has not answered within {} s{doubt}", ANSWER_TIMEOUT.as_secs()));
        }
    };
    let lost_race = || "somebody else has done that since the script was planned".to_owned();
    Ok(CatalogAnswer { warnings, ..answer.ok_or_else(lost_race)? })
}

fn said(error: &OperatorError) -> String {
    format!("{} [{}]", report(error), error.code)
}

fn open(
    request: &CatalogRequest,
    registry: &Registry,
    warnings: &mut Vec<String>,
) -> Result<Box<dyn TableCatalog>, String> {
    let mut options = request.options.clone();
    options.remove("property-version");
    let kind = options.remove(TYPE).unwrap_or_default();
    let factory = registry.catalogs().get(kind.as_str()).ok_or_else(|| {
        let kinds = weir_sql::session::IN_MEMORY.into_iter().chain(registry.catalogs().keys().copied());
        format!("'{TYPE}': expected one of {}", Vec::from_iter(kinds).join(", "))
    })?;
    check_options(&options, factory.options(), warnings)?;
    for (key, value) in request.store_keys.iter().filter(|(key, _)| takes(factory.options(), key).is_some()) {
        options.entry(key.clone()).or_insert_with(|| value.clone());
    }
    let has =
        |mark| options.values().chain(request.definition.properties.values()).any(|of| of.contains(mark));
    if has(SEALED) {
        return Err(COPIED.to_owned());
    }
    if has(CARRIED) {
        crate::sealing::check_policy()?;
    }
    let catalog = factory.open(&options).map_err(|error| said(&error))?;
    for (option, destination) in catalog.places().destinations {
        residency::check(&destination).map_err(|reason| format!("'{option}': {reason}"))?;
    }
    Ok(catalog)
}

/// What is declared for an option, with its help. A whole name wins over a pattern.
fn takes(declared: Groups, key: &str) -> Option<(Takes, &'static str)> {
    let named = declared.iter().copied().flatten().filter_map(|of| Some((of.sql_name()?, of)));
    let found = named.filter(|(name, _)| check::matches(name, key)).min_by_key(|(name, _)| name != key);
    found.map(|(_, of)| (of.takes, of.help))
}

fn check_options(options: &Properties, declared: Groups, warnings: &mut Vec<String>) -> Result<(), String> {
    let all = || declared.iter().copied().flatten();
    for key in options.keys().filter(|key| *key != DEFAULT_DATABASE) {
        match takes(declared, key) {
            Some((Takes::Refused, help)) => return Err(format!("'{key}': it is not supported: {help}")),
            Some((Takes::Ignored, _)) => warnings.push(format!("'{key}': it has no effect")),
            Some(_) => {}
            None => {
                let names = Vec::from_iter(all().filter_map(|of| of.sql_name()));
                let near = nearest(key, names.iter().map(|name| &**name).chain([DEFAULT_DATABASE]));
                let hint = near.map(|name| format!(" (did you mean '{name}'?)")).unwrap_or_default();
                return Err(format!("'{key}': this type of catalog has no such option{hint}"));
            }
        }
    }
    let mut required = all().filter(|of| of.is_required).filter_map(|of| of.sql_name());
    let missing = required.find(|name| !options.contains_key(&**name));
    missing.map_or(Ok(()), |name| Err(format!("'{name}': the option is missing")))
}

/// `None` if a change was made already, and must not have been.
async fn carry_out(
    request: &CatalogRequest,
    catalog: &dyn TableCatalog,
) -> Result<Option<CatalogAnswer>, OperatorError> {
    let CatalogRequest { database, table, definition, .. } = request;
    let mut answer = CatalogAnswer { is_read_only: catalog.is_read_only(), ..CatalogAnswer::default() };
    let mut is_done = true;
    match request.verb {
        Verb::Check => {
            let given = request.options.get(DEFAULT_DATABASE).cloned();
            answer.names.push(given.unwrap_or_else(|| catalog.default_database()));
        }
        Verb::ListDatabases => answer.names = catalog.databases().await?,
        Verb::GetDatabase => {
            let found = catalog.database(database).await?;
            answer.found = found.map(|properties| CatalogTable { properties, ..CatalogTable::default() });
        }
        Verb::ListTables => answer.names = catalog.tables(database).await?,
        Verb::GetTable => answer.found = catalog.table(database, table).await?,
        Verb::PlanTable => answer.found = Some(catalog.planned_table(database, table, definition)?),
        Verb::CreateDatabase => is_done = catalog.create_database(database, &definition.properties).await?,
        Verb::DropDatabase => is_done = catalog.drop_database(database).await?,
        Verb::CreateTable => is_done = catalog.create_table(database, table, definition).await?,
        Verb::DropTable => is_done = catalog.drop_table(database, table).await?,
    }
    Ok((is_done || request.may_be_done).then_some(answer))
}
