//! Tasks that come back to their worker read their state from its own disk: shown by taking the state away
//! from the store.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use weir_checkpoint::Manifest;
use weir_testkit::S3Server;
use weir_testkit::s3_server::BUCKET;
use weir_tests::{Cluster, ClusterOptions, eventually, files_below, golden_totals, succeed, until_logged};

/// Gives the worker a lease of a second, until the next start of the coordinator.
fn shorten_lease(cluster: &mut Cluster, id: &str) {
    let patient =
        std::mem::replace(&mut cluster.layout.coordinator_arguments, vec!["--lease=1 s".to_owned()]);
    cluster.restart_coordinator();
    eventually("the worker is back", || succeed(cluster.client(&["events", id])).contains("adopted"));
    cluster.layout.coordinator_arguments = patient;
}

/// Runs q5 on one worker with checkpoints in a bucket, takes one, removes all state objects from the bucket,
/// and has the tasks end and begin again on that worker, because it hears of no coordinator for a while: what
/// `weir info` says at the end.
fn without_state_in_the_store(local_backup: &str) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let server = runtime.block_on(S3Server::start());
    let (endpoint, directory) = (format!("http://{}", server.address()), format!("s3://{BUCKET}/state"));
    let definitions = [
        ("events", "1000000"),
        ("rate", "1000"),
        ("s3.endpoint", endpoint.as_str()),
        ("s3.path-style-access", "true"),
        ("execution.checkpointing.dir", directory.as_str()),
        ("execution.checkpointing.interval", "10 min"),
        ("execution.checkpointing.local-backup.enabled", local_backup),
        ("execution.checkpointing.data-inline-threshold", "0"),
        ("restart-strategy.exponential-delay.initial-backoff", "50 ms"),
    ];
    let mut cluster = Cluster::start(0, 2);
    let log = cluster.add_logging_worker(2);
    let query = ["examples/nexmark/q5.yaml", "-p", "2"];
    // So slowly that it does not end under the test.
    let id = cluster.submit(&query, &[&definitions[..], &[("pace", "20000")]].concat());
    cluster.wait_for_records(&id, 15_000);
    succeed(cluster.client(&["checkpoint", &id]));
    let in_store = files_below(&server.file("state"));
    let objects: Vec<_> = in_store.iter().filter(|path| path.to_string_lossy().contains("/data/")).collect();
    assert!(!objects.is_empty(), "the state lies in objects: {in_store:?}");
    objects.iter().for_each(|path| std::fs::remove_file(path).expect("an object can be removed"));
    // Only now is the lease short: one that ran out earlier would have cost the checkpoint.
    shorten_lease(&mut cluster, &id);
    cluster.without_coordinator(|_| until_logged(&log, "all tasks end", 1));
    let mut info = String::new();
    eventually("it runs again, or fails", || {
        info = succeed(cluster.client(&["info", &id]));
        info.contains("State      FAILED") || info.contains("State      RUNNING") && info.contains("Restored")
    });
    if info.contains("State      FAILED") {
        return info;
    }
    // The rest at full speed.
    let savepoints = format!("s3://{BUCKET}/savepoints");
    let stopped = succeed(cluster.client(&["stop", "--savepointPath", &savepoints, &id]));
    let savepoint = stopped.split("Path: ").nth(1).expect("a savepoint").trim();
    let rest = cluster.submit(&[&query[..], &["-s", savepoint]].concat(), &definitions);
    cluster.wait_for_any(&rest, &["State      FINISHED", "State      FAILED"])
}

#[test]
fn copies_serve_a_task_that_comes_back_to_its_worker() {
    let info = without_state_in_the_store("true");
    assert!(info.contains("State      FINISHED"), "{info}");
    for total in golden_totals("q5") {
        assert!(info.contains(&total), "{total}: {info}");
    }
}

#[test]
fn b6_without_copies_state_that_the_store_has_lost_is_missed_by_name() {
    let info = without_state_in_the_store("false");
    assert!(info.contains("State      FAILED") && info.contains("checkpoint-not-found"), "{info}");
    assert!(info.contains("/data/") && info.contains("does not exist"), "{info}");
}

/// Three million keys come at once, and then again, slowly and in no order. Three of fifty events are
/// auctions.
const FIRST_ROWS: &str = r#"
name: first rows
config:
  execution.checkpointing.interval: 10 min
  restart-strategy.exponential-delay.initial-backoff: 50 ms
operators:
  - {uid: all, kind: nexmark, table: auction, events: 50000000}
  - {uid: again, kind: nexmark, table: auction, events: 50000000, pace: 30000}
  - {uid: both, kind: union, inputs: [all, again]}
  - {uid: keys, kind: project, input: both, columns: ["(id * 7654321) % 3000000 AS k", dateTime]}
  - {uid: times, kind: watermark, input: keys, column: dateTime}
  - {uid: first, kind: first_by_key, input: times, key: [k], processing_time: true}
  - {uid: out, kind: hash, input: first}
"#;

/// Restarts a job with rows on disk three times, each after a checkpoint. Its worker is killed, except the
/// second time. If `loses_objects`, the store loses the first checkpoint once it is restored. Returns how
/// many objects that had, and how many of them the last one names.
fn objects_of_first_checkpoint(loses_objects: bool) -> (usize, usize) {
    let directory = tempfile::tempdir().expect("a directory for the job");
    let job = directory.path().join("job.yaml");
    std::fs::write(&job, FIRST_ROWS).expect("the job can be written");
    let options = ClusterOptions { memory: Some("128MiB"), ..ClusterOptions::patient() };
    let mut cluster = Cluster::with(1, 2, options);
    let id = cluster.submit(&[&job.display().to_string(), "-p", "2"], &[]);
    let count =
        |cluster: &Cluster, text: &str| succeed(cluster.client(&["events", &id])).matches(text).count();
    let remove = |path: &PathBuf| std::fs::remove_file(path).expect("it is there");
    cluster.wait_for(&id, "Records    3,");
    cluster.wait_for(&id, "Tasks      6 of 8 running");
    let mut first = Vec::new();
    for round in 1..=3 {
        succeed(cluster.client(&["checkpoint", &id]));
        if round == 2 {
            shorten_lease(&mut cluster, &id);
            cluster.restart_coordinator_after(Duration::from_secs(4));
        } else {
            cluster.workers[0].signal(Signal::SIGKILL);
            cluster.workers[0].wait();
            cluster.revive_workers(2);
        }
        eventually("it runs again", || count(&cluster, "ran again") == round);
        // A directory as store has no copies of its objects, so these are files that the process has kept.
        assert_eq!(count(&cluster, "from copies on the workers' disks"), usize::from(round > 1));
        if round == 1 {
            first = cluster.files_with("/data/");
            first.iter().filter(|_| loses_objects).for_each(remove);
        }
    }
    let named = first.iter().filter_map(|path| path.file_name()?.to_str());
    let manifests =
        cluster.files_with("/chk-").into_iter().map(|path| std::fs::read(path).expect("it is there"));
    let manifests = manifests.map(|bytes| Manifest::decode(&bytes, "manifest").expect("it is whole"));
    let needed: String =
        manifests.map(|manifest| String::from_iter(manifest.objects().into_keys())).collect();
    // Some thousand keys come again. One that was lost would count twice.
    std::thread::sleep(Duration::from_secs(2));
    succeed(cluster.client(&["stop", "--drain", &id]));
    let info = cluster.wait_for_any(&id, &["State      FINISHED", "State      FAILED"]);
    assert!(info.contains("hash_inserts 3000000"), "{info}");
    (first.len(), named.filter(|name| needed.contains(name)).count())
}

#[test]
#[ignore = "make test-long"]
fn restored_files_are_not_written_again_and_a_surviving_worker_does_not_read_them() {
    let (all, named_again) = objects_of_first_checkpoint(false);
    assert!(3 * named_again > all, "{named_again} of {all}");
}

#[test]
#[ignore = "make test-long"]
fn rows_on_disk_are_written_again_when_the_store_has_lost_them() {
    assert_eq!(objects_of_first_checkpoint(true).1, 0);
}

/// 1.8 million keys come at once. Then each slow row comes twice: with one of those keys, and with a new one.
const OLD_AND_NEW_KEYS: &str = r#"
name: old and new keys
config:
  execution.checkpointing.interval: 10 min
  restart-strategy.exponential-delay.initial-backoff: 50 ms
operators:
  - {uid: all, kind: nexmark, table: auction, events: 30000000}
  - {uid: slow, kind: nexmark, table: auction, events: 30000000, pace: 30000}
  - {uid: old, kind: project, input: slow, columns: [id AS k, dateTime]}
  - {uid: new, kind: project, input: slow, columns: [0 - id AS k, dateTime]}
  - {uid: keys, kind: project, input: all, columns: [id AS k, dateTime]}
  - {uid: both, kind: union, inputs: [keys, old, new]}
  - {uid: times, kind: watermark, input: both, column: dateTime}
  - {uid: first, kind: first_by_key, input: times, key: [k], processing_time: true}
  - {uid: out, kind: hash, input: first}
"#;

/// Submits that job, and takes a checkpoint when it has its many keys.
fn with_many_keys(cluster: &Cluster) -> String {
    let directory = tempfile::tempdir().expect("a directory for the job");
    let job = directory.path().join("job.yaml");
    std::fs::write(&job, OLD_AND_NEW_KEYS).expect("the job can be written");
    let id = cluster.submit(&[&job.display().to_string(), "-p", "2"], &[]);
    cluster.wait_for(&id, "Records    1,8");
    cluster.wait_for(&id, "Tasks      6 of 8 running");
    succeed(cluster.client(&["checkpoint", &id]));
    id
}

/// Idle workers once got all tasks, and the one that had survived none.
#[test]
#[ignore = "make test-long"]
fn only_the_tasks_of_a_killed_worker_read_their_state() {
    let mut cluster = Cluster::with(2, 1, ClusterOptions::patient());
    let id = with_many_keys(&cluster);
    (0..2).for_each(|_| cluster.add_worker(2));
    // Meanwhile they register, and new keys come.
    std::thread::sleep(Duration::from_secs(2));
    cluster.workers[0].signal(Signal::SIGKILL);
    rolls_back_and_counts_each_key_once(&cluster, &id);
}

/// The tasks end because their worker hears of no coordinator. Only its memory still has their state.
#[test]
fn tasks_that_stay_on_their_worker_go_back_to_their_checkpoint_in_memory() {
    let mut cluster = Cluster::with(1, 2, ClusterOptions::default());
    let id = with_many_keys(&cluster);
    let is_large = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 1 << 20);
    let tables = Vec::from_iter(cluster.files_with("/data/").into_iter().filter(is_large));
    assert!(!tables.is_empty());
    // Small tables are at the other end, or in other objects.
    for path in tables {
        let mut bytes = std::fs::read(&path).expect("it is there");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(path, bytes).expect("it can be written");
    }
    cluster.restart_coordinator_after(Duration::from_secs(4));
    rolls_back_and_counts_each_key_once(&cluster, &id);
}

fn rolls_back_and_counts_each_key_once(cluster: &Cluster, id: &str) {
    let mut events = String::new();
    eventually("it runs again, or reads damaged state", || {
        events = succeed(cluster.client(&["events", id]));
        events.contains("ran again") || events.contains("checkpoint-checksum")
    });
    assert!(events.contains("MB rolled back in memory"), "{events}");
    std::thread::sleep(Duration::from_secs(1));
    succeed(cluster.client(&["stop", "--drain", id]));
    let info = cluster.wait_for_any(id, &["State      FINISHED", "State      FAILED"]);
    // An old key that was lost counts twice, and a new one that has stayed does not count.
    let records = info.lines().find_map(|line| line.strip_prefix("Records")?.split_whitespace().next());
    let records = records.expect("it says how many were read").replace(',', "");
    assert!(info.contains(&format!("hash_inserts {records}")), "{info}");
}
