//! Collects the rows of a subtask as pieces. Exactly once they are written ahead; otherwise they are sent.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weir_connector_api::{
    BadRecord, BufferShare, CommitControl, OutputPiece, PreparedItem, PreparedOutput, Result, SinkContext,
    SinkCut, SinkWriter, target,
};
use weir_connector_kit::change_buffer::{ChangeBuffer, ChangeWriter, Refusal, TargetKind};
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::{Batch, ChangeKind, Settings, Value};
use weir_formats::spelling::Spelled;
use weir_formats::{Encode, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::bulk::{DOCUMENT, Sender};
use crate::client::UNAVAILABLE;
use crate::document::whole_columns;
use crate::id::Ids;
use crate::inspect::PATIENCE;
use crate::migrate;
use crate::piece::{self, Buffer};
use crate::settings::{Layout, SinkSettings};

pub const BAD_RECORD: &str = "bad-record-search";
/// How much is collected before it is handed on.
const PIECE_BYTES: usize = 8 << 20;
const MOVE_REFUSED: &str = "an update has moved a row to an id or index that cannot be written, so the \
                            row has no document: see the dead letters of the sink";

/// The writer of a subtask.
pub struct Writer {
    context: SinkContext,
    layout: Layout,
    /// The positions of the columns of a document.
    columns: Vec<usize>,
    encoder: Spelled<json::Encoder>,
    /// For rows without a key: what the ids of this writer alone begin with, and how many it has given.
    id_prefix: String,
    id_count: u64,
    buffer: Buffer,
    memory: BufferShare,
    /// Since when the buffer waits.
    since: Duration,
    written_ahead: Vec<Arc<dyn OutputPiece>>,
    sender: Sender,
    /// The indexes to check at the next cut.
    names: BTreeSet<String>,
    has_rows: bool,
}

impl Writer {
    pub async fn open(settings: SinkSettings, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let SinkContext { job, uid, subtask, token, input, clock, .. } = &context;
        let layout = Layout::read(&Settings::new("", &context.settings), input);
        let columns =
            Vec::from_iter((0..input.fields().len()).filter(|at| input.field(*at).name() != CHANGE_COLUMN));
        let own = format!("{job} {uid} {subtask:?} {token:?} {}", clock.wall_unix_us());
        let mut sender = Sender::open(settings, Arc::clone(clock)).await?;
        let (targets, place) = (sender.targets.get_mut(), sender.settings.place());
        let saved = Vec::from_iter(context.restored.chunks(1).filter_map(|of| target::saved_id(of, &place)));
        saved.iter().for_each(|pins| targets.restore(pins, &sender.settings));
        targets.deletes = is_changing(input);
        let has_rows = !saved.is_empty();
        let key = Vec::from_iter(layout.key.iter().map(|column| input.field(*column).name().clone()));
        let target_kind = if sender.settings.merges && !sender.settings.writes_ahead {
            TargetKind::SharedLiveTable
        } else {
            TargetKind::table(sender.settings.writes_ahead)
        };
        let changes = ChangeBuffer::partitioned(&context, &key, target_kind)?;
        let mut writer = Writer {
            encoder: layout.spelling.json(&input.project(&columns)?),
            id_prefix: format!("{:016x}", xxh3_64(own.as_bytes())),
            id_count: 0,
            buffer: migrate::unsent_deletes(&context, &sender.settings)?,
            memory: context.memory.buffer(),
            since: Duration::ZERO,
            written_ahead: Vec::new(),
            names: BTreeSet::from_iter(sender.settings.fixed_index().filter(|_| has_rows).map(str::to_owned)),
            has_rows,
            context,
            layout,
            columns,
            sender,
        };
        writer.look().await?;
        // The server refuses documents, not this writer, and it has no setting to go on after a stop.
        Ok(changes.ignoring_refused_updates().before(writer))
    }

    /// Checks and pins the indexes that have had rows, and returns their pins. A server that is away holds
    /// up no checkpoint: the publisher checks too.
    async fn look(&mut self) -> Result<String> {
        let Sender { targets, client, settings, .. } = &mut self.sender;
        let targets = targets.get_mut();
        targets.renew(settings);
        let is_checked = tokio::select! {
            learnt = targets.learn(client, settings, &self.names) => match learnt {
                Err(error) if error.code == UNAVAILABLE => false,
                other => other.map(|()| true)?,
            },
            () = self.context.clock.sleep(PATIENCE) => false,
        };
        let pins = targets.save(|name| self.names.contains(name));
        // The first publication may have to create a fixed index.
        self.names.retain(|name| !is_checked || settings.fixed_index().is_some() && targets.is_missing(name));
        Ok(pins)
    }

    fn collect(&mut self, batch: &Batch) -> Result<Vec<Refusal>> {
        let (Layout { key, index, delimiter, .. }, gauges) = (&self.layout, &self.context.gauges);
        let (rows, kinds, mut documents) = (&batch.records, batch.changes(), Vec::new());
        self.encoder.rows(&rows.project(&self.columns)?, &mut documents)?;
        let (mut ids, whole) = (Ids::new(rows, key, delimiter)?, whole_columns(rows));
        let name_index = index.namer(rows, self.context.clock.wall_unix_us())?;
        let (mut id, mut index, mut bad) = (Vec::new(), String::new(), Vec::new());
        // The id and index of the old row of an update.
        let mut old_place: Option<(Vec<u8>, String)> = None;
        for (row, document) in piece::lines(&documents).enumerate() {
            let kind =
                kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(row))).unwrap_or(ChangeKind::Insert);
            id.clear();
            index.clear();
            let moved_from = old_place.take();
            let taken = name_index(row, &mut index).and_then(|()| {
                if key.is_empty() {
                    self.id_count += 1;
                    _ = write!(id, "{}{:012x}", self.id_prefix, self.id_count);
                    self.buffer.append(&String::from_utf8_lossy(&id), &index, document);
                } else {
                    ids.write(row, &mut id)?;
                    let noted = whole(row).map(|note| [document, &note].concat());
                    match kind {
                        ChangeKind::UpdateBefore => old_place = Some((id.clone(), index.clone())),
                        ChangeKind::Delete => self.buffer.set(&id, &index, &[]),
                        _ => self.buffer.set(&id, &index, noted.as_deref().unwrap_or(document)),
                    }
                }
                Ok(())
            });
            // No later change would name the old index, so its document goes even if the new one is refused.
            if let Some((id, left)) = moved_from.filter(|(_, left)| *left != index || taken.is_err()) {
                self.buffer.set(&id, &left, &[]);
            }
            // A row that could not be written need not be deleted.
            if let (Err(reason), true) = (taken, kind.is_addition()) {
                if kind == ChangeKind::UpdateAfter {
                    gauges.warn("update-refused", MOVE_REFUSED);
                }
                let record =
                    BadRecord::of_row((BAD_RECORD, reason), Some(document), batch.source_record(row));
                bad.push(Refusal { row, record });
            }
        }
        Ok(bad)
    }

    fn is_due(&self) -> bool {
        let SinkSettings { writes_ahead, bulk_actions, bulk_bytes, in_flight, flush_interval, .. } =
            self.sender.settings;
        let (size, waited) =
            (self.buffer.size_bytes(), self.context.clock.monotonic().saturating_sub(self.since));
        // Without a timer, rows must not wait for more than one request.
        let requests = if flush_interval.is_zero() { 1 } else { in_flight };
        let is_full = self.buffer.row_count / requests >= bulk_actions || size / requests >= bulk_bytes;
        let is_late = !flush_interval.is_zero() && waited >= flush_interval;
        size >= PIECE_BYTES || !writes_ahead && (is_full || is_late)
    }

    async fn hand_on(&mut self) -> Result<()> {
        self.memory.set(3 * self.buffer.size_bytes());
        let piece = self.buffer.take();
        self.has_rows |= !piece.is_empty();
        match self.sender.settings.fixed_index() {
            Some(index) if !piece.is_empty() => _ = self.names.insert(index.to_owned()),
            None if self.sender.settings.writes_ahead => {
                self.names.extend(piece::index_names(&piece::read(&piece)?))
            }
            _ => {}
        }
        if !self.sender.settings.writes_ahead {
            let control = CommitControl::default();
            self.sender.send(piece::read(&piece)?, &control).await?;
            self.sender.settle(&control).await?;
            control.warning().inspect(|text| self.context.gauges.warn(DOCUMENT, text));
        } else if !piece.is_empty() {
            self.written_ahead.push(self.context.log.append(piece).await?);
        }
        self.since = self.context.clock.monotonic();
        self.memory.set(0);
        Ok(())
    }
}

#[async_trait]
impl ChangeWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        if self.buffer.row_count == 0 {
            self.since = self.context.clock.monotonic();
        }
        let bad = self.collect(&batch)?;
        self.memory.set(self.buffer.size_bytes());
        self.flush().await.map(|()| bad)
    }

    async fn flush(&mut self) -> Result<()> {
        if self.is_due() { self.hand_on().await } else { Ok(()) }
    }

    fn idle_flush_interval(&self) -> Option<Duration> {
        let SinkSettings { writes_ahead, flush_interval, .. } = self.sender.settings;
        let is_timed = !writes_ahead && !flush_interval.is_zero();
        is_timed.then(|| (flush_interval / 4).max(Duration::from_millis(10)))
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        self.hand_on().await?;
        let pins = self.look().await?;
        let (index, place) = (&self.sender.settings.index, self.sender.settings.place());
        let mut tables = Vec::new();
        if self.has_rows {
            tables.push(target::save(&place, &self.sender.targets.get_mut().save(|_| true))?);
        }
        let parts = [("index", index.clone()), ("place", place), ("pins", pins)];
        let description = Value::from(parts.map(|(name, text)| (name, Value::Text(text))));
        let item = PreparedItem { description, pieces: std::mem::take(&mut self.written_ahead) };
        let items = Vec::from_iter(Some(item).filter(|item| !item.pieces.is_empty()));
        Ok(PreparedOutput { items, values: Vec::new(), tables })
    }

    async fn abort(&mut self) {
        (self.buffer, self.written_ahead) = Default::default();
        self.memory.set(0);
    }
}
