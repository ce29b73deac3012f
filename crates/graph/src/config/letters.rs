//! The keys that say which dead letters a task keeps in the checkpoint store. Part of `config.rs`.

use std::time::Duration;

use weir_core::Settings;

use super::{Key, duration, spelled};
use crate::geofence::Fence;
use crate::rules::{REFUSED, SWITCHED_OFF, Version};

const ENABLED: &str = "dead-letters.keep.enabled";
/// The key that bounds the kept letters of a run.
pub const KEPT_BYTES_MAX: &str = "dead-letters.keep.max-bytes";
const AGE_MAX: &str = "dead-letters.keep.max-age";

const DAY: Duration = Duration::from_secs(86_400);

pub(super) const KEYS: &[Key] = &[
    Key {
        name: ENABLED,
        default: "true",
        doc: "Whether dead letters that no sink takes are kept in the checkpoint store.",
    },
    Key {
        name: KEPT_BYTES_MAX,
        default: "16777216",
        doc: "Bytes of such letters that a run keeps (1 MiB to 256 MiB). A stream without an error budget \
              then stops; other jobs delete the oldest.",
    },
    Key {
        name: AGE_MAX,
        default: "7 d",
        doc: "How long they are kept, also after the job has ended (1 s to 365 d). The bad records of a \
              stream without an error budget do not expire.",
    },
];

/// Whether a bad record with this code is lost data. A wrong rule or fence costs no event, and must not end
/// the job.
pub fn costs_data(code: &str) -> bool {
    ![REFUSED, SWITCHED_OFF, Fence::REFUSED].contains(&code)
}

/// What a task does with bad records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LetterOptions {
    /// `dead-letters.keep.enabled`.
    pub are_kept: bool,
    /// `dead-letters.keep.max-bytes`.
    pub bytes_max: u64,
    /// `dead-letters.keep.max-age`.
    pub age_max: Duration,
}

impl Default for LetterOptions {
    fn default() -> Self {
        LetterOptions { are_kept: true, bytes_max: 16 << 20, age_max: 7 * DAY }
    }
}

impl LetterOptions {
    /// Reads the keys. Problems are recorded in `settings`.
    pub(super) fn read(settings: &Settings<'_>) -> LetterOptions {
        let default = LetterOptions::default();
        let age_max = duration(settings, AGE_MAX).unwrap_or(default.age_max);
        if !(Duration::from_secs(1)..=365 * DAY).contains(&age_max) {
            settings.problem(AGE_MAX, format!("must be 1 s to 365 d; '{ENABLED}' switches keeping off"));
        }
        let bytes_max = settings.integer(KEPT_BYTES_MAX, 1 << 20..=256 << 20);
        LetterOptions {
            are_kept: settings.boolean(ENABLED).unwrap_or(default.are_kept),
            bytes_max: bytes_max.map_or(default.bytes_max, |bytes| bytes as u64),
            age_max,
        }
    }

    /// The keys that differ from their defaults: older workers refuse a key that they do not know.
    pub(super) fn to_config(&self) -> impl Iterator<Item = (&'static str, String)> {
        let all = |options: &LetterOptions| {
            [
                (ENABLED, options.are_kept.to_string()),
                (KEPT_BYTES_MAX, options.bytes_max.to_string()),
                (AGE_MAX, spelled(options.age_max)),
            ]
        };
        let defaults = all(&LetterOptions::default());
        all(self).into_iter().filter(move |key| !defaults.contains(key))
    }
}
