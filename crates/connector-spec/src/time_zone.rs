//! The settings by which a connector learns the time zone of a job.

pub use weir_core::time_zone::TimeZone;

use crate::{Setting, Takes, setting};

/// A kind that declares this setting gets the zone of a SQL session in it, unless that is UTC.
pub const TIME_ZONE: Setting = setting(
    TimeZone::SETTING,
    Takes::Text,
    "The zone of times that have none. SQL takes `table.local-time-zone`.",
)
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
