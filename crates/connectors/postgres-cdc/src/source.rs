//! The factory of `postgres_cdc_source`, which refuses at submission what would stop the job later.

use async_trait::async_trait;
use weir_connector_api::connector::{SourceProperties, WatermarkHold};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{OnMirror, Outlook};
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::replay::Replay;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_core::{Settings, Value};
use weir_postgres::UNREACHABLE;
use weir_postgres::cdc::{ROWS, new_splits, snapshot_for_rehearsal};

use crate::inspect::{Followed, REBUILD, ask_one, inspect};
use crate::options::SOURCE;
use crate::outlook::outlook;
use crate::position::Submission;
use crate::reader::{CdcReader, Finished};
use crate::settings::{SourceSettings, Start};
use crate::shards::{self, SavedTable, ShardName};
use crate::visit::{Purpose, Visit};
use crate::wire::Mode;
use crate::{slot, timeline};

/// Makes sources that follow tables of PostgreSQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct PostgresCdcSource;

fn places(settings: &Settings<'_>) -> Option<Places> {
    let SourceSettings { server, table, .. } = SourceSettings::read(settings)?;
    Some(server.places("hostname", server.data_set_name(&table)))
}

impl SourceFactory for PostgresCdcSource {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(SourceSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(self)
    }
}

#[async_trait]
impl Source for SourceSettings {
    fn describe(&self) -> SourceProperties {
        let holds_watermark = !self.is_time_ordered && matches!(self.start, Start::Initial | Start::Snapshot);
        SourceProperties {
            parallelism_max: Some(1),
            watermark_hold: holds_watermark.then_some(WatermarkHold::DuringSnapshot),
            shared_log: self.keeps_slot().then(|| format!("{} of {}", self.slot, self.login())),
            ..SourceProperties::new(self.schema.clone(), self.start == Start::Snapshot)
        }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        let tables = submit(*self).await?;
        Ok(new_splits(shards::description(&tables)))
    }

    /// Leaves the slot alone, which a running job may hold.
    async fn check_input(self: Box<Self>) -> Result<()> {
        check_source(&Visit::begin(*self, Purpose::Look).await?).await.map(drop)
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        let now = &self.slot;
        for description in descriptions.iter().filter(|description| description.as_map().is_some()) {
            let was = shards::of_stored(description, None)?.remove(0).submission.slot;
            if was != *now {
                let message = format!(
                    "the state was read from the slot '{was}', not '{now}': keep that name, or {REBUILD}"
                );
                return Err(OperatorError::user("state-incompatible", message));
            }
        }
        Ok(())
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        snapshot_for_rehearsal(request).await
    }

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        let rows = splits.iter().find(|split| split.index == ROWS);
        let rows = rows.filter(|rows| rows.position.is_some() && self.start != Start::Snapshot);
        let tables = rows.map(shards::of_split).transpose()?.unwrap_or_default();
        outlook(*self, tables.into_iter().filter_map(|table| table.position).collect()).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        if context.splits.is_empty() && self.start == Start::Snapshot {
            return Ok(Box::new(Finished { is_in_round: self.round.is_some() }));
        }
        let seat = context.log_seat.clone().unwrap_or_else(LogSeat::alone);
        Ok(Box::new(CdcReader::open(*self, &context, seat)?))
    }
}

/// Finds the tables, checks them and the role, and changes nothing.
pub async fn check_source(visit: &Visit) -> Result<Vec<(Option<ShardName>, Followed)>> {
    let (client, mut tables) = (&visit.client, Vec::new());
    for name in shards::find(client, &visit.dialer.settings).await? {
        let settings = visit.dialer.settings.of_table(name.as_ref());
        let followed = inspect(client, &settings).await?;
        if settings.start != Start::Snapshot {
            visit.check_replication().await?;
            followed.publication.check_allowed(client, &settings, &followed.table).await?;
        }
        tables.push((name, followed));
    }
    Ok(tables)
}

async fn submit(settings: SourceSettings) -> Result<Vec<SavedTable>> {
    // A job with a snapshot creates its slot when it runs, so that a refused job leaves none behind.
    let creates_slot = settings.keeps_slot() && settings.start != Start::Initial;
    let visit = Visit::begin(settings, if creates_slot { Purpose::Change } else { Purpose::Look }).await?;
    let (client, dialer, slot) = (&visit.client, &visit.dialer, visit.dialer.settings.slot.clone());
    // At once, while the other sources of the job are still being submitted. Faults of the table come first.
    let room = slot::check_room(&visit).await;
    let mut tables = match check_source(&visit).await {
        Err(error) if error.code == UNREACHABLE => return Err(room.err().unwrap_or(error)),
        checked => checked?,
    };
    let is_published = tables.iter().all(|(_, followed)| followed.publication.membership.is_some());
    if dialer.settings.start != Start::Snapshot {
        slot::check_available(&visit, is_published).await?;
        room?;
    }
    let mut timeline = None;
    if creates_slot {
        for (name, followed) in &mut tables {
            // The table before it may have created the publication.
            let own = dialer.of_table(name.as_ref());
            *followed = slot::publish(client, &own, inspect(client, &own.settings).await?).await?;
        }
        let mut wire = dialer.open(Mode::Replication).await?;
        timeline = timeline::history(&mut wire).await?.pop();
        if !is_published && slot::state(client, &dialer.settings).await?.is_some() {
            slot::outwait_transactions(&mut wire, dialer).await?;
        }
        slot::create(client, dialer, &mut wire, &slot).await?;
    }
    let token: String = ask_one(client, "SELECT gen_random_uuid()::text", &[]).await?.get(0);
    let mut saved = Vec::new();
    for (name, followed) in tables {
        let start = match creates_slot {
            true => Some(slot::first_position(client, dialer, &followed, timeline).await?),
            false => None,
        };
        let submission =
            Submission { token: token.clone(), slot: slot.clone(), identity: followed.identity, start };
        saved.push(SavedTable { name, submission, position: None });
    }
    Ok(saved)
}
