//! Harness of the whole-system tests: runs the real `weir` binary, alone and as a cluster of processes, on
//! loopback ports of the system's choice. It knows what a user knows: commands, files, exit codes, output.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

pub mod client;
mod coordinators;
pub mod crash;
mod lake;
pub mod large_state;
pub mod run_book;
pub mod sql;

use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use weir_launcher::{Layout, outliving_full_disk, reserved_address};

pub use client::Client;
pub use lake::query_delta;
pub use run_book::RunBook;
pub use weir_launcher::{Process, TIMEOUT, files_below};

/// The setting with which a job that ends drops its bad records instead of failing.
pub const DROP_BAD_RECORDS: (&str, &str) = ("dead-letters.budget.share", "100%");

/// The binary under test, built beside the tests, or beside the program that asks.
pub fn weir() -> PathBuf {
    let program = std::env::current_exe().expect("the test has a path");
    let directory = program.parent().expect("a program lies in a directory");
    // Tests lie in <profile>/build/<package>/<hash>/out.
    let build_directory = directory.ancestors().nth(3).filter(|ancestor| ancestor.ends_with("build"));
    let binary = match build_directory {
        Some(build) if directory.ends_with("out") => build.with_file_name("weir"),
        _ => directory.join("weir"),
    };
    assert!(binary.exists(), "{} is missing: build it with `cargo build -p weir-cli`", binary.display());
    binary
}

/// The root of the checkout.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests lie in the root").to_owned()
}

/// A `weir` command that runs in the checkout's root.
pub fn command(arguments: &[&str]) -> Command {
    command_of(&weir(), arguments)
}

/// The same with another binary.
pub fn command_of(program: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root()).env_remove("RUST_LOG").stdin(Stdio::null());
    // Of the S3 servers of the tests. A profile would come before them.
    command.env_remove("WEIR_AWS_PROFILE");
    command.env("AWS_ACCESS_KEY_ID", "weir-test-key").env("AWS_SECRET_ACCESS_KEY", "weir-test-secret");
    command
}

/// Adds `-D name=value` for each pair.
pub fn defining(mut command: Command, definitions: &[(&str, &str)]) -> Command {
    for (name, value) in definitions {
        command.arg("-D").arg(format!("{name}={value}"));
    }
    command
}

/// Runs a command to its end.
pub fn run(mut command: Command) -> Output {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("weir starts");
    let pid = child.id();
    let (ended, is_ended) = mpsc::channel();
    let watchdog = std::thread::spawn(move || {
        if is_ended.recv_timeout(TIMEOUT).is_err() {
            let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
        }
    });
    let output = child.wait_with_output().expect("weir can be waited for");
    let _ = ended.send(());
    watchdog.join().expect("the watchdog ends");
    output
}

/// Runs a command that must succeed; its standard output.
pub fn succeed(command: Command) -> String {
    let text = format!("{command:?}");
    let output = run(command);
    assert!(
        output.status.success(),
        "{text}\n{}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("output is text")
}

/// Runs a command that must fail; its standard error.
pub fn fail(command: Command) -> String {
    let text = format!("{command:?}");
    let output = run(command);
    assert!(!output.status.success(), "{text} succeeded:\n{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stderr).expect("errors are text")
}

/// Coordinators and workers as processes of their own, in a temporary directory.
pub struct Cluster {
    processes: weir_launcher::Cluster,
    directory: tempfile::TempDir,
    environment: Vec<(String, String)>,
}

impl Deref for Cluster {
    type Target = weir_launcher::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.processes
    }
}

/// How the processes of a cluster are started.
#[derive(Clone, Debug, Default)]
pub struct ClusterOptions {
    /// More variables of their environment.
    pub environment: Vec<(String, String)>,
    /// A write beyond the limit of a file's size fails, as on a full disk, and does not kill a worker.
    pub outlives_full_disk: bool,
    /// Memory of each worker, such as 128MiB; a default of the machine's when absent.
    pub memory: Option<&'static str>,
    /// The lease: how long tasks run without a coordinator; the default of `weir coordinator` when absent.
    pub lease: Option<&'static str>,
    /// More arguments of the coordinator.
    pub coordinator_arguments: Vec<String>,
}

impl Cluster {
    /// Starts a [patient](ClusterOptions::patient) coordinator and some workers, and waits until all are
    /// registered.
    pub fn start(worker_count: usize, slots: u32) -> Cluster {
        Cluster::with(worker_count, slots, ClusterOptions::patient())
    }

    /// As [`Cluster::start`].
    pub fn with(worker_count: usize, slots: u32, options: ClusterOptions) -> Cluster {
        Cluster::launch(1, worker_count, slots, options)
    }

    /// As [`Cluster::with`], with so many coordinators.
    pub fn launch(
        coordinator_count: usize,
        worker_count: usize,
        slots: u32,
        options: ClusterOptions,
    ) -> Cluster {
        let directory = match std::env::var_os("WEIR_TEST_LOGS") {
            Some(kept) => tempfile::Builder::new().disable_cleanup(true).tempdir_in(kept),
            None => tempfile::tempdir(),
        };
        let directory = directory.expect("a directory for the cluster");
        let flag =
            |name: &str, value: Option<&str>| Vec::from_iter(value.map(|value| format!("{name}={value}")));
        let layout = Layout {
            directory: directory.path().to_owned(),
            addresses: (0..coordinator_count).map(|_| reserved_address().to_string()).collect(),
            is_replicated: coordinator_count > 1,
            coordinator_arguments: [flag("--lease", options.lease), options.coordinator_arguments].concat(),
            worker_arguments: flag("--memory", options.memory),
        };
        let mut weir = command(&[]);
        weir.envs(options.environment.clone());
        if options.outlives_full_disk {
            weir = outliving_full_disk(&weir);
        }
        let processes = weir_launcher::Cluster::start(weir, layout).expect("the coordinators start");
        let mut cluster = Cluster { processes, directory, environment: options.environment };
        (0..worker_count).for_each(|_| cluster.add_worker(slots));
        cluster
    }

    /// Kills the coordinator and starts it again on the same address and directory: tasks run on.
    pub fn restart_coordinator(&mut self) {
        self.restart_coordinator_after(Duration::ZERO);
    }

    /// As [`Cluster::restart_coordinator`], but there is none for a while: when that is longer than the
    /// lease, tasks end.
    pub fn restart_coordinator_after(&mut self, away: Duration) {
        self.without_coordinator(|_| std::thread::sleep(away));
    }

    /// Kills the coordinator, does something, and starts it again as [`Cluster::restart_coordinator`] does.
    pub fn without_coordinator(&mut self, meanwhile: impl FnOnce(&mut Cluster)) {
        self.coordinators[0].kill();
        meanwhile(self);
        self.start_coordinator(0).expect("it starts again");
    }

    /// Gives the coordinator more arguments, from its next start on.
    pub fn add_coordinator_arguments(&mut self, arguments: &[&str]) {
        self.layout.coordinator_arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
    }

    /// Starts one more worker; it is registered when this returns.
    pub fn add_worker(&mut self, slots: u32) {
        self.processes.start_worker(self.processes.workers.len(), slots).expect("a worker starts");
    }

    /// As [`Cluster::add_worker`]. Returns the file with its log.
    pub fn add_logging_worker(&mut self, slots: u32) -> PathBuf {
        let log = self.layout.worker(self.workers.len(), &[], slots).log();
        // It may have lines of an earlier worker in this place.
        File::create(&log).expect("the directory is ours");
        self.add_worker(slots);
        log
    }

    /// As [`Cluster::add_worker`]. Returns the file with its standard output, where `print` sinks write.
    pub fn add_printing_worker(&mut self, slots: u32) -> PathBuf {
        let worker = self
            .layout
            .worker(self.workers.len(), &self.layout.addresses, slots)
            .with(&["--http", "127.0.0.1:0"]);
        let path = worker.data.with_extension("out");
        let mut command = worker.command(&self.weir).expect("the directory is ours");
        command.stdout(File::create(&path).expect("the directory is ours"));
        self.workers.push(Process::launch(&mut command).expect("a worker starts"));
        until_logged(&path, "\n", 1);
        path
    }

    /// Starts workers that have ended again, each on its directory, as the system does that looks after them.
    pub fn revive_workers(&mut self, slots: u32) {
        for index in 0..self.workers.len() {
            if self.workers[index].has_ended() {
                self.start_worker(index, slots).expect("a worker starts again");
            }
        }
    }

    /// A user of this cluster, who stays when its coordinator is started again.
    pub fn user(&self) -> Client {
        Client::new(self.layout.addresses.join(",")).with(&self.environment)
    }

    /// A client command against this cluster.
    pub fn client(&self, arguments: &[&str]) -> Command {
        self.user().command(arguments)
    }

    /// Submits a job without waiting for its end; its id.
    pub fn submit(&self, arguments: &[&str], definitions: &[(&str, &str)]) -> String {
        let output = succeed(defining(self.client(&[&["run", "-d"], arguments].concat()), definitions));
        output.trim().rsplit(' ').next().expect("the job's id").to_owned()
    }

    /// Asks `weir info` until its text contains `wanted`; that text.
    pub fn wait_for(&self, job: &str, wanted: &str) -> String {
        self.wait_for_any(job, &[wanted])
    }

    /// Asks `weir info` until its text contains one of `wanted`; that text.
    pub fn wait_for_any(&self, job: &str, wanted: &[&str]) -> String {
        let started = Instant::now();
        loop {
            let text = succeed(self.client(&["info", job]));
            if wanted.iter().any(|wanted| text.contains(wanted)) {
                return text;
            }
            assert!(started.elapsed() < TIMEOUT, "{wanted:?} does not come:\n{text}");
            std::thread::sleep(client::ASK_AGAIN);
        }
    }

    /// Waits until the job has completed one more checkpoint: what was told of it before is durable then.
    pub fn wait_for_checkpoint(&self, job: &str) {
        let count = |info: &str| crash::count(info, "Checkpoints");
        let before = count(&succeed(self.client(&["info", job])));
        let deadline = Instant::now() + TIMEOUT;
        self.user().until(job, deadline, |info| count(info) > before).expect("a checkpoint");
    }

    /// Waits until the job has ended; the checkpoint from which its events say that it can be started again.
    pub fn checkpoint_of_ended(&self, job: &str) -> String {
        let read_events = || succeed(self.client(&["events", job]));
        eventually("its end names a checkpoint", || read_events().contains("can be started again from"));
        let events = read_events();
        events.split_whitespace().rfind(|word| word.contains("/chk-")).expect(&events).to_owned()
    }

    /// Waits until the job is RUNNING and has read so many records.
    pub fn wait_for_records(&self, job: &str, records: u64) {
        let has_read = |info: &str| crash::is_in(info, "RUNNING") && crash::count(info, "Records") >= records;
        self.user().until(job, Instant::now() + TIMEOUT, has_read).expect("it reads");
    }

    /// Submits NEXMark's q5 at parallelism 2, with one more source that has no rows and no end. So the job
    /// lives until [`Cluster::finish_held_q5`], however slow the test is.
    pub fn submit_held_q5(&self, definitions: &[(&str, &str)]) -> String {
        let (file, empty) = (self.directory.path().join("held.yaml"), self.directory.path().join("held"));
        let mut job = std::fs::read_to_string(root().join("examples/nexmark/q5.yaml")).expect("the query");
        let source = format!("kind: file_source, path: {empty:?}, format: json, watch: 1 h, schema: [n INT]");
        job += &format!("  - {{uid: hold, {source}}}\n  - {{uid: nothing, kind: blackhole, input: hold}}\n");
        std::fs::create_dir_all(&empty).expect("the directory is ours");
        std::fs::write(&file, job).expect("the directory is ours");
        self.submit(&[&file.display().to_string(), "-p", "2"], definitions)
    }

    /// Waits until the query of that job has its result, and stops the job; what `weir info` says then.
    pub fn finish_held_q5(&self, job: &str) -> String {
        let (user, deadline) = (self.user(), Instant::now() + TIMEOUT);
        // A sink reports its totals when its input has ended.
        let has_result = |info: &str| crash::is_in(info, "RUNNING") && info.contains("hash_value");
        user.until(job, deadline, has_result).expect("the query ends");
        succeed(self.client(&["stop", "--drain", job]));
        user.until(job, deadline, |info| crash::is_in(info, "FINISHED")).expect("the job ends")
    }

    /// Files left in the workers' and the coordinator's directories with this in their name.
    pub fn files_with(&self, part: &str) -> Vec<PathBuf> {
        files_below(self.directory.path())
            .into_iter()
            .filter(|path| path.to_string_lossy().contains(part))
            .collect()
    }
}

impl ClusterOptions {
    /// For tests in which no lease may run out: on a busy machine a process can stand still for longer than
    /// the default one.
    pub fn patient() -> Self {
        ClusterOptions { lease: Some("20 s"), ..ClusterOptions::default() }
    }
}

/// What `weir info` says of the sink of a NEXMark query over a million events that come at a thousand a
/// second: Flink's rows.
pub fn golden_totals(query: &str) -> [String; 3] {
    let path = root().join("testdata/nexmark/golden-1M-rate1000.txt");
    let golden = std::fs::read_to_string(path).expect("golden results");
    let line = golden.lines().find(|line| line.split(' ').next() == Some(query)).expect("a golden line");
    let [_, inserts, retracts, hash] = line.split(' ').collect::<Vec<_>>()[..] else {
        panic!("four words: {line}")
    };
    let hash = u64::from_str_radix(hash, 16).expect("a hash");
    [format!("hash_inserts {inserts}"), format!("hash_retracts {retracts}"), format!("hash_value {hash}")]
}

/// Waits until something is so.
pub fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < TIMEOUT, "it does not happen: {what}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Waits until a log has this text so often.
pub fn until_logged(log: &Path, text: &str, times: usize) {
    eventually(text, || std::fs::read_to_string(log).is_ok_and(|log| log.matches(text).count() >= times));
}

/// Header and sorted rows of a CSV file: equal for equal results, whatever the order.
pub fn sorted_lines(path: &Path) -> Vec<String> {
    let text =
        std::fs::read_to_string(path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()));
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines[1..].sort();
    lines
}

/// Compares two results and shows the first differences instead of a hundred thousand lines.
pub fn assert_same(found: &[String], expected: &[String], what: &str) {
    if let Err(difference) = difference(found, expected) {
        panic!("{what}: {difference}");
    }
}

/// Compares two results, each a header and sorted rows.
///
/// **Errors**: the first differences; a row that is there twice counts as a difference.
pub fn difference(found: &[String], expected: &[String]) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let (missing, extra) = (first_more(expected, found), first_more(found, expected));
    Err(format!("{} lines, expected {}; missing {missing:#?}, extra {extra:#?}", found.len(), expected.len()))
}

/// The first lines of which there are more in `of` than in `other`.
pub(crate) fn first_more<'a>(of: &'a [String], other: &'a [String]) -> Vec<&'a String> {
    let mut counts: std::collections::BTreeMap<&String, i64> = std::collections::BTreeMap::new();
    other.iter().for_each(|line| *counts.entry(line).or_insert(0) += 1);
    let mut more = Vec::new();
    for line in of {
        let left = counts.entry(line).or_insert(0);
        *left -= 1;
        if *left < 0 && more.len() < 5 {
            more.push(line);
        }
    }
    more
}
