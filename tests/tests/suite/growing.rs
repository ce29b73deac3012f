//! Files that grow while a job runs, with real processes: every row once, whichever process is killed or
//! paused.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use weir_tests::{Cluster, ClusterOptions, TIMEOUT, files_below, succeed};

const JOB: &str = r#"
name: growing
parameters: {input: null, output: null, rate: 0}
config: {execution.checkpointing.interval: 200 ms}
operators:
  - {uid: src, kind: file_source, path: "${input}", format: json, rate: "${rate}", schema: [id INT]}
  - {uid: out, kind: append_sink, input: src, path: "${output}", format: csv, files: 3}
"#;
const ROWS: usize = 6_000;

struct Growing {
    directory: tempfile::TempDir,
}

impl Growing {
    fn new() -> Growing {
        let growing = Growing { directory: tempfile::tempdir().expect("a directory for the job") };
        std::fs::write(growing.at("job.yaml"), JOB).expect("write the job");
        let rows =
            |range: std::ops::Range<usize>| range.map(|id| format!("{{\"id\":{id}}}\n")).collect::<String>();
        std::fs::create_dir(growing.at("in")).expect("a directory for the input");
        for part in 0..2 {
            let half = ROWS / 2;
            std::fs::write(growing.at(&format!("in/{part}.jsonl")), rows(part * half..(part + 1) * half))
                .expect("writes");
        }
        growing
    }

    fn at(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn submit(&self, cluster: &Cluster, rate: &str, more: &[&str]) -> String {
        let file = self.at("job.yaml");
        let arguments = [&[file.as_str()], more].concat();
        cluster.submit(&arguments, &[("input", &self.at("in")), ("output", &self.at("out")), ("rate", rate)])
    }

    /// The rows of whole lines, sorted; a line may be half written for a moment.
    fn rows(&self) -> Vec<usize> {
        let of_file = |file: usize| {
            let path = self.at(&format!("out/part-{file}.csv"));
            let text = std::fs::read_to_string(Path::new(&path)).unwrap_or_default();
            let whole = text.rfind('\n').map_or("", |end| &text[..end]).to_owned();
            whole.lines().skip(1).map(|id| id.parse().expect("a number")).collect::<Vec<usize>>()
        };
        let mut rows: Vec<usize> = (0..3).flat_map(of_file).collect();
        rows.sort_unstable();
        rows
    }

    /// Waits until readers see this number of rows.
    fn until(&self, count: usize) {
        let started = Instant::now();
        while self.rows().len() < count {
            assert!(started.elapsed() < TIMEOUT, "{count} rows do not come: there are {}", self.rows().len());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

fn all() -> Vec<usize> {
    (0..ROWS).collect()
}

#[test]
#[ignore = "make test-long"]
fn workers_that_are_killed_or_frozen_cost_no_row_and_double_none() {
    // A frozen worker is replaced when its lease ends, and the default one is short.
    let (mut cluster, job) = (Cluster::with(2, 2, ClusterOptions::default()), Growing::new());
    let id = job.submit(&cluster, "300", &["-p", "2"]);
    job.until(300);
    cluster.workers[0].signal(Signal::SIGKILL);
    cluster.add_worker(2);
    let seen = job.rows().len();
    job.until(seen + 600);
    // This one continues after it was replaced, and may have been publishing.
    cluster.workers[1].signal(Signal::SIGSTOP);
    cluster.add_worker(2);
    let seen = job.rows().len();
    job.until(seen + 600);
    cluster.workers[1].signal(Signal::SIGCONT);
    cluster.wait_for(&id, "FINISHED");
    assert_eq!(job.rows(), all());
}

/// What a savepoint names is published by the end of its job: the next one began by showing it again.
#[test]
fn job_that_goes_on_from_a_savepoint_appends_what_is_missing() {
    let (cluster, job) = (Cluster::start(1, 3), Growing::new());
    let id = job.submit(&cluster, "150", &["-p", "3"]);
    job.until(150);
    let stopped = succeed(cluster.client(&["stop", "--savepointPath", &job.at("sp"), &id]));
    cluster.wait_for(&id, "FINISHED");
    let shown = job.rows();
    assert!(shown.len() < ROWS, "it was stopped on its way");
    let path =
        stopped.lines().find_map(|line| line.strip_prefix("Savepoint completed. Path: ")).expect("a path");
    let next = job.submit(&cluster, "0", &["-p", "1", "-s", path]);
    cluster.wait_for(&next, "FINISHED");
    assert_eq!(job.rows(), all());
}

/// Its source never ends, so no step depends on how fast the machine is.
const WATCHING: &str = r#"
name: watching
parameters: {input: null, output: null, rate: 0}
config: {execution.checkpointing.interval: 200 ms}
operators:
  - {uid: src, kind: file_source, path: "${input}", format: json, rate: "${rate}", schema: [id INT],
     watch: 200 ms}
  - {uid: out, kind: append_sink, input: src, path: "${output}", format: csv, files: 3}
  - {uid: parts, kind: file_sink, input: src, path: "${output}-parts", format: csv, header: false}
  - {uid: sum, kind: hash, input: src}
"#;

#[test]
fn killed_worker_restarts_its_region_while_the_other_runs_on() {
    let options = ClusterOptions { lease: Some("60 s"), ..ClusterOptions::default() };
    let (mut cluster, job) = (Cluster::with(2, 1, options), Growing::new());
    std::fs::write(job.at("job.yaml"), WATCHING).expect("write the job");
    let id = job.submit(&cluster, "600", &["-p", "2"]);
    job.until(300);
    // One after the other: so also the first subtask, which sweeps and publishes for all.
    cluster.add_worker(2);
    for killed in 0..2 {
        cluster.workers[killed].signal(Signal::SIGKILL);
        cluster.wait_for(&id, &format!("Restarts   {}", killed + 1));
        // The first may have been committed at that moment.
        (0..2).for_each(|_| cluster.wait_for_checkpoint(&id));
    }
    cluster.restart_coordinator();
    job.until(ROWS);
    cluster.wait_for(&id, "State      RUNNING");
    succeed(cluster.client(&["stop", "--drain", &id]));
    let info = cluster.wait_for(&id, "State      FINISHED");
    let events = succeed(cluster.client(&["events", &id]));
    println!("{events}{info}");
    assert_eq!(events.matches("1 of 2 tasks ran again").count(), 2);
    assert_eq!(events.matches("all 2 tasks").count(), 1, "only at the start");
    assert!(info.contains(&format!("hash_inserts {ROWS}")));
    assert_eq!(job.rows(), all());
    let parts = || files_below(Path::new(&job.at("out-parts")));
    let is_hidden =
        |part: &std::path::PathBuf| part.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
    // The sweep follows the end of the job.
    println!("hidden at the end: {:?}", parts().into_iter().filter(is_hidden).collect::<Vec<_>>());
    weir_tests::eventually("no hidden file is left", || !parts().iter().any(is_hidden));
    let text: String = parts().iter().map(|part| std::fs::read_to_string(part).expect("reads")).collect();
    let mut rows: Vec<usize> = text.lines().map(|id| id.parse().expect("a number")).collect();
    rows.sort_unstable();
    assert_eq!(rows, all());
}
