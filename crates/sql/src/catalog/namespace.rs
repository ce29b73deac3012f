//! Catalogs and databases, and what a name of one, two or three parts means (pure). It must not know what a
//! table is.
//!
//! The planner knows a table or a view by its **key**: its shortest name as seen from the default database,
//! such as `orders`, `shop.orders` or `lake.shop.orders`. Keys do not depend on `USE`, so uids can be made of
//! them.

use std::collections::BTreeMap;
use std::fmt;

use crate::problem::{Position, Result, SqlProblem};
use crate::syntax::{Name, Path};
use crate::unknown_name;

const DEFAULT_CATALOG: &str = "default_catalog";
const DEFAULT_DATABASE: &str = "default_database";

/// The name of the catalog that a cluster keeps.
pub const CLUSTER: &str = "cluster";
/// The database of any catalog but the default one, as Flink names it.
pub const NEW_DATABASE: &str = "default";
/// The option of a catalog that says what it is, and its value for one that only groups names.
pub const CATALOG_TYPE: (&str, &str) = ("type", "generic_in_memory");
/// The option of a catalog that names the database which `USE CATALOG` chooses.
pub const FIRST_DATABASE: &str = "default-database";

/// The whole name of a database.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Database {
    /// Its catalog.
    pub catalog: String,
    /// Its name there.
    pub name: String,
}

/// The whole name of a table or a view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// Its database; `None` for files that a query names by their path.
    pub database: Option<Database>,
    /// Its name there.
    pub name: String,
}

/// What a script says of a catalog or a database.
#[derive(Clone, Debug, Default)]
pub struct Properties {
    /// `COMMENT`.
    pub comment: Option<String>,
    /// `WITH`.
    pub options: BTreeMap<String, String>,
}

/// The catalogs and databases of a session, and the names in them.
#[derive(Clone, Debug)]
pub struct Namespace {
    /// The catalogs.
    pub catalogs: BTreeMap<String, Properties>,
    /// The databases of all catalogs.
    pub databases: BTreeMap<Database, Properties>,
    /// What `USE` has chosen.
    pub current: Database,
    /// The tables and views, by their keys.
    pub addresses: BTreeMap<String, Address>,
    /// Those of them whose definitions in the cluster's catalog cannot be read, each with the reason.
    pub unreadable: BTreeMap<String, String>,
    /// The database of an outside catalog that was listed last, and the names of its tables.
    pub listed: Option<(Database, Vec<String>)>,
    /// Why there is no catalog [`CLUSTER`], while there is none.
    pub why_no_cluster: String,
}

impl Default for Database {
    fn default() -> Database {
        Database { catalog: DEFAULT_CATALOG.to_owned(), name: DEFAULT_DATABASE.to_owned() }
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.catalog.as_str() {
            DEFAULT_CATALOG => f.write_str(&self.name),
            catalog => write!(f, "{catalog}.{}", self.name),
        }
    }
}

impl Address {
    /// Its key.
    pub fn key(&self) -> String {
        match &self.database {
            None => format!("file:{}", self.name),
            Some(database) if *database == Database::default() => self.name.clone(),
            Some(database) => format!("{database}.{}", self.name),
        }
    }
}

impl Default for Namespace {
    fn default() -> Namespace {
        let options = [CATALOG_TYPE, (FIRST_DATABASE, DEFAULT_DATABASE)];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Namespace {
            catalogs: [(DEFAULT_CATALOG.to_owned(), Properties { comment: None, options })].into(),
            databases: [(Database::default(), Properties::default())].into(),
            current: Database::default(),
            addresses: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            listed: None,
            why_no_cluster: "a running cluster keeps it; name one with `weir sql -m HOST:PORT`".to_owned(),
        }
    }
}

impl Namespace {
    /// The database that no, one or two names mean in the database `from`. It need not exist.
    pub fn database(&self, names: &[Name], from: &Database) -> Database {
        match names {
            [] => from.clone(),
            [name] => {
                let named = Database { catalog: from.catalog.clone(), name: name.text.clone() };
                // Scripts for earlier releases may say `default_catalog.orders`.
                let is_catalog = name.text == DEFAULT_CATALOG && !self.databases.contains_key(&named);
                if is_catalog { Database::default() } else { named }
            }
            [catalog, .., name] => Database { catalog: catalog.text.clone(), name: name.text.clone() },
        }
    }

    /// As [`Namespace::database`].
    ///
    /// **Errors**: there is none, at the first name that is wrong.
    pub fn existing_database(&self, names: &[Name], from: &Database) -> Result<Database> {
        let database = self.database(names, from);
        if self.databases.contains_key(&database) {
            return Ok(database);
        }
        self.check_cluster(&database.catalog, names.first().map(|name| name.position).unwrap_or_default())?;
        if let [catalog, _] = names {
            self.catalog(catalog)?;
        }
        let position = names.last().map(|name| name.position).unwrap_or_default();
        let problem = unknown_name::problem(position, format!("database '{database}'"));
        Err(problem.near(&database.name, self.databases_of(&database.catalog)))
    }

    /// Refuses the name of the cluster's catalog while that cannot be had: it must not pass for an empty one.
    pub fn check_cluster(&self, catalog: &str, at: Position) -> Result<()> {
        if catalog != CLUSTER || self.catalogs.contains_key(CLUSTER) {
            return Ok(());
        }
        Err(SqlProblem::new(at, format!("the catalog '{CLUSTER}' is not available: {}", self.why_no_cluster)))
    }

    /// The properties of a catalog.
    ///
    /// **Errors**: there is none of that name.
    pub fn catalog(&self, name: &Name) -> Result<&Properties> {
        self.check_cluster(&name.text, name.position)?;
        self.catalogs.get(&name.text).ok_or_else(|| {
            unknown_name::problem(name.position, format!("catalog '{}'", name.text))
                .near(&name.text, self.catalogs.keys().map(String::as_str))
        })
    }

    /// Whether anything has this name, wherever it is.
    pub fn has(&self, name: &str) -> bool {
        self.catalogs.contains_key(name)
            || self.databases.keys().any(|of| of.name == name)
            || self.addresses.values().any(|of| of.name == name)
    }

    /// The names of the databases of a catalog.
    pub fn databases_of<'a>(&'a self, catalog: &'a str) -> impl Iterator<Item = &'a str> {
        self.databases.keys().filter(move |of| of.catalog == catalog).map(|of| of.name.as_str())
    }

    /// What a path means in the database `from`. It need not exist.
    ///
    /// **Errors**: another name has its key, as `` `a.b` `` has that of `a.b`. It is in the cluster's
    /// catalog, and cannot be read there.
    pub fn address(&self, path: &Path, from: &Database) -> Result<Address> {
        let database = (!path.is_file).then(|| self.database(&path.within, from));
        database.iter().try_for_each(|of| self.check_cluster(&of.catalog, path.name.position))?;
        let address = Address { database, name: path.name.text.clone() };
        let key = address.key();
        if self.addresses.get(&key).is_some_and(|known| *known != address) {
            let reason = format!("another table or view is spelled '{key}' too: rename one of them");
            return Err(SqlProblem::new(path.name.position, reason));
        }
        if let Some(why) = self.unreadable.get(&key) {
            let reason = format!(
                "this program cannot read '{key}' in the cluster's catalog: {why}; use the program that has \
                 declared it, or DROP it"
            );
            return Err(SqlProblem::new(path.name.position, reason));
        }
        Ok(address)
    }

    /// The keys and the names of the tables and views of a database.
    pub fn names_in(&self, database: &Database) -> Vec<(&str, &str)> {
        let within = self.addresses.iter().filter(|(_, of)| of.database.as_ref() == Some(database));
        within.map(|(key, of)| (key.as_str(), of.name.as_str())).collect()
    }

    /// The tables of a database of an outside catalog, if it was listed last.
    pub fn listed_in(&self, database: &Database) -> Vec<&str> {
        let listed = self.listed.iter().filter(|(of, _)| of == database);
        listed.flat_map(|(_, names)| names).map(String::as_str).collect()
    }

    /// The problem of a path that means no `what` in the database `from`. `others` are further names that may
    /// be meant.
    pub fn missing(&self, what: &str, path: &Path, from: &Database, others: &[&str]) -> SqlProblem {
        let Name { text, position } = &path.name;
        if path.is_file {
            return SqlProblem::new(*position, format!("'{text}' is a file: declare a {what} over it"));
        }
        let database = self.database(&path.within, from);
        let names: Vec<&str> = self.names_in(&database).into_iter().map(|(_, name)| name).collect();
        let listed = self.listed_in(&database).into_iter().filter(|name| name != text);
        let key = Address { database: Some(database), name: text.clone() }.key();
        if names.contains(&text.as_str()) {
            return SqlProblem::new(*position, format!("'{key}' is not a {what}"));
        }
        if let Err(problem) = self.existing_database(&path.within, from) {
            return problem.or_at(*position);
        }
        let elsewhere =
            self.addresses.values().filter(|of| of.name == *text).find_map(|of| of.database.as_ref());
        let hint = elsewhere.map(|database| format!("; the database '{database}' has one of that name"));
        unknown_name::problem(*position, format!("{what} '{key}'{}", hint.unwrap_or_default()))
            .near(text, names.into_iter().chain(listed).chain(others.iter().copied()))
    }
}
