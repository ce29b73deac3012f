//! Jobs that are cancelled at random moments: before they start, while they run, while they end. Nothing of
//! them may stay behind in the worker's process or in the output.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::path::Path;
use std::time::{Duration, Instant};

use weir_tests::{Cluster, TIMEOUT, files_below, run, succeed};

/// Counts bids per auction and second, into files; runs for a moment or for ever.
const JOB: &str = r#"
name: cancelled
parameters: {output: null, events: null, pace: null}
operators:
  - {uid: bids, kind: nexmark, table: bid, events: "${events}", pace: "${pace}"}
  - {uid: times, kind: watermark, input: bids, column: dateTime, max_out_of_orderness: 1 s}
  - uid: counts
    kind: window
    input: times
    key: [auction]
    window: {type: tumble, size: 1 s}
    aggregates: ["count(*) AS n"]
  - {uid: out, kind: file_sink, input: counts, path: "${output}", format: csv}
"#;

/// Pools of data threads stay for later jobs. A further one arises while an ended job still holds its own.
const POOLS_MAX: usize = 5;
/// The threads of a pool for this job, and the files of its runtime.
const POOL_THREADS_MAX: usize = 8;
const POOL_FILES: usize = 4;

/// What a process has open.
#[derive(Debug)]
struct Usage {
    data_threads: usize,
    other_threads: usize,
    files: usize,
    /// Each has one file that wakes it.
    runtimes: usize,
}

impl Usage {
    fn of(pid: u32) -> Usage {
        let list = |what: &str| {
            let entries = std::fs::read_dir(format!("/proc/{pid}/{what}")).expect("the worker lives");
            Vec::from_iter(entries.flatten().map(|entry| entry.path()))
        };
        let threads = list("task");
        let names = threads.iter().filter_map(|thread| std::fs::read_to_string(thread.join("comm")).ok());
        let data_threads = names.filter(|name| name.trim() == "weir-data").count();
        let files = list("fd");
        let targets = files.iter().filter_map(|file| std::fs::read_link(file).ok());
        let runtimes = targets.filter(|target| target.ends_with("anon_inode:[eventfd]")).count();
        Usage { data_threads, other_threads: threads.len() - data_threads, files: files.len(), runtimes }
    }

    fn has_only_pools_beyond(&self, before: &Usage) -> bool {
        let pools = self.runtimes.saturating_sub(before.runtimes);
        pools <= POOLS_MAX
            && self.data_threads <= before.data_threads + pools * POOL_THREADS_MAX
            && self.other_threads <= before.other_threads
            && self.files <= before.files + pools * POOL_FILES
    }
}

fn end_of(cluster: &Cluster, job: &str) -> String {
    let started = Instant::now();
    loop {
        let info = succeed(cluster.client(&["info", job]));
        if let Some(end) =
            ["CANCELED", "FINISHED"].into_iter().find(|end| info.contains(&format!("State      {end}")))
        {
            return end.to_owned();
        }
        assert!(!info.contains("FAILED"), "{info}");
        assert!(started.elapsed() < TIMEOUT, "the job does not end:\n{info}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn in_progress(directory: &Path) -> Vec<std::path::PathBuf> {
    files_below(directory).into_iter().filter(|path| path.to_string_lossy().contains("inprogress")).collect()
}

#[test]
#[ignore = "make test-long"]
fn job_cancelled_at_any_moment_leaves_no_thread_port_or_file() {
    let cluster = Cluster::start(1, 2);
    let worker = cluster.workers[0].id();
    let before = Usage::of(worker);
    let directory = tempfile::tempdir().expect("a directory for the jobs");
    let file = directory.path().join("job.yaml");
    std::fs::write(&file, JOB).expect("write the job");
    let file = file.display().to_string();
    let mut canceled = 0;
    for n in 0u64..20 {
        // A multiplicative hash of n: moments from 0 to 150 ms, the same in every run.
        let delay_ms = (n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % 150;
        let output = directory.path().join(format!("out-{n}"));
        // Every second job comes to its end about then by itself.
        let (events, pace) = if n % 2 == 0 { ("1000000000", "20000") } else { ("40000", "400000") };
        let definitions =
            [("output", output.to_str().expect("a text path")), ("events", events), ("pace", pace)];
        let job = cluster.submit(&[&file, "-p", "2"], &definitions);
        std::thread::sleep(Duration::from_millis(delay_ms));
        // It may have ended already, and then the client says so.
        run(cluster.client(&["cancel", &job]));
        if end_of(&cluster, &job) == "CANCELED" {
            canceled += 1;
            assert_eq!(
                files_below(&output),
                Vec::<std::path::PathBuf>::new(),
                "job {n}, after {delay_ms} ms"
            );
        }
        assert_eq!(
            in_progress(directory.path()),
            Vec::<std::path::PathBuf>::new(),
            "job {n}, after {delay_ms} ms"
        );
    }
    assert!(canceled >= 10, "only {canceled} jobs were cancelled in time");
    // Idle threads for blocking work end after some seconds.
    let started = Instant::now();
    loop {
        let now = Usage::of(worker);
        if now.has_only_pools_beyond(&before) {
            return;
        }
        assert!(
            started.elapsed() < Duration::from_secs(40),
            "threads and files {before:?} before, {now:?} after"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}
