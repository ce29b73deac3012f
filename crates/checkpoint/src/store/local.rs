//! A store in a directory: durable and atomic on any file system with hard links. It uses `std::fs` on
//! tokio's blocking threads, because the file store of `object_store` hides its unfinished files from sweeps.
//!
//! A put writes an unfinished file in the same directory, syncs it, links it to the final name (which fails
//! when the name exists), unlinks the unfinished name and syncs the directories. A reader sees a whole object
//! or none, also after a crash at any step. A crash leaves only an unfinished file, which is listed and
//! swept. Large objects bypass the page cache where the file system supports it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{Either, select};
use tokio::sync::Semaphore;
use weir_core::{Clock, Random};

use super::read_buffers::{ReadBuffer, ReadBuffers};
use super::verified::{self, RangeReader};
use super::{CheckpointStore, ListedObject, StoreOptions, address, check, store_url_error, unix_ms};
use crate::error::from_io;
use crate::manifest::{MANIFEST_BYTES_MAX, ObjectRef, SectionRef};
use crate::state_object::ALIGNMENT;
use crate::{CheckpointError, Result, layout};

/// Smaller objects use the page cache. **Units**: bytes.
const DIRECT_BYTES_MIN: usize = 1 << 20;
/// Smaller ranges are read through the page cache. **Units**: bytes.
const DIRECT_RANGE_BYTES_MIN: usize = 64 << 10;
/// Linux's flag to bypass the page cache.
const DIRECT: Option<i32> = if cfg!(not(target_os = "linux")) {
    None
} else if cfg!(any(target_arch = "x86_64", target_arch = "x86", target_arch = "riscv64")) {
    Some(0o40_000)
} else if cfg!(any(target_arch = "aarch64", target_arch = "arm")) {
    Some(0o200_000)
} else {
    None
};
/// How often a put creates its directory again, when a concurrent delete removes it as empty.
const DIRECTORY_ROUNDS_MAX: usize = 16;

/// Objects as files below a directory.
pub struct LocalCheckpoints {
    root: Arc<Path>,
    url: String,
    call_deadline: Duration,
    range_bytes: u64,
    /// Large objects are likely to be in the page cache.
    is_cached: bool,
    permits: Arc<Semaphore>,
    buffers: ReadBuffers,
    clock: Arc<dyn Clock>,
    random: Mutex<Box<dyn Random>>,
}

impl std::fmt::Debug for LocalCheckpoints {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalCheckpoints").field("root", &self.root).finish_non_exhaustive()
    }
}

impl LocalCheckpoints {
    /// The store in an absolute directory, which the first put creates.
    ///
    /// **Errors**: `StoreUrl` for a path that is not absolute or not UTF-8.
    pub fn new(
        root: PathBuf,
        options: &StoreOptions,
        clock: Arc<dyn Clock>,
        random: Box<dyn Random>,
    ) -> Result<LocalCheckpoints> {
        if !root.is_absolute() || root.to_str().is_none() {
            return Err(store_url_error(
                &root.to_string_lossy(),
                "a directory is given from the root on, in UTF-8",
            ));
        }
        Ok(LocalCheckpoints {
            url: address::file_url(&root),
            root: root.into(),
            call_deadline: options.call_deadline,
            range_bytes: options.range_bytes,
            is_cached: false,
            permits: Arc::new(Semaphore::new(options.requests_in_flight_max.max(1))),
            buffers: ReadBuffers::default(),
            clock,
            random: Mutex::new(random),
        })
    }

    /// Reads everything through the page cache: for files that were written through it, not by this store.
    pub fn through_page_cache(self) -> Self {
        LocalCheckpoints { is_cached: true, ..self }
    }

    fn draw(&self, name: impl FnOnce(&mut dyn Random) -> String) -> String {
        name(self.random.lock().expect("no holder of the lock panics").as_mut())
    }

    /// Runs file operations on a blocking thread and waits for them until the deadline. On a file system that
    /// hangs, the thread keeps its permit, so that the number of blocked threads is bounded.
    async fn blocking<T: Send + 'static>(
        &self,
        operation: &'static str,
        path: &str,
        work: impl FnOnce(&Path) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (root, permits) = (Arc::clone(&self.root), Arc::clone(&self.permits));
        let place = self.place(path);
        let done = pin!(async {
            let permit = permits.acquire_owned().await.expect("the semaphore is never closed");
            let joined = weir_blocking::spawn(move || {
                let _permit = permit;
                work(&root)
            });
            joined.await.unwrap_or_else(|error| {
                Err(CheckpointError::Unreachable { place: place.clone(), operation, source: Box::new(error) })
            })
        });
        match select(done, self.clock.sleep(self.call_deadline)).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right(_) => {
                let source = format!("no answer of the file system within {:?}", self.call_deadline).into();
                Err(CheckpointError::Unreachable { place: self.place(path), operation, source })
            }
        }
    }

    /// Reads a range; into this buffer, if it goes past the page cache.
    async fn read(&self, object: &ObjectRef, start: u64, length: u64, buffer: ReadBuffer) -> Result<Bytes> {
        // Small objects were written through the page cache.
        let is_cached = self.is_cached || object.length < DIRECT_BYTES_MIN as u64;
        let object = object.clone();
        let path = object.path.clone();
        self.blocking("get", &path, move |root| {
            let place = root.join(&object.path);
            let error = |error| from_io("get", &place.display().to_string(), error);
            let file = File::open(&place).map_err(error)?;
            let there = file.metadata().map_err(error)?.len();
            if there != object.length {
                return Err(verified::torn(place.display().to_string(), object.length, there));
            }
            if !is_cached && let Some(bytes) = read_past_cache(&place, start, length as usize, buffer) {
                return Ok(bytes);
            }
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, start).map_err(error)?;
            Ok(Bytes::from(bytes))
        })
        .await
    }
}

#[async_trait]
impl RangeReader for LocalCheckpoints {
    fn place(&self, path: &str) -> String {
        self.root.join(path).display().to_string()
    }

    async fn read_range(&self, object: &ObjectRef, start: u64, length: u64) -> Result<Bytes> {
        self.read(object, start, length, ReadBuffer::default()).await
    }

    async fn read_briefly(&self, object: &ObjectRef, start: u64, length: u64) -> Result<Bytes> {
        self.read(object, start, length, self.buffers.for_range(length)).await
    }
}

#[async_trait]
impl CheckpointStore for LocalCheckpoints {
    async fn create(&self, path: &str, bytes: Bytes) -> Result<()> {
        layout::check_path(path)?;
        let unfinished = self.draw(|random| layout::unfinished(path, random));
        let name = path.to_owned();
        self.blocking("put", path, move |root| {
            let (name, unfinished) = (root.join(name), root.join(unfinished));
            put(root, &name, &unfinished, &bytes)
        })
        .await
    }

    async fn get(&self, object: &ObjectRef) -> Result<Bytes> {
        verified::read_object(self, object, self.range_bytes).await
    }

    async fn get_section(&self, section: &SectionRef) -> Result<Bytes> {
        verified::read_section(self, section).await
    }

    async fn get_sections(&self, sections: &[SectionRef]) -> Result<Vec<Bytes>> {
        verified::read_sections(self, sections).await
    }

    async fn get_small(&self, path: &str) -> Result<Bytes> {
        layout::check_path(path)?;
        let name = path.to_owned();
        self.blocking("get", path, move |root| {
            let name = root.join(name);
            let place = || name.display().to_string();
            let error = |error| from_io("get", &place(), error);
            verified::check_small(fs::metadata(&name).map_err(error)?.len(), MANIFEST_BYTES_MAX, place)?;
            fs::read(&name).map(Bytes::from).map_err(error)
        })
        .await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>> {
        let below = verified::directory(prefix)?;
        self.blocking("list", prefix, move |root| {
            let mut listed = Vec::new();
            walk(root, &below, &mut listed)?;
            listed.sort_by(|a, b| a.path.cmp(&b.path));
            Ok(listed)
        })
        .await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        layout::check_path(path)?;
        let name = path.to_owned();
        self.blocking("delete", path, move |root| {
            let name = root.join(name);
            // A savepoint from anybody may come with a link in place of its directory `data`.
            if name.parent().is_some_and(|directory| directory != root && directory.is_symlink()) {
                let source = "its directory is a link, which leads out of the store".into();
                let place = name.display().to_string();
                return Err(CheckpointError::Refused { place, operation: "delete", source });
            }
            match fs::remove_file(&name) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(from_io("delete", &name.display().to_string(), error));
                }
                _ => {}
            }
            // Removes the directories that are empty now. This fails for others, also when a put has just
            // created them again.
            for directory in name.ancestors().skip(1).take_while(|directory| *directory != root) {
                if fs::remove_dir(directory).is_err() {
                    break;
                }
            }
            Ok(())
        })
        .await
    }

    async fn check(&self) -> Result<()> {
        check::try_out(self, &self.draw(layout::probe)).await
    }

    fn url(&self) -> &str {
        &self.url
    }
}

fn put(root: &Path, name: &Path, unfinished: &Path, bytes: &Bytes) -> Result<()> {
    let place = name.display().to_string();
    let error = |error| from_io("put", &place, error);
    // The name is below the root, so it has a parent.
    let directory = name.parent().unwrap_or(root);
    let oldest = directory.ancestors().find(|directory| directory.exists()).unwrap_or(root).to_owned();
    let file = create(root, directory, unfinished).map_err(error)?;
    let linked = write(file, unfinished, bytes).map_err(error).and_then(|()| link(unfinished, name, bytes));
    // Removes the unfinished name in any case. A sweep finds it when this fails.
    let unlinked = fs::remove_file(unfinished).map_err(error);
    linked.and(unlinked)?;
    sync_directories(root, directory, &oldest).map_err(error)
}

/// Links the synced file to its name. An object with the same bytes is fine.
fn link(unfinished: &Path, name: &Path, bytes: &Bytes) -> Result<()> {
    let place = name.display().to_string();
    let error = |error| from_io("put", &place, error);
    match fs::hard_link(unfinished, name) {
        Ok(()) => Ok(()),
        Err(taken) if taken.kind() == ErrorKind::AlreadyExists => {
            match fs::read(name).map_err(error)? == *bytes {
                true => Ok(()),
                false => Err(CheckpointError::AlreadyExists { place }),
            }
        }
        // The file was just written in the same directory, so this is not about permissions.
        Err(other) if matches!(other.kind(), ErrorKind::Unsupported | ErrorKind::PermissionDenied) => {
            let source =
                format!("this file system has no hard links, choose another directory: {other}").into();
            Err(CheckpointError::Refused { place, operation: "put", source })
        }
        Err(other) => Err(error(other)),
    }
}

/// Creates the unfinished file and its directories. A concurrent delete may remove an empty one in between.
/// The file is private too, because its directory may be an open one that existed before.
fn create(root: &Path, directory: &Path, unfinished: &Path) -> io::Result<File> {
    let mode = weir_durable::private_mode(directory);
    let mut round = 1;
    loop {
        let created = weir_durable::create_private_directory(root)
            // A file is in the way, which must not pass for an object that exists.
            .map_err(|error| match error.kind() {
                ErrorKind::AlreadyExists => io::Error::from_raw_os_error(libc::ENOTDIR),
                _ => error,
            })
            .and_then(|()| DirBuilder::new().recursive(true).mode(mode).create(directory))
            .and_then(|()| File::options().write(true).create_new(true).mode(mode & 0o666).open(unfinished));
        match created {
            Err(error) if error.kind() == ErrorKind::NotFound && round < DIRECTORY_ROUNDS_MAX => round += 1,
            created => return created,
        }
    }
}

/// A file is not used after a failed sync: the kernel may have dropped its pages, so a second sync proves
/// nothing.
fn write(file: File, place: &Path, bytes: &Bytes) -> io::Result<()> {
    let written = write_past_cache(place, bytes)?;
    file.write_all_at(&bytes[written..], written as u64)?;
    file.sync_all()
}

/// Writes the whole blocks of a large object without a copy, if the file system supports it: copying it into
/// the page cache costs more than the disk. Returns the number of bytes written.
fn write_past_cache(place: &Path, bytes: &Bytes) -> io::Result<usize> {
    let blocks = bytes.len() / ALIGNMENT * ALIGNMENT;
    let is_aligned = bytes.as_ptr().align_offset(ALIGNMENT) == 0;
    let Some(flag) = DIRECT.filter(|_| is_aligned && blocks >= DIRECT_BYTES_MIN) else { return Ok(0) };
    let Ok(file) = OpenOptions::new().write(true).custom_flags(flag).open(place) else { return Ok(0) };
    match file.write_all_at(&bytes[..blocks], 0) {
        Ok(()) => Ok(blocks),
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(0),
        Err(error) => Err(error),
    }
}

/// Reads the blocks around a large range without the page cache. They were written past it and are read once,
/// and filling it takes ten times as much CPU time as reading. `None` if that does not work for any reason:
/// the ordinary read that follows has the bytes or the error.
fn read_past_cache(place: &Path, start: u64, length: usize, mut buffer: ReadBuffer) -> Option<Bytes> {
    let flag = DIRECT.filter(|_| length >= DIRECT_RANGE_BYTES_MIN)?;
    let file = OpenOptions::new().read(true).custom_flags(flag).open(place).ok()?;
    let before = (start % ALIGNMENT as u64) as usize;
    let blocks = (before + length).next_multiple_of(ALIGNMENT);
    let bytes = buffer.with_room(blocks + ALIGNMENT);
    let aligned = bytes.as_ptr().align_offset(ALIGNMENT);
    bytes.resize(aligned, 0);
    let read = append_from(&file, start - before as u64, blocks, bytes)?;
    let first = aligned + before;
    (read >= before + length).then(|| Bytes::from_owner(buffer).slice(first..first + length))
}

/// Reads at most `length` bytes into the room that a buffer has. Returns how many.
#[allow(unsafe_code, reason = "the standard library reads only into memory that was cleared before")]
fn append_from(file: &File, start: u64, length: usize, buffer: &mut Vec<u8>) -> Option<usize> {
    let (room, start) = (buffer.spare_capacity_mut().get_mut(..length)?, start.try_into().ok()?);
    // SAFETY: the kernel writes at most `length` bytes to the room, and says how many of them it has.
    unsafe {
        let read =
            usize::try_from(libc::pread(file.as_raw_fd(), room.as_mut_ptr().cast(), length, start)).ok()?;
        buffer.set_len(buffer.len() + read);
        Some(read)
    }
}

/// Makes the name durable: syncs its directory and those above, up to the root and to the first one that
/// existed before.
fn sync_directories(root: &Path, directory: &Path, oldest: &Path) -> io::Result<()> {
    for above in directory.ancestors() {
        File::open(above)?.sync_all()?;
        if root.starts_with(above) && oldest.starts_with(above) {
            break;
        }
    }
    Ok(())
}

fn walk(root: &Path, below: &str, listed: &mut Vec<ListedObject>) -> Result<()> {
    let directory = root.join(below);
    let failed = |error| from_io("list", &directory.display().to_string(), error);
    let gone = |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound);
    let entries = match fs::read_dir(&directory) {
        Err(error) if gone(&error) => return Ok(()),
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let Some(name) = entry.file_name().to_str().map(|name| format!("{below}{name}")) else { continue };
        // Files that the store cannot have written are not listed.
        if layout::check_path(&name).is_err() {
            continue;
        }
        let metadata = match entry.metadata() {
            Err(error) if gone(&error) => continue,
            metadata => metadata.map_err(failed)?,
        };
        if metadata.is_dir() {
            walk(root, &format!("{name}/"), listed)?;
        } else if metadata.is_file() {
            let modified_unix_ms = unix_ms(metadata.modified().map_err(failed)?);
            listed.push(ListedObject { path: name, length: metadata.len(), modified_unix_ms });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_private_in_a_root_that_stays_open() {
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().expect("a test may make a directory");
        let root = directory.path();
        fs::set_permissions(root, fs::Permissions::from_mode(0o755)).expect("it is ours");
        for name in ["object", "job/object"] {
            put(root, &root.join(name), &root.join("unfinished"), &Bytes::new()).expect("there is room");
        }
        let mode = |name| fs::metadata(root.join(name)).expect("it is there").permissions().mode() & 0o777;
        assert_eq!(["", "object", "job", "job/object"].map(mode), [0o755, 0o600, 0o700, 0o600]);
    }

    #[test]
    fn ranges_are_exact_wherever_they_lie_in_their_blocks() {
        let file = tempfile::NamedTempFile::new().expect("a test may make a file");
        let bytes: Vec<u8> = (0..200_001u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        fs::write(file.path(), &bytes).expect("there is room");
        let read = |start: usize, length, buffer| read_past_cache(file.path(), start as u64, length, buffer);
        let is_supported = read(0, DIRECT_RANGE_BYTES_MIN, ReadBuffer::default()).is_some();
        let buffers = ReadBuffers::default();
        let _other_read = buffers.buffer();
        for range in [0..200_001, 1..131_072, 4095..131_073, 4096..100_000, 100_003..200_001] {
            for buffer in [ReadBuffer::default(), buffers.buffer()] {
                let found = read(range.start, range.len(), buffer);
                assert!(found.as_deref() == is_supported.then(|| &bytes[range.clone()]), "{range:?}");
            }
        }
        assert!(read(100_003, 99_999, buffers.buffer()).is_none(), "one byte beyond the end");
    }

    /// Carries b7 of the failure list: a file is complete, whether or not it bypassed the page cache.
    #[test]
    fn b7_objects_are_whole_however_they_lie_in_memory() {
        let directory = tempfile::tempdir().expect("a test may make a directory");
        let bytes: Vec<u8> =
            (0..(3u32 << 20)).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let aligned = bytes.as_ptr().align_offset(ALIGNMENT);
        let bytes = Bytes::from(bytes);
        for (shift, length) in
            [(0, 2 << 20), (0, (2 << 20) + 1), (0, (1 << 20) - 1), (1, 2 << 20), (512, (1 << 20) + 7)]
        {
            let object = bytes.slice(aligned + shift..aligned + shift + length);
            let place = directory.path().join(format!("{shift}-{length}"));
            let file = File::create_new(&place).expect("it is new");
            let blocks = write_past_cache(&place, &object).expect("there is room");
            assert!(
                blocks == 0
                    || shift == 0 && blocks == length / ALIGNMENT * ALIGNMENT && length >= DIRECT_BYTES_MIN
            );
            write(file, &place, &object).expect("there is room");
            assert!(fs::read(&place).expect("it is there") == object, "{length} bytes from {shift} on");
        }
    }
}
