//! A cluster of real processes on loopback: coordinators, and two workers with two slots each. `recovery` and
//! `live` measure jobs on it, and break it. It knows what a user knows: commands and their output.

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

/// Longest time until a process is up.
const PATIENCE: Duration = Duration::from_secs(120);

/// How a cluster is started.
#[derive(Default)]
pub struct ClusterOptions {
    /// Variables of all processes.
    pub environment: Vec<(String, String)>,
    /// Three coordinators instead of one.
    pub is_replicated: bool,
    /// Workers have one slot instead of two.
    pub has_no_spare_slots: bool,
    /// Further arguments of coordinators.
    pub coordinator: &'static [&'static str],
    /// Further arguments of workers.
    pub worker: &'static [&'static str],
}

/// A running cluster. Its processes end with it.
pub struct Cluster {
    weir: PathBuf,
    directory: PathBuf,
    options: ClusterOptions,
    addresses: Vec<String>,
    /// In the order of their numbers.
    pub coordinators: Vec<Child>,
    /// In the order of their starts.
    pub workers: Vec<Child>,
    /// What the workers print, with the time when it came.
    pub lines: Receiver<(Instant, String)>,
    sender: Sender<(Instant, String)>,
}

impl Cluster {
    /// Starts the processes. Their data and logs are below `directory`.
    ///
    /// **Errors**: a process does not come up.
    pub fn start(weir: &Path, directory: &Path, options: ClusterOptions) -> anyhow::Result<Cluster> {
        let (sender, lines) = channel();
        std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        let mut cluster = Cluster {
            weir: weir.to_owned(),
            directory: directory.to_owned(),
            addresses: free_addresses(if options.is_replicated { 3 } else { 1 })
                .context("find free ports")?,
            options,
            coordinators: Vec::new(),
            workers: Vec::new(),
            lines,
            sender,
        };
        cluster.start_coordinators()?;
        cluster.start_worker("worker-1")?;
        cluster.start_worker("worker-2")?;
        Ok(cluster)
    }

    /// Starts all coordinators, on the data that they had if they ran before.
    ///
    /// **Errors**: one does not come up.
    pub fn start_coordinators(&mut self) -> anyhow::Result<()> {
        self.coordinators.drain(..).for_each(end);
        let peers = self.addresses.iter().zip(1..).map(|(address, id)| format!("{id}={address}"));
        let (peers, checkpoints) = (peers.collect::<Vec<_>>().join(","), self.checkpoints());
        let checkpoints = checkpoints.to_string_lossy();
        for (address, id) in self.addresses.iter().zip(["1", "2", "3"]) {
            let mut arguments = vec!["coordinator", "--listen", address, "--checkpoint-dir", &checkpoints];
            if self.options.is_replicated {
                arguments.extend(["--id", id, "--peers", &peers]);
            }
            arguments.extend(self.options.coordinator);
            let mut coordinator = self.spawn(&arguments, &format!("coordinator-{id}"))?;
            let stdout = coordinator.stdout.take().context("a coordinator has no output")?;
            self.coordinators.push(coordinator);
            let mut line = String::new();
            BufReader::new(stdout).read_line(&mut line)?;
            ensure!(line.contains(address), "coordinator {id} did not print its address: {line:?}");
        }
        Ok(())
    }

    /// Where checkpoints are kept.
    pub fn checkpoints(&self) -> PathBuf {
        self.directory.join("checkpoints")
    }

    /// The coordinator that leads.
    ///
    /// **Errors**: none does.
    pub fn leader(&self) -> anyhow::Result<&Child> {
        let table = self.client(&["coordinators"])?;
        let leads =
            |address: &String| table.lines().any(|line| line.contains(address) && line.contains("leader"));
        let index =
            self.addresses.iter().position(leads).with_context(|| format!("nobody leads:\n{table}"))?;
        Ok(&self.coordinators[index])
    }

    /// Starts a worker and waits until it is registered.
    ///
    /// **Errors**: it does not come up.
    pub fn start_worker(&mut self, name: &str) -> anyhow::Result<()> {
        let address = self.addresses.join(",");
        let slots = if self.options.has_no_spare_slots { "1" } else { "2" };
        let arguments =
            [&["worker", "--coordinator", &address, "--slots", slots], self.options.worker].concat();
        let mut worker = self.spawn(&arguments, name)?;
        let stdout = worker.stdout.take().context("a worker has no output")?;
        self.workers.push(worker);
        read_lines(stdout, self.sender.clone());
        // The worker prints its first line when it is registered.
        self.lines.recv_timeout(PATIENCE).context("a worker does not come up")?;
        Ok(())
    }

    fn spawn(&self, arguments: &[&str], name: &str) -> anyhow::Result<Child> {
        let log = self.directory.join(format!("{name}.log"));
        let log = std::fs::File::options().create(true).append(true).open(log).context("create a log")?;
        let mut command = Command::new(&self.weir);
        command
            .args(arguments)
            .args(["--http", "127.0.0.1:0"])
            .arg("--data-dir")
            .arg(self.directory.join(name))
            .envs(self.options.environment.iter().map(|(name, value)| (name, value)));
        let child = command.stdout(Stdio::piped()).stderr(log).stdin(Stdio::null()).spawn();
        child.context("start a process of the cluster")
    }

    /// Runs a client command and returns its standard output.
    ///
    /// **Errors**: the command fails.
    pub fn client(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(&self.weir);
        command.args(&arguments[..1]).args(["-m", &self.addresses.join(",")]).args(&arguments[1..]);
        let output = command.stdin(Stdio::null()).output().context("run a client command")?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Waits until a job is in this state, or until `is_enough`. Returns whether it is in the state.
    ///
    /// **Errors**: the job has failed, or `patience` is over.
    pub fn wait_for(
        &self,
        job: &str,
        state: &str,
        patience: Duration,
        is_enough: impl Fn() -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        let until = Instant::now() + patience;
        loop {
            let info = self.client(&["info", job])?;
            if info.contains(&format!("State      {state}")) {
                return Ok(true);
            }
            ensure!(
                !info.contains("State      FAILED") && Instant::now() <= until,
                "the job is not {state}:\n{info}"
            );
            if is_enough()? {
                return Ok(false);
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Submits a job file with these definitions, and returns its id.
    ///
    /// **Errors**: the job is refused.
    pub fn submit(&self, arguments: &[&str], definitions: &[(&str, String)]) -> anyhow::Result<String> {
        let definitions: Vec<String> = definitions
            .iter()
            .flat_map(|(name, value)| ["-D".to_owned(), format!("{name}={value}")])
            .collect();
        let command = ["run", "-d"].iter().chain(arguments).copied();
        let command: Vec<&str> = command.chain(definitions.iter().map(String::as_str)).collect();
        let submitted = self.client(&command)?;
        Ok(submitted.trim().rsplit(' ').next().context("the job's id")?.to_owned())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.coordinators.drain(..).chain(self.workers.drain(..)).for_each(end);
    }
}

fn end(mut process: Child) {
    // A killed process has ended already. SIGKILL also ends a frozen one.
    let _ = process.kill();
    let _ = process.wait();
}

/// Coordinators have to know each other's ports before they start.
fn free_addresses(count: usize) -> std::io::Result<Vec<String>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

fn read_lines(stdout: ChildStdout, lines: Sender<(Instant, String)>) {
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if lines.send((Instant::now(), line)).is_err() {
                return;
            }
        }
    });
}
