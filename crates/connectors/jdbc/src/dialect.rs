//! What differs between databases: the text of statements, and the client that sends them. Names get into a
//! statement only by [`Dialect::quote`], and values only as parameters.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use arrow_schema::DataType;
use async_trait::async_trait;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use weir_connector_api::{OperatorError, Result};
use weir_connector_spec::time_zone::TimeZone;
use weir_postgres::{Server, TableName};

use crate::piece::{Cells, Piece};
use crate::table::{Column, Table, Target};

/// Error code of a row that the database itself refuses.
pub const CONSTRAINT: &str = "database-constraint";

/// The cause of an error, where the connector can do something about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    Taken,
    NoParent,
    HasChildren,
    ForeignCharacter,
}

impl Cause {
    /// The cause that a session has given an error.
    pub fn of(error: &OperatorError) -> Option<Cause> {
        error.source.as_ref()?.downcast_ref().copied()
    }

    /// Whether a foreign key is broken.
    pub fn is_foreign_key(self) -> bool {
        matches!(self, Cause::NoParent | Cause::HasChildren)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::Taken => "another row has that value",
            Cause::NoParent => "a row refers to one that is missing",
            Cause::HasChildren => "other rows refer to that row",
            Cause::ForeignCharacter => "a character set lacks a character",
        })
    }
}

impl std::error::Error for Cause {}

/// The values of a row as PostgreSQL prints them.
pub type Row = Vec<Option<String>>;

/// A row, and the indexes of its texts that were not valid UTF-8. Those have replacement characters.
pub type CheckedRow = (Row, Vec<usize>);

/// A value of a statement.
#[derive(Debug)]
pub enum Parameter<'a> {
    /// A value of a column as [`crate::encode`] prints it.
    Of(&'a Column, Option<Cow<'a, str>>),
    /// Such values as an array, for PostgreSQL.
    All(Cells<'a>),
}

/// A statement with its values.
#[derive(Debug, Default)]
pub struct Statement<'a> {
    pub sql: String,
    pub values: Vec<Parameter<'a>>,
}

/// What a session lists, without what is the server's own.
#[derive(Clone, Copy, PartialEq)]
pub enum Listed {
    Databases,
    /// The tables and views of its database.
    Tables,
}

/// A kind of database.
#[async_trait]
pub trait Dialect: Send + Sync {
    /// Opens a session that prints values in UTC and cuts none off.
    async fn connect(&self, server: &Server) -> Result<Box<dyn Session>>;

    /// A name as an identifier.
    fn quote(&self, name: &str) -> String;

    /// The scheme and the name of a table in OpenLineage.
    fn data_set_name(&self, server: &Server, table: &TableName) -> (&'static str, String);

    /// The type of a column for such values.
    fn type_for(&self, given: &DataType, is_key: bool) -> String;

    /// What makes the defaults and triggers of the open transaction use a zone, at an instant.
    fn zone_setting(&self, zone: TimeZone, now_us: i64) -> String;

    /// What makes the server end the longer queries of the open transaction. MySQL keeps it for the session.
    fn query_limit(&self, seconds: u32) -> String;

    /// What follows the columns when the sink creates one of its own tables.
    fn table_options(&self) -> &'static str;

    /// The expression that prints a column of the table `t`, for a field of a type.
    fn printed(&self, column: &Column, declared: &DataType) -> String;

    /// The same for a reader that refuses texts which [`Column::is_ascii`] rules out.
    fn printed_for_check(&self, column: &Column, declared: &DataType) -> String {
        self.printed(column, declared)
    }

    /// An expression that orders the values of a column of `t` in some way, whatever their type.
    fn any_order(&self, column: &Column) -> String;

    /// Adds a value to a statement, and returns the expression that stands for it.
    fn bind<'a>(&self, values: &mut Vec<Parameter<'a>>, column: &'a Column, value: Cow<'a, str>) -> String;

    /// The condition that a row of `t` comes after the one with these values of a key.
    fn after<'a>(&self, values: &mut Vec<Parameter<'a>>, key: &'a [Column], last: &'a [String]) -> String;

    /// Queries for the rows of keys. Each row has the index of its key, and then `printed`.
    fn find<'a>(&self, target: &'a Target, printed: &str, keys: &'a Piece) -> Result<Vec<Statement<'a>>>;

    /// The name of a table, quoted.
    fn quote_table(&self, name: &TableName) -> String {
        list(name.schema.iter().chain([&name.name]), ".", |part| self.quote(part))
    }
}

/// A connection. After an error it is dropped, which rolls its transaction back.
///
/// **Errors**: `database-unreachable` may pass; `database-refused` and `database-constraint` do not.
#[async_trait]
pub trait Session: Send {
    /// A row with the parts of each name.
    async fn names(&mut self, listed: Listed) -> Result<Vec<Row>>;

    /// `None` if the user sees no such table.
    async fn describe(&mut self, name: &TableName) -> Result<Option<Table>>;

    /// The statements that give the user those of these rights that it lacks.
    async fn missing_grants(&mut self, target: &Target, rights: &[&str]) -> Result<Vec<String>>;

    /// A collation in which only the same texts are equal, if the default one is not such.
    async fn exact_collation(&mut self) -> Result<Option<String>> {
        Ok(None)
    }

    /// The names of the tables that a table refers to, or else of those that refer to it.
    async fn relatives(&mut self, table: &Table, are_parents: bool) -> Result<Vec<String>>;

    /// Ids of the storage of a table, or of some of its partitions, which a `TRUNCATE` changes. Empty if the
    /// user may not see them.
    async fn storage(&mut self, table: &Table) -> Result<BTreeMap<String, String>>;

    /// Begins a durable transaction in UTC. It waits for a lock for at most the `timeout` of its server, and
    /// ends, with its locks, when it is silent for that long.
    async fn begin(&mut self) -> Result<()>;

    /// Commits it.
    async fn commit(&mut self) -> Result<()>;

    /// Runs statements without values.
    async fn run(&mut self, sql: &str) -> Result<()>;

    /// Runs a query whose columns are printed.
    async fn select<'s>(&'s mut self, query: Statement<'_>) -> Result<BoxStream<'s, Result<Row>>>;

    /// As [`Session::select`], for rows that go into the job.
    async fn select_checked<'s>(
        &'s mut self,
        query: Statement<'_>,
    ) -> Result<BoxStream<'s, Result<CheckedRow>>> {
        Ok(self.select(query).await?.map_ok(|row| (row, Vec::new())).boxed())
    }

    /// Inserts, upserts or deletes the rows of a piece.
    async fn write(&mut self, target: &Target, piece: &Piece) -> Result<()>;

    /// Ends the session that has locked the row of a slot, if it has been silent within a statement for
    /// `timeout`. Not needed where the server does that by itself.
    async fn end_stalled(&mut self, _commits: &Table, _slot: &str, _timeout: Duration) -> Result<()> {
        Ok(())
    }
}

/// The texts of some items, with a separator between them.
pub fn list<T>(items: impl IntoIterator<Item = T>, separator: &str, text: impl FnMut(T) -> String) -> String {
    items.into_iter().map(text).collect::<Vec<_>>().join(separator)
}
