//! Flink's keys `job.autoscaler.*`. Each takes effect, is accepted without effect, or is refused.

use std::time::Duration;

use weir_core::Settings;

use super::{Key, duration, given};
use crate::limits::PARALLELISM_MAX;

const PREFIX: &str = "job.autoscaler.";
const ENABLED: &str = "job.autoscaler.enabled";
const SCALING: &str = "job.autoscaler.scaling.enabled";
const TARGET: &str = "job.autoscaler.utilization.target";
const MIN: &str = "job.autoscaler.utilization.min";
const MAX: &str = "job.autoscaler.utilization.max";
const BOUNDARY: &str = "job.autoscaler.target.utilization.boundary";
const WINDOW: &str = "job.autoscaler.metrics.window";
const STABILIZATION: &str = "job.autoscaler.stabilization.interval";
const CATCH_UP: &str = "job.autoscaler.catch-up.duration";
const RESTART: &str = "job.autoscaler.restart.time";
const TRACKING: &str = "job.autoscaler.restart.time-tracking.enabled";
const TRACKING_LIMIT: &str = "job.autoscaler.restart.time-tracking.limit";
const DOWN_INTERVAL: &str = "job.autoscaler.scale-down.interval";
const DOWN_FACTOR: &str = "job.autoscaler.scale-down.max-factor";
const UP_FACTOR: &str = "job.autoscaler.scale-up.max-factor";
const PARALLELISM_LEAST: &str = "job.autoscaler.vertex.min-parallelism";
const PARALLELISM_MOST: &str = "job.autoscaler.vertex.max-parallelism";
const DETECTION: &str = "job.autoscaler.scaling.effectiveness.detection.enabled";
const THRESHOLD: &str = "job.autoscaler.scaling.effectiveness.threshold";
const OLDER_TARGET: &str = "job.autoscaler.target.utilization";
const OLDER_DOWN_INTERVAL: &str = "job.autoscaler.scale-up.grace-period";

pub(super) const KEYS: &[Key] = &[
    Key {
        name: ENABLED,
        default: "false",
        doc: "Whether the [autoscaler](../operating/autoscaling.md) rescales the job. Its advice is always \
              shown.",
    },
    Key { name: SCALING, default: "true", doc: "With `false` it only advises, although it is enabled." },
    Key {
        name: TARGET,
        default: "0.7",
        doc: "Share of its time that the busiest subtask should work after a rescale (0.05 to 1).",
    },
    Key {
        name: MIN,
        default: "",
        doc: "The job scales down below this utilization. Unset, it is the target minus the boundary.",
    },
    Key {
        name: MAX,
        default: "",
        doc: "The job scales up above this utilization. Unset, it is the target plus the boundary. From 1 \
              on, it takes a backlog.",
    },
    Key {
        name: BOUNDARY,
        default: "0.3",
        doc: "Distance of both bounds from the target, unless they are set.",
    },
    Key {
        name: WINDOW,
        default: "1 min",
        doc: "The time over which load is measured (from 1 s). Kafka reports its lag every 5 s, so less \
              than 20 s is inexact.",
    },
    Key {
        name: STABILIZATION,
        default: "30 s",
        doc: "How long after a start, a restart or an election the window begins.",
    },
    Key {
        name: CATCH_UP,
        default: "5 min",
        doc: "The time in which a backlog should be processed. With `0` it gets no extra capacity.",
    },
    Key { name: RESTART, default: "10 s", doc: "The expected pause of a rescale, until one was measured." },
    Key {
        name: TRACKING,
        default: "true",
        doc: "Whether the pause of the last automatic rescale replaces `restart.time`.",
    },
    Key { name: TRACKING_LIMIT, default: "15 min", doc: "Upper bound of that measured pause." },
    Key {
        name: DOWN_INTERVAL,
        default: "15 min",
        doc: "How long the utilization must stay low, without a backlog, before the job scales down.",
    },
    Key {
        name: DOWN_FACTOR,
        default: "0.5",
        doc: "The share of its subtasks that one step may remove (0 to 1).",
    },
    Key {
        name: UP_FACTOR,
        default: "100000",
        doc: "How many subtasks one step may add, as a multiple of those that there are.",
    },
    Key { name: PARALLELISM_LEAST, default: "1", doc: "The least `parallelism.default` that it sets." },
    Key { name: PARALLELISM_MOST, default: "200", doc: "The greatest `parallelism.default` that it sets." },
    Key { name: DETECTION, default: "true", doc: "Whether a step up that does not help is undone." },
    Key {
        name: THRESHOLD,
        default: "0.1",
        doc: "The gain in throughput that a step must bring. One that less than doubles the capacity needs \
              less, in proportion.",
    },
    Key {
        name: OLDER_TARGET,
        default: "",
        doc: "The older name of `utilization.target`, which it overrides.",
    },
    Key {
        name: OLDER_DOWN_INTERVAL,
        default: "",
        doc: "The older name of `scale-down.interval`, which it overrides.",
    },
];

/// Beginnings of names after the prefix, with a reason.
type Reasons = &'static [(&'static [&'static str], &'static str)];

const WITHOUT_EFFECT: Reasons = &[
    (&["memory."], "workers have no Java heap, and a fixed memory budget"),
    (&["flink.rest-client.", "history.", "scaling.event."], "the autoscaler is part of the coordinator"),
    (&["metrics.busy-time.aggregator"], "the busiest subtask always counts"),
    (
        &["backlog-processing.", "observed-true-processing-rate.", "observed-scalability."],
        "capacity is measured whenever the job has a backlog",
    ),
    (
        &["scaling.parallelism-alignment.", "scaling.key-group.partitions."],
        "the parallelism always allows for how partitions and key groups divide",
    ),
];

/// These restrict scaling, so to ignore them would scale where the user has forbidden it.
const REFUSED: Reasons = &[
    (&["excluded.periods"], "apply the job with job.autoscaler.scaling.enabled: false for such a period"),
    (&["quota."], "set job.autoscaler.vertex.max-parallelism"),
    (&["vertex.exclude.ids"], "give those operators a parallelism of their own"),
    (&["metrics.custom-evaluator", "scaling.custom-executor"], "the autoscaler has no plugins"),
];

fn reason(reasons: Reasons, key: &str) -> Option<&'static str> {
    let rest = key.strip_prefix(PREFIX)?;
    reasons.iter().find(|(starts, _)| starts.iter().any(|start| rest.starts_with(start))).map(|(_, why)| *why)
}

/// Why a key is accepted and has no effect; `None` for any other key.
pub fn why_ignored(key: &str) -> Option<&'static str> {
    reason(WITHOUT_EFFECT, key)
}

/// What to do instead of a key that is refused if the autoscaler is enabled; `None` for any other key.
pub fn why_refused(key: &str) -> Option<&'static str> {
    reason(REFUSED, key)
}

/// How a job is scaled.
#[derive(Clone, Debug, PartialEq)]
pub struct AutoscalerOptions {
    /// Both `.enabled` and `.scaling.enabled`.
    pub is_enabled: bool,
    /// `.utilization.target`.
    pub utilization: f64,
    /// `.utilization.min`.
    pub utilization_min: f64,
    /// `.utilization.max`.
    pub utilization_max: f64,
    /// `.metrics.window`.
    pub window: Duration,
    /// `.stabilization.interval`.
    pub stabilization: Duration,
    /// `.catch-up.duration`.
    pub catch_up: Duration,
    /// `.restart.time`.
    pub restart_time: Duration,
    /// `.restart.time-tracking.limit`; `None` without tracking.
    pub tracked_restart_max: Option<Duration>,
    /// `.scale-down.interval`.
    pub down_interval: Duration,
    /// `.scale-down.max-factor`.
    pub down_factor: f64,
    /// `.scale-up.max-factor`.
    pub up_factor: f64,
    /// `.vertex.min-parallelism`.
    pub parallelism_min: u32,
    /// `.vertex.max-parallelism`.
    pub parallelism_max: u32,
    /// `.scaling.effectiveness.threshold`; `None` without detection.
    pub gain_min: Option<f64>,
}

impl AutoscalerOptions {
    /// Reads the keys; `names` are all that are set. Problems are recorded in `settings`.
    pub(super) fn read<'n>(settings: &Settings<'_>, names: impl Iterator<Item = &'n String>) -> Self {
        let number = |key: &str, min: f64, max: f64| settings.number(given(settings, key)?, min..=max);
        let time = |key: &str| duration(settings, given(settings, key)?);
        let time_or = |key: &str, seconds: u64| time(key).unwrap_or(Duration::from_secs(seconds));
        let is_on = |key: &str| settings.boolean(key).unwrap_or(true);
        let count = |key: &str, max: i64| settings.integer(key, 1..=max).map(|count| count as u32);
        let utilization = number(OLDER_TARGET, 0.05, 1.0).or(number(TARGET, 0.05, 1.0)).unwrap_or(0.7);
        let boundary = number(BOUNDARY, 0.0, 1.0).unwrap_or(0.3);
        let options = AutoscalerOptions {
            is_enabled: is_on(SCALING) & settings.boolean(ENABLED).unwrap_or(false),
            utilization,
            utilization_min: number(MIN, 0.0, 1.0).unwrap_or(utilization - boundary),
            utilization_max: number(MAX, 0.0, 1.0).unwrap_or((utilization + boundary).min(1.0)),
            window: time_or(WINDOW, 60).max(Duration::from_secs(1)),
            stabilization: time_or(STABILIZATION, 30),
            catch_up: time_or(CATCH_UP, 300),
            restart_time: time_or(RESTART, 10),
            tracked_restart_max: is_on(TRACKING).then_some(time_or(TRACKING_LIMIT, 900)),
            down_interval: time(OLDER_DOWN_INTERVAL).unwrap_or(time_or(DOWN_INTERVAL, 900)),
            down_factor: number(DOWN_FACTOR, 0.0, 1.0).unwrap_or(0.5),
            up_factor: number(UP_FACTOR, 0.0, 1e10).unwrap_or(1e5),
            parallelism_min: count(PARALLELISM_LEAST, PARALLELISM_MAX.into()).unwrap_or(1),
            parallelism_max: count(PARALLELISM_MOST, i32::MAX.into()).unwrap_or(200).min(PARALLELISM_MAX),
            gain_min: is_on(DETECTION).then_some(number(THRESHOLD, 0.0, 1.0).unwrap_or(0.1)),
        };
        for (key, is_wrong, relation, other) in [
            (MIN, options.utilization_min > utilization, "above", TARGET),
            (MAX, options.utilization_max < utilization, "below", TARGET),
            (PARALLELISM_LEAST, options.parallelism_min > options.parallelism_max, "above", PARALLELISM_MOST),
        ] {
            if is_wrong {
                settings.problem(key, format!("must not be {relation} {other}"));
            }
        }
        for name in names {
            if why_ignored(name).is_some() {
                settings.allow(name);
            } else if let Some(cure) = why_refused(name)
                && given(settings, name).is_some()
                && options.is_enabled
            {
                settings.problem(name, format!("is not supported: {cure}"));
            }
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{JobOptions, is_key};

    /// The options, and the keys with problems.
    fn read(config: &[(&str, &str)]) -> (AutoscalerOptions, Vec<String>) {
        let config = config.iter().map(|(key, text)| (format!("{PREFIX}{key}"), (*text).into())).collect();
        let mut problems = Vec::new();
        let options = JobOptions::read(&config, &mut problems).autoscaler;
        (options, problems.iter().map(|problem| problem.field.replace(PREFIX, "")).collect())
    }

    #[test]
    fn keys_that_restrict_scaling_are_refused_only_if_it_is_enabled() {
        let config = [("quota.cpu", "4"), ("memory.tuning.enabled", "true"), ("enabled", "true")];
        assert!(config.iter().all(|(key, _)| is_key(&format!("{PREFIX}{key}"))));
        assert!(read(&config[..2]).1.is_empty());
        assert_eq!(read(&config).1, ["quota.cpu"]);
        assert!(!read(&[("enabled", "true"), ("scaling.enabled", "false")]).0.is_enabled);
    }

    #[test]
    fn bounds_follow_the_target_and_must_be_in_order() {
        let (older, _) = read(&[("target.utilization", "0.5"), ("target.utilization.boundary", "0.25")]);
        assert_eq!((older.utilization_min, older.utilization, older.utilization_max), (0.25, 0.5, 0.75));
        for (key, text) in [
            ("utilization.min", "0.8"),
            ("utilization.max", "0.6"),
            ("utilization.target", "70"),
            ("vertex.min-parallelism", "201"),
            ("enable", "true"),
        ] {
            assert_eq!(read(&[(key, text)]).1, [key]);
        }
    }
}
