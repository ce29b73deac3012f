//! Spreads the encoding of a checkpoint over time, for `execution.checkpointing.cpu-share`. `objects` calls
//! it after each section. It must not know what is encoded.
//!
//! All tasks of a job begin to write at the same barrier. On a machine with few idle cores, rows queued up
//! behind that for a third of a second. A lower priority of the writers would starve them under backpressure,
//! and they hold the lock of the state while they copy.
//!
//! Writers rest only for a part of the interval. So state that has outgrown its share still has checkpoints,
//! and a savepoint, which waits for the checkpoint under way, does not wait much longer.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_core::Clock;
use weir_graph::config::CheckpointOptions;

/// Many tables are small, and a shorter rest is not worth a wake-up. What is owed stays owed.
const REST_MIN: Duration = Duration::from_millis(2);

/// The share of one core that the writers of a job have together on a worker.
pub struct CpuShare {
    percent: u32,
    /// For how long after its order a checkpoint is held to it.
    span: Duration,
    /// When the work so far is paid for, monotonic.
    paid_at: Mutex<Duration>,
}

impl CpuShare {
    /// That of a job, if it has one, and periodic checkpoints.
    pub fn of(options: &CheckpointOptions) -> Option<Self> {
        let span = (options.interval? / 10 * 9).min(options.timeout / 2);
        Some(CpuShare { percent: options.cpu_percent?.max(1), span, paid_at: Mutex::default() })
    }

    /// How long a writer has to rest at `now` after it has worked for so long, on a checkpoint that was
    /// ordered at `ordered_at`.
    fn rest_after(&self, worked: Duration, (ordered_at, now): (Duration, Duration)) -> Duration {
        let mut paid_at = self.paid_at.lock();
        // Time without a checkpoint is not saved up, and no debt is left to the next one.
        let due_at = (*paid_at).max(now.saturating_sub(worked)) + worked * 100 / self.percent;
        *paid_at = due_at.min(ordered_at + self.span);
        paid_at.saturating_sub(now)
    }
}

/// Holds the writer of one snapshot to a share.
pub struct Throttle {
    share: Arc<CpuShare>,
    clock: Arc<dyn Clock>,
    ordered_at: Duration,
    /// The CPU time of its thread at the end of the last section.
    worked_until: Duration,
}

impl Throttle {
    /// For a writer that begins now, on this thread. `ordered_at`: when its checkpoint was ordered.
    pub fn begin(share: Arc<CpuShare>, clock: Arc<dyn Clock>, ordered_at: Duration) -> Self {
        Throttle { share, ordered_at, worked_until: clock.thread_time(), clock }
    }

    /// A section is written. If it `may_rest`, blocks the thread until that work is within the share.
    #[allow(clippy::disallowed_methods, reason = "in the simulation work takes no time, and nobody rests")]
    pub fn after_section(&mut self, may_rest: bool) {
        if may_rest {
            let worked = self.clock.thread_time().saturating_sub(self.worked_until);
            let rest = self.share.rest_after(worked, (self.ordered_at, self.clock.monotonic()));
            if rest >= REST_MIN {
                std::thread::sleep(rest);
            }
        }
        self.worked_until = self.clock.thread_time();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_share_one_allowance_for_a_part_of_the_interval() {
        let config =
            [("execution.checkpointing.interval", "1 s"), ("execution.checkpointing.cpu-share", "20 %")];
        let config = config.into_iter().map(|(key, text)| (key.to_owned(), text.into())).collect();
        let options = weir_graph::config::JobOptions::read(&config, &mut Vec::new());
        let (share, ms) = (CpuShare::of(&options.checkpoints).expect("it has one"), Duration::from_millis);
        let rest =
            |worked, ordered_at, now| share.rest_after(ms(worked), (ms(ordered_at), ms(now))).as_millis();
        assert_eq!(rest(2, 1000, 1002), 8);
        assert_eq!(rest(3, 1000, 1003), 22, "a second writer waits behind the first");
        assert_eq!(rest(2, 1000, 1012), 23);
        assert_eq!(rest(100, 1000, 1880), 20, "until nine tenths of the interval");
        assert_eq!(rest(100, 1000, 1990), 0);
        assert_eq!(rest(2, 2000, 2002), 8, "the next checkpoint has no debt, and no savings");
    }
}
