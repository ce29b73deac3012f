//! Decides when a key's latest row is from the future, and gives way to a row that is on time (pure). Every
//! operator and sink that keeps the latest row by event time asks here.
//!
//! A checkpoint may keep the greater time beside the right one. After a restore it gives way again.

use crate::time::{EventTime, HOUR, MINUTE};

/// A smaller lead may be disorder, or the error of the worker's own clock.
const LEAD_US_MAX: i64 = MINUTE;
/// Without a watermark, an older row may be that of a batch whose dates lie ahead on purpose.
const LIVE_WITHIN_US: i64 = HOUR;

/// The event times that a right clock can give to a row that arrives. **Units**: microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Present {
    after: i64,
    until: i64,
}

impl Present {
    /// No row gives way.
    pub const UNKNOWN: Present = Present { after: i64::MAX, until: i64::MAX };

    /// Rows are on time if they are ahead of the watermark. [`EventTime::MIN`] stands for none.
    pub fn new(watermark: EventTime, wall_unix_us: i64) -> Self {
        let after = if watermark > EventTime::MIN { watermark.0 } else { wall_unix_us - LIVE_WITHIN_US };
        Present { after, until: wall_unix_us + LEAD_US_MAX }
    }

    /// Whether a row with this time replaces the `latest` one of its key, although it is older.
    #[inline]
    pub fn displaces(self, time: i64, latest: i64) -> bool {
        latest > self.until && self.after < time && time <= self.until && time < latest - LEAD_US_MAX
    }

    /// The three limits of [`Present::displaces`], for a server that has to compare the times itself.
    pub fn limits(self) -> [i64; 3] {
        [self.after, self.until, LEAD_US_MAX]
    }
}
