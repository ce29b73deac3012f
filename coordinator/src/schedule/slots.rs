//! Which job holds which slots, and which jobs wait for slots. Pure.
//!
//! Jobs get slots in the order of their requests, with one exception: a job that needs more slots than the
//! whole cluster has does not block others, because it may wait for ever. It gets its slots when enough
//! workers have registered.
//!
//! A worker that is to be emptied is closed first. Then each of its jobs reserves slots elsewhere **before**
//! its tasks are stopped: a job that gave its slots up first could lose them to one that waits. If there are
//! not enough, it keeps those on workers that stay while it waits for the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use weir_core::{JobId, WorkerId};

use super::assign::choose_slots;

/// Slots given to a job: the worker of each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotGrant {
    /// The job.
    pub job: JobId,
    /// Worker of slot 0, 1, ...
    pub slots: Vec<WorkerId>,
}

/// What jobs may do with the slots of a worker. The later, the stricter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum SlotAccess {
    /// They get free ones.
    #[default]
    Open,
    /// They keep those that they have, and get no more.
    Cordoned,
    /// They move away when there are slots for them elsewhere.
    Draining,
    /// They move away, and wait for slots if there are none.
    Leaving,
}

/// A job that finds no slots when workers are emptied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shortage {
    /// The job.
    pub job: JobId,
    /// Slots that it needs.
    pub needed: u32,
    /// Slots that there are for it elsewhere.
    pub room: u32,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shortage { job, needed, room } = self;
        let plural = if *needed == 1 { "" } else { "s" };
        write!(f, "job {job} needs {needed} slot{plural}, and elsewhere {room} can be had")
    }
}

#[derive(Clone, Debug)]
struct WorkerSlots {
    total: u32,
    held: BTreeMap<JobId, u32>,
    /// The sum of `held`, so that a request need not look at every job.
    held_count: u32,
    /// What jobs will hold when they have moved, and what is kept for those that wait after a move.
    reserved: BTreeMap<JobId, u32>,
}

impl WorkerSlots {
    /// Slots for `job`, which gives up its own; for `None`: for a job that has none here.
    fn free(&self, job: Option<JobId>) -> u32 {
        self.free_despite(job, |_| false)
    }

    /// The same, where the reservations of some other jobs do not count.
    fn free_despite(&self, job: Option<JobId>, is_ignored: impl Fn(JobId) -> bool) -> u32 {
        let held = |job: &JobId| self.held.get(job).copied().unwrap_or(0);
        let reserved = self.reserved.iter().filter(|(other, _)| Some(**other) != job && !is_ignored(**other));
        let reserved: u32 = reserved.map(|(other, count)| count.saturating_sub(held(other))).sum();
        // A worker may return with fewer slots than its tasks use.
        self.total.saturating_sub(self.held_count - job.as_ref().map_or(0, held) + reserved)
    }

    /// Slots that a job holds or will hold.
    fn own(&self, job: JobId) -> u32 {
        let of = |slots: &BTreeMap<JobId, u32>| slots.get(&job).copied().unwrap_or(0);
        of(&self.held).max(of(&self.reserved))
    }

    fn forget(&mut self, job: JobId) {
        self.held_count -= self.held.remove(&job).unwrap_or(0);
        self.reserved.remove(&job);
    }
}

/// The slots of a cluster.
#[derive(Clone, Debug, Default)]
pub struct SlotLedger {
    workers: BTreeMap<WorkerId, WorkerSlots>,
    /// Of the workers that are not open, registered or not.
    access: BTreeMap<WorkerId, SlotAccess>,
    /// Workers that are about to leave: they are taken last.
    last: BTreeSet<WorkerId>,
    /// Slots that jobs hold on workers that have not registered yet.
    expected: BTreeMap<WorkerId, BTreeMap<JobId, u32>>,
    waiting: Vec<(JobId, u32)>,
    /// Slots that jobs which wait would like best: their state may still be there.
    preferred: BTreeMap<JobId, BTreeMap<WorkerId, u32>>,
    /// Jobs whose slots stay reserved when they are released, for another attempt or for a successor.
    keeping: BTreeSet<JobId>,
}

impl SlotLedger {
    /// Adds a worker with `total` slots. All are free except those that jobs expect there.
    pub fn add_worker(&mut self, worker: WorkerId, total: u32) -> Vec<SlotGrant> {
        // They stay expected until the job releases them: the worker may register twice before that.
        let held = self.expected.get(&worker).cloned().unwrap_or_default();
        let held_count = held.values().sum();
        self.workers.insert(worker, WorkerSlots { total, held, held_count, reserved: BTreeMap::new() });
        self.serve()
    }

    /// A job has tasks on workers that have not registered yet, and holds these slots there.
    pub fn expect(&mut self, job: JobId, slots: BTreeMap<WorkerId, u32>) {
        for (worker, count) in slots {
            self.expected.entry(worker).or_default().insert(job, count);
        }
    }

    /// The jobs that expect tasks on a worker.
    pub fn expecting(&self, worker: &WorkerId) -> Vec<JobId> {
        self.expected.get(worker).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Removes a worker with its slots. A job that now needs more slots than the cluster has no longer blocks
    /// others.
    pub fn remove_worker(&mut self, worker: &WorkerId) -> Vec<SlotGrant> {
        self.workers.remove(worker);
        self.access.remove(worker);
        self.serve()
    }

    /// A job requests `needed` slots, all together.
    pub fn request(&mut self, job: JobId, needed: u32) -> Vec<SlotGrant> {
        let kept = self.kept_for(job);
        // A job ahead of it might wait for just these slots.
        let place = if kept.is_empty() { self.waiting.len() } else { 0 };
        self.waiting.insert(place, (job, needed));
        if !kept.is_empty() {
            self.prefer(job, kept);
        }
        self.serve()
    }

    /// No other job gets the slots of this one, until [`SlotLedger::keep_no_more`].
    pub fn keep(&mut self, job: JobId) {
        self.keeping.insert(job);
    }

    /// The slots that are kept for an ended job are now kept for its successor.
    pub fn pass_on(&mut self, ended: JobId, successor: JobId) {
        let kept = self.kept_for(ended);
        self.keeping.remove(&ended);
        self.forget(ended);
        self.keep(successor);
        self.reserve(successor, kept);
    }

    /// Other jobs may get the slots that this one has released.
    pub fn keep_no_more(&mut self, job: JobId) -> Vec<SlotGrant> {
        // What a running job has reserved is for its move.
        if self.keeping.remove(&job) && self.held_by(job) == 0 {
            self.workers.values_mut().for_each(|worker| worker.forget(job));
        }
        self.serve()
    }

    fn kept_for(&self, job: JobId) -> BTreeMap<WorkerId, u32> {
        if !self.keeping.contains(&job) {
            return BTreeMap::new();
        }
        let staying = self.workers.iter().filter(|(worker, _)| self.access(worker) <= SlotAccess::Cordoned);
        staying.map(|(worker, slots)| (worker.clone(), slots.own(job))).filter(|(_, own)| *own > 0).collect()
    }

    fn reserve(&mut self, job: JobId, slots: impl IntoIterator<Item = (WorkerId, u32)>) {
        for (worker, count) in slots {
            if let Some(slots) = self.workers.get_mut(&worker).filter(|_| count > 0) {
                slots.reserved.insert(job, count);
            }
        }
    }

    /// The next request of a job gets these slots, as far as they are free then.
    pub fn prefer(&mut self, job: JobId, slots: BTreeMap<WorkerId, u32>) {
        self.preferred.insert(job, slots);
    }

    /// Gives a running job `needed` free slots for those on `lost` workers, at once or not at all: two jobs
    /// that waited while they hold slots could wait for each other.
    pub fn replace(&mut self, job: JobId, lost: &BTreeSet<WorkerId>, needed: u32) -> Option<Vec<WorkerId>> {
        // Slots of adopted tasks are held again whenever their worker registers.
        for worker in lost {
            self.workers.get_mut(worker).into_iter().for_each(|slots| slots.forget(job));
            if let Some(held) = self.expected.get_mut(worker) {
                held.remove(&job);
            }
        }
        let free = self.open().map(|(worker, slots)| (worker.clone(), slots.free(None))).collect();
        let slots = choose_slots(needed, &free, &self.last)?;
        self.hold(job, &slots);
        Some(slots)
    }

    /// Releases the slots of a job, and withdraws its request.
    pub fn release(&mut self, job: JobId) -> Vec<SlotGrant> {
        let kept = self.kept_for(job);
        self.forget(job);
        self.reserve(job, kept);
        self.serve()
    }

    fn forget(&mut self, job: JobId) {
        self.preferred.remove(&job);
        self.waiting.retain(|(waiting, _)| *waiting != job);
        self.expected.retain(|_, held| {
            held.remove(&job);
            !held.is_empty()
        });
        self.workers.values_mut().for_each(|worker| worker.forget(job));
    }

    /// Opens or closes a worker, which may register later.
    pub fn set_access(&mut self, worker: &WorkerId, access: SlotAccess) -> Vec<SlotGrant> {
        match access {
            SlotAccess::Open => self.access.remove(worker),
            _ => self.access.insert(worker.clone(), access),
        };
        if access >= SlotAccess::Draining
            && let Some(slots) = self.workers.get_mut(worker)
        {
            // Nothing runs in slots that are kept for a job that waits.
            slots.reserved.retain(|job, _| self.waiting.iter().all(|(waiting, _)| waiting != job));
        }
        self.serve()
    }

    /// What jobs may do with the slots of a worker.
    pub fn access(&self, worker: &WorkerId) -> SlotAccess {
        self.access.get(worker).copied().unwrap_or_default()
    }

    /// These workers are about to leave. Jobs get their slots when there are no others.
    pub fn set_last(&mut self, last: BTreeSet<WorkerId>) {
        self.last = last;
    }

    /// The jobs that hold slots on a worker, or will.
    pub fn jobs_on(&self, worker: &WorkerId) -> Vec<JobId> {
        let jobs = self.workers.get(worker).into_iter();
        let jobs: BTreeSet<JobId> =
            jobs.flat_map(|worker| worker.held.keys().chain(worker.reserved.keys())).copied().collect();
        jobs.into_iter().collect()
    }

    /// The jobs that have to move now: they hold slots on a worker that is to be emptied, and there is room
    /// for them elsewhere, or they must not wait for it.
    pub fn jobs_to_move(&self) -> Vec<JobId> {
        let jobs: BTreeSet<JobId> =
            self.emptied().flat_map(|(_, slots)| slots.held.keys()).copied().collect();
        jobs.into_iter().filter(|job| self.has_to_move(*job)).collect()
    }

    /// Whether a job is among [`SlotLedger::jobs_to_move`].
    pub fn has_to_move(&self, job: JobId) -> bool {
        self.emptied().any(|(_, slots)| slots.held.contains_key(&job))
            && (self.must_leave(job) || self.next_slots(job).is_some())
    }

    /// Reserves slots for a job that has to move; `false` if it stays where it is. Its tasks may be stopped
    /// after that.
    pub fn begin_move(&mut self, job: JobId) -> bool {
        if !self.emptied().any(|(_, slots)| slots.held.contains_key(&job)) {
            return false;
        }
        match self.next_slots(job) {
            Some(next) => {
                for worker in self.workers.values_mut() {
                    worker.reserved.remove(&job);
                }
                for worker in next {
                    if let Some(worker) = self.workers.get_mut(&worker) {
                        *worker.reserved.entry(job).or_default() += 1;
                    }
                }
                true
            }
            None => self.must_leave(job),
        }
    }

    /// The tasks of a job that moves have been stopped: it gets the slots that were reserved. If they are
    /// gone with their worker, or there were none, it is the first to wait, and keeps those that it has on
    /// workers that stay. A job behind it, which needs fewer, would take them.
    pub fn finish_move(&mut self, job: JobId, needed: u32) -> Vec<SlotGrant> {
        let reserved = |(worker, slots): (&WorkerId, &WorkerSlots)| {
            let count = slots.reserved.get(&job).filter(|_| self.access(worker) <= SlotAccess::Cordoned)?;
            Some(vec![worker.clone(); *count as usize])
        };
        let slots: Vec<WorkerId> = self.workers.iter().filter_map(reserved).flatten().collect();
        let staying = self.workers.iter().filter(|(worker, _)| self.access(worker) <= SlotAccess::Cordoned);
        let kept: Vec<(WorkerId, u32)> =
            staying.map(|(worker, slots)| (worker.clone(), slots.own(job))).collect();
        self.forget(job);
        let mut grants = Vec::new();
        match slots.len() == needed as usize {
            true => {
                self.hold(job, &slots);
                grants.push(SlotGrant { job, slots });
            }
            false => {
                self.waiting.insert(0, (job, needed));
                self.reserve(job, kept);
            }
        }
        grants.extend(self.serve());
        grants
    }

    /// The first job that would find no slots if these workers were emptied.
    pub fn shortage_without(&self, workers: &BTreeSet<WorkerId>) -> Option<Shortage> {
        let mut after = self.clone();
        workers.iter().for_each(|worker| drop(after.set_access(worker, SlotAccess::Draining)));
        let jobs: BTreeSet<JobId> = workers.iter().flat_map(|worker| after.jobs_on(worker)).collect();
        for job in jobs {
            let (needed, room) = (after.held_by(job), after.free_for(job));
            if !after.begin_move(job) {
                return Some(Shortage { job, needed, room });
            }
            after.finish_move(job, needed);
        }
        None
    }

    /// Whether a job that waits would get its slots if these workers were open.
    pub fn would_serve(&self, workers: &BTreeSet<WorkerId>) -> bool {
        let mut after = self.clone();
        workers.iter().any(|worker| !after.set_access(worker, SlotAccess::Open).is_empty())
    }

    /// Slots on open workers for a job, if it gives up those that it has.
    pub fn room_for(&self, job: JobId) -> u32 {
        self.open().map(|(_, slots)| slots.free(Some(job))).sum()
    }

    /// Slots that a job can have now, if it gives up those that it has. On cordoned workers these are its
    /// own.
    pub fn free_for(&self, job: JobId) -> u32 {
        self.offered(job, &[]).values().sum()
    }

    /// Slots that a job holds.
    pub fn held_by(&self, job: JobId) -> u32 {
        self.workers.values().filter_map(|worker| worker.held.get(&job)).sum()
    }

    /// Slots of all workers.
    pub fn total(&self) -> u32 {
        self.workers.values().map(|worker| worker.total).sum()
    }

    /// Slots that jobs can get: no job holds them, and their worker is open.
    pub fn free(&self) -> u32 {
        self.open().map(|(_, slots)| slots.free(None)).sum()
    }

    /// Slots of one worker that no job holds.
    pub fn free_of(&self, worker: &WorkerId) -> u32 {
        self.workers.get(worker).map_or(0, |slots| slots.free(None))
    }

    fn open(&self) -> impl Iterator<Item = (&WorkerId, &WorkerSlots)> {
        self.workers.iter().filter(|(worker, _)| self.access(worker) == SlotAccess::Open)
    }

    fn emptied(&self) -> impl Iterator<Item = (&WorkerId, &WorkerSlots)> {
        self.workers.iter().filter(|(worker, _)| self.access(worker) >= SlotAccess::Draining)
    }

    fn must_leave(&self, job: JobId) -> bool {
        let mut left = self.emptied().filter(|(worker, _)| self.access(worker) == SlotAccess::Leaving);
        left.any(|(_, slots)| slots.held.contains_key(&job))
    }

    /// The slots of a job after its move: its own on workers that stay, and others for the rest.
    fn next_slots(&self, job: JobId) -> Option<Vec<WorkerId>> {
        let held = |worker: &WorkerId| self.workers.get(worker)?.held.get(&job).copied();
        self.choose(self.held_by(job), self.offered(job, &[]), held)
    }

    /// Chooses among `free` slots, first so many as are `wanted` on each worker that stays.
    fn choose(
        &self,
        needed: u32,
        mut free: BTreeMap<WorkerId, u32>,
        wanted: impl Fn(&WorkerId) -> Option<u32>,
    ) -> Option<Vec<WorkerId>> {
        let mut chosen = Vec::with_capacity(needed as usize);
        for (worker, free) in free.iter_mut().filter(|(worker, _)| !self.last.contains(worker)) {
            let kept = wanted(worker).unwrap_or(0).min(*free).min(needed - chosen.len() as u32);
            *free -= kept;
            chosen.extend(std::iter::repeat_n(worker, kept as usize).cloned());
        }
        chosen.extend(choose_slots(needed - chosen.len() as u32, &free, &self.last)?);
        Some(chosen)
    }

    /// Slots that a job can have on each worker: free ones, and its own where others get none. Jobs `behind`
    /// it keep nothing from it, or two that wait could hold each other up.
    fn offered(&self, job: JobId, behind: &[(JobId, u32)]) -> BTreeMap<WorkerId, u32> {
        let is_behind = |other: JobId| behind.iter().any(|(behind, _)| *behind == other);
        let staying = self.workers.iter().filter(|(worker, _)| self.access(worker) <= SlotAccess::Cordoned);
        let offer = |(worker, slots): (&WorkerId, &WorkerSlots)| {
            let own = if self.access(worker) == SlotAccess::Open { u32::MAX } else { slots.own(job) };
            (worker.clone(), slots.free_despite(Some(job), is_behind).min(own))
        };
        staying.map(offer).collect()
    }

    /// Tells how many slots a job could have if it were alone.
    fn reach(&self) -> impl Fn(JobId) -> u32 {
        let open: u32 = self.open().map(|(_, slots)| slots.total).sum();
        let cordoned = self.access.iter().filter(|(_, access)| **access == SlotAccess::Cordoned);
        let cordoned: Vec<&WorkerSlots> =
            cordoned.filter_map(|(worker, _)| self.workers.get(worker)).collect();
        move |job| open + cordoned.iter().map(|slots| slots.own(job)).sum::<u32>()
    }

    /// The place of the first waiting job, from `start` on, that the cluster is large enough for.
    fn next_in_line(&self, start: usize) -> Option<usize> {
        let reach = self.reach();
        (start..self.waiting.len()).find(|index| self.waiting[*index].1 <= reach(self.waiting[*index].0))
    }

    fn serve(&mut self) -> Vec<SlotGrant> {
        let (mut grants, mut start) = (Vec::new(), 0);
        while let Some(index) = self.next_in_line(start) {
            let (job, needed) = self.waiting[index];
            let free = self.offered(job, &self.waiting[index + 1..]);
            let preferred = |worker: &WorkerId| self.preferred.get(&job)?.get(worker).copied();
            let Some(slots) = self.choose(needed, free, preferred) else { break };
            self.preferred.remove(&job);
            self.waiting.remove(index);
            for worker in self.workers.values_mut() {
                worker.reserved.remove(&job);
            }
            self.hold(job, &slots);
            grants.push(SlotGrant { job, slots });
            start = index;
        }
        grants
    }

    fn hold(&mut self, job: JobId, slots: &[WorkerId]) {
        for worker in slots {
            if let Some(worker) = self.workers.get_mut(worker) {
                *worker.held.entry(job).or_default() += 1;
                worker.held_count += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests;
