//! The source `iceberg_source`: its factory, and the reader that drives its cursors one after the other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use weir_core::{Batch, Clock, OperatorUid, Settings, SplitIndex, Value};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::places::Places;
use weir_operator_api::rehearsal::{Reading, RehearsalInput};
use weir_operator_api::{
    ReaderContext, Result, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition, SplitStart, Stall,
};
use weir_s3::S3Environment;

use crate::catalog::{Catalog, Table};
use crate::cursor::{Cursor, Found, Position, Share};
use crate::error::{restore, save};
use crate::namesake;
use crate::scan::{Pin, Scan};
use crate::settings::SourceSettings;
use crate::store::Store;

/// Makes sources that read one snapshot of an Iceberg table.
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

    async fn scan(&self, table: &Table, settings: &SourceSettings, pin: &Pin) -> Result<Scan> {
        let store = Store::open(table, &settings.access.s3, self.environment.as_ref()).await?;
        Scan::open(table, store, pin, &settings.schema).await
    }
}

#[async_trait]
impl SourceFactory for IcebergSource {
    fn kind(&self) -> &'static str {
        "iceberg_source"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn describe(&self, settings: &Settings<'_>) -> Option<SourceProperties> {
        let schema = SourceSettings::read(settings)?.schema;
        Some(SourceProperties { schema, is_bounded: true, can_project: false, parallelism_max: None })
    }

    fn holds_watermark(&self, settings: &Settings<'_>) -> bool {
        SourceSettings::read(settings).is_some_and(|settings| !settings.is_time_ordered)
    }

    /// Only the catalog knows whether the table is in a bucket.
    fn takes_store_keys(&self, _settings: &Settings<'_>) -> bool {
        true
    }

    async fn enumerate(
        &self,
        _uid: &OperatorUid,
        settings: &BTreeMap<String, Value>,
        parallelism: u32,
    ) -> Result<Vec<Split>> {
        let settings = SourceSettings::of(settings)?;
        let mut table = namesake::inherited(&settings.access).await?;
        match table.as_ref().map(|of| of.name.to_string()) {
            Some(name) => {
                tracing::warn!("{name} stands in for {}: set 'catalog-database'", settings.access.name)
            }
            None => table = Catalog::connect(&settings.access).await?.load().await?,
        }
        let Some(table) = table else {
            return Err(settings.access.name.refused(match namesake::risk(&settings.access).await? {
                Some(risk) => format!("does not exist, and {risk}"),
                None => {
                    "does not exist: correct its name or namespace, or first start the job that creates it"
                        .to_owned()
                }
            }));
        };
        let (pin, count) = (Pin::choose(&table, &settings.choice)?, parallelism.max(1) as usize);
        self.scan(&table, &settings, &pin).await?;
        let split = |index: usize| Split {
            index: SplitIndex(index as u32),
            description: save(&Share { pin: pin.clone(), index, count }),
            position: None,
        };
        Ok((0..count).map(split).collect())
    }

    async fn rehearsal_input(
        &self,
        uid: &OperatorUid,
        settings: &BTreeMap<String, Value>,
        parallelism: u32,
    ) -> Result<RehearsalInput> {
        let splits = self.enumerate(uid, settings, parallelism).await?;
        Ok(RehearsalInput { settings: settings.clone(), splits, reading: Reading::Repeatable, note: None })
    }

    async fn reader(&self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let settings = SourceSettings::of(&context.settings)?;
        let (mut splits, mut waiting, mut shared) = (Vec::new(), VecDeque::new(), None);
        for split in &context.splits {
            let share: Share = restore(&split.description)?;
            let position = split.position.as_ref().map(restore).transpose()?.unwrap_or_default();
            // All splits of a source have the same snapshot.
            let scan = match shared.take() {
                Some(scan) => scan,
                None => {
                    let mut table = namesake::load(&settings.access).await?;
                    if table.as_ref().is_none_or(|of| of.metadata.uuid().to_string() != share.pin.table) {
                        table = Catalog::connect(&settings.access).await?.load().await?;
                    }
                    let table = table.ok_or_else(|| settings.access.name.lost("was dropped or renamed"))?;
                    Arc::new(self.scan(&table, &settings, &share.pin).await?)
                }
            };
            shared = Some(Arc::clone(&scan));
            waiting.push_back(Cursor::new(
                scan,
                (share, position),
                context.batch_rows,
                context.memory.buffer(),
            ));
            splits.push((split.index, position));
        }
        // The files overlap in time, so the first would make the rows of the others late.
        let stall = Stall::default();
        stall.hold_watermark((!settings.is_time_ordered).then_some(0));
        Ok(Box::new(IcebergReader {
            splits,
            finished_count: 0,
            waiting,
            step: None,
            clock: context.clock,
            stall,
        }))
    }
}

struct IcebergReader {
    /// Each with its position after the last event.
    splits: Vec<(SplitIndex, Position)>,
    finished_count: usize,
    /// The cursors of the unfinished splits, except the one that `step` has.
    waiting: VecDeque<Cursor>,
    /// It outlives a call of `next` that is dropped.
    step: Option<BoxFuture<'static, (Result<Found>, Cursor)>>,
    clock: Arc<dyn Clock>,
    stall: Stall,
}

#[async_trait]
impl SourceReader for IcebergReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        if self.step.is_none()
            && let Some(mut cursor) = self.waiting.pop_front()
        {
            self.step = Some(Box::pin(async move { (cursor.step().await, cursor) }));
        }
        let Some(step) = &mut self.step else { return Ok(SourceEvent::EndOfInput) };
        let (found, cursor) = step.await;
        let (split, position) = (self.splits[self.finished_count].0, cursor.position);
        self.step = None;
        self.waiting.push_front(cursor);
        let found = found?;
        self.splits[self.finished_count].1 = position;
        Ok(match found {
            Found::Rows(rows) => SourceEvent::Batch(Batch::of_split(rows, split, self.clock.wall_unix_us())),
            Found::Bad(record) => SourceEvent::Bad(vec![record]),
            Found::End => {
                self.waiting.pop_front();
                self.finished_count += 1;
                SourceEvent::SplitFinished(split)
            }
        })
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let positions = self.splits.iter().enumerate().map(|(index, (split, position))| SplitPosition {
            split: *split,
            position: Some(save(position)),
            is_finished: index < self.finished_count,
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
