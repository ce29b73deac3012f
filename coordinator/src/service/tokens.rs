//! The service for tokens and the audit log, and for gateways that ask who a caller is.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use weir_proto::v1::access_service_server::AccessService;
use weir_proto::v1::{self, TokenRole as Role};

use super::guarded::of_job;
use super::named::to_its_end;
use crate::access::{Access, Action, Credentials};
use crate::job::table::JobTable;

/// Serves `weir.v1.AccessService`.
pub(crate) struct TokenService {
    /// The tokens.
    pub(crate) access: Arc<Access>,
    /// For the names of jobs.
    pub(crate) table: JobTable,
}

impl TokenService {
    fn admit<T>(&self, request: &Request<T>, verb: &str) -> Result<(), Status> {
        self.access.admit(&Credentials::of(request)?, &Action::new(Role::Admin, verb, "")).map(drop)
    }
}

#[tonic::async_trait]
impl AccessService for TokenService {
    async fn authorize(
        &self,
        request: Request<v1::AuthorizeRequest>,
    ) -> Result<Response<v1::Caller>, Status> {
        let (credentials, asked) = (Credentials::of(&request)?, request.get_ref());
        let action = of_job(&self.table, asked.role().max(Role::Viewer), &asked.verb, &asked.job_id);
        let caller = self.access.admit(&credentials, &action)?;
        if asked.is_recorded {
            self.access.record_once(&credentials, &caller, &action, "allowed".to_owned());
        }
        Ok(Response::new(caller))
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
