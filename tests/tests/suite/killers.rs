//! A job that ends the processes of its workers, beside one that does nothing of the kind: the first is found
//! and stopped, the second comes to its result.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::time::{Duration, Instant};

use weir_core::planted;
use weir_tests::{Cluster, ClusterOptions, TIMEOUT, golden_totals, succeed};

const KILLER: &str = r#"
name: killer
parameters: {input: null}
operators:
  - {uid: src, kind: file_source, path: "${input}", format: json, rate: 400, schema: [id BIGINT]}
  - {uid: deadly, kind: filter, input: src, predicate: id >= 0}
  - {uid: out, kind: blackhole, input: deadly}
"#;
/// Where the row lies of which the process dies.
const DEADLY_ROW: usize = 100;
const FAST: [(&str, &str); 2] = [
    ("execution.checkpointing.interval", "200 ms"),
    ("restart-strategy.exponential-delay.initial-backoff", "50 ms"),
];

fn check(bug: &str, signal: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name).display().to_string();
    let rows = (0..DEADLY_ROW as i64).chain([i64::MAX]);
    let rows: String = rows.map(|id| format!("{{\"id\":{id}}}\n")).collect();
    std::fs::write(at("input.jsonl"), rows).expect("write the input");
    std::fs::write(at("killer.yaml"), KILLER).expect("write the job");
    let environment = vec![(planted::VARIABLE.to_owned(), bug.to_owned())];
    let mut cluster = Cluster::with(2, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
    let innocent = [&FAST[..], &[("events", "1000000"), ("rate", "1000"), ("pace", "150000")]].concat();
    let innocent = cluster.submit_held_q5(&innocent);
    cluster.wait_for(&innocent, "State      RUNNING");
    let input = at("input.jsonl");
    let killer = [&FAST[..], &[("input", &input)]].concat();
    let killer = cluster.submit(&[&at("killer.yaml"), "-p", "1"], &killer);
    let started = Instant::now();
    let info = loop {
        cluster.revive_workers(2);
        let info = succeed(cluster.client(&["info", &killer]));
        if info.contains("State      FAILED") {
            break info;
        }
        assert!(started.elapsed() < TIMEOUT, "it goes on killing:\n{info}");
        std::thread::sleep(Duration::from_millis(100));
    };
    for part in ["kills-workers", signal, "subtask 0 of 'src -> deadly -> out'", "3 attempts"] {
        assert!(info.contains(part), "{part} is not in:\n{info}");
    }
    cluster.revive_workers(2);
    let info = cluster.finish_held_q5(&innocent);
    for part in golden_totals("q5").iter().map(String::as_str).chain(["Restarts"]) {
        assert!(info.contains(part), "{part} is not in:\n{info}");
    }
    assert!(cluster.workers.iter_mut().all(|worker| !worker.has_ended()), "nobody kills them any more");
}

#[test]
#[ignore = "make test-long"]
fn job_that_aborts_its_workers_is_stopped_and_innocent_ones_go_on() {
    check(planted::RECORD_ABORTS, "SIGABRT");
}

#[test]
fn job_whose_stack_overflows_is_stopped_and_innocent_ones_go_on() {
    check(planted::RECORD_OVERFLOWS, "SIGSEGV");
}
