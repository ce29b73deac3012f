//! The keys that `SET` knows, and what each one takes. The settings of a session ask here. It must not know
//! their values.

use weir_core::settings::{nearest, parse_duration};
use weir_graph::config::{self, rocksdb};

/// The name of jobs.
pub const JOB_NAME: &str = "pipeline.name";
/// The table that gets the dead letters of jobs.
pub const DEAD_LETTERS: &str = "dead-letters.table";
/// The savepoint or checkpoint that inserts start from.
pub(crate) const RESTORE_PATH: &str = "execution.state-recovery.path";
pub(crate) const IGNORE_UNCLAIMED: &str = "execution.state-recovery.ignore-unclaimed-state";
pub(super) const RUNTIME_MODE: &str = "execution.runtime-mode";
pub(super) const JOIN_REORDER: &str = "table.optimizer.join-reorder-enabled";
pub(super) const NOT_NULL_ENFORCER: &str = "table.exec.sink.not-null-enforcer";
pub(super) const LENGTH_ENFORCER: &str = "table.exec.sink.type-length-enforcer";
pub(super) const TIME_ZONE: &str = "table.local-time-zone";
pub(super) const STATE_TTL: &str = "table.exec.state.ttl";
pub(super) const IDLE_TIMEOUT: &str = "table.exec.source.idle-timeout";
pub(super) const TEMPORAL_WAIT: &str = "table.exec.temporal-join.max-wait";
pub(super) const MINI_BATCH: &str = "table.exec.mini-batch.enabled";
pub(super) const MINI_BATCH_LATENCY: &str = "table.exec.mini-batch.allow-latency";
pub(crate) const ALLOW_LATENESS: &str = "table.exec.emit.allow-lateness";
pub(crate) const EARLY_FIRE: &str = "table.exec.emit.early-fire.enabled";
pub(super) const EARLY_FIRE_DELAY: &str = "table.exec.emit.early-fire.delay";
pub(super) const LATE_FIRE: &str = "table.exec.emit.late-fire.enabled";

/// The keys whose values each function in Python gets as settings.
pub(crate) const PYTHON: [&str; 7] = [
    "pipeline.global-job-parameters",
    "python.files",
    "python.executable",
    "python.client.executable",
    "python.timeout",
    "python.memory",
    "python.bundle",
];

/// What a key takes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Takes {
    /// What a job takes under this key.
    Job {
        is_duration: bool,
    },
    /// Anything. A value that RocksDB cannot use has no effect.
    Tuning,
    Duration,
    Count,
    OneOf(&'static [&'static str]),
    Zone,
    Text,
    /// Anything, without an effect, for this reason.
    Ignored(&'static str),
    /// Nothing, because to ignore it would give other results. With the cure.
    Refused(&'static str),
}

const BOOLEAN: Takes = Takes::OneOf(&["true", "false"]);

const OWN: [(&str, Takes); 31] = [
    (RESTORE_PATH, Takes::Text),
    (IGNORE_UNCLAIMED, BOOLEAN),
    (JOB_NAME, Takes::Text),
    (DEAD_LETTERS, Takes::Text),
    (TIME_ZONE, Takes::Zone),
    (STATE_TTL, Takes::Duration),
    (IDLE_TIMEOUT, Takes::Duration),
    (TEMPORAL_WAIT, Takes::Duration),
    (ALLOW_LATENESS, Takes::Duration),
    (EARLY_FIRE, BOOLEAN),
    (EARLY_FIRE_DELAY, Takes::Duration),
    (LATE_FIRE, BOOLEAN),
    ("table.exec.emit.late-fire.delay", Takes::Ignored("a correction leaves as soon as it is computed")),
    (MINI_BATCH, BOOLEAN),
    ("table.exec.keep-results", BOOLEAN),
    ("python.same-results-as", Takes::Text),
    (MINI_BATCH_LATENCY, Takes::Duration),
    (RUNTIME_MODE, Takes::OneOf(&["streaming", "batch"])),
    // Scripts for 0.2 may give it any value.
    (JOIN_REORDER, Takes::Text),
    (NOT_NULL_ENFORCER, Takes::OneOf(&["error", "drop"])),
    (LENGTH_ENFORCER, Takes::OneOf(&["ignore", "trim_pad", "error"])),
    // Other values than Flink's defaults would give other rows.
    ("table.exec.legacy-cast-behaviour", Takes::OneOf(&["disabled"])),
    ("table.sql-dialect", Takes::OneOf(&["default"])),
    ("pattern.max-kept-rows", Takes::Count),
    ("pattern.max-open-matches", Takes::Count),
    ("pattern.preference", Takes::OneOf(&["standard", "flink"])),
    ("print.style", Takes::OneOf(&["plain", "flink"])),
    // The shell reads these.
    ("sql-client.display.max-column-width", Takes::Count),
    ("sql-client.execution.max-table-result.rows", Takes::Count),
    ("sql-client.execution.result-mode", Takes::OneOf(&["table", "changelog", "tableau"])),
    ("table.dml-sync", BOOLEAN),
];

/// Older and other names of Flink, and the names that they stand for.
const OLDER: [(&str, &str); 13] = [
    ("execution.buffer-timeout", "execution.buffer-timeout.interval"),
    ("execution.savepoint.ignore-unclaimed-state", IGNORE_UNCLAIMED),
    ("execution.savepoint.path", RESTORE_PATH),
    ("execution.type", RUNTIME_MODE),
    ("fs.s3a.endpoint", "s3.endpoint"),
    ("fs.s3a.path.style.access", "s3.path-style-access"),
    ("restart-strategy", "restart-strategy.type"),
    ("s3.path.style.access", "s3.path-style-access"),
    ("state.checkpoints.dir", "execution.checkpointing.dir"),
    ("state.checkpoints.num-retained", "execution.checkpointing.num-retained"),
    ("state.savepoints.dir", "execution.checkpointing.savepoint-dir"),
    ("state.storage.fs.memory-threshold", "execution.checkpointing.data-inline-threshold"),
    ("table.exec.resource.default-parallelism", "parallelism.default"),
];

/// Other keys of Flink, by what they begin with.
const OF_FLINK: [(&[&str], Takes); 11] = [
    (&["connector.iceberg."], Takes::Ignored("give the option to the table, or in an OPTIONS hint")),
    (&["fs.", "presto.s3."], Takes::Ignored("the keys for object stores begin with s3., gs. and azure.")),
    (&["s3.access", "s3.secret"], Takes::Refused("credentials come from the environment of the workers")),
    (&["table.exec.emit."], Takes::Refused("the keys are allow-lateness, early-fire.* and late-fire.*")),
    (
        &["pipeline.jars", "pipeline.classpaths", "classloader.", "table.resources."],
        Takes::Ignored("connectors and functions are built in"),
    ),
    (
        &[
            "execution.checkpointing.mode",
            "execution.checkpointing.unaligned",
            "execution.checkpointing.incremental",
            "execution.checkpointing.max-concurrent-checkpoints",
            "execution.checkpointing.storage",
            "execution.checkpointing.file-merging.",
            "execution.checkpointing.interval-during-backlog",
            "execution.checkpointing.checkpoints-after-tasks-finish",
            "execution.checkpointing.snapshot-compression",
        ],
        Takes::Ignored("checkpoints are exactly once, and choose by themselves how they are taken"),
    ),
    (
        &["state.backend", "state.changelog.", "state.checkpoint-storage"],
        Takes::Ignored("state is kept in memory and goes to disk by itself"),
    ),
    (&["python."], Takes::Ignored("it is for PyFlink; docs/sql/tables.md lists the keys for Python")),
    (&["sql-client.", "table.display."], Takes::Ignored("it is for Flink's client")),
    (
        &[
            "akka.",
            "blob.",
            "cluster.",
            "env.",
            "execution.attached",
            "execution.target",
            "heartbeat.",
            "high-availability",
            "jobmanager.adaptive-",
            "jobmanager.memory.",
            "jobmanager.rpc.",
            "jobmanager.scheduler",
            "kubernetes.",
            "metrics.",
            "pekko.",
            "rest.",
            "slotmanager.",
            "taskmanager.",
            "web.",
            "yarn.",
        ],
        Takes::Ignored("it is for the processes of Flink"),
    ),
    (
        &[
            "execution.batch.adaptive.",
            "execution.batch-shuffle-mode",
            "pipeline.generic-types",
            "pipeline.object-reuse",
            "pipeline.time-characteristic",
            "pipeline.watermark-alignment.",
            "pipeline.operator-chaining",
            "table.dynamic-table-options.enabled",
            "table.exec.async-",
            "table.exec.deduplicate.",
            "table.exec.disabled-operators",
            "table.exec.hive.",
            "table.exec.iceberg.",
            "table.exec.interval-join.",
            "table.exec.local-hash-agg.",
            "table.exec.mini-batch.size",
            "table.exec.rank.",
            "table.exec.resource.",
            "table.exec.simplify-operator-name-enabled",
            "table.exec.sink.keyed-shuffle",
            "table.exec.sink.require-on-conflict",
            "table.exec.sink.rowtime-inserter",
            "table.exec.sink.upsert-materialize",
            "table.exec.sort.",
            "table.exec.source.cdc-events-duplicate",
            "table.exec.spill-compression.",
            "table.exec.uid.",
            "table.exec.window-agg.",
            "table.generated-code.",
            "table.optimizer.",
            "table.plan.",
        ],
        Takes::Ignored("it tunes a part of Flink that Weir does not have"),
    ),
];

/// The keys that have an effect. Those of RocksDB only tune, so a slip in one does not stop a script.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let of_jobs = config::KEYS.iter().map(|key| key.name).filter(|name| !name.starts_with(rocksdb::PREFIX));
    OWN.iter().map(|(name, _)| *name).chain(PYTHON).chain(of_jobs)
}

/// The key that an unknown one is a slip for, among those that have an effect or are refused.
pub(super) fn misspelled(key: &str) -> Option<String> {
    let refused = OF_FLINK.iter().filter(|(_, takes)| matches!(takes, Takes::Refused(_)));
    let refused = refused.flat_map(|(names, _)| names.iter().copied());
    let found = nearest(key, names().chain(OLDER.map(|(older, _)| older)).chain(refused))?;
    // A long beginning makes all keys of a family alike, so what follows it must be alike too.
    let shared =
        key.split_inclusive('.').zip(found.split_inclusive('.')).take_while(|(own, other)| own == other);
    let shared: usize = shared.map(|(part, _)| part.len()).sum();
    nearest(&key[shared..], [&found[shared..]]).is_some().then_some(found)
}

/// Whether a value is Flink's way to say that a key is not set.
pub(super) fn is_unset(key: &str, value: &str) -> bool {
    matches!(
        (key, value.trim()),
        ("table.exec.resource.default-parallelism" | "pipeline.max-parallelism", "-1")
            | (IDLE_TIMEOUT, "-1" | "-1 ms" | "-1ms")
            | (TIME_ZONE, "default")
    )
}

pub(super) fn newest_name(key: &str) -> &str {
    OLDER.iter().find(|(older, _)| *older == key).map_or(key, |(_, newest)| newest)
}

/// What a key takes; `None` if there is no such key.
pub(super) fn takes(key: &str) -> Option<Takes> {
    if key.starts_with(rocksdb::PREFIX) {
        let unknown = Takes::Ignored("docs/reference/configuration.md lists the keys for RocksDB");
        let other = if config::is_key(key) { Takes::Tuning } else { unknown };
        return Some(rocksdb::why_ignored(key).map_or(other, Takes::Ignored));
    }
    if let Some(why) = config::autoscaler::why_ignored(key) {
        return Some(Takes::Ignored(why));
    }
    if config::FORMER_BUDGET_KEYS.contains(&key) {
        return Some(Takes::Text);
    }
    if config::autoscaler::why_refused(key).is_some() {
        // Only its job knows whether the autoscaler is enabled.
        return Some(Takes::Text);
    }
    if let Some(known) = config::KEYS.iter().find(|known| known.name == key) {
        return Some(Takes::Job { is_duration: parse_duration(known.default).is_ok() });
    }
    if config::is_key(key) {
        // A key of an earlier release. Only its job knows whether the value can be followed.
        return Some(Takes::Job { is_duration: false });
    }
    let own = OWN.iter().find(|(name, _)| *name == key).map(|(_, takes)| *takes);
    let of_flink = OF_FLINK.iter().find(|(starts, _)| starts.iter().any(|start| key.starts_with(start)));
    own.or(PYTHON.contains(&key).then_some(Takes::Text)).or(of_flink.map(|(_, takes)| *takes))
}
