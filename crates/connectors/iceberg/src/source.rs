//! The source `iceberg_source`: its factory, and its splits.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use weir_connector_api::connector::{SourceProperties, WatermarkHold};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest};
use weir_connector_api::replay::Replay;
use weir_connector_api::{
    MemoryBudget, OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split,
};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::{Settings, SplitIndex, Value};
use weir_file_store::table_reader::{TableReader, TableReading};
use weir_s3::S3Environment;

use crate::catalog::{Catalog, Table};
use crate::cursor::{ALL_FILES, Cursor, Position, Share};
use crate::error::{SNAPSHOT_LOST, restore, save};
use crate::migrate;
use crate::route::{Increments, Route, Stage};
use crate::scan::Pin;
use crate::source_settings::SourceSettings;
use crate::store::Store;

const WHOLE_TABLE: &str = "It reads the present rows, since nothing follows the latest snapshot yet.";

/// Makes sources that read Iceberg tables.
#[derive(Default)]
pub struct IcebergSource {
    /// Credentials of buckets; those of the process when absent.
    environment: Option<S3Environment>,
}

impl IcebergSource {
    /// Uses these credentials, and not those of the process.
    pub fn with(environment: S3Environment) -> IcebergSource {
        IcebergSource { environment: Some(environment) }
    }

    pub(crate) fn parse(&self, settings: &Settings<'_>) -> Option<ConfiguredIcebergSource> {
        let settings = Arc::new(SourceSettings::read(settings)?);
        Some(ConfiguredIcebergSource { settings, environment: self.environment.clone() })
    }
}

pub(crate) struct ConfiguredIcebergSource {
    pub(crate) settings: Arc<SourceSettings>,
    environment: Option<S3Environment>,
}

impl ConfiguredIcebergSource {
    async fn route(
        &self,
        (catalog, table): (Catalog, Table),
        share: &Share,
        memory: Arc<MemoryBudget>,
    ) -> Result<Route> {
        share.pin.check(&table)?;
        Ok(Route {
            store: Store::open(&table, &self.settings.access.s3, self.environment.as_ref()).await?,
            settings: Arc::clone(&self.settings),
            catalog,
            table: Arc::new(table),
            memory,
            pin: share.pin.clone(),
            increments: share.increments.clone(),
            ahead: Vec::new(),
            failures: 0,
        })
    }

    pub(crate) async fn cursors(
        &self,
        splits: &[Split],
        (memory, batch_rows): (Arc<MemoryBudget>, usize),
    ) -> Result<VecDeque<Cursor>> {
        // All splits of a source have the same snapshots.
        let Some(first) = splits.first() else { return Ok(VecDeque::new()) };
        let (share, access) = (restore::<Share>(&first.description)?, &self.settings.access);
        let catalog = Catalog::connect(access).await?;
        let table = match migrate::table_of_splits(access, &share.pin).await? {
            Some(pinned) => pinned,
            None => catalog.load().await?.ok_or_else(|| access.name.lost("was dropped or renamed"))?,
        };
        let route = self.route((catalog, table), &share, memory).await?;
        let cursor = |split: &Split| {
            let mut cursor = Cursor::new(route.clone(), place_of(split)?, batch_rows);
            if let Some(served) = self.settings.round.as_ref().and_then(|round| round.unfinished(split.index))
            {
                cursor.bound = Some(place_of(served)?.1);
            }
            Ok(cursor)
        };
        splits.iter().map(cursor).collect()
    }
}

/// What a split reads, and how far it has come.
pub(crate) fn place_of(split: &Split) -> Result<(Share, Position)> {
    Ok((restore(&split.description)?, split.position.as_ref().map(restore).transpose()?.unwrap_or_default()))
}

impl SourceFactory for IcebergSource {
    fn kind(&self) -> &'static str {
        "iceberg_source"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(self.parse(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(self)
    }
}

#[async_trait]
impl Source for ConfiguredIcebergSource {
    fn describe(&self) -> SourceProperties {
        let settings = &self.settings;
        SourceProperties {
            // A follower has one split, so that its rows keep the order of the snapshots.
            parallelism_max: settings.is_streaming.then_some(1),
            // Only the catalog knows whether the table is in a bucket.
            takes_store_keys: true,
            watermark_hold: (!settings.is_time_ordered).then_some(WatermarkHold::AnyTime),
            ..SourceProperties::new(Arc::clone(&settings.schema), !settings.is_streaming)
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        if let Some(splits) = self.settings.round.as_ref().and_then(ServedSplits::unread) {
            return Ok(splits);
        }
        let settings = &self.settings;
        let catalog = Catalog::connect(&settings.access).await?;
        let Some(table) = catalog.load().await? else {
            if settings.target_key.is_some() {
                // Its sink creates it.
                return Ok(Vec::new());
            }
            let reason =
                "does not exist: correct its name or namespace, or first start the job that creates it";
            return Err(settings.access.name.refused(reason));
        };
        let pin = Pin::choose(&table, &settings.choice)?;
        let start = settings.start.as_ref().map(|start| Stage::first(&table, pin.snapshot_id, start));
        let (followed, ends) = (settings.followed(), !settings.is_streaming);
        let increments = start.transpose()?.map(|start| Increments { start, followed, ends });
        let count = if ends { parallelism.max(1) as usize } else { 1 };
        let share = Share { pin, index: 0, count, increments };
        let route = self.route((catalog, table), &share, MemoryBudget::unlimited()).await?;
        route.scan(route.start()).await?;
        let split = |index: usize| Split {
            index: SplitIndex(index as u32),
            description: save(&Share { index, ..share.clone() }),
            position: None,
        };
        Ok((0..count).map(split).collect())
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        let Some(description) = descriptions.first() else { return Ok(()) };
        let followed = restore::<Share>(description)?.increments.and_then(|of| of.followed);
        if followed == self.settings.followed() {
            return Ok(());
        }
        let before =
            followed.map_or("was not streaming".to_owned(), |of| format!("followed the branch '{of}'"));
        let message = format!("the Iceberg source {before} at the checkpoint: keep that, or start anew");
        Err(OperatorError::user("state-incompatible", message))
    }

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        for cursor in self.cursors(splits, (MemoryBudget::unlimited(), 1)).await? {
            cursor.check().await.map_err(|mut error| {
                if error.code == SNAPSHOT_LOST {
                    error.message += "; if the table is a replica, wait until it has caught up";
                }
                error
            })?;
        }
        Ok(Outlook::new(Effect::Exact, "the table has the snapshot that the copy has read"))
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        let mut input = request.input(request.given.clone(), Reading::Repeatable).await?;
        for split in &mut input.splits {
            let mut share: Share = restore(&split.description)?;
            if let Some(increments) = share.increments.as_mut().filter(|of| !of.ends) {
                increments.ends = true;
                if increments.start == Stage::After(share.pin.snapshot_id) {
                    increments.start = Stage::Whole;
                    input.note = Some(WHOLE_TABLE);
                }
            }
            split.description = save(&share);
        }
        Ok(input)
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let cursors =
            self.cursors(&context.splits, (Arc::clone(&context.memory), context.batch_rows)).await?;
        let reading = TableReading {
            poll_interval: self.settings.monitor_interval,
            is_time_ordered: self.settings.is_time_ordered,
            is_in_round: self.settings.round.is_some(),
        };
        let reader = TableReader::new(cursors, reading, &context);
        if context.splits.is_empty() {
            // As after the last split of a batch.
            reader.hold_watermark(Some(ALL_FILES));
        }
        Ok(Box::new(reader))
    }
}
