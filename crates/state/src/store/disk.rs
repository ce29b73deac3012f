//! Files of a state store on disk, in a directory of their own. `RocksStore` uses them; a build without it
//! has none.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::files::{StateFile, Total};
use super::{KeptRuns, Result, StateStoreError};

/// The files in one directory. Nothing else may use it.
pub(super) struct Directory {
    path: PathBuf,
    next: AtomicU64,
    total: Total,
    kept: Option<KeptRuns>,
    /// By inode. Runs share files, and each file is opened and counted once.
    linked: Mutex<BTreeMap<u64, Weak<dyn StateFile>>>,
}

fn failed(place: &Path, doing: &'static str) -> impl FnOnce(std::io::Error) -> StateStoreError {
    move |error| StateStoreError { place: place.display().to_string(), doing, reason: error.to_string() }
}

impl Directory {
    /// Creates the directory and removes what an earlier process left there.
    pub(super) fn open(path: PathBuf, kept: Option<KeptRuns>) -> Result<Self> {
        let removed = if path.exists() { std::fs::remove_dir_all(&path) } else { Ok(()) };
        removed.and_then(|()| std::fs::create_dir_all(&path)).map_err(failed(&path, "open"))?;
        Ok(Directory {
            path,
            next: AtomicU64::new(0),
            total: Total::default(),
            kept,
            linked: Mutex::default(),
        })
    }

    /// A new file.
    pub(super) fn file(&self) -> Result<Box<dyn StateFile>> {
        let path = self.next_path();
        let file = File::options().read(true).write(true).create_new(true).open(&path);
        let file = file.map_err(failed(&path, "write")).inspect_err(|_| self.make_room())?;
        Ok(self.own(path, file, 0))
    }

    /// A file with the bytes of one that [`StateFile::link`] has left. It is only read.
    pub(super) fn linked(&self, link: &Path) -> Result<Arc<dyn StateFile>> {
        let mut linked = self.linked.lock();
        linked.retain(|_, file| file.strong_count() > 0);
        let mut open = || {
            let file = File::open(link)?;
            let metadata = file.metadata()?;
            if let Some(known) = linked.get(&metadata.ino()).and_then(Weak::upgrade) {
                return Ok(known);
            }
            let path = self.next_path();
            std::fs::hard_link(link, &path)?;
            let own = Arc::from(self.own(path, file, metadata.len()));
            linked.insert(metadata.ino(), Arc::downgrade(&own));
            Ok(own)
        };
        open().map_err(failed(link, "read"))
    }

    fn next_path(&self) -> PathBuf {
        self.path.join(format!("{}.rows", self.next.fetch_add(1, Relaxed)))
    }

    fn own(&self, path: PathBuf, file: File, size: u64) -> Box<dyn StateFile> {
        self.total.fetch_add(size, Relaxed);
        Box::new(DiskFile { path, file, size, total: Arc::clone(&self.total), kept: self.kept.clone() })
    }

    /// A write has failed. Its next try gets the room of what is only kept.
    pub(super) fn make_room(&self) {
        self.kept.iter().for_each(KeptRuns::clear);
    }

    /// Bytes in all files. **Units**: bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        self.total.load(Relaxed)
    }
}

struct DiskFile {
    path: PathBuf,
    file: File,
    size: u64,
    total: Total,
    kept: Option<KeptRuns>,
}

impl StateFile for DiskFile {
    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all(bytes).map_err(failed(&self.path, "write"));
        written.inspect_err(|_| self.kept.iter().for_each(KeptRuns::clear))?;
        self.size += bytes.len() as u64;
        self.total.fetch_add(bytes.len() as u64, Relaxed);
        Ok(())
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> Result<()> {
        self.file.read_exact_at(into, at).map_err(failed(&self.path, "read"))
    }

    fn link(&self, path: &Path) -> std::io::Result<()> {
        std::fs::hard_link(&self.path, path)
    }

    fn report_damage(&self) {
        self.kept.iter().for_each(KeptRuns::clear);
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        self.total.fetch_sub(self.size, Relaxed);
        // It cannot be reached any more. If it stays, it uses disk until the next start.
        if let Err(error) = std::fs::remove_file(&self.path) {
            tracing::warn!("state that is no longer needed stays in '{}': {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_file_counts_once_and_goes_when_another_cannot_grow() {
        let root = tempfile::tempdir().expect("a directory");
        let links = ["a.rows", "b.rows"].map(|name| root.path().join("kept").join(name));
        let directory = Directory::open(root.path().join("files"), KeptRuns::new(root.path().join("kept")));
        let directory = directory.expect("it can be made");
        let mut file = directory.file().expect("there is room");
        file.append(b"rows").expect("there is room");
        std::fs::create_dir(root.path().join("kept")).expect("it can be made");
        links.iter().for_each(|link| file.link(link).expect("it has hard links"));
        drop(file);
        let _runs = links.each_ref().map(|link| directory.linked(link).expect("it is there"));
        assert_eq!(directory.size_bytes(), 4);
        let full = File::options().write(true).open("/dev/full").expect("every Linux has it");
        assert!(directory.own(root.path().join("full"), full, 0).append(b"more").is_err());
        assert!(!links[0].exists());
    }
}
