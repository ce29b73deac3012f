//! Manifests out of answers: nothing is left out, nothing is taken from a stranger.

use std::sync::Arc;

use weir_checkpoint::TaskState;
use weir_connector_api::Split;
use weir_core::{AttemptNumber, OutputTag, SplitIndex, Value, VertexId};
use weir_graph::plan::{Route, Target};
use weir_graph::{JobOptions, Vertex};

use super::*;

fn operator(uid: &str, role: PlannedRole) -> PlannedOperator {
    PlannedOperator {
        uid: uid.into(),
        kind: format!("{uid}_kind"),
        role,
        settings: BTreeMap::new(),
        phase: Phase::Whole,
        inputs: Vec::new(),
        output: Arc::new(arrow_schema::Schema::empty()),
        projection: None,
        routes: Vec::new(),
    }
}

pub(crate) fn plan() -> JobPlan {
    let operators = vec![operator("in", PlannedRole::Source), operator("out", PlannedRole::Sink)];
    JobPlan {
        name: "job".to_owned(),
        options: JobOptions::read(&BTreeMap::new(), &mut Vec::new()),
        vertices: vec![Vertex { id: VertexId(0), name: "in -> out".to_owned(), parallelism: 2, operators }],
        edges: Vec::new(),
    }
}

/// The source `in`, and behind it operators of these kinds and settings. Each has its kind as its uid.
pub(crate) fn chain(steps: &[(&str, &[(&str, &str)])]) -> JobPlan {
    let schema = weir_testkit::schema("truck STRING, t TIMESTAMP*");
    let mut operators = vec![operator("in", PlannedRole::Source)];
    for (kind, settings) in steps {
        let index = operators.len();
        let target = Target::Operator { index, input: 0 };
        operators[index - 1].routes.push(Route { output: OutputTag::Main, target });
        operators.push(PlannedOperator {
            kind: (*kind).to_owned(),
            settings: settings
                .iter()
                .map(|(name, value)| ((*name).to_owned(), Value::from(*value)))
                .collect(),
            inputs: vec![schema.clone()],
            ..operator(kind, PlannedRole::Operator)
        });
    }
    let mut plan = plan();
    plan.vertices[0].operators = operators;
    plan
}

fn heading() -> ManifestHeading {
    ManifestHeading {
        job: JobId(1),
        incarnation: Incarnation(2),
        token: FencingToken { term: 1, attempt: AttemptNumber(1) },
        graph: Bytes::new(),
        checkpoint: CheckpointId(5),
        kind: CheckpointKind::Checkpoint,
        created_unix_ms: 0,
    }
}

/// A checkpoint without operators.
pub(crate) fn empty_manifest(id: u64) -> Manifest {
    let heading = ManifestHeading { checkpoint: CheckpointId(id), ..heading() };
    manifest(heading, &JobPlan { vertices: Vec::new(), ..plan() }, BTreeMap::new(), None).expect("no tasks")
}

fn split(index: u32) -> Split {
    Split { index: SplitIndex(index), description: Value::Integer(i64::from(index)), position: None }
}

fn splits() -> BTreeMap<OperatorUid, SourceSplits> {
    let finished = SplitState {
        index: SplitIndex(1),
        description: Value::Integer(1),
        position: None,
        is_finished: true,
    };
    let open = vec![split(0), split(2), split(3)];
    BTreeMap::from([(
        "in".into(),
        SourceSplits { open, finished: vec![finished], ..SourceSplits::default() },
    )])
}

/// The answer of a subtask with positions in these splits and has prepared one part.
pub(crate) fn answer(subtask: u32, splits: &[u32]) -> TaskAnswer {
    let mut source = SubtaskState::new(SubtaskIndex(subtask));
    let place = |index: &u32| SplitState {
        index: SplitIndex(*index),
        description: Value::Null,
        position: Some(Value::Integer(9)),
        is_finished: false,
    };
    source.splits = splits.iter().map(place).collect();
    let mut sink = SubtaskState::new(SubtaskIndex(subtask));
    sink.committables = vec![Value::Integer(i64::from(subtask)).into()];
    let operators = vec![
        OperatorTaskState { uid: "in".into(), state: source },
        OperatorTaskState { uid: "out".into(), state: sink },
    ];
    TaskAnswer { state: TaskState { operators }, is_final: false }
}

fn answers(first: TaskAnswer, second: TaskAnswer) -> BTreeMap<TaskKey, TaskAnswer> {
    BTreeMap::from([(TaskKey::new(0, 0), first), (TaskKey::new(0, 1), second)])
}

fn reason(answers: BTreeMap<TaskKey, TaskAnswer>) -> String {
    let failure = manifest(heading(), &plan(), answers, Some(&splits())).expect_err("it is wrong");
    assert_eq!(failure.code(), "checkpoint-invalid");
    failure.sentence()
}

#[test]
fn answers_become_a_manifest_with_every_split_and_committable() {
    // Open splits 0, 2, 3 are dealt in turn: 0 and 3 to the first, 2 to the second.
    let answers = answers(answer(0, &[0, 3]), answer(1, &[2]));
    let manifest = manifest(heading(), &plan(), answers, Some(&splits())).expect("all have answered");
    manifest.encode().expect("it keeps the rules of the format");
    let source = &manifest.operators[0];
    let all: Vec<(u32, bool, Value)> = source
        .subtasks
        .iter()
        .flat_map(|subtask| &subtask.splits)
        .map(|split| (split.index.0, split.is_finished, split.description.clone()))
        .collect();
    let expected = [(0, false), (1, true), (3, false), (2, false)];
    assert_eq!(
        all,
        expected.map(|(index, is_finished)| (index, is_finished, Value::Integer(i64::from(index))))
    );
    let committed = committables(&manifest);
    let subtasks: Vec<u32> =
        committed[&"out".into()].iter().map(|committable| committable.subtask_index).collect();
    assert_eq!(subtasks, [0, 1]);
    assert!(!is_final(&manifest));
}

#[test]
fn split_that_is_left_out_or_invented_fails_the_checkpoint() {
    assert!(reason(answers(answer(0, &[0]), answer(1, &[2]))).contains("split 3"));
    assert!(reason(answers(answer(0, &[0, 3]), answer(1, &[2, 7]))).contains("split 7"));
}

#[test]
fn source_that_was_stopped_before_the_barrier_fails_the_checkpoint() {
    let ended_at = |watermark| {
        let mut ended = TaskAnswer { is_final: true, ..answer(1, &[2]) };
        ended.state.operators[0].state.watermark_in = watermark;
        answers(answer(0, &[0, 3]), ended)
    };
    assert!(reason(ended_at(EventTime::MIN)).contains("subtask 1 of source 'in' was stopped"));
    manifest(heading(), &plan(), ended_at(EventTime::MAX), Some(&splits())).expect("it was drained");
}

#[test]
fn answer_of_a_stranger_fails_the_checkpoint() {
    assert!(reason(BTreeMap::from([(TaskKey::new(0, 0), answer(0, &[0, 3]))])).contains("did not answer"));
    assert!(reason(answers(answer(1, &[0, 3]), answer(1, &[2]))).contains("of subtask 1"));
    let mut stranger = answer(1, &[2]);
    stranger.state.operators[1].uid = "ghost".into();
    assert!(reason(answers(answer(0, &[0, 3]), stranger)).contains("'ghost'"));
}

#[test]
fn what_was_committed_is_forgotten() {
    let both = answers(answer(0, &[0, 3]), answer(1, &[2]));
    let committed = manifest(heading(), &plan(), both, Some(&splits())).expect("all have answered");
    let mut left = answer(1, &[]).state;
    left.operators[1].state.committables.push(Value::Integer(77).into());
    forget_committed(&mut left, TaskKey::new(0, 1), &committed);
    assert_eq!(left.operators[1].state.committables, [Value::Integer(77).into()]);
}

/// The next coordinator reads the splits that the attempt began with.
#[test]
fn splits_are_kept_with_their_owners() {
    let kept = crate::splits::kept::encode(&splits(), &plan()).expect("it keeps the rules");
    let again = crate::splits::kept::decode(&kept).expect("it is whole");
    let (before, after) = (&splits()[&"in".into()], &again[&"in".into()]);
    assert_eq!(after.shares(2), before.shares(2));
    assert_eq!(after.finished, before.finished);
}

/// In an outage every checkpoint brought all output since the last commit once more.
#[test]
fn uncommitted_output_grows_with_the_output_and_not_with_the_failures() {
    let mut uncommitted = UncommittedOutput::default();
    let mut state = SubtaskState::new(SubtaskIndex(0));
    let uid = OperatorUid::from("out");
    for part in 0..100 {
        state.committables.push(Value::Integer(part).into());
        uncommitted.failed([(&uid, &state)].into_iter());
    }
    assert_eq!(uncommitted.take().len(), 100);
}

#[test]
fn committables_that_are_listed_twice_are_kept_once() {
    let committable = |sink: &str, subtask_index| Committable {
        operator: sink.to_owned(),
        subtask_index,
        description: Some(convert::value_to_proto(&Value::Integer(1))),
        ..Committable::default()
    };
    let listed = vec![committable("a", 0), committable("a", 1), committable("a", 0), committable("b", 0)];
    assert_eq!(distinct(listed).len(), 3);
}

/// Carries d6 of the failure list: a checkpoint between finding a split and reading it.
#[test]
fn d6_found_splits_are_told_until_a_checkpoint_holds_them() {
    let state = |index: u32| SplitState {
        index: SplitIndex(index),
        description: Value::Integer(i64::from(index)),
        position: None,
        is_finished: false,
    };
    let source = |shares: &[&[u32]]| {
        let subtasks = (0..).zip(shares).map(|(subtask, share)| SubtaskState {
            splits: share.iter().map(|index| state(*index)).collect(),
            ..SubtaskState::new(SubtaskIndex(subtask))
        });
        let (uid, kind) = ("in".into(), "in".to_owned());
        OperatorState { uid, kind, parallelism: shares.len() as u32, subtasks: subtasks.collect() }
    };
    let mut splits = SourceSplits { open: vec![split(0), split(1)], ..SourceSplits::default() };
    splits.add(vec![Value::Integer(2), Value::Integer(3)], 2);
    let untaken = |splits: &SourceSplits| {
        splits
            .found
            .iter()
            .filter(|found| !found.is_taken)
            .map(|found| found.split.index.0)
            .collect::<Vec<_>>()
    };
    assert_eq!(untaken(&splits), [2, 3]);
    // Subtask 0 has got its order when the barrier comes, subtask 1 has not.
    let mut first = source(&[&[0, 2], &[1]]);
    assert_eq!(place_splits(&mut first, &splits), Ok(()));
    splits.taken(&first);
    assert_eq!(untaken(&splits), [3]);
    assert!(place_splits(&mut source(&[&[0], &[1]]), &splits).is_err(), "what was there once does not go");
    assert!(place_splits(&mut source(&[&[0, 2], &[1, 2]]), &splits).is_err(), "nobody takes another one's");
    // The next coordinator knows only what was dealt out at the beginning; its tasks know better.
    let fresh = SourceSplits { open: vec![split(0), split(1)], may_be_more: true, ..SourceSplits::default() };
    assert!(place_splits(&mut source(&[&[0, 9], &[1, 9]]), &fresh).is_err(), "a split has one owner");
    let mut next = fresh;
    let mut second = source(&[&[0, 2], &[1, 3]]);
    assert_eq!(place_splits(&mut second, &next), Ok(()));
    next.taken(&second);
    next.add(vec![Value::Integer(4)], 2);
    assert_eq!((next.found.len(), untaken(&next)), (3, vec![4]));
}
