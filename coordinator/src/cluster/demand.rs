//! What the jobs use and want of the cluster, and how many workers that takes.

use std::collections::BTreeSet;
use std::time::Duration;

use weir_core::{JobId, WorkerId};
use weir_proto::v1::Register;

use super::{Cluster, State};
use crate::schedule::slots::SlotAccess;

/// How long slots are wanted for a change that was refused for lack of them.
const WISH_TIME: Duration = Duration::from_secs(90);

/// What one job uses and wants.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Demand {
    /// Slots that it holds, waits for, or would scale up to.
    pub(crate) slots: u32,
    pub(crate) cores_used: f64,
    pub(crate) cores_wanted: f64,
    /// See [`Cluster::want_slots`]: how many, and until when.
    pub(crate) wish: (u32, Duration),
}

impl Cluster {
    /// A change of a job was refused for lack of slots. Workers are wanted for them, for the next try.
    pub(crate) fn want_slots(&self, job: JobId, slots: u32) {
        if let Some(demand) = self.inner.state.lock().demands.get_mut(&job) {
            demand.wish = (slots, self.inner.clock.monotonic() + WISH_TIME);
        }
    }
}

/// A job's demand counts until this is dropped.
pub(crate) struct DemandEntry {
    cluster: Cluster,
    job: JobId,
    demand: Demand,
}

impl DemandEntry {
    pub(crate) fn new(cluster: Cluster, job: JobId) -> Self {
        DemandEntry { cluster, job, demand: Demand::default() }
    }

    pub(crate) fn set(&mut self, demand: Demand) {
        if std::mem::replace(&mut self.demand, demand) != demand {
            let mut state = self.cluster.inner.state.lock();
            let known = state.demands.entry(self.job).or_default();
            *known = Demand { wish: known.wish, ..demand };
        }
    }

    /// The cores of these workers; `None` if one does not say how many it has.
    pub(crate) fn cores_of(&self, workers: &BTreeSet<&WorkerId>) -> Option<f64> {
        let state = self.cluster.inner.state.lock();
        cores(workers.iter().filter_map(|worker| state.members.get(*worker)).map(|member| &member.register))
    }

    /// The cores that other jobs leave; `None` if a worker does not say how many it has.
    pub(crate) fn cores_available(&self) -> Option<f64> {
        let state = self.cluster.inner.state.lock();
        let open = state.members.iter().filter(|(worker, _)| state.ledger.access(worker) == SlotAccess::Open);
        let used: f64 = state.demands.values().map(|demand| demand.cores_used).sum();
        Some((cores(open.map(|(_, member)| &member.register))? - used + self.demand.cores_used).max(0.0))
    }
}

impl Drop for DemandEntry {
    fn drop(&mut self) {
        self.cluster.inner.state.lock().demands.remove(&self.job);
    }
}

fn cores<'a>(workers: impl Iterator<Item = &'a Register>) -> Option<f64> {
    workers.map(|worker| (worker.cores > 0).then(|| f64::from(worker.cores))).sum()
}

impl State {
    /// How many workers of the average size have the slots and cores for all jobs, plus one to fail over to.
    /// 0 while no worker has shown its size.
    pub(super) fn workers_wanted(&self, now: Duration) -> u32 {
        if self.members.is_empty() {
            return 0;
        }
        let workers = || self.members.values().map(|member| &member.register);
        let needed = |wanted: &dyn Fn(&Demand) -> f64, total: f64| {
            (self.demands.values().map(wanted).sum::<f64>() * self.members.len() as f64 / total).ceil() as u32
        };
        let slots = |of: &Demand| f64::from(of.slots.max(if now < of.wish.1 { of.wish.0 } else { 0 }));
        let for_slots = needed(&slots, workers().map(|of| f64::from(of.slots)).sum());
        let for_cores = cores(workers()).map_or(0, |total| needed(&|demand| demand.cores_wanted, total));
        // These stay, and give no slots.
        let cordoned =
            self.members.keys().filter(|worker| self.ledger.access(worker) == SlotAccess::Cordoned);
        for_slots.max(for_cores).saturating_add(1 + cordoned.count() as u32)
    }
}
