//! Finds a revision that turns most records into dead letters where the one before it did not. Pure.
//!
//! It reads the counters of a manifest before that is committed, so a rollback reads those records again.

use std::collections::BTreeMap;

use weir_checkpoint::{Manifest, OperatorState};
use weir_core::OperatorUid;

use super::counters::{RECORDS_IN, total};
use super::rejections::Rejection;

/// Fewer bad records may be chance.
const BAD_MIN: u64 = 10;

/// The bad records and all records of each operator, over the life of its state.
#[derive(Default)]
pub(super) struct BadShares(BTreeMap<OperatorUid, (u64, u64)>);

impl BadShares {
    pub(super) fn of(manifest: &Manifest) -> Self {
        let share = |operator: &OperatorState| {
            let sum =
                |name: &str| total(operator.subtasks.iter().filter_map(|of| of.counters.get(name).copied()));
            let is_source = operator.subtasks.iter().any(|subtask| !subtask.splits.is_empty());
            let bad = sum("bad-records");
            (bad, if is_source { sum("records-out").saturating_add(bad) } else { sum(RECORDS_IN) })
        };
        BadShares(manifest.operators.iter().map(|operator| (operator.uid.clone(), share(operator))).collect())
    }

    /// An operator that has rejected most records since then. SQL renumbers its steps, so a job in which any
    /// step used to reject many is never at fault.
    pub(super) fn regression_since(&self, before: &BadShares) -> Option<Rejection> {
        if before.0.values().any(|(bad, all)| *bad >= BAD_MIN && *bad > all / 4) {
            return None;
        }
        self.0.iter().find_map(|(operator, (bad, all))| {
            let (bad_before, all_before) = before.0.get(operator).copied().unwrap_or_default();
            let (bad, all) = (bad.saturating_sub(bad_before), all.saturating_sub(all_before));
            let sentence = format!(
                "{bad} of its {all} records in this revision are bad: `weir dlq list` with this run's id \
                 shows why, and dead-letters.budget.share allows it"
            );
            (bad >= BAD_MIN && bad > all / 2).then(|| Rejection { operator: operator.clone(), sentence })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_majority_of_bad_records_counts() {
        let shares = |bad, all| BadShares([("cast".into(), (bad, all))].into());
        let found = [shares(15, 1010), shares(14, 1009), shares(55, 1100)]
            .map(|now| now.regression_since(&shares(5, 1000)).is_some());
        assert_eq!(found, [true, false, false]);
        assert!(shares(700, 1100).regression_since(&shares(600, 1000)).is_none());
    }
}
