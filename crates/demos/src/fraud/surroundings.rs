//! What is around the job, as the rest of this program sees it: files, or Kafka and Redis.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

/// Logs: the names of files and directories, and of topics after `fraud-`.
pub const TRANSACTIONS: &str = "transactions";
pub const CARD_VERSIONS: &str = "card-versions";
pub const RULES: &str = "rules";
pub const DECISIONS: &str = "decisions";
pub const SHADOW: &str = "shadow";
pub const LATE: &str = "late";
pub const DEAD_LETTERS: &str = "dead-letters";

/// Takes a record.
pub type Take<'t> = &'t mut dyn FnMut(&str) -> anyhow::Result<()>;

/// The inputs and outputs of the job.
pub trait Surroundings: Sync {
    /// Empties all of them, and stores the risk of each merchant.
    fn prepare(&self, risks: &mut dyn Iterator<Item = (String, &str)>) -> anyhow::Result<()>;
    fn writer(&self, log: &str) -> anyhow::Result<Box<dyn Writer>>;
    /// Gives all records that a log has now.
    fn read(&self, log: &str, take: Take<'_>) -> anyhow::Result<()>;
    /// Gives each decision as soon as it is published, until `has_ended`.
    fn follow(&self, take: Take<'_>, has_ended: &dyn Fn() -> bool) -> anyhow::Result<()>;
    fn blocked_cards(&self) -> anyhow::Result<BTreeSet<String>>;
}

/// Appends to a log.
pub trait Writer {
    /// Records with the same `lane` keep their order.
    fn send(&mut self, lane: u32, record: &str) -> anyhow::Result<()>;
    /// Lets the job see what was sent, soon.
    fn publish(&mut self) -> anyhow::Result<()>;
    /// Waits until nothing can be lost any more.
    fn finish(&mut self) -> anyhow::Result<()>;
}

/// The job file of a run and its parameters. Both are kept in its directory, for `explain`.
pub struct JobFile {
    pub weir: PathBuf,
    pub path: PathBuf,
    pub parameters: BTreeMap<String, String>,
}

impl JobFile {
    /// Puts a shape of the job together.
    pub fn write(
        weir: &Path,
        directory: &Path,
        shape: &str,
        parameters: BTreeMap<String, String>,
    ) -> anyhow::Result<JobFile> {
        let read = |name: &str| {
            let path = format!("examples/fraud/{name}.yaml");
            std::fs::read_to_string(&path).with_context(|| format!("read {path}; run this in the checkout"))
        };
        std::fs::write(directory.join("job.yaml"), read(shape)? + &read("detection")?)?;
        std::fs::write(directory.join("parameters.json"), serde_json::to_string_pretty(&parameters)?)?;
        JobFile::read(weir, directory)
    }

    pub fn read(weir: &Path, directory: &Path) -> anyhow::Result<JobFile> {
        let parameters = std::fs::read_to_string(directory.join("parameters.json"));
        let parameters = parameters
            .with_context(|| format!("'{}' has no run; name one with --out", directory.display()))?;
        let (weir, path) = (weir.to_owned(), directory.join("job.yaml"));
        Ok(JobFile { weir, path, parameters: serde_json::from_str(&parameters)? })
    }

    pub fn surroundings(&self) -> anyhow::Result<Box<dyn Surroundings>> {
        let parameter = |name: &str| self.parameters.get(name);
        match (parameter("data"), parameter("brokers").zip(parameter("redis"))) {
            (Some(data), _) => Ok(Box::new(crate::files::Files(data.into()))),
            #[cfg(feature = "services")]
            (_, Some((brokers, redis))) => Ok(Box::new(crate::services::Services::new(brokers, redis))),
            _ => anyhow::bail!(
                "this weir-fraud was built without Kafka; `make fraud-kafka` builds one with it"
            ),
        }
    }

    /// `weir`, some words, and then the job file with its parameters.
    pub fn command(&self, words: [&str; 2]) -> Command {
        let mut command = Command::new(&self.weir);
        command.args(words).arg(&self.path).stdin(Stdio::null());
        self.parameters.iter().for_each(|(name, value)| _ = command.arg(format!("-D{name}={value}")));
        command
    }

    /// Runs a command of `weir rules`, and returns what it prints.
    pub fn rules(&self, verb: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = self.command(["rules", verb]);
        let output = command.args(arguments).output().with_context(|| format!("run {command:?}"))?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
