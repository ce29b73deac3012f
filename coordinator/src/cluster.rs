//! The cluster: registered workers, and which job holds which slots. Worker sessions, masters and services
//! share it through a cheap handle, and no call waits. The decisions are in `recovery/detector.rs` and
//! `schedule/slots.rs`. Which workers get no tasks is in `cluster/service.rs`.

pub(crate) mod demand;
pub(crate) mod feature_level;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use weir_core::{Clock, FeatureLevel, JobId, WorkerId};
use weir_proto::v1::Register;

use self::feature_level::{LevelState, LevelSurvey};
use crate::cordons::Cordons;
use crate::recovery::detector::{FailureDetector, WorkerLoss};
use crate::recovery::incidents::{Incident, Incidents};
use crate::recovery::regions::Obstacle;
use crate::schedule::rollout::Rollout;
use crate::schedule::slots::{SlotAccess, SlotGrant, SlotLedger};
use crate::worker_link::{SessionInfo, WorkerLink};

/// Handle to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    clock: Arc<dyn Clock>,
    /// A worker that is silent for this long is lost. Longer than its lease.
    heartbeat_timeout: Duration,
    state: Mutex<State>,
    /// Held while the cordons are changed. Whether those on disk may be others, because a write has failed.
    cordons_lock: tokio::sync::Mutex<bool>,
}

#[derive(Debug, Default)]
struct State {
    members: BTreeMap<WorkerId, RegisteredWorker>,
    ledger: SlotLedger,
    awaiting: BTreeMap<JobId, oneshot::Sender<Vec<WorkerLink>>>,
    looked_at: Option<Duration>,
    level: LevelState,
    cordons: Cordons,
    incidents: Incidents,
    rollout: Rollout,
    demands: BTreeMap<JobId, demand::Demand>,
}

#[derive(Debug)]
struct RegisteredWorker {
    link: WorkerLink,
    register: Register,
    detector: FailureDetector,
    /// The memory that its state uses, and may use. **Units**: bytes.
    memory: (u64, u64),
}

impl RegisteredWorker {
    /// What stays when its process is started again: the name of its directory. The worker itself if it has
    /// none that lasts.
    fn home(&self) -> &str {
        home_of(&self.register)
    }
}

fn home_of(register: &Register) -> &str {
    if register.home.is_empty() { &register.worker } else { &register.home }
}

/// The session of a worker that has registered.
#[derive(Debug)]
pub(crate) enum AttachedSession {
    /// Its earlier session, which continues with a new stream.
    Resumed(WorkerLink),
    /// A new session, and the jobs that expect tasks on this worker.
    New(WorkerLink, Vec<JobId>),
}

impl Cluster {
    /// A cluster without workers. A worker that is silent for `heartbeat_timeout` will be lost.
    pub(crate) fn new(clock: Arc<dyn Clock>, heartbeat_timeout: Duration) -> Self {
        Cluster {
            inner: Arc::new(Inner {
                clock,
                heartbeat_timeout,
                state: Mutex::default(),
                cordons_lock: Default::default(),
            }),
        }
    }

    /// How long a worker may be silent before it is lost.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        self.inner.heartbeat_timeout
    }

    /// Reserves slots for the tasks of a job on workers that have not registered yet.
    pub(crate) fn expect_slots(&self, job: JobId, slots: BTreeMap<WorkerId, u32>) {
        self.inner.state.lock().ledger.expect(job, slots);
    }

    /// Registers a worker. If its session is still valid, the session continues. Otherwise a new one begins,
    /// and the earlier one is lost with its tasks, because orders and reports may be missing.
    ///
    /// **Errors**: the worker is below the feature level.
    pub(crate) fn attach(&self, register: Register, info: SessionInfo) -> Result<AttachedSession, String> {
        let now = self.inner.clock.monotonic();
        let mut state = self.inner.state.lock();
        state.level.admit_worker(&register.version)?;
        let worker = info.worker.clone();
        let continues = |member: &&mut RegisteredWorker| {
            member.link.session() == register.session && !member.link.lost().is_cancelled()
        };
        if let Some(member) = state.members.get_mut(&worker).filter(continues) {
            member.detector.heard(now);
            tracing::info!(%worker, "the worker continues its session with another connection");
            return Ok(AttachedSession::Resumed(member.link.clone()));
        }
        state.remove(&worker, "it attached again", now);
        let slots = register.slots;
        tracing::info!(%worker, slots, data_address = register.data_address, "worker registered");
        let (link, detector) =
            (WorkerLink::new(info), FailureDetector::new(self.inner.heartbeat_timeout, now));
        state.members.insert(
            worker.clone(),
            RegisteredWorker { link: link.clone(), register, detector, memory: (0, 0) },
        );
        // Before it has slots, or one that is cordoned would get tasks for a moment.
        state.judge_workers(now, self.wall_unix_ms());
        let expecting = state.ledger.expecting(&worker);
        let grants = state.ledger.add_worker(worker, slots);
        state.hand_out(grants);
        Ok(AttachedSession::New(link, expecting))
    }

    /// The release whose settings and formats every process of the cluster knows, now and later.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.inner.state.lock().level.level()
    }

    /// Why that is below the level of this program, with the remedy.
    pub(crate) fn feature_level_reason(&self) -> String {
        self.inner.state.lock().level.reason().to_owned()
    }

    /// This level counts from now on. It is durable.
    pub(crate) fn set_feature_level(&self, level: FeatureLevel) {
        self.inner.state.lock().level = LevelState::at(level);
    }

    /// See [`LevelState::begin_rise`].
    pub(crate) fn begin_level_rise(&self, survey: &LevelSurvey, delay: Duration) -> bool {
        let now = self.inner.clock.monotonic();
        let mut state = self.inner.state.lock();
        let State { members, level, .. } = &mut *state;
        let workers = members.iter().map(|(id, member)| (id.0.as_str(), member.register.version.as_str()));
        level.begin_rise(survey, &workers.collect(), now, delay)
    }

    /// A message of the worker has arrived.
    pub(crate) fn heard(&self, link: &WorkerLink) {
        let now = self.inner.clock.monotonic();
        let mut state = self.inner.state.lock();
        let Some(member) = state.member(link) else { return };
        let is_late = member.detector.silence(now) > self.inner.heartbeat_timeout / 2;
        member.detector.heard(now);
        if is_late {
            let home = member.home().to_owned();
            state.incidents.happened(&home, Incident::Late, now);
        }
    }

    /// The worker has said how much memory its state uses, and may use. **Units**: bytes.
    pub(crate) fn set_memory(&self, link: &WorkerLink, memory: (u64, u64)) {
        if let Some(member) = self.inner.state.lock().member(link) {
            member.memory = memory;
        }
    }

    /// The connection of this session is broken.
    pub(crate) fn disconnected(&self, link: &WorkerLink) {
        if let Some(member) = self.inner.state.lock().member(link) {
            member.detector.disconnected();
        }
    }

    /// The worker has ended its tasks and shuts down.
    pub(crate) fn left(&self, link: &WorkerLink) {
        if let Some(member) = self.inner.state.lock().member(link) {
            member.detector.left();
        }
        self.remove_lost_workers();
    }

    /// The connection is broken, and the data address of the worker refuses connections.
    pub(crate) fn nobody_listens(&self, link: &WorkerLink) {
        if let Some(member) = self.inner.state.lock().member(link) {
            member.detector.nobody_listens();
        }
        self.remove_lost_workers();
    }

    /// Removes all lost workers. Must be called often. A gap of half the heartbeat timeout between two calls
    /// means that this process was paused, and that time is not counted as silence of the workers.
    pub(crate) fn remove_lost_workers(&self) {
        let now = self.inner.clock.monotonic();
        let mut state = self.inner.state.lock();
        let gap = now.saturating_sub(state.looked_at.replace(now).unwrap_or(now));
        if gap > self.inner.heartbeat_timeout / 2 {
            tracing::warn!(gap_ms = gap.as_millis(), "the coordinator was paused");
            state.members.values_mut().for_each(|member| member.detector.watcher_paused(gap));
        }
        let dead = state.members.iter().filter_map(|(worker, member)| {
            let loss = member.detector.loss(now).map(|loss| loss.to_string());
            let given_up = || member.link.lost().is_cancelled().then(|| "it does not take orders".to_owned());
            let why = loss.or_else(given_up)?;
            member.link.set_silent_for(member.detector.silence(now));
            Some((worker.clone(), why))
        });
        for (worker, why) in dead.collect::<Vec<_>>() {
            state.remove(&worker, &why, now);
        }
    }

    /// Time until the next worker is lost, unless it gives a sign of life.
    pub(crate) fn until_next_loss(&self) -> Duration {
        let now = self.inner.clock.monotonic();
        let longest =
            self.inner.state.lock().members.values().map(|member| member.detector.silence(now)).max();
        self.inner.heartbeat_timeout.saturating_sub(longest.unwrap_or_default())
    }

    /// Requests `needed` slots, which are granted together. The receiver gets a link for each slot.
    /// See [`SlotLedger::prefer`] for `preferred`.
    pub(crate) fn request_slots(
        &self,
        job: JobId,
        needed: u32,
        preferred: BTreeMap<WorkerId, u32>,
    ) -> oneshot::Receiver<Vec<WorkerLink>> {
        let (tx, rx) = oneshot::channel();
        let mut state = self.inner.state.lock();
        state.awaiting.insert(job, tx);
        state.ledger.prefer(job, preferred);
        let grants = state.ledger.request(job, needed);
        state.hand_out(grants);
        rx
    }

    /// Whether a worker gets tasks.
    pub(crate) fn is_open(&self, worker: &WorkerId) -> bool {
        self.inner.state.lock().ledger.access(worker) == SlotAccess::Open
    }

    /// Free slots for regions whose workers are lost: a link for each.
    pub(crate) fn standby_slots(
        &self,
        job: JobId,
        lost: &BTreeSet<WorkerId>,
        needed: u32,
    ) -> Result<Vec<WorkerLink>, Obstacle> {
        let mut state = self.inner.state.lock();
        let slots = state.ledger.replace(job, lost, needed).ok_or(Obstacle::NoSlots)?;
        let link = |worker| state.members.get(worker).map(|member| member.link.clone());
        slots.iter().map(link).collect::<Option<_>>().ok_or(Obstacle::NoSlots)
    }

    /// Whether a job has requested slots and not been granted them.
    pub(crate) fn awaits_slots(&self, job: JobId) -> bool {
        self.inner.state.lock().awaiting.contains_key(&job)
    }

    /// Releases the slots of a job, and withdraws its request.
    pub(crate) fn release_slots(&self, job: JobId) {
        let mut state = self.inner.state.lock();
        state.awaiting.remove(&job);
        let grants = state.ledger.release(job);
        state.hand_out(grants);
    }

    /// See [`SlotLedger::keep`].
    pub(crate) fn keep_slots(&self, job: JobId) {
        self.inner.state.lock().ledger.keep(job);
    }

    /// See [`SlotLedger::pass_on`].
    pub(crate) fn pass_slots(&self, ended: JobId, successor: JobId) {
        self.inner.state.lock().ledger.pass_on(ended, successor);
    }

    /// See [`SlotLedger::keep_no_more`].
    pub(crate) fn keep_slots_no_more(&self, job: JobId) {
        let mut state = self.inner.state.lock();
        let grants = state.ledger.keep_no_more(job);
        state.hand_out(grants);
    }

    /// Slots that a job can have now, with those that are kept for it.
    pub(crate) fn free_slots(&self, job: JobId) -> u32 {
        self.inner.state.lock().ledger.free_for(job)
    }

    /// The session of a worker that is not lost, also while it has no connection: its tasks may run.
    pub(crate) fn session_of(&self, worker: &WorkerId) -> Option<WorkerLink> {
        let link = self.inner.state.lock().members.get(worker).map(|member| member.link.clone());
        link.filter(|link| !link.lost().is_cancelled())
    }

    /// The session of `preferred` if it is connected, otherwise any other.
    pub(crate) fn some_worker(&self, preferred: Option<&WorkerId>) -> Option<WorkerLink> {
        let state = self.inner.state.lock();
        let preferred = preferred.and_then(|worker| state.members.get(worker));
        let is_connected =
            |member: &&RegisteredWorker| !member.link.lost().is_cancelled() && member.detector.is_connected();
        let any = || {
            let connected = state.members.iter().filter(|(_, member)| is_connected(member));
            // One that is about to end would leave its work to another one.
            connected.min_by_key(|(worker, _)| state.ledger.access(worker)).map(|(_, member)| member)
        };
        preferred.filter(is_connected).or_else(any).map(|member| member.link.clone())
    }

    /// All connected workers.
    pub(crate) fn workers(&self) -> Vec<WorkerLink> {
        let state = self.inner.state.lock();
        let is_connected =
            |member: &&RegisteredWorker| !member.link.lost().is_cancelled() && member.detector.is_connected();
        state.members.values().filter(is_connected).map(|member| member.link.clone()).collect()
    }
}

impl State {
    fn member(&mut self, link: &WorkerLink) -> Option<&mut RegisteredWorker> {
        self.members.get_mut(link.worker()).filter(|member| member.link.is(link))
    }

    fn remove(&mut self, worker: &WorkerId, why: &str, now: Duration) {
        let Some(member) = self.members.remove(worker) else { return };
        tracing::warn!(%worker, why, "worker lost");
        if member.detector.loss(now) != Some(WorkerLoss::Left) {
            self.incidents.happened(member.home(), Incident::Lost, now);
        }
        member.link.give_up(why);
        let grants = self.ledger.remove_worker(worker);
        self.hand_out(grants);
    }

    /// Gives granted slots to the jobs that wait for them. If a worker is lost before the job takes its
    /// grant, the job sees that at once from the link.
    fn hand_out(&mut self, grants: Vec<SlotGrant>) {
        let mut unwanted = Vec::new();
        for grant in grants {
            let links = grant.slots.iter().filter_map(|worker| self.members.get(worker));
            let links = links.map(|member| member.link.clone()).collect();
            let sent = self.awaiting.remove(&grant.job).map(|tx| tx.send(links));
            if !matches!(sent, Some(Ok(()))) {
                unwanted.push(grant.job);
            }
        }
        for job in unwanted {
            let grants = self.ledger.release(job);
            self.hand_out(grants);
        }
    }
}
