//! When an operator has to look at a key: timers, and the one timer per key of operators that forget keys
//! (pure).
//!
//! Times belong to one clock. Its owner asks with `now`: the watermark for event time, the context's clock
//! for processing time. Timers are not state themselves. Their times follow from columns, which set them
//! again after a restore. So a barrier copies no timers; in other engines heaps of timers are what makes
//! snapshots slow.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Name of the column with the time of a key's last row, in tables of operators that forget keys.
pub const TOUCHED: &str = "touched";

/// Later than all times.
const NO_TIMER: i64 = i64::MAX;
/// Fewer outdated timers are not worth a new heap.
const OUTDATED_MIN: usize = if cfg!(test) { 0 } else { 16 };

/// Timers, any number for each id. Outdated ones fire too: their owner compares the time with its state.
#[derive(Debug, Default)]
pub struct Timers {
    heap: BinaryHeap<Reverse<(i64, u32)>>,
}

impl Timers {
    /// Sets a timer for `id`.
    #[inline]
    pub fn set(&mut self, id: u32, time: i64) {
        self.heap.push(Reverse((time, id)));
    }

    /// Removes and returns the next timer that is due at `now`: its time and its id.
    #[inline]
    pub fn pop_due(&mut self, now: i64) -> Option<(i64, u32)> {
        if self.is_due(now) { self.heap.pop().map(|Reverse(timer)| timer) } else { None }
    }

    /// Whether a timer is due at `now`.
    #[inline]
    pub fn is_due(&self, now: i64) -> bool {
        self.heap.peek().is_some_and(|Reverse((time, _))| *time <= now)
    }

    /// Number of timers.
    pub fn len(&self) -> usize {
        self.heap.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        self.heap.capacity() * size_of::<(i64, u32)>()
    }
}

impl FromIterator<(i64, u32)> for Timers {
    fn from_iter<I: IntoIterator<Item = (i64, u32)>>(timers: I) -> Self {
        Timers { heap: timers.into_iter().map(Reverse).collect() }
    }
}

/// One timer per key, for keys that are forgotten when no row came for a while. New rows do not move the
/// timer, so it may fire too early; its owner then sets it again. So a key costs one step per time to live,
/// not one per row.
#[derive(Debug, Default)]
pub struct Expiry {
    heap: Timers,
    /// Per key the time of its valid timer. The heap may have older ones, which are skipped.
    timers: Vec<i64>,
}

impl Expiry {
    /// Sets the timer of a key, unless it fires earlier already.
    #[inline]
    pub fn set(&mut self, id: u32, time: i64) {
        let slot = id as usize;
        if slot >= self.timers.len() {
            self.timers.resize(slot + 1, NO_TIMER);
        }
        if time < self.timers[slot] {
            self.timers[slot] = time;
            self.heap.set(id, time);
            if self.heap.len() > 2 * self.timers.len() + OUTDATED_MIN {
                self.drop_outdated();
            }
        }
    }

    /// A key whose timer goes to and fro between a near and a far time leaves a far one behind each time.
    #[cold]
    fn drop_outdated(&mut self) {
        self.heap = self.timers.iter().copied().zip(0..).filter(|(time, _)| *time != NO_TIMER).collect();
    }

    /// The next key whose timer is due at `now`. It has no timer afterwards.
    pub fn pop_due(&mut self, now: i64) -> Option<u32> {
        while let Some((time, id)) = self.heap.pop_due(now) {
            let timer = &mut self.timers[id as usize];
            if *timer == time {
                *timer = NO_TIMER;
                return Some(id);
            }
        }
        None
    }

    /// Whether a timer is due at `now`.
    pub fn is_due(&self, now: i64) -> bool {
        self.heap.is_due(now)
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        self.heap.size_bytes() + self.timers.capacity() * size_of::<i64>()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Like a map of the earliest time per key: every key fires once, when its time has come.
        #[test]
        fn every_key_rings_once_at_its_earliest_time(
            steps in prop::collection::vec((0u32..6, 0i64..40, prop::option::of(0i64..50)), 1..80),
        ) {
            let (mut expiry, mut model) = (Expiry::default(), BTreeMap::new());
            for (id, time, now) in steps {
                expiry.set(id, time);
                let earliest = model.entry(id).or_insert(time);
                *earliest = time.min(*earliest);
                let Some(now) = now else { continue };
                let mut rung: Vec<u32> = std::iter::from_fn(|| expiry.pop_due(now)).collect();
                rung.sort_unstable();
                let due: Vec<u32> =
                    model.iter().filter(|(_, time)| **time <= now).map(|(id, _)| *id).collect();
                prop_assert_eq!(&rung, &due);
                model.retain(|_, time| *time > now);
                prop_assert!(!expiry.is_due(now));
            }
        }
    }
}
