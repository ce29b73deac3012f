//! Decides when a key's latest row is from the future, and gives way to a row with a right clock (pure).
//!
//! A checkpoint may keep the greater time beside the right one. After a restore it gives way again.

use weir_graph::over::DEFAULT_LEAD_MIN_US;

/// Before the first watermark, an older row may be that of a batch whose dates lie ahead on purpose.
const LIVE_WITHIN_US: i64 = 3_600_000_000;

/// The event times that a right clock can give to a row that arrives. **Units**: microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Present {
    after: i64,
    until: i64,
}

impl Present {
    /// No row gives way.
    pub(crate) const UNKNOWN: Present = Present { after: i64::MAX, until: i64::MAX };

    pub(super) fn new(watermark: i64, wall_unix_us: i64) -> Self {
        let after = if watermark > i64::MIN { watermark } else { wall_unix_us - LIVE_WITHIN_US };
        Present { after, until: wall_unix_us + DEFAULT_LEAD_MIN_US }
    }

    /// Whether a row with this time replaces the `latest` one of its key, although it is older.
    #[inline]
    pub(super) fn displaces(self, time: i64, latest: i64) -> bool {
        latest > self.until && self.after < time && time <= self.until && time < latest - DEFAULT_LEAD_MIN_US
    }
}
