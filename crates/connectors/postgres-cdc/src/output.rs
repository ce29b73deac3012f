//! Collects rows into batches, and hands them and bad records to the reader, each with the position after it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use weir_connector_api::{BadRecord, BufferShare, OperatorError, ReaderContext, Result, SourceEvent};
use weir_connector_kit::shared_log::Member;
use weir_core::{ChangeKind, CheckpointId, Clock};
use weir_postgres::cdc::{ChangeRows, MetadataField, QUEUED_STEPS_MAX, RowOrigin};
use weir_postgres::values::RowDecoder;

use crate::follower::SourceTable;
use crate::log::{SlotLog, lock};
use crate::position::{Key, Position};
use crate::settings::SourceSettings;
use crate::wire::{READ_BYTES, Row};

/// Error code of a row with a value that its declared column cannot hold.
pub const BAD_VALUE: &str = "bad-record-postgres-cdc";

/// What the reader gets.
pub struct Step {
    /// `None` if only the position has moved.
    pub event: Option<SourceEvent>,
    pub table: Arc<SourceTable>,
    /// Its position after the event.
    pub position: Position,
}

/// What the outputs of all tables of a source share.
pub struct Outlet {
    batch_rows: usize,
    /// Longest wait of a row for its batch to fill.
    pub flush_interval: Duration,
    clock: Arc<dyn Clock>,
    memory: Mutex<BufferShare>,
    steps: mpsc::Sender<Step>,
}

/// The rows of a table that are not handed over yet.
pub struct Output {
    /// The position after these rows. Its users move it as they add some.
    pub position: Position,
    pub rows: ChangeRows<()>,
    settings: Arc<SourceSettings>,
    table: Arc<SourceTable>,
    outlet: Arc<Outlet>,
}

impl Outlet {
    /// One that leads to the reader of `steps`.
    pub fn new(context: &ReaderContext, steps: mpsc::Sender<Step>) -> Outlet {
        Outlet {
            batch_rows: context.batch_rows,
            flush_interval: context.flush_interval,
            clock: Arc::clone(&context.clock),
            memory: Mutex::new(context.memory.buffer()),
            steps,
        }
    }

    /// Waits until the task has sent its barrier behind all rows that were handed over.
    pub async fn wait_at(&self, member: &Member<SlotLog>, cut: CheckpointId) {
        member.wait_at(cut, &self.steps).await;
    }
}

impl Output {
    /// An empty output at the default position.
    pub fn new(table: Arc<SourceTable>, outlet: Arc<Outlet>) -> Result<Output> {
        let settings = Arc::clone(&table.dialer.settings);
        // Weir 0.1, which stored no stamps, refused inexact values. Such rows must not be retracted.
        let decoder = match table.submission.identity.stamps.is_empty() && !settings.is_upsert {
            true => RowDecoder::new(&settings.fields),
            false => RowDecoder::for_job(&settings.fields, &settings.times, &settings.key),
        };
        let decoder = decoder.map_err(OperatorError::internal)?;
        let schema = Arc::clone(&settings.schema);
        let clock = Arc::clone(&outlet.clock);
        let rows = ChangeRows::new(decoder, schema, settings.metadata.clone(), clock, outlet.batch_rows);
        Ok(Output { position: Position::default(), rows, settings, table, outlet })
    }

    /// The values of a row's key, which follow those of the declared columns.
    pub fn key_of(&self, row: &Row) -> Key {
        let values = row[self.settings.fields.len()..].iter();
        values.map(|value| String::from_utf8_lossy(value.as_deref().unwrap_or_default()).into()).collect()
    }

    /// Adds a row, or returns it as a bad record.
    pub fn push(&mut self, kind: ChangeKind, row: &Row, commit_unix_us: i64) -> Option<BadRecord> {
        let origin = RowOrigin { kind, table: (), commit_us: commit_unix_us };
        let reason = self.rows.push(origin, row.iter().map(Option::as_deref)).err()?;
        Some(self.bad_record(kind, row, &reason))
    }

    /// Hands over the position, with the rows if there are any. Waits under backpressure.
    pub async fn flush(&mut self) -> Result<()> {
        if self.rows.row_count() == 0 {
            return self.send(None).await;
        }
        let batch = self.rows.take_batch(|(), field| match field {
            MetadataField::Database => self.settings.server.database.as_str(),
            MetadataField::Schema => self.settings.table.schema.as_deref().unwrap_or_default(),
            _ => self.settings.table.name.as_str(),
        })?;
        // As if the queue were full of such batches, with one more being built from what was read.
        lock(&self.outlet.memory).set((QUEUED_STEPS_MAX + 2) * batch.size_bytes() + 2 * READ_BYTES);
        self.send(Some(SourceEvent::Batch(batch))).await
    }

    /// Hands over the rows, and then bad records. `pass` moves the position past those.
    pub async fn reject(&mut self, bad: Vec<BadRecord>, pass: impl FnOnce(&mut Position)) -> Result<()> {
        if self.rows.row_count() > 0 {
            self.flush().await?;
        }
        pass(&mut self.position);
        self.send(Some(SourceEvent::Bad(bad))).await
    }

    async fn send(&mut self, event: Option<SourceEvent>) -> Result<()> {
        let step = Step { event, table: Arc::clone(&self.table), position: self.position.clone() };
        self.outlet.steps.send(step).await.map_err(|_| OperatorError::internal("the reader is gone"))
    }

    fn bad_record(&self, kind: ChangeKind, row: &Row, reason: &str) -> BadRecord {
        let values = row.iter().map(|value| value.as_deref().map(String::from_utf8_lossy).into());
        let names = self.settings.fields.iter().map(|field| field.name().clone());
        let which = if kind.is_addition() { "a new row" } else { "an old row" };
        BadRecord {
            code: BAD_VALUE,
            message: format!("{which}: {reason}"),
            source: Some(self.settings.table.to_string()),
            position: None,
            original: Some(serde_json::Value::Object(names.zip(values).collect()).to_string()),
            refused: None,
        }
    }
}
