//! The service for named jobs: admits callers, and passes their orders to the books.

mod apply;
mod builds;
mod standby;

use std::sync::Arc;

use tonic::{Request, Response, Status};
use weir_core::error::report;
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_proto::v1::TokenRole::{Operator, Viewer};
use weir_proto::v1::named_job_service_server::{NamedJobService, NamedJobServiceServer};
use weir_proto::v1::{self, TokenRole as Role};

use self::apply::{Order, check_name, check_request};
use super::document::{self, PlannedDocument};
use crate::access::{Access, Action, Credentials, check_job};
use crate::job::master::CoordinatorContext;
use crate::named::Drivers;
use crate::named_book::{Book, no_job, no_revision};
use crate::sql_catalog::CatalogStore;
use crate::standby::Site;

/// A text and its graph, each twice as large as allowed: those are refused with a reason.
const REQUEST_BYTES_MAX: usize = 4 * GRAPH_BYTES_MAX;

type Answer<T> = Result<Response<T>, Status>;

/// Serves `weir.v1.NamedJobService`.
#[derive(Clone)]
pub(crate) struct NamedJobs {
    context: CoordinatorContext,
    access: Arc<Access>,
    drivers: Drivers,
    site: Option<Site>,
    /// Only read.
    catalog: CatalogStore,
}

fn action(role: Role, verb: &str, name: &str) -> Action {
    Action {
        job_name: Some(name.to_owned()).filter(|name| !name.is_empty()),
        ..Action::new(role, verb, name)
    }
}

fn refusal(answer: &v1::ApplyJobResponse) -> Option<String> {
    answer.problems.first().map(|problem| problem.reason.clone())
}

/// In a task of its own: if the client disconnects, a change would be written and not count.
pub(super) async fn to_its_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(change).await.map_err(|error| Status::unknown(report(&error)))?
}

impl NamedJobs {
    /// The service as a server takes it.
    pub(crate) fn served(
        context: &CoordinatorContext,
        access: Arc<Access>,
        drivers: Drivers,
        site: Option<Site>,
    ) -> NamedJobServiceServer<NamedJobs> {
        let catalog = CatalogStore::new(Arc::clone(&context.meta), Arc::clone(&access));
        let service = NamedJobs { context: context.clone(), access, drivers, site, catalog };
        NamedJobServiceServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// A leader that was replaced must not say that a job is missing or unchanged: a controller acts on that.
    async fn confirm_lead(&self) -> Result<(), Status> {
        self.context.meta.leads().await.map_err(|error| Status::unavailable(error.to_string()))
    }

    async fn book(&self, by: &Credentials, action: &Action) -> Result<(Arc<Book>, v1::Caller), Status> {
        let caller = self.access.admit(by, action)?;
        self.confirm_lead().await?;
        Ok((self.context.named.book(&action.object).ok_or_else(|| no_job(&action.object))?, caller))
    }

    async fn change(
        &self,
        by: Credentials,
        action: Action,
        change: impl FnOnce(&mut Book) -> Result<(), Status> + Send + 'static,
    ) -> Answer<v1::NamedJob> {
        let (service, name) = (self.clone(), action.object.clone());
        let work = |caller: v1::Caller| {
            to_its_end(async move {
                service.confirm_lead().await?;
                Ok(service.context.named.change(&name, change).await?.shown(caller.role()))
            })
        };
        self.access.carry_out((&by, &action), work, |_| None).await.map(Response::new)
    }

    /// Carries out an apply or a rollback. What can change nothing stays out of the audit log.
    async fn order(&self, by: &Credentials, verb: &str, order: Order) -> Answer<v1::ApplyJobResponse> {
        let action = action(Operator, verb, &order.request.name);
        let owner = self.context.named.book(&action.object).and_then(|book| book.owner.clone());
        let is_resent = owner.is_some() && owner == order.request.owner && !order.request.retry;
        if order.request.dry_run || is_resent {
            let caller = self.access.admit(by, &action)?;
            return self.apply(order, caller).await.map(Response::new);
        }
        let work = |caller| self.apply(order, caller);
        self.access.carry_out((by, &action), work, refusal).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl NamedJobService for NamedJobs {
    async fn apply_job(&self, request: Request<v1::ApplyJobRequest>) -> Answer<v1::ApplyJobResponse> {
        let (by, mut request) = (Credentials::of(&request)?, request.into_inner());
        // A name in the document is checked when that is planned.
        self.access.admit(&by, &action(Operator, "apply", &request.name))?;
        check_request(&request).map_err(Status::invalid_argument)?;
        let missing = || Status::invalid_argument("field 'document' is missing");
        let document = request.document.take().ok_or_else(missing)?;
        document::check_size(&document).map_err(Status::invalid_argument)?;
        let planned = match request.job.take() {
            Some(graph) => Ok(PlannedDocument::of_graph(graph)),
            None => document::plan(&document, &self.catalog, &self.context).await,
        };
        let planned = planned.and_then(|planned| {
            if request.name.is_empty() {
                request.name.clone_from(&planned.graph.name);
            }
            check_name(&request.name).map(|()| planned)
        });
        self.order(&by, "apply", Order { request, document, planned, copy_of: 0, rewind: None }).await
    }

    async fn rollback_job(&self, request: Request<v1::RollbackJobRequest>) -> Answer<v1::ApplyJobResponse> {
        let by = Credentials::of(&request)?;
        let rollback = request.into_inner();
        let (book, _) = self.book(&by, &action(Operator, "roll back", &rollback.name)).await?;
        let (copy_of, rewind) = builds::rollback_target(&book, &rollback)?;
        let v1::RollbackJobRequest { name, dry_run, discard, key, rebuild, since_unix_ms, keep_rows, .. } =
            rollback;
        let probation_ms = book.revision(copy_of).ok_or_else(|| no_revision(&name, copy_of))?.probation_ms;
        let declared = self.context.named.declaration(&name, copy_of).await?;
        let request = v1::ApplyJobRequest {
            name,
            dry_run,
            discard,
            key,
            retry: true,
            probation_ms: Some(probation_ms),
            rebuild: rebuild || rewind.is_some(),
            from_now_on: rollback.from_now_on,
            since_unix_ms,
            keep_rows,
            ..Default::default()
        };
        check_request(&request).map_err(Status::invalid_argument)?;
        let planned = Ok(PlannedDocument::of_graph(declared.graph));
        let order = Order { request, document: declared.document, planned, copy_of, rewind };
        self.order(&by, "roll back", order).await
    }

    async fn reread_table(&self, request: Request<v1::RereadTableRequest>) -> Answer<v1::ApplyJobResponse> {
        let (by, request) = (Credentials::of(&request)?, request.into_inner());
        let action = action(Operator, "reread", &request.name);
        if request.dry_run {
            return self.reread(request, self.access.admit(&by, &action)?).await.map(Response::new);
        }
        let work = |caller| self.reread(request, caller);
        self.access.carry_out((&by, &action), work, refusal).await.map(Response::new)
    }

    async fn cancel_rebuild(&self, request: Request<v1::NamedJobRequest>) -> Answer<v1::NamedJob> {
        let action = action(Operator, "cancel rebuild", &request.get_ref().name);
        self.change(Credentials::of(&request)?, action, Book::cancel_build).await
    }

    async fn suspend_job(&self, request: Request<v1::NamedJobRequest>) -> Answer<v1::NamedJob> {
        let action = action(Operator, "suspend", &request.get_ref().name);
        self.change(Credentials::of(&request)?, action, Book::suspend).await
    }

    async fn resume_job(&self, request: Request<v1::NamedJobRequest>) -> Answer<v1::NamedJob> {
        let action = action(Operator, "resume", &request.get_ref().name);
        self.change(Credentials::of(&request)?, action, Book::resume).await
    }

    async fn delete_job(&self, request: Request<v1::DeleteJobRequest>) -> Answer<v1::NamedJob> {
        let (by, order) = (Credentials::of(&request)?, request.into_inner());
        let action = action(Operator, if order.purge { "purge" } else { "delete" }, &order.name);
        self.change(by, action, move |book| book.delete(&order)).await
    }

    async fn get_named_job(&self, request: Request<v1::NamedJobRequest>) -> Answer<v1::NamedJob> {
        let action = action(Viewer, "view", &request.get_ref().name);
        let (book, caller) = self.book(&Credentials::of(&request)?, &action).await?;
        Ok(Response::new(book.shown(caller.role())))
    }

    async fn list_named_jobs(
        &self,
        request: Request<v1::ListNamedJobsRequest>,
    ) -> Answer<v1::ListNamedJobsResponse> {
        let caller = self.access.admit(&Credentials::of(&request)?, &action(Viewer, "view", ""))?;
        let books =
            self.context.named.books().into_iter().filter(|book| check_job(&caller, &book.name).is_ok());
        Ok(Response::new(v1::ListNamedJobsResponse {
            jobs: books.map(|book| book.shown(caller.role())).collect(),
        }))
    }

    async fn get_standby(&self, request: Request<v1::GetStandbyRequest>) -> Answer<v1::StandbyStatus> {
        self.standby_status(&Credentials::of(&request)?).await.map(Response::new)
    }

    async fn promote_job(&self, request: Request<v1::PromoteJobRequest>) -> Answer<v1::PromoteJobResponse> {
        self.promote(Credentials::of(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn get_revision(&self, request: Request<v1::GetRevisionRequest>) -> Answer<v1::JobDocument> {
        let (by, v1::GetRevisionRequest { name, revision }) =
            (Credentials::of(&request)?, request.into_inner());
        let (book, _) = self.book(&by, &action(Operator, "read job file", &name)).await?;
        let number = if revision == 0 { book.wanted() } else { revision };
        book.revision(number).ok_or_else(|| no_revision(&name, number))?;
        Ok(Response::new(self.context.named.declaration(&name, number).await?.document))
    }
}
