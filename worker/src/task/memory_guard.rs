//! Names the operator whose state stays in memory, and fails its job before the system kills the worker with
//! all its jobs.

use std::time::Duration;

use super::runner::TaskRunner;
use crate::error::{STATE_MEMORY, TaskError};
use crate::memory::{peak_bytes, resident_bytes};

/// From this pause of its sources on, a job is told what they wait for.
const NOTABLE_PAUSE: Duration = Duration::from_millis(100);
/// A job fails if so many spills in a row begin above the ceiling, each soon after the last. A single burst
/// goes to disk.
const VAIN_SPILLS_MAX: u32 = 3;
/// On a full disk it takes more, so that the job which fills the disk fails first.
const REFUSED_SPILLS_MAX: u32 = 6;
const SPILL_GAP_MAX: Duration = Duration::from_secs(30);
/// A job also fails if the peak of the process, above the ceiling, rises by one part in this many, and by at
/// least so many bytes, between two spills that are at most so far apart.
const PEAK_RISE_PART: u64 = 16;
const PEAK_RISE_BYTES_MIN: u64 = 16 << 20;
const PEAK_GAP_MAX: Duration = Duration::from_secs(120);

/// Watches the size of the process for one task.
#[derive(Debug, Default)]
pub struct MemoryGuard {
    /// See [`crate::memory::ceiling`].
    ceiling_bytes: Option<u64>,
    /// Spills in a row that have begun above the ceiling, and the time of the last.
    vain_spills: u32,
    spilled_at: Duration,
    /// The last peak above the ceiling that a spill has found, and when.
    peak: Option<(u64, Duration)>,
}

impl MemoryGuard {
    /// Without a ceiling, it fails no job.
    pub fn new(ceiling_bytes: Option<u64>) -> Self {
        MemoryGuard { ceiling_bytes, ..MemoryGuard::default() }
    }

    /// Notes a peak above the ceiling. The copies of a huge result are gone before its task spills, so only
    /// the peaks show that they grow.
    fn has_peak_risen(&mut self, bytes: u64, now: Duration) -> bool {
        self.peak.replace((bytes, now)).is_some_and(|(before, at)| {
            now <= at + PEAK_GAP_MAX && bytes >= before + (before / PEAK_RISE_PART).max(PEAK_RISE_BYTES_MIN)
        })
    }
}

impl TaskRunner {
    /// Before a spill.
    ///
    /// **Errors**: the process is above its ceiling for this job's state, and spills have not helped.
    pub(super) fn check_ceiling(&mut self, now: Duration) -> Result<(), TaskError> {
        let is_refused = self.counters.account.refused_at.lock().is_some_and(|at| now <= at + SPILL_GAP_MAX);
        let may_wait = is_refused && !self.memory.is_job_far_over_limit();
        let spills_max = if may_wait { REFUSED_SPILLS_MAX } else { VAIN_SPILLS_MAX };
        let guard = &mut self.memory_guard;
        let ceiling = guard.ceiling_bytes.filter(|_| self.memory.is_job_to_blame());
        let excessive = ceiling.and_then(|ceiling| resident_bytes().filter(|bytes| *bytes > ceiling));
        if excessive.is_none() || now > guard.spilled_at + SPILL_GAP_MAX {
            guard.vain_spills = 0;
        }
        guard.spilled_at = now;
        guard.vain_spills += u32::from(excessive.is_some());
        let peak = ceiling.filter(|_| !may_wait).and_then(|ceiling| peak_bytes().filter(|of| *of > ceiling));
        let risen = peak.filter(|bytes| guard.has_peak_risen(*bytes, now));
        let Some(process_bytes) = excessive.filter(|_| guard.vain_spills >= spills_max).or(risen) else {
            return Ok(());
        };
        let mut error = self.unspillable_state();
        let danger = format!("the worker has grown to {} MiB, and would soon be killed", process_bytes >> 20);
        error.chain.insert(0, danger);
        Err(TaskError { is_final: true, ..error })
    }

    /// After a spill: warns if what has stayed slows the job down.
    pub(super) fn warn_of_unspillable_state(&self) {
        if self.memory.pause() >= Some(NOTABLE_PAUSE)
            && self.memory.must_spill()
            && self.memory.is_much_unspillable()
        {
            self.chain.warn("the sources of the job slow down", &self.unspillable_state());
        }
    }

    fn unspillable_state(&self) -> TaskError {
        let (operator, bytes) = self.chain.largest_state().unzip();
        let message = format!(
            "a subtask has {} MiB of state that cannot stay on disk: raise the worker's --memory, or bound \
             that state",
            bytes.unwrap_or(0) >> 20
        );
        TaskError { operator, ..TaskError::external(STATE_MEMORY, message) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peak_that_rises_fast_is_a_danger() {
        let mut guard = MemoryGuard::default();
        let peaks = [(410, 0), (410, 10), (420, 20), (460, 600), (500, 630)];
        let have_risen =
            peaks.map(|(mib, second)| guard.has_peak_risen(mib << 20, Duration::from_secs(second)));
        assert_eq!(have_risen, [false, false, false, false, true]);
    }
}
