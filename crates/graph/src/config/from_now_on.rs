//! The key by which a changed query may keep the state of a savepoint. Only the submission reads it.

use weir_core::Settings;

use super::Key;

/// What `--from-now-on` sets for a start from a savepoint.
pub const FROM_NOW_ON: &str = "execution.state-recovery.from-now-on";

pub(super) const KEYS: &[Key] = &[Key {
    name: FROM_NOW_ON,
    default: "false",
    doc: "Whether a job may start from the state of a [query that has \
          changed](../operating/changing-a-job.md), so that the change holds only for later rows. \
          `--from-now-on` sets this key.",
}];

pub(super) fn check(settings: &Settings<'_>) {
    settings.boolean(FROM_NOW_ON);
}
