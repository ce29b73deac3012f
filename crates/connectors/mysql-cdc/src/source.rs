//! The factory of `mysql_cdc_source`, which refuses at submission what would stop the job later.

use std::collections::BTreeMap;

use async_trait::async_trait;
use weir_core::{OperatorUid, Settings, Value};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::places::Places;
use weir_operator_api::promotion::{Effect, OnMirror, Outlook};
use weir_operator_api::rehearsal::{Reading, RehearsalInput, changed};
use weir_operator_api::{ReaderContext, Result, SourceFactory, SourceReader, Split};

use crate::gtid::GtidSet;
use crate::inspect::inspect;
use crate::options::SOURCE;
use crate::output::ROWS;
use crate::position::Position;
use crate::reader::{CdcReader, HOLD, position_of};
use crate::session::{Session, Until};
use crate::settings::{SourceSettings, Start};

/// Makes sources that follow a table of MySQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct MysqlCdcSource;

#[async_trait]
impl SourceFactory for MysqlCdcSource {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        let SourceSettings { server, database, table, .. } = SourceSettings::read(settings)?;
        Some(server.places("hostname", ("mysql", format!("{database}.{table}"))))
    }

    fn describe(&self, settings: &Settings<'_>) -> Option<SourceProperties> {
        let settings = SourceSettings::read(settings)?;
        let (schema, is_bounded) = (settings.schema(), !settings.follows_log());
        Some(SourceProperties { schema, is_bounded, can_project: false, parallelism_max: Some(1) })
    }

    fn holds_watermark(&self, settings: &Settings<'_>) -> bool {
        SourceSettings::read(settings)
            .is_some_and(|of| !of.is_time_ordered && matches!(of.start, Start::Initial | Start::Snapshot))
    }

    fn holds_only_for_snapshot(&self, _settings: &Settings<'_>) -> bool {
        true
    }

    async fn enumerate(
        &self,
        uid: &OperatorUid,
        settings: &BTreeMap<String, Value>,
        _parallelism: u32,
    ) -> Result<Vec<Split>> {
        let start = submit(&SourceSettings::of_checked(uid, settings)?).await?;
        let hold = Split { index: HOLD, description: "the end of the snapshot".into(), position: None };
        Ok(vec![Split { index: ROWS, description: start.to_value()?, position: None }, hold])
    }

    /// Leaves the start alone, which a running job is past.
    async fn check_input(&self, uid: &OperatorUid, settings: &BTreeMap<String, Value>) -> Result<()> {
        let settings = SourceSettings::of_checked(uid, settings)?;
        let mut session = Session::open(&settings).await?;
        inspect(&mut session).await?;
        try_log(session).await
    }

    async fn rehearsal_input(
        &self,
        uid: &OperatorUid,
        settings: &BTreeMap<String, Value>,
        parallelism: u32,
    ) -> Result<RehearsalInput> {
        let settings = changed(settings, &[], [("start", "snapshot".into())]);
        let splits = self.enumerate(uid, &settings, parallelism).await?;
        let note = Some("It gives the present rows of the table, and no updates or deletions.");
        Ok(RehearsalInput { settings, splits, reading: Reading::Once, note })
    }

    async fn resume_at_standby(
        &self,
        uid: &OperatorUid,
        settings: &BTreeMap<String, Value>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        let settings = SourceSettings::of_checked(uid, settings)?;
        let position = position_of(splits, &settings)?;
        if position.is_before_snapshot() || !settings.follows_log() {
            return Ok(Outlook::new(Effect::Exact, "the copy depends on no log"));
        }
        let mut session = Session::open(&settings).await?;
        inspect(&mut session).await?.check_position(&position)?;
        session.check_history(&position).await?;
        Ok(Outlook::new(Effect::Exact, format!("it replays the log after {}", position.done)))
    }

    async fn reader(&self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let settings = SourceSettings::of_checked(&context.uid, &context.settings)?;
        Ok(Box::new(CdcReader::open(settings, &context)?))
    }
}

/// Where a new job begins.
async fn submit(settings: &SourceSettings) -> Result<Position> {
    let mut session = Session::open(settings).await?;
    let table = inspect(&mut session).await?;
    let done = match &settings.start {
        Start::Initial | Start::Snapshot => GtidSet::default(),
        Start::Latest => session.gtids("executed").await?,
        Start::Earliest => session.gtids("purged").await?,
        Start::After(gtids) => gtids.clone(),
    };
    let position = Position {
        database: table.database.clone(),
        table: table.name.clone(),
        follows_log: settings.follows_log(),
        is_in_snapshot: matches!(settings.start, Start::Initial | Start::Snapshot),
        done,
        ..Position::default()
    };
    table.check_position(&position)?;
    session.check_history(&position).await?;
    try_log(session).await?;
    Ok(position)
}

async fn try_log(mut session: Session<'_>) -> Result<()> {
    if session.settings.follows_log() {
        let all = session.gtids("executed").await?;
        session.into_log(&all, Until::Dropped).await?;
    }
    Ok(())
}
