//! Whole workers under a coordinator that the test plays: jobs that finish, fail, stop and are cancelled.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use crate::support::checkpoints::{Job, Taken};
use crate::support::cluster::{Cluster, Ends, patiently, refused_worker, token};
use crate::support::plans::{Shape, Step, plan_of};
use weir_core::Value;
use weir_graph::Partitioning;
use weir_graph::plan::PlannedRole;
use weir_proto::convert;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_message::Message;
use weir_proto::v1::{self, AfterBarrier, TaskState};
use weir_worker::WorkerError;

fn states(ends: &Ends) -> Vec<TaskState> {
    ends.values().map(v1::TaskStateChanged::state).collect()
}

/// Runs a job to its end and checks that each number arrived exactly once.
async fn check_all_rows_arrive(workers: usize, shape: Shape, count: i64) {
    let mut cluster = Cluster::start(workers).await;
    cluster.run(&shape.plan()).await;
    let ends = cluster.ends((shape.sources + shape.sinks) as usize).await;
    assert!(states(&ends).iter().all(|state| *state == TaskState::Finished), "{ends:?}");
    let mut numbers: Vec<i64> = cluster.sink.seen(|seen| seen.rows.iter().map(|(_, n)| *n).collect());
    numbers.sort_unstable();
    assert_eq!(numbers, (0..count).collect::<Vec<_>>());
    let taken: u64 = ends
        .iter()
        .filter(|((vertex, _), _)| *vertex == 1)
        .flat_map(|(_, end)| &end.metrics.as_ref().expect("final counters").operators)
        .map(|operator| operator.records_in)
        .sum();
    assert_eq!(taken, count as u64);
    assert_eq!(ends[&(1, 0)].committables.len(), 1);
    assert_eq!(ends[&(1, 0)].totals[0].totals["sinks"], 1);
    cluster.end().await;
}

/// Carries c3 of the failure list over the network too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c3_rows_cross_workers_once_with_the_smallest_buffers() {
    let shape = Shape {
        sources: 3,
        sinks: 4,
        source: vec![("count", Value::Integer(3000))],
        config: vec![
            ("execution.exchange.credit-bytes", Value::Integer(1)),
            ("execution.batch.target-rows", Value::Integer(7)),
            ("execution.buffer-timeout.interval", Value::from("0 ms")),
        ],
        ..Shape::default()
    };
    check_all_rows_arrive(2, shape, 3000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_arrive_with_every_partitioning() {
    for (partitioning, sinks) in
        [(Partitioning::Forward, 2), (Partitioning::Rebalance, 3), (Partitioning::Rescale, 1)]
    {
        let source = vec![("count", Value::Integer(20_000))];
        check_all_rows_arrive(2, Shape { partitioning, sinks, source, ..Shape::default() }, 20_000).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_with_fewer_subtasks_gets_the_rows_of_each_sender_in_order() {
    let mut cluster = Cluster::start(1).await;
    let source = vec![("count", Value::Integer(300)), ("one_by_one", Value::Bool(true))];
    let shape = Shape { sources: 3, partitioning: Partitioning::Rebalance, source, ..Shape::default() };
    cluster.run(&shape.plan()).await;
    cluster.ends(5).await;
    let rows = cluster.sink.seen(|seen| seen.rows.clone());
    for split in 0..3 {
        let (receivers, numbers): (Vec<_>, Vec<_>) =
            rows.iter().copied().filter(|(_, n)| n % 3 == split).unzip();
        assert!(receivers.iter().all(|receiver| *receiver == receivers[0]), "{receivers:?}");
        assert_eq!(numbers, Vec::from_iter((split..300).step_by(3)));
    }
    assert!(rows.iter().any(|(receiver, _)| *receiver != rows[0].0), "both subtasks get rows");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_with_more_subtasks_gets_its_rows_by_their_order_key() {
    let mut receivers_of_runs = Vec::new();
    for partitioning in [Partitioning::Rebalance, Partitioning::Hash { columns: vec![0] }] {
        let mut cluster = Cluster::start(1).await;
        let source = vec![("count", Value::Integer(100)), ("one_by_one", Value::Bool(true))];
        let sink = vec![("ordered", Value::Bool(true))];
        let shape = Shape { sources: 1, sinks: 3, partitioning, source, sink, ..Shape::default() };
        cluster.run(&shape.plan()).await;
        cluster.ends(4).await;
        let mut rows = cluster.sink.seen(|seen| seen.rows.clone());
        rows.sort_by_key(|(_, number)| *number);
        assert_eq!(rows.len(), 100);
        receivers_of_runs.push(rows);
        cluster.end().await;
    }
    assert_eq!(receivers_of_runs[0], receivers_of_runs[1]);
}

/// Who wants answers soon sets no buffer timeout. Such a job, once behind, stayed as slow as its batches were
/// small.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_task_merges_what_waits_for_it_also_without_a_buffer_timeout() {
    let mut cluster = Cluster::start(1).await;
    cluster.sink.pause_ms.store(20, Ordering::Relaxed);
    let source = vec![("count", Value::Integer(300)), ("one_by_one", Value::Bool(true))];
    let config = vec![("execution.buffer-timeout.interval", Value::from("0 ms"))];
    cluster.run(&Shape { sources: 1, sinks: 1, source, config, ..Shape::default() }.plan()).await;
    cluster.ends(2).await;
    let (rows, batches) = cluster.sink.seen(|seen| (seen.rows.len(), seen.batches));
    assert!(rows == 300 && batches < rows, "{rows} rows in {batches} batches");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_meet_in_one_subtask() {
    let mut cluster = Cluster::start(1).await;
    let shape = Shape { source: vec![("count", Value::Integer(5000))], sinks: 3, ..Shape::default() };
    cluster.run(&shape.plan()).await;
    cluster.ends(5).await;
    let mut owners = BTreeMap::new();
    for (subtask, number) in cluster.sink.seen(|seen| std::mem::take(&mut seen.rows)) {
        assert!(owners.insert(number, subtask).is_none(), "{number} came twice");
    }
    let subtasks: std::collections::BTreeSet<_> = owners.values().collect();
    assert_eq!((owners.len(), subtasks.len()), (5000, 3));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_leaves_nothing_behind() {
    let mut cluster = Cluster::start(2).await;
    cluster.run(&Shape::default().plan()).await;
    cluster.until_rows_flow().await;
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    let ends = cluster.ends(4).await;
    // A task may see the stream of another one end before its own cancel.
    assert!(!states(&ends).contains(&TaskState::Finished), "{ends:?}");
    assert_eq!(cluster.sink.seen(|seen| (seen.aborted, seen.prepared)), (2, 0));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_reaches_tasks_that_wait() {
    for (source, sink) in [("wait", "count"), ("count", "wait")] {
        let mut cluster = Cluster::start(1).await;
        let endless = || Value::Integer(i64::MAX);
        let shape =
            Shape { source: vec![(source, endless())], sink: vec![(sink, endless())], ..Shape::default() };
        cluster.run(&shape.plan()).await;
        cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
        let ends = cluster.ends(4).await;
        assert_eq!(states(&ends), [TaskState::Canceled; 4]);
        cluster.end().await;
    }
}

/// A system that does not answer must not hold up the end of a job, and a sink that opens too late must be
/// closed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_reaches_tasks_that_open() {
    let mut cluster = Cluster::start(1).await;
    let plan = Shape { sink: vec![("slow_open", Value::Bool(true))], ..Shape::default() }.plan();
    cluster.deploy(&plan, 1).await;
    // A task that is cancelled earlier opens no sink.
    let both_open = async {
        while cluster.sink.opens.receiver_count() < 2 {
            tokio::task::yield_now().await;
        }
    };
    patiently("both sinks to begin opening", both_open).await;
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    assert_eq!(states(&cluster.ends(4).await), [TaskState::Canceled; 4]);
    cluster.sink.opens.send_replace(true);
    let both_removed = async {
        while cluster.sink.seen(|seen| seen.aborted < 2 || seen.open > 0) {
            tokio::task::yield_now().await;
        }
    };
    patiently("sinks that opened late to be removed", both_removed).await;
    cluster.end().await;
}

/// A restore may take minutes, and its store may not answer at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_reaches_tasks_that_restore() {
    let mut cluster = Cluster::start(1).await;
    let by_key = |vertex| Some(vec![(vertex, Partitioning::Hash { columns: vec![0] })]);
    let step = |uid: &str, kind, role, inputs| {
        let (uid, settings) = (uid.to_owned(), Vec::new());
        Step { uid, kind, role, settings, parallelism: 2, inputs }
    };
    let plan = plan_of(
        &[
            step("numbers", "numbers", PlannedRole::Source, Some(Vec::new())),
            step("tally", "tally", PlannedRole::Operator, by_key(0)),
            step("out", "collect", PlannedRole::Sink, by_key(1)),
        ],
        &[],
    );
    cluster.numbers.limit.send_replace(1000);
    let mut job = Job::new(2);
    job.run(&mut cluster, &plan).await;
    cluster.until_rows_flow().await;
    let checkpoint = job.trigger(&cluster, AfterBarrier::GoOn, "").await;
    assert!(matches!(job.gather(&mut cluster, &plan, checkpoint).await, Taken::Complete(_)));
    job.cancel(&mut cluster, &plan).await;
    // From here on opening an object blocks until someone writes into it.
    let objects = job.objects();
    assert!(!objects.is_empty());
    for object in &objects {
        std::fs::remove_file(object).expect("an object");
        assert!(std::process::Command::new("mkfifo").arg(object).status().expect("mkfifo runs").success());
    }
    job.deploy(&mut cluster, &plan).await;
    // Sources have nothing to restore: when they are ready, the other tasks are restoring.
    cluster.next_state(&[TaskState::Initializing]).await;
    job.cancel(&mut cluster, &plan).await;
    // Readers that still wait continue, and read the end of the file when the test is over.
    let writer = |object| std::fs::File::options().read(true).write(true).open(object).expect("a pipe");
    let _writers: Vec<std::fs::File> = objects.iter().map(writer).collect();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_ends_an_endless_job_in_order() {
    let mut cluster = Cluster::start(2).await;
    // The rows are in the last reports, so there are not too many. The job is endless anyway.
    cluster.numbers.limit.send_replace(20_000);
    cluster.run(&Shape::default().plan()).await;
    cluster.until_rows_flow().await;
    cluster.order_all(Order::Stop(v1::Stop { token: Some(token(1)), drain: false })).await;
    let ends = cluster.ends(4).await;
    assert_eq!(states(&ends), [TaskState::Finished; 4]);
    for end in ends.values() {
        for operator in &end.metrics.as_ref().expect("final counters").operators {
            assert_ne!(operator.watermark_out_unix_us, i64::MAX, "a stop without drain sends no MAX");
        }
    }
    cluster.end().await;
}

/// One task fails with the expected error; the others run until they are cancelled.
async fn check_failure(shape: Shape, code: &str, chain: &[&str]) {
    let mut cluster = Cluster::start(1).await;
    let plan = shape.plan();
    cluster.deploy(&plan, 1).await;
    cluster.order_all(Order::Start(v1::Start { token: Some(token(1)) })).await;
    let end = cluster.next_state(&[TaskState::Failed]).await;
    let failure = end.failure.expect("says why");
    assert_eq!(failure.code, code);
    assert_eq!(failure.chain, chain);
    assert_eq!(failure.worker, cluster.workers[0].register.worker);
    assert!(!failure.vertex.is_empty());
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_sink_fails_its_task_with_the_cause() {
    let shape = Shape { sink: vec![("fail", Value::Bool(true))], ..Shape::default() };
    check_failure(shape, "sink-io", &["cannot write", "disk on fire"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_is_caught_and_told() {
    let shape = Shape { source: vec![("panic", Value::Bool(true))], ..Shape::default() };
    check_failure(shape, "task-panic", &["the task panicked", "numbers are gone"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_that_does_not_open_fails_its_task() {
    let shape = Shape { source: vec![("no_open", Value::Bool(true))], ..Shape::default() };
    check_failure(shape, "numbers-unreachable", &["cannot open the numbers"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_worker_fails_the_tasks_that_talk_to_it() {
    let mut cluster = Cluster::start(2).await;
    cluster.run(&Shape::default().plan()).await;
    cluster.until_rows_flow().await;
    let lost = cluster.workers.pop().expect("two workers");
    lost.shutdown.cancel();
    patiently("the lost worker's end", lost.running).await.expect("no panic").expect("an orderly end");
    let end = cluster.next_state(&[TaskState::Failed]).await;
    assert_eq!(end.failure.expect("says why").code, "exchange-lost");
    cluster.end().await;
}

fn publish_order() -> v1::Publish {
    let incarnation = "1".repeat(32);
    let (attempt, checkpoint_id) = (Some(token(1)), 1);
    v1::Publish {
        token: Some(token(1)),
        operator: "out".to_owned(),
        kind: "collect".to_owned(),
        incarnation: incarnation.clone(),
        cut: Some(v1::CommittedCut { incarnation, attempt, checkpoint_id }),
        ..v1::Publish::default()
    }
}

/// Orders a publication that hangs, and waits until it does.
async fn begin_hanging_publication(cluster: &Cluster) {
    let settings = BTreeMap::from([("publish_waits".to_owned(), Value::Bool(true))]);
    let settings = Some(convert::map_to_struct(&settings));
    cluster.order_all(Order::Publish(v1::Publish { settings, ..publish_order() })).await;
    until_publishing(cluster, 1).await;
}

async fn until_publishing(cluster: &Cluster, count: usize) {
    let is_so = async {
        while cluster.sink.seen(|seen| seen.publishing) != count {
            tokio::task::yield_now().await;
        }
    };
    patiently(&format!("{count} publications that hang"), is_so).await;
}

/// A publication that hung once kept its worker from ending for ten minutes, while another worker published
/// the same sink.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publications_end_with_their_worker() {
    let cluster = Cluster::start(1).await;
    begin_hanging_publication(&cluster).await;
    let sink = cluster.sink.clone();
    cluster.end().await;
    assert_eq!(sink.seen(|seen| seen.publishing), 0);
}

/// A restarted coordinator orders all committed output again, perhaps from another worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publications_end_when_another_coordinator_process_takes_over() {
    let mut cluster = Cluster::start(1).await;
    begin_hanging_publication(&cluster).await;
    cluster.reconnect(0, 1).await;
    assert_eq!(cluster.sink.seen(|seen| seen.publishing), 1, "the same coordinator still waits for it");
    cluster.reconnect(0, 7).await;
    until_publishing(&cluster, 0).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_output_is_published_on_order() {
    let mut cluster = Cluster::start(1).await;
    cluster.run(&Shape { source: vec![("count", Value::Integer(10))], ..Shape::default() }.plan()).await;
    let ends = cluster.ends(4).await;
    let committables = ends.into_values().flat_map(|end| end.committables).collect();
    cluster.order_all(Order::Publish(v1::Publish { committables, ..publish_order() })).await;
    let published = loop {
        let (_, message) = patiently("Published", cluster.messages.recv()).await.expect("worker lives");
        if let Message::Published(published) = message {
            break published;
        }
    };
    assert_eq!(published.failure, None);
    assert_eq!(cluster.sink.seen(|seen| (seen.published, seen.aborted)), (2, 0));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orders_of_an_older_attempt_are_refused() {
    let mut cluster = Cluster::start(1).await;
    let plan = Shape { source: vec![("wait", Value::Bool(true))], ..Shape::default() }.plan();
    cluster.deploy(&plan, 2).await;
    for _ in 0..4 {
        cluster.next_state(&[TaskState::Initializing]).await;
    }
    cluster.deploy(&plan, 1).await;
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    cluster.order_all(Order::Start(v1::Start { token: Some(token(2)) })).await;
    let next = cluster.next_state(&[TaskState::Initializing, TaskState::Canceled, TaskState::Running]).await;
    assert_eq!((next.state(), next.token), (TaskState::Running, Some(token(2))));
    cluster.end().await;
}

/// Tasks belong to the worker: a stream that breaks ends none of them, and no report is lost or repeated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_break_end_no_task_and_lose_no_report() {
    let mut cluster = Cluster::start(1).await;
    cluster.numbers.limit.send_replace(1000);
    let shape = Shape { source: vec![("count", Value::Integer(2000))], ..Shape::default() };
    cluster.run(&shape.plan()).await;
    cluster.until_rows_flow().await;
    for _ in 0..3 {
        let register = cluster.reconnect(0, 1).await;
        assert_eq!((register.session, register.orders_taken, register.tasks.len()), (1, 2, 4));
        assert!(register.tasks.iter().all(|task| task.failure.is_none()), "{:?}", register.tasks);
    }
    cluster.numbers.limit.send_replace(i64::MAX);
    assert_eq!(states(&cluster.ends(4).await), [TaskState::Finished; 4]);
    assert_eq!(cluster.sink.seen(|seen| (seen.rows.len(), seen.aborted)), (2000, 0));
    // Another coordinator process, which does not know how the tasks ended.
    let register = cluster.reconnect(0, 7).await;
    assert_eq!(register.tasks.len(), 4);
    assert!(
        register.tasks.iter().all(|task| task.state() == TaskState::Finished && !task.final_state.is_empty())
    );
    cluster.end().await;
}

/// A worker that is cut off by the network does not hear that its tasks run elsewhere by now.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_without_a_coordinator_ends_its_tasks_after_the_lease() {
    let mut cluster = Cluster::start(1).await;
    cluster.run(&Shape::default().plan()).await;
    cluster.until_rows_flow().await;
    cluster.shorten_lease(0).await;
    cluster.fall_silent(0);
    let ended = async {
        while cluster.sink.seen(|seen| seen.aborted < 2 || seen.open > 0) {
            tokio::task::yield_now().await;
        }
    };
    patiently("the end of the lease", ended).await;
    // The first registration may be an old one.
    while !cluster.reconnect(0, 7).await.tasks.is_empty() {}
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_worker_ends_with_the_reason() {
    match refused_worker("version 0.0.1 is not 0.1.0").await {
        Err(WorkerError::Refused { reason }) => assert_eq!(reason, "version 0.0.1 is not 0.1.0"),
        other => panic!("{other:?}"),
    }
}

/// A short stream fits into the queue of its connection. Its sender once finished before the connection was
/// open. When that failed nobody noticed, and the receiver waited for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_are_lost_with_a_connection_fail_their_task() {
    let mut cluster = Cluster::start(2).await;
    cluster.network.refuses_next.store(true, Ordering::Relaxed);
    let source = vec![("count", Value::Integer(10))];
    cluster.run(&Shape { sources: 1, source, ..Shape::default() }.plan()).await;
    let end = cluster.next_state(&[TaskState::Failed]).await;
    assert_eq!(end.failure.expect("says why").code, "exchange-lost");
    cluster.order_all(Order::Cancel(v1::Cancel { token: Some(token(1)) })).await;
    cluster.end().await;
}

/// The term begins at 1 again when a coordinator gets a new data directory. Its workers once stayed connected
/// and refused every order, so that jobs waited for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_takes_a_coordinator_with_a_lower_term_when_its_lease_is_over() {
    let mut cluster = Cluster::start(1).await;
    cluster.term = 5;
    cluster.reconnect(0, 1).await;
    let plan = Shape { source: vec![("wait", Value::Bool(true))], ..Shape::default() }.plan();
    cluster.run(&plan).await;
    cluster.next_state(&[TaskState::Running]).await;
    cluster.shorten_lease(0).await;
    cluster.term = 1;
    cluster.reconnect_until_served(0, 7).await;
    cluster.deploy(&plan, 2).await;
    cluster.start_tasks(&plan, 2).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn region_is_canceled_and_deployed_again_beside_one_that_runs_on() {
    let mut cluster = Cluster::start(1).await;
    // The sink reports all its rows at the end, so they must fit into one message.
    let source = vec![("wait", Value::Bool(true))];
    let plan = Shape { partitioning: Partitioning::Forward, source, ..Shape::default() }.plan();
    cluster.run(&plan).await;
    for vertex_id in [0, 1] {
        let task = Some(v1::TaskId { vertex_id, subtask_index: 1 });
        cluster.order_all(Order::CancelTask(v1::CancelTask { token: Some(token(1)), task })).await;
    }
    assert_eq!(cluster.ends(2).await.into_keys().collect::<Vec<_>>(), [(0, 1), (1, 1)]);
    let only_the_living = async {
        let is_of_two = |message| matches!(message, Message::Heartbeat(beat) if beat.tasks.len() == 2);
        while !is_of_two(cluster.messages.recv().await.expect("the worker lives").1) {}
    };
    patiently("a heartbeat without the cancelled tasks", only_the_living).await;
    let again = v1::FencingToken { region_attempt: 2, ..token(1) };
    let only_the_region = |deploy: &mut v1::Deploy| {
        deploy.token = Some(again.clone());
        deploy.tasks.retain(|task| task.subtask_index == 1);
    };
    cluster.deploy_with(&plan, 1, only_the_region).await;
    cluster.order_all(Order::Start(v1::Start { token: Some(token(1)) })).await;
    cluster.order_all(Order::Stop(v1::Stop { token: Some(token(1)), drain: false })).await;
    let ends = cluster.ends(4).await;
    assert_eq!(states(&ends), [TaskState::Finished; 4]);
    assert_eq!((&ends[&(1, 0)].token, &ends[&(1, 1)].token), (&Some(token(1)), &Some(again)));
    assert_eq!(cluster.reconnect(0, 7).await.tasks.len(), 4, "the next coordinator learns of all ends");
    cluster.end().await;
}
