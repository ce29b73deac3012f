//! The running job of a `SELECT`. Its rows are read from a worker only when a client asks for them, so a
//! client that does not read holds the job up. However the query is dropped, its job does not run on.

use std::time::Duration;

use tonic::Streaming;
use weir_client::{jobs, results};
use weir_graph::time_zone::TimeZone;
use weir_proto::v1;
use weir_sql::Column;
use weir_sql::submission::RESULT_UID;

use super::left_out::LeftOut;
use crate::cluster::Cluster;
use crate::error::{ApiError, Result};

/// How long a request waits for rows before it gets an empty page.
const ROWS_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two questions about a job that begins or ends.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the counters of a running query are read.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the coordinator is asked how a job has ended.
const END_POLLS_MAX: u32 = 100;

pub(crate) struct Query {
    cluster: Cluster,
    pub(crate) job_id: String,
    pub(crate) columns: Vec<Column>,
    pub(super) zone: TimeZone,
    pages: Option<Box<Streaming<v1::ResultPage>>>,
    is_complete: bool,
    pub(super) left_out: Option<Box<LeftOut>>,
    /// When its counters are read next, monotonic.
    count_at: Duration,
}

/// Whether a job has finished.
///
/// **Errors**: it has ended in another way.
pub(super) fn has_finished(job: &v1::JobDetails) -> Result<bool> {
    match (job.summary.as_ref().map(v1::JobSummary::state).unwrap_or_default(), &job.failure) {
        (v1::JobState::Finished, _) => Ok(true),
        (_, Some(failure)) => Err(ApiError::conflict(format!(
            "the job has failed: {} [{}]",
            failure.chain.join(": "),
            failure.code
        ))),
        (state, _) if jobs::is_terminal(state) => {
            Err(ApiError::conflict(format!("the job is {}", jobs::state_name(state))))
        }
        _ => Ok(false),
    }
}

impl Query {
    pub(super) fn new(cluster: Cluster, job_id: String, columns: Vec<Column>, zone: TimeZone) -> Query {
        let count_at = cluster.gateway.config.clock.monotonic() + COUNT_INTERVAL;
        Query { cluster, job_id, columns, zone, pages: None, is_complete: false, left_out: None, count_at }
    }

    /// The next rows, which may be none; `None` after the last.
    ///
    /// **Errors**: the result is not complete. **Cancel safety**: no row is lost.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<v1::ResultRow>>> {
        let gateway = std::sync::Arc::clone(&self.cluster.gateway);
        if self.is_complete {
            // All rows have come too when the job fails because its source has rejected every record.
            return Ok((!self.ending().await?).then(Vec::new));
        }
        let now = gateway.config.clock.monotonic();
        if now >= self.count_at {
            self.count_at = now + COUNT_INTERVAL;
            // Rows go on without a leader.
            if let Some(Ok(job)) = gateway.within(ROWS_TIMEOUT, self.cluster.job(&self.job_id)).await {
                self.count(&job);
            }
        }
        let Some(pages) = &mut self.pages else {
            self.open().await?;
            return Ok(Some(Vec::new()));
        };
        match gateway.within(ROWS_TIMEOUT, pages.message()).await {
            None => Ok(Some(Vec::new())),
            Some(Ok(Some(page))) => {
                self.is_complete = page.is_last;
                Ok(Some(page.rows))
            }
            Some(_) => {
                self.ending().await?;
                Err(ApiError::conflict(
                    "the worker sends no more rows, and a query is not restarted: run it again",
                ))
            }
        }
    }

    fn count(&mut self, job: &v1::JobDetails) {
        self.left_out = LeftOut::of(job).map(Box::new);
    }

    /// Asks the worker for the rows, if the sink has begun there.
    async fn open(&mut self) -> Result<()> {
        let (job, workers) = tokio::try_join!(self.cluster.job(&self.job_id), self.cluster.workers())?;
        if has_finished(&job)? {
            return Err(ApiError::conflict(
                "the rows went to a request that was given up: run the query again",
            ));
        }
        if let Some((_, address)) = results::addresses_of(&job, RESULT_UID, &workers).pop() {
            self.pages = results::open(self.cluster.gateway.worker(&address)?, &self.job_id, RESULT_UID)
                .await?
                .map(Box::new);
        }
        if self.pages.is_none() {
            self.cluster.gateway.config.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits a little for the end of the job, and returns whether it has finished.
    ///
    /// **Errors**: it has not finished, but ended.
    async fn ending(&mut self) -> Result<bool> {
        for _ in 0..END_POLLS_MAX {
            let job = self.cluster.job(&self.job_id).await?;
            if has_finished(&job)? {
                self.count(&job);
                return Ok(true);
            }
            self.cluster.gateway.config.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }
}

impl Drop for Query {
    fn drop(&mut self) {
        let (cluster, job_id, pages) =
            (self.cluster.clone(), std::mem::take(&mut self.job_id), self.pages.take());
        let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !self.is_complete) else {
            return;
        };
        runtime.spawn(async move {
            // If the order does not arrive, the job fails at its next rows.
            let has_ended =
                cluster.job(&job_id).await.is_ok_and(|job| !matches!(has_finished(&job), Ok(false)));
            if !has_ended && let Err(error) = cluster.cancel(&job_id).await {
                tracing::debug!(job_id, "cannot cancel a query: {}", error.message());
            }
            // Only now: a sink that loses its reader before that fails the job.
            drop(pages);
        });
    }
}
