//! The keys of the error budget: how many bad records a job may have. Part of `config.rs`; the coordinator
//! judges by it.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::{Problem, Settings, Value};

use super::{Key, duration, spelled};

/// What the names of these keys begin with.
pub const BUDGET_KEYS: &str = "dead-letters.budget.";

/// The key without which a job has no budget.
pub const BUDGET_SHARE: &str = "dead-letters.budget.share";
const WINDOW: &str = "dead-letters.budget.window";
const THEN: &str = "dead-letters.budget.then";
const LEAST: &str = "dead-letters.budget.min-bad-records";

const FAIL_ON_FIRST: &str = "dead-letters.fail-on-first";
const TOLERATED: &str = "dead-letters.tolerated-operators";
/// Keys of Weir 0.3. They have no effect, and `true` is refused for the first.
pub const FORMER_BUDGET_KEYS: [&str; 2] = [FAIL_ON_FIRST, TOLERATED];
const SET_A_BUDGET: &str = "a job that ends fails at its first bad record anyway: remove this key. To fail a \
                            stream too, set 'dead-letters.budget.share' to '0%', \
                            'dead-letters.budget.min-bad-records' to '1' and 'dead-letters.budget.then' to \
                            'fail'";

const WINDOW_DEFAULT: Duration = Duration::from_secs(600);
const ALARM: &str = "alarm";
const FAIL: &str = "fail";
/// Spelled instead of a share: there is no budget.
const NONE: &str = "none";

pub(super) const KEYS: &[Key] = &[
    Key {
        name: BUDGET_SHARE,
        default: NONE,
        doc: "The error budget: the share of records that may be bad (`0 %` to `100 %`). With `none`, a job \
              that ends fails at a bad record that no sink takes, and a stream when most are bad.",
    },
    Key { name: WINDOW, default: "10 min", doc: "The time over which the share is measured (from 1 s)." },
    Key {
        name: THEN,
        default: ALARM,
        doc: "What happens when the budget is exceeded: `alarm` reports it, `fail` fails the job.",
    },
    Key {
        name: LEAST,
        default: "10",
        doc: "Fewer bad records than this within the window never exceed the budget (1 to 1,000,000,000).",
    },
];

/// What happens when the budget is spent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BudgetAction {
    /// The job goes on; its details and metrics say so.
    Alarm,
    /// The job fails.
    Fail,
}

/// How many bad records a job may have.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ErrorBudget {
    /// The share of records that may be bad. **Units**: percent.
    pub percent: f64,
    /// The time over which it is measured.
    pub window: Duration,
    /// What happens when more are bad.
    pub then: BudgetAction,
    /// Fewer bad records within the window never spend the budget.
    pub bad_records_min: u64,
}

impl ErrorBudget {
    const NO_BAD_RECORD: ErrorBudget =
        ErrorBudget { percent: 0.0, window: WINDOW_DEFAULT, then: BudgetAction::Fail, bad_records_min: 1 };

    /// Whether the first bad record fails the job.
    pub fn allows_no_bad_record(self) -> bool {
        ErrorBudget { window: WINDOW_DEFAULT, ..self } == ErrorBudget::NO_BAD_RECORD
    }

    /// Reads the keys; `None` without a share. Problems are recorded in `settings`.
    pub(super) fn read(settings: &Settings<'_>) -> Option<ErrorBudget> {
        check_former_keys(settings);
        let window = duration(settings, WINDOW).unwrap_or(WINDOW_DEFAULT);
        if window < Duration::from_secs(1) {
            settings.problem(WINDOW, "must be a second or longer");
        }
        let then = match settings.choice(THEN, &[ALARM, FAIL]) {
            Some(FAIL) => BudgetAction::Fail,
            _ => BudgetAction::Alarm,
        };
        let bad_records_min = settings.integer(LEAST, 1..=1_000_000_000).unwrap_or(10) as u64;
        let text = settings
            .get(BUDGET_SHARE)
            .map(|value| value.as_text().map_or_else(|| value.to_string(), str::to_owned))?;
        if text.trim() == NONE {
            return None;
        }
        let percent = text.trim().strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
        let Some(percent) = percent.filter(|percent| (0.0..=100.0).contains(percent)) else {
            settings.problem(
                BUDGET_SHARE,
                format!("'{text}' is not a share of the records: write it like '1 %'"),
            );
            return None;
        };
        Some(ErrorBudget { percent, window: window.max(Duration::from_secs(1)), then, bad_records_min })
    }

    /// Writes the budget as configuration.
    pub(super) fn to_config(budget: Option<&ErrorBudget>) -> Vec<(&'static str, String)> {
        let Some(budget) = budget else {
            return KEYS.iter().map(|key| (key.name, key.default.to_owned())).collect();
        };
        let then = if budget.then == BudgetAction::Fail { FAIL } else { ALARM };
        vec![
            (BUDGET_SHARE, format!("{} %", budget.percent)),
            (WINDOW, spelled(budget.window)),
            (THEN, then.to_owned()),
            (LEAST, budget.bad_records_min.to_string()),
        ]
    }
}

fn check_former_keys(settings: &Settings<'_>) {
    // A key that nobody reads would be refused as unknown.
    settings.internal(TOLERATED);
    if settings.boolean(FAIL_ON_FIRST) == Some(true) {
        settings.problem(FAIL_ON_FIRST, SET_A_BUDGET);
    }
}

/// The problem of a new job that asks for the switch of Weir 0.3, before [`migrate_budget`] can hide it.
pub fn former_budget_problem(config: &BTreeMap<String, Value>) -> Option<Problem> {
    let settings = Settings::new("", config);
    check_former_keys(&settings);
    settings.finish().into_iter().find(|problem| problem.field == FAIL_ON_FIRST)
}

/// Gives a stored job that failed on its first bad record a budget of zero, unless it has a budget.
pub fn migrate_budget(config: &mut BTreeMap<String, Value>) {
    if Settings::new("", config).boolean(FAIL_ON_FIRST) != Some(true) {
        return;
    }
    config.remove(FAIL_ON_FIRST);
    if Settings::new("", config).text(BUDGET_SHARE).is_none_or(|share| share.trim() == NONE) {
        let keys = ErrorBudget::to_config(Some(&ErrorBudget::NO_BAD_RECORD));
        config.extend(keys.into_iter().map(|(name, text)| (name.to_owned(), Value::Text(text))));
    }
}
