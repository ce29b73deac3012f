//! The cluster of a session: a running one, or one in this process that is started for the first job.

use std::net::SocketAddr;
use std::path::Path;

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

    /// Whether a savepoint is removed with the cluster in this process.
    pub(super) fn removes(&self, savepoint: &str) -> bool {
        self.embedded.as_ref().is_some_and(|(_, directory)| is_within(savepoint, directory.path()))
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

/// Compares the directory's random name, since the savepoint may be a URL or have its links resolved.
fn is_within(savepoint: &str, temporary: &Path) -> bool {
    Path::new(savepoint).iter().any(|part| Some(part) == temporary.file_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_savepoint_in_the_temporary_directory_is_removed() {
        let temporary = Path::new("/tmp/weir-local-a1");
        assert!(is_within("/tmp/weir-local-a1/checkpoints/savepoint-1", temporary));
        assert!(is_within("file:///private/tmp/weir-local-a1/savepoint-1", temporary));
        assert!(!is_within("/tmp/savepoints/savepoint-1", temporary));
    }
}
