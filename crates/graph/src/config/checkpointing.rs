//! The keys of checkpoints and of their store. Part of `config.rs`; it reads and checks values and must not
//! know what a checkpoint consists of.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::Settings;
use weir_core::buckets::{AZURE_ENDPOINT, GS_ENDPOINT};
use weir_core::quantity::parse_bytes;

use super::{Key, duration, spelled};

const INTERVAL: &str = "execution.checkpointing.interval";
const TIMEOUT: &str = "execution.checkpointing.timeout";
const MIN_PAUSE: &str = "execution.checkpointing.min-pause";
const TOLERABLE: &str = "execution.checkpointing.tolerable-failed-checkpoints";
const DIR: &str = "execution.checkpointing.dir";
const SAVEPOINT_DIR: &str = "execution.checkpointing.savepoint-dir";
const NUM_RETAINED: &str = "execution.checkpointing.num-retained";
const RETENTION: &str = "execution.checkpointing.externalized-checkpoint-retention";
const ALIGNED_TIMEOUT: &str = "execution.checkpointing.aligned-checkpoint-timeout";
const LOCAL_COPIES: &str = "execution.checkpointing.local-backup.enabled";
const CPU_SHARE: &str = "execution.checkpointing.cpu-share";
const INLINE_THRESHOLD: &str = "execution.checkpointing.data-inline-threshold";
const S3_ENDPOINT: &str = "s3.endpoint";
const S3_REGION: &str = "s3.region";
const S3_PATH_STYLE: &str = "s3.path-style-access";
const S3_ALLOW_HTTP: &str = "s3.allow-http";
const S3_SSE_TYPE: &str = "s3.sse.type";
const S3_KMS_KEY_ID: &str = "s3.sse.kms.key-id";

/// Used instead of a number: any number of failures is tolerated.
const UNLIMITED: &str = "unlimited";
/// Most completed checkpoints that are kept.
const RETAINED_MAX: i64 = 1000;
const CPU_PERCENT_MAX: u32 = 10_000;
const INLINE_BYTES_DEFAULT: u32 = 20 << 10;
const INLINE_BYTES_MAX: u32 = 1 << 20;

/// Keys of checkpoints.
pub(super) const KEYS: &[Key] = &[
    Key {
        name: INTERVAL,
        default: "10 s",
        doc: "Time between two checkpoints. Unless it is set, they come [every \
              second](../concepts/checkpoints.md#when-checkpoints-are-taken) while output waits for them. \
              `0` turns periodic checkpoints off; savepoints still work.",
    },
    Key {
        name: TIMEOUT,
        default: "10 min",
        doc: "Longest time that a checkpoint may take before it fails (above 0).",
    },
    Key {
        name: MIN_PAUSE,
        default: "0 s",
        doc: "Shortest time from the end of a checkpoint to the start of the next. Savepoints ignore it.",
    },
    Key {
        name: TOLERABLE,
        default: UNLIMITED,
        doc: "Checkpoints that may fail in a row before the job fails (from 0).",
    },
    Key {
        name: DIR,
        default: "",
        doc: "Where checkpoints are stored: a directory that all coordinators and workers share, as a path \
              or `file:///directory`, or a prefix in `s3://`, `gs://` or `abfss://`. Default: the \
              coordinator's `--checkpoint-dir`, or else `checkpoints` in its data directory, which only \
              workers on the same machine can use.",
    },
    Key {
        name: SAVEPOINT_DIR,
        default: "",
        doc: "Where savepoints are stored when the command names no directory: a path or URL.",
    },
    Key { name: NUM_RETAINED, default: "1", doc: "Completed checkpoints that are kept (1 to 1000)." },
    Key {
        name: RETENTION,
        default: "RETAIN_ON_CANCELLATION",
        doc: "Which jobs keep their checkpoints: canceled and failed ones (`RETAIN_ON_CANCELLATION`), only \
              failed ones (`DELETE_ON_CANCELLATION`), or none (`NO_EXTERNALIZED_CHECKPOINTS`). A finished \
              job never does, and `weir local run` only if `execution.checkpointing.dir` is set. `weir \
              savepoint --dispose PATH` removes a retained checkpoint or a savepoint.",
    },
    Key {
        name: ALIGNED_TIMEOUT,
        default: "100 ms",
        doc: "How long a barrier waits before it overtakes in-flight rows, which are then stored with the \
              checkpoint. With `0` barriers always align. Savepoints always align.",
    },
    Key {
        name: LOCAL_COPIES,
        default: "true",
        doc: "Whether workers keep state for fast restarts: copies of what they upload to S3, their files \
              of keyed state, and undo data in memory. Costs disk space of once or twice the state, and up \
              to 12 % more memory for tables. A job with 8 MiB of state or more then restarts in the slots \
              that it had.",
    },
    Key {
        name: CPU_SHARE,
        default: UNLIMITED,
        doc: "Share of one core that a worker may use to encode a checkpoint of the job (`1 %` to `10000 \
              %`). On busy cores a limit lowers the latency of rows, but delays checkpoints and so \
              exactly-once output. The limit is lifted after 90 % of the checkpoint interval, and whenever \
              the worker has no free checkpoint buffer. A savepoint is not limited, but waits for the \
              checkpoint in progress.",
    },
    Key {
        name: INLINE_THRESHOLD,
        default: "20 kb",
        doc: "A task that writes at most this much state for a checkpoint puts it into the manifest, which \
              saves a request (`0` to `1 mb`). The tasks of a wide job get less: together at most 4 \
              MiB. Savepoints ignore it.",
    },
    Key { name: S3_ENDPOINT, default: "", doc: "URL of an S3 server other than Amazon's." },
    Key {
        name: S3_REGION,
        default: "",
        doc: "Region of the bucket. Default: Amazon tells it; elsewhere `AWS_REGION`, or else `us-east-1`.",
    },
    Key {
        name: S3_PATH_STYLE,
        default: "false",
        doc: "Put the bucket name into the path, as most servers other than Amazon's require.",
    },
    Key { name: S3_ALLOW_HTTP, default: "false", doc: "Allow an endpoint on another machine without TLS." },
    Key {
        name: S3_SSE_TYPE,
        default: "none",
        doc: "How the store is asked to encrypt new objects: `sse-s3`, `sse-kms`, or `none` for the default \
              of the bucket.",
    },
    Key {
        name: S3_KMS_KEY_ID,
        default: "",
        doc: "With `sse-kms`: the id, ARN or alias of the key. Default: the store's own KMS key.",
    },
    Key { name: GS_ENDPOINT, default: "", doc: "URL of another server for `gs://` than Google's usual one." },
    Key {
        name: AZURE_ENDPOINT,
        default: "",
        doc: "URL of another Blob service for `abfss://` than that of the account.",
    },
];

/// Which checkpoints are kept of a job that did not finish; names are Flink's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointRetention {
    /// Kept after a failure and after a cancel.
    RetainOnCancellation,
    /// Kept after a failure, deleted after a cancel.
    DeleteOnCancellation,
    /// Never kept.
    NoExternalizedCheckpoints,
}

impl CheckpointRetention {
    const ALL: [(&'static str, CheckpointRetention); 3] = [
        ("RETAIN_ON_CANCELLATION", CheckpointRetention::RetainOnCancellation),
        ("DELETE_ON_CANCELLATION", CheckpointRetention::DeleteOnCancellation),
        ("NO_EXTERNALIZED_CHECKPOINTS", CheckpointRetention::NoExternalizedCheckpoints),
    ];

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, value)| *value == self).map_or("", |(name, _)| name)
    }
}

/// How a job takes checkpoints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckpointOptions {
    /// `.interval`; `None` when there are no periodic checkpoints.
    pub interval: Option<Duration>,
    /// `.timeout`.
    pub timeout: Duration,
    /// `.min-pause`.
    pub min_pause: Duration,
    /// `.tolerable-failed-checkpoints`; `None` for any number.
    pub tolerable_failures: Option<u32>,
    /// `.dir`; `None` for the coordinator's own directory.
    pub dir: Option<String>,
    /// `.savepoint-dir`.
    pub savepoint_dir: Option<String>,
    /// `.num-retained`.
    pub retained_count: usize,
    /// `.externalized-checkpoint-retention`.
    pub retention: CheckpointRetention,
    /// `.aligned-checkpoint-timeout`; zero waits for ever.
    pub aligned_timeout: Duration,
    /// `.local-backup.enabled`.
    pub keeps_local_copies: bool,
    /// `.cpu-share`, in percent of one core; `None` for as much as there is.
    pub cpu_percent: Option<u32>,
    /// `.data-inline-threshold`.
    pub inline_bytes_max: u32,
    /// Keys of the S3 store that are set, as text.
    pub store: BTreeMap<String, String>,
}

impl CheckpointOptions {
    /// Reads the keys. Problems are recorded in `settings`, and the default is used instead.
    pub(super) fn read(settings: &Settings<'_>) -> Self {
        let text = |name: &str| {
            settings.text(name).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
        };
        let interval = duration(settings, INTERVAL).unwrap_or(Duration::from_secs(10));
        let timeout = duration(settings, TIMEOUT).unwrap_or(Duration::from_secs(600));
        if timeout.is_zero() {
            settings.problem(TIMEOUT, "must be longer than zero");
        }
        let names = CheckpointRetention::ALL.map(|(name, _)| name);
        let retention = settings.choice(RETENTION, &names);
        let retention = CheckpointRetention::ALL.into_iter().find(|(name, _)| Some(*name) == retention);
        let mut store = BTreeMap::new();
        for name in [S3_ENDPOINT, S3_REGION, S3_KMS_KEY_ID, GS_ENDPOINT, AZURE_ENDPOINT] {
            store.extend(text(name).map(|value| (name.to_owned(), value)));
        }
        for name in [S3_PATH_STYLE, S3_ALLOW_HTTP] {
            store.extend(
                settings.boolean(name).filter(|truth| *truth).map(|_| (name.to_owned(), "true".to_owned())),
            );
        }
        let encryption = settings.choice(S3_SSE_TYPE, &["none", "sse-s3", "sse-kms"]);
        if store.contains_key(S3_KMS_KEY_ID) && encryption != Some("sse-kms") {
            settings.problem(S3_KMS_KEY_ID, format!("needs {S3_SSE_TYPE} sse-kms"));
        }
        store.extend(encryption.filter(|word| *word != "none").map(|word| (S3_SSE_TYPE.into(), word.into())));
        CheckpointOptions {
            interval: Some(interval).filter(|interval| !interval.is_zero()),
            timeout: timeout.max(Duration::from_millis(1)),
            min_pause: duration(settings, MIN_PAUSE).unwrap_or_default(),
            tolerable_failures: count(settings, TOLERABLE).flatten(),
            dir: text(DIR),
            savepoint_dir: text(SAVEPOINT_DIR),
            retained_count: settings.integer(NUM_RETAINED, 1..=RETAINED_MAX).unwrap_or(1) as usize,
            retention: retention.map_or(CheckpointRetention::RetainOnCancellation, |(_, value)| value),
            aligned_timeout: duration(settings, ALIGNED_TIMEOUT).unwrap_or(Duration::from_millis(100)),
            keeps_local_copies: settings.boolean(LOCAL_COPIES).unwrap_or(true),
            cpu_percent: cpu_percent(settings),
            inline_bytes_max: inline_bytes_max(settings).unwrap_or(INLINE_BYTES_DEFAULT),
            store,
        }
    }

    /// Writes the options as configuration.
    pub(super) fn to_config(&self) -> Vec<(&'static str, String)> {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let stored =
            |name: &str, absent: &str| self.store.get(name).cloned().unwrap_or_else(|| absent.to_owned());
        let mut config = vec![
            (INTERVAL, spelled(self.interval.unwrap_or_default())),
            (TIMEOUT, spelled(self.timeout)),
            (MIN_PAUSE, spelled(self.min_pause)),
            (TOLERABLE, spelled_count(self.tolerable_failures)),
            (DIR, text(&self.dir)),
            (SAVEPOINT_DIR, text(&self.savepoint_dir)),
            (NUM_RETAINED, self.retained_count.to_string()),
            (RETENTION, self.retention.name().to_owned()),
            (ALIGNED_TIMEOUT, spelled(self.aligned_timeout)),
            (LOCAL_COPIES, self.keeps_local_copies.to_string()),
            (S3_ENDPOINT, stored(S3_ENDPOINT, "")),
            (S3_REGION, stored(S3_REGION, "")),
            (S3_PATH_STYLE, stored(S3_PATH_STYLE, "false")),
            (S3_ALLOW_HTTP, stored(S3_ALLOW_HTTP, "false")),
        ];
        // Older workers get a job that does not use these keys.
        config.extend(self.cpu_percent.map(|percent| (CPU_SHARE, format!("{percent} %"))));
        if self.inline_bytes_max != INLINE_BYTES_DEFAULT {
            config.push((INLINE_THRESHOLD, self.inline_bytes_max.to_string()));
        }
        let given = |name: &'static str| Some((name, self.store.get(name)?.clone()));
        config
            .extend([S3_SSE_TYPE, S3_KMS_KEY_ID, GS_ENDPOINT, AZURE_ENDPOINT].into_iter().filter_map(given));
        config
    }
}

fn cpu_percent(settings: &Settings<'_>) -> Option<u32> {
    let value = settings.get(CPU_SHARE)?;
    let text = value.as_text().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    let percent = text.strip_suffix('%').and_then(|number| number.trim().parse().ok());
    let percent = percent.filter(|percent| (1..=CPU_PERCENT_MAX).contains(percent));
    if percent.is_none() && text != UNLIMITED {
        let cure = format!("write it like '20 %', from 1 to {CPU_PERCENT_MAX}, or '{UNLIMITED}'");
        settings.problem(CPU_SHARE, format!("'{text}' is not a share of a core: {cure}"));
    }
    percent
}

fn inline_bytes_max(settings: &Settings<'_>) -> Option<u32> {
    let value = settings.get(INLINE_THRESHOLD)?;
    let text = value.as_text().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    let bytes = parse_bytes(&text).and_then(|bytes| u32::try_from(bytes).ok());
    let bytes = bytes.filter(|bytes| *bytes <= INLINE_BYTES_MAX);
    if bytes.is_none() {
        let reason = format!("'{text}' is not a size from 0 to 1 mb: write it like '20 kb'");
        settings.problem(INLINE_THRESHOLD, reason);
    }
    bytes
}

/// A number, or [`UNLIMITED`] (`Some(None)`); `None` when it is not given or wrong.
pub(super) fn count(settings: &Settings<'_>, name: &str) -> Option<Option<u32>> {
    let is_unlimited = settings
        .get(name)
        .and_then(|value| value.as_text())
        .is_some_and(|text| text.eq_ignore_ascii_case(UNLIMITED));
    if is_unlimited {
        return Some(None);
    }
    settings.integer(name, 0..=i64::from(i32::MAX)).map(|number| Some(number as u32))
}

/// Writes a count as [`count`] reads it.
pub(super) fn spelled_count(count: Option<u32>) -> String {
    count.map_or_else(|| UNLIMITED.to_owned(), |count| count.to_string())
}
