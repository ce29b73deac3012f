//! What stays in the checkpoint store when a run ends, and for how long.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]
#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

use std::path::PathBuf;
use std::time::Instant;

use weir_checkpoint::Manifest;
use weir_tests::large_state::{self, GROUPS, MEMORY};
use weir_tests::{Cluster, ClusterOptions, TIMEOUT, eventually, files_below};

const HELD_PARTS: &str = "
name: held parts
config:
  execution.checkpointing.interval: 200 ms
  execution.checkpointing.externalized-checkpoint-retention: DELETE_ON_CANCELLATION
operators:
  - uid: numbers
    kind: datagen
    rate: 200
    schema: [id BIGINT]
    fields: {id: {kind: sequence, start: 0, end: 9999999}}
  - uid: out
    kind: file_sink
    input: numbers
    path: OUT
    format: csv
    header: false
    roll_at_checkpoints: false
";

fn job_file(cluster: &Cluster, text: &str) -> String {
    let file = cluster.layout.directory.join("job.yaml");
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

fn manifests(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    files.retain(|file| file.ends_with("manifest"));
    files
}

#[test]
fn checkpoint_with_unfinished_parts_outlasts_a_cancel_and_its_restore_publishes_them() {
    let cluster = Cluster::with(1, 1, ClusterOptions::patient());
    let output = cluster.layout.directory.join("out");
    let file = job_file(&cluster, &HELD_PARTS.replace("OUT", output.to_str().unwrap()));
    let first = cluster.submit(&[&file], &[]);
    cluster.wait_for_records(&first, 1);
    cluster.user().run(&["checkpoint", &first]).unwrap();
    cluster.user().run(&["cancel", &first]).unwrap();
    cluster.wait_for(&first, "State      CANCELED");
    let read_events = || cluster.user().run(&["events", &first]).unwrap();
    eventually("its end names a checkpoint", || read_events().contains("can be started again from"));
    let events = read_events();
    let checkpoint = events.split_whitespace().rfind(|word| word.contains("/chk-")).expect(&events);
    let second = cluster.submit(&[&file, "-s", checkpoint], &[]);
    eventually("the first row is published", || {
        let mut files = files_below(&output);
        files.retain(|file| !file.file_name().unwrap().to_string_lossy().starts_with('.'));
        files.iter().any(|file| std::fs::read_to_string(file).unwrap().starts_with("0\n"))
    });
    cluster.user().run(&["cancel", &second]).unwrap();
}

const KEY_COUNT: u64 = 100_000;

/// Applies the job `large` with these settings, and returns the id of its run.
fn apply_large(cluster: &Cluster, settings: &[&str]) -> String {
    // Random values do not compress, so the files fill objects of their own.
    let job = large_state::job(GROUPS).replace("dateTime]", "dateTime, extra]");
    let file = job_file(cluster, &job.replace("AS n\"]", "AS n\", \"max(extra) AS extra\"]"));
    // A kept cut would hold the manifest of the run before.
    let mut arguments = vec!["apply", "-f", &file, "--name", "large", "--keep-cut", "0 s"];
    for setting in ["keys=100000", "events=5000000"].iter().chain(settings) {
        arguments.extend(["-D", *setting]);
    }
    cluster.user().run(&arguments).unwrap();
    let info = cluster.user().run(&["info", "large"]).unwrap();
    let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    info.split([' ', '\n', '(', ')', ',']).find(is_id).expect(&info).to_owned()
}

/// Runs `large` to its end, with exact counts. The directory `first` of its first run must then be empty.
fn finish_large(cluster: &Cluster, first: &str) {
    let last = apply_large(cluster, &["pace=300000"]);
    let is_over = |info: &str| info.contains("State      FINISHED");
    let info = cluster.user().until(&last, Instant::now() + 3 * TIMEOUT, is_over).unwrap();
    assert_eq!(large_state::right_key_count(&info), KEY_COUNT, "{info}");
    eventually("the first run has left nothing", || cluster.files_with(first).is_empty());
}

#[test]
#[ignore = "make test-long"]
fn rescaled_job_shares_its_files_and_counts_each_row_once() {
    let mut cluster =
        Cluster::with(1, 4, ClusterOptions { memory: Some(MEMORY), ..ClusterOptions::patient() });
    let user = cluster.user();
    let first = apply_large(&cluster, &["pace=60000"]);
    eventually("it spills", || cluster.workers[0].metric("rocksdb_live_sst_files_size") > 2e6);
    // `weir state` needs its checkpoint for a while.
    let second = apply_large(&cluster, &["pace=500", "execution.checkpointing.num-retained=1000"]);
    let read_state = || {
        let json = user.run(&["state", &second, "--operator", "counts", "--top", "0", "--json"]).unwrap();
        let summary: serde_json::Value = serde_json::from_str(&json).unwrap();
        let counts = &summary["operators"][0];
        [&counts["stored_bytes"], &counts["tables"][0]["rows"]].map(|number| number.as_u64().unwrap())
    };
    let [bytes_before, rows_before] = read_state();
    user.run(&["rescale", "large", "-p", "4"]).unwrap();
    (0..2).for_each(|_| cluster.wait_for_checkpoint(&second));
    let read = |file: PathBuf| Manifest::decode(&std::fs::read(file).unwrap(), "manifest").unwrap();
    let all = manifests(cluster.files_with(&format!("/checkpoints/{second}/"))).into_iter().map(read);
    let newest = all.max_by_key(|manifest| manifest.checkpoint).unwrap();
    let counts = newest.operators.iter().find(|operator| operator.uid.as_str() == "counts").unwrap();
    let shares_files = |subtask: &weir_checkpoint::SubtaskState| {
        let files = subtask.tables.iter().filter(|table| table.name.ends_with("~files"));
        files.flat_map(|table| &table.sections).any(|section| section.object.path.starts_with(&first))
    };
    assert_eq!(Vec::from_iter(counts.subtasks.iter().map(shares_files)), [true; 4]);
    let [bytes, rows] = read_state();
    assert!(bytes < 2 * bytes_before, "{bytes} bytes after {bytes_before}");
    assert!((rows_before..rows_before * 3 / 2).contains(&rows), "{rows} rows after {rows_before}");
    cluster.workers[0].kill();
    cluster.revive_workers(4);
    cluster.wait_for(&second, "Restarts");
    cluster.wait_for_checkpoint(&second);
    user.run(&["rescale", "large", "-p", "2"]).unwrap();
    finish_large(&cluster, &format!("/checkpoints/{first}/"));
}

#[test]
#[ignore = "make test-long"]
fn next_run_recovers_from_the_files_of_the_run_before_and_leaves_none() {
    let mut cluster =
        Cluster::with(1, 1, ClusterOptions { memory: Some(MEMORY), ..ClusterOptions::patient() });
    let first = format!("/checkpoints/{}/", apply_large(&cluster, &["pace=60000"]));
    eventually("it spills", || cluster.workers[0].metric("rocksdb_live_sst_files_size") > 0.0);
    let second = apply_large(&cluster, &["pace=1000"]);
    eventually("the manifests of the first run are removed", || {
        manifests(cluster.files_with(&first)).is_empty()
    });
    cluster.workers[0].kill();
    cluster.revive_workers(1);
    cluster.wait_for(&second, "Restarts");
    cluster.wait_for_checkpoint(&second);
    assert_ne!(cluster.files_with(&first), Vec::<PathBuf>::new(), "the second run refers to its files");
    finish_large(&cluster, &first);
}

#[test]
#[ignore = "make test-long"]
fn rows_in_memory_are_not_uploaded_again_by_an_upgrade_a_rescale_or_a_restart() {
    let mut cluster = Cluster::with(1, 4, ClusterOptions::patient());
    let first = apply_large(&cluster, &["pace=120000"]);
    // A quarter of these keys is still too many to be written whole at each checkpoint.
    cluster.wait_for_records(&first, KEY_COUNT / 2);
    let second = apply_large(&cluster, &["pace=8", "execution.checkpointing.num-retained=1000"]);
    let assert_inherited = |cluster: &Cluster, parallelism: usize| {
        (0..2).for_each(|_| cluster.wait_for_checkpoint(&second));
        let read = |file: PathBuf| Manifest::decode(&std::fs::read(file).unwrap(), "manifest").unwrap();
        let all = manifests(cluster.files_with(&format!("/checkpoints/{second}/"))).into_iter().map(read);
        let newest = all.max_by_key(|manifest| manifest.checkpoint).unwrap();
        let counts = newest.operators.iter().find(|operator| operator.uid.as_str() == "counts").unwrap();
        assert_eq!(counts.subtasks.len(), parallelism);
        let sections = counts.subtasks.iter().flat_map(|subtask| subtask.sections());
        let new = sections.filter(|section| !section.object.path.starts_with(&first));
        let new_bytes: u64 = new.map(|section| section.length).sum();
        assert!(10 * new_bytes < newest.state_bytes(), "{new_bytes} of {} bytes", newest.state_bytes());
    };
    assert_inherited(&cluster, 1);
    cluster.user().run(&["rescale", "large", "-p", "4"]).unwrap();
    assert_inherited(&cluster, 4);
    cluster.workers[0].kill();
    cluster.revive_workers(4);
    cluster.wait_for(&second, "Restarts");
    assert_inherited(&cluster, 4);
    cluster.user().run(&["rescale", "large", "-p", "2"]).unwrap();
    finish_large(&cluster, &format!("/checkpoints/{first}/"));
}
