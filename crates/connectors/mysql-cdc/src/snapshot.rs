//! Reads the table in the order of its key, in segments. Each is one transaction, which begins while writers
//! are locked out: only then does `gtid_executed` say exactly what it sees.

use std::time::Duration;

use mysql_async::Error;
use mysql_async::prelude::Queryable;
use weir_connector_jdbc::mysql_client::print;
use weir_core::{ChangeKind, Clock};
use weir_operator_api::Result;
use weir_postgres::unreachable;

use crate::column::{Column, is_after};
use crate::gtid::GtidSet;
use crate::inspect::{Table, inspect};
use crate::output::Output;
use crate::position::{Row, Segment};
use crate::session::{Session, in_time, quote};
use crate::settings::SourceSettings;

const BEGIN: &str = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";
/// Writers queue behind a lock that waits, so they get this long between two tries.
const LOCK_PAUSE: Duration = Duration::from_secs(5);

/// Reads the rest of the snapshot.
pub async fn read(settings: &SourceSettings, output: &mut Output) -> Result<()> {
    let began = output.clock.monotonic();
    while output.position.is_in_snapshot {
        let mut session = Session::open(settings).await?;
        let table = inspect(&mut session).await?;
        table.check_position(&output.position)?;
        session.check_history(&output.position).await?;
        // Between two pages it waits for the job.
        session.ask("SET wait_timeout = 86400").await?;
        session.ask("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
        let mut gtids = GtidSet::default();
        if settings.follows_log() {
            let kept: u64 =
                session.ask_one("SELECT @@binlog_expire_logs_seconds").await?.parse().unwrap_or(0);
            if kept > 0 && (output.clock.monotonic() - began).as_secs() > kept / 2 {
                tracing::warn!(
                    "the snapshot of {table} may outlast the log: raise binlog_expire_logs_seconds"
                );
            }
            gtids = begin_under_lock(&mut session, &table, &*output.clock).await?;
        } else {
            session.ask(BEGIN).await?;
        }
        read_segment(&mut session, &table, gtids, output).await?;
    }
    Ok(())
}

/// A session that holds the lock; `None` if a writer is in the way.
pub async fn try_lock<'a>(settings: &'a SourceSettings, table: &Table) -> Result<Option<Session<'a>>> {
    let mut session = Session::open(settings).await?;
    // The second limit frees the writers if this process freezes.
    session.ask("SET lock_wait_timeout = 1, wait_timeout = 10").await?;
    let needs = session.needs(&format!("LOCK TABLES ON {}.*", quote(&table.database)));
    let locking = async {
        match session.connection.query_drop(format!("LOCK TABLES {table} READ")).await {
            Err(Error::Server(said)) if matches!(said.code, 1205 | 1213) => Ok(false),
            other => other.map(|()| true),
        }
    };
    Ok(in_time(settings, locking).await.map_err(needs)?.then_some(session))
}

async fn begin_under_lock(session: &mut Session<'_>, table: &Table, clock: &dyn Clock) -> Result<GtidSet> {
    let server = session.ask_one("SELECT @@server_uuid").await?;
    loop {
        if let Some(mut lock) = try_lock(session.settings, table).await? {
            session.ask(BEGIN).await?;
            let gtids = lock.gtids("executed").await?;
            lock.ask("UNLOCK TABLES").await?;
            if lock.ask_one("SELECT @@server_uuid").await? != server {
                return Err(unreachable(format!(
                    "{} leads to several servers: name one",
                    lock.settings.server
                )));
            }
            return Ok(gtids);
        }
        tracing::warn!("the snapshot waits for a transaction that has written {table}");
        clock.sleep(LOCK_PAUSE).await;
    }
}

async fn read_segment(
    session: &mut Session<'_>,
    table: &Table,
    gtids: GtidSet,
    output: &mut Output,
) -> Result<()> {
    let (settings, began, position) = (session.settings, output.clock.monotonic(), &mut output.position);
    if position.is_before_snapshot() {
        (position.done, position.order) = (gtids.clone(), table.order());
        position.shapes = table.columns.iter().map(|of| (of.name.clone(), of.shape)).collect();
    }
    let (index, last_key) =
        (position.segments.len(), position.segments.last().and_then(|of| of.last_key.clone()));
    position.segments.push(Segment { gtids, last_key });
    let shapes: Vec<_> = table.columns.iter().map(|of| of.shape).collect();
    loop {
        let sql = page(table, output.position.segments[index].last_key.as_ref(), settings.page_rows);
        // Only prepared statements give all digits of a float.
        let (mut rows, mut count) = (in_time(settings, session.connection.exec_iter(sql, ())).await?, 0);
        while let Some(row) = in_time(settings, rows.next()).await?.map(print) {
            count += 1;
            output.position.segments[index].last_key = Some(row[shapes.len()..].to_vec());
            output.push(ChangeKind::Insert, row, &shapes, 0)?;
            if output.is_full() {
                output.flush().await?;
            }
        }
        if count < settings.page_rows {
            output.position.segments[index].last_key = None;
            output.position.is_in_snapshot = false;
            output.position.drop_passed_segments();
        }
        if !output.position.is_in_snapshot || output.clock.monotonic() - began >= settings.segment_duration {
            session.ask("COMMIT").await?;
            return output.flush().await;
        }
    }
}

fn page(table: &Table, last_key: Option<&Row>, rows: u64) -> String {
    let values: Vec<_> = table.columns.iter().chain(&table.key).map(Column::selected).collect();
    let key: Vec<_> = table.key.iter().map(|of| format!("t.{}", quote(&of.name))).collect();
    let after = last_key.map_or("TRUE".to_owned(), |last| is_after(&key, &table.constants(last)));
    format!(
        "SELECT {} FROM {table} t WHERE {after} ORDER BY {} LIMIT {rows}",
        values.join(", "),
        key.join(", ")
    )
}
