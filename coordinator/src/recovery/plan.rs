//! Assigns the state in a manifest to the tasks of a plan, at any parallelism. Pure.
//!
//! ```text
//! keyed rows     the subtask that owns their key groups       (c4: one owner)
//! splits         assigned again, each to one subtask, with its position (finished ones to nobody)
//! shared rows    every subtask, which takes what is its own (`heirs.rs` leaves out what none can miss)
//! sink states    as the sink divides them, else to all        (c5: it decides what to take)
//! watermarks     with the key groups, else the least of all   (what has fired stays fired, late stays late)
//! counters       their sum, to subtask 0
//! ```
//! A manifest with in-flight data (an unaligned checkpoint) restores each task exactly as it was: its
//! watermarks, its splits, and the in-flight data of its channels. That needs the same tasks and edges:
//! in-flight data may be partial results that another plan cannot use. Another plan gets its state through
//! one aligned checkpoint of the old one ([`fits`]; `job/plans.rs`).

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::{
    INPUT_END_TABLE, Manifest, OperatorState, OperatorTaskState, SplitState, SubtaskState, TaskState,
};
use weir_connector_api::division::Shares;
use weir_connector_api::{SinkState, Split};
use weir_core::{Changes, CheckpointId, OperatorUid, Problem, SubtaskIndex};
use weir_graph::descriptor::CHANGELOG;
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::NO_SUCH_UID;
use weir_graph::{JobPlan, Phase, PlannedOperator, Vertex};

use super::heirs::{Heir, Sharing, SplitMoves, heirs};
use super::migrate;
use super::watermarks::Watermarks;
use crate::checkpoint::complete::{is_local, local_uid, state_uid};
use crate::splits::source::SourceSplits;
use crate::states::TaskKey;

/// What happens to state that no operator of the plan takes (Flink: `--allowNonRestoredState`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnclaimedState {
    /// It is a problem.
    Refused,
    /// It is left out, because the user allowed that.
    LeftOut,
}

/// The state of a checkpoint, assigned to tasks.
#[derive(Clone, PartialEq, Debug)]
pub struct RestoredState {
    /// The checkpoint.
    pub checkpoint: CheckpointId,
    /// Splits of the sources the manifest knows.
    pub splits: BTreeMap<OperatorUid, SourceSplits>,
    /// State of every task that has some.
    pub tasks: BTreeMap<TaskKey, TaskState>,
}

/// Assigns the state in a manifest to the tasks of `plan`. A sink in `divided` has shares for each subtask.
///
/// **Errors**: another number of key groups, an operator of another kind, state that nobody takes (unless it
/// is to be left out): all of them, with the operator's name.
pub fn restore(
    manifest: &Manifest,
    plan: &JobPlan,
    unclaimed: UnclaimedState,
    divided: &BTreeMap<OperatorUid, Shares>,
) -> Result<RestoredState, Vec<Problem>> {
    let manifest: &Manifest = &migrate::for_plan(manifest, plan);
    let states: BTreeMap<&OperatorUid, &OperatorState> =
        manifest.operators.iter().map(|operator| (&operator.uid, operator)).collect();
    let mut problems = problems(manifest, plan, &states, unclaimed);
    problems.extend((!fits(manifest, plan)).then(in_flight_problem));
    if !problems.is_empty() {
        return Err(problems);
    }
    let is_unaligned = manifest.is_unaligned();
    let mut restored =
        RestoredState { checkpoint: manifest.checkpoint, splits: BTreeMap::new(), tasks: BTreeMap::new() };
    for vertex in &plan.vertices {
        let mut moves = None;
        for operator in &vertex.operators {
            let uid = state_uid(operator);
            let Some(state) = states.get(&uid).copied() else {
                // The part before an exchange is new, because the exchange is new. It gets the watermark of
                // its other part.
                let other = states.get(&operator.uid).copied().filter(|_| operator.phase == Phase::Local);
                other.inspect(|other| restored.give_all(vertex, operator, &Watermarks::before(other)));
                continue;
            };
            let splits = source_splits(state, is_unaligned);
            let shares = splits.shares(vertex.parallelism);
            let is_timed_by_key = operator.timed_keys().is_some() && Watermarks::are_kept_by_key_group(state);
            let (least, has_ended) =
                (Watermarks::least(state), state.subtasks.iter().all(|old| old.has_ended));
            let sharing = match operator.role {
                PlannedRole::Operator => Sharing::Sets(moves.as_ref()),
                _ => divided.get(&uid).map_or(Sharing::Opaque, Sharing::Divided),
            };
            let heirs = heirs(state, (vertex.parallelism, manifest.key_group_count), sharing);
            for ((subtask, share), Heir { range, parts }) in (0..vertex.parallelism).zip(&shares).zip(heirs) {
                let own = state.subtasks.get(subtask as usize).filter(|_| is_unaligned);
                let watermarks = match own {
                    Some(own) => Watermarks::own(own),
                    None if is_timed_by_key => Watermarks::of_range(state, range, manifest.key_group_count),
                    None => least.clone(),
                };
                let part = |(old, sink_states, tables): (&SubtaskState, _, _)| SubtaskState {
                    has_ended,
                    tables,
                    sink_states,
                    ..watermarks.state(old.subtask_index)
                };
                let mut parts: Vec<SubtaskState> = parts.into_iter().map(part).collect();
                if let Some(first) = parts.first_mut() {
                    first.ahead = watermarks.ahead;
                    first.channels = own.map(|own| own.channels.clone()).unwrap_or_default();
                    first.splits = share.iter().map(split_state).collect();
                    if subtask == 0 {
                        first.counters = counters(state, lost_part(operator, plan, &states));
                    }
                }
                restored.give(TaskKey::new(vertex.id.0, subtask), operator, parts);
            }
            if operator.role == PlannedRole::Source {
                moves = Some(SplitMoves::new(state, &shares));
                restored.splits.insert(operator.uid.clone(), splits);
            }
        }
    }
    Ok(restored)
}

/// The plain values that the subtasks of a sink have saved.
pub fn sink_values(manifest: &Manifest, sink: &PlannedOperator) -> Vec<SinkState> {
    let before = manifest.operators.iter().filter(|state| state.uid == sink.uid && state.kind == sink.kind);
    let values = |state: &SubtaskState| SinkState {
        subtask: state.subtask_index,
        values: state.sink_states.clone(),
        tables: Vec::new(),
    };
    before.flat_map(|state| &state.subtasks).map(values).collect()
}

/// The same for a sink with so many `slots`, without the subtasks beyond them that have left nothing to
/// publish. A sink that wrote at once may have had any parallelism.
pub fn sink_values_for_slots(manifest: &Manifest, sink: &PlannedOperator, slots: u32) -> Vec<SinkState> {
    let before = manifest.operators.iter().filter(|state| state.uid == sink.uid);
    let with_output = before.flat_map(|state| &state.subtasks).filter(|of| !of.committables.is_empty());
    let with_output = BTreeSet::from_iter(with_output.map(|of| of.subtask_index.0));
    let mut saved = sink_values(manifest, sink);
    saved.retain(|of| of.subtask.0 < slots || !of.values.is_empty() || with_output.contains(&of.subtask.0));
    saved
}

/// The state of tasks that go back to a checkpoint of their own attempt while others run on. Each gets what
/// it had, and nothing of other subtasks, which still have theirs. Their `splits` go back too.
pub fn restore_alone(
    manifest: &Manifest,
    plan: &JobPlan,
    tasks: &BTreeSet<TaskKey>,
    splits: &mut BTreeMap<OperatorUid, SourceSplits>,
) -> BTreeMap<TaskKey, TaskState> {
    let mut restored: BTreeMap<TaskKey, TaskState> = BTreeMap::new();
    for task in tasks {
        let vertex = &plan.vertices[task.vertex.index()];
        for operator in &vertex.operators {
            let uid = state_uid(operator);
            let all = manifest.operators.iter().find(|state| state.uid == uid);
            let own = all.and_then(|all| all.subtasks.get(task.subtask.index()));
            let own = own.expect("a checkpoint has all tasks of its attempt");
            if let Some(splits) = splits.get_mut(&uid) {
                splits.rewind(own, vertex.parallelism);
            }
            // Its output is published before, and its splits come with the order to deploy.
            let mut state = SubtaskState { committables: Vec::new(), splits: Vec::new(), ..own.clone() };
            state.tables.retain(|table| !table.sections.is_empty());
            let operators = &mut restored.entry(*task).or_default().operators;
            operators.push(OperatorTaskState { uid: operator.uid.clone(), state });
        }
    }
    restored
}

/// Checks that `plan` can restore the manifest, at once or after in-flight data was processed. Returns the
/// sources in the manifest.
///
/// **Errors**: as [`restore`], but for what is in flight.
pub fn check(
    manifest: &Manifest,
    plan: &JobPlan,
    unclaimed: UnclaimedState,
) -> Result<BTreeSet<OperatorUid>, Vec<Problem>> {
    let states: BTreeMap<&OperatorUid, &OperatorState> =
        manifest.operators.iter().map(|operator| (&operator.uid, operator)).collect();
    let problems = problems(manifest, plan, &states, unclaimed);
    if !problems.is_empty() {
        return Err(problems);
    }
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let sources = operators.filter(|operator| operator.role == PlannedRole::Source);
    Ok(sources.map(|source| source.uid.clone()).filter(|uid| states.contains_key(uid)).collect())
}

impl RestoredState {
    fn give_all(&mut self, vertex: &Vertex, operator: &PlannedOperator, watermarks: &Watermarks) {
        for subtask in 0..vertex.parallelism {
            self.give(
                TaskKey::new(vertex.id.0, subtask),
                operator,
                vec![watermarks.state(SubtaskIndex(subtask))],
            );
        }
    }

    fn give(&mut self, task: TaskKey, operator: &PlannedOperator, parts: Vec<SubtaskState>) {
        let operators = &mut self.tasks.entry(task).or_default().operators;
        operators
            .extend(parts.into_iter().map(|state| OperatorTaskState { uid: operator.uid.clone(), state }));
    }
}

fn in_flight_problem() -> Problem {
    let reason = "the checkpoint has rows in flight and was taken with other tasks or edges; run the job as \
                  it was and take a savepoint";
    let (operator, field) = (String::new(), "fromSavepoint".to_owned());
    Problem { operator, field, reason: reason.to_owned(), nearest: None }
}

fn problems(
    manifest: &Manifest,
    plan: &JobPlan,
    states: &BTreeMap<&OperatorUid, &OperatorState>,
    unclaimed: UnclaimedState,
) -> Vec<Problem> {
    let problem = |operator: &str, field: &str, reason: String| Problem {
        operator: operator.to_owned(),
        field: field.to_owned(),
        reason,
        nearest: None,
    };
    let mut problems = Vec::new();
    let (had, has) = (manifest.key_group_count, plan.options.key_group_count);
    if had != has {
        let reason = format!(
            "the checkpoint has {had} key groups, the job {has}: the number is fixed for the life of a job"
        );
        problems.push(problem("", "pipeline.max-parallelism", reason));
    }
    let mut claimed = BTreeSet::new();
    for operator in plan.vertices.iter().flat_map(|vertex| &vertex.operators) {
        let uid = state_uid(operator);
        if let Some(state) = states.get(&uid)
            && state.kind != operator.kind
        {
            let reason = format!(
                "the checkpoint has a '{}' under this uid, the job a '{}'",
                state.kind, operator.kind
            );
            problems.push(problem(operator.uid.as_str(), "kind", reason));
        }
        claimed.insert(uid);
    }
    claimed.extend(needless_changelogs(plan, states));
    let is_lost =
        |state: &&OperatorState| !claimed.contains(&state.uid) && !is_local(&state.uid) && has_state(state);
    if unclaimed == UnclaimedState::Refused {
        for state in manifest.operators.iter().filter(is_lost) {
            let reason = format!(
                "the checkpoint has state of this operator and {NO_SUCH_UID} --allowNonRestoredState leaves \
                 it out"
            );
            problems.push(problem(state.uid.as_str(), "", reason));
        }
    }
    problems
}

/// The uids that a `changelog` had behind operators which now take their rows back without it. That loses
/// nothing, unless a new `changelog` before them does it: that one does not know the rows that have left.
fn needless_changelogs(plan: &JobPlan, states: &BTreeMap<&OperatorUid, &OperatorState>) -> Vec<OperatorUid> {
    let operators = || plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    if operators().any(|operator| operator.kind == CHANGELOG && !states.contains_key(&operator.uid)) {
        return Vec::new();
    }
    let retracting =
        operators().filter(|operator| matches!(Changes::of(&operator.output), Changes::Full { .. }));
    retracting.map(|operator| OperatorUid(format!("{}~{CHANGELOG}", operator.uid))).collect()
}

/// Whether the tasks of `plan` can restore the in-flight data of the manifest.
pub fn fits(manifest: &Manifest, plan: &JobPlan) -> bool {
    if !manifest.is_unaligned() {
        return true;
    }
    let manifest = migrate::for_plan(manifest, plan);
    let edges: BTreeSet<String> = plan.edge_names().into_iter().collect();
    let mut planned = BTreeMap::new();
    for vertex in &plan.vertices {
        planned.extend(vertex.operators.iter().map(|operator| (state_uid(operator), vertex.parallelism)));
    }
    manifest.operators.iter().all(|operator| match planned.get(&operator.uid) {
        Some(parallelism) => {
            let mut channels = operator.subtasks.iter().flat_map(|subtask| &subtask.channels);
            *parallelism == operator.parallelism && channels.all(|channel| edges.contains(&channel.edge))
        }
        // Left out, or refused for itself; a part before an exchange that is gone had an edge that is gone.
        None => !is_local(&operator.uid),
    })
}

fn has_state(operator: &OperatorState) -> bool {
    operator.subtasks.iter().any(|subtask| {
        // The end of the input is state of the task. What a sink notes of its target holds no output.
        let notes = [INPUT_END_TABLE, weir_connector_api::target::TARGET_TABLE, "split-updates"];
        let has_table = subtask.tables.iter().any(|table| !notes.contains(&table.name.as_str()));
        let is_empty = !has_table && subtask.splits.is_empty() && subtask.sink_states.is_empty();
        !is_empty || !subtask.committables.is_empty()
    })
}

fn source_splits(operator: &OperatorState, is_unaligned: bool) -> SourceSplits {
    let owned = |subtask: &SubtaskState| {
        let owner = subtask.subtask_index;
        subtask.splits.iter().map(move |split| (split.index, owner)).collect::<Vec<_>>()
    };
    let owners = is_unaligned.then(|| operator.subtasks.iter().flat_map(owned).collect());
    let mut all: Vec<SplitState> =
        operator.subtasks.iter().flat_map(|subtask| subtask.splits.iter().cloned()).collect();
    all.sort_by_key(|split| split.index);
    let (finished, open): (Vec<_>, Vec<_>) = all.into_iter().partition(|split| split.is_finished);
    let open = open.into_iter().map(|split| Split {
        index: split.index,
        description: split.description,
        position: split.position,
    });
    SourceSplits { open: open.collect(), finished, owners, ..SourceSplits::default() }
}

fn split_state(split: &Split) -> SplitState {
    SplitState {
        index: split.index,
        description: split.description.clone(),
        position: split.position.clone(),
        is_finished: false,
    }
}

/// The part before an exchange that the plan no longer has. Its counts of late and bad records are kept.
fn lost_part<'a>(
    operator: &PlannedOperator,
    plan: &JobPlan,
    states: &BTreeMap<&OperatorUid, &'a OperatorState>,
) -> Option<&'a OperatorState> {
    let mut planned = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let has_both = planned.any(|other| other.uid == operator.uid && other.phase == Phase::Local);
    if has_both { None } else { states.get(&local_uid(&operator.uid)).copied() }
}

fn counters(operator: &OperatorState, lost: Option<&OperatorState>) -> BTreeMap<String, u64> {
    let mut sums: BTreeMap<String, u64> = BTreeMap::new();
    let mut add = |name: &String, count: u64| {
        let sum = sums.entry(name.clone()).or_default();
        *sum = sum.saturating_add(count);
    };
    let all = |operator: &OperatorState| -> Vec<(String, u64)> {
        operator.subtasks.iter().flat_map(|subtask| subtask.counters.clone()).collect()
    };
    all(operator).iter().for_each(|(name, count)| add(name, *count));
    let is_kept = |name: &str| name.starts_with("late") || name.starts_with("bad");
    let lost = lost.map(all).unwrap_or_default();
    lost.iter().filter(|(name, _)| is_kept(name)).for_each(|(name, count)| add(name, *count));
    sums
}

#[cfg(test)]
mod tests;
