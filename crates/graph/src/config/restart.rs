//! The keys of restart strategies, with Flink's names and defaults. Part of `config.rs`; the coordinator
//! implements the strategies.

use std::time::Duration;

use weir_core::Settings;

use super::checkpointing::{count, spelled_count};
use super::{Key, duration, spelled};

const FAILOVER: &str = "jobmanager.execution.failover-strategy";
const TYPE: &str = "restart-strategy.type";
const FIXED_ATTEMPTS: &str = "restart-strategy.fixed-delay.attempts";
const FIXED_DELAY: &str = "restart-strategy.fixed-delay.delay";
const RATE_MAX: &str = "restart-strategy.failure-rate.max-failures-per-interval";
const RATE_INTERVAL: &str = "restart-strategy.failure-rate.failure-rate-interval";
const RATE_DELAY: &str = "restart-strategy.failure-rate.delay";
const EXP_INITIAL: &str = "restart-strategy.exponential-delay.initial-backoff";
const EXP_MAX: &str = "restart-strategy.exponential-delay.max-backoff";
const EXP_MULTIPLIER: &str = "restart-strategy.exponential-delay.backoff-multiplier";
const EXP_RESET: &str = "restart-strategy.exponential-delay.reset-backoff-threshold";
const EXP_JITTER: &str = "restart-strategy.exponential-delay.jitter-factor";
const EXP_ATTEMPTS: &str = "restart-strategy.exponential-delay.attempts-before-reset-backoff";

const REGION: &str = "region";
const FULL: &str = "full";
const NONE: &str = "none";
const FIXED: &str = "fixed-delay";
const RATE: &str = "failure-rate";
const EXPONENTIAL: &str = "exponential-delay";
/// Flink's other names of the strategies.
const ALIASES: [(&str, &str); 5] = [
    ("disable", NONE),
    ("off", NONE),
    ("fixeddelay", FIXED),
    ("failurerate", RATE),
    ("exponentialdelay", EXPONENTIAL),
];

/// Keys of restart strategies.
pub(super) const KEYS: &[Key] = &[
    Key {
        name: FAILOVER,
        default: REGION,
        doc: "Which tasks restart after a failure. `region`: only those that exchange rows with a failed \
              task, where that is safe and free slots replace the lost ones. `full`: all tasks.",
    },
    Key {
        name: TYPE,
        default: EXPONENTIAL,
        doc: "`none` (also `disable` or `off`), `fixed-delay`, `failure-rate` or `exponential-delay`. A \
              failure that no restart can heal, such as a missing file or an overflow, fails the job under \
              every strategy.",
    },
    Key { name: FIXED_ATTEMPTS, default: "1", doc: "Restarts before the job fails." },
    Key { name: FIXED_DELAY, default: "1 s", doc: "Pause before a restart." },
    Key { name: RATE_MAX, default: "1", doc: "Failures within the interval that the job survives." },
    Key { name: RATE_INTERVAL, default: "1 min", doc: "The interval in which failures are counted." },
    Key { name: RATE_DELAY, default: "1 s", doc: "Pause before a restart." },
    Key {
        name: EXP_INITIAL,
        default: "1 s",
        doc: "Pause before the first restart. A job that loses a worker after a minute without failures \
              restarts at once.",
    },
    Key { name: EXP_MAX, default: "1 min", doc: "Longest pause; at least `initial-backoff`." },
    Key {
        name: EXP_MULTIPLIER,
        default: "1.5",
        doc: "Factor by which the pause grows with each failure (1 to 1000).",
    },
    Key {
        name: EXP_RESET,
        default: "1 h",
        doc: "After this long without a failure the pause is the initial one again.",
    },
    Key {
        name: EXP_JITTER,
        default: "0.1",
        doc: "Share by which a pause is randomly longer or shorter (0 to 1), so that jobs that failed \
              together do not restart together.",
    },
    Key {
        name: EXP_ATTEMPTS,
        default: "unlimited",
        doc: "Restarts without a reset of the pause before the job fails.",
    },
];

/// Which tasks restart after a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailoverStrategy {
    /// Those that are connected with a failed one, where that is safe.
    Region,
    /// All.
    Full,
}

impl FailoverStrategy {
    /// Reads the key. A problem is recorded in `settings`, and the default is used instead.
    pub(super) fn read(settings: &Settings<'_>) -> Self {
        match settings.choice(FAILOVER, &[REGION, FULL]) {
            Some(FULL) => FailoverStrategy::Full,
            _ => FailoverStrategy::Region,
        }
    }
}

/// What happens after a failure.
#[derive(Clone, PartialEq, Debug)]
pub enum RestartStrategy {
    /// The job fails.
    None,
    /// A limited number of restarts, each after the same pause.
    FixedDelay {
        /// Restarts before the job fails.
        attempts: u32,
        /// Pause before each.
        delay: Duration,
    },
    /// Restarts as long as failures are rare.
    FailureRate {
        /// Failures within `interval` that the job survives.
        failures_max: u32,
        /// The time over which they are counted.
        interval: Duration,
        /// Pause before each restart.
        delay: Duration,
    },
    /// Restarts after growing pauses.
    ExponentialDelay {
        /// The first pause.
        initial: Duration,
        /// The longest.
        max: Duration,
        /// Factor by which it grows with each failure.
        multiplier: f64,
        /// Time without failure after which the pause is the initial one again.
        reset: Duration,
        /// Share by which a pause is randomly longer or shorter.
        jitter: f64,
        /// Restarts without such a quiet time before the job fails; `None` for any number.
        attempts: Option<u32>,
    },
}

impl RestartStrategy {
    /// Reads the keys. Problems are recorded in `settings`, and the default is used instead. The keys of the
    /// other strategies are read too, so that errors in them are found whichever strategy is chosen.
    pub(super) fn read(settings: &Settings<'_>) -> Self {
        let duration = |name: &str, default: Duration| duration(settings, name).unwrap_or(default);
        let integer =
            |name: &str| settings.integer(name, 0..=i64::from(i32::MAX)).map_or(1, |number| number as u32);
        let second = Duration::from_secs(1);
        let fixed = RestartStrategy::FixedDelay {
            attempts: integer(FIXED_ATTEMPTS),
            delay: duration(FIXED_DELAY, second),
        };
        let rate = RestartStrategy::FailureRate {
            failures_max: integer(RATE_MAX),
            interval: duration(RATE_INTERVAL, 60 * second),
            delay: duration(RATE_DELAY, second),
        };
        let initial = duration(EXP_INITIAL, second);
        let exponential = RestartStrategy::ExponentialDelay {
            initial,
            max: duration(EXP_MAX, 60 * second).max(initial),
            multiplier: settings.number(EXP_MULTIPLIER, 1.0..=1000.0).unwrap_or(1.5),
            reset: duration(EXP_RESET, 3600 * second),
            jitter: settings.number(EXP_JITTER, 0.0..=1.0).unwrap_or(0.1),
            attempts: count(settings, EXP_ATTEMPTS).flatten(),
        };
        settings.allow(TYPE);
        let given = settings.get(TYPE).and_then(|value| value.as_text()).unwrap_or_default();
        let meant = ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(given)).map(|of| of.1);
        match meant.or_else(|| settings.choice(TYPE, &[NONE, FIXED, RATE, EXPONENTIAL])) {
            Some(NONE) => RestartStrategy::None,
            Some(FIXED) => fixed,
            Some(RATE) => rate,
            _ => exponential,
        }
    }

    /// Writes the strategy as configuration, without the keys of the others.
    pub(super) fn to_config(&self) -> Vec<(&'static str, String)> {
        match self {
            RestartStrategy::None => vec![(TYPE, NONE.to_owned())],
            RestartStrategy::FixedDelay { attempts, delay } => {
                vec![
                    (TYPE, FIXED.to_owned()),
                    (FIXED_ATTEMPTS, attempts.to_string()),
                    (FIXED_DELAY, spelled(*delay)),
                ]
            }
            RestartStrategy::FailureRate { failures_max, interval, delay } => vec![
                (TYPE, RATE.to_owned()),
                (RATE_MAX, failures_max.to_string()),
                (RATE_INTERVAL, spelled(*interval)),
                (RATE_DELAY, spelled(*delay)),
            ],
            RestartStrategy::ExponentialDelay { initial, max, multiplier, reset, jitter, attempts } => vec![
                (TYPE, EXPONENTIAL.to_owned()),
                (EXP_INITIAL, spelled(*initial)),
                (EXP_MAX, spelled(*max)),
                (EXP_MULTIPLIER, multiplier.to_string()),
                (EXP_RESET, spelled(*reset)),
                (EXP_JITTER, jitter.to_string()),
                (EXP_ATTEMPTS, spelled_count(*attempts)),
            ],
        }
    }
}
