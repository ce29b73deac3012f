//! The command lines of coordinators and workers, and a cluster of them on loopback.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Context;

use crate::process::{Process, wrapped};

/// Metrics are served on a port of the system's choice.
const ANY_PORT: [&str; 2] = ["--http", "127.0.0.1:0"];

/// What the servers of a cluster have in common. Coordinators and workers are counted from 0, and named from
/// `coordinator-1` and `worker-1`.
#[derive(Default)]
pub struct Layout {
    /// Each server has its data in `NAME` below this directory, and its log in `NAME.log`.
    pub directory: PathBuf,
    /// The address at which others reach each coordinator.
    pub addresses: Vec<String>,
    /// The coordinators know each other as peers, and share [`Layout::checkpoints`].
    pub is_replicated: bool,
    /// Further arguments of coordinators.
    pub coordinator_arguments: Vec<String>,
    /// Further arguments of workers.
    pub worker_arguments: Vec<String>,
}

impl Layout {
    /// The checkpoint directory of replicated coordinators.
    pub fn checkpoints(&self) -> PathBuf {
        self.directory.join("checkpoints")
    }

    /// A coordinator.
    pub fn coordinator(&self, index: usize) -> Server {
        let id = (index + 1).to_string();
        let mut server = self.server("coordinator", index, &self.coordinator_arguments);
        if self.is_replicated {
            let peers: Vec<_> =
                (1..).zip(&self.addresses).map(|(id, address)| format!("{id}={address}")).collect();
            let checkpoints = self.checkpoints().display().to_string();
            server =
                server.with(&["--id", &id, "--peers", &peers.join(","), "--checkpoint-dir", &checkpoints]);
        }
        server
    }

    /// A worker that is given the addresses of these coordinators.
    pub fn worker(&self, index: usize, coordinators: &[String], slots: u32) -> Server {
        let server = self.server("worker", index, &self.worker_arguments);
        server.with(&["--coordinator", &coordinators.join(","), "--slots", &slots.to_string()])
    }

    fn server(&self, role: &str, index: usize, more: &[String]) -> Server {
        let name = format!("{role}-{}", index + 1);
        Server { data: self.directory.join(&name), name, arguments: [&[role.to_owned()], more].concat() }
    }
}

/// A coordinator or a worker, whether it runs or not.
pub struct Server {
    /// Such as `worker-2`.
    pub name: String,
    /// Its data directory.
    pub data: PathBuf,
    arguments: Vec<String>,
}

impl Server {
    /// The same with more arguments.
    pub fn with(mut self, arguments: &[&str]) -> Server {
        self.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        self
    }

    /// The log, to which each of its processes appends.
    pub fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Its command. `weir` runs the binary, and has no arguments for it yet.
    ///
    /// **Errors**: the log cannot be opened.
    pub fn command(&self, weir: &Command) -> anyhow::Result<Command> {
        let log = File::options().create(true).append(true).open(self.log());
        let log = log.with_context(|| format!("open {}", self.log().display()))?;
        let mut command = wrapped(&[], weir);
        command.args(&self.arguments).arg("--data-dir").arg(&self.data).stdout(Stdio::null()).stderr(log);
        Ok(command)
    }
}

/// Servers on loopback. Their processes end with it.
pub struct Cluster {
    /// The last process of each worker.
    pub workers: Vec<Process>,
    /// The last process of each coordinator.
    pub coordinators: Vec<Process>,
    /// A change applies to the processes that start after it.
    pub layout: Layout,
    /// Runs the binary, in the environment of the servers.
    pub weir: Command,
}

impl Cluster {
    /// Starts the coordinators.
    ///
    /// **Errors**: one does not come up.
    pub fn start(weir: Command, layout: Layout) -> anyhow::Result<Cluster> {
        let directory = &layout.directory;
        std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        let mut cluster = Cluster { workers: Vec::new(), coordinators: Vec::new(), layout, weir };
        (0..cluster.layout.addresses.len()).try_for_each(|index| cluster.start_coordinator(index))?;
        Ok(cluster)
    }

    /// Starts the next coordinator, or an earlier one again on its data, and waits until it listens.
    ///
    /// **Errors**: it does not come up.
    pub fn start_coordinator(&mut self, index: usize) -> anyhow::Result<()> {
        let server = self.layout.coordinator(index).with(&["--listen", &self.layout.addresses[index]]);
        replace(&mut self.coordinators, index, server, &self.weir)
    }

    /// The same for a worker that knows all coordinators. It is registered when this returns.
    ///
    /// **Errors**: it does not come up.
    pub fn start_worker(&mut self, index: usize, slots: u32) -> anyhow::Result<()> {
        self.start_worker_of(index, &self.layout.addresses.clone(), slots)
    }

    /// The same for a worker that knows only these coordinators.
    ///
    /// **Errors**: it does not come up.
    pub fn start_worker_of(
        &mut self,
        index: usize,
        coordinators: &[String],
        slots: u32,
    ) -> anyhow::Result<()> {
        let server = self.layout.worker(index, coordinators, slots);
        replace(&mut self.workers, index, server, &self.weir)
    }
}

fn replace(processes: &mut Vec<Process>, index: usize, server: Server, weir: &Command) -> anyhow::Result<()> {
    // The process before it has the lock of the data directory.
    if let Some(before) = processes.get_mut(index) {
        before.kill();
    }
    let process = Process::ready(server.command(weir)?.args(ANY_PORT))
        .with_context(|| format!("start {}, whose log is {}", server.name, server.log().display()))?;
    match processes.get_mut(index) {
        Some(before) => *before = process,
        None => processes.push(process),
    }
    Ok(())
}
