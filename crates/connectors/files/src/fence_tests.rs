//! A publisher of a single file freezes, another one does its work, and a newer job writes the same path.
//! Then the first one wakes up, and believes that its lease has lasted. Also publishers that die or freeze
//! while a loader takes the file away.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use tokio::sync::{mpsc, oneshot};
use weir_connector_api::{CommitControl, CommitLease, PinnedOutput, SinkLeftovers};
use weir_core::{JobId, Value};
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, run};
use weir_testkit::source_contract::SettingsMap;

use super::FileSink;
use super::sink_contract_tests::{names, rows_of, settings, small_cuts, take_away};

/// What becomes of the hidden parts when their file is published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Parts {
    Removed,
    /// A savepoint needs them, so they can be joined again.
    Pinned,
}

/// Holds the thread of a publisher at one of its steps.
#[derive(Debug)]
struct Freeze {
    at: u32,
    steps: AtomicU32,
    /// Gets what wakes the publisher when it is dropped.
    frozen: mpsc::Sender<oneshot::Sender<()>>,
}

impl CommitLease for Freeze {
    fn lasts(&self) -> bool {
        if self.steps.fetch_add(1, Relaxed) == self.at {
            let (wake, woken) = oneshot::channel();
            self.frozen.try_send(wake).expect("the test waits");
            woken.blocking_recv().ok();
        }
        true
    }
}

/// Plays that with a freeze at this step; whether the publisher has so many. `target` is where the test sees
/// the file.
pub(super) async fn freezes_in_vain(
    sink: &FileSink,
    (settings, target): (SettingsMap, PathBuf),
    step: u32,
    parts: Parts,
) -> bool {
    let mut harness = SinkHarness::open(sink, settings, 1).await;
    harness.run(&small_cuts(2), |_| {}).await;
    if parts == Parts::Pinned {
        harness.savepoint().await;
    }
    let output = harness.prepare_end().await;
    let (frozen, mut is_frozen) = mpsc::channel(1);
    let control = CommitControl::within(Freeze { at: step, steps: AtomicU32::new(0), frozen });
    let mut old = std::pin::pin!(harness.publish_under(&control, &output));
    let wake = tokio::select! {
        wake = is_frozen.recv() => wake,
        published = &mut old => {
            published.expect("nothing was in its way");
            assert!(step > 2, "it has steps to freeze at");
            return false;
        }
    };
    harness.publish_all(&output).await.expect("the successor publishes");
    harness.sweep_finished().await;
    assert_eq!(rows_of(&target), harness.covered);
    std::fs::write(&target, "newer").expect("writes");
    drop(wake);
    // Whether it succeeds does not matter: nobody hears the answer.
    old.await.ok();
    let found = std::fs::read(&target).expect("reads");
    assert!(found == b"newer", "{} was replaced after step {step}, {parts:?}", target.display());
    true
}

#[test]
fn publisher_that_freezes_at_any_step_leaves_the_file_of_a_newer_job_alone() {
    for name in ["out.csv", "out.parquet"] {
        for parts in [Parts::Removed, Parts::Pinned] {
            for step in 0.. {
                let directory = tempfile::tempdir().expect("a directory");
                let target = directory.path().join(name);
                if !run(freezes_in_vain(&FileSink::new(), (settings(&target, &[]), target), step, parts)) {
                    break;
                }
            }
        }
    }
}

/// Ends a publisher at one of its steps.
#[derive(Debug)]
struct Death {
    at: u32,
    steps: AtomicU32,
}

pub(super) fn dying_at(step: u32) -> CommitControl {
    CommitControl::within(Death { at: step, steps: AtomicU32::new(0) })
}

impl CommitLease for Death {
    fn lasts(&self) -> bool {
        self.steps.fetch_add(1, Relaxed) < self.at
    }
}

/// One publisher freezes, the second dies, the first wakes up, and a third finishes. After each a loader
/// takes what is visible. Returns whether the first two had so many steps.
async fn loader_gets_the_rows_once(freezes_at: u32, dies_at: u32, parts: Parts) -> (bool, bool) {
    let (directory, sink) = (tempfile::tempdir().expect("a directory"), FileSink::new());
    let mut harness = SinkHarness::open(&sink, settings(&directory.path().join("out.csv"), &[]), 1).await;
    // A single part that is pinned is joined too.
    harness.run(&small_cuts(if parts == Parts::Pinned { 1 } else { 2 }), |_| {}).await;
    if parts == Parts::Pinned {
        harness.savepoint().await;
    }
    let output = harness.prepare_end().await;
    let (frozen, mut is_frozen) = mpsc::channel(1);
    let control = CommitControl::within(Freeze { at: freezes_at, steps: AtomicU32::new(0), frozen });
    let mut first = std::pin::pin!(harness.publish_under(&control, &output));
    let wake = tokio::select! {
        wake = is_frozen.recv() => wake,
        _ = &mut first => return (false, false),
    };
    let mut taken = take_away(directory.path());
    let dying = dying_at(dies_at);
    let has_died = harness.publish_under(&dying, &output).await.is_err();
    taken.append(&mut take_away(directory.path()));
    drop(wake);
    first.await.ok();
    taken.append(&mut take_away(directory.path()));
    harness.publish_all(&output).await.expect("the third publishes");
    taken.append(&mut take_away(directory.path()));
    assert_eq!(taken, harness.covered, "frozen at {freezes_at}, dead at {dies_at}, {parts:?}");
    harness.sweep_finished().await;
    assert_eq!(names(directory.path()).1.len(), usize::from(parts == Parts::Pinned), "nothing else is left");
    (true, has_died)
}

/// A publisher died right after the rename, and the next one showed the file again.
#[test]
fn loader_gets_a_joined_file_once_wherever_publishers_die_or_freeze() {
    for parts in [Parts::Removed, Parts::Pinned] {
        'freezes: for freezes_at in 0.. {
            for dies_at in 0.. {
                match run(loader_gets_the_rows_once(freezes_at, dies_at, parts)) {
                    (true, true) => {}
                    (true, false) => break,
                    (false, _) => break 'freezes,
                }
            }
        }
    }
}

/// The rename failed, somebody removed what it had left, and the next publisher confirmed the file and
/// removed its parts.
#[test]
fn file_whose_rename_has_failed_does_not_count_as_shown() {
    for cuts in [1, 2] {
        let (directory, sink) = (tempfile::tempdir().expect("a directory"), FileSink::new());
        let target = directory.path().join("out.csv");
        run(async {
            let mut harness = SinkHarness::open(&sink, settings(&target, &[]), 1).await;
            harness.run(&small_cuts(cuts), |_| {}).await;
            let output = harness.prepare_end().await;
            let parts = names(directory.path()).1;
            assert_eq!(parts.len(), cuts);
            std::fs::create_dir(&target).expect("creates");
            assert_eq!(harness.publish_all(&output).await.err().map(|error| error.code), Some("sink-io"));
            std::fs::remove_dir(&target).expect("removes");
            // A single part is itself the file that is renamed.
            for name in names(directory.path()).1.iter().filter(|name| cuts == 1 || !parts.contains(name)) {
                std::fs::remove_file(directory.path().join(name)).expect("removes");
            }
            let published = harness.publish_all(&output).await.map_err(|error| error.code);
            let expected = if cuts == 1 { Err("sink-part-lost") } else { Ok(harness.covered.clone()) };
            assert_eq!(published.map(|()| take_away(directory.path())), expected);
        });
    }
}

/// The notes of the second job stayed in the directory of the first.
#[test]
fn job_with_a_new_path_sweeps_where_it_has_published_for_its_savepoint() {
    let ([old, new], sink) = ([(); 2].map(|()| tempfile::tempdir().expect("a directory")), FileSink::new());
    run(async {
        let mut first = SinkHarness::open(&sink, settings(&old.path().join("a.csv"), &[]), 1).await;
        first.run(&small_cuts(2), |_| {}).await;
        let committables = first.prepare_end().await;
        let mut second = SinkHarness::open(&sink, settings(&new.path().join("b.csv"), &[]), 1).await;
        second.job = JobId(0xdd);
        second.publish_all(&committables).await.expect("publishes");
        let last = Some(PinnedOutput { committables, ..first.last_pin() });
        let leftovers = SinkLeftovers { job: second.job, sink: "out".into(), last, keeps_last: false };
        second.committer().await.sweep(leftovers).await.expect("sweeps");
    });
    let left = std::fs::read_dir(old.path()).expect("lists").map(|entry| entry.expect("lists").file_name());
    assert_eq!(left.collect::<Vec<_>>(), ["a.csv"]);
}

#[test]
fn sweep_removes_the_notes_that_killed_publishers_of_its_job_were_writing() {
    let (directory, sink) = (tempfile::tempdir().expect("a directory"), FileSink::new());
    let [own, foreign] = [0xdb, 0xdd].map(|job| {
        let (mark, unique) = (crate::names::mark_of(JobId(job), &"out".into()), crate::storage::unique());
        let note = directory.path().join(format!(".{mark}.publishing.{unique}{}", weir_durable::UNFINISHED));
        std::fs::write(&note, "weir-p").expect("writes");
        note
    });
    run(async {
        let harness = SinkHarness::open(&sink, settings(&directory.path().join("a.csv"), &[]), 1).await;
        let leftovers = SinkLeftovers { job: JobId(0xdb), sink: "out".into(), last: None, keeps_last: false };
        harness.committer().await.sweep(leftovers).await.expect("sweeps");
    });
    assert_eq!((own.exists(), foreign.exists()), (false, true));
}

/// The paths of a savepoint's output were replaced by those of other files.
#[test]
fn savepoint_makes_the_sink_touch_no_other_file() {
    let (directory, sink) = (tempfile::tempdir().expect("a directory"), FileSink::new());
    let other = directory.path().join("app.conf");
    std::fs::write(&other, "untouched").expect("writes");
    let forged = Value::from(other.to_str().expect("UTF-8"));
    run(async {
        for (name, field) in [("out", "to"), ("out", "from"), ("out.csv", "file")] {
            let map = settings(&directory.path().join(name), &[("format", "csv".into())]);
            let mut harness = SinkHarness::open(&sink, map, 1).await;
            harness.run(&small_cuts(1), |_| {}).await;
            let mut output = harness.prepare_end().await;
            let Value::Map(fields) = &mut output[0].description else { panic!("it is a map") };
            assert!(fields.insert(field.to_owned(), forged.clone()).is_some(), "{field}");
            let published = harness.publish_all(&output).await;
            let discarded = harness.committer().await.discard(output).await;
            for done in [published, discarded] {
                assert_eq!(done.err().map(|error| error.code), Some("restore-path"), "{field}");
            }
            harness.cancel(AttemptEnd::Killed, false).await;
        }
    });
    assert_eq!(std::fs::read(&other).expect("reads"), b"untouched");
}
