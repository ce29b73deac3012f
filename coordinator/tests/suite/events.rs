//! The timeline of a job, as somebody on call reads it: with fake workers, over loopback.

use std::time::Duration;

use crate::support::*;
use tonic::Code;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobEvent, JobState, TaskState};
use weir_testkit::clock::FakeClock;

fn nothing(_: &FakeClock) {}

fn a_little(clock: &FakeClock) {
    clock.advance(Duration::from_millis(1));
}

async fn events(served: &mut Served, job: &str) -> Vec<JobEvent> {
    served.details(job).await.timeline.expect("a timeline").events
}

fn kinds(events: &[JobEvent]) -> Vec<&str> {
    events.iter().map(|event| event.kind.as_str()).collect()
}

fn of_kind<'a>(events: &'a [JobEvent], kind: &str) -> &'a JobEvent {
    events.iter().rev().find(|event| event.kind == kind).unwrap_or_else(|| panic!("no {kind} in {events:#?}"))
}

/// Waits until something of this kind has happened, and lets time pass meanwhile.
async fn until_told(served: &mut Served, job: &str, kind: &str) -> Vec<JobEvent> {
    let is_told = |details: &v1::JobDetails| {
        let events = &details.timeline.as_ref().expect("a timeline").events;
        events.iter().any(|event| event.kind == kind)
    };
    served.until(job, is_told, a_little).await;
    events(served, job).await
}

/// Counters of a task into whose sink so many rows have gone.
fn delivered(deploy: &v1::Deploy, rows: u64) -> Report {
    let mut metrics = counted(rows);
    metrics.operators[1].records_in = rows;
    let report = v1::TaskReport {
        token: deploy.token.clone(),
        task: Some(deploy.tasks[0]),
        metrics: Some(metrics),
        ..v1::TaskReport::default()
    };
    Report::Heartbeat(v1::Heartbeat { tasks: vec![report], ..v1::Heartbeat::default() })
}

#[tokio::test]
async fn lost_worker_is_told_from_its_detection_to_the_next_output() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 2)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    worker.checkpoint(&deploy).await;
    served.clock.advance(Duration::from_secs(2));
    drop(worker);
    until_told(&mut served, &id, "waiting").await;
    let mut next = FakeWorker::attach(&served, "b", 1).await;
    let again = next.deploy().await;
    served.clock.advance(Duration::from_millis(400));
    let restored =
        Some(v1::RestoredState { copied_bytes: 3_000_000, stored_bytes: 1_000_000, rolled_back_bytes: 0 });
    next.report(v1::TaskStateChanged {
        restored,
        ..change(&again, &again.tasks[0], TaskState::Initializing)
    })
    .await;
    next.start().await;
    next.report_all(&again, TaskState::Running).await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.clock.advance(Duration::from_millis(300));
    next.send(delivered(&again, 5)).await;
    let told = until_told(&mut served, &id, "output-resumed").await;
    let before = ["submitted", "scheduled", "running"];
    let after =
        ["worker-lost", "restarting", "waiting", "scheduled", "restored", "running", "output-resumed"];
    assert_eq!(kinds(&told), [&before[..], &after].concat());
    assert!(told.is_sorted_by_key(|event| (event.number, event.at_unix_ms)));
    let lost = of_kind(&told, "worker-lost");
    assert_eq!(lost.worker, "a");
    assert!(lost.duration_ms >= Some(2000) && lost.text.contains("its process is gone"), "{lost:?}");
    let restarting = of_kind(&told, "restarting");
    assert!(restarting.text.contains("at once, from checkpoint 1, which is 2."), "{}", restarting.text);
    assert_eq!(restarting.failure.as_ref().map(|cause| cause.code.as_str()), Some("worker-lost"));
    let restored = of_kind(&told, "restored");
    assert_eq!((restored.checkpoint_id, restored.duration_ms, restored.attempt), (1, Some(400), 2));
    assert!(restored.text.contains("4.0 MB, of it 3.0 MB from copies"), "{}", restored.text);
    let (running, output) = (of_kind(&told, "running"), of_kind(&told, "output-resumed"));
    assert!(running.duration_ms >= Some(400) && output.duration_ms >= running.duration_ms.map(|ms| ms + 300));
    served.ended().await;
}

#[tokio::test]
async fn checkpoints_are_told_when_they_begin_to_fail_and_when_they_succeed_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    worker.checkpoint(&deploy).await;
    for _ in 0..3 {
        interval(&served);
        let checkpoint_id = worker.trigger().await.checkpoint_id;
        let declined = v1::CheckpointDeclined {
            token: deploy.token.clone(),
            task: Some(deploy.tasks[0]),
            checkpoint_id,
            failure: Some(failure("checkpoint-store-full", "external")),
        };
        worker.send(Report::CheckpointDeclined(declined)).await;
        assert_eq!(worker.aborted().await, checkpoint_id);
    }
    interval(&served);
    worker.checkpoint(&deploy).await;
    let told = until_told(&mut served, &id, "checkpoints-back").await;
    assert_eq!(kinds(&told)[3..], ["checkpoints-failing", "checkpoints-back"]);
    assert!(told[3].text.contains("disk on fire (checkpoint-store-full)"), "{}", told[3].text);
    assert!(told[4].duration_ms >= Some(30_000), "{:?}", told[4]);
    served.ended().await;
}

#[tokio::test]
async fn output_that_is_late_is_told_with_the_sink_that_holds_it_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with(1, 1, &[("execution.checkpointing.interval", "10 min")])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.clock.advance(Duration::from_secs(600));
    let trigger = worker.trigger().await;
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    let publish = worker.publish().await;
    served.clock.advance(Duration::from_secs(9));
    assert_eq!(kinds(&events(&mut served, &id).await).len(), 3, "it is not late yet");
    let told = until_told(&mut served, &id, "publication-delayed").await;
    assert!(told[3].text.contains("the sink `out` is still publishing"), "{}", told[3].text);
    served.clock.advance(Duration::from_secs(5));
    worker.answer(&publish, None).await;
    let told = until_told(&mut served, &id, "publication-resumed").await;
    assert_eq!(kinds(&told)[3..], ["publication-delayed", "publication-resumed"]);
    served.ended().await;
}

#[tokio::test]
async fn output_is_late_from_its_commit_until_the_sink_has_caught_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with(1, 1, &[("execution.checkpointing.interval", "30 s")])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    served.clock.advance(Duration::from_secs(30));
    let trigger = worker.trigger().await;
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    let first = worker.publish().await;
    served.clock.advance(Duration::from_secs(30));
    let next = worker.trigger().await.checkpoint_id;
    worker.acknowledge(&deploy, next).await;
    let is_committed = |job: &v1::JobDetails| {
        let mut all = job.checkpoints.iter().flat_map(|overview| &overview.latest);
        all.any(|of| of.checkpoint_id == next && of.status() == v1::CheckpointStatus::Completed)
    };
    served.until(&id, is_committed, nothing).await;
    served.clock.advance(Duration::from_secs(10));
    until_told(&mut served, &id, "publication-delayed").await;
    worker.answer(&first, None).await;
    worker.completed().await;
    let second = worker.publish().await;
    worker.answer(&second, None).await;
    let told = until_told(&mut served, &id, "publication-resumed").await;
    assert_eq!(kinds(&told)[3..], ["publication-delayed", "publication-resumed"]);
    assert_eq!(told[4].checkpoint_id, next);
    served.kill();
}

/// Who looks at a job after its end, or after a restart of the coordinator, sees all of it.
#[tokio::test]
async fn timeline_outlives_the_coordinator_and_the_job() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 1)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    worker.checkpoint(&deploy).await;
    let before = events(&mut served, &id).await;
    served.kill();
    let mut served = Served::start_mortal(dir.path()).await;
    let tasks = vec![change(&deploy, &deploy.tasks[0], TaskState::Running)];
    let mut worker = worker.come_back(&served, tasks).await;
    worker.start().await;
    worker.aborted().await;
    if let Some(Order::Publish(again)) = worker.next().await {
        // The coordinator before may have died before it wrote down that this is visible.
        worker.answer(&again, None).await;
        worker.completed().await;
    }
    served.until_state(&id, JobState::Running, nothing).await;
    let told = events(&mut served, &id).await;
    assert_eq!(told[..3], before[..], "what was written with the checkpoint is there");
    assert_eq!(kinds(&told)[3..], ["adopted"]);
    assert!(told[3].text.contains("in term 3: 1 task ran on"), "{}", told[3].text);

    let follow = v1::JobEventsRequest { job_id: id.clone(), follow: true };
    let mut followed = served.client.job_events(follow).await.expect("an answer").into_inner();
    let first = followed.message().await.expect("no error").expect("what is known");
    assert_eq!(first.timeline.expect("a timeline").events, told);
    let mut request = tonic::Request::new(v1::CancelJobRequest { job_id: id.clone(), ..Default::default() });
    request.metadata_mut().insert(weir_proto::CLIENT_NAME, "alice@laptop".parse().expect("a header"));
    served.client.cancel_job(request).await.expect("accepted");
    worker.cancel().await;
    worker.report_all(&deploy, TaskState::Canceled).await;
    served.until_state(&id, JobState::Canceled, a_little).await;
    let mut news = Vec::new();
    while let Some(answer) = followed.message().await.expect("no error") {
        news.extend(answer.timeline.expect("a timeline").events);
    }
    assert_eq!(kinds(&news), ["ordered", "canceled"], "and the stream ends with the job");
    assert_eq!(news[0].text, "alice@laptop cancels the job");
    assert!(news[1].text.contains("started again from file://"), "{}", news[1].text);
    served.ended().await;

    let mut served = Served::start(dir.path()).await;
    assert_eq!(events(&mut served, &id).await, [told, news].concat());
    served.ended().await;
}

/// Who follows a job while its only coordinator is started again must not hear that there is no such job.
#[tokio::test]
async fn job_that_was_left_to_the_next_coordinator_is_not_unknown() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let mut ids = Vec::new();
    for _ in 0..2 {
        let id = served.submit(job(1, 1)).await;
        worker.run_alone().await;
        served.until_state(&id, JobState::Running, nothing).await;
        ids.push(id);
    }
    // The coordinator waits for the end of this one.
    let cancel = v1::CancelJobRequest { job_id: ids[0].clone(), ..Default::default() };
    served.client.cancel_job(cancel).await.expect("accepted");
    worker.cancel().await;
    served.begin_shutdown();
    let follow = v1::JobEventsRequest { job_id: ids[1].clone(), follow: true };
    let refused = loop {
        if let Err(refused) = served.client.job_events(follow.clone()).await {
            break refused;
        }
    };
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().contains("the next one may know it"), "{refused}");
    served.ended().await;
}

#[tokio::test]
async fn job_that_is_given_up_says_why_in_one_place() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job_with(1, 1, &[NO_RESTART])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let rescale = v1::RescaleJobRequest { job_id: id.clone(), parallelism: 9 };
    served.client.rescale_job(rescale).await.expect_err("there are not so many slots");
    let failed = change(&deploy, &deploy.tasks[0], TaskState::Failed);
    worker.report(v1::TaskStateChanged { failure: Some(failure("sink-io", "external")), ..failed }).await;
    served.until_state(&id, JobState::Failed, a_little).await;
    let details = served.details(&id).await;
    let told = details.timeline.expect("a timeline").events;
    assert_eq!(kinds(&told)[3..], ["ordered", "order-refused", "failure", "gives-up", "failed"]);
    assert!(told[4].text.contains("needs 9 slots"), "{}", told[4].text);
    assert_eq!(told[5].text, "subtask 0 of 'in -> out': sink-io happened: disk on fire (sink-io)");
    assert_eq!(told[6].failure, details.failure);
    served.ended().await;
}

#[tokio::test]
async fn objects_that_the_store_has_lost_are_told() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let id = served.submit(job(1, 2)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    interval(&served);
    let mut answer = acknowledgement(&deploy, &deploy.tasks[0], worker.trigger().await.checkpoint_id);
    answer.stats.get_or_insert_default().lost_object_count = 2;
    worker.send(Report::CheckpointAcknowledged(answer)).await;
    let told = until_told(&mut served, &id, "warning").await;
    assert!(of_kind(&told, "warning").text.contains("lifecycle rules"), "{told:?}");
    served.ended().await;
}
