//! The service that shows a job's text, checkpoints by operator and data sets, and the leader's log of it.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use weir_checkpoint::store::read_manifest;
use weir_checkpoint::{CheckpointError, layout};
use weir_connector_api::job_log;
use weir_core::JobId;
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_proto::v1::TokenRole::{Operator, Viewer};
use weir_proto::v1::inspect_service_server::{InspectService, InspectServiceServer};
use weir_proto::v1::{self, CheckpointStatus, TokenRole as Role};

use super::guarded::of_job;
use crate::access::{Access, Credentials, check_job};
use crate::checkpoint::breakdown::Breakdown;
use crate::job::master::CoordinatorContext;
use crate::job::{documents, letters};
use crate::places::listing;

/// Later, whoever sends a job's text is not its submitter.
const ATTACH_WITHIN_MS: i64 = 5 * 60 * 1000;

type Answer<T> = Result<Response<T>, Status>;

/// Serves `weir.v1.InspectService`.
pub(crate) struct Inspector {
    context: CoordinatorContext,
    access: Arc<Access>,
    /// Held while a manifest is read: one can have 64 MiB, and viewers may ask.
    reading: tokio::sync::Mutex<()>,
}

impl Inspector {
    /// The service as a server takes it.
    pub(crate) fn served(
        context: &CoordinatorContext,
        access: Arc<Access>,
    ) -> InspectServiceServer<Inspector> {
        let inspector = Inspector { context: context.clone(), access, reading: Default::default() };
        InspectServiceServer::new(inspector).max_decoding_message_size(2 * GRAPH_BYTES_MAX)
    }

    /// Admits a caller to a job. One that is not listed has no name to check, and is refused.
    fn admit<T>(&self, request: &Request<T>, role: Role, verb: &str, job_id: &str) -> Result<JobId, Status> {
        let action = of_job(&self.context.table, role, verb, job_id);
        self.access.admit(&Credentials::of(request)?, &action)?;
        let id = action.job_name.and(Some(self.context.table.resolve(job_id)?));
        id.ok_or_else(|| Status::not_found("there is no job with this id; 'weir list' shows the jobs"))
    }

    /// Admits an operator, and records that in the audit log.
    fn admit_reader(&self, request: &Request<v1::GetJobRequest>, verb: &str) -> Result<JobId, Status> {
        let job = self.admit(request, Operator, verb, &request.get_ref().job_id)?;
        let (by, action) =
            (Credentials::of(request)?, of_job(&self.context.table, Operator, verb, &job.to_string()));
        self.access.record_once(&by, &self.access.identify(&by)?, &action, "allowed".to_owned());
        Ok(job)
    }

    async fn breakdown_of_manifest(
        &self,
        job: &v1::JobDetails,
        path: &str,
    ) -> Result<Breakdown, CheckpointError> {
        let _turn = self.reading.lock().await;
        let located = layout::locate(path);
        let store = self.context.stores.reopen(&located.store, &letters::checkpoints_of(job).store)?;
        Ok(Breakdown::of_manifest(&read_manifest(store.as_ref(), &located.manifest).await?))
    }
}

#[tonic::async_trait]
impl InspectService for Inspector {
    async fn attach_document(
        &self,
        request: Request<v1::AttachDocumentRequest>,
    ) -> Answer<v1::AttachDocumentResponse> {
        let (job, context) =
            (self.admit(&request, Operator, "submit", &request.get_ref().job_id)?, &self.context);
        if documents::load(job, context).await?.is_none() {
            let summary = context.table.details(job).and_then(|job| job.summary).unwrap_or_default();
            if context.clock.wall_unix_us() / 1000 - summary.submitted_at_unix_ms > ATTACH_WITHIN_MS {
                return Err(Status::failed_precondition("the job was submitted more than five minutes ago"));
            }
            documents::keep(job, &request.into_inner().document.unwrap_or_default(), context).await?;
        }
        Ok(Response::new(v1::AttachDocumentResponse {}))
    }

    async fn get_document(&self, request: Request<v1::GetJobRequest>) -> Answer<v1::JobDocument> {
        let job = self.admit_reader(&request, "read job file")?;
        let missing = "the cluster has no text of this job: its client has sent none, or it has expired";
        documents::load(job, &self.context)
            .await?
            .map(Response::new)
            .ok_or_else(|| Status::not_found(missing))
    }

    async fn get_checkpoint(
        &self,
        request: Request<v1::GetCheckpointRequest>,
    ) -> Answer<v1::CheckpointBreakdown> {
        let job = self.admit(&request, Viewer, "view", &request.get_ref().job_id)?;
        let details = self.context.table.details(job).unwrap_or_default();
        let mut listed = details.checkpoints.iter().flat_map(|overview| &overview.latest);
        let checkpoint = match request.get_ref().checkpoint_id {
            0 => listed
                .find(|of| of.status() == CheckpointStatus::Completed)
                .ok_or("has completed no checkpoint"),
            id => listed.find(|of| of.checkpoint_id == id).ok_or("lists no such checkpoint"),
        };
        let checkpoint = checkpoint.map_err(|why| Status::not_found(format!("the job {why}")))?.clone();
        let (id, live) = (checkpoint.checkpoint_id, self.context.table.live(job));
        if let Some(remembered) = live.and_then(|live| live.record.lock().history.breakdown(id)) {
            return Ok(Response::new(remembered));
        }
        let gone = Status::not_found(format!("the details of checkpoint {id} are no longer kept"));
        if checkpoint.path.is_empty() {
            return Err(gone);
        }
        match self.breakdown_of_manifest(&details, &checkpoint.path).await {
            Ok(breakdown) => Ok(Response::new(breakdown.to_wire(checkpoint))),
            Err(CheckpointError::NotFound { .. }) => Err(gone),
            Err(error) => {
                Err(Status::failed_precondition(format!("its manifest cannot be read: {}", error.code())))
            }
        }
    }

    async fn list_data_sets(
        &self,
        request: Request<v1::ListDataSetsRequest>,
    ) -> Answer<v1::ListDataSetsResponse> {
        // Namespaces are addresses, which viewers see neither in the catalog nor in job files.
        let (table, verb) = (&self.context.table, "read data sets");
        let caller = self.access.admit(&Credentials::of(&request)?, &of_job(table, Operator, verb, ""))?;
        let job_id = match request.get_ref().job_id.as_str() {
            "" => String::new(),
            job => self.admit(&request, Operator, verb, job)?.to_string(),
        };
        let request = v1::ListDataSetsRequest { job_id, ..request.into_inner() };
        let visible = table.summaries().into_iter().filter(|job| check_job(&caller, &job.name).is_ok());
        let with_uses =
            |job: v1::JobSummary| table.data_sets(job.job_id.parse().ok()?).map(|uses| (job, uses));
        let jobs = Vec::from_iter(visible.filter_map(with_uses));
        let listed = weir_blocking::spawn(move || listing::list(&jobs, &request)).await;
        listed.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn get_leader_log(&self, request: Request<v1::GetJobRequest>) -> Answer<v1::ProcessLog> {
        // Failures quote rows.
        let log = job_log::read(self.admit_reader(&request, "read logs")?);
        let line = |of: job_log::Line| v1::LogLine {
            at_unix_us: of.at_unix_us,
            level: of.level.into(),
            text: of.text,
        };
        let lines = log.lines.into_iter().map(line).collect();
        Ok(Response::new(v1::ProcessLog { process: log.process, lines, dropped_count: log.dropped_count }))
    }
}
