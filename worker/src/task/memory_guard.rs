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
/// A smaller batch is no huge result: ordinary ones are cut at half of this. **Units**: bytes.
const RESULT_BYTES_MIN: usize = 16 << 20;
/// Results grow if they exceed the first by one part in this many. Less is the jitter of a steady job.
const GROWTH_PART: usize = 8;
/// For so long a huge result counts for its job.
const RESULT_LASTS: Duration = Duration::from_secs(120);
/// A peak of the process is not laid to results of less than one part in this many of the ceiling.
const RESULTS_PART_MIN: u64 = 16;
/// About so many copies of a result are gone when its task looks at the process.
const FREED_COPIES: u64 = 2;

/// Watches the size of the process for one task.
#[derive(Debug, Default)]
pub struct MemoryGuard {
    /// See [`crate::memory::ceiling`].
    ceiling_bytes: Option<u64>,
    /// Spills in a row that have begun above the ceiling, and the time of the last.
    vain_spills: u32,
    spilled_at: Duration,
    /// When a full disk last refused a write. Those tries stay in the count after the disk has room again.
    refused_at: Option<Duration>,
    /// The largest of the task's recent huge results.
    result: Option<HugeResult>,
}

#[derive(Clone, Copy, Debug)]
struct HugeResult {
    bytes: usize,
    /// Of the first result in a row of ever larger ones.
    first_bytes: usize,
    emitted_at: Duration,
    /// The peak of the process right after it.
    peak_bytes: u64,
}

impl MemoryGuard {
    /// Without a ceiling, it fails no job.
    pub fn new(ceiling_bytes: Option<u64>) -> Self {
        MemoryGuard { ceiling_bytes, ..MemoryGuard::default() }
    }

    pub(super) fn note_refusal(&mut self, now: Duration) {
        self.refused_at = Some(now);
    }

    /// Whether a result of the task counts for its job.
    pub(super) fn has_result(&self) -> bool {
        self.result.is_some()
    }

    /// Notes the largest batch since the last call. If the task's huge results grow, returns how large the
    /// process has been with this one. `sizes` tells its peak and its present size.
    fn note_batch(
        &mut self,
        bytes: usize,
        now: Duration,
        sizes: impl FnOnce() -> Option<(u64, u64)>,
    ) -> Option<u64> {
        self.result.take_if(|result| now > result.emitted_at + RESULT_LASTS);
        if bytes < self.result.map_or(RESULT_BYTES_MIN, |result| result.bytes + 1) {
            return None;
        }
        let (peak_bytes, resident_bytes) = sizes()?;
        let first_bytes = self.result.map_or(bytes, |result| result.first_bytes);
        let before = self.result.replace(HugeResult { bytes, first_bytes, emitted_at: now, peak_bytes })?;
        if bytes < first_bytes + first_bytes / GROWTH_PART {
            return None;
        }
        if peak_bytes > before.peak_bytes {
            return Some(peak_bytes);
        }
        // An older peak hides this one, as when the job has failed here before.
        Some(peak_bytes.min(resident_bytes + FREED_COPIES * bytes as u64))
    }
}

impl TaskRunner {
    /// After input. The copies of a huge result are gone by then, so only the peak of the process shows them.
    /// All jobs share that peak, so it counts only against one whose own results grow.
    ///
    /// **Errors**: they have taken the process above its ceiling.
    pub(super) fn check_results(&mut self, now: Duration) -> Result<(), TaskError> {
        let Some(ceiling) = self.memory_guard.ceiling_bytes else { return Ok(()) };
        let batch_bytes = self.chain.take_largest_batch_bytes();
        // Without state, the task only passes rows on.
        let result_bytes = if self.memory.may_have_to_spill() { batch_bytes } else { 0 };
        let reached = self.memory_guard.note_batch(result_bytes, now, || peak_bytes().zip(resident_bytes()));
        self.memory.set_result(self.memory_guard.result.map_or(0, |result| result.bytes));
        let Some(process_bytes) = reached.filter(|bytes| *bytes > ceiling) else { return Ok(()) };
        let are_large = self.memory.job_result_bytes() as u64 >= ceiling / RESULTS_PART_MIN;
        if !are_large || !self.memory.is_job_largest() {
            return Ok(());
        }
        let cause = format!("a subtask emits growing results of {} MiB", result_bytes >> 20);
        Err(self.failure(process_bytes, &cause))
    }

    /// Before a spill.
    ///
    /// **Errors**: the process is above its ceiling for this job's state, and spills have not helped.
    pub(super) fn check_ceiling(&mut self, now: Duration) -> Result<(), TaskError> {
        let is_refused = self.memory_guard.refused_at.is_some_and(|at| now <= at + SPILL_GAP_MAX);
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
        match excessive.filter(|_| guard.vain_spills >= spills_max) {
            Some(process_bytes) => Err(self.failure(process_bytes, &self.unspillable_state())),
            None => Ok(()),
        }
    }

    /// After a spill: warns if what has stayed slows the job down.
    pub(super) fn warn_of_unspillable_state(&self) {
        if self.memory.pause() >= Some(NOTABLE_PAUSE)
            && self.memory.must_spill()
            && self.memory.is_much_unspillable()
        {
            let error = self.memory_error(&self.unspillable_state());
            self.chain.warn("the sources of the job slow down", &error);
        }
    }

    fn unspillable_state(&self) -> String {
        let bytes = self.chain.largest_state().map_or(0, |(_, bytes)| bytes);
        format!("a subtask has {} MiB of state that cannot stay on disk", bytes >> 20)
    }

    fn memory_error(&self, cause: &str) -> TaskError {
        // A larger budget within the same limit would only have the worker killed sooner.
        let advice = "give the workers more memory and raise --memory with it, or bound that state";
        let operator = self.chain.largest_state().map(|(operator, _)| operator);
        TaskError { operator, ..TaskError::external(STATE_MEMORY, format!("{cause}: {advice}")) }
    }

    fn failure(&self, process_bytes: u64, cause: &str) -> TaskError {
        let mut error = self.memory_error(cause);
        let danger = format!("the worker has grown to {} MiB, and would soon be killed", process_bytes >> 20);
        error.chain.insert(0, danger);
        TaskError { is_final: true, ..error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_huge_results_that_grow_answer_for_a_peak() {
        let mut guard = MemoryGuard::default();
        let mut reached_mib = |batch_mib: usize, peak_mib: u64, second: u64| {
            let sizes = || Some((peak_mib << 20, 200 << 20));
            guard.note_batch(batch_mib << 20, Duration::from_secs(second), sizes).map(|bytes| bytes >> 20)
        };
        assert_eq!([reached_mib(6, 300, 0), reached_mib(9, 350, 1)], [None; 2], "ordinary batches");
        assert_eq!(reached_mib(50, 400, 2), None, "it may be the only one");
        assert_eq!(reached_mib(60, 400, 3), Some(320), "the peak is an old one");
        assert_eq!(reached_mib(60, 410, 4), None, "the results do not grow");
        assert_eq!(reached_mib(70, 420, 600), None, "the last was long ago");
        assert_eq!(reached_mib(71, 421, 601), None, "a steady job varies as much");
        assert_eq!(reached_mib(79, 422, 602), Some(422));
    }
}
