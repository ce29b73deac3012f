//! Tests of `kept_runs.rs`, on a real disk: which sections a run stands for, and when it goes.

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema};
use weir_checkpoint::ObjectRef;
use weir_core::{KeyGroupRange, VertexId};
use weir_graph::config::JobOptions;
use weir_graph::plan::{Phase, PlannedRole, Vertex};
use weir_state::layout::{Column, Layout};
use weir_state::{KeyIds, KeyedContext, KeyedState, StateStores};

use super::*;
use crate::snapshot::test_columns::Seen;

/// A store with one run.
struct Disk {
    run: Arc<WholeRun>,
    kept: KeptRuns,
    _directory: tempfile::TempDir,
}

fn sections(offsets: &[u64]) -> Vec<SectionRef> {
    let section = |offset: &u64| {
        let (object, offset) = (ObjectRef { path: "object".to_owned(), length: 99, checksum: 0 }, *offset);
        SectionRef { object, offset, length: 1, checksum: 0, rows: 1, first_key_group: 0, last_key_group: 0 }
    };
    offsets.iter().map(section).collect()
}

impl Disk {
    fn new() -> Disk {
        let directory = tempfile::tempdir().expect("a directory");
        let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
        let kept = stores.kept().expect("this system can keep runs").clone();
        let keys = RecordBatch::try_from_iter([("k", Arc::new(Int64Array::from(vec![7])) as ArrayRef)]);
        let keys = keys.expect("one column");
        let context =
            KeyedContext { key_groups: KeyGroupRange::of_subtask(0, 1, 1), key_group_count: 1, stores };
        let layout = Layout::keyed("seen", vec![Column::new("key.k", DataType::Int64)]);
        let ids = KeyIds::new(&["k".to_owned()], keys.schema_ref()).expect("it is a key");
        let mut state = KeyedState::new(context, layout, ids, Seen).expect("it is a key");
        state.open().load(&keys).expect("it is a key");
        state.open().spill_all().expect("there is room");
        let table = state.open().freeze().expect("it can be copied");
        Disk { run: Arc::clone(table.pieces[0].run().expect("it is on disk")), kept, _directory: directory }
    }

    fn attempt(&self, job: u128, plan: u64) -> JobRuns {
        JobRuns::new(self.kept.clone(), JobId(job), plan)
    }

    /// Keeps a run for each list of sections.
    fn keep(&self, attempt: &JobRuns, checkpoint: u64, runs: &[&[u64]]) {
        attempt.begin(CheckpointId(checkpoint));
        self.keep_begun(attempt, (checkpoint, 0), runs);
    }

    fn keep_begun(&self, attempt: &JobRuns, (checkpoint, base): (u64, u64), runs: &[&[u64]]) {
        let run = |offsets: &&[u64]| WrittenRun {
            run: Arc::clone(&self.run),
            pieces: vec![(0, sections(offsets))],
        };
        let runs: Vec<_> = runs.iter().map(run).collect();
        attempt.keep((CheckpointId(checkpoint), CheckpointId(base)), &runs);
    }
}

/// The offsets of the sections that runs stand for.
fn found(attempt: &JobRuns, offsets: &[u64]) -> Vec<u64> {
    let sections = sections(offsets);
    let found = attempt.find(&Vec::from_iter(&sections));
    found.into_iter().flat_map(|(_, places)| offsets[places].to_vec()).collect()
}

#[test]
fn run_stands_for_all_of_its_sections_or_none_and_only_in_its_job_and_plan() {
    let disk = Disk::new();
    disk.keep(&disk.attempt(1, 1), 1, &[&[1, 2, 3], &[1, 2, 4], &[5]]);
    let later = disk.attempt(1, 1);
    assert_eq!(found(&later, &[0, 1, 2, 3, 4, 5]), [1, 2, 3, 5]);
    assert_eq!(found(&later, &[1, 2, 4]), [1, 2, 4]);
    for others in [&[1, 2][..], &[2, 3, 4], &[1, 6, 3]] {
        assert!(found(&later, others).is_empty(), "{others:?}");
    }
    assert!(found(&disk.attempt(1, 2), &[5]).is_empty() && found(&disk.attempt(2, 1), &[5]).is_empty());
}

#[test]
fn runs_stay_as_long_as_a_checkpoint_with_them_may_be_restored() {
    let disk = Disk::new();
    let (attempt, other_job) = (disk.attempt(1, 1), disk.attempt(2, 1));
    let left = || found(&attempt, &[1, 2, 3, 4, 5]);
    disk.keep(&other_job, 1, &[&[1]]);
    disk.keep(&disk.attempt(1, 1), 1, &[&[1]]);
    attempt.taken(attempt.find(&[&sections(&[1])[0]]).remove(0).0);
    disk.keep(&attempt, 2, &[&[1], &[2]]);
    attempt.aborted(CheckpointId(2));
    disk.keep_begun(&attempt, (2, 1), &[&[5]]);
    // A new leader says it again.
    attempt.completed(CheckpointId(1));
    assert_eq!(left(), [1], "that of the attempt before is still the newest");
    disk.keep(&attempt, 3, &[&[3]]);
    disk.keep(&attempt, 4, &[&[3], &[4]]);
    attempt.completed(CheckpointId(3));
    assert_eq!(left(), [3, 4]);
    attempt.aborted(CheckpointId(4));
    assert_eq!(left(), [3]);
    disk.keep(&attempt, 5, &[&[4]]);
    attempt.begin(CheckpointId(6));
    disk.keep_begun(&attempt, (6, 5), &[&[5]]);
    assert_eq!(left(), [4, 5], "also while no output is published");
    attempt.make_room(1);
    assert_eq!(found(&other_job, &[1]), [1]);
    attempt.make_room(u64::MAX);
    assert!(disk.kept.names().is_empty());
}

#[test]
fn runs_go_when_their_job_was_absent_twice_in_a_row() {
    let (disk, mut abandoned) = (Disk::new(), AbandonedRuns::default());
    disk.keep(&disk.attempt(1, 1), 1, &[&[1], &[2]]);
    let counts = [&[][..], &[JobId(1)], &[JobId(2)], &[]].map(|live| {
        abandoned.look(&disk.kept, live);
        disk.kept.names().len()
    });
    assert_eq!(counts, [2, 2, 2, 0]);
}

/// Rows of a join once came back with the packing of the plan before, and runs with its time to live.
#[test]
fn other_settings_or_columns_are_another_plan() {
    let plan = |(ttl, column): (&str, DataType)| {
        let schema = Arc::new(Schema::new(vec![Field::new("k", column, true)]));
        let settings = BTreeMap::from([("state_ttl".to_owned(), ttl.into())]);
        let (uid, kind, role, phase) =
            ("state".into(), "join".to_owned(), PlannedRole::Operator, Phase::Whole);
        let (inputs, output) = (vec![Arc::clone(&schema)], schema);
        let (projection, routes) = (None, Vec::new());
        let operators =
            vec![PlannedOperator { uid, kind, role, settings, phase, inputs, output, projection, routes }];
        let vertices = vec![Vertex { id: VertexId(0), name: String::new(), parallelism: 1, operators }];
        let options = JobOptions::read(&BTreeMap::new(), &mut Vec::new());
        plan_hash(&JobPlan { name: String::new(), options, vertices, edges: Vec::new() })
    };
    let plans = [
        ("1 h", DataType::Int32),
        ("1 h", DataType::Int32),
        ("2 h", DataType::Int32),
        ("1 h", DataType::Int64),
    ];
    let hashes = plans.map(plan);
    assert_eq!(hashes.map(|hash| hash == hashes[0]), [true, true, false, false]);
}

#[test]
fn note_gives_each_piece_its_sections_or_none_at_all() {
    let written =
        WrittenRun { run: Disk::new().run, pieces: vec![(7, sections(&[1, 2])), (8, sections(&[3]))] };
    let (note, sections) = (written.note(), written.sections());
    assert_eq!(pieces_of(&note, &sections).as_ref(), Some(&written.pieces));
    assert_eq!([pieces_of(&note, &sections[1..]), pieces_of(&note[..2], &sections)], [None, None]);
}
