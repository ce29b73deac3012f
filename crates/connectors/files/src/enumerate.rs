//! Lists the splits of a file source: finds the files and cuts those that can be cut. The coordinator calls
//! it once per job start. The same files always give the same splits.
//!
//! Directories contain more than data. Hadoop, Spark and others leave files like `_SUCCESS` or
//! `_committed_...` there, and skip names that begin with `_` or `.` when they read. This source does the
//! same, unless the path names such a file explicitly. A file is read once, even if the paths name it more
//! than once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use weir_connector_api::{OperatorError, Result, Split, job_files};
use weir_core::wildcard::STAR;
use weir_core::{RetryHint, SplitIndex, Value};
use weir_s3::address::is_bucket;

use crate::objects::{ObjectFacts, Objects};
use crate::private;
use crate::settings::{SPLIT_BYTES_DEFAULT, SourceSettings};

/// Splits are not made smaller than this only to have more of them.
const PIECE_BYTES_MIN: u64 = 256 * 1024;

/// Error code for paths without a file to read.
pub(crate) const NOT_FOUND: &str = "file-not-found";

/// Suffix of files that are still being written.
pub const IN_PROGRESS: &str = ".inprogress";
/// Suffix of files that `hdfs dfs -put` is copying.
const COPYING: &str = "._COPYING_";
/// The file that an overwrite without rows leaves. A directory that has it may be without files to read.
pub(crate) const OVERWRITTEN: &str = "_OVERWRITTEN";
/// First characters of file names that contain no data.
const HIDDEN: [char; 2] = ['.', '_'];

/// A file to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileToRead {
    /// Its path.
    pub path: String,
    /// Its size.
    pub size_bytes: u64,
    /// Whether it may be cut at any line.
    pub is_cuttable: bool,
    /// The ETag of an object in a bucket.
    pub version: Option<String>,
}

/// The content of one split: the lines of a file that start in `start..end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePiece {
    /// The file.
    pub path: String,
    /// First byte.
    pub start: u64,
    /// Byte after the last; the end of the file when absent.
    pub end: Option<u64>,
    /// The ETag of an object with several splits, so that all of them read the same one.
    pub version: Option<String>,
}

impl FilePiece {
    /// Encodes it as the description of a split.
    pub fn to_value(&self) -> Value {
        let mut map = BTreeMap::from([
            ("path".to_owned(), Value::Text(self.path.clone())),
            ("start".to_owned(), Value::Integer(self.start as i64)),
        ]);
        if let Some(end) = self.end {
            map.insert("end".to_owned(), Value::Integer(end as i64));
        }
        map.extend(self.version.clone().map(|version| ("version".to_owned(), Value::Text(version))));
        Value::Map(map)
    }

    /// Decodes the description of a split.
    ///
    /// **Errors**: internal, when another source wrote it.
    pub fn of_value(value: &Value) -> Result<FilePiece> {
        let wrong = || OperatorError::internal(format!("not a split of a file source: {value}"));
        let map = value.as_map().ok_or_else(wrong)?;
        let number = |name: &str| match map.get(name) {
            Some(Value::Integer(number)) => u64::try_from(*number).ok(),
            _ => None,
        };
        Ok(FilePiece {
            path: map.get("path").and_then(Value::as_text).ok_or_else(wrong)?.to_owned(),
            start: number("start").ok_or_else(wrong)?,
            end: number("end"),
            version: map.get("version").and_then(Value::as_text).map(str::to_owned),
        })
    }
}

/// Lists the files and cuts them. Blocks its thread.
///
/// **Errors**: `file-not-found` when a path has no file to read and the source does not watch for new ones;
/// `file-read`.
pub fn enumerate(settings: &SourceSettings, parallelism: u32) -> Result<Vec<Split>> {
    let pieces = cut(&files(settings)?, settings.split_bytes, parallelism);
    let splits = pieces.iter().enumerate().map(|(index, piece)| Split {
        index: SplitIndex(index as u32),
        description: piece.to_value(),
        position: None,
    });
    Ok(splits.collect())
}

/// The files that the paths name now. Blocks its thread.
pub(crate) fn files(settings: &SourceSettings) -> Result<Vec<FileToRead>> {
    let files = once(listed(settings)?).into_iter().map(|path| look_at(settings, path));
    let mut files = files.collect::<Result<Vec<_>>>()?;
    files.extend(listed_objects(settings, |_| true)?);
    Ok(files)
}

/// Describes the splits of new files: those without a split among the `known` ones. Blocks its thread.
pub fn discover(settings: &SourceSettings, known: &[Value]) -> Result<Vec<Value>> {
    let mut read = BTreeSet::new();
    for piece in known {
        let path = PathBuf::from(FilePiece::of_value(piece)?.path);
        if !path.to_str().is_some_and(is_bucket) {
            read.extend(fs::canonicalize(&path));
        }
        read.insert(path);
    }
    let is_new = |path: &PathBuf| {
        !read.contains(path) && fs::canonicalize(path).is_ok_and(|path| !read.contains(&path))
    };
    let mut files = Vec::new();
    for path in once(listed(settings)?).into_iter().filter(is_new) {
        match look_at(settings, path.clone()) {
            Ok(file) => files.push(file),
            // It was renamed or removed meanwhile.
            Err(_) if !path.exists() => {}
            Err(error) => return Err(error),
        }
    }
    files.extend(listed_objects(settings, |path| !read.contains(path))?);
    let pieces = cut(&files, settings.split_bytes, 1);
    Ok(pieces.iter().map(FilePiece::to_value).collect())
}

/// All files on disk that the paths name.
fn listed(settings: &SourceSettings) -> Result<BTreeSet<PathBuf>> {
    let mut paths = BTreeSet::new();
    for path in settings.paths.iter().filter(|path| !is_bucket(path)) {
        match expand(path, settings.is_recursive) {
            Ok(found) => paths.extend(found),
            // New files may still come.
            Err(error) if settings.watch.is_some() && error.code == NOT_FOUND => {}
            Err(error) => return Err(error),
        }
    }
    Ok(paths)
}

/// The `wanted` ones of the objects that the paths name, in the order of files.
pub(crate) fn listed_objects(
    settings: &SourceSettings,
    wanted: impl Fn(&Path) -> bool,
) -> Result<Vec<FileToRead>> {
    let mut objects = BTreeMap::new();
    for path in settings.paths.iter().filter(|path| is_bucket(path)) {
        let store = settings.storage.objects_to_list(path)?;
        let mut found = expand_in_bucket(&store, path, settings.is_recursive)?;
        let marker = format!("{}/{OVERWRITTEN}", path.trim_end_matches('/'));
        if settings.watch.is_some() {
            // An empty object may still be filled, and an object with a split is not looked at again.
            found.retain(|object| object.size_bytes > 0);
        } else if found.is_empty() && !matches!(store.look_at(&marker), Ok(Some(_))) {
            return Err(not_found(path, "names no object to read"));
        }
        objects.extend(found.into_iter().map(|object| (PathBuf::from(&object.url), object)));
    }
    let to_read = |(path, object): (PathBuf, ObjectFacts)| -> Result<FileToRead> {
        if let Some(partitions) = &settings.partitions {
            partitions.values_of(&object.url)?;
        }
        Ok(FileToRead {
            path: object.url,
            size_bytes: object.size_bytes,
            is_cuttable: settings.is_cuttable(&path),
            version: object.version,
        })
    };
    objects.into_iter().filter(|(path, _)| wanted(path)).map(to_read).collect()
}

/// The objects that an address, prefix or pattern names.
fn expand_in_bucket(objects: &Objects, path: &str, is_recursive: bool) -> Result<Vec<ObjectFacts>> {
    if let (directory, Some(pattern)) = split_pattern(path) {
        // MinIO refuses a prefix that ends in a part of dots.
        let beginning = pattern.split('*').next().unwrap_or_default().trim_end_matches('.');
        let directory = directory.to_string_lossy();
        return objects.list((&directory, beginning), pattern.contains('/'), |name| is_match(pattern, name));
    }
    // A right to read only below a prefix makes the store refuse the question.
    let object = objects.look_at(path);
    // Some programs mark a directory with an empty object of its name.
    if let Ok(Some(object)) = &object
        && object.size_bytes > 0
    {
        return Ok(vec![object.clone()]);
    }
    if object.as_ref().is_err_and(|error| error.retry != RetryHint::GiveUp) {
        return object.map(Vec::from_iter);
    }
    let found = objects.list((path, ""), is_recursive, |below| below.split('/').all(is_data))?;
    if found.is_empty() { object.map(Vec::from_iter) } else { Ok(found) }
}

fn look_at(settings: &SourceSettings, path: PathBuf) -> Result<FileToRead> {
    let metadata = fs::metadata(&path).map_err(|error| refused("look at", &path, error))?;
    private::check(&path).map_err(|error| {
        OperatorError::user("file-read", format!("jobs may not read '{}': {error}", path.display()))
    })?;
    let name = path.to_str().ok_or_else(|| {
        OperatorError::user(
            "file-read",
            format!("the name of '{}' is not UTF-8: rename the file", path.display()),
        )
    })?;
    if let Some(partitions) = &settings.partitions {
        partitions.values_of(name)?;
    }
    Ok(FileToRead {
        path: name.to_owned(),
        size_bytes: metadata.len(),
        is_cuttable: metadata.is_file() && settings.is_cuttable(&path),
        version: None,
    })
}

/// Cuts files into splits, in order of path and offset (pure).
///
/// If the user sets no size, splits have [`SPLIT_BYTES_DEFAULT`], or less when there would be fewer splits
/// than subtasks.
pub fn cut(files: &[FileToRead], split_bytes: Option<u64>, parallelism: u32) -> Vec<FilePiece> {
    let count = |bytes: u64| -> u64 {
        files
            .iter()
            .map(|file| if file.is_cuttable { file.size_bytes.div_ceil(bytes).max(1) } else { 1 })
            .sum()
    };
    let bytes = split_bytes.unwrap_or_else(|| {
        if count(SPLIT_BYTES_DEFAULT) >= u64::from(parallelism) {
            return SPLIT_BYTES_DEFAULT;
        }
        let cuttable: u64 = files.iter().filter(|file| file.is_cuttable).map(|file| file.size_bytes).sum();
        cuttable.div_ceil(u64::from(parallelism.max(1))).clamp(PIECE_BYTES_MIN, SPLIT_BYTES_DEFAULT)
    });
    let mut pieces = Vec::new();
    for file in files {
        let piece_count = if file.is_cuttable { file.size_bytes.div_ceil(bytes.max(1)).max(1) } else { 1 };
        // Equal pieces, so that the last one is not much smaller.
        let offset =
            |index: u64| (u128::from(file.size_bytes) * u128::from(index) / u128::from(piece_count)) as u64;
        for index in 0..piece_count {
            let end = (index + 1 < piece_count).then(|| offset(index + 1));
            let version = file.version.clone().filter(|_| piece_count > 1);
            pieces.push(FilePiece { path: file.path.clone(), start: offset(index), end, version });
        }
    }
    pieces
}

/// Keeps one name of each file: `./a` and `x/../a` are `a`, and a symbolic link is the file that it points
/// to. Two hard links are two files, as in every listing.
fn once(paths: BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let mut names: BTreeMap<PathBuf, PathBuf> = BTreeMap::new();
    for path in paths {
        // A file without a canonical path (a pipe) has no other name either.
        let real = fs::canonicalize(&path).unwrap_or_else(|_| path.clone());
        // Prefers the file's own name, because its extension says the compression. Then the shortest.
        let rank =
            |name: &PathBuf| (name.file_name() != real.file_name(), name.as_os_str().len(), name.clone());
        match names.get_mut(&real) {
            Some(name) if rank(name) <= rank(&path) => {}
            Some(name) => *name = path,
            None => {
                names.insert(real, path);
            }
        }
    }
    names.into_values().collect()
}

fn refused(verb: &str, path: &Path, error: std::io::Error) -> OperatorError {
    OperatorError::external("file-read", format!("cannot {verb} '{}'", path.display())).because(error)
}

fn not_found(path: &str, what: &str) -> OperatorError {
    OperatorError::user(NOT_FOUND, format!("'{path}' {what}"))
}

/// The files that a path, directory or pattern names.
fn expand(path: &str, is_recursive: bool) -> Result<Vec<PathBuf>> {
    let (directory, pattern) = split_pattern(path);
    if let Some(pattern) = pattern {
        let found = matching(&directory, pattern)?;
        return if found.is_empty() { Err(not_found(path, "matches no file")) } else { Ok(found) };
    }
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            let found =
                if is_recursive { below(Path::new(path))? } else { list(Path::new(path), is_data)?.0 };
            if found.is_empty() && !Path::new(path).join(OVERWRITTEN).is_file() {
                Err(not_found(path, "is a directory without files to read"))
            } else {
                Ok(found)
            }
        }
        Ok(_) => Ok(vec![PathBuf::from(path)]),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(not_found(path, "does not exist")),
        Err(error) => Err(refused("look at", Path::new(path), error)),
    }
}

/// The files below a directory that match a pattern, part by part.
fn matching(directory: &Path, pattern: &str) -> Result<Vec<PathBuf>> {
    let Some((first, rest)) = pattern.split_once('/') else {
        return Ok(list(directory, |name| is_match(pattern, name))?.0);
    };
    let mut found = Vec::new();
    for inner in list(directory, |name| is_match(first, name))?.1 {
        // It may be a link, which the check of the pattern could not see.
        job_files::check_value(&Value::from(&*inner.to_string_lossy()))?;
        match matching(&inner, rest) {
            // It was removed meanwhile.
            Err(error) if error.code == NOT_FOUND => {}
            files => found.extend(files?),
        }
    }
    Ok(found)
}

/// Whether a path, directory or pattern names this file, or did when the file was listed. `spelled` brings
/// paths into the form in which they are compared.
pub(super) fn is_named(path: &str, file: &Path, spelled: fn(&Path) -> PathBuf) -> bool {
    if file.file_name().is_none() {
        return false;
    }
    if let (directory, Some(pattern)) = split_pattern(path) {
        let Some(above) = file.ancestors().nth(pattern.split('/').count()) else { return false };
        return spelled(&directory) == spelled(above)
            && file.strip_prefix(above).is_ok_and(|below| is_match(pattern, &below.to_string_lossy()));
    }
    let (path, file) = (spelled(Path::new(path)), spelled(file));
    file.strip_prefix(path).is_ok_and(|below| below.iter().all(|name| is_data(&name.to_string_lossy())))
}

/// A path up to its first part with a `*`, and the rest if there is one.
pub(crate) fn split_pattern(path: &str) -> (PathBuf, Option<&str>) {
    let Some(star) = path.find('*') else { return (PathBuf::from(path), None) };
    match path[..star].rfind('/') {
        Some(slash) => (PathBuf::from(&path[..slash.max(1)]), Some(&path[slash + 1..])),
        None => (PathBuf::from("."), Some(path)),
    }
}

/// Whether each part of a relative path matches that of a pattern.
fn is_match(pattern: &str, path: &str) -> bool {
    let is_part = |(pattern, name): (&str, &str)| {
        STAR.matches(pattern, name)
            && !is_unfinished(name)
            && (pattern.starts_with(HIDDEN) && name != ".." || !name.starts_with(HIDDEN))
    };
    let (patterns, names) = (pattern.split('/'), path.split('/'));
    patterns.clone().count() == names.clone().count() && patterns.zip(names).all(is_part)
}

fn is_unfinished(name: &str) -> bool {
    name.ends_with(IN_PROGRESS) || name.ends_with(COPYING)
}

/// Whether readers of a directory see a file or directory of this name.
pub(crate) fn is_data(name: &str) -> bool {
    !name.starts_with(HIDDEN) && !is_unfinished(name)
}

/// The files of a directory, and of all within it.
fn below(top: &Path) -> Result<Vec<PathBuf>> {
    let (mut found, mut waiting, mut seen) = (Vec::new(), vec![top.to_path_buf()], BTreeSet::new());
    while let Some(directory) = waiting.pop() {
        // Links may lead in a circle.
        if !seen.insert(fs::canonicalize(&directory).unwrap_or_else(|_| directory.clone())) {
            continue;
        }
        match list(&directory, is_data) {
            Ok((files, directories)) => {
                found.extend(files);
                waiting.extend(directories);
            }
            // It was removed meanwhile.
            Err(error) if error.code == NOT_FOUND => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// The files and the directories in a directory.
fn list(directory: &Path, wanted: impl Fn(&str) -> bool) -> Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let entries = fs::read_dir(directory).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => not_found(&directory.display().to_string(), "does not exist"),
        _ => refused("list", directory, error),
    })?;
    let (mut found, mut directories) = (Vec::new(), Vec::new());
    for entry in entries {
        let entry = entry.map_err(|error| refused("list", directory, error))?;
        let name = entry.file_name();
        if wanted(&name.to_string_lossy()) {
            let path = if directory == Path::new(".") { PathBuf::from(&name) } else { entry.path() };
            match fs::metadata(&path) {
                Ok(metadata) if metadata.is_file() => found.push(path),
                Ok(metadata) if metadata.is_dir() => directories.push(path),
                Ok(_) => {}
                Err(error) if is_broken_link(&path, &error) => {
                    tracing::warn!("'{}' is a broken link and is skipped", path.display());
                }
                // Writers give files other names at any moment. New files in a busy directory were not found,
                // because each listing failed for one of these.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(refused("look at", &path, error)),
            }
        }
    }
    found.sort();
    directories.sort();
    Ok((found, directories))
}

/// Whether a listed file has no metadata because it is a link to a missing file, or to itself.
fn is_broken_link(path: &Path, error: &std::io::Error) -> bool {
    let is_link = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_symlink());
    is_link && error.kind() != std::io::ErrorKind::PermissionDenied
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(path: &str, size_bytes: u64, is_cuttable: bool) -> FileToRead {
        FileToRead { path: path.to_owned(), size_bytes, is_cuttable, version: Some("tag".to_owned()) }
    }

    #[test]
    fn only_a_star_is_a_wildcard() {
        for (pattern, name, expected) in [
            ("*.json", "a.json", true),
            ("*.json", "a.jsonl", false),
            ("a*c*e", "abcde", true),
            ("a*c*e", "abde", false),
            ("*", "x", true),
            ("a*a", "a", false),
            ("plain", "plain", true),
            ("[1]*.json", "[1]a.json", true),
            ("[1]*.json", "1a.json", false),
            ("?*.json", "a.json", false),
            ("**/*.json", "a/b/c.json", false),
        ] {
            assert_eq!(is_match(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn star_stands_for_one_directory() {
        let files = ["/d/a/x.csv", "/d/x.csv", "/d/a/b/x.csv", "/d/_tmp/x.csv", "/e/a/x.csv"];
        let named = files.map(|file| is_named("/d/*/*.csv", Path::new(file), Path::to_path_buf));
        assert_eq!(named, [true, false, false, false, false]);
        assert!(!is_named("/d/.*/x.csv", Path::new("/d/../x.csv"), Path::to_path_buf));
        assert!(is_named("s3://b/*/x.csv", Path::new("s3://b/a/x.csv"), Path::to_path_buf));
    }

    #[test]
    fn every_subtask_gets_work_from_a_file_that_can_be_cut() {
        let mega = 1024 * 1024;
        assert_eq!(cut(&[file("a", 25 * mega, true)], None, 1).len(), 1);
        assert_eq!(cut(&[file("a", 25 * mega, true)], None, 4).len(), 4);
        assert_eq!(cut(&[file("a", 200 * mega, true)], None, 2).len(), 4);
        assert_eq!(cut(&[file("a", 600 * 1024, true)], None, 16).len(), 3, "pieces keep a least size");
        assert_eq!(cut(&[file("a", 25 * mega, false), file("b", 0, true)], None, 4).len(), 2);
        assert_eq!(
            cut(&[file("a", 25 * mega, true)], Some(30 * mega), 4).len(),
            1,
            "the user's size is kept"
        );
    }

    proptest! {
        #[test]
        fn pieces_cover_each_file_once(
            sizes in proptest::collection::vec((0u64..1_000_000, any::<bool>()), 1..5),
            bytes in 1024u64..100_000,
        ) {
            let files: Vec<_> = sizes
                .iter()
                .enumerate()
                .map(|(i, (size, cuttable))| file(&i.to_string(), *size, *cuttable))
                .collect();
            let pieces = cut(&files, Some(bytes), 3);
            for file in &files {
                let own: Vec<_> = pieces.iter().filter(|piece| piece.path == file.path).collect();
                prop_assert_eq!(own[0].start, 0);
                prop_assert_eq!(own[own.len() - 1].end, None);
                prop_assert!(
                    own.windows(2)
                        .all(|pair| pair[0].end == Some(pair[1].start) && pair[0].start < pair[1].start)
                );
            }
            for piece in &pieces {
                prop_assert_eq!(FilePiece::of_value(&piece.to_value()).expect("ours"), piece.clone());
            }
        }
    }
}
