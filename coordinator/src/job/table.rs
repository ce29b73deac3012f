//! All jobs that the coordinator knows: running ones with the mailboxes of their masters, and ended ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use weir_core::JobId;
use weir_proto::v1::{DataSetUse, JobDetails, JobEvent, JobEventsResponse, JobSummary};

use super::archive::{Archive, ENDED_JOBS_MAX};
use super::claims::{ClaimHolder, OutputClaims, OutputConflict};
use super::failure;
use super::letters;
use super::lifecycle::StartReason;
use super::master::JobMessage;
use super::record::JobRecord;
use super::request_key::RequestKey;
use super::state::JobState;
use crate::cluster::Cluster;
use crate::timeline::Timeline;

/// How many jobs may run at the same time, including those that wait for slots.
pub(crate) const LIVE_JOBS_MAX: usize = 1000;

/// Beyond this many, ended queries are forgotten before other jobs, whose savepoints are still looked up.
const QUERIES_KEPT_MIN: usize = 200;

/// Handle to one running job; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct JobHandle {
    /// What users see of the job.
    pub(crate) record: Arc<Mutex<JobRecord>>,
    /// Its master's mailbox. The master never waits for anything but its mailbox and timers, so sending never
    /// blocks for long.
    pub(crate) mailbox: mpsc::Sender<JobMessage>,
    /// The locations that its sinks write to.
    pub(crate) claims: OutputClaims,
    /// Cancelled when the job has ended and is archived.
    pub(crate) ended: CancellationToken,
}

impl JobHandle {
    fn holder(&self, id: JobId) -> ClaimHolder {
        let record = self.record.lock();
        let has_unpublished_output = record.state().is_final() && !record.has_released_output();
        ClaimHolder { id, name: record.name().to_owned(), has_unpublished_output }
    }
}

/// Handle to the table of jobs.
#[derive(Clone, Debug)]
pub(crate) struct JobTable {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    cluster: Cluster,
    archive: Archive,
    state: Mutex<State>,
    /// Held while a job is started that may be there already.
    resume_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    is_closed: bool,
    live: BTreeMap<JobId, JobHandle>,
    ended: BTreeMap<JobId, Arc<JobDetails>>,
    /// The claims of FAILED jobs whose output is committed and not published.
    unpublished: BTreeMap<JobId, (OutputClaims, ClaimHolder)>,
    /// Ended jobs that still have metadata. Without the archive the next leader would resume them.
    uncleared: BTreeSet<JobId>,
    /// Jobs that have not started, and whose metadata may have been written.
    in_doubt: BTreeSet<JobId>,
    /// Jobs that have ended since the metrics were last updated.
    just_ended: Vec<(JobId, Arc<JobDetails>)>,
}

/// Why a job is not accepted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NotAdmitted {
    /// The coordinator is shutting down.
    #[error("the coordinator is shutting down and accepts no more jobs")]
    Closed,
    /// Too many jobs run.
    #[error("{LIVE_JOBS_MAX} jobs are running already; cancel some or wait for their end")]
    Full,
    /// Another job has claimed the location of one of its sinks.
    #[error(transparent)]
    OutputConflict(#[from] Box<OutputConflict>),
}

impl JobTable {
    /// A table with the jobs of the archive.
    pub(crate) fn new(cluster: Cluster, archive: Archive, ended: Vec<(JobId, JobDetails)>) -> Self {
        let ended = ended.into_iter().map(|(id, details)| (id, Arc::new(details))).collect();
        let state = Mutex::new(State { ended, ..State::default() });
        JobTable { inner: Arc::new(Inner { cluster, archive, state, resume_lock: Default::default() }) }
    }

    /// Adds a running job. The limits apply to new jobs only: an earlier coordinator accepted the others.
    pub(crate) fn admit(
        &self,
        id: JobId,
        handle: JobHandle,
        start_reason: StartReason,
    ) -> Result<(), NotAdmitted> {
        let mut state = self.inner.state.lock();
        if state.is_closed {
            return Err(NotAdmitted::Closed);
        }
        if start_reason == StartReason::New && state.live.len() >= LIVE_JOBS_MAX {
            return Err(NotAdmitted::Full);
        }
        // The claims of a FAILED job are not known if it could not be planned when the coordinator started.
        // Then another job may have taken its locations.
        let has_failed = start_reason == StartReason::EndCommitted && state.ended.contains_key(&id);
        if (start_reason == StartReason::New || has_failed)
            && let Some(conflict) = state.conflict(Some(id), &handle.claims)
        {
            return Err(Box::new(conflict).into());
        }
        if let Some(panicked) = state.live.insert(id, handle) {
            panicked.ended.cancel();
        }
        // A FAILED job may be started again to publish its output.
        state.ended.remove(&id);
        state.unpublished.remove(&id);
        Ok(())
    }

    /// Held while a job is started that may be there already: two requests could order that at the same time.
    pub(crate) async fn resume_lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.resume_lock.lock().await
    }

    /// Accepts no more jobs.
    pub(crate) fn close(&self) {
        self.inner.state.lock().is_closed = true;
    }

    /// Whether the coordinator is shutting down. Then the next one may know a job that is not here any more.
    pub(crate) fn is_closed(&self) -> bool {
        self.inner.state.lock().is_closed
    }

    /// A running job.
    pub(crate) fn live(&self, id: JobId) -> Option<JobHandle> {
        self.inner.state.lock().live.get(&id).cloned()
    }

    /// Adds an event to the timeline of a running job. For everything that its master does not see itself:
    /// orders of users, workers that are drained.
    pub(crate) async fn tell(&self, id: JobId, event: JobEvent) {
        if let Some(job) = self.live(id) {
            // The mailbox of a job that is ending may be closed.
            let _ = job.mailbox.send(JobMessage::Happened(Box::new(event))).await;
        }
    }

    /// The events of a job after this one: see [`Timeline::after`].
    pub(crate) fn events(&self, id: JobId, known: Option<&JobEvent>) -> Option<JobEventsResponse> {
        if let Some(job) = self.live(id) {
            let record = job.record.lock();
            let (summary, timeline) = (Some(record.summary()), Some(record.timeline.after(known)));
            return Some(JobEventsResponse { summary, timeline });
        }
        let ended = self.ended_job(id)?;
        let timeline = Timeline::of(ended.timeline.clone().unwrap_or_default().events).after(known);
        Some(JobEventsResponse { summary: ended.summary.clone(), timeline: Some(timeline) })
    }

    /// All running jobs.
    pub(crate) fn all_live(&self) -> Vec<(JobId, JobHandle)> {
        self.inner.state.lock().live.iter().map(|(id, handle)| (*id, handle.clone())).collect()
    }

    /// The job that this request has started, running or ended.
    pub(crate) fn started_by(&self, key: RequestKey) -> Option<JobId> {
        let state = self.inner.state.lock();
        state.live.keys().chain(state.ended.keys()).copied().find(|id| key.has_started(*id))
    }

    /// A job has not started, and may be on disk all the same.
    pub(crate) fn doubt(&self, id: JobId) {
        self.inner.state.lock().in_doubt.insert(id);
    }

    /// Takes the id that this request has left in doubt. With a new one the next leader would find two jobs.
    pub(crate) fn take_doubted(&self, key: RequestKey) -> Option<JobId> {
        let mut state = self.inner.state.lock();
        let id = state.in_doubt.iter().copied().find(|id| key.has_started(*id))?;
        state.in_doubt.take(&id)
    }

    /// Archives a job that has ended. Returns its details, and whether they are durable. A disk error is
    /// logged, and does not change how the job ended.
    pub(crate) async fn archive(&self, id: JobId) -> (Option<Arc<JobDetails>>, bool) {
        let Some(handle) = self.live(id) else { return (None, false) };
        let mut details = handle.record.lock().details();
        if !is_query(&details) {
            details.data_sets.clone_from(&handle.record.lock().data_sets);
        }
        if letters::may_have_any(&details) {
            details.outline = Some(letters::outline(&handle.record.lock().graph));
        }
        let details = Arc::new(details);
        let is_durable = self.keep(id, Arc::clone(&details)).await;
        (Some(details), is_durable)
    }

    async fn keep(&self, id: JobId, details: Arc<JobDetails>) -> bool {
        let stored = self.inner.archive.store(id, details).await;
        let is_durable = stored.is_ok();
        log_failure(id, stored);
        is_durable
    }

    /// Keeps a job in the archive however old it becomes, until [`JobTable::may_forget`].
    pub(crate) fn keep_archived(&self, id: JobId) {
        self.inner.state.lock().uncleared.insert(id);
    }

    /// An ended job has no metadata any more.
    pub(crate) fn may_forget(&self, id: JobId) {
        self.inner.state.lock().uncleared.remove(&id);
    }

    /// Moves an archived job to the ended ones, and wakes everyone who waits for its end. Removes the oldest
    /// jobs beyond the limit.
    pub(crate) fn ended(&self, id: JobId, details: Option<Arc<JobDetails>>) {
        let has_unpublished_output = details.as_ref().is_some_and(|details| details.has_unpublished_output);
        let (handle, surplus) = {
            let mut state = self.inner.state.lock();
            let handle = state.live.remove(&id);
            if !has_unpublished_output {
                state.unpublished.remove(&id);
            } else if let Some(job) = &handle {
                // The record is wrong after a panic of the master. Such a job once held its claims for ever.
                let holder = ClaimHolder { has_unpublished_output, ..job.holder(id) };
                state.unpublished.insert(id, (job.claims.clone(), holder));
            }
            state.just_ended.extend(details.clone().map(|details| (id, details)));
            state.ended.extend(details.map(|details| (id, details)));
            (handle, state.take_surplus())
        };
        if let Some(handle) = handle {
            handle.ended.cancel();
        }
        if !surplus.is_empty() {
            let archive = self.inner.archive.clone();
            tokio::spawn(async move {
                for old in surplus {
                    log_failure(old, archive.remove(old).await);
                }
            });
        }
    }

    /// Ends a job that cannot be resumed.
    pub(crate) async fn end_failed(&self, id: JobId, details: JobDetails) {
        let details = Arc::new(details);
        self.keep(id, Arc::clone(&details)).await;
        self.ended(id, Some(details));
    }

    /// If a job has reached its final state, waits until that is archived. A user who saw FAILED and ordered
    /// 'weir publish' was once faster than the master: the order was accepted, and nothing happened.
    pub(crate) async fn until_archived(&self, id: JobId) {
        let ending = self.live(id).filter(|job| job.record.lock().state().is_final());
        if let Some(job) = ending {
            job.ended.cancelled().await;
        }
    }

    /// Records that the unpublished output of an ended job is given up.
    pub(crate) async fn output_abandoned(&self, id: JobId) {
        let ended = self.inner.state.lock().ended.get(&id).map(|details| JobDetails::clone(details));
        if let Some(mut details) = ended {
            details.has_unpublished_output = false;
            self.end_failed(id, details).await;
        }
    }

    /// Removes a job that the next coordinator will resume.
    pub(crate) fn suspend(&self, id: JobId) {
        if let Some(handle) = self.inner.state.lock().live.remove(&id) {
            handle.ended.cancel();
        }
    }

    /// The jobs that have ended since the last call.
    pub(crate) fn take_just_ended(&self) -> Vec<(JobId, Arc<JobDetails>)> {
        std::mem::take(&mut self.inner.state.lock().just_ended)
    }

    /// An ended job.
    pub(crate) fn ended_job(&self, id: JobId) -> Option<Arc<JobDetails>> {
        self.inner.state.lock().ended.get(&id).cloned()
    }

    /// Refuses a job that would write to a location of another one than `own`.
    pub(crate) fn check_claims(&self, own: Option<JobId>, claims: &OutputClaims) -> Result<(), NotAdmitted> {
        self.inner
            .state
            .lock()
            .conflict(own, claims)
            .map_or(Ok(()), |conflict| Err(Box::new(conflict).into()))
    }

    /// The job with this id or name. A name means the job that has not ended, or else the newest.
    ///
    /// **Errors**: it is no id, and no job or several running ones have that name.
    pub(crate) fn resolve(&self, id_or_name: &str) -> Result<JobId, Status> {
        let no_id = match id_or_name.parse::<JobId>() {
            Ok(id) => return Ok(id),
            Err(error) => error,
        };
        let jobs = if id_or_name.is_empty() { Vec::new() } else { self.summaries() };
        let job = weir_proto::job_named(&jobs, id_or_name).map_err(Status::failed_precondition)?;
        let id = job.and_then(|job| job.job_id.parse().ok());
        id.ok_or_else(|| Status::invalid_argument(format!("{no_id}, and no job has that name")))
    }

    /// The name of a job, running or ended.
    pub(crate) fn name(&self, id: JobId) -> Option<String> {
        match self.live(id) {
            Some(job) => Some(job.record.lock().name().to_owned()),
            None => self.details(id)?.summary.map(|summary| summary.name),
        }
    }

    /// All details of a job, running or ended.
    pub(crate) fn details(&self, id: JobId) -> Option<JobDetails> {
        let handle = {
            let state = self.inner.state.lock();
            match state.live.get(&id) {
                Some(handle) => handle.clone(),
                // The settings in its outline and the addresses of its data sets are not for viewers.
                None => {
                    let archived = JobDetails::clone(state.ended.get(&id)?);
                    return Some(JobDetails { outline: None, data_sets: Vec::new(), ..archived });
                }
            }
        };
        let record = handle.record.lock();
        let mut details = record.details();
        // Between the grant and the next look of its master, a job still awaits what it has.
        if let Some(needed) = record.slots_awaited().filter(|_| self.inner.cluster.awaits_slots(id)) {
            details.waiting_for = failure::waiting_for(needed, self.inner.cluster.free_slots(id));
            if let closed @ 1.. = self.inner.cluster.closed_slots() {
                details.waiting_for +=
                    &format!("; {closed} more on workers that get no tasks ('weir worker list')");
            }
        }
        Some(details)
    }

    /// Whether an ended job may have been forgotten.
    pub(crate) fn is_archive_full(&self) -> bool {
        self.inner.state.lock().ended.len() >= ENDED_JOBS_MAX
    }

    /// What a job reads and writes. Nothing is kept of a query that has ended.
    pub(crate) fn data_sets(&self, id: JobId) -> Option<Vec<DataSetUse>> {
        let of_live = self.live(id).map(|job| job.record.lock().data_sets.clone());
        of_live.or_else(|| Some(self.ended_job(id)?.data_sets.clone()))
    }

    /// All jobs, newest first.
    pub(crate) fn summaries(&self) -> Vec<JobSummary> {
        let (live, ended) = {
            let state = self.inner.state.lock();
            let live: Vec<JobHandle> = state.live.values().cloned().collect();
            (live, state.ended.values().cloned().collect::<Vec<_>>())
        };
        let running = live.iter().map(|handle| handle.record.lock().summary());
        let mut summaries: Vec<JobSummary> =
            running.chain(ended.iter().filter_map(|details| details.summary.clone())).collect();
        summaries
            .sort_by(|a, b| (b.submitted_at_unix_ms, &b.job_id).cmp(&(a.submitted_at_unix_ms, &a.job_id)));
        summaries
    }

    /// How many jobs are RUNNING.
    pub(crate) fn running_count(&self) -> usize {
        self.all_live().iter().filter(|(_, job)| job.record.lock().state() == JobState::Running).count()
    }
}

impl State {
    /// The first conflict of `claims` with those of another job.
    /// Another job than `own` that has claimed one of these locations.
    fn conflict(&self, own: Option<JobId>, claims: &OutputClaims) -> Option<OutputConflict> {
        // A job that is being archived has published all its output.
        let live = self.live.iter().filter(|(_, job)| claims.collide_with(&job.claims));
        let live = live.filter(|(_, job)| !job.record.lock().has_released_output());
        let live = live.filter(|(other, _)| Some(**other) != own);
        let mut live = live.map(|(id, job)| (&job.claims, job.holder(*id)));
        live.find_map(|(held, holder)| claims.conflict_with(held, &holder)).or_else(|| {
            let others = self.unpublished.iter().filter(|(other, _)| Some(**other) != own);
            others.map(|(_, of_job)| of_job).find_map(|(held, holder)| claims.conflict_with(held, holder))
        })
    }

    /// Removes the oldest jobs beyond the limit. Those with unpublished output stay: otherwise nobody could
    /// publish it or give it up, and its locations would stay claimed.
    fn take_surplus(&mut self) -> Vec<JobId> {
        let mut surplus = Vec::new();
        while self.ended.len() > ENDED_JOBS_MAX {
            let ended_at =
                |details: &JobDetails| details.summary.as_ref().map_or(0, |job| job.ended_at_unix_ms);
            let done = self.ended.iter().filter(|(_, details)| !details.has_unpublished_output);
            let done = done.filter(|(id, _)| !self.uncleared.contains(id));
            let has_many_queries = done.clone().filter(|(_, job)| is_query(job)).count() > QUERIES_KEPT_MIN;
            let done = done.filter(|(_, job)| !has_many_queries || is_query(job));
            let oldest = done.min_by_key(|(_, details)| ended_at(details)).map(|(id, _)| *id);
            let Some(oldest) = oldest else { break };
            self.ended.remove(&oldest);
            surplus.push(oldest);
        }
        surplus
    }
}

fn is_query(job: &JobDetails) -> bool {
    let mut operators = job.vertices.iter().flat_map(|vertex| &vertex.metrics).flat_map(|of| &of.operators);
    operators.any(|operator| operator.kind == weir_proto::RESULT_SINK)
}

fn log_failure(id: JobId, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::error!(job = %id, %error, "cannot keep ended jobs on disk");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_jobs_are_forgotten_but_those_that_still_have_metadata() {
        let mut state = State::default();
        for age in 0..ENDED_JOBS_MAX as i64 + 2 {
            let summary = JobSummary { ended_at_unix_ms: age, ..JobSummary::default() };
            let has_unpublished_output = age == 0;
            let details =
                JobDetails { summary: Some(summary), has_unpublished_output, ..JobDetails::default() };
            state.ended.insert(JobId(age as u128), Arc::new(details));
        }
        state.uncleared.insert(JobId(2));
        assert_eq!(state.take_surplus(), [JobId(1), JobId(3)]);
        assert!(state.ended.contains_key(&JobId(0)));
    }

    #[test]
    fn queries_do_not_push_other_jobs_out() {
        use weir_proto::v1::{OperatorMetrics, TaskMetrics, VertexDetails};
        let operators = vec![OperatorMetrics { kind: weir_proto::RESULT_SINK.into(), ..Default::default() }];
        let metrics = Some(TaskMetrics { operators, ..Default::default() });
        let vertices = vec![VertexDetails { metrics, ..Default::default() }];
        let (mut state, query) = (State::default(), Arc::new(JobDetails { vertices, ..Default::default() }));
        state.ended.insert(JobId(0), Arc::default());
        state.ended.extend((1..=ENDED_JOBS_MAX as u128).map(|id| (JobId(id), Arc::clone(&query))));
        assert_eq!(state.take_surplus(), [JobId(1)]);
    }
}
