//! Collects the rows of a subtask as pieces. Exactly once, they are written ahead and the database is only
//! asked for its table. At least once, each flush is a transaction.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::Fields;
use async_trait::async_trait;
use bytes::Bytes;
use weir_connector_kit::intake::{self, Collector, Intake};
use weir_connector_kit::split_updates::SplitUpdates;
use weir_core::{Batch, ChangeKind};
use weir_operator_api::{
    BadRecord, BufferShare, CommitControl, OutputPiece, PreparedItem, PreparedOutput, Result, SinkContext,
    SinkCut, SinkWriter,
};

use crate::apply::{Applier, Patience, Try};
use crate::buffer::{Buffer, Order};
use crate::encode::{Digits, Encoder, Style};
use crate::history::identity;
use crate::link::{Link, Retries};
use crate::own_table::REJECTS;
use crate::piece::{Changes, description};
use crate::preflight;
use crate::sink::{SinkSettings, written};
use crate::table::{Target, names};
use crate::watch::Watch;

/// Error code of a row that a table cannot hold, or a declared type.
pub const BAD_RECORD: &str = "bad-record-jdbc";
/// How much is collected before it is handed on.
const BUFFER_BYTES: usize = 4 << 20;
/// At least once: how long a buffer that is due waits for the second halves of updates, which may never come.
const HALVES_PATIENCE: Duration = Duration::from_secs(1);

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
    /// Since when the buffer waits for the second halves of updates.
    waiting_since: Option<Duration>,
    /// Whether the last row was the first half of an update.
    is_within_update: bool,
    split: SplitUpdates,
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
    pub async fn open(settings: SinkSettings, context: SinkContext) -> Result<Writer> {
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
        Ok(Writer {
            buffer: Buffer::new(order(&settings, &target)),
            memory: context.memory.buffer(),
            split: SplitUpdates::new(&context),
            settings,
            context,
            fields,
            target,
            since: Duration::ZERO,
            waiting_since: None,
            is_within_update: false,
            watch,
            has_committed: false,
            written_ahead: Vec::new(),
            idle: None,
            rejects: None,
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

    /// Whether the buffer ends after the last row, within a batch too. It waits for the second halves of
    /// updates: handed on alone, the first would delete its row, and with it the columns that the job does
    /// not write. But retractions must not grow without end.
    fn ends_here(&self) -> bool {
        match self.buffer.open_update_count {
            0 => self.is_full(),
            _ => self.buffer.size_bytes() >= 3 * BUFFER_BYTES,
        }
    }

    /// Whether the buffer ends with a batch. An update that changes its key, or of which a filter drops a
    /// half, stays open for ever. So the wait ends here, where the fewest other updates are open.
    fn ends_with_batch(&mut self) -> bool {
        let (SinkSettings { slots, flush_interval, .. }, now) =
            (&self.settings, self.context.clock.monotonic());
        let is_timed = slots.is_none() && !flush_interval.is_zero();
        let is_due = self.is_full() || (is_timed && now.saturating_sub(self.since) >= *flush_interval);
        if !is_due || self.buffer.open_update_count == 0 {
            return is_due;
        }
        let waited = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        let is_late = slots.is_none() && waited >= HALVES_PATIENCE;
        !self.is_within_update && (is_late || self.buffer.size_bytes() >= 2 * BUFFER_BYTES)
    }

    async fn hand_on(&mut self) -> Result<()> {
        self.memory.set(2 * self.buffer.size_bytes());
        self.waiting_since = None;
        self.watch.look(None, &self.settings, &self.context).await;
        self.watch.has_written |= self.buffer.row_count > 0;
        self.buffer.open_updates().for_each(|key| self.split.passed_on(key));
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
        while let Some((row, kind)) = intake.current() {
            let printed = if self.target.key.is_empty() {
                self.buffer.insert(|out| rows.line(row, out))
            } else {
                key.clear();
                line.clear();
                keys.line(row, &mut key)
                    .and_then(|()| if kind.is_addition() { rows.line(row, &mut line) } else { Ok(()) })
                    .map(|()| self.buffer.change(&key, &line, Some(kind)))
            };
            intake.settle(printed, &key, &mut self.split, || self.buffer.cancel_retraction(&key))?;
            self.is_within_update = kind == ChangeKind::UpdateBefore;
            // A delete may be the first half of an update too.
            if kind != ChangeKind::Delete && self.ends_here() {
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
        if self.ends_here() || self.ends_with_batch() { self.hand_on().await } else { Ok(()) }
    }
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let bad = intake::take(self, &batch, false).await?;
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
        prepared.tables.extend(self.split.cut()?);
        Ok(prepared)
    }

    async fn abort(&mut self) {
        (self.buffer, self.written_ahead, self.idle) = (Buffer::default(), Vec::new(), None);
        self.memory.set(0);
    }
}
