//! Collects the rows of a subtask as pieces. Exactly once, they are written ahead and the database is only
//! asked for its table. At least once, each flush is a transaction.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::Fields;
use async_trait::async_trait;
use bytes::Bytes;
use weir_connector_api::{
    BufferShare, CommitControl, OutputPiece, PreparedItem, PreparedOutput, Result, SinkContext, SinkCut,
    SinkWriter,
};
use weir_connector_kit::change_buffer::{ChangeBuffer, ChangeWriter, Refusal, TargetKind};
use weir_connector_kit::intake::{self, Collector, Intake};
use weir_core::batch::AGAIN_KEY;
use weir_core::{Batch, ChangeKind};

use crate::apply::{Applier, Patience, Try};
use crate::buffer::{Buffer, Order};
use crate::encode::{Digits, Encoder, Style};
use crate::history::identity;
use crate::link::{Link, Retries};
use crate::own_table::REJECTS;
use crate::piece::{Changes, description};
use crate::preflight;
use crate::respelled::SparingWriter;
use crate::sink::{SinkSettings, written};
use crate::table::{Target, names};
use crate::watch::Watch;

/// Error code of a row that a table cannot hold, or a declared type.
pub const BAD_RECORD: &str = "bad-record-jdbc";
/// How much is collected before it is handed on.
const BUFFER_BYTES: usize = 4 << 20;

/// The writer of a subtask.
pub struct Writer {
    settings: SinkSettings,
    context: SinkContext,
    fields: Fields,
    target: Target,
    buffer: Buffer,
    memory: BufferShare,
    /// When the oldest row of the buffer came.
    since: Duration,
    watch: Watch,
    /// At least once: whether rows were committed since the last cut.
    has_committed: bool,
    written_ahead: Vec<Arc<dyn OutputPiece>>,
    /// The connection between transactions, and between looks at the table.
    idle: Option<Link>,
    /// At least once: the table of rejects.
    rejects: Option<Target>,
}

impl Writer {
    /// Reads what the table can hold.
    pub async fn open(settings: SinkSettings, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let fields = written(&context.input);
        let mut link = Link::open(&settings.address).await?;
        let target = preflight::target(&mut link, &settings, &fields).await?;
        let watch = Watch::open(link, &target.table, &settings, &context).await?;
        if settings.is_ordered.is_none() && context.parallelism > 1 && target.merges_keys() {
            tracing::warn!(
                table = target.table.quoted,
                "the changes of equal keys have no order: submit the job again"
            );
        }
        let target_kind = TargetKind::table(settings.slots.is_some());
        let mut changes = ChangeBuffer::partitioned(&context, &settings.key, target_kind)?;
        if settings.is_ordered == Some(true) {
            changes = changes.in_one_subtask();
        }
        let is_corrected = context.input.metadata().contains_key(AGAIN_KEY);
        let sparing = is_corrected.then(|| (settings.clone(), target.clone(), context.memory.buffer()));
        let writer = changes.before(Writer {
            buffer: Buffer::new(order(&settings, &target)),
            memory: context.memory.buffer(),
            settings,
            context,
            fields,
            target,
            since: Duration::ZERO,
            watch,
            has_committed: false,
            written_ahead: Vec::new(),
            idle: None,
            rejects: None,
        });
        Ok(match sparing {
            Some((settings, target, memory)) => {
                Box::new(SparingWriter::new(writer, settings, target, memory))
            }
            None => writer,
        })
    }

    async fn look(&mut self) -> Result<()> {
        let mut link = match self.idle.take() {
            Some(link) => link,
            None => Link::open(&self.settings.address).await?,
        };
        let target = preflight::target(&mut link, &self.settings, &self.fields).await?;
        self.settings.history().check(&target.table, Some(self.target.table.id.as_str()))?;
        (self.target, self.idle) = (target, Some(link));
        Ok(())
    }

    fn is_full(&self) -> bool {
        let SinkSettings { slots, flush_rows, .. } = self.settings;
        let has_its_rows = slots.is_none() && flush_rows > 0 && self.buffer.row_count >= flush_rows;
        has_its_rows || self.buffer.size_bytes() >= BUFFER_BYTES
    }

    fn is_due(&self) -> bool {
        let SinkSettings { slots, flush_interval, .. } = self.settings;
        let waited = self.context.clock.monotonic().saturating_sub(self.since);
        slots.is_none() && !flush_interval.is_zero() && waited >= flush_interval
    }

    async fn hand_on(&mut self) -> Result<()> {
        self.memory.set(2 * self.buffer.size_bytes());
        self.watch.look(None, &self.target.table, &self.settings, &self.context).await?;
        self.watch.has_written |= self.buffer.row_count > 0;
        let empty = Buffer::new(order(&self.settings, &self.target));
        let pieces = std::mem::replace(&mut self.buffer, empty).into_pieces();
        if self.settings.slots.is_some() {
            for piece in pieces {
                self.written_ahead.push(self.context.log.append(piece).await?);
            }
        } else if !pieces.is_empty() {
            self.commit(&pieces).await?;
            self.has_committed = true;
        }
        self.memory.set(0);
        Ok(())
    }

    async fn commit(&mut self, pieces: &[Bytes]) -> Result<()> {
        let (mut retries, mut patience) = (Retries::new(self.settings.retries), Patience::default());
        loop {
            match self.try_once(pieces, patience.next).await {
                Ok(()) if patience.is_done() => return Ok(()),
                Ok(()) => {}
                Err(error) if patience.awaits(&error).is_some() => {
                    patience.wait(&self.settings, false, self.context.clock.as_ref()).await;
                }
                Err(error) => retries.after(error, self.context.clock.as_ref()).await?,
            }
        }
    }

    async fn begin(&mut self) -> Result<Link> {
        // The server may have closed an idle connection, which must not count as a try.
        if let Some(mut link) = self.idle.take()
            && self.settings.rejects == self.rejects.is_some()
            && link.begin().await.is_ok()
        {
            return Ok(link);
        }
        let mut link = Link::open(&self.settings.address).await?;
        if self.settings.rejects {
            self.rejects = Some(REJECTS.beside(&mut link, &self.target.table).await?);
        }
        link.begin().await?;
        Ok(link)
    }

    async fn try_once(&mut self, pieces: &[Bytes], kind: Try) -> Result<()> {
        let (mut link, control) = (self.begin().await?, CommitControl::default());
        if let Some(zone) = self.settings.address.zone() {
            link.set_zone(zone, self.context.clock.as_ref()).await?;
        }
        let mut applier = Applier::new(&self.target, self.rejects.as_ref(), &control, kind);
        for piece in pieces {
            applier.apply(&mut link, Changes::read(piece)?).await?;
        }
        applier.finish(&mut link).await?;
        link.commit().await?;
        self.idle = Some(link);
        Ok(())
    }
}

/// A job without the setting may have publishers that know no logs.
fn order(settings: &SinkSettings, target: &Target) -> Order {
    if settings.is_ordered == Some(true) && target.ties_rows() {
        Order::Changes
    } else if target.merges_keys() {
        Order::Keys
    } else {
        Order::Any
    }
}

#[async_trait]
impl Collector for Writer {
    const BAD_RECORD: &'static str = BAD_RECORD;

    fn collect(&mut self, intake: &mut Intake<'_>) -> Result<()> {
        let batch = intake.batch;
        let styled = self.fields.iter().zip(&self.target.columns).enumerate().filter_map(
            |(index, (field, column))| {
                let digits = if self.target.key.contains(&index) { Digits::Key } else { Digits::Value };
                let style = Style { digits, shift: self.settings.address.times.of(field.name()) };
                Some((column, batch.records.column_by_name(field.name())?.as_ref(), style))
            },
        );
        let columns: Vec<_> = styled.collect();
        let keys = Encoder::new(self.target.key.iter().map(|index| columns[*index]));
        let rows = Encoder::new(columns);
        let (mut key, mut line) = (Vec::new(), Vec::new());
        if self.buffer.row_count == 0 {
            self.since = self.context.clock.monotonic();
        }
        let has_deletes =
            batch.changes().is_some_and(|kinds| kinds.values().contains(&(ChangeKind::Delete as i8)));
        while let Some((row, kind)) = intake.current() {
            let printed = if kind == ChangeKind::UpdateBefore {
                Ok(())
            } else if self.target.key.is_empty() {
                self.buffer.insert(|out| rows.line(row, out))
            } else {
                key.clear();
                line.clear();
                keys.line(row, &mut key)
                    .and_then(|()| if kind.is_addition() { rows.line(row, &mut line) } else { Ok(()) })
                    .map(|()| {
                        self.watch.note(&key, kind.is_addition());
                        self.buffer.change(&key, &line);
                    })
            };
            intake.settle_row(printed)?;
            // A join updates by deletes and later inserts of the batch, which belong in one transaction.
            if self.is_full() && !has_deletes {
                break;
            }
        }
        Ok(())
    }

    async fn look_again(&mut self) -> Result<()> {
        let mut retries = Retries::new(self.settings.retries + u32::from(self.idle.is_some()));
        while let Err(error) = self.look().await {
            retries.after(error, self.context.clock.as_ref()).await?;
        }
        Ok(())
    }

    async fn hand_on_if_due(&mut self) -> Result<()> {
        if self.is_full() || self.is_due() { self.hand_on().await } else { Ok(()) }
    }
}

#[async_trait]
impl ChangeWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        let bad = intake::take_rows(self, &batch, false).await?;
        self.memory.set(self.buffer.reserved_bytes());
        Ok(bad)
    }

    async fn flush(&mut self) -> Result<()> {
        if self.settings.slots.is_none() { self.hand_on().await } else { Ok(()) }
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        if cut == SinkCut::End && self.watch.has_written {
            self.watch.due = Duration::ZERO;
        }
        self.hand_on().await?;
        // Exactly once, it is the publisher that notices a replaced table.
        if std::mem::take(&mut self.has_committed) && self.target.table.keeps_id {
            self.look_again().await?;
        }
        let (pieces, mut prepared) = (std::mem::take(&mut self.written_ahead), PreparedOutput::default());
        let (address, table) = (&self.settings.address, &self.target.table);
        if !pieces.is_empty() {
            let (identity, has_zone) = (identity(address, table), address.zone().is_some());
            let description = description(&names(&self.fields), &self.settings.key, identity, has_zone);
            prepared.items.push(PreparedItem { description, pieces });
        }
        prepared.tables.extend(self.watch.save(table, &self.settings)?);
        Ok(prepared)
    }

    async fn abort(&mut self) {
        (self.buffer, self.written_ahead, self.idle) = (Buffer::default(), Vec::new(), None);
        self.memory.set(0);
    }
}
