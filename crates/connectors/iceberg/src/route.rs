//! Leads a split through its snapshots: a whole one, and then what each of its descendants appends.
//!
//! Only parent ids count. Ids are random, clocks differ, and other branches use up sequence numbers.

use std::sync::Arc;

use iceberg::spec::Operation;
use serde::{Deserialize, Serialize};
use weir_connector_api::{MemoryBudget, OperatorError, Result};
use weir_core::RetryHint;
use weir_core::error::report;

use crate::catalog::{Catalog, Table};
use crate::scan::{Pin, Scan};
use crate::source_settings::{Choice, SourceSettings, Start};
use crate::store::Store;

const ROWS_CHANGED: &str = "iceberg-rows-changed";

/// Where a split is in the history of its table. Checkpoints contain it.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum Stage {
    /// In all files of the pinned snapshot.
    Whole,
    /// In the files that this snapshot adds.
    Within(i64),
    /// Before the child of this snapshot, or before the first of all.
    After(Option<i64>),
}

impl Stage {
    /// Where a new job begins, if the newest snapshot that it knows is `head`.
    pub fn first(table: &Table, head: Option<i64>, start: &Start) -> Result<Stage> {
        let with = |id: Option<i64>| id.map_or(Stage::After(head), Stage::Within);
        let stage = match start {
            Start::WholeTable => return Ok(Stage::Whole),
            Start::Latest => with(head),
            Start::Earliest => with(table.lineage_of(head).last().map(|of| of.snapshot_id())),
            Start::With(choice) => with(Pin::choose(table, choice)?.snapshot_id),
            // It may have expired, as long as its child has not.
            Start::After(Choice::Id(id)) => Stage::After(Some(*id)),
            Start::After(choice) => Stage::After(Pin::choose(table, choice)?.snapshot_id),
            Start::SinceMs(time_ms) => {
                let first = table.lineage_of(head).filter(|of| of.timestamp_ms() >= *time_ms).last();
                let none = || table.name.refused(format!("has no snapshot since {time_ms} ms since 1970"));
                let first = first.ok_or_else(none)?;
                let parent = first.parent_snapshot_id().filter(|_| first.timestamp_ms() > *time_ms);
                if parent.is_some_and(|id| table.metadata.snapshot_by_id(id).is_none()) {
                    let oldest_ms = first.timestamp_ms();
                    let reason =
                        format!("has expired its snapshots before {oldest_ms} ms: start then or later");
                    return Err(table.name.refused(reason));
                }
                Stage::Within(first.snapshot_id())
            }
        };
        match stage {
            Stage::Within(id) | Stage::After(Some(id)) if between(table, Some(id), head).is_none() => {
                Err(table
                    .name
                    .refused(format!("has no snapshot {id} in the history that is read, or no longer")))
            }
            stage => Ok(stage),
        }
    }
}

/// The snapshots after `read` up to `head`, newest first; `None` unless their line is unbroken.
fn between(table: &Table, read: Option<i64>, head: Option<i64>) -> Option<Vec<i64>> {
    let newer = Vec::from_iter(table.lineage_of(head).take_while(|of| Some(of.snapshot_id()) != read));
    let reached = newer.last().map_or(head, |oldest| oldest.parent_snapshot_id());
    (reached == read).then(|| newer.iter().map(|of| of.snapshot_id()).collect())
}

/// How a split goes from snapshot to snapshot. Checkpoints contain it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Increments {
    pub start: Stage,
    /// The branch of a streaming read.
    pub followed: Option<String>,
    /// Whether the pinned snapshot is the last.
    pub ends: bool,
}

/// What follows a snapshot.
pub enum Next {
    Snapshot(i64),
    NotYet,
    End,
}

/// The way of one split.
#[derive(Clone)]
pub struct Route {
    pub settings: Arc<SourceSettings>,
    pub catalog: Catalog,
    /// As it was last loaded.
    pub table: Arc<Table>,
    pub store: Store,
    pub memory: Arc<MemoryBudget>,
    pub pin: Pin,
    pub increments: Option<Increments>,
    /// The snapshots that are known to come next, newest first.
    pub ahead: Vec<i64>,
    /// Polls in a row that have failed.
    pub failures: u64,
}

impl Route {
    pub fn start(&self) -> Stage {
        self.increments.as_ref().map_or(Stage::Whole, |of| of.start)
    }

    /// The snapshot that has been read at the end of a stage.
    pub fn snapshot_of(&self, stage: Stage) -> Option<i64> {
        match stage {
            Stage::Whole => self.pin.snapshot_id,
            Stage::Within(id) => Some(id),
            Stage::After(id) => id,
        }
    }

    /// The files of a stage.
    pub async fn scan(&self, stage: Stage) -> Result<Scan> {
        let (table, mut pin) = (&*self.table, self.pin.clone());
        if self.increments.is_some() {
            // The pinned schema would give null for a column that was dropped, or dropped and added again.
            pin.schema_id = table.metadata.current_schema_id();
        }
        pin.snapshot_id = pin.snapshot_id.filter(|_| stage == Stage::Whole);
        let (declared, target_key) = (&self.settings.schema, self.settings.target_key.as_deref());
        let mut scan = Scan::open(table, self.store.clone(), &pin, declared, target_key).await?;
        scan.memory = Arc::clone(&self.memory);
        scan.needed = self.settings.needed.clone();
        if let Stage::Within(id) = stage
            && !self.skips(id)?
        {
            scan.take_added(table, id).await?;
        }
        Ok(scan)
    }

    fn skips(&self, id: i64) -> Result<bool> {
        let Some(snapshot) = self.table.metadata.snapshot_by_id(id) else { return Ok(false) };
        let (operation, name) = (&snapshot.summary().operation, &self.table.name);
        let is_allowed = match operation {
            Operation::Append => return Ok(false),
            Operation::Replace => return Ok(true),
            Operation::Overwrite => self.settings.skips_overwrites,
            Operation::Delete => self.settings.skips_deletes,
        };
        let operation = operation.as_str();
        let found = format!("snapshot {id} of {name} changes rows ('{operation}')");
        if is_allowed {
            tracing::warn!("{found}, and is skipped");
            return Ok(true);
        }
        let message = format!(
            "{found}, and the source reads only appends: read the whole table anew, or do without such \
             snapshots by 'streaming-skip-{operation}-snapshots' = 'true'"
        );
        Err(OperatorError::user(ROWS_CHANGED, message))
    }

    /// The child of the snapshot that was `read` last.
    pub async fn after(&mut self, read: Option<i64>) -> Result<Next> {
        let ends = self.increments.as_ref().is_none_or(|of| of.ends);
        if self.ahead.is_empty() && (ends || self.poll().await?) {
            self.ahead = self.unread(read)?;
        }
        Ok(self.ahead.pop().map_or(if ends { Next::End } else { Next::NotYet }, Next::Snapshot))
    }

    /// Loads the table; `false` after a failure that is allowed.
    async fn poll(&mut self) -> Result<bool> {
        match self.catalog.backend.load(&self.table.name).await {
            Err(error) if error.retry != RetryHint::GiveUp && self.failures < self.settings.failures_max => {
                tracing::warn!("new snapshots are looked for again later: {}", report(&error));
                self.failures += 1;
                Ok(false)
            }
            loaded => {
                let table = loaded?.ok_or_else(|| self.table.name.lost("was dropped or renamed"))?;
                self.pin.check(&table)?;
                (self.table, self.failures) = (Arc::new(table), 0);
                Ok(true)
            }
        }
    }

    /// The known snapshots after `read`, newest first.
    ///
    /// **Errors**: some of them are gone, or `read` has left the history.
    pub fn unread(&self, read: Option<i64>) -> Result<Vec<i64>> {
        let table = &*self.table;
        let head = match self.increments.as_ref().filter(|of| !of.ends).and_then(|of| of.followed.clone()) {
            Some(branch) => Pin::choose(table, &Choice::Branch(branch))?.snapshot_id,
            None => self.pin.snapshot_id,
        };
        between(table, read, head).ok_or_else(|| {
            let mut kept = table.lineage_of(head).map(|of| of.sequence_number());
            let last = read.and_then(|id| table.metadata.snapshot_by_id(id));
            let is_undone = last.is_some_and(|last| kept.any(|number| number < last.sequence_number()));
            table.name.lost(match read {
                Some(id) if is_undone => {
                    format!("was rolled back behind snapshot {id}, which the job has read")
                }
                Some(id) => {
                    format!("has expired or replaced the snapshots after {id}, which the job has read")
                }
                None => "has expired its first snapshots".to_owned(),
            })
        })
    }
}
