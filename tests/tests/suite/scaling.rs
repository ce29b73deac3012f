//! What the autoscaler learns from real workers, and rescales under overload. Its decisions are tested in the
//! coordinator.

use std::net::TcpListener;
use std::process::Command;

use weir_testkit::python::output_of;
use weir_tests::{Cluster, ClusterOptions, eventually, files_below, root, sorted_lines, succeed};

const FUNCTION: &str = "
import time
from weir import udf

@udf
def slow(n: int) -> int:
    end = time.process_time() + 0.01
    while time.process_time() < end:
        pass
    time.sleep(0.04)
    return n
";
const ONE_CARD: &str = "min: 4711, max: 4711";
const CALL: &str =
    "kind: call, function: {kind: python, name: mine.slow, files: [mine.py]}, arguments: [card]";

/// Runs operators on `in`, which has such cards.
fn start(config: &str, cards: &str, operators: &[&str]) -> (Cluster, String) {
    let options = ClusterOptions {
        coordinator_arguments: vec!["--allow-python".to_owned()],
        environment: vec![("WEIR_HTTP_SINK_NETWORKS".to_owned(), "127.0.0.1".to_owned())],
        ..ClusterOptions::patient()
    };
    let mut cluster = Cluster::with(0, 2, options);
    cluster.layout.worker_arguments.push("--allow-python".to_owned());
    cluster.add_worker(2);
    let python = output_of(&mut Command::new(root().join("scripts/python-readers")));
    let operators =
        operators.join("}, {").replace("files:", &format!("executable: {:?}, files:", python.trim()));
    let source = format!("uid: in, kind: datagen, schema: [card BIGINT], fields: {{card: {{{cards}}}}}");
    let job = format!("name: scaled\nconfig: {{{config}}}\noperators: [{{{source}}}, {{{operators}}}]\n");
    let project = tempfile::tempdir().expect("a directory");
    for (name, text) in [("mine.py", FUNCTION), ("job.yaml", &job)] {
        std::fs::write(project.path().join(name), text).expect("the directory is ours");
    }
    let mut run = cluster.client(&["run", "-d", "job.yaml"]);
    run.current_dir(project.path());
    let id = succeed(run).split_whitespace().last().expect("the job's id").to_owned();
    (cluster, id)
}

#[test]
#[ignore = "make test-long"]
fn slow_function_delays_no_rescale_and_counts_for_the_cost() {
    let call = format!("uid: slow, input: in, {CALL}");
    let (cluster, job) = start(
        "execution.checkpointing.interval: 1 s, execution.batch.target-time: 500 ms",
        ONE_CARD,
        &[&call, "uid: out, kind: blackhole, input: slow"],
    );
    // Without a limit, the second batch has thousands of rows, and takes minutes.
    cluster.wait_for_records(&job, 120);
    let info = cluster.wait_for(&job, "CPU-seconds per million records");
    let cost = info
        .lines()
        .find_map(|line| line.strip_prefix("Cost")?.split_whitespace().next()?.parse::<f64>().ok());
    assert!(cost.is_some_and(|cost| (2_000.0..40_000.0).contains(&cost)), "a row takes 10 ms of CPU: {info}");
    succeed(cluster.client(&["rescale", &job, "-p", "2"]));
}

#[test]
fn key_that_overloads_a_subtask_is_named() {
    let config = "parallelism.default: 2, execution.batch.target-rows: 10, \
                  job.autoscaler.stabilization.interval: 0, job.autoscaler.metrics.window: 3 s";
    let (keyed, call) =
        ("uid: keyed, kind: key_by, input: in, key: [card]", format!("uid: slow, input: keyed, {CALL}"));
    let (cluster, job) = start(config, ONE_CARD, &[keyed, &call, "uid: out, kind: blackhole, input: slow"]);
    let info = cluster.wait_for(&job, "Hot key    card = 4711");
    assert!(info.contains("the task of the function of `slow` works"), "{info}");
}

#[test]
fn rescale_warns_of_a_webhook_without_keys_of_its_own() {
    let hook = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let sink =
        format!("kind: http_sink, input: none, url: 'http://{}'", hook.local_addr().expect("an address"));
    let (plain, keyed) =
        (format!("uid: plain, {sink}"), format!("uid: keyed, idempotency_key: [card], {sink}"));
    let filter = "uid: none, kind: filter, input: in, predicate: card = 0";
    let (cluster, job) = start("job.autoscaler.enabled: true", ONE_CARD, &[filter, &plain, &keyed]);
    cluster.wait_for(&job, "the sink `plain`: requests that are repeated after a rescale");
    succeed(cluster.client(&["rescale", &job, "-p", "2"]));
    let events = succeed(cluster.client(&["events", &job]));
    assert!(events.contains("`plain` warns") && !events.contains("`keyed` warns"), "{events}");
}

#[test]
fn rescale_from_the_last_checkpoint_loses_and_doubles_no_row() {
    let config = "execution.checkpointing.interval: 100 ms, execution.rescale.checkpoint-timeout: 1 ms, \
                  execution.batch.target-rows: 20";
    let out = tempfile::tempdir().expect("a directory");
    let call = format!("uid: slow, input: in, {CALL}");
    let sink = format!("uid: out, kind: file_sink, input: slow, format: json, path: {:?}", out.path());
    let (cluster, job) = start(config, "kind: sequence, start: 1, end: 1000000", &[&call, &sink]);
    cluster.wait_for_checkpoint(&job);
    eventually("a rescale goes back", || {
        succeed(cluster.client(&["rescale", &job, "-p", "2"]));
        succeed(cluster.client(&["events", &job])).contains("goes back to its last one")
    });
    cluster.wait_for_checkpoint(&job);
    succeed(cluster.client(&["stop", &job]));
    let read = weir_tests::crash::count(&cluster.wait_for(&job, "FINISHED"), "Records");
    let lines = files_below(out.path()).into_iter().flat_map(|file| sorted_lines(&file));
    let mut cards: Vec<u64> = lines.filter_map(|line| line.split([':', ',']).nth(1)?.parse().ok()).collect();
    cards.sort_unstable();
    assert!(read > 0 && cards.iter().copied().eq(1..=read), "{read} were read: {cards:?}");
}
