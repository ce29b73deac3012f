//! What SQL asks of a catalog that another system keeps, as data. The planner asks, and a
//! process that may connect answers.

use std::collections::BTreeMap;

use sqlparser::dialect::MySqlDialect;
use sqlparser::parser::Parser;

use crate::{Column, Result, SqlType};

/// Texts by their keys.
pub type Properties = BTreeMap<String, String>;

/// The option that names the kind of a catalog.
pub const TYPE: &str = "type";
/// The option that names the database which `USE CATALOG` chooses.
pub const DEFAULT_DATABASE: &str = "default-database";
/// The property that holds the `COMMENT` of a table or a database.
pub const COMMENT: &str = "comment";

/// A table of a catalog, or one that is to be created there.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CatalogTable {
    /// Its columns.
    pub columns: Vec<Column>,
    /// The comments of columns, by their names.
    pub column_comments: Properties,
    /// The columns of its primary key.
    pub primary_key: Vec<String>,
    /// Columns, or transforms in lower case such as `days(t)` and `bucket(16, id)`.
    pub partitioned_by: Vec<String>,
    /// What the catalog stores with it: the `WITH` of its `CREATE TABLE`.
    pub properties: Properties,
    /// The options with which a connector reads and writes it, `connector` among them. Never stored.
    pub options: Properties,
}

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verb {
    /// Checks the options without connecting. Gives warnings, and the default database as the only name.
    Check,
    /// The names of the databases.
    ListDatabases,
    /// The properties of a database, as those of a table without columns.
    GetDatabase,
    /// The names of the tables of a database.
    ListTables,
    /// A table.
    GetTable,
    /// The table that [`Verb::CreateTable`] would make.
    PlanTable,
    /// Creates a database with the properties of the definition.
    CreateDatabase,
    /// Drops an empty database.
    DropDatabase,
    /// Creates a table.
    CreateTable,
    /// Drops a table, and leaves its files.
    DropTable,
}

impl Verb {
    const NAMES: [(Verb, &str); 10] = [
        (Verb::Check, "check"),
        (Verb::ListDatabases, "list databases"),
        (Verb::GetDatabase, "get database"),
        (Verb::ListTables, "list tables"),
        (Verb::GetTable, "get table"),
        (Verb::PlanTable, "plan table"),
        (Verb::CreateDatabase, "create database"),
        (Verb::DropDatabase, "drop database"),
        (Verb::CreateTable, "create table"),
        (Verb::DropTable, "drop table"),
    ];

    /// Its name on the wire and in the audit log.
    pub fn name(self) -> &'static str {
        Verb::NAMES.iter().find(|(verb, _)| *verb == self).map_or("", |(_, name)| name)
    }

    /// The verb with this name.
    pub fn named(name: &str) -> Option<Verb> {
        Verb::NAMES.iter().find(|(_, own)| *own == name).map(|(verb, _)| *verb)
    }

    /// Whether it changes the catalog.
    pub fn is_change(self) -> bool {
        self.is_drop() || matches!(self, Verb::CreateDatabase | Verb::CreateTable)
    }

    /// Whether it removes something.
    pub fn is_drop(self) -> bool {
        matches!(self, Verb::DropDatabase | Verb::DropTable)
    }
}

/// A question to a catalog, or a change of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatalogRequest {
    /// The options of `CREATE CATALOG`. Secrets are references.
    pub options: Properties,
    /// The session's keys `s3.*`: the defaults of a catalog that has such options.
    pub store_keys: Properties,
    /// What is asked for.
    pub verb: Verb,
    /// The database, if the verb is about one or about a table.
    pub database: String,
    /// The table, if the verb is about one.
    pub table: String,
    /// What is to be created.
    pub definition: CatalogTable,
    /// `IF EXISTS` or `IF NOT EXISTS`: it is no error if somebody else has made the change.
    pub may_be_done: bool,
}

/// What a catalog answers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CatalogAnswer {
    /// Of a list.
    pub names: Vec<String>,
    /// The table or database, if it exists.
    pub found: Option<CatalogTable>,
    /// Of a check.
    pub warnings: Vec<String>,
    /// Of a check: whether the catalog refuses all changes.
    pub is_read_only: bool,
}

/// The type of a column on the wire. Other systems allow any names of fields, so all are quoted.
pub fn type_text(of: &SqlType) -> String {
    let field = |(name, of): &(String, SqlType)| format!("`{}` {}", name.replace('`', "``"), type_text(of));
    match of {
        SqlType::Array(item) => format!("ARRAY< {} >", type_text(item)),
        SqlType::Multiset(item) => format!("MULTISET< {} >", type_text(item)),
        SqlType::Map(key, value) => format!("MAP< {}, {} >", type_text(key), type_text(value)),
        SqlType::Row(fields) => format!("ROW< {} >", Vec::from_iter(fields.iter().map(field)).join(", ")),
        plain => plain.to_string(),
    }
}

/// A column with a type as [`type_text`] writes it.
pub fn column(name: String, type_text: &str, is_nullable: bool) -> Result<Column> {
    let sql_type = SqlType::parse(&mut Parser::new(&MySqlDialect {}).try_with_sql(type_text)?)?;
    Ok(Column { name, sql_type, is_nullable })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_cross_the_wire_whatever_their_fields_are_called() {
        let items = SqlType::Array(Box::new(SqlType::TimestampLtz(6)));
        let fields = [("1a", SqlType::Decimal(9, 2)), ("a`>\\", SqlType::map(&SqlType::String, &items))];
        let row = SqlType::Row(fields.map(|(name, of)| (name.to_owned(), of)).into());
        assert_eq!(column(String::new(), &type_text(&row), true).unwrap().sql_type, row);
    }
}
