//! Several coordinators and some workers as processes of their own. Coordinators can be killed, frozen,
//! started again, and lose their disks.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use nix::sys::signal::Signal;

use crate::{Client, Process, TIMEOUT, command, defining, succeed};

/// A cluster with several coordinators.
pub struct Coordinators {
    /// By their order; `None` for one that was killed.
    pub coordinators: Vec<Option<Process>>,
    /// The workers.
    pub workers: Vec<Process>,
    addresses: Vec<String>,
    directory: tempfile::TempDir,
    environment: Vec<(String, String)>,
}

impl Coordinators {
    /// Starts coordinators, and workers that know all of them. All workers are registered when this returns.
    pub fn start(coordinators: usize, workers: usize, slots: u32) -> Coordinators {
        Coordinators::with(coordinators, workers, slots, Vec::new())
    }

    /// The same, all with more variables in their environment.
    pub fn with(
        coordinators: usize,
        workers: usize,
        slots: u32,
        environment: Vec<(String, String)>,
    ) -> Coordinators {
        // Each must know the addresses of all before the first one starts.
        let addresses = (0..coordinators).map(|_| weir_testkit::reserved_address().to_string()).collect();
        let directory = tempfile::tempdir().expect("a directory for the cluster");
        let mut cluster =
            Coordinators { coordinators: Vec::new(), workers: Vec::new(), addresses, directory, environment };
        cluster.coordinators = (0..coordinators).map(|index| Some(cluster.start_one(index))).collect();
        for _ in 0..workers {
            cluster.add_worker(&cluster.addresses.join(","), slots);
        }
        cluster
    }

    fn add_worker(&mut self, coordinators: &str, slots: u32) {
        let worker = self.start_worker(self.workers.len(), coordinators, slots);
        self.workers.push(worker);
    }

    fn start_worker(&self, index: usize, coordinators: &str, slots: u32) -> Process {
        let data = self.data_dir(&format!("worker-{index}")).display().to_string();
        let slots = slots.to_string();
        let arguments = ["worker", "--coordinator", coordinators, "--slots", &slots, "--data-dir", &data];
        Process::start(self.server(&arguments))
    }

    /// Asks a worker to end, waits for that, and starts it again on its directory.
    pub fn restart_worker(&mut self, index: usize, slots: u32) {
        self.workers[index].signal(Signal::SIGTERM);
        assert!(self.workers[index].wait(), "it ends in order");
        self.workers[index] = self.start_worker(index, &self.addresses.join(","), slots);
    }

    /// Starts one more coordinator, whose `--peers` names itself and the first ones.
    pub fn add_coordinator(&mut self) {
        self.addresses.push(weir_testkit::reserved_address().to_string());
        self.coordinators.push(Some(self.start_one(self.addresses.len() - 1)));
    }

    /// The `--checkpoint-dir` of all.
    pub fn checkpoint_dir(&self) -> PathBuf {
        self.data_dir("checkpoints")
    }

    /// Starts a worker that knows only one of the coordinators.
    pub fn add_worker_of(&mut self, index: usize, slots: u32) {
        self.add_worker(&self.addresses[index].clone(), slots);
    }

    fn data_dir(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn start_one(&self, index: usize) -> Process {
        let peers = self.addresses.iter().enumerate();
        let peers: Vec<String> = peers.map(|(peer, address)| format!("{}={address}", peer + 1)).collect();
        let (id, peers) = ((index + 1).to_string(), peers.join(","));
        let data = self.data_dir(&format!("coordinator-{id}")).display().to_string();
        let checkpoints = self.checkpoint_dir().display().to_string();
        let mut arguments = vec!["coordinator", "--id", &id, "--peers", &peers, "--data-dir", &data];
        arguments.extend(["--listen", &self.addresses[index], "--http", "127.0.0.1:0"]);
        arguments.extend(["--checkpoint-dir", &checkpoints]);
        // On a busy machine an election can take longer than the default, and then tasks end as they should.
        arguments.extend(["--lease", "20 s"]);
        Process::start(self.server(&arguments))
    }

    fn server(&self, arguments: &[&str]) -> Command {
        let mut server = command(arguments);
        server.envs(self.environment.iter().map(|(name, value)| (name, value)));
        server
    }

    /// The addresses of all coordinators.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// A user who knows all coordinators.
    pub fn user(&self) -> Client {
        Client::new(self.addresses.join(",")).with(&self.environment)
    }

    /// A user who knows one of them.
    pub fn user_of(&self, index: usize) -> Client {
        Client::new(self.addresses[index].clone()).with(&self.environment)
    }

    /// Submits a job without waiting for its end; its id.
    pub fn submit(&self, arguments: &[&str], definitions: &[(&str, &str)]) -> String {
        let command = self.user().command(&[&["run", "-d"], arguments].concat());
        let output = succeed(defining(command, definitions));
        output.trim().rsplit(' ').next().expect("the job's id").to_owned()
    }

    /// Asks `weir coordinators` until its text is as wanted; that text.
    pub fn until(&self, what: &str, is_wanted: impl Fn(&str) -> bool) -> String {
        let started = Instant::now();
        loop {
            let answer = self.user().run(&["coordinators"]);
            match &answer {
                Ok(text) if is_wanted(text) => return text.clone(),
                _ if started.elapsed() < TIMEOUT => std::thread::sleep(crate::client::ASK_AGAIN),
                _ => panic!("{what} does not come: {answer:?}"),
            }
        }
    }

    /// Waits until so many coordinators are up, and vote, and no others are members.
    pub fn until_up(&self, count: usize) {
        self.until("all that are up", |text| {
            let members: Vec<&str> =
                text.lines().skip(1).take_while(|line| !line.starts_with("Term")).collect();
            let is_up = |line: &&str| line.ends_with(" up") && !line.contains("joining");
            members.len() == count && members.iter().all(is_up)
        });
    }

    /// Waits for a leader; its index.
    pub fn leader(&self) -> usize {
        // Only a leader knows who is up, itself first.
        let leads = |line: &&str| line.contains(" leader ") && line.ends_with(" up");
        let text = self.until("a leader", |text| text.lines().any(|line| leads(&line)));
        let line = text.lines().find(leads).expect("a leader");
        line.split_whitespace().next().expect("its number").parse::<usize>().expect("a number") - 1
    }

    /// Kills a coordinator.
    pub fn kill(&mut self, index: usize) {
        let mut killed = self.coordinators[index].take().expect("it runs");
        killed.signal(Signal::SIGKILL);
        killed.wait();
    }

    /// Asks a coordinator to end, waits for that, and starts it again on its directory.
    pub fn restart(&mut self, index: usize) {
        let mut ended = self.coordinators[index].take().expect("it runs");
        ended.signal(Signal::SIGTERM);
        assert!(ended.wait(), "it ends in order");
        self.revive(index);
    }

    /// Starts a coordinator that was killed.
    pub fn revive(&mut self, index: usize) {
        self.coordinators[index] = Some(self.start_one(index));
    }

    /// Removes the data of a coordinator that was killed.
    pub fn lose_disk(&self, index: usize) {
        let data = self.data_dir(&format!("coordinator-{}", index + 1));
        std::fs::remove_dir_all(data).expect("remove its data");
    }

    /// Sends a signal to a coordinator.
    pub fn signal(&self, index: usize, signal: Signal) {
        self.coordinators[index].as_ref().expect("it runs").signal(signal);
    }
}
