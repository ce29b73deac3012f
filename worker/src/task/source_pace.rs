//! How long a source waits before its next batch while memory is short. The loop of a source asks; it knows
//! neither readers nor operators.
//!
//! Rows that wait for a watermark often cannot go to disk, and there are as many of them as one source is
//! ahead of another. When all sources slowed down alike, that lead stayed, and with it the memory and the
//! pause: the job crawled to its end. So a source that is ahead gives way to those of its worker that are
//! behind. It only waits for one that is reading, and only so long, so no two ever wait for each other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use weir_core::EventTime;
use weir_graph::JobPlan;
use weir_state::MemoryShare;

use crate::task_key::TaskKey;

/// A source is ahead when so many of its batches wait for another. Without a lead only one would read at a
/// time.
const LEAD_BATCHES: usize = 8;
/// A source that is ahead leaves out at most so many turns in a row, each at least so long.
const SKIPPED_TURNS_MAX: u32 = 31;
const TURN_MIN: Duration = Duration::from_millis(4);
/// Pauses of this length are logged, once in so much of their time.
const CRAWL_PAUSE: Duration = Duration::from_millis(100);
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// The watermark of a source that nobody waits for.
const NOT_READING: i64 = i64::MAX;

/// The watermarks of the sources on this worker whose rows may meet. Clones have the same sources.
#[derive(Clone, Debug, Default)]
pub struct SourceWatermarks(Arc<Mutex<Vec<Arc<AtomicI64>>>>);

impl SourceWatermarks {
    /// Gives the same ones for all tasks of a region.
    pub fn by_region(plan: &JobPlan) -> impl FnMut(TaskKey) -> Self + use<> {
        let (regions, mut made) = (plan.regions(), BTreeMap::<_, Self>::new());
        move |task| made.entry(regions.get(&(task.vertex, task.subtask)).copied()).or_default().clone()
    }

    /// The pace of one more source.
    pub(super) fn join(&self) -> SourcePace {
        let own = Arc::new(AtomicI64::new(NOT_READING));
        self.0.lock().push(Arc::clone(&own));
        SourcePace { all: self.clone(), own, recent: VecDeque::new(), skipped: 0, crawled: Duration::ZERO }
    }
}

/// What a source does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Turn {
    /// It reads, after this pause.
    Read(Option<Duration>),
    /// It waits so long, and asks again.
    GiveWay(Duration),
}

/// One source among the others.
#[derive(Debug)]
pub(super) struct SourcePace {
    all: SourceWatermarks,
    own: Arc<AtomicI64>,
    /// Its watermarks after its last batches, oldest first.
    recent: VecDeque<EventTime>,
    skipped: u32,
    /// Time in long pauses since the last warning.
    crawled: Duration,
}

impl SourcePace {
    /// The source has read a batch, and has this watermark now.
    pub(super) fn has_read(&mut self, watermark: EventTime) {
        if self.recent.len() > LEAD_BATCHES {
            self.recent.pop_front();
        }
        // Also while it stands still: partitions take turns, and only the last of them moves it.
        self.own.store(if watermark > EventTime::MIN { watermark.0 } else { NOT_READING }, Relaxed);
        self.recent.push_back(watermark);
        if std::mem::take(&mut self.skipped) == SKIPPED_TURNS_MAX {
            self.crawled += TURN_MIN * SKIPPED_TURNS_MAX;
        }
    }

    /// The source has nothing to read: it is of no use to wait for it.
    pub(super) fn stand_aside(&self) {
        self.own.store(NOT_READING, Relaxed);
    }

    pub(super) fn next_turn(&mut self, memory: &MemoryShare) -> Turn {
        let pause = memory.pause();
        self.crawled += pause.filter(|pause| *pause >= CRAWL_PAUSE).unwrap_or_default();
        if self.crawled >= WARN_INTERVAL {
            self.crawled = Duration::ZERO;
            tracing::warn!(
                "this source crawls: much of the worker's memory cannot go to disk. Raise --memory; \
                 if rows wait for a source that is behind, set max_drift (docs/operating/memory.md)"
            );
        }
        let is_short = pause.is_some() || memory.is_much_unspillable();
        if is_short && self.skipped < SKIPPED_TURNS_MAX && self.is_ahead() {
            self.skipped += 1;
            return Turn::GiveWay(pause.unwrap_or_default().max(TURN_MIN));
        }
        Turn::Read(pause)
    }

    fn is_ahead(&self) -> bool {
        self.recent.len() > LEAD_BATCHES
            && self.all.0.lock().iter().any(|other| other.load(Relaxed) < self.recent[0].0)
    }
}

impl Drop for SourcePace {
    fn drop(&mut self) {
        self.stand_aside();
    }
}

#[cfg(test)]
mod tests {
    use weir_state::MemoryBudget;

    use super::*;

    /// A task that has spilled, and holds so many percent of the budget still.
    fn holding(percent: usize) -> MemoryShare {
        let mut memory = MemoryBudget::new(100).share();
        memory.set(percent);
        memory.has_spilled();
        memory
    }

    /// Two sources after batches with these watermarks.
    fn sources(watermarks: [impl Iterator<Item = i64>; 2]) -> [SourcePace; 2] {
        let all = SourceWatermarks::default();
        watermarks.map(|own| {
            let mut source = all.join();
            own.for_each(|watermark| source.has_read(EventTime(watermark)));
            source
        })
    }

    fn skipped_turns(source: &mut SourcePace, memory: &MemoryShare) -> u32 {
        (0..1000).take_while(|_| matches!(source.next_turn(memory), Turn::GiveWay(_))).count() as u32
    }

    #[test]
    fn only_a_source_that_is_far_ahead_gives_way_and_not_for_ever() {
        let skipped = |ahead: i64, percent: usize| {
            sources([0..20, 0..20 + ahead]).each_mut().map(|source| skipped_turns(source, &holding(percent)))
        };
        assert_eq!(skipped(9, 60), [0, SKIPPED_TURNS_MAX]);
        assert_eq!(skipped(8, 60), [0, 0]);
        assert_eq!(skipped(9, 40), [0, 0], "the disk takes enough");
    }

    #[test]
    fn nobody_waits_for_a_source_that_is_silent_has_ended_or_has_no_watermark() {
        let [behind, mut ahead] = sources([0..20, 0..50]);
        behind.stand_aside();
        assert_eq!(skipped_turns(&mut ahead, &holding(60)), 0);
        let [behind, mut ahead] = sources([0..20, 0..50]);
        drop(behind);
        assert_eq!(skipped_turns(&mut ahead, &holding(60)), 0);
        let [_behind, mut ahead] =
            sources([EventTime::MIN.0, 5].map(|watermark| [watermark; 50].into_iter()));
        assert_eq!(skipped_turns(&mut ahead, &holding(60)), 0);
    }

    #[test]
    fn source_whose_watermark_rises_in_rare_steps_is_waited_for() {
        let [_behind, mut ahead] = sources([3, 5].map(|watermark| [watermark; 50].into_iter()));
        assert_eq!(skipped_turns(&mut ahead, &holding(60)), SKIPPED_TURNS_MAX);
    }

    /// Each batch of the lead takes one percent of the memory.
    #[test]
    fn lead_that_has_filled_the_memory_goes_away() {
        let (mut both, mut watermarks) = (sources([0..20, 0..180]), [20, 180]);
        for _ in 0..200 {
            let memory = holding((watermarks[1] - watermarks[0]) as usize);
            for (source, watermark) in both.iter_mut().zip(&mut watermarks) {
                if let Turn::Read(pause) = source.next_turn(&memory) {
                    assert_eq!(pause, memory.pause(), "nobody reads faster than the memory allows");
                    source.has_read(EventTime(*watermark));
                    *watermark += 1;
                }
            }
        }
        assert_eq!(watermarks[1] - watermarks[0], 50);
    }
}
