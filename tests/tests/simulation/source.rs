//! `topic_source`: the rows of the golden jobs in partitions that are read side by side, each at a pace of
//! its own. So a watermark that forgets one split or one channel makes rows late, and the output wrong.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use weir_checkpoint::Manifest;
use weir_core::{Batch, Clock, OperatorUid, Settings, SplitIndex, Value};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::{
    ReaderContext, Result, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};

use crate::golden::{ROWS, at_ms};
use crate::scenario::SLOW_TARGET_STRETCH;
use crate::world::{ms_below, world};

/// Row `id` is in partition `id % PARTITIONS`.
const PARTITIONS: u32 = 5;
const BATCH_ROWS: usize = 6;
/// Longest time between two batches of a partition.
const PAUSE_MS_MAX: u64 = 1000;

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

#[async_trait]
impl SourceFactory for TopicSource {
    fn kind(&self) -> &'static str {
        "topic_source"
    }

    fn describe(&self, _: &Settings<'_>) -> Option<SourceProperties> {
        Some(SourceProperties {
            schema: schema(),
            is_bounded: true,
            can_project: false,
            parallelism_max: None,
        })
    }

    async fn enumerate(&self, _: &OperatorUid, _: &BTreeMap<String, Value>, _: u32) -> Result<Vec<Split>> {
        let split = |index: u32| {
            let description = Value::from([("partition", i64::from(index).into())]);
            Split { index: SplitIndex(index), description, position: None }
        };
        Ok((0..PARTITIONS).map(split).collect())
    }

    async fn reader(&self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let partition = |split: &Split| Partition {
            split: split.index,
            next_id: next_id(split.index, split.position.as_ref()),
            due_at: context.clock.monotonic() + draw_pause(),
            is_finished: false,
        };
        Ok(Box::new(Reader {
            partitions: context.splits.iter().map(partition).collect(),
            clock: context.clock,
        }))
    }
}

struct Partition {
    split: SplitIndex,
    next_id: i64,
    due_at: Duration,
    is_finished: bool,
}

struct Reader {
    partitions: Vec<Partition>,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        let open = self.partitions.iter_mut().filter(|partition| !partition.is_finished);
        let Some(partition) = open.min_by_key(|partition| partition.due_at) else {
            return Ok(SourceEvent::EndOfInput);
        };
        self.clock.sleep(partition.due_at.saturating_sub(self.clock.monotonic())).await;
        while world(|world| world.upgrades.as_ref().is_some_and(|of| of.rows_written <= partition.next_id)) {
            self.clock.sleep(Duration::from_millis(100)).await;
        }
        let ids: Vec<i64> = (partition.next_id..ROWS).step_by(PARTITIONS as usize).take(BATCH_ROWS).collect();
        let Some(last) = ids.last() else {
            partition.is_finished = true;
            return Ok(SourceEvent::SplitFinished(partition.split));
        };
        partition.next_id = last + i64::from(PARTITIONS);
        partition.due_at = self.clock.monotonic() + draw_pause();
        let times: Vec<i64> = ids.iter().copied().map(at_ms).collect();
        let columns = [ids, times].map(|values| Arc::new(Int64Array::from(values)) as ArrayRef);
        let batch = Batch::new(RecordBatch::try_new(schema(), columns.to_vec())?, self.clock.wall_unix_us());
        Ok(SourceEvent::Batch(Batch { split: Some(partition.split), ..batch }))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |partition: &Partition| SplitPosition {
            split: partition.split,
            position: Some(Value::from([("next", partition.next_id.into())])),
            is_finished: partition.is_finished,
        };
        Ok(self.partitions.iter().map(position).collect())
    }
}
