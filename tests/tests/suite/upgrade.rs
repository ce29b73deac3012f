//! A rolling upgrade with real processes: workers, then coordinators, one at a time, while jobs run. And
//! files that an earlier version has written.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use weir_tests::coordinators::Coordinators;
use weir_tests::{Client, Process, TIMEOUT, command, golden_totals, root};

/// Runs for forty seconds. On a very busy machine a job may end before its turn comes.
const PACED: [(&str, &str); 4] = [
    ("events", "1000000"),
    ("rate", "1000"),
    ("pace", "25000"),
    ("execution.checkpointing.interval", "500 ms"),
];

/// A job, and the checkpoints that it was restored from.
struct Job {
    id: String,
    restored: BTreeSet<String>,
}

impl Job {
    fn submit(cluster: &Coordinators) -> Job {
        let id = cluster.submit(&["examples/nexmark/q5.yaml", "-p", "1"], &PACED);
        Job { id, restored: BTreeSet::new() }
    }

    /// Waits until it runs or has ended, and remembers whether it was restored.
    fn until_running(&mut self, cluster: &Coordinators) {
        let is_running =
            |info: &str| info.contains("State      RUNNING") || info.contains("State      FINISHED");
        let info = cluster.user().until(&self.id, Instant::now() + TIMEOUT, is_running).expect("it runs");
        self.restored.extend(info.lines().find(|line| line.starts_with("Restored")).map(str::to_owned));
    }
}

/// The id of a worker and whether it has jobs, from the line that `weir worker list` has for it.
fn has_jobs(cluster: &Coordinators, worker: &str) -> bool {
    let list = cluster.user().run(&["worker", "list"]).expect("an answer");
    let line =
        list.lines().find(|line| line.starts_with(worker)).unwrap_or_else(|| panic!("{worker}:\n{list}"));
    line.split_whitespace().nth(6).expect("its jobs") != "-"
}

#[test]
#[ignore = "make test-long"]
fn each_job_moves_once_when_workers_and_coordinators_are_replaced() {
    let mut cluster = Coordinators::start(3, 3, 1);
    let mut jobs = [Job::submit(&cluster), Job::submit(&cluster)];
    jobs.iter_mut().for_each(|job| job.until_running(&cluster));
    let id = |cluster: &Coordinators, index: usize| {
        cluster.workers[index].first_line.split(' ').nth(1).expect("its id").to_owned()
    };
    // The one that has no job is the first, so that the next job moves to a worker that has had its turn.
    let mut order = [0, 1, 2];
    order.sort_by_key(|index| has_jobs(&cluster, &id(&cluster, *index)));
    for (turn, index) in order.into_iter().enumerate() {
        if turn == 1 {
            let drained = cluster.user().run(&["worker", "drain", &id(&cluster, index)]);
            assert!(drained.as_ref().is_ok_and(|text| text.contains("no tasks are left")), "{drained:?}");
        }
        // The others drain themselves.
        cluster.restart_worker(index, 1);
        jobs.iter_mut().for_each(|job| job.until_running(&cluster));
    }
    let leader = cluster.leader();
    for index in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        cluster.restart(index);
        cluster.until_up(3);
        jobs.iter_mut().for_each(|job| job.until_running(&cluster));
    }
    assert!(jobs.iter().any(|job| !job.restored.is_empty()), "a job has moved");
    for job in jobs {
        let is_over = |info: &str| info.contains("State      FINISHED");
        let info = cluster.user().until(&job.id, Instant::now() + TIMEOUT, is_over).expect("it ends");
        assert!(!info.contains("Restarts") && job.restored.len() <= 1, "{:?}:\n{info}", job.restored);
        for total in golden_totals("q5") {
            assert!(info.contains(&total), "{total}:\n{info}");
        }
    }
}

/// Starts a coordinator and a worker on the files of an earlier version, and waits until its job has ended.
fn goes_on(version: &str, archive: &str, is_member: bool) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    std::fs::create_dir(path("coordinator")).expect("make");
    let packed = root().join("testdata/upgrade").join(version).join(archive);
    let mut unpack = Command::new("tar");
    unpack.arg("-xzf").arg(&packed).args(["-C", &path("coordinator")]);
    assert!(unpack.status().expect("tar runs").success(), "{}", packed.display());
    let (data, worker_data) = (path("coordinator"), path("worker"));
    let mut arguments =
        vec!["coordinator", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--data-dir", &data];
    if is_member {
        arguments.extend(["--id", "1", "--peers", "1=127.0.0.1:1"]);
    }
    let coordinator = Process::start(command(&arguments));
    let address = coordinator.address();
    let worker = ["worker", "--coordinator", &address, "--slots", "2", "--data-dir", &worker_data];
    let _worker = Process::start(command(&worker));
    let user = Client::new(address);
    let list = user.run(&["list"]).expect("an answer");
    let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let job = list.split_whitespace().find(is_id).unwrap_or_else(|| panic!("no job:\n{list}"));
    let is_over = |info: &str| info.contains("State      FINISHED");
    let info = user.until(job, Instant::now() + TIMEOUT, is_over).expect("it ends");
    assert!(info.contains("Restored   from"), "{info}");
    for total in golden_totals("q5") {
        assert!(info.contains(&total), "{total}:\n{info}");
    }
}

/// Metadata, manifests and state of the release before are read as they were written.
#[test]
fn job_of_the_release_before_goes_on_from_its_files() {
    goes_on("0.1.0", "files.tar.gz", false);
}

/// The same with the log that several coordinators keep.
#[test]
fn job_of_the_release_before_goes_on_from_its_replicated_log() {
    goes_on("0.1.0", "log.tar.gz", true);
}
