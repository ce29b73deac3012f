//! `numbers`: a source that counts, or fails as configured. `collect`: a sink that keeps its rows for the
//! test.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use tokio::sync::watch;
use weir_connector_api::connector::{SinkProperties, SourceProperties};
use weir_connector_api::sink::SinkCommitter;
use weir_connector_api::{
    BackgroundDelivery, BadRecord, CommitContext, Committable, CommittedCut, OperatorError, PreparedOutput,
    ReaderContext, Result, Sink, SinkContext, SinkCut, SinkFactory, SinkReport, SinkState, SinkWriter,
    Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir_core::{Batch, CheckpointId, Settings, SplitIndex, SubtaskIndex, Value};

/// The positions that a source was told are safe, by checkpoint.
type Confirmations = Vec<(CheckpointId, Vec<SplitPosition>)>;

pub fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]))
}

/// Emits the numbers of its splits; split i of k has i, i + k, ... below `count`, each modulo `modulo`. It
/// pauses at the limit that the test sets, and continues from the positions of a checkpoint.
#[derive(Clone)]
pub struct Numbers {
    pub limit: Arc<watch::Sender<i64>>,
    /// The committed checkpoints that were confirmed to readers.
    pub confirmed: Arc<Mutex<Confirmations>>,
}

impl Default for Numbers {
    fn default() -> Self {
        Numbers { limit: Arc::new(watch::Sender::new(i64::MAX)), confirmed: Arc::default() }
    }
}

impl SourceFactory for Numbers {
    fn kind(&self) -> &'static str {
        "numbers"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(self.clone()))
    }
}

#[async_trait]
impl Source for Numbers {
    fn describe(&self) -> SourceProperties {
        SourceProperties { is_replay: true, ..SourceProperties::new(Arc::new(Schema::empty()), true) }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>> {
        Ok(Vec::new())
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        if context.settings.contains_key("no_open") {
            return Err(OperatorError::external("numbers-unreachable", "cannot open the numbers"));
        }
        let integer = |name: &str| match context.settings.get(name) {
            Some(Value::Integer(number)) => *number,
            _ => i64::MAX,
        };
        let (count, modulo) = (integer("count"), integer("modulo"));
        let at = context.splits.iter().map(At::of).collect();
        let (limit, confirmed) = (self.limit.subscribe(), Arc::clone(&self.confirmed));
        let held_back = BTreeSet::new();
        Ok(Box::new(NumbersReader {
            limit,
            confirmed,
            context,
            count,
            modulo,
            at,
            held_back,
            is_waiting: false,
            has_given_bad: false,
        }))
    }
}

struct At {
    split: SplitIndex,
    next: i64,
    has_begun: bool,
    is_finished: bool,
}

impl At {
    fn of(split: &Split) -> At {
        match split.position {
            Some(Value::Integer(next)) => {
                At { split: split.index, next, has_begun: true, is_finished: false }
            }
            _ => At {
                split: split.index,
                next: i64::from(split.index.0),
                has_begun: false,
                is_finished: false,
            },
        }
    }
}

struct NumbersReader {
    context: ReaderContext,
    confirmed: Arc<Mutex<Confirmations>>,
    limit: watch::Receiver<i64>,
    count: i64,
    modulo: i64,
    at: Vec<At>,
    held_back: BTreeSet<SplitIndex>,
    is_waiting: bool,
    has_given_bad: bool,
}

#[async_trait]
impl SourceReader for NumbersReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        // Reads the split with the smallest next number, so that all advance together. A greedy reader takes
        // the first one that is not paused.
        let is_greedy = self.context.settings.contains_key("greedy");
        let open = self.at.iter_mut().filter(|at| !at.is_finished && !self.held_back.contains(&at.split));
        let Some(at) = open.min_by_key(|at| if is_greedy { 0 } else { at.next }) else {
            assert!(self.held_back.is_empty(), "the split with the smallest number is never paused");
            return Ok(SourceEvent::EndOfInput);
        };
        if self.is_waiting {
            std::future::pending::<()>().await;
        }
        if at.next >= self.count {
            at.is_finished = true;
            return Ok(SourceEvent::SplitFinished(at.split));
        }
        if self.context.settings.contains_key("panic") {
            panic!("numbers are gone");
        }
        if self.context.settings.contains_key("wait") {
            self.is_waiting = true;
        }
        // With `bad`, so many bad records come before each batch. With `only_bad` no batch follows.
        if let Some(Value::Integer(count)) = self.context.settings.get("bad") {
            self.has_given_bad = !self.has_given_bad || self.context.settings.contains_key("only_bad");
            if self.has_given_bad {
                let record = BadRecord::of_row(("bad-record-json", "no".to_owned()), None, None);
                return Ok(SourceEvent::Bad(vec![record; *count as usize]));
            }
        }
        let next = at.next;
        let limit = match self.limit.wait_for(|limit| next < *limit).await {
            Ok(limit) => (*limit).min(self.count),
            Err(_) => self.count,
        };
        let step = i64::from(self.context.split_count);
        let rows = if self.context.settings.contains_key("one_by_one") { 1 } else { self.context.batch_rows };
        let numbers: Vec<i64> =
            (0..rows as i64).map(|n| at.next.saturating_add(n * step)).take_while(|n| *n < limit).collect();
        at.next = numbers.last().map_or(at.next, |last| last + step);
        at.has_begun = true;
        let column: ArrayRef =
            Arc::new(Int64Array::from_iter_values(numbers.into_iter().map(|n| n % self.modulo)));
        let records = RecordBatch::try_new(schema(), vec![column])?;
        Ok(SourceEvent::Batch(Batch { split: Some(at.split), ..Batch::new(records, 1) }))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        if self.context.settings.contains_key("no_positions") {
            return Err(OperatorError::user("checkpoint-source", "numbers cannot be read again"));
        }
        let position = |at: &At| SplitPosition {
            split: at.split,
            position: at.has_begun.then_some(Value::Integer(at.next)),
            is_finished: at.is_finished,
        };
        Ok(self.at.iter().map(position).collect())
    }

    fn add_splits(&mut self, splits: Vec<Split>) -> Result<()> {
        self.at.extend(splits.iter().map(At::of));
        Ok(())
    }

    fn hold_back(&mut self, splits: &BTreeSet<SplitIndex>) {
        self.held_back.clone_from(splits);
    }

    fn can_hold_back(&self) -> bool {
        true
    }

    fn checkpoint_completed(&mut self, checkpoint: CheckpointId, positions: &[SplitPosition]) {
        self.confirmed.lock().expect("no holder of the lock panics").push((checkpoint, positions.to_vec()));
    }
}

/// What all sinks of a test have received.
#[derive(Debug, Default)]
pub struct Seen {
    pub rows: Vec<(SubtaskIndex, i64)>,
    pub batches: usize,
    pub open: i64,
    pub aborted: usize,
    pub prepared: usize,
    pub published: usize,
    pub discarded: usize,
    /// Publications that hang.
    pub publishing: usize,
}

/// Collects rows. With `fail` the first write fails, with `wait` it hangs, with `slow_open` the writer opens
/// when the test allows it, and with `publish_waits` publications hang.
#[derive(Clone)]
pub struct Collect {
    pub seen: Arc<Mutex<Seen>>,
    /// Duration of each write in milliseconds.
    pub pause_ms: Arc<AtomicU64>,
    /// Whether writers with `slow_open` may open.
    pub opens: Arc<watch::Sender<bool>>,
    /// Whether writers with `delivers_later` have room.
    pub has_room: Arc<watch::Sender<bool>>,
}

impl Default for Collect {
    fn default() -> Self {
        let no = || Arc::new(watch::Sender::new(false));
        Collect { seen: Arc::default(), pause_ms: Arc::default(), opens: no(), has_room: no() }
    }
}

impl Collect {
    pub fn seen<T>(&self, look: impl FnOnce(&mut Seen) -> T) -> T {
        look(&mut self.seen.lock().expect("no holder of the lock panics"))
    }
}

impl SinkFactory for Collect {
    fn kind(&self) -> &'static str {
        "collect"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(self.clone()))
    }
}

#[async_trait]
impl Sink for Collect {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let order_key = settings.has("ordered").then(|| vec![input.field(0).name().clone()])?;
        Some(SinkProperties { order_key, ..SinkProperties::default() })
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        if context.settings.contains_key("slow_open") {
            // The sender lives as long as the factory.
            let _ = self.opens.subscribe().wait_for(|opens| *opens).await;
        }
        self.seen(|seen| seen.open += 1);
        // The state of each writer at the checkpoint: how many rows it had written.
        let rows_of = |state: &SinkState| match state.values.first() {
            Some(Value::Integer(rows)) => *rows,
            _ => 0,
        };
        let restored: i64 = context.restored.iter().map(rows_of).sum();
        let total = if context.subtask.0 == 0 { restored } else { 0 };
        Ok(Box::new(Writer { sink: *self, context, since_cut: Vec::new(), cuts: 0, total }))
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        let is_waiting = context.settings.contains_key("publish_waits");
        Ok(Box::new(Committer { sink: *self, is_waiting }))
    }
}

struct Writer {
    sink: Collect,
    context: SinkContext,
    since_cut: Vec<i64>,
    cuts: i64,
    /// Rows written, over all attempts.
    total: i64,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.sink.seen(|seen| seen.open -= 1);
    }
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        if self.context.settings.contains_key("fail") {
            return Err(OperatorError::external("sink-io", "cannot write").because("disk on fire"));
        }
        if self.context.settings.contains_key("wait") {
            std::future::pending::<()>().await;
        }
        let pause_ms = self.sink.pause_ms.load(Ordering::Relaxed);
        if pause_ms > 0 {
            #[allow(clippy::disallowed_methods, reason = "whole workers live on the real clock")]
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        let numbers = batch.records.column(0).as_primitive::<Int64Type>().values().to_vec();
        self.since_cut.extend(&numbers);
        self.total += numbers.len() as i64;
        self.sink.seen(|seen| seen.batches += 1);
        self.sink.seen(|seen| seen.rows.extend(numbers.into_iter().map(|n| (self.context.subtask, n))));
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        self.sink.seen(|seen| seen.prepared += 1);
        let rows: Vec<Value> = std::mem::take(&mut self.since_cut).into_iter().map(Value::Integer).collect();
        self.cuts += 1;
        let name = format!("{}-{}-{}", self.context.token.attempt, self.context.subtask, self.cuts);
        let description = Value::from([("name", Value::from(name.as_str())), ("rows", Value::from(rows))]);
        Ok(PreparedOutput {
            items: vec![description.into()],
            values: vec![Value::Integer(self.total)],
            tables: Vec::new(),
        })
    }

    fn report(&self) -> SinkReport {
        BTreeMap::from([("sinks".to_owned(), 1), ("rows".to_owned(), self.total as u64)])
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        if self.context.settings.contains_key("delivers_later") { Some(self) } else { None }
    }

    async fn abort(&mut self) {
        self.sink.seen(|seen| seen.aborted += 1);
    }
}

/// Rows are delivered at once, but there may be no room for them.
#[async_trait]
impl BackgroundDelivery for Writer {
    async fn room(&mut self) -> Result<()> {
        // The sender lives as long as the factory.
        let _ = self.sink.has_room.subscribe().wait_for(|has_room| *has_room).await;
        Ok(())
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    fn is_under_way(&self) -> bool {
        false
    }

    async fn settled(&mut self) -> Result<()> {
        Ok(())
    }

    fn hand_over(&mut self) {}
}

struct Committer {
    sink: Collect,
    is_waiting: bool,
}

/// A publication that hangs, until it is dropped.
struct HangingPublication<'a>(&'a Collect);

impl Drop for HangingPublication<'_> {
    fn drop(&mut self) {
        self.0.seen(|seen| seen.publishing -= 1);
    }
}

#[async_trait]
impl SinkCommitter for Committer {
    async fn publish(&mut self, _: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        if self.is_waiting {
            self.sink.seen(|seen| seen.publishing += 1);
            let _hanging = HangingPublication(&self.sink);
            std::future::pending::<()>().await;
        }
        self.sink.seen(|seen| seen.published += committables.len());
        Ok(())
    }

    async fn discard(&mut self, committables: Vec<Committable>) -> Result<()> {
        self.sink.seen(|seen| seen.discarded += committables.len());
        Ok(())
    }
}
