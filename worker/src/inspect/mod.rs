//! Lets gateways look into the jobs of this worker: their recent log, and samples of their rows
//! (`docs/internals/design/gateway.md`).

mod sample;
mod tap;

use std::fmt::Display;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use weir_connector_api::job_log;
use weir_core::{Clock, JobId};
use weir_proto::v1;
use weir_proto::v1::worker_inspect_service_server::{WorkerInspectService, WorkerInspectServiceServer};

pub(crate) use self::tap::Tap;
pub use self::tap::Taps;

/// Samples that are taken at a time.
const SAMPLES_MAX: usize = 16;

/// What is logged within this span goes to the log of the job.
pub(crate) fn span(job: impl Display) -> tracing::Span {
    tracing::info_span!(target: job_log::SPAN_TARGET, "job", %job)
}

/// Serves `weir.v1.WorkerInspectService`.
pub(crate) struct Inspector {
    taps: Taps,
    clock: Arc<dyn Clock>,
    samples: Semaphore,
}

/// The service as a server takes it.
pub(crate) fn service(taps: Taps, clock: Arc<dyn Clock>) -> WorkerInspectServiceServer<Inspector> {
    WorkerInspectServiceServer::new(Inspector { taps, clock, samples: Semaphore::new(SAMPLES_MAX) })
}

fn job_id(text: &str) -> Result<JobId, Status> {
    text.parse().map_err(|_| Status::invalid_argument("job_id must be 32 hexadecimal digits"))
}

#[async_trait]
impl WorkerInspectService for Inspector {
    async fn get_worker_log(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<v1::ProcessLog>, Status> {
        let job_log::Recent { process, lines, dropped_count } =
            job_log::read(job_id(&request.get_ref().job_id)?);
        let line =
            |job_log::Line { at_unix_us, level, text }| v1::LogLine { at_unix_us, level: level.into(), text };
        Ok(Response::new(v1::ProcessLog {
            process,
            lines: lines.into_iter().map(line).collect(),
            dropped_count,
        }))
    }

    async fn sample_rows(
        &self,
        request: Request<v1::SampleRowsRequest>,
    ) -> Result<Response<v1::SampleRowsResponse>, Status> {
        let busy = |_| Status::resource_exhausted(format!("a worker takes {SAMPLES_MAX} samples at a time"));
        let _turn = self.samples.try_acquire().map_err(busy)?;
        let job = job_id(&request.get_ref().job_id)?;
        let outputs = sample::take(&self.taps, job, request.get_ref(), self.clock.as_ref()).await?;
        Ok(Response::new(v1::SampleRowsResponse { outputs }))
    }
}

#[cfg(test)]
mod tests;
