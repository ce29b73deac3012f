//! A temporary data directory for workers that are started without one. It is removed when the worker ends.
//!
//! The directory of a killed worker remains, sometimes with gigabytes of state, and with the name of the task
//! that crashed it. The next worker of the same user on the machine takes over the crash reports and removes
//! the rest.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

const PREFIX: &str = "weir-worker-";
/// Name of the lock file. It is locked as long as the worker runs, and gets this name only after it is
/// locked.
const LOCK: &str = "lock";

/// A directory that is removed when this value is dropped.
#[derive(Debug)]
pub struct TemporaryWorkerDir {
    directory: TempDir,
    _lock: File,
}

impl TemporaryWorkerDir {
    /// Creates one in `parent`, and removes the directories of dead workers there.
    ///
    /// **Errors**: it cannot be created.
    pub fn below(parent: &Path) -> io::Result<TemporaryWorkerDir> {
        let directory = crate::scratch::directory_in(parent, PREFIX)?;
        let unnamed = directory.path().join("lock.new");
        let lock = File::create(&unnamed)?;
        lock.lock()?;
        fs::rename(unnamed, directory.path().join(LOCK))?;
        for left in left_behind(parent, &directory)? {
            let taken = weir_worker::crash_report::take_over(&left, directory.path());
            if let Err(error) = taken.and_then(|()| fs::remove_dir_all(&left)) {
                tracing::warn!("cannot remove the directory of a dead worker, {}: {error}", left.display());
            }
        }
        Ok(TemporaryWorkerDir { directory, _lock: lock })
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// Directories of dead workers of the same user. Those of other users are not trusted.
fn left_behind(parent: &Path, own: &TempDir) -> io::Result<Vec<PathBuf>> {
    let user = fs::metadata(own.path())?.uid();
    let is_dead = |path: &PathBuf| {
        let is_named = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
        let is_ours =
            fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user);
        is_named
            && is_ours
            && path != own.path()
            && File::open(path.join(LOCK)).is_ok_and(|lock| lock.try_lock().is_ok())
    };
    Ok(fs::read_dir(parent)?.filter_map(Result::ok).map(|entry| entry.path()).filter(is_dead).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_a_dead_worker_is_taken_over_and_removed() {
        let parent = tempfile::tempdir().expect("a directory");
        let alive = TemporaryWorkerDir::below(parent.path()).expect("the first");
        let dead = TemporaryWorkerDir::below(parent.path()).expect("the second");
        fs::write(dead.path().join("crashes"), "what it has to tell\n").expect("write");
        let TemporaryWorkerDir { directory, _lock } = dead;
        // When a process is killed, its lock is released and its directory stays.
        let dead = directory.keep();
        drop(_lock);
        let next = TemporaryWorkerDir::below(parent.path()).expect("the next");
        assert!(alive.path().exists() && !dead.exists());
        assert_eq!(
            fs::read_to_string(next.path().join("crashes")).expect("taken over"),
            "what it has to tell\n"
        );
    }
}
