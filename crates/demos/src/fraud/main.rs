//! `weir-fraud`: plays a bank whose frauds are known through the job of `examples/fraud`, judges and measures
//! all that it gives, and explains its decisions. `make fraud` and `make fraud-kafka` call it. It must not
//! know Weir's internals.
//!
//! ```text
//! bank -> truth -> feed -> the job -> decisions -> verdict          play runs them
//!                   surroundings: files, or services (Kafka, Redis) <- explain
//! ```

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, value_parser};

mod bank;
mod decisions;
mod explain;
mod feed;
mod files;
mod play;
#[cfg(feature = "services")]
mod services;
mod surroundings;
mod troubles;
mod truth;
mod verdict;

/// A bank with known frauds around the job of examples/fraud.
#[derive(Parser)]
struct Arguments {
    /// The `weir` binary. Default: the one beside this program.
    #[arg(long)]
    weir: Option<PathBuf>,
    /// Where the directory `run` is, with the job, its logs and its files. A run replaces it.
    #[arg(long, default_value = "target/fraud")]
    out: PathBuf,
    #[command(subcommand)]
    command: FraudCommand,
}

#[derive(Subcommand)]
enum FraudCommand {
    /// Runs the job, changes a rule on the way, and compares all that it gives with the truth.
    #[command(args_override_self = true)]
    Run(RunOptions),
    /// Shows which rules, values and events made a decision of the last run.
    Explain {
        /// The txn_id. Those of the frauds are in frauds.csv.
        transaction: i64,
    },
}

/// What runs, and on what.
#[derive(Args)]
struct RunOptions {
    /// Each pays about four times a day.
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u32).range(400..=10_000_000))]
    cards: u32,
    /// Days of event time.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(2..=40))]
    days: u32,
    /// Transactions per second; 0: all at once.
    #[arg(long, default_value_t = 5000)]
    rate: u64,
    /// All transactions and frauds follow from it.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// What goes wrong at the terminals, with commas between them.
    #[arg(long, value_delimiter = ',', action = clap::ArgAction::Set, default_value = "none")]
    troubles: Vec<troubles::Trouble>,
    /// Subtasks of each operator.
    #[arg(long, short, default_value_t = 2, value_parser = value_parser!(u32).range(1..=4))]
    parallelism: u32,
    /// Runs on two workers and this broker, not in one process on files, and kills a worker. Makes its topics
    /// anew, whose names begin with fraud-.
    #[arg(long, value_name = "HOST:PORT", requires = "redis")]
    kafka: Option<String>,
    /// With --kafka: a database of Redis, which is emptied.
    #[arg(long, value_name = "URL", requires = "kafka")]
    redis: Option<String>,
    /// With --kafka: how decisions, side outputs and dead letters are published.
    #[arg(long, default_value = "exactly_once", value_parser = ["exactly_once", "at_least_once"])]
    delivery: String,
    /// Only measures: changes no rule, kills no worker, keeps no files of data, and judges memory too.
    #[arg(long)]
    steady: bool,
    /// Without --kafka: the `--memory` of the process, such as 1350MiB. Without a bound it keeps freed pages.
    #[arg(long, value_name = "SIZE", conflicts_with = "kafka")]
    memory: Option<String>,
    /// Does not judge how soon decisions came, for slow machines.
    #[arg(long)]
    untimed: bool,
    /// Configuration of the job.
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = definition)]
    definitions: Vec<(String, String)>,
}

fn definition(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

fn main() -> anyhow::Result<()> {
    let Arguments { weir, out, command } = Arguments::parse();
    let weir = weir.map_or_else(|| std::env::current_exe().map(|own| own.with_file_name("weir")), Ok)?;
    match command {
        FraudCommand::Run(options) => play::play(&options, &weir, &out),
        FraudCommand::Explain { transaction } => {
            let job = surroundings::JobFile::read(&weir, &out.join("run"))?;
            Ok(write!(std::io::stdout(), "{}", explain::explain(&job, transaction)?)?)
        }
    }
}
