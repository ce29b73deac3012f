//! The cluster of a session: a running one, or one in this process that is started for the first job.

use std::net::SocketAddr;

use tempfile::TempDir;
use weir_graph::SubmittedJob;

use super::arguments::SqlOptions;
use crate::arguments::RestoreOptions;
use crate::embedded::Cluster;
use crate::run::{forget_checkpoints, start_temporary_cluster, submit_to_leaders};

pub(super) struct SqlCluster {
    /// The address of a running cluster.
    remote: Option<String>,
    embedded: Option<(Cluster, TempDir)>,
    memory: Option<u64>,
    http: Option<SocketAddr>,
}

impl SqlCluster {
    pub(super) fn new(options: &SqlOptions) -> Self {
        let remote = options.coordinator.clone();
        SqlCluster { remote, embedded: None, memory: options.memory, http: options.http }
    }

    /// The address of the coordinator, which runs when this returns.
    pub(super) async fn address(&mut self) -> anyhow::Result<String> {
        if let Some(address) = &self.remote {
            return Ok(address.clone());
        }
        let started = match self.embedded.take() {
            Some(started) => started,
            None => start_temporary_cluster(self.memory, self.http).await?,
        };
        Ok(self.embedded.insert(started).0.address.to_string())
    }

    /// Submits a job; its id.
    ///
    /// **Errors**: [`crate::output::RefusedJob`] with all its problems, or no cluster.
    pub(super) async fn submit(
        &mut self,
        job: &SubmittedJob,
        restore: &RestoreOptions,
    ) -> anyhow::Result<String> {
        let mut job = job.clone();
        if self.remote.is_none() {
            forget_checkpoints(&mut job);
        }
        let (_, job_id) = submit_to_leaders(&job, restore, &self.address().await?).await?;
        Ok(job_id)
    }

    /// Waits until the cluster in this process ends by itself, and returns the reason.
    pub(super) async fn broken(&mut self) -> anyhow::Error {
        match &mut self.embedded {
            Some((cluster, _)) => cluster.broken().await,
            None => std::future::pending().await,
        }
    }

    /// Stops the cluster in this process, and cancels its jobs.
    pub(super) async fn stop(self) -> anyhow::Result<()> {
        let Some((cluster, _directory)) = self.embedded else { return Ok(()) };
        cluster.stop().await
    }
}
