//! A cluster of one takes over the files of an earlier version, and may die at any step of that. A
//! coordinator that keeps its jobs in files stands for that version: it reads, and refuses, the same.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;
use weir_connector_api::Registry;
use weir_coordinator::{Coordinator, CoordinatorConfig};
use weir_proto::v1::{self, JobState};
use weir_testkit::clock::FakeClock;

use super::{nothing, running};
use crate::support::*;

thread_local! {
    /// The directory that is taken over, and what it held after each sync.
    static STEPS: RefCell<(Option<PathBuf>, Vec<TempDir>)> = const { RefCell::new((None, Vec::new())) };
}

fn copy_into(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("make");
    for entry in fs::read_dir(from).expect("list").map(|entry| entry.expect("list")) {
        match entry.path().is_dir() {
            true => copy_into(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).expect("copy")),
        }
    }
}

fn copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().expect("a directory");
    copy_into(from, to.path());
    to
}

/// Leaves the files of a job that was canceled, of one that runs, and of a cordon.
async fn leave_files(dir: &Path) -> (String, FakeWorker, v1::Deploy) {
    let mut served = Served::start_on_files(dir).await;
    let job_id = served.submit(job(1, 1)).await;
    let cancel = v1::CancelJobRequest { job_id: job_id.clone(), ..Default::default() };
    served.client.cancel_job(cancel).await.expect("accepted");
    served.until_state(&job_id, JobState::Canceled, nothing).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let home = "home".to_owned();
    let _idle = FakeWorker::connect(&served, v1::Register { home, ..register("idle", 1) }).await;
    served.until_workers(2).await;
    let cordon = v1::CordonWorkersRequest { workers: vec!["idle".to_owned()], ..Default::default() };
    served.client.cordon_workers(cordon).await.expect("cordoned");
    served.ended().await;
    (id, worker, deploy)
}

/// Both jobs and the cordon are known.
async fn knows_all(served: &mut Served, step: usize) {
    let cluster = served.client.get_cluster(v1::GetClusterRequest {}).await.expect("an answer").into_inner();
    assert_eq!((served.list().await.len(), cluster.absent_workers.len()), (2, 1), "step {step}");
}

#[tokio::test]
async fn files_are_taken_over_whenever_it_dies_and_the_earlier_version_never_starts_empty() {
    let dir = tempfile::tempdir().expect("a directory");
    let (id, worker, deploy) = leave_files(dir.path()).await;
    // As if it had been started many times. Workers refuse a smaller term.
    fs::write(dir.path().join("term"), "40\n").expect("write");
    weir_blocking::inline_here();
    STEPS.set((Some(dir.path().to_owned()), Vec::new()));
    weir_durable::watch_syncs_here(|_| {
        STEPS.with_borrow_mut(|(dir, steps)| steps.extend(dir.as_deref().map(copy)));
    });
    let mut served = Served::start(dir.path()).await;
    knows_all(&mut served, 0).await;
    let (_, steps) = STEPS.take();
    let _worker = worker.come_back(&served, running(&deploy)).await;
    served.until_state(&id, JobState::Running, nothing).await;
    assert_eq!(served.details(&id).await.restart_count, 0, "its task is adopted");
    served.ended().await;

    let mut refusals = Vec::new();
    for (step, left) in steps.iter().enumerate() {
        let earlier = copy(left.path());
        let mut config = CoordinatorConfig::new(([127, 0, 0, 1], 0).into(), earlier.path());
        config.replication = None;
        let bound = Coordinator::bind(config, Registry::default(), Arc::new(FakeClock::default())).await;
        let refusal = bound.err().map(|error| error.code());
        if refusal.is_none() {
            let mut served = Served::start_on_files(earlier.path()).await;
            knows_all(&mut served, step).await;
            served.ended().await;
        }
        refusals.push(refusal);
        let mut served = Served::start(earlier.path()).await;
        knows_all(&mut served, step).await;
        let mut worker = FakeWorker::connect(&served, register("late", 1)).await;
        let Some(super::Order::Registered(registered)) = worker.next().await else {
            panic!("not registered")
        };
        assert!(registered.term > 40, "step {step}");
        served.ended().await;
        assert!(!earlier.path().join("jobs").exists(), "step {step}");
    }
    refusals.dedup();
    assert_eq!(refusals, [None, Some("coordinator-peers")]);
}

/// Whoever adds coordinators is tempted to give the first a new `--checkpoint-dir`.
#[tokio::test]
async fn cluster_of_one_ends_if_its_jobs_would_not_find_their_checkpoints() {
    let mut pair = super::Pair::running().await;
    pair.commit().await;
    pair.workers[0].0.publish().await;
    pair.served.ended().await;
    let mut config = CoordinatorConfig::new(([127, 0, 0, 1], 0).into(), pair.dir.path());
    config.checkpoint_dir = Some(pair.dir.path().join("shared").display().to_string());
    let bound = loop {
        match Coordinator::bind(config.clone(), Registry::default(), Arc::new(FakeClock::default())).await {
            Err(error) if error.code() == "data-dir-in-use" => tokio::task::yield_now().await,
            bound => break bound.expect("bind"),
        }
    };
    let error = bound.serve(Default::default()).await.expect_err("they are in its data directory");
    assert!(error.to_string().contains("stop the workers and copy"), "{error}");
}
