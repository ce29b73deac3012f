//! The sending end of one edge in one task: partitions batches by target and merges small ones, so that many
//! targets do not lead to small batches. The task calls it; it waits for credit of the channels.
//!
//! A watermark never overtakes rows. It may be sent after rows that came later, unless it begins a step
//! ([`WatermarkSteps`]). Rows and watermark are sent when the batch is full, when the oldest of them has
//! waited `flush_interval`, and before any other element (idle, barrier, end). Behind watermarks `per_row`
//! they are also sent before a row that the watermark makes late.
//!
//! An operator may end a piece of its output between the halves of an update. The first half then stays here
//! until the next piece, so that no slow call, full channel or stalled process can come between them.

use std::time::Duration;

use weir_core::{Batch, ChangeKind, EventTime, Provenance, StreamElement};
use weir_operator_api::OperatorError;

use super::partition::Partitioner;
use crate::error::TaskError;
use crate::exchange::ChannelSender;
use crate::input::OvertakeTimer;
use crate::watermark_steps::WatermarkSteps;

/// Bytes at which a batch is full, however few rows it has.
pub const BATCH_BYTES: usize = 256 * 1024;

/// A batch with more bytes is sent in parts. Operators bound their batches by the average length of rows.
/// Some thousand long rows among many short ones were once more than one message may have, and the job failed
/// at them in each attempt.
const SENT_BYTES_MAX: usize = if cfg!(test) { 4096 } else { 32 << 20 };

/// When a batch is sent.
#[derive(Clone, Copy, Debug)]
pub struct WriterOptions {
    /// Target number of rows.
    pub batch_rows: usize,
    /// Longest wait of a row; zero sends each batch at once.
    pub flush_interval: Duration,
}

/// Rows and watermark that wait for one channel.
#[derive(Debug, Default)]
struct PendingBatch {
    pieces: Vec<Batch>,
    rows: usize,
    bytes: usize,
    watermark: Option<EventTime>,
    since: Option<Duration>,
}

/// Sends the elements of one edge.
#[derive(Debug)]
pub struct EdgeWriter {
    partitioner: Partitioner,
    options: WriterOptions,
    keeps_rows_late: bool,
    steps: WatermarkSteps,
    carries_provenance: bool,
    channels: Vec<ChannelSender>,
    pending: Vec<PendingBatch>,
    /// Elements to send, in order, with their channels. Empty between calls.
    ready: Vec<(usize, StreamElement)>,
    deadline: Option<Duration>,
    /// The retraction with which the last piece has ended.
    first_half: Option<Batch>,
}

impl EdgeWriter {
    /// Sends to `channels`, one per target of the partitioner.
    pub fn new(partitioner: Partitioner, channels: Vec<ChannelSender>, options: WriterOptions) -> Self {
        let pending = channels.iter().map(|_| PendingBatch::default()).collect();
        let (ready, deadline) = (Vec::new(), None);
        let (keeps_rows_late, carries_provenance) = (false, false);
        EdgeWriter {
            partitioner,
            options,
            keeps_rows_late,
            steps: WatermarkSteps::default(),
            carries_provenance,
            channels,
            pending,
            ready,
            deadline,
            first_half: None,
        }
    }

    /// The same, which sends rows with their provenance or without.
    pub fn carrying_provenance(self, carries_provenance: bool) -> Self {
        EdgeWriter { carries_provenance, ..self }
    }

    /// The same, where the first watermark of each step is sent at once.
    pub fn sending_at(self, steps: WatermarkSteps) -> Self {
        EdgeWriter { steps, ..self }
    }

    /// The same, where no row may overtake a watermark that makes it late.
    pub fn keeping_rows_late(self) -> Self {
        EdgeWriter { keeps_rows_late: true, ..self }
    }

    /// Takes an element at `now` (monotonic) and sends what is due. Waits for credit, until `overtake_timer`
    /// says that a barrier has waited long enough.
    ///
    /// **Errors**: a channel broke.
    pub async fn write(
        &mut self,
        element: StreamElement,
        now: Duration,
        overtake_timer: Option<&OvertakeTimer>,
    ) -> Result<(), TaskError> {
        if !matches!(element, StreamElement::Batch(_)) {
            self.add_first_half(now)?;
        }
        match element {
            StreamElement::Batch(batch) => {
                let batch = self.behind_first_half(batch)?;
                self.add_rows(batch, now).map_err(of_no_operator)?
            }
            // A watermark that waits is sent before the end too: windows that end with the input depend on
            // it.
            StreamElement::Watermark(watermark) if watermark < EventTime::MAX => {
                self.add_watermark(watermark, now)?
            }
            other => {
                self.flush_all()?;
                self.ready.extend((0..self.channels.len()).map(|target| (target, other.clone())));
            }
        }
        self.send_ready(overtake_timer).await
    }

    /// As [`EdgeWriter::write`], for rows that more may follow before the task takes new input. A retraction
    /// at their end waits for the next element, or for [`EdgeWriter::end_pieces`].
    pub async fn write_piece(
        &mut self,
        piece: Batch,
        now: Duration,
        overtake_timer: Option<&OvertakeTimer>,
    ) -> Result<(), TaskError> {
        let mut piece = self.behind_first_half(piece)?;
        let last_kind = piece.changes().and_then(|kinds| ChangeKind::from_i8(*kinds.values().last()?));
        if last_kind.is_some_and(|kind| !kind.is_addition()) {
            let last_row = piece.num_rows() - 1;
            self.first_half = Some(piece.slice(last_row, 1));
            piece = piece.slice(0, last_row);
        }
        if piece.num_rows() > 0 {
            self.add_rows(piece, now).map_err(of_no_operator)?;
        }
        self.send_ready(overtake_timer).await
    }

    /// Whether [`EdgeWriter::end_pieces`] has to be called.
    pub fn has_first_half(&self) -> bool {
        self.first_half.is_some()
    }

    /// No piece follows, so a retraction that waits has no second half.
    ///
    /// **Errors**: a channel broke.
    pub async fn end_pieces(
        &mut self,
        now: Duration,
        overtake_timer: Option<&OvertakeTimer>,
    ) -> Result<(), TaskError> {
        self.add_first_half(now)?;
        self.send_ready(overtake_timer).await
    }

    fn behind_first_half(&mut self, batch: Batch) -> Result<Batch, TaskError> {
        let Some(first_half) = self.first_half.take() else { return Ok(batch) };
        first_half.followed_by(&[batch]).map_err(|error| of_no_operator(error.into()))
    }

    fn add_first_half(&mut self, now: Duration) -> Result<(), TaskError> {
        let Some(first_half) = self.first_half.take() else { return Ok(()) };
        self.add_rows(first_half, now).map_err(of_no_operator)
    }

    /// Waits until all receivers have everything, after the end was written.
    ///
    /// **Errors**: a channel broke before.
    pub async fn wait_for_delivery(&self) -> Result<(), TaskError> {
        for channel in &self.channels {
            channel.wait_for_delivery().await?;
        }
        Ok(())
    }

    /// When [`EdgeWriter::flush_due`] has to be called; `None` when nothing waits.
    pub fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Sends the rows and watermarks that have waited long enough at `now`.
    pub async fn flush_due(
        &mut self,
        now: Duration,
        overtake_timer: Option<&OvertakeTimer>,
    ) -> Result<(), TaskError> {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            for target in 0..self.pending.len() {
                if self.pending[target].since.is_some_and(|since| since + self.options.flush_interval <= now)
                {
                    self.flush(target)?;
                }
            }
            self.find_deadline();
            self.send_ready(overtake_timer).await?;
        }
        Ok(())
    }

    async fn send_ready(&mut self, overtake_timer: Option<&OvertakeTimer>) -> Result<(), TaskError> {
        for (target, element) in self.ready.drain(..) {
            self.channels[target].send(element, overtake_timer).await?;
        }
        Ok(())
    }

    fn add_rows(&mut self, batch: Batch, now: Duration) -> Result<(), OperatorError> {
        let EdgeWriter { partitioner, options, keeps_rows_late, pending, ready, .. } = self;
        let mut failed = None;
        // Arrival times are not sent to other workers, and results must not depend on where tasks run.
        let provenance = batch.provenance.filter(|_| self.carries_provenance);
        let provenance = provenance.and_then(Provenance::without_arrival_times);
        partitioner.split(
            Batch { provenance, ..Batch::new(batch.records, batch.origin_us) },
            |target, part| {
                let pending = &mut pending[target];
                let part = compacted(part);
                let bytes = part.carried_bytes();
                if *keeps_rows_late
                    && pending.makes_late(&part)
                    && let Err(error) = pending.take(target, ready)
                {
                    failed = Some(error);
                    return;
                }
                if bytes > SENT_BYTES_MAX {
                    failed = pending.take(target, ready).err();
                    return send_parts(part, bytes, &mut |part| {
                        ready.push((target, StreamElement::Batch(part)))
                    });
                }
                let is_large = part.num_rows() * 2 >= options.batch_rows || bytes * 2 >= BATCH_BYTES;
                let is_first = pending.since.is_none();
                if is_first && (is_large || options.flush_interval.is_zero()) {
                    ready.push((target, StreamElement::Batch(part)));
                    return;
                }
                pending.add(part, bytes, now);
                if pending.rows >= options.batch_rows || pending.bytes >= BATCH_BYTES {
                    failed = pending.take(target, ready).err();
                }
            },
        )?;
        self.find_deadline();
        failed.map_or(Ok(()), Err)
    }

    fn add_watermark(&mut self, watermark: EventTime, now: Duration) -> Result<(), TaskError> {
        for pending in &mut self.pending {
            pending.watermark = Some(watermark);
            pending.since.get_or_insert(now);
        }
        if self.steps.begins_step(watermark) || self.options.flush_interval.is_zero() {
            return self.flush_all();
        }
        self.find_deadline();
        Ok(())
    }

    fn flush_all(&mut self) -> Result<(), TaskError> {
        for target in 0..self.pending.len() {
            self.flush(target)?;
        }
        self.deadline = None;
        Ok(())
    }

    fn flush(&mut self, target: usize) -> Result<(), TaskError> {
        self.pending[target].take(target, &mut self.ready).map_err(of_no_operator)
    }

    fn find_deadline(&mut self) {
        let oldest = self.pending.iter().filter_map(|pending| pending.since).min();
        self.deadline = oldest.map(|since| since + self.options.flush_interval);
    }
}

fn of_no_operator(error: OperatorError) -> TaskError {
    TaskError { operator: None, ..TaskError::of_operator(&"".into(), &error) }
}

fn compacted(batch: Batch) -> Batch {
    Batch { provenance: batch.provenance.map(Provenance::compacted), ..batch }
}

/// Halves a batch until each part is short enough, or a single row.
fn send_parts(batch: Batch, bytes: usize, send: &mut impl FnMut(Batch)) {
    if bytes <= SENT_BYTES_MAX || batch.num_rows() < 2 {
        return send(batch);
    }
    let half = batch.num_rows() / 2;
    for (start, count) in [(0, half), (half, batch.num_rows() - half)] {
        let part = compacted(batch.slice(start, count));
        let bytes = part.carried_bytes();
        send_parts(part, bytes, send);
    }
}

impl PendingBatch {
    /// Whether the watermark that waits has passed one of these rows.
    fn makes_late(&self, part: &Batch) -> bool {
        let Some(EventTime(watermark)) = self.watermark else { return false };
        part.event_times().is_some_and(|times| times.values().iter().any(|time| *time <= watermark))
    }

    fn add(&mut self, part: Batch, bytes: usize, now: Duration) {
        self.since.get_or_insert(now);
        self.rows += part.num_rows();
        self.bytes += bytes;
        self.pieces.push(part);
    }

    fn take(&mut self, target: usize, ready: &mut Vec<(usize, StreamElement)>) -> Result<(), OperatorError> {
        let PendingBatch { mut pieces, watermark, .. } = std::mem::take(self);
        let batch = match pieces.as_slice() {
            [] | [_] => pieces.pop(),
            [first, others @ ..] => Some(first.followed_by(others)?),
        };
        ready.extend(batch.map(|batch| (target, StreamElement::Batch(batch))));
        ready.extend(watermark.map(|watermark| (target, StreamElement::Watermark(watermark))));
        Ok(())
    }
}

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
