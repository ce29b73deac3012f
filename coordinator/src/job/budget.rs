//! Judges the error budget of a job: how many of its records were bad in the last minutes, and is that too
//! many? Pure. The master passes the counters that workers report anyway.
//!
//! Counters of a task only grow during an attempt, so what counts is by how much they grew since the last
//! report. A total over the life of the job would hide a feed that turns bad after a good month.
//!
//! ```text
//! now - window                                now
//!      |  part | part | ... 60 parts ... | part |     records and bad records, by operator and code
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use weir_graph::config::ErrorBudget;

use crate::states::TaskKey;

/// Parts of the window. The oldest leaves as a whole, so the window is longer by up to this share.
const PARTS: u32 = 60;

/// An operator and the code of its bad records.
pub type Place = (String, String);

/// Counts of records.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct RecordCounts {
    /// Records that sources read, also bad ones.
    pub records: u64,
    /// Bad records of all operators.
    pub bad: BTreeMap<Place, u64>,
}

impl RecordCounts {
    /// All bad records.
    pub fn bad_count(&self) -> u64 {
        self.bad.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Bad records. **Units**: percent of the records; 0 without any.
    pub fn percent(&self) -> f64 {
        // A record that several operators refused, after it became several rows, counts for each.
        let bad = self.bad_count() as f64;
        if bad == 0.0 { 0.0 } else { (100.0 * bad / (self.records as f64).max(bad)).min(100.0) }
    }

    fn add(&mut self, more: &RecordCounts) {
        self.records = self.records.saturating_add(more.records);
        for (place, count) in &more.bad {
            let sum = self.bad.entry(place.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
    }

    /// By how much the counts have grown.
    fn since(&self, before: &RecordCounts) -> RecordCounts {
        let grown = |(place, count): (&Place, &u64)| {
            let grown = count.saturating_sub(before.bad.get(place).copied().unwrap_or(0));
            (grown > 0).then(|| (place.clone(), grown))
        };
        RecordCounts {
            records: self.records.saturating_sub(before.records),
            bad: self.bad.iter().filter_map(grown).collect(),
        }
    }
}

/// A change that the master has to act on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BudgetChange {
    /// Too many records are bad.
    Spent,
    /// No longer.
    Recovered,
}

/// Watches the error budget of one job.
#[derive(Debug)]
pub struct BudgetWatch {
    budget: ErrorBudget,
    /// The counters of each task at its last report.
    reported: BTreeMap<TaskKey, RecordCounts>,
    /// Whether tasks that have not reported yet began at zero. Tasks that were adopted did not.
    begins_at_zero: bool,
    /// What was counted from each time on, oldest first.
    parts: VecDeque<(Duration, RecordCounts)>,
    is_spent: bool,
}

impl BudgetWatch {
    /// A watch that has seen nothing yet. The first report of each task says where counting begins.
    pub fn new(budget: ErrorBudget) -> Self {
        BudgetWatch {
            budget,
            reported: BTreeMap::new(),
            begins_at_zero: false,
            parts: VecDeque::new(),
            is_spent: false,
        }
    }

    /// The budget.
    pub fn budget(&self) -> &ErrorBudget {
        &self.budget
    }

    /// Whether too many records are bad.
    pub fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Nothing came of the alarm, because the job was just restarting: the next report raises it again.
    pub fn forget_alarm(&mut self) {
        self.is_spent = false;
    }

    /// The tasks of a new attempt begin, with these counters from the checkpoint; those without begin at
    /// zero. The window goes on: a job that fails every minute would otherwise never spend its budget.
    pub fn attempt_begins(&mut self, restored: BTreeMap<TaskKey, RecordCounts>) {
        (self.reported, self.begins_at_zero) = (restored, true);
    }

    /// One task begins again with these counters, while others go on.
    pub fn task_begins(&mut self, task: TaskKey, restored: RecordCounts) {
        self.reported.insert(task, restored);
    }

    /// A task has reported its counters.
    pub fn counted(&mut self, task: TaskKey, counts: RecordCounts, now: Duration) {
        let before = self.reported.get(&task).cloned();
        // A task reports zeros until its counters are restored. They once became the baseline, and all that
        // the job had ever read counted as read just now.
        let is_less = |before: &RecordCounts| {
            counts.records < before.records || counts.bad_count() < before.bad_count()
        };
        if before.as_ref().is_some_and(is_less) {
            return;
        }
        let grown = match before {
            Some(before) => counts.since(&before),
            None if self.begins_at_zero => counts.clone(),
            None => RecordCounts::default(),
        };
        self.reported.insert(task, counts);
        if grown == RecordCounts::default() {
            return;
        }
        let part = self.budget.window / PARTS;
        match self.parts.back_mut().filter(|(begun, _)| now < *begun + part) {
            Some((_, sum)) => sum.add(&grown),
            None => self.parts.push_back((now, grown)),
        }
    }

    /// What was counted within the window.
    pub fn recent(&self) -> RecordCounts {
        let mut recent = RecordCounts::default();
        self.parts.iter().for_each(|(_, counts)| recent.add(counts));
        recent
    }

    /// Forgets what is too old, and judges the rest. A budget that is spent has recovered when the share is
    /// half of what is allowed: around the limit the alarm would otherwise come and go with every report.
    pub fn judge(&mut self, now: Duration) -> Option<BudgetChange> {
        let kept = self.budget.window + self.budget.window / PARTS;
        while self.parts.front().is_some_and(|(begun, _)| *begun + kept <= now) {
            self.parts.pop_front();
        }
        let recent = self.recent();
        let is_few = recent.bad_count() < self.budget.bad_records_min;
        let percent = recent.percent();
        if !self.is_spent && !is_few && percent > self.budget.percent {
            self.is_spent = true;
            return Some(BudgetChange::Spent);
        }
        if self.is_spent && (is_few || percent <= self.budget.percent / 2.0) {
            self.is_spent = false;
            return Some(BudgetChange::Recovered);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weir_graph::config::BudgetAction;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn watch(percent: f64, bad_records_min: u64) -> BudgetWatch {
        let mut watch = BudgetWatch::new(ErrorBudget {
            percent,
            window: 10 * MINUTE,
            then: BudgetAction::Alarm,
            bad_records_min,
        });
        watch.attempt_begins(BTreeMap::new());
        watch
    }

    fn counts(records: u64, bad: u64) -> RecordCounts {
        let place = ("in".to_owned(), "bad-record-json".to_owned());
        RecordCounts { records, bad: BTreeMap::from([(place, bad)]) }
    }

    fn task(subtask: u32) -> TaskKey {
        TaskKey::new(0, subtask)
    }

    #[test]
    fn few_bad_records_spend_nothing_and_old_ones_are_forgotten() {
        let mut watch = watch(1.0, 10);
        watch.counted(task(0), counts(9, 9), Duration::ZERO);
        assert_eq!(watch.judge(Duration::ZERO), None, "all are bad, but they are few");
        watch.counted(task(1), counts(100, 1), MINUTE);
        assert_eq!(watch.judge(MINUTE), Some(BudgetChange::Spent));
        assert_eq!(watch.judge(2 * MINUTE), None, "an alarm comes once");
        assert_eq!((watch.recent().records, watch.recent().bad_count()), (109, 10));
        assert_eq!(watch.judge(10 * MINUTE), None);
        assert_eq!(watch.judge(10 * MINUTE + MINUTE / 6), Some(BudgetChange::Recovered));
    }

    #[test]
    fn a_feed_that_turns_bad_is_seen_after_a_good_month() {
        let mut watch = watch(5.0, 10);
        watch.counted(task(0), counts(1_000_000_000, 0), Duration::ZERO);
        watch.judge(Duration::ZERO);
        let month = 43_200 * MINUTE;
        watch.counted(task(0), counts(1_000_000_100, 10), month);
        assert_eq!(watch.judge(month), Some(BudgetChange::Spent));
    }

    #[test]
    fn counters_of_a_checkpoint_or_of_adopted_tasks_are_not_counted_again() {
        let mut restored = watch(1.0, 1);
        restored.attempt_begins(BTreeMap::from([(task(0), counts(1_000, 0))]));
        restored.counted(task(0), counts(0, 0), MINUTE);
        restored.counted(task(0), counts(1_100, 1), MINUTE);
        assert_eq!((restored.recent().records, restored.judge(MINUTE)), (100, None));
        let mut adopted = BudgetWatch::new(*restored.budget());
        adopted.counted(task(0), counts(1_000, 500), MINUTE);
        assert_eq!((adopted.recent(), adopted.judge(MINUTE)), (RecordCounts::default(), None));
        adopted.counted(task(0), counts(1_010, 505), MINUTE);
        assert_eq!((adopted.recent().records, adopted.judge(MINUTE)), (10, Some(BudgetChange::Spent)));
    }

    proptest! {
        /// Whatever tasks report and when: the budget is spent exactly when a count of all reports of the
        /// window says so, memory is bounded, and nothing is counted twice.
        #[test]
        fn alarms_are_those_of_a_plain_count(
            reports in prop::collection::vec((0u64..40, 0u32..3, 0u64..200, 0u64..20, any::<bool>()), 1..200),
            percent in 0.0..20.0f64,
            least in 1u64..50,
        ) {
            let mut watch = watch(percent, least);
            let (mut now, mut sums) = (Duration::ZERO, BTreeMap::<u32, (u64, u64)>::new());
            let mut all: Vec<(Duration, u64, u64)> = Vec::new();
            let mut is_spent = false;
            for (pause, subtask, records, bad, restarts) in reports {
                // Whole parts of the window, so that the plain count forgets at the same time.
                now += watch.budget.window / PARTS * pause as u32;
                if restarts {
                    let kept = sums.iter().map(|(subtask, sums)| (task(*subtask), counts(sums.0, sums.1)));
                    watch.attempt_begins(kept.collect());
                }
                let records = records + bad;
                let sum = sums.entry(subtask).or_default();
                *sum = (sum.0 + records, sum.1 + bad);
                watch.counted(task(subtask), counts(sum.0, sum.1), now);
                let change = watch.judge(now);
                all.push((now, records, bad));
                let kept = watch.budget.window + watch.budget.window / PARTS;
                let recent = || all.iter().filter(|(at, ..)| *at + kept > now);
                let records: u64 = recent().map(|(_, records, _)| records).sum();
                let bad: u64 = recent().map(|(.., bad)| bad).sum();
                prop_assert_eq!((watch.recent().records, watch.recent().bad_count()), (records, bad));
                let share = if bad == 0 { 0.0 } else { 100.0 * bad as f64 / records as f64 };
                let too_many = bad >= least && share > percent;
                let is_well = bad < least || share <= percent / 2.0;
                let expected = match is_spent {
                    false if too_many => Some(BudgetChange::Spent),
                    true if is_well => Some(BudgetChange::Recovered),
                    _ => None,
                };
                prop_assert_eq!(change, expected);
                is_spent = watch.is_spent();
                prop_assert!(watch.parts.len() <= PARTS as usize + 1);
            }
        }
    }
}
