//! Compares the rows of a batch with their arrival times, so that no wrong clock moves the watermark.
//! [`CommonLead`] makes the decisions, for each split by itself.
//!
//! A row arrived when its column `arrival_time` says, or else when its source has noted, or else now. The
//! wall clock caps the first two, since producers can set them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::builder::BooleanBufferBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{ArrayRef, BooleanArray};
use weir_core::key_hash::hash_columns;
use weir_core::{ArrivalTimes, Batch, Clock, EventTime, Provenance, SplitIndex};
use weir_graph::descriptor::{DISORDER_UNBOUNDED, WatermarkStrategy};
use weir_operator_api::{OperatorContext, Result};

use super::lead::{CommonLead, RowTimes};
use super::tracker::WatermarkTracker;
use super::{TimedRows, to_event_time};

/// A split whose past rows claim to have arrived so long before they happened has no real arrival times:
/// its producer sets a constant timestamp, or its file comes from an archive without dates.
const IMPLAUSIBLE_LEAD_US: i64 = 7 * 86_400_000_000;
/// So many first rows of a split decide that, since any one of them may be that of a wrong clock.
const SAMPLED_ROWS: usize = 8;

/// The arrival times in a column of timestamps or of milliseconds. Nulls take those of `otherwise`.
pub fn arrival_times_in(column: &ArrayRef, otherwise: &ArrivalTimes) -> Result<ArrivalTimes> {
    let filled = |(row, time): (usize, Option<i64>)| time.unwrap_or_else(|| otherwise.get(row));
    if let Some(millis) = column.as_primitive_opt::<Int64Type>() {
        let times = millis.iter().map(|time_ms| Some(time_ms?.saturating_mul(1000)));
        return Ok(ArrivalTimes::Each(times.enumerate().map(filled).collect()));
    }
    let times = to_event_time(column)?;
    let times = times.as_primitive::<TimestampMicrosecondType>().iter();
    Ok(ArrivalTimes::Each(times.enumerate().map(filled).collect()))
}

/// What is known of the times of a split.
struct SplitClocks {
    lead: CommonLead,
    /// Whether the arrival times that its source notes are used. Its first rows decide that.
    has_arrival_times: bool,
}

/// Finds the early rows of one subtask.
pub struct ArrivalGuard {
    tolerance_us: i64,
    /// Index of the column `arrival_time` in the output.
    column: Option<usize>,
    /// Indexes of the columns that tell senders apart, in the output.
    sender_key: Vec<usize>,
    /// Whether rows say by an expression how far time has come. Some of them may say nothing.
    has_progress: bool,
    clock: Arc<dyn Clock>,
    /// By split; `None` for rows without one.
    splits: BTreeMap<Option<SplitIndex>, SplitClocks>,
    /// The lead of the split that was finished last. Small files could not each learn their own.
    inherited: Option<CommonLead>,
    /// The splits that were punctual at the restored checkpoint, and whether the finished ones were.
    punctual_before: BTreeSet<Option<SplitIndex>>,
    finished_were_punctual: bool,
}

impl ArrivalGuard {
    /// `None` if every row moves the watermark, or none does.
    pub fn new(strategy: &WatermarkStrategy, context: &OperatorContext) -> Result<Option<Self>> {
        let has_watermarks = strategy.max_out_of_orderness != DISORDER_UNBOUNDED;
        let Some(tolerance_us) = strategy.max_clock_lead.filter(|_| has_watermarks) else { return Ok(None) };
        let sender_key = strategy.sender_key.iter().map(|name| context.output.index_of(name));
        Ok(Some(ArrivalGuard {
            tolerance_us,
            sender_key: sender_key.collect::<Result<_, _>>()?,
            column: strategy.arrival_time.as_ref().map(|name| context.output.index_of(name)).transpose()?,
            has_progress: strategy.progress.is_some(),
            clock: context.clock.clone(),
            splits: BTreeMap::new(),
            inherited: None,
            punctual_before: BTreeSet::new(),
            finished_were_punctual: false,
        }))
    }

    /// Corrects how far time has come with these rows. Returns which of them are early, if any is.
    pub fn judge(
        &mut self,
        rows: &mut TimedRows,
        tracker: &WatermarkTracker,
    ) -> Result<Option<BooleanArray>> {
        let split = rows.batch.split;
        let now_us = self.clock.wall_unix_us();
        let tolerance_us = self.tolerance_us;
        let SplitClocks { lead, has_arrival_times } = match self.splits.get_mut(&split) {
            Some(known) => known,
            None => {
                let begun = self.begin_split(rows, tracker)?;
                self.splits.entry(split).or_insert(begun)
            }
        };
        let arrivals = arrival_times(&rows.batch, self.column, *has_arrival_times)?;
        if !self.has_progress && !is_any_ahead(rows, &arrivals, now_us, tolerance_us) {
            lead.pass_punctual(rows.reached.len(), rows.greatest);
            return Ok(None);
        }
        let senders = senders(&rows.batch, &self.sender_key);
        let mut reached = rows.reached.to_vec();
        let mut is_early = BooleanBufferBuilder::new(reached.len());
        is_early.append_n(reached.len(), false);
        for (row, (reached_us, time_us)) in reached.iter_mut().zip(rows.times.iter()).enumerate() {
            if *reached_us == i64::MIN {
                continue;
            }
            let arrival_us = capped(arrivals.get(row), now_us);
            // An expression may run ahead of the event time on purpose.
            let lead_us = (*reached_us).min(*time_us) - arrival_us;
            let sender = senders.get(row).copied();
            let verdict =
                lead.judge(RowTimes { reached_us: *reached_us, arrival_us, lead_us, sender }, now_us);
            *reached_us = verdict.reached_us;
            if verdict.is_early {
                is_early.set_bit(row, true);
            }
        }
        rows.set_reached(reached.into());
        Ok(Some(BooleanArray::new(is_early.finish(), None)).filter(|is_early| is_early.true_count() > 0))
    }

    /// A split has no more rows.
    pub fn on_finished(&mut self, split: SplitIndex) {
        if let Some(known) = self.splits.remove(&Some(split)) {
            self.inherited = Some(known.lead.inherited());
        }
    }

    /// A split has no more rows in this round of a rebuild.
    pub fn on_at_bound(&mut self, split: SplitIndex) {
        if let Some(known) = self.splits.get(&Some(split)) {
            self.inherited = Some(known.lead.clone().inherited());
        }
    }

    /// Whether a split is punctual, for a checkpoint.
    pub fn is_punctual(&self, split: Option<SplitIndex>) -> bool {
        let known = self.splits.get(&split).map(|known| known.lead.is_punctual());
        known.unwrap_or_else(|| self.punctual_before.contains(&split))
    }

    /// Whether the split that finished last was punctual.
    pub fn is_finished_punctual(&self) -> bool {
        self.inherited.as_ref().map_or(self.finished_were_punctual, CommonLead::is_punctual)
    }

    /// Takes both from a checkpoint.
    pub fn restore(&mut self, punctual: BTreeSet<Option<SplitIndex>>, finished_were_punctual: bool) {
        self.punctual_before = punctual;
        self.finished_were_punctual = finished_were_punctual;
    }

    /// What a split begins with, whose first rows in this run of the task are these.
    fn begin_split(&self, rows: &TimedRows, tracker: &WatermarkTracker) -> Result<SplitClocks> {
        let now_us = self.clock.wall_unix_us();
        let own_us = tracker.reached_in(rows.batch.split);
        let finished_us = tracker.reached_in_finished();
        let noted = arrival_times(&rows.batch, None, true)?;
        let is_plausible = |row: &usize| {
            // The row may be that of a wrong clock. The time that was reached before it is not.
            let time_us = rows.times[*row].min(own_us.or(finished_us).unwrap_or(i64::MAX));
            time_us > now_us || time_us - capped(noted.get(*row), now_us) <= IMPLAUSIBLE_LEAD_US
        };
        let sampled_count = rows.times.len().min(SAMPLED_ROWS);
        let has_arrival_times = 2 * (0..sampled_count).filter(is_plausible).count() > sampled_count;
        let arrival_us = capped(arrival_times(&rows.batch, self.column, has_arrival_times)?.get(0), now_us);
        let resumed = |reached_us| CommonLead::resumed(self.tolerance_us, reached_us, arrival_us);
        let lead = own_us
            .map(|reached_us| resumed(reached_us).with_punctuality(self.is_punctual(rows.batch.split)))
            .or_else(|| self.inherited.clone())
            .or_else(|| Some(resumed(finished_us?).with_punctuality(self.finished_were_punctual).inherited()))
            .unwrap_or_else(|| CommonLead::new(self.tolerance_us));
        Ok(SplitClocks { lead, has_arrival_times })
    }
}

/// The arrival times of rows: those in the column, or else those that the source has noted.
fn arrival_times(batch: &Batch, column: Option<usize>, uses_noted: bool) -> Result<ArrivalTimes> {
    let noted = batch.provenance.as_ref().filter(|_| uses_noted).and_then(Provenance::arrival_times);
    let noted = noted.unwrap_or(ArrivalTimes::All(ArrivalTimes::UNKNOWN));
    match column {
        Some(column) => arrival_times_in(batch.records.column(column), &noted),
        None => Ok(noted),
    }
}

/// The hash of each row's sender. There are none without a key, or with one that has no hash.
fn senders(batch: &Batch, key: &[usize]) -> Vec<u64> {
    let columns: Vec<ArrayRef> = key.iter().map(|column| batch.records.column(*column).clone()).collect();
    let mut hashes = Vec::new();
    if hash_columns(&columns, &mut hashes).is_err() {
        hashes.clear();
    }
    hashes
}

/// An arrival time that is not in the future, and with which no difference overflows.
fn capped(arrival_us: i64, now_us: i64) -> i64 {
    arrival_us.min(now_us).max(EventTime::SANE_MIN.0)
}

/// Whether a row is ahead of its arrival by more than the tolerance. Every batch takes this path.
fn is_any_ahead(rows: &TimedRows, arrivals: &ArrivalTimes, now_us: i64, tolerance_us: i64) -> bool {
    let greatest_us = rows.greatest - tolerance_us;
    match arrivals {
        _ if greatest_us > now_us => true,
        ArrivalTimes::All(arrival_us) => greatest_us > *arrival_us,
        ArrivalTimes::Each(arrivals) => {
            // Without a branch, so that the comparisons are vectorized.
            let pairs = rows.times.iter().zip(arrivals.iter());
            pairs.fold(false, |is_any, (time_us, arrival_us)| is_any | (time_us - tolerance_us > *arrival_us))
        }
    }
}
