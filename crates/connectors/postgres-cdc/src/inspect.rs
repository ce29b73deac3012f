//! Asks the catalog whether a table can be followed without a gap, and whether it is still the table that the
//! job was submitted for. Runs at submission, at each start, and while the job runs: much that makes results
//! wrong sends no change.

use std::collections::BTreeSet;
use std::fmt::Display;

use arrow_schema::Field;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Row};
use weir_connector_api::{OperatorError, Result};
use weir_core::data_type;
use weir_postgres::{Column, Connection, Padding, Table, UniqueIndex, failure, quote, values};

use crate::identity::{Identity, differing, is_text, type_signature};
use crate::position::Key;
use crate::publication::{self, Publication};
use crate::settings::{SourceSettings, Start};
use crate::wire::LIFT_NEWER_TIMEOUTS;
use crate::{shards, storage};

/// Error code of a server or table that is not ready to be followed.
pub const SETUP: &str = "postgres-cdc-setup";
/// Error code of a change of the table that its log does not express.
pub const CHANGED: &str = "postgres-cdc-changed";

/// The advice for rows that may differ from their table.
pub const REREAD: &str = "read the table again: weir reread JOB TABLE";
/// The advice where all tables are affected, or the script must change.
pub const REBUILD: &str = "compute the job from new snapshots: weir apply --rebuild";

/// The first version that publishes partitioned tables, and tells that a slot is lost.
const VERSION_MIN: i32 = 13_00_00;

const SERVER: &str = "
    SELECT current_setting('server_version_num')::int, current_setting('wal_level'), pg_is_in_recovery(),
        (SELECT system_identifier::text FROM pg_control_system()),
        (SELECT oid FROM pg_database WHERE datname = current_database())";

const CLOSED_SCHEMA: &str = "
    SELECT nspname::text FROM pg_namespace
    WHERE nspname = $1::text AND NOT has_schema_privilege(oid, 'USAGE')";

const COLUMNS: &str = "
    SELECT t.typname::text, has_column_privilege($1::oid, a.attnum, 'SELECT'),
        (SELECT format('%I.%I', n.nspname, c.collname) FROM pg_collation c
         JOIN pg_namespace n ON n.oid = c.collnamespace WHERE c.oid = a.attcollation),
        CASE WHEN t.typtype = 'b' AND NOT pg_type_is_visible(t.oid) THEN typnamespace::regnamespace::text END,
        a.attnum::text, a.attgenerated::text, format_type(a.atttypid, -1)
    FROM unnest($2::text[], $3::oid[]) WITH ORDINALITY asked(name, base, place)
    JOIN pg_attribute a ON a.attrelid = $1::oid AND a.attname = asked.name
    JOIN pg_type t ON t.oid = asked.base ORDER BY place";

/// A table that can be followed.
#[derive(Debug)]
pub struct Followed {
    pub table: Table,
    pub identity: Identity,
    /// The columns of a row: those that are declared, and then those of the key.
    pub columns: Vec<String>,
    /// For each column of the key, what makes a text compare like it: `::text COLLATE "C"`.
    pub key_casts: Vec<String>,
    pub publication: Publication,
    /// That of the server, as `server_version_num`.
    pub version: i32,
    /// The ids of the partitions that were created as such, and so have never had a row of their own.
    pub born_partitions: BTreeSet<String>,
}

/// The error for something that a statement fixes.
pub fn not_ready(problem: impl Display, fix: impl Display) -> OperatorError {
    OperatorError::user(SETUP, format!("{problem}; {fix}"))
}

/// The error for a change after which the job's rows are no longer those of the table.
pub fn changed(settings: &SourceSettings, what: impl Display) -> OperatorError {
    let table = &settings.table;
    let message = format!("the table {table} {what}, so the job's rows may differ from it; {REREAD}");
    OperatorError::user(CHANGED, message)
}

/// Opens a connection for queries, which prints and reads values as the log has them.
pub async fn connect(settings: &SourceSettings) -> Result<Connection> {
    let client = settings.server.connect().await?;
    let (names, values): (Vec<&str>, Vec<&str>) = values::SESSION_SETTINGS.iter().copied().unzip();
    let sql = "SELECT set_config(name, value, false) FROM unnest($1::text[], $2::text[]) s(name, value)";
    settings.server.in_time(ask(&client, sql, &[&names, &values])).await?;
    settings.server.in_time(ask(&client, LIFT_NEWER_TIMEOUTS, &[])).await?;
    Ok(client)
}

/// Runs a query of the catalog.
pub async fn ask(client: &Client, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>> {
    client.query(sql, parameters).await.map_err(|error| failure("query PostgreSQL", error))
}

/// Runs a query that has one row.
pub async fn ask_one(client: &Client, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Row> {
    client.query_one(sql, parameters).await.map_err(|error| failure("query PostgreSQL", error))
}

/// Runs a query about some rows, each of which has the values of one or more keys. `sql` gets the relation
/// `k` of these rows and the expression of each key, and selects `k.n` first. Returns the index for each
/// result.
pub async fn ask_about_keys(
    client: &Client,
    followed: &Followed,
    rows: &[Key],
    sql: impl FnOnce(&str, &[String]) -> String,
) -> Result<Vec<(usize, Row)>> {
    let (Some(first), casts) = (rows.first(), &followed.key_casts) else { return Ok(Vec::new()) };
    let indexes = || 0..first.len();
    let arrays: Vec<String> = indexes().map(|index| format!("${}::text[]", index + 1)).collect();
    let names: Vec<String> = indexes().map(|index| format!("c{index}")).collect();
    let values: Vec<String> =
        indexes().map(|index| format!("k.c{index}{}", casts[index % casts.len()])).collect();
    let keys: Vec<String> = values.chunks(casts.len()).map(|key| key.join(", ")).collect();
    let from = format!("unnest({}) WITH ORDINALITY k({}, n)", arrays.join(", "), names.join(", "));
    let columns: Vec<Vec<&String>> =
        indexes().map(|index| rows.iter().map(|row| &row[index]).collect()).collect();
    let parameters: Vec<&(dyn ToSql + Sync)> = columns.iter().map(|column| column as _).collect();
    let found = ask(client, &sql(&from, &keys), &parameters).await?;
    Ok(found.into_iter().map(|row| (row.get::<_, i64>(0).wrapping_sub(1) as usize, row)).collect())
}

/// Checks the server, the table and the publication.
///
/// **Errors**: `postgres-cdc-setup`, with the fix; those of the connection.
pub async fn inspect(client: &Client, settings: &SourceSettings) -> Result<Followed> {
    inspect_again(client, settings, &[]).await
}

/// As [`inspect`], for a table that keeps its `stored_key` while that is a valid one.
pub async fn inspect_again(
    client: &Client,
    settings: &SourceSettings,
    stored_key: &[String],
) -> Result<Followed> {
    let (system, database, version) = check_server(client, settings).await?;
    if let Some(closed) = ask(client, CLOSED_SCHEMA, &[&settings.table.schema]).await?.pop() {
        let (schema, user) = (quote(closed.get(0)), quote(&settings.server.user));
        let fix = format!("run: GRANT USAGE ON SCHEMA {schema} TO {user}");
        return Err(not_ready(format!("{user} may not use the schema {schema}"), fix));
    }
    let Some(table) = Table::describe(client, &settings.table).await? else {
        if settings.pattern.is_some() {
            return Err(changed(settings, "was dropped or renamed"));
        }
        let problem = format!("{} has no table {}", settings.server, settings.table);
        let fix = format!("name it exactly as the catalog has it; to change a job to a pattern, {REBUILD}");
        return Err(not_ready(problem, fix));
    };
    check_table(&table, settings)?;
    shards::check_children(client, settings, &table).await?;
    let key = choose_key(&table, settings, stored_key)?;
    let declared = settings.fields.iter().map(|field| field.name());
    let columns: Vec<String> = declared.chain(&key).cloned().collect();
    let (mut identity, key_casts) = check_columns(client, settings, &table, &columns, version).await?;
    let mut publication = Publication::default();
    if settings.start != Start::Snapshot {
        // In this order: under the wrong publication, the fix for the identity would make updates fail.
        publication = publication::inspect(client, settings, &table, &columns, version).await?;
        check_replica_identity(&table, settings)?;
    }
    let born_partitions = storage::inspect(client, settings, &table, &mut identity).await?;
    identity.stamps.extend(publication.stamps.iter().cloned());
    let id = format!("{database}/{}", table.oid);
    for field in &settings.fields {
        let (of, nulls) =
            (data_type::name(field.data_type()), if field.is_nullable() { "" } else { " NOT NULL" });
        identity.declared.insert(field.name().clone(), format!("{of}{nulls}"));
    }
    let identity = Identity { system, table: id, key, ..identity };
    Ok(Followed { table, identity, columns, key_casts, publication, version, born_partitions })
}

impl Followed {
    /// Checks that it is the table that it was, with the same columns.
    ///
    /// **Errors**: `postgres-cdc-changed`, or `postgres-cdc-slot-lost` on another server.
    pub fn check_same(&self, was: &Identity, settings: &SourceSettings) -> Result<()> {
        let now = &self.identity;
        let what = if now.system != was.system {
            let (now, was) = (&now.system, &was.system);
            let what = format!("belongs to the database system {was}, but the server is {now}");
            return Err(crate::slot::lost(settings, what, None));
        } else if now.table != was.table {
            "was replaced by another of that name".to_owned()
        } else if now.key != was.key {
            "has another primary key, or another unique index in its place".to_owned()
        } else if let Some(column) = differing(&now.numbers, &was.numbers).next() {
            format!("has another column under the name '{column}'")
        } else if let Some(column) = differing(&now.collations, &was.collations).next() {
            format!("has another collation for the key '{column}'")
        } else {
            return self.check_zones(was).and_then(|()| self.check_padding(was));
        };
        Err(changed(settings, what))
    }

    /// In another zone, a retraction would not equal the row that was emitted.
    fn check_zones(&self, was: &Identity) -> Result<()> {
        let Identity { types, zones, .. } = &self.identity;
        let mut kept = types.keys().filter(|name| was.types.get(*name) == types.get(*name));
        let Some(column) = kept.find(|name| was.zones.get(*name) != zones.get(*name)) else { return Ok(()) };
        let zone = was.zones.get(column).map_or("UTC", String::as_str);
        Err(not_ready(
            format!("the job's state has the column '{column}' as it is read in the time zone {zone}"),
            format!("keep its type and set 'time-zone' to '{zone}' on the job's tables, or {REBUILD}"),
        ))
    }

    /// The same holds for a text with and without its padding.
    fn check_padding(&self, was: &Identity) -> Result<()> {
        let Identity { types, trimmed, .. } = &self.identity;
        let mut kept = types.keys().filter(|name| was.types.get(*name) == types.get(*name));
        let Some(column) = kept.find(|name| trimmed.contains(name) && !was.trimmed.contains(name)) else {
            return Ok(());
        };
        Err(not_ready(format!("the job's state has the column '{column}' with its padding"), REBUILD))
    }

    /// Checks that a row that was a bad record is still one. Otherwise the job would retract what it never
    /// got.
    ///
    /// **Errors**: `postgres-cdc-changed`.
    pub fn check_declared(&self, was: &Identity, settings: &SourceSettings) -> Result<()> {
        let mut others =
            was.declared.iter().filter(|(name, of)| self.identity.declared.get(*name) != Some(*of));
        let Some((name, of)) = others.next() else { return Ok(()) };
        Err(changed(settings, format!("has rows that were bad records while '{name}' was read as {of}")))
    }

    /// Checks that it was published all the time since its entry had this id.
    ///
    /// **Errors**: `postgres-cdc-changed`.
    pub fn check_published(&self, membership: &str, settings: &SourceSettings) -> Result<()> {
        let what = || format!("has left the publication {}", quote(&settings.publication));
        if self.publication.membership.as_deref() == Some(membership) {
            Ok(())
        } else {
            Err(changed(settings, what()))
        }
    }

    /// Its name in a query. Tables that inherit from it are read as shards of their own.
    pub fn only(&self) -> String {
        only(&self.table)
    }
}

/// The name of a table in a query, without the tables that inherit from it.
pub fn only(table: &Table) -> String {
    format!("{}{}", if table.kind == 'p' { "" } else { "ONLY " }, table.name)
}

/// Returns the ids of the cluster and of the database, and the version.
async fn check_server(client: &Client, settings: &SourceSettings) -> Result<(String, u32, i32)> {
    let (row, server) = (ask_one(client, SERVER, &[]).await?, &settings.server);
    if row.get::<_, i32>(0) < VERSION_MIN {
        return Err(not_ready(format!("{server} is older than PostgreSQL 13"), "upgrade it"));
    }
    let reads_log = settings.start != Start::Snapshot;
    if reads_log && row.get::<_, bool>(2) {
        // After a failover, the name may point to the primary again.
        let message = format!("{server} is a standby; connect to the primary");
        return Err(OperatorError::external(SETUP, message));
    }
    if reads_log && row.get::<_, &str>(1) != "logical" {
        let fix = "run: ALTER SYSTEM SET wal_level = logical, and restart the server";
        return Err(not_ready(format!("{server} does not log rows"), fix));
    }
    Ok((row.get(3), row.get(4), row.get(0)))
}

fn check_table(table: &Table, settings: &SourceSettings) -> Result<()> {
    let name = &table.name;
    let (problem, fix) = if !matches!(table.kind, 'r' | 'p') {
        ("is a view or a foreign table", "name a table that stores its rows".to_owned())
    } else if !table.is_logged && settings.start != Start::Snapshot {
        ("is not logged", format!("run: ALTER TABLE {name} SET LOGGED"))
    } else if table.unique_indexes.iter().any(|index| index.is_primary && index.is_deferrable) {
        ("has a deferrable primary key, which rows can share", "make it NOT DEFERRABLE".to_owned())
    } else {
        return Ok(());
    };
    Err(not_ready(format!("the table {name} {problem}"), fix))
}

/// The columns that tell rows apart: those of the primary key, or else of a unique index without nulls. Of
/// several such indexes it takes a declared one. The stored key comes before the oldest index, because
/// `REINDEX CONCURRENTLY` makes an index the youngest.
fn choose_key(table: &Table, settings: &SourceSettings, stored_key: &[String]) -> Result<Vec<String>> {
    let has_primary_key = !table.primary_key.is_empty();
    let is_required = |name: &String| table.column(name).is_some_and(|column| !column.is_nullable);
    let is_key = |index: &&UniqueIndex| {
        index.is_primary || !has_primary_key && !index.is_deferrable && index.columns.iter().all(is_required)
    };
    let mut keys = Vec::from_iter(table.unique_indexes.iter().filter(is_key));
    keys.sort_by_key(|index| index.columns != stored_key);
    let declared = BTreeSet::from_iter(&settings.key);
    for index in &keys {
        if declared.is_empty() || declared == BTreeSet::from_iter(&index.columns) {
            return Ok(index.columns.clone());
        }
    }
    let name = &table.name;
    let Some(first) = keys.first() else {
        return Err(not_ready(
            format!("the table {name} has no primary key, and no unique index on NOT NULL columns"),
            format!("run: ALTER TABLE {name} ADD PRIMARY KEY (...)"),
        ));
    };
    let kind = if has_primary_key { "primary" } else { "unique" };
    let problem = format!("the table {name} has the {kind} key ({})", first.columns.join(", "));
    Err(not_ready(problem, "declare that one"))
}

/// Whether the table needs `REPLICA IDENTITY FULL`. Without a primary key, `DEFAULT` logs no key at all, and
/// the server refuses the updates of such a table once it is published.
pub fn needs_full_identity(table: &Table, settings: &SourceSettings) -> bool {
    settings.needs_old_rows || table.primary_key.is_empty()
}

fn check_replica_identity(table: &Table, settings: &SourceSettings) -> Result<()> {
    if table.replica_identity == 'f' || table.replica_identity == 'd' && !needs_full_identity(table, settings)
    {
        return Ok(());
    }
    let fix = format!("run: ALTER TABLE {} REPLICA IDENTITY FULL", table.name);
    Err(not_ready(format!("the table {} does not log old rows", table.name), fix))
}

/// Returns their part of the identity, and the casts of the key.
async fn check_columns(
    client: &Client,
    settings: &SourceSettings,
    table: &Table,
    names: &[String],
    version: i32,
) -> Result<(Identity, Vec<String>)> {
    let (table_name, user) = (&table.name, quote(&settings.server.user));
    let find = |name: &String| {
        table.column(name).ok_or_else(|| {
            let all: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
            let problem = format!("the table {table_name} has no column '{name}'");
            not_ready(
                problem,
                format!("it has {}; declare those, and if the job has run, {REBUILD}", all.join(", ")),
            )
        })
    };
    let columns = names.iter().map(find).collect::<Result<Vec<&Column>>>()?;
    let bases: Vec<u32> = columns.iter().map(|column| column.base_oid).collect();
    let rows = ask(client, COLUMNS, &[&table.oid, &names, &bases]).await?;
    if rows.len() != columns.len() {
        return Err(weir_postgres::unreachable(format!("the table {table_name} is being altered")));
    }
    let (mut identity, mut key_casts) = (Identity::default(), Vec::new());
    for (index, (column, row)) in columns.iter().zip(&rows).enumerate() {
        if !row.get::<_, bool>(1) {
            let problem = format!("{user} may not read the column '{}'", column.name);
            return Err(not_ready(problem, format!("run: GRANT SELECT ON {table_name} TO {user}")));
        }
        let is_sent = settings.start == Start::Snapshot || publication::can_publish(row.get(5), version);
        let (base_type, declared) = (row.get::<_, &str>(0), settings.fields.get(index).map(|field| &**field));
        check_column(column, base_type, declared, is_sent)?;
        if declared.is_some_and(|field| settings.is_shifted(field, base_type)) {
            identity.zones.insert(column.name.clone(), settings.zone_name.clone());
        }
        if declared.is_some() && base_type == Padding::TYPE_NAME {
            settings.padding.check(&column.name)?;
            identity.trimmed.push(column.name.clone());
        }
        identity.types.insert(column.name.clone(), type_signature(column.type_oid, column.type_modifier));
        identity.numbers.insert(column.name.clone(), row.get(4));
        if index >= settings.fields.len() {
            // A `citext` would be sorted as such, but compared as a `text`.
            if let Some(schema) = row.get::<_, Option<&str>>(3) {
                let problem =
                    format!("the operators for the key '{}' are not on the search path", column.name);
                let fix = format!("run: ALTER ROLE {user} SET search_path = public, {schema}");
                return Err(not_ready(problem, fix));
            }
            // A cast to the exact type would cut or refuse the keys that come after the column is widened.
            let mut cast = match base_type {
                "int2" | "int4" => "::int8".to_owned(),
                _ if is_text(column.type_oid) => "::text".to_owned(),
                _ => format!("::{}", row.get::<_, &str>(6)),
            };
            if let Some(collation) = row.get::<_, Option<String>>(2) {
                cast.push_str(&format!(" COLLATE {collation}"));
                identity.collations.insert(column.name.clone(), collation);
            }
            key_casts.push(cast);
        }
    }
    if ask_one(client, "SELECT row_security_active($1::oid)", &[&table.oid]).await?.get(0) {
        let problem =
            format!("policies hide rows of {table_name} from the snapshot, but not from the changes");
        return Err(not_ready(problem, format!("run: ALTER ROLE {user} BYPASSRLS")));
    }
    Ok((identity, key_casts))
}

fn check_column(column: &Column, base_type: &str, declared: Option<&Field>, is_sent: bool) -> Result<()> {
    let name = &column.name;
    if !is_sent {
        let problem = format!("the column '{name}' is generated, and PostgreSQL does not replicate it");
        return Err(not_ready(problem, "compute it in the job"));
    }
    let Some(misfit) = declared.filter(|field| !values::fits(base_type, field.data_type())) else {
        return Ok(());
    };
    let declared = data_type::name(misfit.data_type());
    let problem = format!("the column '{name}' is {}, which cannot be read as {declared}", column.type_name);
    Err(not_ready(problem, format!("declare it as {}", values::suggestion(base_type))))
}
