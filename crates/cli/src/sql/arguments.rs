//! The arguments of `weir sql`. Doc comments here are the help texts of the command.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use crate::arguments::{RestoreOptions, definition, memory, parallelism};

/// Arguments of `weir sql`.
#[derive(Args, Debug, Default)]
pub struct SqlOptions {
    /// Run this script or job file and end; - is standard input. Without a file or -e, a terminal gets a
    /// shell, and any other standard input is read as the file.
    #[arg(short = 'f', long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Run these statements and end.
    #[arg(short = 'e', long, value_name = "SQL", conflicts_with = "file")]
    pub execute: Option<String>,
    /// Run this script first: tables, views and settings.
    #[arg(short = 'i', long, value_name = "FILE")]
    pub init: Option<PathBuf>,
    /// Fills ${name} in the statements, or sets a configuration key (docs/reference/configuration.md).
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    pub definitions: Vec<(String, String)>,
    /// Subtasks of each operator: sets parallelism.default.
    #[arg(short = 'p', long, value_name = "N", value_parser = parallelism())]
    pub parallelism: Option<u32>,
    /// Run the jobs on the cluster of this coordinator; of several any, or all separated by commas. Default:
    /// a cluster in this process, which ends with it.
    #[arg(short = 'm', long, value_name = "HOST:PORT")]
    pub coordinator: Option<String>,
    /// Submit each INSERT and do not wait for its end.
    #[arg(short = 'd', long, requires = "coordinator", conflicts_with = "summary")]
    pub detached: bool,
    /// What the INSERT of the script starts from.
    #[command(flatten)]
    pub restore: RestoreOptions,
    /// Show for each stateful step whether it can restore its state from the savepoint, and start nothing.
    #[arg(long, requires = "from_savepoint", conflicts_with = "summary")]
    pub check: bool,
    /// Write the final counters of the last INSERT to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    pub summary: Option<PathBuf>,
    /// Memory of the worker in this process, such as 2GiB: state beyond it goes to disk. Default: half of the
    /// machine's.
    #[arg(long, value_name = "SIZE", value_parser = memory, conflicts_with = "coordinator")]
    pub memory: Option<u64>,
    /// Address for /metrics and /healthz of the cluster in this process. Default: none.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "coordinator")]
    pub http: Option<SocketAddr>,
    /// Where the shell remembers what was typed. Default: .weir_sql_history in the home directory.
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
}
