//! The committables of file sinks (pure): what the writer asks the committer to do after the commit point.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use weir_connector_api::{OperatorError, Result};
use weir_core::{AttemptNumber, FencingToken, Value};

use crate::bucket::FinishedUpload;
use crate::part::PartPaths;
use crate::sink_state::FilePart;

/// The operation of one committable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileCommit {
    /// Give a part its visible name.
    RenamePart(PartPaths),
    /// Turn an open upload into the object that readers see.
    CompleteUpload {
        /// The object.
        target: PathBuf,
        /// The upload.
        upload: FinishedUpload,
    },
    /// Join the parts of a single file and give it its visible name.
    JoinParts(JoinedFile),
    /// Write the success file of a partition, once the parts of this cut are visible.
    MarkPartition {
        /// The directory of the sink.
        directory: PathBuf,
        /// The partition in it, like `a=1/b=2/`.
        partition: String,
    },
    /// Remove the files that an overwrite replaces, once the parts of this cut are visible.
    RemoveReplaced {
        /// The directory of the sink.
        directory: PathBuf,
        /// The paths of the files within it.
        files: Vec<String>,
    },
    /// The input has ended: create the directory if there was no output, and remove hidden parts of earlier
    /// attempts.
    CloseDirectory {
        /// The directory.
        directory: PathBuf,
        /// The mark of the job and sink.
        mark: String,
        /// The attempt that has ended.
        token: FencingToken,
    },
}

/// A single file to be joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedFile {
    /// The directory of its hidden parts.
    pub directory: PathBuf,
    /// The parts, in the order of the rows.
    pub parts: Vec<FilePart>,
    /// How many of the last parts no checkpoint contains. A job that fails before its end removes these and
    /// restarts from the others.
    pub fresh: usize,
    /// The visible name.
    pub file: String,
    /// The mark of the job and sink.
    pub mark: String,
    /// Parquet is decoded and encoded again; text is concatenated.
    pub is_parquet: bool,
}

fn path_text(path: &Path) -> Result<Value> {
    match path.to_str() {
        Some(text) => Ok(Value::Text(text.to_owned())),
        None => Err(OperatorError::user("sink-io", format!("the path '{}' is not UTF-8", path.display()))),
    }
}

impl FileCommit {
    /// For a part of a directory: its hidden file or open upload, and where it becomes visible.
    pub fn part_to_show(&self) -> Option<(&Path, &Path)> {
        match self {
            FileCommit::RenamePart(part) => Some((&part.in_progress, &part.target)),
            FileCommit::CompleteUpload { target, .. } => Some((target, target)),
            FileCommit::JoinParts(_)
            | FileCommit::MarkPartition { .. }
            | FileCommit::RemoveReplaced { .. }
            | FileCommit::CloseDirectory { .. } => None,
        }
    }

    /// Encodes it as the description of a committable.
    ///
    /// **Errors**: a path that is not UTF-8.
    pub fn to_value(&self) -> Result<Value> {
        Ok(match self {
            FileCommit::RenamePart(paths) => {
                Value::from([("from", path_text(&paths.in_progress)?), ("to", path_text(&paths.target)?)])
            }
            FileCommit::CompleteUpload { target, upload } => Value::from([
                ("complete", path_text(target)?),
                ("upload", upload.id.as_str().into()),
                ("tags", Value::List(upload.tags.iter().map(|tag| tag.as_str().into()).collect())),
                ("bytes", Value::Text(upload.bytes.to_string())),
            ]),
            FileCommit::JoinParts(join) => Value::from([
                ("join", Value::List(join.parts.iter().map(FilePart::to_value).collect())),
                ("fresh", Value::Integer(join.fresh as i64)),
                ("directory", path_text(&join.directory)?),
                ("file", join.file.as_str().into()),
                ("mark", join.mark.as_str().into()),
                ("is_parquet", join.is_parquet.into()),
            ]),
            FileCommit::MarkPartition { directory, partition } => {
                Value::from([("directory", path_text(directory)?), ("success", partition.as_str().into())])
            }
            FileCommit::RemoveReplaced { directory, files } => Value::from([
                ("directory", path_text(directory)?),
                ("replaced", Value::List(files.iter().map(|file| file.as_str().into()).collect())),
            ]),
            FileCommit::CloseDirectory { directory, mark, token } => Value::from([
                ("close", path_text(directory)?),
                ("mark", mark.as_str().into()),
                ("term", Value::Text(token.term.to_string())),
                ("attempt", Value::Integer(token.attempt.0.into())),
            ]),
        })
    }

    /// Decodes the description of a committable.
    ///
    /// **Errors**: internal, when another sink wrote it.
    pub fn of_value(value: &Value) -> Result<FileCommit> {
        value
            .as_map()
            .and_then(FileCommit::of_map)
            .ok_or_else(|| OperatorError::internal(format!("not a committable of a file sink: {value}")))
    }

    fn of_map(map: &BTreeMap<String, Value>) -> Option<FileCommit> {
        let text = |name: &str| map.get(name).and_then(Value::as_text).map(str::to_owned);
        let number = |name: &str| match map.get(name) {
            Some(Value::Integer(number)) => u32::try_from(*number).ok(),
            _ => None,
        };
        let path = |name: &str| text(name).map(PathBuf::from);
        if let (Some(in_progress), Some(target)) = (path("from"), path("to")) {
            return Some(FileCommit::RenamePart(PartPaths { in_progress, target }));
        }
        if let Some(partition) = text("success") {
            return Some(FileCommit::MarkPartition { directory: path("directory")?, partition });
        }
        if let Some(Value::List(files)) = map.get("replaced") {
            let files = files.iter().map(|file| file.as_text().map(str::to_owned)).collect::<Option<_>>()?;
            return Some(FileCommit::RemoveReplaced { directory: path("directory")?, files });
        }
        if let Some(directory) = path("close") {
            let token = FencingToken {
                term: text("term")?.parse().ok()?,
                attempt: AttemptNumber(number("attempt")?),
            };
            return Some(FileCommit::CloseDirectory { directory, mark: text("mark")?, token });
        }
        if let (Some(target), Some(Value::List(tags))) = (path("complete"), map.get("tags")) {
            let tags = tags.iter().map(|tag| tag.as_text().map(str::to_owned)).collect::<Option<Vec<_>>>()?;
            let upload = FinishedUpload { id: text("upload")?, tags, bytes: text("bytes")?.parse().ok()? };
            return Some(FileCommit::CompleteUpload { target, upload });
        }
        let Some(Value::List(parts)) = map.get("join") else { return None };
        let parts = parts.iter().map(FilePart::of_value).collect::<Option<Vec<_>>>()?;
        Some(FileCommit::JoinParts(JoinedFile {
            directory: path("directory")?,
            fresh: number("fresh")? as usize,
            parts,
            file: text("file")?,
            mark: text("mark")?,
            is_parquet: map.get("is_parquet") == Some(&Value::Bool(true)),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committables_survive_encoding() {
        let token = FencingToken { term: u64::MAX, attempt: AttemptNumber(3) };
        let join = JoinedFile {
            directory: "/out".into(),
            parts: vec![
                FilePart { name: "a".to_owned(), bytes: 1, hash: None, level: 0 },
                FilePart { name: "b".to_owned(), bytes: 2, hash: Some(u64::MAX), level: 1 },
            ],
            fresh: 1,
            file: "out.csv".to_owned(),
            mark: "m".to_owned(),
            is_parquet: true,
        };
        for commit in [
            FileCommit::RenamePart(PartPaths { in_progress: "/out/.a".into(), target: "/out/a".into() }),
            FileCommit::CompleteUpload {
                target: "s3://bucket/out/a".into(),
                upload: FinishedUpload {
                    id: "u".to_owned(),
                    tags: vec!["\"1\"".to_owned()],
                    bytes: u64::MAX,
                },
            },
            FileCommit::JoinParts(join),
            FileCommit::CloseDirectory { directory: "/out".into(), mark: "m".to_owned(), token },
        ] {
            let value = commit.to_value().expect("UTF-8");
            assert_eq!(FileCommit::of_value(&value).expect("ours"), commit);
        }
        assert!(FileCommit::of_value(&Value::Integer(1)).is_err());
    }
}
