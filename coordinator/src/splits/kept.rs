//! The splits of an attempt in the metadata of the job. With them the next coordinator can build checkpoints
//! of adopted tasks. Pure.
//!
//! The format is that of the splits of a task in a checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use weir_checkpoint::{CheckpointError, OperatorTaskState, SplitState, SubtaskState, TaskState};
use weir_connector_api::Split;
use weir_core::{OperatorUid, SubtaskIndex};
use weir_graph::JobPlan;

use super::source::SourceSplits;

/// Encodes the splits of all sources of `plan`, as they are assigned.
///
/// **Errors**: `Malformed` for a split description that cannot be stored in a checkpoint.
pub(crate) fn encode(
    splits: &BTreeMap<OperatorUid, SourceSplits>,
    plan: &JobPlan,
) -> Result<Bytes, CheckpointError> {
    let mut operators = Vec::new();
    for vertex in &plan.vertices {
        for source in vertex.operators.iter().filter_map(|operator| splits.get_key_value(&operator.uid)) {
            for (subtask, share) in (0..).zip(source.1.shares(vertex.parallelism)) {
                let mut state = SubtaskState::new(SubtaskIndex(subtask));
                state.splits = share.iter().map(open).collect();
                if subtask == 0 {
                    state.splits.extend(source.1.finished.iter().cloned());
                }
                operators.push(OperatorTaskState { uid: source.0.clone(), state });
            }
        }
    }
    TaskState { operators }.encode()
}

/// Decodes what [`encode`] has written.
///
/// **Errors**: as of any part of a checkpoint.
pub(crate) fn decode(bytes: &[u8]) -> Result<BTreeMap<OperatorUid, SourceSplits>, CheckpointError> {
    let mut splits: BTreeMap<OperatorUid, SourceSplits> = BTreeMap::new();
    for OperatorTaskState { uid, state } in TaskState::decode(bytes, "splits of an attempt")?.operators {
        let source = splits.entry(uid).or_default();
        let owners = source.owners.get_or_insert_default();
        for split in state.splits {
            if split.is_finished {
                source.finished.push(split);
            } else {
                owners.insert(split.index, state.subtask_index);
                let SplitState { index, description, position, .. } = split;
                source.open.push(Split { index, description, position });
            }
        }
    }
    splits.values_mut().for_each(|source| source.open.sort_by_key(|split| split.index));
    Ok(splits)
}

fn open(split: &Split) -> SplitState {
    SplitState {
        index: split.index,
        description: split.description.clone(),
        position: split.position.clone(),
        is_finished: false,
    }
}
