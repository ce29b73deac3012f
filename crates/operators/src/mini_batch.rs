//! Mini-batches: decides when an operator that folds changes emits them. `group_aggregate` and `top_n` are
//! built on it. It does not know what is folded.
//!
//! Updating queries are bound by what they emit. So rows only change state, and a flush emits the difference
//! between the results of then and now. A flush comes
//!
//! ```text
//! by the clock       flush_interval after the first row since the last one; later if it would take long
//! by size            when too many keys are dirty
//! at a barrier       so that what was emitted always follows from the state of a checkpoint
//! at a watermark     at which a dirty key may expire, and at the last one
//! at the end
//! ```
//! Other watermarks pass at once, ahead of the folded changes: these have no event time.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use weir_core::{Batch, ChangeKind, Clock, EventTime, OutputTag, metric};
use weir_graph::updating::Folding;
use weir_operator_api::capability::{Deferring, Request, ResultHolder};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::layout::RestoredTables;
use weir_state::{FrozenTable, StateTable};

use crate::bad_rows::bad_rows;
use crate::drained::Drained;
use crate::forgotten::Forgotten;
use crate::window_rows::split_late;

/// A retraction has found no row to take back.
const BAD_RETRACTION: &str = "bad-record-retraction";

/// State that takes rows, and emits later what has changed.
pub(crate) trait Folded: Send + 'static {
    /// Applies rows to the state. Only bad records leave.
    fn apply(&mut self, batch: Batch, out: &mut dyn Output) -> Result<()>;

    /// Tells the watermark before rows are applied.
    fn note_watermark(&mut self, _watermark: EventTime) {}

    /// Whether so much is dirty that a flush must not wait.
    fn is_full(&mut self) -> bool;

    /// How long the next flush has to wait, whatever the interval is, so that flushes leave time for rows.
    fn least_interval(&self) -> Duration {
        Duration::ZERO
    }

    /// One step of a flush: some changes, perhaps none. `None` when the flush is over.
    fn next_changes(&mut self) -> Result<Option<RecordBatch>>;

    /// See [`ResultHolder::next_of_result`].
    fn next_of_result(&mut self) -> Result<Option<RecordBatch>>;

    /// The input is complete; one more flush follows.
    fn finish(&mut self) -> Result<()>;

    /// An earlier attempt has finished, and its results are in the checkpoint.
    fn was_finished(&mut self) {}

    /// Forgets some keys that have expired. Returns how many, and whether there are more.
    fn forget_some(&mut self, watermark: i64) -> Result<(usize, bool)>;

    fn freeze(&mut self) -> Result<Vec<FrozenTable>>;

    fn spill(&mut self) -> Result<()>;

    fn spill_oldest(&mut self) -> Result<bool>;

    fn restore(&mut self, tables: &mut RestoredTables, watermark: EventTime) -> Result<()>;

    fn state_bytes(&self) -> usize;
}

/// The operator of folded state.
pub(crate) fn create(folded: impl Folded, folding: &Folding, context: &OperatorContext) -> Box<dyn Operator> {
    Box::new(MiniBatch {
        folded,
        interval: Duration::from_micros(folding.flush_interval.unsigned_abs()),
        ttl_us: folding.state_ttl,
        late_after_us: folding.late_after,
        due: None,
        is_flushing: false,
        watermark: EventTime::MIN,
        is_watermark_held: false,
        drained: Drained::new(),
        forgotten: Forgotten::new(TOUCHED, context),
        origin_us: context.clock.wall_unix_us(),
        expired_count: 0,
        clock: Arc::clone(&context.clock),
        gauges: context.gauges.clone(),
    })
}

/// 1 for each row that is added and -1 for each that is taken back; empty if the stream only appends.
pub(crate) fn signs(batch: &Batch) -> Vec<i8> {
    let (before, delete) = (ChangeKind::UpdateBefore as i8, ChangeKind::Delete as i8);
    let sign = |kind: &i8| if *kind == before || *kind == delete { -1 } else { 1 };
    batch.changes().map_or_else(Vec::new, |kinds| kinds.values().iter().map(sign).collect())
}

/// Sends retractions that have found nothing to the dead letters.
pub(crate) fn report_unmatched(batch: &Batch, rows: Vec<u32>, out: &mut dyn Output) -> Result<()> {
    if !rows.is_empty() {
        let message = "a row is taken back that is not there: it never came, or its state has expired";
        let bad = rows.into_iter().map(|row| (row, message.to_owned())).collect();
        out.bad(bad_rows(BAD_RETRACTION, batch, bad)?);
    }
    Ok(())
}

struct MiniBatch<F> {
    folded: F,
    interval: Duration,
    ttl_us: Option<i64>,
    late_after_us: Option<i64>,
    /// Absent when no row has come since the last flush.
    due: Option<FlushDue>,
    is_flushing: bool,
    watermark: EventTime,
    /// The watermark has not been passed on yet.
    is_watermark_held: bool,
    drained: Drained,
    forgotten: Forgotten,
    /// When the oldest folded row entered the job.
    origin_us: i64,
    expired_count: usize,
    clock: Arc<dyn Clock>,
    gauges: Gauges,
}

/// When the next flush has to come.
#[derive(Clone, Copy)]
struct FlushDue {
    /// When the first row came.
    since: Duration,
    /// Half a time to live later. No dirty key expires before; nor does the last result of a busy key in the
    /// operators behind this one, as it did in replays, where event time runs faster than flushes come.
    by_watermark: i64,
}

impl<F: Folded> MiniBatch<F> {
    /// Sends the late rows of a batch to their output, and returns the others if there are any.
    fn without_late_rows(&self, batch: Batch, out: &mut dyn Output) -> Result<Option<Batch>> {
        let (Some(late_after_us), Some(times)) = (self.late_after_us, batch.event_times()) else {
            return Ok(Some(batch));
        };
        let times = times.values().to_vec();
        let is_late = |time: &i64| time.saturating_add(late_after_us) <= self.watermark.0;
        let (on_time, _, late) = split_late(batch, times, is_late)?;
        if let Some(late) = late {
            out.emit_to(OutputTag::Late, late);
        }
        Ok(Some(on_time).filter(|rows| rows.num_rows() > 0))
    }

    fn flush(&mut self, out: &mut dyn Output) -> Result<Progress> {
        (self.due, self.is_flushing) = (None, true);
        self.step(out)
    }

    /// Goes on with a flush, then with the keys that have expired, and at last passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.is_flushing {
            if let Some(changes) = self.folded.next_changes()? {
                out.emit(Batch::new(changes, self.origin_us));
                return Ok(Progress::More);
            }
            self.is_flushing = false;
        }
        if !self.is_watermark_held {
            return Ok(Progress::Done);
        }
        // After the last watermark no row follows, so there is no use in forgetting keys.
        if self.ttl_us.is_some() && self.watermark < EventTime::MAX {
            let (count, has_more) = self.folded.forget_some(self.watermark.0)?;
            if count > 0 {
                self.expired_count += count;
                self.gauges.set(metric::KEYS_EXPIRED, &[], self.expired_count as f64);
            }
            if has_more {
                return Ok(Progress::More);
            }
        }
        self.is_watermark_held = false;
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }
}

impl<F: Folded> Operator for MiniBatch<F> {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let Some(batch) = self.without_late_rows(batch, out)? else { return Ok(Progress::Done) };
        let now = self.clock.monotonic();
        if self.due.is_none() {
            self.origin_us = batch.origin_us;
        }
        self.due.get_or_insert(FlushDue {
            since: now,
            by_watermark: self.ttl_us.map_or(i64::MAX, |ttl_us| self.watermark.0.saturating_add(ttl_us / 2)),
        });
        self.folded.note_watermark(self.watermark);
        self.folded.apply(batch, out)?;
        let is_due = self.wake_at().is_some_and(|due| due <= now);
        if is_due || self.folded.is_full() { self.flush(out) } else { Ok(Progress::Done) }
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        (self.watermark, self.is_watermark_held) = (self.watermark.max(watermark), true);
        if self.ttl_us.is_some() {
            self.drained.pass(watermark);
        }
        self.forgotten.pass(watermark, self.ttl_us);
        if watermark == EventTime::MAX {
            self.folded.finish()?;
            return self.flush(out);
        }
        if self.due.is_some_and(|due| due.by_watermark <= watermark.0) {
            self.flush(out)
        } else {
            self.step(out)
        }
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn wake_at(&self) -> Option<Duration> {
        self.due.map(|due| due.since + self.interval.max(self.folded.least_interval()))
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.flush(out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.flush(out)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.flush(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(self
            .folded
            .freeze()?
            .into_iter()
            .chain(self.drained.freeze()?)
            .chain(self.forgotten.freeze()?)
            .collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.folded.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.folded.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.watermark = watermark;
        self.forgotten.pass(watermark, self.ttl_us);
        let mut tables = self.forgotten.sift(tables)?;
        let reached = self.drained.restore(&mut tables, watermark)?;
        self.folded.restore(&mut tables, reached)?;
        Ok(tables.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.folded.state_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        match request {
            Request::Deferring(slot) => *slot = Some(self),
            Request::ResultHolder(slot) => *slot = Some(self),
            _ => {}
        }
    }
}

impl<F: Folded> ResultHolder for MiniBatch<F> {
    fn next_of_result(&mut self) -> Result<Option<RecordBatch>> {
        self.folded.next_of_result()
    }
}

impl<F: Folded> Deferring for MiniBatch<F> {
    fn defers_rows(&mut self) -> bool {
        false
    }

    fn on_restore_after_end(&mut self) {
        self.folded.was_finished();
    }
}
