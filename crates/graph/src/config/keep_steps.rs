//! The key by which a restore runs the steps that its checkpoint stores. Only the submission reads it.

use weir_core::Settings;

use super::Key;

/// With `true`, a restored job takes only its tables and its configuration from what was submitted.
pub const KEEP_STEPS: &str = "execution.state-recovery.keep-steps";

pub(super) const KEYS: &[Key] = &[Key {
    name: KEEP_STEPS,
    default: "false",
    doc: "Whether a restore [runs the steps of its \
          checkpoint](../operating/changing-a-job.md#keeping-the-steps-of-a-checkpoint) in the place of the \
          job's own.",
}];

pub(super) fn check(settings: &Settings<'_>) {
    settings.boolean(KEEP_STEPS);
}
