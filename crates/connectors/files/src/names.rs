//! The names of part files (pure). No two jobs, sinks, attempts, subtasks or parts share a name, and a name
//! found on disk says which attempt wrote it.
//!
//! ```text
//! directory   part-<id>.csv   hidden: .part-<id>.csv.inprogress, in a bucket an open upload of part-<id>.csv
//! partition   a=1/b=2/part-<id>.csv, hidden as above; in a bucket a=1/b=2/part-<id>-p2.csv
//! one file    out.csv         hidden: .out.csv.<id>.inprogress
//! <id>        <job>-<sink>-<subtask>-<term>-<attempt>-<n>
//! ```
//! `<sink>` is a hash of the sink's uid. `<job>-<sink>` is the *mark* of the output. Term and attempt keep
//! attempts apart: an old one that is still running somewhere cannot touch what a newer one writes.
//!
//! Pins and sweeps work in the directory of the sink. An upload cannot be moved, so that of a partition
//! begins below that directory, and its name says how far: the sink's own path may look like a partition too.

use std::path::{Path, PathBuf};

use weir_core::{AttemptNumber, FencingToken, JobId, OperatorUid, SubtaskIndex};
use xxhash_rust::xxh3::xxh3_64;

use crate::enumerate::IN_PROGRESS;
use crate::part::PartPaths;

/// What the names of part files begin with.
const PART: &str = "part-";
/// What precedes the number of partition directories in the name of an upload.
const DEPTH: &str = "-p";
/// Room for the visible name of a part, whatever its numbers and extension.
pub const PART_NAME_BYTES_MAX: usize = 128;

/// Identifies a part within the output of one job and sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartId {
    /// Term and attempt in which it was written.
    pub token: FencingToken,
    /// The subtask that wrote it.
    pub subtask: SubtaskIndex,
    /// Its number among the parts of its writer, from 0.
    pub number: u32,
}

/// Builds the names of one sink's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartNames {
    directory: PathBuf,
    /// The single file; part files in the directory when absent.
    file: Option<String>,
    /// Extension of part files, with the dot.
    extension: String,
    mark: String,
    /// In a bucket a part needs no hidden name: nobody sees an open upload.
    is_bucket: bool,
}

/// The mark that all names of a job and sink contain.
pub fn mark_of(job: JobId, sink: &OperatorUid) -> String {
    format!("{job}-{:08x}", xxh3_64(sink.as_str().as_bytes()) >> 32)
}

impl PartNames {
    /// The names of one sink of a job. `file` is the single file that it writes, if any.
    pub fn new(
        job: JobId,
        sink: &OperatorUid,
        (directory, file): (PathBuf, Option<String>),
        extension: String,
    ) -> Self {
        let is_bucket = directory.to_str().is_some_and(weir_s3::address::is_bucket);
        PartNames { directory, file, extension, mark: mark_of(job, sink), is_bucket }
    }

    /// The directory of the output.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The mark of the job and sink.
    pub fn mark(&self) -> &str {
        &self.mark
    }

    /// Whether the part of this name was written by this job and sink.
    pub fn are_of(&self, name: &str) -> bool {
        !name.contains('/') && read_hidden(&self.mark, name).is_some()
    }

    /// The paths of a part: where it is written, and where it becomes visible.
    pub fn paths(&self, part: PartId) -> PartPaths {
        let FencingToken { term, attempt } = part.token;
        let stem = format!("{}-{}-{term}-{attempt}-{}", self.mark, part.subtask, part.number);
        let (target, hidden) = match &self.file {
            Some(file) => (file.clone(), format!(".{file}.{stem}{IN_PROGRESS}")),
            None => {
                let target = format!("{PART}{stem}{}", self.extension);
                let hidden = if self.is_bucket { target.clone() } else { format!(".{target}{IN_PROGRESS}") };
                (target, hidden)
            }
        };
        PartPaths { in_progress: self.directory.join(hidden), target: self.directory.join(target) }
    }

    /// The paths of a part in a partition like `a=1/b=2/`, or in none if that is empty.
    pub fn paths_in(&self, partition: &str, part: PartId) -> PartPaths {
        let paths = self.paths(part);
        let name = paths.target.file_name().unwrap_or_default().to_string_lossy();
        let (below, depth) = (self.directory.join(partition), partition.matches('/').count());
        if !self.is_bucket || depth == 0 {
            return PartPaths { target: below.join(&*name), in_progress: paths.in_progress };
        }
        let target = below.join(name.replacen('.', &format!("{DEPTH}{depth}."), 1));
        PartPaths { in_progress: target.clone(), target }
    }
}

/// How many partition directories are between the upload of this name and the directory of its sink.
pub fn depth_of(name: &str) -> usize {
    let read = || name.split_once('.')?.0.rsplit_once(DEPTH)?.1.parse().ok();
    read().filter(|_| is_visible_part(name)).unwrap_or(0)
}

/// The directory in which a hidden file or upload is pinned and swept, and its path from there.
pub fn home_of(path: &Path) -> Option<(&Path, &str)> {
    let mut directory = path.parent()?;
    for _ in 0..depth_of(path.file_name()?.to_str()?) {
        let is_partition = directory.file_name()?.as_encoded_bytes().contains(&b'=');
        directory = directory.parent().filter(|_| is_partition)?;
    }
    Some((directory, path.strip_prefix(directory).ok()?.to_str()?))
}

/// Kinds of hidden files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HiddenFileKind {
    /// A part.
    Part(PartId),
    /// A single file that a publisher is joining.
    Whole,
}

/// The hidden name under which `publisher` joins the single file `file`. No two publishers share one.
pub fn whole_name(file: &str, mark: &str, publisher: &str) -> String {
    format!(".{file}.{mark}-whole-{publisher}{IN_PROGRESS}")
}

/// Reads the name of a hidden file; `None` when the job and sink of `mark` did not write it.
pub fn read_hidden(mark: &str, name: &str) -> Option<HiddenFileKind> {
    let inner = name.strip_prefix('.')?.strip_suffix(IN_PROGRESS)?;
    let (_, rest) = inner.rsplit_once(mark)?;
    let words = rest.strip_prefix('-')?;
    if words.starts_with("whole-") {
        return Some(HiddenFileKind::Whole);
    }
    read_numbers(words).map(HiddenFileKind::Part)
}

/// Reads the name of an open upload; `None` when the job and sink of `mark` did not start it.
pub fn read_upload(mark: &str, name: &str) -> Option<PartId> {
    let name = name.rsplit('/').next()?;
    read_numbers(name.strip_prefix(PART)?.strip_prefix(mark)?.strip_prefix('-')?)
}

/// The visible name of a part without the last digit of its number, by which one listing finds ten.
pub fn beginning_of_ten(mark: &str, PartId { token, subtask, number }: PartId) -> String {
    let mut name = format!("{PART}{mark}-{subtask}-{}-{}-{number}", token.term, token.attempt);
    name.pop();
    name
}

/// Whether a text is the mark of some job and sink.
pub fn is_mark(text: &str) -> bool {
    let is_hex =
        |word: &str, digits| word.len() == digits && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    text.split_once('-').is_some_and(|(job, sink)| is_hex(job, 32) && is_hex(sink, 8))
}

/// Whether this is the visible name of a part of a directory, of any job.
pub fn is_visible_part(name: &str) -> bool {
    name.strip_prefix(PART).and_then(|rest| rest.split_once('.')).is_some_and(|(id, _)| is_id(id))
}

/// The single file of which this is a hidden part, of any job.
pub fn file_of_part(name: &str) -> Option<&str> {
    let (file, id) = name.strip_prefix('.')?.strip_suffix(IN_PROGRESS)?.rsplit_once('.')?;
    is_id(id).then_some(file)
}

fn is_id(text: &str) -> bool {
    let end_of_mark = text.match_indices('-').nth(1);
    end_of_mark.is_some_and(|(at, _)| is_mark(&text[..at]) && read_numbers(&text[at + 1..]).is_some())
}

/// Reads `<subtask>-<term>-<attempt>-<n>` up to the first dot.
fn read_numbers(words: &str) -> Option<PartId> {
    let (words, _) = words.split_once('.').unwrap_or((words, ""));
    let mut numbers = words.split('-').map(str::parse::<u64>);
    let mut next = || numbers.next()?.ok();
    let (subtask, term, attempt, number) = (next()?, next()?, next()?, next()?);
    let narrow = |number: u64| u32::try_from(number).ok();
    Some(PartId {
        token: FencingToken { term, attempt: AttemptNumber(narrow(attempt)?) },
        subtask: SubtaskIndex(narrow(subtask)?),
        number: narrow(number)?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names(job: u128, sink: &str, file: Option<&str>) -> PartNames {
        let location = (PathBuf::from("/out"), file.map(str::to_owned));
        PartNames::new(JobId(job), &OperatorUid::from(sink), location, ".csv.gz".to_owned())
    }

    proptest! {
        #[test]
        fn hidden_names_tell_whose_they_are(
            term: u64, attempt: u32, subtask: u32, number: u32,
            file in prop_oneof![Just(None), Just(Some("out.csv.gz")), Just(Some("a-1-2-3-4.csv"))],
        ) {
            let part = PartId {
                token: FencingToken { term, attempt: AttemptNumber(attempt) },
                subtask: SubtaskIndex(subtask),
                number,
            };
            let ours = names(0xdb, "out", file);
            let paths = ours.paths(part);
            let name = paths.in_progress.file_name().expect("a name").to_str().expect("UTF-8");
            prop_assert_eq!(read_hidden(ours.mark(), name), Some(HiddenFileKind::Part(part)));
            for other in [names(0xdc, "out", file), names(0xdb, "late", file)] {
                prop_assert_eq!(read_hidden(other.mark(), name), None);
            }
            prop_assert_eq!(file_of_part(name), file);
            let visible = paths.target.file_name().expect("a name").to_str().expect("UTF-8");
            prop_assert_eq!(read_hidden(ours.mark(), visible), None);
            prop_assert_eq!(is_visible_part(visible), file.is_none());
            let location = (PathBuf::from("s3://bucket/out"), None);
            let uploads =
                PartNames::new(JobId(0xdb), &OperatorUid::from("out"), location, ".csv.gz".to_owned());
            let paths = uploads.paths(part);
            prop_assert_eq!(&paths.in_progress, &paths.target, "an open upload is not seen");
            let name = paths.target.file_name().expect("a name").to_str().expect("UTF-8");
            prop_assert_eq!(read_upload(uploads.mark(), name), Some(part));
            prop_assert_eq!(read_upload(names(0xdc, "out", None).mark(), name), None);
            prop_assert_eq!(read_upload(names(0xdb, "late", None).mark(), name), None);
            let uploads = PartNames { directory: "s3://bucket/a=0".into(), ..uploads };
            for partition in ["", "a=1.5/", "a=-p7./b=2/"] {
                let paths = uploads.paths_in(partition, part);
                let (directory, name) = home_of(&paths.in_progress).expect("it has one");
                prop_assert_eq!(directory, uploads.directory());
                prop_assert_eq!(read_upload(uploads.mark(), name), Some(part));
                prop_assert!(name.len() <= partition.len() + PART_NAME_BYTES_MAX);
            }
        }
    }

    #[test]
    fn joined_files_and_files_of_others_are_recognized() {
        let names = names(1, "out", Some("o.csv"));
        let whole = whole_name("o.csv", names.mark(), "7-0");
        assert_eq!(read_hidden(names.mark(), &whole), Some(HiddenFileKind::Whole));
        for stranger in ["", ".", ".inprogress", ".o.csv.inprogress", "o.csv", ".x-1-2-3.inprogress"] {
            assert_eq!(read_hidden(names.mark(), stranger), None, "{stranger}");
        }
    }
}
