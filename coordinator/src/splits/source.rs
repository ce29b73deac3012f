//! The splits of one source during an attempt: assigned, discovered and finished ones. Pure.

use std::collections::BTreeMap;

use weir_checkpoint::{OperatorState, SplitState};
use weir_core::planted::{self, planted};
use weir_core::{SplitIndex, SubtaskIndex, Value};
use weir_operator_api::Split;

use super::assign::deal;

/// The splits of one source in an attempt.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SourceSplits {
    /// Unfinished splits, in order, with their positions at the start of the attempt.
    pub open: Vec<Split>,
    /// Splits that earlier attempts have finished.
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
        let open = self.open.iter().map(|split| split.index.0);
        let finished = self.finished.iter().map(|split| split.index.0);
        let used = open.chain(finished).chain(self.found.iter().map(|found| found.split.index.0)).max();
        used.map_or(0, |used| used + 1)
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

    /// A checkpoint contains these splits of the source, so its subtasks have them. Some may come from an
    /// earlier coordinator whose tasks were adopted.
    pub fn taken(&mut self, source: &OperatorState) {
        let (next, may_be_more) = (self.next_index(), std::mem::take(&mut self.may_be_more));
        for subtask in &source.subtasks {
            for held in &subtask.splits {
                if let Some(found) = self.found.iter_mut().find(|found| found.split.index == held.index) {
                    found.is_taken = true;
                } else if may_be_more && held.index.0 >= next {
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
        let owner_of = |split: &Split| owners.get(&split.index).copied();
        let own =
            |subtask| self.open.iter().filter(move |split| owner_of(split) == Some(SubtaskIndex(subtask)));
        (0..parallelism).map(|subtask| own(subtask).cloned().collect()).collect()
    }
}
