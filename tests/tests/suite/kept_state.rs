//! What stays in the checkpoint store when a run ends, and for how long.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]
#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

use std::path::PathBuf;
use std::time::Instant;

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

#[test]
#[ignore = "make test-long"]
fn next_run_recovers_from_the_files_of_the_run_before_and_leaves_none() {
    const KEY_COUNT: u64 = 100_000;
    let mut cluster =
        Cluster::with(1, 1, ClusterOptions { memory: Some(MEMORY), ..ClusterOptions::patient() });
    let user = cluster.user();
    // Random values do not compress, so the files fill objects of their own.
    let job = large_state::job(GROUPS).replace("dateTime]", "dateTime, extra]");
    let file = job_file(&cluster, &job.replace("AS n\"]", "AS n\", \"max(extra) AS extra\"]"));
    let apply = |pace: &str| {
        let size = ["-D", "keys=100000", "-D", "events=5000000", "-D", pace];
        user.run(&[&["apply", "-f", &file, "--name", "large"], &size[..]].concat()).unwrap();
        let info = user.run(&["info", "large"]).unwrap();
        let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        info.split([' ', '\n', '(', ')', ',']).find(is_id).expect(&info).to_owned()
    };
    let first = format!("/checkpoints/{}/", apply("pace=60000"));
    eventually("it spills", || cluster.workers[0].metric("rocksdb_live_sst_files_size") > 0.0);
    let second = apply("pace=1000");
    eventually("the manifests of the first run are removed", || {
        manifests(cluster.files_with(&first)).is_empty()
    });
    cluster.workers[0].kill();
    cluster.revive_workers(1);
    cluster.wait_for(&second, "Restarts");
    cluster.wait_for_checkpoint(&second);
    assert_ne!(cluster.files_with(&first), Vec::<PathBuf>::new(), "the second run refers to its files");
    let last = apply("pace=300000");
    let is_over = |info: &str| info.contains("State      FINISHED");
    let info = user.until(&last, Instant::now() + 3 * TIMEOUT, is_over).unwrap();
    assert_eq!(large_state::right_key_count(&info), KEY_COUNT, "{info}");
    eventually("the first run has left nothing", || cluster.files_with(&first).is_empty());
}
