//! Write-ahead output reaches the store, also after an outage, and is read from there.

use std::path::Path;

use tokio_util::sync::CancellationToken;
use weir_core::{AttemptNumber, FencingToken, JobId};
use weir_testkit::FakeClock;

use super::*;
use crate::seed::Seeds;
use crate::snapshot::CheckpointStores;
use crate::snapshot::upload::STORE_BACKOFF;

struct Bench {
    clock: FakeClock,
    stores: CheckpointStores,
    url: String,
    log: SinkLog,
    budget: Arc<MemoryBudget>,
    cancel: CancellationToken,
}

fn bench(directory: &Path) -> Bench {
    bench_with(directory, MemoryBudget::new(1 << 30))
}

fn bench_with(directory: &Path, budget: Arc<MemoryBudget>) -> Bench {
    let (clock, cancel) = (FakeClock::default(), CancellationToken::new());
    let stores =
        CheckpointStores::of_process(Arc::new(clock.clone()), Seeds::new(Some(1), Arc::new(clock.clone())));
    let url = format!("file://{}", directory.display());
    let setup = v1::CheckpointSetup { store: url.clone(), incarnation: "1".repeat(32), ..Default::default() };
    let owner = (JobId(1), FencingToken { term: 1, attempt: AttemptNumber(1) });
    let checkpointing =
        Checkpointing::new(owner, &setup, stores.clone(), Arc::new(clock.clone()), CancellationToken::new());
    let checkpointing = checkpointing.expect("a store").of_task(cancel.clone());
    let log = SinkLog::new(Some(checkpointing), Arc::clone(&budget), Handle::current());
    Bench { clock, stores, url, log, budget, cancel }
}

impl Bench {
    async fn output(&self, text: &'static str) -> UnpublishedOutput {
        let piece = self.log.append(Bytes::from_static(text.as_bytes())).await.expect("there is room");
        let item = PreparedItem { description: Value::Null, pieces: vec![piece] };
        UnpublishedOutput::of_cut(CheckpointId(3), vec![item]).expect("it is of this log").remove(0)
    }

    /// What a committer reads of this output from the store at `url`.
    async fn read(&self, output: &OutputState, url: &str) -> Bytes {
        let store = self.stores.get(url, &Default::default()).expect("a store");
        let (section, recent) = (output.sections[0].clone(), RecentOutput::default());
        StoredPiece { store, section, recent }.read().await.expect("it is there")
    }
}

#[tokio::test]
async fn output_is_stored_for_the_job_and_copied_for_savepoints() {
    let directory = tempfile::tempdir().expect("a directory");
    let bench = bench(&directory.path().join("store"));
    let mut output = bench.output("rows").await;
    output.refer("").await.expect("it is stored");
    let of_checkpoint = output.clone().into_state();
    assert_eq!((of_checkpoint.checkpoint, of_checkpoint.sequence), (CheckpointId(3), 0));
    assert_eq!(&bench.read(&of_checkpoint, &bench.url).await[..], b"rows");
    output.refer("").await.expect("it is there");
    assert_eq!(output.clone().into_state(), of_checkpoint, "it is stored once");
    let savepoint = format!("file://{}/savepoint", directory.path().display());
    output.refer(&savepoint).await.expect("it is copied");
    let of_savepoint = output.into_state();
    assert!(of_savepoint.sections[0].object.path.starts_with("data/"), "relative to the savepoint");
    std::fs::remove_dir_all(directory.path().join("store")).expect("the job's objects are gone");
    assert_eq!(&bench.read(&of_savepoint, &savepoint).await[..], b"rows");
}

/// An outage of the store costs checkpoints and not the job: output waits in memory, up to a limit.
#[tokio::test]
async fn all_output_is_stored_after_an_outage() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("store");
    // A file in the place of the directory: no object can be stored.
    std::fs::write(&root, "in the way").expect("writes");
    let bench = bench(&root);
    let mut output = bench.output("rows").await;
    output.refer("").await.expect_err("a checkpoint says why it fails");
    let full = Bytes::from(vec![0; UNSTORED_BYTES_MAX as usize - 4]);
    bench.log.append(full).await.expect("there is room for just that");
    assert_eq!(bench.budget.used(), UNSTORED_BYTES_MAX as usize, "it is in the worker's budget");
    let one_more = bench.log.append(Bytes::from_static(b"x"));
    let mut one_more = std::pin::pin!(one_more);
    assert!(futures::poll!(&mut one_more).is_pending(), "the sink waits");
    std::fs::remove_file(&root).expect("the store is back");
    let waited = async {
        loop {
            bench.clock.advance(STORE_BACKOFF.max);
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        appended = one_more => drop(appended.expect("there is room again")),
        () = waited => {}
    }
    output.refer("").await.expect("it is stored");
    let output = output.into_state();
    assert_eq!(&bench.read(&output, &bench.url).await[..], b"rows");
    bench.stores.recent_output().take(&output.sections[0]);
    assert!(bench.budget.used() < UNSTORED_BYTES_MAX as usize, "what is published takes no memory");
    bench.cancel.cancel();
}

#[tokio::test]
async fn piece_that_waits_for_the_store_is_in_memory_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("store");
    std::fs::write(&root, "in the way").expect("writes");
    let (bench, original) = (bench(&root), Bytes::from(b"rows".to_vec()));
    let piece = bench.log.append(original.clone()).await.expect("there is room");
    // The upload begins.
    tokio::task::yield_now().await;
    assert!(original.is_unique(), "the log holds only the object");
    assert_eq!(piece.read().await.expect("it is in memory"), original);
    bench.cancel.cancel();
}

/// Windows that fire are no source that could be slowed down: two sinks once held all that a worker had.
#[tokio::test]
async fn sink_of_a_small_worker_waits_sooner() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("store");
    std::fs::write(&root, "in the way").expect("writes");
    let bench = bench_with(&root, MemoryBudget::new(128 << 20));
    bench.log.append(Bytes::from(vec![0; 8 << 20])).await.expect("there is room for just that");
    let one_more = std::pin::pin!(bench.log.append(Bytes::from_static(b"x")));
    assert!(futures::poll!(one_more).is_pending(), "the sink waits");
    bench.cancel.cancel();
}

#[tokio::test]
async fn output_of_a_cancelled_task_is_given_up_while_its_attempt_goes_on() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("store");
    std::fs::write(&root, "in the way").expect("writes");
    let bench = bench(&root);
    drop(bench.output("rows").await);
    bench.cancel.cancel();
    let all_room = bench.log.room.acquire_many(UNSTORED_BYTES_MAX);
    assert!(tokio::time::timeout(std::time::Duration::from_secs(20), all_room).await.is_ok());
}

#[tokio::test]
async fn output_that_fits_is_published_from_memory_once_or_expires() {
    let directory = tempfile::tempdir().expect("a directory");
    let bench = bench_with(&directory.path().join("store"), MemoryBudget::new(64 << 20));
    let (store, mut pieces) =
        (bench.stores.get(&bench.url, &Default::default()).expect("a store"), Vec::new());
    for number in 0..3 {
        let piece = bench.log.append(vec![number; 1 << 20].into()).await.expect("there is room");
        let piece = (piece as Arc<dyn Any + Send + Sync>).downcast::<LoggedPiece>().expect("of this log");
        let section = piece.store().await.expect("it is stored");
        assert!(store.get_section(&section).await.expect("it is there") == vec![number; 1 << 20]);
        store.delete(&section.object.path).await.expect("deletes");
        pieces.push(StoredPiece { store: Arc::clone(&store), section, recent: bench.stores.recent_output() });
    }
    assert_eq!(bench.budget.used(), 2 << 20);
    assert!(pieces[1].read().await.expect("it is in memory") == vec![1; 1 << 20]);
    assert!(pieces[1].read().await.is_err() && pieces[2].read().await.is_err());
    assert_eq!(bench.budget.used(), 1 << 20);
    for _ in 0..100 {
        bench.clock.advance(PUBLICATION_WAIT);
        tokio::task::yield_now().await;
    }
    assert_eq!(bench.budget.used(), 0, "another worker has published the first");
}
