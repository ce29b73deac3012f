//! The keys that give a TTL to the steps which the planner adds, and a clock to TTLs without a watermark.
//! Only planning reads them.

use std::collections::BTreeSet;

use weir_core::Settings;

use super::{Key, duration};

/// Whether the TTL of its input bounds a `changelog`. Only a job whose checkpoint has it enabled may have it
/// so, because that `changelog` has kept no rows. Planning takes `auto` for `disabled`.
pub const DERIVED_TTL: &str = "table.exec.state.derived-ttl";
/// The value of [`DERIVED_TTL`] that turns it on.
pub const ENABLED: &str = "enabled";
/// The value that turns it off.
pub const DISABLED: &str = "disabled";
const AUTO: &str = "auto";
/// The TTL of the planner's steps that have no other bound.
pub const CHANGELOG_TTL: &str = "table.exec.state.changelog-ttl";
/// A key without effect: a TTL that gets no watermark always counts running time.
pub const RUNNING_TIME: &str = "table.exec.state.running-time";
/// The uids of the steps that count running time, with commas between them. Every submission sets it anew,
/// so it is no key for users.
pub const RUNNING_TIME_STEPS: &str = "table.exec.state.running-time.steps";

pub(super) const KEYS: &[Key] = &[Key {
    name: CHANGELOG_TTL,
    default: "0 s",
    doc: "TTL of the planner's steps that have no other bound, as after a table of upserts. A row that \
          changes after a longer pause is not retracted. `0 s` keeps rows for ever.",
}];

/// The uids in a value of [`RUNNING_TIME_STEPS`].
pub fn listed_steps(value: &str) -> BTreeSet<&str> {
    value.split(',').filter(|uid| !uid.is_empty()).collect()
}

/// Whether a job with this value of [`DERIVED_TTL`] takes the choice of the checkpoint that it restores.
pub fn inherits_derived_ttl(value: Option<&str>) -> bool {
    value.is_none_or(|value| value.eq_ignore_ascii_case(AUTO))
}

/// The values of the keys.
#[derive(Clone, Debug)]
pub(crate) struct TtlOptions {
    pub(crate) is_derived: bool,
    pub(crate) fallback_us: Option<i64>,
    pub(crate) running_time_steps: String,
}

impl TtlOptions {
    pub(crate) fn read(settings: &Settings<'_>) -> Self {
        let fallback_us = duration(settings, CHANGELOG_TTL).map(|ttl| ttl.as_micros() as i64);
        // The submission refuses `disabled`.
        settings.choice(RUNNING_TIME, &[AUTO, ENABLED, DISABLED]);
        TtlOptions {
            running_time_steps: settings.text(RUNNING_TIME_STEPS).unwrap_or_default(),
            is_derived: settings.choice(DERIVED_TTL, &[AUTO, ENABLED, DISABLED]) == Some(ENABLED),
            fallback_us: fallback_us.filter(|ttl_us| *ttl_us > 0),
        }
    }
}
