//! The source `delta_source`: its factory, and its splits.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use weir_connector_api::connector::{SourceProperties, WatermarkHold};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::replay::Replay;
use weir_connector_api::{MemoryBudget, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::{Settings, SplitIndex, Value};
use weir_file_store::table_reader::{TableReader, TableReading};
use weir_s3::S3Environment;

use crate::cursor::{Cursor, Position, Seen, Share, stored_columns};
use crate::error::{VERSION_LOST, finished, restore, save};
use crate::settings::{SourceSettings, Start, places};
use crate::store::Store;
use crate::version::Version;

/// Makes sources that read Delta tables.
#[derive(Default)]
pub struct DeltaSource {
    /// Credentials of buckets; those of the process when absent.
    pub(crate) environment: Option<S3Environment>,
}

impl DeltaSource {
    /// Uses these credentials, and not those of the process.
    pub fn with(environment: S3Environment) -> DeltaSource {
        DeltaSource { environment: Some(environment) }
    }
}

struct ConfiguredDeltaSource {
    settings: SourceSettings,
    environment: Option<S3Environment>,
}

impl SourceFactory for DeltaSource {
    fn kind(&self) -> &'static str {
        "delta_source"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        let settings = SourceSettings::read(settings)?;
        Some(Box::new(ConfiguredDeltaSource { settings, environment: self.environment.clone() }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(self)
    }
}

#[async_trait]
impl Source for ConfiguredDeltaSource {
    fn describe(&self) -> SourceProperties {
        let settings = &self.settings;
        SourceProperties {
            // A follower has one split, so that its rows keep the order of the versions.
            parallelism_max: settings.follows.then_some(1),
            takes_store_keys: weir_s3::address::is_bucket(&settings.location.path),
            watermark_hold: (!settings.is_time_ordered).then_some(WatermarkHold::AnyTime),
            ..SourceProperties::new(Arc::clone(&settings.schema), !settings.follows)
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        if let Some(splits) = self.settings.round.as_ref().and_then(ServedSplits::unread) {
            return Ok(splits);
        }
        let Self { settings, environment } = *self;
        finished(weir_blocking::spawn(move || {
            let store = Store::open(&settings.location, environment.as_ref())?;
            if settings.target_key.is_some() && Version::newest(&store)?.is_none() {
                // Its sink creates it.
                return Ok(Vec::new());
            }
            let mut version = Version::required(&store)?;
            let next = version.number() + 1;
            let mut start = match settings.start {
                Start::Rows(number) => {
                    version = version.back_to(number.unwrap_or(next - 1))?;
                    Position { is_whole: true, ..Position::at_appends_of(version.number()) }
                }
                Start::Appends(Some(number)) if number > next => {
                    let reason = format!("has no version {number} to start at: its next is {next}");
                    return Err(version.store.refused(reason));
                }
                Start::Appends(number) => Position::at_appends_of(number.unwrap_or(next)),
            };
            stored_columns(&version, &settings.schema, settings.target_key.as_deref())?;
            if let Some(last) = start.open_version().or(start.version.checked_sub(1)) {
                start.seen = Seen::read(&version.store, last)?;
            }
            let (table, follows) = (version.metadata().id(), settings.follows);
            let count = if follows { 1 } else { parallelism.max(1) as usize };
            let split = |index: usize| Split {
                index: SplitIndex(index as u32),
                description: save(&Share { table: table.into(), index, count, follows, start, last: None }),
                position: None,
            };
            Ok((0..count).map(split).collect())
        }))
        .await
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        for description in descriptions {
            if restore::<Share>(description)?.follows != self.settings.follows {
                let message = "the Delta source had another mode at the checkpoint: keep that, or start anew";
                return Err(weir_connector_api::OperatorError::user("state-incompatible", message));
            }
        }
        Ok(())
    }

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        let Self { settings, environment } = *self;
        let splits = splits.to_vec();
        finished(weir_blocking::spawn(move || {
            let store = Store::open(&settings.location, environment.as_ref())?;
            for split in &splits {
                let memory = MemoryBudget::unlimited().buffer();
                let cursor = Cursor::new(Arc::clone(&store), place_of(split)?, (&settings, 1), memory);
                cursor.check_history().map_err(|mut error| {
                    if error.code == VERSION_LOST {
                        error.message += "; if the table is a replica, wait until it has caught up";
                    }
                    error
                })?;
            }
            Ok(Outlook::new(Effect::Exact, "the table has the version that the copy has read"))
        }))
        .await
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        crate::rehearsal::input(self.settings.start, request).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let Self { settings, environment } = *self;
        let location = settings.location.clone();
        let store =
            finished(weir_blocking::spawn(move || Store::open(&location, environment.as_ref()))).await?;
        let mut cursors = VecDeque::new();
        for split in &context.splits {
            let rows = (&settings, context.batch_rows.max(1));
            let mut cursor = Cursor::new(Arc::clone(&store), place_of(split)?, rows, context.memory.buffer());
            if let Some(served) = settings.round.as_ref().and_then(|round| round.unfinished(split.index)) {
                cursor.bound = Some(place_of(served)?.1);
            }
            cursors.push_back(cursor);
        }
        let reading = TableReading {
            poll_interval: settings.poll_interval,
            is_time_ordered: settings.is_time_ordered,
            is_in_round: settings.round.is_some(),
        };
        Ok(Box::new(TableReader::new(cursors, reading, &context)))
    }
}

/// What a split reads, and how far it has come.
pub(crate) fn place_of(split: &Split) -> Result<(Share, Position)> {
    let share: Share = restore(&split.description)?;
    let position = split.position.as_ref().map_or(Ok(share.start), restore)?;
    Ok((share, position))
}
