//! One memory budget per worker. Tasks say how much state they hold. The budget says which of them puts state
//! on disk, and how slowly sources read. It does not know what the memory is for.
//!
//! Each job has an account. It may use all that is free, and its *fair share* is an equal part among the jobs
//! that hold memory. When memory is short, only the largest job and those above their share spill or pause.
//!
//! Decisions are pure functions of the sums, so that no two tasks wait for each other. [`must_spill`] names
//! at least one task while the budget is exceeded. [`pause`] slows sources down the more, the further it is
//! exceeded.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::JobId;

/// Less than this is not worth writing to disk.
const SPILL_BYTES_MIN: usize = 1 << 20;
/// While checkpoints hold state that has left its task, a task spills only with at least one part in this
/// many of the limit: it should still write large files. And all tasks together keep at least this part of
/// it, however much sinks and checkpoints hold: tasks once wrote thousands of tiny files.
const SPILL_PART_MIN: usize = 16;
/// Above this share of the limit sources slow down. Below it, spilling gets its chance first.
const SLOW_PERCENT: usize = 110;
/// Above this share of the limit, large tasks spill even within the fair share of their job: the job that has
/// borrowed the memory does not give it back.
const FAR_OVER_PERCENT: usize = 125;
/// Reservations share one part in this many of the limit. What they take beyond it does not count: it would
/// leave no memory to state.
const RESERVED_PART: usize = 2;
/// A reservation takes one part in this many of what is left for them: nobody knows how many more will come.
const RESERVATION_PART: usize = 8;
/// A huge result exists about so many times while it is emitted.
const RESULT_COPIES: usize = 3;

/// Memory for state, shared by all tasks of a worker. Each job sees it through its own account.
#[derive(Debug)]
pub struct MemoryBudget {
    limit: usize,
    worker: Arc<WorkerMemory>,
    job: Arc<MemoryUsage>,
}

#[derive(Debug, Default)]
struct WorkerMemory {
    total: MemoryUsage,
    jobs: Mutex<BTreeMap<JobId, Weak<MemoryUsage>>>,
    /// Copies of state that wait for being written to a checkpoint.
    copied: CopiedBytes,
    /// What clients of outside systems may fill.
    reserved: AtomicUsize,
}

/// What one job holds, or all together.
#[derive(Debug, Default)]
struct MemoryUsage {
    used: AtomicUsize,
    holders: AtomicUsize,
    /// The part of `used` that has stayed in memory when its task spilled.
    unspillable: AtomicUsize,
    /// State that has left its task while a checkpoint reads it.
    frozen: AtomicUsize,
    /// Output that sinks buffer. No spill frees it.
    buffered: AtomicUsize,
    /// The part of [`WorkerMemory::copied`] that is of this job.
    copied: Arc<AtomicUsize>,
    /// The huge results that tasks have emitted lately. They are gone in between, so they are in no sum.
    results: AtomicUsize,
}

impl MemoryUsage {
    fn state_bytes(&self) -> usize {
        self.used.load(Relaxed)
    }

    fn peak_bytes(&self) -> usize {
        self.state_bytes() + RESULT_COPIES * self.results.load(Relaxed)
    }

    fn bytes(&self) -> usize {
        [&self.used, &self.frozen, &self.buffered, &self.copied].iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

impl MemoryBudget {
    /// A budget.
    ///
    /// **Units**: `limit` in bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        MemoryBudget::with_copies(limit, CopiedBytes::default())
    }

    /// A budget in which copies for checkpoints count too: those of the worker's state stores.
    ///
    /// **Units**: `limit` in bytes.
    pub fn with_copies(limit: usize, copied: CopiedBytes) -> Arc<Self> {
        let worker = Arc::new(WorkerMemory { copied, ..WorkerMemory::default() });
        Arc::new(MemoryBudget { limit, worker, job: Arc::default() })
    }

    /// The same budget, with the account of a job.
    pub fn of_job(&self, job: JobId) -> Arc<Self> {
        let mut jobs = self.worker.jobs.lock();
        jobs.retain(|_, usage| usage.strong_count() > 0);
        let usage = jobs.get(&job).and_then(Weak::upgrade).unwrap_or_default();
        jobs.insert(job, Arc::downgrade(&usage));
        Arc::new(MemoryBudget { limit: self.limit, worker: Arc::clone(&self.worker), job: usage })
    }

    /// Changes a counter of the job and of the worker by the difference of two amounts.
    fn book(&self, counter: fn(&MemoryUsage) -> &AtomicUsize, before: usize, after: usize) {
        for usage in [&*self.job, &self.worker.total] {
            counter(usage).fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }

    /// How many other jobs hold more than so many bytes, by some measure.
    fn count_others_above(&self, bytes: usize, measure: fn(&MemoryUsage) -> usize) -> usize {
        let jobs = self.worker.jobs.lock();
        let others = jobs.values().filter_map(Weak::upgrade).filter(|usage| !Arc::ptr_eq(usage, &self.job));
        others.filter(|usage| measure(usage) > bytes).count()
    }

    /// Whether the job has to give way when memory is short.
    pub fn is_borrower(&self) -> bool {
        let own = self.job.bytes();
        let count_above = |bytes| self.count_others_above(bytes, MemoryUsage::bytes);
        count_above(own) == 0 || own > self.limit / (1 + count_above(SPILL_BYTES_MIN))
    }

    fn is_far_exceeded_by(&self, bytes: usize) -> bool {
        bytes / FAR_OVER_PERCENT > self.limit / 100
    }

    /// A budget that is never exceeded.
    pub fn unlimited() -> Arc<Self> {
        MemoryBudget::new(usize::MAX)
    }

    /// What may be held. **Units**: bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// What is held. **Units**: bytes.
    pub fn used(&self) -> usize {
        self.worker.total.used.load(Relaxed) + self.beside_tasks()
    }

    /// What the job holds, without reservations. **Units**: bytes.
    pub fn job_bytes(&self) -> usize {
        self.job.bytes()
    }

    /// The part of that which is the state of its tasks. **Units**: bytes.
    pub fn job_state_bytes(&self) -> usize {
        self.job.state_bytes()
    }

    /// How many tasks of the job hold state, and at least one.
    pub fn job_task_count(&self) -> usize {
        self.job.holders.load(Relaxed).max(1)
    }

    /// Whether the job pays for a lack of memory: its sources pause, or it spills within its fair share.
    pub fn is_slowed(&self) -> bool {
        let is_large = self.job_state_bytes() >= SPILL_BYTES_MIN.max(self.limit / SPILL_PART_MIN);
        self.pause().is_some() || is_large && self.is_far_exceeded_by(self.filled())
    }

    /// Whether the tasks hold less than half of what the limit leaves to them.
    pub fn is_half_free(&self) -> bool {
        self.worker.total.used.load(Relaxed) < self.limit.saturating_sub(self.beside_tasks()) / 2
    }

    /// What no task can free: copies for checkpoints, state that they read, buffered output, reservations.
    fn beside_tasks(&self) -> usize {
        self.on_its_way_out() + self.worker.reserved.load(Relaxed).min(self.limit / RESERVED_PART)
    }

    fn on_its_way_out(&self) -> usize {
        self.worker.total.frozen.load(Relaxed)
            + self.worker.copied.get()
            + self.worker.total.buffered.load(Relaxed)
    }

    /// What is held without reservations: they may be empty, and no pause frees them.
    pub fn filled(&self) -> usize {
        self.worker.total.used.load(Relaxed) + self.on_its_way_out()
    }

    /// How long a source of the job waits before it reads its next batch.
    pub fn pause(&self) -> Option<Duration> {
        pause(self.filled(), self.limit).filter(|_| self.is_borrower())
    }

    /// A share of the budget for one task, at first empty.
    pub fn share(self: &Arc<Self>) -> MemoryShare {
        MemoryShare { budget: Arc::clone(self), own: 0, unspillable: 0, result: 0 }
    }

    /// A part of the budget for one output buffer, at first empty.
    pub fn buffer(self: &Arc<Self>) -> BufferShare {
        BufferShare { budget: Arc::clone(self), bytes: 0 }
    }

    /// Sets memory aside for a client that does not tell what it holds, and has to be given a limit when it
    /// is made. The more there are, the less each gets, down to the least that it asks for.
    ///
    /// **Units**: bytes.
    pub fn reserve(self: &Arc<Self>, wanted: RangeInclusive<usize>) -> Reservation {
        let left = (self.limit / RESERVED_PART).saturating_sub(self.worker.reserved.load(Relaxed));
        let bytes = (left / RESERVATION_PART).min(*wanted.end()).max(*wanted.start());
        self.worker.reserved.fetch_add(bytes, Relaxed);
        Reservation { budget: Arc::clone(self), bytes }
    }
}

/// Memory that counts as used until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl Reservation {
    /// What its owner may hold. **Units**: bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.worker.reserved.fetch_sub(self.bytes, Relaxed);
    }
}

/// What one output buffer holds of a budget, until this is dropped. Tasks spill earlier and sources slow down
/// for it, but nobody is asked to free it: it empties by itself as fast as the outside system takes it.
#[derive(Debug)]
pub struct BufferShare {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl BufferShare {
    /// The buffer holds this much now. **Units**: bytes.
    pub fn set(&mut self, bytes: usize) {
        self.budget.book(|usage| &usage.buffered, self.bytes, bytes);
        self.bytes = bytes;
    }
}

impl Drop for BufferShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// State that was copied for checkpoints and waits for being written. Clones count together.
#[derive(Clone, Debug, Default)]
pub struct CopiedBytes {
    total: Arc<AtomicUsize>,
    of_job: Arc<AtomicUsize>,
}

impl CopiedBytes {
    /// The same, whose copies also count in the account of a job.
    pub fn charged_to(&self, budget: &MemoryBudget) -> CopiedBytes {
        CopiedBytes { total: Arc::clone(&self.total), of_job: Arc::clone(&budget.job.copied) }
    }

    /// Counts a copy until the result is dropped.
    pub fn add(&self, bytes: usize) -> CopiedShare {
        self.total.fetch_add(bytes, Relaxed);
        self.of_job.fetch_add(bytes, Relaxed);
        CopiedShare { counted: self.clone(), bytes }
    }

    /// All copies there are. **Units**: bytes.
    pub fn get(&self) -> usize {
        self.total.load(Relaxed)
    }
}

/// One copy of state for a checkpoint.
#[derive(Debug)]
pub struct CopiedShare {
    counted: CopiedBytes,
    bytes: usize,
}

impl CopiedShare {
    /// **Units**: bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for CopiedShare {
    fn drop(&mut self) {
        self.counted.total.fetch_sub(self.bytes, Relaxed);
        self.counted.of_job.fetch_sub(self.bytes, Relaxed);
    }
}

/// What one task holds of a budget, until this is dropped.
#[derive(Debug)]
pub struct MemoryShare {
    budget: Arc<MemoryBudget>,
    own: usize,
    unspillable: usize,
    result: usize,
}

impl MemoryShare {
    /// The task holds this much now. **Units**: bytes.
    pub fn set(&mut self, bytes: usize) {
        self.budget.book(|usage| &usage.used, self.own, bytes);
        self.budget.book(|usage| &usage.holders, usize::from(self.own > 0), usize::from(bytes > 0));
        self.own = bytes;
        self.set_unspillable(self.unspillable.min(bytes));
    }

    /// The task has put on disk what it can: all that it holds now had to stay.
    pub fn has_spilled(&mut self) {
        self.set_unspillable(self.own);
    }

    fn set_unspillable(&mut self, bytes: usize) {
        self.budget.book(|usage| &usage.unspillable, self.unspillable, bytes);
        self.unspillable = bytes;
    }

    /// Whether spills have left more than half of the worker's limit in memory, and this job has a large part
    /// of the memory.
    pub fn is_much_unspillable(&self) -> bool {
        self.budget.worker.total.unspillable.load(Relaxed) > self.budget.limit / 2
            && self.budget.is_borrower()
    }

    /// Whether the state of the task's job alone is far above the worker's limit.
    pub fn is_job_far_over_limit(&self) -> bool {
        self.budget.is_far_exceeded_by(self.budget.job_state_bytes())
    }

    /// The task emits results of this size now. **Units**: bytes.
    pub fn set_result(&mut self, bytes: usize) {
        self.budget.book(|usage| &usage.results, self.result, bytes);
        self.result = bytes;
    }

    /// The results of all tasks of its job. **Units**: bytes.
    pub fn job_result_bytes(&self) -> usize {
        self.budget.job.results.load(Relaxed)
    }

    /// Whether no other job needs more memory for its state and the copies of its results.
    pub fn is_job_largest(&self) -> bool {
        self.budget.count_others_above(self.budget.job.peak_bytes(), MemoryUsage::peak_bytes) == 0
    }

    /// Whether the state of all jobs is far above the worker's limit, and the task's job is the largest.
    /// Several jobs can have the worker killed before one of them is that large alone. Once one is, only
    /// state counts, so that the results of a neighbour do not shield it.
    pub fn is_job_to_blame(&self) -> bool {
        let budget = &self.budget;
        let far_over_bytes = (budget.limit / 100).saturating_mul(FAR_OVER_PERCENT);
        if budget.count_others_above(far_over_bytes, MemoryUsage::state_bytes) > 0 {
            return budget.count_others_above(budget.job_state_bytes(), MemoryUsage::state_bytes) == 0;
        }
        self.is_job_far_over_limit()
            || budget.is_far_exceeded_by(budget.worker.total.state_bytes()) && self.is_job_largest()
    }

    /// Whether the task holds enough to be asked to spill.
    pub fn may_have_to_spill(&self) -> bool {
        self.own >= SPILL_BYTES_MIN
    }

    /// What the task holds. **Units**: bytes.
    pub fn bytes(&self) -> usize {
        self.own
    }

    /// What its job holds, also in checkpoints. **Units**: bytes.
    pub fn job_bytes(&self) -> usize {
        self.budget.job_bytes()
    }

    /// What a checkpoint of the task reads: all it holds now.
    pub fn frozen(&self) -> FrozenShare {
        FrozenShare { budget: Arc::clone(&self.budget), most: self.own, left: AtomicUsize::new(0) }
    }

    /// How long a source of its job waits before its next batch.
    pub fn pause(&self) -> Option<Duration> {
        self.budget.pause()
    }

    /// Whether the worker holds more than its limit.
    pub fn is_exceeded(&self) -> bool {
        self.budget.used() > self.budget.limit
    }

    /// Whether this task is to put state on disk now.
    pub fn must_spill(&self) -> bool {
        let budget = &self.budget;
        let total = &budget.worker.total;
        let limit = budget.limit.saturating_sub(budget.beside_tasks()).max(budget.limit / SPILL_PART_MIN);
        let is_large = self.own >= budget.limit / SPILL_PART_MIN;
        let is_worth_it = total.frozen.load(Relaxed) == 0 || is_large;
        let is_far_over = budget.is_far_exceeded_by(budget.filled());
        let of_job = budget.job.used.load(Relaxed);
        let left_to_job = limit.saturating_sub(total.used.load(Relaxed).saturating_sub(of_job));
        is_worth_it
            && must_spill(self.own, of_job, left_to_job, budget.job.holders.load(Relaxed))
            && (is_large && is_far_over || budget.is_borrower())
    }

    /// As [`MemoryShare::must_spill`], for a task that restores. It cannot count on those with more state:
    /// they may be done and wait for the start. And no source slows it down. Tasks once grew until each held
    /// as much as the first, which had the whole budget.
    pub fn must_spill_restoring(&self) -> bool {
        let least = SPILL_BYTES_MIN.max(self.budget.limit / SPILL_PART_MIN);
        self.must_spill() || self.is_exceeded() && self.own >= least
    }
}

/// State that a checkpoint reads. It counts once while the task holds it too. What leaves the task counts
/// here, until this is dropped.
#[derive(Debug)]
pub struct FrozenShare {
    budget: Arc<MemoryBudget>,
    most: usize,
    left: AtomicUsize,
}

impl FrozenShare {
    /// The task holds this much less than before. Only one task calls this. **Units**: bytes.
    pub fn task_released(&self, bytes: usize) {
        let left = self.left.load(Relaxed);
        let more = bytes.min(self.most - left);
        self.left.store(left + more, Relaxed);
        self.budget.book(|usage| &usage.frozen, left, left + more);
    }
}

impl Drop for FrozenShare {
    fn drop(&mut self) {
        self.budget.book(|usage| &usage.frozen, self.left.load(Relaxed), 0);
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.set(0);
        self.set_result(0);
    }
}

/// Whether a task that holds `own` of `used` bytes puts state on disk. `holders` tasks hold some.
pub fn must_spill(own: usize, used: usize, limit: usize, holders: usize) -> bool {
    used > limit && own >= SPILL_BYTES_MIN && own as u128 * holders.max(1) as u128 >= used as u128
}

/// How long a source waits before each batch. Up to a tenth above the limit it does not wait; from there on
/// the pause doubles with every twentieth. Memory then hardly grows. The pause has an end, because watermarks
/// must still come: they are what empties windows.
pub fn pause(used: usize, limit: usize) -> Option<Duration> {
    let percent = (used as u128 * 100 / limit.max(1) as u128) as usize;
    let steps = percent.checked_sub(SLOW_PERCENT)? / 5;
    Some(Duration::from_millis(1 << steps.min(10)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn results_of_a_neighbour_do_not_shield_state_that_is_too_large_alone() {
        let budget = MemoryBudget::new(100 << 20);
        let [mut holder, mut emitter] = [1, 2].map(|job| budget.of_job(JobId(job)).share());
        emitter.set(20 << 20);
        emitter.set_result(40 << 20);
        let blamed = [110, 130].map(|mib| {
            holder.set(mib << 20);
            [holder.is_job_to_blame(), emitter.is_job_to_blame()]
        });
        assert_eq!(blamed, [[false, true], [true, false]]);
    }

    #[test]
    fn task_that_restores_does_not_wait_for_a_larger_one_to_spill() {
        let budget = MemoryBudget::new(100 << 20);
        let (mut done, mut restoring) = (budget.share(), budget.share());
        done.set(90 << 20);
        let first_spill_mib = (1..100).find(|mib| {
            restoring.set(mib << 20);
            restoring.must_spill_restoring()
        });
        assert_eq!(first_spill_mib, Some(11));
    }

    #[test]
    fn state_is_unspillable_from_a_spill_until_it_leaves() {
        let budget = MemoryBudget::new(100);
        let mut tasks = [budget.share(), budget.share()];
        tasks.iter_mut().for_each(|task| task.set(30));
        assert!(!tasks[0].is_much_unspillable());
        tasks.iter_mut().for_each(MemoryShare::has_spilled);
        assert!(tasks[0].is_much_unspillable());
        [20, 60].into_iter().for_each(|bytes| tasks[1].set(bytes));
        assert!(!tasks[0].is_much_unspillable());
        drop(tasks);
        assert_eq!(budget.worker.total.unspillable.load(Relaxed), 0);
    }

    #[test]
    fn reservations_make_state_spill_earlier_and_slow_no_source() {
        let budget = MemoryBudget::new(100 << 20);
        let (_reserved, mut state) = (budget.reserve(50 << 20..=50 << 20), budget.share());
        state.set(100 << 20);
        assert_eq!((state.must_spill(), state.pause()), (true, None));
        state.set(110 << 20);
        assert!(state.pause().is_some());
    }

    #[test]
    fn only_jobs_above_their_share_spill_and_pause() {
        let budget = MemoryBudget::new(100 << 20);
        let mut tasks = [1, 1, 1, 2, 3].map(|job| budget.of_job(JobId(job)).share());
        let mut hold = |amounts_mib: [usize; 5]| {
            tasks.iter_mut().zip(amounts_mib).for_each(|(task, mib)| task.set(mib << 20));
            tasks.each_ref().map(|task| match (task.must_spill(), task.pause().is_some()) {
                (true, true) => "both",
                (true, false) => "spills",
                (false, true) => "pauses",
                (false, false) => "",
            })
        };
        assert_eq!(hold([30, 30, 30, 5, 0]), [""; 5]);
        assert_eq!(hold([30, 30, 15, 40, 0]), ["both", "both", "pauses", "", ""]);
        assert_eq!(hold([60, 0, 0, 55, 0]), ["both", "pauses", "pauses", "both", ""]);
        assert_eq!(hold([170, 0, 0, 20, 2]), ["both", "pauses", "pauses", "spills", ""]);
    }

    #[test]
    fn largest_job_is_to_blame_when_several_exceed_the_limit_together() {
        let budget = MemoryBudget::new(100 << 20);
        let jobs = [1, 2, 3, 4].map(|job| budget.of_job(JobId(job)));
        let mut tasks = jobs.each_ref().map(|job| job.share());
        tasks.iter_mut().zip([80, 90, 10, 1]).for_each(|(task, mib)| task.set(mib << 20));
        assert_eq!(tasks.each_ref().map(MemoryShare::is_job_to_blame), [false, true, false, false]);
        assert_eq!(jobs.each_ref().map(|job| job.is_slowed()), [true, true, true, false]);
        tasks[0].set(0);
        assert!(!tasks[1].is_job_to_blame() && !jobs[1].is_slowed());
    }

    #[test]
    fn copies_of_huge_results_count_for_the_blame_until_their_tasks_end() {
        let budget = MemoryBudget::new(100 << 20);
        let mut neighbour = budget.of_job(JobId(1)).share();
        neighbour.set(110 << 20);
        let mut small = budget.of_job(JobId(3)).share();
        small.set(20 << 20);
        let mut emitters = [2, 2].map(|job| budget.of_job(JobId(job)).share());
        for emitter in &mut emitters {
            assert!(neighbour.is_job_to_blame());
            emitter.set(10 << 20);
            emitter.set_result(20 << 20);
        }
        assert!(!neighbour.is_job_to_blame() && emitters[0].is_job_to_blame());
        let [ended, running] = emitters;
        drop(ended);
        assert_eq!((neighbour.is_job_to_blame(), running.job_result_bytes()), (true, 20 << 20));
    }

    proptest! {
        #[test]
        fn over_the_limit_some_task_spills_and_below_it_none(
            held in prop::collection::vec(0usize..64 << 20, 1..12), limit in 0usize..256 << 20,
        ) {
            let budget = MemoryBudget::new(limit);
            let mut shares: Vec<_> = held.iter().map(|_| budget.share()).collect();
            shares.iter_mut().zip(&held).for_each(|(share, bytes)| share.set(*bytes));
            let used: usize = held.iter().sum();
            prop_assert_eq!(budget.used(), used);
            let spilling = shares.iter().filter(|share| share.must_spill()).count();
            let is_worth_it = held.iter().any(|bytes| *bytes >= SPILL_BYTES_MIN);
            prop_assert_eq!(spilling > 0, used > limit && is_worth_it);
            drop(shares);
            prop_assert_eq!((budget.used(), budget.worker.total.holders.load(Relaxed)), (0, 0));
        }

        /// State that leaves a task while a checkpoint reads it counts exactly once until it is written.
        #[test]
        fn state_that_a_checkpoint_holds_counts_once(
            own in 0usize..64 << 20,
            later in prop::collection::vec(0usize..64 << 20, 0..6),
            limit in 0usize..64 << 20,
        ) {
            let budget = MemoryBudget::new(limit);
            let mut share = budget.share();
            share.set(own);
            let frozen = share.frozen();
            let (mut before, mut left) = (own, 0);
            for bytes in later {
                frozen.task_released(before.saturating_sub(bytes));
                share.set(bytes);
                left = (left + before.saturating_sub(bytes)).min(own);
                before = bytes;
                prop_assert_eq!(budget.used(), bytes + left);
                prop_assert_eq!(
                    share.must_spill(),
                    bytes > limit.saturating_sub(left).max(limit / SPILL_PART_MIN)
                        && bytes >= SPILL_BYTES_MIN
                        && (left == 0 || bytes >= limit / SPILL_PART_MIN)
                );
            }
            drop(frozen);
            prop_assert_eq!(budget.used(), before);
        }

        /// Sinks buffered 64 MiB each beside the budget: a worker with many of them was killed for its
        /// memory.
        #[test]
        fn buffered_output_leaves_less_memory_to_state(
            state in 0usize..64 << 20,
            buffers in prop::collection::vec(0usize..64 << 20, 0..6),
            limit in 0usize..256 << 20,
        ) {
            let budget = MemoryBudget::new(limit);
            let mut share = budget.share();
            share.set(state);
            let mut held: Vec<_> = buffers.iter().map(|_| budget.buffer()).collect();
            for round in 0..2 {
                held.iter_mut().zip(&buffers).for_each(|(buffer, bytes)| buffer.set(bytes / (round + 1)));
                let buffered: usize = buffers.iter().map(|bytes| bytes / (round + 1)).sum();
                prop_assert_eq!(budget.used(), state + buffered);
                let left = limit.saturating_sub(buffered).max(limit / SPILL_PART_MIN);
                prop_assert_eq!(share.must_spill(), state > left && state >= SPILL_BYTES_MIN);
            }
            drop(held);
            prop_assert_eq!(budget.used(), state);
        }

        #[test]
        fn reservations_share_half_of_the_budget_and_never_slow_sources_by_themselves(
            count in 1usize..100,
            least in 0usize..8 << 20,
            limit in 1usize..1 << 30,
        ) {
            let budget = MemoryBudget::new(limit);
            let held: Vec<Reservation> = (0..count).map(|_| budget.reserve(least..=32 << 20)).collect();
            prop_assert!(held.iter().all(|one| (least..=32 << 20).contains(&one.bytes())));
            let above_least = held.iter().map(Reservation::bytes).filter(|bytes| *bytes > least);
            prop_assert!(above_least.sum::<usize>() <= limit / 2);
            let all: usize = held.iter().map(Reservation::bytes).sum();
            prop_assert_eq!((budget.used(), budget.pause()), (all.min(limit / 2), None));
            drop(held);
            prop_assert_eq!(budget.used(), 0);
        }

        /// Copies for checkpoints make tasks spill like state of their own.
        #[test]
        fn copies_for_checkpoints_count(copies in prop::collection::vec(0usize..64 << 20, 0..6)) {
            let (limit, counter) = (64 << 20, CopiedBytes::default());
            let budget = MemoryBudget::with_copies(limit, counter.clone());
            let mut share = budget.share();
            share.set(limit / 2);
            let held: Vec<CopiedShare> = copies.iter().map(|bytes| counter.add(*bytes)).collect();
            let used = limit / 2 + copies.iter().sum::<usize>();
            prop_assert_eq!((budget.used(), share.must_spill()), (used, used > limit));
            drop(held);
            prop_assert_eq!(budget.used(), limit / 2);
        }

        #[test]
        fn sources_slow_down_the_more_the_further_the_budget_is_exceeded(
            used in 0usize..1 << 30,
            more in 0usize..1 << 30,
        ) {
            let limit = 100 << 20;
            prop_assert!(pause(used, limit) <= pause(used + more, limit));
            prop_assert_eq!(pause(used, limit).is_some(), used * 100 / limit >= SLOW_PERCENT);
            prop_assert!(pause(used + more, limit) <= Some(Duration::from_secs(2)));
        }
    }
}
