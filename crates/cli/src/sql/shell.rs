//! The shell of `weir sql`: reads statements from a terminal until a person ends it. No error and no Ctrl-C
//! ends it. It carries out the few statements that are about the shell.

use std::io::Write;

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::Runner;
use super::editor::{Prompt, Typed};
use crate::arguments::RestoreOptions;
use crate::output::{error_text, line, warning};
use crate::signals::Signals;

const HELP: &str = "\
Statements end with a semicolon, and may have several lines.

  CREATE TABLE t (...) WITH ('connector' = ...);   declare where rows come from or go to
  CREATE VIEW v AS SELECT ...;                     give a query a name
  SELECT ...;                                      run a query and show its result
  SELECT * FROM 'a.csv';  DESCRIBE 'a.csv';        read JSON, CSV or Parquet without a table
  INSERT INTO t SELECT ...;                        run a job; one that never ends runs on beside the shell
  EXECUTE STATEMENT SET BEGIN ... END;             run several INSERTs as one job
  EXPLAIN SELECT ...;                              show the plan and the state that it will keep
  SHOW TABLES;  SHOW VIEWS;  DESCRIBE t;  DROP TABLE t;  DROP VIEW v;
  CREATE DATABASE d;  USE d;  ALTER TABLE t ...;   see docs/sql/catalogs.md
  USE CATALOG cluster;                             declare for all sessions of a cluster, and for good
  SET;  SET 'key' = 'value';  RESET 'key';         see docs/sql/tables.md for the keys
  SHOW JOBS;  STOP JOB 'id or name' [WITH SAVEPOINT] [WITH DRAIN];
  HELP  CLEAR  QUIT

Tab completes, Up and Ctrl-R search the history.
Ctrl-C ends a query or drops the input, and Ctrl-D ends the shell.";

/// Runs the shell.
///
/// **Errors**: the terminal cannot be read.
pub(super) async fn run(runner: &mut Runner) -> anyhow::Result<()> {
    runner.is_shell = true;
    let mut prompt = Prompt::new(runner.options.history.clone())?;
    let terminated = terminated()?;
    let place = match &runner.options.coordinator {
        Some(address) => format!("on the cluster at {address}"),
        None => "in this process, and end with it".to_owned(),
    };
    line(&format!("Weir {}. Jobs run {place}. Type help.", env!("CARGO_PKG_VERSION")));
    while !terminated.is_cancelled() {
        // This blocks the main thread, on which no task of the runtime runs.
        let text = match prompt.read(runner.session.names())? {
            Typed::Statements(text) => text,
            Typed::Dropped => continue,
            Typed::End => break,
        };
        // A Ctrl-C that came too late for its query must not cancel the next one.
        runner.signals = Signals::listen()?;
        let lower = text.trim().trim_end_matches(';').to_lowercase();
        let done = match lower.split_whitespace().collect::<Vec<_>>()[..] {
            [] => continue,
            ["quit" | "exit"] => break,
            ["help"] => writeln!(std::io::stdout(), "{HELP}").context("write"),
            ["clear"] => write!(std::io::stdout(), "\x1b[H\x1b[2J").context("write"),
            _ => runner.run_script("", &text, &RestoreOptions::default()).await,
        };
        let _ = std::io::stdout().flush();
        if let Err(error) = done {
            warning(&error_text(&error).replacen("weir: ", "error: ", 1));
        }
    }
    Ok(())
}

/// A token that SIGTERM cancels. That signal is passed on as SIGINT, the only one that interrupts the prompt.
fn terminated() -> anyhow::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let terminated = CancellationToken::new();
    let token = terminated.clone();
    tokio::spawn(async move {
        while terminate.recv().await.is_some() {
            token.cancel();
            let _ = kill(Pid::this(), Signal::SIGINT);
        }
    });
    Ok(terminated)
}
