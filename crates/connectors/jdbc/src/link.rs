//! A connection to the database of a table, with a limit on every wait, and the rule for trying again.

use std::time::Duration;

use futures::TryStreamExt;
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::retry;
use weir_connector_spec::time_zone::TimeZone;
use weir_core::{Backoff, Clock};
use weir_postgres::{UNREACHABLE, refused, unreachable};

use crate::address::Address;
use crate::dialect::{Dialect, Row, Session, Statement};
use crate::piece::Piece;
use crate::table::{Table, Target};

/// The longest wait for an answer. A frozen server keeps its connections open.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
/// Longer than those of single requests, since `sink.max-retries` allows few tries.
const PAUSES: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(10));

/// An open connection.
pub struct Link {
    pub dialect: &'static dyn Dialect,
    pub session: Box<dyn Session>,
}

/// Limits the wait for an answer.
pub async fn in_time<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| unreachable(format!("the database has not answered for {ANSWER_TIMEOUT:?}"));
    tokio::time::timeout(ANSWER_TIMEOUT, request).await.map_err(late)?
}

impl Link {
    /// Connects.
    pub async fn open(address: &Address) -> Result<Link> {
        let session = in_time(address.dialect.connect(&address.server)).await?;
        Ok(Link { dialect: address.dialect, session })
    }

    /// As [`Session::begin`].
    pub async fn begin(&mut self) -> Result<()> {
        in_time(self.session.begin()).await
    }

    /// Sets the zone of the open transaction.
    pub async fn set_zone(&mut self, zone: TimeZone, clock: &dyn Clock) -> Result<()> {
        self.run(&self.dialect.zone_setting(zone, clock.wall_unix_us())).await
    }

    /// As [`Session::commit`].
    pub async fn commit(&mut self) -> Result<()> {
        in_time(self.session.commit()).await
    }

    /// The table of the address, which must be there.
    pub async fn table(&mut self, address: &Address) -> Result<Table> {
        in_time(self.session.describe(&address.table)).await?.ok_or_else(|| missing(address, ""))
    }

    /// Checks that the user has these rights on the columns.
    pub async fn check_rights(&mut self, target: &Target, rights: &[&str]) -> Result<()> {
        match in_time(self.session.missing_grants(target, rights)).await?.as_slice() {
            [] => Ok(()),
            grants => Err(refused(format!("the user lacks a right: run {}", grants.join("; ")))),
        }
    }

    /// As [`Session::run`].
    pub async fn run(&mut self, sql: &str) -> Result<()> {
        in_time(self.session.run(sql)).await
    }

    /// As [`Session::write`].
    pub async fn write(&mut self, target: &Target, piece: &Piece) -> Result<()> {
        in_time(self.session.write(target, piece)).await
    }

    /// All rows of a query that has few.
    pub async fn rows(&mut self, query: Statement<'_>) -> Result<Vec<Row>> {
        in_time(async { self.session.select(query).await?.try_collect().await }).await
    }
}

/// Says that a table is not there. `cure` ends the sentence.
pub fn missing(address: &Address, cure: &str) -> OperatorError {
    let (server, table) = (&address.server, address.dialect.quote_table(&address.table));
    refused(format!("{server} has no table {table} that the user '{}' can see{cure}", server.user))
}

/// Counts the tries of a transaction.
pub struct Retries {
    failed: u32,
    allowed: u32,
}

impl Retries {
    /// Allows so many tries after the first.
    pub fn new(allowed: u32) -> Retries {
        Retries { failed: 0, allowed }
    }

    /// Waits for the next try, or gives the error back. The first one follows at once: a deadlock is over,
    /// and an idle connection that was closed needs only a new one.
    pub async fn after(&mut self, error: OperatorError, clock: &dyn Clock) -> Result<()> {
        if error.code != UNREACHABLE || self.failed >= self.allowed {
            return Err(error);
        }
        if self.failed > 0 {
            tracing::warn!(error = %error, "a transaction has failed again, and is repeated");
            clock.sleep(retry::pause(PAUSES, self.failed, clock)).await;
        }
        self.failed += 1;
        Ok(())
    }
}
