//! How a rebuild reads a table again: a snapshot under a scratch slot, and its changes up to the position of
//! the serving run. Points in the log hold for every slot, so the job's own slot can go on from there.

use async_trait::async_trait;
use weir_connector_api::rehearsal::changed;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{OperatorError, Result, SettingsMap, checked};
use weir_core::key_hash::mix;
use weir_core::{Settings, Value};
use weir_postgres::cdc::ROWS;

use crate::identity::Identity;
use crate::inspect::{CHANGED, ask_one, inspect, not_ready};
use crate::position::{Lsn, Point};
use crate::settings::{Round, SourceSettings, Start};
use crate::shards::{self, SavedTable, ShardEnds, ShardName};
use crate::source::{PostgresCdcSource, check_source};
use crate::visit::{Purpose, Visit};
use crate::wire::malformed;
use crate::{slot, snapshot};

/// The tables of a source; none if its rows have ended.
fn tables_of(splits: &[SavedSplit]) -> Result<Vec<SavedTable>> {
    let rows = splits.iter().find(|saved| saved.split.index == ROWS);
    rows.map_or(Ok(Vec::new()), |rows| shards::of_split(&rows.split))
}

/// The table of the serving run whose position bounds a table of the build. The revision may name another
/// server. Between two exact names it may also name another table.
fn counterpart<'a>(served: &'a [SavedTable], is_shard: bool, built: &Identity) -> Option<&'a SavedTable> {
    served.iter().find(|table| {
        let (identity, are_exact) = (&table.submission.identity, !is_shard && table.name.is_none());
        identity.system == built.system && (are_exact || identity.table == built.table)
    })
}

/// A shard that the serving run is yet to find is left to the run after the rebuild. The sinks of a round
/// are muted, so those that append would never get its rows.
fn leave_out_unserved(names: &mut Vec<Option<ShardName>>, request: ReplayRequest<'_>, served: &[SavedTable]) {
    let is_kept = |setting: &&str| {
        request.served_settings.is_some_and(|served| served.get(*setting) == request.settings.get(*setting))
    };
    let is_intact = !served.is_empty() && served.iter().all(|table| names.contains(&table.name));
    if is_intact && ["schema_name", "table_name"].iter().all(is_kept) {
        names.retain(|name| served.iter().any(|table| table.name == *name));
    }
}

/// Whether the source is to go on in a slot that it has not read before.
fn changes_slot(own: &SourceSettings, served: &[SavedTable]) -> bool {
    own.keeps_slot() && served.first().is_none_or(|table| table.submission.slot != own.slot)
}

/// The settings of all rounds. The sources of one database and role share a scratch slot, whatever their own
/// are. Names of slots hold for a whole server, so the others need another.
fn scratch_settings(request: ReplayRequest<'_>) -> Result<SettingsMap> {
    let own = checked(request.settings, SourceSettings::read)?;
    if own.start == Start::Snapshot {
        return Ok(request.settings.clone());
    }
    let hash = own.login().bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
    let slot = format!("{}_{:08x}", request.scratch_name, hash as u32);
    let with = [
        ("slot_name", Value::Text(slot)),
        ("publication", Value::Text(own.publication)),
        ("start", "initial".into()),
    ];
    Ok(changed(request.settings, &["slot_failover"], with))
}

async fn visit(settings: &SettingsMap, purpose: Purpose) -> Result<Visit> {
    Visit::begin(checked(settings, SourceSettings::read)?, purpose).await
}

#[async_trait]
impl Replay for PostgresCdcSource {
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History> {
        let own = checked(request.settings, SourceSettings::read)?;
        if own.is_slot_temporary {
            return Err(not_ready("a temporary slot cannot be handed over", "leave 'temporary_slot' out"));
        }
        let visit = visit(&scratch_settings(request)?, Purpose::Look).await?;
        if own.start != Start::Snapshot {
            slot::check_room(&visit).await?;
        }
        check_source(&visit).await?;
        if changes_slot(&own, &tables_of(request.served.unwrap_or_default())?) {
            slot::check_usable(&visit.client, &own).await?;
        }
        let table = &own.table;
        let expired = match own.start {
            Start::Latest | Start::Committed => {
                Some(format!("the past changes of {table} are gone, and a snapshot also has its older rows"))
            }
            Start::Initial if own.ignores_truncate && request.served.is_some() => {
                Some(format!("a snapshot of {table} lacks the rows that 'truncate' = 'ignore' has kept"))
            }
            Start::Initial | Start::Snapshot => None,
        };
        Ok(History { expired, complete_since_unix_us: None, is_snapshot: true })
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        let mut settings = scratch_settings(request)?;
        let Visit { client, dialer, .. } = &visit(&settings, Purpose::Look).await?;
        let served = tables_of(request.served.unwrap_or_default())?;
        let mut names = shards::find(client, &dialer.settings).await?;
        leave_out_unserved(&mut names, request, &served);
        let mut log_end = Point::default();
        if dialer.settings.start != Start::Snapshot {
            let current = ask_one(client, "SELECT pg_current_wal_flush_lsn()::text", &[]).await?;
            log_end.lsn = Lsn::parse(current.get(0)).ok_or_else(malformed)?;
        }
        let (mut round, mut shard_ends) = (Round::default(), ShardEnds::default());
        for name in names {
            let followed = inspect(client, &dialer.settings.of_table(name.as_ref())).await?;
            let bound = counterpart(&served, name.is_some(), &followed.identity);
            // The server may have lost the end of its log.
            let end =
                bound.and_then(|table| table.position.as_ref()).map_or(log_end, |at| log_end.min(at.point()));
            round.estimated_row_count += snapshot::estimate(client, &followed).await?;
            match name {
                Some(name) => drop(shard_ends.0.insert(name, end)),
                None => round.end = end,
            }
        }
        if !shard_ends.0.is_empty() {
            settings.insert(ShardEnds::SETTING.to_owned(), shard_ends.to_value());
        }
        settings.insert(Round::SETTING.to_owned(), round.to_value());
        Ok(settings)
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let settings = Settings::new("", round_settings);
        let (round, shard_ends) = (Round::read(&settings).unwrap_or_default(), ShardEnds::read(&settings));
        let tables = tables_of(built).unwrap_or_default();
        let positions = || tables.iter().filter_map(|table| table.position.as_ref());
        let is_finished = built.iter().any(|saved| saved.split.index == ROWS && saved.is_finished);
        let is_done = is_finished || !tables.is_empty() && shard_ends.are_reached(&tables, round.end);
        let complete_count = positions().filter(|at| at.snapshot_key().is_none()).count();
        let has_snapshot = complete_count >= tables.len().max(shard_ends.0.len()).max(1);
        let read = positions().map(|at| at.snapshot_row_count).sum();
        let total = match round.estimated_row_count {
            _ if has_snapshot => read,
            0 => 0,
            estimate => estimate.max(read),
        };
        ReplayProgress { read, total, unit: "rows", is_done }
    }

    fn is_ahead(&self, built: &[SavedSplit], served: &[SavedSplit]) -> bool {
        let (Ok(built), Ok(served)) = (tables_of(built), tables_of(served)) else { return false };
        let point = |table: &SavedTable| table.position.as_ref().map(|at| at.point()).unwrap_or_default();
        built.iter().any(|ours| {
            let theirs = counterpart(&served, ours.name.is_some(), &ours.submission.identity);
            theirs.is_some_and(|theirs| point(ours) > point(theirs))
        })
    }

    async fn resume(&self, request: ReplayRequest<'_>, built: &mut [SavedSplit]) -> Result<()> {
        let own = checked(request.settings, SourceSettings::read)?;
        if own.start == Start::Snapshot {
            return Ok(());
        }
        let mut tables = tables_of(built)?;
        let Some(needed) = shards::least(&tables).map(|position| position.lsn) else {
            return Err(OperatorError::internal("the rebuild has no position in its slot"));
        };
        let served = tables_of(request.served.unwrap_or_default())?;
        for SavedTable { submission, .. } in &mut tables {
            submission.slot.clone_from(&own.slot);
            // By its token, a reader knows the connections that the serving run has left.
            if let Some(served) = served.first() {
                submission.token.clone_from(&served.submission.token);
            }
        }
        let scratch = checked(&scratch_settings(request)?, SourceSettings::read)?;
        let visit = Visit::begin(own, Purpose::Change).await?;
        if changes_slot(&visit.dialer.settings, &served) {
            // No run serves, so a reader is another job's. Up to here, the old revision can go on.
            slot::wait_until_free(&visit.client, &visit.dialer, &[]).await?;
        }
        slot::provide(&visit, &scratch, needed).await?;
        for saved in built.iter_mut().filter(|saved| saved.split.index == ROWS) {
            saved.split.description = shards::description(&tables);
            saved.split.position = shards::position(&tables);
        }
        Ok(())
    }

    async fn check_rewind(&self, settings: &SettingsMap, splits: &[SavedSplit]) -> Result<()> {
        let own = checked(settings, SourceSettings::read)?;
        let tables = tables_of(splits)?;
        let Some(position) = shards::least(&tables).filter(|_| own.start != Start::Snapshot) else {
            return Ok(());
        };
        let Visit { client, dialer, .. } = &Visit::begin(own, Purpose::Look).await?;
        for name in tables.iter().filter_map(|table| table.name.as_ref()) {
            inspect(client, &dialer.settings.of_table(Some(name))).await?;
        }
        slot::check(client, &dialer.settings, Some(position.lsn)).await.map(drop)
    }

    fn is_cured_by_snapshot(&self, code: &str, message: &str) -> bool {
        // A snapshot would refuse those rows too, and the sinks would lose them.
        code == CHANGED && !message.contains(crate::emit::TOO_MANY_BAD_ROWS)
    }

    async fn release(&self, request: ReplayRequest<'_>) -> Result<()> {
        let scratch = checked(&scratch_settings(request)?, SourceSettings::read)?;
        if scratch.start == Start::Snapshot {
            return Ok(());
        }
        slot::remove_scratch(&Visit::begin(scratch, Purpose::Change).await?).await
    }
}
