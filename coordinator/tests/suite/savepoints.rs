//! Savepoints, stops and rescales as clients and workers see them, over loopback, with workers that only
//! speak the protocol.

use std::path::Path;
use std::time::Duration;

use crate::support::*;
use prost::Message;
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{
    CheckpointKind, Manifest, OperatorState, OperatorTaskState, StateObjectWriter, SubtaskState, TableScope,
    TableState, layout,
};
use weir_core::random::SplitMix64;
use weir_core::{CheckpointId, FencingToken, Incarnation, JobId, SubtaskIndex, Value};
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::v1::{self, JobState, StateFate, TaskState};
use weir_testkit::clock::FakeClock;

fn nothing(_: &FakeClock) {}

#[tokio::test]
async fn savepoint_is_the_users_and_a_new_job_goes_on_from_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let target = tempfile::tempdir().expect("a directory for savepoints");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(job(1, 2)).await;
    let take = |directory: &Path| v1::TakeCheckpointRequest {
        job_id: id.clone(),
        savepoint: true,
        directory: directory.display().to_string(),
    };
    let refused = served.client.take_checkpoint(take(target.path())).await.expect_err("it does not run yet");
    assert!(refused.message().contains("RUNNING"), "{}", refused.message());
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let unnamed = served.client.take_checkpoint(take(Path::new(""))).await.expect_err("no directory");
    assert!(unnamed.message().contains("savepoint-dir"), "{}", unnamed.message());
    let mut client = served.client.clone();
    let request = take(target.path());
    let taking = tokio::spawn(async move { client.take_checkpoint(request).await });
    let trigger = worker.trigger().await;
    let name = trigger.savepoint_directory.rsplit('/').next().expect("a name").to_owned();
    assert!(name.starts_with(&format!("savepoint-{}-", &id[..6])) && name.len() == 29, "{name}");
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    let taken = taking.await.expect("no panic").expect("taken").into_inner();
    assert_eq!((taken.checkpoint_id, &taken.path), (1, &trigger.savepoint_directory));
    assert_eq!(manifests(target.path()).len(), 1);
    // It commits nothing of the job's own: the output travels with the next checkpoint.
    interval(&served);
    assert_eq!(worker.checkpoint(&deploy).await, 2);
    // Another job, at another parallelism, from the savepoint: its output first, then its places.
    let request = v1::SubmitJobRequest {
        job: Some(job(1, 2)),
        restore_path: target.path().join(&name).display().to_string(),
        ..v1::SubmitJobRequest::default()
    };
    let answer = served.client.submit_job(request.clone()).await.expect("an answer").into_inner();
    assert_eq!(answer.problems, []);
    let publish = worker.publish().await;
    assert_eq!((publish.checkpoint_id, parts(&publish)), (1, vec!["0-1".to_owned()]));
    worker.answer(&publish, None).await;
    let restored = worker.deploy().await;
    assert_eq!(positions(&restored), [(0, Some(1)), (1, Some(1))]);
    assert_eq!(restored.restores[0].store, taken.path);
    let incarnation = |deploy: &v1::Deploy| deploy.checkpoints.clone().expect("a store").incarnation;
    assert_ne!(incarnation(&restored), incarnation(&deploy));
    // A job that does not fit, and a path that leads nowhere, are refused with reasons.
    let mut other = job(1, 2);
    other.operators[0].uid = "other".to_owned();
    other.operators[1].inputs = vec!["other".to_owned()];
    let submit = v1::SubmitJobRequest { job: Some(other), ..request.clone() };
    let problems = served.client.submit_job(submit.clone()).await.expect("an answer").into_inner().problems;
    assert_eq!(problems.iter().map(|problem| problem.operator.as_str()).collect::<Vec<_>>(), ["in"]);
    let nowhere = v1::SubmitJobRequest { restore_path: "/nowhere".to_owned(), ..request };
    let problems = served.client.submit_job(nowhere).await.expect("an answer").into_inner().problems;
    assert!(problems[0].reason.contains("[checkpoint-not-found]"), "{}", problems[0].reason);
    served.kill();
}

/// `in` -> `times` -> `firsts` (first_by_key) -> `out`: the smallest job with state of rows.
fn keyed_job(key: &str) -> v1::JobGraph {
    let settings = |fields: &[(&str, &str)]| {
        let fields = fields.iter().map(|(name, text)| ((*name).to_owned(), Value::from(*text))).collect();
        Some(weir_proto::convert::map_to_struct(&fields))
    };
    let operator = |uid: &str, kind: &str, input: &str, fields: &[(&str, &str)]| v1::Operator {
        uid: uid.to_owned(),
        kind: kind.to_owned(),
        inputs: vec![input.to_owned()],
        settings: settings(fields),
        ..v1::Operator::default()
    };
    let mut job = job(1, 2);
    let time = [("column", "t"), ("time", "from_epoch_millis(n)")];
    job.operators.insert(1, operator("times", "watermark", "in", &time));
    job.operators.insert(2, operator("firsts", "first_by_key", "times", &[("key", key)]));
    job.operators[3].inputs = vec!["firsts".to_owned()];
    job
}

#[tokio::test]
async fn state_that_a_changed_job_cannot_take_over_is_refused_at_submission() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(keyed_job("n")).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let mut client = served.client.clone();
    let request = v1::TakeCheckpointRequest {
        job_id: id.clone(),
        savepoint: true,
        directory: dir.path().join("savepoints").display().to_string(),
    };
    let taking = tokio::spawn(async move { client.take_checkpoint(request).await });
    let trigger = worker.trigger().await;
    for task in &deploy.tasks {
        let mut state = kept(&deploy, task, trigger.checkpoint_id, &[]);
        for uid in ["times", "firsts"] {
            let (uid, subtask) = (uid.into(), SubtaskIndex(task.subtask_index));
            state.operators.push(OperatorTaskState { uid, state: SubtaskState::new(subtask) });
        }
        let acknowledged = v1::CheckpointAcknowledged {
            state: state.encode().expect("right").to_vec(),
            ..acknowledgement(&deploy, task, trigger.checkpoint_id)
        };
        worker.send(Report::CheckpointAcknowledged(acknowledged)).await;
    }
    let path = taking.await.expect("no panic").expect("taken").into_inner().path;
    let submit = |job: v1::JobGraph| v1::SubmitJobRequest {
        job: Some(job),
        restore_path: path.clone(),
        ..v1::SubmitJobRequest::default()
    };
    let refused = served.client.submit_job(submit(keyed_job("t"))).await.expect("an answer").into_inner();
    let found: Vec<_> =
        refused.problems.iter().map(|problem| (problem.operator.as_str(), problem.field.as_str())).collect();
    assert_eq!(found, [("firsts", "key")]);
    assert!(
        refused.problems[0].reason.contains("kept with [n], the job has [t]"),
        "{}",
        refused.problems[0].reason
    );
    assert_eq!(fate_of_firsts(&mut served, submit(keyed_job("t"))).await, StateFate::Refused);
    assert_eq!(fate_of_firsts(&mut served, submit(keyed_job("n"))).await, StateFate::Restored);
    assert_eq!(served.list().await.len(), 1, "what is refused or checked is no job");
    let taken = served.client.submit_job(submit(keyed_job("n"))).await.expect("an answer").into_inner();
    assert_eq!((taken.problems, taken.risks.len()), (vec![], 1));
    assert!(taken.risks[0].reason.contains("runs on after this savepoint"), "{:?}", taken.risks);
    // A savepoint that does not say what its state means is restored, with a warning.
    forget_graph(&manifests(&dir.path().join("savepoints"))[0]);
    assert_eq!(fate_of_firsts(&mut served, submit(keyed_job("n"))).await, StateFate::Unchecked);
    let taken = served.client.submit_job(submit(keyed_job("n"))).await.expect("an answer").into_inner();
    assert_eq!(taken.problems, []);
    assert!(taken.risks[0].reason.contains("only the names and types"), "{:?}", taken.risks);
    served.kill();
}

async fn fate_of_firsts(served: &mut Served, request: v1::SubmitJobRequest) -> StateFate {
    let verdicts = served.client.check_job(request).await.expect("an answer").into_inner().verdicts;
    verdicts.iter().find(|verdict| verdict.operator == "firsts").expect("it has state").fate()
}

fn forget_graph(path: &Path) {
    let manifest = Manifest::decode(&std::fs::read(path).expect("readable"), "it").expect("a manifest");
    let bytes = Manifest { graph: Default::default(), ..manifest }.encode().expect("a manifest");
    std::fs::write(path, bytes).expect("writable");
}

#[tokio::test]
async fn stop_with_savepoint_ends_the_job_and_answers_with_the_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let target = tempfile::tempdir().expect("a directory for savepoints");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let savepoints = target.path().display().to_string();
    let id = served.submit(job_with(1, 1, &[("execution.checkpointing.savepoint-dir", &savepoints)])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let stop = |drain| v1::StopJobRequest {
        job_id: id.clone(),
        drain,
        savepoint: true,
        ..v1::StopJobRequest::default()
    };
    // One that fails leaves the job running, from its last checkpoint, as if nobody had asked.
    let (mut client, request) = (served.client.clone(), stop(false));
    let stopping = tokio::spawn(async move { client.stop_job(request).await });
    let trigger = worker.trigger().await;
    assert_eq!(trigger.after_barrier(), v1::AfterBarrier::Stop);
    let declined = v1::CheckpointDeclined {
        token: trigger.token.clone(),
        task: Some(deploy.tasks[0]),
        checkpoint_id: trigger.checkpoint_id,
        failure: Some(failure("checkpoint-store-full", "external")),
    };
    worker.send(Report::CheckpointDeclined(declined)).await;
    let refused = stopping.await.expect("no panic").expect_err("no savepoint, no stop");
    assert!(refused.message().contains("checkpoint-store-full happened"), "{}", refused.message());
    assert_eq!(worker.aborted().await, 1);
    worker.cancel().await;
    worker.report_all(&deploy, TaskState::Canceled).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    assert_eq!(served.details(&id).await.restart_count, 0);
    // One that succeeds.
    let (mut client, request) = (served.client.clone(), stop(true));
    let stopping = tokio::spawn(async move { client.stop_job(request).await });
    let trigger = worker.trigger().await;
    assert_eq!(trigger.after_barrier(), v1::AfterBarrier::Drain);
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    let publish = worker.publish().await;
    assert_eq!(publish.checkpoint_id, 0, "the end commits what the savepoint did not");
    worker.answer(&publish, None).await;
    let path = stopping.await.expect("no panic").expect("stopped").into_inner().savepoint_path;
    assert_eq!(path, trigger.savepoint_directory);
    served.until_state(&id, JobState::Finished, nothing).await;
    assert_eq!(manifests(target.path()).len(), 1, "a savepoint outlives its job");
    served.ended().await;
}

#[tokio::test]
async fn plain_stop_leaves_a_savepoint_beside_the_checkpoints() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = tempfile::tempdir().expect("a directory for checkpoints");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 1).await;
    let checkpoints = store.path().display().to_string();
    let id = served.submit(job_with(1, 1, &[("execution.checkpointing.dir", &checkpoints)])).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let request = v1::StopJobRequest { job_id: id.clone(), ..v1::StopJobRequest::default() };
    let mut client = served.client.clone();
    let stopping = tokio::spawn(async move { client.stop_job(request).await });
    let trigger = worker.trigger().await;
    assert_eq!(trigger.after_barrier(), v1::AfterBarrier::Stop);
    worker.acknowledge(&deploy, trigger.checkpoint_id).await;
    worker.report(finished(&deploy, &deploy.tasks[0], 1)).await;
    let publish = worker.publish().await;
    worker.answer(&publish, None).await;
    let path = stopping.await.expect("no panic").expect("stopped").into_inner().savepoint_path;
    assert!(path.contains(&checkpoints), "{path}");
    served.until_state(&id, JobState::Finished, nothing).await;
    assert_eq!(served.details(&id).await.retained.unwrap_or_default().savepoint, path);
    assert_eq!(manifests(store.path()).len(), 1, "the end of the job does not delete it");
    served.ended().await;
}

#[tokio::test]
async fn rescale_goes_on_from_a_checkpoint_of_its_own() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut worker = FakeWorker::attach(&served, "a", 2).await;
    let id = served.submit(job(1, 3)).await;
    let deploy = worker.run_alone().await;
    served.until_state(&id, JobState::Running, nothing).await;
    let rescale = |parallelism| v1::RescaleJobRequest { job_id: id.clone(), parallelism };
    let refused = served.client.rescale_job(rescale(3)).await.expect_err("there are two slots");
    assert!(refused.message().contains("needs 3 slots, 2 are free"), "{}", refused.message());
    let (mut client, request) = (served.client.clone(), rescale(2));
    let rescaling = tokio::spawn(async move { client.rescale_job(request).await });
    assert_eq!(worker.trigger().await.checkpoint_id, 1);
    worker.acknowledge(&deploy, 1).await;
    let publish = worker.publish().await;
    worker.cancel().await;
    served.clock.advance(Duration::from_millis(40));
    // The publication was on its way when the tasks were stopped: it counts all the same.
    worker.answer(&publish, None).await;
    assert_eq!(worker.completed().await, 1);
    worker.report_all(&deploy, TaskState::Canceled).await;
    let again = worker.run_alone().await;
    assert_eq!((again.tasks.len(), again.restores.len()), (2, 2));
    assert_eq!(positions(&again), [(0, Some(1)), (1, Some(1)), (2, Some(1))]);
    let rescaled = rescaling.await.expect("no panic").expect("rescaled").into_inner();
    assert_eq!((rescaled.checkpoint_id, rescaled.pause_ms), (1, 40));
    let details = served.details(&id).await;
    assert_eq!((details.vertices[0].parallelism, details.restart_count), (2, 0));
    assert_eq!(details.config["parallelism.default"], "2");
    served.kill();
    drop(worker);
    // The next coordinator knows the new parallelism.
    let mut served = Served::start_mortal(dir.path()).await;
    served.until_state(&id, JobState::Restarting, nothing).await;
    assert_eq!(served.details(&id).await.vertices[0].parallelism, 2);
    served.kill();
}

/// Writes a checkpoint of an ended job, with one object. Returns the paths of its manifest and that object.
/// The index that so many sections get is left out, as if the store had lost it.
fn write_checkpoint(directory: &Path, id: u64, section_count: usize) -> [String; 2] {
    let (job_id, incarnation, attempt) = (JobId(1), Incarnation(2), FencingToken::default());
    let mut random = SplitMix64::new(id);
    let mut new_path = || layout::state_object(job_id, incarnation, attempt, &mut random);
    let mut object = StateObjectWriter::new();
    for _ in 0..section_count {
        let header = SectionHeader { table: "t".to_owned(), rows: 0, first_key_group: 0, last_key_group: 0 };
        object.append(header, &[]).expect("a short name");
    }
    let object_path = new_path();
    let (bytes, sections) = object.finish(&object_path);
    let table = TableState { name: "t".to_owned(), version: 1, scope: TableScope::Keyed, sections };
    let subtasks = vec![SubtaskState { tables: vec![table], ..SubtaskState::new(SubtaskIndex(0)) }];
    let operator = OperatorState { uid: "in".into(), kind: "fake_source".into(), parallelism: 1, subtasks };
    let mut manifest = Manifest {
        job: job_id,
        job_name: "job".to_owned(),
        incarnation,
        checkpoint: CheckpointId(id),
        kind: CheckpointKind::Checkpoint,
        attempt,
        created_unix_ms: 0,
        key_group_count: 128,
        graph: job(1, 1).encode_to_vec().into(),
        operators: vec![operator],
        packing: None,
    };
    manifest.pack(None, new_path);
    for (path, bytes) in [(&object_path, bytes), (&manifest.path(), manifest.encode().expect("right"))] {
        let file = directory.join(path);
        std::fs::create_dir_all(file.parent().expect("a directory")).expect("writable");
        std::fs::write(file, bytes).expect("writable");
    }
    [manifest.path(), object_path]
}

#[tokio::test]
async fn checkpoints_that_have_lost_their_indexes_are_disposed_of_and_spare_a_whole_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = tempfile::tempdir().expect("a directory for checkpoints");
    let mut served = Served::start_mortal(dir.path()).await;
    let mut written = Vec::new();
    for (id, section_count) in [(1, 1 << 14), (2, 1 << 14), (3, 1)] {
        written.push(write_checkpoint(store.path(), id, section_count));
    }
    let is_there = |path: &String| store.path().join(path).exists();
    // Nobody knows whether the second needs the object of the first.
    let lefts = [
        [[false, true], [true, true], [true, true]],
        [[false, false], [false, false], [true, true]],
        [[false, false]; 3],
    ];
    for ([manifest, _], expected) in written.iter().zip(lefts) {
        let path = store.path().join(manifest).display().to_string();
        let request = v1::DisposeSavepointRequest { path, ..Default::default() };
        served.client.dispose_savepoint(request).await.expect("disposed of");
        assert_eq!(Vec::from_iter(written.iter().map(|paths| paths.each_ref().map(is_there))), expected);
    }
    served.kill();
}
