//! Names in statements, and what PostgreSQL's catalog says of a table.

use std::fmt;

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row};
use weir_connector_api::Result;

use crate::failure;

/// A name as a quoted identifier. No name gets into a statement in another way.
pub fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The name of a table, exactly as the catalog has it. It is displayed quoted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TableName {
    /// Its schema; `None` for the first on the search path that has the table.
    pub schema: Option<String>,
    /// Its own name.
    pub name: String,
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write!(f, "{}.", quote(schema))?;
        }
        f.write_str(&quote(&self.name))
    }
}

/// A table or view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    /// Its object id.
    pub oid: u32,
    /// Its name, always with the schema.
    pub name: TableName,
    /// `pg_class.relkind`: `r` for a table, `p` for a partitioned one, `v` for a view.
    pub kind: char,
    /// `pg_class.relreplident`: `d` for the primary key, `f` for full, `i` for an index, `n` for nothing.
    pub replica_identity: char,
    /// Whether its changes are logged, and so survive a crash.
    pub is_logged: bool,
    /// Its columns, in order.
    pub columns: Vec<Column>,
    /// The columns of its primary key, in the order of the key; none if it has none.
    pub primary_key: Vec<String>,
    /// Its valid unique indexes on plain columns of all rows, also that of the primary key.
    pub unique_indexes: Vec<UniqueIndex>,
}

/// A column.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column {
    /// Its name.
    pub name: String,
    /// The object id of its type, as replication reports it.
    pub type_oid: u32,
    /// The modifier of its type, such as a length; -1 for none.
    pub type_modifier: i32,
    /// Its type as SQL writes it, quoted by the server: `numeric(10,2)`.
    pub type_name: String,
    /// For a domain, the type that it is made of; otherwise `type_oid`.
    pub base_oid: u32,
    /// The modifier of that type.
    pub base_modifier: i32,
    /// The labels, if that type is an enum.
    pub labels: Option<Vec<String>>,
    /// Whether it takes nulls.
    pub is_nullable: bool,
    /// Whether it gets a value when an insert gives none.
    pub has_default: bool,
    /// Whether it is computed from other columns.
    pub is_generated: bool,
    /// Whether it is `GENERATED ALWAYS AS IDENTITY`.
    pub is_always_identity: bool,
}

/// A unique index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UniqueIndex {
    /// Its key, in order.
    pub columns: Vec<String>,
    /// Whether it is that of the primary key.
    pub is_primary: bool,
    /// Whether its check can be deferred. `ON CONFLICT` cannot use it then.
    pub is_deferrable: bool,
}

const TABLE: &str = "
    SELECT c.oid, n.nspname::text, c.relname::text, c.relkind, c.relreplident, c.relpersistence = 'p'
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid = to_regclass($1) AND c.relkind IN ('r', 'p', 'v', 'm', 'f')";

const COLUMNS: &str = "
    WITH RECURSIVE base(attnum, oid, modifier, required, has_default) AS (
        SELECT attnum, atttypid, atttypmod, attnotnull, atthasdef OR attidentity <> ''
        FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
      UNION ALL
        SELECT attnum, typbasetype, typtypmod, required OR typnotnull, has_default OR typdefault IS NOT NULL
        FROM base JOIN pg_type t USING (oid) WHERE typtype = 'd')
    SELECT attname::text, atttypid, atttypmod, format_type(atttypid, atttypmod), t.oid, modifier,
        CASE typtype WHEN 'e' THEN ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid) END,
        NOT required, has_default, attgenerated <> '', attidentity = 'a'
    FROM base JOIN pg_type t USING (oid) JOIN pg_attribute USING (attnum)
    WHERE attrelid = $1 AND typtype <> 'd' ORDER BY attnum";

const INDEXES: &str = "
    SELECT ARRAY(SELECT attname::text FROM unnest(indkey::int2[]) WITH ORDINALITY k(attnum, place)
                 JOIN pg_attribute USING (attnum)
                 WHERE attrelid = indrelid AND place <= indnkeyatts ORDER BY place),
        indisprimary, NOT indimmediate
    FROM pg_index WHERE indrelid = $1 AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL
    ORDER BY indexrelid";

impl Table {
    /// Reads the description of a table; `None` if there is none of that name.
    pub async fn describe(client: &Client, name: &TableName) -> Result<Option<Table>> {
        let failed = |error| failure(format!("describe the table {name}"), error);
        // With the types of its parameters, a query takes one round trip.
        let found = client.query_typed_opt(TABLE, &[(&name.to_string(), Type::TEXT)]).await;
        let Some(row) = found.map_err(failed)? else {
            return Ok(None);
        };
        let oid: u32 = row.get(0);
        let columns = client.query_typed(COLUMNS, &[(&oid, Type::OID)]).await.map_err(failed)?;
        let indexes = client.query_typed(INDEXES, &[(&oid, Type::OID)]).await.map_err(failed)?;
        let index = |row: &Row| UniqueIndex {
            columns: row.get(0),
            is_primary: row.get(1),
            is_deferrable: row.get(2),
        };
        let unique_indexes: Vec<UniqueIndex> = indexes.iter().map(index).collect();
        let primary = unique_indexes.iter().find(|index| index.is_primary);
        Ok(Some(Table {
            oid,
            name: TableName { schema: Some(row.get(1)), name: row.get(2) },
            kind: char::from(row.get::<_, i8>(3) as u8),
            replica_identity: char::from(row.get::<_, i8>(4) as u8),
            is_logged: row.get(5),
            columns: columns.iter().map(column).collect(),
            primary_key: primary.map(|index| index.columns.clone()).unwrap_or_default(),
            unique_indexes,
        }))
    }

    /// The column of exactly this name.
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }
}

fn column(row: &Row) -> Column {
    Column {
        name: row.get(0),
        type_oid: row.get(1),
        type_modifier: row.get(2),
        type_name: row.get(3),
        base_oid: row.get(4),
        base_modifier: row.get(5),
        labels: row.get(6),
        is_nullable: row.get(7),
        has_default: row.get(8),
        is_generated: row.get(9),
        is_always_identity: row.get(10),
    }
}
