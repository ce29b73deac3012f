//! The source that stands in for the user's: it reads the fixed input at a pace, and keeps completed
//! checkpoints from the real connector. The readers of a run signal through files in its directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::{
    ReaderContext, Registry, Result, Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
    SplitStart, Stall,
};
use weir_core::{CheckpointId, Clock, Settings, SplitIndex};

use crate::input::Manifest;
use crate::merged::MergedReader;
use crate::recording::Replay;
use crate::stand_in::{self, unusable};

pub const KIND: &str = "rehearsal_source";
/// How long a source reads after it starts and after each grant, in a run that has [`GRANTS`].
pub const GRANT: Duration = Duration::from_secs(2);
/// The file that grows by a byte with each grant.
pub const GRANTS: &str = "grants";
/// The file that ends the pacing.
pub const RELEASED: &str = "released";
/// The directory with a file for each split that was read to its end.
pub const FINISHED: &str = "tables";
const POLL: Duration = Duration::from_millis(50);

/// How one run reads a source. In an upgrade, nodes of the release before read it and [`FINISHED`] too.
#[derive(Serialize, Deserialize)]
pub struct Schedule {
    pub input: PathBuf,
    pub run: PathBuf,
    /// The number of the source in its job.
    #[serde(rename = "table")]
    pub number: usize,
    /// The splits of rules, fences and versions that it waits for. Such tables are read before the events,
    /// which in production came long after them.
    pub awaited_splits: usize,
    pub records_per_second: Option<f64>,
    pub batch_rows: Option<usize>,
    pub ends_when_released: bool,
}

pub struct StandInSource(pub Registry);

impl SourceFactory for StandInSource {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        let real = Arc::clone(self.0.source(&stand_in::real_kind(settings))?);
        let properties = real.configure(settings)?.describe();
        Some(Box::new(ConfiguredStandIn { real, properties, schedule: stand_in::own(settings) }))
    }
}

struct ConfiguredStandIn {
    real: Arc<dyn SourceFactory>,
    /// Those of the real source.
    properties: SourceProperties,
    schedule: Result<Schedule>,
}

#[async_trait]
impl Source for ConfiguredStandIn {
    /// An endless source is still described so: the planner derives no TTL for one that ends.
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            discovery_interval: None,
            takes_store_keys: false,
            confirms_caught_up: false,
            shared_log: None,
            ..self.properties.clone()
        }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        Ok(Manifest::read(&self.schedule?.input).map_err(unusable)?.splits())
    }

    async fn reader(self: Box<Self>, mut context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let mut schedule = self.schedule?;
        let manifest = Manifest::read(&schedule.input).map_err(unusable)?;
        context.settings = manifest.settings();
        context.batch_rows = context.batch_rows.min(schedule.batch_rows.unwrap_or(usize::MAX));
        let readers = f64::from(context.parallelism.min(context.split_count).max(1));
        schedule.records_per_second = schedule.records_per_second.map(|rate| rate / readers);
        schedule.ends_when_released &= context.subtask.0 == 0;
        let clock = Arc::clone(&context.clock);
        let splits = context.splits.iter().map(|split| split.index).collect();

        let inner: Box<dyn SourceReader> = match (manifest.recording, manifest.turns) {
            (Some(recording), _) => Box::new(Replay::open(&schedule.input, recording, context)?),
            (None, Some(turns)) => Box::new(MergedReader::open(self.real.as_ref(), turns, context).await?),
            (None, None) => self.real.configure_checked(&context.settings)?.reader(context).await?,
        };
        let now = clock.monotonic();
        Ok(Box::new(PacedReader {
            inner,
            schedule,
            clock,
            splits,
            due: now,
            grants: None,
            granted_until: now,
            checkpoints: 0,
            has_ended: false,
        }))
    }
}

struct PacedReader {
    inner: Box<dyn SourceReader>,
    schedule: Schedule,
    clock: Arc<dyn Clock>,
    splits: Vec<SplitIndex>,
    /// It waits before it reads, since a batch that waited here would be behind the positions.
    due: Duration,
    /// How many grants it has seen.
    grants: Option<u64>,
    granted_until: Duration,
    /// Those that have completed since the tables were read.
    checkpoints: u32,
    has_ended: bool,
}

impl PacedReader {
    fn is_released(&self) -> bool {
        self.schedule.run.join(RELEASED).exists()
    }

    fn has_read(&self, split: SplitIndex) -> Result<()> {
        let name = format!("{}-{}", self.schedule.number, split.0);
        fs::write(self.schedule.run.join(FINISHED).join(name), "").map_err(unusable)
    }

    fn is_granted(&mut self) -> bool {
        let Ok(grants) = fs::metadata(self.schedule.run.join(GRANTS)) else { return true };
        let now = self.clock.monotonic();
        if self.grants.replace(grants.len()) != Some(grants.len()) {
            // Time without a grant does not count for the pace.
            self.due = now + self.due.saturating_sub(self.granted_until.min(now));
            self.granted_until = now + GRANT;
        }
        now < self.granted_until
    }

    async fn wait_for_turn(&mut self) {
        // The first checkpoint may have begun too early. Rules switch at a barrier, and after a restore a
        // barrier shows that the last watermark of each table has arrived.
        if self.schedule.awaited_splits > 0 && self.checkpoints < 2 {
            // The task drops this call to report a checkpoint, and then calls again.
            std::future::pending::<()>().await;
        }
        while self.schedule.records_per_second.is_some() && !self.is_released() {
            let wait = if self.is_granted() { self.due.saturating_sub(self.clock.monotonic()) } else { POLL };
            if wait.is_zero() {
                return;
            }
            self.clock.sleep(wait.min(POLL)).await;
        }
    }
}

#[async_trait]
impl SourceReader for PacedReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        if !self.has_ended {
            self.wait_for_turn().await;
            let event = self.inner.next().await?;
            let records = match &event {
                SourceEvent::Batch(batch) => batch.num_rows(),
                SourceEvent::Bad(bad) => bad.len(),
                SourceEvent::SplitFinished(split) => self.has_read(*split).map(|()| 0)?,
                SourceEvent::EndOfInput => 0,
            };
            if let Some(rate) = self.schedule.records_per_second {
                // Time that a fault took is not made up for.
                let from = self.due.max(self.clock.monotonic().saturating_sub(POLL));
                self.due = from + Duration::from_secs_f64(records as f64 / rate);
            }
            self.has_ended = matches!(event, SourceEvent::EndOfInput);
            if !self.has_ended {
                return Ok(event);
            }
            self.splits.iter().try_for_each(|split| self.has_read(*split))?;
        }
        while self.schedule.ends_when_released && !self.is_released() {
            self.clock.sleep(POLL).await;
        }
        Ok(SourceEvent::EndOfInput)
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        self.inner.positions()
    }

    fn stall(&self) -> Stall {
        self.inner.stall()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        self.inner.split_start(split)
    }

    fn checkpoint_completed(&mut self, _checkpoint: CheckpointId, _positions: &[SplitPosition]) {
        let Schedule { run, awaited_splits, .. } = &self.schedule;
        let is_waiting = *awaited_splits > 0 && self.checkpoints < 2;
        self.checkpoints += u32::from(is_waiting && finished_splits(run) >= *awaited_splits);
    }
}

/// How many splits of all sources a run has read to their ends.
pub fn finished_splits(run: &Path) -> usize {
    fs::read_dir(run.join(FINISHED)).map_or(0, Iterator::count)
}
