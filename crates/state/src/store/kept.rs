//! Runs that outlive their task and its process, so that a task which comes back to this disk need not read
//! them from its checkpoint. The worker names them, and says which are still of use.
//!
//! ```text
//! NAME.rows    a second name of the run's file: it takes no room while the task has the run
//! NAME.index   who wrote it, a note of the worker, and what memory holds of the run
//! ```
//! They are a cache, and none is synced. So only the same binary uses them, and only until the machine stops.
//! All of them go when the store cannot write or a page is damaged: else a restart would meet the same disk.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use crate::WholeRun;

const ROWS: &str = "rows";
const INDEX: &str = "index";

/// This binary since this machine has started; `None` where that cannot be told.
static WRITER: LazyLock<Option<String>> = LazyLock::new(|| {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let binary = std::fs::metadata("/proc/self/exe").ok()?;
    let (version, changed) = (env!("CARGO_PKG_VERSION"), binary.modified().ok()?);
    Some(format!("{} {version} {} {changed:?}\n", boot.trim(), binary.len()))
});

/// The kept runs of a store. Cheap to clone. Its calls wait for the disk.
#[derive(Clone, Debug)]
pub struct KeptRuns {
    directory: Arc<Path>,
    writer: &'static str,
}

impl KeptRuns {
    /// Those in a directory, which the first one creates. `None` on a system that cannot keep any.
    #[cfg_attr(not(feature = "rocksdb"), allow(dead_code, reason = "only stores on disk have them"))]
    pub(super) fn new(directory: PathBuf) -> Option<Self> {
        Some(KeptRuns { directory: directory.into(), writer: WRITER.as_deref()? })
    }

    /// Where they are. It exists from the first one on.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        self.directory.join(format!("{name}.{extension}"))
    }

    fn files(&self) -> impl Iterator<Item = PathBuf> + use<> {
        std::fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    /// The names of all runs that have both their files.
    pub fn names(&self) -> BTreeSet<String> {
        let files: BTreeSet<PathBuf> = self.files().collect();
        let is_whole = |name: &&str| [ROWS, INDEX].iter().all(|part| files.contains(&self.path(name, part)));
        files
            .iter()
            .filter_map(|path| path.file_stem()?.to_str())
            .filter(is_whole)
            .map(String::from)
            .collect()
    }

    /// Keeps a run. A name has no dot, and always means the same rows. The `note` comes back with its offer.
    ///
    /// **Errors**: the disk is full, or has no hard links.
    pub fn keep(&self, name: &str, run: &WholeRun, note: &[u64]) -> std::io::Result<()> {
        std::fs::create_dir_all(&self.directory)?;
        self.remove(name);
        let index = run.index(self.writer.as_bytes().to_vec(), note);
        // The link comes last: whoever finds both files finds a whole index.
        std::fs::write(self.path(name, INDEX), index)
            .and_then(|()| run.file().link(&self.path(name, ROWS)))
            .inspect_err(|_| self.remove(name))
    }

    /// The file of a run, and its index from `start` on.
    pub(super) fn read(&self, name: &str) -> std::io::Result<(PathBuf, Vec<u8>, usize)> {
        let index = std::fs::read(self.path(name, INDEX))?;
        if !index.starts_with(self.writer.as_bytes()) {
            return Err(std::io::Error::other("it is of another binary, or the machine has stopped since"));
        }
        Ok((self.path(name, ROWS), index, self.writer.len()))
    }

    /// Removes a run, if it is there.
    pub fn remove(&self, name: &str) {
        [ROWS, INDEX].iter().for_each(|part| remove(&self.path(name, part)));
    }

    /// Removes all runs but those whose names pass, also those that lack a file.
    pub fn retain(&self, mut is_kept: impl FnMut(&str) -> bool) {
        let mut is_kept =
            |path: &PathBuf| path.file_stem().and_then(|name| name.to_str()).is_some_and(&mut is_kept);
        self.files().filter(|path| !is_kept(path)).for_each(|path| remove(&path));
    }

    /// Removes all runs.
    pub fn clear(&self) {
        self.retain(|_| false);
    }
}

fn remove(path: &Path) {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!("state that is no longer needed stays in '{}': {error}", path.display());
        }
        _ => {}
    }
}
