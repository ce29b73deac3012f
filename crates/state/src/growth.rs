//! Tells an operator when to spill within one input. A task spills an operator only between inputs, but one
//! watermark may load all keys, and one call may write any number of entries.

use std::fmt::Display;

use crate::StateStores;

/// Less growth is never worth a spill, however small the steps are. **Units**: bytes.
const GROWN_MIN: usize = 2 << 10;
/// Growth that the budget has not seen may take one part in this many of the free memory: other tables may
/// grow at the same time.
const UNSEEN_PART: usize = 8;

/// How much some state has grown during the current input.
pub struct Growth {
    stores: StateStores,
    grown_min: usize,
    /// The size at the first look after a reset. So what every step needs does not count, and a hot key is
    /// not spilled again and again.
    before: Option<usize>,
    /// What all other state held at the first look within a step. Failed spills do not reset it.
    others: Option<usize>,
    /// The size at the last look.
    bytes: usize,
}

impl Growth {
    /// For state that spills to this store.
    pub fn new(stores: &StateStores) -> Self {
        let grown_min = stores.sizes().bytes_at_once.saturating_mul(2).max(GROWN_MIN);
        Growth { stores: stores.clone(), grown_min, before: None, others: None, bytes: 0 }
    }

    fn grown(&mut self, bytes: usize) -> usize {
        self.bytes = bytes;
        bytes.saturating_sub(*self.before.get_or_insert(bytes))
    }

    fn free(&self) -> Option<usize> {
        self.stores.budget().map(|budget| budget.limit().saturating_sub(budget.used()))
    }

    /// Whether state of this size must spill between two steps, where its task reports to the budget.
    /// Without a budget, memory counts as used up once the state has spilled.
    pub fn must_spill_between_steps(&mut self, bytes: usize, has_spilled: bool) -> bool {
        self.grown(bytes) > self.grown_min && self.free().map_or(has_spilled, |free| free == 0)
    }

    /// Whether state of this size must spill in the middle of a step.
    pub fn must_spill_within_step(&mut self, bytes: usize) -> bool {
        let filled = || self.stores.budget().map_or(0, |budget| budget.filled());
        self.others.get_or_insert_with(|| filled().saturating_sub(bytes));
        let grown = self.grown(bytes);
        grown > self.grown_min && grown > self.free().unwrap_or(0) / UNSEEN_PART
    }

    /// Counts anew after a spill. The input goes on if that has failed: the task reports a full disk when it
    /// has to spill itself.
    ///
    /// **Errors**: that of the spill, once memory is half over its budget, the job is above its share, and no
    /// cache is left on the disk. Slower sources do not slow one input down, so it would grow until the
    /// process is killed.
    pub fn note_spill<E: Display>(&mut self, result: Result<(), E>) -> Result<(), E> {
        let Err(error) = result else {
            self.reset();
            return Ok(());
        };
        self.before = None;
        if !self.stores.free_disk() && self.is_far_over_budget() {
            return Err(error);
        }
        tracing::warn!("state stays in memory: {error}");
        Ok(())
    }

    fn is_far_over_budget(&self) -> bool {
        // The budget has not seen what the current step has added.
        let now = self.others.unwrap_or(0) + self.bytes;
        self.stores.budget().is_some_and(|budget| {
            let half = budget.limit() / 2;
            // The other tasks of the job may grow alike.
            let is_large = self.bytes > half / budget.job_task_count();
            budget.filled().max(now) / 3 > half && (is_large || budget.is_borrower())
        })
    }

    /// Counts anew, because the task has its chance to spill.
    pub fn reset(&mut self) {
        (self.before, self.others) = (None, None);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;
    use crate::MemoryBudget;

    const FULL: Result<(), &str> = Err("the disk is full");

    #[test]
    fn state_spills_only_when_it_has_grown_and_memory_is_short() {
        let budget = MemoryBudget::new(800 << 20);
        let (mut task, stores) = (budget.share(), StateStores::in_memory().with_budget(budget));
        let mut growth = Growth::new(&stores);
        let within = [50, 150, 151].map(|mib| growth.must_spill_within_step(mib << 20));
        assert_eq!(within, [false, false, true]);
        growth.reset();
        task.set(700 << 20);
        assert_eq!([0, 700].map(|mib| growth.must_spill_between_steps(mib << 20, true)), [false; 2]);
        task.set(801 << 20);
        assert!(growth.must_spill_between_steps(700 << 20, false));
        assert_eq!(growth.note_spill(FULL), Ok(()));
        let between = [700, 716, 717].map(|mib| growth.must_spill_between_steps(mib << 20, false));
        assert_eq!(between, [false, false, true]);
    }

    #[test]
    fn growth_that_the_budget_has_seen_counts_once() {
        let budget = MemoryBudget::new(800 << 20);
        let (mut task, stores) = (budget.share(), StateStores::in_memory().with_budget(budget));
        let mut growth = Growth::new(&stores);
        for mib in [200, 700, 1100] {
            task.set(mib << 20);
            growth.must_spill_within_step(mib << 20);
            assert_eq!(growth.note_spill(FULL), Ok(()));
        }
    }

    #[test]
    fn full_disk_fails_no_step_for_the_memory_of_another_job() {
        let budget = MemoryBudget::new(800 << 20);
        let mut neighbour = budget.of_job(weir_core::JobId(1)).share();
        neighbour.set(1300 << 20);
        let mut growth =
            Growth::new(&StateStores::in_memory().with_budget(budget.of_job(weir_core::JobId(2))));
        let results = [100, 401].map(|mib| {
            growth.must_spill_within_step(mib << 20);
            growth.note_spill(FULL)
        });
        assert_eq!(results, [Ok(()), FULL]);
    }

    #[test]
    fn full_disk_fails_a_step_far_over_the_budget_when_no_cache_is_left() {
        let (budget, has_cache) = (MemoryBudget::new(800 << 20), AtomicBool::new(true));
        let mut others = budget.share();
        others.set(1100 << 20);
        let _empty = budget.reserve(400 << 20..=400 << 20);
        let stores = StateStores::in_memory().with_budget(budget);
        let fail_at = |growth: &mut Growth, mib: usize| {
            growth.must_spill_within_step(mib << 20);
            growth.note_spill(FULL)
        };
        let mut growth = Growth::new(&stores);
        assert_eq!([0, 60, 120].map(|mib| fail_at(&mut growth, mib)), [Ok(()), Ok(()), FULL]);
        let mut growth = Growth::new(&stores.with_caches(move || has_cache.swap(false, Relaxed)));
        growth.must_spill_within_step(0);
        assert_eq!([120, 140].map(|mib| fail_at(&mut growth, mib)), [Ok(()), FULL]);
    }
}
