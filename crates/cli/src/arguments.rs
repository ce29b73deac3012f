//! The arguments of `weir`, parsed by clap. Commands and flags have Flink's names where Flink has them. Doc
//! comments here are the help texts of the command.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedI64ValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use weir_core::FeatureLevel;
use weir_core::settings::parse_duration;
use weir_graph::limits::PARALLELISM_MAX;

use crate::demo::DemoOptions;
use crate::dlq::arguments::DlqCommand;
use crate::events::EventsOptions;
use crate::gateway::{GatewayOptions, HostOptions};
use crate::rules::arguments::RulesCommand;
use crate::sql::arguments::SqlOptions;
use crate::sql::diff::arguments::DiffOptions;
use crate::tokens::TokenCommand;
use crate::workers::WorkerCommand;

/// Default address of the coordinator, for servers and clients.
pub const COORDINATOR_DEFAULT: &str = "127.0.0.1:6123";
/// Default address of the coordinator's web UI and metrics.
pub const HTTP_DEFAULT: &str = "127.0.0.1:8081";

/// Weir, a distributed stream processor.
#[derive(Parser, Debug)]
#[command(name = "weir", version = env!("WEIR_VERSION"), about, propagate_version = true)]
#[command(subcommands(crate::further_commands()))]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// Format of the log on standard error.
    #[arg(long, global = true, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Log level: error, warn, info, debug, trace, or a filter as in RUST_LOG (which it replaces).
    /// Default: info for servers, warn for other commands.
    #[arg(long, global = true, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// File with the token that is shown to the coordinator. Default: the token in WEIR_TOKEN, if any.
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Certificates.
    #[command(flatten)]
    pub tls: TlsOptions,
}

/// Certificates, for all processes of a cluster and all who talk to it (docs/operating/tls.md).
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "TLS")]
pub struct TlsOptions {
    /// Certificate of this process in PEM, with those between it and the authority. All of these may come
    /// from the environment too: WEIR_TLS_CERT, WEIR_TLS_KEY, WEIR_TLS_CA, WEIR_TLS_SERVER_NAME.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The certificate's private key.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// The authorities whose certificates are accepted.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// What the certificates of coordinators and workers are for that are reached by an IP address. Default:
    /// that address.
    #[arg(long, global = true, value_name = "NAME")]
    pub tls_server_name: Option<String>,
}

/// How `weir coordinator` and `weir worker` listen.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ListenOptions {
    /// Listen beyond this machine without TLS. Whoever reaches the ports may do everything, so only where the
    /// network itself encrypts and keeps others out, as a service mesh does.
    #[arg(long)]
    pub insecure_network: bool,
    /// Serve /metrics and /healthz without TLS, whatever the rest does. The web UI and REST then answer only
    /// this machine.
    #[arg(long)]
    pub plain_http: bool,
}

/// Format of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum LogFormat {
    /// Lines for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// The commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Start a small cluster, show trucks on a map, kill a worker, and check that nothing is lost.
    Demo(DemoOptions),
    /// Submit a job and wait for its end.
    Run(RunOptions),
    /// Run SQL: a script, or a shell.
    Sql(Box<SqlOptions>),
    /// Compare two tables by key. The exit code is 0 if they are equal, 1 if they differ, and 2 on trouble.
    Diff(Box<DiffOptions>),
    /// List the jobs of a cluster.
    List(Target),
    /// Show one job: its operators, counters and failure.
    Info(JobOptions),
    /// Show what happened to a job: failures, restarts, orders, and why.
    Events(EventsOptions),
    /// Cancel a job now; nothing more is published.
    Cancel(CancelOptions),
    /// Publish the output of a job that failed because publishing failed.
    Publish(JobOptions),
    /// Stop a job with a savepoint; rows that were read are processed and published.
    Stop(StopOptions),
    /// Take a savepoint: a checkpoint that you own, from which this job or another one can start.
    Savepoint(SavepointOptions),
    /// Take a checkpoint now.
    Checkpoint(JobOptions),
    /// Change the parallelism of a job; it restarts from a checkpoint that is taken now.
    Rescale(RescaleOptions),
    /// Show, change and try out the rules of a job while it runs.
    #[command(subcommand)]
    Rules(RulesCommand),
    /// Look at dead letters, and have their records processed again.
    #[command(subcommand)]
    Dlq(DlqCommand),
    /// Show or end what exactly-once sinks have open in Kafka.
    #[command(subcommand)]
    Txn(TransactionCommand),
    /// Make, list or revoke the tokens that say who may do what.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show who has changed what, and who was refused.
    Audit(Target),
    /// Check a SQL script, or the format of a job file, without a cluster.
    Validate(JobFile),
    /// List the connectors, or show the settings and SQL options of one.
    Connectors(crate::connectors::ConnectorOptions),
    /// Run a cluster in this process, or a single job.
    Local(Local),
    /// Show the coordinators of a cluster, or remove one.
    Coordinators(CoordinatorsOptions),
    /// Run a coordinator.
    Coordinator(Box<CoordinatorOptions>),
    /// Serve the web UI, the REST API and the SQL gateway in a process of their own.
    Gateway(GatewayOptions),
    /// Run a worker, or show and drain the workers of a cluster.
    Worker(Box<Worker>),
    /// Print completions for a shell: eval "$(weir completions bash)".
    Completions {
        /// Which shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands into a directory.
    Man {
        /// Where to.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

impl Command {
    /// Whether the command talks only to a cluster in its own process.
    pub fn has_own_cluster(&self) -> bool {
        match self {
            Command::Local(_) | Command::Demo(_) => true,
            Command::Sql(options) => options.coordinator.is_none(),
            Command::Diff(options) => options.coordinator.is_none(),
            _ => false,
        }
    }

    /// Whether the command is a server, which runs until it is stopped and logs what it does.
    pub fn is_server(&self) -> bool {
        match self {
            Command::Coordinator(_) | Command::Gateway(_) | Command::Local(Local { command: None, .. }) => {
                true
            }
            Command::Worker(worker) => worker.command.is_none(),
            _ => false,
        }
    }
}

/// Which cluster.
#[derive(Args, Debug)]
pub struct Target {
    /// The coordinator's address; of several coordinators any, or all separated by commas.
    #[arg(short = 'm', long = "coordinator", value_name = "HOST:PORT", default_value = COORDINATOR_DEFAULT)]
    pub coordinator: String,
}

/// A job file and its parameters.
#[derive(Args, Debug)]
pub struct JobFile {
    /// The job: a SQL script, a job file in YAML or JSON, or a PyFlink program; `-` is standard input.
    pub file: PathBuf,
    /// Subtasks of each operator that sets no parallelism: sets parallelism.default.
    #[arg(short = 'p', long, value_name = "N", value_parser = parallelism())]
    pub parallelism: Option<u32>,
    /// Fills ${name} in the file, or sets a configuration key (docs/reference/configuration.md).
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    pub definitions: Vec<(String, String)>,
}

/// Arguments of `weir run`.
#[derive(Args, Debug)]
pub struct RunOptions {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// Which job.
    #[command(flatten)]
    pub job: JobFile,
    /// What it starts from.
    #[command(flatten)]
    pub restore: RestoreOptions,
    /// Show for each stateful step whether it can restore its state from the savepoint, and start nothing.
    #[arg(long, requires = "from_savepoint", conflicts_with = "summary")]
    pub check: bool,
    /// Submit the job and do not wait for its end.
    #[arg(short = 'd', long, conflicts_with = "summary")]
    pub detached: bool,
    /// Write the job's final counters to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    pub summary: Option<PathBuf>,
}

/// What a job starts from.
#[derive(Args, Clone, Debug, Default)]
#[command(arg(crate::rewind::flag().requires("from_savepoint")))]
#[command(arg(crate::rewind::duplicates_flag().requires("from_savepoint")))]
#[command(arg(crate::rewind::from_now_on_flag().requires("from_savepoint")))]
pub struct RestoreOptions {
    /// Start from this savepoint or checkpoint: its directory, as a path or URL.
    #[arg(short = 's', long = "fromSavepoint", value_name = "PATH")]
    pub from_savepoint: Option<String>,
    /// Ignore state that no operator of the job restores, because an operator was removed.
    #[arg(short = 'n', long = "allowNonRestoredState", requires = "from_savepoint")]
    pub allow_non_restored_state: bool,
}

/// Arguments of `weir cancel`.
#[derive(Args, Debug)]
pub struct CancelOptions {
    /// Which job.
    #[command(flatten)]
    pub job: JobOptions,
    /// Also end a job that has processed everything and cannot publish it: output that is not visible yet is
    /// given up.
    #[arg(long)]
    pub abandon_output: bool,
    /// Cancel only the rebuild, rewind or reread of a named job, which goes on as it was.
    #[arg(long, conflicts_with = "abandon_output")]
    pub rebuild: bool,
}

/// Arguments of `weir info`, `weir checkpoint` and `weir publish`.
#[derive(Args, Debug)]
pub struct JobOptions {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// The job's name, or its id, or enough of the beginning of that.
    pub job: String,
}

/// Arguments of `weir stop`.
#[derive(Args, Debug)]
pub struct StopOptions {
    /// Which job.
    #[command(flatten)]
    pub job: JobOptions,
    /// Fire open windows, as if all input had come.
    #[arg(long)]
    pub drain: bool,
    /// Directory or URL for the savepoint. Default: execution.checkpointing.savepoint-dir of the job. Without
    /// either, it goes beside the checkpoints, and --drain takes none.
    #[arg(short = 'p', long = "savepointPath", value_name = "DIR")]
    pub savepoint_path: Option<String>,
}

/// Arguments of `weir savepoint`.
#[derive(Args, Debug)]
pub struct SavepointOptions {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// The job's name, or its id, or enough of the beginning of that.
    #[arg(required_unless_present = "dispose")]
    pub job: Option<String>,
    /// Directory or URL for the savepoint. Default: execution.checkpointing.savepoint-dir of the job.
    pub directory: Option<String>,
    /// Remove this savepoint and the unpublished output that only it needs, or a checkpoint that was kept
    /// after its job.
    #[arg(short = 'd', long, value_name = "PATH", conflicts_with_all = ["job", "directory"])]
    pub dispose: Option<String>,
    /// With --dispose: a configuration key of its store, like s3.endpoint.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition, requires = "dispose")]
    pub definitions: Vec<(String, String)>,
}

/// Arguments of `weir rescale`.
#[derive(Args, Debug)]
pub struct RescaleOptions {
    /// Which job.
    #[command(flatten)]
    pub job: JobOptions,
    /// Subtasks of each operator that sets no parallelism.
    #[arg(short = 'p', long, value_name = "N", value_parser = parallelism())]
    pub parallelism: u32,
}

/// Commands of `weir txn`.
#[derive(Subcommand, Debug)]
pub enum TransactionCommand {
    /// List the transactional ids of Kafka sinks, what was published by them, and open transactions.
    List(TransactionOptions),
    /// End the open transaction of an id, and shut its producer out. Nobody ever sees what it has written.
    Abort(AbortOptions),
}

/// Where `weir txn` looks.
#[derive(Args, Debug)]
pub struct TransactionOptions {
    /// The cluster whose jobs are compared.
    #[command(flatten)]
    pub target: Target,
    /// Only the ids of this job: its name or id. Its brokers are asked.
    #[arg(required_unless_present = "brokers")]
    pub job: Option<String>,
    /// The brokers, as HOST:PORT,... Works without a coordinator too.
    #[arg(long, value_name = "HOST:PORT")]
    pub brokers: Option<String>,
    /// A librdkafka property for them. Secrets as in job files: ${env:NAME}.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition, requires = "brokers")]
    pub properties: Vec<(String, String)>,
}

/// Arguments of `weir txn abort`.
#[derive(Args, Debug)]
pub struct AbortOptions {
    /// The cluster whose jobs are compared.
    #[command(flatten)]
    pub target: Target,
    /// The transactional id.
    pub id: String,
    /// The brokers, as HOST:PORT,... Default: those of the running job with this id.
    #[arg(long, value_name = "HOST:PORT")]
    pub brokers: Option<String>,
    /// A librdkafka property for them. Secrets as in job files: ${env:NAME}.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition, requires = "brokers")]
    pub properties: Vec<(String, String)>,
    /// Also if the id belongs to a running job, or nobody knows whose it is.
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `weir local`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Local {
    /// Run one job instead of a server.
    #[command(subcommand)]
    pub command: Option<LocalCommand>,
    /// Options of the server.
    #[command(flatten)]
    pub options: LocalOptions,
}

/// Commands of `weir local`.
#[derive(Subcommand, Debug)]
pub enum LocalCommand {
    /// Run one job to its end. The exit code is 0 only if it has FINISHED.
    Run(LocalRunOptions),
}

/// Arguments of `weir local` without a job.
#[derive(Args, Debug)]
#[command(arg(crate::residency::flag()))]
pub struct LocalOptions {
    /// Address for clients; port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = COORDINATOR_DEFAULT)]
    pub listen: SocketAddr,
    /// Address for the web UI, REST, /metrics and /healthz; port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = HTTP_DEFAULT)]
    pub http: SocketAddr,
    /// Slots of the cluster. A job needs as many as its greatest parallelism.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub slots: u32,
    /// Memory of the worker, such as 2GiB: state beyond it goes to disk. Default: half of the machine's,
    /// or of its container's.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<u64>,
    /// Directory of the cluster's files.
    #[arg(long, value_name = "DIR", default_value = ".weir/local")]
    pub data_dir: PathBuf,
    /// Run functions in Python. Whoever reaches its ports can then run any program as you.
    #[arg(long)]
    pub allow_python: bool,
}

/// Arguments of `weir local run`.
#[derive(Args, Debug)]
pub struct LocalRunOptions {
    /// Which job.
    #[command(flatten)]
    pub job: JobFile,
    /// Write the job's final counters to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    pub summary: Option<PathBuf>,
    /// What it starts from.
    #[command(flatten)]
    pub restore: RestoreOptions,
    /// Memory of the worker, such as 2GiB: state beyond it goes to disk. Default: half of the machine's,
    /// or of its container's.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<u64>,
    /// Address for /metrics and /healthz. Default: none.
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<SocketAddr>,
}

/// Arguments of `weir coordinators`.
#[derive(Args, Debug)]
pub struct CoordinatorsOptions {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// Remove the coordinator with this number, which was lost or is to be stopped for good. With TLS this
    /// takes the certificate of a coordinator or worker.
    #[arg(long, value_name = "ID")]
    pub remove: Option<u64>,
}

/// Arguments of `weir coordinator`.
#[derive(Args, Debug)]
#[command(arg(crate::residency::flag()))]
pub struct CoordinatorOptions {
    /// Address for clients and workers; port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = COORDINATOR_DEFAULT)]
    pub listen: SocketAddr,
    /// Address for the web UI, REST, /metrics and /healthz; port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = HTTP_DEFAULT)]
    pub http: SocketAddr,
    /// Directory of its files.
    #[arg(long, value_name = "DIR", default_value = ".weir/coordinator")]
    pub data_dir: PathBuf,
    /// Number of this coordinator among several, 1 to 999.
    #[arg(long, value_name = "N", requires = "peers")]
    pub id: Option<u64>,
    /// All coordinators of the cluster, this one too: 1=host:port,2=host:port,3=host:port. Three tolerate the
    /// loss of one, five that of two. Default: a cluster of one, with number 1, which others may join.
    #[arg(long, value_name = "PEERS", value_parser = peer, value_delimiter = ',', requires = "id")]
    pub peers: Vec<(u64, String)>,
    /// Where jobs that name no directory keep their checkpoints: a path or URL that all coordinators and
    /// workers reach. Needed with --peers. Default: below the data directory.
    #[arg(long, value_name = "DIR")]
    pub checkpoint_dir: Option<String>,
    /// How long tasks run without hearing from the coordinator. A worker that is silent for longer is lost.
    /// Heartbeats and elections follow it.
    #[arg(long, value_name = "DURATION", value_parser = lease, default_value = "2750 ms")]
    pub lease: Duration,
    /// The same for publishing output, which stops earlier. Default: two thirds of the lease.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub publish_lease: Option<Duration>,
    /// Keep workers in service that are lost or fail again and again. By default they get no tasks for a
    /// while.
    #[arg(long)]
    pub keep_sick_workers: bool,
    /// Keep the cluster's feature level at this release, like 0.3, so that an upgrade can still be rolled
    /// back. Give the same to all coordinators. It lowers no level that has risen.
    #[arg(long, value_name = "RELEASE", value_parser = feature_level)]
    pub max_feature_level: Option<FeatureLevel>,
    /// File with a token of the role admin, of at least 32 characters: to begin with, or when all others are
    /// lost. Give the same to all coordinators.
    // The systemd units name a file, and the options of their operator follow it.
    #[arg(long, value_name = "FILE", overrides_with = "admin_token_file")]
    pub admin_token_file: Option<PathBuf>,
    /// With TLS: also take gRPC clients that show a token and no certificate.
    #[arg(long)]
    pub allow_token_clients: bool,
    /// Accept jobs with functions in Python. The workers need this flag too.
    #[arg(long)]
    pub allow_python: bool,
    /// The names of its web UI.
    #[command(flatten)]
    pub hosts: HostOptions,
    /// How it listens.
    #[command(flatten)]
    pub listening: ListenOptions,
}

/// Arguments of `weir worker`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Worker {
    /// Look after the workers of a cluster instead of running one.
    #[command(subcommand)]
    pub command: Option<WorkerCommand>,
    /// Options of the worker.
    #[command(flatten)]
    pub options: WorkerOptions,
}

/// Arguments of `weir worker` without a command.
#[derive(Args, Debug)]
pub struct WorkerOptions {
    /// The coordinator's address; of several coordinators all, separated by commas.
    #[arg(short = 'm', long, value_name = "HOST:PORT", default_value = COORDINATOR_DEFAULT)]
    pub coordinator: String,
    /// Slots of the worker: how many subtasks of each operator it can run. Default: one per core.
    #[arg(long, value_name = "N", value_parser = parallelism())]
    pub slots: Option<u32>,
    /// Address for other workers; port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
    /// How other workers reach that address: a name or an IP address, and a port if it is another. Needed
    /// when it listens on all addresses (0.0.0.0).
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// Address for /metrics and /healthz; port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    pub http: SocketAddr,
    /// How it listens.
    #[command(flatten)]
    pub listening: ListenOptions,
    /// Memory of the worker, such as 2GiB: state beyond it goes to disk. Default: half of the machine's,
    /// or of its container's.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<u64>,
    /// Directory of its files. Default: a temporary one, removed at the end.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// How long SIGTERM waits until its tasks have moved to other workers; 0 s ends it at once. A second
    /// signal does so too.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "20 s")]
    pub drain_timeout: Duration,
    /// Run functions in Python. Whoever may submit a job can then run any program on this machine.
    #[arg(long)]
    pub allow_python: bool,
    /// The size at which the worker would be killed. A job whose state cannot go to disk fails before that.
    /// Default: the memory of the machine, or of its container.
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory_limit: Option<u64>,
}

fn feature_level(text: &str) -> Result<FeatureLevel, String> {
    let (oldest, current) = (FeatureLevel::OLDEST, FeatureLevel::CURRENT);
    let level = FeatureLevel::of_version(text).filter(|level| (oldest..=current).contains(level));
    level.ok_or_else(|| format!("expected {oldest} or {current}"))
}

/// Parses one of `--peers`.
fn peer(text: &str) -> Result<(u64, String), String> {
    let peer = text.split_once('=').and_then(|(id, address)| Some((id.trim().parse().ok()?, address.trim())));
    match peer {
        Some((id, address)) if address.contains(':') => Ok((id, address.to_owned())),
        _ => Err("expected 1=host:port,2=host:port,3=host:port".to_owned()),
    }
}

/// Parses a parallelism or a number of slots.
pub(crate) fn parallelism() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(PARALLELISM_MAX))
}

/// Parses a size such as `512MiB` or `2GiB`. Plain digits are bytes.
pub(crate) fn memory(text: &str) -> Result<u64, String> {
    let bytes = weir_core::quantity::parse_bytes(text).ok_or("expected a size such as 512MiB or 2GiB")?;
    if bytes < weir_worker::memory::LEAST_BYTES {
        return Err(format!("a worker needs at least {} MiB", weir_worker::memory::LEAST_BYTES >> 20));
    }
    Ok(bytes)
}

pub(crate) fn definition(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

pub(crate) fn lease(text: &str) -> Result<Duration, String> {
    let lease = parse_duration(text)?;
    let is_sane = (Duration::from_millis(500)..=Duration::from_secs(86_400)).contains(&lease);
    is_sane.then_some(lease).ok_or_else(|| "expected a duration from 500 ms to one day".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn local_runs_a_job_or_a_server() {
        let read = |line: &str| Arguments::try_parse_from(line.split(' ')).expect("right").command;
        assert!(read("weir local").is_server());
        assert!(read("weir local --listen 127.0.0.1:0").is_server());
        let Command::Local(local) =
            read("weir local run q.yaml -p 4 -D events=10 -D a=b=c --log-level debug")
        else {
            panic!("local")
        };
        let Some(LocalCommand::Run(run)) = local.command else { panic!("local run") };
        assert_eq!(run.job.parallelism, Some(4));
        let definitions = [("events".to_owned(), "10".to_owned()), ("a".to_owned(), "b=c".to_owned())];
        assert_eq!(run.job.definitions, definitions);
    }

    /// There is no Docker where tests run.
    #[test]
    fn compose_file_has_right_commands() {
        let text = include_str!("../../../deploy/compose/compose.yaml");
        let mut file: serde_yaml_ng::Value = serde_yaml_ng::from_str(text).expect("YAML");
        // What is merged merges others.
        (0..3).for_each(|_| file.apply_merge().expect("the references are right"));
        let services = file["services"].as_mapping().expect("services");
        let is_ours = |service: &serde_yaml_ng::Value| {
            let image = service["image"].as_str().expect("an image");
            image.starts_with("weir:") && service.get("entrypoint").is_none()
        };
        let commands = services.values().filter(|service| is_ours(service)).map(|service| {
            let words = service["command"].as_sequence().expect("a command").iter();
            let words = words.map(|word| word.as_str().expect("text").to_owned());
            let command = ["weir".to_owned()].into_iter().chain(words);
            Arguments::try_parse_from(command).unwrap_or_else(|error| panic!("{error}")).command
        });
        assert_eq!(commands.filter(Command::is_server).count(), 3);
    }

    #[test]
    fn coordinator_knows_its_peers() {
        let read = |line: &str| Arguments::try_parse_from(line.split(' '));
        let line = "weir coordinator --id 2 --peers 1=a:1,2=b:2 --checkpoint-dir /shared";
        let Ok(Command::Coordinator(options)) = read(line).map(|arguments| arguments.command) else {
            panic!("coordinator")
        };
        assert_eq!(options.peers, [(1, "a:1".to_owned()), (2, "b:2".to_owned())]);
        for wrong in ["--id 2", "--peers 1=a:1", "--id 1 --peers a:1", "--id 1 --peers 1=a"] {
            assert!(read(&format!("weir coordinator {wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn memory_is_a_size() {
        assert_eq!(
            (memory("2GiB"), memory("512mb"), memory("268435456")),
            (Ok(2 << 30), Ok(512 << 20), Ok(256 << 20))
        );
        for wrong in ["", "2 XB", "-1", "1.5GiB", "100MiB", "99999999999999G"] {
            assert!(memory(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn savepoint_flags_are_those_of_flink() {
        let read = |line: &str| Arguments::try_parse_from(line.split(' ')).expect("right").command;
        let Command::Run(run) = read("weir run -s /sp/savepoint-1 -n -d q.yaml") else { panic!("run") };
        assert_eq!(run.restore.from_savepoint.as_deref(), Some("/sp/savepoint-1"));
        assert!(run.restore.allow_non_restored_state && run.detached);
        let Command::Stop(stop) = read("weir stop --savepointPath s3://b/sp --drain abc") else {
            panic!("stop")
        };
        assert_eq!((stop.savepoint_path.as_deref(), stop.drain), (Some("s3://b/sp"), true));
        let Command::Savepoint(savepoint) = read("weir savepoint abc /sp") else { panic!("savepoint") };
        assert_eq!((savepoint.job.as_deref(), savepoint.directory.as_deref()), (Some("abc"), Some("/sp")));
        let Command::Savepoint(savepoint) = read("weir savepoint --dispose /sp/savepoint-1") else {
            panic!("savepoint")
        };
        assert_eq!((savepoint.dispose.as_deref(), savepoint.job), (Some("/sp/savepoint-1"), None));
        let Command::Rescale(rescale) = read("weir rescale abc -p 4") else { panic!("rescale") };
        assert_eq!(rescale.parallelism, 4);
    }

    #[test]
    fn worker_runs_or_is_looked_after() {
        let read = |line: &str| Arguments::try_parse_from(line.split(' ')).expect("right").command;
        assert!(read("weir worker --slots 2").is_server() && !read("weir worker list -m a:1").is_server());
        let Command::Worker(worker) = read("weir worker drain ab cd --timeout 5min --force") else {
            panic!("worker")
        };
        let Some(WorkerCommand::Drain(drain)) = worker.command else { panic!("drain") };
        assert_eq!(
            (drain.cordon.workers.workers.len(), drain.timeout.as_secs(), drain.force),
            (2, 300, true)
        );
    }

    #[test]
    fn wrong_values_are_refused() {
        for line in [
            "weir worker drain",
            "weir worker --slots 2 list",
            "weir rescale abc",
            "weir rescale abc -p 0",
            "weir run -n q.yaml",
            "weir run q.yaml -p 0",
            "weir run q.yaml -D x",
            "weir worker --slots 0",
            "weir info",
            "weir savepoint",
            "weir savepoint --dispose /sp abc",
        ] {
            assert!(Arguments::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
