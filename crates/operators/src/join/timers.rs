//! Timers that come nearly in order and by the million (pure). The rows of a join set them.
//!
//! New timers are sorted some thousand at a time, and only these runs are in a heap. A heap of single timers
//! misses the cache at most of its levels for each timer that fires. Timers that are due fire in no order.
//!
//! [`weir_state::expiry::Timers`] are for nearly ordered times too, but fire in order. For that they keep a
//! heap of single timers that are earlier than others before them, as those of a join's slower side all are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Timers that are sorted at once.
const RUN_TIMERS: usize = if cfg!(test) { 4 } else { 16 * 1024 };

/// A time and a key.
type Timer = (i64, u32);

#[derive(Default)]
pub(super) struct TimerRuns {
    /// Timers that are in no run yet, and the earliest of their times.
    fresh: Vec<Timer>,
    earliest: Option<i64>,
    /// Runs with their earliest times. The earliest timer of a run is its last.
    runs: BinaryHeap<(Reverse<i64>, Vec<Timer>)>,
    /// Capacity of all runs together.
    capacity: usize,
}

impl TimerRuns {
    #[inline]
    pub(super) fn set(&mut self, key: u32, time: i64) {
        self.fresh.push((time, key));
        self.earliest = Some(self.earliest.map_or(time, |earliest| earliest.min(time)));
        if self.fresh.len() >= RUN_TIMERS {
            self.seal();
        }
    }

    fn seal(&mut self) {
        self.fresh.sort_unstable_by_key(|timer| timer.0);
        let run = self.fresh.drain(..).rev().collect();
        self.earliest = None;
        self.push(run);
    }

    fn push(&mut self, mut run: Vec<Timer>) {
        let Some((earliest, _)) = run.last().copied() else { return };
        if run.len() < run.capacity() / 4 {
            run.shrink_to_fit();
        }
        self.capacity += run.capacity();
        self.runs.push((Reverse(earliest), run));
    }

    /// Whether a timer is due at `now`.
    pub(super) fn is_due(&self, now: i64) -> bool {
        let earliest = self.runs.peek().map(|(Reverse(time), _)| *time);
        earliest.into_iter().chain(self.earliest).any(|time| time <= now)
    }

    /// Removes and returns at most `count` timers that are due at `now`.
    pub(super) fn take_due(&mut self, now: i64, count: usize) -> Vec<Timer> {
        if self.earliest.is_some_and(|earliest| earliest <= now) {
            self.seal();
        }
        let mut due = Vec::new();
        while due.len() < count && self.is_due(now) {
            let Some((_, mut run)) = self.runs.pop() else { break };
            self.capacity -= run.capacity();
            let from = run.partition_point(|timer| timer.0 > now);
            due.extend(run.drain(from.max(run.len().saturating_sub(count - due.len()))..).rev());
            self.push(run);
        }
        due
    }

    pub(super) fn size_bytes(&self) -> usize {
        let runs = self.runs.capacity() * size_of::<(i64, Vec<Timer>)>();
        (self.capacity + self.fresh.capacity()) * size_of::<Timer>() + runs
    }
}
