//! The archive of ended jobs, so that their states and counters survive a restart: one file `archive/<job
//! id>.binpb` for each, an encoded `weir.v1.JobDetails`, or a value of the replicated log. At most
//! [`ENDED_JOBS_MAX`] are kept.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use weir_core::JobId;
use weir_proto::v1::JobDetails;

use crate::error::CoordinatorError;
use crate::meta::replicated::ReplicatedMeta;

/// Ended jobs that are kept.
pub(crate) const ENDED_JOBS_MAX: usize = 1000;

/// Where ended jobs are kept.
#[derive(Clone, Debug)]
pub(crate) enum Archive {
    /// In this directory.
    Files(PathBuf),
    /// At all coordinators.
    Replicated(ReplicatedMeta),
}

impl Archive {
    /// Uses `data_dir/archive`; makes it when missing.
    pub(crate) fn open(data_dir: &Path) -> Result<Self, CoordinatorError> {
        let dir = data_dir.join("archive");
        weir_durable::create_private_directory(&dir)
            .map_err(|source| CoordinatorError::DataDir { path: dir.clone(), source })?;
        Ok(Archive::Files(dir))
    }

    /// Reads all jobs. A file that cannot be read is skipped with a warning: only one old job is missing.
    pub(crate) fn load(&self) -> Result<Vec<(JobId, JobDetails)>, CoordinatorError> {
        let dir = match self {
            Archive::Files(dir) => dir,
            Archive::Replicated(meta) => return Ok(meta.archived()),
        };
        let in_dir = |source| CoordinatorError::DataDir { path: dir.clone(), source };
        let mut jobs = Vec::new();
        for entry in fs::read_dir(dir).map_err(in_dir)? {
            let path = entry.map_err(in_dir)?.path();
            if path.extension().is_none_or(|extension| extension != "binpb") {
                continue;
            }
            match read(&path) {
                Ok(job) => jobs.push(job),
                Err(error) => tracing::warn!(path = %path.display(), %error, "cannot read an ended job"),
            }
        }
        Ok(jobs)
    }

    /// Keeps a job.
    pub(crate) async fn store(&self, id: JobId, details: Arc<JobDetails>) -> io::Result<()> {
        match self {
            Archive::Files(dir) => {
                let path = path(dir, id);
                on_disk(move || weir_durable::replace(&path, &details.encode_to_vec())).await
            }
            Archive::Replicated(meta) => meta.archive(id, Some(&details)).await,
        }
    }

    /// Forgets a job.
    pub(crate) async fn remove(&self, id: JobId) -> io::Result<()> {
        match self {
            Archive::Files(dir) => {
                let path = path(dir, id);
                on_disk(move || fs::remove_file(path)).await
            }
            Archive::Replicated(meta) => meta.archive(id, None).await,
        }
    }
}

fn path(dir: &Path, id: JobId) -> PathBuf {
    dir.join(format!("{id}.binpb"))
}

async fn on_disk(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    weir_blocking::spawn(work).await.map_err(io::Error::other).flatten()
}

fn read(path: &Path) -> io::Result<(JobId, JobDetails)> {
    let details = JobDetails::decode(fs::read(path)?.as_slice()).map_err(io::Error::other)?;
    let summary = details.summary.as_ref().ok_or_else(|| io::Error::other("it has no summary"))?;
    Ok((summary.job_id.parse().map_err(io::Error::other)?, details))
}

#[cfg(test)]
mod tests {
    use weir_proto::v1::JobSummary;

    use super::*;

    #[tokio::test]
    async fn ended_jobs_outlive_the_process() {
        let dir = tempfile::tempdir().expect("a directory");
        let archive = Archive::open(dir.path()).expect("open");
        let id = JobId(7);
        let summary = JobSummary { job_id: id.to_string(), ..JobSummary::default() };
        let details = JobDetails { summary: Some(summary), late_records: 3, ..JobDetails::default() };
        archive.store(id, Arc::new(details.clone())).await.expect("store");
        fs::write(dir.path().join("archive/torn.binpb"), [0xff]).expect("write");
        let again = Archive::open(dir.path()).expect("open again");
        assert_eq!(again.load().expect("load"), [(id, details)]);
        again.remove(id).await.expect("remove");
        assert_eq!(again.load().expect("load"), []);
    }
}
