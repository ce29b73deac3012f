//! The source `iceberg_source`: its factory, and the reader that drives its cursors one after the other.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::{BoxFuture, OptionFuture};
use weir_connector_kit::configured::{ConfiguredSource, Rehearsal, SourceKind};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::{Batch, Clock, Settings, SplitIndex, Value};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::promotion::{Effect, OnMirror, Outlook};
use weir_operator_api::rehearsal::{Reading, RehearsalInput};
use weir_operator_api::replay::Replay;
use weir_operator_api::{
    MemoryBudget, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition,
    SplitStart, Stall,
};
use weir_s3::S3Environment;

use crate::catalog::{Catalog, Table};
use crate::cursor::{Cursor, Found, Position, Share};
use crate::default_namespace;
use crate::error::{SNAPSHOT_LOST, restore, save};
use crate::route::{Increments, Route, Stage};
use crate::scan::Pin;
use crate::source_settings::{SourceSettings, Start, TABLE_SCAN};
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
        let table = match default_namespace::load(access).await?.filter(|of| share.pin.check(of).is_ok()) {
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

weir_connector_kit::source_factory!(IcebergSource, ConfiguredIcebergSource);

#[async_trait]
impl ConfiguredSource for ConfiguredIcebergSource {
    type Factory = IcebergSource;

    const KIND: SourceKind<Self> = SourceKind {
        // Only the catalog knows whether the table is in a bucket.
        takes_store_keys: |_| true,
        holds_watermark: Some(|source| !source.settings.is_time_ordered),
        ..SourceKind::new("iceberg_source", |settings| Some(crate::places::of(settings)))
    };

    fn configure(factory: &IcebergSource, settings: &Settings<'_>) -> Option<Self> {
        Some(Self {
            settings: Arc::new(SourceSettings::read(settings)?),
            environment: factory.environment.clone(),
        })
    }

    fn replay(factory: &IcebergSource) -> Option<&dyn Replay> {
        Some(factory)
    }

    fn describe(self) -> SourceProperties {
        let schema = Arc::clone(&self.settings.schema);
        let is_bounded = !self.settings.is_streaming;
        // A follower has one split, so that its rows keep the order of the snapshots.
        let parallelism_max = self.settings.is_streaming.then_some(1);
        SourceProperties { schema, is_bounded, can_project: false, parallelism_max }
    }

    async fn enumerate(self, parallelism: u32) -> Result<Vec<Split>> {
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
            let reason = match default_namespace::hint(&settings.access).await? {
                Some(hint) => format!("does not exist, and {hint}"),
                None => {
                    "does not exist: correct its name or namespace, or first start the job that creates it"
                        .to_owned()
                }
            };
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

    async fn input_warnings(self) -> Vec<String> {
        let is_default = self.settings.start == Some(Start::Latest { is_default: true });
        Vec::from_iter(is_default.then(|| {
            format!(
                "a new job leaves out the rows that {} had before its latest snapshot: to read them, set \
                 'starting-strategy' = '{TABLE_SCAN}'",
                self.settings.access.name
            )
        }))
    }

    fn check_restore(self, descriptions: &[Value]) -> Result<()> {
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

    async fn resume_at_standby(self, splits: &mut [Split], _on_mirror: OnMirror) -> Result<Outlook> {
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

    async fn rehearsal_input(self, rehearsal: Rehearsal<'_>) -> Result<RehearsalInput> {
        let mut input = rehearsal.input(rehearsal.given.clone(), Reading::Repeatable).await?;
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

    async fn reader(self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let waiting = self.cursors(&context.splits, (context.memory, context.batch_rows)).await?;
        let splits =
            context.splits.iter().zip(&waiting).map(|(split, of)| (split.index, of.position)).collect();
        let (clock, stall) = (context.clock, Stall::default());
        let reader = IcebergReader {
            at_bound: BTreeSet::new(),
            settings: self.settings,
            splits,
            finished_count: 0,
            waiting,
            step: None,
            is_idle: false,
            clock,
            stall,
        };
        reader.hold_watermark();
        Ok(Box::new(reader))
    }
}

struct IcebergReader {
    settings: Arc<SourceSettings>,
    /// Each with its position after the last event.
    splits: Vec<(SplitIndex, Position)>,
    finished_count: usize,
    /// Those of the finished splits that go on after this round of a rebuild.
    at_bound: BTreeSet<SplitIndex>,
    /// The cursors of the unfinished splits, except the one that `step` has.
    waiting: VecDeque<Cursor>,
    /// It outlives a call of `next` that is dropped.
    step: Option<BoxFuture<'static, (Result<Found>, Cursor)>>,
    /// Whether the last step has found no new snapshot.
    is_idle: bool,
    clock: Arc<dyn Clock>,
    stall: Stall,
}

impl IcebergReader {
    /// Files overlap in time, so the first would make the rows of the others late. A follower waits for
    /// those of one snapshot, and any other source for all.
    fn hold_watermark(&self) {
        let group = match self.waiting.front().map(Cursor::stage).filter(|_| self.settings.is_streaming) {
            Some(Stage::After(_)) => None,
            Some(Stage::Within(id)) => Some(id as u64),
            Some(Stage::Whole) | None => Some(0),
        };
        self.stall.hold_watermark(group.filter(|_| !self.settings.is_time_ordered));
    }
}

#[async_trait]
impl SourceReader for IcebergReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            if self.step.is_none()
                && let Some(mut cursor) = self.waiting.pop_front()
            {
                let pause = self.is_idle.then(|| self.clock.sleep(self.settings.monitor_interval));
                self.step = Some(Box::pin(async move {
                    OptionFuture::from(pause).await;
                    (cursor.step().await, cursor)
                }));
            }
            let Some(step) = &mut self.step else {
                return if self.settings.round.is_some() {
                    pending().await
                } else {
                    Ok(SourceEvent::EndOfInput)
                };
            };
            let (found, cursor) = step.await;
            let (split, position) = (self.splits[self.finished_count].0, cursor.position);
            self.step = None;
            self.waiting.push_front(cursor);
            let found = found?;
            (self.splits[self.finished_count].1, self.is_idle) = (position, matches!(found, Found::Nothing));
            self.hold_watermark();
            return Ok(match found {
                Found::Rows(rows) => {
                    SourceEvent::Batch(Batch::of_split(rows, split, self.clock.wall_unix_us()))
                }
                Found::Bad(record) => SourceEvent::Bad(vec![record]),
                Found::Progress | Found::Nothing => continue,
                Found::End | Found::AtBound => {
                    self.at_bound.extend(matches!(found, Found::AtBound).then_some(split));
                    self.waiting.pop_front();
                    self.finished_count += 1;
                    SourceEvent::SplitFinished(split)
                }
            });
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let positions = self.splits.iter().enumerate().map(|(index, (split, position))| SplitPosition {
            split: *split,
            position: Some(save(position)),
            is_finished: index < self.finished_count && !self.at_bound.contains(split),
        });
        Ok(positions.collect())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, _split: &Split) -> SplitStart {
        if self.splits.len() > 1 { SplitStart::InTurn } else { SplitStart::Now }
    }
}
