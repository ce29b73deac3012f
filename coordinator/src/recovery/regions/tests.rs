//! Regions against a search along every channel, and splits against a model of who reads what.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::Schema;
use proptest::prelude::*;
use weir_checkpoint::{SplitState, SubtaskState};
use weir_connector_api::Split;
use weir_core::{EdgeId, SplitIndex, SubtaskIndex, Value, VertexId};
use weir_graph::plan::PlannedRole;
use weir_graph::{Edge, JobOptions, Partitioning, Phase, PlannedOperator, Vertex};

use super::*;
use crate::splits::source::SourceSplits;

/// Each vertex has one operator, named by its number. Edges are `(from, to, all to all)`.
fn plan(parallelisms: &[u32], edges: &[(u32, u32, bool)]) -> JobPlan {
    let operator = |id: u32| PlannedOperator {
        uid: OperatorUid(id.to_string()),
        kind: String::new(),
        role: PlannedRole::Sink,
        settings: BTreeMap::new(),
        phase: Phase::Whole,
        inputs: Vec::new(),
        output: Arc::new(Schema::empty()),
        projection: None,
        routes: Vec::new(),
    };
    let vertex = |(id, &parallelism)| Vertex {
        id: VertexId(id),
        name: String::new(),
        parallelism,
        operators: vec![operator(id)],
    };
    let edge = |(id, &(from, to, is_to_all)): (u32, &(u32, u32, bool))| Edge {
        id: EdgeId(id),
        source: VertexId(from),
        target: VertexId(to),
        input: 0,
        partitioning: match parallelisms[from as usize] == parallelisms[to as usize] {
            _ if is_to_all => Partitioning::Rebalance,
            true => Partitioning::Forward,
            false => Partitioning::Rescale,
        },
        schema: Arc::new(Schema::empty()),
    };
    JobPlan {
        name: "job".to_owned(),
        options: JobOptions::read(&BTreeMap::new(), &mut Vec::new()),
        vertices: (0..).zip(parallelisms).map(vertex).collect(),
        edges: (0..).zip(edges).map(edge).collect(),
    }
}

fn calm(plan: &JobPlan) -> Situation<'_> {
    Situation {
        plan,
        finished: BTreeSet::new(),
        joint_operators: BTreeSet::new(),
        last_cut: LastCut::Checkpoint,
        is_starting: false,
    }
}

fn channels(plan: &JobPlan) -> Vec<[TaskKey; 2]> {
    let mut channels = Vec::new();
    for edge in &plan.edges {
        let [senders, receivers] =
            [edge.source, edge.target].map(|end| plan.vertices[end.index()].parallelism);
        for from in 0..senders {
            let channel = |to| [TaskKey::new(edge.source.0, from), TaskKey::new(edge.target.0, to)];
            channels.extend(edge.receivers(from, senders, receivers).map(channel));
        }
    }
    channels
}

#[test]
fn each_doubt_restarts_all_tasks_unless_it_is_about_another_region() {
    let plan = plan(&[2, 2, 1], &[(0, 1, false)]);
    let region = BTreeSet::from([TaskKey::new(0, 1), TaskKey::new(1, 1)]);
    let check = |situation: Situation<'_>, expected| {
        assert_eq!(situation.tasks_to_restart(&[TaskKey::new(1, 1)].into()), expected);
    };
    check(Situation { last_cut: LastCut::Unknown, ..calm(&plan) }, Err(Obstacle::NoCheckpoint));
    check(Situation { last_cut: LastCut::Savepoint, ..calm(&plan) }, Err(Obstacle::Savepoint));
    check(Situation { is_starting: true, ..calm(&plan) }, Err(Obstacle::FailedAgain));
    check(Situation { finished: [TaskKey::new(0, 1)].into(), ..calm(&plan) }, Err(Obstacle::Finished));
    check(Situation { finished: [TaskKey::new(0, 0)].into(), ..calm(&plan) }, Ok(region.clone()));
    check(Situation { joint_operators: ["0".into()].into(), ..calm(&plan) }, Err(Obstacle::Sink("0".into())));
    check(Situation { joint_operators: ["2".into()].into(), ..calm(&plan) }, Ok(region));
    let mut shared = plan.clone();
    shared.vertices[0].operators[0].role = PlannedRole::Source;
    let situation = Situation { joint_operators: ["0".into()].into(), ..calm(&shared) };
    check(situation, Err(Obstacle::SharedLog("0".into())));
}

/// The splits that a subtask has to report.
fn held(splits: &SourceSplits, subtask: u32) -> Vec<Split> {
    let found = splits.found.iter().filter(|found| found.owner.0 == subtask).map(|found| found.split.clone());
    splits.shares(3).remove(subtask as usize).into_iter().chain(found).collect()
}

/// All tasks, in order.
fn tasks_of(plan: &JobPlan) -> Vec<TaskKey> {
    let subtasks = |&Vertex { id, parallelism, .. }| (0..parallelism).map(move |at| TaskKey::new(id.0, at));
    plan.vertices.iter().flat_map(subtasks).collect()
}

proptest! {
    #[test]
    fn exactly_the_tasks_restart_that_channels_connect_with_a_failed_one(
        parallelisms in prop::collection::vec(prop_oneof![Just(3), 1..5u32], 5),
        edges in prop::collection::vec((0..5u32, 0..5u32, prop::bool::weighted(0.2)), 0..7),
        failed in prop::collection::vec(any::<prop::sample::Index>(), 1..4),
    ) {
        let plan = plan(&parallelisms, &edges);
        let (all, channels) = (tasks_of(&plan), channels(&plan));
        let failed: BTreeSet<TaskKey> = failed.iter().map(|index| *index.get(&all)).collect();
        let mut hit = failed.clone();
        while let Some(cut) = channels.iter().find(|[from, to]| hit.contains(from) != hit.contains(to)) {
            hit.extend(cut);
        }
        let leaves_slot = |[from, to]: &[TaskKey; 2]| hit.contains(from) && from.subtask != to.subtask;
        let expected = match channels.iter().any(leaves_slot) {
            _ if hit.len() == all.len() => Err(Obstacle::AllFailed),
            true => Err(Obstacle::Exchange),
            false => Ok(hit),
        };
        prop_assert_eq!(calm(&plan).tasks_to_restart(&failed), expected);
    }

    #[test]
    fn subtask_that_goes_back_keeps_its_unfinished_splits_and_takes_none_of_others(
        count in 0..9u32,
        rounds in prop::collection::vec((0..3u32, 0..4usize, 0..4usize, any::<u64>()), 1..6),
    ) {
        let split = |index| Split { index: SplitIndex(index), description: Value::Null, position: None };
        let mut splits = SourceSplits { open: (0..count).map(split).collect(), ..SourceSplits::default() };
        for (round, (subtask, found_before, found_after, finished)) in (0..).zip(rounds) {
            splits.add(vec![Value::Null; found_before], 3);
            let (position, unsaved) = (Some(Value::Integer(round)), splits.next_index());
            let has_ended = |index: SplitIndex| index.0 < unsaved && (finished >> index.0) & 1 == 1;
            let mut state = SubtaskState::new(SubtaskIndex(subtask));
            for Split { index, description, .. } in held(&splits, subtask) {
                let (position, is_finished) = (position.clone(), has_ended(index));
                state.splits.push(SplitState { index, description, position, is_finished });
            }
            splits.add(vec![Value::Null; found_after], 3);
            let (mut expected, all) = ([0, 1, 2].map(|any| held(&splits, any)), splits.descriptions());
            let own = &mut expected[subtask as usize];
            own.retain(|split| !has_ended(split.index));
            for split in own.iter_mut().filter(|split| split.index.0 < unsaved) {
                split.position.clone_from(&position);
            }
            // It may fail again before the next checkpoint.
            for _ in 0..2 {
                splits.rewind(&state, 3);
                prop_assert_eq!(&[0, 1, 2].map(|any| held(&splits, any)), &expected);
                prop_assert_eq!(splits.descriptions().len(), all.len(), "none is discovered again");
            }
        }
    }
}
