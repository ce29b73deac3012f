//! Decides when the feature level of the cluster rises, and which workers it admits (pure).
//!
//! The level rises in two steps. First older workers are shut out, at a moment when none is registered. Then
//! the level is written, and only when it is durable may jobs rely on it. It never falls.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::FeatureLevel;

/// What must know the next level, besides the registered workers.
#[derive(Clone, Debug)]
pub(crate) struct LevelSurvey {
    /// The highest level that the administrator allows.
    pub(crate) max_level: FeatureLevel,
    /// The level of the oldest site that may take jobs over, if the cluster has a standby bucket.
    pub(crate) site_level: Option<FeatureLevel>,
    /// The version of each other coordinator, by name; `None` if it does not answer.
    pub(crate) coordinators: BTreeMap<String, Option<String>>,
}

/// The level of the cluster, and how far its rise is.
#[derive(Debug)]
pub(super) struct LevelState {
    /// It is durable.
    level: FeatureLevel,
    /// Workers must know this one. It is ahead of `level` while that is being written.
    required: FeatureLevel,
    /// Since when nothing has held the level, monotonic.
    free_since: Option<Duration>,
    /// Why the level is below that of this program, with the remedy.
    reason: String,
}

impl Default for LevelState {
    fn default() -> Self {
        LevelState::at(FeatureLevel::OLDEST)
    }
}

impl LevelState {
    /// The state of a cluster that has stored this level.
    pub(super) fn at(level: FeatureLevel) -> Self {
        let reason = if level < FeatureLevel::CURRENT { "the leader has only just begun" } else { "" };
        LevelState { level, required: level, free_since: None, reason: reason.to_owned() }
    }

    pub(super) fn level(&self) -> FeatureLevel {
        self.level
    }

    pub(super) fn reason(&self) -> &str {
        &self.reason
    }

    /// **Errors**: why a worker of this version may not register.
    pub(super) fn admit_worker(&self, version: &str) -> Result<(), String> {
        admit("the worker", version, self.required)
    }

    /// Whether the level is to rise now, because nothing has held it for `delay`. Older workers are refused
    /// from then on. `workers` has the version of each registered worker, by id.
    pub(super) fn begin_rise(
        &mut self,
        survey: &LevelSurvey,
        workers: &BTreeMap<&str, &str>,
        now: Duration,
        delay: Duration,
    ) -> bool {
        if let Some(reason) = hindrance(survey, workers) {
            self.free_since = None;
            self.reason = reason;
            return false;
        }
        let free_since = *self.free_since.get_or_insert(now);
        let wait = (free_since + delay).saturating_sub(now);
        self.reason = format!("it rises to {} in {} s", FeatureLevel::CURRENT, wait.as_secs());
        if wait.is_zero() {
            self.required = FeatureLevel::CURRENT;
        }
        wait.is_zero()
    }
}

/// **Errors**: why a process of this version has no place in a cluster at `level`.
pub(crate) fn admit(who: &str, version: &str, level: FeatureLevel) -> Result<(), String> {
    if level.is_known_to(version) {
        return Ok(());
    }
    Err(format!(
        "{who} is older than the cluster's feature level {level}, which never falls: install Weir {level} \
         or later (docs/operating/upgrade.md#roll-back)"
    ))
}

/// What keeps the level below that of this program, with the remedy.
fn hindrance(survey: &LevelSurvey, workers: &BTreeMap<&str, &str>) -> Option<String> {
    let next = FeatureLevel::CURRENT;
    // A cordoned or drained worker counts too: one order gives it tasks again.
    if let Some((worker, version)) = workers.iter().find(|(_, version)| !next.is_known_to(version)) {
        return Some(format!("worker {worker} has version {version}: upgrade or stop it"));
    }
    for (name, version) in &survey.coordinators {
        match version {
            Some(version) if next.is_known_to(version) => {}
            Some(version) => return Some(format!("{name} has version {version}: upgrade it")),
            // It may come back with the older program, and be elected.
            None => return Some(format!("{name} does not answer: start it, or remove it from the cluster")),
        }
    }
    if survey.site_level.is_some_and(|level| level < next) {
        return Some(format!(
            "a standby site may be older: upgrade it, then set oldest-release={next} in WEIR_STANDBY"
        ));
    }
    (survey.max_level < next).then(|| "the leader has --max-feature-level: restart it without".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_secs(60);

    fn survey(coordinator: Option<&str>) -> LevelSurvey {
        LevelSurvey {
            max_level: FeatureLevel::CURRENT,
            site_level: None,
            coordinators: [("coordinator 2".to_owned(), coordinator.map(str::to_owned))].into(),
        }
    }

    fn old() -> String {
        format!("{}.0", FeatureLevel::OLDEST)
    }

    #[test]
    fn each_process_that_may_be_older_holds_the_level_and_is_named() {
        let (old, new) = (old(), weir_proto::VERSION);
        let upgraded = || survey(Some(new));
        for (survey, worker, named) in [
            (upgraded(), old.as_str(), "worker a"),
            (survey(Some(&old)), new, "coordinator 2 has version"),
            (survey(None), new, "coordinator 2 does not answer"),
            (LevelSurvey { site_level: Some(FeatureLevel::OLDEST), ..upgraded() }, new, "oldest-release="),
            (LevelSurvey { max_level: FeatureLevel::OLDEST, ..upgraded() }, new, "--max-feature-level"),
        ] {
            let mut state = LevelState::default();
            assert!(!state.begin_rise(&survey, &[("a", worker)].into(), DELAY, Duration::ZERO), "{named}");
            assert!(state.reason().contains(named), "{}", state.reason());
            assert_eq!(state.admit_worker(&old), Ok(()));
        }
        let with_site = LevelSurvey { site_level: Some(FeatureLevel::CURRENT), ..upgraded() };
        assert!(LevelState::default().begin_rise(&with_site, &[("a", new)].into(), DELAY, Duration::ZERO));
    }

    #[test]
    fn delay_begins_anew_after_each_hindrance() {
        let mut state = LevelState::default();
        let mut rises = |seconds, coordinator| {
            state.begin_rise(&survey(coordinator), &BTreeMap::new(), Duration::from_secs(seconds), DELAY)
        };
        let new = Some(weir_proto::VERSION);
        let answers = [rises(0, new), rises(59, None), rises(60, new), rises(119, new), rises(120, new)];
        assert_eq!(answers, [false, false, false, false, true]);
    }

    #[test]
    fn older_workers_are_refused_before_the_level_counts() {
        let mut state = LevelState::default();
        let survey = survey(Some(weir_proto::VERSION));
        assert!(state.begin_rise(&survey, &BTreeMap::new(), DELAY, Duration::ZERO));
        assert_eq!(state.level(), FeatureLevel::OLDEST);
        assert!(state.admit_worker(&old()).is_err_and(|reason| reason.contains("install Weir")));
        assert_eq!(state.admit_worker(weir_proto::VERSION), Ok(()));
    }
}
