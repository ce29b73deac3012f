//! The cluster of a demo: a coordinator, and two workers with two slots each. It knows what a user knows:
//! commands and their output.

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use weir_launcher::{Layout, reserved_address};

const SLOTS: u32 = 2;

/// A running cluster. Its processes end with it.
pub struct Cluster {
    /// The coordinator and the workers.
    pub processes: weir_launcher::Cluster,
    weir: PathBuf,
}

impl Cluster {
    /// Starts the processes with these variables. Their data and logs are below `directory`.
    ///
    /// **Errors**: a process does not come up.
    pub fn start(
        weir: &Path,
        directory: &Path,
        environment: Vec<(String, String)>,
    ) -> anyhow::Result<Cluster> {
        let mut layout = Layout {
            directory: directory.to_owned(),
            addresses: vec![reserved_address().to_string()],
            ..Layout::default()
        };
        layout.coordinator_arguments.push(format!("--checkpoint-dir={}", layout.checkpoints().display()));
        let mut command = Command::new(weir);
        command.envs(environment);
        let mut processes = weir_launcher::Cluster::start(command, layout)?;
        (0..2).try_for_each(|index| processes.start_worker(index, SLOTS))?;
        Ok(Cluster { processes, weir: weir.to_owned() })
    }

    /// Kills the first worker, and starts one with no data in its place.
    ///
    /// **Errors**: that does not come up.
    pub fn replace_worker(&mut self) -> anyhow::Result<()> {
        self.processes.workers[0].kill();
        self.processes.start_worker(self.processes.workers.len(), SLOTS)
    }

    /// Runs a client command and returns its standard output.
    ///
    /// **Errors**: the command fails.
    pub fn client(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(&self.weir);
        command
            .args(&arguments[..1])
            .args(["-m", &self.processes.layout.addresses.join(",")])
            .args(&arguments[1..]);
        let output = command.stdin(Stdio::null()).output().context("run a client command")?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Waits until a job is in this state.
    ///
    /// **Errors**: the job has failed, or `patience` is over.
    pub fn wait_for(&self, job: &str, state: &str, patience: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + patience;
        loop {
            let info = self.client(&["info", job])?;
            if info.contains(&format!("State      {state}")) {
                return Ok(());
            }
            ensure!(
                !info.contains("State      FAILED") && Instant::now() <= until,
                "the job is not {state}:\n{info}"
            );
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
