//! Which workers are slow? Pure: the master of a job passes what its tasks report anyway, and tells the
//! cluster the answer as an incident. It knows nothing of cordons.
//!
//! Heartbeats have threads of their own. So a worker with a throttled processor or a slow link to the
//! checkpoint store answers in time, and holds its jobs up for ever. It shows beside other subtasks of the
//! same vertex: they do as much in a fraction of the time. A hot key is more work and not slower work, and
//! waiting for others does not count at all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::{VertexId, WorkerId};
use weir_proto::v1::{CheckpointStats, TaskMetrics};

use crate::states::TaskKey;

/// Tasks are compared over this time.
pub(super) const PERIOD: Duration = Duration::from_secs(30);
/// After this time without a slow subtask a vertex can speak against any worker again.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10 * 60);
/// A slow task needs more than this multiple of the time of others. Healthy machines differ by less.
const SLOWER_BY: u128 = 4;
/// A task is compared with this many subtasks that follow it, so that the work is linear in the parallelism.
const SIBLINGS_MAX: usize = 64;
/// A checkpoint counts as so many bytes more, one object: small ones take the latency of the store.
const CHECKPOINT_BYTES: u64 = 32 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Work {
    Rows,
    Checkpoints,
}

#[derive(Clone, Copy, Debug, Default)]
struct Effort {
    time_ms: u64,
    /// Rows or bytes.
    amount: u64,
}

impl Effort {
    /// Whether this is at least half as much work as `other`, done much faster.
    fn outpaces(self, other: Effort) -> bool {
        let product = |time_ms: u64, amount: u64| u128::from(time_ms) * u128::from(amount);
        self.amount >= other.amount / 2
            && product(other.time_ms, self.amount) / SLOWER_BY > product(self.time_ms, other.amount)
    }
}

/// How fast the tasks of one job work.
#[derive(Debug, Default)]
pub struct Pace {
    period_began_at: Option<Duration>,
    /// The counters at the last report.
    reported: BTreeMap<TaskKey, Effort>,
    efforts: BTreeMap<(Work, TaskKey), Effort>,
    /// The home of the worker that a vertex has last spoken against, and when it was last slow anywhere. If
    /// it has left that worker and is slow again, that is due to its rows, and the job must not go from one
    /// worker to the next. Not by subtask: a restart gives an expensive split to another one.
    blamed: BTreeMap<VertexId, (String, Duration)>,
}

impl Pace {
    /// Tasks are deployed: counters begin anew, maybe on other workers.
    pub fn tasks_begin(&mut self) {
        *self = Pace { blamed: std::mem::take(&mut self.blamed), ..Pace::default() };
    }

    /// A running task has reported its counters.
    pub fn counted(&mut self, task: TaskKey, metrics: &TaskMetrics) {
        let Some(head) = metrics.operators.first() else { return };
        // A source has no input.
        let amount = if head.records_in > 0 { head.records_in } else { head.records_out };
        if let Some(before) = self.reported.insert(task, Effort { time_ms: metrics.busy_ms, amount }) {
            let time_ms = metrics.busy_ms.saturating_sub(before.time_ms);
            self.add((Work::Rows, task), time_ms, amount.saturating_sub(before.amount));
        }
    }

    /// A task has written its part of a checkpoint.
    pub fn wrote(&mut self, task: TaskKey, stats: &CheckpointStats) {
        let time_ms = stats.write_us.saturating_add(stats.upload_us) / 1000;
        // A task without new state says nothing about the store.
        if stats.new_bytes > 0 {
            self.add((Work::Checkpoints, task), time_ms, stats.new_bytes.saturating_add(CHECKPOINT_BYTES));
        }
    }

    fn add(&mut self, of: (Work, TaskKey), time_ms: u64, amount: u64) {
        let sum = self.efforts.entry(of).or_default();
        (sum.time_ms, sum.amount) = (sum.time_ms.saturating_add(time_ms), sum.amount.saturating_add(amount));
    }

    /// At the end of each period: the workers on which a task has spent half of it on work that most subtasks
    /// elsewhere do much faster; one for each vertex. `home` names what stays of a worker when its process is
    /// started again.
    pub fn slow_workers(
        &mut self,
        placement: &BTreeMap<TaskKey, WorkerId>,
        home: impl Fn(&WorkerId) -> Option<String>,
        now: Duration,
    ) -> BTreeSet<WorkerId> {
        let period = now.saturating_sub(*self.period_began_at.get_or_insert(now));
        let mut slow = BTreeSet::new();
        if period < PERIOD {
            return slow;
        }
        self.period_began_at = Some(now);
        self.blamed.retain(|_, (_, last_at)| now.saturating_sub(*last_at) < FORGOTTEN_AFTER);
        for (vertex, workers) in self.outpaced(placement, period) {
            let homes: BTreeMap<String, &WorkerId> =
                workers.into_iter().filter_map(|worker| Some((home(worker)?, worker))).collect();
            let Some(first) = homes.keys().next() else { continue };
            let (blamed, last_at) = self.blamed.entry(vertex).or_insert_with(|| (first.clone(), now));
            *last_at = now;
            let mut tasks = placement.iter().filter(|(task, _)| task.vertex == vertex);
            let has_stayed = tasks.any(|(_, worker)| home(worker).as_ref() == Some(blamed));
            if has_stayed && !homes.contains_key(blamed) {
                blamed.clone_from(first);
            }
            slow.extend(homes.get(blamed).copied().cloned());
        }
        slow
    }

    /// Ends a period: for each vertex the workers on which one of its tasks was slow.
    fn outpaced<'a>(
        &mut self,
        placement: &'a BTreeMap<TaskKey, WorkerId>,
        period: Duration,
    ) -> BTreeMap<VertexId, BTreeSet<&'a WorkerId>> {
        let efforts = std::mem::take(&mut self.efforts);
        let mut outpaced: BTreeMap<VertexId, BTreeSet<&WorkerId>> = BTreeMap::new();
        for (&(work, task), own) in &efforts {
            let matters = Duration::from_millis(own.time_ms) >= period / 2;
            let Some(worker) = placement.get(&task).filter(|_| matters) else { continue };
            let subtask = |index| (work, TaskKey::new(task.vertex.0, index));
            let later = efforts.range((work, task)..=subtask(u32::MAX));
            let siblings = later.chain(efforts.range(subtask(0)..(work, task))).take(SIBLINGS_MAX);
            let elsewhere = siblings.filter(|((_, other), _)| placement.get(other) != Some(worker));
            let faster = elsewhere.clone().filter(|(_, other)| other.outpaces(*own)).count();
            if 2 * faster > elsewhere.count() {
                outpaced.entry(task.vertex).or_default().insert(worker);
            }
        }
        outpaced
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weir_proto::v1::OperatorMetrics;

    use super::*;

    /// The workers `a` and `a2` are two processes of one machine.
    fn home(worker: &WorkerId) -> Option<String> {
        worker.0.get(..1).map(str::to_owned)
    }

    /// One period with a subtask on each worker, which needs these milliseconds for this amount.
    fn slow(pace: &mut Pace, work: Work, tasks: &[(&str, u64, u64)]) -> Vec<String> {
        let mut placement = BTreeMap::new();
        pace.tasks_begin();
        for (subtask, &(worker, time_ms, amount)) in (0..).zip(tasks) {
            let task = TaskKey::new(0, subtask);
            placement.insert(task, WorkerId::from(worker));
            if work == Work::Checkpoints {
                let (upload_us, new_bytes) = (time_ms * 1000, amount);
                pace.wrote(task, &CheckpointStats { upload_us, new_bytes, ..CheckpointStats::default() });
                continue;
            }
            for (busy_ms, records_in) in [(7, 7), (7 + time_ms, 7 + amount)] {
                let operators = vec![OperatorMetrics { records_in, ..OperatorMetrics::default() }];
                pace.counted(task, &TaskMetrics { busy_ms, operators, ..TaskMetrics::default() });
            }
        }
        assert!(pace.slow_workers(&placement, home, Duration::ZERO).is_empty());
        pace.slow_workers(&placement, home, PERIOD).into_iter().map(|worker| worker.0).collect()
    }

    #[test]
    fn worker_is_slow_beside_others_unless_the_slowness_moves_with_the_rows() {
        for work in [Work::Rows, Work::Checkpoints] {
            let pace = &mut Pace::default();
            assert!(slow(pace, work, &[("a", 2000, 500), ("b", 20, 500)]).is_empty(), "it holds nobody up");
            assert!(slow(pace, work, &[("a", 20_000, 500), ("a", 20, 500)]).is_empty(), "the same machine");
            assert!(slow(pace, work, &[("a", 20_000, 500), ("b", 0, 0)]).is_empty(), "nothing to compare");
            assert_eq!(slow(pace, work, &[("a", 20_000, 500), ("b", 2000, 500)]), ["a"]);
            assert!(slow(pace, work, &[("c", 20_000, 500), ("b", 2000, 500)]).is_empty(), "its rows");
            let moved = [("b", 2000, 500), ("c", 20_000, 500)];
            assert!(slow(pace, work, &moved).is_empty(), "its split, in another subtask");
            pace.slow_workers(&BTreeMap::new(), home, PERIOD + FORGOTTEN_AFTER);
            assert_eq!(slow(pace, work, &moved), ["c"], "that is long ago");
        }
    }

    #[test]
    fn worker_that_was_slow_once_or_has_a_new_process_spares_none_that_stays_slow() {
        let pace = &mut Pace::default();
        assert_eq!(slow(pace, Work::Rows, &[("a", 20_000, 500), ("b", 2000, 500)]), ["a"]);
        assert_eq!(slow(pace, Work::Rows, &[("a", 2000, 500), ("b", 20_000, 500)]), ["b"]);
        assert_eq!(slow(pace, Work::Rows, &[("a", 2000, 500), ("b2", 20_000, 500)]), ["b2"]);
        let two = [("a", 20_000, 500), ("b2", 20_000, 500), ("c", 2000, 500), ("d", 2000, 500)];
        assert_eq!(slow(pace, Work::Rows, &two), ["b2"], "one at a time");
    }

    proptest! {
        #[test]
        fn no_skew_makes_one_of_similar_machines_slow(
            loads in prop::collection::vec((0..7500u64, 1..=4u64), 4),
        ) {
            let task = |(worker, (rows, cost))| (worker, rows * cost, rows);
            let tasks: Vec<_> = ["a", "b", "c", "d"].into_iter().zip(loads).map(task).collect();
            prop_assert!(slow(&mut Pace::default(), Work::Rows, &tasks).is_empty());
        }
    }
}
