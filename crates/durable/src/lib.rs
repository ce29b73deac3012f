//! Writes and removes files so that they survive a power cut: a file is complete or missing, and its name
//! stays. Everything here blocks its thread.
//!
//! A rename or a new directory is stored in the parent directory, and is lost in a power cut until the parent
//! is synced. A checkpoint was complete, and after a power cut its file was gone. So every function here
//! syncs the parent.
//!
//! Why not a crate: they replace files, but do not sync new parent directories.

use std::cell::Cell;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Suffix of the temporary file, which a crash may leave.
pub const UNFINISHED: &str = ".tmp";

thread_local! {
    static WATCHER: Cell<Option<fn(&Path)>> = const { Cell::new(None) };
}

/// From now on `watcher` hears of each file and directory that this thread has synced here: a simulation
/// loses everything else in a power cut. A release build has no such switch.
#[cfg(debug_assertions)]
pub fn watch_syncs_here(watcher: fn(&Path)) {
    WATCHER.set(Some(watcher));
}

fn synced(path: &Path) {
    if cfg!(debug_assertions)
        && let Some(watcher) = WATCHER.get()
    {
        watcher(path);
    }
}

/// Makes content and length of the open file at `path` durable, but not its name.
///
/// **Errors**: it is unknown what is on disk. Another try could succeed although the kernel has dropped it.
pub fn sync_file(file: &File, path: &Path) -> io::Result<()> {
    file.sync_data().inspect(|()| synced(path))
}

/// Replaces or creates a file. Readers see the complete old or new file, also after a crash. Two writers of
/// the same path must take turns, because they use the same temporary file.
///
/// **Errors**: then it is unknown whether the file is the old or the new one. It is complete.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, &beside(path), |file| file.write_all(bytes))
}

/// As [`replace`], for a [`private_file`].
///
/// **Errors**: as [`replace`].
pub fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_options(path, &beside(path), private_file(path), |file| file.write_all(bytes))
}

/// As [`replace`], but `write` writes the content. `unfinished` is the path of the temporary file, in the
/// same directory. It is removed on errors.
///
/// **Errors**: those of `write`, and as [`replace`].
pub fn replace_with(
    path: &Path,
    unfinished: &Path,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    replace_with_options(path, unfinished, File::options(), write)
}

fn replace_with_options(
    path: &Path,
    unfinished: &Path,
    mut options: OpenOptions,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let written = options.write(true).create(true).truncate(true).open(unfinished).and_then(|mut file| {
        write(&mut file)?;
        // A failed sync is not repeated, because the kernel may have dropped the pages.
        file.sync_all().inspect(|()| synced(unfinished))
    });
    if let Err(error) = written.and_then(|()| fs::rename(unfinished, path)) {
        // The first error is the one to report. The file may not even exist.
        let _ = fs::remove_file(unfinished);
        return Err(error);
    }
    sync_parent(path)
}

/// Removes a file durably, if it exists.
///
/// **Errors**: a file that cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => sync_parent(path),
    }
}

/// Creates a directory and its parents, all durably.
///
/// **Errors**: a directory that cannot be created or synced.
pub fn create_directory(directory: &Path) -> io::Result<()> {
    create_with_mode(directory, 0o777)
}

/// As [`create_directory`], for Weir's own data: a new directory gets its [`private_mode`]. New parents
/// follow the umask, because they may also hold output. An existing directory stays as it is.
///
/// **Errors**: a directory that cannot be created or synced.
pub fn create_private_directory(directory: &Path) -> io::Result<()> {
    create_with_mode(directory, private_mode(directory))
}

/// The widest mode for Weir's own data at `path`: 0700, or 0770 in a directory that a group shares. That is
/// one with the setgid bit to which the group may write. If `path` is missing, its nearest parent decides.
pub fn private_mode(path: &Path) -> u32 {
    const SHARED: u32 = 0o2020;
    let nearest = path.ancestors().chain([Path::new(".")]).find_map(|path| fs::metadata(path).ok());
    if nearest.is_some_and(|nearest| nearest.mode() & SHARED == SHARED) { 0o770 } else { 0o700 }
}

/// Narrows a directory to its [`private_mode`], since Weir 0.3 left them open. Only for a directory whose
/// name Weir chose: one that a user names may be `/tmp`. A link, or a missing directory, is left alone.
///
/// **Errors**: the mode cannot be changed, for example because another user owns the directory.
pub fn close_directory(directory: &Path) -> io::Result<()> {
    let Some(found) = fs::symlink_metadata(directory).ok().filter(fs::Metadata::is_dir) else {
        return Ok(());
    };
    narrow(directory, found.mode(), private_mode(directory))
}

/// Options that create a missing file with mode 0600, or 0660 in a directory that a group shares. For
/// Weir's own files in a directory that may be open. The caller adds how to write.
pub fn private_file(path: &Path) -> OpenOptions {
    let mut options = File::options();
    options.create(true).mode(private_file_mode(path));
    options
}

/// Narrows a file to the mode of a [`private_file`]. A link, or a missing file, is left alone.
///
/// **Errors**: as [`close_directory`].
pub fn close_file(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file);
    found.map_or(Ok(()), |found| narrow(path, found.mode(), private_file_mode(path)))
}

fn private_file_mode(path: &Path) -> u32 {
    private_mode(parent(path).unwrap_or(Path::new("."))) & 0o666
}

fn narrow(path: &Path, mode: u32, widest: u32) -> io::Result<()> {
    match mode & 0o777 & !widest {
        0 => Ok(()),
        excess => fs::set_permissions(path, Permissions::from_mode(mode & 0o7777 & !excess)),
    }
}

fn create_with_mode(directory: &Path, mode: u32) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    parent(directory).map_or(Ok(()), create_directory)?;
    match DirBuilder::new().mode(mode).create(directory) {
        // Another process was faster.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && directory.is_dir() => {}
        created => created?,
    }
    sync_parent(directory)
}

/// Makes the names in a directory durable.
///
/// **Errors**: a directory that cannot be opened or synced.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all().inspect(|()| synced(directory))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(parent(path).unwrap_or(Path::new(".")))
}

fn parent(path: &Path) -> Option<&Path> {
    path.parent().filter(|parent| !parent.as_os_str().is_empty())
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNFINISHED);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("lists");
        entries.map(|entry| entry.expect("lists").file_name().into_string().expect("UTF-8")).collect()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("is there").mode() & 0o777
    }

    #[test]
    fn only_the_new_directory_is_private() {
        let top = tempfile::tempdir().expect("a directory");
        let (output, data) = (top.path().join("output"), top.path().join("parent/data"));
        create_directory(&output).expect("creates");
        create_private_directory(&data).expect("creates");
        assert_eq!([mode(&data), mode(&top.path().join("parent"))], [0o700, mode(&output)]);
        fs::set_permissions(&data, Permissions::from_mode(0o755)).expect("opens");
        create_private_directory(&data).expect("is there");
        assert_eq!(mode(&data), 0o755);
    }

    #[test]
    fn closing_keeps_a_sharing_group_and_follows_no_link() {
        let top = tempfile::tempdir().expect("a directory");
        let link = top.path().join("link");
        close_directory(&link).expect("is missing");
        std::os::unix::fs::symlink(top.path(), &link).expect("links");
        for (before, after) in [(0o755, 0o700), (0o775, 0o700), (0o2775, 0o770)] {
            fs::set_permissions(top.path(), Permissions::from_mode(before)).expect("opens");
            close_directory(&link).expect("is a link");
            assert_eq!(mode(top.path()), before & 0o777);
            close_directory(top.path()).expect("closes");
            assert_eq!([mode(top.path()), private_mode(&top.path().join("a/b"))], [after; 2]);
        }
    }

    #[test]
    fn closing_a_file_keeps_a_sharing_group_and_follows_no_link() {
        let top = tempfile::tempdir().expect("a directory");
        let (file, link) = (top.path().join("file"), top.path().join("link"));
        close_file(&file).expect("is missing");
        fs::write(&file, "").expect("writes");
        std::os::unix::fs::symlink(&file, &link).expect("links");
        for (directory, after) in [(0o755, 0o600), (0o2775, 0o660)] {
            fs::set_permissions(top.path(), Permissions::from_mode(directory)).expect("opens");
            fs::set_permissions(&file, Permissions::from_mode(0o664)).expect("opens");
            close_file(&link).expect("is a link");
            assert_eq!(mode(&file), 0o664);
            close_file(&file).expect("closes");
            assert_eq!(mode(&file), after);
        }
    }

    #[test]
    fn file_is_replaced_whole_and_leaves_nothing_beside() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("a/b/file");
        create_directory(&directory.path().join("a/b")).expect("creates");
        create_directory(&directory.path().join("a/b")).expect("is there");
        for text in ["a long one", "short"] {
            replace(&path, text.as_bytes()).expect("replaces");
            assert_eq!(fs::read_to_string(&path).expect("reads"), text);
        }
        let failed = replace_with(&path, &beside(&path), |file| {
            file.write_all(b"half")?;
            Err(io::Error::other("the writer gives up"))
        });
        assert_eq!(failed.map_err(|error| error.to_string()), Err("the writer gives up".to_owned()));
        assert_eq!(fs::read_to_string(&path).expect("reads"), "short", "the old file stays");
        assert_eq!(names(&directory.path().join("a/b")), ["file"]);
        remove(&path).expect("removes");
        remove(&path).expect("is gone");
        assert_eq!(names(&directory.path().join("a/b")), [""; 0]);
    }
}
