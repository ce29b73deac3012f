//! The role that each request of the service for clients takes. It admits a caller, passes the request on to
//! `admin.rs`, and removes from the answer what the caller may not see. Orders are written to the audit log.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use tonic::{Code, Request, Response, Status};
use weir_core::JobId;
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_proto::v1::TokenRole::{Admin, Operator, Viewer};
use weir_proto::v1::job_service_server::{JobService, JobServiceServer};
use weir_proto::v1::{self, TokenRole as Role};

use super::admin::AdminService;
use super::sql::{NAME_THE_JOB, name_query};
use crate::access::{Access, Action, Credentials, check_job};
use crate::job::master::CoordinatorContext;
use crate::job::table::JobTable;
use crate::sql_catalog::CatalogStore;

/// Most bytes of one request. Twice the allowed size of a job graph, so that one that is too large is refused
/// with a reason, and not by a broken connection.
const REQUEST_BYTES_MAX: usize = 2 * GRAPH_BYTES_MAX;

type Answer<T> = Result<Response<T>, Status>;
type Updates<T> = BoxStream<'static, Result<T, Status>>;

/// The kinds of events whose texts may quote a row.
const EVENTS_WITH_ROWS: [&str; 4] =
    ["failure", "record-set-aside", "rule-switched-off", "error-budget-spent"];

/// Serves `weir.v1.JobService`.
pub(crate) struct Guarded {
    admin: AdminService,
    access: Arc<Access>,
    table: JobTable,
}

/// An action on the job with this id or name; on the cluster if that is empty.
pub(super) fn of_job(table: &JobTable, role: Role, verb: &str, job: &str) -> Action {
    if job.is_empty() {
        return Action::new(role, verb, "");
    }
    match table.resolve(job).ok().and_then(|id| Some((id, table.name(id)?))) {
        Some((id, name)) => {
            Action { job_name: Some(name.clone()), ..Action::new(role, verb, format!("{name} ({id})")) }
        }
        // A job may get this name before the request is served.
        None => {
            let job_name = job.parse::<JobId>().is_err().then(|| job.to_owned());
            Action { job_name, ..Action::new(role, verb, job) }
        }
    }
}

fn of_submission(verb: &str, submission: Option<&v1::SubmitJobRequest>) -> Action {
    let name = submission.and_then(|of| of.job.as_ref()).map(|job| job.name.clone()).unwrap_or_default();
    Action { job_name: Some(name.clone()), ..Action::new(Operator, verb, name) }
}

impl Guarded {
    /// The service as a server takes it.
    pub(crate) fn served(context: &CoordinatorContext, access: Arc<Access>) -> JobServiceServer<Guarded> {
        let catalog = CatalogStore::new(Arc::clone(&context.meta), Arc::clone(&access));
        let admin = AdminService::new(context.clone(), catalog);
        let guarded = Guarded { admin, access, table: context.table.clone() };
        JobServiceServer::new(guarded).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    fn admit<T>(
        &self,
        request: &Request<T>,
        role: Role,
        verb: &str,
        job_id: &str,
    ) -> Result<v1::Caller, Status> {
        self.access.admit(&Credentials::of(request)?, &of_job(&self.table, role, verb, job_id))
    }

    /// Carries an order out. The events of its job name the caller's token.
    async fn order<T, A, F: Future<Output = Answer<A>>>(
        &self,
        (action, mut request): (Action, Request<T>),
        send: impl FnOnce(Request<T>) -> F,
        refusal: impl FnOnce(&A) -> Option<String>,
    ) -> Answer<A> {
        let credentials = Credentials::of(&request)?;
        let work = |caller: v1::Caller| {
            if let (true, Ok(name)) = (caller.has_token, caller.name.parse()) {
                request.metadata_mut().insert(weir_proto::CLIENT_NAME, name);
            }
            request.extensions_mut().insert(caller);
            send(request)
        };
        self.access.carry_out((&credentials, &action), work, |answer| refusal(answer.get_ref())).await
    }

    /// Carries a submission out. A query gets a name that fits the token of its caller.
    async fn submit<T, F: Future<Output = Answer<v1::SubmitJobResponse>>>(
        &self,
        mut request: Request<T>,
        submission_of: fn(&mut T) -> Option<&mut v1::SubmitJobRequest>,
        send: impl FnOnce(Request<T>) -> F,
    ) -> Answer<v1::SubmitJobResponse> {
        // `order` refuses and records a caller that is not known.
        let caller = self.access.identify(&Credentials::of(&request)?).unwrap_or_default();
        if let Some(job) = submission_of(request.get_mut()).and_then(|of| of.job.as_mut())
            && job.operators.iter().any(|operator| operator.kind == weir_proto::RESULT_SINK)
        {
            name_query(&mut job.name, &caller);
        }
        let action = of_submission("submit", submission_of(request.get_mut()).as_deref());
        self.order((action, request), send, first_problem).await.map_err(|refusal| {
            match refusal.code() == Code::PermissionDenied && caller.role() >= Operator {
                true => Status::permission_denied(format!("{}: {NAME_THE_JOB}", refusal.message())),
                false => refusal,
            }
        })
    }

    /// Ends a stream when the token of its reader does.
    fn while_admitted<T: Send + 'static>(&self, credentials: Credentials, updates: Updates<T>) -> Updates<T> {
        let access = Arc::clone(&self.access);
        updates.map(move |update| access.identify(&credentials).and(update)).boxed()
    }
}

/// The reasons of bad records quote them, and rows are not for viewers.
fn without_rows(mut job: v1::JobDetails, caller: &v1::Caller) -> v1::JobDetails {
    job.vitals.iter_mut().for_each(|vitals| hide_other_jobs(vitals, caller));
    if caller.role() < Operator {
        job.dropped_reason.clear();
        job.vitals.iter_mut().for_each(hide_keys);
        job.failure.iter_mut().chain(&mut job.last_restart_cause).for_each(|of| _ = hide_rows(of));
        job.timeline.iter_mut().for_each(hide_rows_of_events);
        for vertex in &mut job.vertices {
            for metrics in vertex.subtasks.iter_mut().flat_map(|task| &mut task.metrics) {
                metrics.hot_key.clear();
                metrics.untimely_keys.clear();
            }
            let all = vertex.subtasks.iter_mut().flat_map(|of| &mut of.metrics).chain(&mut vertex.metrics);
            let reasons = all.flat_map(|of| &mut of.operators).flat_map(|of| &mut of.bad_reasons);
            reasons.for_each(|reason| reason.first_message.clear());
        }
    }
    job
}

fn hide_other_jobs(vitals: &mut v1::Vitals, caller: &v1::Caller) {
    if !caller.jobs.is_empty() {
        crate::job::vitals::hide_neighbours(vitals);
    }
}

fn hide_keys(vitals: &mut v1::Vitals) {
    vitals.untimely_keys.clear();
    vitals.scaling.iter_mut().for_each(|scaling| scaling.hot_key.clear());
}

/// A failure that the job itself has caused may quote a row. Returns what is shown in its place.
fn hide_rows(failure: &mut v1::Failure) -> Option<String> {
    let text = format!("{}: only operators see its details", failure.code);
    (failure.domain == "user").then(|| failure.chain = vec![text.clone()]).map(|()| text)
}

fn hide_rows_of_events(timeline: &mut v1::JobTimeline) {
    for event in &mut timeline.events {
        if let Some(text) = event.failure.as_mut().and_then(hide_rows) {
            event.text = text;
        } else if EVENTS_WITH_ROWS.contains(&&*event.kind) {
            event.text = "only operators see its details".to_owned();
        }
    }
}

fn is_visible(job: &v1::JobSummary, caller: &v1::Caller) -> bool {
    check_job(caller, &job.name).is_ok()
}

fn first_problem(answer: &v1::SubmitJobResponse) -> Option<String> {
    answer.problems.first().map(|problem| problem.reason.clone())
}

#[tonic::async_trait]
impl JobService for Guarded {
    async fn submit_job(&self, request: Request<v1::SubmitJobRequest>) -> Answer<v1::SubmitJobResponse> {
        self.submit(request, |submission| Some(submission), |request| self.admin.submit_job(request)).await
    }

    async fn submit_job_once(
        &self,
        request: Request<v1::SubmitJobOnceRequest>,
    ) -> Answer<v1::SubmitJobResponse> {
        self.submit(request, |once| once.submission.as_mut(), |request| self.admin.submit_job_once(request))
            .await
    }

    async fn check_job(&self, request: Request<v1::SubmitJobRequest>) -> Answer<v1::CheckJobResponse> {
        self.access.admit(&Credentials::of(&request)?, &of_submission("check", Some(request.get_ref())))?;
        self.admin.check_job(request).await
    }

    async fn submit_sql(&self, request: Request<v1::SubmitSqlRequest>) -> Answer<v1::SubmitSqlResponse> {
        // The names of its jobs are checked when they are planned.
        let action = Action::new(Operator, "submit", "a SQL script");
        let refusal = |answer: &v1::SubmitSqlResponse| answer.problems.first().map(|of| of.reason.clone());
        self.order((action, request), |request| self.admin.submit_sql(request), refusal).await
    }

    async fn get_catalog(&self, request: Request<v1::GetCatalogRequest>) -> Answer<v1::Catalog> {
        // The options of its tables have addresses.
        self.admit(&request, Operator, "read catalog", "")?;
        self.admin.get_catalog(request).await
    }

    async fn change_catalog(
        &self,
        request: Request<v1::ChangeCatalogRequest>,
    ) -> Answer<v1::ChangeCatalogResponse> {
        // `CatalogStore` admits and records each change, since a script can make one too.
        self.admin.change_catalog(request).await
    }

    async fn ask_catalog(&self, request: Request<v1::AskCatalogRequest>) -> Answer<v1::AskCatalogResponse> {
        self.admit(&request, Operator, "use outside catalog", "")?;
        self.admin.ask_catalog(request).await
    }

    async fn list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Answer<v1::ListJobsResponse> {
        let caller = self.admit(&request, Viewer, "view", "")?;
        let mut answer = self.admin.list_jobs(request).await?;
        answer.get_mut().jobs.retain(|job| is_visible(job, &caller));
        Ok(answer)
    }

    async fn list_vitals(&self, request: Request<v1::ListJobsRequest>) -> Answer<v1::ListVitalsResponse> {
        let caller = self.admit(&request, Viewer, "view", "")?;
        let mut answer = self.admin.list_vitals(request).await?;
        for vitals in answer.get_mut().jobs.iter_mut().flat_map(|job| &mut job.vitals) {
            hide_keys(vitals);
            hide_other_jobs(vitals, &caller);
        }
        answer.get_mut().jobs.retain(|job| job.summary.as_ref().is_some_and(|job| is_visible(job, &caller)));
        Ok(answer)
    }

    async fn get_samples(&self, request: Request<v1::GetSamplesRequest>) -> Answer<v1::GetSamplesResponse> {
        self.admit(&request, Viewer, "view", &request.get_ref().job_id)?;
        self.admin.get_samples(request).await
    }

    async fn get_job(&self, request: Request<v1::GetJobRequest>) -> Answer<v1::JobDetails> {
        let caller = self.admit(&request, Viewer, "view", &request.get_ref().job_id)?;
        Ok(self.admin.get_job(request).await?.map(|job| without_rows(job, &caller)))
    }

    async fn get_job_graph(&self, request: Request<v1::GetJobRequest>) -> Answer<v1::JobGraph> {
        // Its settings have rules and addresses.
        self.admit(&request, Operator, "read job file", &request.get_ref().job_id)?;
        self.admin.get_job_graph(request).await
    }

    type ReadDeadLettersStream = Updates<v1::DeadLetterPage>;

    async fn read_dead_letters(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Answer<Self::ReadDeadLettersStream> {
        let action = of_job(&self.table, Operator, "read dead letters", &request.get_ref().job_id);
        let credentials = Credentials::of(&request)?;
        let caller = self.access.admit(&credentials, &action)?;
        self.access.record_once(&credentials, &caller, &action, "allowed".to_owned());
        let pages = self.admin.read_dead_letters(request).await?.into_inner();
        Ok(Response::new(self.while_admitted(credentials, pages)))
    }

    type WatchJobStream = Updates<v1::JobDetails>;

    async fn watch_job(&self, request: Request<v1::WatchJobRequest>) -> Answer<Self::WatchJobStream> {
        let caller = self.admit(&request, Viewer, "view", &request.get_ref().job_id)?;
        let credentials = Credentials::of(&request)?;
        let updates = self.admin.watch_job(request).await?.into_inner();
        let updates = updates.map(move |update| update.map(|job| without_rows(job, &caller)));
        Ok(Response::new(self.while_admitted(credentials, updates.boxed())))
    }

    type JobEventsStream = Updates<v1::JobEventsResponse>;

    async fn job_events(&self, request: Request<v1::JobEventsRequest>) -> Answer<Self::JobEventsStream> {
        let caller = self.admit(&request, Viewer, "view", &request.get_ref().job_id)?;
        let credentials = Credentials::of(&request)?;
        let events = self.admin.job_events(request).await?.into_inner().map(move |mut answer| {
            let timelines = answer.iter_mut().flat_map(|answer| &mut answer.timeline);
            timelines.filter(|_| caller.role() < Operator).for_each(hide_rows_of_events);
            answer
        });
        Ok(Response::new(self.while_admitted(credentials, events.boxed())))
    }

    async fn cancel_job(&self, request: Request<v1::CancelJobRequest>) -> Answer<v1::CancelJobResponse> {
        let action = of_job(&self.table, Operator, "cancel", &request.get_ref().job_id);
        self.order((action, request), |request| self.admin.cancel_job(request), |_| None).await
    }

    async fn publish_job(&self, request: Request<v1::PublishJobRequest>) -> Answer<v1::PublishJobResponse> {
        let action = of_job(&self.table, Operator, "publish", &request.get_ref().job_id);
        self.order((action, request), |request| self.admin.publish_job(request), |_| None).await
    }

    async fn stop_job(&self, request: Request<v1::StopJobRequest>) -> Answer<v1::StopJobResponse> {
        let action = of_job(&self.table, Operator, "stop", &request.get_ref().job_id);
        self.order((action, request), |request| self.admin.stop_job(request), |_| None).await
    }

    async fn take_checkpoint(
        &self,
        request: Request<v1::TakeCheckpointRequest>,
    ) -> Answer<v1::TakeCheckpointResponse> {
        let verb = if request.get_ref().savepoint { "savepoint" } else { "checkpoint" };
        let action = of_job(&self.table, Operator, verb, &request.get_ref().job_id);
        self.order((action, request), |request| self.admin.take_checkpoint(request), |_| None).await
    }

    async fn rescale_job(&self, request: Request<v1::RescaleJobRequest>) -> Answer<v1::RescaleJobResponse> {
        let action = of_job(&self.table, Operator, "rescale", &request.get_ref().job_id);
        self.order((action, request), |request| self.admin.rescale_job(request), |_| None).await
    }

    async fn dispose_savepoint(
        &self,
        request: Request<v1::DisposeSavepointRequest>,
    ) -> Answer<v1::DisposeSavepointResponse> {
        let action = Action::new(Admin, "dispose", &request.get_ref().path);
        self.order((action, request), |request| self.admin.dispose_savepoint(request), |_| None).await
    }

    async fn get_cluster(&self, request: Request<v1::GetClusterRequest>) -> Answer<v1::ClusterDetails> {
        let caller = self.admit(&request, Viewer, "view", "")?;
        let mut answer = self.admin.get_cluster(request).await?;
        for worker in answer.get_mut().workers.iter_mut().filter(|_| !caller.jobs.is_empty()) {
            let name = |id: &String| id.parse().ok().and_then(|id| self.table.name(id));
            worker.job_ids.retain(|id| name(id).is_some_and(|name| check_job(&caller, &name).is_ok()));
            // It names jobs.
            worker.blocked_by.clear();
        }
        Ok(answer)
    }

    async fn cordon_workers(
        &self,
        request: Request<v1::CordonWorkersRequest>,
    ) -> Answer<v1::CordonWorkersResponse> {
        let verb = if request.get_ref().drain { "drain" } else { "cordon" };
        let action = Action::new(Admin, verb, request.get_ref().workers.join(", "));
        self.order((action, request), |request| self.admin.cordon_workers(request), |_| None).await
    }

    async fn uncordon_workers(
        &self,
        request: Request<v1::UncordonWorkersRequest>,
    ) -> Answer<v1::UncordonWorkersResponse> {
        let action = Action::new(Admin, "uncordon", request.get_ref().workers.join(", "));
        self.order((action, request), |request| self.admin.uncordon_workers(request), |_| None).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_for_some_jobs_learns_nothing_of_a_neighbour() {
        let text = "is slowed down by the job `payroll`".to_owned();
        let found = v1::JobFinding { kind: "neighbour".to_owned(), text: text.clone(), is_grave: false };
        let vitals = Some(v1::Vitals { diagnosis: text, findings: vec![found], ..Default::default() });
        let job = v1::JobDetails { vitals, ..Default::default() };
        let seen = ["", "fraud-*"].map(|jobs| {
            let caller = v1::Caller { role: Operator.into(), jobs: jobs.to_owned(), ..Default::default() };
            format!("{:?}", without_rows(job.clone(), &caller)).matches("payroll").count()
        });
        assert_eq!(seen, [2, 0]);
    }

    #[test]
    fn viewers_see_no_hot_or_untimely_key() {
        let key = || "card = 4711".to_owned();
        let untimely = || vec![v1::UntimelyKey { key: key(), ..Default::default() }];
        let metrics = v1::TaskMetrics { hot_key: key(), untimely_keys: untimely(), ..Default::default() };
        let sum = Some(crate::job::counters::sum([&metrics]));
        let subtasks = vec![v1::SubtaskDetails { metrics: Some(metrics), ..Default::default() }];
        let scaling = Some(v1::Scaling { hot_key: key(), ..Default::default() });
        let job = v1::JobDetails {
            vertices: vec![v1::VertexDetails { metrics: sum, subtasks, ..Default::default() }],
            vitals: Some(v1::Vitals { scaling, untimely_keys: untimely(), ..Default::default() }),
            ..Default::default()
        };
        let seen = [Viewer, Operator].map(|role| {
            let caller = v1::Caller { role: role.into(), ..Default::default() };
            format!("{:?}", without_rows(job.clone(), &caller)).matches(&key()).count()
        });
        assert_eq!(seen, [0, 4]);
    }
}
