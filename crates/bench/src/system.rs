//! What the operating system tells: the time, the processors, and the memory of a process.

#![allow(clippy::disallowed_methods, reason = "it reads the real clock")]

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;

/// The most memory that a running process has held.
pub fn peak_mb(pid: u32) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    let kib: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024.0 / 1e6)
}

/// The processors of this machine. Figures of two kinds of machine differ by more than most changes do.
pub fn processors() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1));
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{count} cores of {}", model.map_or("an unknown processor", str::trim))
}

/// The wall clock.
pub fn unix_ms() -> anyhow::Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).context("a clock before 1970")?;
    Ok(i64::try_from(since.as_millis())?)
}
