//! A connection with time limits, and the errors of this connector.

use std::fmt::Display;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, OptsBuilder, Value};
use weir_connector_api::{OperatorError, Result};
use weir_connector_jdbc::mysql_client::{failure, open};
use weir_core::hex;
use weir_postgres::{REFUSED, unreachable};

use crate::column::is_after;
use crate::inspect::{Table, TableName};
use crate::layout::CharacterSets;
use crate::position::{Key, Position};
use crate::settings::SourceSettings;

/// The code of the failures that a snapshot cures.
pub const CHANGED_CODE: &str = "mysql-cdc-changed";
/// Ends such a failure of a source whose targets a snapshot would rob of rows that they are meant to keep.
pub const NO_MIRROR: &str =
    "The targets of this source need not equal the table, so it is not read again unasked";
pub const LOG_LOST_CODE: &str = "mysql-cdc-log-lost";
/// For a session that is idle for as long as the job takes.
pub const WAIT_FOR_JOB: &str = "SET wait_timeout = 86400, max_execution_time = 0";
/// Most keys that one query compares.
const COMPARED_KEYS_MAX: usize = 500;
/// An event of the log may be larger than the server's `max_allowed_packet`.
const PACKET_BYTES_MAX: usize = 1 << 30;

pub fn not_ready(problem: impl Display, fix: impl Display) -> OperatorError {
    OperatorError::user("mysql-cdc-setup", format!("{problem}; {fix}"))
}

pub fn log_lost(settings: &SourceSettings, problem: impl Display) -> OperatorError {
    let fix = format!("name a server that has the job's history, or {}", settings.cure());
    OperatorError::user(LOG_LOST_CODE, format!("{problem}; {fix}"))
}

pub fn changed(table: impl Display, what: impl Display) -> OperatorError {
    OperatorError::user(CHANGED_CODE, format!("the table {table} {what}"))
}

/// Waits for the server, but not for one that is silent.
pub async fn in_time<T>(
    settings: &SourceSettings,
    work: impl Future<Output = mysql_async::Result<T>>,
) -> Result<T> {
    let (server, limit) = (&settings.server, settings.silence_timeout);
    match tokio::time::timeout(limit, work).await {
        Err(_) => Err(unreachable(format!("{server} was silent for {limit:?}"))),
        Ok(result) => result.map_err(|error| explain(settings, error)),
    }
}

pub fn explain(settings: &SourceSettings, error: Error) -> OperatorError {
    let server = &settings.server;
    match error {
        Error::Server(said) if said.code == 1236 => {
            log_lost(settings, format!("{server} cannot send its log: {}", said.message))
        }
        error => failure(&format!("use {server}"), error),
    }
}

pub struct Session<'a> {
    pub connection: Conn,
    pub settings: &'a SourceSettings,
    login: Login,
}

#[derive(Default)]
struct Login {
    account: String,
    /// Whether the server ignores the case in the names of databases and tables.
    ignores_case: bool,
}

/// A session that no source uses.
pub struct Idle(Conn, Login);

impl Idle {
    pub fn wake(self, settings: &SourceSettings) -> Session<'_> {
        Session { connection: self.0, settings, login: self.1 }
    }
}

impl<'a> Session<'a> {
    pub async fn open(settings: &'a SourceSettings) -> Result<Session<'a>> {
        let options = OptsBuilder::default().max_allowed_packet(Some(PACKET_BYTES_MAX)).stmt_cache_size(1);
        let connection = open(&settings.server, options).await?;
        let mut session = Session { connection, settings, login: Login::default() };
        // Otherwise a key such as February 31 compares as null, and the snapshot ends at it.
        session.ask("SET sql_mode = CONCAT(@@sql_mode, ',ALLOW_INVALID_DATES')").await?;
        let facts = session.ask("SELECT CURRENT_USER(), @@lower_case_table_names").await?.concat();
        let (user, host) = facts[0].rsplit_once('@').unwrap_or((&facts[0], "%"));
        session.login = Login { account: format!("'{user}'@'{host}'"), ignores_case: facts[1] != "0" };
        Ok(session)
    }

    pub fn rest(self) -> Idle {
        Idle(self.connection, self.login)
    }

    pub fn name(&self, database: &str, table: &str) -> TableName {
        let ignores_case = self.login.ignores_case;
        TableName { database: database.to_owned(), table: table.to_owned(), ignores_case }
    }

    pub fn name_of(&self, position: &Position) -> TableName {
        self.name(&position.database, &position.table)
    }

    /// Null is the empty text.
    pub async fn ask(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        let rows: Vec<mysql_async::Row> = in_time(self.settings, self.connection.query(sql)).await?;
        let text = |value| match value {
            Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            _ => String::new(),
        };
        Ok(rows.into_iter().map(|row| row.unwrap().into_iter().map(text).collect()).collect())
    }

    pub async fn ask_one(&mut self, sql: &str) -> Result<String> {
        Ok(self.ask(sql).await?.concat().concat())
    }

    pub fn grant(&self, right: &str) -> String {
        format!("run: GRANT {right} TO {}", self.login.account)
    }

    /// Adds the fix to a refusal. Rights are tried, since roles and hosted servers grant them in many ways.
    pub fn needs(&self, right: &str) -> impl FnOnce(OperatorError) -> OperatorError + use<> {
        let fix = self.grant(right);
        move |error| if error.code == REFUSED { not_ready(&error.message, fix) } else { error }
    }

    pub async fn character_sets(&mut self) -> Result<CharacterSets> {
        let sets = self.ask("SELECT id, character_set_name FROM information_schema.collations").await?;
        Ok(sets.iter().filter_map(|row| Some((row[0].parse().ok()?, row[1].clone()))).collect())
    }
}

/// Compares keys. It connects when it first meets some that are not integers, since only the server knows its
/// collations.
pub struct Comparer<'a> {
    settings: &'a SourceSettings,
    session: Option<Session<'a>>,
}

impl<'a> Comparer<'a> {
    pub fn new(settings: &'a SourceSettings) -> Comparer<'a> {
        Comparer { settings, session: None }
    }

    /// Whether each key sorts after `last`.
    pub async fn are_after(&mut self, table: &Table, keys: &[&Key], last: &Key) -> Result<Vec<bool>> {
        if keys.is_empty() || table.has_integer_key() {
            let number = |value: &Option<String>| value.as_ref()?.parse::<i128>().ok();
            return Ok(keys.iter().map(|key| key.iter().map(number).gt(last.iter().map(number))).collect());
        }
        let session = match &mut self.session {
            Some(session) => session,
            none => {
                let session = none.insert(Session::open(self.settings).await?);
                session.ask(WAIT_FOR_JOB).await?;
                session
            }
        };
        let last = table.constants(last);
        let mut answers = Vec::new();
        for keys in keys.chunks(COMPARED_KEYS_MAX) {
            let tests: Vec<_> = keys.iter().map(|key| is_after(&table.constants(key), &last)).collect();
            let found = session.ask(&format!("SELECT {}", tests.join(", "))).await?;
            answers.extend(found.iter().flatten().map(|answer| answer == "1"));
        }
        Ok(answers)
    }

    pub fn disconnect(&mut self) {
        self.session = None;
    }
}

/// A text in SQL, in a form that needs no escapes.
pub fn literal(text: &str) -> String {
    format!("_utf8mb4 x'{}'", hex::encode(text))
}

pub fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
