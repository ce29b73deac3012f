//! Adds up what the tasks of each job hold on this worker, and carries out what `shortages` concludes.

use weir_proto::v1;

use super::Attempts;
use crate::agent::shortages::{Eviction, JobAccount, JobAccounts};
use crate::task::TaskCounters;
use crate::task_key::TaskKey;
use crate::{disk, http};

impl Attempts {
    /// The jobs that are short of memory or disk. Also fails one that keeps the disk from others, and updates
    /// `/metrics`.
    pub(crate) fn settle_accounts(&mut self) -> Vec<v1::Shortage> {
        let jobs = self.accounts();
        jobs.iter().for_each(|(job, of)| http::record_job_memory(*job, &of.name, of.memory.bytes));
        let state_bytes = || self.worker.environment.stores.size_bytes();
        let is_mostly_state =
            || disk::size_bytes(&self.worker.state_directory).is_ok_and(|bytes| state_bytes() > bytes / 2);
        let now = self.worker.environment.clock.monotonic();
        let (shortages, eviction) = self.shortages.look(&jobs, is_mostly_state, now);
        if let Some(Eviction { job, task, error }) = eviction {
            let mut attempts = self.live.iter().rev().filter(|(key, _)| key.job == job).map(|(_, of)| of);
            if let Some(attempt) = attempts.find(|attempt| attempt.cancels.contains_key(&task)) {
                attempt.counters[&task].account.eviction.get_or_init(|| error);
                attempt.cancels[&task].cancel();
            }
        }
        shortages
    }

    fn accounts(&self) -> JobAccounts {
        let mut jobs = JobAccounts::new();
        for (key, attempt) in &self.live {
            for (task, counters) in &attempt.counters {
                if !attempt.cancels[task].is_cancelled() {
                    let named = || JobAccount { name: attempt.plan.name.clone(), ..JobAccount::default() };
                    add_task(jobs.entry(key.job).or_insert_with(named), *task, counters);
                }
            }
        }
        for (job, account) in &mut jobs {
            let budget = self.worker.environment.budget.of_job(*job);
            account.memory.bytes = budget.job_bytes() as u64;
            account.is_slowed = budget.is_slowed();
            // No operator is to blame for what checkpoints and sinks hold.
            if budget.job_state_bytes() < budget.job_bytes() / 2 {
                account.memory.largest = None;
            }
        }
        jobs
    }
}

fn add_task(job: &mut JobAccount, task: TaskKey, counters: &TaskCounters) {
    let in_memory = counters.account.largest_state.lock().clone();
    let in_memory = in_memory.map(|(operator, bytes)| (bytes as u64, task, operator));
    job.memory.largest = job.memory.largest.take().max(in_memory);
    for (operator, disk) in counters.operators.iter().zip(&counters.account.disks) {
        let Some(bytes) = disk.bytes() else { continue };
        job.disk.bytes += bytes;
        job.disk.largest = job.disk.largest.take().max(Some((bytes, task, operator.uid.clone())));
    }
    job.refused_at = job.refused_at.max(*counters.account.refused_at.lock());
    if !counters.has_begun() {
        *job.restored_bytes.get_or_insert(0) += counters.account.restore_bytes.get().unwrap_or(&0);
    }
}
