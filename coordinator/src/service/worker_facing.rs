//! The service for workers: one stream at a time for each worker process. Its first message registers the
//! worker. Then come heartbeats, which renew its lease, and reports, which are forwarded to the masters. A
//! broken stream does not end the session: the next stream continues it. Messages about jobs that do not run
//! are stale, and ignored.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use weir_core::{JobId, WorkerId};
use weir_proto::peer::Peer;
use weir_proto::v1;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_link_service_server::WorkerLinkService;
use weir_proto::v1::worker_message::Message as Report;

use super::listen::listen;
use super::report_queue::ReportQueue;
use crate::alignment::AlignmentGroups;
use crate::cluster::AttachedSession;
use crate::config::CoordinatorConfig;
use crate::job::master::{CoordinatorContext, JobMessage};
use crate::job::state::TaskKey;
use crate::worker_link::{SessionInfo, WorkerLink};

/// Most slots one worker may offer.
const SLOTS_MAX: u32 = 1024;
/// Most bytes of a worker's id or address.
const TEXT_BYTES_MAX: usize = 256;

/// Serves `weir.v1.WorkerLinkService`.
#[derive(Clone)]
pub(crate) struct WorkerFacing {
    context: CoordinatorContext,
    times: SessionTimes,
    /// By session number.
    report_queues: Arc<Mutex<BTreeMap<u64, Arc<ReportQueue>>>>,
    alignment: Arc<Mutex<AlignmentGroups>>,
    closing: CancellationToken,
}

#[derive(Clone, Copy)]
struct SessionTimes {
    heartbeat_interval: Duration,
    lease: Duration,
    publish_lease: Duration,
}

/// A session with its present stream.
struct Session {
    link: WorkerLink,
    queue: Arc<ReportQueue>,
    /// Cancelled when another stream replaces this one.
    replaced: CancellationToken,
}

impl WorkerFacing {
    /// A service whose streams end with `closing`.
    pub(crate) fn new(
        context: CoordinatorContext,
        config: &CoordinatorConfig,
        closing: CancellationToken,
    ) -> Self {
        let CoordinatorConfig { heartbeat_interval, lease, publish_lease, .. } = *config;
        let times = SessionTimes { heartbeat_interval, lease, publish_lease: publish_lease.min(lease) };
        let alignment = AlignmentGroups::new(context.cluster.heartbeat_timeout());
        let alignment = Arc::new(Mutex::new(alignment));
        WorkerFacing { context, times, report_queues: Arc::default(), alignment, closing }
    }
}

type Orders = Pin<Box<dyn Stream<Item = Result<v1::CoordinatorMessage, Status>> + Send>>;

#[tonic::async_trait]
impl WorkerLinkService for WorkerFacing {
    type AttachStream = Orders;

    async fn attach(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
    ) -> Result<Response<Orders>, Status> {
        let peer = Peer::of(&request)?;
        let mut reports = request.into_inner();
        let Some(mut register) = self.first_message(&mut reports).await else {
            return Err(Status::invalid_argument(
                "the first message of a worker must be Register, and come at once",
            ));
        };
        // It tries again, because certificates are renewed without a restart.
        peer.check_address(&register.data_address).map_err(Status::permission_denied)?;
        if let Err(reason) = check(&register) {
            return Ok(self.refuse(&register.worker, reason));
        }
        // Its lease counts from when it has sent this.
        if !self.still_leads().await {
            return Err(Status::unavailable("this coordinator does not lead any more"));
        }
        if !register.crashes.is_empty() {
            self.context.cluster.was_crashed(&register);
        }
        tokio::spawn(self.clone().forward_crashes(std::mem::take(&mut register.crashes)));
        let worker = register.worker.clone();
        let (session, orders) = match self.begin_session(register) {
            Ok(begun) => begun,
            Err(reason) => return Ok(self.refuse(&worker, reason)),
        };
        // Jobs still hold the link of a lost worker, so the stream does not end by itself.
        let over = [session.link.lost().clone(), session.replaced.clone(), self.closing.clone()];
        tokio::spawn(self.clone().serve_stream(session, reports));
        let orders = orders.map(Ok).take_until(async move {
            futures::future::select_all(over.iter().map(|over| Box::pin(over.cancelled()))).await;
        });
        Ok(Response::new(Box::pin(orders)))
    }
}

impl WorkerFacing {
    async fn first_message(&self, reports: &mut Streaming<v1::WorkerMessage>) -> Option<v1::Register> {
        let first = tokio::select! {
            first = reports.message() => first.ok().flatten(),
            () = self.context.clock.sleep(self.times.lease) => None,
            () = self.closing.cancelled() => None,
        };
        match first.and_then(|first| first.message) {
            Some(Report::Register(register)) => Some(register),
            _ => {
                tracing::warn!("a worker's stream did not begin with Register");
                None
            }
        }
    }

    /// Whether this coordinator leads, asked now. Waits while it is cut off from a majority of the others,
    /// for as long as it may believe that it leads.
    async fn still_leads(&self) -> bool {
        tokio::select! {
            leads = self.context.meta.leads() => leads.is_ok(),
            () = self.closing.cancelled() => false,
        }
    }

    /// Tells the masters which of their tasks crashed the earlier process of the worker.
    async fn forward_crashes(self, crashes: Vec<v1::TaskCrash>) {
        self.context.jobs_live.cancelled().await;
        for crash in crashes {
            let job = crash.token.as_ref().map(|token| token.job_id.clone());
            self.send_to_master(job, JobMessage::WorkerKilled(crash)).await;
        }
    }

    /// The answer that makes a worker end.
    fn refuse(&self, worker: &str, reason: String) -> Response<Orders> {
        tracing::warn!(worker, reason, "worker refused");
        let refused = self.unnumbered(Order::Refused(v1::Refused { reason }));
        Response::new(Box::pin(futures::stream::iter([Ok(refused)])))
    }

    fn unnumbered(&self, message: Order) -> v1::CoordinatorMessage {
        let leader_term = self.context.term;
        v1::CoordinatorMessage { message: Some(message), leader_term, ..Default::default() }
    }

    /// Registers a worker: continues its session, or begins one. Returns the messages for it, `Registered`
    /// first.
    ///
    /// **Errors**: why the cluster does not admit it.
    fn begin_session(
        &self,
        mut register: v1::Register,
    ) -> Result<(Session, impl Stream<Item = v1::CoordinatorMessage> + Send + use<>), String> {
        let info = SessionInfo {
            worker: WorkerId(register.worker.clone()),
            data_address: register.data_address.clone(),
            session: self.context.stores.draw().max(1),
            leader_term: self.context.term,
        };
        let (orders_taken, tasks) = (register.orders_taken, std::mem::take(&mut register.tasks));
        let (link, orders_taken, running) = match self.context.cluster.attach(register, info)? {
            AttachedSession::Resumed(link) => (link, orders_taken, RunningTasks::default()),
            AttachedSession::New(link, expecting) => (link, 0, by_job(expecting, tasks)),
        };
        let queue = self.report_queue(&link, running);
        let (orders, replaced) = link.open(orders_taken);
        let millis = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        let registered = self.unnumbered(Order::Registered(v1::Registered {
            term: self.context.term,
            heartbeat_interval_ms: millis(self.times.heartbeat_interval),
            lease_ms: millis(self.times.lease),
            publish_lease_ms: millis(self.times.publish_lease),
            session: link.session(),
            reports_taken: queue.forwarded(),
            drains_workers: true,
            residency: weir_core::residency::announced(),
        }));
        Ok((Session { link, queue, replaced }, futures::stream::iter([registered]).chain(orders)))
    }

    /// The report queue of a session. Its reports are forwarded until the worker is lost. `running` are the
    /// tasks that the worker had when the session began.
    fn report_queue(&self, link: &WorkerLink, running: RunningTasks) -> Arc<ReportQueue> {
        let mut report_queues = self.report_queues.lock();
        let known = report_queues.get(&link.session()).cloned();
        known.unwrap_or_else(|| {
            let (queue, reports) = ReportQueue::new();
            let queue = Arc::new(queue);
            report_queues.insert(link.session(), Arc::clone(&queue));
            tokio::spawn(self.clone().forward_reports(link.clone(), Arc::clone(&queue), running, reports));
            queue
        })
    }

    async fn forward_reports(
        self,
        link: WorkerLink,
        queue: Arc<ReportQueue>,
        running: RunningTasks,
        mut reports: mpsc::Receiver<(u64, Report)>,
    ) {
        let all = async {
            // Until then the jobs of the earlier coordinator have no masters, and reports about them would be
            // lost.
            self.context.jobs_live.cancelled().await;
            self.announce_session(&link, running).await;
            while let Some((number, report)) = reports.recv().await {
                self.forward(&link, report).await;
                queue.set_forwarded(number);
            }
        };
        tokio::select! {
            () = all => {}
            () = link.lost().cancelled() => {}
        }
        self.report_queues.lock().remove(&link.session());
    }

    /// Tells the masters that a worker has begun a session, and which tasks it runs. Cancels tasks that
    /// belong to no running job.
    async fn announce_session(&self, link: &WorkerLink, running: RunningTasks) {
        for (job, tasks) in running {
            let attempts = attempts_of(&tasks);
            let message = JobMessage::WorkerAttached(link.clone(), tasks);
            let is_told = match self.context.table.live(job) {
                Some(handle) => handle.mailbox.send(message).await.is_ok(),
                None => false,
            };
            for attempt in attempts.into_iter().filter(|_| !is_told) {
                tracing::info!(worker = %link.worker(), %job, "cancels tasks that belong to no running job");
                link.cancel(attempt);
            }
        }
    }

    /// Reads a stream until it ends, then checks whether the process of the worker still runs.
    async fn serve_stream(self, session: Session, reports: Streaming<v1::WorkerMessage>) {
        let Session { link, replaced, .. } = &session;
        let conversation = async {
            let heard = || self.context.cluster.heard(link);
            let why = listen(reports, heard, || self.still_leads(), |it| self.take(&session, it)).await;
            tracing::info!(worker = %link.worker(), why, "the connection to a worker has ended");
            self.context.cluster.disconnected(link);
            self.context.probes.until_gone(link.data_address()).await;
            self.context.cluster.nobody_listens(link);
        };
        tokio::select! {
            biased;
            () = link.lost().cancelled() => {}
            () = replaced.cancelled() => {}
            () = self.closing.cancelled() => {}
            () = conversation => {}
        }
    }

    /// Takes a message of a worker; a heartbeat only from [`listen`], which has the leadership confirmed.
    ///
    /// **Errors**: why the stream has to end.
    fn take(&self, session: &Session, message: v1::WorkerMessage) -> Result<(), &'static str> {
        let Session { link, queue, .. } = session;
        match message.message {
            Some(Report::Heartbeat(beat)) => {
                link.taken(beat.orders_taken);
                self.context.cluster.set_memory(link, (beat.memory_used_bytes, beat.memory_max_bytes));
                if beat.is_leaving {
                    self.context.cluster.leaves(link);
                }
                let (sequence, reports_taken) = (beat.sequence, queue.forwarded());
                let now = self.context.clock.monotonic();
                let aligned = self.alignment.lock().heard(link.worker(), &beat.tasks, now);
                let may_leave = self.context.cluster.may_leave(link);
                let mut ended_jobs = beat.jobs_with_unused_copies;
                ended_jobs
                    .retain(|id| id.parse().is_ok_and(|job| self.context.table.ended_job(job).is_some()));
                link.answer(v1::HeartbeatAnswered {
                    sequence,
                    reports_taken,
                    aligned,
                    may_leave,
                    ended_jobs,
                });
                self.note_shortages(&beat.shortages);
                self.count(beat.tasks);
                Ok(())
            }
            Some(Report::Register(_)) => Err("it registered twice"),
            Some(report) => queue.put(message.sequence, report),
            None => Ok(()),
        }
    }

    async fn forward(&self, link: &WorkerLink, report: Report) {
        let worker = link.worker();
        match report {
            Report::Register(_) | Report::Heartbeat(_) => {}
            // After its last reports, so that its jobs know how their tasks ended.
            Report::Leave(_) => self.context.cluster.left(link),
            Report::TaskStateChanged(change) => {
                let job = change.token.as_ref().map(|token| token.job_id.clone());
                self.send_to_master(job, JobMessage::TaskChanged(worker.clone(), change)).await;
            }
            Report::CheckpointAcknowledged(answer) => {
                let job = answer.token.as_ref().map(|token| token.job_id.clone());
                self.send_to_master(job, JobMessage::CheckpointAcknowledged(worker.clone(), answer)).await;
            }
            Report::CheckpointDeclined(answer) => {
                let job = answer.token.as_ref().map(|token| token.job_id.clone());
                self.send_to_master(job, JobMessage::CheckpointDeclined(worker.clone(), answer)).await;
            }
            Report::OutputPinned(answer) => self.context.pins.answered(answer),
            Report::Published(answer) => {
                let job = answer.token.as_ref().map(|token| token.job_id.clone());
                self.send_to_master(job, JobMessage::SinkAnswered(worker.clone(), answer)).await;
            }
        }
    }

    async fn send_to_master(&self, job: Option<String>, message: JobMessage) {
        let job = job.as_deref().and_then(|id| id.parse::<JobId>().ok());
        match job.and_then(|id| self.context.table.live(id)) {
            // The mailbox of a job that has just ended may be closed.
            Some(handle) => drop(handle.mailbox.send(message).await),
            None => tracing::debug!(?message, "ignored a message about a job that does not run"),
        }
    }

    fn note_shortages(&self, shortages: &[v1::Shortage]) {
        let now_unix_ms = self.context.clock.wall_unix_us() / 1000;
        for shortage in shortages {
            let job = shortage.job_id.parse::<JobId>().ok();
            if let Some(handle) = job.and_then(|id| self.context.table.live(id)) {
                handle.record.lock().watch.shortages.note(shortage, now_unix_ms);
            }
        }
    }

    fn count(&self, tasks: Vec<v1::TaskReport>) {
        let mut by_token: BTreeMap<_, (v1::FencingToken, Vec<(TaskKey, v1::TaskMetrics)>)> = BTreeMap::new();
        for report in tasks {
            if let (Some(token), Some(task), Some(metrics)) = (report.token, report.task, report.metrics) {
                let name = (token.job_id.clone(), token.attempt, token.region_attempt);
                let counts = by_token.entry(name).or_insert_with(|| (token, Vec::new()));
                counts.1.push((task.into(), metrics));
            }
        }
        for ((job, ..), (token, counts)) in by_token {
            let handle = job.parse::<JobId>().ok().and_then(|id| self.context.table.live(id));
            if let Some(handle) = handle {
                // If the mailbox is full, the next heartbeat brings newer counters.
                let _ = handle.mailbox.try_send(JobMessage::MetricsReported(token, counts));
            }
        }
    }
}

/// The tasks of a worker by job; each is given by its last report.
type RunningTasks = BTreeMap<JobId, Vec<v1::TaskStateChanged>>;

/// Sorts the tasks of a worker by job. Includes jobs that expect tasks there and have none.
fn by_job(expecting: Vec<JobId>, tasks: Vec<v1::TaskStateChanged>) -> RunningTasks {
    let mut running: RunningTasks = expecting.into_iter().map(|job| (job, Vec::new())).collect();
    for task in tasks {
        match task.token.as_ref().and_then(|token| token.job_id.parse::<JobId>().ok()) {
            Some(job) => running.entry(job).or_default().push(task),
            None => tracing::warn!(?task, "a worker runs a task without a job"),
        }
    }
    running
}

/// The attempts of these tasks, each once.
fn attempts_of(tasks: &[v1::TaskStateChanged]) -> Vec<v1::FencingToken> {
    let mut attempts: Vec<_> = tasks.iter().filter_map(|task| task.token.clone()).collect();
    attempts.dedup();
    attempts
}

fn check(register: &v1::Register) -> Result<(), String> {
    weir_proto::version::check("the worker", &register.version).map_err(|error| error.to_string())?;
    let texts = [&register.worker, &register.data_address, &register.http_address, &register.home];
    if register.worker.is_empty() || texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(format!(
            "the worker's id must not be empty, ids and addresses not longer than {TEXT_BYTES_MAX}"
        ));
    }
    if !(1..=SLOTS_MAX).contains(&register.slots) {
        return Err(format!("the worker offers {} slots: 1 to {SLOTS_MAX} are allowed", register.slots));
    }
    Ok(())
}
