//! `CREATE` and `DROP` in outside catalogs: checks them, and notes their changes.

use weir_connector_spec::catalog::{COMMENT, CatalogRequest, CatalogTable, Properties, Verb};

use super::read::With;
use super::{OutsideChange, catalog_of, problem};
use crate::catalog::Origin;
use crate::catalog::namespace::Database;
use crate::problem::{Position, Result, SqlProblem};
use crate::session::cluster::writes_credential;
use crate::session::containers::exists;
use crate::session::declaration::Purpose;
use crate::session::{Checked, Preparation, Session, Step};
use crate::syntax::Name;
use crate::syntax::alter::{Alter, Change};
use crate::syntax::container::{Action, Container};
use crate::syntax::model::ModelStatement;
use crate::syntax::statement::{Creation, Removal, Statement};
use crate::syntax::table::TableDeclaration;
use crate::tables;

const READ_ONLY: &str = "it is read-only: change it with the database's own client, and declare other tables \
                         as TEMPORARY or in default_catalog";
const ONLY_TABLES: &str = "it keeps only tables: write CREATE TEMPORARY";
const NO_ALTER: &str = "ALTER is not supported: use another client. For other options or a watermark, write \
                        CREATE TEMPORARY TABLE ... LIKE";
const NO_CONNECTOR: &str = "its tables have no 'connector': leave that out, or write CREATE TEMPORARY TABLE. \
                            After LIKE, write (EXCLUDING ALL)";
const ONLY_PHYSICAL: &str = "it keeps no watermark, and no computed or METADATA columns: create the table \
                             without them, and add them by CREATE TEMPORARY TABLE ... LIKE";
const NAMED_JOB: &str =
    "the script of a named job cannot change it: run this statement with `weir sql` before";

impl Session {
    /// Refuses a statement that would change only the session's copy.
    pub(super) fn check_allowed_outside(&self, statement: &Statement) -> Result<()> {
        let created = |of: &Creation| self.outside_database(&of.path.within).filter(|_| !of.is_temporary);
        let (database, refusal) = match statement {
            Statement::CreateTable(of, _) => (created(of), None),
            Statement::CreateView(of, _) | Statement::Model(ModelStatement::Create(of, _)) => {
                (created(of), Some(ONLY_TABLES))
            }
            Statement::Alter(Alter { path, change, .. }) => {
                let is_permanent = !self.temporary.contains_key(&self.address(path)?.key());
                let entered = match change {
                    Change::Rename(new) if is_permanent && !new.within.is_empty() => {
                        self.outside_database(&new.within)
                    }
                    _ => None,
                };
                (self.permanent_outside(path).or(entered), Some(NO_ALTER))
            }
            Statement::Container(Container::Database(names), Action::Options(_) | Action::Comment(_)) => {
                (self.outside_database(names), Some(NO_ALTER))
            }
            _ => return Ok(()),
        };
        let Some(database) = database else { return Ok(()) };
        let refusal = refusal.or(self.is_read_only(&database).then_some(READ_ONLY));
        refusal.map_or(Ok(()), |reason| Err(problem(&catalog_of(&database, Position::default()), reason)))
    }
}

/// The properties that a statement gives. Every client of the catalog can read them.
fn properties(options: &[(Name, String)], comment: Option<&String>) -> Result<Properties> {
    let is_secret =
        |key: &str, value: &str| writes_credential(key, value) || tables::writes_secret(key, value);
    if let Some((key, _)) = options.iter().find(|(key, value)| is_secret(&key.text, value)) {
        let reason = format!(
            "option '{}': every client of the catalog could read this secret; give it to CREATE CATALOG",
            key.text
        );
        return Err(SqlProblem::new(key.position, reason));
    }
    let given = options.iter().map(|(key, value)| (key.text.clone(), value.clone()));
    Ok(given.chain(comment.map(|text| (COMMENT.to_owned(), text.clone()))).collect())
}

impl Preparation<'_> {
    /// Notes a change for the step that comes next.
    fn note(&mut self, request: CatalogRequest, database: &Database, at: Position) -> Result<()> {
        let catalog = catalog_of(database, at);
        if self.session.is_read_only(database) {
            return Err(problem(&catalog, READ_ONLY));
        }
        if !matches!(self.purpose, Purpose::Run) {
            return Err(problem(&catalog, NAMED_JOB));
        }
        let result = match request.verb {
            Verb::CreateTable => {
                self.session
                    .send(CatalogRequest { verb: Verb::PlanTable, ..request.clone() }, &catalog)?
                    .found
            }
            verb => (!verb.is_drop()).then(|| request.definition.clone()),
        };
        self.session.outside.changes.push(OutsideChange { step: self.steps.len(), request, result, catalog });
        Ok(())
    }

    /// Creates a table whose name is free. `declaration` is complete.
    pub(in crate::session) fn create_outside_table(
        &mut self,
        (database, name): (&Database, &Name),
        mut declaration: TableDeclaration,
        may_be_done: bool,
    ) -> Checked<()> {
        let one = |problem| vec![problem];
        let refused = |reason| Err(vec![problem(&catalog_of(database, name.position), reason)]);
        let options = std::mem::take(&mut declaration.options);
        if options.iter().any(|(key, _)| key.text == "connector") {
            return refused(NO_CONNECTOR);
        }
        let (table, _) = self.session.checked_table(&declaration)?;
        if table.watermark.is_some() || table.columns.iter().any(|of| !matches!(of.origin, Origin::Physical))
        {
            return refused(ONLY_PHYSICAL);
        }
        let comments = declaration.columns.into_iter().filter_map(|of| Some((of.name.text, of.comment?)));
        let definition = CatalogTable {
            columns: table.columns.into_iter().map(|of| of.column).collect(),
            column_comments: comments.collect(),
            primary_key: table.primary_key,
            partitioned_by: table.partitioned_by,
            properties: properties(&options, declaration.comment.as_ref()).map_err(one)?,
            options: Properties::new(),
        };
        // Only the default database can be missing here.
        if self.answer(Verb::GetDatabase, database, "", name.position).map_err(one)?.found.is_none() {
            let mut request = self.session.request(Verb::CreateDatabase, database, "");
            request.may_be_done = true;
            self.note(request, database, name.position).map_err(one)?;
        }
        let request = self.session.request(Verb::CreateTable, database, &name.text);
        self.note(CatalogRequest { definition, may_be_done, ..request }, database, name.position)
            .map_err(one)?;
        self.declare_table(database, name, With::Options).map_err(one)
    }

    /// `DROP TABLE` or `DROP VIEW`, in any catalog.
    pub(in crate::session) fn remove(&mut self, removal: &Removal) -> Result<Step> {
        let Removal { what, path, is_temporary, may_be_missing } = removal;
        let Some(database) = self.session.outside_database(&path.within) else {
            return self.session.remove(removal);
        };
        let (name, key) = (&path.name, self.session.address(path)?.key());
        self.session.forget_permanent(&key);
        // By the list, so that a table which cannot be read can be dropped.
        if *is_temporary
            || *what != "table"
            || !self.list_tables(&database, name.position)?.contains(&name.text)
        {
            return self.session.remove(removal);
        }
        if self.session.temporary.contains_key(&key) {
            // Which refuses, since both exist.
            self.declare_table(&database, name, With::Options)?;
            return self.session.remove(removal);
        }
        let request = self.session.request(Verb::DropTable, &database, &name.text);
        self.note(CatalogRequest { may_be_done: *may_be_missing, ..request }, &database, name.position)?;
        Ok(Step::done(format!("table '{key}' is dropped; its files stay")))
    }

    /// A statement about a catalog or a database of any kind.
    pub(in crate::session) fn act_on(&mut self, container: &Container, action: Action) -> Result<Step> {
        let (Container::Database(names), Action::Create { .. } | Action::Drop { .. }) = (container, &action)
        else {
            return self.session.act_on(container, action);
        };
        let Some(database) = self.session.outside_database(names) else {
            return self.session.act_on(container, action);
        };
        let at = names.last().map(|name| name.position).unwrap_or_default();
        let is_there = self.answer(Verb::GetDatabase, &database, "", at)?.found.is_some();
        let what = match (action, is_there) {
            (Action::Create { may_exist: true, .. }, true) => "exists already",
            (Action::Create { .. }, true) => return Err(exists("database", &database.to_string(), at)),
            (Action::Create { may_exist, comment, options }, false) => {
                let mut request = self.session.request(Verb::CreateDatabase, &database, "");
                request.definition.properties = properties(&options, comment.as_ref())?;
                self.note(CatalogRequest { may_be_done: may_exist, ..request }, &database, at)?;
                "is created"
            }
            (Action::Drop { may_be_missing, cascades }, true) => {
                let tables = self.list_tables(&database, at)?;
                let checked =
                    self.session.check_drop(&database, tables.first().map(String::as_str), cascades);
                checked.map_err(|reason| SqlProblem::new(at, reason))?;
                let drops = tables.iter().map(|table| (Verb::DropTable, table.as_str(), true));
                for (verb, table, may_be_done) in drops.chain([(Verb::DropDatabase, "", may_be_missing)]) {
                    let request = self.session.request(verb, &database, table);
                    self.note(CatalogRequest { may_be_done, ..request }, &database, at)?;
                }
                self.session.drop_databases(|other| *other == database);
                "is dropped"
            }
            (Action::Drop { may_be_missing: true, .. }, false) => "was not there",
            _ => return Err(SqlProblem::new(at, format!("there is no database '{database}'"))),
        };
        Ok(Step::done(format!("database '{database}' {what}")))
    }
}
