//! A publisher of a single file freezes, another one does its work, and a newer job writes the same path.
//! Then the first one wakes up, and believes that its lease has lasted.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use tokio::sync::{mpsc, oneshot};
use weir_operator_api::{CommitControl, CommitLease};

use super::FileSink;
use super::sink_contract_tests::{rows_of, settings, small_cuts};
use crate::sink_contract::{SinkHarness, run};
use crate::source_contract::SettingsMap;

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
