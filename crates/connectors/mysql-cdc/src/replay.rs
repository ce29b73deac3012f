//! Reads the tables again for a rebuild: a snapshot, and then the log up to the positions of the serving run.
//! The server keeps nothing for a reader, so there is nothing to claim or to release.

use async_trait::async_trait;
use weir_connector_api::rehearsal::changed;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{OperatorError, Result, SettingsMap, checked};
use weir_postgres::cdc::ROWS;

use crate::gtid::GtidSet;
use crate::inspect::{find, inspect};
use crate::position::{self, Position};
use crate::session::{CHANGED_CODE, LOG_LOST_CODE, NO_MIRROR, Session};
use crate::settings::{ROUND_END, ROUND_START, SourceSettings};
use crate::source::MysqlCdcSource;

fn rows_split(splits: &[SavedSplit]) -> Option<&SavedSplit> {
    splits.iter().find(|saved| saved.split.index == ROWS)
}

fn positions(splits: &[SavedSplit]) -> Result<Vec<Position>> {
    let Some(SavedSplit { split, .. }) = rows_split(splits) else { return Ok(Vec::new()) };
    position::of_value(split.position.as_ref().unwrap_or(&split.description))
}

/// Where a round ends, for each table that it reads. These are the tables of the serving run, if it has any
/// of those that match: the run after the rebuild takes the snapshots of the others, for all sinks to see.
async fn round_end(session: &mut Session<'_>, served: &[Position]) -> Result<Vec<Position>> {
    let follows_log = session.settings.follows_log();
    let found = find(session).await?;
    let is_found = |position: &&Position| found.contains(&session.name_of(position));
    let mut tables: Vec<Position> = served.iter().filter(is_found).cloned().collect();
    if tables.is_empty() {
        let unread =
            found.iter().map(|name| Position::before_snapshot(&name.database, &name.table, follows_log));
        tables = unread.collect();
    }
    let mut ends = Vec::new();
    for served in tables {
        let name = session.name_of(&served);
        let renamed = inspect(session, &name, &served.renamed).await?.renamed(session.settings);
        let (done, open) = match served.naming() {
            _ if !follows_log => (GtidSet::default(), Vec::new()),
            Some(naming) if session.has_all_of(&served, naming).await? => (served.done, served.open),
            _ => {
                let naming = session.naming().await?;
                (session.executed(naming).await?, Vec::new())
            }
        };
        let Position { database, table, .. } = served;
        ends.push(Position { database, table, follows_log, done, open, renamed, ..Position::default() });
    }
    Ok(ends)
}

/// Where a job without a snapshot began, for the tables of the round. If that part of the log is gone, the
/// round begins with the oldest one, and a clause says so.
async fn round_start(
    session: &mut Session<'_>,
    served: Option<&[SavedSplit]>,
    ends: &[Position],
) -> Result<(Vec<Position>, Option<String>)> {
    let Some(rows) = served.and_then(rows_split).filter(|_| !session.settings.takes_snapshot()) else {
        return Ok((Vec::new(), None));
    };
    let mut starts = position::of_value(&rows.split.description)?;
    starts.retain(|start| start.follows_log && ends.iter().any(|end| end.is_same_table(start)));
    let mut expired = None;
    for start in &mut starts {
        match session.check_history(start).await {
            Err(OperatorError { code: LOG_LOST_CODE, .. }) => {
                expired = Some(format!("the log after {}, where the job began, is gone", start.done));
                let naming = ends[0].done.naming();
                *start =
                    Position { done: session.purged(naming).await?, is_in_snapshot: false, ..start.anew() };
            }
            other => other?,
        }
    }
    Ok((starts, expired))
}

/// The settings of a round, and the history that it reads.
async fn plan_round(request: ReplayRequest<'_>) -> Result<(SettingsMap, History)> {
    let settings = checked(request.settings, SourceSettings::read)?;
    let mut session = Session::open(&settings).await?;
    let ends = round_end(&mut session, &positions(request.served.unwrap_or_default())?).await?;
    let (starts, expired) = round_start(&mut session, request.served, &ends).await?;
    let mut round = changed(request.settings, &[], [(ROUND_END, position::to_value(&ends)?)]);
    if !starts.is_empty() {
        round.insert(ROUND_START.to_owned(), position::to_value(&starts)?);
    }
    let is_snapshot = settings.takes_snapshot() || starts.iter().any(|start| start.is_in_snapshot);
    Ok((round, History { expired, complete_since_unix_us: None, is_snapshot }))
}

#[async_trait]
impl Replay for MysqlCdcSource {
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History> {
        Ok(plan_round(request).await?.1)
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        Ok(plan_round(request).await?.0)
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let tables = positions(built).unwrap_or_default();
        let settings = checked(round_settings, SourceSettings::read);
        let is_done = rows_split(built).is_some_and(|rows| rows.is_finished)
            || settings.is_ok_and(|settings| settings.is_round_over(&tables));
        let expected = |table: &Position| match table.is_in_snapshot {
            true => table.estimated_rows.max(table.snapshot_rows),
            false => table.snapshot_rows,
        };
        let read = tables.iter().map(|table| table.snapshot_rows).sum();
        ReplayProgress { read, total: tables.iter().map(expected).sum(), unit: "rows", is_done }
    }

    fn is_ahead(&self, built: &[SavedSplit], served: &[SavedSplit]) -> bool {
        if rows_split(served).is_none_or(|rows| rows.is_finished) {
            return false;
        }
        let served = positions(served).unwrap_or_default();
        let is_behind = |served: &Position, built: &Position| {
            // A run on another server never comes closer.
            let is_comparable = served.done.is_empty() || served.done.shares_origin(&built.done);
            served.is_in_snapshot || is_comparable && !served.covers(built)
        };
        positions(built)
            .unwrap_or_default()
            .iter()
            .any(|built| served.iter().any(|served| served.is_same_table(built) && is_behind(served, built)))
    }

    async fn check_rewind(&self, settings: &SettingsMap, splits: &[SavedSplit]) -> Result<()> {
        let settings = checked(settings, SourceSettings::read)?;
        let mut session = Session::open(&settings).await?;
        for position in positions(splits)? {
            session.check_history(&position).await?;
        }
        Ok(())
    }

    /// A lost log is left to a person: it may be the wrong server, whose rows would replace the right ones.
    fn is_cured_by_snapshot(&self, code: &str, message: &str) -> bool {
        code == CHANGED_CODE && !message.contains(NO_MIRROR)
    }
}
