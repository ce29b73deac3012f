//! The nodes of a run: coordinators and workers as real processes, each with an address of its own. They can
//! be signalled, held down, and are started again when they have ended, as systemd or Kubernetes do.
//!
//! `run.rs` starts and tends them, `inject.rs` breaks them. How a process is started and read is the
//! business of `weir_launcher`.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigHandler, Signal, signal};
use weir_launcher::{Process, Server, wrapped};

use crate::ending::{Ending, Exposure};
use crate::ground::{Ground, Machine};
use crate::network::{self, Links, Network, PORTS};
use crate::proxy::{self, Proxies};
use crate::watch;

/// Longest wait for a process to come up or to end.
const WAIT: Duration = Duration::from_secs(180);
/// Shortest time between two starts of a node that ends by itself.
const START_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// How often a node may end before the cluster is up.
const STARTS_MAX: usize = 5;
/// For so long after its end a fault still explains the end of a process.
const AFTERMATH: Duration = Duration::from_secs(5);
/// Nodes inherit no variable that begins so: it would tie them to the user's real cluster, collectors or
/// service manager, or change the log that the checks read.
const FOREIGN: [&str; 5] = ["WEIR_", "OTEL_", "OPENLINEAGE_", "NOTIFY_SOCKET", "RUST_LOG"];
/// Except these, which say what jobs may use.
const INHERITED: [&str; 6] = [
    "WEIR_JOB_SECRETS",
    "WEIR_CONNECTOR_NETWORKS",
    "WEIR_HTTP_SINK_NETWORKS",
    "WEIR_HTTP_CA_FILE",
    "WEIR_HTTP_PROXY",
    "WEIR_HTTP_PROXY_TRUSTED_HOSTS",
];

/// Clusters that this process has started on loopback.
static STARTED: AtomicU32 = AtomicU32::new(0);

/// What a node does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Decides.
    Coordinator,
    /// Runs tasks.
    Worker,
}

/// How the nodes are started.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The program under test.
    pub program: PathBuf,
    /// Further arguments of all processes.
    pub arguments: Vec<String>,
    /// How many coordinators: one, or several by Raft.
    pub coordinators: usize,
    /// How many workers.
    pub workers: usize,
    /// Slots of each.
    pub slots: u32,
    /// How long tasks run without a coordinator.
    pub lease: Duration,
    /// Memory of each worker.
    pub memory: Option<String>,
    /// Further variables of all processes.
    pub environment: Vec<(String, String)>,
    /// Whether clocks of nodes can be set.
    pub has_own_clocks: bool,
    /// The program that nodes run until they are upgraded, if it is not the one under test.
    pub old_program: Option<PathBuf>,
}

/// A node.
pub struct Node {
    /// Such as `worker-2`.
    pub name: String,
    /// What it does.
    pub role: Role,
    /// Its place in the network.
    pub place: u8,
    /// Its address.
    pub address: Ipv4Addr,
    /// It runs, as far as is known.
    pub process: Option<Process>,
    /// It is to stay down until somebody wants it back.
    pub is_held: bool,
    /// What it is started with, if that is not the program under test.
    pub old_program: Option<PathBuf>,
    /// The file with the deviation of its clock.
    pub clock: PathBuf,
    /// What faults have done to its present process.
    pub exposure: Exposure,
    /// When the fault of its memory stops excusing its end; absent while the fault lasts.
    pub squeezed_until: Option<Instant>,
    /// The same for its disk.
    pub diskless_until: Option<Instant>,
    server: Server,
    started: Option<Instant>,
}

/// All nodes.
pub struct Cluster {
    /// Coordinators first.
    pub nodes: Vec<Node>,
    /// What carries the traffic between them.
    pub network: Box<dyn Links>,
    layout: Layout,
    faketime: Option<PathBuf>,
    /// Processes that keep the namespaces.
    keepers: Vec<Process>,
    began: Instant,
    /// Processes that have ended by themselves.
    endings: Vec<Ending>,
}

impl Cluster {
    /// Starts all nodes and waits until the workers are registered. Data and logs go below `directory`.
    /// A node ends with the thread that has started it, here or in [`Cluster::tend`].
    ///
    /// **Errors**: a node does not come up.
    pub fn start(
        layout: Layout,
        machine: &Machine,
        (directory, seed): (&Path, u64),
    ) -> anyhow::Result<Cluster> {
        let (began, count) = (Instant::now(), layout.coordinators + layout.workers);
        let mut keepers = Vec::new();
        let (nodes, network): (_, Box<dyn Links>) = if machine.ground == Ground::Namespaces {
            keepers = (0..count).map(|_| keeper()).collect::<anyhow::Result<_>>()?;
            let ids: Vec<u32> = keepers.iter().map(Process::id).collect();
            (nodes(&layout, directory, network::address, PORTS[0]), Box::new(Network::start(&ids, seed)?))
        } else {
            // Two runs on one machine's loopback must not meet.
            let own = std::process::id() + (STARTED.fetch_add(1, Relaxed) << 14);
            let address = |place: u8| Ipv4Addr::new(127, 1 + (own >> 8) as u8 % 250, own as u8, place);
            let addresses: Vec<Ipv4Addr> = (1..=count as u8).map(address).collect();
            (nodes(&layout, directory, address, proxy::PORT), Box::new(Proxies::start(&addresses, seed)?))
        };
        let faketime = machine.faketime.clone().filter(|_| layout.has_own_clocks);
        let mut cluster = Cluster { nodes, network, layout, faketime, keepers, began, endings: Vec::new() };
        cluster.tend()?;
        cluster.wait_for_workers()?;
        Ok(cluster)
    }

    /// The fault of memory is over. Soon it explains no end any more.
    pub fn end_squeeze(&mut self) {
        let squeezed = self.nodes.iter_mut().filter(|node| node.exposure.was_squeezed);
        squeezed.for_each(|node| node.squeezed_until = Some(Instant::now() + AFTERMATH));
    }

    /// The same for the disk of a node.
    pub fn end_full_disk(&mut self, index: usize) {
        self.nodes[index].diskless_until = Some(Instant::now() + AFTERMATH);
    }

    /// Writes down the processes that have ended by themselves. Their nodes have none afterwards.
    pub fn notice_endings(&mut self) {
        for node in &mut self.nodes {
            let Some(mut process) = node.process.take_if(|process| process.has_ended()) else { continue };
            self.network.ended(node.place);
            self.endings.push(Ending {
                node: node.name.clone(),
                at_ms: self.began.elapsed().as_millis() as u64,
                status: process.exit_status(),
                exposure: node.exposure,
            });
        }
    }

    /// Starts nodes that have ended, unless they are held down.
    ///
    /// **Errors**: a program cannot be started.
    pub fn tend(&mut self) -> anyhow::Result<()> {
        self.notice_endings();
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            let is_over = |until: &mut Option<Instant>| until.take_if(|at| *at <= Instant::now()).is_some();
            node.exposure.was_squeezed &= !is_over(&mut node.squeezed_until);
            node.exposure.had_no_disk_at_start &= !is_over(&mut node.diskless_until);
            let is_early = node.started.is_some_and(|started| started.elapsed() < START_AGAIN_AFTER);
            if node.process.is_none() && !node.is_held && !is_early {
                let process = self.start_node(index)?;
                self.network.started(self.nodes[index].place, process.id())?;
                self.nodes[index].process = Some(process);
                self.nodes[index].started = Some(Instant::now());
                self.nodes[index].exposure = Exposure::default();
            }
        }
        Ok(())
    }

    /// The program under test, or an old one, in the environment of the nodes.
    pub fn weir(&self, old_program: Option<&Path>) -> Command {
        let mut weir = Command::new(old_program.unwrap_or(&self.layout.program));
        for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
            if FOREIGN.iter().any(|start| name.starts_with(start)) && !INHERITED.contains(&&*name) {
                weir.env_remove(name);
            }
        }
        weir.envs(self.layout.environment.clone());
        weir
    }

    fn start_node(&self, index: usize) -> anyhow::Result<Process> {
        let node = &self.nodes[index];
        let mut weir = self.weir(node.old_program.as_deref());
        if let Some(library) = &self.faketime {
            let preload = format!("LD_PRELOAD={}", library.display());
            let file = format!("FAKETIME_TIMESTAMP_FILE={}", node.clock.display());
            // A clock that has jumped stays so when its node is started again.
            if !node.clock.exists() {
                std::fs::write(&node.clock, "+0s\n").context("write the clock of a node")?;
            }
            // Timeouts follow the other clock, which no administrator can set.
            let (cache, monotonic) = ("FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1");
            weir = wrapped(&["env", &preload, &file, cache, monotonic], &weir);
        }
        if let Some(keeper) = self.keepers.get(index) {
            weir = wrapped(&["nsenter", &format!("--net=/proc/{}/ns/net", keeper.id()), "--"], &weir);
        }
        Process::launch(tied(node.server.command(&weir)?.args(&self.layout.arguments)))
    }

    fn wait_for_workers(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let coordinators = self.nodes.iter().filter(|node| node.role == Role::Coordinator);
            let registered = coordinators
                .filter_map(|node| watch::fetch(node.address))
                .filter_map(|text| watch::value(&text, "weir_coordinator_numRegisteredTaskManagers"))
                .fold(0.0, f64::max);
            if registered as usize >= self.layout.workers {
                return Ok(());
            }
            let ends = |node: &Node| self.endings.iter().filter(|ending| ending.node == node.name).count();
            if let Some(node) = self.nodes.iter().find(|node| ends(node) >= STARTS_MAX) {
                let log = std::fs::read_to_string(node.server.log()).unwrap_or_default();
                bail!("{} does not start: {}", node.name, log.lines().last().unwrap_or_default());
            }
            if begun.elapsed() > WAIT {
                bail!("only {registered} workers are registered after {WAIT:?}");
            }
            self.tend()?;
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Indexes of the nodes with this role.
    pub fn with_role(&self, role: Role) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].role == role).collect()
    }

    /// The addresses of all coordinators, as clients take them.
    pub fn coordinators(&self) -> String {
        let coordinators = self.nodes.iter().filter(|node| node.role == Role::Coordinator);
        let addresses = coordinators.map(|node| format!("{}:{}", node.address, PORTS[0]));
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Kills a node, which stays down until [`Node::is_held`] is false.
    pub fn kill(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.is_held = true;
        self.network.ended(node.place);
        // Dropping it kills the process and waits for its end.
        node.process = None;
    }

    /// The node that is upgraded next: workers first, as the run book says.
    pub fn next_to_upgrade(&self) -> Option<usize> {
        let mut in_turn = [Role::Worker, Role::Coordinator].into_iter().flat_map(|role| self.with_role(role));
        in_turn.find(|index| self.nodes[*index].old_program.is_some())
    }

    /// Replaces the program of a node as `systemctl restart` does: asks it to end, starts the program under
    /// test on its directory, and waits until that is ready.
    ///
    /// **Errors**: the old one does not end in order, or the new one does not get ready.
    pub fn upgrade(&mut self, index: usize) -> anyhow::Result<()> {
        // After a fault it may be down, or so young that the signal would kill it.
        self.wait_for_page(index, "/healthz").context("the old program does not run")?;
        let begun = Instant::now();
        self.nodes[index].old_program = None;
        if let Some(mut old) = self.nodes[index].process.take() {
            old.signal(Signal::SIGTERM);
            while !old.has_ended() {
                ensure!(begun.elapsed() < WAIT, "the old program does not end");
                std::thread::sleep(Duration::from_millis(20));
            }
            self.network.ended(self.nodes[index].place);
            let status = old.exit_status();
            ensure!(status.success(), "the old program ended with {status}");
        }
        self.wait_for_page(index, "/readyz").context("the new program does not get ready")
    }

    /// Keeps all nodes running until this one answers.
    fn wait_for_page(&mut self, index: usize, path: &str) -> anyhow::Result<()> {
        let begun = Instant::now();
        while watch::get(self.nodes[index].address, path).is_none() {
            ensure!(begun.elapsed() < WAIT, "{path} fails for {WAIT:?}: see its log");
            self.tend()?;
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Ends all nodes as an administrator does. Returns the names of those that had to be killed, and all
    /// processes that have ended by themselves since the start.
    pub fn stop(mut self) -> (Vec<String>, Vec<Ending>) {
        let mut stubborn = Vec::new();
        // Workers first, while somebody listens.
        for role in [Role::Worker, Role::Coordinator] {
            self.notice_endings();
            let begun = Instant::now();
            let with_role = self.nodes.iter_mut().filter(|node| node.role == role);
            let running: Vec<(&str, Process)> =
                with_role.filter_map(|node| Some((&*node.name, node.process.take()?))).collect();
            running.iter().for_each(|(_, process)| process.signal(Signal::SIGTERM));
            for (name, mut process) in running {
                while !process.has_ended() && begun.elapsed() < WAIT {
                    std::thread::sleep(Duration::from_millis(20));
                }
                if !process.has_ended() {
                    stubborn.push(name.to_owned());
                }
            }
        }
        (stubborn, self.endings)
    }
}

/// Parses the path of another `weir`.
///
/// **Errors**: it is none.
pub fn program(path: &str) -> Result<PathBuf, String> {
    let path = Path::new(path).canonicalize().map_err(|error| error.to_string())?;
    match Command::new(&path).arg("--version").output() {
        Ok(output) if output.stdout.starts_with(b"weir ") => Ok(path),
        Ok(_) => Err("expected a `weir`, and its --version says something else".to_owned()),
        Err(error) => Err(format!("it cannot be started: {error}")),
    }
}

/// The process dies with this thread, even while it is frozen. Ctrl-C does not reach it, and a write beyond
/// the limit of a file's size fails as on a full disk.
#[allow(unsafe_code, reason = "only the child can ask for these, before it becomes the program")]
fn tied(command: &mut Command) -> &mut Command {
    // SAFETY: both are plain system calls, which neither allocate nor lock, and no handler is installed.
    unsafe {
        command.process_group(0).pre_exec(|| {
            signal(Signal::SIGXFSZ, SigHandler::SigIgn)?;
            Ok(set_pdeathsig(Signal::SIGKILL)?)
        })
    }
}

/// A process that does nothing but keep a network namespace.
fn keeper() -> anyhow::Result<Process> {
    let own = std::fs::read_link("/proc/thread-self/ns/net").context("find the own network namespace")?;
    let mut command = Command::new("unshare");
    command.args(["--net", "sleep", "infinity"]);
    let process = Process::spawn(command);
    let begun = Instant::now();
    while std::fs::read_link(format!("/proc/{}/ns/net", process.id())).is_ok_and(|other| other == own) {
        if begun.elapsed() > WAIT {
            bail!("no network namespace is made");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(process)
}

/// All nodes, not yet started. They call each other at `port`.
fn nodes(layout: &Layout, directory: &Path, address: impl Fn(u8) -> Ipv4Addr, port: u16) -> Vec<Node> {
    let at = |place: u8, port: u16| format!("{}:{port}", address(place));
    let servers = weir_launcher::Layout {
        directory: directory.to_owned(),
        addresses: (1..=layout.coordinators as u8).map(|place| at(place, port)).collect(),
        is_replicated: true,
        coordinator_arguments: vec![format!("--lease={} ms", layout.lease.as_millis())],
        worker_arguments: layout.memory.iter().map(|memory| format!("--memory={memory}")).collect(),
    };
    let node = |index: usize| {
        let place = index as u8 + 1;
        let (role, server) = match index.checked_sub(layout.coordinators) {
            None => (Role::Coordinator, servers.coordinator(index)),
            Some(index) => {
                let worker = servers.worker(index, &servers.addresses, layout.slots);
                (Role::Worker, worker.with(&["--advertise", &at(place, port)]))
            }
        };
        Node {
            name: server.name.clone(),
            role,
            place,
            address: address(place),
            process: None,
            is_held: false,
            old_program: layout.old_program.clone(),
            clock: server.data.with_extension("clock"),
            exposure: Exposure::default(),
            squeezed_until: None,
            diskless_until: None,
            server: server.with(&["--listen", &at(place, PORTS[0]), "--http", &at(place, PORTS[1])]),
            started: None,
        }
    };
    (0..layout.coordinators + layout.workers).map(node).collect()
}
