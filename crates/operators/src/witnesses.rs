//! Tells a partition that is read ahead of the others from a wrong clock, for `over` and `rules`.
//!
//! Both make a key [leap](crate::leaps) and then fall back. But a wrong clock is alone, so a time that two
//! keys have reached is believed, unless it is ahead of the wall clock. Checkpoints keep nothing of this.

use std::sync::Arc;

use weir_core::Clock;

/// The greatest times of the keys of one subtask. **Units**: microseconds.
pub(crate) struct Witnesses {
    /// Absent if the job declares how far the rows of a key overtake each other.
    clock: Option<Arc<dyn Clock>>,
    now: i64,
    leading_id: u32,
    greatest: i64,
    confirmed: i64,
}

impl Witnesses {
    /// Without a clock, no time is ever confirmed.
    pub(crate) fn new(clock: Option<Arc<dyn Clock>>) -> Self {
        Witnesses { clock, now: i64::MIN, leading_id: 0, greatest: i64::MIN, confirmed: i64::MIN }
    }

    /// Call it before each batch.
    pub(crate) fn read_clock(&mut self) {
        self.now = self.clock.as_ref().map_or(i64::MIN, |clock| clock.wall_unix_us());
    }

    /// Notes a row of the key `id`.
    #[inline]
    pub(crate) fn note(&mut self, id: u32, time: i64) {
        if time <= self.confirmed || time > self.now {
            return;
        }
        if id != self.leading_id {
            self.confirmed = time.min(self.greatest);
        }
        if time > self.greatest {
            self.leading_id = id;
            self.greatest = time;
        }
    }

    /// The greatest time that two keys have reached; `i64::MIN` if there is none.
    #[inline]
    pub(crate) fn confirmed(&self) -> i64 {
        self.confirmed
    }
}
