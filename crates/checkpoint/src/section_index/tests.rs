//! Tests what the metadata of large state costs, and that indexes are stored, kept and dropped.

use expect_test::expect_file;
use weir_core::random::{SplitMix64, draw_u128};
use weir_core::{AttemptNumber, CheckpointId, FencingToken, JobId, SubtaskIndex};

use super::*;
use crate::{
    CheckpointKind, Incarnation, MemoryCheckpoints, OperatorState, OperatorTaskState, SubtaskState,
    TableScope, TableState, TaskState, layout, read_manifest, write_manifest,
};

const TOKEN: FencingToken = FencingToken { term: 1, attempt: AttemptNumber(1) };
const SUBTASKS: u32 = 32;
/// A chunk of a file with its headers, of which an object of 32 MiB has 15.
const SECTION_BYTES: u64 = (2 << 20) + 1500;
const SECTIONS_OF_OBJECT: u64 = 15;
/// Enough for one index.
const SMALL_BYTES: u64 = 36_000_000_000;

/// A job with one table of files, whose objects exist only as references.
struct Job {
    store: MemoryCheckpoints,
    random: SplitMix64,
    last: Manifest,
}

fn new_path(random: &mut SplitMix64) -> String {
    layout::state_object(JobId(1), Incarnation(2), TOKEN, random)
}

fn new_sections(count: u64, subtask: u32, random: &mut SplitMix64) -> Vec<SectionRef> {
    let mut sections = Vec::new();
    for first in (0..count).step_by(SECTIONS_OF_OBJECT as usize) {
        let length = 16 + SECTIONS_OF_OBJECT * SECTION_BYTES;
        let object = ObjectRef { path: new_path(random), length, checksum: draw_u128(random), inline: None };
        sections.extend((0..SECTIONS_OF_OBJECT.min(count - first)).map(|at| SectionRef {
            object: object.clone(),
            offset: 16 + at * SECTION_BYTES,
            length: SECTION_BYTES,
            checksum: draw_u128(random),
            rows: 32,
            first_key_group: subtask * 4,
            last_key_group: subtask * 4 + 3,
            is_regrouped: false,
        }));
    }
    sections
}

fn sections_of_subtask(bytes: u64) -> u64 {
    bytes.div_ceil(SECTION_BYTES * u64::from(SUBTASKS))
}

impl Job {
    /// With a first checkpoint of so much state.
    async fn new(state_bytes: u64) -> Job {
        let mut random = SplitMix64::new(1);
        let subtask = |index| {
            let sections = new_sections(sections_of_subtask(state_bytes), index, &mut random);
            let table = TableState { name: "t~files".into(), version: 1, scope: TableScope::Keyed, sections };
            SubtaskState { tables: vec![table], ..SubtaskState::new(SubtaskIndex(index)) }
        };
        let subtasks = (0..SUBTASKS).map(subtask).collect();
        let operator =
            OperatorState { uid: "o".into(), kind: "join".into(), parallelism: SUBTASKS, subtasks };
        let last = Manifest {
            job: JobId(1),
            job_name: "large".to_owned(),
            incarnation: Incarnation(2),
            checkpoint: CheckpointId(0),
            kind: CheckpointKind::Checkpoint,
            attempt: TOKEN,
            created_unix_ms: 0,
            key_group_count: 128,
            graph: Bytes::new(),
            operators: vec![operator],
            packing: None,
        };
        let mut job = Job { store: MemoryCheckpoints::new(), random, last };
        job.checkpoint(0).await;
        job
    }

    /// Replaces so much state in the middle of the tables. Returns the bytes that the checkpoint writes.
    async fn checkpoint(&mut self, changed_bytes: u64) -> u64 {
        let checkpoint = CheckpointId(self.last.checkpoint.0 + 1);
        let mut next = Manifest { checkpoint, packing: None, ..self.last.clone() };
        for subtask in &mut next.operators[0].subtasks {
            let count = sections_of_subtask(changed_bytes);
            let sections = &mut subtask.tables[0].sections;
            let first = (sections.len() - count as usize) / 2;
            sections.drain(first..first + count as usize);
            sections.extend(new_sections(count, subtask.subtask_index.0, &mut self.random));
        }
        next.pack(Some(&self.last), || new_path(&mut self.random));
        let before = self.stored_bytes().await;
        write_manifest(&self.store, &next).await.expect("memory has room");
        self.last = next;
        self.stored_bytes().await - before
    }

    async fn stored_bytes(&self) -> u64 {
        self.store.list("").await.expect("it is listed").iter().map(|object| object.length).sum()
    }

    async fn assert_is_read(&self) {
        let read = read_manifest(&self.store, &self.last.path()).await.expect("it is whole");
        assert!(read == self.last, "checkpoint {} differs", read.checkpoint);
    }

    fn index_paths(&self) -> Vec<String> {
        self.last.indexes().iter().map(|index| index.object.path.clone()).collect()
    }
}

/// Changes a thousandth of the state in each of two checkpoints, after one that has changed `earlier_bytes`.
async fn assert_costs(state_bytes: u64, earlier_bytes: u64, written_bytes_max: u64) {
    let mut job = Job::new(state_bytes).await;
    assert!(job.stored_bytes().await < state_bytes / 1_000_000_000 * 13_000, "13 kB for each GB");
    job.checkpoint(earlier_bytes).await;
    for round in 0..2 {
        let written_bytes = job.checkpoint(state_bytes / 1000).await;
        assert!(written_bytes < written_bytes_max, "{written_bytes} bytes in round {round}");
    }
    job.assert_is_read().await;
    // One task with all the state is the worst case for a message, which holds 64 MiB.
    let own = |state: &SubtaskState| OperatorTaskState { uid: "o".into(), state: state.clone() };
    let answer = TaskState { operators: job.last.subtasks().map(own).collect() };
    let sent = answer.encode().expect("it keeps the rules");
    assert!((sent.len() as u64) < state_bytes / 1_000_000_000 * 13_000, "{} bytes", sent.len());
    assert!(TaskState::decode(&sent, "answer").expect("it is whole") == answer);
}

#[tokio::test]
async fn metadata_costs_what_has_changed() {
    assert_costs(SMALL_BYTES, 0, 16 << 10).await;
}

/// The dearest checkpoints: the last that lists the changes itself, and the one that makes them an index.
#[tokio::test]
#[ignore = "make test-long"]
async fn checkpoint_of_a_terabyte_writes_less_than_a_mebibyte_of_metadata() {
    assert_costs(1_000_000_000_000, 33_000_000_000, 1 << 20).await;
}

#[tokio::test]
async fn lost_or_torn_index_is_missed_by_name_and_stored_again() {
    let mut job = Job::new(SMALL_BYTES).await;
    let paths = job.index_paths();
    assert!(job.last.objects().contains_key(paths[0].as_str()), "retention must keep it");
    for left in [None, Some(Bytes::from_static(b"WEIR"))] {
        job.store.damage(&paths[0], left);
        let error = read_manifest(&job.store, &job.last.path()).await.expect_err("it lacks its index");
        assert!(error.to_string().contains(&paths[0]), "{error}");
        job.checkpoint(0).await;
        assert_eq!(job.index_paths(), paths);
        job.assert_is_read().await;
    }
}

#[tokio::test]
async fn index_is_dropped_when_most_of_it_is_outdated_or_another_attempt_wrote_it() {
    let mut job = Job::new(SMALL_BYTES).await;
    let first = job.index_paths();
    let mut restarted = Manifest { attempt: FencingToken { term: 2, ..TOKEN }, ..job.last.clone() };
    restarted.pack(Some(&job.last), || new_path(&mut job.random));
    assert!(!restarted.objects().contains_key(first[0].as_str()));
    job.checkpoint(SMALL_BYTES / 3).await;
    assert_eq!(job.index_paths(), first);
    job.checkpoint(SMALL_BYTES * 2 / 3).await;
    assert!(!job.index_paths().contains(&first[0]));

    let error = Manifest::decode(&job.last.encode().unwrap(), "copy").expect_err("it needs an index");
    assert!(error.to_string().contains("without its indexes"), "{error}");
    job.last.drop_indexes();
    assert!(Manifest::decode(&job.last.encode().unwrap(), "copy").expect("it is whole") == job.last);
}

#[tokio::test]
async fn index_that_subtasks_share_is_kept() {
    let mut job = Job::new(SMALL_BYTES).await;
    let all = Vec::from_iter(job.last.sections().cloned());
    job.last.operators[0].subtasks[..3].iter_mut().for_each(|own| own.tables[0].sections.clone_from(&all));
    job.last.drop_indexes();
    job.checkpoint(0).await;
    assert!(job.checkpoint(0).await < 16 << 10);
}

/// The disk format of an index, and of a manifest that refers to one.
#[test]
fn golden_bytes() {
    let mut random = SplitMix64::new(1);
    let sections = new_sections(3, 1, &mut random);
    let index = SectionIndex::new(&new_path(&mut random), sections[..2].into());
    let table = TableState { name: "t".into(), version: 1, scope: TableScope::Keyed, sections };
    let state = SubtaskState { tables: vec![table], ..SubtaskState::new(SubtaskIndex(0)) };
    let state = TaskState { operators: vec![OperatorTaskState { uid: "o".into(), state }] };
    let body = packed::encode(&state, std::slice::from_ref(&index), "golden").expect("it is small");
    let text = format!("{}\n{}\n", index.bytes().escape_ascii(), body.escape_ascii());
    expect_file!["../../tests/golden/index-v6"].assert_eq(&text);
}
