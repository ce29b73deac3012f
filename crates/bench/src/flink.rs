//! Calls `scripts/bench-flink`, which installs and runs Flink.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::Value;

fn command(out: &Path) -> Command {
    let mut command = Command::new("scripts/bench-flink");
    command.arg("--out").arg(out).stdin(Stdio::null()).stderr(Stdio::inherit());
    command
}

/// Measures a suite on both engines in the plain form, and prints its table.
pub fn compare(suite: &str, weir: &Path, out: &Path, runs: usize, shrink: u64) -> anyhow::Result<()> {
    let mut command = command(out);
    command.arg("--plain").args([format!("--only={suite}"), format!("--runs={}", runs.max(1))]);
    command.arg(format!("--size={}", 1.0 / shrink.max(1) as f64)).arg("--weir").arg(weir);
    let status = command.status().context("start scripts/bench-flink")?;
    ensure!(status.success(), "the comparison with Flink ended with {status}");
    Ok(())
}

/// Runs two scripts on a new Flink. The first warms it up. Returns the seconds of the second one's job.
pub fn seconds(scripts: [&str; 2], directory: &Path) -> anyhow::Result<f64> {
    let mut command = command(directory);
    command.arg("--script");
    for (name, script) in ["warm.sql", "measured.sql"].into_iter().zip(scripts) {
        std::fs::write(directory.join(name), script).with_context(|| format!("write {name}"))?;
        command.arg(directory.join(name));
    }
    let output = command.output().context("start scripts/bench-flink")?;
    ensure!(output.status.success(), "Flink ended with {}", output.status);
    let printed = String::from_utf8(output.stdout)?;
    let run: Value = serde_json::from_str(printed.lines().last().context("Flink has left no result")?)?;
    run["wall_s"].as_f64().context("a result of Flink without wall_s")
}
