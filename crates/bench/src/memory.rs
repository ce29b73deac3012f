//! Measures whether a process stays within its `--memory`, as the system counts it: jobs with far more state
//! run without checkpoints, with one every second, and from the largest of those. With Kafka, jobs run on two
//! workers instead, of which one is killed. `weir-bench --memory` calls it.
//! It knows only commands and the files that they leave.

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use weir_bench::system::peak_mb;

use crate::cluster::{Cluster, ClusterOptions};
use crate::kafka::Topics;
use crate::measure::children_cpu_seconds;

/// What a process may take beyond its `--memory`.
pub const ALLOWANCE_MIB: u64 = 64;
/// Time between two looks at a process.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Records, and keys, of the jobs on a cluster.
const REPORTS: u64 = 20_000_000;
const OUTPUT_TOPIC: &str = "weir-bench-memory";
/// Longest time that such a job may take before the kill, and after it.
const PATIENCE: Duration = Duration::from_secs(600);

/// A name, a job file, its events, and other definitions. 500 million events have 30 million auctions.
type MemoryCase = (&'static str, &'static str, u64, &'static [&'static str]);

const CASES: [MemoryCase; 9] = [
    ("count", "crates/bench/jobs/keys_10m.yaml", 500_000_000, &[]),
    ("aggregates", "crates/bench/jobs/keys_wide.yaml", 500_000_000, &[]),
    ("first", "crates/bench/jobs/first_again.yaml", 500_000_000, &["keys=30000000"]),
    ("drift", "crates/bench/jobs/first_drift.yaml", 300_000_000, &["half_events=150000000"]),
    ("last", "crates/bench/jobs/last_again.yaml", 500_000_000, &["keys=30000000"]),
    ("join", "crates/bench/jobs/join_keys.yaml", 500_000_000, &["keys=30000000"]),
    ("groups", "crates/bench/jobs/groups_scattered.yaml", 510_000_000, &["keys=30000000"]),
    ("hopping", "examples/nexmark/q5_blackhole.yaml", 150_000_000, &["rate=5000000"]),
    ("sessions", "examples/nexmark/q11_blackhole.yaml", 150_000_000, &["rate=4000000"]),
];

/// What is measured, and where.
pub struct MemoryBench {
    /// The binary.
    pub weir: PathBuf,
    /// Directory for checkpoints and logs.
    pub out: PathBuf,
    /// Its `--memory`.
    pub memory_mib: u64,
    /// Divides the number of events.
    pub shrink: u64,
}

struct MemoryRun {
    peak_mib: u64,
    cpu_seconds: f64,
}

impl MemoryBench {
    /// Measures all cases whose names contain `only`, and prints the results.
    ///
    /// **Errors**: a job failed, or a process took more than it may.
    pub fn measure(&self, only: &str) -> anyhow::Result<()> {
        let (mut stdout, mut greatest) = (std::io::stdout(), 0);
        writeln!(stdout, "Peak MiB (CPU-seconds) with --memory {}MiB", self.memory_mib)?;
        writeln!(stdout, "{:<12}{:>14}{:>14}{:>14}", "", "run", "checkpoints", "restore")?;
        for case in CASES.iter().filter(|case| case.0.contains(only)) {
            let runs = self.measure_case(case).context(case.0)?;
            greatest = runs.iter().map(|run| run.peak_mib).fold(greatest, u64::max);
            let [plain, saving, restored] =
                runs.map(|run| format!("{} ({:.1})", run.peak_mib, run.cpu_seconds));
            writeln!(stdout, "{:<12}{plain:>14}{saving:>14}{restored:>14}", case.0)?;
        }
        self.check(greatest)
    }

    /// Measures workers that exchange rows, and read and write Kafka and files. Prints the results.
    ///
    /// **Errors**: as [`MemoryBench::measure`].
    pub fn measure_cluster(&self, topics: &Topics) -> anyhow::Result<()> {
        let (directory, count) = (self.empty_directory()?, REPORTS / self.shrink);
        let definitions = [
            ("topic", topics.trucks(count)?),
            ("brokers", topics.brokers().to_owned()),
            ("output_topic", OUTPUT_TOPIC.to_owned()),
            ("files", directory.join("reports").display().to_string()),
            ("execution.checkpointing.interval", "2 s".to_owned()),
        ];
        let (mut stdout, mut greatest) = (std::io::stdout(), 0);
        let worker = &*vec!["--memory", format!("{}MiB", self.memory_mib).leak()].leak();
        writeln!(stdout, "Peak MiB of two workers with --memory {}MiB", self.memory_mib)?;
        for (source, definitions) in [("kafka", &definitions[..]), ("files", &definitions[1..])] {
            topics.make(OUTPUT_TOPIC)?;
            let options = ClusterOptions { worker, ..ClusterOptions::default() };
            let mut cluster = Cluster::start(&self.weir, &directory.join(source), options)?;
            let job = cluster
                .submit(&[&format!("crates/bench/jobs/memory_{source}.yaml"), "-p", "2"], definitions)?;
            // Output is written when its checkpoint is complete, so there is state to restore.
            let is_third_done = || Ok(topics.length(OUTPUT_TOPIC)? >= Some(count / 3));
            ensure!(
                !cluster.wait_for(&job, "FINISHED", PATIENCE, is_third_done)?,
                "the job has ended before the kill"
            );
            let workers = Vec::from_iter(cluster.processes.workers.iter().map(|worker| worker.id()));
            let [one, other] = [peak_mib(workers[0])?, peak_mib(workers[1])?];
            cluster.processes.workers[0].kill();
            cluster.wait_for(&job, "FINISHED", PATIENCE, || Ok(false))?;
            // A few reports have the key of another.
            ensure!(topics.length(OUTPUT_TOPIC)? >= Some(count / 100 * 99), "too few reports were written");
            let alone = peak_mib(workers[1])?;
            writeln!(stdout, "from {source}: {one} and {other}; {alone} after the first was killed")?;
            greatest = greatest.max(one).max(alone);
        }
        topics.make(OUTPUT_TOPIC)?;
        std::fs::remove_dir_all(&directory).context("remove the files")?;
        self.check(greatest)
    }

    fn empty_directory(&self) -> std::io::Result<PathBuf> {
        let directory = std::path::absolute(self.out.join("memory"))?;
        // Only a measurement that failed leaves it.
        let _ = std::fs::remove_dir_all(&directory);
        Ok(directory)
    }

    fn check(&self, greatest: u64) -> anyhow::Result<()> {
        let bound = self.memory_mib + ALLOWANCE_MIB;
        ensure!(greatest < bound, "a process took {greatest} MiB, and has to stay below {bound} MiB");
        Ok(())
    }

    fn measure_case(&self, case: &MemoryCase) -> anyhow::Result<[MemoryRun; 3]> {
        let directory = self.empty_directory()?;
        let (store, kept) = (directory.join("checkpoints"), directory.join("kept"));
        let plain = self.run(case, &["-Dexecution.checkpointing.interval=0 s"], || Ok(()))?;
        let into_store = format!("-Dexecution.checkpointing.dir={}", store.display());
        let often = ["-Dexecution.checkpointing.interval=1 s", &into_store];
        // A job that finishes removes its checkpoints.
        let mut manifests = Vec::new();
        let saving = self.run(case, &often, || {
            link_files(&store, &kept, &mut manifests)?;
            // At its smallest, the store has only the newest checkpoint.
            if let (Some((size, _)), Ok(stored)) = (manifests.last_mut(), bytes_below(&store)) {
                *size = if *size == 0 { stored } else { stored.min(*size) };
            }
            Ok(())
        })?;
        let largest = manifests.into_iter().max().context("the job ended before its first checkpoint")?.1;
        let restored = self.run(case, &[often[0], often[1], "-s", &largest.to_string_lossy()], || Ok(()))?;
        std::fs::remove_dir_all(&directory).context("remove the checkpoints")?;
        Ok([plain, saving, restored])
    }

    /// Runs a job to its end, and calls `meanwhile` again and again.
    fn run(
        &self,
        (_, job, events, definitions): &MemoryCase,
        arguments: &[&str],
        mut meanwhile: impl FnMut() -> std::io::Result<()>,
    ) -> anyhow::Result<MemoryRun> {
        let log = self.out.join("memory.log");
        let mut command = Command::new(&self.weir);
        command.args(["local", "run", job, "-p", "2", "--memory", &format!("{}MiB", self.memory_mib)]);
        command.arg(format!("-Devents={}", events / self.shrink / 50 * 50)).args(arguments);
        command.args(definitions.iter().map(|definition| format!("-D{definition}")));
        command.stdout(Stdio::null()).stderr(std::fs::File::create(&log).context("create a log")?);
        let before = children_cpu_seconds()?;
        let (mut child, mut peak, mut outcome) = (command.spawn().context("start weir")?, 0, Ok(()));
        while child.try_wait()?.is_none() {
            peak = peak.max(peak_mib(child.id()).unwrap_or(0));
            outcome = outcome.and_then(|()| meanwhile());
            std::thread::sleep(LOOK_INTERVAL);
        }
        ensure!(child.wait()?.success(), "{command:?} failed: see {}", log.display());
        outcome.context("keep the checkpoints")?;
        Ok(MemoryRun { peak_mib: peak, cpu_seconds: children_cpu_seconds()? - before })
    }
}

fn peak_mib(process: u32) -> anyhow::Result<u64> {
    Ok((peak_mb(process).context("the process has ended")? * 1e6) as u64 >> 20)
}

fn bytes_below(directory: &Path) -> std::io::Result<u64> {
    let bytes_of = |entry: std::fs::DirEntry| match entry.file_type()?.is_dir() {
        true => bytes_below(&entry.path()),
        false => Ok(entry.metadata()?.len()),
    };
    std::fs::read_dir(directory)?.map(|entry| bytes_of(entry?)).sum()
}

/// Gives all new files below `from` a second name below `to`. Notes the directories of manifests, without a
/// size.
fn link_files(from: &Path, to: &Path, manifests: &mut Vec<(u64, PathBuf)>) -> std::io::Result<()> {
    let linked = std::fs::read_dir(from).and_then(|entries| {
        std::fs::create_dir_all(to)?;
        for entry in entries {
            let entry = entry?;
            let link = to.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                link_files(&entry.path(), &link, manifests)?;
            } else if !link.exists() {
                std::fs::hard_link(entry.path(), &link)?;
                if entry.file_name() == "manifest" {
                    manifests.push((0, to.to_owned()));
                }
            }
        }
        Ok(())
    });
    // Files come and go while the job runs.
    linked.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
