//! A model of a broker with transactions, and `topic_sink`, which publishes to it as `kafka_sink` does:
//! output is written ahead, a new producer shuts out all others of its slot, and a marker is committed with
//! the rows. It tests the engine's side of that protocol. librdkafka has threads and sockets of its own, so
//! the real connector cannot run here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::{
    BadRecord, CommitContext, Committable, CommittedCut, OperatorError, PreparedItem, PreparedOutput, Result,
    Sink, SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkWriter, WriteAheadLog,
};
use weir_core::{Batch, FencingToken, Incarnation, Settings, SubtaskIndex, Value};

use crate::external::{System, request};
use crate::invariants::{Invariant, OpenWriter};
use crate::scenario::PARALLELISM_MAX;
use crate::world::{World, below, ms_below, world};

type SlotName = (Incarnation, Option<SubtaskIndex>);

/// The broker, with one topic for output.
#[derive(Default)]
pub struct Broker {
    /// What readers of committed rows see. No golden job has two equal rows.
    pub rows: BTreeSet<String>,
    pub slowness: Option<Slowness>,
    slots: BTreeMap<SlotName, Slot>,
}

/// What publishing costs at a slow broker.
#[derive(Clone, Copy)]
pub struct Slowness {
    per_transaction: Duration,
    per_row: Duration,
}

impl Slowness {
    /// A broker that is slow to commit, or one with a quota.
    pub fn draw() -> Slowness {
        match below(3) {
            0 => Slowness { per_transaction: ms_below(15_000), per_row: Duration::ZERO },
            _ => {
                Slowness { per_transaction: Duration::ZERO, per_row: Duration::from_millis(300 + below(600)) }
            }
        }
    }
}

/// Waits for a slow broker, which now and then refuses the request instead.
async fn pay(cost: impl FnOnce(Slowness) -> Duration) -> Result<()> {
    let Some(slowness) = world(|world| world.broker.slowness) else { return Ok(()) };
    if below(40) == 0 {
        world(|world| world.count("request: to the broker, is throttled", ""));
        return Err(OperatorError::external("sink-io", "too many requests"));
    }
    let time = cost(slowness);
    world(|world| world.disturb(time));
    tokio::time::sleep(time).await;
    Ok(())
}

#[derive(Default)]
struct Slot {
    /// The only producer that may write.
    epoch: u64,
    /// The rows of its open transaction.
    unsynced: String,
    marker: Marker,
}

#[derive(Clone, Copy, Default)]
struct Marker {
    newest: FencingToken,
    cut: Option<CommittedCut>,
}

impl Slot {
    fn abort(&mut self) {
        self.epoch += 1;
        self.unsynced.clear();
    }
}

impl Broker {
    /// Loses all that is not committed, although it was acknowledged.
    pub fn crash(&mut self) {
        self.slots.values_mut().for_each(Slot::abort);
    }
}

#[derive(Clone, Copy)]
struct Producer {
    name: SlotName,
    epoch: u64,
}

async fn ask<T: Send + 'static>(effect: impl FnOnce(&mut World) -> Result<T> + Send + 'static) -> Result<T> {
    let answer = request(System::Broker, move || world(effect)).await;
    answer.unwrap_or_else(|| Err(OperatorError::external("sink-io", "the broker does not answer")))
}

impl Producer {
    async fn take_over(name: SlotName) -> Result<(Producer, Marker)> {
        ask(move |world| {
            let slot = world.broker.slots.entry(name).or_default();
            slot.abort();
            Ok((Producer { name, epoch: slot.epoch }, slot.marker))
        })
        .await
    }

    fn slot(self, world: &mut World) -> Result<&mut Slot> {
        let slot = world.broker.slots.get_mut(&self.name).filter(|slot| slot.epoch == self.epoch);
        slot.ok_or_else(|| OperatorError::external("sink-fenced", "the transaction was aborted"))
    }

    async fn send(self, rows: String) -> Result<()> {
        ask(move |world| self.slot(world).map(|slot| slot.unsynced.push_str(&rows))).await
    }

    async fn commit(self, marker: Marker) -> Result<()> {
        ask(move |world| {
            let slot = self.slot(world)?;
            slot.marker = marker;
            let rows = std::mem::take(&mut slot.unsynced);
            let checkpoint = marker.cut.map(|cut| cut.checkpoint.0);
            world.log(format!("broker: slot {:?} commits {checkpoint:?}: {rows:?}", self.name.1));
            for row in rows.lines() {
                if !world.broker.rows.insert(row.to_owned()) {
                    world.violate(Invariant::NothingTwice, format!("the topic gets '{row}' again"));
                }
            }
            Ok(())
        })
        .await
    }
}

/// Writes rows of BIGINT columns to the broker.
pub struct TopicSink;

impl SinkFactory for TopicSink {
    fn kind(&self) -> &'static str {
        "topic_sink"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(TopicSink))
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for TopicSink {
    fn describe(&self, _: &Settings<'_>, _: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties { parallelism_max: Some(PARALLELISM_MAX), ..SinkProperties::default() })
    }

    fn slots(&self) -> Option<u32> {
        Some(PARALLELISM_MAX)
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Writer { _open: OpenWriter::new(&context), log: context.log, rows: String::new() }))
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(Committer(context)))
    }
}

struct Writer {
    log: Arc<dyn WriteAheadLog>,
    rows: String,
    _open: OpenWriter,
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        for row in 0..batch.num_rows() {
            let columns = batch.records.columns().iter().map(|column| column.as_primitive::<Int64Type>());
            self.rows += &columns.map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(",");
            self.rows.push('\n');
        }
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _: SinkCut) -> Result<PreparedOutput> {
        let mut output = PreparedOutput::default();
        if !self.rows.is_empty() {
            let piece = self.log.append(std::mem::take(&mut self.rows).into()).await?;
            let description = Value::from([("topic", "out".into())]);
            output.items.push(PreparedItem { description, pieces: vec![piece] });
        }
        Ok(output)
    }

    async fn abort(&mut self) {
        self.rows.clear();
    }
}

struct Committer(CommitContext);

impl Committer {
    /// Takes over the slot of an incarnation: the job's own, or that of its savepoint.
    async fn begin(&self, incarnation: Incarnation) -> Result<(Producer, Marker)> {
        self.0.control.advance()?;
        let (producer, marker) = Producer::take_over((incarnation, self.0.slot)).await?;
        if incarnation == self.0.incarnation && marker.newest > self.0.token {
            return Err(OperatorError::external("sink-fenced", "the topic is written by a newer attempt"));
        }
        Ok((producer, Marker { newest: marker.newest.max(self.0.token), ..marker }))
    }
}

#[async_trait]
impl SinkCommitter for Committer {
    async fn fence(&mut self) -> Result<()> {
        let (producer, marker) = self.begin(self.0.incarnation).await?;
        producer.commit(marker).await
    }

    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        world(|world| world.committed(self.0.job, cut));
        let (producer, marker) = self.begin(cut.incarnation).await?;
        self.0.check_order(cut, marker.cut.as_ref())?;
        let left = self.0.unpublished(cut, marker.cut.as_ref(), committables);
        if left.is_empty() {
            return Ok(());
        }
        let mut row_count = 0;
        for committable in left {
            for piece in committable.pieces {
                let rows = String::from_utf8_lossy(&piece.read().await?).into_owned();
                row_count += rows.lines().count() as u32;
                producer.send(rows).await?;
            }
        }
        pay(|slowness| slowness.per_transaction + slowness.per_row * row_count).await?;
        self.0.control.advance()?;
        producer.commit(Marker { cut: Some(*cut), ..marker }).await
    }
}
