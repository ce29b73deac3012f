//! Logging to standard error, as text or JSON. Standard output is for results.

mod jobs;

use std::io::{IsTerminal, stderr};

use anyhow::Context;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;
use weir_connector_api::job_log::SPAN_TARGET;

use crate::arguments::{Arguments, LogFormat};

/// Installs the logger of this process.
///
/// **Errors**: a level or filter that cannot be read.
pub fn install(arguments: &Arguments) -> anyhow::Result<()> {
    let from_environment = std::env::var("RUST_LOG").ok().filter(|filter| !filter.is_empty());
    // What a user's functions print is for that user.
    let default = if arguments.command.is_server() { "info" } else { "warn,python=info" };
    let filter = arguments.log_level.clone().or(from_environment).unwrap_or_else(|| default.to_owned());
    let filter = EnvFilter::try_new(&filter).with_context(|| {
        format!("read the log level '{filter}': expected error, warn, info, debug or trace")
    })?;
    // The kernel logs a store's raw answers, which may repeat a secret. The connector reports them without.
    let filter = filter.add_directive("delta_kernel=off".parse()?);
    let filter = filter.add_directive(format!("{SPAN_TARGET}=off").parse()?);
    let log = tracing_subscriber::fmt::layer().with_writer(stderr).with_ansi(stderr().is_terminal());
    // If the log's disk is full, lines are lost. An error about that would also be written to the log, and
    // panic.
    let log = log.log_internal_errors(false);
    let log = match arguments.log_format {
        LogFormat::Text => log.boxed(),
        LogFormat::Json => log.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry().with(log.with_filter(filter)).with(jobs::layer()).init();
    Ok(())
}
