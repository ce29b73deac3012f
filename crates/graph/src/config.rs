//! Configuration keys of a job: names (Flink's where Flink has one), defaults, bounds. The planner reads them
//! from the submitted job. The client uses [`is_key`] to distinguish a key from a parameter.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::key_group::{KEY_GROUP_COUNT_DEFAULT, KEY_GROUP_COUNT_MAX};
use weir_core::settings::nearest;
use weir_core::{Problem, Settings, Value};

use crate::limits::PARALLELISM_MAX;

pub mod autoscaler;
mod budget;
mod checkpointing;
mod duplicates;
mod from_now_on;
mod keep_steps;
mod letters;
mod restart;
mod rewind;
pub mod rocksdb;
mod ttl;

pub use budget::{
    BUDGET_KEYS, BUDGET_SHARE, BudgetAction, ErrorBudget, FORMER_BUDGET_KEYS, former_budget_problem,
    migrate_budget,
};
pub use checkpointing::{CheckpointOptions, CheckpointRetention};
pub use duplicates::ALLOW_DUPLICATES;
pub use from_now_on::FROM_NOW_ON;
pub use keep_steps::KEEP_STEPS;
pub use letters::{KEPT_BYTES_MAX, LetterOptions, costs_data};
pub use restart::{FailoverStrategy, RestartStrategy};
pub use rewind::{REWIND_WATERMARK, asks_for_rewind, latest_plausible_watermark};
pub(crate) use ttl::TtlOptions;
pub use ttl::{
    CHANGELOG_TTL, DERIVED_TTL, DISABLED, ENABLED, RUNNING_TIME, RUNNING_TIME_STEPS, inherits_derived_ttl,
    listed_steps,
};

/// A configuration key with its documentation.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Dotted name.
    pub name: &'static str,
    /// Default, as a user would write it.
    pub default: &'static str,
    /// Its description in `docs/reference/configuration.md`, which is generated from it: Markdown.
    pub doc: &'static str,
}

/// Every key a job may set.
pub const KEYS: &[Key] = &concat_keys();

const KEY_COUNT: usize = GENERAL.len()
    + checkpointing::KEYS.len()
    + rewind::KEYS.len()
    + keep_steps::KEYS.len()
    + duplicates::KEYS.len()
    + from_now_on::KEYS.len()
    + restart::KEYS.len()
    + budget::KEYS.len()
    + letters::KEYS.len()
    + rocksdb::KEYS.len()
    + autoscaler::KEYS.len()
    + ttl::KEYS.len();

/// Joins the tables of the modules into one.
const fn concat_keys() -> [Key; KEY_COUNT] {
    let mut all = [Key { name: "", default: "", doc: "" }; KEY_COUNT];
    let parts = [
        GENERAL,
        checkpointing::KEYS,
        rewind::KEYS,
        keep_steps::KEYS,
        duplicates::KEYS,
        from_now_on::KEYS,
        restart::KEYS,
        budget::KEYS,
        letters::KEYS,
        ttl::KEYS,
        rocksdb::KEYS,
        autoscaler::KEYS,
    ];
    let (mut part, mut count) = (0, 0);
    while part < parts.len() {
        let mut index = 0;
        while index < parts[part].len() {
            all[count] = parts[part][index];
            count += 1;
            index += 1;
        }
        part += 1;
    }
    all
}

const GENERAL: &[Key] = &[
    Key {
        name: "parallelism.default",
        default: "1",
        doc: "Subtasks of each operator that sets no `parallelism` (1 to 1024). `-p N` sets this key.",
    },
    Key {
        name: "pipeline.max-parallelism",
        default: "128",
        doc: "Number of key groups, and so the most subtasks that a keyed operator can ever have (1 to \
              32768). It cannot change while the job has state.",
    },
    Key {
        name: "pipeline.auto-watermark-interval",
        default: "200 ms",
        doc: "How often splits are checked for idleness (from 1 ms). Watermarks follow every batch \
              regardless. With `0`, rows are late exactly as if a watermark followed every row.",
    },
    Key {
        name: "execution.buffer-timeout.interval",
        default: "5 ms",
        doc: "Longest time that rows wait for their batch to fill. `0` sends rows at once, which costs a \
              busy stream more CPU. A task that is behind merges the small batches in its input, unless a \
              watermark follows every row.",
    },
    Key {
        name: "execution.batch.target-rows",
        default: "8192",
        doc: "Target size of batches in sources and exchanges, in rows (1 to 65536).",
    },
    Key {
        name: BATCH_TIME,
        default: "",
        doc: "How long the [functions](../jobs/operators/call.md#output) behind an endless source should \
              take for one batch. `0` sets no limit. Unset, it is `0`, or `500 ms` with the autoscaler.",
    },
    Key {
        name: "execution.exchange.credit-bytes",
        default: "1048576",
        doc: "Bytes in flight per channel before the sender waits (1 to 1 GiB). One batch always passes, \
              whatever its size.",
    },
    Key {
        name: "slot.request.timeout",
        default: "5 min",
        doc: "How long a job waits for free slots. Then a new job fails with `no-slots`; a job that has \
              run before follows its restart strategy.",
    },
    Key {
        name: RESCALE_TIMEOUT,
        default: "",
        doc: "How long a rescale waits for its own checkpoint before it [starts from the last \
              one](../operating/autoscaling.md#rescaling-under-overload). `0` waits on. Unset, it is `0`, \
              except for a step up of an autoscaled job whose sinks all publish with checkpoints: then it is \
              the checkpoint interval, and at least 10 s.",
    },
    Key {
        name: PROVENANCE,
        default: "true",
        doc: "Whether dead letters from operators and sinks include the source record of the failed row.",
    },
];

const PROVENANCE: &str = "dead-letters.provenance";
const RESCALE_TIMEOUT: &str = "execution.rescale.checkpoint-timeout";
const BATCH_TIME: &str = "execution.batch.target-time";
const AUTOSCALED_BATCH_TIME: Duration = Duration::from_millis(500);

/// Whether `name` is a configuration key.
pub fn is_key(name: &str) -> bool {
    KEYS.iter().any(|key| key.name == name)
        || [DERIVED_TTL, RUNNING_TIME].contains(&name)
        || FORMER_BUDGET_KEYS.contains(&name)
        || rocksdb::why_ignored(name).is_some()
        || autoscaler::why_ignored(name).is_some()
        || autoscaler::why_refused(name).is_some()
}

/// The options of a job, read and checked.
#[derive(Clone, Debug, PartialEq)]
pub struct JobOptions {
    /// `parallelism.default`.
    pub parallelism: u32,
    /// `pipeline.max-parallelism`.
    pub key_group_count: u32,
    /// `pipeline.auto-watermark-interval`; zero for a watermark after every row.
    pub watermark_interval: Duration,
    /// `execution.buffer-timeout.interval`.
    pub flush_interval: Duration,
    /// `execution.batch.target-rows`.
    pub batch_rows: usize,
    /// `execution.batch.target-time`; `None` for no limit.
    pub batch_time: Option<Duration>,
    /// `execution.exchange.credit-bytes`.
    pub credit_bytes: usize,
    /// `slot.request.timeout`.
    pub slot_timeout: Duration,
    /// `execution.checkpointing.*` and `s3.*`.
    pub checkpoints: CheckpointOptions,
    /// `restart-strategy.*`.
    pub restart: RestartStrategy,
    /// `jobmanager.execution.failover-strategy`.
    pub failover: FailoverStrategy,
    /// `dead-letters.budget.*`; `None` if the job has no error budget.
    pub budget: Option<ErrorBudget>,
    /// `dead-letters.provenance`.
    pub has_provenance: bool,
    /// `dead-letters.keep.*`.
    pub letters: LetterOptions,
    /// `state.backend.rocksdb.*`.
    pub rocksdb: rocksdb::RocksOptions,
    /// `job.autoscaler.*`.
    pub autoscaler: autoscaler::AutoscalerOptions,
    /// `execution.rescale.checkpoint-timeout`, if it is set.
    pub rescale_timeout: Option<Duration>,
}

impl JobOptions {
    /// Reads the configuration of a job. Problems are added to `problems`, and the default is used instead.
    pub fn read(config: &BTreeMap<String, Value>, problems: &mut Vec<Problem>) -> JobOptions {
        let settings = Settings::new("", config);
        let integer = |name: &str, max: u32, default: u32| {
            settings.integer(name, 1..=i64::from(max)).map_or(default, |number| number as u32)
        };
        let duration = |name: &str, default: Duration| duration(&settings, name).unwrap_or(default);
        let watermark_interval = watermark_interval(&settings);
        let flush_interval = duration("execution.buffer-timeout.interval", Duration::from_millis(5));
        let autoscaler = autoscaler::AutoscalerOptions::read(&settings, config.keys());
        let batch_time = given(&settings, BATCH_TIME).and_then(|key| self::duration(&settings, key));
        let batch_time = batch_time.or(autoscaler.is_enabled.then_some(AUTOSCALED_BATCH_TIME));
        let options = JobOptions {
            parallelism: integer("parallelism.default", PARALLELISM_MAX, 1),
            key_group_count: integer(
                "pipeline.max-parallelism",
                KEY_GROUP_COUNT_MAX,
                KEY_GROUP_COUNT_DEFAULT,
            ),
            watermark_interval,
            // Rows that wait for their batch to fill overtake the watermarks between them.
            flush_interval: if watermark_interval.is_zero() { Duration::ZERO } else { flush_interval },
            batch_rows: integer("execution.batch.target-rows", 65_536, 8192) as usize,
            batch_time: batch_time.filter(|time| !time.is_zero()),
            credit_bytes: integer("execution.exchange.credit-bytes", 1 << 30, 1 << 20) as usize,
            slot_timeout: duration("slot.request.timeout", Duration::from_secs(300)),
            checkpoints: CheckpointOptions::read(&settings),
            restart: RestartStrategy::read(&settings),
            failover: FailoverStrategy::read(&settings),
            budget: ErrorBudget::read(&settings),
            has_provenance: settings.boolean(PROVENANCE).unwrap_or(true),
            letters: LetterOptions::read(&settings),
            rocksdb: rocksdb::RocksOptions::read(&settings),
            autoscaler,
            rescale_timeout: given(&settings, RESCALE_TIMEOUT).and_then(|key| self::duration(&settings, key)),
        };
        config.keys().filter(|key| rocksdb::why_ignored(key).is_some()).for_each(|key| settings.allow(key));
        // Checked here with all keys. Their effect is in the settings of the planned operators.
        TtlOptions::read(&settings);
        rewind::check(&settings);
        keep_steps::check(&settings);
        duplicates::check(&settings);
        from_now_on::check(&settings);
        let (unknown, wrong): (Vec<_>, Vec<_>) =
            settings.finish().into_iter().partition(Problem::is_unknown_field);
        problems.extend(wrong);
        problems.extend(unknown.into_iter().map(|problem| Problem {
            nearest: nearest(&problem.field, KEYS.iter().map(|key| key.name)),
            reason: "unknown configuration key; docs/reference/configuration.md lists them".to_owned(),
            ..problem
        }));
        options
    }

    /// How often splits are checked for idleness.
    pub fn idleness_interval(&self) -> Duration {
        if self.watermark_interval.is_zero() { WATERMARK_INTERVAL_DEFAULT } else { self.watermark_interval }
    }

    /// Writes the options as configuration for workers; reading it again returns the same options, except
    /// those of failover and scaling: they need none, and older ones refuse a key that they do not know.
    pub fn to_config(&self) -> BTreeMap<String, String> {
        let general = [
            ("parallelism.default", self.parallelism.to_string()),
            ("pipeline.max-parallelism", self.key_group_count.to_string()),
            ("pipeline.auto-watermark-interval", spelled(self.watermark_interval)),
            ("execution.buffer-timeout.interval", spelled(self.flush_interval)),
            ("execution.batch.target-rows", self.batch_rows.to_string()),
            ("execution.exchange.credit-bytes", self.credit_bytes.to_string()),
            ("slot.request.timeout", spelled(self.slot_timeout)),
        ];
        let all = general.into_iter().chain(self.checkpoints.to_config()).chain(self.restart.to_config());
        let all = all.chain(ErrorBudget::to_config(self.budget.as_ref())).chain(self.letters.to_config());
        // Older workers get a job that does not use the key.
        let all = all.chain((!self.has_provenance).then(|| (PROVENANCE, "false".to_owned())));
        let all = all.chain(self.batch_time.map(|time| (BATCH_TIME, spelled(time))));
        all.chain(self.rocksdb.to_config()).map(|(name, text)| (name.to_owned(), text)).collect()
    }
}

const WATERMARK_INTERVAL_DEFAULT: Duration = Duration::from_millis(200);

fn watermark_interval(settings: &Settings<'_>) -> Duration {
    match duration(settings, "pipeline.auto-watermark-interval").unwrap_or(WATERMARK_INTERVAL_DEFAULT) {
        Duration::ZERO => Duration::ZERO,
        interval => interval.max(Duration::from_millis(1)),
    }
}

/// The key, if it has a value. Empty text is the default of keys that have none.
fn given<'k>(settings: &Settings<'_>, key: &'k str) -> Option<&'k str> {
    settings.get(key).filter(|value| value.as_text() != Some("")).map(|_| key)
}

/// The duration of a key. Zero is the same in every unit, and needs none.
fn duration(settings: &Settings<'_>, key: &str) -> Option<Duration> {
    let is_zero = settings.get(key).is_some_and(|value| *value == Value::Integer(0) || *value == "0".into());
    if is_zero { Some(Duration::ZERO) } else { settings.duration(key) }
}

/// A duration as text that [`Settings::duration`] reads.
fn spelled(duration: Duration) -> String {
    format!("{} us", duration.as_micros())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_sized_by_time_only_on_request() {
        let for_workers = |keys: &[(&str, &str)]| {
            let config = keys.iter().map(|(key, value)| ((*key).to_owned(), Value::from(*value))).collect();
            JobOptions::read(&config, &mut Vec::new()).to_config().remove(BATCH_TIME)
        };
        let autoscaled = ("job.autoscaler.enabled", "true");
        assert_eq!(for_workers(&[]), None);
        assert_eq!(for_workers(&[(BATCH_TIME, "2 ms")]).as_deref(), Some("2000 us"));
        assert_eq!(for_workers(&[autoscaled]).as_deref(), Some("500000 us"));
        assert_eq!(for_workers(&[autoscaled, (BATCH_TIME, "0")]), None);
    }

    #[test]
    fn documented_defaults_are_the_defaults() {
        let empty = JobOptions::read(&BTreeMap::new(), &mut Vec::new());
        let spelled = KEYS.iter().map(|key| (key.name.to_owned(), Value::from(key.default))).collect();
        let mut problems = Vec::new();
        assert_eq!(JobOptions::read(&spelled, &mut problems), empty);
        assert_eq!(empty.letters.to_config().count(), 0, "older workers refuse these keys");
        assert_eq!(problems, []);
    }

    #[test]
    fn options_survive_a_round_trip_through_configuration() {
        let config = [
            ("execution.checkpointing.interval", "250 ms"),
            ("execution.checkpointing.timeout", "5 s"),
            ("execution.checkpointing.min-pause", "7 ms"),
            ("execution.checkpointing.tolerable-failed-checkpoints", "3"),
            ("execution.checkpointing.dir", "s3://bucket/x"),
            ("execution.checkpointing.savepoint-dir", "/savepoints"),
            ("execution.checkpointing.num-retained", "4"),
            ("execution.checkpointing.aligned-checkpoint-timeout", "100 ms"),
            ("execution.checkpointing.local-backup.enabled", "false"),
            ("execution.checkpointing.externalized-checkpoint-retention", "DELETE_ON_CANCELLATION"),
            ("execution.checkpointing.cpu-share", "15%"),
            ("execution.checkpointing.data-inline-threshold", "64kb"),
            ("s3.endpoint", "http://127.0.0.1:9000"),
            ("s3.path-style-access", "true"),
            ("gs.storage.root.url", "http://127.0.0.1:4443"),
            ("azure.endpoint", "http://127.0.0.1:10000/lake"),
            ("s3.sse.type", "sse-kms"),
            ("s3.sse.kms.key-id", "alias/weir"),
            ("dead-letters.budget.share", "0.7 %"),
            ("dead-letters.budget.then", "fail"),
            ("dead-letters.provenance", "false"),
            ("dead-letters.keep.enabled", "false"),
            ("dead-letters.keep.max-bytes", "2000000"),
            ("dead-letters.keep.max-age", "1 h"),
            ("state.backend.rocksdb.block.blocksize", "16kb"),
        ];
        let strategies: [&[(&str, &str)]; 4] = [
            &[("restart-strategy.type", "none")],
            &[("restart-strategy.type", "fixed-delay"), ("restart-strategy.fixed-delay.attempts", "7")],
            &[("restart-strategy.type", "failure-rate"), ("restart-strategy.failure-rate.delay", "2 s")],
            &[("restart-strategy.exponential-delay.jitter-factor", "0.25")],
        ];
        for strategy in strategies {
            let given =
                config.iter().chain(strategy).map(|(key, text)| (key.to_string(), Value::from(*text)));
            let mut problems = Vec::new();
            let options = JobOptions::read(&given.collect(), &mut problems);
            let spelled =
                options.to_config().into_iter().map(|(key, text)| (key, Value::Text(text))).collect();
            assert_eq!(JobOptions::read(&spelled, &mut problems), options);
            assert_eq!(problems, []);
            assert_eq!(options.checkpoints.interval, Some(Duration::from_millis(250)));
        }
    }

    #[test]
    fn zero_needs_no_unit_and_other_durations_do() {
        let read = |key: &Key, value: Value| {
            let mut problems = Vec::new();
            (JobOptions::read(&BTreeMap::from([(key.name.to_owned(), value)]), &mut problems), problems)
        };
        let is_duration = |key: &&Key| weir_core::settings::parse_duration(key.default).is_ok();
        for key in KEYS.iter().filter(is_duration) {
            for zero in ["0".into(), Value::Integer(0)] {
                assert_eq!(read(key, zero), read(key, "0 s".into()), "{}", key.name);
            }
            assert_eq!(read(key, "10".into()).1.len(), 1, "{}", key.name);
        }
    }

    #[test]
    fn values_out_of_bounds_are_problems() {
        for (key, text) in [
            ("execution.checkpointing.num-retained", "0"),
            ("execution.checkpointing.timeout", "0 s"),
            ("execution.checkpointing.tolerable-failed-checkpoints", "-1"),
            ("restart-strategy.type", "sometimes"),
            ("restart-strategy.exponential-delay.jitter-factor", "1.5"),
            ("restart-strategy.exponential-delay.backoff-multiplier", "0.5"),
            ("restart-strategy.fixed-delay.attempts", "many"),
            ("dead-letters.budget.share", "0.01"),
            ("dead-letters.budget.window", "0 s"),
        ] {
            let mut problems = Vec::new();
            JobOptions::read(&BTreeMap::from([(key.to_owned(), Value::from(text))]), &mut problems);
            assert_eq!(problems.len(), 1, "{key}: {problems:?}");
            assert_eq!(problems[0].field, key);
        }
    }

    #[test]
    fn unknown_keys_are_reported_with_the_nearest_known_one() {
        let config = BTreeMap::from([("paralelism.default".to_owned(), Value::Integer(2))]);
        let mut problems = Vec::new();
        JobOptions::read(&config, &mut problems);
        assert_eq!(problems.len(), 1);
        assert_eq!(problems[0].nearest.as_deref(), Some("parallelism.default"));
    }
}
