//! Finds the input that a source leaves out: it opens no finished file again, and after a restore without
//! `watch` it looks for no new one. Blocks its thread.

use std::collections::BTreeMap;
use std::io::Read;

use weir_connector_api::{OperatorError, Result, Split};
use weir_s3::address::is_bucket;

use crate::compression::Compression;
use crate::confine::check_split;
use crate::encoding::as_utf8;
use crate::enumerate::{FilePiece, FileToRead, NOT_FOUND, discover, files, listed_objects};
use crate::input::Reading;
use crate::position::{FilePosition, file_changed};
use crate::settings::{Format, SourceSettings};
use crate::version::is_rewritten;

/// A file that has changed since it was read to its end.
struct ChangedFile {
    path: String,
    read_bytes: u64,
    size_bytes: u64,
}

/// What a look at a file shows.
struct PresentFile {
    size_bytes: u64,
    /// The ETag of an object in a bucket.
    version: Option<String>,
}

fn by_path(files: Vec<FileToRead>) -> BTreeMap<String, FileToRead> {
    files.into_iter().map(|file| (file.path.clone(), file)).collect()
}

impl PresentFile {
    fn of(file: &FileToRead) -> Self {
        PresentFile { size_bytes: file.size_bytes, version: file.version.clone() }
    }

    /// Whether its bytes are others than those of the version that was read.
    fn differs_from(&self, path: &str, read_version: &str) -> bool {
        match is_bucket(path) {
            true => self.version.as_ref().is_some_and(|version| version != read_version),
            false => is_rewritten(path, read_version),
        }
    }
}

/// The changed files of `finished` splits. `look_at` gives nothing for a file that is gone.
fn changed_files(
    settings: &SourceSettings,
    finished: &[Split],
    look_at: impl Fn(&str) -> Option<PresentFile>,
) -> Result<Vec<ChangedFile>> {
    let mut changed = Vec::new();
    for split in finished.iter().filter(|split| split.position.is_some()) {
        let piece = FilePiece::of_value(&split.description)?;
        let FilePosition { resume_point: read, version, .. } = FilePosition::of_split(split)?;
        let is_parquet = settings.format == Format::Parquet;
        // Parquet without rows notes no size, and neither may a later split without records.
        let has_size = read.size_bytes > 0 || !is_parquet && piece.start == 0;
        if !has_size || piece.end.is_some() {
            continue;
        }
        let Some(present) = look_at(&piece.path) else { continue };
        let size_bytes = present.size_bytes;
        // Text may have grown while it was read. Only in a plain file does the offset tell by how much.
        let is_plain = !is_parquet
            && read.encoding.is_none()
            && settings.compression_of(piece.path.as_ref()) == Compression::None;
        let read_bytes = read.size_bytes.max(read.offset.filter(|_| is_plain).unwrap_or_default());
        let is_other = match size_bytes == read.size_bytes {
            true => version.is_some_and(|version| present.differs_from(&piece.path, &version)),
            false => size_bytes != read_bytes,
        };
        if is_other && (read.size_bytes > 0 || has_text(settings, &piece)) {
            changed.push(ChangedFile { path: piece.path, read_bytes, size_bytes });
        }
    }
    Ok(changed)
}

/// Whether a reader would get any bytes. A file without text notes no size, although its compression or byte
/// order mark gives it one. After an error, the next look decides.
fn has_text(settings: &SourceSettings, piece: &FilePiece) -> bool {
    let compression = settings.compression_of(piece.path.as_ref());
    let first_byte = || -> std::io::Result<usize> {
        let mut input = compression.reader(settings.storage.input(piece).open(Reading::InOrder)?)?;
        if let Some(declared) = settings.encoding {
            input = as_utf8(input, declared)?.0;
        }
        input.read(&mut [0])
    };
    first_byte().is_ok_and(|count| count > 0)
}

/// The failure of a source with `watch` if a finished file has changed. To read on would be wrong for a file
/// that was replaced, or whose last record was read in part.
///
/// **Errors**: `file-read`.
pub fn missed_input(settings: &SourceSettings, finished: &[Split]) -> Result<Option<OperatorError>> {
    let objects = by_path(listed_objects(settings, |_| true)?);
    let look_at = |path: &str| {
        if is_bucket(path) {
            return objects.get(path).map(PresentFile::of);
        }
        let metadata = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
        Some(PresentFile { size_bytes: metadata.len(), version: None })
    };
    let changed = changed_files(settings, finished, look_at)?;
    let watched = changed.into_iter().find(|file| check_split(&settings.paths, &file.path).is_ok());
    Ok(watched.map(|ChangedFile { path, read_bytes, size_bytes }| {
        let found = if size_bytes == read_bytes {
            "was written again".to_owned()
        } else {
            format!("has {size_bytes}")
        };
        let how = format!(
            "it was read to its end at {read_bytes} bytes, and {found}. If it is a new file under a used \
             name, give it a name that the job has not seen. Otherwise move it away, and put its unread rows \
             into a file with such a name. Then start the job from its last checkpoint. Use each name once: \
             write under a name that begins with a dot, and rename the file when it is complete"
        );
        file_changed(&path, &how)
    }))
}

/// One sentence for the files that have changed, and one for those that are new.
///
/// **Errors**: `file-read`.
pub fn warnings(settings: &SourceSettings, finished: &[Split], unfinished: &[Split]) -> Result<Vec<String>> {
    let mut new = Vec::new();
    let present = match files(settings) {
        // Files that were read may be removed.
        Err(error) if error.code == NOT_FOUND => return Ok(Vec::new()),
        listed => by_path(listed?),
    };
    let changed = changed_files(settings, finished, |path| present.get(path).map(PresentFile::of))?;
    let changed = Vec::from_iter(changed.into_iter().map(|file| file.path));
    if settings.watch.is_none() {
        let known: Vec<_> =
            finished.iter().chain(unfinished).map(|split| split.description.clone()).collect();
        for piece in discover(settings, &known)? {
            new.push(FilePiece::of_value(&piece)?.path);
        }
        new.dedup();
    }
    let said = |files: Vec<String>, what: &str| {
        let more =
            if files.len() > 1 { format!(" (one of {} such files)", files.len()) } else { String::new() };
        Some(format!(
            "'{}'{more} {what}: put new rows into new files and set 'watch' (in SQL, \
             'source.monitor-interval'), or start this source without state to read everything again",
            files.first()?
        ))
    };
    let changed = said(changed, "has changed since it was read to its end, and the change is not read");
    Ok(changed.into_iter().chain(said(new, "is new since the first start, and is not read")).collect())
}
