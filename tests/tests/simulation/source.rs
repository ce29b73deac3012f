//! `topic_source`: the rows of the golden jobs in partitions that are read side by side, each at a pace of
//! its own. So a watermark that forgets one split or one channel makes rows late, and the output wrong.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use weir_checkpoint::Manifest;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{
    ReaderContext, Result, Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir_core::{Batch, Clock, Settings, SplitIndex, Value};

use crate::golden::{ROWS, at_ms};
use crate::scenario::SLOW_TARGET_STRETCH;
use crate::world::{ms_below, world};

/// Row `id` is in partition `id % PARTITIONS`.
const PARTITIONS: u32 = 5;
const BATCH_ROWS: usize = 6;
/// Longest time between two batches of a partition.
const PAUSE_MS_MAX: u64 = 1000;
/// The setting of a round of a rebuild: the first id that it does not read, by partition.
const ROUND: &str = "rebuild.bounds";
/// A round reads so many times as fast, and so catches up.
const ROUND_SPEEDUP: u32 = 10;

fn draw_pause() -> Duration {
    let pause = ms_below(PAUSE_MS_MAX);
    if world(|world| world.broker.slowness.is_none()) {
        return pause;
    }
    let stretched = pause * SLOW_TARGET_STRETCH;
    world(|world| world.disturb(stretched));
    stretched
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(["id", "at"].map(|name| Field::new(name, DataType::Int64, true)).to_vec()))
}

fn next_id(split: SplitIndex, position: Option<&Value>) -> i64 {
    match position.and_then(|position| position.as_map()?.get("next")) {
        Some(Value::Integer(id)) => *id,
        _ => split.0.into(),
    }
}

/// `None` outside of a round.
fn bound(settings: &BTreeMap<String, Value>, split: SplitIndex) -> Option<i64> {
    match settings.get(ROUND)?.as_map()?.get(&split.0.to_string()) {
        Some(Value::Integer(id)) => Some(*id),
        _ => Some(i64::MAX),
    }
}

/// The ids of the rows that were read before a savepoint.
pub fn ids_before(savepoint: &Manifest) -> Vec<i64> {
    let subtasks = savepoint.operators.iter().flat_map(|operator| &operator.subtasks);
    let read = subtasks.flat_map(|subtask| &subtask.splits).flat_map(|split| {
        let end = if split.is_finished { ROWS } else { next_id(split.index, split.position.as_ref()) };
        (i64::from(split.index.0)..end.min(ROWS)).step_by(PARTITIONS as usize)
    });
    read.collect()
}

/// Reads the rows of the golden jobs.
pub struct TopicSource;

impl SourceFactory for TopicSource {
    fn kind(&self) -> &'static str {
        "topic_source"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        settings.internal(ROUND);
        Some(Box::new(TopicSource))
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(self)
    }
}

#[async_trait]
impl Source for TopicSource {
    fn describe(&self) -> SourceProperties {
        // Only an endless job can be rewound. It ends all the same, so that it can be judged.
        let has_builds = world(|world| world.upgrades.as_ref().is_some_and(|upgrades| upgrades.has_builds));
        SourceProperties { is_replay: true, ..SourceProperties::new(schema(), !has_builds) }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>> {
        let split = |index: u32| {
            let description = Value::from([("partition", i64::from(index).into())]);
            Split { index: SplitIndex(index), description, position: None }
        };
        Ok((0..PARTITIONS).map(split).collect())
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let speedup = if context.settings.contains_key(ROUND) { ROUND_SPEEDUP } else { 1 };
        let partition = |split: &Split| Partition {
            split: split.index,
            next_id: next_id(split.index, split.position.as_ref()),
            bound: bound(&context.settings, split.index).unwrap_or(i64::MAX),
            due_at: context.clock.monotonic() + draw_pause() / speedup,
            is_finished: false,
        };
        Ok(Box::new(Reader {
            partitions: context.splits.iter().map(partition).collect(),
            is_in_round: context.settings.contains_key(ROUND),
            speedup,
            clock: context.clock,
        }))
    }
}

#[async_trait]
impl Replay for TopicSource {
    async fn history(&self, _: ReplayRequest<'_>) -> Result<History> {
        Ok(History::default())
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<BTreeMap<String, Value>> {
        let open = request.served.into_iter().flatten().filter(|saved| !saved.is_finished);
        let bounds = open.map(|SavedSplit { split, .. }| {
            (split.index.0.to_string(), next_id(split.index, split.position.as_ref()).into())
        });
        let mut settings = request.settings.clone();
        settings.insert(ROUND.to_owned(), Value::Map(bounds.collect()));
        Ok(settings)
    }

    fn progress(&self, round_settings: &BTreeMap<String, Value>, built: &[SavedSplit]) -> ReplayProgress {
        let is_read = |SavedSplit { split, is_finished }: &&SavedSplit| {
            let next_id = next_id(split.index, split.position.as_ref());
            *is_finished || Some(next_id) >= bound(round_settings, split.index)
        };
        let (read, total) = (built.iter().filter(is_read).count() as u64, PARTITIONS.into());
        ReplayProgress { read, total, unit: "partitions", is_done: read == total }
    }

    async fn check_rewind(&self, _: &BTreeMap<String, Value>, _: &[SavedSplit]) -> Result<()> {
        Ok(())
    }
}

struct Partition {
    split: SplitIndex,
    next_id: i64,
    /// The first id that a round does not read. One that reads to the end has `i64::MAX`.
    bound: i64,
    due_at: Duration,
    is_finished: bool,
}

struct Reader {
    partitions: Vec<Partition>,
    is_in_round: bool,
    speedup: u32,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        let open = self.partitions.iter_mut().filter(|partition| !partition.is_finished);
        let Some(partition) = open.min_by_key(|partition| partition.due_at) else {
            return if self.is_in_round { std::future::pending().await } else { Ok(SourceEvent::EndOfInput) };
        };
        if partition.next_id >= partition.bound {
            partition.is_finished = true;
            return Ok(SourceEvent::SplitFinished(partition.split));
        }
        self.clock.sleep(partition.due_at.saturating_sub(self.clock.monotonic())).await;
        while world(|world| world.upgrades.as_ref().is_some_and(|of| of.rows_written <= partition.next_id)) {
            self.clock.sleep(Duration::from_millis(100)).await;
        }
        let end = ROWS.min(partition.bound);
        let ids: Vec<i64> = (partition.next_id..end).step_by(PARTITIONS as usize).take(BATCH_ROWS).collect();
        let Some(last) = ids.last() else {
            partition.is_finished = true;
            return Ok(SourceEvent::SplitFinished(partition.split));
        };
        partition.next_id = last + i64::from(PARTITIONS);
        partition.due_at = self.clock.monotonic() + draw_pause() / self.speedup;
        let times: Vec<i64> = ids.iter().copied().map(at_ms).collect();
        let columns = [ids, times].map(|values| Arc::new(Int64Array::from(values)) as ArrayRef);
        let batch = Batch::new(RecordBatch::try_new(schema(), columns.to_vec())?, self.clock.wall_unix_us());
        Ok(SourceEvent::Batch(Batch { split: Some(partition.split), ..batch }))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |partition: &Partition| SplitPosition {
            split: partition.split,
            position: Some(Value::from([("next", partition.next_id.into())])),
            is_finished: partition.is_finished && partition.next_id < partition.bound,
        };
        Ok(self.partitions.iter().map(position).collect())
    }
}
