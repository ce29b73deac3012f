//! Catalogs that other systems keep. Each statement first declares what it names there, and
//! is then planned like any other. Planning changes nothing outside: it notes changes, and answers later
//! questions as if they were made. It must not know a type of catalog, nor who connects to it.
//!
//! ```text
//! set_outside_catalogs -> prepare -> take_outside_changes -> make each change before its step
//! ```

mod change;
mod read;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use weir_connector_spec::absent::nearest_way;
pub use weir_connector_spec::catalog::{CatalogAnswer, CatalogRequest};
use weir_connector_spec::catalog::{CatalogTable, Properties, TYPE, Verb};
use weir_connector_spec::written_secret::{CARRIED, CURE, STARS, carried};

use super::{Preparation, Session};
use crate::catalog::namespace::{CATALOG_TYPE, Database, FIRST_DATABASE, NEW_DATABASE};
use crate::problem::{Position, Result, SqlProblem};
use crate::syntax::Name;

/// Flink needs it for tables of Delta Lake, which say all in their declarations.
const DELTA: &str = "delta-catalog";
/// The types of catalogs that only hold the declarations of a session.
pub const IN_MEMORY: [&str; 2] = [CATALOG_TYPE.1, DELTA];

type Ask = dyn Fn(CatalogRequest) -> Result<CatalogAnswer, String> + Send + Sync;

/// A change of an outside catalog that a script asks for.
#[derive(Clone, Debug)]
pub struct OutsideChange {
    /// The index of the step that reports it.
    pub step: usize,
    /// What makes it.
    pub request: CatalogRequest,
    /// What is found once it is made.
    result: Option<CatalogTable>,
    catalog: Name,
}

impl OutsideChange {
    /// Says at its statement why it was not made.
    pub fn problem(&self, reason: &str) -> SqlProblem {
        problem(&self.catalog, format!("cannot {}: {reason}", self.request.verb.name()))
    }
}

/// What a session knows of outside catalogs.
#[derive(Clone, Default)]
pub(super) struct Outside {
    ask: Option<Arc<Ask>>,
    /// The answers to their checks, by their names.
    pub(super) catalogs: BTreeMap<String, CatalogAnswer>,
    changes: Vec<OutsideChange>,
}

impl fmt::Debug for Outside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.catalogs.keys()).finish()
    }
}

/// What catalogs have said to one script.
#[derive(Default)]
pub(super) struct Answers {
    known: Vec<(CatalogRequest, CatalogAnswer)>,
    /// After it nothing more is asked: each question could wait for a timeout.
    pub(super) failure: Option<SqlProblem>,
}

fn problem(catalog: &Name, reason: impl fmt::Display) -> SqlProblem {
    SqlProblem::new(catalog.position, format!("catalog '{}': {reason}", catalog.text))
}

/// The catalog of a database, as named at a place.
fn catalog_of(database: &Database, position: Position) -> Name {
    Name { text: database.catalog.clone(), position }
}

impl Session {
    /// Lets scripts use catalogs that other systems keep. `ask` may block, and gets no changes.
    pub fn set_outside_catalogs(
        &mut self,
        ask: impl Fn(CatalogRequest) -> Result<CatalogAnswer, String> + Send + Sync + 'static,
    ) {
        self.outside.ask = Some(Arc::new(ask));
    }

    /// The changes that the last script asks for, in their order. Who only checks scripts leaves them here,
    /// and later scripts then see them.
    pub fn take_outside_changes(&mut self) -> Vec<OutsideChange> {
        std::mem::take(&mut self.outside.changes)
    }

    /// Whether another system keeps what is in this database.
    pub(super) fn is_outside(&self, database: &Database) -> bool {
        self.outside.catalogs.contains_key(&database.catalog)
    }

    fn is_read_only(&self, database: &Database) -> bool {
        self.outside.catalogs.get(&database.catalog).is_some_and(|of| of.is_read_only)
    }

    /// The database that these names mean here, if it is outside.
    fn outside_database(&self, names: &[Name]) -> Option<Database> {
        let namespace = &self.catalog.namespace;
        Some(namespace.database(names, &namespace.current)).filter(|database| self.is_outside(database))
    }

    /// The database that `USE CATALOG` chooses.
    pub(super) fn first_database(&self, catalog: &str) -> Database {
        let given =
            self.catalog.namespace.catalogs.get(catalog).and_then(|of| of.options.get(FIRST_DATABASE));
        let name = given.or_else(|| self.outside.catalogs.get(catalog)?.names.first());
        Database { catalog: catalog.to_owned(), name: name.map_or(NEW_DATABASE, String::as_str).to_owned() }
    }

    /// Checks the options of a new or altered catalog, and wraps their secrets. Returns warnings.
    pub(super) fn open_catalog(&mut self, name: &Name, options: &mut Properties) -> Result<Vec<SqlProblem>> {
        let refused = |reason: &str| Err(problem(name, reason));
        let Some(kind) = options.get(TYPE) else { return refused("the option 'type' is missing") };
        if self
            .catalog
            .namespace
            .catalogs
            .get(&name.text)
            .is_some_and(|of| of.options.get(TYPE) != Some(kind))
        {
            return refused("its type cannot change: DROP it, and CREATE it again");
        }
        if let Some(way) = nearest_way(kind) {
            let lasting = if kind == "hive" { "to keep declarations, USE CATALOG cluster; " } else { "" };
            return refused(&format!("the type '{kind}' is not supported: {lasting}{way}"));
        }
        if kind == DELTA
            && options.get("catalog-type").is_some_and(|of| !of.eq_ignore_ascii_case("in-memory"))
        {
            return refused(
                "only 'catalog-type' = 'in-memory' is supported: to keep declarations, USE CATALOG cluster",
            );
        }
        if IN_MEMORY.contains(&kind.as_str()) {
            return Ok(Vec::new());
        }
        let mut warnings = Vec::new();
        for (key, value) in options.iter_mut() {
            *value = carried(key, value);
            if value.contains(&carried("password", STARS)) {
                return refused(&format!("'{key}': the stars hide a secret: write it again, or {CURE}"));
            } else if value.contains(CARRIED) {
                warnings.push(format!("'{key}': whoever reads the script has this secret: prefer {CURE}"));
            }
        }
        let request = self.request(Verb::Check, &self.first_database(&name.text), "");
        let mut answer = self.send(CatalogRequest { options: options.clone(), ..request }, name)?;
        warnings.append(&mut answer.warnings);
        self.outside.catalogs.insert(name.text.clone(), answer);
        Ok(warnings.iter().map(|reason| problem(name, reason)).collect())
    }

    fn request(&self, verb: Verb, database: &Database, table: &str) -> CatalogRequest {
        let catalog = self.catalog.namespace.catalogs.get(&database.catalog);
        let store_keys =
            self.settings.job_config().into_iter().filter(|(key, _)| weir_core::buckets::is_store_key(key));
        CatalogRequest {
            options: catalog.map(|of| of.options.clone()).unwrap_or_default(),
            store_keys: store_keys.filter_map(|(key, of)| Some((key, of.as_text()?.to_owned()))).collect(),
            verb,
            database: database.name.clone(),
            table: table.to_owned(),
            definition: CatalogTable::default(),
            may_be_done: false,
        }
    }

    fn send(&self, request: CatalogRequest, catalog: &Name) -> Result<CatalogAnswer> {
        let ask = self.outside.ask.as_ref().ok_or_else(|| {
            problem(catalog, format!("this session has only the types {}", IN_MEMORY.join(" and ")))
        })?;
        ask(request).map_err(|reason| problem(catalog, reason))
    }
}

impl Preparation<'_> {
    /// What a catalog would answer after the changes so far.
    fn answer(
        &mut self,
        verb: Verb,
        database: &Database,
        table: &str,
        at: Position,
    ) -> Result<CatalogAnswer> {
        let (request, answers) = (self.session.request(verb, database, table), &mut self.answers);
        let changes = self.session.outside.changes.iter().filter(|of| of.request.options == request.options);
        let mut changes = changes.filter(|OutsideChange { request: change, .. }| match verb {
            Verb::ListDatabases => change.table.is_empty(),
            Verb::ListTables => change.database == request.database && !change.table.is_empty(),
            _ => change.database == request.database && change.table == table,
        });
        if matches!(verb, Verb::GetDatabase | Verb::GetTable)
            && let Some(last) = changes.next_back()
        {
            return Ok(CatalogAnswer { found: last.result.clone(), ..CatalogAnswer::default() });
        }
        let answer = match (answers.known.iter().find(|(asked, _)| *asked == request), &answers.failure) {
            (Some((_, answer)), _) => answer.clone(),
            (None, Some(failure)) => return Err(failure.clone()),
            (None, None) => {
                let answer = self.session.send(request.clone(), &catalog_of(database, at))?;
                answers.known.push((request.clone(), answer.clone()));
                answer
            }
        };
        let mut names = BTreeSet::from_iter(answer.names);
        for OutsideChange { request: change, .. } in changes {
            let name = if change.table.is_empty() { &change.database } else { &change.table };
            _ = if change.verb.is_drop() { names.remove(name) } else { names.insert(name.clone()) };
        }
        Ok(CatalogAnswer { names: names.into_iter().collect(), ..answer })
    }
}
