//! Local copies of the state objects that this worker has uploaded. A task that restarts on the same machine
//! reads them instead of the store. `upload` adds and removes copies, `restore` reads through
//! [`CopiedStore`].
//!
//! A copy is never trusted. Names of objects are unique, and each section is verified against the length and
//! checksum in the manifest. A missing, torn or damaged copy is read from the store. So copies are written
//! without a sync, and a lost copy costs a download.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use weir_checkpoint::{
    CheckpointError, CheckpointStore, ListedObject, LocalCheckpoints, ObjectRef, SectionRef, StoreOptions,
    layout,
};
use weir_core::random::SplitMix64;
use weir_core::{Clock, JobId};
use weir_proto::v1;

/// The copies of an ended job stay for this long, since the next run of a named job restores from them.
const UNUSED_AFTER: Duration = Duration::from_secs(10);
/// Unused copies are removed after this time, even if nobody says that their job has ended.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(6 * 3600);
/// Extension of a copy that is being written.
const UNFINISHED: &str = "unfinished";

/// Copies of state objects in one directory of a worker.
pub struct LocalCopies {
    root: PathBuf,
    files: LocalCheckpoints,
    clock: Arc<dyn Clock>,
    /// The jobs that have copies, and when a task last used those, monotonic.
    used_at: Mutex<BTreeMap<JobId, Duration>>,
}

impl std::fmt::Debug for LocalCopies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalCopies").field("root", &self.root).finish_non_exhaustive()
    }
}

impl LocalCopies {
    /// Copies below a directory, which the first copy creates. Copies of an earlier process are used.
    ///
    /// **Errors**: a directory whose name is not UTF-8.
    pub fn new(
        root: &Path,
        clock: Arc<dyn Clock>,
        random: SplitMix64,
    ) -> Result<LocalCopies, CheckpointError> {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        let (options, random) = (StoreOptions::default(), Box::new(random));
        let files = LocalCheckpoints::new(root.clone(), &options, Arc::clone(&clock), random)?;
        let directories = std::fs::read_dir(&root).into_iter().flatten().flatten();
        let jobs = directories.filter_map(|directory| directory.file_name().to_str()?.parse().ok());
        let used_at = Mutex::new(jobs.map(|job| (job, clock.monotonic())).collect());
        Ok(LocalCopies { root, files: files.through_page_cache(), clock, used_at })
    }

    /// Keeps a copy of an object that is in the store. A failure is logged and costs the copy.
    pub async fn keep(&self, path: &str, bytes: Bytes) {
        if let Err(error) = layout::check_path(path) {
            tracing::warn!("no local copy is kept: {error}");
            return;
        }
        let job = path.split('/').next().and_then(|directory| directory.parse::<JobId>().ok());
        self.used_at.lock().extend(job.map(|job| (job, self.clock.monotonic())));
        let (file, unfinished) = (self.root.join(path), self.root.join(format!("{path}.{UNFINISHED}")));
        let root = self.root.clone();
        let write = move || -> std::io::Result<()> {
            weir_durable::create_private_directory(&root)?;
            if let Some(directory) = file.parent() {
                std::fs::create_dir_all(directory)?;
            }
            let written =
                std::fs::write(&unfinished, &bytes).and_then(|()| std::fs::rename(&unfinished, &file));
            if written.is_err() {
                let _ = std::fs::remove_file(&unfinished);
            }
            written
        };
        match weir_blocking::spawn(write).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(path, "no local copy is kept: {error}"),
            Err(error) => tracing::warn!(path, "no local copy is kept: {error}"),
        }
    }

    /// Removes the copies of a job except `kept`.
    pub async fn retain(&self, job: JobId, kept: &BTreeSet<String>) {
        let listed = match self.files.list(&layout::job_prefix(job)).await {
            Ok(listed) => listed,
            Err(error) => return tracing::warn!("local copies cannot be listed: {error}"),
        };
        for object in listed.iter().filter(|object| !kept.contains(&object.path)) {
            if let Err(error) = self.files.delete(&object.path).await {
                tracing::debug!(path = object.path, "a local copy cannot be removed: {error}");
            }
        }
    }

    /// Notes whose copies are in use now. Returns the jobs whose copies have not been for a while.
    pub fn unused(&self, is_used: impl Fn(JobId) -> bool) -> Vec<JobId> {
        let now = self.clock.monotonic();
        let mut used_at = self.used_at.lock();
        used_at.iter_mut().filter(|(job, _)| is_used(**job)).for_each(|(_, time)| *time = now);
        used_at.iter().filter(|(_, time)| now >= **time + UNUSED_AFTER).map(|(job, _)| *job).collect()
    }

    /// Forgets the jobs whose copies nobody will use, and returns them for [`LocalCopies::remove`].
    pub fn take_obsolete(&self, has_ended: impl Fn(JobId) -> bool) -> Vec<JobId> {
        let now = self.clock.monotonic();
        let is_obsolete = |job: &JobId, used_at: &mut Duration| {
            now >= *used_at + if has_ended(*job) { UNUSED_AFTER } else { FORGOTTEN_AFTER }
        };
        self.used_at.lock().extract_if(.., is_obsolete).map(|(job, _)| job).collect()
    }

    /// Removes all copies of some jobs, and waits for the disk. Returns whether there were any.
    pub fn remove(&self, jobs: &[JobId]) -> bool {
        let mut has_removed = false;
        for job in jobs {
            match std::fs::remove_dir_all(self.root.join(layout::job_prefix(*job))) {
                Ok(()) => has_removed = true,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => tracing::warn!(%job, "local copies cannot be removed: {error}"),
            }
        }
        has_removed
    }

    /// The same for all jobs.
    pub fn remove_all(&self) -> bool {
        let jobs = Vec::from_iter(self.used_at.lock().keys().copied());
        self.remove(&jobs)
    }

    /// The payloads of some sections of one object.
    async fn sections(&self, sections: &[SectionRef]) -> Option<Vec<Bytes>> {
        match self.files.get_sections(sections).await {
            Ok(payloads) => Some(payloads),
            Err(CheckpointError::NotFound { .. }) => None,
            Err(error) => {
                tracing::warn!("a local copy is not used, the store has the same: {error}");
                let path = &sections.first()?.object.path;
                if let Err(error) = self.files.delete(path).await {
                    tracing::debug!(path, "a damaged local copy cannot be removed: {error}");
                }
                None
            }
        }
    }
}

/// Counts the bytes that a task restores, by where they were read.
#[derive(Debug, Default)]
pub struct RestoredBytes {
    copied: AtomicU64,
    stored: AtomicU64,
    rolled_back: AtomicU64,
}

impl RestoredBytes {
    /// Sections of so many bytes came from the worker's disk.
    pub fn count_copied(&self, bytes: usize) {
        crate::http::count_restored(crate::http::RestoredFrom::LocalCopy, bytes);
        self.copied.fetch_add(bytes as u64, Relaxed);
    }

    /// The rows of sections of so many bytes were still in memory.
    pub fn count_rolled_back(&self, bytes: usize) {
        crate::http::count_restored(crate::http::RestoredFrom::Memory, bytes);
        self.rolled_back.fetch_add(bytes as u64, Relaxed);
    }

    /// The counts so far, as protobuf.
    pub fn report(&self) -> v1::RestoredState {
        let (copied_bytes, stored_bytes) = (self.copied.load(Relaxed), self.stored.load(Relaxed));
        v1::RestoredState { copied_bytes, stored_bytes, rolled_back_bytes: self.rolled_back.load(Relaxed) }
    }
}

/// The store that a task restores from. It reads sections from local copies first, if there are any.
pub struct CopiedStore {
    store: Arc<dyn CheckpointStore>,
    copies: Option<Arc<LocalCopies>>,
    restored: Arc<RestoredBytes>,
}

impl std::fmt::Debug for CopiedStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CopiedStore").field("store", &self.store).finish_non_exhaustive()
    }
}

impl CopiedStore {
    /// A store with local copies in front of it. What is read is counted in `restored`.
    pub fn new(
        store: Arc<dyn CheckpointStore>,
        copies: Option<Arc<LocalCopies>>,
        restored: Arc<RestoredBytes>,
    ) -> Self {
        CopiedStore { store, copies, restored }
    }

    /// The payloads of some sections of one object.
    async fn sections(&self, sections: &[SectionRef]) -> Result<Vec<Bytes>, CheckpointError> {
        let bytes_of = |payloads: &[Bytes]| payloads.iter().map(Bytes::len).sum::<usize>();
        if let Some(copies) = &self.copies
            && !sections.iter().any(|section| section.object.is_inline())
            && let Some(payloads) = copies.sections(sections).await
        {
            self.restored.count_copied(bytes_of(&payloads));
            return Ok(payloads);
        }
        let payloads = self.store.get_sections(sections).await?;
        crate::http::count_restored(crate::http::RestoredFrom::Store, bytes_of(&payloads));
        self.restored.stored.fetch_add(bytes_of(&payloads) as u64, Relaxed);
        Ok(payloads)
    }
}

#[async_trait]
impl CheckpointStore for CopiedStore {
    async fn create(&self, path: &str, bytes: Bytes) -> Result<(), CheckpointError> {
        self.store.create(path, bytes).await
    }

    async fn get(&self, object: &ObjectRef) -> Result<Bytes, CheckpointError> {
        self.store.get(object).await
    }

    async fn get_section(&self, section: &SectionRef) -> Result<Bytes, CheckpointError> {
        // As one of several, so that the payload has memory of its own: an operator may keep a part of it.
        Ok(self.sections(std::slice::from_ref(section)).await?.remove(0))
    }

    async fn get_sections(&self, sections: &[SectionRef]) -> Result<Vec<Bytes>, CheckpointError> {
        let mut payloads = Vec::with_capacity(sections.len());
        for of_object in sections.chunk_by(|one, next| one.object == next.object) {
            payloads.extend(self.sections(of_object).await?);
        }
        Ok(payloads)
    }

    async fn get_small(&self, path: &str) -> Result<Bytes, CheckpointError> {
        self.store.get_small(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>, CheckpointError> {
        self.store.list(prefix).await
    }

    async fn delete(&self, path: &str) -> Result<(), CheckpointError> {
        self.store.delete(path).await
    }

    async fn check(&self) -> Result<(), CheckpointError> {
        self.store.check().await
    }

    fn url(&self) -> &str {
        self.store.url()
    }
}

#[cfg(test)]
mod tests {
    use weir_checkpoint::state_object::SectionHeader;
    use weir_checkpoint::{MemoryCheckpoints, StateObjectWriter};
    use weir_testkit::FakeClock;

    use super::*;

    struct Bench {
        directory: tempfile::TempDir,
        memory: MemoryCheckpoints,
        copies: Arc<LocalCopies>,
        store: CopiedStore,
    }

    fn bench() -> Bench {
        let directory = tempfile::tempdir().expect("a directory");
        let memory = MemoryCheckpoints::new();
        let copies = LocalCopies::new(directory.path(), Arc::new(FakeClock::default()), SplitMix64::new(1))
            .expect("a directory");
        let copies = Arc::new(copies);
        let store = CopiedStore::new(Arc::new(memory.clone()), Some(Arc::clone(&copies)), Arc::default());
        Bench { directory, memory, copies, store }
    }

    impl Bench {
        /// Writes an object with one section to the store and keeps a copy.
        async fn write(&self, path: &str, text: &str) -> SectionRef {
            let mut object = StateObjectWriter::new();
            let header =
                SectionHeader { table: "t".to_owned(), rows: 1, first_key_group: 0, last_key_group: 0 };
            object.append(header, text.as_bytes()).expect("a section");
            let (bytes, sections) = object.finish(path);
            self.store.put_new(path, bytes.clone()).await.expect("stored");
            self.copies.keep(path, bytes).await;
            sections[0].clone()
        }

        async fn read(&self, section: &SectionRef) -> Option<Bytes> {
            self.store.get_section(section).await.ok()
        }
    }

    fn path(job: u128, name: &str) -> String {
        format!("{}/0/data/1-1/{name}", JobId(job))
    }

    #[tokio::test]
    async fn copy_or_store_is_read_when_the_other_one_is_missing() {
        let bench = bench();
        let section = bench.write(&path(1, "a"), "rows").await;
        bench.memory.damage(&path(1, "a"), None);
        assert_eq!(bench.read(&section).await.as_deref(), Some(&b"rows"[..]));
        let section = bench.write(&path(1, "b"), "other rows").await;
        std::fs::remove_file(bench.directory.path().join(path(1, "b"))).expect("it is there");
        assert_eq!(bench.read(&section).await.as_deref(), Some(&b"other rows"[..]));
        let counted = v1::RestoredState { copied_bytes: 4, stored_bytes: 10, rolled_back_bytes: 0 };
        assert_eq!(bench.store.restored.report(), counted);
    }

    #[tokio::test]
    async fn damaged_or_torn_copy_is_not_used() {
        let bench = bench();
        let section = bench.write(&path(1, "a"), "rows").await;
        let file = bench.directory.path().join(path(1, "a"));
        let whole = std::fs::read(&file).expect("it is there");
        let write = |bytes: &[u8]| {
            // A damaged copy is removed, and its directory with it.
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("it can be made");
            std::fs::write(&file, bytes).expect("it can be written");
        };
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            write(&damaged);
            assert_eq!(bench.read(&section).await.as_deref(), Some(&b"rows"[..]), "byte {at}");
            write(&whole[..at]);
            assert_eq!(bench.read(&section).await.as_deref(), Some(&b"rows"[..]), "torn at {at}");
        }
    }

    #[tokio::test]
    async fn each_object_is_read_where_it_is_whole() {
        let bench = bench();
        let sections = [bench.write(&path(1, "a"), "rows").await, bench.write(&path(1, "b"), "others").await];
        bench.memory.damage(&path(1, "a"), None);
        std::fs::write(bench.directory.path().join(path(1, "b")), "torn").expect("it can be written");
        assert_eq!(bench.store.get_sections(&sections).await.expect("each is somewhere"), ["rows", "others"]);
        assert_eq!(
            bench.store.restored.report(),
            v1::RestoredState { copied_bytes: 4, stored_bytes: 6, rolled_back_bytes: 0 }
        );
    }

    #[tokio::test]
    async fn copies_of_other_checkpoints_are_removed() {
        let bench = bench();
        for (job, name) in [(1, "a"), (1, "b"), (2, "c")] {
            bench.write(&path(job, name), name).await;
        }
        bench.copies.retain(JobId(1), &BTreeSet::from([path(1, "b")])).await;
        let there = |job, name| bench.directory.path().join(path(job, name)).exists();
        assert_eq!((there(1, "a"), there(1, "b")), (false, true));
        assert!(there(2, "c"));
    }

    #[tokio::test]
    async fn copies_go_soon_after_their_job_has_ended_and_never_while_they_are_used() {
        let bench = bench();
        for job in 1..=3 {
            bench.write(&path(job, "a"), "rows").await;
        }
        let clock = FakeClock::default();
        let restarted =
            LocalCopies::new(bench.directory.path(), Arc::new(clock.clone()), SplitMix64::new(2)).unwrap();
        let left_after = |time: Duration| {
            clock.advance(time);
            restarted.unused(|job| job == JobId(1));
            restarted.remove(&restarted.take_obsolete(|job| job != JobId(3)));
            Vec::from_iter((1..=3).filter(|job| bench.directory.path().join(path(*job, "a")).exists()))
        };
        assert_eq!(left_after(UNUSED_AFTER / 2), [1, 2, 3]);
        assert_eq!(left_after(UNUSED_AFTER), [1, 3]);
        assert_eq!(left_after(FORGOTTEN_AFTER), [1]);
        assert!(restarted.remove_all() && !restarted.remove_all());
    }
}
