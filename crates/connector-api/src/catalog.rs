//! The contract of catalogs that another system keeps, which `CREATE CATALOG` names. A
//! catalog only gives declarations: jobs read and write its tables with an ordinary connector.

use async_trait::async_trait;
use weir_connector_spec::Groups;
pub use weir_connector_spec::catalog::{COMMENT, CatalogTable, DEFAULT_DATABASE, Properties};

use crate::places::Places;
use crate::{OperatorError, Result};

/// Opens the catalogs of one type.
pub trait CatalogFactory: Send + Sync {
    /// The value of `'type'`.
    fn kind(&self) -> &'static str;

    /// Its options, by their names in SQL. Every catalog also has `type`, `default-database` and
    /// `property-version`.
    fn options(&self) -> Groups;

    /// Reads the options, whose names have been checked. They lack `type` and `property-version`, and their
    /// secrets are references. It must not connect, and must check paths with [`crate::job_files`].
    fn open(&self, options: &Properties) -> Result<Box<dyn TableCatalog>>;
}

/// A catalog. It serves one request, within a time limit.
#[async_trait]
pub trait TableCatalog: Send + Sync {
    /// What it connects to, which the residency list judges first.
    fn places(&self) -> Places;

    /// The database that `USE CATALOG` chooses unless `default-database` is given.
    fn default_database(&self) -> String {
        "default".to_owned()
    }

    /// The names of its databases.
    async fn databases(&self) -> Result<Vec<String>>;

    /// The properties of a database, if it exists.
    async fn database(&self, database: &str) -> Result<Option<Properties>>;

    /// The names of the tables of a database; none if that does not exist.
    async fn tables(&self, database: &str) -> Result<Vec<String>>;

    /// A table, if it and its database exist. Others write its properties, so none of them may become an
    /// option that names an address, a file or a secret.
    async fn table(&self, database: &str, name: &str) -> Result<Option<CatalogTable>>;

    /// Whether it lacks the methods below.
    fn is_read_only(&self) -> bool {
        true
    }

    /// What [`TableCatalog::table`] will give once this table is created (pure). The rest of a script is
    /// planned with it, before anything is changed.
    fn planned_table(&self, _database: &str, _name: &str, _table: &CatalogTable) -> Result<CatalogTable> {
        Err(read_only())
    }

    /// Creates a database. False if it exists.
    async fn create_database(&self, _database: &str, _properties: &Properties) -> Result<bool> {
        Err(read_only())
    }

    /// Drops a database, unless it has tables. False if there is none.
    async fn drop_database(&self, _database: &str) -> Result<bool> {
        Err(read_only())
    }

    /// Creates a table, and its database if that is missing. False if it exists.
    async fn create_table(&self, _database: &str, _name: &str, _table: &CatalogTable) -> Result<bool> {
        Err(read_only())
    }

    /// Drops a table, and deletes none of its files. False if there is none.
    async fn drop_table(&self, _database: &str, _name: &str) -> Result<bool> {
        Err(read_only())
    }
}

fn read_only() -> OperatorError {
    OperatorError::internal("this catalog cannot be changed")
}
