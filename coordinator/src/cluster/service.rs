//! Which workers are in service: whether they get tasks, whose tasks are to move away, and how users see
//! that. Part of the cluster; `drains.rs` gives the orders.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;
use weir_core::{JobId, WorkerId};
use weir_proto::v1::{ClusterDetails, Register, WorkerDetails, WorkerState};

use super::{Cluster, RegisteredWorker, State, home_of};
use crate::cordons::{Cordon, Cordons};
use crate::recovery::incidents::{Incident, Incidents, Sickness};
use crate::schedule::rollout::Program;
use crate::schedule::slots::{Shortage, SlotAccess};
use crate::worker_link::WorkerLink;

/// What users read about a worker whose process is about to end.
const IS_LEAVING: &str = "it was asked to end";

/// A worker that is sick, and what stays when its process is started again.
#[derive(Clone, Debug)]
pub(crate) struct SickWorker {
    /// See there.
    pub(crate) home: String,
    /// The worker.
    pub(crate) worker: WorkerId,
    /// How sick, and for how long jobs should avoid it.
    pub(crate) sickness: Sickness,
}

impl Cluster {
    /// The cordons that count.
    pub(crate) fn cordons(&self) -> Cordons {
        self.inner.state.lock().cordons.clone()
    }

    /// Held while the cordons are changed. Whether those on disk may be others, because a write has failed.
    pub(crate) async fn cordons_lock(&self) -> tokio::sync::MutexGuard<'_, bool> {
        self.inner.cordons_lock.lock().await
    }

    /// These cordons count from now on. They are durable.
    pub(crate) fn set_cordons(&self, cordons: Cordons) {
        self.inner.state.lock().cordons = cordons;
        self.judge_workers();
    }

    /// Opens and closes workers by what is known now. Must be called often, because cordons end by
    /// themselves.
    pub(crate) fn judge_workers(&self) {
        let (now, now_unix_ms) = (self.inner.clock.monotonic(), self.wall_unix_ms());
        self.inner.state.lock().judge_workers(now, now_unix_ms);
    }

    pub(super) fn wall_unix_ms(&self) -> i64 {
        self.inner.clock.wall_unix_us() / 1000
    }

    /// The registered workers, by home.
    pub(crate) fn homes(&self) -> BTreeMap<String, WorkerId> {
        let state = self.inner.state.lock();
        state.members.iter().map(|(worker, member)| (member.home().to_owned(), worker.clone())).collect()
    }

    /// The home of a worker, unless it is lost.
    pub(crate) fn home(&self, worker: &WorkerId) -> Option<String> {
        self.inner.state.lock().members.get(worker).map(|member| member.home().to_owned())
    }

    /// The worker was asked to end. Its tasks are to move away.
    pub(crate) fn leaves(&self, link: &WorkerLink) {
        let mut state = self.inner.state.lock();
        match state.member(link) {
            Some(member) if !member.register.is_leaving => member.register.is_leaving = true,
            _ => return,
        }
        drop(state);
        tracing::info!(worker = %link.worker(), "a worker was asked to end: its tasks move away");
        self.judge_workers();
    }

    /// Whether a worker that was asked to end may do so: no job has slots there, and none will.
    pub(crate) fn may_leave(&self, link: &WorkerLink) -> bool {
        let mut state = self.inner.state.lock();
        let is_leaving = state.member(link).is_some_and(|member| member.register.is_leaving);
        is_leaving && state.ledger.jobs_on(link.worker()).is_empty()
    }

    /// The jobs that have to move now.
    pub(crate) fn jobs_to_move(&self) -> Vec<JobId> {
        self.inner.state.lock().ledger.jobs_to_move()
    }

    /// Whether this job is one of them.
    pub(crate) fn has_to_move(&self, job: JobId) -> bool {
        self.inner.state.lock().ledger.has_to_move(job)
    }

    /// Reserves the next slots of a job; `false` if it stays where it is.
    pub(crate) fn begin_move(&self, job: JobId) -> bool {
        self.inner.state.lock().ledger.begin_move(job)
    }

    /// The tasks of a job that moves have been stopped. The receiver gets a link for each of its next slots.
    pub(crate) fn finish_move(&self, job: JobId, needed: u32) -> oneshot::Receiver<Vec<WorkerLink>> {
        let (tx, rx) = oneshot::channel();
        let mut state = self.inner.state.lock();
        state.awaiting.insert(job, tx);
        let grants = state.ledger.finish_move(job, needed);
        state.hand_out(grants);
        rx
    }

    /// Slots that no job holds on workers that get no tasks.
    pub(crate) fn closed_slots(&self) -> u32 {
        let state = self.inner.state.lock();
        let is_closed = |worker: &&WorkerId| state.ledger.access(worker) != SlotAccess::Open;
        state.members.keys().filter(is_closed).map(|worker| state.ledger.free_of(worker)).sum()
    }

    /// Slots for a job, if it gives up those that it has.
    pub(crate) fn room_for(&self, job: JobId) -> u32 {
        self.inner.state.lock().ledger.room_for(job)
    }

    /// The first job that would find no slots if these workers were emptied.
    pub(crate) fn shortage_without(&self, workers: &BTreeSet<WorkerId>) -> Option<Shortage> {
        self.inner.state.lock().ledger.shortage_without(workers)
    }

    /// A job has seen something that speaks against this worker.
    pub(crate) fn blame(&self, worker: &WorkerId, incident: Incident) {
        let now = self.inner.clock.monotonic();
        let mut state = self.inner.state.lock();
        if let Some(home) = state.members.get(worker).map(|member| member.home().to_owned()) {
            state.incidents.happened(&home, incident, now);
        }
    }

    /// The process before this one was crashed by a task, and is not to blame for it.
    pub(crate) fn was_crashed(&self, register: &Register) {
        self.inner.state.lock().incidents.excuse_loss(home_of(register));
    }

    /// No worker counts as sick, whatever happens to it.
    pub(crate) fn ignore_incidents(&self) {
        self.inner.state.lock().incidents = Incidents::ignored();
    }

    /// Workers that jobs should avoid, by what has happened since they were judged last.
    pub(crate) fn sick_workers(&self) -> Vec<SickWorker> {
        let now = self.inner.clock.monotonic();
        let state = self.inner.state.lock();
        let sick = state.sick(now);
        let found = state.members.iter().filter_map(|(worker, member)| {
            let sickness = sick.get(member.home())?.clone();
            Some(SickWorker { home: member.home().to_owned(), worker: worker.clone(), sickness })
        });
        found.collect()
    }

    /// Whether jobs would find no slots without this worker.
    pub(crate) fn is_needed(&self, worker: &WorkerId) -> bool {
        let (state, alone) = (self.inner.state.lock(), BTreeSet::from([worker.clone()]));
        state.ledger.shortage_without(&alone).is_some() || state.ledger.would_serve(&alone)
    }

    /// What has happened to a worker was judged, and does not count again.
    pub(crate) fn was_judged(&self, sick: &SickWorker) {
        let until = self.inner.clock.monotonic() + sick.sickness.avoided_for;
        self.inner.state.lock().incidents.avoided(&sick.home, until);
    }

    /// The home of the least sick worker that the leader has cordoned, if a job waits for slots that these
    /// workers have.
    pub(crate) fn least_sick_needed(&self) -> Option<String> {
        let now_unix_ms = self.wall_unix_ms();
        let state = self.inner.state.lock();
        let cordoned = state.members.iter().filter_map(|(worker, member)| {
            let cordon = state.cordons.of(member.home(), worker, now_unix_ms)?;
            let is_candidate = cordon.points > 0 && !member.register.is_leaving;
            is_candidate.then(|| (cordon.points, member.home().to_owned(), worker.clone()))
        });
        let cordoned: BTreeSet<_> = cordoned.collect();
        let workers = cordoned.iter().map(|(_, _, worker)| worker.clone()).collect();
        let is_needed = !cordoned.is_empty() && state.ledger.would_serve(&workers);
        cordoned.into_iter().next().filter(|_| is_needed).map(|(_, home, _)| home)
    }

    /// The cluster as users see it.
    pub(crate) fn details(&self) -> ClusterDetails {
        let (now, now_unix_ms) = (self.inner.clock.monotonic(), self.wall_unix_ms());
        let state = self.inner.state.lock();
        let worker = |(worker, member): (&WorkerId, &RegisteredWorker)| WorkerDetails {
            data_address: member.register.data_address.clone(),
            http_address: member.register.http_address.clone(),
            slots_total: member.register.slots,
            slots_available: state.ledger.free_of(worker),
            heartbeat_age_ms: member.detector.silence(now).as_millis() as u64,
            process_id: member.register.process_id,
            version: member.register.version.clone(),
            memory_used_bytes: member.memory.0,
            memory_max_bytes: member.memory.1,
            ..state.service_of(worker, member, now_unix_ms)
        };
        let is_absent = |home: &String| state.members.values().all(|member| member.home() != home);
        let absent = || state.cordons.iter().filter(|(home, _)| is_absent(home)).map(|(_, cordon)| cordon);
        // Those of a new leader come one after another. One that is drained has tasks until its jobs say no,
        // and who waits for the end of the drain takes a worker that is missing for one that has ended.
        let has_tasks = |cordon: &&Cordon| {
            cordon.access >= SlotAccess::Draining && !state.ledger.expecting(&cordon.worker).is_empty()
        };
        let draining = absent().filter(has_tasks).map(|cordon| WorkerDetails {
            state: WorkerState::Draining.into(),
            job_ids: state.ledger.expecting(&cordon.worker).iter().map(JobId::to_string).collect(),
            ..shown(cordon)
        });
        let gone = absent().filter(|cordon| !cordon.is_of_process && !has_tasks(cordon));
        ClusterDetails {
            version: weir_proto::VERSION.to_owned(),
            workers: state.members.iter().map(worker).chain(draining).collect(),
            slots_total: state.ledger.total(),
            slots_available: state.ledger.free(),
            absent_workers: gone.map(shown).collect(),
            workers_wanted: state.workers_wanted(now),
            feature_level: state.level.level().to_string(),
            feature_level_reason: state.level.reason().to_owned(),
        }
    }
}

fn shown(cordon: &Cordon) -> WorkerDetails {
    WorkerDetails {
        worker: cordon.worker.0.clone(),
        state: WorkerState::Cordoned.into(),
        reason: cordon.reason.clone(),
        cordoned_until_unix_ms: cordon.until_unix_ms.unwrap_or(0),
        ..WorkerDetails::default()
    }
}

impl State {
    /// The sick workers, by home.
    fn sick(&self, now: std::time::Duration) -> BTreeMap<String, Sickness> {
        self.incidents.sick(&self.members.values().map(RegisteredWorker::home).collect::<BTreeSet<_>>(), now)
    }

    /// Opens and closes workers by what is known now.
    pub(super) fn judge_workers(&mut self, now: std::time::Duration, now_unix_ms: i64) {
        let sick = self.sick(now);
        let mut grants = Vec::new();
        for (worker, member) in &self.members {
            let cordon = self.cordons.of(member.home(), worker, now_unix_ms);
            let access = match cordon {
                _ if member.register.is_leaving => SlotAccess::Leaving,
                Some(cordon) => cordon.access,
                // Until it is decided whether jobs can do without it.
                None if sick.contains_key(member.home()) => SlotAccess::Cordoned,
                None => SlotAccess::Open,
            };
            let before = self.ledger.access(worker);
            if access == before {
                continue;
            }
            let is_order = cordon.is_none_or(|cordon| cordon.points == 0);
            if access >= SlotAccess::Draining && before < SlotAccess::Draining && is_order {
                self.rollout.emptied(program(member), now_unix_ms);
            }
            grants.extend(self.ledger.set_access(worker, access));
        }
        let is_next = |member: &RegisteredWorker| self.rollout.is_next(program(member), now_unix_ms);
        let next =
            self.members.iter().filter(|(_, member)| is_next(member)).map(|(worker, _)| worker.clone());
        self.ledger.set_last(next.collect());
        self.hand_out(grants);
    }

    /// Whether a worker gets tasks, and why not.
    fn service_of(&self, worker: &WorkerId, member: &RegisteredWorker, now_unix_ms: i64) -> WorkerDetails {
        let access = self.ledger.access(worker);
        let jobs = self.ledger.jobs_on(worker);
        let cordon = self.cordons.of(member.home(), worker, now_unix_ms);
        // Nobody waits until a sick worker is empty.
        let is_sick = cordon.is_some_and(|cordon| cordon.points > 0) && !member.register.is_leaving;
        let state = match access {
            SlotAccess::Open => WorkerState::Active,
            SlotAccess::Draining if jobs.is_empty() && is_sick => WorkerState::Cordoned,
            SlotAccess::Cordoned => WorkerState::Cordoned,
            SlotAccess::Draining | SlotAccess::Leaving if jobs.is_empty() => WorkerState::Drained,
            SlotAccess::Draining | SlotAccess::Leaving => WorkerState::Draining,
        };
        let blocked_by = match access {
            SlotAccess::Draining => self.ledger.shortage_without(&BTreeSet::from([worker.clone()])),
            _ => None,
        };
        WorkerDetails {
            worker: worker.0.clone(),
            state: state.into(),
            reason: match member.register.is_leaving {
                true => IS_LEAVING.to_owned(),
                false => cordon.map(|cordon| cordon.reason.clone()).unwrap_or_default(),
            },
            cordoned_until_unix_ms: cordon.and_then(|cordon| cordon.until_unix_ms).unwrap_or(0),
            job_ids: jobs.iter().map(JobId::to_string).collect(),
            blocked_by: blocked_by.map(|short| short.to_string()).unwrap_or_default(),
            ..WorkerDetails::default()
        }
    }
}

fn program(member: &RegisteredWorker) -> Program<'_> {
    let Register { version, started_at_unix_ms, .. } = &member.register;
    Program { version, started_at_unix_ms: *started_at_unix_ms }
}
