//! The `weir` command. Client commands talk to a coordinator over gRPC; others run a coordinator, a worker or
//! both in this process (`weir coordinator`, `weir worker`, `weir local`). `main.rs` calls [`main`], and a
//! program with connectors or functions of its own calls [`main_with`]. This crate makes no decisions: it
//! reads arguments, calls `weir` and `weir-client`, and prints answers.

pub mod arguments;
#[cfg(target_os = "linux")]
mod chaos;
mod check;
pub mod client;
mod command_line;
pub mod connectors;
#[cfg(feature = "kubernetes")]
mod controller;
pub mod coordinators;
mod demo;
pub mod dlq;
mod either_language;
pub mod events;
mod exit;
mod explain;
mod gateway;
pub mod job_file;
mod job_test;
pub mod lag;
pub mod logging;
pub mod manual;
mod named;
pub mod network;
pub mod output;
pub mod progress;
pub mod report;
mod reserve;
mod residency;
mod rewind;
pub mod rules;
pub mod run;
mod scratch;
pub mod servers;
pub mod service_manager;
pub mod signals;
pub mod sql;
mod standby;
mod state;
pub mod summary;
pub mod table;
mod tokens;
#[cfg(feature = "kafka")]
pub mod transactions;
pub mod worker_dir;
pub mod workers;

use std::sync::OnceLock;

use clap::{ArgMatches, FromArgMatches, Subcommand};
use weir::Engine;
pub use weir::embedded;
use weir_coordinator::CoordinatorError;

#[cfg(feature = "kafka")]
use crate::arguments::TransactionCommand;
use crate::arguments::{Arguments, Command, LocalCommand};

/// Exit status after wrong options, as that of the parser. systemd does not try them again.
const EXIT_USAGE: i32 = 2;
/// Exit status of `weir diff` without a verdict, as that of `diff`: 1 means that the tables differ.
const EXIT_TROUBLE: i32 = 2;
/// Exit status of a coordinator that was removed from its cluster. systemd does not start it again.
const EXIT_REMOVED: i32 = 3;

static ENGINE: OnceLock<Engine> = OnceLock::new();

/// The connectors and functions of this process.
fn engine() -> &'static Engine {
    ENGINE.get_or_init(Engine::default)
}

/// As [`main`], with the connectors and functions of this engine in all commands.
pub fn main_with(engine: Engine) -> ! {
    let _ = ENGINE.set(engine);
    main()
}

/// The commands that are no variants of [`Command`].
fn further_commands() -> impl Iterator<Item = clap::Command> {
    let single = [
        standby::command(),
        state::command(),
        explain::command(),
        job_test::command(),
        sql::planning::command(),
        #[cfg(target_os = "linux")]
        chaos::command(),
        #[cfg(feature = "kubernetes")]
        controller::command(),
    ];
    named::commands().into_iter().chain(single)
}

/// The `--memory` of whichever command has one.
fn memory_of(matches: &ArgMatches) -> Option<u64> {
    let mut commands = std::iter::successors(Some(matches), |of| of.subcommand().map(|(_, own)| own));
    commands.find_map(|of| of.try_get_one("memory").ok()?.copied())
}

/// Reads the arguments, runs the command, and prints errors on standard error.
pub fn main() -> ! {
    let words = Vec::from_iter(std::env::args_os());
    let matches = command_line::parse(&words).unwrap_or_else(|error| error.exit());
    weir::gateway::set_error_pages(explain::PAGES);
    let arguments = match matches.subcommand() {
        Some((explain::NAME, own)) => explain::main(own),
        Some((name, own)) if !Command::has_subcommand(name) => state::common_arguments(own),
        _ => Arguments::from_arg_matches(&matches),
    };
    let arguments = arguments.unwrap_or_else(|error| error.exit());
    let failure =
        if matches!(arguments.command, Command::Diff(_)) { EXIT_TROUBLE } else { libc::EXIT_FAILURE };
    weir::trim::prepare(memory_of(&matches));
    let result = logging::install(&arguments).and_then(|()| {
        let runtime = tokio::runtime::Runtime::new()?;
        let is_local =
            matches!(matches.subcommand_name(), Some("chaos" | job_test::NAME | sql::planning::NAME));
        if !arguments.command.has_own_cluster() && !is_local {
            let token = if arguments.command.is_server() {
                None
            } else {
                tokens::of_client(arguments.token_file.as_deref())?
            };
            network::configure(&arguments.tls, token.as_deref())?;
        }
        let result = runtime.block_on(execute(arguments.command, &matches));
        // Does not wait for tasks that were asked to end and did not.
        runtime.shutdown_background();
        result
    });
    // A reader that has gone needs no message.
    let _ = std::io::Write::flush(&mut std::io::stdout());
    exit::now(match result {
        Ok(()) => libc::EXIT_SUCCESS,
        Err(error) if error.is::<sql::diff::Different>() => libc::EXIT_FAILURE,
        Err(error) => {
            eprintln!("{}", explain::failure_text(&error));
            match error.downcast_ref::<CoordinatorError>() {
                Some(error) if error.is_removed() => EXIT_REMOVED,
                Some(CoordinatorError::NeedsPeers { .. }) => EXIT_USAGE,
                _ => failure,
            }
        }
    })
}

async fn execute(mut command: Command, matches: &ArgMatches) -> anyhow::Result<()> {
    let serves_others = match &command {
        Command::Coordinator(_) | Command::Gateway(_) => true,
        Command::Worker(worker) => worker.command.is_none(),
        Command::Local(local) => local.command.is_none(),
        _ => false,
    };
    residency::enforce(matches);
    rewind::define(&mut command, matches);
    if !serves_others {
        weir::secret::trust_jobs();
    }
    match matches.subcommand() {
        Some((standby::NAME, own)) => return standby::run(own).await,
        Some((sql::planning::NAME, _)) => return sql::planning::run().await,
        Some((state::NAME, own)) => return state::run(own).await,
        Some((job_test::NAME, own)) => return job_test::run(own).await,
        #[cfg(target_os = "linux")]
        Some((chaos::NAME, own)) => return chaos::run(own).await,
        #[cfg(feature = "kubernetes")]
        Some((controller::NAME, own)) => return controller::run(own).await,
        Some((name, _)) if named::has_command(name) => return named::run(matches).await,
        _ => {}
    }
    match command {
        Command::Coordinator(options) => servers::coordinator(*options).await,
        Command::Gateway(options) => gateway::run(options).await,
        Command::Demo(options) => demo::run(options).await,
        Command::Token(command) => tokens::run(command).await,
        Command::Audit(target) => tokens::audit(&target).await,
        Command::Coordinators(options) => coordinators::run(&options).await,
        Command::Worker(worker) => match worker.command {
            Some(command) => workers::run(command).await,
            None => servers::worker(worker.options).await,
        },
        Command::Local(local) => match local.command {
            Some(LocalCommand::Run(options)) => either_language::local(options).await,
            None => servers::local(local.options).await,
        },
        Command::Run(options) => either_language::remote(options).await,
        Command::Sql(options) => either_language::sql(*options).await,
        Command::Diff(options) => sql::diff::run(*options).await,
        Command::List(options) => client::list(&options).await,
        Command::Info(options) => client::info(&options).await,
        Command::Events(options) => events::run(&options).await,
        Command::Cancel(options) if options.rebuild => named::cancel_rebuild(&options.job).await,
        Command::Cancel(options) => client::cancel(&options).await,
        Command::Publish(options) => client::publish(&options).await,
        Command::Stop(options) => client::stop(&options).await,
        Command::Savepoint(options) => client::savepoint(&options).await,
        Command::Checkpoint(options) => client::checkpoint(&options).await,
        Command::Rescale(options) => client::rescale(&options).await,
        Command::Rules(command) => rules::run(command).await,
        Command::Dlq(command) => dlq::run(command).await,
        #[cfg(feature = "kafka")]
        Command::Txn(TransactionCommand::List(options)) => transactions::list(&options).await,
        #[cfg(feature = "kafka")]
        Command::Txn(TransactionCommand::Abort(options)) => transactions::abort(&options).await,
        #[cfg(not(feature = "kafka"))]
        Command::Txn(_) => anyhow::bail!("this program was built without Kafka"),
        Command::Validate(options) => either_language::validate(options).await,
        Command::Connectors(options) => connectors::run(&options),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { directory } => manual::pages(&directory),
    }
}
