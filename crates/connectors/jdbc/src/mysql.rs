//! MySQL and MariaDB. Rows are the parameters of prepared statements. What is read is printed as PostgreSQL
//! would print it, so that one decoder serves both.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use arrow_schema::DataType;
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, DriverError, Error, IoError, OptsBuilder, SslOpts, Value};
use weir_connector_api::{OperatorError, Result};
use weir_connector_spec::time_zone::TimeZone;
use weir_core::hex;
use weir_postgres::{Server, SslMode, TableName, UNREACHABLE, refused, refused_login, unreachable};

use crate::dialect::{
    CONSTRAINT, Cause, CheckedRow, Dialect, Listed, Parameter, Row, Session, Statement, list,
};
use crate::encode::hexadecimal;
use crate::piece::{Action, Cells, Piece};
use crate::table::{Characters, Column, Compares, Holds, Table, Target, TextLimits};

/// A scan waits for the job between two rows, so the server must wait for it too. MariaDB rounds times
/// only on request. MySQL sorts whole JSON documents, in a buffer that it allocates as it needs it.
const SETTINGS: &str = "SET NAMES utf8mb4, time_zone = '+00:00', net_write_timeout = 86400, \
    max_sort_length = 16384, autocommit = 1, \
    sql_mode = CONCAT('STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION' \
        /*M!100402 , ',TIME_ROUND_FRACTIONAL' */) \
    /*!80012 , sort_buffer_size = CAST(GREATEST(@@sort_buffer_size, 67108864) AS UNSIGNED) */";
const DATABASES: &str = "
    SELECT schema_name FROM information_schema.schemata
    WHERE schema_name NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')";
const TABLES: &str = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()";
const TABLE: &str = "
    SELECT engine, UNIX_TIMESTAMP(create_time)
    FROM information_schema.tables WHERE table_schema = ? AND table_name = ?";
const COLUMNS: &str = "
    SELECT column_name, data_type, column_type, is_nullable, column_default, extra, character_set_name,
        character_maximum_length, character_octet_length, numeric_precision, numeric_scale,
        datetime_precision, collation_name
    FROM information_schema.columns WHERE table_schema = ? AND table_name = ? ORDER BY ordinal_position";
const INDEXES: &str = "
    SELECT index_name, column_name, sub_part FROM information_schema.statistics
    WHERE table_schema = ? AND table_name = ? AND non_unique = 0
    ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index";
/// MySQL has the first and MariaDB the second. The last, which all have, ignores trailing blanks.
const EXACT_COLLATION: &str = "
    SELECT collation_name FROM information_schema.collations
    WHERE collation_name IN ('utf8mb4_0900_bin', 'utf8mb4_nopad_bin', 'utf8mb4_bin')
    ORDER BY collation_name = 'utf8mb4_bin', collation_name LIMIT 1";
const PARENTS: &str = "
    SELECT referenced_table_name FROM information_schema.key_column_usage
    WHERE table_schema = ? AND table_name = ? AND referenced_table_schema = table_schema";
const CHILDREN: &str = "
    SELECT table_name FROM information_schema.key_column_usage
    WHERE table_schema = ? AND referenced_table_name = ? AND referenced_table_schema = table_schema";

/// A statement has at most 65,535 parameters.
const PARAMETERS_MAX: usize = 60_000;
const INSERTED_ROWS_MAX: usize = 1000;
/// Each key is a condition, or a query of a union.
const KEYS_MAX: usize = 100;
/// With the longest row, a statement stays below 16 MiB.
const STATEMENT_BYTES: usize = 1 << 20;
/// The number of the character set `binary`.
const BINARY: u16 = 63;

/// The dialect.
pub struct MySql;

#[async_trait]
impl Dialect for MySql {
    async fn connect(&self, server: &Server) -> Result<Box<dyn Session>> {
        let connection = open(server, OptsBuilder::default()).await?;
        Ok(Box::new(MySqlSession {
            connection,
            database: server.database.clone(),
            timeout: server.connect_timeout,
            doing: format!("use {server}"),
        }))
    }

    fn data_set_name(&self, server: &Server, table: &TableName) -> (&'static str, String) {
        ("mysql", format!("{}.{}", table.schema.as_ref().unwrap_or(&server.database), table.name))
    }

    fn quote(&self, name: &str) -> String {
        format!("`{}`", name.replace('`', "``"))
    }

    fn type_for(&self, given: &DataType, is_key: bool) -> String {
        match given {
            DataType::Utf8 if is_key => "VARCHAR(255)".to_owned(),
            DataType::Utf8 | DataType::Null => "LONGTEXT".to_owned(),
            DataType::Binary => if is_key { "VARBINARY(255)" } else { "LONGBLOB" }.to_owned(),
            DataType::Time64(_) => "TIME(6)".to_owned(),
            DataType::Timestamp(..) => "DATETIME(6)".to_owned(),
            same => weir_core::data_type::name(same),
        }
    }

    /// Many servers know no names of zones, and an offset has no hour that occurs twice.
    fn zone_setting(&self, zone: TimeZone, now_us: i64) -> String {
        let minutes = zone.offset(now_us) / 60_000_000;
        let sign = if minutes < 0 { '-' } else { '+' };
        format!("SET time_zone = '{sign}{:02}:{:02}'", minutes.abs() / 60, minutes.abs() % 60)
    }

    fn query_limit(&self, seconds: u32) -> String {
        format!(
            "SET /*M!100101 max_statement_time = {seconds} */ /*!50708 max_execution_time = {seconds}000 */"
        )
    }

    fn table_options(&self) -> &'static str {
        " ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
    }

    fn printed(&self, column: &Column, declared: &DataType) -> String {
        let is_bits = column.type_name.starts_with("bit");
        let value = in_table(column) + if is_bits { " + 0" } else { "" };
        match declared {
            DataType::Boolean => format!("IF({value} IS NULL, NULL, IF({value} = 0, 'f', 't'))"),
            _ => value,
        }
    }

    fn printed_for_check(&self, column: &Column, declared: &DataType) -> String {
        let printed = self.printed(column, declared);
        if column.is_ascii() { showing_bytes_beyond_ascii(&printed) } else { printed }
    }

    /// Only the beginning of a long value would count.
    fn any_order(&self, column: &Column) -> String {
        format!("SHA2({}, 256)", in_table(column))
    }

    fn bind<'a>(&self, values: &mut Vec<Parameter<'a>>, column: &'a Column, value: Cow<'a, str>) -> String {
        values.push(Parameter::Of(column, Some(value)));
        placeholder(column)
    }

    /// MariaDB uses no index for a comparison of rows.
    fn after<'a>(&self, values: &mut Vec<Parameter<'a>>, key: &'a [Column], last: &'a [String]) -> String {
        let any = list(0..key.len(), " OR ", |greater| {
            list(0..=greater, " AND ", |index| {
                let bound = self.bind(values, &key[index], last[index].as_str().into());
                format!("{} {} {bound}", in_table(&key[index]), if index == greater { ">" } else { "=" })
            })
        });
        format!("({any})")
    }

    fn find<'a>(&self, target: &'a Target, printed: &str, keys: &'a Piece) -> Result<Vec<Statement<'a>>> {
        let (key, table) = (target.key_columns(), &target.table.quoted);
        let (equal, mut first) = (is_equal(&key, placeholder), 0);
        let query = |index: usize| format!("SELECT {index}, {printed} FROM {table} t WHERE {equal}");
        Ok(statements(&key, keys.rows(key.len())?, KEYS_MAX, |count| {
            first += count;
            list(first - count..first, " UNION ALL ", query)
        }))
    }
}

/// Connects with these further options. The session is in UTC and UTF-8.
pub async fn open(server: &Server, options: OptsBuilder) -> Result<Conn> {
    let connecting = async {
        let addresses: Vec<_> = server.addresses().await?.iter().map(|address| address.ip()).collect();
        let options = options
            .ip_or_hostname(server.bare_host())
            .resolved_ips(Some(addresses))
            .tcp_port(server.port)
            // Otherwise the client would open whichever socket file the server names.
            .prefer_socket(false)
            .tcp_keepalive(Some(Duration::from_secs(15)))
            .user(Some(&server.user))
            .pass(server.look_up_password()?)
            .db_name(Some(&server.database).filter(|name| !name.is_empty()))
            .init(vec![SETTINGS]);
        let connection = match Conn::new(options.clone().ssl_opts(tls(server)?)).await {
            Err(Error::Driver(DriverError::NoClientSslFlagFromServer))
                if server.ssl_mode == SslMode::Prefer =>
            {
                Conn::new(options).await
            }
            other => other,
        };
        connection.map_err(|error| match error {
            Error::Driver(DriverError::NoClientSslFlagFromServer) => server.lacks_tls(),
            // That is how a certificate is refused.
            Error::Io(IoError::Io(cause))
                if cause.kind() == std::io::ErrorKind::InvalidData && server.ssl_mode != SslMode::Disable =>
            {
                server.unverified(cause)
            }
            error => failure(&format!("connect to {server} as '{}'", server.user), error),
        })
    };
    server.in_time(connecting).await
}

/// The client cannot check an authority without checking the name.
fn tls(server: &Server) -> Result<Option<SslOpts>> {
    let options = SslOpts::default();
    Ok(match (server.ssl_mode, server.read_root_certificate()?) {
        (SslMode::Disable, _) => None,
        (_, Some(pem)) => Some(options.with_root_certs(vec![pem.into()]).with_disable_built_in_roots(true)),
        (SslMode::Prefer | SslMode::Require, None) => Some(options.with_danger_accept_invalid_certs(true)),
        (_, None) => Some(options),
    })
}

fn in_table(column: &Column) -> String {
    format!("t.{}", MySql.quote(&column.name))
}

/// A decimal and a text would be compared as floats, and short bytes without the zeros that fill them up.
fn placeholder(column: &Column) -> String {
    if column.cast.is_empty() { "?".to_owned() } else { format!("CAST(? AS {})", column.cast) }
}

/// Lines have their instants in UTC, whatever the zone of a transaction is.
fn instant(column: &Column) -> Option<String> {
    matches!(column.holds, Holds::Timestamp { is_instant: true, .. })
        .then(|| "CONVERT_TZ(CAST(? AS DATETIME(6)), '+00:00', @@time_zone)".to_owned())
}

fn is_equal(key: &[&Column], value: impl Fn(&Column) -> String) -> String {
    list(key, " AND ", |column| format!("{} = {}", MySql.quote(&column.name), value(column)))
}

/// An assignment that fails if the row is of another key: MySQL updates whichever row collides, on any unique
/// index. An expression can raise an error only by a fault, here an overflow.
fn same_key_guard(key: &[&Column]) -> String {
    let is_same = list(key, " AND ", |column| format!("{0} <=> VALUES({0})", MySql.quote(&column.name)));
    // `IF` can turn bits into the text of their number.
    let (name, plain) =
        (MySql.quote(&key[0].name), if key[0].type_name.starts_with("bit") { " + 0" } else { "" });
    format!("{name} = IF({} + (NOT ({is_same})), {name}{plain}, {name}{plain})", u64::MAX)
}

/// Spreads rows over statements. `sql` gets the number of rows of each.
fn statements<'a>(
    columns: &[&'a Column],
    rows: Vec<Cells<'a>>,
    rows_max: usize,
    mut sql: impl FnMut(usize) -> String,
) -> Vec<Statement<'a>> {
    let (mut statements, mut rows) = (Vec::new(), rows.into_iter().peekable());
    let rows_max = rows_max.min(PARAMETERS_MAX / columns.len());
    while rows.peek().is_some() {
        let (mut values, mut count, mut bytes) = (Vec::new(), 0, 0);
        while let Some(row) = rows.next_if(|_| count < rows_max && bytes < STATEMENT_BYTES) {
            count += 1;
            bytes += row.iter().flatten().map(|cell| cell.len()).sum::<usize>();
            values.extend(columns.iter().zip(row).map(|(column, cell)| Parameter::Of(column, cell)));
        }
        statements.push(Statement { sql: sql(count), values });
    }
    statements
}

fn writing<'a>(target: &'a Target, piece: &'a Piece) -> Result<Vec<Statement<'a>>> {
    let (table, key) = (&target.table.quoted, target.key_columns());
    if piece.action == Action::Delete {
        let equal = is_equal(&key, |column| instant(column).unwrap_or_else(|| placeholder(column)));
        let delete =
            |count| format!("DELETE FROM {table} WHERE {}", vec![equal.as_str(); count].join(" OR "));
        return Ok(statements(&key, piece.rows(key.len())?, KEYS_MAX, delete));
    }
    let columns: Vec<&Column> = target.columns.iter().collect();
    let mut update = String::new();
    if piece.action == Action::Upsert {
        let set = |column: &Column| format!(", {0} = VALUES({0})", MySql.quote(&column.name));
        update = format!(
            " ON DUPLICATE KEY UPDATE {}{}",
            same_key_guard(&key),
            list(target.value_columns(), "", set)
        );
    }
    let row = list(&target.columns, ",", |column| instant(column).unwrap_or_else(|| "?".to_owned()));
    let (names, row) = (names(target), format!("({row})"));
    let insert = |count| {
        format!("INSERT INTO {table} ({names}) VALUES {}{update}", vec![row.as_str(); count].join(","))
    };
    Ok(statements(&columns, piece.rows(columns.len())?, INSERTED_ROWS_MAX, insert))
}

fn names(target: &Target) -> String {
    list(&target.columns, ", ", |column| MySql.quote(&column.name))
}

fn values(parameters: Vec<Parameter<'_>>) -> Result<Vec<Value>> {
    let value = |parameter| {
        let (column, text) = match parameter {
            Parameter::Of(column, Some(text)) => (column, text),
            Parameter::Of(_, None) => return Ok(Value::NULL),
            Parameter::All(_) => return Err(OperatorError::internal("MySQL has no arrays")),
        };
        let typed = match column.holds {
            Holds::Integer(..) => {
                text.parse().map(Value::Int).or_else(|_| text.parse().map(Value::UInt)).ok()
            }
            Holds::Float { is_double: false, .. } => text.parse().map(Value::Float).ok(),
            Holds::Float { .. } => text.parse().map(Value::Double).ok(),
            Holds::Bytes(_) => bytes(&text).map(Value::Bytes),
            _ => None,
        };
        Ok(typed.unwrap_or_else(|| Value::Bytes(text.into_owned().into_bytes())))
    };
    parameters.into_iter().map(value).collect()
}

/// The bytes that [`print_value`] has printed in hexadecimal.
pub fn bytes(printed: &str) -> Option<Vec<u8>> {
    hex::decode(printed.strip_prefix("\\x")?)
}

/// The expression by which to read an `ascii` column. The server stores bytes beyond ASCII there, and would
/// send each as `?`. From latin1 they stay apart.
pub fn showing_bytes_beyond_ascii(column: &str) -> String {
    format!("CONVERT(CAST({column} AS BINARY) USING latin1)")
}

/// Prints a row of a prepared statement.
pub fn print(row: mysql_async::Row) -> Row {
    let columns = row.columns();
    let values = row.unwrap().into_iter().zip(columns.iter());
    values.map(|(value, of)| print_value(value, of.column_type(), of.character_set() == BINARY)).collect()
}

/// The server lets a text pass that encodes a surrogate, which UTF-8 does not allow.
fn print_checked(row: mysql_async::Row) -> CheckedRow {
    let is_invalid = |index: &usize| {
        row.columns_ref()[*index].character_set() != BINARY
            && matches!(row.as_ref(*index), Some(Value::Bytes(text)) if std::str::from_utf8(text).is_err())
    };
    let invalid = (0..row.len()).filter(is_invalid).collect();
    (print(row), invalid)
}

/// Prints a value; `None` for null. `is_binary` says that its column has no character set.
pub fn print_value(value: Value, kind: ColumnType, is_binary: bool) -> Option<String> {
    let fraction = |us: u32| if us == 0 { String::new() } else { format!(".{us:06}") };
    Some(match value {
        Value::NULL => return None,
        Value::Bytes(bytes) => {
            let is_text = matches!(kind, ColumnType::MYSQL_TYPE_NEWDECIMAL | ColumnType::MYSQL_TYPE_JSON);
            let mut text = Vec::new();
            if is_binary && !is_text {
                hexadecimal(&bytes, &mut text);
            }
            String::from_utf8_lossy(if text.is_empty() { &bytes } else { &text }).into_owned()
        }
        Value::Int(value) => value.to_string(),
        Value::UInt(value) => value.to_string(),
        Value::Float(value) => format!("{value:?}"),
        Value::Double(value) => format!("{value:?}"),
        Value::Date(year, month, day, ..) if kind == ColumnType::MYSQL_TYPE_DATE => {
            format!("{year:04}-{month:02}-{day:02}")
        }
        Value::Date(year, month, day, hour, minute, second, us) => {
            format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{}", fraction(us))
        }
        Value::Time(is_negative, days, hours, minute, second, us) => {
            let (sign, hours) = (if is_negative { "-" } else { "" }, days * 24 + u32::from(hours));
            format!("{sign}{hours:02}:{minute:02}:{second:02}{}", fraction(us))
        }
    })
}

/// Says whether an error may pass. **Source**: the lists of error codes of MySQL and MariaDB.
pub fn failure(doing: &str, error: Error) -> OperatorError {
    let message = format!("cannot {doing}");
    match &error {
        Error::Server(said) => {
            let message = format!("{message}: {} [{}]", said.message, said.code);
            let is_class = |classes: &[&str]| classes.iter().any(|class| said.state.starts_with(class));
            match said.code {
                // A full disk, too little memory, too many connections, a lock wait, a replica, idleness.
                1021 | 1037 | 1041 | 1114 | 1203 | 1205 | 1226 | 1290 | 1836 | 4031 => unreachable(message),
                // No free connection, thread or undo slot. Before the handshake an error has no SQL state.
                1040 | 1135 | 1637 => unreachable(message),
                // A shutdown, the offline mode, a server that starts, a killed session.
                1053 | 3032 | 3168 | 3169 => unreachable(message),
                // A wrong or expired password, or a locked account.
                1045 | 1698 | 1820 | 1862 | 3118 | 3955 | 4151 => refused_login(message),
                // Cut off, or no value of the character set; and what a trigger signals, or MySQL's CHECK.
                1265 | 1366 | 1644 | 3819 => OperatorError::user(CONSTRAINT, message),
                1062 | 1586 => OperatorError::user(CONSTRAINT, message).because(Cause::Taken),
                1690 if said.message.contains(&u64::MAX.to_string()) || said.message.contains("<=>") => {
                    let message =
                        format!("cannot {doing}: a row collides with that of another key on a unique index");
                    OperatorError::user(CONSTRAINT, message).because(Cause::Taken)
                }
                1216 | 1452 => OperatorError::user(CONSTRAINT, message).because(Cause::NoParent),
                1217 | 1451 => OperatorError::user(CONSTRAINT, message).because(Cause::HasChildren),
                1267 | 3988 => refused(message).because(Cause::ForeignCharacter),
                // A packet that is too large.
                1153 => refused(message),
                _ if is_class(&["08", "40", "70"]) => unreachable(message),
                _ if is_class(&["22", "23"]) => OperatorError::user(CONSTRAINT, message),
                _ => refused(message),
            }
        }
        Error::Io(IoError::Io(cause)) if cause.kind() == std::io::ErrorKind::InvalidData => {
            refused(format!("{message}: {cause}"))
        }
        Error::Io(IoError::Io(cause)) => unreachable(format!("{message}: {cause}")),
        Error::Driver(DriverError::ConnectionClosed) => {
            unreachable(format!("{message}: the connection is closed"))
        }
        _ => refused(format!("{message}: {error}")),
    }
}

struct MySqlSession {
    connection: Conn,
    database: String,
    timeout: Duration,
    doing: String,
}

impl MySqlSession {
    /// The catalog's texts have the character set `binary` in some versions, so [`print`] is not for them.
    async fn ask(&mut self, sql: &str, values: &[&str]) -> Result<Vec<Row>> {
        let rows = self.connection.exec::<mysql_async::Row, _, _>(sql, values.to_vec()).await;
        let text = |value| match value {
            Value::NULL => None,
            Value::Bytes(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            number => Some(number.as_sql(true)),
        };
        let rows = rows.map_err(|error| failure(&self.doing, error))?;
        Ok(rows.into_iter().map(|row| row.unwrap().into_iter().map(text).collect()).collect())
    }
}

#[async_trait]
impl Session for MySqlSession {
    async fn names(&mut self, listed: Listed) -> Result<Vec<Row>> {
        self.ask(if listed == Listed::Tables { TABLES } else { DATABASES }, &[]).await
    }

    async fn describe(&mut self, name: &TableName) -> Result<Option<Table>> {
        let schema = name.schema.clone().unwrap_or_else(|| self.database.clone());
        let named = [schema.as_str(), name.name.as_str()];
        let Some(engine) = self.ask(TABLE, &named).await?.pop() else { return Ok(None) };
        let columns: Vec<Column> = self.ask(COLUMNS, &named).await?.iter().map(column).collect();
        let refers_to_itself = self.ask(PARENTS, &named).await?.concat().contains(&Some(name.name.clone()));
        let parts = self.ask(INDEXES, &named).await?;
        let indexes = || parts.chunk_by(|one, other| one[0] == other[0]);
        let names = |index: &[Row]| index.iter().filter_map(|part| part[1].clone()).collect::<Vec<_>>();
        let is_whole = |index: &&[Row]| index.iter().all(|part| part[1].is_some() && part[2].is_none());
        let keys: Vec<Vec<String>> = indexes().filter(is_whole).map(names).collect();
        // An enum is sorted by its numbers, and compared by its labels.
        let is_ordered = |name: &String| {
            let is_plain = |of: &Column| !matches!(of.holds, Holds::Labels(_) | Holds::Other);
            columns.iter().any(|of| of.name == *name && !of.is_nullable && is_plain(of))
        };
        let name = TableName { schema: Some(schema.clone()), name: name.name.clone() };
        let quoted = MySql.quote_table(&name);
        let unwritable = match engine[0].as_deref() {
            Some("InnoDB") => None,
            Some(_) => Some(format!("it has no transactions: run ALTER TABLE {quoted} ENGINE = InnoDB")),
            None => Some("it is a view: name a table".to_owned()),
        };
        let page_key = keys.iter().find(|key| key.iter().all(is_ordered)).cloned().unwrap_or_default();
        let whole = |part: &Row| part[1].clone().filter(|_| part[2].is_none());
        let colliding_keys = indexes().map(|index| index.iter().map(whole).collect()).collect();
        let primary = indexes().filter(is_whole).find(|index| index[0][0].as_deref() == Some("PRIMARY"));
        Ok(Some(Table {
            name,
            quoted,
            id: engine[1].clone().unwrap_or_default(),
            columns,
            primary_key: primary.map(names).unwrap_or_default(),
            keys,
            colliding_keys,
            refers_to_itself,
            page_key,
            unwritable,
            ..Table::default()
        }))
    }

    /// Rights may come from roles, so the server is asked to prepare a statement that needs each.
    async fn missing_grants(&mut self, target: &Target, rights: &[&str]) -> Result<Vec<String>> {
        let (table, names, mut lacking) = (&target.table.quoted, names(target), Vec::new());
        let set = list(&target.columns, ", ", |column| format!("{} = ?", MySql.quote(&column.name)));
        for right in rights {
            let sql = match *right {
                "INSERT" => format!("INSERT INTO {table} SET {set}"),
                "UPDATE" => format!("UPDATE {table} SET {set}"),
                "DELETE" => format!("DELETE FROM {table}"),
                _ => format!("SELECT {names} FROM {table}"),
            };
            match self.connection.prep(sql).await {
                Err(Error::Server(said)) if [1142, 1143].contains(&said.code) => lacking.push(*right),
                other => drop(other.map_err(|error| failure(&self.doing, error))?),
            }
        }
        if lacking.is_empty() {
            return Ok(Vec::new());
        }
        let account =
            self.ask("SELECT CURRENT_USER()", &[]).await?.concat().pop().flatten().unwrap_or_default();
        let (user, host) = account.rsplit_once('@').unwrap_or((&account, "%"));
        Ok(vec![format!(
            "GRANT {} ON {table} TO {}@{}",
            lacking.join(", "),
            MySql.quote(user),
            MySql.quote(host)
        )])
    }

    async fn exact_collation(&mut self) -> Result<Option<String>> {
        Ok(self.ask(EXACT_COLLATION, &[]).await?.concat().pop().flatten())
    }

    async fn relatives(&mut self, table: &Table, are_parents: bool) -> Result<Vec<String>> {
        let named = [table.name.schema.as_deref().unwrap_or_default(), table.name.name.as_str()];
        let rows = self.ask(if are_parents { PARENTS } else { CHILDREN }, &named).await?;
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    /// MySQL and MariaDB each have one of the two views, which need the right `PROCESS`.
    async fn storage(&mut self, table: &Table) -> Result<BTreeMap<String, String>> {
        let name = format!("{}/{}", table.name.schema.as_deref().unwrap_or_default(), table.name.name);
        for view in ["innodb_tables", "innodb_sys_tables"] {
            let sql = format!(
                "SELECT name, table_id FROM information_schema.{view}
                 WHERE CAST(SUBSTRING_INDEX(name, '#', 1) AS BINARY) = ? ORDER BY name DESC LIMIT 100"
            );
            match self.ask(&sql, &[name.as_str()]).await {
                Ok(rows) => {
                    return Ok(rows.iter().filter_map(|row| row[0].clone().zip(row[1].clone())).collect());
                }
                Err(error) if error.code == UNREACHABLE => return Err(error),
                Err(_) => {}
            }
        }
        Ok(BTreeMap::new())
    }

    async fn begin(&mut self) -> Result<()> {
        let seconds = self.timeout.as_secs();
        let settings = format!(
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;
             SET time_zone = '+00:00', innodb_lock_wait_timeout = {seconds}, lock_wait_timeout = {seconds},
                 wait_timeout = {seconds}, net_read_timeout = {seconds}"
        );
        self.run(&settings).await?;
        self.run("START TRANSACTION").await
    }

    async fn commit(&mut self) -> Result<()> {
        self.run("COMMIT").await
    }

    async fn run(&mut self, sql: &str) -> Result<()> {
        self.connection.query_drop(sql).await.map_err(|error| failure(&self.doing, error))
    }

    async fn select<'s>(&'s mut self, query: Statement<'_>) -> Result<BoxStream<'s, Result<Row>>> {
        Ok(self.select_checked(query).await?.map_ok(|(row, _)| row).boxed())
    }

    async fn select_checked<'s>(
        &'s mut self,
        query: Statement<'_>,
    ) -> Result<BoxStream<'s, Result<CheckedRow>>> {
        let MySqlSession { connection, doing, .. } = self;
        let rows = connection.exec_stream::<mysql_async::Row, _, _>(query.sql, values(query.values)?).await;
        let rows = rows.map_err(|error| failure(doing, error))?;
        Ok(rows.map(move |row| row.map(print_checked).map_err(|error| failure(doing, error))).boxed())
    }

    async fn write(&mut self, target: &Target, piece: &Piece) -> Result<()> {
        for statement in writing(target, piece)? {
            let written = self.connection.exec_drop(statement.sql, values(statement.values)?).await;
            written.map_err(|error| failure(&format!("write to {}", target.table.quoted), error))?;
        }
        Ok(())
    }
}

/// Reads a row of [`COLUMNS`].
fn column(row: &Row) -> Column {
    let text = |index: usize| row[index].as_deref().unwrap_or_default();
    let number = |index: usize| text(index).parse::<usize>().unwrap_or_default();
    let (kind, type_name, extra, character_set) = (text(1), text(2), text(5), text(6));
    let integer = |bits: usize, printed_as| match kind == "bit" || type_name.contains("unsigned") {
        true => (Holds::Integer(0, (1 << bits) - 1), printed_as),
        false => (Holds::Integer(-(1 << (bits - 1)), (1 << (bits - 1)) - 1), printed_as),
    };
    let limits = TextLimits {
        characters_max: number(7),
        bytes_max: if character_set.starts_with("utf8") { number(8) } else { usize::MAX },
        has_nul: true,
        characters: characters(character_set),
    };
    let (holds, printed_as) = match kind {
        "tinyint" => integer(8, "int2"),
        "smallint" => integer(16, "int2"),
        "mediumint" => integer(24, "int4"),
        "int" => integer(32, "int4"),
        "bigint" => integer(64, "int8"),
        "bit" => integer(number(9), "int8"),
        "year" => (Holds::Integer(1901, 2155), "int2"),
        // `DOUBLE(10, 2)` rounds as a decimal does.
        "float" | "double" if row[10].is_some() => {
            let limits = Some((number(9) as i32, number(10) as i32));
            (Holds::Decimal(limits), if kind == "float" { "float4" } else { "float8" })
        }
        "float" => (Holds::Float { is_double: false, has_nan: false }, "float4"),
        "double" => (Holds::Float { is_double: true, has_nan: false }, "float8"),
        "decimal" => (Holds::Decimal(Some((number(9) as i32, number(10) as i32))), "numeric"),
        "enum" => (labels(type_name).map_or(Holds::Other, Holds::Labels), "text"),
        "json" => (Holds::Json { has_nul: true }, "text"),
        "uuid" => (Holds::Uuid, "text"),
        "date" => (Holds::Date { has_any_year: false }, "date"),
        "time" => (Holds::Time(number(11)), "time"),
        "datetime" | "timestamp" => (
            Holds::Timestamp { digits: number(11), is_instant: kind == "timestamp", has_any_year: false },
            "timestamp",
        ),
        _ if kind.ends_with("char") || kind.ends_with("text") => (Holds::Text(limits), "text"),
        _ if kind.ends_with("binary") || kind.ends_with("blob") => (Holds::Bytes(number(8)), "bytea"),
        _ => (Holds::Other, "text"),
    };
    Column {
        name: text(0).to_owned(),
        holds,
        type_name: type_name.to_owned(),
        printed_as: printed_as.to_owned(),
        cast: match kind {
            "decimal" => format!("DECIMAL({}, {})", number(9), number(10)),
            "binary" => format!("BINARY({})", number(8)),
            _ => String::new(),
        },
        has_own_text: false,
        compares: compares(kind, text(12)),
        is_nullable: text(3) == "YES",
        has_default: row[4].is_some() || extra.contains("auto_increment"),
        is_generated: extra.contains(" GENERATED"),
        is_auto_increment: extra.contains("auto_increment"),
    }
}

fn characters(character_set: &str) -> Characters {
    match character_set {
        "utf8mb4" | "utf16" | "utf16le" | "utf32" => Characters::UpTo(char::MAX),
        "utf8" | "utf8mb3" | "ucs2" => Characters::UpTo('\u{ffff}'),
        "ascii" => Characters::UpTo('\u{7f}'),
        "latin1" => Characters::Western,
        _ => Characters::Unknown,
    }
}

fn compares(kind: &str, collation: &str) -> Compares {
    match (kind, collation.strip_suffix("_bin")) {
        ("binary", _) | ("char", Some(_)) => Compares::Padded,
        _ if collation.is_empty() || kind == "enum" => Compares::Bytes,
        (_, Some(name)) if name.ends_with("_nopad") || name.ends_with("_0900") => Compares::Bytes,
        (_, Some(_)) => Compares::Padded,
        (_, None) => Compares::Collated,
    }
}

/// The labels of `enum('a','b')`; `None` if some are escaped, or may have lost characters in the catalog.
fn labels(type_name: &str) -> Option<Vec<String>> {
    let inner = type_name.strip_prefix("enum('")?.strip_suffix("')")?;
    let labels: Vec<String> = inner.split("','").map(str::to_owned).collect();
    (!labels.iter().any(|label| label.contains(['\'', '\\', '?']))).then_some(labels)
}
