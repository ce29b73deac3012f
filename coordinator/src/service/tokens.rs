//! The service for tokens and the audit log, and for gateways that ask who a caller is and where it pushes.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use weir_proto::v1::access_service_server::AccessService;
use weir_proto::v1::{self, TokenRole as Role};

use super::guarded::of_job;
use super::named::to_its_end;
use crate::access::{Access, Action, Credentials};
use crate::job::master::CoordinatorContext;
use crate::named_book::no_job;

/// Serves `weir.v1.AccessService`.
pub(crate) struct TokenService {
    /// The tokens.
    pub(crate) access: Arc<Access>,
    /// For the names and workers of jobs.
    pub(crate) context: CoordinatorContext,
}

impl TokenService {
    fn admit<T>(&self, request: &Request<T>, verb: &str) -> Result<(), Status> {
        self.access.admit(&Credentials::of(request)?, &Action::new(Role::Admin, verb, "")).map(drop)
    }

    fn push_route(&self, name: &str, table: &str) -> Result<v1::PushRoute, Status> {
        let book = self.context.named.book(name).filter(|book| !book.is_deleted());
        let not_running = || Status::failed_precondition(format!("the job '{name}' does not run"));
        let job = book.ok_or_else(|| no_job(name))?.run_id().ok_or_else(not_running)?;
        let run = self.context.table.live(job).ok_or_else(not_running)?;
        let workers = self.context.cluster.details().workers;
        let record = run.record.lock();
        let Some(found) = record.push_tables.iter().find(|known| known.name == table) else {
            let known = Vec::from_iter(record.push_tables.iter().map(|known| known.name.as_str()));
            let reason = format!("the job has no push table '{table}'; it has [{}]", known.join(", "));
            return Err(Status::not_found(reason));
        };
        let address = |uid: &str| {
            let placed = record.worker_of(uid).ok_or_else(not_running)?;
            let worker = workers.iter().find(|worker| worker.worker == placed.0).ok_or_else(not_running)?;
            Ok::<_, Status>(worker.data_address.clone())
        };
        Ok(v1::PushRoute {
            job_id: job.to_string(),
            source: found.source.clone(),
            source_address: address(&found.source)?,
            reply_sink: found.reply_sink.clone().unwrap_or_default(),
            reply_address: found.reply_sink.as_deref().map(address).transpose()?.unwrap_or_default(),
        })
    }
}

#[tonic::async_trait]
impl AccessService for TokenService {
    async fn authorize(
        &self,
        request: Request<v1::AuthorizeRequest>,
    ) -> Result<Response<v1::Caller>, Status> {
        let (credentials, asked) = (Credentials::of(&request)?, request.get_ref());
        let action = of_job(&self.context.table, asked.role().max(Role::Viewer), &asked.verb, &asked.job_id);
        let caller = self.access.admit(&credentials, &action)?;
        if asked.is_recorded {
            self.access.record_once(&credentials, &caller, &action, "allowed".to_owned());
        }
        Ok(Response::new(caller))
    }

    async fn locate_push(
        &self,
        request: Request<v1::LocatePushRequest>,
    ) -> Result<Response<v1::PushRoute>, Status> {
        let credentials = Credentials::of(&request)?;
        let v1::LocatePushRequest { job_name, table } = request.into_inner();
        let action =
            Action { job_name: Some(job_name.clone()), ..Action::new(Role::Push, "push", &job_name) };
        let caller = self.access.admit(&credentials, &action)?;
        let route = self.push_route(&job_name, &table)?;
        self.access.record_once(&credentials, &caller, &action, "allowed".to_owned());
        Ok(Response::new(route))
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let (access, by, request) =
            (Arc::clone(&self.access), Credentials::of(&request)?, request.into_inner());
        let object = format!("{} ({})", request.name, request.role().name());
        let action = Action::new(Role::Admin, "create token", object);
        to_its_end(async move {
            access.carry_out((&by, &action), |_| access.create(request, &by), |_| None).await
        })
        .await
        .map(Response::new)
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        self.admit(&request, "list tokens")?;
        Ok(Response::new(v1::ListTokensResponse { tokens: self.access.tokens() }))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenResponse>, Status> {
        let (access, by) = (Arc::clone(&self.access), Credentials::of(&request)?);
        let action = Action::new(Role::Admin, "revoke token", request.into_inner().name);
        to_its_end(async move {
            access.carry_out((&by, &action), |_| access.revoke(&action.object, &by), |_| None).await?;
            Ok(v1::RevokeTokenResponse {})
        })
        .await
        .map(Response::new)
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        self.admit(&request, "read audit log")?;
        let audit = self.access.audit().clone();
        let read =
            weir_blocking::spawn(move || audit.newest()).await.map_err(std::io::Error::other).flatten();
        let entries =
            read.map_err(|error| Status::internal(format!("cannot read the audit log: {error}")))?;
        Ok(Response::new(v1::ListAuditResponse { entries }))
    }
}
