//! A connection with time limits, and what it knows of the server's history.

use std::fmt::Display;

use futures::StreamExt;
use mysql_async::prelude::Queryable;
use mysql_async::{BinlogStream, BinlogStreamRequest, Conn, Error, OptsBuilder, Sid, Value};
use weir_connector_jdbc::mysql_client::{failure, open};
use weir_operator_api::{OperatorError, Result};
use weir_postgres::{REFUSED, unreachable};

use crate::column::{Shape, is_after};
use crate::gtid::GtidSet;
use crate::inspect::Table;
use crate::layout::CharacterSets;
use crate::position::{Key, Position};
use crate::settings::SourceSettings;

pub const ANEW: &str = "submit the job without its state";
pub const TRUST: &str =
    "submit the job without its state, or set 'migrations' = 'trust' if its rows are the same";
/// Most keys that one query compares.
const COMPARED_KEYS_MAX: usize = 500;
/// An event of the log may be larger than the server's `max_allowed_packet`.
const PACKET_BYTES_MAX: usize = 1 << 30;
/// With a UUID, readers do not disconnect each other even if their ids are equal. MySQL renamed both.
const AS_REPLICA: &str = "SET @master_heartbeat_period = 1000000000, @source_heartbeat_period = 1000000000, \
    @slave_uuid = UUID(), @replica_uuid = UUID()";

pub fn not_ready(problem: impl Display, fix: impl Display) -> OperatorError {
    OperatorError::user("mysql-cdc-setup", format!("{problem}; {fix}"))
}

pub fn log_lost(problem: impl Display) -> OperatorError {
    let fix = "name a server that has the job's history, or submit the job without its state";
    OperatorError::user("mysql-cdc-log-lost", format!("{problem}; {fix}"))
}

pub fn changed(table: impl Display, what: impl Display) -> OperatorError {
    OperatorError::user("mysql-cdc-changed", format!("the table {table} {what}"))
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

pub fn explain(SourceSettings { server, .. }: &SourceSettings, error: Error) -> OperatorError {
    match error {
        Error::Server(said) if said.code == 1236 => {
            log_lost(format!("{server} cannot send its log: {}", said.message))
        }
        // The table was rebuilt after the transaction began.
        Error::Server(said) if said.code == 1412 => unreachable(said.message),
        error => failure(&format!("use {server}"), error),
    }
}

/// How long a log is read.
#[derive(PartialEq)]
pub enum Until {
    Dropped,
    /// It does not wait for new transactions.
    ItsEnd,
}

pub struct Session<'a> {
    pub connection: Conn,
    pub settings: &'a SourceSettings,
    account: String,
}

impl<'a> Session<'a> {
    pub async fn open(settings: &'a SourceSettings) -> Result<Session<'a>> {
        let options = OptsBuilder::default().max_allowed_packet(Some(PACKET_BYTES_MAX)).stmt_cache_size(1);
        let connection = open(&settings.server, options).await?;
        let mut session = Session { connection, settings, account: String::new() };
        // Otherwise a key such as February 31 compares as null, and the snapshot ends at it.
        session.ask("SET sql_mode = CONCAT(@@sql_mode, ',ALLOW_INVALID_DATES')").await?;
        let account = session.ask_one("SELECT CURRENT_USER()").await?;
        let (user, host) = account.rsplit_once('@').unwrap_or((&account, "%"));
        session.account = format!("'{user}'@'{host}'");
        Ok(session)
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
        format!("run: GRANT {right} TO {}", self.account)
    }

    /// Adds the fix to a refusal. Rights are tried, since roles and hosted servers grant them in many ways.
    pub fn needs(&self, right: &str) -> impl FnOnce(OperatorError) -> OperatorError + use<> {
        let fix = self.grant(right);
        move |error| if error.code == REFUSED { not_ready(&error.message, fix) } else { error }
    }

    /// `which` is `executed`, `purged` or `owned`.
    pub async fn gtids(&mut self, which: &str) -> Result<GtidSet> {
        let text = self.ask_one(&format!("SELECT @@global.gtid_{which}")).await?;
        GtidSet::parse(&text).ok_or_else(|| OperatorError::internal(format!("'{text}' is no set of GTIDs")))
    }

    /// The log's last file, its size, the only databases that are logged, and those that are not.
    pub async fn log_status(&mut self) -> Result<Vec<String>> {
        let is_renamed = self.connection.server_version() >= (8, 2, 0);
        let sql = if is_renamed { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" };
        let needs = self.needs("REPLICATION CLIENT, REPLICATION SLAVE ON *.*");
        Ok(self.ask(sql).await.map_err(needs)?.concat())
    }

    pub async fn character_sets(&mut self) -> Result<CharacterSets> {
        let sets = self.ask("SELECT id, character_set_name FROM information_schema.collations").await?;
        Ok(sets.iter().filter_map(|row| Some((row[0].parse().ok()?, row[1].clone()))).collect())
    }

    /// Whether each key sorts after `last`. The server compares, since only it knows its collations.
    pub async fn are_after(&mut self, table: &Table, keys: &[&Key], last: &Key) -> Result<Vec<bool>> {
        if table.key.iter().all(|of| of.type_name.ends_with("int") && of.shape == Shape::Number(0)) {
            let number = |value: &Option<String>| value.as_ref()?.parse::<i128>().ok();
            return Ok(keys.iter().map(|key| key.iter().map(number).gt(last.iter().map(number))).collect());
        }
        let (last, mut answers) = (table.constants(last), Vec::new());
        for keys in keys.chunks(COMPARED_KEYS_MAX) {
            let tests: Vec<_> = keys.iter().map(|key| is_after(&table.constants(key), &last)).collect();
            let found = self.ask(&format!("SELECT {}", tests.join(", "))).await?;
            answers.extend(found.iter().flatten().map(|answer| answer == "1"));
        }
        Ok(answers)
    }

    /// Checks that the server has all that was emitted, and the log of all else.
    pub async fn check_history(&mut self, position: &Position) -> Result<()> {
        if position.is_before_snapshot() || !self.settings.follows_log() {
            return Ok(());
        }
        let server = &self.settings.server;
        let open: GtidSet = position.open.iter().map(|(gtid, _)| gtid).collect();
        for seen in [&position.done, &open].into_iter().chain(position.segments.last().map(|of| &of.gtids)) {
            let lacking = seen.without(&self.gtids("executed").await?);
            // The log shows a commit before queries do, and a replica may be about to apply it.
            let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET({}, 1)", literal(&lacking.to_string()));
            if !lacking.is_empty() && self.ask_one(&wait).await? != "0" {
                return Err(log_lost(format!(
                    "{server} lacks transactions that the job has read: {lacking}"
                )));
            }
        }
        let missed = self.gtids("purged").await?.without(&position.done);
        if !missed.is_empty() {
            return Err(log_lost(format!("{server} has purged transactions that the job needs: {missed}")));
        }
        Ok(())
    }

    /// The log without these transactions.
    pub async fn into_log(mut self, known: &GtidSet, until: Until) -> Result<BinlogStream> {
        self.ask(AS_REPLICA).await?;
        let id = self.ask_one("SELECT CRC32(UUID()) | 1 << 31").await?.parse().unwrap_or(u32::MAX);
        let known: std::io::Result<Vec<Sid<'static>>> = known.parts().map(|part| part.parse()).collect();
        let known = known.map_err(|error| not_ready(error, "correct the set of GTIDs"))?;
        let request = BinlogStreamRequest::new(id).with_gtid().with_gtid_set(known);
        let request = if until == Until::ItsEnd { request.with_non_blocking() } else { request };
        let (needs, connection) = (self.needs("REPLICATION SLAVE ON *.*"), self.connection);
        let opening = async {
            let mut log = connection.get_binlog_stream(request).await?;
            // The name of the file, or a refusal.
            log.next().await.transpose()?;
            Ok(log)
        };
        in_time(self.settings, opening).await.map_err(needs)
    }
}

/// A text in SQL, in a form that needs no escapes.
pub fn literal(text: &str) -> String {
    text.bytes().fold("_utf8mb4 x'".to_owned(), |sql, byte| sql + &format!("{byte:02x}")) + "'"
}

pub fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
