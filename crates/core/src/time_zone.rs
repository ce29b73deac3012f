//! Time zones: instants as the wall clocks of a zone show them, and back. Every conversion by a zone goes
//! through here, because the rules that Arrow and DataFusion have compiled in are out of date.
//!
//! **Units**: microseconds. A *wall time* is counted as if the clock on the wall showed UTC.
//! **Source**: wall times that occur twice or never are read as `java.time` reads them, and so as Flink does.

mod rules;

use jiff::Timestamp;

use self::rules::RULES;
use crate::Settings;
use crate::time::{DAY, HOUR, MINUTE, SECOND};

/// The release of the IANA database that this process uses, such as `2026f`.
pub fn rules_version() -> &'static str {
    &RULES.version
}

/// A time zone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeZone(Offsets);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Offsets {
    Utc,
    Fixed(i64),
    Named(&'static jiff::tz::TimeZone),
}

impl TimeZone {
    /// UTC.
    pub const UTC: TimeZone = TimeZone(Offsets::Utc);
    /// The setting that names the zone of a connector.
    pub const SETTING: &str = "time_zone";

    /// Reads the setting [`TimeZone::SETTING`]. An unknown zone is recorded as a problem.
    pub fn read(settings: &Settings<'_>) -> TimeZone {
        let Some(name) = settings.text(Self::SETTING) else { return TimeZone::UTC };
        TimeZone::parse(&name).unwrap_or_else(|| {
            settings.problem(Self::SETTING, "expected a zone such as Europe/Berlin or +08:00");
            TimeZone::UTC
        })
    }

    /// Reads `Europe/Berlin`, or an offset like `+08:00`, `+0800`, `GMT+8` or `UTC-03:30`.
    pub fn parse(name: &str) -> Option<TimeZone> {
        if name == "UTC" {
            return Some(TimeZone::UTC);
        }
        let offset = name.strip_prefix("GMT").or(name.strip_prefix("UTC")).unwrap_or(name);
        let fixed = fixed_offset(offset).map(Offsets::Fixed);
        fixed.or_else(|| RULES.get(name).map(Offsets::Named)).map(TimeZone)
    }

    /// The names of all zones of the IANA database.
    pub fn names() -> impl Iterator<Item = &'static str> {
        RULES.names()
    }

    /// Its name in the IANA database; `None` for an offset.
    pub fn name(self) -> Option<&'static str> {
        match self.0 {
            Offsets::Utc => Some("UTC"),
            Offsets::Fixed(_) => None,
            Offsets::Named(zone) => zone.iana_name(),
        }
    }

    /// How far the wall clocks are ahead of UTC at an instant.
    pub fn offset(self, instant: i64) -> i64 {
        match self.0 {
            Offsets::Utc => 0,
            Offsets::Fixed(offset) => offset,
            Offsets::Named(zone) => i64::from(zone.to_offset(timestamp(instant)).seconds()) * SECOND,
        }
    }

    /// The letters by which the zone is known at an instant, such as `CEST`, if it has any.
    pub fn abbreviation(self, instant: i64) -> Option<String> {
        let Offsets::Named(zone) = self.0 else { return self.name().map(str::to_owned) };
        let letters = zone.to_offset_info(timestamp(instant)).abbreviation().to_owned();
        letters.starts_with(char::is_alphabetic).then_some(letters)
    }

    /// The rule for the day of `time`, which is an instant or a wall time. No zone has changed its clocks
    /// twice within three days, or by more than one day.
    pub fn rule_at(self, time: i64) -> DayRule {
        let day_start = time.div_euclid(DAY).saturating_mul(DAY);
        let (first, last) = (day_start.saturating_sub(DAY), day_start.saturating_add(2 * DAY));
        let (before, after) = (self.offset(first), self.offset(last));
        let change = match self.0 {
            Offsets::Named(zone) if before != after => {
                let mut changes = zone.following(timestamp(first)).map(|of| of.timestamp().as_microsecond());
                changes.find(|change| self.offset(*change) != before)
            }
            _ => None,
        };
        DayRule { day_start, before, change: change.unwrap_or(last), after }
    }
}

/// The second of an instant. Beyond the years that `jiff` has, the rules of its last second hold.
fn timestamp(instant: i64) -> Timestamp {
    let beyond = if instant < 0 { Timestamp::MIN } else { Timestamp::MAX };
    Timestamp::from_second(instant.div_euclid(SECOND)).unwrap_or(beyond)
}

/// Reads `+8`, `+08`, `+0800`, `+8:00` or `+08:00`.
fn fixed_offset(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let number = |part: &str, end: i64| {
        let is_digits = part.len() <= 2 && part.bytes().all(|byte| byte.is_ascii_digit());
        part.parse::<i64>().ok().filter(|number| is_digits && *number < end)
    };
    let offset = number(hours, 24)? * HOUR + number(minutes, 60).filter(|_| minutes.len() == 2)? * MINUTE;
    Some(if text.starts_with('-') { -offset } else { offset })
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
    /// What the wall clocks show at an instant.
    #[inline]
    pub fn wall_time(&self, instant: i64) -> i64 {
        instant.saturating_add(if instant < self.change { self.before } else { self.after })
    }

    /// The instant of a wall time. One that occurs twice is the earlier instant. One that the clocks skip is
    /// read as if they had not been changed yet.
    #[inline]
    pub fn instant(&self, wall_time: i64) -> i64 {
        let offset = if wall_time < self.first_plain_wall_time() { self.before } else { self.after };
        wall_time.saturating_sub(offset)
    }

    /// The same, but a wall time that occurs twice is the later instant, as in Java's older calendar.
    #[inline]
    pub fn later_instant(&self, wall_time: i64) -> i64 {
        let offset =
            if wall_time < self.change.saturating_add(self.after) { self.before } else { self.after };
        wall_time.saturating_sub(offset)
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
        self.change.saturating_add(self.before.max(self.after))
    }
}

/// Converts the times of many rows. It asks the zone only when a time is of another day than the one before.
#[derive(Clone, Debug)]
pub struct ZoneClock {
    zone: TimeZone,
    rule: DayRule,
}

impl ZoneClock {
    /// The clock of a zone.
    pub fn new(zone: TimeZone) -> ZoneClock {
        ZoneClock { zone, rule: zone.rule_at(0) }
    }

    /// Its zone.
    pub fn zone(&self) -> TimeZone {
        self.zone
    }

    /// As [`DayRule::wall_time`].
    #[inline]
    pub fn wall_time(&mut self, instant: i64) -> i64 {
        self.rule_at(instant).wall_time(instant)
    }

    /// As [`DayRule::instant`].
    #[inline]
    pub fn instant(&mut self, wall_time: i64) -> i64 {
        self.rule_at(wall_time).instant(wall_time)
    }

    /// As [`DayRule::later_instant`].
    #[inline]
    pub fn later_instant(&mut self, wall_time: i64) -> i64 {
        self.rule_at(wall_time).later_instant(wall_time)
    }

    #[inline]
    fn rule_at(&mut self, time: i64) -> &DayRule {
        if time.wrapping_sub(self.rule.day_start) as u64 >= DAY as u64 {
            self.rule = self.zone.rule_at(time);
        }
        &self.rule
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time_text::read_timestamp;

    fn time(text: &str) -> i64 {
        read_timestamp(text.as_bytes()).unwrap()
    }

    fn clock(name: &str) -> ZoneClock {
        ZoneClock::new(TimeZone::parse(name).unwrap())
    }

    /// British Columbia has stayed at -07:00 since March 2026.
    #[test]
    fn vancouver_has_no_winter_time_after_2026() {
        let mut vancouver = clock("America/Vancouver");
        for (instant, wall_time) in
            [("2026-01-12T08:10:00Z", "2026-01-12 00:10:00"), ("2026-12-12T07:10:00Z", "2026-12-12 00:10:00")]
        {
            assert_eq!(vancouver.wall_time(time(instant)), time(wall_time));
            assert_eq!(vancouver.instant(time(wall_time)), time(instant));
        }
    }

    #[test]
    fn wall_times_that_occur_twice_or_never_are_read_as_in_java() {
        let mut berlin = clock("Europe/Berlin");
        let (skipped, repeated) = (time("2025-03-30 02:30:00"), time("2025-10-26 02:30:00"));
        assert_eq!(berlin.instant(skipped), time("2025-03-30T01:30:00Z"));
        assert_eq!(berlin.later_instant(skipped), time("2025-03-30T01:30:00Z"));
        assert_eq!(berlin.instant(repeated), time("2025-10-26T00:30:00Z"));
        assert_eq!(berlin.later_instant(repeated), time("2025-10-26T01:30:00Z"));
        assert_eq!(berlin.zone().abbreviation(skipped).as_deref(), Some("CEST"));
    }

    #[test]
    fn clock_agrees_with_its_zone_around_every_change_since_1970() {
        for name in TimeZone::names() {
            let mut clock = clock(name);
            let Offsets::Named(zone) = clock.zone().0 else { continue };
            let changes = zone.following(Timestamp::UNIX_EPOCH).map(|of| of.timestamp().as_microsecond());
            for change in changes.take(150) {
                for instant in [change - DAY, change - 1, change, change + DAY] {
                    assert_eq!(clock.wall_time(instant), instant + clock.zone().offset(instant), "{name}");
                }
            }
        }
    }

    #[test]
    fn times_at_the_ends_do_not_overflow() {
        let mut tokyo = clock("Asia/Tokyo");
        assert_eq!(tokyo.wall_time(time("9999-12-31T12:00:00Z")), time("9999-12-31 21:00:00"));
        assert_eq!((tokyo.wall_time(i64::MAX), tokyo.instant(i64::MIN)), (i64::MAX, i64::MIN));
    }

    #[test]
    fn offsets_and_exact_names_are_zones() {
        let minutes = |name| TimeZone::parse(name).map(|zone| zone.offset(0) / MINUTE);
        for name in ["+08:00", "+0800", "+08", "GMT+8", "UTC+8:00", "Etc/GMT-8", "Asia/Shanghai"] {
            assert_eq!(minutes(name), Some(480), "{name}");
        }
        assert_eq!(minutes("GMT-03:30"), Some(-210));
        for name in ["", "+", "+24", "+08:0", "+08:60", "++8", "+0é0", "europe/berlin", "../UTC", "localtime"]
        {
            assert_eq!(minutes(name), None, "{name}");
        }
    }
}
