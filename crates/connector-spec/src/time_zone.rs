//! Time zones: instants as the wall clocks of a zone show them, and back (pure). The planner checks names of
//! zones with it, `shift_time` converts rows and watermarks, and connectors convert values.
//!
//! **Units**: microseconds. A *wall time* is counted as if the clock on the wall showed UTC.
//! **Source**: wall times that occur twice or never are read as `java.time` reads them, and so as Flink does.

use chrono::{DateTime, FixedOffset, Offset, TimeZone as _};
use weir_core::Settings;

use crate::{Setting, Takes, setting};

/// A kind that declares this setting gets the zone of a SQL session in it, unless that is UTC.
pub const TIME_ZONE: Setting =
    setting("time_zone", Takes::Text, "The zone of times that have none. SQL takes `table.local-time-zone`.")
        .in_sql()
        .or("UTC");

/// A kind that declares this setting too learns which columns are `TIMESTAMP`, and not `TIMESTAMP_LTZ`.
pub const LOCAL_COLUMNS: Setting = setting(
    "local_columns",
    Takes::Texts,
    "The timestamps of the job that are local times, and not instants. SQL takes its `TIMESTAMP` columns.",
);

/// A kind that declares this setting too is told when its zone is only that of the session.
pub const ZONE_IS_IMPLIED: Setting = setting(
    "time_zone_is_implied",
    Takes::Boolean,
    "Lets a restored job that used UTC keep it. SQL sets it with the session's zone.",
);

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;

/// A time zone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeZone {
    /// A zone of the IANA database.
    Named(chrono_tz::Tz),
    /// A fixed distance from UTC.
    Fixed(FixedOffset),
}

impl TimeZone {
    /// UTC.
    pub const UTC: TimeZone = TimeZone::Named(chrono_tz::UTC);

    /// Reads the setting [`TIME_ZONE`]. An unknown zone is recorded as a problem.
    pub fn read(settings: &Settings<'_>) -> TimeZone {
        let Some(name) = settings.text(TIME_ZONE.name) else { return TimeZone::UTC };
        TimeZone::parse(&name).unwrap_or_else(|| {
            settings.problem(TIME_ZONE.name, "expected a zone such as Europe/Berlin or +08:00");
            TimeZone::UTC
        })
    }

    /// Reads `Europe/Berlin`, `+08:00`, `GMT+08:00` or `UTC-03:30`.
    pub fn parse(name: &str) -> Option<TimeZone> {
        if let Ok(zone) = name.parse() {
            return Some(TimeZone::Named(zone));
        }
        let offset = ["GMT", "UTC"].iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
        offset.parse().ok().map(TimeZone::Fixed)
    }

    /// The names of all zones of the IANA database.
    pub fn names() -> impl Iterator<Item = &'static str> {
        chrono_tz::TZ_VARIANTS.iter().map(|zone| zone.name())
    }

    /// How far the wall clocks are ahead of UTC at an instant.
    pub fn offset(self, instant: i64) -> i64 {
        let offset = match self {
            TimeZone::Fixed(offset) => offset,
            TimeZone::Named(zone) => {
                let utc = DateTime::from_timestamp(instant.div_euclid(SECOND), 0).unwrap_or_default();
                zone.offset_from_utc_datetime(&utc.naive_utc()).fix()
            }
        };
        i64::from(offset.local_minus_utc()) * SECOND
    }

    /// The rule for the day of `time`, which is an instant or a wall time. No zone has changed its clocks
    /// twice within three days, or by more than one day.
    pub fn rule_at(self, time: i64) -> DayRule {
        let day_start = time.div_euclid(DAY) * DAY;
        let (mut last_before, mut change) = (day_start - DAY, day_start + 2 * DAY);
        let (before, after) = (self.offset(last_before), self.offset(change));
        while before != after && change - last_before > SECOND {
            let middle = last_before + (change - last_before) / SECOND / 2 * SECOND;
            if self.offset(middle) == before { last_before = middle } else { change = middle }
        }
        DayRule { day_start, before, change, after }
    }
}

/// The offsets of a zone around one day. It converts the times of that day by a comparison and an addition.
#[derive(Clone, Copy, Debug)]
pub struct DayRule {
    day_start: i64,
    before: i64,
    /// The first instant with the offset `after`.
    change: i64,
    after: i64,
}

impl DayRule {
    /// Whether the rule holds for this time.
    #[inline]
    pub fn covers(&self, time: i64) -> bool {
        (self.day_start..self.day_start + DAY).contains(&time)
    }

    /// What the wall clocks show at an instant.
    #[inline]
    pub fn wall_time(&self, instant: i64) -> i64 {
        instant + if instant < self.change { self.before } else { self.after }
    }

    /// The instant of a wall time. One that occurs twice is the earlier instant. One that the clocks skip is
    /// read as if they had not been changed yet.
    #[inline]
    pub fn instant(&self, wall_time: i64) -> i64 {
        wall_time - if wall_time < self.first_plain_wall_time() { self.before } else { self.after }
    }

    /// The least wall time of all instants from this one on. It is earlier than the instant's own when the
    /// clocks are about to be set back.
    pub fn least_wall_time_from(&self, instant: i64) -> i64 {
        self.wall_time(instant).min(self.wall_time(instant.max(self.change)))
    }

    /// The least instant of all wall times from this one on.
    pub fn least_instant_from(&self, wall_time: i64) -> i64 {
        self.instant(wall_time).min(self.instant(wall_time.max(self.first_plain_wall_time())))
    }

    /// The first wall time after those that are skipped or repeated.
    #[inline]
    fn first_plain_wall_time(&self) -> i64 {
        self.change + self.before.max(self.after)
    }
}
