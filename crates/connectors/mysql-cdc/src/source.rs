//! The factory of `mysql_cdc_source`, which refuses at submission what would stop the job later.

use std::collections::BTreeMap;

use async_trait::async_trait;
use weir_connector_api::connector::{SourceProperties, WatermarkHold};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::replay::Replay;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_core::Settings;
use weir_postgres::cdc::{new_splits, snapshot_for_rehearsal};

use crate::cascade::Parents;
use crate::gtid::{GtidSet, Naming};
use crate::inspect::{find, inspect, inspect_again};
use crate::locate::{Need, locate};
use crate::log::{Log, Until};
use crate::options::SOURCE;
use crate::position::{self, Position};
use crate::reader::{CdcReader, positions_of};
use crate::session::Session;
use crate::settings::{SourceSettings, Start};
use crate::start_time::transactions_before;

/// Makes sources that follow tables of MySQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct MysqlCdcSource;

fn places(settings: &Settings<'_>) -> Option<Places> {
    let SourceSettings { server, database, table, .. } = SourceSettings::read(settings)?;
    Some(server.places("hostname", ("mysql", format!("{database}.{table}"))))
}

/// Sources share a log if they can share their connections.
fn log_name(settings: &SourceSettings) -> Option<String> {
    let server = &settings.server;
    let (user, host, port, tls) = (&server.user, &server.host, server.port, server.ssl_mode);
    let authority = server.root_certificate.as_deref().unwrap_or_default();
    settings.follows_log().then(|| format!("mysql://{user}@{host}:{port} {tls:?} {authority}"))
}

impl SourceFactory for MysqlCdcSource {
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
        let holds_watermark = !self.is_time_ordered && self.takes_snapshot();
        SourceProperties {
            parallelism_max: Some(1),
            watermark_hold: holds_watermark.then_some(WatermarkHold::DuringSnapshot),
            shared_log: log_name(self),
            ..SourceProperties::new(self.schema(), !self.follows_log())
        }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        let start = submit(&self).await?;
        Ok(new_splits(position::to_value(&start)?))
    }

    /// Leaves the start alone, which a running job is past.
    async fn check_input(self: Box<Self>) -> Result<()> {
        let mut session = Session::open(&self).await?;
        for name in find(&mut session).await? {
            let table = inspect(&mut session, &name, &BTreeMap::new()).await?;
            Parents::read(&mut session, &table).await?;
        }
        try_log(session).await
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        snapshot_for_rehearsal(request).await
    }

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        let mut positions = positions_of(splits, &self)?;
        positions.retain(|position| position.naming().is_some());
        if positions.is_empty() {
            return Ok(Outlook::new(Effect::Exact, "the copy depends on no log"));
        }
        let mut session = Session::open(&self).await?;
        for position in &mut positions {
            session.check_history(position).await?;
            let done = position.done.clone();
            locate(&mut session, position, &done, Need::Names).await?.check_position(position, &self)?;
        }
        let done = GtidSet::common(positions.into_iter().map(|position| position.done));
        Ok(Outlook::new(Effect::Exact, format!("it replays the log after {done}")))
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let seat = context.log_seat.clone().unwrap_or_else(LogSeat::alone);
        Ok(Box::new(CdcReader::open(*self, &context, seat)?))
    }
}

/// Where a new job begins.
async fn submit(settings: &SourceSettings) -> Result<Vec<Position>> {
    if let Some(starts) = &settings.round_start {
        return Ok(starts.clone());
    }
    let mut session = Session::open(settings).await?;
    let follows_log = settings.follows_log();
    let mut positions: Vec<Position> = match &settings.round_end {
        Some(ends) => ends.iter().map(Position::anew).collect(),
        None => {
            let found = find(&mut session).await?;
            found
                .iter()
                .map(|name| Position::before_snapshot(&name.database, &name.table, follows_log))
                .collect()
        }
    };
    settings.check_key(&positions)?;
    for position in &mut positions {
        let name = session.name_of(position);
        let table = inspect_again(&mut session, &name, &position.renamed, &position.summed_key).await?;
        position.is_in_snapshot = settings.takes_snapshot();
        table.check_position(position, settings)?;
        Parents::read(&mut session, &table).await?;
    }
    let done = start(&mut session).await?;
    let file = session.file_of(&done).await?;
    for position in &mut positions {
        position.done = done.clone();
        position.file = file;
        session.check_history(position).await?;
        if settings.start == Start::Latest {
            locate(&mut session, position, &done, Need::Definition).await?;
        }
    }
    try_log(session).await?;
    Ok(positions)
}

/// The transactions that a job without a snapshot leaves out.
async fn start(session: &mut Session<'_>) -> Result<GtidSet> {
    let settings = session.settings;
    match &settings.start {
        Start::Initial | Start::Snapshot => Ok(GtidSet::default()),
        Start::After(gtids) => Ok(gtids.clone()),
        Start::At(file, offset) => Ok(session.place(file, *offset).await?.into()),
        Start::Since(time_unix_ms) => transactions_before(session, *time_unix_ms).await,
        start @ (Start::Latest | Start::Earliest) => {
            let naming = session.naming().await?;
            if *start == Start::Latest {
                session.executed(naming).await
            } else {
                session.purged(naming).await
            }
        }
    }
}

async fn try_log(mut session: Session<'_>) -> Result<()> {
    if session.settings.follows_log() {
        let all = match session.naming().await? {
            Naming::Gtids => session.gtids("executed").await?,
            Naming::Places => session.log_end().await?.into(),
        };
        Log::open(session, &all, Until::ItsEnd).await?;
    }
    Ok(())
}
