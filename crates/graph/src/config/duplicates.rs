//! The key by which a job may start behind published output. Only the submission reads it.

use weir_core::Settings;

use super::Key;

/// What `--allow-duplicates` sets.
pub const ALLOW_DUPLICATES: &str = "execution.state-recovery.allow-duplicates";

pub(super) const KEYS: &[Key] = &[Key {
    name: ALLOW_DUPLICATES,
    default: "false",
    doc: "Whether a job may start [behind published \
          output](../concepts/delivery.md#starting-behind-published-output), which it then repeats. \
          `--allow-duplicates` sets this key.",
}];

pub(super) fn check(settings: &Settings<'_>) {
    settings.boolean(ALLOW_DUPLICATES);
}
