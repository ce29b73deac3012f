//! The settings by which a connector learns the time zone of a job.

use weir_core::FeatureLevel;
pub use weir_core::time_zone::TimeZone;

use crate::{Setting, SqlType, Takes, setting};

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

/// A source of text gets the zone of a SQL session in this setting, unless that is UTC.
pub const COLUMN_ZONES: Setting = setting(
    "time_zones",
    Takes::Structure,
    "Sources: the zone of texts without an offset, by the path of a timestamp. SQL takes \
     `table.local-time-zone` for each `TIMESTAMP_LTZ`.",
)
.since(FeatureLevel::V0_4);

/// A kind that declares this setting too is told when its zone is only that of the session.
pub const ZONE_IS_IMPLIED: Setting = setting(
    "time_zone_is_implied",
    Takes::Boolean,
    "Lets a restored job that used UTC keep it. SQL sets it with the session's zone.",
);

/// Visits each timestamp within the type of a column, with the path by which settings name it.
pub fn for_each_timestamp(path: &str, of: &SqlType, visit: &mut impl FnMut(&str, &SqlType)) {
    match of {
        SqlType::Timestamp(_) | SqlType::TimestampLtz(_) => visit(path, of),
        SqlType::Array(item) => for_each_timestamp(path, item, visit),
        SqlType::Map(_, value) => for_each_timestamp(&format!("{path}.value"), value, visit),
        SqlType::Row(fields) => {
            fields.iter().for_each(|(name, of)| for_each_timestamp(&format!("{path}.{name}"), of, visit));
        }
        _ => {}
    }
}
