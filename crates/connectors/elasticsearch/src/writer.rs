//! Collects the rows of a subtask as pieces. Exactly once they are written ahead; otherwise they are sent.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, ChangeKind, Settings, Value};
use weir_formats::spelling::Spelled;
use weir_formats::{Encode, json};
use weir_operator_api::{
    BadRecord, BufferShare, CommitControl, OperatorError, OutputPiece, PreparedItem, PreparedOutput, Result,
    SinkContext, SinkCut, SinkWriter, target,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::bulk::{DOCUMENT, Sender};
use crate::client::UNAVAILABLE;
use crate::document::whole_columns;
use crate::halves::Halves;
use crate::id::Ids;
use crate::inspect::PATIENCE;
use crate::piece::{self, Buffer};
use crate::settings::{Layout, SinkSettings};

const BAD_RECORD: &str = "bad-record-search";
/// How much is collected before it is handed on.
const PIECE_BYTES: usize = 8 << 20;
/// How often an idle writer without a flush interval looks for lone halves.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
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
    halves: Halves,
    /// Since when the time counts for the halves, which it does not while the writer waits for others.
    listens_since: Duration,
    /// The indexes to check at the next cut.
    names: BTreeSet<String>,
    has_rows: bool,
}

impl Writer {
    pub async fn open(context: SinkContext) -> Result<Writer> {
        let SinkContext { job, uid, subtask, token, input, settings, clock, .. } = &context;
        let layout = Layout::read(&Settings::new("", settings), input);
        let columns =
            Vec::from_iter((0..input.fields().len()).filter(|at| input.field(*at).name() != CHANGE_COLUMN));
        let own = format!("{job} {uid} {subtask:?} {token:?} {}", clock.wall_unix_us());
        let mut sender = Sender::open(SinkSettings::of(settings), Arc::clone(clock)).await?;
        let (targets, place) = (sender.targets.get_mut(), sender.settings.place());
        let saved = Vec::from_iter(context.restored.chunks(1).filter_map(|of| target::saved_id(of, &place)));
        saved.iter().for_each(|pins| targets.restore(pins, &sender.settings));
        targets.deletes = is_changing(input);
        let has_rows = !saved.is_empty();
        let mut writer = Writer {
            encoder: layout.spelling.json(&input.project(&columns)?),
            id_prefix: format!("{:016x}", xxh3_64(own.as_bytes())),
            id_count: 0,
            buffer: Buffer::default(),
            memory: context.memory.buffer(),
            since: Duration::ZERO,
            written_ahead: Vec::new(),
            halves: Halves::restore(&context, &sender.settings)?,
            listens_since: Duration::ZERO,
            names: BTreeSet::from_iter(sender.settings.fixed_index().filter(|_| has_rows).map(str::to_owned)),
            has_rows,
            context,
            layout,
            columns,
            sender,
        };
        writer.look().await?;
        Ok(writer)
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
        self.listens_since = self.context.clock.monotonic();
        Ok(pins)
    }

    fn count_time(&mut self) {
        let now = self.context.clock.monotonic();
        self.halves.now.listened += now.saturating_sub(std::mem::replace(&mut self.listens_since, now));
    }

    fn collect(&mut self, batch: &Batch) -> Result<Vec<BadRecord>> {
        let (Layout { key, index, delimiter, .. }, gauges) = (&self.layout, &self.context.gauges);
        let (rows, kinds, mut documents) = (&batch.records, batch.changes(), Vec::new());
        self.encoder.rows(&rows.project(&self.columns)?, &mut documents)?;
        let (mut ids, whole) = (Ids::new(rows, key, delimiter)?, whole_columns(rows));
        let name_index = index.namer(rows, self.context.clock.wall_unix_us())?;
        let (mut id, mut index, mut bad) = (Vec::new(), String::new(), Vec::new());
        let mut hashes = Vec::new();
        let retracts = |kind: &i8| ChangeKind::from_i8(*kind).is_some_and(|kind| !kind.is_addition());
        if kinds.is_some_and(|kinds| kinds.values().iter().any(retracts)) {
            hash_columns(rows.project(key)?.columns(), &mut hashes)
                .map_err(|error| OperatorError::user("sink-state", error.to_string()))?;
        }
        self.halves.now.rows += rows.num_rows() as u64;
        for (row, document) in piece::lines(&documents).enumerate() {
            let kind =
                kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(row))).unwrap_or(ChangeKind::Insert);
            id.clear();
            index.clear();
            let taken = name_index(row, &mut index).and_then(|()| {
                if key.is_empty() {
                    self.id_count += 1;
                    _ = write!(id, "{}{:012x}", self.id_prefix, self.id_count);
                    self.buffer.append(&String::from_utf8_lossy(&id), &index, document);
                } else {
                    ids.write(row, &mut id)?;
                    let noted = whole(row).map(|note| [document, &note].concat());
                    // The buffer lets a new document cover this delete, so the fields of others stay.
                    if let Some(half) = self.halves.release(&id)
                        && (half.index != index || half.is_delete || kind != ChangeKind::UpdateAfter)
                    {
                        self.buffer.set(&id, &half.index, &[]);
                    }
                    if let Some((rival, index)) = self.halves.release_rival(&id) {
                        self.buffer.set(&rival, &index, &[]);
                    }
                    match kind {
                        ChangeKind::UpdateBefore => self.halves.hold(&id, &index, hashes[row], false),
                        ChangeKind::Delete if self.sender.settings.merges => {
                            self.halves.hold(&id, &index, hashes[row], true)
                        }
                        ChangeKind::Delete => self.buffer.set(&id, &index, &[]),
                        _ => self.buffer.set(&id, &index, noted.as_deref().unwrap_or(document)),
                    }
                }
                Ok(())
            });
            // A row that could not be written need not be deleted.
            if let (Err(reason), true) = (taken, kind.is_addition()) {
                if kind == ChangeKind::UpdateAfter {
                    gauges.warn("update-refused", MOVE_REFUSED);
                }
                bad.push(BadRecord::of_row((BAD_RECORD, reason), Some(document), batch.source_record(row)));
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

    /// Makes deletes of the halves whose second does not come. After a mass delete, they fill many pieces.
    async fn delete_lone(&mut self, is_end: bool) -> Result<()> {
        self.count_time();
        let mut unsent = self.context.memory.buffer();
        let (held_bytes, lone) = (self.halves.size_bytes, self.halves.lone(is_end));
        unsent.set(held_bytes - self.halves.size_bytes);
        for (id, index) in lone {
            self.buffer.set(&id, &index, &[]);
            if self.buffer.size_bytes() >= PIECE_BYTES {
                self.hand_on().await?;
            }
        }
        Ok(())
    }

    async fn hand_on(&mut self) -> Result<()> {
        self.memory.set(3 * self.buffer.size_bytes() + self.halves.size_bytes);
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
        self.listens_since = self.since;
        self.memory.set(self.halves.size_bytes);
        Ok(())
    }
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.count_time();
        if self.buffer.row_count == 0 {
            self.since = self.context.clock.monotonic();
        }
        let bad = self.collect(&batch)?;
        self.memory.set(self.buffer.size_bytes() + self.halves.size_bytes);
        self.flush().await.map(|()| bad)
    }

    async fn flush(&mut self) -> Result<()> {
        self.delete_lone(false).await?;
        if self.is_due() { self.hand_on().await } else { Ok(()) }
    }

    fn idle_flush_interval(&self) -> Option<Duration> {
        let SinkSettings { writes_ahead, flush_interval, .. } = self.sender.settings;
        let interval = if flush_interval.is_zero() { SWEEP_INTERVAL } else { flush_interval / 4 };
        (!writes_ahead).then(|| interval.max(Duration::from_millis(10)))
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        self.delete_lone(cut == SinkCut::End).await?;
        self.hand_on().await?;
        let pins = self.look().await?;
        let (index, place) = (&self.sender.settings.index, self.sender.settings.place());
        let mut tables = Vec::from_iter(self.halves.save(index)?);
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
        (self.buffer, self.halves, self.written_ahead) = Default::default();
        self.memory.set(0);
    }
}
