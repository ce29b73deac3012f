//! Checks the paths that come out of a checkpoint or savepoint, which anybody can write. An unchecked
//! path would let a worker replace any file.
//!
//! A source reads only files that its `path` names. A sink may have got another `path` since, and still has
//! to publish what it left in the old directory. So outside of its own output it touches only hidden parts
//! that are there, and each becomes only what its name says. These names contain the random id of their job.

use std::path::{Component, Path};

use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::RESTORE_PATH;
use weir_s3::address::is_bucket;

use crate::commit::{FileCommit, JoinedFile};
use crate::enumerate::{IN_PROGRESS, is_data, is_named};
use crate::names::{file_of_part, home_of, is_mark, is_visible_part};
use crate::part::PartPaths;
use crate::sink_settings::resolved;
use crate::sink_state::{FilePart, part_path};

/// Checks that one of the `paths` of a source names the file of a split. May look at the disk.
///
/// **Errors**: `restore-path`.
pub fn check_split(paths: &[String], file: &str) -> Result<()> {
    let is_named_as = |spelled: fn(&Path) -> std::path::PathBuf| {
        // An address in S3 also looks like a path below the working directory.
        paths
            .iter()
            .any(|path| is_bucket(path) == is_bucket(file) && is_named(path, Path::new(file), spelled))
    };
    if is_named_as(Path::to_path_buf) || !is_bucket(file) && is_named_as(real) {
        return Ok(());
    }
    let message = format!(
        "the checkpoint has not read '{file}' to its end, and the path of the source does not name that \
         file: add it to the path, if the job is to read it"
    );
    Err(OperatorError::user(RESTORE_PATH, message))
}

/// Checks the parts of a single file.
///
/// **Errors**: `restore-path`.
pub fn check_parts(directory: &Path, parts: &[FilePart]) -> Result<()> {
    parts.iter().map(|part| part_path(directory, &part.name)).try_for_each(|path| {
        require(name_of(&path).and_then(file_of_part).is_some(), &path, "it is no hidden part of a file")
    })
}

/// Checks what a sink is to publish or discard. `own` is its directory, and its single file if it has one.
/// May look at the disk.
///
/// **Errors**: `restore-path`.
pub fn check_commit(commit: &FileCommit, own: (&Path, Option<&str>)) -> Result<()> {
    match commit {
        FileCommit::RenamePart(part) => check_rename(part, own.0),
        FileCommit::CompleteUpload { target, .. } => {
            let is_part = name_of(target).is_some_and(is_visible_part) && home_of(target).is_some();
            require(is_part, target, "it is no part of a directory")
        }
        FileCommit::JoinParts(whole) => check_join(whole, own),
        FileCommit::MarkPartition { directory, partition } => {
            let is_below = Path::new(partition).components().all(is_partition);
            require(is_below, &directory.join(partition), "it is no partition")
        }
        FileCommit::RemoveReplaced { directory, files } => {
            require(own == (directory.as_path(), None), directory, "it is not the path of the sink")?;
            files.iter().try_for_each(|file| check_replaced(directory, file))
        }
        FileCommit::CloseDirectory { directory, mark, .. } => check_mark(mark, directory),
    }
}

fn check_replaced(directory: &Path, file: &str) -> Result<()> {
    let path = directory.join(file);
    let is_visible = file.split('/').all(|name| !name.is_empty() && is_data(name));
    let is_below = is_bucket(&directory.to_string_lossy())
        || path.parent().is_some_and(|parent| real(parent).starts_with(real(directory)));
    require(is_visible && is_below, &path, "it is no file of the sink's directory")
}

fn check_rename(PartPaths { in_progress, target }: &PartPaths, own: &Path) -> Result<()> {
    let visible = name_of(in_progress).and_then(|name| name.strip_prefix('.')?.strip_suffix(IN_PROGRESS));
    require(visible.is_some_and(is_visible_part), in_progress, "it is no hidden part of a directory")?;
    let is_below = in_progress.parent().zip(target.parent()).is_some_and(|(directory, partition)| {
        partition.strip_prefix(directory).is_ok_and(|below| below.components().all(is_partition))
            // Whoever wrote the savepoint may have made that directory too, with links in it.
            && (own == directory || real(partition).starts_with(real(directory)))
    });
    require(is_below && name_of(target) == visible, target, "it is not where its part belongs")
}

fn is_partition(part: Component<'_>) -> bool {
    matches!(part, Component::Normal(name) if name.as_encoded_bytes().contains(&b'='))
}

fn check_join(whole: &JoinedFile, own: (&Path, Option<&str>)) -> Result<()> {
    check_mark(&whole.mark, &whole.directory)?;
    check_parts(&whole.directory, &whole.parts)?;
    let is_own = own == (whole.directory.as_path(), Some(whole.file.as_str()));
    let has_part_there = whole
        .parts
        .iter()
        .any(|part| !part.name.contains('/') && file_of_part(&part.name) == Some(&whole.file));
    let why = "it is not the path of the sink, and has no part in its directory";
    require(is_own || has_part_there, &whole.directory.join(&whole.file), why)
}

/// A part of a mark would match the files of other jobs, and a mark with slashes would lead elsewhere.
fn check_mark(mark: &str, directory: &Path) -> Result<()> {
    require(is_mark(mark), directory, "it does not say which job wrote there")
}

fn name_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

fn real(path: &Path) -> std::path::PathBuf {
    resolved(&std::path::absolute(Path::new(".").join(path)).unwrap_or_else(|_| path.to_owned()))
}

fn require(holds: bool, path: &Path, why: &str) -> Result<()> {
    if holds {
        return Ok(());
    }
    let message = format!(
        "the checkpoint names '{}' as output of the sink, but {why}: start from another checkpoint, or with \
         the path that the sink had",
        path.display()
    );
    Err(OperatorError::user(RESTORE_PATH, message))
}

#[cfg(test)]
mod tests {
    use weir_core::{AttemptNumber, FencingToken};

    use super::*;
    use crate::bucket::FinishedUpload;

    const MARK: &str = "000000000000000000000000000000db-8bb39110";

    /// `@` stands for the id of a part.
    fn named(text: &str) -> String {
        text.replace('@', &format!("{MARK}-0-1-1-0"))
    }

    fn rename(from: &str, to: &str) -> FileCommit {
        FileCommit::RenamePart(PartPaths { in_progress: named(from).into(), target: named(to).into() })
    }

    fn join(directory: &str, file: &str, mark: &str, parts: &[&str]) -> FileCommit {
        let part = |name: &&str| FilePart { name: named(name), bytes: 1, hash: None, level: 0 };
        let (parts, file, mark) = (parts.iter().map(part).collect(), file.to_owned(), mark.to_owned());
        let directory = directory.into();
        FileCommit::JoinParts(JoinedFile { directory, parts, fresh: 0, file, mark, is_parquet: false })
    }

    #[test]
    fn sink_publishes_only_parts_and_only_where_they_belong() {
        let upload = |target: &str| FileCommit::CompleteUpload {
            target: named(target).into(),
            upload: FinishedUpload { id: "u".to_owned(), tags: Vec::new(), bytes: 0 },
        };
        let close = |mark: &str| FileCommit::CloseDirectory {
            directory: "/old".into(),
            mark: mark.to_owned(),
            token: FencingToken { term: 1, attempt: AttemptNumber(1) },
        };
        let hidden = "/old/.part-@.csv.gz.inprogress";
        for (is_allowed, commit) in [
            (true, rename(hidden, "/old/part-@.csv.gz")),
            (true, rename(hidden, "/old/day=1/shop=a/part-@.csv.gz")),
            (false, rename(hidden, "/elsewhere/part-@.csv.gz")),
            (false, rename(hidden, "/old/day=1/../../part-@.csv.gz")),
            (false, rename(hidden, "/old/app.conf")),
            (false, rename("/old/.app.conf.inprogress", "/old/app.conf")),
            (false, rename("/old/app.conf", "/out/part-@.csv")),
            (true, upload("s3://bucket/old/part-@.csv")),
            (false, upload("s3://bucket/old/app.conf")),
            (true, upload("s3://bucket/old/day=1/part-@-p1.csv")),
            (false, upload("s3://bucket/old/day=1/part-@-p2.csv")),
            (true, close(MARK)),
            (false, close("8bb39110")),
            (true, join("/out", "a.csv", MARK, &["/old/.b.csv.@.inprogress"])),
            (true, join("/old", "b.csv", MARK, &["/older/.c.csv.@.inprogress", ".b.csv.@.inprogress"])),
            (false, join("/old", "b.csv", MARK, &["/older/.b.csv.@.inprogress"])),
            (false, join("/out", "app.conf", MARK, &[".a.csv.@.inprogress"])),
            (false, join("/out", "../a.csv", MARK, &[".a.csv.@.inprogress"])),
            (false, join("/out", "a.csv", MARK, &[".a.csv.@.inprogress", "/old/app.conf"])),
            (false, join("/out", "a.csv", "/../x", &[".a.csv.@.inprogress"])),
        ] {
            let checked = check_commit(&commit, (Path::new("/out"), Some("a.csv")));
            assert_eq!(
                checked.err().map(|error| error.code),
                (!is_allowed).then_some(RESTORE_PATH),
                "{commit:?}"
            );
        }
    }

    #[test]
    fn links_lead_no_part_out_of_another_directory() {
        let scratch = tempfile::tempdir().expect("a directory");
        let [old, elsewhere] = ["old", "elsewhere"].map(|name| scratch.path().join(name));
        [&old, &elsewhere].iter().for_each(|directory| std::fs::create_dir(directory).expect("creates"));
        std::os::unix::fs::symlink(&elsewhere, old.join("day=1")).expect("links");
        let at = old.display();
        let commit = rename(&format!("{at}/.part-@.csv.inprogress"), &format!("{at}/day=1/part-@.csv"));
        assert!(check_commit(&commit, (Path::new("/out"), None)).is_err());
        assert!(check_commit(&commit, (old.as_path(), None)).is_ok(), "its own links are the user's");
    }

    #[test]
    fn source_reads_only_what_its_path_names() {
        for (is_allowed, path, file) in [
            (true, "/in/a.csv", "/in/a.csv"),
            (true, "/in/", "/in/day=1/a.csv"),
            (true, "/in/x/..", "/in/a.csv"),
            (true, "/in/*.csv", "/in/a.csv"),
            (true, "*.csv", "a.csv"),
            (true, ".", "a.csv"),
            (true, "s3://bucket", "s3://bucket/day=1/a.csv"),
            (true, "s3://bucket/*.csv", "s3://bucket/a.csv"),
            (false, "s3://bucket/in", "s3://bucket/input/a.csv"),
            (false, "s3://bucket", "s3://bucket/../other/a.csv"),
            (false, "s3://bucket", "s3:/bucket/a.csv"),
            (false, ".", "s3://bucket/a.csv"),
            (false, "/in/a.csv", "/in/b.csv"),
            (false, "/in", "/input/a.csv"),
            (false, "/in", "/in/../a.csv"),
            (false, "/in", "/in/.ssh/key"),
            (false, "/in/*.csv", "/in/key"),
            (false, "/in/*.csv", "/elsewhere/a.csv"),
        ] {
            assert_eq!(check_split(&[path.to_owned()], file).is_ok(), is_allowed, "{file} of {path}");
        }
    }
}
