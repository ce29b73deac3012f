//! The splits of one source during an attempt: assigned, discovered and finished ones. Pure.

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::{OperatorState, SplitState, SubtaskState};
use weir_connector_api::Split;
use weir_core::planted::{self, planted};
use weir_core::{SplitIndex, SubtaskIndex, Value};

use super::assign::deal;

/// The splits of one source in an attempt.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SourceSplits {
    /// Unfinished splits, in order, with their positions at the start of their tasks.
    pub open: Vec<Split>,
    /// Splits that earlier tasks have finished.
    pub finished: Vec<SplitState>,
    /// The subtask of each open split, if every subtask continues with its own. Otherwise they are assigned
    /// again.
    pub owners: Option<BTreeMap<SplitIndex, SubtaskIndex>>,
    /// Splits that were discovered during the attempt, in order.
    pub found: Vec<FoundSplit>,
    /// Whether the tasks may have more splits, which an earlier coordinator discovered. Their next answers
    /// tell.
    pub may_be_more: bool,
}

/// A split that was discovered during an attempt.
#[derive(Clone, PartialEq, Debug)]
pub struct FoundSplit {
    /// Its subtask.
    pub owner: SubtaskIndex,
    /// The split, from its beginning.
    pub split: Split,
    /// Whether its subtask has confirmed it in a checkpoint. Until then it is sent again. A checkpoint
    /// without it is right too: an attempt that restores it discovers the split again.
    pub is_taken: bool,
}

impl SourceSplits {
    /// The descriptions of all known splits.
    pub fn descriptions(&self) -> Vec<Value> {
        let open = self.open.iter().map(|split| &split.description);
        let finished = self.finished.iter().map(|split| &split.description);
        open.chain(finished).chain(self.found.iter().map(|found| &found.split.description)).cloned().collect()
    }

    /// The lowest index that was not used yet.
    pub fn next_index(&self) -> u32 {
        self.indexes().max().map_or(0, |used| used.0 + 1)
    }

    fn indexes(&self) -> impl Iterator<Item = SplitIndex> {
        let open = self.open.iter().map(|split| split.index);
        let finished = self.finished.iter().map(|split| split.index);
        open.chain(finished).chain(self.found.iter().map(|found| found.split.index))
    }

    /// Tells whether a split may be one that an earlier coordinator has discovered. Its index can be less
    /// than known ones: the splits of a subtask that restarts alone are written down, and not the others.
    pub fn inherited(&self) -> impl Fn(SplitIndex) -> bool + use<> {
        let known: Option<BTreeSet<SplitIndex>> = self.may_be_more.then(|| self.indexes().collect());
        move |index| known.as_ref().is_some_and(|known| !known.contains(&index))
    }

    /// One subtask goes back to this state, from a checkpoint of the attempt. No split changes its subtask.
    /// Those that it got after the checkpoint are read from their beginning.
    pub fn rewind(&mut self, state: &SubtaskState, parallelism: u32) {
        let subtask = state.subtask_index;
        let mut owners = self.owners.take().unwrap_or_else(|| {
            let shares = (0..).map(SubtaskIndex).zip(deal(&self.open, parallelism));
            shares
                .flat_map(|(owner, share)| share.into_iter().map(move |split| (split.index, owner)))
                .collect()
        });
        let is_own = |split: &mut Split| owners.get(&split.index) == Some(&subtask);
        let mut own: Vec<Split> = self.open.extract_if(.., is_own).collect();
        own.extend(self.found.extract_if(.., |found| found.owner == subtask).map(|found| found.split));
        let saved: BTreeMap<_, _> = state.splits.iter().map(|split| (split.index, split)).collect();
        for split in own {
            owners.insert(split.index, subtask);
            match saved.get(&split.index).copied() {
                Some(saved) if saved.is_finished => self.finished.push(saved.clone()),
                Some(saved) => self.open.push(Split { position: saved.position.clone(), ..split }),
                None => self.open.push(split),
            }
        }
        self.open.sort_by_key(|split| split.index);
        self.owners = Some(owners);
    }

    /// Adds discovered splits with new indices, and assigns them to subtasks.
    pub fn add(&mut self, descriptions: Vec<Value>, parallelism: u32) {
        for (index, description) in (self.next_index()..).zip(descriptions) {
            let split = Split { index: SplitIndex(index), description, position: None };
            self.found.push(FoundSplit {
                owner: SubtaskIndex(index % parallelism.max(1)),
                split,
                is_taken: false,
            });
        }
    }

    /// Adds splits that were discovered before the tasks start, so that they start with them.
    pub fn add_open(&mut self, descriptions: Vec<Value>, parallelism: u32) {
        for (index, description) in (self.next_index()..).zip(descriptions) {
            self.open.push(Split { index: SplitIndex(index), description, position: None });
            if let Some(owners) = &mut self.owners {
                owners.insert(SplitIndex(index), SubtaskIndex(index % parallelism.max(1)));
            }
        }
    }

    /// Replaces restored splits by those that `divide` describes, unless each has to stay in its subtask.
    pub fn redivide(&mut self, divide: impl FnOnce(&[Split]) -> Option<Vec<Value>>) {
        if self.owners.is_none()
            && let Some(descriptions) = divide(&self.open)
        {
            self.open.clear();
            self.add_open(descriptions, 1);
        }
    }

    /// A checkpoint contains these splits of the source, so its subtasks have them. Some may come from an
    /// earlier coordinator whose tasks were adopted.
    pub fn taken(&mut self, source: &OperatorState) {
        let is_inherited = self.inherited();
        self.may_be_more = false;
        let mut places: BTreeMap<SplitIndex, usize> =
            self.found.iter().enumerate().map(|(at, found)| (found.split.index, at)).collect();
        for subtask in &source.subtasks {
            for held in &subtask.splits {
                if let Some(at) = places.get(&held.index) {
                    self.found[*at].is_taken = true;
                } else if is_inherited(held.index) {
                    places.insert(held.index, self.found.len());
                    let split =
                        Split { index: held.index, description: held.description.clone(), position: None };
                    self.found.push(FoundSplit { owner: subtask.subtask_index, split, is_taken: true });
                }
            }
        }
    }

    /// The open splits of each of `parallelism` subtasks, each in natural order.
    pub fn shares(&self, parallelism: u32) -> Vec<Vec<Split>> {
        if planted(planted::SPLIT_OWNERS_IGNORED) && self.open.iter().any(|split| split.position.is_some()) {
            return vec![self.open.clone(); parallelism as usize];
        }
        let Some(owners) = &self.owners else { return deal(&self.open, parallelism) };
        let mut shares = vec![Vec::new(); parallelism as usize];
        for split in &self.open {
            if let Some(share) = owners.get(&split.index).and_then(|owner| shares.get_mut(owner.index())) {
                share.push(split.clone());
            }
        }
        shares
    }

    /// The discovered splits of each subtask that has some, in order.
    pub(crate) fn found_by_owner(&self) -> BTreeMap<SubtaskIndex, Vec<&FoundSplit>> {
        let mut by_owner: BTreeMap<SubtaskIndex, Vec<&FoundSplit>> = BTreeMap::new();
        self.found.iter().for_each(|found| by_owner.entry(found.owner).or_default().push(found));
        by_owner
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_are_divided_anew_unless_their_rows_are_in_flight() {
        for (owners, count) in [(None, 3), (Some(BTreeMap::new()), 1)] {
            let mut splits = SourceSplits { owners, ..Default::default() };
            splits.add_open(vec![Value::Null], 1);
            splits.redivide(|_| Some(vec![Value::Null; 3]));
            assert_eq!((splits.open.len(), splits.next_index()), (count as usize, count));
        }
    }

    #[test]
    fn splits_added_before_the_start_get_a_subtask_and_move_no_other() {
        let split = |index| Split { index: SplitIndex(index), description: Value::Null, position: None };
        let owned = BTreeMap::from([(SplitIndex(0), SubtaskIndex(1)), (SplitIndex(1), SubtaskIndex(1))]);
        for (owners, expected) in [(None, [vec![0, 2], vec![1, 3]]), (Some(owned), [vec![2], vec![0, 1, 3]])]
        {
            let mut splits = SourceSplits { open: vec![split(0), split(1)], owners, ..Default::default() };
            splits.add_open(vec![Value::Null; 2], 2);
            let indexes = |share: Vec<Split>| share.iter().map(|split| split.index.0).collect::<Vec<_>>();
            assert_eq!(splits.shares(2).into_iter().map(indexes).collect::<Vec<_>>(), expected);
        }
    }
}
