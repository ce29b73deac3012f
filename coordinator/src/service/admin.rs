//! The service for clients: submit, list, cancel, publish, stop, savepoints, rescale. Converts requests and
//! passes them to the masters; it decides nothing about a job.

use std::time::Duration;

use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};
use weir_checkpoint::CheckpointError;
use weir_core::error::report;
use weir_core::planted::{self, planted};
use weir_core::{JobId, Problem};
use weir_graph::limits::PARALLELISM_MAX;
use weir_proto::v1::job_service_server::JobService;
use weir_proto::v1::{self, NamedJobPhase};

use super::{sql, submission};
use crate::access::{Credentials, claimed_name as client_name};
use crate::drains::{self, NotOrdered};
use crate::job::dispose::dispose;
use crate::job::launch;
use crate::job::letters;
use crate::job::master::{CoordinatorContext, JobMessage};
use crate::job::orders::Reply;
use crate::job::request_key::RequestKey;
use crate::job::state::JobState;
use crate::job::table::JobHandle;
use crate::job::vitals::vitals;
use crate::named_book::Book;
use crate::sql_catalog::CatalogStore;
use crate::timeline::{EventKind, event};
use crate::wire;
use crate::worker_link::Drain;

/// Answers `weir.v1.JobService` for callers that `guarded.rs` has admitted.
pub(crate) struct AdminService {
    context: CoordinatorContext,
    catalog: CatalogStore,
}

impl AdminService {
    /// A service over the jobs of `context`.
    pub(crate) fn new(context: CoordinatorContext, catalog: CatalogStore) -> Self {
        AdminService { context, catalog }
    }

    /// Sends an order to the master of a job, and waits for the reply. A refusal is a failed precondition.
    async fn ask<T>(&self, id: JobId, message: impl FnOnce(Reply<T>) -> JobMessage) -> Result<T, Status> {
        let handle = self.live(id)?;
        let (tx, rx) = oneshot::channel();
        if handle.mailbox.send(message(tx)).await.is_err() {
            self.live(id)?;
        }
        match rx.await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(why)) => Err(Status::failed_precondition(format!("job {id}: {why}"))),
            Err(_) => {
                let state = handle.record.lock().state();
                // Otherwise another master goes on with the job, and maybe with the order.
                Err(match state.is_final() && state != JobState::Suspended {
                    true => has_ended(id, state.name()),
                    false => Status::unknown(format!(
                        "it is not known whether job {id} has taken the order: its coordinator was \
                         interrupted; 'weir events' shows what became of it"
                    )),
                })
            }
        }
    }

    /// As [`AdminService::ask`], for an order that the timeline of the job shows, with its refusal.
    async fn order<T>(
        &self,
        id: JobId,
        text: String,
        message: impl FnOnce(Reply<T>) -> JobMessage,
    ) -> Result<T, Status> {
        self.context.table.tell(id, event(EventKind::Ordered, text)).await;
        let answer = self.ask(id, message).await;
        if let Err(refusal) = &answer {
            let why = refusal.message().trim_start_matches(&format!("job {id}: "));
            self.context.table.tell(id, event(EventKind::OrderRefused, why)).await;
        }
        answer
    }

    async fn publish_again(&self, id: JobId) -> Result<bool, Status> {
        let context = self.context.clone();
        let is_back = tokio::spawn(async move { launch::publish_again(id, &context).await }).await;
        let is_back = is_back.map_err(|error| Status::unknown(report(&error)))?;
        is_back.map_err(|error| Status::unavailable(report(&error)))
    }

    /// Gives up the committed output of a FAILED job; `None` if the job has none, or runs.
    async fn abandon_failed(&self, id: JobId) -> Result<Option<Vec<v1::AbandonedOutput>>, Status> {
        if !self.details(id)?.has_unpublished_output {
            return Ok(None);
        }
        // In a task of its own, as in `submit_job`.
        let context = self.context.clone();
        let abandoned = tokio::spawn(async move { launch::abandon(id, &context).await }).await;
        abandoned.map_err(|error| Status::unknown(report(&error)))?.map_err(Status::internal)
    }

    fn details(&self, id: JobId) -> Result<v1::JobDetails, Status> {
        details(&self.context, id).ok_or_else(|| self.unknown_job(id))
    }

    /// The answer about a job that is not here. While the coordinator shuts down, that does not mean that
    /// there is none: who followed the events of a job was once told so, and gave up.
    fn unknown_job(&self, id: JobId) -> Status {
        match self.context.table.is_closed() {
            true => Status::unavailable(format!(
                "the coordinator is shutting down and does not have job {id} any more; the next one may \
                 know it"
            )),
            false => Status::not_found(format!(
                "there is no job {id}; 'weir list' shows the jobs this coordinator knows"
            )),
        }
    }

    /// The handle of a running job.
    fn live(&self, id: JobId) -> Result<JobHandle, Status> {
        if let Some(handle) = self.context.table.live(id) {
            return Ok(handle);
        }
        let details = self.details(id)?;
        let state = details.summary.unwrap_or_default().state();
        let name = state.as_str_name().trim_start_matches("JOB_STATE_");
        Err(has_ended(id, name))
    }

    /// Checks a job and starts it.
    async fn submit(
        &self,
        request: v1::SubmitJobRequest,
        client: String,
        key: Option<RequestKey>,
    ) -> Result<Response<v1::SubmitJobResponse>, Status> {
        let started = match submission::check(request, key, &self.context).await? {
            Ok(checked) => submission::start(checked, &client, &self.context).await?,
            Err(problems) => Err(problems),
        };
        Ok(Response::new(match started {
            Ok(job) => {
                let risks = job.risks.iter().map(wire::problem).collect();
                v1::SubmitJobResponse { job_id: job.job_id, problems: Vec::new(), risks }
            }
            Err(problems) => refusal(&problems),
        }))
    }
}

#[tonic::async_trait]
impl JobService for AdminService {
    async fn submit_job(
        &self,
        request: Request<v1::SubmitJobRequest>,
    ) -> Result<Response<v1::SubmitJobResponse>, Status> {
        let client = client_name(&request);
        self.submit(request.into_inner(), client, None).await
    }

    async fn submit_job_once(
        &self,
        request: Request<v1::SubmitJobOnceRequest>,
    ) -> Result<Response<v1::SubmitJobResponse>, Status> {
        let client = client_name(&request);
        let v1::SubmitJobOnceRequest { key, submission } = request.into_inner();
        let Some(submission) = submission.filter(|_| !key.is_empty()) else {
            return Err(Status::invalid_argument("field 'key' or 'submission' is missing"));
        };
        let key = (!planted(planted::SUBMITTED_TWICE)).then_some(RequestKey::of(&key, &submission));
        self.submit(submission, client, key).await
    }

    async fn check_job(
        &self,
        request: Request<v1::SubmitJobRequest>,
    ) -> Result<Response<v1::CheckJobResponse>, Status> {
        submission::verdicts(request.into_inner(), &self.context).await.map(Response::new)
    }

    async fn submit_sql(
        &self,
        request: Request<v1::SubmitSqlRequest>,
    ) -> Result<Response<v1::SubmitSqlResponse>, Status> {
        let client = client_name(&request);
        let caller = request.extensions().get::<v1::Caller>().cloned();
        let caller = v1::Caller { name: client, ..caller.ok_or_else(|| Status::internal("no caller"))? };
        let sender = (&caller, &Credentials::of(&request)?);
        sql::submit(request.into_inner(), sender, &self.catalog, &self.context).await.map(Response::new)
    }

    async fn get_catalog(&self, _: Request<v1::GetCatalogRequest>) -> Result<Response<v1::Catalog>, Status> {
        let weir_sql::ClusterCatalog { version, entries } = self.catalog.read(None).await?;
        Ok(Response::new(v1::Catalog { version, entries: entries.into_iter().collect() }))
    }

    async fn change_catalog(
        &self,
        request: Request<v1::ChangeCatalogRequest>,
    ) -> Result<Response<v1::ChangeCatalogResponse>, Status> {
        let by = Credentials::of(&request)?;
        self.catalog.change(request.into_inner(), by).await?;
        Ok(Response::new(v1::ChangeCatalogResponse {}))
    }

    async fn ask_catalog(
        &self,
        request: Request<v1::AskCatalogRequest>,
    ) -> Result<Response<v1::AskCatalogResponse>, Status> {
        let (by, request) = (Credentials::of(&request)?, request.into_inner().try_into()?);
        let with = (&self.context.registry, self.context.clock.as_ref());
        Ok(Response::new(self.catalog.ask_outside(&request, &by, with).await?.into()))
    }

    async fn list_jobs(
        &self,
        _: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListJobsResponse>, Status> {
        let (jobs, is_archive_full) = (self.context.table.summaries(), self.context.table.is_archive_full());
        Ok(Response::new(v1::ListJobsResponse { jobs, is_archive_full }))
    }

    async fn list_vitals(
        &self,
        _: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListVitalsResponse>, Status> {
        let ids = self.context.table.summaries().into_iter().filter_map(|job| job.job_id.parse().ok());
        let jobs = ids.filter_map(|id| details(&self.context, id));
        let jobs = jobs.map(|job| v1::JobVitals {
            summary: job.summary,
            vitals: job.vitals,
            restart_count: job.restart_count,
        });
        Ok(Response::new(v1::ListVitalsResponse { jobs: jobs.collect() }))
    }

    async fn get_samples(
        &self,
        request: Request<v1::GetSamplesRequest>,
    ) -> Result<Response<v1::GetSamplesResponse>, Status> {
        let (id, after) =
            (self.context.table.resolve(&request.get_ref().job_id)?, request.get_ref().after_unix_ms);
        let samples = match self.context.table.live(id) {
            Some(job) => job.record.lock().samples.after(after),
            None => self.details(id).map(|_| Vec::new())?,
        };
        Ok(Response::new(v1::GetSamplesResponse { samples }))
    }

    async fn get_job(&self, request: Request<v1::GetJobRequest>) -> Result<Response<v1::JobDetails>, Status> {
        let id = self.context.table.resolve(&request.get_ref().job_id)?;
        Ok(Response::new(self.details(id)?))
    }

    async fn get_job_graph(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<v1::JobGraph>, Status> {
        let handle = self.live(self.context.table.resolve(&request.get_ref().job_id)?)?;
        let mut graph = handle.record.lock().graph.clone();
        graph.operators.iter_mut().for_each(wire::blank_payload);
        Ok(Response::new(graph))
    }

    type ReadDeadLettersStream = BoxStream<'static, Result<v1::DeadLetterPage, Status>>;

    async fn read_dead_letters(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<Self::ReadDeadLettersStream>, Status> {
        let id = self.context.table.resolve(&request.get_ref().job_id)?;
        let unreadable = |error: CheckpointError| {
            Status::failed_precondition(format!("the dead letters cannot be read: {}", report(&error)))
        };
        let pages = letters::pages((id, &self.details(id)?), &self.context).await.map_err(unreadable)?;
        Ok(Response::new(pages.map_err(unreadable).boxed()))
    }

    type WatchJobStream = ReceiverStream<Result<v1::JobDetails, Status>>;

    async fn watch_job(
        &self,
        request: Request<v1::WatchJobRequest>,
    ) -> Result<Response<Self::WatchJobStream>, Status> {
        let request = request.into_inner();
        let id = self.context.table.resolve(&request.job_id)?;
        let interval = match request.interval_ms {
            0 => Duration::from_millis(500),
            ms @ 50..=60_000 => Duration::from_millis(u64::from(ms)),
            ms => {
                return Err(Status::invalid_argument(format!(
                    "interval_ms is {ms}: 50 to 60000 are allowed, or 0"
                )));
            }
        };
        self.details(id)?;
        let (tx, rx) = mpsc::channel(1);
        tokio::spawn(watch(self.context.clone(), id, interval, tx));
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    type JobEventsStream = ReceiverStream<Result<v1::JobEventsResponse, Status>>;

    async fn job_events(
        &self,
        request: Request<v1::JobEventsRequest>,
    ) -> Result<Response<Self::JobEventsStream>, Status> {
        let request = request.into_inner();
        let id = self.context.table.resolve(&request.job_id)?;
        self.context.table.events(id, None).ok_or_else(|| self.unknown_job(id))?;
        let (tx, rx) = mpsc::channel(1);
        tokio::spawn(events(self.context.clone(), id, request.follow, tx));
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn cancel_job(
        &self,
        request: Request<v1::CancelJobRequest>,
    ) -> Result<Response<v1::CancelJobResponse>, Status> {
        let client = client_name(&request);
        let request = request.into_inner();
        let id = self.context.table.resolve(&request.job_id)?;
        // Otherwise the end of a run that is being cut would start the next.
        if let Some(book) = self
            .context
            .named
            .of_run(id)
            .filter(|book| book.phase() == NamedJobPhase::Cutting && !book.is_deleted())
        {
            let named = self.context.named.clone();
            let suspending = tokio::spawn(async move { named.change(&book.name, Book::suspend).await });
            suspending.await.map_err(|error| Status::unknown(report(&error)))??;
        }
        let given_up = format!("{client} gives up the output that is not visible yet");
        if request.abandon_output
            && let Some(abandoned) = self.abandon_failed(id).await?
        {
            self.context.table.tell(id, event(EventKind::Ordered, given_up)).await;
            return Ok(Response::new(v1::CancelJobResponse { abandoned }));
        }
        let abandoned = match self.order(id, format!("{client} cancels the job"), JobMessage::Cancel).await {
            Err(refusal) if request.abandon_output && refusal.code() == Code::FailedPrecondition => {
                match self.order(id, given_up, JobMessage::AbandonOutput).await {
                    // It may have failed meanwhile.
                    Err(refusal) => self.abandon_failed(id).await?.ok_or(refusal)?,
                    Ok(abandoned) => abandoned,
                }
            }
            canceled => canceled.map(|()| Vec::new())?,
        };
        Ok(Response::new(v1::CancelJobResponse { abandoned }))
    }

    async fn publish_job(
        &self,
        request: Request<v1::PublishJobRequest>,
    ) -> Result<Response<v1::PublishJobResponse>, Status> {
        let id = self.context.table.resolve(&request.get_ref().job_id)?;
        let why = match self.details(id)?.has_unpublished_output {
            true if self.publish_again(id).await? => {
                let text = format!("{} has the final output published again", client_name(&request));
                self.context.table.tell(id, event(EventKind::Ordered, text)).await;
                return Ok(Response::new(v1::PublishJobResponse {}));
            }
            true => "cannot go on; 'weir info' says why",
            false => "has no output that failed to be published",
        };
        Err(Status::failed_precondition(format!("job {id} {why}")))
    }

    async fn stop_job(
        &self,
        request: Request<v1::StopJobRequest>,
    ) -> Result<Response<v1::StopJobResponse>, Status> {
        let text = format!("{} stops the job", client_name(&request));
        let request = request.into_inner();
        let id = self.context.table.resolve(&request.job_id)?;
        let drain = if request.drain { Drain::Yes } else { Drain::No };
        // The sources commit their offsets, so only a drained job may end without state to go on from. A
        // named job keeps that state for its next run.
        let is_named = self.context.named.of_run(id).is_some();
        if request.savepoint || (drain == Drain::No && !is_named) {
            let text = format!("{text} with a savepoint");
            let directory = request.savepoint.then_some(request.savepoint_directory);
            let stop = |answer| JobMessage::StopWithSavepoint(directory, drain, answer);
            let savepoint_path = self.order(id, text, stop).await?;
            return Ok(Response::new(v1::StopJobResponse { savepoint_path }));
        }
        match drain {
            Drain::No => self.order(id, text, JobMessage::HandOver).await?,
            Drain::Yes => self.order(id, text, |answer| JobMessage::Stop(drain, answer)).await?,
        }
        Ok(Response::new(v1::StopJobResponse::default()))
    }

    async fn take_checkpoint(
        &self,
        request: Request<v1::TakeCheckpointRequest>,
    ) -> Result<Response<v1::TakeCheckpointResponse>, Status> {
        let text = format!("{} takes a savepoint", client_name(&request));
        let request = request.into_inner();
        let id = self.context.table.resolve(&request.job_id)?;
        let taken = match request.savepoint {
            true => {
                let take = |answer| JobMessage::TakeSavepoint(Some(request.directory), answer);
                self.order(id, text, take).await?
            }
            false => self.ask(id, JobMessage::TakeCheckpoint).await?,
        };
        Ok(Response::new(v1::TakeCheckpointResponse {
            checkpoint_id: taken.checkpoint_id,
            path: taken.path,
            duration_ms: taken.duration.as_millis() as u64,
        }))
    }

    async fn dispose_savepoint(
        &self,
        request: Request<v1::DisposeSavepointRequest>,
    ) -> Result<Response<v1::DisposeSavepointResponse>, Status> {
        let request = request.into_inner();
        let config = request.config.into_iter().collect();
        dispose(&request.path, &config, &self.context).await.map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::DisposeSavepointResponse {}))
    }

    async fn rescale_job(
        &self,
        request: Request<v1::RescaleJobRequest>,
    ) -> Result<Response<v1::RescaleJobResponse>, Status> {
        let client = client_name(&request);
        let request = request.into_inner();
        let id = self.context.table.resolve(&request.job_id)?;
        if !(1..=PARALLELISM_MAX).contains(&request.parallelism) {
            let given = request.parallelism;
            return Err(Status::invalid_argument(format!(
                "parallelism is {given}: 1 to {PARALLELISM_MAX} are allowed"
            )));
        }
        let text = format!("{client} changes the parallelism to {}", request.parallelism);
        let rescaled =
            self.order(id, text, |answer| JobMessage::Rescale(request.parallelism, answer)).await?;
        Ok(Response::new(v1::RescaleJobResponse {
            pause_ms: rescaled.pause.as_millis() as u64,
            checkpoint_id: rescaled.checkpoint_id,
        }))
    }

    async fn get_cluster(
        &self,
        _: Request<v1::GetClusterRequest>,
    ) -> Result<Response<v1::ClusterDetails>, Status> {
        Ok(Response::new(self.context.cluster.details()))
    }

    async fn cordon_workers(
        &self,
        request: Request<v1::CordonWorkersRequest>,
    ) -> Result<Response<v1::CordonWorkersResponse>, Status> {
        let (order, context) = (request.into_inner(), self.context.clone());
        // In a task of its own: if the client disconnects, the order would be written and not count.
        let ordered = tokio::spawn(async move { drains::cordon(order, &context).await }).await;
        ordered.map_err(|error| Status::unknown(report(&error)))?.map_err(|error| not_ordered(&error))?;
        Ok(Response::new(v1::CordonWorkersResponse {}))
    }

    async fn uncordon_workers(
        &self,
        request: Request<v1::UncordonWorkersRequest>,
    ) -> Result<Response<v1::UncordonWorkersResponse>, Status> {
        let (workers, context) = (request.into_inner().workers, self.context.clone());
        let ordered = tokio::spawn(async move { drains::uncordon(&workers, &context).await }).await;
        ordered.map_err(|error| Status::unknown(report(&error)))?.map_err(|error| not_ordered(&error))?;
        Ok(Response::new(v1::UncordonWorkersResponse {}))
    }
}

/// All details of a job, with how it is doing now.
fn details(context: &CoordinatorContext, id: JobId) -> Option<v1::JobDetails> {
    let job = context.table.details(id)?;
    Some(v1::JobDetails { vitals: Some(vitals(&job, context.clock.wall_unix_us() / 1000)), ..job })
}

fn not_ordered(error: &NotOrdered) -> Status {
    let code = match error {
        NotOrdered::Invalid(_) => Code::InvalidArgument,
        NotOrdered::Unknown(_) => Code::NotFound,
        NotOrdered::NoRoom(_) => Code::FailedPrecondition,
        NotOrdered::NotDurable(_) => Code::Unknown,
    };
    Status::new(code, error.to_string())
}

/// Sends the details of a job at once, then every interval, and a last time when it has ended.
async fn watch(
    context: CoordinatorContext,
    id: JobId,
    interval: Duration,
    tx: mpsc::Sender<Result<v1::JobDetails, Status>>,
) {
    loop {
        // Before the details, so that the last ones show the end of the job.
        let live = context.table.live(id);
        let Some(details) = details(&context, id) else { return };
        if tx.send(Ok(details)).await.is_err() {
            return;
        }
        let Some(handle) = live else { return };
        tokio::select! {
            () = context.clock.sleep(interval) => {}
            () = handle.ended.cancelled() => {}
            () = tx.closed() => return,
        }
    }
}

/// How often new events are looked for.
const EVENTS_INTERVAL: Duration = Duration::from_millis(250);
/// Who follows the events of a job hears after so many looks that somebody is still there.
const SILENT_LOOKS_MAX: u32 = 8;

/// Sends the events of a job, and with `follow` new ones until it has ended.
async fn events(
    context: CoordinatorContext,
    id: JobId,
    follow: bool,
    tx: mpsc::Sender<Result<v1::JobEventsResponse, Status>>,
) {
    let (mut last, mut silent_looks) = (None, SILENT_LOOKS_MAX);
    loop {
        // Before the events, so that the last ones show the end of the job.
        let live = context.table.live(id).filter(|_| follow);
        let Some(answer) = context.table.events(id, last.as_ref()) else { return };
        silent_looks += 1;
        let newest = answer.timeline.iter().flat_map(|timeline| &timeline.events).last();
        if let Some(newest) = newest {
            (last, silent_looks) = (Some(newest.clone()), SILENT_LOOKS_MAX);
        }
        if silent_looks >= SILENT_LOOKS_MAX || live.is_none() {
            silent_looks = 0;
            if tx.send(Ok(answer)).await.is_err() {
                return;
            }
        }
        let Some(handle) = live else { return };
        tokio::select! {
            () = context.clock.sleep(EVENTS_INTERVAL) => {}
            () = handle.ended.cancelled() => {}
            () = tx.closed() => return,
        }
    }
}

fn refusal(problems: &[Problem]) -> v1::SubmitJobResponse {
    tracing::info!(problems = problems.len(), "job refused");
    let problems = problems.iter().map(wire::problem).collect();
    v1::SubmitJobResponse { problems, ..v1::SubmitJobResponse::default() }
}

fn has_ended(id: JobId, state: &str) -> Status {
    Status::failed_precondition(format!("job {id} has ended already: it is {state}"))
}
