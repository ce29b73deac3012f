//! The names of the bugs that the differential tests of SQL plant in operators, to see that they would find
//! them. The switch is that of [`weir_core::planted`], so a release build has none of them.

/// `changelog` does not say that a row was deleted.
pub const RETRACTION_LOST: &str = "retraction-lost";
/// In the key of a join, null equals null.
pub const NULL_EQUALS_NULL: &str = "null-equals-null";
/// A row that the watermark has passed is put in the order of time like any other.
pub const LATE_ROW_COUNTED: &str = "late-row-counted";
/// The rows of a `join` expire one microsecond early.
pub const TTL_ONE_STEP_EARLY: &str = "ttl-one-step-early";
