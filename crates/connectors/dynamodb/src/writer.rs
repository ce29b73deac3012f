//! Collects the rows of a subtask as pieces. Exactly once they are written ahead; at least once they go to
//! the table in batches. A piece has each key once, and follows the one before it, so requests need no order.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{TryStreamExt, stream};
use weir_connector_api::{
    BufferShare, CommitControl, OutputPiece, PreparedItem, PreparedOutput, Result, SinkContext, SinkCut,
    SinkWriter, target,
};
use weir_connector_kit::change_buffer::{ChangeBuffer, ChangeWriter, Refusal, TargetKind};
use weir_connector_kit::intake::{self, Collector, Intake};
use weir_core::{Batch, ChangeKind, Value};

use crate::buffer::{Buffer, Change, changes};
use crate::item::Items;
use crate::table::{Link, Table, UNREACHABLE, parse};

pub const BAD_RECORD: &str = "bad-record-dynamodb";
/// How much is collected before it is handed on. With one more item, it is less than a request may have.
const BUFFER_BYTES: usize = 8 << 20;

/// The writer of a subtask.
pub struct Writer {
    link: Link,
    context: SinkContext,
    table: Table,
    buffer: Buffer,
    memory: BufferShare,
    /// When the buffer was empty or handed on last.
    since: Duration,
    written_ahead: Vec<Arc<dyn OutputPiece>>,
    /// Whether the table has or gets rows of this sink.
    has_written: bool,
}

impl Writer {
    pub async fn open(link: Link, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let known = target::saved_id(&context.restored, &link.settings.place());
        let table = look(&link, &context, known).await?;
        let target_kind = TargetKind::table(link.settings.writes_ahead);
        let changes = ChangeBuffer::partitioned(&context, &link.settings.key, target_kind)?;
        Ok(changes.before(Writer {
            table,
            has_written: known.is_some(),
            link,
            buffer: Buffer::default(),
            memory: context.memory.buffer(),
            since: Duration::ZERO,
            written_ahead: Vec::new(),
            context,
        }))
    }

    fn is_full(&self) -> bool {
        let settings = &self.link.settings;
        self.buffer.size_bytes >= BUFFER_BYTES
            || !settings.writes_ahead && self.buffer.key_count() >= settings.flush_items
    }

    fn is_due(&self) -> bool {
        let settings = &self.link.settings;
        !settings.writes_ahead && self.context.clock.monotonic() - self.since >= settings.flush_interval
    }

    async fn hand_on(&mut self) -> Result<()> {
        self.memory.set(2 * self.buffer.size_bytes);
        let piece = self.buffer.take();
        if !piece.is_empty() {
            match self.link.settings.writes_ahead {
                true => self.written_ahead.push(self.context.log.append(piece.into()).await?),
                false => self.send(&piece).await?,
            }
            self.has_written = true;
        }
        self.since = self.context.clock.monotonic();
        self.memory.set(self.buffer.size_bytes);
        Ok(())
    }

    async fn send(&mut self, piece: &str) -> Result<()> {
        let (changes, control) = (changes(piece.as_bytes())?, CommitControl::default());
        let (link, table) = (&self.link, &self.table);
        let batches = Vec::from_iter(changes.chunks(link.settings.batch_items).map(Ok));
        let write = |batch| write_batch(link, table, batch, &control);
        stream::iter(batches).try_for_each_concurrent(link.settings.requests, write).await?;
        if let Some(text) = control.warning() {
            self.context.gauges.warn(UNREACHABLE, text);
        }
        Ok(())
    }
}

async fn look(link: &Link, context: &SinkContext, known_id: Option<&str>) -> Result<Table> {
    let table = link.describe(&CommitControl::default()).await?;
    table.check_id(&link.settings, known_id)?;
    table.check(&link.settings, &context.input)?;
    Ok(table)
}

/// Sends a batch, and then what DynamoDB has left of it, until nothing is left.
async fn write_batch(
    link: &Link,
    table: &Table,
    batch: &[Change<'_>],
    control: &CommitControl,
) -> Result<()> {
    let mut requests = Vec::with_capacity(batch.len());
    for change in batch {
        requests.push(match change {
            Change::Put(item) | Change::Replace(item) => {
                format!(r#"{{"PutRequest":{{"Item":{}}}}}"#, table.without_null_keys(item)?)
            }
            Change::Delete(key) => format!(r#"{{"DeleteRequest":{{"Key":{key}}}}}"#),
        });
    }
    let (mut left, mut tries) = (format!("{{{}:[{}]}}", link.name, requests.join(",")), 0);
    drop(requests);
    loop {
        let answer = link.ask("BatchWriteItem", format!(r#"{{"RequestItems":{left}}}"#), control).await?;
        let answer: serde_json::Value = parse(&answer.map_err(|error| link.failure(error))?)?;
        let unprocessed = &answer["UnprocessedItems"];
        if unprocessed.as_object().is_none_or(|tables| tables.values().all(|items| items[0].is_null())) {
            return Ok(());
        }
        (left, tries) = (unprocessed.to_string(), tries + 1);
        link.wait(tries, "it leaves items unprocessed; raise its capacity", control).await;
    }
}

#[async_trait]
impl Collector for Writer {
    const BAD_RECORD: &'static str = BAD_RECORD;

    fn collect(&mut self, intake: &mut Intake<'_>) -> Result<()> {
        let items = Items::new(&intake.batch.records, &self.table, &self.link.settings)?;
        let (mut key, mut item) = (String::new(), String::new());
        while let Some((row, kind)) = intake.current() {
            if kind == ChangeKind::UpdateBefore {
                intake.settle_row(Ok(()))?;
                continue;
            }
            let taken = items
                .key(row, &mut key)
                .and_then(|()| if kind.is_addition() { items.item(row, &mut item) } else { Ok(()) })
                .map(|()| self.buffer.change(&key, &item, kind));
            intake.settle_row(taken)?;
            // A join updates by a delete and an insert.
            if kind != ChangeKind::Delete && self.is_full() {
                break;
            }
        }
        Ok(())
    }

    async fn look_again(&mut self) -> Result<()> {
        let known = self.has_written.then(|| self.table.id());
        self.table = look(&self.link, &self.context, known.as_deref()).await?;
        Ok(())
    }

    async fn hand_on_if_due(&mut self) -> Result<()> {
        if self.is_full() || self.is_due() { self.hand_on().await } else { Ok(()) }
    }
}

#[async_trait]
impl ChangeWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        if self.buffer.key_count() == 0 {
            self.since = self.context.clock.monotonic();
        }
        // An index that refuses a row may have been removed.
        let is_sure = !self.table.has_indexes();
        let bad = intake::take_rows(self, &batch, is_sure).await?;
        self.memory.set(self.buffer.size_bytes);
        Ok(bad)
    }

    async fn flush(&mut self) -> Result<()> {
        if self.link.settings.writes_ahead { Ok(()) } else { self.hand_on().await }
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        // Exactly once, it is the publisher that notices a changed table.
        if !self.link.settings.writes_ahead {
            self.look_again().await?;
        }
        self.hand_on().await?;
        let (place, id, mut prepared) =
            (self.link.settings.place(), self.table.id(), PreparedOutput::default());
        if self.has_written {
            prepared.tables.push(target::save(&place, &id)?);
        }
        if !self.written_ahead.is_empty() {
            let description = Value::from([("table", Value::Text(place)), ("id", Value::Text(id))]);
            prepared
                .items
                .push(PreparedItem { description, pieces: std::mem::take(&mut self.written_ahead) });
        }
        Ok(prepared)
    }

    async fn abort(&mut self) {
        (self.buffer, self.written_ahead) = Default::default();
        self.memory.set(0);
    }
}
