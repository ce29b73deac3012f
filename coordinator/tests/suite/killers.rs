//! A job that kills its workers, as the coordinator sees it: workers go, and those that come say who did it.

use std::time::Duration;

use crate::support::*;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState};

/// The first task of a deployment, ended by SIGABRT.
fn crash_of(deploy: &v1::Deploy) -> v1::TaskCrash {
    v1::TaskCrash { token: deploy.token.clone(), task: deploy.tasks.first().copied(), signal: 6 }
}

/// The worker's process ends under its tasks; another takes its place on the same data directory.
async fn crashed(served: &Served, worker: FakeWorker, (name, deploy): (&str, &v1::Deploy)) -> FakeWorker {
    worker.send(Report::Leave(v1::Leave {})).await;
    let register = v1::Register { crashes: vec![crash_of(deploy)], ..register(name, 1) };
    let mut next = FakeWorker::connect(served, register).await;
    assert!(next.next().await.is_some(), "it is registered");
    next
}

/// It was once deployed on the next worker, and killed that too, for ever.
#[tokio::test]
async fn job_that_kills_a_third_worker_is_stopped_and_not_moved() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    for name in ["b", "c"] {
        let deploy = deployed(&mut served, &mut worker, &id).await;
        worker = crashed(&served, worker, (name, &deploy)).await;
    }
    let deploy = deployed(&mut served, &mut worker, &id).await;
    // What is counted outlives the coordinator, and the last kill is heard while the job waits for its next
    // attempt.
    drop(worker);
    served.kill();
    let mut served = Served::start_mortal(dir.path()).await;
    let register = v1::Register { crashes: vec![crash_of(&deploy)], ..register("d", 1) };
    let _worker = FakeWorker::connect(&served, register).await;
    served.until_state(&id, JobState::Failed, |clock| clock.advance(Duration::from_millis(10))).await;
    let failure = served.details(&id).await.failure.expect("it says why");
    assert_eq!((failure.code.as_str(), failure.is_final), ("kills-workers", true));
    assert!(failure.chain[0].contains("3 attempts") && failure.chain[0].contains("SIGABRT"), "{failure:?}");
    assert!(!failure.vertex.is_empty(), "{failure:?}");
    served.ended().await;
}

/// The next deployment, while time passes.
async fn deployed(served: &mut Served, worker: &mut FakeWorker, id: &str) -> v1::Deploy {
    tokio::select! {
        deploy = worker.deploy() => deploy,
        _ = served.until(id, |_| false, |clock| clock.advance(Duration::from_millis(10))) => {
            panic!("nothing is deployed")
        }
    }
}
