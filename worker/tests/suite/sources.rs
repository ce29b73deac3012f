//! Tests of what the engine does for sources, on whole workers with a test coordinator: idle splits,
//! confirmed positions, and splits that are found while the job runs.

use crate::support::checkpoints::{Job, Taken};
use crate::support::cluster::{Cluster, patiently, token};
use crate::support::plans::{Step, plan_of};
use weir_core::{CheckpointId, Value};
use weir_graph::JobPlan;
use weir_graph::Partitioning;
use weir_graph::config::BUDGET_SHARE;
use weir_graph::plan::PlannedRole;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::{self, AfterBarrier};

/// numbers below `count` -> an operator in the same chain -> out.
fn plan(kind: &'static str, count: i64) -> JobPlan {
    let step = |uid: &str, kind, role, inputs| Step {
        uid: uid.to_owned(),
        kind,
        role,
        settings: vec![("count", Value::Integer(count))],
        parallelism: 1,
        inputs,
    };
    let steps = [
        step("numbers", "numbers", PlannedRole::Source, Some(Vec::new())),
        step("middle", kind, PlannedRole::Operator, None),
        step("out", "collect", PlannedRole::Sink, Some(vec![(0, Partitioning::Forward)])),
    ];
    plan_of(&steps, &[("pipeline.auto-watermark-interval", Value::from("10 ms"))])
}

/// Waits until something is true, looking at every report of the workers.
async fn until(cluster: &mut Cluster, what: &str, is_so: impl Fn(&Cluster) -> bool) {
    while !is_so(cluster) {
        patiently(what, cluster.messages.recv()).await.expect("workers live");
    }
}

/// Carries d1 of the failure list: an empty split next to one that always has rows never became idle, and
/// held the watermark back until the other one ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d1_busy_source_reports_its_listening_time() {
    let mut cluster = Cluster::start(1).await;
    cluster.run(&plan("listening_times", i64::MAX)).await;
    until(&mut cluster, "a report of listening time", |cluster| {
        cluster.sink.seen(|seen| !seen.rows.is_empty())
    })
    .await;
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    cluster.ends(2).await;
    cluster.end().await;
}

fn add_split(job: &Job, index: u32) -> Order {
    let task = Some(v1::TaskId { vertex_id: 0, subtask_index: 0 });
    let splits = vec![v1::Split { index, description: None, position: None }];
    let assignment = v1::SplitAssignment { task, operator: "numbers".to_owned(), split_count: 1, splits };
    Order::AddSplits(v1::AddSplits { token: Some(token(job.attempt)), assignment: Some(assignment) })
}

/// Carries d6 of the failure list: a split that was found is part of each later checkpoint, and is restored
/// from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d6_found_split_is_read_once_over_a_restore_and_positions_are_confirmed() {
    let (mut cluster, mut job, plan) = (Cluster::start(1).await, Job::new(1), plan("pass", 1000));
    cluster.numbers.limit.send_replace(100);
    job.run(&mut cluster, &plan).await;
    cluster.until_rows_flow().await;
    let first = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
    assert!(matches!(job.gather(&mut cluster, &plan, first).await, Taken::Complete(_)));
    job.confirm(&cluster, first).await;
    let confirmed = |cluster: &Cluster| cluster.numbers.confirmed.lock().expect("no panic").clone();
    until(&mut cluster, "a confirmation", |cluster| !confirmed(cluster).is_empty()).await;
    let [(checkpoint, positions)] = &confirmed(&cluster)[..] else { panic!("confirmed once") };
    assert_eq!((*checkpoint, positions.len()), (CheckpointId(first), 1));
    assert_eq!(positions[0].position, Some(Value::Integer(100)));

    // Sent twice, as the coordinator does until a checkpoint includes the split.
    cluster.order_all(add_split(&job, 1)).await;
    cluster.order_all(add_split(&job, 1)).await;
    let second = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
    assert!(matches!(job.gather(&mut cluster, &plan, second).await, Taken::Complete(_)));
    job.cancel(&mut cluster, &plan).await;
    cluster.numbers.limit.send_replace(i64::MAX);
    job.run(&mut cluster, &plan).await;
    job.finish(&mut cluster, &plan).await;
    let mut expected: Vec<i64> = (0..1000).chain(1..1000).collect();
    expected.sort_unstable();
    assert_eq!(job.visible_rows(), expected);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_source_opens_no_reader_and_keeps_its_positions() {
    let (mut cluster, mut job, plan) = (Cluster::start(1).await, Job::new(1), plan("pass", 1000));
    let mut paused = plan.clone();
    for setting in [weir_graph::rebuild::PAUSED, "no_open"] {
        paused.vertices[0].operators[0].settings.insert(setting.to_owned(), Value::Bool(true));
    }
    cluster.numbers.limit.send_replace(100);
    for (plan, has_rows) in [(&plan, true), (&paused, false)] {
        job.run(&mut cluster, plan).await;
        if has_rows {
            cluster.until_rows_flow().await;
        }
        let checkpoint = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
        assert!(matches!(job.gather(&mut cluster, plan, checkpoint).await, Taken::Complete(_)));
        job.cancel(&mut cluster, plan).await;
        cluster.numbers.limit.send_replace(i64::MAX);
    }
    job.run(&mut cluster, &plan).await;
    job.finish(&mut cluster, &plan).await;
    assert_eq!(job.visible_rows(), Vec::from_iter(0..1000));
    cluster.end().await;
}

/// One split was read to its end before the next had begun, and what came of its rows waited in memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_that_is_ahead_waits_for_the_others() {
    const ROWS: i64 = 5000;
    let (mut cluster, mut job, mut plan) =
        (Cluster::start(1).await, Job::new(1), plan("aligned_splits", ROWS));
    plan.vertices[0].operators[0].settings.insert("greedy".to_owned(), Value::Bool(true));
    plan.options.batch_rows = 50;
    cluster.numbers.limit.send_replace(0);
    job.run(&mut cluster, &plan).await;
    cluster.order_all(add_split(&job, 1)).await;
    // Orders are handled in order: when this one is answered, the split is there.
    let checkpoint = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
    assert!(matches!(job.gather(&mut cluster, &plan, checkpoint).await, Taken::Complete(_)));
    cluster.numbers.limit.send_replace(i64::MAX);
    job.finish(&mut cluster, &plan).await;
    let rows: Vec<i64> = cluster.sink.seen(|seen| seen.rows.iter().map(|(_, row)| *row).collect());
    assert_eq!(rows.len() as i64, 2 * ROWS - 1);
    let late = rows.iter().position(|row| *row == ROWS * 9 / 10).expect("it is there") as i64;
    assert!(late > ROWS * 3 / 2, "both have come as far: row {late}");
    cluster.end().await;
}

/// A source that was stopped before its end and cannot report its positions fails. Without positions, later
/// checkpoints would have no splits, and a job restored from one would miss the rest of its input.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_source_without_positions_fails_instead_of_leaving_nothing() {
    let (mut cluster, mut plan) = (Cluster::start(1).await, plan("pass", i64::MAX));
    plan.vertices[0].operators[0].settings.insert("no_positions".to_owned(), Value::Bool(true));
    cluster.numbers.limit.send_replace(100);
    let mut job = Job::new(1);
    job.run(&mut cluster, &plan).await;
    cluster.order_all(Order::Stop(v1::Stop { token: Some(token(1)), drain: true })).await;
    let end = cluster.next_state(&[v1::TaskState::Failed, v1::TaskState::Finished]).await;
    assert_eq!(
        (end.state(), end.failure.expect("says why").code.as_str()),
        (v1::TaskState::Failed, "checkpoint-source")
    );
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    cluster.end().await;
}

/// numbers -> times -> last_time -> out, with ten rows.
fn plan_with_times(sources: u32) -> JobPlan {
    let step = |uid: &str, kind, role, parallelism, inputs| {
        let (uid, settings) = (uid.to_owned(), vec![("count", Value::Integer(10))]);
        Step { uid, kind, role, settings, parallelism, inputs }
    };
    let steps = [
        step("numbers", "numbers", PlannedRole::Source, sources, Some(Vec::new())),
        step("times", "times", PlannedRole::Operator, sources, None),
        step("last", "last_time", PlannedRole::Operator, 1, Some(vec![(0, Partitioning::Rescale)])),
        step("out", "collect", PlannedRole::Sink, 1, None),
    ];
    plan_of(&steps, &[])
}

/// The last time before the end decides which silences are over. It is the greatest time of all sources, also
/// of one that had finished before the checkpoint that the job is restored from.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_ends_at_the_same_time_after_a_restore() {
    let (mut cluster, mut job, plan) = (Cluster::start(1).await, Job::new(2), plan_with_times(2));
    // The source of subtask 0 ends, the other one waits for its last row.
    cluster.numbers.limit.send_replace(9);
    job.run(&mut cluster, &plan).await;
    while job.ends.is_empty() {
        job.until_beat(&mut cluster).await;
    }
    let checkpoint = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
    assert!(matches!(job.gather(&mut cluster, &plan, checkpoint).await, Taken::Complete(_)));
    job.cancel(&mut cluster, &plan).await;
    cluster.numbers.limit.send_replace(i64::MAX);
    job.run(&mut cluster, &plan).await;
    job.finish(&mut cluster, &plan).await;
    assert_eq!(job.visible_rows(), (0..10).chain([8000]).collect::<Vec<_>>());
    cluster.end().await;
}

/// The last watermark of a drained savepoint was once restored as a time: every later row was late, and
/// windows never fired again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_that_continues_from_a_drained_savepoint_has_watermarks_again() {
    let (mut cluster, mut job, plan) = (Cluster::start(1).await, Job::new(1), plan_with_times(1));
    cluster.numbers.limit.send_replace(5);
    job.run(&mut cluster, &plan).await;
    cluster.until_rows_flow().await;
    let savepoint = job.trigger(&cluster, AfterBarrier::Drain, "").await;
    assert!(matches!(job.gather(&mut cluster, &plan, savepoint).await, Taken::Complete(_)));
    job.finish(&mut cluster, &plan).await;
    assert_eq!(job.visible_rows(), [0, 1, 2, 3, 4, 4000]);
    cluster.numbers.limit.send_replace(i64::MAX);
    job.run(&mut cluster, &plan).await;
    job.finish(&mut cluster, &plan).await;
    assert_eq!(job.visible_rows(), (0..10).chain([4000, 9000]).collect::<Vec<_>>());
    cluster.end().await;
}

/// A source without an end that is always ready, and gives a bad record before each row.
fn plan_with_bad_records(setting: &str) -> JobPlan {
    let mut plan = plan("pass", i64::MAX);
    let settings = &mut plan.vertices[0].operators[0].settings;
    settings.insert("bad".to_owned(), Value::Integer(1));
    settings.insert(setting.to_owned(), Value::Bool(true));
    plan.options.budget = plan_of(&[], &[(BUDGET_SHARE, Value::from("100%"))]).options.budget;
    plan
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_barrier_parts_bad_records_from_the_rows_of_their_chunk() {
    let (mut cluster, mut job) = (Cluster::start(1).await, Job::new(1));
    let plan = plan_with_bad_records("one_by_one");
    job.run(&mut cluster, &plan).await;
    cluster.until_rows_flow().await;
    for _ in 0..8 {
        let checkpoint = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
        assert!(matches!(job.gather(&mut cluster, &plan, checkpoint).await, Taken::Complete(_)));
        let (_, states) = job.last.as_ref().expect("it is complete");
        let counters = &states.values().next().expect("the source's task").operators[0].state.counters;
        assert_eq!(counters["bad-records"], counters["records-out"]);
    }
    job.cancel(&mut cluster, &plan).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_bad_records_hold_up_neither_a_barrier_nor_a_stop() {
    let (mut cluster, mut job) = (Cluster::start(1).await, Job::new(1));
    let plan = plan_with_bad_records("only_bad");
    job.run(&mut cluster, &plan).await;
    for _ in 0..2 {
        let checkpoint = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
        assert!(matches!(job.gather(&mut cluster, &plan, checkpoint).await, Taken::Complete(_)));
    }
    cluster.order_all(Order::Stop(v1::Stop { token: Some(token(job.attempt)), drain: false })).await;
    job.finish(&mut cluster, &plan).await;
    assert!(job.counted("numbers", |operator| operator.bad_records) > 0);
    cluster.end().await;
}
