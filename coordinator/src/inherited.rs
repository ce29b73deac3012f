//! Takes over the files that a single coordinator of an earlier version has left, once. Called by a leader
//! before it reads the jobs. By then the log has begun, and whoever knows only the files refuses the
//! directory. A crash in between repeats it, which changes nothing: a job that was taken over is marked in
//! the log, so an old file never replaces what other leaders have made of it since.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use weir_core::error::report;

use crate::data_dir::own_checkpoints;
use crate::error::CoordinatorError;
use crate::job::archive::Archive;
use crate::meta::files::MetaFiles;
use crate::meta::replicated::ReplicatedMeta;
use crate::meta::{JobMeta, MetaLog, NotDurable};

const JOBS: &str = "jobs";
const ARCHIVE: &str = "archive";

/// Whether there are such files.
pub(crate) fn is_pending(data_dir: &Path) -> bool {
    data_dir.join(JOBS).is_dir()
}

/// Checks the jobs of the files as [`check_checkpoints`] does, before anything is changed.
///
/// **Errors**: as there, and files that cannot be read.
pub(crate) async fn check(data_dir: &Path, next: &str) -> Result<(), CoordinatorError> {
    if !is_pending(data_dir) {
        return Ok(());
    }
    check_checkpoints(&MetaFiles::open(data_dir, u64::MAX)?.load().await?, data_dir, next)
}

/// Checks that jobs will find their checkpoints. Those that named no directory may have them in the data
/// directory, and look for them in `next` from now on.
///
/// **Errors**: some checkpoints are only in the data directory.
pub(crate) fn check_checkpoints(
    jobs: &[JobMeta],
    data_dir: &Path,
    next: &str,
) -> Result<(), CoordinatorError> {
    let own = own_checkpoints(data_dir);
    let next = Path::new(next.strip_prefix("file://").unwrap_or(next));
    let is_left = |job: &JobMeta| {
        job.latest()
            .is_some_and(|last| own.join(&last.manifest).exists() && !next.join(&last.manifest).exists())
    };
    match jobs.iter().find(|job| is_left(job)) {
        None => Ok(()),
        Some(JobMeta { job, .. }) => {
            let (own, next) = (own.display(), next.display());
            let reason = format!(
                "job {job} has its checkpoints in '{own}': stop the workers and copy all that is there to \
                 '{next}', or stay with one coordinator and --checkpoint-dir {own}"
            );
            Err(CoordinatorError::Peers { reason })
        }
    }
}

/// Puts all jobs of the files into the replicated log, and the files aside.
///
/// **Errors**: files that cannot be read, or another coordinator leads.
pub(crate) async fn take_over(data_dir: &Path, meta: &ReplicatedMeta) -> Result<(), CoordinatorError> {
    let failed = |source| CoordinatorError::DataDir { path: data_dir.join(JOBS), source };
    let not_kept = |error| match error {
        NotDurable::NotLeading(term) => {
            CoordinatorError::Replicated { source: weir_raft::NotLeading { term }.into() }
        }
        error => failed(io::Error::other(report(&error))),
    };
    let files = MetaFiles::open(data_dir, u64::MAX)?;
    let jobs = files.load().await?;
    let (ended, mut values) = (Archive::open(data_dir)?.load()?, Vec::new());
    for key in files.entry_keys("").await? {
        values.extend(files.load_entry(&key).await?.map(|value| (key, value)));
    }
    meta.inherit(&jobs, &ended, values).await.map_err(not_kept)?;
    tracing::info!(jobs = jobs.len(), "has taken the jobs from their files into the log");
    put_aside(data_dir).map_err(failed)
}

/// Renames the directories. The jobs are last: without them nothing is pending.
fn put_aside(data_dir: &Path) -> io::Result<()> {
    for name in [ARCHIVE, JOBS] {
        fs::rename(data_dir.join(name), free_name(data_dir, name))?;
        weir_durable::sync_directory(data_dir)?;
    }
    Ok(())
}

/// A name that nothing has. After a crash between the two, the archive was made again, and is there twice.
fn free_name(data_dir: &Path, name: &str) -> PathBuf {
    let mut path = data_dir.join(format!("{name}.taken-over"));
    let mut next = 2;
    while path.exists() {
        path = data_dir.join(format!("{name}.taken-over-{next}"));
        next += 1;
    }
    path
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use weir_connector_api::SystemClock;
    use weir_core::{CheckpointId, Incarnation, JobId};
    use weir_raft::{LogFiles, Node, NodeOptions, first_snapshot};

    use super::*;
    use crate::meta::CompletedPointer;

    fn job(id: u64) -> JobMeta {
        let manifest = format!("{id}/manifest");
        let retained = vec![CompletedPointer { checkpoint: CheckpointId(3), manifest }];
        let job = JobMeta::new(JobId(id.into()), Bytes::new(), Incarnation(1), 1);
        JobMeta { retained, ..job }
    }

    async fn with_files(jobs: &[JobMeta]) -> tempfile::TempDir {
        let data = tempfile::tempdir().expect("a directory");
        let files = MetaFiles::open(data.path(), 1).expect("open");
        for job in jobs {
            files.keep(job.job, Some(job)).await.expect("keep");
        }
        Archive::open(data.path()).expect("open");
        data
    }

    /// The coordinator dies after it has put the jobs into the log, and before it has put the files aside.
    /// Meanwhile another one leads, and the jobs go on.
    #[tokio::test]
    async fn files_that_are_found_again_change_nothing() {
        let data = with_files(&[job(1), job(2)]).await;
        let files = LogFiles::open(&data.path().join("log")).expect("open");
        let members = BTreeMap::from([(1, "host:1".to_owned())]);
        files.begin(&first_snapshot(&members, Default::default(), 1), 0).expect("begin");
        let election_timeout = Duration::from_millis(100);
        let options = NodeOptions { id: 1, election_timeout, seed: 1, snapshot_after_bytes: 1 << 20 };
        let opened = Node::open(options, files, Arc::new(SystemClock::default()), Arc::new(|_, _, _| {}));
        let (node, log) = opened.expect("open");
        let _node = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(node.run()));
        let term = log.status().wait_for(|status| status.is_leading).await.expect("it runs").term;
        let meta = ReplicatedMeta::new(log, term);
        take_over(data.path(), &meta).await.expect("take over");
        assert_eq!(meta.log.status().borrow().last_index, 3, "one write for all: the lease runs meanwhile");
        assert_eq!(meta.load().await.expect("load"), [job(1), job(2)]);

        let further = JobMeta { attempt: 7, ..job(1) };
        meta.keep(further.job, Some(&further)).await.expect("keep");
        meta.keep(job(2).job, None).await.expect("it has ended");
        fs::rename(data.path().join("jobs.taken-over"), data.path().join(JOBS)).expect("rename");
        take_over(data.path(), &meta).await.expect("the archive was put aside before");
        assert_eq!(meta.load().await.expect("load"), [further]);
        assert!(!is_pending(data.path()));
        let old = ReplicatedMeta::new(meta.log.clone(), term - 1);
        let data = with_files(&[job(3)]).await;
        let error = take_over(data.path(), &old).await.expect_err("it does not lead");
        assert!(matches!(error, CoordinatorError::Replicated { .. }), "{error}");
    }

    #[tokio::test]
    async fn checkpoints_that_would_not_be_found_are_named() {
        let data = with_files(&[job(1)]).await;
        let (own, next) = (data.path().join("checkpoints"), data.path().join("shared"));
        let next = next.display().to_string();
        check(data.path(), &next).await.expect("the job has a directory of its own");
        fs::create_dir_all(own.join("1")).expect("make");
        fs::write(own.join("1/manifest"), "").expect("write");
        let error = check(data.path(), &next).await.expect_err("it has its checkpoints there");
        assert!(report(&error).contains(&format!("--checkpoint-dir {}", own.display())), "{error}");
        check(data.path(), &format!("file://{}", own.display())).await.expect("they are found");
    }
}
