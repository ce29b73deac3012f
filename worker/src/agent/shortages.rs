//! Compares the accounts of a worker's jobs (pure): which jobs are short of memory or disk, who holds it, and
//! which job must leave a full disk.
//!
//! Memory frees itself by spills and pauses, and `task::memory_guard` is its last resort. A disk does not: a
//! job that is slowed down keeps its files. So only a failure makes room for its neighbours.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::{JobId, OperatorUid};
use weir_proto::v1;

use crate::error::{STATE_DISK, TaskError};
use crate::task_key::TaskKey;

/// Every large spill slows its job down for a moment. That is no shortage yet.
const SLOWED_MIN: Duration = Duration::from_secs(5);
/// A task that needs the disk tries it every ten seconds. On a busy worker a try comes much later, and must
/// not begin the wait anew.
const REFUSAL_LASTS: Duration = Duration::from_secs(30);
/// How long a job waits for the disk before the one that fills it fails.
const DISK_WAIT_MAX: Duration = Duration::from_secs(30);

/// What a job holds of one resource.
#[derive(Clone, Debug, Default)]
pub(super) struct Holding {
    pub(super) bytes: u64,
    /// The operator of one task that has the most, after its bytes.
    pub(super) largest: Option<(u64, TaskKey, OperatorUid)>,
}

/// What one job has on this worker, and what it lacks.
#[derive(Clone, Debug, Default)]
pub(super) struct JobAccount {
    pub(super) name: String,
    pub(super) memory: Holding,
    pub(super) disk: Holding,
    /// See [`weir_state::MemoryBudget::is_slowed`].
    pub(super) is_slowed: bool,
    /// When a full disk last refused one of its tasks, monotonic.
    pub(super) refused_at: Option<Duration>,
    /// While it restores, the size of that state. Downloaded files are not in `disk` yet.
    pub(super) restored_bytes: Option<u64>,
}

impl JobAccount {
    fn lacks_disk(&self, now: Duration) -> bool {
        self.refused_at.is_some_and(|at| now < at + REFUSAL_LASTS)
    }
}

pub(super) type JobAccounts = BTreeMap<JobId, JobAccount>;

/// A task that must fail, because its job fills the disk.
#[derive(Debug)]
pub(super) struct Eviction {
    pub(super) job: JobId,
    pub(super) task: TaskKey,
    pub(super) error: TaskError,
}

/// Since when the jobs of a worker have been short of something.
#[derive(Debug, Default)]
pub(super) struct Shortages {
    slowed_since: BTreeMap<JobId, Duration>,
    starved_since: Option<Duration>,
}

impl Shortages {
    /// What the next heartbeat says, and who must fail. `is_mostly_state` tells whether spilled state is
    /// what fills the disk.
    pub(super) fn look(
        &mut self,
        jobs: &JobAccounts,
        is_mostly_state: impl FnOnce() -> bool,
        now: Duration,
    ) -> (Vec<v1::Shortage>, Option<Eviction>) {
        let since = |job: &JobId| self.slowed_since.get(job).copied().unwrap_or(now);
        self.slowed_since =
            jobs.iter().filter(|(_, account)| account.is_slowed).map(|(job, _)| (*job, since(job))).collect();
        let is_filled = jobs.values().any(|account| account.lacks_disk(now)) && is_mostly_state();
        let largest = jobs.iter().max_by_key(|(_, account)| account.disk.bytes);
        let disk_holder = largest.filter(|(_, account)| is_filled && account.disk.bytes > 0);
        let memory_holder = jobs.iter().max_by_key(|(_, account)| account.memory.bytes);
        let mut shortages = Vec::new();
        for (job, account) in jobs {
            // A full disk comes first, since it is why state stays in memory.
            if account.lacks_disk(now) || disk_holder.is_some_and(|(holder, _)| holder == job) {
                shortages.push(shortage(*job, true, disk_holder));
            } else if self.slowed_since.get(job).is_some_and(|since| now >= *since + SLOWED_MIN) {
                shortages.push(shortage(*job, false, memory_holder));
            }
        }
        (shortages, self.evict(jobs, disk_holder, now))
    }

    fn evict(
        &mut self,
        jobs: &JobAccounts,
        holder: Option<(&JobId, &JobAccount)>,
        now: Duration,
    ) -> Option<Eviction> {
        let starved_since = self.starved_since.take();
        let (job, holder) = holder?;
        let is_waiting = |account: &&JobAccount| {
            let bytes = account.disk.bytes + account.restored_bytes.unwrap_or(0);
            account.lacks_disk(now) && bytes < holder.disk.bytes / 2
        };
        let mut waiting = jobs.values().filter(is_waiting).peekable();
        waiting.peek()?;
        let starved_since = starved_since.unwrap_or(now);
        let starved = waiting.filter(|account| account.is_slowed || account.restored_bytes.is_some());
        // Only a new refusal shows that the disk is still full.
        if starved.filter_map(|account| account.refused_at).max() < Some(starved_since + DISK_WAIT_MAX) {
            self.starved_since = Some(starved_since);
            return None;
        }
        let (bytes, task, operator) = holder.disk.largest.clone()?;
        let message = format!(
            "the worker's disk is full, and a smaller job waits for it. The job '{}' has {} MiB there, and a \
             subtask of '{operator}' {} MiB: give the workers larger disks, or bound that state",
            holder.name,
            holder.disk.bytes >> 20,
            bytes >> 20
        );
        let error = TaskError::external(STATE_DISK, message);
        let error = TaskError { operator: Some(operator), is_final: true, ..error };
        Some(Eviction { job: *job, task, error })
    }
}

fn shortage(job: JobId, is_disk: bool, holder: Option<(&JobId, &JobAccount)>) -> v1::Shortage {
    let holder = holder.map(|(holder, account)| {
        let held = if is_disk { &account.disk } else { &account.memory };
        v1::ResourceHolder {
            job_id: holder.to_string(),
            job_name: account.name.clone(),
            bytes: held.bytes,
            operator: held.largest.as_ref().map(|(.., operator)| operator.0.clone()).unwrap_or_default(),
        }
    });
    v1::Shortage { job_id: job.to_string(), is_disk, holder }
}

#[cfg(test)]
mod tests {
    use weir_core::{SubtaskIndex, VertexId};

    use super::*;

    const LARGE: JobId = JobId(1);
    const SMALL: JobId = JobId(2);

    /// Two jobs with so many MiB in memory and on disk, and a third without state. The small one is slowed.
    fn jobs(large_mib: u64, small_mib: u64) -> JobAccounts {
        let account = |name: &str, mib: u64| {
            let task = TaskKey { vertex: VertexId(1), subtask: SubtaskIndex(0) };
            let held = Holding { bytes: mib << 20, largest: Some((mib << 20, task, "join".into())) };
            JobAccount { name: name.to_owned(), memory: held.clone(), disk: held, ..JobAccount::default() }
        };
        let small = JobAccount { is_slowed: true, ..account("small", small_mib) };
        [(LARGE, account("large", large_mib)), (SMALL, small), (JobId(3), JobAccount::default())].into()
    }

    /// The disk refuses the small job every ten seconds, up to some second.
    fn first_eviction(mut jobs: JobAccounts, last_refusal_s: u64) -> Option<(u64, Eviction)> {
        let mut shortages = Shortages::default();
        (0..120).find_map(|second| {
            let refused_at = Duration::from_secs(last_refusal_s.min(second / 10 * 10));
            jobs.get_mut(&SMALL).unwrap().refused_at = Some(refused_at);
            Some((second, shortages.look(&jobs, || true, Duration::from_secs(second)).1?))
        })
    }

    #[test]
    fn job_that_stays_slowed_learns_who_holds_the_memory() {
        let mut shortages = Shortages::default();
        let mut jobs = jobs(200, 60);
        let mut look = |second, is_slowed| {
            jobs.get_mut(&SMALL).unwrap().is_slowed = is_slowed;
            shortages.look(&jobs, || false, Duration::from_secs(second)).0
        };
        for (second, is_slowed) in [(0, true), (4, false), (5, true), (9, true)] {
            assert!(look(second, is_slowed).is_empty());
        }
        let holder = v1::ResourceHolder {
            job_id: LARGE.to_string(),
            job_name: "large".to_owned(),
            bytes: 200 << 20,
            operator: "join".to_owned(),
        };
        let expected = v1::Shortage { job_id: SMALL.to_string(), is_disk: false, holder: Some(holder) };
        assert_eq!(look(10, true), [expected]);
    }

    #[test]
    fn full_disk_is_told_to_who_waits_for_it_and_who_fills_it() {
        let told = |is_mostly_state| {
            let mut jobs = jobs(800, 1);
            jobs.get_mut(&SMALL).unwrap().refused_at = Some(Duration::ZERO);
            let (shortages, _) = Shortages::default().look(&jobs, || is_mostly_state, Duration::ZERO);
            assert!(shortages.iter().all(|shortage| shortage.is_disk));
            Vec::from_iter(shortages.into_iter().map(|of| (of.job_id, of.holder.map(|holder| holder.job_id))))
        };
        assert_eq!(told(true), [LARGE, SMALL].map(|job| (job.to_string(), Some(LARGE.to_string()))));
        assert_eq!(told(false), [(SMALL.to_string(), None)]);
    }

    #[test]
    fn job_that_fills_the_disk_fails_when_a_smaller_one_has_waited_for_long() {
        let (second, Eviction { job, error, .. }) = first_eviction(jobs(800, 100), 120).unwrap();
        assert_eq!((second, job, error.code, error.is_final), (30, LARGE, STATE_DISK, true));
        assert_eq!(error.operator, Some("join".into()));
        assert!(error.to_string().contains("The job 'large' has 800 MiB"), "{error}");
    }

    #[test]
    fn late_tries_of_a_busy_job_are_one_wait() {
        let mut shortages = Shortages::default();
        let mut jobs = jobs(800, 100);
        let evicted_at = (0..120_u64).find(|second| {
            jobs.get_mut(&SMALL).unwrap().refused_at = Some(Duration::from_secs(second / 25 * 25));
            shortages.look(&jobs, || true, Duration::from_secs(*second)).1.is_some()
        });
        assert_eq!(evicted_at, Some(50));
    }

    #[test]
    fn no_job_fails_for_a_disk_that_it_does_not_keep_from_a_smaller_one() {
        assert!(first_eviction(jobs(800, 100), 20).is_none(), "somebody has made room");
        assert!(first_eviction(jobs(500, 400), 120).is_none(), "both have about their share");
        assert!(first_eviction(jobs(100, 800), 120).is_none(), "the largest job waits itself");
    }

    #[test]
    fn job_with_enough_memory_gets_room_only_for_a_small_restore() {
        let is_evicted = [None, Some(100 << 20), Some(400 << 20)].map(|restored_bytes| {
            let mut jobs = jobs(800, 0);
            jobs.insert(SMALL, JobAccount { restored_bytes, ..JobAccount::default() });
            first_eviction(jobs, 120).is_some()
        });
        assert_eq!(is_evicted, [false, true, false]);
    }
}
