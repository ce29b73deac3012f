//! Nodes that ended without being told to, and whether a fault explains it (pure). `cluster.rs` notices them,
//! `inject.rs` says what a process was exposed to, `verdict.rs` judges.
//!
//! Little explains an end. A node outlasts every fault of the network, the store and the clock, and a worker
//! that runs outlasts a full disk. A coordinator would not, but no fault fills its disk.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// The exit code of a panic.
const PANIC: i32 = 101;

/// What faults have done to one process. The next process of its node begins without.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Exposure {
    /// Its memory was limited.
    pub was_squeezed: bool,
    /// Its disk became full before it had started to serve.
    pub had_no_disk_at_start: bool,
}

/// A process that has ended by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ending {
    /// The name of its node.
    pub node: String,
    /// When it was noticed: milliseconds since the cluster was started.
    pub at_ms: u64,
    /// How it ended.
    pub status: ExitStatus,
    /// What was done to it before.
    pub exposure: Exposure,
}

impl Ending {
    /// Why it had to end; `None` if it should have run on.
    pub fn excuse(&self) -> Option<&'static str> {
        let is_killed = self.status.signal() == Some(libc::SIGKILL);
        let is_error = self.status.code().is_some_and(|code| code != 0 && code != PANIC);
        if is_killed && self.exposure.was_squeezed {
            return Some("the kernel killed it under memory pressure");
        }
        (is_error && self.exposure.had_no_disk_at_start).then_some("it cannot start on a full disk")
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ended at {:.1} s with {}", self.node, self.at_ms as f64 / 1000.0, self.status)?;
        match self.excuse() {
            Some(excuse) => write!(f, ": {excuse}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_excuses_only_the_end_that_it_causes() {
        // As `wait` tells them: success, an error, a panic, SIGKILL, SIGABRT.
        let statuses = [0, 1 << 8, PANIC << 8, libc::SIGKILL, libc::SIGABRT].map(ExitStatus::from_raw);
        let excused = |exposure: Exposure| {
            let ending = |status| Ending { node: "worker-1".to_owned(), at_ms: 0, status, exposure };
            statuses.map(|status| ending(status).excuse().is_some())
        };
        let nothing = Exposure::default();
        assert_eq!(excused(nothing), [false; 5]);
        assert_eq!(excused(Exposure { was_squeezed: true, ..nothing }), [false, false, false, true, false]);
        let without_disk = Exposure { had_no_disk_at_start: true, ..nothing };
        assert_eq!(excused(without_disk), [false, true, false, false, false]);
    }
}
