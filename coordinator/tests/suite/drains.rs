//! Workers that are cordoned, drained or asked to end, as clients and workers see them, over loopback, with
//! workers that only speak the protocol.

use std::future::Future;
use std::time::Duration;

use crate::support::*;
use tonic::Code;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, TaskState, WorkerState};
use weir_testkit::clock::FakeClock;

fn nothing(_: &FakeClock) {}

/// A worker that ends after its jobs have moved interrupts nothing.
async fn assert_no_loss_told(served: &mut Served, id: &str) {
    let told = served.details(id).await.timeline.expect("a timeline").events;
    assert!(told.iter().all(|event| event.kind != "worker-lost"), "{told:#?}");
}

/// Waits while time passes slowly.
async fn soon<T>(served: &Served, coming: impl Future<Output = T>) -> T {
    tokio::pin!(coming);
    for _ in 0..10_000 {
        match tokio::time::timeout(Duration::from_millis(1), &mut coming).await {
            Ok(value) => return value,
            Err(_) => served.clock.advance(Duration::from_millis(10)),
        }
    }
    panic!("it does not come");
}

fn drain(workers: &[&str], force: bool) -> v1::CordonWorkersRequest {
    let workers = workers.iter().map(|worker| (*worker).to_owned()).collect();
    v1::CordonWorkersRequest { workers, drain: true, force, reason: "upgrade".to_owned() }
}

async fn workers(served: &mut Served) -> Vec<(String, WorkerState, String)> {
    let cluster = served.client.get_cluster(v1::GetClusterRequest {}).await.expect("cluster").into_inner();
    let shown = |worker: v1::WorkerDetails| (worker.worker.clone(), worker.state(), worker.reason);
    cluster.workers.into_iter().chain(cluster.absent_workers).map(shown).collect()
}

/// A job with one task on worker `a`.
async fn on_a(served: &mut Served) -> (String, FakeWorker, v1::Deploy) {
    let mut worker = FakeWorker::attach(served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    (id, worker, deploy)
}

/// Takes the checkpoint before a move, publishes it, and ends the tasks.
async fn moves_away(served: &Served, worker: &mut FakeWorker, deploy: &v1::Deploy) -> u64 {
    let checkpoint = soon(served, worker.trigger()).await.checkpoint_id;
    worker.acknowledge(deploy, checkpoint).await;
    ends_after(checkpoint, worker, deploy).await;
    checkpoint
}

async fn ends_after(checkpoint: u64, worker: &mut FakeWorker, deploy: &v1::Deploy) {
    let publish = worker.publish().await;
    worker.cancel().await;
    worker.answer(&publish, None).await;
    assert_eq!(worker.completed().await, checkpoint);
    worker.report_all(deploy, TaskState::Canceled).await;
}

#[tokio::test]
async fn drained_worker_hands_its_job_over_once_from_a_checkpoint() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let (id, mut a, deploy) = on_a(&mut served).await;
    let refused = served.client.cordon_workers(drain(&["a"], false)).await.expect_err("there is no other");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let text = refused.message();
    assert!(text.contains(&id) && text.contains("needs 1 slot,") && text.contains("--force"), "{text}");
    assert_eq!(workers(&mut served).await, [("a".to_owned(), WorkerState::Active, String::new())]);

    let mut b = FakeWorker::attach(&served, "b", 1).await;
    let _c = FakeWorker::attach(&served, "c", 1).await;
    // Both at once: the job must not go to c.
    served.client.cordon_workers(drain(&["a", "c"], false)).await.expect("there is room");
    let checkpoint = moves_away(&served, &mut a, &deploy).await;
    let again = b.run_alone().await;
    assert_eq!(positions(&again), [(0, Some(checkpoint as i64))]);
    served.until_state(&id, JobState::Running, nothing).await;
    let details = served.details(&id).await;
    assert_eq!((details.restart_count, details.restored_checkpoint_id), (0, checkpoint));
    let upgrade = || "upgrade".to_owned();
    let expected = [
        ("a".to_owned(), WorkerState::Drained, upgrade()),
        ("b".to_owned(), WorkerState::Active, String::new()),
        ("c".to_owned(), WorkerState::Drained, upgrade()),
    ];
    assert_eq!(workers(&mut served).await, expected);
    drop(a);
    served.until_workers(2).await;
    soon(&served, b.trigger()).await;
    assert_no_loss_told(&mut served, &id).await;
    served.kill();
}

#[tokio::test]
async fn cordon_outlives_coordinator_and_worker() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let at_home = |id: &str| v1::Register { home: "home of a".to_owned(), ..register(id, 1) };
    let a = FakeWorker::connect(&served, at_home("a")).await;
    served.until_workers(1).await;
    let order = v1::CordonWorkersRequest { drain: false, ..drain(&["a"], false) };
    served.client.cordon_workers(order).await.expect("cordoned");
    served.kill();
    drop(a);
    let mut served = Served::start_mortal(dir.path()).await;
    let cordoned = |id: &str| (id.to_owned(), WorkerState::Cordoned, "upgrade".to_owned());
    assert_eq!(workers(&mut served).await, [cordoned("a")], "it is not there yet");
    let _a = FakeWorker::connect(&served, at_home("a-again")).await;
    served.until_workers(1).await;
    assert_eq!(workers(&mut served).await, [cordoned("a-again")]);
    let id = served.submit(job(1, 1)).await;
    served.until(&id, |details| details.waiting_for.contains("0 are free; 1 more on workers"), nothing).await;
    let unknown = v1::UncordonWorkersRequest { workers: vec!["x".to_owned()] };
    let refused = served.client.uncordon_workers(unknown).await.expect_err("there is no x");
    assert_eq!(refused.code(), Code::NotFound);
    let order = v1::UncordonWorkersRequest { workers: vec!["a-again".to_owned()] };
    served.client.uncordon_workers(order).await.expect("uncordoned");
    served.until(&id, |details| details.waiting_for.is_empty(), nothing).await;
    served.kill();
}

/// A new leader finds the drain, and goes on with it.
#[tokio::test]
async fn drain_goes_on_after_the_coordinator_died() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let (id, mut a, deploy) = on_a(&mut served).await;
    let b = FakeWorker::attach(&served, "b", 1).await;
    served.client.cordon_workers(drain(&["a"], false)).await.expect("there is room");
    soon(&served, a.trigger()).await;
    served.kill();
    let mut served = Served::start_mortal(dir.path()).await;
    let draining = ("a".to_owned(), WorkerState::Draining, "upgrade".to_owned());
    assert_eq!(workers(&mut served).await, [draining], "it has not come back, and its tasks run");
    let running = deploy.tasks.iter().map(|task| change(&deploy, task, TaskState::Running)).collect();
    let mut a = a.come_back(&served, running).await;
    let mut b = b.come_back(&served, Vec::new()).await;
    a.start().await;
    a.aborted().await;
    moves_away(&served, &mut a, &deploy).await;
    b.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    assert_eq!(served.details(&id).await.restart_count, 0);
    served.kill();
}

#[tokio::test]
async fn worker_that_was_asked_to_end_may_when_its_jobs_have_moved() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let (id, mut a, deploy) = on_a(&mut served).await;
    let leaving = |sequence| v1::Heartbeat { sequence, is_leaving: true, ..v1::Heartbeat::default() };
    a.send(Report::Heartbeat(leaving(1))).await;
    // There is no other worker: the job stops after a checkpoint, and waits.
    let checkpoint = moves_away(&served, &mut a, &deploy).await;
    served.until(&id, |details| details.waiting_for.contains("needs 1 slot"), nothing).await;
    a.send(Report::Heartbeat(leaving(2))).await;
    while !a.heartbeat_answer().await.may_leave {}
    drop(a);
    served.until_workers(0).await;
    let mut b = FakeWorker::attach(&served, "b", 1).await;
    assert_eq!(positions(&b.run_alone().await), [(0, Some(checkpoint as i64))]);
    served.until_state(&id, JobState::Running, nothing).await;
    assert_no_loss_told(&mut served, &id).await;
    served.kill();
}

/// Without these flags a worker of 0.3 would write slower formats, and split no large key.
#[tokio::test]
async fn orders_allow_all_that_a_worker_of_0_3_asks_about() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let (_, mut a, deploy) = on_a(&mut served).await;
    assert!(deploy.checkpoints.expect("it has a store").may_split_keys);
    served.client.cordon_workers(drain(&["a"], true)).await.expect("it is forced");
    let trigger = soon(&served, a.trigger()).await;
    assert!(trigger.may_be_native && trigger.may_be_packed && trigger.may_hold_changes);
    served.kill();
}

#[tokio::test]
async fn state_of_a_sink_is_divided_before_its_next_worker_is_known() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut a = FakeWorker::attach(&served, "a", 3).await;
    let id = served.submit(job(3, 3)).await;
    let deploy = a.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.client.cordon_workers(drain(&["a"], true)).await.expect("it is forced");
    let checkpoint = soon(&served, a.trigger()).await.checkpoint_id;
    for task in &deploy.tasks {
        let mut state = kept(&deploy, task, checkpoint, &["part"]);
        state.operators[1].state.sink_states.push("saved".into());
        let state = state.encode().expect("it keeps the rules").to_vec();
        let answer = v1::CheckpointAcknowledged { state, ..acknowledgement(&deploy, task, checkpoint) };
        a.send(Report::CheckpointAcknowledged(answer)).await;
    }
    ends_after(checkpoint, &mut a, &deploy).await;
    // The state is assigned before anybody knows this worker.
    served.until(&id, |details| !details.waiting_for.is_empty(), nothing).await;
    let mut b = FakeWorker::attach(&served, "b", 3).await;
    let counts = b.deploy().await.restores.into_iter().map(|restore| {
        let state = weir_checkpoint::TaskState::decode(&restore.state, "order").expect("it is valid");
        state.operators.iter().flat_map(|of| &of.state.sink_states).count()
    });
    assert_eq!(Vec::from_iter(counts), [1; 3]);
    served.kill();
}

/// Asks for the workers until they are as wanted, while time passes.
async fn until_workers(served: &mut Served, is_so: impl Fn(&[(String, WorkerState, String)]) -> bool) {
    for _ in 0..10_000 {
        if is_so(&workers(served).await) {
            return;
        }
        served.clock.advance(Duration::from_millis(10));
    }
    panic!("the workers do not become so: {:?}", workers(served).await);
}

/// Waits until so many workers are registered, while time passes.
async fn until_there(served: &mut Served, count: usize) {
    for _ in 0..10_000 {
        let cluster =
            served.client.get_cluster(v1::GetClusterRequest {}).await.expect("cluster").into_inner();
        if cluster.workers.len() == count {
            return;
        }
        served.clock.advance(Duration::from_millis(10));
    }
    panic!("there are not {count} workers");
}

fn shaky(life: u32) -> v1::Register {
    v1::Register { home: "shaky".to_owned(), ..register(&format!("a{life}"), 1) }
}

/// Beside a steady worker another one is lost three times, and comes again.
async fn beside_a_shaky_one(served: &mut Served) -> FakeWorker {
    for life in 0..3 {
        let worker = FakeWorker::connect(served, shaky(life)).await;
        until_there(served, 2).await;
        drop(worker);
        until_there(served, 1).await;
    }
    FakeWorker::connect(served, shaky(3)).await
}

fn is_cordoned_as_sick((id, state, why): &(String, WorkerState, String)) -> bool {
    id == "a3" && *state == WorkerState::Cordoned && why.contains("lost 3 times")
}

/// A worker that comes and goes interrupts its jobs each time. But one that runs badly is better than none.
#[tokio::test]
async fn worker_that_is_lost_again_and_again_gets_no_tasks_until_jobs_need_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let _steady = FakeWorker::attach(&served, "steady", 1).await;
    let _shaky = beside_a_shaky_one(&mut served).await;
    until_workers(&mut served, |workers| workers.iter().any(is_cordoned_as_sick)).await;
    served.submit(job(2, 2)).await;
    let is_active = |(_, state, _): &(String, WorkerState, String)| *state == WorkerState::Active;
    until_workers(&mut served, |workers| workers.iter().all(is_active)).await;
    served.kill();
}

/// The sick worker registered first, and got the tasks of a job for which there was room elsewhere.
#[tokio::test]
async fn new_leader_waits_for_the_others_before_it_needs_a_sick_worker() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let steady = FakeWorker::attach(&served, "steady", 1).await;
    let shaky = beside_a_shaky_one(&mut served).await;
    until_workers(&mut served, |workers| workers.iter().any(is_cordoned_as_sick)).await;
    served.kill();
    let mut served = Served::start_mortal(dir.path()).await;
    let _shaky = shaky.come_back(&served, Vec::new()).await;
    served.submit(job(1, 1)).await;
    for _ in 0..40 {
        served.clock.advance(Duration::from_millis(100));
        assert!(workers(&mut served).await.iter().all(is_cordoned_as_sick));
    }
    let mut steady = steady.come_back(&served, Vec::new()).await;
    steady.run_alone().await;
    served.kill();
}

/// The leader replaced the order by one that ended as soon as a job waited for slots.
#[tokio::test]
async fn worker_that_a_user_has_cordoned_stays_so_when_it_is_sick_too() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let _steady = FakeWorker::attach(&served, "steady", 1).await;
    let first = FakeWorker::connect(&served, shaky(9)).await;
    until_there(&mut served, 2).await;
    let order = v1::CordonWorkersRequest { drain: false, ..drain(&["a9"], false) };
    served.client.cordon_workers(order).await.expect("cordoned");
    drop(first);
    until_there(&mut served, 1).await;
    let _shaky = beside_a_shaky_one(&mut served).await;
    until_there(&mut served, 2).await;
    for step in 0..40 {
        if step == 20 {
            served.submit(job(2, 2)).await;
        }
        served.clock.advance(Duration::from_millis(100));
        let expected = ("a3".to_owned(), WorkerState::Cordoned, "upgrade".to_owned());
        assert_eq!(workers(&mut served).await[0], expected);
    }
    served.kill();
}

/// The store is down for a moment. The job tolerates no failed checkpoint; but nobody needed this one.
#[tokio::test]
async fn failed_checkpoint_before_a_move_breaks_no_job() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut a = FakeWorker::attach(&served, "a", 1).await;
    let config = [("execution.checkpointing.tolerable-failed-checkpoints", "0"), NO_RESTART];
    let id = served.submit(job_with(1, 1, &config)).await;
    let deploy = a.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let mut b = FakeWorker::attach(&served, "b", 1).await;
    served.client.cordon_workers(drain(&["a"], false)).await.expect("there is room");
    let checkpoint_id = soon(&served, a.trigger()).await.checkpoint_id;
    let declined = v1::CheckpointDeclined {
        token: deploy.token.clone(),
        task: Some(deploy.tasks[0]),
        checkpoint_id,
        failure: Some(failure("checkpoint-store-full", "external")),
    };
    a.send(Report::CheckpointDeclined(declined)).await;
    assert_eq!(a.aborted().await, checkpoint_id);
    moves_away(&served, &mut a, &deploy).await;
    b.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.kill();
}

/// The order was on disk, and the coordinator did not know. Nobody could take it back.
#[tokio::test]
async fn cordon_that_failed_and_is_on_disk_can_be_taken_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_on_files(dir.path()).await;
    let _a = FakeWorker::attach(&served, "a", 1).await;
    let cordon = || v1::CordonWorkersRequest { drain: false, ..drain(&["a"], false) };
    let uncordon = || v1::UncordonWorkersRequest { workers: vec!["a".to_owned()] };
    served.client.cordon_workers(cordon()).await.expect("cordoned");
    let file = dir.path().join("jobs/cordons");
    let written = std::fs::read(&file).expect("it is on disk");
    served.client.uncordon_workers(uncordon()).await.expect("uncordoned");
    std::fs::remove_file(&file).expect("removed");
    std::fs::create_dir_all(file.join("in the way")).expect("a directory");
    served.client.cordon_workers(cordon()).await.expect_err("it cannot be written");
    std::fs::remove_dir_all(&file).expect("removed");
    std::fs::write(&file, written).expect("as if only the last step had failed");
    served.client.uncordon_workers(uncordon()).await.expect("uncordoned");
    served.kill();
    let mut served = Served::start_on_files(dir.path()).await;
    assert_eq!(workers(&mut served).await, []);
    served.kill();
}

#[tokio::test]
async fn worker_that_answers_in_time_and_works_slowly_is_cordoned_and_its_job_moves() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut both = [FakeWorker::attach(&served, "a", 1).await, FakeWorker::attach(&served, "b", 1).await];
    let id = served.submit(job_with(2, 2, &[("execution.checkpointing.interval", "10 h")])).await;
    let deploys = futures::future::join_all(both.iter_mut().map(FakeWorker::run_alone)).await;
    served.until_state(&id, JobState::Running, nothing).await;
    let mut spare = FakeWorker::attach(&served, "c", 1).await;
    let mut rows = 0;
    for beat in 1..=19 {
        served.clock.advance(Duration::from_secs(15));
        for ((worker, deploy), busy_ms) in both.iter().zip(&deploys).zip([1000, 15_000]) {
            let metrics = Some(v1::TaskMetrics { busy_ms: beat * busy_ms, ..counted(beat * 100) });
            let (token, task) = (deploy.token.clone(), Some(deploy.tasks[0]));
            let tasks = vec![v1::TaskReport { token, task, metrics, alignment: None }];
            worker
                .send(Report::Heartbeat(v1::Heartbeat { sequence: beat, tasks, ..Default::default() }))
                .await;
            rows += 100;
            served.until(&id, |details| details.source_records == rows, nothing).await;
        }
    }
    until_workers(&mut served, |workers| workers[1].2 == "slow 9 times within 10 minutes").await;
    let checkpoint = soon(&served, both[1].trigger()).await.checkpoint_id;
    both[1].acknowledge(&deploys[1], checkpoint).await;
    moves_away(&served, &mut both[0], &deploys[0]).await;
    both[1].report_all(&deploys[1], TaskState::Canceled).await;
    assert_eq!(spare.deploy().await.tasks, deploys[1].tasks);
    served.kill();
}
