//! The data directory of the coordinator: one process at a time, and a term that grows with every start.
//!
//! The term is the first half of every fencing token. Members of a replicated log get it from their
//! elections. It is in a file if the whole cluster is one process.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use crate::error::CoordinatorError;

/// The file that holds the last term.
const TERM: &str = "term";
const LOCK: &str = "coordinator.lock";
/// What a coordinator keeps at the top of its data directory.
const OWN_DIRECTORIES: [&str; 4] = ["archive", "checkpoints", "jobs", "log"];
const OWN_FILES: [&str; 6] = ["audit.jsonl", "audit.1.jsonl", LOCK, "peers", "reserve", TERM];

/// Leadership over a data directory, until this value is dropped.
#[derive(Debug)]
pub(crate) struct Leadership {
    term: u64,
    _lock: File,
}

impl Leadership {
    /// Locks the directory and begins the next term.
    pub(crate) fn acquire(data_dir: &Path) -> Result<Self, CoordinatorError> {
        let lock = lock(data_dir)?;
        let path = data_dir.join(TERM);
        let term = next_term(&path).map_err(|source| CoordinatorError::DataDir { path, source })?;
        Ok(Leadership { term, _lock: lock })
    }

    /// The term; greater than that of every coordinator before on this directory.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }
}

/// Locks the directory for this process, and makes it when missing.
pub(crate) fn lock(data_dir: &Path) -> Result<File, CoordinatorError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| CoordinatorError::DataDir { path, source }
    };
    weir_durable::create_private_directory(data_dir).map_err(failed(data_dir))?;
    let lock_path = data_dir.join(LOCK);
    let lock =
        weir_durable::private_file(&lock_path).append(true).open(&lock_path).map_err(failed(&lock_path))?;
    match lock.try_lock() {
        Ok(()) => close_own_entries(data_dir).map(|()| lock).map_err(failed(data_dir)),
        Err(TryLockError::WouldBlock) => Err(CoordinatorError::DataDirInUse { path: data_dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(failed(&lock_path)(source)),
    }
}

/// Closes Weir's files and directories to other users. The data directory itself may hold files of others.
fn close_own_entries(data_dir: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.split_once(".taken-over").map_or(&*name, |(first, _)| first);
        if OWN_DIRECTORIES.contains(&name)
            && let Err(error) = weir_durable::close_directory(&path)
        {
            tracing::warn!("other users may read {}: run `chmod 700` as its owner ({error})", path.display());
        }
        if OWN_FILES.contains(&name)
            && let Err(error) = weir_durable::close_file(&path)
        {
            tracing::warn!("other users may read {}: run `chmod 600` as its owner ({error})", path.display());
        }
    }
    Ok(())
}

/// Where a coordinator keeps its part of the replicated log.
pub(crate) fn log_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("log")
}

/// Where jobs have their checkpoints if neither they nor the coordinator name a directory.
pub(crate) fn own_checkpoints(data_dir: &Path) -> PathBuf {
    data_dir.join("checkpoints")
}

/// The term of the coordinator that leads on this directory, when that is a newer one than `own`.
pub(crate) fn newer_term(data_dir: &Path, own: u64) -> std::io::Result<Option<u64>> {
    Ok(Some(last_term(&data_dir.join(TERM))?).filter(|term| *term > own))
}

/// The last term of a coordinator that kept its jobs in files in this directory; 0 if there was none.
pub(crate) fn earlier_term(data_dir: &Path) -> Result<u64, CoordinatorError> {
    let path = data_dir.join(TERM);
    last_term(&path).map_err(|source| CoordinatorError::DataDir { path, source })
}

fn last_term(path: &Path) -> std::io::Result<u64> {
    match fs::read_to_string(path) {
        Ok(text) => text.trim().parse::<u64>().map_err(std::io::Error::other),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

fn next_term(path: &Path) -> std::io::Result<u64> {
    let last = last_term(path)?;
    let term = last.checked_add(1).ok_or_else(|| std::io::Error::other("no term is left"))?;
    weir_durable::replace_private(path, format!("{term}\n").as_bytes())?;
    Ok(term)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_grows_with_every_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let terms: Vec<u64> =
            (0..3).map(|_| Leadership::acquire(dir.path()).expect("the directory is free").term()).collect();
        assert_eq!(terms, [1, 2, 3]);
    }

    #[test]
    fn open_directories_are_closed_unless_a_user_named_them() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().expect("a directory");
        let paths = ["", "foreign", "jobs", "jobs.taken-over-2", "log"].map(|name| dir.path().join(name));
        for path in &paths {
            fs::create_dir_all(path).expect("creates");
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("opens");
        }
        let _lock = lock(dir.path()).expect("the directory is free");
        let modes = paths.map(|path| fs::metadata(path).expect("is there").permissions().mode() & 0o777);
        assert_eq!(modes, [0o755, 0o755, 0o700, 0o700, 0o700]);
    }

    #[test]
    fn own_files_in_an_open_directory_are_private() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("opens");
        let paths = ["foreign", "audit.jsonl", "audit.1.jsonl", LOCK, TERM].map(|name| dir.path().join(name));
        for path in &paths[..3] {
            fs::write(path, "").expect("writes");
            fs::set_permissions(path, fs::Permissions::from_mode(0o644)).expect("opens");
        }
        let _leadership = Leadership::acquire(dir.path()).expect("the directory is free");
        let modes = paths.map(|path| fs::metadata(path).expect("is there").permissions().mode() & 0o777);
        assert_eq!(modes, [0o644, 0o600, 0o600, 0o600, 0o600]);
    }

    #[test]
    fn second_coordinator_on_a_directory_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let _first = Leadership::acquire(dir.path()).expect("the directory is free");
        let error = Leadership::acquire(dir.path()).expect_err("the directory is taken");
        assert_eq!(error.code(), "data-dir-in-use");
    }
}
