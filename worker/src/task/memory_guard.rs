//! Names the operator whose state stays in memory, and fails its job before the system kills the worker with
//! all its jobs.

use std::time::Duration;

use super::runner::TaskRunner;
use crate::error::{STATE_MEMORY, TaskError};
use crate::memory::resident_bytes;

/// From this pause of its sources on, a job is told what they wait for.
const NOTABLE_PAUSE: Duration = Duration::from_millis(100);
/// A job fails if so many spills in a row begin above the ceiling, each soon after the last. A single burst
/// goes to disk.
const VAIN_SPILLS_MAX: u32 = 3;
const SPILL_GAP_MAX: Duration = Duration::from_secs(30);

/// Watches the size of the process for one task.
#[derive(Debug, Default)]
pub struct MemoryGuard {
    /// See [`crate::memory::ceiling`].
    ceiling_bytes: Option<u64>,
    /// Spills in a row that have begun above the ceiling, and the time of the last.
    vain_spills: u32,
    spilled_at: Duration,
}

impl MemoryGuard {
    /// Without a ceiling, it fails no job.
    pub fn new(ceiling_bytes: Option<u64>) -> Self {
        MemoryGuard { ceiling_bytes, ..MemoryGuard::default() }
    }
}

impl TaskRunner {
    /// Before a spill.
    ///
    /// **Errors**: the process is above its ceiling for this job's state, and spills have not helped.
    pub(super) fn check_ceiling(&mut self, now: Duration) -> Result<(), TaskError> {
        let guard = &mut self.memory_guard;
        let ceiling = guard.ceiling_bytes.filter(|_| self.memory.is_job_to_blame());
        let excessive = ceiling.and_then(|ceiling| resident_bytes().filter(|bytes| *bytes > ceiling));
        if excessive.is_none() || now > guard.spilled_at + SPILL_GAP_MAX {
            guard.vain_spills = 0;
        }
        guard.spilled_at = now;
        guard.vain_spills += u32::from(excessive.is_some());
        let Some(process_bytes) = excessive.filter(|_| guard.vain_spills >= VAIN_SPILLS_MAX) else {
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
