//! Decides watermarks and idleness of a source subtask from the rows of its splits (pure). The watermark
//! operator asks it.
//!
//! The watermark of a split is its greatest event time less the allowed disorder less one microsecond. That
//! of the subtask is the least over its splits that are neither finished nor idle. A split is idle when the
//! source has waited for its rows longer than the timeout and none came, whatever others had. Only time that
//! the source reports as waiting counts. Time under backpressure is not reported, so it makes nothing idle. A
//! split whose turn has not come is never idle. **Source**: as Flink's `WatermarkOutputMultiplexer` and
//! `WatermarksWithIdleness`, but driven by reported waiting instead of a clock.
//!
//! In a round of a rebuild waiting makes no split idle, since all its rows are there already, and the
//! watermark ends at a [`Ceiling`].

use std::collections::{BTreeMap, BTreeSet};

use weir_core::{EventTime, SplitIndex};
use weir_graph::descriptor::DISORDER_UNBOUNDED;
use weir_graph::rebuild::Ceiling;
use weir_operator_api::AlignedPosition;
use weir_operator_api::source::FIRST_LANE;

/// A change of idleness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Idleness {
    /// Nothing.
    Unchanged,
    /// Every split is idle now.
    BecameIdle,
    /// A split is active again.
    BecameActive,
}

/// A split in a checkpoint that is not finished.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SplitState {
    /// Which split; `None` for rows without one.
    pub index: Option<SplitIndex>,
    /// The split's watermark.
    pub watermark: EventTime,
    /// The last watermark of its subtask: rows up to it are late already.
    pub said: EventTime,
    /// **Units**: microseconds that the source waited without getting rows.
    pub waited_us: i64,
    /// Whether rows came since the source last reported waiting.
    pub gave_rows: bool,
    /// Whether it counts as idle.
    pub is_idle: bool,
}

impl SplitState {
    /// Combines the entries of several subtasks for this index: rows without a split.
    fn join(&mut self, other: &SplitState) {
        self.watermark = self.watermark.min(other.watermark);
        self.said = self.said.min(other.said);
        self.waited_us = self.waited_us.min(other.waited_us);
        self.gave_rows |= other.gave_rows;
        self.is_idle &= other.is_idle;
    }
}

/// Watermarks of one source subtask.
#[derive(Debug)]
pub struct WatermarkTracker {
    disorder_us: i64,
    idle_timeout_us: Option<i64>,
    straggler_timeout_us: Option<i64>,
    max_drift_us: Option<i64>,
    /// Only in a round of a rebuild.
    ceiling: Option<Ceiling>,
    /// The splits that have no more rows in this round. No other split waits for them to catch up.
    at_bound: BTreeMap<SplitIndex, Split>,
    /// The source has no other subtask, so its next split comes here.
    is_alone: bool,
    /// Splits that are more than this ahead of the last one have to wait.
    ahead: BTreeSet<SplitIndex>,
    /// How far the other subtasks and sources have come that have to be waited for.
    others: Option<EventTime>,
    /// Splits that are not finished. Rows without a split count as one split, `None`.
    splits: Vec<Split>,
    finished: BTreeSet<SplitIndex>,
    last: EventTime,
    /// The greatest watermark that any split ever had.
    greatest: EventTime,
    /// The greatest watermark of a finished split.
    ended: EventTime,
    /// How long the source has waited for a split since the last one ended; `None` before it first says so.
    unassigned_us: Option<i64>,
    is_idle: bool,
    /// Splits of a checkpoint that were not mentioned since. Another subtask may read them now. They are not
    /// part of the next checkpoint, so that copies do not multiply.
    unclaimed: Vec<SplitState>,
    /// While the subtask is told its splits: the least watermark of the subtasks that had them.
    settling: Option<EventTime>,
}

#[derive(Debug)]
struct Split {
    index: Option<SplitIndex>,
    /// `MIN` until its first row, which holds the watermark back.
    watermark: EventTime,
    waited_us: i64,
    /// Whether rows came, or waited for their turn, since the source last reported waiting.
    gave_rows: bool,
    is_idle: bool,
    /// Whether its turn has not come yet, so that it is never idle.
    is_queued: bool,
    /// It was idle at the checkpoint, and nothing was heard of it since.
    was_idle: bool,
}

impl WatermarkTracker {
    /// A tracker without splits.
    ///
    /// **Units**: microseconds.
    pub fn new(disorder_us: i64, idle_timeout_us: Option<i64>) -> Self {
        WatermarkTracker {
            disorder_us: disorder_us.max(0),
            idle_timeout_us,
            straggler_timeout_us: None,
            max_drift_us: None,
            ceiling: None,
            at_bound: BTreeMap::new(),
            is_alone: true,
            ahead: BTreeSet::new(),
            others: None,
            splits: Vec::new(),
            finished: BTreeSet::new(),
            last: EventTime::MIN,
            greatest: EventTime::MIN,
            ended: EventTime::MIN,
            unassigned_us: None,
            is_idle: false,
            unclaimed: Vec::new(),
            settling: None,
        }
    }

    /// Makes silent splits idle after this long, but for the one that is furthest ahead.
    ///
    /// **Units**: microseconds.
    pub fn with_straggler_timeout(self, straggler_timeout_us: Option<i64>) -> Self {
        WatermarkTracker { straggler_timeout_us, ..self }
    }

    /// Makes splits wait that are further ahead of the others than this.
    ///
    /// **Units**: microseconds.
    pub fn with_max_drift(self, max_drift_us: Option<i64>) -> Self {
        WatermarkTracker { max_drift_us, ..self }
    }

    /// Makes it the tracker of a round of a rebuild, if there is a ceiling.
    pub fn with_ceiling(self, ceiling: Option<Ceiling>) -> Self {
        WatermarkTracker { ceiling, ..self }
    }

    /// The ceiling of the round.
    pub fn ceiling(&self) -> Option<Ceiling> {
        self.ceiling
    }

    /// Makes it the tracker of one of so many subtasks.
    pub fn with_parallelism(self, parallelism: u32) -> Self {
        WatermarkTracker { is_alone: parallelism == 1, ..self }
    }

    /// The splits that have to wait for others. `None` if splits never have to.
    pub fn ahead(&self) -> Option<&BTreeSet<SplitIndex>> {
        self.max_drift_us.map(|_| &self.ahead)
    }

    /// Learns how far the other subtasks and sources of the group have come. Returns how far this one has.
    pub fn align_with(&mut self, others: Option<EventTime>) -> AlignedPosition {
        if self.others != others {
            self.others = others;
            self.align();
        }
        let watermark = self.read_splits().map(|split| split.watermark).min();
        let is_ahead = |split: &Split| split.index.is_some_and(|index| self.ahead.contains(&index));
        AlignedPosition { watermark, is_ahead: watermark.is_some() && self.read_splits().all(is_ahead) }
    }

    /// The state for a checkpoint: the splits that are not finished, and the greatest watermark of those that
    /// are.
    pub fn snapshot(&self) -> (Vec<SplitState>, EventTime) {
        let state = |split: &Split| SplitState {
            index: split.index,
            watermark: split.watermark,
            said: self.last,
            waited_us: split.waited_us,
            gave_rows: split.gave_rows,
            is_idle: split.is_idle,
        };
        (self.splits.iter().chain(self.at_bound.values()).map(state).collect(), self.ended)
    }

    /// Restores the splits of all subtasks. Those that are added next are its own.
    /// [`WatermarkTracker::finish_restore`] ends this.
    pub fn restore(&mut self, splits: Vec<SplitState>, ended: EventTime) {
        for split in splits {
            match self.unclaimed.iter_mut().find(|other| other.index == split.index) {
                Some(other) => other.join(&split),
                None => self.unclaimed.push(split),
            }
        }
        self.ended = self.ended.max(ended);
        self.greatest = self.greatest.max(self.ended);
        self.last = self.unclaimed.iter().map(|split| split.said).min().unwrap_or(EventTime::MIN);
        self.settling = Some(EventTime::MAX);
    }

    /// Ends a restore, when anything but an added split comes. The first time it returns the watermark from
    /// before the checkpoint.
    pub fn finish_restore(&mut self) -> Option<EventTime> {
        let said = self.settling.take()?;
        // A lane that is opened later is read from its start, however far another subtask had come in it.
        self.unclaimed.retain(|split| split.index < Some(FIRST_LANE));
        if said < EventTime::MAX {
            self.last = self.last.max(said);
        }
        (self.last > EventTime::MIN).then_some(self.last)
    }

    /// A split that will be read. From now on it may hold the watermark, but never moves it back.
    pub fn on_added(&mut self, index: SplitIndex) -> Idleness {
        self.find_or_add(Some(index));
        if self.splits.iter().all(|split| split.is_idle) {
            // A split of a checkpoint is as idle as it was. Others may follow that are not, so this is not
            // reported yet.
            return Idleness::Unchanged;
        }
        self.update_idleness()
    }

    /// A split that will be read after others. Until its first rows it holds the watermark and is never idle.
    pub fn on_queued(&mut self, index: SplitIndex) -> Idleness {
        let at = self.find_or_add(Some(index));
        self.splits[at].is_queued = true;
        self.on_added(index)
    }

    /// A split has records that have not come yet, so it is not silent. One that is idle stays so until they
    /// come, unless it is only idle by its checkpoint: its records are as old as those of the others then. If
    /// it has none after all, it is idle again with the next silence.
    pub fn on_backlogged(&mut self, index: SplitIndex) -> Idleness {
        let Some(split) = self.splits.iter_mut().find(|split| split.index == Some(index)) else {
            return Idleness::Unchanged;
        };
        split.gave_rows = true;
        if !std::mem::take(&mut split.was_idle) {
            return Idleness::Unchanged;
        }
        split.is_idle = false;
        self.update_idleness()
    }

    /// The outside system has no records in a split. One that has a time got its rows since then, or is only
    /// silent.
    pub fn on_empty(&mut self, index: SplitIndex) -> Idleness {
        let is_it = |split: &&mut Split| split.index == Some(index) && split.watermark == EventTime::MIN;
        let Some(split) = self.splits.iter_mut().find(is_it).filter(|_| self.ceiling.is_none()) else {
            return Idleness::Unchanged;
        };
        split.is_idle = true;
        self.update_idleness()
    }

    /// The subtask has had no split to read for `waited_us`. One that may never get any must not hold back
    /// others. Between two files it is like a silent split: if it were idle, the next would be late. But
    /// without a timeout only a sole subtask waits: the next file may go to another, and time would stand.
    pub fn on_unassigned(&mut self, waited_us: i64) -> Idleness {
        // The first report also covers time in which the last split was read.
        let waited_us = self.unassigned_us.map_or(0, |before| before.saturating_add(waited_us));
        self.unassigned_us = Some(waited_us);
        let has_timed_out = self.idle_timeout_us.map_or(!self.is_alone, |timeout_us| waited_us >= timeout_us);
        let is_silent = self.ended == EventTime::MIN || has_timed_out;
        if self.splits.is_empty() && is_silent && !std::mem::replace(&mut self.is_idle, true) {
            return Idleness::BecameIdle;
        }
        Idleness::Unchanged
    }

    /// Everything of a split was read. It no longer holds the watermark back. After the last split the
    /// watermark stays.
    pub fn on_finished(&mut self, index: SplitIndex) -> Idleness {
        let split = self.take_out(index);
        self.ended = self.ended.max(split.watermark);
        self.unassigned_us = None;
        self.update_idleness()
    }

    /// A split has no more rows in this round. Checkpoints keep it, and it holds the watermark unless the
    /// serving run says where that ends.
    pub fn on_at_bound(&mut self, index: SplitIndex) -> Idleness {
        let split = self.take_out(index);
        self.at_bound.insert(index, split);
        self.update_idleness()
    }

    /// The subtask has read all rows of this round. Returns the watermark if it has risen, which is never
    /// `MAX`.
    pub fn on_round_read(&mut self) -> (Option<EventTime>, Idleness) {
        // Lanes may still be open.
        for index in self.splits.iter().filter_map(|split| split.index).collect::<Vec<_>>() {
            self.on_at_bound(index);
        }
        let reached = match self.ceiling {
            Some(Ceiling::At(EventTime::MAX)) => self.greatest,
            Some(Ceiling::At(ceiling)) => ceiling,
            _ if self.holding_at_bound().next().is_some() => return (None, Idleness::Unchanged),
            // The wait does not count: only the next round would find a split that has come meanwhile.
            _ => return (None, self.on_unassigned(0)),
        };
        let watermark = (reached > self.last).then_some(reached);
        self.last = self.last.max(reached);
        (watermark, Idleness::Unchanged)
    }

    /// The splits at their bounds whose next rows must not be late. Any may have a backlog behind its bound,
    /// so an idle timeout only releases those that have had their turn and never had a time.
    fn holding_at_bound(&self) -> impl Iterator<Item = &Split> {
        let holds = move |split: &&Split| {
            self.idle_timeout_us.is_none() || split.is_queued || split.watermark > EventTime::MIN
        };
        let at_bound = (self.ceiling == Some(Ceiling::OfSplits)).then(|| self.at_bound.values());
        at_bound.into_iter().flatten().filter(holds)
    }

    fn take_out(&mut self, index: SplitIndex) -> Split {
        self.finished.insert(index);
        self.at_bound.remove(&index).unwrap_or_else(|| {
            let at = self.find_or_add(Some(index));
            self.splits.swap_remove(at)
        })
    }

    /// Rows of a split came. `time_max` is the greatest usable event time among them, if there is one.
    pub fn on_rows(&mut self, index: Option<SplitIndex>, time_max: Option<i64>) -> Idleness {
        if index.is_some_and(|index| self.finished.contains(&index)) {
            return Idleness::Unchanged;
        }
        let at = self.find_or_add(index);
        let split = &mut self.splits[at];
        split.waited_us = 0;
        split.gave_rows = true;
        split.is_idle = false;
        split.is_queued = false;
        split.was_idle = false;
        if let Some(time_max) = time_max {
            self.raise(at, time_max);
        }
        self.update_idleness()
    }

    /// Time has come this far in all splits, idle or not. Returns the watermark, if it has risen.
    pub fn on_time_of_all(&mut self, reached_us: i64) -> Option<EventTime> {
        (0..self.splits.len()).for_each(|at| self.raise(at, reached_us));
        self.align();
        let watermark = self.watermark_at(reached_us);
        (watermark > self.last).then(|| {
            self.last = watermark;
            watermark
        })
    }

    /// How far time has come in a split, also before a restore.
    pub fn reached_in(&self, index: Option<SplitIndex>) -> Option<i64> {
        let own = self.splits.iter().find(|split| split.index == index).map(|split| split.watermark);
        let restored =
            || self.unclaimed.iter().find(|split| split.index == index).map(|split| split.watermark);
        self.time_at(own.or_else(restored)?)
    }

    /// How far time has come in the finished splits.
    pub fn reached_in_finished(&self) -> Option<i64> {
        self.time_at(self.ended)
    }

    /// The source has waited for rows of every split for `waited_us`. Only splits that had rows since the
    /// last call gave any.
    pub fn on_waited(&mut self, waited_us: i64) -> Idleness {
        if self.ceiling.is_some() || self.idle_timeout_us.or(self.straggler_timeout_us).is_none() {
            return Idleness::Unchanged;
        }
        if waited_us <= 0 {
            return self.update_idleness();
        }
        let active = self.splits.iter().filter(|split| !split.is_idle);
        let leader = active.max_by_key(|split| split.watermark).map(|split| split.index);
        for split in &mut self.splits {
            let is_held_back = split.index.is_some_and(|index| self.ahead.contains(&index));
            if std::mem::take(&mut split.gave_rows) || split.is_queued || is_held_back {
                continue;
            }
            split.waited_us = split.waited_us.saturating_add(waited_us);
            let as_straggler_us = self.straggler_timeout_us.filter(|_| leader != Some(split.index));
            let mut timeouts_us = self.idle_timeout_us.into_iter().chain(as_straggler_us);
            split.is_idle |= timeouts_us.any(|timeout_us| split.waited_us >= timeout_us);
        }
        self.update_idleness()
    }

    /// The watermark, if it is greater than the last one that this function returned.
    pub fn advance(&mut self) -> Option<EventTime> {
        let active = self.splits.iter().filter(|split| !split.is_idle);
        let mut least = active.chain(self.holding_at_bound()).map(|split| split.watermark).min()?;
        if let Some(Ceiling::At(ceiling)) = self.ceiling {
            least = least.min(ceiling);
        }
        if least <= self.last {
            return None;
        }
        self.last = least;
        Some(least)
    }

    /// The split that determines the watermark, with its own.
    pub fn slowest(&self) -> Option<(SplitIndex, EventTime)> {
        let slowest =
            self.splits.iter().filter(|split| !split.is_idle).min_by_key(|split| split.watermark)?;
        Some((slowest.index.filter(|_| !slowest.is_queued)?, slowest.watermark))
    }

    /// Whether the source waits for its next split, and holds the watermark meanwhile.
    pub fn awaits_split(&self) -> bool {
        self.splits.is_empty() && !self.is_idle
    }

    /// No rows follow. Returns the time at which the input ended, the greatest watermark of any split, if it
    /// was not returned before. It depends only on the rows, not on which split was finished first.
    pub fn at_end(&mut self) -> Option<EventTime> {
        let is_news = self.greatest > self.last;
        self.last = self.last.max(self.greatest);
        is_news.then_some(self.greatest)
    }

    fn watermark_at(&self, reached_us: i64) -> EventTime {
        if self.disorder_us == DISORDER_UNBOUNDED {
            return EventTime::MIN;
        }
        // Saturates, so that not even a record at the end of time makes the last watermark.
        EventTime(reached_us.saturating_sub(self.disorder_us).saturating_sub(1))
    }

    fn time_at(&self, watermark: EventTime) -> Option<i64> {
        (watermark > EventTime::MIN).then(|| watermark.0.saturating_add(self.disorder_us).saturating_add(1))
    }

    fn raise(&mut self, at: usize, reached_us: i64) {
        let watermark = self.watermark_at(reached_us);
        self.splits[at].watermark = self.splits[at].watermark.max(watermark);
        self.greatest = self.greatest.max(watermark);
    }

    fn find_or_add(&mut self, index: Option<SplitIndex>) -> usize {
        if let Some(at) = self.splits.iter().position(|split| split.index == index) {
            return at;
        }
        let split = self.unclaimed_or_new(index);
        self.splits.push(split);
        self.splits.len() - 1
    }

    fn unclaimed_or_new(&mut self, index: Option<SplitIndex>) -> Split {
        let Some(at) = self.unclaimed.iter().position(|split| split.index == index) else {
            let watermark = EventTime::MIN;
            return Split {
                index,
                watermark,
                waited_us: 0,
                gave_rows: true,
                is_idle: false,
                is_queued: false,
                was_idle: false,
            };
        };
        let SplitState { watermark, said, waited_us, gave_rows, is_idle, .. } =
            self.unclaimed.swap_remove(at);
        let is_idle = is_idle && self.ceiling.is_none();
        self.greatest = self.greatest.max(watermark);
        self.settling = self.settling.map(|least| least.min(said));
        Split { index, watermark, waited_us, gave_rows, is_idle, is_queued: false, was_idle: is_idle }
    }

    /// The splits that others wait for. One without any rows so far says nothing about time, and an idle one
    /// has nothing to wait for. Waiting for these would never end.
    fn read_splits(&self) -> impl Iterator<Item = &Split> {
        let speaks = |split: &&Split| !split.is_idle && !split.is_queued && split.watermark > EventTime::MIN;
        self.splits.iter().filter(speaks)
    }

    fn align(&mut self) {
        let Some(max_drift_us) = self.max_drift_us else { return };
        let least = self.read_splits().map(|split| split.watermark).chain(self.others).min();
        let least = least.map_or(i64::MAX, |least| least.0);
        let is_ahead = |split: &&Split| split.watermark.0 > least.saturating_add(max_drift_us);
        self.ahead = self.read_splits().filter(is_ahead).filter_map(|split| split.index).collect();
    }

    fn update_idleness(&mut self) -> Idleness {
        self.align();
        if self.splits.is_empty() {
            // There is nothing to wait for. The last watermark stays valid until the end of the input.
            return Idleness::Unchanged;
        }
        let is_idle = self.splits.iter().all(|split| split.is_idle);
        match (std::mem::replace(&mut self.is_idle, is_idle), is_idle) {
            (false, true) => Idleness::BecameIdle,
            (true, false) => Idleness::BecameActive,
            _ => Idleness::Unchanged,
        }
    }
}

#[cfg(test)]
mod tests;
