//! Converts between instants and local times, where a job has one and its database the other. *Pure*.

use weir_connector_spec::Setting;
use weir_connector_spec::time_zone::{LOCAL_COLUMNS, TIME_ZONE, TimeZone, ZONE_IS_IMPLIED};
use weir_core::Settings;

/// 0001-01-01 00:00:00, which stands for `-infinity`. **Units**: microseconds.
pub const FIRST_TIMESTAMP: i64 = -62_135_596_800_000_000;
/// 9999-12-31 23:59:59.999999, which stands for `infinity`.
pub const LAST_TIMESTAMP: i64 = 253_402_300_799_999_999;

/// The zone of a job, and which of its columns are local times. All other timestamps are instants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalTimes {
    /// The zone of local times, in the job and in the database.
    pub zone: TimeZone,
    /// The names of the columns.
    pub columns: Vec<String>,
}

impl Default for LocalTimes {
    fn default() -> Self {
        LocalTimes { zone: TimeZone::UTC, columns: Vec::new() }
    }
}

impl LocalTimes {
    /// The settings that a kind declares for them.
    pub const SETTINGS: &[Setting] = &[TIME_ZONE, ZONE_IS_IMPLIED, LOCAL_COLUMNS];

    /// Reads those settings.
    pub fn read(settings: &Settings<'_>) -> LocalTimes {
        // Only the coordinator acts on it.
        settings.boolean(ZONE_IS_IMPLIED.name);
        let columns = settings.texts(LOCAL_COLUMNS.name).unwrap_or_default();
        LocalTimes { zone: TimeZone::read(settings), columns }
    }

    /// How a column of the job is converted.
    pub fn of(&self, column: &str) -> Shift {
        Shift { zone: self.zone, is_local: self.columns.iter().any(|name| name == column) }
    }
}

/// Converts the timestamps of one column. `is_instant` says what the database has.
#[derive(Clone, Copy, Debug)]
pub struct Shift {
    zone: TimeZone,
    is_local: bool,
}

impl Shift {
    /// The same for a column of local times, such as dates.
    pub fn of_local(self) -> Shift {
        Shift { is_local: true, ..self }
    }

    /// Whether values differ between the job and the database.
    pub fn applies(self, is_instant: bool) -> bool {
        is_instant == self.is_local && self.zone != TimeZone::UTC
    }

    /// A value of the database as the job has it.
    pub fn to_job(self, us: i64, is_instant: bool) -> i64 {
        if self.applies(is_instant) { self.convert(us, is_instant) } else { us }
    }

    /// A value of the job as the database has it.
    pub fn to_database(self, us: i64, is_instant: bool) -> i64 {
        if self.applies(is_instant) { self.convert(us, !is_instant) } else { us }
    }

    /// The ends of time stay where they are, and no value is moved past them.
    fn convert(self, us: i64, is_instant: bool) -> i64 {
        if us <= FIRST_TIMESTAMP || us >= LAST_TIMESTAMP {
            return us;
        }
        let moved = if is_instant { us + self.zone.offset(us) } else { self.zone.rule_at(us).instant(us) };
        moved.clamp(FIRST_TIMESTAMP, LAST_TIMESTAMP)
    }
}
