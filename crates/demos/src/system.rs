//! What the operating system tells: the time, the load of the processors, and the memory of a process.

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

/// The time of all processors since the machine has started. **Units**: ticks of the kernel.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ProcessorTime {
    all: u64,
    idle: u64,
    /// A virtual processor had work, and its host ran something else.
    stolen: u64,
}

impl ProcessorTime {
    /// As it is now; `None` where the system does not tell.
    pub fn now() -> Option<ProcessorTime> {
        ProcessorTime::parse(std::fs::read_to_string("/proc/stat").ok()?.lines().next()?)
    }

    fn parse(line: &str) -> Option<ProcessorTime> {
        // The fields after these eight count time once more.
        let fields = line.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let [_user, _nice, _system, idle, iowait, _irq, _softirq, stolen] = ticks[..] else { return None };
        Some(ProcessorTime { all: ticks.iter().sum(), idle: idle + iowait, stolen })
    }

    /// How much of the time since an earlier reading was idle, and how much was stolen. **Units**: percent.
    pub fn idle_and_stolen_since(self, earlier: ProcessorTime) -> [f64; 2] {
        let all = self.all.saturating_sub(earlier.all).max(1) as f64;
        [self.idle.saturating_sub(earlier.idle), self.stolen.saturating_sub(earlier.stolen)]
            .map(|ticks| 100.0 * ticks as f64 / all)
    }
}

/// The wall clock.
pub fn unix_ms() -> anyhow::Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).context("a clock before 1970")?;
    Ok(i64::try_from(since.as_millis())?)
}

#[cfg(test)]
mod tests {
    use super::ProcessorTime;

    #[test]
    fn shares_are_of_the_time_between_two_readings() {
        let read = |line| ProcessorTime::parse(line).expect("a line of Linux");
        let (earlier, later) = (read("cpu  10 0 10 10 10 0 0 10 7 0"), read("cpu  40 5 20 35 15 2 3 30 9 0"));
        assert_eq!(later.idle_and_stolen_since(earlier), [30.0, 20.0]);
        assert_eq!(ProcessorTime::parse("cpu  1 2 3 4"), None);
    }
}
