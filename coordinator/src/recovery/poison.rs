//! Finds poison records: records that make their task fail each time they are processed. Pure: it gets
//! failures and completed checkpoints. Called by the master of a job.
//!
//! ```text
//! 1st failure   the rows of the batch are suspects: the next attempt gives them to the operator one by one
//! 2nd failure   one row, alone: it is the poison record
//! 3rd failure   alone again: the next attempt sends it to the dead-letter output, and continues
//! ```
//! A row is recognized by its content. Equal rows cannot be told apart, so the first one is set aside. If the
//! task then fails at an equal row again, two are set aside. A row before a committed checkpoint does not
//! come again, and is forgotten.

use std::collections::BTreeMap;

use weir_core::{CheckpointId, SubtaskIndex};

/// After this many failures at one record it is set aside.
const KILLS_MAX: u32 = 3;
/// After this many failures of one subtask at one operator without a result, the cause is not a record.
const IN_VAIN_MAX: u32 = 6;
/// After this many committed checkpoints without a failure there are no suspects any more. A slow attempt may
/// not have come to them yet: then the count of kills begins anew, from a checkpoint that is nearer.
const CLEAN_CHECKPOINTS: u32 = 3;

/// An operator: its vertex, and its place in the chain.
pub type OperatorPlace = (u32, u32);

/// The content of a row. **Units**: none, a hash.
pub type RowHash = u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct RowKills {
    among_others: bool,
    alone: u32,
}

impl RowKills {
    fn set_aside(self) -> u32 {
        (u32::from(self.among_others) + self.alone).saturating_sub(KILLS_MAX - 1)
    }
}

/// The suspects of one operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct OperatorSuspects {
    rows: BTreeMap<RowHash, RowKills>,
    /// By subtask: each may have a poison record of its own, and all may fail before one is found.
    deaths_in_vain: BTreeMap<SubtaskIndex, u32>,
    cause: String,
}

/// Rows that an operator has to process one by one, or to set aside.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SuspectRows {
    /// Which operator.
    pub place: OperatorPlace,
    /// Each row with the number of equal rows to set aside; 0 for those that are only processed alone.
    pub rows: Vec<(RowHash, u32)>,
    /// The last failure.
    pub cause: String,
}

/// The suspects of one job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PoisonRecords {
    operators: BTreeMap<OperatorPlace, OperatorSuspects>,
    /// Rows that came before the barrier of a checkpoint, until it is committed.
    passed: BTreeMap<CheckpointId, Vec<(OperatorPlace, RowHash)>>,
    clean_checkpoints: u32,
}

impl PoisonRecords {
    /// A task failed while an operator processed these rows. Returns whether another attempt may succeed.
    pub fn killed(
        &mut self,
        place: OperatorPlace,
        subtask: SubtaskIndex,
        rows: &[RowHash],
        cause: String,
    ) -> bool {
        // A checkpoint that all tasks had answered may still be committed. It says nothing of these rows.
        self.clean_checkpoints = 0;
        let suspicion = self.operators.entry(place).or_default();
        suspicion.cause = cause;
        *suspicion.deaths_in_vain.entry(subtask).or_default() += 1;
        match rows {
            [] => {}
            [row] => {
                let kills = suspicion.rows.entry(*row).or_default();
                kills.alone += 1;
                if kills.set_aside() > 0 {
                    suspicion.deaths_in_vain.clear();
                }
            }
            rows => rows.iter().for_each(|row| suspicion.rows.entry(*row).or_default().among_others = true),
        }
        suspicion.deaths_in_vain.get(&subtask).is_none_or(|deaths| *deaths <= IN_VAIN_MAX)
    }

    /// How many rows the next attempt sets aside.
    pub fn set_aside_count(&self) -> u32 {
        self.operators.values().flat_map(|suspicion| suspicion.rows.values()).map(|row| row.set_aside()).sum()
    }

    /// An attempt begins. With another plan the places of operators are no longer valid.
    pub fn attempt_begins(&mut self, has_another_plan: bool) {
        self.passed.clear();
        self.clean_checkpoints = 0;
        if has_another_plan {
            self.operators.clear();
        }
    }

    /// The suspects of each operator, for the next attempt.
    pub fn suspect_rows(&self) -> Vec<SuspectRows> {
        let suspect_rows = |(place, suspicion): (&OperatorPlace, &OperatorSuspects)| SuspectRows {
            place: *place,
            rows: suspicion.rows.iter().map(|(row, kills)| (*row, kills.set_aside())).collect(),
            cause: suspicion.cause.clone(),
        };
        self.operators.iter().filter(|(_, suspicion)| !suspicion.rows.is_empty()).map(suspect_rows).collect()
    }

    /// A task has answered a checkpoint: these rows came before its barrier.
    pub fn passed(&mut self, checkpoint: CheckpointId, place: OperatorPlace, rows: &[RowHash]) {
        self.passed.entry(checkpoint).or_default().extend(rows.iter().map(|row| (place, *row)));
    }

    /// A checkpoint is committed: rows before its barrier do not come again.
    pub fn committed(&mut self, checkpoint: CheckpointId) {
        let later = self.passed.split_off(&CheckpointId(checkpoint.0 + 1));
        let passed = std::mem::replace(&mut self.passed, later);
        for (place, row) in passed.get(&checkpoint).into_iter().flatten() {
            if let Some(suspicion) = self.operators.get_mut(place) {
                suspicion.rows.remove(row);
            }
        }
        self.clean_checkpoints += 1;
        if self.clean_checkpoints >= CLEAN_CHECKPOINTS {
            self.operators.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HERE: OperatorPlace = (1, 2);
    const FIRST: SubtaskIndex = SubtaskIndex(0);

    /// Runs attempts over a stream of rows until it ends or `attempts_max` have died; which rows were set
    /// aside. A row kills when `kills` says so; batches hold `batch` rows; no checkpoint is ever committed.
    fn attempts(
        stream: &[RowHash],
        batch: usize,
        kills: impl Fn(usize) -> bool,
        attempts_max: u32,
    ) -> Option<Vec<usize>> {
        let mut poison = PoisonRecords::default();
        for _ in 0..attempts_max {
            poison.attempt_begins(false);
            let mut suspect_rows: BTreeMap<RowHash, u32> =
                poison.suspect_rows().into_iter().flat_map(|suspect_rows| suspect_rows.rows).collect();
            let mut aside = Vec::new();
            let numbered: Vec<(usize, RowHash)> = stream.iter().copied().enumerate().collect();
            let died = numbered.chunks(batch).find_map(|rows| {
                let mut together = Vec::new();
                for (at, row) in rows {
                    match suspect_rows.get_mut(row) {
                        Some(0) if kills(*at) => return Some(vec![*row]),
                        Some(0) => {}
                        Some(left) => {
                            *left -= 1;
                            aside.push(*at);
                        }
                        None => together.push((*at, *row)),
                    }
                }
                together
                    .iter()
                    .any(|(at, _)| kills(*at))
                    .then(|| together.iter().map(|(_, row)| *row).collect())
            });
            match died {
                None => return Some(aside),
                Some(rows) => {
                    assert!(
                        poison.killed(HERE, FIRST, &rows, "a panic".to_owned()),
                        "it is worth another attempt"
                    )
                }
            }
        }
        None
    }

    #[test]
    fn d10_third_kill_sets_the_record_aside_and_nothing_else() {
        let stream: Vec<RowHash> = (0..50).collect();
        assert_eq!(attempts(&stream, 8, |at| at == 21, 3), None, "three attempts die of it");
        assert_eq!(attempts(&stream, 8, |at| at == 21, 4), Some(vec![21]));
        assert_eq!(attempts(&stream, 1, |at| at == 21, 4), Some(vec![21]), "alone from the start");
    }

    #[test]
    fn like_rows_are_set_aside_until_the_killer_is_among_them() {
        let stream = [7, 8, 7, 9];
        assert_eq!(attempts(&stream, 4, |at| at == 2, 9), Some(vec![0, 2]));
    }

    #[test]
    fn what_is_behind_a_commit_is_forgotten() {
        let mut poison = PoisonRecords::default();
        for rows in [&[4, 5, 6][..], &[5], &[5]] {
            assert!(poison.killed(HERE, FIRST, rows, "it".to_owned()));
        }
        let rows = |poison: &PoisonRecords| {
            poison.suspect_rows().into_iter().flat_map(|suspect_rows| suspect_rows.rows).collect::<Vec<_>>()
        };
        assert_eq!(rows(&poison), [(4, 0), (5, 1), (6, 0)]);
        poison.attempt_begins(false);
        poison.passed(CheckpointId(8), HERE, &[4, 5]);
        poison.passed(CheckpointId(9), HERE, &[4, 5, 6]);
        assert_eq!(rows(&poison).len(), 3, "until it is committed");
        poison.committed(CheckpointId(8));
        assert_eq!(rows(&poison), [(6, 0)]);
        poison.attempt_begins(false);
        poison.committed(CheckpointId(9));
        assert_eq!(rows(&poison), [(6, 0)], "answers of an earlier attempt count no more");
        poison.committed(CheckpointId(10));
        poison.committed(CheckpointId(11));
        assert_eq!(poison.suspect_rows(), [], "three clean checkpoints");
        assert!(poison.killed(HERE, FIRST, &[1], "it".to_owned()));
        poison.attempt_begins(true);
        assert_eq!(poison.suspect_rows(), [], "another plan");
    }

    /// The kill was forgotten, and cost one more restart.
    #[test]
    fn commit_that_was_under_way_at_the_kill_clears_nobody() {
        let mut poison = PoisonRecords::default();
        (1..=5).for_each(|checkpoint| poison.committed(CheckpointId(checkpoint)));
        assert!(poison.killed(HERE, FIRST, &[4, 5], "it".to_owned()));
        poison.committed(CheckpointId(6));
        assert_eq!(poison.suspect_rows().len(), 1);
    }

    #[test]
    fn deaths_that_no_row_explains_are_given_up() {
        let mut poison = PoisonRecords::default();
        let verdicts: Vec<bool> =
            (0..8).map(|_| poison.killed(HERE, FIRST, &[1, 2], "it".to_owned())).collect();
        assert_eq!(verdicts, [true, true, true, true, true, true, false, false]);
    }

    #[test]
    fn poison_records_of_many_subtasks_are_all_found() {
        let mut poison = PoisonRecords::default();
        for subtask in (0..8).cycle().take(3 * 8) {
            assert!(poison.killed(HERE, SubtaskIndex(subtask), &[subtask.into()], "it".to_owned()));
        }
        assert_eq!(poison.set_aside_count(), 8);
    }

    proptest! {
        #[test]
        fn killers_are_found_whatever_the_batches(
            stream in prop::collection::vec(0..30u64, 1..60),
            killers in prop::collection::btree_set(0..60usize, 0..4),
            batch in 1..20usize,
        ) {
            let aside = attempts(&stream, batch, |at| killers.contains(&at), 400).expect("it gets through");
            let real: Vec<usize> = killers.into_iter().filter(|at| *at < stream.len()).collect();
            prop_assert!(real.iter().all(|at| aside.contains(at)));
            // Nothing is set aside but rows like a killer's, in front of it.
            prop_assert!(
                aside
                    .iter()
                    .all(|at| real.iter().any(|killer| at <= killer && stream[*at] == stream[*killer]))
            );
        }
    }
}
