//! From the answers of all tasks to a manifest, and from a manifest to what is published. Pure; the master
//! writes the manifest (create-if-absent), then the pointer to it, and only then publishes.
//!
//! An operator that runs in two phases has one uid and two states; the one before the exchange is kept under
//! [`state_uid`], so that every state of a manifest has its own name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use weir_checkpoint::output::{decode_sections, encode_sections};
use weir_checkpoint::{
    CheckpointKind, Incarnation, Manifest, OperatorState, OperatorTaskState, OutputState, SplitState,
    SubtaskState,
};
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, EventTime, FencingToken, JobId, OperatorUid, SubtaskIndex};
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, Phase, PlannedOperator};
use weir_proto::convert;
use weir_proto::v1::{Committable, CommittedCut};

use super::failure::{CheckpointFailure, task_name};
use super::pending::TaskAnswer;
use crate::splits::source::SourceSplits;
use crate::states::TaskKey;

/// Suffix for the uid of the part before the exchange. No uid of a user can end like this.
const LOCAL_SUFFIX: &str = "~local";

/// The name of an operator's state in a manifest.
pub fn state_uid(operator: &PlannedOperator) -> OperatorUid {
    match operator.phase {
        Phase::Local => local_uid(&operator.uid),
        Phase::Whole | Phase::Final => operator.uid.clone(),
    }
}

/// The name of the state of the part of `uid` before its exchange.
pub fn local_uid(uid: &OperatorUid) -> OperatorUid {
    OperatorUid(format!("{uid}{LOCAL_SUFFIX}"))
}

/// Whether a state of a manifest is that of a part before an exchange: it comes and goes with the
/// parallelism.
pub fn is_local(uid: &OperatorUid) -> bool {
    uid.as_str().ends_with(LOCAL_SUFFIX)
}

/// The part of a manifest that does not come from tasks.
#[derive(Clone, Debug)]
pub struct ManifestHeading {
    /// The job.
    pub job: JobId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its present attempt.
    pub token: FencingToken,
    /// The submitted graph, encoded.
    pub graph: Bytes,
    /// Id of the checkpoint.
    pub checkpoint: CheckpointId,
    /// Checkpoint or savepoint.
    pub kind: CheckpointKind,
    /// Wall time, milliseconds since 1970-01-01 UTC.
    pub created_unix_ms: i64,
}

/// Builds a manifest from the answers of all tasks. `splits` are those of the attempt; `None` at the end of a
/// job, when all splits are finished.
///
/// **Errors**: an answer that lacks an operator's subtask or a split, or contains one of another task;
/// answers that are not one consistent cut. A restore would lose records, or read them twice.
pub fn manifest(
    heading: ManifestHeading,
    plan: &JobPlan,
    mut answers: BTreeMap<TaskKey, TaskAnswer>,
    splits: Option<&BTreeMap<OperatorUid, SourceSplits>>,
) -> Result<Manifest, CheckpointFailure> {
    let mut operators = Vec::new();
    for vertex in &plan.vertices {
        let mut of_vertex: Vec<OperatorState> =
            vertex.operators.iter().map(|o| empty(o, vertex.parallelism)).collect();
        for subtask in 0..vertex.parallelism {
            let task = TaskKey::new(vertex.id.0, subtask);
            let named = |reason: String| CheckpointFailure::Invalid {
                reason: format!("{} answered wrongly: {reason}", task_name(&vertex.name, task)),
            };
            let answer = answers.remove(&task).ok_or_else(|| named("it did not answer".to_owned()))?;
            let states = by_operator(&vertex.operators, answer, task.subtask).map_err(named)?;
            for (operator, state) in of_vertex.iter_mut().zip(states) {
                operator.subtasks.push(state);
            }
        }
        for (operator, state) in vertex.operators.iter().zip(&mut of_vertex) {
            if let (PlannedRole::Source, Some(splits)) = (operator.role, splits) {
                let splits = splits.get(&operator.uid).cloned().unwrap_or_default();
                let checked = place_splits(state, &splits).and_then(|()| check_cut(state));
                checked.map_err(|reason| CheckpointFailure::Invalid { reason })?;
            }
        }
        operators.append(&mut of_vertex);
    }
    Ok(Manifest {
        job: heading.job,
        job_name: plan.name.clone(),
        incarnation: heading.incarnation,
        checkpoint: heading.checkpoint,
        kind: heading.kind,
        attempt: heading.token,
        created_unix_ms: heading.created_unix_ms,
        key_group_count: plan.options.key_group_count,
        graph: heading.graph,
        operators,
        packing: None,
    })
}

fn empty(operator: &PlannedOperator, parallelism: u32) -> OperatorState {
    OperatorState { uid: state_uid(operator), kind: operator.kind.clone(), parallelism, subtasks: Vec::new() }
}

/// The states of a task in the order of its chain. An operator without an entry has an empty state.
fn by_operator(
    chain: &[PlannedOperator],
    answer: TaskAnswer,
    subtask: SubtaskIndex,
) -> Result<Vec<SubtaskState>, String> {
    let mut states: BTreeMap<OperatorUid, SubtaskState> = BTreeMap::new();
    for OperatorTaskState { uid, state } in answer.state.operators {
        if state.subtask_index != subtask {
            return Err(format!("its state of '{uid}' is of subtask {}", state.subtask_index));
        }
        if !chain.iter().any(|operator| operator.uid == uid) {
            return Err(format!("it has no operator '{uid}'"));
        }
        if states.insert(uid.clone(), state).is_some() {
            return Err(format!("it gives the state of '{uid}' twice"));
        }
    }
    let state = |operator: &PlannedOperator| {
        let state = states.remove(&operator.uid).unwrap_or_else(|| SubtaskState::new(subtask));
        SubtaskState { has_ended: state.has_ended || answer.is_final, ..state }
    };
    Ok(chain.iter().map(state).collect())
}

/// Checks that a source is part of the cut: it has sent the barrier, or the last watermark. One that was
/// stopped before either has positions, but the operators behind it have ended and dropped what it read.
fn check_cut(source: &OperatorState) -> Result<(), String> {
    let is_stopped = |subtask: &&SubtaskState| subtask.has_ended && subtask.watermark_in < EventTime::MAX;
    match source.subtasks.iter().find(is_stopped) {
        Some(subtask) if !planted(planted::CHECKPOINT_OUTLIVES_STOP) => Err(format!(
            "subtask {} of source '{}' was stopped before the barrier, so the state is no consistent cut",
            subtask.subtask_index, source.uid
        )),
        _ => Ok(()),
    }
}

/// Checks that each subtask has reported the positions of exactly its own splits, and adds finished splits.
fn place_splits(source: &mut OperatorState, splits: &SourceSplits) -> Result<(), String> {
    let uid = source.uid.clone();
    let mut found = splits.found_by_owner();
    let (mut claimed, is_inherited) = (BTreeSet::new(), splits.inherited());
    for (share, subtask) in splits.shares(source.parallelism).iter().zip(&mut source.subtasks) {
        let index = subtask.subtask_index;
        let mut reported: BTreeMap<_, SplitState> =
            subtask.splits.drain(..).map(|split| (split.index, split)).collect();
        for split in share {
            let Some(state) = reported.remove(&split.index) else {
                return Err(format!(
                    "subtask {index} of source '{uid}' has not reported its position in split {}",
                    split.index
                ));
            };
            subtask.splits.push(SplitState { description: split.description.clone(), ..state });
        }
        for found in found.remove(&index).unwrap_or_default() {
            match reported.remove(&found.split.index) {
                Some(state) => subtask.splits.push(state),
                None if found.is_taken => {
                    return Err(format!(
                        "subtask {index} of source '{uid}' has lost split {}",
                        found.split.index
                    ));
                }
                None => {}
            }
        }
        let (dealt, unknown): (Vec<_>, Vec<_>) =
            reported.into_values().partition(|split| !is_inherited(split.index));
        let twice = unknown.iter().find(|split| !claimed.insert(split.index)).map(|split| split.index);
        subtask.splits.extend(unknown);
        if let Some(foreign) = dealt.first().map(|split| split.index).or(twice) {
            return Err(format!(
                "subtask {index} of source '{uid}' has reported split {foreign}, which is not its own"
            ));
        }
    }
    if let Some(first) = source.subtasks.first_mut() {
        first.splits.extend(splits.finished.iter().cloned());
        first.splits.sort_by_key(|split| split.index);
    }
    Ok(())
}

/// The prepared output of a sink subtask, as it is sent to workers.
pub fn wire_output(sink: &OperatorUid, subtask: &SubtaskState) -> Vec<Committable> {
    let wire = |output: &OutputState| Committable {
        checkpoint_id: output.checkpoint.0,
        sequence: output.sequence,
        sections: encode_sections(&output.sections).to_vec(),
        ..convert::committable_to_proto(sink, subtask.subtask_index, &output.description)
    };
    subtask.committables.iter().map(wire).collect()
}

/// Reads prepared output in the report of a task.
///
/// **Errors**: why it cannot be read.
pub fn read_output(committable: &Committable) -> Result<(OperatorUid, OutputState), String> {
    let (uid, _, description) =
        convert::committable_from_proto(committable.clone()).map_err(|error| error.to_string())?;
    let sections =
        decode_sections(&committable.sections, "prepared output").map_err(|error| error.to_string())?;
    let (checkpoint, sequence) = (CheckpointId(committable.checkpoint_id), committable.sequence);
    Ok((uid, OutputState { checkpoint, sequence, description, sections }))
}

/// The name of what a manifest commits.
pub fn cut_of(manifest: &Manifest) -> CommittedCut {
    CommittedCut {
        incarnation: manifest.incarnation.to_string(),
        attempt: Some(convert::token_to_proto(manifest.job, manifest.attempt)),
        checkpoint_id: manifest.checkpoint.0,
    }
}

/// What a manifest commits, by sink, in the order of subtasks.
pub fn committables(manifest: &Manifest) -> BTreeMap<OperatorUid, Vec<Committable>> {
    let mut by_sink = BTreeMap::new();
    for operator in &manifest.operators {
        let of_subtask = |subtask: &SubtaskState| wire_output(&operator.uid, subtask);
        let all: Vec<Committable> = operator.subtasks.iter().flat_map(of_subtask).collect();
        if !all.is_empty() {
            by_sink.insert(operator.uid.clone(), all);
        }
    }
    by_sink
}

/// Output that was prepared for failed checkpoints. It is discarded if the job ends without another commit. A
/// task repeats all unconfirmed output in every answer, so only its newest answer is kept. When all answers
/// were kept, this grew with the square of the output while the store was unavailable.
#[derive(Debug, Default)]
pub(crate) struct UncommittedOutput {
    by_place: BTreeMap<(OperatorUid, SubtaskIndex), Vec<Committable>>,
}

impl UncommittedOutput {
    /// A checkpoint with these answers has failed.
    pub(crate) fn failed<'a>(&mut self, answers: impl Iterator<Item = (&'a OperatorUid, &'a SubtaskState)>) {
        for (uid, state) in answers {
            let output = wire_output(uid, state);
            let place = (uid.clone(), state.subtask_index);
            if planted(planted::UNCOMMITTED_ADDED_AGAIN) {
                self.by_place.entry(place).or_default().extend(output);
                continue;
            }
            match output.is_empty() {
                true => self.by_place.remove(&place),
                false => self.by_place.insert(place, output),
            };
        }
    }

    /// A checkpoint has committed everything, or another attempt begins without it.
    pub(crate) fn clear(&mut self) {
        self.by_place.clear();
    }

    /// Takes all of it out.
    pub(crate) fn take(&mut self) -> Vec<Committable> {
        std::mem::take(&mut self.by_place).into_values().flatten().collect()
    }
}

/// Whether every task of the manifest has finished, so that only output is left to be published.
pub fn is_final(manifest: &Manifest) -> bool {
    manifest.operators.iter().flat_map(|operator| &operator.subtasks).all(|subtask| subtask.has_ended)
}

/// Removes the output that `committed` has committed from the final state of a task. Returns whether there
/// was some.
pub(crate) fn forget_committed(
    answer: &mut weir_checkpoint::TaskState,
    task: TaskKey,
    committed: &Manifest,
) -> bool {
    let mut has_less = false;
    let operators: BTreeMap<&OperatorUid, &OperatorState> =
        committed.operators.iter().map(|operator| (&operator.uid, operator)).collect();
    for operator in &mut answer.operators {
        let there = operators.get(&operator.uid).and_then(|state| state.subtasks.get(task.subtask.index()));
        if let Some(there) = there {
            let before = operator.state.committables.len();
            operator.state.committables.retain(|committable| !there.committables.contains(committable));
            has_less |= operator.state.committables.len() < before;
        }
    }
    has_less
}

/// The committables without duplicates.
pub(crate) fn distinct(committables: Vec<Committable>) -> Vec<Committable> {
    if planted(planted::UNCOMMITTED_ADDED_AGAIN) {
        return committables;
    }
    let mut kept: Vec<Committable> = Vec::new();
    let mut places = BTreeSet::new();
    for committable in committables {
        let place = (committable.operator.clone(), committable.subtask_index);
        if places.insert(place) || !kept.contains(&committable) {
            kept.push(committable);
        }
    }
    kept
}

#[cfg(test)]
pub(crate) mod tests;
