//! `weir events` against real processes: what somebody on call reads after a worker was killed, and after the
//! coordinator was.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::time::{SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use serde_json::Value;
use weir_tests::client::output_of;
use weir_tests::{Cluster, ClusterOptions, succeed};

const PACED: [(&str, &str); 4] = [
    ("events", "1000000"),
    ("rate", "1000"),
    ("pace", "60000"),
    ("execution.checkpointing.interval", "200 ms"),
];

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as i64
}

fn objects(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect("an object")).collect()
}

fn events(cluster: &Cluster, job: &str) -> Vec<Value> {
    objects(&succeed(cluster.client(&["events", job, "-o", "json"])))
}

/// Where the first event of a kind is, from `first` on.
fn position(events: &[Value], first: usize, kind: &str) -> usize {
    let found = events[first..].iter().position(|event| event["kind"] == kind);
    first + found.unwrap_or_else(|| panic!("no {kind} in {:#?}", &events[first..]))
}

fn at_ms(event: &Value) -> i64 {
    event["at_unix_ms"].as_i64().expect("a time")
}

#[test]
fn killed_worker_and_killed_coordinator_are_told_in_one_timeline() {
    let mut cluster = Cluster::with(2, 1, ClusterOptions::patient());
    let job = cluster.submit(&["examples/nexmark/q5.yaml", "-p", "2"], &PACED);
    cluster.wait_for(&job, "COMPLETED");
    // It outlives the coordinator too.
    let follow = cluster.client(&["events", &job, "--follow", "-o", "json"]);
    let follower = std::thread::spawn(move || output_of(follow));
    cluster.add_worker(1);
    let killed_at = now_ms();
    cluster.workers[1].signal(Signal::SIGKILL);
    let told = loop {
        let told = events(&cluster, &job);
        if told.iter().any(|event| event["kind"] == "output-resumed") {
            break told;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    };
    // A neighbour may notice that its connection is broken before the coordinator finds the process gone.
    let is_detection = |event: &Value| event["kind"] == "worker-lost" || event["kind"] == "failure";
    let detected = told.iter().position(is_detection).expect("it is detected");
    let decided = position(&told, detected, "restarting");
    let restored = position(&told, decided, "restored");
    let running = position(&told, restored, "running");
    let resumed = position(&told, running, "output-resumed");
    let lost = &told[position(&told, 0, "worker-lost")];
    assert!(lost["text"].as_str().expect("a text").contains("its process is gone"), "{lost}");
    assert!(told[decided]["text"].as_str().expect("a text").contains("from checkpoint"), "{}", told[decided]);
    assert!(told.is_sorted_by_key(|event| (event["number"].as_u64(), at_ms(event))), "{told:#?}");
    assert!(at_ms(&told[detected]) >= killed_at, "killed at {killed_at}: {}", told[detected]);
    let silence = at_ms(&told[resumed]) - at_ms(&told[detected]);
    let said = told[resumed]["duration_ms"].as_i64().expect("how long it took");
    assert!((silence - said).abs() < 1000, "{silence} ms by the clock, and it says {said}");

    // The last second of a timeline may die with the coordinator; what came before a checkpoint does not.
    cluster.wait_for_checkpoint(&job);
    cluster.restart_coordinator();
    let info = cluster.wait_for_any(&job, &["State      FINISHED", "State      FAILED"]);
    let all = events(&cluster, &job);
    let adopted = position(&all, resumed, "adopted");
    assert_eq!(all[..=resumed], told[..=resumed], "the timeline goes on");
    assert!(all[adopted..].iter().all(|event| event["kind"] != "restarting"), "{all:#?}");
    assert_eq!(all.last().expect("events")["kind"], "finished");
    assert!(info.contains("finished  ") && info.contains("Restarts   "), "{info}");
    let followed = objects(&follower.join().expect("no panic").expect("it ends with the job"));
    assert!(all.iter().all(|event| followed.contains(event)), "{followed:#?}\n{all:#?}");
}
