//! PostgreSQL. Appends are a `COPY`. Upserts, deletes and lookups send one array of texts for each column,
//! so that a statement is the same for any number of rows.
//!
//! No setting and no prepared statement outlives its transaction: a pooler may give the session to others.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use arrow_schema::DataType;
use async_trait::async_trait;
use futures::future::maybe_done;
use futures::stream::BoxStream;
use futures::{FutureExt, SinkExt, StreamExt, TryStreamExt};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use weir_connector_api::{OperatorError, Result};
use weir_connector_spec::time_zone::TimeZone;
use weir_postgres::values::SESSION_SETTINGS;
use weir_postgres::{Connection, Server, TableName, catalog, failure, quote, refused};

use crate::dialect::{CONSTRAINT, Cause, Dialect, Listed, Parameter, Row, Session, Statement, list};
use crate::piece::{Action, Piece};
use crate::table::{Characters, Column, Compares, Holds, Table, Target, TextLimits};

/// The names of types, without modifiers: a cast to `varchar(3)` would cut a text off, and an assignment
/// refuses it. Then whether a cast to text prints in its own way, a collation that merges texts, and whether
/// texts are in Unicode.
const TYPES: &str = "
    SELECT typname::text, format_type(t.oid, -1),
        typname = 'xml' OR EXISTS (SELECT FROM pg_cast
            WHERE castsource = t.oid AND casttarget = 'text'::regtype AND castmethod = 'f'),
        (SELECT format('%s.%I', collnamespace::regnamespace, collname)
            FROM pg_attribute JOIN pg_collation c ON c.oid = attcollation
            WHERE attrelid = $3 AND attname = given.name::name AND NOT collisdeterministic),
        current_setting('server_encoding') = 'UTF8'
    FROM unnest($1::oid[], $2::text[]) WITH ORDINALITY given(oid, name, place) JOIN pg_type t USING (oid)
    ORDER BY place";
/// The keys of a table say nothing about the rows that it inherits.
const TRAITS: &str = "
    SELECT row_security_active(oid), relhassubclass AND relkind = 'r',
        EXISTS (SELECT FROM pg_constraint WHERE conrelid = $1 AND confrelid = $1),
        EXISTS (SELECT FROM pg_index WHERE indrelid = $1
            AND (indisexclusion OR indisunique AND (indpred IS NOT NULL OR indexprs IS NOT NULL)))
    FROM pg_class WHERE oid = $1";
const DATABASES: &str = "SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate";
const TABLES: &str = "
    SELECT nspname::text, relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^(pg_|information_schema$)'
        AND has_any_column_privilege(c.oid, 'SELECT, INSERT')";
const STORAGE: &str = "
    SELECT oid::text, relfilenode::text FROM pg_class c
    WHERE oid = ANY(ARRAY(SELECT relid::oid FROM pg_partition_tree($1::regclass)) || $1::regclass::oid)
    ORDER BY c.oid DESC LIMIT 100";
const RELATIVES: &str = "
    SELECT relname::text FROM pg_constraint, pg_class c
    WHERE c.oid = CASE WHEN $2 THEN confrelid ELSE conrelid END
        AND $1::regclass = CASE WHEN $2 THEN conrelid ELSE confrelid END";
/// Whether row security applies, and whether any policy lets the user see rows.
const SECURITY: &str = "
    SELECT row_security_active($1), EXISTS (SELECT FROM pg_policy, unnest(polroles) given(member)
        WHERE polrelid = $1::regclass AND polpermissive AND polcmd IN ('r', '*')
            AND CASE member WHEN 0 THEN true ELSE pg_has_role(member, 'USAGE') END)";
const HAS_RIGHT: &str = "
    SELECT CASE $2 WHEN 'DELETE' THEN has_table_privilege($1::text, $2::text)
        ELSE (SELECT bool_and(has_column_privilege($1::text, name, $2::text)) FROM unnest($3::text[]) name) END";
/// The sequences behind `serial` columns that are not written.
const CLOSED_SEQUENCES: &str = "
    SELECT name FROM pg_attribute, pg_get_serial_sequence($1::text, attname::text) name
    WHERE attrelid = $1::text::regclass AND atthasdef AND attname::text <> ALL($2::text[])
        AND NOT has_sequence_privilege(name, 'USAGE, UPDATE')";

/// A scan lasts as long as its job needs, and a checkpoint's rows cannot be split, so each new try would meet
/// the limit again. Servers before PostgreSQL 17 lack the setting.
const LIFT_TIMEOUT: &str = "
    SELECT set_config('transaction_timeout', '0', true)
    WHERE current_setting('transaction_timeout', true) <> '0'";

/// Numbers the rows of [`given`].
const PLACE: &str = ", generate_series(1, cardinality($1)) place";

/// The dialect.
pub struct Postgres;

#[async_trait]
impl Dialect for Postgres {
    async fn connect(&self, server: &Server) -> Result<Box<dyn Session>> {
        Ok(Box::new(PostgresSession {
            client: server.connect().await?,
            server: server.clone(),
            has_begun: false,
        }))
    }

    fn data_set_name(&self, server: &Server, table: &TableName) -> (&'static str, String) {
        server.data_set_name(table)
    }

    fn quote(&self, name: &str) -> String {
        quote(name)
    }

    fn type_for(&self, given: &DataType, _is_key: bool) -> String {
        match given {
            DataType::Int8 => "SMALLINT".to_owned(),
            DataType::Float32 => "REAL".to_owned(),
            DataType::Float64 => "DOUBLE PRECISION".to_owned(),
            DataType::Utf8 | DataType::Null => "TEXT".to_owned(),
            DataType::Binary => "BYTEA".to_owned(),
            DataType::Time64(_) => "TIME".to_owned(),
            DataType::Timestamp(..) => "TIMESTAMP".to_owned(),
            DataType::List(item) => self.type_for(item.data_type(), false) + "[]",
            same => weir_core::data_type::name(same),
        }
    }

    fn zone_setting(&self, zone: TimeZone, now_us: i64) -> String {
        match zone.name() {
            Some(name) => format!("SET LOCAL TIME ZONE '{name}'"),
            None => format!("SET LOCAL TIME ZONE INTERVAL '{} seconds'", zone.offset(now_us) / 1_000_000),
        }
    }

    fn query_limit(&self, seconds: u32) -> String {
        format!("SET LOCAL statement_timeout = {seconds}000")
    }

    fn table_options(&self) -> &'static str {
        ""
    }

    /// `concat` prints as replication does.
    fn printed(&self, column: &Column, declared: &DataType) -> String {
        let name = quote(&column.name);
        match column.has_own_text && *declared == DataType::Utf8 {
            true => format!("CASE WHEN t.{name} IS NOT NULL THEN concat(t.{name}) END"),
            false => format!("t.{name}::text"),
        }
    }

    fn any_order(&self, column: &Column) -> String {
        format!("t.{}::text COLLATE \"C\"", quote(&column.name))
    }

    fn bind<'a>(&self, values: &mut Vec<Parameter<'a>>, column: &'a Column, value: Cow<'a, str>) -> String {
        values.push(Parameter::Of(column, Some(value)));
        format!("${}::{}", values.len(), column.cast)
    }

    fn after<'a>(&self, values: &mut Vec<Parameter<'a>>, key: &'a [Column], last: &'a [String]) -> String {
        let bound =
            list(key.iter().zip(last), ", ", |(column, value)| self.bind(values, column, value.into()));
        format!("({}) > ({bound})", list(key, ", ", |column| format!("t.{}", quote(&column.name))))
    }

    fn find<'a>(&self, target: &'a Target, printed: &str, keys: &'a Piece) -> Result<Vec<Statement<'a>>> {
        let key = target.key_columns();
        let (given, values) = given(keys, key.len(), PLACE)?;
        // A text that such a type refuses must find nothing, and not fail.
        let is_equal = |(index, column): (usize, &&Column)| match column.holds {
            // The mask of a single host is not printed.
            Holds::Other if column.printed_as == "inet" => {
                format!(
                    "abbrev(t.{}) = regexp_replace(g.c{index}, '(?<=^[^:]*)/32$|/128$', '')",
                    quote(&column.name)
                )
            }
            Holds::Other | Holds::Json { .. } => {
                format!("{} = g.c{index}", self.printed(column, &DataType::Utf8))
            }
            _ => is_given(index, column),
        };
        let (table, equal) = (&target.table.quoted, list(key.iter().enumerate(), " AND ", is_equal));
        let sql = format!("SELECT (g.place - 1)::text, {printed} FROM {given} JOIN {table} t ON {equal}");
        Ok(vec![Statement { sql, values }])
    }
}

/// Rows as the table `g` with the columns `c0`, `c1`, ... and `more`, and the parameters of that. In `FROM`,
/// `unnest` would first store each column.
fn given<'a>(piece: &'a Piece, width: usize, more: &str) -> Result<(String, Vec<Parameter<'a>>)> {
    let columns = list(0..width, ", ", |index| format!("unnest(${}) c{index}", index + 1));
    let values = piece.columns(width)?.into_iter().map(Parameter::All).collect();
    Ok((format!("(SELECT {columns}{more}) g"), values))
}

fn is_given(index: usize, column: &Column) -> String {
    format!("t.{} = g.c{index}::{}", quote(&column.name), column.cast)
}

fn has_given_key(target: &Target) -> String {
    list(target.key_columns().into_iter().enumerate(), " AND ", |(index, column)| is_given(index, column))
}

fn local_settings() -> String {
    list(SESSION_SETTINGS, "", |(name, value)| format!("SET LOCAL {name} = '{value}'; ")) + LIFT_TIMEOUT
}

fn names<'a>(columns: impl IntoIterator<Item = &'a Column>) -> String {
    list(columns, ", ", |column| quote(&column.name))
}

fn writing<'a>(target: &Target, piece: &'a Piece) -> Result<Statement<'a>> {
    let (table, key) = (&target.table.quoted, target.key_columns());
    let width = if piece.action == Action::Delete { key.len() } else { target.columns.len() };
    let (place, last_first) = if target.merges_keys() { (PLACE, ", g.place DESC") } else { ("", "") };
    let (given, values) = given(piece, width, place)?;
    let cast = |index: usize| format!("g.c{index}::{}", target.columns[index].cast);
    let (insert, all) =
        (format!("INSERT INTO {table} ({})", names(&target.columns)), list(0..width, ", ", cast));
    let sql = match piece.action {
        Action::Insert => format!("{insert} SELECT {all} FROM {given}"),
        Action::Delete => format!("DELETE FROM {table} t USING {given} WHERE {}", has_given_key(target)),
        Action::Upsert => {
            let set = |column: &Column| format!("{0} = EXCLUDED.{0}", quote(&column.name));
            let update = list(target.value_columns(), ", ", set);
            let update =
                if update.is_empty() { "NOTHING".to_owned() } else { format!("UPDATE SET {update}") };
            // Two keys of the job may be one for the table, as a UUID in two cases is. The statement would
            // fail for ever. The order also keeps writers from locking rows crosswise.
            let order = list(target.key.iter().copied(), ", ", cast);
            format!(
                "{insert} SELECT DISTINCT ON ({order}) {all} FROM {given} ORDER BY {order}{last_first}
                 ON CONFLICT ({}) DO {update}",
                names(key)
            )
        }
    };
    Ok(Statement { sql, values })
}

struct PostgresSession {
    client: Connection,
    server: Server,
    has_begun: bool,
}

impl PostgresSession {
    fn failed(&self, error: tokio_postgres::Error) -> OperatorError {
        failure(format!("use {}", self.server), error)
    }

    /// A policy makes a delete skip rows without an error.
    async fn check_deleted(&self, target: &Target, keys: &Piece) -> Result<()> {
        let (table, user) = (&target.table.quoted, quote(&self.server.user));
        let security = self.client.query_typed_one(SECURITY, &[(table, Type::TEXT)]).await;
        let security = security.map_err(|error| self.failed(error))?;
        if !security.get::<_, bool>(0) {
            return Ok(());
        }
        let (given, values) = given(keys, target.key.len(), "")?;
        let sql = format!("SELECT 1 FROM {table} t, {given} WHERE {} LIMIT 1", has_given_key(target));
        let left =
            self.client.query_typed(&sql, &typed(&values)).await.map_err(|error| self.failed(error))?;
        let command = match security.get::<_, bool>(1) {
            true if left.is_empty() => return Ok(()),
            true => "DELETE",
            false => "SELECT",
        };
        Err(refused(format!(
            "row security keeps {user} from deleting rows of {table}: add a policy that allows it, such as \
             CREATE POLICY weir_{command} ON {table} FOR {command} TO {user} USING (true)"
        )))
    }

    async fn try_write(&self, target: &Target, piece: &Piece) -> Result<Result<u64, tokio_postgres::Error>> {
        if piece.action != Action::Insert || !target.table.takes_copy {
            let Statement { sql, values } = writing(target, piece)?;
            return Ok(self.client.execute_typed(&sql, &typed(&values)).await);
        }
        let sql = format!("COPY {} ({}) FROM STDIN", target.table.quoted, names(&target.columns));
        let copying = async {
            let mut copy = pin!(self.client.copy_in(&sql).await?);
            copy.send(piece.lines.clone()).await?;
            copy.finish().await
        };
        Ok(copying.await)
    }
}

fn typed<'v>(values: &'v [Parameter<'_>]) -> Vec<(&'v (dyn ToSql + Sync), Type)> {
    let typed = values.iter().map(|value| match value {
        Parameter::Of(_, text) => (text as &(dyn ToSql + Sync), Type::TEXT),
        Parameter::All(texts) => (texts as _, Type::TEXT_ARRAY),
    });
    typed.collect()
}

#[async_trait]
impl Session for PostgresSession {
    async fn names(&mut self, listed: Listed) -> Result<Vec<Row>> {
        let sql = if listed == Listed::Tables { TABLES } else { DATABASES }.to_owned();
        self.select(Statement { sql, values: Vec::new() }).await?.try_collect().await
    }

    async fn describe(&mut self, name: &TableName) -> Result<Option<Table>> {
        let mut found = catalog::Table::describe(&self.client, name).await?;
        let schema = name.schema.as_deref().map(str::to_ascii_lowercase);
        let folded = TableName { schema, name: name.name.to_ascii_lowercase() };
        if found.is_none() && folded != *name {
            found = catalog::Table::describe(&self.client, &folded).await?;
        }
        let Some(found) = found else { return Ok(None) };
        let oids: Vec<u32> = found.columns.iter().map(|column| column.base_oid).collect();
        let names: Vec<&str> = found.columns.iter().map(|column| column.name.as_str()).collect();
        let types = self
            .client
            .query_typed(
                TYPES,
                &[(&oids, Type::OID_ARRAY), (&names, Type::TEXT_ARRAY), (&found.oid, Type::OID)],
            )
            .await;
        let types = types.map_err(|error| self.failed(error))?;
        let traits = self.client.query_typed_one(TRAITS, &[(&found.oid, Type::OID)]).await;
        let traits = traits.map_err(|error| self.failed(error))?;
        let columns = found.columns.iter().zip(&types).map(|(of, traits)| column(of, traits));
        let mut indexes = found.unique_indexes.clone();
        indexes.sort_by_key(|index| !index.is_primary);
        let is_required = |name: &String| found.column(name).is_some_and(|column| !column.is_nullable);
        let page_key = indexes.iter().find(|index| index.columns.iter().all(is_required));
        let plain =
            found.unique_indexes.iter().map(|index| index.columns.iter().cloned().map(Some).collect());
        let quoted = found.name.to_string();
        Ok(Some(Table {
            id: found.oid.to_string(),
            keeps_id: true,
            columns: columns.collect(),
            primary_key: if traits.get(1) { Vec::new() } else { found.primary_key.clone() },
            page_key: page_key
                .filter(|_| !traits.get::<_, bool>(1))
                .map_or(Vec::new(), |of| of.columns.clone()),
            keys: indexes
                .into_iter()
                .filter(|index| !index.is_deferrable)
                .map(|index| index.columns)
                .collect(),
            colliding_keys: plain.chain(traits.get::<_, bool>(3).then(|| vec![None])).collect(),
            refers_to_itself: traits.get(2),
            unwritable: (!"rp".contains(found.kind))
                .then(|| "it is a view or foreign: name a table".to_owned()),
            volatile: (!found.is_logged).then(|| format!("run ALTER TABLE {quoted} SET LOGGED")),
            takes_copy: !traits.get::<_, bool>(0),
            name: found.name.clone(),
            quoted,
        }))
    }

    async fn missing_grants(&mut self, target: &Target, rights: &[&str]) -> Result<Vec<String>> {
        let (table, user) = (&target.table.quoted, quote(&self.server.user));
        let columns: Vec<&str> = target.columns.iter().map(|column| column.name.as_str()).collect();
        let (mut lacking, mut grants) = (Vec::new(), Vec::new());
        for right in rights {
            let answer = self
                .client
                .query_typed_one(
                    HAS_RIGHT,
                    &[(table, Type::TEXT), (right, Type::TEXT), (&columns, Type::TEXT_ARRAY)],
                )
                .await;
            lacking
                .extend((!answer.map_err(|error| self.failed(error))?.get::<_, bool>(0)).then_some(*right));
        }
        if !lacking.is_empty() {
            grants.push(format!("GRANT {} ON {table} TO {user}", lacking.join(", ")));
        }
        if rights.contains(&"INSERT") {
            let closed = self
                .client
                .query_typed(CLOSED_SEQUENCES, &[(table, Type::TEXT), (&columns, Type::TEXT_ARRAY)])
                .await;
            for sequence in closed.map_err(|error| self.failed(error))? {
                grants.push(format!("GRANT USAGE ON SEQUENCE {} TO {user}", sequence.get::<_, &str>(0)));
            }
        }
        Ok(grants)
    }

    async fn relatives(&mut self, table: &Table, are_parents: bool) -> Result<Vec<String>> {
        let rows = self
            .client
            .query_typed(RELATIVES, &[(&table.quoted, Type::TEXT), (&are_parents, Type::BOOL)])
            .await;
        Ok(rows.map_err(|error| self.failed(error))?.iter().map(|row| row.get(0)).collect())
    }

    async fn storage(&mut self, table: &Table) -> Result<BTreeMap<String, String>> {
        let rows = self.client.query_typed(STORAGE, &[(&table.quoted, Type::TEXT)]).await;
        Ok(rows.map_err(|error| self.failed(error))?.iter().map(|row| (row.get(0), row.get(1))).collect())
    }

    async fn begin(&mut self) -> Result<()> {
        let (settings, ms) = (local_settings(), self.server.connect_timeout.as_millis());
        self.has_begun = true;
        let sql = format!(
            "START TRANSACTION ISOLATION LEVEL READ COMMITTED; {settings}; SET LOCAL lock_timeout = {ms};
             SET LOCAL idle_in_transaction_session_timeout = {ms};
             SELECT set_config('synchronous_commit', 'on', true)
             WHERE current_setting('synchronous_commit') = 'off'"
        );
        self.run(&sql).await
    }

    async fn commit(&mut self) -> Result<()> {
        self.has_begun = false;
        self.run("COMMIT").await
    }

    async fn run(&mut self, sql: &str) -> Result<()> {
        self.client
            .batch_execute(sql)
            .await
            .map_err(|error| of_rows(format!("use {}", self.server), error, None))
    }

    /// A query outside of a transaction gets its own. The client sends a request when it is first polled, so
    /// all three go out at once, and the server never waits within the transaction for a slow reader.
    async fn select<'s>(&'s mut self, query: Statement<'_>) -> Result<BoxStream<'s, Result<Row>>> {
        let this = &*self;
        let around = move |sql: String| async move {
            if this.has_begun { Ok(()) } else { this.client.batch_execute(&sql).await }
        };
        let mut end = maybe_done(around("END".to_owned()).boxed());
        let (begun, rows, _) = futures::future::join3(
            around(format!("BEGIN; {}", local_settings())),
            this.client.query_typed_raw(&query.sql, typed(&query.values)),
            async { (&mut end).now_or_never() },
        )
        .await;
        let rows = match begun.and(rows) {
            Ok(rows) => rows,
            Err(error) => {
                end.await;
                let is_foreign = error.code() == Some(&SqlState::UNTRANSLATABLE_CHARACTER);
                let error = this.failed(error);
                return Err(if is_foreign { error.because(Cause::ForeignCharacter) } else { error });
            }
        };
        let rows = rows.map(move |row| {
            let texts = row.and_then(|row| (0..row.len()).map(|index| row.try_get(index)).collect());
            texts.map_err(|error| this.failed(error))
        });
        Ok(rows.chain(end.map(|()| futures::stream::empty()).flatten_stream()).boxed())
    }

    async fn write(&mut self, target: &Target, piece: &Piece) -> Result<()> {
        let failed = |error| of_rows(format!("write to {}", target.table.quoted), error, Some(piece.action));
        let count = self.try_write(target, piece).await?.map_err(failed)?;
        if piece.action == Action::Delete && count < piece.row_count() as u64 {
            self.check_deleted(target, piece).await?;
        }
        Ok(())
    }

    /// No timeout of the server ends a `COPY` whose client is frozen. `xmax` names who has the lock, which
    /// may also be a person, or a backup.
    async fn end_stalled(&mut self, commits: &Table, slot: &str, timeout: Duration) -> Result<()> {
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity, {} c
             WHERE c.slot = $1 AND backend_xid = c.xmax AND wait_event = 'ClientRead'
                 AND application_name = 'weir' AND usename = session_user AND datname = current_database()
                 AND state_change < now() - make_interval(secs => $2)",
            commits.quoted
        );
        let seconds = timeout.as_secs_f64();
        let ended = self.client.query_typed(&sql, &[(&slot, Type::TEXT), (&seconds, Type::FLOAT8)]).await;
        ended.map(drop).map_err(|error| self.failed(error))
    }
}

/// Tells the errors that single rows cause: bad data, constraints, values too large for an index, and what
/// triggers raise.
fn of_rows(doing: String, error: tokio_postgres::Error, action: Option<Action>) -> OperatorError {
    let state = error.code().map_or("", |state| state.code());
    let is_of_rows = ["22", "23", "54000", "P0001"].iter().any(|class| state.starts_with(class));
    let error = match state {
        "23505" | "23P01" => failure(doing, error).because(Cause::Taken),
        "23503" if action != Some(Action::Delete) => failure(doing, error).because(Cause::NoParent),
        "23503" | "23001" => failure(doing, error).because(Cause::HasChildren),
        _ => failure(doing, error),
    };
    if is_of_rows { OperatorError { code: CONSTRAINT, ..error } } else { error }
}

/// Reads a row of [`TYPES`].
fn column(of: &catalog::Column, traits: &tokio_postgres::Row) -> Column {
    let (base_name, cast, collation): (&str, &str, Option<&str>) =
        (traits.get(0), traits.get(1), traits.get(3));
    let mut holds = of.labels.clone().map_or_else(|| holds(base_name, of.base_modifier), Holds::Labels);
    if let (Holds::Text(limits), false) = (&mut holds, traits.get::<_, bool>(4)) {
        limits.characters = Characters::Unknown;
    }
    Column {
        name: of.name.clone(),
        holds,
        type_name: of.type_name.clone(),
        printed_as: base_name.to_owned(),
        cast: collation.map_or_else(|| cast.to_owned(), |collation| format!("{cast} COLLATE {collation}")),
        has_own_text: traits.get(2),
        compares: match (base_name, collation) {
            ("citext", _) | (_, Some(_)) => Compares::Collated,
            ("bpchar", _) => Compares::Padded,
            _ => Compares::Bytes,
        },
        is_nullable: of.is_nullable,
        has_default: of.has_default,
        is_generated: of.is_generated || of.is_always_identity,
        is_auto_increment: false,
    }
}

fn holds(name: &str, modifier: i32) -> Holds {
    // The modifiers of texts and numbers count the four bytes of a header too.
    let (limit, digits) = ((modifier >= 4).then(|| modifier - 4), usize::try_from(modifier).unwrap_or(6));
    match name {
        "bool" => Holds::Boolean,
        "int2" => Holds::Integer(i16::MIN.into(), i16::MAX.into()),
        "int4" => Holds::Integer(i32::MIN.into(), i32::MAX.into()),
        "int8" => Holds::Integer(i64::MIN.into(), i64::MAX.into()),
        "oid" => Holds::Integer(0, u32::MAX.into()),
        "float4" | "float8" => Holds::Float { is_double: name == "float8", has_nan: true },
        // The scale is the lowest 11 bits, with a sign.
        "numeric" => Holds::Decimal(limit.map(|limit| (limit >> 16, ((limit & 0x7ff) ^ 1024) - 1024))),
        "text" | "varchar" | "bpchar" | "citext" => Holds::Text(TextLimits {
            characters_max: limit.map_or(usize::MAX, |n| n as usize),
            ..TextLimits::ANY
        }),
        "name" => Holds::Text(TextLimits { bytes_max: 63, ..TextLimits::ANY }),
        "uuid" => Holds::Uuid,
        "json" | "jsonb" => Holds::Json { has_nul: name == "json" },
        "bytea" => Holds::Bytes(usize::MAX),
        "date" => Holds::Date { has_any_year: true },
        "time" => Holds::Time(digits),
        "timestamp" | "timestamptz" => {
            Holds::Timestamp { digits, is_instant: name == "timestamptz", has_any_year: true }
        }
        _ => name.strip_prefix('_').map_or(Holds::Other, |item| Holds::List(holds(item, modifier).into())),
    }
}
